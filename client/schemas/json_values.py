"""Converts between JSON and the values of a schema, for the command line. Pure.

JSON lacks three kinds of values. Bytes are their text if they are UTF-8, or else `{"$base64": "…"}`. Numbers that are
not finite are "NaN", "Infinity" and "-Infinity". Decimals, times and UUIDs are strings. Where an Avro union has records
with the same fields, such a record is `{"its name": {…}}`. In the input, a time has any form of `date_formats`.
"""

import base64
import json
import math
import re
import secrets
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, partial
from typing import Any, NamedTuple
from uuid import UUID

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from penstock._listing import without_lazy_imports
from penstock.client.date_formats import DateError, parse_timestamp
from penstock.client.schemas import field_values
from penstock.client.schemas.codec import (
    SCALARS,
    Decode,
    EncodingError,
    SchemaText,
    check_json_depth,
    encode_path,
    library,
)
from penstock.client.schemas.exact_values import Convert
from penstock.client.schemas.field_values import UNSAID, Notation
from penstock.protocol.schemas.avro_types import PRIMITIVES
lazy from penstock.client.schemas import avro
lazy from penstock.client.schemas.json_validation import JsonValidator
lazy from penstock.client.schemas.protobuf import written_types

__dir__ = without_lazy_imports(globals())

FIRST_TYPE = (0,)
"""The path to the first message type of a Protobuf file, which Confluent's console producer encodes too."""
BASE64 = "$base64"
_BASE64 = re.compile(r"[A-Za-z0-9+/_-]*={0,2}")
"""Base64 in either alphabet. Protobuf's parser would leave out other characters."""
_RECORDS = ("record", "error")
_LARGEST = {"float": 3.4028235677973366e38, "double": math.inf}
"""From this size on, a number would become infinite."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NOT_FINITE = ("NaN", "Infinity", "-Infinity")
_EXACT_INTEGERS = {"float": 2**24, "double": 2**53}
"""Up to this size, the type holds every integer."""
_TIMES = {
    ("int", "date"),
    ("int", "time-millis"),
    ("long", "time-micros"),
    *(("long", f"{local}timestamp-{unit}") for local in ("", "local-") for unit in field_values.SECOND_DIGITS),
}


def _about(field: str, value: Any, what: str) -> str:
    text = repr(value) if isinstance(value, str) else json.dumps(value) if isinstance(value, float) else str(value)
    return f"{f'field {field!r} has' if field else 'it is'} {text[:80]}{'…' * (len(text) > 80)}, which {what}"


class JsonNumber(Decimal):
    """A number of a JSON text that a float would change."""


_NUMBERS = (int, float, JsonNumber)


def read_json(text: bytes) -> Any:
    """Parse JSON. Raises ValueError, also if a name occurs twice in an object or the value is nested too deeply."""
    encoding = "utf-8" if text.startswith(b'{"') else json.detect_encoding(text)
    return _parsed(_DECODER, text.decode(encoding, "surrogatepass"), text)


def _parsed(decoder: json.JSONDecoder, text: str, data: bytes) -> Any:
    try:
        value = decoder.decode(text)
    except (RecursionError, ArithmeticError) as error:
        raise ValueError("it is nested too deeply, or has a number that is too large") from error
    check_json_depth(value, data)
    return value


def _number(text: str) -> float | JsonNumber:
    number = float(text)
    if len(text) <= sys.float_info.dig and 1e-300 < abs(number) < 1e300:  # a float keeps so few digits
        return number
    return number if repr(number) == text or Decimal(repr(number)) == Decimal(text) else JsonNumber(text)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(fields := dict(pairs)) < len(pairs):
        raise ValueError(f"the name {Counter(name for name, _ in pairs).most_common(1)[0][0]!r} occurs twice")
    return fields


_DECODER = json.JSONDecoder(parse_float=_number, object_pairs_hook=_object)

# ---- From values to JSON.


def plain(value: Any, *, defaults: bool = False) -> Any:
    """Convert a value to JSON's types. With `defaults`, Protobuf fields that have their default are included."""
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, Message):
        pool: Any = value.DESCRIPTOR.file.pool  # it has the types that an Any may hold
        return json_format.MessageToDict(
            value,
            preserving_proto_field_name=True,
            always_print_fields_with_no_presence=defaults,
            descriptor_pool=pool,
        )
    if isinstance(value, float) and not math.isfinite(value):
        return json.dumps(value)  # as in Protobuf's JSON
    if isinstance(value, Mapping):
        return {str(name): plain(part) for name, part in value.items()}
    if isinstance(value, (list, tuple)):
        return [plain(part) for part in value]
    if isinstance(value, bytes):
        return _of_bytes(value)
    return value if value is None or isinstance(value, (str, int, float, JsonNumber)) else str(value)


def write_json(value: Any, *, defaults: bool = False) -> str:
    """Return the JSON of `plain(value)`, in which a JsonNumber has all its digits."""
    if isinstance(value, Message):
        value = plain(value, defaults=defaults)
    try:
        text = _ENCODER.encode(value)
    except ValueError:  # it has a number that is not finite
        text = _ENCODER.encode(plain(value))
    return _MARKED_NUMBER.sub(r"\1", text) if _NUMBER_MARK in text else text


_NUMBER_MARK = secrets.token_hex(16)
"""Marks the strings that stand for a JsonNumber, because `json` writes only the digits of a float."""
_MARKED_NUMBER = re.compile(f'"{_NUMBER_MARK}([^"]*)"')
_ENCODER = json.JSONEncoder(
    ensure_ascii=False,
    allow_nan=False,
    check_circular=False,
    default=lambda part: f"{_NUMBER_MARK}{part}" if isinstance(part, JsonNumber) else plain(part),
)


def avro_decoder(written: SchemaText) -> Decode:
    """Return a function that reads Avro as written, and refuses data that goes on after the value."""
    root, marks = avro.parse_with_marks(written)
    named = marks["__named_schemas"]
    alike = {name for form in (root, *named.values()) for name in _records_alike(form, named)}

    def with_names(value: Any) -> Any:
        if isinstance(value, tuple):  # a record of a union with several, and its name
            return {value[0]: with_names(value[1])} if value[0] in alike else with_names(value[1])
        if isinstance(value, dict):
            return {name: with_names(part) for name, part in value.items()}
        return list(map(with_names, value)) if isinstance(value, list) else value

    return avro.decoder(avro.parse(written), None, with_names if alike else None, is_whole=True)


def _records_alike(form: Any, named: Mapping[str, Any]) -> Iterator[str]:
    """Yield the names of the records that share a union with one that has the same fields."""
    if isinstance(form, list):
        fields = {record["name"]: _field_names(record) for record in _records_of(form, named)}
        counts = Counter(fields.values())
        yield from (name for name, names in fields.items() if counts[names] > 1)
        parts = form
    elif isinstance(form, dict):
        parts = [form.get("items"), form.get("values"), *(field["type"] for field in form.get("fields", ()))]
    else:
        return
    for part in parts:
        yield from _records_alike(part, named)


def _records_of(union: list[Any], named: Mapping[str, Any]) -> list[Any]:
    forms = (named.get(branch, {}) if isinstance(branch, str) else branch for branch in union)
    return [form for form in forms if form.get("type") in _RECORDS]


def _field_names(record: Any) -> frozenset[str]:
    return frozenset(field["name"] for field in record["fields"])


def _of_bytes(value: bytes) -> str | dict[str, str]:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {BASE64: base64.b64encode(value).decode()}


# ---- From JSON to the bytes that follow a schema's id.


def json_encoder(
    schema: SchemaText, notation: Notation = UNSAID, steps: Sequence[int] = FIRST_TYPE
) -> Callable[[bytes], bytes]:
    """Return a function that encodes a JSON text with this schema, or raises ValueError with what does not fit.

    `steps` is the path to a Protobuf message's type.
    """
    if schema.format == "avro":
        return _avro_encoder(schema, notation)
    return _json_encoder(schema) if schema.format == "json" else _protobuf_encoder(schema, steps)


def _json_encoder(schema: SchemaText) -> Callable[[bytes], bytes]:
    def refuse(word: str) -> None:
        raise ValueError(f"{word} is no number of JSON")

    check, decoder = JsonValidator(schema).check, json.JSONDecoder(parse_constant=refuse, object_pairs_hook=_object)

    def encode(text: bytes) -> bytes:
        check(_parsed(decoder, text.decode(), text), text)
        return text.strip()  # so its numbers keep all their digits

    return encode


def _protobuf_encoder(schema: SchemaText, steps: Sequence[int]) -> Callable[[bytes], bytes]:
    kind, path = written_types(schema)(steps), encode_path(steps)
    converter = _ProtobufConverter()

    def encode(text: bytes) -> bytes:
        if not isinstance(value := read_json(text), dict):
            raise ValueError("it is no JSON object")  # noqa: TRY004 - as for other input that does not fit
        value = _with_plain_numbers(converter.convert(kind.DESCRIPTOR, value, ""))
        try:
            message = json_format.ParseDict(value, kind(), descriptor_pool=kind.DESCRIPTOR.file.pool)
        except (json_format.ParseError, ArithmeticError, LookupError, AttributeError) as error:  # the last for an Any
            raise ValueError(" ".join(str(error).split())) from error
        if missing := message.FindInitializationErrors():
            raise ValueError(f"it lacks {', '.join(missing)}")
        return path + bytes(message.SerializeToString())

    return encode


def _with_plain_numbers(value: Any) -> Any:
    """Replace each JsonNumber: by an int if a 64-bit integer may be meant, so that it is not rounded."""
    if isinstance(value, JsonNumber):
        return int(value) if value.copy_abs() <= 2**64 and value == value.to_integral_value() else float(value)
    if isinstance(value, dict):
        return {name: part if type(part) in SCALARS else _with_plain_numbers(part) for name, part in value.items()}
    return list(map(_with_plain_numbers, value)) if isinstance(value, list) else value


class _ProtobufConverter:
    """Rewrites the times in a message's JSON as Protobuf reads them, and refuses what its parser would change."""

    def __init__(self) -> None:
        self._fields = cache(_fields_to_convert)

    def convert(self, message: Any, values: dict[str, Any], around: str) -> dict[str, Any]:
        """Convert the values of a message type in place, and return them. Raises ValueError."""
        if message.full_name == "google.protobuf.Any":
            return self._in_any(message.file.pool, values, around)
        for name, kind, shape in self._fields(message):
            if (value := values.get(name)) is None or (type(value) is int and kind == "long"):
                continue
            field = f"{around}.{name}" if around else name
            if shape is None:
                values[name] = self._converted(kind, value, field)
            elif isinstance(value, shape):
                for key in value if isinstance(value, dict) else range(len(value)):
                    value[key] = self._converted(kind, value[key], field)
        return values

    def _in_any(self, pool: Any, values: dict[str, Any], field: str) -> dict[str, Any]:
        try:
            kind = _message_kind(pool.FindMessageTypeByName(str(values.get("@type")).rpartition("/")[2]))
        except KeyError, ValueError:  # the parser reports it
            return values
        if kind is not None and not isinstance(kind, str) and kind.full_name != "google.protobuf.Any":
            return self.convert(kind, values, field)
        if kind is not None and "value" in values:  # a well-known type
            values["value"] = self._converted(kind, values["value"], field)
        return values

    def _converted(self, kind: Any, value: Any, field: str) -> Any:
        if not isinstance(kind, str):
            return self.convert(kind, value, field) if isinstance(value, dict) else value
        if kind == "json" and isinstance(value, (dict, list)):
            for part in value.values() if isinstance(value, dict) else value:
                self._converted(kind, part, field)
            return value
        try:
            return _protobuf_scalar(kind, value)
        except ValueError as error:
            raise ValueError(_about(field, value, str(error))) from None


_PROTOBUF_SCALARS = {
    FieldDescriptor.TYPE_FLOAT: "float",
    FieldDescriptor.TYPE_DOUBLE: "double",
    FieldDescriptor.TYPE_BYTES: "bytes",
    FieldDescriptor.TYPE_ENUM: "enum",
    FieldDescriptor.TYPE_INT64: "long",
    FieldDescriptor.TYPE_UINT64: "long",
    FieldDescriptor.TYPE_SINT64: "long",
    FieldDescriptor.TYPE_FIXED64: "long",
    FieldDescriptor.TYPE_SFIXED64: "long",
}
_PROTOBUF_FILES = {"google/protobuf/timestamp.proto": "timestamp", "google/protobuf/struct.proto": "json"}


def _fields_to_convert(message: Any) -> list[tuple[str, Any, Any]]:
    """Return the fields that need a look: each name, the kind, and `list` or `dict` if it is repeated."""
    found: list[tuple[str, Any, Any]] = []
    for field in message.fields:
        is_map = field.message_type is not None and field.message_type.GetOptions().map_entry
        item = field.message_type.fields_by_name["value"] if is_map else field
        kind = _PROTOBUF_SCALARS.get(item.type) if item.message_type is None else _message_kind(item.message_type)
        shape = dict if is_map else list if field.is_repeated else None
        found += [(name, kind, shape) for name in dict.fromkeys((field.name, field.json_name)) if kind is not None]
    return found


def _message_kind(message: Any) -> Any:
    """Return the kind of a well-known type whose JSON does not show its fields. Other types are their own kind."""
    if message.file.name == "google/protobuf/wrappers.proto":
        return _PROTOBUF_SCALARS.get(message.fields[0].type)
    return _PROTOBUF_FILES.get(message.file.name, message)


def _protobuf_scalar(kind: str, value: Any) -> Any:
    """Return a value for Protobuf's parser. What that refuses by itself stays as it is."""
    if isinstance(value, str):
        return _protobuf_text(kind, value)
    if isinstance(value, bool) and (kind in _LARGEST or kind == "enum"):
        raise ValueError(f"is no {kind}")
    if type(value) not in _NUMBERS:
        return value
    if kind in _LARGEST or kind == "json":
        return _float_of("double" if kind == "json" else kind, value)
    if kind in ("long", "enum") and type(value) is not int:  # the parser would make a float of it, or cut it
        value = _whole(JsonNumber(str(value)))
        if type(value) is not int:
            raise ValueError("is no whole number of 64 bits")
    return value


def _protobuf_text(kind: str, text: str) -> Any:
    if kind == "timestamp":
        return field_values.protobuf_timestamp(text)
    if kind == "bytes":
        return url_safe_base64("".join(text.splitlines()))
    number = _quoted_number(text) if kind == "long" or kind in _LARGEST else None
    return text if number is None else _protobuf_scalar(kind, number)


def url_safe_base64(text: str) -> str:
    """Return base64 of either alphabet in that which Protobuf's parser decodes. Raises ValueError."""
    if not _BASE64.fullmatch(text):
        raise ValueError("is no base64")
    return text.replace("+", "-").replace("/", "_")


def _quoted_number(text: str) -> int | JsonNumber | None:
    """Return a finite number that is in quotes, as Protobuf allows it."""
    with suppress(ValueError):
        return int(text)
    with suppress(ArithmeticError):
        return number if (number := JsonNumber(text)).is_finite() else None
    return None


def _avro_encoder(schema: SchemaText, notation: Notation) -> Callable[[bytes], bytes]:
    codec, (root, marks) = avro.AvroCodec(schema), avro.parse_with_marks(schema)
    convert = _AvroConversions(marks, notation).of(root).convert

    def encode(text: bytes) -> bytes:
        try:
            return codec.encode(convert(read_json(text)))
        except EncodingError as error:
            raise ValueError(error.message.removeprefix("it does not fit the schema: ")) from error

    return encode


class _FieldError(ValueError):
    """A value that its field cannot hold. The records around it fill in `field`."""

    def __init__(self, value: Any, what: str) -> None:
        super().__init__(what)
        self.value, self.what, self.field = value, what, ""

    def __str__(self) -> str:
        """Name the field, the value and the cause."""
        return _about(self.field, self.value, self.what)


class _Conversion(NamedTuple):
    """How the values of one type of Avro are converted."""

    convert: Convert
    passing: frozenset[type] = frozenset()
    """The classes of the values that `convert` returns as they are, so that it need not be called."""


class _AvroConversions:
    """The maker of the functions that convert JSON's values to fastavro's, for the types of one schema.

    They raise ValueError. What has the wrong type stays as it is, so that the codec names it.
    """

    def __init__(self, marks: Mapping[str, Any], notation: Notation) -> None:
        self._notation, self._named = notation, marks["__named_schemas"]
        self._forms = {name: {"type": name} for name in PRIMITIVES} | self._named
        self._records: dict[str, Convert] = {}
        self._array = {"type": "array", **marks}  # a branch may be a mere name, which cannot have the marks itself

    def of(self, form: Any) -> _Conversion:
        """Return the conversion of a type."""
        if isinstance(form, list):
            return self._union(form)
        form = self._form(form)
        kind = form["type"]
        if kind in _RECORDS:
            return _Conversion(self._records.get(form["name"]) or self._record(form))
        if kind == "map":
            return _Conversion(partial(_map_of, *self.of(form["values"])))
        if kind == "array":
            return _Conversion(partial(_array_of, *self.of(form["items"])))
        return _avro_scalar(form, self._notation)

    def _form(self, form: Any) -> Any:
        return self._forms[form] if isinstance(form, str) else form

    def _record(self, form: Any) -> Convert:
        converts: dict[str, Convert] = {}
        passing: dict[str, frozenset[type]] = {}

        def convert(value: Any) -> Any:
            if not isinstance(value, dict):
                return value
            if not value.keys() <= converts.keys():
                raise ValueError(f"{form['name']} has no field {next(one for one in value if one not in converts)!r}")
            out = value.copy()  # another branch of a union may need the original
            try:
                for name, part in value.items():
                    if type(part) not in passing[name]:
                        out[name] = converts[name](part)
            except _FieldError as error:
                error.field = f"{name}.{error.field}" if error.field else name
                raise
            return out

        self._records[form["name"]] = convert  # before its fields, which may have this record again
        for field in form["fields"]:
            converts[field["name"]], passing[field["name"]] = self.of(field["type"])
        return convert

    def _union(self, union: list[Any]) -> _Conversion:
        others = [one for one in union if one != "null"]
        nulls = frozenset([type(None)] if "null" in union else ())
        if len(others) == 1 and nulls and not _records_of(others, self._named):  # there is nothing to choose
            convert, passing = self.of(others[0])
            return _Conversion(convert, passing | nulls)
        branches = [_Branch(self._form(one), self.of(one).convert, self._array | {"items": one}) for one in others]
        return _Conversion(_Union(union, branches).convert, nulls)


def _map_of(convert: Convert, passing: frozenset[type], value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return {name: part if type(part) in passing else convert(part) for name, part in value.items()}


def _array_of(convert: Convert, passing: frozenset[type], value: Any) -> Any:
    return [part if type(part) in passing else convert(part) for part in value] if isinstance(value, list) else value


class _Branch(NamedTuple):
    """A branch of a union other than null."""

    form: Any
    convert: Convert
    in_array: Any
    """The schema of an array of its values, for fastavro."""


class _Union:
    """The conversion of a union's values. A pair of a name and a value tells the codec the branch."""

    def __init__(self, union: list[Any], branches: list[_Branch]) -> None:
        self._branches = branches
        self._has_null, self._has_string = "null" in union, "string" in union
        logical = [str(one.form.get("logicalType")) for one in branches]
        self._has_date = "date" in logical
        self._has_days = self._has_date or any("timestamp" in one for one in logical)
        self._by_fields: dict[frozenset[str], list[_Branch]] = {}
        self._by_name = {one.form["name"]: one for one in branches if one.form["type"] in _RECORDS}
        for record in self._by_name.values():
            self._by_fields.setdefault(_field_names(record.form), []).append(record)
        self._in_order: Callable[[type, bool | None, str | None], list[_Branch]] = cache(self._ordered)
        self._validate = library("fastavro.validation", "Avro").validate

    def convert(self, value: Any) -> Any:
        """Take the branch that the value names or has the type of, or else the first that fits."""
        kind = type(value)
        if kind is str and self._has_string:
            return "string", value
        if value is None and self._has_null:
            return None
        exact = self._by_fields.get(frozenset(value), ()) if kind is dict else ()
        if len(exact) > 1:
            one, other = exact[0].form["name"], exact[1].form["name"]
            raise ValueError(f'a value fits {one} and {other}: write {{"{one}": …}}')
        if kind is dict and not exact and len(value) == 1 and (name := next(iter(value))) in self._by_name:
            return name, self._by_name[name].convert(value[name])
        if len(self._branches) == 1 and self._has_null:
            return self._branches[0].convert(value)
        clock = has_clock(value) if kind is str and self._has_days else None
        return self._in_first(self._in_order(kind, clock, exact[0].form["name"] if exact else None), value)

    def _ordered(self, kind: type, clock: bool | None, exact: str | None) -> list[_Branch]:
        """Order the branches for values of a class. Those come last that would take a value, but change it."""

        def rank(branch: _Branch) -> int:
            name, logical = branch.form["type"], str(branch.form.get("logicalType"))
            if name in _RECORDS and branch.form["name"] == exact:
                return -1
            if kind is str and (logical == "date" or "timestamp" in logical):
                return int(clock == (logical == "date"))
            if name in ("int", "long") and kind in (float, JsonNumber):
                return 3
            return 2 if name == "float" else int(name == "double" and kind is int)

        return sorted((one for one in self._branches if kind is str or one.form["type"] != "string"), key=rank)

    def _in_first(self, branches: list[_Branch], value: Any) -> Any:
        failure = None
        for branch in branches:
            try:
                converted = branch.convert(value)
            except ValueError as error:
                failure = failure or error
                continue
            if self._validate([converted], branch.in_array, raise_errors=False):
                return self._told_apart(branch, converted)
        if failure is not None:
            raise failure
        return value

    def _told_apart(self, branch: _Branch, value: Any) -> Any:
        """Return a value in a form for which the codec takes this branch."""
        form = branch.form
        if form["type"] in _RECORDS:
            return form["name"], value
        if branch.in_array["items"] in ("int", "long"):
            return form["type"], value
        if isinstance(value, datetime) and self._has_date:
            unit = timedelta(milliseconds=1) if form["logicalType"].endswith("millis") else timedelta(microseconds=1)
            return (value.replace(tzinfo=value.tzinfo or UTC) - _EPOCH) // unit  # a datetime is a date too
        return value


def has_clock(text: str) -> bool:
    """Return whether a text is a date with a time of day, which a union stores as a timestamp rather than a date."""
    try:
        return parse_timestamp(text).has_clock
    except DateError:
        return False


def _avro_scalar(form: Mapping[str, Any], notation: Notation) -> _Conversion:
    """Return the conversion of a type without parts."""
    kind, logical = form["type"], form.get("logicalType")
    if kind in _LARGEST:
        return _Conversion(_avro_float(kind))
    if kind in ("bytes", "fixed"):
        return _Conversion(partial(_in_field, partial(_decimal_of, form) if logical == "decimal" else _bytes_of))
    if logical and (kind, str(logical)) in _TIMES:
        return _Conversion(partial(_in_field, partial(_avro_time, logical, notation)))
    if kind in ("int", "long"):
        return _Conversion(lambda value: _whole(value) if type(value) in _NUMBERS else value, SCALARS - {float})
    if logical == "uuid":
        return _Conversion(partial(_in_field, _uuid_of))
    return _Conversion(lambda value: value, SCALARS)


def _in_field(convert: Convert, value: Any) -> Any:
    """Apply a function that raises ValueError as those of `field_values` do."""
    try:
        return convert(value)
    except ValueError as error:
        raise _FieldError(value, str(error)) from None


def _avro_float(kind: str) -> Convert:
    exact, checked = float(_EXACT_INTEGERS[kind]), partial(_float_of, kind)

    def convert(value: Any) -> Any:
        if type(value) is float and abs(value) < exact:
            return value
        return _in_field(checked, value) if type(value) in _NUMBERS or value in _NOT_FINITE else value

    return convert


def _avro_time(logical: str, notation: Notation, value: Any) -> Any:
    if isinstance(value, str):
        if logical == "date":
            return field_values.day_of(value)
        if logical.startswith("time-"):
            return field_values.time_of_day(value, notation.local_zone)
        return field_values.avro_timestamp(value, logical, notation.local_zone)
    if type(value) not in _NUMBERS:
        return value
    number = _whole(value)
    if "timestamp" in logical and notation.epoch_unit is not None:
        return field_values.since_1970(Decimal(str(number)), notation.epoch_unit, field_values.unit_of(logical))
    if type(number) is int:
        field_values.check_count(number, logical)
    return number


def _whole(number: float | JsonNumber) -> Any:
    """Return 3.0 as 3, since pandas writes that in a column with gaps. A large float may have been rounded before."""
    if isinstance(number, int):
        return number
    if isinstance(number, float):
        return int(number) if number.is_integer() and abs(number) <= _EXACT_INTEGERS["double"] else number
    return int(number) if number == number.to_integral_value() and number.copy_abs() <= 2**64 else number


def _float_of(kind: str, value: Any) -> float:
    number = value if type(value) is float else float(str(value))
    if abs(number) < _EXACT_INTEGERS[kind] or value in _NOT_FINITE:
        return number
    if not abs(number) < _LARGEST[kind]:
        is_word = isinstance(value, float) and not math.isfinite(value)
        raise ValueError("is no number of JSON: put it in quotes, or write null" if is_word else f"is no {kind}")
    if type(whole := _whole(value)) is int:
        field_values.check_integer(whole, kind, has_exact_zeros=type(value) is int)
    return number


def _decimal_of(form: Mapping[str, Any], value: Any) -> Any:
    if type(value) not in _NUMBERS and not isinstance(value, str):
        return _bytes_of(value)
    try:
        number = Decimal(str(value))
    except ArithmeticError:
        raise ValueError("is no decimal number") from None
    return field_values.fitted_decimal(number, form["precision"], form.get("scale", 0))


def _bytes_of(value: Any) -> Any:
    try:
        if isinstance(value, dict) and value.keys() == {BASE64}:
            return base64.b64decode(str(value[BASE64]), validate=True)
        return value.encode() if isinstance(value, str) else value
    except ValueError:
        raise ValueError("is neither text nor base64") from None


def _uuid_of(value: Any) -> Any:
    try:
        return UUID(value) if isinstance(value, str) else value
    except ValueError:
        raise ValueError("is no UUID") from None
