"""Plans a restore: which topics, under which names, and in which steps each log is written. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from penstock.backup.copies.replicas import min_insync_of_copy
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import (
    BackupManifest,
    BackupSegment,
    GroupOffsetBackup,
    LostOffsets,
    PartitionBackup,
    TopicBackup,
)
from penstock.backup.plans import letter_topics
from penstock.backup.plans.backup_plan import absent, chosen
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.admin.topic_config import reset_names
from penstock.internal.v1 import data_pb2
from penstock.protocol.copied_batch import strip_producer
from penstock.protocol.dead_letter_rules import origin_topic
from penstock.protocol.default_retention import DefaultRetention
from penstock.protocol.health_advice import ATTACHING, SKIPPING
from penstock.protocol.lineage import LineageGap, TopicLineage
from penstock.protocol.payload import check_payload

MAX_REQUEST_BYTES = 4 * 1024 * 1024
"""The maximum size of the batches in one request. A single batch may exceed it."""
_LIMITS = ("retention_ms", "retention_bytes", "finished_retention_ms")


class TopicToRestore(NamedTuple):
    """A topic that is restored, and the name that it gets."""

    topic: TopicBackup
    name: str

    @property
    def lifted_limits(self) -> dict[str, Any]:
        """The retention that the topic does not get. One with another name is there to keep what the backup has."""
        is_copy = self.name != self.topic.name and not origin_topic(self.name)  # a queue keeps the letters it needs
        limits = {name: self.topic.config.get(name) for name in _LIMITS if is_copy}
        limits["retention_bytes"] = limits.get("retention_bytes") or None  # 0 is no limit
        return {name: value for name, value in limits.items() if value is not None}


class PartitionToRestore(NamedTuple):
    """A partition that is restored. `topic` is the topic's new name."""

    topic: str
    partition: int
    saved: PartitionBackup
    topic_id: str = ""
    """The topic's id in the backup."""


def logs_of(found: Iterable[TopicToRestore]) -> list[PartitionToRestore]:
    """Return all partitions of the topics."""
    return [
        PartitionToRestore(name, index, one, topic.topic_id)
        for topic, name in found
        for index, one in enumerate(topic.partitions)
    ]


def has_tier(topic: TopicBackup) -> bool:
    """Return whether a topic is saved as a tier, which a restore can attach."""
    return topic.is_tier or any(partition.index for partition in topic.partitions)


def mark_of(backup: str, *, skips_damaged: bool, attaches: bool = False) -> str:
    """Return the value of the topic setting `restoring`, which marks a topic until its restore is complete.

    The value records the options with which the restore began. A restore that was resumed with other options would not
    report what was skipped earlier.
    """
    return backup + ATTACHING * attaches + SKIPPING * skips_damaged


def backup_in_mark(topic: TopicDescription) -> str:
    """Return the name of the backup from which a topic is being restored, or ""."""
    return topic.config.restoring.partition(" ")[0]


def is_restored_from(present: TopicDescription | None, saved: TopicBackup) -> bool:
    """Return whether a topic is open, and its lineage says that it got all that a backup has of a topic."""
    if present is None or present.config.restoring or not present.lineage.ancestors:
        return False
    last = present.lineage.ancestors[-1]
    return last.topic_id.hex() == saved.topic_id and last.ends == tuple(one.end for one in saved.partitions)


def is_interrupted(
    backup: str, selected: Sequence[TopicToRestore], present: Mapping[str, TopicDescription], *, is_held: bool
) -> bool:
    """Return whether a restore of these topics has begun and not ended.

    Its last steps remove the topics' marks, and then the hold that it has on the backup.
    """
    if any(name in present and backup_in_mark(present[name]) == backup for _, name in selected):
        return True
    return is_held and bool(selected) and all(is_restored_from(present.get(name), topic) for topic, name in selected)


def damage_in(restored: TopicDescription) -> list[LostOffsets]:
    """Return the offsets that the restore of a topic may have left out for damage."""
    last = restored.lineage.ancestors[-1]
    gaps = ((at, gap) for at in range(len(restored.partitions)) for gap in last.gaps_in(at) if gap.is_damage)
    return [LostOffsets(restored.name, at, gap.start, gap.end - 1) for at, gap in gaps]


def targets(manifest: BackupManifest, patterns: Sequence[str], renames: Mapping[str, str]) -> list[TopicToRestore]:
    """Return the topics to be restored: those that match a pattern or are renamed, or all. Raises BackupError."""
    names = [topic.name for topic in manifest.topics]
    unknown = [*(name for name in renames if name not in names), *absent(names, patterns)]
    if unknown:
        raise BackupError(f"backup {manifest.name} has no topic {unknown[0]!r}")
    selected = {*chosen(names, [*patterns, *renames])}
    if patterns and not chosen(names, patterns):
        raise BackupError(f"no topic of backup {manifest.name} matches {' or '.join(patterns)}")
    result = [
        TopicToRestore(topic, letter_topics.new_name(topic.name, renames) or topic.name)
        for topic in manifest.topics
        if topic.name in selected
    ]
    new_names = [target.name for target in result]
    if len(set(new_names)) < len(new_names):
        raise BackupError(
            f"two topics would be named {next(name for name in new_names if new_names.count(name) > 1)!r}"
        )
    return result


def config_of(target: TopicToRestore, replication_factor: int, changes: Mapping[str, str], mark: str) -> dict[str, Any]:
    """Return the settings of a new topic that is restored with this replication factor. For `mark`, see `mark_of`."""
    topic, lifted = target.topic, target.lifted_limits
    minimum = min_insync_of_copy(topic.config["min_insync_replicas"], topic.replication_factor, replication_factor)
    saved = {**topic.config, "min_insync_replicas": minimum}
    config = {name: value for name, value in saved.items() if value is not None and name not in lifted}
    changes = letter_topics.changes_for(topic.name, changes)
    if defaults := DefaultRetention(topic.default_retention).without(reset_names(changes)):
        config["defaults"] = defaults
    return config | lineage_config(topic) | dict(changes) | {"restoring": mark}


def lineage_config(topic: TopicBackup) -> dict[str, Any]:
    """Return the lineage of a restored topic, for the requests that create it and open it. Raises BackupError."""
    try:
        saved, topic_id = TopicLineage.parse(topic.lineage), bytes.fromhex(topic.topic_id)
    except ValueError as error:
        raise BackupError(f"the backup of topic {topic.name} has an invalid id or lineage: {error}") from None
    logs = topic.partitions
    undecided = {at: [LineageGap(one.stable_end, one.end)] for at, one in enumerate(logs) if one.stable_end is not None}
    lineage = saved.continued(topic_id, [one.end for one in logs]).lacking(undecided)
    return {"lineage": lineage} if lineage.ancestors else {}


def with_damage(config: Mapping[str, Any], lost: Iterable[LostOffsets]) -> dict[str, Any]:
    """Return a topic's settings with a lineage that has gaps for these offsets of the topic."""
    gaps: dict[int, list[LineageGap]] = {}
    for one in lost:
        gaps.setdefault(one.partition, []).append(LineageGap(one.first_offset, one.last_offset + 1, is_damage=True))
    return {**config, "lineage": config["lineage"].lacking(gaps)} if "lineage" in config else dict(config)


def at_risk(target: TopicToRestore, *, skips_damaged: bool) -> list[LostOffsets]:
    """Return the offsets that an unfinished restore may leave out. Readers may pass them before it knows which."""
    logs = logs_of([target]) if skips_damaged else ()
    return [LostOffsets(log.topic, log.partition, log.saved.log_start, log.saved.end - 1) for log in logs]


def offsets_for(
    offsets: Sequence[GroupOffsetBackup], found: Sequence[TopicToRestore]
) -> dict[str, list[GroupOffsetBackup]]:
    """Return the committed offsets for restored topics by group, with the new names of the topics."""
    names = {target.topic.name: target.name for target in found}
    groups: dict[str, list[GroupOffsetBackup]] = {}
    for one in offsets:
        if one.topic in names:
            renamed = replace(one, topic=names[one.topic])
            groups.setdefault(one.group, []).append(renamed)
    return groups


def missing(partition: PartitionBackup, log_end: int) -> list[BackupSegment]:
    """Return the segments that a log with this end does not have completely."""
    return [segment for segment in partition.segments if segment.end > log_end]


def requests(batches: Sequence[data_pb2.StoredBatch], log_end: int) -> Iterator[list[data_pb2.StoredBatch]]:
    """Yield the batches from `log_end` on, without producer ids, in lists that each fit into one request."""
    portion: list[data_pb2.StoredBatch] = []
    size = 0
    for stored in batches:
        if stored.last_offset < log_end:
            continue
        strip_producer(stored, check_payload(stored.kafka_batch or stored.batch))
        batch_size = len(stored.kafka_batch or stored.batch)
        if portion and size + batch_size > MAX_REQUEST_BYTES:
            yield portion
            portion, size = [], 0
        portion.append(stored)
        size += batch_size
    if portion:
        yield portion
