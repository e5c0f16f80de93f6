"""A take-over brings the records that failed backups have added to a tier. Their schema ids keep their meaning."""

from dataclasses import replace

import pytest

from penstock.backup.errors import ArchivedObjectError, BackupError, DiskReadError
from penstock.backup.formats.backup_format import (
    METADATA,
    BackupManifest,
    TopicBackup,
    encode_manifest,
    name_at,
    name_of,
    path_of,
)
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import RestoreJob, RestoreOptions
from penstock.backup.tiers.tier_recovery import save_later_records
from penstock.client.schemas.codec import head_of
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.recreation import commands_of
from penstock.v1.backup_service_pb2 import ListTiersResponse, RestoreMetadataRequest
from tests.backup.restore.test_restoring_metadata import SOME, WHOLE, Target, live, purge, registry
from tests.backup.tiered_partitions.world import KEY, REFUSALS, World, refuse
from tests.raft.metadata.access_world import user, users
from tests.raft.metadata.schema_world import configure, register


class NewCluster(Target):
    location = ""

    async def list_tiers(self):
        return ListTiersResponse(cluster_uuid="new", location=self.location)

    def now_ms(self):
        return 2000


class LostCluster:
    """A cluster with the tiered topic `orders`."""

    def __init__(self, folder, subjects):
        self.tier, self.world = World(folder), registry(subjects)
        self.repository = self.tier.repository

    async def read_metadata(self):
        return list(map(encode, commands_of(self.world.image)))

    async def save_metadata(self):
        content = RestoreMetadataRequest(entries=await self.read_metadata()).SerializeToString()
        await self.repository.store.write(METADATA + name_of(content), content)
        return name_of(content)

    async def back_up(self):
        topic = TopicBackup("orders", KEY.topic_id.hex(), 1, {"cleanup_policy": "delete", "min_insync_replicas": 1}, ())
        manifest = BackupManifest(name_at(1000), 1000, "c", await self.save_metadata(), (topic,), (), inexact=())
        await self.repository.write_checked(path_of(manifest.name), encode_manifest(manifest))

    async def take_over(self, *ids, options=WHOLE):
        """Add records with these ids to the tier, and restore. Return the new cluster and the warnings."""
        self.tier.write(*(head_of(one).decode() + "x" for one in ids))
        await self.tier.save_in_format_1(with_manifest=False)
        await self.repository.claim(self.world.image.cluster_uuid)
        notes, target = await save_later_records(self.repository, "new", 2000), NewCluster()
        job = RestoreJob(target, self.repository, ByteRateLimiter(None), float)
        await job.run(await self.repository.find(None), options, validate_only=False)
        return target.world, [one for one in notes if one.startswith("warning")]


@pytest.mark.parametrize("has_backup", [True, False])
async def test_later_records_bring_their_schemas_and_nothing_else(tmp_path, has_backup):
    lost = LostCluster(tmp_path, "a")
    if has_backup:
        await lost.back_up()
    register(lost.world, "b", "b", ("a", 1))
    users(lost.world, user("eve"))
    configure(lost.world, "b", compatibility=1)
    await lost.save_metadata()
    await lost.repository.store.write(METADATA + name_of(b"\xff"), b"\xff")
    new, warnings = await lost.take_over(2)
    assert (live(new), warnings) == (live(lost.world), [])
    assert (new.image.access.users, new.image.schemas.subjects["b"].compatibility) == ({}, 0)


@pytest.mark.parametrize("refusal", REFUSALS.values(), ids=REFUSALS)
@pytest.mark.parametrize("refused", [0, 1], ids=["of the backup", "later"])
async def test_schemas_that_the_store_fails_to_return_are_awaited(tmp_path, refused, refusal):
    lost = LostCluster(tmp_path, "a")
    await lost.back_up()
    first = await lost.save_metadata()
    register(lost.world, "b", "b")
    end = refuse(lost.repository, (METADATA + (first, await lost.save_metadata())[refused]).__eq__, refusal)
    with pytest.raises(BackupError):
        await lost.take_over(2)
    end()
    new, warnings = await lost.take_over(2)
    assert (live(new), warnings) == (live(lost.world), [])


@pytest.mark.parametrize("refusal", REFUSALS.values(), ids=REFUSALS)
async def test_an_id_in_a_segment_that_the_store_fails_to_return_is_not_given_out(tmp_path, refusal):
    lost = LostCluster(tmp_path, "a")
    await lost.back_up()
    lost.tier.write(head_of(5).decode() + "x")
    await lost.tier.save_in_format_1(with_manifest=False)
    await lost.repository.claim(lost.world.image.cluster_uuid)
    end = refuse(lost.repository, (await lost.tier.segments())[0].path(0).__eq__, refusal)
    assert "could not be read" in (await save_later_records(lost.repository, "new", 2000))[-1]
    end()
    new, _ = await lost.take_over(1)
    assert register(new, "fees", "fee").schema_id > 5


@pytest.mark.parametrize("refusal", REFUSALS.values(), ids=REFUSALS)
async def test_a_tier_that_cannot_be_attached_is_refused_before_anything_changes(tmp_path, refusal):
    lost, target = LostCluster(tmp_path, "a"), NewCluster()
    lost.tier.write("x")
    await lost.tier.save_in_format_1()
    refuse(lost.repository, lambda name: name.startswith("tier/"), refusal)
    target.location, options = lost.repository.address, RestoreOptions(attaches=True, takes_over=True)
    job = RestoreJob(target, lost.repository, ByteRateLimiter(None), float)
    with pytest.raises(BackupError, match="Nothing was changed"):
        await job.run(await lost.repository.find(None), replace(options, skips_damaged=True), validate_only=True)


async def with_a_schema(folder, subject="orders-value", schema_id=1):
    """Return a cluster whose last backup has a record with a schema id, and the path of its segment."""
    lost = LostCluster(folder, [subject])
    await lost.back_up()
    await lost.take_over(schema_id)
    return lost, (await lost.tier.segments())[0].path(0)


async def planned(lost, options):
    target = NewCluster()
    target.location = lost.repository.address
    job = RestoreJob(target, lost.repository, ByteRateLimiter(None), float)
    await job.run(await lost.repository.find(None), options, validate_only=True)
    return job.result


@pytest.mark.parametrize("refusal", [ArchivedObjectError, DiskReadError])
@pytest.mark.parametrize("schema_id", [1, 0x01010101])
async def test_a_restore_of_some_topics_awaits_their_schemas(tmp_path, refusal, schema_id):
    lost, _ = await with_a_schema(tmp_path, schema_id=schema_id)
    refuse(lost.repository, lambda name: name.startswith(METADATA), refusal)
    with pytest.raises(BackupError, match=r"schemas of topic orders.*may be intact"):
        await planned(lost, SOME)
    for way_out in ("skips_damaged", "ignores_schema_ids"):
        assert (await planned(lost, replace(SOME, **{way_out: True}))).topics == ["orders"]


async def test_a_tier_that_is_attached_without_a_segment_gets_the_schemas_that_this_may_name(tmp_path):
    lost, path = await with_a_schema(tmp_path)
    options = replace(SOME, attaches=True, takes_over=True, skips_damaged=True)
    whole = (await planned(lost, options)).added["schemas"]
    (tmp_path / path).unlink()
    assert (await planned(lost, options)).added["schemas"] == whole != []


async def test_a_tier_that_lacks_a_segment_gets_no_schemas_of_other_topics(tmp_path):
    lost, path = await with_a_schema(tmp_path, "fees-value")
    (tmp_path / path).unlink()
    assert not (await planned(lost, replace(SOME, attaches=True, takes_over=True, skips_damaged=True))).added["schemas"]


async def test_a_tier_without_its_index_is_attached_past_a_damaged_segment(tmp_path):
    lost, path = await with_a_schema(tmp_path)
    (tmp_path / lost.tier.partition.tier.pointer.index).unlink()
    (tmp_path / path).write_bytes((tmp_path / path).read_bytes().replace(b"\x01x", b"\x01y"))
    options = RestoreOptions(attaches=True, takes_over=True)
    with pytest.raises(BackupError, match=r"Nothing was changed\. --skip-damaged"):
        await planned(lost, options)
    assert [one[2:] for one in (await planned(lost, replace(options, skips_damaged=True))).lost] == [(0, 0)]


async def test_schemas_that_were_deleted_between_two_failed_backups_stay_readable(tmp_path):
    lost = LostCluster(tmp_path, "a")
    await lost.back_up()
    for text in ("second", "third"):
        purge(lost.world, "a")
        register(lost.world, "a", text)
        await lost.save_metadata()
    new, warnings = await lost.take_over(1, 2, 3)
    assert (sorted(new.image.schemas.schemas), warnings) == ([1, 2, 3], [])


@pytest.mark.parametrize("options", [WHOLE, SOME], ids=["whole", "some"])
@pytest.mark.parametrize("subjects", ["", "a", "ab"])
async def test_an_id_whose_schema_is_lost_is_named_and_never_given_out(tmp_path, subjects, options):
    lost = LostCluster(tmp_path, subjects)
    purge(lost.world, "b")
    await lost.back_up()
    stranger = LostCluster(tmp_path, "vwxyz")
    await stranger.save_metadata()
    new, (warning,) = await lost.take_over(3, 5, options=options)
    assert all(f"id {one} of topic orders" in warning for one in (3, 5))
    assert register(new, "fees", "fee").schema_id == 6
    assert sorted(new.image.schemas.schemas) == [1] * bool(subjects) + [6]


async def test_a_repeated_take_over_still_names_a_lost_schema(tmp_path):
    lost = LostCluster(tmp_path, "a")
    await lost.back_up()
    await lost.take_over(3)
    assert "id 3 of topic orders" in (await lost.repository.find(None)).inexact[-1]


async def test_the_dry_run_of_a_take_over_plans_the_later_records_and_writes_nothing(tmp_path):
    lost, target = LostCluster(tmp_path, "a"), NewCluster()
    await lost.back_up()
    register(lost.world, "b", "b")
    await lost.save_metadata()
    lost.tier.write(head_of(2).decode() + "x")
    await lost.tier.save_in_format_1(with_manifest=False)
    await lost.repository.claim(lost.world.image.cluster_uuid)
    target.location, files = lost.repository.address, sorted(tmp_path.rglob("*"))
    job, options = RestoreJob(target, lost.repository, ByteRateLimiter(None), float), RestoreOptions(takes_over=True)
    await job.run(await job.find_backup(None, options, validate_only=True), options, validate_only=True)
    assert (job.result.total_records, len(job.result.added["schemas"])) == (1, 2)
    assert sorted(tmp_path.rglob("*")) == files
