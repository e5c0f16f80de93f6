"""How long a coroutine keeps the loop busy."""

import asyncio

import pytest

from penstock.node.guard.quotas import meter
from penstock.node.guard.quotas.meter import timed


class Clock:
    """Goes on only while somebody works."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(meter, "perf_counter", clock)
    return clock


async def test_waits_do_not_count(clock: Clock) -> None:
    spent: list[float] = []

    async def work() -> str:
        clock.now_s += 1
        await asyncio.sleep(0)
        clock.now_s += 2
        return "done"

    async def other() -> None:
        clock.now_s += 10

    result, _ = await asyncio.gather(timed(work(), spent.append), other())
    assert (result, spent) == ("done", [1, 2])


async def test_errors_and_cancellations_reach_the_work(clock: Clock) -> None:
    del clock
    seen: list[str] = []

    async def waits() -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            seen.append("cancelled")
            raise

    async def run() -> None:
        await timed(waits(), lambda _: None)

    task = asyncio.create_task(run())
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert seen == ["cancelled"]

    async def fails() -> None:
        await asyncio.sleep(0)
        raise ValueError("no")

    with pytest.raises(ValueError, match="no"):
        await timed(fails(), lambda _: None)
