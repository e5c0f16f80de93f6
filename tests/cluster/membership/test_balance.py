"""`penstock cluster balance` with an added node: it goes on when the command and the controller have ended."""

import asyncio
import signal
from collections import Counter
from collections.abc import Callable
from random import Random

import pytest

from penstock.client import Admin, Producer
from penstock.client.local.cluster import DevCluster
from tests.cluster.conftest import CALM
from tests.cluster.reading import controller_of, healthy, read_all
from tests.cluster.writing import Writer, check
from tests.commands import Commands
from tests.waiting import poll_until

pytestmark = pytest.mark.long

PARTITIONS = 6
VALUE = 50_000
VALUES = 20
"""In each partition."""
PACED = {"copy_bytes_per_second": 1, "tail_cache_bytes": 100_000}
"""No move would end, if the throttle of the cluster did not replace this one."""


async def fill(bootstrap: str) -> None:
    """Write so much that it is no longer in memory."""
    rng = Random(7)
    async with Producer(bootstrap) as producer:
        for partition in range(PARTITIONS):
            for _ in range(VALUES):
                await producer.send("orders", rng.randbytes(VALUE), partition=partition)


async def test_a_new_node_gets_its_share_though_the_controller_fails(
    start_cluster: Callable[..., DevCluster], capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = start_cluster(4, **PACED, **CALM | {"preferred_leader_delay_ms": 100})
    penstock = Commands(capsys, cluster.bootstrap)
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, linger_ms=1) as producer:
        nodes = [[1, 2, 3], [2, 3, 1], [3, 1, 2]] * (PARTITIONS // 3)
        await admin.create_topic("orders", assignments=nodes)
        await admin.create_topic("written", assignments=[[1, 2, 3]])
        await admin.set_copy_throttle(2_000_000)
        await fill(cluster.bootstrap)
        writer = Writer(producer, "written")
        await writer.more(100)
        dry = await asyncio.to_thread(penstock, "cluster", "balance", "--dry-run")
        assert dry["copy_bytes"] >= 3 * VALUE * VALUES
        cluster.signal(4, signal.SIGSTOP)  # so that nothing is complete before the controller ends
        try:
            begun = await asyncio.to_thread(penstock, "cluster", "balance")
            assert len(begun["moves"]) >= 3
            controller = await controller_of(admin)
            cluster.kill(controller)
            await writer.more(100)
        finally:
            cluster.signal(4, signal.SIGCONT)
        cluster.start([controller])

        async def is_complete() -> bool:
            return not await admin.list_reassignments()

        await poll_until(is_complete)
        await writer.more(100)
        await writer.stop()
        await healthy(cluster)
        partitions = (await admin.describe_topic("orders")).partitions
        assert 4 <= Counter(node for one in partitions for node in one.replicas)[4] <= 5

        async def leads() -> bool:
            """Partitions of which topic depends on how large their logs are exactly."""
            topics = [await admin.describe_topic(name) for name in ("orders", "written")]
            return 4 in {one.leader for topic in topics for one in topic.partitions}

        await poll_until(leads)
    check(writer, await read_all(cluster.bootstrap, "written"))
    kept = await read_all(cluster.bootstrap, "orders")
    assert {len(rows) for rows in kept.values()} == {VALUES}
