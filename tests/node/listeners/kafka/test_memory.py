"""Who may go on with a request in a full node, and who has taken too long."""

import asyncio

from penstock.node.listeners.kafka.memory import STALLED_S, RequestMemory

LIMIT = 100


class Node:
    """A full node with a clock of its own."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.memory = RequestMemory(LIMIT, lambda: self.now_s)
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

    def __init__(self, node: Node, needs: int, *, holds: int = 1, has_unanswered: bool = False) -> None:
        self.needed_bytes, self.held_bytes = needs, holds
        self._memory, self._has_unanswered = node.memory, has_unanswered
        self.check_room()

    def check_room(self) -> None:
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


async def test_slow_requests_are_overdue_together_when_another_has_waited_for_them():
    node = Node()
    slow = [Sender(node, 50), Sender(node, 50)]
    assert await node.overdue(10 * STALLED_S) == []
    waiting = Sender(node, 50)
    assert await node.overdue(STALLED_S - 1) == []
    assert await node.overdue(2) == slow
    node.memory.leave(slow[0])
    assert await node.overdue(0) == []
    assert waiting.reads


async def test_the_time_in_line_does_not_count_against_a_request():
    node = Node()
    first, second, _ = (Sender(node, LIMIT) for _ in range(3))
    assert await node.overdue(STALLED_S + 1) == [first]
    node.memory.leave(first)
    await turns()
    assert await node.overdue(STALLED_S - 1) == []
    assert await node.overdue(2) == [second]


async def test_a_slow_request_that_itself_fills_the_node_is_overdue_when_it_holds_back_others():
    node = Node()
    large = Sender(node, 0, holds=LIMIT)
    assert await node.overdue(STALLED_S + 1) == []
    Sender(node, 0, has_unanswered=True)
    assert await node.overdue(0) == [large]


async def test_a_slow_request_is_not_blamed_for_a_node_that_others_fill():
    node = Node()
    Sender(node, 10, holds=10)
    Sender(node, 0, has_unanswered=True)
    assert await node.overdue(10 * STALLED_S) == []


async def test_the_time_of_a_slow_request_begins_anew_when_the_node_has_had_room():
    node = Node()
    large = Sender(node, 0, holds=LIMIT)
    node.now_s += STALLED_S
    node.memory.count(-1)
    node.memory.count(1)
    large.check_room()
    Sender(node, 0, has_unanswered=True)
    assert await node.overdue(STALLED_S - 1) == []
