"""Forwarders for tests that open their own channels."""

from penstock.node.cluster.forwarding import Forwarder


def forwarder_over(channel_to, is_out_of_service=lambda: False):
    """Return a forwarder that knows no addresses."""
    return Forwarder(channel_to, lambda _: None, is_out_of_service)


async def at_once(*_: object) -> None:
    """A ControllerClient's `until_usable`, where no node has replicas."""
