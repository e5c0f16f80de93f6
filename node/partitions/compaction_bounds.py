"""How far one log may be compacted, and how far it may have been (rule 110 of replication-rules.md). Pure.

Compaction removes a record because of a later one. A reader that stops between the two gets no value for their key. So
readers ask for an offset above all such later records, and a backup sets a *safepoint* that keeps compaction below its
end. Nothing here is stored: a lost safepoint shows in the offset, and a new leader assumes the worst.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

SAFEPOINT_MS = 15_000
MAX_SAFEPOINTS = 16
"""A log with this many safepoints takes no further one."""


class _Safepoint(NamedTuple):
    """The offset below which compaction stays, and the monotonic time until which it does."""

    limit: int
    until_ms: int


class CompactionBounds:
    """The safepoints on one replica's compaction, and the highest offset that compaction may have looked at."""

    __slots__ = ("_below", "_rewrites", "_rewriting", "_safepoints")

    def __init__(self) -> None:
        self._below: int | None = None
        self._safepoints: dict[int, _Safepoint] = {}
        self._rewrites = self._rewriting = 0

    @contextmanager
    def rewriting(self) -> Iterator[None]:
        """Wrap a write that replaces committed batches, for compaction or a repair."""
        self._rewriting += 1
        try:
            yield
        finally:
            self._rewriting -= 1
            self._rewrites += 1

    @property
    def finished_rewrites(self) -> int | None:
        """How many such writes there were, or None during one. While it stays the same, so do the batches."""
        return None if self._rewriting else self._rewrites

    def compacted_below(self, last_stable_offset: int) -> int:
        """Return an offset above each record that has made compaction remove another one. Only a leader may ask."""
        # No replica has ever compacted beyond the last stable offset.
        self._below = last_stable_offset if self._below is None else min(self._below, last_stable_offset)
        return self._below

    def on_compacting(self, end_offset: int) -> None:
        """Note that records are about to be removed because of others below this offset."""
        if self._below is not None:
            self._below = max(self._below, end_offset)

    def on_copied(self) -> None:
        """Note that the log may have batches from another replica, which has compacted them to an unknown offset."""
        self._below = None

    def set_safepoint(self, safepoint_id: int, limit: int, now_ms: int) -> None:
        """Keep compaction below an offset. A renewal keeps the offset that the safepoint has."""
        self._safepoints = {key: one for key, one in self._safepoints.items() if now_ms < one.until_ms}
        if (former := self._safepoints.get(safepoint_id)) is not None:
            self._safepoints[safepoint_id] = _Safepoint(former.limit, now_ms + SAFEPOINT_MS)
        elif len(self._safepoints) < MAX_SAFEPOINTS:
            self._safepoints[safepoint_id] = _Safepoint(limit, now_ms + SAFEPOINT_MS)

    def end_safepoint(self, safepoint_id: int) -> None:
        """End a safepoint, if it exists."""
        self._safepoints.pop(safepoint_id, None)

    def limit(self, now_ms: int) -> int | None:
        """Return the offset below which compaction must stay, or None. While there is one, tombstones stay too."""
        return min((one.limit for one in self._safepoints.values() if now_ms < one.until_ms), default=None)
