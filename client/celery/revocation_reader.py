"""A worker's thread that reads all stored revocations, and then follows their topic. It outlasts the client's errors.

Never creates the topic, so a program that revokes nothing has none.
"""

import threading
import time
from contextlib import closing, suppress

from penstock.client import PenstockError, Record, TopicPartition, UnavailableError, UnknownTopicError, blocking
from penstock.client.celery.cluster import Cluster
from penstock.client.celery.log import LOG, warn_once
from penstock.client.celery.revoked import Revocation, RevokedNames
from penstock.client.clock import SystemClock
from penstock.client.records import Position, Timestamp

READ_S = 30.0
"""How long a worker's first tasks wait for the revocations."""
RECENT_MS = 1_800_000
"""A task of this age waits only for the revocations of twice the age, which are read first. Clocks may differ."""
LOOK_S = 10.0
"""How often a topic that is missing, or cannot be read, is tried."""
POLL_S = 10.0
POLL_RECORDS = 5_000
_CLOCK = SystemClock()


class RevocationReader:
    """The revocations that this process has read. Threads may share it."""

    def __init__(self, cluster: Cluster) -> None:
        self.revoked = RevokedNames()
        self._cluster = cluster
        self._partition = TopicPartition(cluster.names.revocations, 0)
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._consumer: blocking.Consumer[bytes, bytes] | None = None
        """It is set while the topic is followed."""
        self._wanted, self._closed = threading.Event(), threading.Event()
        self._recent_read, self._read = threading.Event(), threading.Event()
        """Both are also set if there is nothing to read, or reading has failed."""
        self._until_s: float | None = None
        self._has_started = False

    def close(self) -> None:
        """End the thread."""
        self._closed.set()
        self._wanted.set()
        if (consumer := self._consumer) is not None:
            consumer.close()
        if self._thread is not None:
            self._thread.join(POLL_S)

    def look(self) -> None:
        """Begin to read the topic now, unless it is being read. Never waits."""
        with self._lock:
            if self._consumer is None:
                self._recent_read.clear()
                self._read.clear()
                self._wanted.set()
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="penstock-celery-revoked", daemon=True)
                self._thread.start()

    def await_read(self, sent_ms: int) -> None:
        """Wait until the revocations of a task that was sent at this time are read, or reading has failed.

        It waits only at a worker's start: at most until READ_S after the first call.
        """
        if self._has_started:
            return
        if self._until_s is None:
            self._until_s = time.monotonic() + READ_S
            self.look()
        is_recent = sent_ms >= _CLOCK.wall_ms() - RECENT_MS
        is_read = (self._recent_read if is_recent else self._read).wait(self._until_s - time.monotonic())
        if not is_read:
            text = "topic %r was not read within %.0f s. Until it is, this worker may run tasks that are revoked"
            LOG.warning(text, self._partition.topic, READ_S)
        self._has_started = not is_read or self._read.is_set()

    def _run(self) -> None:
        while not self._closed.is_set():
            self._wanted.clear()
            self._try_to_follow()
            with self._lock:
                self._consumer = None
                if not self._wanted.is_set():
                    self._recent_read.set()
                    self._read.set()
            if not self._closed.is_set():
                self._wanted.wait(LOOK_S)

    def _try_to_follow(self) -> None:
        topic = self._partition.topic
        try:
            self._cluster.admin.describe_topic(topic)
            with closing(self._cluster.consumer(start="earliest")) as self._consumer:
                self._follow(self._consumer)
        except UnknownTopicError:
            return
        except PenstockError as error:
            is_outage = isinstance(error, UnavailableError) and self._consumer is None  # there may be no such topic
            if not is_outage and not self._closed.is_set():
                why = error.reason.name
                warn_once(f"cannot read topic {topic!r} ({why}). Until it can, this worker may run revoked tasks")

    def _follow(self, consumer: blocking.Consumer[bytes, bytes]) -> None:
        self._read_to_end(consumer, Timestamp(_CLOCK.wall_ms() - 2 * RECENT_MS))
        self._recent_read.set()
        self._read_to_end(consumer, "earliest")
        self._read.set()
        while not self._closed.is_set():
            self._add(consumer.poll(POLL_RECORDS, timeout=POLL_S))

    def _read_to_end(self, consumer: blocking.Consumer[bytes, bytes], start: Position) -> None:
        end = consumer.end_offsets([self._partition])[self._partition]
        consumer.assign({self._partition: start})
        while not self._closed.is_set() and consumer.position(self._partition) < end:
            self._add(consumer.poll(POLL_RECORDS, timeout=0.1))

    def _add(self, records: list[Record[bytes, bytes]]) -> None:
        for record in records:
            with suppress(ValueError, RecursionError):  # somebody else's record must not hide the later ones
                self.revoked.add(Revocation.decode(record.value))
