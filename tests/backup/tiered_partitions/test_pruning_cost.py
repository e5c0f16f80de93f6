"""What the service's pruning reads: nothing that it has in memory already."""

from collections import Counter

import pytest

from penstock.backup.create import prune_job
from penstock.backup.create.manifest_pruner import ManifestPruner
from penstock.backup.create.prune_job import KeptBackups, prune_part
from penstock.backup.errors import BackupError
from penstock.backup.formats.tier_format import INDEX_SUFFIX, TierObjectName, spare_of
from penstock.backup.plans.backup_plan import DAY_MS
from tests.backup.tiered_partitions.world import LOG, World

pytestmark = pytest.mark.long

KEPT = KeptBackups(1, days=4)


async def run_a_day_later(world):
    """Return the backup, and how often its pruning has read each catalog and index."""
    world.time_ms += DAY_MS
    world.write("a")
    run, reads, store = await world.save(), Counter(), world.repository.store
    read, location = store.read, run.job.location

    async def counted(name):
        reads.update([name] if INDEX_SUFFIX in name else [])
        return await read(name)

    store.read = counted
    await prune_part(
        world.repository,
        world,
        ManifestPruner(world.repository, KEPT, world.time_ms),
        location.inspection.listing,
        location.indexes,
    )
    del store.read
    return run, reads


async def after_some_days(folder):
    world = World(folder)
    return world, [(await run_a_day_later(world))[0].manifest.catalog for _ in range(6)]


async def test_pruning_reads_only_the_new_catalog_and_no_index_that_the_run_has_read(tmp_path):
    world, catalogs = await after_some_days(tmp_path)
    (root, *_) = (await (await world.begin()).job.location.indexes.read(catalogs[-1])).row(LOG).entries
    run, reads = await run_a_day_later(world)
    assert root.height
    assert (tmp_path / root.path(0)).exists()
    assert reads[run.manifest.catalog] == 1
    assert not reads.keys() & {*catalogs, root.path(0)}
    assert world.repository.kept_catalogs.keys() == {*catalogs[-3:], run.manifest.catalog}


async def test_catalogs_beyond_the_limit_of_memory_are_read_again(tmp_path, monkeypatch):
    monkeypatch.setattr(prune_job, "KEPT_CATALOG_BYTES", 0)
    world, catalogs = await after_some_days(tmp_path)
    assert (await run_a_day_later(world))[1].keys() >= {*catalogs[-3:]}


async def test_a_catalog_that_is_lost_is_reported_although_pruning_has_read_it_before(tmp_path):
    world, catalogs = await after_some_days(tmp_path)
    await world.repository.store.delete([catalogs[-2], spare_of(catalogs[-2])])
    with pytest.raises(BackupError, match="first if that backup is lost"):
        await run_a_day_later(world)


@pytest.mark.parametrize("is_whole_location", [False, True])
async def test_a_second_copy_is_pruned_although_the_first_is_gone(tmp_path, is_whole_location):
    world, _ = await after_some_days(tmp_path)
    present = {*(tmp_path / "spare").iterdir()}
    for name in (TierObjectName(b"", 0, 1, is_index=True), TierObjectName(*LOG, 1, is_index=True)):
        await world.repository.store.write(spare_of(name.path(64 * "0")), b"")
    left = {*(tmp_path / "spare").iterdir()} - present
    await (world.prune(keep=4) if is_whole_location else run_a_day_later(world))
    assert [one.exists() for one in left] == [False, False]
    assert len([*(tmp_path / "spare").iterdir()]) == len([*(tmp_path / "tier").glob("*.index.*")])
