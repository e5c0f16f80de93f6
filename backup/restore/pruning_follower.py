"""Finds the records of a backup that is pruned while a restore reads it.

A service may prune the backup if the restore cannot write a hold. Logs that are not compacted only grow, so the same
records are then read from the latest backup (rule 116 in docs/internals/replication-rules/tiers.md).
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.formats.backup_format import BackupManifest, BackupSegment, OffsetGap, empty_batches
from penstock.backup.formats.tier_catalog import IndexRow
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.locations.stored_segments import SavedLogs, StoredSegment
from penstock.backup.plans.restore_plan import PartitionToRestore
from penstock.internal.v1.data_pb2 import StoredBatch


class PruningFollower:
    """Knows which backup has taken the place of a pruned one. The readers of all logs of a restore share it."""

    def __init__(self, repository: BackupRepository, manifest: BackupManifest, indexes: IndexReader) -> None:
        self.successor: SavedLogs | None = None
        """The backup that has the records, once the restore's own is pruned."""
        self.deleted: dict[tuple[str, int], int] = {}
        """By topic and partition, the later start of each log whose first records the successor no longer has."""
        self._repository = repository
        self._manifest = manifest
        self._indexes = indexes

    async def switch_if_pruned(self, failed: SavedLogs | None) -> bool:
        """Make the latest backup the successor, if the one in which a read has failed is gone.

        `failed` is the successor that was read, or None for the restore's own backup. Return whether there is another
        backup to read now. If not, the failure is real damage.
        """
        if self.successor is not failed:  # the reader of another log has switched
            return True
        name = self._manifest.name if failed is None else failed.manifest.name
        if not self._manifest.catalog or await self._repository.has_backup(name):
            return False
        self.successor = await self._open_latest()
        return True

    async def _open_latest(self) -> SavedLogs:
        while True:
            latest = await self._repository.find(None)
            try:
                return await SavedLogs.open(latest, self._indexes)
            except DamagedObjectError:
                if latest.name in await self._repository.names():  # otherwise it was just pruned too
                    raise

    async def find_substitute(
        self, successor: SavedLogs, log: PartitionToRestore, row: IndexRow, segment: StoredSegment, offset: int
    ) -> StoredSegment:
        """Return the successor's segment that has an offset of a pruned `segment`, or else the first after it.

        `row` is what the pruned backup's catalog has of the log. Raises BackupError if the successor has other records.
        """
        if not await _has_same_records(successor, log, row, segment):
            raise self._other_records(log)
        saved = successor.partitions[log.topic_id, log.partition]
        found = await _first(successor.segments(log.topic_id, log.partition, saved, offset))
        if found is None:  # no records are left from there on: an empty segment stands for the log's end
            found = StoredSegment(BackupSegment("", saved.end, saved.end, 0, 0))
        if found.listed.start > offset:  # the log start has passed the offset since the pruned backup
            self.deleted[log.topic, log.partition] = min(saved.log_start, log.saved.stable.end)
        return found

    async def read_substitute(self, substitute: StoredSegment, offset: int) -> Sequence[StoredBatch]:
        """Return its batches. If it begins after `offset`, return batches without records for the deleted offsets."""
        if substitute.listed.start > offset:
            return [*empty_batches(OffsetGap(offset, substitute.listed.start))]
        return await substitute.read(self._repository)

    def _other_records(self, log: PartitionToRestore) -> BackupError:
        text = f"backup {self._manifest.name} was pruned meanwhile, and later ones have other records of {log.topic}"
        return BackupError(f"{text}. Delete the topics, and restore the last backup of a day that --keep-days keeps")


async def _has_same_records(
    successor: SavedLogs, log: PartitionToRestore, row: IndexRow, segment: StoredSegment
) -> bool:
    """Return whether the successor has the records of a pruned segment, apart from those that were deleted since."""
    later, last_offset = successor.partitions.get((log.topic_id, log.partition)), segment.listed.end - 1
    if later is None:
        return False  # it lacks the topic; one that was created again has another id
    if not row.entries:
        return False  # a log that is not in the catalog may be compacted, and then it changes anywhere
    if last_offset >= min(log.saved.stable.end, later.stable.end):
        # Above its last stable offset, a backup lacks the transactions that were undecided at its time. So the two
        # can agree only below the last stable offsets of both.
        return False
    if last_offset < later.log_start:
        return True  # the whole segment was deleted, so no other records can take its place
    found = await _first(successor.segments(log.topic_id, log.partition, later, last_offset))
    if found is None:
        return False
    if found.is_index:
        return True  # a damaged index hides the segment; reading that reports the damage
    # An unclean election may have put other records at these offsets. Those would have a later leader epoch.
    return found.listed.leader_epoch == segment.listed.leader_epoch


async def _first(segments: AsyncGenerator[StoredSegment]) -> StoredSegment | None:
    async with aclosing(segments):
        return await anext(segments, None)
