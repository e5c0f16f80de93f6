"""Finds the records that retention deletes once a mirrored topic is promoted, and the groups that have not read them.

Kafka deletes whole segments, and so keeps records for longer than its settings say. Penstock deletes them batch by
batch. So a copy may hold records that are past their retention, and that go soon after the topic is promoted. A group
that has not read them by then never will. This module only reads: it tells the operator, and changes nothing.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.client.admin.descriptions import TopicConfig
from penstock.client.admin.topic_config import config_of
from penstock.client.records import TopicPartition
from penstock.mirror.ends import source_logs
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.source import MirrorSource, SourceCluster, SourceGroup
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import TargetTopic

HEAD_START_MS = 600_000
"""Programs need time to start, so records that expire within this time (at most a tenth of retention) count too."""
NAMED_GROUPS = 3
"""A sentence names at most this many groups: those that would miss the most."""
KEEP_UNREAD = "To keep them, raise the retention at the source, or with --config of `run`; else use --exclude-group"


class RetentionFindings(NamedTuple):
    """Sentences for the operator."""

    deleted: list[str]
    """A sentence for each topic that would lose records, but none that a group has yet to read."""
    unread: list[str]
    """A sentence for each topic of which a group would miss records."""


@dataclass(slots=True)
class _PartitionLog:
    """A partition's log, and how much of it retention would delete."""

    offsets: range
    config: TopicConfig
    expiring: int = 0
    """The number of offsets at its start that would go. Of the limits by age and by size, the stricter decides."""


@dataclass(slots=True)
class _TopicLoss:
    """What retention would delete of a topic. Offsets are counted, so a log with gaps loses fewer records."""

    deleted: int = 0
    unread: Counter[str] = field(default_factory=Counter)
    """How many of those each group has not read, by the group's id."""


async def expiring_offsets(
    source: MirrorSource, cluster: SourceCluster, configs: Mapping[str, TopicConfig], now_ms: int
) -> dict[TopicPartition, range]:
    """Return the offsets that retention would delete under `configs`. For `retention_bytes`, that is an estimate.

    Partitions that would lose nothing are left out, and so are those whose leader does not answer.
    """
    limited = {name: config for name, config in configs.items() if _has_retention(config)}
    logs = {
        partition: _PartitionLog(offsets, limited[partition.topic])
        for partition, offsets in (await source_logs(source, cluster, limited)).items()
        if offsets
    }
    await _expire_by_age(source, logs, now_ms)
    await _expire_by_size(source, logs)
    return {partition: log.offsets[: log.expiring] for partition, log in logs.items() if log.expiring}


def _has_retention(config: TopicConfig) -> bool:
    return "delete" in config.cleanup_policy and bool(config.retention_ms or config.retention_bytes)


async def _expire_by_age(source: MirrorSource, logs: Mapping[TopicPartition, _PartitionLog], now_ms: int) -> None:
    """Raise each log's `expiring` to the number of its offsets that are too old, or soon will be."""
    # One lookup takes a single time, so the partitions with the same retention share one.
    for retention_ms in sorted({log.config.retention_ms for log in logs.values() if log.config.retention_ms}):
        partitions = [partition for partition, log in logs.items() if log.config.retention_ms == retention_ms]
        head_start_ms = min(HEAD_START_MS, retention_ms // 10)
        first_kept = await source.offsets_at(partitions, max(0, now_ms - retention_ms + head_start_ms))
        for partition in partitions:
            log = logs[partition]
            kept_from = first_kept.get(partition, log.offsets.stop)  # without an answer, no record is new enough
            log.expiring = max(log.expiring, kept_from - log.offsets.start)


async def _expire_by_size(source: MirrorSource, logs: Mapping[TopicPartition, _PartitionLog]) -> None:
    """Raise each log's `expiring` to the number of its offsets that exceed its size limit."""
    partitions = [partition for partition, log in logs.items() if log.config.retention_bytes]
    if not partitions:
        return
    for partition, size in (await source.sizes(partitions)).items():
        log = logs[partition]
        excess_bytes = size - (log.config.retention_bytes or 0)
        # Only the size of the whole log is known, so assume that its records are equally large.
        log.expiring = max(log.expiring, len(log.offsets) * excess_bytes // max(1, size))


async def expiring_here(target: MirrorTarget, topics: Collection[TargetTopic]) -> dict[TopicPartition, range]:
    """Like `expiring_offsets`, for the target's topics. A record without a timestamp ages from when it was copied."""
    copies = PenstockSource(target)  # the target is a Penstock cluster, so it can be asked as a source is
    try:
        names = {topic.name for topic in topics}
        cluster = await copies.describe(lambda name: name in names)
        configs = {topic.name: config_of(topic.config) for topic in topics if topic.name in cluster.topics}
        return await expiring_offsets(copies, cluster, configs, target.clock.wall_ms())
    finally:
        await copies.close()


def still_reading(
    groups: Iterable[SourceGroup], expiring: Mapping[TopicPartition, range]
) -> dict[str, dict[TopicPartition, int]]:
    """Return for each of the source's groups those of its committed offsets that lie within the expiring ranges."""
    return {
        group.group_id: {
            partition: committed.offset
            for partition, committed in group.offsets.items()
            if committed.offset in expiring.get(partition, ())
        }
        for group in groups
    }


def retention_findings(
    expiring: Mapping[TopicPartition, range],
    readers: Mapping[str, Mapping[TopicPartition, int]],
    names: Mapping[str, str],
) -> RetentionFindings:
    """Describe the deletions. `readers` has the groups' offsets here, and `names` the names of renamed topics."""
    findings = RetentionFindings(deleted=[], unread=[])
    for name, loss in sorted(_losses(expiring, readers, names).items()):
        text = f"once topic {name} is promoted, retention will delete about {loss.deleted:,} of its records"
        if loss.unread:
            findings.unread.append(f"{text}, and these groups have not read them: {_group_list(loss.unread)}")
        else:
            findings.deleted.append(text)
    return findings


def _losses(
    expiring: Mapping[TopicPartition, range],
    readers: Mapping[str, Mapping[TopicPartition, int]],
    names: Mapping[str, str],
) -> dict[str, _TopicLoss]:
    """Sum up the partitions' expiring offsets for each topic, under the name that `names` gives it."""
    losses = defaultdict[str, _TopicLoss](_TopicLoss)

    def loss_of(partition: TopicPartition) -> _TopicLoss:
        return losses[names.get(partition.topic, partition.topic)]

    for partition, offsets in expiring.items():
        loss_of(partition).deleted += len(offsets)
    for group_id, positions in readers.items():
        for partition, position in positions.items():
            lost = expiring.get(partition)
            if lost is not None and 0 <= position < lost.stop:  # a negative offset means that the group has none
                loss_of(partition).unread[group_id] += lost.stop - max(position, lost.start)
    return losses


def _group_list(unread: Counter[str]) -> str:
    """Name the groups that would miss the most, each with its count, and say how many others there are."""
    named = ", ".join(f"{group!r} ({missed:,})" for group, missed in unread.most_common(NAMED_GROUPS))
    more = f" and {len(unread) - NAMED_GROUPS:,} more" if len(unread) > NAMED_GROUPS else ""
    return named + more
