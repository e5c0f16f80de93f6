"""How much a checkpoint may take of the memtables while the journal has room. Pure.

Logs that are written evenly become due at the same moment. Moved at once, they would take the processor and the disk
from appends for some hundred ms. So they are moved as appends come in, only faster.
"""

SPEED = 3
"""Memtables are moved this many times as fast as they grow."""
LEAST_BYTES = 1024 * 1024
"""A checkpoint may always take this much, because its commit costs the same for less."""


class Pacing:
    """A token bucket that appends fill. Sizes are weights, as checkpoints count them."""

    def __init__(self, most_bytes: int) -> None:
        self._most = most_bytes
        self._appended = 0
        self._tokens = 0

    def limit(self, appended: int) -> int:
        """Return how much may be taken now; the last memtable may exceed it. `appended`: by all commits so far."""
        self._tokens = min(self._tokens + SPEED * (appended - self._appended), self._most)
        self._appended = appended
        return max(self._tokens, LEAST_BYTES) if self._tokens >= 0 else 0

    def take(self, weight: int) -> None:
        """A checkpoint has taken this much after `limit`. While nothing is due, no tokens are saved up."""
        self._tokens = self._tokens - weight if weight else min(self._tokens, 0)
