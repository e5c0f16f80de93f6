"""Computes a partition's ISR and ELR (eligible leader replicas) after a change, as pure functions (rule 9, KIP-966).

the change leaves the ISR  removed members           lost members (wiped)    former members of the ELR
below min_insync_replicas  enter the ELR             do not enter the ELR    stay, unless lost or in the new ISR
at or above it             do not enter the ELR      do not enter the ELR    leave it: the ELR is emptied

The size of an ISR is `PartitionInfo.copies`.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.v1 import common_pb2 as common


def with_isr(
    info: PartitionInfo, isr: Collection[int], min_insync_replicas: int, lost: Collection[int] = ()
) -> PartitionInfo:
    """Return the partition with this ISR, the resulting ELR, and a higher partition_epoch.

    If the leader is not in the new ISR, the partition has no leader and a higher leader_epoch.
    """
    changed = replace(
        info,
        isr=tuple(sorted(isr)),
        elr=_elr_after(info, isr, min_insync_replicas, lost),
        partition_epoch=info.partition_epoch + 1,
    )
    if info.leader == NO_LEADER or info.leader in changed.isr:
        return changed
    return replace(changed, leader=NO_LEADER, leader_epoch=info.leader_epoch + 1, leader_node_epoch=0)


def _elr_after(
    info: PartitionInfo, isr: Collection[int], min_insync_replicas: int, lost: Collection[int]
) -> tuple[int, ...]:
    if info.copies(isr) >= min_insync_replicas:
        return ()
    candidates = set(info.elr) | set(info.isr)
    return tuple(sorted(candidates.difference(isr, lost)))


def led_by(info: PartitionInfo, leader: NodeInfo) -> PartitionInfo:
    """Return the partition in a new leader epoch granted to this node's registration (rule 26)."""
    return replace(
        info,
        leader=leader.node_id,
        leader_epoch=info.leader_epoch + 1,
        partition_epoch=info.partition_epoch + 1,
        leader_node_epoch=leader.node_epoch,
    )


def is_live(nodes: Mapping[int, NodeInfo], node_id: int) -> bool:
    """Whether the node is registered and not fenced."""
    node = nodes.get(node_id)
    return node is not None and not node.fenced


def is_full(nodes: Mapping[int, NodeInfo], node_id: int) -> bool:
    """Whether the node's store is full and refuses appends, according to the metadata."""
    node = nodes.get(node_id)
    return node is not None and node.store_state == common.STORE_STATE_FULL


def takes_writes(image: MetadataImage, topic: TopicInfo, info: PartitionInfo) -> bool:
    """Whether a partition has a leader and enough in-sync replicas, all with room, according to the metadata."""
    has_replicas = info.copies(info.isr) >= topic.config.min_insync_replicas
    return info.leader != NO_LEADER and has_replicas and not any(is_full(image.nodes, one) for one in info.isr)


def writable_from(image: MetadataImage, topic: TopicInfo, start: int) -> int:
    """Return the first partition that takes writes, counting round from `start`, or that one if none does."""
    count = len(topic.partitions)
    indexes = (index % count for index in range(start, start + count))
    return next((index for index in indexes if takes_writes(image, topic, topic.partitions[index])), start % count)


def is_exhausted(nodes: Mapping[int, NodeInfo], node_id: int) -> bool:
    """Whether the node's store is full and has no reserve, so that it takes no append at all."""
    return is_full(nodes, node_id) and not nodes[node_id].has_reserve


def must_leave(info: PartitionInfo, min_insync_replicas: int, nodes: Mapping[int, NodeInfo], node_id: int) -> bool:
    """Whether a full member must leave the ISR, because the partition can do more without it (rule 124).

    With a reserve it leaves if enough members have room. Without one it leaves if another member takes any append.
    """
    if nodes[node_id].has_reserve:
        return _other_copies_with_room(info, nodes, node_id) >= min_insync_replicas
    return not all(is_exhausted(nodes, member) for member in info.isr if member != node_id)


def _other_copies_with_room(info: PartitionInfo, nodes: Mapping[int, NodeInfo], node_id: int) -> int:
    return info.copies([member for member in info.isr if member != node_id and not is_full(nodes, member)])


def is_needed(image: MetadataImage, node_id: int) -> bool:
    """Whether a partition with a replica on the node has too few in-sync replicas with room elsewhere."""
    return any(
        _other_copies_with_room(info, image.nodes, node_id) < topic.config.min_insync_replicas
        for topic in image.topics.values()
        for info in topic.partitions
        if node_id in info.replicas
    )
