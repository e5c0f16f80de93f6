"""The rows of `segments` in memory, with the sums and lists that the store needs of them. Pure."""

from collections import Counter
from collections.abc import Mapping

from penstock.storage.block_rows import NEVER, Segment, SegmentKey
from penstock.storage.blocks import FIRST_SEGMENT, INLINE, LEGACY

SEGMENT_FROM_BYTES = 64 * 1024
"""A log's blocks wait inline until they have this much. A write to a segment costs two syncs and several pages."""


class SegmentTable:
    """As of the last commit of the state store. Only the thread that commits may use it."""

    def __init__(self) -> None:
        self.rows: dict[SegmentKey, Segment] = {}
        self.counts: Counter[int] = Counter()
        """Of the rows, by data id. None is 0."""
        self.file_bytes = 0
        """Of all segments."""
        self.deleted_bytes = 0
        """What they hold of blocks that are no longer in the index."""
        self.inline_full: dict[int, None] = {}
        """Data ids with enough inline blocks for a segment, in the order in which they got them."""
        self.due: dict[SegmentKey, int] = {}
        """Segments with deleted records, and when they are rewritten."""
        self.legacy: dict[int, None] = {}
        """Data ids with batches in the legacy file."""
        self.legacy_changed: set[int] = set()
        """Data ids of which `legacy_space` is yet to learn what they have there."""
        self.unnamed: list[SegmentKey] = []
        """Segments whose files are to be removed. Data id 0: not known."""

    def update(self, changed: Mapping[SegmentKey, Segment]) -> None:
        """Take over rows. One without live blocks is gone."""
        for key, row in changed.items():
            (data, segment), former = key, self.rows.pop(key, None)
            if row.live:
                self.rows[key] = row
            self.counts[data] += bool(row.live) - (former is not None)
            if not self.counts[data]:
                del self.counts[data]
            if segment == INLINE:
                _list(self.inline_full, data, is_listed=row.live >= SEGMENT_FROM_BYTES)
            elif segment == LEGACY:
                _list(self.legacy, data, is_listed=row.live > 0)
                self.legacy_changed.add(data)
            else:
                self.file_bytes += (row.file_bytes if row.live else 0) - (former.file_bytes if former else 0)
                self.deleted_bytes += (row.deleted if row.live else 0) - (former.deleted if former else 0)
                if row.live and row.due_ms != NEVER:
                    self.due[key] = row.due_ms
                else:
                    self.due.pop(key, None)
                if not row.live:
                    self.unnamed.append(key)

    def files(self) -> dict[int, int]:
        """Return the length that each segment's file has at least, by its id."""
        return {segment: row.file_bytes for (_, segment), row in self.rows.items() if segment >= FIRST_SEGMENT}

    def legacy_bytes(self) -> int:
        """Estimate the size of the batches that are still in the legacy file."""
        rows = (self.rows[data, LEGACY] for data in self.legacy)
        return sum(row.file_bytes * row.live // row.written for row in rows)


def _list(listed: dict[int, None], data: int, *, is_listed: bool) -> None:
    if is_listed:
        listed.setdefault(data)
    else:
        listed.pop(data, None)
