"""Runs the plan: starts the systems, runs the client with each workload, and saves each result at once.

No process or file of a system stays behind, even after errors. A system or client that is not available is
skipped, and a workload that fails is recorded. Neither ends the run.
"""

import contextlib
import math
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.archive import Results, Run
from benchmarks.client_call import DRIVE, CallError, fill, measured
from benchmarks.common.quiet import wait_quiet
from benchmarks.plan import Estimate, Turn
from benchmarks.registry import prepare_client
from benchmarks.summary import figures
from benchmarks.system import System, UnavailableError
from benchmarks.warmth import WarmUp, describe
from benchmarks.workloads import Workload


@dataclass(frozen=True, slots=True)
class SuiteDependencies:
    """What the suite needs from outside."""

    folder: Path
    """On a disk. Each cluster gets a folder below it."""
    file: Path
    """The results file."""
    make: Callable[[str], System]
    drive: Sequence[str] = DRIVE
    say: Callable[[str], None] = lambda text: print(text, file=sys.stderr, flush=True)
    prepare_client: Callable[[str, Workload], None] = prepare_client


class Suite:
    """One run of a plan."""

    def __init__(
        self, dependencies: SuiteDependencies, results: Results, plan: Sequence[Turn], limit_s: float = math.inf
    ) -> None:
        """`limit_s`: time limit from the start of `run`. What would take longer is left out."""
        self._dependencies = dependencies
        self._limit_s = limit_s
        self._until = math.inf
        self._results = results
        self._plan = plan
        self._estimate = Estimate(plan, short=results.short)
        self._warmed: WarmUp | None = None
        """How the servers that run now were warmed."""

    def run(self) -> None:
        """Run the whole plan. KeyboardInterrupt is raised again after all is stopped and the results are written."""
        self._save()
        self._until = time.monotonic() + self._limit_s
        for turn in self._plan:
            if turn.system not in self._results.skipped:
                self._turn(turn)

    def prepare(self, systems: Sequence[str]) -> None:
        """Install what the systems need. Systems and workloads for which this fails are skipped from now on."""
        for name in systems:
            try:
                self._dependencies.make(name).prepare()
            except UnavailableError as error:
                self._skip(name, error)
            else:
                self._prepare_clients(name)

    def _prepare_clients(self, name: str) -> None:
        for workload in dict.fromkeys(w for turn in self._plan if turn.system == name for w in turn.workloads):
            try:
                self._dependencies.prepare_client(name, workload)
            except UnavailableError as error:
                self._results.skipped_workloads.setdefault(name, {})[workload.name] = str(error)
                self._dependencies.say(f"{name}, {workload.name} is skipped: {error}")

    def _skip(self, name: str, error: UnavailableError) -> None:
        self._results.skipped[name] = str(error)
        self._estimate.dropped(name)
        self._dependencies.say(f"{name} is skipped: {error}")

    def _turn(self, turn: Turn) -> None:
        left = [w for w in turn.workloads if not self._results.done(turn.system, w.name, turn.repeat)]
        left = [w for w in left if w.name not in self._results.skipped_workloads.get(turn.system, {})]
        for workload in turn.workloads:
            if workload not in left:
                self._estimate.done(turn.system, workload, None)
        left = [workload for workload in left if self._has_time(turn, workload)]
        if not left:
            self._estimate.started(turn.system, 0.0)
            return
        began = time.monotonic()
        self._dependencies.say(f"repeat {turn.repeat}: {turn.system}")
        try:
            with self._cluster(turn.system) as servers:
                self._estimate.started(turn.system, time.monotonic() - began)
                for workload in left:
                    if self._has_time(turn, workload):
                        self._one(servers, workload, turn.repeat)
        except UnavailableError as error:
            self._skip(turn.system, error)
            self._save()
        except Exception as error:  # noqa: BLE001 - it did not start, or did not stop: the others go on
            self._fail(turn, left, f"the servers: {error!r}")

    def _has_time(self, turn: Turn, workload: Workload) -> bool:
        """Whether there is time for the workload. If not, say that it is left out."""
        if time.monotonic() + self._estimate.of(workload) <= self._until:
            return True
        self._results.left_out.append(f"{turn.system}: {workload.name}, repeat {turn.repeat}")
        self._estimate.done(turn.system, workload, None)
        self._save()
        self._dependencies.say(f"  {turn.system}, {workload.name}: left out for lack of time")
        return False

    def _fail(self, turn: Turn, left: Sequence[Workload], reason: str) -> None:
        """Record all workloads of this turn that have no result as failed."""
        self._dependencies.say(f"  {turn.system} FAILED: {reason}")
        ran = {run.workload for run in self._results.runs if (run.system, run.repeat) == (turn.system, turn.repeat)}
        for workload in left:
            if workload.name not in ran:
                self._results.add_run(Run(turn.system, workload.name, turn.repeat, None, reason))
        self._save()

    @contextlib.contextmanager
    def _cluster(self, name: str) -> Iterator[System]:
        """Start the servers. At the end stop them and remove their files."""
        servers = self._dependencies.make(name)
        folder = Path(tempfile.mkdtemp(prefix=f"penstock-bench-{name}-", dir=self._dependencies.folder))
        try:
            servers.start(folder)
            self._warm_up(servers)
            yield servers
        finally:
            with uninterrupted():
                servers.stop()
                shutil.rmtree(folder, ignore_errors=True)

    def _warm_up(self, servers: System) -> None:
        """Warm servers that have just started. The short form has no time for it."""
        self._warmed = None  # also if the warm-up fails
        if not self._results.short:
            self._warmed = servers.warm_up()
        if self._warmed is not None:
            self._dependencies.say(f"  {describe([self._warmed])}")

    def _one(self, servers: System, workload: Workload, repeat: int) -> None:
        run = Run(servers.name, workload.name, repeat, None, at=datetime.now(UTC).isoformat(timespec="seconds"))
        began = time.monotonic()
        try:
            self._measure(servers, workload, run)
        except Exception as error:  # noqa: BLE001 - whatever a system raises is its result, and the others go on
            run.error = str(error) or repr(error) if isinstance(error, CallError) else f"{error!r}"
        self._results.add_run(run)
        self._save()
        self._estimate.done(servers.name, workload, time.monotonic() - began)
        self._dependencies.say(f"  {_line(run)}; about {self._estimate.left_s / 60:.1f} minutes are left")

    def _measure(self, servers: System, workload: Workload, run: Run) -> None:
        servers.create(workload)
        if workload.cold:
            fill(servers, workload, self._dependencies.drive)
            servers.restart()
            self._warm_up(servers)
        run.warm_up = self._warmed
        run.quiet = wait_quiet(servers.pids())
        found = measured(servers, workload, self._dependencies.drive)
        run.load, run.call_s, run.servers = found.load, found.call_s, found.servers

    def _save(self) -> None:
        with uninterrupted():
            self._results.save(self._dependencies.file)


@contextlib.contextmanager
def uninterrupted() -> Iterator[None]:
    """Delay Ctrl-C and SIGTERM, so that stopping servers and writing files is not interrupted."""
    numbers = (signal.SIGINT, signal.SIGTERM)
    came: list[int] = []
    before = {number: signal.signal(number, lambda number, _: came.append(number)) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
        if came:
            signal.raise_signal(came[0])


def _line(run: Run) -> str:
    """Return a run's result as one line of text."""
    if run.load is None:
        return f"{run.workload}: FAILED: {run.error}"
    found = figures(run)
    texts = [f"{found['records_s']:,.0f} records/s", f"{found['mb_s']:.1f} MB/s"]
    if "p50_ms" in found:
        texts.append(
            "p50/p99/p99.9 " + "/".join(f"{found[name]:.1f}" for name in ("p50_ms", "p99_ms", "p99.9_ms")) + " ms"
        )
    texts.append(f"CPU of servers {found['server_cpu_s']:.1f} s, of the client {found['client_cpu_s']:.1f} s")
    if not run.quiet:
        texts.append("the servers were not idle before")
    return f"{run.workload}: " + ", ".join(texts)
