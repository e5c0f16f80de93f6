"""The gRPC channels from this node to the other nodes of the cluster: one for each node, opened on first use."""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, cast

import grpc

from penstock.node.network.lookups import connect_by_name, in_lookup_thread
from penstock.node.network.tls.credentials import channel_context
from penstock.node.process.clock import loop_s
from penstock.node.settings.config import Endpoint
from penstock.protocol.address import canonical, grpc_target
from penstock.protocol.keepalive import (
    BETWEEN_NODES,
    FIXED_WINDOW,
    RESOLVE_AGAIN_MS,
    ChannelOptions,
    keepalive_options,
    overridden,
)
from penstock.protocol.limits import MAX_MESSAGE_BYTES
from penstock.protocol.loop_grpc.channel import LoopChannel
from penstock.protocol.loop_grpc.options import PENDING_CALLS
from penstock.raft.callee import Callee, IdentityCheckedPeerChannel, addressed
from penstock.raft.metadata.image import MetadataImage

LAST_CALLS_S = 30.0
"""How long calls in progress may go on when their channel is replaced by one to the same address."""
FAILING_S = 2.0
"""A channel that cannot connect, or reached the wrong node, is replaced at this age, to resolve its name again.

gRPC pauses up to 2 minutes after a failed lookup, and never resolves a name again while it is connected.
"""
GREETING_S = 0.1
"""How long to wait for the first bytes that a gRPC server sends on a new connection."""
CONNECT_MS = 500
"""The timeout of one connection attempt. It exceeds the time that a busy node needs to send its greeting."""
KEEPALIVE_TIME_MS = 2_000
KEEPALIVE_TIMEOUT_MS = 3_000
CHANNEL_OPTIONS = (
    *keepalive_options(KEEPALIVE_TIME_MS, KEEPALIVE_TIMEOUT_MS),
    *FIXED_WINDOW,
    ("grpc.dns_min_time_between_resolutions_ms", RESOLVE_AGAIN_MS),
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", CONNECT_MS),  # despite its name, the connect timeout
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),  # a proxy's refusal would look like a dead node
)

FOR_RECORDS: ChannelOptions = (*BETWEEN_NODES, ("grpc.keepalive_timeout_ms", 9_000))
"""Options for channels and servers that send megabytes.

Their socket timeout is longer, because it also runs while a slow proxy keeps the TCP window closed. It must not be
longer still: TCP doubles the pause between retransmissions, so after an outage a connection may stay idle for half of
this time.
"""

MAX_STREAMS_BETWEEN_NODES = 1_000_000
"""The stream limit of a connection between nodes. One connection carries the forwarded calls of all clients of a node,
three for each subscriber, and calls above the limit would wait silently. So the limit is too high to be reached: the
real limits are enforced at the ports for clients.
"""
AT_PEER_LISTENER: ChannelOptions = (
    *FOR_RECORDS,
    *((name, MAX_STREAMS_BETWEEN_NODES) for name in ("grpc.max_concurrent_streams", *PENDING_CALLS)),
)
"""Options for the server that other nodes call."""

type OpenChannel = Callable[[Endpoint, grpc.ChannelCredentials | None], grpc.aio.Channel]


def channel_to(
    endpoint: Endpoint,
    credentials: grpc.ChannelCredentials | None = None,
    overrides: ChannelOptions = (),
    *,
    on_loop: bool = False,
) -> grpc.aio.Channel:
    """Open a channel, with TLS if given credentials. The caller closes it. `on_loop` uses our gRPC, not grpcio."""
    options = overridden(CHANNEL_OPTIONS, overrides)
    if on_loop:
        tls = None if credentials is None else channel_context(credentials)
        return cast("grpc.aio.Channel", LoopChannel(endpoint, tls, options, in_lookup_thread))
    if credentials is None:
        return grpc.aio.insecure_channel(grpc_target(str(endpoint)), options)
    return grpc.aio.secure_channel(grpc_target(canonical(str(endpoint))), credentials, options)


def consensus_channel(address: str, credentials: grpc.ChannelCredentials | None) -> grpc.aio.Channel:
    """Open a channel on the event loop for a stream of Raft."""
    return channel_to(Endpoint.parse(address), credentials, on_loop=True)


async def is_connected(channel: grpc.aio.Channel, timeout_s: float) -> bool:
    """Return whether the channel is connected, after waiting for at most about one connection attempt."""
    if channel.get_state() is grpc.ChannelConnectivity.READY:
        return True
    try:
        async with asyncio.timeout(max(0.0, min(timeout_s, CONNECT_MS / 1000))):
            await channel.channel_ready()
    except TimeoutError, grpc.aio.UsageError:  # UsageError: the channel was closed for a new address
        return False
    return True


def lost_nodes(image: MetadataImage) -> dict[int, str]:
    """Return the fenced nodes with their addresses. They may not know where the controller is.

    This includes voters: one with a new journal is an observer for consensus until it is admitted.
    """
    return {node.node_id: str(node.peer_address) for node in image.nodes.values() if node.fenced}


async def refuses(endpoint: Endpoint | None, timeout_s: float = 0.5) -> bool:
    """Return whether no server runs at the address. A timeout proves nothing, and returns False.

    No server runs if connections are refused, or are accepted and closed, as by a proxy whose server has ended.
    """
    if endpoint is None:
        return False
    try:
        async with asyncio.timeout(timeout_s):
            try:
                return await _closes(endpoint)
            except ConnectionResetError:  # the process was just ending, or the connection broke
                return await _closes(endpoint)
    except ConnectionRefusedError:
        return True
    except OSError:  # TimeoutError too
        return False


async def _closes(endpoint: Endpoint) -> bool:
    """Connect, and return whether the other side closes without sending anything. A gRPC server greets first."""
    reader, writer = await connect_by_name(endpoint, asyncio.open_connection)
    try:
        async with asyncio.timeout(GREETING_S):
            return not await reader.read(1)
    except TimeoutError:  # a server with TLS waits for its client
        return False
    finally:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


class PeerEndpoint(NamedTuple):
    """The address of a node, and which of its processes has registered last."""

    endpoint: Endpoint
    start_id: bytes = b""


class _CachedPeerChannel(NamedTuple):
    """A channel, and how it was made."""

    peer: PeerEndpoint
    credentials: grpc.ChannelCredentials | None
    channel: grpc.aio.Channel
    opened_s: float

    def is_good_for(self, peer: PeerEndpoint, credentials: grpc.ChannelCredentials | None) -> bool:
        """Return whether new calls to this peer may use it."""
        if peer != self.peer:
            return False
        state = self.channel.get_state()
        is_failing = (
            state is grpc.ChannelConnectivity.TRANSIENT_FAILURE
            or cast("IdentityCheckedPeerChannel", self.channel).has_met_stranger
        )
        if is_failing and loop_s() - self.opened_s > FAILING_S:
            return False
        return state is grpc.ChannelConnectivity.READY or credentials is self.credentials


class PeerChannelPool:
    """The gRPC channels to other nodes. Each call carries the identity of the node that it is meant for.

    A node that registers with a new address gets a new channel. So does one that has started again: its machine may
    have lost power, which closes no connection, and its name may have another address now.

    A channel's credentials cannot change. So after they are renewed, a channel is replaced as soon as it is no longer
    connected.
    """

    def __init__(
        self,
        find: Callable[[int], PeerEndpoint | None],
        callee: Callable[[int], Callee],
        open_channel: OpenChannel = channel_to,
        credentials: Callable[[], grpc.ChannelCredentials | None] = lambda: None,
    ) -> None:
        self._find = find
        self._callee = callee
        self._open_channel = open_channel
        self._credentials = credentials
        self._channels: dict[int, _CachedPeerChannel] = {}
        self._ending: set[asyncio.Task[None]] = set()

    async def to(self, node_id: int) -> grpc.aio.Channel | None:
        """Return a channel to the node, or None if its address is not known."""
        return self.present(node_id)

    def present(self, node_id: int) -> grpc.aio.Channel | None:
        """Like `to`, but synchronous."""
        peer, cached = self._find(node_id), self._channels.get(node_id)
        if peer is None:
            return None
        credentials = self._credentials()
        if cached is not None:
            if cached.is_good_for(peer, credentials):
                return cached.channel
            self._end_later(cached.channel, LAST_CALLS_S if cached.peer.endpoint == peer.endpoint else None)
        channel = self._open(node_id, peer.endpoint, credentials)
        self._channels[node_id] = _CachedPeerChannel(peer, credentials, channel, loop_s())
        return channel

    def dial(self, node_id: int) -> grpc.aio.Channel | None:
        """Open a dedicated channel, which the caller closes. Return None if the address is not known."""
        peer = self._find(node_id)
        return None if peer is None else self._open(node_id, peer.endpoint, self._credentials())

    def _open(self, node_id: int, endpoint: Endpoint, credentials: grpc.ChannelCredentials | None) -> grpc.aio.Channel:
        return addressed(self._open_channel(endpoint, credentials), partial(self._callee, node_id))

    def _end_later(self, channel: grpc.aio.Channel, last_calls_s: float | None) -> None:
        """Close a channel in the background. Calls in progress get `last_calls_s` to finish."""
        task = asyncio.get_running_loop().create_task(channel.close(last_calls_s))
        self._ending.add(task)
        task.add_done_callback(self._ending.discard)

    async def close(self) -> None:
        """Close all channels. Calls in progress are cancelled."""
        channels = [cached.channel for cached in self._channels.values()]
        self._channels.clear()
        for task in list(self._ending):
            task.cancel()
        await asyncio.gather(*self._ending, return_exceptions=True)
        for channel in channels:
            await channel.close()
