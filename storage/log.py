"""Reads one partition's log, from any thread. Each call, or step of a search, is one short LMDB read transaction.

A batch's head is its metadata, a block is a run of batches that are stored together, and a cut is a truncation. A
snapshot is a consistent view of the log: its row (its stored state), its blocks, and its memtable (the changes that are
only in the write-ahead journal). A seed is what a new replica needs of the epochs and producers before the log's start.

Everything that is read is checked: row checksums, and that each batch begins where the one before ended. If something
is wrong, the caller gets a DamagedStoreError, never wrong data. If it is only a batch or a block, that is a
DamagedBlockError.

The numbered rules are those of docs/internals/replication-rules.md.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import wraps
from itertools import dropwhile, islice, pairwise

import lmdb

from penstock.protocol.batch import NO_PRODUCER, NO_TIMESTAMP
from penstock.storage.compaction import LogChunk, StoredBatchRow
from penstock.storage.errors import DamagedStoreError, SegmentGoneError, SnapshotRevokedError, StorageError
from penstock.storage.layout import EPOCH_KEY, LOCAL, NO_MAXIMUM, damaged, unpack_epoch, unpack_marker_undo, unseal
from penstock.storage.producer_counts import PRODUCER_BYTES
from penstock.storage.producer_rows import scan_producers, state_before
from penstock.storage.producers import ProducerState
from penstock.storage.refusals import check_read, dropped
from penstock.storage.rows import unreadable
from penstock.storage.search import SearchStep, hidden_ranges
from penstock.storage.snapshots import LogSnapshot, LogSnapshotSource
from penstock.storage.transactions import ended_by, is_last_marker
from penstock.storage.types import (
    LOWEST_PRODUCER_ID,
    NO_EPOCH,
    BatchSummary,
    EpochStart,
    LogBatch,
    LogState,
    OpenTransaction,
    PartitionKey,
    ReplicaSeed,
    ReserveUse,
    SeedPortion,
    TransactionEnd,
)

SEARCHED_FOR_MARKERS = 1_000
"""The number of batches that are searched for a marker, starting at its timestamp."""


def _repeated[**P, T](read: Callable[P, T]) -> Callable[P, T]:
    """Repeat a read, with a new snapshot, if a segment that it needs was removed meanwhile, or its snapshot revoked."""

    @wraps(read)
    def repeated(*args: P.args, **kwargs: P.kwargs) -> T:
        while True:
            try:
                return read(*args, **kwargs)
            except SegmentGoneError, SnapshotRevokedError:
                continue

    return repeated


class Log:
    """The log of a partition. `state` is the durable state, and is replaced as a whole after each commit."""

    __slots__ = (
        "_snapshots",
        "index_bytes",
        "is_cached",
        "key",
        "leader_mark",
        "local",
        "producer_count",
        "reserve_use",
        "state",
    )

    def __init__(self, snapshots: LogSnapshotSource, key: PartitionKey, local: int, state: LogState) -> None:
        self._snapshots = snapshots
        self.key = key
        self.local = local  # the log's id within this store
        self.state = state
        self.producer_count = 0
        """How many producers and request ids it remembers. It is updated after each commit."""
        self.index_bytes = 0
        """The size of the index of its keys. The index sets it."""
        self.is_cached = True
        """Whether new blocks stay in the page cache. Any thread may set it. A follower without readers clears it."""
        self.reserve_use = ReserveUse.NONE
        """Any thread may set it. It is not stored."""
        self.leader_mark = 0
        """The offset that a follower must reach to be in sync, as last heard of. It is set like `reserve_use`."""

    @property
    def producer_bytes(self) -> int:
        """The space of the producers and request ids that it remembers. They outlast their batches."""
        return PRODUCER_BYTES * self.producer_count

    @property
    def stored_bytes(self) -> int:
        """The space of its batches, producers and index of keys, as the quota `stored_bytes` counts it."""
        return self.state.size_bytes + self.producer_bytes + self.index_bytes

    @_repeated
    def read(self, start: int, end: int, max_bytes: int) -> list[LogBatch]:
        """Return batches, from the one that contains `start` on, as long as they begin before `end`.

        Returns at least one batch if there is one below `end`, and stops after `max_bytes` of payload. The first batch
        may contain records below the log start, because a new replica must begin with a whole batch. Raises
        OffsetBelowStartError below the first batch, OffsetAboveEndError, DamagedStoreError.
        """
        with self._snapshot() as snapshot:
            return self._read(snapshot, start, end, max_bytes)

    @_repeated
    def read_decided(self, start: int, end: int, max_bytes: int) -> tuple[list[LogBatch], frozenset[int]]:
        """Like `read`. Also return the base offsets of the batches that are part of aborted transactions.

        Both come from one snapshot: when compaction has removed an aborted batch, the log no longer knows of the abort.
        """
        with self._snapshot() as snapshot:
            batches = self._read(snapshot, start, end, max_bytes)
            batch_keys = [
                (batch.header.producer_id, batch.base_offset) for batch in batches if batch.header.transactional
            ]
            return batches, _aborted(snapshot, batch_keys)

    def _read(self, snapshot: LogSnapshot, start: int, end: int, max_bytes: int) -> list[LogBatch]:
        batches: list[LogBatch] = []
        bytes_left = max_bytes
        check_read(start, snapshot.state)
        for batch, _ in snapshot.batches.whole(start, end):
            bytes_left -= len(batch.payload)
            if batches and bytes_left < 0:
                break
            batches.append(batch)
            if bytes_left <= 0:
                break
        return batches

    @_repeated
    def look[T](self, read: Callable[[LogSnapshot], T]) -> T:
        """Call `read` with a snapshot, perhaps more than once, and return its result. Raises DamagedStoreError."""
        with self._snapshot() as snapshot:
            return read(snapshot)

    @_repeated
    def summaries(self, start: int, end: int, limit: int) -> list[BatchSummary]:
        """Like `read`, for up to `limit` batches, but without reading payloads.

        If `start` is below the log's first batch, it begins with that one. Raises DamagedStoreError.
        """
        with self._snapshot() as snapshot:
            return list(islice(snapshot.batches.summaries(max(start, snapshot.state.first_offset), end), limit))

    @_repeated
    def look_at_oldest[T](
        self, end: int, look: Callable[[int, Iterator[BatchSummary]], T], *, merged: bool = False
    ) -> T:
        """Call `look` with the total size of the batches below `end` and their summaries, oldest first, for retention.

        Both come from one snapshot: retention must not count as left what a trim or a compaction has just removed.
        A batch that ends above `end` is among them, but not in the size. Only as many are read as `look` takes, and it
        may be called more than once. Raises DamagedStoreError.

        With `merged`, a summary may stand for a whole block, which is not read. Only from the block at which `look`
        stops does it get single batches.
        """
        with self._snapshot() as snapshot:
            first = snapshot.state.first_offset
            size_bytes = snapshot.state.size_bytes - self._size_from(snapshot, max(first, end))
            stopped_at = first
            if merged:

                def noted(summary: BatchSummary) -> BatchSummary:
                    nonlocal stopped_at
                    stopped_at = summary.base_offset
                    return summary

                # A first pass over whole blocks only finds the block at which `look` stops.
                look(size_bytes, map(noted, snapshot.batches.summaries(first, end, merged_below=end)))
            return look(size_bytes, snapshot.batches.summaries(first, end, merged_below=stopped_at))

    @_repeated
    def tombstones_since_ms(self) -> int | None:
        """Return since when tombstones or markers wait to be removed by compaction, or None if there are none.

        Raises DamagedStoreError.
        """
        with self._snapshot() as snapshot:
            return snapshot.batches.tombstones_since_ms(snapshot.state.first_offset, snapshot.state.cleaned_offset)

    @_repeated
    def stored_rows(self, start: int, end: int, max_bytes: int) -> LogChunk:
        """Return a portion of the log for compaction. See CompactionSource. Raises DamagedStoreError."""
        batch_rows: list[StoredBatchRow] = []
        bytes_left = max_bytes
        with self._snapshot() as snapshot:
            row = snapshot.row
            start = max(start, row.state.first_offset)
            committed = self._committed_producers(snapshot)
            for batch, head in snapshot.batches.whole(start, end):
                remembered = self._is_remembered(snapshot, batch, committed)
                aborted = batch.header.transactional and self._is_aborted(snapshot, batch)
                undo = head.undo if head.header.control else b""
                batch_rows.append(
                    StoredBatchRow(batch, head.position, head.tombstones_since_ms, remembered, aborted, undo)
                )
                bytes_left -= len(batch.payload)
                if bytes_left <= 0:
                    break
            return LogChunk((row.data_id, row.cuts), row.state, batch_rows)

    @_repeated
    def stable_offset(self) -> int:
        """Return the offset below which every transaction has ended. See CompactionSource.

        Reads the heads above the stored high watermark, which lags by some seconds.
        """
        with self._snapshot() as snapshot:
            state = snapshot.state
            stable = min(
                [state.high_watermark, *(transaction.first_offset for transaction in snapshot.row.open.values())]
            )
            for _, head in snapshot.batches.heads(state.high_watermark, state.log_end_offset):
                if head.header.control:
                    # An uncommitted marker: its transaction's start.
                    stable = min(stable, unpack_marker_undo(head.undo)[1])
            return stable

    @_repeated
    def dirty_bytes(self) -> int:
        """Return the size of the batches from the cleaned offset on. Raises DamagedStoreError."""
        with self._snapshot() as snapshot:
            return self._size_from(snapshot, max(snapshot.state.cleaned_offset, snapshot.state.first_offset))

    @_repeated
    def bytes_before(self, timestamp_ms: int) -> int:
        """Return about the size of the first batches whose records are all older. Raises DamagedStoreError."""
        with self._snapshot() as snapshot:
            return snapshot.state.size_bytes - self._size_from(snapshot, snapshot.batches.skip_before(timestamp_ms))

    def epochs(self) -> list[EpochStart]:
        """Return all epochs of which the log has records, and the epoch of the last record before its start, in
        order."""
        with self._snapshot() as snapshot:
            return self._epochs(snapshot)

    def producer(self, producer_id: int) -> ProducerState | None:
        """Return what the log knows about an idempotent producer."""
        with self._snapshot() as snapshot:
            return snapshot.producer(producer_id)

    def producers(self, first_id: int, limit: int) -> tuple[list[tuple[int, ProducerState]], int | None]:
        """Return up to `limit` producers from an id on, by rising id, and the id with which the rest begins."""
        with self._snapshot() as snapshot:
            return _producers(snapshot, first_id, limit)

    @_repeated
    def transaction_end(self, producer_id: int) -> TransactionEnd | None:
        """Return how a producer's last transaction ended, or None if it is open or that cannot be found out quickly.

        The producer's state has the time of its last marker, by which the marker is found. The marker's undo data has
        the producer's state before it.
        """
        with self._snapshot() as snapshot:
            state = snapshot.producer(producer_id)
            if state is None or state.batches:  # a marker empties `batches`, so the producer has written since
                return None
            since_ms = state.timestamp_ms
            heads = snapshot.batches.heads(snapshot.batches.skip_before(since_ms), snapshot.state.log_end_offset)
            for _, head in islice(dropwhile(lambda each: each[1].max_time_ms < since_ms, heads), SEARCHED_FOR_MARKERS):
                if is_last_marker(head.header, producer_id, state):
                    return ended_by(head.header, unpack_marker_undo(head.undo)[0]) if head.undo else None
        return None

    def open_transactions(self) -> list[OpenTransaction]:
        """Return the transactions that have batches in the log, but no marker."""
        with self._snapshot() as snapshot:
            return list(snapshot.row.open.values())

    def aborted(self, batch_keys: Iterable[tuple[int, int]]) -> frozenset[int]:
        """Return which transactional batches are part of an aborted transaction, by base offset.

        `batch_keys`: producer id and base offset of each batch.
        """
        with self._snapshot() as snapshot:
            return _aborted(snapshot, batch_keys)

    def search(
        self, start: int, end: int, *, timestamp_ms: int = NO_MAXIMUM, committed: bool = False
    ) -> Iterator[tuple[int, int] | None]:
        """Look for the first record of [start, end) at or after a time. Each step is short, and has its own snapshot.

        Yields None for each step that finds nothing, and at last offset and timestamp of the record, if there is one.
        Skips markers, and with `committed` the records of aborted transactions.
        """
        found = None
        while found is None and start < end:
            found, start = self.look(SearchStep(start, end, timestamp_ms, committed).first)
            yield found

    def find_timestamp(self, timestamp_ms: int, end: int, *, committed: bool = False) -> tuple[int, int] | None:
        """Return what `search` finds for a time, or None if there is no such record."""
        return next(filter(None, self.search(0, end, timestamp_ms=timestamp_ms, committed=committed)), None)

    def find_offset(self, offset: int, end: int, *, committed: bool = False) -> tuple[int, int] | None:
        """Like `find_timestamp`, for the first record at or after an offset."""
        return next(filter(None, self.search(offset, end, committed=committed)), None)

    def latest_time(self, end: int, *, committed: bool = False) -> Iterator[int]:
        """Look for the latest timestamp below `end`, in steps as `search` does. Each yields the latest so far, or -1.

        It trusts the headers of batches. The latest record is usually near the end, so it goes back from there in
        ranges that double.
        """
        latest, width = NO_TIMESTAMP, 1
        while end > (log_start := self.state.log_start_offset):
            start = lowest = max(log_start, end - width)
            while start < end:
                step_latest, start = self.look(SearchStep(start, end, latest + 1, committed).latest)
                yield (latest := max(latest, step_latest))
            end, width = lowest, 2 * width

    @_repeated
    def hidden(self, start: int, end: int, limit: int) -> tuple[list[range], int]:
        """Return the offsets of markers and aborted records in the first `limit` batches of [start, end).

        Also return the offset after those batches. Reads no payloads. Raises DamagedStoreError.
        """
        with self._snapshot() as snapshot:
            heads = islice(snapshot.batches.heads(max(start, snapshot.state.first_offset), end), limit)
            batches = ((range(base, head.last_offset + 1), head.header) for base, head in heads)
            return hidden_ranges(start, batches, snapshot.is_aborted)

    def replica_seed(self) -> ReplicaSeed:
        """Return what a replica that starts with this log's first batch must know about earlier records (rule 14)."""
        return self.seed_portion(LOWEST_PRODUCER_ID, None).seed

    def seed_portion(self, first_id: int, limit: int | None) -> SeedPortion:
        """Like `replica_seed`, but look only at `limit` producers from an id on, or at all if `limit` is None.

        Portions that are read at different times make one seed if they have the same start and the log was not cut
        between them: a replica learns all that a producer does meanwhile from the batches that follow the start.
        """
        producers = []
        with self._snapshot() as snapshot:
            start, end = snapshot.state.first_offset, snapshot.state.log_end_offset
            epochs = tuple(epoch for epoch in self._epochs(snapshot) if epoch.start_offset < start)
            states, next_id = _producers(snapshot, first_id, limit)
            for producer_id, state in states:
                before = tuple(batch for batch in state.batches if batch.last_offset < start)
                # A producer that is or may be transactional is sent even without earlier batches, since its epoch
                # fences older ones. A state that is newer than the row may have a transaction that the row lacks.
                is_fence = not state.batches or producer_id in snapshot.row.open or state.batches[-1].last_offset >= end
                if before or is_fence:
                    producers.append((producer_id, ProducerState(state.producer_epoch, before, state.timestamp_ms)))
            tombstones_below = snapshot.state.tombstones_below
        return SeedPortion(ReplicaSeed(start, epochs, tuple(producers), tombstones_below), next_id)

    # ---- inside a read transaction

    @contextmanager
    def _snapshot(self) -> Iterator[LogSnapshot]:
        environment = self._snapshots.environment
        try:
            try:
                yield from self._snapshot_once()
            except lmdb.ReadersFullError as error:
                raise StorageError(f"too many simultaneous reads of the store: {error}") from error
            except lmdb.Error as error:
                if not environment.is_open or isinstance(error, lmdb.MapResizedError):
                    why = "has grown" if environment.is_open else "is closed"
                    raise StorageError(f"cannot read partition {self.key}: the store {why}") from error
                raise unreadable(f"reading partition {self.key}", error) from error
        except DamagedStoreError as error:
            environment.report_damage(error)
            raise

    def _snapshot_once(self) -> Iterator[LogSnapshot]:
        data = 0
        try:
            with self._snapshots.of(self.local) as snapshot:
                if snapshot is None:
                    raise dropped(self.key)
                data = snapshot.data_id
                yield snapshot
        except SegmentGoneError as error:
            self._snapshots.check_gone(data, error)
            raise

    def _epochs(self, snapshot: LogSnapshot) -> list[EpochStart]:
        """Return the epochs, without those that ended before the last record below the first batch.

        Each row names the epoch before it, and the log's row the last one, so that a gap is noticed.
        """
        state, memtable = snapshot.state, snapshot.memtable
        stored = snapshot.rows.scan("epochs", LOCAL.pack(snapshot.data_id))
        chain = [(EPOCH_KEY.unpack(key)[1], *unpack_epoch(unseal(key, row))) for key, row in stored]
        chain += [epoch for epoch in (memtable.epochs if memtable else ()) if epoch[1] < state.log_end_offset]
        epochs: list[EpochStart] = []
        last = NO_EPOCH
        for epoch, start_offset, previous_epoch in chain:
            if previous_epoch != last and (epochs or start_offset >= state.first_offset):
                raise damaged(f"partition {self.key}: the epoch before offset {start_offset} is missing")
            last = epoch
            epochs.append(EpochStart(epoch, start_offset))
        if last != state.last_epoch:
            raise damaged(f"partition {self.key}: its last epoch is {last}, but its row says {state.last_epoch}")
        return [epoch for epoch, later in pairwise(epochs) if later.start_offset >= state.first_offset] + epochs[-1:]

    def _size_from(self, snapshot: LogSnapshot, start: int) -> int:
        """Return the size of the batches from the one that contains `start` on."""
        row = snapshot.row
        exact = max(start, row.rewritten_end)  # from here on, sizes follow from the batches' byte positions
        size = sum(each.size_bytes for each in snapshot.batches.summaries(start, exact, merged_below=exact))
        for _, head in snapshot.batches.heads(exact, exact + 1):
            size += row.end_position - head.position
        return size

    def _committed_producers(self, snapshot: LogSnapshot) -> dict[int, ProducerState | None]:
        """Return the state at the high watermark of producers with later batches. A truncation would restore it."""
        high_watermark, states = snapshot.state.high_watermark, dict[int, ProducerState | None]()
        for base, head in reversed(list(snapshot.batches.heads(high_watermark, snapshot.state.log_end_offset))):
            producer_id = head.header.producer_id
            if producer_id == NO_PRODUCER or base < high_watermark:
                continue
            if producer_id not in states:
                states[producer_id] = snapshot.producer(producer_id)
            states[producer_id] = state_before(snapshot.row, states[producer_id], base, head)
        return states

    def _is_remembered(
        self, snapshot: LogSnapshot, batch: LogBatch, committed: Mapping[int, ProducerState | None]
    ) -> bool:
        """Whether the batch is in its producer's state, as that would be after a truncation to the high watermark."""
        producer_id = batch.header.producer_id
        if producer_id == NO_PRODUCER:
            return False
        state = committed[producer_id] if producer_id in committed else snapshot.producer(producer_id)
        return state is not None and any(known.base_offset == batch.base_offset for known in state.batches)

    def _is_aborted(self, snapshot: LogSnapshot, batch: LogBatch) -> bool:
        """Whether the batch is part of an aborted transaction."""
        return not batch.header.control and snapshot.is_aborted(batch.header.producer_id, batch.base_offset)


def _aborted(snapshot: LogSnapshot, batch_keys: Iterable[tuple[int, int]]) -> frozenset[int]:
    return frozenset(
        base_offset for producer_id, base_offset in batch_keys if snapshot.is_aborted(producer_id, base_offset)
    )


def _producers(
    snapshot: LogSnapshot, first_id: int, limit: int | None
) -> tuple[list[tuple[int, ProducerState]], int | None]:
    """Return up to `limit` producers of a log from an id on, by rising id, and the id with which the rest begins."""
    wanted = None if limit is None else limit + 1
    stored = islice(scan_producers(snapshot.rows, snapshot.data_id, first_id), wanted)
    states: dict[int, ProducerState | None] = dict(stored)
    last_id = max(states) if len(states) == wanted else math.inf
    pending = snapshot.memtable.producers if snapshot.memtable else {}
    # `list` copies the ids, because the writer's thread may add some meanwhile.
    states.update({each: pending[each] for each in list(pending) if first_id <= each <= last_id})
    ids = sorted(states)
    portion = [(producer_id, state) for producer_id in ids[:limit] if (state := states[producer_id]) is not None]
    return portion, ids[limit] if limit is not None and len(ids) > limit else None
