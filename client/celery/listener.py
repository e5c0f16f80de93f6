"""A thread that reads a topic of broadcasts from its end, until it is closed. It outlasts every error of the client."""

import threading
from collections.abc import Callable
from contextlib import suppress

from penstock.client import PenstockError, Record, TopicPartition, UnknownTopicError
from penstock.client.celery.cluster import BROADCAST, Cluster
from penstock.client.celery.log import LOG

POLL_S = 10.0
RETRY_S = 1.0
"""The pause after an error."""
CATCH_UP_S = 5.0
"""How long `catch_up` waits for records that exist."""


class Listener:
    """The reader of one topic. It gets every record that is sent after the constructor has returned."""

    def __init__(self, cluster: Cluster, topic: str, on_record: Callable[[Record[bytes, bytes]], None]) -> None:
        self._cluster, self._partition, self._on_record = cluster, TopicPartition(topic, 0), on_record
        self._closed = threading.Event()
        self._progress = threading.Condition()
        cluster.need_topic(topic, BROADCAST)
        self._consumer = cluster.consumer(start="earliest", on_divergence="continue")  # both: skip what is gone
        try:
            self._next = self._end()
            """All records before this offset have been passed on."""
            self._consumer.assign({self._partition: self._next})
        except BaseException:
            cluster.forget_topic(topic)
            self._consumer.close()
            raise
        self._thread = threading.Thread(target=self._run, name="penstock-celery-listener", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """End the thread."""
        self._closed.set()
        self._consumer.close()
        self._thread.join(POLL_S)

    def catch_up(self) -> None:
        """Wait until the records that were durable before this call have been passed on."""
        end = self._end()
        with self._progress:
            self._progress.wait_for(lambda: self._next >= end, CATCH_UP_S)

    def _end(self) -> int:
        return self._consumer.end_offsets([self._partition])[self._partition]

    def _run(self) -> None:
        while not self._closed.is_set():
            try:
                self._pass_on(self._consumer.poll(timeout=POLL_S))
            except PenstockError as error:
                self._recover(error)

    def _pass_on(self, records: list[Record[bytes, bytes]]) -> None:
        for record in records:
            self._on_record(record)
        if records:
            with self._progress:
                self._next = records[-1].offset + 1
                self._progress.notify_all()

    def _recover(self, error: PenstockError) -> None:
        """Assign the partition again, since a consumer reads no further after an error."""
        while not self._closed.wait(RETRY_S):
            LOG.warning("cannot read topic %r, and tries again: %s", self._partition.topic, error)
            with suppress(PenstockError):
                if isinstance(error, UnknownTopicError):
                    self._cluster.make_topic(self._partition.topic, BROADCAST)
                    self._next = 0
                self._consumer.assign({self._partition: self._next})
                return
