"""The sequence of a chaos run with a mirror between two clusters: an operator's migration, while faults happen.

Clients write to the source, and the mirror starts with a backlog. A topic gets more partitions. Then either the groups
move one by one, the producers stop and the topics are promoted (made writable at the target), or the source is lost and
they are promoted by force. All clients go on at the target. A command that fails is repeated. In the end the faults are
healed, and both clusters are read. A lost source is started again only for that, when no mirror runs any more.

The faults come in "waves" (one fault, or two that overlap), with quiet time between them. `beds` has each cluster's
Testbed: its nodes, proxies and disks. A "prober" tries to write to the target before the promotion. This module owns
the clients and the processes of `penstock mirror`: none is left when `perform` ends.
"""

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Any

from penstock.chaos.cluster import Action
from penstock.chaos.faults import registry
from penstock.chaos.faults.base import MirrorSite
from penstock.chaos.faults.targets import do_all, start_missing, until_healthy
from penstock.chaos.history import Recorder
from penstock.chaos.links import Link
from penstock.chaos.local import ANY_HOST
from penstock.chaos.mirror.clients import RETRY_S, Clients, CopiedTrimmer, Prober, SoleMember, admin_of
from penstock.chaos.mirror.commands import DONE, MirrorCommands, stated_ends
from penstock.chaos.mirror.reading import TargetWatcher, WholeLogReader
from penstock.chaos.mirror_options import SOURCE, TARGET, MirrorOptions
from penstock.chaos.mirror_processes import MirrorProcess, MirrorProcesses, MirrorService
from penstock.chaos.nemesis import Nemesis
from penstock.chaos.plan import Plan, waves
from penstock.chaos.scenario import Scenario
from penstock.chaos.testbed import Testbed
from penstock.chaos.workload.observers import HealthObserver
from penstock.chaos.workload.options import ORDERS, Members, WorkloadOptions
from penstock.chaos.workload.preparing import Preparer
from penstock.chaos.workload.process import Common, Process, Progress
from penstock.chaos.workload.senders import Sender
from penstock.chaos.workload.transactors import Transactor
from penstock.client import PenstockError

GROWS_AT, GROUPS_MOVE_AT, PRODUCERS_MOVE_AT = 0.2, 0.4, 0.65
"""When these steps begin at the earliest, as fractions of the fault plan's duration."""
MORE_PARTITIONS = 2
FAILING_S = (0.0, 1.5)
"""How long the mirror's links to the source are cut before the source is killed. One of these is drawn."""
RECOVERY_S = 40.0
"""The longest wait before a wave of faults. Without it, a slow machine would copy nothing between the faults."""
ROUNDS = 3
"""If the steps take longer than the plan of faults, the plan is repeated, up to this many rounds in all."""
PATIENCE_S = 180.0
"""The timeout of each step. For a command, it counts from the end of the faults."""
STOP_PATIENCE_S = 60.0
STALL_S = 30.0
"""A group that gets nothing for this long in a healthy cluster will get nothing more."""
REPEAT_S = 1.0
KILLED_WITHIN_S = 0.3
"""A promotion that is to be interrupted is killed within this time after it has begun on a topic."""
TOLD_CHARS = 600
"""How much of a failed command's output is recorded, from its end."""


class _GivenUpError(Exception):
    """A step was not completed; the message says which, and why."""


class MirrorSteps:
    """The steps of one run with two clusters. It can be performed only once."""

    def __init__(
        self, scenario: Scenario, beds: Mapping[str, Testbed], recorder: Recorder, seed: int, logs: Path
    ) -> None:
        self.progress = Progress()
        self._scenario = scenario
        self._options = scenario.mirror or MirrorOptions()
        self._load = scenario.workload
        self._beds = beds
        self._access = {name: bed.access[name] for name, bed in beds.items()}
        self._recorder = recorder
        self._seed = seed
        self._rng = random.Random(f"{seed}/steps")  # noqa: S311  to be repeatable, not secret
        self._commands = MirrorCommands(self._access[SOURCE].bootstrap, self._access[TARGET].bootstrap, self._options)
        self._processes = MirrorProcesses(self._options.program, logs, recorder)
        self._service = MirrorService(self._processes, self._commands.run())
        self._site = MirrorSite({name: bed.site for name, bed in beds.items()}, self._service)
        self._clients: dict[tuple[str, str], Clients] = {}
        """The clients, by cluster and role."""
        self._consumed: dict[str, set[int]] = {members.group: set() for members in self._load.members}
        """The values of the records that each group has got, in either cluster."""
        self._watcher = TargetWatcher(
            self._clients_at(TARGET, "watcher").common, self._access[TARGET], beds[TARGET].cluster
        )
        self._planned_s = 0.0
        """When the latest wave of faults ends, by the times of the plan."""
        self._is_promoting = False
        """Set while nobody writes to either cluster."""
        self._faults_ended_s: float | None = None
        self._say: Callable[[str], None] = print

    async def perform(self, plan: Plan, trouble: list[str], say: Callable[[str], None]) -> None:
        """Add to `trouble` why the verdict may be unknown. Raises ClusterError, WorkloadError, FinalReadError."""
        self._say = say
        compacted = [one.name for one in self._load.topics if one.config.get("cleanup_policy") == "compact"]
        groups = {members.group: members.topics for members in self._load.members}
        self._recorder.note("runner", "mirror", compacted=compacted, groups=groups)
        try:
            await self._begin()
            try:
                await self._with_faults(plan)
            except _GivenUpError as error:
                trouble.append(str(error))
            await self._end()
        except _GivenUpError as error:
            trouble.append(str(error))
        finally:
            self._processes.close()
            await asyncio.gather(*(clients.cancel() for clients in self._clients.values()))

    # ---- before and after

    async def _begin(self) -> None:
        await self._until_healthy(SOURCE, TARGET)
        writers = self._clients_at(SOURCE, "writers")
        await Preparer(writers.common, SOURCE, self._access[SOURCE]).prepare(PATIENCE_S)
        self._phase("warm-up")
        for name, bed in self._beds.items():
            observers, nodes = self._clients_at(name, "health"), bed.cluster
            observers.start(
                HealthObserver(observers.common, one, nodes.client_address(one), name) for one in nodes.node_ids
            )
        writers.start(self._writers(SOURCE, writers.common))
        for members in self._load.members:
            self._start_member(SOURCE, members)
        await asyncio.sleep(self._options.backlog_s)
        trimmer = CopiedTrimmer(writers.common, self._access[SOURCE], self._access[TARGET])
        await trimmer.trim_before_copy()
        writers.start([trimmer])
        self._clients_at(TARGET, "watcher").start([self._watcher])

    async def _end(self) -> None:
        self._phase("healing")
        await self._until_healthy(TARGET)
        self._phase("stopping")
        await asyncio.gather(
            *(one.stop(STOP_PATIENCE_S) for key, one in self._clients.items() if not self._is_target_group(key))
        )
        self._processes.close()
        self._phase("final")
        reader = WholeLogReader(self._clients_at(TARGET, "final").common, TARGET, self._access[TARGET])
        await reader.read(("read_uncommitted", "read_committed"), PATIENCE_S)
        await asyncio.gather(*(self._drain(one, reader.lasting) for one in self._load.members))
        source = self._beds[SOURCE].cluster
        await start_missing(source, source.node_ids)
        await self._until_healthy(SOURCE)
        reader = WholeLogReader(self._clients_at(SOURCE, "final").common, SOURCE, self._access[SOURCE])
        await reader.read(("read_committed",), PATIENCE_S)
        self._phase("end")

    def _is_target_group(self, key: tuple[str, str]) -> bool:
        return key[0] == TARGET and key[1] in self._consumed

    async def _drain(self, members: Members, surviving_values: Mapping[str, set[int]]) -> None:
        """Let a moved group read on until it has all of `surviving_values` (by topic), or stalls for STALL_S."""
        if (clients := self._clients.get((TARGET, members.group))) is None:
            return
        consumed, wanted = (
            self._consumed[members.group],
            {one for topic in members.topics for one in surviving_values.get(topic, ())},
        )
        count, since_s = len(consumed), self._recorder.now()
        while not wanted <= consumed and self._recorder.now() < since_s + STALL_S:
            await asyncio.sleep(RETRY_S)
            if len(consumed) > count:
                count, since_s = len(consumed), self._recorder.now()
        await clients.stop(STOP_PATIENCE_S)
        self._recorder.note("runner", "group_ended", group=members.group)

    # ---- while faults happen

    async def _with_faults(self, plan: Plan) -> None:
        background = [asyncio.create_task(self._disturb(plan)), asyncio.create_task(self._service.keep_running())]
        try:
            await self._until(GROWS_AT)
            await self._grow()
            await self._retry("the mirror has not created the topics", self._target_load)
            probers = self._clients_at(TARGET, "probers")
            probers.start([Prober(probers.common, self._access[TARGET])])
            await (self._fail_over() if self._options.loses_source else self._move())
            await asyncio.sleep(self._scenario.tail_s)
            await self._until(1.0)
            await self._until_recovered()
        finally:
            for task in background:
                task.cancel()
            outcomes = await asyncio.gather(*background, return_exceptions=True)
        if errors := [end for end in outcomes if isinstance(end, Exception)]:
            raise errors[0]

    async def _disturb(self, plan: Plan) -> None:
        """Inject the plan's waves one by one, each after the mirror has recovered from the previous one."""
        site = replace(self._beds[SOURCE].site, mirror=self._site)
        try:
            for round_index in range(ROUNDS):
                for wave in waves(plan):
                    await self._until_recovered()
                    begins_s = wave[0].at_s
                    shifted = tuple(
                        replace(one, id=one.id + round_index * len(plan), at_s=one.at_s - begins_s) for one in wave
                    )
                    self._planned_s = max(self._planned_s, *(one.end_s for one in wave))
                    await Nemesis(site, shifted, self._recorder, registry.FAULTS).run()
                    await asyncio.sleep(self._rng.uniform(*self._scenario.profile.quiet_s))
                self._planned_s = inf
        finally:
            self._planned_s, self._faults_ended_s = inf, self._recorder.now()

    async def _until_recovered(self) -> None:
        """Wait up to RECOVERY_S until the target's logs grow. During a promotion they cannot, so wait for health."""
        before = self._watcher.total_end
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RECOVERY_S):
                while self._watcher.total_end <= before and not self._is_promoting:  # noqa: ASYNC110  the watcher polls
                    await asyncio.sleep(RETRY_S)
                for name, bed in self._beds.items():
                    if self._is_promoting and name not in self._site.lost:
                        await until_healthy(bed.cluster, bed.cluster.node_ids)

    async def _grow(self) -> None:
        """Add partitions to a topic of the source, and a sender that writes to them too."""
        topics = [one for one in self._load.topics if one.name == ORDERS]
        grown = replace(topics[0], partitions=topics[0].partitions + MORE_PARTITIONS)

        async def add() -> None:
            async with admin_of(self._access[SOURCE]) as admin:
                if len((await admin.describe_topic(ORDERS)).partitions) < grown.partitions:
                    await admin.add_partitions(ORDERS, grown.partitions)

        await self._retry("partitions cannot be added at the source", add)
        writers = self._clients_at(SOURCE, "writers")
        common = replace(writers.common, options=replace(self._load, topics=(grown,)))
        group = replace(next(one for one in self._load.senders if ORDERS in one.topics), compression="zstd")
        writers.start([Sender(common, SOURCE, len(self._load.senders) + 1, self._access[SOURCE], group)])

    async def _move(self) -> None:
        await self._until(GROUPS_MOVE_AT)
        for members in self._load.members:
            self._phase(f"move {members.group}")
            await self._clients_at(SOURCE, members.group).stop(STOP_PATIENCE_S)
            await self._repeat("move_group", self._commands.move_group(members.group), group=members.group)
            self._start_member(TARGET, members)
        await self._until(PRODUCERS_MOVE_AT)
        await self._clients_at(SOURCE, "writers").stop(STOP_PATIENCE_S)
        await self._promote(is_interrupted=True)

    async def _fail_over(self) -> None:
        await self._until(PRODUCERS_MOVE_AT)
        await self._lose_source()
        await self._promote(is_interrupted=self._rng.random() < 0.5)
        for members in self._load.members:
            self._start_member(TARGET, members)

    async def _lose_source(self) -> None:
        """Kill the source for good. A cut of the mirror's links may come first, so that the copy lags behind."""
        cluster, links = self._beds[SOURCE].cluster, self._beds[SOURCE].site.links
        of_mirror = [Link(ANY_HOST, node_id) for node_id in cluster.node_ids]
        async with self._site.starting:
            self._site.lost.add(SOURCE)
            if links is not None and (failing_s := self._rng.choice(FAILING_S)):
                await links.cut(of_mirror, owner="loss")
                await asyncio.sleep(failing_s)
            await do_all(cluster, Action.PAUSE, cluster.node_ids)  # so that none reacts to another's end
            await do_all(cluster, Action.KILL, cluster.node_ids)
        self._recorder.note("runner", "source_lost")
        if links is not None:
            await links.restore(of_mirror, "loss")
        for clients in [one for (name, _), one in self._clients.items() if name == SOURCE]:
            clients.common.patience_s = 0.0
            clients.common.stopping.set()

    async def _promote(self, *, is_interrupted: bool) -> None:
        """Promote all topics, and let producers go on at the target."""
        self._phase("promote")
        self._is_promoting = True
        arguments = self._commands.promote([one.name for one in self._load.topics])
        await self._repeat("promote", arguments, is_interrupted, force=self._options.loses_source)
        await self._clients_at(TARGET, "probers").stop(STOP_PATIENCE_S)

        async def record_ends() -> None:
            async with admin_of(self._access[TARGET]) as admin:
                await self._watcher.record_ends(admin, "copy_ended")

        await self._retry("the target does not tell its ends", record_ends)
        writers = self._clients_at(TARGET, "writers")
        writers.common.options = await self._retry("the target does not describe its topics", self._target_load)
        writers.start(self._writers(TARGET, writers.common))
        self._is_promoting = False

    async def _target_load(self) -> WorkloadOptions:
        """Return the load with the partitions that the target has. Raises PenstockError."""
        async with admin_of(self._access[TARGET]) as admin:
            counts = [len((await admin.describe_topic(one.name)).partitions) for one in self._load.topics]
        topics = (replace(one, partitions=count) for one, count in zip(self._load.topics, counts, strict=True))
        return replace(self._load, topics=tuple(topics))

    # ---- commands

    async def _repeat(self, f: str, arguments: Sequence[str], is_interrupted: bool = False, **fields: Any) -> None:
        """Call a command until it succeeds. With `is_interrupted`, kill the first that begins to promote a topic."""
        began_s = self._recorder.now()
        while True:
            op = self._recorder.invoke("operator", f, **fields)
            process = self._processes.start(arguments)
            await self._wait(process, began_s, is_interrupted)
            self._processes.finish(process)
            if process.code in DONE:
                result = {"stated": stated_ends(process.output)} if f == "promote" else {}
                self._recorder.complete(op, "operator", "ok", f, **result)
                return
            kind, error = ("info", "KILLED") if process.was_killed else ("fail", f"exit code {process.code}")
            output_tail = (process.messages + process.output).strip()[-TOLD_CHARS:]
            self._recorder.complete(op, "operator", kind, f, error=error, message=output_tail)
            if self._watcher.stopped or self._is_overdue(began_s):  # `stopped`: the mirror has stopped a partition
                raise _GivenUpError(f"`penstock mirror {arguments[0]}` has not succeeded: {output_tail}")
            is_interrupted = is_interrupted and not process.was_killed
            await asyncio.sleep(REPEAT_S)

    async def _wait(self, process: MirrorProcess, began_s: float, is_interrupted: bool) -> None:
        """Wait until a command has ended, or is to be killed."""
        waits: list[asyncio.Task[object]] = [asyncio.create_task(process.wait())]
        if is_interrupted:
            waits.append(asyncio.create_task(self._until_kill_time()))
        try:
            while not any(one.done() for one in waits) and not self._is_overdue(began_s):
                await asyncio.wait(waits, timeout=REPEAT_S, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for one in waits:
                one.cancel()
            await asyncio.gather(*waits, return_exceptions=True)

    async def _until_kill_time(self) -> None:
        await self._watcher.until_promoting()
        await asyncio.sleep(self._rng.uniform(0, KILLED_WITHIN_S))

    def _is_overdue(self, began_s: float) -> bool:
        ended_s = self._faults_ended_s
        return ended_s is not None and self._recorder.now() > max(began_s, ended_s) + PATIENCE_S

    # ---- clients and waiting

    def _clients_at(self, cluster: str, role: str) -> Clients:
        if (cluster, role) not in self._clients:
            self._clients[cluster, role] = Clients(Common(self._recorder, self._load, self._seed, self.progress))
        return self._clients[cluster, role]

    def _writers(self, cluster: str, common: Common) -> Iterator[Process]:
        for number, group in enumerate(self._load.senders, 1):
            yield Sender(common, cluster, number, self._access[cluster], group)
        for number in range(self._load.transactors.count):
            yield Transactor(common, cluster, number + 1, self._access[cluster])

    def _start_member(self, cluster: str, members: Members) -> None:
        clients = self._clients_at(cluster, members.group)
        clients.start(
            [SoleMember(clients.common, cluster, self._access[cluster], members, self._consumed[members.group])]
        )

    def _phase(self, name: str) -> None:
        self._recorder.note("runner", "phase", name=name)
        self._say(f"{self._recorder.now():6.0f} s  {name}")

    async def _until(self, share: float) -> None:
        """Wait until this share of the fault plan is reached, so that the next step runs during a wave of faults."""
        while self._planned_s < share * self._scenario.duration_s:  # noqa: ASYNC110  it changes with each wave
            await asyncio.sleep(RETRY_S)

    async def _retry[T](self, failure: str, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat requests until they succeed."""
        began_s = self._recorder.now()
        while True:
            try:
                return await attempt()
            except PenstockError as error:
                if self._is_overdue(began_s):
                    raise _GivenUpError(f"{failure}: {error}") from error
            await asyncio.sleep(RETRY_S)

    async def _until_healthy(self, *names: str) -> None:
        for name in names:
            cluster = self._beds[name].cluster
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(until_healthy(cluster, cluster.node_ids), PATIENCE_S)
                continue
            raise _GivenUpError(f"the {name} is not healthy after {PATIENCE_S:.0f} s without faults")
