"""The schema registry in the metadata image, as frozen values that any thread may read, and its stored form.

Invariants (kept by `apply_schemas`): a schema (type, text and references) has one id, whatever subjects have it. An id
is never used for another schema, and neither is a version of a subject as long as the subject exists. A schema exists
while a version has it, deleted or not. What a schema refers to exists. "Rules" are compatibility level and mode.

A mirror copies another cluster's registry, its source, into this one. To match the source it makes two exceptions to
the invariants. It may add a second id for a schema, which gets its own fingerprint (`fingerprint_for_id`). It may
also give a version another schema; the former one then moves to another subject (`replaced_subject`).

The numbered rules are those of docs/internals/replication-rules.md.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.compression import decompress
from penstock.protocol.limits import MAX_SUBJECT_NAME
from penstock.protocol.varints import varint
from penstock.v1.record_pb2 import COMPRESSION_ZSTD

_CONTENT_BYTES = 28
"""The number of a fingerprint's bytes that depend on the content alone."""
_REPLACED = ".replaced"


def fingerprint_for_id(fingerprint: bytes, schema_id: int) -> bytes:
    """Return the fingerprint under which a schema is stored with a further id. Stored data depends on it."""
    return fingerprint[:_CONTENT_BYTES] + schema_id.to_bytes(4, "big")


def is_same_content(fingerprint: bytes, other: bytes) -> bool:
    """Return whether two fingerprints are of the same type, text and references."""
    return fingerprint[:_CONTENT_BYTES] == other[:_CONTENT_BYTES]


def replaced_subject(subject: str) -> str:
    """Return the subject that keeps the schemas of a subject's replaced versions. Stored data depends on it."""
    return subject[: MAX_SUBJECT_NAME - len(_REPLACED)] + _REPLACED


class SubjectAndVersion(NamedTuple):
    """A version of a subject."""

    subject: str
    version: int


class ResolvedSchemaReference(NamedTuple):
    """Another schema that a schema uses, by the name that it has there."""

    name: str
    subject: str
    version: int
    schema_id: int


class SubjectVersionInfo(NamedTuple):
    """A version, and its schema."""

    version: int
    schema_id: int
    deleted: bool = False
    """Whether the version is soft-deleted. Its schema can then still be read."""


@dataclass(frozen=True, slots=True)
class SchemaInfo:
    """A schema."""

    schema_id: int
    type: int
    """v1.SchemaType."""
    fingerprint: bytes
    """SHA-256 of type, text and references."""
    normalized: bytes
    """The fingerprint of the normalized text. It is equal for schemas that differ only in how they are written."""
    record: bytes
    """A serialized SchemaRegistryRecord with this schema alone. A snapshot contains their concatenation, so it is made
    quickly."""
    references: tuple[ResolvedSchemaReference, ...] = ()
    places: tuple[SubjectAndVersion, ...] = ()
    """The versions that have this schema, in order. They are derived from the subjects, and not stored."""

    @property
    def stored(self) -> pb.StoredSchema:
        """The stored form, with the compressed text."""
        return pb.SchemaRegistryRecord.FromString(self.record).schemas[0]

    @property
    def text(self) -> str:
        """The text, which is decompressed for each call."""
        record = self.stored
        return decompress(record.text, COMPRESSION_ZSTD, record.text_bytes).decode()


@dataclass(frozen=True, slots=True)
class SubjectInfo:
    """A subject. It has versions, or rules of its own, or both."""

    name: str
    subject_epoch: int
    """Raft index of its last change. A new version must name it (compare-and-set)."""
    versions: tuple[SubjectVersionInfo, ...] = ()
    """The subject's versions, in ascending order."""
    last_version: int = 0
    """The highest version that it has ever had."""
    compatibility: int = 0
    """A v1.Compatibility, or 0 to use the registry's."""
    mode: int = 0
    """A SchemaMode, or 0 to use the registry's."""
    copied: frozenset[int] = frozenset()
    """The versions that a mirror has added."""

    def version(self, number: int) -> SubjectVersionInfo | None:
        """Return a version, deleted or not."""
        return next((version for version in self.versions if version.version == number), None)

    @property
    def live(self) -> tuple[SubjectVersionInfo, ...]:
        """The versions that are not deleted."""
        return tuple(version for version in self.versions if not version.deleted)


@dataclass(frozen=True, slots=True)
class SchemaRegistryImage:
    """All schemas and subjects of the cluster."""

    last_schema_id: int = 0
    config_epoch: int = 0
    """Raft index of the last change of the rules below."""
    compatibility: int = 0
    """The v1.Compatibility of subjects that have none of their own, or 0 for the default."""
    mode: int = 0
    """The SchemaMode of subjects that have none of their own, or 0 for the default."""
    schemas: Mapping[int, SchemaInfo] = field(default_factory=dict)
    """The schemas by id."""
    schema_ids: Mapping[bytes, int] = field(default_factory=dict)
    """The schema ids by fingerprint."""
    subjects: Mapping[str, SubjectInfo] = field(default_factory=dict)
    """The subjects by name."""
    stored_bytes: int = 0
    """Size of the records of all schemas."""
    versions: int = 0
    """The number of versions of all subjects, including deleted ones."""
    locked: bool = False
    """A mirror copies another registry into this one, which takes no other new versions (rule 67)."""
    release_epoch: int = 0
    """Rises when a mirror releases (unlocks) the registry, and follows the source's epoch while it is locked. Of two
    registries that were mirrored back and forth, the one with the higher epoch gives out the ids."""

    def referring(self, subject: str, versions: Collection[int]) -> Iterator[SchemaInfo]:
        """Yield the schemas that refer to one of these versions. Looks at every schema."""
        for schema in self.schemas.values():
            if schema.references and any(
                ref.subject == subject and ref.version in versions for ref in schema.references
            ):
                yield schema


EMPTY_REGISTRY = SchemaRegistryImage()


# ---- Converts the schema registry to and from its stored form. Equal registries have equal bytes.


def registry_of(record: pb.SchemaRegistryRecord) -> SchemaRegistryImage:
    """Read the stored form of the registry."""
    subjects = {subject.name: _subject_of(subject) for subject in record.subjects}
    holders: dict[int, list[SubjectAndVersion]] = {}
    for name, subject in subjects.items():
        for version in subject.versions:
            holders.setdefault(version.schema_id, []).append(SubjectAndVersion(name, version.version))
    schemas = {
        schema.schema_id: schema_of(schema, places=tuple(holders[schema.schema_id])) for schema in record.schemas
    }
    return SchemaRegistryImage(
        last_schema_id=record.last_schema_id,
        config_epoch=record.config_epoch,
        compatibility=record.compatibility,
        mode=record.mode,
        locked=record.locked,
        release_epoch=record.release_epoch,
        schemas=schemas,
        schema_ids={schema.fingerprint: schema_id for schema_id, schema in schemas.items()},
        subjects=subjects,
        stored_bytes=sum(len(schema.record) for schema in schemas.values()),
        versions=sum(len(subject.versions) for subject in subjects.values()),
    )


def schema_of(record: pb.StoredSchema, places: tuple[SubjectAndVersion, ...] = ()) -> SchemaInfo:
    """Read the stored form of a schema."""
    return SchemaInfo(
        schema_id=record.schema_id,
        type=record.type,
        fingerprint=record.fingerprint,
        normalized=record.normalized or record.fingerprint,
        record=pb.SchemaRegistryRecord(schemas=[record]).SerializeToString(deterministic=True),
        references=tuple(
            ResolvedSchemaReference(ref.name, ref.subject, ref.version, ref.schema_id) for ref in record.references
        ),
        places=places,
    )


def _subject_record(subject: SubjectInfo) -> pb.SubjectRecord:
    return pb.SubjectRecord(
        name=subject.name,
        subject_epoch=subject.subject_epoch,
        last_version=subject.last_version,
        compatibility=subject.compatibility,
        mode=subject.mode,
        versions=[version.version for version in subject.versions],
        schema_ids=[version.schema_id for version in subject.versions],
        deleted=[version.version for version in subject.versions if version.deleted],
        copied=sorted(subject.copied),
    )


def _subject_of(record: pb.SubjectRecord) -> SubjectInfo:
    deleted = frozenset(record.deleted)
    return SubjectInfo(
        name=record.name,
        subject_epoch=record.subject_epoch,
        last_version=record.last_version,
        compatibility=record.compatibility,
        mode=record.mode,
        copied=frozenset(record.copied),
        versions=tuple(
            SubjectVersionInfo(version, schema_id, version in deleted)
            for version, schema_id in zip(record.versions, record.schema_ids, strict=True)
        ),
    )


class SchemaSnapshotEncoder:
    """An encoder of the schema registries of successive images for MetadataSnapshot.

    Subjects that did not change are not encoded again, because consensus stops while a snapshot is made.
    """

    def __init__(self) -> None:
        self._known: dict[str, tuple[SubjectInfo, bytes]] = {}

    def encode(self, registry: SchemaRegistryImage) -> bytes:
        """Return the serialized field `schemas` of MetadataSnapshot. It is empty if the registry was never used."""
        if registry == EMPTY_REGISTRY:
            return b""
        rules = pb.SchemaRegistryRecord(
            last_schema_id=registry.last_schema_id,
            config_epoch=registry.config_epoch,
            compatibility=registry.compatibility,
            mode=registry.mode,
            locked=registry.locked,
            release_epoch=registry.release_epoch,
        )
        encoded_rules = rules.SerializeToString(deterministic=True)
        schemas = [registry.schemas[schema_id].record for schema_id in sorted(registry.schemas)]
        content = b"".join((encoded_rules, *schemas, *self._subjects(registry)))
        return _TAG + varint(len(content)) + content

    def _subjects(self, registry: SchemaRegistryImage) -> Iterator[bytes]:
        old_cache, self._known = self._known, {}
        for name in sorted(registry.subjects):
            subject, cached = registry.subjects[name], old_cache.get(name)
            if cached is None or cached[0] is not subject:
                record = pb.SchemaRegistryRecord(subjects=[_subject_record(subject)])
                cached = subject, record.SerializeToString(deterministic=True)
            self._known[name] = cached
            yield cached[1]


_TAG = varint(pb.MetadataSnapshot.SCHEMAS_FIELD_NUMBER << 3 | 2)  # protobuf's wire type 2: length-delimited
