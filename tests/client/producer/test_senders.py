"""A failure belongs to whoever has sent the record: whose `flush` raises it, if tasks and threads share a producer."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

from penstock.client import Producer, UnknownPartitionError, UnknownTopicError, blocking
from penstock.client.producer import losses


async def in_task(work):
    return await asyncio.create_task(work)


def in_thread(work):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(work).result()


async def test_a_request_does_not_get_the_failure_of_another_task_but_close_does(cluster):
    async def click():
        await producer.send("nope", b"")

    async def order():
        await producer.send("orders", b"")
        await producer.flush()
        await producer.flush()

    cluster.create("orders")
    await (producer := Producer(cluster.bootstrap())).open()
    await in_task(click())
    await in_task(order())
    with pytest.raises(UnknownTopicError):
        await producer.close()


def test_nor_of_another_thread(served):
    def order():
        producer.send("orders", b"")
        producer.flush()

    served.cluster.create("orders")
    (producer := blocking.Producer(served.cluster.bootstrap())).open()
    in_thread(lambda: producer.send_nowait("nope", b"a click"))
    in_thread(order)
    with pytest.raises(UnknownTopicError):
        producer.close()


def test_nor_of_an_earlier_request_of_its_thread_if_it_checks_its_own_future(served):
    served.cluster.create("orders")
    (producer := blocking.Producer(served.cluster.bootstrap())).open()
    producer.send("nope", b"a click")
    in_thread(lambda: producer.send("nope", b"fails no sooner").exception())
    future = producer.send("orders", b"")
    producer.flush()
    assert future.result().offset == 0
    with pytest.raises(UnknownTopicError):
        producer.close()


@pytest.mark.parametrize("keeps_last_future", [False, True])
def test_the_flush_of_a_script_raises_a_failure_that_is_long_past(served, monkeypatch, keeps_last_future):
    monkeypatch.setattr(losses, "WARN_AFTER_S", 0)
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        if keeps_last_future:  # it writes to both topics by turns
            producer.send("orders", b"")
        producer.send("nope", b"")
        in_thread(lambda: producer.send("nope", b"fails no sooner").exception())
        future = producer.send("orders", b"")
        if not keeps_last_future:
            del future
        with pytest.raises(UnknownTopicError):
            producer.flush()


async def test_a_task_gets_the_failures_of_the_tasks_that_it_has_started(cluster):
    async def job():
        await asyncio.gather(row())
        await producer.send("orders", b"")
        await producer.flush()

    async def row():
        await producer.send("nope", b"")

    cluster.create("orders")
    async with Producer(cluster.bootstrap()) as producer:
        with pytest.raises(UnknownTopicError):
            await in_task(job())


@pytest.mark.parametrize("topic", ["orders", "nope"])
@pytest.mark.parametrize("flushes_in", ["a thread", "a task"])
async def test_a_flush_that_a_request_hands_on_raises_that_requests_failures_alone(served, flushes_in, topic):
    async def click():
        producer.send_nowait("orders", b"", partition=9)

    async def request():
        producer.send_nowait(topic, b"")
        await (asyncio.to_thread(producer.flush) if flushes_in == "a thread" else asyncio.shield(producer.flush()))

    served.cluster.create("orders")
    producer = (blocking.Producer if flushes_in == "a thread" else Producer)(served.cluster.bootstrap())
    await (producer.open() or asyncio.sleep(0))
    await in_task(click())
    with pytest.raises(UnknownTopicError) if topic == "nope" else nullcontext():
        await in_task(request())
    with pytest.raises(UnknownPartitionError):
        await (producer.close() or asyncio.sleep(0))


@pytest.mark.parametrize("is_opener", [True, False])
def test_who_has_opened_the_producer_or_sent_nothing_flushes_for_a_pool(served, is_opener):
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        producer.send("orders", b"the header")
        in_thread(lambda: producer.send_nowait("nope", b"a row"))
        with pytest.raises(UnknownTopicError):
            producer.flush() if is_opener else in_thread(producer.flush)


async def test_a_flush_for_others_does_not_take_the_failure_from_its_sender(cluster):
    async def request():
        await producer.send("nope", b"")
        sent.set()
        await flushed.wait()
        await producer.flush()

    sent, flushed = asyncio.Event(), asyncio.Event()
    async with Producer(cluster.bootstrap()) as producer:
        running = asyncio.create_task(request())
        await sent.wait()
        with pytest.raises(UnknownTopicError):
            await producer.flush()
        await producer.flush()
        flushed.set()
        with pytest.raises(UnknownTopicError):
            await running


async def test_the_failures_of_many_senders_take_little_memory_and_all_reach_close(cluster, monkeypatch):
    async def click():
        producer.send_nowait("nope", b"")

    monkeypatch.setattr(losses, "MAX_LOSSES", 2)
    await (producer := Producer(cluster.bootstrap())).open()
    await asyncio.gather(*(click() for _ in range(10)))
    await producer._dispatcher.flush()
    kept = producer._dispatcher.ledger.deliveries.losses
    for _ in range(2):
        kept.warn()
    assert len(kept._losses) == 3
    with pytest.raises(UnknownTopicError, match="10 records failed"):
        await producer.close()
