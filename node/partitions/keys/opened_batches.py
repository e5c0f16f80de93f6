"""Decoded batches, in which a record is found by its offset, and a node's cache of them."""

from bisect import bisect_left, bisect_right, insort
from collections import OrderedDict
from collections.abc import Collection, Hashable, Sequence
from typing import NamedTuple

from penstock.protocol.batch import InvalidBatchError, read
from penstock.protocol.kafka_batch import is_kafka
from penstock.protocol.kafka_records import text_headers_of
from penstock.protocol.limits import MAX_RECORDS_SIZE
from penstock.protocol.payload import kafka_records, record_batch_of
from penstock.protocol.tuples import new
from penstock.storage import LogBatch
from penstock.storage.batch_records import time_of
from penstock.storage.keys.batch_keys import are_in_order
from penstock.v1.key_service_pb2 import KeyRecord
from penstock.v1.record_pb2 import COMPRESSION_NONE, Record

CACHE_BYTES = 64 << 20
LARGEST_CACHED_BYTES = CACHE_BYTES // 4
BATCH_BYTES, RECORD_BYTES = 2_000, 100
"""The memory that an opened batch and each of its records take in addition to their content."""
_UNKNOWN_BYTES = 1 << 40


class FoundRecord(NamedTuple):
    """A record of the key that was looked for."""

    offset: int
    is_tombstone: bool
    encoded: bytes
    """A serialized v1.KeyRecord. It is empty unless it was asked for."""


class OpenedBatch:
    """The decoded records of a batch. This class has none: it stands for markers and for aborted batches."""

    __slots__ = ("_hides_records", "base_offset", "batch", "last_offset", "size")

    def __init__(self, batch: LogBatch, size: int = 0) -> None:
        self.batch = batch._replace(payload=b"")
        self.base_offset, self.last_offset = batch.base_offset, batch.last_offset
        self.size = BATCH_BYTES + size
        """The memory that it takes."""
        self._hides_records: bool | None = None

    @property
    def hides_records(self) -> bool:
        """Whether it may have records that cannot be found. The index then names its last offset for each key."""
        if self._hides_records is None:
            self._hides_records = not self._is_readable()
        return self._hides_records

    def _is_readable(self) -> bool:
        return True

    def _are_offsets(self, deltas: Sequence[int]) -> bool:
        span = range(self.last_offset + 1 - self.base_offset)
        return len(deltas) <= self.batch.header.record_count and are_in_order(deltas, span)

    def find(self, key: bytes, offset: int, partition: int | None) -> FoundRecord | None:
        """Return the record at an offset if it has this key. With its `partition`, it is encoded too."""
        del key, offset, partition
        return None

    def offsets_of(self, keys: Collection[bytes]) -> dict[bytes, int]:
        """Return the last offset of each of these keys that the batch has."""
        del keys
        return {}


class _UnreadableBatch(OpenedBatch):
    __slots__ = ()

    def _is_readable(self) -> bool:
        return False

    def offsets_of(self, keys: Collection[bytes]) -> dict[bytes, int]:
        return dict.fromkeys(keys, self.last_offset)


class _OpenedRecordSet(OpenedBatch):
    __slots__ = ("_by_delta", "_records")

    def __init__(self, batch: LogBatch) -> None:
        self._records: Sequence[Record] = read(record_batch_of(batch.payload))  # type: ignore[assignment]  # it is one
        self._by_delta: dict[int, int] | None = None
        """The records' positions, once a record was not at the position of its offset."""
        OpenedBatch.__init__(self, batch, batch.header.records_size + RECORD_BYTES * len(self._records))

    def _is_readable(self) -> bool:
        return self._are_offsets([record.offset_delta for record in self._records[:]])

    def find(self, key: bytes, offset: int, partition: int | None) -> FoundRecord | None:
        records, delta = self._records, offset - self.base_offset
        if delta >= len(records) or (record := records[delta]).offset_delta != delta:
            if self._by_delta is None:
                self._by_delta = {one.offset_delta: position for position, one in enumerate(records)}
            if delta not in self._by_delta:
                return None
            record = records[self._by_delta[delta]]
        if record.key != key or not (key or record.HasField("key")):
            return None
        has_value, encoded = record.HasField("value"), b""
        if partition is not None:
            found = _key_record(self.batch, partition, offset, record.timestamp_delta_ms)
            if has_value:
                found.value = record.value
            if record.headers:
                found.headers.extend(record.headers)
            encoded = found.SerializeToString()
        return new(FoundRecord, (offset, not has_value, encoded))

    def offsets_of(self, keys: Collection[bytes]) -> dict[bytes, int]:
        base, last = self.base_offset, self.last_offset
        return {
            one.key: min(base + one.offset_delta, last)
            for one in self._records[:]
            if one.key in keys and one.HasField("key")
        }


class _OpenedKafkaBatch(OpenedBatch):
    __slots__ = ("_records",)

    def __init__(self, batch: LogBatch) -> None:
        records = self._records = kafka_records(batch.payload)
        contents = (*records.keys, *records.values, *records.headers.values())
        OpenedBatch.__init__(self, batch, sum(map(len, filter(None, contents))) + 2 * RECORD_BYTES * len(records.keys))

    def _is_readable(self) -> bool:
        return self._are_offsets(self._records.offset_deltas)

    def find(self, key: bytes, offset: int, partition: int | None) -> FoundRecord | None:
        records, delta = self._records, offset - self.base_offset
        at = bisect_left(records.offset_deltas, delta)
        if at == len(records.keys) or records.offset_deltas[at] != delta or records.keys[at] != key:
            return None
        value, encoded = records.values[at], b""
        if partition is not None:
            found = _key_record(self.batch, partition, offset, records.timestamp_deltas[at])
            if value is not None:
                found.value = value
            for name, content in text_headers_of(records.headers[at]) if at in records.headers else ():
                found.headers.add(key=name, value=content)
            encoded = found.SerializeToString()
        return FoundRecord(offset, value is None, encoded)

    def offsets_of(self, keys: Collection[bytes]) -> dict[bytes, int]:
        base, last, records = self.base_offset, self.last_offset, self._records
        pairs = zip(records.keys, records.offset_deltas, strict=True)
        return {key: min(base + delta, last) for key, delta in pairs if key is not None and key in keys}


def _key_record(batch: LogBatch, partition: int, offset: int, delta_ms: int) -> KeyRecord:
    time_ms = time_of(batch, delta_ms)
    return KeyRecord(partition=partition, offset=offset, timestamp_ms=time_ms, leader_epoch=batch.leader_epoch)


def open_batch(batch: LogBatch) -> OpenedBatch:
    """Decode a batch. Any thread may call this."""
    if batch.header.control or not batch.header.record_count:
        return OpenedBatch(batch)
    if batch.header.records_size > MAX_RECORDS_SIZE:
        return _UnreadableBatch(batch)
    try:
        return _OpenedKafkaBatch(batch) if is_kafka(batch.payload) else _OpenedRecordSet(batch)
    except InvalidBatchError:
        return _UnreadableBatch(batch)


def cost_of(batch: LogBatch) -> int:
    """Return about how many bytes an opened batch takes, and so how long it takes to open it."""
    header = batch.header
    if header.compression != COMPRESSION_NONE and is_kafka(batch.payload):  # it does not state its size
        return _UNKNOWN_BYTES
    return BATCH_BYTES + max(header.records_size, len(batch.payload)) + RECORD_BYTES * header.record_count


class OpenedBatchCache:
    """The opened batches that were used last, of all partitions. Loop thread only.

    A `version` names a log during a time in which none of its committed batches changes. So no entry is ever stale.
    """

    def __init__(self, limit_bytes: int = CACHE_BYTES) -> None:
        self._free = limit_bytes
        self._batches: OrderedDict[tuple[Hashable, int], OpenedBatch] = OrderedDict()
        """By version and base offset, the least recently used first."""
        self._bases: dict[Hashable, list[int]] = {}

    def find(self, version: Hashable, offset: int) -> OpenedBatch | None:
        """Return the batch that contains an offset, if it is here."""
        bases = self._bases.get(version)
        if bases is None or not (position := bisect_right(bases, offset)):
            return None
        name = version, bases[position - 1]
        if (opened := self._batches[name]).last_offset < offset:
            return None
        self._batches.move_to_end(name)
        return opened

    def add(self, version: Hashable, opened: OpenedBatch) -> None:
        """Keep a batch that is committed and decided, in place of the least recently used ones."""
        if opened.size > LARGEST_CACHED_BYTES or (version, opened.base_offset) in self._batches:
            return
        self._batches[version, opened.base_offset] = opened
        insort(self._bases.setdefault(version, []), opened.base_offset)
        self._free -= opened.size
        while self._free < 0:
            (version, base_offset), evicted = self._batches.popitem(last=False)
            self._free += evicted.size
            bases = self._bases[version]
            del bases[bisect_left(bases, base_offset)]
            if not bases:
                del self._bases[version]
