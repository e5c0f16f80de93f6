"""The SQLite storage of `Deduplicator`. It has a *mark*, a row with the record's id, for each record that was handled.

Owns one table, `penstock_done`, and one connection, which a lock protects. The rest of the database belongs to the
application. The database uses a write-ahead log and synchronous=FULL, so a mark is on the disk when `put` or
`transaction` returns. Several processes on one machine may share the file. Marks are limited by age and by number: with
every PURGE_EVERY new marks some of the oldest are deleted.

A record that a restore or a mirror has copied also has *former* ids, oldest first: those in the topics that it came
through. It is marked if any of its ids is. Its row has its present id, which is all that versions up to 0.18 look for,
and its first one, by which other copies of the record are recognized.
"""

import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from penstock.client.clock import Clock

LOCK_TIMEOUT_S = 30.0
"""How long to wait for another process that has locked the database."""
OPEN_AGAIN_S = 0.02
PURGE_EVERY = 1_000
PURGE_ROWS = 10_000
"""How many rows one purge deletes at most, for each of the two limits."""
_TABLES = """
CREATE TABLE IF NOT EXISTS penstock_done (number INTEGER PRIMARY KEY AUTOINCREMENT, id BLOB NOT NULL UNIQUE,
    done_ms INTEGER NOT NULL);
CREATE INDEX IF NOT EXISTS penstock_done_by_time ON penstock_done (done_ms);
"""
_HAS_FIRST_ID = "SELECT 1 FROM pragma_table_info('penstock_done') WHERE name = 'first_id'"
_ADD_FIRST_ID = (
    "ALTER TABLE penstock_done ADD COLUMN first_id BLOB",
    "CREATE INDEX penstock_done_by_first_id ON penstock_done (first_id) WHERE first_id IS NOT NULL",
)
_MARKED = "SELECT 1 FROM penstock_done WHERE id = :id OR first_id = :id"
_MARKED_ITSELF = "SELECT 1 FROM penstock_done WHERE id = :id"
_TOO_OLD = "SELECT number FROM penstock_done WHERE done_ms < ? ORDER BY done_ms LIMIT ?"
_TOO_MANY = "SELECT number FROM penstock_done WHERE number <= (SELECT max(number) FROM penstock_done) - ? LIMIT ?"


class DeduplicationError(Exception):
    """The store of marks could not be used. The message has the cause. The record is not marked."""


class DeduplicationRetention(NamedTuple):
    """The limits on the age and the number of the marks that are kept."""

    keep_ms: int
    keep_records: int


class DeduplicationStore:
    """The SQLite table with a mark for each record that was handled. Thread-safe."""

    def __init__(self, path: Path, bounds: DeduplicationRetention, clock: Clock) -> None:
        self._path = path
        self._retention = bounds
        self._clock = clock
        self._lock = threading.Lock()
        self._owner: int | None = None
        """Id of the thread that holds the lock."""
        self._puts = 0
        with self._wrapping_errors():
            self._connection = self._open()

    def _open(self) -> sqlite3.Connection:
        """Connect, and try again while the database is busy.

        SQLite waits for locks by itself, but not when it switches a database to a write-ahead log.
        """
        deadline_ms = self._clock.monotonic_ms() + LOCK_TIMEOUT_S * 1000
        while True:
            try:
                return self._connect()
            except sqlite3.OperationalError as error:
                # The low byte of an extended result code is SQLite's primary code.
                busy = error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY
                if not busy or self._clock.monotonic_ms() >= deadline_ms:
                    raise
            time.sleep(OPEN_AGAIN_S)

    def _connect(self) -> sqlite3.Connection:
        connection = sqlite3.connect(self._path, timeout=LOCK_TIMEOUT_S, isolation_level=None, check_same_thread=False)
        try:
            (mode,) = connection.execute("PRAGMA journal_mode=WAL").fetchone()
            connection.execute("PRAGMA synchronous=FULL")
            connection.executescript(_TABLES)
            _add_first_id(connection)
        except BaseException:
            connection.close()
            raise
        if mode != "wal":
            connection.close()
            text = f"{self._path} cannot use a write-ahead log (its journal mode is {mode!r}), so marks are not durable"
            raise DeduplicationError(text)
        return connection

    def has(self, identity: bytes, *former: bytes) -> bool:
        """Return whether this id is marked."""
        with self._held(), self._wrapping_errors():
            return self._has(identity, *former)

    def has_own(self, identity: bytes) -> bool:
        """Return whether a mark was made under this very id, and not in another copy of the record."""
        with self._held(), self._wrapping_errors():
            return bool(self._connection.execute(_MARKED_ITSELF, {"id": identity}).fetchall())

    def put(self, identity: bytes, *former: bytes) -> None:
        """Mark this id. Return when the mark is durable."""
        with self._held(), self._wrapping_errors(), self._written():
            self._insert(identity, *former)

    @contextmanager
    def transaction(self, identity: bytes, *former: bytes) -> Iterator[sqlite3.Connection | None]:
        """Yield the connection in a transaction that also writes the mark, or None if the id is already marked.

        An exception rolls the transaction back. The statements in the block cannot end the transaction.
        """
        with self._held(), self._written():
            with self._wrapping_errors():
                is_marked = self._has(identity, *former)
            if is_marked:
                yield None
                return
            self._connection.set_authorizer(_deny_commit_and_rollback)
            try:
                yield self._connection
            except sqlite3.DatabaseError as error:
                if "not authorized" in str(error):
                    error.add_note("transaction() commits by itself: use no COMMIT, ROLLBACK or executescript in it")
                raise
            finally:
                self._connection.set_authorizer(None)
            with self._wrapping_errors():
                self._insert(identity, *former)

    def close(self) -> None:
        """Close the database. Marks stay."""
        with self._held():
            self._connection.close()

    def _has(self, identity: bytes, *former: bytes) -> bool:
        return any(self._connection.execute(_MARKED, {"id": one}).fetchall() for one in (identity, *former))

    def _insert(self, identity: bytes, *former: bytes) -> None:
        now_ms = self._clock.wall_ms()
        statement = "INSERT INTO penstock_done (id, done_ms, first_id) VALUES (?, ?, ?) ON CONFLICT DO NOTHING"
        self._connection.execute(statement, (identity, now_ms, former[0] if former else None))
        if self._puts % PURGE_EVERY == 0:
            self._purge(now_ms)
        self._puts += 1

    def _purge(self, now_ms: int) -> None:
        for rows, bound in ((_TOO_OLD, now_ms - self._retention.keep_ms), (_TOO_MANY, self._retention.keep_records)):
            self._connection.execute(f"DELETE FROM penstock_done WHERE number IN ({rows})", (bound, PURGE_ROWS))  # noqa: S608 - constants of this module

    @contextmanager
    def _written(self) -> Iterator[None]:
        """Run the block in one transaction. An exception rolls it back."""
        with self._wrapping_errors():
            self._connection.execute("BEGIN IMMEDIATE")
        try:
            yield
            with self._wrapping_errors():
                self._connection.execute("COMMIT")
        except BaseException:
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            raise

    @contextmanager
    def _held(self) -> Iterator[None]:
        """Take the lock. A thread that already holds it gets an error, because it would wait for itself."""
        if self._owner == threading.get_ident():
            raise DeduplicationError(
                "this thread is in a transaction() of the same store: do not await or mark records inside the block"
            )
        with self._lock:
            self._owner = threading.get_ident()
            try:
                yield
            finally:
                self._owner = None

    @contextmanager
    def _wrapping_errors(self) -> Iterator[None]:
        """Raise SQLite's errors in the block as DeduplicationError."""
        try:
            yield
        except sqlite3.Error as error:
            raise DeduplicationError(f"the store of marks at {self._path} failed: {error}") from error


def _add_first_id(connection: sqlite3.Connection) -> None:
    """Add the column unless the table has it. Another process may do so at the same time."""
    if connection.execute(_HAS_FIRST_ID).fetchall():
        return
    connection.execute("BEGIN IMMEDIATE")
    for statement in () if connection.execute(_HAS_FIRST_ID).fetchall() else _ADD_FIRST_ID:
        connection.execute(statement)
    connection.execute("COMMIT")


def _deny_commit_and_rollback(action: int, *_: object) -> int:
    return sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_TRANSACTION else sqlite3.SQLITE_OK


# Former names, which programs may still import.
Bounds = DeduplicationRetention
Marks = DeduplicationStore
