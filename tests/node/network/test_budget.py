"""The node's budget: who loses a connection for lack of memory, and who goes first in a busy turn."""

import asyncio
import gc
import weakref
from functools import partial

import pytest

from penstock.node.cluster.vitals.conditions import of_refusals
from penstock.node.network import budget as module
from penstock.node.network.budget import (
    LOGIN,
    PLAIN_BYTES,
    TURN_US,
    UNAUTHENTICATED_BYTES,
    ConnectionAccount,
    NodeBudget,
)
from penstock.node.network.loop_grpc.server import FIRST_CALL
from penstock.node.network.refusals import LASTING_S

pytestmark = pytest.mark.long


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


def logins(budget: NodeBudget, host: str = "a") -> tuple[list[Connection], asyncio.Future[None]]:
    """Begin logins until one has to wait, and return its place in the line too."""
    begun = []
    while (place := budget.line_up(host)) is None:
        begun.append(Connection(budget, host))
        begun[-1].account.hold(LOGIN.size - PLAIN_BYTES)
    return begun, place


async def test_logins_that_have_begun_are_not_ended_for_others_however_slow_they_are(clock: list[float]) -> None:
    budget = NodeBudget()
    begun, place = logins(budget)
    clock[0] += LOGIN.seconds - 0.1
    budget._admit()
    assert not place.done()
    greedy = Connection(budget, "b")
    greedy.account.hold(UNAUTHENTICATED_BYTES // 3)
    assert (greedy.is_aborted, any(one.is_aborted for one in begun)) == (True, False)
    begun[0].account.authenticated()
    await place


async def test_strangers_that_stay_keep_the_others_waiting_only_for_the_time_of_a_login(clock: list[float]) -> None:
    budget = NodeBudget()
    stale, place = logins(budget)
    clock[0] += LOGIN.seconds
    await place
    fresh, _ = logins(budget)
    assert len(fresh) == len(stale)
    assert (any(one.is_aborted for one in stale), any(one.is_aborted for one in fresh)) == (True, False)


@pytest.mark.usefixtures("clock")
async def test_a_crowd_leaves_capacity_to_other_addresses_and_to_its_own_that_have_begun() -> None:
    budget = NodeBudget()
    logins(budget)
    assert [budget.line_up("b"), budget.line_up("a", FIRST_CALL.size, has_begun=True)] == [None, None]


@pytest.mark.usefixtures("clock")
async def test_of_those_that_wait_the_address_with_the_least_goes_first_and_its_newest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "BEGUN_PER_LOOK", 1)
    budget, order = NodeBudget(), []
    (begun, place), (others, gone) = logins(budget), logins(budget, "b")
    gone.cancel()
    places = {"oldest": place, "other": budget.line_up("b"), "newest": budget.line_up("a")}
    for name, one in places.items():
        one.add_done_callback(lambda _, name=name: order.append(name))
    for one in (*begun[1:], *others):
        one.account.close()
    await asyncio.gather(*places.values())
    assert (order, budget._lines) == (["other", "newest", "oldest"], {})


async def test_above_the_limit_the_address_with_the_most_quiet_connections_loses_its_oldest() -> None:
    budget, ended = NodeBudget(most_quiet=3), []
    for number, host in enumerate("baaaa"):
        Connection(budget, host, must_log_in=False).account.keep_quiet(partial(ended.append, number))
    assert (ended, budget.quiet_count, budget.unauthenticated_bytes) == ([1, 2], 3, 0)


@pytest.mark.parametrize("kind", ["waiting", "memory", "quiet"])
async def test_only_lasting_refusals_are_reported_and_only_while_they_last(clock: list[float], kind: str) -> None:
    budget, reported = NodeBudget(most_quiet=1), []
    for second in range(0, 60, 5):
        clock[0] = second
        if second <= LASTING_S and kind == "waiting":
            _, place = logins(budget)
            budget._admit()
            place.cancel()
        elif second <= LASTING_S and kind == "memory":
            Connection(budget).account.hold(UNAUTHENTICATED_BYTES)
        elif second <= LASTING_S:
            for _ in range(2):
                Connection(budget, must_log_in=False).account.keep_quiet(lambda: None)
        reported += [(second, one.reason) for one in of_refusals(1, budget.refusals.lasting(second))]
    assert reported == [(second, "CONNECTIONS_REFUSED") for second in (30, 35, 40)]
    budget.refusals.note("a new burst", 60)
    assert not budget.refusals.lasting(60)
