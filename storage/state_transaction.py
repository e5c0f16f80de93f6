"""One write transaction of the state store, with what it changes in the store's memory when it is committed.

The state store is the LMDB database with each log's state (its row) and the index of its blocks of batches. Blocks that
it holds itself are inline. A memtable has the batches that are only in the write-ahead journal so far. A data id
(`data`) is the prefix of a log's keys, and garbage is what the background work has yet to delete under it.

Every commit records the position of the oldest journal group that a memtable still needs. Only after that are the
earlier groups freed.
"""

import errno
import os
from collections.abc import Callable
from functools import cached_property
from itertools import chain, pairwise
from operator import attrgetter
from types import TracebackType
from typing import Any

import lmdb

from penstock.storage import layout
from penstock.storage.block_index import BlockIndexWriter
from penstock.storage.blocks import UNREADABLE, BlockIndexEntry, EncodedBlock, encode
from penstock.storage.errors import CommitFailedError, SegmentGoneError, StoreFullError
from penstock.storage.layout import BatchRow, LogRow
from penstock.storage.memtable import Memtable
from penstock.storage.producer_rows import write_producer
from penstock.storage.producers import ProducerState
from penstock.storage.rows import STRUCTURE_ERRORS, ChecksummedRows
from penstock.storage.snapshots import LogBatchReader, damage_of
from penstock.storage.store_state import InMemoryStoreState
from penstock.storage.transactions import put_aborted


class StateStoreTransaction:
    """A write transaction, as a context for the thread that commits. It begins in LMDB when `rows` is first used.

    Leaving it without `commit` changes nothing. Errors of LMDB are raised as StoreFullError, CommitFailedError or
    DamagedStoreError.
    """

    def __init__(self, store: InMemoryStoreState) -> None:
        self.memtables: dict[int, Memtable | None] = {}
        """The replacement of each log's memtable, by data id."""
        self.garbage: dict[int, int | None] = {}
        """The changes of `Store.garbage`, by data id. None means that nothing is left to delete."""
        self._producer_changes: dict[int, int] = {}  # by data id
        self._store = store
        self._txn: Any = None

    def __enter__(self) -> StateStoreTransaction:
        return self

    def __exit__(self, _: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        if self._txn is not None:
            self._txn.abort()
        if isinstance(error, SegmentGoneError):  # only this thread removes segments, so this is damage
            raise damage_of(error) from error
        if isinstance(error, lmdb.Error) and not isinstance(error, lmdb.TxnFullError | lmdb.BadValsizeError):
            raise self._translated(error) from error  # those two are caused by the writes, not by the disk

    def _translated(self, error: lmdb.Error) -> Exception:
        environment, room = self._store.environment, self._store.room
        if isinstance(error, STRUCTURE_ERRORS):
            return layout.damaged(str(error))
        if isinstance(error, lmdb.MapFullError):
            environment.grow_map()
            return StoreFullError(f"the state store at {environment.path} had no address space left")
        is_full = isinstance(error, lmdb.DiskError) or room.is_exhausted()  # a full file system can look like EIO
        is_full |= os.strerror(errno.EDQUOT) in str(error)  # lmdb gives only the text
        if is_full and not isinstance(error, lmdb.PanicError) and not self._has_panicked():
            room.on_exhausted()
            return StoreFullError(f"the file system of {environment.path} is full: {error}")
        return CommitFailedError(f"the disk failed a commit to {environment.path}: {error}")

    def _has_panicked(self) -> bool:
        """Whether LMDB failed in the write of a meta page, so that the commit may be durable. Then `begin` fails."""
        try:
            self._store.environment.begin(write=True).abort()
        except lmdb.Error:
            return True
        return False

    @cached_property
    def rows(self) -> ChecksummedRows:
        """The rows of the state store."""
        self._txn = self._store.environment.begin(write=True)
        return ChecksummedRows(self._txn, self._store.environment.db)

    @cached_property
    def blocks(self) -> BlockIndexWriter:
        """The index of blocks."""
        return BlockIndexWriter(self.rows, self._store.segments.rows)

    @property
    def now_ms(self) -> int:
        """Wall time."""
        return self._store.environment.now_ms()

    def batches(self, row: LogRow, pending: list[BatchRow] | tuple[()] = ()) -> LogBatchReader:
        """Return a log's batches. `pending`: those that are not in its blocks."""
        return LogBatchReader(self.rows, self._store.environment, row, pending)

    # ---- changes

    def put_memtable(self, row: LogRow, memtable: Memtable, blocks: list[EncodedBlock] | None = None) -> None:
        """Store a memtable, after which the log's row is `row`. `blocks`: its batches; by default they go inline."""
        rows, data = self.rows, row.data_id
        self.blocks.insert(data, encode(untrimmed(memtable.rows, row)) if blocks is None else blocks)
        for epoch, start_offset, previous_epoch in memtable.epochs:
            rows.put("epochs", layout.EPOCH_KEY.pack(data, epoch), layout.pack_epoch(start_offset, previous_epoch))
        for producer_id, state in memtable.producers.items():
            self.put_producer(data, producer_id, state)
        for producer_id, aborts in memtable.aborts.items():
            for marker, first in aborts:
                put_aborted(rows, data, producer_id, marker, first)

    def put_producer(self, data: int, producer_id: int, state: ProducerState | None) -> None:
        """Store what a log knows about a producer. A state of None deletes it."""
        if change := write_producer(self.rows, data, producer_id, state):
            self.count_producer(data, layout.producer_key(data, producer_id), change)

    def count_producer(self, data: int, key: bytes, change: int) -> None:
        """Note that a row of `producers` was created (1) or deleted (-1)."""
        if self._store.producer_counts.includes(key):
            self._producer_changes[data] = self._producer_changes.get(data, 0) + change

    def put_log(self, local: int, row: LogRow, stored: LogRow | None, group: int) -> None:
        """Store a log's row in place of `stored`. It includes the journal up to the number `group`."""
        self.rows.put("partitions", layout.LOCAL.pack(local), layout.pack_log(row, group))
        first = row.state.first_offset
        if first > (stored.state.first_offset if stored is not None and stored.data_id == row.data_id else 0):
            self.put_garbage(row.data_id, first)
            self._forget_epochs(row.data_id, first)

    def _forget_epochs(self, data: int, start: int) -> None:
        """Drop the epochs that ended before the last record below the start."""
        epoch_rows = self.rows.scan("epochs", layout.LOCAL.pack(data))
        epochs = [(key, layout.unpack_epoch(layout.unseal(key, row))[0]) for key, row in epoch_rows]
        for (key, _), (_, ended_at) in pairwise(epochs):
            if ended_at < start:
                self.rows.delete("epochs", key)

    def put_garbage(self, data: int, below: int | None) -> None:
        """Record what is to be deleted of a data id. None means that nothing is left."""
        self.garbage[data] = below
        if below is None:
            self.rows.delete("garbage", layout.LOCAL.pack(data))
        else:
            self.rows.put("garbage", layout.LOCAL.pack(data), layout.U64.pack(below))

    def replace(self, row: LogRow, ranges: list[tuple[int, int]], new: list[BatchRow]) -> None:
        """Replace the stored batches of some ranges [start, end). They are in order, and their bounds those of batches.

        The new ones go inline, and so does the rest of a block that is replaced in part. That is done once for a block.
        """
        data = row.data_id
        touched: dict[BlockIndexEntry, list[int]] = {}  # with the bounds of the ranges in each
        for start, end in ranges:
            for block in list(self.batches(row).blocks(start, end)):
                if block.segment == UNREADABLE:
                    self.blocks.cut_unreadable(data, block, start, end)
                else:
                    touched.setdefault(block, []).extend((start, end))
        batches, kept = self.batches(row), list[BatchRow]()
        for block, bounds in touched.items():
            # `bounds` alternates the starts and ends of the replaced ranges. The gaps around them are kept.
            starts, ends = [row.state.first_offset, *bounds[1::2]], [*bounds[::2], block.end]
            for start, end in zip(starts, ends, strict=True):
                kept += batches.rows_of(block, start, end, checked=False)
        for block in touched:
            self.blocks.remove(data, block)
            self.blocks.note_deleted(data, block.segment, self.now_ms, None)
        self.blocks.insert(data, encode(sorted([*kept, *new])))

    def commit(self, publish: Callable[[], None] = lambda: None) -> None:
        """Commit durably, then update the store's memory. `publish` does the caller's part of that."""
        store, rows = self._store, self.rows
        self.blocks.flush()
        store.producer_counts.write(rows, self._producer_changes)
        needed = self._first_needed()
        cursor = store.journal.cursor(needed)
        rows.put("store", b"journal", cursor.pack())
        with store.snapshots.publishing(self._txn.id()):
            txn, self._txn = self._txn, None
            txn.commit()
            with fatal_on_error():
                store.apply(self.memtables, self.garbage, self.blocks.changed)
                publish()
                store.producer_counts.apply(self._producer_changes)
                store.show_producer_counts({*self.memtables, *self._producer_changes})
        with fatal_on_error():
            store.journal.release(cursor)
            store.environment.after_commit()

    def _first_needed(self) -> int:
        """Return the number of the oldest group of the journal that is needed after this commit."""
        store = self._store
        if store.memtables and not self.memtables:  # no memtable is replaced, so skip scanning them
            return store.journal.first
        staying = map(store.memtables.__getitem__, store.memtables.keys() - self.memtables.keys())
        memtables = chain(staying, filter(None, self.memtables.values()))
        return min(map(attrgetter("since"), memtables), default=store.journal.last + 1)


class fatal_on_error:  # noqa: N801  used like a function
    """A context for what follows a durable change. Its writes must not be tried again: any error ends the process."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        if isinstance(error, Exception) and not isinstance(error, CommitFailedError):
            raise CommitFailedError(f"a commit could not be completed: {error!r}") from error


def untrimmed(rows: list[BatchRow], row: LogRow) -> list[BatchRow]:
    """Return those of a memtable's rows that are not below the log's first batch."""
    first = layout.offset_key(row.data_id, row.state.first_offset)
    return rows if not rows or rows[0][0] >= first else [each for each in rows if each[0] >= first]
