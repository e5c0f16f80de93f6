"""The random identity of a cluster, which distinguishes it from others with the same name (ADR 40). Pure.

A node's knowledge of it is a string that is only ever extended:

- `UNKNOWN`: the node has applied no metadata yet.
- `UPGRADED`: the cluster was founded by a version without UUIDs, and has not got one since.
- complete: one of these two strings, followed by a random UUID that a controller has generated.

So a node that is behind knows a prefix of what the others know. But all older clusters begin with `UPGRADED`. So a node
that knows no more than that identifies its cluster by the ids of the Raft journals, which are random in every version.
"""

import re
import uuid
from collections.abc import Iterable

UNKNOWN = ""
UPGRADED = "upgraded:"
MAX_LENGTH = 64
MAX_SHOWN_JOURNALS = 64
_LINEAGE = re.compile(r"(?:upgraded:|recovered-([0-9]{1,9}):)?([0-9a-f-]{18})")
"""Matches how often a cluster was recovered, and the half of its UUID that survives recoveries (ADR 65)."""


def is_complete(cluster_uuid: str) -> bool:
    """Return whether the random part is there."""
    return cluster_uuid not in {UNKNOWN, UPGRADED}


def is_late(cluster_uuid: str) -> bool:
    """Return whether the UUID is complete, and belongs to a cluster that was founded without one."""
    return cluster_uuid != UPGRADED and cluster_uuid.startswith(UPGRADED)


def completed(cluster_uuid: str, random_bytes: bytes) -> str:
    """Return the UUID with a random part. If it has none yet, that is made of these 16 bytes."""
    if is_complete(cluster_uuid):
        return cluster_uuid
    return f"{cluster_uuid}{uuid.UUID(bytes=random_bytes, version=4)}"


def successor_of(cluster_uuid: str, random_bytes: bytes) -> str:
    """Return the UUID that a cluster gets by a forced recovery. The former cluster's nodes treat it as foreign."""
    new_uuid, lineage = completed(UNKNOWN, random_bytes), _LINEAGE.match(cluster_uuid)
    return f"recovered-{int(lineage[1] or 0) + 1}:{lineage[2]}{new_uuid[18:]}" if lineage else new_uuid


def succeeds(later: str, earlier: str) -> bool:
    """Return whether the cluster `later` descends from `earlier` by forced recoveries."""
    new, old = _LINEAGE.match(later), _LINEAGE.match(earlier)
    return bool(new and old and new[2] == old[2] and int(new[1] or 0) > int(old[1] or 0))


def may_be_same(one: str, other: str) -> bool:
    """Return whether two nodes that know these UUIDs can be in the same cluster."""
    return one.startswith(other) or other.startswith(one)


def shown_journals(journal_ids: Iterable[bytes]) -> list[bytes]:
    """Return the subset of its known journal ids that a node shows to others."""
    return sorted(journal_ids)[:MAX_SHOWN_JOURNALS]
