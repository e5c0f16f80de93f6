"""The producers and consumers that move, each in a thread. A restart changes `bootstrap.servers`, and nothing else."""

import contextlib
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, Consumer, KafkaError, KafkaException, Message, Producer

from tests.suites.applications.clients import PARTITIONS
from tests.suites.applications.harness import WAIT_TIMEOUT_S
from tests.suites.move.judge import Headers, Record

ORDERS, CLICKS, LOGS, CUSTOMERS, PAYMENTS, LEDGER = "orders", "clicks", "logs", "customers", "payments", "ledger"
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
PAUSE_S = 0.25
BATCH_RECORDS = 4
CUSTOMER_KEYS = 23
ABORT_EVERY = 3
CREATED_AGO_MS = 500
"""So that the time of a record's creation is never that of its append."""
LARGE_EVERY, LARGE_BYTES = 997, 300_000
QUIET = {"log_level": 0}
"""The clients would report each attempt to reach a killed server."""


class ClientProgram(ABC):
    """A program that runs against one cluster at a time."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.failure = ""
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, bootstrap: str) -> None:
        """Start it anew."""
        self._stopping.clear()
        settings = {"bootstrap.servers": bootstrap, **QUIET}
        self._thread = threading.Thread(target=self._guarded, args=(settings,), name=self.name, daemon=True)
        self._thread.start()

    def stop(self, timeout_s: float = WAIT_TIMEOUT_S) -> None:
        """Let it finish its work and close its client."""
        self._stopping.set()
        if self._thread is not None:
            self._thread.join(timeout_s)
            if self._thread.is_alive():
                self.failure = f"it has not stopped after {timeout_s:.0f} s"

    def _guarded(self, settings: dict[str, Any]) -> None:
        try:
            self._run(settings)
        except Exception as error:  # noqa: BLE001  the suite reports it
            self.failure = repr(error)

    @abstractmethod
    def _run(self, settings: dict[str, Any]) -> None: ...


class Writer(ClientProgram):
    """A producer that notes what was acknowledged."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.committed: list[Record] = []
        self._numbers = count()

    def _send(self, producer: Producer, topic: str, partition: int, into: list[Record]) -> None:
        key, value, headers = _content(self.name, topic, next(self._numbers))
        created_ms = time.time_ns() // 1_000_000 - CREATED_AGO_MS

        def delivered(error: KafkaError | None, message: Message) -> None:
            if error is not None:
                self._undelivered(error)
                return
            # A report has no headers. Kafka answers a repeated batch with an append time, whatever the topic.
            own_time = {} if topic == CLICKS else {"timestamp_ms": created_ms, "is_append_time": False}
            into.append(record_of(message)._replace(headers=headers, **own_time))

        producer.produce(
            topic, value, key, partition, on_delivery=delivered, timestamp=created_ms, headers=list(headers)
        )

    def _undelivered(self, error: KafkaError) -> None:
        self.failure = f"a record was not delivered: {error}"


class PlainWriter(Writer):
    """Idempotent producers, one for each codec. They take turns, so that each partition has batches of all."""

    def _run(self, settings: dict[str, Any]) -> None:
        producers = [Producer({**settings, "enable.idempotence": True, "compression.type": one}) for one in CODECS]
        for turn in count():
            for topic in (ORDERS, CLICKS, LOGS, CUSTOMERS):
                for _ in range(BATCH_RECORDS):
                    self._send(producers[turn % len(CODECS)], topic, turn % PARTITIONS, self.committed)
            for producer in producers:
                producer.poll(0)
            if self._stopping.wait(PAUSE_S):
                break
        for producer in producers:
            producer.flush()


class TransactionWriter(Writer):
    """A producer whose transactions span two topics. It aborts some after their records were written."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.aborted: list[Record] = []

    def _run(self, settings: dict[str, Any]) -> None:
        producer = Producer({**settings, "transactional.id": self.name, "compression.type": "lz4"})
        _again_if_retriable(producer.init_transactions)
        for turn in count(1):
            written: list[Record] = []
            producer.begin_transaction()
            try:
                self._write(producer, turn, written)
                is_committed = turn % ABORT_EVERY != 0
                _again_if_retriable(producer.commit_transaction if is_committed else producer.abort_transaction)
            except KafkaException as error:
                if error.args[0].fatal():
                    raise
                is_committed = False
                _again_if_retriable(producer.abort_transaction)
            (self.committed if is_committed else self.aborted).extend(written)
            if self._stopping.is_set():
                break

    def _write(self, producer: Producer, turn: int, written: list[Record]) -> None:
        """Each partition gets both outcomes, and the transactions of several producers overlap in it."""
        for topic in (PAYMENTS, LEDGER):
            for number in range(BATCH_RECORDS):
                self._send(producer, topic, (turn // 2 + number % 2) % PARTITIONS, written)
            producer.flush()
            self._stopping.wait(PAUSE_S)

    def _undelivered(self, error: KafkaError) -> None:
        """Its transaction cannot be committed."""


class GroupReader(ClientProgram):
    """The member of a group. It commits as librdkafka does by default: every five seconds, and when it closes.

    It stores its offsets itself. Else librdkafka's close stores that of a marker behind records that were never read.
    """

    def __init__(self, group: str, protocol: str, topics: Sequence[str]) -> None:
        super().__init__(group)
        self.topics = topics
        self.runs: list[list[Record]] = []
        """What it has read after each start."""
        self._protocol = protocol

    def start(self, bootstrap: str) -> None:
        """Start it anew."""
        self.runs.append([])
        super().start(bootstrap)

    def read(self) -> list[Record]:
        """Return what it has read in all runs."""
        return [record for run in self.runs for record in run[:]]

    def _run(self, settings: dict[str, Any]) -> None:
        group = {"group.id": self.name, "group.protocol": self._protocol, "auto.offset.reset": "earliest"}
        consumer = Consumer({**settings, **group, "enable.auto.offset.store": False})
        try:
            consumer.subscribe(list(self.topics))
            while not self._stopping.is_set():
                message = consumer.poll(PAUSE_S)
                if message is None:
                    continue
                if (error := message.error()) is None:
                    self.runs[-1].append(record_of(message))
                    with contextlib.suppress(KafkaException):  # the partition was revoked
                        consumer.store_offsets(message)
                elif error.fatal():
                    raise KafkaException(error)
        finally:
            consumer.close()


def record_of(message: Message) -> Record:
    """Return all that a client sees of a record."""
    kind, timestamp_ms = message.timestamp()
    place = message.topic(), message.partition(), message.offset()
    headers = tuple(message.headers() or ())
    return Record(*place, message.key(), message.value(), headers, timestamp_ms, kind == TIMESTAMP_LOG_APPEND_TIME)


def _content(writer: str, topic: str, number: int) -> tuple[bytes | None, bytes | None, Headers]:
    """Return the key, value and headers of a record. Values repeat their text, or librdkafka would not compress."""
    name = f"{writer}-{number}".encode()
    value = name.ljust(LARGE_BYTES, b".") if number % LARGE_EVERY == 0 else name * 10
    headers: Headers = (("name", name), ("name", b"\xff\x00"), ("null", None), ("leer-ü", b""))
    if topic == CUSTOMERS:
        return f"customer-{number % CUSTOMER_KEYS}".encode(), None if number % 7 == 0 else value, headers
    kinds = [(name, value, ()), (None, value, headers), (name, None, ()), (b"", b"", headers), (None, None, headers)]
    return kinds[number % len(kinds)]


def _again_if_retriable(call: Callable[[], None]) -> None:
    while True:
        try:
            return call()
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
