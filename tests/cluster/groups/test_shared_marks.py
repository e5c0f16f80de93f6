"""Services that keep their marks in one file, on a real node: a mark counts for the group that made it."""

import asyncio
import pickle
from dataclasses import dataclass

import pytest

from penstock.client import Admin, Consumer, Deduplicator, Producer, Record, blocking
from tests.names import new_name
from tests.waiting import until

pytestmark = pytest.mark.long

COUNT = 6
ALL = list(range(COUNT))


@dataclass
class Order:
    number: int


@pytest.fixture
async def settings(node):
    """The arguments of a consumer of a new topic of orders."""
    topic = new_name("orders")
    async with Admin(node.bootstrap) as admin:
        await admin.create_topic(topic, partitions=1)
    async with Producer(node.bootstrap, value_schema=Order) as producer:
        for number in ALL:
            await producer.send(topic, Order(number))
    return {"bootstrap": node.bootstrap, "topics": [topic]}


async def in_process(settings, handle):
    async with Consumer(**settings, value_schema=Order) as consumer:
        running = asyncio.create_task(consumer.process(handle))
        await until(lambda: running.done() or consumer.statistics().processed == COUNT)
        consumer.stop()
        await running


async def in_a_loop(settings, handle):
    async with Consumer(**settings, value_schema=Order) as consumer:
        for _ in ALL:
            handle(await anext(consumer))


async def from_batches(settings, handle):
    async with Consumer(**settings) as consumer:
        records = await consumer.poll(1)
        while len(records) < COUNT:
            records += [record for batch in await consumer.poll_batches() for record in batch.to_records()]
    for record in records:
        handle(record)


async def blocking_and_pickled(settings, handle):
    def read():
        with blocking.Consumer(**settings) as consumer:
            return [record for _, record in zip(ALL, consumer, strict=False)]

    for record in pickle.loads(pickle.dumps(await asyncio.to_thread(read))):
        handle(record)


WAYS = in_process, in_a_loop, from_batches, blocking_and_pickled


async def test_each_group_handles_each_record_once_however_it_reads(settings, tmp_path):
    async def handled(way, group, scope=""):
        def handle(record: Record):
            offsets.append(record.offset)

        offsets = []
        with Deduplicator(tmp_path / "shop.db", scope=scope) as marks:
            await way(settings | {"group": group}, marks.wrap(handle))
        if group:
            async with Admin(settings["bootstrap"]) as admin:
                await admin.delete_group(group)
        return offsets

    groups = {way: new_name("service") for way in WAYS}
    assert await handled(in_a_loop, None) == ALL
    for way, group in groups.items():
        assert await handled(way, group) == ALL, way
    for way in WAYS:
        assert await handled(way, groups[in_process]) == [], way
    assert await handled(in_process, None) == []
    assert [await handled(way, groups[way], "mail") for way in WAYS[:2]] == [ALL, []]
