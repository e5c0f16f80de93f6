"""Which backups are kept on a bad day, with the commands as an operator types them."""

import asyncio
import os
import random
import re
from itertools import count

import pytest

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.create.backup_job import BackupJob
from penstock.backup.create.backup_run import back_up
from penstock.backup.create.prune_job import KeptBackups
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import time_of
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.expiry import HOUR_MS
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions
from penstock.backup.restore.verify_job import VerifyJob
from penstock.backup.tiers.catalog_writer import CatalogWriter
from penstock.client import Producer, TopicPartition
from tests.backup.operating import (
    TIERED,
    BlockingAdmin,
    local_start_reaches,
    names,
    penstock,
    read,
    send,
    values,
    write,
)
from tests.backup.simulated.clusters import simulated_clusters

pytestmark = pytest.mark.long

SHIPPED = ("--keep", "3", "--keep-hours", "24", "--keep-days", "14")


@simulated_clusters
def test_a_new_cluster_replaces_the_backups_of_a_lost_one_only_once_it_is_restored(running, tmp_path):
    place = tmp_path / "main"
    with running() as cluster:
        write(cluster, "orders", range(1000))
        lost = [penstock(cluster, "create", place, "--keep", 3)["backup"] for _ in range(3)]
    with running() as cluster:
        made = [penstock(cluster, "create", place, "--keep", 3) for _ in range(5)]
        assert names(place) == [*lost, *(one["backup"] for one in made[2:])]
        assert f"backup {lost[-1]} is the latest of another cluster" in made[-1]["said"]
        assert len({one["cluster"] for one in penstock(None, "list", place)["backups"]}) == 2
        empty = penstock(cluster, "restore", place, "--backup", made[-1]["backup"])
        assert f"has no topic, so no record is restored. The latest that has some: --backup {lost[-1]}" in empty["said"]
        assert penstock(cluster, "restore", place)["backup"] == lost[-1]
        assert values(cluster, "orders") == [*range(1000)]
        made = [penstock(cluster, "create", place, "--keep", 3)["backup"] for _ in range(3)]
        assert names(place) == made
        assert not penstock(None, "verify", place)["damaged"]


@simulated_clusters
def test_another_clusters_backups_go_after_a_take_over(running, tmp_path):
    place = tmp_path / "main"
    with running() as cluster:
        write(cluster, "orders", range(10))
        write(cluster, "ledger", range(10))
        lost = [penstock(cluster, "create", place, *some)["backup"] for some in ((), (), ("--topics", "orders"))]
    with running(place) as cluster:
        write(cluster, "other", range(10), TIERED)
        own = [penstock(cluster, "create", place, "--keep", 2)["backup"] for _ in range(3)]
        assert names(place) == [*lost, *own[1:]]
        assert f"use --backup {lost[-1]}" in penstock(cluster, "restore", place, code=1)["said"]
        penstock(cluster, "create", place, "--take-over")
        own = [penstock(cluster, "create", place, "--keep", 2)["backup"] for _ in range(2)]
        assert (names(place), penstock(None, "list", place)["held"]) == ([*lost[1:], *own], lost[1:])


@pytest.mark.parametrize("config", [{}, TIERED], ids=["plain", "tiered"])
@simulated_clusters
def test_what_is_deleted_trimmed_or_left_out_comes_back_runs_later(running, tmp_path, config):
    place = tmp_path / "main"
    with running(place) as cluster:
        admin, last = BlockingAdmin(cluster), {}
        for topic in ("deleted", "trimmed", "omitted"):
            write(cluster, topic, range(100), config if topic != "omitted" else {})
        write(cluster, "other", [])
        for topic in ("deleted", "trimmed", "omitted"):
            last[topic] = penstock(cluster, "create", place, *SHIPPED)["backup"]
            if topic == "deleted":
                admin.delete_topic(topic)
            elif topic == "trimmed":
                admin.trim_topic(topic, {0: None})
            for _ in range(4):
                penstock(cluster, "create", place, *SHIPPED, *("--topics", "other") * (topic == "omitted"))
        said = penstock(cluster, "prune", place, *SHIPPED)["said"]
        assert "stays for what it has of topic" in said
        assert (
            f"--backup {last['deleted']}" in penstock(cluster, "restore", place, "--topics", "deleted", code=1)["said"]
        )
        said = penstock(cluster, "restore", place, "--skip-existing", "--dry-run")["said"]
        assert re.search(f"has left out these topics: .*omitted.* --backup {last['omitted']}", said)
        for topic, name in last.items():
            before = f"@{time_of(name) + 1}"
            assert penstock(None, "verify", place, "--before", before)["backups"] == [name]
            penstock(cluster, "restore", place, "--before", before, "--rename", f"{topic}={topic}-again")
            assert values(cluster, f"{topic}-again") == [*range(100)]
        admin.delete_topic("omitted")
        assert "has left out these topics" in penstock(cluster, "restore", place, "--skip-existing", code=10)["said"]
        penstock(cluster, "restore", place, "--skip-existing", "--topics", "o*", code=10)
        penstock(cluster, "restore", place, "--skip-existing", "--topics", "oth*")
        penstock(cluster, "restore", place, "--skip-existing", "--backup", last["omitted"])
        penstock(cluster, "restore", place, "--skip-existing")


def test_a_time_is_refused_if_it_is_none_or_no_backup_is_before_it(tmp_path):
    (tmp_path / "backups").mkdir()
    (tmp_path / "backups/2027-01-01T14-05-00.000Z.json").write_text("")
    said = penstock(None, "verify", tmp_path, "--before", "2027-01-01 15:00+01:00", code=1)["said"]
    assert "no backup from before 2027-01-01T14-00-00.000Z; the first is 2027-01-01T14-05-00.000Z" in said
    assert "no backup from before" in penstock(None, "verify", tmp_path, "--before", "-9999d", code=1)["said"]
    assert "--before" in penstock(None, "verify", tmp_path, "--before", "teatime", code=2)["said"]
    assert (
        "leave --backup out" in penstock(None, "verify", tmp_path, "--before", "-1h", "--backup", "2", code=2)["said"]
    )


async def run_once(admin, place, kept, **options):
    job = BackupJob(admin, BackupRepository(str(place)), ByteRateLimiter(None), float)
    await back_up(job, job.run((), **options), kept, on_made=lambda _: None, on_failed=lambda: None)
    return job


@simulated_clusters
async def test_rule_121_no_record_leaves_the_disks_for_a_folder_that_is_not_mounted(running, tmp_path, monkeypatch):
    place, share = tmp_path / "tier", tmp_path / "share"

    def unmount():
        place.rename(share)
        place.mkdir()

    def mount(hidden):
        place.rename(tmp_path / hidden)
        share.rename(place)

    async def finish_unmounted(*arguments):
        monkeypatch.undo()
        unmount()
        return await finish(*arguments)

    with running(place) as cluster:
        async with BackupAdmin(cluster.bootstrap) as admin:
            await admin.create_topic("t", 1, 1, {"remote_storage": True, "local_retention_bytes": 10**9})
            sent = await send(cluster, "t", "ab")
            await run_once(admin, place, KeptBackups(3))
            before, finish = await admin.list_tiers(is_latest=True), CatalogWriter.finish
            sent += await send(cluster, "t", "cd")
            unmount()
            with pytest.raises(BackupError, match=r"lacks the tiers that this cluster has saved.*Mount the folder"):
                await run_once(admin, place, KeptBackups(3))
            assert not os.listdir(place)
            mount("empty")
            monkeypatch.setattr(CatalogWriter, "finish", finish_unmounted)
            for refusal in ("is it still mounted", "lacks the tiers"):
                with pytest.raises(BackupError, match=refusal):
                    await run_once(admin, place, KeptBackups(3))
            after = await admin.list_tiers(is_latest=True)
            assert (after.tiers, after.state.catalog) == (before.tiers, before.state.catalog)
            mount("written")
            await run_once(admin, place, KeptBackups(3))
            unmount()  # for good, and the disks still have everything
            assert not (await run_once(admin, place, KeptBackups(3), skips_missing=True)).progress.lost
            await admin.alter_topic("t", TIERED)
            await local_start_reaches(admin, "t", 3)
            assert await read(cluster, "t") == sent


@pytest.mark.nightly
@pytest.mark.parametrize("is_tiered", [False, True], ids=["plain", "tiered"])
@simulated_clusters
async def test_a_location_with_little_change_stays_below_three_times_its_data(running, tmp_path, is_tiered):
    """Each run is an hour after the last, so all are kept."""
    place, rng = tmp_path / "main", random.Random(1)
    with running(place) as cluster:
        async with BackupAdmin(cluster.bootstrap) as admin, Producer(cluster.bootstrap) as producer:
            await admin.create_topic("state", 4, 1, {"cleanup_policy": "compact"})
            await admin.create_topic("orders", 4, 1, TIERED if is_tiered else {})
            for number in range(2000):
                await producer.send("state", rng.randbytes(1000), key=b"%d" % number)
                await producer.send("orders", rng.randbytes(1000), partition=number % 4)
            await producer.flush()
            begin_ms = admin.now_ms()
            for hour in range(40):
                admin.now_ms = lambda hour=hour: begin_ms + hour * HOUR_MS
                job = await run_once(admin, place, KeptBackups(3, days=14, hours=48))
                assert sum(path.stat().st_size for path in place.rglob("*") if path.is_file()) < 2 * 4_000_000
                assert job.progress.written_bytes < 50_000 or not hour or is_tiered
                for at in range(4):
                    await producer.send("state", rng.randbytes(100), key=b"busy", partition=at)
                    await producer.send("orders", rng.randbytes(100), partition=at)
                await producer.flush()
            verify = VerifyJob(job.repository, None)
            await verify.open()
            assert (await verify.run(), len(verify.backups)) == ([], 40)


class KilledError(Exception):
    pass


@simulated_clusters
async def test_a_restore_that_is_killed_at_any_step_can_be_repeated_beside_the_service(running, tmp_path):
    place, topics = tmp_path / "main", ("a", "b", "c")

    async def restore(admin, steps):
        """End it before one of its changes of the cluster or the location."""
        repository = BackupRepository(str(place))

        def dying(call):
            async def step(*arguments, **options):
                if not options.get("validate_only") and next(steps, None) is None:
                    raise KilledError
                return await call(*arguments, **options)

            return step

        repository.store.write, repository.store.delete = dying(repository.store.write), dying(repository.store.delete)
        for name in ("create_topic", "alter_topic", "restore_offsets"):
            setattr(admin, name, dying(getattr(type(admin), name).__get__(admin)))
        job = RestoreJob(admin, repository, ByteRateLimiter(None), float)
        manifest = await job.find_backup(None, RestoreOptions(), validate_only=False)
        await job.run(manifest, RestoreOptions(), validate_only=False)
        return manifest.name, sorted(job.result.topics)

    with running() as cluster:
        async with BackupAdmin(cluster.bootstrap) as admin, BackupAdmin(cluster.bootstrap) as restorer:
            for topic in topics:
                await admin.create_topic(topic, 1, 1)
                sent = await send(cluster, topic, "xy")
            await admin.alter_offsets("group", {TopicPartition("a", 0): 1})
            for turn in count(2):
                name = (await run_once(admin, place, KeptBackups(1))).manifest.name
                await asyncio.gather(*map(admin.delete_topic, topics))
                try:
                    await restore(restorer, iter(range(turn)))
                except KilledError:
                    await run_once(admin, place, KeptBackups(1))
                else:
                    break
                assert await restore(restorer, count()) == (name, [*topics])
                assert not any(one.config.restoring for one in await admin.list_topics())
                assert (await read(cluster, "c"), [*place.glob("backups/*.held")]) == (sent, [])
                assert (await admin.group_offsets("group"))["a", 0].offset == 1
            assert turn == 9
            with pytest.raises(BackupError, match="these topics exist"):
                await restore(restorer, count())
