"""Paces background work so that it does not slow down appends, as long as the journal and the disk have room. Pure.

A checkpoint moves a log's latest batches (its memtable) from the write-ahead journal to a segment. Logs that are
written at the same rate become due for a checkpoint at the same moment. Moving them all at once would take the
processor and the disk from appends for some hundred ms. So they are moved at a rate somewhat above that of the appends
(`CheckpointThrottle`).

Deleting at full speed makes a sync take several times as long. So deletion pauses between its steps (`DutyCycle`).
"""

SPEED = 3
"""Memtables are moved this many times as fast as they grow, and faster as the journal fills."""
LEAST_BYTES = 1024 * 1024
"""A checkpoint may always move this much, because its commit would cost the same for less."""
REST = 4
"""A step that overlapped with appends is followed by a rest of this many times its length."""
LONGEST_REST_MS = 300
"""The longest rest. Long steps of a very large deletion thus hardly rest, and its space comes back quickly."""


class CheckpointThrottle:
    """A token bucket that appends fill. Sizes are bytes, plus a surcharge for each batch and each segment write."""

    def __init__(self, most_bytes: int) -> None:
        self._most = most_bytes
        self._appended = 0
        self._tokens = 0

    def limit(self, appended: int, left: float) -> int:
        """Return how much may be taken now; the last memtable may exceed it.

        `appended` is the total of all commits so far. `left` is the share of the journal's room for pacing that
        remains, above 0.
        """
        self._tokens = min(self._tokens + int(SPEED * (appended - self._appended) / left), self._most)
        self._appended = appended
        return max(self._tokens, LEAST_BYTES) if self._tokens >= 0 else 0

    def take(self, weight: int) -> None:
        """Take the tokens for what a checkpoint moves. While nothing is due, no tokens are saved up."""
        self._tokens = self._tokens - weight if weight else min(self._tokens, 0)


class DutyCycle:
    """The rests between the steps of background work. `appended`: as in CheckpointThrottle."""

    def __init__(self) -> None:
        self._appended = 0
        self._began_ms = 0
        self._rest = range(0)

    def begin(self, appended: int, now_ms: int) -> None:
        """Note that a step begins."""
        self._appended, self._began_ms = appended, now_ms

    def end(self, now_ms: int) -> None:
        """Note that the step has ended. Any thread may call this."""
        self._rest = range(now_ms, now_ms + min(REST * (now_ms - self._began_ms), LONGEST_REST_MS))

    def is_resting(self, appended: int, now_ms: int) -> bool:
        """Whether the next step must wait."""
        return appended != self._appended and now_ms in self._rest
