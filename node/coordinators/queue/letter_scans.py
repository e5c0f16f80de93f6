"""Reads a queue's dead letters, and counts those that were neither retried nor dropped. Loop thread only.

The count is not stored, since retention, trims, restores and mirrors change a dead-letter topic without its queue.
`dlq` is a partition of such a topic.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Iterable

from penstock.internal.v1.queues_pb2 import QueueReadRequest, QueueReadResponse
from penstock.node.coordinators.queue.contents import key_hash
from penstock.node.coordinators.queue.letters import content_in, origin_of
from penstock.node.coordinators.queue.messages import TopicPartition
from penstock.node.coordinators.queue.operations import Letter, letter_partitions, unretired
from penstock.node.coordinators.queue.queue import Queue
from penstock.node.coordinators.queue.reader import QueueSourceReader
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

READ_LETTERS = 2_000
"""The most dead letters that one read returns, and so that one step retries."""
PAUSE_MS, PAUSE_FOR_EACH_MS = 5_000, 20
"""The pause between a coordinator's rounds of counting is PAUSE_MS, plus PAUSE_FOR_EACH_MS for each `dlq`."""
READ_PAUSE_S = 0.02
"""The pause between the reads of a round, which leaves the node to its other work."""


async def read_letters(
    reader: QueueSourceReader, dlq: TopicPartition, offset: int, end: int, *, restoring: bool = False
) -> tuple[list[Letter], int]:
    """Return some dead letters from an offset on, and the offset that follows them."""
    read_result = await reader.records(*dlq, offset, restoring=restoring)
    next_offset = min(end, max(read_result.next_offset, read_result.log_start_offset))
    if next_offset <= offset:
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, "the dead-letter topic cannot be read now; try again")
    if len(read_result.contents) > READ_LETTERS:
        next_offset = min(next_offset, read_result.contents[READ_LETTERS].offset)
    letters = [
        Letter(one.offset, *origin, one.size, key_hash(one.key), content_in(one, *origin[1:]) is not None)
        for one in read_result.contents
        if one.offset < next_offset and (origin := origin_of(one)) is not None
    ]
    return letters, next_offset


async def bounds_of(reader: QueueSourceReader, dlq: TopicPartition) -> QueueReadResponse:
    """Ask where a log starts and ends."""
    return await reader.ask(QueueReadRequest(topic_id=dlq[0], partition=dlq[1]))


class LetterCounter:
    """Keeps the `letter_counts` of a coordinator's queues up to date."""

    def __init__(self, reader: QueueSourceReader) -> None:
        self._reader = reader
        self._due_ms: float = 0

    def tick(
        self, queues: Iterable[Queue], now_ms: int, spawn: Callable[[Coroutine[None, None, None]], object]
    ) -> None:
        """Begin a round if one is due. `spawn` is not kept, since that would make a cycle with the coordinator."""
        if now_ms >= self._due_ms:
            self._due_ms = float("inf")
            spawn(self._round(list(queues)))

    async def _round(self, queues: list[Queue]) -> None:
        asked = 0
        for queue in queues:
            with contextlib.suppress(PenstockError):  # the former count stays, and the next round goes on from here
                asked += await self.count(queue, READ_PAUSE_S)
            await asyncio.sleep(0)
        self._due_ms = monotonic_ms() + PAUSE_MS + PAUSE_FOR_EACH_MS * asked

    async def count(self, queue: Queue, pause_s: float = 0) -> int:
        """Count a queue's letters, and return in how many partitions. What was read is kept if this is cancelled."""
        partitions = letter_partitions(queue.context.coordinator.image, queue.info, queue.topics)
        for dlq in partitions:
            await self._scan(queue, dlq, pause_s)
        queue.letter_counts.conclude(partitions)
        return len(partitions)

    async def _scan(self, queue: Queue, dlq: TopicPartition, pause_s: float) -> None:
        bounds = await bounds_of(self._reader, dlq)
        start, end = max(bounds.log_start_offset, queue.retried.get(dlq, 0)), bounds.last_stable_offset
        for scan, range_end in queue.letter_counts.ranges(dlq, _basis(queue, dlq) if start < end else None, start, end):
            while (offset := scan.next_offset) < range_end:
                letters, next_offset = await read_letters(self._reader, dlq, offset, range_end)
                if scan.next_offset == offset:  # else another count was faster
                    found = (partition for _, _, partition in unretired(queue, {dlq: letters}) if partition is not None)
                    scan.counts.update((partition.topic_id, partition.index) for partition in found)
                    scan.next_offset = next_offset
                await asyncio.sleep(pause_s)


def _basis(queue: Queue, dlq: TopicPartition) -> tuple[object, ...]:
    """Return what decides which letters count."""
    notes = frozenset(row for row in queue.retried.items() if row[0] != dlq == (row[0][0][:16], row[0][1]))
    floors = tuple((one.topic_id, one.index, one.floor) for one in queue.all_partitions())
    return notes, floors, tuple(queue.topics.values())
