"""The appends of one partition that wait for an acknowledgement.

They are kept in a deque instead of one future each, and are taken from the left as the watched offset passes them.
Invariant: thresholds never fall from left to right, so appends are answered in the order in which they arrived.
"""

from collections import deque
from typing import Final, TypeVar

T = TypeVar("T")
NEVER_MS = 1 << 62
_THRESHOLD: Final = 0


class Waiters(deque[tuple[int, int, int, T]]):
    """Items that wait for an offset to pass. Returns the items; the caller answers them.

    It is the deque itself, so that asking whether anything waits costs no call. Change it only by the methods below. An
    entry has the offset at which it is answered, in order, the one that it needs itself, its deadline, and the item.
    """

    _earliest_ms = NEVER_MS

    def add_waiter(self, end_offset: int, deadline_ms: int, item: T) -> None:
        """Wait until the offset reaches `end_offset`, behind the items that are already waiting."""
        threshold = max(end_offset, self[-1][_THRESHOLD]) if self else end_offset
        self.append((threshold, end_offset, deadline_ms, item))
        self._earliest_ms = min(self._earliest_ms, deadline_ms)

    def reached(self, offset: int) -> list[T]:
        """Remove and return all items whose threshold has been reached."""
        items = []
        while self and self[0][_THRESHOLD] <= offset:
            items.append(self.popleft()[-1])
        return items

    def expired(self, now_ms: int) -> list[T]:
        """Remove and return the items whose deadline has passed."""
        if now_ms < self._earliest_ms:
            return []
        late = []
        for threshold, end_offset, deadline_ms, item in self._take_all():
            if deadline_ms <= now_ms:
                late.append(item)
            else:
                self.append((threshold, end_offset, deadline_ms, item))
                self._earliest_ms = min(self._earliest_ms, deadline_ms)
        return late

    def above(self, offset: int) -> list[T]:
        """Remove and return the items that need more than `offset`, because it will not be reached.

        The others keep waiting.
        """
        taken = []
        for _, end_offset, deadline_ms, item in self._take_all():
            if end_offset > offset:
                taken.append(item)
            else:
                self.add_waiter(end_offset, deadline_ms, item)
        return taken

    def drain(self, offset: int) -> tuple[list[T], list[T]]:
        """Remove all items. Return those that `offset` satisfies, and those that it does not."""
        entries = self._take_all()
        reached = [item for _, end_offset, _, item in entries if end_offset <= offset]
        return reached, [item for _, end_offset, _, item in entries if end_offset > offset]

    def _take_all(self) -> list[tuple[int, int, int, T]]:
        entries = list(self)
        self.clear()
        self._earliest_ms = NEVER_MS
        return entries
