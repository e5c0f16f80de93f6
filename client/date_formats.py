"""Parses dates and times in common formats, if they are unambiguous. Nothing is guessed.

The formats are ISO 8601, and the variants that databases, spreadsheets, Java, Go, `date` and mail write. This is the
one parser for options, columns and the fields of schemas. The module also recognizes numbers that are probably not
meant as ms since 1970. It never reads a clock: times relative to now are parsed in `places`.
"""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from functools import cache, lru_cache
from typing import NamedTuple
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from penstock.protocol.tuples import new

MAX_CHARACTERS = 200
"""A longer text is no time."""
_REMEMBERED = 1_024
"""How many parsed texts are kept. A cell is parsed once to find its type, and again for its value."""
_FLAGS = re.ASCII | re.IGNORECASE

_USUAL = re.compile(
    r"\d{4}-\d\d-\d\d(?:([T ])[012]\d:\d\d(?::\d\d(?:\.\d{1,6}(\d*))?)?(?:Z|[+-](?:0\d|1[01])(?::[0-5]\d)?)?)?",
    re.ASCII,
)
"""The forms that are left to `fromisoformat`. In others, it takes the 30 of `09.30` for a fraction, and ignores PM."""

_MONTHS = "january february march april may june july august september october november december"
_MONTH_NUMBERS = {form: at for at, name in enumerate(_MONTHS.split(), 1) for form in (name, name[:3])} | {"sept": 9}
_WEEKDAY = r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*\.?,? )?"
_YEAR, _MONTH, _DAY = r"(?P<year>\d{4})", r"(?P<month>[a-z]+)\.?", r"(?P<day>\d\d?)(?:st|nd|rd|th)?"
_ISO_DAY = re.compile(r"(\d{4}(?:-\d\d-\d\d|\d{4}|-W\d\d(?:-\d(?!\d))?|W\d\d\d?))(?!\d)(.*)", _FLAGS)
_OTHER_DAYS = [
    re.compile(rf"{_WEEKDAY}{form}(?!\d)(?P<rest>.*)", _FLAGS)
    for form in (
        rf"{_YEAR}[-/.](?P<month>\d\d?|[a-z]+)[-/.]{_DAY}",
        rf"{_YEAR} {_MONTH} {_DAY}",
        rf"{_YEAR}年(?P<month>\d\d?)月{_DAY}日",
        rf"{_DAY}\.?[ /-]?{_MONTH},?[ /-]?{_YEAR}",
        rf"{_MONTH}[ /-]{_DAY}(?:,? |[,/-]){_YEAR}",
    )
]
_YEAR_AFTER_CLOCK = re.compile(rf"({_WEEKDAY}(?:[a-z]+ \d\d?|\d\d? [a-z]+)) (\d\d?:\d.*?) (\d{{4}})( .+)?", _FLAGS)
_YEAR_LAST = re.compile(r"\d\d?[-/.]\d\d?[-/.]\d\d")
_SHORT_YEAR = re.compile(rf"{_WEEKDAY}(?:\d\d?[ /-]?[a-z]{{3,9}}[ /-]?|[a-z]{{3,9}} \d\d?,? )\d\d(?![\d:])", _FLAGS)

_BEFORE_CLOCK = re.compile(r"(?:,? (?:at |T ?|- )?|[^\d+])(?=\d)", _FLAGS)
_TWO_NUMBERS = re.compile(r"[ _]\d\d-\d\d", _FLAGS)
_HALF = r" ?(?P<half>[ap])\.?m(?![a-y])\.?"
_CLOCKS = [
    re.compile(rf"(?P<hour>{hour}){form}(?![\d:]|[.,]\d)(?:{_HALF})?(?P<zone>.*)", _FLAGS)
    for hour, form in (
        (r"\d\d?", r":(?P<minute>\d\d?):(?P<second>\d\d?)(?:(?:[.,]|:(?=\d{3}|0+\b))(?P<part>\d+)|\.)?"),
        (r"\d\d?", r"\.(?P<minute>\d\d)\.(?P<second>\d\d)(?:[.,](?P<part>\d+))?"),
        (r"\d\d?", r":(?P<minute>\d\d)"),
        (r"\d\d?", r"(?:\.(?P<minute>\d\d))?(?= ?[ap]\.?m\b)"),
        (r"\d\d", r"[.,]0+"),
        (r"\d\d", r"(?:(?P<minute>\d\d)(?:(?P<second>\d\d)(?:[.,:]?(?P<part>\d+))?|[.,]0+)?)?"),
    )
]
_NO_PART_OF_MINUTE = re.compile(r"^(\d\d:\d\d)[.,]0+(?!\d)")
"""Without a day before it, this is how a spreadsheet shows minutes and seconds."""
_UNCLEAR_FRACTION = re.compile(r"\d\d?(?::\d\d)?[.,]\d+(?![\d.:])")

_UTC = re.compile(r"[(\[]?(?:z|ut|(?:etc/)?(?:utc|gmt))[)\]]?(?:\[[\w/+:-]+\])?", re.IGNORECASE)
_OFFSET = re.compile(
    r"(?:utc|gmt)? ?([+-])(\d\d?)(?::?([0-5]\d)(?::?([0-5]\d))?)?"
    r"(?: ?\[.+\]| \(.+\)| (?!(?:[ap]m|bce?)\b)[a-z]+(?:/[\w+-]+)*| \1\2\3?)?"  # the zone's name, or Go's stand-in
    r"(?: m=[+-][\d.]+)?",  # Go's monotonic clock
    _FLAGS,
)
_NAMED_ZONE = re.compile(r"\[?([A-Z]\w+(?:/[\w+-]+)+)\]?", _FLAGS)
_SHORT_ZONES = {
    "WET": 0,
    "WEST": 1,
    "CET": 1,
    "CEST": 2,
    "EET": 2,
    "EEST": 3,
    "SAST": 2,
    "HKT": 8,
    "JST": 9,
    "KST": 9,
    "AWST": 8,
    "ACST": 9.5,
    "ACDT": 10.5,
    "AEST": 10,
    "AEDT": 11,
    "NZST": 12,
    "NZDT": 13,
    "EST": -5,
    "EDT": -4,
    "MST": -7,
    "MDT": -6,
    "PDT": -7,
    "AKST": -9,
    "AKDT": -8,
    "HST": -10,
}
"""The hours of the names that have one offset in the tz database. CST, CDT, PST and IST have several."""

# Patterns for a year, a month and a day, and below for an hour, and for minutes or seconds.
_Y, _M, _D = r"(?:19|20)\d\d", r"(?:0[1-9]|1[0-2])", r"(?:0[1-9]|[12]\d|3[01])"
_H, _S = r"(?:[01]\d|2[0-3])", r"[0-5]\d"
_DATE_IN_DIGITS = re.compile(
    rf"{_Y}{_M}{_D}(?:{_H}(?:{_S}(?:{_S}(?:\d{{3}})?)?)?)?"
    rf"|[23]\d{_M}{_D}{_H}{_S}{_S}"
    rf"|(?:{_D}{_M}|{_M}{_D}){_Y}(?:{_H}{_S}(?:{_S})?)?"
)
_UNTIL_S = 4_102_444_800  # the start of the year 2100
PER_SECOND = {"seconds": 1, "milliseconds": 10**3, "microseconds": 10**6, "nanoseconds": 10**9}
"""The units in which times since 1970 are counted."""
_FROM_S, _FINER_FROM_S = 100_000_000, 1_010_000_000
"""The earliest time for which a number is presumed to be in a coarser unit than expected, and in a finer one. The
latest is in 2100. The second bound leaves out 10**15, which as ms often means "never"."""


class DateError(ValueError):
    """The text is not a time. The message completes "TEXT ..."; it is empty if the text does not resemble one."""


def spells_a_date(digits: str) -> bool:
    """Return whether the digits look like a date, as 202601311200 does. No time in ms from 2001 to 2286 does."""
    return _DATE_IN_DIGITS.fullmatch(digits) is not None


def in_another_unit(number: int, expected: str = "milliseconds") -> tuple[str, datetime] | None:
    """Return the unit and the time, if a number is a plausible time since 1970 only in another unit than expected."""
    for unit, size in PER_SECOND.items():
        from_s = _FROM_S if size < PER_SECOND[expected] else _FINER_FROM_S
        if unit != expected and from_s <= number // size < _UNTIL_S:
            return unit, datetime.fromtimestamp(number // size, UTC)
    return None


class WrittenTime(NamedTuple):
    """A date and time with all that its text says."""

    moment: datetime
    """It is naive if the text has no zone."""
    finer_digits: str
    """The digits of the fraction of a second after the sixth, without zeros at their end."""
    has_clock: bool


def parse_date(text: str) -> datetime:
    """Return the time with its zone, which is UTC by default. Digits after the µs are cut. Raises DateError."""
    moment = parse_timestamp(text).moment
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def parse_day(text: str) -> date:
    """Parse a date. It may have midnight as its time, in any zone. Raises DateError."""
    moment, finer_digits, has_clock = parse_timestamp(text)
    if has_clock and (finer_digits or moment.time() != time.min):
        raise DateError("has a time of day")
    return moment.date()


@lru_cache(_REMEMBERED)
def parse_timestamp(text: str) -> WrittenTime:
    """Parse a date, with or without a time of day. Raises DateError."""
    if len(text) <= MAX_CHARACTERS and (usual := _USUAL.fullmatch(text)):
        try:
            return new(WrittenTime, (datetime.fromisoformat(text), (usual[2] or "").rstrip("0"), bool(usual[1])))
        except ValueError:
            pass  # it may be 24:00
    day, rest = _day_and_rest(_tidied(text))
    if _TWO_NUMBERS.fullmatch(rest):
        raise DateError("does not say whether minutes, another hour or an offset follow the hour")
    if before := _BEFORE_CLOCK.match(rest):
        return _on_day(day, _NO_PART_OF_MINUTE.sub(r"\1", rest[before.end() :]))
    return WrittenTime(_in_zone(datetime.combine(day, time.min), rest), "", has_clock=False)


@lru_cache(_REMEMBERED)
def parse_time_of_day(text: str) -> WrittenTime:
    """Parse a time without a date. The result has it on a day of no meaning. Raises DateError."""
    text, day = _tidied(text), date(2000, 1, 1)
    if text.isdecimal() and len(text) > len("120000"):  # it may count milliseconds
        raise DateError("")
    written = _on_day(day, text.removeprefix("T"))
    if written.moment.date() != day:
        raise DateError("")
    return written


def _tidied(text: str) -> str:
    if len(text) > MAX_CHARACTERS:
        raise DateError("")
    return " ".join(text.replace("\N{MINUS SIGN}", "-").split())


def _day_and_rest(text: str) -> tuple[date, str]:
    if iso := _ISO_DAY.fullmatch(text):
        with suppress(ValueError):
            return date.fromisoformat(iso[1].upper()), iso[2]
    if late := _YEAR_AFTER_CLOCK.fullmatch(text):
        text = f"{late[1]} {late[3]} {late[2]}{late[4] or ''}"
    if match := next(filter(None, (form.fullmatch(text) for form in _OTHER_DAYS)), None):
        if re.fullmatch(r"-\d\d?(?::?\d\d)?", match["rest"]):
            raise DateError("does not say whether a time or an offset follows the day")
        with suppress(ValueError):
            month = _MONTH_NUMBERS.get(match["month"].lower()) or int(match["month"])
            return date(int(match["year"]), month, int(match["day"])), match["rest"]
    if _YEAR_LAST.match(text):
        raise DateError("does not say which number is the day and which the month")
    raise DateError("does not have all four digits of its year" if _SHORT_YEAR.match(text) else "")


def _on_day(day: date, text: str) -> WrittenTime:
    match = next(filter(None, (form.fullmatch(text) for form in _CLOCKS)), None)
    if match is None:
        is_unclear = _UNCLEAR_FRACTION.match(text)
        raise DateError("does not say whether its last digits are minutes, seconds or a fraction" if is_unclear else "")
    parts = match.groupdict()
    fraction = parts.get("part") or ""
    clock = int(parts.get("minute") or 0), int(parts.get("second") or 0), int(fraction[:6].ljust(6, "0"))
    try:
        hour = _hour(match)
        if hour == 24 and not any(clock):
            day, hour = day + timedelta(days=1), 0
        local = datetime.combine(day, time(hour, *clock))
    except ValueError, OverflowError:
        raise DateError("") from None
    return WrittenTime(_in_zone(local, match["zone"]), fraction[6:].rstrip("0"), has_clock=True)


def _hour(match: re.Match[str]) -> int:
    hour, half = int(match["hour"]), (match["half"] or "").lower()
    if half and not (half == "p") <= hour <= 12:
        raise ValueError(hour)
    return hour % 12 + 12 * (half == "p") if half else hour


def _in_zone(local: datetime, text: str) -> datetime:
    if not (name := text.strip()):
        return local
    moment = local.replace(tzinfo=(zone := parse_zone(name)))
    if isinstance(zone, ZoneInfo) and moment.utcoffset() != moment.replace(fold=1).utcoffset():
        raise DateError(f"is in the hour that {zone.key} skips or repeats, so it needs an offset")
    return moment


@lru_cache(_REMEMBERED)
def parse_zone(text: str) -> tzinfo:
    """Parse the name of a zone, or an offset. Raises DateError."""
    if _UTC.fullmatch(text):
        return UTC
    if (offset := _OFFSET.fullmatch(text)) and int(offset[2]) < 24:
        size = timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0), seconds=int(offset[4] or 0))
        # Only the mean times of places, which have seconds, lie further from UTC.
        if not offset[4] and size > timedelta(hours=14 if offset[1] == "+" else 12):
            raise DateError("has an offset that no place has")
        return timezone(size if offset[1] == "+" else -size)
    if text.upper() in _SHORT_ZONES:
        return timezone(timedelta(hours=_SHORT_ZONES[text.upper()]))
    if named := _NAMED_ZONE.fullmatch(text):
        return _named_zone(named[1])
    is_name = text.isalpha() and text.upper() not in ("AM", "PM", "BC")
    raise DateError(f"has {text} for its zone, and such names mean different ones" if is_name else "")


def _named_zone(name: str) -> ZoneInfo:
    with suppress(ZoneInfoNotFoundError, ValueError, OSError):
        return ZoneInfo(name)
    if name.upper() not in _zone_names():
        raise DateError(f"has the zone {name}, which this machine does not know")
    return ZoneInfo(_zone_names()[name.upper()])


@cache
def _zone_names() -> dict[str, str]:
    """Return the names of zones by their upper case, in which Oracle writes them."""
    return {name.upper(): name for name in available_timezones()}
