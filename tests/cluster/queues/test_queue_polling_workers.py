"""Workers that poll keep suspects apart and their leases alive, and what else a worker is told."""

import asyncio
import pickle
import threading
from collections import defaultdict
from contextlib import nullcontext

import pytest

from penstock.client import InvalidRequestError, Job, LeaseLostError, Retry, Skip, blocking
from penstock.client.consumer.processing.queue_run import LOOK_S
from penstock.client.consumer.queue.reader import QueueReader
from tests.client.conftest import with_clock
from tests.cluster.queues.queueing import GIVE_UP, PATIENCE_S, raw_queue
from tests.cluster.queues.test_queue_workers import nothing, numbers, poll_exactly, process_until, told, worker
from tests.simulation.scripted import simulated
from tests.waiting import until, wait_until

pytestmark = pytest.mark.long

LONG_LEASE_MS = 10 * 1000 * PATIENCE_S


async def suspects(queue, count, times=1):
    """Send jobs, which so many workers take and do not settle."""
    await queue.send(*numbers(count))
    for _ in range(times):
        async with worker(queue) as consumer:
            await poll_exactly(consumer, count)


@pytest.mark.parametrize("auto_extend_ms", [None, 600_000])
@simulated(nodes=1)
async def test_a_job_that_kills_a_worker_takes_no_prefetched_ones_along(cluster, auto_extend_ms):
    async with raw_queue(cluster, max_deliveries=2) as queue:
        await suspects(queue, 4)
        settings = {"lease_ms": LONG_LEASE_MS, "auto_extend_ms": auto_extend_ms}
        async with worker(queue, **settings) as killed:
            assert [job.offset for job in await poll_exactly(killed, 1)] == [0]
            assert [job.offset for job in await killed.poll(6, PATIENCE_S)] == [1, 2, 3]
        async with worker(queue, **settings) as killed:
            assert [job.offset for job in await killed.poll(6, PATIENCE_S)] == [0]
            assert [await killed.poll(6, 0) for _ in range(3)] == [[]] * 3
        async with worker(queue, **settings) as consumer:
            for _ in range(3):
                consumer.done(await poll_exactly(consumer, 1))
        await queue.until(given_up=1, done=3)


@pytest.mark.parametrize("auto_extend_ms", [None, 600_000])
@simulated(nodes=1)
async def test_a_scheduled_worker_does_all_jobs_in_two_runs_after_four_that_have_failed(cluster, auto_extend_ms):
    async def run(count, *, fails):
        async with worker(queue, lease_ms=LONG_LEASE_MS, auto_extend_ms=auto_extend_ms) as consumer:
            jobs = await poll_exactly(consumer, count)
            assert await consumer.poll(100, 0) == []
            if not fails:
                consumer.done(jobs)

    async with raw_queue(cluster, max_deliveries=3) as queue:
        await queue.send(*numbers(40))
        for count in (40, 40, 10, 10):
            await run(count, fails=True)
        for count in (10, 30):
            await run(count, fails=False)
        await queue.until(done=40, given_up=0)


@pytest.mark.parametrize("auto_extend_ms", [None, 600_000])
@simulated(nodes=1)
async def test_after_two_workers_have_ended_no_poll_is_empty_before_all_jobs_are_done(cluster, auto_extend_ms):
    async with raw_queue(cluster) as queue:
        await queue.send(*numbers(40))
        for _ in range(2):
            async with worker(queue) as consumer:
                await poll_exactly(consumer, 10)
        async with worker(queue, lease_ms=LONG_LEASE_MS, auto_extend_ms=auto_extend_ms) as consumer:
            for _ in range(4):
                batch = []
                while len(batch) < 10:
                    jobs = await consumer.poll(10 - len(batch), PATIENCE_S // 2)
                    assert jobs
                    batch += jobs
                consumer.done(batch)
        await queue.until(done=40)


@simulated(nodes=1)
async def test_a_suspect_that_is_left_unsettled_holds_no_new_jobs_back(cluster):
    async with raw_queue(cluster, max_deliveries=2) as queue, worker(queue, lease_ms=LONG_LEASE_MS) as consumer:
        await suspects(queue, 1)
        await poll_exactly(consumer, 1)
        await queue.send(b"good")
        assert [job.value for job in await consumer.poll(1, PATIENCE_S // 2)] == [b"good"]


@simulated(nodes=1)
async def test_a_worker_that_collects_a_batch_gets_it_before_its_leases_end(cluster):
    async with raw_queue(cluster, max_deliveries=2) as queue, worker(queue, lease_ms=LONG_LEASE_MS) as consumer:
        await suspects(queue, 3, times=2)
        batch = await poll_exactly(consumer, 1)
        batch[0].lease.began_ms -= LONG_LEASE_MS * 3 // 4
        consumer.done(batch + await poll_exactly(consumer, 2))
        await queue.until(done=3)


@simulated(nodes=1)
async def test_the_wait_for_a_suspect_takes_no_time_from_the_work_on_a_batch(cluster):
    async with raw_queue(cluster, max_deliveries=2) as queue, worker(queue, lease_ms=LONG_LEASE_MS) as consumer:
        await suspects(queue, 3, times=2)
        batch = await poll_exactly(consumer, 1)
        assert await consumer.poll(1, 0) == []
        lease = batch[0].lease
        until_ms, lease.until_ms = lease.until_ms, lease.until_ms - LONG_LEASE_MS * 3 // 4
        lease.began_ms -= LONG_LEASE_MS * 3 // 4
        batch += await poll_exactly(consumer, 1)
        await consumer.commit()
        assert lease.until_ms >= until_ms
        consumer.done(batch + await poll_exactly(consumer, 1))  # the new lease begins no new wait
        await queue.until(done=3)


@simulated(nodes=1)
async def test_a_polled_job_keeps_its_lease(cluster):
    async with raw_queue(cluster) as queue, worker(queue, lease_ms=12_000) as consumer:
        await queue.send(b"long")
        (job,) = await poll_exactly(consumer, 1)
        until_ms = job.lease.until_ms
        await until(lambda: job.lease.until_ms > until_ms)
        consumer.done(job)
        await consumer.commit()


@simulated(nodes=1)
async def test_errors_name_the_lost_jobs(cluster, caplog):
    async with raw_queue(cluster) as queue, worker(queue, lease_ms=2000, auto_extend_ms=1) as consumer:
        await queue.send(*numbers(2))
        jobs = await poll_exactly(consumer, 2)
        await queue.until(expired=2)
        await until(lambda: "was not settled within its lease" in caplog.text)
        with pytest.raises(LeaseLostError) as extending:
            await consumer.extend(jobs)
        consumer.again(jobs)
        with pytest.raises(LeaseLostError) as committing:
            await consumer.commit()
    assert extending.value.jobs == pickle.loads(pickle.dumps(committing.value)).jobs == (jobs[0][:3], jobs[1][:3])


@simulated(nodes=1)
async def test_a_settled_job_does_not_keep_the_others_from_being_extended(cluster):
    async with raw_queue(cluster) as queue, worker(queue, lease_ms=LONG_LEASE_MS) as consumer:
        await queue.send(*numbers(2))
        settled, held = await poll_exactly(consumer, 2)
        consumer.done(settled)
        until_ms = held.lease.until_ms = held.lease.until_ms - 1000
        await consumer.extend(settled, held)
        assert held.lease.until_ms > until_ms
        with pytest.raises(InvalidRequestError, match="is settled"):
            await consumer.extend(settled)


async def test_both_consumers_give_jobs_by_their_typed_methods(node):
    def take_two():
        with worker(queue, blocking.Consumer) as consumer:
            consumer.done(jobs := [next(consumer.jobs()), *consumer.poll_jobs(1, PATIENCE_S)])
        return jobs

    async with raw_queue(node) as queue:
        await queue.send(*numbers(4))
        async with worker(queue) as consumer:
            consumer.done(jobs := [await anext(consumer.jobs()), *await consumer.poll_jobs(1, PATIENCE_S)])
        assert [type(job) for job in jobs + await asyncio.to_thread(take_two)] == [Job] * 4


# ---- a blocked event loop


class Blocker:
    """A worker in a thread of its own. The job b"blocks" blocks its event loop, and is its last."""

    def __init__(self, queue, way, timeout_ms=None, **settings):
        self.begun, self.go_on = [], threading.Event()
        self.consumer = worker(queue, auto_extend_ms=timeout_ms if way == "poll" else None, **settings)
        work = self._poll() if way == "poll" else self._process(timeout_ms)
        self._ended = asyncio.create_task(asyncio.to_thread(asyncio.run, work))

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self.go_on.set()
        await self._ended

    async def blocking_job(self):
        return await until(lambda: next((job for job in self.begun if job.value == b"blocks"), None))

    async def _handle(self, job):
        self.begun.append(job)
        if job.value == b"blocks":
            self.go_on.wait(2 * PATIENCE_S)
            self.consumer.stop()

    async def _process(self, timeout_ms):
        async with self.consumer:
            await self.consumer.process(self._handle, job_timeout_ms=timeout_ms)
            await self.consumer.commit()

    async def _poll(self):
        async with self.consumer:
            while not self.go_on.is_set():
                for job in await self.consumer.poll_jobs(2):
                    await self._handle(job)
                    self.consumer.done(job)
            await self.consumer.commit()


@pytest.mark.parametrize("way", ["process", "poll"])
async def test_a_blocked_worker_keeps_its_job_and_settles_the_others(node, way):
    async with raw_queue(node) as queue:
        await queue.send(b"quick", b"blocks", b"unstarted")
        async with Blocker(queue, way, lease_ms=LONG_LEASE_MS) as blocker:
            lease = (await blocker.blocking_job()).lease
            await queue.until(done=1, leased=1)
            (other,) = await queue.take_exactly(1)
            assert (other.value, other.deliveries) == (b"unstarted", 1)
            until_ms, lease.until_ms = lease.until_ms, lease.until_ms - LONG_LEASE_MS // 2
            await until(lambda: lease.until_ms > until_ms)
        await queue.until(done=2, leased=1, expired=0)
        assert [job.value for job in blocker.begun] == [b"quick", b"blocks"]


@pytest.mark.nightly
@pytest.mark.parametrize("way", ["process", "poll"])
async def test_a_blocked_worker_keeps_its_job_for_longer_than_a_lease(node, way):
    async with raw_queue(node) as queue:
        await queue.send(b"blocks")
        async with Blocker(queue, way, lease_ms=12_000) as blocker:
            await blocker.blocking_job()
            assert list(await queue.take(wait=20)) == []
        await queue.until(done=1, expired=0)


@pytest.mark.parametrize("way", ["process", "poll"])
async def test_the_job_of_a_worker_that_stays_blocked_comes_again(node, way):
    async with raw_queue(node) as queue:
        await queue.send(b"blocks")
        async with Blocker(queue, way, timeout_ms=1_000, lease_ms=1_000) as blocker:
            job = await blocker.blocking_job()
            (again,) = await queue.take_exactly(1)
            assert again.deliveries == job.deliveries + 1
        await queue.until(done=1, open=0)  # the late result counts, and the worker's commit has raised nothing


@pytest.mark.parametrize("blocker", ["handler", "its task"])
async def test_a_handler_has_its_whole_time_although_others_block_the_loop(node, monkeypatch, blocker):
    """Each of four handlers blocks the loop until the watchdog has seen 30 s pass, which the clock skips."""

    def on_blocked(reader, task, blocked_ms):
        tell(reader, task, blocked_ms)
        seen_ms[task].append(blocked_ms)

    async def block(job, clock):
        own_ms = seen_ms[asyncio.current_task()]
        wait_until(lambda: len(own_ms) >= 2)  # the first look may have begun before this block
        clock.skip(30_000)
        wait_until(lambda: max(own_ms) >= 30_000)
        done.append(job.offset)

    async def work():
        async def handle(job):
            await all_begun.wait()
            await (block(job, clock) if blocker == "handler" else asyncio.create_task(block(job, clock)))
            await asyncio.sleep(2 * LOOK_S)  # the limit is checked meanwhile
            consumer.stop()

        all_begun = asyncio.Barrier(4)
        async with with_clock(worker(queue, lease_ms=LONG_LEASE_MS)) as (consumer, clock):
            return await consumer.process(handle, job_timeout_ms=117_000)

    done, seen_ms, tell = [], defaultdict(list), QueueReader._on_blocked
    monkeypatch.setattr("penstock.client.consumer.queue.watchdog.LONGEST_LOOK_MS", 20)
    monkeypatch.setattr(QueueReader, "_on_blocked", on_blocked)
    async with raw_queue(node) as queue:
        await queue.send(*numbers(4))
        statistics = await asyncio.to_thread(asyncio.run, asyncio.wait_for(work(), PATIENCE_S))
        assert (sorted(done), statistics.processed) == ([0, 1, 2, 3], 4)
        await queue.until(done=4, open=0)


async def test_a_handler_that_blocks_for_ever_keeps_no_other_job_for_ever(node):
    async def work():
        async def handle(job):
            await all_begun.wait()
            go_on.wait(2 * PATIENCE_S)
            consumer.stop()

        all_begun = asyncio.Barrier(2)
        async with worker(queue, lease_ms=1_000) as consumer:
            await consumer.process(handle, job_timeout_ms=1_000)

    go_on = threading.Event()
    async with raw_queue(node) as queue:
        await queue.send(*numbers(2))
        running = asyncio.create_task(asyncio.to_thread(asyncio.run, work()))
        try:
            await queue.until(expired=2)
        finally:
            go_on.set()
            await running


@pytest.mark.parametrize("is_given_up", [False, True])
@simulated(nodes=1)
async def test_a_job_is_done_although_the_worker_was_told_that_its_lease_is_lost(cluster, is_given_up):
    async with raw_queue(cluster) as queue, worker(queue, lease_ms=1_000, auto_extend_ms=1) as consumer:
        await queue.send(b"job")
        (job,) = await poll_exactly(consumer, 1)
        again = await queue.take_exactly(1)
        if is_given_up:
            await queue.settle(again, GIVE_UP)
        with pytest.raises(LeaseLostError):
            await consumer.extend(job)
        consumer.done(job)
        with pytest.raises(LeaseLostError) if is_given_up else nullcontext():
            await consumer.commit()
        await queue.until(done=int(not is_given_up), given_up=int(is_given_up), open=0)


# ---- process()


@pytest.mark.parametrize("kind", ["plain", "coroutine"])
async def test_a_handler_of_parsed_values_can_give_its_job_up(node, kind):
    def plain(number):
        if number == 2:
            consumer.give_up(consumer.current_job(), reason="no such customer")

    async def coroutine(number):
        await asyncio.sleep(0)
        plain(number)

    async with raw_queue(node) as queue, worker(queue) as consumer:
        await queue.send(*numbers(5))
        handler, counts = plain if kind == "plain" else coroutine, {"done": 4, "given_up": 1}
        await process_until(queue, consumer, handler, counts, parse=lambda job: int(job.value))
        (letter,) = await queue.letters(1)
        assert (letter.value, told(letter, "message")) == (b"2", "no such customer")
        with pytest.raises(InvalidRequestError, match="no current job"):
            consumer.current_job()


@pytest.mark.parametrize(("attempts", "deliveries"), [(8, 8), (2, 5)])
@simulated(nodes=1)
async def test_a_worker_may_raise_the_deliveries_of_its_queue(cluster, attempts, deliveries):
    async with raw_queue(cluster) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        await process_until(queue, consumer, nothing, {"done": 1}, on_failure=Retry(attempts), alter_queue=True)
        settings = (await until(queue.until, lambda summary: summary.settings.max_deliveries == deliveries)).settings
        assert settings.dead_letter_topic == queue.dead


async def test_a_job_whose_handler_never_runs_loses_no_delivery(node):
    def generator():
        yield

    async with raw_queue(node, max_deliveries=1) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        with pytest.raises(InvalidRequestError, match="has returned a generator"):
            await asyncio.wait_for(consumer.process(lambda _: generator(), on_failure=Skip()), PATIENCE_S)
        await queue.until(waiting=1, put_back=0, done=0)


@simulated(nodes=1)
async def test_a_task_group_that_fails_during_a_stop_has_failed(cluster):
    async def fail():
        consumer.stop()
        raise ConnectionError

    async def handle(job):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail())

    async with raw_queue(cluster) as queue, worker(queue) as consumer:
        await queue.send(b"job")
        assert (await consumer.process(handle)).retried == 1


async def test_a_job_that_always_fails_lets_its_key_go_on(node):
    async with raw_queue(node, letters=False, ordered=True, max_deliveries=1) as queue, worker(queue) as one:
        await queue.send(b"bad", b"good", key=b"ada")
        await process_until(queue, one, lambda job: 1 / job.offset, {"done": 1, "given_up": 1})
