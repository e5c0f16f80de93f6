"""Whatever schema the registry accepts, the client can use, and means the same by it."""

import json
import math
from datetime import UTC, date, datetime
from decimal import Decimal
from io import BytesIO
from random import Random
from typing import Any
from uuid import UUID

import fastavro
import pytest

from penstock.client import InvalidSchemaError, Schema
from penstock.client.schemas.codec import EncodingError, SchemaText, head_of
from penstock.node.schemas.avro import AvroFormat
from penstock.node.schemas.format import ReferencedSchema
from penstock.node.schemas.json import JsonSchemaFormat
from penstock.node.schemas.protobuf import ProtobufFormat
from penstock.node.schemas.protobuf.compiler import CONFLUENT
from tests.node.schemas.avro import generated

pytestmark = pytest.mark.long

INTS = {"type": "array", "items": "int"}
MOMENT = {"type": "long", "logicalType": "timestamp-millis"}
SIMPLE = [
    # A type, a default as a schema has it, and its value.
    ("null", None, None),
    ("boolean", True, True),
    ({"type": "int", "logicalType": "date"}, 1, date(1970, 1, 2)),
    (MOMENT, 2**32 * 1000, datetime.fromtimestamp(2**32, UTC)),
    ("string", "€", "€"),
    ("bytes", "\xff\0", b"\xff\0"),
    ("double", 0.5, 0.5),
]


def record(name: str, *fields: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": list(fields), **more}


def stored(schema: Any) -> SchemaText:
    parsed = AvroFormat().parse(json.dumps(schema), [])
    assert parsed.flaw == ""
    return SchemaText("avro", parsed.text)


def check_default(type_: Any, default: Any, value: Any) -> None:
    """A producer that leaves the field out writes the value, and a consumer gets it for older records."""
    schema = record("R", {"name": "id", "type": "int"}, {"name": "extra", "type": type_, "default": default})
    codec = Schema(schema).codec("avro")
    data = head_of(1) + codec.encode({"id": 7})
    older = stored(record("R", {"name": "id", "type": "int"}))
    assert Schema.as_written().decoder(stored(schema))(data) == {"id": 7, "extra": value}
    assert codec.decoder(stored(schema))(data) == {"id": 7, "extra": value}
    assert codec.decoder(older)(head_of(1) + b"\x0e") == {"id": 7, "extra": value}


@pytest.mark.parametrize(
    ("type_", "default", "value"),
    [
        ([INTS, "null"], None, None),
        ([{"type": "map", "values": "int"}, "null"], None, None),
        ([record("In", {"name": "a", "type": "int"}), "null"], None, None),
        (["double", "null"], None, None),
        (["null", MOMENT], 0, datetime(1970, 1, 1, tzinfo=UTC)),
        (["int", "double"], 1.5, 1.5),
        ([{"type": "fixed", "name": "F", "size": 1}, "string"], "abc", "abc"),
        ({"type": "double", "unit": "m"}, 1, 1.0),
        ("float", "-Infinity", -math.inf),
        (record("In", {"name": "a", "type": "bytes", "default": "x"}), {"other": 1}, {"a": b"x"}),
        (record("In", {"name": "a", "type": MOMENT}, type="error"), {"a": 0}, {"a": datetime(1970, 1, 1, tzinfo=UTC)}),
        ({"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 1}, "\x0f", Decimal("1.5")),
        ({"type": "bytes", "logicalType": "decimal", "precision": 1, "scale": 2}, "\x0f", b"\x0f"),
        ({"type": "bytes", "logicalType": "decimal"}, "\x0f", b"\x0f"),
        ({"type": "string", "logicalType": "uuid"}, str(UUID(int=1)), UUID(int=1)),
        (record("In", {"name": "up", "type": ["R", "null"]}, namespace="n"), {"up": None}, {"up": None}),
        ([{"type": "R"}, "null"], None, None),
    ],
)
def test_a_default_has_its_value(type_: Any, default: Any, value: Any) -> None:
    check_default(type_, default, value)


def drawn(random: Random, depth: int, kind: str | None = None) -> tuple[Any, Any, Any]:
    """Return a type, a default and its value."""
    kind = kind or random.choice(["simple", "named", *(("array", "map", "record", "union", "union") if depth else ())])
    name = f"{random.choice(['', 'a.', 'a.b.'])}T{random.getrandbits(40)}"
    if kind == "simple":
        return random.choice(SIMPLE)
    if kind == "named":
        enum, fixed = {"type": "enum", "name": name, "symbols": ["A", "B"]}, {"type": "fixed", "name": name, "size": 1}
        return random.choice([(enum, "B", "B"), (fixed, "\xe9", b"\xe9")])
    if kind == "union":
        others = [drawn(random, depth, one) for one in ("array", random.choice(["map", "record"]))]
        branches = random.sample([random.choice(SIMPLE[:2]), random.choice(SIMPLE[2:]), *others], random.randint(1, 4))
        return [branch for branch, _, _ in branches], *random.choice(branches)[1:]
    inner, default, value = drawn(random, depth - 1)
    if kind == "array":
        return {"type": kind, "items": inner}, [default], [value]
    if kind == "map":
        return {"type": kind, "values": inner}, {"k": default}, {"k": value}
    field = {"name": "f", "type": inner, "default": default}
    return record(name, field), random.choice([{}, {"f": default}]), {"f": value}


def test_random_defaults_have_their_values() -> None:
    for seed in range(300):
        check_default(*drawn(Random(seed), 3))


def test_a_default_that_its_logical_type_cannot_hold_stays_as_it_is() -> None:
    schema = record("R", {"name": "id", "type": {"type": "string", "logicalType": "uuid"}, "default": ""})
    assert Schema(schema).decoder(stored(record("R")))(head_of(1)) == {"id": ""}


def test_a_decimal_may_be_stored_as_fixed() -> None:
    fixed = {"type": "fixed", "name": "F", "size": 2, "logicalType": "decimal", "precision": 4, "scale": 1}
    check_default(fixed, "\0\x0f", Decimal("1.5"))


def test_each_record_has_its_own_copy_of_a_default() -> None:
    schema = record("R", {"name": "sizes", "type": ["null", INTS], "default": [1]})
    read = Schema(schema).decoder(stored(record("R")))
    read(head_of(1))["sizes"].append(2)
    assert read(head_of(1)) == {"sizes": [1]}


def test_a_default_in_a_schema_that_is_no_record() -> None:
    new = {"type": "array", "items": record("R", {"name": "at", "type": MOMENT, "default": 0})}
    read = Schema(new).decoder(stored({"type": "array", "items": record("R")}))
    assert read(head_of(1) + b"\x02\0") == [{"at": datetime(1970, 1, 1, tzinfo=UTC)}]


@pytest.mark.parametrize(("old", "alias"), [("n.Old", "Old"), ("m.Old", "m.Old"), ("Old", "Old")])
def test_aliases_and_the_default_of_an_enum_resolve_an_older_schema(old: str, alias: str) -> None:
    enum = {"type": "enum", "name": "E", "symbols": ["A"], "default": "A"}
    new = record("n.New", {"name": "b", "aliases": ["a"], "type": enum}, aliases=[alias])
    written = stored(record(old, {"name": "a", "type": {**enum, "symbols": ["Z", "A"]}}))
    assert Schema(new).decoder(written)(head_of(1) + b"\0") == {"b": "A"}


def test_a_wrong_default_is_refused_by_name_but_its_imported_records_are_read() -> None:
    schema = record("R", {"name": "a-b", "type": INTS, "default": None})
    with pytest.raises(InvalidSchemaError, match=r"R\.a-b: the default None is no value of its type"):
        Schema(schema)
    assert Schema.as_written().decoder(SchemaText("avro", json.dumps(schema)))(head_of(1) + b"\0") == {"a-b": []}


def test_a_reference_gives_all_its_types_whatever_its_name() -> None:
    inner = json.dumps(["null", record("In", {"name": "e", "type": {"type": "enum", "name": "E", "symbols": ["A"]}})])
    outer = AvroFormat().parse(json.dumps(record("R", {"name": "e", "type": "E"})), [ReferencedSchema("types", inner)])
    read = Schema.as_written().decoder(SchemaText("avro", outer.text, {"types": SchemaText("avro", inner)}))
    assert read(head_of(1) + b"\0") == {"e": "A"}


def test_an_alias_may_be_in_a_namespace_below_the_types_own() -> None:
    field = {"name": "a", "type": "int"}
    new = Schema(record("shop.Purchase", field, aliases=["shop.v1.Order"]))
    assert new.decoder(stored(record("shop.v1.Order", field)))(head_of(1) + b"\2") == {"a": 1}


@pytest.mark.parametrize(
    ("type_", "value"), [({"type": "long"}, 3), (INTS, [3]), (record("In"), {}), ({"type": "string"}, "3")]
)
def test_a_logical_type_of_the_application_gets_its_attributes(
    type_: dict[str, Any], value: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = f"{type_['type']}-measure"
    monkeypatch.setitem(fastavro.write.LOGICAL_WRITERS, name, lambda data, schema: data[schema["unit"]])
    monkeypatch.setitem(fastavro.read.LOGICAL_READERS, name, lambda data, schema, _: {schema["unit"]: data})
    schema = record("R", {"name": "m", "type": {**type_, "logicalType": "measure", "unit": "kg"}})
    data = head_of(1) + Schema(schema).codec("avro").encode({"m": {"kg": value}})
    assert Schema.as_written().decoder(stored(schema))(data) == {"m": {"kg": value}}


@pytest.mark.parametrize(("more", "data"), [({}, b"hello"), ({"connect.name": "blob"}, b"\nhello")])
def test_only_plain_bytes_are_written_without_their_length(more: dict[str, str], data: bytes) -> None:
    schema = {"type": "bytes", **more}
    codec = Schema(schema).codec("avro")
    assert codec.encode(b"hello") == data
    assert codec.decoder(stored(schema))(head_of(1) + data) == b"hello"


@pytest.mark.parametrize(
    ("type_", "default", "value"),
    [
        (["null", "long", MOMENT], None, None),
        ({"type": "enum", "name": "E", "symbols": ["A"]}, "Z", "Z"),
        ({"type": "fixed", "name": "F", "size": 8, "logicalType": "decimal", "precision": 4}, "\0", Decimal(0)),
        ("int", 2**40, 2**40),
    ],
)
def test_a_consumer_may_have_a_schema_that_only_fastavro_accepts(type_: Any, default: Any, value: Any) -> None:
    schema = Schema(record("R", {"name": "extra", "type": type_, "default": default}))
    assert schema.decoder(stored(record("R")))(head_of(1)) == {"extra": value}


def test_a_schema_that_fastavro_has_parsed_brings_the_types_that_it_names() -> None:
    named: dict[str, Any] = {}
    fastavro.parse_schema(record("In", {"name": "a", "type": "int"}), named)
    parsed = fastavro.parse_schema(record("R", {"name": "in", "type": "In"}), named)
    assert Schema(parsed).codec("avro").encode({"in": {"a": 1}}) == b"\2"


def test_a_value_keeps_its_branch_if_the_registry_has_the_same_schema_in_other_words() -> None:
    schema = record("R", {"name": "u", "type": ["string", "bytes"], "default": ""}, namespace="n")
    codec = Schema(json.dumps(schema, indent=1)).codec("avro")
    assert codec.decoder(stored(schema))(head_of(1) + codec.encode({"u": b"\xff"})) == {"u": b"\xff"}


def test_a_default_that_is_a_text_is_written_as_a_string_if_the_union_has_one() -> None:
    schema = record("R", {"name": "u", "type": ["bytes", "string"], "default": "d"})
    assert Schema(schema).codec("avro").encode({}) == b"\2\2d"


def test_random_data_is_read_as_fastavro_reads_it() -> None:
    for seed in range(300):
        random = Random(seed)
        old, new = generated.change(random)
        value, out = generated.value_of(old, random, generated.named_types(old, {})), BytesIO()
        fastavro.schemaless_writer(out, old, value)
        assert Schema(old).decoder(stored(old))(head_of(1) + out.getvalue()) == fastavro.schemaless_reader(
            BytesIO(out.getvalue()), old
        )
        try:
            wanted = fastavro.schemaless_reader(BytesIO(out.getvalue()), old, new)
        except Exception:  # noqa: BLE001 - many changes are not compatible
            continue
        assert Schema(new).decoder(stored(old))(head_of(1) + out.getvalue()) == wanted


SNOWPLOW = "http://iglucentral.com/schemas/com.snowplowanalytics.self-desc/schema/jsonschema/1-0-0#"


@pytest.mark.parametrize(
    ("uri", "above_0", "told"),
    [
        (SNOWPLOW, {"minimum": 0, "exclusiveMinimum": True}, "draft-04"),
        ("https://example.com/our-dialect", {"exclusiveMinimum": 0}, "draft-07"),
        ("https://json-schema.org/draft-04/schema", {"minimum": 0, "exclusiveMinimum": True}, None),
        ("http://json-schema.org/draft/2020-12/schema#", {"exclusiveMinimum": 0, "$ref": "#/$defs/a"}, None),
    ],
)
def test_both_read_a_json_schema_by_the_same_draft(
    uri: str, above_0: dict[str, Any], told: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    schema = {"$schema": uri, "type": "number", "$defs": {"a": {"type": "number"}}, **above_0}
    registry = JsonSchemaFormat()
    own, wider = (registry.parse(json.dumps(one), []) for one in (schema, {"type": "number", "minimum": 0}))
    assert (len(registry.problems(own, wider)), len(registry.problems(wider, own))) == (1, 0)
    codec = Schema(own.text).codec("json")
    assert codec.encode(1) == b"1"
    with pytest.raises(EncodingError):
        codec.encode(0)
    assert [text.partition("read as ")[2] for text in caplog.messages] == (
        [f"http://json-schema.org/{told}/schema#"] if told else []
    )


def as_written(text: str, data: bytes) -> Any:
    registry = ProtobufFormat()
    written = SchemaText("protobuf", registry.serialized(registry.parse(text, [])))
    return Schema.as_written().decoder(written)(head_of(1) + b"\0" + data)


@pytest.mark.parametrize(
    "path", [*CONFLUENT, *(f"google/protobuf/{name}_features.proto" for name in ("cpp", "go", "java"))]
)
def test_the_client_reads_messages_that_import_a_known_file(path: str) -> None:
    text = f'''syntax = "proto3"; import "{path}"; import public "google/type/date.proto";
        message M {{ google.type.Date d = 1; }}'''
    assert as_written(text, b"\x0a\x02\x10\x05").d.month == 5


@pytest.mark.parametrize(
    ("path", "name", "data", "shown"),
    [
        ("type/decimal", "Decimal", b"\x0a\x01a\x10\x04\x18\x02", 'value: "a" precision: 4 scale: 2'),
        ("types/decimal", "Decimal", b"\x18\x02", "scale: 2"),
        ("type/variant", "Variant", b"\x0a\x01a\x12\x01b", 'metadata: "a" value: "b"'),
    ],
)
def test_the_client_knows_confluents_types(path: str, name: str, data: bytes, shown: str) -> None:
    text = f'syntax = "proto3"; import "confluent/{path}.proto"; message M {{ confluent.type.{name} d = 1; }}'
    assert str(as_written(text, bytes([10, len(data)]) + data).d).split() == shown.split()
