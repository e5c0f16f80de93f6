"""Topics that are deleted and made again under running readers: their rounds, and what must not happen in one."""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, ClassVar, NamedTuple, Self

from penstock.chaos.checker.malformed import moment, natural, text
from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.history import Entry

if TYPE_CHECKING:
    from penstock.chaos.checker.facts import Facts

NAMED = 5
"""How many values an anomaly lists."""


class Round(NamedTuple):
    """The life of one topic among those of the same name."""

    topic: str
    written: int
    unread: Mapping[str, Sequence[int]]
    """Acknowledged values, by the group that has not got them."""
    operation: Operation

    @classmethod
    def of(cls, entry: Entry, line: int) -> Self:
        """Read a line `remade`. Raises Malformed, KeyError."""
        unread = {group: list(values) for group, values in entry["unread"].items()}
        operation = Operation(f"line {line}: remade", moment(entry, "began"), entry["time"])
        return cls(text(entry, "topic"), natural(entry, "written"), unread, operation)


class RemadeUnread:
    """A reader did not get an acknowledged record of a topic that was deleted and made again while it ran.

    The runner determines this at the end of a run, when all faults are healed and the reader has had time enough.
    """

    kind: ClassVar[str] = "remade-unread"

    def find(self, facts: "Facts") -> Iterator[Anomaly]:
        """See Check."""
        for one in facts.groups.remade:
            for group, values in one.unread.items():
                some = ", ".join(map(str, values[:NAMED]))
                message = f"group {group} did not get {len(values)} of {one.written} records of the new topic: {some}"
                yield Anomaly(self.kind, message, one.topic, operations=(one.operation,))
