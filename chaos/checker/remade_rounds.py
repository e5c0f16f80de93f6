"""The facts about each round in which a topic is deleted and recreated while its readers keep running."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Self

from penstock.chaos.checker.malformed import moment, natural, text
from penstock.chaos.checker.verdict import Operation
from penstock.chaos.history import Entry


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
