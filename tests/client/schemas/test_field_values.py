"""Times and numbers are stored as they were written, in CSV as in JSON, or else get an error or a warning."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client import Schema
from penstock.client.cli.records.input.encoding import InputEncoder, encoded
from penstock.client.cli.records.input.entries import InputError, InputProgress, InputRecord
from penstock.client.schemas.json_values import avro_decoder, plain
from tests.client.schemas.test_cells import DATE, LOCAL, MILLIS, PRICE, TIME, UUID, logical
from tests.client.tables.samples import proto_of, record_of, text_of

pytestmark = pytest.mark.long

NANOS = logical("long", "timestamp-nanos")
PROTOBUF = {
    name: proto_of(f"""dependency: "google/protobuf/timestamp.proto"
        message_type {{ name: "Row" field {{ name: "x" number: 1 {kind} }}
            nested_type {{ name: "Inner"
                field {{ name: "at" number: 1 type_name: ".google.protobuf.Timestamp" }} }} }}""")
    for name, kind in {
        "Timestamp": 'type_name: ".google.protobuf.Timestamp"',
        "Inners": 'type_name: ".Row.Inner" label: LABEL_REPEATED',
        "Float": "type: TYPE_FLOAT",
    }.items()
}


def stored(kind: object, text: str, form: str, *, decimal_comma: bool = False) -> tuple[object, str]:
    """Return the value and the warnings. `form` is csv, value-column, json for a string, or bare for other JSON."""
    is_whole = form == "value-column"
    schema = PROTOBUF.get(str(kind)) or text_of("avro", [kind] if is_whole else record_of(x=kind))
    data = text if is_whole else '{"x": %s}' % (text if form == "bare" else json.dumps(text))
    progress = InputProgress(separator=";" if form in ("csv", "value-column") else None)
    encoders = {"value": InputEncoder(1, schema, decimal_comma=decimal_comma)}
    rows = [InputRecord(line, None, data.encode()) for line in (2, 3)]
    entry, _ = encoded(rows, encoders, progress, has_value_column=is_whole)
    decode = avro_decoder(schema) if schema.format == "avro" else Schema.as_written().decoder(schema)
    value = plain(decode(entry.value))
    return value if is_whole else value["x"], "\n".join(progress.notes.values())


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
    assert stored(kind, text, form) == (value, "")


def test_protobuf_has_times_at_any_depth() -> None:
    assert stored("Inners", '[{"at": "2026-01-31 9:30"}]', "bare") == ([{"at": "2026-01-31T09:30:00Z"}], "")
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
        *((["null", PRICE], text, "no number") for text in ("NaN", "-Infinity", "sNaN", "1.005")),
    ],
)
def test_what_is_in_doubt_is_refused_with_line_and_column(kind: object, text: str, why: str, form: str) -> None:
    with pytest.raises(InputError, match=f"line 2 .* 'x' has '{text[:10]}.*{why}"):
        stored(kind, text, form)


@pytest.mark.parametrize(
    ("kind", "text", "value", "loss"),
    [
        (MILLIS, "2026-01-31 14:30:15.250999", "2026-01-31T14:30:15.250000+00:00", "cut to milliseconds"),
        (LOCAL, "2026-01-31 14:30:15.0000001", "2026-01-31T14:30:15", "cut to microseconds"),
        (LOCAL, "2026-01-31 14:30+01", "2026-01-31T14:30:00", "stored without its zone"),
        (TIME, "14:30:00.0001Z", "14:30:00", "cut to milliseconds and was stored without its zone"),
        ("Timestamp", "2026-01-31 14:30:15.0000000001", "2026-01-31T14:30:15Z", "cut to nanoseconds"),
        *((kind, "3000000001", 3e9, "rounded to the float 3000000000") for kind in ("float", "Float")),
        (["null", "double"], "9007199254740993", 2.0**53, "rounded to the double 9007199254740992"),
        (["int", "float"], "123000000000", 122999996416.0, "rounded to the float 122999996416"),
    ],
)
def test_what_a_field_cannot_hold_gets_one_warning(kind: object, text: str, value: object, loss: str) -> None:
    for form in ("csv", "bare" if text.isdecimal() else "json"):
        found, notes = stored(kind, text, form)
        assert (found, len(notes.splitlines())) == (value, 1)
        assert notes.startswith("line 2: field 'x' has ")
        assert f"which was {loss};" in notes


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
    ],
)
def test_a_number_of_json_keeps_its_value(kind: object, text: str, value: object) -> None:
    assert json.dumps(stored(kind, text, "bare")) == json.dumps([value, ""])


@pytest.mark.parametrize(
    ("kind", "text", "form", "why"),
    [
        *((["null", PRICE], text, "bare", f"'x' has {text}, .*write null") for text in ("NaN", "Infinity")),
        *(("long", text, "bare", "not long") for text in ("3.5", "1.2345678901234568e+18", "NaN")),
        *((["int", "float"], "3000000001", form, "would make it 3000000000") for form in ("bare", "csv")),
        (["int", "float"], "3000000001.0", "bare", "would make it 3000000000"),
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
    assert stored(TIME, "14.00", "value-column") == ("14:00:00", "")
    assert stored(DATE, "20260131", "value-column") == ("2026-01-31", "")


@pytest.mark.parametrize("form", ["csv", "value-column"])
def test_decimal_commas(form: str) -> None:
    def read(kind: object, text: str) -> object:
        value, notes = stored(kind, text, form, decimal_comma=True)
        assert not notes
        return value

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


@given(st.sampled_from(KINDS), st.lists(st.sampled_from(PIECES), min_size=1, max_size=5).map("".join), st.booleans())
def test_any_text_is_encoded_or_refused_with_its_line(kind: object, text: str, decimal_comma: bool) -> None:
    schema = PROTOBUF.get(str(kind)) or text_of("avro", record_of(x=kind))
    encoders = {"value": InputEncoder(1, schema, decimal_comma=decimal_comma)}
    for separator, cell in ((",", json.dumps(text)), (None, json.dumps(text)), (None, text)):
        rows = [InputRecord(7, None, f'{{"x": {cell}}}'.encode())]
        try:
            (entry,) = encoded(rows, encoders, InputProgress(separator=separator), has_value_column=False)
        except InputError as error:
            line = error.line
        else:
            line = entry.line
        assert line == 7


@pytest.mark.parametrize(("number", "is_warned_of"), [(1769869800, True), (1769869800000, False), (0, False)])
def test_seconds_in_a_field_of_milliseconds_get_a_warning(number: int, *, is_warned_of: bool) -> None:
    assert ("was taken for milliseconds" in stored(MILLIS, str(number), "bare")[1]) == is_warned_of
