"""How much a producer keeps waiting while nodes tell it to wait. Pure.

A buffer that takes longer to drain than the delivery timeout only makes records fail. So while a node is overloaded or
throttles this client, `send` and `wait_for_room` let no more wait than was delivered in the last DRAIN_MS. By Little's
law records then wait that long on average, however many producers share the node. Where nodes are merely slow or gone,
the whole buffer is used: it is there to bridge that.
"""

import math

DRAIN_MS = 5_000
TIMEOUT_SHARE = 8
"""A producer with a short delivery timeout aims at this part of it instead."""
LEAST_BYTES = 1024 * 1024
"""Keeps batches large, and lets the window grow from nothing."""
MEMORY_MS = 10_000
"""The window holds for so long after the last wait that a node has told: the buffer must not fill between two."""


class SendWindow:
    """The part of a producer's buffer that callers who can wait may fill."""

    def __init__(self, buffer_bytes: int, delivery_timeout_ms: int) -> None:
        self.limit_bytes = buffer_bytes
        self._buffer_bytes = buffer_bytes
        self._drain_ms = min(DRAIN_MS, delivery_timeout_ms / TIMEOUT_SHARE)
        self._until_ms = -math.inf
        self._recent_bytes = 0.0
        """What was released, weighted by its age: at a steady rate, as much as in `_drain_ms`."""
        self._released_bytes = 0
        self._reviewed_ms = -math.inf

    def on_wait(self, now_ms: float, wait_ms: int) -> None:
        """A node has said that this producer's requests wait for so long. It counts from the next `review` on."""
        self._until_ms = max(self._until_ms, now_ms + wait_ms + MEMORY_MS)

    def review(self, now_ms: float, released_bytes: int) -> None:
        """Set `limit_bytes`. `released_bytes`: of all records that ever got a result."""
        self._recent_bytes *= math.exp((self._reviewed_ms - now_ms) / self._drain_ms)
        self._recent_bytes += released_bytes - self._released_bytes
        self._released_bytes, self._reviewed_ms = released_bytes, now_ms
        wanted = max(LEAST_BYTES, int(self._recent_bytes)) if now_ms < self._until_ms else self._buffer_bytes
        self.limit_bytes = min(wanted, self._buffer_bytes)
