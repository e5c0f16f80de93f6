"""Timers for the leases, delays and waiting calls of queues: very many, and mostly cancelled early. Pure."""

import heapq
from collections.abc import Hashable

SPARE_TIMES = 1_000
"""The heap is rebuilt when its stale times, whose items were removed, exceed the live ones by this many."""


class Deadlines[Item: Hashable]:
    """Items by the time at which they are due. Times are rounded up to `grain_ms`, so that items share them."""

    def __init__(self, grain_ms: int) -> None:
        self._grain_ms = grain_ms
        self._items: dict[int, dict[Item, None]] = {}
        self._times: list[int] = []
        """A heap with each key of `_items`, and with times whose items were removed."""

    def add(self, item: Item, due_ms: int) -> int:
        """Add an item. Return its rounded time."""
        # Round up to a multiple of `grain_ms`.
        due_ms += -due_ms % self._grain_ms
        items = self._items.get(due_ms)
        if items is None:
            if len(self._times) > 2 * len(self._items) + SPARE_TIMES:
                self._times = sorted(self._items)
            items = self._items[due_ms] = {}
            heapq.heappush(self._times, due_ms)
        items[item] = None
        return due_ms

    def remove(self, item: Item, due_ms: int) -> None:
        """Remove an item, if it is there with this time."""
        rounded_ms = due_ms + -due_ms % self._grain_ms
        items = self._items.get(rounded_ms)
        if items is not None:
            items.pop(item, None)
            if not items:
                del self._items[rounded_ms]

    def first_ms(self) -> int | None:
        """Return when the next item is due."""
        while self._times and self._times[0] not in self._items:
            heapq.heappop(self._times)
        return self._times[0] if self._times else None

    def take_due(self, now_ms: int, most: int) -> list[Item]:
        """Remove and return items that are due."""
        due: list[Item] = []
        while len(due) < most and (first_ms := self.first_ms()) is not None and first_ms <= now_ms:
            items = self._items[first_ms]
            due += [items.popitem()[0] for _ in range(min(len(items), most - len(due)))]
            if not items:
                del self._items[first_ms]
        return due
