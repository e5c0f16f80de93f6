"""How many of a queue's dead letters wait for an operator, as far as `letter_scans` has read them. Pure.

A partition of a dead-letter topic is counted in ranges of offsets. So when letters leave its start, only one range is
read again.
"""

from collections import Counter
from collections.abc import Container, Hashable
from dataclasses import dataclass, field

from penstock.node.coordinators.queue.messages import TopicPartition

RANGE_OFFSETS = 2_000


@dataclass(slots=True)
class LetterRange:
    """The letters from `first_offset` to before `next_offset`, counted by the partitions of their records."""

    first_offset: int
    next_offset: int
    counts: Counter[TopicPartition] = field(default_factory=Counter)


class LetterCounts:
    """The counts of one queue."""

    def __init__(self) -> None:
        self.by_partition = Counter[TopicPartition]()
        """The result of the last complete count."""
        self._scans: dict[TopicPartition, tuple[Hashable, dict[int, LetterRange]]] = {}

    def ranges(self, dlq: TopicPartition, basis: Hashable, start: int, end: int) -> list[tuple[LetterRange, int]]:
        """Return the ranges between two offsets, each with its end. `basis` is all that decides which letters count."""
        known_basis, known = self._scans.get(dlq, (None, {}))
        ranges: dict[int, LetterRange] = {}
        for base in range(start - start % RANGE_OFFSETS, end, RANGE_OFFSETS) if start < end else ():
            one, first = known.get(base), max(base, start)
            is_valid = one is not None and known_basis == basis and one.first_offset == first and one.next_offset <= end
            ranges[base] = one if one is not None and is_valid else LetterRange(first, first)
        self._scans[dlq] = basis, ranges
        return [(one, min(end, base + RANGE_OFFSETS)) for base, one in ranges.items()]

    def conclude(self, partitions: Container[TopicPartition]) -> None:
        """All ranges of these partitions are read, and the queue has no letters elsewhere."""
        self._scans = {dlq: scan for dlq, scan in self._scans.items() if dlq in partitions}
        self.by_partition = Counter()
        for _, ranges in self._scans.values():
            for one in ranges.values():
                self.by_partition.update(one.counts)
