"""The line formats of `penstock produce` and `consume`: Kafka's console producer's, and a record as JSON. Pure."""

import base64
import difflib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from json.encoder import encode_basestring
from typing import Any, NamedTuple

from penstock.client.records import Record
from penstock.protocol.tuples import new

# ---- Parses lines of input into records, with the properties of Kafka's console producer.
#
# This section implements parse.key, key.separator, parse.headers, headers.delimiter, headers.separator,
# headers.key.separator, null.marker, ignore.error. A line is split at the first separator only. The rest is the value,
# whatever it contains.

type Headers = Sequence[tuple[str, bytes | None]]

DEFAULTS = {
    "parse.key": "false",
    "key.separator": "\t",
    "parse.headers": "false",
    "headers.delimiter": "\t",
    "headers.separator": ",",
    "headers.key.separator": ":",
    "null.marker": "",
    "ignore.error": "false",
}
SHOWN_BYTES = 40
"""How much of a wrong key an error shows."""
_NAME_THE_ENCODING = (
    "name the input's encoding, as in --encoding cp1252 or utf-16-le, or send bytes as they are with --encoding binary"
)
ESCAPES = {r"\t": "\t", r"\n": "\n", r"\r": "\r", r"\0": "\0"}


class LineFormatError(ValueError):
    """The line does not have the form that the properties describe. The message completes "line N ..."."""


class PropertyError(ValueError):
    """The property is unknown, or its value is invalid."""


class ParsedLine(NamedTuple):
    """The parts of a record that a line contains."""

    key: bytes | None
    value: bytes | None
    headers: Headers


def read_properties(pairs: Sequence[str], known: Mapping[str, str]) -> dict[str, str]:
    r"""Parse KEY=VALUE pairs and add the defaults in `known`. The values \t, \n and \0 stand for these characters."""
    properties = dict(known)
    for pair in pairs:
        name, separator, value = pair.partition("=")
        if not separator:
            raise PropertyError(f"{pair!r} is not KEY=VALUE")
        if name not in known:
            near = difflib.get_close_matches(name, known, 1)
            hint = f"did you mean {near[0]}?" if near else f"known: {', '.join(known)}"
            raise PropertyError(f"there is no property {name!r}; {hint}")
        properties[name] = ESCAPES.get(value, value)
    return properties


def is_true(properties: Mapping[str, str], name: str) -> bool:
    """Return the value of a property that is true or false."""
    value = properties[name].lower()
    if value not in {"true", "false"}:
        raise PropertyError(f"{name} must be true or false, not {properties[name]!r}")
    return value == "true"


@dataclass(frozen=True, slots=True)
class LineParser:
    """A parser of lines into key, value and headers. Without separators the whole line is the value."""

    key_separator: bytes | None
    headers_delimiter: bytes | None = None
    headers_separator: bytes = b","
    headers_key_separator: bytes = b":"
    null_marker: bytes | None = None
    key: bytes | None = None
    """Key of all records, if lines contain no keys."""
    binary_keys: bool = False
    """Whether keys in lines may be binary."""
    ignores_errors: bool = False
    """If True, a missing separator is no error: the line then has no headers, no key, or a header without a value."""

    @property
    def has_parts(self) -> bool:
        """Whether a line contains more than a value."""
        return self.key_separator is not None or self.headers_delimiter is not None

    def is_blank(self, line: bytes) -> bool:
        """Return whether a line that should have parts is empty: it has no text and no separator."""
        return not line.strip() and not any(
            separator is not None and separator in line for separator in (self.key_separator, self.headers_delimiter)
        )

    @classmethod
    def of(cls, pairs: Sequence[str], key: str | None = None, *, binary_keys: bool = False) -> LineParser:
        """Create a parser from properties. Raises PropertyError."""
        properties = read_properties(pairs, DEFAULTS)
        given = {pair.partition("=")[0] for pair in pairs}
        parse_key = is_true(properties, "parse.key")
        if "key.separator" in given and not parse_key:
            raise PropertyError("key.separator has no effect without parse.key=true")
        if key is not None and parse_key:
            raise PropertyError("--key and parse.key=true cannot be used together")
        for name in ("key.separator", "headers.delimiter", "headers.separator", "headers.key.separator"):
            if not properties[name]:
                raise PropertyError(f"{name} must not be empty")
        raw = {name: value.encode() for name, value in properties.items()}
        return cls(
            raw["key.separator"] if parse_key else None,
            raw["headers.delimiter"] if is_true(properties, "parse.headers") else None,
            raw["headers.separator"],
            raw["headers.key.separator"],
            raw["null.marker"] or None,
            None if key is None else key.encode(),
            binary_keys,
            is_true(properties, "ignore.error"),
        )

    def parse(self, line: bytes) -> ParsedLine:
        """Parse a line without its newline. Raises LineFormatError."""
        headers: Headers = ()
        if self.headers_delimiter is not None and (not self.ignores_errors or self.headers_delimiter in line):
            head, found, line = line.partition(self.headers_delimiter)
            if not found:
                raise LineFormatError(f"has no headers delimiter {self.headers_delimiter.decode()!r}")
            headers = self._headers(head)
        key: bytes | None = self.key
        if self.key_separator is not None and (not self.ignores_errors or self.key_separator in line):
            key, found, line = line.partition(self.key_separator)
            if not found:
                raise LineFormatError(f"has no key separator {self.key_separator.decode()!r}")
            if key == self.null_marker:
                key = None
            elif not self.binary_keys and (not key.isascii() or 0 in key):
                _check_text(key)
        return new(ParsedLine, (key, None if line == self.null_marker else line, headers))

    def _or_null(self, data: bytes) -> bytes | None:
        return None if self.null_marker is not None and data == self.null_marker else data

    def _headers(self, text: bytes) -> Headers:
        if not text or self._or_null(text) is None:
            return ()
        headers = []
        for header in text.split(self.headers_separator):
            name, found, value = header.partition(self.headers_key_separator)
            if not found and not self.ignores_errors:
                raise LineFormatError(f"has a header without {self.headers_key_separator.decode()!r}")
            try:
                headers.append((name.decode(), self._or_null(value) if found else None))
            except UnicodeDecodeError as error:
                raise LineFormatError("has a header whose name is not UTF-8") from error
        return headers


def _check_text(key: bytes) -> None:
    """Refuse a key that other programs would not find again: it is in another encoding, or no text at all."""
    try:
        key.decode()
    except UnicodeDecodeError as error:
        raise LineFormatError(f"has the key {_shown_key(key)}, which is not UTF-8; {_NAME_THE_ENCODING}") from error
    if b"\0" in key:
        raise LineFormatError(f"has the key {_shown_key(key)}, as in UTF-16 without a mark; {_NAME_THE_ENCODING}")


def _shown_key(key: bytes) -> str:
    return repr(key[:SHOWN_BYTES])[1:] + ("…" if len(key) > SHOWN_BYTES else "")


# ---- A record as a line of JSON, whole: what `penstock consume --format jsonl` writes can be published again.
#
#     {"topic": "orders", "partition": 0, "offset": 7, "timestamp_ms": 1769860800000,
#      "key": "k", "value": "text", "headers": [{"key": "trace", "value": null}]}
#
# `key` and `value` are text, or null if the record has none. Bytes that are no UTF-8 are in `key_base64` or `key_hex`
# instead. Decoding drops `topic` and `offset`. It refuses fields that it does not know, because they would be lost.
# The lines of `consume --decode` have `"decoded": true`, since a decoded string looks like a record of plain text.

MAX_PARTITION = (1 << 31) - 1
MAX_TIMESTAMP_MS = (1 << 63) - 1
_SHOWN = 40
"""How many characters of an invalid value an error shows."""


class BytesEncoding(StrEnum):
    """Encoding of keys and values."""

    RAW = "raw"
    """Unchanged. In JSON: as text if they are UTF-8, else as base64 in a field `key_base64` or `value_base64`."""
    BASE64 = "base64"
    HEX = "hex"


_RAW = BytesEncoding.RAW
_DECODED = '"decoded": true, '


class Export(Enum):
    """How `penstock consume` has written a record."""

    RAW = auto()
    """With the bytes that its topic held."""
    DECODED = auto()
    """With what its schemas made of them."""


class JsonLineRecord(NamedTuple):
    """A record to publish, as a line of JSON describes it."""

    key: bytes | None
    value: bytes | None
    headers: Headers
    partition: int | None
    """None if the line does not give one."""
    timestamp_ms: int | None
    """None if the line does not give one."""
    export: Export | None = None
    """None if the line has no offset and is not decoded, as when a person has written it."""


def encode_json_line(record: Record, encoding: BytesEncoding = BytesEncoding.RAW, *, is_decoded: bool = False) -> bytes:
    r"""Return the line, with its newline. There is no other \n or \r in it. A decoded key or value is a str of JSON."""
    return (
        f'{{"topic": {encode_basestring(record.topic)}, "partition": {record.partition}, "offset": {record.offset}, '
        f'"timestamp_ms": {record.timestamp_ms}, {_DECODED if is_decoded else ""}'
        f'"key{_after_name(record.key, encoding)}, "value{_after_name(record.value, encoding)}, '
        f'"headers": {headers_json(record.headers, encoding)}}}\n'
    ).encode(errors="backslashreplace")  # for lone surrogates


def headers_json(headers: Headers, encoding: BytesEncoding) -> str:
    """Return the headers as a JSON array of objects."""
    if not headers:
        return "[]"
    objects = [f'{{"key": {encode_basestring(name)}, "value{_after_name(value, encoding)}}}' for name, value in headers]
    return f"[{', '.join(objects)}]"


def encoded_field(name: str, data: bytes | None) -> dict[str, str | None]:
    """Return a key or value as a field of a JSON object."""
    field: dict[str, str | None] = json.loads(f'{{"{name}{_after_name(data, _RAW)}}}')
    return field


def _after_name(data: bytes | str | None, encoding: BytesEncoding) -> str:
    """Return what follows `"key` or `"value` in a JSON object: the end of the name, and the value."""
    if not isinstance(data, bytes):
        return '": null' if data is None else f'": {data}'
    if encoding is _RAW:
        try:
            return f'": {encode_basestring(data.decode())}'
        except UnicodeDecodeError:
            pass
    if encoding is BytesEncoding.HEX:
        return f'_hex": "{data.hex()}"'
    return f'_base64": "{base64.b64encode(data).decode()}"'


def decode_json_line(line: bytes) -> JsonLineRecord:
    """Parse a line. Only `value` is required. Raises LineFormatError."""
    fields = _parsed(line)
    fields.pop("topic", None)
    export = None if fields.pop("offset", None) is None else Export.RAW
    if fields.get("decoded") is True:
        del fields["decoded"]
        export = Export.DECODED
    record = JsonLineRecord(
        _take_bytes(fields, "key", required=False),
        _take_bytes(fields, "value", required=True),
        _take_headers(fields),
        _take_number(fields, "partition", 0, MAX_PARTITION),
        _take_number(fields, "timestamp_ms", -MAX_TIMESTAMP_MS, MAX_TIMESTAMP_MS),
        export,
    )
    _check_empty(fields)
    return record


def _parsed(line: bytes) -> dict[str, Any]:
    try:
        document = json.loads(line.decode(), object_pairs_hook=_object)
    except UnicodeDecodeError as error:
        raise LineFormatError(f"is not UTF-8 (byte 0x{line[error.start]:02x})") from error
    except json.JSONDecodeError as error:
        raise LineFormatError(f"is not JSON: {error.msg} at column {error.colno}") from error
    except LineFormatError:
        raise
    except (RecursionError, ValueError) as error:  # ValueError: a number with thousands of digits
        raise LineFormatError("is not a record: it is nested too deeply, or has a number that is too long") from error
    if not isinstance(document, dict):
        raise LineFormatError(
            f"is not a JSON object like {{'value': 'text'}}, but {_shown_json(document)}".replace("'", '"')
        )
    return document


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        names = [name for name, _ in pairs]
        raise LineFormatError(f"has the field {next(name for name in names if names.count(name) > 1)!r} twice")
    return fields


def _take_bytes(fields: dict[str, Any], name: str, *, required: bool) -> bytes | None:
    forms = [form for form in (name, f"{name}_base64", f"{name}_hex") if form in fields]
    if len(forms) > 1:
        raise LineFormatError(f"has both {forms[0]} and {forms[1]}")
    if not forms:
        if required:
            raise LineFormatError(f'has no {name}; a record without one has "{name}": null')
        return None
    form = forms[0]
    text = fields.pop(form)
    if text is None:
        return None
    if not isinstance(text, str):
        raise LineFormatError(f"has a {form} that is not text in quotation marks: {_shown_json(text)}")
    try:
        if form == name:
            return text.encode()
        return bytes.fromhex(text) if form.endswith("_hex") else base64.b64decode(text, validate=True)
    except ValueError as error:
        kind = "Unicode" if form == name else form.rpartition("_")[2]
        raise LineFormatError(f"has a {form} that is not valid {kind}: {_shown_json(text)}") from error


def _take_headers(fields: dict[str, Any]) -> Headers:
    headers = fields.pop("headers", None) or []
    if not isinstance(headers, list) or not all(isinstance(one, dict) for one in headers):
        raise LineFormatError(
            f'has headers that are not like [{{"key": "trace", "value": "7"}}]: {_shown_json(headers)}'
        )
    return tuple(_header(one) for one in headers)


def _header(fields: dict[str, Any]) -> tuple[str, bytes | None]:
    name = _take_bytes(fields, "key", required=True)
    if name is None:
        raise LineFormatError("has a header without a key")
    value = _take_bytes(fields, "value", required=True)
    _check_empty(fields)
    try:
        return name.decode(), value
    except UnicodeDecodeError as error:
        raise LineFormatError("has a header whose key is not UTF-8") from error


def _take_number(fields: dict[str, Any], name: str, least: int, most: int) -> int | None:
    number = fields.pop(name, None)
    if number is None:
        return None
    if type(number) is not int or not least <= number <= most:
        raise LineFormatError(f"has a {name} that is not a whole number from {least} to {most}: {_shown_json(number)}")
    return number


def _check_empty(fields: Mapping[str, Any]) -> None:
    if fields:
        raise LineFormatError(f"has a field {next(iter(fields))!r}, which records do not have")


def _shown_json(value: object) -> str:
    text = json.dumps(value)
    return text if len(text) <= _SHOWN else f"{text[:_SHOWN]}…"
