"""Pauses: with the library's workers, and through the loss of the coordinator."""

import asyncio

import pytest

from penstock.client import Admin, PausedQueue, UnknownQueueError
from tests.cluster.queues.queueing import EXTEND, OK, raw_queue, seconds
from tests.cluster.queues.test_queue_workers import numbers, worker
from tests.simulation.scripted import simulated
from tests.waiting import until

pytestmark = pytest.mark.long

FROZEN_S = 10


@simulated()
async def test_a_worker_finishes_its_running_jobs_and_goes_on_after_the_pause(cluster, caplog):
    async with (
        raw_queue(cluster, letters=False, max_deliveries=2) as queue,
        worker(queue) as consumer,
        Admin(cluster.bootstrap) as admin,
    ):
        await queue.send(*numbers(200))
        started, gate = [], asyncio.Event()

        async def handle(job):
            started.append((job.value, job.deliveries))
            if len(started) > 100:  # by now, the worker takes jobs ahead
                await gate.wait()

        running = asyncio.create_task(consumer.process(handle, concurrency=2))
        await until(lambda: len(started) == 102)
        assert not (await admin.pause_queue(queue.name)).was_paused
        await queue.until(leased=2, done=100)
        assert await admin.pause_queue(queue.name) == PausedQueue(was_paused=True, leased=2)
        gate.set()
        await queue.until(leased=0, done=102, waiting=98)
        await until(lambda: f"queue {queue.name!r} is paused" in caplog.text)
        await admin.alter_queue(queue.name, max_deliveries=3)
        assert (await admin.describe_queue(queue.name)).summary.paused
        assert (list(await queue.take(wait=0.2)), len(started)) == ([], 102)
        assert await admin.resume_queue(queue.name)
        await queue.until(done=200, expired=0, given_up=0)
        consumer.stop()
        await running
        assert sorted(started) == sorted((value, 1) for value in numbers(200))
        assert not await admin.resume_queue(queue.name)
        with pytest.raises(UnknownQueueError):
            await admin.pause_queue(f"no-{queue.name}")


@pytest.mark.parametrize("fault", ["killed", "frozen"])
@simulated()
async def test_rule_132_a_pause_outlasts_its_coordinator(cluster, fault):
    async with raw_queue(cluster, letters=False, lease=seconds(600)) as queue, Admin(cluster.bootstrap) as admin:
        await queue.send(*numbers(3))
        held, victim = await queue.take_exactly(1), await queue.coordinator()
        queue.node = victim % 3 + 1
        if fault == "killed":
            await admin.pause_queue(queue.name)
            cluster.kill(victim)
        else:  # it wakes up deposed, and has not heard of the pause
            cluster.freeze(victim, FROZEN_S)
            wakes_s = cluster.time() + FROZEN_S
        await until(lambda: queue.call("ListQueues"), lambda found: found.queues[0].coordinator not in {0, victim})
        if fault == "killed":
            cluster.start([victim])
            cluster.wait_serving()
        else:
            await queue.call("PauseQueue")
            assert cluster.time() < wakes_s
            await asyncio.sleep(wakes_s - cluster.time())
        for node in (victim, victim % 3 + 1):
            queue.node = node
            answer = await queue.call("Take", topics=[queue.topic], wait=seconds(0.2))
            assert (list(answer.jobs), answer.paused) == ([], True)
        assert await queue.settle(held, EXTEND) == [OK]
        await admin.resume_queue(queue.name)
        assert [job.deliveries for job in await queue.take_exactly(2)] == [1, 1]
