"""Writes the schemas that a mirror has read from its source to the target cluster's registry.

That registry ("here") is locked meanwhile: it accepts schemas only from the mirror, until it is promoted (released).

The target validates all new schemas before anything is changed. A subject with a conflict is left unchanged. If there
is a conflict and no mirror has written to the registry yet, the whole registry is left unchanged, and is not locked.

A registry's `release_epoch` rises with each release. A released registry is locked again only by a source with a higher
one, which shows that the source has taken over since.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import MirrorError, SchemaConflictError
from penstock.mirror.schemas.contents import (
    PORTION_VERSIONS,
    RegistryContents,
    VersionKey,
    key_of,
    portions,
    with_references,
)
from penstock.protocol.printable import printable
from penstock.protocol.schemas.levels import DEFAULT_COMPATIBILITY
from penstock.v1 import schema_service_pb2 as pb

log = logging.getLogger("penstock.client")

NAMED_CONFLICTS = 3
"""An error message names at most this many conflicts."""
IDS_OF_EMPTY_SOURCE = 1_000_000
"""The ids reserved for a source without schemas. The registry here is not locked, and must not give those out."""
HIGHEST_LEFT_ID = 100 * IDS_OF_EMPTY_SOURCE
"""The limit of such reservations. Without it, two empty registries that mirror each other would use up all ids."""
_PROMOTED = (
    "the registry here was promoted: it gives out its own ids, and takes only new versions from the source. If this "
    "cluster stands by, run `penstock mirror lock-schemas` and start the mirror again"
)
_REMEDY = "Delete versions for good that no record needs, at the source and here"
_FOREIGN = pb.ImportedVersion(outcome=pb.IMPORT_OUTCOME_CONFLICT, detail="the one here may be from another registry")
type _Outcomes = dict[VersionKey, pb.ImportedVersion]


@dataclass(frozen=True, slots=True)
class SchemaPlan:
    """What copying the schemas would do."""

    subjects: int
    """The number of the source's subjects. This and the next two fields include deleted ones."""
    versions: int
    schemas: int
    """The number of distinct schema ids."""
    new_versions: int
    """The number of versions that would be added here."""
    conflicts: Sequence[str] = ()
    """A sentence for each version that would stop the mirror."""
    notes: Sequence[str] = ()
    """A sentence for each other thing that the operator should know."""
    added_names: Sequence[str] = field(default=(), compare=False)
    """The versions that `new_versions` counts."""


async def release_schemas(target: MirrorAdmin) -> bool:
    """Let the target's registry give out ids, far above the copied ones. Return whether a mirror had locked it.

    It needs no source, and may be repeated. A mirror that goes on, or starts again, does not lock the registry again.
    Raises PenstockError.
    """
    return await target.release_schemas()


async def lock_schemas(target: MirrorAdmin) -> None:
    """Lock the target's registry, even if it was released. It may be repeated. Raises PenstockError."""
    await target.import_schemas(pb.ImportSchemasRequest(lock_again=True))


async def is_locked(target: MirrorAdmin) -> bool:
    """Return whether the target's registry is a mirror of another one. Raises PenstockError."""
    return (await target.import_schemas(pb.ImportSchemasRequest(validate_only=True))).locked


class SchemaWriter:
    """The writer of one source's schemas. It remembers what the target has taken, and sends only the rest."""

    def __init__(self, target: MirrorAdmin, tell: Callable[[str], None] | None) -> None:
        """`tell` gets each sentence for the operator once. Without it, they are logged as warnings."""
        self.are_topics_own: Callable[[], Awaitable[list[bool]]] | None = None
        """Returns for each mirrored topic of the target whether it is from this source. None skips that check."""
        self._target = target
        self._tell = tell or log.warning
        self._versions: dict[VersionKey, pb.SchemaVersion] = {}
        self._levels: dict[str, int] = {}
        self._header = pb.ImportSchemasRequest()
        """The last request that locked the registry or reserved ids."""
        self._told: set[str] = set()

    async def plan(self, source: RegistryContents) -> SchemaPlan:
        """Return what `write` would do. Changes nothing."""
        outcomes, target = await self._judge(sorted(source.versions), source)
        notes = [*source.notes, *_notes(outcomes, source)]
        conflicts = list(_conflicts(outcomes, source).values())
        if target is not None:
            notes += _registry_notes(source, target)
            conflicts += _lack_of_capacity(outcomes, source, target)
        added = [_name(key, source) for key, one in outcomes.items() if one.outcome == pb.IMPORT_OUTCOME_ADDED]
        return SchemaPlan(
            subjects=len({key.subject for key in source.versions}),
            versions=len(source.versions),
            schemas=len({version.id for version in source.versions.values()}),
            new_versions=len(added),
            added_names=tuple(added),
            conflicts=tuple(conflicts),
            notes=tuple(map(printable, notes)),
        )

    async def write(self, source: RegistryContents) -> None:
        """Write what the target lacks. Raises PenstockError, and MirrorError after copying what has no conflict."""
        self._versions = {key: version for key, version in self._versions.items() if key in source.versions}
        changed = sorted(key for key, version in source.versions.items() if self._versions.get(key) != version)
        judged, target = await self._judge(changed, source)
        conflicts = _conflicts(judged, source)
        if conflicts and target is not None and not (target.locked or target.release_epoch):
            raise _conflict_error(conflicts.values(), judged)
        blocked = {key.subject for key in conflicts}
        await self._write_settings(source, blocked)
        allowed = [key for key in changed if key.subject not in blocked]
        outcomes = await self._write_versions(allowed, _usable(source, judged, blocked), source)
        promoted = [_PROMOTED] if target is not None and _stays_promoted(source, target) else []
        for note in (*promoted, *source.notes, *_notes(outcomes, source)):
            if note not in self._told:
                self._told.add(note)
                self._tell(printable(note))
        if conflicts := conflicts | _conflicts(outcomes, source):
            raise _conflict_error(conflicts.values(), judged | outcomes)

    async def _judge(
        self, keys: Iterable[VersionKey], source: RegistryContents
    ) -> tuple[_Outcomes, pb.ImportSchemasResponse | None]:
        """Validate these versions at the target. Return the outcome of each, and the target's last response."""
        outcomes: _Outcomes = {}
        answer = None
        for request in _requests(portions(keys, source.versions), source):
            request.validate_only, request.lock, request.release_epoch = True, True, source.release_epoch
            answer = await self._target.import_schemas(request)
            outcomes.update(zip(map(key_of, request.versions), answer.versions, strict=True))
        # A version does not record its origin. One that this writer has not copied is replaced only if all mirrored
        # topics are from this source.
        replacing_uncopied = [key for key, one in outcomes.items() if one.replaced_in and key not in self._versions]
        if replacing_uncopied and answer is not None and self.are_topics_own is not None:
            # Without mirrored topics, the versions count as the source's only if no mirror has locked the registry.
            is_own = all(await self.are_topics_own() or [not answer.locked])
            outcomes |= {} if is_own else dict.fromkeys(replacing_uncopied, _FOREIGN)
        return outcomes, answer

    async def _write_settings(self, source: RegistryContents, blocked: Collection[str]) -> None:
        """Lock the registry, reserve the source's ids, and set compatibility levels. An empty source only reserves."""
        header = pb.ImportSchemasRequest(last_id=source.last_id)
        if source.versions:
            header.lock, header.release_epoch = True, source.release_epoch
        else:
            header.last_id = max(source.last_id, min(source.last_id + IDS_OF_EMPTY_SOURCE, HIGHEST_LEFT_ID))
        if header != self._header:
            await self._target.import_schemas(header)
            self._header = header
        wanted = source.compatibility.items() if source.versions else ()
        unwritten = iter(
            [(name, level) for name, level in wanted if self._levels.get(name) != level and name not in blocked]
        )
        while levels := dict(islice(unwritten, PORTION_VERSIONS)):
            await self._target.import_schemas(pb.ImportSchemasRequest(compatibility=levels))
            self._levels.update(levels)

    async def _write_versions(
        self, keys: Iterable[VersionKey], usable: Mapping[VersionKey, pb.SchemaVersion], source: RegistryContents
    ) -> _Outcomes:
        outcomes: _Outcomes = {}
        resolvable = [key for key in keys if all(one in usable for one in with_references(key, source.versions, set()))]
        for request in _requests(portions(resolvable, usable), source):
            answer = await self._target.import_schemas(request)
            for key, imported in zip(map(key_of, request.versions), answer.versions, strict=True):
                outcomes.setdefault(key, imported)
                if imported.outcome != pb.IMPORT_OUTCOME_CONFLICT:
                    self._versions[key] = usable[key]
        return outcomes


def _requests(
    parts: Iterable[Sequence[pb.SchemaVersion]], source: RegistryContents
) -> Iterable[pb.ImportSchemasRequest]:
    # The keys are (subject, version) pairs, so this keeps the highest version of each subject.
    last = dict(sorted(source.versions))
    for part in parts:
        yield pb.ImportSchemasRequest(versions=part, last_versions={one.subject: last[one.subject] for one in part})


def _usable(
    source: RegistryContents, judged: _Outcomes, blocked: Collection[str]
) -> dict[VersionKey, pb.SchemaVersion]:
    """Return the versions that may be sent. For a subject with a conflict, only those that would change nothing."""
    return {
        key: version
        for key, version in source.versions.items()
        if key.subject not in blocked
        or (key in judged and judged[key].outcome == pb.IMPORT_OUTCOME_PRESENT and not version.deleted)
    }


def _name(key: VersionKey, source: RegistryContents) -> str:
    return f"version {key.version} of subject {key.subject!r} (schema {source.versions[key].id})"


def _conflicts(outcomes: _Outcomes, source: RegistryContents) -> dict[VersionKey, str]:
    return {
        key: printable(f"{_name(key, source)} of the source cannot be copied: {imported.detail}")
        for key, imported in outcomes.items()
        if imported.outcome == pb.IMPORT_OUTCOME_CONFLICT
    }


def _lack_of_capacity(outcomes: _Outcomes, source: RegistryContents, target: pb.ImportSchemasResponse) -> list[str]:
    """Check whether all new versions fit into the target, which validates each request as if it were the only one."""
    sizes = {source.versions[key].id: one.stored_bytes for key, one in outcomes.items() if one.stored_bytes}
    needed = sum(sizes.values())
    if needed <= target.free_bytes:
        return []
    capacity = f"the registry here has room for {target.free_bytes:,}"
    return [f"the source's new schemas have {needed:,} bytes after compression, and {capacity}. {_REMEDY}"]


def _conflict_error(conflicts: Collection[str], outcomes: _Outcomes) -> MirrorError:
    more = len(conflicts) - NAMED_CONFLICTS
    named = "; ".join(islice(conflicts, NAMED_CONFLICTS)) + (f"; and {more} more" if more > 0 else "")
    if any(one.is_full for one in outcomes.values()):
        return MirrorError(f"{named}. The registry here is full. {_REMEDY}")
    return SchemaConflictError(
        f"{named}. If no record here needs what is in the way, remove it with `penstock schema delete`, then again "
        "with `--permanent`, and start the mirror again. Otherwise mirror into a cluster that has no schemas"
    )


def _notes(outcomes: _Outcomes, source: RegistryContents) -> Iterable[str]:
    for key, imported in outcomes.items():
        if imported.replaced_in:
            yield (
                f"the source has deleted versions of subject {key.subject!r} for good, and used their numbers again. "
                f"Their schemas stay readable here, in subject {imported.replaced_in!r}"
            )
        if imported.outcome == pb.IMPORT_OUTCOME_LEFT_OUT:
            yield f"{_name(key, source)} is left out, so readers here may not find its id: {imported.detail}"
        elif imported.outcome == pb.IMPORT_OUTCOME_ADDED and imported.detail:
            yield (
                f"{_name(key, source)} is copied unchecked, and no new version can be compared with it: "
                f"{imported.detail}"
            )


def _stays_promoted(source: RegistryContents, target: pb.ImportSchemasResponse) -> bool:
    """Return whether the target is unlocked and was released, at an epoch no lower than the source's."""
    return not target.locked and 0 < target.release_epoch >= source.release_epoch


def _registry_notes(source: RegistryContents, target: pb.ImportSchemasResponse) -> Iterable[str]:
    if _stays_promoted(source, target):
        yield _PROMOTED
        return
    yield "the registry here takes no new schemas from programs until `penstock mirror promote --schemas`"
    level = source.compatibility.get("", target.compatibility) or DEFAULT_COMPATIBILITY
    if level != target.compatibility:
        before, after = (
            pb.Compatibility.Name(one).removeprefix("COMPATIBILITY_") for one in (target.compatibility, level)
        )
        yield f"the compatibility of all subjects here that have none of their own changes from {before} to {after}"
