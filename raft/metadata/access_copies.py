"""Which users, tokens, passwords, roles and ACLs are a mirror's copies, and the stored form of that. Pure.

An "origin" names a mirror's source: its cluster id, `/`, and its UUID. Invariants: an item in `origins` exists, an item
in `removed` does not, and each has at least one origin. ADR 116 has the reasons.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb

USER, TOKEN, PASSWORD = pb.ACCESS_KIND_USER, pb.ACCESS_KIND_TOKEN, pb.ACCESS_KIND_PASSWORD
ROLE, ACL = pb.ACCESS_KIND_ROLE, pb.ACCESS_KIND_ACL
CREDENTIALS = frozenset({TOKEN, PASSWORD})
_ACL_FIELDS = ("resource_type", "resource_name", "prefixed", "principal", "host", "operation", "denies")


class AccessItem(NamedTuple):
    """A user, one of its tokens, passwords or roles, or an ACL."""

    kind: pb.AccessKind.ValueType
    user: str = ""
    name: str = ""
    """A token's id, a role's name, or a password's fingerprint, which is never shown."""
    acl: tuple[Any, ...] = ()
    """The fields of an AclInfo."""


class RemovedCopy(NamedTuple):
    """The note that a copy was removed in this cluster, while these origins still have it."""

    origins: tuple[str, ...]
    version: int
    """The metadata version of the removal."""


class SourceProgress(NamedTuple):
    """The metadata versions of a source whose copy has begun, and has ended."""

    begun: int = 0
    completed: int = 0


@dataclass(frozen=True, slots=True)
class AccessCopies:
    """What a cluster knows of its copied users and ACLs. It is empty until a mirror copies some."""

    sources: Mapping[str, SourceProgress] = field(default_factory=dict)
    """By origin."""
    origins: Mapping[AccessItem, tuple[str, ...]] = field(default_factory=dict)
    """The sorted origins of each copy."""
    removed: Mapping[AccessItem, RemovedCopy] = field(default_factory=dict)
    revision: int = 0
    """Counts the changes of users and ACLs since the first source appeared."""


NO_COPIES = AccessCopies()


def cluster_id_of(origin: str) -> str:
    """Return the cluster id in an origin."""
    return origin.rpartition("/")[0]


def item_record(item: AccessItem) -> pb.AccessItem:
    """Return the stored form of an item."""
    acl = pb.AclRecord(**dict(zip(_ACL_FIELDS, item.acl, strict=True))) if item.acl else None
    return pb.AccessItem(kind=item.kind, user=item.user, name=item.name, acl=acl)


def item_of(record: pb.AccessItem) -> AccessItem:
    """Read the stored form of an item."""
    acl = tuple(getattr(record.acl, name) for name in _ACL_FIELDS) if record.HasField("acl") else ()
    return AccessItem(record.kind, record.user, record.name, acl)


def copies_record(copies: AccessCopies) -> pb.AccessCopiesRecord:
    """Return the stored form. Equal values have equal bytes."""
    record = pb.AccessCopiesRecord(revision=copies.revision)
    numbers = {origin: number for number, origin in enumerate(sorted(copies.sources))}
    for origin in numbers:
        record.sources.add(origin=origin, **copies.sources[origin]._asdict())
    for item, origins in sorted(copies.origins.items()):
        record.copies.add(item=item_record(item), sources=[numbers[one] for one in origins])
    for item, (origins, version) in sorted(copies.removed.items()):
        record.copies.add(item=item_record(item), sources=[numbers[one] for one in origins], removed_version=version)
    return record


def copies_of(record: pb.AccessCopiesRecord) -> AccessCopies:
    """Read the stored form. Raises IndexError if a copy names no source."""
    names = [one.origin for one in record.sources]
    origins, removed = dict[AccessItem, tuple[str, ...]](), dict[AccessItem, RemovedCopy]()
    for one in record.copies:
        item, its_origins = item_of(one.item), tuple(names[number] for number in one.sources)
        if one.removed_version:
            removed[item] = RemovedCopy(its_origins, one.removed_version)
        else:
            origins[item] = its_origins
    sources = {one.origin: SourceProgress(one.begun, one.completed) for one in record.sources}
    return AccessCopies(sources, origins, removed, record.revision)
