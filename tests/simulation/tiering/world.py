"""The course of a world with tiers: faults, their repair, perhaps one fault that stays, and the usual end."""

from dataclasses import replace
from unittest import mock

from penstock.node.listeners.metrics import exporter
from penstock.node.partitions.tier.partition_tier import PartitionTier
from penstock.node.requests.queues.leader_reads import METHOD
from penstock.node.settings.config import Endpoint
from tests.simulation.cluster.invariants import ElectableHoldAllCommitted
from tests.simulation.cluster.machine import SimPlatform
from tests.simulation.lasting.demands import Demands
from tests.simulation.lasting.machines import METRICS_PORT, PageListener
from tests.simulation.queues.queueing.clients import JOBS
from tests.simulation.queues.queueing.world import QueueMachine, QueueWorld
from tests.simulation.tiering.clients import BackupService, HistoryReader
from tests.simulation.tiering.faults import TierFaults
from tests.simulation.tiering.invariants import TIER_INVARIANTS, TiersAreWhole
from tests.simulation.tiering.lasting import UNSAVED_MS, LastingTierFault, TierOracle
from tests.simulation.tiering.location import ADDRESS, Location, LocationClient
from tests.simulation.tiering.plan import STAYS, draw_config
from tests.violation import Violation


class TierPlatform(SimPlatform):
    def open_location(self, address):
        return LocationClient(self._machine.world.location, self._machine.host)


class TierMachine(QueueMachine):
    """Its node has a location, a page of metrics, and often a cache for a few blocks only."""

    platform = TierPlatform
    pages = None

    def config(self):
        config, rng = super().config(), self.world.scheduler.rng(f"tier cache {self.host}")
        limits = replace(config.limits, tier_cache_bytes=rng.choice((1, 5_000, 1 << 26)), tier_unsaved_ms=UNSAVED_MS)
        return replace(config, limits=limits, tier_location=ADDRESS, metrics_listen=Endpoint(self.host, METRICS_PORT))


class TierWorld(QueueWorld):
    """All checks of the world with queues hold, and those of `invariants`, of the readers and of health."""

    cleanup_invariants = TIER_INVARIANTS

    def __init__(self, seed, plan, **more):
        super().__init__(seed, plan, **more)
        self.location = Location(self)
        self.location.on_change = self.checks.invariant(TiersAreWhole).on_change
        if self.folder is not None:  # it reads whole logs for each batch, which takes too long in the real store
            self.checks._on_extended.remove(self.checks.invariant(ElectableHoldAllCommitted).on_extended)
        self.faults, self.demands, self.nodes = TierFaults(self), Demands(self), self.machines
        self.workload._draw_cleanup, self.workload.slowness = draw_config, 1.0
        self.operator.topic_configs[JOBS] = draw_config(self.scheduler.rng("jobs"), tiered_share=1.0)
        site = self.workload._site
        self.backups = [BackupService(site(f"backup{number}"), self) for number in (1, 2)]
        self.reader, self.oracle = HistoryReader(site("history"), self), TierOracle(site("watcher"), self)
        del self.workers[2:]
        self._clients = [self.operator, self.producer, *self.workers, self.backups[0], self.reader, self.oracle]
        self._later_clients = [self.backups[1]]

    def _machine(self, node_id):
        return TierMachine(self, node_id, founding=node_id <= self.options.voters)

    def start_client(self, client):
        self._later_clients.append(client)
        client.start()

    def pass_time(self, seconds):
        self.scheduler.run_until(self.scheduler.now + seconds)

    def operate(self, work):
        """Let the operator do something, and return its result."""
        task = self.oracle.loop.run(self.oracle.loop.create_task, work)
        self._await(lambda: None if task.done() else "the operator", "no answer")
        return task.result()

    def lose(self, machine, *, silently):
        for context in () if machine.process is None else machine.process.loop.errors:
            if isinstance(error := context.get("exception"), Exception):
                self.fail(Violation(f"NobodyFails: {machine.host}: {context.get('message')}: {error!r}"))
        super().lose(machine, silently=silently)

    # ---- the course

    def _run(self):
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

        with (
            mock.patch.object(PartitionTier, "read", counted),
            mock.patch.object(exporter, "page_listener", listener),
        ):
            super()._run()

    def _come_to_rest(self):
        """The queues need not finish here, since they must in the end."""
        self.backups[1].halt()
        self.workload.fall_silent(crash=False)
        self.operator.finish()
        self.producer.finish()
        self._await(self._still_writing, "not silent")
        self._recover()
        for worker in self.workers:  # a channel without keepalive would call a node's former address for ever
            worker.loop.run(worker.connect)
        for action in self.plan:
            if action.kind.startswith(STAYS):
                LastingTierFault(self, action.kind.removeprefix(STAYS), action.value).run()
                self._recover()
        self.reader.finish()
        self._await(lambda: None if self.reader.done else str(self.reader.positions), "not all is read")
        self.backups[0].halt()

    def _recover(self):
        """Without anybody's help, a backup must succeed, and health must become green."""
        since, backup = self.scheduler.now, self.backups[0]
        self._await(lambda: None if backup.succeeded_at >= since else backup.error or "it runs", "no backup")
        while not self.operate(self.oracle.is_green(self.scheduler.now - since)):
            self.pass_time(1.0)
        self._await(self.checks.converged, "not converged")

    def _close(self):
        for client in self._later_clients:
            client.loop.close()
        super()._close()
