"""Reads the nodes' log files for a chaos run's report: counts by level, warnings, and the lines around given times.

Logs have logfmt lines that begin with the time (`time=2026-01-31T12:00:00.000Z level=WARNING node=1 … msg="…"`). Lines
without a time (tracebacks) belong to the line before. Each log is read once, and only a limited number of lines is
kept.
"""

import re
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

FIRST, LAST = 20, 40
"""How many of a node's warnings and errors are kept, from the beginning and from the end of its log."""
NEAR_S = 1.0
"""Lines within this distance of a time count as near it."""
MAX_NEAR = 40
"""How many lines of a node are kept for each time."""
MAX_LINE = 400
LOUD = frozenset({"WARNING", "ERROR", "CRITICAL"})
_LINE = re.compile(r"time=(\S+) level=(\w+) ")


@dataclass(frozen=True, slots=True)
class Line:
    """One line of a log."""

    time: float | None
    """Seconds since the run began, by the wall clock, which faults may change. None if it is not known."""
    level: str
    text: str


@dataclass(slots=True)
class NodeLog:
    """The parts of one log that are shown."""

    name: str
    """Path of the file, relative to the run's folder."""
    size: int
    levels: Counter[str] = field(default_factory=Counter)
    first: list[Line] = field(default_factory=list)
    last: deque[Line] = field(default_factory=lambda: deque(maxlen=LAST))
    left_out: int = 0
    """Warnings and errors between `first` and `last`."""
    near: list[list[Line]] = field(default_factory=list)
    """Lines near each of the given times."""


def read_logs(folder: Path, started: str | None, moments: Sequence[float]) -> list[NodeLog]:
    """Read the logs of a run. `started` is the ISO time at which it began, and `moments` are seconds since then."""
    began = moment_of(started)
    paths = sorted((folder / "logs").glob("*.log"), key=lambda path: [*map(int, re.findall(r"\d+", path.stem)), 0])
    return [_read(folder, path, began, moments) for path in paths]


def moment_of(text: str | None) -> float | None:
    """Return an ISO time (by default UTC) as seconds since 1970, or None if it is invalid."""
    try:
        parsed = datetime.fromisoformat(text or "")
    except ValueError:
        return None
    return (parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC)).timestamp()


def _read(folder: Path, path: Path, began: float | None, moments: Sequence[float]) -> NodeLog:
    log = NodeLog(str(path.relative_to(folder)), path.stat().st_size, near=[[] for _ in moments])
    warnings = 0
    for line, continued in _lines(path, began):
        log.levels[line.level] += not continued
        if line.level in LOUD:
            warnings += 1
            log.first.append(line) if len(log.first) < FIRST else log.last.append(line)
        for near, moment in zip(log.near, moments, strict=True):
            if line.time is not None and abs(line.time - moment) <= NEAR_S and len(near) < MAX_NEAR:
                near.append(line)
    log.left_out = warnings - len(log.first) - len(log.last)
    return log


def _lines(path: Path, began: float | None) -> Iterator[tuple[Line, bool]]:
    """Yield the lines, and whether each belongs to the one before."""
    time: float | None = None
    level = "-"
    with path.open(encoding="utf-8", errors="replace") as file:
        for raw in file:
            match = _LINE.match(raw)
            if match:
                wall = moment_of(match[1])
                time = None if wall is None or began is None else wall - began
                level = match[2]
            yield Line(time, level, raw.rstrip("\n")[:MAX_LINE]), not match
