"""Clusters of released versions are upgraded: node by node from 0.22 on, and with a full stop from earlier ones."""

import asyncio
import contextlib
import json
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from penstock.cli import run
from penstock.client import Admin, Producer, TopicPartition
from penstock.client.local.cluster import PENSTOCKD, DevCluster, DevClusterError
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.raft.metadata.command import OLDEST_LEVEL
from tests.cluster.conftest import CALM
from tests.cluster.queues.queueing import OK, raw_queue
from tests.cluster.reading import healthy, read_all
from tests.cluster.writing import check
from tests.nodes import running
from tests.released.released_code import unpack_code
from tests.released.releases import PROMISED, RELEASES
from tests.waiting import poll_until

pytestmark = pytest.mark.long

APPLICATION = str(Path(__file__).with_name("application.py"))
LINE_BYTES = 1 << 28
STOP_S = 90.0
V0_12, V0_21 = "ab8de40", "f43eb76"
TOO_OLD = RELEASES[: -len(PROMISED)]
"""The releases whose nodes do not run beside today's."""
Work = Callable[[str], Awaitable[list[str]]]
"""Sends a word to all applications, and gives their answers."""


class Place(NamedTuple):
    """Where a record was acknowledged."""

    partition: int
    offset: int


class Running:
    """An application that works until it is told to end."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def ask(self, word: str) -> str:
        """Send a line and return the answer. An application that a client's error has ended gives none."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(f"{word}\n".encode())
        answer = await self._process.stdout.readline()
        assert answer, "the application has ended: its standard error says why"
        return answer.decode()


@contextlib.asynccontextmanager
async def application(cluster: DevCluster, topic: str, code: str) -> AsyncIterator[Running]:
    """Run application.py with the Penstock in the folder `code`."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", APPLICATION, cluster.bootstrap, topic),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=LINE_BYTES,
        env=os.environ | {"PYTHONPATH": code},
    )
    try:
        yield Running(process)
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def compare(cluster: DevCluster, topic: str, told: dict[str, Any]) -> None:
    """Compare what an application was told with what is there."""
    found = await read_all(cluster.bootstrap, topic)
    acknowledged = {value.encode(): Place(*place) for value, place in told["written"].items()}
    check(SimpleNamespace(acknowledged=acknowledged), found)
    read = {(partition, offset): value.encode() for partition, offset, value in told["read"]}
    assert read == {(place.partition, offset): value for place, rows in found.items() for offset, value in rows}


async def stop(cluster: DevCluster, work: Work, node_id: int) -> None:
    """Stop the node as the documentation says. It hands over its leaderships while applications are at full speed."""
    await healthy(cluster)
    async with Admin(cluster.bootstrap) as admin:

        async def may_stop() -> bool:
            return not (await admin.check_downtime(node_id)).objections

        await poll_until(may_stop)
    await work("hurry")
    assert await asyncio.to_thread(cluster.stop, [node_id], STOP_S) == []
    await work("more")


async def start(cluster: DevCluster, node_id: int, program: Sequence[str]) -> None:
    cluster.program = program
    cluster.start([node_id])
    await asyncio.to_thread(cluster.wait_serving)


async def upgrade(cluster: DevCluster, work: Work, node_id: int) -> None:
    await stop(cluster, work, node_id)
    await start(cluster, node_id, PENSTOCKD)


async def do_a_job(cluster: DevCluster) -> None:
    async with raw_queue(cluster, create=False, letters=False) as queue:
        await queue.send(b"job")
        assert await queue.settle(await queue.take_exactly(1)) == [OK]


def program_of(release: str) -> Sequence[str]:
    return "env", f"PYTHONPATH={unpack_code(release)}", *PENSTOCKD


def cluster_of(release: str, tmp_path: Path) -> DevCluster:
    return DevCluster.create(tmp_path / "cluster", make_plan(free_ports(6), limits=CALM), program_of(release))


async def stop_all_and_start(cluster: DevCluster, program: Sequence[str], node_ids: Sequence[int] = (1, 2, 3)) -> None:
    assert await asyncio.to_thread(cluster.stop, None, STOP_S) == []
    cluster.program = program
    cluster.start(node_ids)
    await asyncio.to_thread(cluster.wait_serving, node_ids)


async def level_of(cluster: DevCluster) -> int:
    async with Admin(cluster.bootstrap) as admin:
        return (await admin.describe_cluster()).feature_level


async def command(cluster: DevCluster, *words: object) -> None:
    assert await asyncio.to_thread(run, (*map(str, words), "-b", cluster.bootstrap)) == 0


async def use_what_a_low_level_lacks(cluster: DevCluster, tmp_path: Path) -> None:
    """Today's client needs no fallback at nodes of 0.22 or later, whatever the level of their cluster."""
    await command(cluster, "cluster", "status")
    await command(cluster, "cluster", "restart-check", 1, "--dry-run")
    await command(cluster, "backup", "create", tmp_path / "backup")
    await do_a_job(cluster)


@pytest.mark.parametrize(
    ("founder", "release"),
    [
        (V0_21, PROMISED[0]),  # its cluster is still at feature level 23
        pytest.param(V0_12, PROMISED[0], marks=pytest.mark.nightly),
        *(pytest.param(one, one, marks=pytest.mark.nightly) for one in PROMISED),
    ],
)
async def test_no_application_notices_a_rolling_upgrade_and_every_record_stays_in_its_place(
    tmp_path: Path, founder: str, release: str
) -> None:
    cluster, former = cluster_of(founder, tmp_path), program_of(release)
    with running(cluster):
        if founder != release:
            await stop_all_and_start(cluster, former)
        async with AsyncExitStack() as stack:
            admin = await stack.enter_async_context(Admin(cluster.bootstrap))
            applications = {}
            for topic, code in (("released", str(unpack_code(release))), ("today", os.environ.get("PYTHONPATH", ""))):
                await admin.create_topic(topic, partitions=3, replication_factor=3)
                applications[topic] = await stack.enter_async_context(application(cluster, topic, code))

            async def work(word: str = "more") -> list[str]:
                return await asyncio.gather(*(each.ask(word) for each in applications.values()))

            await work()
            await use_what_a_low_level_lacks(cluster, tmp_path)
            described = await admin.describe_cluster()
            assert (described.feature_level == 23) == (founder in TOO_OLD)
            first, second, last = sorted(cluster.node_ids, key=lambda node_id: node_id == described.controller)
            await upgrade(cluster, work, first)  # it asks a controller of the release to raise a low level
            await upgrade(cluster, work, second)
            assert await level_of(cluster) == max(described.feature_level, OLDEST_LEVEL)
            await stop(cluster, work, second)
            await start(cluster, second, former)  # the release reads the disk that today's version has written
            for node_id in (second, last):
                await upgrade(cluster, work, node_id)
            await healthy(cluster)
            await work()
            for topic, told in zip(applications, await work("end"), strict=True):
                await compare(cluster, topic, json.loads(told))


async def write(cluster: DevCluster, topic: str, value: bytes) -> None:
    async with Producer(cluster.bootstrap) as producer:
        for partition in range(3):
            await (await producer.send(topic, value, partition=partition))


async def values_in(cluster: DevCluster, topic: str) -> list[list[bytes]]:
    return [[value for _, value in rows] for rows in (await read_all(cluster.bootstrap, topic)).values()]


async def fill(cluster: DevCluster, release: str) -> None:
    """Let the release's own client make the topic `t`, with the record `old` in each partition."""
    script = f"""
import asyncio
from penstock.client import Admin, Producer
async def main():
    async with Admin({cluster.bootstrap!r}) as admin, Producer({cluster.bootstrap!r}) as producer:
        await admin.create_topic("t", partitions=3, replication_factor=3)
        for partition in range(3):
            await (await producer.send("t", b"old", partition=partition))
asyncio.run(main())
"""
    environment = os.environ | {"PYTHONPATH": str(unpack_code(release))}
    process = await asyncio.create_subprocess_exec(sys.executable, "-P", "-c", script, env=environment)
    assert await process.wait() == 0


@pytest.mark.parametrize(
    "release", [TOO_OLD[0], *(pytest.param(one, marks=pytest.mark.nightly) for one in TOO_OLD[1:])]
)
async def test_after_a_full_stop_the_others_serve_without_a_node_that_comes_late(tmp_path: Path, release: str) -> None:
    with running(cluster_of(release, tmp_path)) as cluster:
        former = cluster.program
        await fill(cluster, release)
        await asyncio.to_thread(cluster.stop, [3], STOP_S)  # the node that stops last may be a partition's only copy
        await stop_all_and_start(cluster, PENSTOCKD, (1, 2))
        await write(cluster, "t", b"new")
        assert await values_in(cluster, "t") == [[b"old", b"new"]] * 3
        assert await level_of(cluster) == OLDEST_LEVEL

        cluster.program = former
        cluster.start([3])

        async def is_told() -> bool:
            logs = "".join(cluster.log_path(node_id).read_text() for node_id in cluster.node_ids)
            return "stop all nodes" in logs or "upgrade this node" in logs

        await poll_until(is_told)
        await asyncio.to_thread(cluster.kill, 3)
        await start(cluster, 3, PENSTOCKD)
        await healthy(cluster)
        await do_a_job(cluster)


@pytest.mark.nightly
async def test_a_node_that_never_returns_after_a_full_stop_can_be_removed(tmp_path: Path) -> None:
    release = TOO_OLD[0]  # its feature level knows neither changes of voters nor removals
    with running(cluster_of(release, tmp_path)) as cluster:
        await fill(cluster, release)
        await asyncio.to_thread(cluster.stop, [3], STOP_S)
        await stop_all_and_start(cluster, PENSTOCKD, (1, 2))
        async with Admin(cluster.bootstrap) as admin:
            (warning,) = (one for one in (await admin.health()).warnings if one.reason == "MIXED_VERSIONS")
            assert "on [3]" in warning.message
            await command(cluster, "cluster", "remove-voter", 3, "--wait")
            await admin.reassign_partitions({TopicPartition("t", partition): [1, 2] for partition in range(3)})
            await command(cluster, "broker", "decommission", 3)
            assert [broker.node_id for broker in await admin.list_brokers()] == [1, 2]
        assert await values_in(cluster, "t") == [[b"old"]] * 3


async def test_a_single_new_node_in_a_running_cluster_of_0_21_says_what_to_do_and_can_go_back(tmp_path: Path) -> None:
    with running(cluster_of(V0_21, tmp_path)) as cluster:
        former, level = cluster.program, await level_of(cluster)
        await fill(cluster, V0_21)
        await asyncio.to_thread(cluster.stop, [3], STOP_S)
        with pytest.raises(DevClusterError, match=r"nodes \[1, 2\] have a version before 0\.22.* stop all nodes"):
            await start(cluster, 3, PENSTOCKD)
        await start(cluster, 3, former)
        await healthy(cluster)
        assert (await level_of(cluster), await values_in(cluster, "t")) == (level, [[b"old"]] * 3)
