"""Priorities hold for the members of a share group, whose urgent and ordinary partitions have different leaders."""

import asyncio
import contextlib
import sys

import pytest

from penstock.client import Admin, Producer
from tests.cluster.queues.queueing import raw_queue
from tests.kafka.clients import programs
from tests.kafka.shares.clients import ALL_MODES, Workers

pytestmark = pytest.mark.long

URGENT, ORDINARY = 3_000, 3_000
BATCH = 500
"""The most jobs that each of these clients asks a node for."""


async def check_urgent_jobs_go_first(kafka, command, folder, modes):
    async with raw_queue(kafka, len(kafka.node_ids)) as queue:
        urgent = f"{queue.name}-urgent"
        async with Admin(kafka.bootstrap) as admin, Producer(kafka.bootstrap) as producer:
            await admin.create_topic(urgent, 1)
            await admin.alter_queue(queue.name, priorities={urgent: 10})
            await queue.call("Take", topics=[urgent], max_jobs=1)  # the queue begins in the topic
            for number in range(ORDINARY):
                await producer.send(queue.topic, b"ordinary-%d" % number, partition=number % len(kafka.node_ids))
            await asyncio.gather(*[await producer.send(urgent, b"urgent-%d" % number) for number in range(URGENT)])
        queue.topic += f",{urgent}"
        with contextlib.ExitStack() as stack:
            workers = Workers(stack, command, queue, folder, modes)
            await queue.until(done=URGENT + ORDINARY)
            await workers.close()
            taken = [value.partition("-")[0] for value, _ in workers.lines("took ")]
    # Once all urgent jobs are leased, a member may work on ordinary ones while another still has its last batch.
    left_to_lease = [index for index, value in enumerate(taken) if value == "urgent"][-len(modes) * BATCH - 1]
    assert taken[:left_to_lease].count("ordinary") == 0


@pytest.mark.parametrize("members", [1, 3])
async def test_confluent_kafka_gets_urgent_jobs_first(kafka, tmp_path, members):
    command = [sys.executable, str(programs.HERE / "share_program.py")]
    await check_urgent_jobs_go_first(kafka, command, tmp_path, ALL_MODES[2:3] * members)
