"""The program `penstock-chaos`: run, list, check, report.

Exit codes: 0 valid, 1 invalid (`check` and `run`), 2 wrong usage, 3 unknown: there is no verdict, or the run could not
start.
"""

import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from penstock import __version__
from penstock.chaos import plan as plans
from penstock.chaos.cluster import ClusterError
from penstock.chaos.history import HistoryError
from penstock.chaos.junit import Case, case_of, write_junit
from penstock.chaos.listing import listed_faults
from penstock.chaos.report import write_report
from penstock.chaos.run import INVALID, RUN, UNKNOWN, VALID, VERDICT, Document, Run, RunError, RunOptions, judge
from penstock.chaos.scenario import SCENARIOS, Scenario
from penstock.chaos.status import summary
from penstock.chaos.toxiproxy_api import ToxiproxyError
from penstock.protocol.text_files import FileError, read_text

EXIT = {VALID: 0, INVALID: 1, UNKNOWN: 3}
DEFAULT_OUT = Path("chaos-runs")
MAX_JSON_BYTES = 256 << 20
_ENDED_BY_USER = 130

app = typer.Typer(
    help="Injects faults into a Penstock cluster and checks that every acknowledged record survives.\n\n\b\n"
    "Start with: penstock-chaos run --scenario combined --duration 300",
    no_args_is_help=True,
    add_completion=False,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["--help", "-h"]},
)


class ListFormat(StrEnum):
    """Output formats of `list`."""

    TEXT = "text"
    JSON = "json"


def say(text: str) -> None:
    """Print a progress message to standard error."""
    print(text, file=sys.stderr, flush=True)


def _version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"penstock-chaos {__version__}")
        raise typer.Exit


@app.callback()
def _root(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Show the version.")
    ] = False,
) -> None:
    del version  # handled by its callback


@app.command()
def run(  # noqa: PLR0913, PLR0917  the options of one command
    scenario: Annotated[str, typer.Option("--scenario", "-s", help="Names, comma separated; see `list`.")] = "combined",
    seed: Annotated[int | None, typer.Option(help="Determines the faults and the load. Default: 1.")] = None,
    seeds: Annotated[str | None, typer.Option(help="Several runs: A:B means seeds A to B-1.")] = None,
    duration: Annotated[float | None, typer.Option(min=1, help="Seconds of faults. Default: the scenario's.")] = None,
    out: Annotated[Path, typer.Option(help="Folder for the results of all runs.")] = DEFAULT_OUT,
    cluster: Annotated[Path | None, typer.Option(help="A cluster file: test an existing cluster.")] = None,
    schedule: Annotated[Path | None, typer.Option(help="run.json of an earlier run: repeat its faults.")] = None,
    faults: Annotated[str | None, typer.Option(help="Only these of the scenario's faults, comma separated.")] = None,
    results: Annotated[
        Path | None, typer.Option(help="A file with one line for each run. Runs that are in it are skipped.")
    ] = None,
    junit: Annotated[Path | None, typer.Option(help="Write a JUnit file.")] = None,
) -> None:
    """Run scenarios and check that every acknowledged record is there exactly once and in order."""
    scenarios = [_with_only_faults(_scenario(name), faults) for name in scenario.split(",")]
    earlier_verdicts = _read_verdicts(results)
    cases: list[Case] = []
    worst = VALID
    for each in scenarios:
        for run_seed in _seeds(seed, seeds):
            if (each.name, run_seed) in earlier_verdicts:
                say(f"{each.name}, seed {run_seed}: done before, {earlier_verdicts[each.name, run_seed]}")
                continue
            folder = _folder(out, each, run_seed)
            options = RunOptions(each, run_seed, folder, duration, cluster, _schedule(schedule), say=say)
            began = time.monotonic()
            document = _perform(options)
            worst = max(worst, document["verdict"], key=[VALID, UNKNOWN, INVALID].index)
            cases.append(case_of(document, _read(folder / RUN), time.monotonic() - began))
            _append_result(results, each, run_seed, document, folder)
    if junit is not None:
        write_junit(junit, cases)
    raise typer.Exit(EXIT[worst])


def _perform(options: RunOptions) -> Document:
    """Perform one run and return its verdict."""
    say(f"{options.scenario.name}, seed {options.seed}, in {options.folder}")
    try:
        document = Run(options).perform()
    except (RunError, ToxiproxyError) as error:
        say(f"penstock-chaos: {error}")
        raise typer.Exit(EXIT[UNKNOWN]) from error
    except KeyboardInterrupt:
        say(f"interrupted; to check the history so far: penstock-chaos check {options.folder}")
        raise typer.Exit(_ENDED_BY_USER) from None
    write_report(options.folder)
    typer.echo(summary(document, _read(options.folder / RUN), options.folder))
    return document


@app.command("list")
def list_(
    cluster: Annotated[Path | None, typer.Option(help="What can be done to the cluster of this file.")] = None,
    format_: Annotated[ListFormat, typer.Option("--format", help="text or json.")] = ListFormat.TEXT,
) -> None:
    """List scenarios and faults, and why some faults are not possible here."""
    with tempfile.TemporaryDirectory(prefix="penstock-chaos-") as folder:
        faults = listed_faults(Path(folder), cluster)
    scenarios = [
        {"name": each.name, "summary": each.summary, "duration_s": each.duration_s, "missing": each.missing}
        for each in SCENARIOS.values()
    ]
    if format_ is ListFormat.JSON:
        typer.echo(json.dumps({"scenarios": scenarios, "faults": faults}, indent=1))
        return
    typer.echo("Scenarios:")
    for listed in SCENARIOS.values():
        missing = f"\n{'':29}not here: {listed.missing}" if listed.missing else ""
        typer.echo(f"  {listed.name:18} {listed.duration_s:5.0f} s  {listed.summary}{missing}")
    typer.echo("\nFaults:")
    for fault in faults:
        missing = f"\n{'':36}not here: {fault['missing']}" if fault["missing"] else ""
        typer.echo(f"  {fault['group']:12}{fault['name']:22}{fault['summary']}{missing}")


@app.command("check")
def check_(
    folder: Annotated[Path, typer.Argument(help="A run's folder.")],
) -> None:
    """Check the history of a run again."""
    document = judge(_existing(folder))
    typer.echo(summary(document, _read(folder / RUN), folder))
    raise typer.Exit(EXIT[document["verdict"]])


@app.command()
def report(
    folder: Annotated[Path, typer.Argument(help="A run's folder.")],
) -> None:
    """Create the HTML report of a run again."""
    if not (_existing(folder) / VERDICT).exists():
        judge(folder)
    typer.echo(str(write_report(folder)))


def _scenario(name: str) -> Scenario:
    if name not in SCENARIOS:
        raise typer.BadParameter(f"there is no scenario {name!r}; there are {', '.join(SCENARIOS)}")
    return SCENARIOS[name]


def _with_only_faults(scenario: Scenario, faults: str | None) -> Scenario:
    if faults is None:
        return scenario
    names = faults.split(",")
    if unknown := [name for name in names if name not in scenario.profile.weights]:
        raise typer.BadParameter(f"scenario {scenario.name} has no faults {', '.join(unknown)}")
    return scenario.with_faults(names)


def _seeds(seed: int | None, seeds: str | None) -> Sequence[int]:
    if seeds is None:
        return [1 if seed is None else seed]
    first, separator, last = seeds.partition(":")
    if seed is not None or not (separator and first.isdecimal() and last.isdecimal() and int(first) < int(last)):
        raise typer.BadParameter("use either --seed N, or --seeds A:B with A below B")
    return range(int(first), int(last))


def _schedule(path: Path | None) -> plans.Plan | None:
    if path is None:
        return None
    try:
        return plans.from_json(_read(path)["schedule"])
    except (KeyError, TypeError, plans.PlanError) as error:
        raise typer.BadParameter(f"{path} has no schedule of faults: {error}") from error


def _folder(out: Path, scenario: Scenario, seed: int) -> Path:
    """Return a folder that does not exist yet."""
    name = f"{scenario.name}-{seed}"
    taken = {path.name for path in out.glob(f"{name}*")}
    return out / next(n for n in (name, *(f"{name}.{i}" for i in range(2, len(taken) + 3))) if n not in taken)


def _read_verdicts(results: Path | None) -> dict[tuple[str, int], str]:
    if results is None or not results.exists():
        return {}
    try:
        rows = [json.loads(line) for line in _text(results).splitlines() if line.strip()]
        return {(row["scenario"], row["seed"]): row["verdict"] for row in rows}
    except (json.JSONDecodeError, KeyError, TypeError) as error:
        raise typer.BadParameter(f"{results} has a line that is not the result of a run: {error}") from error


def _append_result(results: Path | None, scenario: Scenario, seed: int, document: Document, folder: Path) -> None:
    if results is None:
        return
    row = {
        "scenario": scenario.name,
        "seed": seed,
        "verdict": document["verdict"],
        "duration_s": document["measures"]["duration_s"],
        "records": document["measures"]["records"],
        "judged": document["measures"]["judged"],
        "aims": document["aims"],
        "folder": str(folder),
    }
    with results.open("a") as file:
        file.write(json.dumps(row) + "\n")


def _existing(folder: Path) -> Path:
    if not (folder / RUN).exists():
        raise typer.BadParameter(f"{folder} is not the folder of a run: it has no {RUN}")
    return folder


def _read(path: Path) -> Document:
    try:
        found: dict[str, Any] = json.loads(_text(path))
    except ValueError as error:
        raise typer.BadParameter(f"{path} cannot be read: {error}") from error
    return found


def _text(path: Path) -> str:
    try:
        return read_text(path, MAX_JSON_BYTES)
    except FileError as error:
        raise typer.BadParameter(str(error)) from error


def main() -> None:
    """Entry point."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore SIGINT
    for number in (signal.SIGTERM, signal.SIGHUP):  # like Ctrl-C: heal all faults and stop the cluster
        signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT))
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # hides errors of connections that faults cut
    os.environ.setdefault("grpc_proxy", "")  # no HTTP proxy between a run and its nodes
    try:
        app(prog_name="penstock-chaos")
    except (ClusterError, HistoryError, ToxiproxyError) as error:
        say(f"penstock-chaos: {error}")
        sys.exit(EXIT[UNKNOWN])
