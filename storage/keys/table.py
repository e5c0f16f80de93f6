"""The newest entries of an index, in memory. One thread changes a table. Any may search what `parts` has returned.

The very newest entries are in the order of their offsets. Whenever there are enough, they become a sorted chunk, and
chunks are merged as runs are. So an entry costs its 16 bytes, and no object.
"""

import sys
from array import array
from bisect import bisect_left
from collections.abc import Sequence

from penstock.storage.keys.policy import BUSY_RATIO, first_to_merge
from penstock.storage.keys.runs import Coverage, matches, take
lazy from penstock.storage.keys import arrays  # numpy takes a tenth of a second to import

UNSORTED_ENTRIES = 1024
CHUNK_ENTRIES = 40_000
"""Chunks are merged up to this size, which takes about a millisecond."""


class Chunk:
    """Sorted entries."""

    __slots__ = ("entries", "page")

    def __init__(self, parts: Sequence[tuple[memoryview, memoryview]]) -> None:
        self.page = arrays.sorted_page(parts)
        self.entries = len(self.page[0])

    def find(self, hashed: int, span: range, limit: int, *, newest_first: bool, waits: bool) -> list[int]:  # noqa: ARG002  as in Run
        """See `Run.find`."""
        hashes, offsets = self.page
        first, stop = matches(hashes, offsets, hashed, span.start, span.stop)
        return take(offsets, first, stop, limit, newest_first=newest_first) if first < stop else []


class UnsortedEntries:
    """Entries in the order of their offsets. They are only appended."""

    __slots__ = ("hashes", "offsets")

    def __init__(self) -> None:
        self.hashes, self.offsets = bytearray(), array("Q")

    def find(self, hashed: int, span: range, limit: int, *, newest_first: bool, waits: bool) -> list[int]:  # noqa: ARG002  as in Run
        """See `Run.find`."""
        wanted, offsets, found = hashed.to_bytes(8, sys.byteorder), self.offsets, list[int]()
        low, high = 8 * bisect_left(offsets, span.start), 8 * bisect_left(offsets, span.stop)
        search = self.hashes.rfind if newest_first else self.hashes.find
        while len(found) < limit and (at := search(wanted, low, high)) >= 0:
            if not at % 8:  # else it lies across two hashes
                found.append(offsets[at // 8])
            low, high = (low, at + 7) if newest_first else (at + 1, high)
        return found


class KeyTable:
    """The entries of a range of offsets that no run has yet."""

    def __init__(self, start: int, start_epoch: int) -> None:
        self.coverage = Coverage(start, start, start_epoch, start_epoch)
        self.entries = 0
        self.cost = 0
        """How much work it was to read its part of the log, in the units of `batch_keys.cost_of`."""
        self._chunks: list[Chunk] = []
        self._unsorted = UnsortedEntries()

    def parts(self) -> list[Chunk | UnsortedEntries]:
        """Return what must be searched, oldest first."""
        return [*self._chunks, self._unsorted] if self._unsorted.offsets else [*self._chunks]

    def add(self, hashes: list[int], offsets: Sequence[int]) -> None:
        """Add entries whose offsets ascend, and are above all others."""
        unsorted = self._unsorted
        unsorted.hashes += array("Q", hashes)
        unsorted.offsets.extend(offsets)
        self.entries += len(offsets)
        if len(unsorted.offsets) >= UNSORTED_ENTRIES:
            self._sort()
            first = first_to_merge([chunk.entries for chunk in self._chunks], BUSY_RATIO, CHUNK_ENTRIES)
            if first is not None:
                self._chunks[first:] = [Chunk([chunk.page for chunk in self._chunks[first:]])]

    def _sort(self) -> None:
        unsorted, self._unsorted = self._unsorted, UnsortedEntries()
        if unsorted.offsets:
            self._chunks.append(Chunk([(memoryview(unsorted.hashes).cast("Q"), memoryview(unsorted.offsets))]))

    def pages(self) -> list[tuple[memoryview, memoryview]]:
        """Return all entries, in sorted parts."""
        self._sort()
        return [chunk.page for chunk in self._chunks]
