"""Keeps the origins of copied users and ACLs right while commands change them. Pure.

A copy that is removed here leaves a note. So the mirror does not add it again, and a mirror in the other direction can
remove the original. The note ends when the item is made here again, or when no source has it any more.
"""

from collections.abc import Iterable
from dataclasses import replace

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.access import AccessControlImage, acl_item, items_of
from penstock.raft.metadata.access_copies import (
    CREDENTIALS,
    AccessCopies,
    AccessItem,
    RemovedCopy,
    SourceProgress,
    cluster_id_of,
    item_of,
)


def after_local_change(
    before: AccessControlImage, after: AccessControlImage, users: Iterable[str], index: int
) -> AccessControlImage:
    """Return `after` with the notes for a change that no mirror has made. `users` names those that may differ."""
    if after is before or not before.copies.sources:
        return after
    gone, new = _difference(before, after, users)
    origins, removed = dict(before.copies.origins), dict(before.copies.removed)
    removed |= {item: RemovedCopy(origins.pop(item), index) for item in gone if item in origins}
    for item in new:
        removed.pop(item, None)
    return replace(after, copies=_next(before.copies, origins, removed))


def after_copy(
    before: AccessControlImage, after: AccessControlImage, command: pb.CopyAccess, index: int
) -> AccessControlImage:
    """Return `after` with the origins that a step of a copy gives and takes."""
    copies, origin = before.copies, command.origin
    progress = copies.sources.get(origin, SourceProgress())
    origins, removed = dict(copies.origins), dict(copies.removed)
    for item in _difference(before, after, {change.name for change in command.users.changes})[0]:
        others = tuple(one for one in origins.pop(item, ()) if one != origin)
        if others and item.kind in CREDENTIALS:  # another source must not bring back what this one has revoked
            removed[item] = RemovedCopy(others, index)
    for records, is_claim in ((command.claimed, True), (command.released, False)):
        for item in map(item_of, records):
            former = removed[item].origins if item in removed else origins.get(item, ())
            new = _claimed(former, origin, progress) if is_claim else tuple(one for one in former if one != origin)
            origins.pop(item, None)
            if (removal := removed.pop(item, None)) and new:
                removed[item] = removal._replace(origins=new)
            elif new:
                origins[item] = new
    completed = max(progress.completed, command.version if command.completes else 0)
    sources = {**copies.sources, origin: SourceProgress(max(progress.begun, command.version), completed)}
    return replace(after, copies=replace(_next(copies, origins, removed), sources=sources))


def _claimed(origins: tuple[str, ...], origin: str, progress: SourceProgress) -> tuple[str, ...]:
    """A source's first copy takes over from clusters with the same id, which it has probably replaced.

    Otherwise a lost cluster would hold the item for ever. One that still runs claims it again.
    """
    kept = (one for one in origins if progress.completed or cluster_id_of(one) != cluster_id_of(origin))
    return tuple(sorted({*kept, origin}))


def _difference(
    before: AccessControlImage, after: AccessControlImage, users: Iterable[str]
) -> tuple[set[AccessItem], set[AccessItem]]:
    """Return the items that are gone, and those that are new."""
    old, new = set[AccessItem](), set[AccessItem]()
    for name in users:
        old.update(items_of(before.users[name]) if name in before.users else ())
        new.update(items_of(after.users[name]) if name in after.users else ())
    if before.acls is not after.acls:
        old.update(map(acl_item, before.acls - after.acls))
        new.update(map(acl_item, after.acls - before.acls))
    return old - new, new - old


def _next(
    copies: AccessCopies, origins: dict[AccessItem, tuple[str, ...]], removed: dict[AccessItem, RemovedCopy]
) -> AccessCopies:
    """Notes that are as before stay the same object, by which a node sees that a mirror has nothing new to read."""
    notes = copies.removed if removed == copies.removed else removed
    return AccessCopies(copies.sources, origins, notes, copies.revision + 1)
