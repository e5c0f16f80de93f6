"""Places the replicas of new partitions: spread over racks and nodes, with balanced leaders. Pure, deterministic.

Partitions are placed one after another. A leader goes to the node that leads the fewest partitions of this topic, then
of the cluster. A follower goes to a rack that the partition does not use yet, then to the node with the fewest replicas
of this topic, then of the cluster. Ties are broken so that the second replicas of one leader's partitions are on
different nodes: if the leader fails, its partitions get different new leaders. The last criterion is a rotation that
starts at `seed`, so that small topics do not all start at the same node.

Invariant: no two replicas of a partition are on one machine. If there are fewer live machines than replicas, each
partition has one on every live machine, and the others on machines that are down. Those catch up when they are back,
and then get the leaderships that they would have had from the start.

In the names below, a node is "behind" a leader if it is the second replica of that leader's partition, and "beside" a
replica if it is in the same partition.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from operator import add
from typing import Any

from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.isr import is_full

type _CounterChange = Callable[[Counter[Any], Iterable[Any]], None]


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

    def add_replicas(self, replicas: Sequence[int]) -> None:
        """Count one partition."""
        self.leaders[replicas[0]] += 1
        for node_id in replicas:
            self.replicas[node_id] += 1
        if len(replicas) > 1:
            self.successors[replicas[0], replicas[1]] += 1

    def add_all(self, placed: Sequence[Sequence[int]], change: _CounterChange = Counter.update) -> None:
        """Count the replicas of many partitions, faster than one by one. `Counter.subtract` uncounts them instead."""
        change(self.leaders, [replicas[0] for replicas in placed])
        change(self.replicas, chain.from_iterable(placed))
        change(self.successors, [(replicas[0], replicas[1]) for replicas in placed if len(replicas) > 1])

    def copy(self) -> ReplicaCountsByNode:
        """Return an independent copy."""
        return ReplicaCountsByNode(self.leaders.copy(), self.replicas.copy(), self.successors.copy())


class ReplicaCountCache:
    """A cache of the replica counts (the "load") of the topics. Only topics that have changed are counted again.

    So creating a topic costs the same however many there are. Images share what a command did not change.
    """

    def __init__(self) -> None:
        self._topics: Mapping[bytes, TopicInfo] = {}
        self._load = ReplicaCountsByNode()

    def load_of(self, topics: Mapping[bytes, TopicInfo]) -> ReplicaCountsByNode:
        """Return the load from the partitions of these topics. The caller may change it."""
        previous, self._topics = self._topics, topics
        if topics is not previous:
            gone, new = _replicas_only_in(previous, topics), _replicas_only_in(topics, previous)
            self._load.add_all(gone, Counter.subtract)
            self._load.add_all(new)
        return self._load.copy()


def _replicas_only_in(topics: Mapping[bytes, TopicInfo], others: Mapping[bytes, TopicInfo]) -> list[tuple[int, ...]]:
    """Return the replicas of the partitions that `others` lack, or have on other nodes."""
    replicas: list[tuple[int, ...]] = []
    for topic_id, topic in topics.items():
        other = others.get(topic_id)
        if other is not topic:
            other_partitions = other.partitions if other else ()
            replicas += [info.replicas for info in topic.partitions[len(other_partitions) :]]
            replicas += [
                a.replicas for a, b in zip(topic.partitions, other_partitions, strict=False) if a.replicas != b.replicas
            ]
    return replicas


_memo = ReplicaCountCache()


def count_replicas(image: MetadataImage) -> None:
    """Count the load of all topics in advance, so that the next placement counts only what has changed since."""
    _memo.load_of(image.topics)


def candidates(image: MetadataImage) -> dict[int, str]:
    """Return the nodes that can take new replicas, with their racks: those that are live and not stopping."""
    return {
        node_id: image.nodes[node_id].rack
        for node_id in sorted(image.nodes)
        if not image.nodes[node_id].fenced and not image.nodes[node_id].draining
    }


# The cost of placing a follower is a weighted sum of counts. Each weight is larger than the most that the later terms
# can add up to, so sums compare like tuples of the counts. Unlike tuples, they can be computed in parts, for all nodes
# at once.
_SAME_MACHINE, _SAME_RACK, _IN_TOPIC, _BEHIND_IN_TOPIC, _IN_CLUSTER = (1 << 32 * rank for rank in range(5, 0, -1))


@dataclass
class _ReplicaPlacer:
    """The placement of one topic's new partitions, one after another."""

    racks: Mapping[int, str]
    """The nodes to place replicas on, with their racks."""
    absent: Mapping[int, str]
    """The nodes that are down or stopping, with their racks. They get the replicas that do not fit on the others."""
    seed: int
    topic: ReplicaCountsByNode
    cluster: ReplicaCountsByNode
    """The replica counts of the whole cluster; `topic` has those of this topic alone. Both grow with each placement."""
    topology: ClusterTopology

    def __post_init__(self) -> None:
        # Invariant: each table of costs has all nodes in this order, and is in step with `topic` and `cluster`.
        self._all = [*self.racks, *self.absent]
        self._as_leader = {node: self._cost_as_leader(node) for node in self._all}
        self._as_follower = {node: self._cost_as_follower(node) for node in self._all}
        # By leader: the cost of each node as its follower. By replica: the cost of each node in the same partition.
        self._behind: dict[int, dict[int, int]] = {}
        self._beside: dict[int, list[int]] = {}
        self._live_machines = self.topology.machine_count(self.racks)

    def place(self, index: int, replication_factor: int) -> tuple[int, ...]:
        order = self._nodes(index, replication_factor)
        leader = min(order, key=self._as_leader.__getitem__)
        if leader not in self._behind:
            self._behind[leader] = {node: self._cost_behind(leader, node) for node in self._all}
        chosen, costs = (
            [leader],
            list(map(add, self._as_follower.values(), self._behind[leader].values(), strict=False)),
        )
        while len(chosen) < replication_factor:
            costs = list(
                map(add, costs, self._costs_beside(chosen[-1]), strict=False)
            )  # penalize the last choice's machine and rack
            chosen.append(min(order, key=dict(zip(self._all, costs, strict=True)).__getitem__))
        self.topic.add_replicas(chosen)
        self.cluster.add_replicas(chosen)
        for node in chosen:
            self._as_leader[node], self._as_follower[node] = self._cost_as_leader(node), self._cost_as_follower(node)
            self._behind[leader][node] = self._cost_behind(leader, node)
        return tuple(chosen)

    def _nodes(self, index: int, replication_factor: int) -> list[int]:
        """Return the nodes to choose from: all live ones, and an absent one for each replica beyond their machines."""
        nodes = _rotated(list(self.racks), self.seed + index)
        absent_candidates = _rotated(list(self.absent), self.seed + index)
        for _ in range(self._live_machines, replication_factor):
            machines_by_rack = Counter(
                {self.topology.machines.get(node, node): self._rack(node) for node in nodes}.values()
            )
            absent_candidates = self.topology.on_other_machines(absent_candidates, nodes)
            nodes.append(
                min(absent_candidates, key=lambda node: (machines_by_rack[self._rack(node)], self.topic.replicas[node]))
            )
        return nodes

    def _rack(self, node: int) -> str:
        return self.racks[node] if node in self.racks else self.absent[node]

    def _cost_as_leader(self, node: int) -> tuple[int, ...]:
        return (self.topic.leaders[node], self.cluster.leaders[node], self.topic.replicas[node])

    def _cost_as_follower(self, node: int) -> int:
        return _IN_TOPIC * self.topic.replicas[node] + _IN_CLUSTER * self.cluster.replicas[node]

    def _cost_behind(self, leader: int, node: int) -> int:
        pair = (leader, node)
        return _BEHIND_IN_TOPIC * self.topic.successors.get(pair, 0) + self.cluster.successors.get(pair, 0)

    def _costs_beside(self, replica: int) -> list[int]:
        if replica not in self._beside:
            racks, free = self.topology.racks, set(self.topology.on_other_machines(self._all, [replica]))
            self._beside[replica] = [
                _SAME_RACK * (racks[node] == racks[replica]) if node in free else _SAME_MACHINE for node in self._all
            ]
        return self._beside[replica]


def _rotated(nodes: list[int], start: int) -> list[int]:
    at = start % len(nodes) if nodes else 0
    return nodes[at:] + nodes[:at]


def place(
    image: MetadataImage, partitions: int, replication_factor: int, seed: int, present: TopicInfo | None = None
) -> list[tuple[int, ...]]:
    """Return the replicas of new partitions, the preferred leader first. Raises TooFewNodesError.

    Nodes with a full store are used only if there are too few others, and nodes that are down or about to stop only for
    what does not fit on the live ones. `present` is the topic that gets more partitions; its existing ones count in the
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
        topic.add_all([info.replicas for info in present.partitions])
    placer = _ReplicaPlacer(racks, absent, seed, topic, _memo.load_of(image.topics), topology)
    return [placer.place(known + index, replication_factor) for index in range(partitions)]
