"""The bindings that all processes share: the records of a compacted topic, and this process's copy of them.

A record's key is a binding in JSON, and a tombstone removes it. A process that only sends tasks to queues by their
names writes here, and never reads.
"""

import json
import threading
import time
from contextlib import suppress

from penstock.client import PenstockError, Record, TopicPartition, UnknownTopicError, blocking
from penstock.client.celery import timeouts
from penstock.client.celery.cluster import BINDINGS, Cluster
from penstock.client.celery.routes import Binding, Routes

GLANCE_S = 1.0
"""How old the copy may be for a message that may be lost."""
CATCH_UP_S = 30.0
"""How long it may take to read the topic to its end."""
POLL_S = 0.1


class StoredBindings:
    """The shared bindings. Threads may share it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._partition = TopicPartition(cluster.names.bindings, 0)
        self._lock = threading.RLock()
        """Held while the topic is read."""
        self._reader: blocking.Consumer[bytes, bytes] | None = None
        self._routes = Routes()
        self._read_s: float | None = None
        """When the copy was last renewed, or None if there is none yet."""

    def close(self) -> None:
        """Stop reading, and forget the copy."""
        with self._lock:
            reader, self._reader, self._routes, self._read_s = self._reader, None, Routes(), None
            if reader is not None:
                reader.close()

    def add(self, binding: Binding) -> None:
        """Store a binding. Returns when it is durable."""
        self._write(binding, b"bound")

    def remove(self, binding: Binding) -> None:
        """Remove a binding. Returns when that is durable."""
        self._write(binding, None)

    def current(self) -> Routes:
        """Return the bindings, with every change that was durable before this call. It costs a round trip."""
        if timeouts.current_ms() is not None:  # the reader would wait longer, and others for its lock
            with suppress(UnknownTopicError):
                self._cluster.admin.list_offsets(self._partition.topic)
        with self._lock:
            try:
                self._catch_up()
            except PenstockError:
                self.close()  # after an error, a consumer reads no further
                raise
            return self._routes

    def recent(self) -> Routes:
        """Return the bindings as they were a moment ago. Waits for the cluster only at first, and after an error."""
        if (read_s := self._read_s) is None:
            return self.current()
        if time.monotonic() - read_s >= GLANCE_S and self._lock.acquire(blocking=False):
            try:
                self._apply([] if self._reader is None else self._reader.poll(timeout=0))
                self._read_s = time.monotonic()
            except PenstockError:
                self.close()
            finally:
                self._lock.release()
        return self._routes

    def _write(self, binding: Binding, value: bytes | None) -> None:
        self._cluster.write(self._partition.topic, value, key=json.dumps(binding).encode(), partition=0)
        # This process's next message must see the change, even if the cluster is down by then.
        (self._routes.discard if value is None else self._routes.add)(binding)

    def _catch_up(self) -> None:
        if self._reader is None:
            self._cluster.make_topic(self._partition.topic, BINDINGS)
            self._reader = self._cluster.consumer(topics=[self._partition.topic], start="earliest")
        end, until_s = self._reader.end_offsets([self._partition])[self._partition], time.monotonic() + CATCH_UP_S
        while self._reader.position(self._partition) < end:
            if time.monotonic() >= until_s:
                raise ConnectionError(f"topic {self._partition.topic!r} could not be read within {CATCH_UP_S:.0f} s")
            self._apply(self._reader.poll(timeout=POLL_S))
        self._read_s = time.monotonic()

    def _apply(self, records: list[Record[bytes, bytes]]) -> None:
        for record in records:
            with suppress(TypeError, ValueError):  # somebody else's record must not stop all routing
                binding = Binding(*map(str, json.loads(record.key or b"")))
                (self._routes.discard if record.value is None else self._routes.add)(binding)
