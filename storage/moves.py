"""The part of a checkpoint that any thread can do: gathering a log's batches into full blocks, and writing a segment.

A move changes nothing that is read. Its blocks count only when `checkpoints` has committed them to the index.
"""

import logging
from collections.abc import Iterator
from itertools import chain
from typing import NamedTuple, Protocol

from penstock.storage import layout
from penstock.storage.batches import Batches
from penstock.storage.block_rows import inline_blocks, read_segment_row, scan_blocks
from penstock.storage.blocks import INLINE, LEGACY, Block, Encoded, encode
from penstock.storage.errors import CommitFailedError, DamagedStoreError, SegmentGoneError, StorageError
from penstock.storage.layout import BatchRow, LogRow
from penstock.storage.memtable import ROW_WEIGHT, Memtable
from penstock.storage.rows import STRUCTURE_ERRORS, Rows
from penstock.storage.segment_table import SEGMENT_FROM_BYTES
from penstock.storage.snapshots import Snapshots
from penstock.storage.state_transaction import untrimmed

_log = logging.getLogger(__name__)

MOVE_BYTES = 4 * 1024 * 1024
"""The stored blocks of one move end with the one that reaches this size."""


class Appendable(Protocol):
    """What a move needs of the segments (segment_files.SegmentFiles)."""

    def append(self, segment: int, length: int, blocks: list[Encoded], *, is_cached: bool) -> int:
        """Add blocks, durably, and return the file's length."""
        ...


class Target(NamedTuple):
    """A segment to which blocks may be appended."""

    segment: int
    file_bytes: int = 0  # 0: it is yet to be created
    number: int = 0  # of its next block


class Move(NamedTuple):
    """What to do for one log."""

    local: int
    row: LogRow  # as it is stored after the move
    memtable: Memtable | None  # a copy
    source: int | None  # the segment, or INLINE or LEGACY, from which stored blocks are moved
    target: Target | None  # None: all goes inline
    source_bytes: int = MOVE_BYTES  # of a segment: what it still holds
    is_cached: bool = True  # see Log


class Moved(NamedTuple):
    """The result of a move."""

    replaced: list[Block]  # as they were in the index
    legacy_end: int  # of a block in the legacy file, only the batches below this were moved
    blocks: list[Encoded]
    target: Target | None  # as it is now. None: the blocks go inline
    is_refused: bool = False  # the segment could not be written, and only the memtable is moved


def perform(move: Move, snapshots: Snapshots, segments: Appendable) -> Moved:
    """Raises DamagedStoreError, CommitFailedError."""
    pending = [] if move.memtable is None else untrimmed(move.memtable.rows, move.row)
    if move.target is None and move.source is None:
        return Moved([], 0, encode(pending), None)
    try:
        replaced, stored = _read(move, snapshots)
        blocks = encode(chain(stored, pending))
        legacy_end = blocks[-1].block.end if blocks and move.source == LEGACY else 0
        if move.target is None or 2 * sum(each.block.weight for each in blocks) < SEGMENT_FROM_BYTES:
            return Moved(replaced, legacy_end, blocks, None)
        return Moved(replaced, legacy_end, *_append(blocks, move.target, segments, is_cached=move.is_cached))
    except (CommitFailedError, DamagedStoreError):
        raise
    except STRUCTURE_ERRORS as error:
        raise layout.damaged(str(error)) from error
    except StorageError as error:  # a lack of space, descriptors or memory, or a segment that is gone or held
        _log.debug("cannot move batches of partition %s to a segment now: %s", move.row.key, error)
        return Moved([], 0, encode(pending), None, is_refused=True)


def _append(
    blocks: list[Encoded], target: Target, segments: Appendable, *, is_cached: bool
) -> tuple[list[Encoded], Target]:
    placed = [
        each._replace(block=each.block._replace(segment=target.segment, number=number))
        for number, each in enumerate(blocks, target.number)
    ]
    length = segments.append(target.segment, target.file_bytes, placed, is_cached=is_cached)
    written = [Encoded(each.block, b"", b"") for each in placed]
    return written, Target(target.segment, length, target.number + len(blocks))


def _read(move: Move, snapshots: Snapshots) -> tuple[list[Block], list[BatchRow]]:
    """Return the next blocks of the source, and those of their batches that are not trimmed."""
    replaced: list[Block] = []
    found: list[BatchRow] = []
    if move.source is None:
        return replaced, found
    environment, size = snapshots.environment, 0
    try:
        with environment.reading(), environment.begin() as txn:
            rows = Rows(txn, environment.db)
            batches = Batches(rows, environment, move.row)
            for block in blocks_in(rows, move.row.data, move.source):
                replaced.append(block)
                for each in batches.rows_of(block, move.row.state.first_offset, block.end):
                    found.append(each)
                    size += len(each[2]) + ROW_WEIGHT
                    if size >= MOVE_BYTES and block.segment == LEGACY:
                        break
                if size >= MOVE_BYTES or block.segment == LEGACY:
                    break
    except SegmentGoneError as error:
        snapshots.check_gone(move.row.data, error)
        raise
    return replaced, found


def blocks_in(rows: Rows, data: int, source: int) -> Iterator[Block]:
    """Yield a log's blocks in a segment, or INLINE or LEGACY. Raises DamagedStoreError if one is missing."""
    segment = read_segment_row(rows, data, source)
    if segment is None:
        return
    left = segment.live
    for block in inline_blocks(rows, data) if source == INLINE else scan_blocks(rows, data, segment.start):
        if block.segment == source:
            yield block
            left -= block.weight
            if left <= 0:
                return
    raise layout.damaged(f"blocks of segment {source} of local partition {data} are missing in the index")
