"""Tells whether a cluster has had a backup's metadata before, so that it may lack some of it on purpose. Pure."""

from collections.abc import Collection
from enum import Enum, auto

from penstock.client.admin.descriptions import TopicDescription
from penstock.client.backup.backup_format import TopicBackup
from penstock.client.backup.metadata_plan import MetadataEntries
from penstock.client.backup.restore_plan import lineage_config
from penstock.client.backup.state_kinds import USERS
from penstock.protocol.lineage import NO_LINEAGE
from penstock.v1.backup_service_pb2 import ReadMetadataResponse


class ClusterHistory(Enum):
    """What a cluster has had of a backup's metadata."""

    NEW = auto()
    """It has not had the metadata, though it may have topics."""
    SHARED = auto()
    """It has had the metadata, and may have given out other schema ids than the backup's cluster since."""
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
    if {one.hex() for one in own} & {topic.topic_id for topic in saved_topics}:
        return ClusterHistory.SOURCE
    ancestors, names = _ancestors(saved_topics), {topic.name for topic in saved_topics}
    copies = {topic.topic_id for topic in topics for one in topic.lineage.ancestors if one.topic_id in ancestors}
    # Versions up to 0.18 gave their copies no lineage.
    namesakes = {topic.topic_id for topic in topics if topic.name in names and not topic.lineage.ancestors}
    if not (copies | namesakes).isdisjoint(answer.mirrored_topic_ids):  # it is the second site
        return ClusterHistory.SHARED
    # An interrupted restore has not reached the count, because it raises the count after it has added the users.
    has_count = present.producer_ids >= saved.producer_ids
    if not (answer.HasField("is_restored") and saved_topics):
        is_shared = has_count and bool(own or saved.producer_ids)
    elif own and has_count and (namesakes or _credentials(saved) & _credentials(present)):
        is_shared = True  # a restore into nodes up to version 0.18 has left no other trace
    else:
        is_shared = answer.is_restored and bool(copies or answer.deleted_topic_ids)
    return ClusterHistory.SHARED if is_shared or own & ancestors else ClusterHistory.NEW


def has_foreign_topics(saved_topics: Collection[TopicBackup], topics: Collection[TopicDescription]) -> bool:
    """Return whether a topic was copied from one that the backup does not know. It may have other schema ids."""
    known = _ancestors(saved_topics) | {topic.topic_id for topic in topics}
    return any(
        topic.lineage.ancestors and known.isdisjoint(one.topic_id for one in topic.lineage.ancestors)
        for topic in topics
    )


def _ancestors(saved_topics: Collection[TopicBackup]) -> set[bytes]:
    """Return the ids of the saved topics, and of those that they continue."""
    lineages = (lineage_config(topic).get("lineage", NO_LINEAGE) for topic in saved_topics)
    return {one.topic_id for lineage in lineages for one in lineage.ancestors}


def _credentials(entries: MetadataEntries) -> set[bytes]:
    """Salts and tokens are random, so two clusters have the same only after a restore."""
    users = [user for command in entries.commands[USERS] for user in command.alter_users.changes]
    passwords = {one.SerializeToString() for user in users for one in user.put_scram}
    return passwords | {one.SerializeToString() for user in users for one in user.put_tokens}
