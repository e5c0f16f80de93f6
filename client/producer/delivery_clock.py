"""The clock of a producer's delivery timeouts. It stands still while the program blocks the event loop.

A producer can deliver only while its loop runs, so a long step of the program must not use up a record's time. The
start of each block does count. Otherwise a program that blocks again and again might never learn that its cluster is
down.
"""

import asyncio
from collections.abc import Callable

WATCH_MS = 100
"""The interval of the timer that shows a block by coming late."""
MOST_COUNTED_MS, COUNTED_SHARE = 1_000, 0.05
"""At most this much of the timer's delay counts, and at most this share of the delivery timeout."""


class DeliveryClock:
    """A monotonic clock without the blocks of the event loop. Used from that loop."""

    def __init__(self, monotonic_ms: Callable[[], int], timeout_ms: int, has_records: Callable[[], bool]) -> None:
        """The timer runs from a call of `now_ms` on, for as long as `has_records` says that a deadline is open."""
        self._stopped_ms = 0
        self._monotonic_ms = monotonic_ms
        self._counted_ms = min(MOST_COUNTED_MS, timeout_ms * COUNTED_SHARE)
        self._has_records = has_records
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._stops_at_ms = 0.0
        """The loop's time from which the clock stands still until the timer comes."""

    def now_ms(self) -> int:
        """Return the milliseconds since an arbitrary point."""
        if self._timer is None:
            self._watch()
        return self._monotonic_ms() - self.stopped_ms()

    def stopped_ms(self) -> int:
        """Return for how long the clock has stood still in all."""
        if self._timer is not None and (blocked_ms := int(self._loop.time() * 1000 - self._stops_at_ms)) > 0:
            self._stopped_ms += blocked_ms
            self._stops_at_ms += blocked_ms
        return self._stopped_ms

    def close(self) -> None:
        """End the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _watch(self) -> None:
        self._stops_at_ms = self._loop.time() * 1000 + WATCH_MS + self._counted_ms
        self._timer = self._loop.call_later(WATCH_MS / 1000, self._ran)

    def _ran(self) -> None:
        self._stopped_ms, self._timer = self.stopped_ms(), None
        if self._has_records():
            self._watch()
