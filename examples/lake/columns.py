"""Fits rows to the columns that a Delta table has, whose types cannot change once they are stored.

- A type that is not known yet is not stored: that of a null, of `[]` or of `{}`.
- A value that has no place is "rescued": its cell is null, and `_rescued` has it as JSON, under its path. So is a field
  whose name differs from another one only in case, which Delta forbids.
"""

import json
import re
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import cache
from typing import Any

import pyarrow as pa
from pyarrow import types

from penstock.client import concat_pieces

RESCUED, MESSAGE_TYPE = "_rescued", "_message_type"
_DATE = re.compile(r"\d{4}-\d\d-\d\d")


def delta_type(kind: pa.DataType) -> pa.DataType:
    """Return a type that Delta has. Numbers get the widest one, so that a later version of the schema fits."""
    if types.is_struct(kind):
        return pa.struct({field.name: delta_type(field.type) for field in kind})
    if types.is_list(kind):
        return pa.list_(delta_type(kind.value_type))
    if types.is_map(kind):
        return pa.map_(delta_type(kind.key_type), delta_type(kind.item_type))
    if types.is_timestamp(kind):
        return pa.int64() if kind.unit == "ns" else pa.timestamp("us", kind.tz)
    if types.is_integer(kind) or types.is_duration(kind):
        return pa.decimal128(20, 0) if kind == pa.uint64() else pa.int64()
    return pa.float64() if types.is_floating(kind) else pa.string() if types.is_time(kind) else kind


def cast(array: pa.Array, kind: pa.DataType) -> pa.Array:
    """Cast an array field by field. Arrow's own cast gives nested nulls of unknown type a wrong length."""
    if array.type == kind:
        return array
    if not types.is_nested(kind):
        return array.cast(kind)
    if types.is_struct(kind):
        fields = [cast(array.field(one.name), one.type) for one in kind]
        return pa.StructArray.from_arrays(fields, fields=list(kind), mask=array.is_null())
    array = pa.concat_arrays([array])  # Arrow takes no slice below
    if types.is_map(kind):
        keys, items = cast(array.keys, kind.key_type), cast(array.items, kind.item_type)
        return pa.MapArray.from_arrays(array.offsets, keys, items, kind, mask=array.is_null())
    return pa.ListArray.from_arrays(array.offsets, cast(array.values, kind.value_type), kind, mask=array.is_null())


def grown(old: pa.DataType | None, new: pa.DataType) -> pa.DataType | None:
    """Return the stored type with the new fields whose types are known, or None if nothing is known."""
    if old is not None and types.is_null(old) and not types.is_struct(new):  # an earlier version stored such types
        return grown(None, new) or old  # a struct would contradict the statistics of the stored files
    if old is not None and old.id != new.id:
        return old
    if types.is_struct(new):
        fields = {field.name: field.type for field in old or ()}
        for field in new:
            is_free = field.name in fields or all(field.name.lower() != name.lower() for name in fields)
            if is_free and (kind := grown(fields.get(field.name), field.type)) is not None:
                fields[field.name] = kind
        return pa.struct(fields) if fields else None
    if types.is_nested(new):
        before = None if old is None or types.is_null(_item_type(old)) else _item_type(old)
        if (item := grown(before, _item_type(new))) is None:
            return old
        return pa.list_(item) if types.is_list(new) else pa.map_((old or new).key_type, item)
    return old if old is not None or types.is_null(new) else new


def moved_field(old: pa.DataType, new: pa.DataType) -> tuple[str, ...] | None:
    """Return the path of a new struct that has taken over the fields beside it, as a type of a new Avro union does."""
    if not types.is_nested(old) or old.id != new.id:
        return None
    if not types.is_struct(old):
        return moved_field(_item_type(old), _item_type(new))
    lost = set(old.names) - set(new.names) - {RESCUED, MESSAGE_TYPE}
    for field in new:
        if field.name not in old.names:
            if lost and types.is_struct(field.type) and lost <= set(field.type.names):
                return (field.name,)
        elif path := moved_field(old.field(field.name).type, field.type):
            return (field.name, *path)
    return None


def _item_type(kind: pa.DataType) -> pa.DataType:
    return kind.item_type if types.is_map(kind) else kind.value_type


def converted(array: pa.Array, kind: pa.DataType) -> pa.Array | None:
    """Return an array with this type, or None if the type does not hold it. Delta itself would turn 1.5 into 1."""
    if _becomes_text(array.type, kind):
        return None
    column = concat_pieces([pa.table([pa.nulls(0, kind)], ["v"]), pa.table([array], ["v"])])["v"]
    return cast(column.combine_chunks(), kind) if _is_same(column.type, kind) else None


def _becomes_text(old: pa.DataType, new: pa.DataType) -> bool:
    """Return whether anything would be converted to text, which would show what its neighbours have added to it."""
    if types.is_struct(old) and types.is_struct(new):
        return any(one.name in new.names and _becomes_text(one.type, new.field(one.name).type) for one in old)
    if types.is_nested(old) and old.id == new.id:
        return _becomes_text(_item_type(old), _item_type(new))
    return new == pa.string() and old not in (new, pa.null())


def _is_same(one: pa.DataType, other: pa.DataType) -> bool:
    """Return whether two types differ at most in the order of their fields."""
    if types.is_struct(one) and types.is_struct(other):
        is_named_alike = sorted(one.names) == sorted(other.names)
        return is_named_alike and all(_is_same(field.type, other.field(field.name).type) for field in one)
    if types.is_nested(one) and one.id == other.id:
        return _is_same(one.field(0).type, other.field(0).type)
    return bool(one == other)


class RowFitter:
    """The conversion of one table to the stored types.

    Where a column does not fit, it takes the original values: one odd value has turned its neighbours into text.
    """

    def __init__(self, originals: Callable[[], list[dict[str, Any]]]) -> None:
        """`originals` is like that of TablePiece."""
        self._originals = cache(originals)
        self.rescued: dict[int, dict[str, Any]] = defaultdict(dict)
        """The values that have no place, by their rows and paths."""

    def fitted(self, array: pa.Array, kind: pa.DataType, path: tuple[str, ...] = ()) -> pa.Array:
        """Return an array that has an element for each row with this type."""
        if types.is_struct(array.type) and types.is_struct(kind):
            given = dict(zip(array.type.names, array.flatten(), strict=True))
            absent = pa.nulls(len(array))
            inner = [self.fitted(given.pop(one.name, absent), one.type, (*path, one.name)) for one in kind]
            for name, values in given.items():
                self.fitted(values, pa.null(), (*path, name))
            return pa.StructArray.from_arrays(inner, fields=list(kind), mask=array.is_null())
        if array.null_count == len(array):
            return pa.nulls(len(array), kind)
        if (whole := converted(array, kind)) is not None:
            return whole
        values = array.to_pylist(maps_as_pydicts="strict")
        originals = (None if one is None else self._original(one, row, path) for row, one in enumerate(values))
        return pa.array([self._cell(value, kind, row, path) for row, value in enumerate(originals)], kind)

    def _original(self, cell: Any, row: int, path: tuple[str, ...]) -> Any:
        value: Any = self._originals()[row]
        for name in path:
            if not isinstance(value, dict) or name not in value:
                return cell
            if isinstance(value := value[name], pa.Scalar):
                value = cast(pa.repeat(value, 1), delta_type(value.type)).to_pylist(maps_as_pydicts="strict")[0]
        return value

    def _cell(self, value: Any, kind: pa.DataType, row: int, path: tuple[str, ...]) -> Any:
        if value is None:
            return None
        if kind == pa.string() and not isinstance(value, bytes):
            return _text(value)
        if isinstance(value, str) and types.is_temporal(kind) and _DATE.match(value):  # JSON has times only as text
            with suppress(ValueError):
                return date.fromisoformat(value) if types.is_date(kind) else datetime.fromisoformat(value.upper())
        if isinstance(value, dict) and types.is_struct(kind):
            kinds = defaultdict(pa.null, {field.name: field.type for field in kind})
            return {name: self._cell(one, kinds[name], row, (*path, name)) for name, one in value.items()}
        if isinstance(value, dict) and types.is_map(kind):
            return [(key, self._cell(one, kind.item_type, row, (*path, str(key)))) for key, one in value.items()]
        if isinstance(value, list) and types.is_list(kind):
            return [self._cell(one, kind.value_type, row, (*path, str(at))) for at, one in enumerate(value)]
        if not types.is_nested(kind) and isinstance(value, bool) == types.is_boolean(kind):
            number = int(value) if isinstance(value, float) and value.is_integer() and kind != pa.float64() else value
            with suppress(ValueError, TypeError, OverflowError, pa.ArrowException):
                if (cell := pa.scalar(number, kind).as_py()) == value:
                    return cell
        self.rescued[row][".".join(path)] = value
        return None


def _text(value: Any) -> str:
    """Return a value as `read_pieces` has it in a column of text."""
    if isinstance(value, float) and value.is_integer() and abs(value) < 10**21:
        return str(int(Decimal(repr(value))))
    return json_text(value) if isinstance(value, dict | list | bool | float) else str(value)


def has_content(value: Any) -> bool:
    """Return whether a value is more than nulls and empty arrays or objects."""
    if isinstance(value, dict | list):
        return any(map(has_content, value.values() if isinstance(value, dict) else value))
    return value is not None


def json_text(value: Any) -> str:
    """Return a value as JSON."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=str)
