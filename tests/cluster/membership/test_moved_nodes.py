"""All nodes of a cluster come back at other addresses, as after a move to another network."""

import asyncio
from collections.abc import Callable
from dataclasses import replace

import pytest

from penstock.client import Admin, blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.reading import POLL_S, create_topic, healthy

pytestmark = pytest.mark.nightly


def test_a_cluster_whose_nodes_have_moved_serves_its_records(start_cluster: Callable[..., DevCluster]) -> None:
    cluster = start_cluster(**CALM)
    with blocking.Admin(cluster.bootstrap) as admin, blocking.Producer(cluster.bootstrap) as producer:
        admin.create_topic("kept", 1, 3)
        producer.send_and_wait("kept", b"before")
    cluster.stop()
    # The old ports stay out of use: nobody could tell a move from a restart otherwise.
    ports = [port for port in free_ports(12) if not any(port in node.ports for node in cluster.plan.nodes)]
    moved = [
        replace(node, client_port=client, peer_port=peer)
        for node, client, peer in zip(cluster.plan.nodes, ports[::2], ports[1::2], strict=False)
    ]
    cluster.save_plan(replace(cluster.plan, nodes=tuple(moved)))
    cluster.start()
    cluster.wait_serving()
    with blocking.Producer(cluster.bootstrap) as producer:
        producer.send_and_wait("kept", b"after")
    values: list[bytes | None] = []
    with blocking.Consumer(cluster.bootstrap, topics=["kept"], start="earliest") as consumer:
        while len(values) < 2:
            values += [record.value for record in consumer.poll()]
    assert values == [b"before", b"after"]


async def test_a_node_without_a_vote_runs_on_while_all_voters_move(start_cluster: Callable[..., DevCluster]) -> None:
    cluster = start_cluster(nodes=4)
    voters = [node.node_id for node in cluster.plan.voters]
    for node_id in voters:
        cluster.kill(node_id)
    ports = dict(zip(voters, free_ports(len(voters)), strict=True))
    moved = [replace(node, peer_port=ports.get(node.node_id, node.peer_port)) for node in cluster.plan.nodes]
    cluster.save_plan(replace(cluster.plan, nodes=tuple(moved)))
    cluster.start(voters)
    await asyncio.to_thread(cluster.wait_serving, voters)
    async with asyncio.timeout(60), Admin(cluster.plan.nodes[0].client) as admin:
        await create_topic(admin, "news", 1)
        async with Admin(cluster.plan.nodes[3].client) as observer:
            while "news" not in [topic.name for topic in (await observer.describe_cluster()).topics]:  # noqa: ASYNC110  it is another process's state
                await asyncio.sleep(POLL_S)
        await healthy(cluster)
