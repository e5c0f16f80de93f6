"""A value that would overflow the stack or fill the memory gets an error that names the limit."""

import json
from dataclasses import dataclass
from io import BytesIO

import fastavro
import pytest

from penstock.client import Record, Schema
from penstock.client.schemas.avro import AvroCodec
from penstock.client.schemas.avro_limits import MAX_EMPTY_ITEMS
from penstock.client.schemas.codec import MAX_VALUE_DEPTH, EncodingError, SchemaText, head_of
from penstock.client.text.formatters import in_json, in_text, plain
from penstock.client.text.lines import encode_json_line

pytestmark = pytest.mark.long

HEAD = head_of(1)
TOO_DEEP = "nested more than 200 levels deep"


@dataclass
class Node:
    next: Node | None = None


def record(name="Node", /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


def avro(schema):
    return SchemaText("avro", json.dumps(schema))


def as_written(schema):
    return Schema.as_written().decoder(avro(schema))


def chain(levels):
    return HEAD + b"\2" * (levels - 1) + b"\0"


CHAIN = record(next=["null", "Node"])


@pytest.mark.parametrize("reader", [Schema.as_written(), Schema(Node, format="avro"), Schema(record(), format="avro")])
def test_avro_is_read_up_to_the_limit_of_depth_also_where_a_field_is_skipped(reader):
    decode = reader.decoder(avro(CHAIN))
    if fastavro.__version_info__ < (1, 15):
        assert decode(chain(MAX_VALUE_DEPTH)) is not None
    else:  # Its limit of 200 counts the record, the union and the name of each level.
        assert decode(chain(67)) is not None
        with pytest.raises(ValueError, match="nested too deeply: Maximum fastavro reader recursion depth"):
            decode(chain(MAX_VALUE_DEPTH))
    for levels in (MAX_VALUE_DEPTH + 1, 500_000):
        with pytest.raises(ValueError, match=TOO_DEEP):
            decode(chain(levels))


@pytest.mark.parametrize(
    ("inside", "step"), [({"type": "array", "items": "Node"}, b"\2"), ({"type": "map", "values": "Node"}, b"\2\0")]
)
def test_arrays_and_maps_are_levels_too(inside, step):
    with pytest.raises(ValueError, match=TOO_DEEP):
        as_written(record(next=inside))(HEAD + step * 250_000)


@pytest.mark.parametrize("data", [b"\1" * 500_000, b"\4", b"\2\2", b"\xff" * 500_000], ids=range(4))
def test_a_broken_value_of_a_recursive_schema_is_refused(data):
    with pytest.raises(ValueError, match="schema"):
        as_written(CHAIN)(HEAD + data)


def test_the_check_follows_every_type():
    values = {"null": None, "boolean": True, "int": -1, "long": -(2**63), "float": 1.5, "double": 2.5, "string": "é"}
    schema = record(
        **{kind: kind for kind in values},
        raw="bytes",
        code={"type": "fixed", "name": "Code", "size": 3},
        color={"type": "enum", "name": "Color", "symbols": ["A", "B"]},
        named={"type": "map", "values": ["Code", "Color"]},
        children={"type": "array", "items": "Node"},
    )
    leaf = values | {"raw": b"\xff" * 200, "code": b"abc", "color": "B", "named": {"a": "B"}, "children": []}
    out = BytesIO()
    fastavro.schemaless_writer(out, schema, tree := leaf | {"children": [leaf, leaf]})
    assert as_written(schema)(HEAD + out.getvalue()) == tree
    sized_block = b"\1\2\0\0"  # a negative count is followed by the size of its block
    assert as_written(record(all={"type": "array", "items": "Node"}))(HEAD + sized_block) == {"all": [{"all": []}]}


@pytest.mark.parametrize("items", ["null", record("Empty", none="null"), {"type": "fixed", "name": "F", "size": 0}])
def test_a_few_bytes_cannot_ask_for_endless_items(items):
    def data(count):
        out = BytesIO()
        fastavro.schemaless_writer(out, "long", count)
        return HEAD + out.getvalue() + b"\0"

    decode = as_written(record(items={"type": "array", "items": items}))
    assert len(decode(data(MAX_EMPTY_ITEMS))["items"]) == MAX_EMPTY_ITEMS
    with pytest.raises(ValueError, match="more than 10,000 items"):
        decode(data(MAX_EMPTY_ITEMS + 1))


def test_a_producer_writes_no_deeper_avro_than_consumers_read():
    codec, value, node = AvroCodec(avro(CHAIN)), None, None
    for _ in range(MAX_VALUE_DEPTH):
        value, node = {"next": value}, Node(node)
    assert HEAD + codec.encode(value) == HEAD + Schema(Node, format="avro").codec("avro").encode(node) == chain(200)
    loop = {}
    loop["next"] = loop
    for wrong in ({"next": value}, loop):
        with pytest.raises(EncodingError, match=TOO_DEEP):
            codec.encode(wrong)


def test_json_as_written_is_no_deeper_than_the_command_can_print():
    decode = Schema.as_written().decoder(SchemaText("json", "{}"))
    deepest = "[" * MAX_VALUE_DEPTH + "]" * MAX_VALUE_DEPTH
    assert json.dumps(plain(decode(HEAD + deepest.encode()))) == deepest
    for levels in (MAX_VALUE_DEPTH + 1, 250_000):
        with pytest.raises(ValueError, match=TOO_DEEP):
            decode(HEAD + b"[" * levels + b"]" * levels)


def test_half_a_surrogate_pair_is_printed_as_its_escape():
    value = Schema.as_written().decoder(SchemaText("json", "{}"))(HEAD + rb'{"cut": "\ud83d"}')
    one = Record("t", 0, 0, 0, None, value, (), 0)
    assert json.loads(in_text(lambda record: record.value)(one)) == value
    assert json.loads(in_json(encode_json_line)(one))["value"] == value
