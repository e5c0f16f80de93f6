"""What is declared compatible is read: random messages of one schema, parsed with another."""

import pytest
from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message_factory import GetMessageClass
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from penstock.node.schemas.protobuf import ProtobufFormat

pytestmark = pytest.mark.long

FORMAT = ProtobufFormat()
GROUPS = [
    ["int32", "int64", "uint32", "uint64", "bool", "E", "Small"],
    ["sint32", "sint64"],
    ["fixed32", "sfixed32"],
    ["fixed64", "sfixed64"],
    ["string", "bytes", "M", "N"],
    ["float"],
    ["double"],
    ["map<int32, string>", "map<int64, bytes>", "map<bool, string>", "Entry"],
]
PROTO2 = "message M { optional int32 m = 1; repeated string n = 2; } message N { optional int64 m = 1; }"
PROTO3 = "message M { int32 m = 1; repeated string n = 2; } message N { int64 m = 1; }"
ENUMS = "enum E { Z = 0; ONE = 1; TWO = 2; } enum Small { NULL = 0; UN = 1; }"
ENTRIES = {"proto2": "message Entry { optional int64 key = 1; optional bytes value = 2; }"}
ENTRIES["proto3"] = ENTRIES["proto2"].replace("optional ", "")
RANGES = {
    **dict.fromkeys((Field.TYPE_INT32, Field.TYPE_SINT32, Field.TYPE_SFIXED32), (-(2**31), 2**31 - 1)),
    **dict.fromkeys((Field.TYPE_INT64, Field.TYPE_SINT64, Field.TYPE_SFIXED64), (-(2**63), 2**63 - 1)),
    **dict.fromkeys((Field.TYPE_UINT32, Field.TYPE_FIXED32), (0, 2**32 - 1)),
    **dict.fromkeys((Field.TYPE_UINT64, Field.TYPE_FIXED64), (0, 2**64 - 1)),
}


@st.composite
def two_schemas(draw):
    """Two versions of a message. Each number has types of one group in both, as far as chance wants it."""
    syntax = draw(st.sampled_from(["proto2", "proto3"]))
    groups = {number: draw(st.sampled_from(GROUPS)) for number in (1, 2, 3, 4)}
    return [draw(schema(syntax, groups)) for _ in range(2)]


@st.composite
def schema(draw, syntax, groups):
    types = {number: draw(st.sampled_from(group)) for number, group in groups.items() if draw(st.integers(0, 9))}
    labels = {
        "proto2": ["optional ", "optional ", "repeated ", "required "],
        "proto3": ["", "", "optional ", "repeated "],
    }
    lines, oneofs = [], {"x": [], "y": []}
    for number, type_ in types.items():
        oneof = draw(st.sampled_from([None, "x", "x", "y"]))
        if type_.startswith("map"):
            lines.append(f"{type_} f{number} = {number};")
        elif oneof:
            oneofs[oneof].append(f"{type_} f{number} = {number};")
        else:
            lines.append(f"{draw(st.sampled_from(labels[syntax]))}{type_} f{number} = {number};")
    lines += (f"oneof {name} {{ {' '.join(fields)} }}" for name, fields in oneofs.items() if fields)
    others = (PROTO2 if syntax == "proto2" else PROTO3) + ENUMS + ENTRIES[syntax]
    return FORMAT.parse(f'syntax = "{syntax}"; {others} message A {{ {" ".join(lines)} }}', [])


def message_class(parsed):
    return GetMessageClass(parsed.content.linked.message_types_by_name["A"])


def fill(data, message):
    """Sets fields at random, all required ones, and at most one of a oneof."""
    for field in message.DESCRIPTOR.fields:
        if not field.is_required and data.draw(st.booleans()):
            continue
        if is_map(field):
            key, value = field.message_type.fields
            getattr(message, field.name).update(data.draw(st.dictionaries(scalar(key), scalar(value), max_size=2)))
        elif field.message_type:
            many = field.is_repeated
            for _ in range(data.draw(st.integers(1, 2)) if many else 1):
                inner = getattr(message, field.name).add() if many else getattr(message, field.name)
                inner.SetInParent()
                fill(data, inner)
        elif field.is_repeated:
            getattr(message, field.name).extend(data.draw(st.lists(scalar(field), min_size=1, max_size=3)))
        else:
            setattr(message, field.name, data.draw(scalar(field)))


def is_map(field):
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def scalar(field):
    if field.type in RANGES:
        low, high = RANGES[field.type]
        return st.sampled_from([low, high, 0, 1, 2, 5]) | st.integers(low, high)
    if field.type == Field.TYPE_ENUM:
        return st.sampled_from(sorted(field.enum_type.values_by_number))
    if field.type in (Field.TYPE_FLOAT, Field.TYPE_DOUBLE):
        return st.floats(width=32, allow_nan=False)
    return {Field.TYPE_BOOL: st.booleans(), Field.TYPE_STRING: st.text(max_size=3)}.get(
        field.type, st.binary(max_size=3)
    )


def converted(value, writer, reader):
    """Return what the reader must get, as a list: nothing, if a closed enum does not have the value."""
    if writer.type == Field.TYPE_MESSAGE:
        return [value.SerializeToString() if reader.type == Field.TYPE_BYTES else value]
    if isinstance(value, str) and reader.type == Field.TYPE_BYTES:
        return [value.encode()]
    if reader.type == Field.TYPE_BOOL:
        return [bool(value)]
    if reader.type == Field.TYPE_ENUM:
        number = cast(value, (-(2**31), 2**31 - 1))
        return [number] if number in reader.enum_type.values_by_number or not reader.enum_type.is_closed else []
    if reader.type in (Field.TYPE_SINT32, Field.TYPE_SINT64):
        number = value << 1 if value >= 0 else ~(value << 1)
        number &= 2**32 - 1 if reader.type == Field.TYPE_SINT32 else 2**64 - 1
        return [number >> 1 ^ -(number & 1)]
    return [cast(value, RANGES[reader.type])] if reader.type in RANGES else [value]


def cast(value, allowed):
    low, high = allowed
    return (int(value) - low) % (high - low + 1) + low


def check(written, read):
    """Each field of the writer that the reader knows has its value."""
    for field, value in written.ListFields():
        other = read.DESCRIPTOR.fields_by_number.get(field.number)
        if other is None or is_map(field) or is_map(other):
            continue
        values = [new for one in (value if field.is_repeated else [value]) for new in converted(one, field, other)]
        got = getattr(read, other.name)
        if other.type == Field.TYPE_MESSAGE:
            for one, new in zip(values, got, strict=True) if other.is_repeated else [(merged(values), got)]:
                check(one, new)
        elif other.is_repeated:
            assert list(got) == values
        elif values:
            assert got == values[-1]


def merged(messages):
    whole = type(messages[0])()
    for one in messages:
        whole.MergeFrom(one)
    return whole


@settings(max_examples=50, suppress_health_check=[HealthCheck.filter_too_much, HealthCheck.too_slow])
@given(two_schemas(), st.data())
def test_what_is_compatible_is_read(schemas, data):
    reader, writer = schemas
    assume(not FORMAT.problems(reader, writer))
    written = message_class(writer)()
    fill(data, written)
    read = message_class(reader)()
    read.ParseFromString(written.SerializeToString())
    assert read.IsInitialized()
    check(written, read)
    for field, value in written.ListFields():
        other = read.DESCRIPTOR.fields_by_number.get(field.number)
        if is_map(field) and other is not None and is_map(other) and len(value) == 1:
            (key, one), (new_key, new) = *value.items(), *getattr(read, other.name).items()
            wanted = zip((key, one), field.message_type.fields, other.message_type.fields, strict=True)
            assert [new_key, new] == [converted(*each)[0] for each in wanted]
