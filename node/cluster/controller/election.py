"""Leader elections: which partitions need one, and who wins it (rule 9, KIP-966). Pure; the controller proposes them.

The first match in this order leads; within each group, the first in the list of replicas:

1. a live ISR member that is not stopping and not leaving by a reassignment
2. any live ISR member
3. a live ELR member
4. if the topic allows unclean elections: any live replica that was not just added by a reassignment. It may lack
acknowledged records.

In each group, nodes with a full store come last. If the new leader has room, nodes with a full store are left out of
the ISR, since they would only block appends.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import zip_longest

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_full, is_live
from penstock.v1 import common_pb2 as common


@dataclass(frozen=True, slots=True)
class LeaderChoice:
    """A leader and the ISR with which it starts. `leader` NO_LEADER: no replica can lead."""

    leader: int
    isr: tuple[int, ...]
    unclean: bool = False


def choose_leader(
    info: PartitionInfo, nodes: Mapping[int, NodeInfo], *, unclean_allowed: bool = False, avoid: Collection[int] = ()
) -> LeaderChoice | None:
    """Return the next leader, or None if no replica can lead. Nodes in `avoid` lead only if no other can."""
    live = [node_id for node_id in info.replicas if is_live(nodes, node_id)]
    in_sync = [node_id for node_id in live if node_id in info.isr]
    if in_sync:
        leaving = info.removing
        cost = {
            node_id: (is_full(nodes, node_id), node_id in avoid, nodes[node_id].draining, node_id in leaving)
            for node_id in in_sync
        }
        leader = min(in_sync, key=cost.__getitem__)
        return LeaderChoice(leader, initial_isr(leader, in_sync, nodes))
    live.sort(key=lambda node_id: is_full(nodes, node_id))
    for node_id in live:
        if node_id in info.elr:
            return LeaderChoice(node_id, (node_id,))
    for node_id in live:
        if unclean_allowed and node_id not in info.adding:  # those may still be empty
            return LeaderChoice(node_id, (node_id,), unclean=True)
    return None


def initial_isr(leader: int, members: Iterable[int], nodes: Mapping[int, NodeInfo]) -> tuple[int, ...]:
    """Return the ISR with which this member starts to lead."""
    all_stay = is_full(nodes, leader)
    return tuple(sorted(node_id for node_id in members if all_stay or not is_full(nodes, node_id)))


def needs_leader(info: PartitionInfo, nodes: Mapping[int, NodeInfo]) -> bool:
    """Return whether the partition has no leader, or a fenced one."""
    return info.leader == NO_LEADER or not is_live(nodes, info.leader)


def better_leader(info: PartitionInfo, nodes: Mapping[int, NodeInfo]) -> int | None:
    """Return another in-sync replica that should replace a live leader, or None.

    That is the preferred replica (the first) if it is in sync. If the leader is about to stop or its store is full, any
    other replica will do. A node with a full store replaces only a leader that stops.
    """
    leaving = info.removing
    fit = [
        node_id
        for node_id in sorted(info.replicas, key=lambda node_id: (is_full(nodes, node_id), node_id in leaving))
        if node_id in info.isr and is_live(nodes, node_id) and not nodes[node_id].draining
    ]
    if not fit or info.leader in fit[:1] or info.leader == NO_LEADER:
        return None
    leader_stops = info.leader in nodes and nodes[info.leader].draining
    if is_full(nodes, fit[0]) and not leader_stops:
        return None
    gives_way = leader_stops or is_full(nodes, info.leader)
    return fit[0] if gives_way or fit[0] == info.replicas[0] else None


# ---- Finds the partitions that need another leader, and creates their elections.
#
# Only partitions that changed, or that have a replica on a node that changed, are checked again. They are compared by
# identity, since images share what a command did not change.

ELECTIONS_PER_COMMAND = 1_000
"""Nodes act on a command without a pause, so a larger one would keep them from their heartbeats."""

PREFERRED_AT_ONCE = 50
"""Leaderships that go back to preferred leaders in one step. Clients look for each of them anew."""
PREFERRED_PAUSE_MS = 1_000
"""Between two such steps."""

Key = tuple[bytes, int]


class PendingElectionTracker:
    """The pending elections, based on the image last given to `update`."""

    def __init__(self, preferred_leader_delay_ms: int) -> None:
        self._preferred_leader_delay_ms = preferred_leader_delay_ms
        self._image = MetadataImage()
        self._leaderless: set[Key] = set()
        self._movable: dict[Key, int] = {}
        """Partitions with a live leader and a better one in sync, and since when."""
        self._giving_way: set[int] = set()
        """Nodes that should not lead: they are about to stop, or their store is full."""
        self._fit: set[int] = set()
        """The live nodes that need not give way."""
        self._standings: set[tuple[int, bool, bool, bool]] = set()
        """Each node with all that `needs_leader` and `better_leader` read of it."""
        self._returned_ms = -PREFERRED_PAUSE_MS
        """When leaderships went back to preferred leaders last."""

    def update(self, image: MetadataImage, now_ms: int) -> None:
        """Use a newer image."""
        old, self._image = self._image, image
        changed = self._follow_nodes(image.nodes) if image.nodes is not old.nodes else set()
        if image.topics is old.topics and not changed:
            return
        for topic_id in old.topics.keys() - image.topics.keys():
            self._forget(old.topics[topic_id])
        for topic_id, topic in image.topics.items():
            former = old.topics.get(topic_id)
            if changed or former is not topic:
                for info, was in zip_longest(topic.partitions, former.partitions if former else ()):
                    if info is not was or not changed.isdisjoint(info.replicas):
                        self._look_at((topic_id, info.partition), info, now_ms)

    def rest_ms(self, now_ms: int) -> int | None:
        """Return how long nothing is due, unless the image changes. None: for ever."""
        if self._leaderless:
            return 0
        if not self._movable:
            return None
        if any(self._gives_way(key) for key in self._movable):
            return 0
        return max(0, min(self._movable.values()) + self._preferred_leader_delay_ms - now_ms)

    def movable_from(self, node_id: int) -> int:
        """Return how many partitions the node leads that another in-sync replica should lead."""
        return sum(self._info(key).leader == node_id for key in self._movable)

    def due(self, now_ms: int) -> list[pb.Election]:
        """Return the elections to hold now. Partitions without a possible leader are left out."""
        elections = [self._elect(key) for key in sorted(self._leaderless)]
        elections += [self._move(key) for key in sorted(key for key in self._movable if self._gives_way(key))]
        elections += [self._move(key) for key in self._returning(now_ms)]
        return [election for election in elections if election is not None]

    def _follow_nodes(self, nodes: Mapping[int, NodeInfo]) -> set[int]:
        """Return the nodes whose change may matter to elections."""
        former = self._standings
        self._standings = {(node, info.fenced, info.draining, is_full(nodes, node)) for node, info in nodes.items()}
        self._giving_way = {node for node, info in nodes.items() if info.draining or is_full(nodes, node)}
        self._fit = {node for node in nodes if is_live(nodes, node)} - self._giving_way
        return {standing[0] for standing in former ^ self._standings}

    def _forget(self, topic: TopicInfo) -> None:
        for info in topic.partitions:
            self._leaderless.discard((topic.topic_id, info.partition))
            self._movable.pop((topic.topic_id, info.partition), None)

    def _look_at(self, key: Key, info: PartitionInfo, now_ms: int) -> None:
        # A new controller looks at all partitions, and nearly all have a fit leader that is also the preferred one.
        is_settled = info.leader == info.replicas[0] and info.leader in self._fit and not info.target
        if not is_settled and needs_leader(info, self._image.nodes):
            self._leaderless.add(key)
        else:
            self._leaderless.discard(key)
        if not is_settled and better_leader(info, self._image.nodes) is not None:
            self._movable.setdefault(key, now_ms)
        else:
            self._movable.pop(key, None)

    def _info(self, key: Key) -> PartitionInfo:
        return self._image.topics[key[0]].partitions[key[1]]

    def _gives_way(self, key: Key) -> bool:
        """Return whether the leader should be replaced at once."""
        return self._info(key).leader in self._giving_way

    def _returning(self, now_ms: int) -> list[Key]:
        """Return partitions that go back to their preferred leader now: a few at a time."""
        if self._returned_ms < now_ms < self._returned_ms + PREFERRED_PAUSE_MS:
            return []
        latest = now_ms - self._preferred_leader_delay_ms
        due = sorted(key for key, since in self._movable.items() if since <= latest and not self._gives_way(key))
        if due:
            self._returned_ms = now_ms
        return due[:PREFERRED_AT_ONCE]

    def _elect(self, key: Key) -> pb.Election | None:
        topic, info, nodes = self._image.topics[key[0]], self._info(key), self._image.nodes
        choice = choose_leader(info, nodes, unclean_allowed=topic.config.unclean_leader_election)
        return None if choice is None else election(key[0], info, choice, nodes)

    def _move(self, key: Key) -> pb.Election | None:
        info, nodes = self._info(key), self._image.nodes
        leader = better_leader(info, nodes)
        if leader is None:
            return None
        return election(key[0], info, LeaderChoice(leader, initial_isr(leader, info.isr, nodes)), nodes)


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
    """Return the election that follows a resignation, or why there is none.

    Another in-sync replica leads. If there is none, the same node leads in a new leader epoch (rule 26), or no node if
    it leaves the ISR.
    """
    info = image.partition(asked.topic_id, asked.partition)
    if info is None:
        return pb.ChangeResult(refusal=pb.REFUSAL_UNKNOWN_PARTITION, detail="the partition does not exist")
    if (info.leader, info.leader_epoch) != (asked.leader, asked.leader_epoch):
        detail = f"leader is {info.leader} in leader_epoch {info.leader_epoch}"
        return pb.ChangeResult(refusal=pb.REFUSAL_NOT_LEADER, detail=detail)
    if not asked.leave_isr:
        choice = choose_leader(info, image.nodes, avoid=(asked.leader,))
    else:
        others = tuple(member for member in info.isr if member != asked.leader)
        choice = choose_leader(replace(info, isr=others, elr=()), image.nodes) or LeaderChoice(NO_LEADER, others)
    if choice is None:
        return pb.ChangeResult(refusal=pb.REFUSAL_STALE, detail="the leader is fenced")
    return election(asked.topic_id, info, choice, image.nodes)
