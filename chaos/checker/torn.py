"""Checks appends, which are atomic batches: all values must be stored in a row at the expected offset, or none.

A "spot" is the number that `Facts` gives to one partition of one topic. The "final reading" reads every partition at
the end of a run, after all faults are healed.
"""

from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.checker.writes import OK, UNKNOWN


class TornAppend:
    """The values of an append are not all stored in order, in a row, and at the expected offset.

    An append is one batch, which is stored as a unit, and `expected_offset` makes it conditional. So these are
    anomalies, whether the append was acknowledged or not:

    - some of its values were read in its partition, and others are missing from the complete final reading;
    - the distance between two values is not the same as in the append;
    - with `expected`: the acknowledgement or a read has another offset.
    """

    kind: ClassVar[str] = "torn-append"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        final_spots = set(facts.final_spots())
        for number in range(len(facts.appends)):
            message = self._describe_tear(facts, number, final_spots)
            if message is not None:
                row = facts.appends.first_rows[number]
                prefix = f"the append of {facts.appends.counts[number]} values from {facts.writes.values[row]} on"
                text = f"{prefix} by {facts.writer(row)} {message}"
                yield at(facts, self.kind, text, facts.writes.spots[row], facts.write_operation(row))

    def _describe_tear(self, facts: Facts, number: int, final_spots: set[int]) -> str | None:
        writes, rows, expected = facts.writes, facts.appends.rows(number), facts.appends.expected[number]
        spot = writes.spots[rows[0]]
        if expected != UNKNOWN and writes.outcomes[rows[0]] == OK and writes.offsets[rows[0]] != expected:
            return f"expected {expected}, but was acknowledged at {writes.offsets[rows[0]]}"
        read_rows = [row for row in rows if writes.read_spots[row] == spot]
        if not read_rows:
            return None
        offsets = [writes.read_offsets[row] for row in read_rows]
        # The base offset that each read value implies. In an intact append they are all equal.
        bases = {writes.read_offsets[row] - (row - rows[0]) for row in read_rows}
        if len(bases) > 1:
            return f"is not in one piece: {facts.spots[spot]}@{offsets}"
        base = bases.pop()
        unread = [row for row in rows if writes.read_spots[row] != spot]
        missing = [writes.values[row] for row in unread if not facts.may_be_gone(spot, base + row - rows[0])]
        if missing and spot in final_spots:
            return f"is incomplete: {facts.spots[spot]}@{offsets}, without {missing}"
        if expected not in (UNKNOWN, base):
            return f"expected {expected}, but is at {facts.spots[spot]}@{base}"
        return None
