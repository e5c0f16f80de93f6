"""Real nodes on machines that lack something."""

import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DetachedProcess, DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.nodes import running

pytestmark = [pytest.mark.nightly, pytest.mark.skipif(sys.platform != "linux", reason="it imitates others on Linux")]

MACOS = Path(__file__).parent / "macos"
MUSL = """
import errno, os
def refuse(*_):
    raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
os.posix_fallocate = refuse
"""
"""On a file system that cannot allocate."""
LIMITED = "import resource; resource.setrlimit(resource.RLIMIT_AS, (2 << 30, 2 << 30))"


def survives_a_kill(home: Path, monkeypatch: pytest.MonkeyPatch, imitation: Path) -> DevCluster:
    """Format and start a node, write more than its journal holds, kill it, and read it all."""
    monkeypatch.setenv("PYTHONPATH", str(imitation), prepend=os.pathsep)
    monkeypatch.setattr("penstock.client.local.cluster.DetachedProcess", DetachedProcess)  # not forked from another
    values = [bytes([number]) * 900_000 for number in range(12)]
    with running(DevCluster.create(home, make_plan(free_ports(2), limits={"store_journal_bytes": 4 << 20}))) as cluster:
        with blocking.Admin(cluster.bootstrap) as admin:
            admin.create_topic("orders", 1)
        with blocking.Producer(cluster.bootstrap, compression="none") as producer:
            for value in values:
                producer.send("orders", value)
            producer.flush()
        cluster.kill(1)
        cluster.start()
        cluster.wait_serving()
        with blocking.Consumer(cluster.bootstrap, topics=["orders"]) as consumer:
            assert all(record.value == value for value, record in zip(values, consumer, strict=False))
        assert list((cluster.data_dir(1) / "store/segments").iterdir())
        assert "free space" not in cluster.log_tail(1)
        return cluster


def test_on_macos_every_kind_of_file_leaves_the_drives_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYNCS_FILE", str(tmp_path / "syncs"))
    data = survives_a_kill(tmp_path / "home", monkeypatch, MACOS).data_dir(1)
    synced = set(map(Path, (tmp_path / "syncs").read_text().splitlines()))
    names = ("store", "store/journal", "store/segments", "store/penstock.lock", "raft", "raft/penstock.lock")
    assert synced >= {data / name for name in names}


@pytest.mark.parametrize("code", [MUSL, LIMITED], ids=["musl", "2 GiB"])
def test_a_node_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: str) -> None:
    (tmp_path / "sitecustomize.py").write_text(code)
    survives_a_kill(tmp_path / "home", monkeypatch, tmp_path)


def test_on_macos_a_process_ends_with_its_parent() -> None:
    child = "from penstock import _system; import time; _system.end_with_parent(); print(flush=True); time.sleep(600)"
    code = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {child!r}])"
    environment = os.environ | {"PYTHONPATH": str(MACOS)}
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, env=environment) as parent:
        assert parent.stdout is not None
        assert parent.stdout.readline() == b"\n"
        parent.kill()
        assert parent.stdout.read() == b""  # the child has had the pipe too


@pytest.mark.parametrize(("limits", "raised"), [((256, 1000), 1000), ((256, 256), 256), ((900, 1000), 1000)])
def test_a_node_raises_its_limit_of_open_files(limits: tuple[int, int], raised: int) -> None:
    code = f"import resource as r; r.setrlimit({resource.RLIMIT_NOFILE}, {limits}); from penstock.node import main"
    code += "; main._tune_process(); print(r.getrlimit(r.RLIMIT_NOFILE)[0])"
    assert int(subprocess.check_output([sys.executable, "-c", code])) == raised
