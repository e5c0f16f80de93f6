"""Converts between Kafka's share group configs and the settings of the queue that implements the group. Pure."""

import re
from collections.abc import Iterable

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.queues import QueueSettings, settings_problem
from penstock.v1.queue_service_pb2 import QUEUE_START_BY_DURATION, QUEUE_START_EARLIEST, QUEUE_START_LATEST

SHARE_DEFAULTS = QueueSettings(start=QUEUE_START_LATEST)
"""The default settings of a queue that a Kafka client creates."""
LEASE, DELIVERIES = "share.record.lock.duration.ms", "share.delivery.count.limit"
START, ISOLATION = "share.auto.offset.reset", "share.isolation.level"
DEAD_LETTERS = "errors.deadletterqueue.topic.name"
"""The setting for the dead-letter topic (KIP-1191)."""
NUMBERS = frozenset({LEASE, DELIVERIES})
"""The numeric settings. The others are strings."""
COMMITTED = "read_committed"
_KEPT = ("share.", "errors.deadletterqueue.")
"""The name prefixes of settings that are stored but have no effect."""
_STARTS: dict[str, int] = {"earliest": QUEUE_START_EARLIEST, "latest": QUEUE_START_LATEST}
_DURATION = re.compile(
    r"by_duration:P(?=.)(?:(\d{1,12})D)?(?:T(?=.)(?:(\d{1,12})H)?(?:(\d{1,12})M)?(?:(\d{1,15}(?:\.\d{1,9})?)S)?)?",
    re.IGNORECASE | re.ASCII,
)
_UNITS_MS = (86_400_000, 3_600_000, 60_000, 1_000)
_NUMBER = re.compile(r"-?\d{1,18}", re.ASCII)


def values_of(settings: QueueSettings) -> dict[str, str]:
    """Return all settings."""
    names = {start: name for name, start in _STARTS.items()}
    return {
        DEAD_LETTERS: settings.dead_letter_topic,
        START: names.get(settings.start) or f"by_duration:{_duration_text(settings.start_duration_ms)}",
        DELIVERIES: str(settings.max_deliveries),
        ISOLATION: COMMITTED,
        LEASE: str(settings.lease_ms),
    } | dict(settings.kept)


def _duration_text(duration_ms: int) -> str:
    """Format a duration as Java does."""
    hours, minutes, rest_ms = duration_ms // 3_600_000, duration_ms // 60_000 % 60, duration_ms % 60_000
    parts = (f"{amount:g}{unit}" for amount, unit in ((minutes, "M"), (rest_ms / 1000, "S")) if amount)
    return "PT" + ((f"{hours}H" if hours else "") + "".join(parts) or "0S")


def changed(settings: QueueSettings, steps: Iterable[tuple[str, str | None]]) -> QueueSettings:
    """Return the settings with these values. None stands for the default. Raises INVALID_CONFIG."""
    defaults = values_of(SHARE_DEFAULTS)
    for name, value in steps:
        settings = _with(settings, name, defaults.get(name) if value is None else value.strip())
        if name == DELIVERIES:
            settings = settings._replace(default_deliveries_named=value is not None)
        if problem := settings_problem(settings):
            raise _invalid(name, problem)
    return settings


def _with(settings: QueueSettings, name: str, value: str | None) -> QueueSettings:
    if value is not None and name in NUMBERS:
        if not _NUMBER.fullmatch(value):
            raise _invalid(name, f"{value[:100]!r} is not a number")
        return settings._replace(lease_ms=int(value)) if name == LEASE else settings._replace(max_deliveries=int(value))
    if value is not None and name == START:
        return _with_start(settings, value)
    if name == DEAD_LETTERS:  # dead letters are then written with this caller's ACLs
        return settings._replace(dead_letter_topic=value or "", dead_letter_user="")
    if name == ISOLATION:
        if (value or "").lower() != COMMITTED:
            raise _invalid(
                name, f"only {COMMITTED} is possible: a queue gives no records of open or aborted transactions"
            )
        return settings
    if not name.startswith(_KEPT):
        raise _invalid(name, "only share groups have settings, and this is none of theirs")
    kept = dict(settings.kept) | {name: value}
    return settings._replace(kept=tuple((key, text) for key in sorted(kept) if (text := kept[key]) is not None))


def _with_start(settings: QueueSettings, value: str) -> QueueSettings:
    if value.lower() in _STARTS:
        return settings._replace(start=_STARTS[value.lower()], start_duration_ms=0)
    match = _DURATION.fullmatch(value)
    if match is None:
        raise _invalid(START, f"{value[:100]!r} is not earliest, latest, or a duration such as by_duration:PT1H")
    duration_ms = sum(round(float(part or 0) * unit) for part, unit in zip(match.groups(), _UNITS_MS, strict=True))
    return settings._replace(start=QUEUE_START_BY_DURATION, start_duration_ms=duration_ms)


def _invalid(name: str, problem: str) -> PenstockError:
    return PenstockError(Reason.INVALID_CONFIG, f"{name[:100]}: {problem}")
