"""The plans of a churn."""

from collections import defaultdict

import pytest

from tests.suites.churn.plan import MAX_MEMBERS, TOPICS, Action, make_plan
from tests.suites.churn.settings import MAX_POLL_INTERVAL_S, Client, Protocol
from tests.suites.churn.suite import SECONDS, SEED

pytestmark = pytest.mark.long

_MAY_FOLLOW = {None: {Action.START}, Action.CLOSE: {Action.START}, Action.UNSUBSCRIBE: {Action.SUBSCRIBE}}
_WHILE_SUBSCRIBED = {Action.CLOSE, Action.UNSUBSCRIBE, Action.POLL_LATE}


def test_a_seed_gives_one_plan() -> None:
    assert make_plan(1, 60) == make_plan(1, 60) != make_plan(2, 60)


def test_in_the_default_plan_each_client_does_everything_in_each_protocol_as_a_static_member_and_not() -> None:
    done = defaultdict(set)
    for group in make_plan(SEED, SECONDS):
        for step in group.steps:
            done[group.protocol, step.member.client, step.member.is_static].add(step.action)
    slow = {Action.SLOW_ASSIGN, Action.SLOW_REVOKE}
    for protocol in Protocol:
        for client in Client:
            dynamic, static = done[protocol, client, False], done[protocol, client, True]
            assert dynamic - slow == static - slow == set(Action) - slow
            assert dynamic | static >= slow


@pytest.mark.parametrize("seed", range(10))
def test_members_can_take_their_steps_and_everything_has_a_reader_at_the_end(seed: int) -> None:
    for group in make_plan(seed, SECONDS):
        last, topics = {}, {}
        for step in group.steps:
            if step.action in {Action.SLOW_ASSIGN, Action.SLOW_REVOKE}:
                assert step.seconds < MAX_POLL_INTERVAL_S / 2
                continue
            assert step.action in _MAY_FOLLOW.get(last.get(step.member), _WHILE_SUBSCRIBED)
            last[step.member] = step.action
            if step.action is not Action.POLL_LATE:
                topics[step.member] = step.topics
            assert sum(map(bool, topics.values())) <= MAX_MEMBERS
        assert set().union(*topics.values()) == set(TOPICS)
        assert all(subscribed for member, subscribed in topics.items() if member.is_static)
