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
        former, self._counted_ms = self._counts, now_ms
        self._counts = {
            one: Traffic(one.received_records, one.received_bytes, one.sent_records, one.sent_bytes)
            for one in self._counters.topics.values()
            if one.received_bytes or one.sent_bytes
        }
        if steps > 1:
            self._steps.extend([None] * min(steps, STEPS))
            return
        changed = ((one, now, former.get(one, Traffic())) for one, now in self._counts.items())
        self._steps.append({one: _rates(before, now, took_ms) for one, now, before in changed if now != before})

    def of(self, names: Collection[str]) -> list[Traffic | None]:
        """Return the combined rates of these topics, latest last. Empty if one of them is not counted by name."""
        counted = self._counters.topics
        if OTHER_TOPICS in counted and any(name not in counted for name in names):
            return []
        chosen = {counted[name] for name in names if name in counted}
        return [None if step is None else _total(step[one] for one in step.keys() & chosen) for step in self._steps]

    def of_all(self, without: Collection[str]) -> list[Traffic | None]:
        """Return the rates of all topics together, except these."""
        return self.of(self._counters.topics.keys() - without)


def _rates(before: Traffic, now: Traffic, took_ms: int) -> Traffic:
    return Traffic(*(1000 * (last - first) / took_ms for first, last in zip(before, now, strict=True)))


def _total(rates: Iterable[Traffic]) -> Traffic:
    return Traffic(*map(sum, zip(*rates, strict=True)))
