"""Converts the metadata image to messages of the public API."""

from collections.abc import Callable, Iterable

from penstock.protocol.versions import NodeVersion
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, NodeInfo, PartitionInfo, TopicInfo
from penstock.v1 import cluster_service_pb2 as cluster
from penstock.v1 import topic_service_pb2 as topics

CACHED_PARTITIONS = 10_000
"""The maximum number of partitions in all cached topic messages together."""


def partition_message(info: PartitionInfo) -> topics.Partition:
    """Return one partition; `leader` is absent if there is none."""
    return topics.Partition(
        partition=info.partition,
        replicas=info.replicas,
        isr=info.isr,
        elr=info.elr,
        leader=None if info.leader == NO_LEADER else info.leader,
        leader_epoch=info.leader_epoch,
        partition_epoch=info.partition_epoch,
        target=info.target,
        adding=info.adding,
    )


def topic_message(topic: TopicInfo) -> topics.Topic:
    """Return a topic with all its settings and partitions."""
    return topics.Topic(
        topic_id=topic.topic_id,
        name=topic.name,
        replication_factor=len(topic.partitions[0].settled),
        config=topic.config.to_proto(),
        partitions=[partition_message(info) for info in topic.partitions],
        lineage=topic.config.whole_lineage,
    )


class TopicMessageCache:
    """A cache of the messages of topics: after a change, many clients get the same ones. It is cleared when full."""

    def __init__(self) -> None:
        self._found: dict[bytes, tuple[TopicInfo, topics.Topic]] = {}
        self._partitions = 0

    def message(self, topic: TopicInfo) -> topics.Topic:
        """Return `topic_message(topic)`. The caller must not change it."""
        cached = self._found.get(topic.topic_id)
        if cached is None or cached[0] is not topic:
            self._partitions += len(topic.partitions)
            if self._partitions > CACHED_PARTITIONS:
                self._found, self._partitions = {}, len(topic.partitions)
            cached = self._found[topic.topic_id] = (topic, topic_message(topic))
        return cached[1]


def broker_message(node: NodeInfo) -> cluster.Broker:
    """Return a node as clients see it."""
    version, commit = NodeVersion.of(node.version)
    return cluster.Broker(
        node_id=node.node_id,
        host=node.client_address.host,
        port=node.client_address.port,
        rack=node.rack,
        machine=node.machine,
        node_epoch=node.node_epoch,
        fenced=node.fenced,
        durability=node.durability,  # type: ignore[arg-type]  # a plain int of the enum
        voter=node.voter and node.may_vote,
        version=version,
        commit=commit,
        store_state=node.store_state,  # type: ignore[arg-type]
        draining=node.draining,
        kafka_address="" if node.kafka_address is None else str(node.kafka_address),
        listeners=[
            cluster.BrokerListener(name=name, address=str(client or ""), kafka_address=str(kafka or ""))
            for name, client, kafka in node.listeners
        ],
    )


def metadata_message(
    image: MetadataImage,
    controller: int | None,
    selected: Iterable[TopicInfo],
    convert: Callable[[TopicInfo], topics.Topic] = topic_message,
) -> cluster.ClusterMetadata:
    """Return the cluster with the selected topics, sorted by name."""
    return cluster.ClusterMetadata(
        cluster_id=image.cluster_id,
        cluster_uuid=image.cluster_uuid,
        metadata_version=image.version,
        controller=controller,
        feature_level=image.feature_level,
        copy_bytes_per_second=image.copy_bytes_per_second,
        brokers=[broker_message(image.nodes[node_id]) for node_id in sorted(image.nodes)],
        topics=[convert(topic) for topic in sorted(selected, key=lambda topic: topic.name)],
        voter_change=None if image.voter_change is None else cluster.VoterChange(**image.voter_change._asdict()),
    )
