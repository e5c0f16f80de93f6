"""Tiered storage in simulated clusters, with the commands that an operator types."""

import pytest

from penstock.client import Admin, Consumer, Producer
from tests.backup.operating import TIERED, backup, local_start_reaches, offset_at, read, reasons_become, segments, send
from tests.backup.simulated.clusters import simulated_clusters
from tests.waiting import poll_until

pytestmark = pytest.mark.long


@pytest.fixture
def location(tmp_path):
    return tmp_path / "location"


@simulated_clusters
async def test_rule_94_retention_begins_with_the_oldest_records_of_the_tier(running, location):
    with running(location) as cluster:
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


@simulated_clusters
async def test_health_tells_what_only_a_backup_can_find(running, location):
    with running(location, tier_unsaved_ms=1_000) as cluster:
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


@simulated_clusters
async def test_a_restore_goes_on_with_its_own_backup_while_the_service_prunes(running, location):
    with running(location) as cluster:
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


@simulated_clusters
async def test_rule_102_two_unclean_elections_join_no_histories(running, location):
    settings = TIERED | {"unclean_leader_election": True, "min_insync_replicas": 1}
    with running(location, nodes=3) as cluster:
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
