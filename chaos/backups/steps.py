"""The sequence of a chaos run with backups: they are made under load and faults, and then each one is restored.

The plan of faults is repeated until all backups are made. Then the cluster is killed for good. A new cluster takes a
few backups in turn, so all but its first meet the groups and transactional ids of the one before. After each restore
the cluster is read, the programs go on, and it is read again. No client or command outlasts its step.
"""

import asyncio
import contextlib
import itertools
import json
import math
import random
import signal
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from penstock.chaos import bank
from penstock.chaos.backups import reading
from penstock.chaos.backups.interrupted import COMMAND, INTERRUPTED, INTERRUPTIONS, KILL, STALL, STALL_ALWAYS
from penstock.chaos.backups.programs import all_programs, write_all
from penstock.chaos.faults import registry
from penstock.chaos.faults.base import Group
from penstock.chaos.faults.targets import until_healthy
from penstock.chaos.history import Recorder, payload
from penstock.chaos.local import KAFKA_HOST
from penstock.chaos.mirror.clients import RETRY_S, Clients
from penstock.chaos.mirror_options import PENSTOCK
from penstock.chaos.mirror_processes import MirrorProcess
from penstock.chaos.nemesis import Nemesis
from penstock.chaos.plan import Plan, waves
from penstock.chaos.scenario import Scenario
from penstock.chaos.testbed import Testbed
from penstock.chaos.workload.options import ORDERS, Access
from penstock.chaos.workload.preparing import Preparer
from penstock.chaos.workload.process import Common, WorkloadError
from penstock.chaos.workload.senders import Sender
from penstock.client import Admin, PenstockError, Producer

BACKUPS = "backups"
"""The subfolder of a run that is the location of its backups."""
UPSETS = ("none", KILL, "throttle", STALL_ALWAYS, "kill", STALL, "freeze", "throttle", "none", "throttle")
"""What is done to the calls of `backup create`, in turn."""
UPSET_AT = (0.5, 1.0)
"""When a call is killed or frozen, as a share of the shortest call's time. The first half is the start of Python."""
FREEZE_S = (1.0, 8.0)
THROTTLE = ("--rate", "1M")
CALLS_A_BACKUP = 4
"""The run gives up when it has needed this many calls for each backup."""
ARCHIVE_KEYS, ARCHIVE_RECORD_BYTES = 64, 48_000
RESTORES_A_CLUSTER = 3
NEW_ORDERS = 10
LEASE_MS, MAX_DELIVERIES = 5_000, 100
PATIENCE_S = 180.0
"""The timeout of each step."""
ASK_PATIENCE_S = 2.0
STOP_PATIENCE_S = 20.0
EXIT_USAGE = 2
EXIT_PARTIAL = 10
"""The backup is made, but is no restore point or lacks something. The checker judges what it has."""
TOLD_CHARS = 600
"""How much of a failed command's output is recorded, from its end."""

type NewCluster = Callable[[int], contextlib.AbstractAsyncContextManager[Testbed]]
"""Starts the cluster with this number, and kills it afterwards."""


class BackupSteps:
    """The steps of one run: `back_up`, then `restore_all`. Both raise ClusterError and WorkloadError."""

    def __init__(
        self, scenario: Scenario, recorder: Recorder, seed: int, logs: Path, say: Callable[[str], None]
    ) -> None:
        self._scenario = scenario
        self._recorder = recorder
        self._seed = seed
        self._rng = random.Random(f"{seed}/steps")  # noqa: S311  to be repeatable, not secret
        self._logs = logs
        self._say = say
        self._wanted = math.ceil(scenario.duration_s / scenario.backup_every_s)
        self._shortest_s = scenario.backup_every_s
        """The least time that a backup has taken."""

    # ---- the first cluster

    async def back_up(self, bed: Testbed, plan: Plan) -> None:
        """Make the backups, while the programs run and faults happen."""
        self._logs.mkdir(exist_ok=True)
        self._recorder.note("runner", "backups", wanted=self._wanted, archive=ARCHIVE_KEYS)
        host, access = self._scenario.hosts[0], _access(bed)
        async with _step("preparing the cluster"):
            await until_healthy(bed.cluster, bed.cluster.node_ids)
            await Preparer(self._common(), host, access).prepare(PATIENCE_S)
            await _open_accounts(access.bootstrap)
        self._phase("warm-up")
        async with self._programs(host, bed) as clients, Admin(access.bootstrap) as admin:
            senders = enumerate(self._scenario.workload.senders, 1)
            clients.start(Sender(clients.common, host, number, access, group) for number, group in senders)
            async with _step("starting the programs"):
                await _until_done(admin, [1] * bank.PARTITIONS)
            faults = asyncio.create_task(self._disturb(bed, plan))
            try:
                await self._make_backups(admin, access.bootstrap)
            finally:
                faults.cancel()
                await asyncio.gather(faults, return_exceptions=True)
            self._phase("stopping")

    async def _disturb(self, bed: Testbed, plan: Plan) -> None:
        """Repeat the plan's faults. Each waits for health, or on a slow machine no backup would ever succeed."""
        groups = tuple(Group(name, (ORDERS,)) for name in bank.TELLERS)
        site = replace(bed.site, groups=groups, queues=(bank.QUEUE,))
        ids = itertools.count()
        for wave in itertools.cycle(waves(plan)):
            await until_healthy(bed.cluster, bed.cluster.node_ids)
            shift_s = self._rng.uniform(*self._scenario.profile.quiet_s) - wave[0].at_s
            shifted = tuple(replace(one, id=next(ids), at_s=one.at_s + shift_s) for one in wave)
            await Nemesis(site, shifted, self._recorder, registry.FAULTS).run()

    async def _make_backups(self, admin: Admin, bootstrap: str) -> None:
        made, began_s = 0, self._recorder.now()
        for upset in itertools.islice(itertools.cycle(UPSETS), CALLS_A_BACKUP * self._wanted):
            due_s = began_s + (made + self._rng.random()) * self._scenario.backup_every_s
            await asyncio.sleep(max(0.0, due_s - self._recorder.now()))
            positions = {}
            with contextlib.suppress(PenstockError, TimeoutError):
                positions = await asyncio.wait_for(reading.positions(admin), ASK_PATIENCE_S)
            options = ["--bootstrap-server", bootstrap, *(THROTTLE if upset in ("throttle", STALL_ALWAYS) else ())]
            called_s = self._recorder.now()
            if await self._call("create", options, upset=upset, positions=positions):
                made, self._shortest_s = made + 1, min(self._shortest_s, self._recorder.now() - called_s)
            if made == self._wanted:
                return

    # ---- the clusters after its loss

    async def restore_all(self, new_cluster: NewCluster) -> None:
        """Restore each backup that is listed, also that of a call which was killed."""
        self._phase("final")
        names = list((await self._call("list", ())).get("backups", ()))
        for number, first in enumerate(range(0, len(names), RESTORES_A_CLUSTER), 1):
            async with new_cluster(number) as bed:
                resident: list[int] = []
                for turn, name in enumerate(names[first : first + RESTORES_A_CLUSTER]):
                    async with _step(f"preparing a cluster for backup {name}"):
                        await until_healthy(bed.cluster, bed.cluster.node_ids)
                        await _delete_application(bed.cluster.bootstrap)
                        if not resident and (turn or number % 2 == 0):
                            resident = await self._write_resident(bed.cluster.bootstrap)
                    options = ["--backup", name, "--bootstrap-server", _access(bed).bootstrap]
                    if await self._call("restore", options, backup=name, resident=resident):
                        await self._read(bed, name, "restored")
                        await self._resume(bed, name, f"restore{first + turn + 1}")
                        await self._read(bed, name, "resumed")
        self._phase("end")

    async def _write_resident(self, bootstrap: str) -> list[int]:
        """Give the cluster a topic and a producer id of its own, and return the topic's values."""
        value = self._recorder.next_value()
        async with Admin(bootstrap) as admin:
            await admin.create_topic(bank.RESIDENT, 1)
        async with Producer(bootstrap, transactional_id=bank.RESIDENT) as producer, producer.transaction() as writing:
            await writing.send(bank.RESIDENT, payload(value))
        return [value]

    async def _resume(self, bed: Testbed, name: str, host: str) -> None:
        """Write some new orders, and run the programs until they have handled all."""
        values = [self._recorder.next_value() for _ in range(NEW_ORDERS)]
        async with _step(f"going on from backup {name}"):
            async with Producer(bed.cluster.bootstrap) as producer:
                await write_all(producer, (bank.Write(ORDERS, n % bank.PARTITIONS, "", payload(n)) for n in values))
            async with self._programs(host, bed), Admin(bed.cluster.bootstrap) as admin:
                ends = await admin.list_offsets(ORDERS, isolation="read_uncommitted")
                await _until_done(admin, [one.offset for one in ends])

    async def _read(self, bed: Testbed, name: str, stage: str) -> None:
        async with _step(f"reading what was {stage} from backup {name}"):
            fields = await reading.contents(bed.cluster.bootstrap)
        self._recorder.note("runner", "contents", backup=name, stage=stage, **fields)

    # ---- commands and clients

    async def _call(self, command: str, options: Sequence[str], **fields: Any) -> dict[str, Any]:
        """Call a command of `penstock backup` once. Return the fields of its `ok`, or none if it has not succeeded."""
        f, location = f"backup_{command}", str(self._logs.with_name(BACKUPS))
        op = self._recorder.invoke("operator", f, **fields)
        upset = fields.get("upset", "none")
        program = (*COMMAND, upset) if upset in INTERRUPTIONS else PENSTOCK
        arguments = [*program, "backup", command, location, *options, "--format", "json"]
        process = MirrorProcess(arguments, self._logs / f"backup-{op}-{command}.log")
        try:
            async with _step(f"`penstock backup {command}`"):
                await self._upset(process, upset)
                await process.wait()
        finally:
            process.kill()
        if process.code == EXIT_USAGE:
            raise WorkloadError(f"`penstock backup {command}` was called wrongly: {process.output}")
        if process.code == 0 or (command == "create" and process.code == EXIT_PARTIAL):
            result = _stated(process.output)
            self._recorder.complete(op, "operator", "ok", f, **result)
            if "backup" in result:
                kind = "a restore point" if result["restore_point"] else "no restore point"
                self._say(f"{self._recorder.now():6.0f} s  {command}d {result['backup']}: {kind}")
            return result
        was_killed = process.was_killed or (upset == KILL and INTERRUPTED in process.messages)
        kind, error = ("info", "KILLED") if was_killed else ("fail", f"exit code {process.code}")
        message = (process.messages + process.output).strip()[-TOLD_CHARS:]
        self._recorder.complete(op, "operator", kind, f, error=error, message=message, crashed=process.has_crashed)
        return {}

    async def _upset(self, process: MirrorProcess, upset: str) -> None:
        if upset not in ("kill", "freeze"):
            return
        await asyncio.sleep(self._rng.uniform(*UPSET_AT) * self._shortest_s)
        if upset == "kill":
            process.was_killed = process.signal(signal.SIGKILL)
        elif process.signal(signal.SIGSTOP):
            await asyncio.sleep(self._rng.uniform(*FREEZE_S))
            process.signal(signal.SIGCONT)

    @contextlib.asynccontextmanager
    async def _programs(self, host: str, bed: Testbed) -> AsyncIterator[Clients]:
        clients = Clients(self._common())
        clients.start(all_programs(clients.common, host, _access(bed), self._logs))
        try:
            yield clients
        finally:
            await clients.stop(STOP_PATIENCE_S)

    def _common(self) -> Common:
        return Common(self._recorder, self._scenario.workload, self._seed)

    def _phase(self, name: str) -> None:
        self._recorder.note("runner", "phase", name=name)


@contextlib.asynccontextmanager
async def _step(what: str) -> AsyncIterator[None]:
    """Raise WorkloadError if the block fails or takes too long."""
    try:
        async with asyncio.timeout(PATIENCE_S):
            yield
    except PenstockError as error:
        raise WorkloadError(f"{what} has failed: {error}") from error
    except TimeoutError as error:
        raise WorkloadError(f"{what} has not ended within {PATIENCE_S:.0f} s") from error


def _access(bed: Testbed) -> Access:
    """Return the addresses that the nodes advertise to both kinds of clients."""
    return Access(next(iter(bed.access.values())).bootstrap, kafka=bed.access[KAFKA_HOST].kafka)


def _stated(output: str) -> dict[str, Any]:
    """Parse what a command has printed into the fields of its `ok`. Raises WorkloadError."""
    try:
        document = json.loads(output)
        if "backups" in document:
            return {"backups": {one["backup"]: one["restore_point"] for one in document["backups"]}}
        return {"backup": document["backup"], "restore_point": document["restore_point"]}
    except (ValueError, KeyError, TypeError) as error:
        raise WorkloadError(f"the output of `penstock backup` cannot be read: {error!r}") from error


async def _open_accounts(bootstrap: str) -> None:
    """Create the queue, and give each account and each key of the archive a value."""
    async with Admin(bootstrap) as admin, Producer(bootstrap, compression="none") as producer:
        await admin.create_queue(bank.QUEUE, [ORDERS], lease_ms=LEASE_MS, max_deliveries=MAX_DELIVERIES)
        for teller in bank.TELLERS:
            await write_all(producer, bank.writes(teller, (), dict.fromkeys(bank.accounts(teller), bank.Balance())))
        for key in range(ARCHIVE_KEYS):
            await (await producer.send(bank.ARCHIVE, payload(key, ARCHIVE_RECORD_BYTES), key=payload(key)))


async def _delete_application(bootstrap: str) -> None:
    """Delete the queue and the topics of the restore before, if there was one."""
    async with Admin(bootstrap) as admin:
        for queue in await admin.list_queues():
            await admin.delete_queue(queue.name, force=True)
        for topic in await admin.list_topics():
            if topic.name != bank.RESIDENT:
                await admin.delete_topic(topic.name)
        for group in await admin.list_groups():
            while (await admin.describe_group(group.group_id, lag=False)).members:  # noqa: ASYNC110  it must be polled
                await asyncio.sleep(RETRY_S)


async def _until_done(admin: Admin, ends: Sequence[int]) -> None:
    """Wait until each program is done with the orders below these offsets."""
    while True:
        with contextlib.suppress(PenstockError):
            positions = (await reading.positions(admin)).values()
            if all(at >= end for offsets in positions for at, end in zip(offsets, ends, strict=True)):
                return
        await asyncio.sleep(RETRY_S)
