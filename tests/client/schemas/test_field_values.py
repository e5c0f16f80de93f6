"""Times and numbers are stored as they were written, in CSV as in JSON, or else are refused."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client import Schema
from penstock.client.date_formats import parse_zone
from penstock.client.schemas.field_values import EpochUnit, Notation, Point
from penstock.client.schemas.json_values import avro_decoder, plain
from penstock.client.text.encoding import InputEncoder, encoded
from penstock.client.text.entries import InputError, InputProgress, InputRecord
from tests.client.schemas.test_cells import DATE, LOCAL, MILLIS, PRICE, TIME, UUID, logical
from tests.client.tables.samples import proto_of, record_of, text_of

pytestmark = pytest.mark.long

NANOS = logical("long", "timestamp-nanos")
PROTOBUF = {
    name: proto_of(f"""dependency: ["google/protobuf/timestamp.proto", "google/protobuf/struct.proto",
            "google/protobuf/wrappers.proto", "google/protobuf/any.proto"]
        enum_type {{ name: "State" value {{ name: "NEW" number: 0 }} value {{ name: "PAID" number: 1 }} }}
        message_type {{ name: "Row" field {{ name: "x" number: 1 {kind} }}
            nested_type {{ name: "Inner"
                field {{ name: "at" number: 1 type_name: ".google.protobuf.Timestamp" }}
                field {{ name: "n" number: 2 type: TYPE_DOUBLE }} }} }}""")
    for name, kind in {
        "Timestamp": 'type_name: ".google.protobuf.Timestamp"',
        "Inners": 'type_name: ".Row.Inner" label: LABEL_REPEATED',
        "Float": "type: TYPE_FLOAT",
        "Double": "type: TYPE_DOUBLE",
        "Int64": "type: TYPE_INT64",
        "Bytes": "type: TYPE_BYTES",
        "State": 'type_name: ".State"',
        **{name: f'type_name: ".google.protobuf.{name}"' for name in ("Struct", "DoubleValue", "Any")},
    }.items()
}


def stored(kind: object, text: str, form: str, *, before: str | None = None, **notation: object) -> object:
    """Return the value. `form` is csv, value-column, json for a string, or bare for other JSON."""
    is_whole = form == "value-column"
    schema = PROTOBUF.get(str(kind)) or text_of("avro", [kind] if is_whole else record_of(x=kind))
    encoders = {"value": InputEncoder(1, schema, Notation(**notation))}
    progress = InputProgress(separator=";" if form in ("csv", "value-column") else None)
    texts = [one for one in (before, text) if one is not None]
    data = texts if is_whole else ['{"x": %s}' % (one if form == "bare" else json.dumps(one)) for one in texts]
    rows = [InputRecord(line, None, one.encode()) for line, one in enumerate(data, 2)]
    *_, entry = encoded(rows, encoders, progress, has_value_column=is_whole)
    decode = avro_decoder(schema) if schema.format == "avro" else Schema.as_written().decoder(schema)
    value = plain(decode(entry.value))
    return value if is_whole else value["x"]


@pytest.mark.parametrize("form", ["csv", "json"])
@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (MILLIS, "2026-01-31 02:30:00.000000 PM +00:00", "2026-01-31T14:30:00+00:00"),
        (MILLIS, "2026-01-31 14:30:15:250", "2026-01-31T14:30:15.250000+00:00"),
        (MILLIS, "2026-01-31 9:30:00", "2026-01-31T09:30:00+00:00"),
        (MILLIS, "2026-01-31 14:30:00 UTC", "2026-01-31T14:30:00+00:00"),
        (MILLIS, "2026-01-31 14:30:00.000 -0800", "2026-01-31T22:30:00+00:00"),
        (MILLIS, "2026-01-31+01:00", "2026-01-30T23:00:00+00:00"),
        (MILLIS, "2026-01-31 14.00", "2026-01-31T14:00:00+00:00"),
        (LOCAL, "Jan 31 2026  2:30PM", "2026-01-31T14:30:00"),
        (NANOS, "1970/1/1 0:00:01,000000002", 1_000_000_002),
        (TIME, "9:30", "09:30:00"),
        (TIME, "12:05 am", "00:05:00"),
        *((TIME, text, "14:30:00") for text in ("2:30 PM", "2.30pm", "14.30.00", "T1430", "14:30:00.")),
        *((DATE, text, "2026-01-31") for text in ("2026-01-31 00:00:00", "2026/1/31", "31-Jan-2026 12:00 AM +01")),
        ([DATE, MILLIS], "2026-01-31 00:00:00", "2026-01-31T00:00:00+00:00"),
        ([MILLIS, DATE], "31 Jan 2026", "2026-01-31"),
        ("Timestamp", "2026-01-31 2:30:15:123456789 PM +0100", "2026-01-31T13:30:15.123456789Z"),
    ],
)
def test_a_time_with_one_meaning_is_stored(kind: object, text: str, value: object, form: str) -> None:
    assert stored(kind, text, form) == value


def test_protobuf_has_times_at_any_depth() -> None:
    assert stored("Inners", '[{"at": "2026-01-31 9:30"}]', "bare") == [{"at": "2026-01-31T09:30:00Z"}]
    with pytest.raises(InputError, match=r"field 'x\.at' has '1/2/2026'"):
        stored("Inners", '[{"at": "1/2/2026"}]', "bare")


@pytest.mark.parametrize("form", ["csv", "json"])
@pytest.mark.parametrize(
    ("kind", "text", "why"),
    [
        *((TIME, text, "or a fraction.*write it like 12:00:00") for text in ("14.30", "14,5", "14:30.5", "14:30.0")),
        *((kind, "2026-01-31 14.30", "or a fraction.*write it like") for kind in (MILLIS, LOCAL, NANOS, "Timestamp")),
        *((TIME, text, "no time of day") for text in ("24:00", "20260131", "2026-01-31 14:30")),
        (DATE, "2026-01-31 00:00:00.0000001", "has a time of day"),
        (MILLIS, "2026-01-31 14:30 IST", "has IST for its zone"),
        (NANOS, "9999-12-31", "outside the years"),
        ("Timestamp", "0001-01-01 00:00+01", "outside the years"),
        *((["null", PRICE], text, "no number") for text in ("NaN", "-Infinity", "sNaN", "0.005")),
    ],
)
def test_what_is_in_doubt_is_refused_with_line_and_column(kind: object, text: str, why: str, form: str) -> None:
    with pytest.raises(InputError, match=f"line 2 .* 'x' has '{text[:10]}.*{why}"):
        stored(kind, text, form)


@pytest.mark.parametrize("form", ["csv", "json"])
@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (MILLIS, "2026-01-31 14:30:15.250999", "2026-01-31T14:30:15.250000+00:00"),
        (LOCAL, "2026-01-31 14:30:15.0000001", "2026-01-31T14:30:15"),
        (TIME, "14:30:00.0001Z", "14:30:00"),
        ("Timestamp", "2026-01-31 14:30:15.0000000001", "2026-01-31T14:30:15Z"),
    ],
)
def test_the_digits_of_a_second_are_cut(kind: object, text: str, value: object, form: str) -> None:
    assert stored(kind, text, form) == value


@pytest.mark.parametrize("form", ["csv", "json", "value-column"])
@pytest.mark.parametrize(
    ("kind", "text", "zone", "value"),
    [
        (LOCAL, "2026-01-31T12:00:00+01:00", "Europe/Berlin", "2026-01-31T12:00:00"),
        (LOCAL, "2026-07-31T12:00:00-08:00", "Europe/Berlin", "2026-07-31T22:00:00"),
        (logical("long", "local-timestamp-nanos"), "1970-01-01 01:00:01 CET", "UTC", 10**9),
        (TIME, "14:30+01", "+01:00", "14:30:00"),
        (TIME, "14:30-08", "+01:00", "23:30:00"),
    ],
)
def test_a_field_without_a_zone_needs_to_be_given_one(
    kind: object, text: str, zone: str, value: object, form: str
) -> None:
    with pytest.raises(InputError, match=r"line 2 .* has a zone that its field cannot hold.*--local-zone"):
        stored(kind, text, form)
    assert stored(kind, text, form, local_zone=parse_zone(zone)) == value


def test_a_local_zone_converts_only_what_it_can() -> None:
    berlin = parse_zone("Europe/Berlin")
    assert stored(LOCAL, "2026-01-31 12:00", "json", local_zone=berlin) == "2026-01-31T12:00:00"
    assert stored(LOCAL, "2026-01-31 12:00Z", "json", local_zone=berlin) == "2026-01-31T13:00:00"
    assert stored(MILLIS, "2026-01-31 12:00", "json", local_zone=berlin) == "2026-01-31T12:00:00+00:00"
    for text, zone in (("12:00+01", berlin), ("12:00 Europe/London", None)):
        with pytest.raises(InputError, match="has no day"):
            stored(TIME, text, "json", local_zone=zone)


@pytest.mark.parametrize("form", ["csv", "bare"])
@pytest.mark.parametrize(
    ("kind", "text", "rounded"),
    [
        *((kind, "3000000001", 3000000000) for kind in ("float", "Float", ["int", "float"])),
        *((kind, "16777217.0", 16777216) for kind in ("float", "Float")),
        ("float", "123000000000", 122999996416),
        *((kind, "9007199254740993", 2**53) for kind in ("double", ["null", "double"], "Double", "DoubleValue")),
        *((kind, "-9007199254740993.0", -(2**53)) for kind in ("double", "Double")),
        ({"type": "array", "items": "double"}, "[1, 9007199254740993]", 2**53),
        ("Inners", '[{"n": "9007199254740993"}]', 2**53),
        ("Struct", '{"ids": [9007199254740993]}', 2**53),
        ("Any", '{"@type": "type.googleapis.com/Row.Inner", "n": 9007199254740993}', 2**53),
        ("Any", '{"@type": "type.googleapis.com/google.protobuf.DoubleValue", "value": 9007199254740993}', 2**53),
    ],
)
def test_an_integer_is_not_rounded(kind: object, text: str, rounded: int, form: str) -> None:
    with pytest.raises(InputError, match=f"line 2 .* would round to {rounded}: write that number"):
        stored(kind, text, form)


@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (["null", "long"], "3.0", 3),
        ("long", "9007199254740993.0", 9007199254740993),
        (["null", MILLIS], "1769869800000.0", "2026-01-31T14:30:00+00:00"),
        (["long", "double"], "3.0", 3.0),
        (["int", "float"], "3000000000", 3e9),
        (["int", "float"], "123456789.0", 123456789),
        (PRICE, '"0e999999999"', "0.00"),
        ([PRICE, "double"], '"NaN"', "NaN"),
        (["float", "double"], "16777217", 16777217.0),
        *((kind, "9007199254740992", 2.0**53) for kind in ("double", "Double")),
        *((kind, "6.02214076e23", 6.02214076e23) for kind in ("double", "Double")),
        ("float", "1.23e11", 122999996416.0),
        ("float", "16777217.5", 16777218.0),
        ("Double", '"-Infinity"', "-Infinity"),
        ("Int64", "1.2345678901234568e+18", "1234567890123456800"),
        ("Int64", '"9007199254740993.0"', "9007199254740993"),
        ("Bytes", '"/w=="', "/w=="),
        ("Struct", '{"id": "9007199254740993", "on": true}', {"id": "9007199254740993", "on": True}),
        (MILLIS, "0", "1970-01-01T00:00:00+00:00"),
        (MILLIS, "-315619200000", "1960-01-01T00:00:00+00:00"),
    ],
)
def test_a_number_of_json_keeps_its_value(kind: object, text: str, value: object) -> None:
    assert json.dumps(stored(kind, text, "bare"), sort_keys=True) == json.dumps(value)


@pytest.mark.parametrize(
    ("kind", "text", "form", "why"),
    [
        *((["null", PRICE], text, "bare", f"'x' has {text}, .*write null") for text in ("NaN", "Infinity")),
        *(("long", text, "bare", "not long") for text in ("3.5", "1.2345678901234568e+18", "NaN")),
        *(("Int64", text, "bare", "no whole number") for text in ("9007199254740993.5", '"9007199254740993.5"')),
        ("State", "1.5", "bare", "no whole number"),
        ("Double", "true", "bare", "is no double"),
        ("Float", '"1e39"', "bare", "is no float"),
        ("Bytes", '"two teas!"', "bare", "is no base64"),
        (DATE, "1769860800", "bare", "no number of days"),
        (TIME, "86400000", "bare", "no number of milliseconds since midnight"),
        (MILLIS, "20260131120000", "bare", "digits of a date"),
        ("Float", "9" * 400, "bare", "is no float"),
        (DATE, "20260131", "bare", "digits of a date"),
        ("long", "1.000", "value-column", "no whole number"),
        *((kind, "19,99", "csv", "add --decimal-comma") for kind in ("double", PRICE)),
    ],
    ids=lambda one: str(one)[:20],
)
def test_a_number_that_would_change_is_refused(kind: object, text: str, form: str, why: str) -> None:
    with pytest.raises(InputError, match=f"line 2 .*{why}"):
        stored(kind, text, form)


def test_a_whole_cell_is_read_by_its_type_rather_than_as_a_number_of_json() -> None:
    assert stored(TIME, "14.00", "value-column") == "14:00:00"
    assert stored(DATE, "20260131", "value-column") == "2026-01-31"


@pytest.mark.parametrize("form", ["csv", "value-column"])
def test_decimal_commas(form: str) -> None:
    def read(kind: object, text: str) -> object:
        return stored(kind, text, form, decimal_comma=True)

    assert [read(PRICE, text) for text in ("1234,5", "1.234,50", "1\u202f234,5", "+1'234,5")] == ["1234.50"] * 4
    assert [read("double", text) for text in ("1,234", "-,5", "1,5E3", "7")] == [1.234, -0.5, 1500, 7]
    assert [read("long", text) for text in ("3,00", "1.234.567", "1 234")] == [3, 1234567, 1234]
    assert read("string", "1,5") == "1,5"
    assert read(TIME, "14:30:15,250") == "14:30:15.250000"
    for kind, text in [
        ("long", "1,000"),
        *(("double", one) for one in ("1.234", "19.99", "1,234.5", "12.34,5", "1,2,3")),
    ]:
        with pytest.raises(InputError, match="line 2"):
            read(kind, text)


PIECES = [
    *("2026-01-31", "0001-01-01", "9999-12-31", "31 Jan 2026", "14:30", "24:00", ":15", "PM", "Z", "+23:59", "-01"),
    *("Europe/Berlin", "Europe/", "NaN", "Infinity", "null", "3", "0", "9" * 30, "e999", "e-999", *' .,-T"[]{}٣\0'),
]
KINDS = [DATE, TIME, MILLIS, LOCAL, NANOS, PRICE, UUID, "long", ["int", "float"], [DATE, MILLIS, PRICE], *PROTOBUF]


TEXTS = st.lists(st.sampled_from(PIECES), min_size=1, max_size=5).map("".join)


@given(st.sampled_from(KINDS), TEXTS, st.booleans(), st.sampled_from([None, *EpochUnit]))
def test_any_text_is_encoded_or_refused_with_its_line(kind: object, text: str, decimal_comma: bool, unit) -> None:
    schema = PROTOBUF.get(str(kind)) or text_of("avro", record_of(x=kind))
    encoders = {"value": InputEncoder(1, schema, Notation(decimal_comma, epoch_unit=unit))}
    for separator, cell in ((",", json.dumps(text)), (None, json.dumps(text)), (None, text)):
        rows = [InputRecord(7, None, f'{{"x": {cell}}}'.encode())]
        try:
            (entry,) = encoded(rows, encoders, InputProgress(separator=separator), has_value_column=False)
        except InputError as error:
            line = error.line
        else:
            line = entry.line
        assert line == 7


@pytest.mark.parametrize("form", ["csv", "bare", "value-column"])
@pytest.mark.parametrize(
    ("kind", "text", "unit", "value"),
    [
        (MILLIS, "1769860800", "seconds", "2026-01-31T12:00:00+00:00"),
        (MILLIS, "-315619200", "seconds", "1960-01-01T00:00:00+00:00"),
        (MILLIS, "1769860800", "milliseconds", "1970-01-21T11:37:40.800000+00:00"),
        (MILLIS, "1769860800250999", "microseconds", "2026-01-31T12:00:00.250000+00:00"),
        (LOCAL, "1769860800250", "milliseconds", "2026-01-31T12:00:00.250000"),
        (NANOS, "1769860800", "seconds", 1769860800 * 10**9),
    ],
)
def test_a_time_in_another_unit_needs_an_option(kind: object, text: str, unit: str, value: object, form: str) -> None:
    with pytest.raises(InputError, match=r"line 2 .*--epoch-unit"):
        stored(kind, text, form)
    assert stored(kind, text, form, epoch_unit=EpochUnit(unit)) == value


def test_the_unit_of_one_field_does_not_spoil_another() -> None:
    assert stored(MILLIS, "1769860800.25", "bare", epoch_unit=EpochUnit.SECONDS) == "2026-01-31T12:00:00.250000+00:00"
    for unit in (EpochUnit.SECONDS, EpochUnit.MICROSECONDS):
        with pytest.raises(InputError, match="--epoch-unit"):
            stored(MILLIS, "1769860800000", "bare", epoch_unit=unit)


@pytest.mark.parametrize(
    ("kind", "form"), [("double", "csv"), ("double", "value-column"), (["long", PRICE], "csv"), ("Double", "csv")]
)
def test_a_point_that_may_group_thousands_needs_an_option(kind: object, form: str) -> None:
    with pytest.raises(
        InputError, match=r"line 3 .*'1.250'.*--point thousands if that is 1250, or else --point decimal"
    ):
        stored(kind, "1.250", form, before="950")
    with pytest.raises(InputError, match="add --point thousands"):
        stored(kind, "1.250", form, decimal_comma=True)
    assert float(stored(kind, "1.250", form, decimal_comma=True, point=Point.THOUSANDS)) == 1250
    assert float(stored(kind, "1.250", form, point=Point.DECIMAL)) == 1.25
    assert float(stored(kind, "1.250", form, before="0.5")) == 1.25


def test_a_point_in_other_types() -> None:
    assert stored("string", "1.250", "csv") == "1.250"
    with pytest.raises(InputError, match="add --point thousands"):
        stored("long", "1.250", "csv")
