"""The batches of one log as one transaction of the state store shows them: its blocks, then its memtable.

Everything that is read is checked: checksums, and that each block begins where the one before ended. Methods take a
range [start, end), and yield the batches from the one that contains `start` on, as long as they begin before `end`.
They raise DamagedStoreError, and SegmentGoneError if a file was removed since the transaction began.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Protocol

from penstock.storage import layout
from penstock.storage.block_rows import block_before, read_inline, read_segment_row
from penstock.storage.blocks import INLINE, LEGACY, Block, Decoded, unpack_block
from penstock.storage.layout import NO_TIME, OFFSET_KEY, BatchHead, BatchRow, LogRow
from penstock.storage.rows import Rows
from penstock.storage.types import BatchSummary, LogBatch


class Segments(Protocol):
    """What readers need of the segments (segment_files.SegmentFiles)."""

    def read(self, segment: int, length: int, number: int, *, payloads: bool) -> tuple[bytes, bytes]:
        """Return the heads of a block, and its payloads if they are wanted."""
        ...


class Legacy(Protocol):
    """What readers need of the file of format 3 to 5 (legacy.LegacyFile). Ranges are as in this module."""

    def heads(self, data: int, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        """Yield base offsets and heads."""
        ...

    def whole(self, data: int, start: int, end: int) -> Iterator[tuple[LogBatch, BatchHead]]:
        """Yield batches with their heads."""
        ...

    def rows(self, data: int, start: int, end: int) -> Iterator[BatchRow]:
        """Yield checked rows."""
        ...

    def indexed_before(self, data: int, timestamp_ms: int) -> int:
        """Return the offset of a batch before which all timestamps are lower than `timestamp_ms`."""
        ...


class Files(Protocol):
    """The files beside the state store."""

    @property
    def segments(self) -> Segments:
        """The segments."""
        ...

    def legacy(self) -> Legacy:
        """Return the file of format 3 to 5. Raises SegmentGoneError."""
        ...


class Batches:
    """Valid until the transaction ends."""

    def __init__(self, rows: Rows, files: Files, row: LogRow, pending: Sequence[BatchRow] = ()) -> None:
        """`pending`: the rows of the log's memtable. Those beyond the log end of `row` are ignored."""
        self._rows = rows
        self._files = files
        self._row = row
        self._pending = pending
        self._end = row.state.log_end_offset
        self.stored_end = min(self._end, OFFSET_KEY.unpack(pending[0][0])[1]) if pending else self._end
        """The blocks end here."""

    def heads(self, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        """Yield base offsets and heads. Reads no payloads."""
        for block in self.blocks(start, end):
            yield from self._heads_of(block, start, end)
        for key, row, _ in self._pending_rows(start, end):
            yield OFFSET_KEY.unpack(key)[1], layout.head_of(row)

    def whole(self, start: int, end: int) -> Iterator[tuple[LogBatch, BatchHead]]:
        """Yield batches with their heads."""
        for block in self.blocks(start, end):
            if block.segment == LEGACY:
                yield from self._files.legacy().whole(self._row.data, max(start, block.base), min(end, block.end))
            else:
                yield from self._decoded(block, payloads=True).batches(start, end)
        for key, row, payload in self._pending_rows(start, end):
            head, (data, base) = layout.head_of(row), OFFSET_KEY.unpack(key)
            yield layout.batch_of(data, base, head, payload), head

    def holding(self, offset: int) -> tuple[int, BatchHead]:
        """Return base offset and head of the batch that contains an offset of the log."""
        for found in self.heads(offset, offset + 1):
            return found
        raise self._missing(offset)

    def summaries(self, start: int, end: int, merged_below: int = 0) -> Iterator[BatchSummary]:
        """Yield a summary of each batch. A whole block that ends up to `merged_below` has one, and is not read."""
        for block in self.blocks(start, end):
            if _is_within(block, start, min(end, merged_below)):
                yield BatchSummary(block.base, block.end - 1, block.size_bytes, block.record_count, block.max_time_ms)
            else:
                yield from map(_summary, self._heads_of(block, start, end))
        yield from map(_summary, self.heads(max(start, self.stored_end), end))

    def tombstones_since_ms(self, start: int, end: int) -> int | None:
        """Return the earliest time since which a batch waits to be removed by compaction. None: none does."""
        found: set[int] = set()
        for block in self.blocks(start, end):
            if _is_within(block, start, end):
                found.add(block.tombstones_since_ms)
            else:
                found.update(head.tombstones_since_ms for _, head in self._heads_of(block, start, end))
        return min(found - {NO_TIME}, default=None)

    def skip_before(self, timestamp_ms: int) -> int:
        """Return an offset before which all timestamps are lower than `timestamp_ms`. Reads no segment."""
        start, end = self._row.state.first_offset, self.stored_end
        while start < end:
            block = self._block_holding((start + end) // 2)
            start, end = (block.end, end) if block.max_so_far_ms < timestamp_ms else (start, block.base)
        for block in self.blocks(start, self.stored_end):
            if block.segment == LEGACY:
                indexed = self._files.legacy().indexed_before(self._row.data, timestamp_ms)
                if indexed < block.end:
                    return max(start, block.base, indexed)
            elif block.max_time_ms >= timestamp_ms:
                return max(start, block.base)
        return max(start, self.stored_end)

    def blocks(self, start: int, end: int) -> Iterator[Block]:
        """Yield the blocks that have batches of the range."""
        end = min(end, self.stored_end)
        if start >= end:
            return
        block = self._block_holding(start)
        yield block
        while block.end < end:
            key = layout.offset_key(self._row.data, block.end)
            body = self._rows.get("blocks", key)
            if body is None:
                raise self._missing(block.end)
            block = unpack_block(key, body)
            yield block

    def rows_of(self, block: Block, start: int, end: int) -> Iterator[BatchRow]:
        """Yield the checked rows of the block's batches in a range."""
        start, end = max(start, block.base), min(end, block.end)
        if start >= end:
            return
        if block.segment == LEGACY:
            yield from self._files.legacy().rows(self._row.data, start, end)
        else:
            yield from self._decoded(block, payloads=True).rows(start, end)

    def _block_holding(self, offset: int) -> Block:
        block = block_before(self._rows, self._row.data, offset + 1)
        if block is None or block.end <= offset:
            raise self._missing(offset)
        return block

    def _heads_of(self, block: Block, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        if block.segment == LEGACY:
            return self._files.legacy().heads(self._row.data, max(start, block.base), min(end, block.end))
        return self._decoded(block, payloads=False).heads(start, end)

    def _decoded(self, block: Block, *, payloads: bool) -> Decoded:
        data = self._row.data
        if block.segment == INLINE:
            return Decoded(data, block, *read_inline(self._rows, data, block, payloads=payloads))
        segment = read_segment_row(self._rows, data, block.segment)
        if segment is None:
            raise layout.damaged(f"the row of segment {block.segment} is missing")
        parts = self._files.segments.read(block.segment, segment.file_bytes, block.number, payloads=payloads)
        return Decoded(data, block, *parts)

    def _pending_rows(self, start: int, end: int) -> Iterator[BatchRow]:
        start, end, pending = max(start, self.stored_end), min(end, self._end), self._pending
        if start < end:
            keys = (layout.offset_key(self._row.data, offset) for offset in (start, end - 1))
            first, beyond = (bisect_right(pending, key, key=itemgetter(0)) for key in keys)
            yield from map(pending.__getitem__, range(first - 1, beyond))

    def _missing(self, offset: int) -> Exception:
        return layout.damaged(f"partition {self._row.key} has no batch at offset {offset}")


def _is_within(block: Block, start: int, end: int) -> bool:
    """Whether the block's sums are those of batches in the range."""
    return block.segment != LEGACY and start <= block.base and block.end <= end


def _summary(found: tuple[int, BatchHead]) -> BatchSummary:
    base, head = found
    return BatchSummary(base, head.last_offset, head.row_bytes, head.header.record_count, head.max_time_ms)
