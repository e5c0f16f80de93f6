"""Notices that moves of partitions make no progress, and finds the causes in the metadata and in health. Pure."""

from collections.abc import Iterator, Sequence
from math import inf

from penstock.client import ClusterDescription, HealthProblem, PartitionDescription, Reassignment, TopicPartition

STALL_S = 10.0
"""After this time without progress, a wait looks for the cause, and again each time it has passed."""
NAMED = 5
"""The most causes that are shown at once."""

_DAMAGE = frozenset({"REPLICA_DAMAGED", "RECORDS_LOST"})
_OF_NODES = frozenset(
    {
        "BROKER_CUT_OFF",
        "BROKER_NOT_SERVING",
        "BROKER_OVERLOADED",
        "BROKER_RESTARTS",
        "BROKER_SILENT",
        "BROKER_UNFIT",
        "DISK_SLOW",
        "LINK_BROKEN",
        "PARTITION_FLAPPING",
        "PARTITION_STALLED",
    }
)
"""The problems of a node that hold up the moves in which it takes part."""


class MoveProgress:
    """When moves last got closer to their end. One that copies no faster than its partition is written does not."""

    def __init__(self, now_s: float) -> None:
        self._since_s = now_s
        self._least_left: dict[tuple[str, int], float] = {}
        """For each move, the fewest bytes that it has had left to copy."""

    def is_stalled(self, moving: Sequence[Reassignment], now_s: float) -> bool:
        """Note how far the moves are. Return True once for each STALL_S without progress."""
        former = self._least_left
        self._least_left = {
            (one.topic, one.partition): min(_left(one), former.get((one.topic, one.partition), inf)) for one in moving
        }
        has_progress = self._least_left != former
        is_due = now_s - self._since_s >= STALL_S
        if has_progress or is_due:
            self._since_s = now_s
        return is_due and not has_progress


def _left(move: Reassignment) -> float:
    return inf if move.total_bytes is None else move.total_bytes - (move.copied_bytes or 0)


def causes(moving: Sequence[Reassignment], cluster: ClusterDescription, problems: Sequence[HealthProblem]) -> list[str]:
    """Return a line for each fault of the moving partitions and of their nodes. `problems` are those of health."""
    names = {TopicPartition(one.topic, one.partition) for one in moving}
    lines = [] if cluster.controller is not None else ["there is no controller"]
    for topic in cluster.topics:
        for one in topic.partitions:
            if (name := TopicPartition(topic.name, one.partition)) in names:
                lines += _of_partition(name, one, cluster, problems)
    node_ids = {str(node) for one in moving for node in one.replicas}
    for problem in problems:
        if problem.reason in _OF_NODES and node_ids & {problem.metadata.get(key) for key in ("node_id", "peer_id")}:
            lines.append(f"{problem.reason}: {problem.message}")
    return lines if len(lines) <= NAMED else [*lines[:NAMED], f"and {len(lines) - NAMED} more"]


def _of_partition(
    name: TopicPartition, info: PartitionDescription, cluster: ClusterDescription, problems: Sequence[HealthProblem]
) -> Iterator[str]:
    subject = f"partition {name.partition} of {name.topic!r}"
    if info.leader is None:
        eligible = sorted({*info.isr, *info.elr})
        yield f"{subject} has no leader to copy from" + f": only nodes {eligible} have all its records" * bool(eligible)
    about = {("topic", name.topic), ("partition", str(name.partition))}
    damage = [one for one in problems if one.reason in _DAMAGE and about <= one.metadata.items()]
    damaged = {one.metadata.get("node_id") for one in damage}
    for node in (broker.node_id for broker in cluster.brokers if broker.draining and damage):
        if node in info.isr and node != info.leader and str(node) not in damaged:  # a limit of rule 76
            yield (
                f"node {node} may have the only intact replica of {subject}, and does not lead while it drains: "
                f"`penstock broker undrain {node}` lets it, and the moves go on"
            )
    yield from (f"{one.reason}: {one.message}" for one in damage)
