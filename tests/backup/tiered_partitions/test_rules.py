"""The rules of tiers."""

import asyncio
import errno
import shutil
import threading
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from penstock.backup.calls.log_reader import LogChangedError
from penstock.backup.errors import BackupError
from penstock.backup.formats import tier_format
from penstock.backup.formats.backup_format import name_of
from penstock.backup.formats.tier_catalog import IndexRow, encode_indexes
from penstock.backup.formats.tier_format import TierObjectName
from penstock.backup.locations.folder_store import FolderObjectStore
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import backup_plan
from penstock.backup.tiers import inspection_schedule
from penstock.backup.tiers.tier_recovery import save_later_records
from penstock.internal.v1 import controller_pb2
from penstock.internal.v1.metadata_pb2 import SetTiers, TierChange
from penstock.node.partitions import PartitionReadRequest
from penstock.node.partitions.cleanup.cleaner import local_retention
from penstock.node.partitions.tier.cache import WINDOW, Part, TierCache
from penstock.protocol.reasons import Reason
from penstock.v1.backup_service_pb2 import AttachTierRequest, ListTiersResponse, TierPointer
from tests.backup.old_index import index_object
from tests.backup.tiered_partitions.world import LOG, PLACE, World, refuse, saved, segments, with_index
from tests.node.partitions.replica import COMMITTED, KEY, request

pytestmark = pytest.mark.long

WAITS = Reason.LEADER_NOT_AVAILABLE


async def forked(folder):
    """Return a world after an unclean election that has lost `b` and `c`, and the log of the former leader."""
    world = World(folder)
    world.write("a")
    behind = world.copy_of_log()
    world.write("b", "c")
    await world.save()
    await world.free_disk()
    former = world.copy_of_log()
    world.elect(behind)
    world.write("x", "y", "z")
    return world, former


async def attach_entries(world, entries):
    sequence, content = world.view.image.tier_location.sequence, encode_indexes({LOG: IndexRow(entries)}, bytes(8))
    path = TierObjectName(*KEY, max(1, sequence), is_index=True).path(name_of(content))
    await world.repository.store.write(path, content)
    await world.attach_tier(
        PLACE, AttachTierRequest(index=path, index_size_bytes=len(content), catalog_sequence=sequence)
    )


async def of_two_epochs(folder):
    world = World(folder)
    world.write("a")
    world.elect(world.copy_of_log())
    world.write("b")
    await world.save()
    return world


async def test_rule_93_local_retention_stops_at_the_end_of_the_tier(tmp_path):
    world = await saved(tmp_path, "a", "b")
    world.write("c")
    await world.free_disk()
    assert (world.partition.local_start, await world.values()) == (2, ["a", "b", "c"])


async def test_rule_93_nothing_goes_while_the_tier_has_another_history(tmp_path):
    world, _ = await forked(tmp_path)
    await world.free_disk()
    assert (world.partition.local_start, await world.values()) == (0, ["a", "x", "y", "z"])


async def test_rule_93_nothing_goes_while_the_tier_cannot_be_read(tmp_path):
    world = await saved(tmp_path, "a")
    world.write("b")
    await world.save()
    (tmp_path / "tier").rename(tmp_path / "aside")
    await world.partition.tier.check(0, 1)
    await world.free_disk()
    assert world.partition.local_start == 1


async def test_rule_93_the_disks_keep_their_part_of_a_missing_segment(tmp_path):
    world = World(tmp_path)
    world.write("a", "b")
    await world.save()
    local_retention().move(world.partition, 1)
    world.settle_start()
    (tmp_path / (await world.segments())[0].path(0)).unlink()
    await world.save()
    await world.free_disk()
    await world.save(skips_missing=True)
    await world.free_disk()
    assert (world.partition.local_start, await world.values()) == (2, ["b"])


async def test_rule_94_clients_hear_the_start_of_the_tier(tmp_path):
    world = await saved(tmp_path, "a", "b")
    assert world.partition.earliest(None).offset == 0
    assert (await world.partition.find_timestamp(0, None, COMMITTED)).offset == 0
    assert (await world.partition.find_offset(1, None, COMMITTED)).offset == 1


async def test_rule_94_retention_by_size_counts_only_committed_records(tmp_path):
    world = await saved(tmp_path, "a")
    world.configure(retention_bytes=1_000)
    world.replica.send(request(value=bytes(2_000)))
    world.replica.flush()
    world.manager._apply_retention(world.partition, world.partition.tier)
    assert not world.manager._wanted
    world.replica.replicate()
    world.manager._apply_retention(world.partition, world.partition.tier)
    assert [change.tier.start_offset for change in world.manager._wanted.values()] == [1]


async def test_rule_95_a_torn_manifest_or_notice_does_not_stay(tmp_path):
    repository = BackupRepository(str(tmp_path))
    create = repository.store.create
    repository.store.create = lambda name, content: create(name, content[:9])
    with pytest.raises(BackupError, match="does not return what was written"):
        await repository.claim("first")
    assert await repository.owner() is None


async def test_rule_95_what_the_location_has_not_kept_is_not_attached(tmp_path):
    world = World(tmp_path)
    write = world.repository.store.write
    world.repository.store.write = lambda name, content: write(
        name, content[:9] if "tier/" in name and ".index." not in name else content
    )
    world.write("a")
    with pytest.raises(BackupError, match="does not return what was written"):
        await world.save()
    assert not world.attached


async def test_rule_95_an_index_that_lacks_the_beginning_is_refused(tmp_path):
    world = await of_two_epochs(tmp_path)
    with pytest.raises(LogChangedError, match="lacks a part"):
        await attach_entries(world, (await world.segments())[1:])


async def test_rule_95_an_index_of_another_history_is_refused(tmp_path):
    world, _ = await forked(tmp_path)
    with pytest.raises(LogChangedError, match="other records"):
        await attach_entries(world, await world.segments())


async def test_rule_96_a_tier_does_not_become_shorter(tmp_path):
    world = await of_two_epochs(tmp_path)
    with pytest.raises(LogChangedError, match="ends before"):
        await attach_entries(world, (await world.segments())[:1])


async def test_rule_96_of_two_backups_only_one_continues_an_index(tmp_path):
    """That is how backups before catalogs attach."""
    world = World(tmp_path)
    world.write("a")
    await world.save_in_format_1()
    path, content = index_object(TierObjectName(*KEY, 1), await world.segments(), b"another ")
    await world.repository.store.write(path, content)
    with pytest.raises(LogChangedError, match="another backup"):
        await world.attach_tier(PLACE, AttachTierRequest(index=path, index_size_bytes=len(content)))


async def test_rule_96_a_change_names_leader_settings_and_pointer(tmp_path):
    world = await saved(tmp_path, "a")
    pointer = world.partition.tier.pointer
    earlier = TierPointer(topic_id=KEY.topic_id, version=pointer.version - 1, index=pointer.index)
    changes = [
        TierChange(tier=pointer, leader_epoch=0),
        TierChange(tier=pointer, leader_epoch=1, config_epoch=1),
        TierChange(tier=earlier, leader_epoch=1),
        TierChange(tier=pointer, leader_epoch=1),
    ]
    answer = await world._change(controller_pb2.ChangeTiersRequest(change=SetTiers(changes=changes)), 1)
    assert [bool(one.refusal) for one in answer.result.changes] == [True, True, True, False]


async def test_rule_97_a_later_index_uses_no_object_that_was_abandoned(tmp_path):
    world = World(tmp_path)
    world.write("a")
    log = world.copy_of_log()
    await world.save()
    first = await world.segments()
    world.elect()
    world.write("x")
    await world.save()
    world.elect(log)
    await world.save()
    assert {one.path(0) for one in await world.segments()}.isdisjoint(one.path(0) for one in first)


async def test_rule_97_a_slow_backup_harms_no_object_of_another(tmp_path):
    world = World(tmp_path)
    world.write("a")
    slow = await world.begin(repository=(other := BackupRepository(str(tmp_path))))
    write = other.store.write
    other.store.write = lambda name, content: write(name, content[:9])
    await world.save()
    await world.free_disk()
    with pytest.raises(BackupError, match="does not return what was written"):
        await slow.finish(1)
    world.elect(world.copy_of_log())  # the cache is empty again
    assert await world.values() == ["a"]


async def test_rule_98_a_trim_holds_against_a_backup_that_began_before(tmp_path):
    world = World(tmp_path)
    world.write("a", "b", "c")
    await world.save()
    await world.free_disk()
    world.write("d")
    slow = await world.begin()
    assert await world.trim(2) == 2
    await slow.finish(4)
    assert await world.values() == ["c", "d"]


async def test_rule_99_a_stream_does_not_wait_for_the_location(tmp_path):
    world = await saved(tmp_path, "a")
    world.elect(world.copy_of_log())
    woken, asked = asyncio.Event(), PartitionReadRequest(0, 100, COMMITTED, reader="stream")
    world.partition.on_progress(woken.set)
    attempts = 1
    while not await world.partition.read(asked):
        await woken.wait()
        woken.clear()
        attempts += 1
    assert (attempts, world.cache.requests) == (3, 2)  # the catalog, and the small segment with its table


async def test_rule_99_the_cache_keeps_its_limit_and_each_reader_its_window(tmp_path):
    (tmp_path / "object").write_bytes(bytes(10_000))
    cache = TierCache(BackupRepository(str(tmp_path)).store, 100 * (WINDOW + 4))

    async def parse(data):
        return data, len(data)

    for position in range(3 * WINDOW):
        cache.get(Part("object", position, 100, parse), None, "greedy")
    assert cache.used_bytes == 100 * WINDOW
    for position in range(100, 100 + WINDOW):
        cache.get(Part("object", position, 100, parse), None, "other")
    assert cache.used_bytes == 100 * (WINDOW + 1)
    for position in range(200, 200 + WINDOW):
        cache.get(Part("object", position, 100, parse), None)
    assert cache.used_bytes == 100 * (WINDOW + 4)
    await cache.close()


async def test_rule_99_a_reader_finds_its_block_in_a_full_cache(tmp_path):
    with mock.patch.object(tier_format, "BLOCK_BYTES", 1):  # or else the segment is read without its table
        world = await saved(tmp_path, "a")
        world.partition.tier._cache = cache = TierCache(world.repository.store, 1)
        for _ in range(3):
            found = await world.partition.read(PartitionReadRequest(0, 100, COMMITTED, reader="stream"))
            await asyncio.gather(*cache._tasks)
    assert len(found) == 1


async def test_rule_99_a_held_block_keeps_out_no_single_read(tmp_path):
    (tmp_path / "object").write_bytes(bytes(200))
    cache = TierCache(BackupRepository(str(tmp_path)).store, 100)

    async def parse(data):
        return data, len(data)

    cache.get(Part("object", 0, 100, parse), None, "stalled")
    cache.get(Part("object", 100, 100, parse), None)
    await asyncio.gather(*cache._tasks)
    assert cache.get(Part("object", 100, 100, parse), None) == bytes(100)


async def test_rule_99_blocks_that_were_read_ahead_give_way_to_the_one_that_their_reader_needs(tmp_path):
    """As after a seek, or when the block before them was evicted."""
    (tmp_path / "object").write_bytes(bytes(1_000))

    async def parse(data):
        return data, len(data)

    for limit_bytes in (1 << 20, 500):  # first its window is full, then the memory
        cache = TierCache(BackupRepository(str(tmp_path)).store, limit_bytes)
        for position in range(1, WINDOW + 1):
            cache.get(Part("object", position, 100, parse), None, "stream")
        for _ in range(2):
            await asyncio.gather(*cache._tasks)
            found = cache.get(Part("object", 0, 100, parse), lambda: None, "stream")
        assert found == bytes(100)


async def test_rule_100_an_object_goes_only_for_a_reason_that_stays_true(tmp_path):
    live, gone = bytes(16), b"g" * 16
    needed, abandoned, running, of_new_partition, of_gone_topic = stored = [
        TierObjectName(*name).path("0" * 64)
        for name in [(live, 0, 1), (live, 0, 2), (live, 0, 3), (live, 1, 1), (gone, 0, 9)]
    ]
    cluster = ListTiersResponse(topic_ids=[live], tiers=[TierPointer(topic_id=live, sequence=2)])
    assert backup_plan.unneeded_in_tiers(stored, {needed}, cluster) == [abandoned, of_gone_topic]
    cluster.is_restoring = True
    assert backup_plan.unneeded_in_tiers(stored, {needed}, cluster) == []
    cluster.state.sequence = 2
    assert backup_plan.unneeded_in_tiers(stored, {needed}, cluster) == [abandoned, of_new_partition]
    cluster.is_attaching = True
    assert backup_plan.unneeded_in_tiers(stored, {needed}, cluster) == []
    left = f"{running}-0123abcd.unfinished"
    old = dict.fromkeys([running, of_new_partition, left], backup_plan.StoredObjectInfo(1, 0))
    assert backup_plan.pruning([], 1, old, 10**12).objects == (left,)


async def test_rule_101_a_damaged_block_is_no_gap(tmp_path):
    world = await saved(tmp_path, "a record")
    (segment,) = segments(tmp_path)
    content = segment.read_bytes()
    at = content.index(b"\x18\x01")  # the batch's leader epoch, which its own checksum does not cover
    segment.write_bytes(content[:at] + b"\x18\x02" + content[at + 2 :])
    assert await world.values() == [WAITS]


async def test_rule_101_a_backup_keeps_the_place_of_a_missing_segment(tmp_path):
    world = await saved(tmp_path, "a")
    (segment,) = segments(tmp_path)
    content = segment.read_bytes()
    segment.unlink()
    world.write("b")
    await world.save()
    segment.write_bytes(content)
    assert await world.values() == ["a", "b"]


async def test_rule_101_a_backup_gives_up_no_offset_by_itself(tmp_path):
    world, former = await forked(tmp_path)
    await world.save()
    world.elect(former)
    with pytest.raises(BackupError, match=r"offsets 1 to 2 of partition 0 .* --skip-missing"):
        await world.save()
    assert await world.values() == ["a", WAITS]


async def test_rule_101_a_tier_that_is_gone_can_be_given_up(tmp_path):
    world = await saved(tmp_path, "a")
    shutil.rmtree(tmp_path / "tier")
    shutil.rmtree(tmp_path / "spare")
    world.write("b")
    with pytest.raises(BackupError, match=r"offsets 0 to 0 of partition 0 .* --skip-missing"):
        await world.save()
    await world.save(skips_missing=True)
    assert await world.values() == ["b"]


async def test_rule_102_after_two_unclean_elections_no_histories_are_joined(tmp_path):
    world, former = await forked(tmp_path)
    await world.save()
    await world.free_disk()
    assert await world.values() == ["a", "x", "y", "z"]
    world.elect(former)
    world.write("d")
    assert await world.values() == ["a", WAITS]
    await world.save(skips_missing=True)
    assert await world.values() == ["a", "d"]


async def test_rule_102_epochs_that_the_log_has_forgotten_are_no_other_history(tmp_path):
    world = await of_two_epochs(tmp_path)
    world.write("c")
    await world.trim(0)
    await world.save()
    await world.free_disk()
    world.elect(world.copy_of_log())
    assert world.partition.shell.leading().log.epochs.starts() == [(2, 1)]
    world.write("d")
    assert await world.values() == ["a", "b", "c", "d"]
    assert world.partition.epoch_for_position(0, world.leader_epoch) == 0
    await world.save()
    assert await world.values() == ["a", "b", "c", "d"]


async def test_rule_101_a_missing_segment_of_a_forgotten_epoch_can_be_given_up(tmp_path):
    world = World(tmp_path)
    for value in "abc":
        world.write(value)
        await world.save()
        world.elect(world.copy_of_log())
    first = (await world.segments())[0]
    await world.free_disk()
    world.elect(world.copy_of_log())
    (tmp_path / first.path(0)).unlink()
    await world.save(skips_missing=True)
    assert await world.values() == ["b", "c"]


async def test_rule_103_a_pointer_that_went_back_loses_nothing(tmp_path):
    world = await saved(tmp_path, "a")
    earlier = world.view.image
    world.write("b")
    await world.save()
    await world.free_disk()
    world._publish(replace(world.view.image, tiers=earlier.tiers, tier_location=earlier.tier_location))
    world.elect(world.copy_of_log())
    world.write("c")
    assert await world.values() == ["a", WAITS]
    await world.save()
    assert await world.values() == ["a", "b", "c"]


async def test_rule_103_a_cluster_on_snapshots_keeps_its_own_records(tmp_path):
    world = await saved(tmp_path, "a")
    snapshot, earlier = world.copy_of_log(), world.view.image
    world.elect(snapshot)
    world.write("lost")
    await world.save()
    await world.prune()
    world._publish(replace(world.view.image, tiers=earlier.tiers, tier_location=earlier.tier_location))
    world.leader_epoch -= 1
    world.elect(snapshot)
    world.write("new")
    await world.save()
    await world.free_disk()
    assert (world.partition.local_start, await world.values()) == (2, ["a", "new"])


@pytest.mark.parametrize("lost", [1, 2])
async def test_a_lost_index_of_format_1_is_made_again(tmp_path, lost):
    world = World(tmp_path)
    for value in "ab":
        world.elect(world.copy_of_log())
        world.write(value)
        await world.save_in_format_1()
    await world.free_disk()
    entries = await world.segments()
    for path in sorted((tmp_path / "tier").glob("*.index.*"))[-lost:]:
        path.unlink()
    await world.partition.tier.check(0, 2)
    assert "missing" in world.partition.tier.failure.text
    await world.save()
    assert [one.segment(0) for one in await world.segments()] == [one.segment(0) for one in entries]
    assert await world.values() == ["a", "b"]


async def test_rule_103_a_later_index_of_format_1_is_found(tmp_path):
    world = World(tmp_path)
    world.write("a")
    await world.save_in_format_1()
    earlier = world.view.image.tiers
    world.write("b")
    await world.save_in_format_1(with_manifest=False)
    await world.free_disk()
    world._publish(replace(world.view.image, tiers=earlier))
    world.elect(world.copy_of_log())
    await world.save()
    assert await world.values() == ["a", "b"]


async def test_rule_104_batches_have_the_epoch_of_their_entry(tmp_path):
    lost = await saved(tmp_path, "a", "b")
    entries = [entry._replace(leader_epoch=2) for entry in await lost.segments()]
    world = World(tmp_path)
    world.elect()
    world.write("", "")
    await attach_entries(world, entries)
    await world.free_disk()
    batches = await world.partition.read(PartitionReadRequest(0, 1_000, COMMITTED))
    assert ([batch.leader_epoch for batch in batches], await world.values()) == ([2, 2], ["a", "b"])


async def test_rule_105_one_cluster_writes_a_location(tmp_path):
    repository = BackupRepository(str(tmp_path))
    await repository.claim("first")
    with pytest.raises(BackupError, match="only copy of old records of cluster first"):
        await repository.claim("second")
    await repository.claim("second", takes_over=True)
    assert await repository.owner() == "second"


async def test_a_take_over_makes_no_topic_of_what_a_restore_has_attached(tmp_path):
    world = World(tmp_path)
    world.write("a")
    await world.save_in_format_1(with_manifest=False)
    await world.repository.store.write(*index_object(TierObjectName(b"r" * 16, 0, 1), await world.segments()))
    await world.repository.claim("first")
    await save_later_records(world.repository, "second", 0)
    assert [topic.topic_id for topic in (await world.repository.find(None)).topics] == [KEY.topic_id.hex()]


async def test_rule_105_of_two_clusters_that_claim_at_once_one_is_refused(tmp_path):
    first, second = BackupRepository(str(tmp_path)), BackupRepository(str(tmp_path))

    async def owner():
        del second.owner
        await first.claim("first")

    second.owner = owner
    with pytest.raises(BackupError, match="of cluster first"):
        await second.claim("second")


async def test_rule_112_of_two_runs_only_one_commits(tmp_path):
    world = World(tmp_path)
    world.write("a")
    slow = await world.begin(repository=BackupRepository(str(tmp_path)))
    await world.save()
    with pytest.raises(BackupError, match="another backup"):
        await slow.commit()


async def test_rule_112_only_the_last_catalog_is_attached(tmp_path):
    world = World(tmp_path)
    world.write("a")
    await (slow := await world.begin()).commit()
    await (await world.begin()).commit()
    await slow.attach()
    pointer = TierPointer(topic_id=KEY.topic_id, index=slow.manifest.catalog, sequence=1)
    change = SetTiers(changes=[TierChange(tier=pointer, leader_epoch=1)])  # from a leader that has not heard of it
    await world._change(controller_pb2.ChangeTiersRequest(change=change), 1)
    assert not world.partition.tier.pointer.index


async def test_rule_112_nothing_is_pruned_between_a_commit_and_its_manifest(tmp_path):
    world = await saved(tmp_path, "a")
    world.write("b")
    await (run := await world.begin()).commit()
    await world.prune()
    await run.write_manifest()
    await run.attach()
    await world.free_disk()
    assert await world.values() == ["a", "b"]


async def test_rule_112_a_manifest_that_comes_after_a_later_one_is_withdrawn(tmp_path):
    world = await saved(tmp_path, "a")
    await (slow := await world.begin()).commit()
    later = await world.save()
    await world.prune()
    await slow.write_manifest()
    with pytest.raises(BackupError, match="has overtaken"):
        await slow.job._finish(slow.manifest)
    assert await world.repository.names() == [later.manifest.name]


async def test_rule_113_a_lost_copy_of_an_index_is_written_again(tmp_path):
    world = await with_index(tmp_path)
    index = world.partition.tier.pointer.index
    for lost in (world.view.image.tier_location.catalog, index, tier_format.spare_of(index)):
        content = (tmp_path / lost).read_bytes()
        (tmp_path / lost).unlink()
        run = await world.save()
        assert (not run.job.progress.lost, await world.values()) == (True, ["a"])
        assert (tmp_path / lost).read_bytes() == content


async def test_rule_113_a_lost_catalog_costs_only_its_own_news(tmp_path):
    world = await saved(tmp_path, "a")
    (first,) = await world.repository.names()
    world.write("b")
    catalog = (await world.save()).manifest.catalog
    await world.free_disk()
    (tmp_path / catalog).unlink(), (tmp_path / tier_format.spare_of(catalog)).unlink()
    with pytest.raises(BackupError, match="have offsets 1 to 1 "):
        await world.save()
    await world.save(skips_missing=True)
    await world.prune()
    assert (await world.values(), [*await world.repository.held()]) == (["a"], [first])


async def test_rule_114_an_object_that_the_store_refuses_holds_up_nothing_else(tmp_path):
    world = await with_index(tmp_path)
    path = (await world.segments())[0].path(0)
    end = refuse(world.repository, path.__eq__)
    world.write("b")
    run = await world.save(skips_missing=True)
    end()
    assert (run.manifest.topics[0].partitions[0].end, await world.values()) == (2, ["a", "b"])
    assert world.view.image.tier_location.report.damaged == [path]


async def test_rule_114_a_log_that_grows_faster_than_it_is_verified_ends_its_pass(tmp_path):
    world = World(tmp_path)
    with mock.patch.object(inspection_schedule, "VERIFIED_SEGMENTS", 1):
        for _ in range(4):
            for value in "ab":  # a segment for each leader epoch
                world.elect(world.copy_of_log())
                world.write(value)
            await world.save()
    assert world.view.image.tier_location.report.verified_ms


async def test_rule_95_schemas_that_the_location_has_not_kept_let_no_record_go(tmp_path):
    world = World(tmp_path)
    write = world.repository.store.write
    world.repository.store.write = lambda name, content: write(name, b"?" if "metadata/" in name else content)
    world.write("a")
    with pytest.raises(BackupError, match="does not return what was written"):
        await world.save()
    assert (world.attached, [*(tmp_path / "metadata").iterdir()]) == ([], [])


async def test_rule_103_a_last_backup_that_is_refused_is_awaited(tmp_path):
    world = await saved(tmp_path, "a")
    earlier = world.view.image
    last = (await world.save()).manifest.name
    world._publish(replace(world.view.image, tiers=earlier.tiers, tier_location=earlier.tier_location))
    end = refuse(world.repository, lambda name: last in name)
    with pytest.raises(BackupError, match=last):
        await world.save()
    end()
    await world.save()
    assert [*await world.repository.held()] == [last]


async def test_rule_101_a_file_that_the_disk_fails_to_read_is_not_given_up(tmp_path):
    world = await with_index(tmp_path)
    (segment,), read_bytes = segments(tmp_path), Path.read_bytes

    def failing(path):
        if path == segment:
            raise OSError(errno.EIO, "Input/output error")
        return read_bytes(path)

    with mock.patch.object(Path, "read_bytes", failing):
        assert (await world.save(skips_missing=True)).job.progress.lost
        await world.prune()
    assert await world.values() == ["a"]


async def test_rule_114_a_run_finds_damage_and_tells_it_until_it_is_mended(tmp_path):
    world = await with_index(tmp_path)
    (segment,) = segments(tmp_path)
    content = segment.read_bytes()
    segment.write_bytes(content.replace(b"a", b"b"))
    for _ in range(2):
        assert [one[2:] for one in (await world.save()).job.progress.lost] == [(0, 0)]
        assert world.view.image.tier_location.report.damaged == [f"tier/{segment.name}"]
    segment.write_bytes(content)
    assert not (await world.save()).job.progress.lost
    assert not world.view.image.tier_location.report.damaged


async def test_rule_114_one_garbled_read_is_no_damage(tmp_path):
    world = await with_index(tmp_path)
    read, garbled = world.repository.store.read, set()

    async def garbling(name):
        garbled.symmetric_difference_update({name})
        return await read(name) + b"!" * (name in garbled and name.startswith("tier/"))

    world.repository.store.read = garbling
    assert not (await world.save()).job.progress.lost


@pytest.mark.parametrize("fails", ["thread", "read", "parser"])
async def test_a_load_that_fails_unexpectedly_is_reported_and_tried_again(tmp_path, monkeypatch, fails):
    async def parse(data):
        return data, len(data)

    def fail(*_):
        raise RuntimeError("a passing fault")

    async def load(parser):
        part, loaded = Part("object", 0, 5, parser), asyncio.Event()
        assert cache.get(part, loaded.set) is None
        await asyncio.wait_for(loaded.wait(), 5)
        return cache.get(part, None)

    (tmp_path / "object").write_bytes(b"block")
    monkeypatch.setattr("penstock.node.partitions.tier.cache.RETRY_S", 0)
    monkeypatch.setattr("penstock.backup.locations.folder_store.RANGE_READERS", 1)
    cache = TierCache(FolderObjectStore(tmp_path), 1_000)
    with monkeypatch.context() as broken:
        if fails != "parser":
            broken.setattr(*((threading.Thread, "start") if fails == "thread" else (FolderObjectStore, "_read")), fail)
        with pytest.raises(BackupError, match="a passing fault"):
            await load(fail if fails == "parser" else parse)
    cache.tick()
    assert cache._store._readers.acquire(timeout=5)  # the thread of the failed read has ended
    cache._store._readers.release()
    assert await load(parse) == b"block"
