"""Decides when the thread of a plain handler may take its next record itself, without a trip to the event loop.

Such a thread does the bookkeeping of two records under the run's lock, which the event loop holds for its own. It does
not wait for that lock: whenever it may not go on, it leaves its record to the loop. What it cannot do, such as waking a
task, the loop does within LOOK_MS.

Invariant: a timer is set while the permit holds. So the loop looks after each step that a thread has made.
"""

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from penstock.client import contexts

LOOK_MS = 10
"""How often the event loop acts on what threads have done."""
PERMIT_MS = 50
"""How long a permit holds. An event loop that is blocked or frozen renews none, and may have news to catch up on."""


class ThreadPermit:
    """The permit of a run's threads to go on. Made on the event loop, which alone calls its methods, except `holds`."""

    def __init__(self, now_ms: Callable[[], int], look: Callable[[], bool], lock: threading.RLock | None) -> None:
        """`look` acts on what threads have done, and returns whether any handler still runs."""
        self.lock = lock or threading.RLock()
        """Guards the state of the run. The loop may call the application's code under it, and a thread never does."""
        self.obstacles: set[object] = set()
        """What the loop must see before any thread goes on, such as a failure or a stop. Any thread may add to it."""
        self.is_used = False
        """A thread has gone on since the last look."""
        self._now_ms = now_ms
        self._look = look
        self._until_ms: int | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._pid = os.getpid()

    def holds(self, now_ms: int) -> bool:
        """Return whether a thread, which has the lock, may go on. It may not in a child that its handler has forked."""
        is_valid = self._until_ms is not None and now_ms < self._until_ms
        return is_valid and not self.obstacles and os.getpid() == self._pid

    def renew(self) -> None:
        """Let threads go on for PERMIT_MS."""
        self._until_ms = self._now_ms() + PERMIT_MS
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOOK_MS / 1000, self._on_timer)

    def end(self) -> None:
        """Let no thread go on until `renew`."""
        self._until_ms = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def locked[T](self, work: Awaitable[T]) -> Awaitable[T]:
        """Hold the lock while `work` runs, but not while it waits."""
        return contexts.run_through(self._run_locked, work)

    def _run_locked(self, step: Callable[[Any], Any], given: Any) -> Any:
        try:
            with self.lock:
                return step(given)
        finally:
            del given  # else an exception and this frame would refer to each other

    def _on_timer(self) -> None:
        with self.lock:
            was_used, self.is_used = self.is_used, False
            until_ms = self._until_ms or 0
            self.end()
            if self._look() and (was_used or self._now_ms() < until_ms):
                self.renew()
                if not was_used:  # handlers that take long gain nothing from it
                    self._until_ms = until_ms
