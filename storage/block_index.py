"""The index that says where each block (a run of consecutive batches of one log) is stored.

The index is in the state store, the store's LMDB database. A block is in a segment file, or in the state store itself
(inline). `data` is the data id, which prefixes a log's keys (see `layout`). A block's weight is its size, and its heads
are the metadata of its batches (see `blocks`). A block is live while it is in the index. Deleted blocks keep their
space until the segment is rewritten: its live blocks are moved to another one.

Invariants: the blocks of a log do not overlap, and cover its stored offsets from its first batch on. A segment has a
row as long as a block is in it; the file may be removed when that row's deletion is committed. The inline blocks of a
log and its unreadable ones have such a row too, under INLINE and UNREADABLE.

An inline block is split into pieces: rows of at most a page. A larger row would need adjacent pages, and LMDB's search
for those takes time that is quadratic in the number of free pages.
"""

import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from penstock.storage import layout
from penstock.storage.blocks import (
    FIRST_SEGMENT,
    INLINE,
    UNREADABLE,
    BlockIndexEntry,
    EncodedBlock,
    pack_block,
    unpack_block,
)
from penstock.storage.layout import NO_MAXIMUM
from penstock.storage.rows import ChecksummedRows

PIECE_BYTES = 4096 - 16 - layout.CRC_BYTES
"""The size of a piece, which fills a page together with LMDB's header and the CRC."""
NEVER = 2**63 - 1
SOON_MS = 20_000
"""A segment with many deleted records (see below) is rewritten after this time. Often the rest is deleted by then."""
LEFT_SHARE = 8
LEFT_BYTES = 1024 * 1024
"""A segment is rewritten soon when more than 1/LEFT_SHARE of it is deleted records. At the start of a log, the deleted
records must instead exceed that share of the log, and also either LEFT_BYTES or three quarters of the segment.
"""
AT_LATEST_MS = 24 * 3600 * 1000
"""Any other segment is rewritten when it has held deleted records for this long."""

_PIECE_KEY = struct.Struct(">IQI")
_SEGMENT = struct.Struct(">QQQQq")

type SegmentKey = tuple[int, int]
"""Data id and segment id."""


class SegmentRow(NamedTuple):
    """A row of the key space `segments`: how much of one segment is in use, and when it is to be rewritten."""

    file_bytes: int = 0  # the file's minimum length; for UNREADABLE, the log's size in the older format
    written: int = 0  # weight of all blocks that were ever in it
    live: int = 0  # weight of those that are still in the index
    start: int = NEVER  # no live block begins before this offset
    due_ms: int = NEVER  # wall time at which the live blocks are moved out, so that the file can be deleted

    @property
    def deleted(self) -> int:
        """Weight of the blocks that are in the file, but no longer in the index."""
        return self.written - self.live

    @property
    def is_sparse(self) -> bool:
        """Whether so much of it is deleted that rewriting it is worthwhile."""
        return self.deleted * LEFT_SHARE > self.written

    def pack(self) -> bytes:
        """Return the content of its row."""
        return _SEGMENT.pack(*self)

    @classmethod
    def unpack(cls, body: bytes) -> SegmentRow:
        """Read the content of its row."""
        return cls._make(_SEGMENT.unpack(body))


def read_segment_row(rows: ChecksummedRows, data: int, segment: int) -> SegmentRow | None:
    """Return the row of a segment. Raises DamagedStoreError."""
    body = rows.get("segments", layout.offset_key(data, segment))
    return None if body is None else SegmentRow.unpack(body)


def read_segment_rows(rows: ChecksummedRows) -> dict[SegmentKey, SegmentRow]:
    """Return the rows of all segments. Raises DamagedStoreError."""
    return {layout.OFFSET_KEY.unpack(key): SegmentRow.unpack(body) for key, body in rows.all("segments")}


def block_before(rows: ChecksummedRows, data: int, offset: int) -> BlockIndexEntry | None:
    """Return the last block that begins before an offset. Raises DamagedStoreError."""
    key_and_row = rows.last("blocks", data, layout.offset_key(data, offset))
    return None if key_and_row is None else unpack_block(key_and_row[0], layout.unseal(*key_and_row))


def scan_blocks(rows: ChecksummedRows, data: int, start: int) -> Iterator[BlockIndexEntry]:
    """Yield the blocks that begin at or after an offset. The index must not change meanwhile."""
    for key, row in rows.scan("blocks", layout.offset_key(data, start)):
        yield unpack_block(key, layout.unseal(key, row))


def inline_blocks(rows: ChecksummedRows, data: int) -> Iterator[BlockIndexEntry]:
    """Yield the blocks of a log that are inline. Raises DamagedStoreError."""
    start = 0
    while (piece := next(rows.scan("inline", layout.offset_key(data, start)), None)) is not None:
        key = piece[0][: layout.OFFSET_KEY.size]
        body = rows.get("blocks", key)
        if body is None:
            raise layout.damaged(f"the block with key {key.hex()} is missing in the index")
        block = unpack_block(key, body)
        yield block
        start = block.end


def blocks_in(rows: ChecksummedRows, data: int, source: int) -> Iterator[BlockIndexEntry]:
    """Yield a log's blocks in a segment, or INLINE or UNREADABLE. Raises DamagedStoreError if one is missing."""
    segment = read_segment_row(rows, data, source)
    if segment is None:
        return
    remaining_weight = segment.live
    for block in inline_blocks(rows, data) if source == INLINE else scan_blocks(rows, data, segment.start):
        if block.segment == source:
            yield block
            remaining_weight -= block.weight
            if remaining_weight <= 0:
                return
    raise layout.damaged(f"blocks of segment {source} of local partition {data} are missing in the index")


def read_inline(rows: ChecksummedRows, data: int, block: BlockIndexEntry, *, payloads: bool) -> tuple[bytes, bytes]:
    """Return the heads of an inline block, and its payloads if they are wanted. Raises DamagedStoreError."""
    pieces = []
    for key in _piece_keys(data, block.base, block.weight if payloads else block.heads_bytes):
        piece = rows.get("inline", key)
        if piece is None:
            raise layout.damaged(f"a part of the block at offset {block.base} of local partition {data} is missing")
        pieces.append(piece)
    content = b"".join(pieces)
    return content[: block.heads_bytes], content[block.heads_bytes :] if payloads else b""


def _piece_keys(data: int, base: int, size: int) -> Iterator[bytes]:
    return (_PIECE_KEY.pack(data, base, at) for at in range(0, size, PIECE_BYTES))


class BlockIndexWriter:
    """The writer of the index within one transaction. `flush` is the last step before its commit."""

    def __init__(self, rows: ChecksummedRows, segments: Mapping[SegmentKey, SegmentRow]) -> None:
        self.changed: dict[SegmentKey, SegmentRow] = {}
        """Segments as they are after the commit. One without live blocks is gone."""
        self._rows = rows
        self._segments = segments

    def segment(self, data: int, segment: int) -> SegmentRow:
        """Return the row of a segment, or an empty one."""
        return self.changed.get((data, segment)) or self._segments.get((data, segment)) or SegmentRow()

    def insert(self, data: int, blocks: Iterable[EncodedBlock]) -> None:
        """Add blocks to the index, in order. Inline blocks are stored too; the others are in their segment already."""
        end, so_far_ms = None, NO_MAXIMUM  # the previous block's end, and the latest timestamp up to there
        for block, heads, payloads in blocks:
            if block.base != end:
                before = block_before(self._rows, data, block.base)
                so_far_ms = NO_MAXIMUM if before is None else before.max_so_far_ms
            end, so_far_ms = block.end, max(so_far_ms, block.max_time_ms)
            self.put(data, block._replace(max_so_far_ms=so_far_ms))
            if block.segment == INLINE:
                content = b"".join((heads, payloads))
                for at, key in enumerate(_piece_keys(data, block.base, len(content))):
                    self._rows.put("inline", key, content[at * PIECE_BYTES : (at + 1) * PIECE_BYTES])

    def put(self, data: int, block: BlockIndexEntry) -> None:
        """Add a row to the index, as it is."""
        self._rows.put("blocks", layout.offset_key(data, block.base), pack_block(block))
        file_bytes, written, live, start, due_ms = self.segment(data, block.segment)
        # INLINE and UNREADABLE are no files, so there `written` is just the peak of `live`.
        written = max(written, live + block.weight) if block.segment < FIRST_SEGMENT else written + block.weight
        start = min(start, block.base) if live else block.base
        self.changed[data, block.segment] = SegmentRow(file_bytes, written, live + block.weight, start, due_ms)

    def remove(self, data: int, block: BlockIndexEntry) -> None:
        """Remove a block."""
        self._rows.delete("blocks", layout.offset_key(data, block.base))
        if block.segment == INLINE:
            for key in _piece_keys(data, block.base, block.weight):
                self._rows.delete("inline", key)
        segment = self.segment(data, block.segment)
        if segment.live < block.weight:
            raise layout.damaged(f"the row of segment {block.segment} of local partition {data} is missing")
        start = block.end if block.base <= segment.start else segment.start
        self.changed[data, block.segment] = segment._replace(live=segment.live - block.weight, start=start)

    def cut_unreadable(self, data: int, block: BlockIndexEntry, start: int, end: int) -> None:
        """Remove the batches of [start, end) from an UNREADABLE block."""
        self.remove(data, block)
        for rest in (block._replace(end=start), block._replace(base=end)):
            if rest.base < rest.end:
                self.put(data, rest)

    def note_length(self, data: int, segment: int, file_bytes: int) -> None:
        """Record how long a segment's file is."""
        self.changed[data, segment] = self.segment(data, segment)._replace(file_bytes=file_bytes)

    def note_start(self, data: int, segment: int, start: int) -> None:
        """Record that a segment has no blocks below an offset, so that `blocks_in` does not look there again."""
        self.changed[data, segment] = self.segment(data, segment)._replace(start=start)

    def drop_segment(self, data: int, segment: int) -> None:
        """Mark a deleted log's segment as empty. Nothing reads or counts its blocks any more."""
        self.changed[data, segment] = self.segment(data, segment)._replace(live=0)

    def note_deleted(self, data: int, segment: int, now_ms: int, log_bytes: int | None) -> None:
        """Schedule the rewrite of a segment from which records were deleted.

        `log_bytes` is the log's size, if the deleted records were at its start. Then retention usually deletes the rest
        before long, and copying it is worthwhile only if the log has become much smaller.
        """
        if segment in (INLINE, UNREADABLE):
            return
        found = self.segment(data, segment)
        if log_bytes is None:
            is_soon = found.is_sparse
        else:
            is_much = found.deleted > LEFT_BYTES or 4 * found.live <= found.written
            is_soon = is_much and found.deleted * LEFT_SHARE > log_bytes
        due_ms = now_ms + (SOON_MS if is_soon else AT_LATEST_MS)
        if due_ms < found.due_ms:
            self.changed[data, segment] = found._replace(due_ms=due_ms)

    def flush(self) -> None:
        """Write the rows of the segments that have changed."""
        for (data, segment), row in self.changed.items():
            if row.live:
                self._rows.put("segments", layout.offset_key(data, segment), row.pack())
            else:
                self._rows.delete("segments", layout.offset_key(data, segment))


# ---- the segment table
#
# The rows of `segments` in memory, with the sums and lists that the store needs of them. Pure.

SEGMENT_FROM_BYTES = 64 * 1024
"""A log's blocks stay inline until they reach this size. A write to a segment costs two syncs and several pages."""


class SegmentTable:
    """The segments as of the state store's last commit. Only the thread that commits may use it."""

    def __init__(self) -> None:
        self.rows: dict[SegmentKey, SegmentRow] = {}
        self.counts: Counter[int] = Counter()
        """The number of rows of each data id. No count is 0."""
        self.file_bytes = 0
        """The total size of all segment files."""
        self.deleted_bytes = 0
        """The bytes in segments that belong to blocks which are no longer in the index."""
        self.inline_full: dict[int, None] = {}
        """Data ids with enough inline blocks for a segment, in the order in which they got them."""
        self.due: dict[SegmentKey, int] = {}
        """Segments with deleted records, and when they are rewritten."""
        self.unnamed: list[SegmentKey] = []
        """Segments that no row refers to, so that their files are to be removed. The data id is 0 if unknown."""

    def update(self, changed: Mapping[SegmentKey, SegmentRow]) -> None:
        """Apply the rows that a commit has changed. A segment without live blocks is removed."""
        for key, row in changed.items():
            (data, segment), old_row = key, self.rows.pop(key, None)
            if row.live:
                self.rows[key] = row
            self.counts[data] += bool(row.live) - (old_row is not None)
            if not self.counts[data]:
                del self.counts[data]
            if segment == INLINE:
                _list(self.inline_full, data, is_listed=row.live >= SEGMENT_FROM_BYTES)
            elif segment >= FIRST_SEGMENT:
                self.file_bytes += (row.file_bytes if row.live else 0) - (old_row.file_bytes if old_row else 0)
                self.deleted_bytes += (row.deleted if row.live else 0) - (old_row.deleted if old_row else 0)
                if row.live and row.due_ms != NEVER:
                    self.due[key] = row.due_ms
                else:
                    self.due.pop(key, None)
                if not row.live:
                    self.unnamed.append(key)

    def files(self) -> dict[int, int]:
        """Return the length that each segment's file has at least, by its id."""
        return {segment: row.file_bytes for (_, segment), row in self.rows.items() if segment >= FIRST_SEGMENT}


def _list(listed: dict[int, None], data: int, *, is_listed: bool) -> None:
    if is_listed:
        listed.setdefault(data)
    else:
        listed.pop(data, None)
