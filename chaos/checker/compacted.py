"""Tells the checker which records compaction may remove from a partition, and from what time on.

A record may be removed once the log has a later one with its key. A tombstone may also be removed without a later
record (after some time, which is not checked, since clocks jump). A record is later if it has a higher offset, or if
its offset is not known: it was never read, perhaps because an even later one had replaced it. The last record of a key
stays, or is a tombstone.
"""

from array import array
from collections import defaultdict
from collections.abc import Sequence

from penstock.chaos.checker.writes import NEVER, UNKNOWN, Writes

_ANY_TIME = -NEVER
"""The removal time of an offset without a known record: it may be missing at any time."""


class CompactedLog:
    """The compacted log of one partition. Call `add_write` for all its writes that did not fail, then `finish`."""

    def __init__(self) -> None:
        self.rows: dict[int, list[tuple[int, int]]] = defaultdict(list)
        """Offset and row of each write with a known offset, by key. Sorted by offset after `finish`."""
        self._unplaced: dict[int, list[int]] = defaultdict(list)
        """The rows of the writes whose offset is unknown, by key."""
        self._gone_from = array("d")
        """For each offset: the time from which its record may be missing."""
        self._stays = bytearray()
        self._writes = Writes()

    def add_write(self, writes: Writes, row: int) -> None:
        """Add a write."""
        self._writes = writes
        offset, key = writes.log_offset(row), writes.keys[row]
        if offset == UNKNOWN:
            self._unplaced[key].append(row)
        else:
            self.rows[key].append((offset, row))

    def finish(self, seen: Sequence[int]) -> None:
        """Call this after all writes. `seen` says which offsets were read. Records without a write always stay."""
        last = max((offset for placed in self.rows.values() for offset, _ in placed), default=UNKNOWN)
        self._gone_from = array("d", [NEVER if flags else _ANY_TIME for flags in seen])
        self._stays = bytearray(flags != 0 for flags in seen)
        self._gone_from.extend([_ANY_TIME] * (last + 1 - len(seen)))
        self._stays.extend(bytes(max(0, last + 1 - len(seen))))
        for key, placed in self.rows.items():
            placed.sort()
            if key == UNKNOWN:  # records without a key are never compacted
                for offset, _ in placed:
                    self._gone_from[offset], self._stays[offset] = NEVER, True
                continue
            self._set_removal_times(placed, self._unplaced.get(key, []))

    def _set_removal_times(self, placed: list[tuple[int, int]], unplaced: list[int]) -> None:
        """Determine when each write of a key may be removed."""
        writes = self._writes
        replaced_from = min((writes.invoked[row] for row in unplaced), default=NEVER)
        is_latest = True
        has_unplaced_tombstone = any(writes.tombstones[row] for row in unplaced)
        for offset, row in reversed(placed):
            is_tombstone = bool(writes.tombstones[row])
            self._gone_from[offset] = min(replaced_from, writes.invoked[row] if is_tombstone else NEVER)
            self._stays[offset] = is_latest and not is_tombstone and not has_unplaced_tombstone
            replaced_from, is_latest = min(replaced_from, writes.invoked[row]), False

    def stays(self, offset: int) -> bool:
        """Whether the record at an offset must be there at the end."""
        return offset < len(self._stays) and bool(self._stays[offset])

    def lacking(self, first: int, end: int, ended: float) -> int | None:
        """Return an offset in [first, end) whose record could not be removed yet when a poll ended, or None."""
        removal_times = self._gone_from[first:end]
        if not removal_times or max(removal_times) <= ended:
            return None
        return next(offset for offset, gone_from in enumerate(removal_times, first) if gone_from > ended)
