"""Compares records that repeat a request_id with what the log has for that id (rule 25 of replication-rules.md).

The stamp of a batch stands for the id alone, so a duplicate batch may have other records than its original. With as
many records and the same keys, it is the same call: a caller that builds its request anew may put the time or its own
name into the values. The keys matter because a call that has more records in all may still have as many for this
partition. With fewer records, the values must be those of the original's first ones too. With more, the log has no
offsets for the rest. Of records that were deleted, only the number is known. Only repeats get here.
"""

from collections.abc import Iterator, Sequence

from penstock.node.partitions import Partition, PartitionReadRequest
from penstock.protocol.batch import BatchHeader
from penstock.protocol.errors import REUSED_REQUEST_ID, PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import LogBatch
from penstock.storage.batch_records import KafkaRecordContent, contents_of
from penstock.storage.producers import DuplicateBatch
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1 import record_pb2
from penstock.v1.common_pb2 import ISOLATION_READ_UNCOMMITTED

_Content = tuple[bytes | None, bytes | None]
"""The key and the value of a record."""


async def check_repeat(
    partition: Partition,
    leader_epoch: int,
    header: BatchHeader,
    request: pb.PublishRequest,
    records: Sequence[pb.PublishRecord | record_pb2.Record],
) -> None:
    """Check the records of a batch that the partition has acknowledged as a duplicate in this leader epoch.

    Raises INVALID_ARGUMENT if the log has others for the id, and a retriable error if it cannot be read now.
    """
    original = partition.original_of(header, leader_epoch)
    if original is None:
        raise _not_now(partition)
    span = range(original.base_offset, original.base_offset + len(records))
    compared = slice(1 if span.stop == original.last_offset + 1 else 2)  # the key, or the value too
    if span.stop > original.last_offset + 1:
        raise reused(partition, request.request_id, original, f"this call has {len(records)} for the partition")
    for at, content in await stored_records(partition, leader_epoch, span):
        if content[compared] != content_of(records[at - span.start])[compared]:
            raise reused(partition, request.request_id, original, f"this call has another record for offset {at}")


async def stored_records(partition: Partition, leader_epoch: int, span: range) -> list[tuple[int, _Content]]:
    """Return the offsets and contents of those committed records of a request id that the log still has."""
    found, offset = list[tuple[int, _Content]](), span.start
    while (offset := max(offset, partition.log_start_offset)) < span.stop:
        try:
            batches = await partition.read(PartitionReadRequest(offset, 1, ISOLATION_READ_UNCOMMITTED, leader_epoch))
        except PenstockError as error:
            if error.reason not in {Reason.OFFSET_BELOW_START, Reason.RECORDS_LOST}:
                raise
            break  # the records have just been deleted, or no replica has them any more
        if not batches:
            raise _not_now(partition)
        found += [(at, content) for at, content in _stored(batches[0]) if offset <= at < span.stop]
        offset = batches[0].last_offset + 1
    return found


def _stored(batch: LogBatch) -> Iterator[tuple[int, _Content]]:
    """Yield the records that compaction has left in a batch, with their offsets."""
    contents = contents_of(batch)
    for stored in () if contents is None else contents.survivors():
        record = stored.record
        yield (
            stored.offset,
            (record.key, record.value) if isinstance(record, KafkaRecordContent) else content_of(record),
        )


def content_of(record: pb.PublishRecord | record_pb2.Record) -> _Content:
    """Return a record's key and value, with None for an absent one."""
    return record.key if record.HasField("key") else None, record.value if record.HasField("value") else None


def reused(partition: Partition, request_id: str, original: DuplicateBatch, how: str) -> PenstockError:
    """Return the error for a call that has the request id of other records. `how` says what differs."""
    base, last = original
    text = (
        f"partition {partition.name}: request_id {request_id!r} was used for the records at offsets {base} to "
        f"{last}, but {how}. Repeat a call with the same records, and send other records with a new request_id"
    )
    place = {"partition": str(partition.key.partition), "base_offset": str(base), "last_offset": str(last)}
    return PenstockError(Reason.INVALID_ARGUMENT, text, {REUSED_REQUEST_ID: request_id, **place})


def _not_now(partition: Partition) -> PenstockError:
    text = f"partition {partition.name}: the records of this request_id cannot be read now; try again"
    return PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
