"""Three machines with two real nodes each: the loss of a whole machine loses no acknowledged record."""

import asyncio
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.client import Admin, Producer
from penstock.client.local import cluster as local
from penstock.client.local.plan import ClusterPlan, NodePlan, make_plan, node_config
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.reading import controller_of, healthy, read_all
from tests.cluster.writing import Writer, check
from tests.commands import Commands
from tests.nodes import formatted, running
from tests.waiting import poll_until

pytestmark = pytest.mark.long

MACHINES = dict(enumerate("abcabc", 1))


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[local.DevCluster]:
    def config(plan: ClusterPlan, node: NodePlan, data_dir: Path) -> str:
        return f'machine = "{MACHINES[node.node_id]}"\n{node_config(plan, node, data_dir)}'

    monkeypatch.setattr(local, "node_config", config)
    monkeypatch.setattr(ClusterPlan, "voters", property(lambda plan: plan.nodes[:3]))
    with running(formatted(tmp_path, make_plan(free_ports(12), limits=CALM))) as started:
        yield started
    started.delete()


async def lose_the_controllers_machine(cluster: local.DevCluster) -> str:
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
        writer = Writer(producer, "orders")
        await writer.more(500)
        lost = MACHINES[await controller_of(admin)]
        nodes = {node for node, machine in MACHINES.items() if machine == lost}
        for node in nodes:
            cluster.signal(node, signal.SIGKILL)

        async def are_fenced() -> bool:
            return {one.node_id for one in await admin.list_brokers() if one.fenced} == nodes

        await poll_until(are_fenced)
        await writer.more(1000)
        await writer.stop()
        await admin.create_topic("later", partitions=12)
        for topic in await admin.list_topics():
            assert all(sorted(MACHINES[node] for node in one.replicas) == ["a", "b", "c"] for one in topic.partitions)
    check(writer, await read_all(cluster.bootstrap, "orders"))
    return lost


def test_acknowledged_records_survive_a_machine(cluster: local.DevCluster, capsys: pytest.CaptureFixture[str]) -> None:
    penstock = Commands(capsys, cluster.bootstrap)
    penstock("topic", "create", "orders", "--partitions", "12")
    asyncio.run(healthy(cluster))
    assert penstock("cluster", "restart-check", "--machine", "a")["node_ids"] == [1, 4]
    moves = penstock("broker", "drain", "4", "--wait", "--yes")["moves"]
    assert {(*(set(move["to"]) - set(move["from"])),) for move in moves} == {(1,)}
    assert penstock("broker", "undrain", "--machine", "a")["was_draining"]
    assert penstock("cluster", "rebalance", "--wait")["complete"]
    asyncio.run(healthy(cluster))
    lost = asyncio.run(lose_the_controllers_machine(cluster))
    assert penstock("cluster", "restart-check", "--machine", "b" if lost == "a" else "a", code=10)["objections"]
