"""The backups of one cluster in an object store: finds and reads them, and their missing or damaged objects."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.client.backup import backup_format
from penstock.client.backup.backup_format import (
    FOLDER,
    METADATA,
    SEGMENTS,
    SUFFIX,
    BackupManifest,
    BackupSegment,
    LostOffsets,
    batches_in,
    gaps,
    lost_with,
    name_of,
    whole_batches,
)
from penstock.client.backup.backup_plan import StoredObjectInfo, first_to_be_archived
from penstock.client.backup.concurrency import for_each
from penstock.client.backup.errors import BackupError, DamagedObjectError
from penstock.client.backup.object_store import ObjectStore, open_store
from penstock.internal.v1 import data_pb2

PROBES_AT_ONCE = 16


class BackupRepository:
    """The backups of one cluster in an object store. Raises BackupError."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.store: ObjectStore = open_store(address)

    async def names(self) -> list[str]:
        """Return the names of all backups, the oldest first."""
        found = await self.store.list(FOLDER)
        return sorted(path.removeprefix(FOLDER).removesuffix(SUFFIX) for path in found if path.endswith(SUFFIX))

    async def manifest(self, name: str) -> BackupManifest:
        """Read the manifest of a backup. Raises DamagedObjectError."""
        path = backup_format.path_of(name)
        return backup_format.decode_manifest(path, await self.store.read(path))

    async def find(self, name: str | None) -> BackupManifest:
        """Return a backup by its name, or by the beginning of it. None: the latest one."""
        names = await self.names()
        if not names:
            raise BackupError(f"{self.address} has no backup")
        found = [known for known in names if known.startswith(name or "")]
        if not found:
            raise BackupError(f"{self.address} has no backup {name!r}; the latest is {names[-1]}")
        try:
            return await self.manifest(found[-1])
        except DamagedObjectError as error:
            older = await self.newest_complete(found[-1])
            text = "no older backup has all its objects" if older is None else f"use the one before: --backup {older}"
            raise BackupError(f"{error}. Without its manifest, nobody can read a backup: {text}") from error

    async def newest_complete(self, before: str, without: str = "") -> str | None:
        """Return the newest backup older than `before` of which no object is missing or cut.

        `without`: an object that it must not need.
        """
        present = await self.objects()
        for name in reversed([name for name in await self.names() if name < before]):
            try:
                manifest = await self.manifest(name)
            except DamagedObjectError:
                continue
            if without not in manifest.objects and not incomplete(manifest.objects, present):
                return name
        return None

    async def objects(self) -> dict[str, StoredObjectInfo]:
        """Return all objects but the manifests."""
        return await self.store.list(SEGMENTS) | await self.store.list(METADATA)

    async def archived(self, needed: Iterable[str], present: Mapping[str, StoredObjectInfo]) -> list[str]:
        """Return the present objects that are archived, if one of the oldest needed ones is: each costs a request."""
        found: list[str] = []

        async def probe(name: str) -> None:
            if await self.store.is_archived(name):
                found.append(name)

        oldest = first_to_be_archived({name: present[name] for name in needed if name in present})
        await for_each(oldest, probe, PROBES_AT_ONCE)
        if found:
            await for_each(present.keys() - oldest, probe, PROBES_AT_ONCE)
        return sorted(found)

    async def read(self, path: str) -> bytes:
        """Read an object that has the SHA-256 of its content as its name. Raises DamagedObjectError."""
        content = await self.store.read(path)
        if name_of(content) != path.rpartition("/")[2]:
            raise DamagedObjectError(path, f"its content is damaged ({len(content)} bytes)")
        return content

    async def whole_batches(self, segment: BackupSegment) -> list[data_pb2.StoredBatch]:
        """Return what is left of a segment that may be damaged or missing."""
        try:
            content = await self.store.read(SEGMENTS + segment.name)
        except DamagedObjectError:
            return []
        return [*batches_in(content)] if name_of(content) == segment.name else whole_batches(segment, content)


def incomplete(wanted: Mapping[str, int | None], present: Mapping[str, StoredObjectInfo]) -> list[DamagedObjectError]:
    """Return errors for the wanted objects that are missing, or have another size than they should. None: unknown."""
    found = []
    for name, size in wanted.items():
        if name not in present:
            found.append(DamagedObjectError(name, "it is missing"))
        elif size is not None and present[name].size != size:
            found.append(DamagedObjectError(name, f"it has {present[name].size} bytes instead of {size}"))
    return found


# ---- Verification: reads all objects of a backup.

OBJECTS_AT_ONCE = 4


class DamagedObject(NamedTuple):
    """A damaged or missing object."""

    name: str
    problem: str
    lost: Sequence[LostOffsets] = ()
    """The offsets that cannot be restored from it. Empty for a manifest and for users and schemas."""


async def damaged_objects(
    repository: BackupRepository, manifests: Sequence[BackupManifest], done: Callable[[int], None]
) -> list[DamagedObject]:
    """Read each object of the backups once. `done` is called with the bytes of each. Raises BackupError."""
    segments = {SEGMENTS + segment.name: segment for manifest in manifests for segment in manifest.segments}
    names = dict.fromkeys(name for manifest in manifests for name in manifest.objects)
    found: list[DamagedObject] = []

    async def lost_of(name: str) -> Sequence[LostOffsets]:
        segment = segments.get(name)
        return (
            ()
            if segment is None
            else lost_with(segment, gaps(segment, await repository.whole_batches(segment)), manifests)
        )

    async def check(name: str) -> None:
        try:
            content = await repository.read(name)
            if name in segments:
                _check_segment(name, segments[name], content)
            done(len(content))
        except DamagedObjectError as error:
            found.append(DamagedObject(name, error.problem, await lost_of(name)))

    await for_each(names, check, OBJECTS_AT_ONCE)
    return sorted(found)


def _check_segment(name: str, segment: BackupSegment, content: bytes) -> None:
    """Check that the batches are those that the manifest names, without a gap."""
    try:
        offset = segment.start
        for batch in batches_in(content):
            if batch.base_offset != offset:
                raise DamagedObjectError(name, f"it has a gap at offset {offset}")
            offset = batch.last_offset + 1
    except DecodeError as error:
        raise DamagedObjectError(name, "it is no segment") from error
    if offset != segment.end:
        raise DamagedObjectError(name, f"it ends at offset {offset}, not at {segment.end}")
