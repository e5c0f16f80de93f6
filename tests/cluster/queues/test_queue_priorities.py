"""A queue's priorities."""

import asyncio

import pytest

from benchmarks.consumers.urgent_jobs import count_passing
from penstock.client import Admin, Producer
from tests.cluster.queues.queueing import raw_queue, seconds
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long


@simulated()
async def test_urgent_jobs_pass_a_backlog_and_keep_their_priority_at_a_new_coordinator(cluster):
    # Without priorities, 1,800 jobs pass the burst.
    assert (await count_passing(cluster.bootstrap, [300], backlog=6_000))[0] < 300
    async with raw_queue(cluster) as queue, Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
        topics = [queue.topic, queue.topic + "-urgent"]
        await admin.create_topic(topics[1], 1)
        await asyncio.gather(*[await producer.send(topic, b"") for topic in topics for _ in range(200)])
        await admin.alter_queue(queue.name, priorities={topics[1]: 1})

        async def take(most):
            return (await queue.call("Take", topics=topics, max_jobs=most, wait=seconds(5), lease=seconds(600))).jobs

        while not any(job.topic == topics[1] for job in await take(1)):
            pass
        lost = await queue.coordinator()
        queue.node = next(node for node in queue.stubs if node != lost)
        cluster.kill(lost)
        while not any(job.topic == topics[1] for job in await take(1)):  # its partition may need a new leader
            pass
        assert [job.topic for _ in range(10) for job in await take(10)] == [topics[1]] * 100
