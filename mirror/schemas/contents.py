"""The schemas that a mirror has read from its source's registry, and how they are split into requests."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.mirror.errors import MirrorError
from penstock.protocol.limits import MAX_SCHEMA_VERSIONS
from penstock.v1 import schema_service_pb2 as pb

MAX_SOURCE_SCHEMA_BYTES = 256 * 1024 * 1024
"""The limit for the size of all of a source's versions together, because the mirror holds them in memory."""
PORTION_VERSIONS = 50
"""The most versions in a request, not counting those they refer to. Each is a command in the target's metadata."""
PORTION_BYTES = 2 * 1024 * 1024


class VersionKey(NamedTuple):
    """A version of a subject."""

    subject: str
    version: int


def key_of(named: pb.SchemaVersion | pb.SchemaReference) -> VersionKey:
    """Return the key of a version, or of the version that a reference names."""
    return VersionKey(named.subject, named.version)


@dataclass(slots=True)
class RegistryContents:
    """The versions and settings of a source's registry. Versions that the source has deleted permanently may remain."""

    versions: dict[VersionKey, pb.SchemaVersion] = field(default_factory=dict)
    """The versions, which only `put` changes. The messages themselves never change."""
    compatibility: dict[str, pb.Compatibility.ValueType] = field(default_factory=dict)
    """The compatibility levels by subject. The empty name has the registry's own level, if it has one."""
    last_id: int = 0
    """The highest id that the source is known to have given out."""
    release_epoch: int = 0
    """The source registry's release epoch, which is 0 if it was never released (promoted) from a mirror."""
    notes: dict[str, None] = field(default_factory=dict)
    """Messages for the operator about what cannot be copied unchanged."""
    size: int = 0
    is_outdated: bool = False
    """Whether the source has reused a version number. It must then be read again in full: otherwise a version that it
    has deleted permanently would hide its latest one, and would refer to the wrong schema."""

    def put(self, version: pb.SchemaVersion) -> None:
        """Add or replace a version. Raises MirrorError above the limits."""
        former = self.versions.get(key_of(version))
        if former is not None and (former.id != version.id or (former.deleted and not version.deleted)):
            self.is_outdated = True
        self.size += version.ByteSize() - (former.ByteSize() if former is not None else 0)
        self.versions[key_of(version)] = version
        self.last_id = max(self.last_id, version.id)
        if len(self.versions) > MAX_SCHEMA_VERSIONS or self.size > MAX_SOURCE_SCHEMA_BYTES:
            raise MirrorError(
                f"the source has more than {MAX_SCHEMA_VERSIONS} versions of schemas, or more than "
                f"{MAX_SOURCE_SCHEMA_BYTES >> 20} MiB of them: delete those for good that no record needs"
            )


def with_references(
    key: VersionKey, versions: Mapping[VersionKey, pb.SchemaVersion], seen: set[VersionKey]
) -> Iterator[VersionKey]:
    """Yield a version after all that it refers to, directly or not. Skips the keys in `seen`, and adds the others."""
    # A depth-first walk. The flag says that the version's references have been yielded already.
    steps = [(key, False)]
    while steps:
        key, is_ready = steps.pop()
        if is_ready:
            yield key
        elif key in versions and key not in seen:
            seen.add(key)
            steps.append((key, True))
            steps += [(key_of(reference), False) for reference in reversed(versions[key].schema.references)]


def portions(
    keys: Iterable[VersionKey], versions: Mapping[VersionKey, pb.SchemaVersion]
) -> Iterator[list[pb.SchemaVersion]]:
    """Yield the versions of each request. A request includes all they refer to, so it can be validated by itself."""
    portion: list[pb.SchemaVersion] = []
    seen: set[VersionKey] = set()
    count = size = 0
    for key in keys:
        added = [versions[one] for one in with_references(key, versions, seen)]
        portion += added
        count, size = count + 1, size + sum(version.ByteSize() for version in added)
        if count >= PORTION_VERSIONS or size >= PORTION_BYTES or len(portion) >= 10 * PORTION_VERSIONS:
            yield portion
            portion, seen, count, size = [], set(), 0, 0
    if portion:
        yield portion


def unless_default(level: pb.Compatibility.ValueType) -> pb.Compatibility.ValueType:
    """Return the level to copy for a whole registry that does not tell whether somebody has named it.

    Confluent's registry and Penstock before 0.23 say BACKWARD if nobody has. That must not replace the default here.
    """
    return pb.COMPATIBILITY_UNSPECIFIED if level == pb.COMPATIBILITY_BACKWARD else level
