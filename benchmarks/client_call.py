"""Runs the client process, `python -m benchmarks.drive`, once and measures what the servers use meanwhile.

The process has its own session, so Ctrl-C reaches only the runner, which then ends the client.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from benchmarks.archive import ProcessCost
from benchmarks.common.procfs import SERVERS_VARIABLE, usages
from benchmarks.result import Load
from benchmarks.system import System
from benchmarks.workloads import Workload

CALL_TIMEOUT_S = 600.0
"""Longer than any workload takes on a machine that is suitable for benchmarks."""
ERROR_LINES = 12
DRIVE = (sys.executable, "-m", "benchmarks.drive")


class CallError(Exception):
    """The client failed; the message has the end of its output."""


@dataclass(frozen=True, slots=True)
class Measured:
    """The measured load and the resources that the servers used."""

    load: Load
    call_s: float
    servers: dict[str, ProcessCost]


def measured(servers: System, workload: Workload, drive: Sequence[str] = DRIVE) -> Measured:
    """Run the workload. Raises CallError, also if a server has ended."""
    pids = servers.pids()
    try:
        before = usages(pids)
        began = time.perf_counter()
        answer = call([*drive, servers.name, servers.bootstrap], workload, pids=pids.values())
        call_s = time.perf_counter() - began
        after = usages(pids)
    except ProcessLookupError as error:
        raise CallError(str(error)) from None
    costs = {
        name: ProcessCost(after[name].cpu_s - before[name].cpu_s, after[name].rss, after[name].rss_anon)
        for name in pids
    }
    return Measured(Load.from_json(json.loads(answer)), call_s, costs)


def fill(servers: System, workload: Workload, drive: Sequence[str] = DRIVE) -> None:
    """Fill the topic of a `consume` workload. Raises CallError."""
    call([*drive, servers.name, servers.bootstrap, "--fill"], workload)


def call(
    command: Sequence[str], workload: Workload, timeout_s: float = CALL_TIMEOUT_S, pids: Iterable[int] = ()
) -> str:
    """Run a client and return its standard output. Raises CallError. No process is left behind.

    `pids`: the servers whose CPU time the client measures.
    """
    environment = {"GRPC_VERBOSITY": "ERROR", **os.environ, SERVERS_VARIABLE: " ".join(map(str, pids))}
    pipe = subprocess.PIPE
    process = subprocess.Popen(  # noqa: S603 - the benchmark's own programs
        command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=environment, start_new_session=True
    )
    try:
        output, said = process.communicate(json.dumps(workload.to_json()), timeout=timeout_s)
    except subprocess.TimeoutExpired:
        raise CallError(f"the client did not end within {timeout_s:.0f} s") from None
    finally:
        _end(process)
    if process.returncode != 0:
        tail = "\n".join(said.strip().splitlines()[-ERROR_LINES:])
        raise CallError(f"the client ended with {process.returncode}: {tail}")
    return output


def _end(process: "subprocess.Popen[str]") -> None:
    """Kill the process and its children, if they still run."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.communicate()
