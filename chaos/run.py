"""Performs a chaos run: starts a cluster and clients, injects and heals faults, reads all logs, writes a verdict.

Owns the sequence of these steps and the run's folder: `run.json` (options and plan, enough to repeat the run),
`history.jsonl`, `verdict.json`, `report.html`, `logs/`, and `cluster/` with the nodes' data. `cluster/` is deleted at
the end if the run is valid. A run with a mirror has `source/` and `target/` instead, and the steps of `mirror.steps`.
So has one with backups, beside `backups/`, with the steps of `backups.steps`. A run with two teams has those of
`teams.steps`.

A `Testbed` is a cluster with its proxies and disks, and its `site` is what faults act on. The `Nemesis` injects them.
With `machines`, each node has a network namespace of its own. A `Tier` is the tiered storage of a run.
"""

import asyncio
import contextlib
import json
import pickle
import platform
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from penstock import __version__
from penstock.chaos import machines
from penstock.chaos import plan as plans
from penstock.chaos import testbed as testbeds
from penstock.chaos.backups import checker as backup_checker
from penstock.chaos.backups.steps import BACKUPS, BackupSteps
from penstock.chaos.checker import Verdict, check
from penstock.chaos.cluster import ClusterError
from penstock.chaos.disks import DiskError
from penstock.chaos.faults import registry
from penstock.chaos.faults.base import Group
from penstock.chaos.history import HistoryError, Recorder, entries
from penstock.chaos.keys import checker as key_checker
from penstock.chaos.local import LocalOptions
from penstock.chaos.measure import measure
from penstock.chaos.mirror import checker as mirror_checker
from penstock.chaos.mirror.steps import MirrorSteps
from penstock.chaos.mirror_options import SOURCE, TARGET
from penstock.chaos.mounts import MountError
from penstock.chaos.nemesis import Nemesis
from penstock.chaos.programs import prepare
from penstock.chaos.scenario import Scenario
from penstock.chaos.team_options import TeamOptions
from penstock.chaos.teams import checker as team_checker
from penstock.chaos.testbed import Testbed
from penstock.chaos.tier import TIER, Tier, location_in
from penstock.chaos.toxiproxy_api import ToxiproxyError
from penstock.chaos.workload import FinalReadError, Workload, WorkloadError, WorkloadOptions
from penstock.chaos.workload.process import Common
from penstock.client import Admin, PenstockError
from penstock.client.local.cluster import PENSTOCKD
lazy from penstock.chaos.teams.steps import TeamSteps

HISTORY, RUN, VERDICT, REPORT, LOGS = "history.jsonl", "run.json", "verdict.json", "report.html", "logs"
WORKING = ("cluster", "disks", "shims", TIER, SOURCE, TARGET, BACKUPS)
"""Folders that are needed only during a run, and to find out what went wrong."""
HEALTH_PATIENCE_S = 180.0
"""How long the cluster may take to be healthy again after everything is healed."""
STOP_PATIENCE_S = 60.0
"""How long unfinished operations may take to end."""
FINAL_PATIENCE_S = 300.0
PROGRESS_INTERVAL_S = 5.0
NOT_STARTED = "not started: "
"""The prefix of the line in which the child process of `_perform_isolated` prints a RunError."""
_HEALTH_TIMEOUT_MS = 2_000
_POLL_S = 0.2

_TROUBLE = (ClusterError, ToxiproxyError, MountError, DiskError, plans.PlanError, WorkloadError, FinalReadError)

VALID, INVALID, UNKNOWN = "valid", "invalid", "unknown"
type Document = dict[str, Any]


class RunError(Exception):
    """The run could not start; the message says why. No cluster was changed."""


def _say_nothing(_: str) -> None:
    """Drop a progress message."""


@dataclass(frozen=True, slots=True)
class RunOptions:
    """Options of a run."""

    scenario: Scenario
    seed: int
    folder: Path
    duration_s: float | None = None
    """The time until the last fault is healed. None means the scenario's own."""
    cluster_file: Path | None = None
    """The file of an existing cluster to use."""
    schedule: plans.Plan | None = None
    """The plan of faults, instead of one drawn from the seed."""
    program: Sequence[str] = PENSTOCKD
    say: Callable[[str], None] = field(default=_say_nothing)
    """Called with progress messages."""


class Run:
    """Performs one run, once."""

    def __init__(self, options: RunOptions) -> None:
        self._options = options
        self._scenario = options.scenario
        self._folder = options.folder.absolute()
        self._duration_s = options.duration_s or options.scenario.duration_s
        self._document: Document = {}
        self._trouble: list[str] = []
        """Reasons why the verdict may be unknown."""

    def perform(self) -> Document:
        """Perform the run and return the verdict, as in `verdict.json`. Raises RunError."""
        self._folder.mkdir(parents=True, exist_ok=True)
        if (self._folder / HISTORY).exists():
            raise RunError(f"{self._folder} has a run already")
        needs_machines = self._scenario.machines and self._options.cluster_file is None
        # An existing cluster brings its own machines, so it does not matter if none can be simulated here.
        if self._scenario.missing is not None and (needs_machines or not self._scenario.machines):
            raise RunError(f"{self._scenario.name} is not possible here: {self._scenario.missing}")
        if self._options.cluster_file is not None:
            self._check_cluster_file()
        if needs_machines and not machines.is_isolated():
            return self._perform_isolated()
        try:
            for client in self._scenario.clients:
                prepare.command(client)
        except prepare.ProgramError as error:
            raise RunError(str(error)) from error
        try:
            asyncio.run(self._steps())
        except _TROUBLE as error:
            if not (self._folder / HISTORY).exists():
                raise RunError(str(error)) from error
            self._trouble.append(f"the run was aborted: {error}")
        return self._judge()

    def _check_cluster_file(self) -> None:
        """Raise RunError if the scenario needs what a cluster file cannot describe."""
        if self._scenario.kafka:
            raise RunError(f"{self._scenario.name} needs a cluster of its own: a cluster file has no ports for Kafka")
        if self._scenario.mirror is not None:
            raise RunError(f"{self._scenario.name} needs two clusters of its own, and a cluster file describes one")
        if self._scenario.workload.tiered:
            raise RunError(f"{self._scenario.name} needs a cluster of its own: a cluster file names no tier")

    def _perform_isolated(self) -> Document:
        """Let a process in new namespaces perform the run. When this one is interrupted, that one heals and ends."""
        command, environment = machines.isolated((sys.executable, "-P", "-m", "penstock.chaos.isolated"))
        options, line = replace(self._options, folder=self._folder, say=_say_nothing), ""
        with subprocess.Popen(  # noqa: S603  this program's own module
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        ) as process:
            try:
                if process.stdin is not None:
                    pickle.dump(options, process.stdin)
                    process.stdin.flush()
                for printed in process.stdout or ():
                    line = printed.decode(errors="replace").rstrip()
                    if not line.startswith(NOT_STARTED):
                        self._options.say(line)
            except BaseException:
                process.send_signal(signal.SIGINT)
                process.communicate()
                raise
        if line.startswith(NOT_STARTED):
            raise RunError(line.removeprefix(NOT_STARTED))
        if process.returncode:
            raise RunError(f"the process of the run has ended with exit code {process.returncode}")
        document: Document = json.loads((self._folder / VERDICT).read_text())
        return document

    # ---- the steps

    async def _steps(self) -> None:
        if self._scenario.mirror is not None:
            await self._on_two_testbeds()
        elif self._scenario.backup_every_s:
            await self._with_backups()
        elif self._scenario.teams is not None:
            await self._with_teams(self._scenario.teams)
        else:
            await self._on_the_testbed()

    async def _on_the_testbed(self) -> None:
        async with self._testbed() as testbed:
            plan = self._plan(testbed)
            self._write_run(testbed, plan)
            try:
                with Recorder(self._folder / HISTORY) as recorder:
                    await self._with_load(testbed, plan, recorder)
            finally:
                await asyncio.to_thread(_copy_logs, testbed, self._folder / LOGS)

    async def _on_two_testbeds(self) -> None:
        scenario, beds = self._scenario, {}
        async with contextlib.AsyncExitStack() as stack:
            for name in (SOURCE, TARGET):
                (self._folder / name).mkdir(exist_ok=True)
                options = LocalOptions(
                    scenario.nodes, 0, (name,), scenario.limits, program=self._options.program, direct=scenario.direct
                )
                beds[name] = await stack.enter_async_context(testbeds.local(self._folder / name, options))
                stack.callback(_copy_logs, beds[name], self._folder / LOGS, f"{name}-")
            plan = self._plan(beds[SOURCE])
            self._write_run(beds[SOURCE], plan)
            recorder = stack.enter_context(Recorder(self._folder / HISTORY))
            timed = replace(scenario, duration_s=self._duration_s)
            steps = MirrorSteps(timed, beds, recorder, self._options.seed, self._folder / LOGS)
            async with _in_background(self._progress(recorder, steps)):
                await steps.perform(plan, self._trouble, self._options.say)

    async def _with_backups(self) -> None:
        timed = replace(self._scenario, duration_s=self._duration_s)
        with contextlib.ExitStack() as stack:
            async with self._new_cluster(SOURCE, "") as testbed:
                plan = self._plan(testbed)
                self._write_run(testbed, plan)
                recorder = stack.enter_context(Recorder(self._folder / HISTORY))
                steps = BackupSteps(timed, recorder, self._options.seed, self._folder / LOGS, self._options.say)
                await steps.back_up(testbed, plan)
            await steps.restore_all(lambda number: self._new_cluster(TARGET, f"{TARGET}-{number}-"))

    async def _with_teams(self, teams: TeamOptions) -> None:
        async with self._testbed() as testbed:
            plan = self._plan(testbed)
            self._write_run(testbed, plan)
            try:
                with Recorder(self._folder / HISTORY) as recorder:
                    common = Common(recorder, self._scenario.workload, self._options.seed)
                    await TeamSteps(common, teams, testbed, self._options.say).perform(plan, self._duration_s)
            finally:
                await asyncio.to_thread(_copy_logs, testbed, self._folder / LOGS)

    @asynccontextmanager
    async def _new_cluster(self, name: str, log_prefix: str) -> AsyncIterator[Testbed]:
        """Run a cluster in the subfolder `name`, in place of the one that was there."""
        scenario, folder = self._scenario, self._folder / name
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        options = LocalOptions(
            scenario.nodes, 0, scenario.hosts, scenario.limits, program=self._options.program, kafka=scenario.kafka
        )
        async with testbeds.local(folder, options) as testbed:
            try:
                yield testbed
            finally:
                _copy_logs(testbed, self._folder / LOGS, log_prefix)

    @asynccontextmanager
    async def _testbed(self) -> AsyncIterator[Testbed]:
        context: AbstractAsyncContextManager[Testbed]
        if self._options.cluster_file is not None:
            context = testbeds.external(self._options.cluster_file)
        else:
            scenario = self._scenario
            options = LocalOptions(
                scenario.nodes, scenario.spare, scenario.hosts, scenario.limits, program=self._options.program,
                kafka=scenario.kafka, direct=scenario.direct, machines=scenario.machines, racks=scenario.workload.racks,
                tier_location=str(location_in(self._folder)) if scenario.workload.tiered else "",
                secure=scenario.teams is not None,
            )  # fmt: skip
            if scenario.machines:
                context = testbeds.on_machines(self._folder, options)
            else:
                context = testbeds.local(self._folder, options, scenario.disk, scenario.disk_bytes)
        async with context as testbed:
            for note in testbed.notes:
                self._options.say(note)
            if not self._scenario.workload.tiered:
                yield testbed
                return
            tier = Tier(self._folder, self._folder / LOGS, testbed.cluster.bootstrap)
            try:
                yield replace(testbed, site=replace(testbed.site, tier=tier))
            finally:
                tier.service.kill()

    def _plan(self, testbed: Testbed) -> plans.Plan:
        if self._options.schedule is not None:
            return self._options.schedule
        duration_s = self._options.duration_s or self._scenario.duration_s
        return plans.make_plan(self._options.seed, duration_s, self._scenario.profile, testbed.shape, registry.GROUPS)

    async def _with_load(self, testbed: Testbed, plan: plans.Plan, recorder: Recorder) -> None:
        options = self._scenario.workload
        if self._options.cluster_file is not None:  # an existing cluster may have the topics of an earlier run
            options = replace(options, prefix=f"chaos-{secrets.token_hex(4)}-")
        workload = Workload(recorder, testbed.access, options, self._options.seed, _observed(testbed))
        queues = tuple(options.prefix + workers.queue for workers in options.workers)
        site = replace(testbed.site, groups=_groups(options), queues=queues)
        nemesis = Nemesis(site, plan, recorder, registry.FAULTS)
        await _until_healthy(testbed, HEALTH_PATIENCE_S)
        is_healed = False
        try:
            await workload.prepare()
            recorder.note("runner", "phase", name="warm-up", lasting=self._scenario.lasting)
            workload.start()
            async with _in_background(self._progress(recorder, workload)):
                await nemesis.run()
                if not plan:
                    await asyncio.sleep(self._duration_s)
                await self._heal(testbed, recorder)
            is_healed = not self._trouble
        finally:
            await nemesis.heal_all()
            recorder.note("runner", "phase", name="stopping")
            await workload.stop(STOP_PATIENCE_S, is_sound=is_healed)
        await self._read_all(testbed, recorder, workload)

    async def _heal(self, testbed: Testbed, recorder: Recorder) -> None:
        """Wait until the cluster is healthy, and give it time to reach its former throughput."""
        recorder.note("runner", "phase", name="healing")
        since = recorder.now()
        problem = await _until_healthy(testbed, HEALTH_PATIENCE_S)
        if problem is not None:
            self._trouble.append(f"the cluster is not healthy {HEALTH_PATIENCE_S:.0f} s after the last heal: {problem}")
        # With machines, the load runs for all of `tail_s` from now on. A stale connection to a node that lost power
        # shows only once that node leads again, which may be late.
        if self._scenario.machines:
            since = recorder.now()
        await asyncio.sleep(max(0.0, self._scenario.tail_s - (recorder.now() - since)))

    async def _read_all(self, testbed: Testbed, recorder: Recorder, workload: Workload) -> None:
        healthy = not self._trouble
        recorder.note("runner", "phase", name="final", healthy=healthy)
        if testbed.site.tier is not None:
            undeleted_topics = [topic.name for topic in self._scenario.workload.tiered if not topic.drops]
            self._trouble += await testbed.site.tier.doubts(undeleted_topics)  # why reading would not test the tier
        self._options.say("reading everything")
        try:
            await workload.final(testbed.cluster.bootstrap, FINAL_PATIENCE_S)
        except FinalReadError as error:
            self._trouble.append(f"the final reading failed: {error}")
        recorder.note("runner", "phase", name="end", healthy=healthy)

    async def _progress(self, recorder: Recorder, workload: Workload | MirrorSteps) -> None:
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL_S)
            self._options.say(f"{recorder.now():6.0f} s  {workload.progress}")

    # ---- the folder

    def _write_run(self, testbed: Testbed, plan: plans.Plan) -> None:
        options = self._options
        self._document = {
            "scenario": self._scenario.name,
            "seed": options.seed,
            "duration_s": self._duration_s,
            "started": datetime.now(UTC).isoformat(),
            "argv": sys.argv,
            "cluster": str(options.cluster_file) if options.cluster_file else "local",
            "nodes": list(testbed.cluster.node_ids),
            "voters": list(testbed.cluster.voters),
            "hosts": list(testbed.access),
            "notes": list(testbed.notes),
            "versions": {
                "penstock": __version__,
                "python": platform.python_version(),
                "system": platform.platform(),
            },
            "workload": asdict(self._scenario.workload),
            "schedule": plans.to_json(plan),
        }
        _write(self._folder / RUN, self._document)

    def _judge(self) -> Document:
        self._options.say("checking")
        document = judge(self._folder, self._trouble)
        if document["verdict"] == VALID:
            for name in WORKING:
                shutil.rmtree(self._folder / name, ignore_errors=True)
        return document


def judge(folder: Path, trouble: Sequence[str] = ()) -> Document:
    """Check and measure the history in a run's folder and write `verdict.json`. Raises HistoryError, OSError."""
    history = folder / HISTORY
    began = time.monotonic()
    verdict = _check(history)
    measures = measure(entries(history))
    document = {
        **verdict.to_json(),
        "verdict": _verdict_word(verdict, trouble),
        "reasons": [*trouble, *verdict.reasons],
        "aims": [aim.to_json() for aim in measures.aims],
        "measures": measures.to_json(),
        "checked_in_s": round(time.monotonic() - began, 1),
    }
    _write(folder / VERDICT, document)
    return document


def _check(history: Path) -> Verdict:
    """Check a history with the checker that its first line asks for."""
    first = next((entry["f"] for entry in entries(history)), None)
    if first == "backups":
        return backup_checker.check(entries(history))
    if first == "teams":
        return team_checker.check(entries(history), check(history))
    if first == "accounts":
        return key_checker.check(entries(history), check(history))
    return mirror_checker.check(history) if mirror_checker.has_mirror(history) else check(history)


def _verdict_word(verdict: Verdict, trouble: Sequence[str]) -> str:
    """Return the verdict in a word. Anomalies make a run invalid, whatever else went wrong."""
    if verdict.anomalies:
        return INVALID
    return VALID if verdict.valid and not trouble else UNKNOWN


def _write(path: Path, document: Mapping[str, Any]) -> None:
    part = path.with_suffix(".part")
    part.write_text(json.dumps(document, indent=1, ensure_ascii=False))
    part.replace(path)


def _groups(options: WorkloadOptions) -> tuple[Group, ...]:
    return tuple(
        Group(members.group, tuple(options.prefix + topic for topic in members.topics)) for members in options.members
    )


def _observed(testbed: Testbed) -> dict[int, str]:
    return {node_id: testbed.cluster.client_address(node_id) for node_id in testbed.cluster.node_ids}


def _copy_logs(testbed: Testbed, folder: Path, prefix: str = "") -> None:
    folder.mkdir(exist_ok=True)
    for node_id in testbed.cluster.node_ids:
        path = testbed.cluster.log_path(node_id)
        if path is not None and path.exists():
            shutil.copyfile(path, folder / f"{prefix}node-{node_id}.log")


async def _until_healthy(testbed: Testbed, patience_s: float) -> str | None:
    """Wait until every running node reports that it is healthy. After a timeout return a problem, else None."""
    problem: str | None = "no node was asked"
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(patience_s):
            while (problem := await _problem(testbed)) is not None:  # noqa: ASYNC110  the cluster must be polled
                await asyncio.sleep(_POLL_S)
    return problem


async def _problem(testbed: Testbed) -> str | None:
    """Return a problem that a node reports, or None."""
    for node_id in testbed.cluster.node_ids:
        if node_id not in testbed.cluster.voters and not await testbed.cluster.is_running(node_id):
            continue  # planned but not started yet
        try:
            async with Admin(testbed.cluster.client_address(node_id), timeout_ms=_HEALTH_TIMEOUT_MS) as admin:
                report = await admin.health()
        except PenstockError as error:
            return f"node {node_id}: {error}"
        if not report.healthy:
            return f"node {node_id}: {report.problems[0].message}"
    return None


@asynccontextmanager
async def _in_background(progress: Awaitable[None]) -> AsyncIterator[None]:
    task = asyncio.ensure_future(progress)
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


__all__ = ["INVALID", "UNKNOWN", "VALID", "HistoryError", "Run", "RunError", "RunOptions", "judge"]
