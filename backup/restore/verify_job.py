"""Reads all that a location's backups need, while a service may replace them every few minutes.

Without the right to write a pin, they may be pruned meanwhile. So an object that is gone or damaged counts if a
backup that exists afterwards needs it, be that a later one (rule 116 in docs/internals/replication-rules/tiers.md).
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from typing import NamedTuple

from penstock.backup.concurrency import for_each
from penstock.backup.errors import BackupError, ObjectError
from penstock.backup.formats.backup_format import BackupManifest, LostOffsets, gaps, lost_in, merged
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_format import IndexEntry, sequence_of, spare_of
from penstock.backup.locations import pins
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import (
    OBJECTS_AT_ONCE,
    BackupRepository,
    DamagedObject,
    damaged_objects,
)
from penstock.backup.locations.stored_segments import SavedLogs, StoredSegment
from penstock.backup.restore.backup_choice import BackupBefore

LOGS_AT_ONCE = 4
ROUNDS = 10
"""The most rounds in which the backups are pruned before their catalogs are read."""
_TOO_FAST = "backups are pruned faster than they can be opened: name one that stays"


class Damage(NamedTuple):
    """A damaged object, and the backups that need it. There are none if it has an intact second copy."""

    found: DamagedObject
    backups: Sequence[str]


@asynccontextmanager
async def pinned_verify_job(
    repository: BackupRepository, name: str | None, before: BackupBefore | None = None
) -> AsyncIterator[VerifyJob]:
    """Yield the job for one backup, by its name or its time, or for all. None of them is pruned meanwhile."""

    async def choose() -> BackupManifest:
        return await repository.find(name if before is None else max(await before.names(repository), default=None))

    async with AsyncExitStack() as stack:
        if name or before is not None:
            chosen = await stack.enter_async_context(pins.reading_chosen(repository, choose))
            name = name if name and not chosen.name.startswith(name) else chosen.name  # a copy has a name of its own
        elif names := await repository.names():
            await stack.enter_async_context(pins.reading(repository, names[0], names[-1]))
        yield VerifyJob(repository, name)


class VerifyJob:
    """The job that verifies a location, or one of its backups. All methods raise BackupError."""

    def __init__(self, repository: BackupRepository, name: str | None) -> None:
        self._repository = repository
        self._name = name
        self._indexes = IndexReader(repository)
        self.backups: dict[str, SavedLogs] = {}
        """The backups that are verified, as far as they still exist."""
        self.notes: list[str] = []
        self.read_bytes = 0
        self._unopened: dict[str, DamagedObject] = {}
        """The manifests that cannot be read."""
        self._read: set[str] = set()
        """The objects that were read, but for the segments and indexes of single partitions in catalogs."""
        self._damaged: dict[str, DamagedObject] = {}
        self._entries: dict[str, tuple[IndexEntry, LogId]] = {}
        """An entry for each damaged segment or index of a single partition."""
        self._single_copies: dict[str, tuple[ObjectError, IndexEntry | None, LogId | None]] = {}
        """The indexes and catalogs of which one copy is damaged. An index has its entry and its partition."""
        self._undecided: set[str] = set()
        """The backups that may need a damaged object, by a catalog or an index that cannot be read."""

    async def open(self) -> int:
        """Find the backups. Return about how many bytes they have."""
        if self._name:
            await self._add(await self._repository.find(self._name))
        else:
            await self._refresh()
        if not self.backups and not self._unopened and not await self._repository.names():
            raise BackupError(f"{self._repository.address} has no backup")
        manifests = [one.manifest for one in self.backups.values()]
        listed = {one.name: one.size for manifest in manifests for one in manifest.segments}
        return sum(listed.values()) + max((one.catalog_bytes for one in manifests), default=0)

    async def run(self) -> list[Damage]:
        """Return the damage. If backups are pruned meanwhile, what their successors have added is read too."""
        sequence = 0
        for is_first in (True, *[False] * (ROUNDS - 1)):
            verified = [*self.backups.values()]
            await self._verify(sequence)
            sequence = max([sequence, *(one.catalog.name.sequence for one in verified if one.catalog is not None)])
            if not is_first and verified and (verified[-1].catalog is not None or not verified[-1].manifest.catalog):
                break
            await self._refresh(only_if_pruned=bool(verified))
            if (verified or self._unopened) and all(one.manifest.name in self.backups for one in verified):
                break
        else:
            raise BackupError(_TOO_FAST)
        return await self._conclude()

    async def _conclude(self) -> list[Damage]:
        """Return what is damaged and still needed. A backup that was pruned before it could tell has no say."""
        for _ in range(ROUNDS):
            if is_doubtful := bool(self._damaged or self._single_copies):
                await self._refresh(only_if_pruned=bool(self.backups))
            self._undecided.clear()
            damage = await self._needed_damage()
            pruned = self._undecided and self._undecided - await self._existing(await self._repository.names())
            if not is_doubtful or ((self.backups or self._unopened) and not pruned):
                return damage
        raise BackupError(_TOO_FAST)

    async def _needed_damage(self) -> list[Damage]:
        damage = [Damage(one, ()) for one in self._unopened.values()]
        for found in sorted(self._damaged.values()):
            damage += await self._with_backups(found)
        for path, (error, entry, log) in sorted(self._single_copies.items()):
            if any([await self._needs(one, path, entry, log) for one in self.backups.values()]):
                damage.append(Damage(DamagedObject(error.name, f"{error.problem}; the other copy is intact"), ()))
        return damage

    # ---- the backups

    async def _add(self, manifest: BackupManifest) -> None:
        try:
            self.backups[manifest.name] = await SavedLogs.open(manifest, self._indexes)
        except ObjectError as error:  # this counts even if the catalog comes back, since its objects are not read
            self._damaged[manifest.catalog] = DamagedObject(manifest.catalog, error.problem)
            self.backups[manifest.name] = SavedLogs(manifest, None, self._indexes)

    async def _existing(self, names: Sequence[str]) -> set[str]:
        """Return the names of the location's backups, with the copied ones if one of those may be meant."""
        return {*names, *([one.name for one in (await self._repository.copies()).values()] if self._name else ())}

    async def _refresh(self, *, only_if_pruned: bool = False) -> None:
        """Forget the backups that are pruned, and take later ones."""
        names = await self._repository.names()
        pruned = self.backups.keys() - await self._existing(names)
        if only_if_pruned and not pruned:
            return
        if self._name and pruned:
            self.notes.append(f"backup {min(pruned)} was pruned meanwhile, so the latest one is verified instead")
        for name in names[-1:] if self._name else names:
            if name not in self.backups:
                try:
                    await self._add(await self._repository.manifest(name))
                except ObjectError as error:
                    if name in await self._repository.names():
                        self._unopened[name] = DamagedObject(error.name, error.problem)
        self.backups = {name: one for name, one in sorted(self.backups.items()) if name not in pruned}

    # ---- the reading

    async def _verify(self, after_sequence: int) -> None:
        """Read the objects of the present backups. Those of single partitions are skipped up to a sequence."""
        backups = [*self.backups.values()]
        packs = {path for one in backups if one.catalog is not None for path in one.catalog.packs} - self._read
        await for_each(sorted(packs, key=sequence_of, reverse=True), self._check_whole, OBJECTS_AT_ONCE)
        readable = {one.manifest.catalog for one in backups if one.catalog is not None}
        for path in sorted(readable - self._read):
            await self._check_copies(path, None, None)
        self._read |= packs | readable
        manifests = [one.manifest for one in backups]
        for found in await damaged_objects(self._repository, manifests, self._count, self._read):
            self._damaged[found.name] = found
        self._read.update(path for one in manifests for path in one.objects)
        logs = sorted({log for one in backups if one.catalog is not None for log in one.catalog.logs})
        await for_each(logs, lambda log: self._verify_log(log, after_sequence), LOGS_AT_ONCE)

    async def _verify_log(self, log: LogId, after_sequence: int) -> None:
        """Read a partition's indexes and segments. If an index is pruned meanwhile, go on with its successor."""
        read = set[str]()
        while not await self._read_rows(log, after_sequence, read) and await self._refresh_for(log):
            pass

    async def _refresh_for(self, log: LogId) -> bool:
        """Refresh, and return whether a lost index of a partition has only been pruned."""
        await self._refresh(only_if_pruned=True)
        lost = {path: entry for path, (entry, of) in self._entries.items() if of == log and entry.height}
        backups = [*self.backups.values()]
        for path, entry in lost.items():
            if not any([await self._needs(one, path, entry, log) for one in backups]):
                del self._entries[path], self._damaged[path]
        return not lost.keys() <= self._entries.keys()

    async def _read_rows(self, log: LogId, after_sequence: int, read: set[str]) -> bool:
        """Read what is not in `read` yet. Return whether all indexes could be read."""
        indexes, segments, is_whole = dict[str, IndexEntry](), dict[str, IndexEntry](), True

        def enters(entry: IndexEntry) -> bool:
            is_new = entry.sequence > after_sequence and entry.path(log.partition) not in indexes
            if is_new:
                indexes[entry.path(log.partition)] = entry
            return is_new

        async def check(path: str) -> None:
            read.add(path)
            if path in indexes and path not in segments:
                await self._check_copies(path, indexes[path], log)
                return
            try:
                await StoredSegment.of(segments[path], log.partition).read(self._repository)
                self._count(segments[path].size_bytes)
            except ObjectError as error:
                self._damaged[path], self._entries[path] = DamagedObject(path, error.problem), (segments[path], log)

        for backup in [*self.backups.values()][::-1]:
            entries = backup.row(log.topic_id.hex(), log.partition).entries
            async for entry in self._indexes.walk(entries, log.partition, 0, enters):
                is_whole &= not entry.height
                if not entry.is_packed and entry.sequence > after_sequence:
                    segments[entry.path(log.partition)] = entry
        await for_each([path for path in indexes | segments if path not in read], check, OBJECTS_AT_ONCE)
        return is_whole

    async def _check_whole(self, path: str) -> None:
        try:
            self._count(len(await self._repository.read(path)))
        except ObjectError as error:
            self._damaged[path] = DamagedObject(path, error.problem)

    async def _check_copies(self, path: str, entry: IndexEntry | None, log: LogId | None) -> None:
        """Read both copies of an index or a catalog of which one could be read."""
        for copy in (path, spare_of(path)):
            try:
                self._count(len(await self._repository.read(copy)))
            except ObjectError as error:
                self._single_copies[path] = error, entry, log

    def _count(self, size: int) -> None:
        self.read_bytes += size

    # ---- who needs a damaged object

    async def _with_backups(self, found: DamagedObject) -> list[Damage]:
        """Return the damage with the backups that need the object and the offsets that they lose, if there are any."""
        entry, log = self._entries.get(found.name, (None, None))
        needing = [one for one in self.backups.values() if await self._needs(one, found.name, entry, log)]
        lost, losses = [*found.lost], dict[tuple[IndexEntry, LogId], list[LostOffsets]]()
        for backup in needing:
            for place in [(entry, log)] if entry is not None and log is not None else _in_pack(backup, found.name):
                if place not in losses:
                    lost += losses.setdefault(place, await self._lost(backup, *place))
        return [Damage(found._replace(lost=merged(lost)), [one.manifest.name for one in needing])] if needing else []

    async def _needs(self, backup: SavedLogs, path: str, entry: IndexEntry | None, log: LogId | None) -> bool:
        if backup.catalog is None and backup.manifest.catalog:
            self._undecided.add(backup.manifest.name)
        if entry is None or log is None:
            return path in backup.manifest.objects or (backup.catalog is not None and path in backup.catalog.packs)
        entered: list[IndexEntry] = []

        def enters(index: IndexEntry) -> bool:
            entered.append(index)
            return index.start <= entry.start

        row = backup.row(log.topic_id.hex(), log.partition)
        async with aclosing(self._indexes.walk(row.entries, log.partition, entry.start, enters)) as segments:
            with suppress(StopAsyncIteration):
                entered.append(await anext(segments))
                if entered[-1].height:
                    self._undecided.add(backup.manifest.name)
        return any(one.path(log.partition) == path for one in entered)

    async def _lost(self, backup: SavedLogs, entry: IndexEntry, log: LogId) -> list[LostOffsets]:
        segment, topic_id = StoredSegment.of(entry, log.partition), log.topic_id.hex()
        missing = gaps(segment.listed, await segment.whole_batches(self._repository))
        names = [one.name for one in backup.manifest.topics if one.topic_id == topic_id]
        log_start = backup.row(topic_id, log.partition).log_start
        return [one for name in names for one in lost_in(name, log.partition, log_start, missing)]


def _in_pack(backup: SavedLogs, path: str) -> list[tuple[IndexEntry, LogId]]:
    """Return the segments that a backup has in a pack."""
    if (catalog := backup.catalog) is None or path not in catalog.packs:
        return []
    entries = ((entry, log) for log in catalog.logs for entry in catalog.row(log).entries if entry.is_packed)
    return [(entry, log) for entry, log in entries if entry.path(0) == path]
