"""Tiered storage on real nodes, with the commands that an operator types."""

import asyncio
import os
import signal
from contextlib import contextmanager
from dataclasses import replace

import confluent_kafka
import pytest

from penstock.client import Admin, Consumer, Producer, Timestamp, TopicPartition
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.lineage import TopicAncestor
from tests.backup.seaweed import BUCKET, needs_seaweed, seaweed
from tests.cluster.conftest import CALM
from tests.commands import run_process_async
from tests.nodes import formatted, running
from tests.waiting import poll_until

pytestmark = pytest.mark.long

TIERED = {"remote_storage": True, "local_retention_bytes": 1}
BEGIN_MS = 1_700_000_000_000


@contextmanager
def tiered_cluster(folder, location, nodes=1, name=None, **limits):
    kafka_port, *ports = free_ports(2 * nodes + 1)
    plan = make_plan(ports, limits=CALM | limits, tier_location=str(location))
    plan = replace(plan, cluster_id=name or plan.cluster_id)
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=kafka_port), *plan.nodes[1:]))
    with running(formatted(folder, plan)) as cluster:
        yield cluster


@pytest.fixture
def location(tmp_path):
    return tmp_path / "location"


async def backup(cluster, *arguments, code=0):
    """Return the command's JSON document, or what it says about its failure."""
    environment = os.environ | {"PENSTOCK_BOOTSTRAP": cluster.bootstrap}
    done = await run_process_async("backup", *arguments, "--format", "json", code=code, env=environment)
    return done.output if code == 1 else done.json


async def send(cluster, topic, names, size=0):
    """Send each in a batch of its own, and return offset and name of each."""
    sent = []
    async with Producer(cluster.bootstrap, compression="none") as producer:
        for number, name in enumerate(names):
            value = f"{name}".encode().ljust(size)
            delivery = await (await producer.send(topic, value, partition=0, timestamp_ms=BEGIN_MS + number))
            sent.append((delivery.offset, f"{name}"))
    return sent


async def read(cluster, topic):
    found, place = [], TopicPartition(topic, 0)
    async with Consumer(cluster.bootstrap, isolation="read_committed") as consumer:
        await consumer.assign([place], start="earliest")
        end = (await consumer.end_offsets([place], "read_committed"))[place]
        while consumer.position(place) < end:
            found += [(one.offset, one.value.decode().strip()) for one in await consumer.poll(10_000, timeout=5.0)]
    return found


def read_by_kafka(cluster, topic, count):
    settings = {"bootstrap.servers": cluster.plan.nodes[0].bootstrap, "group.id": "none", "auto.offset.reset": "error"}
    consumer, found = confluent_kafka.Consumer(settings), []
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, confluent_kafka.OFFSET_BEGINNING)])
    while len(found) < count:
        found += consumer.consume(count - len(found), 1.0)
    consumer.close()
    assert not [one.error() for one in found if one.error()]
    return [(one.offset(), one.value().decode().strip()) for one in found]


async def local_start_reaches(admin, topic, offset, node_ids=None):
    async def has_reached():
        logs = [log for broker in await admin.list_logs(node_ids, topics=[topic]) for log in broker.logs]
        return logs and all(log.log_start_offset >= offset for log in logs)

    await poll_until(has_reached)


async def reasons_become(admin, wanted):
    async def have_become():
        return {one.reason for one in (await admin.health()).problems if "TIER" in one.reason} == wanted

    await poll_until(have_become)


async def offset_at(admin, topic, position):
    return (await admin.list_offsets(topic, position, isolation="read_uncommitted"))[0].offset


def segments(location):
    found = [path for path in (location / "tier").iterdir() if ".index." not in path.name]
    return sorted(found, key=lambda path: path.stat().st_mtime_ns)


async def test_rule_94_records_leave_the_disks_and_stay_at_their_offsets(tmp_path, location):
    with tiered_cluster(tmp_path / "old", location) as cluster:
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 1, TIERED)
            sent = await send(cluster, "t", range(60), size=100_000)
            async with Producer(cluster.bootstrap, transactional_id="w") as writer, writer.transaction() as transaction:
                await (await transaction.send("t", b"aborted"))
                await transaction.abort()
            sent += await send(cluster, "t", ["last"])
            await backup(cluster, "create", location, "--keep", 1)
            await local_start_reaches(admin, "t", sent[-1][0])
            assert await read(cluster, "t") == sent
            assert await asyncio.to_thread(read_by_kafka, cluster, "t", len(sent)) == sent
            assert await offset_at(admin, "t", "earliest") == 0
            assert await offset_at(admin, "t", Timestamp(BEGIN_MS + 42)) == 42

            await admin.trim_topic("t", {0: 7})
            sent = sent[7:] + await send(cluster, "t", ["later"])
            await backup(cluster, "create", location, "--keep", 1)
            await local_start_reaches(admin, "t", sent[-1][0])
            assert await read(cluster, "t") == sent
            assert (await backup(cluster, "verify", location))["damaged"] == []
            assert len([*(location / "tier").glob("*.index.*")]) == 1

            copy = await backup(cluster, "create", tmp_path / "second")
            assert copy["bytes"] > 5_000_000
            assert not (tmp_path / "second" / "tier").exists()

            await admin.create_topic("young", 1, 1, TIERED)
            young = await send(cluster, "young", ["in a pack"])
            young_id = (await admin.describe_topic("young")).topic_id
            await backup(cluster, "create", location)

    with tiered_cluster(tmp_path / "new", location) as cluster:
        assert "--take-over" in await backup(cluster, "prune", location, "--keep", 1, code=1)
        assert "--take-over" in await backup(cluster, "restore", location, "--attach", code=1)
        await backup(cluster, "restore", location, "--attach", "--take-over")
        assert await read(cluster, "young") == young
        sent += await send(cluster, "t", ["after the restore"])
        for held in (location / "backups").glob("*.held"):
            held.unlink()
        await backup(cluster, "create", location, "--keep", 1)
        assert await read(cluster, "t") == sent
        assert await asyncio.to_thread(read_by_kafka, cluster, "t", len(sent)) == sent
        async with Admin(cluster.bootstrap) as admin:
            assert sum(log.size_bytes for log in (await admin.list_logs(topics=["t"]))[0].logs) < 1_000
            attached = await admin.describe_topic("young")
            assert attached.lineage.ancestors == (TopicAncestor(young_id, (len(young),)),)
            await admin.delete_topic("t")
            await admin.delete_topic("young")
        await backup(cluster, "create", location, "--keep", 1)
        assert [path.name.split(".")[::2] for path in (location / "tier").iterdir()] == [["shared", "index"]]


async def test_rule_94_retention_begins_with_the_oldest_records_of_the_tier(tmp_path, location):
    with tiered_cluster(tmp_path / "nodes", location) as cluster:
        async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
            await admin.create_topic("t", 1, 1, TIERED)
            await admin.create_topic("witness", 1, 1, {"retention_ms": 3_600_000})
            for value in (b"young", b"young too"):
                await (await producer.send("t", value))
            await backup(cluster, "create", location)
            await local_start_reaches(admin, "t", 1)
            await admin.alter_topic("t", {"retention_ms": 3_600_000})
            await admin.trim_topic("t", {0: 0})
            old = await send(cluster, "t", ["old", "old too"])
            await backup(cluster, "create", location)
            await local_start_reaches(admin, "t", 3)
            await send(cluster, "witness", ["old"])
            await local_start_reaches(admin, "witness", 1)
            assert await read(cluster, "t") == [(0, "young"), (1, "young too"), *old]

            await admin.alter_topic("t", {"retention_ms": 1})
            await local_start_reaches(admin, "t", 4)
            assert await offset_at(admin, "t", "earliest") == 4


@pytest.mark.nightly
async def test_rule_101_a_location_that_hangs_or_loses_an_object_is_reported_and_skips_nothing(tmp_path, location):
    with tiered_cluster(tmp_path / "nodes", location, tier_unsaved_ms=1_000) as cluster:
        async with Admin(cluster.bootstrap) as admin, Consumer(cluster.bootstrap) as consumer:
            await admin.create_topic("t", 1, 1, TIERED)
            await admin.create_topic("other", 1, 1)
            sent = await send(cluster, "t", range(30), size=100_000)
            await reasons_become(admin, {"TIER_NOT_SAVED"})
            await backup(cluster, "create", location)
            await reasons_become(admin, set())
            await local_start_reaches(admin, "t", 29)

            cluster.kill(1)  # its cache is empty afterwards
            first = segments(location)[0]
            first.rename(tmp_path / "aside")
            os.mkfifo(first)  # opening it waits for ever
            cluster.start()
            await asyncio.to_thread(cluster.wait_serving)
            await consumer.assign_topics(["t", "other"], start="earliest")
            await send(cluster, "other", ["new"])
            assert [one.value for one in await consumer.poll(timeout=60.0)] == [b"new"]
            await reasons_become(admin, {"TIER_UNREADABLE"})

            first.unlink()
            assert (await backup(cluster, "create", location, code=10))["lost"][0]["first_offset"] == 0
            assert await consumer.poll(timeout=0.0) == []
            (tmp_path / "aside").rename(first)
            got = []
            while len(got) < len(sent):
                got += [(one.offset, one.value.decode().strip()) for one in await consumer.poll(timeout=5.0)]
            assert got == sent
            await backup(cluster, "create", location)
            await reasons_become(admin, set())

            first.unlink()
            (lost,) = (await backup(cluster, "create", location, "--skip-missing", code=10))["lost"]
            assert await read(cluster, "t") == sent[lost["last_offset"] + 1 :]
            await backup(cluster, "create", location)


@pytest.mark.nightly
async def test_health_tells_what_only_a_backup_can_find(tmp_path, location):
    with tiered_cluster(tmp_path / "nodes", location, tier_unsaved_ms=1_000) as cluster:
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 1, {"remote_storage": True})
            await send(cluster, "t", range(3), size=900_000)
            location.mkdir()
            (location / "metadata").touch()  # no backup gets to its manifest
            await backup(cluster, "create", location, code=1)
            (log,) = (await admin.list_logs(topics=["t"]))[0].logs
            assert not log.tier_bytes  # rule 93
            await reasons_become(admin, {"TIER_NOT_SAVED"})
            (location / "metadata").unlink()
            await backup(cluster, "create", location)
            await reasons_become(admin, set())

            await admin.alter_topic("t", TIERED)
            await local_start_reaches(admin, "t", 2)
            segments(location)[0].unlink()
            await backup(cluster, "create", location, code=10)
            await reasons_become(admin, {"TIER_UNREADABLE"})

            async def leader_says_so():
                return "has found its object missing" in str((await admin.health()).problems)

            await poll_until(leader_says_so)

            await admin.delete_topic("t")
            await reasons_become(admin, set())
            made = await backup(cluster, "restore", location, "--attach", "--skip-damaged", code=10)
            assert "--skip-missing" in made["notes"][-1]
            await reasons_become(admin, {"TIER_UNREADABLE"})


@pytest.mark.nightly
async def test_a_restore_goes_on_with_its_own_backup_while_the_service_prunes(tmp_path, location):
    with tiered_cluster(tmp_path / "nodes", location) as cluster:
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 1, TIERED)
            sent = await send(cluster, "t", ["a record"])
            await admin.create_topic("other", 1, 1)
            first = (await backup(cluster, "create", location, "--topics", "other"))["backup"]
            await admin.delete_topic("t")
            await backup(cluster, "create", location)
            assert f"--backup {first}" in await backup(cluster, "restore", location, "--topics", "t", code=1)

            (segment,) = segments(location)
            content = segment.read_bytes()
            segment.write_bytes(bytes(len(content)))  # the restore ends when it gets there
            await backup(cluster, "restore", location, "--topics", "t", "--backup", first, code=1)
            segment.write_bytes(content)
            await backup(cluster, "create", location, "--keep", 1)
            assert (await backup(cluster, "restore", location, "--topics", "t"))["backup"] == first
            assert await read(cluster, "t") == sent
            assert not [*(location / "backups").glob("*.held")]


@pytest.mark.nightly
async def test_rule_102_two_unclean_elections_join_no_histories(tmp_path, location):
    settings = TIERED | {"unclean_leader_election": True, "min_insync_replicas": 1}
    with tiered_cluster(tmp_path / "nodes", location, nodes=3) as cluster:
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 2, settings)
            first, second = (await admin.describe_topic("t")).partitions[0].replicas

            async def go_on_with(node_id, other, names):
                """The other one has all that was written, and is the only one in the ISR."""
                cluster.kill(other)
                cluster.start([node_id])

                async def leads():
                    info = (await admin.describe_topic("t")).partitions[0]
                    return info.leader == node_id and info.isr == (node_id,)

                await poll_until(leads)
                return await send(cluster, "t", names)

            async def save(node_id, offset, code=0):
                made = await backup(cluster, "create", location, "--keep", 1, code=code)
                await local_start_reaches(admin, "t", offset, [node_id])
                return made

            common = await send(cluster, "t", ["common 0", "common 1"])
            await save(second, 1)
            of_first = await go_on_with(first, second, [f"first {number}" for number in range(4)])
            held = await save(first, 5)
            assert await read(cluster, "t") == common + of_first

            of_second = await go_on_with(second, first, [f"second {number}" for number in range(6)])
            assert await read(cluster, "t") == common + of_second
            assert (await save(second, 7, code=10))["lost"][0]["first_offset"] == 2
            assert await read(cluster, "t") == common + of_second

            later = await go_on_with(first, second, ["later"])
            async with Consumer(cluster.bootstrap) as consumer:
                await consumer.assign_topics(["t"], start="earliest")
                assert [one.value for one in await consumer.poll(timeout=60.0)] == [b"common 0", b"common 1"]
                assert await consumer.poll(timeout=0.0) == []
            assert "offsets 2 to 4" in await backup(cluster, "create", location, code=1)
            made = await backup(cluster, "create", location, "--keep", 1, "--skip-missing", code=10)
            assert [(one["first_offset"], one["last_offset"]) for one in made["lost"]] == [(2, 7)]
            assert await read(cluster, "t") == common + of_first[3:] + later

            assert held["backup"] in (await backup(cluster, "list", location))["held"]
            await backup(cluster, "restore", location, "--backup", held["backup"], "--rename", "t=before", "--attach")
            assert await read(cluster, "before") == common + of_first


@pytest.mark.nightly
@needs_seaweed
async def test_rule_99_a_bucket_that_hangs_delays_no_other_records(tmp_path, monkeypatch):
    location = f"s3://{BUCKET}/main"
    with seaweed(tmp_path / "seaweed") as (server, environment):
        for name in [name for name in os.environ if name.startswith("AWS_") or "proxy" in name.lower()]:
            monkeypatch.delenv(name)
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr("tests.forks.IS_POSSIBLE", False)  # a forked node has a dead proxy, which S3 would use
        with tiered_cluster(tmp_path / "nodes", location) as cluster:
            async with Admin(cluster.bootstrap) as admin, Consumer(cluster.bootstrap) as consumer:
                await admin.create_topic("t", 1, 1, TIERED)
                await admin.create_topic("other", 1, 1)
                sent = await send(cluster, "t", range(30), size=100_000)
                await backup(cluster, "create", location, "--keep", 1)
                await local_start_reaches(admin, "t", 29)

                server.send_signal(signal.SIGSTOP)
                await consumer.assign_topics(["t", "other"], start="earliest")
                await send(cluster, "other", ["new"])
                assert [one.value for one in await consumer.poll(timeout=60.0)] == [b"new"]
                server.send_signal(signal.SIGCONT)
                assert await asyncio.to_thread(read_by_kafka, cluster, "t", len(sent)) == sent
