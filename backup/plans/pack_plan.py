"""Plans which small segments a run merges, which leave their packs, and how they are read. Pure.

A run puts the small news of all partitions into packs. After MERGED_RUNS runs, each partition's are merged into one
segment in a new pack. Within a day they become a segment with an object of its own, which stays. So a record is
uploaded at most three times, and a reader needs few requests for the last day.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import NamedTuple

from penstock.backup.formats import backup_format
from penstock.backup.formats.log_end import LogId
from penstock.backup.formats.tier_catalog import IndexRow
from penstock.backup.formats.tier_format import IndexEntry
from penstock.backup.plans.backup_plan import DAY_MS

PACK_BYTES = 16 * 1024 * 1024
"""A pack ends with the segment that exceeds this."""
MERGED_RUNS = 12
MERGES = 24
"""A partition's segments leave the packs after this many merges at the latest. Partitions take turns."""
MIN_UNMERGED_BYTES = 4 * 1024
"""From this size on, packed segments that are most of their partition skip the merge. Backups that are kept may have
each stage, and would then have the partition three times."""
PACKED_MS = DAY_MS
"""No record stays in packs for longer, so neither does a deleted one."""
ROW_ENTRIES = 32
"""A row has about this many segments with their own objects before they move into the partition's index."""
READ_BYTES = 32 * 1024 * 1024
"""About this much of the packs is in memory at once."""
GAP_BYTES = 256 * 1024
"""Two segments of a pack are read with one request if no more than this is between them."""


class Repacking(NamedTuple):
    """The packed segments of a partition that are written again."""

    log: LogId
    entries: Sequence[IndexEntry]
    unpacks: bool
    """Whether they get objects of their own. If not, they go into a new pack."""


def repackings(
    rows: Mapping[LogId, IndexRow], now_ms: int, lost: Set[IndexEntry], freed: Set[bytes]
) -> list[Repacking]:
    """Return what is due, by partition.

    The `lost` entries cannot be read. `freed` has the checksums of packs with records that the operator has deleted.
    They are emptied now if that is cheap.
    """
    packed = {log: [one for one in row.entries if one.is_packed and one not in lost] for log, row in rows.items()}
    packed = {log: entries for log, entries in sorted(packed.items()) if entries}
    merges = len({one.sequence for entries in packed.values() for one in entries if not one.is_merged}) >= MERGED_RUNS
    due = {log for log, entries in packed.items() if _is_due(rows[log], entries, now_ms, merges=merges)}
    if merges and len(packed) >= MERGES:
        due.update(sorted(packed, key=lambda log: packed[log][0].saved_ms)[: -(-len(packed) // MERGES)])
    if sum(one.size_bytes for entries in packed.values() for one in entries if one.sha256 in freed) > PACK_BYTES:
        freed = frozenset()
    moved = {
        log: [one for one in entries if log in due or one.sha256 in freed or (merges and not one.is_merged)]
        for log, entries in packed.items()
    }
    return [Repacking(log, entries, log in due) for log, entries in moved.items() if entries]


def _is_due(row: IndexRow, packed: Sequence[IndexEntry], now_ms: int, *, merges: bool) -> bool:
    """Return whether a partition's segments must leave the packs."""
    later = [one for one in row.entries if one.start > packed[0].start and not one.is_packed]
    if _is_old(packed[0], now_ms) or len(later) > ROW_ENTRIES or len(packed) > 2 * (MERGES + MERGED_RUNS):
        return True
    size = sum(one.size_bytes for one in packed)
    is_most = size >= max(MIN_UNMERGED_BYTES, row.size_bytes - size)
    is_large = is_most or size >= backup_format.MIN_SEGMENT_BYTES
    return merges and (is_large or bool(later) or sum(one.is_merged for one in packed) >= MERGES)


def _is_old(entry: IndexEntry, now_ms: int) -> bool:
    return abs(now_ms - entry.saved_ms) >= PACKED_MS  # a clock that was ahead must not keep it for ever


def is_due_for_index(entries: Sequence[IndexEntry], now_ms: int) -> bool:
    """Return whether the entries before a row's first packed one should become one index object."""
    segments = [one for one in entries if not one.height]
    if len(entries) - len(segments) > 1 or len(segments) > ROW_ENTRIES:
        return True
    return any(_is_old(one, now_ms) for one in segments)


def portions(planned: Iterable[Repacking]) -> Iterator[list[Repacking]]:
    """Split the work into parts that fit into memory. Neighbours stay together, as they are in the packs."""
    portion: list[Repacking] = []
    size = 0
    for one in planned:
        portion.append(one)
        if (size := size + sum(entry.size_bytes for entry in one.entries)) >= READ_BYTES:
            yield portion
            portion, size = [], 0
    if portion:
        yield portion


def ranges(entries: Iterable[IndexEntry]) -> list[list[IndexEntry]]:
    """Return groups of packed segments that one request can read, each in the order of its pack."""
    by_pack = defaultdict[bytes, list[list[IndexEntry]]](list)
    for entry in sorted(entries, key=lambda one: one.position):
        groups = by_pack[entry.sha256]
        if not groups or entry.position > groups[-1][-1].position + groups[-1][-1].size_bytes + GAP_BYTES:
            groups.append([])
        groups[-1].append(entry)
    return [group for groups in by_pack.values() for group in groups]


def is_purge_due(row: IndexRow, log_start: int, now_ms: int, *, has_retention: bool) -> bool:
    """Return whether the batches below a log's start are removed from its first segment and its index now.

    A start that keeps moving must not have that segment written in each run.
    """
    if log_start <= row.purged_offset:
        return False
    return abs(now_ms - row.purged_ms) >= DAY_MS or (not has_retention and log_start == row.log_start)
