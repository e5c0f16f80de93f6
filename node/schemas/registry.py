"""The registry's lookups: which schemas a schema refers to, and which versions it must be compatible with. Pure."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.internal.v1 import schemas_pb2 as pb
from penstock.node.schemas.errors import RegistryErrorKind, SchemaRegistryError
from penstock.protocol.limits import MAX_SCHEMA_REFERENCES, MAX_SUBJECT_NAME
from penstock.protocol.schemas.levels import DEFAULT_COMPATIBILITY
from penstock.raft.metadata.schemas import SchemaInfo, SchemaRegistryImage, SubjectInfo, SubjectVersionInfo
from penstock.v1 import schema_service_pb2 as v1

_BACKWARD = {
    v1.COMPATIBILITY_BACKWARD,
    v1.COMPATIBILITY_BACKWARD_TRANSITIVE,
    v1.COMPATIBILITY_FULL,
    v1.COMPATIBILITY_FULL_TRANSITIVE,
}
_FORWARD = {
    v1.COMPATIBILITY_FORWARD,
    v1.COMPATIBILITY_FORWARD_TRANSITIVE,
    v1.COMPATIBILITY_FULL,
    v1.COMPATIBILITY_FULL_TRANSITIVE,
}
_TRANSITIVE = {
    v1.COMPATIBILITY_BACKWARD_TRANSITIVE,
    v1.COMPATIBILITY_FORWARD_TRANSITIVE,
    v1.COMPATIBILITY_FULL_TRANSITIVE,
}
TASK_SCHEMAS = 2_000
"""A task's comparisons end with the one that reaches this many schemas. Collecting them blocks the event loop."""
TASK_BYTES = 1024 * 1024
"""They also end at this much text, so that no number of versions uses up the processor time of a task."""
LATEST = 0
"""The version number that stands for a subject's highest version."""


class UnresolvedSchemaReference(NamedTuple):
    """A reference as a client writes it."""

    name: str
    subject: str
    version: int


class SubmittedSchema(NamedTuple):
    """A schema as a client sends it."""

    type: int
    text: str
    references: tuple[UnresolvedSchemaReference, ...] = ()


def check_subject(subject: str) -> None:
    """Refuse a name that no subject can have. A name is any text, as in Confluent's registry without its contexts."""
    if not 0 < len(subject) <= MAX_SUBJECT_NAME or not subject.isprintable():
        text = f"a subject must have 1 to {MAX_SUBJECT_NAME} printable characters"
        raise SchemaRegistryError(RegistryErrorKind.INVALID_SUBJECT, text)
    if subject.startswith(":."):
        raise SchemaRegistryError(
            RegistryErrorKind.INVALID_SUBJECT, f"subject {subject!r} names a context, which this registry lacks"
        )


# ---- rules


def compatibility_of(registry: SchemaRegistryImage, subject: str = "") -> int:
    """Return the compatibility level that applies to a subject, or to all those that have none of their own."""
    return named_compatibility(registry, subject) or DEFAULT_COMPATIBILITY


def named_compatibility(registry: SchemaRegistryImage, subject: str) -> int:
    """Return the level that somebody has set for a subject or for the registry, or 0."""
    subject_info = registry.subjects.get(subject)
    return (subject_info.compatibility if subject_info is not None else 0) or registry.compatibility


def mode_of(registry: SchemaRegistryImage, subject: str) -> int:
    """Return the mode that applies to a subject."""
    subject_info = registry.subjects.get(subject)
    return (subject_info.mode if subject_info is not None else 0) or registry.mode or metadata.SCHEMA_MODE_READ_WRITE


def check_writable(registry: SchemaRegistryImage, subject: str) -> None:
    """Refuse changes of a subject that is read-only."""
    if mode_of(registry, subject) == metadata.SCHEMA_MODE_READ_ONLY:
        raise SchemaRegistryError(RegistryErrorKind.READ_ONLY, f"subject {subject!r} is read-only")


def check_unlocked(registry: SchemaRegistryImage, subject: str) -> None:
    """Refuse a new version while this registry mirrors another, which may assign the same id or version number."""
    if registry.locked:
        text = (
            f"subject {subject!r} does not have this schema, and the registry is a mirror, which gives out no ids: "
            "register it at the source, or end that with `penstock mirror promote --schemas`"
        )
        raise SchemaRegistryError(RegistryErrorKind.READ_ONLY, text)


# ---- finding


def subject_of(registry: SchemaRegistryImage, name: str, *, include_deleted: bool = False) -> SubjectInfo:
    """Return a subject that has a version."""
    subject = registry.subjects.get(name)
    if subject is None or not (subject.versions if include_deleted else subject.live):
        raise SchemaRegistryError(RegistryErrorKind.UNKNOWN_SUBJECT, f"subject {name!r} does not exist")
    return subject


def version_of(
    registry: SchemaRegistryImage, name: str, number: int = LATEST, *, include_deleted: bool = False
) -> SubjectVersionInfo:
    """Return a version of a subject."""
    subject = subject_of(registry, name, include_deleted=include_deleted)
    versions = subject.versions if include_deleted else subject.live
    found = versions[-1] if number == LATEST else subject.version(number)
    if found not in versions:
        raise SchemaRegistryError(RegistryErrorKind.UNKNOWN_VERSION, f"subject {name!r} has no version {number}")
    return found


def find_version(
    registry: SchemaRegistryImage, subject: str, same: Callable[[SchemaInfo], bool], *, include_deleted: bool = False
) -> SubjectVersionInfo | None:
    """Return the latest version whose schema satisfies `same`, preferring versions that are not deleted."""
    subject_info = registry.subjects.get(subject)
    versions = subject_info.versions if subject_info is not None else ()
    for deleted in (False, True) if include_deleted else (False,):
        for version in reversed(versions):
            if version.deleted is deleted and same(registry.schemas[version.schema_id]):
                return version
    return None


def schema_of(registry: SchemaRegistryImage, schema_id: int) -> SchemaInfo:
    """Return a schema by id."""
    schema = registry.schemas.get(schema_id)
    if schema is None:
        raise SchemaRegistryError(RegistryErrorKind.UNKNOWN_SCHEMA, f"no schema has id {schema_id}")
    return schema


def to_delete(
    registry: SchemaRegistryImage, name: str, number: int | None, *, permanent: bool
) -> tuple[SubjectVersionInfo, ...]:
    """Return the versions that a request deletes: version `number`, or with None all versions of the subject."""
    subject = subject_of(registry, name, include_deleted=True)
    if number is None:
        if permanent and subject.live:
            raise SchemaRegistryError(
                RegistryErrorKind.SUBJECT_NOT_DELETED, f"subject {name!r} must be deleted first, then for good"
            )
        if not permanent and not subject.live:
            raise SchemaRegistryError(RegistryErrorKind.SUBJECT_DELETED, f"subject {name!r} is deleted already")
        return subject.versions if permanent else subject.live
    version = version_of(registry, name, number, include_deleted=permanent or number != LATEST)
    if permanent and not version.deleted:
        text = f"version {version.version} of subject {name!r} must be deleted first, then for good"
        raise SchemaRegistryError(RegistryErrorKind.VERSION_NOT_DELETED, text)
    if not permanent and version.deleted:
        text = f"version {version.version} of subject {name!r} is deleted already"
        raise SchemaRegistryError(RegistryErrorKind.VERSION_DELETED, text)
    return (version,)


# ---- references


def resolve(registry: SchemaRegistryImage, draft: SubmittedSchema) -> list[metadata.StoredReference]:
    """Return the references with the ids that they mean now. Deleted versions may be referred to."""
    if len(draft.references) > MAX_SCHEMA_REFERENCES:
        text = f"the schema has {len(draft.references)} references, {MAX_SCHEMA_REFERENCES} are allowed"
        raise SchemaRegistryError(RegistryErrorKind.INVALID_SCHEMA, text)
    resolved = []
    for name, subject, number in draft.references:
        try:
            version = version_of(registry, subject, number, include_deleted=number != LATEST)
        except SchemaRegistryError as error:
            text = f"the schema refers to {name!r}, but {error.message}"
            raise SchemaRegistryError(RegistryErrorKind.INVALID_SCHEMA, text) from error
        if registry.schemas[version.schema_id].type != draft.type:
            raise SchemaRegistryError(
                RegistryErrorKind.INVALID_SCHEMA, f"the schema refers to {name!r}, which has another schema type"
            )
        reference = metadata.StoredReference(
            name=name, subject=subject, version=version.version, schema_id=version.schema_id
        )
        resolved.append(reference)
    return resolved


def used_schemas(registry: SchemaRegistryImage, references: Sequence[tuple[str, int]]) -> list[pb.UsedSchema]:
    """Return the schemas that these references (name and id) need, transitively, each after its dependencies.

    A name means one schema. References lead to schemas that existed before, so they cannot lead in a circle; a schema
    that names itself is refused by its format.
    """
    names: dict[str, int] = {}
    ordered: list[pb.UsedSchema] = []
    steps: list[tuple[str, int, bool]] = [(name, schema_id, False) for name, schema_id in reversed(references)]
    while steps:
        name, schema_id, done = steps.pop()
        if done:
            ordered.append(pb.UsedSchema(name=name, schema_id=schema_id))
            continue
        if name in names:
            if names[name] != schema_id:
                raise SchemaRegistryError(
                    RegistryErrorKind.INVALID_SCHEMA, f"the references use two different schemas as {name!r}"
                )
            continue
        names[name] = schema_id
        if len(names) > MAX_SCHEMA_REFERENCES:
            text = f"the schema uses more than {MAX_SCHEMA_REFERENCES} others"
            raise SchemaRegistryError(RegistryErrorKind.INVALID_SCHEMA, text)
        steps.append((name, schema_id, True))
        steps += [(ref.name, ref.schema_id, False) for ref in reversed(registry.schemas[schema_id].references)]
    return ordered


# ---- tasks for the process that reads schemas


class CompatibilityTarget(NamedTuple):
    """A version that a schema is compared with."""

    version: SubjectVersionInfo
    backward: bool
    forward: bool


def comparisons(
    registry: SchemaRegistryImage, subject: str, level: int, only: int | None = None
) -> list[CompatibilityTarget]:
    """Return the versions that a new one must be compatible with at this level, the latest first. `only`: this one."""
    subject_info = registry.subjects.get(subject)
    live = subject_info.live if subject_info is not None else ()
    if only is not None:
        live = (version_of(registry, subject, only),)
    elif level not in _TRANSITIVE:
        live = live[-1:]
    backward, forward = level in _BACKWARD, level in _FORWARD
    return [CompatibilityTarget(version, backward, forward) for version in reversed(live) if backward or forward]


def task_for(
    registry: SchemaRegistryImage,
    draft: SubmittedSchema,
    references: Sequence[metadata.StoredReference],
    others: Sequence[CompatibilityTarget] = (),
) -> pb.SchemaTask:
    """Return the task of parsing a schema, and comparing it with the first of `others`: as many as fit, or one."""
    task = pb.SchemaTask(
        type=draft.type,
        text=draft.text,
        references=references,
        used=used_schemas(registry, [(ref.name, ref.schema_id) for ref in references]),
    )
    schema_count = text_bytes = 0
    for version, backward, forward in others:
        schema = registry.schemas[version.schema_id]
        used = used_schemas(registry, [(ref.name, ref.schema_id) for ref in schema.references])
        task.comparisons.add(
            schema_id=schema.schema_id, type=schema.type, used=used, backward=backward, forward=forward
        )
        schema_count += 1 + len(used)
        text_bytes += schema.stored.text_bytes + sum(registry.schemas[one.schema_id].stored.text_bytes for one in used)
        if schema_count >= TASK_SCHEMAS or text_bytes >= TASK_BYTES:
            break
    for schema_id in _named(task):
        record = registry.schemas[schema_id].stored
        task.texts[schema_id].text = record.text
        task.texts[schema_id].text_bytes = record.text_bytes
    return task


def _named(task: pb.SchemaTask) -> Iterator[int]:
    seen = {used.schema_id for used in task.used}
    for comparison in task.comparisons:
        seen.add(comparison.schema_id)
        seen.update(used.schema_id for used in comparison.used)
    yield from seen
