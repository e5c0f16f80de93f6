"""Appends the batches of a Produce request that have request ids: each at most once, and all in order (rule 25).

They have no sequence numbers that would keep a later one out after an earlier one was refused. So all are checked
first, and then appended without a wait in between, up to the first refusal.
"""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.partitions import AppendRequest, AppendResult, Partition
from penstock.node.requests.validation import Schemas, validate_batch
from penstock.node.services.records.repeats import check_repeat
from penstock.protocol.batch import (
    MAX_EPOCH,
    NO_PRODUCER,
    BatchHeader,
    InvalidBatchError,
    read,
    request_stamp,
    serialized_head,
)
from penstock.protocol.errors import REUSED_REQUEST_ID, PenstockError
from penstock.protocol.limits import MAX_COMPACTED_RECORDS_SIZE, MAX_REQUEST_ID, MAX_REQUEST_IDS
from penstock.protocol.payload import record_batch_of
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import producer_service_pb2 as pb

Outcomes = list[AppendResult | PenstockError]
"""The result of each batch. An error says that its id was used for other records."""


class RequestBatch(NamedTuple):
    """A serialized batch, and the id that makes it safe to repeat."""

    request_id: str
    payload: bytes


class RequestBatches(NamedTuple):
    """The batches of `PartitionBatch.requests`, and their producer if they have one."""

    batches: list[RequestBatch]
    producer_id: int | None
    producer_epoch: int

    def producer_ids(self) -> list[int]:
        """Return all producer ids whose state an append needs."""
        ids = [request_stamp(one.request_id).producer_id for one in self.batches]
        return ids if self.producer_id is None else [*ids, self.producer_id]


def read_request_batches(data: bytes) -> RequestBatches:
    """Parse `PartitionBatch.requests`. Raises INVALID_ARGUMENT."""
    try:
        message = twin.RequestBatches.FromString(data)
        found = message.batches
        if not 0 < len(found) <= MAX_REQUEST_IDS:
            text = f"requests has {len(found)} batches, but must have 1 to {MAX_REQUEST_IDS}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        batches = [RequestBatch(one.request_id.decode(), one.batch) for one in found[:]]
    except (DecodeError, UnicodeDecodeError) as error:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"requests cannot be read: {error}") from error
    if not all(0 < len(one.request_id) <= MAX_REQUEST_ID for one in batches):
        raise PenstockError(Reason.INVALID_ARGUMENT, f"a request_id must have 1 to {MAX_REQUEST_ID} characters")
    producer_id, producer_epoch = (
        message.producer_id if message.HasField("producer_id") else None,
        message.producer_epoch,
    )
    if (producer_id or 0) < 0 or not 0 <= producer_epoch <= MAX_EPOCH:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"there is no producer {producer_id} with epoch {producer_epoch}")
    return RequestBatches(batches, producer_id, producer_epoch)


def validated(batch: RequestBatch, topic: TopicInfo, now_ms: int, schemas: Schemas) -> BatchHeader:
    """Check a batch as `validate_batch` does. The error names its id, because all batches of the request get it."""
    try:
        return validate_batch(batch.payload, topic, now_ms, schemas)
    except PenstockError as error:
        raise PenstockError(error.reason, f"request_id {batch.request_id!r}: {error.message}", error.metadata) from None


def stamped(batches: Sequence[RequestBatch], headers: Sequence[BatchHeader]) -> list[tuple[BatchHeader, bytes]]:
    """Return header and payload of each checked batch, with the producer fields of its id. Raises PenstockError."""
    if any(header.producer_id != NO_PRODUCER for header in headers):
        raise PenstockError(Reason.INVALID_BATCH, "a batch with a request_id cannot have a producer_id")
    # The records of a repeat are read on the event loop.
    if (size := sum(header.records_size for header in headers)) > MAX_COMPACTED_RECORDS_SIZE:
        text = f"requests has {size} bytes of records before compression; the limit is {MAX_COMPACTED_RECORDS_SIZE}"
        raise PenstockError(Reason.RECORD_TOO_LARGE, text)
    result = []
    for (request_id, payload), plain in zip(batches, headers, strict=True):
        header, records = plain.stamped(request_stamp(request_id)), record_batch_of(payload).records
        result.append((header, serialized_head(header, records) + records))
    return result


async def append_in_order(partition: Partition, requests: RequestBatches, appends: Sequence[AppendRequest]) -> Outcomes:
    """Append the batches, and return when all are committed.

    Raises PenstockError. Its outcome is unknown if any batch may have been appended, and a repeat then finds that one.
    """
    futures: list[asyncio.Future[AppendResult | PenstockError]] = []
    end = partition.log_end_offset
    if requests.producer_id is not None:
        partition.fence_producer(requests.producer_id, requests.producer_epoch)
    try:
        for append in appends:
            future: asyncio.Future[AppendResult | PenstockError] = asyncio.get_running_loop().create_future()
            partition.append_batch(append, future.set_result)
            futures.append(future)
    except PenstockError as error:
        raise error if partition.log_end_offset == end else _unknown(error) from None
    await asyncio.wait(futures)  # unlike awaiting each, this cancels none of them
    outcomes: Outcomes = []
    for (request_id, _), append, future in zip(requests.batches, appends, futures, strict=True):
        result = future.result()
        if isinstance(result, PenstockError):
            raise _unknown(result)
        outcomes.append(await _compared(partition, request_id, append, result) if result.duplicate else result)
    return outcomes


async def _compared(
    partition: Partition, request_id: str, append: AppendRequest, result: AppendResult
) -> AppendResult | PenstockError:
    """Return the result of a duplicate, or the refusal if the log has other records for its id."""
    request = pb.PublishRequest(partition=partition.key.partition, request_id=request_id)
    try:
        records = list(read(record_batch_of(append.payload)))
        await check_repeat(partition, result.leader_epoch, append.header, request, records)
    except InvalidBatchError as error:
        return PenstockError(Reason.INVALID_BATCH, str(error))
    except PenstockError as error:
        if REUSED_REQUEST_ID not in error.metadata:
            raise _unknown(error) from None
        return error.with_traceback(None)
    return result


def _unknown(error: PenstockError) -> PenstockError:
    if error.reason is Reason.OUTCOME_UNKNOWN:
        return error
    return PenstockError(Reason.OUTCOME_UNKNOWN, f"some of the batches may have been appended; {error.message}")
