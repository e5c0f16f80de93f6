"""Decodes many JSON values into an Arrow array, with a JSON Schema or without one.

A field that the schema declares gets the declared type, and a value that contradicts it is not decoded. All other types
are inferred from the values. Arrow's parser reads the values if they fit the type that is known so far; otherwise
Python's does, and the type is widened. Arrow's own inference is never used: it would mistake strings for timestamps,
and create any number of columns.

To "widen" a type is to make it hold the new values too; TEXT holds anything, as JSON text. Arrow's null type (_NULL)
stands for a type that is not declared or not known yet. `kind` is an Arrow type.
"""

import json
import logging
from collections import defaultdict
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import reduce
from typing import Any
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.json
from pyarrow import types

from penstock.client.schemas.codec import SchemaText
from penstock.client.tables.arrow_types import MAX_DEPTH, TEXT, FieldCounter, fields_of, json_text, widened

MAX_INFERRED_FIELDS = 500
"""Objects with more different names than this, on all their levels, become JSON text. Such names are usually data."""
SAMPLE_VALUES = 100
"""This many values are examined before Arrow's parser is tried."""
_NULL = pa.null()
_DECLARED = {"null": _NULL, "boolean": pa.bool_(), "integer": pa.int64(), "number": pa.float64(), "string": TEXT}
_FORMATS = {"date-time": pa.timestamp("us", "UTC"), "date": pa.date32()}
_INFERRED = {bool: pa.bool_(), int: pa.int64(), float: pa.float64()}
_LOG = logging.getLogger("penstock.client")


class JsonDecoder:
    """The decoder for one JSON Schema, or for JSON without one. Its type widens with the values that it decodes."""

    def __init__(self, schema: SchemaText | None = None) -> None:
        """Raises ValueError."""
        self._declared = _NULL if schema is None else _SchemaMapper().referenced(schema, "", ())
        self.type = self._declared

    def decode(self, values: list[bytes]) -> pa.Array:
        """See rows.Decoder."""
        kind = self._type_for([json.loads(value) for value in values[:SAMPLE_VALUES]])
        try:
            array = _parsed_by_arrow(values, kind)
        except (pa.ArrowException, ValueError):
            parsed = [json.loads(value) for value in values]
            kind = self._type_for(parsed)
            array = pa.array([fitted(value, kind) for value in parsed], kind)
        if types.is_struct(self.type) and kind == TEXT:
            _LOG.warning(
                "a JSON value is no object, or the objects have more than %d undeclared names: "
                "from here on they are JSON text in _value or _key, and have no columns of their own",
                MAX_INFERRED_FIELDS,
            )
        self.type = kind
        return array

    def check(self, value: bytes) -> None:
        """See rows.Decoder."""
        fitted(json.loads(value), self._declared)

    def _type_for(self, values: list[Any]) -> pa.DataType:
        return _bounded(widened(self.type, _inferred(values, self._declared, 0)), self._declared)[0]


def _parsed_by_arrow(values: list[bytes], kind: pa.DataType) -> pa.Array:
    """Parse all values in one call. Each is wrapped as {"v": ...}, so that a truncated one cannot run into the next."""
    data = b'{"v":%b}' % b'}\n{"v":'.join(values)
    reading = pa.json.ReadOptions(use_threads=False, block_size=len(data) + 1)
    parsing = pa.json.ParseOptions(pa.schema({"v": kind}), newlines_in_values=True, unexpected_field_behavior="error")
    table = pa.json.read_json(pa.BufferReader(data), reading, parsing)
    if len(table) != len(values):
        raise ValueError("a value has several documents")
    table.validate(full=True)  # the parser does not check UTF-8
    return table["v"].combine_chunks()


def fitted(value: Any, kind: pa.DataType) -> Any:
    """Return a value as Arrow takes it for this type. Raises ValueError where Arrow would change its meaning."""
    if value is None:
        return None
    if kind == TEXT:
        return value if isinstance(value, str) else str(value) if isinstance(value, Decimal) else json_text(value)
    if isinstance(value, dict) and types.is_struct(kind):
        return {field.name: fitted(value.get(field.name), field.type) for field in kind}
    if isinstance(value, dict) and types.is_map(kind):
        return [(name, fitted(item, kind.item_type)) for name, item in value.items()]
    if isinstance(value, list) and types.is_list(kind):
        return [fitted(item, kind.value_type) for item in value]
    return _fitted_scalar(value, kind)


def _fitted_scalar(value: Any, kind: pa.DataType) -> Any:
    if types.is_null(kind):
        return None
    if isinstance(value, str) and types.is_temporal(kind):
        return date.fromisoformat(value) if types.is_date(kind) else datetime.fromisoformat(value.upper())
    if isinstance(value, float) and types.is_integer(kind) and value.is_integer():
        return int(value)
    if type(value) is int and types.is_floating(kind):
        return float(value)
    is_fraction = isinstance(value, float) and not types.is_floating(kind)
    is_other = isinstance(value, str | list | dict) or isinstance(value, bool) != types.is_boolean(kind)
    if is_fraction or is_other or types.is_nested(kind):
        raise ValueError(f"{json_text(value):.50} is no {kind}")
    return value


def _inferred(values: list[Any], declared: pa.DataType, depth: int) -> pa.DataType:
    """Return the type of all these values. What is declared stays as it is, but objects may gain fields."""
    kinds = set(map(type, values)) - {type(None)}
    may_nest = declared == _NULL and depth < MAX_DEPTH
    if types.is_struct(declared) or (may_nest and kinds == {dict}):
        return _inferred_struct([one for one in values if isinstance(one, dict)], declared, depth)
    if types.is_list(declared) or (may_nest and kinds == {list}):
        items = [item for one in values if isinstance(one, list) for item in one]
        return pa.list_(_inferred(items, _NULL if declared == _NULL else declared.value_type, depth + 1))
    if types.is_map(declared):
        items = [item for one in values if isinstance(one, dict) for item in one.values()]
        return pa.map_(TEXT, _inferred(items, declared.item_type, depth + 1))
    if declared != _NULL:
        return declared
    if int in kinds and any(type(one) is int and not -(2**63) <= one < 2**63 for one in values):
        return TEXT
    return reduce(widened, (_INFERRED.get(kind, TEXT) for kind in kinds), _NULL)


def _inferred_struct(objects: list[dict[str, Any]], declared: pa.DataType, depth: int) -> pa.DataType:
    columns = defaultdict(list)
    for one in objects:
        for name, value in one.items():
            columns[name].append(value)
    if any("\0" in name for name in columns):  # DuckDB and Polars would cut the name there
        raise ValueError("the name of a field has a zero byte")
    known = {} if declared == _NULL else fields_of(declared)
    fields = known | {name: _inferred(values, known.get(name, _NULL), depth + 1) for name, values in columns.items()}
    return pa.struct(fields) if fields else _NULL  # Parquet and DuckDB have no struct without fields


def _bounded(kind: pa.DataType, declared: pa.DataType) -> tuple[pa.DataType, int]:
    """Replace objects with too many inferred fields by text. Return the type, and its number of inferred fields."""
    if types.is_list(kind):
        item, count = _bounded(kind.value_type, _NULL if declared == _NULL else declared.value_type)
        return pa.list_(item), count
    if types.is_map(kind):
        item, count = _bounded(kind.item_type, declared.item_type)
        return pa.map_(TEXT, item), count
    if not types.is_struct(kind):
        return kind, int(declared == _NULL)
    known = {} if declared == _NULL else fields_of(declared)
    fields = {field.name: _bounded(field.type, known.get(field.name, _NULL)) for field in kind}
    count = sum(count for _, count in fields.values())
    for name, (_, field_count) in sorted(fields.items(), key=lambda one: -one[1][1]):  # the largest become text first
        if count > MAX_INFERRED_FIELDS and field_count > 1:
            fields[name], count = (TEXT, 1), count - field_count + 1
    return (
        (TEXT, 1) if count > MAX_INFERRED_FIELDS else (pa.struct({name: one[0] for name, one in fields.items()}), count)
    )


class _SchemaMapper:
    """Maps a JSON Schema to an Arrow type. Null stands for what the schema leaves open."""

    def __init__(self) -> None:
        self._fields = FieldCounter()
        self._documents: dict[str, Any] = {}

    def referenced(
        self, document: SchemaText, reference: str, around: tuple[object, ...], depth: int = 0
    ) -> pa.DataType:
        """Return the type that a `$ref` in this document names. `around` has the references that led here."""
        name, _, pointer = reference.partition("#")
        with suppress(LookupError, TypeError):  # an anchor or a relative address leaves the type open
            document = document.uses[name] if name else document
            if (document.text, pointer) in around:
                return TEXT  # the schema is recursive, which an Arrow type cannot be
            if document.text not in self._documents:
                self._documents[document.text] = json.loads(document.text)
            node = self._documents[document.text]
            # Follow the JSON Pointer, in which ~1 stands for / and ~0 for ~.
            for step in unquote(pointer).removeprefix("/").split("/") if pointer else ():
                node = node[int(step) if isinstance(node, list) else step.replace("~1", "/").replace("~0", "~")]
            return self._mapped(node, document, (*around, (document.text, pointer)), depth)
        return _NULL

    def _mapped(self, node: Any, document: SchemaText, around: tuple[object, ...], depth: int) -> pa.DataType:
        self._fields.add()  # counts towards the limit on the size of a schema
        if not isinstance(node, dict):
            return _NULL
        if depth >= MAX_DEPTH:
            return TEXT
        names = node.get("type", ["object"] if "properties" in node else [])
        kinds = [
            self._named(name, node, document, around, depth) for name in ([names] if isinstance(names, str) else names)
        ]
        if "$ref" in node:
            kinds.append(self.referenced(document, node["$ref"], around, depth))
        branches = [one for word in ("allOf", "anyOf", "oneOf") for one in node.get(word, ())]
        kinds += [self._mapped(one, document, around, depth) for one in branches]
        kinds.append(_inferred(node.get("enum", []), _NULL, MAX_DEPTH))  # MAX_DEPTH: objects and lists become text
        return reduce(widened, kinds)

    def _named(
        self, name: str, node: dict[str, Any], document: SchemaText, around: tuple[object, ...], depth: int
    ) -> pa.DataType:
        if name == "array":
            return pa.list_(
                self._mapped(None if "prefixItems" in node else node.get("items"), document, around, depth + 1)
            )
        if name != "object":
            return _FORMATS.get(node.get("format", ""), TEXT) if name == "string" else _DECLARED[name]
        if properties := node.get("properties"):
            return pa.struct({key: self._mapped(one, document, around, depth + 1) for key, one in properties.items()})
        items = self._mapped(node.get("additionalProperties"), document, around, depth + 1)
        return _NULL if items == _NULL else pa.map_(TEXT, items)
