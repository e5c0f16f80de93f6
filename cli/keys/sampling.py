"""Chooses which parts of a topic to sample, so that every record is equally likely to be read. Pure.

A partition is read in several windows of offsets, spread over its whole length. A window is a range of offsets, not a
number of records, so records beside the gaps of a compacted log do not count more than others.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

WINDOWS = 400
"""The approximate number of windows in the whole topic. Each one fetches at least a whole batch."""
MOST_WINDOWS = 25
LEAST_WINDOWS = 3
"""The minimum number of windows in a partition."""
LEAST_RECORDS = 200
"""The minimum number of records read from a partition, however small its share of the topic is."""
_GOLDEN = 0.618033988749895
"""The fractional parts of this number's multiples are spread evenly, so windows follow no pattern in the records."""


class PartitionBounds(NamedTuple):
    """The start offset, end offset and number of records of a partition."""

    partition: int
    start: int
    end: int
    """The offset after the last record."""
    records: int
    """The number of records, which in a compacted partition is lower than the number of offsets."""


class PartitionSamplePlan(NamedTuple):
    """The windows of offsets that are read of a partition, and the weight of their records."""

    windows: tuple[range, ...]
    """The ranges of offsets to read."""
    weight: float
    """How many records each record that is read stands for."""


def select(extents: Iterable[PartitionBounds], wanted: int | None) -> dict[int, PartitionSamplePlan]:
    """Return what to read of each partition that has offsets: about `wanted` records in all, or all if it is None."""
    non_empty = [bounds for bounds in extents if bounds.start < bounds.end]
    total = sum(bounds.records for bounds in non_empty)
    share = 1.0 if wanted is None else wanted / max(1, total)
    count = min(MOST_WINDOWS, max(LEAST_WINDOWS, WINDOWS // max(1, len(non_empty))))
    return {bounds.partition: _selection(bounds, share, count) for bounds in non_empty}


def _selection(bounds: PartitionBounds, share: float, count: int) -> PartitionSamplePlan:
    length = bounds.end - bounds.start
    share = max(share, LEAST_RECORDS / max(1, bounds.records))
    if share >= 1 or length < 2 * count:
        return PartitionSamplePlan((range(bounds.start, bounds.end),), 1)
    windows = tuple(_windows(bounds, max(1, round(length * share / count)), count))
    return PartitionSamplePlan(windows, length / sum(map(len, windows)))


def _windows(bounds: PartitionBounds, size: int, count: int) -> Iterator[range]:
    """Divide the partition into `count` parts, and choose a window somewhere in each."""
    length = bounds.end - bounds.start
    for number in range(count):
        begin, end = (bounds.start + length * boundary // count for boundary in (number, number + 1))
        begin += int((number + 1) * _GOLDEN % 1 * (end - begin - size + 1))
        yield range(begin, min(begin + size, end))
