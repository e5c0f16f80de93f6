"""The signal by which callbacks wake the task that writes a stream. Loop thread only."""

import asyncio


class Wakeup:
    """An event for one waiting task, which is cleared when that task wakes.

    Unlike in asyncio.Event, `is_set` is an attribute, so testing it costs no call. When many batches wake a writer for
    the same message, only the first one needs to call `set`.
    """

    __slots__ = ("_waiter", "is_set")

    def __init__(self) -> None:
        self.is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        """Wake the task, or let its next wait end at once."""
        self.is_set = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def wait(self) -> None:
        """Wait until the event is set, and clear it."""
        if not self.is_set:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        self.is_set = False
