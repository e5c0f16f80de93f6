"""A store in memory, behind the seam of penstock.storage: the same answers and errors, no lmdb, no files.

All that a disk holds is immutable values (`Image`, `Row`), replaced as a whole by each commit: so a commit is atomic,
and a copy or an earlier state costs nothing. Long lists are shared: a row owns its lists' entries up to `stop`, and
only the row that owns all of them may append in place. `test_contract.py` holds it to what the real store does.

Left out: damage, the file's room (a world says when it is full), deleting in the background (dropped data is gone at
once).
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from types import SimpleNamespace
from typing import Any, NamedTuple

from penstock.storage import (
    BatchSummary,
    DamagedStoreError,
    EpochStart,
    Log,
    LogBatch,
    LogState,
    OpenTransaction,
    PartitionKey,
    ReplicaSeed,
    SeedPortion,
    StageSeed,
    StorageError,
    Store,
    StoreIdentity,
    TransactionEnd,
)
from penstock.storage.compaction import LogChunk, StoredBatchRow
from penstock.storage.disk_space import DiskSpaceGuard, DiskSpaceState, DiskSpaceStats
from penstock.storage.layout import BATCH_ROW_BYTES, NO_MAXIMUM, NO_TIME, pack_marker_undo
from penstock.storage.producers import ProducerState
from penstock.storage.refusals import check_read, dropped
from penstock.storage.reserve import ReserveBudget
from penstock.storage.search import hidden_ranges, records_of
from penstock.storage.transactions import ended_by, is_last_marker
from penstock.storage.types import ReserveUse

Undo = tuple[int, ProducerState | None, int]
"""Producer id, what its batch replaced, and of a marker where its transaction began."""


class Row(NamedTuple):
    """One log as of a commit. Never changed; see the module for who may append to the lists."""

    key: PartitionKey
    local: int
    data_id: int  # changes when the log is reset
    state: LogState
    batches: list[LogBatch]
    undo: list[Undo | None]  # of each batch; None: it is of no producer
    first: int  # place of the first batch that is kept
    stop: int  # place after the last batch
    epochs: tuple[EpochStart, ...]
    producers: Mapping[int, ProducerState]
    forgotten: int  # offset; undo of batches below it is not kept
    rewritten_end: int = 0  # see penstock.storage.layout.LogRow
    cuts: int = 0
    marks: Mapping[int, int] = {}  # by base offset: since when a batch's tombstones are the last of their keys
    open: Mapping[int, OpenTransaction] = {}  # by producer id
    aborted: Mapping[tuple[int, int], int] = {}  # by producer id and offset of the marker: the first offset

    def place(self, offset: int) -> int:
        """Place of the first batch that begins at or after an offset."""
        return bisect_left(self.batches, (offset,), self.first, self.stop)

    def undone(self, producers: Mapping[int, ProducerState], stop: int) -> dict[int, ProducerState]:
        """What these producers of the log are without the batches from place `stop` on (rule 13)."""
        known = dict(producers)
        for place in range(self.stop - 1, stop - 1, -1):
            undone = self.undo[place]
            if undone is None or self.batches[place].base_offset < self.forgotten:
                continue
            producer_id, state, _ = undone
            if producer_id in known or self.batches[place].header.control:
                known.pop(producer_id, None)
                if state is not None:
                    known[producer_id] = state
        return known

    def is_aborted(self, producer_id: int, base_offset: int) -> bool:
        """Whether a transactional batch is part of an aborted transaction."""
        ends = [place for place in self.aborted if place[0] == producer_id and place[1] >= base_offset]
        return bool(ends) and self.aborted[min(ends)] <= base_offset

    def has_records(self, batch: LogBatch, *, committed: bool) -> bool:
        """Whether a search may find one in it."""
        header = batch.header
        aborted = committed and header.transactional and self.is_aborted(header.producer_id, batch.base_offset)
        return header.record_count > 0 and not header.control and not aborted


class Image(NamedTuple):
    """All that a disk holds as of a commit."""

    identity: StoreIdentity
    rows: Mapping[int, Row]  # by local id
    next_id: int = 1
    starts: tuple[bytes, ...] = ()


class MemoryLog(Log):
    """A partition's log. It is a Log, because writes and outcomes name those."""

    __slots__ = ("_store", "row")

    def __init__(self, store: MemoryStore, row: Row) -> None:
        self._store = store
        self.key = row.key
        self.local = row.local
        self.state = row.state
        self.reserve_use, self.leader_mark, self.index_bytes = ReserveUse.NONE, 0, 0
        self.row: Row | None = row  # None: dropped, or the store is closed

    @property
    def producer_count(self) -> int:  # type: ignore[override]
        """See Log."""
        return 0 if self.row is None else len(self.row.producers)

    def put(self, row: Row) -> None:
        """A commit made this of the log."""
        self.row = row
        self.state = row.state

    def _present(self) -> Row:
        if self._store.closed:
            raise StorageError(f"cannot read partition {self.key}: the store is closed")
        if self.row is None:
            raise dropped(self.key)
        return self.row

    def read(self, start: int, end: int, max_bytes: int) -> list[LogBatch]:
        """See Log."""
        self._store.before_read(self.key, start)
        row = self._present()
        state = row.state
        check_read(start, state)
        found: list[LogBatch] = []
        end = min(end, state.log_end_offset)
        if start >= end:
            return found
        bytes_left, batches = max_bytes, row.batches
        for place in range(row.place(start + 1) - 1, row.stop):
            batch = batches[place]
            if batch.base_offset >= end:
                break
            bytes_left -= len(batch.payload)
            if found and bytes_left < 0:
                break
            found.append(batch)
        return found

    def look[T](self, read: Callable[[Any], T]) -> T:
        """See Log. The snapshot serves a leader's check of its log. It has no heads, since nothing here is repaired."""
        row, head = self._present(), SimpleNamespace(undo=None, tombstones_since_ms=None)

        def whole(start: int, end: int) -> Iterator[tuple[LogBatch, Any]]:
            self._store.before_read(self.key, start)
            batches = row.batches[row.first : row.stop]
            return ((batch, head) for batch in batches if start <= batch.last_offset and batch.base_offset < end)

        return read(SimpleNamespace(state=row.state, row=row, batches=SimpleNamespace(whole=whole)))

    def read_decided(self, start: int, end: int, max_bytes: int) -> tuple[list[LogBatch], frozenset[int]]:
        """See Log."""
        found = self.read(start, end, max_bytes)
        places = [(batch.header.producer_id, batch.base_offset) for batch in found if batch.header.transactional]
        return found, self.aborted(places)

    def epochs(self) -> list[EpochStart]:
        """See Log."""
        return list(self._present().epochs)

    def producer(self, producer_id: int) -> ProducerState | None:
        """See Log."""
        return self._present().producers.get(producer_id)

    def transaction_end(self, producer_id: int) -> TransactionEnd | None:
        """See Log."""
        row = self._present()
        state = row.producers.get(producer_id)
        if state is None or state.batches:
            return None
        for place in range(row.stop - 1, row.first - 1, -1):
            header, undone = row.batches[place].header, row.undo[place]
            if is_last_marker(header, producer_id, state):
                return None if undone is None else ended_by(header, undone[1])
        return None

    def open_transactions(self) -> list[OpenTransaction]:
        """See Log."""
        return list(self._present().open.values())

    def aborted(self, places: Iterable[tuple[int, int]]) -> frozenset[int]:
        """See Log."""
        row = self._present()
        return frozenset(base for producer_id, base in places if row.is_aborted(producer_id, base))

    def search(
        self, start: int, end: int, *, timestamp_ms: int = NO_MAXIMUM, committed: bool = False
    ) -> Iterator[tuple[int, int] | None]:
        """See Log."""
        yield next(
            (each for each in self._records(start, end, timestamp_ms, committed) if each[1] >= timestamp_ms), None
        )

    def latest_time(self, end: int, *, committed: bool = False) -> Iterator[int]:
        """See Log."""
        yield max([-1, *(timestamp for _, timestamp in self._records(0, end, 0, committed))])

    def hidden(self, start: int, end: int, limit: int) -> tuple[list[range], int]:
        """See Log."""
        row = self._present()
        batches = row.batches[max(row.first, row.place(start + 1) - 1) : row.place(end)][:limit]
        offsets = ((range(one.base_offset, one.last_offset + 1), one.header) for one in batches)
        return hidden_ranges(start, offsets, row.is_aborted)

    def _records(self, start: int, end: int, timestamp_ms: int, committed: bool) -> Iterator[tuple[int, int]]:
        """Yield offsets and timestamps from the batches that are late enough."""
        if start >= end:
            return
        row = self._present()
        start = max(start, row.state.log_start_offset)
        for batch in row.batches[max(row.first, row.place(start + 1) - 1) : row.place(end)]:
            if batch.max_time_ms >= timestamp_ms and row.has_records(batch, committed=committed):
                yield from (each for each in records_of(row.key, batch) if start <= each[0] < end)

    def summaries(self, start: int, end: int, limit: int) -> list[BatchSummary]:
        """See Log."""
        row = self._present()
        return list(islice(_summaries(row, max(start, row.state.first_offset), end), limit))

    def look_at_oldest[T](
        self, end: int, look: Callable[[int, Iterator[BatchSummary]], T], *, merged: bool = False
    ) -> T:
        """See Log."""
        row = self._present()
        batches = row.batches[row.first : row.stop]
        size_bytes = sum(BATCH_ROW_BYTES + len(batch.payload) for batch in batches if batch.last_offset < end)
        return look(size_bytes, _summaries(row, row.state.first_offset, end))

    def tombstones_since_ms(self) -> int | None:
        """See Log."""
        row = self._present()
        end = min(row.state.cleaned_offset, row.state.log_end_offset)
        marks = [
            row.marks.get(batch.base_offset, NO_TIME)
            for batch in row.batches[row.first : row.stop]
            if batch.base_offset < end
        ]
        return min((since_ms for since_ms in marks if since_ms != NO_TIME), default=None)

    def stored_rows(self, start: int, end: int, max_bytes: int) -> LogChunk:
        """See Log."""
        row = self._present()
        found: list[StoredBatchRow] = []
        start, end = max(start, row.state.first_offset), min(end, row.state.log_end_offset)
        places = range(row.place(start + 1) - 1, row.stop) if start < end else ()
        producers = row.undone(row.producers, row.place(row.state.high_watermark))
        for place in places:
            batch = row.batches[place]
            if batch.base_offset >= end or (found and max_bytes <= 0):
                break
            known = producers.get(batch.header.producer_id)
            remembered = known is not None and any(other.base_offset == batch.base_offset for other in known.batches)
            header = batch.header
            aborted = header.transactional and not header.control
            aborted = aborted and row.is_aborted(header.producer_id, batch.base_offset)
            undone = row.undo[place]
            undo = pack_marker_undo(*undone[1:]) if header.control and undone is not None else b""
            found.append(StoredBatchRow(batch, 0, row.marks.get(batch.base_offset, NO_TIME), remembered, aborted, undo))
            max_bytes -= len(batch.payload)
        return LogChunk((row.data_id, row.cuts), row.state, found)

    def stable_offset(self) -> int:
        """See Log."""
        row = self._present()
        above = range(row.place(row.state.high_watermark), row.stop)
        ended = [undone[2] for place in above if (undone := row.undo[place]) and row.batches[place].header.control]
        return min([row.state.high_watermark, *ended, *(found.first_offset for found in row.open.values())])

    def dirty_bytes(self) -> int:
        """See Log."""
        row = self._present()
        state = row.state
        start = max(state.cleaned_offset, state.first_offset)
        if start >= state.log_end_offset:
            return 0
        dirty = row.batches[row.place(start + 1) - 1 : row.stop]
        return sum(BATCH_ROW_BYTES + len(batch.payload) for batch in dirty)

    def seed_portion(self, first_id: int, limit: int | None) -> SeedPortion:
        """See Log."""
        row = self._present()
        start = row.state.first_offset
        ids = sorted(producer_id for producer_id in row.producers if producer_id >= first_id)
        producers = []
        for producer_id in ids[:limit]:
            state = row.producers[producer_id]
            before = tuple(batch for batch in state.batches if batch.last_offset < start)
            if before or not state.batches or producer_id in row.open:
                producers.append((producer_id, state._replace(batches=before)))
        epochs = tuple(epoch for epoch in row.epochs if epoch.start_offset < start)
        next_id = ids[limit] if limit is not None and len(ids) > limit else None
        return SeedPortion(ReplicaSeed(start, epochs, tuple(producers), row.state.tombstones_below), next_id)


def _summaries(row: Row, start: int, end: int) -> Iterator[BatchSummary]:
    """Of the batches from the one that contains `start` on, while they begin before `end`."""
    end = min(end, row.state.log_end_offset)
    for batch in row.batches[row.place(start + 1) - 1 : row.stop] if start < end else ():
        if batch.base_offset >= end:
            break
        size = BATCH_ROW_BYTES + len(batch.payload)
        yield BatchSummary(batch.base_offset, batch.last_offset, size, batch.header.record_count, batch.max_time_ms)


class MemoryRoom(DiskSpaceGuard):
    """Full when a world says so, never nearly."""

    free_bytes = 0
    """What it reports as its capacity, and as the free space of its disk."""

    def __init__(self, is_full: Callable[[], bool]) -> None:
        self._is_full = is_full
        self.is_reserve_left: Callable[[], bool] = lambda: False

    @property
    def has_reserve(self) -> bool:  # type: ignore[override]
        """See DiskSpaceGuard."""
        return self._is_full() and self.is_reserve_left()

    def has_room_for(self, size_bytes: int) -> bool:
        """See DiskSpaceGuard."""
        return not self._is_full()

    def reserve_budget(self) -> ReserveBudget:
        """It has no end until the world says so."""
        return ReserveBudget(1 << 30 if self.has_reserve else 0, 1 << 20)

    @property
    def state(self) -> DiskSpaceState:  # type: ignore[override]
        """See DiskSpaceGuard."""
        return DiskSpaceState.FULL if self._is_full() else DiskSpaceState.OK

    @property
    def stats(self) -> DiskSpaceStats:
        """Nothing here takes room."""
        return DiskSpaceStats(0, self.free_bytes, 0, self.free_bytes)


class MemoryStore(Store):
    """An open store: handles of the logs, over the image that the last commit left. Inherits as MemoryLog does."""

    def __init__(self, image: Image, durability: str, is_full: Callable[[], bool] = lambda: False) -> None:
        self.image = image
        self.room = MemoryRoom(is_full)
        self.identity = image.identity
        self.closed = False
        self.expiring_ms = None
        self.before_read: Callable[[PartitionKey, int], None] = lambda _key, _offset: None
        self.portions: Mapping[int, tuple[StageSeed, ...]] = {}  # of seeds, by local id; not on the disk
        self._durability = durability
        self._handles = {row.key: MemoryLog(self, row) for row in image.rows.values()}

    @property
    def durability(self) -> str:
        """See Store."""
        return self._durability

    def close(self) -> None:
        """No log may be used afterwards; reads and commits fail."""
        self.closed = True

    def on_damage(self, callback: Callable[[DamagedStoreError], None]) -> None:
        """Nothing here is ever damaged."""

    def start_ids(self) -> tuple[bytes, ...]:
        """See Store."""
        return self.image.starts

    def log(self, key: PartitionKey) -> MemoryLog | None:
        """See Store."""
        return self._handles.get(key)

    def logs(self) -> list[Log]:
        """See Store."""
        return list(self._handles.values())

    def created(self, log: MemoryLog) -> None:
        """A log was created."""
        self._handles[log.key] = log

    def dropped(self, log: MemoryLog) -> None:
        """A log was dropped."""
        log.row = None
        if self._handles.get(log.key) is log:
            del self._handles[log.key]
