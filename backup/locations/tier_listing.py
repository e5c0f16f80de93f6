"""Lists the objects of tiers a few partitions at a time, since ten years of them fit neither a run nor its memory."""

from collections.abc import Callable, Collection, Iterable
from contextlib import aclosing
from typing import NamedTuple

from penstock.backup.formats.backup_format import TIER
from penstock.backup.formats.tier_format import SHARED, SPARE, parse_name, prefix_of, spare_of
from penstock.backup.locations.folder_store import FolderObjectStore
from penstock.backup.locations.object_store import ObjectStore
from penstock.backup.plans.backup_plan import StoredObjectInfo, is_own_object

MAX_OBJECTS = 50_000
"""A part ends with the partition that exceeds this."""
PAGE_OBJECTS = 1_000
"""S3 lists this many objects in one request."""
_LAST = "~"
"""It sorts after all characters of the names."""


class TierListing(NamedTuple):
    """The objects of the partitions whose names lie between two cursors. The cursor "" is before and after all."""

    objects: dict[str, StoredObjectInfo]
    start: str = ""
    end: str = ""
    cost: int = 0
    """About how many requests it takes to list them, and to read their indexes."""

    def covers(self, prefix: str) -> bool:
        """Return whether the objects with this prefix were listed."""
        return self.start < prefix < (self.end or SHARED)


async def list_part(
    store: ObjectStore, cursor: str, is_enough: Callable[[int, str], bool] = lambda *_: False
) -> TierListing:
    """List whole partitions after a cursor, until `is_enough` accepts the cost and the next cursor."""
    objects, prefix, indexes = dict[str, StoredObjectInfo](), "", 0
    async with aclosing(store.scan(cursor or TIER, SHARED)) as listing:
        async for path, stored in listing:
            if (name := parse_name(path)) is not None:
                cost = indexes + len(objects) // PAGE_OBJECTS
                is_next = prefix and not path.startswith(prefix)
                if is_next and (len(objects) >= MAX_OBJECTS or is_enough(cost, prefix + _LAST)):
                    return TierListing(objects, cursor, prefix + _LAST, cost)
                prefix, indexes = prefix_of(name.topic_id, name.partition), indexes + name.is_index
            if is_own_object(path):
                objects[path] = stored
    return TierListing(objects, cursor, "", indexes + len(objects) // PAGE_OBJECTS)


async def with_spares(store: ObjectStore, listing: TierListing) -> dict[str, StoredObjectInfo]:
    """Return the listed objects, and the indexes of the same partitions of which only the second copy is left.

    The first part of a pass also gets the catalogs that have a second copy.
    """
    ranges, found = [(listing.start or TIER, listing.end or SHARED)], dict[str, StoredObjectInfo]()
    ranges += [(SHARED, SHARED + _LAST)] if listing.start <= TIER else []
    for start, end in ranges:
        async with aclosing(store.scan(spare_of(start), spare_of(end))) as spares:
            found |= {TIER + path.removeprefix(SPARE): stored async for path, stored in spares}
    names = ((parse_name(path), path) for path in found)
    indexes = {name._replace(is_index=True).path(path[-64:]): found[path] for name, path in names if name is not None}
    return indexes | listing.objects


async def list_prefixes(store: ObjectStore, prefixes: Iterable[str]) -> dict[str, StoredObjectInfo]:
    """Return the objects whose names begin with one of these."""
    objects: dict[str, StoredObjectInfo] = {}
    for prefix in sorted(prefixes):
        async with aclosing(store.scan(prefix, prefix + _LAST)) as listing:
            objects |= {path: stored async for path, stored in listing if is_own_object(path)}
    return objects


async def list_named(store: ObjectStore, paths: Collection[str]) -> dict[str, StoredObjectInfo]:
    """Return those of these objects of tiers that exist.

    A bucket lists their partitions. A folder would read the names of all partitions for that, so it looks at each file.
    """
    if isinstance(store, FolderObjectStore):
        return await store.files(paths)
    listed = await list_prefixes(store, {prefix_of(*name[:2]) for name in map(parse_name, paths) if name is not None})
    return {path: listed[path] for path in paths if path in listed}


async def highest_sequence(store: ObjectStore) -> int:
    """Return the highest sequence in the name of any object of a tier. It lists them all."""
    highest = 0
    async with aclosing(store.scan(TIER, TIER + _LAST)) as listing:
        async for path, _ in listing:
            if (name := parse_name(path)) is not None:
                highest = max(highest, name.sequence)
    return highest
