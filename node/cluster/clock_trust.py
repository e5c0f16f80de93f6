"""Decides which time this node uses, and whether its wall clock may delete records by time (rule 30). It does no IO.

The clock is not trusted while it differs by more than the tolerance from what most nodes' clocks say, as reported by
the controller. Nor is it trusted after it has moved against the monotonic clock, because it was set or the machine
slept. It is trusted again when both clocks have agreed on the new difference for a while, and most nodes' clocks agree
too. A node that has not heard about other clocks yet does not trust its own, however long that lasts.

If no majority of the clocks agrees, as with two that differ, none is trusted. But none is reported as wrong for that.

A clock that is off the time on which a majority last agreed is known to be wrong, and `agreed` gives that time instead.
Three things keep an outdated agreement from overruling a right clock:

- The agreed time advances while the machine sleeps, although the monotonic clock does not.
- A jump of the majority's time counts only after DOUBT_MS: a controller that has slept answers from old reports.
- A clock that jumps ahead is believed if no other is compared with it within DOUBT_MS. Its virtual machine may have
  been paused, which no clock shows.

A timestamp that is too old would let other nodes delete records early. So `corrected` also stays no more than the
tolerance behind the latest word of the controller, which is the disputed median if no majority ever agreed.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Callable

TOLERANCE_MS = 60_000
"""Clocks that differ by no more than this agree."""
SETTLE_MS = 600_000
"""After the wall clock was set, it must run correctly for this long before it is trusted."""
DOUBT_MS = 5_000
"""Within this time all live nodes have reported their clocks again, and have got the answer."""
FAR_MS = 300_000
"""A clock that is off by less hardly matters to certificates, and S3 accepts its signatures."""


class ClockSkewDetector:
    """A detector of skew and jumps of the wall clock. It gets times in ms, from ticks and heartbeat responses."""

    def __init__(
        self, tolerance_ms: int = TOLERANCE_MS, settle_ms: int = SETTLE_MS, *, asleep_ms: Callable[[], int] = int
    ) -> None:
        """`asleep_ms` returns for how long the machine has slept in all. The default, `int`, returns 0."""
        self._asleep_ms = asleep_ms
        self._tolerance_ms = tolerance_ms
        self._settle_ms = settle_ms
        self._trusted = False
        self._baseline: int | None = None
        """Wall time minus monotonic time, when the clock was last trusted."""
        self._stepped: tuple[int, int] | None = None
        """Wall time minus monotonic time after the clock was set, and the monotonic time at which that was noticed."""
        self._cluster: int | None = None
        """What most nodes' clocks say, minus monotonic time."""
        self._is_disputed = False
        """Whether no majority of clocks is close to `_cluster`."""
        self._agreed: int | None = None
        """The value of `_cluster` when a majority last agreed on it."""
        self._agreed_before: int | None = None
        """The value of `_agreed` before this clock was set."""
        self._reference: int | None = None
        """The value of `_agreed` minus the time asleep. It follows a jump of `_agreed` only after DOUBT_MS."""
        self._moved_ms: int | None = None
        """The monotonic time since which `_agreed` has been off `_reference`."""
        self._observed = 0
        """Wall time minus monotonic time, at the last `observe`."""
        self._compared = (0, 0)
        """The value of `_observed` when the controller last told the cluster's time, and the monotonic time then."""
        self._far_until_ms = 0
        self.is_far_off = False
        """Whether the clock was known to be wrong by more than FAR_MS within the last DOUBT_MS."""
        self.ahead_ms = 0
        """How far this clock is ahead of that majority, if that is more than the tolerance. Negative: behind."""
        self._trusted_ms: int | None = None
        """Monotonic time at which the clock was last trusted, or first observed."""
        self.is_unconfirmed = False
        """Whether the clock has been untrusted for longer than a start or a jump can explain."""

    @property
    def trusted(self) -> bool:
        """The result of the last `observe`."""
        return self._trusted

    @property
    def has_jumped(self) -> bool:
        """Whether the clock was set, and has not run correctly for long enough since."""
        return self._stepped is not None

    def on_cluster_time(
        self, cluster_ms: int, monotonic_ms: int, is_disputed: bool = False, is_alone: bool = False
    ) -> None:
        """Record the cluster's time (most nodes' clocks) at this monotonic time. 0 means the controller lacks it.

        `is_alone` means that the cluster has no other node yet. Its single clock must not count as an agreed time that
        would outweigh a second clock.
        """
        if cluster_ms:
            self._cluster, self._is_disputed = cluster_ms - monotonic_ms, is_disputed
            self._compared = (self._observed, monotonic_ms)
            if not is_disputed:
                self._agreed = None if is_alone else self._cluster
                self._follow_majority(monotonic_ms)

    def _follow_majority(self, monotonic_ms: int) -> None:
        reference = None if self._agreed is None else self._agreed - self._asleep_ms()
        if reference is not None and self._reference is not None and self._differ(reference, self._reference):
            self._moved_ms = monotonic_ms if self._moved_ms is None else self._moved_ms
            if monotonic_ms - self._moved_ms < DOUBT_MS:
                return
        self._reference, self._moved_ms = reference, None

    def _differ(self, one_ms: int, other_ms: int) -> bool:
        return abs(one_ms - other_ms) > self._tolerance_ms

    def agreed(self, wall_ms: int, monotonic_ms: int) -> int:
        """Return the majority's time if this clock is known to be wrong, else `wall_ms`. For the expiry of tokens.

        Both clocks were read at the same moment. No single other clock changes the result.
        """
        offset = wall_ms - monotonic_ms
        if self._agreed is None or self._reference is None or abs(offset - self._agreed) <= self._tolerance_ms:
            return wall_ms
        majority_ms = self._reference + self._asleep_ms() + monotonic_ms
        compared_offset, compared_ms = self._compared
        is_unchecked = self._differ(offset, compared_offset) and monotonic_ms - compared_ms >= DOUBT_MS
        is_believed = not self._differ(wall_ms, majority_ms) or (wall_ms > majority_ms and is_unchecked)
        return wall_ms if is_believed else majority_ms

    def corrected(self, wall_ms: int, monotonic_ms: int) -> int:
        """Return the time to use for timestamps, from both clocks as read at the same moment."""
        time_ms = self.agreed(wall_ms, monotonic_ms)
        offset = self._cluster if self._agreed is None else self._agreed
        if offset is not None and time_ms < offset + monotonic_ms - self._tolerance_ms:
            return offset + monotonic_ms
        return time_ms

    def majority_ms(self, monotonic_ms: int) -> int | None:
        """Return the majority's time, or None if the nodes never agreed or their clocks jumped with this one."""
        if self._agreed is None or self._agreed - (self._agreed_before or self._agreed) > self._tolerance_ms:
            return None
        return self._agreed + monotonic_ms

    def observe(self, wall_ms: int, monotonic_ms: int) -> bool:
        """Compare the clocks, both read at the same moment. Return whether `trusted` has changed."""
        offset = self._observed = wall_ms - monotonic_ms
        if abs(self.agreed(wall_ms, monotonic_ms) - wall_ms) > FAR_MS:
            self._far_until_ms = monotonic_ms + DOUBT_MS
        self.is_far_off = monotonic_ms < self._far_until_ms
        agrees = self._cluster is not None and abs(offset - self._cluster) <= self._tolerance_ms
        agrees = agrees and not self._is_disputed
        ahead_ms = 0 if agrees or self._agreed is None else offset - self._agreed
        self.ahead_ms = ahead_ms if abs(ahead_ms) > self._tolerance_ms else 0
        self._follow(offset, monotonic_ms, agrees=agrees)
        if self._stepped is None:
            self._agreed_before = self._agreed
        was_trusted, self._trusted = self._trusted, agrees and self._stepped is None
        if self._trusted or self._trusted_ms is None:
            self._trusted_ms = monotonic_ms
        self.is_unconfirmed = monotonic_ms - self._trusted_ms > self._settle_ms
        return was_trusted != self._trusted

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
