"""Parses and formats the command line's times, durations and log positions (`Place`), and looks up their offsets."""

import contextlib
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

import typer

from penstock.client import Admin
from penstock.client.clock import SystemClock
from penstock.client.date_formats import in_another_unit, spells_a_date
from penstock.client.places import Place, PositionSyntaxError, parse_moment, parse_place
from penstock.client.records import Isolation

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_SECOND_MS = 1_000
_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", _SECOND_MS))


def parse_time(text: str, option: str) -> int:
    """Parse ms since 1970, or any other way to name a time in `penstock.client.places`. Errors name `option`."""
    with contextlib.suppress(ValueError):
        ms = int(text)
        if not (spells_a_date(str(ms)) or in_another_unit(ms)):
            return ms
        text = text.strip().removeprefix("+")
    try:
        return parse_moment(text, SystemClock().wall_ms())
    except PositionSyntaxError as error:
        raise typer.BadParameter(str(error), param_hint=option) from error


def parse_duration(text: str) -> int | None:
    """Parse 30s or 1h30m into ms. Return None if the text is not a duration."""
    try:
        # "-30s" is the time 30 s before now. With now = 0, that is the negated duration.
        return -parse_moment(f"-{text}", 0) if text[-1:].isalpha() else None
    except PositionSyntaxError:
        return None


def time_text(ms: int) -> str:
    """Return a time in UTC, as `parse_time` reads it; or ms since 1970 if it is in no year from 1 to 9999."""
    try:
        moment = _EPOCH + timedelta(milliseconds=ms)
    except OverflowError:
        return str(ms)
    return moment.isoformat(timespec="milliseconds").removesuffix("+00:00") + "Z"


def duration_text(ms: int) -> str:
    """Return a duration in the largest unit that is not above it: 850 ms, 12.3 s, 4.0 min."""
    for unit, size in _UNITS:
        if ms >= size:
            return f"{ms / size:.1f} {unit}"
    return f"{ms} ms"


def place_option(text: str, option: str) -> Place:
    """Parse the position that was given for `option`. Durations are counted back from now."""
    try:
        return parse_place(text, SystemClock().wall_ms())
    except PositionSyntaxError as error:
        raise typer.BadParameter(str(error), param_hint=option) from error


async def offsets_at(
    admin: Admin,
    topic: str,
    place: Place,
    partitions: Iterable[int] | None = None,
    isolation: Isolation = "read_uncommitted",
) -> dict[int, int]:
    """Return the offset of a position in each partition. An offset is returned as it is, even outside the log.

    By default the records behind an open transaction count, as they must for a deletion.
    """
    chosen = None if partitions is None else tuple(partitions)
    lookup = "earliest" if isinstance(place, int) else place  # only for the partitions; the end may not be known
    offsets = await admin.list_offsets(topic, lookup, partitions=chosen, isolation=isolation)
    return {one.partition: place if isinstance(place, int) else one.offset for one in offsets}
