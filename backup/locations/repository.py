"""The backups in an object store: lists, reads, verifies, and protects them from pruning.

The store's address is the "location". If nodes use it as tiered storage, it also holds their "tiers", and only one
cluster, the owner, may write there. Rules are numbered as in docs/internals/replication-rules/tiers.md.

A location may also hold other locations and other programs' objects. `names` and `objects` leave those out.

A store may answer with a listing that is empty or short, so one listing never proves absence (rule 121).
"""

from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from google.protobuf.message import DecodeError

from penstock.backup.concurrency import for_each
from penstock.backup.errors import (
    MISSING,
    BackupError,
    DamagedObjectError,
    ObjectError,
    UnreadableObjectError,
    may_be_intact,
    suppress_lost,
)
from penstock.backup.formats import backup_format
from penstock.backup.formats.backup_format import (
    FOLDER,
    METADATA,
    SEGMENTS,
    SUFFIX,
    TIER,
    BackupManifest,
    BackupSegment,
    LostOffsets,
    backup_at,
    batches_in,
    gaps,
    lost_with,
    name_of,
    whole_batches,
)
from penstock.backup.formats.tier_format import NO_NONCE
from penstock.backup.locations.object_store import ObjectStore, open_store
from penstock.backup.plans.backup_plan import StoredObjectInfo, first_to_be_archived, is_own_object
from penstock.client.network import dependencies
from penstock.internal.v1 import data_pb2
from penstock.protocol.printable import printable

PROBES_AT_ONCE = 16
READS = 6
"""The most reads of an object whose content is wrong in another way each time."""
NOTICE = "DO-NOT-DELETE.txt"
"""A location with tiers has this object. Its last line is the UUID of the cluster that may write there (rule 105)."""
_NOTICE_TEXT = """\
This location has the ONLY COPY of old records of a Penstock cluster, which reads them from here.
Do not delete, move, expire or archive anything in it. `penstock backup prune` deletes what is no longer needed.
Only this cluster may write here:
"""
HELD = ".held"
"""An object with a backup's name and this suffix keeps the backup from being pruned. It has the reason."""


class BackupRepository:
    """The backups in an object store. Raises BackupError."""

    def __init__(self, address: str, unique: Callable[[], str] = dependencies.unique) -> None:
        self.address = address
        self.store: ObjectStore = open_store(address)
        self.kept_catalogs: dict[str, bytes] = {}
        """The catalogs that the last pruning has read, by path. The service needs most of them again in each run."""
        self.unreadable: dict[str, BackupError] = {}
        """The objects that the store has failed to return. Each further attempt could take minutes."""
        self.reads = 0
        """How many reads of single objects have begun."""
        self._unique = unique
        self.renew_nonce()

    def renew_nonce(self) -> None:
        """Choose the random bytes that go into new objects of tiers, so that two writers never share a name (rule 97).

        The backup service keeps the nonce from run to run, so that a retry finds the objects that it has written.
        """
        self.nonce = bytes.fromhex(name_of(self._unique().encode()))[: len(NO_NONCE)]

    def unique_id(self) -> str:
        """Return 16 hexadecimal digits that no other call returns."""
        return name_of(self._unique().encode())[:16]

    async def write_checked(self, path: str, content: bytes) -> None:
        """Write an object, and read it back. A torn manifest or NOTICE would stop all later runs, so it is deleted."""
        await self.store.write(path, content)
        await self._check_written(path, content)

    async def _check_written(self, path: str, content: bytes) -> None:
        if not await self.has(path, content):
            await self.store.delete([path])
            raise BackupError(f"the location does not return what was written as {path}")

    async def has(self, path: str, content: bytes) -> bool:
        """Return whether an object exists with this content. Two reads must agree to deny it."""

        def compare(found: bytes) -> None:
            if found != content:
                raise DamagedObjectError(path, "it has other content")

        with suppress_lost():
            await confirmed(path, partial(self.store.read, path), compare)
            return True
        return False

    async def listing(self, folder: str = FOLDER) -> dict[str, StoredObjectInfo]:
        """Return all objects of a folder that either of two listings has. Some may have been deleted since."""
        return await self.store.list(folder) | await self.store.list(folder)

    async def names(self) -> list[str]:
        """Return the names of all backups, the oldest first."""
        return names_in(await self.listing())

    async def has_backup(self, name: str) -> bool:
        """Return whether a backup exists, if only as a copy of its manifest."""
        return await self.exists(backup_format.path_of(name)) or any(
            copy.name == name for copy in (await self.copies()).values()
        )

    async def exists(self, path: str) -> bool:
        """Return False only if a read says that an object is missing."""
        try:
            await self.store.read_range(path, 0, 1, retries=True)
        except DamagedObjectError as error:
            return may_be_intact(error)
        return True

    async def copies(self, listed: Iterable[str] | None = None) -> dict[str, BackupManifest]:
        """Return the manifests that somebody has copied or renamed to another form of name, by that name.

        `listed` is a listing that was just made. Raises DamagedObjectError for a damaged one, or one of a newer format.
        """
        copies = {}
        for path in sorted(await self.listing() if listed is None else listed):
            name = path.removeprefix(FOLDER).removesuffix(SUFFIX)
            if path.endswith(SUFFIX) and "/" not in name and backup_at(path) is None:
                try:
                    copies[name] = await self.manifest(name)
                except DamagedObjectError as error:
                    # Another program's file needs nothing of ours, and neither does one that was just deleted.
                    if error.problem not in {backup_format.NO_MANIFEST, MISSING}:
                        raise
        return copies

    async def held(self) -> dict[str, str]:
        """Return the names of the backups that are never pruned, each with the path of its HELD object."""
        return holds_in(await self.listing())

    async def held_by(self, holder: str) -> list[str]:
        """Return the names of the backups on which a holder has a hold."""
        listed = await self.listing()
        return sorted(name for name in holds_in(listed) if _hold_path(name, holder) in listed)

    async def hold(self, name: str, reason: str, holder: str = "") -> str:
        """Keep a backup from being pruned. Return a message for the operator. Each `holder` has a hold of its own."""
        path = _hold_path(name, holder)
        text = f"backup {name} is never pruned, because {reason}. When nobody needs it, delete {path}"
        await self.store.write(path, f"{text}\n".encode())
        return text

    async def release(self, name: str, holder: str) -> None:
        """End the hold that a holder has on a backup."""
        await self.store.delete([_hold_path(name, holder)])

    async def owner(self) -> str | None:
        """Return the UUID of the cluster whose tiers are here, or None if there are none."""
        with suppress_lost():
            return (await self.store.read(NOTICE)).decode(errors="replace").rstrip().rpartition("\n")[2]
        return None

    async def claim(self, cluster_uuid: str, *, takes_over: bool = False) -> list[str]:
        """Make this the location of a cluster's tiers. Return messages for the operator.

        With `takes_over`, the cluster replaces another owner, whose backups from the last readable one on are held.
        """
        owner, notes = await self.owner(), []
        if not takes_over:
            self.check_owner(owner, cluster_uuid)
        if owner is not None and owner != cluster_uuid and (names := await self.names()):
            readable = await self.latest_where(names, lambda _: True)
            first = names[-1] if readable is None else readable.name
            reason = f"it is the last one of the former cluster {printable(owner)}"
            notes = [await self.hold(name, reason) for name in names if name >= first]
        notice = f"{_NOTICE_TEXT}{cluster_uuid}\n".encode()
        if owner is None and await self.store.create(NOTICE, notice):
            await self._check_written(NOTICE, notice)
        elif owner is None:  # another cluster may have been quicker
            self.check_owner(await self.owner() or "unknown", cluster_uuid)
        elif owner != cluster_uuid:
            await self.write_checked(NOTICE, notice)
        return notes

    def check_owner(self, owner: str | None, cluster_uuid: str) -> None:
        """Raise BackupError if the tiers here are those of another cluster (rule 105)."""
        if owner is not None and owner != cluster_uuid:
            text = f"{self.address} has the only copy of old records of cluster {printable(owner[:100])}"
            way_out = "If that cluster is gone for good, run `backup create` or `backup restore` with --take-over"
            raise BackupError(f"{text}, and this is {cluster_uuid or 'another one'}. {way_out}")

    async def manifest(self, name: str) -> BackupManifest:
        """Read the manifest of a backup. Raises DamagedObjectError."""
        return (await self.manifest_with_content(name))[0]

    async def manifest_with_content(self, name: str) -> tuple[BackupManifest, bytes]:
        """Like `manifest`, but also return the object as it is stored."""
        path = backup_format.path_of(name)
        read = partial(self.of_object, path, partial(self.store.read, path))
        return await confirmed(path, read, lambda content: (backup_format.decode_manifest(path, content), content))

    async def manifests(self) -> tuple[list[BackupManifest], list[DamagedObject]]:
        """Return the readable manifests, and the damaged ones."""
        readable: list[BackupManifest] = []
        damaged: list[DamagedObject] = []
        for name in await self.names():
            try:
                readable.append(await self.manifest(name))
            except ObjectError as error:
                if error.problem != MISSING:  # or else it was just pruned
                    damaged.append(DamagedObject(error.name, error.problem))
        return readable, damaged

    async def latest_where(self, names: Sequence[str], fits: Callable[[BackupManifest], bool]) -> BackupManifest | None:
        """Return the latest of these backups that can be read and fits."""
        for name in reversed(names):
            with suppress(ObjectError):
                if fits(manifest := await self.manifest(name)):
                    return manifest
        return None

    async def find(self, name: str | None) -> BackupManifest:
        """Return a backup by its name, or by the beginning of it. Without a name, return the latest one."""
        names = await self.names()
        matching = [known for known in names if known.startswith(name or "")]
        if not matching:
            copies = [copy for known, copy in (await self.copies()).items() if known.startswith(name or "")]
            if copies:
                return copies[-1]
        if not names:
            raise BackupError(f"{self.address} has no backup")
        if not matching:
            raise BackupError(f"{self.address} has no backup {name!r}; the latest is {names[-1]}")
        try:
            return await self.manifest(matching[-1])
        except DamagedObjectError as error:
            if matching[-1] not in await self.names():  # it was just pruned
                return await self.find(name)
            older = await self.newest_complete(matching[-1])
            text = "no older backup has all its objects" if older is None else f"use the one before: --backup {older}"
            raise BackupError(f"{error}. Without its manifest, nobody can read a backup: {text}") from error

    async def newest_complete(self, before: str, without: str = "") -> str | None:
        """Return the newest backup older than `before` of which no object that it names is missing or truncated.

        `without` is an object that the backup must not need.
        """
        present, has_tiers = await self.objects(SEGMENTS, METADATA), False
        for name in reversed([name for name in await self.names() if name < before]):
            try:
                manifest = await self.manifest(name)
            except DamagedObjectError:
                continue
            wanted = {path: size for path, size in manifest.objects.items() if path != manifest.catalog}
            if not has_tiers and (has_tiers := any(path.startswith(TIER) for path in wanted)):
                present |= await self.objects(TIER)
            may_need = without in manifest.objects or (manifest.catalog and without.startswith(TIER))
            if not may_need and not incomplete(wanted, present):
                return name
        return None

    async def objects(self, *folders: str) -> dict[str, StoredObjectInfo]:
        """Return the segments, indexes and metadata that backups have written to these folders, or to any."""
        listings = [await self.store.list(folder) for folder in folders or (SEGMENTS, METADATA, TIER)]
        return {path: one for listed in listings for path, one in listed.items() if is_own_object(path)}

    async def with_unlisted(
        self, wanted: Mapping[str, int | None], listed: Mapping[str, StoredObjectInfo]
    ) -> dict[str, StoredObjectInfo]:
        """Return a listing with the wanted objects that it lacks, if they can be read. A size of None is unknown."""
        found = {**listed}

        async def probe(path: str) -> None:
            size = wanted[path]
            with suppress(ObjectError):
                last_byte = partial(self.store.read_range, path, (size or 1) - 1, 2, retries=True)
                if not size or len(await self.of_object(path, last_byte)) != 1:
                    size = len(await self.of_object(path, partial(self.store.read, path)))
                found[path] = StoredObjectInfo(size, 0)

        await for_each([path for path in wanted if path not in listed], probe, PROBES_AT_ONCE)
        return found

    async def archived(self, needed: Iterable[str], present: Mapping[str, StoredObjectInfo]) -> list[str]:
        """Return the objects that a lifecycle rule of the bucket has archived.

        Each check costs a request, so all objects are checked only if one of the oldest `needed` ones is archived.
        """
        archived_names: list[str] = []

        async def probe(name: str) -> None:
            try:
                if await self.store.is_archived(name):
                    archived_names.append(name)
            except BackupError:
                if await self.owner() is None:  # or else only this object fails, which shows when it is read
                    raise

        oldest = first_to_be_archived({name: present[name] for name in needed if name in present})
        await for_each(oldest, probe, PROBES_AT_ONCE)
        if archived_names:
            await for_each(present.keys() - oldest, probe, PROBES_AT_ONCE)
        return sorted(archived_names)

    async def read(self, path: str) -> bytes:
        """Read an object whose name ends with the SHA-256 of its content. Raises DamagedObjectError."""
        read = partial(self.of_object, path, partial(self.store.read, path))
        return await confirmed(path, read, partial(_with_checksum, path))

    async def of_object(self, path: str, read: Callable[[], Awaitable[bytes]]) -> bytes:
        """Read from an object. Raises UnreadableObjectError if that keeps failing while NOTICE can be read."""
        self.reads += 1
        if path in self.unreadable:
            raise UnreadableObjectError(path, self.unreadable[path])
        try:
            return await read()
        except DamagedObjectError:
            raise
        except BackupError:
            if await self.owner() is None:
                raise
        try:
            return await read()
        except DamagedObjectError:
            raise
        except BackupError as error:
            await self.owner()  # if the whole location has failed meanwhile, this raises
            self.unreadable[path] = error
            raise UnreadableObjectError(path, error) from error

    async def whole_batches(self, segment: BackupSegment) -> list[data_pb2.StoredBatch]:
        """Return the intact batches of a segment that may be damaged or missing. One that may be intact raises."""
        with suppress_lost():
            return [*batches_in(await self.read(segment.path))]
        with suppress_lost():
            return whole_batches(segment, await self.store.read(segment.path))
        return []


async def confirmed[Parsed](
    path: str, read: Callable[[], Awaitable[bytes]], parse: Callable[[bytes], Parsed]
) -> Parsed:
    """Read and parse. Raises DamagedObjectError only if two reads agree, since one may be garbled on its way."""
    wrong = set[str]()
    for _ in range(READS):
        content = await read()
        try:
            return parse(content)
        except DamagedObjectError:
            if name_of(content) in wrong:
                raise
            wrong.add(name_of(content))
    raise BackupError(f"the location returns other content for {path} each time")


def _with_checksum(path: str, content: bytes) -> bytes:
    if name_of(content) != path[-64:]:  # a SHA-256 has 64 hexadecimal digits
        raise DamagedObjectError(path, f"its content is damaged ({len(content)} bytes)")
    return content


def names_in(listed: Iterable[str]) -> list[str]:
    """Return the names of the backups in a listing, the oldest first."""
    return sorted(filter(None, map(backup_at, listed)))


def holds_in(listed: Iterable[str]) -> dict[str, str]:
    """Return the names of the backups that are held in a listing, each with the path of a HELD object."""
    holds = (path for path in listed if path.endswith(HELD))
    return {path.removeprefix(FOLDER).removesuffix(HELD).partition("_")[0]: path for path in holds}


def _hold_path(name: str, holder: str) -> str:
    return f"{FOLDER}{name}_{holder}{HELD}" if holder else FOLDER + name + HELD


def incomplete(wanted: Mapping[str, int | None], present: Mapping[str, StoredObjectInfo]) -> list[DamagedObjectError]:
    """Return errors for the wanted objects that are missing or have the wrong size. A size of None is unknown."""
    errors = []
    for name, size in wanted.items():
        if name not in present:
            errors.append(DamagedObjectError(name, MISSING))
        elif size is not None and present[name].size != size:
            errors.append(DamagedObjectError(name, f"it has {present[name].size} bytes instead of {size}"))
    return errors


# ---- Verification: reads all objects of a backup.

OBJECTS_AT_ONCE = 4


class DamagedObject(NamedTuple):
    """A damaged or missing object."""

    name: str
    problem: str
    lost: Sequence[LostOffsets] = ()
    """The offsets that cannot be restored from it. Empty for a manifest and for users and schemas."""


async def damaged_objects(
    repository: BackupRepository,
    manifests: Sequence[BackupManifest],
    done: Callable[[int], None],
    skipped: Container[str] = (),
) -> list[DamagedObject]:
    """Read each object that the manifests name once. `done` is called with the bytes of each. Raises BackupError."""
    segments = {segment.path: segment for manifest in manifests for segment in manifest.segments}
    names = dict.fromkeys(name for manifest in manifests for name in manifest.objects if name not in skipped)
    damaged: list[DamagedObject] = []

    async def lost_of(name: str) -> Sequence[LostOffsets]:
        segment = segments.get(name)
        if segment is None or name in repository.unreadable:
            return ()
        intact: Sequence[data_pb2.StoredBatch] = ()
        with suppress(ObjectError):
            intact = await repository.whole_batches(segment)
        return lost_with(segment, gaps(segment, intact), manifests)

    async def check(name: str) -> None:
        try:
            content = await repository.read(name)
            if name in segments:
                _check_segment(name, segments[name], content)
            done(len(content))
        except ObjectError as error:
            damaged.append(DamagedObject(name, error.problem, await lost_of(name)))

    await for_each(names, check, OBJECTS_AT_ONCE)
    return sorted(damaged)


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
