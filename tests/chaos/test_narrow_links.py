"""A real cluster whose nodes have little bandwidth between each other."""

import asyncio
from pathlib import Path

import grpc
import pytest

from penstock.chaos import testbed, toxics
from penstock.chaos.local import LocalOptions
from penstock.client import Admin
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1 import producer_service_pb2_grpc, topic_service_pb2, topic_service_pb2_grpc
from tests.chaos.proxied import binary
from tests.waiting import until

pytestmark = pytest.mark.nightly
HOST = "c1"


async def test_records_on_their_way_do_not_hold_up_the_nodes(tmp_path: Path) -> None:
    """The records need minutes, and a node that passes them on to the controller still hears it, and is heard."""
    binary()
    async with testbed.local(tmp_path, LocalOptions(hosts=(HOST,))) as bed:
        access, links, nodes = bed.access[HOST], bed.site.links, bed.cluster.node_ids
        assert links is not None
        async with Admin(access.bootstrap, address_map=access.address_map, timeout_ms=60_000) as admin:
            await admin.create_topic("t", 3, replication_factor=1)
            controller = (await admin.describe_cluster()).controller
            leaders = {info.leader: info.partition for info in (await admin.describe_topic("t")).partitions}
        node = next(one for one in nodes if one != controller)
        narrow = links.select([node], [controller])
        await links.degrade(narrow, toxics.bandwidth(20))

        async def is_busy() -> bool:
            return (await links.traffic(narrow))[narrow[0]].upstream.received > 500_000

        (to_node,) = links.select([HOST], [node])
        async with grpc.aio.insecure_channel(links.address(to_node)) as channel:
            record = pb.PublishRecord(value=bytes(900_000))
            request = pb.PublishRequest(topic="t", partition=leaders[controller], records=[record])
            publish = producer_service_pb2_grpc.ProducerServiceStub(channel).Publish
            publishing = [asyncio.ensure_future(publish(request, timeout=600)) for _ in range(5)]
            await until(is_busy)
            create = topic_service_pb2_grpc.TopicServiceStub(channel).CreateTopic
            await create(topic_service_pb2.CreateTopicRequest(name="new", partitions=1), timeout=30)
            assert not any(call.done() for call in publishing)
            for call in publishing:
                call.cancel()
            await asyncio.wait(publishing)
