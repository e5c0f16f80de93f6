"""Which run of process() a stop() ends that comes while none is under way."""

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from penstock.client import Consumer, HandlerError, Producer, blocking
from penstock.client.consumer.processing.stops import WAKING_TURNS

pytestmark = pytest.mark.long


@pytest.fixture
async def consumer(cluster):
    cluster.create("orders")
    async with Producer(cluster.bootstrap()) as producer:
        for _ in range(3):
            await producer.send("orders", b"")
    async with Consumer(cluster.bootstrap(), topics=["orders"], start="earliest") as opened:
        yield opened


@pytest.fixture
def blocking_consumer(served):
    served.cluster.create("orders")
    with blocking.Producer(served.cluster.bootstrap()) as producer:
        for _ in range(3):
            producer.send("orders", b"")
    with blocking.Consumer(served.cluster.bootstrap(), topics=["orders"], start="earliest") as opened:
        yield opened


def one_record(consumer):
    async def handle(_):
        consumer.stop()

    return consumer.process(handle)


def by_signal(consumer):
    former = signal.signal(signal.SIGUSR1, lambda *_: consumer.stop())
    try:
        signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, former)


def by_thread(consumer):
    thread = threading.Thread(target=consumer.stop)
    thread.start()
    thread.join()


@pytest.mark.parametrize("start", [lambda run: run, asyncio.create_task], ids=["awaited", "in a task"])
async def test_process_works_again_after_a_stop_in_a_finally(consumer, start):
    with pytest.raises(HandlerError):
        await start(consumer.process(lambda _: 1 / 0))
    for _ in range(2):
        consumer.stop()
        assert (await start(one_record(consumer))).processed == 1


def test_so_does_the_blocking_one(blocking_consumer):
    with pytest.raises(HandlerError):
        blocking_consumer.process(lambda _: 1 / 0)
    for _ in range(2):
        blocking_consumer.stop()
        assert one_record(blocking_consumer).processed == 1


def test_so_it_does_in_each_thread_of_a_pool(blocking_consumer):
    def batch():
        try:
            return one_record(blocking_consumer).processed
        finally:
            blocking_consumer.stop()

    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
        other.submit(int).result()
        assert [pool.submit(batch).result() for pool in (one, other, one)] == [1, 1, 1]


@pytest.mark.parametrize("start", [lambda run: run, asyncio.create_task], ids=["awaited", "in a task"])
@pytest.mark.parametrize("who", ["signal", "thread", "callback", "task", "older task"])
async def test_a_stop_from_elsewhere_between_two_runs_ends_the_second(consumer, who, start):
    async def watch():
        await signalled.wait()
        consumer.stop()

    signalled = asyncio.Event()
    older = asyncio.create_task(watch()) if who == "older task" else None
    await start(one_record(consumer))
    signalled.set()
    if who == "callback":
        asyncio.get_running_loop().call_soon(consumer.stop)
        await asyncio.sleep(0)
    elif who.endswith("task"):
        await (older or asyncio.create_task(watch()))
    else:
        (by_signal if who == "signal" else by_thread)(consumer)
    assert [(await start(one_record(consumer))).processed for _ in range(2)] == [0, 1]


@pytest.mark.parametrize("stop", [by_signal, by_thread])
def test_so_it_does_for_the_blocking_consumer(blocking_consumer, stop):
    one_record(blocking_consumer)
    stop(blocking_consumer)
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(one_record, blocking_consumer).result().processed == 0
    assert one_record(blocking_consumer).processed == 1


async def test_a_task_that_stops_in_a_pause_and_waits_for_the_worker_is_not_taken_for_a_parent(consumer):
    paused, stopped = asyncio.Event(), asyncio.Event()

    async def work():
        await asyncio.create_task(one_record(consumer))
        for _ in range(2 * WAKING_TURNS):
            await asyncio.sleep(0)
        paused.set()
        await stopped.wait()
        return await asyncio.create_task(one_record(consumer))

    worker = asyncio.create_task(work())
    await paused.wait()
    consumer.stop()
    stopped.set()
    assert (await worker).processed == 0


async def test_a_stop_ends_a_second_run_whose_task_has_not_begun(consumer):
    await one_record(consumer)
    running = asyncio.create_task(one_record(consumer))
    consumer.stop()
    assert (await running).processed == 0
