"""Parses the cells of CSV by the types that a schema has for their columns, for the command line. Pure.

A cell becomes the JSON text that `json_values` encodes. Where the type takes any text, the cell stays as it is, even if
it is empty. Otherwise an empty cell is null, or else a field that is left out. Nothing is guessed: a cell that could
mean two values, such as 1,234 or 01/02/2026, is refused.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import cache, partial
from json.encoder import encode_basestring
from typing import Any, NamedTuple
from urllib.parse import unquote
from uuid import UUID

from google.protobuf.descriptor import FieldDescriptor

from penstock.client.schemas import avro, field_values, protobuf
from penstock.client.schemas.avro_types import shown
from penstock.client.schemas.codec import SchemaText
from penstock.client.schemas.field_values import UNSAID, Notation, Point
from penstock.client.schemas.json_values import has_clock, read_json, url_safe_base64

type Parse = Callable[[str], str]
"""A function that returns the JSON of a cell. It raises ValueError with a text that completes "which ..."."""


class CellType(NamedTuple):
    """How the cells of a column are read."""

    parsers: Sequence[Parse] = ()
    """The first one that takes a cell counts. Without any, cells are text."""
    is_nullable: bool = False
    is_optional: bool = False
    """Whether the field may be left out."""

    @property
    def takes_fractions(self) -> bool:
        """Whether a cell may be a number that is not whole."""
        return any(_function(parse) in _FRACTION_PARSERS for parse in self.parsers)

    def json_of(self, cell: str) -> str | None:
        """Return the JSON of a cell, or None if its field is left out. Raises ValueError."""
        if (self.is_nullable or self.is_optional) and not cell.strip():
            return "null" if self.is_nullable else None
        if not self.parsers:
            return encode_basestring(cell)
        problems: tuple[str, ...] = ()
        for parse in self.parsers:
            try:
                return parse(cell)
            except ValueError as error:
                problems += (str(error),)
        if not cell.strip():
            raise ValueError("is empty, but needs a value")
        raise ValueError(f"has {shown(cell)}, which {', and '.join(dict.fromkeys(problems))}{self._advice(cell)}")

    def written_in(self, notation: Notation) -> CellType:
        """Return the type that reads its numbers as the user has said."""
        return self._replace(parsers=[_written_in(notation, parse) for parse in self.parsers])

    def _advice(self, cell: str) -> str:
        """Name the option with which a cell is a number."""
        if "," in cell:
            point, advice = None, "; if the comma is the decimal mark, add --decimal-comma"
        else:
            point, advice = Point.THOUSANDS, "; if points group thousands, add --point thousands"
        for parse in self.parsers if "," in cell or "." in cell else ():
            with suppress(ValueError):
                if _function(parse) in _NUMBER_PARSERS and _with_comma(parse, point, cell):
                    return advice
        return ""


_TEXT = CellType()


class CellParser:
    """The parser of cells for one schema."""

    def __init__(self, schema: SchemaText, notation: Notation = UNSAID) -> None:
        whole, column = {"avro": _avro, "json": _json_schema, "protobuf": _protobuf}[schema.format](schema)
        self.whole = whole.written_in(notation)
        self.column: Callable[[str], CellType] = cache(lambda name: column(name).written_in(notation))
        """Returns the type of a column. One that the schema lacks is text, so that the encoder names it."""

    def json_of_row(self, row: Mapping[str, str]) -> bytes:
        """Return the JSON object of a row. Raises ValueError, which names the column."""
        fields = []
        for name, cell in row.items():
            try:
                if (text := self.column(name).json_of(cell)) is not None:
                    fields.append(f"{encode_basestring(name)}:{text}")
            except ValueError as error:
                raise ValueError(f"column {name!r} {error}") from None
        return f"{{{','.join(fields)}}}".encode()

    def json_of_cell(self, cell: str) -> bytes:
        """Return the JSON of a cell that is a whole key or value. Raises ValueError."""
        try:
            return (self.whole.json_of(cell) or "null").encode()
        except ValueError as error:
            raise ValueError(f"its cell {error}") from None


type _Types = tuple[CellType, Callable[[str], CellType]]
"""The type of a cell that is a whole value, and a function that returns the type of a column."""

# ---- The parsers.

_INTEGER = re.compile(r"([+-]?[0-9]+)(?:\.00?)?")  # pandas writes 2.0 in a column with gaps, but 2.000 may be 2000
_NUMBER = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,4})?")
_JSON_FRACTION = re.compile(r"-?[1-9][0-9]*\.[0-9]+")
_NOT_FINITE = {"nan": "NaN", "inf": "Infinity", "infinity": "Infinity", "-inf": "-Infinity", "-infinity": "-Infinity"}
_BOOLEANS = dict.fromkeys(("true", "t", "yes", "1"), "true") | dict.fromkeys(("false", "f", "no", "0"), "false")
_GROUPED = re.compile(r"[+-]?[1-9][0-9]{0,2}([.\s'])[0-9]{3}(?:\1[0-9]{3})*(?:,[0-9]*)?")
_EPOCH_DIGITS = 10
"""The digits of the seconds since 1970, from 2001 to 2286. Another count means another unit, or no time at all."""


def _integer(cell: str) -> str:
    if cell.isdecimal() and cell.isascii():
        return cell.lstrip("0") or "0"
    if not (found := _INTEGER.fullmatch(cell.strip())):
        raise ValueError("is no whole number like 1234")
    return str(Decimal(found[1]))


def _number(cell: str) -> str:
    if _JSON_FRACTION.fullmatch(cell):
        return cell
    if not _NUMBER.fullmatch(cell.strip()):
        raise ValueError("is no number like 1234.5")
    return str(Decimal(cell))


def _float(cell: str) -> str:
    word = _NOT_FINITE.get(cell.strip().lower())
    return _number(cell) if word is None else f'"{word}"'


def _decimal(precision: int, scale: int, cell: str) -> str:
    return f'"{field_values.fitted_decimal(Decimal(_number(cell)), precision, scale)}"'


_FRACTION_PARSERS = (_number, _float, _decimal)
_NUMBER_PARSERS = (_integer, *_FRACTION_PARSERS)


def _function(parse: Parse) -> object:
    return parse.func if isinstance(parse, partial) else parse


def _written_in(notation: Notation, parse: Parse) -> Parse:
    if _function(parse) is _timestamp and notation.epoch_unit is not None:
        return _number_or_moment
    if notation.decimal_comma and _function(parse) in _NUMBER_PARSERS:
        return partial(_with_comma, parse, notation.point)
    return parse


def _with_comma(parse: Parse, point: Point | None, cell: str) -> str:
    """Take a number with a decimal comma. Its thousands may be grouped, but a lone point may be a decimal point."""
    cell = cell.strip()
    if grouped := _GROUPED.fullmatch(cell):
        if point is not Point.THOUSANDS and "," not in cell and cell.count(".") == 1:
            raise ValueError("has a point that may be a decimal point: if it groups thousands, add --point thousands")
        cell = cell.replace(grouped[1], "")
    if "." in cell:
        raise ValueError("has a point that groups no thousands: with a decimal comma, write 1234 or 1234,5")
    try:
        return parse(cell.replace(",", "."))
    except ValueError as error:
        raise ValueError(str(error).replace("1234.5", "1234,5").replace("the point", "the comma")) from None


def _boolean(cell: str) -> str:
    if (word := _BOOLEANS.get(cell.strip().lower())) is None:
        raise ValueError("is neither true nor false")
    return word


def _symbol(symbols: Sequence[str], cell: str) -> str:
    if (symbol := cell if cell in symbols else cell.strip()) not in symbols:
        raise ValueError(f"is none of {shown(list(symbols))}")
    return encode_basestring(symbol)


def _nested(opening: str, cell: str) -> str:
    """Take a cell that holds a JSON object or array."""
    with suppress(ValueError):
        if cell.lstrip().startswith(opening):
            read_json(cell.encode())
            return cell.strip()
    raise ValueError(f"is no JSON {'object' if opening == '{' else 'array'}")


_object, _array = partial(_nested, "{"), partial(_nested, "[")


def _uuid(cell: str) -> str:
    try:
        return f'"{UUID(cell.strip())}"'
    except ValueError:
        raise ValueError("is no UUID") from None


def _base64(cell: str) -> str:
    return encode_basestring(url_safe_base64(cell.strip()))


# A time stays as it was written, so that the encoder sees what its field cannot hold.


def _date(cell: str) -> str:
    return f'"{field_values.day_of(cell.strip())}"'


def _date_without_clock(cell: str) -> str:
    if has_clock(cell.strip()):
        raise ValueError("is no date like 2026-01-31")
    return _date(cell)


def _time(cell: str) -> str:
    field_values.written_time_of_day(cell := cell.strip())
    return encode_basestring(cell)


def _moment(cell: str) -> str:
    field_values.written_time(cell := cell.strip())
    return encode_basestring(cell)


def _timestamp(digits: int, unit: str, cell: str) -> str:
    """Take a time, or the number that Avro stores for it."""
    if (found := _INTEGER.fullmatch(cell.strip())) and len(found[1]) == digits and found[1][0] not in "+-0":
        return found[1]
    try:
        return _moment(cell)
    except ValueError as error:
        other = "nor" if str(error).startswith("is no ") else "or as"
        advice = "; --epoch-unit says what another number counts" if _NUMBER.fullmatch(cell.strip()) else ""
        raise ValueError(f"{error}, {other} {digits} digits of {unit}econds since 1970{advice}") from None


def _number_or_moment(cell: str) -> str:
    """Take a time, or a number in the unit that the user has named."""
    return _number(cell) if _NUMBER.fullmatch(cell.strip()) else _moment(cell)


def _in_order(parsers: Sequence[Parse]) -> list[Parse]:
    """Sort the parsers of a union, so that 1 is a number rather than true, a day is no time, and midnight no day."""
    if any(_function(parse) is _timestamp for parse in parsers):
        parsers = [_date_without_clock if parse is _date else parse for parse in parsers]
    first, last = (_date, _date_without_clock), (_integer, _number, _float, _boolean)
    return sorted(parsers, key=lambda parse: last.index(parse) + 1 if parse in last else -(parse in first))


# ---- Avro.

_AVRO_PLAIN: dict[str, Parse] = {
    **dict.fromkeys(("int", "long"), _integer),
    **dict.fromkeys(("float", "double"), _float),
    **dict.fromkeys(("record", "error", "map"), _object),
    **dict.fromkeys(("string", "bytes", "fixed"), encode_basestring),
    "boolean": _boolean,
    "array": _array,
}
_AVRO_LOGICAL: dict[tuple[str, str], Parse] = {
    ("string", "uuid"): _uuid,
    ("int", "date"): _date,
    ("int", "time-millis"): _time,
    ("long", "time-micros"): _time,
    **{
        ("long", logical): partial(_timestamp, _EPOCH_DIGITS + digits, unit)
        for unit, digits in field_values.SECOND_DIGITS.items()
        for logical in (f"timestamp-{unit}", f"local-timestamp-{unit}")
    },
}


def _avro(schema: SchemaText) -> _Types:
    root, marks = avro.parse_with_marks(schema)

    def branches(form: Any) -> list[Any]:
        forms = form if isinstance(form, list) else [form]
        return [marks["__named_schemas"].get(one, {"type": one}) if isinstance(one, str) else one for one in forms]

    def column(name: str) -> CellType:
        fields = [field for one in branches(root) for field in one.get("fields", ()) if field["name"] == name]
        forms = [field["type"] for field in fields] or [one["values"] for one in branches(root) if "values" in one]
        has_default = any("default" in field for field in fields)
        return _avro_type([one for form in forms for one in branches(form)], has_default=has_default)

    return _avro_type(branches(root), has_default=False), column


def _avro_type(branches: Sequence[Any], *, has_default: bool) -> CellType:
    parsers = [(one["type"], _avro_parser(one)) for one in branches if one["type"] != "null"]
    if not branches or ("string", encode_basestring) in parsers or ("bytes", encode_basestring) in parsers:
        return _TEXT
    return CellType(_in_order([parse for _, parse in parsers]), len(parsers) < len(branches), has_default)


def _avro_parser(form: Mapping[str, Any]) -> Parse:
    kind, logical = form["type"], str(form.get("logicalType"))
    if kind == "enum":
        return partial(_symbol, form["symbols"])
    if logical == "decimal" and kind in ("bytes", "fixed"):
        return partial(_decimal, form["precision"], form.get("scale", 0))
    return _AVRO_LOGICAL.get((kind, logical)) or _AVRO_PLAIN[kind]


# ---- JSON Schema. This only finds the types that a property may have: the encoder validates the row.

MAX_SUBSCHEMAS = 1_000
"""The most parts of a schema that are examined for one column. References can form circles."""
_JSON_PARSERS: dict[str, Parse] = {
    "integer": _integer,
    "number": _number,
    "boolean": _boolean,
    "object": _object,
    "array": _array,
}
_JSON_TYPES = {type(None): "null", bool: "boolean", int: "integer", float: "number", str: "string", list: "array"}
_COMBINING_WORDS = ("allOf", "anyOf", "oneOf")


class _Subschema(NamedTuple):
    """A part of a JSON Schema, and the document that its references start from."""

    form: Any
    document: SchemaText

    def parts(self) -> Iterator[_Subschema]:
        """Yield this one and those that it refers to or combines, as far as they are objects."""
        waiting = [self]
        for _ in range(MAX_SUBSCHEMAS):
            if not waiting:
                return
            one = waiting.pop()
            one = one._replace(form={}) if one.form is True else one
            if isinstance(one.form, dict):
                yield one
                waiting += [one._replace(form=part) for word in _COMBINING_WORDS for part in one.form.get(word, ())]
                waiting += [one.target(one.form["$ref"])] if isinstance(one.form.get("$ref"), str) else []

    def target(self, reference: str) -> _Subschema:
        """Follow a reference. One that is no JSON pointer allows anything."""
        name, _, pointer = reference.partition("#")
        try:
            document = self.document.uses[name] if name else self.document
            form = json.loads(document.text)
            for step in unquote(pointer).split("/")[1:]:
                form = form[int(step) if isinstance(form, list) else step.replace("~1", "/").replace("~0", "~")]
        except LookupError, TypeError, ValueError:
            return self._replace(form=True)
        return _Subschema(form if pointer[:1] in ("", "/") else True, document)

    def of_property(self, name: str) -> list[_Subschema]:
        """Return the schemas that this object has for a property."""
        form = self.form
        found = [part for pattern, part in form.get("patternProperties", {}).items() if _matches(pattern, name)]
        found += [form["properties"][name]] if name in form.get("properties", {}) else []
        return [self._replace(form=part) for part in found or [form.get("additionalProperties", False)]]


def _matches(pattern: str, text: str) -> bool:
    try:
        return bool(re.search(pattern, text))
    except re.error:  # the encoder reports it
        return True


def _json_schema(schema: SchemaText) -> _Types:
    objects = list(_Subschema(json.loads(schema.text), schema).parts())

    def column(name: str) -> CellType:
        parts = [part for one in objects for found in one.of_property(name) for part in found.parts()]
        lists = [one.form["required"] for one in objects if isinstance(one.form.get("required"), list)]
        return _json_type([part.form for part in parts], is_optional=not any(name in names for names in lists))

    return _json_type([one.form for one in objects], is_optional=False), column


def _json_type(forms: Sequence[Mapping[str, Any]], *, is_optional: bool) -> CellType:
    allowed = [(kind, form) for form in forms for kind in _types_in(form)]
    kinds, strings = {kind for kind, _ in allowed}, [form for kind, form in allowed if kind == "string"]
    alternatives = [part for form in forms for part in (*form.get("anyOf", ()), *form.get("oneOf", ()))]
    if not kinds or {} in alternatives or True in alternatives or any(map(_takes_empty_text, strings)):
        return _TEXT
    texts = [partial(_json_string, form) for form in strings]
    others = _in_order([parse for kind, parse in _JSON_PARSERS.items() if kind in kinds])
    return CellType([*texts, *others], "null" in kinds, is_optional)


def _values_in(form: Mapping[str, Any]) -> list[Any] | None:
    return [form["const"]] if "const" in form else form.get("enum")


def _types_in(form: Mapping[str, Any]) -> list[str]:
    if "type" in form:
        return form["type"] if isinstance(form["type"], list) else [form["type"]]
    return [_JSON_TYPES.get(type(value), "object") for value in _values_in(form) or ()]


def _takes_empty_text(form: Mapping[str, Any]) -> bool:
    is_limited = "format" in form or form.get("minLength") or _values_in(form) is not None
    return "" in (_values_in(form) or ()) or (not is_limited and _matches(form.get("pattern", ""), ""))


def _json_string(form: Mapping[str, Any], cell: str) -> str:
    if (values := _values_in(form)) is not None:
        return _symbol([value for value in values if isinstance(value, str)], cell)
    if not _matches(form.get("pattern", ""), cell):
        raise ValueError(f"does not match {shown(form['pattern'])}")
    return encode_basestring(cell)


# ---- Protobuf.

_PROTOBUF_TEXTS = ("google.protobuf.Duration", "google.protobuf.FieldMask")
"""The message types whose JSON is a string, other than Timestamp."""
_PROTOBUF_MESSAGES: dict[str, Parse] = {
    **dict.fromkeys(_PROTOBUF_TEXTS, encode_basestring),
    "google.protobuf.Timestamp": _moment,
    "google.protobuf.ListValue": _array,
}
_PROTOBUF_SCALARS: dict[int, Parse] = {
    FieldDescriptor.TYPE_BYTES: _base64,
    FieldDescriptor.TYPE_BOOL: _boolean,
    FieldDescriptor.TYPE_FLOAT: _float,
    FieldDescriptor.TYPE_DOUBLE: _float,
}


def _protobuf(schema: SchemaText) -> _Types:
    fields = protobuf.written_types(schema)([0]).DESCRIPTOR.fields
    by_name = {name: field for field in fields for name in (field.name, field.json_name)}

    def column(name: str) -> CellType:
        if (field := by_name.get(name)) is None:
            return _TEXT
        parsers = _protobuf_parsers(field)
        is_choice = field.containing_oneof is not None and len(field.containing_oneof.fields) > 1
        return CellType(parsers, is_optional=is_choice or parsers not in ([], [_base64]))

    return CellType([_object]), column


def _protobuf_parsers(field: Any) -> list[Parse]:
    """Return the parsers of a field, or none if it takes any text."""
    kind = field.message_type
    if field.is_repeated:
        return [_object if kind is not None and kind.GetOptions().map_entry else _array]
    if field.enum_type is not None:
        return [partial(_symbol, [one.name for one in field.enum_type.values]), _integer]
    if kind is None:
        return [] if field.type == FieldDescriptor.TYPE_STRING else [_PROTOBUF_SCALARS.get(field.type, _integer)]
    if kind.file.name == "google/protobuf/wrappers.proto":
        return _protobuf_parsers(kind.fields[0])
    return [] if kind.full_name == "google.protobuf.Value" else [_PROTOBUF_MESSAGES.get(kind.full_name, _object)]
