"""The form of a descriptor that is the same for all texts that mean the same. Pure.

Messages keep their order, because Confluent's clients name a message by its index in the file.
"""

from collections.abc import Iterable
from itertools import pairwise
from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto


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
