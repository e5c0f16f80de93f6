"""Decodes many Avro values of one schema into an Arrow array, with one call of fastavro, for topics read as tables.

fastavro gets a rewritten schema that reads the same bytes, but yields values that Arrow accepts without conversion:
times stay numbers, and each branch of a union is a record with one field.

Where any version of the schema has a union of several types, all versions have a struct with a field for each type. The
"peers" of a type are the types that the other versions have at the same place.
"""

import math
import secrets
from collections.abc import Iterable, Mapping, Sequence
from io import BytesIO
from typing import Any, NamedTuple

import fastavro
import pyarrow as pa

from penstock.client.schemas.avro import DECLARED_PRECISION, parse
from penstock.client.schemas.avro_limits import checked_end, named_types, needs_check
from penstock.client.schemas.codec import SchemaText
from penstock.client.tables.arrow_types import MAX_DECIMAL_DIGITS, MAX_DEPTH, TEXT, FieldCounter, in_slices
from penstock.client.tables.json_values import fitted

_GUARD = secrets.token_bytes(8)
"""These bytes follow each value in the stream. Without them, a bad value would shift those after it unnoticed."""
_GUARD_FIELD = "(guard)"
_PLAIN = {
    "null": pa.null(),
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "float": pa.float32(),
    "double": pa.float64(),
    "bytes": pa.binary(),
    "fixed": pa.binary(),
    "string": TEXT,
    "enum": TEXT,
}
_TIMES = {
    ("int", "date"): pa.date32(),
    ("int", "time-millis"): pa.time32("ms"),
    ("long", "time-micros"): pa.time64("us"),
    ("long", "timestamp-millis"): pa.timestamp("ms", "UTC"),
    ("long", "timestamp-micros"): pa.timestamp("us", "UTC"),
    ("long", "timestamp-nanos"): pa.timestamp("ns", "UTC"),
    ("long", "local-timestamp-millis"): pa.timestamp("ms"),
    ("long", "local-timestamp-micros"): pa.timestamp("us"),
    ("long", "local-timestamp-nanos"): pa.timestamp("ns"),
}
_NUMBERS = ("int", "long", "float", "double")
"""Avro reads each of these as any later one."""


class _Peer(NamedTuple):
    """A type within a version of the schema, and the named types of that version."""

    form: Any
    named: Mapping[str, Any]

    def branches(self) -> dict[str, _Peer]:
        """Return the types of a union by their full names, without null. Any other type is its only branch."""
        forms = self.form if isinstance(self.form, list) else [self.form]
        named = {_name_of(one): self.named.get(one, {"type": one}) if isinstance(one, str) else one for one in forms}
        return {name: _Peer(one, self.named) for name, one in named.items() if name != "null"}


class AvroDecoder:
    """The decoder for one Avro schema."""

    def __init__(self, schema: SchemaText, versions: Iterable[AvroDecoder] = ()) -> None:
        """`versions` has the decoders of all versions, if any has a union. Raises InvalidSchemaError and ValueError."""
        self._parsed = parsed = parse(schema)
        self._named, self._needs_check = named_types(parsed), needs_check(parsed)
        self._is_bytes = parsed == "bytes"
        self._has_text = False
        """Whether some values have no Arrow type, and so become JSON text."""
        self._fields = FieldCounter()
        self.has_union = False
        """Whether the type has a struct for a union of several types."""
        self._root = _Peer(parsed, self._named)
        peers = [] if self._is_bytes else [one._root for one in versions]  # noqa: SLF001 - they are of this class
        form, self.type = self._mapped(parsed, (), peers)
        guard = {"type": "fixed", "name": "guard", "size": len(_GUARD)}
        self._is_record = isinstance(form, dict) and form["type"] == "record"
        items = form if self._is_record else _record({"value": form})
        items["fields"].append({"name": _GUARD_FIELD, "type": guard})
        self._stream = {"type": "array", "items": items, "__fastavro_parsed": True, "__named_schemas": self._named}

    def decode(self, values: list[bytes], max_bytes: float = math.inf) -> pa.Array:
        """See Decoder."""
        return in_slices(self._array, values, max_bytes)

    def _array(self, values: list[bytes]) -> pa.Array:
        rows = self._read(values)
        return pa.array(fitted(rows, pa.list_(self.type)) if self._has_text else rows, self.type)

    def check(self, value: bytes) -> None:
        """See Decoder."""
        self._read([value])

    def _read(self, values: list[bytes]) -> list[Any]:
        if self._is_bytes:
            return values  # serializers write these without their length
        if self._needs_check and any(checked_end(self._parsed, value) < len(value) for value in values):
            raise ValueError("it is longer than its schema says")  # the rest would be read unchecked, as the next value
        stream = BytesIO()
        fastavro.schemaless_writer(stream, "long", len(values))
        stream.writelines((_GUARD.join(values), _GUARD, b"\0"))
        stream.seek(0)
        try:
            rows: Any = fastavro.schemaless_reader(stream, self._stream, None)
        except EOFError:
            raise ValueError("it is shorter than its schema says") from None
        if len(rows) != len(values) or any(row[_GUARD_FIELD] != _GUARD for row in rows):
            raise ValueError("it is longer or shorter than its schema says")
        return rows if self._is_record else [row["value"] for row in rows]

    def _mapped(self, form: Any, around: tuple[str, ...], peers: Sequence[_Peer]) -> tuple[Any, pa.DataType]:
        """Return the Avro schema `form` as fastavro needs it, and its Arrow type.

        `around` has the names of the enclosing types, with "" for one without a name. Its length is the depth.
        """
        own = _Peer(form, self._named).branches()
        versions = [peer.branches() for peer in peers]
        if own and any(len(branches) > 1 for branches in (own, *versions)):
            return self._union(form, around, [own, *versions])
        peers = [one for branches in versions for one in branches.values()]
        if not isinstance(form, list):
            return self._single(form, around, peers)
        mapped = [self._single(one, around, peers) for one in form]
        return [one for one, _ in mapped], next((one for _, one in mapped if one != pa.null()), pa.null())

    def _single(self, form: Any, around: tuple[str, ...], peers: Sequence[_Peer]) -> tuple[Any, pa.DataType]:
        """Like `_mapped`, for a type that is no union. Neither are the peers."""
        self._fields.add()
        form = self._named.get(form, {"type": form}) if isinstance(form, str) else form
        kind = form["type"]
        if kind in _PLAIN:
            return self._scalar(form)
        if form.get("name") in around or len(around) >= MAX_DEPTH:
            self._has_text = True
            return form, TEXT
        inside = (*around, form.get("name", ""))
        if kind == "array":
            items, item_type = self._mapped(form["items"], inside, _inner(peers, "items"))
            return {"type": kind, "items": items}, pa.list_(item_type)
        if kind == "map":
            items, item_type = self._mapped(form["values"], inside, _inner(peers, "values"))
            return {"type": kind, "values": items}, pa.map_(TEXT, item_type)
        others = _peers_by_field(peers)
        fields = {one["name"]: self._mapped(one["type"], inside, others.get(one["name"], ())) for one in form["fields"]}
        if not fields and around:  # Parquet and DuckDB have no struct without fields
            self._has_text = True
            return form, TEXT
        forms = {name: one for name, (one, _) in fields.items()}
        return _record(forms), pa.struct({name: one for name, (_, one) in fields.items()})

    def _scalar(self, form: dict[str, Any]) -> tuple[Any, pa.DataType]:
        kind, logical = form["type"], form.get("logicalType")
        if logical == "decimal" and kind in ("bytes", "fixed"):
            if form[DECLARED_PRECISION] <= MAX_DECIMAL_DIGITS:
                return form, pa.decimal128(form[DECLARED_PRECISION], form.get("scale", 0))
            self._has_text = True
            return form, TEXT
        plain = {**form, "logicalType": None} if kind in ("enum", "fixed") else kind
        return plain, _TIMES.get((kind, str(logical)), _PLAIN[kind])

    def _union(self, form: Any, around: tuple[str, ...], versions: list[dict[str, _Peer]]) -> tuple[Any, pa.DataType]:
        """Map a place at which some version has several types. `versions` has the branches of each, this one first."""
        self.has_union = True
        labels, fields = _labels(versions), {}
        forms: list[Any] = []
        for one in form if isinstance(form, list) else [form]:
            if (name := _name_of(one)) == "null":
                forms.append("null")
                continue
            label = labels[name]
            peers = [peer for branches in versions[1:] for other, peer in branches.items() if labels[other] == label]
            mapped, fields[label] = self._single(one, (*around, ""), peers)
            forms.append(_record({label: mapped}))
        return forms if isinstance(form, list) else forms[0], pa.struct(fields)


def _name_of(form: Any) -> str:
    return form if isinstance(form, str) else str(form.get("name", form["type"]))


def _labels(versions: list[dict[str, _Peer]]) -> dict[str, str]:
    """Return the field for each branch of a union, by the branch's full name. It is the same in all versions."""
    short = {name: name.rpartition(".")[2] for branches in versions for name in branches}
    is_clear = all(len({short[name] for name in branches}) == len(branches) for branches in versions)
    labels = short if is_clear else {name: name for name in short}
    if all(len(branches.keys() & _NUMBERS) <= 1 for branches in versions):  # then they are one number that has widened
        numbers = [name for name in _NUMBERS if name in labels]
        labels |= dict.fromkeys(numbers, numbers[-1]) if numbers else {}
    return labels


def _inner(peers: Sequence[_Peer], word: str) -> list[_Peer]:
    return [_Peer(form[word], named) for form, named in peers if word in form]


def _peers_by_field(peers: Sequence[_Peer]) -> dict[str, list[_Peer]]:
    fields: dict[str, list[_Peer]] = {}
    for form, named in peers:
        for field in form.get("fields", ()):
            fields.setdefault(field["name"], []).append(_Peer(field["type"], named))
    return fields


def _record(fields: dict[str, Any]) -> dict[str, Any]:
    return {"type": "record", "name": "row", "fields": [{"name": name, "type": one} for name, one in fields.items()]}
