"""Decodes many Avro values of one schema into an Arrow array, with one call of fastavro, for topics read as tables.

fastavro gets a rewritten schema that reads the same bytes, but yields values that Arrow accepts without conversion:
times stay numbers, and each branch of a union is a record with one field.
"""

import secrets
from io import BytesIO
from typing import Any

import fastavro
import pyarrow as pa

from penstock.client.schemas.avro import parse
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


class AvroDecoder:
    """The decoder for one Avro schema."""

    def __init__(self, schema: SchemaText) -> None:
        """Raises InvalidSchemaError and ValueError."""
        self._parsed = parsed = parse(schema)
        self._named, self._needs_check = named_types(parsed), needs_check(parsed)
        self._is_bytes = parsed == "bytes"
        self._has_text = False
        """Whether some values have no Arrow type, and so become JSON text."""
        self._fields = FieldCounter()
        form, self.type = self._mapped(parsed, ())
        guard = {"type": "fixed", "name": "guard", "size": len(_GUARD)}
        self._is_record = isinstance(form, dict) and form["type"] == "record"
        items = form if self._is_record else _record({"value": form})
        items["fields"].append({"name": _GUARD_FIELD, "type": guard})
        self._stream = {"type": "array", "items": items, "__fastavro_parsed": True, "__named_schemas": self._named}

    def decode(self, values: list[bytes]) -> pa.Array:
        """See Decoder."""
        return in_slices(self._array, values)

    def _array(self, values: list[bytes]) -> pa.Array:
        rows = self._read(values)
        return pa.array([fitted(one, self.type) for one in rows] if self._has_text else rows, self.type)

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

    def _mapped(self, form: Any, around: tuple[str, ...]) -> tuple[Any, pa.DataType]:
        """Return the Avro schema `form` as fastavro needs it, and its Arrow type.

        `around` has the names of the enclosing types, with "" for one without a name. Its length is the depth.
        """
        self._fields.add()
        if isinstance(form, list):
            return self._union(form, around)
        form = self._named.get(form, {"type": form}) if isinstance(form, str) else form
        kind = form["type"]
        if kind in _PLAIN:
            return self._scalar(form)
        if form.get("name") in around or len(around) >= MAX_DEPTH:
            self._has_text = True
            return form, TEXT
        inside = (*around, form.get("name", ""))
        if kind == "array":
            items, item_type = self._mapped(form["items"], inside)
            return {"type": kind, "items": items}, pa.list_(item_type)
        if kind == "map":
            items, item_type = self._mapped(form["values"], inside)
            return {"type": kind, "values": items}, pa.map_(TEXT, item_type)
        fields = {field["name"]: self._mapped(field["type"], inside) for field in form["fields"]}
        if not fields and around:  # Parquet and DuckDB have no struct without fields
            self._has_text = True
            return form, TEXT
        forms = {name: one for name, (one, _) in fields.items()}
        return _record(forms), pa.struct({name: one for name, (_, one) in fields.items()})

    def _scalar(self, form: dict[str, Any]) -> tuple[Any, pa.DataType]:
        kind, logical = form["type"], form.get("logicalType")
        if logical == "decimal" and kind in ("bytes", "fixed"):
            if form["precision"] <= MAX_DECIMAL_DIGITS:
                return form, pa.decimal128(form["precision"], form.get("scale", 0))
            self._has_text = True
            return form, TEXT
        plain = {**form, "logicalType": None} if kind in ("enum", "fixed") else kind
        return plain, _TIMES.get((kind, str(logical)), _PLAIN[kind])

    def _union(self, union: list[Any], around: tuple[str, ...]) -> tuple[Any, pa.DataType]:
        names = [one if isinstance(one, str) else one.get("name", one["type"]) for one in union]
        has_one_type = len(set(names) - {"null"}) <= 1
        branches = [self._mapped(one, around if has_one_type else (*around, "")) for one in union]
        if has_one_type:
            return [form for form, _ in branches], next((one for _, one in branches if one != pa.null()), pa.null())
        short = [name.rpartition(".")[2] for name in names]
        labelled = dict(zip(short if len(set(short)) == len(short) else names, branches, strict=True))
        forms = [form if form == "null" else _record({name: form}) for name, (form, _) in labelled.items()]
        return forms, pa.struct({name: one for name, (form, one) in labelled.items() if form != "null"})


def _record(fields: dict[str, Any]) -> dict[str, Any]:
    return {"type": "record", "name": "row", "fields": [{"name": name, "type": one} for name, one in fields.items()]}
