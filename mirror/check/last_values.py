"""Tracks each key's last value in a compacted partition and in its copy, for `penstock mirror check`.

Keys are kept as digests of 128 bits. When there are too many for memory, they spill to a temporary SQLite database,
whose file SQLite deletes.
"""

import sqlite3
from collections.abc import Iterator
from hashlib import blake2b

SOURCE, COPY = 0, 1
ABSENT = -1
"""The key has no record, or its last one is a tombstone."""
KEY_BYTES = 300
"""What a key takes in memory."""
MOST_KEYS = 50_000
"""The most keys that are held in memory. Writing more at once would hold up the event loop."""
_WRITE = """INSERT INTO keys VALUES (?1, coalesce(?2, -1), coalesce(?3, -1))
ON CONFLICT (digest) DO UPDATE SET source = coalesce(?2, source), copy = coalesce(?3, copy)"""
_DIFFERING = {
    SOURCE: "SELECT source, copy FROM keys WHERE source > copy ORDER BY source",
    COPY: "SELECT copy, source FROM keys WHERE copy > source ORDER BY copy",
}


class LastValueTable:
    """The offsets of each key's last values. Methods raise sqlite3.Error if the file cannot be written."""

    def __init__(self, memory_bytes: int) -> None:
        self._most_keys = max(1, min(MOST_KEYS, memory_bytes // 2 // KEY_BYTES))
        self._cache_kib = max(64, memory_bytes // 4 // 1024)  # sorting takes as much again
        self._recent: dict[bytes, list[int | None]] = {}
        """The latest offsets of each key on each side. None means that the file's value applies."""
        self._file: sqlite3.Connection | None = None

    def note(self, key: bytes, offset: int, *sides: int) -> None:
        """Note the next record of a key on these sides. `offset` is ABSENT for a tombstone."""
        offsets = self._recent.setdefault(blake2b(key, digest_size=16).digest(), [None, None])
        for side in sides:
            offsets[side] = offset
        if len(self._recent) >= self._most_keys:
            self._write()

    def forget(self, key: bytes) -> None:
        """Let a key count as equal."""
        self.note(key, ABSENT, SOURCE, COPY)

    def has_differences(self) -> bool:
        """Return whether any key's last values are at different offsets."""
        if self._file is None:
            return any(_or_absent(source) != _or_absent(copy) for source, copy in self._recent.values())
        return self._write().execute("SELECT 1 FROM keys WHERE source != copy LIMIT 1").fetchone() is not None

    def newer_on(self, side: int) -> Iterator[tuple[int, int]]:
        """For each key whose value is newer on `side`, yield its offsets on this side and the other, in order."""
        if self._file is not None:
            return iter(self._write().execute(_DIFFERING[side]))
        offset_pairs = ((_or_absent(offsets[side]), _or_absent(offsets[1 - side])) for offsets in self._recent.values())
        return iter(sorted((own, other) for own, other in offset_pairs if own > other))

    def close(self) -> None:
        """Delete the file."""
        if self._file is not None:
            self._file.close()

    def _write(self) -> sqlite3.Connection:
        if self._file is None:
            self._file = sqlite3.connect("")
            self._file.executescript(
                f"PRAGMA journal_mode = OFF; PRAGMA temp_store = FILE; PRAGMA cache_size = -{self._cache_kib};"
                "CREATE TABLE keys (digest BLOB PRIMARY KEY, source INTEGER, copy INTEGER) WITHOUT ROWID"
            )
        with self._file:
            self._file.executemany(_WRITE, ((digest, *self._recent[digest]) for digest in sorted(self._recent)))
        self._recent.clear()
        return self._file


def _or_absent(offset: int | None) -> int:
    return ABSENT if offset is None else offset
