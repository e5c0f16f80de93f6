"""The `.proto` files: recorded as descriptors, and what of a record is missing today.

A program keeps the stubs that it was built with. What they say of services, messages and fields has to stay true.
"""

from collections.abc import Iterable, Iterator
from importlib import import_module
from typing import Any

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import Default, DescriptorPool

from tests.released.python_api import modules_below

PACKAGES = ("penstock.v1", "penstock.internal")
"""The nodes' own messages count too: nodes of two versions work together while a cluster is updated."""
OF_THE_CONSOLE = ("penstock/internal/v1/console.proto", "penstock/internal/v1/console_records.proto")
"""These pass only between a node and the page that it serves, so both sides always have one version."""


def record_messages() -> FileDescriptorSet:
    """Record all files; each comes after those that it imports."""
    names = [name for package in PACKAGES for name in modules_below(package) if name.endswith("_pb2")]
    files: dict[str, FileDescriptor] = {}
    for name in names:
        _add(import_module(name).DESCRIPTOR, files)
    found = FileDescriptorSet()
    for file in files.values():
        file.CopyToProto(found.file.add())
    return found


def pool_of(recorded: FileDescriptorSet) -> DescriptorPool:
    """Give the recorded messages a place of their own, beside today's."""
    pool = DescriptorPool()
    for file in recorded.file:
        pool.Add(file)
    return pool


def missing_messages(recorded: FileDescriptorSet) -> list[str]:
    """Say which messages, fields, values and calls are gone or have another meaning."""
    for package in PACKAGES:
        for name in modules_below(package):
            import_module(name)
    facts = set(_facts(recorded.file, Default()))
    return sorted(set(_facts(recorded.file, pool_of(recorded))) - facts)


def _add(file: Any, files: dict[str, FileDescriptor]) -> None:
    if file.name not in files:
        for each in file.dependencies:
            _add(each, files)
        files[file.name] = file


def _facts(files: Iterable[Any], pool: Any) -> Iterator[str]:
    """Say in lines what `pool` has of the names in `files`."""
    for file in files:
        if not file.name.startswith("penstock/") or file.name in OF_THE_CONSOLE:
            continue
        for message in file.message_type:
            yield from _message(_found(pool.FindMessageTypeByName, f"{file.package}.{message.name}"))
        for enum in file.enum_type:
            yield from _enum(_found(pool.FindEnumTypeByName, f"{file.package}.{enum.name}"))
        for service in file.service:
            yield from _service(_found(pool.FindServiceByName, f"{file.package}.{service.name}"))


def _found(find: Any, name: str) -> Any:
    try:
        return find(name)
    except KeyError:
        return None


def _message(message: Any) -> Iterator[str]:
    if message is None:
        return
    yield f"message {message.full_name}"
    for field in message.fields:
        kind = (field.message_type or field.enum_type or field).full_name if field.type in {11, 14} else field.type
        oneof = field.containing_oneof.name if field.containing_oneof else None
        shape = f"repeated {field.is_repeated}, oneof {oneof}, presence {field.has_presence}"
        yield f"field {field.full_name} = {field.number}: type {kind}, {shape}"
    for nested in message.nested_types:
        yield from _message(nested)
    for enum in message.enum_types:
        yield from _enum(enum)


def _enum(enum: Any) -> Iterator[str]:
    if enum is not None:
        yield from (f"value {enum.full_name}.{value.name} = {value.number}" for value in enum.values)


def _service(service: Any) -> Iterator[str]:
    for method in service.methods if service else ():
        takes = f"takes {method.input_type.full_name}, streamed {method.client_streaming}"
        answers = f"answers {method.output_type.full_name}, streamed {method.server_streaming}"
        yield f"call {method.full_name}: {takes}, {answers}"
