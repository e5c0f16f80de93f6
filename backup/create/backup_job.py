"""Makes a backup: reads the cluster, writes what the repository does not have yet, and the manifest last.

The order of the reads makes the backup consistent (replication-rules/backups.md). Committed offsets of groups and
the states of queues are read first, then the ends of all partitions (see `restore_point`), then the schemas, and
finally the records (see `log_saver`). A queue's job that was given up is in the queue's saved state, or in the
dead-letter topic, or in both. If a log no longer has what it had at its end, the backup begins again, and reuses what
it has written.

`position_saver` saves the groups and queues, `topic_saver` the topics, and `destination` writes the objects.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.leaders import BackupLeaders
from penstock.backup.calls.reports import RunReporter
from penstock.backup.create import positions
from penstock.backup.create.attempt import BackupAttempt
from penstock.backup.create.destination import BackupDestination
from penstock.backup.create.position_saver import PositionSaver
from penstock.backup.create.progress import BackupProgress as BackupProgress
from penstock.backup.create.progress import PacedLogReader
from penstock.backup.create.restore_point import NoRestorePointError, RestorePointFinder
from penstock.backup.create.topic_saver import TopicSaver, leader_of
from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import (
    METADATA,
    BackupManifest,
    GroupOffsetBackup,
    QueueBackup,
    encode_manifest,
    name_at,
    name_of,
    path_of,
)
from penstock.backup.locations import pins
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import state_kinds as kinds
from penstock.backup.plans.backup_plan import absent, chosen
from penstock.backup.plans.metadata_plan import MetadataEntries
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.tiers.tier_location import TierLocation
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.tasks import cancelled_afterwards, end_tasks
from penstock.protocol.errors import PenstockError
from penstock.protocol.wording import some
from penstock.v1 import backup_service_pb2

RESTORE_POINTS = 3
"""The most restore points that one backup tries to save. With the last one it goes on whatever happens to it."""
COMMITS = 3
"""The most times that a run begins because another one has committed its catalog first."""


class BackupJob:
    """The job that makes one backup."""

    def __init__(
        self,
        cluster: BackupAdmin,
        place: BackupRepository,
        pace: ByteRateLimiter,
        now_ms: Callable[[], float],
        every_ms: int = 0,
    ) -> None:
        """`place` receives the backup, `pace` limits how fast logs are read, and `now_ms` is a monotonic clock.

        `every_ms` is the interval of the service whose run this is.
        """
        self.reporter = RunReporter(cluster, place.address, every_ms)
        self.progress = BackupProgress()
        self.cluster = cluster
        self.repository = place
        self.manifest: BackupManifest | None = None
        """The backup, once it is made. `run` may raise afterwards, for what it lacks."""
        self._reader = PacedLogReader(cluster, self.progress, pace, now_ms)
        self._skips_missing = False
        self._absent: list[str] = []
        """The topics that were named, and do not exist."""
        self._attempt = BackupAttempt(is_last=False)
        # These are replaced when the run begins again.
        self.destination = self._new_destination()
        self._leaders: BackupLeaders
        self._topic_saver: TopicSaver

    @property
    def has_tiers(self) -> bool:
        """Whether the repository is the cluster's `tier.location`, and in use as that."""
        return self.destination.has_tiers

    @property
    def is_whole(self) -> bool:
        """Whether the backup that `run` has returned is a restore point with all that it should have.

        Deleted topics and records that have expired or were processed do not count, nor that a mirror's copies have no
        restore points.
        """
        return not (self._attempt.inexact or self._absent or self.progress.lost or self.progress.trimmed)

    @property
    def location(self) -> TierLocation:
        """The run's work on the location of the tiers."""
        return self.destination.location

    def _new_destination(self) -> BackupDestination:
        return BackupDestination(self.cluster, self.repository, self.progress, self._reader)

    async def run(
        self, patterns: Sequence[str], *, takes_over: bool = False, skips_missing: bool = False
    ) -> BackupManifest:
        """Back up the topics that match `patterns`. Raises BackupError and PenstockError.

        With `takes_over`, this cluster inherits the backups and tiers of others, which are gone. With `skips_missing`,
        readers will skip the records of segments that a tier has lost.
        """
        self._skips_missing = skips_missing
        try:
            async with self.reporter.running(self.activity):
                await self.cluster.check_administrator()
                await self.cluster.check_own_addresses()
                manifest = await self._run_until_committed(patterns, takes_over=takes_over)
                await self._finish(manifest)
        except (BackupError, PenstockError, OSError) as error:
            await self.reporter.ended(self.manifest.name if self.manifest else "", str(error), has_tiers=self.has_tiers)
            raise
        await self.reporter.ended(manifest.name, "", has_tiers=self.has_tiers)
        return manifest

    def activity(self) -> object:
        """Return a value that changes as long as the cluster or the location answers the run."""
        return self.progress.read_bytes, self.progress.written_objects, self.repository.reads

    async def _run_until_committed(self, patterns: Sequence[str], *, takes_over: bool) -> BackupManifest:
        for _ in range(COMMITS - 1):
            try:
                return await self._make(patterns, takes_over=takes_over)
            except BackupError, PenstockError:
                tiers = self.destination.tiers
                if tiers is None or tiers.is_committed or not await tiers.is_overtaken():
                    raise
        return await self._make(patterns, takes_over=takes_over)

    async def _make(self, patterns: Sequence[str], *, takes_over: bool) -> BackupManifest:
        """Save everything, and the manifest last."""
        destination = self.destination = self._new_destination()
        destination.skips_missing = self._skips_missing
        self.repository.unreadable.clear()
        cluster_id = (await self.cluster.describe_cluster()).cluster_id
        all_topics = await self.cluster.list_topics()
        await destination.open(cluster_id, all_topics, takes_over=takes_over)
        names = [topic.name for topic in all_topics]
        if patterns and not chosen(names, patterns):
            raise BackupError(f"no topic matches {' or '.join(patterns)}")
        self._absent = absent(names, patterns)
        for name in self._absent:
            self.progress.note(f"topic {name} is left out: it does not exist")
        async with pins.writing(self.repository, destination.former):
            destination.present = await destination.reusable(destination.former)
            manifest = destination.placed(await self._save_contents(cluster_id, patterns))
            if destination.tiers is not None:
                manifest = await destination.commit(self._leaders, manifest)
            await destination.check_complete(manifest)
            await self.repository.write_checked(path_of(manifest.name), encode_manifest(manifest))
        return manifest

    async def _save_contents(self, cluster_id: str, patterns: Sequence[str]) -> BackupManifest:
        self._leaders = self.cluster.leaders()
        self._topic_saver = TopicSaver(self.destination, self._leaders)
        renewing = asyncio.create_task(self._leaders.renew_safepoint())
        try:
            return await self._save_restore_point(cluster_id, patterns)
        finally:
            with cancelled_afterwards():
                await end_tasks([renewing])

    async def _finish(self, manifest: BackupManifest) -> None:
        """Let the records of a backup that is made leave the disks. Then raise an error for what has failed."""
        errors = [*self._attempt.unread.values()]
        if self.destination.tiers is not None:
            await self.destination.tiers.withdraw_if_late()
        self.manifest = manifest
        if self.destination.tiers is not None:
            failures = await self.destination.tiers.attach(lambda log: leader_of(self._leaders, log))
            errors += [
                BackupError(f"backup {manifest.name} is made, but nodes cannot read it: {one}") for one in failures
            ]
        if self._attempt.unread:
            self.progress.note(
                f"backup {manifest.name} is made, but has nothing new of {some([*self._attempt.unread])}"
            )
        for error in errors:
            raise error

    async def _save_restore_point(self, cluster_id: str, patterns: Sequence[str]) -> BackupManifest:
        for _ in range(RESTORE_POINTS - 1):
            self._attempt = BackupAttempt(is_last=False)
            with suppress(NoRestorePointError):
                return await self._save_all(cluster_id, patterns)
        self._attempt = BackupAttempt(is_last=True)
        return await self._save_all(cluster_id, patterns)

    async def _save_all(self, cluster_id: str, patterns: Sequence[str]) -> BackupManifest:
        """Save all but the manifest. Raises NoRestorePointError."""
        attempt, before = self._attempt, self._topics(await self.cluster.list_topics(), patterns)
        saver = PositionSaver(self.destination, self._leaders, attempt)
        self._topic_saver.begin(attempt)

        async def queues() -> None:
            attempt.queues = await saver.save_queues(before, every=not patterns)

        async def offsets() -> None:
            attempt.offsets = tuple(await saver.committed())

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
        await self._save_topics(before, saver)
        if attempt.inexact or attempt.unread or attempt.mirrored:  # a log may have got a later end, with later schemas
            await self._save_metadata()
        self.progress.trimmed = attempt.trimmed
        self.progress.is_overtaken |= bool(attempt.inexact)
        created_ms = self.cluster.now_ms()
        contents = attempt.metadata, attempt.topics, attempt.offsets, attempt.queues
        unread = [f"{some([*attempt.unread])} could not be read"] if attempt.unread else []
        copies = [f"topic {name!r} is a mirror's copy" for name in attempt.mirrored[:1]]
        inexact = tuple(dict.fromkeys([*unread, *attempt.inexact.values(), *copies]))
        manifest = BackupManifest(name_at(created_ms), created_ms, cluster_id, *contents, inexact)
        return replace(manifest, is_incomplete=bool(unread), clusters=attempt.clusters, omitted=self._omitted())

    def _omitted(self) -> tuple[str, ...]:
        """Return the ids of the topics that exist and are not saved, and of those that a restore is bringing back."""
        topics = self._leaders.topics.values()
        returning = (one.topic_id for topic in topics if topic.config.restoring for one in topic.lineage.ancestors)
        ids = {one.hex() for one in (*self._leaders.topics, *returning)}
        return tuple(sorted(ids.difference(topic.topic_id for topic in self._attempt.topics)))

    async def _save_topics(self, before: Sequence[TopicDescription], saver: PositionSaver) -> None:
        """Save the topics up to their ends, and fit offsets and queues to them."""
        attempt, queues = self._attempt, self._attempt.queues
        for log, error in attempt.found.unread.items():
            await self._topic_saver.carry(log, error)
        found = attempt.found
        offsets = positions.offsets_at(found, attempt.offsets, before)
        if found.inexact:
            attempt.is_last, attempt.inexact = True, {found.inexact: found.inexact}
        if found.held_up and (offsets or queues):
            offsets, queues = await saver.earlier_positions(found, offsets, queues)
        attempt.needed = positions.first_needed(offsets, attempt.first_jobs, found)
        attempt.in_use = positions.lowest(offsets, attempt.first_jobs, found).keys()
        attempt.topics = await self._topic_saver.save(found)
        if attempt.found.held_up != found.held_up and (offsets or queues):  # a log has failed while it was read
            offsets, queues = await saver.earlier_positions(attempt.found, offsets, queues)
        names = {topic.name for topic in attempt.topics}
        saved = self._topic_saver.logs.saved
        offsets = await saver.after_deletions(offsets, [one for one in found.topics if one.name in names], saved)
        kept = [_clamped(one, saved[key[1]].end) for key, one in offsets.items() if one.topic in names]
        attempt.offsets, attempt.queues = tuple(kept), tuple(_within(queue, names) for queue in queues)
        attempt.mirrored = [one.name for one in found.topics if one.config.mirror]

    async def _save_metadata(self) -> None:
        entries = await self.cluster.read_metadata()
        metadata = backup_service_pb2.RestoreMetadataRequest(entries=entries).SerializeToString()
        self._attempt.metadata, self._attempt.clusters = name_of(metadata), tuple(MetadataEntries(entries).clusters)
        await self.destination.write(METADATA + self._attempt.metadata, metadata)

    def _topics(self, present: Sequence[TopicDescription], patterns: Sequence[str]) -> list[TopicDescription]:
        names = set(chosen([topic.name for topic in present], patterns))
        if unselected_tiered := {topic.name for topic in present if self.destination.is_tier(topic)} - names:
            # After a disaster only the last backup is restored or kept from pruning, so it must list every tier.
            names |= unselected_tiered
            self.progress.note(f"a backup to this location has all tiered topics, so also {min(unselected_tiered)}")
        restoring = [topic.name for topic in present if topic.name in names and topic.config.restoring]
        for name in restoring:
            self.progress.note(f"topic {name} is left out: it is being restored itself")
        return [topic for topic in present if topic.name in names and not topic.config.restoring]


def _within(queue: QueueBackup, names: set[str]) -> QueueBackup:
    """Return a queue's entry for a backup that has only these topics."""
    others = sorted({*queue.other_topics, *(name for name in queue.topics if name not in names)})
    return replace(queue, topics=tuple(name for name in queue.topics if name in names), other_topics=tuple(others))


def _clamped(committed: GroupOffsetBackup, end: int) -> GroupOffsetBackup:
    """Return the committed offset, lowered to the partition's end in the backup if it is beyond that."""
    if committed.offset <= end:
        return committed
    return GroupOffsetBackup(committed.group, committed.topic, committed.partition, end, committed.metadata)
