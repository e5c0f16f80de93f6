"""Parses .proto text into a descriptor, for the schema registry. `linking` then resolves its type names and options.

A `mark` is the index of a token, from which an error gets its line and column.
"""

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from google.protobuf import descriptor_pb2
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    MethodDescriptorProto,
    ServiceDescriptorProto,
)

from penstock.node.schemas.protobuf.tokens import ProtoTokenizer, default_value

# ---- the parser's state
#
# What the readers of .proto text share: the tokens, the file that grows, and what must wait until the text is read.

MAX_NESTING = 32
"""The maximum nesting of messages, and of braces in the value of an option. protoc has the same limit."""


@dataclass(frozen=True, slots=True)
class UnresolvedTypeName:
    """A type as the text names it, to be replaced with its full name."""

    holder: Any
    """The message whose attribute holds the name."""
    attribute: Literal["type_name", "extendee", "input_type", "output_type"]
    scope: str
    mark: int


@dataclass(frozen=True, slots=True)
class ProtoOptionAssignment:
    """One option with its value, as in `option (a).b = 1`."""

    path: tuple[str, ...]
    """The parts of the option's name. Names of extensions are in parentheses."""
    value: str
    """The value in Protobuf's text format, preceded by a colon unless it is a message."""
    mark: int


@dataclass(frozen=True, slots=True)
class UninterpretedProtoOptions:
    """The options of one element, to be set when all extensions are known."""

    holder: Any
    scope: str
    assignments: list[ProtoOptionAssignment]


@dataclass(slots=True)
class ProtoParserState:
    """One text while it is read."""

    tokens: ProtoTokenizer
    file: FileDescriptorProto
    types: list[UnresolvedTypeName] = dataclasses.field(default_factory=list)
    options: list[UninterpretedProtoOptions] = dataclasses.field(default_factory=list)
    defaults: list[tuple[FieldDescriptorProto, int]] = dataclasses.field(default_factory=list)
    """Fields with a default value whose type is known only by its name."""

    @property
    def syntax(self) -> str:
        """One of proto2, proto3 and editions."""
        return self.file.syntax or "proto2"


# ---- options
#
# Reads options from .proto text. What they mean is decided in `linking`.

_CLOSING = {"{": "}", "[": "]", "<": ">"}


def read_option(source: ProtoParserState, holder: Any, scope: str) -> None:
    """Read `option name = value;`."""
    source.tokens.expect("option")
    source.options.append(UninterpretedProtoOptions(holder, scope, [_assignment(source.tokens)]))
    source.tokens.expect(";")


def read_list(tokens: ProtoTokenizer) -> list[ProtoOptionAssignment]:
    """Read `[name = value, ...]`, if it is there."""
    if not tokens.accept("["):
        return []
    assignments = [_assignment(tokens)]
    while tokens.list_of("]"):
        assignments.append(_assignment(tokens))
    tokens.expect("]")
    return assignments


def _assignment(tokens: ProtoTokenizer) -> ProtoOptionAssignment:
    mark = tokens.mark
    path = [_part(tokens)]
    while tokens.accept("."):
        path.append(_part(tokens))
    tokens.expect("=")
    return ProtoOptionAssignment(tuple(path), _value(tokens), mark)


def _part(tokens: ProtoTokenizer) -> str:
    if not tokens.accept("("):
        return tokens.identifier("the name of an option")
    name = tokens.full_name("the name of an option")
    tokens.expect(")")
    return f"({name})"


def _value(tokens: ProtoTokenizer) -> str:
    if tokens.peek == "{":
        return _message(tokens)
    if tokens.peek[:1] in ("'", '"') and tokens.peek:
        texts = [tokens.take()]
        while tokens.peek[:1] in ("'", '"') and tokens.peek:
            texts.append(tokens.take())
        return ": " + " ".join(texts)
    sign = "-" if tokens.accept("-") else ""
    if not _is_word(tokens.peek[:1]) and tokens.peek[:1] != ".":
        raise tokens.error("expected the value of an option")
    return f": {sign}{tokens.take()}"


def _message(tokens: ProtoTokenizer) -> str:
    """Read an option's value in braces. It is rebuilt from tokens, since the text format has other comments."""
    parts: list[str] = []
    open_braces: list[str] = []
    while True:
        token = tokens.peek
        if token in _CLOSING:
            open_braces.append(_CLOSING[token])
            if len(open_braces) > MAX_NESTING:
                raise tokens.error(f"more than {MAX_NESTING} levels in the value of an option")
        elif not token or (token in _CLOSING.values() and token != open_braces.pop()):
            raise tokens.error("the value of this option does not end")
        if parts and _is_word(parts[-1][-1]) and _is_word(token[0]):
            parts.append(" ")
        parts.append(tokens.take())
        if not open_braces:
            return " " + "".join(parts)


def _is_word(character: str) -> bool:
    return character.isalnum() or character in ("_", "'", '"')


# ---- fields

MAX_NUMBER = 536_870_911
"""The highest field number."""
_NUMBERS = range(1, MAX_NUMBER + 1)

SCALARS = {
    name: FieldDescriptorProto.Type.Value(f"TYPE_{name.upper()}")
    for name in (
        *("double", "float", "bool", "string", "bytes"),
        *("int32", "int64", "uint32", "uint64", "sint32", "sint64"),
        *("fixed32", "fixed64", "sfixed32", "sfixed64"),
    )
}
_KEYS = frozenset(SCALARS) - {"double", "float", "bytes"}
_LABELS = {
    "optional": FieldDescriptorProto.LABEL_OPTIONAL,
    "required": FieldDescriptorProto.LABEL_REQUIRED,
    "repeated": FieldDescriptorProto.LABEL_REPEATED,
}


def read_label(source: ProtoParserState, field: FieldDescriptorProto) -> None:
    """Read `optional`, `required` or `repeated`, as the syntax wants it."""
    tokens = source.tokens
    label = _LABELS.get(tokens.peek)
    if label is None:
        if source.syntax == "proto2":
            raise tokens.error("expected `required`, `optional` or `repeated`")
        field.label = FieldDescriptorProto.LABEL_OPTIONAL
        return
    if source.syntax == "proto3" and label == FieldDescriptorProto.LABEL_REQUIRED:
        raise tokens.error("proto3 has no required fields")
    if source.syntax == "editions" and label != FieldDescriptorProto.LABEL_REPEATED:
        raise tokens.error("editions have `features.field_presence` instead of this label")
    field.label = label
    if source.syntax == "proto3" and tokens.peek == "optional":
        field.proto3_optional = True
    tokens.take()


def read_type(source: ProtoParserState, field: FieldDescriptorProto, scope: str) -> None:
    """Read the type. Names are resolved later."""
    mark = source.tokens.mark
    scalar = SCALARS.get(source.tokens.peek)
    if scalar is not None:
        source.tokens.take()
        field.type = scalar
        return
    field.type_name = source.tokens.full_name("a type")
    source.types.append(UnresolvedTypeName(field, "type_name", scope, mark))


def read_rest(source: ProtoParserState, field: FieldDescriptorProto, scope: str) -> None:
    """Read what follows the type: name, number and options, to the semicolon."""
    field.name = source.tokens.identifier("the name of a field")
    read_number(source, field)
    read_options(source, field, scope)
    source.tokens.expect(";")


def read_number(source: ProtoParserState, field: FieldDescriptorProto) -> None:
    """Read `= 1`."""
    source.tokens.expect("=")
    field.number = source.tokens.integer("the number of a field", _NUMBERS)


def read_options(source: ProtoParserState, field: FieldDescriptorProto, scope: str) -> list[ProtoOptionAssignment]:
    """Read the options in brackets. `default` and `json_name` are not options of the descriptor."""
    if source.tokens.peek != "[":
        return []
    options: list[ProtoOptionAssignment] = []
    for assignment in read_list(source.tokens):
        if assignment.path == ("default",):
            _set_default(source, field, assignment)
        elif assignment.path == ("json_name",):
            _set_json_name(source, field, assignment)
        else:
            options.append(assignment)
    if options:
        source.options.append(UninterpretedProtoOptions(field, scope, options))
    return options


def _set_default(source: ProtoParserState, field: FieldDescriptorProto, assignment: ProtoOptionAssignment) -> None:
    if (
        source.syntax == "proto3"
        or field.label == FieldDescriptorProto.LABEL_REPEATED
        or field.HasField("default_value")
    ):
        raise source.tokens.error("this field cannot have a default value, or has one already", assignment.mark)
    value = default_value(field.type if field.HasField("type") else None, assignment.value.removeprefix(": "))
    if value is None:
        raise source.tokens.error("this is no default value for the field's type", assignment.mark)
    field.default_value = value
    if not field.HasField("type"):
        source.defaults.append((field, assignment.mark))


def _set_json_name(source: ProtoParserState, field: FieldDescriptorProto, assignment: ProtoOptionAssignment) -> None:
    value = default_value(SCALARS["string"], assignment.value.removeprefix(": "))
    if value is None or field.HasField("json_name") or field.HasField("extendee"):
        raise source.tokens.error("`json_name` must be one string, for a field of a message", assignment.mark)
    field.json_name = value


def read_map(source: ProtoParserState, message: DescriptorProto, scope: str) -> None:
    """Read `map<key, value> name = 1;`: a repeated field of a nested message that has key and value."""
    tokens = source.tokens
    tokens.expect("map")
    tokens.expect("<")
    if tokens.peek not in _KEYS:
        raise tokens.error("a map has keys of a whole number's type, bool or string")
    entry = message.nested_type.add()
    optional = FieldDescriptorProto.LABEL_OPTIONAL
    key = entry.field.add(name="key", number=1, label=optional, type=SCALARS[tokens.take()])
    tokens.expect(",")
    value = entry.field.add(name="value", number=2, label=optional)
    read_type(source, value, scope)
    tokens.expect(">")
    entry.options.map_entry = True
    field = message.field.add(label=FieldDescriptorProto.LABEL_REPEATED, type=FieldDescriptorProto.TYPE_MESSAGE)
    field.name = tokens.identifier("the name of a field")
    entry.name = entry_name(field.name)
    field.type_name = f".{scope}.{entry.name}"
    read_number(source, field)
    _share_features(source, (key, value), scope, read_options(source, field, scope))
    tokens.expect(";")


def entry_name(field: str) -> str:
    """Return the name of the nested message of a map."""
    return "".join(part[:1].upper() + part[1:] for part in field.split("_")) + "Entry"


def _share_features(
    source: ProtoParserState, fields: tuple[Any, ...], scope: str, options: list[ProtoOptionAssignment]
) -> None:
    """Features of a map are also those of its keys and values."""
    features = [option for option in options if option.path[0] == "features"]
    if features:
        source.options.extend(UninterpretedProtoOptions(field, scope, features) for field in fields)


# ---- messages, enums, extensions and services

_INT32 = range(-(2**31), 2**31)


def read_message(source: ProtoParserState, message: DescriptorProto, scope: str, depth: int = 1) -> None:
    """Read `message Name { ... }`."""
    source.tokens.expect("message")
    message.name = source.tokens.identifier("the name of a message")
    _read_body(source, message, _inside(scope, message.name), depth)


def _inside(scope: str, name: str) -> str:
    return f"{scope}.{name}" if scope else name


def _read_body(source: ProtoParserState, message: DescriptorProto, scope: str, depth: int) -> None:
    if depth > MAX_NESTING:
        raise source.tokens.error(f"more than {MAX_NESTING} messages in one another")
    tokens = source.tokens
    tokens.expect("{")
    while not tokens.accept("}"):
        _read_member(source, message, scope, depth)
    _add_hidden_oneofs(message)


def _read_member(source: ProtoParserState, message: DescriptorProto, scope: str, depth: int) -> None:
    tokens = source.tokens
    match tokens.peek:
        case ";":
            tokens.take()
        case "message":
            read_message(source, message.nested_type.add(), scope, depth + 1)
        case "enum":
            read_enum(source, message.enum_type.add(), scope)
        case "extend":
            read_extend(source, message.extension, message.nested_type, scope, depth)
        case "option":
            read_option(source, message, scope.rpartition(".")[0])
        case "oneof":
            _read_oneof(source, message, scope, depth)
        case "reserved":
            _read_reserved(source, message)
        case "extensions":
            _read_extensions(source, message, scope)
        case "map" if tokens.after == "<":
            read_map(source, message, scope)
        case _:
            field = message.field.add()
            read_label(source, field)
            _read_field(source, field, message.nested_type, scope, depth)


def _read_field(source: ProtoParserState, field: FieldDescriptorProto, messages: Any, scope: str, depth: int) -> None:
    """Read the part of a field after its label. A group adds its message to `messages`."""
    if source.tokens.peek == "group" and source.syntax == "proto2":
        _read_group(source, field, messages, scope, depth)
        return
    if source.tokens.peek == "map" and source.tokens.after == "<":
        raise source.tokens.error("a map has no label, and is a field of a message")
    read_type(source, field, scope)
    read_rest(source, field, scope)


def _read_group(source: ProtoParserState, field: FieldDescriptorProto, messages: Any, scope: str, depth: int) -> None:
    source.tokens.expect("group")
    mark = source.tokens.mark
    name = source.tokens.identifier("the name of a group")
    if not name[0].isupper():
        raise source.tokens.error("the name of a group begins with a capital letter", mark)
    field.name = name.lower()
    field.type = FieldDescriptorProto.TYPE_GROUP
    field.type_name = f".{_inside(scope, name)}"
    read_number(source, field)
    read_options(source, field, scope)
    _read_body(source, messages.add(name=name), _inside(scope, name), depth + 1)


def _read_oneof(source: ProtoParserState, message: DescriptorProto, scope: str, depth: int) -> None:
    tokens = source.tokens
    tokens.expect("oneof")
    index = len(message.oneof_decl)
    oneof = message.oneof_decl.add(name=tokens.identifier("the name of a oneof"))
    tokens.expect("{")
    fields_before = len(message.field)
    while not tokens.accept("}"):
        if tokens.peek == "option":
            read_option(source, oneof, scope)
        elif not tokens.accept(";"):
            if tokens.peek in ("optional", "required", "repeated"):
                raise tokens.error("fields of a oneof have no label")
            field = message.field.add(label=FieldDescriptorProto.LABEL_OPTIONAL, oneof_index=index)
            _read_field(source, field, message.nested_type, scope, depth)
    if len(message.field) == fields_before:
        raise tokens.error(f"the oneof `{oneof.name}` has no field")


def _add_hidden_oneofs(message: DescriptorProto) -> None:
    """Add the synthetic oneof that each optional field of proto3 has for itself."""
    optional = [field for field in message.field if field.proto3_optional]
    if not optional:
        return
    taken = {field.name for field in message.field} | {oneof.name for oneof in message.oneof_decl}
    for field in optional:
        name = f"_{field.name}"
        while name in taken:
            name = f"X{name}"
        taken.add(name)
        field.oneof_index = len(message.oneof_decl)
        message.oneof_decl.add(name=name)


def _read_ranges(source: ProtoParserState, allowed: range, add: Callable[[int, int], Any]) -> None:
    """Reads `1, 3 to 5, 9 to max`. Both ends are inclusive."""
    tokens = source.tokens
    while True:
        start = end = tokens.integer("a number", allowed)
        if tokens.accept("to"):
            end = allowed.stop - 1 if tokens.accept("max") else tokens.integer("a number", allowed)
        if end < start:
            raise tokens.error("the range ends before it begins")
        add(start, end)
        if not tokens.list_of(";["):
            return


def _read_names(source: ProtoParserState, names: Any) -> None:
    tokens = source.tokens
    while True:
        names.append(tokens.identifier("a name") if source.syntax == "editions" else tokens.text("a name in quotes"))
        if not tokens.list_of(";"):
            return


def _read_reserved(source: ProtoParserState, element: Any, allowed: range = range(1, MAX_NUMBER + 1)) -> None:
    tokens = source.tokens
    tokens.expect("reserved")
    if tokens.peek[:1].isdigit() or tokens.peek == "-":
        beyond = 0 if allowed is _INT32 else 1  # the end of a message's range is exclusive
        _read_ranges(source, allowed, lambda start, end: element.reserved_range.add(start=start, end=end + beyond))
    else:
        _read_names(source, element.reserved_name)
    tokens.expect(";")


def _read_extensions(source: ProtoParserState, message: DescriptorProto, scope: str) -> None:
    source.tokens.expect("extensions")
    if source.syntax == "proto3":
        raise source.tokens.error("messages of proto3 have no extensions")
    ranges: list[Any] = []
    allowed = range(1, MAX_NUMBER + 1)
    _read_ranges(
        source, allowed, lambda start, end: ranges.append(message.extension_range.add(start=start, end=end + 1))
    )
    options = read_list(source.tokens)
    if options:
        source.options.extend(UninterpretedProtoOptions(extension_range, scope, options) for extension_range in ranges)
    source.tokens.expect(";")


def read_extend(source: ProtoParserState, extensions: Any, messages: Any, scope: str, depth: int = 0) -> None:
    """Read `extend Name { ... }`."""
    tokens = source.tokens
    tokens.expect("extend")
    mark = tokens.mark
    extended = tokens.full_name("the name of a message")
    tokens.expect("{")
    if tokens.peek == "}":
        raise tokens.error("no field extends the message")
    while not tokens.accept("}"):
        field = extensions.add(extendee=extended)
        source.types.append(UnresolvedTypeName(field, "extendee", scope, mark))
        read_label(source, field)
        _read_field(source, field, messages, scope, depth)


def read_enum(source: ProtoParserState, enum: EnumDescriptorProto, scope: str) -> None:
    """Read `enum Name { ... }`."""
    tokens = source.tokens
    tokens.expect("enum")
    enum.name = tokens.identifier("the name of an enum")
    tokens.expect("{")
    while not tokens.accept("}"):
        if tokens.peek == "option":
            read_option(source, enum, scope)
        elif tokens.peek == "reserved" and tokens.after != "=":
            _read_reserved(source, enum, _INT32)
        elif not tokens.accept(";"):
            value = enum.value.add(name=tokens.identifier("the name of a value"))
            tokens.expect("=")
            value.number = tokens.integer("the number of a value", _INT32)
            options = read_list(tokens)
            if options:
                source.options.append(UninterpretedProtoOptions(value, scope, options))
            tokens.expect(";")


def read_service(source: ProtoParserState, service: ServiceDescriptorProto, scope: str) -> None:
    """Read `service Name { ... }`."""
    tokens = source.tokens
    tokens.expect("service")
    service.name = tokens.identifier("the name of a service")
    inside = _inside(scope, service.name)
    tokens.expect("{")
    while not tokens.accept("}"):
        if tokens.peek == "option":
            read_option(source, service, scope)
        elif not tokens.accept(";"):
            _read_method(source, service.method.add(), inside)


def _read_method(source: ProtoParserState, method: MethodDescriptorProto, scope: str) -> None:
    tokens = source.tokens
    tokens.expect("rpc")
    method.name = tokens.identifier("the name of a method")
    if _read_message_name(source, method, "input_type", scope):
        method.client_streaming = True
    tokens.expect("returns")
    if _read_message_name(source, method, "output_type", scope):
        method.server_streaming = True
    if tokens.accept(";"):
        return
    tokens.expect("{")
    method.options.SetInParent()
    while not tokens.accept("}"):
        if not tokens.accept(";"):
            read_option(source, method, scope)


def _read_message_name(source: ProtoParserState, method: MethodDescriptorProto, attribute: Any, scope: str) -> bool:
    """Read a method's `(Name)` or `(stream Name)`. Return whether it is a stream."""
    tokens = source.tokens
    tokens.expect("(")
    stream = tokens.peek == "stream" and tokens.after not in (")", ".")
    if stream:
        tokens.take()
    source.types.append(UnresolvedTypeName(method, attribute, scope, tokens.mark))
    setattr(method, attribute, tokens.full_name("the name of a message"))
    tokens.expect(")")
    return stream


# ---- files

_EDITIONS = frozenset(descriptor_pb2.Edition.keys())


def read(text: str, name: str) -> ProtoParserState:
    """Read a whole file. Raises SchemaParseError."""
    source = ProtoParserState(ProtoTokenizer(text.removeprefix("\ufeff")), FileDescriptorProto(name=name))
    _read_syntax(source)
    while source.tokens.peek:
        _read_statement(source)
    return source


def _read_syntax(source: ProtoParserState) -> None:
    """The syntax must be the first statement. Without one it is proto2."""
    tokens = source.tokens
    mark = tokens.mark
    if tokens.peek not in ("syntax", "edition"):
        return
    what = tokens.take()
    tokens.expect("=")
    value = tokens.text(f"the {what}")
    tokens.expect(";")
    if what == "edition":
        if not value.isdecimal() or f"EDITION_{value}" not in _EDITIONS:
            raise tokens.error(f"unknown edition `{value[:40]}`", mark)
        source.file.syntax = "editions"
        source.file.edition = descriptor_pb2.Edition.Value(f"EDITION_{value}")
    elif value == "proto3":
        source.file.syntax = value
    elif value != "proto2":
        raise tokens.error(f"unknown syntax `{value[:40]}`: it must be proto2 or proto3", mark)


def _read_statement(source: ProtoParserState) -> None:
    tokens, file = source.tokens, source.file
    match tokens.peek:
        case ";":
            tokens.take()
        case "import":
            _read_import(source)
        case "package":
            _read_package(source)
        case "option":
            read_option(source, file, file.package)
        case "message":
            read_message(source, file.message_type.add(), file.package)
        case "enum":
            read_enum(source, file.enum_type.add(), file.package)
        case "service":
            read_service(source, file.service.add(), file.package)
        case "extend":
            read_extend(source, file.extension, file.message_type, file.package)
        case _:
            raise tokens.error(f"expected a definition, found `{tokens.peek[:40]}`")


def _read_import(source: ProtoParserState) -> None:
    tokens = source.tokens
    tokens.expect("import")
    kind = tokens.peek
    if kind in ("public", "weak"):
        tokens.take()
    mark = tokens.mark
    path = tokens.text("the path of an import")
    tokens.expect(";")
    if path in source.file.dependency:
        raise tokens.error(f"`{path}` is imported twice", mark)
    if kind == "public":
        source.file.public_dependency.append(len(source.file.dependency))
    elif kind == "weak":
        source.file.weak_dependency.append(len(source.file.dependency))
    source.file.dependency.append(path)


def _read_package(source: ProtoParserState) -> None:
    tokens = source.tokens
    if source.file.package or source.file.message_type or source.file.enum_type or source.file.service:
        raise tokens.error("a file has one package, before its definitions")
    tokens.expect("package")
    source.file.package = tokens.full_name("the name of a package").removeprefix(".")
    tokens.expect(";")
