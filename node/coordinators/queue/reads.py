"""Decides which partitions of a queue are read, and how much, and processes the results of the reads. Pure.

A partition is active while workers ask for it. Only active ones have records in memory. The others are "watched" by
reads that return only the log's start and end. Only a few partitions read their backlog at a time, in turns; a
partition without a backlog has one small long poll at its leader.

The "cache" is the memory for records that were read, which all queues of the node share. A record is "open" from when
the queue's cursor passes it until its job is finished. A partition is "full" if no further record may become open.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import NamedTuple

from penstock.node.coordinators.queue.contents import JobContent
from penstock.node.coordinators.queue.letters import LetterPlace, content_in
from penstock.node.coordinators.queue.partition import CACHED_BYTES, NO_EPOCH, QueueContext, QueuePartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

BACKLOG_BYTES = 256 * 1024
TAIL_BYTES = 64 * 1024
"""The sizes of a read of a partition's backlog, and of a long poll at the end of its log."""
BACKLOG_READS = 4
"""The maximum number of concurrent backlog reads of one queue. A priority that has none may begin one more."""
AHEAD_BYTES = 512 * 1024
"""Read-ahead for a partition stops while the records ahead of its cursor take this much memory."""
QUEUE_AHEAD_BYTES = 8 * 1024 * 1024
"""Above this, a queue reads only for calls that wait, and for priorities that have less than an equal part of it."""
SPARED_BYTES = 1024 * 1024
"""A queue with waiting calls may keep this much in a full cache. With less it would parse one batch many times."""
READY_JOBS = 2_000
"""No content is read again while this many jobs are ready in memory."""
TAIL_WAIT_MS = 10_000
WATCH_WAIT_MS = 30_000
WATCH_PAUSE_MS = 1_000
"""The minimum time between an update about a partition and its next watch."""
WATCH_SPACING_MS = 10
"""The same minimum, per partition of the coordinator's queues. This allows at most 100 watches a second."""


class ReadKind(Enum):
    """Why a partition is read."""

    AHEAD = "ahead"  # what follows the records that were read
    AGAIN = "again"  # open records whose contents were not kept
    WATCH = "watch"  # no records: the log start, the end, and the age of the next record


class QueueRead(NamedTuple):
    """A read that the coordinator makes at the partition's leader. QueueReadRequest explains the fields."""

    partition: QueuePartition
    generation: int  # the partition's when the read began; the result is ignored if that has changed
    kind: ReadKind
    offset: int
    last_epoch: int
    max_bytes: int
    wait_ms: int = 0
    known_start: int = 0  # a wait ends when the log's start or end is no longer the known one
    known_end: int = -1
    is_backlog: bool = False
    """Only a backlog read may return a batch that is larger than `max_bytes`, or that expands a lot."""
    peeks: bool = False  # asks for the append time of the first batch
    priority: int = 0  # the partition's when a backlog read began
    letter: LetterPlace | None = None
    """If set, the read is not of the partition but of its dead letters, from this one on."""


class ReadResult(NamedTuple):
    """What a read has found. Only committed records are in it (rule 58 of docs/internals/replication-rules.md)."""

    log_start_offset: int
    end_offset: int
    contents: Sequence[JobContent] = ()
    next_offset: int = -1
    """The log has no other records between the read's offset and this one. -1 if no batch was read."""
    last_epoch: int = NO_EPOCH
    peeked_append_time_ms: int | None = None
    high_watermark: int = 0


class ReadPlanner:
    """The planner of one queue's reads. `is_awaited`: whether a call waits for jobs of a partition."""

    def __init__(self, queue: QueueContext, is_awaited: Callable[[QueuePartition], bool]) -> None:
        self._queue = queue
        self._is_awaited = is_awaited
        self.active: dict[QueuePartition, None] = {}
        self.unknown: dict[QueuePartition, None] = {}
        """The active partitions whose backlog no read has reported since they became active."""
        self.stocked: dict[QueuePartition, None] = {}
        """The partitions that are known to have jobs which are not in memory."""
        self._backlog: dict[QueuePartition, None] = {}
        """The partitions that wait for their turn at a backlog read."""
        self._backlog_reads = 0
        self._priority_reads = Counter[int]()  # the same by priority
        self.missed: set[int] = set()
        """The priorities whose turn has come before their jobs were read. They are read as for a call that waits."""
        self._under_way: dict[tuple[QueuePartition, ReadKind], QueueRead] = {}
        self._failed: dict[QueuePartition, None] = {}
        """The partitions whose read has failed. They are not read until the next tick."""
        self._unwatched: dict[QueuePartition, int] = {}
        """The partitions without a watch, each with the earliest time for the next one."""

    def add(self, partition: QueuePartition) -> None:
        """The queue has another partition."""
        self._unwatched[partition] = 0
        self._queue.partitions += 1
        self._queue.coordinator.partitions += 1

    def remove(self, partition: QueuePartition) -> None:
        """The queue no longer has a partition."""
        self._queue.partitions -= 1
        self._queue.coordinator.partitions -= 1
        for partitions in (self.active, self.unknown, self.stocked, self._backlog, self._failed, self._unwatched):
            partitions.pop(partition, None)
        for kind in ReadKind:
            self._under_way.pop((partition, kind), None)

    def activate(self, partition: QueuePartition) -> None:
        """Workers ask for a partition."""
        self.active[partition] = self.unknown[partition] = self._queue.to_plan[partition] = None

    def deactivate(self, partition: QueuePartition) -> None:
        """No worker has asked for a partition for some time."""
        for partitions in (self.active, self.unknown, self._backlog):
            partitions.pop(partition, None)
        partition.forget_contents()

    def is_coming(self, partition: QueuePartition) -> bool:
        """Whether a read may soon bring jobs that exist already."""
        if partition.is_full:  # only records that are open can be delivered
            return partition.error is None and partition.first_lacking() is not None
        return partition.error is None and (partition in self.unknown or partition in self.stocked)

    def has_jobs_to_read(self, partition: QueuePartition) -> bool:
        """Whether a partition that can be read has jobs which are not in memory, or may have.

        Unlike `is_coming`, it knows what this step has changed.
        """
        if partition.error is not None or partition in self._failed:
            return False
        has_unread = partition.unread or partition.end_offset is None or partition in self.unknown
        return bool(has_unread and not partition.is_full) or partition.first_lacking() is not None

    # ---- planning

    def tick(self) -> list[QueueRead]:
        """Let failed reads be planned again, and return the watches that are due."""
        self._queue.to_plan |= self._failed
        self._failed = {}
        now_ms, watches = self._queue.coordinator.now_ms, []
        for partition in [partition for partition, due_ms in self._unwatched.items() if due_ms <= now_ms]:
            if self._is_reading(partition, ReadKind.AHEAD):
                continue
            del self._unwatched[partition]
            peeks = not partition.ahead and partition.next_append_time_ms is None
            wait_ms = 0 if (peeks and partition.unread) or partition.error else WATCH_WAIT_MS
            watches.append(self._begin(self._following(partition, ReadKind.WATCH, 0, wait_ms)._replace(peeks=peeks)))
        return watches

    @property
    def has_tick_work(self) -> bool:
        """Whether `tick` may do something."""
        return bool(self._failed or self._unwatched or self._backlog)

    def plan(self) -> list[QueueRead]:
        """Return the reads to begin now."""
        reads, queue = [], self._queue
        while queue.to_plan:
            planned, queue.to_plan = queue.to_plan, {}
            reads += [read for partition in planned if (read := self._plan(partition)) is not None]
        return reads + self._plan_backlog() if self._backlog else reads

    def _plan_backlog(self) -> list[QueueRead]:
        """Return the backlog reads to begin now, the highest priority first."""
        reads, queue, coordinator = [], self._queue, self._queue.coordinator
        max_reads = BACKLOG_READS if coordinator.cached_bytes < coordinator.cache_limit else 1
        may_read_ahead, is_ranked = self._ahead_rule(), queue.priorities > 1
        turns: list[QueuePartition] = []
        # New jobs are read after suspects. Else a scheduled worker would always hold some when an accused job comes.
        first = [one for one in queue.lacking_suspects if one in self.active and one.error is None]
        backlog: Iterable[QueuePartition] = self._backlog
        if is_ranked or first:
            backlog = sorted(backlog, key=lambda one: (-one.priority, one not in queue.lacking_suspects))
        for partition in backlog:
            if not self._lacks(partition) and any(
                one.priority >= partition.priority and self._is_reading(one, ReadKind.AGAIN) for one in first
            ):
                continue
            if self._backlog_reads >= max_reads:
                if not is_ranked:
                    break
                if self._priority_reads[partition.priority]:
                    continue
            is_wanted = may_read_ahead(partition) or self._is_needed(partition)
            if is_wanted and (not partition.is_full or self._lacks(partition)):
                turns.append(partition)
                if (read := self._of_backlog(partition)) is not None:  # else the next one has its turn
                    reads.append(self._begin(read))
        for partition in turns:
            del self._backlog[partition]
            queue.to_plan[partition] = None  # it may need the other kind of read too
        return reads

    def _ahead_rule(self) -> Callable[[QueuePartition], bool]:
        """Return what tells whether a partition may be read although no call needs it yet."""
        queue = self._queue
        has_spare_cache, has_capacity = queue.coordinator.has_spare_cache, queue.ahead_bytes < QUEUE_AHEAD_BYTES
        if has_capacity or not has_spare_cache or queue.priorities < 2:
            return lambda _: has_spare_cache and has_capacity
        ahead_bytes = Counter[int]()
        for partition in queue.offering:
            ahead_bytes[partition.priority] += partition.ahead_bytes
        return lambda partition: ahead_bytes[partition.priority] < QUEUE_AHEAD_BYTES // queue.priorities

    def _is_needed(self, partition: QueuePartition) -> bool:
        if self._queue.info.settings.paused:  # nothing leaves the cache, which other queues need
            return False
        return partition.priority in self.missed or self._is_awaited(partition)

    def _plan(self, partition: QueuePartition) -> QueueRead | None:
        if partition.first_lacking() is None:
            self._queue.lacking_suspects.pop(partition, None)
        if partition.unread or partition.first_lacking() is not None:
            self.stocked[partition] = None
        else:
            self.stocked.pop(partition, None)
        if partition not in self.active or partition in self._failed:
            return None
        if self._lacks(partition):
            self._backlog[partition] = None
        if partition.ahead_bytes >= AHEAD_BYTES or self._is_reading(partition, ReadKind.AHEAD):
            return None
        if partition in self.unknown:
            return self._begin(self._following(partition, ReadKind.AHEAD, 0, 0))
        if partition.unread:
            self._backlog[partition] = None
            return None
        coordinator = self._queue.coordinator
        size = TAIL_BYTES if coordinator.cached_bytes < coordinator.cache_limit and not partition.is_full else 0
        return self._begin(self._following(partition, ReadKind.AHEAD, size, 0 if partition.error else TAIL_WAIT_MS))

    def _lacks(self, partition: QueuePartition) -> bool:
        """Whether to read open records again, because their contents are not in the cache."""
        if partition.first_lacking() is None or self._is_reading(partition, ReadKind.AGAIN):
            return False
        return partition.at_hand + len(partition.suspects) - len(partition.ahead) < READY_JOBS

    def _of_backlog(self, partition: QueuePartition) -> QueueRead | None:
        """Return a backlog read: of open records that are not in the cache, or else of new ones."""
        if partition in self._failed:
            return None
        if self._lacks(partition) and (offset := partition.first_lacking()) is not None:
            entry = partition.entries[offset]  # if it was delayed, its neighbours are rarely due too
            size = min(BACKLOG_BYTES, 1 + len(partition.lacking) * entry.size) if entry.due_ms else BACKLOG_BYTES
            read = QueueRead(partition, partition.generation, ReadKind.AGAIN, offset, NO_EPOCH, size)
            read = read._replace(letter=partition.letter_to_read(entry))
        elif partition.ahead_bytes < AHEAD_BYTES and not self._is_reading(partition, ReadKind.AHEAD):
            read = self._following(partition, ReadKind.AHEAD, BACKLOG_BYTES, 0)
        else:
            return None
        self._backlog_reads += 1
        self._priority_reads[partition.priority] += 1
        return read._replace(is_backlog=True, priority=partition.priority)

    def _following(self, partition: QueuePartition, kind: ReadKind, max_bytes: int, wait_ms: int) -> QueueRead:
        """Return a read that continues where the last one ended."""
        known_end = -1 if partition.end_offset is None else partition.end_offset
        position = partition.read_offset, partition.read_epoch
        known_bounds = partition.log_start_offset, known_end
        return QueueRead(partition, partition.generation, kind, *position, max_bytes, wait_ms, *known_bounds)

    def _begin(self, read: QueueRead) -> QueueRead:
        self._under_way[read.partition, read.kind] = read
        return read

    def _is_reading(self, partition: QueuePartition, kind: ReadKind) -> bool:
        read = self._under_way.get((partition, kind))
        return read is not None and read.generation == partition.generation

    # ---- results

    def on_read(self, read: QueueRead, result: ReadResult | PenstockError) -> None:
        """Handle the result or the error of a read."""
        partition, queue = read.partition, self._queue
        self._backlog_reads -= read.is_backlog
        self._priority_reads[read.priority] -= read.is_backlog
        if self._under_way.get((partition, read.kind)) is not read:
            return
        del self._under_way[partition, read.kind]
        if read.kind is ReadKind.WATCH or partition in self._unwatched:
            pause_ms = max(WATCH_PAUSE_MS, WATCH_SPACING_MS * queue.coordinator.partitions)
            self._unwatched[partition] = queue.coordinator.now_ms + pause_ms
        queue.to_plan[partition] = None
        if read.generation != partition.generation:
            return
        if read.letter is not None:
            self._on_letters(read, read.letter, result)
            return
        if isinstance(result, PenstockError):
            self._on_error(partition, result)
            return
        partition.error = None
        if read.kind is not ReadKind.WATCH or partition.end_offset is None or result.end_offset > partition.end_offset:
            partition.end_offset = result.end_offset
        partition.on_log_start(result.log_start_offset)
        self._take(read, result)

    def _on_letters(self, read: QueueRead, first: LetterPlace, result: ReadResult | PenstockError) -> None:
        """Take the contents of retried jobs from their dead letters. Those of other partitions lie in between."""
        partition, queue = read.partition, self._queue
        if first.topic_id not in queue.coordinator.image.topics:
            partition.discard_without_letters(lambda letter: letter.topic_id == first.topic_id)
            return
        if isinstance(result, PenstockError):
            if result.reason is Reason.OFFSET_ABOVE_END:  # an unclean election has taken it
                partition.discard_without_letters(lambda letter: letter[:2] == first[:2] and letter >= first)
            else:
                partition.error, self._failed[partition] = result, None
            return
        found = self._fitting(read, result)
        readable: set[int] = set()
        for letter in found.contents:
            entry = queue.by_letter.get(first._replace(offset=letter.offset))
            if entry is not None and (content := content_in(letter, entry.partition.index, entry.offset)) is not None:
                readable.add(letter.offset)
                is_wanted = entry.partition in self.active and queue.coordinator.has_spare_cache
                if is_wanted or entry.partition is partition:
                    entry.partition.cache(entry, content)

        def is_missing(letter: LetterPlace) -> bool:
            was_read = first.offset <= letter.offset < found.next_offset and letter.offset not in readable
            return letter[:2] == first[:2] and (was_read or letter.offset < found.log_start_offset)

        partition.discard_without_letters(is_missing)
        self.missed.discard(partition.priority)
        if found.next_offset < 0 and not is_missing(first):  # it returned no batch: try again at the next tick
            self._failed[partition] = None

    def _take(self, read: QueueRead, result: ReadResult) -> None:
        partition = read.partition
        if read.kind is ReadKind.WATCH:
            # The time is that of the next unread record only if no read has moved on since the watch began.
            if read.peeks and read.offset <= partition.read_offset == max(read.offset, result.log_start_offset):
                partition.next_append_time_ms = result.peeked_append_time_ms
            return
        if read.is_backlog and result.next_offset < 0:  # it returned no batch: try again at the next tick
            self._failed[partition] = None
            return
        result = self._fitting(read, result)
        if result.contents:
            self.missed.discard(partition.priority)
        if read.kind is ReadKind.AGAIN:
            partition.take_again(result.contents, read.offset, result.next_offset)
        else:
            self.unknown.pop(partition, None)
            partition.take_ahead(result.contents, result.next_offset, result.last_epoch)

    def _fitting(self, read: QueueRead, result: ReadResult) -> ReadResult:
        """Cut a result to what fits the cache. A call that waits gets a little in any case, so that none starves."""
        coordinator = self._queue.coordinator
        free_bytes = coordinator.cache_limit - coordinator.cached_bytes
        is_needed = read.is_backlog and (coordinator.has_spare_cache or self._is_needed(read.partition))
        if is_needed:
            free_bytes = max(free_bytes, TAIL_BYTES, SPARED_BYTES - self._queue.ahead_bytes)
        for count, content in enumerate(result.contents):
            free_bytes -= content.size + CACHED_BYTES
            if free_bytes < 0 and (count or not is_needed):
                kept = result.contents[:count]
                last = (kept[-1].offset + 1, kept[-1].leader_epoch) if kept else (-1, NO_EPOCH)
                return result._replace(contents=kept, next_offset=last[0], last_epoch=last[1])
        return result

    def _on_error(self, partition: QueuePartition, error: PenstockError) -> None:
        if error.reason is Reason.DIVERGED:
            partition.diverge(int(error.metadata["end_offset"]), int(error.metadata["leader_epoch"]))
        elif error.reason is Reason.OFFSET_ABOVE_END:
            partition.diverge(int(error.metadata["log_end_offset"]), None)
        else:
            partition.error = error
            self._failed[partition] = None
            return
        if partition in self.active:
            self.unknown[partition] = None
