"""A reader's consistent view of a log: its row, its memtable, and the matching read transaction of the state store.

The row is the log's state, and the memtable has its latest batches. The state store is the LMDB database that indexes
the older ones, in blocks. A head is a batch's metadata, and `data` is the id that prefixes a log's keys. A block is in
a segment file, or INLINE in the state store. The state store "names" a segment while its index refers to it. `local` is
a log's permanent id in this store.

A group commit to the journal first adds to the memtable, and then replaces the row. Readers take the row first.

A commit of the state store becomes visible in LMDB a moment before rows and memtables follow it. A reader that hits
this gap waits until it is over, and begins again. It never waits for the disk then, because the commit is over.
"""

import threading
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from operator import call, itemgetter
from typing import Any, NamedTuple, Protocol

from penstock.storage import layout
from penstock.storage.block_index import block_before, read_inline, read_segment_row
from penstock.storage.blocks import INLINE, UNREADABLE, BlockIndexEntry, DecodedBlock, unpack_block
from penstock.storage.errors import DamagedBlockError, DamagedStoreError, SegmentGoneError
from penstock.storage.layout import NO_TIME, OFFSET_KEY, BatchHead, BatchRow, LogRow
from penstock.storage.memtable import Memtable
from penstock.storage.producer_rows import read_producer
from penstock.storage.producers import ProducerState
from penstock.storage.rows import ChecksummedRows
from penstock.storage.transactions import is_aborted
from penstock.storage.types import BatchSummary, LogBatch, LogState

# ---- batches
#
# The batches of one log as one transaction of the state store shows them: its blocks, then its memtable.
#
# Everything that is read is checked: checksums, and that each block begins where the one before ended. Methods take a
# range [start, end), and yield the batches from the one that contains `start` on, as long as they begin before `end`.
# They raise DamagedBlockError for batches that cannot be read, DamagedStoreError for damage of the index, and
# SegmentGoneError if a file was removed since the transaction began.

type BlockParts = tuple[bytes, bytes]
"""The heads and the payloads of a block."""


class SegmentReader(Protocol):
    """What readers need of the segments (segment_files.SegmentFiles)."""

    def read(self, segment: int, length: int, number: int, *, payloads: bool) -> tuple[bytes, bytes]:
        """Return the heads of a block, and its payloads if they are wanted."""
        ...


class BatchFiles(Protocol):
    """The files beside the state store."""

    @property
    def segments(self) -> SegmentReader:
        """The segments."""
        ...


class LogBatchReader:
    """A reader of one log's batches. Valid until the transaction ends."""

    def __init__(
        self,
        rows: ChecksummedRows,
        files: BatchFiles,
        row: LogRow,
        pending: Sequence[BatchRow] = (),
        away: Callable[[Callable[[], BlockParts]], BlockParts] = call,
    ) -> None:
        """`pending` has the rows of the log's memtable. Those beyond the log end of `row` are ignored.

        Each read of a segment is made through `away`.
        """
        self._away = away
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
            with self._reading(block) as length:
                yield from self._decoded(block, length, payloads=True).batches(start, end)
        for key, row, payload in self._pending_rows(start, end):
            head, (data, base) = layout.head_of(row), OFFSET_KEY.unpack(key)
            yield layout.batch_of(data, base, head, payload), head

    def holding(self, offset: int) -> tuple[int, BatchHead]:
        """Return base offset and head of the batch that contains an offset of the log."""
        for found in self.heads(offset, offset + 1):
            return found
        raise self._missing(offset)

    def summaries(self, start: int, end: int, merged_below: int = 0) -> Iterator[BatchSummary]:
        """Yield a summary of each batch. A whole block below `merged_below` gets a single one, and is not read."""
        for block in self.blocks(start, end):
            if _is_within(block, start, min(end, merged_below)):
                yield BatchSummary(block.base, block.end - 1, block.size_bytes, block.record_count, block.max_time_ms)
            else:
                yield from map(_summary, self._heads_of(block, start, end))
        yield from map(_summary, self.heads(max(start, self.stored_end), end))

    def tombstones_since_ms(self, start: int, end: int) -> int | None:
        """Return the earliest time since which a batch waits to be removed by compaction, or None if none does."""
        times_ms: set[int] = set()
        for block in self.blocks(start, end):
            if _is_within(block, start, end):
                times_ms.add(block.tombstones_since_ms)
            else:
                times_ms.update(head.tombstones_since_ms for _, head in self._heads_of(block, start, end))
        return min(times_ms - {NO_TIME}, default=None)

    def skip_before(self, timestamp_ms: int) -> int:
        """Return an offset before which all timestamps are lower than `timestamp_ms`. Reads no segment."""
        start, end = self._row.state.first_offset, self.stored_end
        while start < end:
            block = self._block_holding((start + end) // 2)
            start, end = (block.end, end) if block.max_so_far_ms < timestamp_ms else (start, block.base)
        for block in self.blocks(start, self.stored_end):
            if block.may_reach(timestamp_ms):
                return max(start, block.base)
        return max(start, self.stored_end)

    def blocks(self, start: int, end: int) -> Iterator[BlockIndexEntry]:
        """Yield the blocks that have batches of the range."""
        end = min(end, self.stored_end)
        if start >= end:
            return
        block = self._block_holding(start)
        yield block
        while block.end < end:
            key = layout.offset_key(self._row.data_id, block.end)
            body = self._rows.get("blocks", key)
            if body is None:
                raise self._missing(block.end)
            block = unpack_block(key, body)
            yield block

    def rows_of(self, block: BlockIndexEntry, start: int, end: int, *, checked: bool = True) -> Iterator[BatchRow]:
        """Yield the rows of the block's batches in a range. Unless `checked`, their payloads may be damaged."""
        start, end = max(start, block.base), min(end, block.end)
        if start >= end:
            return
        with self._reading(block) as length:
            decoded = self._decoded(block, length, payloads=True)
            yield from decoded.rows(start, end) if checked else decoded.unchecked_rows(start, end)

    def _block_holding(self, offset: int) -> BlockIndexEntry:
        block = block_before(self._rows, self._row.data_id, offset + 1)
        if block is None or block.end <= offset:
            raise self._missing(offset)
        return block

    def _heads_of(self, block: BlockIndexEntry, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        with self._reading(block) as length:
            yield from self._decoded(block, length, payloads=False).heads(start, end)

    def _decoded(self, block: BlockIndexEntry, length: int, *, payloads: bool) -> DecodedBlock:
        data = self._row.data_id
        if block.segment == INLINE:
            return DecodedBlock(data, block, *read_inline(self._rows, data, block, payloads=payloads))
        if block.segment == UNREADABLE:
            raise layout.damaged("they could not be read when the store was converted")
        parts = self._away(partial(self._files.segments.read, block.segment, length, block.number, payloads=payloads))
        return DecodedBlock(data, block, *parts)

    @contextmanager
    def _reading(self, block: BlockIndexEntry) -> Iterator[int]:
        """Wrap the reading of a block, so that damage is blamed on its batches only. Yield its segment's length."""
        length = 0
        if block.segment != INLINE:
            segment = read_segment_row(self._rows, self._row.data_id, block.segment)
            if segment is None:
                raise layout.damaged(f"the row of segment {block.segment} is missing")
            length = segment.file_bytes
        try:
            yield length
        except SegmentGoneError as error:
            error.block = self._damaged(block, "the file is missing or cannot be opened", None)
            raise
        except DamagedStoreError as error:
            raise self._damaged(block, error.what, error.offsets) from error

    def _damaged(self, block: BlockIndexEntry, what: str, offsets: tuple[int, int] | None) -> DamagedBlockError:
        start, end = offsets or block[:2]
        return DamagedBlockError(
            self._row.key, min(max(start, self._row.state.first_offset), end), end, block.segment, what
        )

    def _pending_rows(self, start: int, end: int) -> Iterator[BatchRow]:
        start, end, pending = max(start, self.stored_end), min(end, self._end), self._pending
        if start < end:
            keys = (layout.offset_key(self._row.data_id, offset) for offset in (start, end - 1))
            first, beyond = (bisect_right(pending, key, key=itemgetter(0)) for key in keys)
            yield from map(pending.__getitem__, range(first - 1, beyond))

    def _missing(self, offset: int) -> Exception:
        return layout.damaged(f"partition {self._row.key} has no batch at offset {offset}")


def _is_within(block: BlockIndexEntry, start: int, end: int) -> bool:
    """Whether the block's sums are those of batches in the range."""
    return block.segment != UNREADABLE and start <= block.base and block.end <= end


def _summary(base_and_head: tuple[int, BatchHead]) -> BatchSummary:
    base, head = base_and_head
    return BatchSummary(base, head.last_offset, head.row_bytes, head.header.record_count, head.max_time_ms)


# ---- snapshots


class ReadableEnvironment(BatchFiles, Protocol):
    """What readers need from an environment (storage.env)."""

    db: dict[str, Any]
    is_open: bool

    def begin(self) -> Any:
        """Begin a read transaction."""
        ...

    def reading(self) -> AbstractContextManager[object]:
        """Return the context that a thread must enter for a read transaction, unless it is the one that commits."""
        ...

    def away(self, txn: Any, read: Callable[[], BlockParts]) -> BlockParts:
        """Read a segment for a transaction. Raises SnapshotRevokedError if that was ended meanwhile."""
        ...

    def report_damage(self, error: DamagedStoreError) -> None:
        """Report damage that a read has found."""
        ...


class LogSnapshot(NamedTuple):
    """A log at one moment, whatever the writer does meanwhile. Only its producers may be newer."""

    rows: ChecksummedRows
    row: LogRow
    memtable: Memtable | None
    batches: LogBatchReader

    @property
    def data_id(self) -> int:
        """The data id."""
        return self.row.data_id

    @property
    def state(self) -> LogState:
        """The state of the log."""
        return self.row.state

    def producer(self, producer_id: int) -> ProducerState | None:
        """Return what the log knows about a producer. Raises DamagedStoreError."""
        if self.memtable is not None and producer_id in self.memtable.producers:
            return self.memtable.producers[producer_id]
        return read_producer(self.rows, self.data_id, producer_id)

    def is_aborted(self, producer_id: int, base_offset: int) -> bool:
        """Whether the transaction of a transactional batch was aborted. Raises DamagedStoreError."""
        is_stored = base_offset < self.batches.stored_end
        if is_stored and (stored := is_aborted(self.rows, self.data_id, producer_id, base_offset)) is not None:
            return stored
        aborts = () if self.memtable is None else self.memtable.aborts.get(producer_id, ())
        end = self.state.log_end_offset
        # The producer's next abort marker decides: the batch is aborted if that transaction began at or before it.
        return next((first <= base_offset for marker, first in aborts if base_offset <= marker < end), False)


class LogSnapshotSource:
    """A source of snapshots of the state store, without the journal. That is all that another process sees."""

    def __init__(self, environment: ReadableEnvironment) -> None:
        self.environment = environment

    @contextmanager
    def of(self, local: int) -> Iterator[LogSnapshot | None]:
        """Provide the snapshot of a log, or None if it was deleted."""
        with self.environment.reading():
            txn, row, memtable = self._begin(local)
            rows = ChecksummedRows(txn, self.environment.db)
            try:
                pending = () if memtable is None else memtable.rows
                batches = row and LogBatchReader(rows, self.environment, row, pending, partial(self._away, rows))
                yield LogSnapshot(rows, row, memtable, batches) if row and batches else None
            finally:
                txn.abort()
                rows.txn = txn = None  # a traceback would otherwise hold its slot in LMDB's reader table

    def _begin(self, local: int) -> tuple[Any, LogRow | None, Memtable | None]:
        txn = self.environment.begin()
        try:
            body = ChecksummedRows(txn, self.environment.db).get("partitions", layout.LOCAL.pack(local))
        except BaseException:
            txn.abort()
            raise
        return txn, None if body is None else layout.unpack_log(body)[0], None

    def _away(self, rows: ChecksummedRows, read: Callable[[], BlockParts]) -> BlockParts:
        return self.environment.away(rows.txn, read)

    def check_gone(self, data: int, error: SegmentGoneError) -> None:
        """Raise DamagedStoreError if the state store still names a segment that was not found."""
        if self._is_named(data, error):
            raise damage_of(error) from None

    def _is_named(self, data: int, error: SegmentGoneError) -> bool:
        with self.environment.reading(), self.environment.begin() as txn:
            rows = ChecksummedRows(txn, self.environment.db)
            return read_segment_row(rows, data, error.segment) is not None


class LiveLogSnapshotSource(LogSnapshotSource):
    """A source of snapshots with all that is durable. Only the thread that commits changes `rows` and `memtables`."""

    def __init__(self, environment: ReadableEnvironment) -> None:
        super().__init__(environment)
        self.rows: dict[int, LogRow] = {}
        """The logs' rows by local id."""
        self.memtables: dict[int, Memtable] = {}
        """The memtables by data id. A log that has nothing in the journal has none."""
        self._published = threading.Condition()
        self._publications = 0  # the number of commits that `rows` and `memtables` have followed
        self._unpublished = 0  # number of the commit of the state store that is under way

    @contextmanager
    def publishing(self, commit: int) -> Iterator[None]:
        """Enclose a commit of the state store, and the changes of `rows` and `memtables` that belong to it."""
        self._unpublished = commit
        try:
            yield
        finally:
            with self._published:
                self._publications += 1
                self._unpublished = 0
                self._published.notify_all()

    def _begin(self, local: int) -> tuple[Any, LogRow | None, Memtable | None]:
        while True:
            publications = self._publications
            row = self.rows.get(local)
            memtable = None if row is None else self.memtables.get(row.data_id)
            txn = self.environment.begin()
            unpublished = self._unpublished
            # Row and transaction match if the transaction does not show the commit under way, and none ended meanwhile.
            if (not unpublished or txn.id() < unpublished) and publications == self._publications:
                return txn, row, memtable
            txn.abort()
            with self._published:
                while publications == self._publications:
                    self._published.wait()


def damage_of(error: SegmentGoneError) -> DamagedStoreError:
    """Return the error for something that is gone although the state store names it."""
    return error.block or missing_segment(error.segment)


def missing_segment(segment: int) -> DamagedStoreError:
    """Return the error for a file that the state store names and that is not there."""
    return layout.damaged(f"the file of segment {segment} is missing")
