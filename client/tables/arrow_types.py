"""Unifies Arrow types when a topic's records differ in schema: finds a common type, and converts arrays to it.

Types only widen: null to any type, integers to larger ones and to floats, structs to the fields of both, and whatever
has no common type to text. Nested values become JSON in such text.
"""

import base64
import json
from collections.abc import Callable, Sequence
from datetime import date, time
from functools import reduce
from typing import Any

import pyarrow as pa
from pyarrow import types

MAX_DEPTH = 20
"""What is nested more deeply becomes JSON text. Readers of Arrow refuse 64 levels, and a map takes two."""
MAX_SCHEMA_FIELDS = 10_000
"""The most fields of a schema, on all levels. Each use of a named type counts."""
MAX_DECIMAL_DIGITS = 38
"""DuckDB, Polars and Delta have no larger decimals."""
SLICE_VALUES = 1_000
"""Values are decoded this many at a time. Their objects then stay in the processor's cache, which saves much time."""
TEXT = pa.string()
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


def in_slices(decode: Callable[[list[bytes]], pa.Array], values: list[bytes]) -> pa.Array:
    """Return one array of the values, which are decoded a slice at a time."""
    return pa.concat_arrays([decode(values[at : at + SLICE_VALUES]) for at in range(0, len(values), SLICE_VALUES)])


def fields_of(struct: pa.DataType | pa.Schema) -> dict[str, pa.DataType]:
    """Return the types of the fields of a struct or schema by their names."""
    return {field.name: field.type for field in struct}


def json_text(value: Any) -> str:
    """Return a value as JSON. Bytes are in base64, and times in ISO 8601."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=_as_string)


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


def converted(array: pa.Array, to: pa.DataType) -> pa.Array:
    """Convert an array to the type `to`, which `widened` has made from the array's type."""
    if array.type == to:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), to)
    if types.is_struct(to):
        present_fields = dict(zip(fields_of(array.type), array.flatten(), strict=True))
        children = [converted(present_fields.get(field.name, pa.nulls(len(array))), field.type) for field in to]
        return pa.StructArray.from_arrays(children, fields=list(to), mask=array.is_null())
    if types.is_nested(to):
        return _converted_items(pa.concat_arrays([array]), to)  # Arrow takes no slice here, so this copies it
    if to not in (TEXT, pa.binary()):
        return array.cast(to, safe=not types.is_floating(to))  # a float may round a large integer
    if types.is_nested(array.type):
        values = array.to_pylist(maps_as_pydicts="lossy")
        return pa.array([None if value is None else json_text(value) for value in values], to)
    return array.cast(TEXT).cast(to)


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


def concat(tables: Sequence[pa.Table]) -> pa.Table:
    """Return the rows of all tables in one. Raises ValueError if there is none."""
    if not tables:
        raise ValueError("there are no pieces to concatenate")
    schema = common_schema([table.schema for table in tables])
    return pa.concat_tables([with_schema(table, schema) for table in tables])
