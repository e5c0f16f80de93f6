"""Measures which branches the tests reach, in all their processes: `make coverage`.

Each test file leaves a record, and the reports add up all records that there are. So a run of a few files renews their
part. A run that was stopped goes on when it is started with the same arguments.
"""

import argparse
import functools
import json
import os
import subprocess
import sys
import sysconfig
import tempfile
import zlib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path

from tests import repeat
from tests.coverage import ROOT, probe, processes, records, reports
from tests.coverage.files import is_test, module_name, project_files

OUT = ROOT / "build" / "coverage"
RECORDS = OUT / "records"
IMPORT_ALL = """
import contextlib, importlib, sys
for name in sys.argv[1:]:
    with contextlib.suppress(Exception):  # it needs a library or settings, and so no test imports it in passing
        importlib.import_module(name)
"""


def selected(arguments: Sequence[str], tests: Sequence[str]) -> dict[str, list[str]]:
    """Return the test files that these arguments of pytest select, each with what selects its part of them."""
    paths = [Path(argument).resolve() for argument in arguments]
    if all(path.exists() for path in paths):
        return {test: [test] for test in tests if not paths or any(map((ROOT / test).is_relative_to, paths))}
    command = [sys.executable, "-m", "pytest", *arguments]
    done = subprocess.run([*command, "--collect-only", "--verbosity=-1"], capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}".strip())
    found = defaultdict(list)
    for line in done.stdout.partition("\n\n")[0].splitlines():
        if (file := line.partition("::")[0]) in tests:
            found[file].append(line)
    return dict(found)


def _variables(folder: Path) -> dict[str, str]:
    """Begin a journal in this folder, and return the variables with which processes write to it."""
    journal = folder / "journal"
    journal.touch()
    journal.chmod(0o666)  # some tests change their user
    return {probe.JOURNAL: str(journal), probe.CHECKOUT: str(ROOT)}


def _arcs_in(folder: Path) -> records.Arcs:
    with (folder / "journal").open(errors="replace") as journal:
        return records.read_journal(journal)


def _run_on_import(files: Sequence[str]) -> records.Arcs:
    """Return the arcs that merely importing the package takes, as in decorators and in functions that build tables."""
    names = map(module_name, reports.measured(files))
    modules = [name for name in names if name.startswith("penstock") and not name.endswith("__main__")]
    with tempfile.TemporaryDirectory() as folder:
        environment = os.environ | _variables(Path(folder))
        subprocess.run([sys.executable, "-c", IMPORT_ALL, *modules], env=environment, check=True)
        return _arcs_in(Path(folder)) or sys.exit("nothing is measured: is Penstock installed from another checkout?")


def _log(file: str) -> Path:
    return RECORDS / file / "output.txt"


def _measure(chosen: Mapping[str, list[str]], done: Path, jobs: int, files: Sequence[str]) -> None:
    """Run the chosen files that `done` does not list, and add each to it."""
    finished = set(done.read_text().splitlines()) & set(chosen) if done.exists() else set()
    left = [file for file in chosen if file not in finished]
    if finished:
        print(f"continuing after {len(finished)} test files; to begin again, remove {done.relative_to(ROOT)}")
    if not left:
        return
    print(f"{len(left)} test files", flush=True)
    probe.install(sysconfig.get_path("purelib"))
    on_import = _run_on_import(files)
    runs = {file: chosen[file] for file in left}
    with closing(processes.results(runs, jobs, _variables)) as results:
        for number, result in enumerate(results, len(finished) + 1):
            is_whole = result.is_whole and chosen[result.file] == [result.file]
            records.save(RECORDS, records.make(result, _arcs_in(result.folder), on_import, is_whole=is_whole))
            _log(result.file).write_text(result.output)
            with done.open("a") as listed:
                print(result.file, file=listed)
            print(f"[{number}/{len(chosen)}] {result}", flush=True)


def _report(chosen: Mapping[str, list[str]], files: Sequence[str]) -> bool:
    """Write the reports from all records. Return whether all tests of the chosen files passed."""
    print("writing the reports", flush=True)
    totals, checksum = reports.Totals(), functools.cache(records.checksum)
    tests, failures = list(filter(is_test, files)), []
    for test in tests:
        found = list(records.load(RECORDS, test))
        totals.add(test, found, checksum)
        if test in chosen:
            failures += [f"FAILED {name} (see {_log(test).relative_to(ROOT)})" for name in found[-1].failed]
    print(f"\n{reports.write(totals, files, OUT)}")
    print("build/coverage/unreached.txt    what no test reaches")
    print("build/coverage/unsimulated.txt  what no simulation reaches in the cores")
    print("build/coverage/test-files.txt   what each test file alone reaches")
    if len(totals.seconds) < len(tests):
        print(f"The figures are too low: only {len(totals.seconds)} of {len(tests)} test files have been measured.")
    (OUT / "outdated.txt").write_text("".join(f"{test}\n" for test in sorted(totals.outdated)))
    if totals.outdated:
        print(f"The figures are too low: {len(totals.outdated)} test files ran modules that have changed since.")
        print("build/coverage/outdated.txt lists them.")
    print(*failures, sep="\n")
    return not failures


def main() -> int:
    """Measure and report. Return 1 if a test has failed, and 130 after an interruption."""
    parser = argparse.ArgumentParser(prog="python -m tests.coverage.measure", description=__doc__)
    parser.add_argument("--jobs", type=int, default=3, help="test files that run at a time (3)")
    parser.add_argument("tests", nargs="*", help="after --: what selects tests, as for pytest (all)")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    files = project_files()
    chosen = selected(options.tests, list(filter(is_test, files)))
    if not chosen:
        parser.error("this selects no test file")
    (ROOT / probe.CACHE).mkdir(parents=True, exist_ok=True)
    done = OUT / f"done-{zlib.crc32(json.dumps(options.tests).encode()):08x}.txt"
    processes.interrupt_at_ending_signals()
    try:
        _measure(chosen, done, options.jobs, files)
        has_passed = _report(chosen, project_files())
    except KeyboardInterrupt:
        print("\ninterrupted: the same command continues")
        return repeat.INTERRUPTED
    done.unlink()
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
