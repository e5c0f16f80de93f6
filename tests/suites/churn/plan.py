"""The plan of a churn: for each group, which member does what at which time. Pure; a seed always gives the same plan.

A plan has no fault, and asks for no long wait: no topic stays without a subscriber, a static member always comes back,
and only a late poll exceeds max.poll.interval.ms. A member takes one step at a time; those of others may overlap it.
"""

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from itertools import product
from typing import NamedTuple

from tests.suites.churn.settings import HEARTBEAT_S, MAX_POLL_INTERVAL_S, Client, Protocol

TOPICS = {"a": 3, "b": 3}
"""All groups read these topics, which have so many partitions."""
PARTITIONS = tuple(f"{topic}-{number}" for topic, count in TOPICS.items() for number in range(count))
MAX_MEMBERS = 4
LATE_POLL_S = MAX_POLL_INTERVAL_S + 2
CALM_S = 2 * HEARTBEAT_S + 1
"""A group has done with a change after this time."""
_ALL = tuple(TOPICS)
_ONE = _ALL[-1:]
_SUBSCRIPTIONS = (_ALL, _ALL, _ONE)
_REST_S = 1.0
"""Between two steps of one member."""


class Theme(StrEnum):
    """What the members of a group do, beside joining and leaving."""

    DYNAMIC = "dynamic"
    """They have slow callbacks, and subscribe again."""
    STATIC = "static"
    """The same, and two of them are static and restart."""
    LATE = "late"
    """They poll late, static ones too. At most a join happens meanwhile: with any server, what is given to a member
    that does not poll waits for it, so after a leave the waits would depend on the luck of the assignment."""


_GROUPS = (*product(Protocol, Theme), (Protocol.CONSUMER, Theme.DYNAMIC), (Protocol.CONSUMER, Theme.DYNAMIC))
"""KIP-848 has more groups, since more depends on the moment at which its members hear of a change."""


class Action(StrEnum):
    """What a member is told to do."""

    START = "start"
    """Make a consumer and subscribe."""
    CLOSE = "close"
    SUBSCRIBE = "subscribe"
    UNSUBSCRIBE = "unsubscribe"
    SLOW_ASSIGN = "slow-assign"
    """No such callback returns within the next `seconds`. So it ends at the same time with both systems."""
    SLOW_REVOKE = "slow-revoke"
    POLL_LATE = "poll-late"
    """Do not poll for `seconds`."""


class Member(NamedTuple):
    """A member of a group. It keeps its name when it restarts."""

    name: str
    client: Client
    is_static: bool


class Step(NamedTuple):
    """One action of one member, `at` seconds after the churn began. The steps at 0 make the group, before it begins."""

    at: float
    member: Member
    action: Action
    topics: tuple[str, ...] = ()
    seconds: float = 0.0


class Group(NamedTuple):
    """The plan of one group. Its steps are in the order of their times."""

    name: str
    protocol: Protocol
    steps: tuple[Step, ...]


def make_plan(seed: int, seconds: float) -> list[Group]:
    """Return the groups of a churn whose last moves begin before `seconds`."""
    groups = []
    for number, (protocol, theme) in enumerate(_GROUPS, 1):
        name = f"{protocol}-{theme}-{number}"
        planner = _Planner(random.Random(f"{seed} {name}"), theme)
        groups.append(Group(name, protocol, planner.plan(seconds)))
    return groups


@dataclass
class _Presence:
    """What the plan has made of a member so far."""

    topics: tuple[str, ...]
    busy_until: float


class _Planner:
    """Plans one group. Moves are drawn from a shuffled deck, so that each comes about equally often.

    A move that is not possible at its time does nothing.
    """

    def __init__(self, chance: random.Random, theme: Theme) -> None:
        self._chance = chance
        self._theme = theme
        self._static = theme is not Theme.DYNAMIC
        self._now = 0.0
        self._steps: list[Step] = []
        self._present: dict[Member, _Presence] = {}
        self._made = 0

    def plan(self, seconds: float) -> tuple[Step, ...]:
        for client in Client:
            self._start(self._new_member(client, is_static=self._static), _ALL)
        self._now = 2 * _REST_S
        moves = self._moves()
        while self._now < seconds:
            planned = len(self._steps)
            next(moves)()
            self._now += self._chance.uniform(0.2, 1.5 * HEARTBEAT_S) if len(self._steps) > planned else 0.1
        return tuple(sorted(self._steps, key=lambda step: step.at))

    def _moves(self) -> Iterator[Callable[[], None]]:
        if self._theme is Theme.LATE:
            deck = [partial(self._poll_late, client, is_static=static) for client in Client for static in (True, False)]
        else:
            own = self._restart if self._theme is Theme.STATIC else self._replace_during_callback
            deck = [partial(move, client) for move in (self._resubscribe, own) for client in Client]
            deck += [partial(self._slow, Action.SLOW_ASSIGN), partial(self._slow, Action.SLOW_REVOKE)]
            deck += [self._join_or_leave] * 2
        while True:
            yield from self._chance.sample(deck, len(deck))

    def _join_or_leave(self) -> None:
        leavers = self._leavers()
        if leavers and self._chance.randrange(1, MAX_MEMBERS) < len(self._present):
            self._leave(self._chance.choice(leavers))
        elif len(self._present) < MAX_MEMBERS:
            self._start(self._new_member(), self._chance.choice(_SUBSCRIPTIONS))

    def _slow(self, action: Action) -> None:
        """A member's callbacks are slow while the group changes twice."""
        if member := self._free_member():
            self._step(member, action, seconds=self._chance.uniform(HEARTBEAT_S, 2 * HEARTBEAT_S))
            self._join_or_leave()
            self._now += self._chance.uniform(0.2, 1.5 * HEARTBEAT_S)
            self._join_or_leave()

    def _replace_during_callback(self, client: Client) -> None:
        """A member is given partitions and loses them again, all within its callback for others.

        It reads both topics, and its only neighbour, which is replaced, reads one. So every assignor does the same.
        """
        self._now = max(self._now, *(presence.busy_until for presence in self._present.values()))
        for member in list(self._present):
            self._leave(member)
        self._start(replaced := self._new_member(), _ONE)
        self._now += _REST_S
        slow, heard_s = self._new_member(client), HEARTBEAT_S + 0.5
        self._step(slow, Action.SLOW_ASSIGN, seconds=_REST_S + heard_s + self._chance.uniform(0.2, 1.0))
        self._start(slow, _ALL)
        self._now += _REST_S
        self._leave(replaced)
        self._now += heard_s
        self._start(self._new_member(), _ONE)
        self._now += CALM_S

    def _restart(self, client: Client) -> None:
        self._go_and_return(client, Action.CLOSE, Action.START)

    def _resubscribe(self, client: Client) -> None:
        self._go_and_return(client, Action.UNSUBSCRIBE, Action.SUBSCRIBE)

    def _go_and_return(self, client: Client, going: Action, returning: Action) -> None:
        if member := self._free_member(client):
            self._step(member, going)
            self._step(member, returning, self._present[member].topics, after_s=self._chance.uniform(0.2, HEARTBEAT_S))

    def _poll_late(self, client: Client, *, is_static: bool) -> None:
        """A member polls late, while it is to give partitions to a new one. If it is not static, it joins first."""
        member = self._free_member(client) if is_static else self._new_member(client)
        if not is_static:
            self._start(member, _ALL)
            self._now += CALM_S
        self._step(member, Action.POLL_LATE, seconds=LATE_POLL_S)
        self._now += _REST_S
        self._start(self._new_member(), _ALL)
        self._now += LATE_POLL_S + HEARTBEAT_S
        for leaver in self._leavers():
            self._leave(leaver)
        self._now += HEARTBEAT_S

    def _new_member(self, client: Client | None = None, *, is_static: bool = False) -> Member:
        client = client or self._chance.choice(list(Client))
        self._made += 1
        member = Member(f"{client}-{self._made}{'-static' if is_static else ''}", client, is_static)
        self._present[member] = _Presence((), self._now)
        return member

    def _start(self, member: Member, topics: tuple[str, ...]) -> None:
        self._present[member].topics = topics
        self._step(member, Action.START, topics)

    def _leave(self, member: Member) -> None:
        self._step(member, Action.CLOSE)
        del self._present[member]

    def _step(
        self, member: Member, action: Action, topics: tuple[str, ...] = (), seconds: float = 0.0, after_s: float = 0.0
    ) -> None:
        at, presence = self._now + after_s, self._present[member]
        self._steps.append(Step(round(at, 2), member, action, topics, round(seconds, 2)))
        presence.busy_until = max(presence.busy_until, at + seconds + _REST_S)

    def _free(self) -> list[Member]:
        return [member for member, presence in self._present.items() if presence.busy_until <= self._now]

    def _free_member(self, client: Client | None = None) -> Member | None:
        """Choose a member that is in no step. A move for one client is for its static member, if the group has one."""
        free = self._free()
        if client is not None:
            free = [member for member in free if (member.client, member.is_static) == (client, self._static)]
        return self._chance.choice(free) if free else None

    def _leavers(self) -> list[Member]:
        """Return the members that may leave for good."""
        readers = {member for member, presence in self._present.items() if presence.topics == _ALL}
        return [member for member in self._free() if not member.is_static and readers - {member}]
