"""The assignors: how a group's partitions are distributed among its members. Pure.

Each partition of a subscribed topic goes to exactly one member that subscribes to the topic. The same input gives the
same result on every node, because members are processed in the order of their keys.
"""

from collections.abc import Callable, Iterable, Mapping

from penstock.node.coordinators.group.membership.sticky_assignor import Leaving, Previous, sticky
from penstock.raft.metadata.image import GroupPartition
from penstock.v1 import group_service_pb2 as pb

Subscriptions = Mapping[str, frozenset[bytes]]
"""Topic ids by member."""
Shares = dict[str, frozenset[GroupPartition]]
"""Partitions by member; contains every member."""


def assign(
    assignor: int,
    subscriptions: Subscriptions,
    partitions: Mapping[bytes, int],
    previous: Previous,
    leaving: Leaving = frozenset(),
) -> Shares:
    """Return the partitions of each member.

    `assignor`: a v1.Assignor. `partitions`: the number of partitions by topic; other topics have none. `previous`: what
    members had before, for STICKY; if two members claim a partition, the first one counts. `leaving`: those of
    them that their members were told to give up. A member that has too many loses these first.
    """
    return _ASSIGNORS[assignor](subscriptions, partitions, previous, leaving)


def chosen_assignor(wanted: Iterable[int]) -> int:
    """Return the assignor that most members want. A tie goes to the first one in the enum; the default is STICKY."""
    votes: dict[int, int] = {}
    for assignor in wanted:
        if assignor in _ASSIGNORS:
            votes[assignor] = votes.get(assignor, 0) + 1
    return min(votes, key=lambda assignor: (-votes[assignor], assignor), default=pb.ASSIGNOR_STICKY)


def _range(
    subscriptions: Subscriptions, partitions: Mapping[bytes, int], previous: Previous, leaving: Leaving
) -> Shares:
    """Give each member a range of neighbouring partitions of each topic. The first members get one more if needed."""
    del previous, leaving
    shares: dict[str, set[GroupPartition]] = {member: set() for member in subscriptions}
    for topic_id, members in _subscribers(subscriptions, partitions).items():
        each, more = divmod(partitions[topic_id], len(members))
        start = 0
        for place, member in enumerate(members):
            end = start + each + (place < more)
            shares[member].update(GroupPartition(topic_id, index) for index in range(start, end))
            start = end
    return _frozen(shares)


def _round_robin(
    subscriptions: Subscriptions, partitions: Mapping[bytes, int], previous: Previous, leaving: Leaving
) -> Shares:
    """Deal all partitions to the members in turn. Members that do not subscribe to the topic are skipped."""
    del previous, leaving
    members = sorted(subscriptions)
    shares: dict[str, set[GroupPartition]] = {member: set() for member in members}
    turn = 0
    for topic_id in sorted(_subscribers(subscriptions, partitions)):
        for index in range(partitions[topic_id]):
            while topic_id not in subscriptions[members[turn % len(members)]]:
                turn += 1
            shares[members[turn % len(members)]].add(GroupPartition(topic_id, index))
            turn += 1
    return _frozen(shares)


def _sticky(
    subscriptions: Subscriptions, partitions: Mapping[bytes, int], previous: Previous, leaving: Leaving
) -> Shares:
    subscribers = _subscribers(subscriptions, partitions)
    return _frozen(sticky(subscribers, sorted(subscriptions), partitions, previous, leaving))


def _subscribers(subscriptions: Subscriptions, partitions: Mapping[bytes, int]) -> dict[bytes, list[str]]:
    """Return the subscribers of each topic that has partitions, both in order."""
    subscribers: dict[bytes, list[str]] = {}
    for member in sorted(subscriptions):
        for topic_id in subscriptions[member]:
            if partitions.get(topic_id):
                subscribers.setdefault(topic_id, []).append(member)
    return dict(sorted(subscribers.items()))


def _frozen(shares: Mapping[str, Iterable[GroupPartition]]) -> Shares:
    return {member: frozenset(share) for member, share in shares.items()}


_ASSIGNORS: dict[int, Callable[[Subscriptions, Mapping[bytes, int], Previous, Leaving], Shares]]
_ASSIGNORS = {pb.ASSIGNOR_STICKY: _sticky, pb.ASSIGNOR_RANGE: _range, pb.ASSIGNOR_ROUND_ROBIN: _round_robin}
