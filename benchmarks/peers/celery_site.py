"""One worker of Celery and some callers at a broker, each in a process of its own. celery_program.py is their code."""

import os
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, NamedTuple

PROGRAM = "benchmarks.peers.celery_program"
ROOT = Path(__file__).parents[2]
START = struct.Struct("dd")
"""A Start in the ledger."""
LOOK_EVERY_S = 0.02
STALL_TIMEOUT_S = 60.0
"""The run fails if no task starts for this long."""


class Start(NamedTuple):
    """When `delay()` was called and when the task started, in seconds of the machine's monotonic clock."""

    called_at: float
    started_at: float


class Shape(NamedTuple):
    """The processes of a site."""

    callers: int
    children: int
    """Of the worker's prefork pool."""
    prefetch: int
    """Celery's `worker_prefetch_multiplier`."""
    queues: int = 1
    """How many queues the worker consumes. Callers use the first."""


@dataclass(frozen=True, slots=True)
class Site:
    """A worker and its callers, which run."""

    worker: subprocess.Popen[bytes]
    callers: Sequence[subprocess.Popen[bytes]]
    ledger: IO[bytes]

    def call(self, callers: int, each: int, pause_s: float = 0) -> list[Start]:
        """Let some callers call `each` tasks, and wait for all to start. Raises TimeoutError or RuntimeError."""
        for caller in self.callers[:callers]:
            if caller.stdin is not None:
                caller.stdin.write(f"{each} {pause_s}\n".encode())
        if not all(caller.stdout and caller.stdout.readline() for caller in self.callers[:callers]):
            raise RuntimeError("a caller has failed")
        starts = self._read(callers * each)
        if len({start.called_at for start in starts}) < len(starts):
            raise RuntimeError("a task has started twice")
        return starts

    def _read(self, count: int) -> list[Start]:
        read, last = b"", time.monotonic()
        while len(read) < count * START.size:
            time.sleep(LOOK_EVERY_S)
            if more := self.ledger.read():
                read, last = read + more, time.monotonic()
            elif time.monotonic() - last > STALL_TIMEOUT_S:
                raise TimeoutError(f"{len(read) // START.size} of {count} tasks have started")
        return [Start(*times) for times in START.iter_unpack(read)]


@contextmanager
def site(broker: str, shape: Shape) -> Iterator[Site]:
    """Start the processes for the broker with this URL, and kill them at the end."""
    with ExitStack() as stack:
        ledger = stack.enter_context(tempfile.NamedTemporaryFile("rb", buffering=0))
        # Celery prefers its variables to the program's settings, so they could lead to somebody's real broker.
        variables = {name: value for name, value in os.environ.items() if not name.startswith("CELERY_")}
        variables |= {"BROKER": broker, "LEDGER": ledger.name, "PREFETCH": str(shape.prefetch)}
        command = ["celery", "--quiet", f"--app={PROGRAM}", "worker", f"--concurrency={shape.children}"]
        command.append(f"--queues={','.join(['celery', *(f'idle-{number}' for number in range(1, shape.queues))])}")
        worker = stack.enter_context(_process(command, variables | {"C_FORCE_ROOT": "1"}))
        yield Site(worker, [stack.enter_context(_process([PROGRAM], variables)) for _ in range(shape.callers)], ledger)


@contextmanager
def _process(module_and_arguments: Sequence[str], variables: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(  # noqa: S603 - our own programs
        [sys.executable, "-m", *module_and_arguments], bufsize=0, cwd=ROOT, env=variables, stdin=subprocess.PIPE,
        stdout=subprocess.PIPE, start_new_session=True,
    ) as process:  # fmt: skip
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
