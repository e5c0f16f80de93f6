"""Checks the records of a producer's Kafka batch, and corrects what the batch says of them. Pure.

Kafka does the same before it appends a batch, so clients get away with a wrong largest timestamp. The checks are those
without which a consumer could not read the records.
"""

from typing import NamedTuple

from penstock.protocol.batch import NO_TIMESTAMP, BatchHeader, InvalidBatchError
from penstock.protocol.compiled import kafka_times
from penstock.protocol.kafka_batch import HEADER_BYTES, seal_kafka
from penstock.protocol.kafka_compression import compress_for_kafka
from penstock.protocol.kafka_records import decode_records, encode_records, signed_at

_TIMES = range(-(2**63), 2**63)


class RecordSurvey(NamedTuple):
    """What the records of a batch say."""

    smallest_ms: int
    """The smallest timestamp other than NO_TIMESTAMP, or that if no record has one."""
    largest_ms: int
    is_numbered: bool = True
    """Whether the offset deltas are 0, 1, 2 and so on."""


def survey_records(header: BatchHeader, data: bytes) -> RecordSurvey:
    """Read the uncompressed records of a batch that has some. Raises InvalidBatchError."""
    if usual := kafka_times(data, 0, header.record_count, header.base_timestamp_ms):
        return RecordSurvey(*usual)
    position, times, is_numbered = 0, set(), True
    for number in range(header.record_count):
        try:
            time_delta, offset_delta, position = _record(data, position)
        except IndexError:
            raise InvalidBatchError(f"the batch ends within record {number}") from None
        except InvalidBatchError as error:
            raise InvalidBatchError(f"record {number} is malformed: {error}") from error
        times.add(header.base_timestamp_ms + time_delta)
        is_numbered &= offset_delta == number
    if position != len(data):
        raise InvalidBatchError(f"{header.record_count} records have {position} bytes, but the batch has {len(data)}")
    if min(times) not in _TIMES or max(times) not in _TIMES:
        raise InvalidBatchError("the timestamp of a record has more than 64 bits")
    return RecordSurvey(min(times - {NO_TIMESTAMP}, default=NO_TIMESTAMP), max(times), is_numbered)


def _record(data: bytes, position: int) -> tuple[int, int, int]:
    """Return the timestamp delta and the offset delta of a record, and where it ends."""
    size, begin = signed_at(data, position)
    time_delta, position = signed_at(data, begin + 1)  # after the attributes
    offset_delta, position = signed_at(data, position)
    headers, position = signed_at(data, _after(data, _after(data, position)))
    for _ in range(headers):
        if signed_at(data, position)[0] < 0:
            raise InvalidBatchError("a header has no name")
        position = _after(data, _after(data, position))
    if headers < 0 or position != begin + size:
        raise InvalidBatchError("its fields do not have the length that it states")
    return time_delta, offset_delta, position


def _after(data: bytes, position: int) -> int:
    """Return where a length and its content end. A negative length stands for an absent field."""
    size, position = signed_at(data, position)
    return position + max(0, size)


def with_largest_time(header: BatchHeader, payload: bytes, largest_ms: int) -> tuple[BatchHeader, bytes]:
    """Return a producer's batch with this largest timestamp. Its records stay as they are."""
    if header.max_timestamp_ms == largest_ms:
        return header, payload
    header = header._replace(max_timestamp_ms=largest_ms)
    return header, seal_kafka(header, header.record_count - 1, memoryview(payload)[HEADER_BYTES:])


def renumbered(header: BatchHeader, data: bytes) -> bytes:
    """Return the payload of a batch whose uncompressed records are `data`, with the offsets 0, 1, 2 and so on."""
    records = decode_records(data, header.record_count)._replace(offset_deltas=range(header.record_count))
    return seal_kafka(header, header.record_count - 1, compress_for_kafka(encode_records(records), header.compression))
