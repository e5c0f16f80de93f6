"""Topics that are created or deleted while one of three nodes is down are complete, or gone, when it is back."""

import asyncio
import time

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from tests.cluster.reading import POLL_S, healthy
from tests.commands import Commands

pytestmark = pytest.mark.long

DOWN = 2


@pytest.mark.own_cluster
def test_replicas_on_a_node_that_is_down_are_planned_shown_and_filled_when_it_is_back(
    calm_cluster: DevCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, penstock = calm_cluster, Commands(capsys, calm_cluster.bootstrap)
    asyncio.run(healthy(cluster))
    cluster.kill(DOWN)
    while not any(one["fenced"] for one in penstock("broker", "list")["brokers"]):
        time.sleep(POLL_S)
    missing = [{"node_id": DOWN, "partitions": [0, 1, 2], "down": True, "cause": "down"}]
    create = ("topic", "create", "orders", "--partitions", "3", "--replication-factor", "3")
    assert penstock(*create, "--dry-run")["missing_replicas"] == missing
    assert penstock.text(*create).splitlines() == [
        "topic orders created: 3 partitions, 3 replicas",
        f"node {DOWN} is down: 3 partitions will have a replica there as soon as it is back",
    ]
    extended = penstock("topic", "add-partitions", "orders", "--partitions", "4")
    assert extended["missing_replicas"] == [
        {"node_id": DOWN, "partitions": [0, 1, 2, 3], "down": True, "cause": "down"}
    ]
    assert f"node {DOWN} is down: 4 partitions" in penstock.text("topic", "describe", "orders")
    problems = penstock("cluster", "health", code=10)["problems"]
    behind = [one["message"] for one in problems if one["reason"] == "UNDER_REPLICATED"]
    assert len(behind) == 4
    assert all(f"[{DOWN}] are fenced and get what they lack when they are back" in message for message in behind)
    with blocking.Producer(cluster.bootstrap) as producer:
        for partition in range(4):
            producer.send("orders", b"v", partition=partition).result()
    cluster.start([DOWN])
    asyncio.run(healthy(cluster))
    (topic,) = penstock("topic", "describe", "orders", "--replicas")["topics"]
    assert topic["missing_replicas"] == []
    assert [one["isr"] for one in topic["partitions"]] == [[1, 2, 3]] * 4
    assert [[log["record_count"] for log in one["logs"]] for one in topic["partitions"]] == [[1, 1, 1]] * 4


@pytest.mark.own_cluster
def test_a_topic_that_was_deleted_while_a_node_was_down_leaves_nothing_there(
    calm_cluster: DevCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster, penstock = calm_cluster, Commands(capsys, calm_cluster.bootstrap)
    asyncio.run(healthy(cluster))
    penstock("topic", "create", "secrets", "--replication-factor", "3")
    with blocking.Producer(cluster.bootstrap) as producer:
        producer.send("secrets", b"v").result()
    cluster.kill(DOWN)
    penstock("topic", "delete", "secrets", "--yes")
    cluster.start([DOWN])
    asyncio.run(healthy(cluster))
    while penstock("broker", "logs", str(DOWN), "--strays")["logs"]:
        time.sleep(POLL_S)
