"""Tests the network links to the other nodes by probing them, and answers their probes. Loop thread only.

The results go into the LinkTable. Each probe opens a new connection, because a follower's stream and a restarted node
need new ones too. The nodes exchange their reports of failing links first in small messages, and then in large ones.
So a link that passes only small packets still shows that both nodes run. If no new connection works, they use the Raft
connection: that alone may be enough for a node to be the controller. Real calls may take longer than a probe, so one
connection to each peer is kept open after its probe, to see whether it lasts.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

import grpc

from penstock.internal.v1 import links_pb2 as pb
from penstock.internal.v1 import links_pb2_grpc as services
from penstock.node.cluster.links.table import LinkTable, Verdict
from penstock.node.process.clock import monotonic_ms, wait_with_timeout
from penstock.protocol.connecting import plain_reason

PADDING = bytes(10_000)
"""Padding that makes a probe larger than a jumbo frame."""

type ChannelTo = Callable[[int], grpc.aio.Channel | None]


@dataclass(slots=True)
class _HeldChannel:
    """The channel of an earlier probe, which is kept open to see whether its connection lasts."""

    channel: grpc.aio.Channel
    since_ms: int
    closed_ms: int | None = None
    """When the connection was first found closed."""

    def check(self, now_ms: int) -> bool:
        """Return whether the connection has closed since the last check, and note the time then."""
        has_closed = self.closed_ms is None and self.channel.get_state() is not grpc.ChannelConnectivity.READY
        if has_closed:
            self.closed_ms = now_ms
        return has_closed


class LinkProber(services.LinkServiceServicer):
    """The sender and receiver of probes, which feeds the link table. The broker calls `tick`.

    `dial` opens a dedicated channel to a node. `connected` returns the channel that Raft uses.
    """

    def __init__(self, table: LinkTable, dial: ChannelTo, connected: ChannelTo = lambda _: None) -> None:
        self.table = table
        self._dial = dial
        self._connected = connected
        self._watched: dict[int, tuple[asyncio.Task[None], asyncio.Event]] = {}
        """For each peer, the task that probes it, and the event that triggers an immediate probe."""
        self._held: dict[int, _HeldChannel] = {}  # by peer
        self._is_unfit = False

    def tick(self, peers: Collection[int], verdict: Verdict, now_ms: int) -> None:
        """Probe these nodes from now on, and no others. See `LinkTable.tick`."""
        self.table.tick(peers, verdict, now_ms)
        for peer in [peer for peer in self._watched if peer not in peers]:
            self._watched.pop(peer)[0].cancel()
        for peer in sorted(peer for peer in peers if peer not in self._watched):
            hurry = asyncio.Event()
            self._watched[peer] = (asyncio.create_task(self._watch(peer, hurry)), hurry)
        if self.table.probes_rarely:  # the next probe would come too late to tell whether a connection has lasted
            for peer, (_, hurry) in self._watched.items():
                # The next connection is held at once, or it could always begin just before a proxy's next reload.
                if peer in self._held and self._held[peer].check(now_ms) and not self.table.keeps_breaking(peer):
                    hurry.set()
        was_unfit, self._is_unfit = self._is_unfit, bool(verdict.why)
        if self._is_unfit and not was_unfit:  # until they know, the others may give way to this node
            for _, hurry in self._watched.values():
                hurry.set()

    async def close(self) -> None:
        """End all probes."""
        tasks = [task for task, _ in self._watched.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def Probe(self, request: pb.ProbeRequest, context: Any) -> pb.ProbeResponse:  # noqa: N802
        """Exchange reports."""
        del context
        now_ms = monotonic_ms()
        self.table.on_reports(request.reports, now_ms)
        caller = request.reports[0].node_id if request.reports else 0
        return pb.ProbeResponse(reports=self.table.reports_for(caller, now_ms), padding=request.padding)

    async def _watch(self, peer: int, hurry: asyncio.Event) -> None:
        try:
            await self._keep_probing(peer, hurry)
        finally:
            if peer in self._held:
                await self._held.pop(peer).channel.close()

    async def _keep_probing(self, peer: int, hurry: asyncio.Event) -> None:
        failure = ""
        while True:
            # A failing link is probed twice as often.
            await wait_with_timeout(hurry, self.table.interval_ms / (2000 if failure else 1000))
            hurry.clear()
            sent_ms = monotonic_ms()
            raft_exchange = asyncio.create_task(self._tell(peer)) if failure else None
            try:
                failure = await self._probe(peer)
                if self.table.on_probed(peer, sent_ms, monotonic_ms(), failure):
                    for other, (_, others_hurry) in self._watched.items():
                        if other != peer:
                            others_hurry.set()
                if raft_exchange is not None:
                    await asyncio.wait([raft_exchange])  # gRPC cancels it if Raft closes the channel
            finally:
                if raft_exchange is not None:
                    raft_exchange.cancel()

    async def _tell(self, peer: int) -> None:
        """Exchange reports over the Raft connection, while new connections fail."""
        if (channel := self._connected(peer)) is not None:
            with contextlib.suppress(grpc.aio.AioRpcError):
                await self._exchange(channel, peer, b"", monotonic_ms() + self.table.interval_ms)

    async def _probe(self, peer: int) -> str:
        """Return why the peer cannot be called, or an empty string."""
        channel = self._dial(peer)
        if channel is None:
            return "its address is not known"
        answers, deadline_ms = 0, monotonic_ms() + self.table.timeout_ms
        try:
            for padding in (b"", PADDING):
                await self._exchange(channel, peer, padding, deadline_ms)
                answers += 1
            channel = self._hold(peer, channel)
        except grpc.aio.AioRpcError as error:
            return "only small messages are answered" if answers else plain_reason(error.details() or "")
        finally:
            if channel is not None:
                await channel.close()
        return ""

    def _hold(self, peer: int, channel: grpc.aio.Channel) -> grpc.aio.Channel | None:
        """Hold a successful probe's channel, unless an earlier one is still held. Return the channel to close."""
        now_ms = monotonic_ms()
        if (held := self._held.get(peer)) is not None:
            held.check(now_ms)
            open_for_ms = (now_ms if held.closed_ms is None else held.closed_ms) - held.since_ms
            if self.table.on_held(peer, held.since_ms, open_for_ms, now_ms, is_open=held.closed_ms is None):
                return channel
        self._held[peer] = _HeldChannel(channel, now_ms)
        return None if held is None else held.channel

    async def _exchange(self, channel: grpc.aio.Channel, peer: int, padding: bytes, deadline_ms: int) -> None:
        request = pb.ProbeRequest(reports=self.table.reports_for(peer, monotonic_ms()), padding=padding)
        timeout_s = max(0, deadline_ms - monotonic_ms()) / 1000
        response = await services.LinkServiceStub(channel).Probe(request, timeout=timeout_s)
        self.table.on_reports(response.reports, monotonic_ms())
