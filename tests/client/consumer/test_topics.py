"""`topics=` without a group: all partitions, and those that are added later."""

import asyncio

import pytest

from penstock.client import Consumer, InvalidRequestError, TopicPartition, UnknownTopicError, blocking
from penstock.client.consumer.options import Start
from tests.client.conftest import ServedCluster
from tests.client.consumer.test_consumer import P0, P1, fill, read
from tests.client.reference_server import Cluster
from tests.refusing import REFUSING
from tests.waiting import until


async def test_all_partitions_are_read_from_the_beginning(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    fill(cluster, 0)
    fill(cluster, 1)
    seen = []
    async with Consumer(cluster.bootstrap(), topics=["orders"]) as consumer:
        async for record in consumer:
            seen.append((record.partition, record.offset))
            if len(seen) == 100:
                break
        assert consumer.group_member is None
        with pytest.raises(InvalidRequestError, match="no group"):
            await consumer.commit()
    assert sorted(seen) == [(partition, offset) for partition in range(2) for offset in range(50)]


def test_in_the_blocking_consumer_too(served: ServedCluster) -> None:
    served.cluster.create("orders")
    served.loop.call_soon_threadsafe(fill, served.cluster)
    with blocking.Consumer(served.cluster.bootstrap(), topics="orders") as consumer:
        assert next(iter(consumer)).offset == 0


@pytest.mark.parametrize(("start", "first"), [(None, 0), ("earliest", 0), ("latest", 50)])
async def test_partitions_that_are_added_later_are_read_from_their_beginning(
    cluster: Cluster, start: Start | None, first: int
) -> None:
    cluster.create("orders")
    fill(cluster)
    async with Consumer(cluster.bootstrap(), topics="orders", start=start) as consumer:
        assert consumer.assignment() == (P0,)
        assert consumer.position(P0) == first
        cluster.grow("orders", 3)
        fill(cluster, 1)
        cluster.log("orders", 2).log_start_offset = 0
        cluster.touch()
        await until(lambda: len(consumer.assignment()) == 3)
        records = [one for one in await read(consumer, 100 - first) if one.partition == 1]
        assert [record.offset for record in records] == list(range(50))


async def test_an_added_partition_is_read_once_it_has_a_leader(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Consumer(cluster.bootstrap(), topics="orders") as consumer:
        cluster.grow("orders", 2)
        cluster.lead("orders", 1, 2, tell=False)
        await cluster.brokers[2].stop()
        cluster.touch()
        fill(cluster, 1)
        polling = asyncio.create_task(read(consumer, 1))
        await until(lambda: consumer._runtime.session.metadata.catalog.topics["orders"].partitions[1:] != ())
        assert consumer.assignment() == (P0,)
        cluster.lead("orders", 1, 3)
        assert (await polling)[0].partition == 1


async def test_assigning_ends_it(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Consumer(cluster.bootstrap(), topics="orders") as consumer:
        await consumer.assign([P0], "earliest")
        cluster.grow("orders", 2)
        cluster.touch()
        known = consumer._runtime.session.metadata.catalog.topics
        await until(lambda: len(known["orders"].partitions) == 2)
        await consumer.end_offsets([P1])
        assert consumer.assignment() == (P0,)


async def test_an_unknown_topic_is_told_by_open_which_leaves_nothing_behind(cluster: Cluster) -> None:
    before = asyncio.all_tasks()
    consumer = Consumer(cluster.bootstrap(), topics=["orders"])
    with pytest.raises(UnknownTopicError, match="orders"):
        await consumer.open()
    assert {task for task in asyncio.all_tasks() - before if "penstock/client" in str(task.get_coro())} == set()
    assert consumer.assignment() == ()
    cluster.create("orders")
    async with consumer:
        assert consumer.assignment() == (P0,)


async def test_a_topic_that_is_deleted_is_an_error(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Consumer(cluster.bootstrap(), topics="orders") as consumer:
        cluster.drop("orders")
        with pytest.raises(UnknownTopicError):
            await consumer.poll(timeout=60)


async def test_several_topics_and_a_name_given_twice(cluster: Cluster) -> None:
    cluster.create("orders")
    cluster.create("bills")
    async with Consumer(cluster.bootstrap(), topics=["orders", "bills", "orders"]) as consumer:
        assert consumer.assignment() == (P0, TopicPartition("bills", 0))


def test_what_needs_a_group_is_refused_by_name() -> None:
    with pytest.raises(InvalidRequestError, match="pattern needs a group"):
        Consumer(REFUSING, pattern="orders.*")
    with pytest.raises(InvalidRequestError, match="auto_commit, instance_id can be set in a group only"):
        Consumer(REFUSING, topics="orders", instance_id="one", auto_commit=False)
