"""Backups of simulated clusters whose logs or leaders change at the worst moment (replication-rules/backups.md).

Each script stages one hazard that random faults hardly ever meet, and looks at what the backup has and says.
"""

import asyncio
import contextlib
from dataclasses import replace
from functools import partial
from unittest import mock

import pytest

from penstock.backup.calls import cluster, log_reader
from penstock.backup.create.backup_job import RESTORE_POINTS, BackupJob
from penstock.backup.create.log_saver import LogSaver
from penstock.backup.create.progress import PacedLogReader
from penstock.backup.create.restore_point import RestorePointFinder
from penstock.backup.create.topic_saver import TopicSaver
from penstock.backup.errors import DamagedObjectError
from penstock.backup.formats.backup_format import batches_in
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.backup_plan import StoredObjectInfo
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.cli.records import consume
from penstock.client import Admin, Consumer, NewRecord, Producer, TopicPartition
from penstock.client.consumer import end_offsets
from penstock.client.consumer.compaction_progress import CompactionProgress
from penstock.node.partitions import compaction_bounds
from penstock.node.partitions.cleanup import policy
from penstock.protocol.payload import check_payload
from penstock.storage import LogBatch
from tests.mutation import SourceMutant
from tests.simulation.cluster.checks import records_of
from tests.simulation.cluster.cleaning import Planner
from tests.simulation.finishing import ScriptedWorld

pytestmark = pytest.mark.long

DEBITS, CREDITS, STATE = "debits", "credits", "state"
EXPOSED = 4
"""The node without a vote. It has no replica of an internal topic, so its faults meet only the script's topics."""
DELETED, KEPT = b"deleted", [b"kept-%d" % number for number in range(8)]
WINDOW_BYTES = 4096
"""What a reader gets ahead. The values before a tombstone have this size each, so it is out of reach."""


class MemoryObjectStore(dict):
    """As much of an ObjectStore as a backup needs."""

    async def list(self, prefix):
        return {name: StoredObjectInfo(len(self[name]), 0) for name in self if name.startswith(prefix)}

    async def read(self, name):
        if name not in self:
            raise DamagedObjectError(name, "it is missing")
        return self[name]

    async def is_archived(self, _):
        return False

    async def write(self, name, content):
        self[name] = content

    async def delete(self, names):
        for name in names:
            self.pop(name, None)


class Stage:
    """A script's clients and faults. All that it patches is undone when the script ends."""

    def __init__(self, script, stack):
        self.script, self.world, self._stack = script, script.world, stack
        self.other = next(node for node in self.world.voters if node != script.via)
        """A node that the cluster can do without."""
        self._store = MemoryObjectStore()

    async def open(self):
        self.admin = await self._stack.enter_async_context(self.client(cluster.BackupAdmin))
        self.producer = await self._stack.enter_async_context(self.client(Producer, compression="none"))

    def client(self, kind, _=None, **options):
        client = kind(self.script.site.bootstrap, **options)
        client._dependencies = self.script.dependencies()
        return client

    def patch(self, owner, name, value):
        self._stack.enter_context(mock.patch.object(owner, name, value))

    def before(self, owner, method, action, times=1):
        """Act before the first calls of a step."""
        step, left = getattr(owner, method), iter(range(times))

        async def later(*arguments, **options):
            if next(left, None) is not None:
                await action()
            return await step(*arguments, **options)

        self.patch(owner, method, later)

    def partition(self, topic):
        return self.script.topic(topic).partitions[0]

    async def move(self, topic, replicas):
        def placed():
            return [{*one.replicas} for one in self.script.topic(topic).partitions]

        await self.admin.reassign_partitions({TopicPartition(topic, at): replicas for at in range(len(placed()))})
        await self.script.until(lambda: all(nodes == {*replicas} for nodes in placed()))

    async def crash_leader(self, topic):
        leader = self.partition(topic).leader
        self.world.lose(self.world.machines[leader], silently=False)
        await self.script.until(lambda: self.partition(topic).leader != leader)

    async def append(self, topic, key, value=b""):
        await self.producer.append(topic, 0, [NewRecord(value, key=key)])

    # ---- transfers: transactions with a record in each of two topics

    async def open_accounts(self, **config):
        await self.admin.create_topic(DEBITS, config=config, assignments=[[EXPOSED, self.other]])
        await self.admin.create_topic(CREDITS, assignments=[[self.script.via]])
        self.teller = await self._stack.enter_async_context(self.client(Producer, transactional_id="teller"))
        await self.transfer(b"first")
        for name in sorted(self.script.image.topic_ids.keys() & {"__transactions", "__offsets"}):
            await self.move(name, [*self.world.voters])

    async def transfer(self, key, before_commit=None):
        async with self.teller.transaction() as transaction:
            for topic in (DEBITS, CREDITS):
                await transaction.send(topic, b"", key=key)
            await transaction.flush()
            if before_commit is not None:
                await before_commit()
        logs = [self.script.log(0, topic) for topic in (DEBITS, CREDITS)]
        await self.script.until(lambda: not any(log.undecided_transactions() for log in logs))

    # ---- a deleted key

    async def delete_a_key(self, replicas):
        """Fill a compacted topic that is not compacted yet. Its first record is a value, whose tombstone comes late."""
        self.patch(policy, "PAUSE_MS", 200)
        config = {"cleanup_policy": "compact", "delete_retention_ms": 0, "min_compaction_lag_ms": 3_600_000}
        await self.admin.create_topic(STATE, config=config | {"min_insync_replicas": 1}, assignments=[replicas])
        for key in (DELETED, *KEPT[:-1]):
            await self.append(STATE, key, bytes(WINDOW_BYTES))
        await self.append(STATE, DELETED, None)
        await self.append(STATE, KEPT[-1])

    async def remove_the_tombstone(self):
        await self.admin.alter_topic(STATE, {"min_compaction_lag_ms": 0})
        await self.script.until(lambda: self.script.log(0, STATE).compacted_below()[1])

    def after_the_first_batch(self, action):
        """Stall a backup once, when it has the first batch of a log."""
        paced, actions = PacedLogReader.paced, [action]

        async def stalling(job, batches):
            async with contextlib.aclosing(paced(job, batches)) as read:
                async for batch in read:
                    yield batch
                    if actions:
                        await actions.pop()()

        self.patch(log_reader, "WINDOW_BYTES", WINDOW_BYTES)
        self.patch(PacedLogReader, "paced", stalling)

    # ---- the backup

    async def back_up(self, *topics):
        """Return why the backup is no restore point, and for each topic the keys that have a value in it."""
        repository = BackupRepository("unused", self.script.dependencies().unique)
        repository.store = self._store
        async with self.client(cluster.BackupAdmin) as admin:
            await BackupJob(admin, repository, ByteRateLimiter(None), float).run(topics)
        manifest = await repository.find(None)
        keys = {one.name: keys_in(one.partitions[0], repository.store) for one in manifest.topics}
        return list(manifest.inexact), *(keys[name] for name in topics)


def keys_in(saved, objects):
    values = {}
    for batch in (batch for segment in saved.segments for batch in batches_in(objects[segment.path])):
        payload = batch.kafka_batch or batch.batch
        records = records_of(LogBatch(batch.base_offset, batch.last_offset, 0, 0, check_payload(payload), payload))
        values |= {record.key: record.value for record in records}
    return [key for key, value in values.items() if value is not None]


def outcome_of(steps, **options):
    """Return what a script returns. A script that fails raises no AssertionError, so it catches no mutant."""
    outcomes = []

    async def run(script):
        async with contextlib.AsyncExitStack() as stack:
            stage = Stage(script, stack)
            await stage.open()
            outcomes.append(await steps(stage))

    world = ScriptedWorld(run)
    world.options = replace(world.options, compaction_interval_ms=100, **options)
    if (failure := world.run().failure) is not None:
        raise RuntimeError(failure)
    return outcomes[0]


# ---- rule 107


async def a_leader_is_replaced_unawares(s):
    """The cut-off leader's session lasts, so it names an end before the marker that its successor has taken."""
    await s.open_accounts(min_insync_replicas=1)
    exposed = s.world.machines[EXPOSED].host
    peers = [s.world.machines[node].host for node in s.world.voters]
    ways = [way for peer in peers for way in ((exposed, peer), (peer, exposed))]

    async def replace_leader():
        for way in ways:
            s.world.network.cut(*way)
        await s.move(DEBITS, [s.other])

    async def heal():
        for way in ways:
            s.world.network.heal(*way)

    s.before(RestorePointFinder, "_attempt", partial(s.transfer, b"second", before_commit=replace_leader))
    s.before(RestorePointFinder, "_resume", heal)
    return await s.back_up(DEBITS, CREDITS)


def test_rule_107_the_end_of_a_replaced_leader_does_not_count():
    both = [b"first", b"second"]
    assert outcome_of(a_leader_is_replaced_unawares, session_timeout_ms=6_000) == ([], both, both)


# ---- rule 108


def leader_and_follower(s):
    leader = s.partition(DEBITS).leader
    return s.world.machines[leader], s.world.machines[EXPOSED + s.other - leader]


async def write_two_debits_to_the_leader_alone(s):
    _, follower = leader_and_follower(s)
    s.world.start(follower)
    await s.script.until(lambda: follower.node_id in s.partition(DEBITS).isr)
    s.world.lose(follower, silently=False)
    for _ in range(2):
        await s.append(DEBITS, b"lost")


async def replace_them_by_a_transfer(s, key):
    """After an unclean election, a debit and its marker take their offsets, so the log's end stays."""
    (leader, follower), end = leader_and_follower(s), s.script.log(0, DEBITS).high_watermark
    s.world.lose(leader, silently=False)
    s.world.start(follower)
    await s.script.until(lambda: s.partition(DEBITS).leader == follower.node_id)
    await s.transfer(key)
    assert s.script.log(0, DEBITS).high_watermark == end


async def unclean_elections_replace_records(s, times):
    await s.open_accounts(min_insync_replicas=1, unclean_leader_election=True)
    keys = (b"transfer-%d" % number for number in range(times))
    s.before(RestorePointFinder, "find", partial(write_two_debits_to_the_leader_alone, s), times)
    s.before(TopicSaver, "save", lambda: replace_them_by_a_transfer(s, next(keys)), times)
    return await s.back_up(DEBITS, CREDITS)


def test_rule_108_a_backup_begins_again_if_as_many_records_replace_the_last_ones():
    both = [b"first", b"transfer-0"]
    assert outcome_of(partial(unclean_elections_replace_records, times=1)) == ([], both, both)


def test_rule_108_a_backup_whose_last_records_are_always_replaced_is_no_restore_point():
    inexact, debited, credited = outcome_of(partial(unclean_elections_replace_records, times=RESTORE_POINTS))
    assert inexact == ["partition 0 of 'debits': the log has lost records, as by an unclean election"]
    assert debited == [*credited, b"transfer-%d" % (RESTORE_POINTS - 1)]


async def an_unclean_election_replaces_saved_records(s):
    await s.open_accounts(min_insync_replicas=1, unclean_leader_election=True)
    await write_two_debits_to_the_leader_alone(s)
    assert await s.back_up(DEBITS) == ([], [b"first", b"lost"])
    await replace_them_by_a_transfer(s, b"second")
    return await s.back_up(DEBITS, CREDITS)


def test_rule_108_the_next_backup_reuses_no_records_that_were_replaced():
    both = [b"first", b"second"]
    assert outcome_of(an_unclean_election_replaces_saved_records) == ([], both, both)


async def an_unclean_election_replaces_records_of_a_trimmed_segment(s):
    await s.open_accounts(min_insync_replicas=1, unclean_leader_election=True)
    await write_two_debits_to_the_leader_alone(s)
    await s.back_up(DEBITS)
    await replace_them_by_a_transfer(s, b"second")
    await s.admin.trim_topic(DEBITS, {0: 2})
    return await s.back_up(DEBITS)


def test_a_segment_that_is_read_again_after_a_trim_has_no_records_that_were_replaced():
    assert outcome_of(an_unclean_election_replaces_records_of_a_trimmed_segment) == ([], [b"second"])


# ---- rule 110


async def a_safepoint_lapses(s):
    await s.delete_a_key([EXPOSED])
    s.patch(compaction_bounds, "SAFEPOINT_MS", 200)
    s.after_the_first_batch(s.remove_the_tombstone)
    return await s.back_up(STATE)


def test_rule_110_a_backup_reads_again_if_tombstones_go_meanwhile():
    assert outcome_of(a_safepoint_lapses) == ([], KEPT)


async def a_safepoint_lapses_and_the_next_leader_has_not_compacted(s):
    """The new leader names the same offset of removed tombstones as the former one did before the reading."""
    plan = Planner.plan

    async def plan_only_at_the_first_leader(*arguments):
        if asyncio.get_running_loop() is not s.world.machines[EXPOSED].process.loop:
            await asyncio.Event().wait()
        async for write in plan(*arguments):
            yield write

    await s.delete_a_key([EXPOSED, s.other])
    s.patch(Planner, "plan", plan_only_at_the_first_leader)
    s.patch(compaction_bounds, "SAFEPOINT_MS", 200)
    s.after_the_first_batch(s.remove_the_tombstone)
    s.before(LogSaver, "_misfit", partial(s.crash_leader, STATE))
    return await s.back_up(STATE)


def test_rule_110_a_backup_reads_again_if_the_leader_has_changed():
    assert outcome_of(a_safepoint_lapses_and_the_next_leader_has_not_compacted) == ([], KEPT)


async def compact_the_only_key(s):
    """It gets a later value, and compaction removes the first one before the backup has read it."""
    await s.append(STATE, KEPT[0])
    await s.admin.alter_topic(STATE, {"cleanup_policy": "compact", "min_dirty_ratio": 0})
    await s.script.until(lambda: s.script.log(0, STATE).shell.log.state.record_count == 1)


async def a_topic_becomes_compacted(s):
    s.patch(policy, "PAUSE_MS", 200)
    await s.admin.create_topic(STATE, config={"min_insync_replicas": 1}, assignments=[[EXPOSED]])
    await s.append(STATE, KEPT[0])
    s.before(TopicSaver, "save", partial(compact_the_only_key, s))
    return await s.back_up(STATE)


def test_a_topic_that_becomes_compacted_during_a_backup_keeps_its_keys():
    assert outcome_of(a_topic_becomes_compacted) == ([], KEPT[:1])


async def a_topic_is_compacted_for_a_while(s):
    s.patch(policy, "PAUSE_MS", 200)
    await s.admin.create_topic(STATE, config={"min_insync_replicas": 1}, assignments=[[EXPOSED]])
    await s.append(STATE, KEPT[0])

    async def compact():
        await compact_the_only_key(s)
        await s.admin.alter_topic(STATE, {"cleanup_policy": "delete"})

    s.before(TopicSaver, "save", compact)
    return await s.back_up(STATE)


def test_a_topic_that_is_compacted_for_a_while_during_a_backup_keeps_its_keys():
    assert outcome_of(a_topic_is_compacted_for_a_while) == ([], KEPT[:1])


async def consume_misses_a_tombstone(s):
    """Return the keys that `consume --exit-at-end` prints, its warnings, and whether it reports success."""
    await s.delete_a_key([EXPOSED])
    poll, printed, log = Consumer.poll, [], mock.Mock()

    async def stalling(consumer, *arguments, **options):
        if printed:
            await s.remove_the_tombstone()
        return await poll(consumer, *arguments, **options)

    s.patch(Consumer, "poll", stalling)
    for kind in (Admin, Consumer):
        s.patch(consume, kind.__name__, partial(s.client, kind))
    s.patch(end_offsets, "_LOG", log)
    options = {"prefetch_bytes": WINDOW_BYTES, "max_response_bytes": WINDOW_BYTES}
    options |= {"request_timeout_ms": 10_000, "address_map": None, "isolation": "read_committed"}
    job = consume.StandaloneConsumeJob("", (STATE,), (), "earliest", None, True, None, options)  # noqa: FBT003  a row
    is_whole = await consume.read_topics(job, printed.extend)
    return (
        [record.key for record in printed],
        [text % names for (text, names), _ in log.warning.call_args_list],
        is_whole,
    )


def test_rule_110_a_reader_that_has_missed_a_tombstone_warns():
    warning = "deleted keys may have values: compaction may have removed tombstones before they were read in state-0"
    assert outcome_of(consume_misses_a_tombstone) == ([DELETED, *KEPT], [warning], False)


# ---- mutants

MUTANTS = {
    "leaders not confirmed": SourceMutant(
        test_rule_107_the_end_of_a_replaced_leader_does_not_count,
        RestorePointFinder,
        "_outdated",
        " or ends[log].compaction.leader_epoch < one.leader_epoch",
        "",
    ),
    "last epoch not compared": SourceMutant(
        test_rule_108_a_backup_begins_again_if_as_many_records_replace_the_last_ones,
        LogSaver,
        "_misfit",
        "at.last_epoch not in {None, last_epoch}",
        "False",
    ),
    "replaced records are not told": SourceMutant(
        test_rule_108_a_backup_whose_last_records_are_always_replaced_is_no_restore_point,
        LogSaver,
        "_save",
        "lose(extent, why)",
        "pass",
    ),
    "replaced records are reused": SourceMutant(
        test_rule_108_the_next_backup_reuses_no_records_that_were_replaced,
        LogSaver,
        "_misfit",
        "if (last_epoch :=",
        "if not is_reused and (last_epoch :=",
    ),
    "tombstones not confirmed": SourceMutant(
        test_rule_110_a_backup_reads_again_if_tombstones_go_meanwhile,
        LogSaver,
        "_misfit",
        "now.compaction.may_hide_tombstones(at.compaction)",
        "False",
    ),
    "any leader confirms tombstones": SourceMutant(
        test_rule_110_a_backup_reads_again_if_the_leader_has_changed,
        CompactionProgress,
        "may_hide_tombstones",
        "before.leader_epoch",
        "self.leader_epoch",
    ),
    "readers ignore removed tombstones": SourceMutant(
        test_rule_110_a_reader_that_has_missed_a_tombstone_warns,
        end_offsets.EndOffsetTracker,
        "_may_have_missed_tombstones",
        "now.may_hide_tombstones(before)",
        "False",
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_is_noticed_by_its_test(name):
    MUTANTS[name].check()
