"""The registry's `SchemaFormat` for Protobuf. Pure.

Clients register .proto text, or a descriptor in base64 as Confluent's client for Python does. The registry keeps text,
and returns either.
"""

import base64
import binascii
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError

from penstock.node.schemas.format import CompatibilityProblem, ParsedSchema, ReferencedSchema, SchemaParseError
from penstock.node.schemas.json_text import check_size
from penstock.node.schemas.protobuf.compatibility import compare
from penstock.node.schemas.protobuf.compiler import ProtoCompiler
from penstock.node.schemas.protobuf.normal_form import drop_default_json_names, normal_form

_BASE64 = re.compile(r"[A-Za-z0-9+/\s]+={0,2}\s*", re.ASCII)
_NAME = "default"
"""The name of the schema's own file, which has no path. Confluent's clients use this name, too."""


@dataclass(frozen=True, slots=True)
class CompiledProtobufSchema:
    """A compiled schema."""

    file: FileDescriptorProto
    linked: FileDescriptor


class ProtobufFormat:
    """The `SchemaFormat` of Protobuf."""

    def parse(self, text: str, references: Sequence[ReferencedSchema]) -> ParsedSchema:
        """Parse .proto text, or a FileDescriptorProto in base64. A reference's name is the path of an import.

        The schema's text is written anew, so that a file and the descriptor made from it are the same schema. It has no
        comments.
        """
        check_size([text, *(reference.text for reference in references)])
        compiler = ProtoCompiler(references)
        if not _BASE64.fullmatch(text):
            return _parsed(compiler, text)
        # The options that the file itself defines can be printed only once it is compiled.
        file = _decode(text)
        # So the first print lacks them, and the second one, after compiling, has them.
        partial_text = compiler.print(file)
        partial_schema = _parsed(compiler, partial_text)
        try:
            full_text = compiler.print(file)
            check_size([full_text, *(reference.text for reference in references)])
            return (
                partial_schema
                if full_text == partial_text
                else replace(_parsed(ProtoCompiler(references), full_text), former=partial_schema)
            )
        except SchemaParseError:  # no text may hold these options, and producers do not need them
            return partial_schema

    def problems(self, reader: ParsedSchema, writer: ParsedSchema) -> Sequence[CompatibilityProblem]:
        """Return why a reader cannot read what a writer wrote, or would lose parts of it."""
        return compare(_content(reader).linked, _content(writer).linked)

    def serialized(self, schema: ParsedSchema) -> str:
        """Return the schema as a FileDescriptorProto in base64, for readers that cannot parse .proto text."""
        return base64.b64encode(_content(schema).file.SerializeToString(deterministic=True)).decode()


def _content(schema: ParsedSchema) -> CompiledProtobufSchema:
    if not isinstance(schema.content, CompiledProtobufSchema):
        raise TypeError("This schema was not parsed as Protobuf")
    return schema.content


def _parsed(compiler: ProtoCompiler, source: str) -> ParsedSchema:
    compiled = compiler.compile(source, _NAME)
    file = compiled.file
    drop_default_json_names(file)
    if not (file.message_type or file.enum_type or file.extension or file.service or file.dependency):
        raise SchemaParseError("The schema defines nothing")
    text, normal = compiler.print(file), normal_form(file)
    normalized = text if normal == file else compiler.print(normal)
    return ParsedSchema(text, normalized, CompiledProtobufSchema(file, compiler.linked(compiled)))


def _decode(text: str) -> FileDescriptorProto:
    try:
        file = FileDescriptorProto.FromString(base64.b64decode(text))
    except (binascii.Error, DecodeError) as error:
        raise SchemaParseError("This is neither .proto text nor a descriptor in base64") from error
    file.name = _NAME
    drop_default_json_names(file)  # `protoc -o` gives extensions a JSON name too, which .proto text forbids
    return file
