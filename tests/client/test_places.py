"""How people name a place in a log."""

import pytest

from penstock.client import Timestamp
from penstock.client.places import MAX_TEXT, Place, PositionSyntaxError, parse_moment, parse_place
from penstock.client.records import BeforeEnd

NOON_MS = 1_769_860_800_000
"""2026-01-31T12:00:00Z."""


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("earliest", "earliest"),
        ("latest", "latest"),
        ("0", 0),
        ("1200", 1200),
        ("9223372036854775807", (1 << 63) - 1),
        ("-100", BeforeEnd(100)),
        ("latest-100", BeforeEnd(100)),
        ("@1769860800000", Timestamp(NOON_MS)),
        ("@-5", Timestamp(-5)),
        ("2026-01-31T12:00:00Z", Timestamp(NOON_MS)),
        ("2026-01-31T12:00", Timestamp(NOON_MS)),
        ("2026-01-31 13:00:00+01:00", Timestamp(NOON_MS)),
        ("2026-01-31", Timestamp(NOON_MS - 12 * 3_600_000)),
        ("-2h", Timestamp(NOON_MS - 7_200_000)),
        ("-1h30m", Timestamp(NOON_MS - 5_400_000)),
        ("-5min", Timestamp(NOON_MS - 300_000)),
        ("-500ms", Timestamp(NOON_MS - 500)),
        ("-1d", Timestamp(NOON_MS - 86_400_000)),
        ("-2w", Timestamp(NOON_MS - 14 * 86_400_000)),
        ("-45s", Timestamp(NOON_MS - 45_000)),
    ],
)
def test_a_place_has_one_meaning(text: str, place: Place) -> None:
    assert parse_place(text, NOON_MS) == place


@pytest.mark.parametrize(
    "text",
    [
        "",
        "soon",
        "@soon",
        "@",
        "+10",
        "2h",
        "-2y",
        "-h",
        "--5",
        "- 5",
        "2026-13-01",
        "12:00",
        "1_000",
        "٣",
        "latest-",
        "1.5",
    ],
)
def test_what_names_no_place_is_refused_with_the_ways_to_name_one(text: str) -> None:
    with pytest.raises(PositionSyntaxError, match="-2h") as refused:
        parse_place(text, NOON_MS)
    assert repr(text) in str(refused.value)


def test_numbers_and_texts_without_end_are_refused() -> None:
    for text in (str(1 << 63), f"-{1 << 63}", f"@{1 << 63}", f"-{1 << 63}d"):
        with pytest.raises(PositionSyntaxError):
            parse_place(text, NOON_MS)
    with pytest.raises(PositionSyntaxError) as refused:
        parse_place("9" * 5_000, NOON_MS)
    assert len(str(refused.value)) < 5 * MAX_TEXT


def test_a_moment_is_no_offset() -> None:
    assert parse_moment("-2h", NOON_MS) == NOON_MS - 7_200_000
    for text in ("1200", "-100", "latest"):
        with pytest.raises(PositionSyntaxError, match="like 2026-01-31"):
            parse_moment(text, NOON_MS)
