"""What protoc makes of .proto files, we make, too: the packages that are installed have the files and its results."""

import importlib
from pathlib import Path

import google.api.annotations_pb2
import pytest
from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto

import penstock.v1
from penstock.node.schemas.format import ReferencedSchema, SchemaParseError
from penstock.node.schemas.protobuf import ProtobufFormat
from penstock.node.schemas.protobuf.compiler import CONFLUENT, ProtoCompiler
from penstock.node.schemas.protobuf.normal_form import drop_default_json_names

pytestmark = pytest.mark.long

GOOGLE = Path(google.api.annotations_pb2.__file__).parents[2]
OURS = Path(penstock.v1.__path__[0]).parents[1]
FILES = {
    str(path.relative_to(root)): path.read_text()
    for root, folder in ((GOOGLE, "google"), (OURS, "penstock/v1"))
    for path in sorted((root / folder).rglob("*.proto"))
    if (path.parent / f"{path.stem}_pb2.py").exists()
    and path.stem != "operations_proto"  # its module is another file's
}
REFERENCES = [ReferencedSchema(name, text) for name, text in FILES.items()]
PROTOBUF = [
    f"google/protobuf/{name}.proto"
    for name in ("any", "api", "descriptor", "duration", "empty", "field_mask", "struct", "timestamp", "type")
]
PROTO3 = 'syntax = "proto3"; '


def by_protoc(path: str) -> FileDescriptorProto:
    module = importlib.import_module(path.removesuffix(".proto").replace("/", ".") + "_pb2")
    file = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
    file.name = path  # some releases were compiled from another folder
    drop_default_json_names(file)  # only the files of the library itself have them
    return file


def test_there_are_files():
    assert len(FILES) > 60


@pytest.mark.parametrize("path", FILES)
def test_a_file_becomes_the_descriptor_of_protoc(path):
    compiled = ProtoCompiler(REFERENCES).compile(FILES[path], path)
    assert compiled.file == by_protoc(path)


@pytest.mark.parametrize("path", [*FILES, *PROTOBUF])
def test_a_descriptor_survives_as_text(path):
    file = by_protoc(path)
    compiler = ProtoCompiler(REFERENCES)
    text = compiler.print(file)
    assert ProtoCompiler(REFERENCES).compile(text, path).file == file


def test_text_and_descriptor_are_the_same_schema():
    text = FILES["penstock/v1/topic_service.proto"]
    written = ProtobufFormat().parse(text, REFERENCES)
    sent = ProtobufFormat().parse(ProtobufFormat().serialized(written), REFERENCES)
    assert (sent.text, sent.normalized) == (written.text, written.normalized)
    assert ProtobufFormat().serialized(sent) == ProtobufFormat().serialized(written)


def test_what_means_the_same_has_one_normal_form():
    one = ProtobufFormat().parse(
        PROTO3 + 'import "google/type/date.proto"; import "google/protobuf/any.proto"; package a.b;'
        "message M { reserved 9, 7; .a.b.M m = 3; oneof o { int32 y = 5; int32 x = 2; } map<string, E> e = 1; }"
        "enum E { Z = 0; } // no more",
        [],
    )
    other = ProtobufFormat().parse(
        PROTO3 + 'package a.b; enum E { Z = 0x0; } import "google/protobuf/any.proto";import "google/type/date.proto";'
        'message M { map<string, b.E> e = 1 [json_name = "e"]; reserved 7; reserved 9;'
        "oneof o { int32 x = 2; int32 y = 5; } M m = 3; }",
        [],
    )
    assert one.text != other.text
    assert one.normalized == other.normalized
    assert ProtobufFormat().parse(one.normalized, []).text == one.normalized


def test_the_place_of_a_message_is_kept():
    """Confluent's clients write it before each record."""
    text = "message A { message X {} map<string, X> b = 2; message Y {} map<string, Y> a = 1; }"
    parsed = ProtobufFormat().parse(PROTO3 + text, [])
    file = ProtobufFormat().parse(parsed.normalized, []).content.file
    assert [nested.name for nested in file.message_type[0].nested_type] == ["X", "BEntry", "Y", "AEntry"]


@pytest.mark.parametrize("path", CONFLUENT)
def test_what_confluents_registry_knows_needs_no_reference(path):
    assert ProtobufFormat().parse(f'{PROTO3} import "{path}";', [])


def test_options_of_confluent_and_of_the_file_itself():
    parsed = ProtobufFormat().parse(
        PROTO3 + 'import "confluent/meta.proto"; import "google/protobuf/descriptor.proto";'
        "extend google.protobuf.FieldOptions { repeated int32 limits = 50000; }"
        'message A { string a = 1 [(confluent.field_meta).tags = "PII", (limits) = 1, (limits) = 2]; }',
        [],
    )
    assert '[(confluent.field_meta) = { tags: "PII" }, (limits) = 1, (limits) = 2]' in parsed.text


def test_references_bring_their_own_imports():
    references = [
        ReferencedSchema("c.proto", PROTO3 + "package c; message C {}"),
        ReferencedSchema("b.proto", PROTO3 + 'import public "c.proto"; package b; message B { c.C c = 1; }'),
    ]
    assert ProtobufFormat().parse(PROTO3 + 'import "b.proto"; message A { b.B b = 1; c.C c = 2; }', references)
    private = [references[0], ReferencedSchema("b.proto", references[1].text.replace("public ", ""))]
    with pytest.raises(SchemaParseError, match=r"column 50: `c\.C` is not defined"):
        ProtobufFormat().parse(PROTO3 + 'import "b.proto"; message A { c.C c = 2; }', private)


def test_every_wrong_text_is_refused_in_words():
    for text, message in REFUSED.items():
        with pytest.raises(SchemaParseError) as caught:
            ProtobufFormat().parse(text if text.startswith(("syntax", "edition", " ")) else PROTO3 + text, [])
        assert message in str(caught.value), text


REFUSED = {
    " ": "nothing",
    "abcd": "expected a definition",
    "message A {": "expected",
    "message A { string a = 1 }": "column 45: expected `;`, found `}`",
    "message A { string a = 1; string b = 1; }": "duplicate",
    "message A { string a = 1; string a = 2; }": "duplicate",
    "message A { string a = 0; }": "from 1 to 536870911",
    "message A { reserved 1 to 5; string a = 5; }": "reserved",
    'message A { reserved "a"; string a = 5; }': "reserved",
    "message A { reserved 1 to 5, 3; }": "twice",
    "message A { required string a = 1; }": "no required fields",
    'message A { string a = 1 [default = "x"]; }': "default value",
    "message A { repeated string a = 1 [packed = true]; }": "packed",
    "message A { string a = 1 [nonsense = true]; }": "nonsense",
    "message A { string a = 1 [(nonsense) = true]; }": "(nonsense)",
    "message A { B a = 1; }": "`B` is not defined",
    "message A { oneof x {} }": "has no field",
    "message A { map<float, string> a = 1; }": "keys",
    "message A {} message A {}": "duplicate",
    "enum E { X = 1; }": "zero",
    "enum E { X = 0; Y = 0; }": "allow_alias",
    'import "nothing.proto";': "no reference has this name",
    'import "../x";': "no reference has this name",
    'import "/etc/passwd";': "no reference has this name",
    'import "default";': "Circular import",
    "message A { google.protobuf.Timestamp t = 1; }": "not defined",
    "service S { rpc M(string) returns (string); }": "not defined",
    "/* no end": "no meaning",
    "message A { string a = 1; } '": "no meaning",
    "message A" + "{ message A" * 100 + "{" + "}" * 101: "more than 32 messages",
    "option java_package = " + "{" * 100_000: "levels",
    "//" + "x" * 2_000_000: "limit",
    'syntax = "proto4";': "proto4",
    'edition = "1999";': "1999",
    'syntax = "proto2"; message A { string a = 1; }': "`optional`",
    'syntax = "proto2"; message A { optional int32 a = 1 [default = 2147483648]; }': "default value",
    'syntax = "proto2"; message A { extensions 5; } extend A { optional int32 a = 6; }': "6",
    'edition = "2023"; message A { optional string a = 1; }': "field_presence",
    " " + "\ud800": "surrogate",
}


def test_circular_references_are_refused():
    references = [ReferencedSchema("b.proto", 'import "c.proto";'), ReferencedSchema("c.proto", 'import "b.proto";')]
    with pytest.raises(SchemaParseError, match=r"Circular import: default > b.proto > c.proto > b.proto"):
        ProtobufFormat().parse('import "b.proto";', references)


def test_a_long_chain_of_references_is_refused():
    references = [ReferencedSchema(f"{n}.proto", f'import "{n + 1}.proto";') for n in range(2000)]
    with pytest.raises(SchemaParseError, match="More than 50 files"):
        ProtobufFormat().parse('import "0.proto";', references)


def test_a_descriptor_cannot_smuggle_in_text():
    file = FileDescriptorProto(message_type=[DescriptorProto(name="A {} message B")])
    with pytest.raises(SchemaParseError, match="is no name"):
        ProtoCompiler([]).print(file)
