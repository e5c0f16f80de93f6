"""The log of each partition as the checker rebuilds it from all polls of a run: the first read of each offset.

Offsets more than FARTHEST above all others are not stored, so that a wrong one does not use up the memory. They are
still used in the checks of a value's offset and of a poll's positions.
"""

from array import array
from typing import NamedTuple

NOTHING = -(2**63)
"""The value of an offset that nobody read."""
READ, FINAL_UNCOMMITTED, FINAL_COMMITTED = 1, 2, 4
"""Flags of an offset: any poll returned it, or the final reading at the end of the run did, at that isolation level."""
FINAL = FINAL_UNCOMMITTED | FINAL_COMMITTED
FARTHEST = 1 << 22
"""Offsets more than this above all others are not stored."""


class Claim(NamedTuple):
    """A record that a poll returned. `spot` is the partition's number in `Facts.spots`."""

    spot: int
    offset: int
    value: int
    epoch: int
    poll: int
    """Its row in Polls."""


class PartitionLog:
    """The columns of one partition, indexed by offset."""

    __slots__ = ("_known", "epochs", "polls", "seen", "values")

    def __init__(self) -> None:
        self.values = array("q")
        self.epochs = array("i")
        self.seen = bytearray()
        """The flags of each offset: READ, FINAL_UNCOMMITTED and FINAL_COMMITTED."""
        self.polls = array("i")
        """Row in Polls of the first read."""
        self._known: array[int] | None = None
        """For each offset: how many offsets below it were read."""

    def __len__(self) -> int:
        return len(self.values)

    def grow(self, length: int) -> bool:
        """Grow to hold the offsets below `length`. False if that is too far."""
        more = length - len(self.values)
        if more > FARTHEST:
            return False
        if more > 0:
            self.values.extend(array("q", [NOTHING]) * more)
            self.epochs.extend(array("i", [-1]) * more)
            self.seen.extend(bytes(more))
            self.polls.extend(array("i", [-1]) * more)
        return True

    def known_between(self, first: int, end: int) -> int:
        """Return how many offsets in [first, end) were read by anyone. Call it when the whole history is read."""
        if self._known is None:
            self._known = array("q", [0])
            count = 0
            for flags in self.seen:
                count += flags & READ
                self._known.append(count)
        length = len(self.seen)
        return self._known[min(end, length)] - self._known[min(first, length)] if end > first else 0
