"""Reads a batch's records for compaction, and builds new batches from them, in Penstock's or Kafka's format. Pure."""

from collections.abc import Iterable
from operator import lt
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.protocol.batch import NO_TIMESTAMP, BatchHeader, header_of, seal
from penstock.protocol.columns import Columns, read_columns
from penstock.protocol.compression import decompress
from penstock.protocol.kafka_batch import header_of_kafka, is_kafka, seal_kafka
from penstock.protocol.kafka_compression import compress_for_kafka
from penstock.protocol.kafka_records import KafkaRecords, encode_records
from penstock.protocol.payload import kafka_records, record_batch_of
from penstock.storage.types import APPEND_TIME, LogBatch
from penstock.v1 import common_pb2, record_pb2

_SIGN = 1 << 63  # timestamps are signed 64-bit numbers, from -_SIGN to below _SIGN


class KafkaRecordContent(NamedTuple):
    """A record of a Kafka batch, without offset and time."""

    key: bytes | None
    value: bytes | None
    headers: bytes | None
    """The encoded headers, or None if the record has none."""


class RetainedRecord(NamedTuple):
    """A decoded record. Variables call it a survivor, although compaction may still remove it."""

    offset: int
    time_ms: int
    key: bytes | None
    is_tombstone: bool
    record: record_pb2.Record | KafkaRecordContent

    @property
    def size(self) -> int:
        """The record's approximate size in the batch."""
        if isinstance(self.record, KafkaRecordContent):
            return 8 + sum(len(part) for part in self.record if part is not None)
        return self.record.ByteSize()


class BatchRecords:
    """The records of a batch. If every offset has a record with a value, `keys` is known without decoding each one."""

    def __init__(self, batch: LogBatch, keys: list[bytes] | None, records: bytes | KafkaRecords) -> None:
        """`keys` has all keys if each record has key and value. It is empty if none has a key, and None if unknown."""
        self.keys = keys
        self._batch = batch
        self._records = records
        self._survivors: list[RetainedRecord] | None = None

    def survivors(self) -> list[RetainedRecord]:
        """Return all records with their offsets and timestamps."""
        if self._survivors is None:
            records = self._records
            records_iterator = (
                self._of_kafka(records) if isinstance(records, KafkaRecords) else self._of_record_set(records)
            )
            self._survivors = list(records_iterator)
        return self._survivors

    def _of_record_set(self, data: bytes) -> Iterable[RetainedRecord]:
        for record in record_pb2.RecordSet.FromString(data).records:
            key = record.key if record.HasField("key") else None
            is_tombstone = key is not None and not record.HasField("value")
            yield RetainedRecord(
                *self._offset_and_time(record.offset_delta, record.timestamp_delta_ms), key, is_tombstone, record
            )

    def _of_kafka(self, records: KafkaRecords) -> Iterable[RetainedRecord]:
        columns = zip(records.offset_deltas, records.timestamp_deltas, records.keys, records.values, strict=True)
        for number, (delta, delta_ms, key, value) in enumerate(columns):
            record = KafkaRecordContent(key, value, records.headers.get(number))
            yield RetainedRecord(
                *self._offset_and_time(delta, delta_ms), key, key is not None and value is None, record
            )

    def _offset_and_time(self, delta: int, delta_ms: int) -> tuple[int, int]:
        return self._batch.base_offset + delta, time_of(self._batch, delta_ms)


def time_of(batch: LogBatch, delta_ms: int) -> int:
    """Return the timestamp of a record that has this delta."""
    time_ms = batch.append_time_ms if batch.timestamp_type == APPEND_TIME else batch.header.base_timestamp_ms + delta_ms
    if not -_SIGN <= time_ms < _SIGN:  # readers that compute in 64 bits see it wrap around
        time_ms = (time_ms + _SIGN) % (2 * _SIGN) - _SIGN
    return time_ms


def contents_of(batch: LogBatch) -> BatchRecords | None:
    """Return the records of a batch, or None if it must stay as it is, because it is a marker or is unreadable.

    A node does not look into all batches that it stores. So a client may have sent invalid records, or records out of
    order.
    """
    if batch.header.control:
        return None
    if not batch.header.record_count:
        return BatchRecords(batch, None, b"")
    try:
        contents = _kafka_contents(batch) if is_kafka(batch.payload) else _record_set_contents(batch)
        if contents.keys is not None:
            return contents
        offsets = [survivor.offset for survivor in contents.survivors()]
    except ValueError, KeyError, DecodeError:
        return None
    in_order = all(map(lt, offsets, offsets[1:], strict=False)) and (not offsets or offsets[-1] <= batch.last_offset)
    return contents if in_order and len(offsets) == batch.header.record_count else None


def _record_set_contents(batch: LogBatch) -> BatchRecords:
    message = record_batch_of(batch.payload)
    data = decompress(message.records, message.compression, message.records_size)
    return BatchRecords(batch, _plain_keys(batch, read_columns(data)) if _is_dense(batch) else None, data)


def _kafka_contents(batch: LogBatch) -> BatchRecords:
    records = kafka_records(batch.payload)
    return BatchRecords(batch, _plain_keys(batch, records) if _is_dense(batch) else None, records)


def _plain_keys(batch: LogBatch, records: Columns | KafkaRecords) -> list[bytes] | None:
    """Return `BatchRecords.keys` for a batch that should have a record at every offset."""
    keys = [key for key in records.keys if key is not None]
    count = batch.header.record_count
    is_plain = len(records.keys) == count and len(keys) in {0, count} and None not in records.values
    return keys if is_plain and list(records.offset_deltas) == list(range(count)) else None


def _is_dense(batch: LogBatch) -> bool:
    """Whether every offset of the batch still has a record."""
    return batch.header.record_count == batch.last_offset - batch.base_offset + 1


def sealed(batch: LogBatch, base: int, survivors: list[RetainedRecord], header: BatchHeader) -> LogBatch:
    """Build a batch of these records, which are all of one format, in place of `batch`. It begins at `base`.

    From now on their timestamps are in the records, whatever the timestamp type was.
    """
    times = [survivor.time_ms for survivor in survivors] or [NO_TIMESTAMP]
    base_time = times[0] if max(times) - min(times) < _SIGN else 0  # each delta must fit into 64 bits
    header = header._replace(
        record_count=len(survivors),
        base_timestamp_ms=base_time,
        max_timestamp_ms=max(times),
        compression=header.compression if survivors else record_pb2.COMPRESSION_NONE,
    )
    # The new batch has the format of its records, or that of the old batch if it has no records.
    if is_kafka(batch.payload) if not survivors else isinstance(survivors[0].record, KafkaRecordContent):
        payload = _kafka_payload(batch.last_offset - base, base, survivors, header)
        header = header_of_kafka(payload)
    else:
        message = seal(_record_set(base, survivors, base_time), header)
        payload, header = message.SerializeToString(), header_of(message)
    created = common_pb2.TIMESTAMP_TYPE_CREATE
    return batch._replace(base_offset=base, header=header, payload=payload, timestamp_type=created)


def _record_set(base: int, survivors: list[RetainedRecord], base_time: int) -> bytes:
    record_set = record_pb2.RecordSet()
    for survivor in survivors:
        added = record_set.records.add()
        added.CopyFrom(survivor.record)  # type: ignore[arg-type]  # all are of one form
        added.offset_delta = survivor.offset - base
        added.timestamp_delta_ms = survivor.time_ms - base_time
    return record_set.SerializeToString()


def _kafka_payload(last_delta: int, base: int, survivors: list[RetainedRecord], header: BatchHeader) -> bytes:
    records: list[KafkaRecordContent] = [survivor.record for survivor in survivors]  # type: ignore[misc]  # as above
    encoded = encode_records(
        KafkaRecords(
            [survivor.offset - base for survivor in survivors],
            [survivor.time_ms - header.base_timestamp_ms for survivor in survivors],
            [record.key for record in records],
            [record.value for record in records],
            {number: record.headers for number, record in enumerate(records) if record.headers is not None},
        )
    )
    return seal_kafka(header, last_delta, compress_for_kafka(encoded, header.compression) if survivors else b"")
