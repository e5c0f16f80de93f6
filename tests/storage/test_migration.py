"""A store of format 3 to 5 is migrated whole, and its file gives back what is not needed and nothing else.

test_migration_model.py has all kinds of writes on such a store, and tests/released what released versions wrote.
"""

import contextlib
import errno
import os
import shutil
import struct
from array import array
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import lmdb
import pytest

from penstock import _system
from penstock.storage import (
    CheckpointHighWatermark,
    Committer,
    DamagedBlockError,
    DamagedStoreError,
    DropLog,
    Log,
    LogBatch,
    MoveStart,
    PartitionKey,
    StorageError,
    Store,
    Truncate,
    checkpoints,
    directory,
    legacy,
)
from penstock.storage.checkpoints import LegacyMigrationScheduler
from penstock.storage.errors import ForeignStoreError
from penstock.storage.layout import offset_key
from penstock.storage.legacy import BATCHES, LEGACY_FILE
from penstock.storage.lmdb_pages import LmdbPageReader
from penstock.storage.meta_pages import DamagedMetaPagesError, check_commit_number, note_commit, read_meta_page
from tests.storage.old_format import turn_old
from tests.storage.support import (
    SimulatedCrash,
    append,
    batch,
    done,
    key,
    new_log,
    new_store,
    options,
    settle,
    use_small_limits,
)
from tests.storage.test_disk_space import small_disk  # noqa: F401  a fixture

MIB = 1024 * 1024
SIZES = (700, 1_500, 9_000, 40, 21_000, 1_200)
"""Rows in leaves, and rows in overflow pages."""
BATCHES_EACH = 60
SMALL = {"ballast_bytes": 0, "journal_bytes": 64 * 1024}

Content = dict[PartitionKey, list[LogBatch]]


def content(store: Store) -> Content:
    return {log.key: log.read(log.state.first_offset, log.state.log_end_offset, 1 << 40) for log in store.logs()}


def write_old(path: Path, batches: int, free_bytes: int = 100_000) -> Content:
    store = new_store(path, ballast_bytes=0)
    for number in (1, 2, 3):
        log = new_log(store, number)
        append(store, log, *(batch(at, value=os.urandom(SIZES[at % len(SIZES)])) for at in range(batches)))
        done(store, CheckpointHighWatermark(log, batches // 2))
    written = content(store)
    turn_old(store, free_bytes=free_bytes)
    return written


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Content]:
    path = tmp_path_factory.mktemp("old") / "store"
    return path, write_old(path, BATCHES_EACH)


@pytest.fixture
def old(original: tuple[Path, Content], tmp_path: Path) -> Path:
    return Path(shutil.copytree(original[0], tmp_path / "store"))


@pytest.fixture
def written(original: tuple[Path, Content]) -> Content:
    return dict(original[1])


@pytest.fixture
def stay(monkeypatch: pytest.MonkeyPatch) -> Iterator[pytest.MonkeyPatch]:
    """No batch is moved until this is undone."""
    monkeypatch.setattr(checkpoints, "MOVE_BYTES", 100_000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LegacyMigrationScheduler, "_fits", lambda *_: False)
        yield patch


@pytest.fixture
def no_holes(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    monkeypatch.setattr(legacy, "punch", refuse)


def opened(path: Path, **changes: Any) -> contextlib.closing[Store]:
    return contextlib.closing(Store.open(path, options(**SMALL, **changes)))


def log_of(store: Store, number: int) -> Log:
    log = store.log(key(number))
    assert log is not None
    return log


def disk_bytes(file: Path) -> int:
    return file.stat().st_blocks * 512


def files(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir()}


# ---- the migration


def crash_before_call(patch: pytest.MonkeyPatch, number: int) -> None:
    """From this call on that changes or syncs a file, nothing has an effect."""
    calls = count()

    def guarded(call: Callable[..., object]) -> Callable[..., object]:
        def guard(*args: Any, **named: Any) -> object:
            if next(calls) >= number:
                raise SimulatedCrash
            return call(*args, **named)

        return guard

    for owner, names in (
        (Path, ("rename", "unlink", "mkdir", "touch")),
        (os, ("truncate",)),
        (_system, ("sync_file",)),
    ):
        for name in names:
            patch.setattr(owner, name, guarded(getattr(owner, name)))


def test_a_crash_at_any_step_loses_nothing(old: Path, written: Content, tmp_path: Path) -> None:
    names = set()
    for number in count():
        path = Path(shutil.copytree(old, tmp_path / str(number)))
        with pytest.MonkeyPatch.context() as patch, contextlib.suppress(SimulatedCrash):
            crash_before_call(patch, number)
            with opened(path):
                break
        names.add(frozenset(file.name for file in path.iterdir()) & {"data.mdb", "format.tmp", LEGACY_FILE})
        with opened(path) as store:
            assert content(store) == written, number
    assert len(names) == 4, "before, with a new state store, between the two renames, and after"


def test_the_store_of_another_node_is_not_migrated(old: Path) -> None:
    before = files(old)
    with pytest.raises(ForeignStoreError):
        Store.open(old, node_id=2)
    assert files(old) == before


def test_to_a_former_version_the_state_store_is_newer_and_the_legacy_file_is_outdated(old: Path) -> None:
    """It makes this check before it reads the format."""
    with (old / "penstock.lock").open("r+b") as lock:
        note_commit(lock.fileno(), read_meta_page(old / "data.mdb").commit)
        with opened(old) as store:
            check_commit_number(old, lock.fileno(), read_meta_page(old / "data.mdb").commit)
            new_log(store, 4)
        with pytest.raises(DamagedMetaPagesError):
            check_commit_number(old, lock.fileno(), read_meta_page(old / LEGACY_FILE).commit)


def test_a_migrated_store_that_lacks_its_state_store_is_refused(old: Path) -> None:
    with opened(old):
        (old / "data.mdb").unlink()
    with pytest.raises(DamagedStoreError, match=r"data\.mdb is missing"):
        Store.open(old)


def fill_up(disk: Path) -> Path:
    with (disk / "somebody").open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(MIB))
    return disk / "somebody"


@pytest.mark.usefixtures("no_holes")
def test_a_disk_without_any_room_refuses_the_migration_and_keeps_the_store(small_disk: Path) -> None:  # noqa: F811
    path = small_disk / "store"
    written = write_old(path, 2, free_bytes=0)
    os.truncate(path / "data.mdb", LmdbPageReader(path / "data.mdb").length)
    filler = fill_up(small_disk)
    with pytest.raises(StorageError, match="could not be created") as refusal:
        Store.open(path, options(**SMALL))
    assert not isinstance(refusal.value, DamagedStoreError)
    filler.unlink()
    with opened(path) as store:
        assert content(store) == written


def test_a_full_disk_is_migrated_in_the_room_of_the_free_pages(
    small_disk: Path,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(checkpoints, "MOVE_BYTES", 200_000)
    path = small_disk / "store"
    written = write_old(path, BATCHES_EACH, free_bytes=4 * MIB)
    os.truncate(path / "data.mdb", LmdbPageReader(path / "data.mdb").length)
    fill_up(small_disk)
    with opened(path) as store:
        settle(store)
        assert content(store) == written
    assert not (path / LEGACY_FILE).exists()


def test_a_migration_keeps_ballast_for_deleting(small_disk: Path) -> None:  # noqa: F811
    """The old ballast is smaller than the new one, and others take whatever is free."""
    path = small_disk / "store"
    write_old(path, 20, free_bytes=0)
    with (path / "data.mdb").open("r+b") as file:
        _system.allocate(file.fileno(), LmdbPageReader(path / "data.mdb").length, 2 * MIB)
    fill_up(small_disk)
    with contextlib.closing(Store.open(path, options())) as store:
        assert not store.environment.has_ballast
        (small_disk / "more").mkdir()
        fill_up(small_disk / "more")
        done(store, *(DropLog(log.key) for log in store.logs()))
        settle(store)
    assert not (path / LEGACY_FILE).exists()


# ---- holes


@pytest.mark.usefixtures("stay")
def test_free_pages_go_back_also_if_their_list_is_a_tree_with_branches(old: Path, written: Content) -> None:
    """Its keys are numbers in the machine's byte order."""
    with lmdb.open(str(old), map_size=1 << 30, max_dbs=16, sync=False) as environment:
        garbage = environment.open_db(b"garbage")
        with environment.begin():  # no page is used again
            for _ in range(600):
                with environment.begin(write=True, db=garbage) as txn:
                    txn.put(b"x", b"\1" * 8_000)
                    txn.put(b"y", b"")
            with environment.begin(write=True, db=garbage) as txn:
                txn.delete(b"x")
                txn.delete(b"y")
    pages = LmdbPageReader(old / "data.mdb")
    with opened(old) as store:
        settle(store)
        assert content(store) == written
    assert disk_bytes(old / LEGACY_FILE) < 1.2 * pages.trees[BATCHES].pages * pages.page_bytes < pages.length / 4


def test_no_hole_hits_a_batch_that_a_start_would_need(
    old: Path, written: Content, stay: pytest.MonkeyPatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    punch, sizes = legacy.punch, []

    def checked(descriptor: int, position: int, size: int) -> None:
        punch(descriptor, position, size)
        assert content(store) == written
        sizes.append(os.fstat(descriptor).st_blocks)

    steps: list[Callable[[], object]] = [
        lambda: done(store, MoveStart(log_of(store, 1), 0, 17)),
        lambda: done(store, Truncate(log_of(store, 3), 0, 41)),
        lambda: done(store, DropLog(key(2))),
        stay.undo,
    ]
    written[key(1)] = written[key(1)][17:]
    for number, step in enumerate(steps):
        with opened(old) as store, monkeypatch.context() as patch:
            before = disk_bytes(old / LEGACY_FILE)
            step()
            if number == 1:
                written[key(3)] = written[key(3)][:41]
            elif number == 2:
                del written[key(2)]
            patch.setattr(legacy, "punch", checked)
            settle(store)
            assert content(store) == written
            assert sizes[-1] * 512 < before - 80_000
    assert not (old / LEGACY_FILE).exists()


def test_a_reader_whose_batches_become_holes_finds_them_in_their_new_place(old: Path, stay: pytest.MonkeyPatch) -> None:
    with opened(old) as store:
        damage: list[DamagedStoreError] = []
        store.on_damage(damage.append)
        log, looks = log_of(store, 1), count()
        stay.undo()

        def look(_: int, summaries: Iterator[Any]) -> list[int]:
            if not next(looks):
                while len(store.segments.legacy) > 1:
                    Committer(store).sweep()
                store.checkpoints._legacy.release(store.checkpoints._submit, lambda: None)
                assert (old / LEGACY_FILE).exists()
            return [summary.base_offset for summary in summaries]

        assert log.look_at_oldest(BATCHES_EACH, look) == list(range(BATCHES_EACH))
        assert (next(looks), damage) == (2, [])


@pytest.mark.usefixtures("stay")
def test_a_hole_in_a_batch_that_is_needed_is_damage(old: Path) -> None:
    with opened(old) as store:
        pages = LmdbPageReader(old / LEGACY_FILE)
        node = next(node for node in pages.nodes(pages.trees[BATCHES]) if isinstance(node.value, int))
        with (old / LEGACY_FILE).open("r+b") as file:
            legacy.punch(file.fileno(), pages.run_of(node)[0] * pages.page_bytes, pages.page_bytes)
        with pytest.raises(DamagedStoreError):
            content(store)


@pytest.mark.usefixtures("stay")
def test_another_file_that_has_got_the_name_gets_no_hole(old: Path) -> None:
    with opened(old) as store:
        other = b"\1" * (old / LEGACY_FILE).stat().st_size
        (old / LEGACY_FILE).rename(old / "moved")
        (old / LEGACY_FILE).write_bytes(other)
        settle(store)
    assert (old / LEGACY_FILE).read_bytes() == other


@pytest.mark.usefixtures("no_holes")
def test_without_holes_the_file_goes_as_soon_as_the_rest_of_its_batches_fits(
    old: Path, written: Content, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    use_small_limits(monkeypatch)
    with opened(old, limit_bytes=int(disk_bytes(old / "data.mdb") / 0.81)) as store:
        settle(store)
        assert store.room.share_used() > 0.75
        assert (len(store.segments.legacy), store.segments.file_bytes) == (3, 0)
        assert "cannot give space back bit by bit" in caplog.text
        done(store, DropLog(key(1)), DropLog(key(2)), MoveStart(log_of(store, 3), 0, 30))
        settle(store)
        assert content(store) == {key(3): written[key(3)][30:]}
    assert not (old / LEGACY_FILE).exists()


@pytest.mark.usefixtures("no_holes")
def test_a_few_batches_do_not_keep_a_file_that_fills_the_store(old: Path, written: Content) -> None:
    with opened(old, limit_bytes=disk_bytes(old / "data.mdb") // 2) as store:
        done(store, DropLog(key(1)), DropLog(key(2)))
        settle(store)
        assert content(store) == {key(3): written[key(3)]}
    assert not (old / LEGACY_FILE).exists()


# ---- damage, and files that do not belong together


def tree_page(file: Path, space: bytes) -> tuple[LmdbPageReader, int]:
    """Return where the root of a key space is in the file."""
    pages = LmdbPageReader(file)
    return pages, pages.trees[space].root * pages.page_bytes


def pointers(file: Path, page: int) -> list[int]:
    """Return where the first three nodes of a page are in the file."""
    return [page + at for at in struct.unpack_from("=3H", file.read_bytes(), page + 16)]


@pytest.mark.parametrize("text", ["checksum", "not in order", "2 rows instead of 3"])
def test_damaged_rows_of_logs_are_not_migrated(old: Path, text: str) -> None:
    """Else a log would get a wrong state under a new checksum, or be missing."""
    file = old / "data.mdb"
    _, page = tree_page(file, b"partitions")
    first, second, _ = (at - page for at in pointers(file, page))
    position, content = {
        "checksum": (first + 60, b"?"),
        "not in order": (16, struct.pack("=2H", second, first)),
        "2 rows instead of 3": (12, struct.pack("=H", 16 + 2 * 2)),
    }[text]
    with file.open("r+b") as data:
        os.pwrite(data.fileno(), content, page + position)
    before = file.read_bytes()
    with pytest.raises(DamagedStoreError, match=text):
        Store.open(old)
    assert (file.read_bytes() == before, (old / LEGACY_FILE).exists()) == (True, False)


@pytest.mark.parametrize(
    ("space", "text"), [("producers", "lacks its key space"), ("aborted", "lacks its key space"), ("store", "identity")]
)
def test_an_old_store_that_lacks_a_part_is_not_migrated(old: Path, space: str, text: str) -> None:
    with lmdb.open(str(old), map_size=1 << 30, max_dbs=16, sync=False) as environment:
        database = environment.open_db(space.encode())
        with environment.begin(write=True, db=database) as txn:
            txn.delete(b"store_id") if space == "store" else txn.drop(database)
    with pytest.raises(DamagedStoreError, match=text):
        Store.open(old)


def test_an_old_file_that_was_cut_short_is_not_migrated(old: Path) -> None:
    os.truncate(old / "data.mdb", LmdbPageReader(old / "data.mdb").length - 1)
    with pytest.raises(DamagedStoreError, match="cut short"):
        Store.open(old)


def test_an_old_file_that_is_put_back_is_not_migrated_again(old: Path, original: tuple[Path, Content]) -> None:
    """Its second migration would give up all that was written since. A power loss may take the lock file's note."""
    with opened(old) as store:
        append(store, log_of(store, 1), batch(BATCHES_EACH))
    for name in ("data.mdb", "penstock.lock"):
        shutil.copy(original[0] / name, old / name)
    with pytest.raises(DamagedStoreError, match="older than the files beside it"):
        Store.open(old)


def test_the_legacy_file_of_another_store_is_refused(old: Path, tmp_path: Path) -> None:
    """It has intact batches under the same keys."""
    with opened(old):
        write_old(tmp_path / "other", BATCHES_EACH + 6)
    shutil.copy(tmp_path / "other" / "data.mdb", old / LEGACY_FILE)
    with pytest.raises(DamagedStoreError, match="not the file that was migrated"):
        Store.open(old)


def test_a_state_store_that_is_larger_than_expected_is_made_again(
    old: Path, written: Content, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directory, "_FIRST_MAP_BYTES", 4096)
    monkeypatch.setattr(directory, "_STATE_GROWTH", 0)
    with opened(old) as store:
        assert content(store) == written


@pytest.mark.usefixtures("stay")
def test_a_batch_that_the_legacy_file_lacks_is_not_skipped(old: Path) -> None:
    with (
        lmdb.open(str(old), map_size=1 << 30, max_dbs=16, sync=False) as environment,
        environment.begin(write=True, db=environment.open_db(BATCHES)) as txn,
    ):
        assert txn.delete(offset_key(2, 7))
    with opened(old) as store, pytest.raises(DamagedBlockError) as raised:
        content(store)
    assert (raised.value.start, raised.value.end) == (7, 8)


@pytest.mark.usefixtures("stay")
@pytest.mark.parametrize("text", ["in use and", "not in order"])
def test_a_damaged_list_of_free_pages_costs_no_batch(
    old: Path, written: Content, text: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A page that is in use takes the place of one or two free ones."""
    pages, data = LmdbPageReader(old / "data.mdb"), bytearray((old / "data.mdb").read_bytes())
    listed = max(map(pages.value, pages._free_rows(pages._free.root, pages._free.height)), key=len)
    numbers, used = array("Q", listed), pages.trees[BATCHES].root
    if text == "not in order":
        numbers[1 if used < numbers[2] else numbers[0]] = used
    else:
        numbers[1:] = array("Q", sorted([used, *numbers[2:]], reverse=True))
        numbers[0] -= 1
    at = data.index(listed)
    data[at : at + len(listed)] = numbers.tobytes()
    (old / "data.mdb").write_bytes(data)
    with opened(old) as store:
        settle(store)
        assert content(store) == written
    assert text in caplog.text


@pytest.mark.usefixtures("stay")
def test_a_damaged_pointer_makes_no_hole_of_a_leaf_that_is_needed(
    old: Path, written: Content, caplog: pytest.LogCaptureFixture
) -> None:
    """The first leaf of a log that is dropped seems to be one of another log."""
    file = old / "data.mdb"
    pages, page = tree_page(file, BATCHES)
    keys, children = pages.branch(pages.trees[BATCHES].root)
    needed = next(child for first, child in zip(keys, children, strict=True) if first > offset_key(4, 10))
    with file.open("r+b") as data:
        os.pwrite(data.fileno(), struct.pack("=I", needed), pointers(file, page)[0])
    with opened(old) as store:
        done(store, DropLog(key(1)))
        settle(store)
        assert content(store) == {key(2): written[key(2)], key(3): written[key(3)]}
    assert "are not those that lead to it" in caplog.text


@pytest.mark.usefixtures("stay")
def test_no_hole_is_made_before_the_index_could_be_read(old: Path, written: Content) -> None:
    """The first step learns which batches are needed. It is repeated if it finds no slot in the table of readers."""
    with opened(old, max_readers=8) as store:
        with contextlib.ExitStack() as readers:
            with contextlib.suppress(lmdb.ReadersFullError):
                while True:
                    readers.enter_context(store.environment.begin())
            Committer(store).sweep()
        clock = count(0, checkpoints.RETRY_MS)
        store.environment.now_ms = lambda: next(clock)
        for _ in range(3):
            Committer(store).sweep()
        assert store.environment.legacy_spare_bytes == 0
        assert content(store) == written
