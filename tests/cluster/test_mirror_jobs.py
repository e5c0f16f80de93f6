"""The jobs of a mirror between two real clusters."""

import asyncio
import contextlib
from dataclasses import dataclass, field, replace

import pytest

from penstock.client import Consumer, NewRecord, PenstockError, Producer, TopicPartition
from penstock.client.backup.cluster import BackupAdmin
from penstock.client.errors import is_retriable
from penstock.client.mirror import runner as runners
from penstock.client.mirror.copier import CopyOptions, RecordCopier
from penstock.client.mirror.errors import (
    MirrorError,
    MirrorReplacedError,
    OtherClusterError,
    PromotionRefusedError,
    SchemaConflictError,
)
from penstock.client.mirror.failover import ForcedPromotionJob
from penstock.client.mirror.groups import move_group
from penstock.client.mirror.penstock_source import PenstockSource
from penstock.client.mirror.preview import preview_mirror
from penstock.client.mirror.promotion import PromotionJob, PromotionOptions, close_topic
from penstock.client.mirror.runner import MirrorOptions, MirrorRunner
from penstock.client.mirror.target import MirrorTarget
from penstock.client.mirror.topics import TopicSelection
from penstock.client.mirror.waiting import background_tasks
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.topic_service_pb2 import TopicConfig
from tests.cluster.conftest import CALM
from tests.cluster.reading import until


@pytest.fixture(scope="module")
def clusters(start_cluster):
    limits = {"offsets_topic_partitions": 1, "transactions_topic_partitions": 1}
    return [start_cluster(1, **limits, **CALM) for _ in range(2)]


class CompactedSource(PenstockSource):
    """A source without some batches. A node would take minutes to remove a tombstone."""

    def __init__(self, admin, compacted):
        super().__init__(admin)
        self.compacted = compacted

    async def fetch(self, *arguments):
        reads = await super().fetch(*arguments)
        for batch in (batch for read in reads for batch in read.batches if batch.base_offset in self.compacted):
            batch.batch = EMPTY_PAYLOAD
        return reads


@dataclass
class Sites:
    there: str
    here: str
    admin: BackupAdmin
    target: MirrorTarget
    producer: Producer
    name: str
    told: list = field(default_factory=list)
    compacted: set = field(default_factory=set)

    @contextlib.asynccontextmanager
    async def source(self):
        source = CompactedSource(self.admin, self.compacted)
        try:
            yield source
        finally:
            await source.close()

    @contextlib.asynccontextmanager
    async def mirror(self, *, accepts_gap=False, schemas=None, **selection):
        options = MirrorOptions(TopicSelection([self.name], **selection), CopyOptions(accepts_gap=accepts_gap))
        async with self.source() as source:
            runner = MirrorRunner(source, self.target, options, self.told.append, schemas)
            task = asyncio.create_task(runner.run())

            async def has_started():
                return runner.has_started or (task.done() and task.result())

            try:
                await until(has_started)
                yield task
            finally:
                task.cancel()
                await asyncio.wait([task])
                if not task.cancelled() and not isinstance(task.exception(), MirrorReplacedError):
                    raise task.exception()

    async def write(self, count, partition=0):
        records = [NewRecord(b"v%d" % at, key=b"k", headers=[("h", b"1")], timestamp_ms=5 + at) for at in range(count)]
        await self.producer.append(self.name, partition, records)

    async def trim(self, offset):
        """At the source, and wait until the copy has followed."""
        await self.admin.trim_topic(self.name, offset)

        async def holds():
            return list((await self.target.log_starts([(await self.target.topics())[self.name]])).values()) == [offset]

        await until(holds)

    async def status(self):
        return (await self.target.list_mirrors([self.name], include_partitions=True))[0]

    async def reaches(self, *ends):
        async def holds():
            reports = [one.progress for one in (await self.status()).partitions]
            return tuple(one.end_offset for one in reports) == ends and all(one.has_caught_up for one in reports)

        await until(holds)

    async def stops(self):
        async def holds():
            return (await self.status()).status == pb.MIRROR_STATUS_STOPPED

        await until(holds)
        return await self.status()

    async def has_problem(self, words):
        """Empty: none."""

        async def holds():
            problem = (await self.status()).problem
            return words in problem if words else not problem

        await until(holds)

    async def has_offset(self, group, offset):
        async def holds():
            groups = [one.group_id for one in await self.target.list_groups()]
            found = await self.target.group_offsets(group) if group in groups else {}
            return [one.offset for one in found.values()] == [offset]

        await until(holds)

    async def promote(self):
        async with self.source() as source:
            job = PromotionJob(source, self.target, PromotionOptions(quiet_ms=0), self.told.append)
            return await job.run([self.name])

    async def move(self, group, timeout_ms=30_000):
        async with self.source() as source:
            return await move_group(source, self.target, group, timeout_ms, self.told.append)

    async def records(self, bootstrap):
        found = []
        async with Consumer(bootstrap, isolation="read_committed") as consumer:
            await consumer.assign_topics([self.name], start="earliest")
            ends = await consumer.end_offsets(consumer.assignment())
            while any(consumer.position(partition) < end for partition, end in ends.items()):
                found += [record[:7] for record in await consumer.poll(10_000, timeout=0.2)]
        return sorted(found)


@pytest.fixture
async def sites(clusters, request, monkeypatch):
    for name, time_ms in (("TOPICS_MS", 300), ("TOPICS_SOON_MS", 200), ("OFFSETS_MS", 100), ("WATCH_MS", 50)):
        monkeypatch.setattr(runners, name, time_ms)
    monkeypatch.setattr("penstock.client.mirror.copier.LEAST_INTERVAL_MS", 150)
    monkeypatch.setattr("penstock.client.mirror.copier.REFUSED_MS", 100)
    there, here = (cluster.bootstrap for cluster in clusters)
    async with BackupAdmin(there) as admin, MirrorTarget(here) as target, Producer(there) as producer:
        name = request.node.name[5:].replace("[", "-").rstrip("]")
        await admin.create_topic(name, 1)
        yield Sites(there, here, admin, target, producer, name)


async def test_a_topic_moves_with_its_committed_records_settings_and_partitions(sites):
    await sites.write(10)
    await sites.admin.trim_topic(sites.name, 3)
    async with Producer(sites.there, transactional_id="moving") as producer, sites.mirror():
        for commits in (False, True):
            with contextlib.suppress(ZeroDivisionError):
                async with producer.transaction() as transaction:
                    await (await transaction.send(sites.name, b"%d" % commits))
                    assert 1 / commits
        await sites.admin.alter_topic(sites.name, {"retention_bytes": 10**9})
        await sites.admin.add_partitions(sites.name, 2)
        await sites.write(2, partition=1)
        await sites.reaches(14, 2)
        promotion = await sites.promote()
    assert (promotion.ends, promotion.late) == ({sites.name: [14, 2]}, [])
    records = await sites.records(sites.here)
    assert records == await sites.records(sites.there)
    assert [record[2] for record in records] == [*range(3, 10), 12, 0, 1]
    config = (await sites.target.describe_topic(sites.name)).config
    assert (config.retention_bytes, config.mirror) == (10**9, "")
    async with Producer(sites.here) as producer:
        assert (await producer.send_and_wait(sites.name, b"new", partition=0)).offset == 14
    assert (await sites.promote()).not_mirrored == [sites.name]


async def test_a_promotion_copies_the_rest_by_itself(sites):
    async with sites.mirror():
        await sites.reaches(0)
    await sites.write(5)
    await sites.admin.add_partitions(sites.name, 2)
    await sites.write(1, partition=1)
    await sites.admin.alter_offsets("rest", {TopicPartition(sites.name, 0): 4})
    promotion = await sites.promote()
    assert (promotion.ends, promotion.groups) == ({sites.name: [5, 1]}, ["rest"])
    assert await sites.records(sites.here) == await sites.records(sites.there)
    await sites.has_offset("rest", 4)


async def test_an_open_transaction_refuses_the_promotion(sites):
    async with Producer(sites.there, transactional_id="open") as producer, sites.mirror():
        async with producer.transaction() as transaction:
            await (await transaction.send(sites.name, b"undecided"))
            with pytest.raises(PromotionRefusedError, match="open transaction at the source, from offset 0"):
                await sites.promote()
        await sites.reaches(2)


async def test_a_refused_promotion_gives_the_topic_back_to_the_running_mirror(sites, monkeypatch):
    partition, copy_groups = TopicPartition(sites.name, 0), PromotionJob._copy_groups

    async def write_meanwhile(job, ends):
        why = await copy_groups(job, ends)
        await sites.write(1)
        return why

    monkeypatch.setattr(PromotionJob, "_copy_groups", write_meanwhile)
    await sites.write(1)
    await sites.admin.alter_offsets("followed", {partition: 1})
    async with sites.mirror():
        with pytest.raises(PromotionRefusedError, match="has gone from offset 1 to 2"):
            await sites.promote()
        await sites.write(3)
        await sites.admin.alter_offsets("followed", {partition: 5})
        await sites.reaches(5)
        await sites.has_offset("followed", 5)


async def test_an_interrupted_promotion_keeps_its_topic_until_it_is_repeated(sites):
    async with sites.mirror():
        await close_topic(sites.target, (await sites.target.topics())[sites.name])
    await sites.write(2)
    async with sites.mirror():
        assert (await sites.status()).status == pb.MIRROR_STATUS_PROMOTING
        assert "is being promoted" in sites.told[-1]
        assert (await sites.promote()).ends == {sites.name: [2]}


async def test_the_later_of_two_mirrors_goes_on(sites):
    await sites.write(3)
    async with sites.mirror() as earlier, sites.mirror():
        await sites.write(3)
        with pytest.raises(MirrorReplacedError):
            await earlier
        await sites.reaches(6)
    assert await sites.records(sites.here) == await sites.records(sites.there)


async def test_a_source_that_has_run_away_stops_its_partition_until_the_gap_is_accepted(sites):
    await sites.admin.add_partitions(sites.name, 2)
    await sites.write(2)
    async with sites.mirror():
        await sites.reaches(2, 0)
    await sites.write(5)
    await sites.write(1, partition=1)
    await sites.admin.trim_topic(sites.name, {0: 5})
    async with sites.mirror():
        assert "deleted offsets 2 to 4" in (await sites.stops()).problem
        await sites.reaches(2, 1)
        with pytest.raises(PromotionRefusedError, match="--accept-gap"):
            await sites.promote()
    assert len(await sites.records(sites.here)) == 3
    async with sites.mirror(accepts_gap=True):
        await sites.reaches(7, 1)
        assert "below offset 5" in (await sites.promote()).notes[0]
    assert await sites.records(sites.here) == await sites.records(sites.there)


async def test_a_topic_that_was_made_again_is_not_continued_and_can_be_forced(sites):
    await sites.write(2)
    async with sites.mirror():
        await sites.reaches(2)
        before = await sites.records(sites.there)
        await sites.admin.delete_topic(sites.name)
        await sites.admin.create_topic(sites.name, 1)
        async with Producer(sites.there) as producer:
            await producer.append(sites.name, 0, [NewRecord(b"other")] * 5)
        await sites.admin.alter_offsets("remade", {TopicPartition(sites.name, 0): 1})

        async def is_told():
            return "created again" in (await sites.status()).problem

        await until(is_told)
        forced = await ForcedPromotionJob(sites.target, 30_000, sites.told.append).run([sites.name])
    assert [(one.end, "created again" in one.problem) for one in forced.partitions] == [(2, True)]
    assert await sites.records(sites.here) == before
    assert "remade" not in [one.group_id for one in await sites.target.list_groups()]


@pytest.mark.parametrize("is_moved", [False, True])
async def test_a_forced_promotion_raises_offsets_that_the_start_has_passed(sites, is_moved):
    group = sites.name
    await sites.write(9)
    await sites.admin.alter_offsets(group, {TopicPartition(sites.name, 0): 2})
    await sites.admin.trim_topic(sites.name, 6)
    async with sites.mirror():
        await sites.has_offset(group, 2)
        await sites.reaches(9)
        if is_moved:
            await sites.move(group)
    await ForcedPromotionJob(sites.target, 30_000, sites.told.append).run([sites.name])
    await sites.has_offset(group, 6)


async def test_a_group_moves_when_it_has_stopped_and_the_copy_has_reached_it(sites):
    partition = TopicPartition(sites.name, 0)
    async with sites.mirror():
        await sites.reaches(0)
    await sites.write(5)
    await sites.admin.alter_offsets("moving", {partition: 4})
    with pytest.raises(MirrorError, match="has not reached offset 4"):
        await sites.move("moving", 0)
    with pytest.raises(MirrorError, match="no consumer group 'nobody'"):
        await sites.move("nobody")
    async with sites.mirror():
        async with Consumer(sites.there, group="moving", topics=[sites.name]) as consumer:
            await consumer.poll(1, timeout=30)
            with pytest.raises(MirrorError, match="1 member at the source"):
                await sites.move("moving", 0)
        await sites.admin.alter_offsets("moving", {partition: 3})
        assert [(one.offset, one.is_kept) for one in (await sites.move("moving")).offsets] == [(3, False)]
        await sites.target.alter_offsets("moving", {partition: 5})
        assert [one.is_kept for one in (await sites.move("moving")).offsets] == [True]
        await sites.promote()
    await sites.has_offset("moving", 5)


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_copy_that_was_overdue_is_promoted_only_if_it_has_missed_no_tombstone(sites, is_deleted):
    config = {"cleanup_policy": "compact", "delete_retention_ms": 0, "min_compaction_lag_ms": 10**9}
    await sites.admin.alter_topic(sites.name, config)
    await sites.producer.send_and_wait(sites.name, b"old", key=b"a")
    async with sites.mirror():
        await sites.reaches(1)
    for key, value in ((b"a", None if is_deleted else b"new"), (b"b", b"1"), (b"b", b"2")):
        await sites.producer.send_and_wait(sites.name, value, key=key)
    sites.compacted = {0, 1, 2} if is_deleted else {0, 2}
    if is_deleted:
        with pytest.raises(PromotionRefusedError, match="has missed tombstones"):
            await sites.promote()
        assert (await sites.status()).partitions[0].may_lack_tombstones
    else:
        assert (await sites.promote()).ends == {sites.name: [4]}
        assert any("comparing the keys" in told for told in sites.told)


@pytest.mark.parametrize("is_mirrored", [True, False])
async def test_rule_59_a_transaction_that_was_refused_takes_no_offset(sites, is_mirrored):
    if is_mirrored:
        async with sites.mirror():
            await sites.reaches(0)
    else:
        await sites.target.create_topic(sites.name, 1, config={"restoring": "nightly"})
    early = Producer(sites.here, transactional_id=sites.name, delivery_timeout_ms=1000, request_timeout_ms=500)

    async def has_its_id():
        """The short timeout holds for this too, and the first producer waits for a new internal topic."""
        try:
            await early.open()
        except PenstockError as error:
            if not is_retriable(error):
                raise
            return False
        return True

    await until(has_its_id)
    async with early:
        with pytest.raises(PenstockError):
            async with early.transaction() as transaction:
                await (await transaction.send(sites.name, b"early"))

    async def has_ended():
        return all(one.state == "empty" for one in (await sites.target.list_transactions()).transactions)

    await until(has_ended)
    assert await sites.target.log_ends([(await sites.target.topics())[sites.name]]) == {(sites.name, 0): 0}


async def test_a_group_that_reads_another_topic_here_gets_its_offsets(sites):
    await sites.target.create_topic("other", 1)
    await sites.write(3)
    await sites.admin.alter_offsets("both", {TopicPartition(sites.name, 0): 1})
    async with Consumer(sites.here, group="both", topics=["other"]) as consumer:
        while not consumer.assignment():
            await consumer.poll(1, timeout=0.1)
        async with sites.mirror():
            await sites.reaches(3)
            assert (await sites.promote()).groups == ["both"]
        assert (await sites.target.group_offsets("both"))[TopicPartition(sites.name, 0)].offset == 1


async def test_a_group_that_was_moved_and_goes_on_at_the_source_keeps_its_offsets_and_is_named(sites):
    partition = TopicPartition(sites.name, 0)
    await sites.write(9)
    await sites.admin.alter_offsets("back", {partition: 1})
    async with sites.mirror():
        await sites.move("back")
        await sites.admin.alter_offsets("back", {partition: 5})
        await sites.admin.alter_offsets("sentinel", {partition: 5})
        await sites.has_offset("sentinel", 5)
        (note,) = (await sites.promote()).notes
    assert note.endswith("it keeps its offsets here, and will get 4 offsets again")
    await sites.has_offset("back", 1)


async def test_a_promotion_raises_the_offset_of_a_move_that_the_start_has_passed(sites, monkeypatch):
    """Below the start, it would send the group to the end. The leader misses a question, and a group vanishes."""
    partition = TopicPartition(sites.name, 0)
    await sites.write(9)
    async with sites.mirror():
        for group in ("passed", "forgotten"):
            await sites.admin.alter_offsets(group, {partition: 1})
            await sites.move(group)
        await sites.admin.alter_offsets("passed", {partition: 7})
        await sites.admin.delete_group("forgotten")
        await sites.trim(5)
        log_starts, list_groups, missed = sites.target.log_starts, sites.target.list_groups, [{}]

        async def starts(topics):
            return missed.pop() if missed else await log_starts(topics)

        async def groups():
            found = await list_groups()
            return [replace(found[0], group_id="just deleted"), *found]

        with monkeypatch.context() as patch:
            patch.setattr(sites.target, "log_starts", starts)
            patch.setattr(sites.target, "list_groups", groups)
            (note,) = (await sites.promote()).notes
    assert note.endswith("will get 2 offsets again")
    for group in ("passed", "forgotten"):
        await sites.has_offset(group, 5)


async def test_a_promotion_raises_offsets_to_a_start_that_only_the_copy_has(sites):
    await sites.write(9)
    await sites.admin.alter_offsets("below", {TopicPartition(sites.name, 0): 1})
    async with sites.mirror():
        await sites.reaches(9)
    await sites.target.trim_topic(sites.name, 5)
    await sites.promote()
    assert [one.offset for one in (await sites.target.group_offsets("below")).values()] == [5]


async def test_a_group_whose_offset_a_failed_promotion_has_raised_is_still_followed(sites, monkeypatch):
    async def fail(*_):
        raise MirrorError("interrupted")

    partition = TopicPartition(sites.name, 0)
    await sites.write(9)
    await sites.admin.alter_offsets("raised", {partition: 1})
    async with sites.mirror():
        await sites.trim(5)
        monkeypatch.setattr(PromotionJob, "_open", fail)
        with pytest.raises(MirrorError, match="interrupted"):
            await sites.promote()
        await sites.admin.alter_offsets("raised", {partition: 8})
        await sites.has_offset("raised", 8)


async def test_a_group_that_is_set_back_at_the_source_after_its_move_must_move_again(sites):
    partition = TopicPartition(sites.name, 0)
    await sites.write(9)
    await sites.admin.alter_offsets("replay", {partition: 8})
    await sites.admin.alter_offsets("arrived", {partition: 2})
    async with sites.mirror():
        await sites.move("replay")
        await sites.move("arrived")
        await sites.target.alter_offsets("arrived", {partition: 6})
        await sites.admin.alter_offsets("replay", {partition: 3})

        async def is_named():
            return any("'replay' are not copied" in one for one in sites.told)

        await until(is_named)
        with pytest.raises(PromotionRefusedError, match=r"'replay' .* would skip 5 offsets") as refused:
            await sites.promote()
        assert "arrived" not in str(refused.value)
        await sites.move("replay")
        await sites.promote()
    await sites.has_offset("replay", 3)


async def test_a_promotion_names_a_retention_that_is_shorter_than_the_sources(sites):
    await sites.admin.alter_topic(sites.name, {"retention_bytes": 10**6})
    async with sites.mirror():
        await sites.reaches(0)
    await sites.admin.alter_topic(sites.name, {"retention_bytes": 10**9})
    (note,) = (await sites.promote()).notes
    assert note.endswith("retention_bytes is 1000000 here, and 1000000000 there")
    assert note in sites.told


async def test_a_topic_whose_settings_cannot_be_read_waits_or_keeps_them(sites, monkeypatch):
    describe, denied, new = PenstockSource.describe, set(), f"{sites.name}-new"

    async def without_settings(self, is_wanted):
        cluster = await describe(self, is_wanted)
        for name in denied & cluster.topics.keys():
            cluster.topics[name] = replace(cluster.topics[name], config=TopicConfig(), problem="no permission")
        return cluster

    monkeypatch.setattr(PenstockSource, "describe", without_settings)
    await sites.admin.alter_topic(sites.name, {"retention_bytes": 10**9})
    async with sites.mirror(), sites.source() as source:
        denied |= {sites.name, new}
        await sites.admin.create_topic(new, 1)
        await sites.has_problem("no permission")
        preview = await preview_mirror(source, sites.target, MirrorOptions(TopicSelection([sites.name, new])))
        assert [one.name for one in preview.topics] == [sites.name]
        assert preview.obstacles == [f"topic {new} is not copied yet: no permission"]
        assert f"topic {sites.name} keeps the settings that it has here: no permission" in preview.notes
    sites.told.clear()
    async with sites.mirror(renames={new: new}):
        await sites.admin.add_partitions(sites.name, 2)
        await sites.write(3)
        await sites.reaches(3, 0)
        assert (await sites.target.describe_topic(sites.name)).config.retention_bytes == 10**9
        assert (len(sites.told), new in await sites.target.topics()) == (2, False), sites.told
        denied.remove(new)

        async def is_created():
            return new in await sites.target.topics()

        await until(is_created)
        notes = (await sites.promote()).notes
    assert notes == [f"the retention of topic {sites.name} cannot be compared with the source's: no permission"]


class Refusing:
    """A copier of no schemas, or a source's `describe`, that fails on request."""

    error = None

    async def copy(self):
        if self.error is not None:
            raise self.error


@pytest.mark.parametrize(("who", "ending"), [("source", OtherClusterError), ("registry", SchemaConflictError)])
async def test_a_refusal_does_not_end_a_mirror_that_has_started(sites, monkeypatch, who, ending):
    describe, refusing = PenstockSource.describe, {"source": Refusing(), "registry": Refusing()}

    async def guarded(self, is_wanted):
        await refusing["source"].copy()
        return await describe(self, is_wanted)

    async def was_told():
        return any("status 401" in one for one in sites.told)

    async def outlast():
        async with sites.mirror(schemas=refusing["registry"]) as task:
            refusing[who].error = MirrorError("status 401")
            await sites.write(2)
            await sites.has_problem("status 401")
            await until(was_told)
            refusing[who].error = None
            await sites.reaches(2)
            await sites.has_problem("")
            refusing[who].error = ending("for good")
            await asyncio.wait([task], timeout=30)

    monkeypatch.setattr(PenstockSource, "describe", guarded)
    with pytest.raises(MirrorError, match="for good"):
        await outlast()


async def test_rule_68_holds_for_a_topic_whose_settings_cannot_be_read(sites):
    name = f"{sites.name}-compacted"
    await sites.admin.create_topic(name, 1, config={"cleanup_policy": "compact", "delete_retention_ms": 123_000})
    async with sites.mirror(renames={name: name}):
        present = (await sites.target.topics())[name]
    async with sites.source() as source, background_tasks() as tasks:
        topic = (await source.describe({name}.__contains__)).topics[name]
        copier = RecordCopier(source, sites.target, None, CopyOptions(), tasks)
        copier.hold(present, replace(topic, config=TopicConfig(), problem="no permission"))
        assert [one.core.tombstone_retention_ms for one in copier.partitions()] == [123_000]
