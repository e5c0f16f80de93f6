"""What is synced at each level, by the system calls of a real process; and that no failed sync is ignored."""

import contextlib
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from penstock.chaos.shims import faulty_disk
from penstock.chaos.shims.compiling import ShimError, compile_shim
from penstock.chaos.shims.preload import Preloads
from penstock.storage import Committer, Store, StoreOptions
from tests.storage.support import append, batch, formatted, key, new_log, new_store, options

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
COMMIT = 2
"""The syncs of a commit of LMDB: its pages, then its meta page."""


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    try:
        return compile_shim(faulty_disk.SOURCE, tmp_path_factory.mktemp("shim"))
    except ShimError as error:
        pytest.skip(str(error))


def run(library: Path, action: str, level: str, folder: Path) -> Any:
    wrapper = Preloads(disk_library=library).make(folder / "preload").wrapper
    command = [*wrapper, sys.executable, "-m", "tests.storage.sync_run", action, level, str(folder / "store")]
    return json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True, timeout=280).stdout)


@pytest.mark.parametrize("level", ["commit", "interval"])
def test_only_the_syncs_of_the_journal_depend_on_the_level(library: Path, tmp_path: Path, level: str) -> None:
    counts = run(library, "count", level, tmp_path)
    assert counts.pop("format") >= COMMIT + 3  # and its folder before and after the rename, and the folder above
    assert counts == {
        "create": COMMIT,
        "append": level == "commit",
        "sync": level != "commit",
        "new segment": COMMIT + 1 + COMMIT,  # the segment, its folder, the state store
        "another append": level == "commit",
        "same segment": COMMIT + COMMIT,
        "truncate": COMMIT,
    }


@pytest.mark.parametrize("level", ["commit", "interval"])
def test_a_failed_sync_of_any_file_ends_the_process_and_loses_nothing(
    library: Path, tmp_path: Path, level: str
) -> None:
    files = {error.split(":")[0].split()[-1] for error in run(library, "fail", level, tmp_path)}
    assert files == {"STORE", "STORE/journal", "STORE/segments/000000000002.mdb"}


def test_the_default_is_the_strongest(tmp_path: Path) -> None:
    with contextlib.closing(Store.open(formatted(tmp_path / "store"), StoreOptions())) as store:
        assert store.durability == "commit"
        assert store.environment.lmdb.flags()["writemap"] is False


@pytest.mark.parametrize("level", ["interval", "os"])
def test_weaker_levels_keep_what_was_written(tmp_path: Path, level: str) -> None:
    with contextlib.closing(new_store(tmp_path / "store", durability=level)) as store:
        append(store, new_log(store), batch(0), batch(1))
        Committer(store).sync()
    with contextlib.closing(Store.open(tmp_path / "store", options(durability=level))) as store:
        log = store.log(key(1))
        assert log is not None
        assert len(log.read(0, 2, 2**20)) == 2
