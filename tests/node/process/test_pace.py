"""Long work is spread over turns of the event loop."""

import asyncio
from collections import Counter

from penstock.node.process.scheduling import TURN_ITEMS, LoopWorkBudget


async def test_the_work_of_all_tasks_together_is_limited_in_each_turn_and_all_get_their_share() -> None:
    pace, turn, done = LoopWorkBudget(), 0, list[tuple[int, int]]()

    async def work(number: int) -> None:
        for _ in range(8):
            await pace.admit(TURN_ITEMS // 4)
            done.append((turn, number))

    tasks = asyncio.gather(*map(work, range(5)))
    while not tasks.done():
        turn += 1
        await asyncio.sleep(0)
    assert len(done) == 40
    assert max(Counter(at for at, _ in done).values()) == 4
    assert {number for _, number in done[:24]} == set(range(5))


async def test_a_task_that_is_cancelled_while_it_waits_holds_up_nobody() -> None:
    pace = LoopWorkBudget()
    await pace.admit(TURN_ITEMS)
    first, second = asyncio.create_task(pace.admit(1)), asyncio.create_task(pace.admit(1))
    await asyncio.sleep(0)
    assert first.cancel()
    await second
