"""Counts relapses: failures of a node soon after it rejoined. Callers keep it out longer after each one. Pure."""


class Relapses:
    """The relapses of one node. Times are monotonic ms."""

    __slots__ = ("_back_ms", "_forgiven_ms", "count")

    def __init__(self, forgiven_ms: int) -> None:
        """A node's count is reset after it has worked for `forgiven_ms`."""
        self.count = 0
        self._forgiven_ms = forgiven_ms
        self._back_ms: int | None = None

    def on_back(self, now_ms: int) -> None:
        """Note that the node has rejoined."""
        self._back_ms = now_ms

    def on_failed(self, now_ms: int, weight: int = 1) -> None:
        """Note a failure. The first one after a rejoin adds `weight` if it is a relapse, or else resets the count.

        In any case, the count is at least `weight - 1` afterwards.
        """
        if self._back_ms is not None:
            self.count = self.count + weight if now_ms - self._back_ms < self._forgiven_ms else 0
            self._back_ms = None
        self.count = max(self.count, weight - 1)
