"""Records as CSV: read back by Python's csv module, and harmless in a spreadsheet."""

import csv
import io

import pytest

from penstock.client import Record
from penstock.client.text.formatters import CSV_COLUMNS, csv_formatter
from penstock.client.text.lines import BytesEncoding

pytestmark = pytest.mark.long

RECORD = Record("orders", 1, 7, 1_769_860_800_001, b"k", b"v", (), 3)


def cells(record: Record, encoding: BytesEncoding = BytesEncoding.RAW) -> dict[str, str]:
    (row,) = csv.reader(io.StringIO(csv_formatter(encoding)(record).decode(), newline=""))
    return dict(zip(CSV_COLUMNS, row, strict=True))


def test_a_row_has_all_of_the_record() -> None:
    assert csv_formatter(BytesEncoding.RAW)(RECORD) == b"orders,1,7,2026-01-31 12:00:00.001,k,v,\n"
    row = cells(RECORD._replace(value=b'a, "b"\r\nc;\td', headers=(("h", b"1"), ("n", None))))
    assert row["value"] == 'a, "b"\r\nc;\td'
    assert row["headers"] == '[{"key": "h", "value": "1"}, {"key": "n", "value": null}]'


def test_absent_empty_and_binary_are_told_apart() -> None:
    assert csv_formatter(BytesEncoding.RAW)(RECORD._replace(key=None, value=b"")).endswith(b',,"",\n')
    assert cells(RECORD._replace(value=b"\xff\x00"))["value"] == r"\xff00"
    assert cells(RECORD, BytesEncoding.HEX)["value"] == "76"
    assert cells(RECORD, BytesEncoding.BASE64)["value"] == "dg=="


@pytest.mark.parametrize(
    "text", ["=1+1", "+A1", "-A1", "@SUM(A1)", "\t=1+1", " =1+1", "=cmd|' /C calc'!A0", "\uff1d1", "--1"]
)
def test_what_a_spreadsheet_would_run_stays_text(text: str) -> None:
    for part in ("key", "value"):
        assert cells(RECORD._replace(**{part: text.encode()}))[part] == f"'{text}"


@pytest.mark.parametrize("text", ["-", "-5", "+3.25", "-1,5", "-1e-7", "a=b", "x@example.org", "2026-01-31", "{}", "'"])
def test_other_cells_are_unchanged(text: str) -> None:
    assert cells(RECORD._replace(value=text.encode()))["value"] == text


@pytest.mark.parametrize(
    ("text", "safe"),
    [
        ("a;=1+1;b", "a;'=1+1;b"),
        ("a\n=1+1", "a\n'=1+1"),
        ('a; "\r\n@A1', "a; \"\r\n'@A1"),
        ("a;=", "a;'="),
        ("\r=1", "'\r'=1"),
        ("a;-5;+1.5\n-7", None),
        ("a;-;b=1, =2", None),
        (";" * 100_000, None),
    ],
)
def test_what_a_spreadsheet_would_run_where_semicolons_separate_cells(text: str, safe: str | None) -> None:
    assert cells(RECORD._replace(value=text.encode()))["value"] == (safe or text)


def test_a_time_that_no_calendar_has_is_in_ms() -> None:
    assert cells(RECORD._replace(timestamp_ms=1 << 62))["timestamp"] == str(1 << 62)
