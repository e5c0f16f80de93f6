"""Chooses the groups, queues or mirrored topics that get metrics when there are too many for all. Pure.

The choice depends only on names and urgencies, so a series stays for as long as an alert on it must wait.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from itertools import groupby, takewhile
from operator import eq, itemgetter
from typing import NamedTuple

from penstock.protocol.prefix_quotas import prefix_of

LATE_S = 60.0
"""A reader is behind if what it has not read is this old. A younger lag comes and goes."""
TEAM_PLACES = 5
"""Each team keeps this many places, however urgent the others are. All teams together keep at most a tenth so."""


class Urgency(IntEnum):
    """How much a group or queue needs its metrics. The lowest value comes first."""

    BEHIND = 0
    ACTIVE = 1
    LAGGING = 2
    """Nobody reads, and the lag does not grow."""
    IDLE = 3


class Backlog(NamedTuple):
    """The records or jobs that wait for a group or queue."""

    size: int = 0
    age_s: float = 0.0
    """The age of the oldest one."""
    is_growing: bool = False
    """Whether the size has risen, and not fallen since. So a pause of the producers changes nothing."""

    def then(self, size: int, age_s: float) -> Backlog:
        """Return the backlog after another measurement."""
        return Backlog(size, age_s, size > self.size or (self.is_growing and size == self.size))

    def urgency(self, *, has_members: bool) -> Urgency:
        """Return the urgency of the group or queue."""
        if has_members:
            return Urgency.BEHIND if self.size and self.age_s >= LATE_S else Urgency.ACTIVE
        if self.is_growing:
            return Urgency.BEHIND
        return Urgency.LAGGING if self.size else Urgency.IDLE


def choose(urgencies: Mapping[str, Urgency], most: int, prefixes: Iterable[str] = ()) -> set[str]:
    """Return at most `most` names, the urgent ones first. `prefixes` are those that have quotas.

    Those that are behind get half of the places, and share the rest with the active ones: abandoned groups are behind
    for ever.
    """
    if len(urgencies) <= most:
        return set(urgencies)
    names = sorted(urgencies)
    chosen = set(_shared(_first_of_each_team(names, urgencies, sorted(prefixes)), most // 10))
    for urgency in Urgency:
        places = most // 2 if urgency is Urgency.BEHIND else most
        waiting = [name for name in names if urgencies[name] <= urgency and name not in chosen]
        chosen.update(_shared(waiting, places - len(chosen)))
    return chosen


def _first_of_each_team(names: Sequence[str], urgencies: Mapping[str, Urgency], prefixes: Sequence[str]) -> list[str]:
    """Return each team's most urgent names. A team is a prefix with a quota, or else a name up to its first dot."""
    teams: dict[str, list[str]] = {}
    for name in sorted(names, key=urgencies.__getitem__):
        teams.setdefault(prefix_of(name, prefixes) or name[: name.find(".") + 1], []).append(name)
    return sorted(name for of_team in teams.values() for name in of_team[:TEAM_PLACES])


def _shared(names: Sequence[str], places: int) -> list[str]:
    """Give places to sorted names. Wherever names part, each branch gets an equal share, or less if it needs less.

    That is max-min fairness in the trie of the names, so it holds between teams however they name their things.
    """
    chosen, pending = list[str](), [(names, places)]
    while pending:
        names, places = pending.pop()
        if len(names) <= places:
            chosen += names
        elif places > 0:
            depth = sum(takewhile(bool, map(eq, names[0], names[-1], strict=False)))  # of their common prefix
            branches = [list(branch) for _, branch in groupby(names, itemgetter(slice(depth, depth + 1)))]
            for served, branch in enumerate(sorted(branches, key=len)):
                share = min(len(branch), -(-places // (len(branches) - served)))
                pending.append((branch, share))
                places -= share
    return chosen
