"""Measures the queues (Kafka's share groups) of a chaos run: deliveries, acknowledgements, and the longest stall.

A job is a record, a "settlement" is its acknowledgement, and an "upset" kills, freezes or stops a worker process.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from penstock.chaos.history import Entry

FUNCTIONS = frozenset({"queue", "take", "settle", "workers_upset", "queue_drained", "dead_letters"})
RESULTS = ("ok", "gone", "lost", "unknown")


@dataclass(slots=True)
class _Queue:
    settings: Entry
    workers: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """The workers that got a job, by client, without their incarnations."""
    deliveries: Counter[str] = field(default_factory=Counter)
    settlements: dict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    upsets: Counter[str] = field(default_factory=Counter)
    done: list[float] = field(default_factory=list)
    """When a DONE was answered OK."""
    drain: Entry | None = None
    letters: int | None = None


class Jobs:
    """Collects the lines of the history whose `f` is in FUNCTIONS."""

    def __init__(self) -> None:
        self._queues: dict[str, _Queue] = {}
        self._settling: dict[int, tuple[_Queue, list[str]]] = {}

    def feed(self, entry: Entry) -> None:
        """Add a line of the history."""
        f = entry["f"]
        if f == "queue":
            self._queues[entry["queue"]] = _Queue(entry)
        elif f == "settle":
            self._settle(entry)
        elif f == "take":
            queue = self._queues[entry["queue"]]
            queue.workers[entry["client"]].add(entry["process"].rpartition(".")[0])
            queue.deliveries[entry["client"]] += len(entry["jobs"])
        elif f == "workers_upset":
            self._queues[entry["queue"]].upsets[entry["what"]] += entry["workers"]
        elif f == "queue_drained":
            self._queues[entry["queue"]].drain = entry
        else:
            self._queues[entry["queue"]].letters = len(entry["letters"])

    def _settle(self, entry: Entry) -> None:
        if entry["type"] == "invoke":
            queue, actions = self._queues[entry["queue"]], [action for *_, action, _ in entry["settlements"]]
            self._settling[entry["op"]] = queue, actions
            for action in actions:
                queue.settlements[action]["unknown"] += 1
            return
        queue, actions = self._settling.pop(entry["op"])
        for action, result in zip(actions, entry.get("results", ()), strict=False):
            queue.settlements[action]["unknown"] -= 1
            queue.settlements[action][result] += 1
            if (action, result) == ("done", "ok"):
                queue.done.append(entry["time"])

    def result(self, load: tuple[float, float], bin_s: float, bins: int) -> tuple[dict[str, Any], ...]:
        """Return each queue as data for JSON. `done` has the jobs of each bin of the run's series."""
        return tuple(_measured(queue, load, bin_s, bins) for queue in self._queues.values())


def _measured(queue: _Queue, load: tuple[float, float], bin_s: float, bins: int) -> dict[str, Any]:
    times = [load[0], *(time for time in queue.done if load[0] < time < load[1]), load[1]]
    done = Counter(int(time / bin_s) for time in queue.done)
    return {
        **{name: queue.settings[name] for name in ("queue", "ordered", "lease_s", "max_deliveries")},
        "clients": {
            client: {"workers": len(workers), "deliveries": queue.deliveries[client]}
            for client, workers in sorted(queue.workers.items())
        },
        "settlements": {
            action: {result: results[result] for result in RESULTS}
            for action, results in sorted(queue.settlements.items())
        },
        "upsets": dict(sorted(queue.upsets.items())),
        "longest_pause_s": round(max(later - earlier for earlier, later in pairwise(times)), 3),
        "drained_in_s": queue.drain["waited_s"] if queue.drain and queue.drain["drained"] else None,
        "counts": queue.drain["counts"] if queue.drain else {},
        "dead_letters": queue.letters,
        "done": [done[index] for index in range(bins)],
    }
