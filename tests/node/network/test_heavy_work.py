"""Heavy requests take turns: those that have begun go first, and only new ones wait for memory."""

import asyncio

import pytest

from penstock.node.network import heavy_work
from penstock.node.network.budget import TURN_US
from penstock.node.network.heavy_work import HeavyWork

pytestmark = pytest.mark.long


async def test_work_that_has_begun_goes_on_while_it_clogs_the_node_and_new_requests_follow():
    heavy, resumed = HeavyWork(lambda: not work.done()), asyncio.Event()

    async def in_slices() -> None:
        for _ in range(100):
            await heavy.turn(TURN_US)
            assert not resumed.is_set()

    work = asyncio.create_task(in_slices())
    heavy.wait(resumed.set)
    async with asyncio.timeout(60):
        await work
        await resumed.wait()


async def test_work_that_has_begun_goes_first_but_not_for_ever():
    heavy, order = HeavyWork(), []

    async def work() -> None:
        await heavy.turn(TURN_US)
        order.append("begun")

    heavy.spend(TURN_US)
    heavy.wait(lambda: order.append("new"))
    await asyncio.gather(*(work() for _ in range(100)))
    assert 0 < order.index("new") <= heavy_work.MAX_PASSED
