"""Decides whether this node's wall clock may be trusted to delete records by time (rule 30). A pure core.

It is not trusted while it differs by more than the tolerance from what most nodes' clocks say, as reported by the
controller. Nor is it trusted after it has moved against the monotonic clock, because it was set or the machine slept.
It is trusted again when both clocks have agreed on the new difference for a while, and most nodes' clocks agree too. A
node that has not heard about other clocks yet does not trust its own, however long that lasts.

Where the clocks have no majority, as with two that differ, none is trusted. But none is called wrong for that.
"""

TOLERANCE_MS = 60_000
"""Clocks that differ by no more than this agree."""
SETTLE_MS = 600_000
"""After the wall clock was set, it must run correctly for this long before it is trusted."""


class ClockTrust:
    """Receives times from the node's tick and from the answers to its heartbeats, in ms."""

    def __init__(self, tolerance_ms: int = TOLERANCE_MS, settle_ms: int = SETTLE_MS) -> None:
        self._tolerance_ms = tolerance_ms
        self._settle_ms = settle_ms
        self._trusted = False
        self._baseline: int | None = None
        """Wall time minus monotonic time, when the clock was last trusted."""
        self._stepped: tuple[int, int] | None = None
        """Wall time minus monotonic time after the clock was set, and the monotonic time at which that was noticed."""
        self._cluster: int | None = None
        """What most nodes' clocks say, minus monotonic time."""
        self._agreed: int | None = None
        """The same, when a majority last agreed on it."""
        self.ahead_ms = 0
        """How far this clock is ahead of that majority, if that is more than the tolerance. Negative: behind."""

    @property
    def trusted(self) -> bool:
        """The result of the last `observe`."""
        return self._trusted

    @property
    def has_jumped(self) -> bool:
        """Whether the clock was set, and has not run correctly for long enough since."""
        return self._stepped is not None

    def on_cluster_time(self, cluster_ms: int, monotonic_ms: int, is_disputed: bool = False) -> None:
        """The controller reports what most nodes' clocks said at this monotonic time. 0: it does not know."""
        if cluster_ms:
            self._cluster = cluster_ms - monotonic_ms
            self._agreed = self._agreed if is_disputed else self._cluster

    def observe(self, wall_ms: int, monotonic_ms: int) -> bool:
        """Compare the clocks, both read at the same moment. Return whether `trusted` has changed."""
        offset = wall_ms - monotonic_ms
        agrees = self._cluster is not None and abs(offset - self._cluster) <= self._tolerance_ms
        ahead_ms = 0 if agrees or self._agreed is None else offset - self._agreed
        self.ahead_ms = ahead_ms if abs(ahead_ms) > self._tolerance_ms else 0
        self._follow(offset, monotonic_ms, agrees=agrees)
        former, self._trusted = self._trusted, agrees and self._stepped is None
        return former != self._trusted

    def _follow(self, offset: int, monotonic_ms: int, *, agrees: bool) -> None:
        """Detect that the wall clock was set, and that it was set back or has run correctly for long enough since."""
        if self._baseline is None:
            self._baseline = offset
        elif abs(offset - self._baseline) <= self._tolerance_ms:
            self._stepped = None
        elif self._stepped is None or not agrees or abs(offset - self._stepped[0]) > self._tolerance_ms:
            self._stepped = (offset, monotonic_ms)
        elif monotonic_ms - self._stepped[1] >= self._settle_ms:
            self._baseline, self._stepped = offset, None
