"""The basic types of Kafka's wire protocol, for the generated code in `messages/`.

A reader takes the frame and a position, and returns the value and the next position. Nothing is allocated for a size
or count that is larger than what is left of the frame; whatever does not fit raises KafkaDecodeError,
struct.error or IndexError, which `MessageCodec.read` turns into KafkaDecodeError. A writer appends to a `WriteBuffer`.

Objects cost more than their bytes, so a message may have only so many *items*: elements of arrays, tagged fields, and
each ITEM_TEXT_BYTES of a long string. They are counted before they are made.
"""

from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from struct import Struct, error, pack, unpack_from
from typing import NamedTuple

from penstock.protocol.varints import read_varint

Buffer = bytes | memoryview
type Reader[Item] = Callable[[memoryview, int], tuple[Item, int]]

_INT16 = Struct(">h")
_INT32 = Struct(">i")
_MAX_VARINT = 2**32 - 1
MAX_STRING_BYTES = 2**15 - 1
"""The maximum length of a string. As in Kafka, it applies to compact strings too."""
ITEM_TEXT_BYTES = 256
_ANY_ITEMS = 1 << 29
_allowance: ContextVar[list[int] | None] = ContextVar("allowance", default=None)
"""How many more items the message being read may have. Passing it as an argument would slow down each reader."""


class KafkaDecodeError(ValueError):
    """Bytes that are not a message of this version."""


class TooManyItemsError(KafkaDecodeError):
    """A message with more items than its reader allows."""


class WriteBuffer(bytearray):
    """A message being written. Record batches are not copied into it: `cuts` says which buffers belong where."""

    def __init__(self) -> None:
        super().__init__()
        self.cuts: list[tuple[int, Sequence[Buffer]]] = []

    def buffers(self) -> list[Buffer]:
        """All that was written, in order, for `writelines`."""
        if not self.cuts:
            return [memoryview(self)]
        view, begin, parts = memoryview(self), 0, list[Buffer]()
        for position, inserted in self.cuts:
            parts += (view[begin:position], *inserted)
            begin = position
        return [*parts, view[begin:]]


class MessageCodec[Message](NamedTuple):
    """The readers and writers of one message, by version."""

    message: type[Message]
    flexible: int
    """The first version with compact types and tagged fields, or a large number."""
    readers: Mapping[int, Reader[Message]]
    writers: Mapping[int, Callable[[WriteBuffer, Message], None]]

    def read(self, version: int, frame: memoryview, position: int = 0) -> Message:
        """Return the message at `position`. Trailing bytes are ignored, as Kafka does.

        Raises KafkaDecodeError.
        """
        return self.read_within(_ANY_ITEMS, version, frame, position)[0]

    def read_within(self, most_items: int, version: int, frame: memoryview, position: int) -> tuple[Message, int]:
        """Return what `read` does, and how many items it has. Raises KafkaDecodeError, TooManyItemsError."""
        left = [most_items]
        token = _allowance.set(left)
        try:
            message, end = self.readers[version](frame, position)
        except TooManyItemsError:
            raise TooManyItemsError(f"{self.message.__name__} has more than {most_items} items") from None
        except (KafkaDecodeError, error, IndexError, UnicodeDecodeError) as problem:
            raise KafkaDecodeError(f"no {self.message.__name__} of version {version}: {problem}") from problem
        finally:
            _allowance.reset(token)
        if end > len(frame):
            raise KafkaDecodeError(f"{self.message.__name__} is cut off")
        return message, most_items - left[0]


# Sizes and counts


def _count_items(count: int) -> None:
    if (left := _allowance.get()) is not None:
        left[0] -= count
        if left[0] < 0:
            raise TooManyItemsError


def get_varint(frame: memoryview, at: int) -> tuple[int, int]:
    """Read an unsigned number of up to 32 bits."""
    value = frame[at]
    if value < 128:
        return value, at + 1
    try:
        value, at = read_varint(frame, at, 5)
    except OverflowError:
        raise KafkaDecodeError("a varint has more than five bytes") from None
    if value > _MAX_VARINT:
        raise KafkaDecodeError("a varint has more than 32 bits")
    return value, at


def put_varint(out: bytearray, value: int) -> None:
    """Write an unsigned number."""
    while value > 127:
        out.append(value & 127 | 128)
        value >>= 7
    out.append(value)


def _misfit(size: int, frame: memoryview, at: int) -> KafkaDecodeError:
    """Return the error for a size that does not fit in the rest of the frame."""
    return KafkaDecodeError(
        "null, where a value must be" if size == -1 else f"a size of {size}, and {len(frame) - at} left"
    )


def _fits(size: int, frame: memoryview, at: int) -> int:
    """Return `size` if it fits in the rest of the frame. Raises KafkaDecodeError."""
    if 0 <= size <= len(frame) - at:
        return size
    raise _misfit(size, frame, at)


def get_count(frame: memoryview, at: int) -> tuple[int, int]:
    """Read a size of 32 bits, of bytes or of an array; -1 is null. Each item takes a byte at least."""
    size, at = _INT32.unpack_from(frame, at)[0], at + 4
    if -1 <= size <= len(frame) - at:
        return size, at
    raise _misfit(size, frame, at)


def get_ccount(frame: memoryview, at: int) -> tuple[int, int]:
    """Read a compact size, as `get_count` does."""
    size, at = (frame[at], at + 1) if frame[at] < 128 else get_varint(frame, at)
    if size - 1 <= len(frame) - at:
        return size - 1, at
    raise _misfit(size - 1, frame, at)


# Strings and bytes. "c" is for compact, "n" for nullable.


def get_string(frame: memoryview, at: int) -> tuple[str, int]:
    """Read a string with a size of 16 bits."""
    value, at = get_nstring(frame, at)
    if value is None:
        raise _misfit(-1, frame, at)
    return value, at


def get_nstring(frame: memoryview, at: int) -> tuple[str | None, int]:
    """Read a string with a size of 16 bits, or null."""
    size, at = _INT16.unpack_from(frame, at)[0], at + 2
    if size == -1:
        return None, at
    end = at + _fits(size, frame, at)
    if size >= ITEM_TEXT_BYTES:
        _count_items(size // ITEM_TEXT_BYTES)
    return str(frame[at:end], "utf-8"), end


def get_cstring(frame: memoryview, at: int) -> tuple[str, int]:
    """Read a compact string."""
    size, at = get_ccount(frame, at)
    if size < 0:
        raise _misfit(size, frame, at)
    if size >= ITEM_TEXT_BYTES:
        if size > MAX_STRING_BYTES:
            raise KafkaDecodeError(f"a string cannot have {size} bytes")
        _count_items(size // ITEM_TEXT_BYTES)
    return str(frame[at : at + size], "utf-8"), at + size


def get_cnstring(frame: memoryview, at: int) -> tuple[str | None, int]:
    """Read a compact string, or null."""
    return get_cstring(frame, at) if frame[at] else (None, at + 1)


def get_records(frame: memoryview, at: int) -> tuple[memoryview, int]:
    """Read bytes with a size of 32 bits, without copying them."""
    view, at = get_nrecords(frame, at)
    if view is None:
        raise _misfit(-1, frame, at)
    return view, at


def get_nrecords(frame: memoryview, at: int) -> tuple[memoryview | None, int]:
    """Read bytes with a size of 32 bits, or null, without copying them."""
    size, at = get_count(frame, at)
    return (None, at) if size < 0 else (frame[at : at + size], at + size)


def get_crecords(frame: memoryview, at: int) -> tuple[memoryview, int]:
    """Read compact bytes, without copying them."""
    view, at = get_cnrecords(frame, at)
    if view is None:
        raise _misfit(-1, frame, at)
    return view, at


def get_cnrecords(frame: memoryview, at: int) -> tuple[memoryview | None, int]:
    """Read compact bytes, or null, without copying them."""
    size, at = get_ccount(frame, at)
    return (None, at) if size < 0 else (frame[at : at + size], at + size)


def get_data(frame: memoryview, at: int) -> tuple[bytes, int]:
    """Read bytes with a size of 32 bits."""
    view, at = get_records(frame, at)
    return bytes(view), at


def get_ndata(frame: memoryview, at: int) -> tuple[bytes | None, int]:
    """Read bytes with a size of 32 bits, or null."""
    view, at = get_nrecords(frame, at)
    return None if view is None else bytes(view), at


def get_cdata(frame: memoryview, at: int) -> tuple[bytes, int]:
    """Read compact bytes."""
    view, at = get_crecords(frame, at)
    return bytes(view), at


def get_cndata(frame: memoryview, at: int) -> tuple[bytes | None, int]:
    """Read compact bytes, or null."""
    return get_cdata(frame, at) if frame[at] else (None, at + 1)


def put_string(out: bytearray, value: str) -> None:
    """Write a string with a size of 16 bits."""
    encoded = value.encode()
    out += _INT16.pack(len(encoded))
    out += encoded


def put_nstring(out: bytearray, value: str | None) -> None:
    """Write a string with a size of 16 bits, or null."""
    if value is None:
        out += b"\xff\xff"
    else:
        put_string(out, value)


def put_cstring(out: bytearray, value: str) -> None:
    """Write a compact string."""
    encoded = value.encode()
    put_varint(out, len(encoded) + 1)
    out += encoded


def put_cnstring(out: bytearray, value: str | None) -> None:
    """Write a compact string, or null."""
    if value is None:
        out.append(0)
    else:
        put_cstring(out, value)


def put_data(out: bytearray, value: Buffer) -> None:
    """Write bytes with a size of 32 bits."""
    out += _INT32.pack(len(value))
    out += value


def put_ndata(out: bytearray, value: Buffer | None) -> None:
    """Write bytes with a size of 32 bits, or null."""
    if value is None:
        out += b"\xff\xff\xff\xff"
    else:
        put_data(out, value)


def put_cdata(out: bytearray, value: Buffer) -> None:
    """Write compact bytes."""
    put_varint(out, len(value) + 1)
    out += value


def put_cndata(out: bytearray, value: Buffer | None) -> None:
    """Write compact bytes, or null."""
    if value is None:
        out.append(0)
    else:
        put_cdata(out, value)


def put_nrecords(out: WriteBuffer, value: Sequence[Buffer] | None) -> None:
    """Write the size of record batches, and note where they belong."""
    if value is None:
        out += b"\xff\xff\xff\xff"
        return
    out += _INT32.pack(sum(map(len, value)))
    if value:
        out.cuts.append((len(out), value))


def put_cnrecords(out: WriteBuffer, value: Sequence[Buffer] | None) -> None:
    """Write the compact size of record batches, and note where they belong."""
    if value is None:
        out.append(0)
        return
    put_varint(out, sum(map(len, value)) + 1)
    if value:
        out.cuts.append((len(out), value))


put_crecords = put_cnrecords


# Arrays. A null one has the count -1.


def put_count(out: bytearray, size: int) -> None:
    """Write the count of an array."""
    out += _INT32.pack(size)


def put_ccount(out: bytearray, size: int) -> None:
    """Write the count of a compact array."""
    if size < 127:
        out.append(size + 1)
    else:
        put_varint(out, size + 1)


def get_items[Item](frame: memoryview, at: int, size: int, read: Reader[Item]) -> tuple[list[Item], int]:
    """Read the items of an array. Raises KafkaDecodeError for a null one."""
    if size < 0:
        raise KafkaDecodeError("null, where an array must be")
    _count_items(size)
    items: list[Item] = []
    append = items.append
    for _ in range(size):
        item, at = read(frame, at)
        append(item)
    return items, at


def get_numbers(frame: memoryview, at: int, size: int, kind: str, width: int) -> tuple[list[int], int]:
    """Read an array of numbers of `width` bytes, which `kind` names as in `struct`."""
    end = at + _fits(size, frame, at) * width
    if end > len(frame):
        raise KafkaDecodeError(f"{size} numbers, and {len(frame) - at} bytes left")
    _count_items(size)
    return list(unpack_from(f">{size}{kind}", frame, at)), end


def put_numbers(out: bytearray, values: Sequence[int], kind: str) -> None:
    """Write the numbers of an array."""
    out += pack(f">{len(values)}{kind}", *values)


def get_uuid(frame: memoryview, at: int) -> tuple[bytes, int]:
    """Read an id of 16 bytes."""
    end = at + 16
    _fits(16, frame, at)
    return bytes(frame[at:end]), end


# Tagged fields


def get_tags(frame: memoryview, at: int) -> tuple[dict[int, memoryview], int]:
    """Read tagged fields: their bytes by tag."""
    size, at = get_varint(frame, at)
    _count_items(_fits(size, frame, at))
    fields = {}
    for _ in range(size):
        tag, at = get_varint(frame, at)
        length, at = get_varint(frame, at)
        end = at + _fits(length, frame, at)
        fields[tag] = frame[at:end]
        at = end
    return fields, at


def put_tags(out: bytearray, fields: Sequence[tuple[int, bytearray]]) -> None:
    """Write tagged fields, which are in the order of their tags."""
    if not fields:
        out.append(0)
        return
    put_varint(out, len(fields))
    for tag, value in fields:
        put_varint(out, tag)
        put_varint(out, len(value))
        out += value
