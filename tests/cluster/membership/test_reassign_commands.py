"""`penstock topic reassign` and the other commands that move partitions, on real nodes and under writes."""

import asyncio
import signal
import time
from collections.abc import Callable
from typing import Any

import pytest

from penstock.client import Admin, Producer, TopicDescription
from penstock.client.local.cluster import DevCluster
from tests.cluster.conftest import CALM
from tests.cluster.reading import POLL_S, healthy, read_all
from tests.cluster.writing import Writer, check
from tests.commands import Commands

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., DevCluster]) -> DevCluster:
    """Four nodes whose preferred leaders do not return by themselves during the tests."""
    return start_cluster(4, **CALM)


def replicas_of(penstock: Commands, topic: str) -> list[list[int]]:
    (found,) = penstock("topic", "describe", topic)["topics"]
    return [one["replicas"] for one in found["partitions"]]


@pytest.mark.own_cluster
async def test_a_topic_moves_while_it_is_written_to(cluster: DevCluster, capsys: pytest.CaptureFixture[str]) -> None:
    penstock = Commands(capsys, cluster.bootstrap)

    async def run(*arguments: str) -> Any:
        return await asyncio.to_thread(penstock, *arguments)

    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, linger_ms=1) as producer:
        await admin.create_topic("moved", assignments=[[1, 2, 3], [2, 3, 1]])
        writer = Writer(producer, "moved")
        await writer.more(200)
        dry = await run("topic", "reassign", "moved", "--to", "2,3,4", "--dry-run")
        assert [(one["from"], one["to"]) for one in dry["moves"]] == [([1, 2, 3], [2, 3, 4]), ([2, 3, 1], [3, 4, 2])]
        assert [one.replicas for one in (await admin.describe_topic("moved")).partitions] == [(1, 2, 3), (2, 3, 1)]
        done = await run("topic", "reassign", "moved", "--to", "2,3,4", "--wait")
        assert done["complete"]
        described = (await admin.describe_topic("moved")).partitions
        assert [(one.replicas, one.isr) for one in described] == [((2, 3, 4), (2, 3, 4)), ((3, 4, 2), (2, 3, 4))]
        await writer.more(200)
        fewer = await run("topic", "alter", "moved", "--replication-factor", "2", "--wait")
        assert [len(one["to"]) for one in fewer["moves"]] == [2, 2]
        await run("topic", "alter", "moved", "--replication-factor", "4", "--wait")
        described = (await admin.describe_topic("moved")).partitions
        assert [(sorted(one.replicas), one.replicas[0]) for one in described] == [([1, 2, 3, 4], 2), ([1, 2, 3, 4], 3)]
        await writer.more(200)
        await writer.stop()
    assert writer.unknown == set()
    check(writer, await read_all(cluster.bootstrap, "moved"))


def test_the_throttle_is_set_shown_and_reset(cluster: DevCluster, capsys: pytest.CaptureFixture[str]) -> None:
    penstock = Commands(capsys, cluster.bootstrap)
    assert penstock("cluster", "throttle") == {"copy_bytes_per_second": None}
    assert penstock("cluster", "throttle", "50M") == {"copy_bytes_per_second": 50_000_000}
    assert penstock("cluster", "throttle", "unlimited") == {"copy_bytes_per_second": 0}
    assert penstock("cluster", "throttle", "--reset") == {"copy_bytes_per_second": None}


@pytest.mark.own_cluster
def test_a_move_that_does_not_end_is_shown_and_turned_back(
    cluster: DevCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    penstock = Commands(capsys, cluster.bootstrap)
    penstock("topic", "create", "stuck", "--replica-assignment", "1:2:3")
    cluster.signal(4, signal.SIGSTOP)
    try:
        assert not penstock("topic", "reassign", "stuck", "--to", "2,3,4")["complete"]
        (moving,) = penstock("topic", "reassignments", "stuck")["reassignments"]
        assert (moving["replicas"], moving["target"], moving["waiting_for"]) == ([1, 2, 3, 4], [2, 3, 4], [4])
        while_moving = asyncio.run(described(cluster, "stuck"))
        assert penstock("topic", "reassign", "stuck", "--cancel", "--wait")["cancelled"] == [0]
    finally:
        cluster.signal(4, signal.SIGCONT)
    assert replicas_of(penstock, "stuck") == [[1, 2, 3]]
    assert penstock("topic", "reassign", "stuck", "--cancel")["cancelled"] == []
    error = penstock("topic", "reassign", "stuck", "--cancel", "--partition", "0", code=1)["errors"]["stuck-0"]
    assert (error["reason"], "not being reassigned" in error["message"]) == ("INVALID_ARGUMENT", True)

    async def before_it_ended(*_: object) -> TopicDescription:
        return while_moving

    monkeypatch.setattr(Admin, "describe_topic", before_it_ended)
    ended = penstock("topic", "reassign", "stuck", "--cancel")
    assert (ended["cancelled"], "errors" in ended) == ([], False)


async def described(cluster: DevCluster, topic: str) -> TopicDescription:
    async with Admin(cluster.bootstrap) as admin:
        return await admin.describe_topic(topic)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("--to", "1,1"), "repeat a node"),
        (("--to", "1,9"), "nodes [9] have not registered"),
        (("--to", "1"), "fewer than min_insync_replicas 2"),
        (("--to", "1,2,4", "--partition", "7"), "there is no partition 7"),
        (("--to", "1,b"), "is not like 1,2,4"),
        ((), "give either --to or --cancel"),
    ],
)
def test_bad_requests_are_refused_and_change_nothing(
    cluster: DevCluster, capsys: pytest.CaptureFixture[str], arguments: tuple[str, ...], text: str
) -> None:
    penstock = Commands(capsys, cluster.bootstrap)
    penstock("topic", "create", "kept", "--replica-assignment", "1:2:3", "--if-not-exists")
    for dry_run in ((), ("--dry-run",)):
        assert text in penstock.text("topic", "reassign", "kept", *arguments, *dry_run, code=code_of(arguments))
    assert replicas_of(penstock, "kept") == [[1, 2, 3]]


def code_of(arguments: tuple[str, ...]) -> int:
    """Wrong usage, or a refusal by the cluster."""
    return 2 if not arguments or "1,b" in arguments else 1


@pytest.mark.own_cluster
def test_leaders_go_back_by_command_and_a_node_that_is_down_gets_nothing(
    cluster: DevCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    penstock = Commands(capsys, cluster.bootstrap)
    penstock("topic", "create", "led", "--replica-assignment", "4:1:2,4:2:3")
    penstock("topic", "create", "elsewhere", "--replica-assignment", "1:2:3")
    cluster.kill(4)
    while not any(one["fenced"] for one in penstock("broker", "list")["brokers"]):
        time.sleep(POLL_S)
    refused = penstock("topic", "reassign", "elsewhere", "--to", "2,3,4", code=1)["errors"]["elsewhere-0"]
    assert "nodes [4], which are down" in refused["message"]
    error = penstock("topic", "elect-leaders", "led", "--partition", "1", code=1)["errors"]["led-1"]
    assert (error["reason"], "is not in sync" in error["message"]) == ("LEADER_NOT_AVAILABLE", True)
    cluster.start([4])
    asyncio.run(healthy(cluster))
    assert 4 not in leaders(penstock, "led")
    assert ["led", 0] in penstock("topic", "elect-leaders")["partitions"]
    assert leaders(penstock, "led") == [4, 4]


def leaders(penstock: Commands, topic: str) -> list[int]:
    (found,) = penstock("topic", "describe", topic)["topics"]
    return [one["leader"] for one in found["partitions"]]
