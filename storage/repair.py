"""The store's part of a repair: finding damaged batches, reading a range for another replica, and replacing one.

A repair replaces damaged batches with copies from other replicas. INLINE stands for the batches that are in the LMDB
database, not in a segment. `row` is a log's stored state, and `data` the id that prefixes its keys. The store lists
each aborted transaction (an "abort") under the offset of its marker.

Any thread may call the functions that take a log. They report the damage that they meet, as every read does.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, takewhile
from typing import NamedTuple

from penstock.storage import layout
from penstock.storage.block_index import blocks_in
from penstock.storage.blocks import INLINE, UNREADABLE
from penstock.storage.directory import DAMAGED_FILE, DATA_FILE, SEGMENTS
from penstock.storage.errors import DamagedBlockError, SegmentGoneError, StaleCompactionError
from penstock.storage.layout import LogRow
from penstock.storage.log import Log
from penstock.storage.memtable import ROW_WEIGHT
from penstock.storage.rows import ChecksummedRows
from penstock.storage.segment_files import segment_name
from penstock.storage.snapshots import LogBatchReader, LogSnapshot
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.transactions import forget_aborted, is_marker_of_abort, put_aborted
from penstock.storage.types import EpochStart, LogBatch, LogState
from penstock.storage.writes import CopiedBatch, Repair

RANGE_BYTES = 1024 * 1024
"""The size limit of one read, counting ROW_WEIGHT for each batch. The last batch may exceed it."""


def file_of(segment: int) -> str:
    """Return the file that has the blocks of a segment, or INLINE or UNREADABLE, as a path in the store's folder."""
    return {INLINE: DATA_FILE, UNREADABLE: DAMAGED_FILE}.get(segment) or f"{SEGMENTS}/{segment_name(segment)}"


# ---- reading


class LogRange(NamedTuple):
    """Intact batches of a log, and the log as it was when they were read."""

    batches: list[CopiedBatch]
    state: LogState
    content: tuple[int, int, int]
    """The log's data id, number of truncations and `tombstones_below`. They show whether it has changed since."""
    damage: DamagedBlockError | None = None
    """The damage that ended the read, if there was any."""

    @property
    def end(self) -> int:
        """The offset after the batches, or 0 if there are none."""
        return self.batches[-1].batch.last_offset + 1 if self.batches else 0


def read_range(log: Log, start: int, end: int, max_bytes: int = RANGE_BYTES) -> LogRange:
    """Read the batches of [start, end) that the log has, up to a size or to the first that is damaged."""
    read: list[LogRange] = []  # one item, so that the batches read so far survive an exception in `look`

    def look(snapshot: LogSnapshot) -> None:
        state, bytes_left = snapshot.state, max_bytes
        read[:] = [LogRange([], state, _content(snapshot.row))]
        for batch, head in snapshot.batches.whole(max(start, state.first_offset), end):
            read[0].batches.append(CopiedBatch(batch, head.undo, head.tombstones_since_ms))
            bytes_left -= len(batch.payload) + ROW_WEIGHT
            if bytes_left <= 0:
                break

    try:
        log.look(look)
    except DamagedBlockError as error:
        return read[0]._replace(damage=error)
    return read[0]


def ranges_in(log: Log, segment: int) -> list[tuple[int, int]]:
    """Return the ranges of offsets that a log has in a segment, or in INLINE or UNREADABLE."""
    ranges: list[tuple[int, int]] = []
    for block in log.look(lambda snapshot: list(blocks_in(snapshot.rows, snapshot.data_id, segment))):
        start = ranges.pop()[0] if ranges and ranges[-1][1] == block.base else block.base
        ranges.append((start, block.end))
    return ranges


def aborts_in(rows: ChecksummedRows, data: int, start: int, end: int) -> Iterator[tuple[int, int, int]]:
    """Yield producer id, offset of the marker and first offset of the transactions that were aborted in a range."""
    keys = (key for key, _ in rows.scan("aborts", layout.offset_key(data, start)))
    for _, marker, producer_id in list(takewhile(lambda abort: abort[1] < end, map(layout.read_abort_key, keys))):
        first = rows.get("aborted", layout.marker_key(data, producer_id, marker))
        yield producer_id, marker, marker if first is None else layout.U64.unpack(first)[0]


def is_of_epochs(batch: LogBatch, epochs: Sequence[EpochStart]) -> bool:
    """Whether a log with these epochs has the batch's records. A leader writes each offset once (rule 73)."""
    # `batch[:2]` is its base offset and its last offset.
    indexes = (bisect_right(epochs, at, key=lambda epoch: epoch.start_offset) for at in batch[:2])
    return all(index and epochs[index - 1].leader_epoch == batch.leader_epoch for index in indexes)


def _content(row: LogRow) -> tuple[int, int, int]:
    return row.data_id, row.cuts, row.state.tombstones_below


# ---- replacing
#
# The batches were chosen while other writes went on. So all that the choice relied on is checked again.


def replace_batches(stored: StateStoreTransaction, row: LogRow, write: Repair) -> LogRow:
    """Apply a repair to a log whose memtable is flushed. Raises StaleCompactionError before any change."""
    state, data, batches = row.state, row.data_id, stored.batches(row)
    _check(stored.rows, batches, row, write)
    size, count = _sums_after(batches, row, write)
    _list_aborts(stored.rows, batches, row, write)
    new_rows = []
    for batch, undo, since_ms in write.batches:
        key = layout.offset_key(data, batch.base_offset)
        new_rows.append((key, layout.pack_batch(key, batch, row.end_position, undo, since_ms), batch.payload))
    stored.replace(row, [(write.start, write.end)], new_rows)
    state = state._replace(
        size_bytes=size,
        record_count=count,
        high_watermark=max(state.high_watermark, min(write.high_watermark, write.end)),
        cleaned_offset=min(state.cleaned_offset, max(write.cleaned_offset, write.start)),
        tombstones_below=max(state.tombstones_below, write.tombstones_below),
    )
    # The new batches have no valid byte positions, so `rewritten_end` must lie after them. A higher `cuts` makes a
    # running compaction fail, since it has read the old batches.
    return row._replace(state=state, rewritten_end=max(row.rewritten_end, write.end), cuts=row.cuts + 1)


def _check(rows: ChecksummedRows, batches: LogBatchReader, row: LogRow, write: Repair) -> None:
    """Check that the log is unchanged, and that the new batches fit its epochs and batch bounds without gaps."""
    state, offset = row.state, write.start
    epochs = [
        EpochStart(layout.EPOCH_KEY.unpack(key)[1], layout.unpack_epoch(layout.unseal(key, body))[0])
        for key, body in rows.scan("epochs", layout.LOCAL.pack(row.data_id))
    ]
    fits = write.content == _content(row) and state.first_offset <= offset and write.end <= state.log_end_offset
    for batch, _, _ in write.batches:
        fits = fits and offset == batch.base_offset <= batch.last_offset and is_of_epochs(batch, epochs)
        offset = batch.last_offset + 1
    for bound in {write.start, write.end} - {state.log_end_offset}:
        with suppress(DamagedBlockError, SegmentGoneError):  # no compaction has merged what cannot be read
            fits = fits and batches.holding(bound)[0] == bound
    if not fits:
        raise StaleCompactionError(f"partition {row.key} has changed since offsets {write.start} to {offset} were read")


def _sums_after(batches: LogBatchReader, row: LogRow, write: Repair) -> tuple[int, int]:
    """Return the log's size and its number of records after the write. The index has no sums for a part of a block."""
    state = row.state
    size = sum(layout.BATCH_ROW_BYTES + len(each.batch.payload) for each in write.batches)
    count = sum(each.batch.header.record_count for each in write.batches)

    def sums(*ranges: tuple[int, int]) -> tuple[int, int]:
        # `each[2:4]` is a summary's size_bytes and record_count.
        sizes_and_counts = [
            each[2:4] for start, end in ranges for each in batches.summaries(start, end, merged_below=end)
        ]
        return sum(each[0] for each in sizes_and_counts), sum(each[1] for each in sizes_and_counts)

    with suppress(DamagedBlockError, SegmentGoneError):
        replaced_sums = sums((write.start, write.end))
        return state.size_bytes + size - replaced_sums[0], state.record_count + count - replaced_sums[1]
    # The old batches cannot be read. Unless compaction has been at work, the copies are equal and the sums stay.
    # Otherwise add up the rest of the log.
    is_dense = (count, state.record_count) == (write.end - write.start, state.log_end_offset - state.first_offset)
    if not is_dense or state.cleaned_offset > state.first_offset:
        with suppress(DamagedBlockError, SegmentGoneError):  # the repair of that block counts again
            remaining_sums = sums((state.first_offset, write.start), (write.end, state.log_end_offset))
            return size + remaining_sums[0], count + remaining_sums[1]
    return state.size_bytes, state.record_count


def _list_aborts(rows: ChecksummedRows, batches: LogBatchReader, row: LogRow, write: Repair) -> None:
    """Record the aborts whose markers are added. Forget those whose markers are removed, unless batches remain."""
    stored_aborts = {entry[:2]: entry[2] for entry in aborts_in(rows, row.data_id, write.start, write.end)}
    for batch, undo, _ in write.batches:
        abort = (batch.header.producer_id, batch.base_offset)
        if is_marker_of_abort(batch.header) and stored_aborts.pop(abort, None) is None:
            put_aborted(rows, row.data_id, *abort, layout.unpack_marker_undo(undo)[1] if undo else batch.base_offset)
    for (producer_id, marker), first in stored_aborts.items():
        before = (head.header for _, head in batches.heads(max(first, row.state.first_offset), write.start))
        new = (each.batch.header for each in write.batches if first <= each.batch.base_offset < marker)
        with suppress(DamagedBlockError, SegmentGoneError):  # a superfluous row does no harm
            data = (header for header in chain(new, before) if header.transactional and not header.control)
            if not any(header.producer_id == producer_id for header in data):
                forget_aborted(rows, row.data_id, producer_id, marker)
