"""A location with tiers gets each record of a log once, be its topic tiered or not."""

from types import SimpleNamespace

import pytest

from penstock.backup.calls.log_reader import LogChangedError
from penstock.backup.create.log_saver import LogSaver, PartitionRange
from penstock.backup.errors import UnsavedLogError
from penstock.backup.formats.backup_format import METADATA, BackupManifest, TopicBackup, name_at, name_of
from penstock.backup.formats.log_end import LogEnd
from penstock.backup.plans import backup_plan
from penstock.backup.restore.backup_reader import BackupReader
from penstock.node.partitions import AppendRequest
from penstock.protocol.batch import NewRecord, build, header_of
from penstock.v1.common_pb2 import ACKS_ALL
from tests.backup.tiered_partitions.test_catalogs import RUN_MS, in_small, read_backup, value_of  # noqa: F401  a fixture
from tests.backup.tiered_partitions.test_continuing import values_in_the_tier
from tests.backup.tiered_partitions.world import CONFIG, KEY, LOG, Run, World
from tests.node.partitions.replica import TIMEOUT_MS

pytestmark = pytest.mark.long


def end_of(world):
    end = world.partition.high_watermark
    return LogEnd(world.partition.log_start_offset, end, end, undecided={})


async def save_log(world, at=None, *, has_catalog=True):
    """Back the log up to an end. Return the manifest, and the reasons why it is no restore point."""
    world.time_ms += RUN_MS
    run, reasons = await world.begin() if has_catalog else Run(world, world.repository, skips_missing=False), []
    destination = run.destination
    destination.present = await destination.reusable(destination.former)

    async def ends(*_, **__):
        return {LOG: end_of(world)}

    catalog = destination.location.catalog if has_catalog else None
    saver = LogSaver(destination, SimpleNamespace(ends=ends), destination.former, catalog)
    config = SimpleNamespace(**CONFIG, remote_storage=world.config.remote_storage)
    topic = SimpleNamespace(name="t", topic_id=KEY.topic_id, config=config)
    saved = await saver.save(PartitionRange(topic, 0, at or end_of(world)), lambda _, why: reasons.append(why))
    await destination.write(METADATA + name_of(b""), b"")
    topics = (TopicBackup("t", KEY.topic_id.hex(), 1, CONFIG, (saved,), is_tier=destination.is_tier(topic)),)
    run.manifest = BackupManifest(name_at(world.time_ms), world.time_ms, "c", name_of(b""), topics, (), inexact=())
    if has_catalog:
        run.manifest = await destination.commit(run.job._leaders, run.manifest)
    await run.write_manifest()
    return run.manifest, reasons


async def offsets_in(world, manifest):
    await (reader := BackupReader(world.repository, manifest, skips_damaged=False)).open()
    return [one async for some in read_backup(reader, manifest) for one in some]


def without_a_tier(folder):
    world = World(folder)
    world.configure(remote_storage=False)
    return world


async def test_a_backup_whose_tier_a_quicker_one_has_extended_past_its_end_is_no_restore_point(tmp_path):
    world = World(tmp_path)
    world.manager.location = world.repository.address
    world.write(value_of(0))
    earlier = end_of(world)
    world.write(value_of(1))
    await world.save()
    manifest, reasons = await save_log(world, earlier)
    assert (reasons, await offsets_in(world, manifest)) == (["another backup has extended its tier"], [0, 1])


async def test_a_tier_is_not_extended_in_a_location_from_which_its_leader_does_not_read(tmp_path):
    world = World(tmp_path)
    world.write(value_of(0))
    with pytest.raises(UnsavedLogError, match=r"has another tier\.location"):
        await save_log(world)


async def test_a_log_that_was_saved_before_the_first_catalog_is_continued_in_it(tmp_path, monkeypatch):
    monkeypatch.setattr(backup_plan, "MIN_SEGMENT_BYTES", 1)
    world = without_a_tier(tmp_path)
    world.write(value_of(0), value_of(1))
    first, _ = await save_log(world, has_catalog=False)
    world.write(value_of(2))
    manifest, _ = await save_log(world)
    await world.prune()
    assert ([*manifest.segments], await offsets_in(world, manifest)) == ([*first.segments], [0, 1, 2])


async def test_a_lost_pack_of_a_topic_without_a_tier_is_saved_again_from_the_disks(tmp_path):
    world = without_a_tier(tmp_path)
    for number in range(2):
        packs = {*tmp_path.glob("tier/*")}
        world.write(value_of(number))
        await save_log(world)
    (pack,) = (path for path in {*tmp_path.glob("tier/*")} - packs if ".index." not in path.name)
    pack.unlink()
    manifest, reasons = await save_log(world)
    assert (reasons, await offsets_in(world, manifest)) == ([], [0, 1])


async def test_a_batch_that_overlaps_the_tier_after_an_unclean_election_is_not_added_to_it(tmp_path):
    """The election comes after the run has compared the tier with the log."""
    world = World(tmp_path)
    world.write("lost")
    await world.save()
    run = await world.begin()
    world.elect()
    batch = build([NewRecord(None, value, world.time_ms) for value in (b"a", b"b")])
    world.replica.send(AppendRequest(header_of(batch), batch.SerializeToString(), ACKS_ALL, world.time_ms, TIMEOUT_MS))
    world.replica.replicate()
    with pytest.raises(LogChangedError):
        await run.commit()
    await world.save()
    assert await values_in_the_tier(world) == ["a", "b"]
