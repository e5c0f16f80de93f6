"""The cells of CSV get the types of their fields, or are refused."""

import json

import pytest

from penstock.client import Schema
from penstock.client.schemas.cells import CellParser
from penstock.client.schemas.codec import SchemaText, head_of
from penstock.client.schemas.json_values import avro_decoder, json_encoder, plain
from tests.client.tables.samples import proto_of, record_of, text_of

pytestmark = pytest.mark.long


def logical(kind: str, name: str) -> dict:
    return {"type": kind, "logicalType": name}


PRICE = logical("bytes", "decimal") | {"precision": 22, "scale": 2}
DATE, MILLIS, TIME = logical("int", "date"), logical("long", "timestamp-millis"), logical("int", "time-millis")
LOCAL, UUID = logical("long", "local-timestamp-micros"), logical("string", "uuid")
STATE = {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}


def encoded(schema: SchemaText, **row: str) -> bytes:
    return head_of(1) + json_encoder(schema)(CellParser(schema).json_of_row(row))


def through_avro(kind: object, cell: str, **field: object) -> object:
    schema = text_of("avro", record_of() | {"fields": [{"name": "x", "type": kind, **field}]})
    return plain(avro_decoder(schema)(encoded(schema, x=cell)))["x"]


@pytest.mark.parametrize(
    ("kind", "cell", "value"),
    [
        *(("int", cell, 7) for cell in ("7", " +7 ", "007", "7.0", "7.00")),
        ("long", "-9007199254740993", -9007199254740993),
        ("double", "12.50", 12.5),
        ("double", "-.5e1", -5.0),
        ("float", "3", 3.0),
        ("double", "-inf", "-Infinity"),
        *(("boolean", cell, True) for cell in ("true", "TRUE", "t", "Yes", "1")),
        *(("boolean", cell, False) for cell in ("False", "f", "no", "0")),
        ("string", " 007 ", " 007 "),
        (["null", "string"], "", ""),
        (["null", "int", "string"], "17", "17"),
        *((["null", kind], " ", None) for kind in ("int", "boolean", PRICE, DATE, MILLIS, UUID, STATE)),
        (["null", "int"], "0", 0),
        (["boolean", "double", "long"], "9007199254740993", 9007199254740993),
        (["boolean", "int"], "1", 1),
        (["int", "double"], "1.5", 1.5),
        (STATE, "PAID", "PAID"),
        (PRICE, "12345678901234567890.10", "12345678901234567890.10"),
        (PRICE, "-1.500", "-1.50"),
        (PRICE, "0", "0.00"),
        (DATE, "2026-01-31", "2026-01-31"),
        ([MILLIS, DATE], "2026-01-31", "2026-01-31"),
        (TIME, "12:00:01.5", "12:00:01.500000"),
        *((TIME, cell, "12:00:00") for cell in ("1200", "12:00:00Z")),
        *((LOCAL, cell, "2026-01-31T12:00:00") for cell in ("2026-01-31T12:00:00Z", "2026-01-31T12:00:00+00:00")),
        (MILLIS, "20260131_120000", "2026-01-31T12:00:00+00:00"),
        (MILLIS, "2026-01-31 12:00", "2026-01-31T12:00:00+00:00"),
        (["null", MILLIS], "2026-01-31T12:00:00.25+01:00", "2026-01-31T11:00:00.250000+00:00"),
        (MILLIS, "1701011200000", "2023-11-26T15:06:40+00:00"),  # not the year 1701
        (LOCAL, "2026-01-31T12:00:00.000001", "2026-01-31T12:00:00.000001"),
        (logical("long", "timestamp-nanos"), "1970-01-01T00:00:01.000000002Z", 1_000_000_002),
        ({"type": "array", "items": "int"}, "[1, 2]", [1, 2]),
        (["null", record_of("Inner", n="int")], '{"n": 1}', {"n": 1}),
    ],
)
def test_a_cell_gets_the_type_of_its_avro_field(kind: object, cell: str, value: object) -> None:
    assert json.dumps(through_avro(kind, cell)) == json.dumps(value)


def test_an_empty_cell_is_null_rather_than_the_default() -> None:
    assert (through_avro("int", "", default=5), through_avro(["int", "null"], "", default=5)) == (5, None)


@pytest.mark.parametrize(
    ("kind", "cell", "why"),
    [
        *(("int", cell, "no whole number") for cell in ("1.5", "1.000", "1,000", "1_000", "1.2E+11", "٣", "NULL")),
        *(("double", cell, "no number like") for cell in ("12,50", "1 000", "$5", "5%", "0x10", "1e99999")),
        *((kind, "", "is empty, but needs a value") for kind in ("int", "boolean", DATE, STATE)),
        ("boolean", "2", "neither true nor false"),
        (["null", "int", "boolean"], "n/a", "no whole number like 1234, and is neither true"),
        (STATE, "paid", "none of .'NEW', 'PAID'"),
        *((PRICE, cell, "20 digits before the point and 2 after") for cell in ("1.005", "1e20")),
        (PRICE, "NaN", "no number"),
        *((DATE, cell, "no date") for cell in ("01/02/2026", "46053", "2026-02-30", "1701011200")),
        *((MILLIS, cell, "13 digits of milliseconds") for cell in ("1701011200", "20260131120000", "31.01.2026")),
        *((TIME, cell, "no time of day") for cell in ("25:00", "13:00 AM", "43200000", "12000000")),
        (UUID, "17", "no UUID"),
        ({"type": "array", "items": "int"}, '[1], "y": [2]', "no JSON array"),
    ],
)
def test_a_cell_that_does_not_fit_is_refused_with_its_column(kind: object, cell: str, why: str) -> None:
    with pytest.raises(ValueError, match=f"column 'x' .*{why}"):
        through_avro(kind, cell)


@pytest.mark.parametrize(("kind", "cell"), [("int", "2147483648"), ("long", "9" * 19), ("float", "1e39")])
def test_a_number_beyond_its_type_is_refused(kind: str, cell: str) -> None:
    with pytest.raises(ValueError, match=kind):
        through_avro(kind, cell)


def test_a_column_that_the_schema_lacks_is_named() -> None:
    with pytest.raises(ValueError, match="has no field 'y'"):
        encoded(text_of("avro", record_of(x="int")), x="1", y="")


def through_json(kind: object, cell: str, **more: object) -> str:
    root = {"$ref": "#/definitions/row", "definitions": {"row": {"properties": {"x": kind}, **more}}}
    root["definitions"] |= {"count": {"type": "integer"}}
    return encoded(text_of("json", root, flag=text_of("json", {"type": "boolean"})), x=cell)[5:].decode()


@pytest.mark.parametrize(
    ("kind", "cell", "text"),
    [
        ({"type": "integer"}, "007", '{"x":7}'),
        ({"type": "number"}, "0.10000000000000000001", '{"x":0.10000000000000000001}'),
        ({"type": "number"}, "", "{}"),
        ({"type": ["null", "boolean"]}, "", '{"x":null}'),
        ({"anyOf": [{"$ref": "#/definitions/count"}, {"type": "null"}]}, "2", '{"x":2}'),
        ({"allOf": [{"$ref": "flag"}, {"title": "Paid"}]}, "TRUE", '{"x":true}'),
        ({"enum": [1, 2, "many"]}, "2", '{"x":2}'),
        ({"enum": [1, 2, "many"]}, "many", '{"x":"many"}'),
        ({"type": ["string", "null"], "format": "date"}, "", '{"x":null}'),
        ({"type": ["string", "null"]}, "", '{"x":""}'),
        ({"type": ["integer", "string"]}, "007", '{"x":"007"}'),
        ({"anyOf": [{}, {"type": "integer"}]}, "a", '{"x":"a"}'),
        ({}, "7", '{"x":"7"}'),
        ({"type": "array"}, "[1]", '{"x":[1]}'),
    ],
)
def test_a_cell_gets_the_type_of_its_json_property(kind: object, cell: str, text: str) -> None:
    assert through_json(kind, cell) == text


@pytest.mark.parametrize(("cell", "why"), [("", "is empty"), ("NaN", "no number"), ("-1", "less than the minimum")])
def test_json_is_still_validated(cell: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        through_json({"type": "number", "minimum": 0}, cell, required=["x"])


def test_references_in_a_circle_end() -> None:
    schema = text_of("json", {"anyOf": [{"$ref": "#"}, {"additionalProperties": {"type": "integer"}}]})
    assert CellParser(schema).json_of_row({"x": "1"}) == b'{"x":1}'


EVENT = proto_of("""dependency: ["google/protobuf/timestamp.proto", "google/protobuf/wrappers.proto"]
    enum_type { name: "State" value { name: "NEW" number: 0 } value { name: "PAID" number: 1 } }
    message_type { name: "Event" oneof_decl { name: "pay" }
        field { name: "id" number: 1 type: TYPE_INT64 } field { name: "is_paid" number: 2 type: TYPE_BOOL }
        field { name: "price" number: 3 type: TYPE_DOUBLE } field { name: "state" number: 4 type_name: ".State" }
        field { name: "at" number: 5 type_name: ".google.protobuf.Timestamp" }
        field { name: "count" number: 6 type_name: ".google.protobuf.Int32Value" }
        field { name: "tags" number: 7 type: TYPE_STRING label: LABEL_REPEATED }
        field { name: "data" number: 8 type: TYPE_BYTES } field { name: "name" number: 9 type: TYPE_STRING }
        field { name: "card" number: 10 type: TYPE_STRING oneof_index: 0 }
        field { name: "cash" number: 11 type: TYPE_INT32 oneof_index: 0 } }""")


def through_protobuf(**row: str) -> object:
    return plain(Schema.as_written().decoder(EVENT)(encoded(EVENT, **row)))


def test_cells_get_the_types_of_their_protobuf_fields() -> None:
    same = {"id": "9007199254740993", "state": "PAID", "data": "/w==", "name": " 7"}
    row = {"isPaid": "TRUE", "price": "1.5", "at": "2026-01-31 12:00:00.000000001+01:00", "count": "0", "tags": '["a"]'}
    typed = {"is_paid": True, "price": 1.5, "at": "2026-01-31T11:00:00.000000001Z", "count": 0, "tags": ["a"]}
    assert through_protobuf(**same, **row, card="", cash="5") == same | typed | {"cash": 5}
    assert through_protobuf(**dict.fromkeys([*same, *row, "card", "cash"], "")) == {}


@pytest.mark.parametrize(("name", "cell"), [("id", "1.000"), ("id", "1_0"), ("data", "a, b!cd"), ("state", "paid")])
def test_a_cell_that_does_not_fit_its_protobuf_field_is_refused(name: str, cell: str) -> None:
    with pytest.raises(ValueError, match=f"column '{name}' has"):
        through_protobuf(**{name: cell})
