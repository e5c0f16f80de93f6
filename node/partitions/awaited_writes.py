"""Writes to the store whose outcome a task waits for. Loop thread only."""

import asyncio
from collections.abc import Callable, Sequence

from penstock.storage import Outcome, Write


class AwaitedWrites:
    """The writes of one component that are not committed yet. The broker passes all outcomes to it."""

    def __init__(self, submit: Callable[[Write], None]) -> None:
        self._submit = submit
        self._waiting: dict[int, asyncio.Future[Outcome]] = {}
        """The waiting futures, by the id() of their write."""

    async def commit(self, write: Write) -> None:
        """Submit a write, and wait until it is committed. Raises its StorageError."""
        future = self._waiting[id(write)] = asyncio.get_running_loop().create_future()
        try:
            self._submit(write)
            outcome: Outcome = await future
        finally:
            self._waiting.pop(id(write), None)
        if outcome.error is not None:
            raise outcome.error

    def on_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        """Receive the outcomes of one commit."""
        for outcome in outcomes if self._waiting else ():
            waiting = self._waiting.pop(id(outcome.write), None)
            if waiting is not None and not waiting.done():
                waiting.set_result(outcome)
