"""Makes a backup: reads the cluster, writes what the repository does not have yet, and the manifest last.

The order of the reads makes the backup consistent (docs/replication-rules/backups.md). Committed offsets of groups and
the states of queues are read first, then the ends of all partitions (see `restore_point`), then the schemas, and
finally the records (see `log_saver`). A queue's job that was given up is in the queue's saved state, or in the
dead-letter topic, or in both. If a log no longer has what it had at its end, the backup begins again, and reuses what
it has written.

If the repository is the nodes' `tier.location`, the backup also extends each tiered partition's "tier": its segments in
tiered storage, which nodes read old records from (see `tier_job`). Such a "location" has an "owner": the one cluster
that may write there. The "former" backup is the latest readable one in the repository.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence, Set
from contextlib import aclosing, suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from penstock.client.admin.descriptions import TopicDescription
from penstock.client.admin.queues import QueueSummary
from penstock.client.backup import positions
from penstock.client.backup import state_kinds as kinds
from penstock.client.backup.backup_format import (
    METADATA,
    TIER,
    BackupManifest,
    GroupOffsetBackup,
    LostOffsets,
    PartitionBackup,
    QueueBackup,
    TopicBackup,
    encode_manifest,
    merged,
    name_at,
    name_of,
    path_of,
)
from penstock.client.backup.backup_plan import (
    ResumePosition,
    chosen,
    former_partitions,
)
from penstock.client.backup.cluster import BackupAdmin, LogChangedError
from penstock.client.backup.concurrency import for_each
from penstock.client.backup.errors import BackupError, DamagedObjectError
from penstock.client.backup.leaders import BackupLeaders, is_compacted, logs_of
from penstock.client.backup.log_end import LogEnd, LogId
from penstock.client.backup.log_saver import ATTEMPTS, COMPACTED, LogSaver, PartitionRange
from penstock.client.backup.object_store import is_same_location
from penstock.client.backup.queue_plan import saved_state
from penstock.client.backup.rate_limiter import ByteRateLimiter
from penstock.client.backup.repository import BackupRepository
from penstock.client.backup.restore_point import BackupEnds, NoRestorePointError, RestorePointFinder
from penstock.client.backup.tier_job import TierWriter
from penstock.client.backup.tier_recovery import save_later_records
from penstock.client.errors import UnknownGroupError, UnknownQueueError
from penstock.client.network.failures import UnknownCallError
from penstock.client.records import TopicPartition
from penstock.client.tasks import cancelled_afterwards, end_tasks
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.errors import PenstockError
from penstock.protocol.topic_settings import TIER_SETTINGS
from penstock.v1 import backup_service_pb2
from penstock.v1.queue_service_pb2 import QueueStatePage

PARTITIONS_AT_ONCE = 4
"""How many partitions are saved concurrently. Each holds one segment in memory."""
GROUPS_AT_ONCE = 16
QUEUES_AT_ONCE = 4
"""How many queues are saved concurrently. Each holds its unfinished jobs in memory."""
RESTORE_POINTS = 3
"""The most restore points that one backup tries to save. With the last one it goes on whatever happens to it."""
_UNPROCESSED = "records were deleted that a group or a queue may have had to process, so a restore may skip work"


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
    """Whether an older backup may have what this one lacks: records that were deleted meanwhile, or later positions."""
    lost: list[LostOffsets] = field(default_factory=list)
    """Records that are neither on the nodes' disks nor in their tier."""


@dataclass(slots=True)
class _Attempt:
    """One attempt to save a restore point."""

    is_last: bool
    found: BackupEnds = field(default_factory=lambda: BackupEnds((), {}))
    inexact: dict[str, str] = field(default_factory=dict)
    """Each reason why the backup is no restore point, with the first place where it applies."""
    first_jobs: list[tuple[LogId, int]] = field(default_factory=list)
    needed: Mapping[LogId, int] = field(default_factory=dict)
    """See `positions.first_needed`."""
    # These become the fields of the manifest.
    queues: tuple[QueueBackup, ...] = ()
    offsets: tuple[GroupOffsetBackup, ...] = ()
    topics: tuple[TopicBackup, ...] = ()
    metadata: str = ""

    def lose(self, where: object, why: str) -> None:
        """Give the restore point up. Raises NoRestorePointError if another attempt follows."""
        if not self.is_last:
            raise NoRestorePointError(f"{where}: {why}")
        self.inexact.setdefault(why, f"{where}: {why}")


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
        self._leaders: BackupLeaders
        self._logs: LogSaver
        self._attempt = _Attempt(is_last=False)
        self._lost_attempts: list[_Attempt] = []
        self._unsaved: dict[LogId, int] = {}
        """The first offset of each log that the first attempt had to read."""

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
        if patterns and not chosen([topic.name for topic in all_topics], patterns):
            raise BackupError(f"no topic matches {' or '.join(patterns)}")
        self.present = await self._readable(former)
        try:
            manifest = await self._make(cluster_id, patterns)
        except (BackupError, PenstockError):
            await self._save_tiers_alone(topics)
            await self._report_outcome(topics, has_failed=True)
            raise
        await self._report_outcome(topics, has_failed=False)
        return manifest

    async def _make(self, cluster_id: str, patterns: Sequence[str]) -> BackupManifest:
        """Save everything, and the manifest last."""
        self._leaders, self._unsaved = self.cluster.leaders(), {}
        self._logs = LogSaver(self, self._leaders, self._former_manifest, self._tiered)
        renewing = asyncio.create_task(self._leaders.renew_lease())
        try:
            manifest = await self._save_restore_point(cluster_id, patterns)
        finally:
            with cancelled_afterwards():
                await end_tasks([renewing])
        await self._check_complete(manifest)
        await self.repository.write_checked(path_of(manifest.name), encode_manifest(manifest))
        return manifest

    async def _save_restore_point(self, cluster_id: str, patterns: Sequence[str]) -> BackupManifest:
        for _ in range(RESTORE_POINTS - 1):
            self._attempt = _Attempt(is_last=False)
            with suppress(NoRestorePointError):
                return await self._save_all(cluster_id, patterns)
            self._lost_attempts.append(self._attempt)
        self._attempt = _Attempt(is_last=True)
        return await self._save_all(cluster_id, patterns)

    async def _save_all(self, cluster_id: str, patterns: Sequence[str]) -> BackupManifest:
        """Save all but the manifest. Raises NoRestorePointError."""
        attempt, before = self._attempt, self._topics(await self.cluster.list_topics(), patterns)

        async def queues() -> None:
            attempt.queues = await self._save_queues(before, every=not patterns)

        async def offsets() -> None:
            attempt.offsets = tuple(await self._committed())

        async def ends() -> None:
            attempt.found = await RestorePointFinder(
                self._leaders, lambda topics: self._topics(topics, patterns)
            ).find()

        steps: dict[kinds.StateKind, Callable[[], Awaitable[None]]] = {
            kinds.QUEUES: queues,
            kinds.GROUP_OFFSETS: offsets,
            **dict.fromkeys((kinds.RECORDS, kinds.TOPICS), ends),
            **dict.fromkeys(kinds.IN_ENTRIES, self._save_metadata),
        }
        for save in dict.fromkeys(step for _, step in reversed(kinds.walk(kinds.CopyTool.BACKUP, steps))):
            await save()
        await self._save_topics(before)
        if attempt.inexact:  # a log may have got a later end, with later schemas
            await self._save_metadata()
        created_ms = self.cluster.now_ms()
        contents = attempt.metadata, attempt.topics, attempt.offsets, attempt.queues
        return BackupManifest(name_at(created_ms), created_ms, cluster_id, *contents, tuple(attempt.inexact.values()))

    async def _save_topics(self, before: Sequence[TopicDescription]) -> None:
        """Save the topics up to their ends, and fit offsets and queues to them."""
        attempt, queues, found = self._attempt, self._attempt.queues, self._attempt.found
        offsets = positions.offsets_at(found, attempt.offsets, before)
        if found.inexact:
            attempt.is_last, attempt.inexact = True, {found.inexact: found.inexact}
        if found.held_up and (offsets or queues):
            offsets, queues = await self._earlier_positions(found, offsets, queues)
        attempt.needed = positions.first_needed(offsets, attempt.first_jobs, found)
        attempt.topics = await self._save(found)
        names = {topic.name for topic in attempt.topics}
        offsets = await self._after_deletions(offsets, [one for one in found.topics if one.name in names])
        kept = [_clamped(one, self._logs.saved[key[1]].end) for key, one in offsets.items() if one.topic in names]
        attempt.offsets, attempt.queues = tuple(kept), tuple(_within(queue, names) for queue in queues)
        copies = [f"topic {one.name!r} is a mirror's copy" for one in found.topics if one.config.mirror]
        attempt.inexact |= {why: why for why in copies[:1]}

    async def _save_metadata(self) -> None:
        entries = await self.cluster.read_metadata()
        metadata = backup_service_pb2.RestoreMetadataRequest(entries=entries).SerializeToString()
        self._attempt.metadata = name_of(metadata)
        await self.write(METADATA + self._attempt.metadata, metadata)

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
        if unselected_tiered := {topic.name for topic in present if topic.topic_id in self._tiered} - names:
            # After a disaster only the last backup is restored or kept from pruning, so it must list every tier.
            names |= unselected_tiered
            self._note(f"a backup to this location has all tiered topics, so also {min(unselected_tiered)}")
        restoring = [topic.name for topic in present if topic.name in names and topic.config.restoring]
        for name in restoring:
            self._note(f"topic {name} is left out: it is being restored itself")
        return [topic for topic in present if topic.name in names and not topic.config.restoring]

    async def _committed(self) -> list[GroupOffsetBackup]:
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
                name, names = await self._write_state(state), sorted({one.topic for one in state.partitions})
                saved.append(QueueBackup(queue.name, asdict(queue.settings), tuple(names), other_topics, name))

        names = {topic.name for topic in topics}
        # A queue that was listed with an error may read these topics too.
        wanted = [one for one in listed if every or one.error is not None or not names.isdisjoint(one.topics)]
        await for_each(wanted, save, QUEUES_AT_ONCE)
        return tuple(sorted(saved, key=lambda queue: queue.name))

    async def _write_state(self, state: QueueStatePage) -> str:
        """Write the state of a queue, and return the name of its object."""
        content = state.SerializeToString()
        await self.write(METADATA + name_of(content), content)
        self._attempt.first_jobs += positions.first_jobs(state)
        return name_of(content)

    async def _after_deletions(
        self, offsets: positions.GroupOffsets, topics: Sequence[TopicDescription]
    ) -> positions.GroupOffsets:
        """Look for programs that have processed records which were then deleted. Raises NoRestorePointError.

        They may have had no position there when the backup read it. Return the offsets, with theirs within the logs.
        """
        attempt, ends = self._attempt, self._attempt.found.ends
        starts = {log: self._logs.saved[log].log_start for log in logs_of(topics)}
        overtaken = {log for log, start in starts.items() if start > ends[log].log_start}
        behind = {key for key, one in offsets.items() if one.offset < starts.get(key[1], 0)}
        if not overtaken and not behind:
            return offsets
        now = positions.offsets_at(BackupEnds(topics, ends), await self._committed(), topics)
        moved = {
            key
            for key, one in now.items()
            if key not in offsets or (key in behind and one.offset > offsets[key].offset)
        }
        for log in sorted(overtaken.intersection([*(log for _, log in moved), *await self._newly_queued(topics)])):
            attempt.lose(self._leaders.name_of(log), _UNPROCESSED)
        return offsets | {key: replace(offsets[key], offset=starts[key[1]]) for key in moved & behind}

    async def _newly_queued(self, topics: Sequence[TopicDescription]) -> list[LogId]:
        """Return the logs that a queue has begun to read since the queues were saved."""
        with suppress(UnknownCallError):
            saved = {(queue.name, name) for queue in self._attempt.queues for name in queue.topics}
            listed = await self.cluster.list_queues()
            new = {name for queue in listed for name in queue.topics if (queue.name, name) not in saved}
            return logs_of(topic for topic in topics if topic.name in new)
        return []

    async def _earlier_positions(
        self, found: BackupEnds, offsets: positions.GroupOffsets, queues: Sequence[QueueBackup]
    ) -> tuple[positions.GroupOffsets, tuple[QueueBackup, ...]]:
        """Return positions whose outputs the backup is sure to have (rule 111)."""
        former = self._former_manifest
        former = former if former is not None and positions.has_outputs_of(former, found) else None
        where = "at the start of their topics" if former is None else f"where backup {former.name} has them"
        why = f"a transaction has stayed open, so groups and queues are saved {where}"
        self._attempt.lose(self._leaders.name_of(found.held_up[0]), why)
        self.progress.is_overtaken = True
        former_states, earlier = {one.name: one.state for one in former.queues} if former else {}, []
        for queue in queues:
            state, then = (
                QueueStatePage.FromString(await self.repository.read(METADATA + queue.state)),
                QueueStatePage(),
            )
            if queue.name in former_states:
                with suppress(DamagedObjectError):
                    then.ParseFromString(await self.repository.read(METADATA + former_states[queue.name]))
            earlier.append(replace(queue, state=await self._write_state(positions.earlier_state(state, then))))
        return positions.earlier_offsets(offsets, former, found), tuple(earlier)

    # ---- records

    async def _save(self, found: BackupEnds) -> tuple[TopicBackup, ...]:
        """Save all partitions, a few at a time. The first error ends it, unless its topic is deleted."""
        extents = [
            PartitionRange(topic, at, found.ends[LogId(topic.topic_id, at)])
            for topic in found.topics
            for at in range(len(topic.partitions))
        ]
        for one in extents:
            previous = self._logs.saved.get(one.log) if one.topic.topic_id in self._tiered else None
            self._unsaved.setdefault(one.log, max(one.at.log_start, 0 if previous is None else previous.end))
        unread = sum(one.at.end - self._logs.plan(one).position.offset for one in extents)
        self.progress.total_records = self.progress.read_records + unread
        deleted = set[bytes]()
        self._leaders.session.metadata.want(topic.name for topic in found.topics)
        overtaken = self._passed(found, lambda attempt: attempt.needed)
        moved = self._passed(found, lambda attempt: {log: at.log_start for log, at in attempt.found.ends.items()})
        extents.sort(key=lambda one: self._urgency(one, overtaken, moved), reverse=True)
        await for_each(extents, lambda one: self._save_unless_deleted(one, deleted), PARTITIONS_AT_ONCE)
        await self._save_newly_compacted([one for one in extents if not is_compacted(one.topic)], deleted)
        for one in extents:
            if one.topic.topic_id not in deleted:
                self._note_overtaken(one)
        if not all(topic.lineage.is_final for topic in found.topics):
            await self._leaders.refresh_to_latest()  # a mirror may have been promoted before its last end was read
        return tuple(self._topic_backup(topic) for topic in found.topics if topic.topic_id not in deleted)

    def _passed(self, found: BackupEnds, offsets_of: Callable[[_Attempt], Mapping[LogId, int]]) -> set[bytes]:
        """Return the topics in which a log now starts above an offset of a lost attempt, read by that or not."""
        offsets = (one for attempt in self._lost_attempts for one in offsets_of(attempt).items())
        return {log.topic_id for log, offset in offsets if log in found.ends and found.ends[log].log_start > offset}

    def _urgency(self, extent: PartitionRange, overtaken: Set[bytes], moved: Set[bytes]) -> tuple[bool, ...]:
        """Rank a log. A lease holds compaction back, but not deletion, so needed records that may go come first.

        Since a lost attempt, deletion has taken needed records of the `overtaken` topics, and any of the `moved` ones.
        """
        config, topic_id = extent.topic.config, extent.topic.topic_id
        is_needed, is_leased = extent.log in self._attempt.needed, is_compacted(extent.topic)
        return (
            config.finished_retention_ms is not None or topic_id in overtaken,
            is_needed and topic_id in moved,
            is_needed and not is_leased,  # a compacted log is read from its start, which takes longer
            is_needed and "delete" in config.cleanup_policy,
            topic_id in moved,
            is_leased,
        )

    async def _save_newly_compacted(self, extents: Sequence[PartitionRange], deleted: set[bytes]) -> None:
        """Save those logs again whose topics have become compacted since their ends were read, if only for a while."""
        await self._leaders.refresh_to_latest()
        ends = await self._leaders.ask((one.log for one in extents), ends_lease=True)
        for one in extents:
            topic, now = self._leaders.topics.get(one.topic.topic_id, one.topic), ends.get(one.log)
            if is_compacted(topic):
                await self._save_unless_deleted(replace(one, topic=topic), deleted)
            elif (
                isinstance(now, LogEnd)
                and now.compaction.leader_epoch == one.at.compaction.leader_epoch  # a new leader assumes the worst
                and now.compaction.has_overtaken(one.at.stable)
            ):
                self._logs.forget(one.log)
                self._attempt.lose(one, COMPACTED)
                await self._save_unless_deleted(replace(one, at=now), deleted)

    def _topic_backup(self, topic: TopicDescription) -> TopicBackup:
        return TopicBackup(
            topic.name,
            topic.topic_id.hex(),
            topic.replication_factor,
            _saved_config(topic),
            tuple(self._logs.saved[LogId(topic.topic_id, at)] for at in range(len(topic.partitions))),
            lineage=str(self._leaders.topics.get(topic.topic_id, topic).lineage),
        )

    def _note_overtaken(self, extent: PartitionRange) -> None:
        """Tell the operator if the start of a log has passed an offset that was still to be read."""
        first, end = self._unsaved[extent.log], min(self._logs.saved[extent.log].log_start, extent.at.end)
        if first < end:
            self.progress.is_overtaken = True
            deleted = LostOffsets(*extent.named, first, end - 1)
            self._note(f"topic {deleted}: deleted while the backup ran, so it does not have them")

    async def _save_unless_deleted(self, extent: PartitionRange, deleted: set[bytes]) -> None:
        """Save a log, or add its topic to `deleted`."""
        if extent.topic.topic_id in deleted:
            return
        try:
            saved = await self._logs.save(extent, self._attempt.lose)
        except PenstockError:
            await self._leaders.refresh_to_latest()
            if extent.topic.topic_id in self._leaders.topics:
                raise
            deleted.add(extent.topic.topic_id)
            self.progress.is_overtaken = True
            self._note(f"topic {extent.topic.name} was deleted while the backup ran: its former records are left out")
            return
        if saved.log_start > self._attempt.needed.get(extent.log, saved.log_start):
            self._attempt.lose(extent, _UNPROCESSED)

    async def read_log(
        self, partition: TopicPartition, topic_id: bytes, position: ResumePosition, end: int
    ) -> AsyncGenerator[StoredBatch]:
        """Yield committed batches at the pace of the backup, and count them."""
        async with aclosing(self.paced(self.cluster.reader(partition, topic_id).read(position, end))) as batches:
            async for batch in batches:
                yield batch

    async def paced(self, batches: AsyncGenerator[StoredBatch]) -> AsyncGenerator[StoredBatch]:
        """Yield batches at the pace of the backup, and count them."""
        async with aclosing(batches):
            async for batch in batches:
                size, records = len(batch.kafka_batch or batch.batch), batch.last_offset + 1 - batch.base_offset
                self.progress.read_bytes += size
                self.progress.read_records += records
                yield batch
                wait_ms = self._limiter.wait_ms(size, self._now_ms())
                if wait_ms:
                    await asyncio.sleep(wait_ms / 1000)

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

    async def save_tier(self, partition: TopicPartition, topic_id: bytes, end: int | None) -> PartitionBackup:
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
        return saved_partitions[partition.partition].stable if partition.partition < len(saved_partitions) else None

    async def _save_tiers_alone(self, topics: Sequence[TopicDescription]) -> None:
        """Save as many tiers as possible after the backup has failed: one bad partition must not fill the disks."""

        async def save(target: tuple[TopicDescription, int]) -> None:
            with suppress(BackupError, PenstockError):  # the cluster's health report shows the failure
                await self.save_tier(TopicPartition(target[0].name, target[1]), target[0].topic_id, None)

        async def save_schemas() -> None:
            with suppress(BackupError, PenstockError):  # a take-over then uses up the ids in the records
                await self._save_metadata()

        tiered = [topic for topic in topics if topic.topic_id in self._tiered]
        if tiered:
            await self.repository.owner()  # if the location itself fails, this ends the attempt
        with_leader = [(topic, one.partition) for topic in tiered for one in topic.partitions if one.leader is not None]
        if with_leader:
            await save_schemas()  # before, since this run may be killed
            await for_each(with_leader, save, PARTITIONS_AT_ONCE)
            await save_schemas()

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


def _within(queue: QueueBackup, names: set[str]) -> QueueBackup:
    """Return a queue's entry for a backup that has only these topics."""
    others = sorted({*queue.other_topics, *(name for name in queue.topics if name not in names)})
    return replace(queue, topics=tuple(name for name in queue.topics if name in names), other_topics=tuple(others))


def _clamped(committed: GroupOffsetBackup, end: int) -> GroupOffsetBackup:
    """Return the committed offset, lowered to the partition's end in the backup if it is beyond that."""
    if committed.offset <= end:
        return committed
    return GroupOffsetBackup(committed.group, committed.topic, committed.partition, end, committed.metadata)
