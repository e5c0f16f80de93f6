"""An automatic commit does not overtake the records that the process has sent, so no end loses them."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial

import pytest

from penstock.client import Admin, Consumer, Producer, blocking, exits
from penstock.client.consumer.group import reader
from penstock.client.producer import lifecycle
from tests.client.reference_server import reference_cluster
from tests.names import new_name
from tests.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
async def admin(calm_cluster):
    async with Admin(calm_cluster.bootstrap) as admin:
        yield admin


@pytest.fixture
async def billing(calm_cluster, admin):
    """Makes a consumer of three orders. Its group has the name of their topic."""
    topic = new_name("orders")
    await admin.create_topic(topic, partitions=1)
    async with Producer(calm_cluster.bootstrap) as producer:
        producer.send_many_nowait(topic, [b"0", b"1", b"2"])
    return partial(Consumer, calm_cluster.bootstrap, group=topic, topics=[topic])


@pytest.fixture
async def invoices():
    """A cluster for the outputs, which answers only when its gate is opened."""
    async with reference_cluster() as cluster:
        cluster.create("invoices")
        cluster.hold_answers = True
        yield cluster


@pytest.fixture
def waits(monkeypatch):
    """Has an item for each commit that has begun to wait."""
    begun, wait = [], exits.wait_for_producers
    monkeypatch.setattr(exits, "wait_for_producers", lambda timeout_s: begun.append(1) or wait(timeout_s))
    return begun


async def committed(admin, billing):
    return sum(one.offset for one in (await admin.group_offsets(billing.keywords["group"])).values())


async def bill_the_first(consumer, producer, waits=None):
    await producer.send("invoices", (await anext(consumer)).value)
    await anext(consumer)
    if waits is not None:
        await until(lambda: waits)


async def test_an_order_is_committed_only_when_its_invoice_is_stored(admin, billing, invoices, waits):
    async with billing(auto_commit_interval_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        await bill_the_first(consumer, producer, waits)
        assert [await committed(admin, billing) for _ in range(10)] == [0] * 10
        invoices.answer_gate.set()
        await until(partial(committed, admin, billing), lambda offset: offset == 1)


async def test_the_commit_that_has_waited_does_not_undo_a_later_one(admin, billing, invoices, waits):
    async with billing(auto_commit_interval_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        await bill_the_first(consumer, producer, waits)
        await consumer.commit()
        invoices.answer_gate.set()
        await producer.flush()
        assert [await committed(admin, billing) for _ in range(10)] == [2] * 10


async def test_a_record_that_has_failed_holds_no_commit_up(admin, billing, invoices):
    async with billing(auto_commit_interval_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        await anext(consumer)
        await asyncio.wait([failed := await producer.send("unknown", b"")])
        assert failed.exception()
        await anext(consumer)
        await until(partial(committed, admin, billing), lambda offset: offset == 1)


@pytest.mark.parametrize("is_answered", [True, False])
@pytest.mark.parametrize("closed_first", ["producer", "consumer"])
async def test_after_an_exception_an_order_is_committed_if_its_invoice_is_stored(
    admin, billing, invoices, monkeypatch, closed_first, is_answered
):
    async def program():
        consumer, producer = billing(auto_commit_interval_ms=600_000), Producer(invoices.bootstrap())
        async with AsyncExitStack() as stack:
            for client in (consumer, producer) if closed_first == "producer" else (producer, consumer):
                await stack.enter_async_context(client)
            await bill_the_first(consumer, producer)
            raise KeyError("the second order")

    invoices.hold_answers = not is_answered
    monkeypatch.setattr(lifecycle, "SILENCE_S", 60 if is_answered else 0.05)
    monkeypatch.setattr(reader, "LAST_OUTPUTS_S", 60 if is_answered else 0.05)
    with pytest.raises(KeyError):
        await program()
    assert await committed(admin, billing) == is_answered


async def test_a_rebalance_commits_no_order_whose_invoice_is_pending(admin, billing, invoices, monkeypatch):
    monkeypatch.setattr(reader, "LAST_OUTPUTS_S", 0.05)
    await admin.create_topic(other := new_name("other"), partitions=1)
    async with billing(auto_commit_interval_ms=600_000) as consumer, Producer(invoices.bootstrap()) as producer:
        await bill_the_first(consumer, producer)
        consumer.pause(*consumer.assignment())
        await consumer.subscribe([other])
        async with asyncio.timeout(60):
            while [one.topic for one in consumer.assignment()] != [other]:
                await consumer.poll(timeout=0.05)
        assert await committed(admin, billing) == 0
        invoices.answer_gate.set()


async def test_a_blocking_consumer_in_a_coroutine_commits_although_that_loops_producer_cannot_run(
    admin, billing, calm_cluster, monkeypatch
):
    """Otherwise each run of such a job would get the same records."""
    monkeypatch.setattr(reader, "LAST_OUTPUTS_S", 0.05)
    async with Producer(calm_cluster.bootstrap) as producer:
        with blocking.Consumer(*billing.args, **billing.keywords, auto_commit_interval_ms=600_000) as consumer:
            orders = iter(consumer)
            producer.send_nowait(next(orders).topic, b"the invoice")
            next(orders)
    assert await committed(admin, billing) == 1
