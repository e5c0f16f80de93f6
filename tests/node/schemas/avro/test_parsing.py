import json

import pytest

from penstock.node.schemas.avro import AvroFormat
from penstock.node.schemas.format import ReferencedSchema, SchemaParseError

pytestmark = pytest.mark.long


def parse(schema, *references):
    text = schema if isinstance(schema, str) else json.dumps(schema)
    return AvroFormat().parse(text, [ReferencedSchema(name, json.dumps(other)) for name, other in references])


def record(*types, name="R", **attributes):
    fields = [{"name": f"f{index}", "type": type_} for index, type_ in enumerate(types)]
    return {"type": "record", "name": name, "fields": fields, **attributes}


def with_default(type_, default):
    return {"type": "record", "name": "R", "fields": [{"name": "f", "type": type_, "default": default}]}


ENUM = {"type": "enum", "name": "E", "symbols": ["A", "B"]}

# What Avro's Java library writes for these (Schema.toString).
TEXTS = {
    '  "int" ': '"int"',
    '{"type": "int"}': '"int"',
    '{"type": "string", "avro.java.string": "String"}': '{"type":"string","avro.java.string":"String"}',
    '{"name": "a.b.E", "type": "enum", "default": "A", "symbols": ["A"], "aliases": ["F", "c.G"], "doc": "d"}': (
        '{"type":"enum","name":"E","namespace":"a.b","doc":"d","symbols":["A"],"default":"A","aliases":["F","c.G"]}'
    ),
    '{"type": "record", "name": "a.R", "fields": [{"order": "ignore", "default": "\\u00e9", "name": "f", "type":'
    ' "string", "doc": "d", "aliases": ["g"], "x": {"b": 1, "a": 2}}, {"order": "ascending", "name": "h", "type":'
    ' {"type": "fixed", "name": "F", "namespace": "", "size": 2}}, {"name": "i", "type": ["null", "a.R"]}]}': (
        '{"type":"record","name":"R","namespace":"a","fields":[{"name":"f","type":"string","doc":"d","default":"é",'
        '"order":"ignore","aliases":["g"],"x":{"b":1,"a":2}},{"name":"h","type":{"type":"fixed","name":"F",'
        '"namespace":"","size":2}},{"name":"i","type":["null","R"]}]}'
    ),
}


@pytest.mark.parametrize("text", TEXTS)
def test_the_text_is_that_of_avros_java_library(text):
    assert parse(text).text == TEXTS[text]
    assert parse(TEXTS[text]).text == TEXTS[text]


def test_texts_that_mean_the_same_are_normalized_to_the_same():
    one = '{"type":"record","name":"a.R","b":1,"a":2,"fields":[{"name":"f","type":["null","R"],"order":"ascending"}]}'
    two = '{"a":2,"b":1,"fields":[{"type":["null","a.R"],"name":"f"}],"namespace":"a","name":"R","type":"record"}'
    assert parse(one).normalized == parse(two).normalized
    assert parse(parse(one).normalized).normalized == parse(one).normalized
    assert parse(one).normalized != parse(two.replace('"b":1', '"b":2')).normalized


def test_a_type_of_a_reference_is_used_by_name():
    line = {"type": "record", "name": "shop.Line", "fields": [{"name": "size", "type": ENUM}]}
    parsed = parse(record("shop.Line", "shop.E"), ("shop.Line", line))
    assert '"type":"shop.Line"' in parsed.text
    assert "symbols" not in parsed.text


def test_a_reference_may_use_the_ones_before_it_and_may_be_named_twice():
    references = [("E", ENUM), ("L", record("E", name="L")), ("E", ENUM)]
    assert '"type":"L"' in parse(record("L"), *references).text


INVALID = {
    "no JSON": ("{", "not valid JSON"),
    "no schema": ("5", "The schema: a schema is a name, an object or an array, not 5"),
    "no type": ({"name": "R"}, "The schema: `type` is missing"),
    "an unknown type": (record("int", "Line"), "R.fields[1].type: the type 'Line' is not defined"),
    "no name": ({"type": "record", "fields": []}, "`name` is missing"),
    "the name of a primitive type": (record(name="a.int"), "a.int is the name of a primitive type"),
    "no fields": ({"type": "record", "name": "R"}, "R: `fields` is missing"),
    "a field without a name": ({"type": "record", "name": "R", "fields": [{"type": "int"}]}, "R.fields[0]: `name`"),
    "a field twice": (
        {"type": "record", "name": "R", "fields": [{"name": "f", "type": "int"}] * 2},
        "R: the field f is defined twice",
    ),
    "a type twice": (record(ENUM, ENUM), "R.fields[1].type: the type E is defined twice"),
    "no items": (record({"type": "array"}), "R.fields[0].type: `items` is missing"),
    "a symbol twice": ({**ENUM, "symbols": ["A", "A"]}, "E: a symbol is defined twice"),
    "an enum with a strange default": ({**ENUM, "default": "C"}, "E: the default 'C' is none of the symbols"),
    "a negative size": ({"type": "fixed", "name": "F", "size": -1}, "F: `size` must be a number of bytes"),
    "a union in a union": (["int", ["string"]], "The schema: a union contains another union"),
    "a union with a type twice": (
        record(["int", "string", "int"]),
        "R.fields[0].type: the union has the type int twice",
    ),
    "an empty name": (record(name="a."), "'' is no valid name"),
    "a name with a line break": (record(name="a\nb"), "'a\\nb' is no valid name"),
    "half of a surrogate pair": ('{"type": "int", "x": "\\ud800"}', "half of a surrogate pair"),
}


@pytest.mark.parametrize("name", INVALID)
def test_what_is_no_schema_is_refused_with_its_place(name):
    schema, message = INVALID[name]
    with pytest.raises(SchemaParseError) as error:
        parse(schema)
    assert message in str(error.value)


FLAWED = {
    "a name that is none": (record(name="my-order"), "'my-order' is no valid name"),
    "a namespace that is none": (record(name="com.my-shop.R"), "com.my-shop.R: 'my-shop' is no valid name"),
    "a field whose name is none": (
        {"type": "record", "name": "R", "fields": [{"name": "my-field", "type": "int"}]},
        "R.fields: 'my-field' is no valid name",
    ),
    "a symbol that is none": ({**ENUM, "symbols": ["A", "B C"]}, "E.symbols: 'B C' is no valid name"),
    "a type that contains itself": (record("R"), "R: each value would contain another one without end"),
    "types that contain each other": (
        record(record(["R", "Other"], name="Other")),
        "each value would contain another one without end",
    ),
    "a default of another type": (with_default("int", "5"), "R.f: the default '5' is no value of its type"),
    "a default that is too large": (with_default("int", 2**31), "R.f: the default 2147483648 is no value"),
    "a default without a field": (with_default(record("int", name="S"), {}), "R.f: the default {} is no value"),
    "a default that needs itself": (with_default(["R", "null"], {}), "R.f: the default leaves out fields"),
}


@pytest.mark.parametrize("name", FLAWED)
def test_what_only_old_schemas_may_have_is_read_and_named(name):
    schema, message = FLAWED[name]
    parsed = parse(schema)
    assert message in parsed.flaw
    assert parse(parsed.text).text == parsed.text
    assert AvroFormat().problems(parsed, parse(parsed.normalized)) == []


@pytest.mark.parametrize("name", FLAWED)
def test_a_schema_does_not_have_the_flaws_of_its_references(name):
    flawed, _ = FLAWED[name]
    assert parse(record("string", name="New"), ("old", flawed)).flaw == ""


@pytest.mark.parametrize(
    ("type_", "default"),
    [
        (["null", "int"], 5),
        ("double", 1),
        ("double", "NaN"),
        ("bytes", "\u00ff"),
        ("long", -(2**63)),
        ({"type": "array", "items": ["null", "R"]}, [None, {"f": []}]),
        ({"type": "map", "values": "int"}, {"a": 1}),
        ({"type": "record", "name": "S", "fields": [{"name": "g", "type": "int", "default": 1}]}, {}),
    ],
)
def test_defaults_of_their_type_are_accepted(type_, default):
    assert parse(with_default(type_, default)).flaw == ""


def test_an_error_in_a_reference_names_it():
    with pytest.raises(SchemaParseError, match="In the reference L: L: `fields` is missing"):
        parse(record("L"), ("L", {"type": "record", "name": "L"}))
