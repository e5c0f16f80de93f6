"""Performs one group of writes inside its transaction, and collects what changes in the store.

Works on copies of the rows and producers that it touches. After the commit, `publish` hands them to the store. How a
write changes its log is defined in `changes`.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from penstock.protocol.tuples import new
from penstock.storage import changes, layout
from penstock.storage.apply_compaction import rewrite
from penstock.storage.errors import (
    AppendFailedError,
    LogDroppedError,
    StaleCompactionError,
    StaleEpochError,
    StoreFullError,
)
from penstock.storage.layout import GARBAGE_ALL, NO_MAXIMUM, LogRow
from penstock.storage.log import Log
from penstock.storage.producer_rows import ProducerRows
from penstock.storage.refusals import after_failure, check_epoch, check_start_id, dropped
from penstock.storage.rows import Rows
from penstock.storage.types import LogState, PartitionKey
from penstock.storage.usual_appends import UsualAppends
from penstock.storage.writes import (
    ActIn,
    Append,
    CheckpointHighWatermark,
    Compact,
    CreateLog,
    DropLog,
    ExpireProducers,
    ForgetStarts,
    MoveStart,
    Outcome,
    RecordStart,
    ResetLog,
    Truncate,
    Write,
)

if TYPE_CHECKING:
    from penstock.storage.store import Store

EXPIRE_ROWS = 512
"""Number of producers that one ExpireProducers checks."""
MAX_STARTS = 4_096
"""Number of start ids kept until a registration is accepted. Without the older ones, the store counts as a new one."""


class WriteGroup:
    """Performs writes in a transaction. Used once."""

    def __init__(
        self, store: "Store", txn: Any, failed: frozenset[int] = frozenset(), refused: StoreFullError | None = None
    ) -> None:
        """`failed`: local ids of logs to which an earlier write failed.

        `refused`: the error with which appends fail.
        """
        self.failed = set(failed)
        self._refused = refused
        self._store = store
        self._rows = Rows(txn, store.environment.db)
        self._producers = ProducerRows(self._rows, store.producer_cache)
        self._usual = UsualAppends(self._rows, self._producers)
        self._former = store.rows()
        self._logs: dict[int, LogRow] = {}  # by local id
        self._dropped: dict[Log, None] = {}
        self._created: dict[PartitionKey, Log] = {}
        self._garbage: dict[int, int] = {}
        self._starts: list[bytes] | None = None
        self._next_id = store.next_id
        self._expiry_position = store.expiry_position

    def perform_all(self, writes: Sequence[Write]) -> list[Outcome]:
        """Perform writes in order. As long as nothing is amiss, usual appends go a shorter way."""
        outcomes: list[Outcome] = []
        logs, former, usual = self._logs, self._former, self._usual.perform
        for write in writes:
            if type(write) is Append and not (self.failed or self._dropped or self._refused):
                log = write.log
                row = logs.get(log.local) or former.get(log.local)
                if row is not None and (row := usual(row, write)) is not None:
                    logs[log.local] = row
                    outcomes.append(new(Outcome, (write, log, None)))
                    continue
            outcomes.append(self.perform(write))
        return outcomes

    def perform(self, write: Write) -> Outcome:
        """Perform one write. If it is refused, nothing changes."""
        try:
            log = self._PERFORM[type(write)](self, write)
        except StaleCompactionError as error:  # no other write relies on it
            return Outcome(write, log_of(write), error)
        except (StaleEpochError, AppendFailedError, LogDroppedError, StoreFullError) as error:
            refused = log_of(write)
            if refused is not None:
                self.failed.add(refused.local)
            return Outcome(write, refused, error)
        return Outcome(write, log, None)

    def flush(self) -> None:
        """Write the changed rows and producers. This is the last step before the commit."""
        rows = self._rows
        put, database = rows.txn.put, rows.databases["partitions"]
        for local, row in self._logs.items():
            key = layout.LOCAL.pack(local)
            put(key, layout.seal(key, layout.pack_log(row)), db=database)
        self._producers.flush()
        for data, below in self._garbage.items():
            rows.put("garbage", layout.LOCAL.pack(data), layout.U64.pack(below))
        if self._next_id != self._store.next_id:
            rows.put("store", b"next_id", layout.LOCAL.pack(self._next_id))
        if self._starts is not None:
            rows.put("store", b"start_ids", b"".join(self._starts))

    def publish(self) -> None:
        """Update the store in memory. Called after the commit."""
        store = self._store
        for log in self._created.values():
            store.add_log(log)
        store.replace(self._logs)
        for log in self._dropped:
            store.remove(log)
        store.remember_producers(self._producers.changed)
        store.garbage.update(self._garbage)
        store.next_id = self._next_id
        store.expiry_position = self._expiry_position
        if self._starts is not None:
            store.recorded_starts = tuple(self._starts)

    # ---- helpers

    def _row(self, log: Log) -> LogRow:
        row = self._logs.get(log.local) or self._former.get(log.local)
        if row is None or (self._dropped and log in self._dropped):
            raise dropped(log.key)
        return row

    def _acting_row(self, log: Log, leader_epoch: int) -> LogRow:
        """Return the log's row, for a write that acts in a leader epoch (rule 26)."""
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

    # ---- changes to a log

    def _append(self, write: Append) -> Log:
        row = self._continuing_row(write.log, write.leader_epoch)
        changes.check_append(write, row.state)
        if self._refused is not None:
            raise self._refused
        self._logs[write.log.local] = changes.append_batches(self._rows, self._producers, row, write.batches)
        return write.log

    def _truncate(self, write: Truncate) -> Log:
        row = self._continuing_row(write.log, write.leader_epoch)
        self._logs[write.log.local] = changes.truncate(self._rows, self._producers, row, write.end_offset)
        return write.log

    def _reset(self, write: ResetLog) -> Log:
        row = self._continuing_row(write.log, write.leader_epoch)
        changes.check_seed(write)
        self._garbage[row.data] = GARBAGE_ALL
        self._logs[write.log.local] = changes.reset(self._rows, self._producers, row, self._new_id(), write.seed)
        return write.log

    def _move_start(self, write: MoveStart) -> Log:
        row = self._acting_row(write.log, write.leader_epoch)
        moved = self._logs[write.log.local] = changes.move_start(self._rows, row, write.log_start_offset)
        if moved.state.first_offset > row.state.first_offset:
            self._garbage[row.data] = moved.state.first_offset
        return write.log

    def _compact(self, write: Compact) -> Log:
        self._logs[write.log.local] = rewrite(self._rows, self._row(write.log), write)
        return write.log

    def _checkpoint(self, write: CheckpointHighWatermark) -> Log:
        row = self._row(write.log)
        self._logs[write.log.local] = changes.checkpoint(row, write.high_watermark)
        return write.log

    def _act_in(self, write: ActIn) -> Log:
        self._logs[write.log.local] = self._acting_row(write.log, write.leader_epoch)
        return write.log

    # ---- creating and deleting logs, and the store itself

    def _find(self, key: PartitionKey) -> Log | None:
        """Return the log of a partition at this point of the group."""
        log = self._created.get(key) or self._store.log(key)
        return None if log in self._dropped else log

    def _create(self, write: CreateLog) -> Log:
        log = self._find(write.key)
        if log is None:
            log = Log(self._store.environment, write.key, self._new_id(), LogState())
            self._created[write.key] = log
            self._logs[log.local] = LogRow(write.key, self._new_id(), log.state, 0, NO_MAXIMUM, 0, 0)
        return log

    def _drop(self, write: DropLog) -> Log | None:
        log = self._find(write.key)
        if log is not None:
            self._garbage[self._row(log).data] = GARBAGE_ALL
            self._dropped[log] = None
            self._logs.pop(log.local, None)
            self._rows.delete("partitions", layout.LOCAL.pack(log.local))
        return log

    def _expire_producers(self, write: ExpireProducers) -> None:
        rows = {**self._store.rows(), **self._logs}.values()
        kept = {(row.data, producer_id) for row in rows if row.open for producer_id in row.open}
        self._expiry_position = self._producers.expire(self._expiry_position, write.before_ms, EXPIRE_ROWS, kept)

    def _record_start(self, write: RecordStart) -> None:
        check_start_id(write.start_id)
        self._starts = [*self._current_starts(), write.start_id][-MAX_STARTS:]

    def _forget_starts(self, write: ForgetStarts) -> None:
        starts = self._current_starts()
        if write.start_id in starts:
            self._starts = starts[starts.index(write.start_id) :]

    def _current_starts(self) -> list[bytes]:
        return list(self._store.recorded_starts) if self._starts is None else self._starts

    _PERFORM: ClassVar[dict[type, Callable[["WriteGroup", Any], Log | None]]] = {
        Append: _append,
        CheckpointHighWatermark: _checkpoint,
        ActIn: _act_in,
        Truncate: _truncate,
        CreateLog: _create,
        ResetLog: _reset,
        MoveStart: _move_start,
        Compact: _compact,
        DropLog: _drop,
        RecordStart: _record_start,
        ForgetStarts: _forget_starts,
        ExpireProducers: _expire_producers,
    }


def log_of(write: Write) -> Log | None:
    """Return the log to which a write belongs, if it has one."""
    log: Log | None = getattr(write, "log", None)
    return log
