"""The file of a store of format 3 to 5, which had all batches of all logs. It is read until none of them is needed.

Of its key spaces, these are still used:
    batches   p, base_offset -> the batch's row, as in `layout`
    times     p, running maximum timestamp, base_offset -> nothing    sparse: one in 64 KiB
"""

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lmdb

from penstock.storage.layout import OFFSET_KEY, BatchHead, damaged, offset_key, unpack_head, unseal
from penstock.storage.meta_pages import EXISTING_FILE
from penstock.storage.rows import Rows, key_of

LEGACY_FILE = "legacy.mdb"
_TIME_KEY = struct.Struct(">IQQ")
_SIGN = 1 << 63


class LegacyFile:
    """See batches.Legacy. Any thread may use it. The file is closed when nobody has this object any more."""

    def __init__(self, path: Path) -> None:
        self._lmdb = lmdb.open(
            str(path),
            map_size=1,
            max_dbs=2,
            subdir=False,
            readonly=True,
            lock=False,
            readahead=False,
            lib_version=EXISTING_FILE,
        )
        self._db = {name: self._lmdb.open_db(name.encode(), create=False) for name in ("batches", "times")}

    def heads(self, data: int, start: int, end: int) -> Iterator[tuple[int, BatchHead]]:
        """See batches.Legacy."""
        return ((OFFSET_KEY.unpack(key)[1], head) for key, _, head in self._walk(data, start, end))

    def rows(self, data: int, start: int, end: int) -> Iterator[tuple[bytes, memoryview]]:
        """See batches.Legacy."""
        return ((key, row) for key, row, _ in self._walk(data, start, end))

    def _walk(self, data: int, start: int, end: int) -> Iterator[tuple[bytes, memoryview, BatchHead]]:
        expected = start
        with self._lmdb.begin(buffers=True) as txn, txn.cursor(self._db["batches"]) as cursor:
            found = _seek(cursor, offset_key(data, start))
            while expected < end:
                key = key_of(cursor) if found else b""
                if len(key) != OFFSET_KEY.size or OFFSET_KEY.unpack(key)[0] != data:
                    raise damaged(f"local partition {data} has no batch at offset {expected}")
                row = cursor.value()
                head, base = unpack_head(key, row), OFFSET_KEY.unpack(key)[1]
                if not (base == expected or (expected == start and base < start)) or head.last_offset < expected:
                    raise damaged(f"local partition {data} has no batch at offset {expected}, but one at {base}")
                yield key, row, head
                expected = head.last_offset + 1
                found = expected >= end or cursor.set_key(offset_key(data, expected))

    def indexed_before(self, data: int, timestamp_ms: int) -> int:
        """See batches.Legacy."""
        with self._lmdb.begin(buffers=True) as txn:
            found = Rows(txn, self._db).last("times", data, _TIME_KEY.pack(data, timestamp_ms + _SIGN, 0))
            if found is None:
                return 0
            unseal(*found)
            return int(_TIME_KEY.unpack(found[0])[2])


def _seek(cursor: Any, key: bytes) -> bool:
    """Move the cursor to the batch that contains an offset: the last one that does not begin after it."""
    if not cursor.set_range(key):
        return bool(cursor.last())
    return key_of(cursor) == key or bool(cursor.prev())
