"""A model of a Kafka cluster with its programs: topics, elections, producers, groups and a registry of schemas.

It also keeps what the audit needs of the past. `kafka_source` lets the mirror read it.
"""

from bisect import bisect_right
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.simulation.cluster.checks import Known
from tests.simulation.cluster.clocks import EPOCH_S
from tests.simulation.mirror.kafka_log import (
    APPEND_TIME,
    CONTROL,
    GZIP,
    TRANSACTIONAL,
    Batch,
    KafkaLog,
    Transaction,
)

BROKERS = (1, 2, 3)
TOPICS = ("orders", "prices", "events", "refunds")
COMPACTED, APPEND_TIMES, LATE_TOPIC = TOPICS[1:]
GROUPS = ("billing", "search")
SCHEMA = "schema"
"""The header with the id of a record's schema."""
KEYS = 6
TICK_S = 0.05
DELETED = -1
"""In the past of a group: it had no offset."""
HANGING_PRODUCER, FIRST_PROGRAM = 10, 11
"""Producer ids."""


class SourcePartition:
    """A partition, and each history that it has had."""

    def __init__(self, topic, index, leader):
        self.topic, self.index, self.leader = topic, index, leader
        self.histories = [KafkaLog()]
        self.lagging_end = None
        """The high watermark of a new leader that has not heard from its followers yet."""
        self.served = {}
        """By the number of a history: fetches have returned batches below this offset."""
        self.epoch_of = {}
        """By record."""
        self._past = [(0.0, 0, 0, self.log)]

    def __repr__(self):
        return f"{self.topic.name}-{self.index}"

    @property
    def log(self):
        return self.histories[-1]

    @property
    def has_lost_served(self):
        """Whether an unclean election has taken records that a fetch may have returned."""
        return any(log.forked_at < end for number, end in self.served.items() for log in self.histories[number + 1 :])

    def note(self, now):
        self._past.append((now, self.log.stable_end, self.log.end, self.log))

    def past_since(self, time):
        """Return each state from a time on: when it began, last stable offset, high watermark and history."""
        return self._past[max(0, bisect_right(self._past, time, key=lambda one: one[0]) - 1) :]

    def lowest_since(self, time):
        """Return the lowest last stable offset and high watermark from a time on."""
        past = self.past_since(time)
        return min(one[1] for one in past), min(one[2] for one in past)


@dataclass(eq=False)
class SourceTopicState:
    name: str
    topic_id: bytes
    partitions: list[SourcePartition] = field(default_factory=list)
    retention_bytes: int = 10**9
    """A setting that changes, and is too large to matter."""
    is_deleted: bool = False


class Output(NamedTuple):
    """What a program has written in one transaction."""

    partition: SourcePartition
    transaction: Transaction
    record: Known
    """The last one."""
    written: float
    inputs: dict[SourcePartition, range]


@dataclass(eq=False)
class SourceGroupState:
    group_id: str
    members: int = 1
    is_idle: bool = False
    offsets: dict[SourcePartition, int] = field(default_factory=dict)
    commits: dict[SourcePartition, list[tuple[float, int, KafkaLog]]] = field(default_factory=dict)
    """All that it ever had: when, the offset, and the history of which it was."""
    pending: dict[SourcePartition, int] = field(default_factory=dict)
    """Of an undecided transaction."""
    output: Output | None = None
    """Of the same."""
    outputs: list[tuple[float, Output]] = field(default_factory=list)
    """Each with the time of its commit."""
    rests_until: float = 0.0
    unsettled_at: float = -1.0
    """When the mirror last found it with an undecided transaction."""

    def offsets_since(self, partition, since):
        """Return each offset that it has had from a time on."""
        commits = self.commits.get(partition, ())
        before = [DELETED, *(offset for time, offset, _ in commits if time <= since)]
        return [before[-1], *(offset for time, offset, _ in commits if time > since)]


class KafkaCluster:
    def __init__(self, scheduler, traits, count):
        self._scheduler, self._traits, self._count = scheduler, traits, count
        self._rng = scheduler.rng("kafka")
        self.topics = {}
        self.by_id = {}
        """Deleted ones too."""
        self.groups = {name: SourceGroupState(name) for name in GROUPS}
        self.schemas = 1
        self.quiet = set()
        """Names of topics whose producers are stopped."""
        self.deposed = None
        """A broker that has lost the controller, with the topics and logs that it knew: see `depose`."""
        self.down_until = dict.fromkeys(BROKERS, 0.0)
        self.silent_until = dict.fromkeys(BROKERS, 0.0)
        self.slow_until = self.failing_until = 0.0
        self.throttled_until = 0.0
        """Fetches wait."""
        self.settings_held_until = 0.0
        self.misled_at = -1.0
        """When a deposed broker was last the only one that answered in time."""
        self.stale_at = -1.0
        """When a deposed broker could last hide new topics and partitions."""
        self.is_lost = False
        """Nothing answers, and no program runs."""
        self.waiters = []
        """Futures of fetches that wait for records."""
        self._records = 0
        for name, partitions in zip(TOPICS, traits.partitions, strict=False):
            self.create(name, partitions)

    @property
    def now(self):
        return self._scheduler.now

    def partitions(self):
        return [partition for topic in self.topics.values() for partition in topic.partitions]

    def start(self):
        for partition in self.partitions() * self._traits.backlog:
            self.write(partition, self._rng)
        self._tick()

    def _tick(self):
        rng, traits = self._rng, self._traits
        for partition in () if self.is_lost else self.partitions():
            if partition.topic.name not in self.quiet and rng.random() < traits.batches_per_s * TICK_S:
                self.write(partition, rng)
            if partition.topic.name == COMPACTED and rng.random() < traits.cleanings_per_s * TICK_S:
                self.compact(partition, rng)
        for group in () if self.is_lost else self.groups.values():
            if group.members and not group.is_idle and self.now >= group.rests_until and rng.random() < 4 * TICK_S:
                self._consume(group, rng)
        troubles = (*self.down_until.values(), *self.silent_until.values(), self.slow_until, self.failing_until)
        if self.deposed is not None and max(troubles) > self.now - 1.0:
            self.misled_at = self.now + TICK_S
        if self.deposed is not None:
            self.stale_at = self.now + TICK_S
        self._scheduler.after(TICK_S, self._tick)

    def _changed(self, partition):
        partition.note(self.now)
        waiters, self.waiters = self.waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    # ---- topics

    def create(self, name, partitions):
        topic = SourceTopicState(name, (len(self.by_id) + 1).to_bytes(16, "big"))
        self.topics[name] = self.by_id[topic.topic_id] = topic
        for _ in range(partitions):
            self.grow(topic)

    def grow(self, topic):
        topic.partitions.append(SourcePartition(topic, len(topic.partitions), self._successor(None, self._rng)))

    def delete(self, topic):
        del self.topics[topic.name]
        topic.is_deleted = True
        for group in self.groups.values():
            for partition in topic.partitions:
                group.offsets.pop(partition, None)
                group.pending.pop(partition, None)

    # ---- records

    def write(self, partition, rng, *, may_be_transactional=True, magic=2):
        """Append a batch, or the marker of an open transaction."""
        log, producer_id = partition.log, rng.choice((-1, 7, 8, 9))
        transaction = None
        if producer_id >= 8 and may_be_transactional and self._traits.has_transactions:
            transaction = log.open.get(producer_id)
            if transaction is not None and rng.random() < 0.7:
                self._end(partition, transaction)
                return
            transaction = transaction or Transaction(producer_id, log.end, rng.random() < 0.4)
        self.append(partition, rng, transaction, min(producer_id, 7), magic=magic)

    def append(self, partition, rng, transaction=None, producer_id=-1, *, count=None, magic=2, content=None):
        """`content`: the key of its records, and whether they are tombstones."""
        log, name = partition.log, partition.topic.name
        self.schemas += rng.random() < 0.1
        offsets = range(log.end, log.end + (count or rng.choice((1, 1, 2, 4))))
        records = tuple(self._record(name, offset, rng, content) for offset in offsets)
        attributes = GZIP * (rng.random() < 0.2) | APPEND_TIME * (name == APPEND_TIMES)
        if transaction is not None:
            attributes, producer_id = attributes | TRANSACTIONAL, transaction.producer_id
        stays = producer_id >= 0 and rng.random() < 0.3
        log.append(Batch(log.end, offsets[-1], log.epoch, records, attributes, transaction, producer_id, stays, magic))
        partition.epoch_of |= dict.fromkeys(records, log.epoch)
        self._changed(partition)

    def _record(self, name, offset, rng, content):
        self._records += 1
        key, is_tombstone = content or (b"k%d" % rng.randrange(KEYS), name == COMPACTED and rng.random() < 0.25)
        time_ms = int(1000 * (EPOCH_S + self.now)) - (0 if name == APPEND_TIMES else rng.randrange(500))
        headers = ((SCHEMA, b"%d" % self.schemas), ("id", b"%d" % self._records))
        return Known(offset, time_ms, key, None if is_tombstone else b"v%d" % self._records, headers)

    def _end(self, partition, transaction):
        log, key = partition.log, b"\0\0\0" + bytes([not transaction.is_aborted])
        marker = Known(log.end, int(1000 * (EPOCH_S + self.now)), key, bytes(6), ())
        attributes, producer_id = TRANSACTIONAL | CONTROL, transaction.producer_id
        log.append(Batch(log.end, log.end, log.epoch, (marker,), attributes, transaction, producer_id, log.end % 2 > 0))
        self._count("aborted transactions" if transaction.is_aborted else "committed transactions")
        self._changed(partition)

    def begin_transaction(self, partition, producer_id, rng):
        """Write its first batch, and return it."""
        self.end_transaction(partition, partition.log.open.get(producer_id))
        transaction = Transaction(producer_id, partition.log.end, rng.random() < 0.2)
        self.append(partition, rng, transaction)
        return transaction

    def end_transaction(self, partition, transaction):
        """Write its marker, if it is still open."""
        if transaction in partition.log.open.values():
            self._end(partition, transaction)

    def end_transactions(self, topic):
        for partition in topic.partitions:
            for transaction in list(partition.log.open.values()):
                self._end(partition, transaction)

    def compact(self, partition, rng):
        partition.log.compact(self.now, self._traits.tombstone_s, rng.choice((1, 1, 3)))

    def trim(self, partition, offset):
        partition.log.trim(min(offset, partition.log.stable_end))
        self._changed(partition)

    # ---- leaders

    def _successor(self, former, rng):
        out = (former, self.deposed and self.deposed[0])
        return rng.choice([one for one in BROKERS if one not in out])

    def elect(self, partition, rng):
        """Another in-sync replica leads. It has all, but does not know at first how much of it is committed."""
        log = partition.log
        partition.leader = self._successor(partition.leader, rng)
        log.begin_epoch(log.epoch + 1)
        if recent := [batch.base for batch in log.batches[-3:] if batch.base >= log.start]:
            partition.lagging_end = rng.choice(recent)
            self._scheduler.after(rng.choice((0.02, 0.1, 0.6)), self._catch_up, partition, log.epoch)
        self._changed(partition)

    def _catch_up(self, partition, epoch):
        if partition.log.epoch == epoch:
            partition.lagging_end = None
            self._changed(partition)

    def elect_uncleanly(self, partition, rng, lost_batches):
        """A replica leads that lacks the last batches. Return where the log ended before."""
        former = partition.log
        least = former.cleaned_end
        end = min([batch.base for batch in former.batches[-lost_batches:] if batch.base >= least], default=former.end)
        partition.histories.append(former.cut(end))
        partition.leader, partition.lagging_end = self._successor(partition.leader, rng), None
        partition.log.begin_epoch(former.epoch + 1)
        for group in self.groups.values():  # its offset is a number, and now one of the new history
            if partition in group.offsets:
                self.commit(group, partition, group.offsets[partition])
        self._count("unclean elections")
        self._changed(partition)
        return former.end

    def depose(self, broker, seconds, rng):
        """The others take over its partitions. It goes on to answer with what it knew."""
        if self.deposed is None:
            logs = {one: (one.leader, one.log.frozen()) for one in self.partitions()}
            self.deposed = broker, {name: (one, list(one.partitions)) for name, one in self.topics.items()}, logs
            self.fail_over(broker, rng)
            self._scheduler.after(seconds, setattr, self, "deposed", None)
            self._count("deposed brokers")

    def fail_over(self, broker, rng):
        for partition in self.partitions():
            if partition.leader == broker:
                self.elect(partition, rng)

    def heal(self):
        """The brokers are well, and nobody writes. Transactions stay open until `end_all`."""
        self.is_lost = False
        self.deposed, self.slow_until, self.failing_until, self.throttled_until = None, 0.0, 0.0, 0.0
        self.down_until, self.silent_until = dict.fromkeys(BROKERS, 0.0), dict.fromkeys(BROKERS, 0.0)
        self.quiet.update(TOPICS)

    def end_all(self):
        for group in self.groups.values():
            self.settle(group)
        for topic in self.topics.values():
            self.end_transactions(topic)

    # ---- groups

    def commit(self, group, partition, offset):
        group.offsets[partition] = offset
        group.commits.setdefault(partition, []).append((self.now, offset, partition.log))

    def delete_offset(self, group, partition):
        if group.offsets.pop(partition, None) is not None:
            group.commits[partition].append((self.now, DELETED, partition.log))
            self._count("deleted offsets")

    def _consume(self, group, rng):
        """A program writes to the newest partition that takes records, and commits in the same transaction."""
        self.settle(group)
        writable = [one for one in self.partitions() if one.topic.name not in self.quiet]
        has_output = self._traits.has_programs and bool(writable)
        is_transactional = has_output or (self._traits.has_transactions and rng.random() < 0.1)
        inputs = {}
        for partition in self.partitions():
            at, end = max(group.offsets.get(partition, 0), partition.log.start), partition.log.stable_end
            offset = rng.choice((end, rng.randint(min(at, end), end)))
            if offset <= at and partition in group.offsets:
                continue
            inputs[partition] = range(at, offset)
            if is_transactional:
                group.pending[partition] = offset
            else:
                self.commit(group, partition, offset)
        if has_output and inputs:
            partition = writable[-1]
            transaction = self.begin_transaction(partition, FIRST_PROGRAM + GROUPS.index(group.group_id), rng)
            group.output = Output(partition, transaction, partition.log.batches[-1].records[-1], self.now, inputs)

    def settle(self, group):
        """Decide the group's transaction. The marker of its output may come after that of its offsets."""
        pending, output, group.pending, group.output = group.pending, group.output, {}, None
        if output is not None:
            self._scheduler.after(self._rng.choice((0.0, 0.1)), self.end_transaction, *output[:2])
            if output.transaction.is_aborted:
                return
            group.outputs.append((self.now, output))
        for partition, offset in pending.items():
            self.commit(group, partition, offset)
