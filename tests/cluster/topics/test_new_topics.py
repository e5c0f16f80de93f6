"""A topic can be used as soon as it is created, at every node and without a second try."""

import time

import grpc
import pytest

from penstock.client import Admin, TopicDescription
from penstock.client.local.cluster import DevCluster
from penstock.node.requests.locator import USABLE_S
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb
from penstock.v1 import consumer_service_pb2_grpc as services

pytestmark = pytest.mark.long

TOPICS = 12
PARTITIONS = 6


async def refusals(cluster: DevCluster, topic: TopicDescription) -> list[str]:
    """Ask each leader for the ends of its partitions, once. Return what it refuses."""
    found = []
    for node in cluster.plan.nodes:
        queries = [
            pb.OffsetQuery(topic_id=topic.topic_id, partition=one.partition, latest=pb.LatestOffset())
            for one in topic.partitions
            if one.leader == node.node_id
        ]
        asked = pb.ListOffsetsRequest(queries=queries, isolation=common_pb2.ISOLATION_READ_COMMITTED)
        async with grpc.aio.insecure_channel(node.client) as channel:
            answer = await services.ConsumerServiceStub(channel).ListOffsets(asked)
        found += [result.error.message for result in answer.results if result.HasField("error")]
    return found


async def test_each_leader_serves_a_new_topic_at_once(calm_cluster: DevCluster) -> None:
    """Unless a node stands still for so long that nobody waits for it, as on a busy machine."""
    judged = 0
    async with Admin(calm_cluster.bootstrap) as admin:
        for number in range(TOPICS):
            for change in (admin.create_topic(f"new-{number}", PARTITIONS), admin.add_partitions(f"new-{number}", 8)):
                began = time.monotonic()
                topic = await change
                if time.monotonic() - began < USABLE_S:
                    judged += 1
                    assert await refusals(calm_cluster, topic) == []
    assert judged
