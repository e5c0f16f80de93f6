"""Builds the metadata with which one node continues when a majority of voters is lost for good (ADR 65). Pure.

Invariants: no setting changes. Each counter jumps beyond any value that the lost nodes may have handed out without this
node's knowledge. All nodes are fenced, and each partition has an eligible replica that is not lost, so the usual
elections do the rest.
"""

from collections.abc import Collection
from dataclasses import replace

from penstock.raft.metadata.apply_schemas import MAX_SCHEMA_ID
from penstock.raft.metadata.history import origins_after_recovery
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo
from penstock.v1.common_pb2 import DURABILITY_COMMIT

NARROW_GAP = 10**6
"""The gap by which counters jump that have 31 bits in Kafka's protocol. Group generations are doubled in that protocol,
which is enough for 1,000 recoveries."""
WIDE_GAP = 10**12
"""The gap for metadata versions, which are also node epochs."""
PRODUCER_GAP = 10**8
"""The gap for producer ids. A backup has an entry for each million of them."""


def eligible(info: PartitionInfo, node_id: int, lost: Collection[int], *, has_log: bool = True) -> tuple[int, ...]:
    """Return the nodes that may lead a partition: the surviving members of ISR and ELR, or else one other survivor.

    If this node is among the best candidates, or no replica survives, it is the only one.

    Without its log, as after `replace-store`, this node counts as no replica, whatever the metadata says.
    """
    survivors = [one for one in info.replicas if one not in lost and (has_log or one != node_id)]
    complete_survivors = [one for one in survivors if one in info.isr or one in info.elr]
    if node_id in (complete_survivors or survivors or [node_id]):
        return (node_id,)
    return tuple(sorted(complete_survivors or survivors[:1]))


def forced(
    image: MetadataImage,
    own: NodeInfo,
    lost: Collection[int],
    logs: Collection[tuple[bytes, int]],
    cluster_uuid: str,
    now_ms: int,
) -> MetadataImage:
    """Return the image in which `own`, with these logs, is the only voter.

    Lost nodes stay registered, so new ones inherit their ids.
    """

    def partition(topic_id: bytes, info: PartitionInfo) -> PartitionInfo:
        has_log = (topic_id, info.partition) in logs
        return _partition(info, own.node_id, eligible(info, own.node_id, lost, has_log=has_log))

    nodes = {
        # Below durability `commit`, an unclean stop removes a node from the ELR (rule 9 of replication-rules.md).
        # A survivor must stay eligible, since no better replica is left.
        node_id: replace(node, fenced=True, voter=node is own, may_vote=node is own, durability=DURABILITY_COMMIT)
        for node_id, node in {**image.nodes, own.node_id: own}.items()
    }
    topics = {
        topic_id: replace(topic, partitions=tuple(partition(topic_id, info) for info in topic.partitions))
        for topic_id, topic in image.topics.items()
    }
    groups = {
        name: replace(group, generation=group.generation + NARROW_GAP, members={}, emptied_ms=now_ms)
        for name, group in image.groups.items()
    }
    gap = 0 if image.schemas.locked else NARROW_GAP  # if locked, the source assigns ids; unlocking skips some
    return replace(
        image,
        version=image.version + WIDE_GAP,
        cluster_uuid=cluster_uuid,
        origins=origins_after_recovery(image, cluster_uuid),
        nodes=nodes,
        topics=topics,
        groups=groups,
        next_producer_id=image.next_producer_id + 2 * PRODUCER_GAP,  # the second half is for the transactional ids
        schemas=replace(image.schemas, last_schema_id=min(image.schemas.last_schema_id + gap, MAX_SCHEMA_ID)),
        voter_change=None,
    )


def _partition(info: PartitionInfo, node_id: int, elr: tuple[int, ...]) -> PartitionInfo:
    if elr[0] not in info.replicas:
        info = replace(info, replicas=(node_id, *info.settled[1:]), adding=(), target=(), colocated=())
    leader_epoch, partition_epoch = info.leader_epoch + NARROW_GAP, info.partition_epoch + NARROW_GAP
    info = replace(info, leader_epoch=leader_epoch, partition_epoch=partition_epoch)
    return replace(info, isr=(), elr=elr, leader=NO_LEADER, leader_node_epoch=0)
