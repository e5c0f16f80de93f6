"""The traffic of a node's topics in the last minutes, so that the console can plot it as soon as it is opened. Pure.

The history has STEPS intervals ("steps") of STEP_MS each, and is lost when the process ends. Times are monotonic ms.
"""

from collections import deque
from collections.abc import Collection, Iterable
from typing import NamedTuple

from penstock.node.process.counters import OTHER_TOPICS, NodeCounters, TopicTrafficCounters

STEP_MS = 5_000
STEPS = 60


class Traffic(NamedTuple):
    """Counts of traffic, or their rates per second."""

    written_records: float = 0
    written_bytes: float = 0
    read_records: float = 0
    read_bytes: float = 0


class TrafficHistory:
    """The rates of each topic, step by step.

    They are kept by the topic's counters and not by its name, so a new topic does not inherit those of a deleted one.
    """

    def __init__(self, counters: NodeCounters, now_ms: int) -> None:
        self._counters = counters
        self._counted_ms = now_ms
        self._counts: dict[TopicTrafficCounters, Traffic] = {}
        self._steps: deque[dict[TopicTrafficCounters, Traffic] | None] = deque(maxlen=STEPS)
        """The rates in each step, only of topics with traffic. None for a step that the node has missed."""

    def tick(self, now_ms: int) -> None:
        """End the present step if it is time."""
        steps, took_ms = now_ms // STEP_MS - self._counted_ms // STEP_MS, now_ms - self._counted_ms
        if not steps:
            return
        old_counts, self._counted_ms = self._counts, now_ms
        self._counts = {
            topic: Traffic(topic.received_records, topic.received_bytes, topic.sent_records, topic.sent_bytes)
            for topic in self._counters.topics.values()
            if topic.received_bytes or topic.sent_bytes
        }
        # A tick was missed, so the traffic cannot be attributed to single steps.
        if steps > 1:
            self._steps.extend([None] * min(steps, STEPS))
            return
        changed = ((topic, now, old_counts.get(topic, Traffic())) for topic, now in self._counts.items())
        self._steps.append({topic: _rates(before, now, took_ms) for topic, now, before in changed if now != before})

    def of(self, names: Collection[str]) -> list[Traffic | None]:
        """Return the combined rates of these topics, latest last. Empty if one of them is not counted by name."""
        counters_by_name = self._counters.topics
        if OTHER_TOPICS in counters_by_name and any(name not in counters_by_name for name in names):
            return []
        chosen = {counters_by_name[name] for name in names if name in counters_by_name}
        return [None if step is None else _total(step[one] for one in step.keys() & chosen) for step in self._steps]

    def of_all(self, without: Collection[str]) -> list[Traffic | None]:
        """Return the rates of all topics together, except these."""
        return self.of(self._counters.topics.keys() - without)


def _rates(before: Traffic, now: Traffic, took_ms: int) -> Traffic:
    return Traffic(*(1000 * (last - first) / took_ms for first, last in zip(before, now, strict=True)))


def _total(rates: Iterable[Traffic]) -> Traffic:
    return Traffic(*map(sum, zip(*rates, strict=True)))
