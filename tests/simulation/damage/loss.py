"""A world in which all copies of some records are destroyed. Readers are told, and only an operator ends it."""

import asyncio

from penstock.client import Consumer, PenstockError, TopicPartition
from penstock.protocol.reasons import Reason
from tests.simulation.cluster.checks import records_of
from tests.simulation.cluster.history import Row, Spot
from tests.simulation.cluster.invariants import OneValueAnOffset, ProducersMatchTheLog
from tests.simulation.cluster.process import ALLOWED, ClientProcess
from tests.simulation.cluster.workload import ProbingClient
from tests.simulation.damage.operators import LossHandler
from tests.simulation.damage.world import DamageWorld
from tests.violation import Violation

LEFT_ALONE_S = 3.0
NOT_AFTER_GIVING_UP = (OneValueAnOffset, ProducersMatchTheLog)
"""Empty batches take the place of others, and name no producer."""


class SkippingReader(ClientProcess):
    """Reads partitions up to their ends, and goes on behind the ranges that it is told are lost."""

    def __init__(self, site, places):
        super().__init__(site)
        self._places = places
        self.read, self.skipped = {}, {}
        """By topic and partition: key and value by offset, and offsets."""

    async def work(self):
        for name, index in self._places:
            while not await self._read(name, index):
                await self.pause(0.1)

    async def _read(self, name, index):
        read, skipped = self.read[name, index], self.skipped[name, index] = {}, set()
        consumer = Consumer(self.site.bootstrap, isolation="read_uncommitted")
        consumer._dependencies = self.dependencies()
        await consumer.open()
        try:
            partition = TopicPartition(name, index)
            await consumer.assign({partition: "earliest"})
            end = (await consumer.end_offsets([partition]))[partition]
            await asyncio.sleep(0.5)  # the consumer fetches ahead, up to the loss
            while consumer.position(partition) < end:
                try:
                    read.update((one.offset, (one.key, one.value)) for one in await consumer.poll(1_000, timeout=1.0))
                except PenstockError as error:
                    if error.reason is not Reason.RECORDS_LOST:
                        raise
                    start, stop = (int(error.metadata[bound]) for bound in ("start_offset", "end_offset"))
                    if (position := consumer.position(partition)) < start:
                        self.fault(f"it is told of a loss at {start}, and was given only the records below {position}")
                    skipped.update(range(start, stop))
                    await consumer.seek(partition, stop)
        except PenstockError as error:
            self.tolerate(error, ALLOWED, "reading")
            return False
        finally:
            await consumer.close()
        return True


class LossWorld(DamageWorld):
    """After the faults: writes and reads go on around the loss, it stays, and then it is given up."""

    def __init__(self, seed, plan, **more):
        super().__init__(seed, plan, **more)
        self._lost = {}
        self._finish, self.workload.finish = self.workload.finish, self._live_with_the_loss
        self._check, self.workload.check = self.workload.check, self._check_the_rest
        for looks in (self.checks._at_end, self.checks._on_commit):
            looks[:] = [look for look in looks if not isinstance(look.__self__, NOT_AFTER_GIVING_UP)]

    def _on_records_lost(self, key, answer):
        if key not in (self._lost or self.lost()):
            super()._on_records_lost(key, answer)

    def _live_with_the_loss(self):
        self._lost, without_copy = self.lost(), self.lost(with_uncommitted=True)
        self.checks.count("losses" if self._lost else "worlds without their loss")
        for client in self.workload.clients:
            client.finish()
        probe = self.start_client(ProbingClient(self.workload._site("probe3"), self.workload.topics))

        def unwritten():
            is_waiting = probe.left and set(probe.left) <= set(self._short_of_replicas())
            return None if probe.done or is_waiting else f"client {probe.name}"

        self._await(unwritten, "not going on beside the loss")
        for key, offsets in self.lost().items():  # the damage may have hit a tail that has been committed since
            if key in self._lost:
                self._lost[key] |= offsets & without_copy[key]
        self._read_around_the_loss(list(probe.left))
        self.scheduler.run_until(self.scheduler.now + LEFT_ALONE_S)
        for key, lost in self._lost.items():  # a follower that was behind may get some from its leader's memory
            lost -= {offset for offset in lost if self._is_intact_somewhere(key, offset)}
        self._lost = {key: lost for key, lost in self._lost.items() if lost}
        if (left := self.lost()) != self._lost:
            raise Violation(f"OnlyOperatorsGiveUp: lost were {self._lost}, now {left}")
        for key, lost in self._lost.items():
            self._give_up(key, lost)
        self._await(lambda: None if probe.done else f"client {probe.name}", "not going on after giving up")
        self._finish()

    def _is_intact_somewhere(self, key, offset):
        """Whether a replica can read the very record that was committed. An empty batch in its place does not count."""
        committed = [
            one for batch in self.checks.truth(key).batches for one in records_of(batch) if one.offset == offset
        ]
        replicas = (self.machines[node] for node in self.checks.partition(key).replicas)
        found = (one for each in replicas for batch in each.disk.batches_at(key, offset) for one in records_of(batch))
        return any(one in committed for one in found)

    def _read_around_the_loss(self, waiting):
        """Where writes are `waiting`, a new leader cannot tell readers where its log ends (rule 12)."""
        topics = self.checks.image.topics
        keys = {(topics[key.topic_id].name, key.partition): key for key in self.checks.partitions()}
        ends = {place: self.checks.truth(key).end for place, key in keys.items() if place not in waiting}
        reader = self._run_client(SkippingReader(self.workload._site("skipper"), list(ends)))
        for place, end in ends.items():
            key = keys[place]
            lost = self._lost.get(key, set())
            read, skipped = reader.read[place], reader.skipped[place]
            batches = self.checks.truth(key).batches
            truth = {one.offset: (one.key, one.value) for batch in batches for one in records_of(batch)}
            if wrong := sorted(offset for offset, record in read.items() if record != truth.get(offset)):
                raise Violation(f"ReadersGetWhatWasCommitted: {place}: other records at {wrong}")
            if self.options.tail_cache_bytes > 1:  # a leader may still have lost records there, and serve them
                lost = lost - read.keys()
            if not lost <= skipped or not set(range(end)) <= read.keys() | skipped or end - 1 not in read:
                raise Violation(f"ReadersAreTold: {place}: lost are {sorted(lost)}, named {sorted(skipped)}")

    def _short_of_replicas(self):
        """Yield the places whose writes need a replica that must be copied anew, and cannot get past the loss."""
        brokers = [machine.broker for machine in self.machines.values() if machine.broker is not None]
        for key in self._lost:
            topic, replicas = self.checks.image.topics[key.topic_id], [each.replicas.find(key) for each in brokers]
            blocked = sum(replica is not None and replica.shell.blocked_cut is not None for replica in replicas)
            if len(self.checks.partition(key).replicas) - blocked < topic.config.min_insync_replicas:
                yield topic.name, key.partition

    def _run_client(self, client):
        self.start_client(client)
        self._await(lambda: None if client.done else f"client {client.name}", "not going on beside the loss")
        return client

    def _give_up(self, key, lost):
        truth, name = self.checks.truth(key), self.checks.image.topics[key.topic_id].name
        differs = truth.differs
        truth.differs = lambda batch: (
            bool(batch.header.record_count or not lost.issuperset(range(batch.base_offset, batch.last_offset + 1)))
            and differs(batch)
        )

        uncommitted, epoch = self._lost_uncommitted(key), self.checks.partition(key).leader_epoch
        given_up = self._run_client(LossHandler(self.workload._site("handler"), name, key.partition)).given_up
        if given_up - uncommitted != lost:
            raise Violation(f"OnlyTheLostIsGivenUp: {key}: {sorted(given_up)}, lost were {sorted(lost)}")
        if self.checks.partition(key).leader_epoch != epoch:  # the new leader may have yet to copy the gap (rule 77)
            self._await(lambda: self._still_damaged(key, lost), "not repaired after giving up")

    def _lost_uncommitted(self, key):
        """Return the offsets of records that are not committed, and have no good copy.

        A replica that has them may be elected. It cannot know that they are not committed, and gives them up too.
        """
        copies = self.faults.copies(key, self.checks.partition(key).replicas).values()
        return {
            offset
            for copy in copies
            for offset in copy.damaged
            if offset >= self.checks.truth(key).end
            and all(offset in one.damaged for one in copies if one.epoch_at(offset) == copy.epoch_at(offset))
        }

    def _still_damaged(self, key, offsets):
        copies = self.faults.copies(key, self.checks.partition(key).isr)
        return next((f"node {node}" for node, copy in copies.items() if offsets & copy.damaged), None)

    def _check_the_rest(self):
        """With the records that were given up, the logs must have all that any world's have."""
        for key, lost in self._lost.items():
            rows = self.workload.reader.content.rows[Spot(*key)]
            for batch in self.checks.truth(key).batches:
                rows += [
                    Row(one.offset, batch.leader_epoch, one.value) for one in records_of(batch) if one.offset in lost
                ]
            rows.sort(key=lambda row: row.offset)
        self._check()
