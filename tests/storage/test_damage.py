"""The files of a store change under it: reads give the right data or a DamagedStoreError, never other data.

Now and then LMDB itself ends the process instead; nothing is served then, either.
"""

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import lmdb
import pytest

from penstock.protocol.batch import ProducerStamp
from penstock.storage import (
    Append,
    Committer,
    DamagedBlockError,
    DamagedStoreError,
    Flush,
    Log,
    LogBatch,
    MoveStart,
    RecordStart,
    StorageError,
    Store,
    Truncate,
)
from penstock.storage.directory import DATA_FILE, JOURNAL_FILE, LOCK_FILE, SEGMENTS
from penstock.storage.integrity import check_state
from penstock.storage.journal import ALIGN
from penstock.storage.journal_records import MOVE_START, RECORD
from penstock.storage.layout import (
    LOCAL,
    offset_key,
    producer_key,
    read_producer_key,
    unpack_producer,
    unseal,
)
from penstock.storage.snapshots import LogSnapshotSource
from tests.storage.damage_run import written
from tests.storage.integrity import check_integrity
from tests.storage.support import append, batch, commit, done, new_log, new_store, options, settle

pytestmark = pytest.mark.long

SEED = 7
"""Fixed, so that the suite is the same each time; other seeds: python -m tests.storage.damage_run SEED COUNT KIND."""
LAST_PAGE_AT = 136
"""Where the first meta page has the number of the last page, on a machine of 64 bits."""
ROOT = Path(__file__).parents[2]
KINDS = {"bit": 24, "head": 40, "structure": 30, "astray": 40, "zeros": 24, "sector": 12, "misplaced": 20}
KINDS |= {"segment:head": 20, "segment:structure": 24, "segment:misplaced": 12, "journal:bit": 12}
AT_NIGHT = ("head", "astray", "zeros", "misplaced")


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=pytest.mark.nightly if kind in AT_NIGHT else ()) for kind in KINDS]
)
def test_a_damaged_file_never_gives_other_data(kind: str) -> None:
    count = KINDS[kind]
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
    if space == "partitions":  # a node has it in memory; a compaction reads it
        with LogSnapshotSource(log._snapshots.environment).of(log.local) as snapshot:
            return snapshot and snapshot.row
    return log.epochs() if space == "epochs" else log.read(0, log.state.log_end_offset, 2**30)


def stored_log(store: Store) -> Log:
    """A log of four batches with an epoch and a block each. The first two are in a segment, the others inline."""
    log = new_log(store)
    for index, size in enumerate((70_000, 70_000, 10, 10)):
        stamp = ProducerStamp(1, 0, index)
        append(store, log, batch(index, [index * 100], epoch=index, value=b"v" * size, stamp=stamp))
        settle(store)
    return log


@pytest.mark.parametrize("space", ["partitions", "blocks", "inline", "segments", "epochs", "producers"])
def test_every_row_is_under_a_checksum(tmp_path: Path, space: str) -> None:
    store = new_store(tmp_path / "store")
    log = stored_log(store)
    rows = [(key, row) for key, row in rows_of(store, space) if space != "segments" or any(key[4:])]  # of files
    assert rows
    for key, row in rows:
        for changed in flipped(row):
            put(store, space, key, changed)
            with pytest.raises(DamagedStoreError, match="at offset" if space == "inline" else "replace-store"):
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
    assert {key for key, _ in rows} >= {b"salt", b"journal"}
    for key, row in rows:
        for changed in flipped(row):
            raw_put(tmp_path / "store", key, changed)
            with pytest.raises(DamagedStoreError, match="replace-store"):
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
        settle(store)
    data = LOCAL.pack(log.local + 1)
    for space, key in (
        ("blocks", data + (0).to_bytes(8)),
        ("blocks", data + (2).to_bytes(8)),
        ("blocks", data + (3).to_bytes(8)),
        ("inline", data + (2).to_bytes(8) + bytes(4)),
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
    store.close()


def test_a_producer_that_does_not_know_a_batch_that_is_cut_shows(tmp_path: Path) -> None:
    store = new_store(tmp_path / "store")
    log = new_log(store)
    append(store, log, batch(0, stamp=ProducerStamp(1, 0, 0)))
    settle(store)
    key, earlier = rows_of(store, "producers")[0]
    append(store, log, batch(1, stamp=ProducerStamp(1, 0, 1)))
    settle(store)
    put(store, "producers", key, earlier)
    store.remember_producers({(log.local + 1, 1): unpack_producer(unseal(key, earlier))})
    with pytest.raises(DamagedStoreError, match="offset 1 of producer 1"):
        commit(store, Truncate(log, 0, 1))
    store.close()


def put(store: Store, space: str, key: bytes, row: bytes) -> None:
    with store.environment.lmdb.begin(write=True) as txn:
        txn.put(key, row, db=store.environment.db[space])


@pytest.mark.parametrize("durability", ["commit", "interval", "os"])
def test_a_state_store_of_an_earlier_commit_is_refused(tmp_path: Path, durability: str) -> None:
    """It has all that it says, and not all that was acknowledged. Its commits are durable at every level."""
    file, chosen = tmp_path / "store" / DATA_FILE, options(durability=durability, ballast_bytes=0)
    store = new_store(tmp_path / "store", durability=durability, ballast_bytes=0)
    log = new_log(store)
    earlier = written(file)
    done(store, Append(log, 0, (batch(0),)), Flush(log))
    store.close()
    latest = written(file)
    restore(file, earlier)
    with pytest.raises(DamagedStoreError, match=r"there was a commit.*replace-store"):
        Store.open(tmp_path / "store", chosen)
    restore(file, latest)
    Store.open(tmp_path / "store", chosen).close()


def restore(file: Path, content: bytes | bytearray) -> None:
    length = file.stat().st_size
    file.write_bytes(content)
    os.truncate(file, length)


@pytest.mark.parametrize("durability", ["interval", "os"])
def test_below_commit_the_journal_may_go_back_to_its_last_sync(tmp_path: Path, durability: str) -> None:
    """Its groups are not durable: a loss of power takes some, and the controller is told."""
    file = tmp_path / "store" / JOURNAL_FILE
    store = new_store(tmp_path / "store", durability=durability)
    log = new_log(store)
    append(store, log, batch(0))
    Committer(store).sync()
    earlier = file.read_bytes()
    append(store, log, batch(1))
    store.close()
    file.write_bytes(earlier)
    for now in (durability, "commit"):
        assert batches_of(tmp_path / "store", durability=now) == [batch(0)]


def batches_of(path: Path, **changes: object) -> list[LogBatch]:
    with contextlib.closing(Store.open(path, options(ballast_bytes=0, **changes))) as store:
        return [each for log in store.logs() for each in log.read(0, log.state.log_end_offset, 2**30)]


# ---- whole files

FIRST, SECOND = f"{SEGMENTS}/000000000002.mdb", f"{SEGMENTS}/000000000003.mdb"


def grow(store: Store, value: bytes) -> None:
    """Give each of two logs a block in a segment, and a batch in the journal."""
    logs = [new_log(store, number) for number in (1, 2)]
    for log in logs:
        append(store, log, batch(log.state.log_end_offset, value=(value + bytes([log.local])) * 40_000))
        settle(store)
    for log in logs:
        append(store, log, batch(log.state.log_end_offset, value=value))


@pytest.fixture(scope="module")
def stores(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the stores `own`, `older`, which is a copy from before, and `other`, which has the same shape."""
    folder = tmp_path_factory.mktemp("stores")
    for name, value in (("other", b"b"), ("own", b"a")):
        with contextlib.closing(new_store(folder / name, ballast_bytes=0)) as store:
            grow(store, value)
            if name == "own":
                copy(folder / name, folder / "older")
            grow(store, value)
    return folder


def copy(source: Path, target: Path) -> None:
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


@pytest.fixture
def own(stores: Path, tmp_path: Path) -> Path:
    copy(stores / "own", tmp_path / "own")
    return tmp_path / "own"


@pytest.mark.parametrize("name", [DATA_FILE, JOURNAL_FILE, SEGMENTS])
def test_a_missing_file_is_noticed_at_the_start(own: Path, name: str) -> None:
    (own / name).rename(own.parent / "away")
    with pytest.raises(DamagedStoreError, match=r"is missing.*replace-store"):
        Store.open(own, options())
    (own.parent / "away").rename(own / name)
    assert len(batches_of(own)) == 8


@pytest.mark.parametrize("share", [0, 0.5, 0.8])
def test_a_journal_that_was_cut_short_is_noticed_at_the_start(own: Path, share: float) -> None:
    os.truncate(own / JOURNAL_FILE, int(share * len(written(own / JOURNAL_FILE))))
    with pytest.raises(DamagedStoreError, match="replace-store"):
        Store.open(own, options())


@pytest.mark.parametrize("share", [None, 0, 0.5, 0.8])
def test_a_segment_that_is_missing_or_cut_short_is_reported_and_the_store_starts(
    own: Path, share: float | None
) -> None:
    if share is None:
        (own / FIRST).unlink()
    else:
        os.truncate(own / FIRST, int(share * len(written(own / FIRST))))
    with contextlib.closing(Store.open(own, options())) as store:
        told: list[DamagedBlockError] = []
        store.on_damage(told.append)
        damaged, other = store.logs()
        assert [(each.key, each.segment) for each in told] == [(damaged.key, 2)]
        assert len(other.read(0, 4, 2**30)) == 4


@pytest.mark.parametrize("name", [DATA_FILE, JOURNAL_FILE, FIRST])
@pytest.mark.parametrize("source", ["older", "other"])
def test_an_older_file_or_one_of_another_store_is_noticed(stores: Path, own: Path, source: str, name: str) -> None:
    length = (own / name).stat().st_size
    copy(stores / source / name, own / name)
    os.truncate(own / name, max(length, (own / name).stat().st_size))  # the length alone shall not tell
    with pytest.raises(DamagedStoreError, match="at offset" if name == FIRST else "replace-store"):
        batches_of(own)


def test_an_older_state_store_costs_no_segment_when_it_is_refused(stores: Path, own: Path) -> None:
    (own / DATA_FILE).rename(own.parent / "away")
    copy(stores / "older" / DATA_FILE, own / DATA_FILE)
    with pytest.raises(DamagedStoreError):
        Store.open(own, options())
    (own.parent / "away").rename(own / DATA_FILE)
    assert batches_of(own) == batches_of(stores / "own")


RUNNING: dict[str, Callable[[Path], object]] = {
    "missing": lambda path: (path / FIRST).unlink(),
    "cut short": lambda path: os.truncate(path / FIRST, 3 * ALIGN),
    "empty": lambda path: os.truncate(path / FIRST, 0),
    "another segment": lambda path: shutil.copy(path / SECOND, path / FIRST),
    "noise": lambda path: (path / FIRST).write_bytes(b"noise" * 100_000),
}


@pytest.mark.parametrize("how", RUNNING)
def test_a_segment_that_is_damaged_under_a_running_store(own: Path, how: str) -> None:
    with contextlib.closing(Store.open(own, options(ballast_bytes=0))) as store:
        told: list[DamagedStoreError] = []
        store.on_damage(told.append)
        RUNNING[how](own)
        with pytest.raises(DamagedBlockError, match="at offset 0") as raised:
            store.logs()[0].read(0, 1, 1)
        assert told == [raised.value]
        with pytest.raises(DamagedStoreError):
            check_integrity(store)


@pytest.mark.parametrize("bit", [12, 24, 40, 50, 63])
def test_a_segment_that_claims_a_huge_size_is_still_read(own: Path, bit: int) -> None:
    content = bytearray((own / FIRST).read_bytes())
    content[LAST_PAGE_AT + bit // 8] ^= 1 << bit % 8
    (own / FIRST).write_bytes(content)
    assert len(batches_of(own)) == 8


@pytest.mark.parametrize("group", [-2, -1], ids=["before a later one", "the last"])
@pytest.mark.parametrize("noted", [True, False], ids=["noted", "after a loss of power"])
def test_only_a_last_group_that_nobody_calls_synced_may_be_torn(own: Path, group: int, *, noted: bool) -> None:
    whole = batches_of(own)
    content = bytearray(written(own / JOURNAL_FILE))
    content[group * ALIGN + 100] ^= 1
    restore(own / JOURNAL_FILE, content)
    if not noted:
        (own / LOCK_FILE).unlink()
    if noted or group == -2:
        with pytest.raises(DamagedStoreError, match=r"missing in the journal.*replace-store"):
            batches_of(own)
    else:
        assert batches_of(own) == whole[:-1]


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
    log = stored_log(store)
    for space in ("blocks", "producers", "epochs"):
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


# ---- rows and groups that contradict each other


def remove(store: Store, space: str, key: bytes) -> None:
    with store.environment.lmdb.begin(write=True) as txn:
        assert txn.delete(key, db=store.environment.db[space])


def test_a_segment_whose_row_is_missing_is_damage_of_the_store(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path)) as store:
        log = stored_log(store)
        remove(store, "segments", rows_of(store, "segments")[-1][0])
        for look in (lambda: log.read(0, 1, 1), lambda: check_state(store)):
            with pytest.raises(DamagedStoreError, match=r"the row of segment 2.*replace-store"):
                look()
    with contextlib.closing(Store.open(tmp_path, options())) as store:
        done(store, MoveStart(store.logs()[0], 9, 2), Flush(store.logs()[0]))
        with pytest.raises(DamagedStoreError, match=r"the row of segment 2.*is missing"):
            Committer(store).sweep()


def test_an_inline_block_that_the_index_lacks_is_not_skipped(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path)) as store:
        log = stored_log(store)
        remove(store, "blocks", offset_key(log.local + 1, 2))
        append(store, log, batch(4, epoch=3, value=b"v" * 70_000))
        with pytest.raises(DamagedStoreError, match="is missing in the index"):
            settle(store)


@pytest.mark.parametrize("name", [b"cluster_id", b"store_id", b"salt", b"journal"])
def test_a_store_that_lacks_a_row_of_its_own_is_refused(tmp_path: Path, name: bytes) -> None:
    """Without the salt or the cursor, the journal would seem empty."""
    with contextlib.closing(new_store(tmp_path)) as store:
        append(store, new_log(store), batch(0))
        remove(store, "store", name)
    with pytest.raises(DamagedStoreError, match="identity is incomplete"):
        Store.open(tmp_path, options())


@pytest.mark.parametrize("kind", [MOVE_START, 99], ids=["of an older epoch", "of an unknown kind"])
def test_a_group_that_cannot_be_replayed_is_not_skipped(tmp_path: Path, kind: int) -> None:
    with contextlib.closing(new_store(tmp_path)) as store:
        log = new_log(store)
        append(store, log, batch(0, epoch=1))
        store.journal.append([RECORD.pack(kind, log.local, 0, 1)], RECORD.size)
    with pytest.raises(DamagedStoreError, match=r"journal.*replace-store"):
        Store.open(tmp_path, options())


def test_a_cut_in_a_segment_that_is_missing_fails_alone(own: Path) -> None:
    (own / FIRST).unlink()
    with contextlib.closing(Store.open(own, options(ballast_bytes=0))) as store:
        damaged, other = store.logs()
        outcomes = commit(store, Truncate(damaged, 0, 0), Truncate(other, 0, 2))
        assert [type(outcome.error) for outcome in outcomes] == [DamagedBlockError, type(None)]
        assert (damaged.state.log_end_offset, other.state.log_end_offset) == (4, 2)
