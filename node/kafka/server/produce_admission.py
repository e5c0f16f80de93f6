"""Lets the Produce requests of a Kafka connection queue with the writes of all other clients: see `InFlightLimit`."""

import asyncio
from collections.abc import Callable

from penstock.node.network.in_flight_limit import QUEUE_S, SMALL_BYTES, InFlightLimit


class ProduceAdmission:
    """One connection's entry in the node's admission queue. Its requests ask one at a time. Loop thread only."""

    def __init__(self, of_node: InFlightLimit, on_admitted: Callable[[], None]) -> None:
        """`on_admitted` is called when a request that had to wait may begin."""
        self._of_node = of_node
        self._on_admitted = on_admitted
        self._is_stalled = False
        """Whether the admitted requests count among the stalled writes instead."""
        self._running = 0
        """Bytes of requests that have begun and are not answered."""
        self._running_small = 0
        """The part of `_running` that belongs to small requests."""
        self._granted = 0
        """The size of the next request, once the node has admitted it."""
        self._is_small = False
        """Whether the next request is *small*: with `_running`, at most SMALL_BYTES. Those overtake large ones."""
        self._waiting: asyncio.Task[None] | None = None

    def may_begin(self, size: int) -> bool:
        """Return whether the next request is admitted. If not, it is queued. May be called repeatedly."""
        if not self._granted and self._waiting is None:
            is_small = self._is_small = size + self._running <= SMALL_BYTES
            if self._of_node.enter(size, is_small=is_small):
                self._granted = size
                if self._is_stalled:
                    self._of_node.release(size, is_small=is_small)
            else:
                self._waiting = asyncio.create_task(self._wait(size, is_small=is_small))
        return bool(self._granted)

    def begin(self) -> bool:
        """Note that the admitted request has begun. Return whether it counts as small."""
        self._running += self._granted
        if self._is_small:
            self._running_small += self._granted
        self._granted = 0
        return self._is_small

    def answered(self, size: int, *, is_small: bool) -> None:
        """Note that a request is answered. `is_small` is what `begin` returned for it."""
        self._running -= size
        if is_small:
            self._running_small -= size
        if not self._is_stalled:
            self._of_node.remove(size, is_small=is_small)

    def leave_limit(self) -> None:
        """Take the admitted requests out of the node's limit. Later ones still wait for admission, and then leave."""
        if not self._is_stalled:
            self._is_stalled = True
            small, large = self._admitted()
            self._of_node.release(small, is_small=True)
            self._of_node.release(large)

    def rejoin_limit(self) -> None:
        """Undo `leave_limit`."""
        self._is_stalled = False
        small, large = self._admitted()
        self._of_node.add(small, is_small=True)
        self._of_node.add(large)

    def _admitted(self) -> tuple[int, int]:
        """Return the bytes of the small and of the large requests that are admitted and not answered."""
        small = self._running_small + (self._granted if self._is_small else 0)
        return small, self._running + self._granted - small

    def close(self) -> None:
        """Leave the queue and release all admitted bytes, because the connection has ended."""
        if self._waiting is not None:
            self._waiting.cancel()
        self.leave_limit()
        self._running = self._running_small = self._granted = 0

    async def _wait(self, size: int, *, is_small: bool) -> None:
        if not self._of_node.enter(size, is_small=is_small):  # bytes may have been freed before this task began
            await self._of_node.wait(size, is_small=is_small, every_s=2 * QUEUE_S, waits_on=lambda: None)
        self._waiting, self._granted = None, size
        if self._is_stalled:
            self._of_node.release(size, is_small=is_small)
        self._on_admitted()
