"""Deletes the manifests that `expiry` gives up, and tells which objects may go with them.

Invariants (replication-rules/backups.md): nothing is deleted on the word of a listing that is known to be short
(rule 121). A backup that gets a pin or a hold while it is deleted is written back (rule 120).
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from penstock.backup.errors import MISSING, BackupError, DamagedObjectError
from penstock.backup.formats.backup_format import BackupManifest, decode_manifest, path_of
from penstock.backup.locations.pins import BackupPin, pins_in
from penstock.backup.locations.repository import BackupRepository, holds_in, names_in
from penstock.backup.plans.backup_plan import StoredObjectInfo, pruning, segments_without_room
from penstock.backup.plans.expiry import BackupExpiry, BackupOutline, KeptBackups, expiry, outline_of

REMEMBERED_BYTES = 16 * 1024 * 1024
"""Manifests of this size together are read only once. About as many are deleted at a time."""
REMEMBERED_PATHS = 50_000
"""Whatever their size, the newest manifests are read only once if they stay, until they name this many objects."""


class BackupObjects(NamedTuple):
    """The objects that a backup needs. The fields mean what those of `BackupManifest` do."""

    name: str
    catalog: str
    objects: list[str]
    indexes: list[str]


type Spare = Callable[[BackupObjects], Awaitable[None]]


def _objects_of(manifest: BackupManifest) -> BackupObjects:
    return BackupObjects(manifest.name, manifest.catalog, [*manifest.objects], manifest.indexes)


class ManifestPruner:
    """The work of one round of pruning on the manifests. All methods raise BackupError."""

    def __init__(
        self,
        repository: BackupRepository,
        kept: KeptBackups,
        now_ms: int,
        made: str = "",
        *,
        validate_only: bool = False,
    ) -> None:
        """`made` is a backup that was just made."""
        self.validate_only = validate_only
        self.plan = BackupExpiry([], {}, [], {}, {})
        self.deleted: list[str] = []
        self._repository = repository
        self._kept = kept
        self._now_ms = now_ms
        self._made = made
        self._listed: dict[str, StoredObjectInfo] = {}
        """All that the listings of this round have shown beside the manifests, and those."""
        self._outlines: list[BackupOutline] = []
        """The newest backup comes first."""
        self._remembered: dict[str, bytes] = {}
        self._objects: dict[str, BackupObjects] = {}
        self._replaced: set[str] = set()
        """The segments of the expired backups."""

    async def read(self) -> BackupManifest | None:
        """List and read all manifests, and return the newest one."""
        self._listed, newest, size, paths = await self._repository.listing(), None, 0, 0
        for name in reversed(names_in(self._listed)):
            if (found := await self._read(name)) is not None:
                newest, size = newest or found[0], size + len(found[1])
                self._outlines.append(replace(outline_of(found[0]), name=name))
                if size <= REMEMBERED_BYTES:
                    self._remembered[name] = found[1]
                if paths < REMEMBERED_PATHS:
                    self._objects[name] = _objects_of(found[0])
                    paths += len(self._objects[name].objects)
        for name in filter(None, (self._made, *(newest.earlier if newest else ()))):
            if path_of(name) not in self._listed and await self._repository.exists(path_of(name)):
                text = f"{self._repository.address} does not list backup {name}, although it has it"
                raise BackupError(f"{text}. Nothing was deleted: try again, and check the store if that lasts")
        return newest

    async def _read(self, name: str) -> tuple[BackupManifest, bytes] | None:
        """Return a manifest with its content, or None if another command has pruned it."""
        if (content := self._remembered.pop(name, None)) is not None:
            return decode_manifest(path_of(name), content), content
        try:
            return await self._repository.manifest_with_content(name)
        except DamagedObjectError as error:  # a damaged manifest does not say which objects its backup needs
            if error.problem == MISSING:
                return None
            raise BackupError(f"{error}. Delete this manifest first if the backup is lost") from error

    async def prune(self, spare: Spare, *, keeps_all: bool) -> None:
        """Delete the expired manifests. `spare` is called with every other one, also with those that appear."""
        names = [one.name for one in self._outlines]
        self.plan = expiry(self._outlines, self._kept, names if keeps_all else self._protected(names))
        expired = {*self.plan.expired}
        await self._spare_all([name for name in names if name not in expired], self._listed, spare)
        portion, size = dict[str, bytes](), 0
        for name in self.plan.expired:
            if (found := await self._read(name)) is not None:
                self._replaced.update(one.path for one in found[0].segments)
                portion[name], size = found[1], size + len(found[1])
            if size >= REMEMBERED_BYTES:
                await self._delete(portion, spare)
                portion, size = {}, 0
        await self._delete(portion, spare)
        if (
            ended := [one.path for one in pins_in(self._listed) if one.has_ended(self._now_ms)]
        ) and not self.validate_only:
            await self._repository.store.delete(ended)

    async def _spare_all(self, names: Iterable[str], listed: Iterable[str], spare: Spare) -> None:
        """Spare these backups, and the manifests in a listing that have other names. Those are never deleted."""
        for copy in (await self._repository.copies(listed)).values():
            await spare(_objects_of(copy))
        for name in names:
            if name in self._objects:
                self._remembered.pop(name, None)
                await spare(self._objects.pop(name))
            elif (found := await self._read(name)) is not None:
                await spare(_objects_of(found[0]))

    async def _delete(self, contents: Mapping[str, bytes], spare: Spare) -> None:
        protected = set[str]()
        if not self.validate_only:
            await self._repository.store.delete([*map(path_of, contents)])
            listed = await self._repository.listing()
            new, self._listed = listed.keys() - self._listed.keys(), self._listed | listed
            protected = self._protected(contents)
            for name in sorted(protected):
                await self._repository.write_checked(path_of(name), contents[name])
            await self._spare_all([*sorted(protected), *names_in(new)], new, spare)
        self.deleted += [name for name in contents if name not in protected]

    def _pins(self) -> list[BackupPin]:
        return [one for one in pins_in(self._listed) if not one.has_ended(self._now_ms)]

    def _protected(self, names: Iterable[str]) -> set[str]:
        holds, pins = holds_in(self._listed), self._pins()
        return {name for name in names if name in holds or any(one.covers(name) for one in pins)}

    def unneeded(self, unnamed: Mapping[str, StoredObjectInfo], newest: BackupManifest) -> list[str]:
        """Return the segments and metadata that may go, of the objects that no remaining backup names.

        A backup that is being made may reuse what an interrupted one has left, however old that is. An object that is
        later than the newest manifest may be of a backup that is not listed.
        """
        due = segments_without_room(unnamed, self._replaced, newest.size)
        if any(one.is_of_writer for one in self._pins()):
            return sorted(due)
        newest_ms = self._listed[path_of(self._outlines[0].name)].modified_ms
        before = {path: one for path, one in unnamed.items() if one.modified_ms <= newest_ms}
        return sorted(due.union(pruning((), 1, before, self._now_ms).objects))
