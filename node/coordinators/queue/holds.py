"""Finds a queue's holds: in each partition, the lowest offset that retention must keep for it (rule 82).

A record is needed while its job is unfinished, or has a dead letter ("letter") that can still be retried. The
dead-letter topic is scanned in ranges of offsets, whose results are cached. Loop thread only.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from dataclasses import dataclass, field
from functools import partial

from penstock.internal.v1.queues_pb2 import QueueHolds, QueueReadRequest
from penstock.node.coordinators.queue.administration import partition_keys, partitions_of, queue_info, read_letters
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.messages import TopicPartition
from penstock.node.coordinators.queue.operations import Letter, retryable
from penstock.node.coordinators.queue.partition import QueuePartition
from penstock.node.coordinators.queue.queue import Queue
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

RANGE_OFFSETS = 2_000
"""The size of a range. When a dead letter leaves its topic, at most this many offsets are read again."""
READING_SHARE = 0.25
"""The share of a call's timeout in which it reads letters. The next call goes on from there."""


@dataclass(slots=True)
class LetterRange:
    """The scan of one range of a dead-letter topic: per partition, the retryable letter with the lowest record."""

    next_offset: int
    lowest: dict[QueuePartition, Letter] = field(default_factory=dict)

    def is_outdated(self, start: int) -> bool:
        """Return whether the range ends below `start`, or one of its lowest letters, or their records, is gone."""
        is_gone = (
            letter.letter_offset < start or letter.offset < partition.lowest_offset
            for partition, letter in self.lowest.items()
        )
        return self.next_offset <= start or any(is_gone)


async def find_holds(at: QueueCoordinator, request: QueueHolds, timeout_s: float) -> QueueHolds:
    """Return the queue's holds. Open jobs are read first, as a job stays open until its dead letter is committed."""
    info = queue_info(at, request.queue)
    read_open_jobs = partial(_of_jobs, request)
    queue, retried, found = (
        await at.operate(info, read_open_jobs) if request.committed else read_open_jobs(at.core.view(info))
    )
    name, holds = queue.info.settings.dead_letter_topic, {(one.topic_id, one.partition): one for one in found.holds}
    try:
        async with asyncio.timeout(READING_SHARE * timeout_s):
            for dlq in _letter_partitions(at, name) if holds and name else ():
                for partition, letter in await _given_up(at, queue, dlq):
                    if (hold := holds.get((partition.topic_id, partition.index))) and letter.offset < hold.offset:
                        hold.offset, hold.cause = letter.offset, "has given up the job there, and it can be retried"
        if queue.retried != retried:  # a job may have been neither open at first, nor given up later
            raise PenstockError(Reason.QUEUE_IN_USE, "they are being retried")  # noqa: TRY301  as any doubt
    except (PenstockError, TimeoutError) as error:
        why = error.message if isinstance(error, PenstockError) else "it needs more time"
        for hold in found.holds:
            hold.offset, hold.cause = 0, f"cannot read all its dead letters: {why}"
    return found


def _letter_partitions(at: QueueCoordinator, name: str) -> list[TopicPartition]:
    """Return the partitions of a dead-letter topic. Raises PenstockError if the topic may lack some of its letters."""
    image = at.dependencies.image()
    topic = image.topics.get(image.topic_ids.get(name, b""))
    if topic is None:
        text = f"topic {name!r} does not exist. Restore it, or create it to do without them"
        raise PenstockError(Reason.UNKNOWN_TOPIC, text)
    config = topic.config
    if config.restoring or config.mirror or config.compacts:
        state = "being restored" if config.restoring else "not promoted yet" if config.mirror else "compacted"
        raise PenstockError(Reason.INVALID_CONFIG, f"topic {name!r} is {state}")
    return partition_keys(partitions_of(at, [name]))


def _of_jobs(request: QueueHolds, queue: Queue) -> tuple[Queue, object, QueueHolds]:
    response = QueueHolds(queue=request.queue)
    for one in (partition for topic_id in request.topic_ids for partition in queue.partitions.get(topic_id, ())):
        hold = response.holds.add(
            topic_id=one.topic_id, partition=one.index, offset=min(one.entries, default=one.cursor)
        )
        hold.last_epoch, hold.cause = one.cursor_epoch, "has not finished the job there"
    return queue, dict(queue.retried), response


async def _given_up(at: QueueCoordinator, queue: Queue, dlq: TopicPartition) -> list[tuple[QueuePartition, Letter]]:
    """Return the lowest retryable letters of each range. Progress is cached, even if the call is cancelled."""
    log, retried_below = at.dependencies.image().partition(*dlq), queue.retried.get(dlq, 0)
    cache_key = log and log.leader_epoch, dict(queue.retried), [(one, one.floor) for one in queue.all_partitions()]
    if dlq not in queue.letter_scans or queue.letter_scans[dlq][0] != cache_key:  # other letters may count now
        queue.letter_scans[dlq] = cache_key, {}
    ranges: dict[int, LetterRange] = queue.letter_scans[dlq][1]
    offset = max((one.next_offset for one in ranges.values()), default=retried_below)
    ends = await at.dependencies.reader.ask(QueueReadRequest(topic_id=dlq[0], partition=dlq[1], offset=offset))
    start = max(retried_below, ends.log_start_offset)
    for base in [base for base, scan in ranges.items() if scan.is_outdated(start)]:
        del ranges[base]
    minima: list[tuple[QueuePartition, Letter]] = []
    for base in range(start - start % RANGE_OFFSETS, ends.high_watermark, RANGE_OFFSETS):
        scan, end = ranges.setdefault(base, LetterRange(max(base, start))), base + RANGE_OFFSETS
        while scan.next_offset < min(end, ends.high_watermark):  # this raises if an open transaction hides letters
            letters, offset = await read_letters(at, dlq, scan.next_offset, end)
            for _, letter, partition in retryable(queue, {dlq: letters}):
                if partition is not None and letter.offset <= scan.lowest.get(partition, letter).offset:
                    scan.lowest[partition] = letter
            scan.next_offset = max(scan.next_offset, offset)  # the calls of several leaders may read at once
        minima += scan.lowest.items()
    return minima
