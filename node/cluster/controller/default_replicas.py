"""Decides how topics that were created on fewer than three machines get the default number of replicas. Pure.

Such a topic has a mark in its settings, unless its request named a replication factor. Once the cluster has three
machines, the controller adds the missing replicas. The mark goes when they are in sync, or when somebody chooses
another number. A default min_insync_replicas rises with the last move: see `topic_rules.with_replication_factor`.
"""

from collections.abc import Iterable, Mapping

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.internal_replicas import growth
from penstock.node.cluster.controller.placement import candidates
from penstock.protocol.topic_settings import DEFAULT_REPLICATION_FACTOR
from penstock.protocol.topology import ClusterTopology
from penstock.raft.metadata.image import MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.raft.metadata.isr import is_full
from penstock.raft.metadata.records import config_record
from penstock.raft.metadata.topic_rules import awaits_replicas, replication_factor, with_settled_factor


def lacks_replicas(topic: TopicInfo, info: PartitionInfo, nodes: Mapping[int, NodeInfo]) -> bool:
    """Return whether a partition has fewer replicas than the default, which nobody chose and the cluster could have."""
    return (
        awaits_replicas(topic.config)
        and len(info.original) < DEFAULT_REPLICATION_FACTOR
        and ClusterTopology.of(nodes.values()).machine_count(nodes) >= DEFAULT_REPLICATION_FACTOR
    )


def next_command(image: MetadataImage) -> pb.MetadataCommand | None:
    """Return the next change of a marked topic, or None. Nodes that are down, draining or full get no replica."""
    usable = [node_id for node_id in candidates(image) if not is_full(image.nodes, node_id)]
    may_grow = ClusterTopology.of(image.nodes.values()).machine_count(usable) >= DEFAULT_REPLICATION_FACTOR
    for topic in (topic for topic in image.topics.values() if awaits_replicas(topic.config)):
        if replication_factor(topic.partitions) >= DEFAULT_REPLICATION_FACTOR:
            return _unmark(topic)
        if may_grow and (command := growth(image, topic, usable, DEFAULT_REPLICATION_FACTOR)):
            return command
    return None


def before_moves(image: MetadataImage, targets: Iterable[controller.PartitionTarget]) -> list[pb.MetadataCommand]:
    """Return the commands that take the mark from topics for which an operator chooses fewer replicas."""
    chosen = {one.topic_id for one in targets if _chooses_fewer(image.partition(one.topic_id, one.partition), one)}
    topics = (image.topics[topic_id] for topic_id in sorted(chosen))
    return [_unmark(topic) for topic in topics if awaits_replicas(topic.config)]


def _chooses_fewer(info: PartitionInfo | None, asked: controller.PartitionTarget) -> bool:
    """A move that keeps the number chooses none, unless it was planned to leave the replicas as they are.

    One without replicas cancels the move in progress.
    """
    if info is None:
        return False
    count = len(asked.replicas or info.original)
    confirms = bool(asked.replicas) and asked.replicas == asked.expected_replicas
    return count < DEFAULT_REPLICATION_FACTOR and (confirms or count != len(info.settled))


def _unmark(topic: TopicInfo) -> pb.MetadataCommand:
    config = config_record(with_settled_factor(topic.config, replication_factor(topic.partitions)))
    change = pb.AlterTopicConfig(topic_id=topic.topic_id, config=config, config_epoch=topic.config_epoch)
    return pb.MetadataCommand(alter_topic_config=change)
