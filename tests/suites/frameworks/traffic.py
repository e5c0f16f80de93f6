"""Writes the same records to the inputs of all programs at a steady rate, and notes when their copies come out."""

import threading
import time
from collections.abc import Sequence

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from tests.suites.frameworks.catalogue import PARTITIONS, Program
from tests.suites.frameworks.observations import number_of

EVERY_S = 0.5
"""The time between two records. It is long, since all programs and three nodes must fit on two cores."""
_READ_S = 0.1
_READ_RECORDS = 1_000
_EAGER = {
    "log_level": 0,
    "reconnect.backoff.max.ms": 500,
    "retry.backoff.max.ms": 500,
    "topic.metadata.refresh.interval.ms": 1000,
}
"""These clients' own pauses would count as those of the programs."""


class Traffic:
    """A thread that writes and reads, while the block of `with` runs."""

    def __init__(self, bootstrap: str, programs: Sequence[Program]) -> None:
        settings = {"bootstrap.servers": bootstrap, **_EAGER}
        self._programs = {f"{program}-out": program for program in programs}
        self._producer = Producer({**settings, "enable.idempotence": True})
        self._consumer = Consumer({**settings, "group.id": "suite", "enable.auto.commit": False})
        self._lock = threading.Lock()
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._numbers: dict[Program, set[int]] = {program: set() for program in programs}
        self.written: list[float] = []
        """The time of each record."""
        self.output: dict[Program, list[tuple[str, float]]] = {program: [] for program in programs}
        """Each committed value, with the time at which it could be read."""

    def __enter__(self) -> Traffic:
        outputs = [TopicPartition(topic, n, OFFSET_BEGINNING) for topic in self._programs for n in range(PARTITIONS)]
        self._consumer.assign(outputs)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()
        self._producer.purge()
        self._consumer.close()

    def write(self, *, slow: bool = False) -> None:
        """Write the next record, without waiting."""
        with self._lock:
            number = len(self.written)
            partition, value = number % PARTITIONS, f"{number} slow" if slow else str(number)
            for program in self._programs.values():
                self._producer.produce(f"{program}-in", value, str(partition), partition)
            self.written.append(time.monotonic())

    def has_copied(self, program: Program, numbers: range) -> bool:
        """Whether all these records have come out. Raises RuntimeError if the thread has failed."""
        if not self._thread.is_alive():
            raise RuntimeError("the suite's own clients have failed")
        return self._numbers[program].issuperset(numbers)

    def _run(self) -> None:
        due = time.monotonic()
        while not self._is_over.is_set():
            if time.monotonic() >= due:
                self.write()
                due += EVERY_S
            self._producer.poll(0)
            for record in self._consumer.consume(_READ_RECORDS, _READ_S):
                if not record.error():
                    program, value = self._programs[record.topic()], record.value().decode()
                    self.output[program].append((value, time.monotonic()))
                    self._numbers[program].add(number_of(value))
