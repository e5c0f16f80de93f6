"""Avro: encodes with the application's schema, and reads with the writer's schema and its own."""

import json
from collections.abc import Callable, Iterator, Mapping
from io import BytesIO
from typing import Any

from penstock.client.errors import InvalidSchemaError
from penstock.client.schemas.codec import HEAD_BYTES, Decode, EncodingError, SchemaText, library
from penstock.protocol.reasons import Reason

# ---- Gives the defaults of a parsed Avro schema the values that fastavro reads.
#
# fastavro returns the default of a new field as it stands in the schema: a number of microseconds instead of a
# datetime. It returns other values unchanged, so they are put there once.


def set_defaults(schema: Any) -> None:
    """Change the defaults of logical types in all records of a parsed schema."""
    readers = library("fastavro.read", "Avro").LOGICAL_READERS
    records = {one["name"]: one for one in _records(schema)}
    named = schema.get("__named_schemas", {}) if isinstance(schema, dict) else {}
    known = {**named, **records}
    for record in [*records.values(), *(one for one in named.values() if one.get("type") == "record")]:
        for field in record["fields"]:
            if "default" in field:
                field["default"] = _native(field["type"], field["default"], known, readers)


def _records(schema: Any) -> Iterator[dict[str, Any]]:
    """Find all records that are defined in a schema."""
    if isinstance(schema, list):
        for part in schema:
            yield from _records(part)
    elif isinstance(schema, dict):
        if schema["type"] == "record":
            yield schema
            for field in schema["fields"]:
                yield from _records(field["type"])
        for inside in ("items", "values", "type"):
            if isinstance(schema.get(inside), (dict, list)):
                yield from _records(schema[inside])


def _native(schema: Any, value: Any, known: Mapping[str, Any], readers: Mapping[str, Any]) -> Any:
    if isinstance(schema, list):
        return _native(schema[0], value, known, readers)
    if isinstance(schema, str):
        return _native(known[schema], value, known, readers) if schema in known else value
    kind = schema["type"]
    read = readers.get(f"{kind}-{schema.get('logicalType')}")
    if read is not None:
        raw = value.encode("latin-1") if kind in {"bytes", "fixed"} and isinstance(value, str) else value
        return read(raw, schema) if isinstance(raw, (int, str, bytes)) else raw
    if kind == "array":
        return [_native(schema["items"], item, known, readers) for item in value]
    if kind == "map":
        return {key: _native(schema["values"], item, known, readers) for key, item in value.items()}
    if kind == "record":
        types = {field["name"]: field["type"] for field in schema["fields"]}
        return {name: _native(types[name], part, known, readers) for name, part in value.items()}
    return value


# ---- The codec.

SHOWN = 80
"""Characters of a wrong value that an error shows."""


class AvroCodec:
    """The codec for Avro. Without a mapping, values are as fastavro has them: records are dictionaries."""

    def __init__(
        self,
        schema: SchemaText,
        dump: Callable[[Any], Any] | None = None,
        load: Callable[[Any], Any] | None = None,
    ) -> None:
        """`dump` makes fastavro's values of objects, `load` does the opposite. Raises InvalidSchemaError."""
        self._avro = library("fastavro", "Avro")
        self._validate = library("fastavro.validation", "Avro").validate
        self.schema = schema
        self._dump, self._load = dump, load
        self._parsed = parse(schema)

    def encode(self, value: Any) -> bytes:
        """See SchemaCodec."""
        if self._parsed == "bytes" and isinstance(value, bytes):
            return value  # as Confluent's serializers write it: without its length
        try:
            datum = value if self._dump is None else self._dump(value)
            self._validate(datum, self._parsed, raise_errors=True)  # the writer turns 12.7 into the integer 12
            out = BytesIO()
            self._avro.schemaless_writer(out, self._parsed, datum, strict_allow_default=True)
        except Exception as error:
            raise EncodingError(Reason.INVALID_ARGUMENT, f"it does not fit the schema: {_explained(error)}") from error
        return out.getvalue()

    def decoder(self, written: SchemaText) -> Decode:
        """See SchemaCodec."""
        if written.format != "avro":
            raise ValueError(f"it was written with {written.format.upper()}, and the consumer's schema is AVRO")
        writer = self._parsed if written == self.schema else parse(written)
        reader = None if written == self.schema else self._parsed
        return decoder(writer, reader, self._load)


def decoder(writer: Any, reader: Any, load: Callable[[Any], Any] | None) -> Decode:
    """Return what reads data of the writer's schema. `reader` None: as it was written."""
    read = library("fastavro", "Avro").schemaless_reader

    def decode(data: bytes) -> Any:
        if writer == "bytes" and reader in {None, "bytes"}:
            return data[HEAD_BYTES:]
        stream = BytesIO(data)
        stream.seek(HEAD_BYTES)
        if load is None:
            return read(stream, writer, reader)
        # records in a union with several of them come with their names
        return load(read(stream, writer, reader, return_record_name=True, return_record_name_override=True))

    return decode


def parse(schema: SchemaText) -> Any:
    """Parse a schema for fastavro. Raises InvalidSchemaError."""
    fastavro = library("fastavro.schema", "Avro")
    try:
        root = _plain(json.loads(schema.text))
        if schema.uses:
            parsed = fastavro.load_schema("$root", repo=_ReferencedSchemas({"$root": root, **_named(schema.uses)}))
        else:
            parsed = fastavro.parse_schema(root)
        set_defaults(parsed)
    except (ValueError, LookupError, TypeError, RecursionError, fastavro.SchemaParseException) as error:
        text = f"the text is no Avro schema: {type(error).__name__}: {error}"
        raise InvalidSchemaError(Reason.INVALID_SCHEMA, text) from error
    return parsed


def _plain(schema: Any) -> Any:
    """Return `{"type": "string"}` as "string"."""
    if isinstance(schema, dict) and schema.keys() == {"type"} and isinstance(schema["type"], str):
        return schema["type"]
    return schema


def _named(uses: Mapping[str, SchemaText]) -> dict[str, Any]:
    """Return all schemas that are referred to, by the names of references and by their own."""
    found: dict[str, Any] = {}
    for name, used in uses.items():
        found |= _named(used.uses)
        schema = json.loads(used.text)
        found[name] = schema
        if isinstance(schema, dict) and "name" in schema:
            space = schema.get("namespace")
            found[f"{space}.{schema['name']}" if space and "." not in schema["name"] else schema["name"]] = schema
    return found


class _ReferencedSchemas:
    """A repository that gives fastavro the schemas that are referred to."""

    def __init__(self, schemas: Mapping[str, Any]) -> None:
        self._schemas = schemas

    def load(self, name: str) -> Any:
        """Return a schema, which fastavro does not change."""
        try:
            return self._schemas[name]
        except KeyError:
            error: type[Exception] = library("fastavro.repository", "Avro").SchemaRepositoryError
            raise error(f"no reference has the name {name!r}") from None


def _explained(error: Exception) -> str:
    """Name the fields."""
    problems = getattr(error, "errors", None)
    if not problems:
        return str(error) or type(error).__name__
    return "; ".join(
        f"{one.field or 'the value'} is {_cut(repr(one.datum))}, not {_cut(_name(one.schema))}" for one in problems
    )


def _name(schema: Any) -> str:
    if isinstance(schema, dict):
        return str(schema.get("logicalType") or schema.get("name") or schema.get("type"))
    return " or ".join(map(_name, schema)) if isinstance(schema, list) else str(schema)


def _cut(text: str) -> str:
    return text if len(text) <= SHOWN else f"{text[:SHOWN]}…"
