"""Workers of the library ride out nodes that are killed, silent or out of reach."""

import asyncio
from collections import Counter

import pytest

from penstock.client import OutcomeUnknownError
from tests.cluster.queues.queueing import PATIENCE_S, raw_queue
from tests.cluster.queues.test_queue_workers import nothing, numbers, process_until, worker
from tests.simulation.scripted import simulated
from tests.waiting import until

pytestmark = pytest.mark.long


@simulated()
async def test_a_coordinator_that_cannot_be_reached_is_called_through_another_node(cluster):
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(*numbers(100))
        hidden = cluster.bootstrap.split(",")[await queue.coordinator() - 1]
        async with worker(queue, address_map={hidden: "nowhere:9092"}) as consumer:
            assert (await process_until(queue, consumer, nothing, {"done": 100, "expired": 0})).processed == 100


async def ride_out(cluster, fault):
    """Break the coordinator while eight handlers hold jobs. They go on only when the fault is there."""
    async with raw_queue(cluster, letters=False) as queue, worker(queue, lease_ms=120_000) as consumer:
        await queue.send(*numbers(300))
        seen, holding, broken = Counter(), asyncio.Barrier(9), asyncio.Event()

        async def handle(job):
            if not broken.is_set():
                await holding.wait()
                await broken.wait()
            seen[job.value, job.deliveries] += 1

        victim = await queue.coordinator()
        queue.node = victim % 3 + 1
        running = asyncio.create_task(consumer.process(handle))
        await holding.wait()
        fault(victim)
        broken.set()
        await until(lambda: len(seen) >= 300 or running.done(), every_s=0.02)
        consumer.stop()
        statistics = await running
        await queue.until(done=300, open=0, expired=0)
        assert seen == {(value, 1): 1 for value in numbers(300)}
        assert (statistics.processed, statistics.lost) == (300, 0)


@pytest.mark.own_cluster
async def test_a_killed_coordinator_costs_no_job_a_delivery(cluster):
    await ride_out(cluster, cluster.kill)


@simulated()
async def test_nor_does_a_silent_one(cluster):
    await ride_out(cluster, lambda node: cluster.freeze(node, 2 * PATIENCE_S))


@simulated()
async def test_a_worker_that_nobody_answers_cancels_its_handler_by_its_own_clock(cluster, caplog):
    async with raw_queue(cluster, letters=False) as queue, worker(queue, lease_ms=3000) as consumer:
        await queue.send(b"1")
        cancelled = asyncio.Event()

        async def handle(job):
            if cancelled.is_set():
                consumer.stop()
                return
            for node in cluster.node_ids:
                cluster.freeze(node, 5)
            try:
                await asyncio.sleep(4)
            except asyncio.CancelledError:
                cancelled.set()
                raise

        statistics = await consumer.process(handle)
        assert (statistics.lost, statistics.processed, statistics.failed) == (1, 1, 0)
        assert "could not be extended in time" in caplog.text
        await queue.until(done=1)


@simulated()
async def test_a_stop_keeps_its_deadline_while_no_node_answers(cluster):
    """The request timeout is so long that any wait for it would outlast the test's patience."""
    async with raw_queue(cluster, letters=False) as queue:
        await queue.send(b"1")

        async def handle(job):
            for node in cluster.node_ids:
                cluster.freeze(node, 2 * PATIENCE_S)
            consumer.stop()

        async with asyncio.timeout(PATIENCE_S), worker(queue, request_timeout_ms=600_000) as consumer:
            with pytest.raises(OutcomeUnknownError):
                await consumer.process(handle, stop_timeout_ms=100)
