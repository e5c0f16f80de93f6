"""Plans partition reassignments: to balance the nodes, to empty a node, or to change a replication factor.

Pure: `Admin` reads the cluster and applies the plan. A partition's "spread" is how many machines and racks it is on.
In `_Balance`, a partition is an index into `placed`, and a "gap" is the difference between two nodes' weights. Moving a
replica narrows a gap by twice its weight.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf

from penstock.client.admin.descriptions import BrokerLogs, ClusterDescription
from penstock.client.errors import InvalidRequestError
from penstock.client.records import TopicPartition
from penstock.protocol.limits import INTERNAL_TOPICS
from penstock.protocol.reasons import Reason
from penstock.protocol.topology import ClusterTopology

# ---- How much each node has, and which node should get the next replica.
#
# A replica's weight is its size plus REPLICA_BYTES, so that many empty partitions are spread too.

REPLICA_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class PartitionPlacement:
    """A partition as it is, or will be when its reassignment is complete."""

    name: TopicPartition
    replicas: tuple[int, ...]
    """Node ids. The first one is the preferred leader."""
    isr: tuple[int, ...]
    size_bytes: int
    topic_id: bytes = b""

    @property
    def weight(self) -> int:
        """The load that one replica of this partition puts on a node."""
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
            topic.topic_id,
        )
        for topic in cluster.topics
        for one in topic.partitions
    ]


@dataclass
class BrokerLoads:
    """The nodes that can take replicas, and the load of every node."""

    racks: Mapping[int, str]
    """Each node's rack, by node id."""
    weights: Counter[int] = field(default_factory=Counter)
    """The total weight of each node's replicas."""
    leaders: Counter[int] = field(default_factory=Counter)
    """How many partitions a node leads as the preferred leader."""
    topology: ClusterTopology = field(default_factory=ClusterTopology)
    """The topology of all nodes, including those that cannot take replicas."""
    voters: frozenset[int] = frozenset()
    full: Mapping[int, str] = field(default_factory=dict)
    """The racks of the full nodes. In a balance, these give replicas away, but take none."""

    @classmethod
    def of(
        cls,
        racks: Mapping[int, str],
        partitions: Iterable[PartitionPlacement],
        topology: ClusterTopology | None = None,
        full: Mapping[int, str] | None = None,
    ) -> BrokerLoads:
        """Add up the load that the partitions put on each node."""
        full = full or {}
        load = cls(racks, topology=topology or ClusterTopology({**racks, **full}), full=full)
        for partition in partitions:
            load.count(partition, partition.replicas)
        return load

    def count(self, partition: PartitionPlacement, replicas: Sequence[int], times: int = 1) -> None:
        """Add the load of the partition with these replicas, or remove it if `times` is -1."""
        self.leaders[replicas[0]] += times
        for node in replicas:
            self.weights[node] += times * partition.weight

    def average(self) -> float:
        """Return the weight that the nodes that can take replicas would have if all had the same. At least 1."""
        return max(1, sum(self.weights[node] for node in self.racks) / len(self.racks))

    def best(self, partition: PartitionPlacement, kept: Sequence[int], *, leads: bool = False) -> int:
        """Return the node that should get a replica beside `kept`. Raises InvalidRequestError if there is none.

        It is on another machine, in a rack that the partition does not use yet if possible, and has the lowest load. If
        it `leads`, it has the fewest leaderships.
        """
        candidates = self.topology.on_other_machines(sorted(self.racks), kept)
        if not candidates:
            text = f"partition {partition.name.partition} of {partition.name.topic!r} needs another live node with room"
            if self.topology.machines:
                text += f", on a machine without its replicas {list(kept)}: add a machine, or use fewer replicas"
                raise InvalidRequestError(Reason.INVALID_REPLICATION_FACTOR, text)
            raise InvalidRequestError(Reason.INVALID_REPLICATION_FACTOR, f"{text}: only {sorted(self.racks)} are there")
        racks = self.topology.racks  # also of the nodes that can take no replica
        replicas_per_rack = Counter(racks[node] for node in kept if node in racks)
        return min(
            candidates,
            key=lambda node: (replicas_per_rack[self.racks[node]], leads * self.leaders[node], self.weights[node]),
        )


def hindrances(cluster: ClusterDescription, *leaving: int) -> str:
    """Return why other nodes cannot take replicas, as text to append to an error message. Empty if all can."""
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
    """Return the nodes that can take replicas, with their racks: those that are not down, draining or full."""
    return {
        broker.node_id: broker.rack
        for broker in cluster.brokers
        if not (broker.fenced or broker.draining or broker.store_state == "full" or broker.node_id in set(without))
    }


def full_racks_of(cluster: ClusterDescription) -> dict[int, str]:
    """Return the nodes that could take replicas if they were not full, with their racks."""
    return {
        broker.node_id: broker.rack
        for broker in cluster.brokers
        if broker.store_state == "full" and not (broker.fenced or broker.draining)
    }


# ---- What `Admin` plans, for `Admin.apply_plan`. Immutable.


@dataclass(frozen=True, slots=True)
class PlannedMove:
    """A partition that gets other replicas, or the same in another order."""

    topic: str
    partition: int
    former: tuple[int, ...]
    """Node ids. Here and below, the first one is the preferred leader."""
    replicas: tuple[int, ...]
    copy_bytes: int
    """The total bytes that the new replicas have to copy."""
    topic_id_hex: str = field(default="", compare=False)
    """The id of the topic that the move was planned for. Empty means whichever topic has the name."""


@dataclass(frozen=True, slots=True)
class MovePlan:
    """Partitions that should move. `await admin.apply_plan(plan)` begins all moves."""

    moves: tuple[PlannedMove, ...]
    """Sorted by topic and partition."""

    @classmethod
    def of(
        cls, partitions: Iterable[PartitionPlacement], replicas: Mapping[TopicPartition, tuple[int, ...]]
    ) -> MovePlan:
        """Compare the new replicas with the present ones."""
        changed = sorted((one for one in partitions if one.name in replicas), key=lambda one: one.name)
        return cls(tuple(_move(one, replicas[one.name]) for one in changed))

    @property
    def replicas(self) -> dict[TopicPartition, tuple[int, ...]]:
        """The new replicas of each partition that changes."""
        return {TopicPartition(move.topic, move.partition): move.replicas for move in self.moves}

    @property
    def copy_bytes(self) -> int:
        """The total bytes that all nodes have to copy."""
        return sum(move.copy_bytes for move in self.moves)


def _move(one: PartitionPlacement, replicas: tuple[int, ...]) -> PlannedMove:
    added = len(set(replicas).difference(one.replicas))
    return PlannedMove(*one.name, one.replicas, replicas, added * one.size_bytes, one.topic_id.hex())


# ---- Plans a new replication factor, and the moves that empty a node.

_INTERNAL_TOPICS = INTERNAL_TOPICS | {"__queues"}
_USUAL_REPLICAS = 3

type ReplicaAssignments = dict[TopicPartition, tuple[int, ...]]
"""The replicas of the partitions that change, the preferred leader first."""


def with_replication_factor(
    partitions: Iterable[PartitionPlacement], factor: int, load: BrokerLoads
) -> ReplicaAssignments:
    """Give each partition this number of replicas. Preferred leaders in sync stay. Raises InvalidRequestError."""
    if factor < 1:
        raise InvalidRequestError(Reason.INVALID_REPLICATION_FACTOR, f"the replication factor {factor} is below 1")
    plan: ReplicaAssignments = {}
    for partition in _largest_first(partitions):
        replicas = list(partition.replicas)
        while len(replicas) < factor:
            replicas.append(load.best(partition, replicas))
            load.weights[replicas[-1]] += partition.weight
        while len(replicas) > factor:
            dropped_node = _most_dispensable(partition, replicas, load)
            replicas.remove(dropped_node)
            load.weights[dropped_node] -= partition.weight
        if tuple(replicas) != partition.replicas:
            plan[partition.name] = tuple(replicas)
    return plan


def _most_dispensable(partition: PartitionPlacement, replicas: Sequence[int], load: BrokerLoads) -> int:
    """Return the replica to drop: one that shares its machine, is out of sync, shares its rack, or is most loaded."""

    def cost(node: int) -> tuple[int, bool, bool, int]:
        machines_left = load.topology.machine_count(other for other in replicas if other != node)
        other_racks = [load.racks.get(other) for other in replicas if other != node]
        return machines_left, node not in partition.isr, load.racks.get(node) in other_racks, load.weights[node]

    is_first_in_sync = replicas[0] in partition.isr
    return max(replicas[1:] if is_first_in_sync or not partition.isr else replicas, key=cost)


def without_node(
    partitions: Iterable[PartitionPlacement], node_id: int, load: BrokerLoads, successor: int | None = None
) -> ReplicaAssignments:
    """Move every replica of a node to other nodes, or to `successor` unless its machine has a replica already.

    `load` must exclude the node. Raises InvalidRequestError if a partition needs more nodes than are left. But an
    internal topic has a fourth and fifth replica only for the voters' sake. If no node can take one of those, a voter
    keeps it as the last choice for a leader, and another node just gives it up.
    """
    plan: ReplicaAssignments = {}
    for partition in _largest_first(partitions):
        if node_id not in partition.replicas:
            continue
        kept = [node for node in partition.replicas if node != node_id]
        if _is_for_voters(partition) and not load.topology.on_other_machines(load.racks, kept):
            if (replicas := (*kept, node_id) if node_id in load.voters else tuple(kept)) != partition.replicas:
                plan[partition.name] = replicas
            continue
        leads = partition.replicas[0] == node_id
        new = successor if successor is not None and load.topology.on_other_machines([successor], kept) else None
        new = load.best(partition, kept, leads=leads) if new is None else new
        load.weights[new] += partition.weight
        load.leaders[new] += leads
        plan[partition.name] = tuple(new if node == node_id else node for node in partition.replicas)
    return plan


def _is_for_voters(partition: PartitionPlacement) -> bool:
    return partition.name.topic in _INTERNAL_TOPICS and len(partition.replicas) > _USUAL_REPLICAS


def without_nodes(
    partitions: Sequence[PartitionPlacement], node_ids: Iterable[int], load: BrokerLoads
) -> ReplicaAssignments:
    """Like `without_node`, for several nodes at once. `load` must exclude all of them."""
    plan: ReplicaAssignments = {}
    for node_id in node_ids:
        planned = [replace(one, replicas=plan[one.name]) if one.name in plan else one for one in partitions]
        plan |= without_node(planned, node_id, load)
    return plan


def _largest_first(partitions: Iterable[PartitionPlacement]) -> list[PartitionPlacement]:
    return sorted(partitions, key=lambda one: (-one.size_bytes, one.name))


# ---- Plans an even distribution of bytes and leaderships over the nodes, in total and per topic, with little copying.
#
# The plan has three steps. First, each partition may get as many machines and racks as it can. Second, replicas move
# from fuller to emptier nodes, without reducing any partition's machines or racks. If any must move, three plans
# compete, in this order of preference: one that first evens out the topics, one that first moves the large replicas,
# and one that regards only the nodes' totals. Nodes that are already even swap nothing, because a node keeps the data
# that it gives away for a while. Third, preferred leaders change within their partitions, which copies nothing.
# Each step runs until it has nothing left to do, so planning again afterwards gives an empty plan. A full node counts
# like any other, except that it gets no replica.

TOLERANCE = 0.1
"""Nodes whose loads differ by less than this share of the average are balanced."""
MAX_COPY_RATIO = 1.25
"""A preferred plan may copy up to this many times as much as another plan."""
MAX_MOVES = 10_000
"""The maximum number of rounds. In each, every node may give replicas to every other."""


def balanced(
    partitions: Sequence[PartitionPlacement],
    load: BrokerLoads,
    tolerance: float = TOLERANCE,
    *,
    mend_spread: bool = False,
    swap: bool = False,
) -> ReplicaAssignments:
    """Return the new replicas of the partitions that change. `load` changes with the plan.

    Each partition first gets as many machines and racks as it can if the nodes have machine names, or with
    `mend_spread`. Otherwise only the racks of `load.racks` and `load.full` count. With `swap`, large topics are evened
    out further, however much the nodes must hold meanwhile.
    """
    placed = list(partitions)
    if mend_spread or load.topology.machines:
        _mend_spread(placed, load)
    else:
        load.topology = ClusterTopology({**load.racks, **load.full})
    if load.racks:
        # The plan that regards only the totals. The two others replace it if they are about as good.
        best = _Balance(placed, load, tolerance)
        best.even_out_nodes()
        if best.placed != placed:
            by_topic, by_size = _Balance(placed, load, tolerance), _Balance(placed, load, tolerance)
            by_size.move_heavy_replicas()
            for other in by_size, by_topic:
                other.even_out_topics()
                other.even_out_nodes()
                best = other if other.is_about_as_good_as(best) else best
        while swap and (swapped := best.swapped()) is not None:
            best = swapped
        best.even_out_leaders()
        for index, one in enumerate(best.placed):
            _put(placed, load, index, one.replicas)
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


class _Balance:
    """A placement that is being balanced, with the loads of the nodes in total and by topic."""

    def __init__(self, placed: Sequence[PartitionPlacement], load: BrokerLoads, tolerance: float) -> None:
        self.placed = list(placed)
        self._former = [one.replicas for one in placed]
        self._tolerance = tolerance
        self._given = load
        # In `_load` and `_topics`, `racks` has all nodes that are evened out, also the full ones.
        racks = {**load.racks, **load.full}
        self._load = BrokerLoads.of(racks, placed, load.topology)
        self._initial_weights = self._load.weights.copy()
        # The weight of the replicas that each node has to copy under this plan.
        self.received: Counter[int] = Counter()
        # By topic: the indexes of its partitions, and in `_topics` the load that they alone put on the nodes.
        self._indexes: dict[str, list[int]] = {}
        for index, one in enumerate(placed):
            self._indexes.setdefault(one.name.topic, []).append(index)
        self._topics = {
            topic: BrokerLoads.of(racks, (placed[index] for index in indexes), load.topology)
            for topic, indexes in self._indexes.items()
        }

    def even_out_nodes(self) -> None:
        """Even out the nodes' bytes."""
        self._even_out(range(len(self.placed)), self._load, inf)

    def move_heavy_replicas(self) -> None:
        """Give replicas that weigh more than the tolerance to the emptiest node, before light ones take its share."""
        weights, margin = self._load.weights, self._tolerance * self._load.average()
        heavy = [index for index, one in enumerate(self.placed) if one.weight > margin]
        for _ in range(MAX_MOVES):
            target = min(self._given.racks, key=weights.__getitem__)
            for source in sorted(self._load.racks, key=weights.__getitem__)[::-1]:
                gap = weights[source] - weights[target]
                if helpful := self._helpful(self._movable(heavy, source)[target], gap):
                    self._move(self._closest(helpful, gap), source, target)
                    break
            else:
                return

    def even_out_topics(self, *, may_fill_disks: bool = False) -> None:
        """Even out each large topic, the lightest first. By default no node is filled beyond the tolerance by it."""
        max_peak = inf if may_fill_disks else (1 + self._tolerance) * self._load.average()
        for topic in self._large_topics():
            self._even_out(self._indexes[topic], self._topics[topic], max_peak)

    def swapped(self) -> _Balance | None:
        """Return a placement with clearly more even large topics and as even nodes, if one is found."""
        other = _Balance(self.placed, self._given, self._tolerance)
        other.even_out_topics(may_fill_disks=True)
        other.even_out_nodes()
        is_better = other.misplaced() < (1 - TOLERANCE) * self.misplaced()
        is_even = other.deviation() <= max(self.deviation(), self._tolerance * self._load.average())
        return other if is_better and is_even else None

    def misplaced(self) -> float:
        """Return how much of the large topics the nodes have above their even shares."""
        loads = [self._topics[topic] for topic in self._large_topics()]
        return sum(max(0.0, load.weights[node] - load.average()) for load in loads for node in self._load.racks)

    def _large_topics(self) -> list[str]:
        """Return the topics with a partition for each node, or with an average node's load, the lightest first."""
        nodes, average = len(self._load.racks), self._load.average()
        return [
            topic
            for topic, load in sorted(self._topics.items(), key=lambda item: item[1].average())
            if len(self._indexes[topic]) >= nodes or load.average() * nodes >= average
        ]

    def is_about_as_good_as(self, other: _Balance) -> bool:
        """Return whether this plan copies at most slightly more, fills no disk much further, and is as even."""
        margin = self._tolerance * self._load.average()
        return (
            self.received.total() <= MAX_COPY_RATIO * other.received.total()
            and max(map(self.peak, self._load.racks)) <= max(map(other.peak, self._load.racks)) + margin / 2
            and self.deviation() <= max(other.deviation(), margin)
        )

    def even_out_leaders(self) -> None:
        """Even out the preferred leaders of each topic, then the nodes' totals as far as no topic gets less even."""
        is_changed = True
        while is_changed:
            for topic, indexes in self._indexes.items():
                self._pass_leaders(indexes, self._topics[topic], lambda _index, _node: True)
            is_changed = self._pass_leaders(range(len(self.placed)), self._load, self._leads_fewer)

    def peak(self, node: int) -> int:
        """Return what the node's disk holds after the moves. The logs that it gives away stay for a while."""
        return self._initial_weights[node] + self.received[node]

    def deviation(self) -> float:
        """Return the largest difference between a node's load and the average."""
        average = self._load.average()
        return max(abs(self._load.weights[node] - average) for node in self._load.racks)

    def _move(self, index: int, source: int, target: int) -> None:
        self._put(index, tuple(target if node == source else node for node in self.placed[index].replicas))

    def _put(self, index: int, replicas: tuple[int, ...]) -> None:
        one = self.placed[index]
        self.received.subtract({node: one.weight for node in one.replicas if node not in self._former[index]})
        self.received.update({node: one.weight for node in replicas if node not in self._former[index]})
        self._topics[one.name.topic].count(one, one.replicas, -1)
        self._topics[one.name.topic].count(one, replicas)
        _put(self.placed, self._load, index, replicas)

    def _even_out(self, indexes: Sequence[int], load: BrokerLoads, max_peak: float) -> None:
        """Even out `load`, the load of these partitions. Moves that take no node past the average come first."""
        lightest = min((self.placed[index].weight for index in indexes), default=0)
        least_gap = max(self._tolerance * load.average(), (1 + TOLERANCE) * lightest)
        sweep = partial(self._sweep, indexes, load, least_gap, max_peak)
        for _ in range(MAX_MOVES):
            if not (sweep(is_exact=True) or sweep(is_exact=False)):
                return

    def _sweep(
        self, indexes: Sequence[int], load: BrokerLoads, least_gap: float, max_peak: float, *, is_exact: bool
    ) -> bool:
        """Move replicas from fuller to emptier nodes, the fullest and emptiest first. Return whether any moved.

        Gaps up to `least_gap` stay, and no node's `peak` may exceed `max_peak`. With `is_exact`, no move takes a node
        past the average. Without it, half of a gap moves, or else the lightest replica that narrows it.
        """
        weights, average, has_moved = load.weights, load.average(), False
        nodes = sorted(load.racks, key=lambda node: (weights[node], self._load.weights[node], node))
        for source in reversed(nodes):
            movable: dict[int, list[int]] | None = None
            for target in nodes:
                gap = weights[source] - weights[target]
                wanted_bytes = min(weights[source] - average, average - weights[target]) if is_exact else gap / 2
                free_bytes = max_peak - self.peak(target)
                if gap <= least_gap or min(wanted_bytes, free_bytes) <= 0:
                    continue
                movable = self._movable(indexes, source) if movable is None else movable
                offered = self._offered(movable[target], source, target, load)
                chosen = self._fitting(offered, min(wanted_bytes, free_bytes))
                if not chosen and not is_exact:
                    chosen = self._fitting(sorted(offered, key=lambda index: self.placed[index].weight)[:1], free_bytes)
                for index in chosen:
                    self._move(index, source, target)
                    has_moved = True
        return has_moved

    def _movable(self, indexes: Sequence[int], source: int) -> dict[int, list[int]]:
        """Return, by node, the partitions that can move there from `source` without losing spread, largest first.

        But a full node first gives those in which it is out of sync. Their moves never wait for another full node.
        """
        topology, by_target = self._load.topology, defaultdict(list)
        held = [index for index in indexes if source in self.placed[index].replicas]
        held.sort(key=lambda index: -self.placed[index].size_bytes)
        if source in self._given.full:
            held.sort(key=lambda index: source in self.placed[index].isr)
        for index in held:
            kept = [node for node in self.placed[index].replicas if node != source]
            in_rack = Counter(topology.racks[node] for node in kept if node in topology.racks)
            for target in topology.on_other_machines(self._given.racks, kept):
                if in_rack[topology.racks[target]] <= in_rack[topology.racks[source]]:
                    by_target[target].append(index)
        return by_target

    def _offered(self, indexes: Sequence[int], source: int, target: int, load: BrokerLoads) -> list[int]:
        """Return the partitions whose move clearly narrows the gap between two nodes, and keeps their topic as even.

        If there are none, the last resort is the one that brings the nodes closest. It is offered only if a node is
        beyond the tolerance, and such moves can take it at least a tenth of the way back.
        """
        gap = load.weights[source] - load.weights[target]
        topic_gaps: dict[str, int] = {}
        # `harmless` will be those of the helpful moves that leave their topic at least as even.
        helpful, harmless = self._helpful([one for one in indexes if source in self.placed[one].replicas], gap), []
        for index in helpful:
            weight, topic = self.placed[index].weight, self.placed[index].name.topic
            topic_gaps.setdefault(topic, self._topics[topic].weights[source] - self._topics[topic].weights[target])
            if weight <= topic_gaps[topic]:
                topic_gaps[topic] -= 2 * weight
                harmless.append(index)
        average = load.average()
        excess = max(load.weights[source] - average, average - load.weights[target]) - self._tolerance * average
        # `excess` is how far the worse node is beyond the tolerance. TOLERANCE serves as "a tenth" here.
        if harmless or not 0 < TOLERANCE * excess <= sum(self.placed[index].weight for index in helpful):
            return harmless
        return [self._closest(helpful, gap)]

    def _helpful(self, indexes: Iterable[int], gap: int) -> list[int]:
        """Return the partitions whose move makes this gap between two nodes clearly smaller."""
        return [index for index in indexes if (1 + TOLERANCE) * self.placed[index].weight < gap]

    def _closest(self, indexes: Iterable[int], gap: int) -> int:
        """Return the partition whose move leaves the smallest gap."""
        return min(indexes, key=lambda index: abs(gap - 2 * self.placed[index].weight))

    def _fitting(self, offered: Iterable[int], weight_left: float) -> list[int]:
        """Return those of the offered partitions, in order, whose weights together fit into `weight_left`."""
        chosen = []
        for index in offered:
            if self.placed[index].weight <= weight_left:
                weight_left -= self.placed[index].weight
                chosen.append(index)
        return chosen

    def _leads_fewer(self, index: int, node: int) -> bool:
        """Return whether the node leads fewer partitions of this one's topic than its preferred leader."""
        one = self.placed[index]
        leaders = self._topics[one.name.topic].leaders
        return leaders[node] < leaders[one.replicas[0]]

    def _pass_leaders(self, indexes: Sequence[int], load: BrokerLoads, may_lead: Callable[[int, int], bool]) -> bool:
        """Even out the preferred leaders of these partitions. Return whether one has changed."""
        led: dict[int, dict[int, tuple[int, ...]]] = defaultdict(dict)
        for index in indexes:
            led[self.placed[index].replicas[0]][index] = self.placed[index].replicas
        is_changed = False
        while (path := _path(led, load, may_lead)) is not None:
            is_changed = True
            for index, leader in path:
                old_replicas = led[self.placed[index].replicas[0]].pop(index)
                led[leader][index] = (leader, *(node for node in old_replicas if node != leader))
                self._put(index, led[leader][index])
        return is_changed


def _path(
    led: Mapping[int, Mapping[int, Sequence[int]]], load: BrokerLoads, may_lead: Callable[[int, int], bool]
) -> list[tuple[int, int]] | None:
    """Return leader changes that shift one preferred leadership from a node to another that has at least two fewer.

    `led` has, for each node, the replicas of the partitions that it leads, by index. A change is the index of a
    partition and its new leader. The changes form a chain, in which each node passes one leadership on.
    """
    fewest = min(load.leaders[node] for node in load.racks)
    sources = [node for node in load.racks if load.leaders[node] >= fewest + 2]
    for source in sorted(sources, key=lambda node: (-load.leaders[node], node)):
        # A breadth-first search. Each node maps to (the node before it, the partition whose leadership it takes).
        reached_from: dict[int, tuple[int, int]] = {source: (-1, -1)}
        waiting = deque([source])
        while waiting:
            node = waiting.popleft()
            for index, replicas in led.get(node, {}).items():
                for other in replicas[1:]:
                    if other not in reached_from and other in load.racks and may_lead(index, other):
                        reached_from[other] = (node, index)
                        if load.leaders[other] <= load.leaders[source] - 2:
                            return _way(reached_from, other)
                        waiting.append(other)
    return None


def _way(reached_from: dict[int, tuple[int, int]], node: int) -> list[tuple[int, int]]:
    changes: list[tuple[int, int]] = []
    while reached_from[node][1] >= 0:
        previous_node, index = reached_from[node]
        changes.append((index, node))
        node = previous_node
    return changes
