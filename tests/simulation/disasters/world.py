"""The course of a world: programs and backups under faults, the loss of the cluster, the recovery, and the programs."""

from dataclasses import replace

from penstock.client.backup import leaders
from penstock.client.backup.backup_format import METADATA, backup_at
from penstock.node.partitions import compaction_bounds, replicas
from tests.mutation import applied
from tests.simulation.cluster import cleaning, python_twins
from tests.simulation.cluster import world as every_world
from tests.simulation.cluster.world import World
from tests.simulation.disasters import audit, commands, contents
from tests.simulation.disasters.audit import Audit, Moment
from tests.simulation.disasters.faults import DisasterFaults, late_markers
from tests.simulation.disasters.plan import FORCED, PLANNED, RECOVERY_FAULTS_S, SECOND, options_of
from tests.simulation.disasters.programs import ORDERS, PARCELS, programs_of
from tests.simulation.mirror.sites.world import OtherSite
from tests.simulation.mirror.world import SMALL
from tests.simulation.outcomes.world import LocalSchemaChecker
from tests.simulation.queues.queueing.world import QueueMachine
from tests.simulation.tiering.invariants import TiersAreWhole
from tests.simulation.tiering.location import ADDRESS, SLOW_S, Location
from tests.simulation.tiering.world import TierPlatform
from tests.violation import Violation

LIMITS = (
    *SMALL,
    (compaction_bounds, "LEASE_MS", 1_200),
    (replicas, "CHECKPOINT_TICKS", 1),  # compaction goes only as far as the stored high watermark
    (leaders, "RENEWAL_MS", 300),
    (every_world, "EVENTS_PER_S", 10 * every_world.EVENTS_PER_S),
)
"""A frozen backup loses its lease. Two clusters and a dozen programs make more events than other worlds."""
GOING_ON_S = 0.7
"""So long the programs get new inputs in the second cluster."""


class DisasterPlatform(TierPlatform):
    def schema_checker(self):
        return LocalSchemaChecker()

    def compaction_planner(self, config):
        """It is quick enough to overtake a backup."""
        return cleaning.Planner(self.rng, slowness=0.05)


class DisasterMachine(QueueMachine):
    """Its node has a location for tiers, and the cluster up to three coordinators of transactions."""

    platform = DisasterPlatform

    def config(self):
        config, coordinators = super().config(), self.world.scheduler.rng("coordinators").randint(1, 3)
        limits = replace(config.limits, transactions_topic_partitions=coordinators, internal_compaction_bytes=5_000)
        return replace(config, limits=limits, tier_location=ADDRESS)


class SecondSite(OtherSite):
    machine_type = DisasterMachine
    cleanup_invariants = ()


class DisasterWorld(World):
    """The world's own cluster is the one that is lost. The invariants of replication and consensus watch both."""

    cleanup_invariants = (TiersAreWhole,)

    def __init__(self, seed, plan, traits, *, record=False):
        first, second = options_of(seed, traits)
        super().__init__(seed, plan, options=first, record=record)
        self.traits, self.has_mirror = traits, traits.recovery in {FORCED, PLANNED}
        rng, names = self.scheduler.rng("topics"), (name for one in programs_of(traits.features) for name in one.topics)
        self.topics = {name: 2 if name in {ORDERS, PARCELS} else rng.choice((1, 1, 2)) for name in names}
        """With the partitions that each has at first."""
        self.location, self.audit = Location(self), Audit(self)
        self.location.on_change = self.checks.invariant(TiersAreWhole).on_change
        self.checks._on_extended.append(self.audit.on_extended)
        self.second, self.faults = SecondSite(self, second, "second"), DisasterFaults(self)
        self.objects = {}
        """All that was ever written to the location."""
        self._saved = {}
        """By the name of a backup: its contents, and the moment at which it began."""
        self._processes, self._operations, self.programs, self.mirrors = [], [], [], []
        self.backups = [self._process(commands.BackingUp, self, f"backup{number}") for number in (1, 2)]
        self.workload.hosts = lambda: [one.site.host for one in self._processes]
        self._residents = None
        """What the second cluster has of its own."""

    def _machine(self, node_id):
        return DisasterMachine(self, node_id, founding=node_id <= self.options.voters)

    # ---- processes

    def _process(self, kind, cluster, host=""):
        site = self.workload._site(host or f"{kind.__name__.lower()}{len(self._processes)}")
        self._processes.append(kind(replace(site, bootstrap=cluster.bootstrap), self))
        return self._processes[-1]

    def _begin(self, kind, cluster, host=""):
        process = self._process(kind, cluster, host)
        process.start()
        return process

    def operate(self, kind):
        self._operations.append(self._begin(kind, self))

    def _result(self, command):
        self._await(lambda: None if command.done else command.error or "it runs", f"{command.name} is not through")
        return command.result

    def _read_second(self):
        return self._result(self._begin(commands.Reading, self.second))

    def _start_programs(self, cluster):
        kinds, suffix = enumerate(programs_of(self.traits.features)), "a" if cluster is self else "b"
        self.programs = [self._begin(kind, cluster, f"{kind.__name__.lower()}{at}-{suffix}") for at, kind in kinds]

    def _finish(self, processes):
        for process in processes:
            process.finish()
        self._await(lambda: next((one.name for one in processes if not one.done), None), "programs do not stop")

    def _pass(self, seconds):
        self.scheduler.run_until(self.scheduler.now + seconds)

    # ---- backups

    def on_manifest(self, manifest, began):
        kind = "restore point" if manifest.is_restore_point else "other backup"
        self.checks.count(f"{kind}s")
        saved = contents.of_backup(manifest, self.objects)
        self._saved[manifest.name] = saved, began
        self.trace(kind, manifest.name, manifest.inexact, saved.ends, saved.positions)
        try:
            self.audit.check_copy(f"the {kind} {manifest.name}", saved, began, is_exact=manifest.is_restore_point)
            audit.check_saved_schemas(manifest.name, saved, self.objects[METADATA + manifest.metadata])
        except Violation as violation:
            self.fail(violation)

    def on_backup(self, manifest):
        if not manifest.is_restore_point:
            self._blame_faults(f"{manifest.name} is none: {manifest.inexact}")

    def on_failed_backup(self, error):
        self.checks.count("failed backups")
        self._blame_faults(f"a backup fails: {error}")

    def _blame_faults(self, text):
        if not (self.faults.has_harmed or self.options.slow_share or self.traits.unknown_calls):
            self.fail(Violation(f"RestorePointWithoutFaults: {text}"))

    def _lacks_backup(self):
        return None if any(map(backup_at, self.location.objects)) else self.backups[0].error or "it runs"

    # ---- the course

    def _run(self):
        markers = late_markers(self.traits.marker_delay_s, self.scheduler.rng("markers"))
        with applied(*LIMITS, markers), python_twins.in_place(self.seed):
            self._set_up()
            for action in self.plan:
                if action.who != SECOND:
                    self.scheduler.after(action.time, self.faults.perform, action)
            self._pass(self.traits.seconds)
            recovered, is_exact = self._switch() if self.has_mirror else self._restore()
            self.checks.count(f"{self.traits.recovery}, {'exact' if is_exact else 'may repeat work'}")
            self._go_on(recovered, is_exact=is_exact)

    def _set_up(self):
        self._watch(0, 0)
        self._found(self)
        self._result(self._begin(commands.Founding, self))
        if self.has_mirror:
            self._found_second()
            self.mirrors.append(self._begin(commands.Mirroring, self.second))
            self._await(self._not_mirrored, "no copy")
        self._start_programs(self)
        self.backups[0].start()

    def _not_mirrored(self):
        image = self.second.checks.image
        return min({*self.topics, *self.checks.image.queues} - {*image.topic_ids, *image.queues}, default=None)

    def _found(self, cluster):
        for machine in cluster.machines.values():
            cluster.start(machine)
        self._await(lambda: next((one.host for one in cluster.machines.values() if not one.is_serving), None), "down")

    def _found_second(self):
        self._found(self.second)
        if self.traits.is_second_in_use:
            self._result(self._begin(commands.Settling, self.second))
            self._await(self.second.checks.converged, "not converged")
            self._residents = self._read_second()

    def _heal(self, cluster):
        cluster.is_healed = True
        cluster.faults.heal()

    def _lose_first(self):
        self.trace("the cluster is lost")
        self._heal(self)  # of the network and the location, which the second cluster needs
        for process in self._processes:
            process.halt()
        for machine in self.machines.values():
            machine.is_out = True
            self.lose(machine, silently=True)
        self.location.on_change = lambda name: None

    def lose(self, machine, *, silently):
        for context in () if machine.process is None else machine.process.loop.errors:
            if isinstance(error := context.get("exception"), Exception):
                self.fail(Violation(f"NobodyFails: {machine.host}: {context.get('message')}: {error!r}"))
        super().lose(machine, silently=silently)

    def _recover(self, kind):
        """Run a command at the second cluster under the plan's faults, and return its result."""
        command, nodes = self._begin(kind, self.second), list(self.second.machines)
        for action in (one for one in self.plan if one.who == SECOND):
            if action.kind == "kill_recovery":
                self.scheduler.after(action.time, command.crash_and_restart, 0.3 * action.value)
            else:
                there = replace(action, node=nodes[action.node % len(nodes)], who="")
                self.scheduler.after(action.time, self.second.faults.perform, there)
        self._pass(RECOVERY_FAULTS_S)
        self._heal(self.second)
        result = self._result(command)
        self._await(self.second.checks.converged, "not converged")
        return result

    def _restore(self):
        if self._lacks_backup():
            self._heal(self)
            self._await(self._lacks_backup, "no backup")
        self._lose_first()
        self._pass(SLOW_S)  # the last requests reach the location
        self._found_second()
        manifest = self._recover(commands.Restoring)
        (saved, began), restored = self._saved[manifest.name], self._read_second()
        audit.check_kept(manifest.name, saved, restored)
        audit.check_positions(manifest.name, saved, restored, self.audit.stages)
        audit.check_users(began.users, self.second.checks.image)
        return restored, manifest.is_restore_point

    def _switch(self):
        is_planned, began = self.traits.recovery == PLANNED, Moment()
        if is_planned:
            self._heal(self)
            for backup in self.backups:
                backup.halt()
            self._finish([*self.programs, *self._operations])
            self._await(self.checks.converged, "not converged")
            began = self.audit.now()
            self._recover(commands.Promoting)
        self._lose_first()
        if not is_planned:
            self._recover(commands.Forcing)
        promoted = self._read_second()
        self.audit.check_copy("the promoted cluster", promoted, began, is_exact=is_planned)
        return promoted, is_planned

    def _go_on(self, recovered, *, is_exact):
        """The programs get new inputs for a while, and then work off all."""
        self.trace("the programs go on")
        self._start_programs(self.second)
        known = len(self.audit.acknowledged)
        self._pass(GOING_ON_S)
        self._await(lambda: None if self.audit.acknowledged[known:] else "nothing is acknowledged", "no writes")
        self._finish([one for one in self.programs if one.stage is None])
        self._await(lambda: self._pass(0.2) or self.audit.busy_stage(self._read_second()), "inputs are left")
        self._finish(self.programs)
        self._await(self.second.checks.converged, "not converged")
        final, image = self._read_second(), self.second.checks.image
        self.audit.check_work("the end", final, is_exact=is_exact)
        audit.check_kept("what was recovered", recovered, final)
        audit.check_schemas(final, image)
        if self._residents is not None:
            audit.check_kept("what the cluster had", self._residents, final)
            audit.check_positions("what the cluster had", self._residents, final, [commands.RESIDENT])
            audit.check_users([commands.RESIDENT.name], image)
        self._back_up_second(final)
        self._await(self.second.checks.converged, "not converged")
        self.second.checks.at_end()

    def _back_up_second(self, final):
        """The second cluster inherits the location, and is as well protected as the first was."""
        manifest = self._result(self._begin(commands.TakingOver, self.second))
        if not manifest.is_restore_point:
            raise Violation(f"RestorePointWithoutFaults: the second cluster's backup is none: {manifest.inexact}")
        saved = contents.of_backup(manifest, self.objects)
        audit.check_kept("the second cluster", final, saved)
        audit.check_positions("the second cluster", final, saved, self.audit.stages)

    def _close(self):
        for process in self._processes:
            process.loop.close()
        self.second._close()
        super()._close()
