"""The part of `Admin` for partition reassignments and preferred leader elections. Also defines `DowntimeCheck`."""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass

from penstock.client.admin.calls import AdminCaller
from penstock.client.admin.descriptions import BrokerLogs, ClusterDescription, PartitionDescription, TopicDescription
from penstock.client.admin.move_plans import MovePlan
from penstock.client.errors import error_of
from penstock.client.records import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.v1 import common_pb2, topic_service_pb2


@dataclass(frozen=True, slots=True)
class ChangedPartition:
    """A partition's result of `Admin.reassign_partitions`, `apply_plan` or `elect_preferred_leaders`."""

    topic: str
    partition: int
    error: PenstockError | None = None
    """None if the reassignment has begun or was not needed, or if the preferred leader leads."""


@dataclass(frozen=True, slots=True)
class DowntimeCheck:
    """Whether a node, or a machine, may go offline for a while."""

    node_id: int
    """0 for a machine."""
    objections: tuple[str, ...]
    """The reasons why it should not go offline. Empty if it may."""
    single_replicas: tuple[str, ...]
    """Partitions with a single replica, which are unavailable meanwhile. They are no objection."""
    machine_nodes: tuple[int, ...] = ()
    """For a machine: the ids of its nodes."""
    reserved_ms: int = 0
    """Stop the node within this time, during which no other node is allowed to go offline. 0 if nothing is reserved."""
    caveat: str = ""
    """Always empty."""
    under_min_isr: tuple[str, ...] = ()
    """Topics that need all their replicas, and so refuse writes to some partitions meanwhile."""


@dataclass(frozen=True, slots=True)
class Reassignment:
    """A reassignment in progress."""

    topic: str
    partition: int
    replicas: tuple[int, ...]
    """The nodes that have the partition now, with those in `adding`."""
    target: tuple[int, ...]
    """The nodes that will have it. The first one is the preferred leader."""
    adding: tuple[int, ...]
    """The nodes that copy it, or that have done so."""
    waiting_for: tuple[int, ...]
    """The nodes of `target` that are not in sync yet. The reassignment is complete when there are none."""
    copied_bytes: int | None
    """Bytes copied by the `waiting_for` nodes. This and `total_bytes` are None if a node does not answer."""
    total_bytes: int | None
    """What those nodes will hold in total, going by the current size of the leader's log."""


PARTITIONS_PER_CALL = 10_000
"""The most partitions that a server accepts in one call."""


async def reassign_partitions(
    caller: AdminCaller, replicas: Mapping[TopicPartition, Sequence[int] | None], *, validate_only: bool
) -> list[ChangedPartition]:
    """See `Admin.reassign_partitions`."""
    topic_ids = await caller.topic_ids(partition.topic for partition in replicas)
    messages = {
        one: topic_service_pb2.PartitionReassignment(
            topic_id=topic_ids[one.topic], partition=one.partition, replicas=target or (), cancel=target is None
        )
        for one, target in replicas.items()
    }
    return await _reassign(caller, messages, validate_only=validate_only)


async def apply_plan(caller: AdminCaller, plan: MovePlan, *, validate_only: bool) -> list[ChangedPartition]:
    """See `Admin.apply_plan`."""
    topic_ids = await caller.topic_ids(move.topic for move in plan.moves if not move.topic_id_hex)
    messages = {
        TopicPartition(move.topic, move.partition): topic_service_pb2.PartitionReassignment(
            topic_id=bytes.fromhex(move.topic_id_hex) or topic_ids[move.topic],
            partition=move.partition,
            replicas=move.replicas,
            expected_replicas=move.former,
        )
        for move in plan.moves
    }
    return await _reassign(caller, messages, validate_only=validate_only)


async def _reassign(
    caller: AdminCaller,
    messages: Mapping[TopicPartition, topic_service_pb2.PartitionReassignment],
    *,
    validate_only: bool,
) -> list[ChangedPartition]:
    results: list[ChangedPartition] = []
    for part in _parts(list(messages)):
        answer = await caller.change(
            lambda c: c.topics.ReassignPartitions,
            topic_service_pb2.ReassignPartitionsRequest(
                partitions=[messages[one] for one in part], validate_only=validate_only
            ),
            topic_service_pb2.ReassignPartitionsResponse,
            repeatable=validate_only or not any(one.cancel for one in messages.values()),
        )
        results += [_changed(one, result) for one, result in zip(part, answer.results, strict=True)]
    return results


async def elect_preferred_leaders(
    caller: AdminCaller, partitions: Iterable[TopicPartition] | None
) -> list[ChangedPartition]:
    """See `Admin.elect_preferred_leaders`."""
    if partitions is None:
        return [_changed(TopicPartition(one.topic, one.partition), one) for one in await _elect(caller, [])]
    wanted = list(dict.fromkeys(partitions))
    topic_ids = await caller.topic_ids(partition.topic for partition in wanted)
    results: list[ChangedPartition] = []
    for part in _parts(wanted):
        messages = [common_pb2.TopicPartition(topic_id=topic_ids[one.topic], partition=one.partition) for one in part]
        results += [_changed(one, result) for one, result in zip(part, await _elect(caller, messages), strict=True)]
    return results


async def _elect(
    caller: AdminCaller, partitions: Sequence[common_pb2.TopicPartition]
) -> Sequence[topic_service_pb2.PreferredLeaderResult]:
    answer = await caller.change(
        lambda c: c.topics.ElectPreferredLeaders,
        topic_service_pb2.ElectPreferredLeadersRequest(partitions=partitions),
        topic_service_pb2.ElectPreferredLeadersResponse,
        repeatable=True,
    )
    return answer.results


def _parts(partitions: Sequence[TopicPartition]) -> Iterator[Sequence[TopicPartition]]:
    for first in range(0, len(partitions), PARTITIONS_PER_CALL):
        yield partitions[first : first + PARTITIONS_PER_CALL]


def _changed(
    partition: TopicPartition,
    result: topic_service_pb2.PartitionReassignmentResult | topic_service_pb2.PreferredLeaderResult,
) -> ChangedPartition:
    error = error_of(result.error) if result.HasField("error") else None
    return ChangedPartition(partition.topic, partition.partition, error)


def reassignments_of(cluster: ClusterDescription, logs: Sequence[BrokerLogs]) -> list[Reassignment]:
    """Return the reassignments in progress, by topic and partition. `logs` are those of the nodes involved."""
    sizes = {(log.topic_id, log.partition, log.node_id): log.size_bytes for one in logs for log in one.logs}
    answering = {one.node_id for one in logs if one.error is None}
    full = {broker.node_id for broker in cluster.brokers if broker.store_state == "full" and not broker.fenced}
    return [
        _reassignment(
            topic, one, {node: sizes.get((topic.topic_id, one.partition, node), 0) for node in answering}, full
        )
        for topic in cluster.topics
        for one in topic.partitions
        if one.target
    ]


def _awaited(topic: TopicDescription, one: PartitionDescription, full: Set[int]) -> tuple[int, ...]:
    """Return the nodes that have yet to get in sync. A move need not wait for a full replica that stays (rule 122)."""
    behind = [node for node in one.target if node not in one.isr]
    spared = {node for node in behind if node in full and node not in one.adding}
    is_each_replaced = len(one.target) >= len(one.replicas) - len(one.adding)
    may_spare = is_each_replaced and len(one.target) - len(spared) >= topic.config.min_insync_replicas
    return tuple(node for node in behind if not (may_spare and node in spared))


def _reassignment(
    topic: TopicDescription, one: PartitionDescription, sizes: Mapping[int, int], full: Set[int]
) -> Reassignment:
    waiting_for = _awaited(topic, one, full)
    copied, total = None, None
    if one.leader is not None and sizes.keys() >= {one.leader, *waiting_for}:
        leader_bytes = sizes[one.leader]
        total = leader_bytes * len(waiting_for)
        copied = sum(min(leader_bytes, sizes[node]) for node in waiting_for)  # a node may still have an old, longer log
    return Reassignment(topic.name, one.partition, one.replicas, one.target, one.adding, waiting_for, copied, total)
