"""Who gets a share of a limit that callers have in common, and in which order."""

import asyncio

import pytest

from penstock.node.process.shared_slots import SharedSlots
from penstock.node.process.shares import gets_share


@pytest.mark.parametrize(
    ("limit", "expected"), [(100, [100, 25, 13, 6]), (4_000, [4_000, 1_000, 500, 250]), (1, [1, 0, 0, 0]), (0, [0] * 4)]
)
def test_the_first_holder_gets_the_limit_and_each_further_one_half_of_what_is_left(limit, expected):
    held = []
    for _ in expected:
        held.append(0)
        while gets_share(limit, sum(held), held[-1]):
            held[-1] += 1
    assert held == expected


async def test_holders_take_turns_and_each_is_served_in_its_order():
    slots, served = SharedSlots(1), []

    async def work(name):
        async with slots.slot(name[0]):
            served.append(name)
            await asyncio.sleep(0)

    await asyncio.gather(*map(work, ["a1", "a2", "a3", "a4", "b1", "b2"]))
    assert served == ["a1", "a2", "b1", "a3", "b2", "a4"]


@pytest.mark.parametrize("is_granted", [False, True])
async def test_a_waiter_that_leaves_keeps_no_slot(is_granted):
    slots = SharedSlots(1)
    await slots.acquire("a")
    leaving, staying = (asyncio.create_task(slots.acquire("a")) for _ in range(2))
    await asyncio.sleep(0)
    steps = [leaving.cancel, lambda: slots.release("a")]
    for step in reversed(steps) if is_granted else steps:
        step()
    await asyncio.wait_for(staying, 60)
    assert leaving.cancelled()


async def test_work_that_hangs_gives_up_its_slot_once():
    slots = SharedSlots(1)
    async with asyncio.timeout(60), slots.slot("a", 0), slots.slot("a", 60):
        pass
    first, second = (asyncio.create_task(slots.acquire("a")) for _ in range(2))
    await asyncio.sleep(0)
    assert (first.done(), second.done()) == (True, False)
    second.cancel()
