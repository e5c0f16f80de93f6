"""Notices that a node's event loop or its disk has been slow for a while. Pure cores.

A single stall does not count. Each condition ends at a lower threshold than it begins at (hysteresis), so it does not
flap while the measurements are near the limit. These are warnings; `judgement` decides who gives way.
"""

from collections import deque
from statistics import median
from typing import NamedTuple

from penstock.storage.durations import SlowCommitStats

TICKS = 25
"""The number of recent ticks by which the event loop is judged."""
DISK_WINDOW_MS = 30_000
"""The time window over which the disk is judged."""
DISK_SHARE = 0.1
"""The disk is slow if slow commits have taken this share of the window."""
RELIEF = 3
"""A condition ends when its measurement falls to a third of the threshold that starts it."""
STALL_MS = 1_000
"""A single tick that is this late is worth a line in the log."""
BUSY_SHARE = 0.6
"""A late event loop that has had this share of a core is late because of its own work."""


class _LoopLagSample(NamedTuple):
    """One measurement of how late a tick was, and how busy the process was."""

    at_ms: int
    late_ms: int
    busy_ms: int


class EventLoopLagDetector:
    """A detector of an event loop that keeps running its timers late."""

    def __init__(self, tick_ms: int, slow_ms: int) -> None:
        self._tick_ms = tick_ms
        self._slow_ms = slow_ms
        self._ticks: deque[_LoopLagSample] = deque(maxlen=TICKS)
        self._late = 0
        """The number of samples that were late by `slow_ms` or more."""
        self.is_slow = False

    def observe(self, now_ms: int, busy_ms: int) -> None:
        """Record a tick of the timer. `busy_ms`: the processor time that the loop's thread has used since it began."""
        ticks = self._ticks
        late_ms = max(0, now_ms - ticks[-1].at_ms - self._tick_ms) if ticks else 0
        if len(ticks) == TICKS:
            self._late -= ticks[0].late_ms >= self._slow_ms
        ticks.append(_LoopLagSample(now_ms, late_ms, busy_ms))
        self._late += late_ms >= self._slow_ms
        self.is_slow = 2 * self._late * (RELIEF if self.is_slow else 1) > TICKS

    @property
    def frozen_ms(self) -> int:
        """How long the process was paused before the last tick. 0 if the delay was short, or due to its own work."""
        last = self._ticks[-1]
        if last.late_ms < STALL_MS or last.busy_ms - self._ticks[-2].busy_ms >= BUSY_SHARE * last.late_ms:
            return 0
        return last.late_ms

    def stall(self) -> str | None:
        """Return a log message if the last tick was STALL_MS late, unless the loop is already known to be slow."""
        late_ms = self._ticks[-1].late_ms
        if late_ms < STALL_MS or self.is_slow:
            return None
        cause = "it was frozen, or waited for its machine" if self.frozen_ms else "it was busy with one piece of work"
        return f"this node answered nobody for {late_ms / 1000:.1f} s: {cause}"

    def text(self) -> str:
        """Describe how late the event loop runs, and whether its own work or its machine is the cause."""
        first, last = self._ticks[0], self._ticks[-1]
        busy_share = (last.busy_ms - first.busy_ms) / max(1, last.at_ms - first.at_ms)
        late_ms = median(tick.late_ms for tick in self._ticks if tick.late_ms >= self._slow_ms)
        if busy_share >= BUSY_SHARE:
            cause = f"it is busy with its clients and partitions for {busy_share:.0%} of the time"
        else:
            cause = f"it runs for only {busy_share:.0%} of the time, so its machine lacks processor time or memory"
        return f"it does its work {late_ms:.0f} ms late; {cause}"


class SlowDiskDetector:
    """A detector of a store that spends much of its time in slow commits."""

    def __init__(self) -> None:
        self._seen: deque[tuple[int, SlowCommitStats]] = deque()
        """The totals at each change. The first entry is from before the window."""
        self._frozen: deque[tuple[int, int]] = deque()
        """The end and length of each pause of the process. A commit that spans a pause ends a little after it."""
        self.is_slow = False

    def observe(self, now_ms: int, totals: SlowCommitStats, frozen_ms: int = 0) -> None:
        """Record the totals since the node started. `frozen_ms` is a pause of the process, not the disk's fault."""
        seen, frozen = self._seen, self._frozen
        if frozen_ms:
            frozen.append((now_ms, frozen_ms))
        while frozen and frozen[0][0] <= now_ms - DISK_WINDOW_MS - STALL_MS:
            frozen.popleft()
        if not seen or seen[-1][1] != totals:
            seen.append((now_ms, totals))
        while len(seen) > 1 and seen[1][0] <= now_ms - DISK_WINDOW_MS:
            seen.popleft()
        slow_s = totals.total_s + totals.waiting_s - seen[0][1].total_s - sum(ms for _, ms in frozen) / 1000
        self.is_slow = 1000 * slow_s * (RELIEF if self.is_slow else 1) >= DISK_SHARE * DISK_WINDOW_MS

    def text(self) -> str:
        """Describe how slow the disk is."""
        first, last = self._seen[0][1], self._seen[-1][1]
        count, total_s = last.commits - first.commits, last.total_s - first.total_s
        if last.waiting_s >= total_s:
            return f"a commit has been waiting for it for {last.waiting_s:.1f} s"
        if count == 1:
            return f"a commit has taken {total_s:.1f} s"
        return f"{count} commits have taken {total_s / count:.2f} s each in the last {DISK_WINDOW_MS // 1000} s"
