"""Parses a schema and compares it with others. Pure; runs in the process `checker_process`.

Parsed schemas are cached for the next task, because a registration first has a schema parsed, and then checked for
compatibility.
"""

import struct
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import sha256

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.internal.v1 import schemas_pb2 as pb
from penstock.node.schemas.format import (
    CompatibilityProblem,
    ParsedSchema,
    ReferencedSchema,
    SchemaFormat,
    SchemaParseError,
)
from penstock.node.schemas.formats import NAMES, format_of
from penstock.protocol.compression import compress, decompress
from penstock.protocol.limits import MAX_SCHEMA_BYTES
from penstock.v1.record_pb2 import COMPRESSION_ZSTD
lazy from penstock.node.schemas.protobuf import ProtobufFormat

_LENGTH = struct.Struct(">I")


def fingerprint(schema_type: int, text: str, references: Iterable[metadata.StoredReference]) -> bytes:
    """Return the SHA-256 of type, text and references. Stored data depends on it, so this must never change."""
    digest = sha256(bytes([schema_type]))
    for part in (text, *(part for ref in references for part in (ref.name, ref.subject, str(ref.version)))):
        data = part.encode()
        digest.update(_LENGTH.pack(len(data)) + data)
    return digest.digest()


KEPT_CHARACTERS = 2 * 1024 * 1024
"""The limit on the total length of the texts of all cached parsed schemas."""
MAX_PROBLEMS = 50
"""How many problems are reported for one version, in one direction."""
MAX_MESSAGE = 2_000
"""The maximum length of a message in characters. It can quote parts of a schema."""


class SchemaCheckWorker:
    """The worker that answers tasks. Never raises because of a schema."""

    def __init__(self) -> None:
        self._parsed: OrderedDict[tuple[int, str, tuple[ReferencedSchema, ...]], ParsedSchema] = OrderedDict()
        self._characters = 0
        """The length of all texts in `_parsed`."""

    def answer(self, task: pb.SchemaTask) -> pb.SchemaAnswer:
        """Answer one task."""
        try:
            return self._answer(task)
        except SchemaParseError as error:
            return pb.SchemaAnswer(invalid=(str(error) or "the schema is not valid")[:MAX_MESSAGE])
        except RecursionError:
            return pb.SchemaAnswer(invalid="the schema is nested too deeply")
        except MemoryError:
            self._parsed.clear()
            self._characters = 0
            return pb.SchemaAnswer(invalid="the schema needs too much memory")

    def _answer(self, task: pb.SchemaTask) -> pb.SchemaAnswer:
        format_ = format_of(task.type)
        parsed = self._parse(task.type, task.text, _references(task.used, task.texts))
        answer = pb.SchemaAnswer(schema=_stored(task, parsed), flaw=parsed.flaw[:MAX_MESSAGE])
        if parsed.former is not None:
            answer.former.CopyFrom(_stored(task, parsed.former))
        if task.serialize:
            answer.serialized = _serialized(parsed)
        for index in range(len(task.comparisons)):
            answer.problems.extend(self._compare(format_, parsed, index, task))
            if len(answer.problems) >= MAX_PROBLEMS:
                break
        return answer

    def _compare(
        self, format_: SchemaFormat, parsed: ParsedSchema, index: int, task: pb.SchemaTask
    ) -> Iterator[pb.SchemaProblem]:
        comparison = task.comparisons[index]
        if comparison.type != task.type:
            text = f"the version is {NAMES[comparison.type]}, the new schema {NAMES[task.type]}"
            yield pb.SchemaProblem(comparison=index, rule="schema_type_changed", message=text)
            return
        try:
            text = _text(task.texts[comparison.schema_id])
            old_schema = self._parse(task.type, text, _references(comparison.used, task.texts))
        except SchemaParseError as error:
            text = f"the version cannot be read: {error}"
            yield pb.SchemaProblem(comparison=index, rule="unreadable_version", message=text[:MAX_MESSAGE])
            return
        for forward, is_requested in ((False, comparison.backward), (True, comparison.forward)):
            reader, writer = (old_schema, parsed) if forward else (parsed, old_schema)
            for problem in format_.problems(reader, writer)[:MAX_PROBLEMS] if is_requested else ():
                yield _problem(index, problem, forward=forward)

    def _parse(self, schema_type: int, text: str, references: Sequence[ReferencedSchema]) -> ParsedSchema:
        key = (schema_type, text, tuple(references))
        if key in self._parsed:
            self._parsed.move_to_end(key)
            return self._parsed[key]
        parsed = self._parsed[key] = format_of(schema_type).parse(text, references)
        self._characters += _characters(key)
        while self._characters > KEPT_CHARACTERS:
            self._characters -= _characters(self._parsed.popitem(last=False)[0])
        return parsed


def _serialized(parsed: ParsedSchema) -> str:
    """Return a Protobuf schema as a FileDescriptorProto in base64."""
    return ProtobufFormat().serialized(parsed)


def _stored(task: pb.SchemaTask, parsed: ParsedSchema) -> metadata.StoredSchema:
    text = parsed.normalized if task.normalize else parsed.text
    data = text.encode()
    if len(data) > MAX_SCHEMA_BYTES:
        raise SchemaParseError(f"the schema has {len(data)} bytes, {MAX_SCHEMA_BYTES} are allowed")
    return metadata.StoredSchema(
        type=task.type,
        fingerprint=fingerprint(task.type, text, task.references),
        normalized=fingerprint(task.type, parsed.normalized, task.references),
        text=compress(data, COMPRESSION_ZSTD),
        text_bytes=len(data),
        references=task.references,
    )


def _references(used: Iterable[pb.UsedSchema], texts: Mapping[int, pb.CompressedText]) -> list[ReferencedSchema]:
    return [ReferencedSchema(one.name, _text(texts[one.schema_id])) for one in used]


def _text(stored: pb.CompressedText) -> str:
    return decompress(stored.text, COMPRESSION_ZSTD, stored.text_bytes).decode()


def _problem(index: int, problem: CompatibilityProblem, *, forward: bool) -> pb.SchemaProblem:
    return pb.SchemaProblem(
        comparison=index,
        forward=forward,
        path=problem.path[:MAX_MESSAGE],
        rule=problem.rule,
        message=problem.message[:MAX_MESSAGE],
    )


def _characters(key: tuple[int, str, tuple[ReferencedSchema, ...]]) -> int:
    return len(key[1]) + sum(len(reference.text) for reference in key[2])
