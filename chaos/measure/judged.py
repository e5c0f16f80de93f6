"""Selects the operations that should have succeeded, to measure availability. Pure.

An operation is judged unless it was invoked

- between the start of a fault's injection and GRACE_S after it ended or failed, since new leaders are elected;
- while a fault, alone or with others, left no majority with min_insync replicas, until GRACE_S after it was healed (the
  `injected` entry says so, and there is another one if a later fault takes the majority);
- on a client host that a fault cut off, from its injection until GRACE_S after it was healed.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence

from penstock.chaos.measure.windows import Fault, Status
from penstock.chaos.measure.writes import Share, Writes

GRACE_S = 5.0
"""Time for recovery after each injection, and after healing a fault that left no majority."""

type Span = tuple[float, float]
"""Start (inclusive) and end (exclusive)."""


class Judged:
    """The judged operations and their outcomes."""

    def __init__(self, writes: Writes, faults: Sequence[Fault]) -> None:
        self._writes = writes
        spans = [_Spans(left_out(faults, host)) for host in writes.hosts]
        pairs = zip(writes.host, writes.invoked, strict=True)
        self._is_judged = bytearray(not spans[host].holds(invoked) for host, invoked in pairs)

    def within(self, start: float, end: float) -> Share:
        """Count the judged operations that were invoked from `start` on and before `end`."""
        counts = Share()
        rows = range(bisect_left(self._writes.invoked, start), bisect_left(self._writes.invoked, end))
        for row in rows:
            if self._is_judged[row]:
                counts.count(self._writes.outcome[row])
        return counts


def left_out(faults: Iterable[Fault], host: str) -> list[Span]:
    """Return the times at which a host's operations are not judged."""
    spans = []
    for fault in (each for each in faults if each.status is not Status.SKIPPED):
        begun = fault.healed if fault.injected is None else fault.injected
        spans.append((fault.inject, begun + GRACE_S))
        if fault.no_majority_from is not None:
            spans.append((fault.no_majority_from, fault.healed + GRACE_S))
        if host in fault.cut_hosts:
            spans.append((fault.inject, fault.healed + GRACE_S))
    return spans


class _Spans:
    """Times in order. Overlapping ones are merged."""

    def __init__(self, spans: Iterable[Span]) -> None:
        self._starts: list[float] = []
        self._ends: list[float] = []
        for start, end in sorted(spans):
            if self._ends and start <= self._ends[-1]:
                self._ends[-1] = max(self._ends[-1], end)
            else:
                self._starts.append(start)
                self._ends.append(end)

    def holds(self, moment: float) -> bool:
        index = bisect_right(self._starts, moment) - 1
        return index >= 0 and moment < self._ends[index]
