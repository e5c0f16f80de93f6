"""Throttles a backup or a restore to a number of bytes per second. Pure: the caller does the waiting."""


class ByteRateLimiter:
    """A limit of bytes per second, shared by all concurrent transfers. Times in ms."""

    def __init__(self, bytes_per_second: float | None) -> None:
        """`bytes_per_second` None means no limit."""
        self._rate = bytes_per_second
        self._free_ms = 0.0
        """The time at which all bytes counted so far would have passed at the limited rate."""

    def wait_ms(self, size: int, now_ms: float) -> float:
        """Count bytes that have passed. Return how long to wait before the next ones."""
        if self._rate is None:
            return 0.0
        self._free_ms = max(self._free_ms, now_ms) + 1000 * size / self._rate
        return self._free_ms - now_ms
