"""Unifies Arrow types when a topic's records differ in schema: finds a common type, and converts arrays to it.

Types only widen: null to any type, integers to larger ones and to floats, structs to the fields of both, and whatever
has no common type to text. Nested values become JSON in such text, but only as far as the array still
knows them: see `keeps_cells`.
"""

import base64
import json
import math
from collections.abc import Callable, Collection, Iterator, Sequence
from datetime import date, time
from decimal import Decimal
from functools import reduce
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from penstock.client.tables.sizes import check_size

MAX_DEPTH = 20
"""What is nested more deeply becomes JSON text. Readers of Arrow refuse 64 levels, and a map takes two."""
MAX_SCHEMA_FIELDS = 10_000
"""The most fields of a schema, on all levels. Each use of a named type counts."""
MAX_DECIMAL_DIGITS = 38
"""DuckDB, Polars and Delta have no larger decimals."""
SLICE_VALUES = 1_000
"""Values are decoded this many at a time. Their objects then stay in the processor's cache, which saves much time."""
MAX_EXACT_INTEGER = 2**53
"""A float holds all integers up to this one."""
TEXT = pa.string()
EMPTY_OBJECT = pa.map_(TEXT, pa.null())
"""The type of objects that have no fields so far. Parquet and DuckDB have no struct without fields."""
type FieldPath = tuple[str | None, ...]
"""A place within a type: the names of the fields that lead there, with None for the items of a list or map."""
_UNITS = ("s", "ms", "us", "ns")


class FieldCounter:
    """A count of the fields that a schema expands to. A short schema can expand to billions."""

    def __init__(self) -> None:
        self._count = 0

    def add(self) -> None:
        """Count a field. Raises ValueError beyond the limit."""
        self._count += 1
        if self._count > MAX_SCHEMA_FIELDS:
            raise ValueError(f"it has more than {MAX_SCHEMA_FIELDS:,} fields")


def in_slices(decode: Callable[[list[bytes]], pa.Array], values: list[bytes], max_bytes: float = math.inf) -> pa.Array:
    """Return one array of the values, which are decoded a slice at a time. Raises PieceTooLargeError."""
    arrays, size = [], 0
    for at in range(0, len(values), SLICE_VALUES):
        arrays.append(decode(values[at : at + SLICE_VALUES]))
        size += arrays[-1].get_total_buffer_size()
        if size > max_bytes:
            check_size(size * len(values) / (at + len(arrays[-1])), max_bytes)
    return pa.concat_arrays(arrays)


def fields_of(struct: pa.DataType | pa.Schema) -> dict[str, pa.DataType]:
    """Return the types of the fields of a struct or schema by their names."""
    return {field.name: field.type for field in struct}


def json_text(value: Any) -> str:
    """Return a value as JSON. Bytes are in base64, and times in ISO 8601."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=_as_string)


def number_text(number: float) -> str:
    """Return a float as JSON. A whole number is written as an integer, so that 7 and 7.0 have one text."""
    return str(int(Decimal(repr(number)))) if number.is_integer() and abs(number) < 10**21 else json.dumps(number)


def has_inexact_numbers(array: pa.Array) -> bool:
    """Return whether an array has integers that a float may round, or floats that may be rounded integers."""
    limit = MAX_EXACT_INTEGER + types.is_integer(array.type)
    return any(abs(one or 0) >= limit for one in pc.min_max(array).as_py().values())


def _as_string(value: Any) -> str:
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return value.isoformat() if isinstance(value, date | time) else str(value)


def widened(one: pa.DataType, other: pa.DataType) -> pa.DataType:
    """Return the type for the values of both. Of two structs, the fields of the first come first."""
    if one == other or types.is_null(other):
        return one
    if types.is_null(one):
        return other
    if EMPTY_OBJECT in (one, other) and (types.is_struct(one) or types.is_struct(other)):
        return other if one == EMPTY_OBJECT else one
    if types.is_struct(one) and types.is_struct(other):
        fields = fields_of(one)
        return pa.struct(fields | {new.name: widened(fields.get(new.name, pa.null()), new.type) for new in other})
    if types.is_list(one) and types.is_list(other):
        return pa.list_(widened(one.value_type, other.value_type))
    if types.is_map(one) and types.is_map(other):
        return pa.map_(widened(one.key_type, other.key_type), widened(one.item_type, other.item_type))
    return _widened_scalar(one, other)


def _widened_scalar(one: pa.DataType, other: pa.DataType) -> pa.DataType:
    both = (one, other)
    if all(map(types.is_unsigned_integer, both)):
        return pa.uint64()
    if all(map(types.is_integer, both)) and pa.uint64() not in both:
        return pa.int64()
    if any(map(types.is_floating, both)) and all(types.is_integer(kind) or types.is_floating(kind) for kind in both):
        return pa.float64()
    if all(map(types.is_timestamp, both)) and one.tz == other.tz:
        return max(both, key=lambda kind: _UNITS.index(kind.unit))
    if all(map(types.is_time, both)):
        return pa.time64("us")
    # Every 64-bit integer fits into 20 decimal digits.
    numbers = [pa.decimal128(20, 0) if types.is_integer(kind) else kind for kind in both]
    if all(map(types.is_decimal, numbers)):
        scale = max(kind.scale for kind in numbers)
        digits = max(kind.precision - kind.scale for kind in numbers) + scale
        return pa.decimal128(digits, scale) if digits <= MAX_DECIMAL_DIGITS else TEXT
    return pa.binary() if pa.binary() in both else TEXT


def keeps_cells(old: pa.DataType, new: pa.DataType) -> bool:
    """Return whether converting an array gives the cells that decoding its values with the wider type would give.

    Text does not: a struct no longer knows which fields its object had, nor a time how it was written.
    """
    if old == new or types.is_null(old):
        return True
    if types.is_struct(old) and types.is_struct(new):
        fields = fields_of(new)
        return all(field.name in fields and keeps_cells(field.type, fields[field.name]) for field in old)
    if types.is_nested(old) and old.id == new.id:
        return keeps_cells(old.field(0).type, new.field(0).type)
    return types.is_struct(new) if old == EMPTY_OBJECT else new not in (TEXT, pa.binary()) and not types.is_nested(new)


def converted(array: pa.Array, to: pa.DataType) -> pa.Array:
    """Convert an array to the type `to`, which `widened` has made from the array's type."""
    if array.type == to:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), to)
    if types.is_struct(array.type) and to == EMPTY_OBJECT:
        offsets, none = pa.repeat(pa.scalar(0, pa.int32()), len(array) + 1), pa.array([], TEXT)
        return pa.MapArray.from_arrays(offsets, none, pa.nulls(0), to, mask=array.is_null())
    if types.is_struct(to):
        present_fields = arrays_of(array)
        children = [converted(present_fields.get(field.name, pa.nulls(len(array))), field.type) for field in to]
        return pa.StructArray.from_arrays(children, fields=list(to), mask=array.is_null())
    if types.is_nested(to):
        return _converted_items(pa.concat_arrays([array]), to)  # Arrow takes no slice here, so this copies it
    if to not in (TEXT, pa.binary()):
        return array.cast(to, safe=not types.is_floating(to))  # a float may round a large integer
    if types.is_nested(array.type):
        values = array.to_pylist(maps_as_pydicts="lossy")
        return pa.array([None if value is None else json_text(value) for value in values], to)
    if types.is_floating(array.type):
        shortest = array.cast(TEXT).cast(pa.float64())  # the text keeps a 32-bit 0.1 short
        return pa.array(map(_float_text, array.to_pylist(), shortest.to_pylist(), strict=False), to)
    return array.cast(TEXT).cast(to)


def _float_text(number: float | None, shortest: float) -> str | None:
    """Return the text of a binary float. A whole one has all its digits, because it may be declared an integer."""
    if number is None:
        return None
    return str(int(number)) if number.is_integer() and abs(number) < 10**MAX_DECIMAL_DIGITS else number_text(shortest)


def arrays_of(array: pa.Array) -> dict[str, pa.Array]:
    """Return the arrays of a struct's fields by their names. Other arrays have none."""
    return dict(zip(fields_of(array.type), array.flatten(), strict=True)) if types.is_struct(array.type) else {}


def _converted_items(array: pa.Array, to: pa.DataType) -> pa.Array:
    if types.is_list(to):
        return pa.ListArray.from_arrays(array.offsets, converted(array.values, to.value_type), to, mask=array.is_null())
    keys, items = converted(array.keys, to.key_type), converted(array.items, to.item_type)
    return pa.MapArray.from_arrays(array.offsets, keys, items, to, mask=array.is_null())


def common_schema(schemas: Sequence[pa.Schema]) -> pa.Schema:
    """Return the schema for the rows of all. Its columns are in the order of the last one, which has the most."""
    return pa.schema(reduce(widened, map(pa.struct, reversed(schemas))))


def with_schema(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """Convert a table to a schema that `common_schema` has made from the table's schema."""
    if table.schema == schema:
        return table
    rows = pa.struct(schema)
    batches = [pa.RecordBatch.from_struct_array(converted(one.to_struct_array(), rows)) for one in table.to_batches()]
    return pa.Table.from_batches(batches, schema)


def exact_schema(tables: Sequence[pa.Table]) -> pa.Schema:
    """Return the common schema, but with text where floats would round integers. Raises ValueError for no tables."""
    if not tables:
        raise ValueError("there are no pieces to concatenate")
    schema = common_schema([table.schema for table in tables])
    batches = (batch for table in tables if table.schema != schema for batch in table.to_batches())
    paths = {path for batch in batches for path in paths_of_long_integers(batch.to_struct_array())}
    return pa.schema(unrounded(pa.struct(schema), paths))


def paths_of_long_integers(array: pa.Array, path: FieldPath = ()) -> Iterator[FieldPath]:
    """Yield the places at which an array has integers that a float would round."""
    if types.is_struct(array.type):
        for name, inner in arrays_of(array).items():
            yield from paths_of_long_integers(inner, (*path, name))
    elif types.is_nested(array.type):
        yield from paths_of_long_integers(array.items if types.is_map(array.type) else array.flatten(), (*path, None))
    elif types.is_integer(array.type) and has_inexact_numbers(array):
        numbers = (number for scalar in array if (number := scalar.as_py()) is not None)
        if any(float(number) != number for number in numbers):
            yield path


def unrounded(kind: pa.DataType, paths: Collection[FieldPath], path: FieldPath = ()) -> pa.DataType:
    """Return the type with text instead of floats at the places that `paths_of_long_integers` has found."""
    if not paths:
        return kind
    if types.is_struct(kind):
        return pa.struct({name: unrounded(one, paths, (*path, name)) for name, one in fields_of(kind).items()})
    if types.is_list(kind):
        return pa.list_(unrounded(kind.value_type, paths, (*path, None)))
    if types.is_map(kind):
        return pa.map_(kind.key_type, unrounded(kind.item_type, paths, (*path, None)))
    return TEXT if types.is_floating(kind) and path in paths else kind


def concat(tables: Sequence[pa.Table]) -> pa.Table:
    """Return the rows of all tables in one. Raises ValueError if there is none."""
    schema = exact_schema(tables)
    return pa.concat_tables([with_schema(table, schema) for table in tables])
