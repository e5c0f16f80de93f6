"""ImportSchemas: adds the schema versions that a mirror copies from another registry, keeping their ids (rule 67).

A mirror can lock this registry, which then assigns no ids of its own until ReleaseSchemas.

An existing id never gets other content. A version gets other content only if it was copied, the registry is locked, and
the source has used its number again. Modes and compatibility do not restrict an import: the source has checked its
schemas, and records name them. For the same reason a text that this registry cannot parse is stored as it is. Every
step may be repeated, also by two mirrors at once. Rule 67 is in docs/internals/replication-rules.md.

A "level" is a compatibility level.
"""

import asyncio
from collections.abc import Mapping
from typing import Protocol

from penstock.internal.v1 import controller_pb2
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.forwarding import after_write
from penstock.node.schemas.checking import fingerprint
from penstock.node.schemas.errors import RegistryErrorKind, SchemaRegistryError
from penstock.node.schemas.formats import NAMES
from penstock.node.schemas.registrar import ATTEMPTS, SchemaRegistrar
from penstock.node.schemas.registry import (
    SubmittedSchema,
    UnresolvedSchemaReference,
    check_subject,
    compatibility_of,
    resolve,
)
from penstock.protocol.compression import compress
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_SCHEMA_BYTES, MAX_SCHEMA_IMPORTS, MAX_SCHEMAS_BYTES
from penstock.protocol.reasons import Reason
from penstock.raft.machine import MAX_COMMAND_BYTES
from penstock.raft.metadata import apply_schemas
from penstock.raft.metadata.command import FRAME_BYTES, CommandRefused
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.schemas import (
    SchemaRegistryImage,
    fingerprint_for_id,
    is_same_content,
    replaced_subject,
)
from penstock.v1 import schema_service_pb2 as pb
from penstock.v1.record_pb2 import COMPRESSION_ZSTD

_PRESENT, _ADDED = pb.IMPORT_OUTCOME_PRESENT, pb.IMPORT_OUTCOME_ADDED
_LEFT_OUT, _CONFLICT = pb.IMPORT_OUTCOME_LEFT_OUT, pb.IMPORT_OUTCOME_CONFLICT


def draft_of(schema: pb.Schema) -> SubmittedSchema:
    """Convert a schema of the gRPC API to a SubmittedSchema, which this package calls a draft."""
    references = tuple(UnresolvedSchemaReference(ref.name, ref.subject, ref.version) for ref in schema.references)
    return SubmittedSchema(schema.type or pb.SCHEMA_TYPE_AVRO, schema.text, references)


class ImportDestination(Protocol):
    """The registry into which versions are imported."""

    @property
    def registry(self) -> SchemaRegistryImage:
        """The registry's current contents."""
        ...

    async def register(self, command: metadata.RegisterSchema) -> bool:
        """Add a version. False: the command was made for outdated metadata. Raises SchemaRegistryError."""
        ...


class ClusterRegistry:
    """The `ImportDestination` that is the cluster's registry."""

    def __init__(self, registrar: SchemaRegistrar, timeout_s: float) -> None:
        self._registrar = registrar
        self._timeout_s = timeout_s

    @property
    def registry(self) -> SchemaRegistryImage:
        """See ImportDestination."""
        return self._registrar.registry

    async def register(self, command: metadata.RegisterSchema) -> bool:
        """See ImportDestination."""
        request = controller_pb2.AlterSchemasRequest(register=command)
        return await self._registrar.alter(request, self._timeout_s) is not None


class TrialRegistry:
    """The `ImportDestination` of `validate_only`: commands are applied to a copy of the metadata."""

    def __init__(self, image: MetadataImage, change: metadata.SchemaMirrorChange) -> None:
        self._draft = MetadataImageBuilder(image)
        self._draft.schemas = apply_schemas.after_mirror_change(image.schemas, change)
        self._index = image.version + 1

    @property
    def registry(self) -> SchemaRegistryImage:
        """See ImportDestination."""
        return self._draft.schemas

    async def register(self, command: metadata.RegisterSchema) -> bool:
        """See ImportDestination."""
        try:
            apply_schemas.register_schema(self._draft, command, self._index)
        except CommandRefused as refused:
            is_full = refused.refusal == metadata.REFUSAL_LIMIT
            kind = RegistryErrorKind.FULL if is_full else RegistryErrorKind.INVALID_SCHEMA
            raise SchemaRegistryError(kind, refused.detail) from None
        return True


class SchemaImporter:
    """The handler of ImportSchemas and ReleaseSchemas. Every method raises PenstockError."""

    def __init__(self, registrar: SchemaRegistrar) -> None:
        self._registrar = registrar

    async def run(self, request: pb.ImportSchemasRequest, timeout_s: float) -> pb.ImportSchemasResponse:
        """Import, or say what would happen. `timeout_s` is for each command."""
        _check_form(request)
        await self._registrar.catch_up()
        change = metadata.SchemaMirrorChange(
            lock=request.lock,
            lock_again=request.lock_again,
            release_epoch=request.release_epoch,
            last_schema_id=request.last_id,
        )
        if request.validate_only:
            outcomes = await self._add_all(TrialRegistry(self._registrar.image, change), request, None)
        else:
            await self._change(change, timeout_s)
            with after_write(may_have_written=True):
                await self._set_levels(request.compatibility, timeout_s)
                outcomes = await self._add_all(ClusterRegistry(self._registrar, timeout_s), request, timeout_s)
                # In reverse, because a version comes after those that it refers to, and must be deleted before them.
                for version, imported in reversed(list(zip(request.versions, outcomes, strict=True))):
                    if imported.outcome == _PRESENT and self._registrar.registry.locked:
                        await self._follow_deletion(version, timeout_s)
        registry = self._registrar.registry
        return pb.ImportSchemasResponse(
            versions=outcomes,
            locked=registry.locked,
            free_bytes=max(0, MAX_SCHEMAS_BYTES - registry.stored_bytes),
            release_epoch=registry.release_epoch,
            compatibility=compatibility_of(registry),  # type: ignore[arg-type]  # an enum's number
        )

    async def release(self, timeout_s: float) -> bool:
        """Unlock the registry, so that it assigns ids whatever a mirror does later. Return whether it was locked."""
        await self._registrar.catch_up()
        was_locked = self._registrar.registry.locked
        await self._change(metadata.SchemaMirrorChange(release=True), timeout_s)
        return was_locked

    async def _change(self, change: metadata.SchemaMirrorChange, timeout_s: float) -> None:
        registry = self._registrar.registry
        if apply_schemas.after_mirror_change(registry, change) is not registry:
            await self._registrar.configure(metadata.ConfigureSchemas(mirror=change), timeout_s)

    async def _set_levels(self, levels: Mapping[str, int], timeout_s: float) -> None:
        """Set levels by subject; "" is the whole registry. Unless it is locked, only new subjects get theirs."""
        for name, level in sorted(levels.items()):
            registry = self._registrar.registry
            level_owner = registry.subjects.get(name) if name else registry
            differs = level != (level_owner.compatibility if level_owner is not None else 0)
            if differs and (registry.locked or level_owner is None):
                try:
                    await self._registrar.configure(
                        metadata.ConfigureSchemas(subject=name, compatibility=level), timeout_s
                    )
                except SchemaRegistryError as error:  # the subject's versions hit this too, and report it
                    if error.refusal not in {RegistryErrorKind.INVALID_SUBJECT, RegistryErrorKind.FULL}:
                        raise

    async def _add_all(
        self, into: ImportDestination, request: pb.ImportSchemasRequest, timeout_s: float | None
    ) -> list[pb.ImportedVersion]:
        """Add all versions. `timeout_s` is for deleting those that arrive as deleted; with None, none is deleted."""
        outcomes: list[pb.ImportedVersion] = []
        missing: dict[tuple[str, int], pb.ImportOutcome.ValueType] = {}  # the versions that could not be copied
        for version in request.versions:
            used = next((ref for ref in version.schema.references if (ref.subject, ref.version) in missing), None)
            if used is not None:
                detail = f"it refers to version {used.version} of subject {used.subject!r}, which cannot be copied"
                imported = pb.ImportedVersion(outcome=missing[used.subject, used.version], detail=detail)
            else:
                imported = await self._add(into, version, request.last_versions.get(version.subject, 0))
            if imported.outcome in {_CONFLICT, _LEFT_OUT}:
                missing[version.subject, version.version] = imported.outcome
            if imported.outcome == _ADDED and timeout_s is not None:
                await self._follow_deletion(version, timeout_s)  # at once, before later versions refer to it
            outcomes.append(imported)
            await asyncio.sleep(0)
        return outcomes

    async def _add(self, into: ImportDestination, version: pb.SchemaVersion, last_version: int) -> pb.ImportedVersion:
        """Add one version. `last_version` is the source's highest version of the subject, or 0 if unknown."""
        for _ in range(ATTEMPTS):
            try:
                registry = into.registry
                command, flaw = await self._command_for(registry, version, last_version)
                if command is None:
                    return pb.ImportedVersion(outcome=_PRESENT)
                if await into.register(command):
                    added = None if version.id in registry.schemas else into.registry.schemas.get(version.id)
                    size, moved_to = len(added.record) if added else 0, _subject_for_replaced(registry, command)
                    return pb.ImportedVersion(outcome=_ADDED, detail=flaw, replaced_in=moved_to, stored_bytes=size)
            except ContentConflictError as error:
                return pb.ImportedVersion(outcome=_CONFLICT, detail=error.message)
            except SchemaRegistryError as error:
                if error.refusal is not RegistryErrorKind.ID_TAKEN:  # the id was taken meanwhile: check by what
                    is_full = error.refusal is RegistryErrorKind.FULL
                    outcome = _CONFLICT if is_full else _LEFT_OUT
                    return pb.ImportedVersion(outcome=outcome, detail=error.message, is_full=is_full)
        raise PenstockError(Reason.OVERLOADED, "others change the schemas all the time; try again")

    async def _command_for(
        self, registry: SchemaRegistryImage, version: pb.SchemaVersion, last_version: int
    ) -> tuple[metadata.RegisterSchema | None, str]:
        """Return the command that adds a version, or None if it exists, and the parse error of its text, or ""."""
        subject = registry.subjects.get(version.subject)
        existing = subject.version(version.version) if subject is not None else None
        replaced = _replaced_by(registry, version, last_version)
        if version.id in registry.schemas:
            await self._check_same(registry, version)
            stored, flaw = registry.schemas[version.id].stored, ""
        else:
            stored, flaw = await self._stored(registry, draft_of(version.schema))
            if stored.fingerprint in registry.schema_ids:  # the same schema has another id here
                stored.fingerprint = fingerprint_for_id(stored.fingerprint, version.id)
        if existing is not None and not replaced:
            return None, ""
        check_subject(version.subject)
        command = metadata.RegisterSchema(
            subject=version.subject,
            schema=stored,
            subject_epoch=subject.subject_epoch if subject is not None else 0,
            config_epoch=registry.config_epoch,
            schema_id=version.id,
            version=version.version,
            copied=True,
            replaced=replaced,
        )
        if command.ByteSize() > MAX_COMMAND_BYTES - FRAME_BYTES:
            raise SchemaRegistryError(RegistryErrorKind.TOO_LARGE, "it is too large, even when it is compressed")
        return command, flaw

    async def _check_same(self, registry: SchemaRegistryImage, version: pb.SchemaVersion) -> None:
        """Check that the schema which has the version's id here is the version's. It is parsed only if need be."""
        existing, draft = registry.schemas[version.id], draft_of(version.schema)
        try:
            references = _references(registry, draft)
            if is_same_content(existing.fingerprint, fingerprint(draft.type, draft.text, references)):
                return
            uses_same = [(r.name, r.schema_id) for r in references] == [
                (r.name, r.schema_id) for r in existing.references
            ]
            if references and uses_same and (existing.type, existing.text) == (draft.type, draft.text):
                return  # the same schema: only its references were replaced, and moved to another subject
            if existing.normalized == (await self._stored(registry, draft))[0].normalized:
                return
        except SchemaRegistryError:
            pass  # a schema that cannot be stored must differ from the stored one
        subject, number = existing.places[0]  # the first version that has this schema
        raise ContentConflictError(f"this id has another schema here, version {number} of subject {subject!r}")

    async def _stored(self, registry: SchemaRegistryImage, draft: SubmittedSchema) -> tuple[metadata.StoredSchema, str]:
        """Return a schema in the form that serializers look up, and "". If parsing fails: unchanged, and the error."""
        references = _references(registry, draft)
        try:
            return await self._registrar.parse(registry, draft, references), ""
        except SchemaRegistryError as error:
            data, digest = draft.text.encode(), fingerprint(draft.type, draft.text, references)
            verbatim = metadata.StoredSchema(
                type=draft.type,
                fingerprint=digest,
                normalized=digest,
                text=compress(data, COMPRESSION_ZSTD),
                text_bytes=len(data),
                references=references,
            )
            return verbatim, error.message

    async def _follow_deletion(self, version: pb.SchemaVersion, timeout_s: float) -> None:
        """Delete a version that is deleted at the source. It stays if a version that is not deleted refers to it."""
        subject = self._registrar.registry.subjects.get(version.subject)
        existing = subject.version(version.version) if subject is not None else None
        if not version.deleted or existing is None or existing.deleted:
            return
        command = metadata.DeleteSchemas(subject=version.subject, versions=[version.version], schema_ids=[version.id])
        try:
            await self._registrar.alter(controller_pb2.AlterSchemasRequest(delete=command), timeout_s)
        except SchemaRegistryError as error:
            if error.refusal is not RegistryErrorKind.IN_USE:
                raise


class ContentConflictError(SchemaRegistryError):
    """An id or a version has other content here."""

    def __init__(self, message: str) -> None:
        super().__init__(RegistryErrorKind.ID_TAKEN, message)


def _replaced_by(registry: SchemaRegistryImage, version: pb.SchemaVersion, last_version: int) -> list[int]:
    """Return the versions to remove for this one. Raises ContentConflictError if the one with its number must stay."""
    subject = registry.subjects.get(version.subject)
    existing = subject.version(version.version) if subject is not None else None
    if subject is None or existing is None:
        return []
    is_replaceable = registry.locked and existing.version in subject.copied
    if existing.schema_id == version.id:
        if version.deleted or not existing.deleted or not is_replaceable:
            return []
    elif not is_replaceable:
        why = "" if existing.version in subject.copied else ", which was not copied"
        raise ContentConflictError(f"this version has schema {existing.schema_id} here{why}")
    gone_at_source = [
        number for number in subject.copied if last_version and number > max(last_version, existing.version)
    ]
    return [existing.version, *sorted(gone_at_source)]


def _subject_for_replaced(registry: SchemaRegistryImage, command: metadata.RegisterSchema) -> str:
    """Return the subject that will keep the schemas of the versions which a command replaces, or "" if none moves."""
    versions = registry.subjects[command.subject].versions if command.replaced else ()  # `[:2]`: number and id
    moves = any(one.version in command.replaced and one[:2] != (command.version, command.schema_id) for one in versions)
    return replaced_subject(command.subject) if moves else ""


def _references(registry: SchemaRegistryImage, draft: SubmittedSchema) -> list[metadata.StoredReference]:
    """Return the references of a schema that can be stored. Raises SchemaRegistryError for another one."""
    if draft.type not in NAMES or not 0 < len(draft.text.encode()) <= MAX_SCHEMA_BYTES:
        text = f"it is not of type {', '.join(NAMES.values())}, or its text is empty or above {MAX_SCHEMA_BYTES} bytes"
        raise SchemaRegistryError(RegistryErrorKind.INVALID_SCHEMA, text)
    return resolve(registry, draft)


def _check_form(request: pb.ImportSchemasRequest) -> None:
    max_id = apply_schemas.MAX_SCHEMA_ID
    if max(len(request.versions), len(request.compatibility), len(request.last_versions)) > MAX_SCHEMA_IMPORTS:
        text = f"the request has more than {MAX_SCHEMA_IMPORTS} versions or levels: send several requests"
    elif request.last_id > max_id or not all(
        0 < one.id <= max_id and 0 < one.version <= max_id for one in request.versions
    ):
        text = f"an id or a version is not from 1 to {max_id}"
    elif not set(request.compatibility.values()) <= set(pb.Compatibility.values()):
        text = "a level of compatibility is unknown"
    else:
        return
    raise PenstockError(Reason.INVALID_ARGUMENT, text)
