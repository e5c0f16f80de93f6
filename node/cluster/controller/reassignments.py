"""Creates the controller's commands for partition reassignments, and finds those that can be completed (KIP-455).

A reassignment is in the metadata, so it continues under the next controller. It is completed when all replicas of its
target are in sync, so the number of copies never drops. It does not wait for a replica that stays on a full node, if
each one that leaves is replaced (rule 122). A cancelled one is completed when enough replicas are in sync. Only topics
that changed are checked again, unless other nodes are full; they are compared by identity.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.election import choose_leader
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_full, is_live

COMPLETIONS_PER_COMMAND = 5_000
"""This keeps a command well below the size limit of a Raft entry."""

type Key = tuple[bytes, int]


def reassignment(image: MetadataImage, asked: controller.PartitionTarget) -> pb.Reassignment:
    """Return the request as part of a command, valid for the current partition_epoch.

    An unknown partition is refused later, when the command is applied.
    """
    info = image.partition(asked.topic_id, asked.partition)
    return pb.Reassignment(
        topic_id=asked.topic_id,
        partition=asked.partition,
        partition_epoch=0 if info is None else info.partition_epoch,
        target=asked.replicas,
    )


class ReassignmentTracker:
    """The reassignments that can be completed, based on the image last given to `update`."""

    def __init__(self) -> None:
        self._image = MetadataImage()
        self._full: set[int] = set()
        """The live nodes whose store is full."""
        self._ready: dict[bytes, list[int]] = {}
        """For each topic id, the partitions whose reassignment can be completed."""

    def update(self, image: MetadataImage) -> None:
        """Use a newer image."""
        old, self._image = self._image, image
        were_full, nodes = self._full, image.nodes
        if nodes is not old.nodes:
            self._full = {node_id for node_id in nodes if is_full(nodes, node_id) and is_live(nodes, node_id)}
        are_same_full = self._full == were_full
        if image.topics is old.topics and are_same_full:
            return
        for topic_id in old.topics.keys() - image.topics.keys():
            self._ready.pop(topic_id, None)
        for topic_id, topic in image.topics.items():
            if old.topics.get(topic_id) is topic and are_same_full:
                continue
            ready = [info.partition for info in topic.partitions if is_complete(topic, info, self._full)]
            if ready:
                self._ready[topic_id] = ready
            else:
                self._ready.pop(topic_id, None)

    def ready(self) -> set[Key]:
        """Return the partitions whose reassignment can be completed."""
        return {(topic_id, index) for topic_id, indexes in self._ready.items() for index in indexes}

    def due(self, busy: Collection[Key]) -> list[pb.ReassignmentCompletion]:
        """Return the completions to propose now, without those of `busy` partitions."""
        topics, nodes = self._image.topics, self._image.nodes
        return [
            completion(topic_id, topics[topic_id].partitions[index], nodes)
            for topic_id in sorted(self._ready)
            for index in self._ready[topic_id]
            if (topic_id, index) not in busy
        ]


def is_complete(topic: TopicInfo, info: PartitionInfo, full: Collection[int] = ()) -> bool:
    """Return whether the reassignment can be completed. A partition without a leader gets one first.

    `full` has the live nodes whose store is full.
    """
    if not info.target or info.leader == NO_LEADER:
        return False
    in_sync = set(info.isr).intersection(info.target)
    is_cancelled = info.target == info.original
    is_ready = is_cancelled or in_sync.issuperset(_awaited(info, full))
    return is_ready and len(in_sync) >= topic.config.min_insync_replicas


def _awaited(info: PartitionInfo, full: Collection[int]) -> list[int]:
    """Return the replicas that must be in sync, so that no record has fewer copies afterwards (rule 122)."""
    is_each_replaced = len(info.target) >= len(info.original)
    return [node for node in info.target if not (is_each_replaced and node in full and node not in info.adding)]


def completion(topic_id: bytes, info: PartitionInfo, nodes: Mapping[int, NodeInfo]) -> pb.ReassignmentCompletion:
    """Return the completion. If the leader leaves, the first suitable member of the target leads next."""
    result = pb.ReassignmentCompletion(
        topic_id=topic_id, partition=info.partition, partition_epoch=info.partition_epoch
    )
    if info.leader not in info.target:
        isr = tuple(member for member in info.isr if member in info.target)
        choice = choose_leader(replace(info, replicas=info.target, adding=(), target=(), isr=isr, elr=()), nodes)
        if choice is not None:
            result.leader = choice.leader
            result.leader_node_epoch = nodes[choice.leader].node_epoch
    return result
