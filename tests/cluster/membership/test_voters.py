"""Voters come and go in a running cluster, whatever the configuration files say."""

import asyncio
from collections.abc import Callable

import pytest

from penstock.client import Admin, Producer
from penstock.client.local.cluster import DevCluster
from tests.cluster.conftest import CALM
from tests.cluster.reading import healthy
from tests.commands import Commands

pytestmark = pytest.mark.long


def voters(penstock: Commands) -> set[int]:
    """Who votes, as the cluster says."""
    return {one["node_id"] for one in penstock("cluster", "voters")["voters"]}


def test_the_controller_leaves_the_voters_for_another_node_and_may_fail_then(
    start_cluster: Callable[..., DevCluster], capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = start_cluster(4, **CALM)
    penstock = Commands(capsys, cluster.bootstrap)
    former = penstock("cluster", "voters")["controller"]
    assert penstock("cluster", "add-voter", "4", "--dry-run")["dry_run"] == {"node_id": 4, "voter": True}
    assert voters(penstock) == {1, 2, 3}
    penstock("cluster", "add-voter", "4", "--wait")
    penstock("cluster", "remove-voter", str(former), "--wait")
    left = {1, 2, 3, 4} - {former}
    assert voters(penstock) == left
    for node_id in cluster.node_ids:
        cluster.kill(node_id)
    cluster.start()  # with the files of before, which name 1, 2 and 3
    cluster.wait_serving()
    asyncio.run(healthy(cluster))
    assert voters(penstock) == left
    cluster.kill(former)
    cluster.kill(min(left))  # of the former voters, one is left: no majority
    penstock("topic", "create", "after", "--replication-factor", "1")


async def test_a_node_is_added_and_gets_a_share(
    start_cluster: Callable[..., DevCluster], capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = start_cluster(4, **CALM)
    penstock = Commands(capsys, cluster.bootstrap)
    removal = asyncio.create_task(asyncio.to_thread(penstock, "broker", "decommission", "4"))
    await asyncio.to_thread(cluster.stop, [4])
    assert (await removal)["removed"]
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
        await admin.create_topic("shared", partitions=8, replication_factor=1)
        for number in range(80):
            await producer.send("shared", b"." * 50_000, partition=number % 8)
    adding = asyncio.create_task(asyncio.to_thread(penstock, "broker", "add", "4", "--wait"))
    cluster.start([4])
    assert (await adding)["complete"]
    async with Admin(cluster.bootstrap) as admin:
        assert 4 in {partition.leader for partition in (await admin.describe_topic("shared")).partitions}
