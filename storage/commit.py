"""Group commit: makes many writes durable with one sync. It has no thread; the writer or a simulator calls it.

Invariants: all that a group does to one log is durable at once: in one group of the write-ahead journal, or in one
commit of the state store, which is an LMDB database (`write_group`). A write that fails changes nothing. Memory is
updated only with what is durable. After a disk failure, nothing is tried again: CommitFailedError ends the process.

    a group fails because of    then
    a full journal              it waits for checkpoints. If it does not fit even so, it goes to the state store
    a lack of space             appends beyond the reserve are refused. All else is performed, so deleting still works
    a damaged block             it is reported, and only the write that needs it fails, as after a bug
    other damage                DamagedStoreError: the process must end
    the disk                    CommitFailedError: the process must end
    anything else (a bug)       its halves are tried separately, until only the write that causes it has failed

Checkpoints move batches from the journal into blocks in segment files. A sweep is a step of the background work between
two commits. `store.room` keeps track of the disk space; its ballast is space that is preallocated for deleting.
"""

import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Executor

from penstock.storage.disk_space import DiskSpaceState
from penstock.storage.errors import (
    AppendFailedError,
    CommitFailedError,
    DamagedBlockError,
    DamagedStoreError,
    StorageError,
    StoreFullError,
)
from penstock.storage.garbage import GarbageSweep
from penstock.storage.pacing import DutyCycle
from penstock.storage.state_transaction import StateStoreTransaction, fatal_on_error
from penstock.storage.write_group import WriteGroup, log_of
from penstock.storage.writes import Compact, ExpireProducers, Outcome, Repair, Write, appended_bytes
lazy from penstock.storage.store import Store

_log = logging.getLogger("penstock.storage.commit")

SWEEP_ROWS = 256
"""The maximum number of rows that one sweep deletes, so that it never delays appends for long."""
RELEASE_MS = 10_000
"""In a running node: how often logs whose start has moved get a checkpoint, so that their old files can be deleted."""


class _JournalFullError(Exception):
    """A group does not fit into the journal."""

    def __init__(self, length: int) -> None:
        self.length = length


class Committer:
    """The group commit of a store: performs writes, one group at a time. Only one thread may use it at a time."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._failed: frozenset[int] = frozenset()  # local ids of logs to which a write has failed in the current call
        self._sweep_failed = False  # so that the failure is logged once
        self._sweeps = DutyCycle()  # the pauses between steps of deleting, in favour of appends

    def use_threads(self, executor: Executor | None, wake: Callable[[], None] = lambda: None) -> None:
        """Let an executor write and remove segments, or with None, do that in `sweep` again.

        `wake` is called, on any thread, when `sweep` has something to do.
        """
        checkpoints = self._store.checkpoints
        checkpoints.background(executor, wake)
        checkpoints.release_ms = 0 if executor is None else RELEASE_MS

    def commit(self, writes: Sequence[Write]) -> list[Outcome]:
        """Perform the writes in order. They are then durable according to the store's durability level.

        Raises CommitFailedError if the disk failed, so that it is unknown what is durable, and DamagedStoreError. The
        process must end after both.
        """
        self._check_open()
        self._failed = frozenset()
        checkpoints = self._store.checkpoints
        for write in writes:
            # A compaction or repair invalidates a running checkpoint of its log. A series of them would keep the log's
            # batches from ever reaching a segment, so the checkpoint is finished first.
            if (type(write) is Compact or type(write) is Repair) and checkpoints.is_moving(write.log.local):
                self._unless_full(checkpoints.finish)
        return self._commit(writes)

    def _check_open(self) -> None:
        if not self._store.environment.is_open:  # its descriptors may be those of other files by now
            raise CommitFailedError("the store is closed")

    def _commit(self, writes: Sequence[Write], refused: StoreFullError | None = None) -> list[Outcome]:
        """Commit a group. With `refused`, the store is full: appends and writes that rely on them fail, others run."""
        try:
            return self._attempt(writes, refused)
        except StoreFullError as error:
            full_error = error
            if refused is not None or (len(writes) > 1 and self._store.room.state is not DiskSpaceState.FULL):
                return self._halved(writes, error)  # a smaller group may fit
        except DamagedBlockError as error:
            self._store.environment.report_damage(error)
            return self._halved(writes, error)
        except CommitFailedError, DamagedStoreError:
            raise
        except Exception as error:  # noqa: BLE001  a bug in one write must not fail the others
            if len(writes) == 1:
                _log.exception("a write failed unexpectedly, the node goes on: %s", type(writes[0]).__name__)
            return self._halved(writes, AppendFailedError(f"the write failed unexpectedly: {error!r}"))
        return self._commit(writes, full_error)

    def _attempt(self, writes: Sequence[Write], refused: StoreFullError | None = None) -> list[Outcome]:
        """Try to commit a group once. `refused` is the error with which appends fail, if any."""
        store = self._store
        appended = appended_bytes(writes)
        if appended and refused is None:
            store.room.check(appended)
        if not store.environment.has_ballast and (rewrites := [write for write in writes if type(write) is Compact]):
            store.room.check_rewrite(sum(len(row) for write in rewrites for _, row in write.rows))
        if repairs := [write for write in writes if type(write) is Repair]:
            store.room.check_repair(sum(len(each.batch.payload) for write in repairs for each in write.batches))
        try:
            return self._perform(writes, refused, use_journal=appended < store.journal.capacity)
        except _JournalFullError as full:
            fits = store.checkpoints.make_room(full.length)
        try:
            return self._perform(writes, refused, use_journal=fits)
        except _JournalFullError:  # checkpoints have changed what the group writes
            return self._perform(writes, refused, use_journal=False)

    def _perform(self, writes: Sequence[Write], refused: StoreFullError | None, *, use_journal: bool) -> list[Outcome]:
        store, journal = self._store, self._store.journal
        with StateStoreTransaction(store) as state:
            group = WriteGroup(store, state, self._failed, refused)
            outcomes = group.perform_all(writes)
            if not use_journal:
                group.bypass_journal()
            records = group.records()
            length = sum(map(len, records))
            if records and not journal.reserve(length):
                raise _JournalFullError(length)
            group.commit_state()
        with fatal_on_error():
            if records:
                journal.append(records, length)
                if store.durability == "commit":
                    self.sync()
            group.publish(journal.last)
        self._failed = frozenset(group.failed)
        return outcomes

    def _halved(self, writes: Sequence[Write], error: StorageError) -> list[Outcome]:
        """Try both halves in order. A write that was tried alone has failed."""
        if len(writes) == 1:
            log = log_of(writes[0])
            if log is not None and not isinstance(writes[0], Compact | Repair):  # later writes do not need these
                self._failed |= {log.local}
            return [Outcome(writes[0], log, error)]
        middle = len(writes) // 2
        return self._commit(writes[:middle]) + self._commit(writes[middle:])

    def sync(self) -> None:
        """Make all commits durable, at a level where commits are not durable by themselves.

        Raises CommitFailedError.
        """
        self._check_open()
        journal = self._store.journal
        if not journal.is_synced:
            journal.sync()
            self._store.environment.note_synced(journal.synced)

    def update_room(self) -> None:
        """Measure the free space again, because others may have used or freed some.

        The writer calls this every second.
        """
        store = self._store
        store.environment.forget_dead_readers()
        store.environment.retry_ballast()
        store.room.update()
        store.checkpoints.resume()

    def sweep(self) -> bool:
        """Do a step of the work between commits: checkpoints, deleting, forgetting and counting producers.

        Return whether more can be done now. Raises as `commit`.
        """
        self._store.checkpoints.has_rested = False
        steps = (self._delete, self._expire, self._count_producers, self._store.checkpoints.step)
        return any([self._unless_full(step) for step in steps])  # noqa: C419  all of them run

    @property
    def is_resting(self) -> bool:
        """Whether the last `sweep` has put work off, which can be done a moment later."""
        return self._store.checkpoints.has_rested

    def _unless_full(self, step: Callable[[], bool | None]) -> bool:
        try:
            more = bool(step())
        except StoreFullError as error:
            if not self._sweep_failed:
                _log.error("cannot write a checkpoint or delete dropped data now, will retry: %s", error)
            self._sweep_failed = True
            return False
        self._sweep_failed &= not more  # after progress, the next failure is logged again
        return more

    def _delete(self) -> bool:
        store = self._store
        if not store.garbage or store.checkpoints.rests(self._sweeps):
            return False
        self._sweeps.begin(store.appended, store.environment.now_ms())
        with StateStoreTransaction(store) as state:
            GarbageSweep(state, SWEEP_ROWS).run(store)
            state.commit()
        self._sweeps.end(store.environment.now_ms())
        return bool(store.garbage)

    def _count_producers(self) -> bool:
        store, counts = self._store, self._store.producer_counts
        if counts.uncounted_from is None or store.checkpoints.rests(self._sweeps):
            return False
        self._sweeps.begin(store.appended, store.environment.now_ms())
        with StateStoreTransaction(store) as state:
            if data_ids := counts.count_next(state.rows, counts.uncounted_from):
                store.show_producer_counts(data_ids)
            else:
                counts.write_all(state.rows)
                state.commit()
                counts.uncounted_from = None
        self._sweeps.end(store.environment.now_ms())
        return counts.uncounted_from is not None

    def _expire(self) -> bool:
        before_ms = self._store.expiring_ms
        if before_ms is not None:
            self._failed = frozenset()
            self._attempt([ExpireProducers(before_ms)])
        return self._store.expiring_ms is not None
