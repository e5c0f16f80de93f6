"""The calls of `send` that wait because nodes ask the producer to slow down. Used from one event loop.

Invariant: their records are taken in the order of the calls, here and not when each caller runs again. Otherwise later
calls would pass them, or have to queue behind each other for good.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from functools import partial

PATIENCE_MS = 10_000
"""Then a record is taken anyway: calls that never wait may keep the window full."""


class WaitingSends(deque[tuple[Callable[[], None], "asyncio.Future[None]", float]]):
    """The queue of waiting calls. It is the deque itself, so that asking whether any waits costs no call."""

    def __init__(self, is_full: Callable[[], bool], now_ms: Callable[[], int]) -> None:
        super().__init__()
        self._is_full = is_full
        self._now_ms = now_ms
        self._is_due = False

    def add_send(self, take: Callable[[], None]) -> "asyncio.Future[None]":
        """Call `take` in its turn, unless the future is cancelled before. The future gets its error."""
        taken = asyncio.get_running_loop().create_future()
        self.append((partial(copy_context().run, take), taken, self._now_ms() + PATIENCE_MS))
        self.resume()
        return taken

    def resume(self) -> None:
        """Soon take what may be taken. To be called when the window may have room, and as time passes."""
        if self and not self._is_due:
            self._is_due = True
            self[0][1].get_loop().call_soon(self._take)

    def _take(self) -> None:
        self._is_due, now_ms = False, self._now_ms()
        while self and (self[0][2] <= now_ms or not self._is_full()):
            take, taken, _ = self.popleft()
            if taken.cancelled():
                continue
            try:
                take()
            except Exception as error:  # noqa: BLE001  it is the caller's
                taken.set_exception(error)
            else:
                taken.set_result(None)
