"""A fetched batch. Its records are parsed when the application asks for them. Pure.

A consumer spends most of its time on making record objects. So a batch is read as columns, which iterators join to
records. Each record is made only when it is given out: an application that takes a few hundred at a time then never has
so many at once that the garbage collector runs.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import repeat
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError

from penstock.client.errors import LogDamagedError
from penstock.client.records import Headers, Record, TopicPartition
from penstock.protocol.batch import InvalidBatchError, crc_of, header_of
from penstock.protocol.columns import Columns, columns_of
from penstock.protocol.compression import decompress
from penstock.protocol.kafka_batch import HEADER_BYTES, check_kafka, header_of_kafka
from penstock.protocol.kafka_records import text_headers_of
from penstock.protocol.payload import kafka_data, kafka_records
from penstock.protocol.reasons import Reason
from penstock.protocol.transcoding import to_record_set
from penstock.protocol.wire_format import Nesting, read_message
from penstock.v1 import common_pb2
from penstock.v1 import record_pb2 as pb

_RECORD_SET: Nesting = {1: {5: {}}}
"""The nesting of a RecordSet: its records (protobuf field 1), and their headers (field 5)."""
new_record: Callable[..., Record] = tuple.__new__
"""Makes a Record from a tuple of its fields, in half the time of Record(...). The tuple must have all fields."""


class OpenRecords(NamedTuple):
    """Records that are given out one by one."""

    left: Iterator[Record]
    """Those that were not given out yet."""
    offsets: Sequence[int]
    """The offsets of all of them."""
    unread: Iterator[object]
    """An iterator over a list or a range, which advances with `left`. Its length hint is exactly how many are left."""

    @classmethod
    def of(cls, records: list[Record]) -> OpenRecords:
        """Return them for records that are made already."""
        left = iter(records)
        return cls(left, [record.offset for record in records], left)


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
        records = self._parsed(self._data()).records
        if self._is_whole:
            return records
        return [record for record in records if self.base_offset + record.offset_delta >= self._start]

    def to_records(self) -> list[Record]:
        """Return the records from the position on. Raises LogDamagedError."""
        return list(self._open().left)

    def _columns(self) -> Columns:
        """Parse all records. Raises LogDamagedError."""
        return columns_of(self._data(), self._parsed)

    def _open(self) -> OpenRecords:
        offset_deltas, timestamp_deltas, keys, values, headers = self._columns()
        offsets = _shifted(offset_deltas, self.base_offset)
        unread = iter(offsets)
        fields = zip(
            repeat(self.topic),
            repeat(self.partition),
            unread,
            self._times(timestamp_deltas),
            keys,
            values,
            headers,
            repeat(self.leader_epoch),
            strict=False,
        )
        records = map(new_record, repeat(self.record_class), fields)
        if self._is_whole:
            return OpenRecords(records, offsets, unread)
        return OpenRecords.of([record for record in records if record.offset >= self._start])

    def _times(self, deltas: Sequence[int]) -> Iterable[int]:
        if self._timestamp_type == common_pb2.TIMESTAMP_TYPE_APPEND:
            return repeat(self.append_time_ms)
        base_ms = self.base_timestamp_ms
        return _shifted(deltas, base_ms) if any(deltas) else repeat(base_ms)

    def _data(self) -> bytes:
        """The serialized RecordSet. Raises LogDamagedError."""
        batch = self._batch
        if batch.control:
            return b""
        try:
            return decompress(batch.records, batch.compression, batch.records_size)
        except (ValueError, KeyError) as error:
            raise self.damaged(f"its records cannot be decompressed: {error}") from error

    def _parsed(self, data: bytes) -> pb.RecordSet:
        try:
            return read_message(pb.RecordSet, data, _RECORD_SET)
        except DecodeError as error:
            raise self.damaged(f"its records cannot be parsed: {error}") from error

    @property
    def _is_whole(self) -> bool:
        """Whether all records of the batch are at or after the position."""
        return self._start <= self.base_offset

    def from_offset(self, offset: int) -> FetchedBatch:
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


def _shifted(deltas: Sequence[int], base: int) -> Sequence[int]:
    if isinstance(deltas, range):
        return range(base + deltas.start, base + deltas.stop, deltas.step)
    return [base + delta for delta in deltas]


def open_records(batch: FetchedBatch) -> OpenRecords:
    """Parse the records of a batch from the position on. Raises LogDamagedError."""
    return batch._open()  # noqa: SLF001 - applications get batches, and this is not for them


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

    def _columns(self) -> Columns:
        try:
            records = kafka_records(self._payload)
            headers: list[Headers] = [()] * len(records.keys)
            for number, encoded in records.headers.items():
                headers[number] = text_headers_of(encoded) or ()
        except InvalidBatchError as error:
            raise self.damaged(str(error)) from error
        return Columns(records.offset_deltas, records.timestamp_deltas, records.keys, records.values, headers)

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
