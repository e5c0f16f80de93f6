"""Paces requests with many items, so that the event loop is free between them (ADR 45). Loop thread only."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from penstock.node.network.budget import TURN_US

LONG_US = 100_000
"""A round that exceeds its time by more than this is followed by a rest as long as the excess."""
CLOGGED_S = 0.05
"""How often waiting requests check again whether memory was freed."""
MAX_PASSED = 20
"""After this many rounds with no time left for new requests, new requests go first in one round."""
SLICE_ITEMS = 500
"""How many items a handler processes per round, if each costs as much as a small request."""


class HeavyWork:
    """The loop's time for heavy requests, in rounds of TURN_US, and the queues of work that waits for a round.

    These queues are separate from NodeBudget, which learns a request's cost only once the request has begun. In the
    budget's queue, a light request would wait for one heavy request of each connection that came earlier.

    Work that has begun has its own queue, which goes first. It never waits for memory, since finishing it frees some.
    """

    def __init__(self, is_clogged: Callable[[], bool] = lambda: False) -> None:
        """No new request begins while `is_clogged` says that requests take too much memory."""
        self.left_us = TURN_US
        self._is_clogged = is_clogged
        self._line: deque[Callable[[], None]] = deque()
        self._begun: deque[Callable[[], None]] = deque()
        self._rounds_without_new = 0
        self._is_due = False
        self._poll_timer: asyncio.TimerHandle | None = None

    @property
    def has_capacity(self) -> bool:
        """Whether a new request may be parsed now."""
        return self.left_us > 0 and not self._is_clogged()

    def spend(self, cost_us: int) -> None:
        """Count work that has begun."""
        self.left_us -= cost_us
        if 4 * self.left_us < 3 * TURN_US and not self._is_due:  # so a steady load never finds the time used up
            self._is_due, loop = True, asyncio.get_running_loop()
            loop.call_soon(loop.call_soon, self._renew)  # handlers run in the next turn

    def wait(self, resume: Callable[[], None]) -> None:
        """Have `resume` called once, when a new request may be parsed. Call this only if `has_capacity` is False."""
        self._line.append(resume)
        self._schedule_poll()

    async def turn(self, cost_us: int) -> None:
        """Wait until a round has time left, and count work that the caller then begins."""
        granted = asyncio.get_running_loop().create_future()

        def grant() -> None:
            if not granted.done():
                self.spend(cost_us)
                granted.set_result(None)

        if self.left_us > 0:
            grant()
        else:
            self._begun.append(grant)
        await granted

    async def pace(self, done: int) -> None:
        """Yield to other work after each slice of a handler's costly items. `done` is the number processed so far."""
        if done and not done % SLICE_ITEMS:
            await asyncio.sleep(0)
            await self.turn(TURN_US)

    async def gather[Result](self, works: Iterable[Coroutine[Any, Any, Result]]) -> list[Result]:
        """Like `asyncio.gather`, but start the tasks in slices. `works` must create its coroutines lazily."""
        tasks: list[asyncio.Task[Result]] = []
        try:
            for work in works:
                tasks.append(asyncio.create_task(work))
                await self.pace(len(tasks))
        except asyncio.CancelledError:
            for task in tasks:
                task.cancel()
            raise
        return await asyncio.gather(*tasks)

    def _renew(self) -> None:
        if (rest_s := (-self.left_us - LONG_US) / 1e6) > 0:
            self.left_us = 0
            asyncio.get_running_loop().call_later(rest_s, self._renew)
            return
        self._is_due, self.left_us = False, TURN_US
        self._rounds_without_new += 1
        if self._rounds_without_new > MAX_PASSED:
            self._admit()
        while self._begun and self.left_us > 0:
            self._begun.popleft()()
        self._admit()

    def _admit(self) -> None:
        while self._line and self.has_capacity:
            self._rounds_without_new = 0
            self._line.popleft()()
        if not self._line:
            self._rounds_without_new = 0
        self._schedule_poll()

    def _schedule_poll(self) -> None:
        """Poll while the queue waits for memory, because no round may be due when some is freed."""
        if self._line and self.left_us > 0 and self._poll_timer is None:
            self._poll_timer = asyncio.get_running_loop().call_later(CLOGGED_S, self._look_again)

    def _look_again(self) -> None:
        self._poll_timer = None
        self._admit()
