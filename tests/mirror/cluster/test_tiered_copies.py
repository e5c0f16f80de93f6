"""A second site whose store is smaller than a topic, on real nodes and with the commands that an operator types."""

import json
import os
import random
import subprocess
import sys
from contextlib import asynccontextmanager, contextmanager

import pytest

from penstock.client import Admin, Consumer, NewRecord, Producer, TopicPartition
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.mirror.target import MirrorTarget
from penstock.v1 import mirror_service_pb2 as pb
from tests.cluster.conftest import CALM
from tests.commands import run_process_async
from tests.nodes import formatted, running
from tests.waiting import poll_until

pytestmark = pytest.mark.long

PENSTOCK = (sys.executable, "-m", "penstock")
TIERED = {"remote_storage": True, "local_retention_bytes": 1}
SMALL_STORE = {"store_bytes": 48 << 20, "store_journal_bytes": 1 << 20}
RECORDS, RECORD_BYTES = 320, 250_000


def value_at(offset):
    return random.Random(offset).randbytes(RECORD_BYTES)


class Site:
    def __init__(self, cluster, location):
        self.bootstrap, self.location = cluster.bootstrap, location

    @property
    def _environment(self):
        return os.environ | {"PENSTOCK_BOOTSTRAP": self.bootstrap}

    async def run(self, *arguments, codes=(0,)):
        done = await run_process_async(*arguments, code=None, program=PENSTOCK, env=self._environment)
        assert done.code in codes, done.output
        return done.out

    async def document(self, *arguments, codes=(0,)):
        return json.loads(await self.run(*arguments, "--format", "json", codes=codes))

    @contextmanager
    def service(self, *arguments):
        command = [*PENSTOCK, *map(str, arguments)]
        with subprocess.Popen(command, env=self._environment, stdout=subprocess.DEVNULL) as process:
            try:
                yield
            finally:
                process.kill()

    async def append(self, topic, values):
        async with Producer(self.bootstrap, compression="none") as producer:
            for value in values:
                await producer.append(topic, 0, [NewRecord(value)])

    async def offset(self, topic, position="latest"):
        async with Admin(self.bootstrap) as admin:
            is_there = topic in {one.name for one in await admin.list_topics()}
            return (await admin.list_offsets(topic, position))[0].offset if is_there else None

    async def reaches(self, topic, offset, position="latest"):
        async def has_reached():
            return await self.offset(topic, position) == offset

        await poll_until(has_reached)

    async def log(self, topic):
        async with Admin(self.bootstrap) as admin:
            return (await admin.list_logs(topics=[topic]))[0].logs[0]

    async def disk_starts_at(self, topic, offset):
        async def has_left():
            return (await self.log(topic)).log_start_offset >= offset

        await poll_until(has_left)

    async def reports(self, topic, words):
        async with MirrorTarget(self.bootstrap) as target:

            async def has_reported():
                return any(words in one.problem for one in await target.list_mirrors([topic]))

            await poll_until(has_reported)

    async def has_status(self, topic, status):
        async with MirrorTarget(self.bootstrap) as target:

            async def has_it():
                return (await target.list_mirrors([topic]))[0].status == status

            await poll_until(has_it)

    async def intact_offsets(self, topic):
        """Read all records, compare each with the one that was written, and return their offsets."""
        offsets, place = [], TopicPartition(topic, 0)
        async with Consumer(self.bootstrap) as consumer:
            await consumer.assign([place], start="earliest")
            end = (await consumer.end_offsets([place]))[place]
            while consumer.position(place) < end:
                for record in await consumer.poll(100, timeout=5.0):
                    assert record.value == value_at(record.offset), record.offset
                    offsets.append(record.offset)
        return offsets


@contextmanager
def site(folder, *, has_location=True, **limits):
    location = str(folder / "location") if has_location else ""
    plan = make_plan(free_ports(2), limits=CALM | limits, tier_location=location)
    with running(formatted(folder / "nodes", plan)) as cluster:
        yield Site(cluster, location)


@asynccontextmanager
async def first_site(folder, records=RECORDS):
    """Yield a site whose topic `events` has left the disks."""
    with site(folder) as first:
        async with Admin(first.bootstrap) as admin:
            await admin.create_topic("events", 1, config=TIERED)
            await admin.create_topic("orders", 1)
        await first.append("events", map(value_at, range(records)))
        await first.run("backup", "create", first.location)
        await first.disk_starts_at("events", records - 1)
        yield first


@pytest.mark.nightly
async def test_a_small_second_site_follows_a_larger_topic_and_has_every_record_after_its_promotion(tmp_path):
    async with first_site(tmp_path / "first") as first:
        with site(tmp_path / "second", **SMALL_STORE) as second:
            mirror = ("mirror", "run", "--from", first.bootstrap)
            preview = await second.document(*mirror, "--dry-run")
            assert preview["bytes"] == pytest.approx(RECORDS * RECORD_BYTES, rel=0.01)
            assert preview["bytes_with_replicas"] < 2 * RECORD_BYTES < preview["tier_bytes"]
            with second.service(*mirror):
                # Without a backup service the copy waits, and leaves room for the other topic.
                await second.reports("events", "waits until a backup")
                await first.append("orders", [b"an order"] * 10)
                await second.reaches("orders", 10)
                assert await second.offset("events") < RECORDS
                status = await second.run("mirror", "status", codes=(0, 10))
                assert "backup service" in status
                assert "start `penstock mirror run`" not in status
                with second.service("backup", "create", second.location, "--every", "1s", "--keep", 2):
                    await second.reaches("events", RECORDS)
                    await second.disk_starts_at("events", RECORDS - 1)
                assert await second.offset("events", "earliest") == 0
                await second.run("mirror", "check", "--from", first.bootstrap)
                await second.run("mirror", "promote", "--all", "--from", first.bootstrap, "--yes")
            await second.append("events", [value_at(RECORDS)])
            assert await second.intact_offsets("events") == list(range(RECORDS + 1))


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("limits", "problem"),
    [
        pytest.param({}, "the node's store is full", id="the reserve takes the mirror's reports"),
        pytest.param({"store_ballast_bytes": 1}, "the store of broker 1 is full", id="no reserve"),
    ],
)
async def test_without_a_tier_the_dry_run_refuses_and_the_status_names_the_full_store(tmp_path, limits, problem):
    async with first_site(tmp_path / "first") as first:
        with site(tmp_path / "second", has_location=False, **SMALL_STORE, **limits) as second:
            mirror = ("mirror", "run", "--from", first.bootstrap)
            preview = await second.document(*mirror, "--dry-run", codes=(1,))
            assert preview["bytes_with_replicas"] == pytest.approx(RECORDS * RECORD_BYTES, rel=0.01)
            assert [one for one in preview["obstacles"] if "do not fit here: give the nodes a tier.location" in one]
            with second.service(*mirror):
                await second.reports("events", problem)
                await second.has_status("events", pb.MIRROR_STATUS_INCOMPLETE)
                status = await second.run("mirror", "status", codes=(10,))
            assert problem in status
            assert "start `penstock mirror run`" not in status


@pytest.mark.nightly
async def test_what_the_source_deletes_leaves_the_tier_of_its_copy(tmp_path):
    async with first_site(tmp_path / "first", 20) as first, Admin(first.bootstrap) as admin:
        with site(tmp_path / "second") as second:
            mirror = ("mirror", "run", "--from", first.bootstrap)

            async def follow(start, end, *options):
                with second.service(*mirror, *options):
                    await second.reaches("events", end)
                    await second.reaches("events", start, "earliest")
                    await second.has_status("events", pb.MIRROR_STATUS_FOLLOWING)
                await second.run("backup", "create", second.location)
                await second.disk_starts_at("events", end - 1)
                assert await second.intact_offsets("events") == list(range(start, end))

            await admin.trim_topic("events", 3)
            await follow(3, 20)
            await admin.trim_topic("events", 8)  # these records are in the second site's tier alone
            await follow(8, 20)
            await first.append("events", map(value_at, range(20, 30)))
            await admin.trim_topic("events", 25)
            await follow(25, 30, "--accept-gap")


@pytest.mark.nightly
async def test_the_way_back_keeps_the_old_tier_under_another_name(tmp_path):
    async with first_site(tmp_path / "first", 10) as first:
        with site(tmp_path / "second") as second:
            with second.service("mirror", "run", "--from", first.bootstrap, "--topics", "events"):
                await second.reaches("events", 10)
            await first.append("events", map(value_at, range(10, 13)))  # the switch loses these
            await second.run("mirror", "promote", "--all", "--force", "--yes")
            await second.run("backup", "create", second.location)
            await second.disk_starts_at("events", 9)

            name = (await first.document("backup", "create", first.location))["backup"]
            await first.run("topic", "delete", "events", "--yes")
            attach = ("--backup", name, "--topics", "events", "--attach", "--rename", "events=events-old")
            await first.run("backup", "restore", first.location, *attach)
            with first.service("mirror", "run", "--from", second.bootstrap):
                await first.reaches("events", 10)
            await first.run("backup", "create", first.location, "--keep", 1)
            await first.disk_starts_at("events", 9)
            assert await first.intact_offsets("events") == list(range(10))
            assert await first.intact_offsets("events-old") == list(range(13))


@pytest.mark.nightly
async def test_each_size_of_a_topic_counts_a_record_once_wherever_it_is(tmp_path):
    async with first_site(tmp_path, 20) as first:
        await first.run("topic", "alter", "events", "--config", f"local_retention_bytes={20 * RECORD_BYTES}")
        await first.append("events", map(value_at, range(20, 30)))
        await first.run("backup", "create", first.location)  # these ten are on the disk and in the tier
        await first.append("events", map(value_at, range(30, 40)))
        total = pytest.approx(40 * RECORD_BYTES, rel=0.01)
        assert (await first.log("events")).total_bytes == total
        described = await first.document("topic", "describe", "events")
        assert described["topics"][0]["total_bytes"] == total
        keys = await first.document("topic", "keys", "events")
        assert (keys["record_count"], keys["partitions"][0]["size_bytes"]) == (40, total)
        warning = await first.run("topic", "alter", "events", "--config", "retention_bytes=1", "--dry-run")
        assert f"of {(await first.log('events')).total_bytes:,} bytes" in warning


@pytest.mark.nightly
async def test_a_copy_keeps_the_tier_that_its_operator_or_its_source_has_given_it(tmp_path):
    async with first_site(tmp_path / "first", 3) as first, Admin(first.bootstrap) as admin:
        await admin.create_topic("young", 1, config=TIERED)
        await first.append("young", [value_at(0), value_at(1)])
        await first.append("orders", map(value_at, range(3)))
        with site(tmp_path / "second") as second:
            mirror = ("mirror", "run", "--from", first.bootstrap)
            with second.service(*mirror):
                for topic, end in (("events", 3), ("orders", 3), ("young", 2)):
                    await second.reaches(topic, end)
            async with Admin(second.bootstrap) as here:
                await here.alter_topic("orders", TIERED)
                await second.run("backup", "create", second.location)
                await second.disk_starts_at("orders", 2)

                untiered = {"remote_storage": False, "local_retention_bytes": 0, "retention_bytes": 1 << 40}
                await admin.alter_topic("events", untiered)
                await admin.alter_topic("orders", untiered)
                await admin.alter_topic("young", untiered | {"cleanup_policy": "compact,delete"})
                with second.service(*mirror):
                    await second.reports("young", "has records in a tier, so it cannot have compaction")
                for topic in ("events", "orders"):
                    config = (await here.describe_topic(topic)).config
                    assert (config.retention_bytes, config.remote_storage, config.local_retention_bytes) == (
                        1 << 40,
                        True,
                        1,
                    )
                    assert await second.intact_offsets(topic) == [0, 1, 2]


@pytest.mark.nightly
async def test_a_topic_that_is_larger_than_the_store_is_restored_from_a_second_location(tmp_path):
    async with first_site(tmp_path / "first") as first:
        await first.run("backup", "create", tmp_path / "second copy")
    with (
        site(tmp_path / "new", **SMALL_STORE) as new,
        new.service("backup", "create", new.location, "--every", "1s", "--keep", 2),
    ):
        await new.run("backup", "restore", tmp_path / "second copy")
        assert await new.intact_offsets("events") == list(range(RECORDS))
