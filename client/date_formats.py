"""Parses dates and times in common formats, if they are unambiguous. Nothing is guessed.

The formats are ISO 8601, and the variants that databases, spreadsheets, Java, Go, `date` and mail write. A time
without a zone is in UTC. The module also recognizes numbers that are probably not meant as ms since 1970. It never
reads a clock: times relative to now are parsed in `places`.
"""

import re
from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

_MONTHS = "january february march april may june july august september october november december"
_MONTH_NUMBERS = {form: at for at, name in enumerate(_MONTHS.split(), 1) for form in (name, name[:3])}
_WEEKDAY = r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? )?"
_CLOCK = r"(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<part>\d+))?)? ?(?P<half>[ap]m\b)?"
_TIME = rf"(?:(?:T|,? ){_CLOCK})? ?(?P<zone>.*)"
_FORMS = [
    re.compile(form, re.ASCII | re.IGNORECASE)
    for form in (
        rf"(?P<year>\d{{4}})[-/.](?P<month>\d\d?)[-/.](?P<day>\d\d?){_TIME}",
        rf"{_WEEKDAY}(?P<day>\d\d?)[ -](?P<month>[a-z]+)[ -](?P<year>\d{{4}}){_TIME}",
        rf"{_WEEKDAY}(?P<month>[a-z]+) (?P<day>\d\d?),? (?P<year>\d{{4}}){_TIME}",
        rf"{_WEEKDAY}(?P<month>[a-z]+) (?P<day>\d\d?) {_CLOCK} ?(?P<zone>\S*) (?P<year>\d{{4}})",
    )
]
_UTC = re.compile(r"[(\[]?(?:z|ut|(?:etc/)?(?:utc|gmt))[)\]]?(?:\[\w+\])?|", re.IGNORECASE)
_OFFSET = re.compile(
    r"(?:utc|gmt)? ?([+-])(\d\d?)(?::?([0-5]\d))?(?: ?\[.+\]| \(.+\)| (?![ap]m$)[a-z]+)?", re.ASCII | re.I
)
_NAMED_ZONE = re.compile(r"\[?([A-Z]\w+(?:/[\w+-]+)+)\]?", re.ASCII)
_ISO_CLOCK = r"\d\d(?::?\d\d(?::?\d\d(?:[.,:]?\d+)?)?)?"
_ISO = re.compile(rf"\d{{4}}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?)(?:[^\d+]{_ISO_CLOCK}(?: ?(?:Z|[+-]{_ISO_CLOCK}))?)?")
"""The forms that `fromisoformat` reads correctly. It misreads the 30 of `09.30` as a fraction, and ignores a `PM`."""
_FRACTION_AFTER_COLON = re.compile(r"((?<![-\d])\d\d:\d\d:\d\d):(?=\d+(?![\d:]))")
"""Matches a fraction of a second after a colon. Python 3.14 takes only a point or a comma there."""
_YEAR_LAST = re.compile(r"\d\d?[-/.]\d\d?[-/.]\d\d")

# Patterns for a year, a month and a day, and below for an hour, and for minutes or seconds.
_Y, _M, _D = r"(?:19|20)\d\d", r"(?:0[1-9]|1[0-2])", r"(?:0[1-9]|[12]\d|3[01])"
_H, _S = r"(?:[01]\d|2[0-3])", r"[0-5]\d"
_DATE_IN_DIGITS = re.compile(
    rf"{_Y}{_M}{_D}(?:{_H}(?:{_S}(?:{_S}(?:\d{{3}})?)?)?)?"
    rf"|[23]\d{_M}{_D}{_H}{_S}{_S}"
    rf"|(?:{_D}{_M}|{_M}{_D}){_Y}(?:{_H}{_S}(?:{_S})?)?"
)
_UNTIL_S = 4_102_444_800  # the start of the year 2100
_OTHER_UNITS = {"seconds": (1, 100_000_000), "µs": (10**6, 1_010_000_000), "ns": (10**9, 1_010_000_000)}
"""For each unit: how many of it make a second, and the earliest time, in seconds, for which a number is suspected to be
in this unit (the latest is in 2100). The bound for µs leaves out 10**15, which as ms often means "never"."""


class DateError(ValueError):
    """The text is not a time. The message completes "TEXT ..."; it is empty if the text does not resemble one."""


def spells_a_date(digits: str) -> bool:
    """Return whether the digits look like a date, as 202601311200 does. No time in ms from 2001 to 2286 does."""
    return _DATE_IN_DIGITS.fullmatch(digits) is not None


def in_another_unit(number: int) -> tuple[str, datetime] | None:
    """Return the unit and the time, if a number is a plausible time only in another unit than ms since 1970."""
    for unit, (size, from_s) in _OTHER_UNITS.items():
        if from_s <= number // size < _UNTIL_S:
            return unit, datetime.fromtimestamp(number // size, UTC)
    return None


def parse_date(text: str) -> datetime:
    """Return the time, with its zone. Raises DateError."""
    try:
        moment = datetime.fromisoformat(_FRACTION_AFTER_COLON.sub(r"\1.", text)) if _ISO.fullmatch(text) else None
    except ValueError:
        moment = None
    if moment is None:
        return _in_another_form(" ".join(text.split()))
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def _in_another_form(text: str) -> datetime:
    match = next(filter(None, (form.fullmatch(text) for form in _FORMS)), None)
    if match is None:
        raise DateError("does not say which number is the day and which the month" if _YEAR_LAST.match(text) else "")
    try:
        month = _MONTH_NUMBERS.get(match["month"].lower()) or int(match["month"])
        clock = _hour(match), int(match["minute"] or 0), int(match["second"] or 0)
        microsecond = int((match["part"] or "")[:6].ljust(6, "0"))
        local = datetime(int(match["year"]), month, int(match["day"]), *clock, microsecond, tzinfo=UTC)
    except ValueError:
        raise DateError("") from None
    return _in_zone(local, match["zone"])


def _hour(match: re.Match[str]) -> int:
    hour, half = int(match["hour"] or 0), (match["half"] or "").lower()
    if half and not 1 <= hour <= 12:
        raise ValueError(hour)
    return hour % 12 + 12 * (half == "pm") if half else hour


def _in_zone(local: datetime, zone: str) -> datetime:
    if _UTC.fullmatch(zone):
        return local
    if (offset := _OFFSET.fullmatch(zone)) and int(offset[2]) < 24:
        size = timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0))
        return local.replace(tzinfo=timezone(size if offset[1] == "+" else -size))
    if named := _NAMED_ZONE.fullmatch(zone):
        return _in_named_zone(local, named[1])
    raise DateError(f"has {zone} for its zone, and such names mean different ones" if zone.isalpha() else "")


def _in_named_zone(local: datetime, name: str) -> datetime:
    try:
        moment = local.replace(tzinfo=ZoneInfo(name))
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise DateError(f"has the zone {name}, which this machine does not know") from None
    if moment.utcoffset() != moment.replace(fold=1).utcoffset():
        raise DateError(f"is in the hour that {name} skips or repeats, so it needs an offset")
    return moment
