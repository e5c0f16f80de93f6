"""Rule 15: a producer id is returned only if no other producer can get it."""

import asyncio

import pytest

from penstock.node.cluster import producer_ids
from penstock.node.cluster.producer_ids import BLOCK, ProducerIdManager
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason


class Allocator:
    """The controller's counter. Whatever it has answered is committed."""

    def __init__(self) -> None:
        self.next_id = 0
        self.fails = False

    async def __call__(self, count: int, timeout_s: float) -> range:
        await asyncio.sleep(0)
        first, self.next_id = self.next_id, self.next_id + count
        if self.fails:  # its answer is lost, so the block is never used
            raise PenstockError(Reason.OUTCOME_UNKNOWN, "no answer")
        return range(first, first + count)


async def test_rule_15_ids_come_from_committed_blocks_and_each_once_on_all_nodes_and_restarts() -> None:
    controller = Allocator()
    nodes = [ProducerIdManager(controller), ProducerIdManager(controller)]
    given = list(await asyncio.gather(*(nodes[turn % 2].next(1) for turn in range(2 * BLOCK + 10))))
    restarted = ProducerIdManager(controller)  # the rest of its former block is never used
    given += [await restarted.next(1) for _ in range(5)]
    assert len(set(given)) == len(given)
    assert max(given) < controller.next_id == 5 * BLOCK


async def test_rule_15_a_lost_answer_gives_out_nothing() -> None:
    controller = Allocator()
    ids = ProducerIdManager(controller)
    controller.fails = True
    with pytest.raises(PenstockError):
        await ids.next(1)
    controller.fails = False
    assert await ids.next(1) == BLOCK


async def test_rule_15_ids_with_a_remainder_are_each_given_once_and_never_to_others() -> None:
    controller = Allocator()
    controller.next_id = 7  # blocks begin anywhere
    nodes = [ProducerIdManager(controller), ProducerIdManager(controller)]
    given: list[int] = []
    for turn in range(3 * BLOCK):
        ids, remainder = nodes[turn % 2], turn * turn % 16
        given.append(await ids.next_with(remainder, 16))
        assert given[-1] % 16 == remainder
        if turn % 3 == 0:
            given.append(await ids.next(1))
    assert len(set(given)) == len(given)
    assert max(given) < controller.next_id


async def test_a_block_serves_all_remainders() -> None:
    controller = Allocator()
    ids = ProducerIdManager(controller)
    assert {await ids.next_with(remainder, 16) for remainder in range(16)} == set(range(16))
    assert controller.next_id == BLOCK


async def test_an_id_that_is_there_does_not_wait_for_the_controller() -> None:
    ids = ProducerIdManager(Allocator())
    await ids.next(1)
    ids._allocate = lambda *_: asyncio.Event().wait()
    waiting = asyncio.create_task(ids.next_with(0, 4))
    await asyncio.sleep(0)
    getting = asyncio.create_task(ids.next(1))
    await asyncio.sleep(0)
    assert getting.result() == 1
    waiting.cancel()


async def test_the_timeouts_of_callers_do_not_add_up(monkeypatch) -> None:
    now_s = 0.0

    async def silent(count: int, timeout_s: float) -> range:
        nonlocal now_s
        await asyncio.sleep(0)
        now_s += timeout_s
        raise PenstockError(Reason.NO_CONTROLLER, "")

    monkeypatch.setattr(producer_ids, "loop_s", lambda: now_s)
    ids = ProducerIdManager(silent)
    await asyncio.gather(*(ids.next(20) for _ in range(10)), return_exceptions=True)
    assert now_s == pytest.approx(20, abs=0.1)
