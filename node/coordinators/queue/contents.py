"""Splits stored batches, in Kafka's format or Penstock's, into the records that a queue delivers as jobs. Pure."""

import hashlib
from collections.abc import Iterator
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.node.coordinators.queue.messages import Headers
from penstock.protocol.batch import NO_TIMESTAMP, InvalidBatchError
from penstock.protocol.columns import read_columns
from penstock.protocol.due_times import due_ms_of
from penstock.protocol.kafka_batch import header_of_kafka, is_kafka
from penstock.protocol.kafka_records import decode_some, text_headers_of
from penstock.protocol.limits import MAX_JOB_BYTES, MAX_RECORDS_SIZE, NOT_BEFORE_HEADER
from penstock.protocol.payload import kafka_data, record_set_data
from penstock.protocol.transcoding import PIECE_RECORDS, record_set_pieces
from penstock.protocol.tuples import new
from penstock.v1 import record_pb2
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND

OVERHEAD_BYTES = 100
"""Counted for each record, and for each header: about what it takes in an answer besides its content."""
_SHOWN_BYTES = 64
"""So much of an invalid header is quoted."""
_TRUSTED_BYTES = 32 * 1024
"""A larger batch is split in pieces even if it claims few records: it may hold millions of empty ones."""
_INT64 = range(-(2**63), 2**63)

type _Row = tuple[int, int, bytes | None, bytes | None, Headers]
"""Offset delta, timestamp delta, key, value, headers."""


class JobContent(NamedTuple):
    """A record that was read for a queue."""

    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: Headers
    leader_epoch: int
    size: int  # approximate bytes in an answer, with OVERHEAD_BYTES
    append_time_ms: int
    due_ms: int = 0
    """When the job is due, 0 if it has no delay, or INVALID_DUE_MS."""
    problem: str = ""
    """Why the record cannot be delivered, if so. It then has no key, value or headers."""


def key_hash(key: bytes | None) -> int:
    """Return a 64-bit hash of a key, or 0 for no key. Stored data depends on it, so it must never change."""
    # A key never gets the hash 0.
    return 0 if key is None else int.from_bytes(hashlib.blake2b(key, digest_size=8).digest()) or 1


class BatchSplitter:
    """Turns a stored batch into job contents, in two steps: `decompress`, `pieces`. Both raise InvalidBatchError."""

    def __init__(self, batch: StoredBatch) -> None:
        self._batch = batch
        self._payload = batch.batch
        self._record_batch: record_pb2.RecordBatch | None = None
        if is_kafka(self._payload):
            header = header_of_kafka(self._payload)
            self._count, self._base_ms = header.record_count, header.base_timestamp_ms
            return
        try:
            parsed = self._record_batch = record_pb2.RecordBatch.FromString(self._payload)
        except DecodeError as error:
            raise InvalidBatchError(f"not a RecordBatch: {error}") from error
        self._count, self._base_ms = parsed.record_count, parsed.base_timestamp_ms

    def decompress(self, limit: int = MAX_RECORDS_SIZE) -> bytes:
        """Return the records' bytes, at most `limit`. It may run in another thread."""
        parsed = self._record_batch
        return kafka_data(self._payload, limit) if parsed is None else record_set_data(parsed, limit)

    def pieces(self, data: bytes, first_offset: int) -> Iterator[list[JobContent]]:
        """Yield the records from this offset on, in pieces that take some milliseconds at most."""
        base, span, previous_delta = self._batch.base_offset, self._batch.last_offset - self._batch.base_offset, -1
        for rows in self._kafka_rows(data) if self._record_batch is None else self._record_set_rows(data):
            for row in rows:  # offset deltas are checked here: the leader stored the records without reading them
                if not previous_delta < row[0] <= span:
                    raise InvalidBatchError(f"a record of the batch has offset delta {row[0]} after {previous_delta}")
                previous_delta = row[0]
            yield self._contents([row for row in rows if base + row[0] >= first_offset])

    def _kafka_rows(self, data: bytes) -> Iterator[list[_Row]]:
        position = 0
        for done in range(0, self._count, PIECE_RECORDS):
            count = min(PIECE_RECORDS, self._count - done)
            (deltas, time_deltas, keys, values, encoded), position = decode_some(data, position, count)
            headers: list[Headers] = [()] * count
            for number, raw_headers in encoded.items():
                headers[number] = text_headers_of(raw_headers)
            yield list(zip(deltas, time_deltas, keys, values, headers, strict=True))
        if position != len(data):
            raise InvalidBatchError(f"{self._count} records have {position} bytes, but the batch has {len(data)}")

    def _record_set_rows(self, data: bytes) -> Iterator[list[_Row]]:
        # `record_set_pieces` splits only if it is told of more than PIECE_RECORDS records.
        assumed_count = self._count if len(data) <= _TRUSTED_BYTES else max(self._count, PIECE_RECORDS + 1)
        for piece, _ in record_set_pieces(data, assumed_count):
            yield _rows_of(piece)

    def _contents(self, rows: list[_Row]) -> list[JobContent]:
        batch, base_ms, contents = self._batch, self._base_ms, []
        base, epoch, appended_ms = batch.base_offset, batch.leader_epoch, batch.append_time_ms
        uses_append_time = batch.timestamp_type == TIMESTAMP_TYPE_APPEND
        for delta, time_delta, key, value, headers in rows:
            size, due_ms = OVERHEAD_BYTES + (len(key) if key else 0) + (len(value) if value else 0), 0
            if headers:
                size += sum(OVERHEAD_BYTES + len(name) + len(content or b"") for name, content in headers)
                due_ms = due_ms_of(headers, appended_ms)
            time_ms = appended_ms if uses_append_time else base_ms + time_delta
            if time_ms not in _INT64:
                time_ms = NO_TIMESTAMP
            if size > MAX_JOB_BYTES:
                text = f"the record has {size} bytes, the limit for a job is {MAX_JOB_BYTES}"
                contents.append(without_content(batch, base + delta, text))
            else:
                row = base + delta, time_ms, key, value, headers, epoch, size, appended_ms, due_ms, ""
                contents.append(new(JobContent, row))
        return contents


def without_content(batch: StoredBatch, offset: int, problem: str) -> JobContent:
    """Return a placeholder for a record, or for the rest of a batch, that cannot be delivered."""
    epoch, appended_ms = batch.leader_epoch, batch.append_time_ms
    return JobContent(offset, NO_TIMESTAMP, None, None, (), epoch, OVERHEAD_BYTES, appended_ms, 0, problem)


def _rows_of(piece: bytes) -> list[_Row]:
    return list(zip(*read_columns(piece), strict=True))


def invalid_delay_of(content: JobContent) -> str:
    """Return the reason for the dead letter of a job that is due at INVALID_DUE_MS."""
    value = (dict(content.headers).get(NOT_BEFORE_HEADER) or b"")[:_SHOWN_BYTES].decode(errors="replace")
    text = f"its header {NOT_BEFORE_HEADER} is {value!r}, not a time in milliseconds since 1970"
    return f"{text}. A retry runs the job at once"
