"""A node gives its store's free room back under traffic, and comes back by itself; the others are served meanwhile."""

import asyncio
import json
from collections.abc import Callable

import pytest

from penstock.client import Admin, Consumer, Producer, UnavailableError
from penstock.client.local.cluster import DevCluster
from penstock.protocol.reasons import Reason
from tests.cluster.conftest import CALM
from tests.cluster.reading import create_topic, healthy, read_all
from tests.cluster.writing import Writer, check
from tests.commands import Result, run_process_async
from tests.waiting import poll_until

pytestmark = pytest.mark.long

MIB = 1 << 20
VALUE = b"v" * 100_000
VALUES = 100
TRIMMED = 9
MARK = b"to be trimmed"
WAIT_S = 200


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., DevCluster]) -> DevCluster:
    """Nodes that take their time for an orderly end."""
    return start_cluster(shutdown_grace_ms=60_000, **CALM)


async def penstock(cluster: DevCluster, *arguments: str) -> Result:
    return await run_process_async(*arguments, "-b", cluster.bootstrap, code=None, timeout_s=WAIT_S)


async def leave_free_room(admin: Admin, producer: Producer, node_id: int) -> None:
    """Trim so little of a segment that the node would keep it for a day, and wait until it has done so."""
    await create_topic(admin, "trimmed", 1)
    for _ in range(TRIMMED):
        await (await producer.send("trimmed", MARK + VALUE))
    await asyncio.gather(*[await producer.send("trimmed", VALUE) for _ in range(VALUES)])
    before = await admin.store_room(node_id)
    await admin.trim_topic("trimmed", {0: TRIMMED})

    async def swept() -> bool:
        room = await admin.store_room(node_id)
        return room.disk_bytes - room.used_bytes > before.disk_bytes - before.used_bytes + MIB / 2

    await poll_until(swept)


def has_trimmed_records(cluster: DevCluster, node_id: int) -> bool:
    return any(MARK in file.read_bytes() for file in cluster.data_dir(node_id).glob("store/segments/*"))


async def follow(consumer: Consumer, seen: dict[int, list[bytes]]) -> None:
    while True:
        for record in await consumer.poll(1_000, timeout=1.0):
            assert record.value is not None
            rows = seen.setdefault(record.partition, [])
            assert record.offset == len(rows)
            rows.append(record.value)


@pytest.mark.own_cluster
async def test_a_node_compacts_its_store_while_records_come_and_go(cluster: DevCluster) -> None:
    node_id = 2
    seen: dict[int, list[bytes]] = {}
    async with (
        Admin(cluster.bootstrap) as admin,
        Producer(cluster.bootstrap, linger_ms=1) as producer,
        Consumer(cluster.bootstrap) as consumer,
    ):
        await create_topic(admin, "kept", 6)
        await leave_free_room(admin, producer, node_id)
        await consumer.assign_topics(["kept"], start="earliest")
        follower = asyncio.create_task(follow(consumer, seen))
        writer = Writer(producer, "kept")
        await writer.more(300)
        await healthy(cluster)
        process = cluster.process(node_id)
        assert has_trimmed_records(cluster, node_id)

        dry = await penstock(cluster, "broker", "compact-store", str(node_id), "--dry-run", "--format", "json")
        assert dry[0] == 0, dry
        compacting = asyncio.create_task(
            penstock(cluster, "broker", "compact-store", str(node_id), "--yes", "--format", "json")
        )
        while not compacting.done():
            await writer.more(100)
        code, out, err = await compacting
        assert code == 0, (out, err)
        await writer.more(300)

        done, could = json.loads(out), json.loads(dry[1])
        assert could["before"]["disk_bytes"] - could["before"]["used_bytes"] > MIB / 2
        assert done["given_back_bytes"] == max(0, done["before"]["disk_bytes"] - done["after"]["disk_bytes"])
        assert done["after"]["disk_bytes"] - done["after"]["used_bytes"] < MIB / 2
        assert not has_trimmed_records(cluster, node_id)
        assert cluster.process(node_id) == process
        assert "compacted the store from" in cluster.log_path(node_id).read_text()
        for topic in (await admin.describe_cluster()).topics:
            assert all(node_id in partition.isr for partition in topic.partitions)
        await healthy(cluster)
        await writer.stop()

        async def all_seen() -> bool:
            return sum(map(len, seen.values())) >= len(writer.acknowledged)

        await poll_until(all_seen)
        follower.cancel()
    assert writer.unknown == set()
    check(writer, await read_all(cluster.bootstrap, "kept"))


@pytest.mark.own_cluster
async def test_who_cannot_be_spared_stays(cluster: DevCluster) -> None:
    await healthy(cluster)
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic("demanding", replication_factor=3, config={"min_insync_replicas": "3"})
        await healthy(cluster)
        with pytest.raises(UnavailableError, match="'demanding' has only 3 replicas, but needs 3 in-sync") as refused:
            await admin.compact_store(1)
        assert refused.value.reason is Reason.NOT_ENOUGH_REPLICAS
        assert (await admin.store_room(1)).disk_bytes > 0
        await admin.delete_topic("demanding")
        await asyncio.to_thread(cluster.stop, [3])
        try:
            with pytest.raises(UnavailableError, match=r"voters \[3\] are unavailable"):
                await until_refused(admin)
        finally:
            cluster.start([3])
        await healthy(cluster)


async def until_refused(admin: Admin) -> None:
    """The node that is asked may learn a moment later that another one left."""
    while True:
        await admin.compact_store(1, validate_only=True)
        await asyncio.sleep(0.02)
