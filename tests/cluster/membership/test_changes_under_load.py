"""One change after the other under writes and reads, and the controller fails in each.

Nothing is lost. Clients may wait for a new leader, but they must not get an error. The other changes are in the chaos
suite's scenario `changes`.
"""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from penstock.client import Admin, Consumer, Producer, TopicPartition
from penstock.client.local.cluster import DevCluster
from tests.cluster.conftest import CALM
from tests.cluster.reading import controller_of, healthy, read_all
from tests.cluster.writing import Writer, check
from tests.waiting import poll_until

pytestmark = pytest.mark.nightly

TOPIC = "load"
Change = Callable[[Admin], Awaitable[object]]


async def turn_back(admin: Admin) -> None:
    """Begin a move and change one's mind."""
    await admin.reassign_partitions({TopicPartition(TOPIC, 2): (4, 1, 2)})
    partition = (await admin.describe_topic(TOPIC)).partitions[2]
    if partition.target:  # else it is complete already
        await admin.reassign_partitions({TopicPartition(TOPIC, 2): None})


async def add_partitions(admin: Admin) -> None:
    """Three more partitions."""
    await admin.add_partitions(TOPIC, 6)


CHANGES: tuple[Change, ...] = (turn_back, add_partitions)


async def read(consumer: Consumer, seen: dict[TopicPartition, int]) -> None:
    """Read on for ever. Offsets must not have gaps."""
    while True:
        for record in await consumer.poll(1_000, timeout=1.0):
            partition = TopicPartition(record.topic, record.partition)
            assert record.offset == seen.get(partition, 0)
            seen[partition] = record.offset + 1


async def test_no_client_notices_a_change_in_which_the_controller_fails(
    start_cluster: Callable[..., DevCluster],
) -> None:
    cluster = start_cluster(4, **CALM | {"preferred_leader_delay_ms": 500})
    bootstrap = cluster.bootstrap
    seen: dict[TopicPartition, int] = {}
    async with Admin(bootstrap) as admin, Producer(bootstrap, linger_ms=5) as producer:
        await admin.create_topic(TOPIC, assignments=[[1, 2, 3], [2, 3, 1], [3, 1, 2]])
        async with Consumer(bootstrap, topics=[TOPIC], start="earliest") as consumer:
            reading, writer = asyncio.create_task(read(consumer, seen)), Writer(producer, TOPIC)
            for change in CHANGES:
                await writer.more(200)
                await change(admin)
                controller = await controller_of(admin)
                cluster.kill(controller)
                await writer.more(200)
                cluster.start([controller])
                await settled(admin)
                await healthy(cluster)
            await writer.stop()
            found = await read_all(bootstrap, TOPIC)

            async def has_read_all() -> bool:
                assert not reading.done(), reading.exception()
                return seen == {partition: len(rows) for partition, rows in found.items()}

            await poll_until(has_read_all)
            reading.cancel()
    assert writer.unknown == set()
    check(writer, found)


async def settled(admin: Admin) -> None:
    """Wait until no partition is moving."""

    async def is_settled() -> bool:
        return not await admin.list_reassignments()

    await poll_until(is_settled)
