"""Schedules a node's background work on the event loop: periodically, over several turns, or beyond its caller."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from penstock.protocol.errors import PenstockError

# ---- periodic steps
#
# Calls a node's regular steps. A step that fails stops neither the other steps nor its own next turn.


class PeriodicTaskRunner:
    """A node's periodic steps, keyed by what they do. If one fails, the message is "cannot " plus its key."""

    def __init__(self, steps: Mapping[str, Callable[[int], object]]) -> None:
        self._steps = steps
        self._told: set[tuple[str, type[Exception]]] = set()
        """The steps and error types that were already reported."""

    async def run(self, every_ms: int, now_ms: Callable[[], int]) -> None:
        """Tick until cancelled."""
        while True:
            await asyncio.sleep(every_ms / 1000)
            self.tick(now_ms())

    def tick(self, now_ms: int) -> None:
        """Call each step with the time. Each kind of error is reported once, since it may recur at every tick."""
        for what, step in self._steps.items():
            try:
                step(now_ms)
            except Exception as error:  # noqa: BLE001  the node's other work goes on
                if (what, type(error)) not in self._told:
                    self._told.add((what, type(error)))
                    context = {"message": f"cannot {what}, trying again", "exception": error}
                    asyncio.get_running_loop().call_exception_handler(context)


# ---- long work
#
# Spreads long work over turns of the event loop, also if many tasks have such work at the same moment.
#
# Work is counted, not timed, so the same events give the same order. Loop thread only.

TURN_ITEMS = 4_000
"""The work that one turn may do. An item is work of a few microseconds, such as checking one partition."""


class LoopWorkBudget:
    """The work that one turn of the event loop may do, shared by the tasks whose work adds up."""

    def __init__(self) -> None:
        self._items = 0
        self._turns = asyncio.Lock()

    async def admit(self, items: int) -> None:
        """Wait until `items` of work may be done: in this turn if it has capacity, or else in a later one, in order."""
        if self._items >= TURN_ITEMS:
            async with self._turns:
                if self._items >= TURN_ITEMS:
                    await asyncio.sleep(0)
                    self._items = 0
        self._items += items


async def take_turn(slots: asyncio.Semaphore) -> None:
    """Wait, in order, for a slot in a turn of the event loop. The slot is free again in the next turn."""
    await slots.acquire()
    asyncio.get_running_loop().call_soon(slots.release)


# ---- work that outlives its caller


async def shielded[Result](work: Awaitable[Result]) -> Result:
    """Wait for work that goes on if this wait is cancelled.

    A PenstockError is an answer to the caller, so it is dropped if that has left. `asyncio.shield` would log it.
    """
    future = asyncio.ensure_future(work)
    if not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError:
            future.add_done_callback(_report_bug)
            raise
    return future.result()


def _report_bug[Result](future: asyncio.Future[Result]) -> None:
    if not future.cancelled() and not isinstance(error := future.exception(), PenstockError | None):
        future.get_loop().call_exception_handler({"message": "work failed after its caller left", "exception": error})
