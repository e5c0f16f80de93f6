"""Measures for how long the program blocks its event loop, by how late a timer comes."""

import asyncio

LATE_S = 0.025
"""A timer that is later than this shows a block."""


class LoopWatch:
    """A timer that repeats until `close`. It misses at most `interval_s` of each block. Used from one event loop."""

    def __init__(self, interval_s: float) -> None:
        self._loop, self._interval_s = asyncio.get_running_loop(), interval_s
        self._blocked_s = 0.0
        self._set()

    @property
    def blocked_s(self) -> float:
        """The sum of all blocks so far."""
        late_s = self._loop.time() - self._due_s
        return self._blocked_s + late_s if late_s > LATE_S else self._blocked_s

    def close(self) -> None:
        """End the timer."""
        self._timer.cancel()

    def _set(self) -> None:
        self._due_s = self._loop.time() + self._interval_s
        self._timer = self._loop.call_at(self._due_s, self._ran)

    def _ran(self) -> None:
        self._blocked_s = self.blocked_s
        self._set()
