"""Says why data that was written with one Protobuf schema cannot be read with another.

Fields are matched by number, and messages by name, ignoring the package. A change is accepted if the reader parses
whatever the writer can write, and each value is kept or converted as Protobuf's language guide says: numbers as in C.
In addition, a oneof must not lose a field, because its readers could not tell that from an unset oneof.
"""

from collections.abc import Iterator
from itertools import combinations

from google.protobuf.descriptor import Descriptor, FieldDescriptor, FileDescriptor
from google.protobuf.descriptor import FieldDescriptor as Field

from penstock.node.schemas.format import CompatibilityProblem

# ---- field types
#
# Which types of a field can read which others.
#
# Types of one group have the same form on the wire, and their values are converted as in C. bytes read what is
# written as a string or message, but not the other way: not all bytes are text, or a message.

_VARINTS = (Field.TYPE_INT32, Field.TYPE_INT64, Field.TYPE_UINT32, Field.TYPE_UINT64, Field.TYPE_BOOL, Field.TYPE_ENUM)
_GROUPS = {
    **dict.fromkeys(_VARINTS, "varint"),
    **dict.fromkeys((Field.TYPE_SINT32, Field.TYPE_SINT64), "zigzag"),
    **dict.fromkeys((Field.TYPE_FIXED32, Field.TYPE_SFIXED32), "fixed32"),
    **dict.fromkeys((Field.TYPE_FIXED64, Field.TYPE_SFIXED64), "fixed64"),
    Field.TYPE_FLOAT: "float",
    Field.TYPE_DOUBLE: "double",
    Field.TYPE_STRING: "string",
    Field.TYPE_BYTES: "bytes",
    Field.TYPE_MESSAGE: "message",
    Field.TYPE_GROUP: "group",
}
_NAMES = {value: name.removeprefix("TYPE_").lower() for name, value in vars(Field).items() if name.startswith("TYPE_")}


def type_problem(reader: Field, writer: Field) -> str | None:
    """Return the rule that two fields of one number break. None: the reader can read the writer's values."""
    reader_group, writer_group = _GROUPS[reader.type], _GROUPS[writer.type]
    if reader_group != writer_group and not (reader_group == "bytes" and writer_group in ("string", "message")):
        return "field_type_changed"
    if writer.is_repeated and not reader.is_repeated and writer_group not in ("string", "bytes", "message", "group"):
        return "repeated_field_as_single"
    if reader.is_required and _loses_values(reader, writer):
        return "required_enum_value_removed"
    return None


def _loses_values(reader: Field, writer: Field) -> bool:
    """Whether the reader loses values: a closed enum drops the numbers that it does not know."""
    if reader.enum_type is None or not reader.enum_type.is_closed:
        return False
    known = reader.enum_type.values_by_number
    return writer.enum_type is None or any(number not in known for number in writer.enum_type.values_by_number)


def type_name(field: Field) -> str:
    """Return the name of a field's type for error messages."""
    named = field.message_type or field.enum_type
    name = named.full_name if named is not None and field.type != Field.TYPE_GROUP else _NAMES[field.type]
    return f"repeated {name}" if field.is_repeated else name


# ---- the comparison


def compare(reader: FileDescriptor, writer: FileDescriptor) -> list[CompatibilityProblem]:
    """Return all problems, each once."""
    readers = dict(_messages(reader))
    problems = []
    pairs: dict[tuple[str, str], tuple[str, Descriptor, Descriptor]] = {}
    for name, message in _messages(writer):
        if name in readers:
            pairs[readers[name].full_name, message.full_name] = (name, readers[name], message)
        else:
            problems.append(CompatibilityProblem(name, "message_removed", "the reader does not have this message"))
    waiting = list(pairs.values())
    for path, reader_message, writer_message in waiting:
        problems.extend(_compare(path, reader_message, writer_message))
        for pair in _inner(path, reader_message, writer_message):
            key = (pair[1].full_name, pair[2].full_name)
            if key not in pairs:
                pairs[key] = pair
                waiting.append(pair)
    return problems


def _messages(file: FileDescriptor) -> Iterator[tuple[str, Descriptor]]:
    """Yields all messages with their names in the file. Any of them can be a record."""
    waiting = list(file.message_types_by_name.values())
    while waiting:
        message = waiting.pop(0)
        if not message.GetOptions().map_entry:
            yield message.full_name.removeprefix(f"{file.package}."), message
            waiting.extend(message.nested_types)


def _inner(path: str, reader: Descriptor, writer: Descriptor) -> Iterator[tuple[str, Descriptor, Descriptor]]:
    """Yield the pairs of message types that corresponding fields of reader and writer have."""
    for field in writer.fields:
        reader_field = reader.fields_by_number.get(field.number)
        if reader_field is not None and reader_field.message_type is not None and field.message_type is not None:
            yield f"{path}.{reader_field.name}", reader_field.message_type, field.message_type


def _compare(path: str, reader: Descriptor, writer: Descriptor) -> Iterator[CompatibilityProblem]:
    for field in writer.fields:
        reader_field = reader.fields_by_number.get(field.number)
        if reader_field is not None:
            yield from _compare_field(f"{path}.{reader_field.name}", reader_field, field)
        elif _leaves_oneof(field, reader):
            message = f"`{field.name}` is in the writer's oneof, and the reader takes the oneof for empty"
            yield CompatibilityProblem(f"{path}.{field.name}", "oneof_field_removed", message)
    yield from _required(path, reader, writer)
    yield from _joined(path, reader, writer)


def _compare_field(path: str, reader: FieldDescriptor, writer: FieldDescriptor) -> Iterator[CompatibilityProblem]:
    rule = type_problem(reader, writer)
    if rule is not None:
        types = f"`{type_name(reader)}` for the reader, and `{type_name(writer)}` for the writer"
        yield CompatibilityProblem(path, rule, f"field {writer.number} is {types}")


def _leaves_oneof(field: FieldDescriptor, reader: Descriptor) -> bool:
    """Whether the writer's field is in a oneof, another field of which is in a oneof of the reader."""
    siblings = field.containing_oneof.fields if field.containing_oneof is not None else ()
    reader_siblings = (reader.fields_by_number.get(other.number) for other in siblings)
    return any(other is not None and other.containing_oneof is not None for other in reader_siblings)


def _required(path: str, reader: Descriptor, writer: Descriptor) -> Iterator[CompatibilityProblem]:
    for field in reader.fields:
        writer_field = writer.fields_by_number.get(field.number)
        if field.is_required and (writer_field is None or not writer_field.is_required):
            message = f"the reader requires `{field.name}`, and the writer may leave it out"
            yield CompatibilityProblem(f"{path}.{field.name}", "required_field_added", message)


def _joined(path: str, reader: Descriptor, writer: Descriptor) -> Iterator[CompatibilityProblem]:
    """Find fields that the reader has joined in one oneof, of which it keeps only the last one."""
    for oneof in reader.oneofs:
        fields = [field for field in oneof.fields if field.number in writer.fields_by_number]
        for one, other in combinations(fields, 2):
            first, second = (writer.fields_by_number[field.number].containing_oneof for field in (one, other))
            if first is None or first is not second:
                message = f"the writer may set both `{one.name}` and `{other.name}`, and the reader keeps one of them"
                yield CompatibilityProblem(f"{path}.{oneof.name}", "fields_moved_to_oneof", message)
                break
