"""The results file: every single run as it was measured. It is replaced atomically after each run.

Summaries are computed from it (`summary`) and never stored. Several files can be read as one (`merge`).
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from benchmarks.result import Load
from benchmarks.warmth import WarmUp
from benchmarks.workloads import Workload

SCHEMA = 1


class ArchiveError(Exception):
    """The file has no results, or has another schema."""


@dataclass(slots=True)
class ProcessCost:
    """Resources that a server process used."""

    cpu_s: float
    """User and system time during the client's whole call, including start and warm-up, and filling the topic unless
    the workload is cold."""
    rss: int
    """Resident bytes at the end of the call, including mapped files."""
    rss_anon: int
    """Resident bytes at the end of the call, without mapped files."""


@dataclass(slots=True)
class Run:
    """One turn: a workload on a system."""

    system: str
    workload: str
    repeat: int
    """The round, counted from 1. Runs of one round of one comparison are compared with each other."""
    load: Load | None
    """The measurement, or None if the run failed."""
    error: str = ""
    """Why it failed."""
    at: str = ""
    """When it began, UTC, ISO 8601."""
    call_s: float = 0.0
    """How long the client's whole call took."""
    quiet: bool = True
    """Whether all servers were idle when it began."""
    servers: dict[str, ProcessCost] = field(default_factory=dict)
    warm_up: WarmUp | None = None
    """How the servers' JVMs were warmed; None if they were not, or if there are none."""
    comparison: str = ""
    """See plan.Comparison. It is empty in older files, whose systems ran one after the other."""
    resting_cores: float = 0.0
    """The cores that the servers of the other systems used meanwhile."""

    @property
    def key(self) -> tuple[str, str, int, str]:
        """What tells it from the other runs."""
        return self.system, self.workload, self.repeat, self.comparison

    def to_json(self) -> dict[str, Any]:
        """As a JSON object."""
        content = asdict(replace(self, load=None))
        return {**content, "load": self.load and self.load.to_json()}

    @classmethod
    def from_json(cls, content: dict[str, Any]) -> Run:
        """From `to_json`."""
        load = None if content["load"] is None else Load.from_json(content["load"])
        servers = {name: ProcessCost(**cost) for name, cost in content["servers"].items()}
        warm_up = WarmUp(**content["warm_up"]) if content.get("warm_up") else None
        return cls(**{**content, "load": load, "servers": servers, "warm_up": warm_up})


@dataclass(slots=True)
class Results:
    """The whole contents of a file."""

    machine: dict[str, Any]
    workloads: list[Workload]
    short: bool
    began: str
    """UTC, ISO 8601."""
    runs: list[Run] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)
    """Systems that are not available here, and why."""
    left_out: list[str] = field(default_factory=list)
    """Descriptions of runs that were left out for lack of time."""
    skipped_workloads: dict[str, dict[str, str]] = field(default_factory=dict)
    """By system: the workloads whose client is not available here, and why."""
    turn_s: float = 0.0
    """The measured time of a turn. It is 0 in older files, which have whole workloads instead of turns."""
    baseline: str = ""
    """The commit of the nodes of `penstock-baseline`, if there are any."""

    def done(self, system: str, workload: str, repeat: int, comparison: str) -> bool:
        """Whether there is a successful result of this run."""
        return any(run.load is not None and run.key == (system, workload, repeat, comparison) for run in self.runs)

    def add_run(self, run: Run) -> None:
        """Add a run. It replaces an earlier result of the same run."""
        self.runs = [old for old in self.runs if old.key != run.key]
        self.runs.append(run)

    @property
    def failed(self) -> list[Run]:
        """The runs that failed."""
        return [run for run in self.runs if run.load is None]

    def save(self, path: Path) -> None:
        """Write the file atomically."""
        content = {
            "schema": SCHEMA,
            "began": self.began,
            "short": self.short,
            "turn_s": self.turn_s,
            "baseline": self.baseline,
            "machine": self.machine,
            "workloads": [workload.to_json() for workload in self.workloads],
            "skipped": self.skipped,
            "skipped_workloads": self.skipped_workloads,
            "left_out": self.left_out,
            "runs": [run.to_json() for run in self.runs],
        }
        part = path.with_suffix(".part")
        part.write_text(json.dumps(content) + "\n")
        part.replace(path)


def load(path: Path) -> Results:
    """Read a results file. Raises ArchiveError if it is something else, OSError if it cannot be read."""
    try:
        content = json.loads(path.read_text())
        if content["schema"] != SCHEMA:
            raise ArchiveError(f"{path} has schema {content['schema']}; this program reads {SCHEMA}")
        return Results(
            content["machine"],
            [Workload.from_json(workload) for workload in content["workloads"]],
            content["short"],
            content["began"],
            [Run.from_json(run) for run in content["runs"]],
            content["skipped"],
            content["left_out"],
            content.get("skipped_workloads", {}),
            content.get("turn_s", 0.0),
            content.get("baseline", ""),
        )
    except (ValueError, KeyError, TypeError) as error:
        raise ArchiveError(f"{path} is not a file of results: {error!r}") from error


def merge(parts: Sequence[Results]) -> Results:
    """Combine several results. Repeats get new numbers, since only runs of one repeat of one file are compared.

    The machine's description is the first one's. Raises ArchiveError if the results are of different machines or
    interpreters, have other turns or baselines, or define a workload differently.
    """
    if not parts:
        raise ArchiveError("no results")
    first = parts[0]
    for part in parts[1:]:
        if any(part.machine.get(key) != first.machine.get(key) for key in ("cpu", "cores")):
            raise ArchiveError("the results are of different machines")
        if any(part.machine.get(key) != first.machine.get(key) for key in ("python", "interpreter")):
            raise ArchiveError("the results are of different interpreters")
        if part.turn_s != first.turn_s:
            raise ArchiveError("the results have turns of different lengths")
    baselines = {part.baseline for part in parts} - {""}
    if len(baselines) > 1:
        raise ArchiveError("the results have different baselines")
    workloads = {workload.name: workload for workload in _all_workloads(parts)}
    for workload in _all_workloads(parts):
        if workloads[workload.name] != workload:
            raise ArchiveError(f"the results define {workload.name} differently (short and full form cannot be mixed)")
    whole = Results(first.machine, list(workloads.values()), first.short, first.began, turn_s=first.turn_s)
    whole.baseline = "".join(baselines)
    offset = 0
    for part in parts:
        whole.runs += [replace(run, repeat=run.repeat + offset) for run in part.runs]
        offset += max((run.repeat for run in part.runs), default=0)
    whole.left_out = [text for part in parts for text in part.left_out]
    ran = {run.system for run in whole.runs}
    whole.skipped = {name: why for part in parts for name, why in part.skipped.items() if name not in ran}
    whole.skipped_workloads = _skipped_workloads(parts)
    return whole


def _skipped_workloads(parts: Sequence[Results]) -> dict[str, dict[str, str]]:
    """Return the skipped workloads that none of the merged files has a result for."""
    ran = {(run.system, run.workload) for part in parts for run in part.runs}
    skipped: dict[str, dict[str, str]] = {}
    for part in parts:
        for system, reasons in part.skipped_workloads.items():
            for workload, why in reasons.items():
                if (system, workload) not in ran:
                    skipped.setdefault(system, {})[workload] = why
    return skipped


def _all_workloads(parts: Iterable[Results]) -> list[Workload]:
    return [workload for part in parts for workload in part.workloads]
