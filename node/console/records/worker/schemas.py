"""Decodes and encodes with the schemas of a task, as `penstock consume --decode` and `produce --encode` do."""

import json
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from penstock.client.schemas.codec import HEAD_BYTES, MAGIC, Decode, Format, SchemaText, decode_path, id_of
from penstock.client.schemas.json_values import FIRST_TYPE
from penstock.client.schemas.registry import NAMES
from penstock.client.text.encoding import InputEncoder, why_not_encoded
from penstock.client.text.formatters import ShownSchema, as_text
from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.records.worker.spellings import spellings
from penstock.protocol.errors import PenstockError
from penstock.protocol.printable import printable
from penstock.protocol.reasons import Reason

MAX_UNKNOWN = 1_000
"""How many ids without a schema a task reports. Binary data can look like any number of them."""
KEPT_DECODERS = 64
MAX_PROBLEM = 500


class Decoded(NamedTuple):
    """A key or value that names a schema."""

    schema: str
    text: str | None
    """None if it cannot be decoded."""
    problem: str = ""
    value: Any = None
    """What the schema has made of it, unless there is a problem."""


class _Source(NamedTuple):
    """A SchemaText that can be the key of a cache."""

    format: Format
    text: str
    uses: tuple[tuple[str, _Source], ...]

    def schema_text(self) -> SchemaText:
        return SchemaText(self.format, self.text, {name: used.schema_text() for name, used in self.uses})


def has_schema_id(data: bytes) -> bool:
    """Whether a key or value begins as one with a schema does."""
    return len(data) >= HEAD_BYTES and data[0] == MAGIC


class TaskSchemas:
    """The schemas that the node has sent with a task."""

    def __init__(self, schemas: Mapping[int, pb.TaskSchema]) -> None:
        self._schemas = schemas
        self._decoders: dict[int, Decode] = {}
        self.unknown: set[int] = set()
        """The ids that data has named, and that the task has no schema for."""

    def decode(self, data: bytes) -> Decoded | None:
        """Decode a key or value, or return None if it has no schema. Never raises because of the data."""
        if not has_schema_id(data):
            return None
        schema_id = id_of(data)
        if schema_id not in self._schemas:
            if len(self.unknown) < MAX_UNKNOWN:
                self.unknown.add(schema_id)
            return None
        name = self._schemas[schema_id].name or f"schema {schema_id}"
        try:
            value = self._decoder(schema_id)(data)
            return Decoded(name, _text(value), value=value)
        except Exception as error:  # noqa: BLE001  libraries raise anything
            return Decoded(name, None, printable(str(error) or type(error).__name__)[:MAX_PROBLEM])

    def encode(self, task: pb.EncodeTask) -> bytes:
        """Encode a key or value. Raises INVALID_ARGUMENT."""
        try:
            schema = self._source(task.schema_id).schema_text()
            steps = decode_path(task.original)[0] if task.original and schema.format == "protobuf" else FIRST_TYPE
            encoder = InputEncoder(task.schema_id, schema, steps=steps)
        except ValueError as error:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"schema {task.schema_id} cannot be used: {error}") from error
        encode = encoder.of_key if task.is_key else encoder.of_json
        original = self.decode(task.original)
        is_text = original is not None and isinstance(original.value, str)  # it was shown without quotes
        try:
            return encoder.of_json(json.dumps(task.text).encode()) if is_text else encode(task.text.encode())
        except ValueError as error:
            part = "key" if task.is_key else "value"
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the {part} {why_not_encoded(error)}") from error

    def spell(self, task: pb.SpellTask) -> pb.RecordAnswer:
        """List the keys that are shown as a text."""
        answer = pb.RecordAnswer()
        for schema_id in task.schema_ids:
            try:
                found = spellings(task.text, schema_id, self._source(schema_id).schema_text())
            except ValueError:  # a scan counts the keys that it cannot decode
                found = None
            answer.spellings.extend(found or ())
            answer.has_other_spellings |= found is None
        return answer

    def named_by(self, data: bytes) -> int | None:
        """Return the id of the schema that a key or value names, if the task has it."""
        schema_id = id_of(data) if has_schema_id(data) else None
        return schema_id if schema_id is not None and schema_id in self._schemas else None

    def _decoder(self, schema_id: int) -> Decode:
        if schema_id not in self._decoders:
            try:
                self._decoders[schema_id] = _decoder_of(self._source(schema_id))
            except Exception as error:  # noqa: BLE001  each record with this schema gets it, and others go on
                self._decoders[schema_id] = _failing(str(error))
        return self._decoders[schema_id]

    def _source(self, schema_id: int) -> _Source:
        """Raises ValueError if the schema, or one that it uses, is not to be applied."""
        schema = self._schemas.get(schema_id)
        if schema is None or schema.problem:
            raise ValueError(schema.problem if schema else f"schema {schema_id} is deleted")
        uses = tuple((name, self._source(used)) for name, used in sorted(schema.references.items()))
        return _Source(NAMES[schema.type], schema.text, uses)


@lru_cache(KEPT_DECODERS)
def _decoder_of(source: _Source) -> Decode:
    return ShownSchema(defaults=False).decoder(source.schema_text())


def _failing(problem: str) -> Callable[[bytes], Any]:
    def fail(_: bytes) -> Any:
        raise ValueError(problem)

    return fail


def _text(value: Any) -> str:
    data = as_text(value)
    if data is None:
        return "null"
    try:
        return data.decode()
    except UnicodeDecodeError:  # the schema is one of bytes
        return data.hex()
