"""What happened in a churn with one system: the steps that members took, and what they noted. Pure."""

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple, Self


class Note(StrEnum):
    """What a member notes. The first three are its callbacks, and name partitions."""

    ASSIGNED = "assigned"
    """Noted when the callback begins."""
    REVOKED = "revoked"
    """Noted when the callback ends."""
    LOST = "lost"
    STALLED = "stalled"
    """The next poll will be late. Has the time at which the last one began."""
    RESUMED = "resumed"
    """The late poll begins."""
    EXPIRED = "expired"
    """It has stalled for too long to own anything. The judge adds this note, and the next."""
    RECOVERED = "recovered"
    """It has had the time to learn what it lost."""
    CLOSED = "closed"
    FAILED = "failed"
    """Its client has given up, and says why."""


class Event(NamedTuple):
    """A step or a note. `kind` is an Action or a Note; `at` is in seconds since the churn began."""

    at: float
    group: str
    member: str
    kind: str
    words: tuple[str, ...] = ()

    def __str__(self) -> str:
        return " ".join([f"{self.at:9.4f}", self.group, self.member, self.kind, *self.words])


class History(NamedTuple):
    """The events of all groups until `end`. Those before 0 show who had which partition when the churn began."""

    events: list[Event]
    end: float

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read what `text` has returned."""
        *lines, last = (line.split() for line in text.splitlines())
        events = [Event(float(at), group, member, kind, tuple(words)) for at, group, member, kind, *words in lines]
        return cls(events, float(last[0]))

    def text(self) -> str:
        """Return a line for each event, group by group."""
        events = sorted(self.events, key=lambda event: (event.group, event.at))
        return "".join(f"{event}\n" for event in events) + f"{self.end:9.4f} end\n"

    def of_group(self, group: str) -> Iterable[Event]:
        """Return the events of a group in the order of their times."""
        return sorted((event for event in self.events if event.group == group), key=lambda event: event.at)
