"""Changes of a message, and whether old and new versions read each other."""

import pytest

from penstock.node.schemas.protobuf import ProtobufFormat

pytestmark = pytest.mark.long

OLD_AND_NEW = {
    # what changed: old, new, what keeps the new one from reading the old (BACKWARD), and the old one the new (FORWARD)
    "nothing": ("int32 a = 1;", "int32 a = 1;", None, None),
    "field added": ("int32 a = 1;", "int32 a = 1; string b = 2;", None, None),
    "field removed": ("int32 a = 1; string b = 2;", "int32 a = 1;", None, None),
    "field renamed": ("int32 a = 1;", "int32 b = 1;", None, None),
    "number changed": ("int32 a = 1;", "int32 a = 2;", None, None),
    "number given to another type": ("string a = 1;", "int32 b = 1;", "field_type_changed", "field_type_changed"),
    "longer integer": ("int32 a = 1;", "int64 a = 1;", None, None),
    "integer to bool": ("uint32 a = 1;", "bool a = 1;", None, None),
    "integer to enum": ("int32 a = 1;", "E a = 1;", None, None),
    "integer to zigzag": ("int32 a = 1;", "sint32 a = 1;", "field_type_changed", "field_type_changed"),
    "zigzag": ("sint32 a = 1;", "sint64 a = 1;", None, None),
    "sign of a fixed integer": ("fixed32 a = 1;", "sfixed32 a = 1;", None, None),
    "length of a fixed integer": ("fixed32 a = 1;", "fixed64 a = 1;", "field_type_changed", "field_type_changed"),
    "fixed integer to float": ("fixed32 a = 1;", "float a = 1;", "field_type_changed", "field_type_changed"),
    "float to double": ("float a = 1;", "double a = 1;", "field_type_changed", "field_type_changed"),
    "string to bytes": ("string a = 1;", "bytes a = 1;", None, "field_type_changed"),
    "message to bytes": ("M a = 1;", "bytes a = 1;", None, "field_type_changed"),
    "string to message": ("string a = 1;", "M a = 1;", "field_type_changed", "field_type_changed"),
    "string to repeated": ("string a = 1;", "repeated string a = 1;", None, None),
    "message to repeated": ("M a = 1;", "repeated M a = 1;", None, None),
    "number to repeated": ("int32 a = 1;", "repeated int32 a = 1;", None, "repeated_field_as_single"),
    "repeated number not packed": ("repeated int32 a = 1;", "repeated int32 a = 1 [packed = false];", None, None),
    "map to repeated message": ("map<string, int32> a = 1;", "repeated Entry a = 1;", None, None),
    "type of a map's value": ("map<string, int32> a = 1;", "map<string, string> a = 1;", *["field_type_changed"] * 2),
    "presence": ("int32 a = 1;", "optional int32 a = 1;", None, None),
    "field into a new oneof": ("int32 a = 1;", "oneof x { int32 a = 1; int32 b = 2; }", None, None),
    "two fields into a oneof": (
        "int32 a = 1; int32 b = 2;",
        "oneof x { int32 a = 1; int32 b = 2; }",
        "fields_moved_to_oneof",
        None,
    ),
    "field into an old oneof": (
        "int32 a = 1; oneof x { int32 b = 2; }",
        "oneof x { int32 a = 1; int32 b = 2; }",
        "fields_moved_to_oneof",
        None,
    ),
    "two oneofs into one": (
        "oneof x { int32 a = 1; } oneof y { int32 b = 2; }",
        "oneof x { int32 a = 1; int32 b = 2; }",
        "fields_moved_to_oneof",
        None,
    ),
    "field added to a oneof": (
        "oneof x { int32 a = 1; }",
        "oneof x { int32 a = 1; int32 b = 2; }",
        None,
        "oneof_field_removed",
    ),
    "oneof removed": ("int32 a = 1; oneof x { int32 b = 2; }", "int32 a = 1;", None, None),
    "nested message removed": ("int32 a = 1; message B {}", "int32 a = 1;", "message_removed", None),
    "field of an inner message": (
        "message B { int32 c = 1; } B b = 1;",
        "message B { string c = 1; } B b = 1;",
        *["field_type_changed"] * 2,
    ),
    "type with another name": ("M a = 1;", "Same a = 1;", None, None),
    "type with other content": ("M a = 1;", "Other a = 1;", "field_type_changed", "field_type_changed"),
    "enum value removed": ("enum C { X = 0; Y = 1; } C c = 1;", "enum C { X = 0; } C c = 1;", None, None),
    "field reserved": ("int32 a = 1; int32 b = 2;", "int32 a = 1; reserved 2;", None, None),
}
OF_PROTO2 = {
    "required field added": ("", "required int32 a = 1;", "required_field_added", None),
    "required field removed": ("required int32 a = 1;", "", None, "required_field_added"),
    "required to optional": ("required int32 a = 1;", "optional int32 a = 1;", None, "required_field_added"),
    "group to message": ("optional group B = 1 {}", "optional M b = 1; message B {}", *["field_type_changed"] * 2),
    "default value": ("optional int32 a = 1;", "optional int32 a = 1 [default = 5];", None, None),
    "required enum loses a value": (
        "enum C { X = 0; Y = 1; } required C c = 1;",
        "enum C { X = 0; } required C c = 1;",
        "required_enum_value_removed",
        None,
    ),
}
TYPES = {
    "proto3": "message M { int32 n = 1; } message Same { int32 o = 1; } message Other { string n = 1; }"
    "message Entry { string key = 1; int32 value = 2; } enum E { Z = 0; }",
    "proto2": "message M {}",
}
CASES = [("proto3", *case) for case in OLD_AND_NEW.items()] + [("proto2", *case) for case in OF_PROTO2.items()]


def parse(syntax, fields):
    return ProtobufFormat().parse(f'syntax = "{syntax}"; {TYPES[syntax]} message A {{ {fields} }}', [])


@pytest.mark.parametrize(("syntax", "change", "case"), CASES, ids=[change for _, change, _ in CASES])
def test_a_change_has_its_verdict(syntax, change, case):
    old, new = (parse(syntax, fields) for fields in case[:2])
    rules = [
        {problem.rule for problem in ProtobufFormat().problems(reader, writer)}
        for reader, writer in ((new, old), (old, new))
    ]
    assert rules == [{rule} if rule else set() for rule in case[2:]]


def test_a_problem_names_field_rule_and_types():
    old, new = (
        f'syntax = "proto3"; package p{n}; message A {{ B b = 1; }} message B {{ {t} c = 3; }}'
        for n, t in ((1, "string"), (2, "int64"))
    )
    (problem,) = ProtobufFormat().problems(ProtobufFormat().parse(new, []), ProtobufFormat().parse(old, []))
    assert (problem.path, problem.rule) == ("B.c", "field_type_changed")
    assert problem.message == "field 3 is `int64` for the reader, and `string` for the writer"


def test_types_that_contain_themselves_are_compared_once():
    old, new = (parse("proto3", f"A a = 1; map<string, A> b = 2; repeated {t} c = 3;") for t in ("string", "int32"))
    assert len(ProtobufFormat().problems(new, old)) == 1
