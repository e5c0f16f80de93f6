"""Writes and loads one partition of __offsets, the internal topic in which group coordinators keep their state."""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence

from penstock.node.coordinators.group.offsets.mirror_state import MirrorState, MirrorStateRecord
from penstock.node.coordinators.group.offsets.records import (
    InvalidOffsetsRecordError,
    OffsetCommitRecord,
    OffsetCommitValue,
    OffsetsRecord,
    StagedOffsetsRecord,
    StagedTransactionOffsets,
    decode,
    encode,
)
from penstock.node.coordinators.group.offsets.table import CommittedOffsetTable
from penstock.node.coordinators.internal_log.log import (
    CoordinatorBatchBuilder,
    CoordinatorLogWriter,
    Latest,
    load_latest,
)
from penstock.node.partitions import AppendRequest, Done, Partition
from penstock.node.process.threads import Work, in_thread
from penstock.protocol.batch import NO_PRODUCER, parse
from penstock.protocol.batch import read as read_records
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import GroupPartition
from penstock.storage import LogBatch
from penstock.v1 import record_pb2

LOG = logging.getLogger(__name__)


class OffsetsBatchBuilder(CoordinatorBatchBuilder[OffsetsRecord]):
    """A batch for __offsets that is being built, and a GroupOffsetsView of the table as it will be after it."""

    def __init__(self, table: CommittedOffsetTable) -> None:
        super().__init__()
        self._table = table
        self._commits: dict[tuple[str, GroupPartition], OffsetCommitValue | None] = {}
        self._staged: dict[tuple[str, int], StagedTransactionOffsets | None] = {}
        self._mirrors: dict[GroupPartition, MirrorState | None] = {}

    def encode_record(self, record: OffsetsRecord) -> tuple[bytes, bytes | None]:
        """Return key and value."""
        return encode(record)

    def on_record(self, record: OffsetsRecord) -> None:
        """Remember what this batch changes."""
        if isinstance(record, OffsetCommitRecord):
            self._commits[record.group_id, record.partition] = record.commit
        elif isinstance(record, StagedOffsetsRecord):
            self._staged[record.group_id, record.producer_id] = record.staged
        elif isinstance(record, MirrorStateRecord):
            self._mirrors[record.partition] = record.state

    def committed(self, group_id: str, partition: GroupPartition) -> OffsetCommitValue | None:
        """See GroupOffsetsView."""
        key = (group_id, partition)
        return self._commits[key] if key in self._commits else self._table.committed(group_id, partition)

    def staged(self, group_id: str, producer_id: int) -> StagedTransactionOffsets | None:
        """See GroupOffsetsView."""
        key = (group_id, producer_id)
        return self._staged[key] if key in self._staged else self._table.staged.of_producer(group_id, producer_id)

    def staged_partitions(self, group_id: str) -> set[GroupPartition]:
        """Return the partitions for which open transactions have staged (provisionally committed) offsets."""
        producers = {*self._table.staged.open_in(group_id), *(one for group, one in self._staged if group == group_id)}
        entries = (self.staged(group_id, producer_id) for producer_id in producers)
        return {partition for entry in entries if entry is not None for partition, _ in entry.offsets}

    def mirror_state(self, partition: GroupPartition) -> MirrorState | None:
        """Return the state of a mirrored partition, or None."""
        if partition in self._mirrors:
            return self._mirrors[partition]
        return self._table.mirrors.get(partition.topic_id, {}).get(partition.partition)


class OffsetsLogWriter(CoordinatorLogWriter[OffsetsRecord]):
    """The writer of one partition of __offsets."""

    def __init__(
        self,
        table: CommittedOffsetTable,
        append: Callable[[AppendRequest, Done], None],
        lost: Callable[[PenstockError], None],
    ) -> None:
        super().__init__(table, lambda: OffsetsBatchBuilder(table), append, lost)


class LeadershipProofWrite:
    """A write without effect, which only the present leader can commit: it shows that a coordinator still leads.

    A coordinator may have been replaced without knowing it. What it has read from its log may then be out of date.
    `outcome` is set once: None when the record is committed.
    """

    starts_batch = False

    def __init__(self, group_id: str) -> None:
        self._group_id = group_id
        self.outcome: asyncio.Future[PenstockError | None] = asyncio.get_running_loop().create_future()

    def build(self, offsets: object) -> Sequence[OffsetsRecord]:
        """Return a tombstone for a key that is never used."""
        del offsets
        return [StagedOffsetsRecord(self._group_id, NO_PRODUCER, None)]

    def on_result(self, error: PenstockError | None) -> bool:
        """Report the outcome. The write is not retried; a caller that needs the proof asks again."""
        if not self.outcome.done():
            self.outcome.set_result(error)
        return False


# ---- Reading a partition of __offsets: all of it when a new coordinator starts, or one batch.


async def load(partition: Partition, leader_epoch: int) -> CommittedOffsetTable:
    """Read all committed offsets. Raises NOT_LEADER or STALE_LEADER_EPOCH if the leadership ends."""
    return await in_thread(Work.LOAD, build_table, await load_latest(partition, leader_epoch))


def build_table(latest: Latest) -> CommittedOffsetTable:
    """Return the table for the last value of each key. Unreadable records are logged and skipped."""
    table = CommittedOffsetTable()
    for key, value in latest.items():
        try:
            record = decode(key, value)
        except InvalidOffsetsRecordError as error:
            _log_unreadable(f"with key {key.hex()}", error)
            continue
        if record is not None:
            table.apply(record)
    return table


def records_of(batch: LogBatch) -> Iterator[tuple[record_pb2.Record, OffsetsRecord]]:
    """Yield the records that this version knows. Unreadable records are logged and skipped: their CRC was correct."""
    if not batch.header.record_count:  # compaction left no record
        return
    _, message = parse(batch.payload)
    for record in read_records(message):
        try:
            decoded = decode(record.key, record.value if record.HasField("value") else None)
        except InvalidOffsetsRecordError as error:
            _log_unreadable(f"at offset {batch.base_offset + record.offset_delta}", error)
            continue
        if decoded is not None:
            yield record, decoded


def _log_unreadable(where: str, error: InvalidOffsetsRecordError) -> None:
    LOG.error("skipped an unreadable record of __offsets %s: %s", where, error)
