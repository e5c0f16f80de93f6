"""process() loses no job of a queue that names no dead-letter topic, and its defaults for waits."""

import asyncio
import sys
import threading

import pytest

from penstock.client import Admin, HandlerError, QueueOffset, Retry, Skip, Stop
from penstock.client.consumer.processing import policies, queue_run
from tests.cluster.queues.queueing import PATIENCE_S, raw_queue
from tests.cluster.queues.test_queue_bad_jobs import open_jobs, threads  # noqa: F401 - a fixture
from tests.cluster.queues.test_queue_workers import numbers, process_until, worker
from tests.simulation.scripted import simulated
from tests.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
def short_waits(monkeypatch):
    monkeypatch.setattr(policies, "QUEUE_BACKOFF_MS", 2)


def fail(_):
    raise ConnectionError("no database")


@pytest.mark.usefixtures("short_waits")
@pytest.mark.parametrize("stage", ["handle", "parse"])
@simulated(nodes=1)
async def test_after_an_outage_of_any_length_one_retry_has_all_jobs_done(cluster, stage):
    async with raw_queue(cluster, letters=False) as queue, worker(queue) as consumer, Admin(cluster.bootstrap) as admin:
        await queue.send(*numbers(3))
        handler, options = (id, {"parse": fail}) if stage == "parse" else (fail, {})
        statistics = await process_until(queue, consumer, handler, {"given_up": 3, "open": 0}, **options)
        assert (statistics.retried, statistics.dead_lettered) == (12, 3)
        await admin.retry_jobs(queue.name)
        await process_until(queue, consumer, id, {"done": 3})


@pytest.mark.parametrize(
    ("named", "attempts", "settings"),
    [
        ({}, 7, {"max_deliveries": 7}),
        ({}, 3, {"max_deliveries": 3}),
        ({"attempts": 2}, 2, {}),
        ({"attempts": 5}, 5, {}),
        ({"attempts": 2}, 2, {"ordered": True}),
        ({"attempts": 5}, 5, {"ordered": True}),
    ],
    ids=str,
)
@simulated(nodes=1)
async def test_a_retry_without_an_end_makes_dead_letters_and_the_worker_goes_on(cluster, named, attempts, settings):
    async with raw_queue(cluster, letters=False, **settings) as queue, worker(queue) as consumer:
        await queue.send(b"bad", b"good", key=b"ada")
        policy, counts = Retry(backoff_ms=1, **named), {"given_up": 1, "done": 1}
        statistics = await process_until(queue, consumer, lambda job: 1 / job.offset, counts, on_failure=policy)
        assert (statistics.failed, statistics.retried, statistics.dead_lettered) == (attempts, attempts - 1, 1)


@pytest.mark.usefixtures("short_waits")
@pytest.mark.parametrize("policy", [None, Retry(backoff_ms=0)])
@simulated(nodes=1)
async def test_a_job_that_holds_its_key_is_not_said_to_be_given_up(cluster, caplog, policy):
    def handle(job):
        seen.append(job.value)
        if len(seen) <= 5:
            fail(job)

    seen = []
    async with raw_queue(cluster, letters=False, ordered=True) as queue, worker(queue) as consumer:
        await queue.send(b"old", b"new", key=b"ada")
        counts = {"done": 2, "given_up": 0}
        running = asyncio.create_task(process_until(queue, consumer, handle, counts, on_failure=policy))
        await until(lambda: len(seen) >= 5)
        async with Admin(cluster.bootstrap) as admin:  # the queue delays the sixth attempt
            await consumer.commit()
            await admin.change_jobs(queue.name, "retry", [QueueOffset(queue.topic, 0, 0)])
        statistics = await running
    assert (seen, statistics.retried, statistics.dead_lettered) == ([b"old"] * 6 + [b"new"], 5, 0)
    assert "given up" not in caplog.text


@pytest.mark.usefixtures("short_waits")
@simulated(nodes=1)
async def test_named_attempts_end_a_job_that_holds_its_key_and_stops_each_worker(cluster):
    async with raw_queue(cluster, letters=False, ordered=True) as queue, worker(queue) as consumer:
        await queue.send(b"bad", key=b"ada")
        for _ in range(4):  # after two attempts, and then after each up to the queue's fifth
            with pytest.raises(HandlerError):
                await consumer.process(fail, on_failure=Retry(attempts=2, then=Stop()))
        await queue.until(given_up=1, open=0)


async def test_a_thread_that_hangs_holds_its_key(node, threads, caplog):  # noqa: F811
    def store(job):
        threads(job)
        stored.append(job.value)

    stored = []
    async with raw_queue(node, letters=False, ordered=True) as queue, worker(queue) as consumer:
        await queue.send(b"hangs", b"newer", key=b"ada")
        running = asyncio.create_task(process_until(queue, consumer, store, {"done": 3}, job_timeout_ms=100))
        await until(lambda: "had not ended after" in caplog.text)
        await queue.send(b"other", key=b"bob")
        await until(lambda: b"other" in stored)
        await queue.until(given_up=0, leased=1, done=1)
        threads.go_on.set()
        await running
    assert stored == [b"other", b"hangs", b"newer"]


@pytest.mark.parametrize(("key", "policy"), [(None, None), (b"ada", Retry(attempts=3))])
async def test_a_thread_that_hangs_without_holding_a_key_is_given_up(node, threads, key, policy):  # noqa: F811
    async with raw_queue(node, letters=False, ordered=True) as queue, worker(queue) as consumer:
        await queue.send(b"hangs", b"newer", key=key)
        counts = {"done": 1, "given_up": 1}
        await process_until(queue, consumer, threads, counts, job_timeout_ms=100, on_failure=policy)


@simulated(nodes=1)
async def test_a_job_that_stops_its_worker_again_waits(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(b"job")
        for delayed in (0, 1):
            with pytest.raises(HandlerError):
                async with worker(queue) as consumer:
                    await consumer.process(fail, on_failure=Stop())
            await queue.until(put_back=1, delayed=delayed)


@pytest.mark.parametrize("policy", [None, Skip(), Stop()])
async def test_a_job_that_exits_in_its_only_delivery_is_a_dead_letter(node, policy):
    async with raw_queue(node, letters=False, max_deliveries=1) as queue:
        await queue.send(b"job")
        with pytest.raises(HandlerError):
            async with worker(queue) as consumer:
                await consumer.process(lambda _: sys.exit(1), on_failure=policy)
        await queue.until(given_up=1, open=0)


# ---- Waits


@pytest.mark.parametrize(("policy", "longest_s"), [(Retry(), 20), (Retry(backoff_ms=100), 0.1)])
@simulated(nodes=1)
async def test_the_first_wait_of_a_retry(cluster, caplog, policy, longest_s):
    async with raw_queue(cluster) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        await consumer.process(lambda job: consumer.stop() or fail(job), on_failure=policy)
    line = next(one for one in caplog.messages if one.startswith("put back for "))
    assert longest_s / 2 <= float(line.split()[3]) <= longest_s


@pytest.mark.parametrize(("given_ms", "finishes"), [(None, 0), (604_800_000, 1)])
async def test_a_handler_finishes_after_a_stop_only_within_its_time(node, monkeypatch, given_ms, finishes):
    monkeypatch.setattr(queue_run, "STOP_TIMEOUT_MS", 0)
    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        go_on, daemons = threading.Event(), []

        def handle(_):
            daemons.append(threading.current_thread().daemon)
            consumer.stop()
            go_on.wait(PATIENCE_S)

        working = asyncio.create_task(consumer.process(handle, stop_timeout_ms=given_ms))
        await until(lambda: daemons)
        await (queue.until(leased=1) if finishes else working)
        go_on.set()
        assert ((await working).processed, daemons) == (finishes, [True])
