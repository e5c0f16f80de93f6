"""Makes an Arrow table of records, for `read_table`: one row for each record, in their order.

Keys and values are grouped by their schema, and each group is decoded in one call. A key or value that cannot be
decoded is kept as bytes, with the reason. The columns start as the union of all registered schema versions, and then
only widen: they gain fields or get a more general type.

A "frame" is the prefix of data that has a schema: a 0 byte, the schema's id, and for Protobuf the "path" to the message
type in its file.
"""

import logging
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import reduce
from operator import itemgetter
from typing import Any, NamedTuple, Protocol, TypeAlias

import pyarrow as pa

from penstock.client.checks import shortened
from penstock.client.errors import InvalidSchemaError
from penstock.client.records import Record
from penstock.client.schemas.codec import HEAD_BYTES, NotFramedError, SchemaText, decode_path, id_of
from penstock.client.tables.arrow_types import TEXT, converted, fields_of, widened
from penstock.client.tables.avro import AvroDecoder
from penstock.client.tables.json_values import JsonDecoder
from penstock.client.tables.options import DataFormat, TableConfig
from penstock.client.tables.protobuf import ProtobufDecoder
from penstock.protocol.printable import printable
from penstock.protocol.reasons import Reason

MAX_UNKNOWN_SCHEMAS = 1_000
"""After this many unknown ids, the registry is not asked any more. Binary data can look like any id."""
MAX_ERROR_BYTES = 200
_HEADERS = pa.list_(pa.struct({"key": TEXT, "value": pa.binary()}))
_OWN_NAME = re.compile(r"_(partition|offset|time|key|value|headers|tombstone|schema_id|raw|raw_key|error)_*", re.I)
"""The names of the table's own columns. A field of a value with such a name gets another _ at its end."""
_BEGINS_AN_OBJECT = re.compile(rb"(\xef\xbb\xbf)?\s*(\{|\s$)")
"""Matches the first bytes of what may be a JSON object: { after an optional byte-order mark, or only blanks so far."""
_FIRST_MESSAGE = b"\0"  # the path to the first message type of a file
_LOG = logging.getLogger("penstock.client")

_Part: TypeAlias = tuple[list[int], pa.Array]
"""Rows in ascending order, and an element for each."""


class Decoder(Protocol):
    """A decoder for the keys or values of one schema. It gets them without their frames (the schema id prefix)."""

    type: pa.DataType

    def decode(self, values: list[bytes]) -> pa.Array:
        """Return an element for each value. Raises any exception if one of them is bad."""

    def check(self, value: bytes) -> None:
        """Raise any exception if the value is bad. This is quicker than `decode`, and may miss something."""


class _PlainDecoder:
    """The decoder for text and for bytes."""

    def __init__(self, kind: pa.DataType) -> None:
        self.type = kind

    def decode(self, values: list[bytes]) -> pa.Array:
        return pa.array(values, pa.binary()).cast(self.type)

    def check(self, value: bytes) -> None:
        value.decode()


class _Group(NamedTuple):
    """The rows that have the same decoder, and the length of their frames."""

    decoder: Decoder
    start: int
    """Where the data begins in each key or value, after the frame."""
    schema_id: int | None
    rows: list[int]


class _Decoded(NamedTuple):
    """The keys or the values of some records."""

    array: pa.Array
    errors: dict[int, str]
    """The reason for each row that could not be decoded."""
    schema_ids: pa.Array


class _ColumnDecoder:
    """The decoder of either the keys or the values of a topic. It remembers their schemas, and their type so far."""

    def __init__(
        self, name: str, data_format: DataFormat, versions: Sequence[int], fetch: Callable[[int], SchemaText | None]
    ) -> None:
        self._name, self._format, self._fetch = name, data_format, fetch
        self._plain: Decoder = _PlainDecoder(TEXT if data_format == "text" else pa.binary())
        if data_format in ("auto", "json"):
            self._plain = JsonDecoder()
        self._has_frames = data_format in ("auto", "schema")
        self._versions = versions if self._has_frames else ()  # the schema ids of the subject's versions
        self._schemas = {schema_id: fetch(schema_id) for schema_id in self._versions}
        self._unknown = 0  # how many ids the registry did not know
        self._decoders: dict[tuple[int, bytes], Decoder] = {}
        self._type = pa.null() if self._has_frames else self._shaped(pa.nulls(0, self._plain.type)).type
        self._add_versions(None)

    def decode(self, values: list[Any]) -> _Decoded:
        """Decode the data of all records. None stays null. Raises InvalidSchemaError, and errors of the registry."""
        errors: dict[int, str] = {}
        parts: list[_Part] = []
        ids: list[_Part] = []
        for decoder, start, schema_id, rows in self._groups(values, errors):
            data = _at(values, rows)
            parts += self._decode_group(decoder, rows, [one[start:] for one in data] if start else data, errors)
            ids.append((rows, pa.repeat(pa.scalar(schema_id, pa.int64()), len(rows))))
        self._type = reduce(widened, (array.type for _, array in parts), self._type)
        return _Decoded(_in_order(parts, self._type, len(values)), errors, _in_order(ids, pa.int64(), len(values)))

    def _groups(self, values: list[Any], errors: dict[int, str]) -> Iterator[_Group]:
        present = [row for row, value in enumerate(values) if value is not None]
        if not self._has_frames:
            yield _Group(self._plain, 0, None, present)
            return
        json_rows = []
        for head, rows in _grouped(values, present, itemgetter(slice(HEAD_BYTES))).items():
            if len(head) == HEAD_BYTES and head[0] == 0:
                yield from self._groups_of_schema(id_of(head), values, rows, errors)
            elif self._format == "auto" and _BEGINS_AN_OBJECT.match(head):
                json_rows += rows
            else:
                why = "it has no schema and is no JSON object" if self._format == "auto" else "it has no schema"
                errors.update(dict.fromkeys(rows, why))
        if json_rows:
            yield _Group(self._plain, 0, None, sorted(json_rows))

    def _groups_of_schema(
        self, schema_id: int, values: list[Any], rows: list[int], errors: dict[int, str]
    ) -> Iterator[_Group]:
        if schema_id not in self._schemas and self._unknown < MAX_UNKNOWN_SCHEMAS:
            self._schemas[schema_id] = self._fetch(schema_id)
            self._unknown += self._schemas[schema_id] is None
        schema = self._schemas.get(schema_id)
        if schema is None:
            errors.update(dict.fromkeys(rows, f"schema {schema_id} is not in the registry, or you may not read it"))
            return
        frames = _grouped(values, rows, _protobuf_frame) if schema.format == "protobuf" else {b"": rows}
        for frame, frame_rows in frames.items():
            path = frame[HEAD_BYTES:]
            try:
                decoder = self._decoder(schema_id, schema, path)
            except NotFramedError as error:
                errors.update(dict.fromkeys(frame_rows, str(error)))
                continue
            if isinstance(decoder, ProtobufDecoder):
                self._add_versions((path, decoder.descriptor.full_name))
            yield _Group(decoder, HEAD_BYTES + len(path), schema_id, frame_rows)

    def _decoder(self, schema_id: int, schema: SchemaText, path: bytes) -> Decoder:
        """Return the decoder for a schema. Raises InvalidSchemaError, and NotFramedError for an invalid path."""
        if (schema_id, path) not in self._decoders:
            try:
                self._decoders[schema_id, path] = _new_decoder(schema, path)
            except NotFramedError:
                raise
            except (InvalidSchemaError, ValueError, RecursionError) as error:
                text = f"schema {schema_id} cannot be mapped to columns: {error}"
                advice = f"The {self._name} format 'bytes' reads its records undecoded"
                raise InvalidSchemaError(Reason.INVALID_SCHEMA, f"{text}. {advice}") from error
        return self._decoders[schema_id, path]

    def _add_versions(self, message: tuple[bytes, str] | None) -> None:
        """Add the fields of all versions to the type.

        If a Protobuf file has several message types, only records tell which are used: `message` has the path and the
        name of one.
        """
        for schema_id in self._versions:
            schema = self._schemas[schema_id]
            if schema is None or (message and schema.format != "protobuf"):
                continue
            path = message[0] if message else _FIRST_MESSAGE if schema.format == "protobuf" else b""
            with suppress(InvalidSchemaError, NotFramedError):  # only a record with this schema is an error
                decoder = self._decoder(schema_id, schema, path)
                if not isinstance(decoder, ProtobufDecoder) or decoder.is_type(message[1] if message else None):
                    self._type = widened(self._type, self._shaped(pa.nulls(0, decoder.type)).type)

    def _decode_group(
        self, decoder: Decoder, rows: list[int], values: list[bytes], errors: dict[int, str]
    ) -> list[_Part]:
        """Decode all values at once. If that fails, find the bad ones, and decode the others."""
        with suppress(Exception):
            return [(rows, self._array(decoder, values))]
        data = dict(zip(rows, values, strict=True))
        for row, value in data.items():
            try:
                decoder.check(value)
            except Exception as error:  # noqa: BLE001 - the libraries raise anything
                errors[row] = _reason(error)
        parts, waiting = [], [[row for row in rows if row not in errors]]
        while waiting:  # halves what still fails, until each bad value is alone
            subset = waiting.pop()
            try:
                parts += [(subset, self._array(decoder, [data[row] for row in subset]))] if subset else []
            except Exception as error:  # noqa: BLE001 - the same
                if len(subset) == 1:
                    errors[subset[0]] = _reason(error)
                else:
                    waiting += [subset[len(subset) // 2 :], subset[: len(subset) // 2]]
        return parts

    def _array(self, decoder: Decoder, values: list[bytes]) -> pa.Array:
        array = self._shaped(decoder.decode(values))
        return converted(array, widened(self._type, array.type))

    def _shaped(self, array: pa.Array) -> pa.Array:
        """Return values as a struct of their columns. Keys stay as they are, in one column."""
        if self._name == "key" or pa.types.is_null(array.type):
            return array
        if not pa.types.is_struct(array.type):
            return pa.StructArray.from_arrays([array], ["_value"])
        names = [f"{name}_" if _OWN_NAME.fullmatch(name) else name for name in fields_of(array.type)]
        return pa.StructArray.from_arrays(array.flatten(), names) if names else pa.nulls(len(array))


def _new_decoder(schema: SchemaText, path: bytes) -> Decoder:
    if schema.format == "protobuf":
        return ProtobufDecoder(schema, path)
    return AvroDecoder(schema) if schema.format == "avro" else JsonDecoder(schema)


def _at(values: list[Any], rows: list[int]) -> list[bytes]:
    return values if len(rows) == len(values) else [values[row] for row in rows]


def _grouped(values: list[Any], rows: list[int], prefix_of: Callable[[bytes], bytes]) -> Mapping[bytes, list[int]]:
    """Group the rows by a prefix of their values."""
    data = _at(values, rows)
    # A shortcut: if the smallest and the largest value share a prefix, all values have it.
    if data and (prefix := prefix_of(min(data))) and prefix == prefix_of(max(data)):
        return {prefix: rows}
    groups = defaultdict(list)
    for row, prefix in zip(rows, map(prefix_of, data), strict=True):
        groups[prefix].append(row)
    return groups


def _protobuf_frame(value: bytes) -> bytes:
    """Return the schema's id and the path to the message type, or nothing if there is no path."""
    try:
        return value[: decode_path(value)[1]]
    except NotFramedError:
        return b""


def _in_order(parts: list[_Part], kind: pa.DataType, count: int) -> pa.Array:
    """Return one array with each element at its row. Other rows are null."""
    if len(parts) == 1 and len(parts[0][0]) == count:
        return converted(parts[0][1], kind)
    indexes: list[int | None] = [None] * count
    for index, row in enumerate(row for rows, _ in parts for row in rows):
        indexes[row] = index
    arrays = [converted(array, kind) for _, array in parts]
    return pa.concat_arrays(arrays).take(pa.array(indexes, pa.int64())) if parts else pa.nulls(count, kind)


def _column_of(records: Sequence[Record], field: str) -> list[Any]:
    return list(map(itemgetter(Record._fields.index(field)), records))


def _reason(error: Exception) -> str:
    return shortened(str(error) or type(error).__name__, MAX_ERROR_BYTES)


def _sparse(cells: Mapping[int, Any], count: int, kind: pa.DataType) -> pa.Array:
    return pa.array(map(cells.get, range(count)), kind) if cells else pa.nulls(count, kind)


class TableBuilder:
    """The builder of the Arrow tables (pieces) in which one topic is read."""

    def __init__(
        self,
        topic: str,
        config: TableConfig,
        subjects: Mapping[str, Sequence[int]],
        fetch: Callable[[int], SchemaText | None],
    ) -> None:
        """`subjects` has the schema ids of each subject. `fetch` returns a schema, or None if there is none."""
        key_versions, key_format = subjects.get(f"{topic}-key", ()), config.key_format
        if key_format == "auto":  # a binary key can look as if it had a schema
            key_format = "schema" if key_versions else "text"
        self._keys = _ColumnDecoder("key", key_format, key_versions, fetch)
        self._values = _ColumnDecoder("value", config.value_format, subjects.get(f"{topic}-value", ()), fetch)
        self._topic = topic
        self._undecoded = 0
        self._first_error = ""

    def table_of(self, records: Sequence[Record]) -> pa.Table:
        """Return the rows of these records. Raises InvalidSchemaError, and errors of the registry."""
        count = len(records)
        raw_keys, raw_values = _column_of(records, "key"), _column_of(records, "value")
        keys, values = self._keys.decode(raw_keys), self._values.decode(raw_values)
        errors = {row: f"key: {why}" for row, why in keys.errors.items()}
        errors |= {row: f"value: {why}" for row, why in values.errors.items()}
        self._count(errors, records)
        has_fields = pa.types.is_struct(values.array.type)
        fields = dict(zip(fields_of(values.array.type), values.array.flatten(), strict=True)) if has_fields else {}
        record_columns = {
            "_key": keys.array,
            "_time": pa.array(_column_of(records, "timestamp_ms"), pa.int64()).cast(pa.timestamp("ms", "UTC")),
            "_partition": pa.array(_column_of(records, "partition"), pa.int32()),
            "_offset": pa.array(_column_of(records, "offset"), pa.int64()),
            "_headers": pa.array(_column_of(records, "headers"), _HEADERS),
            "_tombstone": pa.array([value is None for value in raw_values], pa.bool_()),
            "_schema_id": values.schema_ids,
            "_error": _sparse(errors, count, TEXT),
            "_raw": _sparse({row: raw_values[row] for row in values.errors}, count, pa.binary()),
            "_raw_key": _sparse({row: raw_keys[row] for row in keys.errors}, count, pa.binary()),
        }
        return pa.table(fields | record_columns)

    def _count(self, errors: Mapping[int, str], records: Sequence[Record]) -> None:
        if errors and not self._undecoded:
            row = min(errors)
            self._first_error = f"partition {records[row].partition} offset {records[row].offset}, {errors[row]}"
        self._undecoded += len(errors)

    def warn_of_undecoded(self) -> None:
        """Log how many records could not be decoded, if any."""
        if self._undecoded:
            _LOG.warning(
                "%d records of topic %r could not be decoded, and have their bytes in _raw or _raw_key. The first: %s. "
                "For plain keys or values, choose the format 'text' or 'bytes'",
                self._undecoded,
                self._topic,
                printable(self._first_error),
            )
