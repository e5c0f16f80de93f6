"""Slots for work that callers have in common: each holder has a share of them (ADR 112). Loop thread only."""

import asyncio
import contextlib
from collections import Counter, deque
from collections.abc import AsyncIterator, Hashable

from penstock.node.process.shares import gets_share


class SharedSlots:
    """A semaphore whose holders have shares, and take turns when they wait. Each holder is served in its own order."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._used = 0
        self._held = Counter[Hashable]()
        self._waiting: dict[Hashable, deque[asyncio.Future[None]]] = {}
        """The holders that wait, in the order of their turns. None of them gets a share now."""

    async def acquire(self, holder: Hashable) -> None:
        """Wait for a slot."""
        if self._gets_share(holder):
            self._take(holder)
            return
        granted = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(holder, deque()).append(granted)
        try:
            await granted
        except asyncio.CancelledError:
            if granted.done() and not granted.cancelled():
                self.release(holder)
            raise

    def release(self, holder: Hashable) -> None:
        """Give a slot back."""
        self._used -= 1
        self._held[holder] -= 1
        if not self._held[holder]:
            del self._held[holder]
        while (following := next(filter(self._gets_share, self._waiting), None)) is not None:
            self._grant(following)

    @contextlib.asynccontextmanager
    async def slot(self, holder: Hashable, most_s: float | None = None) -> AsyncIterator[None]:
        """Hold a slot for the block, but for at most `most_s`."""
        await self.acquire(holder)
        with contextlib.ExitStack() as held:  # it releases only once
            held.callback(self.release, holder)
            if most_s is not None:
                held.callback(asyncio.get_running_loop().call_later(most_s, held.close).cancel)
            yield

    def _gets_share(self, holder: Hashable) -> bool:
        return gets_share(self._limit, self._used, self._held[holder])

    def _take(self, holder: Hashable) -> None:
        self._used += 1
        self._held[holder] += 1

    def _grant(self, holder: Hashable) -> None:
        """Serve the holder's first waiter, unless that has left. Its next one waits behind all other holders."""
        waiters = self._waiting.pop(holder)
        granted = waiters.popleft()
        if waiters:
            self._waiting[holder] = waiters
        if not granted.cancelled():
            self._take(holder)
            granted.set_result(None)
