"""Finds changed, duplicate and invented records in the history of a chaos run. `missing` finds the missing ones.

A "spot" is the number that `Facts` gives to one partition of one topic. A "claim" is a record that a poll returned.
Each record's value is a number that is unique in the run. A `row` is a write's index in the columns of `facts.writes`,
and a `poll` one in `facts.polls`. A write has the flag ONCE if it is idempotent, and SURVIVES if it has acks=all.
`anomaly` defines `Check`, `Allowance` and `at`. The numbered rules are in docs/internals/replication-rules.md.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.partition_logs import NOTHING, Claim
from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.checker.writes import FAIL, OK, ONCE, SURVIVES, UNKNOWN


class InconsistentOffsets:
    """One offset of a partition has two values, in acknowledgements with acks=all or in reads.

    Jepsen's Kafka workload, `inconsistent-offsets`. An acknowledgement by the leader alone does not count: another
    leader may give the offset to another record.
    """

    kind: ClassVar[str] = "inconsistent-offsets"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        yield from self._reads(facts)
        yield from self._acknowledgements(facts)

    def _reads(self, facts: Facts) -> Iterator[Anomaly]:
        reported = set()
        for claim in facts.contradicted:
            log = facts.logs[claim.spot]
            first_value, key = log.values[claim.offset], (claim.spot, claim.offset, claim.value)
            if first_value == claim.value or key in reported:
                continue
            reported.add(key)
            first_poll = log.polls[claim.offset]
            message = (
                f"{facts.spots[claim.spot]}@{claim.offset} is {first_value} as {facts.reader(first_poll)} read it, "
                f"and {claim.value} as {facts.reader(claim.poll)} read it"
            )
            yield at(
                facts,
                self.kind,
                message,
                claim.spot,
                facts.poll_operation(first_poll),
                facts.poll_operation(claim.poll),
            )

    def _acknowledgements(self, facts: Facts) -> Iterator[Anomaly]:
        writes = facts.writes
        first_row_at_unread: dict[tuple[int, int], int] = {}
        for row in writes.acknowledged:
            spot, offset, value = writes.spots[row], writes.offsets[row], writes.values[row]
            log = facts.logs[spot]
            where = f"{facts.spots[spot]}@{offset}"
            if offset < len(log) and log.values[offset] != NOTHING:
                if log.values[offset] != value:
                    poll = log.polls[offset]
                    what_was_read = f"{facts.reader(poll)} read {log.values[offset]} there"
                    yield self._anomaly(facts, row, f"{value} was acknowledged at {where}, {what_was_read}", poll)
                continue
            first_row = first_row_at_unread.setdefault((spot, offset), row)
            if first_row != row:
                message = f"{writes.values[first_row]} and {value} were both acknowledged at {where}"
                yield at(facts, self.kind, message, spot, facts.write_operation(first_row), facts.write_operation(row))

    def _anomaly(self, facts: Facts, row: int, message: str, poll: int) -> Anomaly:
        operations = facts.write_operation(row), facts.poll_operation(poll)
        return at(facts, self.kind, message, facts.writes.spots[row], *operations)


class Duplicate:
    """The value of an idempotent send, or of an append, is at two offsets of the partition it was sent to.

    The offsets come from reads, or from acknowledgements with acks=all. Jepsen's Kafka workload, `duplicate`; rule 25.
    """

    kind: ClassVar[str] = "duplicate"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        writes = facts.writes
        further_reads = _moved(facts)
        # First the values that were read at several offsets, then those read at one and acknowledged at another.
        for row, poll_by_offset in further_reads.items():
            if not writes.flags[row] & ONCE:
                continue
            offsets = (
                {writes.read_offsets[row], *poll_by_offset}
                if self._was_read_where_sent(facts, row)
                else set(poll_by_offset)
            )
            acknowledged = self._acknowledged_at(facts, row)
            offsets |= acknowledged
            if len(offsets) > 1:
                yield self._anomaly(
                    facts, row, sorted(offsets), [facts.poll_operation(poll) for poll in poll_by_offset.values()]
                )
        for row in writes.acknowledged:
            if row in further_reads or not writes.flags[row] & ONCE or writes.read_offsets[row] == writes.offsets[row]:
                continue
            if self._was_read_where_sent(facts, row):
                yield self._anomaly(facts, row, [writes.offsets[row], writes.read_offsets[row]], [])

    def _was_read_where_sent(self, facts: Facts, row: int) -> bool:
        return facts.writes.read_spots[row] == facts.writes.spots[row]

    def _acknowledged_at(self, facts: Facts, row: int) -> set[int]:
        writes = facts.writes
        must_survive = writes.outcomes[row] == OK and writes.flags[row] & SURVIVES
        return {writes.offsets[row]} if must_survive else set()

    def _anomaly(self, facts: Facts, row: int, offsets: list[int], polls: list[Operation]) -> Anomaly:
        spot = facts.writes.spots[row]
        lowest, *others = offsets
        message = (
            f"{facts.writes.values[row]}, which {facts.writer(row)} wrote once, is at {facts.spots[spot]}@{lowest} "
            f"and at {', '.join(f'@{offset}' for offset in others)}"
        )
        return at(facts, self.kind, message, spot, facts.write_operation(row), *polls)


class FailedButPresent:
    """A value was read although its write had failed: `fail` means that it had no effect and will have none."""

    kind: ClassVar[str] = "failed-but-present"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        writes = facts.writes
        row = writes.outcomes.find(FAIL)
        while row >= 0:
            if writes.read_spots[row] != UNKNOWN:
                read_at = f"{facts.spots[writes.read_spots[row]]}@{writes.read_offsets[row]}"
                message = f"{writes.values[row]} of {facts.writer(row)} failed, and was read at {read_at}"
                yield at(facts, self.kind, message, writes.spots[row], facts.write_operation(row))
            row = writes.outcomes.find(FAIL, row + 1)


class Invented:
    """A value was read that nobody had sent before, or it was read in another partition than it was sent to.

    A record without a value of the run (-1: no run has written it) counts as invented too.
    """

    kind: ClassVar[str] = "invented"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        reported = set()
        for claim in facts.unsent + facts.misplaced:
            key = (claim.spot, claim.offset, claim.value)
            if key not in reported:
                reported.add(key)
                yield self._anomaly(facts, claim)

    def _anomaly(self, facts: Facts, claim: Claim) -> Anomaly:
        row = facts.writes.rows.get(claim.value)
        poll = facts.poll_operation(claim.poll)
        read = f"{facts.reader(claim.poll)} read {claim.value} at {facts.spots[claim.spot]}@{claim.offset}"
        if row is None or facts.writes.invoked[row] > facts.polls.ended[claim.poll]:
            return at(facts, self.kind, f"{read}, which nobody had sent", claim.spot, poll)
        sent_to = facts.spots[facts.writes.spots[row]]
        message = f"{read}, {facts.writer(row)} wrote it to {sent_to}"
        return at(facts, self.kind, message, claim.spot, facts.write_operation(row), poll)


class RepeatedSend:
    """A send without idempotence is in its partition more than once: its client may have repeated it."""

    kind: ClassVar[str] = "repeated-send"

    def count(self, facts: Facts) -> int:
        """See Allowance."""
        return sum(1 for row in _moved(facts) if not facts.writes.flags[row] & ONCE)


def _moved(facts: Facts) -> dict[int, dict[int, int]]:
    """Return {row: {offset: poll}} for the reads of a value in its partition at other offsets than its first read."""
    moved: dict[int, dict[int, int]] = defaultdict(dict)
    for claim in facts.moved:
        row = facts.writes.rows[claim.value]
        if facts.writes.spots[row] == claim.spot:
            moved[row].setdefault(claim.offset, claim.poll)
    return moved
