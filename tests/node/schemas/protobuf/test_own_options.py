"""Options that a file defines itself, and the features of single languages."""

import base64
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from penstock.node.schemas.format import ReferencedSchema
from penstock.node.schemas.protobuf import ProtobufFormat
from penstock.node.schemas.registrar import SchemaRegistration
from penstock.node.schemas.registry import SubmittedSchema
from penstock.v1 import schema_service_pb2 as v1
from tests.node.schemas.schema_node import SchemaNode

pytestmark = pytest.mark.long

OWN = """syntax = "proto3"; package p; import "google/protobuf/descriptor.proto";
    extend google.protobuf.FieldOptions { bool personal = 50001; Rule rule = 50002; }
    message Rule { int32 most = 1; }
    message User { string name = 1 [(personal) = true, (rule).most = 3]; }"""
WITHOUT = OWN.replace(" [(personal) = true, (rule).most = 3]", "")


@pytest.fixture(scope="module")
def descriptor(tmp_path_factory: pytest.TempPathFactory) -> str:
    return compiled(OWN, tmp_path_factory.mktemp("own"))


def compiled(text: str, folder: Path) -> str:
    protoc = pytest.importorskip("grpc_tools.protoc", reason="the extra `dev` has the compiler")
    (folder / "own.proto").write_text(text)
    known = protoc.__file__.replace("protoc.py", "_proto")
    assert protoc.main(["protoc", f"-I{folder}", f"-I{known}", f"-o{folder}/set", "own.proto"]) == 0
    (file,) = FileDescriptorSet.FromString((folder / "set").read_bytes()).file
    return base64.b64encode(file.SerializeToString()).decode()


def asked(text: str, *, normalize: bool = False) -> SchemaRegistration:
    return SchemaRegistration("users", SubmittedSchema(v1.SCHEMA_TYPE_PROTOBUF, text), normalize)


def test_text_and_descriptor_are_one_schema_with_the_options(descriptor: str) -> None:
    written, sent = (ProtobufFormat().parse(text, []) for text in (OWN, descriptor))
    assert (sent.text, sent.normalized) == (written.text, written.normalized)
    assert "string name = 1 [(p.personal) = true, (p.rule) = { most: 3 }];" in sent.text


@pytest.mark.parametrize("normalize", [False, True])
@pytest.mark.parametrize("versions", [[OWN], [WITHOUT], [OWN, WITHOUT], [WITHOUT, OWN]])
async def test_a_descriptor_keeps_the_version_that_was_stored_without_its_options(
    descriptor: str, versions: list[str], normalize: bool
) -> None:
    registrar = SchemaNode().registrar
    stored = [await registrar.register(asked(text), 1.0) for text in versions]
    assert stored[-1].version.version == len(versions)
    assert await registrar.find(asked(descriptor, normalize=normalize)) == stored[-1]
    assert await registrar.register(asked(descriptor, normalize=normalize), 1.0) == stored[-1]


@pytest.mark.parametrize(
    "value",
    [r's: "\377"', "r {" * 40 + "}" * 40, 's: "' + r"\1" * 300_000 + '"'],
    ids=["no UTF-8", "too deep", "too long"],
)
def test_a_descriptor_is_accepted_without_options_that_no_text_may_hold(value: str, tmp_path: Path) -> None:
    text = """syntax = "proto2"; import "google/protobuf/descriptor.proto";
        extend google.protobuf.FieldOptions { optional R rule = 50001; }
        message R { optional string s = 1 %s; optional R r = 2; }"""
    sent = compiled(text % f"[(rule) = {{ {value} }}]", tmp_path)
    assert ProtobufFormat().parse(sent, []).text == ProtobufFormat().parse(text % "", []).text


async def test_a_new_subject_gets_the_options(descriptor: str) -> None:
    assert "(p.personal)" in (await SchemaNode().registrar.register(asked(descriptor), 1.0)).schema.text


@pytest.mark.parametrize(
    ("language", "feature", "encoded"),
    [
        ("cpp", "string_type = VIEW", "c23e 02 1001"),
        ("java", "utf8_validation = VERIFY", "ca3e 02 1002"),
        ("go", "api_level = API_OPAQUE", "d23e 02 1003"),
    ],
)
def test_the_features_of_a_language_need_no_reference(language: str, feature: str, encoded: str) -> None:
    text = f"""edition = "2023"; import "google/protobuf/{language}_features.proto";
        option features.(pb.{language}).{feature}; message M {{ string s = 1; }}"""
    parsed = ProtobufFormat().parse(text, [])
    assert parsed.content.file.options.features.SerializeToString() == bytes.fromhex(encoded)
    assert ProtobufFormat().parse(ProtobufFormat().serialized(parsed), []).text == parsed.text
    assert ProtobufFormat().parse(parsed.text, []).text == parsed.text


def test_a_reference_with_newer_features_comes_first() -> None:
    path = "google/protobuf/go_features.proto"
    newer = """syntax = "proto2"; package pb; import "google/protobuf/descriptor.proto";
        extend google.protobuf.FeatureSet { optional Go go = 1002; } message Go { optional bool newer = 9; }"""
    text = f'edition = "2023"; import "{path}"; option features.(pb.go).newer = true;'
    assert "newer: true" in ProtobufFormat().parse(text, [ReferencedSchema(path, newer)]).text
