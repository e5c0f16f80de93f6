"""A store of format 3 to 5 is converted whole, and its file gives back what is not needed and nothing else.

test_conversion_model.py has all kinds of writes on such a store, and tests/released what released versions wrote.
"""

import contextlib
import errno
import hashlib
import logging
import os
import re
import shutil
import struct
import tarfile
from array import array
from collections.abc import Callable
from itertools import chain, count
from pathlib import Path
from typing import Any

import lmdb
import pytest

from penstock import _system
from penstock.storage import (
    CheckpointHighWatermark,
    DamagedBlockError,
    DamagedStoreError,
    DropLog,
    Log,
    LogBatch,
    PartitionKey,
    StorageError,
    Store,
    StoreFullError,
    conversion,
)
from penstock.storage.blocks import UNREADABLE
from penstock.storage.conversion import LEGACY_FILE
from penstock.storage.directory import DAMAGED_FILE
from penstock.storage.env import StoreEnvironment
from penstock.storage.errors import ForeignStoreError
from penstock.storage.layout import damaged, offset_key
from penstock.storage.lmdb_pages import LmdbPageReader
from penstock.storage.meta_pages import DamagedMetaPagesError, check_commit_number, note_commit, read_meta_page
from penstock.storage.old_store import BATCHES
from penstock.storage.repair import file_of, read_range
from tests.storage.integrity import check_integrity
from tests.storage.old_format import convert_only_the_state, turn_old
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
)
from tests.storage.test_disk_space import small_disk  # noqa: F401  a fixture

MIB = 1024 * 1024
SIZES = (700, 1_500, 9_000, 40, 21_000, 1_200)
"""Rows in leaves, and rows in overflow pages."""
BATCHES_EACH = 60
SMALL = {"ballast_bytes": 0, "journal_bytes": 64 * 1024}
NO_ROOM = r"needs about \d+ bytes of free space.*, and its file system has \d+. Nothing is lost"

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


@pytest.fixture(autouse=True)
def small_portions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conversion, "PORTION_BYTES", 250_000)


@pytest.fixture
def no_holes(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    monkeypatch.setattr(_system, "punch_hole", refuse)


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


# ---- crashes and full disks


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
        (_system, ("sync_file", "punch_hole", "flush_drive")),
    ):
        for name in names:
            patch.setattr(owner, name, guarded(getattr(owner, name)))


def test_a_crash_at_any_step_loses_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The worlds of the store (tests/simulation/store) also lose power."""
    monkeypatch.setattr(conversion, "PORTION_BYTES", 60_000)
    written = write_old(old := tmp_path / "old", 6)
    names = set()
    for number in chain(range(16), count(16, 3)):  # most of the later ones make holes
        path = Path(shutil.copytree(old, tmp_path / str(number)))
        with pytest.MonkeyPatch.context() as patch, contextlib.suppress(SimulatedCrash):
            crash_before_call(patch, number)
            with opened(path):
                break
        names.add(frozenset(file.name for file in path.iterdir()) & {"data.mdb", "format.tmp", LEGACY_FILE})
        with opened(path) as store:
            assert (content(store), list(store.environment.early_damage)) == (written, []), number
            assert set(store.environment.segments.lengths()) == set(store.segments.files())
        assert not list(path.glob("legacy*"))
        shutil.rmtree(path)
    assert len(names) >= 4, "before, with a new state store, between the two renames, and after"


def test_the_store_of_another_node_is_not_converted(old: Path) -> None:
    before = files(old)
    with pytest.raises(ForeignStoreError):
        Store.open(old, node_id=2)
    assert files(old) == before


def test_to_a_former_version_the_state_store_is_newer_and_the_legacy_file_is_outdated(old: Path) -> None:
    """It makes this check before it reads the format."""
    with (old / "penstock.lock").open("r+b") as lock:
        note_commit(lock.fileno(), read_meta_page(old / "data.mdb").commit)
        convert_only_the_state(old)
        check_commit_number(old, lock.fileno(), read_meta_page(old / "data.mdb").commit)
        with contextlib.closing(StoreEnvironment(old, options(**SMALL))) as environment:
            environment.after_commit()
        with pytest.raises(DamagedMetaPagesError):
            check_commit_number(old, lock.fileno(), read_meta_page(old / LEGACY_FILE).commit)


def test_a_converted_store_that_lacks_its_state_store_is_refused(old: Path) -> None:
    convert_only_the_state(old)
    (old / "data.mdb").unlink()
    with pytest.raises(DamagedStoreError, match=r"data\.mdb is missing"):
        Store.open(old)


def fill_up(disk: Path) -> Path:
    with (disk / "somebody").open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(MIB))
    return disk / "somebody"


@pytest.mark.usefixtures("no_holes")
def test_a_disk_without_any_room_refuses_the_conversion_and_keeps_the_store(small_disk: Path) -> None:  # noqa: F811
    path = small_disk / "store"
    written = write_old(path, 2, free_bytes=0)
    os.truncate(path / "data.mdb", LmdbPageReader(path / "data.mdb").length)
    filler = fill_up(small_disk)
    with pytest.raises(StoreFullError, match=NO_ROOM):
        Store.open(path, options(**SMALL))
    filler.unlink()
    with opened(path) as store:
        assert content(store) == written


def test_a_full_disk_is_converted_in_the_room_of_the_free_pages(small_disk: Path) -> None:  # noqa: F811
    path = small_disk / "store"
    written = write_old(path, BATCHES_EACH, free_bytes=4 * MIB)
    os.truncate(path / "data.mdb", LmdbPageReader(path / "data.mdb").length)
    fill_up(small_disk)
    with opened(path) as store:
        settle(store)
        assert content(store) == written
    assert not (path / LEGACY_FILE).exists()


def test_a_disk_that_fills_up_meanwhile_ends_the_conversion_until_there_is_room(
    small_disk: Path,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    path = small_disk / "store"
    written = write_old(path, BATCHES_EACH)
    with monkeypatch.context() as patch:
        patch.setattr(conversion._BatchConversion, "_report", lambda _: fill_up(small_disk))
        with pytest.raises(StoreFullError, match=NO_ROOM):
            Store.open(path, options(**SMALL))
    assert list((path / "segments").iterdir())
    (small_disk / "somebody").unlink()
    with opened(path) as store:
        assert content(store) == written


@pytest.mark.usefixtures("no_holes")
def test_without_holes_all_batches_must_fit_beside_the_old_file(
    old: Path, written: Content, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(conversion, "free_bytes", lambda _: 3 * MIB)
        with pytest.raises(StoreFullError, match=f"bit by bit.*{NO_ROOM}"):
            Store.open(old)
    assert not list((old / "segments").iterdir())
    with opened(old) as store:
        assert content(store) == written


def test_a_conversion_keeps_ballast_for_deleting(small_disk: Path) -> None:  # noqa: F811
    """The old ballast is smaller than the new one, and others take whatever is free."""
    path = small_disk / "store"
    write_old(path, 20, free_bytes=0)
    with (path / "data.mdb").open("r+b") as file:
        _system.allocate(file.fileno(), LmdbPageReader(path / "data.mdb").length, 3 * MIB)
    fill_up(small_disk)
    with contextlib.closing(Store.open(path, options())) as store:
        assert not store.environment.has_ballast
        (small_disk / "more").mkdir()
        fill_up(small_disk / "more")
        done(store, *(DropLog(log.key) for log in store.logs()))
        settle(store)
    assert not (path / LEGACY_FILE).exists()


def test_the_log_says_how_far_it_is(
    old: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(conversion, "REPORT_S", 0)
    with caplog.at_level(logging.INFO), opened(old):
        shares = [int(share) for share in re.findall(r"bytes are done \((\d+) %\)", caplog.text)]
    assert (shares == sorted(shares), 0 < shares[0] < 30, shares[-1]) == (True, True, 100)


def test_a_store_that_an_earlier_version_left_half_moved_opens_whole(tmp_path: Path) -> None:
    """Version 0.21 had moved a part of log 1 and punched holes. It cut and extended log 3, dropped log 4, and trimmed
    the others. Log 5 was not swept yet, and the last changes of log 1 are only in the journal."""
    with tarfile.open(Path(__file__).with_name("half_converted.tar.xz")) as archive:
        archive.extractall(tmp_path, filter="data")
    with opened(tmp_path / "store") as store:
        found = {
            name: (
                each[0].base_offset,
                len(each),
                hashlib.sha256(b"".join(one.payload for one in each)).hexdigest()[:16],
            )
            for name, each in content(store).items()
        }
        assert not store.environment.early_damage
        settle(store)
        check_integrity(store)
    assert found == {
        key(1): (29, 35, "e4f09c2d0cb12e96"),
        key(2): (32, 28, "9989dd4ba39b73fc"),
        key(3): (0, 64, "352281dcc18c4c36"),
        key(5): (25, 35, "ea55c377dea734c8"),
    }
    assert not list(tmp_path.glob("store/legacy*"))


# ---- holes


def sizes_after_each_portion(path: Path, written: Content) -> list[tuple[int, int]]:
    """Convert a store. Return what the old file and the segments took on the disk, after each commit."""
    sizes = []

    def measure(_: object) -> None:
        sizes.append((disk_bytes(path / LEGACY_FILE), sum(map(disk_bytes, (path / "segments").iterdir()))))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(conversion._BatchConversion, "_report", measure)
        with opened(path) as store:
            assert content(store) == written
    return sizes


def test_the_disk_needs_room_for_only_one_portion(old: Path, written: Content) -> None:
    before = disk_bytes(old / "data.mdb")
    sizes = sizes_after_each_portion(old, written)
    assert len(sizes) > 3
    assert max(map(sum, sizes)) < before
    assert sizes[-1][0] < before / 10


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
    (first, _), *_ = sizes_after_each_portion(old, written)
    assert first < 1.2 * pages.trees[BATCHES].pages * pages.page_bytes < pages.length / 4


# ---- damage, and files that do not belong together


def tree_page(file: Path, space: bytes) -> tuple[LmdbPageReader, int]:
    """Return where the root of a key space is in the file."""
    pages = LmdbPageReader(file)
    return pages, pages.trees[space].root * pages.page_bytes


def pointers(file: Path, page: int) -> list[int]:
    """Return where the first three nodes of a page are in the file."""
    return [page + at for at in struct.unpack_from("=3H", file.read_bytes(), page + 16)]


@pytest.mark.parametrize("text", ["checksum", "not in order", "2 rows instead of 3"])
def test_damaged_rows_of_logs_are_not_converted(old: Path, text: str) -> None:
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
def test_an_old_store_that_lacks_a_part_is_not_converted(old: Path, space: str, text: str) -> None:
    with lmdb.open(str(old), map_size=1 << 30, max_dbs=16, sync=False) as environment:
        database = environment.open_db(space.encode())
        with environment.begin(write=True, db=database) as txn:
            txn.delete(b"store_id") if space == "store" else txn.drop(database)
    with pytest.raises(DamagedStoreError, match=text):
        Store.open(old)


def test_an_old_file_that_was_cut_short_is_not_converted(old: Path) -> None:
    os.truncate(old / "data.mdb", LmdbPageReader(old / "data.mdb").length - 1)
    with pytest.raises(DamagedStoreError, match="cut short"):
        Store.open(old)


def test_an_old_file_that_is_put_back_is_not_converted_again(old: Path, original: tuple[Path, Content]) -> None:
    """Its second conversion would give up all that was written since. A power loss may take the lock file's note."""
    with opened(old) as store:
        append(store, log_of(store, 1), batch(BATCHES_EACH))
    for name in ("data.mdb", "penstock.lock"):
        shutil.copy(original[0] / name, old / name)
    with pytest.raises(DamagedStoreError, match="older than the files beside it"):
        Store.open(old)


def test_the_legacy_file_of_another_store_is_refused(old: Path, tmp_path: Path) -> None:
    """It has intact batches under the same keys."""
    convert_only_the_state(old)
    write_old(tmp_path / "other", BATCHES_EACH + 6)
    shutil.copy(tmp_path / "other" / "data.mdb", old / LEGACY_FILE)
    with pytest.raises(StorageError, match="not the file of this store"):
        Store.open(old)


def test_a_state_store_that_is_larger_than_expected_is_made_again(
    old: Path, written: Content, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(conversion, "FIRST_MAP_BYTES", 4096)
    monkeypatch.setattr(conversion, "_STATE_GROWTH", 0)
    with opened(old) as store:
        assert content(store) == written


def unreadable(store: Store, written: Content) -> dict[PartitionKey, list[int]]:
    """Return the offsets that are damaged. All others must be as they were written."""
    found: dict[PartitionKey, list[int]] = {}
    for log in store.logs():
        for offset, expected in enumerate(written[log.key]):
            if (read := read_range(log, offset, offset + 1)).damage is None:
                assert [each.batch for each in read.batches] == [expected]
            else:
                found.setdefault(log.key, []).append(offset)
    return found


def test_batches_that_cannot_be_read_stay_as_damage_and_cost_no_others(
    old: Path, written: Content, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        lmdb.open(str(old), map_size=1 << 30, max_dbs=16, sync=False) as environment,
        environment.begin(write=True, db=environment.open_db(BATCHES)) as txn,
    ):
        for offset in (7, 8, 10, 11, 12):
            assert txn.delete(offset_key(2, offset))
        row = txn.get(offset_key(2, 59))
        txn.put(offset_key(2, 59), row[:-1] + bytes([row[-1] ^ 1]))
    for _ in range(2):
        with opened(old) as store:
            assert [each.key for each in store.environment.early_damage] == [key(1)]
            assert unreadable(store, written) == {key(1): [7, 8, 10, 11, 12, 59]}
    assert "6 offsets between 7 and 59 cannot be read" in caplog.text
    assert [file.name for file in old.glob("legacy*")] == [DAMAGED_FILE] == [file_of(UNREADABLE)]


def test_a_search_by_time_does_not_pass_over_unreadable_batches(old: Path) -> None:
    convert_only_the_state(old)
    (old / LEGACY_FILE).unlink()
    with opened(old) as store:
        assert log_of(store, 1).look(lambda snapshot: snapshot.batches.skip_before(1_000)) == 0
        with pytest.raises(DamagedBlockError, match="could not be read when the store was converted"):
            content(store)


def test_what_the_disk_failed_to_read_is_converted_at_another_try(
    old: Path, written: Content, monkeypatch: pytest.MonkeyPatch
) -> None:
    pages = LmdbPageReader(old / "data.mdb")
    leaf, read_leaf = pages.branch(pages.trees[BATCHES].root).children[3], LmdbPageReader.leaf

    def failing(reader: LmdbPageReader, number: int) -> object:
        if (reader.path.name, number) == (LEGACY_FILE, leaf):
            raise damaged(os.strerror(errno.EIO))
        return read_leaf(reader, number)

    with monkeypatch.context() as patch:
        patch.setattr(LmdbPageReader, "leaf", failing)
        with opened(old) as store:
            assert sum(map(len, unreadable(store, written).values())) == len(pages.leaf(leaf))
    (old / DAMAGED_FILE).rename(old / LEGACY_FILE)
    with opened(old) as store:
        assert (content(store), list(store.environment.early_damage)) == (written, [])
        check_integrity(store)
    assert not list(old.glob("legacy*"))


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


def test_a_damaged_pointer_makes_no_hole_of_a_leaf_that_is_needed(
    old: Path, written: Content, caplog: pytest.LogCaptureFixture
) -> None:
    """The first leaf of a log seems to be one of another log."""
    file = old / "data.mdb"
    pages, page = tree_page(file, BATCHES)
    keys, children = pages.branch(pages.trees[BATCHES].root)
    needed = next(child for first, child in zip(keys, children, strict=True) if first > offset_key(4, 10))
    with file.open("r+b") as data:
        os.pwrite(data.fileno(), struct.pack("=I", needed), pointers(file, page)[0])
    with opened(old) as store:
        assert list(unreadable(store, written)) == [key(1)]
    assert "cannot be read" in caplog.text
