"""Kafka's record batches (magic 2): their header, CRC and validation, and the bytes that a log does not store.

The stored payload is Kafka's batch without its first 16 bytes (base offset, length, partition leader epoch). The CRC
does not cover those, and a log knows them. So a payload begins with the magic byte 2, which no serialized `RecordBatch`
does. Does not read records: see `kafka_records`.
"""

import struct
from typing import NamedTuple

import google_crc32c

from penstock.protocol.batch import (
    NO_PRODUCER,
    NO_TIMESTAMP,
    NOT_STAMPED,
    BatchHeader,
    CorruptBatchError,
    InvalidBatchError,
)
from penstock.protocol.markers import COMMIT, is_commit
from penstock.protocol.tuples import new
from penstock.v1 import record_pb2 as pb

MAGIC = 2
PREFIX_BYTES = 16
HEADER_BYTES = 45
"""The size of the payload's header. The records follow it."""

# magic, CRC, attributes, last offset delta, base and max timestamp, producer id, epoch, base sequence, record count
_HEADER = struct.Struct(">BIhiqqqhii")
_PREFIX = struct.Struct(">qii")  # base offset, size of what follows it, leader epoch
_LENGTH_END = 12
_CRC_BEGIN = 5
"""Where the part of the payload begins that the CRC covers."""
_CODEC, _APPEND_TIME, _TRANSACTIONAL, _CONTROL = 0x07, 0x08, 0x10, 0x20  # attributes
_FROM_PRODUCERS = _CODEC | _TRANSACTIONAL | _CONTROL
_MAX_CODEC = 4
_CODEC_AT = PREFIX_BYTES + _CRC_BEGIN + 1  # the lower byte of the attributes, in a whole batch
_CONTROL_RECORD = struct.Struct(">BBBBBhhBhiB")


class KafkaFields(NamedTuple):
    """What the header of a Kafka batch says beyond `BatchHeader`."""

    last_offset_delta: int
    append_time: bool
    """The time of each record is the header's largest timestamp."""


def is_kafka(payload: bytes) -> bool:
    """Whether a stored payload is a Kafka batch. Otherwise it is a serialized RecordBatch."""
    return payload[:1] == b"\x02"


def is_compressed(batch: bytes | bytearray | memoryview) -> bool:
    """Whether a whole Kafka batch, which need not be checked, says that its records are compressed."""
    return len(batch) > _CODEC_AT and bool(batch[_CODEC_AT] & _CODEC)


def has_append_time(batch: bytes | bytearray | memoryview) -> bool:
    """Whether a whole Kafka batch, which need not be checked, says that a server has set its times."""
    return len(batch) > _CODEC_AT and bool(batch[_CODEC_AT] & _APPEND_TIME)


def parse_kafka(batch: bytes | bytearray | memoryview) -> tuple[BatchHeader, bytes]:
    """Check a whole Kafka batch of a producer, and return its header and the payload to be stored.

    Raises InvalidBatchError for a malformed batch, and CorruptBatchError if the CRC differs. Does not look into the
    records. `records_size` of the header is 0, because Kafka's batches do not state it.
    """
    view = memoryview(batch)
    if len(view) < PREFIX_BYTES + HEADER_BYTES:
        raise InvalidBatchError(
            f"a record batch has at least {PREFIX_BYTES + HEADER_BYTES} bytes, this has {len(view)}"
        )
    if view[PREFIX_BYTES] != MAGIC:
        raise InvalidBatchError(
            f"the record batch has format {view[PREFIX_BYTES]}, but only format {MAGIC} is supported"
        )
    length = _PREFIX.unpack_from(view)[1]
    if length != len(view) - _LENGTH_END:
        raise InvalidBatchError(f"the batch states a length of {length}, but {len(view) - _LENGTH_END} bytes follow")
    payload = bytes(view[PREFIX_BYTES:])
    header = check_kafka(payload)
    attributes, last_delta = _HEADER.unpack_from(payload)[2:4]
    if attributes & ~_FROM_PRODUCERS:
        raise InvalidBatchError(f"attributes {attributes:#06x} are unknown, or only servers may set them")
    if not 0 < header.record_count == last_delta + 1:
        raise InvalidBatchError(
            f"the batch has {header.record_count} records, but its last offset delta is {last_delta}"
        )
    return header, payload


def without_ignored_fields(batch: bytes | bytearray | memoryview) -> bytes:
    """Return a producer's whole batch without what Kafka clears or ignores, and `parse_kafka` would refuse.

    These are attributes that only servers set or nobody knows, and a producer id below -1. A batch that is too short,
    or whose CRC differs, is returned as it is.
    """
    prefix, payload = bytes(batch[:PREFIX_BYTES]), memoryview(batch)[PREFIX_BYTES:]
    if len(payload) < HEADER_BYTES or payload[0] != MAGIC:
        return bytes(batch)
    fields = list(_HEADER.unpack_from(payload))
    if fields[1] != google_crc32c.value(payload[_CRC_BEGIN:]):
        return bytes(batch)
    fields[2] &= _FROM_PRODUCERS
    if fields[6] < NO_PRODUCER:
        fields[6:9] = NOT_STAMPED
    return prefix + _sealed(fields, payload[HEADER_BYTES:])


def check_kafka(payload: bytes) -> BatchHeader:
    """Check CRC and form of a payload, and return its header. Accepts what compaction leaves: gaps and empty batches.

    Raises InvalidBatchError and CorruptBatchError.
    """
    if len(payload) < HEADER_BYTES or payload[0] != MAGIC:
        raise InvalidBatchError("not a Kafka batch of format 2")
    _, crc, attributes, last_delta, _, _, producer_id, epoch, sequence, count = fields = _HEADER.unpack_from(payload)
    found = google_crc32c.value(memoryview(payload)[_CRC_BEGIN:])
    if found != crc:
        raise CorruptBatchError(f"the CRC-32C of the batch is {found:#010x}, but the batch states {crc:#010x}")
    if attributes & _CODEC > _MAX_CODEC:
        raise InvalidBatchError(f"compression {attributes & _CODEC} is unknown")
    if not 0 <= count <= last_delta + 1:
        raise InvalidBatchError(f"the batch has {count} records, but its last offset delta is {last_delta}")
    if producer_id == NO_PRODUCER:  # epoch and sequence then mean nothing: some clients write 0, others -1
        if attributes & (_TRANSACTIONAL | _CONTROL):
            raise InvalidBatchError("a transactional batch needs a producer id")
    elif producer_id < 0 or epoch < 0 or (sequence < 0 and not attributes & _CONTROL):
        raise InvalidBatchError("producer id, epoch and base sequence must not be negative")
    return _header_of(fields)


def header_of_kafka(payload: bytes) -> BatchHeader:
    """Return the header of a payload without checking it."""
    return _header_of(_HEADER.unpack_from(payload))


def _header_of(fields: tuple[int, ...]) -> BatchHeader:
    _, _, attributes, _, base_ms, max_ms, producer_id, epoch, sequence, count = fields
    if producer_id == NO_PRODUCER:
        epoch = sequence = -1
    codec, transactional, control = attributes & _CODEC, attributes & _TRANSACTIONAL != 0, attributes & _CONTROL != 0
    return new(
        BatchHeader, (codec + 1, count, 0, base_ms, max_ms, producer_id, epoch, sequence, transactional, control)
    )


def fields_of_kafka(payload: bytes) -> KafkaFields:
    """Return the other fields of the header."""
    attributes, last_delta = _HEADER.unpack_from(payload)[2:4]
    return KafkaFields(last_delta, bool(attributes & _APPEND_TIME))


def kafka_prefix(base_offset: int, leader_epoch: int, payload_bytes: int) -> bytes:
    """Return the 16 bytes before a payload of this size, as Kafka's clients expect them in a Fetch response."""
    return _PREFIX.pack(base_offset, PREFIX_BYTES - _LENGTH_END + payload_bytes, leader_epoch)


def with_append_time(payload: bytes, now_ms: int) -> bytes:
    """Return the payload with `now_ms` as the time of each record, and a new CRC."""
    fields = list(_HEADER.unpack_from(payload))
    fields[2] |= _APPEND_TIME
    fields[5] = now_ms
    return _sealed(fields, memoryview(payload)[HEADER_BYTES:])


def with_stamp(payload: bytes, producer_id: int, producer_epoch: int) -> bytes:
    """Return the payload with another producer id and epoch, and a new CRC. The sequence stays."""
    fields = list(_HEADER.unpack_from(payload))
    fields[6:8] = producer_id, producer_epoch
    return _sealed(fields, memoryview(payload)[HEADER_BYTES:])


def without_producer(payload: bytes) -> bytes:
    """Return the payload as one that belongs to no producer and no transaction, with a new CRC."""
    fields = list(_HEADER.unpack_from(payload))
    fields[2] &= ~_TRANSACTIONAL
    fields[6:9] = NOT_STAMPED
    return _sealed(fields, memoryview(payload)[HEADER_BYTES:])


def seal_kafka(
    header: BatchHeader, last_offset_delta: int, records: bytes | memoryview, *, append_time: bool = False
) -> bytes:
    """Build a payload from compressed records. `header.compression` says how they are compressed.

    Producer ids below -1 stand for the `request_id` of a Publish, which Kafka does not know. They are left out.
    """
    attributes = (
        header.compression - 1
        | (_APPEND_TIME if append_time else 0)
        | (_TRANSACTIONAL if header.transactional else 0)
        | (_CONTROL if header.control else 0)
    )
    stamp = header[5:8] if header.producer_id >= 0 else NOT_STAMPED
    times = (header.base_timestamp_ms, header.max_timestamp_ms)
    return _sealed([MAGIC, 0, attributes, last_offset_delta, *times, *stamp, header.record_count], records)


def _sealed(fields: list[int], records: bytes | memoryview) -> bytes:
    """Return a payload with its CRC."""
    head = _HEADER.pack(*fields)
    fields[1] = google_crc32c.extend(google_crc32c.value(head[_CRC_BEGIN:]), records)
    return b"".join((_HEADER.pack(*fields), records))


def control_batch(marker: BatchHeader) -> bytes:
    """Return the control batch that tells Kafka's clients what a marker says (`protocol.markers`).

    Key: version 0, type (0: abort, 1: commit). Value: version 0, epoch of the transaction's coordinator, which clients
    do not use.
    """
    kind = 1 if is_commit(marker) else 0
    # length, attributes, timestamp delta, offset delta; key length and key; value length and value; number of headers
    record = _CONTROL_RECORD.pack(2 * (_CONTROL_RECORD.size - 1), 0, 0, 0, 2 * 4, 0, kind, 2 * 6, 0, 0, 0)
    header = marker._replace(compression=pb.COMPRESSION_NONE, record_count=1, base_sequence=-1)
    return seal_kafka(header, 0, record)


HIDDEN = control_batch(
    BatchHeader(pb.COMPRESSION_NONE, 1, 0, NO_TIMESTAMP, NO_TIMESTAMP, 0, 0, COMMIT, transactional=True, control=True)
)
"""A control batch for an offset at which Kafka's clients get no record. Most of them skip it as a commit marker, but
some hand it to the program.
"""
