"""Paces requests with many items, so that the event loop is free between them (ADR 45). Loop thread only."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, TypeVar

from penstock.node.network.budget import TURN_US

LONG_US = 100_000
"""A round that exceeds its time by more than this is followed by a rest as long as the excess."""
CLOGGED_S = 0.05
SLICE_ITEMS = 500
"""Of items that cost as much as a small request, a handler does so many in a round."""

Result = TypeVar("Result")


class HeavyWork:
    """The time of the loop for heavy requests, in rounds of TURN_US, and the line of those who wait for a round.

    The node's budget learns what a request costs only when it has begun. In its line, a light request would wait for
    one heavy request of each connection that came earlier.
    """

    def __init__(self, is_clogged: Callable[[], bool] = lambda: False) -> None:
        """No round begins while `is_clogged` says that requests take too much memory."""
        self.left_us = TURN_US
        self._is_clogged = is_clogged
        self._line: deque[Callable[[], None]] = deque()
        self._is_due = False

    def spend(self, cost_us: int) -> None:
        """Count work that has begun."""
        self.left_us -= cost_us
        if 4 * self.left_us < 3 * TURN_US and not self._is_due:  # so a steady load never finds the time used up
            self._is_due, loop = True, asyncio.get_running_loop()
            loop.call_soon(loop.call_soon, self._renew)  # handlers run in the next turn

    def wait(self, resume: Callable[[], None]) -> None:
        """Have `resume` called once, in a later round. Only who has found no time left may call this."""
        self._line.append(resume)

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
            self.wait(grant)
        await granted

    async def pace(self, done: int) -> None:
        """Let others work after each slice of a handler's costly items, of which so many are done."""
        if done and not done % SLICE_ITEMS:
            await asyncio.sleep(0)
            await self.turn(TURN_US)

    async def gather(self, works: Iterable[Coroutine[Any, Any, Result]]) -> list[Result]:
        """Do what `asyncio.gather` does, but begin in slices. `works` must make each one only when it is asked for."""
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
        rest_s = max((-self.left_us - LONG_US) / 1e6, CLOGGED_S if self._is_clogged() else 0)
        if rest_s > 0:
            self.left_us = 0
            asyncio.get_running_loop().call_later(rest_s, self._renew)
            return
        self._is_due, self.left_us = False, TURN_US
        while self._line and self.left_us > 0:
            self._line.popleft()()
