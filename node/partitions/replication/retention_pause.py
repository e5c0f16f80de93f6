"""Lets retention wait while a seed is on its way (rule 14).

A seed is for one log start. If retention moved the start more often than a seed takes, no replica would ever begin.
Invariant: retention does not wait longer than MAX_PAUSE_MS at a time, whatever followers do. Then it works for as long.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

MAX_PAUSE_MS = 600_000


class RetentionPause:
    """Of one partition."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._seeds = 0
        self._until_ms: int | None = None
        self._waits_since_ms: int | None = None

    @contextmanager
    def seeding(self) -> Iterator[None]:
        """Enclose a seed. Its follower then gets as long again, to copy the records that have become due meanwhile."""
        began_ms = self._now_ms()
        self._seeds += 1
        try:
            yield
        finally:
            self._seeds -= 1
        until_ms = 2 * self._now_ms() - began_ms
        self._until_ms = until_ms if self._until_ms is None else max(self._until_ms, until_ms)

    def holds(self) -> bool:
        """Retention wants to move the log start. Return whether it must wait."""
        now_ms = self._now_ms()
        if self._waits_since_ms is None:
            self._waits_since_ms = now_ms
        is_wanted = self._seeds > 0 or (self._until_ms is not None and now_ms < self._until_ms)
        if is_wanted and now_ms < self._waits_since_ms + 2 * MAX_PAUSE_MS:
            return now_ms < self._waits_since_ms + MAX_PAUSE_MS
        self._until_ms = self._waits_since_ms = None
        return False
