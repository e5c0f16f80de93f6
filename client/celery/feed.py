"""A channel's reader of one queue: it takes jobs, keeps their leases, and warns if the queue stands still.

It outlasts the errors of the cluster. Raising one would make Celery reconnect, and start its running tasks again.
"""

import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Literal, NamedTuple, cast

from penstock.client import (
    ClientClosedError,
    InvalidRequestError,
    Job,
    LeaseLostError,
    PenstockError,
    QueueDescription,
)
from penstock.client.celery import messages
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.log import LOG
from penstock.client.celery.messages import Payload
from penstock.client.celery.readers import Readers
from penstock.client.consumer.queue.core import AGAIN, DONE, GIVE_UP, UNTOUCHED
from penstock.client.consumer.queue.options import QueueConfig
from penstock.client.consumer.queue.reader import QueueReader
from penstock.protocol.backoff import doubled

AUTO_EXTEND_MS = 7 * 86_400_000
"""The longest time for which the client extends a lease by itself. `renew` goes on from half of it."""
RENEW_S = 0.25
"""How often `renew` extends leases. The shortest lease is a second."""
ATTEND_S = 1.0
"""How often `attend` passes its call on."""
ACK_S = 0.5
"""How long a greenlet waits for its ack. Celery counts that towards the task's time limit, so an outage must not."""
WATCH_S = 10.0
"""How soon a new worker looks again whether its queue stands still. The time doubles, up to REPEAT_S."""
REPEAT_S = 60.0
"""How often it says so."""
type Outcome = Literal["done", "requeued", "rejected", "untouched"]
_SETTLEMENTS = {
    "done": (DONE, ""),
    "requeued": (AGAIN, "its worker has requeued it, or has lost the child that ran it"),
    "rejected": (GIVE_UP, messages.REJECTED),
    "untouched": (UNTOUCHED, ""),
}


class Taken(NamedTuple):
    """A job with its message, and the reader that holds its lease."""

    job: Job[bytes, bytes]
    payload: Payload
    reader: QueueReader
    readers: Readers

    @property
    def is_over(self) -> bool:
        """Whether its lease has ended. Only the cluster can say so of an only one, since no other worker follows."""
        lease = self.job.lease
        return lease.is_settled or lease.is_lost or (not lease.is_only and self.reader.now_ms() >= lease.until_ms)

    @property
    def is_paused(self) -> bool:
        """Whether its queue is paused. A worker that holds jobs hears of that within ATTEND_S and ATTEND_MS."""
        return self.reader.is_paused

    def settle(self, outcome: Outcome) -> None:
        """Settle the job in the background. Any thread may call it."""
        if not self.job.lease.is_settled:  # else the job has gone back, as its reader closed
            action, reason = _SETTLEMENTS[outcome]
            self.reader.settle_by_hand([self.job], action, reason=reason)

    def await_settled(self) -> None:
        """Wait until the job's settlement is durable, but at most ACK_S."""
        waiter = threading.Thread(target=self._commit, name="penstock-celery-ack", daemon=True)
        waiter.start()
        waiter.join(ACK_S)

    def _commit(self) -> None:
        try:
            self.readers.run(self.reader.commit())
        except LeaseLostError, ClientClosedError:  # the client has logged it, or has sent all as it closed
            return
        except PenstockError as error:
            LOG.warning("the ack of a task is not confirmed, so the task may start again: %s", error)


class Feed:
    """The jobs of one of kombu's queues. Its calls may raise the client's errors."""

    def __init__(self, cluster: Cluster, queue: str, readers: Readers) -> None:
        self.queue = queue
        self._cluster = cluster
        self._readers = readers
        self._reader: QueueReader | None = None
        self._opening = threading.RLock()
        self._watch_s = self._renew_s = self._attend_s = 0.0
        self._watches = 0

    def open(self) -> QueueReader:
        """Return the reader. The first call creates what is missing of the queue."""
        with self._opening:
            if self._reader is None:
                cluster = self._cluster
                cluster.make_queue(self.queue)  # a reader would create it too, but without Celery's dead-letter topic
                name, topics = cluster.names.queue(self.queue), tuple(cluster.topics_of(self.queue))
                config = QueueConfig(name, topics, lease_ms=cluster.settings.lease_ms, auto_extend_ms=AUTO_EXTEND_MS)
                self._reader = self._readers.open(config)
            return self._reader

    def close(self) -> None:
        """Send the settlements. Unsettled jobs become suspects. A later `open` begins anew."""
        with self._opening:
            reader, self._reader = self._reader, None
        if reader is not None:
            self._readers.drop(reader)

    def get(self, timeout_s: float) -> list[Taken]:
        """Return one job, or none."""
        reader = self.open()
        return self._decoded(reader, self._readers.run(reader.poll(1, timeout_s)))

    def take(self, count: int, timeout_s: float) -> list[Taken] | None:
        """Return up to `count` jobs, or None if the queue has not answered. See `QueueReader.poll_idly`."""
        reader = self.open()
        jobs = self._readers.run_asleep(reader.poll_idly(count, timeout_s))
        return None if jobs is None else self._decoded(reader, jobs)

    def end_wait(self) -> None:
        """Have a `take` that would wait for long return soon."""
        if (reader := self._reader) is not None:
            self._readers.call_soon(reader.end_watch)

    def attend(self) -> None:
        """Count as a worker of the queue, also without a free slot for its jobs. A purge depends on that."""
        if time.monotonic() >= self._attend_s:
            self._attend_s = time.monotonic() + ATTEND_S
            self._readers.call_soon(self.open().attend)

    def _decoded(self, reader: QueueReader, jobs: Iterable[object]) -> list[Taken]:
        """Return the jobs with their messages. A record that is no message of kombu becomes a dead letter."""
        taken = []
        for job in cast("Iterable[Job[bytes, bytes]]", jobs):
            try:
                payload = messages.decode(job.value, redelivered=job.deliveries > 1)
            except ValueError as error:
                reader.settle_by_hand([job], GIVE_UP, reason=str(error))
            else:
                taken.append(Taken(job, payload, reader, self._readers))
        return taken

    @property
    def awaits_idle(self) -> bool:
        """Whether the queue's next job is in its last delivery, and waits for the channel's other jobs to end."""
        return self._reader is not None and self._reader.awaits_idle

    def renew(self, held_since: Callable[[float], Iterable[Taken]]) -> None:
        """Extend the leases that are too old for the client to do it. `held_since` lists those held at a time."""
        if (now_s := time.monotonic()) >= self._renew_s:
            self._renew_s = now_s + RENEW_S
            if jobs := [one.job for one in held_since(now_s - AUTO_EXTEND_MS / 2000) if one.reader is self._reader]:
                with suppress(InvalidRequestError):  # all were settled meanwhile
                    self._readers.run(self.open().extend(jobs))

    def watch(self) -> None:
        """Warn if the queue holds up tasks that are due."""
        if time.monotonic() >= self._watch_s:
            self._watch_s = time.monotonic() + doubled(WATCH_S, REPEAT_S, self._watches)
            self._watches += 1
            if trouble := _trouble(self._cluster.describe(self.queue)):
                LOG.warning("%s", trouble)
                self._watch_s = time.monotonic() + REPEAT_S


def _trouble(described: QueueDescription) -> str | None:
    queue = described.summary
    if queue.dead_letter_error is not None:
        return f"queue {queue.name!r} cannot write its dead letters: {queue.dead_letter_error}"
    if queue.counts is not None and (queue.full or any(partition.full for partition in described.partitions)):
        return (
            f"queue {queue.name!r} is full, with {queue.counts.delayed:,} delayed tasks. Later tasks with an ETA or a "
            f"countdown wait behind them, even if they are due. Raise its limit of {queue.settings.max_open:,} with "
            f"`penstock queue alter {queue.name} --max-open N`, or route long delays to a queue of their own"
        )
    return None
