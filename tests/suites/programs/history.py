"""What happened in one run against one system. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum


class Stage(StrEnum):
    """A part of a run. Each lasts until all programs have shown that they work."""

    START = "start"
    JOIN = "join"
    """Each group gets a second member."""
    KILL = "kill"
    """A node is killed, which coordinates nearly all groups and transactions."""
    RESTART = "restart"
    LEAVE = "leave"
    """Each group's first member leaves."""
    END = "end"


@dataclass(frozen=True, slots=True)
class Event:
    """A line of a program: see the package `clients`. The run itself adds the kind `stalled`."""

    who: str
    """`client.program.member`"""
    kind: str
    stage: Stage = Stage.START
    partition: int = 0
    key: str | None = None
    value: str | None = None
    time: int = 0
    offset: int = 0
    call: str = ""
    error: str = ""
    code: int = 0
    text: str = ""


@dataclass(frozen=True, slots=True)
class History:
    """One program's run."""

    events: Sequence[Event]
    ticks: int = 0
    """How many records each partition of the input has."""
    written: Sequence[str] = ()
    """The program's committed values in the output at the end, without the `WHO/` before them."""
    committed: Mapping[int, int] | None = None
    """The offsets of its group at the end."""
