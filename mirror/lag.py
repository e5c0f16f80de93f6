"""Measures how far a mirror's copy of a partition is behind its source, in time. Pure.

Record timestamps are no use for this, because producers set them. So the source's end offset is sampled, and the lag is
the age of the latest sample that the copy has reached.
"""

from collections import deque
from typing import NamedTuple

SAMPLES = 64
"""Beyond this many samples, every second one is dropped."""


class _EndSample(NamedTuple):
    asked_ms: int
    end: int


class MirrorLagTracker:
    """The samples of one partition that the copy has not reached yet. All times are monotonic."""

    def __init__(self, since_ms: int, *, has_caught_up: bool, doubt_ms: int = 0) -> None:
        self.since_ms = since_ms
        """All that the source had committed at this time is copied. Until `has_caught_up`, it is the start time."""
        self.has_caught_up = has_caught_up
        self.doubt_ms = doubt_ms
        """How much earlier the true `since_ms` may be, while it is still taken from another process's report."""
        self._samples: deque[_EndSample] = deque()

    def on_source_end(self, asked_ms: int, end: int) -> None:
        """Note that the source had this high watermark at `asked_ms` or later."""
        if self._samples and self._samples[-1].end >= end:
            self._samples.pop()
        if len(self._samples) >= SAMPLES:
            self._samples = deque(list(self._samples)[::2])
        self._samples.append(_EndSample(asked_ms, end))

    def on_copied(self, end: int) -> None:
        """Note that the target has committed everything below this offset."""
        while self._samples and self._samples[0].end <= end:
            self.since_ms, self.has_caught_up = max(self.since_ms, self._samples.popleft().asked_ms), True
            self.doubt_ms = 0

    def behind_ms(self, now_ms: int) -> int:
        """Return the lag. With `doubt_ms`, it is never less than the true one."""
        return max(0, now_ms - self.since_ms)
