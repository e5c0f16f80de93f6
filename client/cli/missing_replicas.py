"""Says which nodes lack replicas of a topic, and why: for `topic create`, `add-partitions` and `describe`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from penstock.client import Admin, BrokerDescription, PartitionDescription, PenstockError, TopicDescription

Cause = Literal["down", "full", "no-leader", "catching-up"]


@dataclass(frozen=True, slots=True)
class MissingReplicas:
    """The replicas of a topic that are not in sync on one node."""

    node_id: int
    partitions: tuple[int, ...]
    down: bool
    cause: Cause | None = "catching-up"
    """None: the state of the node is not known."""
    without_leader: int = 0
    """So many of the partitions have nobody to copy from."""

    def document(self) -> dict[str, Any]:
        """Return it as a JSON object."""
        return {"node_id": self.node_id, "partitions": list(self.partitions), "down": self.down, "cause": self.cause}

    def line(self) -> str:
        """Return it for people."""
        node, count = f"node {self.node_id}", _count(len(self.partitions))
        if self.down:
            return f"{node} is down: {count} will have a replica there as soon as it is back"
        if self.cause == "full":
            return f"{node} is full: {count} will have a replica there as soon as it has space"
        if self.cause == "no-leader":
            return f"{node} cannot catch up with {count} without a leader"
        if self.cause is None:
            return f"{node} is not in sync with {count}; `penstock cluster health` says why"
        waiting = self.without_leader
        more = f", and {waiting} more {'has' if waiting == 1 else 'have'} no leader" if waiting else ""
        return f"{node} is catching up with {_count(len(self.partitions) - waiting)}{more}"


async def missing_replicas(admin: Admin, topics: Sequence[TopicDescription]) -> dict[bytes, list[MissingReplicas]]:
    """Return what is missing, by topic id and in the order of the nodes. Nothing is asked if nothing is missing."""
    found = {topic.topic_id: _behind(topic) for topic in topics}
    if not any(found.values()):
        return {topic_id: [] for topic_id in found}
    brokers = await _brokers(admin)
    return {
        topic_id: [_missing(node, brokers.get(node), behind[node]) for node in sorted(behind)]
        for topic_id, behind in found.items()
    }


def _missing(node_id: int, broker: BrokerDescription | None, behind: Sequence[PartitionDescription]) -> MissingReplicas:
    without_leader = sum(one.leader is None for one in behind)
    cause = None if broker is None else _cause(broker, has_leader=without_leader < len(behind))
    return MissingReplicas(node_id, tuple(one.partition for one in behind), cause == "down", cause, without_leader)


def _cause(broker: BrokerDescription, *, has_leader: bool) -> Cause:
    if broker.fenced:
        return "down"
    if broker.store_state == "full":
        return "full"
    return "catching-up" if has_leader else "no-leader"


def _count(partitions: int) -> str:
    return f"{partitions} partition{'s' * (partitions != 1)}"


def _behind(topic: TopicDescription) -> dict[int, list[PartitionDescription]]:
    behind: dict[int, list[PartitionDescription]] = {}
    for one in topic.partitions:
        for node in set(one.replicas).difference(one.isr):
            behind.setdefault(node, []).append(one)
    return behind


async def _brokers(admin: Admin) -> Mapping[int, BrokerDescription]:
    try:
        return {broker.node_id: broker for broker in await admin.list_brokers()}
    except PenstockError:  # the topic itself is known: show it without the state of its nodes
        return {}
