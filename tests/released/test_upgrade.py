"""A cluster of a released version is upgraded node by node, while applications of both versions use it."""

import asyncio
import contextlib
import json
import os
import sys
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from uuid import uuid4

import grpc
import pytest

from penstock.client import Admin
from penstock.client.local.cluster import PENSTOCKD, DevCluster, DevClusterError
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.v1.topic_service_pb2 import CreateTopicRequest
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from tests.cluster.conftest import CALM
from tests.cluster.groups.grouping import Nodes, failure_of
from tests.cluster.mirrors.mirror_calls import Mirrored
from tests.cluster.queues.queueing import OK, raw_queue
from tests.cluster.reading import healthy, read_all
from tests.cluster.writing import check
from tests.nodes import running
from tests.released.released_code import unpack_code
from tests.released.releases import RELEASES, SINCE_MIRRORS, SINCE_TIERS
from tests.waiting import poll_until

pytestmark = pytest.mark.long

APPLICATION = str(Path(__file__).with_name("application.py"))
LINE_BYTES = 1 << 28
STOP_S = 90.0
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


async def go_back(cluster: DevCluster, work: Work, node_id: int, former: Sequence[str]) -> None:
    """The former version refuses the migrated store, and copies everything to an empty disk."""
    await stop(cluster, work, node_id)
    store = cluster.data_dir(node_id) / "store"
    before = await asyncio.to_thread(digests, store)
    with pytest.raises(DevClusterError, match=r"has format 6, .* up to \d; start it with the version that wrote"):
        await start(cluster, node_id, former)
    assert await asyncio.to_thread(digests, store) == before
    await asyncio.to_thread(cluster.replace_disk, node_id)
    await start(cluster, node_id, former)


async def check_refusals(cluster: DevCluster) -> None:
    """Queues and mirrors are refused while a node lacks them."""
    async with raw_queue(cluster, create=False, letters=False) as queue:
        with pytest.raises(PenstockError, match="UNSUPPORTED: this needs feature level 13"):
            await queue.take()
    async with Nodes(cluster) as nodes:  # a controller of the former version would make an ordinary topic
        assert "needs feature level 14" in (await failure_of(Mirrored(nodes).create())).message


async def check_level_15(cluster: DevCluster, *, is_reached: bool) -> None:
    """Node 1 has today's version. A controller of the former one would make a topic without the setting."""
    request = CreateTopicRequest(name=f"finished-{uuid4().hex}", config={"finished_retention_time": {}})
    async with grpc.aio.insecure_channel(cluster.bootstrap.split(",")[0]) as channel:
        with contextlib.nullcontext() if is_reached else pytest.raises(PenstockError, match="needs feature level 15"):
            created = await answer_of(TopicServiceStub(channel).CreateTopic(request, timeout=STOP_S))
            assert created.topic.config.HasField("finished_retention_time")


async def do_a_job(cluster: DevCluster) -> None:
    async with raw_queue(cluster, create=False, letters=False) as queue:
        await queue.send(b"job")
        assert await queue.settle(await queue.take_exactly(1)) == [OK]


def digests(store: Path) -> dict[Path, int]:
    """Leaves out LMDB's table of readers, which each process starts anew."""
    files = (file for file in store.rglob("*") if file.is_file() and file.name != "lock.mdb")
    return {file: zlib.crc32(file.read_bytes()) for file in files}


@pytest.mark.parametrize(
    "release", [*(pytest.param(older, marks=pytest.mark.nightly) for older in RELEASES[:-1]), RELEASES[-1]]
)
async def test_no_application_notices_an_upgrade_and_every_record_stays_in_its_place(
    tmp_path: Path, release: str
) -> None:
    released, today = str(unpack_code(tmp_path / "released", release)), os.environ.get("PYTHONPATH", "")
    plan = make_plan(free_ports(6), limits=CALM)
    former = ("env", f"PYTHONPATH={released}", *PENSTOCKD)
    cluster = DevCluster.create(tmp_path / "cluster", plan, former)
    with running(cluster):
        async with AsyncExitStack() as stack:
            admin = await stack.enter_async_context(Admin(cluster.bootstrap))
            applications = {}
            for topic, code in (("released", released), ("today", today)):
                await admin.create_topic(topic, partitions=3, replication_factor=3)
                applications[topic] = await stack.enter_async_context(application(cluster, topic, code))

            async def work(word: str = "more") -> list[str]:
                return await asyncio.gather(*(each.ask(word) for each in applications.values()))

            async def has_uuid() -> bool:
                return bool((await admin.describe_cluster()).cluster_uuid)

            await work()
            for node_id in (1, 2):
                await upgrade(cluster, work, node_id)
                await work()
            await check_level_15(cluster, is_reached=release in SINCE_TIERS)
            if release in SINCE_MIRRORS:  # The former version reads the disk that today's has written.
                await do_a_job(cluster)
                await stop(cluster, work, 2)
                await start(cluster, 2, former)
            else:
                await check_refusals(cluster)
                await go_back(cluster, work, 2, former)  # possible while one node has the former version
            await work()
            assert await has_uuid() == (release in SINCE_MIRRORS)
            for node_id in (2, 3):
                await upgrade(cluster, work, node_id)
                await work()
            await poll_until(has_uuid)
            await admin.set_quota({"producer_byte_rate": 1e9}, client_id="")
            await do_a_job(cluster)
            await check_level_15(cluster, is_reached=True)
            await healthy(cluster)
            await work()
            for topic, told in zip(applications, await work("end"), strict=True):
                await compare(cluster, topic, json.loads(told))
