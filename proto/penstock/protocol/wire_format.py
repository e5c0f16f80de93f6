"""Protobuf's wire format, where its libraries disagree about it. Pure.

A batch is stored as its producer has encoded it, and readers parse it with whatever library they have. One library
accepts a length that is encoded in ten bytes, and its next version only five. So what a leader accepts must not depend
on its own library (`check_encoding`), and what an earlier version has stored must not depend on the reader's
(`read_message`).
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message

from penstock.protocol.varints import MAX_VARINT_BYTES, read_varint, varint

type Nesting = Mapping[int, Nesting]
"""The fields of a message that are messages, by their numbers, each with its own nesting."""

MAX_FIELDS = 64
"""The most fields that a batch may have. It has 12 today."""
_VARINT, _LENGTH, _START_GROUP, _END_GROUP = 0, 2, 3, 4
_FIXED_BYTES = {1: 8, 5: 4, _START_GROUP: 0, _END_GROUP: 0}
_64_BITS = rb"(?:[\x80-\xff]{0,8}+[\x00-\x7f]|[\x80-\xff]{9}[\x00\x01])"
_SHORTEST = rb"(?:[\x80-\xff]{0,4}+[\x01-\x7f]|\x00)"


def check_encoding(data: bytes) -> None:
    """Raise DecodeError unless all libraries read this message alike. Does not look into the values of its fields."""
    numbers = set()
    for tag, start, end, is_padded in _fields(data):
        number = tag >> 3
        if is_padded:
            raise DecodeError(f"the tag or the length of field {number} is not written in its shortest form")
        if tag & 7 in (_START_GROUP, _END_GROUP):  # they nest, and each library has its own limit for the depth
            raise DecodeError(f"field {number} is a group")
        if tag & 7 == _VARINT and end - start == MAX_VARINT_BYTES and data[end - 1] > 1:
            raise DecodeError(f"the value of field {number} has more than 64 bits")
        if number in numbers:
            raise DecodeError(f"field {number} is written twice")
        numbers.add(number)
        if len(numbers) > MAX_FIELDS:
            raise DecodeError(f"it has more than {MAX_FIELDS} fields")


def head_pattern(descriptor: Any) -> re.Pattern[bytes]:
    """Return a pattern for a message of numbers and a last field of bytes, up to the content of that field.

    It matches what libraries write: known fields in the order of their numbers. Its group is the numbers. If the length
    that follows them and its tag is that of the rest, the message would pass `check_encoding`.
    """
    *numbers, last = sorted(descriptor.fields, key=lambda field: field.number)
    head = b""
    for field in numbers:
        wire_type, value = (5, b".{4}") if field.type == FieldDescriptor.TYPE_FIXED32 else (_VARINT, _64_BITS)
        head += b"(?:%b%b|)" % (re.escape(varint(field.number << 3 | wire_type)), value)
    return re.compile(b"(%b)%b%b" % (head, re.escape(varint(last.number << 3 | _LENGTH)), _SHORTEST), re.DOTALL)


def field_opening(number: int, size: int) -> bytes:
    """Return tag and length of a field whose content has `size` bytes, for a caller that must not copy the content."""
    return varint(number << 3 | _LENGTH) + varint(size)


def read_message[M: Message](kind: type[M], data: bytes, nesting: Nesting) -> M:
    """Parse a message, also if the installed library refuses its padded tags or lengths. Raises DecodeError."""
    try:
        return kind.FromString(data)
    except DecodeError:
        return kind.FromString(_shortened(data, nesting))


def _shortened(data: bytes, nesting: Nesting) -> bytes:
    """Return the same message with all tags and lengths in their shortest form."""
    short = bytearray()
    for tag, start, end, _ in _fields(data):
        value = data[start:end]
        short += varint(tag)
        if tag & 7 == _LENGTH:
            value = _shortened(value, nesting[tag >> 3]) if tag >> 3 in nesting else value
            short += varint(len(value))
        short += value
    return bytes(short)


def _fields(data: bytes) -> Iterator[tuple[int, int, int, bool]]:
    """Yield of each field its tag, where its value starts and ends, and whether tag or length are padded."""
    end = 0
    while end < len(data):
        tag, start, is_padded = _varint_at(data, end)
        if tag & 7 == _VARINT:
            _, end, _ = _varint_at(data, start)
        elif tag & 7 == _LENGTH:
            size, start, is_length_padded = _varint_at(data, start)
            end, is_padded = start + size, is_padded or is_length_padded
        elif tag & 7 in _FIXED_BYTES:
            end = start + _FIXED_BYTES[tag & 7]
        else:
            raise DecodeError(f"field {tag >> 3} has the unknown wire type {tag & 7}")
        if end > len(data):
            raise DecodeError(f"field {tag >> 3} is cut off")
        yield tag, start, end, is_padded


def _varint_at(data: bytes, at: int) -> tuple[int, int, bool]:
    """Return a number, where it ends, and whether it is padded."""
    try:
        number, end = read_varint(data, at)
    except IndexError, OverflowError:
        raise DecodeError(f"the number at byte {at} does not end") from None
    return number, end, end - at > 1 and not data[end - 1]
