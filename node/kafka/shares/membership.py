"""The members of the share groups that a node coordinates. Pure.

Members are kept in memory only. Each gets all partitions of its topics, so nothing is ever revoked for another member,
and a new coordinator adopts any member that names its topics. Leases (Kafka's acquisition locks) do not depend on
membership.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.node.kafka.connection_order import StaleConnectionFence
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_MEMBERS, MAX_QUEUE_TOPICS, MAX_TOPIC_NAME
from penstock.protocol.reasons import Reason

JOINS, LEAVES = 0, -1
"""The special member epochs with which a member joins and leaves."""
MAX_EPOCH = 2**31 - 1
SESSION_TIMEOUT_MS = 45_000
"""The session timeout, which is Kafka's default."""
SWEEP_MS = 1_000
MAX_MEMBERS = 20_000
MAX_SUBSCRIPTIONS = 200_000
"""The maximum number of member-topic pairs. Both limits apply to all share groups of a node together."""

type ShareAssignment = tuple[tuple[bytes, int], ...]
"""Topic ids, each with its number of partitions."""


class ShareHeartbeat(NamedTuple):
    """The contents of a member's heartbeat."""

    member_id: str
    epoch: int
    topics: Sequence[str] | None
    """The subscribed topics, or None if they are unchanged."""
    connection_id: int
    rack: str | None = None
    client_id: str = ""
    host: str = ""


@dataclass(slots=True)
class ShareMember:
    """A member of a share group."""

    member_id: str
    client_id: str
    host: str
    epoch: int
    """The member epoch, which rises whenever its assignment changes."""
    rack: str | None = None
    topics: tuple[str, ...] = ()
    assignment: ShareAssignment | None = None
    """The last assignment that this coordinator has sent to the member, or None."""
    queue_id: int = 0
    """The id of the queue, which implements the share group, that was started in the topics of `assignment`."""
    heard_ms: int = 0
    order: StaleConnectionFence = field(default_factory=StaleConnectionFence)


@dataclass(slots=True)
class ShareGroup:
    """A share group with members."""

    term: int
    """The coordinator's leader epoch. State from an earlier epoch may have changed at another node."""
    epoch: int = 0
    members: dict[str, ShareMember] = field(default_factory=dict)

    def assign(self, member: ShareMember, assignment: ShareAssignment) -> None:
        """Give a member its assignment, and a new epoch if the assignment has changed."""
        if assignment != member.assignment:
            member.assignment = assignment
            member.epoch = self.epoch = max(self.epoch, member.epoch) % MAX_EPOCH + 1


class ShareGroups:
    """The share groups of a node. Times are monotonic."""

    def __init__(self) -> None:
        self._groups: dict[str, ShareGroup] = {}
        self._members = 0
        self._subscriptions = 0
        self._swept_ms = 0

    def find(self, name: str, term: int, now_ms: int) -> ShareGroup | None:
        """Return a group if it has members."""
        if now_ms - self._swept_ms >= SWEEP_MS:
            self._sweep(now_ms)
        group = self._groups.get(name)
        if group is not None and group.term != term:
            for member_id in list(group.members):
                self._remove(name, member_id)
        return self._groups.get(name)

    def hear(self, name: str, term: int, beat: ShareHeartbeat, now_ms: int) -> tuple[ShareGroup, ShareMember]:
        """Process the heartbeat of a member that joins or stays. Raises PenstockError before any effect."""
        group = self.find(name, term, now_ms) or ShareGroup(term)
        member = group.members.get(beat.member_id) or self._new_member(name, group, beat)
        if not member.order.accepts(beat.connection_id):
            raise PenstockError(Reason.COORDINATOR_LOADING, "the member has gone on with a later connection")
        if beat.epoch > member.epoch:
            raise PenstockError(Reason.STALE_GENERATION, f"the member has epoch {member.epoch}, not {beat.epoch}")
        if beat.topics is not None:
            self._subscribe(member, beat.topics)
        self._members += beat.member_id not in group.members
        self._groups[name], group.members[beat.member_id] = group, member
        member.heard_ms, member.rack = now_ms, beat.rack or member.rack
        return group, member

    def leave(self, name: str, term: int, beat: ShareHeartbeat, now_ms: int) -> None:
        """Remove a member, unless it has used a newer connection since."""
        group = self.find(name, term, now_ms)
        member = None if group is None else group.members.get(beat.member_id)
        if member is not None and member.order.accepts(beat.connection_id):
            self._remove(name, beat.member_id)

    def _new_member(self, name: str, group: ShareGroup, beat: ShareHeartbeat) -> ShareMember:
        if beat.topics is None:
            raise PenstockError(Reason.UNKNOWN_MEMBER, f"share group {name!r} has no member {beat.member_id!r}")
        if len(group.members) >= MAX_GROUP_MEMBERS:
            raise PenstockError(Reason.GROUP_FULL, f"share group {name!r} has {MAX_GROUP_MEMBERS} members, the limit")
        if self._members >= MAX_MEMBERS:
            raise PenstockError(Reason.GROUP_FULL, f"this node's share groups have {MAX_MEMBERS} members, the limit")
        return ShareMember(beat.member_id, beat.client_id, beat.host, beat.epoch)

    def _subscribe(self, member: ShareMember, names: Sequence[str]) -> None:
        topics = tuple(sorted(set(names)))
        subscriptions = self._subscriptions + len(topics) - len(member.topics)
        if subscriptions > MAX_SUBSCRIPTIONS:
            text = f"the members of this node's share groups would name {subscriptions} topics"
            raise PenstockError(Reason.GROUP_FULL, f"{text}, the limit is {MAX_SUBSCRIPTIONS}")
        member.topics, self._subscriptions = topics, subscriptions

    def _sweep(self, now_ms: int) -> None:
        self._swept_ms = now_ms
        for name, group in list(self._groups.items()):
            for member in [one for one in group.members.values() if now_ms - one.heard_ms >= SESSION_TIMEOUT_MS]:
                self._remove(name, member.member_id)

    def _remove(self, name: str, member_id: str) -> None:
        group = self._groups[name]
        self._subscriptions -= len(group.members.pop(member_id).topics)
        self._members -= 1
        if not group.members:
            del self._groups[name]


def check_topics(names: Sequence[str]) -> None:
    """Raise INVALID_ARGUMENT if these topic names are not a valid subscription."""
    if len(names) > MAX_QUEUE_TOPICS:
        text = f"the member names {len(names)} topics, the limit is {MAX_QUEUE_TOPICS}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    if (longest := max(map(len, names), default=0)) > MAX_TOPIC_NAME:
        text = f"the name of a topic has {longest} characters, the limit is {MAX_TOPIC_NAME}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
