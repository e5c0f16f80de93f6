"""Repeats tests in changing order beside a load on the processor, to find those that depend on chance: `make repeat`.

Each round is a run of pytest of its own, in the order that its seed gives. The tests of a file stay together, since
they may share a cluster. No process that a round has started outlives the round.
"""

import argparse
import ast
import json
import os
import random
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pytest

MARK = "PENSTOCK_TEST_ROUND"
"""A variable that all processes of a round inherit. It finds also those that have left their parent and its session."""
TEARDOWN_S = 30
"""How long an interrupted pytest may take to end what it has started."""
AS_CHILD = "import sys; from penstock._system import end_with_parent; end_with_parent(int(sys.argv.pop(1)))\n"
BUSY = AS_CHILD + "while True: pass"
PYTEST = AS_CHILD + "import os; os.execv(sys.executable, [sys.executable, '-m', 'pytest', *sys.argv[1:]])"
"""pytest refuses to start in a process that has imported one of its plugins."""
ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
INTERRUPTED = 130


# ---- The tests that a branch has changed.


def _git(*arguments: str, check: bool = True) -> str:
    done = subprocess.run(["git", *arguments], capture_output=True, text=True, check=False)
    if check and done.returncode:
        sys.exit(f"cannot find the changed tests; name them with TESTS, or a commit with BASE\n{done.stderr.strip()}")
    return done.stdout


def usual_base() -> str:
    """Return what to compare with. On main itself, the changes are those that have not been pushed."""
    is_on_main = _git("branch", "--show-current").strip() == "main"
    return (is_on_main and _git("rev-parse", "--abbrev-ref", "@{upstream}", check=False).strip()) or "main"


def changed_tests(base: str | None) -> list[str]:
    """Name the tests that differ from where this branch has left `base`, committed or not."""
    fork = _git("merge-base", base or usual_base(), "HEAD").strip()
    files = _git("diff", "--name-only", "--no-renames", "-z", fork, "--", "tests").split("\0")
    files += _git("ls-files", "--others", "--exclude-standard", "-z", "tests").split("\0")
    return [
        test
        for file in sorted(set(files))
        if file and Path(file).match("test_*.py") and Path(file).exists()
        for test in changed_in(file, _git("show", f"{fork}:{file}", check=False), Path(file).read_text())
    ]


def changed_in(file: str, before: str, after: str) -> list[str]:
    """Name the new and the changed tests of a file, or all of it if something that its tests share has changed."""
    try:
        old, new = ({ast.dump(part): part for part in ast.parse(text).body} for text in (before, after))
    except SyntaxError:
        return [file]  # pytest says what is wrong
    gone = [part for dump, part in old.items() if dump not in new]
    added = [part for dump, part in new.items() if dump not in old]
    if not old or any(map(_may_be_shared, gone)) or any(map(_applies_unasked, added)):
        return [file]
    return [f"{file}::{name}" for name in map(_test_name, added) if name]


def _test_name(part: ast.stmt) -> str | None:
    is_definition = isinstance(part, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
    name: str = getattr(part, "name", "") if is_definition else ""
    return name if name.startswith(("test", "Test")) else None


def _may_be_shared(part: ast.stmt) -> bool:
    is_docstring = isinstance(part, ast.Expr) and isinstance(part.value, ast.Constant)
    return not (_test_name(part) or is_docstring or isinstance(part, ast.Import | ast.ImportFrom))


def _applies_unasked(part: ast.stmt) -> bool:
    """A new fixture may override one of a conftest.py, and a new mark may be that of the whole file."""
    decorators = "".join(map(ast.unparse, getattr(part, "decorator_list", ())))
    return "fixture" in decorators or ast.unparse(part).startswith("pytestmark")


# ---- The rounds.


@dataclass
class Tally:
    """The results of the rounds so far."""

    rounds: int = 0
    failures: dict[str, list[int]] = field(default_factory=dict)
    """The seeds of the rounds in which each test has failed."""

    def add(self, seed: int, failed: set[str]) -> None:
        """Count a round."""
        self.rounds += 1
        for test in failed:
            self.failures.setdefault(test, []).append(seed)


@contextmanager
def _marked_environment() -> Iterator[dict[str, str]]:
    """Give an environment for processes. At the end, kill those that have it, and wait until they are gone."""
    mark = f"{MARK}_{uuid.uuid4().hex}"  # in the name, so that a round within a round keeps both marks
    try:
        yield os.environ | {mark: "1"}
    finally:
        former = signal.pthread_sigmask(signal.SIG_BLOCK, ENDING_SIGNALS)
        while left := [one for one in psutil.process_iter(["environ"]) if mark in (one.info["environ"] or ())]:
            for process in left:
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            psutil.wait_procs(left, timeout=1)
        signal.pthread_sigmask(signal.SIG_SETMASK, former)


def _run(arguments: Sequence[str], load: int, log: Path) -> int:
    """Run pytest beside `load` busy processes, and return its exit code."""
    with _marked_environment() as environment, log.open("wb") as output:

        def start(*command: str) -> subprocess.Popen[bytes]:
            return subprocess.Popen(
                [sys.executable, *command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=environment,
                process_group=0,  # Ctrl-C is for this program
            )

        for _ in range(load):
            start("-c", BUSY, str(os.getpid()))
        tests = start("-c", PYTEST, str(os.getpid()), *arguments)
        try:
            return tests.wait()
        except KeyboardInterrupt:
            tests.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                tests.wait(TEARDOWN_S)
            raise


def _outcomes(report: Path) -> dict[str, set[str]]:
    """Return the tests that have passed, failed and been skipped. A failed setup or teardown counts as a failure."""
    found: dict[str, set[str]] = {"passed": set(), "failed": set(), "skipped": set()}
    for event in map(json.loads, report.read_text().splitlines() if report.exists() else ()):
        if "outcome" in event and (event["outcome"] != "passed" or event.get("when") == "call"):
            found[event["outcome"]].add(event["nodeid"])
    found["passed"] -= found["failed"]
    return found


def _round(options: argparse.Namespace, tests: Sequence[str], seed: int, tally: Tally) -> None:
    log = options.out / f"{seed}.log"
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder) / "report.jsonl"
        arguments = [f"--random-order-seed={seed}", f"--report-log={report}", "--verbose"]
        if options.jobs > 1:
            arguments += [f"--numprocesses={options.jobs}", "--dist=loadfile", "--no-loadscope-reorder"]
        try:
            code = _run([*arguments, *tests], options.load, log)
        except KeyboardInterrupt:
            if failed := _outcomes(report)["failed"]:
                tally.add(seed, failed)
            raise
        outcomes = _outcomes(report)
    has_run = outcomes["passed"] or (outcomes["failed"] and code < pytest.ExitCode.INTERRUPTED)
    if not (has_run or tally.rounds):
        sys.exit(f"{log.read_text()}\npytest has run no test")
    if code and not outcomes["failed"]:
        outcomes["failed"].add(f"pytest itself, with exit code {code}")
    tally.add(seed, outcomes["failed"])
    counts = ", ".join(f"{len(names)} {outcome}" for outcome, names in outcomes.items() if names)
    print(f"round {tally.rounds}, seed {seed}: {counts} in {time.monotonic() - began:.0f} s", flush=True)


def _report(options: argparse.Namespace, tally: Tally) -> None:
    if not tally.failures:
        print(f"no test failed in {tally.rounds} rounds")
        return
    for test, seeds in sorted(tally.failures.items(), key=lambda pair: (-len(pair[1]), pair[0])):
        print(f"FAILED in {len(seeds)} of {tally.rounds} rounds: {test} (seeds {', '.join(map(str, seeds))})")
    seed = min(seeds[0] for seeds in tally.failures.values())
    chosen = {"TESTS": shlex.join(options.tests), "BASE": options.base, "LOAD": options.load, "JOBS": options.jobs}
    same = " ".join(f"{name}={shlex.quote(str(value))}" for name, value in chosen.items() if value not in {"", None})
    print(f"the output of the first round that failed: {options.out / f'{seed}.log'}")
    print(f"the same order again: make repeat ROUNDS=1 SEED={seed} {same}")


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.repeat", description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("--rounds", type=int, default=10, help="how often the tests run (10)")
    add("--minutes", type=float, default=float("inf"), help="begin no round after this time")
    add("--load", type=int, default=os.cpu_count(), help="busy processes beside the tests (one for each processor)")
    add("--jobs", type=int, default=1, help="processes that run tests (1)")
    add("--seed", type=int, default=random.randrange(1_000_000), help="of the first round; the next ones count up")
    add("--base", help="without tests, take those that have changed since this branch or commit (main)")
    add("--out", type=Path, default=Path("build/repeat"), help="the folder for the output of each round")
    add("tests", nargs="*", help="after --: paths, names of tests and options for pytest")
    options = parser.parse_args()
    if min(options.rounds, options.jobs) < 1 or options.load < 0:
        parser.error("--rounds and --jobs must be at least 1, and --load at least 0")
    return options


def main() -> int:
    """Run the rounds and report. Return 1 if a test has failed, and 130 after an interruption."""
    options = _options()
    tests = options.tests or changed_tests(options.base)
    if not tests:
        print("no test has been added or changed; choose some with TESTS='tests/storage -k name'")
        return 0
    print(f"{options.rounds} rounds beside {options.load} busy processes: {shlex.join(tests)}", flush=True)
    options.out.mkdir(parents=True, exist_ok=True)
    for number in ENDING_SIGNALS:
        if number == signal.SIGINT or signal.getsignal(number) is not signal.SIG_IGN:  # nohup keeps its effect
            signal.signal(number, signal.default_int_handler)
    tally, deadline = Tally(), time.monotonic() + 60 * options.minutes
    try:
        for seed in range(options.seed, options.seed + options.rounds):
            _round(options, tests, seed, tally)
            if time.monotonic() > deadline:
                break
    except KeyboardInterrupt:
        print("\ninterrupted")
        _report(options, tally)
        return INTERRUPTED
    _report(options, tally)
    return 1 if tally.failures else 0


if __name__ == "__main__":
    sys.exit(main())
