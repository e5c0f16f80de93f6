"""Nodes that leave: checked before a restart, emptied, replaced by another, and forgotten; under writes."""

import asyncio
import contextlib
import time
from collections.abc import Callable

import grpc
import pytest

from penstock import __version__
from penstock._build import commit, with_commit
from penstock.client import Admin, Producer
from penstock.client.local.cluster import DevCluster
from penstock.client.network.http_proxy import DIRECT
from penstock.v1.backup_service_pb2 import RestoreBatchesRequest
from penstock.v1.backup_service_pb2_grpc import BackupServiceStub
from tests.cluster.conftest import CALM
from tests.cluster.reading import POLL_S, healthy, read_all
from tests.cluster.writing import Writer, check
from tests.commands import Commands
from tests.waiting import poll_until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., DevCluster]) -> DevCluster:
    """Three voters and another node."""
    return start_cluster(4, **CALM)


def wait_for_state(penstock: Commands, node: int, field: str) -> None:
    """Wait until the metadata says so of a node."""
    while not next(one[field] for one in penstock("broker", "list")["brokers"] if one["node_id"] == node):
        time.sleep(POLL_S)


def test_nodes_show_their_version_and_commit(cluster: DevCluster, capsys: pytest.CaptureFixture[str]) -> None:
    """So that one sees which of them are done in an upgrade."""
    penstock = Commands(capsys, cluster.bootstrap)
    asyncio.run(healthy(cluster))
    listed = [*penstock("broker", "list")["brokers"], *penstock("cluster", "voters")["voters"]]
    assert {(one["version"], one["commit"]) for one in listed} == {(__version__, commit() or None)}
    for command in (("broker", "list"), ("cluster", "describe"), ("cluster", "voters")):
        assert penstock.text(*command, "--format", "tsv").splitlines()[1].endswith(f"\t{commit()}")
    assert f"with Penstock {with_commit(__version__)}" in cluster.log_path(1).read_text()


@pytest.mark.own_cluster
def test_a_node_may_restart_only_while_the_others_carry_on(
    cluster: DevCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    penstock = Commands(capsys, cluster.bootstrap)
    penstock("topic", "create", "kept", "--replica-assignment", "1:2:3")
    penstock("topic", "create", "alone", "--replica-assignment", "4")
    asyncio.run(healthy(cluster))
    assert penstock("cluster", "restart-check", "2", "--dry-run")["may_go_offline"]
    assert penstock("cluster", "restart-check", "4", "--dry-run")["single_replicas"] == ["partition 0 of 'alone'"]
    cluster.kill(3)
    wait_for_state(penstock, 3, "fenced")
    found = penstock("cluster", "restart-check", "2", code=10)["objections"]
    assert any("partition 0 of 'kept' would be in sync only on [1]" in text for text in found)
    assert any("there would be no majority" in text for text in found)
    cluster.start([3])
    asyncio.run(healthy(cluster))
    assert penstock("cluster", "restart-check", "2")["may_go_offline"]
    assert penstock("cluster", "restart-check", "1", code=10)["objections"][0].startswith("node 2 was told")
    assert "reserved already" in penstock("cluster", "restart-check", "2", code=10)["objections"][0]
    assert penstock("cluster", "restart-check", "2", "--renew")["reserved_ms"] == 300_000
    assert penstock("cluster", "restart-check", "2", "--release")["released"]
    assert penstock("cluster", "restart-check", "1")["reserved_ms"] == 300_000
    assert "no node 9 is registered" in penstock("cluster", "restart-check", "9", code=1)["error"]["message"]


@pytest.mark.own_cluster
async def test_a_drain_is_undone_while_the_node_runs_and_is_written_to(
    cluster: DevCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    penstock = Commands(capsys, cluster.bootstrap)

    async def undrain(*options: str) -> bool:
        return bool((await asyncio.to_thread(penstock, "broker", "undrain", "2", *options))["was_draining"])

    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, linger_ms=1) as producer:
        await admin.create_topic("staying", assignments=[[2, 1], [1, 2], [2, 3]])
        writer = Writer(producer, "staying")
        await writer.more(100)
        assert not await undrain()
        await admin.retire_broker(2)
        assert await admin.undrain_broker(2, validate_only=True)
        assert await undrain("--dry-run")
        assert [one.node_id for one in await admin.list_brokers() if one.draining] == [2]
        assert await undrain()
        assert not await admin.undrain_broker(2)
        assert [(one.draining, one.voter) for one in await admin.list_brokers() if one.node_id == 2] == [(False, True)]
        await writer.more(100)
        await writer.stop()
        assert writer.unknown == set()
        check(writer, await read_all(cluster.bootstrap, "staying"))
        await admin.delete_topic("staying")
    drained = await asyncio.to_thread(penstock.text, "broker", "drain", "2", "--wait")
    assert drained.splitlines()[-1] == "node 2 is draining until `penstock broker undrain 2` or its next start"
    assert await undrain()
    assert cluster.log_path(2).read_text().count("serves clients at") == 1
    refused = await asyncio.to_thread(penstock.text, "broker", "undrain", "9", code=1)
    assert "no node 9 is registered" in refused


async def test_health_says_whether_a_restore_runs_whichever_node_it_sends_to(cluster: DevCluster) -> None:
    async with Admin(cluster.bootstrap) as admin:

        async def warning() -> str:
            return next(one.message for one in (await admin.health()).warnings if one.reason == "RESTORE_UNFINISHED")

        topic = await admin.create_topic("restored", assignments=[[3]], config={"restoring": "nightly"})
        await healthy(cluster)
        assert "'nightly', and not complete: restored; whether it still runs is not known" in await warning()
        request = RestoreBatchesRequest(topic_id=topic.topic_id, backup="nightly")

        async def is_sent() -> bool:
            async with grpc.aio.insecure_channel(cluster.plan.nodes[2].client, [DIRECT]) as channel:
                with contextlib.suppress(grpc.aio.AioRpcError):  # it does not know the topic yet
                    return await BackupServiceStub(channel).RestoreBatches(request) is not None
            return False

        await poll_until(is_sent)
        assert "so it still runs or has just stopped" in await warning()
        await admin.delete_topic("restored")


@pytest.mark.own_cluster
async def test_a_node_is_replaced_drained_and_decommissioned_while_its_partitions_are_written_to(
    cluster: DevCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    penstock = Commands(capsys, cluster.bootstrap)
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, linger_ms=1) as producer:

        async def nodes() -> list[tuple[int, ...]]:
            return [one.replicas for one in (await admin.describe_topic("leaving")).partitions]

        await admin.create_topic("leaving", assignments=[[4, 1], [2, 4], [1, 2]])
        writer = Writer(producer, "leaving")
        await writer.more(100)
        assert (await asyncio.to_thread(penstock, "broker", "replace", "4", "3", "--wait"))["complete"]
        assert await nodes() == [(3, 1), (2, 3), (1, 2)]
        refused = await asyncio.to_thread(penstock.text, "broker", "replace", "3", "4", "--dry-run", code=1)
        assert "node 4 is draining" in refused
        await asyncio.to_thread(penstock, "topic", "reassign", "leaving", "--partition", "2", "--to", "4,1", "--wait")
        await writer.more(100)
        refused = await asyncio.to_thread(penstock.text, "broker", "decommission", "1", code=1)
        assert "node 1 is a voter" in refused
        removal = asyncio.create_task(asyncio.to_thread(penstock, "broker", "decommission", "4"))

        async def is_empty() -> bool:
            return not any(4 in replicas for replicas in await nodes())

        await poll_until(is_empty)
        await writer.more(100)
        await asyncio.to_thread(cluster.stop, [4])
        assert await removal == {"node_id": 4, "removed": True}
        assert [broker.node_id for broker in await admin.list_brokers()] == [1, 2, 3]
        await writer.more(100)
        await writer.stop()
    assert writer.unknown == set()
    check(writer, await read_all(cluster.bootstrap, "leaving"))
