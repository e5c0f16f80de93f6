"""The part of the metadata state machine that applies committed changes of the schema registry. Pure.

The node that receives a request checks that the schema is valid, and compatible with other versions. The command says
what it was compared with. `apply` refuses it as STALE if that has changed since, and allocates the id and the version.

Everything may be repeated: a schema that the subject has already keeps its id and version, and what is deleted stays
deleted.

A mirror can copy another cluster's registry, the source, into this one. This one is then locked against other new
versions until the mirror releases it. `copied` versions are those that a mirror has added.

`draft` is the next metadata image, and `index` the command's Raft index, which becomes the epoch of what it changes. A
schema's fingerprint is the hash of its content, and its `places` are the subjects' versions that have it. "Rules" are
the compatibility level and the mode. An id or version of 0 in a command means the next free one.
"""

from dataclasses import replace
from hashlib import sha256

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.count_limits import CountLimit
from penstock.protocol.limits import (
    MAX_SCHEMA_BYTES,
    MAX_SCHEMA_REFERENCES,
    MAX_SCHEMA_SUBJECTS,
    MAX_SCHEMA_VERSIONS,
    MAX_SCHEMAS_BYTES,
    MAX_SUBJECT_NAME,
    MAX_SUBJECT_VERSIONS,
)
from penstock.protocol.prefix_quotas import QuotaKey
from penstock.raft.metadata.command import CommandRefused, malformed, over_limit, stale
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.prefix_usage import check_growth
from penstock.raft.metadata.schemas import (
    SchemaInfo,
    SchemaRegistryImage,
    SubjectAndVersion,
    SubjectInfo,
    SubjectVersionInfo,
    replaced_subject,
    schema_of,
)

MAX_SCHEMA_ID = 2**31 - 1
"""The highest schema id. Clients write it as a signed 4-byte number."""
RELEASE_GAP = 1_000_000
"""The number of ids that a registry skips when its mirror releases it. The source may have given out more ids than were
copied, and may go on doing so."""
_MAX_RELEASE_EPOCH = 2**32 - 1
_FINGERPRINT_BYTES = 32


def register_schema(draft: MetadataImageBuilder, command: pb.RegisterSchema, index: int) -> pb.MetadataResult:
    """Add a version to a subject, unless the subject has the schema already."""
    _check_form(command)
    registry = draft.schemas
    subject = registry.subjects.get(command.subject) or SubjectInfo(command.subject, subject_epoch=0)
    known_id = registry.schema_ids.get(command.schema.fingerprint, 0)
    for existing in subject.live:
        is_same_schema = existing.schema_id == known_id and command.schema_id in {0, known_id}
        if is_same_schema and command.version in {0, existing.version}:
            return pb.MetadataResult(schema_id=known_id, schema_version=existing.version)
    _check_current(registry, subject, command)
    if command.replaced:
        registry, subject = _without_replaced(registry, subject, command, index)
    schema_id = _id_for(registry, command, known_id)
    version = command.version or subject.last_version + 1
    if subject.version(version) is not None:
        raise CommandRefused(pb.REFUSAL_INVALID, f"subject {subject.name!r} has another schema as version {version}")
    command.schema.schema_id = schema_id
    schema = registry.schemas.get(schema_id) or schema_of(command.schema)
    _check_limits(registry, subject, schema)
    if command.copied:
        subject = replace(subject, copied=subject.copied | {version})
    elif not (command.replaced or command.is_exempt_from_quota):
        check_growth(draft, QuotaKey.SCHEMA_VERSIONS, subject.name)
    draft.schemas = _with_version(registry, subject, schema, version, index)
    return pb.MetadataResult(schema_id=schema_id, schema_version=version)


def _check_form(command: pb.RegisterSchema) -> None:
    schema = command.schema
    if not 0 < len(command.subject) <= MAX_SUBJECT_NAME:
        raise malformed(f"a subject must have 1 to {MAX_SUBJECT_NAME} characters, not {len(command.subject)}")
    if len(schema.fingerprint) != _FINGERPRINT_BYTES or len(schema.normalized) not in {0, _FINGERPRINT_BYTES}:
        raise malformed(f"a fingerprint does not have {_FINGERPRINT_BYTES} bytes")
    if not schema.type or not schema.text or schema.text_bytes > MAX_SCHEMA_BYTES:
        raise malformed("the schema has no type or no text, or the text is too long")
    if len(schema.references) > MAX_SCHEMA_REFERENCES:
        raise malformed(f"the schema has more than {MAX_SCHEMA_REFERENCES} references")
    if max(command.schema_id, command.version) > MAX_SCHEMA_ID:
        raise malformed(f"an id or a version is above {MAX_SCHEMA_ID}")


def _check_current(registry: SchemaRegistryImage, subject: SubjectInfo, command: pb.RegisterSchema) -> None:
    """Check that the schema was compared with the current versions, under the current rules."""
    if command.subject_epoch != subject.subject_epoch:
        raise stale(f"subject {subject.name!r} has subject_epoch {subject.subject_epoch}, not {command.subject_epoch}")
    if command.config_epoch != registry.config_epoch:
        raise stale(f"the registry has config_epoch {registry.config_epoch}, not {command.config_epoch}")
    for ref in command.schema.references:
        target = registry.subjects.get(ref.subject)
        version = target.version(ref.version) if target is not None else None
        if version is None or version.schema_id != ref.schema_id:
            raise stale(f"version {ref.version} of subject {ref.subject!r} does not have schema {ref.schema_id}")


def _id_for(registry: SchemaRegistryImage, command: pb.RegisterSchema, known_id: int) -> int:
    """Return the id that the schema has (`known_id`, or 0), else the requested one, else the next free one."""
    requested_id = command.schema_id
    if known_id or not requested_id:
        if requested_id not in {0, known_id}:
            raise CommandRefused(
                pb.REFUSAL_INVALID, f"the schema has id {known_id} already, so it cannot get id {requested_id}"
            )
        if not known_id and registry.last_schema_id >= MAX_SCHEMA_ID:
            raise CommandRefused(pb.REFUSAL_LIMIT, "there are no ids left")
        return known_id or registry.last_schema_id + 1
    if requested_id in registry.schemas:
        raise CommandRefused(pb.REFUSAL_INVALID, f"another schema has id {requested_id}")
    return requested_id


def _check_limits(registry: SchemaRegistryImage, subject: SubjectInfo, schema: SchemaInfo) -> None:
    if len(subject.versions) >= MAX_SUBJECT_VERSIONS:
        text = f"subject {subject.name!r} has {MAX_SUBJECT_VERSIONS} versions, the most that are allowed"
        raise over_limit(CountLimit.SUBJECT_VERSIONS, text)
    if registry.versions >= MAX_SCHEMA_VERSIONS:
        text = f"the subjects have {MAX_SCHEMA_VERSIONS} versions, the most that are allowed"
        raise over_limit(CountLimit.SCHEMA_VERSIONS, text)
    if subject.name not in registry.subjects:
        _check_subjects(registry)
    if not schema.places and registry.stored_bytes + len(schema.record) > MAX_SCHEMAS_BYTES:
        text = f"the schemas would have more than {MAX_SCHEMAS_BYTES} bytes after compression"
        raise over_limit(CountLimit.SCHEMA_BYTES, text)


def _check_subjects(registry: SchemaRegistryImage) -> None:
    if len(registry.subjects) >= MAX_SCHEMA_SUBJECTS:
        raise over_limit(CountLimit.SUBJECTS, f"there are already {MAX_SCHEMA_SUBJECTS} subjects")


def _with_version(
    registry: SchemaRegistryImage, subject: SubjectInfo, schema: SchemaInfo, version: int, index: int
) -> SchemaRegistryImage:
    versions = sorted((*subject.versions, SubjectVersionInfo(version, schema.schema_id)))
    subject = replace(
        subject, subject_epoch=index, versions=tuple(versions), last_version=max(version, subject.last_version)
    )
    is_new = not schema.places
    schema = replace(schema, places=tuple(sorted((*schema.places, SubjectAndVersion(subject.name, version)))))
    return replace(
        registry,
        last_schema_id=max(schema.schema_id, registry.last_schema_id),
        schemas={**registry.schemas, schema.schema_id: schema},
        schema_ids={**registry.schema_ids, schema.fingerprint: schema.schema_id} if is_new else registry.schema_ids,
        subjects={**registry.subjects, subject.name: subject},
        stored_bytes=registry.stored_bytes + (len(schema.record) if is_new else 0),
        versions=registry.versions + 1,
    )


def _without_replaced(
    registry: SchemaRegistryImage, subject: SubjectInfo, command: pb.RegisterSchema, index: int
) -> tuple[SchemaRegistryImage, SubjectInfo]:
    """Remove mirrored versions whose numbers the source has reused. Their schemas stay, as records may name them."""
    numbers = set(command.replaced)
    is_used = any(ref.subject == subject.name and ref.version in numbers for ref in command.schema.references)
    if not registry.locked or not numbers <= subject.copied or is_used:
        raise CommandRefused(pb.REFUSAL_INVALID, f"these versions of subject {subject.name!r} cannot be replaced")
    for version in (one for one in subject.versions if one.version in numbers):
        # `version[:2]` is (number, schema id). If the command has the same pair, it only restores a deleted version.
        if version[:2] != (command.version, command.schema_id):
            registry = _with_replaced(registry, subject.name, version, index)
    registry = _without(registry, registry.subjects[subject.name], numbers, index)
    remaining = tuple(one for one in subject.versions if one.version not in numbers)
    return registry, replace(subject, versions=remaining, copied=subject.copied - numbers)


def _with_replaced(
    registry: SchemaRegistryImage, name: str, version: SubjectVersionInfo, index: int
) -> SchemaRegistryImage:
    """Keep a replaced version's schema in an archive subject (`replaced_subject`), and point all references there.

    It is kept as a deleted version whose number is the schema's id, so every copy of the registry chooses the same.
    """
    target = SubjectAndVersion(replaced_subject(name), version.schema_id)
    archive_subject = registry.subjects.get(target.subject) or SubjectInfo(target.subject, subject_epoch=0)
    existing = archive_subject.version(target.version)
    if target.subject == name or (existing is not None and existing.schema_id != version.schema_id):
        raise CommandRefused(pb.REFUSAL_INVALID, f"subject {target.subject!r} cannot keep schema {version.schema_id}")
    if existing is None:
        if len(archive_subject.versions) >= MAX_SUBJECT_VERSIONS:
            registry = _without_oldest(registry, archive_subject, index)
            archive_subject = registry.subjects[archive_subject.name]
        schema = registry.schemas[version.schema_id]
        _check_limits(registry, archive_subject, schema)
        registry = _with_version(registry, archive_subject, schema, target.version, index)
        archive_subject = registry.subjects[archive_subject.name]
        versions = tuple(
            one._replace(deleted=one.deleted or one.version == target.version) for one in archive_subject.versions
        )
        archive_subject = replace(archive_subject, versions=versions, copied=archive_subject.copied | {target.version})
        registry = replace(registry, subjects={**registry.subjects, archive_subject.name: archive_subject})
    return _with_moved_references(registry, SubjectAndVersion(name, version.version), target)


def _without_oldest(registry: SchemaRegistryImage, subject: SubjectInfo, index: int) -> SchemaRegistryImage:
    """Remove the first version that is copied and deleted, and to which nothing refers, if there is one."""
    referrers = registry.referring(subject.name, subject.copied)
    unreferenced = subject.copied - {
        ref.version for referrer in referrers for ref in referrer.references if ref.subject == subject.name
    }
    oldest = [one.version for one in subject.versions if one.deleted and one.version in unreferenced][:1]
    return _without(registry, subject, set(oldest), index)


def _with_moved_references(
    registry: SchemaRegistryImage, old: SubjectAndVersion, new: SubjectAndVersion
) -> SchemaRegistryImage:
    """Repoint references. The schemas get new fingerprints: the same text and references now mean another schema."""
    schemas, schema_ids, stored_bytes = dict(registry.schemas), dict(registry.schema_ids), registry.stored_bytes
    for referrer in registry.referring(old.subject, {old.version}):
        stored = referrer.stored
        for ref in stored.references:
            if (ref.subject, ref.version) == old:
                ref.subject, ref.version = new
        stored.fingerprint = sha256(referrer.fingerprint + referrer.schema_id.to_bytes(4, "big")).digest()
        stored.normalized = b""
        schema_ids[stored.fingerprint] = schema_ids.pop(referrer.fingerprint)
        schemas[referrer.schema_id] = schema_of(stored, referrer.places)
        stored_bytes += len(schemas[referrer.schema_id].record) - len(referrer.record)
    return replace(registry, schemas=schemas, schema_ids=schema_ids, stored_bytes=stored_bytes)


def delete_schemas(draft: MetadataImageBuilder, command: pb.DeleteSchemas, index: int) -> pb.MetadataResult:
    """Soft-delete versions, or delete them permanently. The command is refused if another version refers to one."""
    if len(command.schema_ids) != len(command.versions):
        raise malformed(f"there are {len(command.versions)} versions and {len(command.schema_ids)} ids")
    registry = draft.schemas
    subject = registry.subjects.get(command.subject)
    named = set(zip(command.versions, command.schema_ids, strict=True))
    # `version[:2]` is (number, schema id).
    present = [version for version in subject.versions if version[:2] in named] if subject is not None else []
    affected = {version.version for version in present if command.permanent or not version.deleted}
    if subject is None or not affected:
        return pb.MetadataResult()
    if command.permanent and any(not version.deleted for version in present):
        raise CommandRefused(pb.REFUSAL_INVALID, f"a version of subject {subject.name!r} is not deleted yet")
    _check_unused(registry, subject.name, affected, permanent=command.permanent)
    if command.permanent:
        draft.schemas = _without(registry, subject, affected, index)
        return pb.MetadataResult()
    versions = tuple(v._replace(deleted=v.deleted or v.version in affected) for v in subject.versions)
    subject = replace(subject, subject_epoch=index, versions=versions)
    draft.schemas = replace(registry, subjects={**registry.subjects, subject.name: subject})
    return pb.MetadataResult()


def _check_unused(registry: SchemaRegistryImage, subject: str, versions: set[int], *, permanent: bool) -> None:
    """Check that no other version refers to these. Deleted ones count if the deletion is for good."""
    for schema in registry.referring(subject, versions):
        for holder in schema.places:
            referrer = registry.subjects[holder.subject].version(holder.version)
            is_deleted_too = holder.subject == subject and holder.version in versions
            if referrer is not None and not is_deleted_too and (permanent or not referrer.deleted):
                text = f"version {holder.version} of subject {holder.subject!r} refers to subject {subject!r}"
                raise CommandRefused(pb.REFUSAL_SCHEMA_IN_USE, text)


def _without(
    registry: SchemaRegistryImage, subject: SubjectInfo, versions: set[int], index: int
) -> SchemaRegistryImage:
    """Remove versions, schemas that no version has any more, and a subject that has none left."""
    schemas, schema_ids, subjects = dict(registry.schemas), dict(registry.schema_ids), dict(registry.subjects)
    stored_bytes = registry.stored_bytes
    for version in subject.versions:
        if version.version not in versions:
            continue
        schema = schemas[version.schema_id]
        gone = SubjectAndVersion(subject.name, version.version)
        schemas[schema.schema_id] = replace(schema, places=tuple(holder for holder in schema.places if holder != gone))
        if len(schema.places) == 1:
            del schemas[schema.schema_id], schema_ids[schema.fingerprint]
            stored_bytes -= len(schema.record)
    remaining = tuple(version for version in subject.versions if version.version not in versions)
    if remaining:
        subjects[subject.name] = replace(
            subject, subject_epoch=index, versions=remaining, copied=subject.copied - versions
        )
    else:
        del subjects[subject.name]
    return replace(
        registry,
        schemas=schemas,
        schema_ids=schema_ids,
        subjects=subjects,
        stored_bytes=stored_bytes,
        versions=registry.versions - len(versions),
    )


def configure_schemas(draft: MetadataImageBuilder, command: pb.ConfigureSchemas, index: int) -> pb.MetadataResult:
    """Set the compatibility and mode of a subject or the registry. If they are the same, no epoch changes."""
    if command.HasField("mirror"):
        changed = after_mirror_change(draft.schemas, command.mirror)
        if changed is not draft.schemas:  # the new epoch refuses a schema that was checked before the lock
            draft.schemas = replace(changed, config_epoch=index)
        return pb.MetadataResult()
    if len(command.subject) > MAX_SUBJECT_NAME:
        raise malformed(f"a subject must have at most {MAX_SUBJECT_NAME} characters, not {len(command.subject)}")
    rules = {name: getattr(command, name) for name in ("compatibility", "mode") if command.HasField(name)}
    registry = draft.schemas
    if not command.subject:
        changed = replace(registry, **rules)
        if changed != registry:
            draft.schemas = replace(changed, config_epoch=index)
        return pb.MetadataResult()
    known = registry.subjects.get(command.subject)
    before = known or SubjectInfo(command.subject, subject_epoch=0)
    after = replace(before, **rules)
    if after == before:
        return pb.MetadataResult()
    if known is None:
        _check_subjects(registry)
    subjects = {**registry.subjects, after.name: replace(after, subject_epoch=index)}
    if not (after.versions or after.compatibility or after.mode):
        del subjects[after.name]
    draft.schemas = replace(registry, subjects=subjects)
    return pb.MetadataResult()


def after_mirror_change(registry: SchemaRegistryImage, change: pb.SchemaMirrorChange) -> SchemaRegistryImage:
    """Return the registry after a mirror has locked or released it, or reserved ids. The same object if unchanged."""
    locked, epoch, last_id = before = registry.locked, registry.release_epoch, registry.last_schema_id
    if not change.release:
        last_id = max(last_id, min(change.last_schema_id, MAX_SCHEMA_ID))
        # `epoch` is 0 if the registry was never released. After a release, only a source with a higher epoch locks it,
        # or `lock_again`.
        if change.lock and (not epoch or change.release_epoch > epoch):
            locked, epoch = True, change.release_epoch
        locked = locked or change.lock_again
    elif locked or not epoch:
        locked, epoch = False, min(epoch + 1, _MAX_RELEASE_EPOCH)
        last_id += min(RELEASE_GAP, (MAX_SCHEMA_ID - last_id) // 2)
    if (locked, epoch, last_id) == before:
        return registry
    return replace(registry, locked=locked, release_epoch=epoch, last_schema_id=last_id)
