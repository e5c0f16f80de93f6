"""Two clusters of one name, where one reaches the other at what it takes for an address of its own."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from penstock.client import Admin, Producer
from penstock.client.local.cluster import DevCluster, DevClusterError
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.internal.v1 import controller_pb2, controller_pb2_grpc
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome
from penstock.v1 import topic_service_pb2
from tests.cluster.conftest import CALM
from tests.cluster.peer_port import callee_in, peer_channel
from tests.cluster.reading import create_topic, healthy
from tests.nodes import formatted, running
from tests.waiting import poll_until

pytestmark = pytest.mark.long


def named_production(home: Path, ports: list[int]) -> DevCluster:
    return formatted(home, replace(make_plan(ports, limits=CALM), cluster_id="production"))


@pytest.fixture
def single(tmp_path: Path) -> Iterator[DevCluster]:
    with running(named_production(tmp_path / "single", free_ports(2))) as cluster:
        yield cluster


def test_a_node_whose_ports_another_cluster_has_taken_does_not_pass_for_serving(single, tmp_path, monkeypatch):
    late = formatted(tmp_path / "late", replace(single.plan, cluster_id="staging"))
    monkeypatch.setattr(late, "_check_ports", lambda _: None)  # they were still free when it looked
    late.start()
    try:
        with pytest.raises(DevClusterError, match=r"(?s)node 1 exited.*cannot listen on 127.0.0.1:\d+"):
            late.wait_serving()
    finally:
        late.stop()


async def test_a_controller_obeys_only_calls_that_are_for_it(single: DevCluster) -> None:
    request = controller_pb2.DeleteTopicRequest(request=topic_service_pb2.DeleteTopicRequest(name="orders"))

    async def delete(callee) -> None:
        async with peer_channel(single, 1, callee) as channel:
            await answer_of(controller_pb2_grpc.ControllerServiceStub(channel).DeleteTopic(request, timeout=60))

    async with Admin(single.bootstrap) as admin:
        await admin.create_topic("orders", 1, 1)
        own = await callee_in(admin, 1)
        others = [{"cluster_id": "staging"}, {"cluster_uuid": "5f0c1b1e"}, {"cluster_uuid": ""}, {"node_id": 2}]
        for callee in (None, *(own._replace(**other) for other in others)):
            with pytest.raises(PenstockError, match="this is node 1 of cluster 'production'") as refused:
                await delete(callee)
            assert refused.value.outcome is Outcome.RETRIABLE
        assert [topic.name for topic in await admin.list_topics()] == ["orders"]
        await delete(own)
        assert not await admin.list_topics()


@pytest.mark.nightly
async def test_a_node_of_a_lost_cluster_does_not_get_into_the_one_that_was_made_anew(tmp_path: Path) -> None:
    ports = free_ports(6)
    lost, anew = named_production(tmp_path / "lost", ports), named_production(tmp_path / "anew", ports)
    with running(lost):
        async with Admin(lost.bootstrap) as admin:
            await create_topic(admin, "of-the-lost", 1)
            uuid = (await admin.describe_cluster()).cluster_uuid
        await healthy(lost)
    with running(anew, 1, 2):
        async with Admin(anew.plan.nodes[0].client) as admin, Producer(anew.plan.nodes[0].client) as producer:
            await admin.create_topic("restored", 1, 2)
            lost.start([3])
            try:

                async def both_have_refused() -> bool:
                    logs = await asyncio.gather(
                        *(asyncio.to_thread(p.read_text) for p in (lost.log_path(3), anew.log_path(1)))
                    )
                    return all("another cluster of the same name" in log for log in logs)

                await poll_until(both_have_refused)
                await producer.send_and_wait("restored", b"x")
                described = await admin.describe_cluster()
            finally:
                lost.kill(3)
    assert described.cluster_uuid not in {"", uuid}
    assert [broker.node_id for broker in described.brokers] == [1, 2]
    assert [topic.name for topic in described.topics] == ["restored"]
