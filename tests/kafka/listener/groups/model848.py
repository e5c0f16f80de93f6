"""An exhaustive search of the real ConsumerMember with one member of KIP-848, for each of three clients.

The rest of the group is the environment: it changes the member's target at any time, and takes what is released.
Callbacks take any time. Faults: a lost answer, a request that is stuck and arrives later, an error, a new coordinator.

    two owners   the application has only partitions that the member owns
    skips        it never gets a topic's successor while it has the deleted one, nor an epoch that commits for that
    waits        from every state, without more changes and faults, the member soon has its target and nothing else:
                 after MAX_ROUNDS heartbeats and MAX_CALLBACKS callbacks at most, so no healthy member is removed

"Skips" has the two exceptions of docs/kafka.md: the member has not named the deleted topic yet when PATIENCE ends or
the coordinator changes.
"""

from collections import deque
from dataclasses import astuple
from functools import cache
from typing import NamedTuple
from unittest import mock

from penstock.node.kafka.groups import reconciliation
from penstock.node.kafka.groups.reconciliation import (
    ConsumerMember,
    MemberAssignmentView,
    MemberHeartbeat,
    generation_of,
)
from penstock.raft.metadata.image import GroupPartition
from tests.violation import Violation

A, B, NEW_B = (GroupPartition(name, 0) for name in (b"a", b"b", b"new b"))
NONE = frozenset()
PATIENCE, TURN = 4, 2
MAX_ROUNDS, MAX_CALLBACKS = 20, 8


class Java(NamedTuple):
    """AbstractMembershipManager and ConsumerHeartbeatRequestManager."""

    current: frozenset = NONE
    target: frozenset = NONE
    applying: frozenset | None = None
    has_new_target: bool = False
    """The target's local epoch is above that of the assignment that it began last."""
    is_acknowledging: bool = False
    must_name: bool = False
    is_full: bool = True

    @property
    def has(self):
        return self.current | (self.applying or NONE)

    def send(self):
        named = self.current if self.must_name or self.is_full else None
        return self._replace(is_acknowledging=False, must_name=False, is_full=False), named, self.is_full

    def on_answer(self, named, told):
        if told is None:
            return self
        return self._replace(
            target=told, has_new_target=self.has_new_target or told != self.target, is_acknowledging=False
        )

    def on_error(self, *, is_timeout):
        return self._replace(is_full=True)

    def work(self, unknown):
        if self.applying is not None:
            return self._replace(current=self.applying, applying=None, is_acknowledging=True, must_name=True)
        resolved = self.target - (unknown - self.current)
        if self.is_acknowledging:
            return self
        if resolved != self.current:
            return self._replace(applying=resolved, has_new_target=False)
        if self.has_new_target:
            return self._replace(has_new_target=False, is_acknowledging=True, must_name=True)
        return self


class Librdkafka(NamedTuple):
    """rdkafka_cgrp.c."""

    current: frozenset = NONE
    target: frozenset | None = None
    is_done: bool = False
    """The callbacks for the target have returned."""
    next_target: frozenset | None = None
    is_full: bool = True

    @property
    def has(self):
        return self.target if self.is_done else self.current | (self.target or NONE)

    def send(self):
        return self, self.target if self.is_done else self.current if self.is_full else None, self.is_full

    def on_answer(self, named, told):
        after = self._replace(is_full=False)
        if told is not None:
            latest = self.current if self.target is None else self.target
            after = after._replace(next_target=None if told == latest else told)
        if self.is_done and named == self.target:
            after = after._replace(current=self.target, target=None, is_done=False)
        return after

    def on_error(self, *, is_timeout):
        return self._replace(is_full=self.is_full or not is_timeout)

    def work(self, unknown):
        if self.target is not None:
            return self._replace(is_done=True)
        if self.next_target is None:
            return self
        resolved = self.next_target - (unknown - self.current)
        left = None if resolved == self.next_target else self.next_target
        return self._replace(target=None if resolved == self.current else resolved, next_target=left)


class FranzGo(NamedTuple):
    """consumer_group_848.go. It names what it was told once it has given up the rest, and always in a full request."""

    told: frozenset = NONE
    has: frozenset = NONE
    session: frozenset = NONE
    """The assignment whose callbacks run or have run."""
    callback: str = ""
    last_named: frozenset | None = None
    is_stopped: bool = False
    """It sends no heartbeats until its callbacks have returned."""
    purged: frozenset = NONE

    def send(self):
        if self.is_stopped:
            return None
        named = self.told - self.purged
        is_silent = self.callback == "revoke" or (named and named == self.last_named)
        return (self, None, False) if is_silent else (self, named, True)

    def on_answer(self, named, told):
        after = self if named is None else self._replace(last_named=named)
        return after if told in {None, self.told} else after._replace(told=told, is_stopped=True)

    def on_error(self, *, is_timeout):
        return self._replace(last_named=None)

    def work(self, unknown):
        if self.callback == "revoke":
            return self._replace(has=self.session - self.purged, callback="assign")
        if self.callback or not self.is_stopped:
            return self._replace(callback="")
        after = self._replace(session=self.told, callback="revoke", is_stopped=False)
        return after if self.has - self.told else after.work(unknown)


class Reply(NamedTuple):
    named: frozenset | None
    """What the request named."""
    epoch: int
    told: frozenset | None
    is_error: bool


class World(NamedTuple):
    client: Java | Librdkafka | FranzGo
    changes: int
    faults: int
    """How many more there may be."""
    target: frozenset
    owned: frozenset
    member: tuple = astuple(ConsumerMember())
    newest: int = 0
    """The member's newest connection that the coordinator has seen."""
    epoch: int = 0
    connection: int = 1
    wire: MemberHeartbeat | Reply | None = None
    stuck: MemberHeartbeat | None = None
    b: str = ""
    """What has become of topic b: "made again", "unsubscribing", "unsubscribed"."""
    is_excused: bool = False


@cache
def _coordinator(state, beat, owned, target, is_made_again):
    member = ConsumerMember(*state)
    if beat.epoch == 0:  # as consumer_apis._join
        member = ConsumerMember(owned if member.may_read is None else NONE)
    grants = {one: 1 + (one == NEW_B) for one in owned & target}
    view = MemberAssignmentView(1 + is_made_again, grants, owned - target, owned == target)
    answer = member.on_heartbeat(beat, view, {b"a", b"new b" if is_made_again else b"b"})
    if member.waited >= PATIENCE + 2 * TURN:
        member.waited -= 2 * TURN
    reply = Reply(beat.named, answer.epoch // 2 * 2, answer.assignment, answer.asks_for_all)
    fields = tuple(getattr(member, name) for name in ConsumerMember.__slots__)
    return fields, reply, owned - frozenset(answer.released), member.waited


def _serve(world, beat):
    """Return the world after the coordinator has got a heartbeat, and the reply."""
    if beat.connection < world.newest:
        return world, None
    if beat.resubscribes and world.b == "unsubscribing":
        world = world._replace(b="unsubscribed", target=world.target - {B})
    else:
        beat = beat._replace(resubscribes=False)
    member, reply, owned, waited = _coordinator(world.member, beat, world.owned, world.target, world.b == "made again")
    is_excused = world.is_excused or (waited >= PATIENCE and B not in ConsumerMember(*member).named)
    return world._replace(member=member, owned=owned, newest=beat.connection, is_excused=is_excused), reply


def _talk(world):
    """The next step of a heartbeat."""
    wire, client = world.wire, world.client
    if isinstance(wire, MemberHeartbeat):
        world, reply = _serve(world, wire)
        return world._replace(wire=reply)
    if wire is not None and wire.is_error:
        return world._replace(wire=None, client=client.on_error(is_timeout=False))
    if wire is not None:
        return world._replace(wire=None, epoch=wire.epoch, client=client.on_answer(wire.named, wire.told))
    if (sent := client.send()) is None:
        return world
    client, named, is_full = sent
    resubscribes = world.b == "unsubscribing" and (is_full or not isinstance(client, FranzGo))
    return world._replace(
        client=client, wire=MemberHeartbeat(world.connection, world.epoch, named, is_full, resubscribes)
    )


def _work(world, *, is_cached=False):
    """The next step of the client's reconciliation. It may not find a deleted topic, nor Java an unsubscribed one."""
    is_unknown = world.b == "made again" or (world.b and isinstance(world.client, Java))
    return world._replace(client=world.client.work({B} if is_unknown and not is_cached else NONE))


def _changes(world):
    world = world._replace(changes=world.changes - 1)
    for one in {"": (A, B), "made again": (A, NEW_B)}.get(world.b, (A,)):
        target = world.target ^ {one}
        yield f"target {_names(target)}", world._replace(target=target, owned=world.owned | target)
    if world.b or B not in world.target:
        return
    client = world.client
    if not isinstance(client, FranzGo):
        yield "unsubscribe", world._replace(b="unsubscribing")
    elif not world.faults and _is_at_rest(world):  # with a fault at this moment, only the rebalance timeout helps
        purged = client._replace(has=client.has - {B}, purged=frozenset({B}))
        yield "purge", world._replace(b="unsubscribing", client=purged)
    target = world.target - {B} | {NEW_B}
    yield "make b again", world._replace(b="made again", target=target, owned=world.owned - {B} | target)


def _is_at_rest(world):
    client, member = world.client, ConsumerMember(*world.member)
    is_known = member.connection == world.connection and member.may_read == client.last_named == client.has
    return is_known and B in client.has and world.wire is None and not client.callback and not client.is_stopped


def _faults(world):
    world, wire = world._replace(faults=world.faults - 1), world.wire
    if wire is None:  # a commit finds it, so no heartbeat fails
        member = ConsumerMember(*world.member)
        is_excused = world.is_excused or B in (member.may_read or NONE) - member.named
        moved = world._replace(member=World._field_defaults["member"], newest=0, is_excused=is_excused)
        yield "new coordinator", moved._replace(connection=world.connection + 1)
        return
    stuck = wire if isinstance(wire, MemberHeartbeat) else world.stuck
    for is_timeout in (False, True):
        client = world.client.on_error(is_timeout=is_timeout)
        yield "lost", world._replace(client=client, wire=None, stuck=stuck, connection=world.connection + 1)
    if isinstance(wire, MemberHeartbeat):
        yield "refused", world._replace(client=world.client.on_error(is_timeout=False), wire=None)


def _steps(world):
    yield "talk", _talk(world)
    yield "work", _work(world)
    if world.b:
        yield "work with old metadata", _work(world, is_cached=True)
    if world.stuck is not None:
        yield "late request", _serve(world._replace(stuck=None), world.stuck)[0]
    if world.changes:
        yield from _changes(world)
    if world.faults:
        yield from _faults(world)


def _check_safety(world):
    has, is_made_again = world.client.has, world.b == "made again"
    if has - world.owned - ({B} if is_made_again else NONE):
        raise Violation(f"two owners: it has {_names(has)} and owns {_names(world.owned)}")
    is_at_risk = is_made_again and B in has and not world.is_excused and not isinstance(world.client, FranzGo)
    if is_at_risk and (NEW_B in has or generation_of(world.epoch) > 1):
        raise Violation("skips: it takes the new topic for the deleted one")


def _is_settled(world):
    """The member has its target, is told no other, and its epoch commits for it."""
    can_commit = NEW_B not in world.target or generation_of(world.epoch) > 1
    return can_commit and world.client.has == world.owned == world.target == ConsumerMember(*world.member).told


def _check_progress(world, costs):
    """Run it fairly until it is at rest. `costs`: the heartbeats and callbacks that this takes, by world."""
    path = []
    while world not in costs:
        after = _work(_talk(world))
        if _is_settled(world) and _is_settled(after):
            costs[world] = 0, 0
        elif len(path) > 3 * MAX_ROUNDS:
            raise Violation(f"waits: it has {_names(world.client.has)}, owns {_names(world.owned)}")
        else:
            path.append((world, after))
            world = after
    for before, after in reversed(path):
        steps, callbacks = costs[after]
        costs[before] = steps, callbacks = steps + 1, callbacks + (before.client.has != after.client.has)
        if steps > 3 * MAX_ROUNDS or callbacks > MAX_CALLBACKS:
            raise Violation(f"waits: {steps // 3} heartbeats and {callbacks} callbacks")


def search(client, changes, faults):
    """Visit every state within the bounds, and return their number. Raises Violation, with the shortest way to it."""
    _coordinator.cache_clear()
    targets = (frozenset({A}), frozenset({A, B}))
    came_by = dict.fromkeys(World(client(), changes, faults, target, target) for target in targets)
    queue, costs = deque(came_by), {}
    with mock.patch.multiple(reconciliation, PATIENCE=PATIENCE, TURN=TURN):
        while queue:
            world = queue.popleft()
            try:
                _check_safety(world)
                _check_progress(world._replace(changes=0, faults=0, stuck=None, is_excused=True), costs)
            except Violation as violation:
                violation.add_note(_trace(world, came_by))
                raise
            for step, after in _steps(world):
                if after not in came_by:
                    came_by[after] = step, world
                    queue.append(after)
    return len(came_by)


def _names(partitions):
    return sorted(one.topic_id.decode() for one in partitions)


def _shown(value):
    if isinstance(value, frozenset):
        return "{" + ", ".join(_names(value)) + "}"
    return "(" + " ".join(map(_shown, value)) + ")" if isinstance(value, tuple) else str(value)


def _trace(world, came_by):
    lines = []
    while came_by[world] is not None:
        step, before = came_by[world]
        lines.append(f"{step:16} wire {_shown(world.wire)} client {_shown(world.client)} at {_shown(world.member)}")
        world = before
    return "\n".join(reversed(lines))
