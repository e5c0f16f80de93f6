"""Queues the calls of a producer's `send` that wait because it must slow down. Used from one event loop.

Invariant: their records are accepted ("taken") in the order of the calls. This module takes them itself, before each
caller resumes. Otherwise later calls would overtake them, or would have to queue behind each other for ever.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from penstock.client.errors import BufferFullError

PATIENCE_MS = 10_000
"""After this long a record is taken anyway, because `send_nowait` may keep the send window (see SendWindow) full."""


class _PendingSend(asyncio.Future[None]):
    """The future that a call of `send` waits for."""

    is_withdrawn = False
    """The program has cancelled the call. A cancellation by the loop's shutdown does not count."""

    def cancel(self, msg: Any = None) -> bool:
        if not self.done():
            self.is_withdrawn = self.get_loop().is_running()
        return super().cancel(msg)


class WaitingSends(OrderedDict[_PendingSend, tuple[Callable[[], None], float]]):
    """The queue of waiting calls. It subclasses the dictionary, so that testing for emptiness costs no Python call."""

    def __init__(
        self, is_full: Callable[[], bool], now_ms: Callable[[], int], lose: Callable[[BufferFullError], None]
    ) -> None:
        """`lose` is called for each record for which there is no memory when the loop ends."""
        super().__init__()
        self.is_loop_ending: Callable[[], bool] = lambda: False
        """Tells whether the loop is ending. That cancels all calls, but their records are still taken."""
        self._is_full = is_full
        self._now_ms = now_ms
        self._lose = lose
        self._is_due = False

    def add_send(self, take: Callable[[], None]) -> asyncio.Future[None]:
        """Call `take` in its turn, unless the future is cancelled before. The future gets its error."""
        pending = _PendingSend()
        self[pending] = partial(copy_context().run, take), self._now_ms() + PATIENCE_MS
        pending.add_done_callback(self._withdraw)
        self.resume()
        return pending

    def resume(self) -> None:
        """Schedule taking the records that fit. Call this when the window may have capacity, and as time passes."""
        if self and not self._is_due:
            self._is_due = True
            next(iter(self)).get_loop().call_soon(self._take_due)

    def take_all(self) -> None:
        """Take all records now, whatever the window says: a flush includes the calls that came before it."""
        while self:
            self._take_first()

    def _withdraw(self, pending: _PendingSend) -> None:
        if not self._is_left_behind(pending):
            self.pop(pending, None)
        while pending in self:  # do it before the caller resumes, since it may send a last record
            self._take_first()

    def _is_left_behind(self, pending: _PendingSend) -> bool:
        """Return whether only the end of the event loop has cancelled this call, so its record is still due."""
        return pending.cancelled() and not pending.is_withdrawn and self.is_loop_ending()

    def _take_due(self) -> None:
        self._is_due, now_ms = False, self._now_ms()
        while self and (next(iter(self.values()))[1] <= now_ms or not self._is_full()):
            self._take_first()

    def _take_first(self) -> None:
        pending, (take, _) = self.popitem(last=False)
        if pending.cancelled():
            if self._is_left_behind(pending):
                with suppress(Exception):  # the call would have raised it
                    try:
                        take()
                    except BufferFullError as error:  # the call would have gone on waiting
                        self._lose(error)
            return
        try:
            take()
        except Exception as error:  # noqa: BLE001  the caller gets it from the future
            pending.set_exception(error)
        else:
            pending.set_result(None)
