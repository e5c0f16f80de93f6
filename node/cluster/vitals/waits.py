"""Measures how long one kind of work has waited over a window. Pure. Times are monotonic ms.

A "wait" is a time in which the same piece of work was the oldest one that had not ended. The percentiles are weighted
by time: if `p70_ms` is 2,000, waits of 2 s or more have filled 30 % of the window. So they do not depend on how much
work there is, and a single short stall hardly moves them.
"""

from collections import deque
from typing import NamedTuple

SHORTEST_MS = 500
"""Shorter waits count as none, so a window is empty on a sound node."""
ROUNDING_MS = 200
"""A wait is seen only at ticks, so it may have lasted this much longer."""


class _Wait(NamedTuple):
    """The time that a wait has filled, and the age that its work has reached."""

    from_ms: int
    to_ms: int
    age_ms: int


class WaitWindow:
    """The recent waits of one kind of work."""

    def __init__(self, window_ms: int, most_ms: int | None = None) -> None:
        """A single wait fills at most `most_ms` of the window, if that is given."""
        self._window_ms = window_ms
        self._most_ms = most_ms or window_ms
        self._waits: deque[_Wait] = deque()

    def observe(self, age_ms: int, now_ms: int) -> None:
        """Record the age of the oldest work that has not ended, or 0 if there is none."""
        waits, from_ms = self._waits, now_ms - age_ms
        while waits and waits[0].to_ms <= now_ms - self._window_ms:
            waits.popleft()
        if age_ms < SHORTEST_MS:
            return
        if waits and from_ms < waits[-1].to_ms:
            from_ms = waits.pop().from_ms if age_ms > waits[-1].age_ms else waits[-1].to_ms
        waits.append(_Wait(from_ms, now_ms, age_ms))

    def forget_before(self, time_ms: int) -> None:
        """Drop the waits that began before this time."""
        while self._waits and self._waits[0].from_ms < time_ms:
            self._waits.popleft()

    def longest_ms(self) -> int:
        """Return the longest wait, or 0."""
        return max((wait.age_ms for wait in self._waits), default=0)

    def p90_ms(self, now_ms: int) -> int:
        """Return the length that waits have had for a tenth of the window, or 0."""
        return self._filling(self._window_ms // 10, now_ms - self._window_ms)

    def p70_ms(self, now_ms: int) -> int:
        """Return the length that waits have had for 30 % of the window. It is 0 once none was seen for that long."""
        share_ms = 3 * self._window_ms // 10
        if not self._waits or now_ms - self._waits[-1].to_ms >= share_ms:
            return 0
        return self._filling(share_ms, now_ms - self._window_ms)

    def _filling(self, share_ms: int, begin_ms: int) -> int:
        for wait in sorted(self._waits, key=lambda wait: -wait.age_ms):
            share_ms -= min(wait.to_ms - max(wait.from_ms, begin_ms), self._most_ms)
            if share_ms <= 0:
                return wait.age_ms + ROUNDING_MS
        return 0
