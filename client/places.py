"""Parses a user's text for a "place" (a position in a log) or a "moment" (a point in time). It does no IO.

The command line and the Python client take the same texts. A position is looked up in each partition on its own.
The formats of dates are in `date_formats`.
"""

import re
from datetime import UTC, datetime, timedelta
from typing import Literal

from penstock.client.checks import MAX_OFFSET, invalid
from penstock.client.date_formats import DateError, in_another_unit, parse_date, spells_a_date
from penstock.client.records import BeforeEnd, Timestamp

type FoundPlace = Literal["earliest", "latest"] | Timestamp | BeforeEnd
"""A position that has to be looked up."""
type Place = int | FoundPlace

PLACES = (
    "an offset, earliest, latest, -100 (the last hundred), -2h (two hours ago), a time like 2026-01-31 or "
    "2026-01-31T12:00:00Z, or @ and ms since 1970"
)
MOMENTS = "-2h (two hours ago), like 2026-01-31 or 2026-01-31T12:00:00Z, or @ and ms since 1970"
MAX_TEXT = 64
"""A length that no valid position exceeds."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_UNITS_MS = {"w": 604_800_000, "d": 86_400_000, "h": 3_600_000, "m": 60_000, "min": 60_000, "s": 1_000, "ms": 1}
_PART = r"([0-9]+)(min|ms|[wdhms])"
_AGO = re.compile(f"-(?:{_PART})+")
_FROM_END = re.compile(r"(?:latest)?-([0-9]+)")
_MS = re.compile(r"@(-?[0-9]+)(ms)?")


class PositionSyntaxError(ValueError):
    """The text is not a valid position. The message lists the valid forms."""


class AmbiguousTimeError(PositionSyntaxError):
    """The text is meant as a time, but is ambiguous."""

    def __init__(self, text: str, cause: str, ms: str | None = None) -> None:
        other = "" if ms is None else f", or as @{ms}ms if it is in ms"
        super().__init__(f"{_quoted(text)} {cause}: write it like 2026-01-31T12:00:00Z{other}")
        self.cause = cause


def parse_place(text: str, now_ms: int) -> Place:
    """Parse what PLACES lists. `latest-100` is the same as `-100`. A time without an offset is in UTC."""
    if text == "earliest":
        return "earliest"
    if text == "latest":
        return "latest"
    short = text if len(text) <= MAX_TEXT else ""
    if short.isascii() and short.isdecimal():
        return _checked(int(short), text)
    if from_end := _FROM_END.fullmatch(short):
        return BeforeEnd(_checked(int(from_end[1]), text))
    try:
        return Timestamp(parse_moment(short, now_ms))
    except AmbiguousTimeError:
        raise
    except PositionSyntaxError:
        raise PositionSyntaxError(f"{_quoted(text)} is not {PLACES}") from None


def named(text: str, now_ms: int) -> Place:
    """Parse the position that an application named. Raises InvalidRequestError."""
    try:
        return parse_place(text, now_ms)
    except PositionSyntaxError as error:
        raise invalid(f"no position: {error}") from error


def parse_moment(text: str, now_ms: int) -> int:
    """Parse what MOMENTS lists into ms since 1970."""
    short = text if len(text) <= MAX_TEXT else ""
    digits = short.removeprefix("@")
    if spells_a_date(digits) and len(short) != len("20260131"):
        raise AmbiguousTimeError(text, "has the digits of a date, but would be taken for ms since 1970", digits)
    if digits.isascii() and digits.isdecimal() and (guess := in_another_unit(int(digits))):
        cause = f"looks like {guess[0]} since 1970, which would be {guess[1]:%Y-%m-%dT%H:%M:%SZ}"
        raise AmbiguousTimeError(text, cause, digits)
    if number := _MS.fullmatch(short):
        return _checked(int(number[1]), text)
    if _AGO.fullmatch(short):
        return _checked(now_ms - sum(int(count) * _UNITS_MS[unit] for count, unit in re.findall(_PART, short)), text)
    try:
        return (parse_date(short) - _EPOCH) // timedelta(milliseconds=1)
    except DateError as error:
        if str(error):
            raise AmbiguousTimeError(text, str(error)) from None
        raise PositionSyntaxError(f"{_quoted(text)} is not {MOMENTS}") from None


def _checked(number: int, text: str) -> int:
    if abs(number) > MAX_OFFSET:
        raise PositionSyntaxError(f"{_quoted(text)} is too large: offsets and times are below 2**63")
    return number


def _quoted(text: str) -> str:
    return repr(text if len(text) <= MAX_TEXT else f"{text[:MAX_TEXT]}…")
