"""`--keep-days` when a clock is wrong."""

import pytest

from penstock.backup.create.prune_job import KeptBackups, prune
from penstock.backup.plans import backup_plan
from tests.backup.tiered_partitions.world import World

pytestmark = pytest.mark.long


@pytest.mark.parametrize("wrong_days", [365, -30])
async def test_a_clock_that_is_wrong_once_costs_one_daily_backup_at_most(tmp_path, wrong_days):
    world, begin_ms = World(tmp_path), 1_700_000_000_000

    async def kept_after(*days):
        for day in days:
            world.time_ms = begin_ms + day * backup_plan.DAY_MS
            await world.save(), await world.save()
            await prune(world.repository, world, KeptBackups(1, 4), world.time_ms, validate_only=False)
        return [(one.created_ms - begin_ms) // backup_plan.DAY_MS for one in (await world.repository.manifests())[0]]

    assert await kept_after(1, 2, 3, 4, wrong_days) == [2, 3, 4, wrong_days]
    assert await kept_after(5, 6, 7, 8) == [5, 6, 7, 8]


async def test_a_second_clock_that_is_a_day_behind_costs_no_daily_backup(tmp_path):
    world, begin_ms = World(tmp_path), 1_700_000_000_000
    for day in (1, 2, 3, 4, 3, 4, 3, 4):
        world.time_ms = begin_ms + day * backup_plan.DAY_MS
        await world.save()
        await prune(world.repository, world, KeptBackups(1, 4), world.time_ms, validate_only=False)
    assert sorted({name[8:10] for name in await world.repository.names()}) == ["15", "16", "17", "18"]


async def test_a_clock_that_was_two_days_ahead_costs_no_daily_backup(tmp_path):
    world, begin_ms = World(tmp_path), 1_700_000_000_000
    for day in (0, 2, 1, 2):
        world.time_ms = begin_ms + day * backup_plan.DAY_MS
        await world.save()
        await prune(world.repository, world, KeptBackups(1, 4), world.time_ms, validate_only=False)
    manifests, _ = await world.repository.manifests()
    assert [(one.created_ms - begin_ms) // backup_plan.DAY_MS for one in manifests] == [0, 1, 2]
