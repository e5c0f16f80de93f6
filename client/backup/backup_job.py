"""Makes a backup: reads the cluster, writes what the repository does not have yet, and the manifest last.

The order of the reads makes the backup consistent. Committed offsets of groups and the states of queues are read first,
then the ends of all partitions at about the same time, then the schemas, and finally the records. So each record up to
its partition's end is in the backup, unless it is deleted meanwhile, and so is its schema. A queue's job that was given
up is in the queue's saved state, or in the dead-letter topic, or in both. If a transaction is open at that moment, the
backup of its partition ends before the transaction's first record.

If the repository is the nodes' `tier.location`, the backup also extends each tiered partition's "tier": its segments in
tiered storage, which nodes read old records from (see `tier_job`). Such a "location" has an "owner": the one cluster
that may write there. The "former" backup is the latest readable one in the repository.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from dataclasses import asdict, dataclass, field
from typing import Any

from penstock.client.admin.descriptions import TopicDescription
from penstock.client.admin.queues import QueueSummary
from penstock.client.backup.backup_format import (
    METADATA,
    SEGMENTS,
    TIER,
    BackupManifest,
    BackupSegment,
    BackupSegmentBuilder,
    GroupOffsetBackup,
    LostOffsets,
    PartitionBackup,
    QueueBackup,
    SegmentWithContent,
    TopicBackup,
    encode_manifest,
    merged,
    name_at,
    name_of,
    path_of,
)
from penstock.client.backup.backup_plan import (
    IncrementalBackupPlan,
    ResumePosition,
    chosen,
    former_partitions,
    takeover,
)
from penstock.client.backup.cluster import BackupAdmin, LogChangedError, LogStartMovedError
from penstock.client.backup.concurrency import for_each
from penstock.client.backup.errors import BackupError, DamagedObjectError
from penstock.client.backup.object_store import is_same_location
from penstock.client.backup.queue_plan import saved_state
from penstock.client.backup.rate_limiter import ByteRateLimiter
from penstock.client.backup.repository import BackupRepository
from penstock.client.backup.tier_job import TierWriter
from penstock.client.backup.tier_recovery import save_later_records
from penstock.client.errors import UnknownGroupError, UnknownQueueError
from penstock.client.network.failures import UnknownCallError
from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.errors import PenstockError
from penstock.protocol.topic_settings import TIER_SETTINGS
from penstock.v1 import backup_service_pb2

PARTITIONS_AT_ONCE = 4
"""How many partitions are saved concurrently. Each holds one segment in memory."""
GROUPS_AT_ONCE = 16
QUEUES_AT_ONCE = 4
"""How many queues are saved concurrently. Each holds its unfinished jobs in memory."""
ATTEMPTS = 10
"""The most attempts to read a log that changes meanwhile. An attempt that fails because the log start has overtaken the
reader does not count: that can only repeat until the start reaches the end."""


@dataclass(slots=True)
class BackupProgress:
    """The records and bytes that a backup has read and written so far."""

    read_records: int = 0
    """The number of offsets that were read."""
    read_bytes: int = 0
    written_bytes: int = 0
    written_objects: int = 0
    total_records: int = 0
    """The number of offsets to read, as far as it is known."""
    notes: list[str] = field(default_factory=list)
    """Messages for the operator."""
    is_overtaken: bool = False
    """Whether records were deleted before they were read. An older backup may still have them."""
    lost: list[LostOffsets] = field(default_factory=list)
    """Records that are neither on the nodes' disks nor in their tier."""


@dataclass(frozen=True, slots=True)
class _PartitionRange:
    """The offsets of a partition that go into the backup."""

    topic: TopicDescription
    partition: int
    log_start: int
    end: int


class BackupJob:
    """The job that makes one backup."""

    def __init__(
        self, cluster: BackupAdmin, place: BackupRepository, pace: ByteRateLimiter, now_ms: Callable[[], float]
    ) -> None:
        """`place` receives the backup, `pace` limits how fast logs are read, and `now_ms` is a monotonic clock."""
        self.progress = BackupProgress()
        self.cluster = cluster
        self.repository = place
        self._limiter = pace
        self._now_ms = now_ms
        self.present: dict[str, int] = {}
        """Names and sizes of the objects that the repository has."""
        self.skips_missing = False
        self._former_manifest: BackupManifest | None = None
        self._tiered: set[bytes] = set()
        """The ids of the topics that use this repository as their tier."""

    async def run(
        self, patterns: Sequence[str], *, takes_over: bool = False, skips_missing: bool = False
    ) -> BackupManifest:
        """Back up the topics that match `patterns`. Raises BackupError and PenstockError.

        With `takes_over`, the repository may hold the tiers of another cluster, which is gone. With `skips_missing`,
        readers will skip the records of segments that a tier has lost.
        """
        self.skips_missing = skips_missing
        await self.cluster.check_administrator()
        await self.cluster.check_own_addresses()
        cluster_id = (await self.cluster.describe_cluster()).cluster_id
        all_topics = await self.cluster.list_topics()
        former = self._former_manifest = await self._former(cluster_id, takes_over=takes_over)
        await self._find_tiers([topic for topic in all_topics if not topic.config.restoring], takes_over=takes_over)
        topics = self._topics(all_topics, patterns)
        self.present = await self._readable(former)
        try:
            manifest = await self._make(cluster_id, topics, every=not patterns)
        except (BackupError, PenstockError):
            await self._save_tiers_alone(topics)
            await self._report_outcome(topics, has_failed=True)
            raise
        await self._report_outcome(topics, has_failed=False)
        return manifest

    async def _make(self, cluster_id: str, topics: Sequence[TopicDescription], *, every: bool) -> BackupManifest:
        """Save everything, and the manifest last. `every` means that the operator has not chosen topics."""
        group_offsets = await self._committed({topic.name for topic in topics})
        queues = await self._save_queues(topics, every=every)
        extents = await self._extents(topics)
        entries = await self.cluster.read_metadata()
        metadata = backup_service_pb2.RestoreMetadataRequest(entries=entries).SerializeToString()
        await self.write(METADATA + name_of(metadata), metadata)
        saved = await self._save(topics, extents, self._former_manifest)
        ends = {(topic.name, at): one.end for topic in saved for at, one in enumerate(topic.partitions)}
        offsets = tuple(_clamped(one, ends[one.topic, one.partition]) for one in group_offsets)
        created_ms = self.cluster.now_ms()
        manifest = BackupManifest(
            name_at(created_ms), created_ms, cluster_id, name_of(metadata), saved, offsets, queues
        )
        await self._check_complete(manifest)
        await self.repository.write_checked(path_of(manifest.name), encode_manifest(manifest))
        return manifest

    async def _former(self, cluster_id: str, *, takes_over: bool = False) -> BackupManifest | None:
        """Return the last backup that can be read. A damaged one must not prevent new ones."""
        names = await self.repository.names()
        for name in reversed(names):
            try:
                former = await self.repository.manifest(name)
            except DamagedObjectError as error:
                self.progress.notes.append(f"backup {name} cannot be read: {error}")
                continue
            if former.cluster_id != cluster_id and not takes_over and await self.repository.owner() is None:
                address = self.repository.address
                text = f"{address} has backups of cluster {former.cluster_id!r}, and this is {cluster_id!r}"
                raise BackupError(f"{text}: use another folder or prefix")
            return former
        if names and await self.repository.owner() is None:  # a location with tiers must go on receiving them
            raise BackupError(f"{self.progress.notes[0]}. No other can be read: use another folder or prefix")
        return None

    async def _readable(self, former: BackupManifest | None) -> dict[str, int]:
        """Return the sizes of the objects that the new backup can reuse."""
        present = await self.repository.objects()
        archived = set(await self.repository.archived(present if former is None else former.objects, present))
        if archived:
            text = f"the store has archived {len(archived):,} of the objects; what this backup needs is written again"
            self.progress.notes.append(f"{text}. Remove the bucket's rules by age, and use --keep")
        return {name: one.size for name, one in present.items() if name not in archived}

    def _topics(self, present: Sequence[TopicDescription], patterns: Sequence[str]) -> list[TopicDescription]:
        names = set(chosen([topic.name for topic in present], patterns))
        if patterns and not names:
            raise BackupError(f"no topic matches {' or '.join(patterns)}")
        if unselected_tiered := {topic.name for topic in present if topic.topic_id in self._tiered} - names:
            # After a disaster only the last backup is restored or kept from pruning, so it must list every tier.
            names |= unselected_tiered
            self.progress.notes.append(
                f"a backup to this location has all tiered topics, so also {min(unselected_tiered)}"
            )
        restoring = [topic.name for topic in present if topic.name in names and topic.config.restoring]
        self.progress.notes += [f"topic {name} is left out: it is being restored itself" for name in restoring]
        return [topic for topic in present if topic.name in names and not topic.config.restoring]

    async def _committed(self, topics: set[str]) -> list[GroupOffsetBackup]:
        """Return the committed offsets of all groups."""
        groups, at_once = await self.cluster.list_groups(), asyncio.Semaphore(GROUPS_AT_ONCE)

        async def of(group_id: str) -> list[GroupOffsetBackup]:
            async with at_once:
                try:
                    offsets = await self.cluster.group_offsets(group_id)
                except UnknownGroupError:  # it was deleted meanwhile
                    return []
            return [
                GroupOffsetBackup(group_id, topic, partition, one.offset, one.metadata)
                for (topic, partition), one in sorted(offsets.items())
                if topic in topics
            ]

        return [one for offsets in await asyncio.gather(*(of(group.group_id) for group in groups)) for one in offsets]

    async def _save_queues(self, topics: Sequence[TopicDescription], *, every: bool) -> tuple[QueueBackup, ...]:
        """Save the queues that have read these topics. With `every`, also save those that have read none of them."""
        try:
            listed = await self.cluster.list_queues()
        except UnknownCallError:  # the cluster's version has no queues
            return ()
        partition_counts = {topic.topic_id: len(topic.partitions) for topic in topics}
        saved: list[QueueBackup] = []

        async def save(queue: QueueSummary) -> None:
            try:
                state, other_topics = saved_state(await self.cluster.read_queue_state(queue.name), partition_counts)
            except UnknownQueueError:  # it was deleted meanwhile
                return
            if state.partitions or every:
                state_bytes, names = state.SerializeToString(), sorted({one.topic for one in state.partitions})
                await self.write(METADATA + name_of(state_bytes), state_bytes)
                saved.append(
                    QueueBackup(queue.name, asdict(queue.settings), tuple(names), other_topics, name_of(state_bytes))
                )

        names = {topic.name for topic in topics}
        # A queue that was listed with an error may read these topics too.
        wanted = [one for one in listed if every or one.error is not None or not names.isdisjoint(one.topics)]
        await for_each(wanted, save, QUEUES_AT_ONCE)
        return tuple(sorted(saved, key=lambda queue: queue.name))

    async def _extents(self, topics: Sequence[TopicDescription]) -> list[_PartitionRange]:
        """Return each partition's current range of offsets. Later records are left to the next backup."""
        partitions = {topic.name: len(topic.partitions) for topic in topics}
        high_watermarks = await self.cluster.offsets(partitions, "latest", "read_uncommitted")
        ends = await self.cluster.offsets(partitions, "latest", "read_committed")
        starts = await self.cluster.offsets(partitions, "earliest", "read_committed")
        with_open_transaction = {
            partition.topic for partition, watermark in high_watermarks.items() if watermark > ends[partition]
        }
        text = "a transaction is open: the next backup has what follows its beginning"
        self.progress.notes += [f"topic {name}: {text}" for name in sorted(with_open_transaction)]
        return [
            _PartitionRange(topic, at, starts[partition], max(starts[partition], ends[partition]))
            for topic in topics
            for at in range(len(topic.partitions))
            for partition in [TopicPartition(topic.name, at)]
        ]

    # ---- records

    async def _save(
        self, topics: Sequence[TopicDescription], extents: Sequence[_PartitionRange], former: BackupManifest | None
    ) -> tuple[TopicBackup, ...]:
        """Save all partitions, a few at a time. The first error ends it."""
        reusable = {
            segment.name
            for segment in (former.segments if former is not None else ())
            if self.present.get(SEGMENTS + segment.name) == segment.size  # this excludes a tier's segments
        }
        plans = [(extent, _takeover(extent, former, reusable)) for extent in extents]
        self.progress.total_records = sum(extent.end - plan.position.offset for extent, plan in plans)
        saved: dict[TopicPartition, PartitionBackup] = {}

        async def save(planned: tuple[_PartitionRange, IncrementalBackupPlan]) -> None:
            extent, plan = planned
            partition = TopicPartition(extent.topic.name, extent.partition)
            if extent.topic.topic_id in self._tiered:
                saved[partition] = await self._save_tier(partition, extent.topic.topic_id, extent.end)
                previous = self._previous(partition, extent.topic.topic_id)
                if (unsaved := max(extent.log_start, 0 if previous is None else previous.end)) < extent.end:
                    self._note_overtaken(extent, unsaved, saved[partition].log_start)
            else:
                saved[partition] = await self._save_partition(extent, plan)

        await for_each(plans, save, PARTITIONS_AT_ONCE)
        return tuple(
            TopicBackup(
                topic.name,
                topic.topic_id.hex(),
                topic.replication_factor,
                _saved_config(topic),
                tuple(saved[TopicPartition(topic.name, at)] for at in range(len(topic.partitions))),
            )
            for topic in topics
        )

    def _note_overtaken(self, extent: _PartitionRange, first: int, log_start: int) -> None:
        """Tell the operator if the start of a log has passed an offset that was still to be read."""
        if log_start > first:
            deleted = LostOffsets(extent.topic.name, extent.partition, first, min(log_start, extent.end) - 1)
            self.progress.is_overtaken = True
            self.progress.notes.append(f"topic {deleted}: deleted while the backup ran, so it does not have them")

    async def _save_partition(self, extent: _PartitionRange, plan: IncrementalBackupPlan) -> PartitionBackup:
        """Save a log. If it changes meanwhile, begin again at its new log start."""
        log_start, attempts = extent.log_start, 0
        while attempts < ATTEMPTS:
            try:
                segments = [*plan.segments, *await self._read(extent, plan.position)]
            except LogChangedError as error:
                counts = {extent.topic.name: len(extent.topic.partitions)}
                starts = await self.cluster.offsets(counts, "earliest", "read_committed")
                former_start, log_start = log_start, starts[TopicPartition(extent.topic.name, extent.partition)]
                if not isinstance(error, LogStartMovedError) or log_start <= former_start:
                    attempts += 1
                plan = IncrementalBackupPlan((), ResumePosition(log_start))
                continue
            self._note_overtaken(extent, extent.log_start, log_start)
            end = segments[-1].end if segments else max(extent.end, log_start)
            return PartitionBackup(log_start, end, tuple(segments))
        text = f"partition {extent.partition} of {extent.topic.name!r} changes faster than it can be read"
        raise BackupError(f"{text}: run the backup again")

    async def _read(self, extent: _PartitionRange, position: ResumePosition) -> list[BackupSegment]:
        """Read a log up to its end, and write the segments."""
        segments: list[BackupSegment] = []
        partition, builder = TopicPartition(extent.topic.name, extent.partition), BackupSegmentBuilder()
        async with aclosing(self.read_log(partition, extent.topic.topic_id, position, extent.end)) as batches:
            async for batch in batches:
                await self._write_segment(builder.add(batch), segments)
        await self._write_segment(builder.finish(), segments)
        return segments

    async def read_log(
        self, partition: TopicPartition, topic_id: bytes, position: ResumePosition, end: int
    ) -> AsyncGenerator[StoredBatch]:
        """Yield committed batches at the pace of the backup, and count them."""
        async with aclosing(self.cluster.reader(partition, topic_id).read(position, end)) as batches:
            async for batch in batches:
                size, records = len(batch.kafka_batch or batch.batch), batch.last_offset + 1 - batch.base_offset
                self.progress.read_bytes += size
                self.progress.read_records += records
                yield batch
                wait_ms = self._limiter.wait_ms(size, self._now_ms())
                if wait_ms:
                    await asyncio.sleep(wait_ms / 1000)

    async def _write_segment(self, finished: SegmentWithContent | None, segments: list[BackupSegment]) -> None:
        if finished is not None:
            await self.write(SEGMENTS + finished.segment.name, finished.content)
            segments.append(finished.segment)

    async def write(self, path: str, content: bytes) -> None:
        """Write an object, unless the repository has it."""
        if self.present.get(path) == len(content):
            return
        await self.repository.store.write(path, content)
        self.present[path] = len(content)
        self.progress.written_bytes += len(content)
        self.progress.written_objects += 1

    async def _check_complete(self, manifest: BackupManifest) -> None:
        """Raise BackupError if objects of the manifest are gone: somebody may have pruned the repository meanwhile."""
        present = await self.repository.objects()
        missing = [name for name in manifest.objects if name not in present and name in self.present]
        if missing:
            raise BackupError(f"{len(missing)} objects were deleted meanwhile, as {missing[0]}: run it again")

    # ---- tiers

    async def _find_tiers(self, topics: Sequence[TopicDescription], *, takes_over: bool) -> None:
        """Decide which topics are saved as tiers. At any other location, a tiered topic gets an ordinary backup."""
        tiers, address = await self.cluster.list_tiers(), self.repository.address
        with_tier = {tier.topic_id for tier in tiers.tiers}
        tiered_ids = {one.topic_id for one in topics if one.config.remote_storage and not one.config.mirror}
        tiered_ids |= with_tier & {one.topic_id for one in topics}
        if is_same_location(address, tiers.location):
            self._tiered = tiered_ids
        elif tiered_ids:
            where = f"read their tiers from {tiers.location}" if tiers.location else "have no tier.location"
            self.progress.notes.append(f"the nodes {where}, so this backup lets no record leave their disks")
        if takes_over:
            self.progress.notes += await save_later_records(self.repository, tiers.cluster_uuid, self.cluster.now_ms())
        if self._tiered or await self.repository.owner() is not None:
            self.progress.notes += await self.repository.claim(tiers.cluster_uuid, takes_over=takes_over)

    async def _save_tier(self, partition: TopicPartition, topic_id: bytes, end: int | None) -> PartitionBackup:
        """Extend a tier up to `end`, or up to the last stable offset if `end` is None."""
        previous, attempts, start = self._previous(partition, topic_id), 0, 0
        while attempts < ATTEMPTS:
            log = await self.cluster.describe_tier(partition, topic_id)
            # With a fixed `end`, an attempt is not counted if the log start has advanced (see ATTEMPTS).
            if end is None or log.start_offset <= start:
                attempts += 1
            start = log.start_offset
            if not is_same_location(self.repository.address, log.location):
                text = f"the leader of partition {partition.partition} of {partition.topic!r} has another tier.location"
                raise BackupError(f"{text} ({log.location or 'none'}): give all nodes the same")
            if log.tier.index and log.tier.index not in self.present:  # another run may have written it meanwhile
                self.present |= {name: one.size for name, one in (await self.repository.store.list(TIER)).items()}
            with suppress(LogChangedError):
                writer = TierWriter(self, partition, topic_id, log, previous)
                return await writer.save(log.last_stable_offset if end is None else min(end, log.last_stable_offset))
        text = f"the tier of partition {partition.partition} of {partition.topic!r} changes all the time"
        raise BackupError(f"{text}: does another backup write to this location?")

    def _previous(self, partition: TopicPartition, topic_id: bytes) -> PartitionBackup | None:
        """Return the partition's entry in the former backup, if that has one that can be continued."""
        saved_partitions = former_partitions(self._former_manifest, topic_id.hex(), compacts=False)
        return saved_partitions[partition.partition] if partition.partition < len(saved_partitions) else None

    async def _save_tiers_alone(self, topics: Sequence[TopicDescription]) -> None:
        """Save as many tiers as possible after the backup has failed: one bad partition must not fill the disks."""

        async def save(target: tuple[TopicDescription, int]) -> None:
            with suppress(BackupError, PenstockError):  # the cluster's health report shows the failure
                await self._save_tier(TopicPartition(target[0].name, target[1]), target[0].topic_id, None)

        tiered = [topic for topic in topics if topic.topic_id in self._tiered]
        if tiered:
            await self.repository.owner()  # if the location itself fails, this ends the attempt
        with_leader = [(topic, one.partition) for topic in tiered for one in topic.partitions if one.leader is not None]
        await for_each(with_leader, save, PARTITIONS_AT_ONCE)

    async def _report_outcome(self, topics: Sequence[TopicDescription], *, has_failed: bool) -> None:
        """Tell the leaders of tiers when backups start or stop failing, so that they can report it as a problem."""
        names = {topic.topic_id: topic.name for topic in topics if topic.topic_id in self._tiered}

        async def report(tier: backup_service_pb2.TierPointer) -> None:
            request = backup_service_pb2.AttachTierRequest(
                topic_id=tier.topic_id,
                partition=tier.partition,
                # This attaches the current index again, which only updates `is_backup_failing`.
                former_sequence=tier.sequence - 1,
                index=tier.index,
                index_size_bytes=tier.index_size_bytes,
                missing_end_offset=tier.missing_end_offset,
                is_backup_failing=has_failed,
            )
            with suppress(BackupError, PenstockError, LogChangedError):  # the next backup reports it again
                await self.cluster.attach_tier(TopicPartition(names[tier.topic_id], tier.partition), request)

        with_leader = {
            (topic.topic_id, one.partition) for topic in topics for one in topic.partitions if one.leader is not None
        }
        with suppress(PenstockError):
            tiers = (await self.cluster.list_tiers()).tiers if names else ()
            changed = [one for one in tiers if one.topic_id in names and one.is_backup_failing != has_failed]
            to_report = [one for one in changed if one.index and (one.topic_id, one.partition) in with_leader]
            await for_each(to_report, report, PARTITIONS_AT_ONCE)

    async def hold_former(self, reason: str) -> None:
        """Keep the previous backup from being pruned. `reason` is shown to the operator."""
        if self._former_manifest is not None:
            self._note(await self.repository.hold(self._former_manifest.name, reason))

    def note_lost(self, lost: LostOffsets, why: str) -> None:
        """Tell the operator of records that neither the disks nor the tier have."""
        self.progress.lost = merged([*self.progress.lost, lost])
        self._note(f"topic {lost}: {why}")

    def _note(self, text: str) -> None:
        if text not in self.progress.notes:
            self.progress.notes.append(text)


def _saved_config(topic: TopicDescription) -> dict[str, Any]:
    """Return a topic's settings for the manifest. Those that older versions do not know are left out if unset."""
    config = asdict(topic.config)
    unset = {"mirror", *(setting.name for setting in TIER_SETTINGS if not config[setting.name])}
    return {name: value for name, value in config.items() if name not in unset}


def _takeover(
    extent: _PartitionRange, former: BackupManifest | None, present: Collection[str]
) -> IncrementalBackupPlan:
    """Plan which of a partition's segments the new backup reuses from the previous one."""
    topic = extent.topic
    saved_partitions = former_partitions(
        former, topic.topic_id.hex(), compacts="compact" in topic.config.cleanup_policy
    )
    partition = saved_partitions[extent.partition] if extent.partition < len(saved_partitions) else None
    return takeover(partition, extent.log_start, extent.end, present)


def _clamped(committed: GroupOffsetBackup, end: int) -> GroupOffsetBackup:
    """Return the committed offset, lowered to the partition's end in the backup if it is beyond that."""
    if committed.offset <= end:
        return committed
    return GroupOffsetBackup(committed.group, committed.topic, committed.partition, end, committed.metadata)
