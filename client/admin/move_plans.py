"""Plans which nodes should have which partitions. Pure: `Admin` reads the cluster and applies the plan."""

from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from penstock.client.admin.descriptions import BrokerLogs, ClusterDescription
from penstock.client.errors import InvalidRequestError
from penstock.client.records import TopicPartition
from penstock.protocol.reasons import Reason
from penstock.protocol.topology import ClusterTopology

# ---- How much each node has, and which node should get the next replica.
#
# A replica counts with its size and with REPLICA_BYTES more, so that many empty partitions are spread too.

REPLICA_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class PartitionPlacement:
    """A partition as it is, or will be when its reassignment is complete."""

    name: TopicPartition
    replicas: tuple[int, ...]
    """Node ids. The first one is the preferred leader."""
    isr: tuple[int, ...]
    size_bytes: int

    @property
    def weight(self) -> int:
        """What a replica counts."""
        return self.size_bytes + REPLICA_BYTES


def placed_partitions(cluster: ClusterDescription, logs: Iterable[BrokerLogs]) -> list[PartitionPlacement]:
    """Return all partitions, internal ones included. The size is that of the largest log that a node has."""
    sizes: dict[tuple[bytes, int], int] = {}
    for one in logs:
        for log in one.logs:
            if not log.stray:
                key = log.topic_id, log.partition
                sizes[key] = max(sizes.get(key, 0), log.size_bytes)
    return [
        PartitionPlacement(
            TopicPartition(topic.name, one.partition),
            one.target or one.replicas,
            one.isr,
            sizes.get((topic.topic_id, one.partition), 0),
        )
        for topic in cluster.topics
        for one in topic.partitions
    ]


@dataclass
class BrokerLoads:
    """The nodes that can take replicas, and what all nodes have."""

    racks: Mapping[int, str]
    """By node id."""
    weights: Counter[int] = field(default_factory=Counter)
    leaders: Counter[int] = field(default_factory=Counter)
    """How many partitions a node leads as the preferred leader."""
    topology: ClusterTopology = field(default_factory=ClusterTopology)
    """Of all nodes, also those that cannot take replicas."""

    @classmethod
    def of(
        cls, racks: Mapping[int, str], partitions: Iterable[PartitionPlacement], topology: ClusterTopology | None = None
    ) -> "BrokerLoads":
        """Count the partitions."""
        load = cls(racks, topology=topology or ClusterTopology(racks))
        for partition in partitions:
            load.count(partition, partition.replicas)
        return load

    def count(self, partition: PartitionPlacement, replicas: Sequence[int], times: int = 1) -> None:
        """Add the partition with these replicas. `times` -1: remove it."""
        self.leaders[replicas[0]] += times
        for node in replicas:
            self.weights[node] += times * partition.weight

    def best(self, partition: PartitionPlacement, kept: Sequence[int], *, leads: bool = False) -> int:
        """Return the node that should get a replica beside `kept`. Raises InvalidRequestError if there is none.

        It is on another machine, in a rack that the partition does not use yet if possible, and has the least. If it
        `leads`, it has the fewest leaderships.
        """
        free = self.topology.on_other_machines(sorted(self.racks), kept)
        if not free:
            text = f"partition {partition.name.partition} of {partition.name.topic!r} needs another live node with room"
            if self.topology.machines:
                text += f", on a machine without its replicas {list(kept)}: add a machine, or use fewer replicas"
                raise InvalidRequestError(Reason.INVALID_REPLICATION_FACTOR, text)
            raise InvalidRequestError(Reason.INVALID_REPLICATION_FACTOR, f"{text}: only {sorted(self.racks)} are there")
        used = Counter(self.racks[node] for node in kept if node in self.racks)
        return min(free, key=lambda node: (used[self.racks[node]], leads * self.leaders[node], self.weights[node]))


def hindrances(cluster: ClusterDescription, *leaving: int) -> str:
    """Say why other nodes cannot take replicas, as the end of a refusal. Empty if all can."""
    others = [broker for broker in cluster.brokers if broker.node_id not in leaving]
    causes = {
        "is down": [one for one in others if one.fenced],
        "is full": [one for one in others if not one.fenced and one.store_state == "full"],
        "is draining, which `penstock broker undrain NODE` ends": [
            one for one in others if not one.fenced and one.draining
        ],
    }
    return "".join(f"; node {broker.node_id} {cause}" for cause, brokers in causes.items() for broker in brokers)


def racks_of(cluster: ClusterDescription, without: Iterable[int] = ()) -> dict[int, str]:
    """Return the nodes that can take replicas, with their racks: those that are up, stay, and have room."""
    return {
        broker.node_id: broker.rack
        for broker in cluster.brokers
        if not (broker.fenced or broker.draining or broker.store_state == "full" or broker.node_id in set(without))
    }


# ---- What `Admin` plans, for `Admin.reassign_partitions`. Immutable.


@dataclass(frozen=True, slots=True)
class PlannedMove:
    """A partition that gets other replicas, or the same in another order."""

    topic: str
    partition: int
    former: tuple[int, ...]
    """Node ids. Here and below, the first one is the preferred leader."""
    replicas: tuple[int, ...]
    copy_bytes: int
    """What the new nodes have to copy together."""


@dataclass(frozen=True, slots=True)
class MovePlan:
    """Partitions that should move. `await admin.reassign_partitions(plan.replicas)` begins all moves."""

    moves: tuple[PlannedMove, ...]
    """By topic and partition."""

    @classmethod
    def of(
        cls, partitions: Iterable[PartitionPlacement], replicas: Mapping[TopicPartition, tuple[int, ...]]
    ) -> "MovePlan":
        """Compare the new replicas with the present ones."""
        changed = sorted((one for one in partitions if one.name in replicas), key=lambda one: one.name)
        return cls(tuple(_move(one, replicas[one.name]) for one in changed))

    @property
    def replicas(self) -> dict[TopicPartition, tuple[int, ...]]:
        """The new replicas of each partition that changes."""
        return {TopicPartition(move.topic, move.partition): move.replicas for move in self.moves}

    @property
    def copy_bytes(self) -> int:
        """What all nodes have to copy together."""
        return sum(move.copy_bytes for move in self.moves)


def _move(one: PartitionPlacement, replicas: tuple[int, ...]) -> PlannedMove:
    added = len(set(replicas).difference(one.replicas))
    return PlannedMove(*one.name, one.replicas, replicas, added * one.size_bytes)


# ---- Plans another number of replicas, and the way out of a node.

ReplicaAssignments = dict[TopicPartition, tuple[int, ...]]
"""The replicas of the partitions that change, the preferred leader first."""


def with_replication_factor(
    partitions: Iterable[PartitionPlacement], factor: int, load: BrokerLoads
) -> ReplicaAssignments:
    """Give each partition this number of replicas. The preferred leaders stay. Raises InvalidRequestError."""
    if factor < 1:
        raise InvalidRequestError(Reason.INVALID_REPLICATION_FACTOR, f"the replication factor {factor} is below 1")
    plan: ReplicaAssignments = {}
    for partition in _largest_first(partitions):
        replicas = list(partition.replicas)
        while len(replicas) < factor:
            replicas.append(load.best(partition, replicas))
            load.weights[replicas[-1]] += partition.weight
        while len(replicas) > factor:
            gone = _most_dispensable(partition, replicas, load)
            replicas.remove(gone)
            load.weights[gone] -= partition.weight
        if tuple(replicas) != partition.replicas:
            plan[partition.name] = tuple(replicas)
    return plan


def _most_dispensable(partition: PartitionPlacement, replicas: Sequence[int], load: BrokerLoads) -> int:
    """Return the replica to drop: one that shares its machine, is not in sync, shares its rack, or has most."""

    def cost(node: int) -> tuple[int, bool, bool, int]:
        machines_left = load.topology.machine_count(other for other in replicas if other != node)
        others = [load.racks.get(other) for other in replicas if other != node]
        return machines_left, node not in partition.isr, load.racks.get(node) in others, load.weights[node]

    return max(replicas[1:], key=cost)


def without_node(
    partitions: Iterable[PartitionPlacement], node_id: int, load: BrokerLoads, successor: int | None = None
) -> ReplicaAssignments:
    """Move every replica of a node to other nodes, or to `successor` where its machine has no other one.

    `load`: without the node. Raises InvalidRequestError if a partition needs more nodes than are left.
    """
    plan: ReplicaAssignments = {}
    for partition in _largest_first(partitions):
        if node_id not in partition.replicas:
            continue
        kept = [node for node in partition.replicas if node != node_id]
        leads = partition.replicas[0] == node_id
        new = successor if successor is not None and load.topology.on_other_machines([successor], kept) else None
        new = load.best(partition, kept, leads=leads) if new is None else new
        load.weights[new] += partition.weight
        load.leaders[new] += leads
        plan[partition.name] = tuple(new if node == node_id else node for node in partition.replicas)
    return plan


def without_nodes(
    partitions: Sequence[PartitionPlacement], node_ids: Iterable[int], load: BrokerLoads
) -> ReplicaAssignments:
    """Like `without_node`, for several nodes at once. `load`: without all of them."""
    plan: ReplicaAssignments = {}
    for node_id in node_ids:
        planned = [replace(one, replicas=plan[one.name]) if one.name in plan else one for one in partitions]
        plan |= without_node(planned, node_id, load)
    return plan


def _largest_first(partitions: Iterable[PartitionPlacement]) -> list[PartitionPlacement]:
    return sorted(partitions, key=lambda one: (-one.size_bytes, one.name))


# ---- Plans an even spread of bytes and leaderships over the nodes, with as little copying as possible.
#
# First each partition may get as many machines and racks as it can. Then replicas move from the node with the most to
# the one with the least, which costs no partition a machine or a rack. Last, preferred leaders change within their
# partitions, which copies nothing.

TOLERANCE = 0.1
"""Nodes whose loads differ by less than this share of the average are balanced."""
MAX_MOVES = 10_000


@dataclass(frozen=True, slots=True)
class _ReplicaMove:
    """The move of one replica between two nodes. `index` is that of its partition."""

    index: int
    source: int
    target: int


def balanced(
    partitions: Sequence[PartitionPlacement],
    load: BrokerLoads,
    tolerance: float = TOLERANCE,
    *,
    mend_spread: bool = False,
) -> ReplicaAssignments:
    """Return the new replicas of the partitions that change. `load` changes with the plan.

    The spread is mended if nodes name machines, or with `mend_spread`. Otherwise only the racks of `load.racks` count.
    """
    placed = list(partitions)
    if mend_spread or load.topology.machines:
        _mend_spread(placed, load)
    else:
        load.topology = ClusterTopology(load.racks)
    for _ in range(MAX_MOVES):
        move = _next_move(placed, load, tolerance)
        if move is None:
            break
        _put(
            placed, load, move.index, tuple(move.target if n == move.source else n for n in placed[move.index].replicas)
        )
    while (path := _path(placed, load)) is not None:
        for index, leader in path:
            others = [node for node in placed[index].replicas if node != leader]
            _put(placed, load, index, (leader, *others))
    return {new.name: new.replicas for old, new in zip(partitions, placed, strict=True) if old.replicas != new.replicas}


def _mend_spread(placed: list[PartitionPlacement], load: BrokerLoads) -> None:
    for index in range(len(placed)):
        while (replicas := _better_spread(placed[index], load)) is not None:
            _put(placed, load, index, replicas)


def _better_spread(partition: PartitionPlacement, load: BrokerLoads) -> tuple[int, ...] | None:
    """Return the replicas after the best move that gains a machine or a rack. Those in sync stay if they can."""

    def after(source: int, target: int) -> tuple[int, ...]:
        return tuple(target if node == source else node for node in partition.replicas)

    def gain(move: tuple[int, int]) -> tuple[int, ...]:
        source, target = move
        gap = load.weights[source] - load.weights[target]
        return *load.topology.spread(after(source, target)), source not in partition.isr, gap

    move = max(load.topology.better_spreads(partition.replicas, sorted(load.racks)), key=gain, default=None)
    return None if move is None else after(*move)


def _put(placed: list[PartitionPlacement], load: BrokerLoads, index: int, replicas: tuple[int, ...]) -> None:
    load.count(placed[index], placed[index].replicas, -1)
    load.count(placed[index], replicas)
    placed[index] = replace(placed[index], replicas=replicas)


def _next_move(placed: Sequence[PartitionPlacement], load: BrokerLoads, tolerance: float) -> _ReplicaMove | None:
    """Return the move that helps most between the fullest node that can give and the emptiest that can take."""
    nodes = sorted(load.racks, key=lambda node: (load.weights[node], node))
    average = sum(load.weights[node] for node in nodes) / max(1, len(nodes))
    for source in reversed(nodes):
        for target in nodes:
            gap = load.weights[source] - load.weights[target]
            if gap <= tolerance * average:
                break
            found = _best_between(placed, load, source, target)
            if found is not None:
                return _ReplicaMove(found, source, target)
    return None


def _best_between(placed: Sequence[PartitionPlacement], load: BrokerLoads, source: int, target: int) -> int | None:
    """Return the partition whose move leaves the smallest difference between two nodes, if one makes it smaller."""
    gap = load.weights[source] - load.weights[target]
    best, left = None, gap
    for index, partition in enumerate(placed):
        if source in partition.replicas and target not in partition.replicas:
            after = abs(gap - 2 * partition.weight)
            if after < left and _keeps_spread(partition, load.topology, source, target):
                best, left = index, after
    return best


def _keeps_spread(partition: PartitionPlacement, topology: ClusterTopology, source: int, target: int) -> bool:
    kept = [node for node in partition.replicas if node != source]
    keeps_racks = topology.rack_count([*kept, target]) >= topology.rack_count(partition.replicas)
    return keeps_racks and bool(topology.on_other_machines([target], kept))


def _path(placed: Sequence[PartitionPlacement], load: BrokerLoads) -> list[tuple[int, int]] | None:
    """Return changes of preferred leaders that take one from a node with many and give one to a node with two fewer.

    A change is the index of a partition and its new leader. Each node on the way passes one on.
    """
    led: dict[int, list[int]] = {}
    for index, partition in enumerate(placed):
        led.setdefault(partition.replicas[0], []).append(index)
    for source in sorted(load.racks, key=lambda node: (-load.leaders[node], node)):
        came: dict[int, tuple[int, int]] = {source: (-1, -1)}
        waiting = deque([source])
        while waiting:
            node = waiting.popleft()
            if load.leaders[node] <= load.leaders[source] - 2:
                return _way(came, node)
            for index in led.get(node, ()):
                for other in placed[index].replicas[1:]:
                    if other not in came and other in load.racks:
                        came[other] = (node, index)
                        waiting.append(other)
    return None


def _way(came: dict[int, tuple[int, int]], node: int) -> list[tuple[int, int]]:
    way: list[tuple[int, int]] = []
    while came[node][1] >= 0:
        former, index = came[node]
        way.append((index, node))
        node = former
    return way
