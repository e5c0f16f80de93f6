"""Tells whether a cluster may lack some of a backup's metadata on purpose, from what it has recorded. Pure.

`raft.metadata.history` records the facts.
"""

from collections.abc import Collection
from enum import Enum, auto

from penstock.backup.formats.backup_format import TopicBackup
from penstock.backup.plans.metadata_plan import MetadataEntries
from penstock.backup.plans.restore_plan import lineage_config
from penstock.client.admin.descriptions import TopicDescription
from penstock.protocol.lineage import NO_LINEAGE, UNKNOWN_ORIGIN, TopicLineage
from penstock.v1.backup_service_pb2 import ReadMetadataResponse


class ClusterHistory(Enum):
    """What a cluster has had of a backup's metadata."""

    NEW = auto()
    """It lacks nothing on purpose, though it may have topics."""
    SHARED = auto()
    """It may lack some of it on purpose, and may have given out other schema ids than the backup's cluster."""
    SOURCE = auto()
    """The backup was made of it."""


def history_of(
    saved: MetadataEntries,
    saved_topics: Collection[TopicBackup],
    present: MetadataEntries,
    topics: Collection[TopicDescription],
    answer: ReadMetadataResponse,
) -> ClusterHistory:
    """Compare a backup with a cluster. `topics` lacks those that this restore is writing."""
    own = {*answer.deleted_topic_ids, *(topic.topic_id for topic in topics)}
    if own & _ids(saved_topics) or set(present.clusters[:1]) & set(saved.clusters[:1]):
        return ClusterHistory.SOURCE
    if not answer.HasField("has_removed_rights"):  # its past is unknown, so only an unused one is new
        return ClusterHistory.SHARED if own or present.producer_ids else ClusterHistory.NEW
    theirs, origins = set(saved.clusters or [UNKNOWN_ORIGIN]), set(present.clusters[1:])
    is_related = theirs.intersection(present.clusters) or own & _ancestors(saved_topics)
    may_be_related = origins and UNKNOWN_ORIGIN in origins | theirs
    return ClusterHistory.SHARED if answer.has_removed_rights or is_related or may_be_related else ClusterHistory.NEW


def has_foreign_topics(saved_topics: Collection[TopicBackup], topics: Collection[TopicDescription]) -> bool:
    """Return whether a topic may have come from another cluster since the backup, with other schema ids.

    Only its latest ancestor tells: the earlier ones may be of this cluster although it has been elsewhere.
    """
    saved = _ids(saved_topics)
    known = saved | {topic.topic_id for topic in topics}
    copies = (topic for topic in topics if topic.lineage.ancestors and topic.topic_id not in saved)
    return any(topic.lineage.ancestors[-1].topic_id not in known for topic in copies)


def _ids(saved_topics: Collection[TopicBackup]) -> set[bytes]:
    return {one.topic_id for lineage in _lineages(saved_topics) for one in lineage.ancestors[-1:]}


def _ancestors(saved_topics: Collection[TopicBackup]) -> set[bytes]:
    return {one.topic_id for lineage in _lineages(saved_topics) for one in lineage.ancestors}


def _lineages(saved_topics: Collection[TopicBackup]) -> list[TopicLineage]:
    """Return the lineages that copies of the topics get. Each ends with the saved topic itself."""
    return [lineage_config(topic).get("lineage", NO_LINEAGE) for topic in saved_topics]
