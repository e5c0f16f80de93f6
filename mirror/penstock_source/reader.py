"""Reads the partitions that one node of a mirror's Penstock source leads, by one Consume stream that stays open.

Invariant: a partition's buffered batches all came from one leader epoch, in which its position was checked (rule 61).
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence

from penstock.client.consumer.stored_stream import STREAM_ASSIGNMENTS, StoredBatchStream, StoredCursor
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.mirror.penstock_source.epochs import DivergenceChecker, LedPosition
from penstock.mirror.penstock_source.faults import epoch_of, fault_of, unavailable
from penstock.mirror.penstock_source.leaders import SourceLeaders
from penstock.mirror.source import SourceBounds, SourceFault, SourceFaultKind, SourcePosition, SourceRead
from penstock.protocol.reasons import Reason

CHECK_TIMEOUT_MS = 5_000
HOLD_MS = 300
"""If calls leave out a partition, its buffered batches may block the others for this long. Then they are dropped."""
LEAST_RESPONSE_BYTES = 1024 * 1024
"""The lowest size limit for responses. It is fixed when a stream opens, while the window may grow later."""
RESPONSES_IN_WINDOW = 4
"""The flow-control window holds this many responses, so that the node reads the next one while one is checked."""
_TOO_MANY = f"a mirror reads at most {STREAM_ASSIGNMENTS} partitions of one node: run another one for the rest"


class LeaderReader:
    """The reader of one node's partitions. Calls of `fetch` take turns.

    Batches leave the stream only in the step in which `fetch` returns, so a cancelled call loses none.
    """

    def __init__(
        self, session: ClientSession, node_id: int, leaders: SourceLeaders, checker: DivergenceChecker
    ) -> None:
        self._session = session
        self._node_id = node_id
        self._leaders = leaders
        self._checker = checker
        self._stream: StoredBatchStream | None = None
        self._left_out: dict[TopicPartition, int] = {}
        """The assigned partitions that calls do not ask for, and since when."""
        self._turn = asyncio.Lock()

    async def fetch(self, positions: Sequence[SourcePosition], max_bytes: int, wait_ms: int) -> list[SourceRead]:
        """See MirrorSource."""
        async with self._turn:
            clock, max_bytes = self._session.clock, max(1, max_bytes)
            now_ms, wanted = clock.monotonic_ms(), {position.partition: position for position in positions}
            stream = await self._open(wanted, max_bytes)
            self._left_out = {one: self._left_out.get(one, now_ms) for one in stream.cursors if one not in wanted}
            to_assign = [one for one in wanted.values() if not _continues(stream.cursors.get(one.partition), one)]
            refused = await self._assign(stream, to_assign) if to_assign else []
            while not (reads := refused + _take(stream, wanted, max_bytes)):
                self._drop_left_out(stream, HOLD_MS)
                if (left_ms := now_ms + wait_ms - clock.monotonic_ms()) <= 0:
                    break
                await stream.wait(min(left_ms, HOLD_MS))
            return reads

    async def close(self) -> None:
        """End the stream. A later `fetch` opens another one."""
        if self._stream is not None:
            await self._stream.aclose()

    async def _open(self, wanted: Iterable[TopicPartition], window_bytes: int) -> StoredBatchStream:
        """Fetch the metadata of new topics, and return a stream to the node's present address, with this window."""
        topics = [one.topic for one in wanted if self._stream is None or one not in self._stream.cursors]
        if topics and not self._leaders.use(topics):
            await self._leaders.renew()
        address = self._session.metadata.catalog.brokers.get(self._node_id, "")
        if self._stream is None or self._stream.address != address or self._stream.task.done():
            await self.close()
            response_bytes = min(max(LEAST_RESPONSE_BYTES, window_bytes // RESPONSES_IN_WINDOW), 1 << 30)
            self._stream = StoredBatchStream(self._session, address, window_bytes, response_bytes, strip=True)
        self._stream.resize(window_bytes)
        return self._stream

    async def _assign(self, stream: StoredBatchStream, positions: Sequence[SourcePosition]) -> list[SourceRead]:
        """Check the positions, and assign the valid ones to the stream. Return the faults of the others."""
        refused: list[SourceRead] = []
        led: list[LedPosition] = []
        for position in positions:
            stream.unassign(position.partition)
            leader = self._leaders.leader_for(position)
            if isinstance(leader, SourceFault):
                refused.append(SourceRead(position, fault=leader))
            elif leader.address != stream.address:
                refused.append(SourceRead(position, fault=unavailable(f"node {leader.node_id} leads it now")))
            else:
                led.append((position, leader.leader_epoch))
        faults = await self._checker.faults(stream.address, led, CHECK_TIMEOUT_MS)
        if len(stream.cursors) + len(led) > STREAM_ASSIGNMENTS:
            self._drop_left_out(stream, 0)
        for (at, leader_epoch), fault in zip(led, faults, strict=True):
            if fault is None and len(stream.cursors) < STREAM_ASSIGNMENTS:
                stream.assign(StoredCursor(at.topic_id, at.partition, at.offset, epoch_of(at), leader_epoch))
            else:
                refused.append(SourceRead(at, fault=fault or unavailable(_TOO_MANY)))
        return refused

    def _drop_left_out(self, stream: StoredBatchStream, after_ms: int) -> None:
        now_ms = self._session.clock.monotonic_ms()
        for partition, since_ms in self._left_out.items():
            if now_ms >= since_ms + after_ms:
                stream.unassign(partition)


def _continues(cursor: StoredCursor | None, position: SourcePosition) -> bool:
    """Return whether the stream's cursor is already at this position, and so needs no new assignment."""
    return (
        cursor is not None
        and (cursor.topic_id, cursor.fetch_offset) == (position.topic_id, position.offset)
        and position.leader_epoch in {None, cursor.last_epoch}
    )


def _take(
    stream: StoredBatchStream, wanted: Mapping[TopicPartition, SourcePosition], max_bytes: int
) -> list[SourceRead]:
    """Return the batches and faults of these partitions. Those that are served now come last next time."""
    reads: list[SourceRead] = []
    for cursor in [cursor for cursor in stream.ready if cursor.partition in wanted]:
        position, bounds, error = wanted[cursor.partition], SourceBounds(*cursor.bounds), cursor.error
        if error is not None and not cursor.batches:
            stream.unassign(cursor.partition)
            if error.reason is Reason.OFFSET_BELOW_START:
                reads.append(SourceRead(position, (), bounds, SourceFault(SourceFaultKind.BELOW_START, error.message)))
            else:
                reads.append(SourceRead(position, fault=fault_of(error)))
        elif max_bytes > 0:
            batches, size = stream.take(cursor, max_bytes)
            reads.append(SourceRead(position, batches, bounds))
            max_bytes -= size
    return reads
