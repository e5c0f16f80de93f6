"""Finds the Arrow type for JSON values, from their JSON Schema if they have one, and from the values themselves. Pure.

A table's column has one type, but JSON values need not agree on one. So the type is found in steps, as a `Shape`. It
starts as OPEN (nothing is known) or as the `declared_shape` of a schema. `learned` then widens it for each value that
does not fit: from integer to number, from an object to one with more fields, and to text if nothing else holds both.

A shape knows more than its Arrow type: whether a value of another type contradicts the schema, and whether its integers
are too large for floats. Shapes are immutable, and learn from one value at a time. So the result does not depend on
how the values are divided into pieces.
"""

import json
import re
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime
from functools import reduce
from typing import Any, Literal, NamedTuple
from urllib.parse import unquote

import pyarrow as pa

from penstock.client.date_formats import parse_timestamp
from penstock.client.schemas.codec import SchemaText
from penstock.client.tables.arrow_types import (
    EMPTY_OBJECT,
    MAX_DECIMAL_DIGITS,
    MAX_DEPTH,
    MAX_EXACT_INTEGER,
    TEXT,
    FieldCounter,
    json_text,
    number_text,
)

type Form = Literal[
    "open", "boolean", "integer", "long", "decimal", "number", "string", "date", "date-time", "object", "map", "array"
]
"""The kind of a shape. Most are named as in JSON Schema. The others:

- "open": nothing is known yet, since there was no value but null
- "long": 64-bit integers, some of which a float would round. Unlike "integer", it cannot widen to "number"
- "decimal": declared integers, some of which need more than 64 bits
- "map": an object whose schema gives one type for all of its values, and no names

A "string" holds any value: what is not a string is kept as JSON text.
"""
_SCALARS = {
    "open": pa.null(),
    "boolean": pa.bool_(),
    "integer": pa.int64(),
    "long": pa.int64(),
    "decimal": pa.decimal128(MAX_DECIMAL_DIGITS, 0),
    "number": pa.float64(),
    "string": TEXT,
    "date": pa.date32(),
    "date-time": pa.timestamp("us", "UTC"),
}
_INTEGERS: tuple[Form, ...] = ("integer", "long", "decimal", "string")
"""The forms for integers. Each holds those before it."""
_MIN_INT64, _MAX_INT64 = -(2**63), 2**63 - 1
_ITEM = ""
"""The key in `Shape.fields` under which an array or a map has the shape of its items."""


class Shape(NamedTuple):
    """What is known about the values at one place of the documents."""

    form: Form
    is_declared: bool = False
    """Whether a schema names the type. Otherwise it was inferred from values."""
    is_strict: bool = False
    """Whether a value that does not fit contradicts the schema. Otherwise the shape widens."""
    fields: Mapping[str, Shape] = frozendict()
    """The fields of an object. An array or a map has one for its items, whose name is empty."""
    names: int = 1
    """How many undeclared leaf fields it has on all levels, or is itself. See `bounded`."""

    @property
    def item(self) -> Shape:
        """The shape of an array's items, or of a map's values."""
        return self.fields[_ITEM]

    def having(self, fields: Mapping[str, Shape]) -> Shape:
        """Return this shape with other fields."""
        return self._replace(fields=fields, names=sum(field.names for field in fields.values()) if fields else 1)

    def having_item(self, item: Shape) -> Shape:
        """Return this array or map with another shape for its items."""
        return self.having({_ITEM: item})

    def arrow_type(self, empty: pa.DataType = EMPTY_OBJECT) -> pa.DataType:
        """Return the type of the values. `empty` is that of an object without fields."""
        if self.form == "object":
            field_types = {name: field.arrow_type(empty) for name, field in self.fields.items()}
            return pa.struct(field_types) if field_types else empty
        if self.form == "map":
            return pa.map_(TEXT, self.item.arrow_type(empty))
        if self.form == "array":
            return pa.list_(self.item.arrow_type(empty))
        return _SCALARS[self.form]


OPEN = Shape("open")
OBJECT = Shape("object")
ANY_TEXT = Shape("string")
DECLARED_TEXT = Shape("string", is_declared=True, is_strict=True, names=0)
_ONLY_NULL = Shape("open", is_strict=True)
"""What the type "null" declares. Unlike OPEN, it allows nothing more when it is one of several alternatives."""
_ARRAY = Shape("array").having_item(OPEN)


# ---- Learning from values.


def learned(shape: Shape, value: Any, depth: int = 0) -> Shape:
    """Return a shape that also holds this value. Raises ValueError if the value contradicts the schema.

    If `shape` holds it already, that very object is returned, so callers can detect a change with `is`.
    """
    form, kind = shape.form, type(value)
    if value is None or form == "string":
        return shape
    if form == "open" and kind in (dict, list):
        return learned(OBJECT if kind is dict else _ARRAY, value, depth) if depth < MAX_DEPTH else ANY_TEXT
    if kind is dict and form == "object":
        return _learned_fields(shape, value, depth + 1)
    if kind is list and form == "array":
        return _learned_items(shape, value, depth + 1)
    if kind is dict and form == "map":
        return _learned_items(shape, value.values(), depth + 1)
    # Either the value or the shape is a scalar, or they are containers of different kinds.
    wider = _declared_form(form, value) if shape.is_declared else _inferred_form(form, value)
    if wider == form:
        return shape
    is_strict = shape.is_strict and form != "open"  # a schema that names no type but null is not held against values
    if wider is None and is_strict:
        raise ValueError(f"{json_text(value):.50} is no {shape.arrow_type()}")
    return Shape(wider or "string", shape.is_declared, is_strict, names=min(shape.names, 1))


def _learned_fields(shape: Shape, value: dict[str, Any], depth: int) -> Shape:
    known, changed = shape.fields, {}
    for name, field_value in value.items():
        before = known.get(name)
        if before is None and "\0" in name:  # DuckDB and Polars would cut the name there
            raise ValueError("the name of a field has a zero byte")
        after = learned(before or OPEN, field_value, depth)
        if after is not before:
            changed[name] = after
    return shape.having({**known, **changed}) if changed else shape


def _learned_items(shape: Shape, values: Iterable[Any], depth: int) -> Shape:
    item = before = shape.item
    for value in values:
        item = learned(item, value, depth)
    return shape if item is before else shape.having_item(item)


def _inferred_form(form: Form, value: Any) -> Form | None:
    """Return the form that holds the former values and this one exactly, or None if only text does."""
    kind = type(value)  # not `isinstance`, for which a bool is an int
    if kind is int and abs(value) <= MAX_EXACT_INTEGER:
        if form == "open":
            return "integer"
        return form if form in ("integer", "long", "number") else None
    if kind is int:  # a float would round it, so it cannot share a column with floats
        return "long" if form in ("open", "integer", "long") and _MIN_INT64 <= value <= _MAX_INT64 else None
    if kind is float:
        return "number" if form in ("open", "integer", "number") else None
    return "boolean" if kind is bool and form in ("open", "boolean") else None


def _declared_form(form: Form, value: Any) -> Form | None:
    """Return the form for a value that is of the declared type, or None for any other."""
    kind = type(value)
    # In JSON Schema, 1.0 is an integer too, and integers have no limit. So a large one widens even a strict shape.
    if form in _INTEGERS and (kind is int or (kind is float and value.is_integer())):
        if _MIN_INT64 <= value <= _MAX_INT64:
            return form
        return "decimal" if abs(value) < 10**MAX_DECIMAL_DIGITS else "string"
    if kind is str and form in ("date", "date-time"):
        with suppress(ValueError):
            parsed_time(value, is_date=form == "date")
            return form
    if form == "number" and kind is int:
        return form if _is_a_float(value) else "string"
    return form if (form == "number" and kind is float) or (form == "boolean" and kind is bool) else None


def _is_a_float(number: int) -> bool:
    """Return whether a float holds an integer, or is written as it: JavaScript writes 1e20 without an exponent."""
    if abs(number) <= MAX_EXACT_INTEGER:
        return True
    return abs(number) <= sys.float_info.max and (float(number) == number or number_text(float(number)) == str(number))


_RFC_3339 = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)?")


def parsed_time(text: str, *, is_date: bool) -> date:
    """Return a date or a time in ISO 8601. Raises ValueError."""
    if is_date:
        return date.fromisoformat(text)
    moment = datetime.fromisoformat(text.upper())
    # That call decides which texts may be times. But it misreads some, such as 14.30 and those with PM.
    return moment if _RFC_3339.fullmatch(text) else parse_timestamp(text).moment


# ---- Limiting and comparing shapes.


def bounded(shape: Shape, max_names: int) -> Shape:
    """Return the shape with at most `max_names` undeclared leaf fields: objects become text, the largest first.

    Objects whose keys are data, such as ids, would otherwise give a type with a field for each key.
    """
    if shape.names <= max_names:
        return shape
    fields = {name: bounded(field, max_names) for name, field in shape.fields.items()}
    total = sum(field.names for field in fields.values())
    for name in sorted(fields, key=lambda name: -fields[name].names):
        saved = fields[name].names - ANY_TEXT.names
        if total > max_names and saved > 0:
            fields[name] = ANY_TEXT
            total -= saved
    return ANY_TEXT if total > max_names else shape.having(fields)


def has_lost_fields(before: Shape, after: Shape) -> bool:
    """Return whether any object that had fields has become text."""
    return any(
        name not in after.fields or has_lost_fields(field, after.fields[name]) for name, field in before.fields.items()
    )


# ---- Reading a JSON Schema. Only what decides a type is read: nothing here validates.


def declared_shape(schema: SchemaText) -> Shape:
    """Return the shape that a JSON Schema declares. Raises ValueError."""
    return _SchemaMapper().referenced("", _Scope(schema))


def _either(one: Shape, other: Shape) -> Shape:
    """Return the shape for values that fit one of two schemas. It is strict only where both are."""
    # Any Arrow type holds nulls, so an alternative of null adds nothing.
    if one == _ONLY_NULL:
        return other
    if other == _ONLY_NULL:
        return one
    return _joined(one, other, _either)._replace(is_strict=one.is_strict and other.is_strict)


def _both(one: Shape, other: Shape) -> Shape:
    """Return the shape for values that fit two schemas. It is strict where either is."""
    # If one of them names no type, the one that says more decides.
    if one.form == "open":
        return one if other == OPEN else other
    if other.form == "open":
        return one
    return _joined(one, other, _both)._replace(is_strict=one.is_strict or other.is_strict)


def _joined(one: Shape, other: Shape, join_field: Callable[[Shape, Shape], Shape]) -> Shape:
    """Return a shape with the form that holds both, and with the fields of both. The caller sets its strictness."""
    forms = {one.form, other.form} - {"open"}
    if len(forms) > 1:
        return _declared("number") if forms == {"integer", "number"} else DECLARED_TEXT
    shape = other if one.form == "open" else one
    names = {**one.fields, **other.fields}  # not a set, since the order of the fields becomes that of the columns
    fields = {name: join_field(one.fields.get(name, OPEN), other.fields.get(name, OPEN)) for name in names}
    return shape.having(fields) if fields else shape


def _declared(form: Form) -> Shape:
    return Shape(form, is_declared=True, is_strict=True, names=0)


def _of_constant(value: Any) -> Shape:
    """Return the shape that one value of an `enum` declares."""
    if value is None:
        return _ONLY_NULL
    form = learned(OPEN, value, MAX_DEPTH).form  # at this depth, objects and arrays become text
    return _declared("integer" if form == "long" else form)


def _at_pointer(root: Any, pointer: str) -> Any:
    """Return what a JSON Pointer (RFC 6901) names in a document. Raises LookupError, TypeError or ValueError."""
    if not pointer:
        return root
    node = root
    for step in unquote(pointer).removeprefix("/").split("/"):
        key = int(step) if isinstance(node, list) else step.replace("~1", "/").replace("~0", "~")
        node = node[key]
    return node


class _Reference(NamedTuple):
    """The target of a `$ref`."""

    document_text: str
    pointer: str


@dataclass(frozen=True, slots=True)
class _Scope:
    """Where the mapper is in a schema, and how it came there."""

    document: SchemaText
    """The document in which a `$ref` is looked up."""
    followed: tuple[_Reference, ...] = ()
    """The references that led here. If one comes again, the schema is recursive."""
    depth: int = 0
    """How many objects and arrays enclose the value that is described here."""

    def nested(self) -> _Scope:
        """Return the scope of a field or an item."""
        return _Scope(self.document, self.followed, self.depth + 1)


class _SchemaMapper:
    """The mapping of one JSON Schema to a shape. A `node` is a part of the parsed schema."""

    def __init__(self) -> None:
        self._field_counter = FieldCounter()
        self._parsed: dict[str, Any] = {}
        """The parsed documents by their text, since many references may lead to the same one."""

    def referenced(self, ref: str, scope: _Scope) -> Shape:
        """Return the shape that the text of a `$ref` names. An empty one names the scope's whole document."""
        name, _, pointer = ref.partition("#")
        # An anchor or a relative address is not found, and leaves the type open. So do some malformed schemas.
        with suppress(LookupError, TypeError):
            document = scope.document.uses[name] if name else scope.document
            reference = _Reference(document.text, pointer)
            if reference in scope.followed:
                return DECLARED_TEXT  # the schema is recursive, which an Arrow type cannot be
            if document.text not in self._parsed:
                self._parsed[document.text] = json.loads(document.text)
            node = _at_pointer(self._parsed[document.text], pointer)
            return self._mapped(node, _Scope(document, (*scope.followed, reference), scope.depth))
        return OPEN

    def _mapped(self, node: Any, scope: _Scope) -> Shape:
        """Return the shape of a schema, from all of its keywords that say something about the type."""
        self._field_counter.add()  # counts towards the limit on the size of a schema
        if not isinstance(node, dict):  # it is missing, or one of the schemas `true` and `false`
            return OPEN
        if scope.depth >= MAX_DEPTH:
            return DECLARED_TEXT
        type_names = node.get("type", ["object"] if "properties" in node else [])
        if isinstance(type_names, str):
            type_names = [type_names]
        # A value must meet every constraint. Each is a list of alternatives, of which it must fit one.
        constraints = [[self._of_type(name, node, scope) for name in type_names]]
        if "$ref" in node:
            constraints.append([self.referenced(node["$ref"], scope)])
        constraints += [[self._mapped(part, scope)] for part in node.get("allOf", ())]
        for keyword in ("anyOf", "oneOf"):
            constraints.append([self._mapped(alternative, scope) for alternative in node.get(keyword, ())])
        constraints.append([_of_constant(value) for value in node.get("enum", ())])
        shape = OPEN
        for alternatives in constraints:
            if alternatives:
                shape = _both(shape, reduce(_either, alternatives))
        return shape

    def _of_type(self, type_name: Any, node: dict[str, Any], scope: _Scope) -> Shape:
        """Return the shape for one of the names in a schema's `type`."""
        if type_name == "object":
            return self._of_object(node, scope)
        if type_name == "array":
            # Beside `prefixItems`, `items` describes only the items after those.
            items = None if "prefixItems" in node else node.get("items")
            return _declared("array").having_item(self._mapped(items, scope.nested()))
        if type_name == "string" and node.get("format") in ("date", "date-time"):
            return _declared(node["format"])
        if type_name in ("boolean", "integer", "number", "string"):
            return _declared(type_name)
        return _ONLY_NULL

    def _of_object(self, node: dict[str, Any], scope: _Scope) -> Shape:
        """Return an object if the schema names fields, a map if it only gives its values a type, and else OPEN."""
        inner = scope.nested()
        if properties := node.get("properties"):
            fields = {name: self._mapped(field, inner) for name, field in properties.items()}
            # Without `type`, a schema also allows values that are not objects. At the top, it is taken to mean objects.
            is_strict = "type" in node or scope.depth == 0
            return Shape("object", is_declared=True, is_strict=is_strict).having(fields)
        item = self._mapped(node.get("additionalProperties"), inner)
        if item.form == "open":
            return OPEN
        if "patternProperties" in node:  # the values whose names match a pattern may have other types
            item = _either(item, OPEN)
        return _declared("map").having_item(item)
