"""Pairs each partition of a mirror's source with its copy in the target cluster, for `penstock mirror check`."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from penstock.client.records import TopicPartition
from penstock.mirror.errors import MirrorError
from penstock.mirror.source import MirrorSource, SourceCluster
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TargetTopic, tombstone_retention_ms


class PartitionPair(NamedTuple):
    """A partition of the source, and its copy."""

    source: TopicPartition
    copy: TopicPartition
    is_compacted: bool = False
    """The topic is compacted on at least one side."""
    is_promoted: bool = False
    """The copy was promoted to an ordinary, writable topic. It may have records and retention of its own."""
    source_topic_id: bytes = b""
    """The id of the topic that was copied. If it is empty, any topic with the name is accepted."""


async def pairs_of(
    source: MirrorSource, target: MirrorTarget, names: Sequence[str] = (), origins: Mapping[str, str] | None = None
) -> list[PartitionPair]:
    """Return the pairs of these topics of the target, or by default of all that are mirrored from this source.

    A named topic that is not mirrored counts as promoted. The target no longer stores its name at the source, so
    `origins` must give that name if it differs. Raises MirrorError and PenstockError.
    """
    target_topics = await target.topics()
    if unknown := [name for name in names if name not in target_topics]:
        raise MirrorError(f"this cluster has no topic {unknown[0]!r}")
    topics = [
        target_topics[name] for name in sorted(set(names) or target_topics) if names or target_topics[name].mirror
    ]
    source_names = {
        topic.name: topic.setting.origin.topic if topic.mirror else (origins or {}).get(topic.name, topic.name)
        for topic in topics
    }
    cluster = await source.describe(set(source_names.values()).__contains__)
    foreign = [topic for topic in topics if topic.mirror and topic.setting.origin.cluster_id != cluster.cluster_id]
    if foreign and (names or len(foreign) == len(topics)):
        origin = foreign[0].setting.origin
        raise MirrorError(
            f"topic {foreign[0].name} is copied from cluster {origin.cluster_id}, not {cluster.cluster_id}"
        )
    left_out = {topic.name for topic in foreign}
    compacted = {topic.name for topic in await target.list_topics() if "compact" in topic.config.cleanup_policy}
    return [
        pair
        for topic in topics
        if topic.name not in left_out
        for pair in _pairs(topic, source_names[topic.name], cluster, compacts_here=topic.name in compacted)
    ]


def _pairs(topic: TargetTopic, name: str, cluster: SourceCluster, *, compacts_here: bool) -> list[PartitionPair]:
    """Pair each of the source's partitions. The copy may lack the newest ones, and a promoted copy may have more."""
    origin = cluster.topics.get(name)
    if origin is None and not topic.mirror:
        raise MirrorError(
            f"topic {topic.name} is not mirrored, and the source has no topic {name!r} to compare it with"
        )
    is_compacted = compacts_here or (origin is not None and tombstone_retention_ms(origin) is not None)
    topic_id = topic.setting.origin.topic_id if topic.mirror else b""
    return [
        PartitionPair(
            TopicPartition(name, index), TopicPartition(topic.name, index), is_compacted, not topic.mirror, topic_id
        )
        for index in range((origin or topic).partitions)
    ]
