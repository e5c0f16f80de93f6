"""Appends batches for a chaos run's clients, only if the log ends at an expected offset, and records the results."""

from penstock.chaos.history import payload
from penstock.chaos.workload.process import Pending, Process
from penstock.client import (
    Delivery,
    ExpectedOffsetMismatchError,
    NewRecord,
    PenstockError,
    Producer,
    TopicPartition,
)


class Appending:
    """Appends batches one by one with one producer, and learns the ends of the logs."""

    def __init__(self, process: Process, producer: Producer, timeout_s: float) -> None:
        self.ends: dict[TopicPartition, int] = {}
        """The last known end of each log."""
        self._process = process
        self._producer = producer
        self._timeout_s = timeout_s

    async def append_records(self, partition: TopicPartition, count: int, expected: int | None) -> None:
        """Append `count` new values and record the result."""
        process = self._process
        values = [process.recorder.next_value() for _ in range(count)]
        topic, index = partition
        process.common.wrote(partition)
        pending = process.invoke("append", topic=topic, partition=index, values=values, expected=expected)
        records = [NewRecord(payload(value)) for value in values]
        try:
            deliveries = await self._producer.append(
                topic, index, records, expected_offset=expected, timeout=self._timeout_s
            )
        except PenstockError as error:
            self._learn_from(partition, error)
            process.refused(pending, error)
        else:
            self._record_success(pending, partition, deliveries, count)

    def _record_success(
        self, pending: Pending, partition: TopicPartition, deliveries: list[Delivery], count: int
    ) -> None:
        common = self._process.common
        base_offset = deliveries[0].offset if deliveries else 0
        expected = [(*partition, base_offset + step) for step in range(count)]
        if [(delivery.topic, delivery.partition, delivery.offset) for delivery in deliveries] != expected:
            common.fault(f"{pending.process}: {count} records appended to {partition} were delivered to {deliveries}")
            return
        self.ends[partition] = base_offset + count
        self._process.ok(pending, offset=base_offset)
        common.acknowledged(partition, base_offset + count - 1)

    def _learn_from(self, partition: TopicPartition, error: PenstockError) -> None:
        self.ends.pop(partition, None)
        if isinstance(error, ExpectedOffsetMismatchError) and "log_end_offset" in error.metadata:
            self.ends[partition] = int(error.metadata["log_end_offset"])
