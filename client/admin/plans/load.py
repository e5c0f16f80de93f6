"""How much each node has, and which node should get the next replica. Pure.

A replica counts with its size and with REPLICA_BYTES more, so that many empty partitions are spread too.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from penstock.client.admin.descriptions import BrokerLogs, ClusterDescription
from penstock.client.errors import InvalidRequestError
from penstock.client.records import TopicPartition
from penstock.protocol.reasons import Reason

REPLICA_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class PlacedPartition:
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


def placed_partitions(cluster: ClusterDescription, logs: Iterable[BrokerLogs]) -> list[PlacedPartition]:
    """Return all partitions, internal ones included. The size is that of the largest log that a node has."""
    sizes: dict[tuple[bytes, int], int] = {}
    for one in logs:
        for log in one.logs:
            if not log.stray:
                key = log.topic_id, log.partition
                sizes[key] = max(sizes.get(key, 0), log.size_bytes)
    return [
        PlacedPartition(
            TopicPartition(topic.name, one.partition),
            one.target or one.replicas,
            one.isr,
            sizes.get((topic.topic_id, one.partition), 0),
        )
        for topic in cluster.topics
        for one in topic.partitions
    ]


@dataclass
class Load:
    """The nodes that can take replicas, and what all nodes have."""

    racks: Mapping[int, str]
    """By node id."""
    weights: Counter[int] = field(default_factory=Counter)
    leaders: Counter[int] = field(default_factory=Counter)
    """How many partitions a node leads as the preferred leader."""

    @classmethod
    def of(cls, racks: Mapping[int, str], partitions: Iterable[PlacedPartition]) -> "Load":
        """Count the partitions."""
        load = cls(racks)
        for partition in partitions:
            load.count(partition, partition.replicas)
        return load

    def count(self, partition: PlacedPartition, replicas: Sequence[int], times: int = 1) -> None:
        """Add the partition with these replicas. `times` -1: remove it."""
        self.leaders[replicas[0]] += times
        for node in replicas:
            self.weights[node] += times * partition.weight

    def best(self, partition: PlacedPartition, kept: Sequence[int], *, leads: bool = False) -> int:
        """Return the node that should get a replica beside `kept`. Raises InvalidRequestError if there is none.

        It is in a rack that the partition does not use yet, if possible, and has the least. If it `leads`, it has the
        fewest leaderships.
        """
        free = [node for node in sorted(self.racks) if node not in kept]
        if not free:
            text = f"partition {partition.name.partition} of {partition.name.topic!r} needs another live node with room"
            raise InvalidRequestError(Reason.INVALID_REPLICATION_FACTOR, f"{text}: only {sorted(self.racks)} are there")
        used = Counter(self.racks[node] for node in kept if node in self.racks)
        return min(free, key=lambda node: (used[self.racks[node]], leads * self.leaders[node], self.weights[node]))


def hindrances(cluster: ClusterDescription, leaving: int) -> str:
    """Say why other nodes cannot take replicas, as the end of a refusal. Empty if all can."""
    others = [broker for broker in cluster.brokers if broker.node_id != leaving]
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
