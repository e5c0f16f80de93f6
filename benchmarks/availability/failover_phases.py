"""Splits the time of a failover into phases, according to the logs of the surviving nodes. Pure.

Times are seconds of the wall clock, which all processes of a machine share. A try has these moments, in order; one that
no log mentions counts as reached with the next one:

    killed → elected (only if the node was the controller) → fenced → chosen → leading → known → written
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from statistics import median

SLOW_S = 0.3
CAUSES = {
    "elected": "electing the controller",
    "fenced": "noticing the death",
    "chosen": "choosing the next leaders",
    "leading": "the next leaders' start",
    "known": "the client finding the next leader",
    "written": "catching up",
}
"""What happens before each moment."""
_LINE = re.compile(r'time=(\S+) .*? msg="(.*)"$')
_MOMENTS = {
    "elected": re.compile(r"this node is the controller in term"),
    "fenced": re.compile(r"fenced node (\d+):"),
    "chosen": re.compile(r"chose the leaders? of \d+ partition"),
    "leading": re.compile(r"this node leads \d+ more partition"),
}


@dataclass(frozen=True, slots=True)
class Try:
    """One kill, until each partition of the killed node is written to again."""

    node_id: int
    was_controller: bool
    killed_s: float
    moments: Mapping[str, float]
    """When each moment was reached. `known` and `written` are those of the client, in the slowest partition."""

    @property
    def seconds(self) -> float:
        """From the kill to the acknowledgement."""
        return self.moments["written"] - self.killed_s

    def phases(self) -> dict[str, float]:
        """Return how long each cause took, in seconds. They add up to `seconds`."""
        found, before_s = {}, self.killed_s
        for moment, cause in CAUSES.items():
            at_s = min(max(self.moments.get(moment, before_s), before_s), self.moments["written"])
            found[cause] = at_s - before_s
            before_s = at_s
        return found

    def told(self) -> str:
        """Describe the try in one line, which names the longest phase as the cause."""
        phases = self.phases()
        cause = max(phases, key=phases.__getitem__)
        parts = ", ".join(f"{name} {seconds * 1000:.0f}" for name, seconds in phases.items() if seconds >= 0.001)
        kind = "controller" if self.was_controller else "node"
        return f"{self.seconds * 1000:.0f} ms, {kind} {self.node_id}: {cause} ({parts})"


def usual_phases(tries: Sequence[Try]) -> str:
    """Return the median of each phase, in ms."""
    found = [one.phases() for one in tries]
    medians = {cause: median(phases[cause] for phases in found) * 1000 for cause in CAUSES.values()}
    return ", ".join(f"{cause} {median_ms:.0f}" for cause, median_ms in medians.items())


def moments_in(lines: Iterable[str], node_id: int, killed_s: float) -> dict[str, float]:
    """Return when each moment was reached after the kill of this node, according to lines of the others' logs.

    The last matching line counts, because two nodes may take over the partitions of the dead one.
    """
    found: dict[str, float] = {}
    for line in lines:
        match = _LINE.match(line)
        if match is None or (at_s := datetime.fromisoformat(match[1]).timestamp()) < killed_s - 0.001:
            continue
        for moment, pattern in _MOMENTS.items():
            told = pattern.match(match[2])
            if told is not None and (not told.groups() or told[1] == str(node_id)):
                found[moment] = max(at_s, found.get(moment, at_s))
    return found
