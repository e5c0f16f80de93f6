"""Runs `penstock mirror` for a chaos run: single commands, and `run` as a service that is restarted when it ends.

Each has a process group and a log of its own, and ends with this program (`chaos.guard`).
"""

import asyncio
import contextlib
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from penstock.chaos import guard
from penstock.chaos.history import Recorder

POLL_S = 0.05
RESTART_S = 2.0
"""The pause before a service that has ended by itself is started again."""
_TRACEBACK = "Traceback (most recent call last)"


class MirrorProcess:
    """One process. Its standard error goes to `log`, and its standard output to a file beside that."""

    def __init__(self, command: Sequence[str], log: Path) -> None:
        self.log = log
        self.was_killed = False
        self._out = log.with_suffix(".out")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
        with self._out.open("wb") as out, log.open("wb") as err:
            self._guard = subprocess.Popen(  # noqa: S603  our own command line, no shell
                [sys.executable, "-I", "-S", str(guard.__file__), *command],
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=err,
                env=environment,
                start_new_session=True,
            )

    @property
    def code(self) -> int | None:
        """The exit code, or None while the process runs or is frozen."""
        return self._guard.poll()

    @property
    def output(self) -> str:
        """What it has printed to standard output."""
        return self._out.read_text(encoding="utf-8", errors="replace")

    @property
    def messages(self) -> str:
        """What it has printed to standard error."""
        return self.log.read_text(encoding="utf-8", errors="replace")

    @property
    def has_crashed(self) -> bool:
        """Whether it has printed a traceback."""
        return _TRACEBACK in self.messages

    def signal(self, number: signal.Signals) -> bool:
        """Send a signal. Return False if the process has ended."""
        if self.code is not None:
            return False
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._guard.pid, number)
        return True

    def kill(self) -> bool:
        """Kill the process with SIGKILL, and release its resources. Return False if it had ended already."""
        was_running = self.signal(signal.SIGKILL)
        self.was_killed |= was_running
        self._guard.communicate()
        return was_running

    async def wait(self) -> int:
        """Wait until it has ended, and return its exit code."""
        while (code := self.code) is None:  # noqa: ASYNC110  it is another process's state
            await asyncio.sleep(POLL_S)
        return code


class MirrorProcesses:
    """All processes of the program in a run. Call `close` in the end."""

    def __init__(self, program: Sequence[str], logs: Path, recorder: Recorder) -> None:
        self._program = program
        self._logs = logs
        self._recorder = recorder
        self._numbers = itertools.count(1)
        self._open: list[MirrorProcess] = []

    def start(self, arguments: Sequence[str]) -> MirrorProcess:
        """Start `penstock mirror` with these arguments. The first one is the command."""
        self._logs.mkdir(exist_ok=True)
        log = self._logs / f"mirror-{next(self._numbers)}-{arguments[0]}.log"
        self._open.append(MirrorProcess([*self._program, "mirror", *arguments], log))
        return self._open[-1]

    def finish(self, process: MirrorProcess) -> None:
        """Kill a process if it is still there. If it has ended by itself, record how."""
        process.kill()
        self._open.remove(process)
        if not process.was_killed:
            crashed = process.has_crashed
            self._recorder.note("runner", "mirror_ended", log=process.log.name, code=process.code, crashed=crashed)

    def close(self) -> None:
        """Finish all processes."""
        for process in list(self._open):
            self.finish(process)


class MirrorService:
    """`penstock mirror run`, kept running as by a service manager."""

    def __init__(self, processes: MirrorProcesses, arguments: Sequence[str]) -> None:
        self.is_held_down = False
        """While this is set, no process is started."""
        self._processes = processes
        self._arguments = arguments
        self._instances: list[MirrorProcess] = []

    def running(self) -> list[MirrorProcess]:
        """Return the processes that exist, the oldest first."""
        for ended in [one for one in self._instances if one.code is not None]:
            self._instances.remove(ended)
            self._processes.finish(ended)
        return list(self._instances)

    def start(self) -> MirrorProcess:
        """Start a process, even if one is running already."""
        self._instances.append(self._processes.start(self._arguments))
        return self._instances[-1]

    async def keep_running(self) -> None:
        """Start a process whenever there is none, until this is cancelled."""
        while True:
            if not self.running() and not self.is_held_down:
                self.start()
            await asyncio.sleep(RESTART_S)
