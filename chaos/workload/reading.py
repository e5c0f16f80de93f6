"""Records a consumer's polls in the history of a chaos run, and keeps its positions.

Invariant: the `from` of a read is the `to` of the partition's previous one, or the position of an `assign` since. After
an error, reading continues at the last recorded position, since it is not known what the failed poll returned.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from penstock.chaos.history import value_of
from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import Process
from penstock.client import (
    Consumer,
    LogDamagedError,
    LogDivergedError,
    PenstockError,
    Record,
    TopicPartition,
)
from penstock.client.records import Isolation
from penstock.protocol.reasons import Reason

REQUEST_TIMEOUT_MS = 5_000


def is_anomaly(error: PenstockError, *, drops: bool = False) -> bool:
    """Whether this error means that data is lost or damaged, which never happens in a correct cluster.

    An offset above the end does not count: a new consumer may ask a replaced leader that does not know of its
    replacement yet. If records are really lost, the ends of the logs and the final reading show it. `drops` means that
    the oldest records may be deleted.
    """
    if isinstance(error, LogDamagedError | LogDivergedError):
        return True
    return error.reason is Reason.OFFSET_BELOW_START and not drops


class Reading:
    """Records polls and keeps positions. Several consumers can use it one after the other."""

    def __init__(self, process: Process, isolation: Isolation, *, final: bool = False, drops: bool = False) -> None:
        self.isolation: Isolation = isolation
        self.positions: dict[TopicPartition, int] = {}
        self._process = process
        self._drops = drops
        self._marks: dict[str, Any] = {"isolation": isolation, **({"final": True} if final else {})}

    def consumer(self, access: Access, rack: str | None = None) -> Consumer:
        """Create a consumer. Without a rack it reads from the leaders."""
        return Consumer(
            access.bootstrap,
            isolation=self.isolation,
            request_timeout_ms=REQUEST_TIMEOUT_MS,
            credentials=access.credentials,
            address_map=access.address_map,
            rack=rack,
        )

    def begin(self, positions: Mapping[TopicPartition, int]) -> None:
        """Record that the client chose to read from these positions."""
        for (topic, partition), position in positions.items():
            self._process.recorder.read(
                self._process.name,
                "assign",
                self._process.recorder.now(),
                topic=topic,
                partition=partition,
                position=position,
            )
        self.positions.update(positions)

    async def resume(self, consumer: Consumer) -> None:
        """Set a consumer to the last recorded positions. Raises PenstockError."""
        await consumer.assign(self.positions)

    async def poll(self, consumer: Consumer, most_records: int, timeout_s: float) -> int:
        """Poll, record the result and return the number of records. Raises PenstockError, after recording anomalies."""
        began = self._process.recorder.now()
        try:
            records = await consumer.poll(most_records, timeout_s)
        except PenstockError as error:
            if is_anomaly(error, drops=self._drops):
                self.note_failure(error)
            raise
        reads = self._reads(consumer, records)
        if reads:
            self._process.recorder.read(self._process.name, "poll", began, reads=reads, **self._marks)
        self._process.progress.read += len(records)
        return len(records)

    def _reads(self, consumer: Consumer, records: Iterable[Record]) -> list[dict[str, Any]]:
        rows_by_partition: dict[TopicPartition, list[tuple[int, int, int]]] = {}
        for topic, index, offset, _, _, value, headers, leader_epoch in records:
            rows = rows_by_partition.setdefault(TopicPartition(topic, index), [])
            rows.append((offset, value_of(value, headers), leader_epoch))
        reads = []
        for partition, before in self.positions.items():
            after = consumer.position(partition)
            if after != before or partition in rows_by_partition:
                rows = rows_by_partition.get(partition, [])
                partition_fields = {"topic": partition.topic, "partition": partition.partition}
                reads.append({**partition_fields, "from": before, "to": after, "records": rows})
                self.positions[partition] = after
        return reads

    def note_failure(self, error: PenstockError) -> None:
        """Record an error that never happens in a correct cluster."""
        self._process.recorder.failed_read(
            self._process.name, "poll", error=type(error).__name__, message=str(error), **self._marks
        )
