"""Time series of a run: acknowledged and failed writes, reads and send latencies in each time bin. Pure.

A write counts when it was completed, or when it was invoked if it was never completed.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import ceil, isnan
from typing import Any

from penstock.chaos.history import Entry
from penstock.chaos.measure.writes import WRITES, Outcome, Writes

BIN_S = 1.0
"""Width of a bin."""
MAX_BINS = 1200
"""Longest series. Longer runs have wider bins, in multiples of BIN_S."""
_SEND = WRITES.index("send")

type Counts = dict[str, list[int]]
"""Counts per bin for each `f`, and for "all"."""


class Reads:
    """Records read in each second, without the final reading."""

    def __init__(self) -> None:
        self.by_second: dict[int, int] = {}
        self.polls = 0
        self.records = 0

    def feed(self, entry: Entry) -> None:
        """Add a poll."""
        if entry.get("final") or entry["type"] != "ok":
            return
        count = sum(len(read["records"]) for read in entry["reads"])
        second = int(entry["time"] // BIN_S)
        self.by_second[second] = self.by_second.get(second, 0) + count
        self.polls += 1
        self.records += count


@dataclass(frozen=True, slots=True)
class Series:
    """Lists of equal length. Bin k begins at k · bin_s. Latencies are in ms, or None if nothing was sent."""

    bin_s: float
    acked: Counts
    refused: Counts
    failed: Counts
    unknown: Counts
    p50_ms: list[float | None]
    p99_ms: list[float | None]
    max_ms: list[float | None]
    """p50, p99 and max are of acknowledged sends, from invocation to completion."""
    records_read: list[int]

    def to_json(self) -> dict[str, Any]:
        """Return all lists by name."""
        return {name: getattr(self, name) for name in self.__slots__}


def series_of(writes: Writes, reads: Reads, duration_s: float) -> Series:
    """Compute the series."""
    seconds = max(1, ceil(duration_s / BIN_S))
    bin_s = BIN_S * ceil(seconds / MAX_BINS)
    bins = int(duration_s // bin_s) + 1
    latencies = _latencies(writes, bin_s, bins)
    acked, refused, failed, unknown = (_counts(writes, outcome, bin_s, bins) for outcome in Outcome)
    return Series(
        bin_s=bin_s,
        acked=acked,
        refused=refused,
        failed=failed,
        unknown=unknown,
        p50_ms=_each(latencies, lambda values: percentile(values, 50)),
        p99_ms=_each(latencies, lambda values: percentile(values, 99)),
        max_ms=_each(latencies, lambda values: values[-1]),
        records_read=_read(reads, bin_s, bins),
    )


def percentile(ordered: list[float], percent: int) -> float:
    """Return the nearest-rank percentile of a sorted list, which must not be empty."""
    return ordered[max(0, -(-len(ordered) * percent // 100) - 1)]


def _counts(writes: Writes, wanted: Outcome, bin_s: float, bins: int) -> Counts:
    by_f = [[0] * bins for _ in WRITES]
    for f, outcome, invoked, completed in zip(writes.f, writes.outcome, writes.invoked, writes.completed, strict=True):
        if outcome == wanted:
            by_f[f][int((invoked if isnan(completed) else completed) // bin_s)] += 1
    total = [sum(column) for column in zip(*by_f, strict=True)]
    return {"all": total, **{name: counts for name, counts in zip(WRITES, by_f, strict=True) if any(counts)}}


def _latencies(writes: Writes, bin_s: float, bins: int) -> list[list[float]]:
    by_bin: list[list[float]] = [[] for _ in range(bins)]
    for f, outcome, invoked, completed in zip(writes.f, writes.outcome, writes.invoked, writes.completed, strict=True):
        if f == _SEND and outcome == Outcome.ACKED:
            by_bin[int(completed // bin_s)].append((completed - invoked) * 1000)
    for latencies in by_bin:
        latencies.sort()
    return by_bin


def _each(bins: Iterable[list[float]], of: Callable[[list[float]], float]) -> list[float | None]:
    return [round(of(values), 3) if values else None for values in bins]


def _read(reads: Reads, bin_s: float, bins: int) -> list[int]:
    counts = [0] * bins
    for second, records in reads.by_second.items():
        counts[int(second * BIN_S // bin_s)] += records
    return counts
