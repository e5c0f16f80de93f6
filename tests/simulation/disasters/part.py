"""The user's programs as a part of a world: the loss of their cluster, the recovery, and their work in another one."""

import contextlib
from dataclasses import replace

from penstock.backup.calls import leaders
from penstock.backup.formats.backup_format import METADATA, backup_at
from penstock.backup.plans import queue_plan
from penstock.node.coordinators.queue import operations
from penstock.node.partitions import compaction_bounds, replicas
from tests.mutation import applied
from tests.simulation.backups import contents
from tests.simulation.backups.audit import Moment
from tests.simulation.backups.location import SLOW_S
from tests.simulation.backups.part import Backups, LocationPlatform
from tests.simulation.cluster import cleaning
from tests.simulation.cluster import world as every_world
from tests.simulation.cluster.parts import Part, TrueClocks
from tests.simulation.cluster.plan import WARM_UP_S
from tests.simulation.disasters import audit, commands
from tests.simulation.disasters.audit import Audit
from tests.simulation.disasters.faults import DisasterFaults, late_markers
from tests.simulation.disasters.plan import (
    HARMLESS,
    PLANNED,
    RECOVERY_FAULTS_S,
    SAME_TOPIC,
    SECOND,
    SERVICE,
    second_options_of,
)
from tests.simulation.disasters.programs import ORDERS, PARCELS, STAGES, programs_of
from tests.simulation.disasters.pruning import PruningAudit
from tests.simulation.disasters.watched import WatchedBackups
from tests.simulation.mirror.sites.world import OtherSite
from tests.simulation.mirror.world import SMALL
from tests.simulation.outcomes.world import LocalSchemaChecker
from tests.violation import Violation

LIMITS = (
    *SMALL,
    (compaction_bounds, "SAFEPOINT_MS", 1_200),
    (replicas, "CHECKPOINT_TICKS", 1),  # compaction goes only as far as the stored high watermark
    (leaders, "RENEWAL_MS", 300),
    (every_world, "EVENTS_PER_S", 10 * every_world.EVENTS_PER_S),
)
"""A frozen backup loses its safepoint. Two clusters and a dozen programs make more events than other worlds."""
GOING_ON_S = 0.7
"""So long the programs get new inputs in the second cluster."""
DELETED = "records were deleted"
"""Retention and trims cost a backup its restore point without any fault."""


class DisasterPlatform(LocationPlatform):
    def schema_checker(self):
        return LocalSchemaChecker()

    def compaction_planner(self, config):
        """It is quick enough to overtake a backup."""
        return cleaning.Planner(self.rng, slowness=0.05)


class SecondSite(OtherSite):
    """The invariants of replication and consensus watch it too."""

    def __init__(self, world, options, cluster_id):
        super().__init__(world, options, cluster_id, cleanup_invariants=())
        self.parts = [TrueClocks()]
        self.parts[0].join(self)


class Disaster(Part):
    """It is the last part, and needs `Backups`. The world's own cluster is the one that is lost."""

    faults_type = DisasterFaults
    is_ready = False

    def __init__(self, traits):
        self.traits, self.lasts_s, self.is_healed_in_the_end = traits, WARM_UP_S + traits.seconds, traits.heals_first
        self.own_topics = tuple(dict.fromkeys(name for one in programs_of(traits.features) for name in one.topics))

    def backup_service(self, site, backups):
        return WatchedBackups(site, backups, self)

    def join(self, world):
        super().join(world)
        rng = self.scheduler.rng("topics of programs")
        self.topics = {name: 2 if name in {ORDERS, PARCELS} else rng.choice((1, 1, 2)) for name in self.own_topics}
        """With the partitions that each has at first."""
        self.workload.kept_whole.update(self.topics)
        if self.traits.cleanup:
            self.workload._draw_cleanup = lambda _: dict(self.traits.cleanup)
        self.audit, self.backup_part = Audit(self), self.part(Backups)
        self.checks._on_extended.append(self.audit.on_extended)
        self.backup_part.checks_of_backups.append(self._check_backup)
        self.has_service = any(one.kind == SERVICE for one in self.plan)
        """Then the second cluster has the name of the first, or the location would refuse its backups."""
        cluster_id = world.cluster_id if self.has_service else "second"
        self.second = SecondSite(world, second_options_of(self.traits), cluster_id)
        for machine in self.second.machines.values():
            for part in (*self.second.parts, self.backup_part, self):
                part.equip(machine)
        self._saved = {}
        """By the name of a backup: its contents, and the moment at which it began."""
        self._processes, self._operations, self.mirrors = [], [], []
        self.programs = self._programs_at(self.world)
        self._has_harmed = bool(self.options.slow_share or self.traits.refuses_pauses)
        self._service = None
        """The backup service of the second cluster."""
        self._residents = None
        """What the second cluster has of its own."""

    def equip(self, machine):
        """A cluster has up to three coordinators of transactions."""

        def configured(config):
            coordinators = self.scheduler.rng("coordinators").randint(1, 3)
            limits = replace(config.limits, transactions_topic_partitions=coordinators, internal_compaction_bytes=5_000)
            queues = min(2, limits.queues_topic_partitions)
            return replace(config, limits=replace(limits, queues_topic_partitions=queues))

        machine.platform = DisasterPlatform
        machine.adjustments.append(configured)

    # ---- processes

    def _process(self, kind, cluster, host=""):
        site = self.workload._site(host or f"{kind.__name__.lower()}{len(self._processes)}")
        self._processes.append(kind(replace(site, bootstrap=cluster.bootstrap), self))
        return self._processes[-1]

    def _begin(self, kind, cluster):
        process = self._process(kind, cluster)
        process.start()
        return process

    def _programs_at(self, cluster):
        kinds, suffix = enumerate(programs_of(self.traits.features)), "a" if cluster is self.world else "b"
        return [self._process(kind, cluster, f"{kind.__name__.lower()}{at}-{suffix}") for at, kind in kinds]

    def operate(self, kind):
        self._operations.append(self._begin(kind, self.world))

    def _result(self, kind, cluster):
        return self._result_of(self._begin(kind, cluster))

    def _result_of(self, command):
        self._await(lambda: None if command.done else command.error or "it runs", f"{command.name} is not through")
        return command.result

    def _read_second(self):
        return self._result(commands.Reading, self.second)

    def _finish(self, processes):
        for process in processes:
            process.finish()
        self._await(lambda: next((one.name for one in processes if not one.done), None), "programs do not stop")

    def processes(self):
        return self._processes

    # ---- backups

    def _check_backup(self, manifest, saved, began):
        self._saved[manifest.name] = saved, began
        self.trace(manifest.name, manifest.inexact, saved.ends, saved.positions)
        self.audit.check_copy(f"the backup {manifest.name}", saved, began, is_exact=manifest.is_restore_point)
        audit.check_saved_schemas(manifest.name, saved, self.backup_part.objects[METADATA + manifest.metadata])

    def on_backup(self, manifest, error):
        """A run has ended, with a manifest or with None."""
        reasons = [error] if manifest is None else [why for why in manifest.inexact if DELETED not in why]
        if reasons and not self._has_harmed:
            self.fail(Violation(f"RestorePointWithoutFaults: a backup says {reasons}"))

    def _lacks_backup(self):
        return None if any(map(backup_at, self.location.objects)) else self.backups[0].error or "it runs"

    def refuses_pauses(self):
        """The fault ends with healing, but not before one backup has had to do without a pause.

        Such a run first asks for about ten seconds, and the checks of a healed cluster wait for several runs.
        """
        return self.traits.refuses_pauses and (not self.world.is_healed or self._lacks_backup() is not None)

    # ---- the first cluster

    def in_place(self):
        markers = late_markers(self.traits.marker_delay_s, self.scheduler.rng("markers"))
        return applied(*LIMITS, markers, (queue_plan, "PAGE_JOBS", operations.STATE_PAGE_JOBS))

    def prepare(self):
        self._await_serving(self.world)
        self._result(commands.Founding, self.world)
        if self.traits.has_mirror:
            self._found_second()
            self.mirrors.append(self._begin(commands.Mirroring, self.second))
            self._await(self._not_mirrored, "no copy")
        self.is_ready = True
        self._await(lambda: None if self.programs[0].incarnation else "a part", "not ready")

    def _not_mirrored(self):
        image, queues = self.second.checks.image, {STAGES["queue"].name} & {*self.checks.image.queues}
        return min({*self.topics, *queues} - {*image.topic_ids, *image.queues}, default=None)

    def _await_serving(self, cluster):
        self._await(lambda: next((one.host for one in cluster.machines.values() if not one.is_serving), None), "down")

    def notice(self, action):
        self._has_harmed |= action.who != SECOND and action.kind not in HARMLESS

    def performs(self, action):
        return action.who == SECOND or self.faults.waits_for_step(action) or super().performs(action)

    def perform(self, action):
        if action.who != SECOND:
            super().perform(action)

    def fall_silent(self):
        """Programs end in good order only before a planned switch. Otherwise they leave their transactions open."""
        for program in self.programs:
            (program.finish if self.traits.recovery == PLANNED else program.halt)()

    @property
    def is_silent(self):
        return all(one.done or one.is_halted for one in (*self.programs, *self._operations))

    def come_to_rest(self):
        self._await(self._lacks_backup, "no backup")
        self.backups[0].halt()

    def _lose_first(self):
        self.trace("the cluster is lost")
        self.world.heal()  # of the network and the location, which the second cluster needs
        self.workload.halt()
        for process in (process for part in self.parts for process in part.processes()):
            process.halt()
        for machine in self.machines.values():
            machine.is_out = True
            self.lose(machine, silently=True)
        self.location.watchers.clear()

    # ---- the recovery

    def end(self):
        with contextlib.suppress(_Refused):
            recovered, is_exact = self._switch() if self.traits.has_mirror else self._restore()
            self.checks.count(f"{self.traits.recovery}, {'exact' if is_exact else 'may repeat work'}")
            self._go_on(recovered, is_exact=is_exact)

    def _found_second(self):
        for machine in self.second.machines.values():
            self.second.start(machine)
        self._await_serving(self.second)
        if self.traits.is_second_in_use:
            self._result(commands.Settling, self.second)
            self._await(self.second.checks.converged, "not converged")
            self._residents = self._read_second()

    def _recover(self, kind):
        """Run a command at the second cluster under the plan's faults, and return its result."""
        command, nodes = self._begin(kind, self.second), list(self.second.machines)
        for action in (one for one in self.plan if one.who == SECOND):
            if action.kind == "kill_recovery":
                self.scheduler.after(action.time, command.crash_and_restart, 0.3 * action.value)
            elif action.kind == SERVICE:
                self.scheduler.after(action.time, self._start_service)
            else:
                there = replace(action, node=nodes[action.node % len(nodes)], who="")
                self.scheduler.after(action.time, self.second.faults.perform, there)
        self.pass_time(RECOVERY_FAULTS_S)
        self.second.heal()
        result = self._result_of(command)
        self._await(self.second.checks.converged, "not converged")
        return result

    def _start_service(self):
        self.location.watchers.append(PruningAudit(self).on_change)
        self._service = self._begin(commands.Saving, self.second)

    def _restore(self):
        if self._lacks_backup():
            self.world.heal()
            self._await(self._lacks_backup, "no backup")
        self._lose_first()
        self.pass_time(SLOW_S)  # the last requests reach the location
        self._found_second()
        if self.traits.conflict:
            self._meet_conflict()
        manifest = self._recover(commands.Restoring)
        (saved, began), restored = self._saved[manifest.name], self._read_second()
        audit.check_kept(manifest.name, saved, restored)
        audit.check_positions(manifest.name, saved, restored)
        audit.check_lineage(saved, restored)
        audit.check_users(self.audit.users_before(began), self.second.checks.image)
        return restored, manifest.is_restore_point

    def _meet_conflict(self):
        """The restore is refused before any change. A topic can be deleted then, but a schema id cannot."""
        before = audit.state_of(self.second.checks.image)
        refusal = self._result(commands.Conflicting, self.second)
        if refusal is None and self.traits.conflict != SAME_TOPIC:  # the backup may have no schema yet
            audit.check_schemas(self._read_second(), self.second.checks.image)
            raise _Refused
        if refusal is None or before != audit.state_of(self.second.checks.image):
            raise Violation(f"RefusedBeforeAnyChange: the cluster has {self.traits.conflict}, and says {refusal}")
        self.checks.count(f"restores refused for {self.traits.conflict}")
        if self.traits.conflict != SAME_TOPIC:
            raise _Refused
        self._result(commands.Clearing, self.second)
        self._residents = self._read_second()

    def _switch(self):
        is_planned, began = self.traits.recovery == PLANNED, Moment()
        if is_planned:
            began = self.backup_audit.now()
            self._recover(commands.Promoting)
        self._lose_first()
        if not is_planned:
            self._recover(commands.Forcing)
        promoted, what = self._read_second(), "the promoted cluster"
        logs = {place: log for place, log in promoted.logs.items() if place[0] in self.topics}
        copy = replace(promoted, ids=self.checks.image.topic_ids, logs=logs)
        self.backup_audit.check_records(what, copy, began, self.topics)
        self.audit.check_copy(what, copy, began, is_exact=is_planned)
        audit.check_lineage(copy, promoted)
        return promoted, is_planned

    # ---- the second cluster

    def _go_on(self, recovered, *, is_exact):
        """The programs get new inputs for a while, and then work off all."""
        self.trace("the programs go on")
        self.programs, known = self._programs_at(self.second), len(self.audit.acknowledged)
        for program in self.programs:
            program.start()
        self.pass_time(GOING_ON_S)
        self._await(lambda: None if len(self.audit.acknowledged) > known else "nothing is acknowledged", "no writes")
        self._finish([one for one in self.programs if one.stage is None])
        self._await(lambda: self.pass_time(0.2) or self.audit.busy_stage(self._read_second()), "inputs are left")
        self._finish(self.programs)
        self._await(self.second.checks.converged, "not converged")
        final, image = self._read_second(), self.second.checks.image
        self.audit.check_work("the end", final, is_exact=is_exact)
        audit.check_kept("what was recovered", recovered, final)
        audit.check_schemas(final, image)
        if self._residents is not None:
            audit.check_kept("what the cluster had", self._residents, final)
            audit.check_positions("what the cluster had", self._residents, final, [commands.RESIDENT.name])
            audit.check_users([commands.RESIDENT.name], image)
        if self._service is not None:
            self._service.halt()
        if self.traits.restores_again:
            self._restore_again()
        else:
            self._back_up_second(final)
        self._await(self.second.checks.converged, "not converged")
        self.second.checks.at_end()
        for machine in self.second.machines.values():
            self.second._check_loop(machine, machine.process)

    def _back_up_second(self, final):
        """The second cluster inherits the location, and is as well protected as the first was."""
        manifest = self._result(commands.TakingOver, self.second)
        if reasons := [why for why in manifest.inexact if DELETED not in why]:
            raise Violation(f"RestorePointWithoutFaults: the second cluster's backup says {reasons}")
        saved = contents.of_backup(manifest, self.backup_part.objects)
        audit.check_kept("the second cluster", final, saved)
        audit.check_positions("the second cluster", final, saved)

    def _restore_again(self):
        """A topic is deleted by mistake, and users on purpose. The first cluster's backup brings no user back."""
        if self._lacks_backup():
            return
        self._result(commands.Forgetting, self.second)
        manifest = self._result(commands.RestoringAgain, self.second)
        saved, access = self._saved[manifest.name][0], self.second.checks.image.access
        audit.check_kept(manifest.name, replace(saved, logs={(ORDERS, 0): saved.logs[ORDERS, 0]}), self._read_second())
        if access.users or access.acls:
            raise Violation(f"NoRightsRevived: the cluster has {[*access.users]} and {access.acls} again")
        self.checks.count("restores into a cluster that has deleted its users")

    def close(self):
        super().close()
        self.second._close()


class _Refused(Exception):  # noqa: N818  it is no error
    """The world ends at a conflict that the operator cannot resolve."""
