"""A regular commit does not overtake the records that the process has sent, so a kill loses none of them."""

from functools import partial

import pytest

from penstock.client import Admin, Consumer, Producer, TopicPartition, exits
from tests.names import new_name
from tests.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
async def billing(calm_cluster):
    """A consumer of three orders, and a producer that sends only when it is flushed."""
    topic, bootstrap = new_name("orders"), calm_cluster.bootstrap
    async with Admin(bootstrap) as admin, Producer(bootstrap, linger_ms=60_000) as producer:
        await admin.create_topic(topic, partitions=1)
        producer.send_many_nowait(topic, [b"0", b"1", b"2"])
        await producer.flush()
        async with Consumer(bootstrap, group=topic, topics=[topic], auto_commit_interval_ms=1) as consumer:
            order = await anext(consumer)
            await producer.send(topic, b"the invoice")
            yield consumer, producer, TopicPartition(order.topic, 0)


@pytest.fixture
def waits(monkeypatch):
    """Has an item for each commit that has begun to wait. It waits however long that takes."""
    begun, wait = [], exits.wait_for_producers
    monkeypatch.setattr(exits, "wait_for_producers", lambda _: begun.append(1) or wait(600))
    return begun


async def committed(consumer, orders):
    found = (await consumer.committed([orders]))[orders]
    return 0 if found is None else found.offset


async def move_on(consumer, waits):
    waits.clear()
    await anext(consumer)
    await until(lambda: waits)


async def test_an_order_is_committed_only_when_its_invoice_is_stored(billing, waits):
    consumer, producer, orders = billing
    await move_on(consumer, waits)
    assert [await committed(consumer, orders) for _ in range(10)] == [0] * 10
    await producer.flush()
    await until(partial(committed, consumer, orders), lambda offset: offset == 1)


async def test_the_commit_that_has_waited_does_not_undo_a_later_one(billing, waits):
    consumer, producer, orders = billing
    await move_on(consumer, waits)
    await consumer.commit()
    await producer.flush()
    assert [await committed(consumer, orders) for _ in range(10)] == [2] * 10


async def test_a_producer_that_is_stuck_only_delays_the_commits(billing):
    consumer, _, orders = billing
    await anext(consumer)
    await until(partial(committed, consumer, orders), lambda offset: offset == 1)
