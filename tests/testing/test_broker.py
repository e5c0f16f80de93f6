"""The broker for the tests of applications, as they use it: real processes, found and lost."""

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from penstock.client import blocking
from penstock.testing import BrokerStartError, LocalBroker
from penstock.testing import broker as module

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
EXAMPLES = re.findall(r"^```python\n(.*?)^```$", (ROOT / "docs/testing.md").read_text(), re.MULTILINE | re.DOTALL)


def folders(directory: Path) -> list[Path]:
    return list(directory.glob("penstock-test-*"))


def runs(pid: int) -> bool:
    """Also false for a process that has ended, and whose parent has not noticed."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except FileNotFoundError:
        return False


@pytest.fixture
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return tmp_path


def test_the_documented_tests_pass(tmp_path: Path) -> None:
    """All in one session, so that they share a broker."""
    for number, example in enumerate(EXAMPLES):
        (tmp_path / f"test_{number}.py").write_text(example)
    plugins = ["-p", "penstock.testing.plugin", "-p", "pytest_asyncio.plugin", "-o", "asyncio_mode=auto"]
    command = [sys.executable, "-m", "pytest", "-q", "--import-mode=importlib", "-p", "no:cacheprovider", *plugins]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": str(tmp_path)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert f"{len(EXAMPLES)} passed" in done.stdout, done.stdout
    assert folders(tmp_path) == []


def test_each_topic_is_new_and_nothing_is_left(temporary: Path) -> None:
    with LocalBroker() as broker:
        first, second = broker.new_topic(), broker.new_topic(partitions=3, config={"cleanup_policy": "compact"})
        with blocking.Admin(broker.bootstrap) as admin:
            described = admin.describe_topic(second)
        assert first != second
        assert len(described.partitions) == 3
        assert len(folders(temporary)) == 1
        with pytest.raises(RuntimeError, match="runs already"):
            broker.start()
    assert folders(temporary) == []
    with pytest.raises(RuntimeError, match="does not run"):
        _ = broker.bootstrap


def test_it_ends_with_the_program_that_started_it(temporary: Path) -> None:
    program = "import sys; from penstock.testing import LocalBroker; b = LocalBroker().start(); print(b._process.pid)"
    with subprocess.Popen(
        [sys.executable, "-c", f"{program}; sys.stdout.flush(); sys.stdin.read()"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=os.environ | {"TMPDIR": str(temporary)},
    ) as parent:
        assert parent.stdout is not None
        node = int(parent.stdout.readline())
        assert len(folders(temporary)) == 1
        parent.send_signal(signal.SIGKILL)
    while folders(temporary) or runs(node):
        time.sleep(0.01)


def test_a_broker_that_cannot_start_says_why(temporary: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(module.LIMITS, "session_timeout_ms", 1)
    with pytest.raises(BrokerStartError, match="session_timeout_ms"):
        LocalBroker().start()
    with pytest.raises(BrokerStartError, match="within 0 s"):
        LocalBroker(start_timeout=0).start()
    assert folders(temporary) == []
