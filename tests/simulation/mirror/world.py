"""A whole cluster into which a model of Kafka is mirrored. Its checks are those of every cluster, and the audit."""

import contextlib
from dataclasses import replace
from unittest import mock

from penstock.cli.mirror import status
from penstock.internal.v1.offsets_pb2 import COMMIT_ORIGIN_COPIED
from penstock.mirror import batches, copier, ends, move, partition, promotion, runner
from penstock.mirror.check import cursor
from penstock.mirror.errors import PromotionRefusedError
from tests.simulation.cluster.world import World
from tests.simulation.kernel.scheduler import START
from tests.simulation.mirror.audit import Audit
from tests.simulation.mirror.faults import MirrorFaults
from tests.simulation.mirror.inspections import Watching
from tests.simulation.mirror.kafka_cluster import KafkaCluster
from tests.simulation.mirror.programs import Movers, Promoting, RunningMirror
from tests.simulation.mirror.stats import StatsAudit
from tests.violation import Violation

SMALL = (
    (runner, "TOPICS_MS", 1_500),
    (runner, "TOPICS_SOON_MS", 500),
    (runner, "OFFSETS_MS", 500),
    (runner, "WATCH_MS", 250),
    (move, "MOVE_POLL_MS", 200),
    (ends, "CATCH_UP_MS", 100),
    (promotion, "LOOK_MS", 200),
    (copier, "LEAST_INTERVAL_MS", 400),
    (copier, "LEAST_FETCH_BYTES", 100),
    (partition, "APPEND_BYTES", 2_000),
    (cursor, "PATIENCE_S", 5.0),
    (status, "POLL_S", 0.1),
    (status, "say", lambda _: None),
    (batches, "RUN_BATCHES", 4),
)
"""Times and limits of the product, made for some seconds and some hundred records."""
ATTEMPTS = 3
"""Of the last promotion: leaders still move when the faults are over."""


class MirrorWorld(World):
    """When the faults are over, each partition catches up or is stopped, and each topic is promoted and written to."""

    def __init__(self, seed, plan, *, options, traits, record=False):
        super().__init__(seed, plan, options=replace(options, cleanup=True), record=record)
        self.traits = traits
        self.kafka = KafkaCluster(self.scheduler, traits, self.checks.count)
        self.audit = Audit(self)
        self.audit.accepts_gaps = traits.accepts_gaps
        for moment in ("on_image", "on_extended", "on_progress"):
            getattr(self.checks, f"_{moment}").append(self._failing(getattr(self.audit, moment)))
        self.stats = StatsAudit(self)
        self.faults = MirrorFaults(self)
        self.mirrors = [RunningMirror(self.workload._site(f"mirror{number}"), self) for number in (0, 1)]
        self.movers = Movers(self.workload._site("movers"), self)
        self.watcher = Watching(self.workload._site("watcher"), self)
        self.jobs = []
        self.workload.hosts = lambda: [one.site.host for one in self._programs()]

    def _programs(self):
        return *self.mirrors, self.movers, self.watcher, *self.jobs

    def _failing(self, look):
        """A node must not catch what the audit raises."""

        def looked(*arguments):
            try:
                look(*arguments)
            except Violation as violation:
                self.fail(violation)

        return looked

    def begin(self, kind, *arguments, **options):
        job = kind(self.workload._site(f"job{len(self.jobs)}"), self, *arguments, **options)
        self.jobs.append(job)
        job.start()
        return job

    def _run(self):
        with contextlib.ExitStack() as stack:
            for module, name, value in SMALL:
                stack.enter_context(mock.patch.object(module, name, value))
            self._run_plan()
            self._await(self._still_running, "jobs do not end")
            self._await(self.stats.behind_wrongly, "the figures are wrong")
            self.kafka.end_all()
            self._await(self._behind, "the mirror has not caught up")
            self._promote_all()
            self._await(self._unwritten, "not writable")
        for program in self._programs():
            program.crash()
        self._await(self.checks.converged, "not converged")
        self.checks.at_end()

    def _run_plan(self):
        for machine in self.machines.values():
            self.start(machine)
        self.kafka.start()
        self.movers.start()
        if self.traits.is_watched:
            self.watcher.start()
        self._start_mirror()
        self._watch(0, 0)
        for action in self.plan:
            self.scheduler.at(START + action.time, self.faults.perform, action)
        self.scheduler.run_until(START + max((2.0, *(action.time for action in self.plan))) + 0.5)
        self.trace("heal")
        self.is_healed = True
        self.faults.heal()
        self.kafka.heal()

    def _start_mirror(self):
        if len(self.checks.image.nodes) < self.options.nodes:
            self.scheduler.after(0.05, self._start_mirror)
        elif not self.mirrors[0].incarnation:
            self.mirrors[0].start()

    def _written_records(self):
        return super()._written_records() + sum(copy.end for one in self.audit.topics.values() for copy in one.copies)

    def _still_running(self):
        return next((job.name for job in self.jobs if job.is_running), None) or self.checks.converged()

    # ---- catching up

    def _behind(self):
        for source in self.kafka.topics.values():
            if source.name not in self.audit.topics:
                return f"{source.name} is not here"
        following = [topic for topic in self.audit.topics.values() if topic.is_followed]
        return next(filter(None, map(self._topic_behind, following)), None)

    def _topic_behind(self, topic):
        source, config = topic.source, self.checks.image.topics[topic.topic_id].config
        is_alike = (len(topic.copies), config.retention_bytes) == (len(source.partitions), source.retention_bytes)
        if not is_alike and not source.is_deleted:
            return f"{topic.name} lacks partitions or settings"
        return next(filter(None, map(self._copy_behind, topic.copies)), None)

    def _copy_behind(self, copy):
        log, progress = copy.source.log, copy.state and copy.state.state.progress
        if progress and progress.stop_cause:
            return None
        if copy.source.topic.is_deleted or not copy.is_prefix_of(log):
            return f"{copy} is not reported as stopped"
        if (copy.start, copy.end) != (log.start, log.end) or not progress or progress.end_offset != log.end:
            return f"{copy} has {copy.start} to {copy.end} of {log.start} to {log.end}: {progress}"
        for group in self.kafka.groups.values():
            there, here = group.offsets.get(copy.source), self.audit.offsets.get((group.group_id, copy))
            if (there is None and here is None) or (here is not None and here.origin != COMMIT_ORIGIN_COPIED):
                continue
            if there is None:
                return f"{group.group_id} keeps the deleted offset {here.offset} in {copy}"
            wanted = min(there, log.end)
            if here is None or here.offset > wanted or (here.offset < wanted and not self._lacks_outputs()):
                return f"{group.group_id} has {here and here.offset} of {there} in {copy}"
        return None

    def _lacks_outputs(self):
        """Whether offsets may not rise (rule 78): a partition is stopped, a name taken, or a promotion broken off."""
        for topic in (one for one in self.audit.topics.values() if one.name in self.kafka.topics):
            is_stopped = any(copy.state and copy.state.state.progress.stop_cause for copy in topic.copies)
            if topic.source.is_deleted or topic.is_closing or (topic.setting and is_stopped):
                return True
        return False

    # ---- promoting

    def _promote_all(self):
        """By force only what has a true obstacle."""
        refused = {}
        for _ in range(ATTEMPTS + 1):
            left = [topic for topic in self.audit.topics.values() if topic.setting]
            forced = [one for one in left if one.name in refused and any(map(self._has_obstacle, one.copies))]
            forced = [one for one in left if one.name in refused] if self._has_taken_name() else forced
            jobs = [self.begin(Promoting, [topic.name], is_forced=topic in forced) for topic in left]
            self._await(self._still_promoting, "a promotion does not end")
            refused |= {job.names[0]: None for job in jobs if isinstance(job.error, PromotionRefusedError)}
            if not any(topic.setting for topic in left):
                return
        raise Violation(f"liveness: not promoted: {[job.error for job in jobs]}")

    def _has_taken_name(self):
        """A promoted topic stands in the way of the one that the source has made again. Outputs may be in that."""
        promoted = (one for one in self.audit.topics.values() if not one.setting)
        return any(one.source.is_deleted and one.name in self.kafka.topics for one in promoted)

    def _still_promoting(self):
        return next((job.name for job in self.jobs if job.is_running), None)

    def _has_obstacle(self, copy):
        log, was_cut = copy.source.log, len(copy.source.histories) > 1
        has_stale_key = copy.stale_key(log) is not None or (was_cut and copy.lost_key(log) is not None)
        return bool(self.audit.causes(copy, copy.end)) or has_stale_key

    def _unwritten(self):
        copies = (copy for topic in self.audit.topics.values() for copy in topic.copies)
        return next((f"{copy} has no record of a producer here" for copy in copies if not copy.has_own_records), None)

    def _close(self):
        for program in self._programs():
            program.loop.close()
        super()._close()
