"""The results of the web console's record search: which records match, how much is shown, and in which order. Pure."""

import heapq
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from penstock.internal.v1 import console_pb2 as pb
from penstock.internal.v1 import data_pb2
from penstock.protocol.batch import InvalidBatchError, crc_of, header_of, read
from penstock.protocol.wire_format import read_message
from penstock.v1 import common_pb2, record_pb2

# ---- matching

SHOWN_KEY_BYTES = 1024
SHOWN_VALUE_BYTES = 4096
SHOWN_HEADERS = 20
SHOWN_HEADER_BYTES = 256
WHOLE = 1 << 62
"""Used in place of a size limit, so that nothing is truncated."""


class BatchSearchResult(NamedTuple):
    """The records that matched in some batches, and how much was searched."""

    found: list[pb.ShownRecord]
    records: int
    size: int
    """The uncompressed bytes that were searched."""


class RecordFilter(NamedTuple):
    """The offsets, key and text that a search asks for."""

    start: int
    end: int
    """The end of the range of offsets, exclusive."""
    key: bytes | None = None
    """The key to match. None matches any key."""
    text: bytes = b""
    """The text to find in the key, value or headers, in lower case."""
    is_whole: bool = False
    """Whether records are shown without truncation."""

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


def search(partition: int, batches: Sequence[data_pb2.StoredBatch], wanted: RecordFilter) -> BatchSearchResult:
    """Return the records that are wanted, by offset. Raises InvalidBatchError for a damaged batch."""
    matches: list[pb.ShownRecord] = []
    records = size = 0
    for stored in batches:
        batch = read_message(record_pb2.RecordBatch, stored.batch, {})
        if not batch.record_count:  # it has no records for consumers
            continue
        _check(stored, batch)
        size += batch.records_size
        records += batch.record_count
        appended = stored.timestamp_type == common_pb2.TIMESTAMP_TYPE_APPEND
        for record in read(batch):
            offset = stored.base_offset + record.offset_delta
            if wanted.start <= offset < wanted.end and wanted.matches(record):
                time_ms = stored.append_time_ms if appended else batch.base_timestamp_ms + record.timestamp_delta_ms
                matches.append(_shown(record, partition, offset, time_ms, is_whole=wanted.is_whole))
    return BatchSearchResult(matches, records, size)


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


# ---- pages: the records of several partitions in one order
#
# Partitions are merged by timestamp, but the records of each stay in offset order. A record whose timestamp is out of
# order is sorted as if it had that of the record before it.

MAX_PAGE_BYTES = 1024 * 1024
"""The maximum bytes of keys, values and headers on a page. A page has at least one record."""


class RecordPage(NamedTuple):
    """The records that are shown now, and those left for the next page."""

    records: list[pb.ShownRecord]
    left_out: dict[int, int]
    """For each partition, the offset of the first match that is left for the next page."""


def page(found: Mapping[int, Sequence[pb.ShownRecord]], limit: int, *, newest_first: bool) -> RecordPage:
    """Return the first page of records. `found` has the matches of each partition, in display order."""
    on_page: list[pb.ShownRecord] = []
    left_out: dict[int, int] = {}
    size = 0
    lists = [_timed(records, newest_first=newest_first) for _, records in sorted(found.items())]
    for _, record in heapq.merge(*lists, key=lambda item: item[0]):
        size += record.ByteSize()
        if len(on_page) >= limit or (on_page and size > MAX_PAGE_BYTES):
            size = MAX_PAGE_BYTES + 1  # whatever comes now is for the next page, too
            left_out.setdefault(record.partition, record.offset)
        else:
            on_page.append(record)
    return RecordPage(on_page, left_out)


def _timed(records: Sequence[pb.ShownRecord], *, newest_first: bool) -> Iterator[tuple[int, pb.ShownRecord]]:
    """Pair each record with a sort key that never decreases from one record to the next."""
    sign = -1 if newest_first else 1
    times = accumulate((sign * record.timestamp_ms for record in records), max)
    return zip(times, records, strict=True)
