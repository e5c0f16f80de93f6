"""Leader elections: which partitions need one, and who wins it (rule 9, KIP-966). The controller proposes them.

The first match in this order leads; within each group, the first in the list of replicas:

1. a live ISR member that is not stopping and not leaving by a reassignment
2. any live ISR member
3. a live member of the ELR (the eligible leader replicas)
4. if the topic allows unclean elections: any live replica that was not just added by a reassignment. It may lack
acknowledged records.

A "suspect" is a node that has broken links or is unfit (see `links.table`). In each group, nodes with a full
store come last, and suspects just before them. If the new leader has room, nodes with a full store are left out of the
ISR, since they would only block appends.

A live leader is replaced if it cannot lead (rule 70): it is a suspect, or its partition is "stalled", that is, stays
below the minimum ISR though enough replicas live. Electing an ELR member for a stalled partition is a "rescue".
If a move needs a full replica in the ISR, that one is elected from the ELR, and the ISR stays (rule 122).
A "relapse" is a node's failure soon after it got its leaderships back; each one doubles its wait for the next time.
A "slow" suspect is one whose work as a leader waits longer than that of others. It may look well once it leads nothing.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import zip_longest
from types import MappingProxyType

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.links.table import SLOW_WEIGHT, UNFIT_WEIGHT
from penstock.node.cluster.relapses import Relapses
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_full, is_live
from penstock.v1 import common_pb2 as common

Suspects = Mapping[int, int]
"""The suspects' weights by node id: the higher, the worse. At weight 0, a node keeps leaderships, but regains none."""
NO_SUSPECTS: Suspects = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class LeaderChoice:
    """A leader and the ISR with which it starts. `leader` NO_LEADER: no replica can lead."""

    leader: int
    isr: tuple[int, ...]
    unclean: bool = False


def choose_leader(
    info: PartitionInfo,
    nodes: Mapping[int, NodeInfo],
    *,
    unclean_allowed: bool = False,
    avoid: Collection[int] = (),
    suspects: Suspects = NO_SUSPECTS,
) -> LeaderChoice | None:
    """Return the next leader, or None if no replica can lead. Nodes in `avoid` lead only if no other can."""
    live = [node_id for node_id in info.replicas if is_live(nodes, node_id)]
    in_sync = [node_id for node_id in live if node_id in info.isr]
    if in_sync:
        leaving = info.removing
        # Tuples compare from the left, so the first drawback weighs most.
        cost = {
            node: (is_full(nodes, node), node in avoid, nodes[node].draining, suspects.get(node, 0), node in leaving)
            for node in in_sync
        }
        leader = min(in_sync, key=cost.__getitem__)
        return LeaderChoice(leader, initial_isr(leader, in_sync, nodes))
    live.sort(key=lambda node_id: (is_full(nodes, node_id), suspects.get(node_id, 0)))
    for node_id in live:
        if node_id in info.elr:
            return LeaderChoice(node_id, (node_id,))
    for node_id in live:
        if unclean_allowed and node_id not in info.adding:  # those may still be empty
            return LeaderChoice(node_id, (node_id,), unclean=True)
    return None


def initial_isr(leader: int, members: Iterable[int], nodes: Mapping[int, NodeInfo]) -> tuple[int, ...]:
    """Return the ISR with which this member starts to lead."""
    all_stay = is_full(nodes, leader)  # otherwise members with a full store are left out
    return tuple(sorted(node_id for node_id in members if all_stay or not is_full(nodes, node_id)))


def needs_leader(info: PartitionInfo, nodes: Mapping[int, NodeInfo]) -> bool:
    """Return whether the partition has no leader, or a fenced one."""
    return info.leader == NO_LEADER or not is_live(nodes, info.leader)


def better_leader(info: PartitionInfo, nodes: Mapping[int, NodeInfo], suspects: Suspects = NO_SUSPECTS) -> int | None:
    """Return another in-sync replica that should replace a live leader, or None.

    That is the preferred replica (the first) if it is in sync and not a suspect. If the leader is about to stop or its
    store is full, any other replica will do. If the leader is a suspect, any less suspect replica will do. A node with
    a full store replaces only a leader that stops.
    """
    leaving = info.removing
    ranked = [
        node_id
        for node_id in sorted(
            info.replicas, key=lambda node_id: (is_full(nodes, node_id), suspects.get(node_id, 0), node_id in leaving)
        )
        if node_id in info.isr and is_live(nodes, node_id) and not nodes[node_id].draining
    ]
    if not ranked or info.leader in ranked[:1] or info.leader == NO_LEADER:
        return None
    leader_stops = info.leader in nodes and nodes[info.leader].draining
    if is_full(nodes, ranked[0]) and not leader_stops:
        return None
    gives_way = leader_stops or is_full(nodes, info.leader) or suspects.get(info.leader, 0) > suspects.get(ranked[0], 0)
    return ranked[0] if gives_way or (ranked[0] == info.replicas[0] and ranked[0] not in suspects) else None


def rescuer(
    info: PartitionInfo, elr: Collection[int], minimum: int, nodes: Mapping[int, NodeInfo], suspects: Suspects
) -> int | None:
    """Return a member of the ELR that might gather the minimum of in-sync replicas, which the live leader lacks."""
    with_room = [node for node in info.replicas if is_live(nodes, node) and not is_full(nodes, node)]
    leader_weight = suspects.get(info.leader, 0)
    eligible = [
        node
        for node in with_room
        if node in elr and not nodes[node].draining and suspects.get(node, 0) <= leader_weight
    ]
    if not eligible or info.copies(with_room) < minimum:
        return None
    return min(eligible, key=lambda node: suspects.get(node, 0))


def full_leader_for_move(
    info: PartitionInfo, elr: Collection[int], minimum: int, nodes: Mapping[int, NodeInfo], suspects: Suspects
) -> int | None:
    """Return a full member of the ELR without which a move cannot end: too few of its target have room (rule 122).

    A full node enters the ISR only as its leader. It must do so before an added replica does, which empties the ELR.
    """
    if info.copies(_with_room(info.target, nodes)) >= minimum:
        return None
    full = (node for node in info.target if node in elr and is_full(nodes, node))
    return next((node for node in full if _is_steady(node, nodes, suspects)), None)


def leads_until_moved(info: PartitionInfo, minimum: int, nodes: Mapping[int, NodeInfo], suspects: Suspects) -> bool:
    """Return whether a full leader stays while its partition moves (rule 122).

    A successor with room could not take appends either, and would start without the full members that the move needs.
    """
    if not info.target or not is_full(nodes, info.leader) or not _is_steady(info.leader, nodes, suspects):
        return False
    return info.copies(_with_room(info.isr, nodes)) < minimum


def _with_room(node_ids: Iterable[int], nodes: Mapping[int, NodeInfo]) -> list[int]:
    return [node for node in node_ids if not is_full(nodes, node)]


def _is_steady(node: int, nodes: Mapping[int, NodeInfo], suspects: Suspects) -> bool:
    """Return whether the node is live, and neither about to stop nor a suspect."""
    return is_live(nodes, node) and not nodes[node].draining and not suspects.get(node, 0)


# ---- Finds the partitions that need another leader, and creates their elections.
#
# Only partitions that changed, or that have a replica on a node that changed, are checked again. They are compared by
# identity, since images share what a command did not change.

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
"""The maximum number of doublings of the delay after which a preferred leader leads again."""
STALL_RELAPSES = 4
"""Slowness, or a stall that no probe explains, counts as this many relapses (failures soon after a node regained
leaderships), because only leading again may show whether the fault persists."""
FORGIVEN_DELAYS = 30
"""A node's relapses are forgotten once it has led for this many such delays."""

Key = tuple[bytes, int]
"""A partition: its topic id and its number."""


class PendingElectionTracker:
    """The pending elections, based on the image and the suspects last given to `update`."""

    def __init__(self, preferred_leader_delay_ms: int, stall_ms: int = STALL_MS) -> None:
        self._preferred_leader_delay_ms = preferred_leader_delay_ms
        self._stall_ms = stall_ms
        self._image = MetadataImage()
        self._suspects = NO_SUSPECTS
        self._leaderless: set[Key] = set()
        self._movable: dict[Key, tuple[int, int]] = {}
        """Partitions with a live leader and a better one in sync: since when, and which one."""
        self._stalled: dict[Key, tuple[int, int, int]] = {}
        """Partitions that have a `rescuer`: since when, in which leader epoch, and which one."""
        self._for_moves: dict[Key, int] = {}
        """Moving partitions that have a `full_leader_for_move`, and which one."""
        self._rescues: dict[Key, int] = {}
        """How many leaders a partition has tried without success since it last had its minimum ISR."""
        self._short_since: dict[Key, int] = {}
        """Partitions below their minimum ISR (they have an ELR), and since which version of the metadata."""
        self._started: dict[int, int] = {}
        """The first node_epoch of each node's present process, if the process started in this controller's term."""
        self._relapses: defaultdict[int, Relapses] = defaultdict(
            lambda: Relapses(FORGIVEN_DELAYS * preferred_leader_delay_ms)
        )
        """For each node, how often it has failed soon after it got its leaderships back."""
        self._slow_until: dict[int, int] = {}
        """The nodes that were slow, and until when they count as no better than another slow one."""
        self._giving_way: set[int] = set()
        """Nodes that should not lead: they are about to stop, or their store is full."""
        self._fit: set[int] = set()
        """The live nodes that may keep leading: they are not stopping, full or suspect."""
        self._standings: set[tuple[int, bool, bool, bool, int]] = set()
        """For each node, the properties that `needs_leader` and `better_leader` read, to detect changes."""
        self._returned_ms = -PREFERRED_PAUSE_MS
        """When leaderships last returned to preferred leaders."""

    def update(self, image: MetadataImage, now_ms: int, suspects: Suspects = NO_SUSPECTS) -> None:
        """Use a newer image."""
        old, self._image, suspects = self._image, image, self._with_formerly_slow(suspects, now_ms)
        is_unchanged, self._suspects = image.nodes is old.nodes and suspects == self._suspects, suspects
        changed = set() if is_unchanged else self._follow_nodes(old.nodes, image.nodes, now_ms)
        if image.topics is old.topics and not changed:
            return
        for topic_id in old.topics.keys() - image.topics.keys():
            self._forget(old.topics[topic_id])
        for topic_id, topic in image.topics.items():
            old_topic = old.topics.get(topic_id)
            if changed or old_topic is not topic:
                for info, old_info in zip_longest(topic.partitions, old_topic.partitions if old_topic else ()):
                    if info is not old_info or not changed.isdisjoint(info.replicas):
                        self._look_at((topic_id, info.partition), info, now_ms)

    def rest_ms(self, now_ms: int) -> int | None:
        """Return the time until an election is due, unless the image changes. None means that none is pending."""
        if self._leaderless or self._for_moves:
            return 0
        due = [*map(self._move_due_ms, self._movable), *map(self._rescue_due_ms, self._stalled)]
        return max(0, min(due) - now_ms) if due else None

    def movable_from(self, node_id: int) -> int:
        """Return how many partitions the node leads that another in-sync replica should lead."""
        return sum(self._info(key).leader == node_id for key in self._movable)

    def due(self, now_ms: int, moved: Collection[Key] = ()) -> list[pb.Election]:
        """Return the elections to hold now, at most one for a partition. Partitions without a candidate get none.

        The reassignments of `moved` can be completed. A full leader stays for that, as it may be needed in the ISR.
        """
        waiting = {key for key in moved if is_full(self._image.nodes, self._info(key).leader)} | self._for_moves.keys()
        rescued = {key for key in self._stalled if self._rescue_due_ms(key) <= now_ms}
        moves = sorted(key for key in self._movable if self._gives_way(key)) + self._returning(now_ms)
        elections = [self._elect(key) for key in sorted(self._leaderless)]
        elections += [self._rescue(key, now_ms) for key in sorted(rescued)]
        elections += [self._elect_for_move(key) for key in sorted(self._for_moves.keys() - rescued)]
        elections += [self._move(key) for key in moves if key not in rescued and key not in waiting]
        return [election for election in elections if election is not None]

    def _with_formerly_slow(self, suspects: Suspects, now_ms: int) -> Suspects:
        """While a node is slow, add those that were. Else a load that makes any leader slow would go round for ever."""
        if not any(map(_is_slow, suspects.values())):
            return suspects
        former = [node for node, until_ms in self._slow_until.items() if now_ms < until_ms]
        return {**suspects, **{node: max(suspects.get(node, 0), SLOW_WEIGHT) for node in former}}

    def _follow_nodes(self, old: Mapping[int, NodeInfo], nodes: Mapping[int, NodeInfo], now_ms: int) -> set[int]:
        """Return the nodes whose change may matter to elections."""
        old_standings, suspects = self._standings, self._suspects
        self._standings = {
            (node, info.fenced, info.draining, is_full(nodes, node), suspects.get(node, -1))
            for node, info in nodes.items()
        }
        self._giving_way = {node for node, info in nodes.items() if info.draining or is_full(nodes, node)}
        was_fit, self._fit = self._fit, {node for node in nodes if is_live(nodes, node)} - self._giving_way
        self._fit -= {node for node, weight in suspects.items() if weight}
        for node in nodes.keys() & old.keys():
            if nodes[node].start_id != old[node].start_id:
                self._started[node] = nodes[node].node_epoch
        for node in was_fit & nodes.keys():
            if nodes[node].draining:  # a planned stop is no failure
                self._relapses.pop(node, None)
                self._slow_until.pop(node, None)
            elif _is_slow(suspects.get(node, 0)) and now_ms >= self._slow_until.get(node, now_ms):
                self._relapses[node].on_failed(now_ms, STALL_RELAPSES)
                self._slow_until[node] = now_ms + self._return_delay_ms(node)
            elif node not in self._fit or nodes[node].node_epoch != old[node].node_epoch:
                self._relapses[node].on_failed(now_ms)
        return {standing[0] for standing in old_standings ^ self._standings}

    def _forget(self, topic: TopicInfo) -> None:
        for info in topic.partitions:
            key = (topic.topic_id, info.partition)
            self._leaderless.discard(key)
            for pending in (self._movable, self._stalled, self._for_moves, self._rescues, self._short_since):
                pending.pop(key, None)

    def _look_at(self, key: Key, info: PartitionInfo, now_ms: int) -> None:
        # A new controller looks at all partitions, and nearly all have a fit leader that is also the preferred one.
        needs_nothing = info.leader == info.replicas[0] and info.leader in self._fit and not info.target
        if not needs_nothing and needs_leader(info, self._image.nodes):
            self._leaderless.add(key)
        else:
            self._leaderless.discard(key)
        if not needs_nothing and (better := self._better_leader(key, info)) is not None:
            # A suspect leader may not have checked the log of a node that has restarted. So among equally good
            # successors, prefer the one whose process has run longest.
            if self._started and self._is_outranked(key, better):
                oldest_process_first = replace(
                    info, replicas=tuple(sorted(info.replicas, key=lambda one: self._started.get(one, 0)))
                )
                better = better_leader(oldest_process_first, self._image.nodes, self._suspects) or better
            since_ms, previous_choice = self._movable.get(key, (now_ms, better))
            self._movable[key] = (since_ms if previous_choice == better else now_ms, better)
        else:
            self._movable.pop(key, None)
        if info.elr or self._short_since:
            self._look_for_stall(key, info, now_ms)

    def _better_leader(self, key: Key, info: PartitionInfo) -> int | None:
        nodes, minimum = self._image.nodes, self._image.topics[key[0]].config.min_insync_replicas
        stays = leads_until_moved(info, minimum, nodes, self._suspects)
        return None if stays else better_leader(info, nodes, self._suspects)

    def _look_for_stall(self, key: Key, info: PartitionInfo, now_ms: int) -> None:
        """Check for a stall, and for a move that needs a full leader. Only a partition below its minimum has an ELR.

        An ELR member that has restarted since the ISR shrank may run on an old copy of its disk, which would make it
        slow to catch up. So it replaces only a leader that is known to be in a worse state.
        """
        since_ms, epoch, _ = self._stalled.pop(key, (now_ms, info.leader_epoch, 0))
        self._for_moves.pop(key, None)
        if not info.elr:
            self._rescues.pop(key, None)
            self._short_since.pop(key, None)
            return
        version, image = self._short_since.setdefault(key, self._image.version), self._image
        # A node_epoch is the metadata version of a registration, so it can be compared with `version`.
        trusted = tuple(one for one in info.elr if self._started.get(one, 0) < version or self._is_outranked(key, one))
        minimum = image.topics[key[0]].config.min_insync_replicas
        if key in self._leaderless:
            return
        if (node := rescuer(info, trusted, minimum, image.nodes, self._suspects)) is not None:
            self._stalled[key] = (since_ms if epoch == info.leader_epoch else now_ms, info.leader_epoch, node)
        if (node := full_leader_for_move(info, trusted, minimum, image.nodes, self._suspects)) is not None:
            self._for_moves[key] = node

    def _info(self, key: Key) -> PartitionInfo:
        return self._image.topics[key[0]].partitions[key[1]]

    def _is_outranked(self, key: Key, by: int) -> bool:
        """Return whether the partition's leader is a worse suspect than the node `by`."""
        return self._suspects.get(self._info(key).leader, 0) > self._suspects.get(by, 0)

    def _gives_way(self, key: Key) -> bool:
        """Return whether the leader should be replaced at once."""
        return self._info(key).leader in self._giving_way or self._is_outranked(key, self._movable[key][1])

    def _move_due_ms(self, key: Key) -> int:
        since_ms, node = self._movable[key]
        return since_ms if self._gives_way(key) else since_ms + self._return_delay_ms(node)

    def _return_delay_ms(self, node: int) -> int:
        return self._preferred_leader_delay_ms << min(self._relapses[node].count, MOST_DOUBLINGS)

    def _rescue_due_ms(self, key: Key) -> int:
        since_ms, _, node = self._stalled[key]
        delay_ms = self._stall_ms << min(self._rescues.get(key, 0), MOST_RESCUE_DOUBLINGS)
        return since_ms if self._is_outranked(key, node) else since_ms + delay_ms

    def _returning(self, now_ms: int) -> list[Key]:
        """Return partitions that go back to their preferred leader now: a few at a time."""
        if self._returned_ms < now_ms < self._returned_ms + PREFERRED_PAUSE_MS:
            return []
        due = sorted(key for key in self._movable if self._move_due_ms(key) <= now_ms and not self._gives_way(key))
        for key in due[:PREFERRED_AT_ONCE]:
            self._returned_ms = now_ms
            self._relapses[self._movable[key][1]].on_back(now_ms)
        return due[:PREFERRED_AT_ONCE]

    def _elect(self, key: Key) -> pb.Election | None:
        topic, info, nodes = self._image.topics[key[0]], self._info(key), self._image.nodes
        is_unclean = topic.config.unclean_leader_election
        choice = choose_leader(info, nodes, unclean_allowed=is_unclean, suspects=self._suspects)
        return None if choice is None else election(key[0], info, choice, nodes)

    def _move(self, key: Key) -> pb.Election:
        info, nodes, leader = self._info(key), self._image.nodes, self._movable[key][1]
        return election(key[0], info, LeaderChoice(leader, initial_isr(leader, info.isr, nodes)), nodes)

    def _elect_for_move(self, key: Key) -> pb.Election:
        info, leader = self._info(key), self._for_moves[key]
        return election(key[0], info, LeaderChoice(leader, tuple(sorted((*info.isr, leader)))), self._image.nodes)

    def _rescue(self, key: Key, now_ms: int) -> pb.Election:
        """Elect an ELR member as the only ISR member. The former ISR enters the ELR, as if it were fenced (rule 9)."""
        info, leader = self._info(key), self._stalled[key][2]
        if not self._is_outranked(key, leader):
            self._rescues[key] = self._rescues.get(key, 0) + 1
            self._relapses[info.leader].on_failed(now_ms, STALL_RELAPSES)
        return election(key[0], info, LeaderChoice(leader, (leader,)), self._image.nodes)


def _is_slow(weight: int) -> bool:
    return SLOW_WEIGHT <= weight < UNFIT_WEIGHT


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


def successions(image: MetadataImage, node_id: int, suspects: Suspects = NO_SUSPECTS) -> Iterator[pb.Election]:
    """Yield an election for each partition that a restarted node leads, if another ISR member can lead (rule 27)."""
    nodes = image.nodes
    for topic in image.topics.values():
        for info in (info for info in topic.partitions if info.leader == node_id):
            choice = choose_leader(info, nodes, avoid=(node_id,), suspects=suspects)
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
