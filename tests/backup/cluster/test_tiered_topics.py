"""Tiered storage on real nodes, with the commands that an operator types."""

import asyncio
import os
import signal
from contextlib import contextmanager
from dataclasses import replace

import confluent_kafka
import pytest

from penstock.client import Admin, Consumer, Producer, Timestamp
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.protocol.lineage import TopicAncestor
from tests.backup.operating import (
    BEGIN_MS,
    TIERED,
    backup,
    local_start_reaches,
    offset_at,
    read,
    reasons_become,
    segments,
    send,
)
from tests.backup.seaweed import BUCKET, needs_seaweed, seaweed
from tests.cluster.conftest import CALM
from tests.nodes import formatted, running

pytestmark = pytest.mark.long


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


def read_by_kafka(cluster, topic, count):
    settings = {"bootstrap.servers": cluster.plan.nodes[0].bootstrap, "group.id": "none", "auto.offset.reset": "error"}
    consumer, found = confluent_kafka.Consumer(settings), []
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, confluent_kafka.OFFSET_BEGINNING)])
    while len(found) < count:
        found += consumer.consume(count - len(found), 1.0)
    consumer.close()
    assert not [one.error() for one in found if one.error()]
    return [(one.offset(), one.value().decode().strip()) for one in found]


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
