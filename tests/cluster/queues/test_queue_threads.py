"""On a real node: the thread of a plain handler takes its next job itself, and the worker keeps its promises."""

import threading
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from penstock.client import Producer, Skip
from penstock.client.consumer.processing import queue_run
from penstock.client.consumer.queue.core import WorkerCore
from penstock.client.consumer.queue.reader import QueueReader
from tests.client.conftest import HOUR_MS, with_clock
from tests.client.consumer.processing.threads import Plain, unlocked_calls
from tests.cluster.queues.queueing import raw_queue
from tests.cluster.queues.test_queue_workers import numbers, worker
from tests.waiting import until

pytestmark = pytest.mark.long


@dataclass
class Order:
    number: int


@pytest.fixture(autouse=True)
def _all_jobs_ahead(monkeypatch):
    """The worker takes all jobs at once and keeps them, and its threads' permit does not end."""
    monkeypatch.setattr(WorkerCore, "ahead", lambda *_: 100)
    monkeypatch.setattr("penstock.client.consumer.queue.core.UNSTARTED_MS", HOUR_MS)
    monkeypatch.setattr("penstock.client.consumer.processing.permit.PERMIT_MS", 10 * HOUR_MS)


@asynccontextmanager
async def working(consumer, handler, jobs, **settings):
    """Run process() with one slot until it holds all jobs."""
    async with handler.running(consumer.processor, consumer.process(handler, concurrency=1, **settings)) as task:
        await until(lambda: handler.begun and consumer.statistics().in_flight == jobs)
        yield task


async def test_jobs_that_a_thread_has_done_are_settled_while_it_is_at_a_slow_one(node, monkeypatch):
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(*numbers(5))
        unlocked = unlocked_calls(monkeypatch, WorkerCore, consumer.processor)
        handler = Plain(0, 3, acts={1: consumer.give_up})
        async with working(consumer, handler, 5):
            handler.let_go(0, up_to=3)
            assert handler.begun == [0, 1, 2, 3]
            await queue.until(done=2, dead=1, leased=2)
            await consumer.commit()
        assert (handler.begun, unlocked) == ([0, 1, 2, 3], set())
        await queue.until(done=3, leased=0)


async def test_a_thread_begins_no_job_whose_lease_is_nearly_over(node):
    async with raw_queue(node) as queue, with_clock(worker(queue, lease_ms=600_000)) as (consumer, clock):
        await queue.send(*numbers(2))
        async with working(consumer, handler := Plain(0), 2):
            clock.skip(500_000)
            handler.let_go(0)
            assert handler.begun == [0]


async def test_the_time_limit_applies_to_a_job_that_a_thread_has_taken(node, caplog):
    async with raw_queue(node) as queue, with_clock(worker(queue, lease_ms=3_000_000)) as (consumer, clock):
        await queue.send(*numbers(2))
        async with working(consumer, handler := Plain(0, 1), 2, job_timeout_ms=200_000):
            handler.let_go(0, up_to=1)
            clock.skip(200_000)
            await until(lambda: "offset 1 has run for 200 s" in caplog.text)
    assert "offset 0" not in caplog.text


async def test_a_thread_begins_no_job_whose_earlier_delivery_still_runs(node, monkeypatch, caplog):
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(*numbers(3), timestamp_ms=1000)
        earlier = (queue.name, (queue.topic, 0, 1, 1000))
        monkeypatch.setattr(queue_run, "_in_handlers", {earlier: object()})
        async with working(consumer, handler := Plain(0), 3):
            handler.let_go(0)
            await until(lambda: "offset 1 waits for the handler of an earlier delivery" in caplog.text)
            assert handler.begun == [0]
            del queue_run._in_handlers[earlier]
            await queue.until(done=3)
        assert (handler.begun, queue_run._in_handlers) == ([0, 1, 2], {})


async def test_a_thread_decodes_what_it_can_and_leaves_the_rest_to_the_loop(node):
    async with raw_queue(node) as queue, worker(queue, value_schema=Order) as consumer:
        async with Producer(node.bootstrap, value_schema=Order) as producer:
            for number in range(2):
                await producer.send_and_wait(queue.topic, Order(number))
            await queue.send(b"no order")
            await producer.send_and_wait(queue.topic, Order(3))
        values, failures = [], []
        handler = Plain(0, acts=dict.fromkeys(range(4), lambda job: values.append(job.value)))
        async with working(consumer, handler, 4, on_failure=Skip(failures.append)):
            handler.let_go(0)
            assert values == [Order(0), Order(1)]
            await queue.until(done=4)
    assert (values[2:], [(one.record.offset, one.stage) for one in failures]) == ([Order(3)], [(2, "parse")])


async def test_settlements_of_another_thread_wake_the_loop_once_for_all(node, monkeypatch):
    told, on_told = [], QueueReader._on_told
    monkeypatch.setattr(QueueReader, "_on_told", lambda reader: told.append(on_told(reader)))
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(*numbers(20))
        jobs = [await anext(consumer) for _ in range(20)]
        for count in (10, 20):
            settling = threading.Thread(target=list, args=[map(consumer.done, jobs[count - 10 : count])])
            settling.start()
            settling.join()
            await queue.until(done=count)
    assert len(told) == 2
