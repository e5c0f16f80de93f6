"""The checker's table of all polls in a run, with a row for each partition in a poll, and what was out of order."""

from array import array
from typing import NamedTuple

UNCOMMITTED, COMMITTED = 0, 1
"""Isolation levels."""
ISOLATIONS = ("read_uncommitted", "read_committed")
NO_OFFSET = -1


class Gap(NamedTuple):
    """Offsets [first, end) between a poll's positions that it did not return."""

    poll: int
    first: int
    end: int


class Back(NamedTuple):
    """A record in a poll that follows one with the same or a higher offset."""

    poll: int
    former: int
    offset: int


class Outside(NamedTuple):
    """A record that is outside its poll's positions."""

    poll: int
    offset: int


class Jump(NamedTuple):
    """A poll that did not begin at its process's position."""

    poll: int
    expected: int
    lowest: int
    """The lowest returned offset, or NO_OFFSET."""
    assigned: bool
    """Whether `expected` comes from an `assign`, and not from the previous poll."""


class Polls:
    """The table's columns. Rows are in the order of completion. `spots` has partitions' numbers in `Facts.spots`."""

    def __init__(self) -> None:
        self.processes = array("i")
        self.spots = array("i")
        self.isolations = bytearray()
        self.finals = bytearray()
        self.began = array("d")
        self.ended = array("d")
        self.starts = array("q")
        self.ends = array("q")
        self.highest = array("q")
        """The highest returned offset, or NO_OFFSET."""
        self.lines = array("I")
        self.gaps: list[Gap] = []
        self.backs: list[Back] = []
        self.outside: list[Outside] = []
        self.jumps: list[Jump] = []
        self.backwards: list[int] = []
        """Polls that moved the position back."""

    def __len__(self) -> int:
        return len(self.lines)
