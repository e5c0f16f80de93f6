"""The tail cache: recent batches in memory, so that followers and consumers at the log end do not read the store.

Invariants: the batches of a tail are contiguous. A batch that is not durable yet is never evicted, because it exists
nowhere else.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from typing import cast

from penstock.storage import LogBatch

BATCH_OVERHEAD_BYTES = 400
"""Memory that a batch takes in addition to its payload."""
ORDER_ENTRY_BYTES = 100
"""The share of that overhead for the entry in the eviction queue, which may outlive its batch."""
COMPACT_AT = 256
"""Number of evicted entries at the head of a tail's list after which the list may be shortened."""
_EVICTED = cast("LogBatch", None)
"""Takes the place of an evicted batch, whose memory is free at once. No entry before index `_head` is read."""


class TailCacheBudget:
    """The memory limit for all tails of a node. Evicts the oldest batches first."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit = limit_bytes
        self._used = 0
        self._order: deque[tuple[LogTailCache, int]] = deque()

    def added(self, tail: LogTailCache, base_offset: int, size: int) -> None:
        """Account for a batch that was added to a tail, and evict old ones if necessary."""
        self._order.append((tail, base_offset))
        self._used += size
        while self._used > self._limit and self._order:
            oldest, base = self._order[0]
            if not oldest.evict(base):
                return
            self._order.popleft()
            self._used -= ORDER_ENTRY_BYTES

    def removed(self, batch: LogBatch) -> None:
        """Account for a batch that left its tail."""
        self._used -= len(batch.payload) + BATCH_OVERHEAD_BYTES - ORDER_ENTRY_BYTES


class LogTailCache:
    """The newest batches of one partition."""

    def __init__(self, budget: TailCacheBudget, end_offset: int) -> None:
        self._budget = budget
        self._batches: list[LogBatch] = []
        self._head = 0
        self.end_offset = end_offset
        self.durable_end = end_offset
        """Everything below it is in the store, and may be evicted. The shell moves it."""

    @property
    def start_offset(self) -> int:
        """First offset in the cache."""
        return self._batches[self._head].base_offset if self._head < len(self._batches) else self.end_offset

    def add_batch(self, batch: LogBatch) -> None:
        """Add a batch at the end."""
        self._batches.append(batch)
        self.end_offset = batch.last_offset + 1
        self._budget.added(self, batch.base_offset, len(batch.payload) + BATCH_OVERHEAD_BYTES)

    def evict(self, base_offset: int) -> bool:
        """Drop the oldest batch if it starts at `base_offset`. Return False if it is not durable yet and must stay."""
        batches, head = self._batches, self._head
        if head == len(batches) or (oldest := batches[head]).base_offset != base_offset:
            return True  # already removed
        if oldest.last_offset >= self.durable_end:
            return False
        self._budget.removed(oldest)
        batches[head] = _EVICTED
        self._head = head = head + 1
        if head >= COMPACT_AT and head * 2 >= len(batches):
            del batches[:head]
            self._head = 0
        return True

    def drop_below(self, offset: int) -> None:
        """Drop batches that end below `offset`. Compaction has rewritten them, so the store holds different ones."""
        while self._head < len(self._batches) and self._batches[self._head].last_offset < offset:
            if not self.evict(self._batches[self._head].base_offset):
                return

    def reset(self, end_offset: int) -> None:
        """Drop all batches. The log ends at `end_offset`."""
        for batch in self._batches[self._head :]:
            self._budget.removed(batch)
        self._batches, self._head = [], 0
        self.end_offset = self.durable_end = end_offset

    def truncate(self, end_offset: int) -> None:
        """Drop everything at or after `end_offset`, because the log was truncated."""
        while len(self._batches) > self._head and self._batches[-1].base_offset >= end_offset:
            self._budget.removed(self._batches.pop())
        self.end_offset = min(self.end_offset, end_offset)
        self.durable_end = min(self.durable_end, end_offset)

    def read(self, start: int, end: int, max_bytes: int) -> Sequence[LogBatch] | None:
        """Return at least one batch, from the one that contains `start` on, below `end`.

        Return None if `start` is not cached.
        """
        if start >= end or start >= self.end_offset or self._head == len(self._batches):
            return None
        newest = self._batches[-1]
        if newest.base_offset <= start:  # nearly always, if batches are small and rare
            return [newest]
        if start < self.start_offset:
            return None
        i = bisect_right(self._batches, start, lo=self._head, key=_base) - 1
        first = i
        size = 0
        while i < len(self._batches) and self._batches[i].base_offset < end:
            size += len(self._batches[i].payload)
            if size > max_bytes and i > first:
                break
            i += 1
        return self._batches[first:i]


def _base(batch: LogBatch) -> int:
    return batch.base_offset
