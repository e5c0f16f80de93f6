"""Applies changes of partitions: ISR (rules 5, 7), leaders (rule 26), replicas, reassignments. Pure.

This is a part of the metadata state machine. The ELR are a partition's eligible leader replicas (KIP-966). Each change
in a command is compared with the current partition_epoch, and applied or refused separately. `draft` is the next
metadata image. A node_epoch is Kafka's broker epoch. A machine is a host, which may run several nodes.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.apply_topics import check_replicas, put_config
from penstock.raft.metadata.command import CommandRefused, stale
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import NO_LEADER, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_exhausted, is_live, led_by, with_isr
from penstock.raft.metadata.topic_rules import RULES_LEVEL, fewest_replicas, replication_factor, with_replication_factor


def each[Change: (pb.IsrChange, pb.Election, pb.ReplicasChange, pb.Reassignment, pb.ReassignmentCompletion)](
    draft: MetadataImageBuilder,
    changes: Iterable[Change],
    alter: Callable[[MetadataImageBuilder, Change], PartitionInfo],
) -> pb.MetadataResult:
    """Apply each change that is not refused. The result has one entry for each."""
    result = pb.MetadataResult()
    for change in changes:
        try:
            draft.put_partition(change.topic_id, alter(draft, change))
            result.changes.add()
        except CommandRefused as refused:
            result.changes.add(refusal=refused.refusal, detail=refused.detail)
    return result


def known_partition(draft: MetadataImageBuilder, topic_id: bytes, index: int) -> tuple[TopicInfo, PartitionInfo]:
    """Return the partition to which a change applies."""
    topic = draft.topics.get(topic_id)
    if topic is None:
        raise CommandRefused(pb.REFUSAL_UNKNOWN_TOPIC, f"no topic has the id {topic_id.hex()}")
    info = draft.partition(topic_id, index)
    if info is None:
        raise CommandRefused(pb.REFUSAL_UNKNOWN_PARTITION, f"topic {topic.name!r} has no partition {index}")
    return topic, info


def compare_epoch(info: PartitionInfo, partition_epoch: int) -> None:
    """Refuse a change that was decided on another partition_epoch (rule 5)."""
    if info.partition_epoch != partition_epoch:
        raise stale(f"the partition_epoch is {info.partition_epoch}, not {partition_epoch}")


def alter_isr(draft: MetadataImageBuilder, command: pb.AlterIsr, index: int) -> pb.MetadataResult:
    """Change ISRs as their leaders request."""
    del index
    return each(draft, command.changes, _alter_isr)


def _alter_isr(draft: MetadataImageBuilder, change: pb.IsrChange) -> PartitionInfo:
    topic, info = known_partition(draft, change.topic_id, change.partition)
    if info.leader != change.leader or info.leader_epoch != change.leader_epoch:
        text = f"the leader is node {info.leader} in leader_epoch {info.leader_epoch}"
        raise CommandRefused(pb.REFUSAL_NOT_LEADER, text)
    compare_epoch(info, change.partition_epoch)
    isr = set(change.isr)
    if len(isr) != len(change.isr) or not isr <= set(info.replicas) or info.leader not in isr:
        text = f"{sorted(isr)} cannot be the ISR of replicas {info.replicas} with leader {info.leader}"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
    # `lost` has the removed members that have lost records. They must not enter the ELR.
    if not set(change.lost) <= set(info.isr) - isr:
        raise CommandRefused(pb.REFUSAL_INVALID, f"lost members {list(change.lost)} are not among the removed ones")
    node_epochs = {member.node_id: member.node_epoch for member in change.node_epochs}
    for node_id in sorted(isr.difference(info.isr)):
        _check_member(draft, node_id, node_epochs.get(node_id, 0))
    return with_isr(info, isr, topic.config.min_insync_replicas, change.lost)


def _check_member(draft: MetadataImageBuilder, node_id: int, node_epoch: int) -> None:
    """Check a new ISR member: it must be the registration whose fetch was counted, live, and able to write (rule 7).

    Each of these refusals is final for this partition_epoch (rule 5). See ADR 6, and ADR 18 for a full store.
    """
    node = draft.nodes.get(node_id)
    if node is None or node.node_epoch != node_epoch or node.fenced:
        what_happened = "has left" if node is None else "was fenced" if node.fenced else "has registered again"
        text = f"node {node_id} had caught up, but {what_happened} meanwhile"
        raise CommandRefused(pb.REFUSAL_INELIGIBLE_MEMBER, text)
    if is_exhausted(draft.nodes, node_id):
        raise CommandRefused(pb.REFUSAL_INELIGIBLE_MEMBER, f"the store of node {node_id} is full")


def live_in(draft: MetadataImageBuilder, node_id: int, node_epoch: int) -> NodeInfo:
    """Return the node if it is live in this node_epoch (rule 26). Refuse the change otherwise."""
    node = draft.nodes.get(node_id)
    if node is None or node.node_epoch != node_epoch or not is_live(draft.nodes, node_id):
        raise stale(f"node {node_id} is fenced or has registered again since")
    return node


def elect_leaders(draft: MetadataImageBuilder, command: pb.ElectLeaders, index: int) -> pb.MetadataResult:
    """Change leaders as the controller has decided."""
    del index
    return each(draft, command.elections, _elect)


def _elect(draft: MetadataImageBuilder, election: pb.Election) -> PartitionInfo:
    topic, info = known_partition(draft, election.topic_id, election.partition)
    compare_epoch(info, election.partition_epoch)
    isr = set(election.isr)
    min_insync = topic.config.min_insync_replicas
    new_leader_ids = {election.leader} if election.HasField("leader") else set()
    if len(isr) != len(election.isr) or not isr <= new_leader_ids.union(info.isr):
        text = f"ISR {sorted(isr)} contains nodes other than the leader and the members of {info.isr}"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
    if not new_leader_ids:  # the partition is left without a leader
        resigned = with_isr(info, isr, min_insync)
        if resigned.leader == NO_LEADER:
            return resigned
        return replace(resigned, leader=NO_LEADER, leader_epoch=info.leader_epoch + 1, leader_node_epoch=0)
    leader = _candidate(draft, topic, info, election)
    elected = with_isr(replace(info, leader=NO_LEADER), isr, min_insync)
    if leader.node_id not in {*info.isr, *info.elr}:
        elected = replace(elected, elr=())  # an unclean election: the ELR's logs may differ from the new leader's
    return replace(led_by(elected, leader), partition_epoch=info.partition_epoch + 1)


def _candidate(draft: MetadataImageBuilder, topic: TopicInfo, info: PartitionInfo, election: pb.Election) -> NodeInfo:
    node = live_in(draft, election.leader, election.leader_node_epoch)
    if node.node_id not in election.isr:
        raise CommandRefused(pb.REFUSAL_INVALID, f"leader {node.node_id} is not in the ISR {list(election.isr)}")
    if node.node_id in info.isr or node.node_id in info.elr:
        return node
    allowed = election.unclean and topic.config.unclean_leader_election
    if not allowed or node.node_id not in info.replicas or len(election.isr) != 1:
        text = f"node {node.node_id} is in neither ISR {info.isr} nor ELR {info.elr}; it cannot lead"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
    return node


def alter_replicas(draft: MetadataImageBuilder, command: pb.AlterReplicas, index: int) -> pb.MetadataResult:
    """Change replica lists at once. Controllers no longer send this command; see `reassign_partitions`."""
    del index
    return each(draft, command.changes, _alter_replicas)


def _alter_replicas(draft: MetadataImageBuilder, change: pb.ReplicasChange) -> PartitionInfo:
    """Change a replica list if leader and guarantees stay as they are.

    The controller must move leader and ISR before.
    """
    topic, info = known_partition(draft, change.topic_id, change.partition)
    compare_epoch(info, change.partition_epoch)
    if info.target:
        raise CommandRefused(pb.REFUSAL_INVALID, f"a reassignment to {info.target} is in progress")
    replicas = tuple(change.replicas)
    check_replicas(draft, replicas)
    _check_machines(draft, info, replicas)
    isr = [member for member in info.isr if member in replicas]
    minimum = topic.config.min_insync_replicas
    if info.leader not in isr:
        raise CommandRefused(pb.REFUSAL_INVALID, f"leader {info.leader} is not among the replicas {replicas}")
    if len(replicas) < minimum or (len(isr) < len(info.isr) and len(isr) < minimum):
        text = f"only {len(isr)} of the replicas {replicas} are in sync, but {minimum} are needed"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
    changed = with_isr(info, isr, minimum, lost=set(info.replicas).difference(replicas))
    return replace(changed, replicas=replicas)


# ---- Applies reassignments: they replace a partition's replicas while it remains available (KIP-455).
#
#     command                 replicas                        ISR, ELR, leader
#     begin, or change        the current ones and the        unchanged
#     the target              target; members of ISR and
#                             ELR are never removed
#     cancel                  like a change: the target is    unchanged
#                             the original replicas
#     complete                the target                      the ISR's members that are in the target, at least
#                                                             min_insync_replicas, so the ELR is empty; if the leader is
#                                                             not in the target, a new one in a new leader epoch
#
# So all replicas that leave do so in one command, and the remaining ISR is large enough. Everything else (catching
# up, joining the ISR) is ordinary replication. docs/internals/adr/0011-reassignment.md explains why this is safe.


def reassign_partitions(draft: MetadataImageBuilder, command: pb.ReassignPartitions, index: int) -> pb.MetadataResult:
    """Begin reassignments, change their targets, or cancel them."""
    result = each(draft, command.reassignments, _reassign)
    _derive_minimums(draft, (change.topic_id for change in command.reassignments), index)
    return result


def _derive_minimums(draft: MetadataImageBuilder, topic_ids: Iterable[bytes], index: int) -> None:
    """Let the default min_insync_replicas of these topics follow the replication factor that the command has left."""
    if draft.feature_level < RULES_LEVEL:
        return
    for topic_id in sorted(draft.topics.keys() & set(topic_ids)):
        topic = draft.topics[topic_id]
        moved = tuple(draft.partition(topic_id, info.partition) or info for info in topic.partitions)
        config = with_replication_factor(topic.config, replication_factor(topic.partitions), replication_factor(moved))
        if config != topic.config:
            put_config(draft, topic, config, index)


def _reassign(draft: MetadataImageBuilder, change: pb.Reassignment) -> PartitionInfo:
    topic, info = known_partition(draft, change.topic_id, change.partition)
    compare_epoch(info, change.partition_epoch)
    target = tuple(change.target)
    if not target:  # an empty target cancels the reassignment
        target = _original(info)
    else:
        _check_target(draft, topic, target)
        _check_machines(draft, info, target)
    if target == info.settled:  # the partition has these replicas, or is moving to them already
        return info
    must_stay = {*info.isr, *info.elr, *target}
    joining = tuple(node_id for node_id in target if node_id not in info.replicas)
    adding = tuple(node_id for node_id in info.adding + joining if node_id in must_stay)
    changed = replace(
        info,
        replicas=info.original + adding,
        adding=adding,
        target=target,
        colocated=_colocated(draft, info, adding),
        partition_epoch=info.partition_epoch + 1,
    )
    if not adding and set(target) == set(info.original):
        return replace(changed, replicas=target, target=())  # only the order changes
    return changed


def _colocated(
    draft: MetadataImageBuilder, info: PartitionInfo, adding: tuple[int, ...]
) -> tuple[tuple[int, int], ...]:
    """Pair each added replica with one on the same machine, if any: both count as one copy. Existing pairs stay."""
    counts_as = {node_id: other for node_id, other in info.colocated if node_id in adding}
    staying = [node_id for node_id in info.original + adding if node_id in info.replicas]
    by_machine = {draft.nodes[node_id].machine: counts_as.get(node_id, node_id) for node_id in staying}
    for node_id in adding:
        machine = draft.nodes[node_id].machine
        if node_id not in staying and machine and machine in by_machine:
            counts_as[node_id] = by_machine[machine]
    return tuple(sorted(counts_as.items()))


def _check_machines(draft: MetadataImageBuilder, info: PartitionInfo, target: tuple[int, ...]) -> None:
    """Refuse replicas that share a machine, unless they do so already and the partition loses no machine."""
    topology = ClusterTopology.of([draft.nodes[node_id] for node_id in target + info.original])
    shared = topology.shared_machines_text(target)
    if not shared:
        return
    kept = [node_id for node_id in target if node_id in info.original]
    # Each new replica must bring a machine of its own, and the number of machines must not fall.
    needed = max(topology.machine_count(kept) + len(target) - len(kept), topology.machine_count(info.original))
    if topology.machine_count(target) < needed:
        text = f"{shared}: name one node of each machine at most; `penstock broker list` shows the machines"
        raise CommandRefused(pb.REFUSAL_INVALID, text)


def _original(info: PartitionInfo) -> tuple[int, ...]:
    if not info.target:
        raise CommandRefused(pb.REFUSAL_INVALID, f"partition {info.partition} is not being reassigned")
    return info.original


def _check_target(draft: MetadataImageBuilder, topic: TopicInfo, target: tuple[int, ...]) -> None:
    check_replicas(draft, target)
    minimum = fewest_replicas(topic.config)
    if len(target) < minimum:
        text = f"{len(target)} replicas {target} are fewer than min_insync_replicas {minimum}"
        raise CommandRefused(pb.REFUSAL_INVALID, text)


def complete_reassignments(
    draft: MetadataImageBuilder, command: pb.CompleteReassignments, index: int
) -> pb.MetadataResult:
    """Complete reassignments, as the controller has decided."""
    result = each(draft, command.completions, _complete)
    _derive_minimums(draft, (change.topic_id for change in command.completions), index)
    return result


def _complete(draft: MetadataImageBuilder, change: pb.ReassignmentCompletion) -> PartitionInfo:
    topic, info = known_partition(draft, change.topic_id, change.partition)
    compare_epoch(info, change.partition_epoch)
    if not info.target:
        raise CommandRefused(pb.REFUSAL_INVALID, f"partition {info.partition} is not being reassigned")
    isr = [member for member in info.isr if member in info.target]
    minimum = topic.config.min_insync_replicas
    if len(isr) < minimum:
        text = f"only {len(isr)} of the replicas {info.target} are in sync, but {minimum} are needed"
        raise CommandRefused(pb.REFUSAL_INVALID, text)
    leader = _leader(draft, info, change, isr)
    settled = replace(info, replicas=info.target, adding=(), target=(), colocated=())
    if leader is None:
        return with_isr(settled, isr, minimum)
    changed = with_isr(replace(settled, leader=NO_LEADER), isr, minimum)
    return replace(led_by(changed, leader), partition_epoch=info.partition_epoch + 1)


def _leader(
    draft: MetadataImageBuilder, info: PartitionInfo, change: pb.ReassignmentCompletion, isr: list[int]
) -> NodeInfo | None:
    """Return the next leader, or None if the current one stays."""
    if not change.HasField("leader"):
        if info.leader not in isr:
            raise CommandRefused(pb.REFUSAL_INVALID, f"leader {info.leader} is not in the remaining ISR {isr}")
        return None
    node = live_in(draft, change.leader, change.leader_node_epoch)
    if node.node_id not in isr:
        raise CommandRefused(pb.REFUSAL_INVALID, f"leader {node.node_id} is not in the remaining ISR {isr}")
    return node
