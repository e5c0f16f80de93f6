"""Links a parsed Protobuf schema: resolves the type names and option values that `parsing` has left as text."""

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any, Literal

from google.protobuf import message_factory, text_format
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool

from penstock.node.schemas.protobuf.parsing import (
    ProtoOptionAssignment,
    ProtoParserState,
    UninterpretedProtoOptions,
    UnresolvedTypeName,
)

# ---- names
#
# Finds the elements that names in a file mean: those of the file itself, and of what it imports.
#
# A name is looked for in the innermost scope first, then outwards. As in protoc, the first part of a name with dots
# decides the scope: `a.B` in the package `x` is `x.a.B` if there is an `x.a`, or nothing.

type Kind = Literal["message", "enum", "extension", "service", "package"]

_TYPES = {"message": FieldDescriptorProto.TYPE_MESSAGE, "enum": FieldDescriptorProto.TYPE_ENUM}


def names_of(file: FileDescriptorProto) -> dict[str, Kind]:
    """Return the full names that a file defines, with those of its package's parts."""
    names: dict[str, Kind] = {}
    parts = file.package.split(".") if file.package else []
    names.update((".".join(parts[: end + 1]), "package") for end in range(len(parts)))
    prefix = f"{file.package}." if file.package else ""
    _collect(file, file.message_type, prefix, names)
    names.update((prefix + service.name, "service") for service in file.service)
    return names


def _collect(holder: Any, messages: Iterable[Any], prefix: str, names: dict[str, Kind]) -> None:
    names.update((prefix + enum.name, "enum") for enum in holder.enum_type)
    names.update((prefix + extension.name, "extension") for extension in holder.extension)
    for message in messages:
        names[prefix + message.name] = "message"
        _collect(message, message.nested_type, f"{prefix}{message.name}.", names)


def find(names: Mapping[str, Kind], name: str, scope: str, kinds: Container[str | None]) -> str | None:
    """Resolve a name in a scope to the full name of an element of one of `kinds`. Return None if there is none."""
    if name.startswith("."):
        return name[1:] if names.get(name[1:]) in kinds else None
    first, dot, rest = name.partition(".")
    while True:
        candidate = f"{scope}.{first}" if scope else first
        kind = names.get(candidate)
        if dot and kind is not None and kind != "extension":
            full_name = f"{candidate}.{rest}"
            return full_name if names.get(full_name) in kinds else None
        if not dot and kind in kinds:
            return candidate
        if not scope:
            return None
        scope = scope.rpartition(".")[0]


def resolve(source: ProtoParserState, names: Mapping[str, Kind]) -> None:
    """Replace the names of types with full ones. Raises SchemaParseError."""
    resolved: dict[tuple[str, str], str | None] = {}
    for use in source.types:
        name = getattr(use.holder, use.attribute)
        if (name, use.scope) not in resolved:
            resolved[name, use.scope] = find(names, name, use.scope, _TYPES)
        _replace(source, use, name, resolved[name, use.scope], names)
    for field, mark in source.defaults:
        if field.type != FieldDescriptorProto.TYPE_ENUM:
            raise source.tokens.error("messages have no default value", mark)


def _replace(
    source: ProtoParserState, use: UnresolvedTypeName, name: str, full_name: str | None, names: Mapping[str, Kind]
) -> None:
    if full_name is None:
        raise source.tokens.error(f"`{name}` is not defined here, nor in a file that is imported", use.mark)
    if use.attribute == "type_name":
        use.holder.type = _TYPES[names[full_name]]
    elif names[full_name] != "message":
        raise source.tokens.error(f"`{name}` is no message", use.mark)
    setattr(use.holder, use.attribute, f".{full_name}")


# ---- options
#
# Gives the options of a file their values.
#
# The text of an option is almost Protobuf's text format, so the library parses it: standard options with the classes
# of `descriptor.proto`, others with classes that know the extensions of the file and its imports.


def set_standard(source: ProtoParserState) -> None:
    """Set the options that `descriptor.proto` defines. Raises SchemaParseError."""
    for options in _by_holder(source, custom=False):
        _parse(source, options, options.holder.options, _text(options.assignments))


def set_custom(source: ProtoParserState, names: Mapping[str, Kind], pool: DescriptorPool) -> None:
    """Set the options that are extensions. The pool has the file and its imports. Raises SchemaParseError."""
    for options in _by_holder(source, custom=True):
        full = [_with_full_names(source, options.scope, one, names) for one in options.assignments]
        target = options.holder.options
        message = options_class(pool, target.DESCRIPTOR.full_name)()
        _parse(source, options, message, _text(full), pool)
        target.MergeFromString(message.SerializeToString(deterministic=True))


def options_class(pool: DescriptorPool, name: str) -> Any:
    """Return the class of options that knows the extensions in a pool."""
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


def _by_holder(source: ProtoParserState, *, custom: bool) -> list[UninterpretedProtoOptions]:
    """Group the options by their element, since several statements may set options of the same one."""
    by_element: dict[int, UninterpretedProtoOptions] = {}
    for options in source.options:
        wanted = [one for one in options.assignments if any(part[0] == "(" for part in one.path) == custom]
        if wanted:
            kept = by_element.setdefault(
                id(options.holder), UninterpretedProtoOptions(options.holder, options.scope, [])
            )
            kept.assignments.extend(wanted)
    return list(by_element.values())


def _parse(
    source: ProtoParserState,
    options: UninterpretedProtoOptions,
    message: Any,
    text: str,
    pool: DescriptorPool | None = None,
) -> None:
    message.SetInParent()
    try:
        text_format.Parse(text, message, descriptor_pool=pool)
    except (text_format.ParseError, ValueError) as error:
        names = ", ".join(f"`{'.'.join(one.path)}`" for one in options.assignments)
        reason = str(error).partition(" : ")[2] or str(error)
        raise source.tokens.error(f"option {names}: {reason[:200]}", options.assignments[0].mark) from error


def _with_full_names(
    source: ProtoParserState, scope: str, assignment: ProtoOptionAssignment, names: Mapping[str, Kind]
) -> ProtoOptionAssignment:
    path = []
    for part in assignment.path:
        if part[0] == "(":
            full_name = find(names, part[1:-1], scope, {"extension"})
            if full_name is None:
                raise source.tokens.error(f"the option `{part}` is not defined in an imported file", assignment.mark)
            path.append(f"[{full_name}]")
        else:
            path.append(part)
    return ProtoOptionAssignment(tuple(path), assignment.value, assignment.mark)


def _text(assignments: Sequence[ProtoOptionAssignment]) -> str:
    """Return the assignments in text format. What sets parts of one option is put in one message."""
    groups: dict[str, list[ProtoOptionAssignment]] = {}
    for one in assignments:
        groups.setdefault(one.path[0], []).append(one)
    parts = []
    for name, group in groups.items():
        parts += [f"{name}{one.value}" for one in group if len(one.path) == 1]
        inner = [ProtoOptionAssignment(one.path[1:], one.value, one.mark) for one in group if len(one.path) > 1]
        if inner:
            parts.append(f"{name} {{ {_text(inner)} }}")
    return " ".join(parts)
