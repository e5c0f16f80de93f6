"""Group commit: many writes in one durable transaction. Has no thread; the writer or a simulator calls it.

Invariants: everything that a write changes (batch, epoch, end, producer, time) is in one transaction, so opening the
file is all the recovery there is. A write that fails changes nothing. Rows and producers in memory are replaced only
after the commit has succeeded. After a disk failure, a commit is never tried again: CommitFailedError ends the process.

    a group fails because of    then
    a lack of space             its appends are refused, and everything else is performed, so that deleting still works
    damage                      DamagedStoreError: the process must end
    the disk                    CommitFailedError: the process must end
    anything else (a bug)       its halves are tried separately, until only the write that causes it has failed
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import lmdb

from penstock.protocol.kafka_batch import is_kafka
from penstock.storage.errors import (
    AppendFailedError,
    CommitFailedError,
    DamagedStoreError,
    NoTransactionsError,
    StorageError,
    StoreFullError,
)
from penstock.storage.garbage import delete_chunk
from penstock.storage.layout import KAFKA_FORMAT, TRANSACTION_FORMAT, damaged
from penstock.storage.room import RoomState
from penstock.storage.rows import Rows
from penstock.storage.write_group import WriteGroup, log_of
from penstock.storage.writes import Append, Outcome, Write, appended_bytes

if TYPE_CHECKING:
    from penstock.storage.store import Store

_log = logging.getLogger(__name__)

STRUCTURE_ERRORS = (
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.InvalidError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
)
"""LMDB's errors for pages that are not what it wrote."""
SWEEP_ROWS = 512
SWEEP_BYTES = 64 * 1024 * 1024
"""The most that one sweep deletes, so that it never delays appends for long."""


def _have_kafka_batches(writes: Sequence[Write]) -> bool:
    for write in writes:  # `any` would take a step more for each batch
        if type(write) is Append:
            for batch in write.batches:
                if is_kafka(batch.payload):
                    return True
    return False


class Committer:
    """Performs writes on a store, one group at a time. Only one thread may use it at a time."""

    def __init__(self, store: "Store") -> None:
        self._store = store
        self._failed: frozenset[int] = frozenset()  # local ids of logs to which a write has failed in the current call
        self._sweep_failed = False  # so that the failure is logged once

    def commit(self, writes: Sequence[Write]) -> list[Outcome]:
        """Perform the writes in order in one transaction. They are then durable according to the store's durability
        level.

        Raises CommitFailedError if the disk failed, so that it is unknown what is durable, and DamagedStoreError. The
        process must end after both.
        """
        self._failed = frozenset()
        if self._store.environment.format < KAFKA_FORMAT and _have_kafka_batches(writes):
            return self._with_format(KAFKA_FORMAT, writes)
        return self._commit(writes)

    def _commit(self, writes: Sequence[Write]) -> list[Outcome]:
        try:
            return self._attempt(writes)
        except StoreFullError as error:
            full = error
            if len(writes) > 1 and self._store.room.state is not RoomState.FULL:  # a smaller group may fit
                return self._halved(writes, error)
        except (CommitFailedError, DamagedStoreError):
            raise
        except NoTransactionsError:
            return self._with_format(TRANSACTION_FORMAT, writes)
        except Exception as error:  # noqa: BLE001  a bug in one write must not fail the others
            if len(writes) == 1:
                _log.exception("a write failed unexpectedly, the node goes on: %s", type(writes[0]).__name__)
            return self._halved(writes, AppendFailedError(f"the write failed unexpectedly: {error!r}"))
        return self._without_appends(writes, full)

    def _with_format(self, version: int, writes: Sequence[Write]) -> list[Outcome]:
        """Raise the store's format, once in its life for each, and commit the writes."""
        environment = self._store.environment
        try:
            with self._transaction() as txn:
                databases = environment.raise_format(txn, version)
        except StoreFullError as error:
            return self._without_appends(writes, error)
        environment.db, environment.format = databases, version
        return self._commit(writes)

    def _attempt(self, writes: Sequence[Write], refused: StoreFullError | None = None) -> list[Outcome]:
        """Perform one transaction. `refused`: the error with which appends fail."""
        store = self._store
        appended = appended_bytes(writes)
        with self._transaction() as txn:
            if appended and refused is None:
                store.room.check(appended, lambda: store.environment.used_bytes(txn))
            group = WriteGroup(store, txn, self._failed, refused)
            outcomes = group.perform_all(writes)
            group.flush()
        group.publish()
        self._failed = frozenset(group.failed)
        return outcomes

    @contextmanager
    def _transaction(self) -> Iterator[Any]:
        """Begin a write transaction and commit it at the end.

        Raises StoreFullError, CommitFailedError, DamagedStoreError.
        """
        environment = self._store.environment
        try:
            with environment.begin(write=True) as txn:
                yield txn
            environment.after_commit()
        except STRUCTURE_ERRORS as error:
            raise damaged(str(error)) from error
        except lmdb.MapFullError as error:
            self._store.room.on_exhausted()
            text = f"the store has reached store_map_bytes ({environment.options.map_bytes})"
            raise StoreFullError(f"{text}; raise that limit and restart the node") from error
        except (lmdb.TxnFullError, lmdb.BadValsizeError):
            raise  # caused by the group, not by the disk
        except lmdb.Error as error:
            # A full file system can look like EIO. After a panic, an environment writes nothing any more.
            full = isinstance(error, lmdb.DiskError) or self._store.room.is_exhausted()
            if full and not isinstance(error, lmdb.PanicError):
                self._store.room.on_exhausted()
                raise StoreFullError(f"the file system of {environment.path} is full: {error}") from error
            raise CommitFailedError(f"the disk failed a commit to {environment.path}: {error}") from error

    def _without_appends(self, writes: Sequence[Write], error: StoreFullError) -> list[Outcome]:
        """The store is full. Appends fail, and writes that rely on them. Everything else is performed."""
        try:
            return self._attempt(writes, refused=error)
        except StoreFullError as still:
            return self._halved(writes, still)

    def _halved(self, writes: Sequence[Write], error: StorageError) -> list[Outcome]:
        """Try both halves in order. A write that was tried alone has failed."""
        if len(writes) == 1:
            log = log_of(writes[0])
            self._failed |= {log.local} if log is not None else set()
            return [Outcome(writes[0], log, error)]
        middle = len(writes) // 2
        return self._commit(writes[:middle]) + self._commit(writes[middle:])

    def sync(self) -> None:
        """Make all commits durable, at a level where commits are not durable by themselves.

        Raises CommitFailedError.
        """
        try:
            self._store.environment.sync()
        except lmdb.Error as error:
            raise CommitFailedError(f"fsync of {self._store.environment.path} failed: {error}") from error

    def update_room(self) -> None:
        """Measure the free space again, because others may have used or freed some.

        The writer calls this every second.
        """
        environment = self._store.environment
        environment.forget_dead_readers()
        environment.retry_ballast()
        with environment.begin() as txn:
            self._store.room.update(lambda: environment.used_bytes(txn))

    def sweep(self) -> bool:
        """Delete one chunk of dropped data. Return whether more can be deleted now."""
        store = self._store
        if not store.garbage:
            return False
        data, below = next(iter(store.garbage.items()))
        try:
            with self._transaction() as txn:
                rows = Rows(txn, store.environment.db)
                done = delete_chunk(rows, data, below, SWEEP_ROWS, SWEEP_BYTES)
        except StoreFullError as error:
            if not self._sweep_failed:
                _log.error("cannot delete dropped data now, will retry: %s", error)
            self._sweep_failed = True
            return False
        self._sweep_failed = False
        if done:
            del store.garbage[data]
        return bool(store.garbage)
