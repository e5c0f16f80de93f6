"""Plans what a new backup can reuse from the previous one, and finds the objects that no backup needs. Pure.

A "tier" is a partition's segments in tiered storage, listed by an index object. The cluster's metadata has a "pointer"
to each tier's current index, with a sequence number. Rules are numbered as in replication-rules/tiers.md.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from penstock.backup.formats.backup_format import (
    METADATA,
    MIN_SEGMENT_BYTES,
    SEGMENTS,
    UNFINISHED,
    BackupManifest,
    BackupSegment,
    PartitionBackup,
    TopicBackup,
    compacted_segment_bytes,
    path_of,
)
from penstock.backup.formats.tier_format import TierObjectName, parse_name
from penstock.backup.plans.letter_topics import matches
from penstock.v1.backup_service_pb2 import ListTiersResponse

DAY_MS = 24 * 3_600_000
KEPT_MS = DAY_MS
"""An object that no backup needs is kept until it is this old, for the next run and for readers without a pin."""
UNNEEDED_SHARE = 0.5
"""But segments go with their last backup if the unneeded ones take more than this share of the newest backup's size."""
MIN_ARCHIVED_BYTES = 128 * 1024
"""By default, S3's lifecycle rules do not archive objects below this size."""
_CHECKSUM_PATH = re.compile(rf"(?:{SEGMENTS}|{METADATA})[0-9a-f]{{64}}")
_UNFINISHED_PATH = re.compile(rf"(.+)-[0-9a-f]{{8}}{re.escape(UNFINISHED)}")


class StoredObjectInfo(NamedTuple):
    """The size and modification time of an object in a store."""

    size: int
    modified_ms: int


def is_own_object(path: str) -> bool:
    """Return whether a backup can have written this path as a segment, metadata or an index, or while writing one.

    All these paths have exactly one slash, so no object of a location within this one has such a path.
    """
    final_path = unfinished[1] if (unfinished := _UNFINISHED_PATH.fullmatch(path)) else path
    return bool(_CHECKSUM_PATH.fullmatch(final_path) or parse_name(final_path))


def first_to_be_archived(stored: Mapping[str, StoredObjectInfo]) -> set[str]:
    """Return the objects that a lifecycle rule would archive first: the oldest, and the oldest that is large enough."""
    by_age = sorted(stored, key=lambda name: stored[name].modified_ms)
    oldest = (next((name for name in by_age if stored[name].size >= size), None) for size in (1, MIN_ARCHIVED_BYTES))
    return {name for name in oldest if name is not None}


class ResumePosition(NamedTuple):
    """The offset at which reading continues, and the leader epoch of the previous record, to detect a diverged log."""

    offset: int
    leader_epoch: int | None = None


class IncrementalBackupPlan(NamedTuple):
    """The segments that are reused from the last backup, and the position from which the log must be read."""

    segments: tuple[BackupSegment, ...]
    position: ResumePosition


def takeover(
    former: PartitionBackup | None, log_start: int, end: int, present: Collection[str]
) -> IncrementalBackupPlan:
    """Return what a log from `log_start` to `end` can reuse from the last backup.

    `present` has the segments that the store has. Small segments at the end are read again and merged when
    `lasting_ends` says so.
    """
    kept: list[BackupSegment] = []
    for segment in former.stable.segments if former is not None else ():  # rule 109
        if segment.end <= log_start:
            continue
        if segment.end > end or segment.name not in present or (not kept and segment.start > log_start):
            break
        kept.append(segment)
    lasting = lasting_ends(kept, end)
    small = takewhile(lambda at: kept[at].size < MIN_SEGMENT_BYTES, reversed(range(len(kept))))
    del kept[min((at for at in small if kept[at].end not in lasting), default=len(kept)) :]
    if not kept:
        return IncrementalBackupPlan((), ResumePosition(log_start))
    return IncrementalBackupPlan(tuple(kept), ResumePosition(kept[-1].end, kept[-1].leader_epoch))


def lasting_ends(segments: Sequence[BackupSegment], end: int, *, is_compacted: bool = False) -> set[int]:
    """Return the offsets at which a log's segments end again in the next backup, in which the log ends at `end`.

    A small segment is merged with the following ones once these are larger together. So a log has few small segments,
    and a little news does not make every kept backup store the same records again.
    """
    if not segments or segments[-1].end >= end:
        return {one.end for one in segments}
    last, ends = segments[-1], set[int]()
    later_bytes = last.size * (end - last.end) // (last.end - last.start)  # an estimate of the news
    bytes_before = sum(one.size for one in segments)
    for segment in reversed(segments):
        bytes_before -= segment.size
        enough = compacted_segment_bytes(bytes_before) // 2 if is_compacted else MIN_SEGMENT_BYTES
        if segment.size >= min(later_bytes, enough, MIN_SEGMENT_BYTES):
            ends.add(segment.end)
        later_bytes += segment.size
    return ends


def former_partitions(manifest: BackupManifest | None, topic_id: str, *, compacts: bool) -> Sequence[PartitionBackup]:
    """Return a topic's partitions in the last backup, as far as they can be continued.

    A compacted log can change anywhere: a tombstone may be gone, and without it older records would be valid again. So
    it is read from its start. Segments that are the same are not written again.
    """
    topic = next((one for one in manifest.topics if one.topic_id == topic_id), None) if manifest is not None else None
    return () if topic is None or compacts or _compacts(topic) else topic.partitions


def _compacts(topic: TopicBackup) -> bool:
    return "compact" in topic.config["cleanup_policy"]


def chosen(names: Iterable[str], patterns: Sequence[str]) -> list[str]:
    """Return the names that match one of the patterns, and their default dead-letter topics. No pattern means all."""
    return [name for name in names if not patterns or any(matches(name, pattern) for pattern in patterns)]


def absent(names: Collection[str], patterns: Iterable[str]) -> list[str]:
    """Return the patterns without wildcards that are not among the names."""
    return [one for one in patterns if set("*?[").isdisjoint(one) and one not in names]


class BackupPrunePlan(NamedTuple):
    """The objects to delete: first the manifests, then the rest, so that no backup is ever incomplete."""

    backups: tuple[str, ...]
    manifests: tuple[str, ...]
    objects: tuple[str, ...]


def pruning(
    manifests: Sequence[BackupManifest],
    keep: int,
    stored: Mapping[str, StoredObjectInfo],
    now_ms: int,
    also: Collection[str] = (),
) -> BackupPrunePlan:
    """Keep the last `keep` backups, those in `also`, and all that they need. `stored` lists all but manifests.

    Objects younger than KEPT_MS stay, and so do those of others. Tiers are left to `unneeded_in_tiers`.
    """
    ordered = sorted(manifests, key=lambda manifest: manifest.name)
    names = tuple(one.name for one in ordered[: max(0, len(ordered) - keep)] if one.name not in also)
    needed = {name for manifest in ordered if manifest.name not in names for name in manifest.objects}
    old = (name for name, one in stored.items() if one.modified_ms <= now_ms - KEPT_MS)
    unneeded = [name for name in old if name not in needed and is_own_object(name) and parse_name(name) is None]
    return BackupPrunePlan(names, tuple(map(path_of, names)), tuple(sorted(unneeded)))


def segments_without_room(
    unnamed: Mapping[str, StoredObjectInfo], replaced: Collection[str], newest_bytes: int
) -> set[str]:
    """Return the segments of expired backups that go at once, since all `unnamed` ones exceed their share together.

    `newest_bytes` is the size of the newest backup's segments, with those of its catalog. The largest go first.
    """
    sizes = {path: one.size for path, one in unnamed.items() if path.startswith(SEGMENTS)}
    excess, due = sum(sizes.values()) - newest_bytes * UNNEEDED_SHARE, set[str]()
    for path in sorted(sizes.keys() & replaced, key=lambda path: (sizes[path], path), reverse=True):
        if excess > 0:
            due.add(path)
            excess -= sizes[path]
    return due


def unneeded_in_tiers(stored: Iterable[str], needed: Collection[str], cluster: ListTiersResponse) -> list[str]:
    """Return the objects of tiers that nobody needs, and that nobody will need again (rule 100).

    `stored` must be listed before the cluster is asked. `needed` has the objects that the cluster's indexes and the
    kept backups name. An object with a higher sequence than the last catalog may belong to a backup that is running.
    Before the first catalog, each partition's pointer has the sequence.
    """
    if cluster.is_attaching if cluster.HasField("state") else cluster.is_restoring:  # it may attach those of any backup
        return []
    topic_ids, sequences = (
        {b"", *cluster.topic_ids},
        {(one.topic_id, one.partition): one.sequence for one in cluster.tiers},
    )

    def is_final(name: TierObjectName) -> bool:
        if cluster.state.sequence:
            return name.sequence <= cluster.state.sequence
        return name.topic_id not in topic_ids or name.sequence <= sequences.get((name.topic_id, name.partition), 0)

    names = ((path, parse_name(path)) for path in stored if path not in needed)
    return sorted(path for path, name in names if name is not None and is_final(name))
