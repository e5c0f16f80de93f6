"""A node remembers producers and request ids for as long as its setting says."""

import asyncio
from types import SimpleNamespace

from penstock.node.parts import partitions
from penstock.node.settings.config import NodeLimits
from penstock.storage import ExpireProducers

DAY_MS = 86_400_000


async def test_only_producers_that_were_idle_for_a_day_by_a_trusted_clock_are_forgotten(monkeypatch):
    monkeypatch.setattr(partitions, "EXPIRY_INTERVAL_S", 0)
    times, submitted = iter([None, 10 * DAY_MS]), asyncio.Queue()
    wall = SimpleNamespace(trusted_ms=lambda: next(times, None))
    expiring = asyncio.create_task(
        partitions.expire_producers(wall, submitted.put_nowait, NodeLimits().producer_expiry_ms)
    )
    assert await submitted.get() == ExpireProducers(9 * DAY_MS)
    expiring.cancel()
