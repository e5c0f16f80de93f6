"""The interfaces of checks, which find anomalies, and of allowances, which count harmless events that resemble one."""

from collections.abc import Iterator
from typing import ClassVar, Protocol

from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.verdict import Anomaly, Operation


class Check(Protocol):
    """Finds one kind of anomaly. The docstring of the class defines it."""

    kind: ClassVar[str]

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """Return all anomalies, each once. Takes at most O(n log n)."""
        ...


class Allowance(Protocol):
    """Counts one kind of event that is allowed. The docstring of the class says what, and why."""

    kind: ClassVar[str]

    def count(self, facts: Facts) -> int:
        """Return how many there are."""
        ...


def at(facts: Facts, kind: str, message: str, spot: int, *operations: Operation) -> Anomaly:
    """Return an anomaly of a partition. `spot` is the partition's number in `facts.spots`."""
    topic, partition = facts.spots[spot]
    return Anomaly(kind, message, topic, partition, operations)
