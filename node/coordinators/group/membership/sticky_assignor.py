"""The sticky assignor: balances partitions while moving as few as possible. Pure.

If all members subscribe to the same topics, their numbers of partitions differ by at most one, and no such assignment
would move fewer partitions. Otherwise, no partition could go to another subscriber that has two fewer, and members keep
their partitions unless the balance requires a move.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from heapq import heapify, heapreplace
from itertools import groupby

from penstock.raft.metadata.image import GroupPartition

Held = dict[str, set[GroupPartition]]
Previous = Mapping[str, frozenset[GroupPartition]]
Leaving = frozenset[GroupPartition]


def sticky(
    subscribers: Mapping[bytes, Sequence[str]],
    members: Sequence[str],
    partitions: Mapping[bytes, int],
    previous: Previous,
    leaving: Leaving = frozenset(),
) -> Held:
    """Return the partitions of each member. `subscribers`: by topic, in order; each topic has at least one."""
    held, free = _kept(subscribers, members, partitions, previous)
    if all(len(those) == len(members) for those in subscribers.values()):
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
    eligible = {topic_id: frozenset(those) for topic_id, those in subscribers.items()}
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
    each, more = divmod(len(free) + sum(map(len, held.values())), len(held))
    order = sorted(held, key=lambda member: -len(held[member]))  # the sort is stable, so ties keep the members' order
    quotas = {member: each + (place < more) for place, member in enumerate(order)}
    for member, kept in held.items():
        for partition in sorted(kept, key=lambda p: (p in leaving, p))[quotas[member] :]:
            kept.remove(partition)
            free.append(partition)
    free.sort(reverse=True)
    needy = [member for member in held if len(held[member]) < quotas[member]]
    while free:  # in turn, so that the partitions of a topic are spread
        for member in needy:
            if free:
                held[member].add(free.pop())
        needy = [member for member in needy if len(held[member]) < quotas[member]]


def _balance(
    held: Held, free: list[GroupPartition], subscribers: Mapping[bytes, Sequence[str]], leaving: Leaving
) -> None:
    """Deal the free partitions, topics with the fewest subscribers first, then move partitions until balanced."""
    in_turn = sorted(free, key=lambda p: (len(subscribers[p.topic_id]), p))
    for topic_id, partitions in groupby(in_turn, key=lambda p: p.topic_id):
        _deal(partitions, subscribers[topic_id], held)
    of_topic = {member: Counter(p.topic_id for p in those) for member, those in held.items()}
    fresh = {*free, *leaving}
    moved = True
    while moved:  # each move lowers the sum of squared loads, so this ends
        moved = False
        for topic_id, those in subscribers.items():
            moved = _even_out(topic_id, those, held, of_topic, fresh) or moved


def _deal(partitions: Iterable[GroupPartition], those: Sequence[str], held: Held) -> None:
    """Give each partition to the subscriber with the fewest partitions; a tie goes to the first one."""
    heap = [(len(held[member]), place, member) for place, member in enumerate(those)]
    heapify(heap)
    for partition in partitions:
        load, place, member = heap[0]
        held[member].add(partition)
        heapreplace(heap, (load + 1, place, member))


def _even_out(
    topic_id: bytes, those: Sequence[str], held: Held, of_topic: dict[str, Counter[bytes]], fresh: set[GroupPartition]
) -> bool:
    """Move partitions of a topic to subscribers that have at least two fewer. Return whether any moved."""
    moved = False
    while True:
        holders = [member for member in those if of_topic[member][topic_id]]
        most = max(holders, key=lambda member: len(held[member]))
        least = min(those, key=lambda member: len(held[member]))
        if len(held[most]) - len(held[least]) < 2:
            return moved
        of_this = [p for p in held[most] if p.topic_id == topic_id]
        # prefer a partition that the member did not have before, or is giving up
        partition = min(of_this, key=lambda p: (p not in fresh, -p.partition))
        held[most].remove(partition)
        held[least].add(partition)
        of_topic[most][topic_id] -= 1
        of_topic[least][topic_id] += 1
        moved = True
