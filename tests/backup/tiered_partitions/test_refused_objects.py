"""Nothing is given up for an object that the store fails to return for a while, whichever object it is."""

from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from types import SimpleNamespace
from unittest import mock

import pytest

from penstock.backup.create.position_saver import PositionSaver
from penstock.backup.errors import BackupError, DamagedObjectError, DiskReadError
from penstock.backup.formats import backup_format
from penstock.backup.formats.backup_format import METADATA, QueueBackup, name_of
from penstock.backup.formats.tier_format import spare_of
from penstock.backup.plans.queue_plan import LOG_START
from penstock.backup.plans.restore_plan import logs_of, targets
from penstock.backup.restore.backup_reader import BackupReader
from penstock.backup.restore.verify_job import VerifyJob
from penstock.backup.tiers.carried_logs import NOTHING, carried
from penstock.backup.tiers.tier_recovery import save_later_records
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.queue_service_pb2 import QueueStatePage
from tests.backup.tiered_partitions.world import LOG, REFUSALS, World, refuse, saved, with_index

pytestmark = pytest.mark.long

each_refusal = pytest.mark.parametrize("refusal", REFUSALS.values(), ids=REFUSALS)


async def indexed(folder):
    world = await with_index(folder)
    world.write("b")
    await world.save()
    await world.free_disk()
    return world


async def of_format_1(folder, *, with_manifest=True):
    world = World(folder)
    world.write("a")
    await world.save_in_format_1()
    world.earlier = world.view.image
    world.write("b")
    await world.save_in_format_1(with_manifest)
    await world.free_disk()
    return world


async def gone_back(folder):
    world = await saved(folder, "a")
    earlier = world.view.image
    world.write("b")
    await world.save()
    await world.free_disk()
    world._publish(replace(world.view.image, tiers=earlier.tiers, tier_location=earlier.tier_location))
    return world


async def gone_back_in_format_1(folder):
    world = await of_format_1(folder, with_manifest=False)
    world._publish(replace(world.view.image, tiers=world.earlier.tiers))
    return world


async def lost_index_of_format_1(folder):
    world = await of_format_1(folder)
    (folder / world.partition.tier.pointer.index).unlink()
    return world


async def lost_catalog(folder):
    world = await indexed(folder)
    catalog = (await world.save()).manifest.catalog
    (folder / catalog).unlink(), (folder / spare_of(catalog)).unlink()
    return world


async def with_each_object_refused(folder, scene, refusal):
    """Yield the scene once for each of its objects, with what ends the refusal of that one and of its second copy."""
    for number in count():
        (own := folder / str(number)).mkdir()
        world = await scene(own)
        paths = sorted(str(path.relative_to(own)) for path in own.glob("*/*") if path.parent.name != "spare")
        if number == len(paths):
            return
        world.refused = path = paths[number]
        world.elect(world.copy_of_log())
        yield world, refuse(world.repository, {path, spare_of(path)}.__contains__, refusal)


@pytest.mark.parametrize(
    "refusal",
    [pytest.param(one, id=name, marks=[pytest.mark.nightly] * (name != "denied")) for name, one in REFUSALS.items()],
)
@pytest.mark.parametrize(
    "scene", [indexed, gone_back, lost_catalog, of_format_1, gone_back_in_format_1, lost_index_of_format_1]
)
async def test_a_run_that_may_skip_what_is_missing_keeps_it(tmp_path, scene, refusal):
    async for world, end in with_each_object_refused(tmp_path, scene, refusal):
        with suppress(BackupError):
            await world.save(skips_missing=True)
        with suppress(BackupError):
            await world.prune()
        end()
        await world.save()
        await world.prune()
        world.elect(world.copy_of_log())
        assert await world.values() == ["a", "b"], world.refused


async def test_an_index_that_comes_back_at_any_read_of_a_run_is_not_given_up(tmp_path):
    for reads in count(2, 2):  # each attempt reads both copies
        world, numbers = await with_index(tmp_path / str(reads)), count()
        index = world.partition.tier.pointer.index

        def is_refused(name, index=index, numbers=numbers, reads=reads):
            return name in {index, spare_of(index)} and next(numbers) < reads

        end = refuse(world.repository, is_refused, DiskReadError)
        await world.save(skips_missing=True)
        end()
        world.elect(world.copy_of_log())
        assert await world.values() == ["a"]
        if next(numbers) <= reads:
            break


@each_refusal
async def test_a_partition_that_cannot_be_read_keeps_all_that_has_left_the_disks(tmp_path, refusal):
    world = await of_format_1(tmp_path, with_manifest=False)
    location = (await world.begin()).job.location
    location.indexes._remembered.clear()
    end = refuse(world.repository, world.partition.tier.pointer.index.__eq__, refusal)
    with pytest.raises(BackupError):
        await carried(location, LOG, NOTHING)
    end()
    assert (await carried(location, LOG, NOTHING)).end == 2


@each_refusal
async def test_a_take_over_rescues_the_later_records_of_format_1_or_fails(tmp_path, refusal):
    async for world, end in with_each_object_refused(tmp_path, gone_back_in_format_1, refusal):
        try:
            await save_later_records(world.repository, "new", world.time_ms + 1)
        except BackupError:
            end()
            await save_later_records(world.repository, "new", world.time_ms + 1)
        end()
        (topic,) = (await world.repository.find(None)).topics
        assert (topic.name, topic.partitions[0].end) == ("t", 2), world.refused


async def test_a_restore_that_skips_damage_does_not_skip_a_segment_that_is_denied(tmp_path):
    world = await with_index(tmp_path)
    manifest, path = await world.repository.find(None), (await world.segments())[0].path(0)
    reader, (log,) = BackupReader(world.repository, manifest, skips_damaged=True), logs_of(targets(manifest, (), {}))
    await reader.open()
    refuse(world.repository, path.__eq__)
    with pytest.raises(BackupError, match="AccessDenied"):
        await anext(reader.log_batches(log, 0, 0))
    assert not reader.lost


@pytest.mark.parametrize("refusal", [DiskReadError, partial(DamagedObjectError, problem="it is missing")])
async def test_a_restore_that_skips_damage_skips_an_index_only_if_it_is_lost_and_says_so(tmp_path, refusal):
    world = await with_index(tmp_path)
    manifest, index = await world.repository.find(None), world.partition.tier.pointer.index
    reader, logs = BackupReader(world.repository, manifest, skips_damaged=True), logs_of(targets(manifest, (), {}))
    await reader.open()
    refuse(world.repository, {index, spare_of(index)}.__contains__, refusal)
    with pytest.raises(DiskReadError) if refusal is DiskReadError else nullcontext():
        await reader.check(logs)
    assert reader.lost == ([] if refusal is DiskReadError else [("t", 0, 0, 0)])


@each_refusal
async def test_verify_does_not_pass_a_backup_whose_catalog_it_could_not_read_at_first(tmp_path, refusal):
    world = await with_index(tmp_path)
    manifest, segment = await world.repository.find(None), (await world.segments())[0].path(0)
    (tmp_path / segment).unlink()
    end = refuse(world.repository, {manifest.catalog, spare_of(manifest.catalog)}.__contains__, refusal)
    await (job := VerifyJob(world.repository, None)).open()
    end()
    assert [(one.found.name, one.backups) for one in await job.run()] == [(manifest.catalog, [manifest.name])]


@each_refusal
async def test_a_segment_of_an_interrupted_run_is_written_again(tmp_path, monkeypatch, refusal):
    for name in ("MIN_SEGMENT_BYTES", "MAX_SEGMENT_BYTES"):
        monkeypatch.setattr(backup_format, name, 100)
    world, values = World(tmp_path), [f"<{number}>" for number in range(9)]
    world.write(*values)
    await (await world.begin())._writer.save(len(values))
    left = {f"tier/{path.name}" for path in (tmp_path / "tier").iterdir()}
    world.repository.renew_nonce()
    refuse(world.repository, left.__contains__, refusal)
    await world.save()
    await world.free_disk()
    assert (len(left) > 1, await world.values()) == (True, values)


@pytest.mark.parametrize("kind", ["metadata/", "/shared.", "/000", "backups/"])
async def test_what_is_denied_is_named_and_never_deleted(tmp_path, kind):
    world = await with_index(tmp_path)
    before = {str(path.relative_to(tmp_path)) for path in tmp_path.glob("*/*")}
    end = refuse(world.repository, lambda name: kind in name and name in before)
    try:
        said = str((await world.save(skips_missing=True)).job.progress.notes)
    except BackupError as error:
        said = str(error)
    end()
    assert kind == "metadata/" or ("AccessDenied" in said and "--skip-missing" not in said)
    assert all((tmp_path / name).exists() for name in before)
    await world.save()
    await world.prune()
    assert await world.values() == ["a"]


@each_refusal
async def test_a_partition_that_the_last_manifest_has_whole_needs_no_index_to_be_kept(tmp_path, refusal):
    world = await of_format_1(tmp_path)
    await world.trim(1)
    former, run = (await world.repository.find(None)).topics[0].partitions[0], await world.begin()
    refuse(world.repository, former.index.__eq__, refusal)
    assert await carried(run.job.location, LOG, former) == replace(former, log_start=1, segments=former.segments[1:])


@pytest.mark.parametrize("refusal", [*REFUSALS.values(), partial(DamagedObjectError, problem="it is missing")])
async def test_a_queue_without_a_coordinator_and_a_former_state_skips_no_job(tmp_path, refusal):
    world = await saved(tmp_path, "a")
    job, queue = (await world.begin()).job, QueueBackup("q", {"start": "latest"}, ("t",), (), name_of(b"state"))
    job.destination.former = replace(job.destination.former, queues=(queue,))
    world.list_queues = mock.AsyncMock(side_effect=PenstockError(Reason.LEADER_NOT_AVAILABLE, "none"))
    refuse(world.repository, (METADATA + queue.state).__eq__, refusal)
    saver = PositionSaver(job.destination, job._leaders, job._attempt)
    (kept,) = await saver.save_queues([SimpleNamespace(name="t", topic_id=LOG.topic_id, partitions=[0])], every=True)
    (state,) = QueueStatePage.FromString(await world.repository.read(METADATA + kept.state)).partitions
    assert (kept.topics, state.cursor, queue.state in job.progress.notes[0]) == (("t",), LOG_START, True)
