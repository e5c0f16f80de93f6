"""The gRPC handlers of Subscribe, for which a node consumes on a client's behalf, and of Acknowledge.

They check access, limit the number of streams, and forward an acknowledgement to the node that serves its stream.

Invariant: however a stream ends, its consumer is closed. Until then it counts towards the limit on streams.

A subscriber is one Subscribe stream. Only a few of them start, send or stop at a time: thousands at once would block
the event loop and delay heartbeats.
"""

import asyncio
import contextlib
import contextvars
import logging
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import grpc

from penstock.node.cluster.forwarding import Effect, Forwarder, Owner
from penstock.node.cluster.peers import PeerChannelPool
from penstock.node.coordinators.group.membership.subscription import MemberSubscription, SubscribableTopics
from penstock.node.guard.access.authorizer import PERMISSIONS, CallerPermissions
from penstock.node.guard.quotas.interceptor import client_id_of, connected
from penstock.node.guard.quotas.meter import QuotaManager, QuotaMeter
from penstock.node.guard.quotas.rules import CONSUMED, REQUESTS
from penstock.node.network.loop_grpc.budgeted_call import budgeted
from penstock.node.process.clock import loop_s
from penstock.node.process.scheduling import take_turn
from penstock.node.process.shared_slots import SharedSlots
from penstock.node.process.shares import gets_share
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.coordination.group_service import check_topics
from penstock.node.services.rpc.status import Context
from penstock.node.services.subscriptions.consuming import EmbeddedConsumerBootstrap, reading_for, session_timeout_ms
from penstock.node.services.subscriptions.keepalive import Write, kept_alive
from penstock.node.services.subscriptions.relayed import path_at_peers
from penstock.node.services.subscriptions.requests import SubscribeAckToken, SubscribeOptions, options_of, over
from penstock.node.services.subscriptions.subscription import SubscribeCallContext, SubscribeStreamHandler
from penstock.node.settings.config import NodeConfig
from penstock.protocol.count_limits import Count, CountLimit
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_MEMBER_ID
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.apply_groups import cluster_problem
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import consumer_service_pb2 as pb
from penstock.v1.access_service_pb2 import OPERATION_READ, RESOURCE_TYPE_GROUP

SERVICE = "penstock.v1.ConsumerService"
WARNING_HEADER = "penstock-warning"
PATIENCE_S = 10.0
"""How long a stream goes on while its node has no contact with the controller."""
FORWARD_S = 30.0
"""The longest time for forwarding an acknowledgement."""
CONNECT_S = 2.0  # the same, if the stream's node is fenced or removed
CLOSE_S = 5.0  # how long a stopping node waits for all its consumers to close
CHECK_S = 1.0
"""How often all streams are checked for whether they may go on."""
AT_A_TIME = 64
"""The number of consumers that start, or close, at a time. More than the node can handle would time out and retry.

With too few, a large group would get a new generation for each handful of members, and each generation is sent to all
of them.
"""
STARTING_S = 5.0
"""A consumer that takes longer to start lets the next one begin: its group may be full, or lack a coordinator."""
CLOSING_S = 1.0
"""A consumer that takes longer to close lets the next one begin."""
TURN_RESPONSES = 32
"""The number of responses sent in one iteration of the event loop."""
_log = logging.getLogger("penstock.node.services.subscriptions.service")


@dataclass(slots=True)
class _SubscribeStreamSlot:
    """A stream's entry in the node's limited table of streams. `subscription` is None while the stream is starting."""

    group: str
    user: str
    limit: asyncio.Timeout
    """A timeout without a deadline. `close` makes it expire, which ends the stream when this node stops."""
    subscription: SubscribeStreamHandler | None = None
    is_over: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the stream's consumer is closed."""


class SubscriptionService:
    """The gRPC handlers for Subscribe and Acknowledge. Loop thread only."""

    def __init__(
        self,
        config: NodeConfig,
        locator: PartitionLocator,
        quotas: QuotaManager,
        peers: PeerChannelPool,
        forwarder: Forwarder,
    ) -> None:
        """`peers` has the channels on which the consumers call other nodes. A channel may carry many calls at once."""
        self._config = config
        self._locator = locator
        self._quotas = quotas
        self._peers = peers
        self._forwarder = forwarder
        self._streams: dict[str, _SubscribeStreamSlot] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._is_stopping = False
        self._starts, self._closes = SharedSlots(AT_A_TIME), SharedSlots(AT_A_TIME)
        self._response_turns = asyncio.Semaphore(TURN_RESPONSES)
        self._next_check: asyncio.TimerHandle | None = None

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the gRPC handler for clients. The responses of Subscribe are already serialized."""
        subscribe: Any = grpc.unary_stream_rpc_method_handler(self.subscribe, pb.SubscribeRequest.FromString, None)
        return _handler({"Subscribe": subscribe, "Acknowledge": _acknowledging(self.acknowledge)})

    def peer_handler(self) -> grpc.GenericRpcHandler:
        """Return the gRPC handler for the acknowledgements that other nodes forward."""
        return _handler({"Acknowledge": _acknowledging(self.acknowledge_here)})

    async def subscribe(self, request: pb.SubscribeRequest, context: Context) -> None:
        """Serve one stream to its end."""
        options, permissions = options_of(request), PERMISSIONS.get()
        _check_permissions(permissions, options)
        self._locator.check_serving()
        self._check_capacity(user := permissions.identity.user)
        if (call := budgeted(context)) is not None:
            # These responses are exempt from the node's memory budget, which ends calls when it is exceeded:
            # limits.subscribers bounds them, and with auto_acknowledge an unsent one is acknowledged already.
            call.counts_responses = False
        stream_id = secrets.token_hex(8)
        try:
            async with asyncio.timeout(None) as limit:
                stream = self._streams[stream_id] = _SubscribeStreamSlot(options.group, user, limit)
                self._check_later()
                try:
                    with connected(self._quotas, context) as meter:
                        await self._serve(stream_id, stream, options, context, meter)
                finally:
                    await self._end(stream_id, stream)
        except TimeoutError:
            if not limit.expired():
                raise
            raise PenstockError(Reason.NOT_SERVING, "this node is stopping: subscribe again, at another node") from None

    def counts(self) -> list[Count]:
        """Return how many subscribers there are."""
        config = self._config
        return [
            Count(CountLimit.SUBSCRIBERS, len(self._streams), config.limits.subscribers, f"broker {config.node_id}")
        ]

    def unacknowledged(self) -> list[tuple[str, int]]:
        """Return the group of each stream that waits for an acknowledgement, and the time when the wait began."""
        handlers = (
            (slot.group, slot.subscription and slot.subscription.acknowledgements) for slot in self._streams.values()
        )
        return [(group, acks.oldest_ms) for group, acks in handlers if acks and acks.oldest_ms is not None]

    def _check_capacity(self, user: str) -> None:
        most, used = self._config.limits.subscribers, len(self._streams)
        if self._is_stopping:
            raise PenstockError(Reason.NOT_SERVING, "this node is stopping: subscribe at another node")
        if used < most:
            return
        own = sum(stream.user == user for stream in self._streams.values())
        if not gets_share(most, used, own):
            text = f"this node serves {used} subscribers already, {own} of them for user {user!r}"
            raise PenstockError(Reason.OVERLOADED, f"{text}: {CountLimit.SUBSCRIBERS.remedy}")

    def _check_later(self) -> None:
        """Schedule the next check of all streams. Its empty context keeps it from inheriting this call's variables."""
        if self._streams and self._next_check is None:
            loop = asyncio.get_running_loop()
            self._next_check = loop.call_later(CHECK_S, self._check_streams, context=contextvars.Context())

    def _check_streams(self) -> None:
        self._next_check = None
        self._check_later()
        for stream in self._streams.values():
            if stream.subscription is not None:
                stream.subscription.look()

    async def _serve(
        self,
        stream_id: str,
        stream: _SubscribeStreamSlot,
        options: SubscribeOptions,
        context: Context,
        meter: QuotaMeter,
    ) -> None:
        # A proxy times out on headers, and the first record may be late.
        await context.send_initial_metadata(_warning(self._locator.image, options.group))
        async with kept_alive(context.write, options.keepalive_interval_ms) as write:
            async with self._starts.slot(stream.user, STARTING_S):
                stream.subscription = self._new_subscription(stream_id, options, context, write, meter)
                await stream.subscription.start()
            await stream.subscription.run()

    def _new_subscription(
        self, stream_id: str, options: SubscribeOptions, context: Context, write: Write, meter: QuotaMeter
    ) -> SubscribeStreamHandler:
        agents = [str(value) for key, value in context.invocation_metadata() or () if key == "user-agent"]
        cluster = EmbeddedConsumerBootstrap(self._config.node_id, self._peers.present, self._config.rack)
        client_id = client_id_of("".join(agents[:1]))[:MAX_MEMBER_ID]
        session_ms = session_timeout_ms(len(self._streams), self._config.limits)
        consumer = reading_for(options, self._topics(options), client_id, cluster, session_ms)
        ack_token = partial(SubscribeAckToken, options.group, self._config.node_id, stream_id)
        return SubscribeStreamHandler(
            options,
            consumer,
            SubscribeCallContext(
                send=write,
                pause_s=partial(_pause_s, meter),
                check=self._checker(),
                position=lambda number: str(ack_token(number)),
                group=lambda: self._locator.image.groups.get(options.group),
                turn=partial(take_turn, self._response_turns),
            ),
        )

    async def _end(self, stream_id: str, stream: _SubscribeStreamSlot) -> None:
        """Close the consumer, also if this is cancelled meanwhile."""
        closing = asyncio.create_task(self._close(stream_id, stream))
        self._closing.add(closing)
        closing.add_done_callback(self._closing.discard)
        await asyncio.shield(closing)

    async def _close(self, stream_id: str, stream: _SubscribeStreamSlot) -> None:
        try:
            if stream.subscription is not None:
                stream.subscription.end()
                async with self._closes.slot(stream.user, CLOSING_S):
                    await stream.subscription.close()
        except PenstockError as error:
            _log.warning("the consumer of a subscriber did not end well: %s", error)
        finally:
            del self._streams[stream_id]
            stream.is_over.set()

    def _topics(self, options: SubscribeOptions) -> tuple[str, ...]:
        """Return the topics to read. A pattern is resolved here only without a group; else the coordinator does it."""
        if options.group or not options.pattern:
            return options.topics
        image = self._locator.image
        topic_ids = MemberSubscription(options.topics, options.pattern).selected(
            SubscribableTopics.of(image.topics.values())
        )
        names = sorted({image.topics[topic_id].name for topic_id in topic_ids}.union(options.topics))
        if not names:
            raise PenstockError(Reason.UNKNOWN_TOPIC, f"no topic matches the pattern {options.pattern!r}")
        return tuple(names)

    def _checker(self) -> Callable[[], None]:
        """Return a function that raises when this node has not served for so long that a stream must end."""
        served_s = loop_s()

        def check() -> None:
            nonlocal served_s
            if self._locator.is_serving():
                served_s = loop_s()
            elif loop_s() - served_s >= PATIENCE_S:
                self._locator.check_serving()

        return check

    # -- acknowledging

    async def acknowledge(self, request: pb.AcknowledgeRequest, context: Context) -> pb.AcknowledgeResponse:
        """Pass an acknowledgement to its stream, and forward it if another node serves that stream."""
        position = SubscribeAckToken.parse(request.position)
        PERMISSIONS.get().check(OPERATION_READ, RESOURCE_TYPE_GROUP, position.group)
        if position.node_id == self._config.node_id:
            return await self.acknowledge_here(request, context)
        timeout_s = min(FORWARD_S, context.time_remaining() or FORWARD_S)
        try:
            return await self._forward(request, position.node_id, timeout_s)
        except PenstockError as error:
            if error.reason is Reason.NOT_SERVING and self._is_replaced(position.node_id):
                raise over() from error
            raise

    async def _forward(self, request: pb.AcknowledgeRequest, node_id: int, timeout_s: float) -> pb.AcknowledgeResponse:
        def send(channel: grpc.aio.Channel, left_s: float) -> Awaitable[pb.AcknowledgeResponse]:
            codec = pb.AcknowledgeRequest.SerializeToString, pb.AcknowledgeResponse.FromString
            return channel.unary_unary(path_at_peers(f"/{SERVICE}/Acknowledge"), *codec)(request, timeout=left_s)

        if self._is_replaced(node_id):
            timeout_s = min(CONNECT_S, timeout_s)
        owner = Owner(node_id, "the stream's node", lambda: not self._is_replaced(node_id), Reason.NOT_SERVING)
        return await self._forwarder.call(owner, send, loop_s() + timeout_s, Effect.UNREPEATABLE)

    def _is_replaced(self, node_id: int) -> bool:
        """Whether the given node is fenced or removed, so that the groups have dropped its subscribers."""
        node = self._locator.image.nodes.get(node_id)
        return node is None or node.fenced

    async def acknowledge_here(self, request: pb.AcknowledgeRequest, context: Context) -> pb.AcknowledgeResponse:
        """Pass an acknowledgement to a stream of this node. Return when the offsets are committed."""
        del context
        position = SubscribeAckToken.parse(request.position)
        stream = self._streams.get(position.subscription)
        subscription = None if stream is None or stream.group != position.group else stream.subscription
        if subscription is None or subscription.acknowledgements is None:
            raise over()
        await subscription.acknowledgements.acknowledge(position.number, all_before=request.all_before)
        return pb.AcknowledgeResponse()

    # -- shutdown

    async def close(self) -> None:
        """End all streams, take no more, and wait until the consumers have left their groups.

        Call this before leaderships move away. Otherwise a group's next coordinator would wait for a dead member.
        """
        self._is_stopping = True
        streams = list(self._streams.values())
        for stream in streams:
            if not stream.limit.expired():
                stream.limit.reschedule(loop_s())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_S):
                await asyncio.gather(*(stream.is_over.wait() for stream in streams))


def _warning(image: MetadataImage, group: str) -> tuple[tuple[str, str], ...]:
    """Return the header that says why a subscriber of a new group waits, if the cluster takes no more groups."""
    problem = cluster_problem(image) if group and group not in image.groups else None
    return () if problem is None else ((WARNING_HEADER, problem),)


def _check_permissions(permissions: CallerPermissions, options: SubscribeOptions) -> None:
    """Raise ACCESS_DENIED if the caller may not read all this."""
    if permissions.is_open:
        return
    if options.group:
        permissions.check(OPERATION_READ, RESOURCE_TYPE_GROUP, options.group)
    topics = dict.fromkeys((*options.topics, *(topic for topic, _ in options.offsets)))
    check_topics(permissions, topics, options.pattern)


def _pause_s(meter: QuotaMeter, size: int) -> float:
    """Charge a sent response to the client's quota. Return for how many seconds the client is throttled."""
    return max(meter.charge(CONSUMED, size), meter.pause_s(REQUESTS)) if meter.is_noted else 0.0


def _acknowledging(behavior: Any) -> Any:
    return grpc.unary_unary_rpc_method_handler(
        behavior, pb.AcknowledgeRequest.FromString, pb.AcknowledgeResponse.SerializeToString
    )


def _handler(methods: dict[str, Any]) -> grpc.GenericRpcHandler:
    return grpc.method_handlers_generic_handler(SERVICE, methods)
