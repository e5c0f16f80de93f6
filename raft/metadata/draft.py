"""The draft of the next metadata image (an immutable copy of all metadata), which a command changes as it is applied.

Only what the command changes is copied. Invariant: the original image never changes. A draft that is not built has no
effect.
"""

from collections.abc import Iterator
from dataclasses import replace

from penstock.raft.metadata.image import (
    CompletedTopicCreation,
    ConsumerGroupMetadata,
    MetadataImage,
    NodeInfo,
    PartitionInfo,
    TopicInfo,
)

REMEMBERED_REQUESTS = 4096
"""The number of topic creations whose request_id is remembered. The oldest is forgotten first."""


class MetadataImageBuilder:
    """The draft of the next image, which `build` returns. Reads see earlier changes, except `each_partition`."""

    def __init__(self, image: MetadataImage) -> None:
        self._image = image
        self.cluster_id = image.cluster_id
        self.cluster_uuid = image.cluster_uuid
        self.feature_level = image.feature_level
        self.next_producer_id = image.next_producer_id
        self.has_removed_rights = image.has_removed_rights
        self.origins = image.origins
        self.nodes = image.nodes
        self.topics = image.topics
        self.topic_ids = image.topic_ids
        self.requests = image.requests
        self.groups = image.groups
        self.schemas = image.schemas
        self.access = image.access
        self.quotas = image.quotas
        self.queues = image.queues
        self.voter_change = image.voter_change
        self.restart = image.restart
        self.copy_bytes_per_second = image.copy_bytes_per_second
        self.tiers = image.tiers
        self.tier_location = image.tier_location
        self.backup_reports = image.backup_reports
        self.prefix_quotas = image.prefix_quotas
        self._partitions: dict[bytes, dict[int, PartitionInfo]] = {}
        self._groups: dict[str, ConsumerGroupMetadata] | None = None

    def partition(self, topic_id: bytes, index: int) -> PartitionInfo | None:
        """Return the partition with the changes of this draft."""
        changed = self._partitions.get(topic_id, {}).get(index)
        return changed or self._image.partition(topic_id, index)

    def each_partition(self) -> Iterator[tuple[TopicInfo, PartitionInfo]]:
        """Yield all partitions without the changes of this draft."""
        for topic in self._image.topics.values():
            for info in topic.partitions:
                yield topic, info

    def put_partition(self, topic_id: bytes, info: PartitionInfo) -> None:
        """Replace a partition of an existing topic."""
        self._partitions.setdefault(topic_id, {})[info.partition] = info

    def put_node(self, node: NodeInfo) -> None:
        """Add or replace a node."""
        self.nodes = {**self.nodes, node.node_id: node}

    def drop_node(self, node_id: int) -> None:
        """Remove a node. No partition may have it."""
        self.nodes = {other: node for other, node in self.nodes.items() if other != node_id}

    def put_topic(self, topic: TopicInfo) -> None:
        """Add or replace a topic. Its name must not change."""
        self.topics = {**self.topics, topic.topic_id: topic}
        if topic.name not in self.topic_ids:
            self.topic_ids = {**self.topic_ids, topic.name: topic.topic_id}

    def drop_topic(self, topic: TopicInfo) -> None:
        """Remove a topic."""
        self.topics = {topic_id: other for topic_id, other in self.topics.items() if topic_id != topic.topic_id}
        self.topic_ids = {name: topic_id for name, topic_id in self.topic_ids.items() if name != topic.name}
        self.drop_tiers(topic.topic_id)

    def drop_tiers(self, topic_id: bytes) -> None:
        """Remove a topic's pointers to tiered storage, if it has any."""
        if topic_id in self.tiers:
            self.tiers = {other: tiers for other, tiers in self.tiers.items() if other != topic_id}

    def remember(self, request_id: str, request: CompletedTopicCreation) -> None:
        """Remember what a request has created. Above the limit, forget the oldest request."""
        requests = {**self.requests, request_id: request}
        while len(requests) > REMEMBERED_REQUESTS:
            del requests[next(iter(requests))]
        self.requests = requests

    def put_group(self, group: ConsumerGroupMetadata) -> None:
        """Add or replace a group."""
        self._own_groups()[group.group_id] = group

    def drop_group(self, group_id: str) -> None:
        """Remove a group."""
        del self._own_groups()[group_id]

    def _own_groups(self) -> dict[str, ConsumerGroupMetadata]:
        """Return a copy of the groups that may be changed.

        It is made once for each command, because there may be many.
        """
        if self._groups is None:
            self.groups = self._groups = dict(self._image.groups)
        return self._groups

    def build(self, version: int) -> MetadataImage:
        """Return the image with all changes."""
        topics = self.topics
        if self._partitions:
            topics = dict(topics)
            for topic_id, changed in self._partitions.items():
                topic = topics[topic_id]
                partitions = tuple(changed.get(info.partition, info) for info in topic.partitions)
                topics[topic_id] = replace(topic, partitions=partitions)
        return MetadataImage(
            version=version,
            cluster_id=self.cluster_id,
            cluster_uuid=self.cluster_uuid,
            feature_level=self.feature_level,
            nodes=self.nodes,
            topics=topics,
            topic_ids=self.topic_ids,
            next_producer_id=self.next_producer_id,
            has_removed_rights=self.has_removed_rights,
            origins=self.origins,
            requests=self.requests,
            groups=self.groups,
            schemas=self.schemas,
            access=self.access,
            quotas=self.quotas,
            queues=self.queues,
            voter_change=self.voter_change,
            restart=self.restart,
            copy_bytes_per_second=self.copy_bytes_per_second,
            tiers=self.tiers,
            tier_location=self.tier_location,
            backup_reports=self.backup_reports,
            prefix_quotas=self.prefix_quotas,
        )
