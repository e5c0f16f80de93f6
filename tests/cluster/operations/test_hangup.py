"""Services log SIGHUP and go on, also when their terminal is closed. Other commands end by it."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from tests.commands import command_line
from tests.waiting import wait_until

pytestmark = pytest.mark.long
LOGGED = "SIGHUP is ignored"
WAIT_S = 60
WITHOUT_NOHUP = """
import signal
from penstock import cli
signal.signal(signal.SIGHUP, signal.SIG_DFL)
cli.main()
"""
"""The command line as a terminal starts it, even if the tests run under nohup."""


@pytest.fixture(scope="module")
def node(start_cluster: Callable[..., DevCluster]) -> DevCluster:
    cluster = start_cluster(1)
    with blocking.Admin(cluster.bootstrap) as admin:
        admin.create_topic("orders", partitions=1)
    publish(cluster, b"first")
    return cluster


def publish(node: DevCluster, value: bytes) -> None:
    with blocking.Producer(node.bootstrap) as producer:
        producer.send_and_wait("orders", value)


@contextmanager
def started(command: list[str], output: IO[bytes] | int) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


def service(name: str, node: DevCluster, folder: Path) -> tuple[list[str], str, Callable[[], None]]:
    """Return a service's arguments, a text that it writes once it runs, and a function that waits for more work."""
    copy = f"copy-{folder.name}"

    def backs_up() -> None:
        def backups() -> int:
            return len([*(folder / "place" / "backups").glob("*Z.json")])

        before = backups()
        wait_until(backups, lambda count: count >= before + 2, what="two more backups, with a line between them")

    def copies() -> None:
        value = os.urandom(8).hex().encode()
        publish(node, value)
        with blocking.Consumer(node.bootstrap, topics=copy, start="earliest") as consumer:
            wait_until(lambda: value in [record.value for record in consumer.poll(timeout=1)], what="the copy")

    if name == "backup":
        return ["backup", "create", str(folder / "place"), "--every", "1s", "-b", node.bootstrap], "written", backs_up
    line = ["mirror", "run", "--from", node.bootstrap, "--rename", f"orders={copy}", "-b", node.bootstrap]
    return line, "copying", copies


@pytest.mark.own_cluster
def test_a_node_logs_it_and_goes_on(node: DevCluster) -> None:
    node.signal(1, signal.SIGHUP)
    wait_until(lambda: LOGGED in node.log_path(1).read_text() or not node.is_running(1), what="the signal has come")
    assert node.is_running(1)
    publish(node, b"afterwards")


@pytest.mark.parametrize("name", ["backup", "mirror"])
def test_a_service_logs_it_and_goes_on(name: str, node: DevCluster, tmp_path: Path) -> None:
    arguments, running, works = service(name, node, tmp_path)
    log = tmp_path / "log"
    with log.open("wb") as output, started(command_line(*arguments), output) as process:
        wait_until(log.read_text, lambda text: running in text, what="it runs")
        process.send_signal(signal.SIGHUP)
        wait_until(lambda: LOGGED in log.read_text() or process.poll() is not None, what="the signal has come")
        assert process.poll() is None
        works()
        process.terminate()
        assert process.wait(WAIT_S) == 0


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["backup", "mirror"])
def test_a_service_goes_on_when_its_terminal_is_closed(name: str, node: DevCluster, tmp_path: Path) -> None:
    arguments, running, works = service(name, node, tmp_path)
    window, terminal = pty.openpty()
    with started([sys.executable, "-m", "penstock", *arguments], terminal) as process:
        os.close(terminal)
        with os.fdopen(window, "rb") as shown:
            next(line for line in shown if running.encode() in line)
        process.send_signal(signal.SIGHUP)
        works()
        process.terminate()
        assert process.wait(WAIT_S) == 0


@pytest.mark.nightly
@pytest.mark.parametrize("line", ["consume orders --from-beginning", "mirror status --watch"])
def test_other_commands_end_by_it(line: str, node: DevCluster, tmp_path: Path) -> None:
    log = tmp_path / "log"
    command = [sys.executable, "-c", WITHOUT_NOHUP, *line.split(), "-b", node.bootstrap]
    with log.open("wb") as output, started(command, output) as process:
        wait_until(log.read_text, what="it runs")
        process.send_signal(signal.SIGHUP)
        assert process.wait(WAIT_S) == -signal.SIGHUP
