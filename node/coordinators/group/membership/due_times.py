"""The time at which the timers of each consumer group are checked next: a heap that may have outdated entries. Pure.

A heartbeat postpones a group's due time without touching the heap. When the old entry comes up, the group is put in
again. So heartbeats cost nothing here, and each group is checked about once per session timeout.
"""

import heapq


class GroupDeadlineHeap:
    """A heap of the times at which groups are checked next. Only the earliest entry of each group counts."""

    def __init__(self) -> None:
        self._heap: list[tuple[int, str]] = []
        self._entries: dict[str, int] = {}

    def put(self, group_id: str, due_ms: int | None) -> None:
        """Check the group at that time, or earlier if it has an earlier entry."""
        earliest_ms = self._entries.get(group_id)
        if due_ms is not None and (earliest_ms is None or due_ms < earliest_ms):
            self._entries[group_id] = due_ms
            heapq.heappush(self._heap, (due_ms, group_id))

    def forget(self, group_id: str) -> None:
        """Remove the group."""
        self._entries.pop(group_id, None)

    def next_ms(self) -> int | None:
        """Return the earliest time."""
        while self._heap and self._entries.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def take(self, now_ms: int, most: int) -> list[str]:
        """Return groups that are due, the earliest first. The caller must put each of them in again."""
        due: list[str] = []
        while len(due) < most and (next_ms := self.next_ms()) is not None and next_ms <= now_ms:
            _, group_id = heapq.heappop(self._heap)
            del self._entries[group_id]
            due.append(group_id)
        return due
