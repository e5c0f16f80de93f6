"""Reads the partitions of one leader, by one Consume stream that stays open between calls."""

import asyncio
import contextlib
from collections.abc import Sequence

from penstock.client.mirror.penstock_source.epochs import DivergenceChecker, LedPosition
from penstock.client.mirror.penstock_source.faults import unavailable
from penstock.client.mirror.penstock_source.leaders import SourceLeaders
from penstock.client.mirror.penstock_source.stream import STREAM_ASSIGNMENTS, SourceStream
from penstock.client.mirror.penstock_source.window import HOLD_MS, FetchWindow
from penstock.client.mirror.source import SourceFault, SourcePosition, SourceRead
from penstock.client.network.session import ClientSession
from penstock.client.tasks import cancelled_afterwards

CHECK_TIMEOUT_MS = 5_000
LEAST_RESPONSE_BYTES = 1024 * 1024
"""A stream keeps its limit, but the window may grow. The credit limits a response too."""
RESPONSES_IN_WINDOW = 4
"""So the node reads the next response while this one is checked."""


class LeaderReader:
    """The reader of one node's partitions. Calls of `fetch` take turns.

    Batches leave the window only in the step in which `fetch` returns, so a cancelled call loses none.
    """

    def __init__(
        self, session: ClientSession, node_id: int, leaders: SourceLeaders, checker: DivergenceChecker
    ) -> None:
        self._session = session
        self._node_id = node_id
        self._leaders = leaders
        self._checker = checker
        self._window = FetchWindow()
        self._stream: SourceStream | None = None
        """The window is of this one."""
        self._changed = asyncio.Event()
        self._turn = asyncio.Lock()

    async def fetch(self, positions: Sequence[SourcePosition], max_bytes: int, wait_ms: int) -> list[SourceRead]:
        """See MirrorSource."""
        async with self._turn:
            return await self._fetch(positions, max_bytes, wait_ms)

    async def _fetch(self, positions: Sequence[SourcePosition], max_bytes: int, wait_ms: int) -> list[SourceRead]:
        clock, max_bytes = self._session.clock, max(1, max_bytes)
        deadline_ms = clock.monotonic_ms() + wait_ms
        if self._stream is not None and self._is_lost(self._stream):
            await self.close()
        fresh = self._window.select(positions, clock.monotonic_ms())
        self._send(max_bytes)
        refused = await self._assign(fresh, max_bytes) if fresh else []
        while True:
            self._changed.clear()
            if self._stream is not None and self._stream.failure is not None:
                self._window.fail(unavailable(self._stream.failure))
            reads = refused + self._window.take(max_bytes)
            if not reads:
                self._window.make_room(max_bytes, clock.monotonic_ms())
            self._send(max_bytes)
            left_ms = deadline_ms - clock.monotonic_ms()
            if reads or left_ms <= 0:
                return reads
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout((min(left_ms, HOLD_MS) if self._window.held_bytes else left_ms) / 1000):
                    await self._changed.wait()

    async def close(self) -> None:
        """End the stream, and drop what it has brought. A later `fetch` opens another one."""
        stream, self._stream, self._window = self._stream, None, FetchWindow()
        if stream is not None:
            with cancelled_afterwards():
                await stream.close()

    def _is_lost(self, stream: SourceStream) -> bool:
        address = self._session.metadata.catalog.brokers.get(self._node_id)
        return stream.failure is not None or stream.is_congested or stream.address != address

    async def _assign(self, positions: Sequence[SourcePosition], max_bytes: int) -> list[SourceRead]:
        """Check positions and assign them. Return the faults of the others."""
        if not self._leaders.use(position.partition.topic for position in positions):
            await self._leaders.renew()
        refused: list[SourceRead] = []
        led: list[LedPosition] = []
        address = ""
        for position in positions:
            leader = self._leaders.leader_for(position)
            if isinstance(leader, SourceFault):
                refused.append(SourceRead(position, fault=leader))
            elif leader.node_id != self._node_id:
                refused.append(SourceRead(position, fault=unavailable(f"node {leader.node_id} leads it now")))
            else:
                led.append((position, leader.leader_epoch))
                address = leader.address
        faults = await self._checker.faults(address, led, CHECK_TIMEOUT_MS)
        if len(self._window) + len(led) > STREAM_ASSIGNMENTS:
            self._window.unassign_paused()
        for (position, leader_epoch), fault in zip(led, faults, strict=True):
            if fault is None and len(self._window) < STREAM_ASSIGNMENTS:
                self._window.assign(position, leader_epoch)
            else:
                text = (
                    f"a mirror reads at most {STREAM_ASSIGNMENTS} partitions of one node: run another one for the rest"
                )
                refused.append(SourceRead(position, fault=fault or unavailable(text)))
        if self._stream is None and len(self._window):
            response_bytes = min(max(LEAST_RESPONSE_BYTES, max_bytes // RESPONSES_IN_WINDOW), 1 << 30)
            connections, receive = self._session.connections, self._window.receive
            self._stream = SourceStream(connections, address, response_bytes, receive, self._changed)
        return refused

    def _send(self, window_bytes: int) -> None:
        if self._stream is None:
            return
        for request in self._window.requests():
            self._stream.send(request)
        if credit := self._window.credit(window_bytes):
            self._stream.grant(credit)
