"""The files of an index of keys, on a real disk: what is written is found, and no damage passes for a missing entry."""

import os
import random
import subprocess
import sys
from array import array
from contextlib import closing, nullcontext
from functools import partial

import pytest

from penstock import _system
from penstock.storage import PartitionKey, Store, StoreOptions
from penstock.storage.disk_space import DiskSpaceState
from penstock.storage.keys import arrays
from penstock.storage.keys.folder import KeyFolder
from penstock.storage.keys.policy import BUSY_RATIO, first_to_merge
from penstock.storage.keys.runs import PAGE_BYTES, Coverage, DamagedRunError, LogVersion, RunFiles, RunHead

KEY = PartitionKey(b"t" * 16, 3)


def head(run_id, start, end):
    return RunHead(run_id, 7, 0, Coverage(start, end, 1, 1), LogVersion(1, 0, 0, 0))


def written(files, run_id, offsets, hash_of=lambda offset: offset % 1000):
    page = (array("Q", map(hash_of, offsets)), array("Q", offsets))
    (run,) = arrays.write_run(files, KEY, head(run_id, offsets[0], offsets[-1] + 1), [page])
    return run


def find(run, hashed, span=range(1 << 62), limit=1 << 30, newest_first=False):
    return run.find(hashed, span, limit, newest_first=newest_first, waits=True)


@pytest.fixture
def files(tmp_path):
    return RunFiles(KeyFolder(tmp_path / "keys"), b"store")


@pytest.mark.parametrize(("offsets", "is_used"), [([5, 6, 7], True), ([5, 7], False)])
def test_a_run_of_the_first_format_is_used_only_if_each_offset_has_an_entry(files, monkeypatch, offsets, is_used):
    with monkeypatch.context() as patch:
        patch.setattr(files, "sealed_head", partial(files.sealed_head, file_format=1))
        run = written(files, 1, offsets)
    with nullcontext() if is_used else pytest.raises(DamagedRunError):
        assert find(files.open(KEY, run.name, run.size_bytes), 7) == [7]


def test_a_merge_of_large_runs_has_all_entries_from_its_start_on(files):
    far = 1 << 40  # these offsets need eight bytes
    parts = [range(200_000), range(200_000, 300_000), range(far, far + 2_000)]
    runs = [written(files, number, part) for number, part in enumerate(parts)]
    *steps, merged = arrays.merge_runs(files, KEY, head(9, 500, far + 2_000), runs)
    assert steps
    merged = files.open(KEY, merged.name, files.folder.sizes(KEY)[merged.name])
    assert merged.entries == 302_000 - 500
    for hashed in (0, 499, 500, 999):
        expected = [offset for part in parts for offset in part if offset % 1000 == hashed and offset >= 500]
        assert find(merged, hashed) == expected == find(merged, hashed, newest_first=True)[::-1]
    assert find(merged, 1000) == []


def test_a_lookup_reads_a_few_pages_however_long_the_history_of_its_key_is(files, monkeypatch):
    run, reads, read = written(files, 1, range(200_000), lambda _: 5), [], files.folder.read
    monkeypatch.setattr(files.folder, "read", lambda *place: reads.append(place) or read(*place))
    assert find(run, 5, range(100_000), 2, newest_first=True) == [99_999, 99_998]
    assert find(run, 5, range(150_000, 200_000), 2) == [150_000, 150_001]
    assert len(reads) <= 6


def test_rule_126_each_change_of_a_file_is_noticed(files, tmp_path):
    run = written(files, 1, range(1_000))
    written(files, 2, range(1_000), lambda offset: offset + 1)
    path, other = sorted((tmp_path / "keys").glob("*/*"))
    whole, foreign, rng = path.read_bytes(), other.read_bytes(), random.Random(1)
    places = [*rng.sample(range(len(whole)), 40), *range(run.pages * PAGE_BYTES, len(whole))]
    changed = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in places]
    changed += [whole[:at] for at in (0, 10, PAGE_BYTES, len(whole) - 1)]
    changed += [foreign, foreign[:PAGE_BYTES] + whole[PAGE_BYTES:], whole[PAGE_BYTES:], bytes(len(whole))]
    changed += [whole[PAGE_BYTES : 2 * PAGE_BYTES] + whole[PAGE_BYTES:], whole + whole]
    for content in changed:
        path.write_bytes(content)
        files.inner_pages.clear()
        with pytest.raises(DamagedRunError):
            [find(files.open(KEY, run.name, len(content)), hashed) for hashed in range(0, 1_000, 100)]
    path.write_bytes(whole)
    assert find(files.open(KEY, run.name, len(whole)), 5) == [5]
    with pytest.raises(DamagedRunError):
        RunFiles(files.folder, b"another store").open(KEY, run.name, len(whole))
    path.unlink()
    with pytest.raises(DamagedRunError):
        files.open(KEY, run.name, len(whole))


def test_a_cached_read_is_whole_or_none(tmp_path):
    (tmp_path / "file").write_bytes(b"abcdef")
    descriptor = os.open(tmp_path / "file", os.O_RDONLY)
    try:
        assert _system.read_cached(descriptor, 2, 3) in {b"cde", None}  # not every file system can tell
        assert _system.read_cached(descriptor, 4, 3) is None
    finally:
        os.close(descriptor)


def test_merges_keep_the_runs_few_and_write_each_entry_a_few_times():
    sizes, total = [], 0
    for _ in range(1_000):
        sizes.append(1)
        while (first := first_to_merge(sizes, BUSY_RATIO, 1 << 30)) is not None:
            sizes[first:] = [sum(sizes[first:])]
            total += sizes[-1]
        assert len(sizes) <= 20
    assert total <= 5 * 1_000


@pytest.mark.long
def test_a_node_without_an_index_does_not_load_numpy():
    program = "import sys, penstock.node.broker; sys.exit('numpy' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_indexes_count_for_the_capacity_and_leave_its_end_to_appends(tmp_path):
    Store.format(tmp_path, cluster_id="c", node_id=1)
    with closing(Store.open(tmp_path, StoreOptions(limit_bytes=100 << 20, ballast_bytes=1 << 20))) as store:
        store.room.update()
        used = store.room.stats.used
        store.index_bytes = 90 << 20
        store.room.update()
        assert (store.room.stats.used, store.room.state) == (used + (90 << 20), DiskSpaceState.NEARLY_FULL)
        assert (store.room.has_room_for(4 << 20), store.room.has_room_for(6 << 20)) == (True, False)
