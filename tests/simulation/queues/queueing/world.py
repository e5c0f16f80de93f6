"""A whole-system world with queues. Its checks are those of the world without them, and the audit of `queues`."""

from dataclasses import replace
from unittest import mock

from penstock.node.cluster.clock_trust import TOLERANCE_MS, ClockSkewDetector
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.coordinators.queue.records import QueueLogTable
from penstock.raft.metadata.image import QUEUES_TOPIC, queues_index
from penstock.storage import PartitionKey
from tests.simulation.cluster import kept
from tests.simulation.cluster.checks import records_of
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.machine import Machine
from tests.simulation.cluster.world import World
from tests.simulation.queues import counters
from tests.simulation.queues.audit import Audit
from tests.simulation.queues.queueing.clients import JOBS, QUEUES, JobProducer, OperatorClient, WorkerClient
from tests.simulation.queues.world import LETTERS, await_finish

SETTLE_MS = 2_000
"""A clock that has jumped is trusted again after this time, not after ten minutes."""


class QueueMachine(Machine):
    """Has the right time until its clock jumps, and the limits of queues that its world has drawn."""

    def __init__(self, world, node_id, *, founding):
        super().__init__(world, node_id, founding=founding)
        self.clock_skew = world.time.skew_s[self.host] = -self.clock_offset

    def config(self):
        config, rng = super().config(), self.world.scheduler.rng("queue limits")
        limits = replace(
            config.limits,
            queues_topic_partitions=rng.choice((1, 2)),
            transactions_topic_partitions=1,
            queue_cache_bytes=rng.choice((1, 5_000, 1 << 27)),
            queue_open_jobs=rng.choice((30, 1_000_000)),
        )
        return replace(config, limits=limits)


class QueueFaults(Faults):
    """Also meets workers and the coordinators of queues, and lets the operator act."""

    def _target(self, action):
        if action.who != "queue":
            return super()._target(action)
        image, name = self._world.checks.image, tuple(QUEUES)[int(100 * action.value) % len(QUEUES)]
        topic = image.topics.get(image.topic_ids.get(QUEUES_TOPIC))
        return topic and self._world.leader_of(PartitionKey(topic.topic_id, queues_index(name, len(topic.partitions))))

    def _clock_jump(self, machine, value):
        """Back or ahead, and by more than nodes tolerate."""
        side = 1 if int(1_000 * value) % 2 else -1
        self._world.time.jump(machine, side * (100 + 3_000 * value))

    def _worker(self, value):
        return self._world.workers[int(100 * value) % len(self._world.workers)]

    def _worker_crash(self, _, value):
        self._worker(value).crash_and_restart(value)

    def _worker_pause(self, _, value):
        self._worker(value).loop.pause(self._world.scheduler.now + 3.0 * value)

    def _retry(self, _, value):
        self._world.operator.asked.append(("retry", value))

    def _purge(self, _, value):
        self._world.operator.asked.append(("purge", value))

    def _alter(self, _, value):
        self._world.operator.asked.append(("alter", value))

    def _recreate_queue(self, _, value):
        if value < 0.3:
            self._world.operator.asked.append(("recreate_queue", value))

    def heal(self):
        """Delays go by the time of most nodes (rule 52), so the clocks are put right too."""
        super().heal()
        for machine in self._world.machines.values():
            self._world.time.skew_s[machine.host] = machine.clock_skew


class QueueWorld(World):
    """The queues must finish twice: when the faults are over and nobody writes, and after the last probe."""

    rests_until = 0.0

    def __init__(self, seed, plan, **more):
        super().__init__(seed, plan, **more)
        self.faults = QueueFaults(self)
        self.audit = Audit(self.scheduler, self._is_removed, self.time.believed_s)
        self.checks._on_image.append(lambda _, new: self.audit.images.append(new))
        self.checks._on_extended.append(self._on_extended)
        self.workload.reader.skipped |= {JOBS, LETTERS}
        site, hosts = self.workload._site, self.workload.hosts
        self.operator, self.producer = OperatorClient(site("operator"), self), JobProducer(site("jobs"))
        self.workers = [WorkerClient(site(f"w{n}"), self, name) for n, name in enumerate(2 * tuple(QUEUES))]
        self._clients = self.operator, self.producer, *self.workers
        self.workload.hosts = lambda: [*hosts(), *(client.site.host for client in self._clients)]

    def _machine(self, node_id):
        return QueueMachine(self, node_id, founding=node_id <= self.options.voters)

    @property
    def is_calm(self):
        return self.is_healed

    def _is_removed(self, topic_id, partition, offset):
        truth = self.checks.truth(PartitionKey(topic_id, partition))
        return self.options.cleanup and offset in kept.may_be_gone(self.checks, truth)

    def _on_extended(self, _, truth, batch):
        topic = self.checks.image.topics.get(truth.key.topic_id)
        if topic is None or not topic.internal:
            self.audit.on_batch(*truth.key, batch)
        elif topic.name == QUEUES_TOPIC:
            truth.trim_asked = truth.end  # whether it was right is for `_check_trimmed`
            for known in records_of(batch):
                self.audit.on_step(truth.key.partition, known.value)

    def _start_clients(self):
        if not self.operator.is_ready:
            self.scheduler.after(0.05, self._start_clients)
            return
        for client in self._clients[1:]:
            client.start()

    def _run(self):
        step, rng = QueueCoordinatorCore.step, self.scheduler.rng("counters")

        def checked(core, given):
            if rng.random() < counters.CHECKED_SHARE:
                counters.check_counters(core)
            return step(core, given)

        with (
            mock.patch.object(ClockSkewDetector.__init__, "__defaults__", (TOLERANCE_MS, SETTLE_MS)),
            mock.patch.object(QueueCoordinatorCore, "step", checked),
            mock.patch.object(QueueCoordinator, "fail", lambda _, fault: self.fail(fault)),
        ):
            self.operator.start()
            self._start_clients()
            super()._run()
            self._finish()
        self._check_trimmed()
        self.checks.facts |= +self.audit.facts

    def _come_to_rest(self):
        self.workload.fall_silent(crash=False)
        self.operator.finish()
        self.producer.finish()
        self._await(self._still_writing, "not silent")
        self._finish()

    def _still_writing(self):
        is_silent = self.workload.is_silent and self.operator.done and self.producer.done
        return None if is_silent else f"the operator, the producer of jobs, or {self.workload.unfinished()}"

    def _finish(self):
        await_finish(self.audit, QUEUES.get, lambda seconds: self.scheduler.run_until(self.scheduler.now + seconds))

    def _check_trimmed(self):
        image = self.checks.image
        for index, whole in self.audit.tables.items():
            key, trimmed = PartitionKey(image.topic_ids[QUEUES_TOPIC], index), QueueLogTable()
            start = self.leader_of(key).broker.replicas.find(key).log_start_offset
            for batch in self.checks.truth(key).batches:
                for known in records_of(batch) if batch.base_offset >= start else ():
                    trimmed.apply(known.value)
            self.audit.facts["trims of the state"] += start > 0
            counters.check_trimmed(trimmed, whole, image)

    def _close(self):
        for client in self._clients:
            client.loop.close()
        super()._close()
