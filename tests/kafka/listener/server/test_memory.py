"""Who may go on with a request in a full node, and who has taken too long."""

import asyncio

import pytest

from penstock.node.kafka.server.request_memory import LEAST_WHOLE_BYTES, STALLED_S, RequestMemoryPool

pytestmark = pytest.mark.long

LIMIT = 100


class Node:
    """A full node with a clock of its own."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.memory = RequestMemoryPool(LIMIT, lambda: self.now_s)
        self.memory.count(LIMIT + 1)

    async def overdue(self, after_s: float) -> list:
        self.now_s += after_s
        await turns()
        return self.memory.overdue(self.now_s)


async def turns() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


class Sender:
    """A connection with a part of a request."""

    def __init__(self, node: Node, needs: int, *, is_slow: bool = False, has_unanswered: bool = False) -> None:
        self.needed_bytes, self.is_slow = needs, is_slow
        self._memory, self._has_unanswered = node.memory, has_unanswered
        self.update_reading()

    def update_reading(self) -> None:
        self.reads = self._memory.may_read(self, has_unanswered=self._has_unanswered)


async def test_requests_arrive_side_by_side_while_the_reserve_lasts():
    node = Node()
    assert [Sender(node, 30).reads for _ in range(4)] == [True, True, True, False]


async def test_a_request_above_the_reserve_gets_its_turn_and_later_ones_do_not_pass_it():
    node = Node()
    first, large, later = Sender(node, 30), Sender(node, 3 * LIMIT), Sender(node, 30)
    await turns()
    assert (first.reads, large.reads, later.reads) == (True, False, False)
    node.memory.arrived(first)
    await turns()
    assert (large.reads, later.reads) == (True, False)
    node.memory.arrived(large)
    await turns()
    assert later.reads


async def test_no_request_gets_the_reserve_while_whole_ones_take_more_than_the_limit():
    node = Node()
    node.memory.count(LEAST_WHOLE_BYTES)
    waiting = Sender(node, 30)
    await turns()
    assert (waiting.reads, Sender(node, 0).reads) == (False, True)
    node.memory.count(-LEAST_WHOLE_BYTES)
    await turns()
    assert waiting.reads


async def test_only_as_many_slow_requests_are_overdue_as_the_one_that_has_waited_needs():
    node = Node()
    slow = [Sender(node, needs, is_slow=True) for needs in (0, 20, 40, 10, 30)]
    assert await node.overdue(10 * STALLED_S) == []
    waiting = Sender(node, 50)
    assert await node.overdue(STALLED_S - 1) == []
    assert await node.overdue(2) == [slow[2], slow[4]]
    node.memory.leave(slow[2])
    node.memory.leave(slow[4])
    assert await node.overdue(0) == []
    assert waiting.reads


async def test_requests_that_arrive_steadily_are_waited_for():
    node = Node()
    for _ in range(4):
        Sender(node, 50)
    assert await node.overdue(3 * STALLED_S) == []


async def test_slow_requests_wait_for_each_other_and_a_faster_one_passes_them():
    node = Node()
    first, second = (Sender(node, LIMIT, is_slow=True) for _ in range(2))
    assert await node.overdue(10 * STALLED_S) == []
    fast = Sender(node, 3 * LIMIT)
    assert await node.overdue(STALLED_S + 1) == [first]
    node.memory.leave(first)
    await turns()
    assert (fast.reads, second.reads) == (True, False)


async def test_no_slow_request_is_overdue_if_passing_is_enough():
    node = Node()
    Sender(node, 60, is_slow=True)
    Sender(node, 60, is_slow=True)
    fast = Sender(node, 40)
    assert await node.overdue(STALLED_S + 1) == []
    await turns()
    assert fast.reads


async def test_no_slow_request_is_overdue_if_its_end_would_not_help():
    node = Node()
    Sender(node, 20, is_slow=True)
    Sender(node, 80)
    Sender(node, 50)
    assert await node.overdue(STALLED_S + 1) == []


async def test_no_slow_request_is_overdue_while_the_line_moves():
    node = Node()
    slow, first, *_ = Sender(node, 50, is_slow=True), *(Sender(node, 50) for _ in range(3))
    assert await node.overdue(STALLED_S - 1) == []
    node.memory.arrived(first)
    await turns()
    assert await node.overdue(STALLED_S - 1) == []
    assert await node.overdue(2) == [slow]


async def test_who_waits_for_an_answer_does_not_wait_for_a_slow_request():
    node = Node()
    Sender(node, LIMIT, is_slow=True)
    Sender(node, 0, has_unanswered=True)
    assert await node.overdue(10 * STALLED_S) == []
