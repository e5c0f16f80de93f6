"""What all suites need: a cluster, and programs that end with their time or with this one."""

import os
import shutil
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path
from typing import Any

from benchmarks.peers.kafka import config
from benchmarks.peers.kafka.brokers import Brokers
from penstock.chaos.programs.prepare import JVM
from penstock.client.local.cluster import PENSTOCKD, DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.suites.results import Result, of_pytest

FOLDER = Path(__file__).parents[2] / "build" / "suites"
"""Everything that is fetched, and the last logs."""
LOCK = Path(__file__).parents[2] / "requirements.lock"
FETCH_TIMEOUT_S = 600.0
TEST_TIMEOUT_S = 60
BROKER_JVM = (*JVM, "-Xmx384m")
PYTEST_TIMEOUT_S = 1_200.0
SHOWN_CHARACTERS = 1_000
"""How much is shown of what a failed command said."""


class UnavailableError(Exception):
    """The suite cannot be had here; the message says why."""


@contextmanager
def cluster(
    nodes: int,
    *,
    schemas: bool = False,
    port: int = 0,
    advertised: Callable[[int], str] = lambda _: "",
    program: Sequence[str] = PENSTOCKD,
    name: str = "cluster",
    **settings: Any,
) -> Iterator[DevCluster]:
    """Run a new cluster that creates topics on first use, as Kafka does, with a schema registry if asked.

    `port`: that of the first node, which must be free; 0: any. `advertised` returns the address that clients are told
    for a node; empty: the node's own. `program`: the server. `settings` are further fields of ClusterPlan. Its files
    stay until the next one of this `name` starts, for whoever reads its logs.
    """
    home = FOLDER / name
    shutil.rmtree(home, ignore_errors=True)
    ports = free_ports(4 * nodes)
    plan = make_plan(ports[: 2 * nodes], auto_create_topics=True, **settings)
    of_kafka, of_schemas = ports[2 * nodes : 3 * nodes], ports[3 * nodes :]
    with_kafka = [
        replace(node, kafka_port=port, kafka_advertise=advertised(node.node_id))
        for node, port in zip(plan.nodes, [port or of_kafka[0], *of_kafka[1:]], strict=True)
    ]
    plan = replace(plan, nodes=tuple(with_kafka))
    running = DevCluster.create(home, plan.with_schemas(of_schemas) if schemas else plan, program)
    try:
        running.start()
        running.wait_serving()
        yield running
    finally:
        running.stop()


@contextmanager
def kafka(folder: Path, settings: Mapping[str, str]) -> Iterator[str]:
    """Run one broker of Kafka with its files in a folder, and return its address."""
    with kafka_cluster(folder, settings, 1) as brokers:
        yield brokers.bootstrap


@contextmanager
def kafka_cluster(folder: Path, settings: Mapping[str, str], count: int) -> Iterator[Brokers]:
    """Run `count` brokers of Kafka with their files in a folder."""
    nodes = config.make_nodes(folder, free_ports(2 * count))
    brokers = Brokers(nodes, BROKER_JVM)
    try:
        brokers.format(lambda node: {**config.broker_properties(node, nodes, synced=False), **settings})
        brokers.launch()
        yield brokers
    finally:
        brokers.kill()


def run(command: Sequence[str], folder: Path, log: Path, timeout_s: float, environment: Mapping[str, str]) -> int:
    """Return the exit code of a command, or end it and all it started after `timeout_s`. Its output is in `log`."""
    with started(command, folder, log, timeout_s, environment) as wait:
        return wait()


@contextmanager
def started(
    command: Sequence[str], folder: Path, log: Path, timeout_s: float, environment: Mapping[str, str]
) -> Iterator[Callable[[], int]]:
    """Start a command as `run` does, and give the function that waits for it. It ends with the block at the latest."""
    deadline = time.monotonic() + timeout_s
    with log.open("w") as output:
        process = subprocess.Popen(
            command, cwd=folder, env={**os.environ, **environment}, stdin=subprocess.DEVNULL, stdout=output,
            stderr=subprocess.STDOUT, start_new_session=True,
        )  # fmt: skip

        def wait() -> int:
            try:
                return process.wait(max(0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                output.write(f"\nended after {timeout_s:.0f} s\n")
                process.kill()
                return process.wait()

        try:
            yield wait
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def fetched(command: Sequence[str], folder: Path | None = None) -> str:
    """Run a command that fetches something, and return its output. Raises UnavailableError if it fails."""
    if shutil.which(command[0]) is None:
        raise UnavailableError(f"there is no {command[0]} command")
    try:
        done = subprocess.run(
            command, cwd=folder, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=FETCH_TIMEOUT_S,
            check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired as error:
        raise UnavailableError(f"{' '.join(command)} took longer than {FETCH_TIMEOUT_S:.0f} s") from error
    if done.returncode:
        raise UnavailableError(f"{' '.join(command)} failed:\n{(done.stdout + done.stderr)[-SHOWN_CHARACTERS:]}")
    return done.stdout


def source(package: str) -> Path:
    """Fetch and unpack the source of an installed package, unless it is there. Raises UnavailableError."""
    number = version(package)
    name = f"{package.replace('-', '_')}-{number}"
    done = FOLDER / name / "unpacked"
    if not done.exists():
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", f"--no-binary={package}"]
        fetched([*pip, f"--dest={FOLDER}", f"{package}=={number}"])
        with tarfile.open(FOLDER / f"{name}.tar.gz") as archive:
            archive.extractall(FOLDER, filter="data")
        done.touch()
    return done.parent


def environment(folder: Path, *packages: str, constraints: Path = LOCK, base: str = sys.executable) -> Path:
    """Make a virtual environment in a folder, unless it is there, and return its Python. Raises UnavailableError."""
    made = folder / "environment"
    done, python = made / "complete", made / "bin" / "python"
    if not done.exists():
        fetched([base, "-m", "venv", "--clear", str(made)])
        fetched([str(python), "-m", "pip", "install", "--quiet", f"--constraint={constraints}", *packages])
        done.touch()
    return python


def pytest(suite: str, python: Path, folder: Path, options: Sequence[str], settings: Mapping[str, str]) -> list[Result]:
    """Run the tests in a folder, which they import themselves from, and return their results."""
    with started_pytest(suite, python, folder, options, settings) as results:
        return results()


@contextmanager
def started_pytest(
    suite: str, python: Path, folder: Path, options: Sequence[str], settings: Mapping[str, str]
) -> Iterator[Callable[[], list[Result]]]:
    """Start tests as `pytest` does, and give the function that waits for their results."""
    report = FOLDER / f"{suite}.xml"
    report.unlink(missing_ok=True)
    command = [
        str(python), "-m", "pytest", *options, "--config-file=/dev/null", f"--rootdir={folder}",
        f"--junit-xml={report}", "--tb=native", f"--timeout={TEST_TIMEOUT_S}", "--timeout-method=signal",
    ]  # fmt: skip
    variables = {**settings, "PYTHONPATH": str(folder)}
    with started(command, folder, FOLDER / f"{suite}.log", PYTEST_TIMEOUT_S, variables) as wait:

        def results() -> list[Result]:
            wait()
            return of_pytest(report.read_text()) if report.exists() else []

        yield results
