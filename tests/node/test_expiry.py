"""A node remembers producers and request ids for as long as its setting says."""

import asyncio
from types import SimpleNamespace

from penstock.node import broker
from penstock.node.settings.config import NodeLimits
from penstock.storage import ExpireProducers

DAY_MS = 86_400_000


async def test_only_producers_that_were_idle_for_a_day_by_a_trusted_clock_are_forgotten(monkeypatch):
    monkeypatch.setattr(broker, "EXPIRY_INTERVAL_S", 0)
    times, submitted = iter([None, 10 * DAY_MS]), asyncio.Queue()
    node = SimpleNamespace(
        _wall=SimpleNamespace(trusted_ms=lambda: next(times, None)),
        _writer=SimpleNamespace(submit=submitted.put_nowait),
        config=SimpleNamespace(limits=NodeLimits()),
    )
    expiring = asyncio.create_task(broker.Broker._expire(node))
    assert await submitted.get() == ExpireProducers(9 * DAY_MS)
    expiring.cancel()
