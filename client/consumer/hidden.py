"""What a consumer knows of the offsets ahead of it that hold no record for it: markers and aborted records. Pure.

Below the last stable offset these never change. So the leader lists each once, however often the lag is asked for.
"""

from collections import deque
from collections.abc import Iterable

MAX_RANGES = 100_000
"""With so many ranges ahead of the position, the leader is asked for no more."""


class HiddenOffsets:
    """The hidden offsets of one partition, as far as its leader has told them."""

    def __init__(self) -> None:
        self.tail = range(0)
        """Those between the last record and the last stable offset, when the end was last looked up."""
        self._listed = range(0)
        """The offsets among which all hidden ones are in `_ranges`."""
        self._ranges: deque[range] = deque()
        self._total = 0
        """The sum of the lengths of `_ranges`."""

    def unlisted_from(self, position: int) -> int | None:
        """Forget what lies before a position. Return where the leader's next list must begin, if one is wanted."""
        if not self._listed.start <= position <= self._listed.stop:
            self._listed, self._ranges, self._total = range(position, position), deque(), 0
        while self._ranges and self._ranges[0].stop <= position:
            self._total -= len(self._ranges.popleft())
        self._listed = range(position, self._listed.stop)
        return self._listed.stop if len(self._ranges) < MAX_RANGES else None

    def add(self, searched: range, ranges: Iterable[range]) -> None:
        """Take the leader's list for the `searched` offsets, unless another list has come since it was asked for."""
        if searched and searched.start == self._listed.stop:
            added = [range(max(one.start, searched.start), one.stop) for one in ranges]
            self._ranges += added
            self._total += sum(map(len, added))
            self._listed = range(self._listed.start, searched.stop)

    def records_from(self, position: int) -> int:
        """Return how many offsets from the position of `unlisted_from` up to the end are not known to be hidden."""
        if position >= self.tail.start:
            return 0
        passed = max(0, position - self._ranges[0].start) if self._ranges else 0
        return max(0, self.tail.stop - position - (self._total - passed))
