"""Looks for lost and damaged objects in a location with tiers. Each run lists a part of it, and reads a part.

What it finds makes a partition a suspect, whose objects are all checked before its tier is continued (rule 114 in
docs/internals/replication-rules/tiers.md). The cursors are in the report that the cluster keeps from run to run.
"""

import struct
from collections.abc import Sequence
from contextlib import aclosing, suppress

from penstock.backup.concurrency import for_each
from penstock.backup.errors import MISSING, ArchivedObjectError, DamagedObjectError, ObjectError
from penstock.backup.formats.backup_format import METADATA, TIER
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
    share_before,
)
from penstock.backup.plans.backup_plan import DAY_MS, StoredObjectInfo
from penstock.v1.backup_service_pb2 import TierServiceReport

LIST_COST, LIST_MS = 40, 3 * DAY_MS
"""A run spends about this many requests on its part of the listing, or as many as it takes to list all in this time."""
VERIFIED_SEGMENTS, VERIFIED_BYTES, VERIFY_MS = 16, 32 * 1024 * 1024, 365 * DAY_MS
"""A run reads this many segments or bytes, or as many as it takes to read all in this time."""
LONGEST_PAUSE_MS = 31 * DAY_MS
"""A run makes up for at most this time without one, so a wrong clock does not have everything read at once."""
MAX_REPORTED = 64
"""The most names of damaged objects in a report."""
_CURSOR_LOG, _CURSOR_OFFSETS = struct.Struct(">16sI"), struct.Struct(">qq")


class TierInspection:
    """What one run knows of the location's health. All methods raise BackupError."""

    def __init__(self, repository: BackupRepository, indexes: IndexReader, report: TierServiceReport) -> None:
        """`report` is that of the last run. Its cursors are moved on."""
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
        """Whether every partition is a suspect, and its packed segments are read."""
        self._suspects: set[LogId] = set()
        self._shared: dict[str, StoredObjectInfo] = {}
        self._indexes_to_mend: set[str] = set()

    # ---- the listing

    async def list_part(self, base: StoredIndexes | None, now_ms: int) -> None:
        """List the packs and the next few partitions, and compare them with the catalog that this run continues."""
        store, report = self._repository.store, self._report
        self._shared = await list_prefixes(store, [SHARED])
        logs = () if base is None else base.logs
        owners = {log: [prefix_of(*one) for one in base.owners(log)] for log in logs} if base is not None else {}
        prefixes = sorted({prefix for some in owners.values() for prefix in some})
        credit = LIST_COST - report.list_debt
        if not report.list_cursor and (credit > 0 or abs(now_ms - report.list_began_ms) >= LIST_MS):
            report.list_began_ms, report.list_cursor, credit = now_ms, TIER, max(1, credit)
        due_share = abs(now_ms - report.list_began_ms) / LIST_MS

        def is_enough(cost: int, cursor: str) -> bool:
            return cost >= credit and share_before(prefixes, cursor) >= due_share

        if report.list_cursor and not is_enough(0, report.list_cursor):
            self.listing = await list_part(store, report.list_cursor, is_enough)
            report.list_cursor, credit = self.listing.end, credit - self.listing.cost
        report.list_debt = max(0, -credit)
        if base is not None:
            await self._compare(base, owners)

    async def _compare(self, base: StoredIndexes, owners: dict[LogId, list[str]]) -> None:
        listing, needed = self.listing, dict[str, LogId]()
        packs = {
            path for path, size in base.packs.items() if path in self.damaged or not _has(self._shared, path, size)
        }
        damaged = {prefix_of(*name[:2]) for name in map(parse_name, self.damaged) if name is not None}
        for log, prefixes in owners.items():
            in_packs = (one.path(0) for one in base.row(log).entries if one.is_packed) if packs else ()
            if not damaged.isdisjoint(prefixes) or not packs.isdisjoint(in_packs):
                self._suspects.add(log)
            if listing is not None and any(map(listing.covers, prefixes)):
                for entry in await self._indexes.segments(base.row(log).entries, log.partition, 0):
                    if not entry.is_packed and listing.covers(prefix_of(entry.topic_id, log.partition)):
                        needed[path := entry.path(log.partition)] = log
                        if entry.height or not _has(listing.objects, path, entry.stored_bytes):
                            self._suspects.add(log)
        if listing is not None:
            present = {path: listing.objects[path] for path in needed.keys() & listing.objects.keys()}
            self._suspects.update(needed[path] for path in await self._repository.archived(present, present))

    # ---- the reading

    async def verify_part(self, saved: SavedLogs, now_ms: int) -> None:
        """Read the next segments of the latest backup, and its schemas. After the last segment, read all else."""
        report = self._report
        passed_ms = max(0, now_ms - (report.verify_cursor_ms or saved.manifest.created_ms))
        share = saved.manifest.size * min(passed_ms, LONGEST_PAUSE_MS) // VERIFY_MS
        if not report.verify_cursor:
            report.verify_began_ms = now_ms
        chosen, indexes, cursor = await self._next_segments(saved, share)

        async def check(found: tuple[LogId, StoredSegment]) -> None:
            try:
                await found[1].read(self._repository)
            except ObjectError:
                self.damaged.add(found[1].path)
                self._suspects.add(found[0])

        async def check_whole(path: str) -> None:
            try:
                await self._repository.read(spare_of(path) if parse_name(path) else path)
            except ObjectError:
                (self._indexes_to_mend if parse_name(path) else self.damaged).add(path)

        others = [path for path in saved.manifest.objects if path.startswith(METADATA)][: 1 if cursor else None]
        await for_each(chosen, check, OBJECTS_AT_ONCE)
        await for_each([*indexes, *others], check_whole, OBJECTS_AT_ONCE)
        report.verify_cursor, report.verify_cursor_ms = cursor, now_ms
        report.verified_ms = report.verified_ms if cursor else report.verify_began_ms

    async def _next_segments(
        self, saved: SavedLogs, least_bytes: int
    ) -> tuple[list[tuple[LogId, StoredSegment]], list[str], bytes]:
        """Return the segments to read, the catalog's indexes above them, and the cursor for the next run.

        The cursor has the end that its log had when the pass reached it, since a busy log would keep the pass for ever.
        """
        chosen, indexes, size = list[tuple[LogId, StoredSegment]](), list[str](), 0
        for (topic_id, partition), one in sorted(saved.partitions.items()):
            log = LogId(bytes.fromhex(topic_id), partition)
            key, cursor = _CURSOR_LOG.pack(*log), self._report.verify_cursor
            if key < cursor[: len(key)]:
                continue
            is_begun = cursor.startswith(key) and len(cursor) == len(key) + _CURSOR_OFFSETS.size
            offset, end = _CURSOR_OFFSETS.unpack(cursor[len(key) :]) if is_begun else (0, one.end)
            async with aclosing(saved.segments(topic_id, partition, one, offset)) as segments:
                async for segment in segments:
                    if segment.listed.start >= end:
                        break
                    if size >= least_bytes and (len(chosen) >= VERIFIED_SEGMENTS or size >= VERIFIED_BYTES):
                        return chosen, indexes, key + _CURSOR_OFFSETS.pack(segment.listed.start, end)
                    chosen.append((log, segment))
                    size += segment.listed.size
                    indexes += await self._indexes_from(saved.row(topic_id, partition), partition, segment)
        return chosen, indexes, b""

    async def _indexes_from(self, row: IndexRow, partition: int, segment: StoredSegment) -> list[str]:
        """Return the indexes that begin with a segment. So each is returned once in a pass."""
        start, entries, paths = segment.listed.start, row.entries, []
        with suppress(ObjectError):  # the segment stands for that index
            while (entry := next((one for one in entries if one.end > start), None)) is not None and entry.height:
                paths += [entry.path(partition)] if entry.start == start else []
                entries = await self._indexes.children(entry, partition)
        return paths

    # ---- suspects

    def needs_check(self, log: LogId) -> bool:
        """Return whether a partition's objects must be checked before its row is continued."""
        return self.checks_all or log in self._suspects

    async def problems(
        self, log: LogId, segments: Sequence[IndexEntry], doubted_offset: int = -1
    ) -> dict[IndexEntry, ObjectError]:
        """Return what is wrong with each of a partition's segments that cannot be read."""
        paths = {entry: entry.path(log.partition) for entry in segments}
        own = [path for entry, path in paths.items() if not entry.is_packed]
        wanted = {path: entry.stored_bytes for entry, path in paths.items() if entry.size_bytes}
        present = await list_named(self._repository.store, own) | self._shared
        present = await self._repository.with_unlisted(wanted, present)
        needed = {path: present[path] for path in paths.values() if path in present}
        archived, found = set(await self._repository.archived(needed, needed)), dict[IndexEntry, ObjectError]()

        async def check(entry: IndexEntry) -> None:
            path = paths[entry]
            is_doubted = path in self.damaged or entry.start <= doubted_offset < entry.end or entry.height > 0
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


def _has(present: dict[str, StoredObjectInfo], path: str, size: int) -> bool:
    return path in present and present[path].size == size
