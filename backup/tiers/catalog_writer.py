"""Builds the catalog of one run: takes its rows, drops deleted records, merges packs, and writes the catalog.

Invariant: a catalog names only objects of the one that it continues or of a pointer, and new ones with its own sequence
(rule 97 in docs/internals/replication-rules/tiers.md).
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import groupby, takewhile

from penstock.backup.concurrency import for_each
from penstock.backup.errors import BackupError, ObjectError
from penstock.backup.formats.backup_format import name_of
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import IndexRow, StoredIndexes, encode_indexes, sources_of
from penstock.backup.formats.tier_format import (
    IndexEntry,
    TierObjectName,
    checked_batches,
)
from penstock.backup.locations.index_tree import FANOUT, IndexReader
from penstock.backup.locations.repository import OBJECTS_AT_ONCE, BackupRepository
from penstock.backup.locations.stored_segments import StoredSegment, with_epoch
from penstock.backup.plans import pack_plan
from penstock.backup.plans.backup_plan import DAY_MS
from penstock.backup.plans.pack_plan import Repacking
from penstock.backup.tiers.inspection import TierInspection
from penstock.backup.tiers.segment_writer import SegmentWriter, each
from penstock.internal.v1.data_pb2 import StoredBatch

SMALL_OBJECTS_AT_ONCE = 16


class CatalogWriter:
    """The catalog of one run. `base` is the one that it continues. All methods raise BackupError."""

    def __init__(
        self,
        repository: BackupRepository,
        base: StoredIndexes | None,
        segments: SegmentWriter,
        indexes: IndexReader,
        inspection: TierInspection,
    ) -> None:
        self.base = base
        self.segments = segments
        self.indexes = indexes
        self.inspection = inspection
        self.rows: dict[LogId, IndexRow] = {}
        """What this run has saved so far. Each row's `log_start` is still that of the last run."""
        self.size_bytes = 0
        """The size of the catalog, once it is written."""
        self._repository = repository
        self._freed: set[bytes] = set()
        """The checksums of the packs with records that the operator has deleted."""

    def former(self, log: LogId) -> IndexRow | None:
        """Return the row to continue, or None if the partition has none."""
        if log in self.rows:
            return self.rows[log]
        return self.base.row(log) if self.base is not None and self.base.has(log) else None

    async def keep(self, log: LogId, row: IndexRow) -> None:
        """Take the new row of a partition. A long one is stored as an index at once, to free its memory."""
        row = row._replace(sources=sources_of(log, row))
        self.rows[log] = await self._with_index(log, row) if len(row.entries) > FANOUT else row

    async def read(self, log: LogId, entry: IndexEntry) -> Sequence[StoredBatch]:
        """Return the batches of a segment. Raises DamagedObjectError."""
        (entry,) = await self.segments.placed([entry])
        return await StoredSegment.of(entry, log.partition).read(self._repository)

    async def finish(
        self, starts: Mapping[LogId, int], retentions: Mapping[bytes, int | None], cluster_uuid: str
    ) -> str:
        """Write the catalog of the partitions in `starts`, and return its path.

        `retentions` has the topics with a retention, each with its time in ms if it has one.
        """
        for log in self.base.logs if self.base is not None else ():
            if log not in starts and (row := self.former(log)) is not None:
                self._freed.update(one.sha256 for one in row.entries if one.is_packed)
        self.rows = {log: row for log, row in self.rows.items() if log in starts}
        await self._place()
        await for_each([*self.rows], lambda log: self._purge(log, starts[log], retentions), OBJECTS_AT_ONCE)
        await self._place()
        now_ms = self.segments.now_ms
        planned = pack_plan.repackings(self.rows, now_ms, self.inspection.lost.keys(), self._freed)
        for portion in pack_plan.portions(planned):
            await self._repack(portion)
        await self._place()
        unpacked = {one.log for one in planned if one.unpacks}

        async def index(log: LogId) -> None:
            if log in unpacked or pack_plan.is_due_for_index(_before_packs(self.rows[log]), now_ms):
                self.rows[log] = await self._with_index(log, self.rows[log])

        await for_each([*self.rows], index, SMALL_OBJECTS_AT_ONCE)
        content = encode_indexes(self.rows, self._repository.nonce, cluster_uuid)
        path = TierObjectName(b"", 0, self.segments.sequence, is_index=True).path(name_of(content))
        await self.segments.write_index(path, content)
        self.size_bytes = len(content)
        return path

    async def _place(self) -> None:
        for log, row in self.rows.items():
            self.rows[log] = row._replace(entries=await self.segments.placed(row.entries))

    async def _with_index(self, log: LogId, row: IndexRow) -> IndexRow:
        """Replace the entries before the first packed one by one index."""
        older = entries = _before_packs(row)
        if not older or (len(older) == 1 and older[0].height):
            return row
        if older[0].height and not any(one.height for one in older[1:]):
            with suppress(ObjectError):  # a lost root keeps its place
                entries = (*await self.indexes.children(older[0], log.partition), *older[1:])
        root = await self.segments.index_writer(log).root(row._replace(entries=entries))
        return row._replace(entries=(root, *row.entries[len(older) :]))

    # ---- deleted records

    async def _purge(self, log: LogId, start: int, retentions: Mapping[bytes, int | None]) -> None:
        """Drop the segments below the start of a log. If it is time, also drop the batches of the one that it cuts."""
        row, now_ms = self.rows[log], self.segments.now_ms
        self.rows[log] = kept = row.from_offset(start)._replace(log_start=start)
        if not pack_plan.is_purge_due(row, start, now_ms, has_retention=log.topic_id in retentions):
            return
        if log.topic_id not in retentions and self.base is not None:
            self._freed.update(one.sha256 for one in self.base.row(log).entries if one.is_packed and one.start < start)
        with suppress(ObjectError):  # the inspection reports it, and the next run tries again
            entries = await self.indexes.from_offset(kept.entries, log.partition, start)
            retention_ms, purged_offset = retentions.get(log.topic_id), start
            for cut in [one for one in entries[:1] if one.start < start]:
                if retention_ms is None or cut.max_time_ms + retention_ms > now_ms + DAY_MS:
                    entries[:1] = await self._without_batches(log, cut, start)
                else:  # it soon goes whole, unless the retention is raised before
                    purged_offset = cut.start
            kept = kept._replace(entries=tuple(entries), purged_offset=purged_offset, purged_ms=now_ms)
            was_indexed = any(one.height for one in self.rows[log].entries)
            self.rows[log] = await self._with_index(log, kept) if was_indexed else kept

    async def _without_batches(self, log: LogId, entry: IndexEntry, start: int) -> list[IndexEntry]:
        batches = await self.read(log, entry)
        kept = [one for one in batches if one.last_offset >= start and one.base_offset < entry.end]
        if len(kept) == len(batches):
            return [entry]
        return await self.segments.write(log, each(kept), may_pack=entry.is_packed, merged_ms=entry.saved_ms)

    # ---- packs

    async def _repack(self, portion: Sequence[Repacking]) -> None:
        contents: dict[IndexEntry, bytes] = {}

        async def read(entries: Sequence[IndexEntry]) -> None:
            first, end = entries[0].position, entries[-1].position + entries[-1].size_bytes
            with suppress(BackupError):  # each segment is then read by itself, which tells what is wrong
                data = await self._repository.store.read_range(entries[0].path(0), first, end - first, retries=True)
                contents.update({one: data[(at := one.position - first) : at + one.size_bytes] for one in entries})

        await for_each(pack_plan.ranges(one for work in portion for one in work.entries), read, OBJECTS_AT_ONCE)
        await for_each(portion, lambda work: self._rewrite(work, contents), OBJECTS_AT_ONCE)

    async def _rewrite(self, work: Repacking, contents: Mapping[IndexEntry, bytes]) -> None:
        """Write a partition's packed segments again. One that cannot be read stays where it is."""
        batches: dict[IndexEntry, Sequence[StoredBatch]] = {}
        for entry in work.entries:
            try:
                batches[entry] = await self._batches(work.log, entry, contents.get(entry, b""))
            except ObjectError as error:
                self.inspection.lost[entry] = error.name
        row, entries = self.rows[work.log], list[IndexEntry]()
        for is_moved, neighbours in groupby(row.entries, batches.__contains__):
            run = list(neighbours)
            if is_moved:
                kept = each(one for entry in run for one in batches[entry] if one.last_offset >= row.log_start)
                run = await self.segments.write(work.log, kept, may_pack=not work.unpacks, merged_ms=run[0].saved_ms)
            entries += run
        self.rows[work.log] = row._replace(entries=tuple(entries))

    async def _batches(self, log: LogId, entry: IndexEntry, content: bytes) -> Sequence[StoredBatch]:
        with suppress(ObjectError):
            return with_epoch(checked_batches("", entry, content), entry)
        return await self.read(log, entry)


def _before_packs(row: IndexRow) -> tuple[IndexEntry, ...]:
    return tuple(takewhile(lambda entry: not entry.is_packed, row.entries))
