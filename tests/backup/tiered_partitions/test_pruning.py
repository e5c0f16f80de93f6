"""What pruning deletes in a location with tiers, and what it must leave there."""

import asyncio

import pytest

from penstock.backup.create.prune_job import KeptBackups, prune
from penstock.backup.errors import BackupError
from penstock.backup.formats.tier_format import TierObjectName, spare_of
from penstock.backup.locations import tier_listing
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import pack_plan
from tests.backup.tiered_partitions.test_rules import attach_entries
from tests.backup.tiered_partitions.world import REFUSALS, World, refuse, saved, with_index

pytestmark = pytest.mark.long


def objects_in(folder):
    return {str(path.relative_to(folder)) for path in folder.glob("*/*")}


async def values_of_a_new_leader(world):
    world.elect(world.copy_of_log())
    return await world.values()


async def with_pointer_behind(folder):
    """Return a world whose last backup has emptied the pack that the pointer needs, and has not reached the leader."""
    world = await saved(folder, "a")
    world.time_ms += pack_plan.PACKED_MS
    await (run := await world.begin()).commit()
    await run.write_manifest()
    return world


def before_reading(world, path, action):
    """Act before the first read of an object."""
    read, actions = world.repository.store.read, [action]

    async def read_late(name):
        if name == path and actions:
            await actions.pop()()
        return await read(name)

    world.repository.store.read = read_late


async def prune_beside(world):
    await prune(BackupRepository(world.repository.address), world, KeptBackups(1), world.time_ms, validate_only=False)


async def test_a_dry_run_deletes_nothing_and_counts_what_would_go(tmp_path):
    world = await saved(tmp_path, "a")
    world.time_ms += pack_plan.PACKED_MS
    await world.save()
    first, _ = await world.repository.names()
    before = objects_in(tmp_path)
    planned = await prune(world.repository, world, KeptBackups(1), world.time_ms, validate_only=True)
    assert objects_in(tmp_path) == before
    assert planned == await world.prune() == ([first], 2)  # its catalog and its pack


async def test_a_location_that_is_pruned_in_parts_keeps_what_a_restored_topic_has_of_another(tmp_path, monkeypatch):
    monkeypatch.setattr(tier_listing, "MAX_OBJECTS", 1)
    (segment,) = await (await with_index(tmp_path / "lost")).segments()
    world, attached = World(folder := tmp_path / "new"), segment._replace(topic_id=b"\xf1" * 16)
    await world.repository.store.write(attached.path(0), (tmp_path / "lost" / segment.path(0)).read_bytes())
    world.write("")
    await attach_entries(world, [attached])
    await world.free_disk()
    world.write("b")
    await world.save()
    await world.free_disk()
    unneeded = {TierObjectName(bytes([byte]) * 16, 0, 1).path("0" * 64) for byte in (0xF0, 0xF1, 0xF2)}
    for path in unneeded:
        await world.repository.store.write(path, b"")
    await world.prune()
    assert (await values_of_a_new_leader(world), unneeded & objects_in(folder)) == (["a", "b"], set())


async def test_pruning_goes_on_if_another_command_has_just_deleted_a_backup_that_it_keeps(tmp_path):
    world = await saved(tmp_path, "a")
    first = await world.repository.find(None)
    last = (await world.save()).manifest
    before_reading(world, first.catalog, lambda: prune_beside(world))
    assert await world.prune(keep=2) == ([], 0)
    assert (await world.repository.names(), await values_of_a_new_leader(world)) == ([last.name], ["a"])


@pytest.mark.parametrize("refusal", REFUSALS.values(), ids=REFUSALS)
@pytest.mark.parametrize("is_pruned_beside", [False, True])
async def test_no_object_goes_while_the_catalog_of_a_pointer_cannot_be_read(tmp_path, refusal, is_pruned_beside):
    """No backup has that catalog any more: either this command has deleted the last one, or another one just has."""
    world = await with_pointer_behind(tmp_path)
    catalog = world.partition.tier.pointer.index
    end = refuse(world.repository, {catalog, spare_of(catalog)}.__contains__, refusal)
    if is_pruned_beside:
        before_reading(world, catalog, lambda: prune_beside(world))
    (outcome,) = await asyncio.gather(world.prune(keep=1 + is_pruned_beside), return_exceptions=True)
    end()
    assert await values_of_a_new_leader(world) == ["a"]
    assert isinstance(outcome, BackupError)
    assert catalog[-64:] in str(outcome)
