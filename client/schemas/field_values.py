"""Fits the times and numbers of the command line's input to the types of a schema's fields. Pure.

The functions raise ValueError with a text that completes "which ...". A value is kept or refused, with two exceptions:
the digits of a second are cut to the field's unit, and a fraction is rounded to a float.
"""

import math
import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from enum import StrEnum
from typing import NamedTuple

from penstock.client.date_formats import (
    PER_SECOND,
    DateError,
    WrittenTime,
    in_another_unit,
    parse_day,
    parse_time_of_day,
    parse_timestamp,
    spells_a_date,
)

SECOND_DIGITS = {"millis": 3, "micros": 6, "nanos": 9}
"""The digits of the fraction of a second that each unit holds."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAY_S = 86_400
_DAYS = range((date.min - _EPOCH.date()).days, (date.max - _EPOCH.date()).days + 1)
"""The days since 1970 that are in the years 1 to 9999."""
_RECENT = {
    f"{local}timestamp-{unit}": range(10 ** (9 + digits), 10 ** (10 + digits))
    for local in ("", "local-")
    for unit, digits in SECOND_DIGITS.items()
}
"""The numbers of each type of timestamp from 2001 to 2286, about which there is no doubt."""


class Point(StrEnum):
    """What the point in a number like 1.250 is."""

    DECIMAL = "decimal"
    THOUSANDS = "thousands"


class EpochUnit(StrEnum):
    """The unit of a number that counts the time since 1970."""

    SECONDS = "seconds"
    MILLISECONDS = "milliseconds"
    MICROSECONDS = "microseconds"
    NANOSECONDS = "nanoseconds"


class Notation(NamedTuple):
    """What the user has said about the numbers and times of the input."""

    decimal_comma: bool = False
    point: Point | None = None
    epoch_unit: EpochUnit | None = None
    local_zone: tzinfo | None = None
    """The zone of the fields that hold a time without one."""


UNSAID = Notation()


def _parsed[Parsed](parse: Callable[[str], Parsed], text: str, kind: str, example: str) -> Parsed:
    try:
        return parse(text)
    except DateError as error:
        cause = f"{error}, so it is no {kind}: write it" if str(error) else f"is no {kind}"
        raise ValueError(f"{cause} like {example}") from None


def day_of(text: str) -> date:
    """Return a date."""
    return _parsed(parse_day, text, "date", "2026-01-31")


def written_time(text: str) -> WrittenTime:
    """Return a date and time as it was written."""
    return _parsed(parse_timestamp, text, "time", "2026-01-31T12:00:00")


def written_time_of_day(text: str) -> WrittenTime:
    """Return a time of day as it was written."""
    return _parsed(parse_time_of_day, text, "time of day", "12:00:00")


def time_of_day(text: str, local_zone: tzinfo | None) -> time:
    """Return a time of day for a field without a zone."""
    moment = written_time_of_day(text).moment
    if moment.tzinfo is not None and any(zone.utcoffset(None) is None for zone in (moment.tzinfo, local_zone or UTC)):
        raise ValueError("has no day, so its zone and that of --local-zone must be offsets like +01:00")
    return _local(moment, local_zone, "+01:00").time()


def _local(moment: datetime, local_zone: tzinfo | None, example: str) -> datetime:
    """Return a time for a field without a zone. Such a time means UTC, unless the user has named a zone."""
    if local_zone is None and moment.utcoffset():
        advice = f"name the zone whose time the field holds, as in --local-zone {example}"
        raise ValueError(f"has a zone that its field cannot hold: {advice}")
    return _in_zone(moment, local_zone or UTC)


def _in_zone(moment: datetime, zone: tzinfo) -> datetime:
    """Return what the clocks of a zone show. A time without a zone stays as it is."""
    try:
        return moment.astimezone(zone).replace(tzinfo=None) if moment.tzinfo else moment
    except OverflowError:
        raise ValueError("is outside the years 1 to 9999") from None


def avro_timestamp(text: str, logical: str, local_zone: tzinfo | None) -> datetime | int:
    """Return fastavro's value for one of Avro's logical types of timestamps. It has no class for nanoseconds."""
    moment, finer_digits, _ = written_time(text)
    if logical.startswith("local"):
        moment = _local(moment, local_zone, "Europe/Berlin")
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    if not logical.endswith("nanos"):
        return moment
    nanos = (moment - _EPOCH) // timedelta(microseconds=1) * 1000 + int(finer_digits[:3].ljust(3, "0"))
    if not -(2**63) <= nanos < 2**63:
        raise ValueError("is outside the years 1677 to 2262, which nanoseconds reach")
    return nanos


def check_count(number: int, logical: str) -> None:
    """Refuse a number for a date, a time of day or a timestamp of Avro that seems to count something else."""
    if number in _RECENT.get(logical, ()):
        return
    digits = str(number)
    if logical == "date":
        if spells_a_date(digits):
            raise ValueError("has the digits of a date, but would count days since 1970: write it like 2026-01-31")
        if number not in _DAYS:
            raise ValueError("is no number of days since 1970: write it like 2026-01-31")
        return
    unit = unit_of(logical)
    if "timestamp" not in logical:
        if not 0 <= number < _DAY_S * PER_SECOND[unit]:
            raise ValueError(f"is no number of {unit} since midnight: write it like 12:00:00")
        return
    _check_unit(number, unit, "add --epoch-unit {other}, or --epoch-unit {unit} if that is meant")
    # Too many ordinary times from 1976 to 1982 spell a date in their twelve digits.
    if spells_a_date(digits) and len(digits) != len("202601311200"):
        advice = f"write it like 2026-01-31T12:00:00, or add --epoch-unit {unit} if that is meant"
        raise ValueError(f"has the digits of a date, but would count {unit} since 1970: {advice}")


def unit_of(logical: str) -> str:
    """Return the unit of one of Avro's logical types of times."""
    return f"{logical.rpartition('-')[2]}econds"


def since_1970(number: Decimal, given: EpochUnit, unit: str) -> int:
    """Convert a time since 1970 from the unit that the user has given. Finer digits are cut."""
    day = _DAY_S * PER_SECOND[given]
    if not (number.is_finite() and _DAYS.start * day <= number < _DAYS.stop * day):
        raise ValueError(f"is outside the years 1 to 9999 with --epoch-unit {given}")
    if given != unit:  # the option may be meant for another field
        _check_unit(int(number), given, "--epoch-unit is for all times, so write this one like 2026-01-31T12:00:00")
    return math.floor(number * PER_SECOND[unit]) // PER_SECOND[given]


def _check_unit(number: int, unit: str, advice: str) -> None:
    if guess := in_another_unit(abs(number), unit):
        what = f"looks like {guess[0]} since 1970, but would count {unit}"
        raise ValueError(f"{what}: {advice.format(other=guess[0], unit=unit)}")


def protobuf_timestamp(text: str) -> str:
    """Return a time as the JSON of Protobuf has it."""
    moment, finer_digits, _ = written_time(text)
    return f"{_in_zone(moment, UTC).isoformat(timespec='microseconds')}{finer_digits[:3]}Z"


def fitted_decimal(number: Decimal, precision: int, scale: int) -> Decimal:
    """Return a number with no more digits than a decimal has. Only zeros are dropped."""
    sign, digits, exponent = number.as_tuple()
    if not isinstance(exponent, int):
        raise ValueError("is no number that a decimal can hold: write null if the value is missing")  # noqa: TRY004 - NaN
    if -exponent <= scale and len(digits) + exponent <= precision - scale:
        return number
    significant = "".join(map(str, digits)).rstrip("0")
    power = exponent + len(digits) - len(significant) if significant else -scale
    if -power > scale or len(significant) + power > precision - scale:
        raise ValueError(f"is no number with at most {precision - scale} digits before the point and {scale} after it")
    return Decimal(f"{'-' * sign}{significant or 0}E{power}")


def check_integer(number: int, kind: str, *, has_exact_zeros: bool) -> None:
    """Refuse an integer that a "float" or a "double" would round. It must be in that type's range.

    The zeros at the end of a number like 1.23e11 are not exact, so only the digits before them must be kept.
    """
    stored = _stored(number, kind)
    if stored == number:
        return
    if has_exact_zeros or Decimal(f"{stored:.{len(str(abs(number)).rstrip('0')) - 1}e}") != number:
        types = "double, long or string" if kind == "float" else "long or string"
        advice = f"write that number if it is close enough, or give the field the type {types}"
        raise ValueError(f"a {kind} would round to {stored:.0f}: {advice}")


def _stored(number: int, kind: str) -> float:
    return float(number) if kind == "double" else float(struct.unpack("<f", struct.pack("<f", float(number)))[0])
