"""What becomes of keys and values in a table, for each format."""

import json
import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from penstock.client import InvalidSchemaError, concat_pieces
from penstock.client.schemas.codec import head_of
from penstock.client.tables.arrow_types import MAX_DEPTH
from penstock.client.tables.json_values import MAX_INFERRED_FIELDS, SAMPLE_VALUES
from penstock.client.tables.options import TableConfig
from penstock.client.tables.parquet import write_parquet
from penstock.client.tables.rows import MAX_UNKNOWN_SCHEMAS, TableBuilder
from tests.client.tables.samples import avro, builder, fields_in, proto, proto_of, record, record_of, table_of, text_of

pytestmark = pytest.mark.long

NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)
PAIR = record_of(a="long", b="long")


def avro_rows(*versions):
    """Each argument is a schema and a value of it."""
    schemas = {number: text_of("avro", schema) for number, (schema, _) in enumerate(versions, 1)}
    return table_of([avro(number, *version) for number, version in enumerate(versions, 1)], schemas)


def json_rows(*values, schema=None, **uses):
    head, schemas = (b"", {}) if schema is None else (head_of(1), {1: text_of("json", schema, **uses)})
    return table_of([head + (one if isinstance(one, bytes) else json.dumps(one).encode()) for one in values], schemas)


def bad_rows(table):
    return [row for row, error in enumerate(table["_error"].to_pylist()) if error]


def test_a_row_has_all_of_its_record():
    records = [
        record(7, b'{"a": 1}', b"k", partition=2, time_ms=1, headers=[("h", b"1"), ("h", None)]),
        record(8, None),
    ]
    first, tombstone = builder().table_of(records).to_pylist()
    assert first == {
        "a": 1,
        "_key": "k",
        "_time": datetime(1970, 1, 1, 0, 0, 0, 1000, UTC),
        "_partition": 2,
        "_offset": 7,
        "_headers": [{"key": "h", "value": b"1"}, {"key": "h", "value": None}],
        "_tombstone": False,
    } | dict.fromkeys(["_schema_id", "_error", "_raw", "_raw_key"])
    assert (tombstone["a"], tombstone["_tombstone"], tombstone["_error"]) == (None, True, None)


def test_a_field_that_is_named_like_a_column_gets_an_underscore():
    own = [*table_of([]).column_names, "_value", "_KEY", "_key_"]
    assert fields_in(json_rows(dict.fromkeys(own, 1))) == [{f"{name}_": 1 for name in own}]


def test_plain_data_is_kept_and_counted_until_its_format_is_named(caplog):
    values, made = [b"line", b"\xff", b"", b"[1]"], builder()
    assert made.table_of([record(0, value) for value in values])["_raw"].to_pylist() == values
    made.warn_of_undecoded()
    assert "4 records of topic 't' could not be decoded" in caplog.text
    assert table_of(values, value_format="bytes")["_value"].to_pylist() == values
    assert table_of(values, value_format="text")["_value"].to_pylist() == ["line", None, "", "[1]"]
    assert table_of(values, value_format="json")["_value"].to_pylist() == [None, None, None, [1]]


def test_keys_have_schemas_only_if_the_topic_has_a_subject_for_them():
    schemas, key = {1: text_of("avro", PAIR)}, avro(1, PAIR, {"a": 1, "b": 2})
    records = [record(0, None, key), record(1, None, b"\xff")]
    for made in (builder(schemas, {"t-key": [1]}), builder(schemas, {}, key_format="schema")):
        found = made.table_of(records).to_pydict()
        assert (found["_key"], found["_raw_key"]) == ([{"a": 1, "b": 2}, None], [None, b"\xff"])
    assert builder(schemas, {}).table_of(records)["_key"].to_pylist() == [key.decode(), None]
    assert builder(key_format="bytes").table_of(records)["_key"].to_pylist() == [key, b"\xff"]


def test_binary_values_do_not_flood_the_registry():
    asked = []
    values = [record(number, head_of(number)) for number in range(2 * MAX_UNKNOWN_SCHEMAS)]
    assert TableBuilder("t", TableConfig(), {}, asked.append).table_of(values)["_raw"].null_count == 0
    assert len(asked) == MAX_UNKNOWN_SCHEMAS


# ---- Versions.


def test_versions_share_their_columns_and_keep_their_order():
    old, new = record_of(id="int", gone="string"), record_of(id="long", added="boolean")
    schemas = {1: text_of("avro", old), 2: text_of("avro", new)}
    values = [avro(2, new, {"id": 2**40, "added": True}), avro(1, old, {"id": 1, "gone": "x"})] * 2
    table = table_of(values, schemas)
    assert fields_in(table) == [{"id": 2**40, "gone": None, "added": True}, {"id": 1, "gone": "x", "added": None}] * 2
    assert table["_schema_id"].to_pylist() == [2, 1, 2, 1]


def test_each_piece_has_the_columns_of_all_registered_versions():
    old, new = record_of(id="int"), record_of(id="long", added="boolean")
    made = builder({1: text_of("avro", old), 2: text_of("avro", new)})
    pieces = [[], [record(0, avro(1, old, {"id": 1}))], [record(1, avro(2, new, {"id": 1, "added": True}))]]
    assert len({made.table_of(records).schema for records in pieces}) == 1


def decimal_of(precision, scale):
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}


def time_of(name, kind="long"):
    return {"type": kind, "logicalType": name}


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (("int", 1), ("double", 0.5), [1.0, 0.5]),
        (("long", 1), ("string", "x"), ["1", "x"]),
        (("string", "x"), ("bytes", b"\xff"), [b"x", b"\xff"]),
        (
            (decimal_of(4, 1), Decimal("123.4")),
            (decimal_of(3, 3), Decimal(".125")),
            [Decimal("123.4"), Decimal(".125")],
        ),
        ((time_of("timestamp-millis"), NOON), (time_of("timestamp-micros"), NOON), [NOON, NOON]),
        ((record_of("In", a="int"), {"a": 1}), ("string", "x"), ['{"a":1}', "x"]),
        (({"type": "array", "items": "int"}, [1]), ({"type": "array", "items": "string"}, ["x"]), [["1"], ["x"]]),
        (({"type": "map", "values": "int"}, {"k": 1}), ({"type": "map", "values": "double"}, {}), [[("k", 1.0)], []]),
    ],
)
def test_a_field_whose_type_changed_has_one_that_holds_both(old, new, expected):
    table = avro_rows(*[(record_of(f=kind), {"f": value}) for kind, value in (old, new)])
    assert table["f"].to_pylist() == expected


def test_pieces_that_widen_make_one_table_and_one_file(tmp_path):
    values = [{"a": 1, "l": []}, {"a": 1.5, "l": [{"x": 1}], "s": {}}, {"l": [{"y": "2026-01-31"}], "s": {"t": True}}]
    made = builder()
    pieces = [made.table_of([record(0, None), record(1, json.dumps(one).encode())])[1:] for one in values]
    expected = [
        {"a": 1.0, "l": [], "s": None},
        {"a": 1.5, "l": [{"x": 1, "y": None}], "s": {"t": None}},
        {"a": None, "l": [{"x": None, "y": "2026-01-31"}], "s": {"t": True}},
    ]
    assert fields_in(concat_pieces(pieces)) == expected
    assert concat_pieces(pieces).schema == pieces[-1].schema
    write_parquet(pieces, tmp_path / "t.parquet")
    assert fields_in(pq.read_table(tmp_path / "t.parquet")) == expected
    assert [path.name for path in tmp_path.iterdir()] == ["t.parquet"]


def test_a_schema_that_cannot_be_mapped_is_an_error_only_for_its_records():
    wide = "long"
    for level in range(18):
        wide = record_of(f"L{level}", left=wide, right=f"L{level - 1}" if level else "long")
    schemas = {1: text_of("avro", wide), 2: text_of("avro", PAIR)}
    assert fields_in(table_of([avro(2, PAIR, {"a": 1, "b": 2})], schemas)) == [{"a": 1, "b": 2}]
    with pytest.raises(
        InvalidSchemaError, match="schema 1 cannot be mapped to columns: it has more than 10,000 fields"
    ):
        table_of([head_of(1)], schemas)


# ---- Avro.


def test_logical_types_of_avro():
    fields = {
        "price": (decimal_of(9, 2), Decimal("-1.25")),
        "at": (time_of("timestamp-millis"), NOON),
        "local": (time_of("local-timestamp-micros"), NOON.replace(tzinfo=None)),
        "day": (time_of("date", "int"), date(2026, 1, 31)),
        "clock": (time_of("time-millis", "int"), time(12, 30)),
        "id": (time_of("uuid", "string"), str(uuid.UUID(int=1))),
        "state": ({"type": "enum", "name": "State", "symbols": ["ON"]}, "ON"),
        "hash": ({"type": "fixed", "name": "Hash", "size": 2}, b"ab"),
        "unknown": (time_of("money"), 3),
    }
    value = {name: one for name, (_, one) in fields.items()}
    schema = record_of(**{name: ["null", kind] for name, (kind, _) in fields.items()}, huge=decimal_of(50, 1))
    assert fields_in(avro_rows((schema, value | {"huge": Decimal("0.5")}))) == [value | {"huge": "0.5"}]


def test_a_union_of_several_types_has_a_field_for_each():
    schema = record_of(u=["null", "string", "long", record_of("a.Paid", id="int"), record_of("a.Sent", id="int")])
    table = avro_rows(*[(schema, {"u": one}) for one in (None, "x", 1, ("a.Sent", {"id": 2}))])
    none = dict.fromkeys(["string", "long", "Paid", "Sent"])
    assert table["u"].to_pylist() == [None, none | {"string": "x"}, none | {"long": 1}, none | {"Sent": {"id": 2}}]


def test_values_that_are_no_records_are_in_one_column():
    assert fields_in(avro_rows(("string", "x"), (["null", record_of(a="int")], {"a": 1}))) == [
        {"_value": "x", "a": None},
        {"_value": None, "a": 1},
    ]
    assert fields_in(table_of([head_of(1) + b"raw"], {1: text_of("avro", "bytes")})) == [{"_value": b"raw"}]


def test_a_reference_of_avro_is_followed():
    schema = text_of("avro", record_of("Outer", one="Row", two="Row"), Row=text_of("avro", PAIR))
    assert fields_in(table_of([head_of(1) + b"\2\4\6\x08"], {1: schema})) == [
        {"one": {"a": 1, "b": 2}, "two": {"a": 3, "b": 4}}
    ]


def test_recursion_becomes_json_and_endless_depth_is_a_bad_record():
    schema = record_of(next=["null", "Row"])
    values = [avro(1, schema, {"next": {"next": {"next": None}}}), head_of(1) + b"\2" * 500_000 + b"\0"]
    values += [head_of(1) + b"\0" + b"\2" * 500_000, values[0]]  # the depth is behind the end of the value
    table = table_of(values, {1: text_of("avro", schema)})
    assert (table["next"][0].as_py(), bad_rows(table)) == ('{"next":{"next":null}}', [1, 2])
    assert table["_error"][1].as_py() == "value: it is nested more than 200 levels deep"


def test_an_endless_array_of_nulls_is_a_bad_record():
    schema = text_of("avro", record_of(nulls={"type": "array", "items": "null"}))
    assert bad_rows(table_of([head_of(1) + b"\2\0", head_of(1) + b"\xfe\xff\x7f\0"], {1: schema})) == [1]


def test_a_bad_avro_value_does_not_shift_the_others():
    values = [head_of(1) + data for data in (b"\2\4", b"\2", b"\2\4\6", b"\6\x08", b"\2\4\6")] + [head_of(9), b"text"]
    table = table_of(values, {1: text_of("avro", PAIR)})
    assert table["b"].to_pylist() == [2, None, None, 4, None, None, None]
    assert table["_raw"].to_pylist() == [None, *values[1:3], None, *values[4:]]
    assert bad_rows(table) == [1, 2, 4, 5, 6]
    # One is too short, and the next too long by as much: together they have the length of two good values.
    values = [head_of(1) + bytes(7), head_of(1) + bytes(9)]
    assert bad_rows(table_of(values, {1: text_of("avro", "double")})) == [0, 1]


# ---- JSON.


@pytest.mark.parametrize("before", [0, SAMPLE_VALUES])
def test_json_without_a_schema_whose_types_vary(before):
    first = {"n": 1, "mixed": 1, "day": "2026-01-31", "big": 1}
    table = json_rows(*[first] * (before + 1), {"n": 0.5, "mixed": {"a": [True]}, "big": 2**70, "new": None})
    assert fields_in(table)[before:] == [
        {"n": 1.0, "mixed": "1", "day": "2026-01-31", "big": "1", "new": None},
        {"n": 0.5, "mixed": '{"a":[true]}', "day": None, "big": str(2**70), "new": None},
    ]


@pytest.mark.parametrize(
    "bad",
    [
        [b'{"a":"x"}}{"v":{"a":"y"}'],
        [b'{"a":', b'{"a":"x"}}'],
        [b'{"a":"\xff"}'],
        [b'{"a":"\\ud800"}'],
        [b'{"a":' * 100_000],
    ],
)
def test_a_bad_json_value_does_not_shift_the_others(bad):
    table = json_rows(*[{"a": "first"}] * SAMPLE_VALUES, *bad, {"a": "last"})
    assert table["a"].to_pylist()[SAMPLE_VALUES:] == [*[None] * len(bad), "last"]
    assert table["_raw"].drop_null().to_pylist() == bad


def test_deep_json_and_objects_with_too_many_names_become_text(tmp_path):
    deep = 1
    for _ in range(100):
        deep = [deep]
    table = json_rows(*[{"deep": deep, "counts": {f"user{number}": 1}} for number in range(MAX_INFERRED_FIELDS + 1)])
    assert table["counts"][7].as_py() == '{"user7":1}'
    assert str(table["deep"].type).count("list") == MAX_DEPTH - 1
    write_parquet([table], tmp_path / "t.parquet")
    assert pq.read_table(tmp_path / "t.parquet")["deep"][0].as_py() == table["deep"][0].as_py()


def test_a_json_schema_gives_the_types_and_other_fields_are_kept():
    properties = {
        "at": {"type": "string", "format": "date-time"},
        "day": {"anyOf": [{"type": "string", "format": "date"}, {"type": "null"}]},
        "price": {"type": ["number", "null"]},
        "either": {"type": ["integer", "string"]},
        "counts": {"type": "object", "additionalProperties": {"type": "integer"}},
        "own": {"$ref": "#/$defs/own"},
        "other": {"$ref": "other.json"},
        "again": {"$ref": "#"},
    }
    schema = {"properties": properties, "$defs": {"own": {"type": "array", "items": {"type": "number"}}}}
    value = {"price": 1, "either": 1, "counts": {"a": 1}, "own": [1], "other": 1, "again": {"price": 2}, "more": True}
    value |= {"at": "2026-01-31T13:00:00+01:00", "day": "2026-01-31"}
    table = json_rows(value, schema=schema, **{"other.json": text_of("json", {"type": "number"})})
    changed = {"at": NOON, "day": NOON.date(), "either": "1", "counts": [("a", 1)], "again": '{"price":2}'}
    assert fields_in(table) == [value | changed]
    assert table["price"].type == table["other"].type == table["own"].type.value_type == pa.float64()


def test_a_value_that_contradicts_its_json_schema_is_bad():
    schema = {"properties": {"n": {"type": "integer"}, "l": {"type": "array", "items": {"type": "string"}}}}
    table = json_rows(
        {"n": 1}, {"n": 1.5}, {"n": "1"}, {"n": True}, {"l": "abc"}, [], {"n": 2**64}, {"n": 2.0}, schema=schema
    )
    assert (table["n"].drop_null().to_pylist(), bad_rows(table)) == ([1, 2**64, 2], [1, 2, 3, 4, 5])


# ---- Protobuf.

ORDER = proto_of("""
    dependency: ["google/protobuf/timestamp.proto", "google/protobuf/wrappers.proto", "google/protobuf/struct.proto",
                 "google/protobuf/duration.proto", "confluent/type/decimal.proto"]
    message_type { name: "Order"
        field { name: "id" number: 1 type: TYPE_UINT64 }
        field { name: "state" number: 2 type_name: ".State" }
        field { name: "lines" number: 3 label: LABEL_REPEATED type_name: ".Line" }
        field { name: "counts" number: 4 label: LABEL_REPEATED type_name: ".Order.CountsEntry" }
        field { name: "at" number: 5 type_name: ".google.protobuf.Timestamp" }
        field { name: "wrapped" number: 6 type_name: ".google.protobuf.Int32Value" }
        field { name: "free" number: 7 type_name: ".google.protobuf.Value" }
        field { name: "parent" number: 8 type_name: ".Order" }
        field { name: "card" number: 9 type: TYPE_BYTES oneof_index: 0 }
        field { name: "took" number: 10 type_name: ".google.protobuf.Duration" }
        field { name: "price" number: 11 type_name: ".confluent.type.Decimal" }
        oneof_decl { name: "payment" }
        nested_type { name: "CountsEntry" options { map_entry: true }
            field { name: "key" number: 1 type: TYPE_STRING } field { name: "value" number: 2 type: TYPE_INT32 } } }
    message_type { name: "Line" field { name: "product" number: 1 type: TYPE_STRING } }
    enum_type { name: "State" value { name: "NEW" number: 0 } }""")


def test_the_types_of_protobuf():
    text = f"""id: {2**64 - 1} state: 7 lines {{ product: "tea" }} counts {{ key: "a" value: 1 }} wrapped {{}} card: ""
        at {{ seconds: {NOON.timestamp():.0f} }} free {{ bool_value: true }} parent {{ state: 7 }}
        took {{ seconds: -1 nanos: -1000 }} price {{ value: "\\377" scale: 2 }}"""
    full, empty = fields_in(table_of([proto(1, ORDER, text), proto(1, ORDER, "")], {1: ORDER}))
    assert full == {
        "id": 2**64 - 1,
        "state": "7",
        "lines": [{"product": "tea"}],
        "counts": [("a", 1)],
        "at": NOON,
        "wrapped": 0,
        "free": "true",
        "parent": '{"state":7}',
        "card": b"",
        "took": -timedelta(seconds=1, microseconds=1),
        "price": "-0.01",
    }
    assert empty == dict.fromkeys(full) | {"id": 0, "state": "NEW", "lines": [], "counts": []}


def test_protobuf_with_several_types_and_bad_messages():
    line = proto(1, ORDER, 'product: "tea"', path=b"\2\2")
    table = table_of([line, line[:-1], head_of(1), head_of(1) + b"\2\x10", proto(1, ORDER, "id: 1")], {1: ORDER})
    assert (table["product"][0].as_py(), table["id"][4].as_py(), bad_rows(table)) == ("tea", 1, [1, 2, 3])
    assert fields_in(table_of([line], {1: ORDER})) == [{"product": "tea"}]


def test_signed_and_unsigned_versions_of_a_protobuf_field_stay_numbers():
    message = 'message_type {{ name: "M" field {{ name: "n" number: 1 type: TYPE_{} label: LABEL_OPTIONAL }} }}'
    schemas = {1: proto_of(message.format("INT64")), 2: proto_of(message.format("UINT64"))}
    table = table_of([proto(1, schemas[1], "n: -1"), proto(2, schemas[2], f"n: {2**64 - 1}")], schemas)
    assert table["n"].to_pylist() == [-1, 2**64 - 1]


def test_many_names_in_inner_objects_do_not_take_the_other_columns_away():
    maker, names = builder(), [f"user{number}" for number in range(MAX_INFERRED_FIELDS - 100)]
    values = [{"price": 1}, {"price": 2, "seen": dict.fromkeys(names, 1), "liked": dict.fromkeys(names[:200], 1)}]
    table = concat_pieces([maker.table_of([record(0, json.dumps(one).encode())]) for one in values])
    assert (table["price"].to_pylist(), table["seen"].type) == ([1, 2], pa.string())


def test_a_warning_says_when_a_value_has_too_many_names_for_columns(caplog):
    maker = builder()
    for value in ({"price": 1}, dict.fromkeys(range(MAX_INFERRED_FIELDS + 1), 1), {"price": 2}):
        table = maker.table_of([record(0, json.dumps(value).encode())])
    assert fields_in(table) == [{"price": 2, "_value": None}]
    assert caplog.text.count("more than 500 undeclared names") == 1


def test_a_name_with_a_zero_byte_is_a_bad_record():
    # DuckDB and Polars get names as C strings, and would take this field for "a".
    table = json_rows({"a": 1}, {"a\0b": 2})
    assert (fields_in(table), bad_rows(table)) == ([{"a": 1}, {"a": None}], [1])


def test_a_time_of_a_json_schema_is_never_misread():
    schema = {"properties": {"at": {"type": "string", "format": "date-time"}}}
    times = ["2026-01-31 14:30", "2026-01-31 14.30", "2026-01-31 02:30:00.000000 PM +00:00"]
    clear, unclear, afternoon = (json_rows({"at": text}, schema=schema)["at"][0].as_py() for text in times)
    assert (str(clear), unclear) == ("2026-01-31 14:30:00+00:00", None)
    assert afternoon in (clear, None)  # newer versions of Python refuse it
