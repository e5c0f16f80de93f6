"""Checks read-your-writes for metadata: a client that has changed a topic must see the change when it describes it."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.metadata import Change, Description
from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.checker.writes import FAIL, NEVER, OK


class StaleMetadataRead:
    """A process got an old description of a topic, although its own change had been acknowledged before it asked.

    Read-your-writes: an acknowledged metadata change is visible to the next read that names it (docs/protocol.md).
    For one client this means:

    - after it created a topic, the topic exists, with the acknowledged id and at least as many partitions;
    - after it added partitions, the topic exists, and has at least as many;
    - after it deleted a topic, there is no topic whose id was known before the deletion was invoked.

    The first two do not hold if any client may have deleted the topic in between: the deletion did not fail, was
    invoked before the answer came, and was not acknowledged before the change was invoked. (A deletion of unknown
    outcome may take effect at any time.) A topic with another id also implies a deletion.
    """

    kind: ClassVar[str] = "stale-metadata-read"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        names = _by_name(facts)
        descriptions_by_topic: dict[str, list[Description]] = defaultdict(list)
        for description in facts.metadata.descriptions:
            descriptions_by_topic[description.topic].append(description)
        for name, descriptions in descriptions_by_topic.items():
            if name in names:
                yield from self._of_topic(facts, names[name], descriptions)

    def _of_topic(self, facts: Facts, topic: _Topic, descriptions: list[Description]) -> Iterator[Anomaly]:
        """Check each description, in order, against the last changes that were acknowledged to its process before."""
        topic.learn(descriptions)
        last_changes: dict[tuple[int, str], Change] = {}
        acknowledged = sorted((one for one in topic.changes if one.outcome == OK), key=lambda one: one.completed)
        next_change = 0
        for description in sorted(descriptions, key=lambda one: one.began):
            while next_change < len(acknowledged) and acknowledged[next_change].completed < description.began:
                last_changes[acknowledged[next_change].process, acknowledged[next_change].f] = acknowledged[next_change]
                next_change += 1
            for f, find_unseen in _UNSEEN_CHANGE_FINDERS.items():
                change = last_changes.get((description.process, f))
                what = None if change is None else find_unseen(topic, change, description)
                if change is not None and what is not None:
                    yield self._anomaly(facts, change, description, what)

    def _anomaly(self, facts: Facts, change: Change, description: Description, what: str) -> Anomaly:
        described = (
            f"{description.topic_id} with {description.partitions} partitions" if description.topic_id else "no topic"
        )
        message = f"{facts.processes[description.process]} {what}, and was later told of {described}"
        operations = (
            Operation(f"op {change.op}: {change.f}", change.invoked, change.completed),
            Operation(f"line {description.line}: describe_topic", description.began, description.ended),
        )
        return Anomaly(self.kind, message, description.topic, None, operations)


class _Topic:
    """The changes of one topic name."""

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self._deletions: list[float] = []
        """The times at which the deletions were invoked, in order."""
        self._latest: list[float] = []
        """For each deletion: the latest time at which it or an earlier one may take effect."""
        self.known: dict[str, float] = {}
        """When each topic id was first known."""

    def add_change(self, change: Change) -> None:
        """Add a change, in the order of invocation."""
        self.changes.append(change)
        if change.f == "delete_topic" and change.outcome != FAIL:
            self._deletions.append(change.invoked)
            self._latest.append(max(change.latest, self._latest[-1] if self._latest else 0.0))
        if change.f == "create_topic" and change.topic_id is not None:
            self.known.setdefault(change.topic_id, change.completed)

    def learn(self, told: list[Description]) -> None:
        """Add the ids from descriptions."""
        for description in told:
            if description.topic_id is not None:
                earlier = self.known.get(description.topic_id, NEVER)
                self.known[description.topic_id] = min(earlier, description.ended)

    def may_be_deleted(self, change: Change, told: Description) -> bool:
        """Whether the topic may have been deleted between a change and the description `told`."""
        count = bisect_right(self._deletions, told.ended)
        return count > 0 and self._latest[count - 1] >= change.invoked


def _by_name(facts: Facts) -> dict[str, _Topic]:
    topics: dict[str, _Topic] = defaultdict(_Topic)
    for change in facts.metadata.changes:
        topics[change.topic].add_change(change)
    return dict(topics)


def _not_created(topic: _Topic, created: Change, answer: Description) -> str | None:
    if topic.may_be_deleted(created, answer):
        return None
    if answer.topic_id == created.topic_id and answer.partitions >= created.partitions:
        return None
    return f"had created {created.topic} as {created.topic_id} with {created.partitions} partitions"


def _not_grown(topic: _Topic, grown: Change, answer: Description) -> str | None:
    if topic.may_be_deleted(grown, answer) or (answer.topic_id is not None and answer.partitions >= grown.partitions):
        return None
    return f"had grown {grown.topic} to {grown.partitions} partitions"


def _not_deleted(topic: _Topic, deleted: Change, answer: Description) -> str | None:
    if answer.topic_id is None or topic.known.get(answer.topic_id, NEVER) >= deleted.invoked:
        return None
    return f"had deleted {deleted.topic}"


_UNSEEN_CHANGE_FINDERS = {"create_topic": _not_created, "add_partitions": _not_grown, "delete_topic": _not_deleted}
"""For each kind of change: a function that describes the change if an answer does not show it, or else returns None."""
