"""The registry's `SchemaFormat` for Protobuf. Pure.

Clients register .proto text, or a descriptor in base64 as Confluent's client for Python does. The registry keeps text,
and returns either.
"""

import base64
import binascii
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.message import DecodeError

from penstock.node.schemas.format import CompatibilityProblem, ParsedSchema, ReferencedSchema, SchemaParseError
from penstock.node.schemas.json_text import check_size
from penstock.node.schemas.protobuf.compatibility import compare
from penstock.node.schemas.protobuf.compiler import ProtoCompiler

# ---- the normal form
#
# The form of a descriptor that is the same for all texts that mean the same.
#
# Messages keep their order, because Confluent's clients name a message by its index in the file.


def normal_form(file: FileDescriptorProto) -> FileDescriptorProto:
    """Return the file with imports, fields and reserved numbers in order, and no JSON name that is the default."""
    normal = FileDescriptorProto()
    normal.CopyFrom(file)
    _sort_imports(normal)
    drop_default_json_names(normal)
    for message in normal.message_type:
        _sort_message(message)
    for enum in normal.enum_type:
        _sort_reserved(enum)
    return normal


def _sort_imports(file: FileDescriptorProto) -> None:
    public = {file.dependency[index] for index in file.public_dependency}
    weak = {file.dependency[index] for index in file.weak_dependency}
    paths = sorted(file.dependency)
    file.dependency[:] = paths
    file.public_dependency[:] = [index for index, path in enumerate(paths) if path in public]
    file.weak_dependency[:] = [index for index, path in enumerate(paths) if path in weak]


def _sort_reserved(element: Any) -> None:
    element.reserved_range.sort(key=lambda one: one.start)
    element.reserved_name.sort()


def _sort_message(message: DescriptorProto) -> None:
    _sort_reserved(message)
    message.extension_range.sort(key=lambda one: one.start)
    _sort_fields(message)
    for nested in message.nested_type:
        _sort_message(nested)
    for enum in message.enum_type:
        _sort_reserved(enum)


def _sort_fields(message: DescriptorProto) -> None:
    """Sorts by number; the fields of a oneof stay together, at its lowest one.

    Fields are not sorted where that would move the messages of maps and groups: a text has these in the order of their
    fields.
    """
    lowest: dict[int, int] = {}
    for field in message.field:
        if field.HasField("oneof_index"):
            lowest[field.oneof_index] = min(field.number, lowest.get(field.oneof_index, field.number))

    def order(field: FieldDescriptorProto) -> tuple[int, int]:
        return lowest[field.oneof_index] if field.HasField("oneof_index") else field.number, field.number

    nested_indexes = {
        nested.name: index for index, nested in enumerate(message.nested_type) if nested.options.map_entry
    }
    nested_indexes |= {
        field.type_name.rpartition(".")[2]: -1 for field in message.field if field.type == field.TYPE_GROUP
    }
    names = (field.type_name.rpartition(".")[2] for field in sorted(message.field, key=order))
    indexes = [nested_indexes[name] for name in names if name in nested_indexes]
    if all(one < other for one, other in pairwise(indexes)):
        message.field.sort(key=order)


def drop_default_json_names(file: FileDescriptorProto) -> None:
    """Remove the JSON names that equal the default. Some compilers write one for every field."""
    _drop(file.extension)
    for message in file.message_type:
        _drop_in(message)


def _drop_in(message: DescriptorProto) -> None:
    _drop(message.field)
    _drop(message.extension)
    for nested in message.nested_type:
        _drop_in(nested)


def _drop(fields: Iterable[FieldDescriptorProto]) -> None:
    for field in fields:
        if field.HasField("json_name") and (field.extendee or field.json_name == _json_name(field.name)):
            field.ClearField("json_name")


def _json_name(name: str) -> str:
    """Return a field's default JSON name: `order_id` becomes `orderId`."""
    first, *others = name.split("_")
    return first + "".join(other[:1].upper() + other[1:] for other in others)


# ---- the format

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
