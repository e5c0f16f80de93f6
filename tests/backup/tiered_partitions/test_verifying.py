"""The service reads all that it has saved within its stated time."""

import pytest

from penstock.backup.tiers import inspection_schedule
from tests.backup.tiered_partitions.world import World

pytestmark = pytest.mark.long


async def test_the_time_that_a_run_takes_counts_for_the_share_of_the_next(tmp_path, monkeypatch):
    world = World(tmp_path)
    for value in "abcd":
        world.write(value)
        await world.save()
    monkeypatch.setattr(inspection_schedule, "LONGEST_PAUSE_MS", inspection_schedule.VERIFY_MS)
    monkeypatch.setattr(inspection_schedule, "VERIFIED_SEGMENTS", 1)
    slow = await world.begin()
    world.time_ms += inspection_schedule.VERIFY_MS
    await slow.finish()
    assert world.view.image.tier_location.report.verify_cursor  # a pass is under way
    await world.save()
    assert not world.view.image.tier_location.report.verify_cursor
