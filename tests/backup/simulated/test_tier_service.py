"""The backup service of a location with tiers: what goes on when a part fails, and what health says."""

import asyncio
import os

import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.create.backup_run import PruneError
from penstock.backup.create.destination import BackupDestination
from penstock.backup.create.topic_saver import TopicSaver
from penstock.backup.errors import BackupError
from penstock.backup.locations.repository import BackupRepository
from penstock.client import Admin, Producer, TopicPartition
from penstock.client.errors import RequestTimeoutError, UnavailableError
from penstock.protocol.reasons import Reason
from tests.backup.operating import (
    TIERED,
    backup,
    local_start_reaches,
    names,
    read,
    run,
    send,
)
from tests.backup.simulated.clusters import simulated_clusters
from tests.waiting import poll_until

pytestmark = pytest.mark.long


async def warnings(admin):
    return {one.reason for one in (await admin.health()).warnings if "TIER" in one.reason}


def everything(place):
    return b"".join(path.read_bytes() for path in place.rglob("*") if path.is_file())


@simulated_clusters
async def test_rule_115_a_partition_without_a_replica_holds_up_no_other(running, tmp_path):
    place, late = tmp_path / "location", TopicPartition("t", 0)
    with running(place, nodes=3) as cluster:
        async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
            kept, _, lost = cluster.node_ids
            await admin.create_topic("t", assignments=[[kept], [lost]], config=TIERED)
            sent = await send(cluster, "t", ["early"])
            await (await producer.send("t", b"of the lost one", partition=1))
            await admin.alter_offsets("g", {late: 0})
            complete = (await run(cluster, place)).manifest.name
            cluster.kill(lost)

            async def has_no_leader():
                return (await admin.describe_topic("t")).partitions[1].leader is None

            await poll_until(has_no_leader)
            for number in (1, 2):
                sent += await send(cluster, "t", [f"late {number}"])
                await admin.alter_offsets("g", {late: number + 1})
                said = await backup(cluster, "create", place, "--keep", 1, "--timeout", 3, code=1)
                assert "has nothing new of partition 1 of 't'" in said
                await local_start_reaches(admin, "t", number, [kept])
            assert (names(place)[0], len(names(place))) == (complete, 3)
            assert await warnings(admin) == {"TIER_NOT_SAVED"}

            await admin.delete_topic("t")
            await backup(cluster, "restore", place, "--topics", "t", "--attach")
            assert (await admin.group_offsets("g"))[late].offset == 0  # its outputs may have been in the lost partition
            await run(cluster, place)
            assert await read(cluster, "t") == sent
            assert (await admin.list_offsets("t", "latest"))[1].offset == 1
            assert (await warnings(admin), len(names(place))) == (set(), 1)


@simulated_clusters
async def test_rule_115_groups_and_queues_that_cannot_be_read_stay_as_they_were(running, tmp_path):
    place, first = tmp_path / "location", TopicPartition("t", 0)

    def without_coordinators(job):
        async def fail(*_):
            raise UnavailableError(Reason.LEADER_NOT_AVAILABLE, "no coordinator")

        job.cluster.offsets_to_save = job.cluster.read_queue_state = fail

    with running(place) as cluster:
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 1, TIERED)
            await admin.create_queue("q", ["t"], start="earliest")
            await send(cluster, "t", "ab")
            await admin.alter_offsets("g", {first: 1})
            await run(cluster, place)
            await send(cluster, "t", "cd")
            await admin.alter_offsets("g", {first: 4})
            with pytest.raises(UnavailableError):
                await run(cluster, place, prepare=without_coordinators)
            await local_start_reaches(admin, "t", 3)
    manifest = await BackupRepository(str(place)).find(None)
    assert ([one.offset for one in manifest.offsets], [one.name for one in manifest.queues]) == ([1], ["q"])
    assert (manifest.topics[0].partitions[0].end, manifest.is_restore_point) == (4, False)


@simulated_clusters
async def test_rule_115_a_log_that_fails_while_it_is_read_keeps_what_it_had(running, tmp_path):
    def failing(job):
        reader = job.cluster.reader

        def failing_reader(partition, topic_id):
            if partition.topic == "out":
                raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, "no leader")
            return reader(partition, topic_id)

        job.cluster.reader = failing_reader

    with running(tmp_path / "location") as cluster:
        async with Admin(cluster.bootstrap) as admin:
            for name, config in {"in": TIERED, "out": {}}.items():
                await admin.create_topic(name, 1, 1, config)
            for number in (1, 2):
                await send(cluster, "in", [number]), await send(cluster, "out", [number])
                await admin.alter_offsets("g", {TopicPartition("in", 0): number})
                for place in (tmp_path / "location", tmp_path / "plain") if number == 1 else ():
                    await run(cluster, place)
            for place in (tmp_path / "location", tmp_path / "plain"):
                with pytest.raises(RequestTimeoutError):
                    await run(cluster, place, prepare=failing)
                manifest = await BackupRepository(str(place)).find(None)
                assert ([one.partitions[0].end for one in manifest.topics], manifest.offsets[0].offset) == ([2, 1], 1)
                await backup(cluster, "restore", place, "--rename", f"out={place.name}")
                assert await read(cluster, place.name) == [(0, "1")]
                await admin.delete_topic(place.name)


@simulated_clusters
async def test_records_that_expire_during_a_run_stop_no_pruning_and_health_tells_what_does(
    running, tmp_path, monkeypatch
):
    place = tmp_path / "location"
    with running(place) as cluster:
        async with Admin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 1, TIERED)
            await admin.create_topic("status", 1, 1, {"retention_bytes": 10**9})

            async def after_deletion(saver, found):
                await admin.trim_topic("status", {0: None})
                return await save(saver, found)

            save = TopicSaver.save
            monkeypatch.setattr(TopicSaver, "save", after_deletion)
            for _ in range(3):
                await send(cluster, "status", "ab")
                assert "deleted while the backup ran" in str((await run(cluster, place)).progress.notes)
            monkeypatch.undo()
            assert (len(names(place)), await warnings(admin)) == (1, set())

            def refusing(job):
                async def refuse(_names):
                    raise BackupError("AccessDenied")

                job.repository.store.delete = refuse

            with pytest.raises(PruneError):
                await run(cluster, place, 1, refusing)
            assert await warnings(admin) == {"TIER_NOT_PRUNED"}
            (pin,) = place.glob("backups/*.lease")  # that run could not delete it, so it ends by its age
            os.utime(pin, (0, 0))
            await run(cluster, place)
            assert (len(names(place)), await warnings(admin)) == (1, set())


@simulated_clusters
async def test_small_news_of_all_topics_share_a_pack_and_deleted_ones_leave_it(running, tmp_path):
    place = tmp_path / "location"
    with running(place) as cluster:
        async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, compression="none") as producer:
            for name, config in {"tiered": TIERED, "plain": {}, "gone": TIERED}.items():
                await admin.create_topic(name, 20, 1, config)
            for value in ("forget", "keep"):
                for name in ("tiered", "plain", "gone"):
                    sent = [await producer.send(name, f"{value} {name}".encode(), partition=at) for at in range(20)]
                    await asyncio.gather(*sent)
                job = await run(cluster, place)
                await run(cluster, tmp_path / "second")
            assert job.progress.written_objects == 3  # a pack, the catalog and its copy
            for name in ("tiered", "plain"):
                await admin.trim_topic(name, dict.fromkeys(range(20), 1))
            await admin.delete_topic("gone")
            await run(cluster, place)
            assert [everything(place).count(one) for one in (b"forget", b"keep gone", b"keep")] == [0, 0, 40]
            second = (await run(cluster, tmp_path / "second")).manifest
            assert {one.start for one in second.segments} == {1}
            await backup(cluster, "restore", place, "--rename", "plain=copy", "--attach")
            assert await read(cluster, "copy") == [(1, "keep plain")]


@simulated_clusters
async def test_the_service_writes_a_damaged_object_again_if_the_cluster_has_its_content(running, tmp_path):
    place = tmp_path / "location"
    with running(place) as cluster:
        async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
            for name, config in {
                "t": {"remote_storage": True},
                "plain": {},
                "keys": {"cleanup_policy": "compact"},
            }.items():
                await admin.create_topic(name, 1, 1, config)
                await (await producer.send(name, b"value", key=b"key"))
            await run(cluster, place)
            for path in [*place.glob("segments/*"), *place.glob("metadata/*"), *place.glob("tier/*")]:
                path.write_bytes(bytes(path.stat().st_size))
            assert len((await backup(cluster, "verify", place, code=1)).split('"problem"')) == 5
            assert not (await run(cluster, place)).progress.lost
            assert (await backup(cluster, "verify", place))["damaged"] == []


@simulated_clusters
async def test_rule_93_what_follows_a_restore_stays_on_the_disks_until_a_backup_has_it(running, tmp_path, monkeypatch):
    place = tmp_path / "location"
    with running(place) as cluster:
        async with BackupAdmin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 1, TIERED | {"restoring": "a-backup"})

            async def after_the_end(*arguments):
                await admin.alter_topic("t", {}, reset=["restoring"])
                await send(cluster, "t", "ab")
                return await save_tier(*arguments)

            save_tier = BackupDestination.save_tier
            monkeypatch.setattr(BackupDestination, "save_tier", after_the_end)
            assert (await run(cluster, place)).manifest.topics == ()
            monkeypatch.undo()
            assert not [one for one in (await admin.list_tiers()).tiers if one.index]
            await run(cluster, place)
            await local_start_reaches(admin, "t", 1)
