"""Times as people and programs write them, in options and in columns."""

from datetime import datetime, timedelta, timezone

import pytest
import typer
from hypothesis import given
from hypothesis import strategies as st

from penstock.cli.common.times import parse_time
from penstock.client.consumer.options import setting_of
from penstock.client.date_formats import DateError, parse_date, parse_time_of_day, parse_timestamp
from penstock.client.errors import InvalidRequestError
from penstock.client.places import PositionSyntaxError, parse_moment, parse_place
from penstock.client.text.entries import ColumnError, ColumnMapping

MS = 1_768_296_600_000
"""2026-01-13T09:30:00Z."""


def in_a_column(text: str) -> int | None:
    return ColumnMapping(timestamp="at").entry(1, b"", lambda _: text).timestamp_ms


@pytest.mark.parametrize(
    "text",
    [
        "2026-01-13 09:30:00 UTC",
        "2026-01-13 09:30:00.000000 UTC",
        "2026-01-13T09:30:00utc",
        "2026-01-13 09:30 GMT",
        "2026-01-13 09:30:00 (UTC)",
        "2026-01-13t09:30:00z",
        "2026-01-13 09:30:00 Etc/UTC",
        "2026-01-13 09:30:00 +0000 UTC",
        "2026-01-13 10:30:00 +0100 CET",
        "2026-01-13 10:30:00 +01:00",
        "2026-01-13 15:00:00 UTC+5:30",
        "2026-01-13 04:30:00 GMT-0500",
        "2026-01-13T09:30Z[UTC]",
        "2026-01-13T10:30+01:00[Europe/Berlin]",
        "2026-01-13T09:30Z[Europe/London]",
        "2026-01-13T09:30:00.000Z[Etc/UTC]",
        "2026-01-13T09:30Z[Etc/GMT+0]",
        "2026-01-13 10:30:00 Europe/Berlin",
        " 2026-01-13\u00a009:30:00 ",
        "2026/1/13 9:30",
        "2026-01-13 9:30:00 AM",
        "2026-01-13 12:30 PM +03",
        "20260113T093000Z",
        "Tue, 13 Jan 2026 09:30:00 GMT",
        "Tue Jan 13 09:30:00 UTC 2026",
        "Tue Jan 13 2026 10:30:00 GMT+0100 (Central European Time)",
        "January 13, 2026, 9:30 AM",
        "January 13th, 2026 at 9:30\u202fa.m.",
        "Jan 13 2026  9:30:00:000AM",
        "13-JAN-2026 10.30.00.000000 AM EUROPE/BERLIN",
        "2026-01-13-09.30.00.000000",
        "2026-01-13 12:30:00 +0300 +03 m=+0.000012345",
        "2026-01-13 10:23:28+00:53:28",
        "2026-01-13 09:30:00.000 Z",
        "Tue Jan 13 10:30:00 CET 2026",
        "Tue Jan 13 10:30:00 2026 +0100",
        "Tue, 13 Jan 2026 04:30:00 EST",
        "13/Jan/2026:09:30:00 +0000",
        "2026年1月13日 9:30",
        "2026-01-12 24:00:00-09:30",
    ],
)
def test_one_time_in_many_forms(text: str) -> None:
    assert in_a_column(text) == parse_time(text, "--at") == MS


def test_parts_of_seconds_and_numbers() -> None:
    assert in_a_column("2026-01-13 09:30:00.25 UTC") == MS + 250
    assert in_a_column(f"{MS}.0") == in_a_column(f" {MS}") == parse_time(str(MS), "--at") == MS
    assert in_a_column("946684800000") == 946_684_800_000
    assert parse_moment("2026-01-13+01:00", 0) == MS - 21 * 1_800_000


@pytest.mark.parametrize(
    "digits", ["2026011309", "202601130930", "20260113093000", "20260113093000123", "260113093000", "130120260930"]
)
def test_digits_of_a_date_are_never_taken_for_ms(digits: str) -> None:
    with pytest.raises(ColumnError, match="digits of a date"):
        in_a_column(digits)
    with pytest.raises(typer.BadParameter, match="digits of a date"):
        parse_time(digits, "--at")
    with pytest.raises(PositionSyntaxError, match="digits of a date"):
        parse_place(f"@{digits}", 0)
    assert parse_place(digits, 0) == int(digits)  # an offset


def test_eight_digits_are_a_day_or_refused() -> None:
    assert parse_time("20260113", "--at") == MS - 19 * 1_800_000
    with pytest.raises(ColumnError, match="digits of a date"):
        in_a_column("20260113")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("2026-01-13 09:30:00 CST", "has CST for its zone"),
        ("01/02/2026 09:30", "which number is the day"),
        ("2026-10-25 02:30 Europe/Berlin", "skips or repeats"),
        ("2026-01-13 09:30 Europe/Nowhere", "does not know"),
        ("13-JAN-26 09.30.00 AM", "four digits of its year"),
        ("2026-01-13 09.30", "minutes, seconds or a fraction"),
        ("2026/01/13-09:30", "a time or an offset"),
        ("0044-03-15 09:30:00+00 BC", "is not -2h"),
        ("2026-01-13 13:30 PM", "is not -2h"),
        ("2026-02-30 09:30 UTC", "is not -2h"),
        ("1769010112030", "is not -2h"),
    ],
)
def test_what_may_be_another_time_is_refused_with_the_cause(text: str, cause: str) -> None:
    with pytest.raises(PositionSyntaxError, match=cause):
        parse_moment(text, 0)


@pytest.mark.parametrize(("zeros", "unit"), [("", "seconds"), ("000000", "microseconds"), ("000000000", "nanoseconds")])
def test_a_number_in_another_unit_is_never_taken_for_ms(zeros: str, unit: str) -> None:
    digits = f"{MS // 1000}{zeros}"
    told = f"looks like {unit} since 1970, which would be 2026-01-13T09:30:00Z"
    with pytest.raises(ColumnError, match=told):
        in_a_column(digits)
    for text in (digits, f"@{digits}", f" +{digits}"):
        with pytest.raises(typer.BadParameter, match=f"{told}.*@{digits}ms"):
            parse_time(text, "--at")
    with pytest.raises(PositionSyntaxError, match=told):
        parse_place(f"@{digits}", 0)
    with pytest.raises(InvalidRequestError, match=told):
        setting_of(f"@{digits}", 0)
    assert parse_place(digits, 0) == parse_time(f"@{digits}ms", "--at") == int(digits)


@pytest.mark.parametrize("ms", [0, 1001, 86_400_000, 9_999_999_999, 10**15, 10**16 - 1, 10**18, 2**63 - 1])
def test_numbers_that_stand_for_the_start_or_the_end_stay_ms(ms: int) -> None:
    assert parse_time(str(ms), "--at") == parse_moment(f"@{ms}", 0) == ms


@pytest.mark.parametrize(
    "text", ["2026-01-13 09.30", "2026-01-13 09,5", "2026-01-13 09:30.15", "2026-01-13 09:30 +01:00 PM", "13012026"]
)
def test_no_part_of_a_time_is_dropped_or_taken_for_another(text: str) -> None:
    with pytest.raises(typer.BadParameter):
        parse_time(text, "--at")


def test_the_afternoon_of_a_time_with_many_digits() -> None:
    assert in_a_column("2026-01-13 10:30:00.000000000 PM +01:00") == MS + 12 * 3_600_000


@pytest.mark.parametrize(
    "text",
    ["2026-W03-2T09:30", "2026-01-13_09:30", "2026-01-13 09:30:00:000", "20260113 1030+01", "20260113T09-0030"],
)
def test_rare_forms_of_iso_8601(text: str) -> None:
    assert in_a_column(text) == MS


def test_a_column_takes_long_forms_and_cuts_to_ms() -> None:
    assert in_a_column("Tue Jan 13 2026 10:30:00 GMT+0100 (Central European Standard Time)") == MS
    columns = ColumnMapping(timestamp="at")
    for line, text in enumerate(
        ["2026-01-13 09:30:00.000000", "2026-01-13 09:30:00.0000001", "2026-01-13 9:30:00.0009"]
    ):
        assert columns.entry(line, b"", {"at": text}.get).timestamp_ms == MS


DAYS = ["%Y-%m-%d ", "%Y-%m-%dT", "%Y%m%dT", "%G-W%V-%uT", "%Y/%m/%d ", "%a, %d %b %Y ", "%B %d, %Y, ", "%d-%b-%Y "]
CLOCKS = ["%H:%M:%S.%f", "%H:%M:%S,%f", "%H:%M:%S:%f", "%I:%M:%S.%f %p", "%I.%M.%S.%f%p", "%H%M%S.%f"]
OFFSETS = st.integers(-12 * 60, 14 * 60).map(lambda minutes: timezone(timedelta(minutes=minutes)))
MOMENTS = st.datetimes(datetime.fromisoformat("1001-01-01"), datetime.fromisoformat("9998-01-01"), timezones=OFFSETS)


@given(MOMENTS, st.sampled_from(DAYS), st.sampled_from(CLOCKS), st.sampled_from(["%z", " %z", " %Z", " GMT%z"]))
def test_a_time_is_read_as_it_was_written(moment: datetime, day: str, clock: str, zone: str) -> None:
    assert parse_date(moment.strftime(day + clock + zone)).isoformat() == moment.isoformat()
    assert parse_time_of_day(moment.strftime(clock + zone)).moment.timetz() == moment.timetz()


@given(MOMENTS, st.sampled_from(DAYS), st.sampled_from(CLOCKS), st.data())
def test_no_digit_is_ignored(moment: datetime, day: str, clock: str, data: st.DataObject) -> None:
    text = moment.strftime(day + clock.replace("%f", "%f123") + " %z")
    at = data.draw(st.sampled_from([at for at, one in enumerate(text) if one.isdecimal()]))
    changed = f"{text[:at]}{(int(text[at]) + 1) % 10}{text[at + 1 :]}"
    try:
        other = parse_timestamp(changed)
    except DateError:
        return
    assert other != parse_timestamp(text)


@pytest.mark.parametrize(
    "text",
    [
        "2026-01-31_14-15",
        "2026-01-31 10-12",
        "2026-01-31 14:30-15:30",
        "2026-01-31 14:30 +15:00",
        "2026-01-31 14:30:00:25",
    ],
)
def test_a_span_of_time_is_no_offset_and_two_digits_after_a_colon_are_no_fraction(text: str) -> None:
    with pytest.raises(DateError):
        parse_timestamp(text)


@pytest.mark.parametrize("offset", ["-12:00", "+14:00", "+12:45", "-15:56:08"])
def test_all_offsets_of_real_places_are_taken(offset: str) -> None:
    assert parse_date(f"1800-01-31 14:30:00{offset}").isoformat() == f"1800-01-31T14:30:00{offset}"
