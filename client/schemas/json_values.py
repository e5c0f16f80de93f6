"""Converts between JSON and the values of a schema, for the command line. Pure.

JSON lacks three kinds of values. Bytes are their text if they are UTF-8, or else `{"$base64": "…"}`. Numbers that are
not finite are "NaN", "Infinity" and "-Infinity". Decimals, times and UUIDs are strings. Where an Avro union has records
with the same fields, such a record is `{"its name": {…}}`.
"""

import base64
import json
import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from google.protobuf import json_format
from google.protobuf.message import Message

from penstock.client.schemas.codec import Decode, EncodingError, SchemaText, check_depth, encode_path, library

BASE64 = "$base64"
_RECORDS = ("record", "error")
_LARGEST = {"float": 3.4028235677973366e38, "double": math.inf}
"""From this size on, a number would become infinite."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NOT_FINITE = ("NaN", "Infinity", "-Infinity")


class JsonNumber(Decimal):
    """A number of a JSON text that a float would change."""


def read_json(text: bytes) -> Any:
    """Parse JSON. Raises ValueError, also if a name occurs twice in an object or the value is nested too deeply."""
    try:
        value = json.loads(text, parse_float=_number, object_pairs_hook=_object)
    except (RecursionError, ArithmeticError) as error:
        raise ValueError("it is nested too deeply, or has a number that is too large") from error
    check_depth(value)
    return value


def _number(text: str) -> float | JsonNumber:
    number = float(text)
    return number if repr(number) == text or Decimal(repr(number)) == Decimal(text) else JsonNumber(text)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(fields := dict(pairs)) < len(pairs):
        raise ValueError(f"the name {Counter(name for name, _ in pairs).most_common(1)[0][0]!r} occurs twice")
    return fields


# ---- From values to JSON.


def plain(value: Any, *, defaults: bool = False) -> Any:
    """Convert a value to JSON's types. With `defaults`, Protobuf fields that have their default are included."""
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
    if isinstance(value, (date, time)):
        return value.isoformat()
    return value if value is None or isinstance(value, (str, int, float, JsonNumber)) else str(value)


def avro_decoder(written: SchemaText) -> Decode:
    """Return a function that reads Avro as written, and refuses data that goes on after the value."""
    from penstock.client.schemas import avro  # noqa: PLC0415 - only what is used is imported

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


def json_encoder(schema: SchemaText) -> Callable[[bytes], bytes]:
    """Return a function that encodes a JSON text with this schema, or raises ValueError with what does not fit."""
    return {"avro": _avro_encoder, "json": _json_encoder, "protobuf": _protobuf_encoder}[schema.format](schema)


def _json_encoder(schema: SchemaText) -> Callable[[bytes], bytes]:
    from penstock.client.schemas.json_codec import check, validator  # noqa: PLC0415 - only what is used is imported

    problems = validator(schema)

    def refuse(word: str) -> None:
        raise ValueError(f"{word} is no number of JSON")

    def encode(text: bytes) -> bytes:
        read_json(text)
        check(problems, json.loads(text.decode(), parse_constant=refuse))
        return text.strip()  # so its numbers keep all their digits

    return encode


def _protobuf_encoder(schema: SchemaText) -> Callable[[bytes], bytes]:
    """Encode the first message type of the file, as Confluent's console producer does."""
    from penstock.client.schemas.protobuf import written_types  # noqa: PLC0415 - only what is used is imported

    kind, path = written_types(schema)([0]), encode_path([0])

    def encode(text: bytes) -> bytes:
        if not isinstance(value := read_json(text), dict):
            raise ValueError("it is no JSON object")  # noqa: TRY004 - as for other input that does not fit
        try:
            message = json_format.ParseDict(
                _with_plain_numbers(value), kind(), descriptor_pool=kind.DESCRIPTOR.file.pool
            )
        except json_format.ParseError as error:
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
        return {name: _with_plain_numbers(part) for name, part in value.items()}
    return list(map(_with_plain_numbers, value)) if isinstance(value, list) else value


def _avro_encoder(schema: SchemaText) -> Callable[[bytes], bytes]:
    from penstock.client.schemas import avro  # noqa: PLC0415 - only what is used is imported

    codec, converter = avro.AvroCodec(schema), _AvroConverter(*avro.parse_with_marks(schema))

    def encode(text: bytes) -> bytes:
        try:
            return codec.encode(converter.convert(read_json(text)))
        except EncodingError as error:
            raise ValueError(error.message.removeprefix("it does not fit the schema: ")) from error

    return encode


class _AvroConverter:
    """Converts JSON's values to fastavro's. What does not fit stays as it is, so that the codec names it."""

    def __init__(self, root: Any, marks: Mapping[str, Any]) -> None:
        self._root, self._named = root, marks["__named_schemas"]
        self._array = {"type": "array", **marks}  # a branch may be a mere name, which cannot have the marks itself
        self._validate = library("fastavro.validation", "Avro").validate

    def convert(self, value: Any) -> Any:
        """Convert a whole value. Raises ValueError."""
        return self._converted(self._root, value)

    def _converted(self, form: Any, value: Any) -> Any:
        if isinstance(form, list):
            return self._in_union(form, value)
        form = self._named.get(form, {"type": form}) if isinstance(form, str) else form
        kind = form["type"]
        if kind in _RECORDS and isinstance(value, dict):
            types = {field["name"]: field["type"] for field in form["fields"]}
            if (unknown := next((name for name in value if name not in types), None)) is not None:
                raise ValueError(f"{form['name']} has no field {unknown!r}")
            return {name: self._converted(types[name], part) for name, part in value.items()}
        if kind == "map" and isinstance(value, dict):
            return {name: self._converted(form["values"], part) for name, part in value.items()}
        if kind == "array" and isinstance(value, list):
            return [self._converted(form["items"], part) for part in value]
        return _avro_scalar(kind, form.get("logicalType") or "", value)

    def _in_union(self, union: list[Any], value: Any) -> Any:
        """Take the branch that the value names or has the type of, or else the first that fits.

        A pair of a name and a value tells fastavro the branch.
        """
        if type(value) is str and "string" in union:
            return "string", value
        records = _records_of(union, self._named) if isinstance(value, dict) else []
        exact = [record for record in records if _field_names(record) == value.keys()]
        if len(exact) > 1:
            raise ValueError(
                f'a value fits {exact[0]["name"]} and {exact[1]["name"]}: write {{"{exact[0]["name"]}": …}}'
            )
        if not exact and (record := next((one for one in records if {one["name"]} == value.keys()), None)):
            return record["name"], self._converted(record, value[record["name"]])
        return self._in_first(sorted(union, key=lambda branch: self._rank(branch, value, exact)), value)

    def _rank(self, branch: Any, value: Any, exact: list[Any]) -> int:
        """Order the branches. Those come last that would take the value, but change it."""
        form = self._named.get(branch, {"type": branch}) if isinstance(branch, str) else branch
        if exact and form is exact[0]:
            return -1
        if isinstance(value, str) and len(value) == len("2026-01-31"):
            return int("timestamp" in (form.get("logicalType") or ""))
        return 2 if form["type"] == "float" else int(form["type"] == "double" and type(value) is int)

    def _in_first(self, union: list[Any], value: Any) -> Any:
        failure = None
        for branch in union:
            try:
                converted = self._converted(branch, value)
            except ValueError as error:
                failure = failure or error
                continue
            if self._validate([converted], self._array | {"items": branch}, raise_errors=False):
                return self._told_apart(branch, converted, union)
        if failure is not None:
            raise failure
        return value

    def _told_apart(self, branch: Any, value: Any, union: list[Any]) -> Any:
        """Return a value in a form for which fastavro takes this branch."""
        if records := _records_of([branch], self._named):
            return records[0]["name"], value
        if branch in ("int", "long"):
            return branch, value
        if isinstance(value, datetime) and any(
            isinstance(one, dict) and one.get("logicalType") == "date" for one in union
        ):
            unit = timedelta(milliseconds=1) if branch["logicalType"].endswith("millis") else timedelta(microseconds=1)
            return (value.replace(tzinfo=value.tzinfo or UTC) - _EPOCH) // unit  # a datetime is a date too
        return value


def _avro_scalar(kind: str, logical: str, value: Any) -> Any:
    if logical == "decimal" and type(value) in (str, int, float, JsonNumber):
        try:
            return Decimal(str(value))
        except ArithmeticError:
            raise ValueError(f"{value!r} is no decimal number") from None
    if kind in _LARGEST and (type(value) in (int, float, JsonNumber) or value in _NOT_FINITE):
        number = float(str(value))
        if value not in _NOT_FINITE and not abs(number) < _LARGEST[kind]:
            raise ValueError(f"{value!s:.40} is no {kind}")
        return number
    if kind in ("bytes", "fixed") and isinstance(value, dict) and value.keys() == {BASE64}:
        return base64.b64decode(str(value[BASE64]), validate=True)
    if not isinstance(value, str):
        return value
    if logical.startswith(("timestamp-m", "local-timestamp-m")):
        if value.isdecimal() and len(value) > len("20260131"):  # fromisoformat finds the year 1701 in 1701011200000
            raise ValueError(f"{value!r:.40} is no time like 2026-01-31T12:00:00")
        moment = datetime.fromisoformat(value)
        return moment if moment.tzinfo or logical.startswith("local") else moment.replace(tzinfo=UTC)
    readers: dict[str, Callable[[str], Any]] = {"date": date.fromisoformat, "time": time.fromisoformat, "uuid": UUID}
    if kind in ("bytes", "fixed"):
        return value.encode()
    return readers.get(logical.removesuffix("-millis").removesuffix("-micros"), str)(value)
