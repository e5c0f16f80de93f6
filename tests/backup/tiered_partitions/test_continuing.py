"""A run continues a tier whose log, pointer or objects have changed. It neither loses nor doubles a record."""

from dataclasses import replace

import pytest

from penstock.backup.errors import BackupError
from penstock.backup.formats import backup_format
from penstock.backup.formats.backup_format import METADATA, BackupSegment, PartitionBackup, name_of
from penstock.backup.formats.tier_format import spare_of
from penstock.backup.locations.repository import NOTICE
from penstock.backup.plans import pack_plan
from penstock.backup.tiers import inspection
from penstock.backup.tiers.carried_logs import carried
from penstock.backup.tiers.tier_job import attach_restored
from tests.backup.tiered_partitions.test_pruning import values_of_a_new_leader
from tests.backup.tiered_partitions.test_rules import WAITS
from tests.backup.tiered_partitions.world import KEY, LOG, PLACE, World, refuse, saved, with_index

pytestmark = pytest.mark.long


def go_back(world, image):
    """Let the cluster forget what it has heard of tiers since."""
    world._publish(replace(world.view.image, tiers=image.tiers, tier_location=image.tier_location))


async def values_in_the_tier(world):
    """Return the records, once all of them have left the disks."""
    await world.free_disk()
    await world.prune()
    assert world.partition.local_start == world.partition.high_watermark
    return await values_of_a_new_leader(world)


# ---- the log and the pointer


async def test_a_segment_within_which_the_log_has_diverged_keeps_what_has_left_the_disks(tmp_path):
    world = World(tmp_path)
    world.write("a", "b")
    behind = world.copy_of_log()
    world.write("lost")
    await world.save()
    world.elect(behind)
    world.partition.move_start(1)
    world.settle_start()
    world.write("c")
    assert [one[2:] for one in (await world.save()).job.progress.lost] == [(2, 2)]
    assert await values_in_the_tier(world) == ["a", "b", "c"]


async def test_records_that_unclean_elections_bring_back_are_saved_again(tmp_path):
    world = World(tmp_path)
    world.write("a")
    short = world.copy_of_log()
    world.write("b", "c")
    whole = world.copy_of_log()
    await world.trim(2)
    await world.save()
    world.elect(short)
    await world.trim(1)  # the pointer's start falls, since this log ends before it
    world.elect(whole)
    await world.save()
    assert await values_in_the_tier(world) == ["b", "c"]


async def test_a_cluster_on_snapshots_saves_the_records_again_whose_trim_it_has_forgotten(tmp_path):
    world = World(tmp_path)
    world.write("a", "b", "c")
    snapshot, earlier = world.copy_of_log(), world.view.image
    await world.trim(2)
    await world.save()
    go_back(world, earlier)
    world.elect(snapshot)
    await world.save()
    assert await values_in_the_tier(world) == ["a", "b", "c"]


async def test_records_whose_trim_the_pointer_has_forgotten_are_skipped_only_if_the_operator_asks(tmp_path):
    world = await saved(tmp_path, "a", "b")
    earlier = world.view.image
    world.write("c")
    await world.trim(1)
    await world.save()
    await world.save()
    await world.free_disk()
    await world.prune()
    go_back(world, earlier)
    with pytest.raises(BackupError, match=r"offsets 0 to 0 of partition 0 .* --skip-missing"):
        await world.save()
    await world.save(skips_missing=True)
    assert await values_in_the_tier(world) == ["b", "c"]


async def test_the_last_backup_of_format_1_is_held_if_the_cluster_has_gone_back(tmp_path):
    world = World(tmp_path)
    world.write("a")
    await world.save_in_format_1()
    snapshot, earlier = world.copy_of_log(), world.view.image
    world.write("lost")
    await world.save_in_format_1()
    last = await world.repository.find(None)
    go_back(world, earlier)
    world.elect(snapshot)
    await world.save()
    assert await values_in_the_tier(world) == ["a"]
    assert await world.repository.find(last.name) == last
    assert b"lost" in (tmp_path / [*last.segments][-1].path).read_bytes()


async def test_what_an_interrupted_run_has_left_is_reused_only_if_it_has_the_same_records(tmp_path, monkeypatch):
    """A cluster on snapshots writes other records with the same offsets and leader epochs."""
    for name in ("MIN_SEGMENT_BYTES", "MAX_SEGMENT_BYTES"):
        monkeypatch.setattr(backup_format, name, 200)
    world, values = World(tmp_path), ["first", *(f"new {number}" for number in range(9))]
    world.write("first", *(f"old {number}" for number in range(9)))
    await (await world.begin())._writer.save(10)
    world.leader_epoch -= 1
    world.elect()
    world.write(*values)
    await world.save()
    assert await values_in_the_tier(world) == values


async def test_a_partition_that_cannot_be_read_keeps_what_followed_an_open_transaction(tmp_path):
    world = await saved(tmp_path, "a")
    former = PartitionBackup(0, 3, (BackupSegment(name_of(b"undecided"), 1, 3, 1, 9),), stable_end=1)
    assert await carried((await world.begin()).job.location, LOG, former) == former


# ---- the objects


@pytest.mark.parametrize("is_on_disk", [True, False])
async def test_a_damaged_pack_that_is_due_to_be_emptied_stays_and_is_reported(tmp_path, monkeypatch, is_on_disk):
    async def verify_others(*_):
        """It is the turn of other segments."""

    monkeypatch.setattr(inspection.TierInspection, "verify_part", verify_others)
    world = World(tmp_path)
    world.write("a record")
    await world.save()
    if not is_on_disk:
        await world.free_disk()
    path = (await world.segments())[0].path(0)
    content = (tmp_path / path).read_bytes()
    (tmp_path / path).write_bytes(content.replace(b"a record", b"a damage"))
    world.time_ms += pack_plan.PACKED_MS
    world.write("b")
    await world.save()
    await world.prune()
    assert world.view.image.tier_location.report.damaged == [path]
    if not is_on_disk:
        assert await values_of_a_new_leader(world) == [WAITS]
        (tmp_path / path).write_bytes(content)
        world.elect(world.copy_of_log())
    await world.save()
    assert await values_in_the_tier(world) == ["a record", "b"]


@pytest.mark.parametrize("step", ["commit", "attach"])
async def test_a_folder_that_is_unmounted_during_a_run_frees_no_disk(tmp_path, step):
    world = World(tmp_path)
    world.write("a")
    run = await world.begin()
    if step == "attach":
        await run.commit()
        await run.write_manifest()
    (tmp_path / NOTICE).unlink()
    with pytest.raises(BackupError, match="is it still mounted"):
        await getattr(run, step)()
    await world.free_disk()
    assert (world.partition.local_start, world.view.image.tier_location.sequence) == (0, int(step == "attach"))


async def test_a_run_whose_objects_were_deleted_meanwhile_is_not_complete(tmp_path):
    world = await saved(tmp_path, "a")
    await (run := await world.begin()).commit()
    await run.destination.check_complete(run.manifest)
    (tmp_path / METADATA / run.manifest.metadata).unlink()
    with pytest.raises(BackupError, match="deleted or damaged meanwhile"):
        await run.destination.check_complete(run.manifest)


async def test_a_restore_attaches_no_tier_of_which_it_cannot_read_an_index(tmp_path):
    lost, world = await with_index(tmp_path), World(tmp_path)
    manifest, index = await lost.repository.find(None), lost.partition.tier.pointer.index
    row = (await lost.begin()).job.location.catalog.former(LOG)
    world.configure(restoring=f"{manifest.name} --attach")
    world.write("")
    refuse(lost.repository, {index, spare_of(index)}.__contains__)
    with pytest.raises(BackupError, match="cannot be read: try again"):
        await attach_restored(world, lost.repository, (PLACE, KEY.topic_id), manifest.topics[0].partitions[0], 0, row)
    assert not world.attached
