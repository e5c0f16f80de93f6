"""Checks the outcome of each job of a queue (Kafka's share group): it must be done, or be exactly one dead letter.

A job is a record. A worker "settles" (acknowledges) it, for example as DONE or GIVE_UP. A job that is given up becomes
a "letter" in the dead-letter topic. Until it is done or a letter, it is "open"; afterwards a settlement is answered
GONE. A queue is "drained" when no job is open. A "receipt" ties a settlement to one delivery; Kafka's clients have
none. The "final reading" reads all logs at the end of the run. A "spot" is the number that `Facts` gives to one
partition of one topic. The numbered rules are in docs/internals/replication-rules.md.
"""

from collections.abc import Iterator, Sequence
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.partition_logs import FINAL
from penstock.chaos.checker.queues import DONE, GIVE_UP, Delivery, Drain, Job, Queue
from penstock.chaos.checker.verdict import Anomaly, Operation

OPEN_COUNTS = ("waiting", "leased", "dying")
"""The queue's counters of open jobs. A "dying" job was given up, but its dead letter is not written yet."""


def _drained(facts: Facts) -> Iterator[tuple[Queue, Drain]]:
    """Return the queues that had no open job at the end, and whose letters were read."""
    for queue in facts.queues:
        if queue.drain is not None and queue.drain.is_drained and queue.letters_read is not None:
            yield queue, queue.drain


def _records(facts: Facts, queue: Queue, drain: Drain) -> dict[Job, int]:
    """Return the values of a queue's jobs: what was acknowledged, or was in the log when the queue was drained."""
    writes, values = facts.writes, dict[Job, int]()
    for spot, end in drain.ends.items():
        log = facts.logs[spot]
        values |= {Job(spot, offset): log.values[offset] for offset in range(min(end, len(log))) if log.seen[offset]}
    for row in writes.acknowledged:
        if facts.spots[writes.spots[row]].topic in queue.topics:
            values[Job(writes.spots[row], writes.offsets[row])] = writes.values[row]
    return values


def _may_end_by(action: str, deliveries: Sequence[Delivery]) -> bool:
    """Whether a settlement with this action may have ended a job. With receipts, only a DONE counts late."""
    least = 0 if action == DONE else max((delivery.number for delivery in deliveries), default=0)
    return any(any(one.settled(action)) for one in deliveries if one.number >= least or not one.has_receipt)


def _operations(queue: Queue, job: Job) -> list[Operation]:
    operations: list[Operation] = []
    for delivery in queue.deliveries.get(job, ()):
        operations += [delivery.operation, *(one.operation for one in delivery.settlements)]
    return [*operations, queue.letters_read] if job in queue.letters and queue.letters_read else operations


class JobLost:
    """A queue has no open jobs, but a record was neither done nor is it a dead letter (rules 50 and 54).

    A DONE without an answer counts, since it may have arrived. So does one that was answered GONE, which is the answer
    to a repeated DONE.
    """

    kind: ClassVar[str] = "job-lost"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for queue, drain in _drained(facts):
            for job, value in _records(facts, queue, drain).items():
                deliveries = queue.deliveries.get(job, [])
                if job not in queue.letters and not _may_end_by(DONE, deliveries):
                    message = (
                        f"value {value} at offset {job.offset} was neither done nor is it a dead letter of queue "
                        f"{queue.name}; deliveries: {len(deliveries)}"
                    )
                    row = facts.writes.rows.get(value)
                    sent = [] if row is None else [facts.write_operation(row)]
                    yield at(facts, self.kind, message, job.spot, *sent, *_operations(queue, job))


class JobSettledTwice:
    """Two settlements (DONE or GIVE_UP) of one job were answered OK, or a done job is a dead letter too (rule 49).

    Kafka's clients are left out: a node that has repeated their settlement reports success if the job is gone.
    """

    kind: ClassVar[str] = "job-settled-twice"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for queue in facts.queues:
            for job, deliveries in queue.deliveries.items():
                # `surely` finds a settlement with a receipt that was answered OK. A GIVE_UP and its letter count once.
                endings = [f"done by {one.worker}" for one in deliveries if one.surely(DONE)]
                given_up = [f"given up by {one.worker}" for one in deliveries if one.surely(GIVE_UP)]
                endings += given_up or ["a dead letter"] * (job in queue.letters)
                if len(endings) > 1:
                    message = f"offset {job.offset} is {' and '.join(endings)}"
                    yield at(facts, self.kind, message, job.spot, *_operations(queue, job))


class WrongJob:
    """A job or a dead letter has another value than the final reading has at its offset (rule 58)."""

    kind: ClassVar[str] = "wrong-job"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for queue in facts.queues:
            for job in sorted({*queue.deliveries, *queue.letters}):
                if not facts.is_complete(job.spot):
                    continue
                log = facts.logs[job.spot]
                value = log.values[job.offset] if job.offset < len(log) and log.seen[job.offset] & FINAL else None
                values = {one.value for one in queue.deliveries.get(job, ())}
                values |= {one.value for one in queue.letters.get(job, ())}
                for wrong in sorted(values - {value}):
                    there = "nothing" if value is None else f"value {value}"
                    message = f"queue {queue.name} had value {wrong} at offset {job.offset}, where the log has {there}"
                    yield at(facts, self.kind, message, job.spot, *_operations(queue, job))


class DuplicateDeadLetter:
    """A job has several dead letters (rule 54)."""

    kind: ClassVar[str] = "duplicate-dead-letter"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for queue in facts.queues:
            for job, letters in queue.letters.items():
                if len(letters) > 1:
                    message = f"offset {job.offset} has dead letters at {', '.join(str(one.offset) for one in letters)}"
                    yield at(facts, self.kind, message, job.spot, *_operations(queue, job))


class DeadLetterTooSoon:
    """A job is a dead letter, although it had deliveries left and no worker gave it up."""

    kind: ClassVar[str] = "dead-letter-too-soon"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for queue in facts.queues:
            for job, (letter, *_) in queue.letters.items():
                if letter.attempts < queue.max_deliveries and not _may_end_by(GIVE_UP, queue.deliveries.get(job, [])):
                    after = f"after {letter.attempts} of {queue.max_deliveries} deliveries"
                    message = f"offset {job.offset} is a dead letter {after}, and nobody gave it up"
                    yield at(facts, self.kind, message, job.spot, *_operations(queue, job))


class QueueMiscounted:
    """The totals of a drained queue differ from the numbers of its records and of its dead letters.

    This also finds the loss of a job whose DONE was not answered OK.
    """

    kind: ClassVar[str] = "queue-miscounted"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for queue, drain in _drained(facts):
            records, letters = sum(drain.ends.values()), len(queue.letters)
            done, given_up = drain.counts.get("done", 0), drain.counts.get("given_up", 0)
            if (done, given_up) != (records - letters, letters):
                message = (
                    f"queue {queue.name} counts {done} jobs as done and {given_up} as given up, "
                    f"but {letters} of its {records} records are dead letters"
                )
                yield Anomaly(self.kind, message, operations=(drain.operation,))


class QueueStalled:
    """A queue with open jobs and workers made no progress for a long time, in a healthy cluster."""

    kind: ClassVar[str] = "queue-stalled"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for queue in facts.queues:
            drain = queue.drain
            if drain is not None and not drain.is_drained:
                left = ", ".join(f"{drain.counts[name]} {name}" for name in OPEN_COUNTS if name in drain.counts)
                message = f"queue {queue.name} made no progress for {drain.waited_s:.0f} s: {left or 'no answer'}"
                yield Anomaly(self.kind, message, operations=(drain.operation,))
