"""The record batch: canonical header, CRC, validation, building and reading. docs/protocol.md is the specification.

Owns the meaning of the fields of `RecordBatch`. A server uses `check_record_batch`, which reads no single records.
"""

import hashlib
import struct
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import google_crc32c
from google.protobuf.message import DecodeError

from penstock.protocol.compression import compress, decompress
from penstock.protocol.tuples import new
from penstock.protocol.varints import read_varint, varint
from penstock.protocol.wire_format import check_encoding, head_pattern
from penstock.v1 import record_pb2 as pb

NO_PRODUCER = -1
NO_TIMESTAMP = -1
MAX_SEQUENCE = 2**31 - 1
MAX_EPOCH = 2**15 - 1

# compression, record_count, records_size, base and max timestamp, producer id, epoch, base sequence, flags
_CANONICAL = struct.Struct(">BIIqqqiiB")
_RECORDS = b"\x7a"  # tag of RecordBatch.records
_match_head = head_pattern(pb.RecordBatch.DESCRIPTOR).match
_TRANSACTIONAL = 1
_CONTROL = 2
COMPRESSIONS = frozenset(pb.Compression.values()) - {pb.COMPRESSION_UNSPECIFIED}


class InvalidBatchError(ValueError):
    """The bytes are not a well-formed record batch. The message names the field that is wrong."""


class CorruptBatchError(InvalidBatchError):
    """The batch's CRC does not match its content."""


class BatchHeader(NamedTuple):
    """What a server knows about a batch without reading its records. Timestamps in ms; -1 means absent."""

    compression: int
    record_count: int
    records_size: int
    base_timestamp_ms: int
    max_timestamp_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    transactional: bool
    control: bool

    @property
    def last_sequence(self) -> int:
        """Sequence number of the last record, or -1 without a producer."""
        if self.producer_id == NO_PRODUCER:
            return -1
        return advance_sequence(self.base_sequence, self.record_count - 1)

    def stamped(self, stamp: ProducerStamp) -> BatchHeader:
        """Return the same header with another producer stamp."""
        return BatchHeader(*self[:5], *stamp, *self[8:])


class NewRecord(NamedTuple):
    """A record for a new batch. If `value` is None, it is a tombstone."""

    key: bytes | None
    value: bytes | None
    timestamp_ms: int
    headers: Sequence[tuple[str, bytes | None]] = ()


class ProducerStamp(NamedTuple):
    """Producer id, epoch and first sequence number of an idempotent producer's batch."""

    producer_id: int
    producer_epoch: int
    base_sequence: int


NOT_STAMPED = ProducerStamp(NO_PRODUCER, -1, -1)


def request_stamp(request_id: str) -> ProducerStamp:
    """Return the stamp for the single batch of a `request_id`: 109 bits of its SHA-256, with a producer id of -2 or
    below.

    So the duplicate detection for producers also recognizes a repeated request (rule 25, docs/internals/adr/0003).
    """
    return stamp_of(request_id.encode())


def stamp_of(name: bytes) -> ProducerStamp:
    """Return the stamp that stands for the name of a request."""
    digest = int.from_bytes(hashlib.sha256(name).digest(), "big")
    producer_id = -2 - digest % (2**63 - 1)
    return ProducerStamp(producer_id, (digest >> 64) & MAX_EPOCH, (digest >> 96) & MAX_SEQUENCE)


def advance_sequence(sequence: int, count: int) -> int:
    """Return the sequence number `count` after `sequence`. 2^31-1 is followed by 0."""
    return (sequence + count) & MAX_SEQUENCE


def header_of(batch: pb.RecordBatch) -> BatchHeader:
    """Return the header fields of a parsed batch without checking them."""
    producer_id = batch.producer_id
    has_producer = producer_id or batch.HasField("producer_id")
    fields = (
        batch.compression,
        batch.record_count,
        batch.records_size,
        batch.base_timestamp_ms,
        batch.max_timestamp_ms,
        producer_id if has_producer else NO_PRODUCER,
        batch.producer_epoch if has_producer else -1,
        batch.base_sequence if has_producer else -1,
        batch.transactional,
        batch.control,
    )
    return new(BatchHeader, fields)


def crc_of(header: BatchHeader, records: bytes | memoryview) -> int:
    """Return the CRC-32C of the canonical header (big-endian, fixed width) and the compressed records.

    The result is -1, which no batch states, if damage has left a compression that does not fit into that header.
    """
    compression, count, size, base_ms, max_ms, producer_id, epoch, sequence, transactional, control = header
    if not 0 <= compression <= 0xFF:
        return -1
    flags = (_TRANSACTIONAL if transactional else 0) | (_CONTROL if control else 0)
    canonical = _CANONICAL.pack(compression, count, size, base_ms, max_ms, producer_id, epoch, sequence, flags)
    crc: int = google_crc32c.extend(google_crc32c.value(canonical), records)
    return crc


def split(payload: bytes) -> tuple[pb.RecordBatch, memoryview] | None:
    """Return a serialized batch without its records, and a view of those, which are not copied.

    The result is None unless the batch is encoded as protobuf's libraries do it. It may be valid all the same.
    """
    if (head := _match_head(payload)) is None:
        return None
    size, begin = read_varint(payload, head.end(1) + len(_RECORDS))
    return (pb.RecordBatch.FromString(head[1]), memoryview(payload)[begin:]) if begin + size == len(payload) else None


def parse(payload: bytes) -> tuple[BatchHeader, pb.RecordBatch]:
    """Do the same as `check_record_batch`, and return the parsed batch too."""
    return check_record_batch(payload), pb.RecordBatch.FromString(payload)


def check_record_batch(payload: bytes) -> BatchHeader:
    """Check form and CRC of a serialized batch, and return its header.

    Raises InvalidBatchError for a malformed batch (an enum that is unset or unknown, no records, an incomplete producer
    stamp, an encoding that not all readers take), and CorruptBatchError if the CRC differs. Producer ids below -1
    are reserved for servers (`request_stamp`); a leader refuses them from clients.
    """
    batch, records = split(payload) or _parsed_strictly(payload)
    header = header_of(batch)
    _check_form(batch, header)
    crc = crc_of(header, records)
    if crc != batch.crc32c:
        raise CorruptBatchError(f"the CRC-32C of the batch is {crc:#010x}, but the batch states {batch.crc32c:#010x}")
    return header


def _parsed_strictly(payload: bytes) -> tuple[pb.RecordBatch, bytes]:
    try:
        check_encoding(payload)
        batch = pb.RecordBatch.FromString(payload)
    except DecodeError as error:
        raise InvalidBatchError(f"not a RecordBatch: {error}") from error
    return batch, batch.records


def _check_form(batch: pb.RecordBatch, header: BatchHeader) -> None:
    if header.compression not in COMPRESSIONS:
        known = "unspecified" if header.compression == pb.COMPRESSION_UNSPECIFIED else f"{header.compression}, unknown"
        raise InvalidBatchError(f"compression is {known}")
    if header.record_count == 0:
        raise InvalidBatchError("record_count is 0")
    if header.record_count > MAX_SEQUENCE:
        raise InvalidBatchError(f"record_count {header.record_count} is above {MAX_SEQUENCE}")
    has = batch.HasField
    stamped = has("producer_id")
    if has("producer_epoch") is not stamped or has("base_sequence") is not stamped:
        raise InvalidBatchError("producer_id, producer_epoch and base_sequence must be set together or not at all")
    if stamped and (
        header.producer_id == NO_PRODUCER or header.base_sequence < 0 or not 0 <= header.producer_epoch <= MAX_EPOCH
    ):
        raise InvalidBatchError(
            "producer_id must not be -1, base_sequence must not be negative, producer_epoch in 0..32767"
        )


def build(
    records: Sequence[NewRecord], compression: int = pb.COMPRESSION_NONE, stamp: ProducerStamp = NOT_STAMPED
) -> pb.RecordBatch:
    """Build a batch of at least one record, with its CRC. Its offsets are 0..n-1, relative to the base offset."""
    record_set = pb.RecordSet()
    add = record_set.records.add
    base = records[0].timestamp_ms
    latest = base
    for delta, record in enumerate(records):
        latest = max(latest, record.timestamp_ms)
        added = add(
            offset_delta=delta, timestamp_delta_ms=record.timestamp_ms - base, key=record.key, value=record.value
        )
        for key, value in record.headers:
            added.headers.add(key=key, value=value)
    return seal(
        record_set.SerializeToString(),
        BatchHeader(compression, len(records), 0, base, latest, *stamp, transactional=False, control=False),
    )


def seal(record_set: bytes, header: BatchHeader) -> pb.RecordBatch:
    """Build a batch from a serialized RecordSet: compress it as `header` says, and add its size and the CRC."""
    header = header._replace(records_size=len(record_set))
    records = compress(record_set, header.compression)
    batch = _fields_of(header, records)
    batch.records = records
    return batch


def serialized_head(header: BatchHeader, records: bytes) -> bytes:
    """Return the serialized batch up to the content of `records`, which is not copied.

    `records` is the last field of the message. So head and records together are the batch as protobuf serializes it.
    """
    return _fields_of(header, records).SerializeToString() + _RECORDS + varint(len(records))


def _fields_of(header: BatchHeader, records: bytes) -> pb.RecordBatch:
    """Return the batch without its records, but with the CRC that includes them."""
    batch = pb.RecordBatch()  # setting fields is faster than giving them as arguments
    batch.crc32c = crc_of(header, records)
    batch.compression = header.compression  # type: ignore[assignment]  # a plain int of the enum
    batch.record_count, batch.records_size = header.record_count, header.records_size
    batch.base_timestamp_ms, batch.max_timestamp_ms = header.base_timestamp_ms, header.max_timestamp_ms
    batch.transactional, batch.control = header.transactional, header.control
    if header.producer_id != NO_PRODUCER:
        batch.producer_id = header.producer_id
        batch.producer_epoch = header.producer_epoch
        batch.base_sequence = header.base_sequence
    return batch


def read(batch: pb.RecordBatch) -> Iterable[pb.Record]:
    """Decompress and parse the records of a batch whose CRC has been checked.

    Raises InvalidBatchError if they do not match the header.
    """
    try:
        data = decompress(batch.records, batch.compression, batch.records_size)
        record_set = pb.RecordSet.FromString(data)
    except (ValueError, KeyError, DecodeError) as error:
        raise InvalidBatchError(f"the records of the batch are not readable: {error}") from error
    return record_set.records
