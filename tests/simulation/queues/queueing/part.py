"""Queues as a part of a whole-system world, under the audit of `queues`."""

from dataclasses import replace

from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.coordinators.queue.records import QueueLogTable
from penstock.node.partitions import Partition
from penstock.node.requests.queues import trimmer
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.raft.metadata.image import QUEUES_TOPIC, queues_index
from penstock.storage import PartitionKey
from tests.mutation import applied
from tests.simulation.cluster import kept
from tests.simulation.cluster.checks import records_of
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.parts import Part
from tests.simulation.queues import counters
from tests.simulation.queues.audit import Audit
from tests.simulation.queues.queueing.clients import JOBS, QUEUES, JobProducer, OperatorClient, WorkerClient
from tests.simulation.queues.world import LETTERS, await_finish

AT_COORDINATOR = "queue"
"""The `who` of a fault that meets the coordinator of a queue."""
DEFAULT_LETTERS = [dead_letter_topic_of(name, None, topic) for name, topics in QUEUES.items() for topic in topics]


class QueueFaults(Faults):
    """Meets workers and the coordinators of queues, and lets the operator act."""

    def _target(self, action):
        if action.who != AT_COORDINATOR:
            return super()._target(action)
        image, name = self._world.checks.image, tuple(QUEUES)[int(100 * action.value) % len(QUEUES)]
        topic = image.topics.get(image.topic_ids.get(QUEUES_TOPIC))
        return topic and self._world.leader_of(PartitionKey(topic.topic_id, queues_index(name, len(topic.partitions))))

    def _worker(self, value):
        return self._world.workers[int(100 * value) % len(self._world.workers)]

    def _worker_crash(self, _, value):
        self._worker(value).crash_and_restart(value)

    def _worker_pause(self, _, value):
        self._worker(value).loop.pause(self._world.scheduler.now + 3.0 * value)

    def _workers_rest(self, _, value):
        """Jobs leave the disks before a queue has read them."""
        self._world.rests_until = self._world.scheduler.now + 2.0 + 4.0 * value

    def _retry(self, _, value):
        self._world.operator.asked.append(("retry", value))

    def _purge(self, _, value):
        self._world.operator.asked.append(("purge", value))

    def _alter(self, _, value):
        self._world.operator.asked.append(("alter", value))

    def _recreate_queue(self, _, value):
        if value < 0.3:
            self._world.operator.asked.append(("recreate_queue", value))


class Queues(Part):
    """The queues must finish after the last probe, and with `finish_at_rest` also before it, while nobody writes.

    With `deletes_finished`, the topic with transactions and delays loses its finished records at once.
    """

    faults_type = QueueFaults
    own_topics = JOBS, LETTERS, *DEFAULT_LETTERS
    rests_until = hangs_until = fails_until = overruns_until = 0.0

    def __init__(self, *, workers_each=2, finish_at_rest=True, deletes_finished=False):
        self._workers_each, self._finish_at_rest = workers_each, finish_at_rest
        self._deletes_finished = deletes_finished

    def join(self, world):
        super().join(world)
        self.audit = Audit(self.scheduler, self._is_removed, self.time.believed_s, QUEUES)
        self.checks._on_image.append(lambda _, new: self.audit.images.append(new))
        self.checks._on_extended.append(self._on_extended)
        site = self.workload._site
        self.operator, self.producer = OperatorClient(site("operator"), self), JobProducer(site("jobs"))
        if self._deletes_finished:
            self.operator.topic_configs[JOBS]["finished_retention_ms"] = 0
        names = self._workers_each * tuple(QUEUES)
        self.workers = [WorkerClient(site(f"w{n}"), self, name) for n, name in enumerate(names)]
        self.programs = self.operator, self.producer, *self.workers

    def equip(self, machine):
        def configured(config):
            rng = self.scheduler.rng("queue limits")
            limits = replace(
                config.limits,
                queues_topic_partitions=rng.choice((1, 2)),
                transactions_topic_partitions=1,
                queue_cache_bytes=rng.choice((1, 5_000, 1 << 27)),
                queue_open_jobs=rng.choice((30, 1_000_000)),
            )
            return replace(config, limits=limits)

        machine.adjustments.append(configured)

    @property
    def is_calm(self):
        return self.is_healed

    # ---- the truth

    def _is_removed(self, topic_id, partition, offset):
        truth = self.checks.truth(PartitionKey(topic_id, partition))
        if self._loses_finished(topic_id) and offset < truth.trim_asked:
            return True
        return self.options.cleanup and offset in kept.may_be_gone(self.checks, truth)

    def _loses_finished(self, topic_id):
        return self._deletes_finished and topic_id == self.checks.image.topic_ids.get(JOBS)

    def _on_extended(self, _, truth, batch):
        topic = self.checks.image.topics.get(truth.key.topic_id)
        if topic is None or not topic.internal:
            self.audit.on_batch(*truth.key, batch)
        elif topic.name == QUEUES_TOPIC:
            for known in records_of(batch):
                self.audit.on_step(truth.key.partition, known.value)

    def _check_move(self, key, start):
        """No queue that has begun in the partition needs a record below the new start, by what is committed."""
        for info in self.checks.image.queues.values():
            account = self.audit.accounts.get((info.queue_id, *key))
            if account and 0 <= min([account.cursor, *account.entries]) < start:
                self.audit.breach("NoJobLost", f"{account} has {account.cursor}, {[*account.entries]}; start {start}")
        truth = self.checks.truth(key)
        truth.trim_asked = max(truth.trim_asked, start)
        self.audit.facts["trims of finished records"] += 1

    # ---- the course

    def in_place(self):
        step, move_start, rng = QueueCoordinatorCore.step, Partition.move_start, self.scheduler.rng("counters")

        def checked_step(core, given):
            if rng.random() < counters.CHECKED_SHARE:
                counters.check_counters(core)
            return step(core, given)

        def checked_move(partition, start):
            if self._loses_finished(partition.key.topic_id):
                self._check_move(partition.key, start)
            move_start(partition, start)

        finishing = (trimmer, "PAUSE_MS", 200), (Partition, "move_start", checked_move)
        return applied(
            (QueueCoordinatorCore, "step", checked_step),
            (QueueCoordinator, "fail", lambda _, fault: self.fail(fault)),
            *(finishing if self._deletes_finished else ()),
        )

    def begin(self):
        self.operator.start()

    @property
    def is_ready(self):
        return self.operator.is_ready

    def performs(self, action):
        return action.who == AT_COORDINATOR or super().performs(action)

    def heal(self):
        self.rests_until = 0.0

    def fall_silent(self):
        self.operator.finish()
        self.producer.finish()

    @property
    def is_silent(self):
        return self.operator.done and self.producer.done

    def come_to_rest(self):
        if self._finish_at_rest:
            self._finish()

    def check(self):
        self._finish()
        self._check_trimmed()

    def reconnect(self):
        """A worker's channels have no keepalive, and would call a node's former address for ever."""
        for worker in self.workers:
            worker.loop.run(worker.connect)

    def _finish(self):
        self.reconnect()
        await_finish(self.audit, lambda name: QUEUES.get(name, ()), self.pass_time)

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

    def close(self):
        self.checks.facts |= +self.audit.facts
        super().close()
