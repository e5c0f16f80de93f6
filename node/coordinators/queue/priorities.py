"""The order in which the priorities of a queue give jobs (rule 125 of docs/internals/replication-rules.md). Pure.

A call gets the jobs of the highest priority that has any for it. Lower ones are "held" back while a higher one has jobs
that are not read yet, or that a member of a share group can fetch from another node. Both holds are limited in time.
A lower priority is "owed" its part of `lower_priority_percent` for each job that passes it.

Nothing here is stored: a new coordinator begins with the settings, and owes nothing.
"""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence, Set

from penstock.node.coordinators.queue.messages import TopicPartition, WorkerRequest
from penstock.node.coordinators.queue.partition import Delivery, QueueContext, QueuePartition
from penstock.node.coordinators.queue.reads import ReadPlanner
from penstock.node.coordinators.queue.turns import Turns
from penstock.protocol.limits import MAX_TAKEN_JOBS

HOLD_MS, HOLD_PERIOD_MS = 500, 5_000
"""In each period, a queue holds jobs back for reads for so long, and until the next tick."""
MEMBER_HOLD_MS = 1_000
"""A member that is held, or yields, for so long without asking for a partition is taken not to read it."""
MEMBER_SELECTIONS = 100
"""The number of a member's selections that are remembered. It has one at each node."""
RESERVE_DIVISOR = 10
"""The reserves of a queue's partitions add up to `max_open` divided by this."""
JOB = 1_000_000
"""One job, in the unit of what is owed."""
MAX_OWED = MAX_TAKEN_JOBS * JOB


class Member:
    """A member of a share group. It asks each node for the partitions that the node leads, and names no others."""

    __slots__ = ("_asked", "_counted_ms", "_held_ms")

    def __init__(self) -> None:
        self._held_ms = 0  # for how long it has been held in all
        self._counted_ms = 0  # the time up to which that is counted
        self._asked: dict[tuple[TopicPartition, ...], tuple[Mapping[QueuePartition, None], int]] = {}
        """Its selections, each with `_held_ms` at its last call. The latest is last."""

    def on_call(self, request: WorkerRequest, partitions: Mapping[QueuePartition, None]) -> None:
        """It asks for these partitions."""
        self._asked.pop(request.partitions, None)
        self._asked[request.partitions] = partitions, self._held_ms
        if len(self._asked) > MEMBER_SELECTIONS:
            del self._asked[next(iter(self._asked))]

    def on_held(self, arrived_ms: int, now_ms: int) -> None:
        """One of its calls is held. Calls that wait together count once, and one that does not wait counts 1 ms."""
        self._held_ms += now_ms - max(min(arrived_ms, now_ms - 1), self._counted_ms)
        self._counted_ms = now_ms

    def on_yielded(self, yield_ms: int, now_ms: int) -> None:
        """One of its calls has yielded. That counts as a hold, so that it stops yielding to a topic it has left."""
        self.on_held(now_ms - yield_ms, now_ms)

    def asks_for_any(self, partitions: Set[QueuePartition]) -> bool:
        """Whether it is known to fetch from one of these partitions."""
        return any(not asked.keys().isdisjoint(partitions) for asked in self._lately_asked())

    def may_ask_for(self, partition: QueuePartition) -> bool:
        """Whether it can be expected to fetch from a partition soon. A new member may ask for any."""
        return self._held_ms < MEMBER_HOLD_MS or any(partition in asked for asked in self._lately_asked())

    def _lately_asked(self) -> Iterator[Mapping[QueuePartition, None]]:
        return (asked for asked, held_ms in self._asked.values() if self._held_ms - held_ms < MEMBER_HOLD_MS)


class Priorities:
    """What a queue remembers between steps to order its priorities."""

    def __init__(self, queue: QueueContext, reads: ReadPlanner) -> None:
        self.queue = queue
        self.reads = reads
        self.owed: dict[int, int] = {}  # by priority
        self.members: dict[str, Member] = {}
        self._unseen: list[QueuePartition] = []
        """The partitions whose end no read has reported. Only a member's calls can leave them inactive."""
        self._held_ms = 0  # the time of this period for which jobs were held for reads
        self._period_end_ms = 0
        self._holds_since_ms: int | None = None

    def assign(self, topics: Mapping[str, Sequence[QueuePartition]]) -> None:
        """Give the partitions of these topics, which are all of the queue's, their priorities and reserves."""
        info, counts = self.queue.info, Counter[int]()
        for name, partitions in topics.items():
            counts[info.priorities.get(name, 0)] += len(partitions)
        self.queue.priorities, self.owed, self._unseen = len(counts), {}, []
        reserve = info.settings.max_open // RESERVE_DIVISOR // max(1, len(counts))
        for name, partitions in topics.items():
            priority = info.priorities.get(name, 0)
            for partition in partitions:
                partition.priority = priority
                partition.reserve = max(1, reserve // counts[priority]) if len(counts) > 1 else 0
            self._unseen += partitions if len(counts) > 1 else ()

    def member_of(self, request: WorkerRequest) -> Member | None:
        """Return the member that makes a call, or None if the call names all that its worker takes."""
        if not request.partitions:
            return None
        return self.members.get(request.worker) or self.members.setdefault(request.worker, Member())

    def begin_step(self) -> None:
        """Count the time for which the last step has held jobs back."""
        now_ms = self.queue.coordinator.now_ms
        if self._holds_since_ms is not None:
            self._held_ms += now_ms - self._holds_since_ms
            self._holds_since_ms = None
        elif now_ms >= self._period_end_ms:  # never during a hold, or one could last twice as long
            self._held_ms = 0
        self._unseen = [partition for partition in self._unseen if partition.end_offset is None]

    @property
    def may_hold(self) -> bool:
        """Whether jobs may be held back for a read."""
        return self._held_ms < HOLD_MS

    def hold(self) -> None:
        """Jobs are held back for a read until the next step."""
        now_ms = self._holds_since_ms = self.queue.coordinator.now_ms
        if not self._held_ms:
            self._period_end_ms = now_ms + HOLD_PERIOD_MS

    def with_jobs(self) -> Iterable[QueuePartition]:
        """Return the partitions that have jobs at hand, in the order of their turns, and those with jobs to read."""
        queue, reads = self.queue, self.reads
        partitions = queue.offering | reads.stocked | reads.unknown | queue.to_plan | dict.fromkeys(self._unseen)
        return [partition for partition in partitions if partition.at_hand or reads.has_jobs_to_read(partition)]


class _Level:
    """The partitions of one priority that have jobs."""

    __slots__ = ("elsewhere", "priority", "selected", "turns")

    def __init__(
        self, priority: int, selected: list[QueuePartition], elsewhere: list[QueuePartition], calls: int
    ) -> None:
        self.priority = priority
        self.selected = selected
        offering = [one for one in selected if one.at_hand and one in one.queue.offering]
        self.turns = Turns(offering, calls)
        self.elsewhere = elsewhere
        """Those outside the selection."""


class Ranking:
    """The priorities that have jobs for the calls of one selection in one step, the highest first.

    A delivery is complete when its `jobs_left` is 0.
    """

    def __init__(
        self, priorities: Priorities, selection: Container[QueuePartition], calls: int, *, is_part: bool
    ) -> None:
        """`is_part`: the calls are from members, which ask for other partitions at other nodes."""
        self._priorities = priorities
        self._reads = priorities.reads
        self._is_part = is_part
        self._percent = priorities.queue.info.settings.lower_priority_percent
        found: dict[int, tuple[list[QueuePartition], list[QueuePartition]]] = {}
        for partition in priorities.with_jobs():
            found.setdefault(partition.priority, ([], []))[partition not in selection].append(partition)
        self._levels = [_Level(priority, *found[priority], calls) for priority in sorted(found, reverse=True)]

    def fill(self, delivery: Delivery, member: Member | None) -> bool:
        """Give jobs to a call. Return whether others are held back from it."""
        for index, level in enumerate(self._levels):
            lower = self._levels[index + 1 :]
            self._exhaust(level, lower, delivery)
            if not delivery.jobs_left:
                return False
            if self._holds(level, lower, member):
                self._pay(lower, delivery)
                return True
        return False

    def _exhaust(self, level: _Level, lower: Sequence[_Level], delivery: Delivery) -> None:
        """Give a call its part of a level's jobs, and what is owed to lower ones."""
        left = level.turns.jobs_per_call
        while level.turns.partitions and delivery.jobs_left and left:
            self._pay(lower, delivery)
            if delivery.jobs_left:
                left -= self._pass(level, lower, delivery, left)
        if level.turns.partitions:  # these jobs are for other calls, and no lower one may pass them
            delivery.jobs_left = 0

    def _pass(self, level: _Level, lower: Sequence[_Level], delivery: Delivery, most: int) -> int:
        """Give jobs of a level until a lower one is owed a job. Return how many."""
        passed = [one for one in lower if self._has_jobs(one)] if self._percent else []
        if not passed:
            return self._give(level, delivery, most)
        owed = self._priorities.owed
        part = -(-JOB * self._percent // ((100 - self._percent) * len(passed)))  # rounded up
        lacking = min((JOB - owed.get(one.priority, 0) for one in passed if one.turns.partitions), default=MAX_OWED)
        given = self._give(level, delivery, min(most, -(-lacking // part)))
        for one in passed:
            owed[one.priority] = min(MAX_OWED, owed.get(one.priority, 0) + part * given)
        return given

    def _pay(self, lower: Sequence[_Level], delivery: Delivery) -> None:
        """Give the jobs that are owed, as far as they are at hand."""
        owed = self._priorities.owed
        for level in lower if owed else ():
            while (jobs := owed.get(level.priority, 0) // JOB) and level.turns.partitions:
                self._give(level, delivery, jobs)
                if not delivery.jobs_left:
                    return
            if jobs:
                self._ask_for_read(level)

    def _give(self, level: _Level, delivery: Delivery, most: int) -> int:
        """Give at most so many jobs of a level. Return how many.

        The delivery is complete if the next job does not fit. That job then begins a later one.
        """
        turns, jobs_left, before = level.turns, delivery.jobs_left, len(delivery.jobs)
        delivery.jobs_left = min(jobs_left, most)
        if not turns.give_again(delivery):
            turns.give(delivery)
        given = len(delivery.jobs) - before
        is_complete = given == jobs_left or (given < most and bool(turns.partitions))
        delivery.jobs_left = 0 if is_complete else jobs_left - given
        owed = self._priorities.owed
        if level.priority in owed:
            has_jobs = level.elsewhere or self._has_jobs(level)
            owed[level.priority] = max(0, owed[level.priority] - given * JOB) if has_jobs else 0
        return given

    def _has_jobs(self, level: _Level) -> bool:
        """Whether a level has jobs that the workers of these calls can take."""
        if level.turns.partitions or (self._is_part and level.elsewhere):
            return True
        return any(map(self._reads.has_jobs_to_read, level.selected))

    def _ask_for_read(self, level: _Level) -> bool:
        """Have a level read, however full the cache is. Return whether it has jobs to read."""
        if has_jobs := any(map(self._reads.has_jobs_to_read, level.selected)):
            self._reads.missed.add(level.priority)
        return has_jobs

    def _holds(self, level: _Level, lower: Sequence[_Level], member: Member | None) -> bool:
        """Whether a level that has nothing at hand for a call holds back the jobs of lower ones."""
        has_unread = self._ask_for_read(level)
        if not any(one.turns.partitions for one in lower):
            return False
        elsewhere = [one for one in level.elsewhere if member is not None and member.may_ask_for(one)]
        if any(one.at_hand for one in elsewhere):
            return True
        if (has_unread or elsewhere) and self._priorities.may_hold:
            self._priorities.hold()
            return True
        return False
