"""Bytes of the data file change under the store: reads give the right data or a DamagedStoreError, never other data.

Now and then LMDB itself ends the process instead; nothing is served then, either.
"""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import lmdb
import pytest

from penstock.protocol.batch import ProducerStamp
from penstock.storage import DamagedStoreError, Log, LogDroppedError, RecordStart, StorageError, Store, Truncate
from penstock.storage.directory import DATA_FILE
from penstock.storage.layout import (
    LOCAL,
    producer_key,
    read_producer_key,
    read_time_key,
    unpack_producer,
    unseal,
)
from tests.storage.support import append, batch, commit, done, new_log, new_store, options

SEED = 7
"""Fixed, so that the suite is the same each time; other seeds: python -m tests.storage.damage_run SEED COUNT KIND."""
ROOT = Path(__file__).parents[2]
KINDS = {"bit": 90, "head": 120, "structure": 90, "astray": 120, "zeros": 80, "sector": 40, "misplaced": 60}
MANY = pytest.mark.parametrize("share", [4, pytest.param(1, marks=pytest.mark.long)], ids=["some", "many"])
"""A quarter of these in the ordinary runs."""


@MANY
@pytest.mark.parametrize("kind", KINDS)
def test_a_damaged_file_never_gives_other_data(kind: str, share: int) -> None:
    count = KINDS[kind] // share
    command = [sys.executable, "-m", "tests.storage.damage_run", str(SEED), str(count), kind]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=280)
    tally = json.loads(ran.stdout)
    print(f"seed {SEED}: {tally}")
    assert tally["bad"] == [], ran.stderr
    assert tally["stopped"] <= 1 + count // 30
    assert tally["damaged"] > count // 10  # else the damage was where nobody reads


def read_space(space: str, key: bytes, log: Log) -> object:
    """Read by way of a row."""
    if space == "producers":
        return log.producer(read_producer_key(key)[1])
    if space == "times":
        return log.find_timestamp(read_time_key(key)[1] + 1, log.state.log_end_offset)
    return log.epochs() if space == "epochs" else log.read(0, log.state.log_end_offset, 2**30)


@pytest.mark.parametrize("space", ["partitions", "batches", "epochs", "times", "producers"])
def test_every_row_is_under_a_checksum(tmp_path: Path, space: str) -> None:
    store = new_store(tmp_path / "store")
    log = new_log(store)
    for index in range(4):
        stamp = ProducerStamp(1, 0, index)
        append(store, log, batch(index, [index * 100], epoch=index, value=b"v" * 70_000, stamp=stamp))
    rows = rows_of(store, space)
    assert rows
    for key, row in rows:
        for changed in flipped(row):
            put(store, space, key, changed)
            with pytest.raises(DamagedStoreError, match="format --join"):
                read_space(space, key, log)
        put(store, space, key, row)
    store.close()


def test_identity_and_start_ids_are_under_a_checksum(tmp_path: Path) -> None:
    store = new_store(tmp_path / "store")
    done(store, RecordStart(b"s" * 16))
    new_log(store)
    rows = rows_of(store, "store")
    store.close()
    assert {key for key, _ in rows} >= {b"format", b"cluster_id", b"node_id", b"store_id", b"start_ids", b"next_id"}
    for key, row in rows:
        for changed in flipped(row):
            raw_put(tmp_path / "store", key, changed)
            with pytest.raises(DamagedStoreError, match="format --join"):
                Store.open(tmp_path / "store", options())
        raw_put(tmp_path / "store", key, row)
    Store.open(tmp_path / "store", options()).close()


def rows_of(store: Store, space: str) -> list[tuple[bytes, bytes]]:
    with store.environment.lmdb.begin() as txn:
        return [(bytes(key), bytes(row)) for key, row in txn.cursor(store.environment.db[space])]


def flipped(row: bytes) -> list[bytes]:
    """The row, with one byte changed, at many places."""
    places = sorted({0, 3, *range(4, min(len(row), 90)), len(row) - 1})
    return [row[:at] + bytes([row[at] ^ 0x10]) + row[at + 1 :] for at in places]


def raw_put(path: Path, key: bytes, row: bytes) -> None:
    with (
        lmdb.open(str(path), max_dbs=8, map_size=1 << 30) as environment,
        environment.begin(write=True, db=environment.open_db(b"store")) as txn,
    ):
        txn.put(key, row)


def test_a_row_that_is_missing_shows(tmp_path: Path) -> None:
    """A search that is led astray finds no row, or others than those asked for."""
    store = new_store(tmp_path / "store")
    log = new_log(store)
    for index in range(4):
        append(store, log, batch(index, epoch=index, stamp=ProducerStamp(index, 0, 0)))
    local, data = LOCAL.pack(log.local), LOCAL.pack(log.local + 1)
    for space, key in (
        ("batches", data + (2).to_bytes(8)),
        ("batches", data + (3).to_bytes(8)),
        ("epochs", data + (0).to_bytes(4)),
        ("epochs", data + (1).to_bytes(4)),
        ("epochs", data + (3).to_bytes(4)),
        ("producers", producer_key(log.local + 1, 0)),
        ("producers", producer_key(log.local + 1, 2)),
        ("producers", producer_key(log.local + 1, 3)),
    ):
        with store.environment.lmdb.begin(write=True) as txn:
            row = txn.pop(key, db=store.environment.db[space])
        assert row is not None
        with pytest.raises(DamagedStoreError):
            read_space(space, key, log)
        if space == "producers":
            with pytest.raises(DamagedStoreError):
                log.replica_seed()
        put(store, space, key, row)
    assert len(log.read(0, 4, 2**20)) == 4
    with store.environment.lmdb.begin(write=True) as txn:
        txn.delete(local, db=store.environment.db["partitions"])
    with pytest.raises(LogDroppedError):
        log.read(0, 4, 2**20)
    store.close()


def test_a_producer_that_does_not_know_a_batch_that_is_cut_shows(tmp_path: Path) -> None:
    store = new_store(tmp_path / "store")
    log = new_log(store)
    append(store, log, batch(0, stamp=ProducerStamp(1, 0, 0)))
    key, earlier = rows_of(store, "producers")[0]
    append(store, log, batch(1, stamp=ProducerStamp(1, 0, 1)))
    put(store, "producers", key, earlier)
    store.remember_producers({(log.local + 1, 1): unpack_producer(unseal(key, earlier))})
    with pytest.raises(DamagedStoreError, match="offset 1 of producer 1"):
        commit(store, Truncate(log, 0, 1))
    store.close()


def put(store: Store, space: str, key: bytes, row: bytes) -> None:
    with store.environment.lmdb.begin(write=True) as txn:
        txn.put(key, row, db=store.environment.db[space])


def test_a_data_file_of_an_earlier_commit_is_refused(tmp_path: Path) -> None:
    """It has all that it says, and not all that was acknowledged."""
    file = tmp_path / "store" / DATA_FILE
    store = new_store(tmp_path / "store")
    log = new_log(store)
    append(store, log, batch(0))
    earlier = file.read_bytes()
    append(store, log, batch(1))
    store.close()
    latest = file.read_bytes()
    file.write_bytes(earlier)
    with pytest.raises(DamagedStoreError, match=r"there was a commit.*format --join"):
        Store.open(tmp_path / "store", options())
    file.write_bytes(latest)
    Store.open(tmp_path / "store", options()).close()


@pytest.mark.parametrize("durability", ["interval", "os"])
def test_below_commit_a_store_may_go_back(tmp_path: Path, durability: str) -> None:
    """Its commits are not durable: a loss of power takes some, and the controller is told."""
    file = tmp_path / "store" / DATA_FILE
    store = new_store(tmp_path / "store", durability=durability)
    log = new_log(store)
    earlier = file.read_bytes()
    append(store, log, batch(0))
    store.close()
    file.write_bytes(earlier)
    for now in (durability, "commit"):
        Store.open(tmp_path / "store", options(durability=now)).close()


READS: dict[str, Callable[[Log], object]] = {
    "batches": lambda log: log.read(0, 4, 2**20),
    "times": lambda log: log.find_timestamp(100, 4),
    "producers": lambda log: log.producer(1),
    "epochs": lambda log: log.epochs(),
    "seed": lambda log: log.replica_seed(),
}


@pytest.mark.parametrize("read", READS)
def test_who_owns_the_store_is_told_of_damage_that_any_read_finds(tmp_path: Path, read: str) -> None:
    store = new_store(tmp_path / "store")
    log = new_log(store)
    for index in range(4):
        stamp = ProducerStamp(1, 0, index)
        append(store, log, batch(index, [index * 100], epoch=index, value=b"v" * 70_000, stamp=stamp))
    for space in ("batches", "times", "producers", "epochs"):
        for key, row in rows_of(store, space):
            put(store, space, key, row[:-1] + bytes([row[-1] ^ 1]))
    told: list[DamagedStoreError] = []
    store.on_damage(told.append)
    with pytest.raises(DamagedStoreError) as raised:
        READS[read](log)
    assert told == [raised.value]
    store.close()
    with pytest.raises(StorageError, match="is closed") as late:
        READS[read](log)
    assert len(told) == 1  # a read that outlives the store is no damage
    assert not isinstance(late.value, DamagedStoreError)
