"""Run the workloads on Penstock, on the ceiling (see `benchmarks.limit`) and on the peers, and report the results.

    python -m benchmarks run [--short | --quick] [--published] [--systems a,b] [--workloads a,b] [--repeats N]
                             [--seconds S] [--baseline CHECKOUT] [--out FOLDER] [--folder DIR] [--minutes M] [--resume]
    python -m benchmarks report RESULTS.json ... [--into DOCUMENT] [--out FOLDER] [--soak SOAK.json]
    python -m benchmarks list

The systems take short turns: see `benchmarks.plan`. `run` writes FOLDER/results.json after each turn. At the end, or
when it is interrupted, it adds a report and plots.

The systems keep their data below DIR, which must be on a disk. `report` reads one or more result files.

Exit codes: 0 everything ran, 1 something failed, 2 the run could not start, 130 interrupted.
"""

import argparse
import math
import os
import signal
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from benchmarks import archive, plan, registry, report
from benchmarks.common import machine
from benchmarks.common.checkout import Checkout, CheckoutError
from benchmarks.common.disks import NoDiskError, check_disk
from benchmarks.programs import programs
from benchmarks.suite import Suite, SuiteDependencies, uninterrupted
from benchmarks.summary import Summary
from benchmarks.system import System
from benchmarks.systems.penstock import BaselineSystem
from benchmarks.workloads import Workload, workloads

RESULTS = "results.json"
ROUNDS, PUBLISHED_ROUNDS = 5, 8
TURN_S = 0.7


class UsageError(Exception):
    """The command line asks for something that cannot be done; the message says why."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    os.environ.setdefault("grpc_proxy", "")  # no HTTP proxy between the benchmarks and their servers
    asked = _parser().parse_args(arguments)
    signal.signal(signal.SIGTERM, _interrupt)
    signal.signal(signal.SIGINT, _interrupt)
    try:
        code: int = asked.work(asked)
    except (UsageError, CheckoutError, NoDiskError, archive.ArchiveError, report.ReportError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 2
    except KeyboardInterrupt:
        return 130
    return code


def _interrupt(_number: int, _frame: object) -> None:
    raise KeyboardInterrupt


def _parser() -> argparse.ArgumentParser:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(prog="benchmarks", description=__doc__, formatter_class=raw)
    commands = parser.add_subparsers(required=True)
    run = commands.add_parser("run", help="measure")
    form = run.add_mutually_exclusive_group()
    form.add_argument("--short", action="store_true", help="one round, and JVMs are not warm")
    form.add_argument(
        "--quick", action="store_true", help="short, and without the control, TLS, " + ", ".join(plan.QUICK_LEFT_OUT)
    )
    run.add_argument("--published", action="store_true", help="only what the manual reports")
    run.add_argument("--systems", default="", help="names, comma separated; default: all")
    run.add_argument("--workloads", default="", help="names, comma separated; default: all")
    rounds = f"rounds; default: {ROUNDS}; published: {PUBLISHED_ROUNDS}; short and quick: 1"
    run.add_argument("--repeats", type=int, default=0, help=rounds)
    run.add_argument("--seconds", type=float, default=TURN_S, help=f"the measured time of a turn; default: {TURN_S}")
    run.add_argument("--baseline", type=Path, help="another checkout with a .venv, whose nodes take turns too")
    run.add_argument("--out", type=Path, default=Path("bench-results"), help="where the results go")
    run.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()), help="where the systems' data goes")
    run.add_argument("--minutes", type=float, default=math.inf, help="leave out turns that would end later than this")
    run.add_argument(
        "--resume", action="store_true", help="continue the results in --out: only repeat what failed or is missing"
    )
    run.set_defaults(work=_run)
    shown = commands.add_parser("report", help="tables and plots of results")
    shown.add_argument("results", type=Path, nargs="+")
    shown.add_argument("--into", type=Path, help="a document with the two report markers; plots go beside it")
    shown.add_argument("--out", type=Path, help="write report.txt and the plots to this folder")
    shown.add_argument("--soak", type=Path, help="the file of benchmarks.soak")
    shown.set_defaults(work=_report)
    listed = commands.add_parser("list", help="the systems, the workloads, and the other benchmarks")
    listed.set_defaults(work=_list)
    return parser


# -- run


def _run(asked: argparse.Namespace) -> int:
    short = asked.short or asked.quick
    if not 0 < asked.seconds < math.inf:
        raise UsageError("--seconds must be above 0")
    systems = _systems(asked)
    every = workloads(short=short)
    names = [w.name for w in every if not (asked.quick and w.name in plan.QUICK_LEFT_OUT)]
    wanted = _chosen(asked.workloads, [w.name for w in every], "workload") if asked.workloads else names
    chosen = [w for w in every if w.name in wanted]
    check_disk(asked.folder)
    baseline = Checkout.checked(asked.baseline) if asked.baseline else None
    asked.out.mkdir(parents=True, exist_ok=True)
    results = _results(asked, chosen, baseline.commit if baseline else "", short=short)

    def make(name: str) -> System:
        return BaselineSystem(baseline) if name == registry.BASELINE else registry.system(name)

    planned = plan.comparisons(systems, chosen, quick=asked.quick and not asked.workloads, published=asked.published)
    dependencies = SuiteDependencies(asked.folder, asked.out / RESULTS, make)
    rounds = 1 if short else PUBLISHED_ROUNDS if asked.published else ROUNDS
    suite = Suite(dependencies, results, planned, asked.repeats or rounds)
    interrupted = False
    try:
        suite.prepare()
        suite.run(asked.minutes * 60)
    except KeyboardInterrupt:
        interrupted = True
    with uninterrupted():
        _finish(results, asked.out)
    if interrupted:
        return 130
    return 1 if results.failed else 0


def _systems(asked: argparse.Namespace) -> set[str]:
    """Return the systems that take turns. Raises UsageError."""
    systems = set(_chosen(asked.systems, list(registry.MODULES), "system"))
    if not asked.systems:
        systems -= {registry.BASELINE, registry.CONTROL, registry.SECURE} if asked.quick else {registry.BASELINE}
    return systems | {registry.BASELINE} if asked.baseline else systems


def _chosen(asked: str, known: Sequence[str], what: str) -> list[str]:
    """Return the selected names in the order of `known`. Raises UsageError."""
    wanted = [name.strip() for name in asked.split(",") if name.strip()]
    unknown = [name for name in wanted if name not in known]
    if unknown:
        raise UsageError(f"there is no {what} {', '.join(unknown)}; there are {', '.join(known)}")
    return [name for name in known if name in wanted or not wanted]


def _results(asked: argparse.Namespace, chosen: list[Workload], baseline: str, *, short: bool) -> archive.Results:
    """Start new results (the old file is kept under another name) or continue the file's. Raises UsageError."""
    file: Path = asked.out / RESULTS
    began = datetime.now(UTC).isoformat(timespec="seconds")
    before = archive.load(file) if asked.resume and file.exists() else None
    if before is not None and not before.turn_s:
        sys.stderr.write(f"{file} has whole workloads, which turns cannot continue: all is measured again\n")
    elif before is not None:
        if any(w != old for w in chosen for old in before.workloads if w.name == old.name):
            raise UsageError(f"{file} has results of the other form (short or full): use that form, or another --out")
        if before.turn_s != asked.seconds:
            raise UsageError(f"{file} has no turns of {asked.seconds:g} s: use its --seconds, or another --out")
        if baseline and before.baseline not in ("", baseline):
            raise UsageError(f"{file} has the baseline {before.baseline}: use that checkout, or another --out")
        before.baseline = before.baseline or baseline
        known = {w.name for w in before.workloads}
        before.workloads += [w for w in chosen if w.name not in known]
        before.skipped.clear()  # it is repeated
        before.skipped_workloads.clear()
        before.left_out.clear()
        return before
    if file.exists():
        file.replace(file.with_suffix(".before.json"))
    return archive.Results(
        machine.describe(asked.folder), chosen, short, began, turn_s=asked.seconds, baseline=baseline
    )


def _finish(results: archive.Results, folder: Path) -> None:
    """Write the report of all results so far."""
    summary = Summary(results)
    files = [folder / RESULTS, *report.write_folder(summary, folder)]
    sys.stdout.write(report.text(summary))
    sys.stderr.write("written: " + ", ".join(str(file) for file in files) + "\n")


# -- report, list


def _report(asked: argparse.Namespace) -> int:
    summary = Summary(archive.merge([archive.load(path) for path in asked.results]))
    soak = report.read_soak(asked.soak)
    files = []
    if asked.into:
        files += report.write_into(asked.into, summary)
    if asked.out:
        files += report.write_folder(summary, asked.out, soak)
    if files:
        sys.stderr.write("written: " + ", ".join(str(file) for file in files) + "\n")
    else:
        sys.stdout.write(report.text(summary, soak))
    return 0


def _list(_: argparse.Namespace) -> int:
    sys.stdout.write("systems: " + ", ".join(registry.MODULES) + "\nworkloads:\n")
    for workload in workloads(short=False):
        sys.stdout.write(f"  {workload.name}: {_describe(workload)}\n")
    sys.stdout.write("programs (python -m benchmarks.NAME --help):\n")
    for program in programs():
        sys.stdout.write(f"  {program.name}: {program.summary}\n")
    return 0


def _describe(workload: Workload) -> str:
    amount = f"{workload.rate}/s for {workload.seconds:g} s" if workload.rate else f"{workload.records} records"
    if workload.seconds and not workload.rate:
        amount = f"{workload.seconds:g} s with records"
    if workload.clients > 1:
        amount = f"{workload.clients} clients, {amount}"
    topic = f"{workload.partitions} partitions, RF{workload.replication} acks={workload.acks}"
    return f"{workload.kind}, {amount} of {workload.record_bytes} B, {topic}, seen as {workload.form}"


if __name__ == "__main__":
    sys.exit(main())
