"""A leader deletes records of a tier only for a reason that it knows to hold."""

import asyncio
from dataclasses import replace

import pytest

from penstock.backup.formats import tier_format
from penstock.backup.formats.tier_format import TierObjectName
from penstock.backup.plans.backup_plan import DAY_MS
from penstock.node.partitions.tier import cache, manager
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.backup_service_pb2 import AttachTierRequest
from tests.backup.old_index import index_object
from tests.backup.tiered_partitions.test_catalogs import aged, in_small, write_at  # noqa: F401  a fixture
from tests.backup.tiered_partitions.world import PLACE, World, refuse, saved
from tests.node.partitions.replica import COMMITTED, KEY

pytestmark = pytest.mark.long


async def with_one_expired_record(folder):
    """Return a world whose segment of format 1 must be searched for the first record that stays."""
    world = World(folder)
    write_at(world, "old", world.time_ms - 20 * DAY_MS)
    write_at(world, "young", world.time_ms)
    await world.save_in_format_1()
    await world.free_disk()
    world.configure(retention_time_ms=10 * DAY_MS)
    return world


async def test_a_retention_that_is_lifted_during_its_search_deletes_nothing(tmp_path):
    world = await with_one_expired_record(tmp_path)
    await world.manager._round()
    assert world.tasks
    world.configure(retention_time_ms=None)
    await asyncio.gather(*world.tasks)
    assert (await world.expire(), await world.values()) == (0, ["old", "young"])


async def test_retention_waits_for_a_segment_that_it_cannot_search(tmp_path, monkeypatch):
    monkeypatch.setattr(cache, "RETRY_S", 0)
    world = await with_one_expired_record(tmp_path)
    end = refuse(world.repository, (await world.segments())[0].path(0).__eq__)
    assert (await world.expire(), await world.expire()) == (0, 0)
    end()
    world.cache.tick()
    world.time_ms += manager.CHECK_MS
    assert (await world.expire(), await world.values()) == (1, ["young"])


async def test_retention_waits_for_an_index_that_it_cannot_read(tmp_path):
    world = await aged(tmp_path, 13)
    world.elect(world.copy_of_log())
    world.configure(retention_bytes=1)
    root = world.partition.tier.pointer.index
    refuse(world.repository, lambda name: ".index." in name and name != root)
    assert await world.expire() == 0


async def test_a_search_by_time_finds_the_first_record_that_is_late_enough(tmp_path, monkeypatch):
    """A trim by time deletes all before it. The times are out of order, and the start lies within a segment."""
    monkeypatch.setattr(tier_format, "BLOCK_BYTES", 1)
    world, start, times = World(tmp_path), 1, [9, 1, 2, 4, 3, 1, 6, 2, 5, 8, 7, 3]
    for first in range(0, len(times), 3):
        for time_ms in times[first : first + 3]:
            write_at(world, "a", time_ms)
        world.elect(world.copy_of_log())  # a segment for each leader epoch
    for _ in range(2):  # they leave their pack, and get a tree of indexes
        await world.save()
        world.time_ms += DAY_MS
    await world.free_disk()
    await world.trim(start)
    for time_ms in [*range(1, 10)] * 2:  # the second answer is remembered
        expected = next(((at, one) for at, one in enumerate(times) if at >= start and one >= time_ms), None)
        assert await world.partition.tier.find(start, len(times), time_ms) == expected


async def test_a_search_by_time_does_not_pass_records_that_the_tier_lacks(tmp_path):
    """A trim by time would delete them, although they may come back."""
    world = await saved(tmp_path, "a")
    earlier = world.view.image.tiers
    world.write("b")
    await world.save()
    await world.free_disk()
    write_at(world, "c", world.time_ms)
    world._publish(replace(world.view.image, tiers=earlier))
    with pytest.raises(PenstockError, match="do not continue each other"):
        await world.partition.find_timestamp(world.time_ms, None, COMMITTED)


async def test_a_search_by_time_does_not_pass_records_before_the_first_segment(tmp_path):
    world = World(tmp_path)
    world.write("a")
    short = world.copy_of_log()
    for value in "bc":
        write_at(world, value, world.time_ms)
        world.elect(world.copy_of_log())  # a segment for each leader epoch
    await world.save()
    await world.free_disk()
    freed = world.copy_of_log()
    await world.trim(2)
    await world.save()
    world.elect(short)
    await world.trim(1)  # the pointer's start falls, since this log ends before it
    world.elect(freed)
    with pytest.raises(PenstockError, match="do not continue each other"):
        await world.partition.find_timestamp(world.time_ms, None, COMMITTED)


async def test_no_record_leaves_the_disks_for_an_index_that_the_pointer_has_lost(tmp_path):
    world = World(tmp_path)
    world.write("a")
    await world.save()
    world._publish(replace(world.view.image, tiers={}))
    await world.free_disk()
    assert (world.partition.local_start, await world.values()) == (0, ["a"])


@pytest.mark.parametrize("is_of_format_1", [False, True])
@pytest.mark.parametrize("harm", [lambda data: data[:-1], lambda data: data[:-1] + bytes([data[-1] ^ 1])])
async def test_no_record_leaves_the_disks_for_an_index_that_is_damaged(tmp_path, is_of_format_1, harm):
    world = World(tmp_path)
    world.write("a")
    await (world.save_in_format_1() if is_of_format_1 else world.save())
    index = tmp_path / world.partition.tier.pointer.index
    index.write_bytes(harm(index.read_bytes()))
    world.elect(world.copy_of_log())
    await world.free_disk()
    assert (world.partition.local_start, await world.values()) == (0, ["a"])


async def test_a_trim_that_the_controller_does_not_answer_has_an_unknown_outcome(tmp_path):
    world = await saved(tmp_path, "a", "b")

    async def lose_the_answer(asked, timeout_s):
        await world._change(asked, timeout_s)
        await asyncio.Event().wait()

    world.manager._node = replace(world.manager._node, change=lose_the_answer)
    with pytest.raises(PenstockError) as raised:
        await world.manager.raise_start(world.partition, 1, 0)
    assert (raised.value.reason, await world.values()) == (Reason.OUTCOME_UNKNOWN, ["b"])


@pytest.mark.parametrize(
    ("partition", "asked", "refusal"),
    [
        (0, {"restored_start_offset": 1}, "is not being restored"),
        (0, {"catalog_sequence": 1}, "has not heard of this catalog"),
        (1, {}, "not the name of a later index of this partition"),
    ],
)
async def test_an_index_that_is_not_due_is_refused_and_frees_no_disk(tmp_path, partition, asked, refusal):
    other, world = World(tmp_path / "other"), World(tmp_path)
    for one in (other, world):
        one.write("a", "b")
    await other.save_in_format_1()
    path, content = index_object(TierObjectName(KEY.topic_id, partition, 1), await other.segments())
    await world.repository.store.write(path, content)
    with pytest.raises(PenstockError, match=refusal):
        await world.attach_tier(PLACE, AttachTierRequest(index=path, index_size_bytes=len(content), **asked))
    await world.free_disk()
    assert (world.partition.local_start, await world.values()) == (0, ["a", "b"])
