"""The facts about consumer groups: who owned which partition when, who got which records, and what was committed.

A Holding is the time for which one member owned a partition. The member certainly believed that it owned the partition
from `began`, when it was assigned, to `proved`, the start of the last action that it did as the owner. If it was frozen
or killed afterwards, nothing is known about the time after `proved`.

`process` and `group` are the numbers that the checker gives to names. `line` is a line of the chaos run's history, `op`
the number of an operation in it, and `at` a time in seconds since the run began.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.chaos.checker.names import Names
from penstock.chaos.checker.remade_rounds import Round
from penstock.chaos.checker.writes import NEVER, OPEN

UNKNOWN_POSITION = -1
NEVER_GRANTED = -1
"""Stands in for the generation of a partition that was never granted."""
AUTO, MANUAL, PROCESS, TRANSACTIONS = "auto", "manual", "process", "transactions"
"""Ways to commit: automatically at the next poll; explicitly; automatically when records are processed; explicitly in
transactions."""
MODES = (AUTO, MANUAL, PROCESS, TRANSACTIONS)


class Share(NamedTuple):
    """A partition and the group that reads it. `spot` is the partition's number in `Facts.spots`."""

    group: int
    spot: int


@dataclass(slots=True)
class Holding:
    """The time for which one member owned a partition. The module's docstring explains `began` and `proved`."""

    share: Share
    process: int
    member: str
    generation: int
    """The group's generation in the assignment that told the member."""
    granted: int
    """The generation in which the coordinator gave this partition to the member. It may be an earlier one."""
    position: int
    """Where the member began to read, which is the committed offset, or else UNKNOWN_POSITION."""
    began: float
    line: int
    read_to: int = UNKNOWN_POSITION
    """The offset after the highest record that it got."""
    committed_to: int = UNKNOWN_POSITION
    """The highest offset that it tried to commit."""
    proved: float = -1.0
    """The start of the member's last action as the owner. If it is before `began`, there is no proof."""


class Passed(NamedTuple):
    """Records [first, end) of a share that a member had finished, so that offsets up to `end` may be committed."""

    at: float
    first: int
    end: int


@dataclass(slots=True)
class Commit:
    """A member's explicit commit of one partition's offset."""

    share: Share
    process: int
    op: int
    offset: int
    granted: int
    """The generation in which the member's latest holding was granted, or NEVER_GRANTED if it had none."""
    is_held: bool
    """Whether the member had neither released nor lost the partition."""
    most: int
    """The highest offset that the member may commit, given the records that it got, or else UNKNOWN_POSITION."""
    at: float
    """When it began, by the member's clock."""
    completed: float = NEVER
    outcome: int = OPEN
    """OK, FAIL or INFO (unknown), as in `writes`. OPEN until the commit has ended."""


class Committed(NamedTuple):
    """A committed offset that the coordinator reported at the end of the run."""

    share: Share
    offset: int
    line: int
    at: float


class RanOn(NamedTuple):
    """A record whose handler ended after its member had released the partition, which must not happen."""

    share: Share
    process: int
    offset: int
    line: int
    began: float
    """When the handler began."""
    at: float
    """When it ended."""


@dataclass(slots=True)
class Drain:
    """Whether a group had read everything at the end."""

    group: int
    drained: bool
    waited_s: float
    unread: list[str]
    """For messages: each partition that was not read to its end, with the committed offset and the end."""
    line: int
    at: float


@dataclass(slots=True)
class Backward:
    """An assignment whose generations are out of order."""

    process: int
    group: int
    message: str
    line: int
    at: float


@dataclass(slots=True)
class Memberships:
    """All groups of a history."""

    groups: Names[str] = field(default_factory=Names)
    topics: dict[int, set[str]] = field(default_factory=lambda: defaultdict(set))
    """The topics to which the members of each group subscribe."""
    holdings: dict[Share, list[Holding]] = field(default_factory=lambda: defaultdict(list))
    """The holdings of each share, in the order of `began`."""
    passed: dict[Share, list[Passed]] = field(default_factory=lambda: defaultdict(list))
    handed: dict[Share, bytearray] = field(default_factory=lambda: defaultdict(bytearray))
    """For each offset: 1 if a member got the record."""
    commits: list[Commit] = field(default_factory=list)
    committed: dict[Share, Committed] = field(default_factory=dict)
    """The committed offsets at the end of the run."""
    ran_on: list[RanOn] = field(default_factory=list)
    drains: list[Drain] = field(default_factory=list)
    backward: list[Backward] = field(default_factory=list)
    remade: list[Round] = field(default_factory=list)
    """The rounds in which a topic was deleted and created again while groups kept reading it."""

    def hand(self, share: Share, first: int, end: int) -> None:
        """Note that a member got these records."""
        marks = self.handed[share]
        if len(marks) < end:
            marks.extend(bytes(end - len(marks)))
        marks[first:end] = b"\1" * (end - first)
