"""Garbage collection: deletes the rows that remain after a log was dropped or reset, or its start was moved.

The rows are in the state store (an LMDB database), and no reader uses them any more. They are deleted in chunks between
other commits. No segment is read for this: a segment file is removed when its last block of batches has left the index.
"""

from itertools import chain, filterfalse, islice, takewhile

from penstock.storage import layout
from penstock.storage.block_index import scan_blocks
from penstock.storage.blocks import INLINE, UNREADABLE, BlockIndexEntry, encode
from penstock.storage.errors import DamagedBlockError
from penstock.storage.layout import GARBAGE_ALL, LogRow
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.store_state import InMemoryStoreState
from penstock.storage.transactions import forget_aborted

LOG_ROWS = 8
"""Looking at a log counts as deleting this many rows."""


class GarbageSweep:
    """One step of garbage collection: deletes up to a number of rows in one transaction."""

    def __init__(self, state: StateStoreTransaction, max_rows: int) -> None:
        self._state = state
        self._left = max_rows

    def run(self, store: InMemoryStoreState) -> None:
        """Delete part of `store.garbage`. Logs that still have segments come first, as that frees the most space."""
        garbage, segment_counts = store.garbage, store.segments.counts
        for data in chain(
            filter(segment_counts.__contains__, garbage), filterfalse(segment_counts.__contains__, garbage)
        ):
            if garbage[data] != GARBAGE_ALL:
                is_done = self._delete_below(store.rows()[store.locals[data]], garbage[data])
            elif data in segment_counts:
                self._drop_segments(data)
                is_done = False
            else:
                is_done = self._delete_rows(data)
            if is_done:
                self._state.put_garbage(data, None)
            self._left -= LOG_ROWS
            if self._left <= 0:
                return

    def _drop_segments(self, data: int) -> None:
        for key, _ in list(islice(self._state.rows.scan("segments", layout.LOCAL.pack(data)), self._left)):
            self._state.blocks.drop_segment(*layout.OFFSET_KEY.unpack(key))
            self._left -= 1

    def _delete_rows(self, data: int) -> bool:
        """Delete the rows of a data id (a log's key prefix). Return whether none is left."""
        first, beyond, rows = layout.LOCAL.pack(data), layout.LOCAL.pack(data + 1), self._state.rows
        for space in layout.LOG_DATABASES:
            for key, _ in rows.pop(space, first, beyond):
                if self._left <= 0:
                    return False
                self._left -= 1
                if space == "producers":
                    self._state.count_producer(data, key, -1)
        return self._left > 0

    def _delete_below(self, row: LogRow, below: int) -> bool:
        """Delete the blocks and aborted transactions below the first batch. Return whether nothing is left."""
        rows, data = self._state.rows, row.data_id
        blocks = takewhile(lambda block: block.base < below, scan_blocks(rows, data, 0))
        for block in list(islice(blocks, self._left)):
            self._delete_block(row, block, below)
            self._left -= 1
        keys = (key for key, _ in rows.scan("aborts", layout.LOCAL.pack(data)))
        aborts = takewhile(lambda abort: abort[1] < below, map(layout.read_abort_key, keys))
        for _, marker, producer_id in list(islice(aborts, self._left)):
            forget_aborted(rows, data, producer_id, marker)
            self._left -= 1
        return self._left > 0

    def _delete_block(self, row: LogRow, block: BlockIndexEntry, below: int) -> None:
        state, data = self._state, row.data_id
        if block.end <= below:
            state.blocks.remove(data, block)
        elif block.segment == UNREADABLE:
            state.blocks.cut_unreadable(data, block, block.base, below)
        elif block.segment == INLINE:
            try:
                rest = encode(state.batches(row).rows_of(block, below, block.end, checked=False))
            except DamagedBlockError:  # it is deleted after its repair, or with its last batch
                return
            state.blocks.remove(data, block)
            state.blocks.insert(data, rest)
        state.blocks.note_deleted(data, block.segment, state.now_ms, row.state.size_bytes)
