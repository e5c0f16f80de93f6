"""Finds and reads the segments of a backup, whether its manifest lists them or its catalog has them."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import NamedTuple

from penstock.backup.errors import BackupError, DamagedObjectError, UnreadableObjectError, may_be_intact
from penstock.backup.formats.backup_format import (
    BackupManifest,
    BackupSegment,
    PartitionBackup,
    batches_in,
    whole_batches,
)
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import IndexRow, StoredIndexes
from penstock.backup.formats.tier_format import IndexEntry, checked_batches
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import BackupRepository, confirmed
from penstock.internal.v1.data_pb2 import StoredBatch


class StoredSegment(NamedTuple):
    """A segment of a backup. It may also stand for all segments of an index that is damaged."""

    listed: BackupSegment
    entry: IndexEntry | None = None

    @classmethod
    def of(cls, entry: IndexEntry, partition: int) -> StoredSegment:
        """Return the segment of an index's entry."""
        return cls(entry.segment(partition), entry)

    @property
    def path(self) -> str:
        """The name of its object."""
        return self.listed.path

    @property
    def object_bytes(self) -> int:
        """The size of its object."""
        return self.listed.size if self.entry is None else self.entry.stored_bytes

    @property
    def is_index(self) -> bool:
        """Whether it stands for an index."""
        return self.entry is not None and self.entry.height > 0

    async def read(self, repository: BackupRepository) -> Sequence[StoredBatch]:
        """Return the batches. Raises DamagedObjectError."""
        if self.is_index:
            try:
                await IndexReader(repository).content(self.path)
            except DamagedObjectError as error:
                if may_be_intact(error):
                    raise
            else:
                raise UnreadableObjectError(self.path, BackupError("this index could not be read a moment ago"))
            raise DamagedObjectError(self.path, "both copies of this index are missing or damaged")
        if self.entry is not None and self.entry.is_packed:
            parse = partial(checked_batches, self.path, self.entry)
            batches: Sequence[StoredBatch] = await confirmed(self.path, partial(self._content, repository), parse)
        else:
            batches = batches_in(await repository.read(self.path))
        return batches if self.entry is None else with_epoch(batches, self.entry)

    async def whole_batches(self, repository: BackupRepository) -> list[StoredBatch]:
        """Return the intact batches, also if the object is damaged or missing."""
        try:
            return [*await self.read(repository)]
        except UnreadableObjectError:
            return []
        except DamagedObjectError:
            pass
        with suppress(DamagedObjectError):
            batches = [] if self.is_index else whole_batches(self.listed, await self._content(repository))
            return batches if self.entry is None else [*with_epoch(batches, self.entry)]
        return []

    async def _content(self, repository: BackupRepository) -> bytes:
        if self.entry is None or not self.entry.is_packed:
            return await repository.of_object(self.path, partial(repository.store.read, self.path))
        read = partial(repository.store.read_range, self.path, self.entry.position, self.entry.size_bytes, retries=True)
        return await repository.of_object(self.path, read)


def with_epoch(batches: Sequence[StoredBatch], entry: IndexEntry) -> Sequence[StoredBatch]:
    """Return the batches of a segment as its entry has them: with its leader epoch (rule 104), and up to its end."""
    kept = [batch for batch in batches if batch.base_offset < entry.end]
    for batch in kept:
        batch.leader_epoch, batch.last_offset = entry.leader_epoch, min(batch.last_offset, entry.last_offset)
    return kept


class SavedLogs:
    """The logs of one backup. All methods raise BackupError."""

    def __init__(self, manifest: BackupManifest, catalog: StoredIndexes | None, indexes: IndexReader) -> None:
        self.manifest = manifest
        self.catalog = catalog
        self.indexes = indexes
        self.partitions = {
            (topic.topic_id, at): one for topic in manifest.topics for at, one in enumerate(topic.partitions)
        }
        """By the topic's id in hexadecimal digits, and the partition."""

    @classmethod
    async def open(cls, manifest: BackupManifest, indexes: IndexReader) -> SavedLogs:
        """Read the catalog of a backup. Raises DamagedObjectError."""
        return cls(manifest, await indexes.read(manifest.catalog) if manifest.catalog else None, indexes)

    def row(self, topic_id: str, partition: int) -> IndexRow:
        """Return what the catalog has of a partition."""
        return IndexRow() if self.catalog is None else self.catalog.row(LogId(bytes.fromhex(topic_id), partition))

    async def segments(
        self, topic_id: str, partition: int, saved: PartitionBackup, offset: int
    ) -> AsyncGenerator[StoredSegment]:
        """Yield a partition's segments that end above an offset, in order."""
        row, listed = self.row(topic_id, partition), [one for one in saved.segments if one.end > offset]
        for segment in listed:
            if segment.end <= row.start:
                yield StoredSegment(segment)
        async with aclosing(self.indexes.walk(row.entries, partition, offset, lambda _: True)) as entries:
            async for entry in entries:
                yield StoredSegment.of(entry, partition)
        for segment in listed:
            if segment.end > row.start:
                yield StoredSegment(segment)
