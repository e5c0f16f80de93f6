"""Places the replicas of new partitions: spread over racks and nodes, with balanced leaders. Pure, deterministic.

Partitions are placed one after another. A leader goes to the node that leads the fewest partitions of this topic, then
of the cluster. A follower goes to a rack that the partition does not use yet, then to the node with the fewest replicas
of this topic, then of the cluster. Ties are broken so that the second replicas of one leader's partitions are on
different nodes: if the leader fails, its partitions get different new leaders. The last criterion is a rotation that
starts at `seed`, so that small topics do not all start at the same node.

Invariant: no two replicas of a partition are on one machine. If there are fewer live machines than replicas, each
partition has one on every live machine, and the others on machines that are down. Those catch up when they are back,
and then lead what they would lead if they had been there.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.isr import is_full


class TooFewNodesError(ValueError):
    """More replicas are requested than there are nodes on different machines, or no node is live."""

    def __init__(self, replication_factor: int, nodes: int) -> None:
        super().__init__(f"replication factor {replication_factor} is greater than the number of nodes, {nodes}")
        self.replication_factor = replication_factor
        self.nodes = nodes


@dataclass
class ReplicaCountsByNode:
    """The numbers of partitions that each node leads (as the preferred leader) and holds."""

    leaders: Counter[int] = field(default_factory=Counter)
    replicas: Counter[int] = field(default_factory=Counter)
    successors: Counter[tuple[int, int]] = field(default_factory=Counter)
    """How often a node is the second replica behind a leader."""

    def add_replicas(self, replicas: Sequence[int], count: int = 1) -> None:
        """Count one partition. With `count` -1, it is gone."""
        self.leaders[replicas[0]] += count
        for node_id in replicas:
            self.replicas[node_id] += count
        if len(replicas) > 1:
            self.successors[replicas[0], replicas[1]] += count

    def add_topic(self, topic: TopicInfo, count: int = 1) -> None:
        """Count all partitions of a topic."""
        for info in topic.partitions:
            self.add_replicas(info.replicas, count)

    def copy(self) -> "ReplicaCountsByNode":
        """Return a load that can be changed by itself."""
        return ReplicaCountsByNode(self.leaders.copy(), self.replicas.copy(), self.successors.copy())


class ReplicaCountCache:
    """A cache of the load of the topics that it was asked about last. Only those that differ are counted again.

    So creating a topic costs the same however many there are. Images share what a command did not change.
    """

    def __init__(self) -> None:
        self._topics: Mapping[bytes, TopicInfo] = {}
        self._load = ReplicaCountsByNode()

    def load_of(self, topics: Mapping[bytes, TopicInfo]) -> ReplicaCountsByNode:
        """Return the load from the partitions of these topics. The caller may change it."""
        former, self._topics = self._topics, topics
        if topics is not former:
            for topic_id, topic in former.items():
                if topics.get(topic_id) is not topic:
                    self._load.add_topic(topic, -1)
            for topic_id, topic in topics.items():
                if former.get(topic_id) is not topic:
                    self._load.add_topic(topic)
        return self._load.copy()


_memo = ReplicaCountCache()


def candidates(image: MetadataImage) -> dict[int, str]:
    """Return the nodes that can take new replicas, with their racks: those that are live and not stopping."""
    return {
        node_id: image.nodes[node_id].rack
        for node_id in sorted(image.nodes)
        if not image.nodes[node_id].fenced and not image.nodes[node_id].draining
    }


@dataclass
class _ReplicaPlacer:
    """The placement of one topic's new partitions, one after another."""

    racks: Mapping[int, str]
    absent: Mapping[int, str]
    """Nodes for the replicas that do not fit on those of `racks`, with their racks."""
    seed: int
    topic: ReplicaCountsByNode
    cluster: ReplicaCountsByNode
    topology: ClusterTopology

    def place(self, index: int, replication_factor: int) -> tuple[int, ...]:
        order = self._nodes(index, replication_factor)
        leader = min(
            order, key=lambda node: (self.topic.leaders[node], self.cluster.leaders[node], self.topic.replicas[node])
        )
        chosen = [leader]
        while len(chosen) < replication_factor:
            used = Counter(self._rack(node) for node in chosen)
            free = self.topology.on_other_machines(order, chosen)
            chosen.append(min(free, key=lambda node: self._cost(leader, node, used)))
        self.topic.add_replicas(chosen)
        self.cluster.add_replicas(chosen)
        return tuple(chosen)

    def _nodes(self, index: int, replication_factor: int) -> list[int]:
        """Return the nodes to choose from: all live ones, and an absent one for each machine that is lacking."""
        nodes = _rotated(list(self.racks), self.seed + index)
        free = _rotated(list(self.absent), self.seed + index)
        while self.topology.machine_count(nodes) < replication_factor:
            used = Counter({self.topology.machines.get(node, node): self._rack(node) for node in nodes}.values())
            free = self.topology.on_other_machines(free, nodes)
            nodes.append(min(free, key=lambda node: (used[self._rack(node)], self.topic.replicas[node])))
        return nodes

    def _rack(self, node: int) -> str:
        return self.racks[node] if node in self.racks else self.absent[node]

    def _cost(self, leader: int, node: int, used: Counter[str]) -> tuple[int, ...]:
        pair = (leader, node)
        in_topic = (self.topic.replicas[node], self.topic.successors[pair])
        return (used[self._rack(node)], *in_topic, self.cluster.replicas[node], self.cluster.successors[pair])


def _rotated(nodes: list[int], start: int) -> list[int]:
    at = start % len(nodes) if nodes else 0
    return nodes[at:] + nodes[:at]


def place(
    image: MetadataImage, partitions: int, replication_factor: int, seed: int, present: TopicInfo | None = None
) -> list[tuple[int, ...]]:
    """Return the replicas of new partitions, the preferred leader first. Raises TooFewNodesError.

    Nodes with a full store are used only if there are too few others, and nodes that are down or about to stop only for
    what does not fit on the live ones. `present`: the topic that gets more partitions; its existing ones count in the
    balance.
    """
    racks, topology = candidates(image), ClusterTopology.of(image.nodes.values())
    roomy = {node_id: rack for node_id, rack in racks.items() if not is_full(image.nodes, node_id)}
    if replication_factor <= topology.machine_count(roomy):
        racks = roomy
    if not racks or not 0 < replication_factor <= topology.machine_count(image.nodes):
        raise TooFewNodesError(replication_factor, len(image.nodes) if racks else 0)
    absent = {node_id: image.nodes[node_id].rack for node_id in sorted(image.nodes) if node_id not in racks}
    known = len(present.partitions) if present is not None else 0
    topic = ReplicaCountsByNode()
    if present is not None:
        topic.add_topic(present)
    placer = _ReplicaPlacer(racks, absent, seed, topic, _memo.load_of(image.topics), topology)
    return [placer.place(known + index, replication_factor) for index in range(partitions)]
