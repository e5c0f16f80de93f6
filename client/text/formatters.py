"""The formatters of `penstock consume`: records as text, JSON, TSV or CSV. Pure and binary-safe."""

import base64
import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from typing import Any

from penstock.client import Record, Schema
from penstock.client.schemas.codec import HEAD_BYTES, Decode, SchemaText
from penstock.client.schemas.json_values import avro_decoder, read_json, write_json
from penstock.client.schemas.json_values import plain as plain
from penstock.client.text.lines import BytesEncoding as BytesEncoding
from penstock.client.text.lines import encode_json_line, headers_json, is_true, read_properties

# ---- Formats records for standard output, with the properties of Kafka's console consumer.
#
# This section implements print.key, print.value, print.timestamp, print.partition, print.offset, print.headers,
# key.separator, line.separator, headers.separator, null.literal, and the TSV format of a record.

DEFAULTS = {
    "print.timestamp": "false",
    "print.partition": "false",
    "print.offset": "false",
    "print.headers": "false",
    "print.key": "false",
    "print.value": "true",
    "key.separator": "\t",
    "line.separator": "\n",
    "headers.separator": ",",
    "null.literal": "null",
}
TSV_COLUMNS = ("topic", "partition", "offset", "timestamp_ms", "key", "value", "headers")

type Formatter = Callable[[Record], bytes]


def encoded(data: bytes, encoding: BytesEncoding) -> bytes:
    """Encode a key or a value."""
    if encoding is BytesEncoding.RAW:
        return data
    return base64.b64encode(data) if encoding is BytesEncoding.BASE64 else data.hex().encode()


def value_formatter(pairs: Sequence[str], encoding: BytesEncoding) -> Formatter:
    """Create a formatter like Kafka's console consumer: the chosen parts, in its order. Raises PropertyError."""
    properties = read_properties(pairs, DEFAULTS)
    null, end = properties["null.literal"].encode(), properties["line.separator"].encode()
    between = properties["headers.separator"].encode()

    def cell(data: bytes | None) -> bytes:
        return null if data is None else encoded(data, encoding)

    def headers(record: Record) -> bytes:
        return between.join(name.encode() + b":" + cell(value) for name, value in record.headers) or b"NO_HEADERS"

    parts: dict[str, Formatter] = {
        "print.timestamp": lambda record: b"CreateTime:%d" % record.timestamp_ms,
        "print.partition": lambda record: b"Partition:%d" % record.partition,
        "print.offset": lambda record: b"Offset:%d" % record.offset,
        "print.headers": headers,
        "print.key": lambda record: cell(record.key),
        "print.value": lambda record: cell(record.value),
    }
    chosen = [part for name, part in parts.items() if is_true(properties, name)]
    if len(chosen) == 1:
        (only,) = chosen
        return lambda record: only(record) + end
    separator = properties["key.separator"].encode()
    return lambda record: separator.join([part(record) for part in chosen]) + end


def json_formatter(encoding: BytesEncoding) -> Formatter:
    """Create a formatter that writes one JSON object for each record; see `encode_json_line`."""
    return partial(encode_json_line, encoding=encoding)


def tsv_formatter(encoding: BytesEncoding) -> Formatter:
    r"""Create a formatter that writes a line with TSV_COLUMNS for each record. \N stands for an absent key or value."""

    def cell(data: bytes | None) -> bytes:
        return rb"\N" if data is None else _escaped(encoded(data, encoding))

    def write(record: Record) -> bytes:
        prefix = f"{record.topic}\t{record.partition}\t{record.offset}\t{record.timestamp_ms}".encode()
        headers = b",".join(_escaped(name.encode()) + b":" + cell(value) for name, value in record.headers)
        return b"\t".join((prefix, cell(record.key), cell(record.value), headers)) + b"\n"

    return write


def _escaped(data: bytes) -> bytes:
    return data.replace(b"\\", rb"\\").replace(b"\t", rb"\t").replace(b"\n", rb"\n").replace(b"\r", rb"\r")


# ---- Formats records as CSV for spreadsheets and databases.
#
# An absent key or value is an empty cell, an empty one is `""`, and bytes that are not text are `\x` and hexadecimal
# digits. PostgreSQL's COPY reads all three in this way. Text that a spreadsheet would mistake for a formula gets a
# leading `'`.

CSV_COLUMNS = ("topic", "partition", "offset", "timestamp", "key", "value", "headers")
CSV_HEAD = ",".join(CSV_COLUMNS).encode() + b"\n"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_REMEMBERED = 1_024
"""For how many topics, and for how many minutes, the text is kept. Each has at most 249 characters."""
_FORMULA = re.compile(r"\s*[=+\-@＝＋－＠].|[\t\r\n]", re.DOTALL)  # noqa: RUF001  spreadsheets also take the wide signs
_NUMBER = re.compile(r"[+-]?[0-9]+([.,][0-9]+)?([eE][+-]?[0-9]+)?")
_INNER = re.compile(
    rf'([;\r\n][\s";]*+)((?=[=+\-@＝＋－＠](?![;\r\n]))(?!{_NUMBER.pattern}[ \t]*([;\r\n]|$)))?'  # noqa: RUF001
)
"""Matches where a spreadsheet that separates cells by semicolons would split a text, because it ignores quotes that do
not begin a cell. The second group matches if a formula follows there."""


def csv_formatter(encoding: BytesEncoding) -> Formatter:
    """Create a formatter that writes a line with CSV_COLUMNS for each record."""
    return partial(_csv_line, encoding=encoding)


def _csv_line(record: Record, encoding: BytesEncoding) -> bytes:
    headers = cell(headers_json(record.headers, encoding)) if record.headers else ""
    return (
        f"{_topic_cell(record.topic)},{record.partition},{record.offset},{_csv_time(record.timestamp_ms)},"
        f"{data_cell(record.key, encoding)},{data_cell(record.value, encoding)},{headers}\n"
    ).encode()


@lru_cache(_REMEMBERED)
def _topic_cell(topic: str) -> str:
    return cell(topic)


def _csv_time(ms: int) -> str:
    """Return the time in UTC, as spreadsheets recognize it; or ms since 1970 if it is in no year from 1 to 9999."""
    try:
        digits = str(100_000 + ms % 60_000)
        return f"{_csv_minute(ms // 60_000)}:{digits[1:3]}.{digits[3:]}"
    except OverflowError:
        return str(ms)


@lru_cache(_REMEMBERED)
def _csv_minute(minutes: int) -> str:
    return (_EPOCH + timedelta(minutes=minutes)).replace(tzinfo=None).isoformat(" ", "minutes")


def data_cell(data: bytes | None, encoding: BytesEncoding = BytesEncoding.RAW) -> str:
    """Return the cell of a key or a value."""
    if data is None:
        return ""
    try:
        return cell(encoded(data, encoding).decode())
    except UnicodeDecodeError:
        return cell(rf"\x{data.hex()}")


def cell(text: str) -> str:
    """Quote a text if necessary. Numbers are not treated as formulas."""
    if _FORMULA.match(text) and not _NUMBER.fullmatch(text):
        text = f"'{text}"
    if ";" in text or "\n" in text or "\r" in text:
        text = _INNER.sub(lambda found: found[1] if found[2] is None else f"{found[1]}'", text)
    elif text and '"' not in text and "," not in text and "\t" not in text and text == text.strip():
        return text
    return f'"{text.replace('"', '""')}"'


# ---- Shows keys and values that have schemas: as JSON, or as text where they are text.


class ShownSchema(Schema[Any]):
    """The schema of `consume --decode`: as `Schema.as_written`, but what JSON cannot show exactly stays bytes."""

    keeps_others = True

    def __init__(self, *, defaults: bool) -> None:
        """For `defaults`, see `plain`."""
        self.register, self.format, self._codecs, self._defaults = False, "avro", {}, defaults

    def decoder(self, written: SchemaText) -> Decode:
        """See Schema."""
        if written.format == "json":
            return lambda data: read_json(data[HEAD_BYTES:])
        if written.format == "avro":
            return avro_decoder(written)
        return partial(self._of_protobuf, Schema.as_written().decoder(written))

    def _of_protobuf(self, decode: Decode, data: bytes) -> Any:
        message = decode(data)
        size = message.ByteSize()
        message.DiscardUnknownFields()
        if message.ByteSize() < size:
            raise ValueError("it has fields that its schema lacks")
        return plain(message, defaults=self._defaults)


def in_json(formatter: Callable[..., bytes], *, defaults: bool = False) -> Formatter:
    """Return a `json_formatter` that puts decoded objects into the record's object. For `defaults`, see `plain`."""

    def write(record: Record[Any, Any]) -> bytes:
        shown = record._replace(key=_inside(record.key, defaults), value=_inside(record.value, defaults))
        return formatter(shown, is_decoded=True)

    return write


def in_text(formatter: Formatter, *, defaults: bool = False) -> Formatter:
    """Return a formatter that writes decoded objects as JSON within a line. For `defaults`, see `plain`."""
    return lambda record: formatter(
        record._replace(key=as_text(record.key, defaults=defaults), value=as_text(record.value, defaults=defaults))
    )


def _inside(value: Any, defaults: bool) -> bytes | str | None:
    return value if value is None or isinstance(value, bytes) else write_json(value, defaults=defaults)


def as_text(value: Any, *, defaults: bool = False) -> bytes | None:
    """Return a decoded key or value as it is printed. For `defaults`, see `plain`."""
    if value is None or isinstance(value, bytes):
        return value
    text = value if isinstance(value, str) else write_json(value, defaults=defaults)
    return text.encode(errors="backslashreplace")  # JSON can have half of a surrogate pair
