"""Merges the records of several partitions by timestamp, for `penstock topic copy`. Pure.

Each partition keeps its own order. A key may have records in several partitions, because partitions were added or
producers chose them in another way. Merging by timestamp restores the order in which these records were written. A
record waits here until every partition has supplied its next record, so that none with an earlier time can follow.
Partitions that are read to their end are not waited for.
"""

from collections import deque
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heapreplace

from penstock.client.records import Record


class TimestampMergeQueue:
    """A queue that merges the records of several partitions by their timestamps."""

    def __init__(self) -> None:
        self._waiting: dict[int, deque[Record]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._waiting.values()))

    def add(self, records: Iterable[Record]) -> None:
        """Take records, in the order of each partition."""
        for record in records:
            queue = self._waiting.get(record.partition)
            if queue is None:
                queue = self._waiting[record.partition] = deque()
            queue.append(record)

    def waiting(self, partition: int) -> int:
        """Return how many records of a partition are here."""
        return len(self._waiting.get(partition, ()))

    def next_offset(self, partition: int) -> int | None:
        """Return the offset of a partition's next record in the queue, or None if it has none."""
        queue = self._waiting.get(partition)
        return queue[0].offset if queue else None

    def take(self, partitions: Iterable[int], is_over: Callable[[int], bool]) -> list[Record]:
        """Return the records whose turn has come. `is_over` says whether a partition has no more records to add."""
        taken: list[Record] = []
        if not all(self._waiting.get(partition) or is_over(partition) for partition in partitions):
            return taken
        heads = [(queue[0].timestamp_ms, partition) for partition, queue in self._waiting.items() if queue]
        heapify(heads)
        while heads:
            _, partition = heads[0]
            queue = self._waiting[partition]
            taken.append(queue.popleft())
            if queue:
                heapreplace(heads, (queue[0].timestamp_ms, partition))
            elif is_over(partition):
                heappop(heads)
            else:
                break
        return taken

    def clear(self) -> None:
        """Forget all records: they will come again."""
        self._waiting.clear()
