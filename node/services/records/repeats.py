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
    offset, end = original.base_offset, original.base_offset + len(records)
    compared = slice(1 if end == original.last_offset + 1 else 2)  # the key, or the value too
    if end > original.last_offset + 1:
        raise _reused(partition, request, original, f"this call has {len(records)} for the partition")
    while (offset := max(offset, partition.log_start_offset)) < end:
        try:
            batches = await partition.read(PartitionReadRequest(offset, 1, ISOLATION_READ_UNCOMMITTED, leader_epoch))
        except PenstockError as error:
            if error.reason not in {Reason.OFFSET_BELOW_START, Reason.RECORDS_LOST}:
                raise
            return  # the records have just been deleted, or no replica has them any more
        if not batches:
            raise _not_now(partition)
        for at, content in _stored(batches[0]):
            if offset <= at < end and content[compared] != _content(records[at - original.base_offset])[compared]:
                raise _reused(partition, request, original, f"this call has another record for offset {at}")
        offset = batches[0].last_offset + 1


def _stored(batch: LogBatch) -> Iterator[tuple[int, _Content]]:
    """Yield the records that compaction has left in a batch, with their offsets."""
    contents = contents_of(batch)
    for stored in () if contents is None else contents.survivors():
        record = stored.record
        yield stored.offset, (record.key, record.value) if isinstance(record, KafkaRecordContent) else _content(record)


def _content(record: pb.PublishRecord | record_pb2.Record) -> _Content:
    return record.key if record.HasField("key") else None, record.value if record.HasField("value") else None


def _reused(partition: Partition, request: pb.PublishRequest, original: DuplicateBatch, how: str) -> PenstockError:
    base, last = original
    text = (
        f"partition {partition.name}: request_id {request.request_id!r} was used for the records at offsets {base} to "
        f"{last}, but {how}. Repeat a call with the same records, and send other records with a new request_id"
    )
    place = {"partition": str(request.partition), "base_offset": str(base), "last_offset": str(last)}
    return PenstockError(Reason.INVALID_ARGUMENT, text, {REUSED_REQUEST_ID: request.request_id, **place})


def _not_now(partition: Partition) -> PenstockError:
    text = f"partition {partition.name}: the records of this request_id cannot be read now; try again"
    return PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
