"""Limits how many bytes a producer buffers for a node that asks it to slow down. Pure.

A buffer that takes longer to drain than the delivery timeout only makes records fail. So while a node is overloaded or
throttles this client, the producer buffers only as much for it as it has acknowledged in the last DRAIN_MS. By Little's
law records then wait that long on average, however many producers share the node. For nodes that are merely slow or
gone, the whole buffer is used: bridging such outages is its purpose.
"""

import math

DRAIN_MS = 5_000
TIMEOUT_SHARE = 8
"""A producer with a short delivery timeout uses the timeout divided by this number in place of DRAIN_MS."""
LEAST_BYTES = 512 * 1024
"""The smallest window. It keeps batches large, and lets the window grow from nothing."""
MEMORY_MS = 10_000
"""The window applies for this long after a node last asked for a wait, so the buffer does not fill between waits."""


class SendWindow:
    """The part of a producer's buffer that may wait for one node."""

    def __init__(self, delivery_timeout_ms: int) -> None:
        self.answered_bytes = 0
        """The bytes answered since the last review. The dispatcher adds to it."""
        self._drain_ms = min(DRAIN_MS, delivery_timeout_ms / TIMEOUT_SHARE)
        self._until_ms = -math.inf
        self._recent_bytes = 0.0
        """The answered bytes, weighted by age. At a steady rate, this equals what is answered in `_drain_ms`."""
        self._reviewed_ms = -math.inf

    def on_wait(self, now_ms: float, wait_ms: int) -> None:
        """Note that the node has said that this producer's requests wait for `wait_ms`."""
        self._until_ms = max(self._until_ms, now_ms + wait_ms + MEMORY_MS)

    def review(self, now_ms: float) -> int | None:
        """Return the size of the window in bytes, or None if there is no limit."""
        decay = math.exp((self._reviewed_ms - now_ms) / self._drain_ms)
        self._recent_bytes = self._recent_bytes * decay + self.answered_bytes
        self.answered_bytes, self._reviewed_ms = 0, now_ms
        return max(LEAST_BYTES, int(self._recent_bytes)) if now_ms < self._until_ms else None
