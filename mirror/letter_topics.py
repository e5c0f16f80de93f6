"""Finds the default dead-letter topics that a promotion must take along with their origins, or a mirror copy anew.

A queue creates such a topic with its first letter, so the mirror may not have seen it yet.
"""

from collections.abc import Collection, Mapping

from penstock.backup.plans.letter_topics import is_letters_of, new_name
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import MirrorSource, SourceCluster
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import (
    TargetTopic,
    TopicSelection,
    config_of,
    named_factor,
    replication_factor_of,
    selections_of,
    stop_of_topic,
    uncopied_topics,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.protocol.reasons import Reason
from penstock.v1.mirror_service_pb2 import MIRROR_STOP_CAUSE_RECREATED
from penstock.v1.topic_service_pb2 import CreateTopicRequest


def mirrored_letter_topics(names: Collection[str], present: Mapping[str, TargetTopic]) -> set[str]:
    """Return the default dead-letter topics of these topics that are mirrored here."""
    same = {name: name for name in names}
    return {name for name, topic in present.items() if topic.mirror and name not in same and new_name(name, same)}


def is_outdated(copy: TargetTopic, cluster: SourceCluster, present: Mapping[str, TargetTopic]) -> bool:
    """Return whether a copy is of a default dead-letter topic that the source has deleted and created again.

    The source has dropped those letters, and the jobs of its new ones may soon have no records. That holds only while
    their origin is still the one that is copied. Otherwise the letters stay with its copy.
    """
    stop = stop_of_topic(cluster, copy.setting.origin)
    if stop is None or stop.cause != MIRROR_STOP_CAUSE_RECREATED:
        return False
    origins = (one.setting.origin for one in present.values() if one.mirror)
    return any(
        one.cluster_id == cluster.cluster_id and stop_of_topic(cluster, one) is None
        for one in origins
        if is_letters_of(copy.setting.origin.topic, one.topic)
    )


async def copy_new_letter_topics(source: MirrorSource, target: MirrorTarget, topics: Collection[TargetTopic]) -> None:
    """Create the missing copies of these topics' default dead-letter topics, unless their mirror excludes them."""
    if not topics or not isinstance(source, PenstockSource):
        return
    names, selections = {one.setting.origin.topic: one.name for one in topics}, selections_of(topics)

    def is_wanted(name: str) -> bool:
        is_letters = name not in names and new_name(name, names) is not None
        return is_letters and (not selections or any(one.wants(name) for one in selections))

    cluster = await source.describe(is_wanted)
    if any(one.setting.origin.cluster_id != cluster.cluster_id for one in topics):
        return  # the promotion refuses that
    for topic in (cluster.topics[name] for name in uncopied_topics(cluster, await target.topics())):
        selection = TopicSelection([topic.name])
        factor = replication_factor_of(topic, selection, await target.machine_count())
        request = CreateTopicRequest(
            name=new_name(topic.name, names) or topic.name,
            partitions=topic.partitions,
            replication_factor=named_factor(selection, factor),
            config=config_of(topic, selection, factor),
        )
        origin = MirrorOrigin(cluster.cluster_id, topic.name, topic.topic_id)
        try:
            await target.create_copy(request, MirrorSetting(origin))
        except PenstockError as error:
            # Either the mirror was faster, or another topic has the name, and then the queues are not copied.
            if error.reason is not Reason.TOPIC_EXISTS:
                raise
