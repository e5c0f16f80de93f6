"""Performs the writes of one group commit, and collects what changes in the store.

A log's row is its state, and its memtable has the batches that are only in the write-ahead journal. The state store is
the LMDB database. A group works on copies of the rows and producers that it touches, and hands them to the store when
they are durable. How a write changes its log is defined in `changes`. To publish is to update the store's memory. A
log has a permanent local id, and a data id that prefixes its keys. A seed is the leader's epochs and producers, with
which a log is reset. A start id is a random id of one start of the node.

Appends, and writes that change only a log's row, become records for the journal. Every other write is performed in the
state store, and its whole log is stored with it: the memtable, the row, and the group's other writes to that log. The
row names the journal's last group, so that a recovery skips what it includes. So a replay neither brings back nor
overwrites anything.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, ClassVar

from penstock.protocol.tuples import new
from penstock.storage import layout, repair
from penstock.storage.changes import appending, offsets, rewriting, seeds, truncation
from penstock.storage.errors import (
    AppendFailedError,
    DamagedBlockError,
    LogDroppedError,
    SegmentGoneError,
    StaleCompactionError,
    StaleEpochError,
    StoreFullError,
)
from penstock.storage.journal_records import ACT_IN, APPEND, HIGH_WATERMARK, MOVE_START, RECORD
from penstock.storage.layout import GARBAGE_ALL, BatchRow, LogRow
from penstock.storage.log import Log
from penstock.storage.memtable import ROW_WEIGHT, Memtable
from penstock.storage.producer_rows import Identity, ProducerStateTable, list_again, take_expired
from penstock.storage.refusals import after_failure, check_epoch, check_start_id, dropped
from penstock.storage.snapshots import LogBatchReader, damage_of
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.store_state import InMemoryStoreState
from penstock.storage.types import LogState, PartitionKey
from penstock.storage.writes import (
    ActIn,
    Append,
    CheckpointHighWatermark,
    Compact,
    CreateLog,
    DiscardSeed,
    DropLog,
    ExpireProducers,
    Flush,
    ForgetStarts,
    MoveStart,
    Outcome,
    RecordStart,
    Repair,
    ResetLog,
    StageSeed,
    Truncate,
    Write,
)

EXPIRE_ROWS = 512
"""Number of stored producers that one ExpireProducers checks."""
MAX_STARTS = 4_096
"""Number of start ids kept until a registration is accepted. Without the older ones, the store counts as a new one."""


class WriteGroup:
    """The writes of one group commit.

    Used once: `perform_all`, `records`, `commit_state`, then the journal is written, `publish`.
    """

    def __init__(
        self,
        store: InMemoryStoreState,
        state: StateStoreTransaction,
        failed: frozenset[int] = frozenset(),
        refused: StoreFullError | None = None,
    ) -> None:
        """`failed` has the local ids of the logs to which an earlier write failed.

        `refused` is the error with which appends fail, unless the store's reserve takes them.
        """
        self.failed = set(failed)
        self._refused = refused
        self._reserve = None if refused is None else store.room.reserve_budget()
        self._store = store
        self._state = state
        self._producers = ProducerStateTable(state, store.producer_cache, store.memtables)
        self._former = store.rows()  # the rows before this group, by local id
        self._logs: dict[int, LogRow] = {}  # the rows that this group has changed; by local id, as are the next four
        self._batches: dict[int, list[BatchRow]] = {}
        self._added: dict[int, Memtable] = {}  # new epochs and aborts, and the number of new producers
        self._trimmed: set[int] = set()  # logs whose first batch has moved
        self._stored: dict[
            int, LogRow | None
        ] = {}  # logs that go to the state store, and the rows that they have there
        self._records: list[tuple[int, bytes, Sequence[BatchRow]]] = []  # local id, journal record, its batches
        self._dropped: dict[Log, None] = {}
        self._created: dict[PartitionKey, Log] = {}
        self._starts: list[bytes] | None = None  # the start ids, if this group changes them
        self._next_id = store.next_id
        self._expiring_ms, self._expiring_after = store.expiring_ms, store.expiring_after
        self._has_expired = False
        self._staged = store.staged

    def perform_all(self, writes: Sequence[Write]) -> list[Outcome]:
        """Perform writes in order."""
        return [self.perform(write) for write in writes]

    def perform(self, write: Write) -> Outcome:
        """Perform one write. If it is refused, nothing changes."""
        try:
            log = self._PERFORM[type(write)](self, write)
        except StaleCompactionError as error:  # no write that is submitted relies on it
            return Outcome(write, log_of(write), error)
        except (StaleEpochError, AppendFailedError, LogDroppedError, StoreFullError) as error:
            failed_log = log_of(write)
            if failed_log is not None:
                self.failed.add(failed_log.local)
            return Outcome(write, failed_log, error)
        return new(Outcome, (write, log, None))

    def bypass_journal(self) -> None:
        """Send all performed writes to the state store instead of the journal."""
        for local in self._logs:
            self._to_state_store(local)

    def records(self) -> list[bytes]:
        """Return the parts of the group for the journal."""
        parts: list[bytes] = []
        for local, record, rows in self._records:
            if local not in self._stored:
                parts.append(record)
                for row in rows:
                    parts += row
        return parts

    def commit_state(self) -> None:
        """Commit and publish what goes to the state store, if anything does."""
        store, state = self._store, self._state
        if not self._stored and self._starts is None and not self._has_expired and self._staged is store.staged:
            return
        rows = {local: self._logs[local] for local in self._stored if local in self._logs}
        for local, row in rows.items():
            self._to_state_store(local)
            state.put_log(local, row, self._stored[local], store.journal.last)
        data_ids = {row.data_id for row in rows.values()}
        for (data_id, producer_id), producer in self._producers.changed.items():
            if data_id in data_ids:
                state.put_producer(data_id, producer_id, producer)
        if self._next_id != store.next_id:
            state.rows.put("store", b"next_id", layout.LOCAL.pack(self._next_id))
        if self._starts is not None:
            state.rows.put("store", b"start_ids", b"".join(self._starts))
        state.commit(lambda: self._publish_stored(rows))

    def _publish_stored(self, rows: dict[int, LogRow]) -> None:
        store = self._store
        for log in self._created.values():
            store.add_log(log)
        store.replace_stored(rows)
        for log in self._dropped:
            store.remove(log)
        store.next_id, store.staged = self._next_id, self._staged
        if self._starts is not None:
            store.recorded_starts = tuple(self._starts)

    def publish(self, group: int) -> None:
        """Update the store in memory with what is in the journal, under the number `group`."""
        store, committed_rows, memtables, batches = self._store, self._former, self._store.memtables, self._batches
        rows = self._logs
        if self._stored:
            rows = {local: row for local, row in rows.items() if local not in self._stored}
        journaled: dict[int, Memtable] = {}
        for local, row in rows.items():
            memtable = memtables.get(row.data_id)
            if memtable is None:
                memtable = memtables[row.data_id] = Memtable(local, committed_rows[local], group)
            journaled[row.data_id] = memtable
            added = self._added.get(local)
            if added is not None and (added.new_producers or added.epochs or added.aborts):
                memtable.extend(added)
                store.show_producer_counts([row.data_id])
            if local in batches:
                size = row.end_position - committed_rows[local].end_position
                memtable.rows += batches[local]
                memtable.size += size
                store.pending_bytes += size
                store.pending_batches += len(batches[local])
                store.appended += size + ROW_WEIGHT * len(batches[local])
                store.note_growth(memtable)
        for local in self._trimmed & rows.keys():
            store.trimmed[rows[local].data_id] = None
        for (data_id, producer_id), producer in self._producers.changed.items():
            if data_id in journaled:
                journaled[data_id].producers[producer_id] = producer
                if producer is not None and producer.timestamp_ms < store.oldest_pending_ms:
                    store.oldest_pending_ms = producer.timestamp_ms
        store.replace(rows)
        store.remember_producers(self._producers.changed)
        store.expiring_ms, store.expiring_after = self._expiring_ms, self._expiring_after

    # ---- helpers

    def _row(self, log: Log) -> LogRow:
        row = self._logs.get(log.local) or self._former.get(log.local)
        if row is None or (self._dropped and log in self._dropped):
            raise dropped(log.key)
        return row

    def _acting_row(self, log: Log, leader_epoch: int) -> LogRow:
        """Return the log's row, with the write's leader epoch. Refuses an epoch below an earlier one (rule 26)."""
        row = self._row(log)
        acted = row.state.acted_epoch
        if leader_epoch == acted:
            return row
        check_epoch(log.key, leader_epoch, acted)
        return row._replace(state=row.state._replace(acted_epoch=leader_epoch))

    def _continuing_row(self, log: Log, leader_epoch: int) -> LogRow:
        """Return the log's row, for a write that relies on the success of the earlier ones."""
        row = self._acting_row(log, leader_epoch)
        if log.local in self.failed:
            raise after_failure(log.key)
        return row

    def _new_id(self) -> int:
        self._next_id += 1
        return self._next_id - 1

    def _published(self, local: int, data_id: int) -> Memtable | None:
        """Return a log's memtable, unless it is in the state store's transaction."""
        return None if local in self._stored else self._store.memtables.get(data_id)

    def _to_state_store(self, local: int, *, discard: bool = False) -> None:
        """Commit this log through the state store, not the journal. Its memtable is flushed there, unless `discard`."""
        row = self._logs[local] = self._logs.get(local) or self._former[local]
        published = self._published(local, row.data_id)
        added = self._added.pop(local, None) or Memtable(local, row)
        added.rows = self._batches.pop(local, [])
        for memtable in () if discard else (published, added):
            if memtable is not None:
                self._state.put_memtable(row, memtable)
        self._stored.setdefault(local, self._former.get(local) if published is None else published.stored)
        self._state.memtables[row.data_id] = None

    def _give_up_data(self, log: Log) -> None:
        self._to_state_store(log.local, discard=True)
        self._state.put_garbage(self._logs[log.local].data_id, GARBAGE_ALL)
        self._staged = seeds.discard_seed(self._state, self._staged, log.local)

    # ---- changes to a log that go to the journal

    def _append(self, write: Append) -> Log:
        row = self._continuing_row(write.log, write.leader_epoch)
        appending.check_append(write, row.state)
        if self._refused is not None and not (self._reserve and self._reserve.take(write)):
            raise self._refused
        log, local = write.log, write.log.local
        if (added := self._added.get(local)) is None:
            added = self._added[local] = Memtable(local, row)
        self._logs[local], batches = appending.append_batches(added, self._producers, row, write.batches)
        self._batches.setdefault(local, []).extend(batches)
        self._records.append((local, RECORD.pack(APPEND, local, write.leader_epoch, len(batches)), batches))
        return log

    def _change_row(self, log: Log, row: LogRow, kind: int, leader_epoch: int, offset: int) -> Log:
        if row is not self._row(log):
            self._records.append((log.local, RECORD.pack(kind, log.local, leader_epoch, offset), ()))
            self._logs[log.local] = row
        return log

    def _move_start(self, write: MoveStart) -> Log:
        row = self._acting_row(write.log, write.leader_epoch)
        local, first = write.log.local, row.state.first_offset
        published = self._published(local, row.data_id)
        pending = (published.rows if published else []) + self._batches.get(local, [])
        row = self._started_at(self._state.batches(row, pending), row, write.log_start_offset)
        if row.state.first_offset > first:
            self._trimmed.add(local)
        return self._change_row(write.log, row, MOVE_START, write.leader_epoch, row.state.log_start_offset)

    def _started_at(self, batches: LogBatchReader, row: LogRow, start: int) -> LogRow:
        """Move the log start. If a damaged block hides where its batch begins, the first batch stays until a repair.

        The write must not fail for that: recovery replays it, and the damage may have come meanwhile.
        """
        try:
            return offsets.move_start(batches, row, start)
        except (DamagedBlockError, SegmentGoneError) as error:
            self._store.environment.report_damage(damage_of(error) if isinstance(error, SegmentGoneError) else error)
        start, state = min(start, row.state.log_end_offset), row.state
        return row._replace(
            state=state._replace(log_start_offset=start, high_watermark=max(state.high_watermark, start))
        )

    def _checkpoint(self, write: CheckpointHighWatermark) -> Log:
        row = offsets.raise_high_watermark(self._row(write.log), write.high_watermark)
        return self._change_row(write.log, row, HIGH_WATERMARK, 0, row.state.high_watermark)

    def _act_in(self, write: ActIn) -> Log:
        row = self._acting_row(write.log, write.leader_epoch)
        return self._change_row(write.log, row, ACT_IN, write.leader_epoch, 0)

    # ---- changes to a log that go to the state store

    def _truncate(self, write: Truncate) -> Log:
        row = self._continuing_row(write.log, write.leader_epoch)
        self._to_state_store(write.log.local)
        self._logs[write.log.local] = truncation.truncate(self._state, self._producers, row, write.end_offset)
        return write.log

    def _reset(self, write: ResetLog) -> Log:
        row = self._continuing_row(write.log, write.leader_epoch)
        seeds.check_seed(write)
        seeds.check_staged(self._staged.get(write.log.local), write)
        if write.portions:
            self._staged, data_id = seeds.adopt_seed(self._state, self._staged, write.log.local)
        else:
            data_id = self._new_id()
        self._give_up_data(write.log)
        self._logs[write.log.local] = seeds.reset(self._state.rows, self._producers, row, data_id, write.seed)
        return write.log

    def _stage_seed(self, write: StageSeed) -> Log:
        self._row(write.log)
        self._staged = seeds.stage_seed(self._state, self._staged, write, self._new_id)
        return write.log

    def _discard_seed(self, write: DiscardSeed) -> Log:
        self._staged = seeds.discard_seed(self._state, self._staged, write.log.local)
        return write.log

    def _compact(self, write: Compact) -> Log:
        row = self._row(write.log)
        self._to_state_store(write.log.local)
        self._logs[write.log.local] = rewriting.rewrite(self._state, row, write)
        return write.log

    def _repair(self, write: Repair) -> Log:
        row = self._row(write.log)
        self._to_state_store(write.log.local)
        row = repair.replace_batches(self._state, row, write)
        # Damage may have kept an earlier move of the log start from dropping batches. Repeat that move now.
        untrimmed = row._replace(state=row.state._replace(log_start_offset=row.state.first_offset))
        self._logs[write.log.local] = self._started_at(self._state.batches(row), untrimmed, row.state.log_start_offset)
        return write.log

    def _flush(self, write: Flush) -> Log:
        if self._row(write.log).data_id in self._store.memtables or write.log.local in self._logs:
            self._to_state_store(write.log.local)
        return write.log

    # ---- creating and deleting logs, and the store itself

    def _find(self, key: PartitionKey) -> Log | None:
        """Return the log of a partition at this point of the group."""
        log = self._created.get(key) or self._store.log(key)
        return None if log in self._dropped else log

    def _create(self, write: CreateLog) -> Log:
        log = self._find(write.key)
        if log is None:
            log = Log(self._store.snapshots, write.key, self._new_id(), LogState())
            self._created[write.key] = log
            self._logs[log.local] = LogRow(write.key, self._new_id(), log.state, 0)
            self._stored[log.local] = None
        return log

    def _drop(self, write: DropLog) -> Log | None:
        log = self._find(write.key)
        if log is not None:
            self._give_up_data(log)
            self._dropped[log] = None
            del self._logs[log.local]
            self._state.rows.delete("partitions", layout.LOCAL.pack(log.local))
        return log

    def _expire_producers(self, write: ExpireProducers) -> None:
        before_ms, rows = write.before_ms, self._state.rows
        keys = take_expired(
            rows, self._expiring_after if before_ms == self._expiring_ms else b"", before_ms, EXPIRE_ROWS
        )
        self._expiring_ms, self._expiring_after = (before_ms, keys[-1]) if len(keys) == EXPIRE_ROWS else (None, b"")
        expired_entries = [layout.read_expiry_key(key)[1:] for key in keys]
        self._has_expired |= bool(expired_entries)
        local_by_data = {row.data_id: local for local, row in self._logs.items()}
        staged = {seed.data_id for seed in self._staged.values()}
        for data_id, producer_id in dict.fromkeys([*expired_entries, *self._pending_producers(before_ms)]):
            if data_id in staged:  # a staged producer never writes, so its time in `expiry` is exact
                self._state.put_producer(data_id, producer_id, None)
                continue
            local = local_by_data.get(data_id) or self._store.locals.get(data_id)
            row = None if local is None else self._logs.get(local) or self._former.get(local)
            state = self._producers.get(data_id, producer_id) if row is not None and row.data_id == data_id else None
            if local is None or row is None or state is None or self._state.garbage.get(data_id) == GARBAGE_ALL:
                continue
            if state.timestamp_ms >= before_ms or producer_id in row.open:  # it is still active
                list_again(rows, data_id, producer_id)
                continue
            memtable = self._store.memtables.get(data_id)
            if (data_id, producer_id) in self._producers.changed or (memtable and producer_id in memtable.producers):
                self._to_state_store(local)  # otherwise a replay would bring it back
            self._producers.set(data_id, producer_id, None)
            self._state.put_producer(data_id, producer_id, None)
            self._has_expired = True

    def _pending_producers(self, before_ms: int) -> Iterator[Identity]:
        """Yield the producers that are idle since before a time, and may not be in the state store yet."""
        store = self._store
        changed = self._producers.changed.items()
        yield from (identity for identity, state in changed if state is not None and state.timestamp_ms < before_ms)
        if store.oldest_pending_ms < before_ms:
            pending = [
                (state.timestamp_ms, data_id, producer_id)
                for data_id, memtable in store.memtables.items()
                for producer_id, state in memtable.producers.items()
                if state is not None
            ]
            store.oldest_pending_ms = min(pending, default=(GARBAGE_ALL,))[0]
            yield from ((data_id, producer_id) for time_ms, data_id, producer_id in pending if time_ms < before_ms)

    def _record_start(self, write: RecordStart) -> None:
        check_start_id(write.start_id)
        self._starts = [*self._current_starts(), write.start_id][-MAX_STARTS:]

    def _forget_starts(self, write: ForgetStarts) -> None:
        starts = self._current_starts()
        if write.start_id in starts:
            self._starts = starts[starts.index(write.start_id) :]

    def _current_starts(self) -> list[bytes]:
        return list(self._store.recorded_starts) if self._starts is None else self._starts

    _PERFORM: ClassVar[dict[type, Callable[[WriteGroup, Any], Log | None]]] = {
        Append: _append,
        CheckpointHighWatermark: _checkpoint,
        ActIn: _act_in,
        Truncate: _truncate,
        CreateLog: _create,
        ResetLog: _reset,
        StageSeed: _stage_seed,
        DiscardSeed: _discard_seed,
        MoveStart: _move_start,
        Compact: _compact,
        Repair: _repair,
        Flush: _flush,
        DropLog: _drop,
        RecordStart: _record_start,
        ForgetStarts: _forget_starts,
        ExpireProducers: _expire_producers,
    }


def log_of(write: Write) -> Log | None:
    """Return the log to which a write belongs, if it has one."""
    log: Log | None = getattr(write, "log", None)
    return log
