"""The SQLite storage of `Deduplicator`. It has a *mark*, a row with the record's id, for each record that was handled.

Owns one table, `penstock_done`, and one connection, which a lock protects. The rest of the database belongs to the
application. The database uses a write-ahead log and synchronous=FULL, so a mark is on the disk when `put` or
`transaction` returns. Several processes on one machine may share the file. Marks are limited by age and by number: with
every PURGE_EVERY new marks some of the oldest are deleted.

A record that a restore or a mirror has copied also has *former* ids, oldest first: those in the topics that it came
through. It is marked if any of its ids is. Its row has its present id,
and its first one, by which other copies of the record are recognized.

The mark of a handler that has sent records names its *origin*, the topic in which it was made. It does not count in a
restored or promoted copy of that topic, since those records may be lost.

A mark with an *owner* counts only for that owner. One without counts for all: versions up to 0.21 write no others. They
may share the file during a deploy, so they must find each mark, and a record's first mark has its plain id. As ids are
unique, the marks of further owners have the owner in their id, and are found by `first_id`.
"""

import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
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
_HAS_COLUMN = "SELECT 1 FROM pragma_table_info('penstock_done') WHERE name = ?"
_ADDED_COLUMNS = {
    "first_id": (
        "ALTER TABLE penstock_done ADD COLUMN first_id BLOB",
        "CREATE INDEX penstock_done_by_first_id ON penstock_done (first_id) WHERE first_id IS NOT NULL",
    ),
    "owner": ("ALTER TABLE penstock_done ADD COLUMN owner TEXT",),
    "origin": ("ALTER TABLE penstock_done ADD COLUMN origin BLOB",),
}
_OF_OWNER = "(owner IS NULL OR owner = :owner)"
_OUTDATED = "coalesce(origin != :origin AND substr(origin, 1, 16) = substr(:origin, 1, 16), FALSE)"
_ITSELF = "id IN (:id, :owned_id)"
_MARKED = f"SELECT 1 FROM penstock_done WHERE ({_ITSELF} OR first_id = :id) AND {_OF_OWNER} AND NOT {_OUTDATED}"  # noqa: S608 - constants
_MARKED_ITSELF = f"SELECT 1 FROM penstock_done WHERE {_ITSELF} AND {_OF_OWNER}"  # noqa: S608 - constants
_DELETE_OUTDATED = f"DELETE FROM penstock_done WHERE {_ITSELF} AND {_OF_OWNER} AND {_OUTDATED}"  # noqa: S608 - constants
_INSERT = """
INSERT INTO penstock_done (id, first_id, owner, done_ms, origin) VALUES (?, ?, ?, ?, ?) ON CONFLICT DO NOTHING
"""
_TOO_OLD = "SELECT number FROM penstock_done WHERE done_ms < ? ORDER BY done_ms LIMIT ?"
_TOO_MANY = "SELECT number FROM penstock_done WHERE number <= (SELECT max(number) FROM penstock_done) - ? LIMIT ?"


class DeduplicationError(Exception):
    """The store of marks could not be used. The message has the cause. The record is not marked."""


class DeduplicationRetention(NamedTuple):
    """The limits on the age and the number of the marks that are kept."""

    keep_ms: int
    keep_records: int


class Mark(NamedTuple):
    """What is stored for a record that was handled."""

    ids: tuple[bytes, ...]
    """The id of the record, and then its former ids. None begins with "o"."""
    owner: str | None
    origin: bytes | None = None
    """The id of the first ancestor of the record's topic, and then the id of that topic. None if unknown."""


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
            for column in _ADDED_COLUMNS:
                _add_column(connection, column)
        except BaseException:
            connection.close()
            raise
        if mode != "wal":
            connection.close()
            text = f"{self._path} cannot use a write-ahead log (its journal mode is {mode!r}), so marks are not durable"
            raise DeduplicationError(text)
        return connection

    def has(self, mark: Mark) -> bool:
        """Return whether one of the ids has a mark that counts for this owner."""
        with self._held(), self._wrapping_errors():
            return self._has(mark)

    def has_own(self, mark: Mark) -> bool:
        """Return whether such a mark was made under the present id, and not in another copy of the record."""
        with self._held(), self._wrapping_errors():
            return self._finds(_MARKED_ITSELF, mark.ids[0], mark)

    def put(self, mark: Mark, *, has_outputs: bool = False) -> None:
        """Store a mark, with its origin if its handler `has_outputs`. Return when it is durable."""
        with self._held(), self._wrapping_errors(), self._written():
            self._insert(mark, mark.origin if has_outputs else None)

    @contextmanager
    def transaction(self, mark: Mark, is_done: Callable[[], bool]) -> Iterator[sqlite3.Connection | None]:
        """Yield the connection in a transaction, or None if the record is already marked.

        The transaction also writes the mark. It is rolled back after an exception, and unless `is_done` says so after
        the block. The statements in the block cannot end it.
        """
        with self._held(), self._written():
            with self._wrapping_errors():
                is_marked = self._has(mark)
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
                if is_done():
                    self._insert(mark)  # without its origin: the block's effect on the database outlives any restore
                else:
                    self._connection.execute("ROLLBACK")
                    self._connection.execute("BEGIN")  # an empty one, for `_written` to commit

    def close(self) -> None:
        """Close the database. Marks stay."""
        with self._held():
            self._connection.close()

    def _has(self, mark: Mark) -> bool:
        return any(self._finds(_MARKED, one, mark) for one in mark.ids)

    def _finds(self, query: str, identity: bytes, mark: Mark) -> bool:
        owned_id = _owned_id(identity, mark.owner)
        parameters = {"id": identity, "owned_id": owned_id, "owner": mark.owner, "origin": mark.origin}
        return bool(self._connection.execute(query, parameters).fetchall())

    def _insert(self, mark: Mark, origin: bytes | None = None) -> None:
        (identity, *former), owner, now_ms = mark.ids, mark.owner, self._clock.wall_ms()
        first_id = former[0] if former else None
        self._finds(_DELETE_OUTDATED, identity, mark)
        is_first = self._connection.execute(_INSERT, (identity, first_id, owner, now_ms, origin)).rowcount > 0
        if not is_first and not self._finds(_MARKED_ITSELF, identity, mark):
            self._connection.execute(_INSERT, (_owned_id(identity, owner), first_id or identity, owner, now_ms, origin))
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


def _owned_id(identity: bytes, owner: str | None) -> bytes:
    """Return the id of a mark whose record has a mark of another owner already."""
    name = (owner or "").encode()
    return b"o" + len(name).to_bytes(4) + name + identity


def _add_column(connection: sqlite3.Connection, name: str) -> None:
    """Add the column unless the table has it. Another process may do so at the same time."""
    if connection.execute(_HAS_COLUMN, (name,)).fetchall():
        return
    connection.execute("BEGIN IMMEDIATE")
    for statement in () if connection.execute(_HAS_COLUMN, (name,)).fetchall() else _ADDED_COLUMNS[name]:
        connection.execute(statement)
    connection.execute("COMMIT")


def _deny_commit_and_rollback(action: int, *_: object) -> int:
    return sqlite3.SQLITE_DENY if action == sqlite3.SQLITE_TRANSACTION else sqlite3.SQLITE_OK
