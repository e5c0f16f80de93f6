"""The state machine of `Consumer.process`: which record is handled next, and what to poll, pause and commit. Pure.

In names, `work` is an InFlightRecord, and `progress` is the CommitPositionTracker of its partition.

A *lane* is the queue of the records with the same partition and key. A partition's *window* is its polled records from
the commit position on. A partition is *set aside* (paused) if one slow record makes its window crowd out the others.

A record is done when its handler has returned and its outputs are stored. Its lane goes on meanwhile, or each record
would take a round trip. So if an output fails and the record is tried again, those after it in its lane are repeated.

Invariants: a record is handled only while its partition is held, no other handler of its lane is under way, and those
before it in its lane have returned. Committed offsets are not beyond a record that is not done. The number of records
from the commit positions on, done or not, is limited to `max_in_flight` over all partitions, and to as many again for
each partition that was set aside.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import groupby
from operator import attrgetter
from typing import Literal, NamedTuple

from penstock.client.consumer.finished import Finished, includes, ranges_of
from penstock.client.records import CommitPoint, Record, TopicPartition

NEVER_MS = 1 << 62
STALL_MS = 2_000
"""A partition is set aside if its commit position stands still for this long and it fills its share of the window."""
_partition_of = attrgetter("topic", "partition")


class InFlightRecord:
    """One record, and the state of its handling."""

    __slots__ = ("attempts", "begun_ms", "done", "is_replaced", "lane", "progress", "record", "running")
    is_repeat = False
    due_ms = 0
    """It is not handled before this time."""

    def __init__(self, record: Record, progress: CommitPositionTracker, lane: Hashable) -> None:
        self.record = record
        self.progress = progress
        self.lane: Hashable = self if lane is None else lane
        """Records of one lane are handled one after the other. A record without a lane has one of its own."""
        self.attempts = 0
        """How many times the handler was called."""
        self.begun_ms = 0
        """When the handler was called last."""
        self.running = False
        self.done = False
        self.is_replaced = False
        """Another object stands for the record, which is handled again. So a failure of this one does not count."""


class RepeatedRecord(InFlightRecord):
    """A record that is handled again after the failure of an output. Its lane waits until it is done.

    Otherwise each failure would repeat all later records once more.
    """

    is_repeat = True

    def __init__(self, former: InFlightRecord, due_ms: int) -> None:
        super().__init__(former.record, former.progress, None if former.lane is former else former.lane)
        self.due_ms = due_ms


class CommitPositionTracker:
    """The position up to which a partition may be committed, while its records are handled in any order.

    A partition that is assigned again gets a new tracker.

    Invariant: all records before `position` are done, so it is safe to commit it. The record at `position` is not done,
    or was not polled yet. If a record is never done (because it was dropped, failed or lost), the position stays there.
    """

    def __init__(self, partition: TopicPartition) -> None:
        self.partition = partition
        self.is_lost = False
        """The consumer has lost the partition: nothing is committed any more."""
        self.is_ending = False
        """The partition is being given up: no more records are added."""
        self.until_ms = NEVER_MS
        """While it is being given up, no record is begun that is expected to end after this time."""
        self.is_cut = False
        """No more handlers are called for the partition."""
        self.open_works = 0
        """How many records wait or run. Dropped records do not count."""
        self.moved_ms = 0
        """When `position` moved last."""
        self.last_begun = -1
        """The highest offset whose handler was called."""
        self._works: deque[InFlightRecord] = deque()
        self._point: CommitPoint | None = None
        self._committed: CommitPoint | None = None
        self.stopper: InFlightRecord | None = None
        """The record whose handler has stopped the run."""
        self._before_seek = -1
        """The last offset that was in the window after the last seek."""

    @property
    def window(self) -> int:
        """How many records were polled from `position` on, done or not."""
        return len(self._works)

    @property
    def position(self) -> int | None:
        """The point before which all records are done. None if no record was polled yet."""
        if self._works:
            return self._works[0].record.offset
        return self._point.offset if self._point is not None else None

    @property
    def point(self) -> CommitPoint:
        """What to commit for `position`, even if it has not moved. At least one record must have been added."""
        return self._point or CommitPoint(self._works[0].record.offset)

    @property
    def last_offset(self) -> int:
        """The offset of the last record that was added."""
        return self._works[-1].record.offset if self._works else self.point.offset - 1

    @property
    def finished(self) -> Finished:
        """The records after `position` that are done, and need not come again.

        The stopper must end the next run too, unless its key has gone on: then it would come out of order.
        After a seek, records may be missing between those of the window. Then none counts as finished.
        """
        if self._works and self._works[0].record.offset <= self._before_seek:
            return ()
        done = (work for work in reversed(self._works) if work.done)
        last_of_lane = self.stopper and next((work for work in done if work.lane == self.stopper.lane), None)
        again = self.stopper if last_of_lane is self.stopper else None
        open_lanes = set[Hashable]()  # a record whose outputs are pending may lie before finished ones of its lane

        def is_finished(work: InFlightRecord) -> bool:
            if not work.done:
                open_lanes.add(work.lane)
            return work is not again and work.lane not in open_lanes

        return ranges_of((work.record, is_finished(work)) for work in self._works)

    def take(self, record: Record, lane: Hashable, now_ms: int) -> InFlightRecord:
        """Add the next record. Its offset must be higher than that of the last one (see `is_next`)."""
        if not self._works:
            self.moved_ms = now_ms
        work = InFlightRecord(record, self, lane)
        self._works.append(work)
        self.open_works += 1
        return work

    def has(self, work: InFlightRecord) -> bool:
        """Return whether a record that is not done is still in the window. A seek or `repeat` may have taken it out."""
        return work in self._works

    def repeat(self, first: InFlightRecord, due_ms: int) -> list[InFlightRecord]:
        """Replace this record and the later ones of its lane by new ones, and return those."""
        works, repeats = list(self._works), list[InFlightRecord]()
        for index in range(works.index(first), len(works)):
            if (work := works[index]).lane == first.lane:
                is_begun, work.is_replaced = work.attempts > 0 or work.is_repeat, True
                works[index] = (
                    RepeatedRecord(work, due_ms) if is_begun else InFlightRecord(work.record, self, work.lane)
                )
                repeats.append(works[index])
        repeats[0].attempts = first.attempts
        self._works = deque(works)
        self.open_works += len(repeats)
        return repeats

    def is_next(self, offset: int) -> bool:
        """Return whether this offset comes after all records so far. It does not after a seek to an earlier offset."""
        if self._works:
            return offset > self._works[-1].record.offset
        return self._point is None or offset >= self._point.offset

    def seek(self, offset: int) -> None:
        """Take the records from `offset` on out of the window, since they come again."""
        point = self.point
        while self._works and self._works[-1].record.offset >= offset:
            self._works.pop()
        if not self._works:
            self._point = point if point.offset <= offset else CommitPoint(offset)
        self.last_begun = min(self.last_begun, offset - 1)
        self._before_seek = self.last_offset

    def finish(self, work: InFlightRecord, now_ms: int) -> int:
        """Note that the record is done. Return how many leave the window. If a seek has taken it out, none does."""
        work.done = True
        self.open_works -= 1
        works, passed = self._works, 0
        while works and works[0].done:
            record = works.popleft().record
            passed += 1
        if passed:
            self._point = CommitPoint(record.offset + 1, record.leader_epoch)
            self.moved_ms = now_ms
        return passed

    def give_up(self) -> None:
        """Note that one record will never be done: it was dropped or has failed."""
        self.open_works -= 1

    @property
    def to_commit(self) -> CommitPoint | None:
        """The offset to commit, or None if it is committed already."""
        return None if self._point == self._committed else self._point

    def committed(self, point: CommitPoint) -> None:
        """Note that this offset is durable."""
        self._committed = point


class KeyOrderedQueues:
    """The records that wait for a handler, in one queue for each key.

    Such a queue is a *lane*. Records of one lane are handled one after the other, in the order in which they were
    added. The next one begins when the present one has ended, including the waits between its attempts. Lanes take
    turns.
    """

    def __init__(self) -> None:
        self._heads: dict[Hashable, InFlightRecord] = {}
        """The present record of each lane."""
        self._behind: dict[Hashable, deque[InFlightRecord]] = {}
        """The records after it, for the lanes that have any."""
        self._ready: OrderedDict[InFlightRecord, None] = OrderedDict()
        self._postponed: dict[InFlightRecord, int] = {}
        self._due: list[tuple[int, int, InFlightRecord]] = []
        """A heap of due times. The counter avoids comparing records. Entries not in `_postponed` are obsolete."""
        self._count = 0

    def add_work(self, work: InFlightRecord) -> None:
        """Add a record at the end of its lane."""
        if self._heads.setdefault(work.lane, work) is work:
            self._ready[work] = None
        elif (behind := self._behind.get(work.lane)) is None:
            self._behind[work.lane] = deque((work,))
        else:
            behind.append(work)

    def take(self, now_ms: int) -> InFlightRecord | None:
        """Return the record to handle now, or None. Then call `finish` or `postpone` for it."""
        if self._due:
            self._wake(now_ms)
        while self._ready:
            work, _ = self._ready.popitem(last=False)
            if work.due_ms <= now_ms:
                work.running = True
                return work
            self.postpone(work, work.due_ms)
        return None

    def finish(self, work: InFlightRecord) -> None:
        """End a record, done or not. The next one of its lane may begin."""
        work.running = False
        if self._behind:
            self._advance(work.lane)
        else:  # as there, without the cost of its call
            del self._heads[work.lane]

    def postpone(self, work: InFlightRecord, due_ms: int) -> None:
        """Handle the record again at `due_ms`. Its lane waits until then."""
        work.running = False
        self._count += 1
        self._postponed[work] = due_ms
        heappush(self._due, (due_ms, self._count, work))

    def drop(self, unwanted: Callable[[InFlightRecord], bool]) -> list[InFlightRecord]:
        """Remove the `unwanted` records that are not running. Return them."""
        return self._drop(list(self._heads.items()), unwanted)

    def drop_lane(self, lane: Hashable, after: int) -> list[InFlightRecord]:
        """Remove the records of this lane that lie after this offset, and are not running. Return them."""
        heads = [(lane, self._heads[lane])] if lane in self._heads else []
        return self._drop(heads, lambda work: work.record.offset > after)

    def _drop(
        self, heads: Iterable[tuple[Hashable, InFlightRecord]], unwanted: Callable[[InFlightRecord], bool]
    ) -> list[InFlightRecord]:
        dropped: list[InFlightRecord] = []
        for key, head in heads:
            behind = self._behind.pop(key, ())
            dropped += [work for work in behind if unwanted(work)]
            if kept := [work for work in behind if not unwanted(work)]:
                self._behind[key] = deque(kept)
            if not head.running and unwanted(head):
                dropped.append(head)
                self._ready.pop(head, None)
                self._postponed.pop(head, None)
                self._advance(key)
        return dropped

    @property
    def next_due_ms(self) -> int | None:
        """When the next postponed record is due."""
        while self._due and self._due[0][2] not in self._postponed:
            heappop(self._due)
        return self._due[0][0] if self._due else None

    @property
    def has_ready(self) -> bool:
        """Whether a record can be handled now."""
        return bool(self._ready)

    def _advance(self, key: Hashable) -> None:
        behind = self._behind.get(key)
        if behind is None:
            del self._heads[key]
            return
        head = self._heads[key] = behind.popleft()
        self._ready[head] = None
        if not behind:
            del self._behind[key]

    def _wake(self, now_ms: int) -> None:
        """Put postponed records that are due at the front: they have waited longest."""
        while (due := self.next_due_ms) is not None and due <= now_ms:
            work = heappop(self._due)[2]
            del self._postponed[work]
            self._ready[work] = None
            self._ready.move_to_end(work, last=False)


class ProcessingLimits(NamedTuple):
    """The settings of `Consumer.process` that limit how many records are under way."""

    max_in_flight: int
    keyless: Literal["partition", "any"]


class RecordScheduler:
    """The state machine of process(): which record is handled next, and what may be committed."""

    def __init__(self, limits: ProcessingLimits) -> None:
        self._limits = limits
        self._lanes = KeyOrderedQueues()
        self._progress: dict[TopicPartition, CommitPositionTracker] = {}
        self._running: dict[InFlightRecord, None] = {}
        self._aside: dict[TopicPartition, None] = {}
        """Partitions that are paused because their backlog behind one slow record would leave no slot for others."""
        self._draining: dict[CommitPositionTracker, None] = {}
        """The partitions that are being given up, and are not cut yet."""
        self.in_flight = 0
        """How many records are at or after the commit position of their partition: the sum of the windows."""

    # -- adding and handling records

    def add_records(
        self, records: Iterable[Record], now_ms: int, finished: Mapping[TopicPartition, Finished] | None = None
    ) -> None:
        """Add records in the order in which the consumer gave them out. Those that are `finished` are done at once."""
        for place, run in groupby(records, _partition_of):
            partition = TopicPartition(*place)
            progress = self._progress.get(partition)
            if progress is None:
                progress = self._progress[partition] = CommitPositionTracker(partition)
            self._add_run(progress, run, now_ms, finished.get(partition, ()) if finished else ())

    def _add_run(
        self, progress: CommitPositionTracker, records: Iterable[Record], now_ms: int, finished: Finished
    ) -> None:
        (topic, number), has_keyless_lane = progress.partition, self._limits.keyless != "any"
        for record in records:
            if not progress.is_next(record.offset):  # as after the log has diverged
                self.seek(progress.partition, record.offset)
            if progress.is_ending:
                continue
            lane = (topic, number, record.key) if has_keyless_lane or record.key is not None else None
            work = progress.take(record, lane, now_ms)
            self.in_flight += 1
            if finished and includes(finished, record):
                self.in_flight -= progress.finish(work, now_ms)
            else:
                self._lanes.add_work(work)

    def seek(self, partition: TopicPartition, offset: int, caller: InFlightRecord | None = None) -> int:
        """Note that the partition is read from `offset` on. Return the offset at which reading must go on.

        Waiting records from that offset on are dropped, and come again. Earlier ones are still handled.

        Several handlers may each ask for their own record, `caller`, again. Such a seek skips nothing that another one
        has dropped.
        """
        progress = self._progress.get(partition)
        if progress is None:
            return offset
        if caller is not None and caller.running and caller.progress is progress and offset <= caller.record.offset + 1:
            offset = min(offset, progress.last_offset + 1)
        self.in_flight -= progress.window
        progress.seek(offset)
        self.in_flight += progress.window
        self._drop(lambda work: work.progress is progress and work.record.offset >= offset)
        return offset

    def next(self, now_ms: int) -> InFlightRecord | None:
        """Return the next record to handle, or None."""
        work = self._lanes.take(now_ms)
        if work is not None:
            if work.record.offset > work.progress.last_begun:  # noqa: PLR1730 - `max` costs more, for each record
                work.progress.last_begun = work.record.offset
            work.attempts += 1
            work.begun_ms = now_ms
            self._running[work] = None
        return work

    def finish(self, work: InFlightRecord, now_ms: int) -> None:
        """Note that a record is done: processed, skipped or written to the dead-letter topic."""
        if work.running:  # as in `pass_on`, without the cost of its call
            self._end(work)
            if self._draining:
                self._check_time(work, now_ms, self._draining)
        passed = work.progress.finish(work, now_ms)
        if not work.progress.is_lost:
            self.in_flight -= passed

    def pass_on(self, work: InFlightRecord, now_ms: int) -> None:
        """Let the lane go on while the record's outputs are pending. Then call `finish`, `repeat` or `forget`."""
        if not work.is_repeat:
            del self._running[work]
            self._lanes.finish(work)
            if self._draining:  # the worker's next record may be of any of them
                self._check_time(work, now_ms, self._draining)

    def repeat(self, work: InFlightRecord, due_ms: int) -> None:
        """Handle the record again at `due_ms`, and then the later ones of its lane that have passed it."""
        progress = work.progress
        if work.running and not work.is_replaced:  # none has passed it
            self.postpone(work, due_ms)
        elif not progress.has(work):
            self.forget(work)
        else:
            self._check_time(work, due_ms, [progress])
            self.forget(work)
            if not progress.is_cut:
                for dropped in self._lanes.drop_lane(work.lane, work.record.offset):
                    dropped.progress.give_up()
                for repeated in progress.repeat(work, due_ms):
                    self._lanes.add_work(repeated)
                if progress.is_ending:
                    self.drain([progress.partition])

    def forget(self, work: InFlightRecord) -> None:
        """Stop working on a record that comes again in any case, or whose partition is cut."""
        if work.running:
            self._end(work)
        work.progress.give_up()

    def postpone(self, work: InFlightRecord, due_ms: int) -> None:
        """Handle the record again at `due_ms`, unless its partition was cut."""
        self._check_time(work, due_ms, [work.progress])
        if work.progress.is_cut:
            self.give_up(work)
        else:
            del self._running[work]
            self._lanes.postpone(work, due_ms)

    def give_up(self, work: InFlightRecord) -> None:
        """Stop working on a record that is still under way. Its partition is cut, so its key does not go on."""
        if work in self._running:
            if not work.progress.is_cut:
                self.cut([work.progress.partition])
            self._end(work)
            work.progress.give_up()

    def _check_time(self, work: InFlightRecord, next_ms: int, trackers: Iterable[CommitPositionTracker]) -> None:
        """Cut those partitions for which a record that begins at `next_ms`, and is as slow as this one, is too late."""
        end_ms = next_ms + (next_ms - work.begun_ms)
        if late := [one.partition for one in trackers if end_ms > one.until_ms and not one.is_cut]:
            self.cut(late)

    def _end(self, work: InFlightRecord) -> None:
        del self._running[work]
        self._lanes.finish(work)

    @property
    def has_ready(self) -> bool:
        """Whether a record can be handled now."""
        return self._lanes.has_ready

    @property
    def next_due_ms(self) -> int | None:
        """When the next postponed record is due."""
        return self._lanes.next_due_ms

    @property
    def running(self) -> Sequence[InFlightRecord]:
        """The records whose handlers are running."""
        return list(self._running)

    @property
    def oldest_begun_ms(self) -> int | None:
        """The start time of the handler that has been running longest."""
        return next(iter(self._running)).begun_ms if self._running else None

    # -- the window

    @property
    def free_slots(self) -> int:
        """How many more records may be polled."""
        aside = sum(self._progress[partition].window for partition in self._aside)
        return self._limits.max_in_flight - self.in_flight + aside

    def set_aside(self, now_ms: int, assigned: int) -> list[TopicPartition]:
        """Return the partitions to pause, so that others get slots. `assigned` is the consumer's partition count."""
        if self.free_slots > 0 or assigned < 2:
            return []
        share = self._share(assigned)
        stalled = [
            partition
            for partition, progress in self._progress.items()
            if partition not in self._aside and progress.window >= share and now_ms - progress.moved_ms >= STALL_MS
        ]
        self._aside.update(dict.fromkeys(stalled))
        return stalled

    def take_back(self, assigned: int) -> list[TopicPartition]:
        """Return the partitions to resume."""
        resume_window = self._share(assigned) // 2
        resumable = [partition for partition in self._aside if self._progress[partition].window <= resume_window]
        for partition in resumable:
            del self._aside[partition]
        return resumable

    def _share(self, assigned: int) -> int:
        return max(1, self._limits.max_in_flight // max(1, assigned))

    # -- giving partitions up

    def note_stop(self, work: InFlightRecord) -> None:
        """Note that this record's handler stops the run, unless another one has."""
        if all(progress.stopper is None for progress in self._progress.values()):
            work.progress.stopper = work

    def drain(self, partitions: Iterable[TopicPartition], until_ms: int = NEVER_MS) -> list[CommitPositionTracker]:
        """Handle only the records of these partitions that lie before one whose handler was called. Drop the others.

        A partition is cut as soon as any handler turns out too slow to end by `until_ms`.
        """
        drained = self._trackers_of(partitions)
        for progress in drained:
            progress.is_ending, progress.until_ms = True, min(progress.until_ms, until_ms)
            if not progress.is_cut:
                self._draining[progress] = None
        self._drop(lambda work: work.progress.is_ending and work.record.offset > work.progress.last_begun)
        return drained

    def cut(self, partitions: Iterable[TopicPartition]) -> list[CommitPositionTracker]:
        """Call no more handlers for these partitions, and drop their waiting records."""
        ended = self._trackers_of(partitions)
        for progress in ended:
            progress.is_ending = progress.is_cut = True
            self._draining.pop(progress, None)
        self._drop(lambda work: work.progress.is_cut)
        return ended

    def is_drained(self, partitions: Iterable[TopicPartition]) -> bool:
        """Return whether no record of these partitions is running or waiting."""
        return not any(progress.open_works for progress in self._trackers_of(partitions))

    def lose(self, partitions: Sequence[TopicPartition]) -> list[InFlightRecord]:
        """Forget these partitions: the consumer has lost them. Return their records whose handlers are running."""
        lost = self.cut(partitions)
        for progress in lost:
            progress.is_lost = True
            self.in_flight -= progress.window
            del self._progress[progress.partition]
            self._aside.pop(progress.partition, None)
        trackers = set(lost)
        return [work for work in self._running if work.progress in trackers]

    def _drop(self, unwanted: Callable[[InFlightRecord], bool]) -> None:
        for work in self._lanes.drop(unwanted):
            work.progress.give_up()

    def _trackers_of(self, partitions: Iterable[TopicPartition]) -> list[CommitPositionTracker]:
        return [self._progress[partition] for partition in partitions if partition in self._progress]

    @property
    def partitions(self) -> Sequence[TopicPartition]:
        """The partitions that records were polled from."""
        return list(self._progress)

    @property
    def ending(self) -> list[CommitPositionTracker]:
        """The partitions that are being given up."""
        return [progress for progress in self._progress.values() if progress.is_ending]

    # -- commits

    def to_commit(self, partitions: Iterable[TopicPartition] | None = None) -> dict[TopicPartition, CommitPoint]:
        """Return the offsets that are done and not committed."""
        chosen = self._progress.values() if partitions is None else self._trackers_of(partitions)
        points = {progress.partition: progress.to_commit for progress in chosen}
        return {partition: point for partition, point in points.items() if point is not None}

    def committed(self, points: Mapping[TopicPartition, CommitPoint]) -> None:
        """Note that these offsets are durable."""
        for partition, point in points.items():
            if partition in self._progress:
                self._progress[partition].committed(point)

    def positions(self) -> dict[TopicPartition, int]:
        """Return the offset of the first record in each partition that is not done: reading continues there."""
        positions = {partition: progress.position for partition, progress in self._progress.items()}
        return {partition: position for partition, position in positions.items() if position is not None}


class ProcessingStatistics(NamedTuple):
    """Counts since process() began."""

    processed: int
    """Records whose handler has returned, unless one of its outputs has failed."""
    failed: int
    """How many times a handler or `parse` has raised, or a handler's output has failed."""
    retried: int
    """How many times a handler was called again, or will be."""
    skipped: int
    dead_lettered: int
    lost: int
    """Records whose handler was running when their partition or lease was lost. They may be handled again."""
    running: int
    """Handlers that are running now."""
    in_flight: int
    """Records that were polled and are at or after the commit position of their partition."""


@dataclass(slots=True)
class ProcessingCounters:
    """The counts of a run, while they change."""

    processed: int = 0
    failed: int = 0
    retried: int = 0
    skipped: int = 0
    dead_lettered: int = 0
    lost: int = 0

    def snapshot(self, running: int, in_flight: int) -> ProcessingStatistics:
        """Return the counts as they are now."""
        return ProcessingStatistics(
            self.processed, self.failed, self.retried, self.skipped, self.dead_lettered, self.lost, running, in_flight
        )
