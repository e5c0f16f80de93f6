"""gRPC channels, one per broker address, with the stubs of all services.

A call is made only on a channel that is connected. So when a broker cannot be reached, nothing was sent, and the call
certainly has no effect. A write that fails later has an unknown outcome.
"""

import asyncio
import contextlib
import logging
import math
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from ipaddress import ip_address
from typing import Any, cast

import grpc

from penstock.client.checks import invalid
from penstock.client.errors import RefusedError, TlsError, UnavailableError
from penstock.client.network.advertised import (
    PATIENCE,
    SAY_AFTER_S,
    AdvertisedBroker,
    leads_elsewhere,
    outage,
    unreachable,
)
from penstock.client.network.callee import ClusterBoundChannel, ClusterIdentityGuard
from penstock.client.network.channels import CLIENT_ID, CONNECTING_WATCH_S, BlockingChannel, ChannelOptions
from penstock.client.network.connection_errors import (
    ConnectionPath,
    refused,
    refused_by_tls,
    unconnected,
)
from penstock.client.network.dependencies import Dial
from penstock.client.network.failures import error_of_call
from penstock.client.network.heartbeat_thread import HeartbeatChannel
from penstock.client.network.http_proxy import DIRECT, is_local, proxy_for
from penstock.client.network.loop_watch import LATE_S, LoopWatch
from penstock.client.security.credentials import renewed
from penstock.client.security.failures import was_closed
from penstock.client.security.probe import uses_tls
from penstock.client.tasks import end_tasks, let_loop_run, spawn
from penstock.protocol.address import canonical, host_of, parse_addresses
from penstock.protocol.connecting import plain_reason
from penstock.protocol.keepalive import RESOLVE_AGAIN_MS, keepalive_options
from penstock.protocol.limits import MAX_MESSAGE_BYTES
from penstock.protocol.reasons import Reason
from penstock.v1 import (
    access_service_pb2_grpc,
    cluster_service_pb2,
    cluster_service_pb2_grpc,
    consumer_service_pb2_grpc,
    group_service_pb2_grpc,
    key_service_pb2_grpc,
    producer_service_pb2_grpc,
    queue_service_pb2_grpc,
    schema_service_pb2_grpc,
    topic_service_pb2_grpc,
    transaction_service_pb2_grpc,
)

_LOG = logging.getLogger("penstock.client")

KEEPALIVE_TIME_MS = 2_000
"""A connection on which nothing has arrived for this long is pinged. Penstock's servers do not limit pings."""
KEEPALIVE_TIMEOUT_MS = 3_000
"""A connection ends when the broker's machine has acknowledged no packet for this long."""
CONNECT_TIMEOUT_MS = 2_000
"""How long one attempt to connect may take. Then another broker is tried."""
GREET_TIMEOUT_S = 3.0
MIN_RECONNECT_MS = 50
MAX_RECONNECT_MS = 500
REPLACE_AFTER_S = 2.0
"""A channel to a host name that cannot connect is replaced at this age. After a lookup that has failed, grpcio waits
for up to two minutes before the next one, and no option shortens that."""
REPLACEMENT_CONNECT_S = 0.25
"""How long a call waits for such a replacement to connect. It is short, because the channel keeps connecting anyway."""
REPLACE_MISLED_AFTER_S = RESOLVE_AGAIN_MS / 1000
"""A channel that has reached the wrong node is replaced at this age, so that the name is looked up again."""
SAY_AFTER_WRONG_NODES = 3
"""A warning is logged when this many channels in a row have reached the wrong node. DNS names change slowly."""
LAST_CALLS_S = 60.0
"""How long a channel stays open after it was replaced: a broker that stops finishes its calls."""

_OPTIONS = (
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    *keepalive_options(KEEPALIVE_TIME_MS, KEEPALIVE_TIMEOUT_MS),
    ("grpc.dns_min_time_between_resolutions_ms", RESOLVE_AGAIN_MS),
    ("grpc.initial_reconnect_backoff_ms", MIN_RECONNECT_MS),
    ("grpc.min_reconnect_backoff_ms", CONNECT_TIMEOUT_MS),
    ("grpc.max_reconnect_backoff_ms", MAX_RECONNECT_MS),
    ("grpc.use_local_subchannel_pool", 1),
)

_BROKERS_ONLY = cluster_service_pb2.GetMetadataRequest(topics=cluster_service_pb2.TopicSelection(names=("",)))
"""A request for only the brokers: it names a topic that cannot exist."""
_CONNECTING = (grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING)
_IN_VAIN = (grpc.ChannelConnectivity.CONNECTING, grpc.ChannelConnectivity.TRANSIENT_FAILURE)


class BrokerConnection:
    """A channel to one broker and its stubs."""

    def __init__(self, address: str, channel: ClusterBoundChannel, way: ConnectionPath) -> None:
        self.address = address
        self.was_reached = False
        self.made_at_s = asyncio.get_running_loop().time()
        self.is_in_doubt = False
        """Whether this channel replaces one that could not connect, and has not connected yet either."""
        self.wrong_nodes = 0
        """How many of this channel's predecessors have reached the wrong node, each soon after the one before."""
        self.way = way
        """The address, proxy and TLS settings with which the channel was made."""
        self.addressed = channel  # its calls name the cluster and node that they are for
        self.channel = cast("grpc.aio.Channel", channel)
        """The same channel, as the type that stubs take."""
        self.cluster = cluster_service_pb2_grpc.ClusterServiceStub(self.channel)
        self.topics = topic_service_pb2_grpc.TopicServiceStub(self.channel)
        self.producer = producer_service_pb2_grpc.ProducerServiceStub(self.channel)
        self.consumer = consumer_service_pb2_grpc.ConsumerServiceStub(self.channel)
        self.keys = key_service_pb2_grpc.KeyServiceStub(self.channel)
        self.groups = group_service_pb2_grpc.GroupServiceStub(self.channel)
        self.queues = queue_service_pb2_grpc.QueueServiceStub(self.channel)
        self.schemas = schema_service_pb2_grpc.SchemaServiceStub(self.channel)
        self.transactions = transaction_service_pb2_grpc.TransactionServiceStub(self.channel)
        self.access = access_service_pb2_grpc.AccessServiceStub(self.channel)

    @property
    def is_connected(self) -> bool:
        """Whether a call can be sent now."""
        return self.channel.get_state() is grpc.ChannelConnectivity.READY

    @property
    def may_miss_a_new_address(self) -> bool:
        """Whether the channel cannot connect to a host name, and gRPC may not resolve it again for a long time."""
        return (
            self.channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE
            and asyncio.get_running_loop().time() >= self.made_at_s + REPLACE_AFTER_S
            and _has_name(self.way.address)
        )

    @property
    def is_due_to_leave(self) -> bool:
        """Whether the channel has reached the wrong node, and is old enough to be replaced."""
        return self.addressed.is_misled and asyncio.get_running_loop().time() >= self.made_at_s + REPLACE_MISLED_AFTER_S

    async def ready(self) -> None:
        """Return when the channel is connected. Raises UnavailableError as soon as an attempt has failed."""
        state = self.channel.get_state(try_to_connect=True)
        if state is grpc.ChannelConnectivity.READY:
            return
        wait_s = REPLACEMENT_CONNECT_S if self.is_in_doubt else CONNECT_TIMEOUT_MS / 1000
        with contextlib.closing(LoopWatch(CONNECTING_WATCH_S)) as watch:
            state = await self._state_within(wait_s)
            if watch.blocked_s > LATE_S:  # only once, so that a silent address leaves the call time for others
                state = await self._state_within(min(wait_s, watch.blocked_s))
        if state is not grpc.ChannelConnectivity.READY:
            raise unconnected(self.address, self.way.proxy, "")

    async def _state_within(self, wait_s: float) -> grpc.ChannelConnectivity:
        """Return the channel's state when its attempt to connect has ended, or after this time."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while (state := self.channel.get_state(try_to_connect=True)) in _CONNECTING:
                    await self.channel.wait_for_state_change(state)
        return self.channel.get_state(try_to_connect=True)

    async def greet(self, node_id: int | None = None) -> None:
        """Ask the node for its identity and the cluster's addresses. Raises PenstockError, also for a wrong node."""
        ask: Any = self.cluster.GetMetadata
        try:
            await ask(_BROKERS_ONLY, timeout=GREET_TIMEOUT_S, node_id=node_id)
        except grpc.aio.AioRpcError as failure:
            raise error_of_call(failure, write=False) from None

    async def check(self) -> None:
        """Say why the channel cannot connect: RefusedError, or UnavailableError with the reason.

        gRPC gives the reason only to a call that fails. Returns when the broker answers after all.
        """
        details = await self._failure()
        if details is None:
            return
        if (refusal := await refused_by_tls(self.address, self.way, details)) is not None:
            raise refusal
        why = details.rpartition(": ")[2].rstrip("]")
        if self.way.credentials is not None and was_closed(why):
            why = "it closes the connection without a handshake of TLS. It may not use TLS, or may be starting"
        if "refused" in why.lower() and self.way.proxy is None:
            raise refused([self.address])
        raise unconnected(self.address, self.way.proxy, why)

    async def tls_error(self) -> TlsError | None:
        """Return the TLS error that keeps the channel from connecting, or None if there is none."""
        if self.way.credentials is None or self.channel.get_state() in _CONNECTING:
            return None
        details = await self._failure()
        return None if details is None else await refused_by_tls(self.address, self.way, details)

    async def reason(self) -> str | None:
        """Say briefly why the channel cannot connect. Return None if the broker does answer, or a proxy failed."""
        if self.way.proxy is not None:
            return None
        if self.channel.get_state() in _CONNECTING:  # it was given CONNECT_TIMEOUT_MS
            return "no answer"
        details = await self._failure()
        return None if details is None else plain_reason(details)

    async def _failure(self) -> str | None:
        """Make a call, to learn why the channel fails. Return gRPC's error text, or None if a broker has answered."""
        try:
            await self.cluster.GetMetadata(_BROKERS_ONLY, timeout=CONNECT_TIMEOUT_MS / 1000)
        except UnavailableError:
            pass  # a broker of another cluster has answered
        except grpc.aio.AioRpcError as failure:
            if failure.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                return failure.details() or "no answer"
        return None  # a broker has answered


class BrokerConnectionPool:
    """All channels of one client. Used by one event loop."""

    def __init__(
        self,
        credentials: grpc.ChannelCredentials | None,
        dial: Dial,
        address_map: Mapping[str, str] | None = None,
        *,
        waits_for_start: bool = False,
    ) -> None:
        """With `waits_for_start`, the cluster may not be running yet, and calls wait for it until their timeout."""
        self._credentials = credentials
        self._dial = dial
        self._address_map = {canonical(key): value for key, value in (address_map or {}).items()}
        self._open: dict[str, BrokerConnection] = {}
        self._former: dict[BrokerConnection, asyncio.Task[None]] = {}
        """Replaced connections, with the tasks that will close them. A call may still use them."""
        self.is_closed = False
        self._pid = os.getpid()
        self.is_disowned = False
        """Whether the client has stopped without its event loop."""
        self.client_id = ""
        """The application's name, for the brokers. gRPC sends it with each call, if it is printable ASCII."""
        self.needs_each_node = True
        """Whether the client has streams to leaders or coordinators, which need a working address for each node. Its
        unary calls are then not forwarded around a bad address, since that would hide the fault."""
        self._waits_for_start = waits_for_start
        self._was_reached = False
        """Some broker has accepted a connection."""
        self.advertised_by: Callable[[str], AdvertisedBroker | None] = lambda _: None
        """Returns the node that advertises an address."""
        self.callee_at: Callable[[str], int | None] = lambda _: None
        """Returns the node that calls to an address are for."""
        self.cluster = ClusterIdentityGuard()
        self.uses_tls: Callable[[str], Awaitable[bool]] = uses_tls
        self._failing_since_s: dict[str, float] = {}
        """Since when each advertised address has been unreachable. The value is infinite once that was logged."""

    def gives_up(self, error: RefusedError) -> bool:
        """Whether calls should fail fast, instead of waiting, when all brokers refuse connections with this error.

        A cluster that was reached before is probably restarting, so calls wait for it.
        """
        return not self._was_reached and (isinstance(error, TlsError) or not self._waits_for_start)

    def is_out_of_reach(self, address: str) -> bool:
        """Whether the client has never reached anybody at this address, and gRPC is still trying in vain."""
        connection = self._open.get(address)
        return connection is not None and not connection.was_reached and connection.channel.get_state() in _IN_VAIN

    @property
    def is_behind(self) -> bool:
        """Whether a connection is being made, or may have ended while the event loop was blocked."""
        return any(
            one.addressed.is_behind or one.channel.get_state() is grpc.ChannelConnectivity.CONNECTING
            for one in self._open.values()
        )

    def have_all_failed(self) -> bool:
        """Whether the client has tried to connect, and the last attempt at each address has failed."""
        states = {connection.channel.get_state() for connection in self._open.values()}
        return states == {grpc.ChannelConnectivity.TRANSIENT_FAILURE}

    def load_balancer(self) -> str | None:
        """Return an address at which the client is connected, and which no node advertises."""
        connected = (address for address, connection in self._open.items() if connection.is_connected)
        return next((address for address in connected if address not in self.cluster.addresses), None)

    def get(self, address: str) -> BrokerConnection:
        """Return the connection to `address`. It may not be connected yet."""
        connection = self._open.get(address)
        if connection is None:
            mapped = self._mapped(address)
            channel = self._dial(mapped, self._credentials, _options(mapped, self.client_id))
            way = ConnectionPath(mapped, proxy_for(mapped, os.environ), self._credentials, self.uses_tls)
            addressed = ClusterBoundChannel(channel, address, self.cluster, lambda: self.callee_at(address))
            connection = self._open[address] = BrokerConnection(address, addressed, way)
        return connection

    def _replaced_if_outdated(self, connection: BrokerConnection) -> BrokerConnection:
        """Replace a connection if gRPC would go on with the wrong node, former certificates or a former address."""
        is_leaving = connection.is_due_to_leave
        if connection.is_connected and not is_leaving:
            return connection
        self._credentials = renewed(self._credentials)
        has_new_certificates = connection.way.credentials is not self._credentials
        if not (is_leaving or has_new_certificates or connection.may_miss_a_new_address):
            return connection
        del self._open[connection.address]
        self._former[connection] = spawn(self._close_later(connection))
        replacement = self.get(connection.address)
        replacement.was_reached, replacement.is_in_doubt = (
            connection.was_reached,
            not (is_leaving or has_new_certificates),
        )
        if refusal := connection.addressed.wrong_node:
            is_recent = replacement.made_at_s - connection.made_at_s < LAST_CALLS_S
            replacement.wrong_nodes = connection.wrong_nodes + 1 if is_recent else 1
            if replacement.wrong_nodes == SAY_AFTER_WRONG_NODES and self.needs_each_node:
                _LOG.warning("%s", leads_elsewhere(connection.address, refusal))
        return replacement

    async def _close_later(self, connection: BrokerConnection) -> None:
        """Close a replaced connection after a delay, which is short if it never connected or reached the wrong node."""
        is_misled = connection.addressed.is_misled
        await asyncio.sleep(2 * CONNECT_TIMEOUT_MS / 1000 if connection.is_in_doubt or is_misled else LAST_CALLS_S)
        if is_misled:
            await connection.addressed.idle()
        await connection.channel.close()
        self._former.pop(connection, None)

    def _mapped(self, address: str) -> str:
        return canonical(self._address_map.get(canonical(address), address))

    def dial_blocking(self, address: str) -> HeartbeatChannel:
        """Make a channel to `address` for another thread. That thread owns and closes it."""
        mapped = self._mapped(address)
        credentials, options = renewed(self._credentials), _options(mapped, self.client_id)
        return HeartbeatChannel(BlockingChannel(mapped, credentials, options), self.cluster)

    async def ready(self, address: str) -> BrokerConnection:
        """Return the connection to `address` once it is connected. Raises UnavailableError."""
        if self.is_closed or self.is_disowned or self._pid != os.getpid():
            raise UnavailableError(Reason.NOT_SERVING, "the client is closed")
        connection = self._replaced_if_outdated(self.get(address))
        if connection.addressed.is_behind:
            await let_loop_run()
            if self.is_closed:
                raise UnavailableError(Reason.NOT_SERVING, "the client is closed")
        try:
            await connection.ready()
        except UnavailableError as error:
            if self._was_reached:
                raise await self._explained(connection, error) from None
            await connection.check()
        self._was_reached = connection.was_reached = True
        connection.is_in_doubt = False
        self._failing_since_s.pop(address, None)
        return connection

    async def _explained(self, connection: BrokerConnection, error: UnavailableError) -> UnavailableError:
        """Return an error that says which node is down, or what to change. Log it once for each outage."""
        address = connection.address
        if (refusal := await connection.tls_error()) is not None:
            return refusal
        node = self.advertised_by(address)
        if node is None or connection.way.proxy is not None:  # the proxy may be the cause
            return error
        why = "" if connection.was_reached or node.is_fenced else await connection.reason()
        if why is None:
            return error
        others_answer = any(other.is_connected for other in self._open.values())
        if outage_error := outage(address, node, was_reached=connection.was_reached, others_answer=others_answer):
            return self._logged(address, outage_error, SAY_AFTER_S, logging.INFO)  # INFO: a failover may hide it
        # Nothing shows that the node is down, so its advertised address may be wrong.
        others_were_reached = any(
            other.was_reached and self.advertised_by(other.address) for other in self._open.values()
        )
        load_balancer = None if others_were_reached else self.load_balancer()
        address_error = unreachable(
            address, node.node_id, self._address_map.get(canonical(address)), why, load_balancer
        )
        level = logging.WARNING if self.needs_each_node or load_balancer is None else logging.DEBUG
        # If other nodes' addresses work, this node has more likely just died. So the address is blamed later.
        return self._logged(address, address_error, SAY_AFTER_S * (PATIENCE if others_were_reached else 1), level)

    def _logged(self, address: str, error: UnavailableError, after_s: float, level: int) -> UnavailableError:
        """Return the error. Log it once, when the address has been failing for `after_s`."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._failing_since_s.setdefault(address, now_s) >= after_s:
            self._failing_since_s[address] = math.inf
            _LOG.log(level, "%s", error.message)
        return error

    async def close(self) -> None:
        """Close all channels. This cancels the calls in progress."""
        self.is_closed = True
        connections, closing = [*self._open.values(), *self._former], list(self._former.values())
        self._open, self._former = {}, {}
        await end_tasks(closing)
        for connection in connections:
            await connection.channel.close()


def _has_name(address: str) -> bool:
    try:
        ip_address(host_of(address))
    except ValueError:
        return not is_local(address)
    return False


def _options(address: str, client_id: str) -> ChannelOptions:
    is_sent = client_id and client_id.isascii() and client_id.isprintable()
    user_agent = ((CLIENT_ID, client_id),) if is_sent else ()
    return (*_OPTIONS, *user_agent, DIRECT) if is_local(address) else (*_OPTIONS, *user_agent)


def parse_bootstrap(bootstrap: str | Sequence[str]) -> tuple[str, ...]:
    """Return the entries of "host:port,host:port" or of a sequence, with protocols. Raises InvalidRequestError."""
    try:
        addresses = parse_addresses(bootstrap)
    except ValueError as error:
        raise invalid(f"a bootstrap address is wrong: {error}") from None
    if not addresses:
        raise invalid("no bootstrap address is given")
    return addresses
