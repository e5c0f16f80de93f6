"""The latest values of a topic whose keys were written with several versions of their schema."""

import json

import pytest

from penstock.client import read_table
from penstock.client.blocking import Admin, Producer
from penstock.client.schemas.codec import head_of
from penstock.client.tables.key_versions import KeyMatcher
from penstock.client.tables.latest import latest_of
from penstock.client.tables.options import TableConfig
from tests.client.tables.samples import avro, proto, proto_of, record, record_of, text_of

pytestmark = pytest.mark.long

INT, LONG = record_of(id="int"), record_of(id="long")
REGIONAL = record_of(id="long", region="string")
REGIONAL["fields"][1]["default"] = "eu"
RENAMED = record_of(number="long")
RENAMED["fields"][0]["aliases"] = ["id"]
TWINS = [record_of("Customer", id="long"), record_of("Supplier", id="long")]


def message(*fields):
    listed = " ".join(f'field {{ name: "{name}" number: {at} type: TYPE_{kind} }}' for name, at, kind in fields)
    return proto_of(f'message_type {{ name: "Key" {listed} }}')


def latest(schemas, records):
    """Return the values of the latest records. The schemas have the ids from 1 on."""
    by_id = dict(enumerate(schemas, 1))
    chunks = latest_of([(records, {})], {}, TableConfig(), KeyMatcher("t", list(by_id), by_id.get).same_keys)
    return [one.value for some, _ in chunks for one in some]


def in_order(schemas, *keys):
    """Write each key with its offset as its value, and return the offsets of the latest records."""
    return list(map(int, latest(schemas, [record(at, b"%d" % at, key) for at, key in enumerate(keys)])))


def of_avro(*keys):
    """As `in_order`, for pairs of a schema and a key. The schemas are registered in the order of their first use."""
    texts = list(dict.fromkeys(json.dumps(schema) for schema, _ in keys))
    encoded = [avro(texts.index(json.dumps(schema)) + 1, schema, key) for schema, key in keys]
    return in_order([text_of("avro", json.loads(text)) for text in texts], *encoded)


def test_a_key_is_updated_and_deleted_after_its_field_has_widened(penstock_broker, caplog):
    at, topic = penstock_broker.bootstrap, penstock_broker.new_topic()
    with Admin(at) as admin:
        admin.add_partitions(topic, 5)
    for schema, time_ms, values in ((INT, 1, {1: b"old", 2: b"old", 3: b"kept"}), (LONG, 2, {1: b"new", 2: None})):
        with Producer(at, key_schema=schema) as producer:
            for key, value in values.items():
                producer.send(topic, value, key={"id": key}, timestamp_ms=time_ms)
    table = read_table(at, topic, latest=True, value_format="text")
    assert sorted((row["_key"]["id"], row["_value"]) for row in table.to_pylist()) == [(1, "new"), (3, "kept")]
    assert "schema" not in caplog.text
    assert len(read_table(at, topic, latest=True, value_format="text", key_format="bytes")) == 4


@pytest.mark.parametrize(
    ("old", "old_key", "new", "new_key", "other_key"),
    [
        ("int", 1, "long", 1, 2),
        ("int", 1, "double", 1.0, 1.5),
        ("string", "é", ["null", "bytes"], "é".encode(), b"e"),
        (INT, {"id": 1}, record_of(id=["null", "long"]), {"id": 1}, {"id": None}),
        (INT, {"id": 1}, REGIONAL, {"id": 1, "region": "eu"}, {"id": 1, "region": "us"}),
        (INT, {"id": 1}, RENAMED, {"number": 1}, {"number": 2}),
        (REGIONAL, {"id": 1, "region": "us"}, LONG, {"id": 1}, {"id": 2}),
        (
            record_of(a="int", b="int"),
            {"a": 1, "b": 2},
            record_of(b="int", a="int"),
            {"a": 1, "b": 2},
            {"a": 2, "b": 1},
        ),
    ],
)
def test_avro_keys_are_the_same_if_they_resolve_to_the_same(old, old_key, new, new_key, other_key, caplog):
    assert of_avro((old, old_key), (new, new_key), (new, other_key)) == [1, 2]
    assert of_avro((old, old_key), (new, new_key), (old, old_key)) == [2]
    assert not caplog.text


@pytest.mark.parametrize(
    "keys",
    [
        [(INT, {"id": 1}), (record_of(id="string"), {"id": "1"})],
        [(INT, {"id": 1}), (record_of(id="int", region="string"), {"id": 1, "region": "eu"})],
        [(REGIONAL, {"id": 1, "region": "eu"}), (REGIONAL, {"id": 1, "region": "us"}), (LONG, {"id": 1})],
        [
            (REGIONAL, {"id": 1, "region": "eu"}),
            (REGIONAL | {"doc": "another version"}, {"id": 1, "region": "us"}),
            (LONG, {"id": 1}),
        ],
        [("long", 2**53 + 1), ("double", 2.0**53)],
        [(TWINS, ("Customer", {"id": 1})), (["null", *TWINS], ("Supplier", {"id": 1}))],
    ],
)
def test_avro_keys_that_do_not_resolve_or_would_lose_a_difference_stay_apart_with_a_warning(keys, caplog):
    assert of_avro(*keys) == list(range(len(keys)))
    assert "may have several rows" in caplog.text


def test_offsets_decide_within_a_partition_and_times_between_partitions():
    schemas, old, new = [text_of("avro", "int"), text_of("avro", "long")], avro(1, "int", 1), avro(2, "long", 1)
    assert latest(schemas, [record(0, b"old", old, time_ms=9), record(1, b"new", new)]) == [b"new"]
    assert latest(schemas, [record(7, b"old", old, partition=1), record(0, None, new, time_ms=1)]) == []
    assert latest(schemas, [record(7, b"old", old, partition=1), record(0, b"new", new)]) == [b"new"]


def test_json_keys_are_compared_by_their_values(caplog):
    schemas = [text_of("json", {}), text_of("json", {"type": "object"})]
    old = [b'{"id":1,"in":"eu"}', b'{"id":9007199254740993,"in":"eu"}']
    new = [b'{"in": "eu", "id": 1.0, "more": null}', b'{"id":9007199254740992.0,"in":"eu"}', b'{"id":true,"in":"eu"}']
    assert in_order(schemas, *(head_of(1) + key for key in old), *(head_of(2) + key for key in new)) == [1, 2, 3, 4]
    assert not caplog.text
    assert in_order(schemas, head_of(1) + b'{"id":1}', head_of(2) + b'{"id":"1"}') == [0, 1]
    assert "may have several rows" in caplog.text


def test_protobuf_keys_are_compared_by_the_numbers_of_their_fields(caplog):
    old, new = message(("id", 1, "INT32")), message(("number", 1, "INT64"), ("region", 2, "STRING"))
    keys = proto(1, old, "id: -1"), proto(2, new, "number: -1"), proto(2, new, 'number: -1 region: "us"')
    assert (in_order([old, new], *keys), caplog.text) == ([1, 2], "")


@pytest.mark.parametrize(("kind", "text"), [("STRING", 'id: "2"'), ("SINT32", "id: 1")])
def test_protobuf_keys_that_the_newest_version_misreads_stay_apart_with_a_warning(kind, text, caplog):
    old, new = message(("id", 1, "INT32")), message(("id", 1, kind))
    assert in_order([old, new], proto(1, old, "id: 2"), proto(2, new, text)) == [0, 1]
    assert "may have several rows" in caplog.text


@pytest.mark.parametrize("key", [head_of(1) + b"1", head_of(9) + b"\2", b"1", b""])
def test_keys_of_another_format_or_without_a_known_schema_stay_apart_with_a_warning(key, caplog):
    assert in_order([text_of("json", {}), text_of("avro", "long")], key, avro(2, "long", 1)) == [0, 1]
    assert "may have several rows" in caplog.text


def test_keys_of_one_schema_are_not_decoded():
    assert KeyMatcher("t", [1, 2], pytest.fail).same_keys([head_of(1) + b"a", head_of(1) + b"b"]) == []
