"""Leader elections: which partitions need one, and who wins it (rule 9, KIP-966). Pure: the controller proposes them.

A partition needs an election in four cases:

- It has no live leader. `choose_leader` picks one.
- Another in-sync replica should lead: the preferred one is back, or the leader is about to stop, has a full store, or
  is impaired (rule 70). `better_leader` picks it.
- It is stalled: it stays below its minimum ISR although enough replicas are live, so the fault may be the leader's.
  `rescuer` picks a member of the ELR (the eligible leader replicas) to try instead. That election is a rescue.
- Its reassignment cannot end without a full node in the ISR (rule 122). `full_leader_for_move` picks that node.

An impaired node is one that has broken links or is unfit to lead (see `links.table`). A full node is one whose store is
full, so that it refuses appends.

The module has three parts: those choices, each for one partition; `PendingElectionTracker`, which follows the metadata
and says when each election is due; and the elections that a restart, an operator or a leader asks for.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import zip_longest
from typing import NamedTuple

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.links.table import SLOW_WEIGHT, UNFIT_WEIGHT
from penstock.node.cluster.relapses import Relapses
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_exhausted, is_full, is_live
from penstock.v1 import common_pb2 as common

type Impairments = Mapping[int, int]
"""The weights of impaired nodes by id: the higher, the worse. At 0, a node keeps leaderships, but regains none."""
NO_IMPAIRMENTS: Impairments = frozendict()


# ---- The choice of a leader for one partition.


@dataclass(frozen=True, slots=True)
class LeaderChoice:
    """A leader and the ISR with which it starts. `leader` NO_LEADER: no replica can lead."""

    leader: int
    isr: tuple[int, ...]
    unclean: bool = False


class _Drawbacks(NamedTuple):
    """What speaks against an in-sync replica as the leader. Tuples compare from the left, so the first weighs most."""

    is_full: bool
    is_avoided: bool
    is_stopping: bool
    impairment: int
    is_leaving: bool
    """A reassignment removes this replica."""


def choose_leader(
    info: PartitionInfo,
    nodes: Mapping[int, NodeInfo],
    *,
    unclean_allowed: bool = False,
    avoid: Collection[int] = (),
    impairments: Impairments = NO_IMPAIRMENTS,
) -> LeaderChoice | None:
    """Return the next leader, or None if no replica can lead. Only live replicas count, in this order:

    1. the ISR member with the least `_Drawbacks`. To be in `avoid` is one of them
    2. a member of the ELR
    3. if `unclean_allowed`: any replica that was not just added by a reassignment. It may lack acknowledged records

    In 2 and 3, full nodes come last, and impaired ones just before them. Among equals, the first in `info.replicas`
    wins.
    """
    live = [node for node in info.replicas if is_live(nodes, node)]
    if in_sync := [node for node in live if node in info.isr]:
        leaving = info.removing

        def drawbacks(node: int) -> _Drawbacks:
            return _Drawbacks(
                is_full=is_full(nodes, node),
                is_avoided=node in avoid,
                is_stopping=nodes[node].draining,
                impairment=impairments.get(node, 0),
                is_leaving=node in leaving,
            )

        leader = min(in_sync, key=drawbacks)
        return LeaderChoice(leader, initial_isr(leader, in_sync, nodes))
    live.sort(key=lambda node: (is_full(nodes, node), impairments.get(node, 0)))
    for node in live:
        if node in info.elr:
            return LeaderChoice(node, (node,))
    for node in live:
        if unclean_allowed and node not in info.adding:  # an added replica may still be empty
            return LeaderChoice(node, (node,), unclean=True)
    return None


def initial_isr(leader: int, members: Iterable[int], nodes: Mapping[int, NodeInfo]) -> tuple[int, ...]:
    """Return the ISR with which this member starts to lead.

    A leader with room starts without the full members, since they would only block its appends. But those with a
    reserve may be needed (rule 124). If they are not, `heartbeats.full_members` finds them.
    """
    return tuple(sorted(node for node in members if is_full(nodes, leader) or not is_exhausted(nodes, node)))


def needs_leader(info: PartitionInfo, nodes: Mapping[int, NodeInfo]) -> bool:
    """Return whether the partition has no leader, or a fenced one."""
    return info.leader == NO_LEADER or not is_live(nodes, info.leader)


def better_leader(
    info: PartitionInfo, nodes: Mapping[int, NodeInfo], impairments: Impairments = NO_IMPAIRMENTS
) -> int | None:
    """Return another in-sync replica that should replace a live leader, or None.

    That is the preferred replica (the first) if it is in sync and not impaired. If the leader is about to stop or its
    store is full, any other replica will do. If the leader is impaired, any less impaired replica will do. A node with
    a full store replaces only a leader that stops.
    """
    leader, leaving = info.leader, info.removing
    candidates = [
        node for node in info.replicas if node in info.isr and is_live(nodes, node) and not nodes[node].draining
    ]
    if not candidates or leader == NO_LEADER:
        return None
    best = min(candidates, key=lambda node: (is_full(nodes, node), impairments.get(node, 0), node in leaving))
    if best == leader:
        return None
    if leader in nodes and nodes[leader].draining:
        return best
    if is_full(nodes, best):
        return None
    if is_full(nodes, leader) or impairments.get(leader, 0) > impairments.get(best, 0):
        return best
    # The leader can go on, so only the preferred replica is worth an election.
    return best if best == info.replicas[0] and best not in impairments else None


def rescuer(
    info: PartitionInfo, elr: Collection[int], minimum: int, nodes: Mapping[int, NodeInfo], impairments: Impairments
) -> int | None:
    """Return a member of `elr` that might gather the `minimum` of in-sync replicas, which the live leader lacks.

    Return None if too few replicas are live and have room, since no leader could gather the minimum then.
    """
    with_room = [node for node in info.replicas if is_live(nodes, node) and not is_full(nodes, node)]
    leader_weight = impairments.get(info.leader, 0)
    eligible = [
        node
        for node in with_room
        if node in elr and not nodes[node].draining and impairments.get(node, 0) <= leader_weight
    ]
    if not eligible or info.copies(with_room) < minimum:
        return None
    return min(eligible, key=lambda node: impairments.get(node, 0))


def full_leader_for_move(
    info: PartitionInfo, elr: Collection[int], minimum: int, nodes: Mapping[int, NodeInfo], impairments: Impairments
) -> int | None:
    """Return a full member of `elr` that must lead so that a reassignment can end, or None (rule 122).

    If fewer than `minimum` of the target's replicas have room, the ISR needs a full one. Without a reserve, it enters
    the ISR only as its leader. It must do so before an added replica enters, because that empties the ELR.
    """
    if info.copies(_with_room(info.target, nodes)) >= minimum:
        return None
    full = (node for node in info.target if node in elr and is_full(nodes, node))
    return next((node for node in full if _is_steady(node, nodes, impairments)), None)


def leads_until_moved(
    info: PartitionInfo, minimum: int, nodes: Mapping[int, NodeInfo], impairments: Impairments
) -> bool:
    """Return whether a full leader stays until its partition's reassignment has ended (rule 122).

    It does if fewer than `minimum` ISR members have room. A successor with room could not take appends either, and
    would start without the full members that the reassignment needs.
    """
    if not info.target or not is_full(nodes, info.leader) or not _is_steady(info.leader, nodes, impairments):
        return False
    return info.copies(_with_room(info.isr, nodes)) < minimum


def _with_room(node_ids: Iterable[int], nodes: Mapping[int, NodeInfo]) -> list[int]:
    return [node for node in node_ids if not is_full(nodes, node)]


def _is_steady(node: int, nodes: Mapping[int, NodeInfo], impairments: Impairments) -> bool:
    """Return whether the node is live, and neither about to stop nor impaired."""
    return is_live(nodes, node) and not nodes[node].draining and not impairments.get(node, 0)


def election(topic_id: bytes, info: PartitionInfo, choice: LeaderChoice, nodes: Mapping[int, NodeInfo]) -> pb.Election:
    """Return the choice as part of a command. It is valid only for this partition_epoch and the leader's node_epoch."""
    result = pb.Election(
        topic_id=topic_id,
        partition=info.partition,
        partition_epoch=info.partition_epoch,
        isr=choice.isr,
        unclean=choice.unclean,
    )
    if choice.leader != NO_LEADER:
        result.leader = choice.leader
        result.leader_node_epoch = nodes[choice.leader].node_epoch
    return result


# ---- Which partitions need an election, and when.

ELECTIONS_PER_COMMAND = 1_000
"""Nodes apply a command without yielding, so a larger one would delay their heartbeats."""

PREFERRED_AT_ONCE = 50
"""The number of leaderships that return to preferred leaders in one step. Clients must look up each again."""
PREFERRED_PAUSE_MS = 1_000
"""The pause between two such steps."""

STALL_MS = 9_000
"""How long a partition may stay below its minimum ISR, by default, before another eligible replica tries to lead."""
MOST_RESCUE_DOUBLINGS = 6
"""The wait before a rescue doubles with each one that did not help, at most this many times."""
MOST_DOUBLINGS = 9
"""The wait before a preferred leader leads again doubles with each of its relapses, at most this many times.

A relapse is a node's failure soon after it got its leaderships back.
"""
STALL_RELAPSES = 4
"""Slowness, or a stall that no probe explains, counts as this many relapses. Such a node may look well once it leads
nothing, and only leading again shows whether the fault persists."""
FORGIVEN_DELAYS = 30
"""A node's relapses are forgotten once it has led for this many times the delay for preferred leaders."""

type Key = tuple[bytes, int]
"""A partition: its topic id and its number."""


@dataclass(frozen=True, slots=True)
class _LeaderMove:
    """A planned change of the leader to another in-sync replica."""

    successor: int
    """The `better_leader`."""
    since_ms: int
    """Since when this node has been the successor. Another successor starts the wait again."""


@dataclass(frozen=True, slots=True)
class _Rescue:
    """A planned change of a stalled partition's leader to a member of the ELR."""

    successor: int
    """The `rescuer`."""
    since_ms: int
    """Since when the partition has had a rescuer in `leader_epoch`. Each new leader gets the whole wait."""
    leader_epoch: int


@dataclass(frozen=True, slots=True)
class _Pending:
    """The reasons for which one partition needs an election. It may have several, and `due` chooses among them."""

    is_leaderless: bool = False
    move: _LeaderMove | None = None
    rescue: _Rescue | None = None
    """Always None if `is_leaderless`."""
    full_leader: int | None = None
    """The `full_leader_for_move`. Always None if `is_leaderless`."""


_NOTHING_PENDING = _Pending()


@dataclass(slots=True)
class _BelowMinIsr:
    """The history of a partition since it fell below its minimum ISR. It is kept across changes of the leader."""

    since_version: int
    """The version of the metadata in which the tracker first saw it so."""
    rescues: int = 0
    """How many other leaders it has tried since, without success. Each doubles the wait for the next."""


@dataclass(frozen=True, slots=True)
class _NodeStatus:
    """What decides whether a node should lead. When it changes, the node's partitions are checked again."""

    is_fenced: bool
    is_stopping: bool
    is_full: bool
    impairment: int | None
    """None if it is not impaired. That differs from 0: see `Impairments`."""

    @property
    def is_fit(self) -> bool:
        """Whether it may keep its leaderships."""
        return not (self.is_fenced or self.is_stopping or self.is_full or self.impairment)


@dataclass(slots=True)
class _NodeHistory:
    """What the tracker remembers of a node's past. A new controller starts without it."""

    relapses: Relapses
    start_epoch: int = 0
    """The first node_epoch of its present process, or 0 if that started before this controller's term."""
    slow_until_ms: int | None = None
    """If it has been slow: until when it counts as no better than another slow node."""

    def was_recently_slow(self, now_ms: int) -> bool:
        return self.slow_until_ms is not None and now_ms < self.slow_until_ms


class PendingElectionTracker:
    """The pending elections, based on the image and the impairments last given to `update`.

    A cluster may have very many partitions. So `update` checks only those that changed, or that have a replica on a
    node that changed. It compares them by identity, since images share what a command did not change.
    """

    def __init__(self, preferred_leader_delay_ms: int, stall_ms: int = STALL_MS) -> None:
        self._preferred_leader_delay_ms = preferred_leader_delay_ms
        self._stall_ms = stall_ms
        self._forgiven_ms = forgiven_ms = FORGIVEN_DELAYS * preferred_leader_delay_ms
        self._image = MetadataImage()
        self._impairments = NO_IMPAIRMENTS
        self._pending: dict[Key, _Pending] = {}
        """Only the partitions that need an election, so that `due` and `rest_ms` need not pass over the others."""
        self._below_min_isr: dict[Key, _BelowMinIsr] = {}
        """The partitions that have an ELR, whether or not an election could help them."""
        self._statuses: dict[int, _NodeStatus] = {}
        """Exactly the nodes of `_image`."""
        self._histories = defaultdict[int, _NodeHistory](lambda: _NodeHistory(Relapses(forgiven_ms)))
        self._returned_ms = -PREFERRED_PAUSE_MS
        """When leaderships last returned to preferred leaders."""

    def update(self, image: MetadataImage, now_ms: int, impairments: Impairments = NO_IMPAIRMENTS) -> None:
        """Use a newer image."""
        old_image, old_impairments = self._image, self._impairments
        self._image, self._impairments = image, self._with_formerly_slow(impairments, now_ms)
        changed_nodes: set[int] = set()
        if image.nodes is not old_image.nodes or self._impairments != old_impairments:
            changed_nodes = self._follow_nodes(old_image.nodes, image.nodes, now_ms)
        if image.topics is old_image.topics and not changed_nodes:
            return
        for topic_id in old_image.topics.keys() - image.topics.keys():
            for info in old_image.topics[topic_id].partitions:
                self._forget((topic_id, info.partition))
        for topic_id, topic in image.topics.items():
            old_topic = old_image.topics.get(topic_id)
            if changed_nodes or old_topic is not topic:
                for info, old_info in zip_longest(topic.partitions, old_topic.partitions if old_topic else ()):
                    if info is not old_info or not changed_nodes.isdisjoint(info.replicas):
                        self._look_at((topic_id, info.partition), info, now_ms)

    def rest_ms(self, now_ms: int) -> int | None:
        """Return the time until an election is due, unless the image changes. None means that none is pending."""
        if any(pending.is_leaderless or pending.full_leader is not None for pending in self._pending.values()):
            return 0
        due_ms = [self._move_due_ms(key, move) for key, move in self._moves().items()]
        due_ms += [self._rescue_due_ms(key, rescue) for key, rescue in self._rescues().items()]
        return max(0, min(due_ms) - now_ms) if due_ms else None

    def movable_from(self, node_id: int) -> int:
        """Return how many partitions the node leads that another in-sync replica should lead."""
        return sum(self._info(key).leader == node_id for key in self._moves())

    def due(self, now_ms: int, moved: Collection[Key] = ()) -> list[pb.Election]:
        """Return the elections to hold now, at most one for a partition. Partitions without a candidate get none.

        The reassignments of `moved` can be completed. A full leader stays for that, as it may be needed in the ISR.
        The caller is expected to propose the elections: they count towards the waits before later ones.
        """
        leaderless = [key for key, pending in self._pending.items() if pending.is_leaderless]
        rescues = {key: one for key, one in self._rescues().items() if self._rescue_due_ms(key, one) <= now_ms}
        full_leaders = {key: one.full_leader for key, one in self._pending.items() if one.full_leader is not None}
        moves = self._moves()
        urgent = sorted(key for key, move in moves.items() if self._is_urgent(key, move))
        returning = self._next_returns(moves, now_ms)
        keeps_full_leader = {key for key in moved if is_full(self._image.nodes, self._info(key).leader)}
        not_to_move = rescues.keys() | full_leaders.keys() | keeps_full_leader

        elections = [self._elect(key) for key in sorted(leaderless)]
        elections += [self._rescue(key, rescues[key], now_ms) for key in sorted(rescues)]
        elections += [self._elect_full(key, full_leaders[key]) for key in sorted(full_leaders) if key not in rescues]
        elections += [self._move(key, moves[key]) for key in urgent + returning if key not in not_to_move]
        return [election for election in elections if election is not None]

    # ---- Following the nodes.

    def _with_formerly_slow(self, impairments: Impairments, now_ms: int) -> Impairments:
        """While a node is slow, count those that recently were as slow too.

        Otherwise a load that makes any leader slow would pass the leaderships from node to node for ever.
        """
        if not any(map(_is_slow, impairments.values())):
            return impairments
        former = [node for node, history in self._histories.items() if history.was_recently_slow(now_ms)]
        return {**impairments, **{node: max(impairments.get(node, 0), SLOW_WEIGHT) for node in former}}

    def _follow_nodes(self, old: Mapping[int, NodeInfo], nodes: Mapping[int, NodeInfo], now_ms: int) -> set[int]:
        """Renew the nodes' statuses and histories. Return the nodes whose status has changed, come or gone."""
        before = self._statuses
        self._statuses = after = {
            node: _NodeStatus(info.fenced, info.draining, is_full(nodes, node), self._impairments.get(node))
            for node, info in nodes.items()
        }
        for node in nodes.keys() & old.keys():
            if nodes[node].start_id != old[node].start_id:
                self._histories[node].start_epoch = nodes[node].node_epoch
            if before[node].is_fit:  # a node that was unfit already has had its failure counted
                self._count_failure(node, now_ms, has_registered=nodes[node].node_epoch != old[node].node_epoch)
        return {node for node in before.keys() | after.keys() if before.get(node) != after.get(node)}

    def _count_failure(self, node: int, now_ms: int, *, has_registered: bool) -> None:
        """Note whether a node that was fit has failed. If it `has_registered` again, it was away in between."""
        status, history = self._statuses[node], self._histories[node]
        if status.is_stopping:  # a planned stop is no failure, and the node starts afresh
            history.relapses, history.slow_until_ms = Relapses(self._forgiven_ms), None
        elif _is_slow(status.impairment or 0) and not history.was_recently_slow(now_ms):
            history.relapses.on_failed(now_ms, STALL_RELAPSES)
            history.slow_until_ms = now_ms + self._return_delay_ms(node)
        elif not status.is_fit or has_registered:
            history.relapses.on_failed(now_ms)

    # ---- Finding what a partition needs.

    def _look_at(self, key: Key, info: PartitionInfo, now_ms: int) -> None:
        """Renew what is pending for a partition."""
        # A shortcut: a new controller looks at all partitions, and nearly all have a fit, preferred leader.
        status = self._statuses.get(info.leader)
        if info.leader == info.replicas[0] and status and status.is_fit and not info.target and not info.elr:
            self._forget(key)
            return
        is_leaderless = needs_leader(info, self._image.nodes)
        move = self._plan_move(key, info, now_ms)
        rescue, full_leader = self._plan_from_elr(key, info, now_ms)
        pending = _Pending(is_leaderless, move, rescue, full_leader)
        if pending == _NOTHING_PENDING:
            self._pending.pop(key, None)
        else:
            self._pending[key] = pending

    def _forget(self, key: Key) -> None:
        self._pending.pop(key, None)
        self._below_min_isr.pop(key, None)

    def _plan_move(self, key: Key, info: PartitionInfo, now_ms: int) -> _LeaderMove | None:
        successor = self._better_leader(key, info)
        if successor is None:
            return None
        if self._is_leader_worse(key, than=successor):
            # An impaired leader may not have checked the log of a node that has restarted. So among equally good
            # successors, prefer the one whose process has run longest.
            oldest_first = tuple(sorted(info.replicas, key=lambda node: self._histories[node].start_epoch))
            if oldest_first != info.replicas:
                reordered = replace(info, replicas=oldest_first)
                successor = better_leader(reordered, self._image.nodes, self._impairments) or successor
        planned = self._pending.get(key, _NOTHING_PENDING).move
        return planned if planned and planned.successor == successor else _LeaderMove(successor, since_ms=now_ms)

    def _better_leader(self, key: Key, info: PartitionInfo) -> int | None:
        nodes = self._image.nodes
        if leads_until_moved(info, self._topic(key).config.min_insync_replicas, nodes, self._impairments):
            return None
        return better_leader(info, nodes, self._impairments)

    def _plan_from_elr(self, key: Key, info: PartitionInfo, now_ms: int) -> tuple[_Rescue | None, int | None]:
        """Return the two ways in which an ELR member may replace a live leader: a rescue, and a full leader."""
        if not info.elr:  # only a partition below its minimum ISR has an ELR
            self._below_min_isr.pop(key, None)
            return None, None
        below = self._below_min_isr.setdefault(key, _BelowMinIsr(since_version=self._image.version))
        nodes, minimum = self._image.nodes, self._topic(key).config.min_insync_replicas
        if needs_leader(info, nodes):
            return None, None
        # A member that has restarted since the ISR shrank may run on an old copy of its disk, which would make it slow
        # to catch up. So it replaces only a leader that is known to be in a worse state. A node_epoch is the metadata
        # version of a registration, so the two can be compared.
        trusted = [
            node
            for node in info.elr
            if self._histories[node].start_epoch < below.since_version or self._is_leader_worse(key, than=node)
        ]
        rescue = None
        if (successor := rescuer(info, trusted, minimum, nodes, self._impairments)) is not None:
            planned = self._pending.get(key, _NOTHING_PENDING).rescue
            since_ms = planned.since_ms if planned and planned.leader_epoch == info.leader_epoch else now_ms
            rescue = _Rescue(successor, since_ms, info.leader_epoch)
        return rescue, full_leader_for_move(info, trusted, minimum, nodes, self._impairments)

    # ---- Deciding when an election is due.

    def _is_urgent(self, key: Key, move: _LeaderMove) -> bool:
        """Return whether the leader should be replaced at once. Any other move is a return to the preferred leader."""
        status = self._statuses.get(self._info(key).leader)
        must_hand_over = status is not None and (status.is_stopping or status.is_full)
        return must_hand_over or self._is_leader_worse(key, than=move.successor)

    def _move_due_ms(self, key: Key, move: _LeaderMove) -> int:
        if self._is_urgent(key, move):
            return move.since_ms
        return move.since_ms + self._return_delay_ms(move.successor)

    def _return_delay_ms(self, node: int) -> int:
        """Return how long a preferred leader must be ready before it leads again."""
        doublings = min(self._histories[node].relapses.count, MOST_DOUBLINGS)
        return self._preferred_leader_delay_ms << doublings

    def _rescue_due_ms(self, key: Key, rescue: _Rescue) -> int:
        if self._is_leader_worse(key, than=rescue.successor):  # the cause of the stall is known, so do not wait
            return rescue.since_ms
        doublings = min(self._below_min_isr[key].rescues, MOST_RESCUE_DOUBLINGS)
        return rescue.since_ms + (self._stall_ms << doublings)

    def _next_returns(self, moves: Mapping[Key, _LeaderMove], now_ms: int) -> list[Key]:
        """Return the partitions that go back to their preferred leader now, a few at a time, and note that they do."""
        if self._returned_ms < now_ms < self._returned_ms + PREFERRED_PAUSE_MS:
            return []
        due = [
            key
            for key, move in moves.items()
            if self._move_due_ms(key, move) <= now_ms and not self._is_urgent(key, move)
        ]
        returning = sorted(due)[:PREFERRED_AT_ONCE]
        for key in returning:
            self._returned_ms = now_ms
            self._histories[moves[key].successor].relapses.on_back(now_ms)
        return returning

    # ---- Creating the elections.

    def _elect(self, key: Key) -> pb.Election | None:
        """Elect a leader for a partition that has none, if a replica can lead."""
        unclean_allowed = self._topic(key).config.unclean_leader_election
        choice = choose_leader(
            self._info(key), self._image.nodes, unclean_allowed=unclean_allowed, impairments=self._impairments
        )
        return None if choice is None else self._election(key, choice)

    def _move(self, key: Key, move: _LeaderMove) -> pb.Election:
        isr = initial_isr(move.successor, self._info(key).isr, self._image.nodes)
        return self._election(key, LeaderChoice(move.successor, isr))

    def _elect_full(self, key: Key, leader: int) -> pb.Election:
        """Elect a full ELR member. It joins the ISR, whose members all stay (rule 122)."""
        isr = tuple(sorted((*self._info(key).isr, leader)))
        return self._election(key, LeaderChoice(leader, isr))

    def _rescue(self, key: Key, rescue: _Rescue, now_ms: int) -> pb.Election:
        """Elect an ELR member as the only ISR member. The former ISR enters the ELR, as if it were fenced (rule 9)."""
        if not self._is_leader_worse(key, than=rescue.successor):
            # Nothing explains the stall, so this is a guess. The next one, and this leader's return, wait longer.
            self._below_min_isr[key].rescues += 1
            self._histories[self._info(key).leader].relapses.on_failed(now_ms, STALL_RELAPSES)
        return self._election(key, LeaderChoice(rescue.successor, (rescue.successor,)))

    def _election(self, key: Key, choice: LeaderChoice) -> pb.Election:
        topic_id, _ = key
        return election(topic_id, self._info(key), choice, self._image.nodes)

    # ---- Lookups.

    def _topic(self, key: Key) -> TopicInfo:
        topic_id, _ = key
        return self._image.topics[topic_id]

    def _info(self, key: Key) -> PartitionInfo:
        topic_id, partition = key
        return self._image.topics[topic_id].partitions[partition]

    def _moves(self) -> dict[Key, _LeaderMove]:
        return {key: pending.move for key, pending in self._pending.items() if pending.move}

    def _rescues(self) -> dict[Key, _Rescue]:
        return {key: pending.rescue for key, pending in self._pending.items() if pending.rescue}

    def _is_leader_worse(self, key: Key, *, than: int) -> bool:
        """Return whether the partition's leader is more impaired than another node."""
        return self._impairments.get(self._info(key).leader, 0) > self._impairments.get(than, 0)


def _is_slow(weight: int) -> bool:
    """Return whether this is the weight of a node whose work as a leader waits longer than that of others."""
    return SLOW_WEIGHT <= weight < UNFIT_WEIGHT


# ---- Elections on request: for a node that has restarted, an operator, or a leader that resigns.


def successions(image: MetadataImage, node_id: int, impairments: Impairments = NO_IMPAIRMENTS) -> Iterator[pb.Election]:
    """Yield an election for each partition that a restarted node leads, if another ISR member can lead (rule 27)."""
    nodes = image.nodes
    for topic in image.topics.values():
        for info in (info for info in topic.partitions if info.leader == node_id):
            choice = choose_leader(info, nodes, avoid=(node_id,), impairments=impairments)
            if choice is not None and choice.leader != node_id:
                isr = _isr_without(node_id, topic, replace(info, isr=choice.isr)) or choice.isr
                yield election(topic.topic_id, info, LeaderChoice(choice.leader, isr), nodes)


def departures(image: MetadataImage, node_id: int) -> Iterator[pb.IsrChange]:
    """Yield a change for each ISR in which a restarted node follows, and which can do without it (rule 27)."""
    for topic in image.topics.values():
        for info in topic.partitions:
            if info.leader not in {NO_LEADER, node_id} and (isr := _isr_without(node_id, topic, info)):
                yield pb.IsrChange(
                    topic_id=topic.topic_id,
                    partition=info.partition,
                    leader=info.leader,
                    leader_epoch=info.leader_epoch,
                    partition_epoch=info.partition_epoch,
                    isr=isr,
                )


def _isr_without(node_id: int, topic: TopicInfo, info: PartitionInfo) -> tuple[int, ...]:
    """Return the other ISR members, or nothing if the node is not a member or records may depend on it.

    The others may be dead or have lost a disk, unnoticed so far. An unclean election could then skip this node.
    """
    others = tuple(member for member in info.isr if member != node_id)
    is_spare = info.copies(others) >= max(2, topic.config.min_insync_replicas)
    return others if node_id in info.isr and is_spare and not topic.config.unclean_leader_election else ()


def preferred_election(image: MetadataImage, asked: common.TopicPartition) -> pb.Election | pb.ChangeResult:
    """Return the election of the preferred leader, or the result if there is none to hold."""
    info = image.partition(asked.topic_id, asked.partition)
    if info is None:
        known = asked.topic_id in image.topics
        refusal = pb.REFUSAL_UNKNOWN_PARTITION if known else pb.REFUSAL_UNKNOWN_TOPIC
        return pb.ChangeResult(refusal=refusal, detail=f"the partition {asked.partition} does not exist")
    preferred, nodes = info.replicas[0], image.nodes
    if info.leader == preferred:
        return pb.ChangeResult()
    obstacle = _obstacle(info, nodes, preferred)
    if obstacle is not None:
        detail = f"node {preferred}, the preferred leader of partition {info.partition}, {obstacle}"
        return pb.ChangeResult(refusal=pb.REFUSAL_INELIGIBLE_MEMBER, detail=detail)
    return election(asked.topic_id, info, LeaderChoice(preferred, initial_isr(preferred, info.isr, nodes)), nodes)


def _obstacle(info: PartitionInfo, nodes: Mapping[int, NodeInfo], preferred: int) -> str | None:
    """Return why the node should not lead the partition now."""
    if preferred not in info.isr:
        return "is not in sync"
    if nodes[preferred].draining:
        return "is about to stop"
    if is_full(nodes, preferred):
        return "has a full store"
    return "is leaving by a reassignment" if preferred in info.removing else None


def resignation(image: MetadataImage, asked: controller.Resignation) -> pb.Election | pb.ChangeResult:
    """Return the election that follows a leader's resignation, or why there is none.

    The next in-sync replica leads. If there is none, the same node leads in a new leader epoch (rule 26). But if that
    node asks to leave the ISR, a member of the ELR leads instead (rule 76), or no node does.
    """
    info = image.partition(asked.topic_id, asked.partition)
    if info is None:
        return pb.ChangeResult(refusal=pb.REFUSAL_UNKNOWN_PARTITION, detail="the partition does not exist")
    if (info.leader, info.leader_epoch) != (asked.leader, asked.leader_epoch):
        detail = f"leader is {info.leader} in leader_epoch {info.leader_epoch}"
        return pb.ChangeResult(refusal=pb.REFUSAL_NOT_LEADER, detail=detail)
    if not asked.leave_isr:
        # All take turns, also leaving ones. Otherwise two that resign for the same reason would elect only each other.
        after = info.replicas.index(asked.leader) + 1
        in_turn = replace(info, replicas=info.replicas[after:] + info.replicas[:after], target=())
        choice = choose_leader(in_turn, image.nodes, avoid=(asked.leader,))
    else:
        others = tuple(member for member in info.isr if member != asked.leader)
        choice = choose_leader(replace(info, isr=others), image.nodes) or LeaderChoice(NO_LEADER, others)
    if choice is None:
        return pb.ChangeResult(refusal=pb.REFUSAL_STALE, detail="the leader is fenced")
    return election(asked.topic_id, info, choice, image.nodes)
