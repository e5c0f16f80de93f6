"""Disks of real nodes, small ones, filled to the last byte: one of three, then all three."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace

import pytest

from penstock.chaos.disks import DiskKind, Disks, missing
from penstock.client import Admin, Consumer, Producer, TopicPartition
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.cluster.reading import create_topic, healthy, read_all
from tests.cluster.writing import Writer, check
from tests.nodes import formatted, running
from tests.waiting import poll_until

pytestmark = [pytest.mark.long, pytest.mark.own_cluster]

NODES = (1, 2, 3)
DISK_BYTES = 64 * 1024 * 1024
TOPIC, FILLER_TOPIC = "orders", "filler"


@pytest.fixture(
    scope="module", params=[pytest.param(DiskKind.TMPFS, marks=pytest.mark.nightly), DiskKind.EXT4], ids=str
)
def disks(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Disks]:
    folder = tmp_path_factory.mktemp("full-disks")
    if reason := missing(request.param, folder):
        pytest.skip(reason)
    with Disks(folder / "disks", request.param, DISK_BYTES) as disks:
        disks.prepare(NODES)
        yield disks


@pytest.fixture(scope="module")
def nodes(disks: Disks, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    plan = make_plan(free_ports(2 * len(NODES)))
    planned = tuple(replace(node, data_dir=str(disks.data_dir(node.node_id))) for node in plan.nodes)
    cluster = formatted(tmp_path_factory.mktemp("cluster") / "cluster", replace(plan, nodes=planned))
    with running(cluster):
        yield cluster


async def stores(admin: Admin) -> dict[int, str | None]:
    """Each node's store as the metadata has it."""
    return {broker.node_id: broker.store_state for broker in await admin.list_brokers()}


async def isrs(admin: Admin, topic: str = TOPIC) -> list[tuple[int, ...]]:
    return [partition.isr for partition in (await admin.describe_topic(topic)).partitions]


async def test_one_full_disk_costs_a_replica_and_nothing_else(nodes: DevCluster, disks: Disks) -> None:
    """Writing goes on on the others, whoever led; with room the node is back by itself, also once restarted."""
    cluster = nodes
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
        await create_topic(admin, TOPIC, partitions=3)
        await healthy(cluster)
        writer = Writer(producer, TOPIC)
        await writer.more(500)
        disks.fill(2)

        async def is_out() -> bool:
            return (await stores(admin))[2] == "full" and not any(2 in isr for isr in await isrs(admin))

        await poll_until(is_out)
        assert disks.free_bytes(2) < 64 * 1024
        await writer.more(2_000)
        assert {problem.reason for problem in (await admin.health()).problems} >= {"STORE_FULL", "UNDER_REPLICATED"}
        used = {usage.node_id: usage for usage in await admin.broker_usage()}
        assert (used[2].store_state, used[1].store_state) == ("full", "ok")
        assert used[2].store_used_bytes is not None
        assert used[2].store_capacity_bytes is not None
        assert used[2].store_used_bytes >= used[2].store_capacity_bytes
        assert len(await read_all(cluster.bootstrap, TOPIC)) == 3
        log = cluster.log_path(2).read_text()
        assert log.count("appends are refused") == 1  # each change is told once, not each attempt
        assert log.count("append to ") <= 12  # of three partitions; an append that fits now and then makes it new

        cluster.kill(2)
        cluster.start([2])
        await asyncio.to_thread(cluster.wait_serving)  # it starts on the full disk
        await poll_until(is_out)
        await writer.more(500)

        disks.unfill(2)
        await healthy(cluster)
        assert await isrs(admin) == [NODES] * 3
        await writer.more(500)
        await writer.stop()
    check(writer, await read_all(cluster.bootstrap, TOPIC))


async def refusal(bootstrap: str, topic: str, value: bytes, partition: int | None = None) -> Reason | None:
    """Why a write failed, or None."""
    async with Producer(bootstrap, delivery_timeout_ms=500) as producer:
        try:
            await (await producer.send(topic, value, partition=partition))
        except PenstockError as error:
            return error.reason
    return None


async def test_all_disks_full_refuse_writes_and_serve_reads(nodes: DevCluster, disks: Disks) -> None:
    """The members that a partition needs stay; metadata still changes; room alone brings everything back."""
    cluster = nodes
    async with Admin(cluster.bootstrap) as admin:
        await create_topic(admin, TOPIC, partitions=3)
        async with Producer(cluster.bootstrap) as producer:
            await asyncio.gather(*[await producer.send(TOPIC, b"%d" % n, partition=n % 3) for n in range(300)])
        await admin.create_topic(FILLER_TOPIC, partitions=3, replication_factor=1)  # one partition on each node
        await healthy(cluster)
        before = await read_all(cluster.bootstrap, TOPIC)
        for node_id in NODES:
            disks.fill(node_id)

        async def is_full() -> bool:
            """Write to each store until it refuses: its file may have room left when the disk has none."""
            for partition in range(len(NODES)):
                await refusal(cluster.bootstrap, FILLER_TOPIC, bytes(50_000), partition)
            return set((await stores(admin)).values()) == {"full"}

        await poll_until(is_full)

        async def has_minimum() -> bool:
            return all(len(isr) >= 2 for isr in await isrs(admin))

        await poll_until(has_minimum)
        reasons = set()
        while Reason.STORE_FULL not in reasons:  # another where time is up before the leader was heard
            reasons.add(await refusal(cluster.bootstrap, TOPIC, b"refused"))
        assert None not in reasons
        assert await read_all(cluster.bootstrap, TOPIC) == before
        for number in range(20):
            await admin.create_topic(f"full-{number}", partitions=3, replication_factor=3)
            await admin.delete_topic(f"full-{number}")
        for node_id in NODES:
            disks.unfill(node_id)
        await healthy(cluster)
        async with Producer(cluster.bootstrap) as producer:
            await asyncio.gather(*[await producer.send(TOPIC, b"after %d" % number) for number in range(100)])
    after = await read_all(cluster.bootstrap, TOPIC)
    assert {partition: rows[: len(before[partition])] for partition, rows in after.items()} == before
    values = [value for rows in after.values() for _, value in rows]
    assert values.count(b"after 99") == 1


async def take_all(consumer: Consumer, count: int) -> list:
    found: dict = {}

    async def has_all() -> bool:
        found.update(((one.partition, one.offset), one) for one in await consumer.poll())
        return len(found) >= count

    await poll_until(has_all)
    return list(found.values())


async def test_programs_work_off_what_three_full_disks_hold(nodes: DevCluster, disks: Disks) -> None:
    """Others fill the disks to the last byte, and a node restarts. No group and no queue has existed before."""
    bootstrap = nodes.bootstrap
    async with (
        Admin(bootstrap) as admin,
        Producer(bootstrap, transactional_id="open", transaction_timeout_ms=300_000) as producer,
    ):
        await create_topic(admin, TOPIC, partitions=3)
        await admin.create_topic(FILLER_TOPIC, partitions=3, replication_factor=1)
        await healthy(nodes)

        async def is_full() -> bool:
            for partition in range(len(NODES)):
                await refusal(bootstrap, FILLER_TOPIC, bytes(50_000), partition)
            return set((await stores(admin)).values()) == {"full"}

        async with producer.transaction() as transaction:
            await asyncio.gather(*[await transaction.send(TOPIC, b"%d" % n, partition=n % 3) for n in range(30)])
            for node_id in NODES:
                disks.fill(node_id)
            await poll_until(is_full)
            nodes.kill(2)
            nodes.start([2])
            await asyncio.to_thread(nodes.wait_serving)
        async with Consumer(bootstrap, group="g", topics=TOPIC, start="earliest", isolation="read_committed") as member:
            assert {record.value for record in await take_all(member, 30)} == {b"%d" % n for n in range(30)}
            await member.commit()
        await admin.create_queue("q", [TOPIC], start="earliest")
        async with Consumer(bootstrap, queue="q", topics=TOPIC) as worker:
            worker.done(await take_all(worker, 30))
            await worker.commit()
        await poll_until(is_full)
        assert "STORE_RESERVE_USED_UP" not in {warning.reason for warning in (await admin.health()).warnings}


HEAP_TOPIC, KEPT_TOPIC = "heap", "ledger"
VALUE = b"v" * 20_000


async def test_retention_alone_brings_writing_back(nodes: DevCluster, disks: Disks) -> None:
    """Others fill all three disks to the last byte and keep what they took; a smaller retention is enough."""
    cluster = nodes
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
        await healthy(cluster)
        await create_topic(admin, HEAP_TOPIC, partitions=1)
        await create_topic(admin, KEPT_TOPIC, partitions=3)
        await asyncio.gather(*[await producer.send(KEPT_TOPIC, b"before %d" % number) for number in range(100)])
        kept = await read_all(cluster.bootstrap, KEPT_TOPIC)
        sent = [await producer.send(HEAP_TOPIC, b"%06d" % number + VALUE) for number in range(700)]
        await asyncio.gather(*sent)
        for node_id in NODES:
            disks.fill(node_id)

        async def all_are(state: str) -> bool:
            return set((await stores(admin)).values()) == {state}

        await poll_until(lambda: all_are("full"))
        while await refusal(cluster.bootstrap, KEPT_TOPIC, b"refused") is not Reason.STORE_FULL:
            pass
        await admin.alter_topic(HEAP_TOPIC, {"retention_bytes": 2_000_000})
        await poll_until(lambda: all_are("ok"))

        async def is_returned() -> bool:
            return all(disks.free_bytes(node_id) > 400 * len(VALUE) for node_id in NODES)

        await poll_until(is_returned)
        await healthy(cluster)
        assert await isrs(admin, KEPT_TOPIC) == [NODES] * 3
        await asyncio.gather(*[await producer.send(KEPT_TOPIC, b"again %d" % number) for number in range(100)])
        left = [value for _, value in (await read_all(cluster.bootstrap, HEAP_TOPIC))[TopicPartition(HEAP_TOPIC, 0)]]
        assert left == [b"%06d" % number + VALUE for number in range(700 - len(left), 700)], "the newest, no gap"
        assert 2_000_000 <= sum(map(len, left)) < 4_000_000
        after = await read_all(cluster.bootstrap, KEPT_TOPIC)
        assert {partition: after[partition][: len(rows)] for partition, rows in kept.items()} == kept
        for node_id in NODES:
            disks.unfill(node_id)
