"""Reading one log. Any thread may do it. Each call is one short read transaction, so that no pages stay pinned.

Everything that is read is checked: row checksums, and that each batch begins where the one before ended. If something
is wrong, the caller gets a DamagedStoreError, never wrong data.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import islice
from typing import Any, Protocol, TypeVar

import lmdb

from penstock.protocol.batch import NO_PRODUCER
from penstock.storage.compaction import StoredRow
from penstock.storage.compaction_run import Stored
from penstock.storage.errors import DamagedStoreError, StorageError
from penstock.storage.layout import (
    EPOCH_KEY,
    LOCAL,
    NO_TIME,
    OFFSET_KEY,
    BatchHead,
    damaged,
    offset_key,
    read_time_key,
    time_key,
    unpack_epoch,
    unpack_head,
    unpack_log,
    unpack_marker_undo,
    unpack_whole,
    unseal,
)
from penstock.storage.producer_rows import read_producer, scan_producers, state_before
from penstock.storage.producers import ProducerState
from penstock.storage.record_search import Snapshot, has_records, record_at_or_after, records_of
from penstock.storage.refusals import check_read, dropped
from penstock.storage.rows import Rows, key_of
from penstock.storage.transactions import ended_by, is_aborted, is_last_marker
from penstock.storage.types import (
    NO_EPOCH,
    BatchSummary,
    EpochEnd,
    EpochStart,
    LogBatch,
    LogState,
    OpenTransaction,
    PartitionKey,
    ReplicaSeed,
    TransactionEnd,
)

T = TypeVar("T")
SEARCHED_FOR_MARKERS = 1_000
"""Batches from the time of a marker on, among which it is looked for."""


class Readable(Protocol):
    """What is needed from an environment (storage.env)."""

    db: dict[str, Any]
    is_open: bool

    def begin(self) -> Any:
        """Begin a read transaction."""
        ...

    def report_damage(self, error: DamagedStoreError) -> None:
        """A read found damage."""
        ...


class Log:
    """The log of a partition. `state` is the durable state, and is replaced as a whole after each commit."""

    __slots__ = ("_environment", "key", "local", "state")

    def __init__(self, environment: Readable, key: PartitionKey, local: int, state: LogState) -> None:
        self._environment = environment
        self.key = key
        self.local = local
        self.state = state

    def read(self, start: int, end: int, max_bytes: int) -> list[LogBatch]:
        """Return batches, from the one that contains `start` on, as long as they begin before `end`.

        Returns at least one batch if there is one below `end`, and stops after `max_bytes` of payload. The first batch
        may contain records below the log start, because a new replica must begin with a whole batch. Raises
        OffsetBelowStartError below the first batch, OffsetAboveEndError, DamagedStoreError.
        """
        with self._snapshot() as snapshot:
            return self._read(snapshot, start, end, max_bytes)

    def read_decided(self, start: int, end: int, max_bytes: int) -> tuple[list[LogBatch], frozenset[int]]:
        """Like `read`. Also return the base offsets of the batches that are part of aborted transactions.

        Both come from one snapshot: when compaction has removed an aborted batch, the log no longer knows of the abort.
        """
        with self._snapshot() as snapshot:
            found = self._read(snapshot, start, end, max_bytes)
            places = [(batch.header.producer_id, batch.base_offset) for batch in found if batch.header.transactional]
            return found, _aborted(snapshot, places)

    def _read(self, snapshot: Snapshot, start: int, end: int, max_bytes: int) -> list[LogBatch]:
        found: list[LogBatch] = []
        room = max_bytes
        check_read(start, snapshot.state)
        for batch in self._batches(snapshot, start, end):
            room -= len(batch.payload)
            if found and room < 0:
                break
            found.append(batch)
            if room <= 0:
                break
        return found

    def summaries(self, start: int, end: int, limit: int) -> list[BatchSummary]:
        """Like `read`, for up to `limit` batches, but without reading payloads.

        If `start` is below the log's first batch, it begins with that one. Raises DamagedStoreError.
        """
        with self._snapshot() as snapshot:
            return list(islice(self._summaries(snapshot, max(start, snapshot.state.first_offset), end), limit))

    def look_at_oldest(self, end: int, look: Callable[[int, Iterator[BatchSummary]], T]) -> T:
        """Return what `look` makes of the batches below `end`: of their size, and of each, from the first one on.

        Both come from one snapshot: retention must not count as left what a trim or a compaction has just removed.
        A batch that ends above `end` is among them, but not in the size. Only as many are read as `look` takes. Raises
        DamagedStoreError.
        """
        with self._snapshot() as snapshot:
            first = snapshot.state.first_offset
            size_bytes = snapshot.state.size_bytes - self._size_from(snapshot, max(first, end))
            return look(size_bytes, self._summaries(snapshot, first, end))

    def tombstones_since_ms(self) -> int | None:
        """Return since when tombstones or markers wait to be removed by compaction. None: there are none.

        Reads the head of each compacted batch. Raises DamagedStoreError.
        """
        with self._snapshot() as snapshot:
            state = snapshot.state
            heads = self._heads(snapshot, state.first_offset, min(state.cleaned_offset, state.log_end_offset))
            waiting = (head.tombstones_since_ms for _, head in heads)
            return min((since_ms for since_ms in waiting if since_ms != NO_TIME), default=None)

    def stored_rows(self, start: int, end: int, max_bytes: int) -> Stored:
        """Return a portion of the log for compaction. See compaction_run.Source. Raises DamagedStoreError."""
        found: list[StoredRow] = []
        room = max_bytes
        with self._snapshot() as snapshot:
            row = snapshot.row
            start = max(start, row.state.first_offset)
            committed = self._committed_producers(snapshot)
            for batch, head in self._batches_and_heads(snapshot, start, end):
                pinned = self._is_remembered(snapshot, batch, committed)
                aborted = batch.header.transactional and self._is_aborted(snapshot, batch)
                undo = head.undo if head.header.control else b""
                found.append(StoredRow(batch, head.position, head.tombstones_since_ms, pinned, aborted, undo))
                room -= len(batch.payload)
                if room <= 0:
                    break
            return Stored((row.data, row.cuts), row.state, found)

    def stable_offset(self) -> int:
        """Return the offset below which every transaction has ended. See compaction_run.Source.

        Reads the heads above the stored high watermark, which lags by some seconds.
        """
        with self._snapshot() as snapshot:
            state = snapshot.state
            stable = min([state.high_watermark, *(found.first_offset for found in snapshot.row.open.values())])
            if "aborted" in snapshot.rows.databases:
                for _, head in self._heads(snapshot, state.high_watermark, state.log_end_offset):
                    if head.header.control:
                        stable = min(stable, unpack_marker_undo(head.undo)[1])
            return stable

    def dirty_bytes(self) -> int:
        """Return the size of the batches from the cleaned offset on. Raises DamagedStoreError."""
        with self._snapshot() as snapshot:
            return self._size_from(snapshot, max(snapshot.state.cleaned_offset, snapshot.state.first_offset))

    def end_of_epoch(self, leader_epoch: int) -> EpochEnd | None:
        """Return the log's largest epoch that is not above `leader_epoch`, and where it ends (KIP-279).

        None: there is no such epoch.
        """
        with self._snapshot() as snapshot:
            end, epochs = snapshot.state.log_end_offset, self._epochs(snapshot)
        for epoch in reversed(epochs):
            if epoch.leader_epoch <= leader_epoch:
                return EpochEnd(epoch.leader_epoch, end)
            end = epoch.start_offset
        return None

    def epochs(self) -> list[EpochStart]:
        """Return all epochs of which the log has records, and the epoch of the last record before its start, in
        order."""
        with self._snapshot() as snapshot:
            return self._epochs(snapshot)

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch of the record at `offset`. NO_EPOCH: not known."""
        found = NO_EPOCH
        for epoch in self.epochs():
            if epoch.start_offset > offset:
                break
            found = epoch.leader_epoch
        return found

    def epoch_start(self, leader_epoch: int) -> int | None:
        """Return the first offset of the epoch."""
        return next((epoch.start_offset for epoch in self.epochs() if epoch.leader_epoch == leader_epoch), None)

    def producer(self, producer_id: int) -> ProducerState | None:
        """Return what the log knows about an idempotent producer."""
        with self._snapshot() as snapshot:
            return read_producer(snapshot.rows, snapshot.data, producer_id)

    def transaction_end(self, producer_id: int) -> TransactionEnd | None:
        """Return how a producer's last transaction has ended. None: it is open, or that cannot be found out quickly.

        The marker's row says what it has ended, and the producer's row when it was written.
        """
        with self._snapshot() as snapshot:
            state = read_producer(snapshot.rows, snapshot.data, producer_id)
            if state is None or state.batches:
                return None
            first = max(self._indexed_before(snapshot, state.timestamp_ms), snapshot.state.first_offset)
            for _, head in islice(self._heads(snapshot, first, snapshot.state.log_end_offset), SEARCHED_FOR_MARKERS):
                if is_last_marker(head.header, producer_id, state):
                    return ended_by(head.header, unpack_marker_undo(head.undo)[0]) if head.undo else None
        return None

    def open_transactions(self) -> list[OpenTransaction]:
        """Return the transactions that have batches in the log, but no marker."""
        with self._snapshot() as snapshot:
            return list(snapshot.row.open.values())

    def aborted(self, places: Iterable[tuple[int, int]]) -> frozenset[int]:
        """Return which transactional batches are part of an aborted transaction, by base offset.

        `places`: producer id and base offset of each batch.
        """
        with self._snapshot() as snapshot:
            return _aborted(snapshot, places)

    def find_timestamp(self, timestamp_ms: int, end: int, *, committed: bool = False) -> tuple[int, int] | None:
        """Return offset and timestamp of the first record at or after a time, below `end`. None: there is none.

        Skips markers, and with `committed` the records of aborted transactions.
        """
        with self._snapshot() as snapshot:
            log_start = snapshot.state.log_start_offset
            start = max(self._indexed_before(snapshot, timestamp_ms), log_start)
            for batch in self._batches(snapshot, start, end):
                if batch.max_time_ms >= timestamp_ms and has_records(snapshot, batch, committed=committed):
                    found = record_at_or_after(self.key, batch, timestamp_ms, log_start)
                    if found is not None:
                        return found if found[0] < end else None
        return None

    def find_offset(self, offset: int, end: int, *, committed: bool = False) -> tuple[int, int] | None:
        """Like `find_timestamp`, for the first record at or after an offset."""
        with self._snapshot() as snapshot:
            state = snapshot.state
            start = max(offset, state.log_start_offset)
            for batch in self._batches(snapshot, start, min(end, state.log_end_offset)):
                if not has_records(snapshot, batch, committed=committed):
                    continue
                for found, timestamp in records_of(self.key, batch):
                    if found >= start:
                        return (found, timestamp) if found < end else None
        return None

    def replica_seed(self) -> ReplicaSeed:
        """Return what a replica that starts with this log's first batch must know about earlier records (rule 14)."""
        producers = []
        with self._snapshot() as snapshot:
            start = snapshot.state.first_offset
            epochs = tuple(epoch for epoch in self._epochs(snapshot) if epoch.start_offset < start)
            for producer_id, state in scan_producers(snapshot.rows, snapshot.data):
                before = tuple(batch for batch in state.batches if batch.last_offset < start)
                if before or not state.batches or producer_id in snapshot.row.open:  # the latter two: fences
                    producers.append((producer_id, state._replace(batches=before)))
            tombstones_below = snapshot.state.tombstones_below
        return ReplicaSeed(start, epochs, tuple(producers), tombstones_below)

    # ---- inside a read transaction

    @contextmanager
    def _snapshot(self) -> Iterator[Snapshot]:
        try:
            with self._row() as snapshot:
                yield snapshot
        except DamagedStoreError as error:
            self._environment.report_damage(error)
            raise

    @contextmanager
    def _row(self) -> Iterator[Snapshot]:
        try:
            txn, databases = self._begin()
            with txn:
                rows = Rows(txn, databases)
                body = rows.get("partitions", LOCAL.pack(self.local))
                if body is None:
                    raise dropped(self.key)
                yield Snapshot(rows, unpack_log(body))
        except lmdb.ReadersFullError as error:
            raise StorageError(f"too many simultaneous reads of the store: {error}") from error
        except lmdb.Error as error:
            if not self._environment.is_open:
                raise StorageError(f"cannot read partition {self.key}: the store is closed") from error
            raise damaged(f"reading partition {self.key}: {error}") from error

    def _begin(self) -> tuple[Any, dict[str, Any]]:
        """Begin a read transaction. Return it and the key spaces, which must be older, but include all that it uses."""
        while True:
            databases = self._environment.db
            txn = self._environment.begin()
            if self._environment.db is databases:
                return txn, databases
            txn.abort()  # the store's first transactional batch has come in between

    def _epochs(self, snapshot: Snapshot) -> list[EpochStart]:
        """Return the epochs.

        Each row names the epoch before it, and the log's row the last one, so that a gap is noticed.
        """
        found: list[EpochStart] = []
        start, last = snapshot.state.first_offset, NO_EPOCH
        for key, row in snapshot.rows.scan("epochs", LOCAL.pack(snapshot.data)):
            start_offset, former = unpack_epoch(unseal(key, row))
            if former != last and (found or start_offset >= start):
                raise damaged(f"partition {self.key}: the epoch before offset {start_offset} is missing")
            last = EPOCH_KEY.unpack(key)[1]
            found.append(EpochStart(last, start_offset))
        if last != snapshot.state.last_epoch:
            text = f"its last epoch is {last}, but its row says {snapshot.state.last_epoch}"
            raise damaged(f"partition {self.key}: {text}")
        return found

    def _size_from(self, snapshot: Snapshot, start: int) -> int:
        """Return the size of the batches from the one that contains `start` on."""
        row = snapshot.row
        exact = max(start, row.rewritten_end)
        size = sum(head.row_bytes for _, head in self._heads(snapshot, start, exact))
        for _, head in self._heads(snapshot, exact, min(exact + 1, row.state.log_end_offset)):
            size += row.end_position - head.position
        return size

    def _summaries(self, snapshot: Snapshot, start: int, end: int) -> Iterator[BatchSummary]:
        for base, head in self._heads(snapshot, start, min(end, snapshot.state.log_end_offset)):
            yield BatchSummary(base, head.last_offset, head.row_bytes, head.header.record_count, head.max_time_ms)

    def _committed_producers(self, snapshot: Snapshot) -> dict[int, ProducerState | None]:
        """Return the producers with batches above the high watermark as they were below it: a cut brings that back."""
        mark, found = snapshot.state.high_watermark, dict[int, ProducerState | None]()
        for base, head in reversed(list(self._heads(snapshot, mark, snapshot.state.log_end_offset))):
            producer_id = head.header.producer_id
            if producer_id == NO_PRODUCER or base < mark:
                continue
            if producer_id not in found:
                found[producer_id] = read_producer(snapshot.rows, snapshot.data, producer_id)
            found[producer_id] = state_before(self.key, found[producer_id], base, head)
        return found

    def _is_remembered(
        self, snapshot: Snapshot, batch: LogBatch, committed: Mapping[int, ProducerState | None]
    ) -> bool:
        """Whether the batch is one of those that the log remembers for its producer, once its end is cut off."""
        producer_id = batch.header.producer_id
        if producer_id == NO_PRODUCER:
            return False
        if producer_id in committed:
            state = committed[producer_id]
        else:
            state = read_producer(snapshot.rows, snapshot.data, producer_id)
        return state is not None and any(known.base_offset == batch.base_offset for known in state.batches)

    def _is_aborted(self, snapshot: Snapshot, batch: LogBatch) -> bool:
        """Whether the batch is part of an aborted transaction."""
        header = batch.header
        return not header.control and is_aborted(snapshot.rows, snapshot.data, header.producer_id, batch.base_offset)

    def _batches(self, snapshot: Snapshot, start: int, end: int) -> Iterator[LogBatch]:
        """Yield batches from the one that contains `start` on, while they begin before `end`. Checks them."""
        return (batch for batch, _ in self._batches_and_heads(snapshot, start, end))

    def _batches_and_heads(self, snapshot: Snapshot, start: int, end: int) -> Iterator[tuple[LogBatch, BatchHead]]:
        end = min(end, snapshot.state.log_end_offset)
        if start >= end:
            return
        prefix, expected = LOCAL.pack(snapshot.data), start
        with snapshot.rows.txn.cursor(self._environment.db["batches"]) as cursor:
            found = self._seek(cursor, offset_key(snapshot.data, start))
            while expected < end:
                key = key_of(cursor) if found else b""
                if key[: LOCAL.size] != prefix:
                    raise damaged(f"partition {self.key} has no batch at offset {expected}")
                batch, head = unpack_whole(key, cursor.value())
                tiles = batch.base_offset == expected or (expected == start and batch.base_offset < start)
                if not tiles or batch.last_offset < expected:
                    text = f"has no batch at offset {expected}, but one at {batch.base_offset}"
                    raise damaged(f"partition {self.key} {text}")
                yield batch, head
                expected = batch.last_offset + 1
                found = expected >= end or cursor.set_key(offset_key(snapshot.data, expected))

    def _heads(self, snapshot: Snapshot, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        """Like `_batches`, but yields base offsets and heads."""
        expected, base = start, 0
        if start >= end:
            return
        with snapshot.rows.txn.cursor(self._environment.db["batches"]) as cursor:
            found = self._seek(cursor, offset_key(snapshot.data, start))
            while expected < end:
                key = key_of(cursor) if found else b""
                if key[: LOCAL.size] != LOCAL.pack(snapshot.data):
                    raise damaged(f"partition {self.key} has no batch at offset {expected}")
                head, base = unpack_head(key, cursor.value()), OFFSET_KEY.unpack(key)[1]
                tiles = base == expected or (expected == start and base < start)
                if not tiles or head.last_offset < expected:
                    raise damaged(f"partition {self.key} has no batch at offset {expected}, but one at {base}")
                yield base, head
                expected = head.last_offset + 1
                found = expected >= end or cursor.set_key(offset_key(snapshot.data, expected))

    def _seek(self, cursor: Any, key: bytes) -> bool:
        """Move the cursor to the batch that contains an offset: the last one that does not begin after it."""
        if not cursor.set_range(key):
            return bool(cursor.last())
        return key_of(cursor) == key or bool(cursor.prev())

    def _indexed_before(self, snapshot: Snapshot, timestamp_ms: int) -> int:
        """Return the offset of a batch before which all timestamps are lower than `timestamp_ms`."""
        found = snapshot.rows.last("times", snapshot.data, time_key(snapshot.data, timestamp_ms, 0))
        if found is None:
            return 0
        unseal(*found)
        return read_time_key(found[0])[2]


def _aborted(snapshot: Snapshot, places: Iterable[tuple[int, int]]) -> frozenset[int]:
    return frozenset(
        base_offset
        for producer_id, base_offset in places
        if is_aborted(snapshot.rows, snapshot.data, producer_id, base_offset)
    )
