"""`produce --encode` and `consume --decode` on a real node: what goes in comes out, or stays bytes."""

import json
from pathlib import Path

import pytest
from google.protobuf.any_pb2 import Any as AnyMessage

from penstock.client import blocking
from penstock.client.schemas.codec import head_of
from tests.commands import run_command

pytestmark = pytest.mark.long

CARD = {"type": "record", "name": "Card", "fields": [{"name": "pin", "type": "bytes"}]}
FIELDS = {
    "id": "long",
    "price": {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2},
    "at": ["null", {"type": "long", "logicalType": "timestamp-micros"}],
    "day": {"type": "int", "logicalType": "date"},
    "ratios": {"type": "array", "items": "double"},
    "pay": ["null", "bytes", "string", CARD],
    "more": {"type": "map", "values": ["null", "Card"]},
}
ORDER = json.dumps({"type": "record", "name": "Order", "fields": [{"name": n, "type": t} for n, t in FIELDS.items()]})
AVRO_LINE = (
    '{"id": 9007199254740993, "price": "12345678901234567890.10", "at": "2026-01-31T12:00:00.000001+00:00", '
    '"day": "2026-01-31", "ratios": [0.1, "NaN"], "pay": %s, "more": {"a": {"pin": "1234"}, "b": null}}'
)
EVENT = """syntax = "proto3"; import "google/protobuf/any.proto";
message Event { google.protobuf.Any data = 1; int64 id = 2; } message Own { string name = 1; }"""
CASES = {
    "avro": (
        ORDER,
        [AVRO_LINE % pay for pay in ('"NaN"', '{"pin": {"$base64": "1234"}}', '{"$base64": "/w=="}', "null")],
    ),
    "json": ('{"type": "object"}', ['{"a": [0.10000000000000000001, 1E+400, 0.5], "b": 123456789012345678901234}']),
    "protobuf": (EVENT, ['{"data": {"@type": "type.googleapis.com/Own", "name": "é"}, "id": "9007199254740993"}']),
}


@pytest.fixture(scope="module")
def node(start_cluster) -> str:
    return start_cluster(1).bootstrap


class Topic:
    def __init__(self, node: str, name: str, file: Path, capfd) -> None:
        self.node, self.name, self._file, self._capfd = node, name, file, capfd
        with blocking.Admin(node) as admin:
            admin.create_topic(name, 1)

    def register(self, text: str, form: str, part: str = "value") -> bytes:
        with blocking.Admin(self.node) as admin:
            return head_of(admin.register_schema(f"{self.name}-{part}", text, format=form).id)

    def produce(self, lines: list[str], *options: str) -> tuple[int, str]:
        self._file.write_text("".join(f"{line}\n" for line in lines))
        code, _, err = run_command(self._capfd, "produce", self.name, self._file, "-b", self.node, *options, code=None)
        return code, err

    def send(self, *values: bytes) -> None:
        with blocking.Producer(self.node) as producer:
            producer.send_many_nowait(self.name, values)

    def decoded(self, *options: str) -> list[str]:
        command = "consume", self.name, "-b", self.node, "--from-beginning", "--exit-at-end", "--decode"
        return run_command(self._capfd, *command, *options).out.splitlines()


@pytest.fixture
def topic(node: str, tmp_path: Path, capfd) -> Topic:
    return Topic(node, tmp_path.name, tmp_path / "lines", capfd)


@pytest.mark.parametrize("form", CASES)
def test_lines_come_back_as_they_were(topic: Topic, form: str) -> None:
    schema, lines = CASES[form]
    topic.register(schema, form)
    code, said = topic.produce([*lines, ""], "--encode")
    assert (code, "has a schema" in said) == (0, False)
    assert topic.decoded() == lines
    assert [line.partition('"value": ')[2] for line in topic.decoded("--format", "jsonl")] == [
        f'{line}, "headers": []}}' for line in lines
    ]


@pytest.mark.parametrize(
    ("form", "line", "text"),
    [
        ("avro", "hello", "is no JSON"),
        ("avro", AVRO_LINE % '{"pin": "1", "pun": 2}', "Card has no field 'pun'"),
        ("avro", (AVRO_LINE % "null").replace("9007199254740993", "1.5"), "id is 1.5, not long"),
        ("avro", (AVRO_LINE % "null").replace(".10", ".123"), "does not fit its schema"),
        ("json", "[1]", "is not of type 'object'"),
        ("json", '{"a": NaN}', "NaN is no number"),
        ("protobuf", '{"name": 1}', 'no field named "name"'),
    ],
)
def test_a_line_that_does_not_fit_stops_the_input_there(topic: Topic, form: str, line: str, text: str) -> None:
    schema, (good, *_) = CASES[form]
    topic.register(schema, form)
    code, said = topic.produce([good, line, good], "--encode")
    assert (code, topic.decoded()) == (1, [good])
    assert all(part in said for part in ("line 2 has a value that", text, "--from-line 2")), said


@pytest.mark.parametrize(
    ("schema", "form", "key", "data"),
    [
        ('{"properties": {"id": {"type": "integer"}}}', "json", '{"id":1}', b'{"id":1}'),
        ('{"type": "object"}', "json", '{ "id": 1.10, "n": "a \\u00fc" }', '{"id":1.10,"n":"a ü"}'.encode()),
        ('{"type": "string"}', "json", "müller", '"müller"'.encode()),
        ('["string", {"type": "array", "items": "int"}]', "avro", "[1]", b"\2\2\2\0"),
    ],
)
def test_a_key_has_the_bytes_that_a_program_would_give_it(topic: Topic, schema, form, key, data) -> None:
    head = topic.register(schema, form, "key")
    assert topic.produce([f"{key}\tplain"], "--encode", "--property", "parse.key=true")[0] == 0
    with blocking.Consumer(topic.node, topics=[topic.name]) as consumer:
        assert next(iter(consumer)).key == head + data


def test_keys_are_encoded_too(topic: Topic) -> None:
    head = topic.register('"string"', "avro", "key")
    keys = ["a\tplain", "17\tplain", '"a"\tplain', "[eu] shop\tplain"]
    assert topic.produce(keys, "--encode", "--property", "parse.key=true")[0] == 0
    assert topic.decoded("--property", "print.key=true") == keys
    with blocking.Consumer(topic.node, topics=[topic.name]) as consumer:
        assert next(iter(consumer)).key == head + b"\x02a"


def test_plain_text_for_a_topic_with_a_schema_gets_a_remark(topic: Topic) -> None:
    assert "schema" not in topic.produce(["{}"])[1]
    code, said = topic.produce(["{}"], "--encode")
    assert code != 0
    assert "has no schema" in said
    topic.register(ORDER, "avro")
    code, said = topic.produce(["{}"])
    assert (code, "has a schema, but line 1 is not encoded" in said) == (0, True)


FOREIGN = AnyMessage(type_url="type.googleapis.com/shop.Order", value=b"\x08\x01").SerializeToString()


@pytest.mark.parametrize(
    ("schema", "form", "good", "odd"),
    [
        (EVENT, "protobuf", b"\0\x10\x01", b"\0\n" + bytes([len(FOREIGN)]) + FOREIGN),
        (EVENT, "protobuf", b"\0\x10\x01", b"\0\x10\x01\x18\x05"),
        ('"long"', "avro", b"\x02", b"\x02more"),
        ('{"type": "object"}', "json", b"{}", b'{"a": 1, "a": 2}'),
    ],
    ids=["a foreign Any", "an unknown field", "bytes after the value", "a name twice"],
)
def test_what_cannot_be_shown_exactly_stays_bytes(
    topic: Topic, schema: str, form: str, good: bytes, odd: bytes
) -> None:
    head = topic.register(schema, form)
    topic.send(head + good, head + odd, head + good)
    first, second, third = (json.loads(line)["value"] for line in topic.decoded("--format", "jsonl"))
    assert first == third != (head + good).decode()
    assert second.encode() == head + odd


SALE = {"customer": "string", "amount": ["null", "int"], "price": "double", "paid": "boolean"}
SALES = {
    "avro": json.dumps({"type": "record", "name": "Sale", "fields": [{"name": n, "type": t} for n, t in SALE.items()]}),
    "json": '{"properties": {"amount": {"type": "integer"}, "price": {"type": "number"}, "paid": {"type": "boolean"}}}',
    "protobuf": """syntax = "proto3";
        message Sale { string customer = 1; optional int32 amount = 2; double price = 3; optional bool paid = 4; }""",
}


@pytest.mark.parametrize(("form", "reading"), [("avro", "csv"), ("json", "auto"), ("protobuf", "csv")])
def test_cells_get_the_types_of_their_fields_until_one_does_not_fit(topic: Topic, form: str, reading: str) -> None:
    topic.register(SALES[form], form)
    rows = ["customer,amount,price,paid", "017,2,12.50,true", "018,,3.2,FALSE", '019,1,"3,20",true']
    code, said = topic.produce(rows, "--input", reading, "--key", "customer", "--encode")
    assert [{"amount": None} | json.loads(line) for line in topic.decoded()] == [
        {"customer": "017", "amount": 2, "price": 12.5, "paid": True},
        {"customer": "018", "amount": None, "price": 3.2, "paid": False},
    ]
    assert code == 1
    assert all(part in said for part in ("line 4", "column 'price' has '3,20'", "--from-line 4")), said


def test_one_cell_can_be_the_key_or_the_value(topic: Topic) -> None:
    topic.register('"long"', "avro", "key")
    topic.register('["null", "boolean", {"type": "array", "items": "int"}]', "avro")
    options = "--input", "csv", "--key", "id", "--value-column", "x", "--encode"
    code, said = topic.produce(["id,x", "007,TRUE", "8,[1]", "9,maybe"], *options)
    assert topic.decoded("--property", "print.key=true") == ["7\ttrue", "8\t[1]"]
    assert (code, "its cell has 'maybe'" in said) == (1, True)


def test_a_point_that_may_group_thousands_gets_a_remark(topic: Topic) -> None:
    topic.register(SALES["avro"], "avro")
    for row, has_remark in (("1.250;1;2.5;1", False), ("c,1,1.250,1", False), ("c;1;1.250;1", True)):
        code, said = topic.produce([row[-2].join(SALE), row], "--input", "csv", "--encode")
        assert (code, "'1.250' in column 'price'" in said, "thousands" in said) == (0, has_remark, has_remark)


def test_strings_of_json_do_not_become_numbers(topic: Topic) -> None:
    topic.register(SALES["avro"], "avro")
    line = '{"customer": "c", "amount": "2", "price": 1, "paid": true}'
    assert topic.produce([line], "--input", "auto", "--encode")[0] == 1


def test_a_spreadsheet_with_decimal_commas_and_its_own_times(topic: Topic) -> None:
    fields = [{"name": name, "type": FIELDS[name]} for name in ("price", "at")]
    topic.register(json.dumps({"type": "record", "name": "Row", "fields": fields}), "avro")
    rows = ["price;at", "1.234,50;2026/1/31 2:30:00.0000001 PM", "19,99;2026-01-31 14.30"]
    options = "--input", "csv", "--timestamp-column", "at"
    assert topic.produce(rows, *options, "--decimal-comma")[0] == 2
    assert "add --decimal-comma" in topic.produce(rows, *options, "--encode")[1]
    code, said = topic.produce(rows, *options, "--encode", "--decimal-comma")
    assert [json.loads(line) for line in topic.decoded()] == [{"price": "1234.50", "at": "2026-01-31T14:30:00+00:00"}]
    assert code == 1
    assert all(part in said for part in ("cut to microseconds", "cut to milliseconds", "line 3 has the at")), said
