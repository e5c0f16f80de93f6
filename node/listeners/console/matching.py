"""Looks for records in batches, and cuts what is long. Pure."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from penstock.internal.v1 import console_pb2 as pb
from penstock.internal.v1 import data_pb2
from penstock.protocol.batch import InvalidBatchError, crc_of, header_of, read
from penstock.protocol.wire_format import read_message
from penstock.v1 import common_pb2, record_pb2

SHOWN_KEY_BYTES = 1024
SHOWN_VALUE_BYTES = 4096
SHOWN_HEADERS = 20
SHOWN_HEADER_BYTES = 256
WHOLE = 1 << 62
"""Instead of one of the limits: nothing is cut."""


class Searched(NamedTuple):
    """What was found, and how much there was."""

    found: list[pb.ShownRecord]
    records: int
    size: int
    """Bytes before compression."""


class Wanted(NamedTuple):
    """Which records are wanted."""

    start: int
    end: int
    """Offsets, without `end`."""
    key: bytes | None = None
    """None: any."""
    text: bytes = b""
    """In key, value or headers, in small letters."""
    is_whole: bool = False
    """Whether they are shown whole."""

    def matches(self, record: record_pb2.Record) -> bool:
        """Whether a record has the key and the text."""
        if self.key is not None and (record.key != self.key or not record.HasField("key")):
            return False
        return not self.text or any(self.text in part.lower() for part in _parts(record))


def _parts(record: record_pb2.Record) -> Iterable[bytes]:
    yield record.value
    yield record.key
    for header in record.headers:
        yield header.key.encode()
        yield header.value


def search(partition: int, batches: Sequence[data_pb2.StoredBatch], wanted: Wanted) -> Searched:
    """Return the records that are wanted, by offset. Raises InvalidBatchError for a damaged batch."""
    found: list[pb.ShownRecord] = []
    records = size = 0
    for stored in batches:
        batch = read_message(record_pb2.RecordBatch, stored.batch, {})
        if not batch.record_count:  # nothing that a consumer gets
            continue
        _check(stored, batch)
        size += batch.records_size
        records += batch.record_count
        appended = stored.timestamp_type == common_pb2.TIMESTAMP_TYPE_APPEND
        for record in read(batch):
            offset = stored.base_offset + record.offset_delta
            if wanted.start <= offset < wanted.end and wanted.matches(record):
                time_ms = stored.append_time_ms if appended else batch.base_timestamp_ms + record.timestamp_delta_ms
                found.append(_shown(record, partition, offset, time_ms, is_whole=wanted.is_whole))
    return Searched(found, records, size)


def _check(stored: data_pb2.StoredBatch, batch: record_pb2.RecordBatch) -> None:
    if crc_of(header_of(batch), batch.records) != batch.crc32c:
        raise InvalidBatchError(f"the CRC of the batch at offset {stored.base_offset} does not match")


def _shown(
    record: record_pb2.Record, partition: int, offset: int, timestamp_ms: int, *, is_whole: bool
) -> pb.ShownRecord:
    """Copy a record, so that nothing else of its batch stays in memory."""
    key_bytes, value_bytes, headers, header_bytes = (
        (WHOLE,) * 4 if is_whole else (SHOWN_KEY_BYTES, SHOWN_VALUE_BYTES, SHOWN_HEADERS, SHOWN_HEADER_BYTES)
    )
    return pb.ShownRecord(
        partition=partition,
        offset=offset,
        timestamp_ms=timestamp_ms,
        key=record.key[:key_bytes] if record.HasField("key") else None,
        value=record.value[:value_bytes] if record.HasField("value") else None,
        key_size=len(record.key),
        value_size=len(record.value),
        headers=[
            pb.ShownHeader(
                key=header.key[:header_bytes],
                value=header.value[:header_bytes] if header.HasField("value") else None,
                value_size=len(header.value),
            )
            for header in record.headers[:headers]
        ],
        header_count=len(record.headers),
    )
