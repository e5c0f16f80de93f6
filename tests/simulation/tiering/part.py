"""Tiered topics as a part of a whole-system world: readers, health, and perhaps one fault that stays."""

from dataclasses import replace

from penstock.node.listeners.metrics import exporter
from penstock.node.partitions.tier.partition_tier import PartitionTier
from penstock.node.requests.queues.leader_reads import METHOD
from penstock.node.settings.config import Endpoint
from tests.mutation import applied
from tests.simulation.backups import stored
from tests.simulation.backups.part import Backups
from tests.simulation.cluster import world as every_world
from tests.simulation.cluster.invariants import ElectableHoldAllCommitted
from tests.simulation.cluster.parts import Part
from tests.simulation.cluster.workload import TOPICS
from tests.simulation.lasting.demands import Demands
from tests.simulation.lasting.machines import METRICS_PORT, PageListener
from tests.simulation.queues.queueing.clients import JOBS
from tests.simulation.queues.queueing.part import Queues
from tests.simulation.tiering.backup_readers import BackupCopier, Verifier
from tests.simulation.tiering.clients import HistoryReader
from tests.simulation.tiering.invariants import TIER_INVARIANTS, GoneIsSaved, TiersAreWhole
from tests.simulation.tiering.lasting import UNSAVED_MS, LastingTierFault, TierOracle
from tests.simulation.tiering.leftovers import leftover
from tests.simulation.tiering.lost_partition import OWN_TOPICS, LostPartition
from tests.simulation.tiering.plan import STAYS, draw_config

EVENTS_PER_S = 2 * every_world.EVENTS_PER_S
"""Four programs may go through the location at once, and each request makes several events."""


class Tiers(Part):
    """It comes after `Backups`. The topics of the workload are tiered, and that of `Queues` if the world has those."""

    cleanup_invariants = TIER_INVARIANTS
    own_topics = OWN_TOPICS

    def join(self, world):
        super().join(world)
        self.location.watchers += [self.checks.invariant(kind).on_change for kind in (TiersAreWhole, GoneIsSaved)]
        self.part(Backups).checks_of_backups.append(self._count_layout)
        self._packed = set()
        """Where the packed segments of all catalogs begin."""
        if self.folder is not None:  # it reads whole logs for each batch, which takes too long in the real store
            self.checks._on_extended.remove(self.checks.invariant(ElectableHoldAllCommitted).on_extended)
        self.demands, self.nodes, self.topics = Demands(self), self.machines, TOPICS
        self.workload._draw_cleanup, self.workload.slowness = draw_config, 1.0
        if (queues := self.part(Queues)) is not None:
            config = queues.operator.topic_configs[JOBS]
            config |= {} if config else draw_config(self.scheduler.rng("jobs"), tiered_share=1.0)
            self.topics = *TOPICS, JOBS
        site = self.workload._site
        self.reader, self.oracle = HistoryReader(site("history"), self), TierOracle(site("watcher"), self)
        self._verifier, copier = Verifier(site("verifier"), self), BackupCopier(site("backup-copier"), self)
        self.programs, self._later_programs = (self.reader, self.oracle, self._verifier, copier), []

    def equip(self, machine):
        """A node has a page of metrics, and often a cache for a few blocks only."""

        def configured(config):
            cache_bytes = self.scheduler.rng(f"tier cache {machine.host}").choice((1, 5_000, 1 << 26))
            limits = replace(config.limits, tier_cache_bytes=cache_bytes, tier_unsaved_ms=UNSAVED_MS)
            return replace(config, limits=limits, metrics_listen=Endpoint(machine.host, METRICS_PORT))

        machine.pages = None
        machine.adjustments.append(configured)

    def _count_layout(self, manifest, *_):
        objects = self.part(Backups).objects
        for log, row in stored.rows_of(objects, manifest.catalog).items():
            entries = list(stored.below(objects, row.entries, log.partition))
            facts = {
                "rows with merged segments": any(one.is_merged for one in entries),
                "rows that have left packs": any(
                    not one.is_packed and (log, one.start) in self._packed for one in entries
                ),
                "rows with trees of two levels": any(one.height > 1 for one in entries),
                "purged rows": row.purged_offset > 0 and bool(entries),
            }
            self._packed.update((log, one.start) for one in entries if one.is_packed)
            for fact in filter(facts.get, facts):
                self.checks.count(fact)

    def start_client(self, client):
        self._later_programs.append(client)
        client.start()

    def operate(self, work):
        """Let the operator do something, and return its result."""
        task = self.oracle.loop.run(self.oracle.loop.create_task, work)
        self._await(lambda: None if task.done() else "the operator", "no answer")
        return task.result()

    # ---- the course

    def in_place(self):
        read = PartitionTier.read

        async def counted(tier, request, end):
            batches = await read(tier, request, end)
            if batches:
                self.checks.count(
                    "reads of queues from the tier" if request.reader == METHOD else "reads from the tier"
                )
            return batches

        def listener(pages, address, *_):
            return PageListener(next(one for one in self.machines.values() if one.host == address.host), pages)

        events = every_world, "EVENTS_PER_S", EVENTS_PER_S
        return applied((PartitionTier, "read", counted), (exporter, "page_listener", listener), events)

    def come_to_rest(self):
        self._await(self._open_transaction, "a transaction stays open")
        self._recover()
        if (queues := self.part(Queues)) is not None:
            queues.reconnect()
        for action in self.plan:
            if action.kind.startswith(STAYS):
                self._let_stay(action.kind.removeprefix(STAYS), action.value)
                self._recover()
        self.reader.finish()
        self._await(lambda: None if self.reader.done else str(self.reader.positions), "not all is read")
        self._await_runs(lambda: leftover(self), "the location keeps too much")
        self.backups[0].halt()

    def _let_stay(self, kind, value):
        if kind == "no_replica":
            LostPartition(self, value).run()
        elif kind == "index_copy_lost":
            self._lose_copy(value)
        else:
            LastingTierFault(self, kind, value).run()

    def _lose_copy(self, value):
        """Backups must write it again, unless they no longer need it (rule 113)."""
        backups = self.part(Backups)
        backups.faults._lose_index_copy(None, value)
        self._await_runs(lambda: min(self.location.flawed() & backups.newest().needed, default=None), "a copy is lost")

    def _await_runs(self, problem, what):
        self.backups[0].is_awaited = True
        self._await(lambda: (left := problem()) and (self.pass_time(0.4) or left), what)
        self.backups[0].is_awaited = False

    def await_verification(self, since):
        """Wait for a verification that has begun after a time."""
        self._verifier.is_awaited = True
        self._await(lambda: None if self._verifier.verified_at > since else "it runs", "no verification")
        self._verifier.is_awaited = False

    def _open_transaction(self):
        """No tier gets what follows one. Its timeout is about as long as health waits for a backup in these worlds."""
        logs = ((key, self.backup_audit.records[key]) for key in self.checks.partitions(internal=False))
        return next((f"in {key}" for key, log in logs if log.stable_end < log.end), None)

    def _recover(self):
        """Without anybody's help, a backup must succeed, and health must become green."""
        since, backup = self.scheduler.now, self.backups[0]
        self._await(lambda: None if backup.succeeded_at >= since else backup.error or "it runs", "no backup")
        while not self.operate(self.oracle.is_green(self.scheduler.now - since)):
            self.pass_time(1.0)
        self._await(self.checks.converged, "not converged")

    def perform(self, action):
        """A fault that stays begins when the others are over."""

    def performs(self, action):
        return action.kind.startswith(STAYS)

    def processes(self):
        return *self.programs, *self._later_programs
