"""A lookup for the checks in `watermarks`: the highest offset that is known in a leader epoch or any lower one."""

from bisect import bisect_left, bisect_right


class Stairs[W]:
    """A step function from leader epochs to their highest known offsets, with the evidence ("witness") for each.

    Invariant: epochs and offsets both rise strictly. An entry that a lower epoch already covers is left out. So lookups
    and additions take O(log n) comparisons, and each addition is removed at most once.
    """

    __slots__ = ("_epochs", "_offsets", "_witnesses")

    def __init__(self) -> None:
        self._epochs: list[int] = []
        self._offsets: list[int] = []
        self._witnesses: list[W] = []

    def add_step(self, epoch: int, offset: int, witness: W) -> None:
        """Note that at least this offset is known in this epoch."""
        after = bisect_right(self._epochs, epoch)
        if after and self._offsets[after - 1] >= offset:
            return
        first = bisect_left(self._epochs, epoch)
        end = bisect_right(self._offsets, offset)
        self._epochs[first:end] = [epoch]
        self._offsets[first:end] = [offset]
        self._witnesses[first:end] = [witness]

    def highest(self, epoch: int) -> tuple[int, W] | None:
        """Return the highest known offset of this epoch or a lower one, and the evidence."""
        after = bisect_right(self._epochs, epoch)
        return (self._offsets[after - 1], self._witnesses[after - 1]) if after else None
