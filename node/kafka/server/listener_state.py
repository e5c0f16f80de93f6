"""What all connections at Kafka's port share: the node's services, their limits, and the list of them."""

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Protocol

from penstock.node.kafka.api import (
    HandlerDependencies,
)
from penstock.node.kafka.server import frames
from penstock.node.kafka.server.authentication import ConnectionAuthenticator
from penstock.node.kafka.server.counting import KafkaRequestCounter
from penstock.node.kafka.server.request_memory import (
    PausableConnection,
    RequestMemoryPool,
)
from penstock.node.kafka.server.responses import ResponseWriter
from penstock.node.kafka.shared_limits import (
    SharedLimits,
)
from penstock.node.network.budget import NodeBudget
from penstock.node.network.stall_detector import Key
from penstock.node.network.stalled_writes import Sender
from penstock.node.process import shares
from penstock.node.process.clock import agreed_ms
from penstock.node.process.log_output import RateLimitedLogger

_log = logging.getLogger(__name__)

BASE_ITEMS = 50_000
"""A request may have this many items (see wire.py), plus one for each topic and partition of the cluster."""


class ListedConnection(PausableConnection, Sender, Protocol):
    """A connection, as far as the shared state needs it."""

    @property
    def user(self) -> str | None:
        """The client's user. None while it must still log in."""
        ...

    @property
    def is_idle(self) -> bool:
        """Whether nothing is unanswered."""
        ...

    @property
    def throttled_bytes(self) -> int:
        """The memory of requests that wait for their client's quotas."""
        ...


class KafkaListenerState[C: ListedConnection]:
    """The state that all connections of a listener share, including the buffer that they receive into."""

    def __init__(
        self,
        services: HandlerDependencies,
        pass_on: Callable[[asyncio.Transport, bytes], None],
        budget: NodeBudget | None = None,
    ) -> None:
        self.services = services
        self.budget = budget or NodeBudget()
        self.authenticator = ConnectionAuthenticator(services.access, agreed_ms)
        self.counts = KafkaRequestCounter(services.locator.counters)
        self.pass_on = pass_on
        """Takes over a gRPC connection, with the bytes that were already read from it."""
        self.receive_buffer = memoryview(bytearray(frames.BUFFER_BYTES))
        self.connections: dict[int, C] = {}
        self.opened = 0  # the number of connections so far, which gives each its id
        self.memory: RequestMemoryPool[C] = RequestMemoryPool(services.config.limits.produce_node_bytes)
        self.limits = SharedLimits(self.memory.is_clogged)
        self.most_items = BASE_ITEMS
        self.blocked: dict[ResponseWriter, None] = {}
        """The writers whose responses count in `limits`, in the order in which their clients last read some."""
        self.stopping = False
        self._complaints = RateLimitedLogger(_log)
        self.stalled = services.in_flight.stalled
        self.stalled.senders[self] = None

    def awaited(self) -> Iterator[Key]:
        """See Sender."""
        for connection in self.connections.values():
            if not connection.is_idle:
                yield from connection.awaited()

    def on_check(self, stalled: set[Key]) -> None:
        """See Sender."""
        for connection in list(self.connections.values()):
            connection.on_check(stalled)

    def share_problem(self, connection: C, user: str | None) -> str | None:
        """Return why a connection gets none of the headroom beyond the limit. `user` is None before a login."""
        others = [other for other in self.connections.values() if other is not connection]
        own = 0 if user is None else sum(other.user == user for other in others)
        if shares.gets_share(self.services.config.limits.kafka_connections, len(others), own):
            return None
        return f"{len(others)} connections are open" + ("" if user is None else f", {own} of them for user {user!r}")

    @property
    def is_crowded(self) -> bool:
        """Whether requests that wait for their clients' quotas take half of the node's memory for requests."""
        half = self.memory.limit // 2
        return self.memory.used > half and sum(one.throttled_bytes for one in self.connections.values()) > half

    def complain(self, text: str) -> None:
        """Log a problem with a client, at a limited rate."""
        self._complaints.say(text)
