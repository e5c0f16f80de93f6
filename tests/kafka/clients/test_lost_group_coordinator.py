"""A transactional producer of librdkafka goes on when the coordinator of its group has left the cluster."""

import asyncio
import sys
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient

from penstock.client import Admin
from penstock.client.local.cluster import DevCluster
from tests.kafka.clients.programs import until
from tests.kafka.clients.python_clients import TIMEOUT_S

pytestmark = pytest.mark.long
NAME = "totals"
PROGRAM = Path(__file__).with_name("offsets_program.py")


def wait_unlisted(cluster: DevCluster, node_id: int) -> None:
    for node in cluster.plan.nodes:
        if node.node_id != node_id:
            admin = AdminClient({"bootstrap.servers": node.bootstrap, "log_level": 0})
            until(lambda admin=admin: node_id not in admin.list_topics(timeout=TIMEOUT_S).brokers)


@pytest.mark.own_cluster
async def test_offsets_reach_the_next_coordinator(kafka: DevCluster) -> None:
    async with Admin(kafka.bootstrap) as admin:
        await admin.create_topic(NAME, 1)
        pipe = asyncio.subprocess.PIPE
        program = await asyncio.create_subprocess_exec(
            sys.executable, "-I", PROGRAM, kafka.bootstrap, NAME, stdin=pipe, stdout=pipe
        )

        async def commit(offset: int) -> None:
            program.stdin.write(b"%d\n" % offset)
            assert await asyncio.wait_for(program.stdout.readline(), TIMEOUT_S) == b"committed\n"

        try:
            await commit(1)
            await commit(2)
            coordinator = (await admin.describe_group(NAME)).coordinator
            kafka.kill(coordinator)
            wait_unlisted(kafka, coordinator)
            await commit(3)
        finally:
            if program.returncode is None:
                program.kill()
            await program.wait()
    consumer = Consumer({"bootstrap.servers": kafka.bootstrap, "group.id": NAME, "log_level": 0})
    assert consumer.committed([TopicPartition(NAME, 0)], TIMEOUT_S)[0].offset == 3
    consumer.close()
