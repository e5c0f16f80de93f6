"""What a call is told when it loses a right, and which calls a change concerns."""

import asyncio
import gc
import weakref
from dataclasses import replace

import pytest

from penstock.node.coordinators.group.membership.subscription import TopicPatternMatcher
from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authorizer import Authorizer, CallerPermissions
from penstock.node.guard.access.call_rules import READ, TOPIC
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.guard.access.reauthorization import Reauthorization, Reauthorizer, sleep_before_effect
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import NO_ACCESS_TABLE, AclInfo

pytestmark = pytest.mark.long

ALL = AclInfo(
    resource_type=TOPIC, resource_name="t", prefixed=True, principal="User:ann", host="*", operation=READ, denies=False
)
NOT_T2 = ALL._replace(resource_name="t2", prefixed=False, denies=True)
FOR_EVER_S = 1e6


class Node:
    def __init__(self, *, enforces=True):
        self.table, self.now_ms = replace(NO_ACCESS_TABLE, acls=frozenset({ALL})), 0
        self.authorizer = Authorizer(lambda: self.table, (), NoAuditLog(), is_current=lambda: True, enforces=enforces)
        self.reauthorizer = Reauthorizer(self.authorizer, lambda: self.now_ms)

    def change(self, *acls):
        old, self.table = self.table, replace(self.table, acls=frozenset(acls))
        self.reauthorizer.on_change(old, self.table)

    def caller(self, expires_ms=0):
        return CallerPermissions(self.authorizer, CallerIdentity("ann", "::1", "jwt", expires_ms=expires_ms))

    def watched(self, check, expires_ms=0):
        """Return the list that gets a request's loss."""
        caller, losses = self.caller(expires_ms), []
        check(caller)
        self.reauthorizer.watch(caller, losses.append)
        return losses


def test_only_what_was_granted_can_be_lost():
    node = Node()
    first, second = (node.watched(lambda caller, name=name: caller.check(READ, TOPIC, name)) for name in ("t1", "t2"))
    matching = node.watched(lambda caller: caller.check_matching(READ, TOPIC, "t.*", TopicPatternMatcher("t.*")))
    some = node.watched(lambda caller: caller.check_some(READ, TOPIC))
    filtering = node.watched(lambda caller: caller.may(READ, TOPIC, "t2"))
    former = node.watched(lambda caller: (caller.check(READ, TOPIC, "t2"), caller.forget_granted()))
    node.change(ALL, NOT_T2)
    assert list(map(len, (first, second, matching, some, filtering, former))) == [0, 1, 1, 0, 0, 0]
    node.change()
    assert list(map(len, (first, second, matching, some, filtering, former))) == [1, 1, 1, 1, 0, 0]
    assert str(first[0]) == "ACCESS_DENIED: user 'ann' may not READ topic 't1'"


def test_a_node_that_only_reports_ends_nothing():
    node = Node(enforces=False)
    losses = node.watched(lambda caller: caller.check(READ, TOPIC, "t1"))
    node.change()
    assert not losses


async def test_each_token_ends_at_its_own_time():
    node, ended = Node(), {expires_ms: asyncio.Event() for expires_ms in (3, 1, 2, 0)}
    for expires_ms, event in ended.items():
        node.reauthorizer.watch(node.caller(expires_ms), lambda _, event=event: event.set())
    for node.now_ms in (1, 2, 3):
        await ended[node.now_ms].wait()
        assert {when for when, event in ended.items() if event.is_set()} == set(range(1, node.now_ms + 1))


async def throttled_then_waiting():
    await sleep_before_effect(0)
    await asyncio.sleep(FOR_EVER_S)


@pytest.mark.parametrize(
    ("work", "options", "reason"),
    [
        (lambda: asyncio.sleep(FOR_EVER_S), {}, Reason.OUTCOME_UNKNOWN),
        (throttled_then_waiting, {}, Reason.OUTCOME_UNKNOWN),
        (lambda: sleep_before_effect(FOR_EVER_S), {}, Reason.ACCESS_DENIED),
        (throttled_then_waiting, {"is_idle": True}, Reason.ACCESS_DENIED),
        (lambda: asyncio.sleep(FOR_EVER_S), {"is_stream": True}, Reason.ACCESS_DENIED),
    ],
)
async def test_a_call_that_may_have_had_its_effect_is_not_told_that_it_was_refused(work, options, reason):
    node = Node()

    async def call():
        caller = node.caller()
        caller.check(READ, TOPIC, "t1")
        async with Reauthorization(node.reauthorizer, caller, **options):
            await work()

    task = asyncio.create_task(call())
    for _ in range(3):
        await asyncio.sleep(0)
    node.change()
    with pytest.raises(PenstockError, match="may not READ topic 't1'") as raised:
        await task
    assert raised.value.reason is reason


async def test_a_stream_drops_a_response_that_it_has_made_after_the_loss():
    node = Node()
    caller = node.caller()
    caller.check(READ, TOPIC, "t1")
    with pytest.raises(PenstockError, match="may not READ"):
        async with Reauthorization(node.reauthorizer, caller, is_stream=True):
            node.change()


async def test_a_cancelled_call_is_freed_without_the_garbage_collector():
    """Its task keeps the cancellation, and so the frames with their responses. A node collects garbage rarely."""
    node = Node()

    async def call():
        async with Reauthorization(node.reauthorizer, node.caller(), is_stream=True):
            pass
        await asyncio.Event().wait()

    gc.disable()
    try:
        task = weakref.ref(started := asyncio.create_task(call()))
        await asyncio.sleep(0)
        started.cancel()
        await asyncio.wait([started])
        del started
        await asyncio.sleep(0)
        assert task() is None
    finally:
        gc.enable()
