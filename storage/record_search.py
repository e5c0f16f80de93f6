"""Which records of a batch a search finds: not those of markers, and on request not those of aborted transactions."""

from collections.abc import Iterator

from penstock.protocol.batch import InvalidBatchError
from penstock.protocol.payload import check_payload, times_of
from penstock.storage.layout import damaged
from penstock.storage.snapshots import Snapshot
from penstock.storage.types import APPEND_TIME, LogBatch, PartitionKey


def has_records(snapshot: Snapshot, batch: LogBatch, *, committed: bool) -> bool:
    """Whether consumers get records of the batch. `committed`: those of aborted transactions do not count."""
    header = batch.header
    if header.control or not header.record_count:
        return False
    if not (committed and header.transactional):
        return True
    return not snapshot.is_aborted(header.producer_id, batch.base_offset)


def record_at_or_after(key: PartitionKey, batch: LogBatch, timestamp_ms: int, log_start: int) -> tuple[int, int] | None:
    """Return offset and timestamp of the first record at or after a time, from the log start on."""
    for offset, timestamp in records_of(key, batch):
        if timestamp >= timestamp_ms and offset >= log_start:
            return offset, timestamp
    return None


def records_of(key: PartitionKey, batch: LogBatch) -> Iterator[tuple[int, int]]:
    """Yield offset and timestamp of each record of a batch. Raises DamagedStoreError.

    A client may have sent records that cannot be read. Then each offset gets the batch's latest timestamp.
    """
    appended = batch.timestamp_type == APPEND_TIME
    try:
        check_payload(batch.payload)
    except InvalidBatchError as error:
        raise damaged(f"the batch at offset {batch.base_offset} of partition {key}: {error}") from error
    try:
        records = list(times_of(batch.payload))
    except InvalidBatchError:
        yield from ((offset, batch.max_time_ms) for offset in range(batch.base_offset, batch.last_offset + 1))
        return
    for offset_delta, timestamp in records:
        yield batch.base_offset + offset_delta, batch.append_time_ms if appended else timestamp
