"""A connection's Produce requests take turns with those of all other clients of the node (see network/unanswered)."""

import asyncio
from collections.abc import Callable

from penstock.node.network.unanswered import LITTLE_BYTES, QUEUE_S, Unanswered


class Turns:
    """Of one connection, whose requests ask one after the other. Loop thread only."""

    def __init__(self, of_node: Unanswered, on_turn: Callable[[], None]) -> None:
        """`on_turn` is called when a request that had to wait may begin."""
        self._of_node = of_node
        self._on_turn = on_turn
        self._running = 0
        """Bytes of requests that have begun and are not answered."""
        self._running_little = 0
        """Of these."""
        self._granted = 0
        """Bytes of the next request, once the node has counted it."""
        self._is_little = False
        """How the next request is counted."""
        self._waiting: asyncio.Task[None] | None = None

    def may_begin(self, size: int) -> bool:
        """Return whether it is the turn of the next request. If not, it is in line. May be asked again."""
        if not self._granted and self._waiting is None:
            is_little = self._is_little = size + self._running <= LITTLE_BYTES
            if self._of_node.enter(size, is_little=is_little):
                self._granted = size
            else:
                self._waiting = asyncio.create_task(self._wait(size, is_little=is_little))
        return bool(self._granted)

    def begin(self) -> bool:
        """The request whose turn it is has begun. Return whether it counts as little."""
        self._running += self._granted
        if self._is_little:
            self._running_little += self._granted
        self._granted = 0
        return self._is_little

    def answered(self, size: int, *, is_little: bool) -> None:
        """A request that had begun is answered. `is_little`: what `begin` has returned for it."""
        self._running -= size
        if is_little:
            self._running_little -= size
        self._of_node.remove(size, is_little=is_little)

    def close(self) -> None:
        """The connection has ended: leave the line, and give back all room."""
        if self._waiting is not None:
            self._waiting.cancel()
        self.begin()
        size, little, self._running, self._running_little = self._running, self._running_little, 0, 0
        self._of_node.release(little, is_little=True)
        self._of_node.release(size - little)

    async def _wait(self, size: int, *, is_little: bool) -> None:
        if not self._of_node.enter(size, is_little=is_little):  # room may have come before this task began
            await self._of_node.turn(size, is_little=is_little, every_s=2 * QUEUE_S, waits_on=lambda: None)
        self._waiting, self._granted = None, size
        self._on_turn()
