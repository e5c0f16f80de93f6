"""The checker's table of all writes in a run, with a row for each value. It is stored in columns to save memory.

Each record of a run has a unique number as its value. A "send" writes one record, and an "append" one atomic batch.
Rows are in the order of invocation. The values of one append are in consecutive rows.
"""

import math
from array import array

OPEN, OK, FAIL, INFO = range(4)
"""Outcomes, as in Jepsen. INFO means unknown. OPEN means never completed, which counts as INFO."""
SURVIVES, ONCE, APPEND = 1, 2, 4
"""Flags: must survive if acknowledged (acks=all); stored at most once (idempotent); part of an append."""
NEVER = math.inf
UNKNOWN = -1
"""An unknown offset or leader epoch."""


class Writes:
    """Columns of sends and of the values of appends."""

    def __init__(self) -> None:
        self.rows: dict[int, int] = {}
        """The row of each value."""
        self.values = array("q")
        self.spots = array("i")
        """The partition that it was sent to, as a "spot": its number in `Facts.spots`."""
        self.ops = array("q")
        self.processes = array("i")
        self.flags = bytearray()
        self.outcomes = bytearray()
        self.keys = array("i")
        """The number of the write's key in Facts.keys. UNKNOWN if it has no key, or the key does not matter."""
        self.sizes = array("i")
        """Bytes of key and value, or UNKNOWN."""
        self.tombstones = bytearray()
        """1 for a tombstone, otherwise 0."""
        self.invoked = array("d")
        self.completed = array("d")
        self.offsets = array("q")
        """The acknowledged offset."""
        self.epochs = array("i")
        """The leader epoch of the acknowledgement."""
        self.read_spots = array("i")
        """The partition where it was first read, or UNKNOWN."""
        self.read_offsets = array("q")
        self.acknowledged = array("i")
        """Rows that must survive, in the order of their acknowledgements."""

    def add_write(self, value: int, spot: int, op: int, process: int, flags: int, at: float) -> int:
        """Add an invoked write and return its row."""
        row = len(self.values)
        self.rows[value] = row
        self.values.append(value)
        self.spots.append(spot)
        self.ops.append(op)
        self.processes.append(process)
        self.flags.append(flags)
        self.outcomes.append(OPEN)
        self.keys.append(UNKNOWN)
        self.sizes.append(UNKNOWN)
        self.tombstones.append(0)
        self.invoked.append(at)
        self.completed.append(NEVER)
        self.offsets.append(UNKNOWN)
        self.epochs.append(UNKNOWN)
        self.read_spots.append(UNKNOWN)
        self.read_offsets.append(UNKNOWN)
        return row

    def log_offset(self, row: int) -> int:
        """Return the offset of a write in the log that it was sent to, or UNKNOWN."""
        if self.outcomes[row] == OK and self.flags[row] & SURVIVES:
            return self.offsets[row]
        return self.read_offsets[row] if self.read_spots[row] == self.spots[row] else UNKNOWN

    def succeed(self, row: int, offset: int, epoch: int, at: float) -> None:
        """Note an acknowledgement."""
        self.outcomes[row] = OK
        self.completed[row] = at
        self.offsets[row] = offset
        self.epochs[row] = epoch
        if self.flags[row] & SURVIVES:
            self.acknowledged.append(row)

    def end(self, row: int, outcome: int, at: float) -> None:
        """Note a completion without an offset."""
        self.outcomes[row] = outcome
        self.completed[row] = at


class Appends:
    """Columns of appends: their rows in Writes, and their expected offsets."""

    def __init__(self) -> None:
        self.first_rows = array("i")
        self.counts = array("i")
        self.expected = array("q")
        """The expected offset of each append, or UNKNOWN if it has none."""

    def __len__(self) -> int:
        return len(self.counts)

    def add_append(self, first_row: int, count: int, expected: int) -> int:
        """Add an append and return its number."""
        self.first_rows.append(first_row)
        self.counts.append(count)
        self.expected.append(expected)
        return len(self.counts) - 1

    def rows(self, number: int) -> range:
        """Return the rows of an append, in the order of its values."""
        first = self.first_rows[number]
        return range(first, first + self.counts[number])
