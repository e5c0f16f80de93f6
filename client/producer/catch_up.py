"""Lets a producer deliver while its program awaits nothing but `send`, and blocks the event loop in between.

A timer that is set by a `send` shows how long the loop has not run. A program whose loop runs by itself never waits
here, and one that blocks it gives the producer a small share of that time.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from penstock.client.tasks import let_loop_run

TURN_MS = 25
"""A `send` yields when the event loop has not run for so long. Less would make the batches of a bulk load smaller."""
LONG_MS = 100
"""After a block of this length `send` also waits for the answers: they would miss its turns, and each step of a
connection or a retry would take another block."""
SHARE, MOST_WAIT_MS = 0.1, 1_000
"""That wait takes at most this share of the block and this time, so a cluster that is away hardly slows the program."""


class CatchUp:
    """Knows when a `send` must yield to the event loop. Used from that loop."""

    def __init__(
        self, now_ms: Callable[[], int], deliver: Callable[[], Coroutine[Any, Any, None]], linger_ms: float
    ) -> None:
        """`deliver` sends the records so far at once, and waits for their results."""
        self.due_ms = -math.inf
        """From this time on, a `send` must ask `blocked_ms`."""
        self._now_ms = now_ms
        self._deliver = deliver
        self._long_ms = max(LONG_MS, linger_ms)
        self._timer: asyncio.TimerHandle | None = None
        self._late_ms = 0.0
        """How late the last timer came. A program may give the loop a single turn between its block and its `send`."""

    def blocked_ms(self) -> float:
        """Return for how long the loop was blocked, or 0 if it has run. After a block, call `wait`."""
        if self._timer is not None:
            return self._now_ms() - self.due_ms + TURN_MS
        late_ms = self._late_ms
        self._watch()
        return late_ms if late_ms >= self._long_ms else 0

    async def wait(self, blocked_ms: float) -> None:
        """Let the producer work after a block of this length."""
        self._watch()  # first, so that other tasks do not wait for the same block
        await let_loop_run()
        if blocked_ms >= self._long_ms:
            with suppress(TimeoutError):
                async with asyncio.timeout(min(blocked_ms * SHARE, MOST_WAIT_MS) / 1000):
                    await self._deliver()
        self._watch()

    def _watch(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self.due_ms, self._late_ms = self._now_ms() + TURN_MS, 0
        self._timer = asyncio.get_running_loop().call_later(TURN_MS / 1000, self._ran)

    def _ran(self) -> None:
        self._timer, self._late_ms, self.due_ms = None, self._now_ms() - self.due_ms, -math.inf
