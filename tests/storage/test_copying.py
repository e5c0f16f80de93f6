"""A store gives back what it can: the same content in less room, whatever comes between."""

import contextlib
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import lmdb
import pytest

from penstock import _system
from penstock.protocol.batch import ProducerStamp
from penstock.storage import (
    Append,
    CommitFailedError,
    DamagedStoreError,
    DropLog,
    ForeignStoreError,
    MoveStart,
    StorageError,
    Store,
    StoreFullError,
    StoreLockedError,
    copying,
    env,
)
from penstock.storage.copying import StoreFootprint, check_room, compact, footprint
from penstock.storage.directory import COPY, DATA_FILE, LOCK_FILE
from penstock.storage.env import StoreOptions
from penstock.storage.meta_pages import DamagedMetaPagesError, read_meta_page, renumber
from tests.storage.damage_run import answers, fill
from tests.storage.support import append, batch, done, formatted, key, new_log, new_store, options, settle
from tests.storage.test_disk_space import BIG, MIB, leave_free_pages, on_disk, small_disk, sweep_all

pytestmark = pytest.mark.long

__all__ = ["small_disk"]  # a fixture

SEED = 7
INLINE_VALUE = b"inline" * 500
ROOT = Path(__file__).parents[2]
KINDS = {"bit": 20, "structure": 20, "zeros": 30, "misplaced": 30}
AT_NIGHT = ("zeros", "misplaced")


def bare() -> StoreOptions:
    """Without a ballast, which would be most of what these small files take."""
    return options(ballast_bytes=0)


def grown(path: Path, free_bytes: int = MIB) -> Path:
    """A store with content, whose state store has much more room than that takes."""
    fill(path)
    with contextlib.closing(Store.open(path, bare())) as store:
        settle(store)
        leave_free_pages(store, free_bytes)
    return path


def test_content_is_the_same_in_less_space(tmp_path: Path) -> None:
    """Batches, epochs, producers, times, moved starts, high watermarks, identity, start ids."""
    path = grown(tmp_path / "store", 10 * MIB)
    expected = answers(path)
    before, after = compact(path, bare(), node_id=1)
    assert after.disk_bytes < before.disk_bytes - 9 * MIB
    assert after.disk_bytes == pytest.approx(before.used_bytes, abs=MIB / 4)
    assert after.disk_bytes == pytest.approx(after.used_bytes, abs=MIB / 4)
    assert answers(path) == expected
    assert sorted(entry.name for entry in path.iterdir()) == [DATA_FILE, "journal", "lock.mdb", LOCK_FILE, "segments"]
    assert (path / DATA_FILE).stat().st_mode & 0o777 == 0o600


def test_the_statistics_are_those_of_all_files_and_segments_are_rewritten_before_they_are_due(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store", ballast_bytes=0)) as store:
        logs = [new_log(store, number) for number in range(3)]
        for log in logs:
            append(store, log, *(batch(at, value=BIG) for at in range(30)))
        settle(store)
        done(store, *(MoveStart(log, 0, 9) for log in logs))
        settle(store)
        append(store, logs[0], batch(30))  # in the journal alone
        found = footprint(store.environment, store.segments)
        assert found[:2] == footprint(store.environment)[:2]
        assert found.disk_bytes == pytest.approx(on_disk(store), rel=0.02)
    assert found.disk_bytes - found.used_bytes == pytest.approx(27 * len(BIG), rel=0.05)
    _, after = compact(tmp_path / "store", bare())
    assert after.disk_bytes == pytest.approx(found.used_bytes, rel=0.02)
    with contextlib.closing(Store.open(tmp_path / "store", bare())) as store:
        assert after.disk_bytes == pytest.approx(on_disk(store), rel=0.02)
        assert [len(log.read(9, 40, 2**40)) for log in store.logs()] == [22, 21, 21]


def test_a_store_goes_on_after_it(tmp_path: Path) -> None:
    path = grown(tmp_path / "store")
    for round_number in range(3):
        with contextlib.closing(Store.open(path, bare())) as store:
            log = store.log(key(0))
            assert log is not None
            end = log.state.log_end_offset
            append(store, log, batch(end, epoch=20, stamp=ProducerStamp(80, 0, round_number)))
            done(store, MoveStart(log, 20, 20 + 2 * round_number))
            sweep_all(store)
        expected = answers(path)
        compact(path, bare())
        assert answers(path) == expected


def test_what_waits_to_be_deleted_is_deleted(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        logs = [new_log(store, number) for number in range(2)]
        done(store, *(Append(log, 0, tuple(batch(at, value=BIG) for at in range(15))) for log in logs))
        settle(store)
        done(store, DropLog(logs[0].key), MoveStart(logs[1], 0, 11))
    before, after = compact(tmp_path / "store", bare())
    assert before.disk_bytes - after.disk_bytes > 26 * len(BIG)
    with contextlib.closing(Store.open(tmp_path / "store", bare())) as store:
        assert store.garbage == {}
        (log,) = store.logs()
        assert [b.base_offset for b in log.read(11, 15, 2**30)] == list(range(11, 15))


def test_no_file_keeps_a_deleted_record(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        gone, kept = (new_log(store, number) for number in range(2))
        append(store, kept, batch(0, value=b"kept"))
        append(store, gone, batch(0, value=b"a secret"))
        done(store, DropLog(gone.key))
    compact(tmp_path / "store", bare())
    assert [file.name for file in tmp_path.rglob("*") if file.is_file() and b"a secret" in file.read_bytes()] == []
    with contextlib.closing(Store.open(tmp_path / "store", bare())) as store:
        assert store.logs()[0].read(0, 1, 2**30) == [batch(0, value=b"kept")]


def test_an_empty_store(tmp_path: Path) -> None:
    path = formatted(tmp_path / "store")
    expected = answers(path)
    compact(path, bare())
    assert answers(path) == expected


def test_an_open_store_is_refused(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store")), pytest.raises(StoreLockedError):
        compact(tmp_path / "store", bare())


def test_another_nodes_store_is_refused(tmp_path: Path) -> None:
    path = formatted(tmp_path / "store")
    with pytest.raises(ForeignStoreError):
        compact(path, bare(), node_id=2)


# ---- the numbers of the commits


def test_commits_are_numbered_on(tmp_path: Path) -> None:
    path = grown(tmp_path / "store")
    for _ in range(2):  # from an even number, and from an odd one
        with contextlib.closing(Store.open(path, bare())) as store:
            new_log(store, 50 + store.environment.commit_number())
        before = read_meta_page(path / DATA_FILE).commit
        compact(path, bare())
        assert before < read_meta_page(path / DATA_FILE).commit <= before + 2


@pytest.mark.parametrize("commits_after", [0, 1])
def test_the_former_file_is_refused_beside_the_note_of_the_copy(tmp_path: Path, commits_after: int) -> None:
    path = grown(tmp_path / "store")
    shutil.copy(path / DATA_FILE, tmp_path / "former")
    compact(path, bare())
    for _ in range(commits_after):
        with contextlib.closing(Store.open(path, bare())) as store:
            new_log(store, 50)
    shutil.copy(tmp_path / "former", path / DATA_FILE)
    with pytest.raises(DamagedStoreError, match="but there was a commit"):
        Store.open(path, bare())


def test_both_heads_of_a_copy_lead_to_its_content(tmp_path: Path) -> None:
    """LMDB's own first head would be an empty environment."""
    path = grown(tmp_path / "store")
    expected = answers(path)
    compact(path, bare())
    data = (path / DATA_FILE).read_bytes()
    head = bytearray(data[:4096])
    newer = read_meta_page(path / DATA_FILE).commit
    head[144:152] = (newer + 1).to_bytes(8, sys.byteorder)
    (path / DATA_FILE).write_bytes(bytes(head) + data[4096:])
    assert answers(path) == expected


def test_only_a_new_copy_is_renumbered(tmp_path: Path) -> None:
    path = grown(tmp_path / "store")
    with pytest.raises(DamagedMetaPagesError, match="not a new copy"):
        renumber(path / DATA_FILE, 10_000)


# ---- room


def with_state(path: Path, count: int) -> StoreFootprint:
    """Make a store of logs with 50 KB each, which stay in the state store."""
    with contextlib.closing(new_store(path, ballast_bytes=0)) as store:
        for number in range(count):
            append(store, new_log(store, number), batch(0, value=BIG[:50_000]))
        settle(store)
        return footprint(store.environment)


def test_without_room_nothing_is_done(small_disk: Path) -> None:
    found = with_state(small_disk / "store", 160)
    before = (small_disk / "store" / DATA_FILE).read_bytes()
    with pytest.raises(StoreFullError) as refused:
        compact(small_disk / "store", bare())
    assert f"needs {found.needed_bytes} bytes, but its file system has {found.free_bytes};" in str(refused.value)
    assert (small_disk / "store" / DATA_FILE).read_bytes() == before


def test_room_that_goes_while_it_copies(small_disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Somebody else's file: the copy is given up, and the room it took is free again."""
    path = small_disk / "store"
    free = with_state(path, 200).free_bytes
    monkeypatch.setattr(copying, "check_room", lambda *_: None)  # as if there was room a moment ago
    with pytest.raises(StoreFullError, match="could not be copied"):
        compact(path, bare())
    assert not (path / COPY).exists()
    with contextlib.closing(Store.open(path, bare())) as store:
        assert store.environment.free_bytes() >= free - MIB
        assert [len(log.read(0, 1, 2**30)) for log in store.logs()] == [1] * 200


def test_a_copy_fits_where_the_check_says_so(small_disk: Path) -> None:
    """Segments need no room, not even those with deleted records, which then stay."""
    path = small_disk / "store"
    with_state(path, 40)
    with contextlib.closing(Store.open(path, bare())) as store:
        append(store, log := new_log(store, 90), *(batch(at, value=BIG) for at in range(40)))
        settle(store)
        done(store, MoveStart(log, 0, 1))
        settle(store)
        found = footprint(store.environment)
    assert found.needed_bytes < found.used_bytes / 2
    (small_disk / "somebody").write_bytes(bytes(found.free_bytes - found.needed_bytes - 64 * 1024))
    compact(path, bare())


def test_what_a_copy_needs() -> None:
    found = StoreFootprint(used_bytes=100 * MIB, disk_bytes=400 * MIB, free_bytes=106 * MIB)
    assert found.needed_bytes == 106 * MIB
    check_room(found, Path())
    with pytest.raises(StoreFullError):
        check_room(found._replace(free_bytes=106 * MIB - 1), Path())


# ---- damage


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=pytest.mark.nightly if kind in AT_NIGHT else ()) for kind in KINDS]
)
def test_a_damaged_store_is_never_copied_into_other_data(kind: str) -> None:
    count = KINDS[kind]
    command = [sys.executable, "-m", "tests.storage.damage_run", str(SEED), str(count), kind, "compact"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=280)
    tally = json.loads(ran.stdout)
    print(f"seed {SEED}: {tally}")
    assert tally["bad"] == [], ran.stderr
    assert tally["stopped"] <= 1 + count // 20
    assert tally["damaged"] > count // 10


def with_inline_batch(path: Path) -> Path:
    with contextlib.closing(Store.open(grown(path), bare())) as store:
        append(store, new_log(store, 91), batch(0, value=INLINE_VALUE))
        settle(store)
    return path


def test_a_damaged_count_of_pages_is_no_full_store(tmp_path: Path) -> None:
    path = formatted(tmp_path / "store")
    data = bytearray((path / DATA_FILE).read_bytes())
    for found in re.finditer(b"epochs", data):
        data[found.end() + 12] ^= 1  # behind its name, LMDB's MDB_db has eight bytes and then the branch pages
    (path / DATA_FILE).write_bytes(data)
    with pytest.raises(DamagedStoreError, match="pages in use"):
        compact(path, bare())


def test_a_damaged_row_that_nobody_has_read_yet_stops_it(tmp_path: Path) -> None:
    path = with_inline_batch(tmp_path / "store")
    data = bytearray((path / DATA_FILE).read_bytes())
    data[data.index(INLINE_VALUE)] ^= 1
    (path / DATA_FILE).write_bytes(data)
    former = (path / DATA_FILE).stat().st_ino
    with pytest.raises(DamagedStoreError, match="checksum"):
        compact(path, bare())
    assert (path / DATA_FILE).stat().st_ino == former
    assert not (path / COPY).exists()


def test_a_copy_that_the_disk_spoils_is_not_taken(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The store itself is whole: that is no reason to give it up."""
    path = with_inline_batch(tmp_path / "store")
    expected = answers(path)
    numbered = renumber

    def spoil(file: Path, after: int) -> int:
        with file.open("r+b") as data:
            content = data.read()
            data.seek(content.index(INLINE_VALUE))
            data.write(b"\xff")
        return numbered(file, after)

    monkeypatch.setattr(copying, "renumber", spoil)
    with pytest.raises(StorageError, match="is not what was written to it") as refused:
        compact(path, bare())
    assert not isinstance(refused.value, DamagedStoreError | CommitFailedError)
    assert answers(path) == expected


# ---- crashes


@pytest.mark.nightly
def test_kill_9_at_any_step_leaves_the_store_or_its_copy(tmp_path: Path) -> None:
    path = grown(tmp_path / "store")
    command = [sys.executable, "-m", "tests.storage.compact_run", str(path), "1"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=280)
    tally = json.loads(ran.stdout)
    print(tally)
    assert tally["wrong"] == [], ran.stderr
    assert tally["former"] > 30
    assert tally["kills"] - tally["former"] > 3  # some came after the copy had the store's name


def test_the_copy_is_durable_before_its_name_and_the_name_before_the_note(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So that a loss of power leaves one of the two as well, and no note beside the former file that refuses it."""
    path = grown(tmp_path / "store")
    steps = list[str]()

    def followed(module: object, name: str, told: str) -> None:
        real = getattr(module, name)

        def call(*arguments: object) -> object:
            steps.append(told)
            return real(*arguments)

        monkeypatch.setattr(module, name, call)

    followed(copying, "renumber", "written")
    followed(copying, "check_state", "checked")
    followed(_system, "sync_file", "synced")
    followed(Path, "replace", "named")
    followed(env, "note_commit", "noted")
    compact(path, bare())
    at = steps.index("written")  # opening the store notes how far its journal is synced
    assert steps[at : at + 6] == ["written", "synced", "checked", "named", "synced", "noted"]


@pytest.fixture
def unfinished(tmp_path: Path) -> Iterator[Path]:
    path = grown(tmp_path / "store")
    (path / COPY).mkdir()
    for name in (DATA_FILE, LOCK_FILE, "lock.mdb"):
        (path / COPY / name).write_bytes(b"half")
    yield path
    assert not (path / COPY).exists()


def test_an_unfinished_copy_goes_at_the_next_start(unfinished: Path) -> None:
    Store.open(unfinished, bare()).close()


def test_an_unfinished_copy_goes_at_the_next_attempt(unfinished: Path) -> None:
    compact(unfinished, bare())


def test_a_copy_with_intact_but_other_rows_is_not_taken(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = with_inline_batch(tmp_path / "store")
    expected = answers(path)

    def lose_rows(file: Path, after: int) -> int:
        commit = renumber(file, after)
        with lmdb.open(str(file), subdir=False, lock=False, max_dbs=1, map_size=1 << 30) as copy:
            inline = copy.open_db(b"inline")
            with copy.begin(write=True) as txn:
                txn.drop(inline, delete=False)
        return commit

    monkeypatch.setattr(copying, "renumber", lose_rows)
    with pytest.raises(StorageError, match="it has different rows"):
        compact(path, bare())
    assert answers(path) == expected
