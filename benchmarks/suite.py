"""Runs the plan: starts the systems of each comparison, gives them their turns, and saves each result at once.

No process or file of a system stays behind, even after errors. A system or client that is not available is
skipped, and a turn that fails is recorded. Neither ends the run. Servers that have ended are replaced by new ones.
"""

import contextlib
import math
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.archive import Results, Run
from benchmarks.client_call import DRIVE, CallError
from benchmarks.contender import Contender
from benchmarks.plan import Comparison, Turn
from benchmarks.registry import SHARING, prepare_client
from benchmarks.summary import stats
from benchmarks.system import System, UnavailableError
from benchmarks.warmth import describe
from benchmarks.workloads import Workload

MOST_FAILURES = 2
"""A workload that fails so many times in a row on a system gets no more turns there."""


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
        self, dependencies: SuiteDependencies, results: Results, plan: Sequence[Comparison], rounds: int
    ) -> None:
        self._dependencies = dependencies
        self._results = results
        self._plan = plan
        self._rounds = rounds
        self._began = 0.0
        self._until = math.inf
        self._longest_turn_s = results.turn_s
        self._up: dict[str, Contender] = {}
        self._not_started: dict[str, Exception] = {}
        """The servers that did not start in this comparison, and why."""
        self._failures: Counter[Turn] = Counter()

    def prepare(self) -> None:
        """Install what the systems need. Systems and workloads for which this fails are skipped from now on."""
        turns = dict.fromkeys(turn for comparison in self._plan for turn in comparison.turns)
        for name in dict.fromkeys(turn.system for turn in turns):
            try:
                self._dependencies.make(name).prepare()
            except UnavailableError as error:
                self._skip(name, error)
        for turn in filter(self._is_available, turns):
            try:
                self._dependencies.prepare_client(turn.system, turn.workload)
            except UnavailableError as error:
                self._results.skipped_workloads.setdefault(turn.system, {})[turn.workload.name] = str(error)
                self._dependencies.say(f"{turn.system}, {turn.workload.name} is skipped: {error}")

    def run(self, limit_s: float = math.inf) -> None:
        """Run the plan, and leave out the turns that would end after `limit_s`.

        KeyboardInterrupt is raised again after all is stopped and the results are written.
        """
        self._save()
        self._began = time.monotonic()
        self._until = self._began + limit_s
        for comparison in self._plan:
            try:
                self._compare(comparison)
            finally:
                for servers in list(self._up):
                    self._stop(servers)
                self._not_started.clear()
                self._failures.clear()

    def _compare(self, comparison: Comparison) -> None:
        if not comparison.is_needed(turn.system for turn in comparison.turns if self._is_available(turn)):
            return
        turns = [(number, turn) for number in range(1, self._rounds + 1) for turn in comparison.round(number)]
        turns = [
            (number, turn)
            for number, turn in turns
            if self._is_available(turn)
            and not self._results.done(turn.system, turn.workload.name, number, comparison.name)
        ]
        for system in dict.fromkeys(turn.system for _, turn in turns):
            if self._has_time():
                self._start(system)
        for index, (number, turn) in enumerate(turns):
            if not self._has_time():
                self._leave_out(comparison, len(turns) - index, number)
                return
            if self._failures[turn] < MOST_FAILURES:
                self._start(turn.system)
                if self._is_available(turn):
                    self._take(turn, number, comparison.name)

    def _has_time(self) -> bool:
        return time.monotonic() + self._longest_turn_s <= self._until

    def _is_available(self, turn: Turn) -> bool:
        skipped = self._results.skipped_workloads.get(turn.system, {})
        return turn.system not in self._results.skipped and turn.workload.name not in skipped

    def _skip(self, name: str, error: UnavailableError) -> None:
        self._results.skipped[name] = str(error)
        self._save()
        self._dependencies.say(f"{name} is skipped: {error}")

    def _leave_out(self, comparison: Comparison, turns: int, number: int) -> None:
        self._results.left_out.append(f"{', '.join(comparison.systems)}: {turns} turns, from round {number} on")
        self._save()
        self._dependencies.say(f"{self._results.left_out[-1]} are left out for lack of time")

    def _start(self, system: str) -> None:
        """Start the servers of a system, unless they are up or have failed to start."""
        servers, dependencies, results = _servers_of(system), self._dependencies, self._results
        if servers in self._up or servers in self._not_started or system in results.skipped:
            return
        self._say(f"starting {servers}")
        contender = Contender(
            dependencies.make(servers), dependencies.drive, results.turn_s, warms_jvm=not results.short
        )
        self._up[servers] = contender
        try:
            contender.start(dependencies.folder)
        except UnavailableError as error:
            self._stop(servers)
            self._skip(system, error)
        except Exception as error:  # noqa: BLE001 - it is the result of their turns, and the others go on
            self._stop(servers)
            self._not_started[servers] = error
        if contender.warmed is not None:
            self._say(describe([contender.warmed]))

    def _stop(self, servers: str) -> None:
        with uninterrupted():
            try:
                self._up.pop(servers).stop()
            except Exception as error:  # noqa: BLE001 - the other servers must still be stopped
                self._dependencies.say(f"{servers} did not stop: {error!r}")

    def _take(self, turn: Turn, number: int, comparison: str) -> None:
        at = datetime.now(UTC).isoformat(timespec="seconds")
        run = Run(turn.system, turn.workload.name, number, None, at=at, comparison=comparison)
        servers = _servers_of(turn.system)
        if servers in self._not_started:
            run.error = f"the servers: {self._not_started[servers]!r}"
        else:
            try:
                self._measure(self._up[servers], turn, run)
            except Exception as error:  # noqa: BLE001 - whatever a system raises is its result, and the others go on
                run.error = str(error) if isinstance(error, CallError) else repr(error)
                if self._up[servers].cpu_s() is None:
                    self._stop(servers)
        self._failures[turn] = self._failures[turn] + 1 if run.load is None else 0
        self._results.add_run(run)
        self._save()
        self._say(f"{comparison}, round {number} of {self._rounds}, {turn.system}, {_line(run)}")

    def _measure(self, contender: Contender, turn: Turn, run: Run) -> None:
        contender.warm(turn)
        run.quiet = all(one.is_quiet for one in self._up.values())
        resting = [one for one in self._up.values() if one is not contender]
        began, before = time.monotonic(), [one.cpu_s() for one in resting]
        found = contender.take(turn)
        pairs = zip(before, (one.cpu_s() for one in resting), strict=True)
        used_s = sum(last - first for first, last in pairs if first is not None and last is not None)
        run.resting_cores = used_s / (time.monotonic() - began)
        self._longest_turn_s = max(self._longest_turn_s, time.monotonic() - began)
        run.load, run.call_s, run.servers, run.warm_up = found.load, found.call_s, found.servers, contender.warmed

    def _say(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self._began), 60)
        self._dependencies.say(f"{minutes:2}:{seconds:02} {text}")

    def _save(self) -> None:
        with uninterrupted():
            self._results.save(self._dependencies.file)


def _servers_of(system: str) -> str:
    return SHARING.get(system, system)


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
    found = stats(run)
    texts = [f"{found['records_s']:,.0f} records/s", f"{found['mb_s']:.1f} MB/s"]
    if "p50_ms" in found:
        texts.append(
            "p50/p99/p99.9 " + "/".join(f"{found[name]:.1f}" for name in ("p50_ms", "p99_ms", "p99.9_ms")) + " ms"
        )
    texts.append(f"CPU of servers {found['server_cpu_s']:.1f} s, of the client {found['client_cpu_s']:.1f} s")
    if not run.quiet:
        texts.append("the servers were not idle before")
    return f"{run.workload}: " + ", ".join(texts)
