"""Detects and describes the problems of the queues (share groups) that this node coordinates. No IO and no clock.

A change of leaders makes reads and writes fail for some seconds. So a condition is reported when it has lasted, under
one coordinator, for longer than such a change takes. The queues are checked in rounds, some at each tick.

A job is open from when the queue reaches its record until it is finished. A dead letter ("letter") is the record
in the dead-letter topic for a job that was given up.
"""

import heapq
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import NamedTuple

from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.coordinators.queue.operations import full_cause
from penstock.node.coordinators.queue.partition import MAX_DYING, Total
from penstock.node.coordinators.queue.queue import OVERDUE_MS, Queue
from penstock.node.services.health.rounds import RoundRunner
from penstock.protocol.errors import PenstockError
from penstock.protocol.held_keys import holds_keys
from penstock.protocol.printable import printable
from penstock.protocol.wording import counted
from penstock.v1.queue_service_pb2 import QUEUE_FULL_CAUSE_DEAD_LETTERS, QUEUE_FULL_CAUSE_MAX_OPEN

PATIENCE_MS = 20_000
"""How long a condition must last, besides the time in which a silent node is fenced. It covers an election, and the
read that follows a failed one and waits for records."""
ROUND_MS = 1_000
"""The minimum time from the start of one round to the next."""
VANISHED_MS = 10 * 60_000
"""A job has vanished if its record was deleted before a worker settled it. That is reported for this long."""
DAY_MS = 86_400_000
NAMED_QUEUES = 10
"""The number of conditions per reason that a node reports individually. One more summarizes the rest."""
QUEUE_ITEMS = 3
"""The work that a queue costs besides its partitions, in the units of LoopWorkBudget."""
# For each reason, the words for the queues beyond NAMED_QUEUES in the summary.
_OF_THE_REST = {
    "QUEUE_FULL": "full queues",
    "QUEUE_CANNOT_WRITE": "coordinators of queues that cannot write their state",
    "QUEUE_CANNOT_READ": "queues that cannot read some partition",
    "DEAD_LETTERS_REFUSED": "queues whose dead letters are refused",
    "JOBS_GIVEN_UP": "queues with dead letters",
    "JOBS_HOLD_KEYS": "queues with failing jobs that hold their keys",
    "QUEUE_WAITS_FOR_CLOCK": "queues whose delayed jobs wait for a clock",
    "QUEUE_READS_COMPACTED": "queues that read compacted topics",
    "PAUSED_JOBS_EXPIRE": "paused queues whose jobs retention may soon delete",
    "QUEUE_FORGOTTEN": "queues that nobody works off",
    "JOBS_VANISHED": "queues with jobs that were deleted before they were settled",
}


class WatchedCoordinator(NamedTuple):
    """A queue coordinator that serves."""

    core: QueueCoordinatorCore
    write_error: PenstockError | None
    """Why the coordinator cannot write its log at the moment, if it cannot."""


class _Vanished(NamedTuple):
    """What was seen of a queue's total of vanished jobs."""

    total: int
    recent: int = 0
    """How much the total has risen since it was last unchanged for VANISHED_MS."""
    risen_ms: int = 0  # when the total last rose


class _RoundObservations:
    """What one round has seen. Nothing else is kept, so what is over, or has moved to another node, is forgotten."""

    def __init__(self) -> None:
        self.cores: set[QueueCoordinatorCore] = set()
        self.since_ms: dict[Hashable, int] = {}
        self.vanished: dict[Queue, _Vanished] = {}
        self.expected_ms: dict[Queue, int] = {}
        """Until when the first workers of each queue may be yet to come. It is 0 for one that was loaded."""


class QueueHealthMonitor:
    """The monitor of this node's queues. `conditions` has what the last complete round has found."""

    def __init__(
        self, node_id: int, coordinators: Callable[[], Iterable[WatchedCoordinator]], session_timeout_ms: int
    ) -> None:
        self._node_id = node_id
        self._coordinators = coordinators
        self._patience_ms = PATIENCE_MS + session_timeout_ms
        self._former, self._present = _RoundObservations(), _RoundObservations()
        self._rounds = RoundRunner(self._look, ROUND_MS)
        self.tick = self._rounds.tick
        self.conditions: Sequence[HealthCondition] = ()

    def _look(self) -> Iterator[int]:
        """Check all queues once. Yields the cost of each queue, so that RoundRunner can pause."""
        conditions: list[HealthCondition] = []
        self._present = _RoundObservations()
        for core, write_error in list(self._coordinators()):
            self._present.cores.add(core)
            queues = list(core.queues.values())
            if write_error is not None and queues and self._has_lasted(core):
                conditions.append(_cannot_write(queues, write_error))
            for queue in queues:
                conditions += self._of_vanished(queue, is_loaded=core not in self._former.cores)
                conditions += self._of_forgotten(queue, is_loaded=core not in self._former.cores)
                if dead := queue.letter_counts.by_partition.total():
                    jobs = counted(dead, "job", commas=False)
                    conditions.append(_about(queue, "JOBS_GIVEN_UP", f"has given up {jobs}"))
                conditions += _of_held_keys(queue)
                if write_error is None:  # otherwise the coordinator is stuck, and the queue's state is stale
                    conditions += (*self._of_limits(queue), *self._of_letters(queue), *self._of_reads(queue))
                    # Each warning is a reason and a text.
                    conditions += (_about(queue, *one) for one in queue.warnings() if self._has_lasted((queue, one[0])))
                yield QUEUE_ITEMS + sum(map(len, queue.partitions.values()))
        self._former, self.conditions = self._present, list(self._limited(conditions))

    def _has_lasted(self, key: Hashable) -> bool:
        """Note that a condition holds now, and return whether it has lasted long enough to report."""
        since_ms = self._present.since_ms[key] = self._former.since_ms.get(key, self._rounds.now_ms)
        return self._rounds.now_ms - since_ms >= self._patience_ms

    def _of_limits(self, queue: Queue) -> Iterator[HealthCondition]:
        """Check whether a queue has reached its limit of open jobs, or of unwritten dead letters ("dying" jobs).

        The node's limit of open jobs stops all its queues, so it is not reported here but once, as a reached limit.
        """
        context, max_open, cause = queue.context, queue.info.settings.max_open, full_cause(queue)
        if cause == QUEUE_FULL_CAUSE_DEAD_LETTERS:
            why = f"{context.dying} dead letters are not written yet, and the limit is {MAX_DYING}"
        elif cause == QUEUE_FULL_CAUSE_MAX_OPEN:
            why = f"{context.open_jobs} jobs are open, and its max_open is {max_open}"
        else:
            return
        if self._has_lasted((queue, "full")):
            yield _about(queue, "QUEUE_FULL", f"is full: {why}")

    def _of_letters(self, queue: Queue) -> Iterator[HealthCondition]:
        error = queue.dead_letter_error
        if error is not None and self._has_lasted((queue, "letters")):
            text = f"cannot write {counted(queue.context.dying, 'dead letter', commas=False)}: {error.message}"
            yield _about(queue, "DEAD_LETTERS_REFUSED", text)

    def _of_reads(self, queue: Queue) -> Iterator[HealthCondition]:
        """Check for failing reads. Each partition is timed separately: in a rolling restart, they fail one by one."""
        topics = queue.context.coordinator.image.topics
        failed = [
            (topic.name, partition.index, partition.error.message)
            for topic_id, partitions in queue.partitions.items()
            if (topic := topics.get(topic_id)) is not None and not topic.config.restoring  # that has its own warning
            for partition in partitions
            if partition.error is not None and self._has_lasted(partition)
        ]
        if failed:
            name, index, why = min(failed)
            more = f" and {len(failed) - 1} more" if len(failed) > 1 else ""
            text = f"cannot read partition {index} of {name!r}{more}: {why}"
            yield _about(queue, "QUEUE_CANNOT_READ", text)._replace(is_problem=True)

    def _of_vanished(self, queue: Queue, *, is_loaded: bool) -> Iterator[HealthCondition]:
        """Check for vanished jobs. With `is_loaded`, the coordinator is new, so the total may be old."""
        total = sum(one.totals[Total.VANISHED] for partitions in queue.partitions.values() for one in partitions)
        if not total:
            return
        seen = self._former.vanished.get(queue, _Vanished(total if is_loaded else 0))
        recent = seen.recent if self._rounds.now_ms - seen.risen_ms < VANISHED_MS else 0
        if total > seen.total:
            seen = _Vanished(total, recent + total - seen.total, self._rounds.now_ms)
        else:  # a reset, or the deletion of a topic, lowers it
            seen = _Vanished(total, recent, seen.risen_ms)
        self._present.vanished[queue] = seen
        if seen.recent:
            text = f"has lost {counted(seen.recent, 'unsettled job', commas=False)} to retention, a trim or compaction"
            yield _about(queue, "JOBS_VANISHED", text)

    def _of_forgotten(self, queue: Queue, *, is_loaded: bool) -> Iterator[HealthCondition]:
        """Check whether nobody works a queue off. A new one may begin with old records, so its workers get time."""
        now_ms = self._rounds.now_ms
        expected_ms = self._former.expected_ms.get(queue, 0 if is_loaded else now_ms + OVERDUE_MS)
        self._present.expected_ms[queue] = expected_ms
        if now_ms >= expected_ms and (waited_ms := queue.forgotten_ms()) and self._has_lasted((queue, "forgotten")):
            text = f"has a job that has waited for {waited_ms // DAY_MS} days, and no worker takes it"
            yield _about(queue, "QUEUE_FORGOTTEN", text)

    def _limited(self, conditions: Sequence[HealthCondition]) -> Iterator[HealthCondition]:
        """Yield NAMED_QUEUES conditions per reason, and a summary. `unreported_ms`: how long they had lasted."""
        for reason, things in _OF_THE_REST.items():
            with_reason = [condition for condition in conditions if condition.reason == reason]
            unreported_ms = 0 if reason in {"JOBS_VANISHED", "JOBS_GIVEN_UP", "JOBS_HOLD_KEYS"} else self._patience_ms
            for condition in heapq.nsmallest(NAMED_QUEUES, with_reason, key=attrgetter("queue")):
                yield condition._replace(unreported_ms=unreported_ms)
            if len(with_reason) > NAMED_QUEUES:
                text = f"further {things} on broker {self._node_id}: {len(with_reason) - NAMED_QUEUES}"
                yield HealthCondition(reason, text, is_problem=with_reason[0].is_problem, unreported_ms=unreported_ms)


def _about(queue: Queue, reason: str, text: str) -> HealthCondition:
    return HealthCondition(reason, f"queue {queue.info.name!r} {printable(text)}", queue=queue.info.name)


def _of_held_keys(queue: Queue) -> Iterator[HealthCondition]:
    """Name the oldest of the jobs that would be dead letters by now, if they did not hold their keys (rule 51)."""
    failing, topics = queue.context.failing, queue.context.coordinator.image.topics
    if not (failing and holds_keys(queue.info.settings)):
        return
    first = min(failing, key=attrgetter("append_time_ms", "offset"))
    if (topic := topics.get(first.partition.topic_id)) is not None:
        job = f"{topic.name}:{first.partition.index}:{first.offset}"
        more = f", and {len(failing) - 1} more of that kind" if len(failing) > 1 else ""
        text = f"has the job {job}, which has failed {first.failures} times and holds its key{more}"
        yield _about(queue, "JOBS_HOLD_KEYS", text)._replace(details={"job": job})


def _cannot_write(queues: Sequence[Queue], error: PenstockError) -> HealthCondition:
    """Report a write error for all queues of a coordinator, since they share its log."""
    first = min(queues, key=lambda queue: queue.info.name)
    text = f"and {len(queues) - 1} more of its coordinator stand" if len(queues) > 1 else "stands"
    return _about(first, "QUEUE_CANNOT_WRITE", f"{text} still: {error.message}")._replace(is_problem=True)
