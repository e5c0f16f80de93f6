"""Writes stores of format 3 to 5, with the content of a store of today. The layout is spelled out here once more.

tests/released has what released versions really wrote.
"""

import shutil
import struct
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import lmdb

from penstock.storage import Store, StoreOptions, conversion
from penstock.storage.layout import pack_batch, seal
from penstock.storage.meta_pages import NEW_FILE
from penstock.storage.snapshots import LogSnapshot
from tests.storage.support import batch, settle

TRANSACTIONS = ("aborted", "aborted_known")
SPACES = ("store", "partitions", "batches", "epochs", "times", "producers", "known", "garbage")
INDEX_BYTES = 3_000
"""Those versions had a row of `times` in 64 KiB."""
DROPPED = 4_000_000
"""The data id of a log that was dropped."""
SIGN = 1 << 63

Row = tuple[str, bytes, bytes]


def _sealed(space: str, key: bytes, body: bytes = b"") -> Row:
    return space, key, seal(key, body)


def turn_old(store: Store, version: int = 5, free_bytes: int = 100_000) -> Path:
    """Close a store and put one of an older format in its place, with free pages and with garbage that is not swept."""
    path = store.environment.path
    settle(store)
    rows = list(_rows(store, version))
    store.close()
    shutil.rmtree(path)
    path.mkdir()
    names = SPACES if version == 3 else SPACES + TRANSACTIONS
    with lmdb.open(str(path), map_size=1 << 30, max_dbs=len(names), sync=False, lib_version=NEW_FILE) as environment:
        spaces = {name: environment.open_db(name.encode()) for name in names}
        deleted = [key + b"\0" for space, key, _ in rows if space == "batches"][::3] or [b"\0"]
        with environment.begin(write=True) as txn:
            for space, key, row in sorted(rows, key=lambda row: row[1][4:]):  # the logs grew side by side
                txn.put(key, row, db=spaces[space])
            for key in deleted:
                txn.put(key, b"\1" * (free_bytes // len(deleted)), db=spaces["batches"])
        with environment.begin(write=True) as txn:
            for key in deleted:
                txn.delete(key, db=spaces["batches"])
        length = (environment.info()["last_pgno"] + 1) * environment.stat()["psize"]
    with (path / "data.mdb").open("r+b") as file:
        file.truncate(length + 100_000)
    (path / "penstock.lock").touch()
    return path


def convert_only_the_state(path: Path) -> None:
    """Leave an old store as after the first step of its conversion, with all batches in the old file."""
    with mock.patch.object(conversion._BatchConversion, "run"):
        conversion.convert(path, StoreOptions())


def _rows(store: Store, version: int) -> Iterator[Row]:
    yield _sealed("store", b"format", struct.pack(">I", version))
    with store.environment.begin() as txn:
        for space in ("store", "epochs", "producers", "known", *TRANSACTIONS):
            for key, row in txn.cursor(store.environment.db[space]):
                if bytes(key) not in (b"format", b"salt", b"journal", b"legacy"):
                    yield space, bytes(key), bytes(row)
    for log in store.logs():
        with store.snapshots.of(log.local) as snapshot:
            assert snapshot is not None
            yield from _log(log.local, snapshot, version)
    yield _sealed("garbage", struct.pack(">I", DROPPED), struct.pack(">Q", SIGN - 1))
    yield _sealed("epochs", struct.pack(">Ii", DROPPED, 0), struct.pack(">Qi", 0, -1))
    yield _sealed("producers", struct.pack(">IQ", DROPPED, SIGN), struct.pack(">iqB", 0, 0, 0))
    yield _sealed("known", struct.pack(">IQ", DROPPED, SIGN))
    yield from (_unswept(DROPPED, offset) for offset in range(5))


def _unswept(data: int, offset: int) -> Row:
    key, found = struct.pack(">IQ", data, offset), batch(offset, value=b"garbage" * 1_000)
    return "batches", key, pack_batch(key, found, 0, b"") + found.payload


def _log(local: int, snapshot: LogSnapshot, version: int) -> Iterator[Row]:
    row, data, first = snapshot.row, snapshot.data_id, snapshot.state.first_offset
    maximum, unindexed = -SIGN, 0
    for found, head in snapshot.batches.whole(first, row.state.log_end_offset):
        key = struct.pack(">IQ", data, found.base_offset)
        yield "batches", key, pack_batch(key, found, head.position, head.undo, head.tombstones_since_ms) + found.payload
        maximum, unindexed = max(maximum, head.max_time_ms), unindexed + head.row_bytes
        if unindexed >= INDEX_BYTES:
            yield _sealed("times", struct.pack(">IQQ", data, maximum + SIGN, found.base_offset))
            unindexed = 0
    if first:
        yield _sealed("garbage", struct.pack(">I", data), struct.pack(">Q", first))
        yield _unswept(data, first - 1)
        yield _sealed("times", struct.pack(">IQQ", data, 0, first - 1))
        if version > 3:
            marker = struct.pack(">IQQ", data, 12345 + SIGN, first - 1)
            yield _sealed("aborted", marker, struct.pack(">Q", first - 1))
            yield _sealed("aborted_known", marker)
    sums = (row.end_position, maximum, unindexed, row.rewritten_end, row.cuts)
    body = struct.pack(">16sIIqqqiiQqQqqQqQqI", *row.key, data, *row.state, *sums)
    body += b"".join(struct.pack(">qhq", *transaction) for transaction in row.open.values())
    yield _sealed("partitions", struct.pack(">I", local), body)
