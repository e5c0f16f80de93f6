"""Counts how long things take, in buckets, for the metrics of a node. Pure, and cheap enough for each batch.

One thread counts. Another may read at any time, and may then see counters that are slightly out of step.
"""

from bisect import bisect_left
from typing import NamedTuple

BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""Upper bounds of the buckets. The last bucket has none."""


class DurationHistogram:
    """A histogram of seconds."""

    __slots__ = ("counts", "total_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        """The number of durations in each bucket. The counts are not cumulative."""
        self.total_s = 0.0

    def add(self, duration_s: float) -> None:
        """Count a duration."""
        self.counts[bisect_left(BOUNDS_S, duration_s)] += 1
        self.total_s += duration_s


class SlowCommitStats(NamedTuple):
    """The commits of a store that were slow, since it was opened."""

    commits: int = 0
    total_s: float = 0.0
    waiting_s: float = 0.0
    """For how long the present commit has lasted, if it is slow already. The fields above do not count it yet."""
