"""A fetched batch. Its records are parsed when the application asks for them. Pure.

A consumer spends most of its time creating record objects, so a C module does that if it was built. Without it, nearly
all batches are read as columns: a list of all values and a list of all keys. The others are read record by record.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import Any, Literal

from google.protobuf.message import DecodeError

from penstock.client.errors import LogDamagedError
from penstock.client.records import Headers, Record, TopicPartition
from penstock.protocol.batch import InvalidBatchError, crc_of, header_of
from penstock.protocol.columns import columns_of
from penstock.protocol.compiled import read_records
from penstock.protocol.compression import decompress
from penstock.protocol.kafka_batch import HEADER_BYTES, check_kafka, header_of_kafka
from penstock.protocol.kafka_records import KafkaRecords, text_headers_of
from penstock.protocol.payload import kafka_data, kafka_records
from penstock.protocol.reasons import Reason
from penstock.protocol.record_set import unrolled
from penstock.protocol.transcoding import to_record_set
from penstock.protocol.wire_format import Nesting, read_message
from penstock.v1 import common_pb2
from penstock.v1 import record_pb2 as pb

_RECORD_SET: Nesting = {1: {5: {}}}
"""The nesting of a RecordSet: its records (protobuf field 1), and their headers (field 5)."""
new_record: Callable[..., Record] = tuple.__new__
"""Makes a Record from a tuple of its fields, in half the time of Record(...). The tuple must have all fields."""


class FetchedBatch:
    """A batch as the leader sent it. Its records are parsed when the application asks for them."""

    __slots__ = ("_batch", "_start", "_timestamp_type", "append_time_ms", "base_offset", "last_offset",
                 "leader_epoch", "partition", "record_class", "record_count", "size", "source", "topic")  # fmt: skip

    def __init__(self, partition: TopicPartition, stored: pb.StoredBatch, start: int, source: object) -> None:
        batch = stored.batch
        self.topic, self.partition = partition
        self.base_offset = stored.base_offset
        self.last_offset = stored.last_offset
        self.leader_epoch = stored.leader_epoch
        self.append_time_ms = stored.append_time_ms
        self.record_count = batch.record_count
        self.size = batch.ByteSize()
        """Size of the serialized batch: the bytes of flow-control credit that it has used on its Consume stream."""
        self.source = source
        """The call whose credit this batch has used."""
        self.record_class: type[Record] = Record
        """The class of its records, which says what group has read them."""
        self._batch = batch
        self._start = start
        self._timestamp_type = stored.timestamp_type

    @property
    def base_timestamp_ms(self) -> int:
        """The timestamp of a record is this plus its timestamp_delta_ms."""
        return self._batch.base_timestamp_ms

    @property
    def records(self) -> Sequence[pb.Record]:
        """Parse the records from the position on. Raises LogDamagedError.

        The offset of a record is base_offset plus its offset_delta.
        """
        return self._parsed(self._data())

    def to_records(self) -> list[Record]:
        """Return the records from the position on. Raises LogDamagedError."""
        data = self._data()
        time_ms = self.append_time_ms if self._is_append_time else self.base_timestamp_ms
        fields = self.topic, self.partition, self.base_offset, time_ms, None, None, (), self.leader_epoch
        records = read_records(data, self.record_count, new_record(self.record_class, fields), not self._is_append_time)
        if records is None:
            return self._read_in_python(data)
        return records if self._is_whole else [record for record in records if record.offset >= self._start]

    def _read_in_python(self, data: bytes) -> list[Record]:
        has_no_gaps = self.record_count == self.last_offset - self.base_offset + 1 and not self._is_append_time
        columns = (
            columns_of(data, self.record_count, self.base_timestamp_ms) if self._is_whole and has_no_gaps else None
        )
        if columns is None:
            return self._convert_records(self._parsed(data))
        keys, values, timestamp_runs = columns
        count = self.record_count
        fields = zip(
            repeat(self.topic, count),
            repeat(self.partition),
            range(self.base_offset, self.base_offset + count),
            repeat(timestamp_runs[0][1]) if len(timestamp_runs) == 1 else unrolled(timestamp_runs, count),
            keys or repeat(None),
            values,
            repeat(()),
            repeat(self.leader_epoch),
            strict=False,
        )
        return list(map(new_record, repeat(self.record_class), fields))

    def _convert_records(self, records: Sequence[pb.Record]) -> list[Record]:
        base, time_ms, epoch = self.base_offset, self._batch.base_timestamp_ms, self.leader_epoch
        topic, partition, new, kind = self.topic, self.partition, new_record, self.record_class
        appended_ms = self.append_time_ms if self._is_append_time else None
        return [
            new(kind, (topic, partition, base + record.offset_delta,
                       time_ms + record.timestamp_delta_ms if appended_ms is None else appended_ms,
                       record.key or _absent(record, "key"), record.value or _absent(record, "value"),
                       _headers(record), epoch))
            for record in records
        ]  # fmt: skip

    def _data(self) -> bytes:
        """The serialized RecordSet. Raises LogDamagedError."""
        batch = self._batch
        if batch.control:
            return b""
        try:
            return decompress(batch.records, batch.compression, batch.records_size)
        except (ValueError, KeyError) as error:
            raise self.damaged(f"its records cannot be decompressed: {error}") from error

    def _parsed(self, data: bytes) -> Sequence[pb.Record]:
        """Parse the records of the RecordSet from the position on. Raises LogDamagedError."""
        try:
            records = read_message(pb.RecordSet, data, _RECORD_SET).records
        except DecodeError as error:
            raise self.damaged(f"its records cannot be parsed: {error}") from error
        if self._is_whole:
            return records
        return [record for record in records if self.base_offset + record.offset_delta >= self._start]

    @property
    def _is_append_time(self) -> bool:
        """Whether each record's timestamp is the time at which the leader appended the batch."""
        return self._timestamp_type == common_pb2.TIMESTAMP_TYPE_APPEND

    @property
    def _is_whole(self) -> bool:
        """Whether all records of the batch are at or after the position."""
        return self._start <= self.base_offset

    def from_offset(self, offset: int) -> "FetchedBatch":
        """Return the same batch without the records before `offset`."""
        rest = type(self)(TopicPartition(self.topic, self.partition), self._stored(), offset, None)
        rest.record_class = self.record_class
        return rest

    def _stored(self) -> pb.StoredBatch:
        return pb.StoredBatch(
            base_offset=self.base_offset,
            last_offset=self.last_offset,
            leader_epoch=self.leader_epoch,
            append_time_ms=self.append_time_ms,
            batch=self._batch,
            timestamp_type=self._timestamp_type,
        )

    def check_crc(self) -> None:
        """Raise LogDamagedError if the CRC does not match."""
        if crc_of(header_of(self._batch), self._batch.records) != self._batch.crc32c:
            raise self.damaged("the CRC does not match")

    def damaged(self, why: str) -> LogDamagedError:
        """Make an error that names this batch."""
        where = f"{self.topic}-{self.partition} batch {self.base_offset}..{self.last_offset}"
        return LogDamagedError(Reason.CORRUPT_BATCH, f"{where}: {why}", {"topic": self.topic})


def _absent(record: pb.Record, field: Literal["key", "value"]) -> bytes | None:
    """Return b"" for a field that is present and empty, None for one that is absent."""
    return b"" if record.HasField(field) else None


def _headers(record: pb.Record) -> Headers:
    if not record.headers:
        return ()
    return [(header.key, header.value if header.HasField("value") else None) for header in record.headers]


def fetched(partition: TopicPartition, stored: pb.StoredBatch, start: int, source: object) -> FetchedBatch:
    """Return a fetched batch of either format. `start` is the consumer's position. Raises LogDamagedError."""
    batch_class = FetchedKafkaBatch if stored.kafka_batch else FetchedBatch
    return batch_class(partition, stored, start, source)


def credit_of(batches: Iterable[Any]) -> int:
    """Return how many bytes of credit these StoredBatches of a response have used, whether parsed or not."""
    payloads = (stored.kafka_batch or stored.batch for stored in batches)
    return sum(len(payload) if isinstance(payload, bytes) else payload.ByteSize() for payload in payloads)


class FetchedKafkaBatch(FetchedBatch):
    """A fetched batch in Kafka's format. The consumer decodes it, so that the node need not convert it."""

    __slots__ = ("_payload",)

    def __init__(self, partition: TopicPartition, stored: pb.StoredBatch, start: int, source: object) -> None:
        super().__init__(partition, stored, start, source)
        self._payload = stored.kafka_batch
        self.size = len(self._payload)
        if self.size < HEADER_BYTES:
            raise self.damaged("its header is incomplete")
        self.record_count = header_of_kafka(self._payload).record_count

    @property
    def base_timestamp_ms(self) -> int:
        """See FetchedBatch."""
        return header_of_kafka(self._payload).base_timestamp_ms

    def to_records(self) -> list[Record]:
        """See FetchedBatch."""
        try:
            records = kafka_records(self._payload)
            headers = {number: text_headers_of(encoded) for number, encoded in records.headers.items()}
        except InvalidBatchError as error:
            raise self.damaged(str(error)) from error
        count = len(records.keys)
        fields = zip(
            repeat(self.topic, count),
            repeat(self.partition),
            [self.base_offset + delta for delta in records.offset_deltas],
            self._times(records),
            records.keys,
            records.values,
            _headers_by_record(headers, count) if headers else repeat(()),
            repeat(self.leader_epoch),
            strict=False,
        )
        all_records = list(map(new_record, repeat(self.record_class), fields))
        return all_records if self._is_whole else [record for record in all_records if record.offset >= self._start]

    def _times(self, records: KafkaRecords) -> "list[int] | repeat[int]":
        if self._is_append_time:
            return repeat(self.append_time_ms)
        base_ms = self.base_timestamp_ms
        return [base_ms + delta for delta in records.timestamp_deltas]

    def _data(self) -> bytes:
        try:
            return b"".join(to_record_set(kafka_data(self._payload), self.record_count))
        except InvalidBatchError as error:
            raise self.damaged(str(error)) from error

    def _stored(self) -> pb.StoredBatch:
        stored = super()._stored()
        stored.ClearField("batch")
        stored.kafka_batch = self._payload
        return stored

    def check_crc(self) -> None:
        """See FetchedBatch."""
        try:
            check_kafka(self._payload)
        except InvalidBatchError as error:
            raise self.damaged(str(error)) from error


def _headers_by_record(headers: dict[int, list[tuple[str, bytes | None]]], count: int) -> list[Headers]:
    return [headers.get(number) or () for number in range(count)]
