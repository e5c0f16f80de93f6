"""Makes a backup: reads the cluster, writes what the repository does not have yet, and the manifest last.

The order of the reads makes the backup consistent (docs/replication-rules/backups.md). Committed offsets of groups and
the states of queues are read first, then the ends of all partitions (see `restore_point`), then the schemas, and
finally the records (see `log_saver`). A queue's job that was given up is in the queue's saved state, or in the
dead-letter topic, or in both. If a log no longer has what it had at its end, the backup begins again, and reuses what
it has written.

What cannot be read is saved as the "former" backup has it: the latest readable one in the repository.

If the repository is the nodes' `tier.location`, the backup also extends each tiered partition's "tier": its segments in
tiered storage, which nodes read old records from (see `tier_location`). Such a "location" has an "owner": the one
cluster that may write there.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence, Set
from contextlib import aclosing, suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from penstock.client.admin.descriptions import TopicDescription
from penstock.client.admin.queues import QueueSummary
from penstock.client.backup.calls.cluster import BackupAdmin, LogChangedError
from penstock.client.backup.calls.leaders import BackupLeaders, has_retention, is_compacted, logs_of
from penstock.client.backup.concurrency import for_each
from penstock.client.backup.create import positions
from penstock.client.backup.create.log_saver import ATTEMPTS, COMPACTED, LogSaver, PartitionRange
from penstock.client.backup.create.restore_point import BackupEnds, NoRestorePointError, RestorePointFinder
from penstock.client.backup.create.restoring_tiers import save_restoring
from penstock.client.backup.errors import (
    BackupError,
    DamagedObjectError,
    ObjectError,
    UnsavedLogError,
    may_be_intact,
    some,
)
from penstock.client.backup.formats.backup_format import (
    METADATA,
    SEGMENTS,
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
from penstock.client.backup.formats.log_end import LogEnd, LogId
from penstock.client.backup.locations.object_store import is_same_location
from penstock.client.backup.locations.repository import BackupRepository
from penstock.client.backup.plans import state_kinds as kinds
from penstock.client.backup.plans.backup_plan import (
    ResumePosition,
    chosen,
    former_partitions,
)
from penstock.client.backup.plans.queue_plan import saved_state, state_at_start
from penstock.client.backup.rate_limiter import ByteRateLimiter
from penstock.client.backup.tiers.carried_logs import NOTHING, carried
from penstock.client.backup.tiers.tier_job import TierWriter
from penstock.client.backup.tiers.tier_location import TierLocation, report
from penstock.client.backup.tiers.tier_recovery import save_later_records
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
COMMITS = 3
"""The most times that a run begins because another one has committed its catalog first."""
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
    """Whether the former backup may have what this one lacks: records trimmed meanwhile, or later positions."""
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
    unread: dict[str, Exception] = field(default_factory=dict)
    """The partitions, groups and queues that are saved as the former backup has them, each with the reason."""
    carried: dict[LogId, PartitionBackup] = field(default_factory=dict)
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

    def miss(self, what: str, error: Exception) -> None:
        """Note something that cannot be read. No further attempt follows, since each would wait for it."""
        self.is_last, self.unread[what] = True, error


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
        """Names and sizes of the objects that the repository has, but for those of tiers."""
        self.skips_missing = False
        self.manifest: BackupManifest | None = None
        """The backup, once it is made. `run` may raise afterwards, for what it lacks."""
        self._former_manifest: BackupManifest | None = None
        self._location: TierLocation | None = None
        self.has_tiers = False
        """Whether the repository is the cluster's `tier.location`, and in use as that."""
        self._leaders: BackupLeaders
        self._logs: LogSaver
        self._attempt = _Attempt(is_last=False)
        self._lost_attempts: list[_Attempt] = []
        self._unsaved: dict[LogId, int] = {}
        """The first offset of each log that the first attempt had to read."""
        self._lost: list[tuple[LostOffsets, str]] = []
        """It is told after the commit. Before, another run may have pruned what this one misses."""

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
        try:
            manifest = await self._run_until_committed(patterns, takes_over=takes_over)
            await self._finish(manifest)
        except (BackupError, PenstockError) as error:
            if self.has_tiers:
                await report(self.cluster, self.repository, failure=str(error))
            raise
        if self.has_tiers:
            await report(self.cluster, self.repository, failure="")
        return manifest

    async def _run_until_committed(self, patterns: Sequence[str], *, takes_over: bool) -> BackupManifest:
        for _ in range(COMMITS - 1):
            try:
                return await self._make(patterns, takes_over=takes_over)
            except (BackupError, PenstockError):
                if self._location is None or self._location.is_committed or not await self._location.is_overtaken():
                    raise
        return await self._make(patterns, takes_over=takes_over)

    async def _make(self, patterns: Sequence[str], *, takes_over: bool) -> BackupManifest:
        """Save everything, and the manifest last."""
        self._unsaved, self._lost, self._lost_attempts = {}, [], []
        self.repository.unreadable.clear()
        cluster_id = (await self.cluster.describe_cluster()).cluster_id
        all_topics = await self.cluster.list_topics()
        await self._open(cluster_id, all_topics, takes_over=takes_over)
        if patterns and not chosen([topic.name for topic in all_topics], patterns):
            raise BackupError(f"no topic matches {' or '.join(patterns)}")
        self.present = await self._readable(self._former_manifest)
        self._leaders = self.cluster.leaders()
        catalog = None if self._location is None else self._location.catalog
        self._logs = LogSaver(self, self._leaders, self._former_manifest, catalog)
        renewing = asyncio.create_task(self._leaders.renew_lease())
        try:
            manifest = await self._save_restore_point(cluster_id, patterns)
        finally:
            with cancelled_afterwards():
                await end_tasks([renewing])
        if self._location is not None:
            manifest = await self._commit(self._location, manifest)
        await self._check_complete(manifest)
        await self.repository.write_checked(path_of(manifest.name), encode_manifest(manifest))
        return manifest

    async def _finish(self, manifest: BackupManifest) -> None:
        """Let the records of a backup that is made leave the disks. Then raise an error for what has failed."""
        errors = [*self._attempt.unread.values()]
        if self._location is not None:
            await self._location.withdraw_if_late()
        self.manifest = manifest
        if self._location is not None:
            failures = await self._location.attach(self._leader_of)
            errors += [
                BackupError(f"backup {manifest.name} is made, but nodes cannot read it: {one}") for one in failures
            ]
        if self._attempt.unread:
            self._note(f"backup {manifest.name} is made, but has nothing new of {some([*self._attempt.unread])}")
        for error in errors:
            raise error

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
        if attempt.inexact or attempt.unread:  # a log may have got a later end, with later schemas
            await self._save_metadata()
        created_ms = self.cluster.now_ms()
        contents = attempt.metadata, attempt.topics, attempt.offsets, attempt.queues
        unread = [f"{some([*attempt.unread])} could not be read"] if attempt.unread else []
        inexact = tuple(dict.fromkeys([*unread, *attempt.inexact.values()]))
        return BackupManifest(
            name_at(created_ms), created_ms, cluster_id, *contents, inexact, is_incomplete=bool(unread)
        )

    async def _save_topics(self, before: Sequence[TopicDescription]) -> None:
        """Save the topics up to their ends, and fit offsets and queues to them."""
        attempt, queues = self._attempt, self._attempt.queues
        for log, error in attempt.found.unread.items():
            await self._carry(log, error)
        found = attempt.found
        offsets = positions.offsets_at(found, attempt.offsets, before)
        if found.inexact:
            attempt.is_last, attempt.inexact = True, {found.inexact: found.inexact}
        if found.held_up and (offsets or queues):
            offsets, queues = await self._earlier_positions(found, offsets, queues)
        attempt.needed = positions.first_needed(offsets, attempt.first_jobs, found)
        attempt.topics = await self._save(found)
        if attempt.found.held_up != found.held_up and (offsets or queues):  # a log has failed while it was read
            offsets, queues = await self._earlier_positions(attempt.found, offsets, queues)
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
                if may_be_intact(error) and await self.repository.owner() is not None:
                    raise  # it may have records that the cluster has lost, which only it would tell (rule 103)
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
        present = await self.repository.objects(SEGMENTS, METADATA)
        archived = set(await self.repository.archived(present if former is None else former.objects, present))
        if archived:
            text = f"the store has archived {len(archived):,} of the objects; what this backup needs is written again"
            self.progress.notes.append(f"{text}. Remove the bucket's rules by age, and use --keep")
        damaged = set() if self._location is None else self._location.inspection.damaged
        return {name: one.size for name, one in present.items() if name not in archived and name not in damaged}

    def _topics(self, present: Sequence[TopicDescription], patterns: Sequence[str]) -> list[TopicDescription]:
        names = set(chosen([topic.name for topic in present], patterns))
        if unselected_tiered := {topic.name for topic in present if self.is_tier(topic)} - names:
            # After a disaster only the last backup is restored or kept from pruning, so it must list every tier.
            names |= unselected_tiered
            self._note(f"a backup to this location has all tiered topics, so also {min(unselected_tiered)}")
        restoring = [topic.name for topic in present if topic.name in names and topic.config.restoring]
        for name in restoring:
            self._note(f"topic {name} is left out: it is being restored itself")
        return [topic for topic in present if topic.name in names and not topic.config.restoring]

    async def _committed(self) -> list[GroupOffsetBackup]:
        """Return the committed offsets of all groups. If a coordinator fails, those of the former backup stand in."""
        read: dict[str, list[GroupOffsetBackup]] = {}

        async def of(group_id: str) -> None:
            offsets = {}
            with suppress(UnknownGroupError):  # it was deleted meanwhile
                offsets = await self.cluster.group_offsets(group_id)
            read[group_id] = [
                GroupOffsetBackup(group_id, topic, partition, one.offset, one.metadata)
                for (topic, partition), one in sorted(offsets.items())
            ]

        former: list[GroupOffsetBackup] = []
        try:
            await for_each([one.group_id for one in await self.cluster.list_groups()], of, GROUPS_AT_ONCE)
        except PenstockError as error:
            self._attempt.miss("the offsets of groups", error)
            former = positions.former_offsets(self._former_manifest, await self.cluster.list_topics())
        return [one for _, offsets in sorted(read.items()) for one in offsets] + [
            one for one in former if one.group not in read
        ]

    async def _save_queues(self, topics: Sequence[TopicDescription], *, every: bool) -> tuple[QueueBackup, ...]:
        """Save the queues that have read these topics. With `every`, also save those that have read none of them."""
        partition_counts, names = {one.topic_id: len(one.partitions) for one in topics}, {one.name for one in topics}
        saved: dict[str, QueueBackup] = {}

        async def save(name: str, settings: Mapping[str, Any], pages: Sequence[QueueStatePage]) -> None:
            state, other_topics = saved_state(pages, partition_counts)
            if state.partitions or every:
                read = tuple(sorted({one.topic for one in state.partitions}))
                saved[name] = QueueBackup(name, settings, read, other_topics, await self._write_state(state))

        async def read(queue: QueueSummary) -> None:
            with suppress(UnknownQueueError):  # it was deleted meanwhile
                await save(queue.name, asdict(queue.settings), await self.cluster.read_queue_state(queue.name))

        try:
            listed = await self.cluster.list_queues()
            # A queue that was listed with an error may read these topics too.
            wanted = [one for one in listed if every or one.error is not None or not names.isdisjoint(one.topics)]
            await for_each(wanted, read, QUEUES_AT_ONCE)
        except UnknownCallError:  # the cluster's version has no queues
            return ()
        except PenstockError as error:
            self._attempt.miss("the state of queues", error)
            if (former := self._former_manifest) is not None:
                for queue in (one for one in former.queues if one.name not in saved):
                    await save(queue.name, queue.settings, [await self._former_state(queue, former)])
        return tuple(queue for _, queue in sorted(saved.items()))

    async def _former_state(self, queue: QueueBackup, former: BackupManifest) -> QueueStatePage:
        """Return a queue's state in the former backup. If that cannot be read, no job is done."""
        try:
            return QueueStatePage.FromString(await self.repository.read(METADATA + queue.state))
        except ObjectError as error:
            self._note(f"queue {queue.name} is saved with no job done, since its former state cannot be read: {error}")
            return state_at_start(queue, former)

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
        with suppress(PenstockError if self._attempt.unread else UnknownCallError):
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
        cause = "it may lack outputs" if found.held_up[0] in self._attempt.carried else "a transaction has stayed open"
        why = f"{cause}, so groups and queues are saved {where}"
        self._attempt.lose(self._leaders.name_of(found.held_up[0]), why)
        self.progress.is_overtaken = True
        former_queues, earlier = {one.name: one for one in former.queues} if former else {}, []
        for queue in queues:
            state = QueueStatePage.FromString(await self.repository.read(METADATA + queue.state))
            then = QueueStatePage()
            if former is not None and queue.name in former_queues:
                then = await self._former_state(former_queues[queue.name], former)
            earlier.append(replace(queue, state=await self._write_state(positions.earlier_state(state, then))))
        return positions.earlier_offsets(offsets, former, found), tuple(earlier)

    # ---- records

    async def _save(self, found: BackupEnds) -> tuple[TopicBackup, ...]:
        """Save all partitions, a few at a time. The first error ends it, unless its topic is deleted."""
        extents = [
            PartitionRange(topic, at, found.ends[LogId(topic.topic_id, at)])
            for topic in found.topics
            for at in range(len(topic.partitions))
            if LogId(topic.topic_id, at) not in self._attempt.carried
        ]
        for one in extents:
            first = self._logs.first_unsaved(one) if self._location is not None else one.at.log_start
            self._unsaved.setdefault(one.log, first)
        unread = sum(one.at.end - self._logs.first_unsaved(one) for one in extents)
        self.progress.total_records = self.progress.read_records + unread
        deleted = set[bytes]()
        self._leaders.session.metadata.want(topic.name for topic in found.topics)
        overtaken = self._passed(found, lambda attempt: attempt.needed)
        moved = self._passed(found, lambda attempt: {log: at.log_start for log, at in attempt.found.ends.items()})
        extents.sort(key=lambda one: self._urgency(one, overtaken, moved), reverse=True)
        await for_each(extents, lambda one: self._save_unless_deleted(one, deleted), PARTITIONS_AT_ONCE)
        extents = [one for one in extents if one.log not in self._attempt.carried]
        await self._save_newly_compacted([one for one in extents if not is_compacted(one.topic)], deleted)
        for one in extents:
            if one.topic.topic_id not in deleted and one.log not in self._attempt.carried:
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
                self._logs.forget(one)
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
            is_tier=self.is_tier(topic),
        )

    def _note_overtaken(self, extent: PartitionRange) -> None:
        """Tell the operator if the start of a log has passed an offset that was still to be read."""
        first, end = self._unsaved[extent.log], min(self._logs.saved[extent.log].log_start, extent.at.end)
        if first < end:
            self.progress.is_overtaken |= self._location is None or not has_retention(extent.topic)
            deleted = LostOffsets(*extent.named, first, end - 1)
            self._note(f"topic {deleted}: deleted while the backup ran, so it does not have them")

    async def _save_unless_deleted(self, extent: PartitionRange, deleted: set[bytes]) -> None:
        """Save a log, or keep what was saved before, or add its topic to `deleted`."""
        if extent.topic.topic_id in deleted:
            return
        if self._attempt.carried and self._leader_of(extent.log) is None:  # the election has been awaited once
            await self._carry(extent.log, BackupError(f"{extent} has no leader"))
            return
        try:
            saved = await self._logs.save(extent, self._attempt.lose)
        except (PenstockError, UnsavedLogError) as error:
            await self._leaders.refresh_to_latest()
            if extent.topic.topic_id in self._leaders.topics:
                await self._carry(extent.log, error)
                return
            deleted.add(extent.topic.topic_id)
            self.progress.is_overtaken = True
            self._note(f"topic {extent.topic.name} was deleted while the backup ran: its former records are left out")
            return
        if saved.log_start > self._attempt.needed.get(extent.log, saved.log_start):
            self._attempt.lose(extent, _UNPROCESSED)

    async def _carry(self, log: LogId, error: Exception) -> None:
        """Give a log that cannot be read what was saved of it before (rule 115)."""
        attempt, former = self._attempt, self._former_manifest
        logs = (
            next((one.partitions for one in former.topics if one.topic_id == log.topic_id.hex()), ()) if former else ()
        )
        saved = logs[log.partition] if log.partition < len(logs) else NOTHING
        if self._location is not None:
            saved = await carried(self._location, log, saved)
        elif former is not None and former.catalog:  # it is no longer the nodes' location
            saved = NOTHING
        attempt.miss(self._leaders.name_of(log), error)
        attempt.carried[log] = self._logs.saved[log] = saved
        ends = {**attempt.found.ends, log: LogEnd(saved.log_start, saved.end, saved.end)}
        attempt.found = attempt.found._replace(ends=ends, held_up=[log, *attempt.found.held_up])

    def _leader_of(self, log: LogId) -> int | None:
        topic = self._leaders.topics.get(log.topic_id)
        return None if topic is None else topic.partitions[log.partition].leader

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
        await self._write_counted(path, content)
        if self._location is not None:  # rule 95: records leave the disks only if their schemas are intact too
            try:
                await self.repository.read(path)
            except DamagedObjectError as error:
                if not may_be_intact(error):
                    await self.repository.store.delete([path])  # or else the next run would reuse it
                raise BackupError(f"the location does not return what was written: {error}") from error
        self.present[path] = len(content)

    async def _write_counted(self, path: str, content: bytes) -> None:
        await self.repository.store.write(path, content)
        self.repository.unreadable.pop(path, None)
        self.progress.written_bytes += len(content)
        self.progress.written_objects += 1

    async def _check_complete(self, manifest: BackupManifest) -> None:
        """Raise BackupError if objects of the manifest are gone: somebody may have pruned the repository meanwhile."""
        present = await self.repository.objects(SEGMENTS, METADATA)
        missing = [name for name in manifest.objects if name not in present and name in self.present]
        if missing:
            raise BackupError(f"{len(missing)} objects were deleted meanwhile, as {missing[0]}: run it again")

    # ---- tiers

    async def _open(self, cluster_id: str, topics: Sequence[TopicDescription], *, takes_over: bool) -> None:
        """Find the former backup, and the tiers to continue. At any other location, all get an ordinary backup."""
        self._location = None
        tiers, address = await self.cluster.list_tiers(), self.repository.address
        has_tiered = bool(tiers.tiers) or any(one.config.remote_storage for one in topics)
        is_location = is_same_location(address, tiers.location)
        self.has_tiers = is_location and has_tiered
        former = await self._former(cluster_id, takes_over=takes_over)
        if has_tiered and not is_location:
            where = f"read their tiers from {tiers.location}" if tiers.location else "have no tier.location"
            self._note(f"the nodes {where}, so this backup lets no record leave their disks")
        if (takes_over or self.has_tiers) and not (former and former.catalog):
            kept, now_ms = {*tiers.topic_ids}, self.cluster.now_ms()
            if takes_over or await self.repository.owner() == tiers.cluster_uuid:
                self.progress.notes += await save_later_records(self.repository, tiers.cluster_uuid, now_ms, kept)
                former = await self._former(cluster_id, takes_over=takes_over)
        if self.has_tiers or await self.repository.owner() is not None:
            self.progress.notes += await self.repository.claim(tiers.cluster_uuid, takes_over=takes_over)
            self.has_tiers = is_location
        self._former_manifest = former
        if self.has_tiers:
            await self._open_location(former)

    async def _open_location(self, former: BackupManifest | None) -> None:
        tiers = await self.cluster.list_tiers(is_latest=True)
        location = self._location = TierLocation(self.cluster, self.repository, tiers)
        location.inspection.checks_all = self.skips_missing
        try:
            await location.open(former, self._write_counted)
        finally:
            self.progress.notes += location.notes
        if location.has_gone_back:
            await self.hold_former("the cluster has gone back in time, and with it its tiers")
        if not location.can_attach:
            self._note("a node cannot read this version's tiers, so no record leaves the disks until all are upgraded")

    @property
    def location(self) -> TierLocation:
        """The run's work on the location of the tiers."""
        if self._location is None:
            raise BackupError(f"{self.repository.address} is not the nodes' tier.location")
        return self._location

    def is_tier(self, topic: TopicDescription) -> bool:
        """Return whether the nodes read a topic's old records from this repository."""
        if self._location is None:
            return False
        may_be_tiered = self._location.can_attach or not topic.config.mirror
        return (topic.config.remote_storage and may_be_tiered) or topic.topic_id in self._location.topic_ids

    async def _commit(self, location: TierLocation, manifest: BackupManifest) -> BackupManifest:
        """Write and commit the catalog, and return the manifest that names it."""
        starts = {
            LogId(bytes.fromhex(topic.topic_id), at): one.log_start
            for topic in manifest.topics
            for at, one in enumerate(topic.partitions)
        }
        restoring = await save_restoring(self, self._leaders, starts.keys())
        topics = self._leaders.topics.values()
        retentions = {one.topic_id: one.config.retention_ms for one in topics if has_retention(one)}
        self.progress.notes += await location.inspection.mend_indexes()
        state = await location.commit(starts | restoring, retentions)
        for lost, why in self._lost:
            self.progress.lost = merged([*self.progress.lost, lost])
            self._note(f"topic {lost}: {why}")
        size = sum(row.size_bytes for log, row in location.catalog.rows.items() if log in starts)
        name = name_at(state.name_ms)
        return replace(manifest, name=name, created_ms=state.created_ms, catalog=state.catalog, catalog_bytes=size)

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
                raise UnsavedLogError(f"{text} ({log.location or 'none'}): give all nodes the same")
            with suppress(LogChangedError):
                writer = TierWriter(self, partition, topic_id, log, previous)
                return await writer.save(log.last_stable_offset if end is None else min(end, log.last_stable_offset))
        raise UnsavedLogError(
            f"partition {partition.partition} of {partition.topic!r} changes faster than it can be read"
        )

    def _previous(self, partition: TopicPartition, topic_id: bytes) -> PartitionBackup | None:
        """Return the partition's entry in the former backup, if that has one that can be continued."""
        saved_partitions = former_partitions(self._former_manifest, topic_id.hex(), compacts=False)
        return saved_partitions[partition.partition].stable if partition.partition < len(saved_partitions) else None

    async def hold_former(self, reason: str) -> None:
        """Keep the previous backup from being pruned. `reason` is shown to the operator."""
        if self._former_manifest is not None:
            self._note(await self.repository.hold(self._former_manifest.name, reason))

    def note_lost(self, lost: LostOffsets, why: str) -> None:
        """Tell the operator of records that neither the disks nor the tier have."""
        self._lost.append((lost, why))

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
