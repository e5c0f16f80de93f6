"""Turns a partition's part of a Fetch response into the batches that a mirror stores. Pure.

Markers and aborted batches become empty batches, and the others lose their producer fields (rule 59 of
replication-rules.md). All batches of the initial copy pass through here. Only records from before Kafka 0.11 are
decompressed and parsed.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from google_crc32c import extend as extend_crc
from google_crc32c import value as crc_of

from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.mirror.kafka.messages import LegacyRecordBatch
from penstock.mirror.source import NO_EPOCH, SourceFault, SourceFaultKind
from penstock.protocol.batch import NO_PRODUCER, NO_TIMESTAMP, BatchHeader
from penstock.protocol.empty_batch import EMPTY_HEADER, EMPTY_PAYLOAD
from penstock.protocol.kafka_batch import HEADER_BYTES, MAGIC, PREFIX_BYTES, kafka_prefix, seal_kafka
from penstock.protocol.kafka_compression import compress_for_kafka, decompress_from_kafka
from penstock.protocol.limits import MAX_BATCH_BYTES, MAX_BATCH_RECORDS
from penstock.protocol.transcoding import to_kafka_records
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND
from penstock.v1.record_pb2 import RecordSet

# base offset, length, leader epoch, magic, CRC, attributes, last offset delta, largest timestamp, producer id, count
_HEADER = struct.Struct(">qiiBIHi8xqq6xi")
# The part of the header that the CRC covers:
_COVERED = struct.Struct(">H20s14si")  # attributes, offset delta and timestamps, the producer's fields, count
_SEAL = struct.Struct(">BI")  # magic, CRC
_NOT_STAMPED = b"\xff" * 14  # producer id, epoch and sequence, each -1
_LENGTH_END = 12  # the base offset and the length field, which the length does not count
_CRC_END = PREFIX_BYTES + _SEAL.size
_RECORDS_BEGIN = PREFIX_BYTES + HEADER_BYTES
_CODEC, _APPEND_TIME, _TRANSACTIONAL, _CONTROL = 0x07, 0x08, 0x10, 0x20  # attributes
_MAX_CODEC = 4
_LZ4_HEAD = bytes.fromhex("04224d18604082")  # in format 0, brokers wrote it with a wrong checksum (KIP-57)


class AbortedTransaction(NamedTuple):
    """An entry of a response's list of aborted transactions. It may begin before the first batch."""

    producer_id: int
    first_offset: int


class CommittedBatches(NamedTuple):
    """What can be copied of a response."""

    batches: list[StoredBatch]
    fault: SourceFault | None = None
    """The fault of the first batch. A later batch's fault is found when a response begins with that batch."""


class _BatchError(Exception):
    def __init__(self, offset: int, problem: str, kind: SourceFaultKind = SourceFaultKind.UNREADABLE) -> None:
        self.fault = SourceFault(kind, f"the batch at offset {offset} {problem}")


def abort_filter(aborted: Iterable[AbortedTransaction]) -> Callable[[int, int, bool], bool]:
    """Return a function that says whether a batch belongs to an aborted transaction.

    Call it for every transactional batch, in the order of the log, with the producer id, the last offset, and whether
    the batch is a marker. A producer's first marker after a listed offset is the one that aborts. So the marker's type
    is not read: Kafka's log cleaner may have removed it.
    """
    not_begun = sorted(aborted, key=lambda entry: entry.first_offset, reverse=True)
    aborting: set[int] = set()

    def is_aborted(producer_id: int, last_offset: int, is_marker: bool) -> bool:
        while not_begun and not_begun[-1].first_offset <= last_offset:
            aborting.add(not_begun.pop().producer_id)
        if is_marker:
            aborting.discard(producer_id)
        return producer_id in aborting

    return is_aborted


def committed_batches(
    records: bytes, aborted: Iterable[AbortedTransaction], offset: int, stable_end: int, now_ms: int
) -> CommittedBatches:
    """Return the batches that end at `offset` or above, and below `stable_end`, as `SourceRead.batches` describes."""
    batches: list[StoredBatch] = []
    try:
        for part in _in_format_2(records):
            _read(batches, part, abort_filter(aborted), range(offset, stable_end), now_ms)
    except _BatchError as error:
        if not batches:
            return CommittedBatches([], error.fault)
    return CommittedBatches(batches)


class _OldMessage(LegacyRecordBatch):  # type: ignore[misc]  # the library has no types
    """A message of format 0 or 1, which may wrap others. The library would decompress them without a limit."""

    # The lengths are unsigned, so that a damaged one cannot send the parser backwards.
    HEADER_STRUCT_V0, HEADER_STRUCT_V1 = struct.Struct(">qIIbb"), struct.Struct(">qIIbbq")

    def _decompress(self, key_offset: int) -> bytes:
        packed, codec = self._read_key_value(key_offset)[1], self.compression_type
        packed = _LZ4_HEAD + packed[len(_LZ4_HEAD) :] if (self.magic, codec) == (0, self.CODEC_LZ4) else packed
        # Penstock's number for a codec is Kafka's plus 1.
        return decompress_from_kafka(packed, codec + 1, MAX_BATCH_BYTES)

    def as_batch(self) -> bytes:
        records, record_set, codec = list(self), RecordSet(), self.compression_type + 1
        base, times = records[0].offset, [one.timestamp if self.magic else NO_TIMESTAMP for one in records]
        for one, delta_ms in zip(records, (time_ms - times[0] for time_ms in times), strict=True):
            record_set.records.add(
                offset_delta=one.offset - base, timestamp_delta_ms=delta_ms, key=one.key, value=one.value
            )
        # The fields after the timestamps are those of an empty batch.
        header = BatchHeader(codec, len(times), 0, times[0], max(times), *EMPTY_HEADER[5:])
        data = compress_for_kafka(b"".join(to_kafka_records(record_set.SerializeToString(), len(times))), codec)
        payload = seal_kafka(header, records[-1].offset - base, data, append_time=bool(self.timestamp_type))
        return kafka_prefix(base, NO_EPOCH, len(payload)) + payload


def _in_format_2(data: bytes) -> Iterator[bytes]:
    """Yield a batch for each old message with which a response begins, and then the rest of it."""
    end = 0
    while len(data) - end > PREFIX_BYTES and (magic := data[end + PREFIX_BYTES]) < MAGIC:
        last_offset, length = struct.unpack_from(">qI", data, begin := end)
        if (end := end + _LENGTH_END + length) > len(data):
            return
        try:
            batch = old.as_batch() if (old := _OldMessage(data[begin:end], magic)).validate_crc() else None
        except Exception as error:  # truncated input makes the library raise all kinds of errors
            raise _BatchError(last_offset, f"has format {magic}, and cannot be converted: {error}") from error
        if batch is None:
            raise _BatchError(last_offset, "has a wrong CRC", SourceFaultKind.UNAVAILABLE)
        yield batch
    yield data[end:]


def _read(  # noqa: C901  one loop, because a call for each step would cost more than the step
    batches: list[StoredBatch], data: bytes, is_aborted: Callable[[int, int, bool], bool], wanted: range, now_ms: int
) -> None:
    view, size, end, next_offset, stable_end = memoryview(data), len(data), 0, wanted.start, wanted.stop
    while size - end >= _RECORDS_BEGIN:
        begin = end
        base, length, epoch, magic, crc, attributes, delta, time_ms, producer, count = _HEADER.unpack_from(data, begin)
        end += _LENGTH_END + length
        if magic != MAGIC or end - begin < _RECORDS_BEGIN:
            raise _BatchError(base, "is shorter than its header" if magic == MAGIC else f"has the format {magic}")
        if end > size:  # the response ends within it
            return
        if crc_of(view[begin + _CRC_END : end]) != crc:
            raise _BatchError(base, "has a wrong CRC", SourceFaultKind.UNAVAILABLE)
        last = base + delta
        if last >= stable_end:
            return
        is_marker = attributes & _CONTROL != 0
        is_empty = (attributes & _TRANSACTIONAL and is_aborted(producer, last, is_marker)) or is_marker or not count
        # Skip batches below the wanted offset, and markers at an offset already passed: Penstock's Kafka listener puts
        # one at the last offset of a batch that has lost its last record.
        if last < next_offset and delta >= 0 and (is_marker or not batches):
            continue
        if delta < 0 or base < (next_offset if batches else 0):
            raise _BatchError(base, f"ends at {last}, which is out of order")
        next_offset = last + 1
        if is_empty:
            batches.append(empty_batch(base, last, epoch, min(time_ms, now_ms)))
            continue
        is_large = length > MAX_BATCH_BYTES or count > MAX_BATCH_RECORDS
        if is_large or not 0 < count <= delta + 1 or attributes & _CODEC > _MAX_CODEC:
            _check_content(base, end - begin - PREFIX_BYTES, count, delta, attributes)
        is_plain = producer == NO_PRODUCER and not attributes & _TRANSACTIONAL
        batch = StoredBatch(
            base_offset=base,
            last_offset=last,
            leader_epoch=epoch,
            # Kafka does not keep the time of an append. Retention uses this one for records without timestamps.
            append_time_ms=time_ms if 0 <= time_ms <= now_ms else now_ms,
            kafka_batch=data[begin + PREFIX_BYTES : end] if is_plain else _without_producer(view, begin, end),
        )
        if attributes & _APPEND_TIME:
            batch.timestamp_type, batch.append_time_ms = TIMESTAMP_TYPE_APPEND, time_ms
        batches.append(batch)


def empty_batch(base: int, last: int, epoch: int, time_ms: int) -> StoredBatch:
    """Return a batch without records. Its time must not keep retention from the batches after it."""
    return StoredBatch(
        base_offset=base, last_offset=last, leader_epoch=epoch, append_time_ms=max(0, time_ms), batch=EMPTY_PAYLOAD
    )


def _without_producer(view: memoryview, begin: int, end: int) -> bytes:
    """Do what `payload.plain` does, with one copy of the records instead of two."""
    attributes, unchanged, _, count = _COVERED.unpack_from(view, begin + _CRC_END)
    head = _COVERED.pack(attributes & ~_TRANSACTIONAL, unchanged, _NOT_STAMPED, count)
    records = view[begin + _RECORDS_BEGIN : end]
    return b"".join((_SEAL.pack(MAGIC, extend_crc(crc_of(head), records)), head, records))


def _check_content(base: int, size: int, count: int, delta: int, attributes: int) -> None:
    if size > MAX_BATCH_BYTES:
        raise _BatchError(base, f"has {size} bytes, the limit is {MAX_BATCH_BYTES}")
    if count > MAX_BATCH_RECORDS:
        raise _BatchError(base, f"has {count} records, the limit is {MAX_BATCH_RECORDS}")
    if not 0 < count <= delta + 1:
        raise _BatchError(base, f"has {count} records for {delta + 1} offsets")
    if attributes & _CODEC > _MAX_CODEC:
        raise _BatchError(base, f"has the unknown compression {attributes & _CODEC}")
