"""Checks whether the logs of a mirror's Penstock source have diverged from what was read of them.

See rule 61 of docs/internals/replication-rules.md.

It asks leaders where earlier leader epochs end, as Kafka's OffsetForLeaderEpoch does. Penstock's Consume stream has no
request for that. But if it is asked for an offset beyond any log, it refuses with DIVERGED, and that error contains the
epoch's end offset. No record is sent. A leader never truncates its log,
so one request per leader epoch is enough.
"""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing, suppress

from penstock.client.consumer.stored_stream import STREAM_ASSIGNMENTS, StoredBatchStream, StoredCursor
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.mirror.penstock_source.faults import EpochEnd, divergence, epoch_of, fault_of, unavailable
from penstock.mirror.source import NO_EPOCH, SourceFault, SourcePosition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

_ABOVE_EVERY_LOG = (1 << 63) - 1

type LedPosition = tuple[SourcePosition, int]
"""A position, and the epoch of its partition's leader, which is not below the position's epoch."""


class DivergenceChecker:
    """The check of positions against their leaders' epochs. It keeps the last answer for each partition."""

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        self._ends: dict[TopicPartition, tuple[bytes, EpochEnd]] = {}
        """The last answer for each partition, with the topic's id."""

    async def faults(self, address: str, positions: Sequence[LedPosition], timeout_ms: int) -> list[SourceFault | None]:
        """Return for each position a fault if this node's log has diverged or could not be checked, else None."""
        ends: dict[int, EpochEnd | SourceFault] = {}
        cursors: dict[int, StoredCursor] = {}
        for index, (at, leader_epoch) in enumerate(positions):
            if epoch_of(at) in {NO_EPOCH, leader_epoch}:  # a leader has all that it wrote itself
                continue
            topic_id, cached = self._ends.get(at.partition, (b"", None))
            if cached is not None and topic_id == at.topic_id and cached[:2] == (leader_epoch, at.leader_epoch):
                ends[index] = cached
            else:
                cursors[index] = StoredCursor(at.topic_id, at.partition, _ABOVE_EVERY_LOG, epoch_of(at), leader_epoch)
        await self._ask(address, list(cursors.values()), timeout_ms)
        timeout_fault = unavailable(f"its leader at {address} has not answered within {timeout_ms} ms")
        for index, cursor in cursors.items():
            end = ends[index] = timeout_fault if cursor.error is None else _end_of(cursor, cursor.error)
            if isinstance(end, EpochEnd):
                self._ends[cursor.partition] = cursor.topic_id, end
        return [
            divergence(position, answer) if isinstance(answer := ends.get(index), EpochEnd) else answer
            for index, (position, _) in enumerate(positions)
        ]

    async def _ask(self, address: str, cursors: Sequence[StoredCursor], timeout_ms: int) -> None:
        """Return when each cursor has its answer, which is an error, or after the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                for first in range(0, len(cursors), STREAM_ASSIGNMENTS):
                    async with aclosing(StoredBatchStream(self._session, address, 1)) as stream:
                        for cursor in cursors[first : first + STREAM_ASSIGNMENTS]:
                            stream.assign(cursor)
                        while len(stream.ready) < len(stream.cursors):
                            await stream.wait()


def _end_of(cursor: StoredCursor, error: PenstockError) -> EpochEnd | SourceFault:
    if error.reason is Reason.OFFSET_ABOVE_END:
        return EpochEnd(cursor.leader_epoch, cursor.last_epoch, None, cursor.bounds[0])
    if error.reason is Reason.DIVERGED:
        found_epoch, end_offset = int(error.metadata["leader_epoch"]), int(error.metadata["end_offset"])
        return EpochEnd(cursor.leader_epoch, cursor.last_epoch, found_epoch, end_offset)
    return fault_of(error)
