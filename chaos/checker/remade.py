"""Checks topics that are deleted and recreated while their readers keep running."""

from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.verdict import Anomaly

NAMED = 5
"""How many values an anomaly lists."""


class RemadeUnread:
    """A reader did not get an acknowledged record of a topic that was deleted and made again while it ran.

    The runner determines this at the end of a run, when all faults are healed and the reader has had time enough.
    """

    kind: ClassVar[str] = "remade-unread"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for round_ in facts.groups.remade:
            for group, values in round_.unread.items():
                examples = ", ".join(map(str, values[:NAMED]))
                message = (
                    f"group {group} did not get {len(values)} of {round_.written} records of the new topic: {examples}"
                )
                yield Anomaly(self.kind, message, round_.topic, operations=(round_.operation,))
