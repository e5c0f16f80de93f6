"""A simulated Penstock cluster as a mirror's source."""

import asyncio
import contextlib
import functools

import pytest

from penstock.client import Consumer, Producer, TopicPartition
from penstock.mirror.source import SourceBounds, SourceFaultKind, SourceGroup, SourceOffset
from penstock.protocol.batch import NO_PRODUCER
from penstock.protocol.payload import check_payload
from tests.mirror.reading import (
    MIB,
    PATIENCE_S,
    after,
    answer,
    at,
    inspected,
    opened,
    read_to,
    restart,
    values_of,
    write,
)
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long

DIVERGED, BELOW_START = SourceFaultKind.DIVERGED, SourceFaultKind.BELOW_START
NODE = 1
UNCLEAN = {"unclean_leader_election": True, "min_insync_replicas": 1}


def on_one_node(test):
    """Decorate a test. Its first parameter gets a new cluster, an admin client of it, and the source that reads it."""

    @simulated(nodes=1)
    @functools.wraps(test)
    async def run(cluster, **named):
        async with opened(cluster.bootstrap) as (admin, source):
            await test((cluster, admin, source), **named)

    return run


@on_one_node
async def test_committed_records_come_without_their_producer(site):
    cluster, admin, source = site
    topic = await admin.create_topic("ledger")
    async with Producer(cluster.bootstrap, transactional_id="ledger") as producer:
        for value in (b"kept", b"aborted", b"kept too"):
            async with producer.transaction() as transaction:
                await (await transaction.send("ledger", value))
                if value == b"aborted":
                    await transaction.abort()
        async with producer.transaction() as transaction:
            await (await transaction.send("ledger", b"open"))
            batches, position = await read_to(source, at(topic), 6)
            assert await source.fetch(NODE, [position], MIB, 50) == []
            assert (await inspected(source, position)).bounds == SourceBounds(0, 6, 7)
    assert values_of(batches) == [(0, b"kept"), (4, b"kept too")]
    headers = [check_payload(batch.batch) for batch in batches]
    assert {(one.producer_id, one.transactional, one.control) for one in headers} == {(NO_PRODUCER, False, False)}
    assert values_of((await answer(source, position)).batches) == [(6, b"open")]


@on_one_node
async def test_describe_tells_settings_and_leaves_out_what_is_internal_or_incomplete(site):
    _, admin, source = site
    topic = await admin.create_topic("described", 3, config={"retention_bytes": 12345})
    await admin.create_topic("described-half", config={"restoring": "backup"})
    await admin.alter_offsets("makes-an-internal-topic", {TopicPartition("described", 0): 0})
    await admin.create_topic("__mine")
    await admin.create_queue("makes-another", ["__mine"])
    described = await source.describe(lambda name: name.startswith(("described", "_")))
    await admin.delete_queue("makes-another")
    assert list(described.topics) == ["__mine", "described"]
    found = described.topics["described"]
    assert (found.topic_id, found.partitions, found.replication_factor) == (topic.topic_id, 3, 1)
    assert found.config.retention_bytes == 12345
    assert not found.config.HasField("restoring")
    assert not found.config.HasField("mirror")
    assert described.cluster_id.endswith((await admin.describe_cluster()).cluster_uuid)
    assert source.leader_of(TopicPartition("described", 2)) == NODE
    await admin.alter_topic("described-half", reset=["restoring"])
    assert "described-half" in (await source.describe(lambda _: True)).topics


@on_one_node
async def test_each_partition_gets_its_turn_within_the_limit(site):
    cluster, admin, source = site
    topic = await admin.create_topic("fair", 4)
    for partition in range(4):
        await write(cluster.bootstrap, "fair", [bytes([partition]) * 1000] * 12, partition)
    positions = {index: at(topic, partition=index) for index in range(4)}
    async with asyncio.timeout(PATIENCE_S):
        while min(position.offset for position in positions.values()) == 0:
            reads = await source.fetch(NODE, list(positions.values()), 2500, 1000)
            assert sum(len(read.batches) for read in reads) <= 3
            positions |= {read.position.partition.partition: after(read) for read in reads}
    assert max(position.offset for position in positions.values()) <= 4


@on_one_node
async def test_a_paused_partition_does_not_keep_others_from_being_read(site):
    cluster, admin, source = site
    topic = await admin.create_topic("paused", 2)
    await write(cluster.bootstrap, "paused", [b"%04d" % number * 250 for number in range(20)])
    first = await answer(source, at(topic), 2500)
    await write(cluster.bootstrap, "paused", [b"other"], 1)  # meanwhile the first one fills the window
    assert values_of((await answer(source, at(topic, partition=1), 2500)).batches) == [(0, b"other")]
    rest, _ = await read_to(source, after(first), 20)
    assert values_of([*first.batches, *rest]) == [(number, b"%04d" % number * 250) for number in range(20)]


@on_one_node
async def test_another_position_than_the_next_one_is_read_as_asked(site):
    cluster, admin, source = site
    topic = await admin.create_topic("seeking")
    await write(cluster.bootstrap, "seeking", [b"%d" % number for number in range(8)])
    for offset in (0, 0, 5, 2):
        read = await answer(source, at(topic, offset), 1)
        assert values_of(read.batches) == [(offset, b"%d" % offset)]


@on_one_node
async def test_cancelled_calls_lose_nothing(site):
    cluster, admin, source = site
    topic = await admin.create_topic("cancelled")
    await write(cluster.bootstrap, "cancelled", [b"%d" % number for number in range(30)])
    position, batches, turns = at(topic), [], 0
    async with asyncio.timeout(PATIENCE_S):
        while position.offset < 30:
            call = asyncio.create_task(source.fetch(NODE, [position], 1, 10_000))
            await asyncio.wait([call], timeout=turns % 40 / 2000)
            call.cancel()
            turns += 1
            with contextlib.suppress(asyncio.CancelledError):
                for read in await call:
                    batches += read.batches
                    position = after(read)
    assert values_of(batches) == [(number, b"%d" % number) for number in range(30)]


@on_one_node
async def test_a_topic_that_was_made_again_is_unknown(site):
    cluster, admin, source = site
    topic = await admin.create_topic("again")
    await write(cluster.bootstrap, "again", [b"old"])
    _, position = await read_to(source, at(topic), 1)
    await admin.delete_topic("again")
    await admin.create_topic("again")
    await write(cluster.bootstrap, "again", [b"new"] * 3)
    assert (await answer(source, position)).fault.kind is SourceFaultKind.UNKNOWN_TOPIC
    assert (await inspected(source, position)).fault.kind is SourceFaultKind.UNKNOWN_TOPIC


@on_one_node
async def test_groups_come_with_offsets_and_say_whether_a_transaction_is_open(site):
    cluster, admin, source = site
    await admin.create_topic("grouped")
    await write(cluster.bootstrap, "grouped", [b"x"] * 3)
    partition = TopicPartition("grouped", 0)
    for group_id in ("calm", "busy"):
        await admin.alter_offsets(group_id, {partition: 1})
    async with (
        Producer(cluster.bootstrap, transactional_id="busy") as producer,
        Consumer(cluster.bootstrap, group="busy", topics="grouped", auto_commit=False) as consumer,
    ):
        assert await consumer.poll(PATIENCE_S * 1000)
        async with producer.transaction() as transaction:
            await transaction.commit_offsets(consumer, {partition: 3})
            async with asyncio.timeout(PATIENCE_S):
                while (found := await source.groups(["busy", "absent"]))[0].is_settled:
                    pass
            assert found == [SourceGroup("busy", 1, {partition: SourceOffset(1)}, is_settled=False)]
            assert found[0] in await source.groups(None)
    async with asyncio.timeout(PATIENCE_S):
        while not all(group.is_settled for group in await source.groups(["busy", "calm"])):
            pass
    found = {group.group_id: group.offsets for group in await source.groups(None)}
    assert (found["busy"], found["calm"]) == ({partition: SourceOffset(3)}, {partition: SourceOffset(1)})
    assert await source.groups([]) == []


@on_one_node
async def test_a_source_that_is_slower_than_the_first_deadline_shows_no_transaction(site, monkeypatch):
    monkeypatch.setattr("penstock.mirror.penstock_source.groups.SETTLE_MS", 1)
    _, admin, source = site
    await admin.create_topic("slow")
    await admin.alter_offsets("slow", {TopicPartition("slow", 0): 0})
    (found,) = await source.groups(["slow"])
    assert found == SourceGroup("slow", 0, {TopicPartition("slow", 0): SourceOffset(0)}, single_run=found.single_run)


@on_one_node
async def test_sizes_and_what_cannot_move(site):
    cluster, admin, source = site
    await admin.create_topic("sized", 2)
    await write(cluster.bootstrap, "sized", [b"x" * 5000])
    sizes = await source.sizes([TopicPartition("sized", 0), TopicPartition("sized", 1)])
    assert 5000 < sizes[TopicPartition("sized", 0)] < 6000
    assert (len(sizes), sizes[TopicPartition("sized", 1)]) == (2, 0)
    assert await source.unmovable() == []
    await admin.create_queue("jobs", ["sized"])
    assert await source.unmovable() == []
    await admin.set_quota({"producer_byte_rate": 10**9}, user="somebody")
    (sentence,) = await source.unmovable()
    assert "1 quota." in sentence
    assert "`penstock backup`" in sentence


@on_one_node
async def test_divergence_is_told_from_retention(site):
    """Three leaderships write: `all` has records of each, `late` only of the last, `holed` none of the second."""
    cluster, admin, source = site
    topics = {name: await admin.create_topic(name) for name in ("all", "late", "holed", "trimmed")}
    epochs = []
    for names in (["all", "holed", "trimmed"], ["all", "trimmed"], list(topics)):
        if epochs:
            restart(cluster)
        for name in names:
            await write(cluster.bootstrap, name, [b"x"] * 4)
        epochs.append((await admin.describe_topic("all")).partitions[0].leader_epoch)
    await admin.trim_topic("trimmed", {0: 10})
    restart(cluster)  # only then a node forgets the epochs below the start
    first, second, third = epochs
    expected = {
        ("all", 4, first): None,
        ("all", 2, third): None,
        ("all", 5, first): DIVERGED,
        ("all", 13, third): DIVERGED,
        ("holed", 2, second): DIVERGED,
        ("late", 2, first): DIVERGED,
        ("late", 0, first): None,
        ("trimmed", 3, first): BELOW_START,
        ("trimmed", 9, third): BELOW_START,
        ("trimmed", 3, None): BELOW_START,
        ("trimmed", 10, third): None,
        ("trimmed", 11, first): DIVERGED,
    }
    for ask in (answer, inspected):
        reads = {case: await ask(source, at(topics[case[0]], *case[1:])) for case in expected}
        assert {case: read.fault and read.fault.kind for case, read in reads.items()} == expected
        assert reads["trimmed", 3, first].bounds == SourceBounds(10, 12, 12)
    for position in (at(topics["all"], 4, third + 100), at(topics["all"], 13)):  # as from a leader that is behind
        for (read,) in (await source.inspect([position]), await source.fetch(NODE, [position], MIB, 30_000)):
            assert read.fault.kind is SourceFaultKind.UNAVAILABLE


async def until_partition(admin, name, condition):
    async with asyncio.timeout(2 * PATIENCE_S):
        while not condition((await admin.describe_topic(name)).partitions[0]):  # noqa: ASYNC110 - it asks a node
            await asyncio.sleep(0.05)


@simulated(preferred_leader_delay_ms=3_600_000)
async def test_rule_61_an_unclean_election_is_noticed_and_a_clean_one_is_followed(cluster):
    """Node 2 leads and freezes. Node 3 has the first half of `cut`, and nothing of `emptied`."""
    at_1 = cluster.plan.nodes[0].client
    async with opened(at_1) as (admin, source), opened(at_1) as (_, sleeper):
        topics = {
            name: await admin.create_topic(name, assignments=[[2, 3]], config=UNCLEAN) for name in ("cut", "emptied")
        }
        topics["clean"] = await admin.create_topic("clean", assignments=[[2, 1]], config={"min_insync_replicas": 1})
        await write(at_1, "cut", [b"old"] * 2)
        cluster.kill(3)
        positions = {}
        for name, topic in topics.items():
            await write(at_1, name, [b"old"] * 2)
            _, positions[name] = await read_to(source, at(topic), 4 if name == "cut" else 2)
        await read_to(sleeper, at(topics["emptied"]), 2)
        assert await sleeper.fetch(2, [], MIB, 0) == []  # paused: its stream hears of nothing that follows
        await until_partition(admin, "clean", lambda partition: len(partition.isr) == 2)

        cluster.freeze(2, 20)
        cluster.start([3])
        for name in topics:
            await until_partition(admin, name, lambda partition: partition.leader in {1, 3})
            await write(at_1, name, [b"new"] * 5)
        assert values_of((await read_to(source, positions["clean"], 7))[0]) == [(at, b"new") for at in range(2, 7)]
        for name in ("cut", "emptied"):
            for ask in (inspected, answer):
                assert (await ask(source, positions[name])).fault.kind is SourceFaultKind.DIVERGED

        await until_partition(admin, "emptied", lambda partition: 2 in partition.isr)
        await admin.elect_preferred_leaders([TopicPartition("emptied", 0)])
        await until_partition(admin, "emptied", lambda partition: partition.leader == 2)
        assert (await answer(sleeper, positions["emptied"])).fault.kind is SourceFaultKind.DIVERGED
