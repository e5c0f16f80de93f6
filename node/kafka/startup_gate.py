"""Makes Kafka's clients wait while a node or a cluster starts.

Until a node first serves, its metadata is stale: it may name nodes that are not back yet, or none. Kafka's brokers take
no requests then. When a whole cluster starts, its nodes register one after the other, and a client that connected in
between would see a smaller cluster, in which it cannot create its topics.
"""

import asyncio

from penstock.node.kafka.api import (
    DisconnectError,
    HandlerDependencies,
    StateKey,
)
from penstock.node.process.clock import loop_s, wait_with_timeout
from penstock.raft.metadata.image import MetadataImage

SERVE_S = 10.0
"""How long a client waits until the node serves. Then it looks for another one."""
STARTING_S = 20.0
"""A node that has listened for this long without serving may be cut off for good. It lets no client wait any more."""
OTHERS_S = 5.0
"""How much longer a client then waits for the other nodes to come back."""
POLL_S = 0.1


class StartupGate:
    """A gate that opens for good once the node serves and the cluster is whole. Later failures do not close it."""

    def __init__(self, services: HandlerDependencies) -> None:
        self._services = services
        self._is_over = False
        self.starting_until_s = loop_s() + STARTING_S
        services.view.subscribe(self._on_image)

    def _on_image(self, _old: MetadataImage, _new: MetadataImage) -> None:
        self.is_over()

    def is_over(self) -> bool:
        """Check the cluster again, and return whether the gate is open."""
        self._is_over = self._is_over or _is_whole(self._services)
        return self._is_over


_STARTUP_GATE = StateKey[StartupGate]()


def startup_gate(services: HandlerDependencies) -> StartupGate:
    """Return the node's gate. Call it before the first client comes."""
    return services.state.get_or_create(_STARTUP_GATE, lambda: StartupGate(services))


async def wait_for_startup(services: HandlerDependencies) -> None:
    """Wait until the node has served, and a moment for the other nodes. Raises DisconnectError."""
    gate = startup_gate(services)
    if gate.is_over():
        return
    deadline, changed = min(loop_s() + SERVE_S, gate.starting_until_s), asyncio.Event()
    unsubscribe = services.view.subscribe(lambda _old, _new: changed.set())
    try:
        while not gate.is_over():
            if services.first_served_s() is None and loop_s() >= deadline:
                raise DisconnectError("the node does not serve yet")
            await wait_with_timeout(changed, POLL_S)
            changed.clear()
    finally:
        unsubscribe()


def _is_whole(services: HandlerDependencies) -> bool:
    served_s = services.first_served_s()
    return served_s is not None and (loop_s() >= served_s + OTHERS_S or not _are_missing(services))


def _are_missing(services: HandlerDependencies) -> bool:
    """Return whether a node with a Kafka address is still fenced, or a configured voter has never registered."""
    nodes = services.image.nodes
    has_unregistered_voter = any(node_id not in nodes for node_id in services.config.voters)
    return has_unregistered_voter or any(node.fenced and node.kafka_address is not None for node in nodes.values())
