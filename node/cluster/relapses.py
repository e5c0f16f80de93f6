"""Counts how often a node has failed soon after it rejoined, so that it waits longer each time. Pure."""


class Relapses:
    """The relapses of one node. Times are monotonic ms."""

    __slots__ = ("_back_ms", "_forgiven_ms", "count")

    def __init__(self, forgiven_ms: int) -> None:
        """A node's count is reset after it has worked for `forgiven_ms`."""
        self.count = 0
        self._forgiven_ms = forgiven_ms
        self._back_ms: int | None = None

    def on_back(self, now_ms: int) -> None:
        """The node was let back in."""
        self._back_ms = now_ms

    def on_failed(self, now_ms: int, weight: int = 1) -> None:
        """The node has failed. That counts once for each return. Of a first failure, only the weight above 1 counts."""
        if self._back_ms is not None:
            self.count = self.count + weight if now_ms - self._back_ms < self._forgiven_ms else 0
            self._back_ms = None
        self.count = max(self.count, weight - 1)
