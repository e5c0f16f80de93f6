"""A job is done only when what was sent for it is stored. One job's stuck or failed output costs no other job."""

import asyncio
import queue
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from penstock.client import HandlerError, Producer, Retry, Skip, Stop, UnknownTopicError, blocking
from penstock.client.consumer.queue import reader
from tests import relays
from tests.relays import ORDERS, soon
from tests.waiting import until

pytestmark = pytest.mark.long
admin, invoices, orders = relays.admin, relays.invoices, relays.orders


@pytest.fixture
def calm_cluster(node):
    return node


@pytest.fixture
def billing(orders):
    return orders.reader("queue")


async def has_done(billing, count):
    await until(billing.counts, lambda counts: counts is not None and counts.done == count)


async def take_all(consumer):
    jobs = []
    while len(jobs) < ORDERS:
        jobs += await consumer.poll_jobs(ORDERS)
    return jobs


async def by_loop(consumer, send):
    async for job in consumer.jobs():
        await send(job)
        consumer.done(job)


async def by_tasks(consumer, send):
    async def work(job):
        await asyncio.gather(send(job))  # a further task
        consumer.done(job)

    return [asyncio.create_task(work(job)) async for job in consumer.jobs()]


async def by_process(consumer, send):
    await consumer.process(send)


async def by_process_and_hand(consumer, send):
    async def work(job):
        await send(job)
        consumer.done(job)

    await consumer.process(work)


@pytest.mark.parametrize("way", [by_loop, by_tasks, by_process, by_process_and_hand])
async def test_only_the_job_whose_invoice_is_pending_waits(billing, invoices, way):
    async def send(job):
        deliveries.append(job.deliveries)
        if job.offset == 1:
            await producer.send("invoices", job.value)

    deliveries = []
    async with billing() as consumer, Producer(invoices.bootstrap(), linger_ms=60_000) as producer:
        working = asyncio.create_task(way(consumer, send))
        await has_done(billing, ORDERS - 1)
        assert (await billing.counts()).leased == 1
        invoices.answer_gate.set()
        await has_done(billing, ORDERS)
        working.cancel()
        await asyncio.wait([working])
    assert deliveries == [1] * ORDERS


async def test_a_job_keeps_its_lease_while_it_waits_and_commit_waits_with_it(billing, invoices):
    async with billing(lease_ms=4000, auto_extend_ms=1) as consumer, Producer(invoices.bootstrap()) as producer:
        [job] = await until(lambda: consumer.poll_jobs(1))
        await producer.send("invoices", job.value)
        consumer.done(job)
        consumer.again(job)  # only the first settlement counts
        committing, until_ms = asyncio.create_task(consumer.commit()), job.lease.until_ms
        await until(lambda: job.lease.until_ms > until_ms)
        assert not committing.done()
        invoices.answer_gate.set()
        await committing
    assert (await billing.counts()).done == 1


@pytest.mark.parametrize("way", [by_loop, by_tasks])
async def test_a_failed_invoice_puts_its_job_back_and_is_raised(billing, invoices, way):
    async def send(job):
        await producer.send("missing" if job.offset == ORDERS - 1 else "invoices", job.value)

    invoices.hold_answers = False
    async with Producer(invoices.bootstrap()) as producer, billing() as consumer:
        with pytest.raises(UnknownTopicError, match=f"offset {ORDERS - 1} is not done"):
            await soon(way(consumer, send))
    counts = await billing.counts()
    assert (counts.done, counts.delayed) == (ORDERS - 1, 1)


@pytest.mark.parametrize("ends_by", ["commit", "close"])
async def test_no_job_of_a_batch_is_done_if_the_failed_invoice_may_be_its_own(billing, invoices, ends_by):
    invoices.hold_answers = False
    async with Producer(invoices.bootstrap()) as producer:
        with pytest.raises(UnknownTopicError, match="is not done"):  # noqa: PT012 - at the one or the other step
            async with billing() as consumer:
                jobs = await take_all(consumer)
                for job in jobs:
                    await producer.send("missing" if job.offset == 4 else "invoices", job.value)
                for job in jobs:
                    consumer.done(job)
                if ends_by == "commit":
                    await consumer.commit()
                    pytest.fail("the commit has raised nothing")
    assert (await billing.counts()).done == 0


@pytest.mark.parametrize("is_seen_first", [True, False])
async def test_a_job_is_done_in_spite_of_a_failure_only_if_the_program_knew_of_it(billing, invoices, is_seen_first):
    async with Producer(invoices.bootstrap()) as producer, billing() as consumer:
        [job] = await until(lambda: consumer.poll_jobs(1))
        await producer.send("missing", job.value)
        if not is_seen_first:
            consumer.done(job)
        with suppress(UnknownTopicError):
            await producer.flush()
        consumer.done(job)
        with suppress(UnknownTopicError):
            await consumer.commit()
    assert (await billing.counts()).done == is_seen_first


@pytest.mark.parametrize("done_by", ["the pool", "the loop"])
async def test_the_sends_of_a_pool_count(billing, done_by):
    def program():
        def work(job):
            producer.send("missing", job.value)
            if done_by == "the pool":
                consumer.done(job)

        with suppress(UnknownTopicError), blocking.Producer(billing.bootstrap) as producer:  # noqa: SIM117
            with billing.blocking() as consumer, ThreadPoolExecutor(1) as pool:
                job = next(consumer.jobs())
                pool.submit(work, job).result()
                consumer.done(job)
                with pytest.raises(UnknownTopicError, match="is not done"):
                    consumer.commit()

    await asyncio.to_thread(program)
    assert (await billing.counts()).done == 0


async def test_the_stuck_sends_of_another_thread_hold_no_job(billing, invoices):
    def send_each():
        for value in iter(values.get, None):
            producer.send("invoices", value)
            values.task_done()

    def work(job):
        values.put(job.value)
        values.join()

    values = queue.Queue()
    threading.Thread(target=send_each, daemon=True).start()
    with blocking.Producer(invoices.bootstrap()) as producer:
        async with billing() as consumer:
            working = asyncio.create_task(consumer.process(work))
            await has_done(billing, ORDERS)
            consumer.stop()
            await working
        values.put(None)
        invoices.answer_gate.set()
        await asyncio.to_thread(producer.flush)


async def test_the_failed_records_of_a_web_servers_threads_cost_no_job(billing):
    class Click(socketserver.BaseRequestHandler):
        def handle(self):
            producer.send_nowait("missing", b"")

    def work(_):
        (thread := threading.Thread(target=Click, args=(None, None, None))).start()
        thread.join()

    with suppress(UnknownTopicError), blocking.Producer(billing.bootstrap) as producer:
        async with billing() as consumer:
            working = asyncio.create_task(consumer.process(work))
            await has_done(billing, ORDERS)
            consumer.stop()
            assert (await working).failed == 0


@pytest.mark.parametrize("helper", ["a pool", "a thread"])
async def test_no_job_is_done_whose_helping_thread_has_failed_even_if_another_handler_flushes(billing, helper):
    def program():
        def bill(job):
            if helper == "a pool":
                pool.submit(producer.send_nowait, "missing", job.value).result()
            else:
                (thread := threading.Thread(target=producer.send_nowait, args=("missing", job.value))).start()
                thread.join()
            handled.wait(60)
            consumer.stop()
            producer.flush()

        producer = blocking.Producer(billing.bootstrap)
        with suppress(UnknownTopicError), producer, billing.blocking() as consumer, ThreadPoolExecutor() as pool:
            consumer.process(bill)

    handled = threading.Barrier(ORDERS)
    await asyncio.to_thread(program)
    assert (await billing.counts()).done == 0


@pytest.mark.parametrize("policy", [Retry(attempts=3, backoff_ms=1), Skip()])
async def test_in_process_the_policy_decides(billing, policy):
    def program():
        def bill(job):
            calls.append(job.offset)
            if job.offset == 1 and job.deliveries == 1:
                producer.send("missing", job.value)

        with blocking.Producer(billing.bootstrap) as producer, consumer:
            return consumer.process(bill, on_failure=policy)

    calls, consumer = [], billing.blocking()
    working = asyncio.create_task(asyncio.to_thread(program))
    await has_done(billing, ORDERS)
    consumer.stop()
    counts, is_retried = await working, isinstance(policy, Retry)
    assert (calls.count(1), counts.failed, counts.processed) == (1 + is_retried, 1, ORDERS - 1 + is_retried)


async def test_a_policy_that_stops_raises_the_failure_of_the_invoice(billing, invoices):
    async with billing() as consumer, Producer(invoices.bootstrap()) as producer:
        with pytest.raises(HandlerError) as raised:
            await soon(consumer.process(lambda job: producer.send("missing", job.value), on_failure=Stop()))
    assert isinstance(raised.value.failure.error, UnknownTopicError)
    assert (await billing.counts()).done == 0


async def test_a_close_puts_back_the_job_whose_invoice_is_pending(billing, invoices, monkeypatch):
    monkeypatch.setattr(reader, "LAST_WAIT_MS", 50)
    async with Producer(invoices.bootstrap()) as producer:
        async with billing() as consumer:
            [job] = await until(lambda: consumer.poll_jobs(1))
            await producer.send("invoices", job.value)
            consumer.done(job)
        counts = await billing.counts()
        assert (counts.done, counts.leased) == (0, 0)
        invoices.answer_gate.set()
