"""Counts the objects that a serialized protobuf message becomes, without parsing it. Pure.

An empty record takes two bytes in a request and some hundred in memory, so a limit of bytes does not bound the cost.
"""

from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from penstock.protocol.compiled import count_fields
from penstock.protocol.varints import read_varint

FIELDS_PER_OBJECT = 16
"""This many plain fields cost as much as an object. A message may repeat a field any number of times."""
MOST_DEPTH = 32
_NOT_PACKED = {FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES}
_FIXED_BYTES = {0: 0, 1: 8, 5: 4}
"""For each wire type without a length: the bytes that follow the tag, and the number if it has one."""

Layout = list[Any]
"""For each field number: a nested message's layout, True for a list of numbers, False for one of texts, or None."""


def layout_of(message: Any, depth: int = 0) -> Layout:
    """Return the layout for the descriptor of a message."""
    layout: Layout = [None] * (1 + max(message.fields_by_number, default=0))
    for field in message.fields:
        if field.message_type is not None:
            layout[field.number] = layout_of(field.message_type, depth + 1) if depth < MOST_DEPTH else []
        elif field.is_repeated:
            layout[field.number] = field.type not in _NOT_PACKED
    return layout


def count_objects(layout: Layout, data: bytes, most: int) -> int:
    """Return how many nested messages and items of lists the message has, or any number above `most` if it has more.

    Where objects cannot be counted exactly, each byte counts as one: in packed numbers, and in the rest of a message
    that is unusually encoded.
    """
    objects, fields = count_fields(layout, data) or _count(layout, memoryview(data), 0, most)
    fields //= FIELDS_PER_OBJECT
    return int(objects if objects > fields else fields)


def _count(layout: Layout, data: memoryview, depth: int, most: int) -> tuple[int, int]:
    at = objects = fields = 0
    while at < len(data) and objects <= most and fields // FIELDS_PER_OBJECT <= most:
        field = _field(data, at) if depth < MOST_DEPTH else None
        if field is None:
            return objects + len(data) - at, fields
        tag, begin, at = field
        inner, has_length = layout[tag >> 3] if tag >> 3 < len(layout) else None, tag & 7 == 2
        objects += 0 if inner is None else at - begin if inner is True and has_length else 1
        fields += 1
        if has_length and isinstance(inner, list):
            more_objects, more_fields = _count(inner, data[begin:at], depth + 1, most - objects)
            objects, fields = objects + more_objects, fields + more_fields
    return objects, fields


def _field(data: memoryview, at: int) -> tuple[int, int, int] | None:
    """Return a field's tag, and where its content begins and ends. Return None if it is malformed, or a group."""
    try:
        tag, at = read_varint(data, at)
        number, at = read_varint(data, at) if tag & 7 in {0, 2} else (0, at)
    except IndexError, OverflowError:
        return None
    size = number if tag & 7 == 2 else _FIXED_BYTES.get(tag & 7, -1)
    return (tag, at, at + size) if tag < 1 << 32 and number < 1 << 64 and 0 <= size <= len(data) - at else None
