"""Finds the records that retention deletes once a mirrored topic is promoted, and the groups that have not read them.

Kafka deletes whole segments, and so keeps records for longer than its settings say. Penstock deletes them batch by
batch.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from penstock.client.admin.descriptions import TopicConfig
from penstock.client.admin.topic_config import config_of
from penstock.client.mirror.ends import source_logs
from penstock.client.mirror.penstock_source import PenstockSource
from penstock.client.mirror.source import MirrorSource, SourceCluster, SourceGroup
from penstock.client.mirror.target import MirrorTarget
from penstock.client.mirror.topics import TargetTopic
from penstock.client.records import TopicPartition

HEAD_START_MS = 600_000
"""Programs need time to start, so records that expire within this time (at most a tenth of retention) count too."""
NAMED_GROUPS = 3
KEEP_UNREAD = "To keep them, raise the retention at the source, or with --config of `run`; else use --exclude-group"


class RetentionFindings(NamedTuple):
    """Sentences for the operator."""

    deleted: list[str]
    """A sentence for each topic that would lose records."""
    unread: list[str]
    """A sentence for each topic of which a group would miss records."""


async def expiring_offsets(
    source: MirrorSource, cluster: SourceCluster, configs: Mapping[str, TopicConfig], now_ms: int
) -> dict[TopicPartition, range]:
    """Return the offsets that retention would delete under `configs`. For `retention_bytes`, that is an estimate."""
    limited = {
        name: config
        for name, config in configs.items()
        if "delete" in config.cleanup_policy and (config.retention_ms or config.retention_bytes)
    }
    logs = {at: log for at, log in (await source_logs(source, cluster, limited)).items() if log}
    counts = dict.fromkeys(logs, 0)
    for limit_ms in sorted({config.retention_ms for config in limited.values() if config.retention_ms}):
        partitions = [at for at in logs if limited[at.topic].retention_ms == limit_ms]
        time_ms = max(0, now_ms - limit_ms + min(HEAD_START_MS, limit_ms // 10))
        first_kept = await source.offsets_at(partitions, time_ms) if partitions else {}
        counts |= {at: max(0, first_kept.get(at, logs[at].stop) - logs[at].start) for at in partitions}
    sized = [at for at in logs if limited[at.topic].retention_bytes]
    for at, size in (await source.sizes(sized) if sized else {}).items():
        counts[at] = max(counts[at], len(logs[at]) * (size - (limited[at.topic].retention_bytes or 0)) // max(1, size))
    return {at: logs[at][:count] for at, count in counts.items() if count}


async def expiring_here(target: MirrorTarget, topics: Collection[TargetTopic]) -> dict[TopicPartition, range]:
    """Like `expiring_offsets`, for the target's topics. A record without a timestamp ages from when it was copied."""
    copies = PenstockSource(target)
    try:
        cluster = await copies.describe({one.name for one in topics}.__contains__)
        configs = {one.name: config_of(one.config) for one in topics if one.name in cluster.topics}
        return await expiring_offsets(copies, cluster, configs, target.clock.wall_ms())
    finally:
        await copies.close()


def still_reading(
    groups: Iterable[SourceGroup], expiring: Mapping[TopicPartition, range]
) -> dict[str, dict[TopicPartition, int]]:
    """Return those offsets of the source's groups that lie within the expiring ranges."""
    return {
        group.group_id: {
            at: one.offset for at, one in group.offsets.items() if at in expiring and one.offset in expiring[at]
        }
        for group in groups
    }


def retention_findings(
    expiring: Mapping[TopicPartition, range],
    readers: Mapping[str, Mapping[TopicPartition, int]],
    names: Mapping[str, str],
) -> RetentionFindings:
    """Describe the deletions. `readers` has the groups' offsets here, and `names` the names of renamed topics."""
    deleted, unread = Counter[str](), dict[str, Counter[str]]()
    for at, offsets in expiring.items():
        deleted[names.get(at.topic, at.topic)] += len(offsets)
    for group_id, positions in readers.items():
        for at, offset in positions.items():
            if at in expiring and 0 <= offset < expiring[at].stop:
                missed = expiring[at].stop - max(offset, expiring[at].start)
                unread.setdefault(names.get(at.topic, at.topic), Counter())[group_id] += missed
    findings = RetentionFindings([], [])
    for name, count in sorted(deleted.items()):
        text = f"once topic {name} is promoted, retention will delete about {count:,} of its records"
        if groups := unread.get(name):
            named = ", ".join(f"{group!r} ({missed:,})" for group, missed in groups.most_common(NAMED_GROUPS))
            more = f" and {len(groups) - NAMED_GROUPS:,} more" if len(groups) > NAMED_GROUPS else ""
            findings.unread.append(f"{text}, and these groups have not read them: {named}{more}")
        else:
            findings.deleted.append(text)
    return findings
