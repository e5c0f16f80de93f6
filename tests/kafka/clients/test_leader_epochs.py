"""Consumers whose position is of a leader epoch before all that the log has (rule 3)."""

import asyncio

import confluent_kafka
import pytest

from penstock.client import Admin, Consumer, LogDivergedError, TopicPartition, blocking
from tests.kafka.access.raw_client import RawClient
from tests.kafka.clients.python_clients import TIMEOUT_S, Sent, penstock_writes

pytestmark = pytest.mark.long

UNCLEAN = {"unclean_leader_election": True, "min_insync_replicas": 1}


def write(bootstrap, topic, value, count):
    penstock_writes(bootstrap, topic, [Sent(None, value, (), 1_700_000_000_000)] * count)


def epoch_end(port, topic, epoch):
    with RawClient(port) as client:
        (found,) = client.call("OffsetForLeaderEpoch", replica_id=-1, topics=[(topic, [(0, -1, epoch)])]).topics
    (partition,) = found.partitions
    assert partition.error_code == 0
    return partition.leader_epoch, partition.end_offset


@pytest.mark.own_cluster
def test_rule_3_who_waited_at_an_empty_log_gets_the_first_records_of_the_next_leader(kafka):
    """Told that no such epoch exists, librdkafka would go on at the end."""
    bootstrap, port = kafka.plan.nodes[0].bootstrap, kafka.plan.nodes[1].kafka_port
    with blocking.Admin(bootstrap) as admin:
        epoch = admin.create_topic("idle", assignments=[[2]]).partitions[0].leader_epoch
    kafka.kill(2)
    kafka.start([2])
    write(bootstrap, "idle", b"first", 3)
    settings = {"group.id": "idle", "auto.offset.reset": "latest", "enable.partition.eof": True, "log_level": 2}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, **settings})
    try:
        consumer.commit(offsets=[confluent_kafka.TopicPartition("idle", 0, 0, "", epoch)], asynchronous=False)
        consumer.assign([confluent_kafka.TopicPartition("idle", 0)])
        message = consumer.poll(TIMEOUT_S)
        assert (message.offset(), message.value()) == (0, b"first")
    finally:
        consumer.close()
    assert [epoch_end(port, "idle", asked) for asked in (epoch, -1)] == [(epoch, 0), (-1, -1)]
    with blocking.Admin(bootstrap) as admin:
        admin.trim_topic("idle", 2)
    assert epoch_end(port, "idle", epoch) == (epoch, 2)  # clients go on there, and below the start at the end


@pytest.mark.own_cluster
async def test_rule_3_the_election_of_an_empty_replica_is_a_divergence(kafka):
    bootstrap, partition = kafka.plan.nodes[0].bootstrap, TopicPartition("emptied", 0)
    async with (
        asyncio.timeout(2 * TIMEOUT_S),
        Admin(bootstrap) as admin,
        Consumer(bootstrap) as strict,
        Consumer(bootstrap, on_divergence="continue") as lenient,
    ):
        await admin.create_topic("emptied", assignments=[[2, 3]], config=UNCLEAN)
        await asyncio.to_thread(kafka.kill, 3)
        await asyncio.to_thread(write, bootstrap, "emptied", b"old", 2)
        for consumer in (strict, lenient):
            await consumer.assign({partition: 0})
            assert [(await anext(consumer)).value for _ in range(2)] == [b"old"] * 2
        await asyncio.to_thread(kafka.kill, 2)
        await asyncio.to_thread(kafka.start, [3])
        await asyncio.to_thread(write, bootstrap, "emptied", b"new", 5)
        with pytest.raises(LogDivergedError):
            await anext(strict)
        record = await anext(lenient)
        assert (record.offset, record.value) == (0, b"new")
    await asyncio.to_thread(kafka.start, [2])
