"""Finds the records of a task's batches that match its filter, and copies what the console shows or saves of them."""

import time
from collections.abc import Callable, Iterator
from itertools import chain, filterfalse, islice

from penstock.client.records import Record
from penstock.client.text.formatters import CSV_HEAD, csv_formatter, in_text, json_formatter
from penstock.client.text.lines import BytesEncoding
from penstock.internal.v1 import console_records_pb2 as pb
from penstock.internal.v1 import data_pb2
from penstock.node.console.records.matching import RecordMatcher
from penstock.node.console.records.paging import MAX_PAGE_BYTES
from penstock.node.console.records.worker.schemas import TaskSchemas, has_schema_id
from penstock.node.console.records.worker_limits import SCAN_S
from penstock.protocol.batch import InvalidBatchError, crc_of, header_of, read
from penstock.protocol.columns import MIN_MERGED_RECORDS, HeaderColumns, read_columns
from penstock.protocol.errors import PenstockError
from penstock.protocol.payload import record_set_data
from penstock.protocol.reasons import Reason
from penstock.protocol.wire_format import read_message
from penstock.v1 import common_pb2, record_pb2

SHOWN_KEY_BYTES = 1024
SHOWN_VALUE_BYTES = 4096
SHOWN_HEADERS = 20
SHOWN_HEADER_BYTES = 256
AT_ONCE_BYTES = 2 * 1024 * 1024
"""A batch up to this size is first searched as one text, which takes several times its memory."""
_WHOLE = 1 << 62
"""Used in place of a size limit, so that nothing is cut."""


def scan(task: pb.ScanTask, schemas: TaskSchemas, clock: Callable[[], float] = time.process_time) -> pb.RecordAnswer:
    """Scan the task's span until it has enough or has taken SCAN_S, but at least one record. Raises CORRUPT_BATCH."""
    scanner, deadline = _Scanner(task, schemas), clock() + SCAN_S
    answer = scanner.answer
    answer.reached = task.span.start if task.backwards else task.span.end
    reached_ms = None
    for offset, timestamp_ms, record in scanner.records():
        scanner.take(offset, timestamp_ms, record)
        reached_ms = timestamp_ms
        if scanner.is_full or clock() >= deadline:
            answer.reached = offset if task.backwards else offset + 1
            break
    if reached_ms is not None:
        answer.reached_ms = reached_ms
    answer.key_schemas.extend(scanner.key_schemas)
    answer.unknown_schemas.extend(schemas.unknown)
    return answer


class _Scanner:
    """The state of one scan."""

    def __init__(self, task: pb.ScanTask, schemas: TaskSchemas) -> None:
        self._task, self._schemas = task, schemas
        self._matcher = RecordMatcher(task.filter)
        self._count = self._size = 0
        self.is_full = False
        self.key_schemas: set[int] = set()
        self.answer = pb.RecordAnswer(head=CSV_HEAD.decode() if task.format == pb.EXPORT_FORMAT_CSV else "")

    def records(self) -> Iterator[tuple[int, int, record_pb2.Record]]:
        """Yield the records of the span in the order of the scan, each behind its offset and timestamp."""
        task = self._task
        for candidate in task.candidates:
            self.answer.scanned_records += 1
            self.answer.scanned_bytes += candidate.record.ByteSize()
            yield candidate.offset, candidate.timestamp_ms, candidate.record
        offsets = set(task.offsets) or range(task.span.start, task.span.end)
        for stored in reversed(task.batches) if task.backwards else task.batches:
            batch = read_message(record_pb2.RecordBatch, stored.batch, {})
            if not batch.record_count:  # it has no records for consumers
                continue
            records, base_offset, base_ms = self._read(stored, batch), stored.base_offset, batch.base_timestamp_ms
            appended_ms = stored.append_time_ms if stored.timestamp_type == common_pb2.TIMESTAMP_TYPE_APPEND else None
            if task.backwards:
                records.reverse()
            if not self._may_have_text(batch):  # the last one tells how far the scan has got
                records = list(
                    islice((one for one in reversed(records) if base_offset + one.offset_delta in offsets), 1)
                )
            for record in records:
                if (offset := base_offset + record.offset_delta) in offsets:
                    yield offset, base_ms + record.timestamp_delta_ms if appended_ms is None else appended_ms, record

    def _read(self, stored: data_pb2.StoredBatch, batch: record_pb2.RecordBatch) -> list[record_pb2.Record]:
        where = f"partition {self._task.span.partition} of {self._task.topic!r}, offset {stored.base_offset}"
        if crc_of(header_of(batch), batch.records) != batch.crc32c:
            raise PenstockError(Reason.CORRUPT_BATCH, f"{where}: the CRC of the batch does not match")
        self.answer.scanned_records += batch.record_count
        self.answer.scanned_bytes += batch.records_size
        try:
            return list(read(batch))
        except InvalidBatchError as error:
            raise PenstockError(Reason.CORRUPT_BATCH, f"{where}: {error}") from error

    def _may_have_text(self, batch: record_pb2.RecordBatch) -> bool:
        """Return False only if no record of a readable batch has the filter's text, and none names a schema."""
        if not self._task.filter.text or batch.record_count < MIN_MERGED_RECORDS or batch.records_size > AT_ONCE_BYTES:
            return True
        columns = read_columns(record_set_data(batch))
        contents = list(filter(None, chain(columns.keys, columns.values)))
        if any(map(has_schema_id, contents)):
            return True
        headers = HeaderColumns.of(columns.headers)
        names = map(str.encode, set(headers.names))
        parts = [*contents, *names, *filter(None, headers.values)]
        # A single character beyond ASCII makes the search of a whole text several times slower.
        return any(self._matcher.may_have_text(some(bytes.isascii, parts)) for some in (filter, filterfalse))

    def take(self, offset: int, timestamp_ms: int, record: record_pb2.Record) -> None:
        """Add a record to the answer if it is wanted."""
        if self._task.filter.key and (schema_id := self._schemas.named_by(record.key)) is not None:
            self.key_schemas.add(schema_id)
        if not self._matcher.matches(record, timestamp_ms, self._compared):
            return
        if self._task.format:
            line = self.answer.lines[offset] = self._line(offset, timestamp_ms, record)
            self._size += len(line)
        else:
            self.answer.records.append(shown := self._shown(offset, timestamp_ms, record))
            self._size += shown.ByteSize()
        self._count += 1
        self.is_full = self._count >= self._task.limit or self._size >= MAX_PAGE_BYTES

    def _compared(self, data: bytes) -> str | None:
        decoded = self._schemas.decode(data)
        if decoded is not None and decoded.problem:
            self.answer.undecoded.count += 1
            self.answer.undecoded.problem = self.answer.undecoded.problem or decoded.problem
        return None if decoded is None else decoded.text

    def _shown(self, offset: int, timestamp_ms: int, record: record_pb2.Record) -> pb.ShownRecord:
        limits = SHOWN_KEY_BYTES, SHOWN_VALUE_BYTES, SHOWN_HEADERS, SHOWN_HEADER_BYTES
        key_bytes, value_bytes, headers, header_bytes = (_WHOLE,) * 4 if self._task.is_whole else limits
        shown = pb.ShownRecord(
            partition=self._task.span.partition,
            offset=offset,
            timestamp_ms=timestamp_ms,
            header_count=len(record.headers),
            is_cut=len(record.headers) > headers,
        )

        def copy(target: pb.ShownData, data: bytes, most: int, *, decodes: bool = False) -> None:
            target.data, target.size = data[:most], len(data)
            decoded = self._schemas.decode(data) if decodes else None
            text = None if decoded is None else decoded.text
            if decoded is not None:
                target.schema, target.problem = decoded.schema, decoded.problem
            if text is not None:
                target.decoded = text[:most]
            shown.is_cut |= max(len(data), len(text or "")) > most

        if record.HasField("key"):
            copy(shown.key, record.key, key_bytes, decodes=True)
        if record.HasField("value"):
            copy(shown.value, record.value, value_bytes, decodes=True)
        for header in record.headers[:headers]:
            shown_header = shown.headers.add(key=header.key[:header_bytes])
            shown.is_cut |= len(header.key) > header_bytes
            if header.HasField("value"):
                copy(shown_header.value, header.value, header_bytes)
        return shown

    def _line(self, offset: int, timestamp_ms: int, stored: record_pb2.Record) -> str:
        key, value = (getattr(stored, part) if stored.HasField(part) else None for part in ("key", "value"))
        headers = [(one.key, one.value if one.HasField("value") else None) for one in stored.headers]
        record = Record(self._task.topic, self._task.span.partition, offset, timestamp_ms, key, value, headers, 0)
        if self._task.format == pb.EXPORT_FORMAT_JSONL:
            return json_formatter(BytesEncoding.RAW)(record).decode()
        decoded = record._replace(key=self._value_of(key), value=self._value_of(value))
        return in_text(csv_formatter(BytesEncoding.RAW))(decoded).decode()

    def _value_of(self, data: bytes | None) -> object:
        decoded = None if data is None else self._schemas.decode(data)
        return data if decoded is None or decoded.problem else decoded.value
