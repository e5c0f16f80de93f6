"""A backup goes on when its connection has ended while it was busy with a batch."""

import pytest

from penstock.backup.calls.log_reader import BackupLogReader, LogChangedError
from penstock.backup.plans.backup_plan import ResumePosition
from penstock.client import Producer, TopicPartition
from penstock.client.consumer.stored_stream import StoredBatchStream
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.session import ClientSession
from tests.waiting import until


async def test_a_stream_that_has_ended_between_two_batches_is_opened_again(cluster):
    topic = cluster.create("t")
    session = ClientSession(cluster.bootstrap(), None, ClientDependencies())
    async with Producer(cluster.bootstrap()) as producer:
        await producer.send_and_wait("t", b"first")
        batches = BackupLogReader(session, TopicPartition("t", 0), topic.topic_id, 30_000).read(ResumePosition(0), 2)
        assert (await anext(batches)).base_offset == 0
        leader = cluster.brokers[cluster.log("t").leader]
        await leader.stop()
        await until(lambda: not session.connections.get(leader.address).is_connected)
        await leader.start()
        await producer.send_and_wait("t", b"second")
    assert [batch.base_offset async for batch in batches] == [1]
    await session.close()


async def test_a_leader_that_has_not_answered_yet_has_no_shorter_log(cluster, monkeypatch):
    topic = cluster.create("t")
    session, wait = ClientSession(cluster.bootstrap(), None, ClientDependencies()), StoredBatchStream.wait
    async with Producer(cluster.bootstrap()) as producer:
        await producer.send_and_wait("t", b"first")
    monkeypatch.setattr(StoredBatchStream, "wait", lambda stream, _: wait(stream, 0))
    reader = BackupLogReader(session, TopicPartition("t", 0), topic.topic_id, 30_000)
    assert [batch.base_offset async for batch in reader.read(ResumePosition(0), 1)] == [0]
    with pytest.raises(LogChangedError):
        [batch async for batch in reader.read(ResumePosition(0), 2)]
    await session.close()
