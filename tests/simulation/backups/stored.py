"""Follows manifests, catalogs and indexes through a location's objects, at once and without its faults.

`objects` must have all that was ever written. It shares only the decoding with the product.
"""

from functools import lru_cache

from penstock.backup.formats.backup_format import batches_in
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import StoredIndexes
from penstock.backup.formats.tier_format import spare_of

_decoded = lru_cache(maxsize=256)(StoredIndexes)


def row_of(objects, path, log):
    """Return a partition's row in a catalog or an index."""
    return _decoded(path, objects[path]).row(LogId(*log))


def rows_of(objects, catalog):
    return {log: row_of(objects, catalog, log) for log in _decoded(catalog, objects[catalog]).logs} if catalog else {}


def below(objects, entries, partition):
    """Yield the entries in order, each index before what it has."""
    for entry in entries:
        yield entry
        if entry.height:
            row = row_of(objects, entry.path(partition), (entry.topic_id, partition))
            yield from below(objects, row.entries, partition)


def segments_of(objects, row, partition):
    return [entry for entry in below(objects, row.entries, partition) if not entry.height]


def batches_of(objects, entry, partition):
    content = objects[entry.path(partition)][entry.position : entry.position + entry.size_bytes]
    return [batch for batch in batches_in(content) if batch.base_offset < entry.end]


def needed_by_index(objects, path, log):
    """Return the names of the objects of a partition's tier, each with the end of the records that need it."""
    row = row_of(objects, path, log)
    needed = dict.fromkeys((path, spare_of(path)), row.end)
    for entry in below(objects, row.entries, log[1]):
        needed[name := entry.path(log[1])] = entry.end
        if entry.height:
            needed[spare_of(name)] = entry.end
    return needed


def needed_by_backup(objects, manifest):
    """Return the names of all objects of a backup, with the second copies."""
    needed = {*manifest.objects, *([spare_of(manifest.catalog)] if manifest.catalog else [])}
    return needed.union(
        *(needed_by_index(objects, manifest.catalog, log) for log in rows_of(objects, manifest.catalog))
    )
