"""The types that all handlers of Kafka's requests share: their context, their state, and how an API is declared.

A handler is a function `async def handle(request, context) -> response`. Request and response are named tuples from
`messages/`, with the fields of all versions. The handler reports errors in the response, with the codes of errors.py.
If it raises an exception, the connection is closed, and Kafka's clients then look up the leader or coordinator again.
If it returns None, no response is sent. When the connection ends, the handler is cancelled.

Each module of handlers lists them in a tuple `APIS`, and versions.py collects those.
"""

import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast

from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.producer_ids import ProducerIdManager
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.guard.quotas.meter import QuotaManager, QuotaMeter
from penstock.node.kafka.authorization import RequestPermissions
from penstock.node.kafka.listener_view import MAIN_LISTENER, ListenerView
from penstock.node.kafka.shared_limits import SharedLimits
from penstock.node.kafka.wire import MessageCodec
from penstock.node.network.in_flight_limit import InFlightLimit
from penstock.node.partitions.batch_formats import BatchConversionCache
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.partitions.replicas import ReplicaManager
from penstock.node.parts.access import AccessControlSubsystem
from penstock.node.parts.groups import ConsumerGroupSubsystem
from penstock.node.parts.queues import QueueSubsystem
from penstock.node.parts.transactions import TransactionSubsystem
from penstock.node.process.clock import monotonic_ms
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.offset_lookup import LocalOffsetLookup
from penstock.node.settings.config import NodeConfig
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import MetadataCache
from penstock.storage.disk_space import DiskSpaceStats


class StateKey[Value]:
    """The key of one value in a `HandlerState`, which says its type. Keys compare by identity, so none collide."""


class HandlerState:
    """The values that handlers keep between requests, each under a `StateKey` of the module that owns it.

    They cannot be fields here, because their classes belong to the handlers, which import this module.
    """

    __slots__ = ("_values",)

    def __init__(self) -> None:
        self._values: dict[object, Any] = {}

    def get[Value](self, key: StateKey[Value]) -> Value | None:
        """Return the value, if there is one."""
        return cast("Value | None", self._values.get(key))

    def get_or_create[Value](self, key: StateKey[Value], create: Callable[[], Value]) -> Value:
        """Return the value, which the first call creates."""
        if key not in self._values:
            self._values[key] = create()
        value: Value = self._values[key]  # not `cast`, which would cost a function call for each Produce
        return value

    def __setitem__[Value](self, key: StateKey[Value], value: Value) -> None:
        """Keep a value."""
        self._values[key] = value

    def pop[Value](self, key: StateKey[Value]) -> Value | None:
        """Forget the value and return it, if there is one."""
        return cast("Value | None", self._values.pop(key, None))


@dataclass(frozen=True, slots=True)
class HandlerDependencies:
    """The parts of the node that handlers call."""

    config: NodeConfig
    cluster_id: str
    view: MetadataCache
    replicas: ReplicaManager
    locator: PartitionLocator
    controller: ControllerClient
    offset_lookup: LocalOffsetLookup
    producer_ids: ProducerIdManager
    groups: ConsumerGroupSubsystem
    transactions: TransactionSubsystem
    queues: QueueSubsystem
    wall: RetentionClock
    controller_id: Callable[[], int | None]
    converted: BatchConversionCache
    room: Callable[[], DiskSpaceStats]
    """Returns the store's disk usage."""
    access: AccessControlSubsystem
    quotas: QuotaManager
    """Quotas of users and clients."""
    in_flight: InFlightLimit
    """The limit on produced bytes in flight, shared with gRPC's clients."""
    first_served_s: Callable[[], float | None]
    """Returns when the node began to serve after its start, by the event loop's clock."""
    state: HandlerState = field(default_factory=HandlerState)
    """The state that handlers keep for the whole node."""

    @property
    def image(self) -> MetadataImage:
        """The node's metadata at this moment."""
        return self.view.image


@dataclass(slots=True)
class ConnectionState:
    """The state of one client's connection that handlers read and change."""

    id: int
    """Unique among the connections of this node since its start."""
    host: str
    """The client's address."""
    certificate_subject: str | None = None
    """The subject of the client's certificate, such as `CN=alice,O=Acme`, or None if it presented none."""
    on_close: list[Callable[[], None]] = field(default_factory=list)
    """Called once when the connection has ended."""
    on_next: Callable[[], None] | None = None
    """A callback of a long poll that could answer early. It is called when another request queues up behind it."""
    is_held: bool = False
    """While a handler sets this, no other request of the connection begins, not even a `side_by_side` one."""
    may_be_listed: bool = False
    """Whether the request that begins is the connection's only one, and its client has no quota."""
    may_wait: bool = True
    """Whether the current long poll has the memory to wait for as long as its client wishes."""
    rest_s: float = 0.0
    """Set by a handler that answers early: how long the connection is not read after the response."""
    queued: int = 0
    """The number of requests that have not begun."""
    state: HandlerState = field(default_factory=HandlerState)
    """The state that handlers keep for the connection's next requests."""
    meter: QuotaMeter | None = None
    """The meter of the user and client id that were charged last."""
    identity: CallerIdentity | None = None
    """The client's identity. None until it logs in, or sends a request that needs an identity."""
    sends_bare_tokens: bool = False
    """True during a login that began with SaslHandshake v0, whose frames are bare SASL tokens without a header."""
    is_encrypted: bool = False
    client_id: str = ""
    """The client id of the latest request."""
    opened_ms: int = field(default_factory=monotonic_ms)
    software: str = ""
    """The client's library, as it has named itself in ApiVersions (KIP-511)."""
    transactional_id: str = ""
    """The transactional id of the last request that a transaction coordinator has accepted."""
    limits: SharedLimits = field(default_factory=SharedLimits)
    """The limits that this connection shares with the node's other connections."""
    listener: ListenerView = MAIN_LISTENER
    """The listener to which the client has connected."""


class RequestContext(NamedTuple):
    """The context of one request: its version, its client and connection, and the node."""

    version: int
    client_id: str
    connection: ConnectionState
    services: HandlerDependencies
    permissions: RequestPermissions
    """What the client may do with this API."""

    @property
    def advertised(self) -> MetadataImage:
        """The node's metadata, with the addresses of the client's listener. Use it in responses that name a node."""
        return self.connection.listener.of(self.services.image)


Handler = Callable[[Any, RequestContext], Awaitable[Any]]


class DisconnectError(Exception):
    """Raised by a handler to end the connection, because of what the client sent or so that it tries another node."""


class EncodedResponse(bytes):
    """A response that a handler has written already, in the request's version."""


class KafkaApi(NamedTuple):
    """An API that is served, in the versions from `first` to `last`.

    A connection's requests are begun in order, each when the ones before it are answered. Only those that may run
    `side_by_side` do not wait for each other. Responses are always in order. A handler may also be a plain function
    that returns a future: then it has begun its work, and has read from `request`, when it returns.
    """

    key: int
    name: str
    first: int
    last: int
    request: MessageCodec[Any]
    response: MessageCodec[Any]
    handle: Handler
    side_by_side: bool = False


# ---- for handlers that change something at the controller

MAX_CONTROLLER_S = 30.0
SHOWN_S = 5.0
"""How long to wait until this node's metadata shows a committed change."""


def controller_timeout_s(timeout_ms: int) -> float:
    """Return how long the controller may take, given the client's timeout."""
    return max(0.1, min(MAX_CONTROLLER_S, timeout_ms / 1000))


async def wait_for_metadata(context: RequestContext, version: int) -> None:
    """Wait until this node's metadata shows a change, so that the client's next request sees it."""
    with contextlib.suppress(TimeoutError):
        await context.services.view.wait_for(version, SHOWN_S)
