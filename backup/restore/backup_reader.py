"""Reads one backup for a restore: checks that it is complete, and returns its batches or what is left of them.

`pruning_follower` finds the records of a backup that is pruned meanwhile.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import aclosing, suppress

from penstock.backup.concurrency import for_each
from penstock.backup.errors import (
    NAMED,
    ArchivedObjectError,
    BackupError,
    DamagedObjectError,
    may_be_intact,
)
from penstock.backup.formats.backup_format import (
    METADATA,
    SEGMENTS,
    BackupManifest,
    BackupSegment,
    LostOffsets,
    QueueBackup,
    gaps,
    lost_in,
    merged,
    without_gaps,
)
from penstock.backup.formats.tier_catalog import IndexRow
from penstock.backup.formats.tier_format import SHARED
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import BackupRepository, incomplete
from penstock.backup.locations.stored_segments import SavedLogs, StoredSegment
from penstock.backup.locations.tier_listing import list_named, list_prefixes
from penstock.backup.plans.backup_plan import StoredObjectInfo
from penstock.backup.plans.metadata_plan import MetadataEntries
from penstock.backup.plans.queue_plan import state_at_start
from penstock.backup.plans.restore_plan import PartitionToRestore, TopicToRestore, logs_of
from penstock.backup.plans.schema_ids import SchemaIdFinder
from penstock.backup.restore.pruning_follower import PruningFollower
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.v1.backup_service_pb2 import RestoreMetadataRequest
from penstock.v1.queue_service_pb2 import QueueStatePage

PARTITIONS_AT_ONCE = 4
ALL_IDS = 2**31 - 1
"""A registry that cannot be read may have given out this many schema ids."""


class BackupReader:
    """A reader of one backup for a restore. All methods raise BackupError.

    Damage ends the restore. With `skips_damaged`, the damaged parts are left out and listed instead. So are objects
    that are archived or that a disk fails to read, although they may be intact.
    """

    def __init__(self, place: BackupRepository, manifest: BackupManifest, *, skips_damaged: bool) -> None:
        self.lost: list[LostOffsets] = []
        """The offsets that were left out so far."""
        self._skipped_intact = ""
        """The first object that was left out although it may be intact."""
        self._on_skipped: Callable[[str], Awaitable[None]] | None = None
        self.lacks_metadata = False
        self.lost_queues: dict[str, None] = {}
        self._repository = place
        self._manifest = manifest
        self._skips_damaged = skips_damaged
        self._logs = SavedLogs(manifest, None, IndexReader(place))
        self._follower = PruningFollower(place, manifest, self._logs.indexes)

    @property
    def deleted(self) -> dict[tuple[str, int], int]:
        """The later start of each log whose first records were deleted from the location while it was read."""
        return self._follower.deleted

    async def open(self) -> None:
        """Read the catalog, if the backup has one. Without it no record can be found, so that is never skipped."""
        try:
            self._logs = await SavedLogs.open(self._manifest, self._logs.indexes)
        except DamagedObjectError as error:
            text = f"backup {self._manifest.name} has lost both copies of its catalog, or was just pruned: {error}"
            raise BackupError(f"{text}. Nothing was changed. Put one back, or choose another with --backup") from error

    def row(self, log: PartitionToRestore) -> IndexRow:
        """Return what the catalog has of a log."""
        return self._logs.row(log.topic_id, log.partition)

    def _segments(self, log: PartitionToRestore, offset: int) -> AsyncGenerator[StoredSegment]:
        return self._logs.segments(log.topic_id, log.partition, log.saved, offset)

    async def check(self, logs: Sequence[PartitionToRestore]) -> None:
        """Look for segments that are missing, truncated or archived. Other damage shows when they are read."""
        shared = await self._repository.objects(SEGMENTS)
        shared |= await list_prefixes(self._repository.store, [SHARED] if self._manifest.catalog else [])
        listed = {one.path: one.size for log in logs for one in log.saved.segments if one.path.startswith(SEGMENTS)}
        listed |= {} if self._logs.catalog is None else self._logs.catalog.packs
        problems, damaged = await self._problems(listed, shared), list[DamagedObjectError]()

        async def check(log: PartitionToRestore) -> None:
            segments = [one async for one in self._segments(log, 0)]
            wanted = {one.path: one.object_bytes for one in segments if one.path not in listed}
            found = await self._problems(wanted, await list_named(self._repository.store, wanted))
            for segment in segments:
                error = problems.get(segment.path) or found.get(segment.path)
                error = await self._index_problem(segment) if segment.is_index else error
                if not error or (len(damaged) > NAMED and not self._skips_damaged):  # a refusal names only the first
                    continue
                if not await self._follower.switch_if_pruned(None):
                    damaged.append(error)
                    await self._note_skipped(error)
                    self._note(await self._lost(log, segment))

        await for_each(logs, check, PARTITIONS_AT_ONCE)
        if damaged and not self._skips_damaged:
            raise await self._refusal(damaged[0], self.lost)

    async def _index_problem(self, segment: StoredSegment) -> DamagedObjectError | None:
        """Return why an index is lost. One that may come back is not skipped, since it stands for many segments."""
        try:
            await segment.read(self._repository)
        except DamagedObjectError as error:
            if may_be_intact(error):
                raise
            return error
        return None

    async def _problems(
        self, wanted: dict[str, int], stored: dict[str, StoredObjectInfo]
    ) -> dict[str, DamagedObjectError]:
        listed = {name: stored[name] for name in wanted.keys() & stored.keys()}
        present = await self._repository.with_unlisted(wanted, listed)
        errors = [
            *incomplete(wanted, present),
            *map(ArchivedObjectError, await self._repository.archived(wanted, present)),
        ]
        return {error.name: error for error in errors}

    async def metadata(self) -> Sequence[bytes]:
        """Return the entries for users, ACLs, limits and schemas."""
        try:
            content = await self._repository.read(METADATA + self._manifest.metadata)
        except DamagedObjectError as error:
            if not self._skips_damaged:
                raise await self._refusal(error, ["users, ACLs, limits and schemas"]) from error
            await self._note_skipped(error)
            self.lacks_metadata = True
            return ()
        return RestoreMetadataRequest.FromString(content).entries

    async def metadata_if_whole(self, topics: Sequence[TopicToRestore] = ()) -> Sequence[bytes] | None:
        """Return the same, or None if it is damaged. A restore without metadata does not depend on it.

        If it may be intact, it is awaited for `topics` whose records name schemas: others would get their ids.
        """
        try:
            content = await self._repository.read(METADATA + self._manifest.metadata)
        except DamagedObjectError as error:
            if may_be_intact(error) and (used := await self.schema_ids(topics, MetadataEntries(), (), ALL_IDS)):
                if not self._skips_damaged:
                    raise await self._refusal(error, [f"the schemas of topic {min(used.values())}"]) from error
                await self._note_skipped(error)
            return None
        return RestoreMetadataRequest.FromString(content).entries

    async def schema_ids(
        self, topics: Sequence[TopicToRestore], saved: MetadataEntries, wanted: Collection[int], later_ids: int = 0
    ) -> dict[int, str]:
        """Read all records of the topics. Return the ids that SchemaIdFinder finds, each with a topic that has it."""
        finders = {name: SchemaIdFinder(topic.name, saved, wanted, later_ids) for topic, name in topics}

        async def search(log: PartitionToRestore) -> None:
            async with aclosing(self.log_batches(log, self.first_offset(log), 0)) as segments:
                async for batches in segments:
                    finders[log.topic].add(batches, log.saved.log_start)

        await for_each(logs_of(topics), search, PARTITIONS_AT_ONCE)
        return {schema_id: topic.name for topic, name in topics for schema_id in finders[name].ids}

    async def queue_state(self, queue: QueueBackup) -> QueueStatePage:
        """Return which jobs of a queue are done. If that is lost and damage may be skipped, none counts as done."""
        try:
            return QueueStatePage.FromString(await self._repository.read(METADATA + queue.state))
        except DamagedObjectError as error:
            if not self._skips_damaged:
                raise self._damaged(error, [f"which jobs of queue {queue.name!r} are done"]) from error
            await self._note_skipped(error)
            self.lost_queues[queue.name] = None
            return state_at_start(queue, self._manifest)

    # ---- records

    def first_offset(self, log: PartitionToRestore) -> int:
        """Return where the first segment of a log begins, or its end if it has none."""
        starts = [one.start for one in log.saved.segments[:1]] + [one.start for one in self.row(log).entries[:1]]
        return min(starts, default=log.saved.end)

    async def log_batches(
        self, log: PartitionToRestore, log_end: int, reads_from: int
    ) -> AsyncGenerator[Sequence[StoredBatch]]:
        """Yield the batches that continue a log which ends at `log_end`, a segment at a time.

        Earlier segments are read from `reads_from` on, to report damage that an interrupted restore has skipped.
        """
        async with aclosing(self._segments(log, reads_from)) as segments:
            async for segment in segments:
                if segment.listed.end <= log_end and self._follower.successor is None:
                    await self._batches(log, segment, segment.listed.start)
                while log_end < segment.listed.end:
                    batches = [one for one in await self._batches(log, segment, log_end) if one.last_offset >= log_end]
                    if not batches:
                        raise BackupError(f"{segment.path} ends before offset {log_end}: it is not this backup's")
                    if batches[0].batch == EMPTY_PAYLOAD:  # two backups may have divided empty batches differently
                        batches[0].base_offset = max(batches[0].base_offset, log_end)
                    log_end = batches[-1].last_offset + 1
                    yield batches

    async def batches(self, log: PartitionToRestore, segment: BackupSegment, log_end: int) -> Sequence[StoredBatch]:
        """Return the batches of a segment that the manifest lists, for a log that ends at `log_end`."""
        return await self._batches(log, StoredSegment(segment), log_end)

    async def _batches(self, log: PartitionToRestore, segment: StoredSegment, log_end: int) -> Sequence[StoredBatch]:
        """Read a segment from this backup, or else from the first of its successors that is not pruned in turn."""
        while True:
            if (successor := self._follower.successor) is None:
                batches = await self._own_batches(log, segment, log_end)
            else:
                batches = await self._later_batches(successor, log, segment, log_end)
            if batches is not None:
                return batches

    async def _own_batches(
        self, log: PartitionToRestore, segment: StoredSegment, log_end: int
    ) -> Sequence[StoredBatch] | None:
        """Read a segment of this backup. If that was pruned, switch to its successor and return None."""
        try:
            return await segment.read(self._repository)
        except DamagedObjectError as error:
            if await self._follower.switch_if_pruned(None):
                return None
            return await self._salvage(log, segment, log_end, error)

    async def _later_batches(
        self, successor: SavedLogs, log: PartitionToRestore, segment: StoredSegment, log_end: int
    ) -> Sequence[StoredBatch] | None:
        """Read the same offsets from a successor. If that was pruned too, switch to the next one and return None."""
        with suppress(DamagedObjectError):  # most objects stay when a backup is pruned
            return await segment.read(self._repository)
        substitute = await self._follower.find_substitute(successor, log, self.row(log), segment, log_end)
        try:
            batches = await self._follower.read_substitute(substitute, log_end)
        except DamagedObjectError as error:
            if await self._follower.switch_if_pruned(successor):
                return None
            batches = await self._salvage(log, substitute, log_end, error)
        return _up_to(batches, log.saved.stable.end)

    # ---- damage

    async def _salvage(
        self, log: PartitionToRestore, segment: StoredSegment, log_end: int, error: DamagedObjectError
    ) -> Sequence[StoredBatch]:
        """Return what is left of a damaged segment, if damage may be skipped.

        Lost offsets get batches without records, so that later records keep their offsets.
        """
        lost = await self._lost(log, segment)
        if not self._skips_damaged:
            raise self._damaged(error, lost) from error
        await self._note_skipped(error)
        self._note(lost)
        return without_gaps(segment.listed, await segment.whole_batches(self._repository), log_end)

    async def _lost(self, log: PartitionToRestore, segment: StoredSegment) -> list[LostOffsets]:
        offset_gaps = gaps(segment.listed, await segment.whole_batches(self._repository))
        return lost_in(log.topic, log.partition, log.saved.log_start, offset_gaps)

    def _note(self, lost: Iterable[LostOffsets]) -> None:
        self.lost = merged([*self.lost, *lost])

    async def before_skipping_intact(self, keep: Callable[[str], Awaitable[None]]) -> None:
        """Have `keep` called with the first object that is left out although it may be intact, if there is one."""
        self._on_skipped = keep
        if self._skipped_intact:
            await keep(self._skipped_intact)

    async def _note_skipped(self, error: DamagedObjectError) -> None:
        if may_be_intact(error) and not self._skipped_intact:
            self._skipped_intact = error.name
            if self._on_skipped is not None:
                await self._on_skipped(error.name)

    async def _refusal(self, error: DamagedObjectError, lost: Sequence[object]) -> BackupError:
        """Return the error for damage that was found before anything was changed."""
        older = await self._repository.newest_complete(self._manifest.name, without=error.name)
        advice = "" if older is None else f". Or restore an older backup, which has all its objects: --backup {older}"
        return BackupError(f"{self._damaged(error, lost)}. Nothing was changed{advice}")

    def _damaged(self, error: DamagedObjectError, lost: Sequence[object]) -> BackupError:
        missing = "; ".join(map(str, lost[:NAMED])) + ("; and more" if len(lost) > NAMED else "")
        text = f"backup {self._manifest.name} is damaged: {error}. Missing: {missing or 'no record'}"
        if may_be_intact(error):
            text += ". The object may be intact, so run this again once the store returns it"
            return BackupError(f"{text}. Only if it never will, --skip-damaged restores the rest")
        return BackupError(f"{text}. `penstock backup verify` lists all damage, --skip-damaged restores the rest")


def _up_to(batches: Sequence[StoredBatch], end: int) -> list[StoredBatch]:
    """Return the batches below an offset, which only an empty one can cross."""
    kept = [batch for batch in batches if batch.base_offset < end]
    for batch in kept[-1:]:
        batch.last_offset = min(batch.last_offset, end - 1)
    return kept
