"""A location as one backup writes to it: the backup that it continues, the objects that it reuses, and its catalog.

If the location is the nodes' `tier.location`, the backup also extends each tiered partition's "tier": its segments in
tiered storage, which nodes read old records from (see `tier_location`). Only one cluster, the "owner", may write there.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from dataclasses import replace

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.calls.leaders import BackupLeaders, has_retention
from penstock.backup.calls.log_reader import LogChangedError
from penstock.backup.create.log_saver import ATTEMPTS
from penstock.backup.create.progress import BackupProgress, PacedLogReader
from penstock.backup.create.restoring_tiers import save_restoring
from penstock.backup.errors import BackupError, DamagedObjectError, ObjectError, UnsavedLogError, may_be_intact
from penstock.backup.formats.backup_format import (
    MAX_EARLIER,
    METADATA,
    SEGMENTS,
    TIER,
    BackupManifest,
    LostOffsets,
    PartitionBackup,
    merged,
    name_at,
    path_of,
    time_of,
)
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_format import spare_of
from penstock.backup.locations.object_store import is_same_location
from penstock.backup.locations.repository import BackupRepository, incomplete, names_in
from penstock.backup.plans.backup_plan import ResumePosition, former_partitions
from penstock.backup.plans.expiry import last_without_successor
from penstock.backup.tiers.tier_job import TierWriter
from penstock.backup.tiers.tier_location import TierLocation
from penstock.backup.tiers.tier_recovery import save_later_records
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.records import TopicPartition
from penstock.internal.v1.data_pb2 import StoredBatch

OTHERS_PASSED = 100
"""The search for the cluster's own last backup passes at most this many of other clusters."""


class BackupDestination:
    """The writer of one backup's objects. All methods raise BackupError and PenstockError."""

    def __init__(
        self, cluster: BackupAdmin, repository: BackupRepository, progress: BackupProgress, reader: PacedLogReader
    ) -> None:
        self.cluster = cluster
        self.repository = repository
        self.progress = progress
        self.reader = reader
        self.skips_missing = False
        self.former: BackupManifest | None = None
        """The backup that this one continues."""
        self.present: dict[str, int] = {}
        """Names and sizes of the objects that the repository has, but for those of tiers."""
        self.has_tiers = False
        """Whether the repository is the cluster's `tier.location`, and in use as that."""
        self.tiers: TierLocation | None = None
        self._earlier: list[str] = []
        """The names of the location's backups."""
        self._taken_over = ""
        self._lost: list[tuple[LostOffsets, str]] = []
        """It is told after the commit. Before, another run may have pruned what this one misses."""

    async def open(self, cluster_id: str, topics: Sequence[TopicDescription], *, takes_over: bool) -> None:
        """Find the former backup, and the tiers to continue. At any other location, all get an ordinary backup."""
        tiers, address = await self.cluster.list_tiers(), self.repository.address
        has_tiered = bool(tiers.tiers) or any(one.config.remote_storage for one in topics)
        is_location = is_same_location(address, tiers.location)
        self.has_tiers = is_location and has_tiered
        former = await self._former(cluster_id, takes_over=takes_over)
        if self.has_tiers and not self.skips_missing:
            await self._check_known_location(former)
        if has_tiered and not is_location:
            where = f"read their tiers from {tiers.location}" if tiers.location else "have no tier.location"
            self.progress.note(f"the nodes {where}, so this backup lets no record leave their disks")
        if (takes_over or self.has_tiers) and not (former and former.catalog):
            kept, now_ms = {*tiers.topic_ids}, self.cluster.now_ms()
            if takes_over or await self.repository.owner() == tiers.cluster_uuid:
                self.progress.notes += await save_later_records(self.repository, tiers.cluster_uuid, now_ms, kept)
                former = await self._former(cluster_id, takes_over=takes_over)
        former = await self._succeed(former, tiers.cluster_uuid, topics, takes_over=takes_over)
        if self.has_tiers or await self.repository.owner() is not None:
            self.progress.notes += await self.repository.claim(tiers.cluster_uuid, takes_over=takes_over)
            self.has_tiers = is_location
        self.former = former
        if self.has_tiers:
            await self._open_location(former)

    async def _former(self, cluster_id: str, *, takes_over: bool = False) -> BackupManifest | None:
        """Return the last backup that can be read. A damaged one must not prevent new ones."""
        names = self._earlier = await self.repository.names()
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
            unlisted = dict.fromkeys(map(path_of, {*former.earlier}.difference(names)))
            self._earlier = sorted([*names, *names_in(await self.repository.with_unlisted(unlisted, {}))])
            return former
        if names and await self.repository.owner() is None:  # a location with tiers must go on receiving them
            raise BackupError(f"{self.progress.notes[0]}. No other can be read: use another folder or prefix")
        return None

    async def _check_known_location(self, former: BackupManifest | None) -> None:
        """Raise BackupError if the cluster has had tiers here, and the location shows no sign of them (rule 121)."""
        tiers = await self.cluster.list_tiers(is_latest=True)
        known = tiers.state.catalog or next((one.index for one in tiers.tiers if one.index), "")
        signs = [await self.repository.owner() is not None, former is not None]
        if not known or all(signs):
            return
        if not any(signs) or not (await self.repository.exists(known) or await self.repository.exists(spare_of(known))):
            text = f"{self.repository.address} lacks the tiers that this cluster has saved, so nothing was written"
            advice = "Mount the folder, check the bucket's settings, or copy the former location there"
            way_out = (
                "Only if it is lost for good, run once with --skip-missing, which gives up what has left the disks"
            )
            raise BackupError(f"{text}. {advice}. {way_out}")

    async def _succeed(
        self, latest: BackupManifest | None, cluster_uuid: str, topics: Sequence[TopicDescription], *, takes_over: bool
    ) -> BackupManifest | None:
        """Return the backup to continue. That of another cluster is continued only if the location is taken over."""
        if latest is None:
            return None
        topic_ids = {one.topic_id.hex() for one in topics}

        def is_own(one: BackupManifest) -> bool:
            has_own_topic = any(topic.topic_id in topic_ids for topic in one.topics)
            return has_own_topic or (one.clusters[0] == cluster_uuid if one.clusters else not one.topics)

        if takes_over:
            manifests = await self._read_or_hold()
            is_claimed = await self.repository.owner() not in {None, cluster_uuid}  # the claim holds the latest one
            for name in last_without_successor(manifests.values()):
                if not is_own(manifests[name]) and not (is_claimed and name == latest.name):
                    self.progress.note(await self.repository.hold(name, "it has the last state of a former cluster"))
            self._taken_over = latest.name
            return latest
        if is_own(latest):
            self._taken_over = latest.taken_over
            return latest
        if latest.indexes and await self.repository.owner() is not None:  # a restore has taken its tiers over
            return latest
        own = await self.repository.latest_where(self._earlier[-OTHERS_PASSED:], is_own)
        self._taken_over = "" if own is None else own.taken_over
        return own

    async def _read_or_hold(self) -> dict[str, BackupManifest]:
        """Return the location's manifests. Hold those that the store may return later: any may be a cluster's last."""
        manifests = {}
        for name in self._earlier:
            try:
                manifests[name] = await self.repository.manifest(name)
            except ObjectError as error:
                if may_be_intact(error):
                    reason = "it could not be read at a take-over, and may have the last state of a former cluster"
                    self.progress.note(await self.repository.hold(name, reason))
        return manifests

    def placed(self, manifest: BackupManifest) -> BackupManifest:
        """Return a manifest with its place among the location's backups. Names rise, whatever the clock does."""
        name_ms = max([manifest.created_ms, *(time_of(name) + 1 for name in self._earlier[-1:])])
        earlier = tuple(self._earlier[-MAX_EARLIER:])
        return replace(manifest, name=name_at(name_ms), earlier=earlier, taken_over=self._taken_over)

    async def reusable(self, former: BackupManifest | None) -> dict[str, int]:
        """Return the sizes of the objects that the new backup can reuse."""
        present = await self.repository.objects(SEGMENTS, METADATA)
        if former is not None:
            reused = {path: size for path, size in former.objects.items() if not path.startswith(TIER)}
            present = await self.repository.with_unlisted(reused, present)
        archived = set(await self.repository.archived(present if former is None else former.objects, present))
        if archived:
            text = f"the store has archived {len(archived):,} of the objects; what this backup needs is written again"
            self.progress.notes.append(f"{text}. Remove the bucket's rules by age, and use --keep")
        damaged = set() if self.tiers is None else self.tiers.inspection.damaged
        return {name: one.size for name, one in present.items() if name not in archived and name not in damaged}

    async def write(self, path: str, content: bytes) -> None:
        """Write an object, unless the repository has it."""
        if self.present.get(path) == len(content):
            return
        await self._write_counted(path, content)
        if self.tiers is not None:  # rule 95: records leave the disks only if their schemas are intact too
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

    async def check_complete(self, manifest: BackupManifest) -> None:
        """Raise BackupError if objects of the manifest are gone or truncated, since it would replace whole backups."""
        wanted = {path: self.present[path] for path in manifest.objects if path in self.present}
        present = await self.repository.with_unlisted(wanted, await self.repository.objects(SEGMENTS, METADATA))
        if errors := incomplete(wanted, present):
            raise BackupError(f"{len(errors)} objects were deleted or damaged meanwhile ({errors[0]}): run it again")

    async def _open_location(self, former: BackupManifest | None) -> None:
        tiers = await self.cluster.list_tiers(is_latest=True)
        location = self.tiers = TierLocation(self.cluster, self.repository, tiers)
        location.inspection.checks_all = self.skips_missing
        try:
            await location.open(former, self._write_counted)
        finally:
            self.progress.notes += location.notes
        if location.has_gone_back:
            await self.hold_former("the cluster has gone back in time, and with it its tiers")

    def read_log(
        self, partition: TopicPartition, topic_id: bytes, position: ResumePosition, end: int
    ) -> AsyncGenerator[StoredBatch]:
        """Yield committed batches at the pace of the backup."""
        return self.reader.read_log(partition, topic_id, position, end)

    @property
    def location(self) -> TierLocation:
        """The run's work on the location of the tiers."""
        if self.tiers is None:
            raise BackupError(f"{self.repository.address} is not the nodes' tier.location")
        return self.tiers

    def is_tier(self, topic: TopicDescription) -> bool:
        """Return whether the nodes read a topic's old records from this repository."""
        if self.tiers is None:
            return False
        return topic.config.remote_storage or topic.topic_id in self.tiers.topic_ids

    async def commit(self, leaders: BackupLeaders, manifest: BackupManifest) -> BackupManifest:
        """Write and commit the catalog, and return the manifest that names it."""
        location = self.location
        starts = {
            LogId(bytes.fromhex(topic.topic_id), at): one.log_start
            for topic in manifest.topics
            for at, one in enumerate(topic.partitions)
        }
        restoring = await save_restoring(self, leaders, starts.keys())
        topics = leaders.topics.values()
        retentions = {one.topic_id: one.config.retention_ms for one in topics if has_retention(one)}
        self.progress.notes += await location.inspection.mend_indexes()
        state = await location.commit(starts | restoring, retentions, time_of(manifest.name))
        for lost, why in self._lost:
            self.progress.lost = merged([*self.progress.lost, lost])
            self.progress.note(f"topic {lost}: {why}")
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
        saved_partitions = former_partitions(self.former, topic_id.hex(), compacts=False)
        return saved_partitions[partition.partition].stable if partition.partition < len(saved_partitions) else None

    async def hold_former(self, reason: str) -> None:
        """Keep the previous backup from being pruned. `reason` is shown to the operator."""
        if self.former is not None:
            self.progress.note(await self.repository.hold(self.former.name, reason))

    def note_lost(self, lost: LostOffsets, why: str) -> None:
        """Tell the operator of records that neither the disks nor the tier have."""
        self._lost.append((lost, why))
