"""Counts the objects that a serialized protobuf message becomes, without parsing it. Pure.

An empty record takes two bytes in a request and some hundred in memory, so a limit of bytes does not bound the cost.
"""

from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from penstock.protocol.varints import read_varint

FIELDS_PER_OBJECT = 16
"""This many plain fields cost as much as an object. A message may repeat a field any number of times."""
MOST_DEPTH = 32
_NOT_PACKED = {FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES}
_VARINT, _LENGTH = 0, 2
_FIXED_BYTES = {1: 8, 5: 4}
"""The sizes of the other wire types, except groups."""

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
    objects, fields = _count(layout, data, 0, len(data), 0, most)
    fields //= FIELDS_PER_OBJECT
    return objects if objects > fields else fields


def _count(layout: Layout, data: bytes, at: int, end: int, depth: int, most: int) -> tuple[int, int]:
    """Return the objects and fields of the message from `at` to `end`. It runs for each field of each request."""
    objects = fields = 0
    known, most_fields = len(layout) << 3, (most + 1) * FIELDS_PER_OBJECT
    while at < end and objects <= most and fields < most_fields:
        try:
            tag, number, begin = data[at], data[at + 1], at + 2
            if tag > 0x7F or tag & 5:  # a long tag, or no number follows it
                tag, number, begin = _field(data, at)
            elif number > 0x7F:
                number, begin = read_varint(data, at + 1)
        except LookupError, OverflowError:
            return objects + end - at, fields
        has_length = tag & 7 == _LENGTH
        following = begin + number if has_length else begin
        if following > end or number >> 64 or depth >= MOST_DEPTH:
            return objects + end - at, fields
        at = following
        fields += 1
        if tag < known and (inner := layout[tag >> 3]) is not None:
            objects += number if inner is True and has_length else 1
            if has_length and inner is not True and inner is not False:
                more_objects, more_fields = _count(inner, data, begin, at, depth + 1, most - objects)
                objects, fields = objects + more_objects, fields + more_fields
    return objects, fields


def _field(data: bytes, at: int) -> tuple[int, int, int]:
    """Return a field's tag, its value or length if that is a varint, and where this number ends.

    Raises LookupError or OverflowError if the field is malformed, or a group.
    """
    tag, at = read_varint(data, at)
    if tag >> 32:
        raise OverflowError("a tag has more than 32 bits")
    return (tag, *read_varint(data, at)) if tag & 7 in {_VARINT, _LENGTH} else (tag, 0, at + _FIXED_BYTES[tag & 7])
