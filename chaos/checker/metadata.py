"""The checker's facts about metadata: clients' changes and descriptions of topics, and each node's metadata (views).

Views are compared while the history is read, so that only disagreements are kept.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from penstock.chaos.checker.writes import FAIL, NEVER, OK, OPEN


@dataclass(slots=True)
class Change:
    """A creation, deletion or change of a topic."""

    f: str
    topic: str
    op: int
    process: int
    invoked: float
    partitions: int = 0
    completed: float = NEVER
    outcome: int = OPEN
    topic_id: str | None = None
    config: Mapping[str, Any] = field(default_factory=dict)
    """The settings that it sets."""

    @property
    def latest(self) -> float:
        """The latest time at which it can take effect."""
        return self.completed if self.outcome == OK else NEVER


class Description(NamedTuple):
    """A description of a topic that a client got."""

    topic: str
    process: int
    topic_id: str | None
    """None if there is no such topic."""
    partitions: int
    began: float
    ended: float
    line: int


class View(NamedTuple):
    """The metadata of a node at some time."""

    node: int
    version: int
    began: float
    ended: float
    line: int


class Disagreement(NamedTuple):
    """Two views that contradict each other, with a description."""

    former: View
    later: View
    what: str
    topic: str | None = None
    partition: int | None = None


PartitionKey = tuple[str, int]
"""Topic id and partition."""


@dataclass(slots=True)
class Metadata:
    """The changes and descriptions of topics, and the disagreements between the nodes' views."""

    changes: list[Change] = field(default_factory=list)
    """The changes of topics, in the order of invocation."""
    descriptions: list[Description] = field(default_factory=list)
    last_epochs: dict[tuple[str, int], int] = field(default_factory=dict)
    """The highest leader epoch in any view, by topic name and partition."""
    two_leaders: list[Disagreement] = field(default_factory=list)
    epochs_back: list[Disagreement] = field(default_factory=list)
    """A partition's leader epoch is lower in a node's later view, which has no lower version."""
    versions_back: list[Disagreement] = field(default_factory=list)
    diverged: list[Disagreement] = field(default_factory=list)
    """Two views with one version but different contents."""

    def settings(self, topic: str, name: str) -> list[tuple[float, Any]]:
        """Return all values that a topic's setting may have had, with the times of the requests, in order."""
        return [
            (change.invoked, change.config[name])
            for change in self.changes
            if change.topic == topic and name in change.config and change.outcome != FAIL
        ]

    def compacted(self) -> set[str]:
        """Return topics that may have been compacted."""
        return {
            change.topic
            for change in self.changes
            if "compact" in str(change.config.get("cleanup_policy", "")).lower() and change.outcome != FAIL
        }

    def deletable(self) -> set[str]:
        """Return topics that may have been deleted."""
        return {change.topic for change in self.changes if change.f == "delete_topic" and change.outcome != FAIL}
