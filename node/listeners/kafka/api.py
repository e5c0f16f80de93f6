"""What the handlers of Kafka's requests have in common.

An API is served by one function: `async def handle(request, context) -> response`, with the tuples of `messages/`.
Their fields are those of all versions. It answers errors in the response's own fields, with the codes of errors.py.
What it raises ends the connection; after that Kafka's clients look for the leader or coordinator anew. None instead of
a response sends nothing. When the connection ends, the handler is cancelled.

A module has a tuple `APIS` of what it serves, and versions.py collects them.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.producer_ids import ProducerIds
from penstock.node.guard.access.identity import Identity
from penstock.node.guard.quotas.meter import Quotas
from penstock.node.listeners.kafka.rights import RequestRights
from penstock.node.listeners.kafka.wire import Layouts
from penstock.node.network.unanswered import Unanswered
from penstock.node.partitions.cleanup.cleaner import WallClock
from penstock.node.partitions.converted import ConvertedBatches
from penstock.node.partitions.replicas import Replicas
from penstock.node.parts.access import Access
from penstock.node.parts.groups import Groups
from penstock.node.parts.transactions import Transactions
from penstock.node.process.clock import monotonic_ms
from penstock.node.services.consumer_service import ConsumerService
from penstock.node.services.locate import Locator
from penstock.node.settings.config import NodeConfig
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import View
from penstock.storage.room import RoomFigures


@dataclass(frozen=True, slots=True)
class Services:
    """The parts of the node that handlers call."""

    config: NodeConfig
    cluster_id: str
    view: View
    replicas: Replicas
    locator: Locator
    controller: ControllerClient
    consumer: ConsumerService
    producer_ids: ProducerIds
    groups: Groups
    transactions: Transactions
    wall: WallClock
    controller_id: Callable[[], int | None]
    converted: ConvertedBatches
    room: Callable[[], RoomFigures]
    """Sizes of the store."""
    access: Access
    quotas: Quotas
    """Limits of users and clients."""
    unanswered: Unanswered
    """The records of all clients, gRPC's too, that the node has begun to write."""
    first_served_s: Callable[[], float | None]
    """When the node has served first since its start, by the event loop's clock."""
    state: dict[str, Any] = field(default_factory=dict)
    """What handlers keep in this node, by the name of their module."""

    @property
    def image(self) -> MetadataImage:
        """The node's metadata at this moment."""
        return self.view.image


@dataclass(slots=True)
class Connection:
    """One client's connection, as handlers see it."""

    id: int
    """Unique among the connections of this node since its start."""
    host: str
    """The client's address."""
    certificate_subject: str | None = None
    """Whose certificate the client has shown: `CN=alice,O=Acme`. None: it has shown none."""
    on_close: list[Callable[[], None]] = field(default_factory=list)
    """Called once when the connection has ended."""
    on_next: Callable[[], None] | None = None
    """Set by a handler that waits and could answer at once: called when another request waits behind it."""
    is_held: bool = False
    """Set by a handler during which nothing else may begin, not even what runs side by side."""
    queued: int = 0
    """Requests that have not begun."""
    state: dict[str, Any] = field(default_factory=dict)
    """What handlers keep for the connection's next requests, by the name of their module."""
    identity: Identity | None = None
    """Who the client is. None: it has not logged in, and has asked for nothing that needs to know."""
    sends_bare_tokens: bool = False
    """During a login that began with version 0 of SaslHandshake: frames have no header, only what SASL says."""
    is_encrypted: bool = False
    client_id: str = ""
    """How the client has called itself last."""
    opened_ms: int = field(default_factory=monotonic_ms)


class Context(NamedTuple):
    """Where a request comes from."""

    version: int
    client_id: str
    connection: Connection
    services: Services
    rights: RequestRights
    """What the client may do with this API."""


Handler = Callable[[Any, Context], Awaitable[Any]]


class DisconnectError(Exception):
    """Raised by a handler to end the connection, because of what the client sent or because it must look elsewhere."""


class Encoded(bytes):
    """A response that a handler has written already, in the request's version."""


class Api(NamedTuple):
    """An API that is served, in the versions from `first` to `last`.

    A connection's requests are begun in order, each when the ones before it are answered. Only those that may run
    `side_by_side` do not wait for each other. Responses are always in order. A handler may also be a plain function
    that returns a future: then it has begun its work, and has read from `request`, when it returns.
    """

    key: int
    name: str
    first: int
    last: int
    request: Layouts[Any]
    response: Layouts[Any]
    handle: Handler
    side_by_side: bool = False
