"""Performs the actions of a world of the mirror. Each method of `Events` is a kind; `number` is the action's `node`."""

import random
from functools import partial

from penstock.node.coordinators.group.mirrors.states import MIRRORS_KEY
from penstock.raft.metadata.image import OFFSETS_TOPIC, offsets_index
from penstock.storage import PartitionKey
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.machine import CLIENT_PORT
from tests.simulation.mirror.inspections import INSPECTIONS
from tests.simulation.mirror.kafka_cluster import BROKERS, COMPACTED, GROUPS, HANGING_PRODUCER, LATE_TOPIC, TOPICS
from tests.simulation.mirror.programs import MovingGroup, Promoting

STRUCK_WRITES = (
    *((None, 1), (None, 2), (None, 4), (None, 7)),
    *(("state", 1), ("offsets", 1), ("settings", 1), ("settings", 2)),
)
"""The kind of the write, or any, and which of them."""


class MirrorFaults(Faults):
    """The faults of every cluster, and the events."""

    def __init__(self, world):
        super().__init__(world)
        self._events = Events(world)

    def perform(self, action):
        event = getattr(self._events, action.kind, None)
        if event is None:
            if self._world.options.nodes > 1 or action.kind not in {"cut", "cut_one_way", "reset", "reassign"}:
                super().perform(action)
            return
        self._world.trace("event", action.kind, action.node, action.value)
        event(action.node, action.value, random.Random(f"{self._world.seed} {action.value}"))

    def _target(self, action):
        if action.who == "copy":
            keys = sorted(self._world.checks.partitions(internal=False))
            return self._world.leader_of(keys[int(100 * action.value) % len(keys)]) if keys else None
        if action.who == "coordinator":
            return _coordinator(self._world, (MIRRORS_KEY, *GROUPS)[int(100 * action.value) % 3])
        return super()._target(action)

    def _peer(self, machine, value):
        return super()._peer(machine, value) if self._world.options.nodes > 1 else "nobody"


def _coordinator(world, key):
    image = world.checks.image
    topic = image.topics.get(image.topic_ids.get(OFFSETS_TOPIC))
    return topic and world.leader_of(PartitionKey(topic.topic_id, offsets_index(key, len(topic.partitions))))


class Events:
    """What happens to the source and to the mirror's processes, and what the operator does."""

    def __init__(self, world):
        self._world, self._kafka, self._scheduler = world, world.kafka, world.scheduler

    def _name(self, number):
        return TOPICS[number % len(self._world.traits.partitions)]

    def _partitions(self, number, rng):
        """One of a topic, or none while that is deleted."""
        topic = self._kafka.topics.get(self._name(number))
        return [rng.choice(topic.partitions)] if topic else []

    def _in(self, seconds):
        return self._scheduler.now + seconds

    # ---- the source's brokers

    def elect(self, number, value, rng):
        for partition in self._partitions(number, rng):
            self._kafka.elect(partition, rng)

    def unclean(self, number, value, rng):
        """Below 0.6, producers write at once until the log is as long as it was."""
        for partition in self._partitions(number, rng):
            end = self._kafka.elect_uncleanly(partition, rng, rng.choice((1, 2, 6)))
            while value < 0.6 and partition.log.end < end:
                self._kafka.append(partition, rng, count=1)

    def depose_broker(self, number, value, rng):
        self._kafka.depose(BROKERS[number % 3], 0.5 + 3.0 * value, rng)

    def broker_down(self, number, value, rng):
        self._kafka.down_until[BROKERS[number % 3]] = self._in(2.5 * value)
        if rng.random() < 0.7:
            self._kafka.fail_over(BROKERS[number % 3], rng)

    def broker_silent(self, number, value, rng):
        self._kafka.silent_until[BROKERS[number % 3]] = self._in(3.0 * value)

    def source_slow(self, number, value, rng):
        self._kafka.slow_until = self._in(2.0 * value)

    def source_failing(self, number, value, rng):
        self._kafka.failing_until = self._in(2.0 * value)

    def throttle(self, number, value, rng):
        self._kafka.throttled_until = self._in(2.0 * value)

    def lose_site(self, number, value, rng):
        """The operator promotes all topics by force. With an odd number the mirror is stopped first."""
        self._kafka.is_lost = True
        if number % 2:
            self._mirror(number).crash_and_restart(1.0 + value)
        self._scheduler.after(value, self.force, number, 1.0, rng)
        self._world.checks.count("lost sites")

    # ---- its topics

    def new_topic(self, number, value, rng):
        if LATE_TOPIC not in self._kafka.topics:
            self._kafka.create(LATE_TOPIC, 1)
            self._kafka.append(self._kafka.topics[LATE_TOPIC].partitions[0], rng)

    def open_transaction(self, number, value, rng):
        """Above 0.5 it hangs until the topic is made quiet."""
        for partition in self._partitions(number, rng):
            transaction = self._kafka.begin_transaction(partition, HANGING_PRODUCER, rng)
            if value <= 0.5:
                self._scheduler.after(5.0 * value, self._kafka.end_transaction, partition, transaction)

    def retain(self, number, value, rng):
        """The older batches go."""
        for partition in self._partitions(number, rng):
            bases = [batch.base for batch in partition.log.batches] or [0]
            self._kafka.trim(partition, bases[int(0.7 * value * len(bases))])

    def delete_records(self, number, value, rng):
        """Up to an offset near the end, which may be within a batch."""
        for partition in self._partitions(number, rng):
            self._kafka.trim(partition, partition.log.end - int(6 * value))

    def recreate(self, number, value, rng):
        if (topic := self._kafka.topics.get(self._name(number))) is not None:
            self._kafka.delete(topic)
            if value < 0.8:
                self._scheduler.after(value, self._kafka.create, topic.name, 1 + (value > 0.4))

    def grow(self, number, value, rng):
        if (topic := self._kafka.topics.get(self._name(number))) is not None and len(topic.partitions) < 3:
            self._kafka.grow(topic)

    def alter(self, number, value, rng):
        if (topic := self._kafka.topics.get(self._name(number))) is not None:
            topic.retention_bytes += 1

    def burst(self, number, value, rng):
        for partition in self._partitions(number, rng) * int(1 + 40 * value):
            self._kafka.write(partition, rng)

    def old_format(self, number, value, rng):
        for partition in self._partitions(number, rng):
            self._kafka.write(partition, rng, may_be_transactional=False, magic=3)

    def set_key(self, number, value, rng):
        """Write one key that nobody else does. 0: its tombstone."""
        for partition in self._partitions(TOPICS.index(COMPACTED), rng):
            self._kafka.append(partition, rng, count=1, content=(b"rare", not value))

    def quiet(self, number, value, rng):
        self._kafka.quiet.add(self._name(number))
        if (topic := self._kafka.topics.get(self._name(number))) is not None:
            self._kafka.end_transactions(topic)

    def resume(self, number, value, rng):
        self._kafka.quiet.discard(self._name(number))
        self.burst(number, 0.0, rng)

    # ---- its groups

    def reset_group(self, number, value, rng):
        """Kafka also takes an offset beyond the end."""
        group = self._kafka.groups[GROUPS[number % 2]]
        for partition in self._kafka.partitions() if group.members else ():
            self._kafka.commit(group, partition, int(1.25 * round(value * 4) / 4 * partition.log.end))

    def delete_offsets(self, number, value, rng):
        """Of one partition; above 0.5, the whole group. It begins anew after a while."""
        group = self._kafka.groups[GROUPS[number % 2]]
        if group.members:
            self._kafka.settle(group)
            for partition in self._kafka.partitions() if value > 0.5 else self._partitions(number // 2, rng):
                self._kafka.delete_offset(group, partition)
            group.rests_until = self._in(rng.choice((0.0, 1.0, 100.0)))

    def hang(self, number, value, rng):
        """A program stands still, within its transaction."""
        self._kafka.groups[GROUPS[number % 2]].rests_until = self._in(3.0 * value)

    def idle(self, number, value, rng):
        """It keeps its members, and commits nothing."""
        self._kafka.groups[GROUPS[number % 2]].is_idle = True

    def move(self, number, value, rng):
        """The group stops at the source a little after the command has begun."""
        group = self._kafka.groups[GROUPS[number % 2]]
        self._scheduler.after(0.5 * value, setattr, group, "members", 0)
        self._scheduler.after(0.5 * value + 0.3, self._kafka.settle, group)
        self._world.begin(MovingGroup, group)

    def arrive(self, number, value, rng):
        """A group starts here without `move-group`, and goes on at the source too."""
        self._world.movers.arrive(GROUPS[number % 2])

    # ---- the mirror's processes

    def run(self, number, value, rng):
        """Start a mirror, if this one of the two is not running."""
        mirror = self._world.mirrors[number % 2]
        if not mirror.is_running:
            mirror.loop.close()
            mirror.done = False
            mirror.start()

    def _mirror(self, number):
        """The chosen one, unless only the other one runs."""
        chosen, other = self._world.mirrors[number % 2], self._world.mirrors[1 - number % 2]
        return other if other.is_running and not chosen.is_running else chosen

    def kill(self, number, value, rng):
        self._mirror(number).crash_and_restart(0.02 + 3.0 * value**2)

    def freeze(self, number, value, rng):
        self._freeze(self._mirror(number), 3.0 * value)

    def _freeze(self, process, seconds):
        process.loop.pause(self._in(seconds))

    def kill_at_write(self, number, value, rng):
        self._strike(self._mirror(number), number, value, partial(self.kill, number, value, rng))

    def freeze_at_write(self, number, value, rng):
        self._strike(self._mirror(number), number, value, partial(self.freeze, number, value, rng))

    def _strike(self, process, number, value, strike):
        """If the last digit of the value is even, the request has not left yet."""
        process.counted, process.writes_left = STRUCK_WRITES[number // 6]
        process.strikes_first = round(10_000 * value) % 2 == 0
        process.strike = lambda: self._world.is_healed or strike()

    def unplug(self, number, value, rng):
        self._unplug(self._mirror(number), 3.0 * value)

    def _unplug(self, process, seconds):
        """What it sends to the nodes arrives late."""
        for machine in self._world.machines.values():
            self._world.network.cut(process.site.host, machine.host)
            self._scheduler.after(seconds, self._world.network.heal, process.site.host, machine.host)

    def restart_at(self, number, value, rng):
        """It is given one address: of the coordinator of the states; with an odd number, of the controller."""
        mirror = self._mirror(number)
        machine = self._world.controller() if number % 2 else _coordinator(self._world, MIRRORS_KEY)
        if machine is not None:
            mirror.first_address = f"{machine.host}:{CLIENT_PORT}"
            self.kill(number, value, rng)

    def hang_up(self, number, value, rng):
        """Its connections end, whatever is on its way."""
        for machine in self._world.machines.values():
            self._world.network.cut(self._mirror(number).site.host, machine.host, reset=True)
            self._world.network.heal(self._mirror(number).site.host, machine.host)

    def stall(self, number, value, rng):
        self._mirror(number).stalled_until = self._in(3.0 * value)

    def hold_topics(self, number, value, rng):
        """The source's answers about the settings of topics are held up, and no others."""
        self._kafka.settings_held_until = self._in(3.0 * value)

    def inspect(self, number, value, rng):
        self._world.begin(INSPECTIONS[number % len(INSPECTIONS)])

    # ---- promotions

    def promote(self, number, value, rng, *, is_forced=False):
        """Above 0.8: all topics. Below 0.2: without the groups."""
        names = list(self._world.audit.topics) if value > 0.8 else [self._name(number)]
        self._world.begin(Promoting, names, is_forced=is_forced, with_groups=value >= 0.2)

    def force(self, number, value, rng):
        self.promote(number, value, rng, is_forced=True)

    def strike_job(self, number, value, rng):
        """The latest job is killed, frozen or cut off at one of its next writes."""
        for job in self._world.jobs[-1:]:
            strikes = job.crash, partial(self._freeze, job, 2.0 * value), partial(self._unplug, job, 2.0 * value)
            self._strike(job, number, value, strikes[number % 3])
