"""A channel on which the Python client calls a node at its peer listener, as if it were the listener for clients."""

import contextlib
from collections.abc import Callable
from typing import Any

import grpc

from penstock.client.errors import UnavailableError
from penstock.node.services.subscriptions.relayed import path_at_peers
from penstock.protocol.reasons import Reason


class RelayChannel:
    """Has what the client uses of grpc.aio.Channel.

    Each call uses the node's present channel, which all subscribers share and which is another one after the node's
    address or certificate has changed. So closing this does nothing: the client ends its calls itself.
    """

    def __init__(self, present: Callable[[], grpc.aio.Channel | None]) -> None:
        self._present = present

    def unary_unary(self, method: str, **codec: Any) -> Callable[..., Any]:
        """Return a function that makes such calls."""
        return self._calls("unary_unary", method, codec)

    def unary_stream(self, method: str, **codec: Any) -> Callable[..., Any]:
        """Return a function that makes such calls."""
        return self._calls("unary_stream", method, codec)

    def stream_stream(self, method: str, **codec: Any) -> Callable[..., Any]:
        """Return a function that makes such calls."""
        return self._calls("stream_stream", method, codec)

    def _calls(self, kind: str, method: str, codec: dict[str, Any]) -> Callable[..., Any]:
        path = path_at_peers(method)

        def call(*args: Any, **options: Any) -> Any:
            channel = self._present()
            if channel is None:
                raise UnavailableError(Reason.NOT_SERVING, "the address of the node is not known any more")
            return getattr(channel, kind)(path, **codec)(*args, **options)

        return call

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        """Return the state of the present channel."""
        channel = self._present()
        if channel is None:
            return grpc.ChannelConnectivity.TRANSIENT_FAILURE
        return channel.get_state(try_to_connect)

    async def wait_for_state_change(self, last: grpc.ChannelConnectivity) -> None:
        """Return when the present channel is in another state."""
        channel = self._present()
        if channel is not None:
            with contextlib.suppress(grpc.aio.UsageError):  # it was replaced and closed
                await channel.wait_for_state_change(last)

    async def close(self) -> None:
        """Do nothing: see the class."""
