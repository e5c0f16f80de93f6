"""Finds the lines of a run's history that belong to an anomaly, with the lines around them, for the HTML report.

The checker names operations by where they are in the history: "op 17: send" or "line 240: poll". The file is searched
in one pass for all anomalies, without parsing its lines.
"""

import re
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from penstock.chaos.words import Json

AROUND = 2
"""How many lines before and after each line are included."""
MAX_OPERATIONS = 20
"""For how many operations of an anomaly the lines are shown. The other operations are only listed."""
MAX_LINE = 600
_NAME = re.compile(r"(op|line) (\d+)\b")
_OP = re.compile(r'"op":(\d+)')


@dataclass(frozen=True, slots=True)
class Line:
    """One line of the history."""

    number: int
    """Counted from 1."""
    text: str
    concerned: bool
    """Whether the line belongs to the anomaly, and is not just next to one that does."""


class _Wanted:
    """What to search for, for one anomaly."""

    def __init__(self, anomaly: Json) -> None:
        names = [str(operation[0]) for operation in anomaly.get("operations", ())[:MAX_OPERATIONS]]
        matches = [match for match in map(_NAME.match, names) if match]
        self.ops = {match[2] for match in matches if match[1] == "op"}
        self.lines = {int(match[2]) for match in matches if match[1] == "line"}
        self.kept: dict[int, Line] = {}
        self.following = 0

    def see(self, number: int, op: str | None, text: str, before: Iterable[tuple[int, str]]) -> None:
        if op in self.ops or number in self.lines:
            for earlier, raw in before:
                self.kept.setdefault(earlier, Line(earlier, _short(raw), concerned=False))
            self.kept[number] = Line(number, text, concerned=True)
            self.following = AROUND
        elif self.following:
            self.kept[number] = Line(number, text, concerned=False)
            self.following -= 1


def excerpts(history: Path, anomalies: Sequence[Json]) -> list[list[Line]]:
    """Return the lines for each anomaly, in order. Empty if there is no history. Raises OSError."""
    wanted = [_Wanted(anomaly) for anomaly in anomalies]
    if wanted and history.exists():
        _scan(history, wanted)
    return [[search.kept[number] for number in sorted(search.kept)] for search in wanted]


def moment_of(anomaly: Json) -> float | None:
    """Return the time of an anomaly: the end of its last operation, in seconds since the run began."""
    times = [time for _, began, ended in anomaly.get("operations", ()) for time in (began, ended) if time is not None]
    return max(times, default=None)


def _scan(history: Path, wanted: Sequence[_Wanted]) -> None:
    ops = set().union(*(search.ops for search in wanted))
    lines = {number + more for search in wanted for number in search.lines for more in range(AROUND + 1)}
    before: deque[tuple[int, str]] = deque(maxlen=AROUND)
    following = 0
    with history.open(encoding="utf-8", errors="replace") as file:
        for number, raw in enumerate(file, 1):
            match = _OP.search(raw, 0, MAX_LINE)
            op = match[1] if match else None
            following = AROUND + 1 if op in ops else following - 1
            if following > 0 or number in lines:
                for search in wanted:
                    search.see(number, op, _short(raw), before)
            before.append((number, raw))


def _short(raw: str) -> str:
    text = raw.rstrip("\n")
    return text if len(text) <= MAX_LINE else f"{text[:MAX_LINE]} … ({len(text)} characters)"
