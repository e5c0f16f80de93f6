"""Encodes a RecordSet by hand, which producing clients do for every record.

The result equals protobuf's encoding of `penstock.v1.RecordSet` byte for byte (tests/protocol compares them), but takes
much less time. A batch is kept as columns, and most bytes of a record are the same as in its neighbour or come from a
table. Accepts only `bytes`, as protobuf does. Does not read records.
"""

import itertools
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from operator import add, eq, index, itemgetter
from typing import Any

from penstock.protocol.varints import varint
from penstock.v1 import record_pb2 as pb

TABLE_SIZE = 4096
"""Smaller numbers are looked up in a table, larger ones are computed."""
MIN_UNIFORM_RECORDS = 8
"""Records of one size are encoded run by run if this many have the same timestamp, on average."""
OPENING_TABLES = 24
"""Number of cached tables with the first bytes of records. Each is for one record size and has up to TABLE_SIZE
entries."""
HEADER_OPENINGS, LONGEST_CACHED_OPENING = 4096, 128
"""Number of cached first bytes of headers, and the size of the longest. Together they take less than 4 MiB."""

MIN_INT64, MAX_INT64 = -(1 << 63), (1 << 63) - 1
_RECORD = b"\n"  # RecordSet.records
_OFFSET, _TIMESTAMP, _KEY, _VALUE, _HEADER = b"\x08", b"\x10", b"\x1a", b'"', b"*"  # the fields of Record
_NAME, _CONTENT = b"\n", b"\x12"  # the fields of Header

type Stamps = Sequence[tuple[int, int]]
"""Runs of equal timestamps: index of the first record of the run, timestamp in ms. The first run begins at 0."""


_VARINTS = [varint(number) for number in range(TABLE_SIZE)]
_RECORDS = [_RECORD + encoded for encoded in _VARINTS]
_OFFSETS = [b"", *(_OFFSET + encoded for encoded in _VARINTS[1:])]
_TIMESTAMPS = [b"", *(_TIMESTAMP + encoded for encoded in _VARINTS[1:])]
_KEYS = [_KEY + encoded for encoded in _VARINTS]
_VALUES = [_VALUE + encoded for encoded in _VARINTS]
_FIELD_SIZES = [len(head) + size for size, head in enumerate(_VALUES)]
_header_openings: dict[str, dict[int, bytes]] = {}
"""By the name of a header and the size of its value."""
_cached_so_far = itertools.count()


def unrolled[T](stamps: Sequence[tuple[int, T]], count: int) -> list[T]:
    """Return the timestamp of each of `count` records, in order. `stamps` are runs, as in `Stamps`."""
    if len(stamps) == count and all(map(eq, map(itemgetter(0), stamps), range(count), strict=True)):
        return list(map(itemgetter(1), stamps))
    out: list[T] = []
    for (start, stamp), (end, _) in itertools.pairwise((*stamps, (count, stamps[0][1]))):
        out += [stamp] * (end - start)
    return out


def checked_content(content: bytes | None) -> bytes | None:
    """Return a key or value in a form that can be encoded. Raises TypeError for anything except bytes and None."""
    if content is None or type(content) is bytes:
        return content
    if not isinstance(content, bytes):
        raise TypeError(f"expected bytes, {type(content).__name__} found")
    return b"".join((content,))  # converts an instance of a subclass to plain bytes


def checked_timestamp(timestamp_ms: int, base_timestamp_ms: int | None = None) -> int:
    """Return a timestamp if it can be encoded relative to the first one of its batch. Raises TypeError, ValueError."""
    number = index(timestamp_ms)
    delta = 0 if base_timestamp_ms is None else number - base_timestamp_ms
    if not (MIN_INT64 <= number <= MAX_INT64 and MIN_INT64 <= delta <= MAX_INT64):
        raise ValueError(f"Value out of range: {number}")
    return number


def encode_headers(headers: Iterable[tuple[str, bytes | None]]) -> bytes:
    """Encode the headers of a record. Raises TypeError or ValueError if one is invalid."""
    parts: list[bytes] = []
    for name, content in headers:
        if type(content) is bytes and type(name) is str:
            try:
                parts.append(_header_openings[name][len(content)])
            except KeyError:
                parts.append(_cached_header_opening(name, len(content)))
            parts.append(content)
        else:
            text, checked = _checked_name(name), checked_content(content)
            parts += (_header_opening(text, None if checked is None else len(checked)), checked or b"")
    return b"".join(parts)


def _checked_name(name: str | None) -> str:
    if name is None:  # protobuf would take it for an empty name
        raise TypeError("the name of a header is None")
    return name if type(name) is str else pb.Header(key=name).key  # protobuf accepts some bytes


def _header_opening(name: str, size: int | None) -> bytes:
    """Return all that comes before a header's value. `size` is None if it has no value."""
    encoded = name.encode()
    fields = _NAME + varint(len(encoded)) + encoded if encoded else b""
    if size is not None:
        fields += _CONTENT + varint(size)
    return _HEADER + varint(len(fields) + (size or 0)) + fields


def _cached_header_opening(name: str, size: int) -> bytes:
    """Return an opening, and keep it. Names and sizes repeat, even where values do not."""
    opening = _header_opening(name, size)
    if len(opening) <= LONGEST_CACHED_OPENING:
        if not next(_cached_so_far) % HEADER_OPENINGS:
            _header_openings.clear()
        _header_openings.setdefault(name, {})[size] = opening
    return opening


def encode_record_set(
    values: Sequence[bytes | None], keys: Sequence[bytes | None] | None, headers: Mapping[int, bytes], stamps: Stamps
) -> bytes:
    """Serialize records in order. Offsets count from 0, and timestamps are relative to the first one.

    The functions above must have checked all arguments. `keys` is None if no record has a key. `headers` is keyed by
    the record's index, as returned by `encode_headers`.
    """
    count, base_ms = len(values), stamps[0][1]
    times = list(zip(map(itemgetter(0), stamps), _timestamp_fields(stamps, base_ms), strict=True))
    may_be_alike = keys is None and not headers and count >= len(times) * MIN_UNIFORM_RECORDS
    if may_be_alike and (size := _common_size(values)) is not None:
        parts: list[bytes] = []
        for (start, time), (end, _) in itertools.pairwise((*times, (count, b""))):
            parts += _encode_alike(start, values[start:end], time + _VALUE + varint(size), size)
        return b"".join(parts)
    own_headers = [headers.get(number, b"") for number in range(count)] if headers else None
    return b"".join(_encode_each(values, keys, own_headers, unrolled(times, count) if len(times) > 1 else None))


def _common_size(values: Sequence[bytes | None]) -> int | None:
    """Return the size of the values if they all have the same. None otherwise."""
    try:
        sizes = set(map(len, values))  # type: ignore[arg-type]  # None has no length: see below
    except TypeError:
        return None
    return sizes.pop() if len(sizes) == 1 else None


def _encode_alike(start: int, run: Sequence[bytes | None], middle: bytes, size: int) -> Sequence[bytes]:
    """Encode records that differ only in offset and content."""
    end = start + len(run)
    following = len(middle) + size
    woven: list[Any] = [middle] * (3 * len(run))
    if end <= TABLE_SIZE:
        woven[0::3] = _openings(following, 1 << (end - 1).bit_length())[
            start:end
        ]  # rounded up, so that few tables are needed
    else:
        woven[0::3] = [_opening(offset, following) for offset in _offset_fields(start, end)]
    woven[2::3] = run
    return woven


@lru_cache(maxsize=OPENING_TABLES)
def _openings(following: int, count: int) -> tuple[bytes, ...]:
    """Return the openings of the first `count` records of a batch."""
    return tuple(_opening(offset, following) for offset in _OFFSETS[:count])


def _opening(offset: bytes, following: int) -> bytes:
    """Return the first bytes of a record: tag, length and offset, if `following` bytes come after them."""
    return _RECORD + varint(len(offset) + following) + offset


def _encode_each(
    values: Sequence[bytes | None],
    keys: Sequence[bytes | None] | None,
    headers: Sequence[bytes] | None,
    times: Sequence[bytes] | None,
) -> Sequence[bytes]:
    """Encode any records, column by column. `headers` and `times` are encoded already."""
    count = len(values)
    offsets = _offset_fields(0, count)
    columns: list[Sequence[bytes]] = [offsets]
    lengths: Iterable[int] = map(len, offsets)
    if times is not None:
        columns.append(times)
        lengths = map(add, lengths, map(len, times), strict=True)
    if keys is not None:
        heads, contents, sizes = _columns_of(keys, _KEYS, _KEY)
        columns += (heads, contents)
        lengths = map(add, lengths, sizes, strict=True)
    heads, contents, sizes = _columns_of(values, _VALUES, _VALUE)
    columns += (heads, contents)
    if headers is not None:
        columns.append(headers)
        lengths = map(add, lengths, map(len, headers), strict=True)
    columns.insert(0, _looked_up(_RECORDS, _RECORD, list(map(add, lengths, sizes, strict=True))))
    woven = [b""] * (len(columns) * count)
    for slot, column in enumerate(columns):
        woven[slot :: len(columns)] = column
    return woven


def _columns_of(
    contents: Sequence[bytes | None], table: Sequence[bytes], tag: bytes
) -> tuple[Sequence[bytes], Sequence[bytes], Sequence[int]]:
    """Return the bytes before each content (none if it is absent), the contents, and the size of both together."""
    try:
        sizes = [len(content) for content in contents]  # type: ignore[arg-type]  # None has no length: below
        looked_up = itemgetter(*sizes, 0)  # with one number alone, it would return no tuple
        return looked_up(table)[:-1], contents, looked_up(_FIELD_SIZES)[:-1]  # type: ignore[return-value]  # no None
    except TypeError, IndexError:
        present = [content or b"" for content in contents]
    heads = _looked_up(table, tag, list(map(len, present)))
    heads = [b"" if content is None else head for content, head in zip(contents, heads, strict=True)]
    return heads, present, list(map(add, map(len, heads), map(len, present), strict=True))


def _looked_up(table: Sequence[bytes], tag: bytes, numbers: Sequence[int]) -> list[bytes]:
    """Return tag and varint of each number. `table` contains those below TABLE_SIZE."""
    return [table[number] if number < TABLE_SIZE else tag + varint(number) for number in numbers]


def _offset_fields(start: int, end: int) -> list[bytes]:
    if end <= TABLE_SIZE:
        return _OFFSETS[start:end]
    return [_OFFSETS[number] if number < TABLE_SIZE else _OFFSET + varint(number) for number in range(start, end)]


def _timestamp_fields(stamps: Stamps, base_ms: int) -> list[bytes]:
    """Return the field of each run, in zigzag encoding. It is omitted if it is 0."""
    numbers = [(ms - base_ms) * 2 if ms >= base_ms else (base_ms - ms) * 2 - 1 for _, ms in stamps]
    return _looked_up(_TIMESTAMPS, _TIMESTAMP, numbers)
