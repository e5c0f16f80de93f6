"""Runs test files, each in a pytest of its own, several at a time and in the given order.

A process for each file costs a second or two. In return nothing is shared between files, neither caches nor the server
of forks, and the first file begins before the others are imported. No process outlives the file that started it.
"""

import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests import repeat
from tests.coverage import ROOT, deliberate_bugs

POLL_S = 0.05
ORDINARY_ENDS = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)

Variables = Callable[[Path], Mapping[str, str]]
"""Gives further variables for a run of pytest, which may name files in the run's temporary folder."""


@dataclass(frozen=True)
class Result:
    """How the run of one test file has ended."""

    file: str
    seconds: float
    passed: int
    skipped: int
    """Without the tests that were left out for their deliberate bugs."""
    failed: list[str]
    """The tests that have failed, and the file if pytest has not come to its end."""
    folder: Path
    """The temporary folder of the run. It is removed when the next result is asked for."""
    began_ns: int
    """When the run began, by the clock that dates files."""

    @property
    def is_whole(self) -> bool:
        """Whether the run shows what its tests reach: pytest came to its end, and not all were skipped or failed."""
        return self.file not in self.failed and (self.passed > 0 or not (self.failed or self.skipped))

    @property
    def output(self) -> str:
        """What pytest has printed."""
        return (self.folder / "output").read_text(errors="replace")

    def __str__(self) -> str:
        counts = {"FAILED": len(self.failed), "passed": self.passed, "skipped": self.skipped}
        told = ", ".join(f"{count} {outcome}" for outcome, count in counts.items() if count)
        return f"{self.file}: {told or 'no test'} in {self.seconds:.0f} s"


class _Run:
    """A running pytest."""

    def __init__(self, file: str, arguments: Sequence[str], variables: Variables) -> None:
        self._file, self._began = file, time.monotonic()
        self._folder = Path(tempfile.mkdtemp(prefix=""))  # short, since tests put Unix sockets into it
        self._folder.chmod(0o755)
        self._marked = ExitStack()
        environment = self._marked.enter_context(repeat._marked_environment())
        (self._folder / "arguments").write_text("".join(f"{argument}\n" for argument in arguments))
        options = ["-p", "no:cacheprovider", "-p", deliberate_bugs.__name__]
        options.append(f"--report-log={self._folder / 'report'}")
        with (self._folder / "output").open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "pytest", *options, f"@{self._folder / 'arguments'}"],
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={**environment, "TMPDIR": str(self._folder), **variables(self._folder)},
                process_group=0,  # Ctrl-C is for this program
            )

    def result(self) -> Result:
        """End what pytest has left running, and read its report."""
        seconds = time.monotonic() - self._began
        self._marked.close()
        report = self._folder / "report"
        outcomes, events = repeat._outcomes(report), report.read_text() if report.exists() else ""
        has_ended = '"SessionFinish"' in events and self.process.returncode in ORDINARY_ENDS
        has_failed = not has_ended or (
            self.process.returncode == pytest.ExitCode.TESTS_FAILED and not outcomes["failed"]
        )
        failed = sorted(outcomes["failed"] | ({self._file} if has_failed else set()))
        skipped = len(outcomes["skipped"]) - events.count(f'"Skipped: {deliberate_bugs.LEFT_OUT}"')
        began_ns = (self._folder / "arguments").stat().st_mtime_ns
        return Result(self._file, seconds, len(outcomes["passed"]), skipped, failed, self._folder, began_ns)

    def close(self) -> None:
        """Kill the processes, and remove the folder."""
        self._marked.close()
        self.process.wait()
        shutil.rmtree(self._folder, ignore_errors=True)


def results(
    files: Mapping[str, Sequence[str]],
    jobs: int,
    variables: Variables = lambda _: {},
) -> Iterator[Result]:
    """Run pytest with the arguments of each file, and yield each result. Closing the iterator stops the others."""
    waiting = deque(files)
    running: list[_Run] = []
    try:
        while waiting or running:
            while waiting and len(running) < jobs:
                file = waiting.popleft()
                running.append(_Run(file, files[file], variables))
            time.sleep(POLL_S)
            for run in [run for run in running if run.process.poll() is not None]:
                yield run.result()
                run.close()
                running.remove(run)
    finally:
        _stop(running)


def _stop(runs: Iterable[_Run]) -> None:
    with ExitStack() as closing:
        for run in runs:
            closing.callback(run.close)
            run.process.send_signal(signal.SIGINT)
        deadline = time.monotonic() + repeat.TEARDOWN_S
        for run in runs:
            with suppress(subprocess.TimeoutExpired):
                run.process.wait(max(0, deadline - time.monotonic()))


def interrupt_at_ending_signals() -> None:
    """Let SIGTERM and SIGHUP raise KeyboardInterrupt too, so that the runs are stopped. nohup keeps its effect."""
    for number in repeat.ENDING_SIGNALS:
        if number == signal.SIGINT or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
