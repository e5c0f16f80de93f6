"""Counts the objects that a serialized protobuf message becomes, without parsing it. Pure.

An empty record takes two bytes in a request and some hundred in memory, so a limit of bytes does not bound the cost.
"""

from collections.abc import Iterator
from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from penstock.protocol.varints import read_varint

FIELDS_PER_OBJECT = 16
"""This many plain fields cost as much as an object. A message may repeat a field any number of times."""
SLICE_FIELDS = 256
"""Counting pauses after this many fields, or earlier if their tags and numbers are long."""
MOST_DEPTH = 32
_NOT_PACKED = {FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES}
_VARINT, _LENGTH = 0, 2
_FIXED_BYTES = {1: 8, 5: 4}
"""The sizes of the other wire types, except groups."""

type Layout = list[Any]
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


def count_objects(layout: Layout, data: bytes, most: int) -> Iterator[int | None]:  # noqa: C901, PLR0915  a call for each field is slow
    """Yield None between slices of fields, and at last how many nested messages and items of lists the message has.

    If it has more than `most`, the result is any number above that. Where objects cannot be counted exactly, each byte
    counts as one: in packed numbers, and in the rest of a message that is unusually encoded.
    """
    objects = fields = at = 0
    end, pause_at, most_fields = len(data), SLICE_FIELDS, (most + 1) * FIELDS_PER_OBJECT
    outer: list[tuple[Layout, int]] = []  # the layout and the end of each message around the present one
    while objects <= most and fields < most_fields:
        if at == end:
            if not outer:
                break
            layout, end = outer.pop()
            continue
        if fields >= pause_at:
            pause_at = fields + SLICE_FIELDS
            yield None
        fields += 1
        try:
            tag, number, begin = data[at], data[at + 1], at + 2
            if tag > 0x7F or tag & 5:  # a long tag, or no number follows it
                tag, number, begin = _field(data, at)
                pause_at -= (begin - at) // 2
            elif number > 0x7F:
                number, begin = read_varint(data, at + 1)
                pause_at -= (begin - at) // 2
        except LookupError, OverflowError:
            objects, at = objects + end - at, end
            continue
        has_length = tag & 7 == _LENGTH
        following = begin + number if has_length else begin
        if following > end or number >> 64:
            objects, at = objects + end - at, end
            continue
        at = following
        if tag >> 3 < len(layout) and (inner := layout[tag >> 3]) is not None:
            objects += number if inner is True and has_length else 1
            if has_length and inner is not True and inner is not False:
                if len(outer) + 1 < MOST_DEPTH:
                    outer.append((layout, end))
                    layout, at, end = inner, begin, following
                else:
                    objects += number
    fields //= FIELDS_PER_OBJECT
    yield objects if objects > fields else fields


def _field(data: bytes, at: int) -> tuple[int, int, int]:
    """Return a field's tag, its value or length if that is a varint, and where this number ends.

    Raises LookupError or OverflowError if the field is malformed, or a group.
    """
    tag, at = read_varint(data, at)
    if tag >> 32:
        raise OverflowError("a tag has more than 32 bits")
    return (tag, *read_varint(data, at)) if tag & 7 in {_VARINT, _LENGTH} else (tag, 0, at + _FIXED_BYTES[tag & 7])
