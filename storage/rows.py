"""Reads and writes the rows (key-value pairs) of the store's LMDB database, with a CRC in each to detect damage.

LMDB has no page checksums. A damaged branch page can lead a search to rows that are intact, but not the right ones. So
a row is accepted only with the right CRC, and a missing row only if its neighbours are in order around the gap.
"""

from collections.abc import Iterator
from typing import Any

import lmdb

from penstock.storage.errors import StorageError
from penstock.storage.layout import LOCAL, damaged, seal, unseal
from penstock.storage.system_errors import remedy_of

MAX_KEY = 64
STRUCTURE_ERRORS = (
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.InvalidError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
)
"""LMDB's errors for pages that are not what it wrote."""


def unreadable(what: str, error: Exception) -> StorageError:
    """Return the error for a file that cannot be opened or read. It is damage, unless a resource is lacking."""
    remedy = "try again" if isinstance(error, lmdb.ReadersFullError) else remedy_of(error)
    return damaged(f"{what}: {error}") if remedy is None else StorageError(f"{what}: {error}; {remedy}")


class ChecksummedRows:
    """All key spaces (named databases) in one LMDB transaction. Not thread-safe, and valid only until it ends."""

    def __init__(self, txn: Any, databases: dict[str, Any]) -> None:
        self.txn = txn
        self.databases = databases

    def get(self, space: str, key: bytes) -> bytes | None:
        """Return the content of a row, or None. Raises DamagedStoreError."""
        row = self.txn.get(key, db=self.databases[space])
        if row is not None:
            return unseal(key, row)
        with self.txn.cursor(self.databases[space]) as cursor:
            if self._seek(space, cursor, key):
                _check_order(key, key_of(cursor), strict=True)
                _check_row(cursor)
        return None

    def put(self, space: str, key: bytes, body: bytes) -> None:
        """Write a row."""
        self.txn.put(key, seal(key, body), db=self.databases[space])

    def delete(self, space: str, key: bytes) -> bool:
        """Delete a row if it exists, and return whether it did."""
        return bool(self.txn.delete(key, db=self.databases[space]))

    def scan(self, space: str, first: bytes) -> Iterator[tuple[bytes, memoryview]]:
        """Yield keys and unchecked rows in order, from `first` on, while they have its 4-byte prefix (a log's id).

        The space must not change meanwhile.
        """
        prefix, before, strict = first[: LOCAL.size], first, False
        with self.txn.cursor(self.databases[space]) as cursor:
            has_row = self._seek(space, cursor, first)
            while has_row:
                key = key_of(cursor)
                _check_order(before, key, strict=strict)
                if key[: LOCAL.size] != prefix:
                    return
                yield key, cursor.value()
                before, strict = key, True
                has_row = self._following(space, cursor, key)

    def all(self, space: str) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and contents of all rows of a space. Checks that none is missing."""
        for key, row in self.walk(space):
            yield key, unseal(key, row)

    def walk(self, space: str) -> Iterator[tuple[bytes, memoryview]]:
        """Yield keys and unchecked rows of a whole space, in order. Checks that none is missing."""
        count, before = 0, b""
        with self.txn.cursor(self.databases[space]) as cursor:
            has_row = cursor.first()
            while has_row:
                key = key_of(cursor)
                _check_order(before, key, strict=True)
                yield key, cursor.value()
                count, before = count + 1, key
                has_row = self._following(space, cursor, key)
        expected = self.count(space)
        if count != expected:
            raise damaged(f"{space} has {count} rows instead of {expected}")

    def count(self, space: str) -> int:
        """Return the number of rows of a space, as LMDB has noted it."""
        entries: int = self.txn.stat(self.databases[space])["entries"]
        return entries

    def keys_from(self, space: str, first: bytes) -> Iterator[bytes]:
        """Yield all keys of a space from `first` on."""
        with self.txn.cursor(self.databases[space]) as cursor:
            has_row = cursor.set_range(first) if first else cursor.first()
            while has_row:
                key = key_of(cursor)
                yield key
                has_row = self._following(space, cursor, key)

    def last(self, space: str, local: int, before: bytes | None = None) -> tuple[bytes, memoryview] | None:
        """Return the last row under an id. With `before`: the last one whose key is lower than that."""
        limit = before if before is not None else LOCAL.pack(local + 1)
        with self.txn.cursor(self.databases[space]) as cursor:
            if self._seek(space, cursor, limit):
                _check_order(limit, key_of(cursor), strict=False)
                has_row = cursor.prev()
            else:
                has_row = cursor.last()
            if not has_row:
                return None
            key = key_of(cursor)
            _check_order(key, limit, strict=True)
            return (key, cursor.value()) if key[: LOCAL.size] == LOCAL.pack(local) else None

    def pop(self, space: str, first: bytes, until: bytes) -> Iterator[tuple[bytes, memoryview]]:
        """Yield the rows from `first` to below `until`, in order. Each is deleted when the next one is requested."""
        before, strict = first, False
        with self.txn.cursor(self.databases[space]) as cursor:
            has_row = self._seek(space, cursor, first)
            while has_row:
                key = key_of(cursor)
                _check_order(before, key, strict=strict)
                if key >= until:
                    return
                yield key, cursor.value()
                before, strict = key, True
                has_row = cursor.delete() and len(cursor.key()) > 0  # delete() moves to the next row, if there is one

    def _seek(self, space: str, cursor: Any, key: bytes) -> bool:
        """Move the cursor to the first row at or after `key`. Raises DamagedStoreError if the result cannot be trusted.

        The row before it must have a lower key and be intact. If its slot in the page is damaged, searches skip it.
        A piece of an inline block need not be intact: that costs only its block, and the index shows if one is missing.
        """
        with self.txn.cursor(self.databases[space]) as probe:
            if probe.prev() if probe.set_range(key) else probe.last():
                lower = key_of(probe)
                _check_order(lower, key, strict=True)
                if space != "inline":
                    _check_row(probe)
                if probe.prev():
                    _check_order(key_of(probe), lower, strict=True)
        return bool(cursor.set_range(key))

    def _following(self, space: str, cursor: Any, key: bytes) -> bool:
        """Move the cursor to the row after `key`, by a search that must not skip another row.

        LMDB aborts the process if a cursor steps to a page that is not a leaf, or searches from there. The probe
        prevents that.
        """
        after = key + b"\0"
        with self.txn.cursor(self.databases[space]) as probe:
            if not (probe.prev() if probe.set_range(after) else probe.last()) or key_of(probe) != key:
                raise damaged(f"the row after key {key.hex()} is missing")
        return bool(cursor.set_range(after))


def key_of(cursor: Any) -> bytes:
    """Return the key under the cursor."""
    key = cursor.key()
    if len(key) > MAX_KEY:
        raise damaged(f"a key has {len(key)} bytes")
    return bytes(key)


def _check_row(cursor: Any) -> None:
    """Check the CRC of the row under the cursor."""
    unseal(key_of(cursor), cursor.value())


def _check_order(lower: bytes, higher: bytes, *, strict: bool) -> None:
    if lower > higher or (strict and lower == higher):
        raise damaged(f"key {higher.hex()} comes after {lower.hex()}")
