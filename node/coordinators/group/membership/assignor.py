"""The server-side assignors (sticky, range, round-robin), which compute a group's target assignment. Pure.

Each partition of a subscribed topic goes to exactly one member that subscribes to the topic. The same input gives the
same result on every node, because members are processed in the order of their keys.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from heapq import heapify, heapreplace
from itertools import groupby
from typing import NamedTuple

from penstock.node.coordinators.group.membership.join_request import subscription_of
from penstock.node.coordinators.group.membership.subscription import MemberSubscription, SubscribableTopics
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition
from penstock.v1 import group_service_pb2 as pb

# ---- The sticky assignor: balances partitions while moving as few as possible.
#
# If all members subscribe to the same topics, their numbers of partitions differ by at most one, and no such
# assignment would move fewer partitions. Otherwise, no partition could go to another subscriber that has two fewer,
# and members keep their partitions unless the balance requires a move.

type Held = dict[str, set[GroupPartition]]
"""The partitions of each member, while they are being assigned."""
type Previous = Mapping[str, frozenset[GroupPartition]]
"""The partitions that each member had before."""
type Leaving = frozenset[GroupPartition]
"""Partitions that their members were already told to give up, so that moving them costs nothing more."""


def sticky(
    subscribers: Mapping[bytes, Sequence[str]],
    members: Sequence[str],
    partitions: Mapping[bytes, int],
    previous: Previous,
    leaving: Leaving = frozenset(),
) -> Held:
    """Return each member's partitions. `subscribers` has the sorted members of each topic, at least one."""
    held, free = _kept(subscribers, members, partitions, previous)
    if all(len(topic_members) == len(members) for topic_members in subscribers.values()):
        _level(held, free, leaving)
    else:
        _balance(held, free, subscribers, leaving)
    return held


def _kept(
    subscribers: Mapping[bytes, Sequence[str]],
    members: Sequence[str],
    partitions: Mapping[bytes, int],
    previous: Previous,
) -> tuple[Held, list[GroupPartition]]:
    """Return the partitions that members may keep, and the free ones, in order."""
    free = {GroupPartition(topic_id, index) for topic_id in subscribers for index in range(partitions[topic_id])}
    eligible = {topic_id: frozenset(topic_members) for topic_id, topic_members in subscribers.items()}
    held: Held = {}
    for member in members:
        kept = {p for p in previous.get(member, ()) if p in free and member in eligible[p.topic_id]}
        free -= kept
        held[member] = kept
    return held, sorted(free)


def _level(held: Held, free: list[GroupPartition], leaving: Leaving) -> None:
    """All members subscribe to the same topics: give each a quota.

    Members that have more partitions get the larger quotas.
    """
    if not held:
        return
    base_count, remainder = divmod(len(free) + sum(map(len, held.values())), len(held))
    order = sorted(held, key=lambda member: -len(held[member]))  # the sort is stable, so ties keep the members' order
    quotas = {member: base_count + (rank < remainder) for rank, member in enumerate(order)}
    for member, kept in held.items():
        for partition in sorted(kept, key=lambda p: (p in leaving, p))[quotas[member] :]:
            kept.remove(partition)
            free.append(partition)
    free.sort(reverse=True)
    below_quota = [member for member in held if len(held[member]) < quotas[member]]
    while free:  # in turn, so that the partitions of a topic are spread
        for member in below_quota:
            if free:
                held[member].add(free.pop())
        below_quota = [member for member in below_quota if len(held[member]) < quotas[member]]


def _balance(
    held: Held, free: list[GroupPartition], subscribers: Mapping[bytes, Sequence[str]], leaving: Leaving
) -> None:
    """Deal the free partitions, topics with the fewest subscribers first, then move partitions until balanced."""
    in_turn = sorted(free, key=lambda p: (len(subscribers[p.topic_id]), p))
    for topic_id, partitions in groupby(in_turn, key=lambda p: p.topic_id):
        _deal(partitions, subscribers[topic_id], held)
    topic_counts = {member: Counter(p.topic_id for p in share) for member, share in held.items()}
    cheap_to_move = {*free, *leaving}
    moved = True
    while moved:  # each move lowers the sum of squared loads, so this ends
        moved = False
        for topic_id, topic_members in subscribers.items():
            moved = _even_out(topic_id, topic_members, held, topic_counts, cheap_to_move) or moved


def _deal(partitions: Iterable[GroupPartition], subscribers: Sequence[str], held: Held) -> None:
    """Give each partition to the subscriber with the fewest partitions; a tie goes to the first one."""
    heap = [(len(held[member]), rank, member) for rank, member in enumerate(subscribers)]
    heapify(heap)
    for partition in partitions:
        load, rank, member = heap[0]
        held[member].add(partition)
        heapreplace(heap, (load + 1, rank, member))


def _even_out(
    topic_id: bytes,
    subscribers: Sequence[str],
    held: Held,
    topic_counts: dict[str, Counter[bytes]],
    cheap_to_move: set[GroupPartition],
) -> bool:
    """Move partitions of a topic to subscribers that have at least two fewer. Return whether any moved."""
    moved = False
    while True:
        holders = [member for member in subscribers if topic_counts[member][topic_id]]
        fullest = max(holders, key=lambda member: len(held[member]))
        emptiest = min(subscribers, key=lambda member: len(held[member]))
        if len(held[fullest]) - len(held[emptiest]) < 2:
            return moved
        movable = [p for p in held[fullest] if p.topic_id == topic_id]
        # prefer a partition that the member did not have before, or is giving up
        partition = min(movable, key=lambda p: (p not in cheap_to_move, -p.partition))
        held[fullest].remove(partition)
        held[emptiest].add(partition)
        topic_counts[fullest][topic_id] -= 1
        topic_counts[emptiest][topic_id] += 1
        moved = True


# ---- The choice of an assignor, and the range and round-robin assignors

type Subscriptions = Mapping[str, frozenset[bytes]]
"""Topic ids by member."""
type Shares = dict[str, frozenset[GroupPartition]]
"""Partitions by member; contains every member."""


def assign(
    assignor: int,
    subscriptions: Subscriptions,
    partitions: Mapping[bytes, int],
    previous: Previous,
    leaving: Leaving = frozenset(),
) -> Shares:
    """Return the partitions of each member.

    `assignor` is a v1.Assignor. `partitions` has the partition count of each topic; other topics have none. `previous`
    has the members' former partitions, for STICKY; if two members claim one, the first counts. `leaving` has those that
    their members were already told to give up, which a member with too many loses first.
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
        base_count, remainder = divmod(partitions[topic_id], len(members))
        start = 0
        for rank, member in enumerate(members):
            end = start + base_count + (rank < remainder)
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


# ---- Computes the members' target partitions, and checks whether the current targets still fit the topics.

type Members = Mapping[str, GroupMemberInfo]


class TargetAssignment(NamedTuple):
    """The assignor that was used, and the target of each member."""

    assignor: int
    by_member: Mapping[str, frozenset[GroupPartition]]


def compute_targets(members: Members, catalog: SubscribableTopics) -> TargetAssignment:
    """Return the target of each member.

    A member's `target` is what it will have after the rebalance, and `owned` is what it may read now.
    The sticky assignor keeps the previous targets. A partition without a target stays with its owner. Static members
    are ordered by instance, so a restart moves nothing.
    """
    selects = _selections(catalog)
    assignor = chosen_assignor(member.assignor for member in members.values())
    keys = {member_id: _key(member) for member_id, member in members.items()}
    targeted = frozenset().union(*(member.target for member in members.values()))
    shares = assign(
        assignor,
        {keys[member_id]: selects(subscription_of(member)) for member_id, member in members.items()},
        catalog.counts,
        {keys[member_id]: member.target | (member.owned.keys() - targeted) for member_id, member in members.items()},
        frozenset().union(*(member.owned for member in members.values())) - targeted,
    )
    return TargetAssignment(assignor, {member_id: shares[key] for member_id, key in keys.items()})


def topic_change_causes(
    members: Members, staying: Members, catalog: SubscribableTopics, former_names: Mapping[bytes, str]
) -> list[str]:
    """Return texts for the topic changes since the targets were computed; empty if the targets still fit.

    `staying` has the members whose subscriptions count. `former_names` has the names of deleted topics.
    """
    selects = _selections(catalog)
    selected: set[bytes] = set().union(*(selects(subscription_of(member)) for member in staying.values()))
    targeted: dict[bytes, int] = {}
    for member in members.values():
        for topic_id, _ in member.target:
            targeted[topic_id] = targeted.get(topic_id, 0) + 1
    changed = (
        topic_id
        for topic_id in selected | targeted.keys()
        if topic_id not in selected or targeted.get(topic_id, 0) != catalog.counts[topic_id]
    )
    return sorted(_topic_cause(topic_id, targeted.get(topic_id, 0), catalog, former_names) for topic_id in changed)


def _topic_cause(topic_id: bytes, targeted: int, catalog: SubscribableTopics, former_names: Mapping[bytes, str]) -> str:
    topic_name = catalog.names.get(topic_id) or former_names.get(topic_id)
    name = f"topic {topic_name}" if topic_name else "a topic"
    partition_count = catalog.counts.get(topic_id, 0)
    if not partition_count:
        return f"{name} was deleted"
    if not targeted:
        return f"{name} was created"
    return f"partitions were added to {name}" if targeted < partition_count else f"no member subscribes to {name}"


def _selections(catalog: SubscribableTopics) -> Callable[[MemberSubscription], frozenset[bytes]]:
    """Return a function that evaluates each distinct subscription once: most members have the same one."""
    cache: dict[MemberSubscription, frozenset[bytes]] = {}

    def selects(subscription: MemberSubscription) -> frozenset[bytes]:
        if subscription not in cache:
            cache[subscription] = subscription.selected(catalog)
        return cache[subscription]

    return selects


def _key(member: GroupMemberInfo) -> str:
    return f"instance {member.instance_id}" if member.instance_id else f"member {member.member_id}"
