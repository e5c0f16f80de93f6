"""The source against Penstock's port, and against Kafka."""

import asyncio
import threading

import grpc
import pytest
from confluent_kafka import TopicPartition as Offset

from penstock.client import TopicPartition
from penstock.mirror.errors import SourceUnavailableError
from penstock.mirror.source import SourceBounds, SourceFaultKind, SourceGroup, SourceOffset
from penstock.protocol.batch import NO_PRODUCER, read
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.protocol.payload import check_payload, record_batch_of
from penstock.v1 import common_pb2
from penstock.v1.topic_service_pb2 import CreateTopicRequest
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from tests.mirror.kafka.real import described, eventually, opened
from tests.mirror.reading import MIB, PATIENCE_S, after, answer, at, inspected, read_to, values_of
from tests.names import new_name

pytestmark = pytest.mark.long


@pytest.fixture
async def source(client):
    async with opened(client.bootstrap) as made:
        yield made


def records_of(batches):
    found = []
    for stored in batches:
        batch = record_batch_of(stored.kafka_batch or stored.batch)
        for one in read(batch):
            headers = [(header.key, header.value) for header in one.headers]
            time_ms = batch.base_timestamp_ms + one.timestamp_delta_ms
            found.append((stored.base_offset + one.offset_delta, one.key, one.value, headers, time_ms))
    return found


async def test_records_of_each_codec_arrive_without_their_producer(client, source):
    name, codecs = client.new_topic(), ["none", "gzip", "snappy", "lz4", "zstd"]
    for codec in codecs:
        producer = client.producer(compression_type=codec)
        client.write(
            name, [codec.encode() * 500], producer, key=b"k", headers=[("h", b"v")], timestamp=1_700_000_000_000
        )
    batches, _ = await read_to(source, at(await described(source, name)), len(codecs))
    assert records_of(batches) == [
        (offset, b"k", codec.encode() * 500, [("h", b"v")], 1_700_000_000_000) for offset, codec in enumerate(codecs)
    ]
    headers = [check_payload(batch.kafka_batch) for batch in batches]
    assert [(one.compression, one.producer_id) for one in headers] == [(n, NO_PRODUCER) for n in range(1, 6)]


async def test_only_committed_records_are_read_from_each_offset(client, source):
    name = client.new_topic()
    first, second = (client.producer(transactional_id=new_name("writer")) for _ in range(2))
    topic = await described(source, name)

    async def decided(end):
        return await eventually(lambda: inspected(source, at(topic)), lambda read: read.bounds.high_watermark == end)

    first.begin_transaction()
    second.begin_transaction()
    client.write(name, [b"aborted"], first)
    client.write(name, [b"kept 1"], second)
    client.write(name, [b"aborted"], first)
    first.abort_transaction(PATIENCE_S)
    await decided(4)
    first.begin_transaction()
    client.write(name, [b"kept 4"], first)
    first.commit_transaction(PATIENCE_S)
    await decided(6)
    second.commit_transaction(PATIENCE_S)
    await decided(7)
    first.begin_transaction()
    client.write(name, [b"aborted"], first)
    first.abort_transaction(PATIENCE_S)
    await decided(9)
    second.begin_transaction()
    client.write(name, [b"open"], second)
    client.write(name, [b"behind an open one"])
    assert (await decided(11)).bounds == SourceBounds(0, 9, 11)
    for offset in range(9):
        batches, position = await read_to(source, at(topic, offset), 9)
        assert values_of(batches) == [one for one in [(1, b"kept 1"), (4, b"kept 4")] if one[0] >= offset]
        assert position.offset == 9
    second.abort_transaction(PATIENCE_S)
    assert values_of((await read_to(source, position, 12))[0]) == [(10, b"behind an open one")]


async def test_append_times_stay(client, source):
    name = client.new_topic(settings={"message.timestamp.type": "LogAppendTime"})
    producer, times = client.producer(), []
    producer.produce(name, b"x", timestamp=5, on_delivery=lambda _, message: times.append(message.timestamp()[1]))
    assert producer.flush(PATIENCE_S) == 0
    (batch,), _ = await read_to(source, at(await described(source, name)), 1)
    assert (batch.timestamp_type, batch.append_time_ms) == (common_pb2.TIMESTAMP_TYPE_APPEND, times[0])


async def test_a_waiting_fetch_delays_nothing_and_ends_with_a_record(client, source):
    topic = await described(source, client.new_topic())
    await inspected(source, at(topic))
    leader = source.leader_of(at(topic).partition)
    waiting = asyncio.create_task(source.fetch(leader, [at(topic)], MIB, 25_000))
    assert (await inspected(source, at(topic))).bounds == SourceBounds(0, 0, 0)
    await described(source, topic.name)
    await eventually(lambda: source.groups(None), lambda _: True)
    assert not waiting.done()
    client.write(topic.name, [b"x"])
    (found,) = await waiting
    assert values_of(found.batches) == [(0, b"x")]


async def test_a_cancelled_fetch_leaves_no_answer_for_the_next(client, source):
    topic = await described(source, client.new_topic(2))
    client.write(topic.name, [b"other"], partition=1)
    await answer(source, at(topic, partition=1))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(source.fetch(source.leader_of(at(topic).partition), [at(topic)], MIB, 25_000), 0.05)
    client.write(topic.name, [b"late"])
    assert values_of((await answer(source, at(topic, partition=1))).batches) == [(0, b"other")]


async def test_partitions_take_turns_if_a_batch_is_larger_than_the_limit(client, source):
    topics = [await described(source, client.new_topic(2)) for _ in range(2)]
    producer = client.producer()
    positions = {one.partition: one for one in (at(topic, partition=index) for topic in topics for index in range(2))}
    for partition in positions:
        client.write(partition.topic, [bytes(5_000)] * 2, producer, partition.partition)
    await eventually(lambda: source.inspect(list(positions.values())), lambda reads: all(one.bounds for one in reads))
    served = []
    for _ in range(8):
        reads = await source.fetch(source.leader_of(partition), list(positions.values()), 1_000, 10_000)
        (found,) = [one for one in reads if one.batches]
        assert len(found.batches) == 1
        positions[found.position.partition] = after(found)
        served.append(found.position.partition)
    assert served == [*positions, *positions]


async def test_positions_outside_the_log(client, source):
    topic = await described(source, client.new_topic())
    client.write(topic.name, [b"a", b"b", b"c"])
    epoch = (await answer(source, at(topic))).batches[0].leader_epoch
    client.done(client.admin.delete_records([Offset(topic.name, 0, 2)]))
    leader = source.leader_of(at(topic).partition)
    for position, kind, bounds in [
        (at(topic, 0), SourceFaultKind.BELOW_START, SourceBounds(2, 3, 3)),
        (at(topic, 1, epoch), SourceFaultKind.BELOW_START, SourceBounds(2, 3, 3)),
        (at(topic, 4, epoch), SourceFaultKind.DIVERGED, None),
        (at(topic, 4), SourceFaultKind.UNAVAILABLE, None),
        (at(topic, 3, epoch + 1), SourceFaultKind.UNAVAILABLE, None),
    ]:
        for (found,) in (await source.fetch(leader, [position], MIB, 10_000), await source.inspect([position])):
            assert (found.fault.kind, found.bounds, list(found.batches)) == (kind, bounds, []), position
    both = await source.inspect([at(topic, 2, epoch), at(topic, 3, epoch)])
    assert [(one.bounds, one.fault) for one in both] == [(SourceBounds(2, 3, 3), None)] * 2


async def test_a_topic_that_is_made_again_is_not_read(client, source):
    old = await described(source, client.new_topic())
    client.write(old.name, [b"old"])
    await answer(source, at(old))
    client.done(client.admin.delete_topics([old.name]))
    client.new_topic(name=old.name)
    client.write(old.name, [b"new"])
    assert (await answer(source, at(old))).fault.kind is SourceFaultKind.UNKNOWN_TOPIC
    assert (await inspected(source, at(old))).fault.kind is SourceFaultKind.UNKNOWN_TOPIC
    new = await described(source, old.name)
    assert len(new.topic_id) == len(old.topic_id) == 16
    assert values_of((await answer(source, at(new))).batches) == [(0, b"new")]


async def test_unverified_uses_the_ids_and_epochs_that_the_source_tells(client, source):
    topic = await described(source, client.new_topic())
    client.write(topic.name, [b"a"])
    async with opened(client.bootstrap, unverified=True) as lenient:
        assert await described(lenient, topic.name) == topic
        (batch,) = (await answer(lenient, at(topic))).batches
        for ask in (answer, inspected):
            assert (await ask(lenient, at(topic, 2, batch.leader_epoch))).fault.kind is SourceFaultKind.DIVERGED
            assert (await ask(lenient, at(topic)._replace(topic_id=bytes(16)))).fault.kind.name == "UNKNOWN_TOPIC"


async def test_an_outline_has_ids_and_partitions_and_a_time_has_offsets(client, source):
    topic = await described(source, client.new_topic(3, {"retention.ms": "-1"}))
    outline = (await source.outline({topic.name}.__contains__)).topics[topic.name]
    assert (outline.topic_id, outline.partitions) == (topic.topic_id, 3)
    producer = client.producer()
    for index, time_ms in [(0, 1_000), (0, 3_000), (0, 1_500), (1, 1_000)]:
        client.write(topic.name, [b"a"], producer, index, timestamp=time_ms)
    mixed, old, _ = partitions = [TopicPartition(topic.name, index) for index in range(3)]
    assert await eventually(lambda: source.offsets_at(partitions, 2_000)) == {mixed: 1}
    assert await source.offsets_at([mixed, old], 0) == {mixed: 0, old: 0}


async def test_a_topic_is_created_here_with_the_settings_of_the_source(client, source, penstock):
    own = {"cleanup.policy": "compact", "retention.ms": "5000", "max.message.bytes": "100", "segment.ms": "60000"}
    topic = await described(source, client.new_topic(3, own))
    assert (topic.partitions, topic.replication_factor) == (3, 1)
    assert topic.notes == [
        "max.message.bytes=100 is out of range here: 1024 holds.",
        "segment.ms=60000 has no effect here.",
    ]
    request = CreateTopicRequest(name=new_name("copy"), config=topic.config)
    request.config.mirror = str(MirrorSetting(MirrorOrigin("source", topic.name, b"")))
    async with grpc.aio.insecure_channel(penstock.bootstrap) as channel, opened(penstock.bootstrap) as target:
        await TopicServiceStub(channel).CreateTopic(request)
        copy = await described(target, request.name)
    assert (copy.config, copy.notes) == (topic.config, topic.notes)


async def test_only_internal_topics_are_left_out_and_those_of_services_are_marked(client, source):
    kinds = {"_own": False, "__debezium-heartbeat.shop": False, "_confluent-ksql-a": False, "_confluent-metrics": True}
    names = {client.new_topic(name=new_name(kind)): is_of_service for kind, is_of_service in kinds.items()}
    client.commit(new_name("group"), next(iter(names)), 0)
    for name in names:
        await described(source, name)
    topics = (await source.describe(lambda name: name.startswith("_"))).topics
    assert {name: topic.is_of_service for name, topic in topics.items()} == names


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
async def test_groups_have_their_members_and_offsets(client, source, protocol):
    name, group, idle = client.new_topic(2), new_name("group"), new_name("idle")
    client.write(name, [b"a", b"b"])
    client.commit(idle, name, 1, "naïve")
    members = [client.consumer(group, group_protocol=protocol) for _ in range(2)]
    try:
        client.commit(group, name, 2)
        for member in members:
            member.subscribe([name])

        def poll():
            for member in members:
                member.poll(0)
            return source.groups([group])

        await eventually(poll, lambda found: found[0].members == 2)
        expected = [
            SourceGroup(group, 2, {TopicPartition(name, 0): SourceOffset(2)}),
            SourceGroup(idle, 0, {TopicPartition(name, 0): SourceOffset(1, "naïve\0")}),  # as the client sends it
        ]
        assert await source.groups([idle, group, "no such group"]) == expected
        assert [one for one in await source.groups(None) if one.group_id in {group, idle}] == expected
    finally:
        for member in members:
            member.close()
    await eventually(lambda: source.groups([group]), lambda found: found[0].members == 0)
    assert await source.groups([]) == []


@pytest.mark.parametrize("partition", [0, 1], ids=["later commit", "first commit"])
async def test_a_group_is_not_settled_while_a_transaction_has_its_offsets(client, source, partition):
    name, group = client.new_topic(2), new_name("group")
    client.write(name, [b"a", b"b"], partition=partition)
    client.commit(group, name, 0)
    producer, consumer = client.producer(transactional_id=new_name("writer")), client.consumer(group)
    producer.begin_transaction()
    producer.send_offsets_to_transaction([Offset(name, partition, 2)], consumer.consumer_group_metadata(), PATIENCE_S)
    consumer.close()
    before = {TopicPartition(name, 0): SourceOffset(0)}
    assert await source.groups([group]) == [SourceGroup(group, 0, before, is_settled=False)]
    producer.commit_transaction(PATIENCE_S)
    (found,) = await eventually(lambda: source.groups([group]), lambda found: found[0].is_settled)
    assert found.offsets == before | {TopicPartition(name, partition): SourceOffset(2)}
    assert any(one.startswith("Transactional ids are not copied (") for one in await source.unmovable())


async def test_sizes(client, source):
    name = client.new_topic(2)
    client.write(name, [bytes(10_000)])
    sizes = await source.sizes([TopicPartition(name, 0), TopicPartition(name, 1), TopicPartition("missing", 0)])
    assert 10_000 < sizes.pop(TopicPartition(name, 0)) < 11_000
    assert sizes == {TopicPartition(name, 1): 0}


async def test_close_ends_calls_and_leaves_nothing(client):
    name = client.new_topic()
    tasks, threads = asyncio.all_tasks(), set(threading.enumerate())
    async with opened(client.bootstrap) as source:
        topic = await described(source, name)
        await inspected(source, at(topic))
        waiting = asyncio.create_task(source.fetch(source.leader_of(at(topic).partition), [at(topic)], MIB, 25_000))
        await source.inspect([at(topic)])
        assert source.leader_of(TopicPartition("missing", 0)) is None
    assert (await waiting)[0].fault.kind is SourceFaultKind.UNAVAILABLE
    with pytest.raises(SourceUnavailableError):
        await source.describe(lambda _: True)
    assert (asyncio.all_tasks(), set(threading.enumerate()) - threads) == (tasks, set())  # older threads may end
