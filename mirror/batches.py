"""Turns the batches from a mirror's source into batches that continue the target's log without a gap. Pure.

A mirror keeps the source's offsets. So offsets that have no batch at the source are filled with empty batches.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from penstock.backup.formats.backup_format import OffsetGap, empty_batches
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.batch import header_of, read, seal
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.payload import check_payload, record_batch_of
from penstock.v1 import record_pb2

RUN_BATCHES = 2_000
"""The most batches in one request. A node appends them all in one step of its event loop."""
BATCH_OVERHEAD_BYTES = 600
"""The memory that a batch takes besides its payload."""


@dataclass(slots=True)
class EpochRun:
    """Consecutive batches of one leader epoch of the source. They can be sent once the target has stored that epoch."""

    source_epoch: int
    batches: list[StoredBatch] = field(default_factory=list)
    size_bytes: int = 0


def runs_of(batches: Iterable[StoredBatch], offset: int) -> list[EpochRun]:
    """Return the runs of batches that continue a log which ends at `offset`. Raises InvalidBatchError.

    Only a gap before a batch is filled (rule 60 of docs/internals/replication-rules.md). It counts as a part of that
    batch's epoch.
    """
    runs: list[EpochRun] = []
    for batch in batches:
        epoch, base = batch.leader_epoch, batch.base_offset
        if not runs or runs[-1].source_epoch != epoch or len(runs[-1].batches) >= RUN_BATCHES:
            runs.append(EpochRun(epoch))
        if base > offset:
            _extend(runs[-1], _fillers(offset, base, batch.append_time_ms))
        _extend(runs[-1], (batch if base >= offset else without_records_below(batch, offset),))
        offset = batch.last_offset + 1
    return runs


def run_of_nothing(start: int, end: int, source_epoch: int) -> EpochRun:
    """Return empty batches for offsets that the source has deleted."""
    run = EpochRun(source_epoch)
    _extend(run, _fillers(start, end, 0))
    return run


def _extend(run: EpochRun, batches: Iterable[StoredBatch]) -> None:
    for batch in batches:
        run.batches.append(batch)
        run.size_bytes += len(batch.kafka_batch or batch.batch) + BATCH_OVERHEAD_BYTES


def _fillers(start: int, end: int, append_time_ms: int) -> Iterator[StoredBatch]:
    for batch in empty_batches(OffsetGap(start, end)):
        batch.append_time_ms = append_time_ms
        yield batch


def without_records_below(stored: StoredBatch, offset: int) -> StoredBatch:
    """Return the part of a batch from an offset on. Compaction, or a trim, may end inside a batch."""
    batch, shift = record_batch_of(stored.kafka_batch or stored.batch), offset - stored.base_offset
    kept = [record for record in read(batch) if record.offset_delta >= shift] if batch.record_count else []
    payload = EMPTY_PAYLOAD
    if kept:
        for record in kept:
            record.offset_delta -= shift
        latest_ms = batch.base_timestamp_ms + max(record.timestamp_delta_ms for record in kept)
        header = header_of(batch)._replace(record_count=len(kept), max_timestamp_ms=latest_ms)
        payload = seal(record_pb2.RecordSet(records=kept).SerializeToString(), header).SerializeToString()
    return StoredBatch(
        base_offset=offset,
        last_offset=stored.last_offset,
        append_time_ms=stored.append_time_ms,
        timestamp_type=stored.timestamp_type,
        batch=payload,
    )


def lacks_records(runs: Sequence[EpochRun]) -> bool:
    """Return whether any of the offsets has no record."""
    return any(
        check_payload(batch.kafka_batch or batch.batch).record_count <= batch.last_offset - batch.base_offset
        for run in runs
        for batch in run.batches
    )
