"""`Job`, a record that a queue has leased to this worker, and the `Lease` of that delivery. Pure."""

from typing import Any, Self

from penstock.client.records import NO_LEADER_EPOCH, Record
from penstock.v1 import queue_service_pb2 as pb

NO_TIME_MS = -1
DRIFT_PARTS = 50
"""A worker ends a lease 1/DRIFT_PARTS early, as its timers are late and its clock may be slower than a node's."""


class Lease:
    """One delivery of a job, as the worker knows it. Times are monotonic, by the worker's own clock."""

    __slots__ = (
        "attempts",
        "began_ms",
        "duration_ms",
        "extend_until_ms",
        "holds_key",
        "is_at_limit",
        "is_declined",
        "is_extending",
        "is_last",
        "is_lost",
        "is_only",
        "is_over",
        "is_settled",
        "outputs_after",
        "owner",
        "place",
        "queue",
        "receipt",
        "until_ms",
    )

    def __init__(
        self, queue: str, receipt: bytes, place: tuple[str, int, int], owner: str, duration_ms: int, until_ms: int
    ) -> None:
        self.queue = queue
        self.receipt = receipt
        self.place = place
        """The job's topic, partition and offset."""
        self.owner = owner
        """Identifies the consumer that has taken the job."""
        self.duration_ms = duration_ms
        self.until_ms = until_ms
        """Nobody else has the job before this time."""
        self.began_ms = 0
        """When the worker has started the job, plus the time for which it was postponed."""
        self.outputs_after = 0
        """What is sent for the job has Outputs with higher numbers."""
        self.attempts = 1
        """The job's deliveries, without those that were lost: whose lease ran out, or whose worker closed."""
        self.holds_key = False
        """The job has a key in an ordered queue, and no failed attempt makes that queue give it up (rule 51)."""
        self.is_last = False
        """This is the last attempt: the queue gives the job up if it is put back as failed."""
        self.is_at_limit = False
        """The job has had `max_deliveries` or more, so the queue may give it up if this one is lost. For a job
        that holds its key, only lost deliveries count."""
        self.is_only = False
        """`max_deliveries` is 1, so no other worker gets the job, even if this delivery is lost."""
        self.extend_until_ms: int | None = None
        """The lease is extended in the background until this time. If it is None, only the application extends it."""
        self.is_extending = False
        self.is_settled = False
        """The job's result (its settlement) was given, and further ones are ignored. It may not be durable yet."""
        self.is_declined = False
        """The application has put the job back or given it up. The thread that does so sets this at once."""
        self.is_over = False
        """The worker has seen `until_ms` pass. An extension may still succeed."""
        self.is_lost = False
        """The coordinator has said that the lease has ended."""

    def note_extended(self, sent_ms: int) -> None:
        """Note that an extension which was sent at this time has succeeded. Any thread may call it."""
        self.until_ms = max(self.until_ms, held_until_ms(sent_ms, self.duration_ms))

    def postpone(self, by_ms: int) -> None:
        """Let time in which the job's handler could not run not count against its limits. Any thread may call it."""
        self.began_ms += by_ms
        if self.extend_until_ms is not None:
            self.extend_until_ms += by_ms

    def is_due(self, now_ms: int) -> bool:
        """Return whether to extend the lease. That is needed when half is left, and from 3/5 on it shares a call."""
        return 5 * (self.until_ms - now_ms) <= 3 * self.duration_ms

    def __str__(self) -> str:
        topic, partition, offset = self.place
        return f"the job at {topic}-{partition} offset {offset}"


class Job[V = bytes, K = bytes](Record[V, K]):
    """A record that a queue has leased to this worker. Its `leader_epoch` is -1."""

    deliveries: int = 1
    """How often the queue has given it to a worker, this time included."""
    lease: Lease
    """The consumer's internal state of this delivery."""

    def _replace(self, /, **fields: Any) -> Self:
        copy = super()._replace(**fields)
        vars(copy).update(vars(self))
        return copy


def held_until_ms(began_ms: int, duration_ms: int) -> int:
    """Return the time until which a worker may rely on a lease that began at `began_ms` or later."""
    return began_ms + duration_ms - duration_ms // DRIFT_PARTS


def jobs_of(queue: str, response: pb.TakeResponse, sent_ms: int, owner: str) -> list[Job]:
    """Return the jobs in the response to a Take that was sent at `sent_ms`."""
    duration_ms = response.lease.ToMilliseconds()
    until_ms = held_until_ms(sent_ms + response.waited.ToMilliseconds(), duration_ms)
    jobs, most, holds_keys = list[Job](), response.max_deliveries, response.holds_keys
    for message in response.jobs:
        has_field, location, time_ms = message.HasField, (message.topic, message.partition, message.offset), NO_TIME_MS
        if has_field("time"):
            time = message.time
            time_ms = time.seconds * 1000 + time.nanos // 1_000_000
        key = message.key or (b"" if has_field("key") else None)
        value = message.value or (b"" if has_field("value") else None)
        headers = tuple([(one.key, one.value or (b"" if one.HasField("value") else None)) for one in message.headers])
        job: Job = tuple.__new__(Job, (*location, time_ms, key, value, headers, NO_LEADER_EPOCH))
        deliveries = job.deliveries = message.deliveries
        lease = job.lease = Lease(queue, message.receipt, location, owner, duration_ms, until_ms)
        lease.holds_key = holds_keys and key is not None
        if deliveries > 1 or most == 1:
            lease.attempts = deliveries - message.lost_deliveries
            if lease.holds_key:
                lease.is_at_limit = most <= message.lost_deliveries + 1
            else:
                lease.is_last, lease.is_at_limit = 0 < most <= lease.attempts, 0 < most <= deliveries
            lease.is_only = most == 1
        jobs.append(job)
    return jobs
