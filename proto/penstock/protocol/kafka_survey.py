"""Checks the records of a producer's Kafka batch, and corrects what the batch says of them. Pure.

Kafka does the same before it appends a batch, so clients get away with a wrong largest timestamp. The checks are those
without which a consumer could not read the records.

Records are taken in blocks of 64, in which offset deltas differ only in their first byte. If all records of a block are
laid out like its first, comparing their bytes column by column proves that, and is much quicker than reading each.
"""

from itertools import chain
from typing import NamedTuple

from penstock.protocol.batch import NO_TIMESTAMP, BatchHeader, InvalidBatchError
from penstock.protocol.kafka_batch import HEADER_BYTES, seal_kafka
from penstock.protocol.kafka_compression import compress_for_kafka
from penstock.protocol.kafka_records import decode_records, encode_records
from penstock.protocol.tuples import new
from penstock.protocol.varints import read_varint

BLOCK_RECORDS = 64
FEWEST_COMPARED = 12
"""Fewer records than this are read more quickly than compared."""
MOST_COMPARED_HEADER_BYTES = 64
ANY_HEADERS = 1 << 62
_MIN_INT64, _MAX_INT64 = -(2**63), 2**63 - 1
_WRONG_LENGTH = "its fields do not have the length that it states"
_OFFSET_BYTES = {first: bytes(range(first, first + 0x80, 2)) for first in (0, 0x80)}
"""The first byte of each offset delta of a block, without and with more bytes after it."""

type _Places = tuple[int, int, int, int, int, int, int]
"""Where in the data a record has its timestamp delta and its offset delta, where the contents of its key and its value
begin and end, and where it ends."""


class RecordSurvey(NamedTuple):
    """What the records of a batch say."""

    smallest_ms: int
    """The smallest timestamp other than NO_TIMESTAMP, or that if no record has one."""
    largest_ms: int
    is_numbered: bool = True
    """Whether the offset deltas are 0, 1, 2 and so on."""


def survey_records(header: BatchHeader, data: bytes, at: int = 0, most_headers: int = ANY_HEADERS) -> RecordSurvey:
    """Read the uncompressed records of a batch that has some, which begin at `at`. Raises InvalidBatchError.

    It also raises that instead of reading more than `most_headers` headers. Each block adds its share of them to what
    may be read, so that a batch with too many is given up early.
    """
    start, count, is_numbered, headers_left = at, header.record_count, True, 0
    stamps: set[int] = set()  # the timestamp deltas, in zigzag encoding
    for number in range(0, count, BLOCK_RECORDS):
        block = range(number, min(count, number + BLOCK_RECORDS))
        headers_left += most_headers * len(block) // count
        if len(block) >= FEWEST_COMPARED:
            places, is_right, headers_left = _read(data, at, block[:1], stamps, headers_left)
            is_numbered &= is_right
            if _are_alike(data, at, places, len(block), stamps):
                at += len(block) * (places[-1] - at)
                continue
            at, block = places[-1], block[1:]
        places, is_right, headers_left = _read(data, at, block, stamps, headers_left)
        at, is_numbered = places[-1], is_numbered and is_right
    if at != len(data):
        raise InvalidBatchError(f"{count} records have {at - start} bytes, but the batch has {len(data) - start}")
    times = sorted([header.base_timestamp_ms + (stamp >> 1 ^ -(stamp & 1)) for stamp in stamps])
    smallest_ms, largest_ms = times[0], times[-1]
    if smallest_ms < _MIN_INT64 or largest_ms > _MAX_INT64 or max(stamps) >> 64:
        raise InvalidBatchError("the timestamp of a record has more than 64 bits")
    if smallest_ms == NO_TIMESTAMP != largest_ms:
        smallest_ms = times[1]
    return new(RecordSurvey, (smallest_ms, largest_ms, is_numbered))


def _read(  # noqa: C901, PLR0912, PLR0915 - see below
    data: bytes, at: int, numbers: range, stamps: set[int], headers_left: int
) -> tuple[_Places, bool, int]:
    """Check records, and add to `stamps`.

    Return the places of the last, whether all have their numbers as offsets, and how many more headers may be read.

    Numbers of one or two bytes are read in place, since a call for each would take three times as long. They stay in
    zigzag encoding, where an odd number is negative.
    """
    is_numbered = True
    try:
        for number in numbers:
            if (size := data[at]) < 0x80:
                at += 1
            elif (more := data[at + 1]) < 0x80:
                size, at = size + more * 0x80 - 0x80, at + 2
            else:
                size, at = read_varint(data, at)
            time_at = at + 1  # after the attributes
            if (stamp := data[time_at]) < 0x80:
                offset_at = at + 2
            else:
                stamp, offset_at = read_varint(data, time_at)
            stamps.add(stamp)
            if (offset := data[offset_at]) < 0x80:
                key_at = offset_at + 1
            elif (more := data[offset_at + 1]) < 0x80:
                offset, key_at = offset + more * 0x80 - 0x80, offset_at + 2
            else:
                offset, key_at = read_varint(data, offset_at)
            if offset != number + number:
                is_numbered = False
            if (length := data[key_at]) < 0x80:
                key_at += 1
            else:
                length, key_at = read_varint(data, key_at)
            key_end = key_at if length & 1 else key_at + (length >> 1)
            if (length := data[key_end]) < 0x80:
                value_at = key_end + 1
            elif (more := data[key_end + 1]) < 0x80:
                length, value_at = length + more * 0x80 - 0x80, key_end + 2
            else:
                length, value_at = read_varint(data, key_end)
            value_end = value_at if length & 1 else value_at + (length >> 1)
            end = value_end + 1
            if headers := data[value_end]:
                if headers > 0x7F:
                    headers, end = read_varint(data, value_end)
                if headers & 1:
                    raise InvalidBatchError(_WRONG_LENGTH)  # noqa: TRY301 - as below
                if (headers_left := headers_left - (headers >> 1)) < 0:
                    raise InvalidBatchError("it has too many headers")  # noqa: TRY301 - as below
                end = _after_headers(data, end, headers >> 1)
            if (end - at) * 2 != size:
                raise InvalidBatchError(_WRONG_LENGTH)  # noqa: TRY301 - it gets the number of the record
            at = end
    except IndexError:
        raise InvalidBatchError(f"the batch ends within record {number}") from None
    except (InvalidBatchError, OverflowError) as error:
        raise InvalidBatchError(f"record {number} is malformed: {error}") from error
    return (time_at, offset_at, key_at, key_end, value_at, value_end, end), is_numbered, headers_left


def _are_alike(data: bytes, begin: int, places: _Places, count: int, stamps: set[int]) -> bool:
    """Whether a block of `count` records is laid out like the first, which was read. If so, add to `stamps`.

    The others may differ from it only in the contents of key and value, and in the low seven bits of their deltas.
    """
    time_at, offset_at, key_at, key_end, value_at, value_end, end = places
    size = end - begin
    stop = begin + count * size
    if stop > len(data) or end - value_end > MOST_COMPARED_HEADER_BYTES:
        return False
    if data[offset_at:stop:size] != _OFFSET_BYTES[data[offset_at] & 0x80][:count]:
        return False
    before_key = chain(range(begin, time_at), range(time_at + 1, offset_at), range(offset_at + 1, key_at))
    for at in chain(before_key, range(key_end, value_at), range(value_end, end)):
        if data[at:stop:size].count(data[at]) != count:
            return False
    firsts = set(data[time_at:stop:size])
    if len(firsts) > 1:
        if min(firsts) < 0x80 <= max(firsts):
            return False
        high_bits = read_varint(data, time_at)[0] & ~0x7F
        stamps.update([high_bits | first & 0x7F for first in firsts])
    return True


def _after_headers(data: bytes, at: int, count: int) -> int:
    """Return where `count` headers end. Lengths are read as in `_read`. A negative one stands for an absent value."""
    for _ in range(count):
        if (length := data[at]) < 0x80:
            at += 1
        else:
            length, at = read_varint(data, at)
        if length & 1:
            raise InvalidBatchError("a header has no name")
        at += length >> 1
        if (length := data[at]) < 0x80:
            at += 1
        else:
            length, at = read_varint(data, at)
        if not length & 1:
            at += length >> 1
    return at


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
