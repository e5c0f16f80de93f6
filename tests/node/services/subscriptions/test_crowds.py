"""How a node spreads the work of many subscribers."""

import asyncio
from types import SimpleNamespace

import pytest

from penstock.node.process.scheduling import take_turn
from penstock.node.services.subscriptions.consuming import session_timeout_ms
from penstock.node.services.subscriptions.service import _warning
from penstock.node.settings.config import NodeLimits
from penstock.raft.metadata import apply_groups


@pytest.mark.parametrize(("subscribers", "expected_ms"), [(1, 10_000), (333, 10_000), (500, 15_000), (2_000, 30_000)])
def test_sessions_are_longer_in_a_crowd(subscribers: int, expected_ms: int) -> None:
    assert session_timeout_ms(subscribers, NodeLimits()) == expected_ms


def test_a_session_is_one_that_the_settings_allow() -> None:
    assert session_timeout_ms(2_000, NodeLimits(group_session_timeout_max_ms=5_000)) == 5_000
    assert session_timeout_ms(1, NodeLimits(group_session_timeout_min_ms=45_000)) == 45_000


def test_a_subscriber_that_waits_at_the_limit_of_the_cluster_is_told_so(monkeypatch: pytest.MonkeyPatch) -> None:
    image = SimpleNamespace(groups={"old": None})
    assert _warning(image, "new") == ()
    monkeypatch.setattr(apply_groups, "MAX_GROUPS", 1)
    assert "there are already 1 groups" in dict(_warning(image, "new"))["penstock-warning"]
    assert _warning(image, "old") == _warning(image, "") == ()


async def test_other_work_runs_between_the_turns_of_a_crowd() -> None:
    places, done, steps = asyncio.Semaphore(4), list[int](), list[int]()

    async def work(number: int) -> None:
        await take_turn(places)
        done.append(number)

    crowd = asyncio.gather(*map(work, range(40)))
    while not crowd.done():
        before = len(done)
        await asyncio.sleep(0)
        steps.append(len(done) - before)
    assert done == list(range(40))
    assert max(steps) == 4
