"""Configures and starts the consumer that a node runs for each subscriber (a client's Subscribe stream).

It is the Python client's consumer, but it calls the other nodes at their peer (node-to-node) listeners.
"""

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import grpc

from penstock.client.checks import invalid
from penstock.client.consumer.group.options import GroupConfig
from penstock.client.consumer.options import ConsumerConfig, Start
from penstock.client.consumer.runtime import ConsumerRuntime, ConsumerRuntimeSettings
from penstock.client.errors import UnavailableError
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.records import Timestamp, TopicPartition
from penstock.node.services.subscriptions.relayed import RELAYED, path_at_peers
from penstock.node.services.subscriptions.requests import SubscribeOptions
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.group_service_pb2 import JoinResponse

PREFETCH_BYTES = 1024 * 1024
"""The prefetch limit of each subscriber. One batch from each leader may exceed it."""
POLL_MARGIN_MS = 60_000
"""Added to the acknowledge timeout for the max poll interval, so that the stream ends before the group drops it."""
REFRESH_INTERVAL_MS = 60_000
"""How often metadata is polled in addition to being watched. The client's default of 10 s would cause a third of an
idle subscriber's work."""
SESSION_MS = (10_000, 30_000)
"""The shortest and the longest session timeout of a subscriber."""
SESSION_STEP_MS = 30
"""Added to the session timeout per subscriber. Heartbeats are the main cost of idle subscribers, so the more
subscribers there are, the less often each sends one."""
JOIN = "/penstock.v1.GroupService/Join"
NODE_PREFIX = "node-"


class PeerRelayChannel:
    """A channel on which the Python client calls a node at its peer listener, as if it were the listener for clients.

    It implements the part of grpc.aio.Channel that the client uses.

    Each call uses the current channel to the node. All subscribers share that channel, and it is replaced when the
    node's address or certificate changes. So closing this does nothing: the client ends its calls itself.
    """

    def __init__(self, present: Callable[[], grpc.aio.Channel | None]) -> None:
        """`present` returns the current channel to the node, or None if the node's address is unknown."""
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
        if method not in RELAYED:  # a consumer makes stubs for all methods; to save memory, the unused ones share one
            return _not_relayed
        path = path_at_peers(method)
        if method == JOIN:
            codec = codec | {"response_deserializer": join_response}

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


def join_response(data: bytes) -> JoinResponse:
    """Parse a response and drop its heartbeat interval (at most 3 s), so that the session timeout sets the interval."""
    response = JoinResponse.FromString(data)
    if response.HasField("joined"):
        response.joined.ClearField("heartbeat_interval")
    return response


def session_timeout_ms(subscribers: int, limits: NodeLimits) -> int:
    """Return the session timeout of a new member at a node with this many subscribers."""
    wanted_ms = max(SESSION_MS[0], min(SESSION_STEP_MS * subscribers, SESSION_MS[1]))
    return max(limits.group_session_timeout_min_ms, min(wanted_ms, limits.group_session_timeout_max_ms))


def _not_relayed(*_: Any, **__: Any) -> Any:
    raise PenstockError(Reason.UNSUPPORTED, "nodes do not make this call for their subscribers")


@dataclass(frozen=True, slots=True)
class EmbeddedConsumerBootstrap:
    """The node and the channels by which a consumer in this node reaches the cluster."""

    node_id: int
    """The id of this node."""
    channel_to: Callable[[int], grpc.aio.Channel | None]
    """Returns the present channel to the peer listener of the node with this id."""
    rack: str = ""
    """The rack of this node. Its subscribers get their records from replicas in it."""


def reading_for(
    options: SubscribeOptions,
    topics: tuple[str, ...],
    client_id: str,
    cluster: EmbeddedConsumerBootstrap,
    session_ms: int,
) -> ConsumerRuntime:
    """Make a subscriber's consumer. Without a group, `topics` includes those that the pattern selects."""
    config = ConsumerConfig(
        start=_start(options),
        isolation="read_committed" if options.read_committed else "read_uncommitted",
        prefetch_bytes=PREFETCH_BYTES,
        max_response_bytes=PREFETCH_BYTES,
        rack=cluster.rack,
    )
    settings = ConsumerRuntimeSettings(
        (_address_of(cluster.node_id),), config, _group(options, client_id, session_ms), topics
    )
    consumer = ConsumerRuntime(settings, _dependencies(cluster), lambda: None)  # the callback allows every poll
    consumer.session.metadata.want(topics)  # so that its first watch of the metadata has the topics already
    consumer.session.metadata.refresh_interval_ms = REFRESH_INTERVAL_MS
    return consumer


async def start(reading: ConsumerRuntime, offsets: Mapping[tuple[str, int], int]) -> None:
    """Start the consumer `reading` and seek to `offsets`. Without topics, it reads only the partitions there."""
    await reading.start()
    starts = {TopicPartition(*partition): offset for partition, offset in offsets.items()}
    if not starts:
        return
    if not reading.settings.topics:
        await reading.assign(starts)
        return
    for partition, offset in starts.items():
        if partition.topic not in reading.settings.topics:
            raise invalid(f"offsets names {partition.topic!r}, which is none of the topics")
        await reading.seek(partition, offset)


def _start(options: SubscribeOptions) -> Start:
    if options.since_ms is not None:
        return Timestamp(options.since_ms)
    return "latest" if options.latest else "earliest"


def _group(options: SubscribeOptions, client_id: str, session_ms: int) -> GroupConfig | None:
    if not options.group:
        return None
    return GroupConfig(
        options.group,
        topics=options.topics,
        pattern=options.pattern or None,
        client_id=client_id or None,
        session_timeout_ms=session_ms,
        max_poll_interval_ms=options.acknowledge_timeout_ms + POLL_MARGIN_MS,
        auto_commit=False,
    )


def _address_of(node_id: int, *_advertised: object) -> str:
    """Return a made-up "host:port" that encodes a node's id. Advertised addresses would not do: nodes may share one."""
    return f"{NODE_PREFIX}{node_id}:1"


def _node_at(address: str) -> int:
    return int(address.removeprefix(NODE_PREFIX).partition(":")[0])


def _dependencies(cluster: EmbeddedConsumerBootstrap) -> ClientDependencies:
    async def without_tls(address: str) -> bool:
        """Say that no address needs TLS. Between nodes, the channels take care of that."""
        del address
        return False

    return ClientDependencies(
        dial=lambda address, *_: PeerRelayChannel(lambda: cluster.channel_to(_node_at(address))),  # type: ignore[arg-type]  # it has what the client uses
        uses_tls=without_tls,
        watchdog=None,
        environment={},
        address_of=_address_of,
    )
