"""The checker's facts about queues (Kafka's share groups): deliveries of jobs, their settlements, and dead letters.

A job is a record. A settlement is a worker's acknowledgement of a delivery. It is answered OK, GONE (the job is no
longer "open": it was done or given up) or LOST (the lease has ended). A receipt names one delivery. A "spot" is a
partition's number in `Facts`. A record's `value` is a number that is unique in the run.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.chaos.checker.verdict import Operation

DONE, AGAIN, GIVE_UP, EXTEND, UNTOUCHED = ACTIONS = "done", "again", "give_up", "extend", "untouched"
"""The job is finished; put back for a retry; given up; leased for longer; put back without counting the delivery."""
OK, GONE, LOST = RESULTS = "ok", "gone", "lost"
UNKNOWN = "unknown"
"""The result of a settlement without an answer."""


class Job(NamedTuple):
    """The partition and offset of a job's record."""

    spot: int
    offset: int


@dataclass(slots=True)
class Settlement:
    """A worker's acknowledgement of a delivery, and the node's answer."""

    op: int
    action: str
    delay_s: float
    sent: float
    answered: float = math.inf
    result: str = UNKNOWN

    @property
    def may_count(self) -> bool:
        """Whether it may have had an effect.

        A node repeats a call when the coordinator changes, and returns the answer to the repeated call. So only a DONE
        that is answered LOST certainly had no effect: its job is still open.
        """
        return (self.action, self.result) != (DONE, LOST)

    @property
    def operation(self) -> Operation:
        """The settlement's operation in the history."""
        return Operation(f"op {self.op}: settle", self.sent, None if math.isinf(self.answered) else self.answered)


@dataclass(slots=True)
class Delivery:
    """One delivery of a job to a worker. The lease began between `since` and `at`, and was held until `end`."""

    job: Job
    value: int
    number: int
    """The number of this delivery, as the queue counts them."""
    worker: str
    has_receipt: bool
    """False for Kafka's clients: what they settle may count for a later delivery to the same member."""
    since: float
    at: float
    lease_s: float
    line: int
    settlements: list[Settlement] = field(default_factory=list)
    handled: float = -math.inf
    """Until when `Consumer.process` had not cancelled the job's handler. Only for workers that use it."""
    end: float = math.nan
    """When the worker stopped holding the job. `Queue.finish` sets it."""

    def settled(self, *actions: str) -> Iterator[Settlement]:
        """Return its settlements with these actions that may have had an effect."""
        return (one for one in self.settlements if one.action in actions and one.may_count)

    def surely(self, action: str) -> Settlement | None:
        """Return the settlement with this action that has certainly counted, for this very delivery."""
        return next((one for one in self.settled(action) if one.result == OK and self.has_receipt), None)

    @property
    def operation(self) -> Operation:
        """The delivery's operation in the history."""
        return Operation(f"line {self.line}: take", self.since, self.at)


class Letter(NamedTuple):
    """A dead letter: its offset in the dead-letter topic, the job that was given up, and how often it was delivered."""

    offset: int
    job: Job
    value: int
    attempts: int


class Drain(NamedTuple):
    """The state of a queue at the end of the run, in a healthy cluster. It is drained if no job is open."""

    is_drained: bool
    waited_s: float
    ends: Mapping[int, int]
    """The log ends that the queue had to reach, by spot."""
    counts: Mapping[str, int]
    """The queue's own counters of jobs, such as "done" and "waiting"."""
    operation: Operation


@dataclass(slots=True)
class Queue:
    """One queue."""

    name: str
    topics: tuple[str, ...]
    max_deliveries: int
    is_ordered: bool
    deliveries: dict[Job, list[Delivery]] = field(default_factory=lambda: defaultdict(list))
    """The deliveries of each job. `finish` sorts them by `at`."""
    letters: dict[Job, list[Letter]] = field(default_factory=lambda: defaultdict(list))
    letters_read: Operation | None = None
    """The operation that read the dead letters, or None if they were not read."""
    drain: Drain | None = None

    def finish(self) -> None:
        """Sort the deliveries and find their ends. Call it when the whole history is read."""
        for deliveries in self.deliveries.values():
            deliveries.sort(key=lambda delivery: delivery.at)
            closed_at_by_worker: dict[str, float] = {}
            for delivery in deliveries:
                delivery.end = min(_end_of(delivery), closed_at_by_worker.get(delivery.worker, math.inf))
                # Without a receipt, a settlement may also end later deliveries to the same worker.
                for one in () if delivery.has_receipt else delivery.settled(DONE, GIVE_UP):
                    closed_at_by_worker.setdefault(delivery.worker, one.sent)


@dataclass(slots=True)
class QueueFacts:
    """All queues, and what they need to know of the records that were sent."""

    by_name: dict[str, Queue] = field(default_factory=dict)
    keys: dict[int, str] = field(default_factory=dict)
    """The key of each record, by its value."""
    due: dict[int, float] = field(default_factory=dict)
    """The time at which each delayed record is due, by its value."""

    def __iter__(self) -> Iterator[Queue]:
        return iter(self.by_name.values())


def _end_of(delivery: Delivery) -> float:
    """Return when the worker stopped holding the job: its lease, as far as confirmed, ran out, or it settled the job.

    A handler that `Consumer.process` has not cancelled holds its job in any case.
    """
    lease_end, settled_at = delivery.since + delivery.lease_s, math.inf
    for one in delivery.settlements:
        if one.result == OK and delivery.has_receipt and one.action != DONE:  # a DONE counts after the lease too
            lease_end = max(lease_end, one.sent + (delivery.lease_s if one.action == EXTEND else 0.0))
        if one.action != EXTEND:
            settled_at = min(settled_at, one.sent)
    return max(min(lease_end, settled_at), delivery.handled)
