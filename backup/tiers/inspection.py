"""Looks for lost and damaged objects in a location with tiers. Each run lists a part of it, and reads a part.

`inspection_schedule` decides which parts. If they show that something is wrong with a partition, all its objects are
checked before its tier is continued (rule 114 in docs/internals/replication-rules/tiers.md).
"""

from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field

from penstock.backup.concurrency import for_each
from penstock.backup.errors import MISSING, ArchivedObjectError, DamagedObjectError, ObjectError
from penstock.backup.formats.backup_format import METADATA
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import IndexRow, StoredIndexes
from penstock.backup.formats.tier_format import SHARED, IndexEntry, parse_name, prefix_of, spare_of
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import OBJECTS_AT_ONCE, BackupRepository
from penstock.backup.locations.stored_segments import SavedLogs, StoredSegment
from penstock.backup.locations.tier_listing import (
    TierListing,
    list_named,
    list_part,
    list_prefixes,
)
from penstock.backup.plans.backup_plan import StoredObjectInfo
from penstock.backup.tiers.inspection_schedule import ListingSchedule, ReadingSchedule
from penstock.v1.backup_service_pb2 import TierServiceReport

MAX_REPORTED = 64
"""The most names of damaged objects in a report."""


@dataclass(slots=True)
class _PartToRead:
    """What one run reads of the latest backup's logs."""

    segments: list[tuple[LogId, StoredSegment]] = field(default_factory=list)
    indexes: list[str] = field(default_factory=list)
    """The paths of the indexes that begin with one of the segments."""
    rest: tuple[LogId, range] | None = None
    """The log and the offsets that come next, or None if these segments are the last ones."""


class TierInspection:
    """What one run knows of the location's health. All methods raise BackupError."""

    def __init__(self, repository: BackupRepository, indexes: IndexReader, report: TierServiceReport) -> None:
        """`report` is that of the last run. It is updated for the next one."""
        self._repository = repository
        self._indexes = indexes
        self._report = report
        self.listing: TierListing | None = None
        """The part that this run has listed, if it was its turn."""
        self.damaged = set(report.damaged)
        """The objects whose content may be wrong."""
        self.lost: dict[IndexEntry, str] = {}
        """The entries that stay in the catalog although they cannot be read, each with its path."""
        self.checks_all = False
        """Whether every partition needs a check, in which its packed segments are read too."""
        self._logs_to_check: set[LogId] = set()
        self._shared: dict[str, StoredObjectInfo] = {}
        """The objects that belong to no single partition, such as packs. Each run lists all of them."""
        self._indexes_to_mend: set[str] = set()

    # ---- the listing

    async def list_part(self, base: StoredIndexes | None, now_ms: int) -> None:
        """List the packs and the next few partitions, and compare them with the catalog that this run continues."""
        store = self._repository.store
        self._shared = await list_prefixes(store, [SHARED])
        # A restored log also has objects under the prefixes of the topics that it continues.
        prefixes = {} if base is None else {log: [prefix_of(*one) for one in base.owners(log)] for log in base.logs}
        schedule = ListingSchedule(self._report, sorted({one for some in prefixes.values() for one in some}), now_ms)
        schedule.begin_pass_if_due()
        if schedule.is_due():
            self.listing = await list_part(store, self._report.list_cursor, schedule.is_enough)
            schedule.end_run(self.listing.cost, self.listing.end)
        else:
            schedule.end_run(0, self._report.list_cursor)
        if base is not None:
            self._note_known_damage(base, prefixes)
            if self.listing is not None:
                await self._compare(self.listing, base, prefixes)

    def _note_known_damage(self, base: StoredIndexes, prefixes: dict[LogId, list[str]]) -> None:
        """Have the logs checked that need a lost pack, or an object that the last run has reported as damaged."""
        bad_packs = {
            path for path, size in base.packs.items() if path in self.damaged or not _has(self._shared, path, size)
        }
        bad_prefixes = {prefix_of(*name[:2]) for name in map(parse_name, self.damaged) if name is not None}
        for log, own_prefixes in prefixes.items():
            own_packs = (one.path(0) for one in base.row(log).entries if one.is_packed) if bad_packs else ()
            if not bad_prefixes.isdisjoint(own_prefixes) or not bad_packs.isdisjoint(own_packs):
                self._logs_to_check.add(log)

    async def _compare(self, listing: TierListing, base: StoredIndexes, prefixes: dict[LogId, list[str]]) -> None:
        """Have the logs checked of which the listed part lacks an object, or has it in another size or archived."""
        log_by_path: dict[str, LogId] = {}
        for log, own_prefixes in prefixes.items():
            if not any(map(listing.covers, own_prefixes)):
                continue
            for entry in await self._indexes.segments(base.row(log).entries, log.partition, 0):
                if not entry.is_packed and listing.covers(prefix_of(entry.topic_id, log.partition)):
                    log_by_path[path := entry.path(log.partition)] = log
                    if _is_unreadable_index(entry) or not _has(listing.objects, path, entry.stored_bytes):
                        self._logs_to_check.add(log)
        present = {path: listing.objects[path] for path in log_by_path.keys() & listing.objects.keys()}
        self._logs_to_check.update(log_by_path[path] for path in await self._repository.archived(present, present))

    # ---- the reading

    async def verify_part(self, saved: SavedLogs, now_ms: int) -> None:
        """Read the next segments of the latest backup, and its schemas. After the last segment, read its queues too."""
        schedule = ReadingSchedule(self._report, saved.manifest, now_ms)
        schedule.begin_pass_if_due()
        part = await self._next_part(saved, schedule)
        metadata = [path for path in saved.manifest.objects if path.startswith(METADATA)]
        if part.rest is not None:
            metadata = metadata[:1]  # the first object has the schemas, and the others the states of queues
        await for_each(part.segments, self._verify_segment, OBJECTS_AT_ONCE)
        await for_each([*part.indexes, *metadata], self._verify_object, OBJECTS_AT_ONCE)
        schedule.end_run(part.rest)

    async def _verify_segment(self, found: tuple[LogId, StoredSegment]) -> None:
        log, segment = found
        try:
            await segment.read(self._repository)
        except ObjectError:
            self.damaged.add(segment.path)
            self._logs_to_check.add(log)

    async def _verify_object(self, path: str) -> None:
        """Read an object of metadata, or the second copy of an index. The first one was read to find the segments."""
        is_index = parse_name(path) is not None
        try:
            await self._repository.read(spare_of(path) if is_index else path)
        except ObjectError:
            (self._indexes_to_mend if is_index else self.damaged).add(path)

    async def _next_part(self, saved: SavedLogs, schedule: ReadingSchedule) -> _PartToRead:
        """Collect segments from the cursor on, until the schedule has enough."""
        part, size_bytes = _PartToRead(), 0
        for (topic_id, partition), one in sorted(saved.partitions.items()):
            log = LogId(bytes.fromhex(topic_id), partition)
            if (offsets := schedule.offsets_left(log, one.end)) is None:
                continue
            async with aclosing(saved.segments(topic_id, partition, one, offsets.start)) as segments:
                async for segment in segments:
                    if segment.listed.start >= offsets.stop:
                        break
                    if schedule.is_enough(len(part.segments), size_bytes):
                        part.rest = log, range(segment.listed.start, offsets.stop)
                        return part
                    part.segments.append((log, segment))
                    size_bytes += segment.listed.size
                    part.indexes += await self._indexes_from(saved.row(topic_id, partition), partition, segment)
        return part

    async def _indexes_from(self, row: IndexRow, partition: int, segment: StoredSegment) -> list[str]:
        """Return the indexes that begin with a segment. So each is returned once in a pass."""
        start, entries, paths = segment.listed.start, row.entries, []
        with suppress(ObjectError):  # the segment stands for that index
            while (entry := next((one for one in entries if one.end > start), None)) is not None and entry.height:
                paths += [entry.path(partition)] if entry.start == start else []
                entries = await self._indexes.children(entry, partition)
        return paths

    # ---- the check of a whole partition

    def needs_check(self, log: LogId) -> bool:
        """Return whether a partition's objects must be checked before its row is continued."""
        return self.checks_all or log in self._logs_to_check

    async def problems(
        self, log: LogId, segments: Sequence[IndexEntry], doubted_offset: int = -1
    ) -> dict[IndexEntry, ObjectError]:
        """Return what is wrong with each of a partition's segments that cannot be read.

        A segment is read only if there is a reason to doubt it. `doubted_offset` is one that the leader failed to read.
        """
        paths = {entry: entry.path(log.partition) for entry in segments}
        own = [path for entry, path in paths.items() if not entry.is_packed]
        wanted = {path: entry.stored_bytes for entry, path in paths.items() if entry.size_bytes}
        present = await list_named(self._repository.store, own) | self._shared
        present = await self._repository.with_unlisted(wanted, present)
        needed = {path: present[path] for path in paths.values() if path in present}
        archived, found = set(await self._repository.archived(needed, needed)), dict[IndexEntry, ObjectError]()

        async def check(entry: IndexEntry) -> None:
            path = paths[entry]
            is_doubted = (
                path in self.damaged or entry.start <= doubted_offset < entry.end or _is_unreadable_index(entry)
            )
            if path in archived:
                found[entry] = ArchivedObjectError(path)
            elif not entry.height and not entry.size_bytes:
                found[entry] = DamagedObjectError(path, MISSING)
            elif is_doubted or not _has(present, path, entry.stored_bytes) or (entry.is_packed and self.checks_all):
                try:
                    await StoredSegment.of(entry, log.partition).read(self._repository)
                except ObjectError as error:
                    found[entry] = error

        await for_each(segments, check, OBJECTS_AT_ONCE)
        return found

    # ---- the end of the run

    async def mend_indexes(self) -> list[str]:
        """Write the lost copy of each index of which the other one is intact. Return messages for the operator."""
        notes = []
        for path in sorted(self._indexes_to_mend | self._indexes.single_copies.keys()):
            contents = {one: await self._content(one) for one in (path, spare_of(path))}
            intact = [content for content in contents.values() if content is not None]
            for lost in (one for one, content in contents.items() if content is None and intact):
                self._repository.unreadable.pop(lost, None)
                await self._repository.store.write(lost, intact[0])
                notes.append(f"{lost} was missing or damaged, and is written again from the other copy of that index")
        return notes

    async def _content(self, path: str) -> bytes | None:
        with suppress(ObjectError):
            return await self._repository.read(path)
        return None

    def conclude(self) -> None:
        """Put what is lost into the report, so that the next run checks it again."""
        self._report.damaged[:] = sorted({*self.lost.values()})[:MAX_REPORTED]


def _is_unreadable_index(entry: IndexEntry) -> bool:
    """Whether an entry among a log's segments is that of an index, which is there only if it could not be read."""
    return entry.height > 0


def _has(present: dict[str, StoredObjectInfo], path: str, size: int) -> bool:
    return path in present and present[path].size == size
