"""A histogram of latencies with bounded memory and a relative error below 1 %. Pure.

Its buckets are like HdrHistogram's: exact below 256 us, then 128 buckets for each doubling.
"""

from collections.abc import Iterable

_EXACT = 256
_STEP_BITS = 7


class LatencyHistogram:
    """Counts of durations in microseconds."""

    def __init__(self, rows: Iterable[tuple[int, int]] = ()) -> None:
        """`rows` is the output of `to_json`."""
        self.counts: dict[int, int] = {}
        self.count = 0
        self.max_us = 0
        for upper_us, count in rows:
            self.record(upper_us, count)

    def record(self, us: int, count: int = 1) -> None:
        """Count a duration. A negative one, after a change of the clock, counts as 0."""
        us = max(us, 0)
        self.max_us = max(self.max_us, us)
        shift = us.bit_length() - _STEP_BITS - 1
        # Above _EXACT, the bucket's key encodes the power of two and the duration's highest bits.
        key = us if us < _EXACT else (shift << _STEP_BITS) + (us >> shift)
        self.counts[key] = self.counts.get(key, 0) + count
        self.count += count

    def merge(self, other: LatencyHistogram) -> None:
        """Add the counts of another histogram."""
        for key, count in other.counts.items():
            self.counts[key] = self.counts.get(key, 0) + count
        self.count += other.count
        self.max_us = max(self.max_us, other.max_us)

    def percentile(self, percent: float) -> float:
        """Return the smallest duration in ms that `percent` of the samples do not exceed; 0 if there are none."""
        rank = max(1, -(-self.count * round(percent * 1000) // 100_000))  # whole numbers: no rounding errors
        seen = 0
        for key in sorted(self.counts):
            seen += self.counts[key]
            if seen >= rank:
                return min(_upper(key), self.max_us) / 1000
        return 0.0

    @property
    def mean_ms(self) -> float:
        """Mean in ms; 0 if there are no samples."""
        if not self.count:
            return 0.0
        return sum(_upper(key) * count for key, count in self.counts.items()) / self.count / 1000

    def powers(self) -> list[tuple[int, int]]:
        """Return a coarse histogram without gaps: rows of (2**n in us, number of samples from 2**(n-1) up to 2**n)."""
        counts: dict[int, int] = {}
        for key, count in self.counts.items():
            power = _upper(key).bit_length()
            counts[power] = counts.get(power, 0) + count
        return [(1 << power, counts.get(power, 0)) for power in range(min(counts), max(counts) + 1)] if counts else []

    def to_json(self) -> list[tuple[int, int]]:
        """Return rows (upper bound in us, count), ascending. `LatencyHistogram(rows)` restores the histogram."""
        return [(min(_upper(key), self.max_us), self.counts[key]) for key in sorted(self.counts)]


def _upper(key: int) -> int:
    """Return the largest duration in a bucket."""
    if key < _EXACT:
        return key
    shift = (key >> _STEP_BITS) - 1
    return (((key & ((1 << _STEP_BITS) - 1)) + (1 << _STEP_BITS) + 1) << shift) - 1
