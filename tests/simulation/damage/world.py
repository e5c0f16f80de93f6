"""A whole-system world with damage. Its checks are those of the world without it, and those of rules 73 to 76."""

import asyncio
import contextlib
from unittest import mock

from penstock.node.broker import Broker
from penstock.node.partitions.cleanup.log_compactor import LogCompactor
from penstock.node.partitions.repair.copier import RangeCopier
from penstock.node.partitions.repair.repairer import Repairer
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import Committer, DamagedStoreError, DropLog, Repair, ResetLog
from tests.simulation.cluster import kept
from tests.simulation.cluster.world import World
from tests.simulation.damage import fairness
from tests.simulation.damage.disks import DamagedMachine, WrittenBlocks
from tests.simulation.damage.faults import DamageFaults
from tests.simulation.damage.operators import HealthWatcher
from tests.simulation.damage.plan import scene_of
from tests.storage.integrity import check_integrity
from tests.violation import Violation

CHECK_INTERVAL_MS = 3_000


class DamageWorld(World):
    """Nobody helps: when the faults are over, all stores must become whole by themselves."""

    def __init__(self, seed, plan, **more):
        self.written = WrittenBlocks()
        super().__init__(seed, plan, **more)
        self.faults = DamageFaults(self)
        self._is_whole = False
        self._checks_always = not scene_of(seed) and self.scheduler.rng("checks").random() < 0.3
        self._clients = []
        if scene := scene_of(seed):
            self.workload._min_isr = (scene.min_insync_replicas,)
        self._compactions = []
        """The process and the partition of each that is under way."""
        self._repaired = set()
        """The node, the partition and the offset of each record that was repaired."""
        checks, trace, folder = self.checks, self.scheduler.trace, str(self.folder)
        checks.on_progress = self.written.reading()(checks.on_progress)
        checks._on_commit.append(self._on_commit)
        self.scheduler.trace = lambda *facts: trace(*(x.replace(folder, "") if type(x) is str else x for x in facts))

    def _machine(self, node_id):
        return DamagedMachine(self, node_id, founding=node_id <= self.options.voters)

    def _running_machine(self):
        return next(each for each in self.machines.values() if each.host == asyncio.get_running_loop().name)

    def is_compacting(self, key):
        return any((machine.process, key) in self._compactions for machine in self.machines.values())

    def lost(self, *, with_uncommitted=False):
        """Return the committed offsets that have no good copy, or also those that may be committed, by partition."""
        found = {}
        for key in self.checks.partitions():
            copies, truth = self.faults.copies(key, self.checks.partition(key).replicas), self.checks.truth(key)
            offsets = fairness.without_copy(list(copies.values()), truth)
            found[key] = {at for at in offsets if with_uncommitted or at < truth.end}
        return {key: offsets for key, offsets in found.items() if offsets}

    # ---- watching

    def run(self):
        with contextlib.ExitStack() as stack:
            stack.enter_context(self.written.in_place())
            for owner, name, around in (
                (Broker, "_fatal", self._fatal),
                (Repairer, "until_repaired", self._until_repaired),
                (RangeCopier, "_write", self._write),
                (LogCompactor, "_compact", self._compact),
                (kept.NothingOwedIsGone, "_misplaced", self._misplaced),
            ):
                stack.enter_context(mock.patch.object(owner, name, _around(around, getattr(owner, name))))
            return super().run()

    def _fatal(self, real, broker, error):
        if isinstance(error, DamagedStoreError):
            self.fail(Violation(f"NoNodeEndsForABlock: node {broker.config.node_id}: {error}"))
        real(broker, error)

    async def _until_repaired(self, real, repairer, error):
        self.checks.count("readers that met damage")
        try:
            await real(repairer, error)
        except PenstockError as answer:
            if answer.reason is Reason.RECORDS_LOST:
                self._on_records_lost(error.key, answer)
            raise

    def _on_records_lost(self, key, answer):
        self.fail(Violation(f"NoRecordsLost: {answer}"))

    async def _write(self, real, *arguments):
        self.faults.on_repair(self._running_machine())
        await real(*arguments)

    async def _compact(self, real, compactor, partition, *arguments):
        self._compactions.append(entry := (self._running_machine().process, partition.key))
        try:
            return await real(compactor, partition, *arguments)
        finally:
            self._compactions.remove(entry)

    def _misplaced(self, real, invariant, machine, key, held):
        """The first batch and the sums of a damaged log may be behind until it is repaired.

        A node that keeps the log of a partition that has moved away does not repair it.
        """
        info = self.checks.partition(key)
        is_left = info is not None and machine.node_id not in info.replicas
        is_whole = self._is_whole and not (is_left and machine.disk.survey(key).damaged)
        return real(invariant, machine, key, held) if is_whole else ""

    def _on_commit(self, machine, outcomes):
        for write, log, error in (outcome[:3] for outcome in outcomes):
            if isinstance(write, Repair):
                self.trace("repair", machine.node_id, str(log.key), write.start, write.end, type(error).__name__)
                self.checks.count("stale repairs" if error else "repairs")
                if not error:
                    self._repaired.update((machine.node_id, log.key, one) for one in range(write.start, write.end))
            elif isinstance(write, ResetLog) and not error:
                self.checks.count("resets")

    # ---- the course

    def _written_records(self):
        """Each copy of a record counts once, so repairs that repeat themselves are still found."""
        return super()._written_records() + len(self._repaired)

    def _watch(self, *counts):
        """Each second, as the writer's thread does, a store tries again to write segments."""
        super()._watch(*counts)
        for machine in self.machines.values():
            if machine.broker is not None:
                machine.broker.store.checkpoints.is_paused = False
                machine.broker.parts.partitions.scrubber.every_ms = self.check_interval_ms

    @property
    def check_interval_ms(self):
        """In most worlds damage lies dormant until the faults are over, unless something reads it."""
        return CHECK_INTERVAL_MS * (self.is_healed or self._checks_always)

    def _unrepaired(self):
        running = (machine for machine in self.machines.values() if machine.broker is not None)
        return [
            (one.process, damage)
            for one in running
            for damage in one.broker.parts.partitions.repairer.damages()
            if damage.why_unrepaired
        ]

    def start_client(self, client):
        self._clients.append(client)
        client.start()
        return client

    def _close(self):
        for client in self._clients:
            client.loop.close()
        super()._close()

    def _why_not(self):
        problem = super()._why_not() or self._damage_left()
        self._is_whole = problem is None
        return problem

    def _damage_left(self):
        for node, machine in self.machines.items():
            for damage in machine.broker.parts.partitions.repairer.damages():
                return f"node {node}: {damage.key}: {damage}"
            for key in self.checks.partitions():
                if node in self.checks.partition(key).replicas and (damaged := machine.disk.survey(key).damaged):
                    return f"node {node}: {key}: nobody has found the damage at {min(damaged)}"
        return None

    def _run(self):
        watcher = self.start_client(HealthWatcher(self.workload._site("operator"), self._unrepaired))
        super()._run()
        watcher.finish()
        self._await(lambda: None if watcher.done else str(watcher.problems), "not healthy")
        for node, machine in self.machines.items():
            with machine.disk.looked_at() as store:
                committer = Committer(store)
                for log in store.logs():  # one that has moved away would wait for the next start, with its damage
                    if (info := self.checks.partition(log.key)) is None or node not in info.replicas:
                        committer.commit([DropLog(log.key)])
                while store.garbage:
                    committer.sweep()
                check_integrity(store)


def _around(around, real):
    return lambda *arguments: around(real, *arguments)
