"""Prints a Protobuf descriptor as .proto text, the form in which the schema registry stores a schema."""

import io
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from typing import Any

from google.protobuf import descriptor_pb2, text_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool

from penstock.node.schemas.format import SchemaParseError
from penstock.node.schemas.protobuf.linking import Kind, find, options_class
from penstock.node.schemas.protobuf.parsing import MAX_NESTING, MAX_NUMBER, SCALARS
from penstock.node.schemas.protobuf.tokens import default_value, escaped, is_identifier, unescaped

# ---- options


class ProtoOptionPrinter:
    """The printer of options. Extensions that the pool does not know are left out, since their names are unknown."""

    def __init__(self, pool: DescriptorPool) -> None:
        self._pool = pool
        self._classes: dict[str, Any] = {}

    def of(self, options: Any) -> list[str]:
        """Return each option as `name = value`."""
        if not options.ByteSize():
            return []
        known = self._class(options)()
        known.MergeFromString(options.SerializeToString())
        return [
            f"{name} = {value}" for field, value in known.ListFields() for name, value in self._values(field, value)
        ]

    def _class(self, options: Any) -> Any:
        """Return the class for these options. Without `descriptor.proto` among the imports there are no extensions."""
        name = options.DESCRIPTOR.full_name
        if name not in self._classes:
            try:
                self._classes[name] = options_class(self._pool, name)
            except KeyError:
                self._classes[name] = type(options)
        return self._classes[name]

    def _values(self, field: FieldDescriptor, value: Any) -> Iterator[tuple[str, str]]:
        if field.name == "uninterpreted_option" and not field.is_extension:
            raise SchemaParseError("The descriptor has options that no compiler has interpreted")
        name = f"({field.full_name})" if field.is_extension else field.name
        if name == "features" and value.ListFields():
            for inner, one in value.ListFields():
                yield from ((f"features.{part}", text) for part, text in self._values(inner, one))
            return
        for one in value if field.is_repeated else [value]:
            yield name, self._value(field, one)

    def _value(self, field: FieldDescriptor, value: Any) -> str:
        out = io.StringIO()
        text_format.PrintFieldValue(field, value, out, as_one_line=True)
        return out.getvalue().strip()


# ---- elements
#
# Writes the elements of a descriptor as .proto text, such that reading it gives the same descriptor.
#
# Raises SchemaParseError for what .proto cannot express. Every name is checked, so a descriptor cannot smuggle in other
# text.

_MAX_INT32 = 2**31 - 1
_SCALARS = {type_: name for name, type_ in SCALARS.items()}
_LABELS = {FieldDescriptorProto.LABEL_REQUIRED: "required ", FieldDescriptorProto.LABEL_REPEATED: "repeated "}


def name(text: str) -> str:
    """Return `text` if it is a valid identifier. Raises SchemaParseError otherwise."""
    if not is_identifier(text):
        raise SchemaParseError(f"`{text[:40]}` is no name")
    return text


def quoted(text: str) -> str:
    """Return a string with its quotes."""
    return '"' + "".join(one if ord(one) >= 127 else escaped(one.encode()) for one in text) + '"'


def bracketed(options: Sequence[str]) -> str:
    """Return the options of a field or value."""
    return f" [{', '.join(options)}]" if options else ""


def block(head: str, lines: Iterable[str]) -> Iterator[str]:
    """Yield a definition with its content in braces."""
    inside = [f"  {line}" for line in lines]
    if inside:
        yield f"{head} {{"
        yield from inside
        yield "}"
    else:
        yield f"{head} {{}}"


@dataclass(frozen=True, slots=True)
class ProtoElementPrinter:
    """The printer of the fields, enums and services of one file."""

    syntax: str
    names: Mapping[str, Kind]
    options: ProtoOptionPrinter

    def type_name(self, full: str, scope: str) -> str:
        """Return the shortest usual form of a type's name that means this type in a scope."""
        target = full.removeprefix(".")
        for part in target.split("."):
            name(part)
        outer = scope
        while outer:
            short = target.removeprefix(f"{outer}.")
            if short != target and find(self.names, short, scope, ("message", "enum")) == target:
                return short
            outer = outer.rpartition(".")[0] if self.names.get(outer) == "message" else ""
        return target if find(self.names, target, scope, ("message", "enum")) == target else f".{target}"

    def reserved(self, element: Any, beyond: int, last: int) -> Iterator[str]:
        """Yield the `reserved` statements. `beyond` is 1 if range ends are exclusive. `last` prints as `max`."""
        ranges = [(numbers.start, numbers.end - beyond) for numbers in element.reserved_range]
        texts = [str(start) if start == end else f"{start} to {'max' if end == last else end}" for start, end in ranges]
        if texts:
            yield f"reserved {', '.join(texts)};"
        if element.reserved_name:
            write = name if self.syntax == "editions" else quoted
            yield f"reserved {', '.join(map(write, element.reserved_name))};"

    def enum(self, enum: Any) -> Iterator[str]:
        """Yield the lines of an enum."""
        lines = [f"option {option};" for option in self.options.of(enum.options)]
        lines += self.reserved(enum, 0, _MAX_INT32)
        lines += (
            f"{name(value.name)} = {value.number}{bracketed(self.options.of(value.options))};" for value in enum.value
        )
        yield from block(f"enum {name(enum.name)}", lines)

    def field(self, field: FieldDescriptorProto, scope: str, entry: DescriptorProto | None = None) -> str:
        """Return a field or extension to the end of its options. `entry` is the message of a map."""
        if entry is not None:
            key, value = entry.field
            head = f"map<{self._type(key, scope)}, {self._type(value, scope)}>"
        else:
            head = self._label(field) + self._type(field, scope)
        return f"{head} {name(field.name)} = {field.number}{bracketed(self._field_options(field))}"

    def group(self, field: FieldDescriptorProto, message: DescriptorProto) -> str:
        """Return the head of a group."""
        options = bracketed(self._field_options(field))
        return f"{self._label(field)}group {name(message.name)} = {field.number}{options}"

    def _label(self, field: FieldDescriptorProto) -> str:
        if field.label in _LABELS:
            return _LABELS[field.label]
        in_oneof = field.HasField("oneof_index") and not field.proto3_optional
        return "optional " if field.proto3_optional or (self.syntax == "proto2" and not in_oneof) else ""

    def _type(self, field: FieldDescriptorProto, scope: str) -> str:
        return _SCALARS.get(field.type) or self.type_name(field.type_name, scope)

    def _field_options(self, field: FieldDescriptorProto) -> list[str]:
        options = []
        if field.HasField("default_value"):
            options.append(f"default = {_default(field)}")
        if field.HasField("json_name"):
            options.append(f"json_name = {quoted(field.json_name)}")
        return options + self.options.of(field.options)

    def service(self, service: Any, scope: str) -> Iterator[str]:
        """Yield the lines of a service."""
        lines = [f"option {option};" for option in self.options.of(service.options)]
        for method in service.method:
            input_text = ("stream " if method.client_streaming else "") + self.type_name(method.input_type, scope)
            output_text = ("stream " if method.server_streaming else "") + self.type_name(method.output_type, scope)
            head = f"rpc {name(method.name)}({input_text}) returns ({output_text})"
            if method.HasField("options"):
                lines += block(head, [f"option {option};" for option in self.options.of(method.options)])
            else:
                lines.append(f"{head};")
        yield from block(f"service {name(service.name)}", lines)


def _default(field: FieldDescriptorProto) -> str:
    value = field.default_value
    if field.type == FieldDescriptorProto.TYPE_STRING:
        return quoted(value)
    try:
        if field.type == FieldDescriptorProto.TYPE_BYTES:
            return f'"{escaped(unescaped(value.encode()))}"'
    except (ValueError, OverflowError) as error:
        raise SchemaParseError(f"The default value of `{field.name}` is not valid") from error
    is_enum = field.type == FieldDescriptorProto.TYPE_ENUM
    if default_value(None if is_enum else field.type, value) is None:
        raise SchemaParseError(f"The default value of `{field.name}` is not valid")
    return value


# ---- messages
#
# Writes messages as .proto text.
#
# A map or group field defines a nested message, which the descriptor lists among the declared ones. Confluent's clients
# name a message by its index in that list, so such a field must be printed at the right place between the messages.

type _Unit = list[FieldDescriptorProto]
"""What one statement defines: a field, a oneof, or extensions of one message."""


def message_lines(elements: ProtoElementPrinter, message: DescriptorProto, scope: str, depth: int = 1) -> Iterator[str]:
    """Yield the lines of a message."""
    yield from block(f"message {name(message.name)}", _body(elements, message, scope, depth))


def _body(elements: ProtoElementPrinter, message: DescriptorProto, scope: str, depth: int) -> Iterator[str]:
    if depth > MAX_NESTING:
        raise SchemaParseError(f"More than {MAX_NESTING} messages in one another")
    yield from (f"option {option};" for option in elements.options.of(message.options))
    yield from elements.reserved(message, 1, MAX_NUMBER)
    for numbers in message.extension_range:
        end = "max" if numbers.end > MAX_NUMBER else str(numbers.end - 1)
        yield f"extensions {numbers.start} to {end}{bracketed(elements.options.of(numbers.options))};"
    yield from ProtoMemberPrinter(
        elements, message, f"{scope}.{message.name}" if scope else message.name, depth
    ).lines()
    for enum in message.enum_type:
        yield from elements.enum(enum)


class ProtoMemberPrinter:
    """The printer of the fields, messages and extensions in a message or file."""

    def __init__(
        self, elements: ProtoElementPrinter, holder: DescriptorProto | FileDescriptorProto, scope: str, depth: int
    ) -> None:
        self._elements = elements
        self._scope = scope
        self._depth = depth
        self._oneofs = holder.oneof_decl if isinstance(holder, DescriptorProto) else ()
        self._messages = holder.nested_type if isinstance(holder, DescriptorProto) else holder.message_type
        self._message_indexes = {message.name: index for index, message in enumerate(self._messages)}
        fields = holder.field if isinstance(holder, DescriptorProto) else ()
        self._units = (self._together(fields), self._together(holder.extension))
        self._owners = self._find_owners()
        self._next = [0, 0]
        """The next unit to print in each list of `_units`. `which` selects the list: 0 for fields, 1 for extensions."""
        self._written = 0
        """The number of nested messages that were printed."""

    def _together(self, fields: Sequence[FieldDescriptorProto]) -> list[_Unit]:
        def key(numbered: tuple[int, FieldDescriptorProto]) -> Hashable:
            index, field = numbered
            if field.extendee:
                return field.extendee if self._own(field) is None else index
            return f"oneof {field.oneof_index}" if _in_visible_oneof(field) else index

        return [[field for _, field in unit] for _, unit in groupby(enumerate(fields), key)]

    def _own(self, field: FieldDescriptorProto) -> int | None:
        """Return the index of the message that belongs to a map or group."""
        prefix = f".{self._scope}." if self._scope else "."
        if field.type not in (field.TYPE_MESSAGE, field.TYPE_GROUP) or not field.type_name.startswith(prefix):
            return None
        index = self._message_indexes.get(field.type_name[len(prefix) :])
        if index is None or (field.type == field.TYPE_MESSAGE and not self._messages[index].options.map_entry):
            return None
        return index

    def _find_owners(self) -> dict[int, tuple[int, int]]:
        """Return which statement defines each map's or group's message: its list, and its index in that list."""
        owners: dict[int, tuple[int, int]] = {}
        for which, units in enumerate(self._units):
            definitions = [
                (message_index, index)
                for index, unit in enumerate(units)
                for message_index in map(self._own, unit)
                if message_index is not None
            ]
            if any(one[0] >= other[0] for one, other in pairwise(definitions)):
                raise SchemaParseError("The messages of maps and groups are not in the order of the fields")
            owners.update((message_index, (which, index)) for message_index, index in definitions)
        return owners

    def lines(self) -> Iterator[str]:
        """Yield all lines: fields first, as far as the order of the messages permits."""
        for which, units in enumerate(self._units):
            yield from self._units_until(which, len(units))
        yield from self._messages_until(len(self._messages))

    def _units_until(self, which: int, end: int) -> Iterator[str]:
        while self._next[which] < end:
            unit = self._units[which][self._next[which]]
            self._next[which] += 1
            message_indexes = [message_index for message_index in map(self._own, unit) if message_index is not None]
            if message_indexes:
                yield from self._messages_until(message_indexes[0])
            yield from self._unit(unit)

    def _messages_until(self, end: int) -> Iterator[str]:
        while self._written < end:
            message_index = self._written
            self._written += 1
            if message_index not in self._owners:
                yield from message_lines(self._elements, self._messages[message_index], self._scope, self._depth + 1)
            else:
                which, index = self._owners[message_index]
                yield from self._units_until(which, index + 1)

    def _unit(self, unit: _Unit) -> Iterator[str]:
        lines = (line for field in unit for line in self._field(field))
        if unit[0].extendee:
            yield from block(f"extend {self._elements.type_name(unit[0].extendee, self._scope)}", lines)
        elif _in_visible_oneof(unit[0]):
            oneof = self._oneofs[unit[0].oneof_index]
            options = [f"option {option};" for option in self._elements.options.of(oneof.options)]
            yield from block(f"oneof {name(oneof.name)}", [*options, *lines])
        else:
            yield from lines

    def _field(self, field: FieldDescriptorProto) -> Iterator[str]:
        message_index = self._own(field)
        message = None if message_index is None else self._messages[message_index]
        if message is not None and field.type == field.TYPE_GROUP:
            head = self._elements.group(field, message)
            yield from block(head, _body(self._elements, message, self._scope, self._depth + 1))
        else:
            yield f"{self._elements.field(field, self._scope, message)};"


def _in_visible_oneof(field: FieldDescriptorProto) -> bool:
    return field.HasField("oneof_index") and not field.proto3_optional


# ---- files


def write(file: FileDescriptorProto, names: Mapping[str, Kind], pool: DescriptorPool) -> str:
    """Return the text of a file. Reading it gives the same descriptor, but for its name.

    `names` has what the file and its imports define, and `pool` has at least the imports.
    Raises SchemaParseError if no text has this descriptor.
    """
    elements = ProtoElementPrinter(file.syntax or "proto2", names, ProtoOptionPrinter(pool))
    parts = [_syntax(file), *_head(file), *(f"option {option};" for option in elements.options.of(file.options))]
    lines = [*parts, *ProtoMemberPrinter(elements, file, file.package, 0).lines()]
    for enum in file.enum_type:
        lines += elements.enum(enum)
    for service in file.service:
        lines += elements.service(service, file.package)
    return "\n".join(lines) + "\n"


def _syntax(file: FileDescriptorProto) -> str:
    if file.syntax == "editions":
        edition = descriptor_pb2.Edition.Name(file.edition) if file.edition in descriptor_pb2.Edition.values() else ""
        return f"edition = {quoted(edition.removeprefix('EDITION_'))};"
    if file.syntax not in ("", "proto2", "proto3"):
        raise SchemaParseError(f"Unknown syntax `{file.syntax[:40]}`")
    return f"syntax = {quoted(file.syntax or 'proto2')};"


def _head(file: FileDescriptorProto) -> Iterator[str]:
    if file.package:
        yield f"package {'.'.join(map(name, file.package.split('.')))};"
    for index, path in enumerate(file.dependency):
        kind = "public " if index in file.public_dependency else "weak " if index in file.weak_dependency else ""
        yield f"import {kind}{quoted(path)};"
