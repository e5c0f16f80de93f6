"""The node's budget: who loses a connection for lack of memory, and who goes first in a busy turn."""

import asyncio
import gc
import weakref
from functools import partial

import pytest

from penstock.node.network import budget as module
from penstock.node.network.budget import PLAIN_BYTES, TURN_US, UNAUTHENTICATED_BYTES, ConnectionAccount, NodeBudget


class Connection:
    def __init__(self, budget: NodeBudget, host: str = "a", *, must_log_in: bool = True) -> None:
        self.account = ConnectionAccount(budget, asyncio.BaseTransport({"peername": (host, 1)}))
        self.is_aborted, self.expired = False, asyncio.Event()
        if must_log_in:
            self.account.expect_login(partial(setattr, self, "is_aborted", True), self.expired.set)  # noqa: FBT003


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [0.0]
    monkeypatch.setattr(module, "loop_s", lambda: now[0])
    return now


async def test_above_the_sum_the_address_with_the_most_loses_its_oldest_connection(clock: list[float]) -> None:
    budget = NodeBudget()
    other, crowd = Connection(budget, "b"), []
    for _ in range(UNAUTHENTICATED_BYTES // PLAIN_BYTES + 1):
        clock[0] += 0.001
        crowd.append(Connection(budget))
    assert [at for at, one in enumerate([other, *crowd]) if one.is_aborted] == [1, 2]
    assert budget.unauthenticated_bytes == UNAUTHENTICATED_BYTES


async def test_a_newcomer_that_brings_much_outlasts_one_that_has_held_less_for_long(clock: list[float]) -> None:
    budget = NodeBudget()
    old = Connection(budget)
    old.account.hold(UNAUTHENTICATED_BYTES // 4)
    clock[0] += 5
    new = Connection(budget)
    clock[0] += 0.1
    new.account.hold(UNAUTHENTICATED_BYTES * 3 // 4)
    assert (old.is_aborted, new.is_aborted) == (True, False)
    new.account.authenticated()
    new.account.hold(2 * UNAUTHENTICATED_BYTES)
    assert (new.is_aborted, budget.unauthenticated_bytes) == (False, 0)


async def test_only_a_connection_that_has_not_authenticated_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "LOGIN_S", 0)
    budget = NodeBudget()
    user, stranger = Connection(budget), Connection(budget)
    user.account.authenticated()
    await stranger.expired.wait()
    assert not user.expired.is_set()


async def test_a_closed_connection_is_freed_without_the_garbage_collector() -> None:
    gc.disable()
    try:
        connection = Connection(NodeBudget())
        connection.account.close()
        left = weakref.ref(connection)
        del connection
        assert left() is None
    finally:
        gc.enable()


async def test_one_that_has_done_little_goes_before_those_that_fill_each_turn() -> None:
    budget, served = NodeBudget(), []
    greedy = [Connection(budget, must_log_in=False).account for _ in range(10)]

    async def work(account: ConnectionAccount, name: str, times: int) -> None:
        for _ in range(times):
            await account.turn(TURN_US)
            served.append(name)

    tasks = [asyncio.create_task(work(account, "greedy", 5)) for account in greedy]
    for _ in range(25):
        await asyncio.sleep(0)
    before = len(served)
    await work(Connection(budget, must_log_in=False).account, "modest", 1)
    assert served.index("modest") - before <= len(greedy)
    await asyncio.gather(*tasks)


async def test_strangers_take_nothing_of_the_turn_of_users() -> None:
    budget = NodeBudget()
    stranger, user = Connection(budget).account, Connection(budget, must_log_in=False).account
    stranger.spend(TURN_US)
    assert (stranger.may_work(), user.may_work()) == (False, True)
    await asyncio.sleep(0)
    assert stranger.may_work()


async def test_a_handshake_waits_while_many_are_young_and_another_address_goes_first(clock: list[float]) -> None:
    budget = NodeBudget()
    assert budget.line_up("a") is None
    young = Connection(budget)
    young.account.hold(module.YOUNG_BYTES - PLAIN_BYTES)
    first, other, last = (budget.line_up(host) for host in "aba")
    young.account.hold(module.YOUNG_BYTES - PLAIN_BYTES - module.TLS_BYTES)
    await other
    assert (first.done(), last.done()) == (False, False)
    clock[0] += module.YOUNG_S
    await asyncio.gather(first, last)
    assert not young.is_aborted
