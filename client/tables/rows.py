"""Makes an Arrow table of records, for `read_table`: one row for each record, in their order.

Keys and values are grouped by their schema, and each group is decoded in one call. A key or value that cannot be
decoded is kept as bytes, with the reason. The columns start as the union of all registered schema versions, and then
only widen: they gain fields or get a more general type. A cell depends only on its value and on the type of its column:
where a conversion could break that, the values are decoded again.

A "frame" is the prefix of data that has a schema: a 0 byte, the schema's id, and for Protobuf the "path" to the message
type in its file.
"""

import json
import logging
import math
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import reduce
from operator import itemgetter
from typing import Any, NamedTuple, Protocol

import pyarrow as pa

from penstock.client.checks import invalid, shortened
from penstock.client.errors import InvalidSchemaError
from penstock.client.records import Record
from penstock.client.schemas.codec import HEAD_BYTES, NotFramedError, SchemaText, decode_path, id_of
from penstock.client.tables.arrow_types import (
    TEXT,
    FieldPath,
    arrays_of,
    converted,
    fields_of,
    keeps_cells,
    paths_of_long_integers,
    unrounded,
    widened,
)
from penstock.client.tables.avro import AvroDecoder
from penstock.client.tables.declared import declared_types, parsed
from penstock.client.tables.json_values import WHOLE_VALUE, JsonDecoder
from penstock.client.tables.options import DataFormat, TableConfig
from penstock.client.tables.protobuf import ProtobufDecoder
from penstock.client.tables.sizes import PieceTooLargeError, check_size, row_bytes
from penstock.protocol.printable import printable
from penstock.protocol.reasons import Reason

MAX_UNKNOWN_SCHEMAS = 1_000
"""After this many unknown ids, the registry is not asked any more. Binary data can look like any id."""
MAX_ERROR_BYTES = 200
MESSAGE_TYPE = "_message_type"
MAX_EXCESS = 1.5
"""A piece that turns out larger than `max_bytes` by this factor is made again, of fewer records."""
_HEADERS = pa.list_(pa.struct({"key": TEXT, "value": pa.binary()}))
_OWN_NAME = re.compile(
    r"_(partition|offset|time|key|value|headers|tombstone|schema_id|message_type|raw|raw_key|error)_*", re.I
)
"""The names of the table's own columns. A field of a value with such a name gets another _ at its end."""
_BEGINS_AN_OBJECT = re.compile(rb"(\xef\xbb\xbf)?\s*(\{|\s$)")
"""Matches the first bytes of what may be a JSON object: { after an optional byte-order mark, or only blanks so far."""
_FIRST_MESSAGE = b"\0"  # the path to the first message type of a file
_LOG = logging.getLogger("penstock.client")

type _Part = tuple[list[int], pa.Array]
"""Rows in ascending order, and an element for each."""


class Decoder(Protocol):
    """A decoder for the keys or values of one schema. It gets them without their frames (the schema id prefix)."""

    type: pa.DataType

    def decode(self, values: list[bytes], max_bytes: float = math.inf) -> pa.Array:
        """Return an element for each value. Raises PieceTooLargeError, and any exception if one of them is bad."""

    def check(self, value: bytes) -> None:
        """Raise any exception if the value is bad. This is quicker than `decode`, and may miss something."""


class _PlainDecoder:
    """The decoder for text and for bytes."""

    def __init__(self, kind: pa.DataType) -> None:
        self.type = kind

    def decode(self, values: list[bytes], max_bytes: float = math.inf) -> pa.Array:  # noqa: ARG002 - it adds no cost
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
        self,
        name: str,
        data_format: DataFormat,
        versions: Sequence[int],
        fetch: Callable[[int], SchemaText | None],
        texts: Collection[str] = (),
    ) -> None:
        """The columns `texts` are always there, and have text or bytes."""
        self._name, self._format, self._fetch, self._texts = name, data_format, fetch, texts
        self._plain: Decoder = _PlainDecoder(TEXT if data_format == "text" else pa.binary())
        if data_format in ("auto", "json"):
            self._plain = self._json_decoder(None)
        self._has_frames = data_format in ("auto", "schema")
        self._versions = versions if self._has_frames else ()  # the schema ids of the subject's versions
        self._schemas: dict[int, SchemaText | None] = {}
        self._unknown = 0  # how many ids the registry did not know
        self._decoders: dict[tuple[int, bytes], Decoder] = {}
        self._avro: list[AvroDecoder] = []  # one for each Avro schema, made without regard to the others
        self._used: dict[tuple[int, bytes], None] = {}  # the decoders whose fields are in the type
        self._messages: dict[int, set[str]] = defaultdict(set)  # the Protobuf types that records have, by schema id
        self._long_integers: set[FieldPath] = set()  # where any piece has had integers that a float would round
        self._type = pa.null()
        self._add_schemas(self._versions)
        self._reset_type()
        self._add_versions(None)

    @property
    def may_widen(self) -> bool:
        """Whether later data can change the type."""
        return self._format not in ("text", "bytes")

    def decode(self, values: list[Any], max_bytes: float) -> _Decoded:
        """Decode the data of all records. None stays null.

        Raises PieceTooLargeError, InvalidSchemaError, and errors of the registry.
        """
        errors: dict[int, str] = {}
        groups = list(self._groups(values, errors))
        check_size(len(values) * row_bytes(self._type), max_bytes)
        decoded = [(group, part) for group in groups for part in self._decode_group(group, values, errors, max_bytes)]
        arrays = [array for _, (_, array) in decoded]
        self._long_integers.update(*map(paths_of_long_integers, arrays))
        self._type = kind = unrounded(reduce(widened, (one.type for one in arrays), self._type), self._long_integers)
        check_size(len(values) * row_bytes(kind), max_bytes)
        parts = [
            (
                rows,
                self._decoded_as(group._replace(rows=rows), values, kind) if _is_stale(group, array, kind) else array,
            )
            for group, (rows, array) in decoded
        ]
        ids = [(one.rows, pa.repeat(pa.scalar(one.schema_id, pa.int64()), len(one.rows))) for one in groups]
        return _Decoded(_in_order(parts, kind, len(values)), errors, _in_order(ids, pa.int64(), len(values)))

    def decode_as(self, values: list[Any], kind: pa.DataType) -> pa.Array:
        """Decode data again that `decode` has found good, with a type that is at least as wide."""
        parts = [(one.rows, self._decoded_as(one, values, kind)) for one in self._groups(values, {}) if one.rows]
        return _in_order(parts, kind, len(values))

    def originals(self, values: list[Any]) -> list[dict[str, Any]]:
        """Return the fields of data that `decode` has found good. See TablePiece.originals."""
        rows: list[dict[str, Any]] = [{} for _ in values]
        for group in (one for one in self._groups(values, {}) if one.rows):
            data = _data_of(group, values)
            if isinstance(group.decoder, JsonDecoder):
                for row, value in zip(group.rows, map(json.loads, data), strict=True):
                    fields = value.items() if isinstance(value, dict) else ()
                    rows[row] = {"_value": value} | {_column_name(name): one for name, one in fields}
            else:
                for name, array in arrays_of(self._shaped(group.decoder, group.decoder.decode(data))).items():
                    for row, scalar in zip(group.rows, array, strict=True):
                        rows[row][name] = scalar
        return [{name: one for name, one in row.items() if name not in self._texts} for row in rows]

    def _decoded_as(self, group: _Group, values: list[Any], kind: pa.DataType) -> pa.Array:
        decoder, data = group.decoder, _data_of(group, values)
        if not isinstance(decoder, JsonDecoder):
            return self._shaped(decoder, decoder.decode(data))
        columns = {"_value": kind} if self._name == "key" else fields_of(kind) if pa.types.is_struct(kind) else {}
        fields = {_field_of(name): one for name, one in columns.items() if name != MESSAGE_TYPE}
        return self._shaped(decoder, decoder.decode_as(data, pa.struct(fields)))

    def _add_schemas(self, schema_ids: Sequence[int]) -> None:
        """Fetch the schemas that are new. A union in one of them changes the types of all Avro schemas."""
        known = len(self._avro)
        for schema_id in schema_ids:
            if schema_id in self._schemas or self._unknown >= MAX_UNKNOWN_SCHEMAS:
                continue
            schema = self._schemas[schema_id] = self._fetch(schema_id)
            self._unknown += schema is None
            if schema is not None and schema.format == "avro":
                with suppress(InvalidSchemaError, ValueError, RecursionError):  # only its records are an error
                    self._avro.append(AvroDecoder(schema))
        if len(self._avro) > known and self._has_union():
            self._decoders = {key: one for key, one in self._decoders.items() if not isinstance(one, AvroDecoder)}
            self._reset_type()

    def _has_union(self) -> bool:
        return any(one.has_union for one in self._avro)

    def _reset_type(self) -> None:
        self._type = pa.struct(dict.fromkeys(self._texts, TEXT)) if self._texts else pa.null()
        self._widen(self._plain if self._format != "schema" else None)
        for schema_id, path in self._used:
            if schema := self._schemas[schema_id]:
                self._widen(self._decoder(schema_id, schema, path))

    def _widen(self, decoder: Decoder | None) -> None:
        if decoder is not None:
            self._type = widened(self._type, self._shaped(decoder, pa.nulls(0, decoder.type)).type)

    def _groups(self, values: list[Any], errors: dict[int, str]) -> Iterator[_Group]:
        present = [row for row, value in enumerate(values) if value is not None]
        if not self._has_frames:
            yield _Group(self._plain, 0, None, present)
            return
        json_rows = []
        heads = _grouped(values, present, itemgetter(slice(HEAD_BYTES)))
        self._add_schemas([id_of(head) for head in heads if len(head) == HEAD_BYTES and head[0] == 0])
        for head, rows in heads.items():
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
            self._used[schema_id, path] = None
            if isinstance(decoder, ProtobufDecoder):
                self._messages[schema_id].add(decoder.descriptor.full_name)
                self._add_versions((path, decoder.descriptor.full_name))
            yield _Group(decoder, HEAD_BYTES + len(path), schema_id, frame_rows)

    def _decoder(self, schema_id: int, schema: SchemaText, path: bytes) -> Decoder:
        """Return the decoder for a schema. Raises InvalidSchemaError, and NotFramedError for an invalid path."""
        if (schema_id, path) not in self._decoders:
            try:
                self._decoders[schema_id, path] = self._new_decoder(schema, path)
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
                    self._used[schema_id, path] = None
                    self._widen(decoder)

    def _decode_group(self, group: _Group, values: list[Any], errors: dict[int, str], max_bytes: float) -> list[_Part]:
        """Decode all values at once. If that fails, find the bad ones, and decode the others."""
        data = _data_of(group, values)
        if not isinstance(array := self._attempt(group.decoder, data, max_bytes), Exception):
            return [(group.rows, array)]
        by_row = dict(zip(group.rows, data, strict=True))
        for row, value in by_row.items():
            try:
                group.decoder.check(value)
            except Exception as error:  # noqa: BLE001 - the libraries raise anything
                errors[row] = _reason(error)
        parts, waiting = [], [[row for row in group.rows if row not in errors]]
        while waiting and (subset := waiting.pop()):  # halves what still fails, until each bad value is alone
            array = self._attempt(group.decoder, [by_row[row] for row in subset], max_bytes)
            if not isinstance(array, Exception):
                parts.append((subset, array))
            elif len(subset) == 1:
                errors[subset[0]] = _reason(array)
            else:
                waiting += [subset[len(subset) // 2 :], subset[: len(subset) // 2]]
        return parts

    def _attempt(self, decoder: Decoder, values: list[bytes], max_bytes: float) -> pa.Array | Exception:
        """Return the values as columns, or what a bad one has raised. Raises PieceTooLargeError."""
        try:
            array = self._shaped(decoder, decoder.decode(values, max_bytes))
            if not isinstance(decoder, JsonDecoder):  # a time may be too large for the finer unit of another version
                converted(array, widened(self._type, array.type))
        except PieceTooLargeError:
            raise
        except Exception as error:  # noqa: BLE001 - the libraries raise anything
            return error
        return array

    def _shaped(self, decoder: Decoder, array: pa.Array) -> pa.Array:
        """Return values as a struct of their columns. Keys stay as they are, in one column."""
        if self._name == "key":
            return (
                arrays_of(array).get(WHOLE_VALUE, pa.nulls(len(array))) if isinstance(decoder, JsonDecoder) else array
            )
        is_whole = not pa.types.is_struct(array.type) and not pa.types.is_null(array.type)
        columns = {"_value": array} if is_whole else {_column_name(name): one for name, one in arrays_of(array).items()}
        if isinstance(decoder, ProtobufDecoder) and (MESSAGE_TYPE in self._texts or self._has_several_messages()):
            columns[MESSAGE_TYPE] = pa.repeat(decoder.descriptor.full_name, len(array))
        return pa.StructArray.from_arrays(list(columns.values()), list(columns)) if columns else pa.nulls(len(array))

    def _has_several_messages(self) -> bool:
        return any(len(names) > 1 for names in self._messages.values())

    def _new_decoder(self, schema: SchemaText, path: bytes) -> Decoder:
        if schema.format == "protobuf":
            return ProtobufDecoder(schema, path)
        if schema.format == "avro":
            return AvroDecoder(schema, self._avro if self._has_union() else ())
        return self._json_decoder(schema)

    def _json_decoder(self, schema: SchemaText | None) -> JsonDecoder:
        texts = [_field_of(name) for name in self._texts if name != MESSAGE_TYPE]
        return JsonDecoder(schema, is_key=self._name == "key", texts=texts)


def checked_columns(config: TableConfig) -> dict[str, pa.DataType]:
    """Return the types that the user has declared. Raises InvalidRequestError."""
    for name in config.columns or ():
        if _is_record_column(name):
            raise invalid(f"the type of column {name!r} cannot be declared: only those of the values' fields can")
    return declared_types(config.columns or {})


def _is_record_column(name: str) -> bool:
    """Return whether a name is reserved for a column that does not come from the value."""
    return name not in ("_value", MESSAGE_TYPE) and bool(_OWN_NAME.fullmatch(name)) and not name.endswith("_")


def _good(decoder: _ColumnDecoder, values: list[Any], errors: Collection[int]) -> list[Any]:
    if not decoder.may_widen:
        return [None] * len(values)
    return [None if row in errors else value for row, value in enumerate(values)] if errors else values


def _column_name(field: str) -> str:
    return "_value" if field == WHOLE_VALUE else f"{field}_" if _OWN_NAME.fullmatch(field) else field


def _field_of(column: str) -> str:
    return WHOLE_VALUE if column == "_value" else column[:-1] if _OWN_NAME.fullmatch(column) else column


def _is_stale(group: _Group, array: pa.Array, kind: pa.DataType) -> bool:
    """Return whether JSON has to be decoded again. Other formats have the same type in each piece."""
    return isinstance(group.decoder, JsonDecoder) and not converts_exactly(array.type, kind)


def converts_exactly(old: pa.DataType, new: pa.DataType) -> bool:
    """Return whether converting columns gives what decoding their records with the wider types would give."""
    if old == new or not pa.types.is_struct(old) or not pa.types.is_struct(new):
        return keeps_cells(old, new)
    # An object in _value may fill the new columns too.
    before, after = fields_of(old), fields_of(new)
    return keeps_cells(old, new) and "_value" not in before and (MESSAGE_TYPE in before) == (MESSAGE_TYPE in after)


def _data_of(group: _Group, values: list[Any]) -> list[bytes]:
    data = _at(values, group.rows)
    return [one[group.start :] for one in data] if group.start else data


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


class BuiltTable(NamedTuple):
    """The table of some records, and what it was made of."""

    table: pa.Table
    keys: list[bytes | None]
    values: list[bytes | None]
    """Like `keys`, these are None where they were not decoded, and all are if no later piece can change their type."""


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
        self.has_key_schemas = key_format == "schema"
        """Whether keys are decoded with schemas."""
        self._declared = checked_columns(config)
        self._keys = _ColumnDecoder("key", key_format, key_versions, fetch)
        self._values = _ColumnDecoder(
            "value", config.value_format, subjects.get(f"{topic}-value", ()), fetch, self._declared
        )
        self._max_bytes = config.max_bytes
        self._fitting_rows = config.max_rows
        """How many rows like the last ones fit into a piece."""
        self._is_blank = self._values.may_widen and not subjects.get(f"{topic}-value")
        self._topic = topic
        self._undecoded = 0
        self._first_error = ""

    @property
    def is_blank(self) -> bool:
        """Whether only records can tell the columns, and it has seen none."""
        return self._is_blank

    def learn_from(self, records: Sequence[Record]) -> None:
        """Add the columns of records that are not read. Raises as `table_of` does."""
        for _ in self.tables_of(records):
            pass
        self._undecoded = 0

    def tables_of(self, records: Sequence[Record]) -> Iterator[BuiltTable]:
        """Yield the rows of these records in one or more tables of about `max_bytes`. Raises as `table_of` does."""
        while True:
            count = math.ceil(len(records) / math.ceil(len(records) / self._fitting_rows)) if records else 0
            try:
                built = self._built(records[:count], self._max_bytes * MAX_EXCESS if count > 1 else math.inf)
            except PieceTooLargeError as error:
                self._fitting_rows = max(1, int(count / error.ratio / MAX_EXCESS))
                continue
            if count:
                self._fitting_rows = max(1, count * self._max_bytes // built.table.nbytes)
            yield built
            if not (records := records[count:]):
                return

    def table_of(self, records: Sequence[Record]) -> pa.Table:
        """Return the rows of these records. Raises InvalidSchemaError, and errors of the registry."""
        return self._built(records, math.inf).table

    def decoded_as(self, built: BuiltTable, schema: pa.Schema) -> pa.Table:
        """Return an earlier table with a wider schema, as if its records had been decoded with that."""
        kinds = fields_of(schema)
        fields = {name: kind for name, kind in kinds.items() if not _is_record_column(name)}
        columns = {
            name: column.combine_chunks()
            for name, column in zip(built.table.column_names, built.table.columns, strict=True)
        }
        if self._values.may_widen and fields:
            again = self._values.decode_as(built.values, pa.struct(fields | dict.fromkeys(self._declared, pa.binary())))
            columns |= {name: one for name, one in arrays_of(again).items() if name not in self._declared}
        if self._keys.may_widen:
            columns["_key"] = self._keys.decode_as(built.keys, kinds["_key"])
        absent = pa.nulls(len(built.table))
        return pa.table([converted(columns.get(name, absent), kind) for name, kind in kinds.items()], schema=schema)

    def originals(self, values: list[bytes | None]) -> list[dict[str, Any]]:
        """Return the fields of the values of a BuiltTable. See TablePiece.originals."""
        return self._values.originals(values)

    def _built(self, records: Sequence[Record], max_bytes: float) -> BuiltTable:
        raw_keys, raw_values = _column_of(records, "key"), _column_of(records, "value")
        keys, values = self._keys.decode(raw_keys, max_bytes), self._values.decode(raw_values, max_bytes)
        good = _good(self._keys, raw_keys, keys.errors), _good(self._values, raw_values, values.errors)
        fields = arrays_of(values.array)
        for name, kind in self._declared.items():
            fields[name], misfits = parsed(fields[name], kind)
            values.errors.update({row: f"column {name}: {why}" for row, why in misfits.items()})
        errors = {row: f"key: {why}" for row, why in keys.errors.items()}
        errors |= {row: f"value: {why}" for row, why in values.errors.items()}
        table = pa.table(fields | self._record_columns(records, keys, values, errors))
        check_size(table.nbytes, max_bytes)
        self._count(errors, records)
        self._is_blank = False
        return BuiltTable(table, *good)

    def _record_columns(
        self, records: Sequence[Record], keys: _Decoded, values: _Decoded, errors: Mapping[int, str]
    ) -> dict[str, pa.Array]:
        count = len(records)
        return {
            "_key": keys.array,
            "_time": pa.array(_column_of(records, "timestamp_ms"), pa.int64()).cast(pa.timestamp("ms", "UTC")),
            "_partition": pa.array(_column_of(records, "partition"), pa.int32()),
            "_offset": pa.array(_column_of(records, "offset"), pa.int64()),
            "_headers": pa.array(_column_of(records, "headers"), _HEADERS),
            "_tombstone": pa.array([value is None for value in _column_of(records, "value")], pa.bool_()),
            "_schema_id": values.schema_ids,
            "_error": _sparse(errors, count, TEXT),
            "_raw": _sparse({row: records[row].value for row in values.errors}, count, pa.binary()),
            "_raw_key": _sparse({row: records[row].key for row in keys.errors}, count, pa.binary()),
        }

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
