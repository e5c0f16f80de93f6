"""The state of the store: its distances, who looks, and what goes on with the disk filled to the last byte."""

import contextlib
import itertools
import os
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.chaos import filling
from penstock.chaos.disks import DiskKind, Disks, missing
from penstock.chaos.mounts import unmount
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.storage import (
    ActIn,
    Append,
    CheckpointHighWatermark,
    Committer,
    Compact,
    DropLog,
    Flush,
    Log,
    LogBatch,
    MoveStart,
    RecordStart,
    Store,
    StoreFullError,
    Writer,
)
from penstock.storage.compaction import CompactionParameters, CompactionRun, CompactionSummary
from penstock.storage.disk_space import DiskSpaceState
from penstock.storage.env import StoreOptions
from tests.storage.support import append, batch, commit, done, error_of, formatted, key, new_log, new_store, settle
from tests.storage.test_disk_space import BIG, MIB, fill, goes_on_and_resumes, leave_free_pages, on_disk, sweep_all

pytestmark = pytest.mark.long


def look(store: Store) -> DiskSpaceState:
    Committer(store).update_room()
    return store.room.state


def falls_to(store: Store, state: DiskSpaceState) -> bool:
    """XFS frees the blocks of a removed file in the background."""
    deadline = time.monotonic() + 60
    while look(store) > state and time.monotonic() < deadline:
        time.sleep(0.01)
    return store.room.state <= state


def test_the_state_rises_with_the_pages_and_falls_with_a_distance(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store", limit_bytes=8 * MIB)) as store:
        log = new_log(store)
        assert look(store) is DiskSpaceState.OK
        seen = []
        while error_of(store, Append(log, 0, (batch(log.state.log_end_offset, value=BIG),))) is None:
            seen.append((store.room.share_used(), look(store)))
        assert [state for _, state in seen] == sorted(state for _, state in seen)
        assert {state for share, state in seen if share < 0.84} == {DiskSpaceState.OK}
        assert {state for share, state in seen if share > 0.86} == {DiskSpaceState.NEARLY_FULL}
        assert store.room.state is DiskSpaceState.FULL
        end = log.state.log_end_offset
        falling = []
        for start in range(1, end):
            done(store, MoveStart(log, 0, start))
            sweep_all(store)
            falling.append((look(store), store.room.share_used()))
        assert [state for state, _ in falling] == sorted((state for state, _ in falling), reverse=True)
        assert {state for state, share in falling if share > 0.96} <= {DiskSpaceState.FULL}
        assert {state for state, share in falling if 0.76 < share < 0.94} == {DiskSpaceState.NEARLY_FULL}
        assert falling[-1][0] is DiskSpaceState.OK


def test_full_does_not_flap_at_the_limit(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """What one deleted batch frees is not taken before there is room for more; and each change is told once."""
    with contextlib.closing(new_store(tmp_path / "store", limit_bytes=8 * MIB)) as store:
        log = new_log(store)
        fill(store, log)
        caplog.clear()
        done(store, MoveStart(log, 0, 1))
        sweep_all(store)
        small = Append(log, 0, (batch(log.state.log_end_offset),))
        assert [isinstance(error_of(store, small), StoreFullError) for _ in range(20)] == [True] * 20
        assert not caplog.records


def test_a_group_that_is_too_large_for_the_room_goes_in_parts(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store", limit_bytes=8 * MIB)) as store:
        logs = [new_log(store, number) for number in range(1, 101)]
        outcomes = commit(store, *(Append(log, 0, (batch(0, value=BIG),)) for log in logs))
        written = [outcome.error is None for outcome in outcomes]
        assert 50 < sum(written) < 80
        assert written == sorted(written, reverse=True)
        assert store.room.state is DiskSpaceState.FULL


def test_statistics(tmp_path: Path) -> None:
    with contextlib.closing(new_store(tmp_path / "store", limit_bytes=8 * MIB)) as store:
        append(store, new_log(store), batch(0, value=BIG))
        look(store)
        used, capacity, disk, free = store.room.stats
        assert 100_000 < used < MIB
        assert capacity == 8 * MIB
        assert disk == pytest.approx(on_disk(store), abs=64 * 1024)
        assert free == pytest.approx(store.environment.free_bytes(), rel=0.1)


# ---- disks that others fill, to the last byte


DISKS = [(DiskKind.TMPFS, 32 * MIB), (DiskKind.EXT4, 64 * MIB)]
XFS = ("xfs", 300 * MIB)
"""mkfs.xfs makes none that is smaller."""
on_xfs_too = pytest.mark.parametrize("shared", [*DISKS, XFS], ids=lambda disk: str(disk[0]), indirect=True)
LEAST = 4 * MIB
"""What the store must take before it is full on the smaller one."""


@pytest.fixture(params=DISKS, ids=lambda disk: str(disk[0]))
def shared(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """Where a small file system begins; the defaults of reserve and ballast fit it."""
    kind, size = request.param
    if request.param == XFS:
        yield from xfs(tmp_path, size)
        return
    reason = missing(kind, tmp_path)
    if reason is not None:
        pytest.skip(reason)
    with Disks(tmp_path / "disks", kind, size) as disks:
        disks.prepare([1])
        yield disks.root(1)


def xfs(folder: Path, size: int) -> Iterator[Path]:
    """Unlike the others, it wants free space even to allocate a range that has its blocks."""
    image, root = folder / "image", folder / "xfs"
    root.mkdir()
    image.touch()
    os.truncate(image, size)
    mkfs = shutil.which("mkfs.xfs") or "/usr/sbin/mkfs.xfs"
    try:
        for command in ([mkfs, "-q", image], ["mount", "-t", "xfs", "-o", "loop", image, root]):
            subprocess.run(command, check=True, capture_output=True, timeout=60)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"XFS needs xfsprogs, root and a loop device: {error}")
    try:
        filling.fill(root, 140 * MIB)  # the store soon fills the rest, and with more than its reserve
        (root / filling.FILLING).rename(root / "unused")
        yield root
    finally:
        unmount(root)
        image.unlink()


def fill_disk(root: Path) -> None:
    filling.fill(root, 0)


def empty_disk(root: Path) -> None:
    (root / filling.FILLING).unlink()


def free_bytes(root: Path) -> int:
    stats = os.statvfs(root)
    return stats.f_bavail * stats.f_frsize


def open_default(path: Path) -> Store:
    return Store.open(path, StoreOptions())


def test_the_store_leaves_room_on_a_small_disk(shared: Path) -> None:
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        fill(store, log := new_log(store))
        assert log.state.size_bytes > LEAST
        assert free_bytes(shared) > 0.9 * store.environment.reserve_bytes
        goes_on_and_resumes(store, log)


def test_deleting_works_on_a_disk_that_others_filled_to_the_last_byte(shared: Path) -> None:
    """And brings writing back, though the others keep what they took."""
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        log, other = new_log(store), new_log(store, 2)
        fill(store, log)
        fill_disk(shared)
        assert free_bytes(shared) < 64 * 1024
        assert look(store) is DiskSpaceState.FULL
        for at in range(200):  # what a node notes while it is full
            done(store, CheckpointHighWatermark(log, at % 10), ActIn(other, at), RecordStart(at.to_bytes(16, "big")))
        end = log.state.log_end_offset
        for start in (*range(1, end, 13), end - 1):
            done(store, MoveStart(log, 0, start))
            sweep_all(store)
        assert log.read(end - 1, end, 2**40)[0].last_offset == end - 1
        assert look(store) is not DiskSpaceState.FULL
        written = 0
        while error_of(store, Append(log, 0, (batch(log.state.log_end_offset, value=BIG),))) is None:
            written += 1
        assert written * len(BIG) > LEAST // 2


@on_xfs_too
def test_a_whole_topic_is_dropped_on_a_full_disk_and_a_restart_finds_the_same(shared: Path) -> None:
    path = formatted(shared / "store")
    with contextlib.closing(open_default(path)) as store:
        log, other = new_log(store), new_log(store, 2)
        append(store, other, *(batch(at) for at in range(100)))
        fill(store, log)
        fill_disk(shared)
    with contextlib.closing(open_default(path)) as store:
        assert look(store) is DiskSpaceState.FULL
        done(store, DropLog(key(1)))
        sweep_all(store)
        assert falls_to(store, DiskSpaceState.NEARLY_FULL)
        found = store.log(key(2))
        assert found is not None
        assert len(found.read(0, 100, 2**40)) == 100
    with contextlib.closing(open_default(path)) as store:
        assert [log.key for log in store.logs()] == [key(2)]


@on_xfs_too
def test_others_fill_the_disk_while_appends_go_on(shared: Path) -> None:
    """The store finds out at the next look, or when its file cannot grow; nothing that was written is lost."""
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        log = new_log(store)
        for at in range(20):
            append(store, log, batch(at, value=BIG))
        fill_disk(shared)
        error = fill(store, log)
        assert "full" in str(error)
        assert store.room.state is DiskSpaceState.FULL
        end = log.state.log_end_offset
        assert len(log.read(0, end, 2**40)) == end
        done(store, CheckpointHighWatermark(log, end), ActIn(log, 0), MoveStart(log, 0, 1))
        sweep_all(store)
        empty_disk(shared)
        assert falls_to(store, DiskSpaceState.OK)
        append(store, log, batch(end, value=BIG))


def test_who_takes_the_disk_is_noticed_without_an_append(shared: Path) -> None:
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        log = new_log(store)
        while store.room.share_used() < 0.5:
            append(store, log, batch(log.state.log_end_offset, value=BIG))
            look(store)
        assert look(store) is DiskSpaceState.OK
        fill_disk(shared)
        assert look(store) is DiskSpaceState.FULL
        empty_disk(shared)
        assert look(store) is DiskSpaceState.OK


@pytest.mark.parametrize("batches", range(4))
def test_a_store_that_holds_next_to_nothing_is_full_on_a_full_disk(shared: Path, batches: int) -> None:
    """Its capacity is a few pages then. One that is free would be a large share of it."""
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        log = new_log(store)
        for _ in range(batches):
            append(store, log, batch(log.state.log_end_offset, value=b"small"))
        fill_disk(shared)
        assert look(store) is DiskSpaceState.FULL
        empty_disk(shared)
        assert look(store) is DiskSpaceState.OK


def test_the_reserve_stays_when_the_state_store_has_many_free_pages(shared: Path) -> None:
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        look(store)
        leave_free_pages(store, store.room.stats.capacity // 2)
        fill(store, log := new_log(store))
        settle(store)
        assert log.state.size_bytes > LEAST
        assert free_bytes(shared) > 0.8 * store.environment.reserve_bytes


def fill_journal(store: Store, logs: list[Log], value: bytes) -> None:
    """Append to all logs in turn, until the next group would need a checkpoint."""
    for group in itertools.cycle(logs[at : at + 20] for at in range(0, len(logs), 20)):
        if store.journal.capacity - store.journal.used < 20 * (len(value) + 200) + 4096:
            return
        done(store, *(Append(log, 0, (batch(log.state.log_end_offset, value=value),)) for log in group))


@pytest.mark.parametrize(("partitions", "size"), [(1, 20_000), (400, 1_000)])
def test_a_full_journal_has_its_checkpoint_on_a_full_disk(shared: Path, partitions: int, size: int) -> None:
    """Also if the ballast is as small as it gets, and after a restart. Deleting works after that."""
    path = formatted(shared / "store")
    with contextlib.closing(open_default(path)) as store:
        logs, other = [new_log(store, 1, partition) for partition in range(partitions)], new_log(store, 2)
        environment = store.environment
        first = environment.paged_bytes()
        while environment.paged_bytes() - first < 1.7 * environment.ballast.kept_bytes:
            done(store, Append(other, 0, (batch(other.state.log_end_offset, value=BIG),)), Flush(other))
        fill_journal(store, logs, bytes(size))
        assert store.pending_bytes > 0.7 * store.journal.capacity
        ends = {log.key: log.state.log_end_offset for log in store.logs()}
        fill_disk(shared)
    with contextlib.closing(open_default(path)) as store:
        assert look(store) is DiskSpaceState.FULL
        last, log = store.journal.last, store.logs()[0]
        assert isinstance(error_of(store, Append(log, 0, (batch(ends[log.key]),))), StoreFullError)
        assert store.journal.last == last
        store.checkpoints.empty_journal()
        sweep_all(store)
        assert {log.key: len(log.read(0, 2**40, 2**40)) for log in store.logs()} == ends
        done(store, MoveStart(log, 0, 1), *(DropLog(each) for each in ends if each != log.key))
        sweep_all(store)
        assert not store.garbage
        empty_disk(shared)
        assert look(store) is DiskSpaceState.OK


@on_xfs_too
def test_a_start_on_a_full_disk_finds_its_ballast(shared: Path) -> None:
    path = formatted(shared / "store")
    open_default(path).close()
    fill_disk(shared)
    with contextlib.closing(open_default(path)) as store:
        assert store.environment.has_ballast


def test_the_rest_of_a_trimmed_segment_leaves_it_on_a_full_disk(shared: Path) -> None:
    """There is no room for another segment, so the ballast takes it."""
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        log = new_log(store)
        append(store, log, *(batch(at, value=BIG) for at in range(15)))
        settle(store)
        assert len(store.segments.files()) == 1
        fill_disk(shared)
        assert look(store) is DiskSpaceState.FULL
        done(store, MoveStart(log, 0, 12))
        sweep_all(store)
        assert store.environment.segments.lengths() == {}
        assert [each.base_offset for each in log.read(12, 15, 2**40)] == [12, 13, 14]


def keyed(at: int, name: int) -> LogBatch:
    message = build([NewRecord(b"%d" % name, BIG, 1_000)])
    return batch(at)._replace(header=header_of(message), payload=message.SerializeToString())


def compact_log(store: Store, log: Log) -> list[Exception | None]:
    """Compact as a node does, with sweeps between the steps, up to the first error."""
    done(store, CheckpointHighWatermark(log, log.state.log_end_offset), Flush(log))
    run, errors = CompactionRun(log, CompactionParameters(10, 5, 0, 2**40, MIB)), list[Exception | None]()
    for step in run.steps():
        if not isinstance(step, CompactionSummary) and not any(errors):
            errors.append(error_of(store, Compact(log, run.content, *step)))
            sweep_all(store)
            look(store)
    return errors


@pytest.mark.parametrize("obsolete", [2, 5])
def test_compaction_gives_space_back_on_a_full_disk(shared: Path, obsolete: int) -> None:
    """One record in `obsolete` goes."""
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        log = new_log(store)
        for at in range(150):
            append(store, log, keyed(at, at if at % obsolete else -1))
        settle(store)
        fill_disk(shared)
        assert look(store) is DiskSpaceState.FULL
        before = store.room.stats.used
        assert not any(compact_log(store, log))
        assert log.state.record_count == 151 - 150 // obsolete
        assert store.usage().state + store.usage().files < before * (1 - 0.6 / obsolete)


def test_compaction_leaves_room_for_deleting(shared: Path) -> None:
    """Others take at once whatever is freed, so that compacted batches can only fill the ballast."""
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        log, other = new_log(store), new_log(store, 2)
        append(store, other, *(batch(at, value=BIG) for at in range(10)))
        for at in range(store.environment.ballast.size_bytes * 2 // len(BIG)):
            append(store, log, keyed(at, at if at % 4 else -1))
        settle(store)
        fill_disk(shared)
        remove = store.environment.segments.remove
        store.environment.segments.remove = lambda segment: (remove(segment), fill_disk(shared))  # type: ignore[method-assign,assignment,func-returns-value]  # the others
        assert "no room for" in str(compact_log(store, log)[-1])
        done(store, MoveStart(other, 0, 5), DropLog(log.key))
        sweep_all(store)
        assert not store.garbage


class Looking(Committer):
    """Tells when it has found the store full."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._watched = store
        self.has_looked, self.found_full = threading.Event(), threading.Event()

    def sweep(self) -> bool:
        """A checkpoint before the disk is filled would leave free pages, and so room for appends."""
        return False

    def update_room(self) -> None:
        super().update_room()
        self.has_looked.set()
        if self._watched.room.state is DiskSpaceState.FULL:
            self.found_full.set()


def test_the_writer_looks_by_itself(shared: Path) -> None:
    with contextlib.closing(open_default(formatted(shared / "store"))) as store:
        append(store, new_log(store), *(batch(at, value=BIG) for at in range(60)))
        committer = Looking(store)
        writer = Writer(committer, lambda _: None, lambda _: None)
        writer.start()
        try:
            assert committer.has_looked.wait(60)
            assert not committer.found_full.is_set()
            fill_disk(shared)
            assert committer.found_full.wait(60)
        finally:
            assert writer.stop()


def test_the_ballast_does_not_take_the_last_of_a_disk(shared: Path) -> None:
    """A file system may allocate all it has before it says that this is too little."""
    path = formatted(shared / "store")
    filling.fill(shared, 2 * MIB)
    with contextlib.closing(open_default(path)) as store:
        assert not store.environment.has_ballast
        assert look(store) is DiskSpaceState.FULL
        assert free_bytes(shared) > MIB
        empty_disk(shared)
        assert look(store) is DiskSpaceState.OK
        assert store.environment.has_ballast
