"""What a backup has of a partition that it cannot read: all that was saved before (rule 115).

That must include each record that has left the disks, so the partition's pointer counts too.
"""

from dataclasses import replace

from penstock.backup.errors import suppress_lost
from penstock.backup.formats.backup_format import PartitionBackup
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import IndexRow
from penstock.backup.tiers.tier_location import TierLocation

NOTHING = PartitionBackup(0, 0, ())


async def carried(location: TierLocation, log: LogId, former: PartitionBackup) -> PartitionBackup:
    """Put the partition's last row into the run's catalog, and return its entry for the manifest."""
    catalog, pointer = location.catalog, location.pointers.get(log)
    location.to_attach.pop(log, None)
    catalog.rows.pop(log, None)
    row = catalog.former(log) or IndexRow()
    listed_end = former.stable.end if former.index else 0  # the manifest lists a tier of format 1 by itself
    if pointer is not None and pointer.index and pointer.end_offset > max(row.end, listed_end):
        with suppress_lost():
            row = (await location.indexes.read(pointer.index)).row(log)
    log_start = max(former.log_start, row.log_start, 0 if pointer is None else pointer.start_offset)
    if listed_end > max(row.end, log_start):
        return replace(
            former, log_start=log_start, segments=tuple(one for one in former.segments if one.end > log_start)
        )
    if row.end <= log_start:  # the former manifest lists all that is left
        is_listed = (
            bool(former.segments) and former.segments[0].start <= log_start < former.end == former.segments[-1].end
        )
        return replace(former, log_start=log_start) if is_listed else PartitionBackup(log_start, log_start, ())
    await catalog.keep(log, row)
    before = [one for one in former.segments if one.end <= row.start and one.end > log_start]
    before = before if before and before[-1].end == row.start else []
    log_start = max(log_start, before[0].start if before else row.start)
    if former.stable_end != row.end:
        return PartitionBackup(log_start, row.end, tuple(before))
    undecided = [one for one in former.segments if one.start >= row.end]
    return PartitionBackup(log_start, former.end, (*before, *undecided), stable_end=row.end)
