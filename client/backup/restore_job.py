"""Restores a backup. It never changes what the cluster has already, and may be repeated after an interruption.

Each kind of state (see `state_kinds`) is first compared with the cluster, and then all are written. Until that is
done, a topic has the setting `restoring`, with which it refuses producers and delivers no jobs to queues. The
setting's value is the "mark": the backup's name, and after a space the options with which the restore began.

A "tier" is a partition's segments in tiered storage. A restore can "attach" it instead of copying its records: the
cluster then reads them from the backup's location. Rules are numbered as in docs/replication-rules/tiers.md.
"""

import asyncio
import contextlib
import copy
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from penstock.client.admin.descriptions import TopicDescription
from penstock.client.backup import state_kinds as kinds
from penstock.client.backup.backup_format import (
    METADATA,
    BackupManifest,
    BackupSegment,
    GroupOffsetBackup,
    LostOffsets,
    OffsetGap,
    PartitionBackup,
    QueueBackup,
    batches_in,
    empty_batches,
    gaps,
    lost_in,
    merged,
    without_gaps,
)
from penstock.client.backup.backup_plan import chosen
from penstock.client.backup.cluster import BackupAdmin, RestoreLogWriter
from penstock.client.backup.concurrency import for_each
from penstock.client.backup.errors import NAMED, ArchivedObjectError, BackupError, DamagedObjectError, some
from penstock.client.backup.metadata_plan import MetadataEntries
from penstock.client.backup.metadata_restore import MetadataRestore
from penstock.client.backup.object_store import DryRunStore, is_same_location
from penstock.client.backup.queue_plan import state_at_start
from penstock.client.backup.queue_restore import QueueRestore, queue_names
from penstock.client.backup.rate_limiter import ByteRateLimiter
from penstock.client.backup.repository import BackupRepository, incomplete
from penstock.client.backup.restore_options import RestoreOptions as RestoreOptions
from penstock.client.backup.restore_options import RestoreProgress as RestoreProgress
from penstock.client.backup.restore_plan import (
    PartitionToRestore,
    TopicToRestore,
    at_risk,
    config_of,
    fillers,
    lineage_config,
    logs_of,
    mark_of,
    missing,
    offsets_for,
    requests,
    targets,
    with_damage,
)
from penstock.client.backup.schema_ids import SchemaIdFinder
from penstock.client.backup.tier_job import attach_restored
from penstock.client.backup.tier_recovery import save_later_records
from penstock.client.errors import UnknownGroupError
from penstock.client.records import CommitPoint, TopicPartition
from penstock.internal.v1 import data_pb2
from penstock.protocol.errors import PenstockError
from penstock.protocol.health_advice import ATTACHING, SKIPPING
from penstock.protocol.topology import ClusterTopology
from penstock.v1 import backup_service_pb2
from penstock.v1.queue_service_pb2 import QueueStatePage


class BackupReader:
    """A reader of one backup for a restore. All methods raise BackupError.

    Damage ends the restore. With `skips_damaged`, the damaged parts are left out and listed instead.
    """

    def __init__(self, place: BackupRepository, manifest: BackupManifest, *, skips_damaged: bool) -> None:
        self.lost: list[LostOffsets] = []
        """The offsets that were left out so far."""
        self.lacks_metadata = False
        self.lost_queues: dict[str, None] = {}
        self._repository = place
        self._manifest = manifest
        self._skips_damaged = skips_damaged

    async def check(self, logs: Sequence[PartitionToRestore]) -> None:
        """Look for segments that are missing, truncated or archived. Other damage shows when they are read."""
        wanted = {one.path: one.size for log in logs for one in log.saved.segments}
        present = {name: one for name, one in (await self._repository.objects()).items() if name in wanted}
        damaged = incomplete(wanted, present)
        damaged += map(ArchivedObjectError, await self._repository.archived(wanted, present))
        if damaged and not self._skips_damaged:
            damaged = damaged[: NAMED + 1]  # enough for the message, including its "and more"
        names = {error.name for error in damaged}
        for log in logs if names else ():
            for segment in log.saved.segments:
                if segment.path in names:
                    self._note(await self._lost(log, segment))
        if damaged and not self._skips_damaged:
            raise await self._refusal(damaged[0], self.lost)

    async def metadata(self) -> Sequence[bytes]:
        """Return the entries for users, ACLs, limits and schemas."""
        try:
            content = await self._repository.read(METADATA + self._manifest.metadata)
        except DamagedObjectError as error:
            if not self._skips_damaged:
                raise await self._refusal(error, ["users, ACLs, limits and schemas"]) from error
            self.lacks_metadata = True
            return ()
        return backup_service_pb2.RestoreMetadataRequest.FromString(content).entries

    async def metadata_if_whole(self) -> Sequence[bytes] | None:
        """Return the same, or None if it is damaged. A restore without metadata does not depend on it."""
        try:
            content = await self._repository.read(METADATA + self._manifest.metadata)
        except DamagedObjectError:
            return None
        return backup_service_pb2.RestoreMetadataRequest.FromString(content).entries

    async def schema_ids(
        self, topics: Sequence[TopicToRestore], saved: MetadataEntries, wanted: Collection[int]
    ) -> dict[int, str]:
        """Read all records of the topics. Return the ids that SchemaIdFinder finds, each with a topic that has it."""
        finders = {name: SchemaIdFinder(topic.name, saved, wanted) for topic, name in topics}

        async def search(log: PartitionToRestore) -> None:
            for segment in log.saved.segments:
                finders[log.topic].add(await self.batches(log, segment, segment.start), log.saved.log_start)

        await for_each(logs_of(topics), search, PARTITIONS_AT_ONCE)
        return {schema_id: topic.name for topic, name in topics for schema_id in finders[name].ids}

    async def queue_state(self, queue: QueueBackup) -> QueueStatePage:
        """Return which jobs of a queue are done. If that is lost and damage may be skipped, none counts as done."""
        try:
            return QueueStatePage.FromString(await self._repository.read(METADATA + queue.state))
        except DamagedObjectError as error:
            if not self._skips_damaged:
                raise self._damaged(error, [f"which jobs of queue {queue.name!r} are done"]) from error
            self.lost_queues[queue.name] = None
            return state_at_start(queue, self._manifest)

    async def batches(
        self, log: PartitionToRestore, segment: BackupSegment, log_end: int
    ) -> Sequence[data_pb2.StoredBatch]:
        """Return the batches of a segment for a log that ends at `log_end`.

        Lost offsets get batches without records, so that later records keep their offsets.
        """
        try:
            return batches_in(await self._repository.read(segment.path))
        except DamagedObjectError as error:
            lost = await self._lost(log, segment)
            if not self._skips_damaged:
                raise self._damaged(error, lost) from error
            self._note(lost)
            return without_gaps(segment, await self._repository.whole_batches(segment), log_end)

    async def _lost(self, log: PartitionToRestore, segment: BackupSegment) -> list[LostOffsets]:
        offset_gaps = gaps(segment, await self._repository.whole_batches(segment))
        return lost_in(log.topic, log.partition, log.saved.log_start, offset_gaps)

    def _note(self, lost: Iterable[LostOffsets]) -> None:
        self.lost = merged([*self.lost, *lost])

    async def _refusal(self, error: DamagedObjectError, lost: Sequence[object]) -> BackupError:
        """Return the error for damage that was found before anything was changed."""
        older = await self._repository.newest_complete(self._manifest.name, without=error.name)
        advice = "" if older is None else f". Or restore an older backup, which has all its objects: --backup {older}"
        return BackupError(f"{self._damaged(error, lost)}. Nothing was changed{advice}")

    def _damaged(self, error: DamagedObjectError, lost: Sequence[object]) -> BackupError:
        missing = "; ".join(map(str, lost[:NAMED])) + ("; and more" if len(lost) > NAMED else "")
        text = f"backup {self._manifest.name} is damaged: {error}. Missing: {missing or 'no record'}"
        return BackupError(f"{text}. `penstock backup verify` lists all damage, --skip-damaged restores the rest")


PARTITIONS_AT_ONCE = 4
GROUPS_AT_ONCE = 16


class _Step(NamedTuple):
    """What a restore does for one kind of state."""

    plan: Callable[[], Awaitable[list[str]]]
    """Changes nothing. Raises an error at a conflict, and returns the names of what will be added."""
    write: Callable[[], Awaitable[None]]


@dataclass(slots=True)
class _Restore:
    """What the steps of one restore share."""

    manifest: BackupManifest
    options: RestoreOptions
    present: Mapping[str, TopicDescription]
    topics: Sequence[TopicToRestore]
    reader: BackupReader
    queues: QueueRestore
    holder: str = ""

    @property
    def mark(self) -> str:
        return mark_of(self.manifest.name, skips_damaged=self.options.skips_damaged, attaches=self.options.attaches)


class RestoreJob:
    """The job that restores one backup."""

    def __init__(
        self, cluster: BackupAdmin, place: BackupRepository, pace: ByteRateLimiter, now_ms: Callable[[], float]
    ) -> None:
        """`place` has the backups, `pace` limits how fast logs are written, and `now_ms` returns monotonic time."""
        self.result = RestoreProgress()
        self._cluster = cluster
        self._repository = place
        self._limiter = pace
        self._now_ms = now_ms

    async def find_backup(self, name: str | None, wishes: RestoreOptions, *, validate_only: bool) -> BackupManifest:
        """Return the backup to restore, by the beginning of its name if there is one. Raises BackupError."""
        if wishes.takes_over:
            cluster_uuid = await self._check_location(wishes)
            if validate_only:  # the dry run plans with the backup that a take-over would write
                self._repository = copy.copy(self._repository)
                self._repository.store = DryRunStore(self._repository.store, self._cluster.now_ms())
            self.result.notes += await save_later_records(self._repository, cluster_uuid, self._cluster.now_ms())
        return await (self._repository.find(name) if name else self._default_backup(wishes))

    async def _default_backup(self, options: RestoreOptions) -> BackupManifest:
        """Return the backup from which an interrupted restore of these topics has begun, or else the latest one."""
        begun, names = await self._begun(), await self._repository.names()
        for name in sorted(set(begun.values()).intersection(names), reverse=True):
            with contextlib.suppress(BackupError):
                manifest = await self._repository.manifest(name)
                if any(begun.get(one.name) == name for one in targets(manifest, options.topics, options.renames)):
                    return manifest
        latest = await self._repository.find(None)
        try:
            # `targets` raises if a backup lacks the topics. Then the error names the newest backup that has them.
            targets(latest, options.topics, options.renames)
        except BackupError as error:
            for name in reversed(names[:-1]):
                with contextlib.suppress(BackupError):
                    targets(await self._repository.manifest(name), options.topics, options.renames)
                    break
            else:
                raise
            raise BackupError(f"{error}. Restore an earlier one: --backup {name}") from None
        return latest

    async def _begun(self) -> dict[str, str]:
        """Return the topics that are being restored, each with the name of its backup."""
        topics = await self._cluster.list_topics()
        return {one.name: one.config.restoring.partition(" ")[0] for one in topics if one.config.restoring}

    async def run(self, manifest: BackupManifest, wishes: RestoreOptions, *, validate_only: bool) -> None:
        """Restore a backup. Raises BackupError and PenstockError."""
        await self._cluster.check_own_addresses()
        present = {topic.name: topic for topic in await self._cluster.list_topics()}
        to_restore = _targets(manifest, wishes, present)
        reader = BackupReader(self._repository, manifest, skips_damaged=wishes.skips_damaged)
        queues = QueueRestore(self._cluster, reader.queue_state, self.result.notes, wishes, self._repository.address)
        restore = _Restore(manifest, wishes, present, to_restore, reader, queues)
        steps = kinds.walk(kinds.CopyTool.BACKUP, await self._steps(restore))
        for kind, step in reversed(steps):  # what a kind needs is known before the kinds that it refers to are planned
            self.result.added = {kind.key: await step.plan(), **self.result.added}
        if not validate_only:
            for _, step in steps:
                await step.write()
            for target in to_restore:
                await self._open(target, restore)
            if restore.holder and manifest.name not in (await self._begun()).values():
                await self._repository.release(manifest.name, restore.holder)
        self.result.lost, self.result.lost_queues = reader.lost, list(reader.lost_queues)

    async def _open(self, target: TopicToRestore, restore: _Restore) -> None:
        """Open a complete topic to producers, with its final lineage."""
        lost = [one for one in restore.reader.lost if one.topic == target.name]
        if (begun := restore.present.get(target.name)) is not None:  # what that run skipped may be mended by now
            lost += at_risk(target, skips_damaged=SKIPPING in begun.config.restoring)
        await self._cluster.alter_topic(
            target.name, with_damage(lineage_config(target.topic), lost), reset=["restoring"]
        )

    async def _steps(self, restore: _Restore) -> dict[kinds.StateKind, _Step]:
        metadata = await self._load_metadata(restore)
        return {
            **{kind: _Step(partial(metadata.plan, kind), partial(metadata.write, kind)) for kind in kinds.IN_ENTRIES},
            kinds.TOPICS: self._topic_step(restore),
            kinds.RECORDS: self._record_step(restore),
            kinds.GROUP_OFFSETS: self._group_step(restore),
            kinds.QUEUES: _Step(partial(self._plan_queues, restore), restore.queues.run),
        }

    async def _load_metadata(self, restore: _Restore) -> MetadataRestore:
        reader, options = restore.reader, restore.options
        entries = await (reader.metadata() if options.with_metadata else reader.metadata_if_whole())
        self.result.lacks_metadata = reader.lacks_metadata
        if entries is None or reader.lacks_metadata:
            self.result.notes.append("the backup has lost its schemas, so schema ids in the records are not checked")
        metadata = MetadataRestore(self._cluster, options, self.result, partial(reader.schema_ids, restore.topics))
        await metadata.load(entries or (), restore.manifest.topics, restore.topics, restore.present.values())
        return metadata

    def _topic_step(self, restore: _Restore) -> _Step:
        options, present, mark = restore.options, restore.present, restore.mark
        new = [target for target in restore.topics if target.name not in present]

        async def plan() -> list[str]:
            await self._create(new, mark, options, validate_only=True)
            await self._alter_begun(restore, validate_only=True)
            self.result.topics = [target.name for target in restore.topics]
            return [*self.result.topics, *restore.queues.missing_topics]

        async def write() -> None:
            await self._create(new, mark, options, validate_only=False)
            restore.holder = await self._hold(restore.manifest.name)
            await self._alter_begun(restore, validate_only=False)

        return _Step(plan, write)

    async def _alter_begun(self, restore: _Restore, *, validate_only: bool) -> None:
        """Give the topics of an interrupted restore the options of this run."""
        options, present, mark = restore.options, restore.present, restore.mark
        for target in restore.topics:
            if target.name in present and (options.config or present[target.name].config.restoring != mark):
                risk = at_risk(target, skips_damaged=options.skips_damaged)
                config = with_damage(lineage_config(target.topic), risk) | {**options.config, "restoring": mark}
                await self._cluster.alter_topic(target.name, config, validate_only=validate_only)

    def _record_step(self, restore: _Restore) -> _Step:
        options, cluster_uuid = restore.options, ""

        async def plan() -> list[str]:
            nonlocal cluster_uuid
            counts = {name: sum(one.end - one.log_start for one in topic.partitions) for topic, name in restore.topics}
            self.result.total_records = sum(counts.values())
            await restore.reader.check(logs_of(restore.topics))
            cluster_uuid = await self._check_location(options) if options.attaches else ""
            return [f"up to {count:,} in {name}" for name, count in counts.items() if count]

        async def write() -> None:
            if options.attaches:
                self.result.notes += await self._repository.claim(cluster_uuid, takes_over=options.takes_over)
                # Rule 100: no tier is pruned while a topic has the mark. This raises if the backup was pruned before.
                await self._repository.find(restore.manifest.name)
            await self._fill(restore.topics, restore.mark, restore.reader, options)

        return _Step(plan, write)

    def _group_step(self, restore: _Restore) -> _Step:
        groups: dict[str, list[GroupOffsetBackup]] = {}

        async def plan() -> list[str]:
            saved = offsets_for(restore.manifest.offsets, restore.topics)
            groups.update(await self._plan_groups(saved, restore.options.skipped_groups))
            self.result.groups = len(groups)
            return list(groups)

        async def write() -> None:
            for group, offsets in groups.items():
                await self._commit(group, offsets)

        return _Step(plan, write)

    async def _plan_queues(self, restore: _Restore) -> list[str]:
        manifest, options = restore.manifest, restore.options
        if options.with_queues and manifest.queues:
            every = not (options.topics or options.renames)
            self.result.queues = await restore.queues.plan(manifest, restore.topics, restore.present, every=every)
        return self.result.queues

    async def _hold(self, name: str) -> str:
        """Protect a backup from the backup service of a location with tiers, which prunes every few minutes.

        Return the name under which the backup is held, or "" if it is not held.
        """
        if await self._repository.owner() is None:
            return ""
        holder = f"restore-{(await self._cluster.list_tiers()).cluster_uuid}"
        try:
            await self._repository.hold(name, "a restore from it is not complete", holder)
        except BackupError as error:
            self.result.notes.append(f"backup {name} could not be kept from being pruned during the restore: {error}")
            return ""
        return holder

    async def _check_location(self, options: RestoreOptions) -> str:
        """Return the cluster's UUID. Raises BackupError unless it can have its tiers in the repository."""
        tiers, address = await self._cluster.list_tiers(), self._repository.address
        if not is_same_location(address, tiers.location):
            text = f"--attach needs nodes with tier.location = {address!r}, and they have {tiers.location or 'none'}"
            raise BackupError(f"{text}. Without --attach the records are copied")
        if not options.takes_over:
            self._repository.check_owner(await self._repository.owner(), tiers.cluster_uuid)
        return tiers.cluster_uuid

    async def _create(
        self, to_restore: Sequence[TopicToRestore], mark: str, options: RestoreOptions, *, validate_only: bool
    ) -> None:
        brokers = await self._cluster.list_brokers()
        machines = ClusterTopology.of(brokers).machine_count(broker.node_id for broker in brokers)
        for topic, name in to_restore:
            factor = options.replication_factor or min(topic.replication_factor, machines)
            if validate_only and factor < topic.replication_factor and options.replication_factor is None:
                self.result.notes.append(f"topic {name} gets {factor} replicas instead of {topic.replication_factor}")
            risk = at_risk(TopicToRestore(topic, name), skips_damaged=options.skips_damaged)
            config = with_damage(config_of(topic, factor, options.config, mark), risk)
            if options.attaches and any(partition.index for partition in topic.partitions):
                config["remote_storage"] = True
            await self._cluster.create_topic(name, len(topic.partitions), factor, config, validate_only=validate_only)

    # ---- records

    async def _fill(
        self, to_restore: Sequence[TopicToRestore], mark: str, reader: BackupReader, options: RestoreOptions
    ) -> None:
        """Write or attach the records of all partitions. Then trim each log to the start that it has in the backup."""
        ids = {topic.name: topic.topic_id for topic in await self._cluster.list_topics()}

        async def fill(log: PartitionToRestore) -> None:
            partition, saved = TopicPartition(log.topic, log.partition), log.saved.stable
            writer = self._cluster.writer(partition, ids[log.topic], mark)
            if not (options.attaches and saved.index):
                await self._fill_partition(writer, log, reader, reads_all=options.skips_damaged)
                return
            # The tier has the records, so the log gets only empty batches. `write([])` returns the log's end.
            for filler in empty_batches(OffsetGap(log_end := await writer.write([]), saved.end)):
                await writer.write([filler])
            lost = [one for one in reader.lost if one[:2] == partition and one.first_offset < saved.end]
            lost_ends = [min(one.last_offset + 1, saved.end) for one in lost]
            if log_end <= saved.end:  # a longer log has its tier from an interrupted restore
                await attach_restored(
                    self._cluster, self._repository, (partition, ids[log.topic]), saved, max(lost_ends, default=0)
                )
            if lost_ends:
                text = f"topic {log.topic}: readers of partition {log.partition} wait where its tier has lost records"
                self.result.notes.append(f"{text}, until you run `penstock backup create` with --skip-missing")
            self.result.records += saved.end - saved.log_start
            if tail := log.saved.segments[len(saved.segments) :]:  # rule 109: these are not in the tier
                rest = log._replace(saved=PartitionBackup(saved.end, log.saved.end, tail))
                await self._fill_partition(writer, rest, reader, reads_all=options.skips_damaged)

        await for_each(logs_of(to_restore), fill, PARTITIONS_AT_ONCE)
        for target in to_restore:
            starts = {at: one.log_start for at, one in enumerate(target.topic.partitions) if one.log_start}
            errors = (
                [one.error for one in await self._cluster.trim_topic(target.name, starts) if one.error]
                if starts
                else ()
            )
            for error in errors:
                raise error

    async def _fill_partition(
        self, writer: RestoreLogWriter, log: PartitionToRestore, reader: BackupReader, *, reads_all: bool
    ) -> None:
        """Append what the log does not have yet.

        With `reads_all`, also read the segments that the log has, to report damage that an interrupted restore skipped.
        """
        partition = log.saved
        end = await writer.write([])
        for filler in fillers(partition, end):  # empty batches up to the first segment, so records keep their offsets
            end = await writer.write([filler])
        self.result.records += max(0, end - partition.log_start)
        for segment in partition.segments if reads_all else missing(partition, end):
            for portion in requests(await reader.batches(log, segment, end), end):
                before = max(end, partition.log_start)
                end = await writer.write(portion)
                self.result.records += max(0, end - before)
                size = sum(len(batch.kafka_batch or batch.batch) for batch in portion)
                wait_ms = self._limiter.wait_ms(size, self._now_ms())
                if wait_ms:
                    await asyncio.sleep(wait_ms / 1000)
        if end != partition.end:
            raise BackupError(f"a log ends at {end} instead of {partition.end}: delete the topic, and restore it again")

    # ---- groups

    async def _plan_groups(
        self, groups: dict[str, list[GroupOffsetBackup]], skipped: Sequence[str]
    ) -> dict[str, list[GroupOffsetBackup]]:
        """Return the groups whose offsets are restored.

        Raises BackupError if a group cannot get its offsets, because it would then read the topics again.
        """
        for group in chosen(groups, skipped) if skipped else ():
            del groups[group]
            self.result.notes.append(f"group {group!r} is left out: it gets no offsets in the restored topics")
        if not groups:
            return groups
        queues = await queue_names(self._cluster) or set()
        problems = [f"{name!r} is the name of a queue" for name in queues & groups.keys()]

        async def check(group: str) -> None:
            with contextlib.suppress(UnknownGroupError):
                if (await self._cluster.describe_group(group, lag=False)).members:
                    problems.append(f"group {group!r} has members")

        present = {one.group_id for one in await self._cluster.list_groups()}
        await for_each(sorted(present & groups.keys()), check, GROUPS_AT_ONCE)
        if problems:
            text = f"offsets cannot be restored: {some(sorted(problems))}"
            raise BackupError(f"{text}. Nothing was changed. {_WAYS_OUT}")
        return groups

    async def _commit(self, group: str, offsets: Sequence[GroupOffsetBackup]) -> None:
        points = {
            TopicPartition(one.topic, one.partition): CommitPoint(one.offset, metadata=one.metadata) for one in offsets
        }
        try:
            errors = [one.error for one in await self._cluster.alter_offsets(group, points) if one.error is not None]
        except PenstockError as error:
            errors = [error]
        if errors:
            text = f"the offsets of group {group!r} are not restored: {errors[0].message}"
            raise BackupError(f"{text}. The topics have their records, and stay closed to producers. {_WAYS_OUT}")


_WAYS_OUT = "Stop the consumers and run this again, or leave groups out with --skip-groups"


def _targets(
    manifest: BackupManifest, options: RestoreOptions, present: Mapping[str, TopicDescription]
) -> list[TopicToRestore]:
    """Return the topics to be restored. Those of an interrupted restore of this backup are among them."""
    selected = targets(manifest, options.topics, options.renames)
    marks = {name: topic.config.restoring for name, topic in present.items()}
    existing = [name for _, name in selected if name in marks and marks[name].partition(" ")[0] != manifest.name]
    if existing and not options.skips_existing:
        text = f"nothing is overwritten, but these topics exist: {some(existing)}"
        raise BackupError(f"{text}. Choose others (--topics), other names (--rename), or --skip-existing")
    to_restore = [target for target in selected if target.name not in existing]
    for topic, name in to_restore:
        for option, is_given in ((SKIPPING, options.skips_damaged), (ATTACHING, options.attaches)):
            if option in marks.get(name, "") and not is_given:
                raise BackupError(f"the restore of topic {name} was begun with{option}: use that again")
        if name in present and len(present[name].partitions) != len(topic.partitions):
            raise BackupError(f"topic {name} has another number of partitions than in the backup: delete it")
    return to_restore
