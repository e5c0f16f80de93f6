"""Decodes many JSON values into an Arrow array, with a JSON Schema or without one.

A field that the schema declares gets the declared type, and a value that contradicts it is not decoded. All other types
are inferred from the values (`json_shapes`). Arrow's parser reads the values if they fit the type that is known so far;
otherwise Python's does, and the type is widened. Arrow's own inference is never used: it would mistake strings for
timestamps, and create any number of columns.

A cell depends only on its value and on the type of its column. `kind` is an Arrow type.
"""

import json
import logging
import math
import re
from collections.abc import Callable, Collection
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json
from pyarrow import types

from penstock.client.schemas.codec import SchemaText
from penstock.client.tables.arrow_types import (
    TEXT,
    converted,
    fields_of,
    has_inexact_numbers,
    json_text,
    number_text,
    widened,
)
from penstock.client.tables.json_shapes import (
    ANY_TEXT,
    DECLARED_TEXT,
    OBJECT,
    OPEN,
    Shape,
    bounded,
    declared_shape,
    has_lost_fields,
    learned,
    parsed_time,
)
from penstock.client.tables.sizes import check_size, row_bytes, widest_item_bytes

MAX_INFERRED_FIELDS = 500
"""Objects with more different names than this, on all their levels, become JSON text. Such names are usually data."""
MAX_INFERRED_COLUMNS = 2 * MAX_INFERRED_FIELDS
"""The limit for the names of all values together. It is larger, so that one value cannot take all columns."""
SAMPLE_VALUES = 100
"""This many values are examined before Arrow's parser is tried."""
WHOLE_VALUE = "\0"
"""The name of the field for a value that the other fields cannot hold. No field of a value has this name."""
_BEGINS_AN_ITEM = re.compile(rb"[\[,]\s*[{n]")
"""Matches where an object or a null in an array may begin."""
_LONG_INTEGER = r"[\[,:\s]-?\d{16,}[\],}\s]"
"""Matches each integer that a float may round."""
_LONG_FRACTION = re.compile(rb"[\d.]{16}|\d[eE][+-]?\d{3}")
"""Matches each number with a fraction or an exponent that a float may round."""
_LOG = logging.getLogger("penstock.client")

type _Fitter = Callable[[Any], Any]
"""A function that returns a value as Arrow takes it for some type, or raises ValueError."""


class _WrittenFloat(float):
    """A float that remembers its text, which may have more digits."""

    def __init__(self, text: str) -> None:
        self._text = text

    def exact_text(self) -> str:
        """Return the float's usual text if that is the same number, and otherwise the written one."""
        with suppress(ArithmeticError):  # the exponent is too large even for a Decimal
            if Decimal(self._text) == Decimal(repr(self)):
                return number_text(self)
        return self._text


class JsonDecoder:
    """The decoder for one JSON Schema, or for JSON without one. Its type widens with the values that it decodes.

    It returns structs. Their fields are those of the objects, and WHOLE_VALUE for all other values.
    """

    def __init__(self, schema: SchemaText | None = None, *, is_key: bool = False, texts: Collection[str] = ()) -> None:
        """The fields `texts` are text, whatever their values. A key is always a whole value. Raises ValueError."""
        root = OPEN if schema is None else declared_shape(schema)
        is_one_cell = root.form in ("string", "map") or (root.is_strict and root.form not in ("object", "open"))
        self._has_fields = not is_key and not is_one_cell
        objects, self._whole = (root, OPEN) if self._has_fields and root.form == "object" else (OBJECT, root)
        fields = {**objects.fields, **dict.fromkeys(texts, DECLARED_TEXT)}
        self._whole = fields.pop(WHOLE_VALUE, self._whole)
        self._declared = self._objects = objects.having(fields)
        self.type = _row_type(self._objects, self._whole)
        self._texts, self._has_warned = texts, False

    def decode(self, values: list[bytes], max_bytes: float = math.inf) -> pa.Array:
        """See rows.Decoder."""
        objects, whole = self._learned([json.loads(value) for value in values[:SAMPLE_VALUES]])
        _check_cost(values, _row_type(objects, whole), max_bytes)
        try:
            if self._has_fields and (objects.fields or whole.form == "open"):
                array, objects = _parsed_by_arrow(values, objects)
            else:
                array, whole = _parsed_by_arrow(values, whole)
                array = pa.StructArray.from_arrays([array], [WHOLE_VALUE])
            array = converted(array, _row_type(objects, whole))
        except pa.ArrowException, ValueError:
            parsed = list(map(self._with_all_digits if self._texts else json.loads, values))
            objects, whole = self._learned(parsed)
            _check_cost(values, _row_type(objects, whole), max_bytes)
            array = self._array(parsed, _row_type(objects, whole))
        self._objects, self._whole, self.type = objects, whole, widened(self.type, array.type)
        return array

    def decode_as(self, values: list[bytes], kind: pa.DataType) -> pa.Array:
        """Decode values again that `decode` has taken, with a type that is at least as wide."""
        return self._array([json.loads(value) for value in values], kind)

    def check(self, value: bytes) -> None:
        """See rows.Decoder."""
        self._learned([json.loads(value)])

    def _with_all_digits(self, data: bytes) -> Any:
        """Parse a value. Numbers in the fields `texts` keep the digits that a float would lose."""
        value = json.loads(data)
        if not _LONG_FRACTION.search(data):
            return value
        written = json.loads(data, parse_float=_WrittenFloat)
        if type(value) is not dict:
            return written if type(value) is float and WHOLE_VALUE in self._texts else value
        return value | {name: written[name] for name in self._texts if type(value.get(name)) is float}

    def _learned(self, values: list[Any]) -> tuple[Shape, Shape]:
        """Return the shapes of the objects and of the whole values, after these values."""
        objects, whole = self._objects, self._whole
        checked, has_lost_rules = None, False
        for value in values:
            if objects is not checked:
                checked, has_lost_rules = objects, has_lost_fields(self._declared, objects)
            if has_lost_rules:  # a declared object has become text, which would hold a contradiction too
                learned(self._declared, value)
            if not self._has_fields or (type(value) is not dict and not objects.is_strict):
                whole = bounded(learned(whole, value), MAX_INFERRED_FIELDS)
            elif self._lacks_column(objects, value):
                learned(self._declared, value)  # it raises for a contradiction
            elif (wider := learned(objects, value)) is objects or wider.names <= MAX_INFERRED_FIELDS:
                objects = wider
            else:
                objects = self._within_limit(objects, wider, value)
        return objects, whole

    def _within_limit(self, before: Shape, wider: Shape, value: Any) -> Shape:
        """Return the shape after an object that has passed the limit of names. It stays if the object is to blame."""
        if learned(self._declared, value).names > MAX_INFERRED_FIELDS:
            after = bounded(wider, MAX_INFERRED_FIELDS)
            return before if after is ANY_TEXT or has_lost_fields(before, after) else after
        if full := [name for name in value if wider.fields[name].names > MAX_INFERRED_FIELDS]:
            wider = wider.having(
                {**wider.fields, **{one: bounded(wider.fields[one], MAX_INFERRED_FIELDS) for one in full}}
            )
        after = bounded(wider, MAX_INFERRED_COLUMNS)
        return before if after is ANY_TEXT else after

    def _lacks_column(self, objects: Shape, value: Any) -> bool:
        """Return whether an object has a new name while all columns are taken. This is quicker than trying it."""
        is_full = len(objects.fields) - len(self._declared.fields) >= MAX_INFERRED_COLUMNS
        return is_full and type(value) is dict and not value.keys() <= objects.fields.keys()

    def _array(self, values: list[Any], kind: pa.DataType) -> pa.Array:
        fields = fields_of(kind)
        whole = fields.pop(WHOLE_VALUE, pa.null())
        fit_object, fit_whole = _fitter(pa.struct(fields), is_exact=True), _fitter(whole)
        rows: list[Any] = []
        too_wide = []
        for value in values:
            if type(value) is dict and self._has_fields:
                try:
                    rows.append(fit_object(value))
                except ValueError, KeyError:
                    too_wide.append(len(rows))
                    rows.append(None)
            else:
                rows.append(None if value is None else {WHOLE_VALUE: fit_whole(value)})
        if not too_wide:
            return pa.array(rows, kind)
        return self._with_wide_objects(values, rows, too_wide, fields, widened(whole, TEXT))

    def _with_wide_objects(
        self, values: list[Any], rows: list[Any], too_wide: list[int], fields: dict[str, Any], whole: pa.DataType
    ) -> pa.Array:
        """Return the rows, where each object that is too wide is text, and also fills the fields that it fits."""
        fitters, fit_whole = {name: _fitter(kind) for name, kind in fields.items()}, _fitter(whole)
        for row, value in enumerate(values):
            if type(value) is not dict and value is not None:
                rows[row] = {WHOLE_VALUE: fit_whole(value)}
        for row in too_wide:
            rows[row] = {WHOLE_VALUE: fit_whole(values[row])}
            for name in values[row].keys() & fitters.keys():
                with suppress(ValueError):
                    rows[row][name] = fitters[name](values[row][name])
        array = pa.array(rows, pa.struct(fields | {WHOLE_VALUE: whole}))
        if not self._has_warned:
            self._has_warned = True
            _LOG.warning(
                "JSON objects have more than %d undeclared names in one value, or %d in all: an object whose names do "
                "not all get columns has its JSON text in _value",
                MAX_INFERRED_FIELDS,
                MAX_INFERRED_COLUMNS,
            )
        return array


def _row_type(objects: Shape, whole: Shape) -> pa.DataType:
    fields = {**objects.fields} | ({} if whole.form == "open" else {WHOLE_VALUE: whole})
    return pa.struct({name: one.arrow_type() for name, one in fields.items()})


def _check_cost(values: list[bytes], kind: pa.DataType, max_bytes: float) -> None:
    """Raise PieceTooLargeError before the array is made. An object costs all fields, also those that it lacks."""
    item_bytes = widest_item_bytes(kind)
    items = len(_BEGINS_AN_ITEM.findall(b"".join(values))) if item_bytes else 0
    check_size(len(values) * row_bytes(kind) + items * item_bytes, max_bytes)


def _parsed_by_arrow(values: list[bytes], shape: Shape) -> tuple[pa.Array, Shape]:
    """Parse all values in one call. Each is wrapped as {"v": ...}, so that a truncated one cannot run into the next."""
    if not _suits_arrow(shape):
        raise ValueError("Arrow's parser has other rules for this type")
    data = b'{"v":%b}' % b'}\n{"v":'.join(values)
    reading = pa.json.ReadOptions(use_threads=False, block_size=len(data) + 1)
    schema = pa.schema({"v": shape.arrow_type(pa.struct([]))})
    parsing = pa.json.ParseOptions(schema, newlines_in_values=True, unexpected_field_behavior="error")
    table = pa.json.read_json(pa.BufferReader(data), reading, parsing)
    if len(table) != len(values):
        raise ValueError("a value has several documents")
    table.validate(full=True)  # the parser does not check UTF-8
    array = table["v"].combine_chunks()
    return array, _with_large_numbers(shape, array, data)


def _suits_arrow(shape: Shape) -> bool:
    return shape.form not in ("date", "decimal", "map") and all(map(_suits_arrow, shape.fields.values()))


def _with_large_numbers(shape: Shape, array: pa.Array, data: bytes) -> Shape:
    """Return the shape after the integers that Arrow has parsed. Raises ValueError if it may have rounded one."""
    if shape.fields:
        inner = zip(shape.fields.items(), [array.values] if shape.form == "array" else array.flatten(), strict=True)
        return shape.having({name: _with_large_numbers(one, values, data) for (name, one), values in inner})
    if shape.form not in ("integer", "number") or not has_inexact_numbers(array):
        return shape
    if shape.form == "integer":
        return shape if shape.is_declared else shape._replace(form="long")
    if pc.match_substring_regex(data, _LONG_INTEGER).as_py():
        raise ValueError("a large number may have been an integer")
    return shape


def fitted(value: Any, kind: pa.DataType) -> Any:
    """Return a value as Arrow takes it for this type. Raises ValueError where Arrow would change its meaning."""
    return _fitter(kind)(value)


def _fitter(kind: pa.DataType, *, is_exact: bool = False) -> _Fitter:
    """Return the fitter for a type. If it `is_exact`, it raises KeyError for a field that the type lacks."""
    if kind == TEXT:
        return _text
    if kind == pa.binary():
        return lambda value: value if value is None or type(value) is bytes else _text(value).encode()
    if types.is_struct(kind):
        fitters = {field.name: _fitter(field.type, is_exact=is_exact) for field in kind}
        return _of(dict, kind, partial(_all_fields if is_exact else _known_fields, fitters))
    if types.is_map(kind):
        fit = _fitter(kind.item_type, is_exact=is_exact)
        return _of(dict, kind, lambda value: [(name, fit(item)) for name, item in value.items()])
    if types.is_list(kind):
        fit = _fitter(kind.value_type, is_exact=is_exact)
        return _of(list, kind, lambda value: list(map(fit, value)))
    return _scalar_fitter(kind)


def _of(expected: type, kind: pa.DataType, fit: _Fitter) -> _Fitter:
    return lambda value: fit(value) if type(value) is expected else _only_none(kind, value)


def _only_none(kind: pa.DataType, value: Any) -> None:
    if value is not None:
        raise ValueError(f"{json_text(value):.50} is no {kind}")


def _all_fields(fitters: dict[str, _Fitter], value: dict[str, Any]) -> dict[str, Any]:
    return {name: fitters[name](item) for name, item in value.items() if item is not None}


def _known_fields(fitters: dict[str, _Fitter], value: dict[str, Any]) -> dict[str, Any]:
    return {name: fitters[name](item) for name, item in value.items() if name in fitters}


def _text(value: Any) -> Any:
    if value is None or type(value) is str:
        return value
    if isinstance(value, _WrittenFloat):
        return value.exact_text()
    if isinstance(value, float):
        return number_text(value)
    return str(value) if isinstance(value, Decimal) else json_text(value)


def _scalar_fitter(kind: pa.DataType) -> _Fitter:
    if types.is_boolean(kind):
        return _of(bool, kind, bool)
    if types.is_floating(kind):
        return lambda value: float(value) if type(value) in (int, float) else _only_none(kind, value)
    if types.is_null(kind):
        return partial(_only_none, kind)
    if types.is_temporal(kind):  # Avro's times are numbers
        parse = _of(str, kind, partial(parsed_time, is_date=types.is_date(kind)))
        return lambda value: value if type(value) is int else parse(value)
    limit = 2**63 if types.is_integer(kind) else 10 ** (kind.precision - kind.scale)

    def fit(value: Any) -> Any:
        number = int(value) if type(value) is float and value.is_integer() else value
        is_held = type(number) in (int, Decimal) and -limit <= number < limit
        return number if is_held else _only_none(kind, value)

    return fit
