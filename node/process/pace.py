"""Spreads long work over turns of the event loop, also if many tasks have such work at the same moment.

Work is counted, not timed, so the same events give the same order. Loop thread only.
"""

import asyncio

TURN_ITEMS = 4_000
"""Work between two turns. An item is what takes a few microseconds, such as a look at one partition."""


class Pace:
    """Shared by the tasks whose work adds up."""

    def __init__(self) -> None:
        self._items = 0
        self._turns = asyncio.Lock()

    async def admit(self, items: int) -> None:
        """Return when so much work may be done: at once if little was done lately, else in a later turn, in order."""
        if self._items >= TURN_ITEMS:
            async with self._turns:
                if self._items >= TURN_ITEMS:
                    await asyncio.sleep(0)
                    self._items = 0
        self._items += items
