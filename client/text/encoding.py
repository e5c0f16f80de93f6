"""Encodes the JSON or CSV of `produce --encode` with the topic's schemas, and refuses records that lack them."""

import contextlib
import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial

from penstock._listing import without_lazy_imports
from penstock.client import Admin, InvalidSchemaError, UnknownSchemaError
from penstock.client.schemas.codec import NotFramedError, SchemaText, head_of, id_of
from penstock.client.schemas.field_values import UNSAID, Notation
from penstock.client.schemas.json_values import FIRST_TYPE, json_encoder
from penstock.client.schemas.registry import SchemaRegistryClient
from penstock.client.text.entries import InputError, InputProgress, InputRecord
from penstock.client.text.lines import Export
from penstock.protocol.printable import printable, shell_word
from penstock.protocol.reasons import Reason
lazy from penstock.client.schemas.cells import CellParser

__dir__ = without_lazy_imports(globals())

_MAY_GROUP_THOUSANDS = re.compile(r"\s*[+-]?[1-9][0-9]{0,2}\.[0-9]{3}\s*")
_DECIMAL = re.compile(r"\s*[+-]?[0-9]*\.[0-9]+\s*")
_NO_INTEGER = re.compile(rb"\s*-?[0-9]+[.eE][0-9.eE+-]+\s*")


class InputEncoder:
    """The encoder of keys or values with one schema. Its methods raise ValueError."""

    def __init__(
        self, schema_id: int, schema: SchemaText, notation: Notation = UNSAID, steps: Sequence[int] = FIRST_TYPE
    ) -> None:
        self._head, self._encode = head_of(schema_id), json_encoder(schema, notation, steps)
        self._cells = CellParser(schema, notation)
        whole = self._cells.whole
        is_misread = notation.decimal_comma or (schema.format == "avro" and not whole.takes_fractions)
        self._reads_points = bool(whole.parsers) and is_misread
        """Whether a cell like 1.000 is never taken for JSON, in which it is 1."""
        self._knows_points = notation.decimal_comma or notation.point is not None
        self._with_decimal_points: set[str | None] = set()
        """The columns in which a number like 2.5 has shown what the point is. None is a whole key or value."""

    def of_json(self, text: bytes) -> bytes:
        """Encode a JSON text."""
        return self._head + self._encode(text)

    def of_key(self, key: bytes) -> bytes:
        """Encode a key, which is JSON or bare text."""
        return _encoded_key(self.of_json, key)

    def of_cell(self, usual: Callable[[bytes], bytes], separator: str, cell: bytes) -> bytes:
        """Encode a cell of CSV that is a whole key or value: in the usual way if it fits, or else by its type."""
        if self._doubts_points(separator):
            self._check_point(None, cell.decode())
        try:
            if not (self._reads_points and _NO_INTEGER.fullmatch(cell)):
                return usual(cell)
        except ValueError:
            if self._cells.whole.parsers and cell.lstrip()[:1] in (b"{", b"["):
                raise  # it says what is wrong inside the JSON
        return self.of_json(self._cells.json_of_cell(cell.decode()))

    def of_row(self, separator: str, text: bytes) -> bytes:
        """Encode a row of CSV, which is a JSON object of strings."""
        row = json.loads(text.decode())
        for name, cell in row.items() if self._doubts_points(separator) else ():
            self._check_point(name, cell)
        return self.of_json(self._cells.json_of_row(row))

    def _doubts_points(self, separator: str) -> bool:
        return separator == ";" and not self._knows_points  # spreadsheets write it where the comma is the decimal mark

    def _check_point(self, column: str | None, cell: str) -> None:
        """Refuse a number like 1.250, unless its column has shown that it has decimal points."""
        if "." not in cell or column in self._with_decimal_points:
            return
        if not (self._cells.whole if column is None else self._cells.column(column)).takes_fractions:
            return
        if _MAY_GROUP_THOUSANDS.fullmatch(cell):
            where = "its cell" if column is None else f"column {column!r}"
            meanings = f"--point thousands if that is {cell.strip().replace('.', '')}, or else --point decimal"
            raise ValueError(f"{where} has {cell!r}, which has two meanings between semicolons: add {meanings}")
        if _DECIMAL.fullmatch(cell):
            self._with_decimal_points.add(column)


type Encoders = Mapping[str, InputEncoder]
"""The encoder of "key" and of "value", if the topic has a schema for it."""


async def latest_ids(admin: Admin, topic: str) -> dict[str, int]:
    """Return the id of the latest schema of a topic's "key" and "value", if the user may see it."""
    subjects = {one.subject: one.versions for one in (await admin.list_subjects(f"{topic}-")).subjects}
    return {part: versions[-1].id for part in ("key", "value") if (versions := subjects.get(f"{topic}-{part}"))}


async def encoders_of(admin: Admin, topic: str, notation: Notation) -> Encoders:
    """Return the encoders of a topic. Raises UnknownSchemaError if it has no schema, and other PenstockErrors."""
    ids = await latest_ids(admin, topic)
    if not ids:
        command = f"penstock schema register FILE --subject {shell_word(f'{topic}-value')}"
        text = f"topic {topic!r} has no schema that you may see, so --encode has nothing to encode with: `{command}`"
        raise UnknownSchemaError(Reason.UNKNOWN_SCHEMA, text)
    caller = admin._caller  # noqa: SLF001 - Admin has no method that returns a schema with those that it refers to
    registry = SchemaRegistryClient(caller.open_session(), caller.timeout_ms)
    return {part: await encoder_of(registry, schema_id, notation) for part, schema_id in ids.items()}


async def encoder_of(registry: SchemaRegistryClient, schema_id: int, notation: Notation = UNSAID) -> InputEncoder:
    """Return the encoder of a schema. Raises InvalidSchemaError and other PenstockErrors."""
    try:
        return InputEncoder(schema_id, await registry.schema(schema_id), notation)
    except ValueError as error:
        raise InvalidSchemaError(Reason.INVALID_SCHEMA, f"schema {schema_id} cannot be used: {error}") from error


def encoded(
    entries: Iterable[InputRecord | None],
    encoders: Encoders,
    progress: InputProgress,
    *,
    has_value_column: bool = False,
    skips_blank: bool = False,
) -> Iterator[InputRecord | None]:
    """Encode keys and values. Raises InputError for the first one that does not fit.

    `skips_blank` is for input whose lines are nothing but values.
    """
    keys, values = encoders.get("key"), encoders.get("value")
    for entry in entries:
        if entry is None:
            yield None
        elif skips_blank and entry.value is not None and not entry.value.strip():
            progress.skipped += 1
        else:
            line, key, value, separator = entry.line, entry.key, entry.value, progress.separator
            if key is not None and keys:
                of_key = partial(keys.of_cell, keys.of_key, separator) if separator else keys.of_key
                key = _encoded(line, "key", key, of_key)
            if value is not None and values:
                of_value: Callable[[bytes], bytes] = values.of_json
                if separator and has_value_column:
                    of_value = partial(values.of_cell, values.of_json, separator)
                elif separator:
                    of_value = partial(values.of_row, separator)
                value = _encoded(line, "value", value, of_value)
            yield entry._replace(key=key, value=value)


def _encoded(line: int, part: str, data: bytes, encode: Callable[[bytes], bytes]) -> bytes:
    try:
        return encode(data)
    except ValueError as error:
        raise InputError(line, f"has a {part} that {why_not_encoded(error)}") from error


def why_not_encoded(error: ValueError) -> str:
    """Word an error of an InputEncoder so that it completes "the value …"."""
    how = "is no JSON" if isinstance(error, json.JSONDecodeError | UnicodeDecodeError) else "does not fit its schema"
    return f"{how}: {printable(str(error)):.500}"


def _encoded_key(encode: Callable[[bytes], bytes], data: bytes) -> bytes:
    """Encode a key. If its schema takes strings, it is their bare text, as `--key` and `consume --decode` have it.

    But an object or array that fits is no text: a JSON Schema without a `type` takes both, and so may a union.
    """
    if data.lstrip()[:1] in (b"{", b"["):
        with contextlib.suppress(ValueError):
            return _encoded_compactly(encode, data)
    with contextlib.suppress(ValueError):
        return encode(json.dumps(data.decode(), ensure_ascii=False).encode())
    return _encoded_compactly(encode, data)


_STRING_OR_SPACE = re.compile(r'("(?:[^"\\]|\\.)*+")|\s+')


def _encoded_compactly(encode: Callable[[bytes], bytes], data: bytes) -> bytes:
    """Encode JSON as the Python producer spells it, since a key's bytes choose its partition. Numbers stay as typed."""
    encode(data)  # raises unless it is JSON, for which the pattern takes linear time
    return encode(
        _STRING_OR_SPACE.sub(
            lambda found: json.dumps(json.loads(found[1]), ensure_ascii=False) if found[1] else "", data.decode()
        ).encode()
    )


def refusing_plain(entries: Iterable[InputRecord | None], parts: Collection[str]) -> Iterator[InputRecord | None]:
    """Pass the entries for a topic whose "key" or "value" has a schema. Raises InputError for one that is not encoded.

    Tombstones pass, and so do the records of a raw export, since a copy keeps what its source had.
    """
    for entry in entries:
        if entry is not None and entry.export is not Export.RAW:
            if entry.export is Export.DECODED:  # even its null may be a decoded value, and no tombstone
                what = "was decoded by `penstock consume`, and lacks the bytes that the topic's schema needs"
                raise InputError(entry.line, f"{what}: export without --decode, or add --no-encode for plain records")
            for part in parts:
                _check_encoded(entry.line, part, getattr(entry, part))
        yield entry


def _check_encoded(line: int, part: str, data: bytes | None) -> None:
    try:
        if data is not None:
            id_of(data)
    except NotFramedError:
        what = f"has a {part} that is not encoded with the topic's schema, so consumers would stop at it"
        advice = "add --encode to encode JSON or CSV, or --no-encode if the topic has mixed records"
        raise InputError(line, f"{what}: {advice}") from None
