"""Collects a producer's records into batches, within a memory limit. It does no IO.

A "lane" is the queue of one partition's unsent batches. It has at most one open batch.

Invariants: the records of a partition keep their order. The memory in use never exceeds `buffer_bytes`. Only a batch of
one record may be larger than `batch_bytes`. A batch is due when its linger time is over or it is flushed. An open batch
is closed when it is full, or when it is due and can be sent; until then it still takes records.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import is_not_none, itemgetter
from typing import Any, NamedTuple

from penstock.client.errors import BufferFullError, InvalidRequestError, RecordTooLargeError, WrongTypeError
from penstock.client.records import Headers
from penstock.protocol.batch import NOT_STAMPED, BatchHeader
from penstock.protocol.compression import compress
from penstock.protocol.reasons import Reason
from penstock.protocol.record_set import (
    MAX_INT64,
    checked_content,
    checked_timestamp,
    encode_headers,
    encode_record_set,
    unrolled,
)
from penstock.v1 import record_pb2 as pb

RECORD_OVERHEAD = 26
"""The most bytes that a record needs on the wire, without its key, value and headers."""
RECORD_MEMORY = 128
"""Bytes of memory for each record, without its content: for its entry in the batch and for its delivery."""
BATCH_OVERHEAD = 128
"""The most bytes that a batch needs on the wire, without its records."""
MOST_REQUEST_IDS = 250
"""The most records with request ids in a batch. With the records between them, that is within MAX_REQUEST_IDS."""

type Waiter = Any
"""The receiver of a delivery: a future, a callback, or None. The accumulator only stores it."""


@dataclass(frozen=True, slots=True)
class AccumulatorLimits:
    """The limits of a RecordAccumulator."""

    batch_bytes: int
    buffer_bytes: int
    linger_ms: float
    delivery_timeout_ms: int
    compression: pb.Compression.ValueType
    transactional: bool = False
    """The batches belong to transactions."""


class EncodedBatch(NamedTuple):
    """The content of a closed batch. It gets its producer id and sequence number when it is sent."""

    header: BatchHeader
    records: bytes
    """The records, compressed as the header says."""


class RequestBatch(NamedTuple):
    """A part of a closed batch that the log stores as a batch of its own, under a request id."""

    request_id: str
    records: slice
    sealed: EncodedBatch


class PendingBatch:
    """A batch of one partition. Its records are in `values`, `keys` and `headers`.

    Once it is closed, they are in `sealed`, or in `requests` if any of them has a request id.
    """

    __slots__ = (
        "bytes_left",
        "created_ms",
        "deadline_ms",
        "due",
        "full_bytes",
        "header_bytes",
        "headers",
        "keys",
        "lane",
        "memory",
        "output_runs",
        "outputs",
        "request_ids",
        "requests",
        "sealed",
        "stamp_runs",
        "timestamp_ms",
        "values",
        "waiters",
    )

    def __init__(
        self,
        memory: RecordAccumulator,
        lane: PartitionBatchQueue,
        created_ms: float,
        deadline_ms: int,
        timestamp_ms: int,
    ) -> None:
        self.memory = memory
        self.lane = lane
        self.created_ms = created_ms
        self.deadline_ms = deadline_ms
        self.sealed: EncodedBatch
        """Set when the batch is closed."""
        self.request_ids: dict[int, str] = {}
        """The request ids of the application, by the record's index."""
        self.requests: Sequence[RequestBatch] = ()
        self.full_bytes = self.bytes_left = lane.full_bytes
        """The batch is full at `full_bytes`. `bytes_left` is the rest of that; negative for one large record."""
        self.due = False
        self.values: list[bytes | None] = []
        self.keys: list[bytes | None] | None = None
        """None as long as no record has a key."""
        self.headers: dict[int, bytes] = {}
        """Serialized headers by the record's index, for records that have headers."""
        self.header_bytes = 0
        """The share of the headers in `size`."""
        self.timestamp_ms = timestamp_ms
        """The timestamp of the last record."""
        self.stamp_runs = [(0, timestamp_ms)]
        """Runs of equal timestamps: the index of the first record, and the timestamp."""
        self.waiters: list[Waiter] = []
        """For each record, in order: the future or callback that gets its result, or None."""
        self.outputs: Any = None
        """The Outputs to which the last record belongs. The ledger sets it."""
        self.output_runs: list[tuple[int, Any]] = []
        """Runs of records that belong to the same Outputs: the index of the first record, and the Outputs."""

    def add(self, key: bytes | None, value: bytes | None, headers: Headers, timestamp_ms: int, waiter: object) -> bool:
        """Add a record if it fits and needs no further checks, as all its fields are plain. Return whether it did.

        Raises InvalidRequestError for invalid headers, and then changes nothing.
        """
        keys, memory = self.keys, self.memory
        if type(value) is not bytes or type(timestamp_ms) is not int:
            return False
        size = RECORD_OVERHEAD + len(value)
        if key is not None:
            if type(key) is not bytes or keys is None:
                return False
            size += len(key)
        if headers:
            encoded = _encoded_headers(headers)
            size += len(encoded)
        used = memory.used_bytes + size + RECORD_MEMORY
        if size > self.bytes_left or used > memory.buffer_bytes:
            return False
        if timestamp_ms != self.timestamp_ms:
            if timestamp_ms < 0 or timestamp_ms > MAX_INT64 or self.stamp_runs[0][1] < 0:  # a difference may overflow
                return False
            self.timestamp_ms = timestamp_ms
            self.stamp_runs.append((len(self.waiters), timestamp_ms))
        if headers:
            self.headers[len(self.waiters)] = encoded
            self.header_bytes += len(encoded)
        if keys is not None:
            keys.append(key)
        self.values.append(value)
        self.waiters.append(waiter)
        self.bytes_left -= size
        memory.used_bytes = used
        return True

    @property
    def record_count(self) -> int:
        """The number of records."""
        return len(self.waiters)

    @property
    def has_waiters(self) -> bool:
        """Whether at least one waiter is not None."""
        return any(map(is_not_none, self.waiters))

    @property
    def size(self) -> int:
        """The most bytes that the records need."""
        return self.full_bytes - self.bytes_left

    @property
    def memory_bytes(self) -> int:
        """The batch's share of the buffer's memory."""
        return self.full_bytes - self.bytes_left + len(self.waiters) * RECORD_MEMORY

    @property
    def stamps(self) -> list[int]:
        """The timestamps of the records, in order."""
        return unrolled(self.stamp_runs, len(self.waiters))

    @property
    def outputs_by_record(self) -> list[Any]:
        """The Outputs of the records, in order. None for a first record whose `send` a signal handler has ended."""
        return unrolled([(0, None), *self.output_runs], len(self.waiters))


class PartitionBatchQueue:
    """A lane: the unsent batches of one partition. It has the closed ones, in order, and at most one open batch."""

    def __init__(self, topic_id: bytes, topic: str, partition: int) -> None:
        self.topic_id = topic_id
        self.topic = topic
        self.partition = partition
        self.full_bytes = 0
        """A batch is full at this size. RecordAccumulator.fit sets it."""
        self.max_record_bytes = 0
        self.open: PendingBatch | None = None
        self.closed: deque[PendingBatch] = deque()


class RecordAccumulator:
    """The producer's buffer, which collects records into batches. It reads `monotonic_ms` once for each batch."""

    def __init__(
        self, limits: AccumulatorLimits, monotonic_ms: Callable[[], int], unique: Callable[[], str] = str
    ) -> None:
        """`unique` returns an unused request id. Only batches with request ids need it."""
        self._unique = unique
        self.limits = limits
        self.used_bytes = 0
        self.lingering: dict[PartitionBatchQueue, None] = {}
        """Lanes whose open batch is not due yet, with the oldest batch first."""
        self.live: dict[PendingBatch, None] = {}
        """Batches that are not released yet, the oldest first."""
        self._monotonic_ms = monotonic_ms
        self.delivery_now_ms: Callable[[], int] | None = None
        """The clock of the batches' deadlines, if that is another one than `monotonic_ms`."""
        self.buffer_bytes = limits.buffer_bytes

    def fit(self, lane: PartitionBatchQueue, max_batch_bytes: int) -> None:
        """Set a lane's limits. `max_batch_bytes` is the topic's limit for a serialized batch."""
        max_records_bytes = max_batch_bytes - BATCH_OVERHEAD
        lane.max_record_bytes = min(max_records_bytes, self.buffer_bytes - RECORD_MEMORY)
        lane.full_bytes = min(self.limits.batch_bytes, max_records_bytes)
        if lane.open is not None:
            lane.open.bytes_left += lane.full_bytes - lane.open.full_bytes
            lane.open.full_bytes = lane.full_bytes

    def append_record(  # noqa: PLR0913 - the fields of a record
        self,
        lane: PartitionBatchQueue,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        timestamp_ms: int,
        waiter: Waiter,
        *,
        request_id: str | None = None,
    ) -> bool:
        """Add a record to its lane. Return True if this began a new batch.

        Raises BufferFullError, RecordTooLargeError or InvalidRequestError, and then changes nothing.
        """
        batch = lane.open
        if batch is not None and request_id is None and batch.add(key, value, headers, timestamp_ms, waiter):
            return False
        size = RECORD_OVERHEAD if value is None else RECORD_OVERHEAD + len(value)
        if key is not None:
            size += len(key)
        encoded_headers = _encoded_headers(headers) if headers else b""
        size += len(encoded_headers)
        if request_id is not None:
            size += BATCH_OVERHEAD + 4 * len(request_id)
        used = self.used_bytes + size + RECORD_MEMORY
        if used > self.buffer_bytes or size > lane.max_record_bytes:
            self._refuse(lane, size, "the record" if request_id is None else f"the record {request_id!r}")
        batch, key, value = self._prepare(lane, key, value, timestamp_ms, size)
        begun = not batch.waiters
        if encoded_headers:
            batch.headers[len(batch.waiters)] = encoded_headers
        if batch.keys is not None:
            batch.keys.append(key)
        batch.values.append(value)
        batch.waiters.append(waiter)
        batch.bytes_left -= size
        batch.header_bytes += len(encoded_headers)
        self.used_bytes = used
        if request_id is not None:
            batch.request_ids[len(batch.waiters) - 1] = request_id
            if len(batch.request_ids) == MOST_REQUEST_IDS:
                self.close(lane)
        return begun

    def extend(self, lane: PartitionBatchQueue, values: Sequence[bytes], start: int) -> int:
        """Add the values from `start` on to the open batch while it is not full. Return how many were added.

        Stops before a value that needs the checks of `append_record`. The records have no key, headers or waiter, and
        the timestamp of the last record before them.
        """
        batch = lane.open
        if batch is None:
            return 0
        bytes_left, free = batch.bytes_left, self.buffer_bytes - self.used_bytes
        end = start
        for value in values[start : start + bytes_left // RECORD_OVERHEAD]:
            if type(value) is not bytes:
                break
            size = RECORD_OVERHEAD + len(value)
            if size > bytes_left or size + RECORD_MEMORY > free:
                break
            bytes_left -= size
            free -= size + RECORD_MEMORY
            end += 1
        count = end - start
        batch.values.extend(values[start:end])
        batch.waiters.extend([None] * count)
        if batch.keys is not None:
            batch.keys.extend([None] * count)
        batch.bytes_left, self.used_bytes = bytes_left, self.buffer_bytes - free
        return count

    def _prepare(
        self, lane: PartitionBatchQueue, key: bytes | None, value: bytes | None, timestamp_ms: int, size: int
    ) -> tuple[PendingBatch, bytes | None, bytes | None]:
        """Validate a record that `PendingBatch.add` did not take. Return its batch, its key and its value."""
        batch = lane.open
        if batch is not None and size > batch.bytes_left:
            batch = None
        try:
            key, value = checked_content(key), checked_content(value)
            timestamp_ms = checked_timestamp(timestamp_ms, None if batch is None else batch.stamp_runs[0][1])
        except (TypeError, ValueError) as error:
            raise _invalid(error) from error
        if batch is None:
            batch = self._roll(lane, timestamp_ms)
        elif timestamp_ms != batch.timestamp_ms:
            batch.timestamp_ms = timestamp_ms
            batch.stamp_runs.append((len(batch.waiters), timestamp_ms))
        if key is not None and batch.keys is None:
            batch.keys = [None] * len(batch.waiters)
        return batch, key, value

    def close(self, lane: PartitionBatchQueue) -> None:
        """Close the lane's open batch, if there is one."""
        batch = lane.open
        if batch is None:
            return
        lane.open = None
        self.lingering.pop(lane, None)
        if batch.request_ids:
            batch.requests = self._split(batch)
        else:
            batch.sealed = self._encode(batch.values, batch.keys, batch.headers, batch.stamp_runs)
        batch.values, batch.keys, batch.headers = [], None, {}  # frees their memory now
        lane.closed.append(batch)

    def _split(self, batch: PendingBatch) -> list[RequestBatch]:
        """Encode each record that has a request id alone. Each run of other records gets a new id, for its retries."""
        ids, stamps, requests = batch.request_ids, batch.stamps, []
        for start, end in pairwise(sorted({0, *ids, *(index + 1 for index in ids), batch.record_count})):
            part = slice(start, end)
            headers = {index - start: batch.headers[index] for index in range(start, end) if index in batch.headers}
            runs, keys = list(enumerate(stamps[part])), batch.keys and batch.keys[part]
            sealed = self._encode(batch.values[part], keys, headers, runs)
            requests.append(RequestBatch(ids.get(start) or self._unique(), part, sealed))
        return requests

    def _encode(
        self,
        values: Sequence[bytes | None],
        keys: Sequence[bytes | None] | None,
        headers: Mapping[int, bytes],
        stamp_runs: list[tuple[int, int]],
    ) -> EncodedBatch:
        record_set = encode_record_set(values, keys, headers, stamp_runs)
        header = BatchHeader(
            self.limits.compression,
            len(values),
            len(record_set),
            stamp_runs[0][1],
            max(map(itemgetter(1), stamp_runs)),
            *NOT_STAMPED,
            transactional=self.limits.transactional,
            control=False,
        )
        return EncodedBatch(header, compress(record_set, header.compression))

    def take_due(self, now_ms: float) -> list[PartitionBatchQueue]:
        """Mark the open batches whose linger time is over as due. Return their lanes."""
        due = []
        for lane in list(self.lingering):
            if lane.open is None or lane.open.created_ms + self.limits.linger_ms > now_ms:
                break
            lane.open.due = True
            del self.lingering[lane]
            due.append(lane)
        return due

    def next_due_ms(self) -> float | None:
        """Return when the next open batch becomes due."""
        for lane in self.lingering:
            if lane.open is not None:
                return lane.open.created_ms + self.limits.linger_ms
        return None

    def flush(self, lanes: Iterable[PartitionBatchQueue]) -> None:
        """Mark the open batches of these lanes as due."""
        for lane in lanes:
            if lane.open is not None:
                lane.open.due = True
                self.lingering.pop(lane, None)

    def release(self, batch: PendingBatch) -> None:
        """Release the memory of a batch that was acknowledged or has failed."""
        if batch in self.live:
            del self.live[batch]
            self.used_bytes -= batch.memory_bytes

    def has_capacity(self) -> bool:
        """Return whether a quarter of the memory is free. This margin keeps senders from waiting at each record."""
        return self.used_bytes <= self.limits.buffer_bytes * 3 // 4

    def _roll(self, lane: PartitionBatchQueue, timestamp_ms: int) -> PendingBatch:
        """Close the lane's open batch, and begin a new one."""
        self.close(lane)
        now_ms = self._monotonic_ms()
        begun_ms = now_ms if self.delivery_now_ms is None else self.delivery_now_ms()
        batch = PendingBatch(self, lane, now_ms, begun_ms + self.limits.delivery_timeout_ms, timestamp_ms)
        lane.open = batch
        self.lingering[lane] = None
        self.live[batch] = None
        return batch

    def _refuse(self, lane: PartitionBatchQueue, size: int, what: str) -> None:
        if size > lane.max_record_bytes:
            limit = lane.max_record_bytes
            raise RecordTooLargeError(
                Reason.RECORD_TOO_LARGE,
                f"{what} has {size} bytes, above the limit of {limit} bytes for topic {lane.topic!r} or the buffer",
                {"topic": lane.topic, "size": str(size), "limit": str(limit)},
            )
        raise BufferFullError(
            Reason.OVERLOADED,
            f"{self.used_bytes} of {self.buffer_bytes} bytes are in use, and the record needs {size}",
        )


def _encoded_headers(headers: Headers) -> bytes:
    """Serialize the headers of a record. Raises InvalidRequestError."""
    try:
        len(headers)  # fails for an iterator, which would be empty at the record's next attempt
        return encode_headers(headers)
    except (TypeError, ValueError) as error:
        raise _invalid(error) from error


def _invalid(error: TypeError | ValueError) -> InvalidRequestError:
    kind = WrongTypeError if isinstance(error, TypeError) else InvalidRequestError
    return kind(Reason.INVALID_ARGUMENT, f"invalid record: {error}")
