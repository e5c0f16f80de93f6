"""Rescues the records that versions before catalogs have put into tiers after their last complete backup.

They may have left the disks, so the object store (the "location") has their only copy, and no manifest names them. A
location whose last backup has a catalog has no such records (rule 93 in docs/internals/replication-rules/tiers.md).

A schema id in those records keeps its meaning: its schema is rescued too, or else the id is used up.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace

from google.protobuf.message import DecodeError

from penstock.backup.concurrency import for_each
from penstock.backup.errors import DamagedObjectError, ObjectError, may_be_intact, suppress_lost
from penstock.backup.formats.backup_format import (
    FOLDER,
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
from penstock.backup.formats.tier_format import SPARE, parse_name, sequence_of, spare_of
from penstock.backup.locations.repository import OBJECTS_AT_ONCE, BackupRepository
from penstock.backup.plans.backup_plan import is_own_object
from penstock.backup.plans.metadata_plan import MetadataEntries
from penstock.backup.plans.schema_ids import SchemaIdFinder
from penstock.backup.plans.schema_plan import later_schemas, reservation
from penstock.backup.tiers.tier_job import read_index
from penstock.protocol.wording import some
from penstock.v1.backup_service_pb2 import RestoreMetadataRequest

_EMPTY = PartitionBackup(0, 0, ())
_UNKNOWN_CONFIG = {"cleanup_policy": "delete", "min_insync_replicas": 2, "remote_storage": True}
"""The settings of a topic that no manifest has. Its name is lost too."""
MAX_LATER_IDS = 2**21
"""A record that names an id further above the last known one is binary data. A promotion skips a million ids."""


async def save_later_records(
    repository: BackupRepository, cluster_uuid: str, now_ms: int, topic_ids: Set[bytes] | None = None
) -> list[str]:
    """Write a backup that includes those records, if there are any. Return messages for the operator.

    But for their schemas, all else in it is copied from the last one. For the location's own cluster, it is about the
    topics that are deleted: those that are not among `topic_ids`.
    """
    if (owner := await repository.owner()) is None or (owner == cluster_uuid and topic_ids is None):
        return []
    last, known_ids = await _last_backup(repository)
    has_backup, last = last is not None, last or BackupManifest("", now_ms, "", name_of(b""), (), ())
    if last.catalog or (
        owner == cluster_uuid and {one.topic_id for one in last.topics} <= {*map(bytes.hex, topic_ids or ())}
    ):
        return []
    indexes = await _indexes(repository)
    if owner == cluster_uuid:
        indexes = {
            one: indexes[one] for one in indexes.keys() & known_ids if bytes.fromhex(one) not in (topic_ids or ())
        }
    unknown_ids = indexes.keys() - known_ids
    added = [TopicBackup(f"recovered-{one}", one, 3, _UNKNOWN_CONFIG, ()) for one in sorted(unknown_ids)]
    extended = [await _extended(repository, one, indexes.get(one.topic_id, {})) for one in (*last.topics, *added)]
    losses = [loss for _, of_topic in extended for loss in of_topic]
    topics = [topic for topic, _ in extended if topic.topic_id not in unknown_ids or _has_own_records(topic)]
    changed = [topic.name for topic in topics if topic not in last.topics]
    if not changed:
        return [f"warning: {one}" for one in losses]
    manifest = replace(last, name=name_at(last.created_ms + 1), created_ms=last.created_ms + 1, topics=tuple(topics))
    if not has_backup:
        await repository.store.write(METADATA + last.metadata, b"")
    metadata, lost_schemas = await _save_later_schemas(repository, owner, last, topics)
    losses += lost_schemas
    later = f"topic {changed[0]!r} has later records than {last.name}"
    inexact = None if last.inexact is None else (*last.inexact, later, *losses)  # each restore tells these again
    manifest = replace(manifest, metadata=metadata, inexact=inexact)
    await repository.write_checked(path_of(manifest.name), encode_manifest(manifest))
    text = f"has records that no complete backup had: {manifest.name} has them now"
    return [f"topic {name} {text}" for name in changed] + [f"warning: {one}" for one in losses]


async def _last_backup(repository: BackupRepository) -> tuple[BackupManifest | None, set[str]]:
    """Return the last readable backup. Unless that has a catalog, also return the ids of the topics of all backups."""
    last, topic_ids = None, set[str]()
    for name in reversed(await repository.names()):
        with suppress_lost() if last is None else suppress(ObjectError):
            manifest = await repository.manifest(name)
            last = last or manifest
            if last.catalog:
                break
            topic_ids.update(topic.topic_id for topic in manifest.topics)
    return last, topic_ids


async def _save_later_schemas(
    repository: BackupRepository, owner: str, last: BackupManifest, topics: Sequence[TopicBackup]
) -> tuple[str, list[str]]:
    """Write the last backup's metadata with the later schemas. Return the object's name, and what is lost."""
    try:
        request = RestoreMetadataRequest.FromString(await repository.read(METADATA + last.metadata))
    except DamagedObjectError as error:
        if may_be_intact(error):
            raise
        return last.metadata, []  # the restore reports the damage
    saved = first = MetadataEntries(request.entries)
    registries = await _later_registries(repository, owner, last, first.last_schema_id)
    for later in registries:
        request.entries.extend(one.SerializeToString() for one in later_schemas(saved, later))
        saved = MetadataEntries(request.entries)
    known_id = max(one.last_schema_id for one in (first, *registries))
    wanted = range(first.last_schema_id + 1, known_id + MAX_LATER_IDS + 1)
    used, is_all_read = await _later_ids(repository, last, topics, saved, wanted)
    if (last_id := max([known_id, *used]) if is_all_read else wanted[-1]) > saved.last_schema_id:
        request.entries.extend(one.SerializeToString() for one in reservation(last_id))
    content = request.SerializeToString()
    if name_of(content) != last.metadata:
        await repository.store.write(METADATA + name_of(content), content)
    lost = [f"id {one} of topic {used[one]}" for one in sorted(used.keys() - saved.schemas.keys())]
    text = f"no backup has the schemas that later records seem to name: {some(lost)}. No other schema gets these ids"
    unread = f"some later records could not be read, so their schemas may be lost. New ids begin above {last_id:,}"
    return name_of(content), [text] * bool(lost) + [unread] * (not is_all_read)


async def _later_registries(
    repository: BackupRepository, owner: str, last: BackupManifest, last_id: int
) -> list[MetadataEntries]:
    """Return the metadata with ids above `last_id` that the owner's unfinished backups have written, oldest first."""
    manifest = (await repository.listing(FOLDER)).get(path_of(last.name))
    since_ms, found = manifest.modified_ms if manifest else 0, dict[str, MetadataEntries]()

    async def read(path: str) -> None:
        with suppress_lost(), suppress(DecodeError):  # the states of queues are in the same folder
            later = MetadataEntries(RestoreMetadataRequest.FromString(await repository.read(path)).entries)
            if later.last_schema_id > last_id and later.clusters[:1] in ([], [owner]):
                found[path] = later

    listed = await repository.listing(METADATA)
    paths = [path for path, one in listed.items() if one.modified_ms >= since_ms and is_own_object(path)]
    await for_each(paths, read, OBJECTS_AT_ONCE)
    return [found[path] for path in sorted(found, key=lambda one: (found[one].last_schema_id, one))]


async def _later_ids(
    repository: BackupRepository,
    last: BackupManifest,
    topics: Sequence[TopicBackup],
    saved: MetadataEntries,
    wanted: range,
) -> tuple[dict[int, str], bool]:
    """Read the records that `last` lacks. Return their schema ids among `wanted`, each with a topic that has it.

    Also return whether all could be read. A segment that the store returns only later may have any of these ids.
    """
    unread: list[ObjectError] = []
    ends = {(topic.topic_id, at): one.end for topic in last.topics for at, one in enumerate(topic.partitions)}
    finders = {one.name: SchemaIdFinder(one.name, saved, wanted, wanted[-1] - saved.last_schema_id) for one in topics}

    async def search(log: tuple[TopicBackup, int]) -> None:
        topic, partition = log[0], log[0].partitions[log[1]]
        start = max(partition.log_start, ends.get((topic.topic_id, log[1]), 0))
        for segment in partition.segments:
            if segment.end > start:
                try:
                    finders[topic.name].add(await repository.whole_batches(segment), start)
                except ObjectError as error:
                    unread.append(error)

    await for_each([(topic, at) for topic in topics for at in range(len(topic.partitions))], search, OBJECTS_AT_ONCE)
    return {one: name for name, finder in finders.items() for one in finder.ids if one in wanted}, not unread


def _has_own_records(topic: TopicBackup) -> bool:
    """Return whether a topic has segments of its own, beyond those that a restore attached from another topic."""
    return any(segment.name.startswith(topic.topic_id) for one in topic.partitions for segment in one.segments)


async def _indexes(repository: BackupRepository) -> dict[str, dict[int, list[str]]]:
    """Return the indexes of format 1 in the location, by topic id and partition, the latest first."""
    found, spares = defaultdict[str, dict[int, list[str]]](dict), await repository.listing(SPARE)
    for path in sorted(await repository.listing(TIER), key=sequence_of)[::-1]:
        # Only an index of format 2 has a second copy.
        if (name := parse_name(path)) is not None and name.is_index and name.topic_id and spare_of(path) not in spares:
            found[name.topic_id.hex()].setdefault(name.partition, []).append(path)
    return found


async def _extended(
    repository: BackupRepository, topic: TopicBackup, indexes: Mapping[int, Sequence[str]]
) -> tuple[TopicBackup, list[str]]:
    """Add the records of each partition's latest index that is intact. Also return what is lost with later ones."""
    partitions = [*topic.partitions, *[_EMPTY] * (max(indexes, default=-1) + 1 - len(topic.partitions))]
    losses = []
    for partition, paths in indexes.items():
        saved, damaged = partitions[partition], []
        for path in (one for one in paths if sequence_of(one) > sequence_of(saved.index)):
            with suppress_lost():
                index = await read_index(repository, path)
                if index.end > saved.end:
                    segments = tuple(entry.segment(partition) for entry in index.entries(saved.log_start))
                    partitions[partition] = PartitionBackup(
                        max(saved.log_start, index.start), index.end, segments, path
                    )
                break
            damaged.append(path)
        if damaged:
            records = f"{topic.name}-{partition} from offset {partitions[partition].end} on"
            cause = f"as their index is damaged: {some(damaged)}"
            losses.append(f"no backup has the later records of {records}, {cause}. Pruning will delete their segments")
    return replace(topic, partitions=tuple(partitions)), losses
