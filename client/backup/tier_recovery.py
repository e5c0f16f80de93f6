"""Rescues the records that a lost cluster wrote to tiered storage (its "tiers") after its last complete backup.

They may have been deleted from its disks, so the object store (the "location") has their only copy. No backup's
manifest names them, and the next cluster's pruning would delete them (rule 105 in docs/replication-rules/tiers.md).
"""

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from penstock.client.backup.backup_format import (
    METADATA,
    TIER,
    BackupManifest,
    PartitionBackup,
    TopicBackup,
    encode_manifest,
    name_at,
    name_of,
    path_of,
)
from penstock.client.backup.errors import DamagedObjectError
from penstock.client.backup.repository import BackupRepository
from penstock.client.backup.tier_format import parse_name, sequence_of
from penstock.client.backup.tier_job import read_index

_EMPTY = PartitionBackup(0, 0, ())
_UNKNOWN_CONFIG = {"cleanup_policy": "delete", "min_insync_replicas": 2, "remote_storage": True}
"""The settings of a topic that no manifest has. Its name is lost too."""


async def save_later_records(repository: BackupRepository, cluster_uuid: str, now_ms: int) -> list[str]:
    """Before a new cluster takes over a location, write a backup that includes those records, if there are any.

    Everything else in the new backup is copied from the last one. Return messages for the operator.
    """
    if await repository.owner() in {None, cluster_uuid}:
        return []
    manifests, _ = await repository.manifests()
    last = manifests[-1] if manifests else BackupManifest("", now_ms, "", name_of(b""), (), ())
    indexes = await _latest_indexes(repository)
    unknown_ids = indexes.keys() - {topic.topic_id for manifest in manifests for topic in manifest.topics}
    added = [TopicBackup(f"recovered-{one}", one, 3, _UNKNOWN_CONFIG, ()) for one in sorted(unknown_ids)]
    extended = [await _extended(repository, one, indexes.get(one.topic_id, {})) for one in (*last.topics, *added)]
    topics = [topic for topic in extended if topic.topic_id not in unknown_ids or _has_own_records(topic)]
    changed = [topic.name for topic in topics if topic not in last.topics]
    if not changed:
        return []
    manifest = replace(last, name=name_at(last.created_ms + 1), created_ms=last.created_ms + 1, topics=tuple(topics))
    if last.inexact is not None:
        manifest = replace(
            manifest, inexact=(*last.inexact, f"topic {changed[0]!r} has later records than {last.name}")
        )
    if not manifests:
        await repository.store.write(METADATA + last.metadata, b"")
    await repository.write_checked(path_of(manifest.name), encode_manifest(manifest))
    return [f"topic {name} has records that no complete backup had: {manifest.name} has them now" for name in changed]


def _has_own_records(topic: TopicBackup) -> bool:
    """Return whether a topic has segments of its own, beyond those that a restore attached from another topic."""
    return any(segment.name.startswith(topic.topic_id) for one in topic.partitions for segment in one.segments)


async def _latest_indexes(repository: BackupRepository) -> dict[str, dict[int, str]]:
    """Return the latest index in the location, by topic id and partition."""
    latest = defaultdict[str, dict[int, str]](dict)
    for path in sorted(await repository.store.list(TIER), key=sequence_of):
        if (name := parse_name(path)) is not None and name.is_index:
            latest[name.topic_id.hex()][name.partition] = path
    return latest


async def _extended(repository: BackupRepository, topic: TopicBackup, indexes: Mapping[int, str]) -> TopicBackup:
    partitions = [*topic.partitions, *[_EMPTY] * (max(indexes, default=-1) + 1 - len(topic.partitions))]
    for partition, path in indexes.items():
        saved = partitions[partition]
        if sequence_of(path) > sequence_of(saved.index):
            with suppress(DamagedObjectError):
                index = await read_index(repository, path)
                if index.end > saved.end:
                    segments = tuple(entry.segment(partition) for entry in index.entries(saved.log_start))
                    partitions[partition] = PartitionBackup(
                        max(saved.log_start, index.start), index.end, segments, path
                    )
    return replace(topic, partitions=tuple(partitions))
