# releases: 6604ffb
"""Defaults and exceptions of producers, consumers, groups and administration."""

import asyncio
import os

from cases import BOOTSTRAP, PATIENCE_S, deliver, eventually, has, new_topic, raises, run, take

from penstock.client import (
    Admin,
    BufferFullError,
    ClientClosedError,
    Consumer,
    ExpectedOffsetMismatchError,
    GroupNotEmptyError,
    HandlerError,
    InvalidRequestError,
    NewRecord,
    OffsetOutOfRangeError,
    PenstockError,
    Producer,
    RecordTooLargeError,
    Retry,
    TopicExistsError,
    TopicPartition,
    UnavailableError,
    UnknownGroupError,
    UnknownPartitionError,
    UnknownTopicError,
)


async def committed(group):
    async with Admin(BOOTSTRAP) as admin:
        return [one.offset for one in (await admin.group_offsets(group)).values()]


async def case_settings_of_clients(name):
    producer, consumer = Producer(BOOTSTRAP), Consumer(BOOTSTRAP, group=name, topics=[name])
    has(producer.config, acks="all", is_idempotent=True, compression="none", linger_ms=5, max_in_flight=5)
    has(producer.config, batch_bytes=256 << 10, buffer_bytes=64 << 20)
    has(producer.config, delivery_timeout_ms=120_000, request_timeout_ms=15_000)
    has(consumer.config, on_divergence="error", check_crc=True, prefetch_bytes=16 << 20)
    has(consumer.group_config, auto_commit=True, auto_commit_interval_ms=5000, session_timeout_ms=10_000)
    has(consumer.group_config, rebalance_timeout_ms=60_000, max_poll_interval_ms=300_000)
    has(Retry(), attempts=5, backoff_ms=100, max_backoff_ms=30_000)


async def case_settings_of_a_new_topic(name):
    async with Admin(BOOTSTRAP) as admin:
        topic = await admin.create_topic(name)
    assert [len(partition.replicas) for partition in topic.partitions] == [3]
    has(topic.config, min_insync_replicas=2, unclean_leader_election=False, cleanup_policy="delete")
    has(topic.config, retention_ms=None, retention_bytes=0, delete_retention_ms=86_400_000)
    has(topic.config, timestamp_type="create", max_batch_bytes=8 << 20)


async def case_a_key_keeps_its_partition(name):
    async with Admin(BOOTSTRAP) as admin, Producer(BOOTSTRAP) as producer:
        await admin.create_topic(name, 3)
        keys = [b"ada", b"bob", b"eve", b"customer-17", b"", b"42"]
        partitions = [(await deliver(producer, name, b"", key=key)).partition for key in keys]
    assert partitions == [2, 0, 2, 1, 0, 1], partitions


async def case_errors_of_administration(name):
    await new_topic(name)
    async with Admin(BOOTSTRAP) as admin:
        with raises(TopicExistsError, PenstockError) as caught:
            await admin.create_topic(name)
        assert caught[0].reason.name == "TOPIC_EXISTS"
        with raises(UnknownTopicError, PenstockError):
            await admin.describe_topic(f"{name}-none")
        with raises(UnknownTopicError):
            await admin.delete_topic(f"{name}-none")
        with raises(InvalidRequestError, PenstockError):
            await admin.create_topic("no name")
        with raises(InvalidRequestError):
            await admin.create_topic(f"{name}-wide", 1, 4)
        with raises(InvalidRequestError):
            await admin.alter_topic(name, {"colour": "red"})
        with raises(UnknownGroupError, PenstockError):
            await admin.delete_group(name)


async def case_a_cluster_that_is_not_there(name):
    async with Admin(os.environ["NOWHERE"], timeout_ms=500) as admin:
        with raises(UnavailableError, TimeoutError, PenstockError):
            await admin.list_topics()


async def case_errors_of_a_producer(name):
    await new_topic(name, b"first")
    await new_topic(f"{name}-keyed", config={"cleanup_policy": "compact"})
    with raises(InvalidRequestError):
        Producer(BOOTSTRAP, acks="some")
    async with Producer(BOOTSTRAP) as producer:
        with raises(UnknownTopicError):
            await deliver(producer, f"{name}-none", b"creates no topic")
        with raises(UnknownPartitionError, PenstockError):
            await deliver(producer, name, b"", partition=1)
        with raises(RecordTooLargeError, PenstockError):
            await deliver(producer, name, bytes(9 << 20))
        with raises(InvalidRequestError):
            await deliver(producer, f"{name}-keyed", b"has no key")
        with raises(ExpectedOffsetMismatchError, PenstockError):
            await producer.append(name, 0, [NewRecord(b"late")], expected_offset=0)
    with raises(ClientClosedError, PenstockError):
        await producer.send(name, b"")


async def case_a_full_buffer_refuses_and_the_end_flushes(name):
    await new_topic(name)
    accepted = 0
    async with Producer(BOOTSTRAP, batch_bytes=1 << 14, buffer_bytes=1 << 17) as producer:
        with raises(BufferFullError, PenstockError):
            for _ in range(1000):
                producer.send_nowait(name, bytes(1000))
                accepted += 1
    async with Admin(BOOTSTRAP) as admin:
        has((await admin.list_offsets(name))[0], offset=accepted)


async def case_errors_of_a_consumer(name):
    await new_topic(name, b"a", b"b")
    async with Admin(BOOTSTRAP) as admin:
        await admin.trim_topic(name, 1)
    for offset in (0, 100):
        async with Consumer(BOOTSTRAP) as consumer:
            with raises(OffsetOutOfRangeError, PenstockError):
                await consumer.assign({TopicPartition(name, 0): offset})
                await take(consumer, 1)
    async with Consumer(BOOTSTRAP, group=name, topics=[f"{name}-none"]) as consumer:
        with raises(UnknownTopicError):
            await take(consumer, 1)


async def case_assign_begins_at_the_end(name):
    await new_topic(name, b"old")
    async with Consumer(BOOTSTRAP) as consumer:
        await consumer.assign([TopicPartition(name, 0)])
        with raises(InvalidRequestError):
            await consumer.poll()
        await consumer.assign([TopicPartition(name, 0)], start="latest")
        assert consumer.position(TopicPartition(name, 0)) == 1


async def case_a_group_begins_at_the_start_and_commits_what_is_processed(name):
    await new_topic(name, b"a", b"b", b"c")
    async with Admin(BOOTSTRAP) as admin, Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
        assert [record.value for record in await take(consumer, 2)] == [b"a", b"b"]
        await take(consumer, 1)
        with raises(GroupNotEmptyError, PenstockError):
            await admin.delete_group(name)
    assert await committed(name) == [2]  # The end does not commit the last poll.


async def case_a_failure_ends_process_in_a_group(name):
    await new_topic(name, b"good", b"bad")

    async def handler(record):
        if record.value == b"bad":
            raise OSError("the database is down")

    async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
        with raises(HandlerError) as caught:
            await consumer.process(handler)
    assert isinstance(caught[0].__cause__, OSError)
    assert not isinstance(caught[0], PenstockError)
    await eventually(lambda: committed(name), [1])


async def case_retry_in_a_group_makes_five_quick_attempts(name):
    await new_topic(name, b"bad")
    calls = []

    async def handler(record):
        calls.append(record)
        raise OSError("the database is down")

    async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
        with raises(HandlerError):
            await asyncio.wait_for(consumer.process(handler, on_failure=Retry()), PATIENCE_S)
    assert len(calls) == 5


run(globals())
