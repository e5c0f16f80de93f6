"""What a process lacks is no damage of its files, and the error says what helps."""

import contextlib
import errno
import os
import resource
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path
from unittest import mock

import lmdb
import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from penstock import _extras, _system
from penstock.raft.errors import DamagedJournalError, JournalError
from penstock.raft.journal import RaftJournal
from penstock.storage import CommitFailedError, DamagedStoreError, StorageError, Store, env
from penstock.storage.segment_files import SegmentFiles
from penstock.testing import BrokerStartError, LocalBroker
from tests.storage.support import new_store, options

pytestmark = pytest.mark.long

LACKS = [
    (lmdb.MemoryError, errno.ENOMEM, "ulimit -v"),
    (lmdb.Error, errno.EMFILE, "ulimit -n"),
    (lmdb.ReadonlyError, errno.EACCES, "node's user"),
    (lmdb.Error, errno.EROFS, "for writing"),
    (lmdb.Error, errno.ENODEV, "can map"),
]
ADVICE = "the server's dependencies are not installed (re2); run: pip install '/path/to/penstock[node]'"


def read_with(segments: SegmentFiles, monkeypatch: pytest.MonkeyPatch, error: OSError) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", mock.Mock(side_effect=error))
        segments.read(1, 0, 0, payloads=True)


@pytest.mark.parametrize(("kind", "number", "advice"), LACKS)
def test_no_lack_is_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: type[Exception], number: int, advice: str
) -> None:
    def refuse(path: str, **_: object) -> None:
        raise kind(f"{path}: {os.strerror(number)}")

    new_store(tmp_path / "store").close()
    RaftJournal.format(tmp_path / "raft", "cluster", 1, founding=True)
    segments = SegmentFiles(tmp_path)
    segments.file(1).touch()
    monkeypatch.setattr(lmdb, "open", refuse)
    number_of_read = errno.EMFILE if number == errno.EACCES else number  # a segment that is denied is repaired
    with pytest.raises(StorageError, match=os.strerror(number_of_read)) as raised:
        read_with(segments, monkeypatch, OSError(number_of_read, os.strerror(number_of_read)))
    assert not isinstance(raised.value, DamagedStoreError)
    for use in (
        lambda: Store.open(tmp_path / "store", options()),
        lambda: RaftJournal.open(tmp_path / "raft"),
    ):
        with pytest.raises((StorageError, JournalError), match=advice) as raised:
            use()
        assert not isinstance(raised.value, DamagedStoreError | DamagedJournalError)


def test_a_segment_that_may_not_be_read_counts_as_damaged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(DamagedStoreError, match="may not read the file"):
        read_with(SegmentFiles(tmp_path), monkeypatch, OSError(errno.EACCES, os.strerror(errno.EACCES)))
    monkeypatch.setattr(os, "open", mock.Mock(side_effect=OSError(errno.EACCES, os.strerror(errno.EACCES))))
    with pytest.raises(DamagedStoreError, match="may not read the file"):
        SegmentFiles(tmp_path).append(1, 8192, [])


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux keeps to a limit of the address space")
def test_a_map_that_cannot_grow_ends_the_process_with_advice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(env, "MAP_BYTES", 8 << 30)
    former = resource.getrlimit(resource.RLIMIT_AS)
    with contextlib.closing(new_store(tmp_path / "store")) as store:
        stats = _system.process_stats()
        assert stats is not None
        resource.setrlimit(resource.RLIMIT_AS, (stats.virtual_bytes + (4 << 30), former[1]))
        try:
            with pytest.raises(CommitFailedError, match=r"cannot map .* state store .*ulimit -v"):
                store.environment.grow_map()
        finally:
            resource.setrlimit(resource.RLIMIT_AS, former)
    Store.open(tmp_path / "store", options()).close()


@pytest.mark.parametrize("arguments", [["--help"], ["start", "--config", "node.toml"]], ids=["help", "start"])
def test_without_its_extra_the_server_says_what_to_install(arguments: list[str]) -> None:
    code = f"import sys; sys.modules.update(dict.fromkeys({_extras.NODE})); from penstock.node.main import main; main()"
    done = subprocess.run([sys.executable, "-c", code, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr == f"penstockd: {ADVICE.replace('re2', ', '.join(_extras.NODE))}\n"


def test_so_does_the_broker_for_tests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "re2", None)
    with pytest.raises(BrokerStartError) as raised:
        LocalBroker().start()
    assert str(raised.value) == ADVICE


def test_each_library_of_the_extra_is_looked_for() -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    wanted = {canonicalize_name(Requirement(text).name) for text in project["optional-dependencies"]["node"]}
    owners = packages_distributions()
    assert {canonicalize_name(owner) for name in _extras.NODE for owner in owners[name]} == wanted
