"""Scripts and workers of released versions meet the same defaults, exit codes and exceptions today.

Each program in the folder `programs` exits with 0 if all was as it expects. releasing.md explains its header.
"""

import contextlib
import json
import os
import pty
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import PENSTOCKD, DevCluster
from penstock.client.local.plan import ClusterPlan, make_plan
from penstock.client.local.ports import free_ports
from tests import forks
from tests.cluster.conftest import CALM
from tests.nodes import formatted, running
from tests.refusing import REFUSING
from tests.released.defaults import defaults
from tests.released.released_code import unpack_code
from tests.released.releases import PROMISED

pytestmark = pytest.mark.long

FOLDER = Path(__file__).with_name("programs")
SHARED = ("cases.py", "cases.sh", "jobs.py")
COMMANDS = {"penstock": "penstock", "penstockd": "penstock.node.main"}
TIMEOUT_S = 300
AT_ONCE = 4
"""More programs overload the nodes of a busy machine, so that their calls time out."""
CHANGED_DEFAULTS: dict[str, str] = {}
"""The new values by name, since the latest release. Each has a step in the changelog."""


class Program(NamedTuple):
    """A file, and what its header says."""

    file: Path
    releases: str
    cluster: str = "shared"


PROGRAMS = [
    Program(file, **dict(re.findall(r"^# (releases|cluster): (.*)$", file.read_text(), re.MULTILINE)))
    for file in sorted(FOLDER.iterdir())
    if file.suffix in {".py", ".sh"} and file.name not in SHARED
]


def new_plan() -> ClusterPlan:
    ports = free_ports(9)
    plan = make_plan(ports[:6], limits=CALM | {"offsets_topic_partitions": 2})
    nodes = tuple(replace(node, kafka_port=port) for node, port in zip(plan.nodes, ports[6:], strict=True))
    return replace(plan, nodes=nodes)


def failure_of(program: Program, folder: Path, environment: Mapping[str, str]) -> str:
    """Run a program in a folder of its own, as from a terminal at which somebody says no to each question."""
    (home := folder / program.file.name).mkdir()
    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"n\n" * 10)
    # The first terminal that the leader of a session opens becomes its controlling terminal.
    command = ["sh", "-c", 'exec "$@" <>"$0"', os.ttyname(terminal)]
    command += [sys.executable if program.file.suffix == ".py" else "sh", str(program.file)]
    with (home / "log").open("wb") as log:
        process = subprocess.Popen(command, cwd=home, env=environment, stdout=log, stderr=log, start_new_session=True)
    try:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(TIMEOUT_S)
    finally:
        with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies
            os.killpg(process.pid, signal.SIGKILL)
        os.close(keyboard)
        os.close(terminal)
    code = process.wait()
    return "" if code == 0 else f"=== {program.file.name} has exited with {code}\n{(home / 'log').read_text()}"


def check(programs: Sequence[Program], cluster: DevCluster, folder: Path, code: Path | None = None) -> None:
    """Run the programs with a release's code, or with today's."""
    (folder / "bin").mkdir()
    for name, module in COMMANDS.items():
        program = [sys.executable, "-Pm", module] if code else forks.program(module)
        (command := folder / "bin" / name).write_text(f'#!/bin/sh\nexec {shlex.join(program)} "$@"\n')
        command.chmod(0o755)
    environment = os.environ | {"PENSTOCK_BOOTSTRAP": ",".join(node.client for node in cluster.plan.nodes)}
    environment |= {"KAFKA_BOOTSTRAP": cluster.bootstrap, "NOWHERE": REFUSING}
    environment |= {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}"} | ({"PYTHONPATH": str(code)} if code else {})

    with blocking.Admin(cluster.bootstrap) as admin, blocking.Producer(cluster.bootstrap) as producer:
        for topic in ("sample", "ledger"):
            admin.create_topic(topic)
            producer.send_and_wait(topic, b"record")

    def run(program: Program) -> str:
        return failure_of(program, folder, environment)

    with ThreadPoolExecutor(AT_ONCE) as threads:
        # The workers, which wait longest, are last by name and begin first.
        failures = list(threads.map(run, [each for each in reversed(programs) if each.cluster == "shared"]))
        failures += [run(each) for each in programs if each.cluster == "alone"]
        cluster.stop([3], TIMEOUT_S)
        failures += threads.map(run, [each for each in programs if each.cluster == "without node 3"])
    assert len(failures) == len(programs), "a header names an unknown kind of cluster"
    if any(failures):
        pytest.fail("\n".join(filter(None, failures)), pytrace=False)


def test_each_release_has_programs_and_each_program_a_release() -> None:
    assert {release for program in PROGRAMS for release in program.releases.split()} == set(PROMISED)
    assert all(program.releases.split() for program in PROGRAMS)


@pytest.mark.timeout(2 * TIMEOUT_S)
def test_the_programs_of_all_releases_work_today(tmp_path: Path) -> None:
    with running(formatted(tmp_path / "cluster", new_plan())) as cluster:
        check(PROGRAMS, cluster, tmp_path)
    shutil.rmtree(cluster.home)


@pytest.mark.nightly
@pytest.mark.timeout(2 * TIMEOUT_S)
@pytest.mark.parametrize("release", PROMISED)
def test_the_programs_are_right_about_their_releases(tmp_path: Path, release: str) -> None:
    """Client, command line and nodes are those of the release."""
    code = unpack_code(release)
    plan = new_plan()
    with running(DevCluster.create(tmp_path / "cluster", plan, ("env", f"PYTHONPATH={code}", *PENSTOCKD))) as cluster:
        check([each for each in PROGRAMS if release in each.releases.split()], cluster, tmp_path, code)
    shutil.rmtree(cluster.home)


def test_only_the_listed_defaults_differ_from_the_latest_release() -> None:
    """The programs show what defaults do. This finds a change in one that no program uses."""
    path = os.pathsep.join(map(str, (unpack_code(PROMISED[-1]), FOLDER.parents[2])))
    command = [sys.executable, "-Pm", "tests.released.defaults"]
    released = json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": path}))
    assert released["penstock.client.Producer.__init__(acks)"] == released["penstock produce --acks"] == "'all'"
    today = defaults()
    # A node's settings are named by its internal fields, which may be renamed. test_offered.py finds what is gone.
    assert {name: today[name] for name, was in released.items() if today.get(name, was) != was} == CHANGED_DEFAULTS
