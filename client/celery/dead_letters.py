"""Reads the dead letters of a worker's queues, so that `failures` can report them. See ADR 103.

The workers of a prefix are one consumer group, so one of them gets each letter. Invariant: an offset is committed only
after the letters before it are reported. Never changes a queue or a letter, and never makes a worker wait to stop.
"""

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

from penstock.client import (
    AccessDeniedError,
    CommitPoint,
    OutcomeUnknownError,
    PenstockError,
    QueueOffset,
    RebalanceListener,
    Record,
    Timestamp,
    TopicPartition,
    UnavailableError,
    blocking,
)
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.log import LOG, warn_once
from penstock.client.consumer.processing.policies import PREFIX
from penstock.protocol.backoff import Backoff
from penstock.protocol.reasons import Reason

GROUP = "{prefix}.dead-letters:results"
"""Groups share their names with queues, and no name of a queue has a colon."""
POLL_S = 5.0
"""How often the reader looks which queues its worker has. A letter ends the wait at once."""
BATCH = 500
START_S = 3.0
"""How long a worker waits for a queue's first offset before it starts tasks, which may kill it."""
FRESH_S = 5.0
"""Nobody has retried a letter as young as this. Asking would make the coordinator read all of the queue's letters."""
FIRST_PAUSE_MS, LONGEST_PAUSE_MS = 1_000, 15_000
"""The first and the longest pause after an error."""
REFUSED_S = 60.0
"""The pause when a quota or the rights allow no group."""


class Letter(NamedTuple):
    """A dead letter that a queue has written."""

    record: Record[bytes, bytes]
    queue: str
    job: QueueOffset
    deliveries: int
    reason: str

    @property
    def partition(self) -> TopicPartition:
        """Where the letter is."""
        return TopicPartition(self.record.topic, self.record.partition)

    @property
    def age_s(self) -> float:
        """The time since the job was given up."""
        return time.time() - self.record.timestamp_ms / 1000


def letter_of(record: Record[bytes, bytes]) -> Letter | None:
    """Return the dead letter in a record, or None if no queue has written it."""
    told = {name: (value or b"").decode(errors="replace") for name, value in record.headers}
    try:
        queue, topic, partition, offset, deliveries, reason = (
            told[PREFIX + name] for name in ("group", "topic", "partition", "offset", "attempts", "message")
        )
        return Letter(record, queue, QueueOffset(topic, int(partition), int(offset)), int(deliveries), reason)
    except KeyError, ValueError:
        return None


class LetterReader(RebalanceListener):
    """A thread that passes dead letters to `report`, each at least once. It outlasts every error.

    `report` also gets the number of workers that have died while they reported this letter. If it raises, the letter
    comes again after a pause, at any worker. `queues` returns the names that the worker's queues have in kombu.
    """

    def __init__(
        self, cluster: Cluster, queues: Callable[[], Iterable[str]], report: Callable[[Letter, int], None]
    ) -> None:
        self._cluster, self._queues, self._report = cluster, queues, report
        self._group = GROUP.format(prefix=cluster.names.prefix)
        self._consumer: blocking.Consumer[bytes, bytes]
        self._close_consumer: Callable[[], None] = lambda: None
        self._topics: list[str] = []
        self._since_ms = _now_ms()
        """Where the group begins in a topic that is new to it. Earlier letters may be from before an upgrade."""
        self._deaths: dict[tuple[TopicPartition, int], int] = {}
        """For the committed offsets of the assigned partitions: how many workers have died with that letter."""
        self._backoff = Backoff(initial_ms=FIRST_PAUSE_MS, max_ms=LONGEST_PAUSE_MS)
        self._is_placed = threading.Event()
        self._closed = threading.Event()

    def start(self) -> None:
        """Start the thread. Returns when no later letter can be missed, or after START_S."""
        threading.Thread(target=self._run, name="penstock-celery-letters", daemon=True).start()
        self._is_placed.wait(START_S)

    def stop(self) -> None:
        """Leave the group in the background. If the process ends first, the member's session runs out."""
        self._closed.set()
        threading.Thread(target=self._leave, name="penstock-celery-letters", daemon=True).start()

    def on_assigned(self, partitions: tuple[TopicPartition, ...]) -> None:
        """Commit the first offset of new partitions, and note the deaths that the others tell of."""
        for partition, committed in self._consumer.committed(partitions).items():
            if committed is None:
                self._consumer.seek(partition, Timestamp(self._since_ms))
                self._consumer.commit({partition: self._consumer.position(partition)})
            elif committed.metadata.isdecimal():
                self._deaths[partition, committed.offset] = int(committed.metadata)
        self._is_placed.set()

    def _leave(self) -> None:
        with suppress(PenstockError):
            self._close_consumer()

    def _run(self) -> None:
        while not self._closed.is_set():
            try:
                self._read()
            except Exception as error:  # noqa: BLE001 - each result backend has errors of its own
                self._is_placed.set()
                self._leave()
                if not self._closed.is_set():
                    self._closed.wait(self._pause_after(error))
        self._leave()

    def _pause_after(self, error: Exception) -> float:
        if isinstance(error, AccessDeniedError) or getattr(error, "reason", None) is Reason.GROUP_FULL:
            warn_once(
                f"dead letters do not become failures in the result backend without group {self._group!r}: {error}"
            )
            self._since_ms = _now_ms() + int(REFUSED_S * 1000)
            return REFUSED_S
        LOG.warning("cannot report dead letters as failures, and tries again: %s: %s", type(error).__name__, error)
        return self._backoff.next_s()

    def _read(self) -> None:
        self._topics, self._deaths = self._dead_topics(), {}
        if not self._topics:
            self._is_placed.set()
            self._since_ms = _now_ms()
            self._closed.wait(POLL_S)
            return
        self._consumer = self._cluster.consumer(
            group=self._group, topics=self._topics, listener=self, auto_commit=False, on_divergence="continue"
        )
        self._close_consumer = self._consumer.close
        self._look_for_offsets()
        looked_ms = self._since_ms
        while not self._closed.is_set():
            self._report_all(self._consumer.poll(BATCH, POLL_S))
            if self._dead_topics() != self._topics:
                self._since_ms = looked_ms
                self._leave()  # and join with the new topics
                return
            looked_ms = _now_ms()

    def _dead_topics(self) -> list[str]:
        return sorted({self._cluster.names.dead(queue) for queue in self._queues()})

    def _look_for_offsets(self) -> None:
        """Spare the worker its wait if the group has read all topics before, as is usual."""
        if not self._is_placed.is_set() and all(
            self._consumer.committed([TopicPartition(topic, 0) for topic in self._topics]).values()
        ):
            self._is_placed.set()

    def _report_all(self, records: list[Record[bytes, bytes]]) -> None:
        letters = [letter for record in records if (letter := letter_of(record)) is not None]
        retried = self._retried([letter for letter in letters if letter.age_s > FRESH_S])
        for letter in letters:
            if (letter.queue, letter.job) not in retried:
                self._report_one(letter)
        if records:
            self._consumer.commit()
            self._backoff.reset()

    def _report_one(self, letter: Letter) -> None:
        """Count a death beforehand, in the commit's metadata, since decoding the letter may kill this process."""
        partition, offset = letter.partition, letter.record.offset
        deaths = self._deaths.pop((partition, offset), 0)
        self._consumer.commit({partition: CommitPoint(offset, metadata=str(deaths + 1))})
        try:
            self._report(letter, deaths)
        except Exception:
            self._consumer.commit({partition: CommitPoint(offset, metadata=str(deaths))})
            raise

    def _retried(self, letters: list[Letter]) -> set[tuple[str, QueueOffset]]:
        """Return the jobs that an operator has retried or dropped since, with their queues."""
        jobs = defaultdict[str, set[QueueOffset]](set)
        for letter in letters:
            jobs[letter.queue].add(letter.job)
        return {(queue, job) for queue in jobs for job in self._not_dead(queue, sorted(jobs[queue]))}

    def _not_dead(self, queue: str, jobs: list[QueueOffset]) -> list[QueueOffset]:
        try:
            outcomes = self._cluster.admin.change_jobs(queue, "retry", jobs, validate_only=True)
        except UnavailableError, OutcomeUnknownError:
            raise
        except PenstockError:  # the queue or its topic is deleted, or it has too many letters to search
            return []
        return [job for job, outcome in zip(jobs, outcomes, strict=True) if outcome.state not in {"dead", "dying"}]


def _now_ms() -> int:
    return int(time.time() * 1000)
