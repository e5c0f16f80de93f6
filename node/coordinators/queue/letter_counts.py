"""How many of a queue's dead letters wait for an operator, as far as `letter_scans` has read them. Pure.

A partition of a dead-letter topic is counted in ranges of offsets. So when letters leave its start, only one range is
read again. And a search for the letters of single jobs skips the ranges that cannot have them.
"""

from collections import Counter
from collections.abc import Collection, Container, Hashable, Iterable
from dataclasses import dataclass, field

from penstock.node.coordinators.queue.messages import TopicPartition

RANGE_OFFSETS = 2_000


@dataclass(slots=True)
class LetterRange:
    """The letters from `first_offset` to before `next_offset`, counted by the partitions of their records."""

    first_offset: int
    next_offset: int
    counts: Counter[TopicPartition] = field(default_factory=Counter)


@dataclass(slots=True)
class _Span:
    """The lowest and the highest record offset of the letters in a range, retired or not, by the records' partition."""

    first_offset: int
    next_offset: int
    bounds: dict[int, tuple[int, int]] = field(default_factory=dict)

    def may_have(self, partition: int, offset: int) -> bool:
        """Whether a record may have a letter here."""
        low, high = self.bounds.get(partition, (0, -1))
        return low <= offset <= high


class LetterCounts:
    """The counts of one queue."""

    def __init__(self) -> None:
        self.by_partition = Counter[TopicPartition]()
        """The result of the last complete count."""
        self.has_result = False
        self._spans: dict[TopicPartition, dict[int, _Span]] = {}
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
        spans = self._spans.get(dlq, {})
        self._spans[dlq] = {base: one for base, one in spans.items() if base in ranges and one.next_offset <= end}
        return [(one, min(end, base + RANGE_OFFSETS)) for base, one in ranges.items()]

    def on_read(self, dlq: TopicPartition, first: int, next_offset: int, records: Iterable[tuple[int, int]]) -> None:
        """Note the partitions and offsets of the records whose letters are between two offsets of one range."""
        spans, base = self._spans.setdefault(dlq, {}), first - first % RANGE_OFFSETS
        span = spans.get(base)
        if span is None or not span.first_offset <= first <= span.next_offset:
            span = spans[base] = _Span(first, first)
        span.next_offset = max(span.next_offset, next_offset)
        for partition, offset in records:
            low, high = span.bounds.get(partition, (offset, offset))
            span.bounds[partition] = min(low, offset), max(high, offset)

    def first_possible(self, dlq: TopicPartition, position: int, records: Collection[tuple[int, int]]) -> int:
        """Return the first offset from `position` on that may have a letter of one of these records."""
        spans = self._spans.get(dlq, {})
        while (span := spans.get(position - position % RANGE_OFFSETS)) is not None:
            if not span.first_offset <= position < span.next_offset or any(span.may_have(*one) for one in records):
                break
            position = span.next_offset
        return position

    @property
    def is_behind(self) -> bool:
        """Whether a count is under way that has more than one range left to read."""
        unread = (one for _, ranges in self._scans.values() for one in ranges.values())
        return sum(one.first_offset == one.next_offset for one in unread) > 1

    def conclude(self, partitions: Container[TopicPartition]) -> None:
        """All ranges of these partitions are read, and the queue has no letters elsewhere."""
        self._scans = {dlq: scan for dlq, scan in self._scans.items() if dlq in partitions}
        self._spans = {dlq: spans for dlq, spans in self._spans.items() if dlq in partitions}
        self.by_partition, self.has_result = Counter(), True
        for _, ranges in self._scans.values():
            for one in ranges.values():
                self.by_partition.update(one.counts)
