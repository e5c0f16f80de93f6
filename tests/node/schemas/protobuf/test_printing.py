"""Random files are the same after they were written as text and read again."""

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from penstock.node.schemas.protobuf.compiler import ProtoCompiler

pytestmark = pytest.mark.long

FIELDS = [
    "optional int32 f{n} = {n};",
    'optional string f{n} = {n} [default = "a\\n\\"\\303\\251", deprecated = true];',
    'optional bytes f{n} = {n} [default = "\\000\\377"];',
    "optional double f{n} = {n} [default = -1.5e300, (p.note) = {{ text: 'x' child {{ text: \"y\" }} }}];",
    "repeated sint64 f{n} = {n} [packed = true, (p.note).text = 'x'];",
    'required float f{n} = {n} [json_name = "odd-{n}", default = inf];',
    "map<string, p.Note> f{n} = {n};",
    "map<int32, bytes> f{n} = {n};",
    "optional .p.Note f{n} = {n};",
    "oneof o{n} {{ int32 f{n} = {n}; group G{n}0 = {n}0 {{ optional Note a = 1; }} }}",
    "repeated group G{n} = {n} {{ optional int32 a = 1; }}",
    "reserved {n}, {n}000 to {n}005;",
    'reserved "r{n}";',
    "extensions {n}000 to {n}999 [verification = UNVERIFIED];",
    "extend .p.Note {{ optional int32 e{n} = {n}; }}",
    "extend .p.Note {{ optional int32 e{n} = {n}; repeated group H{n} = {n}0 {{ }} }}",
    "enum E{n} {{ option allow_alias = true; A{n} = -1; B{n} = -1; reserved 5 to max; }}",
    "option deprecated = true;",
]
HEAD = """syntax = "proto2"; package p;
    import "google/protobuf/descriptor.proto"; import public "google/protobuf/any.proto";
    message Note { optional string text = 1; optional Note child = 2; extensions 3 to max; }
    extend google.protobuf.FieldOptions { optional Note note = 50000; }"""


@st.composite
def messages(draw, numbers, depth=1):
    """Members in any order. Numbers make all names different, but for messages that hide the outer `Note`."""
    members = []
    for member in draw(
        st.lists(st.sampled_from([*FIELDS, None, None]), max_size=6, unique_by=lambda one: one or object())
    ):
        if member is None:
            members.append(draw(messages(numbers, depth + 1)) if depth < 4 else "message Note {}")
        else:
            members.append(member.format(n=next(numbers)))
    if members.count("message Note {}") > 1:
        members.remove("message Note {}")
    return f"message M{next(numbers)} {{ {' '.join(members)} }}"


@settings(max_examples=40)
@given(st.data())
def test_a_random_file_survives_as_text(data):
    numbers = itertools.count(10)
    body = " ".join(data.draw(messages(numbers)) for _ in range(2))
    compiler = ProtoCompiler([])
    file = compiler.compile(HEAD + body, "x").file
    assert ProtoCompiler([]).compile(compiler.print(file), "x").file == file
