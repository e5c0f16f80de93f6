"""Finds records that a chaos run has lost. Only partitions with a complete final reading are checked.

The "final reading" reads every partition at the end of a run, after all faults are healed. A record must be in it if it
was acknowledged with acks=all, or if any client read it, since only committed records can be read. Each missing record
is a LostWrite, Unseen or AckedPastFinalLog, depending on its offset.

Records may be missing if they are below the log's start (Facts.start; `starts` checks that this is not too high), or in
a compacted topic if they are tombstones or not the latest of their key (CompactedLog.stays). A "spot" is the number
that `Facts` gives to one partition of one topic, and a `row` is a write's index in `facts.writes`. `log.seen` has flags
for each offset: READ if any poll returned it, and a bit of FINAL for each isolation level whose final reading did.
"""

from collections.abc import Iterator
from typing import ClassVar, NamedTuple

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.partition_logs import FINAL, FINAL_COMMITTED, NOTHING, READ, PartitionLog
from penstock.chaos.checker.polls import ISOLATIONS
from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.checker.writes import OK, ONCE, SURVIVES


class _MissingRecord(NamedTuple):
    """A record that should be at an offset of the final reading but is missing there."""

    spot: int
    offset: int
    value: int
    why: str
    """Why it should be there, for the message: "acknowledged to …" or "read by …"."""
    operation: Operation


class LostWrite:
    """A record that was acknowledged or read is missing from the final reading, which has a record at a higher offset.

    Jepsen's Kafka workload, `lost-write`: at or below the highest read offset.
    """

    kind: ClassVar[str] = "lost-write"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return _find(facts, self.kind, 0)  # the region up to the final reading's last record


class Unseen:
    """A record that was acknowledged or read is missing from the final reading, which has no later records either.

    Its offset is below the end of the final reading. Jepsen's Kafka workload, `unseen`.
    """

    kind: ClassVar[str] = "unseen"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return _find(facts, self.kind, 1)  # the region between that last record and the log's end


class AckedPastFinalLog:
    """A record was acknowledged or read at an offset at or above the final end of the log."""

    kind: ClassVar[str] = "acked-past-final-log"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return _find(facts, self.kind, 2)  # the region from the log's end on


class FinalReadingsDiffer:
    """A record is in the final reading of one isolation level but not in that of the other.

    Only offsets below both ends count. Outside of transactions nothing is undecided or aborted, so read_committed hides
    nothing. The module `transactions` checks partitions with transactions.
    """

    kind: ClassVar[str] = "final-readings-differ"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for spot in facts.final_spots():
            if spot in facts.transactions.spots:
                continue
            log, end = facts.logs[spot], facts.final_ends[spot]
            for offset, flags in enumerate(log.seen[:end]):
                # FINAL has one bit for each isolation level, so this tests that exactly one of them is set.
                if flags & FINAL not in (0, FINAL) and not facts.may_be_gone(spot, offset):
                    name = ISOLATIONS[int(flags & FINAL == FINAL_COMMITTED)]
                    message = f"{log.values[offset]} at {facts.spots[spot]}@{offset} is in the final reading of {name}"
                    operation = facts.poll_operation(log.polls[offset])
                    yield at(facts, self.kind, f"{message} only", spot, operation)


class UnexplainedGap:
    """An offset without any read or acknowledged record, in a log that is not compacted and has no transactions.

    The markers that end transactions look like this.
    """

    kind: ClassVar[str] = "unexplained-gap"

    def count(self, facts: Facts) -> int:
        """See Allowance."""
        writes = facts.writes
        acked_but_unread = {
            (writes.spots[row], writes.offsets[row]) for row in writes.acknowledged if not _is_read(facts, row)
        }
        gaps = 0
        for spot in facts.final_spots():
            log, start, end = facts.logs[spot], facts.start(spot), facts.final_ends[spot]
            # `copies.groups` has the topics to which groups copy records, which they do in transactions.
            if spot in facts.transactions.spots or facts.spots[spot].topic in facts.transactions.copies.groups:
                continue
            if facts.compacted(spot) is not None or (len(log) >= end and not log.seen.count(0, start, end)):
                continue
            unseen = (offset for offset, flags in enumerate(log.seen[start:end], start) if not flags)
            gaps += sum(1 for offset in unseen if (spot, offset) not in acked_but_unread)
            gaps += sum(1 for offset in range(max(start, len(log)), end) if (spot, offset) not in acked_but_unread)
        return gaps


class Dropped:
    """A record that was acknowledged or read is below the final start of the log, by a trim or retention."""

    kind: ClassVar[str] = "dropped"

    def count(self, facts: Facts) -> int:
        """See Allowance."""
        return sum(
            1 for record in _missing(facts, set(facts.final_spots())) if record.offset < facts.start(record.spot)
        )


class Compacted:
    """A record was acknowledged or read, and is missing at the end because its key has a later one."""

    kind: ClassVar[str] = "compacted"

    def count(self, facts: Facts) -> int:
        """See Allowance."""
        final_spots = {spot for spot in facts.final_spots() if facts.compacted(spot) is not None}
        return sum(1 for record in _missing(facts, final_spots) if facts.may_be_gone(record.spot, record.offset))


def _is_read(facts: Facts, row: int) -> bool:
    log, offset = facts.logs[facts.writes.spots[row]], facts.writes.offsets[row]
    return offset < len(log) and bool(log.seen[offset])


def _find(facts: Facts, kind: str, region: int) -> Iterator[Anomaly]:
    """Yield the missing records of one region of the log.

    Region 0 is up to the final reading's last record, 1 is from there to the log's end, and 2 is from the end on.
    """
    final_spots = facts.final_spots()
    read_ends = {spot: _end_of_final_records(facts.logs[spot]) for spot in final_spots}
    for record in _missing(facts, set(final_spots)):
        if facts.may_be_gone(record.spot, record.offset):
            continue
        end = facts.final_ends[record.spot]
        its_region = 2 if record.offset >= end else int(record.offset >= read_ends[record.spot])
        if its_region == region:
            where = f"{facts.spots[record.spot]}@{record.offset}"
            seen = (
                f"{end}, has records up to {read_ends[record.spot] - 1}"
                if read_ends[record.spot]
                else f"{end}, has none"
            )
            message = (
                f"{record.value} was {record.why} at {where}; missing from the final reading, which went to {seen}"
            )
            yield at(facts, kind, message, record.spot, record.operation)


def _end_of_final_records(log: PartitionLog) -> int:
    """Return the offset after the last record of the final reading."""
    for offset in range(len(log) - 1, -1, -1):
        if log.seen[offset] & FINAL:
            return offset + 1
    return 0


def _missing(facts: Facts, final_spots: set[int]) -> Iterator[_MissingRecord]:
    writes = facts.writes
    for row in writes.acknowledged:
        spot, offset = writes.spots[row], writes.offsets[row]
        log = facts.logs[spot]
        if spot not in final_spots or (offset < len(log) and log.seen[offset] & FINAL) or _is_elsewhere(facts, row):
            continue
        # If another value was read at this offset, `data.InconsistentOffsets` reports it.
        if offset >= len(log) or log.values[offset] in (NOTHING, writes.values[row]):
            why = f"acknowledged to {facts.writer(row)}"
            yield _MissingRecord(spot, offset, writes.values[row], why, facts.write_operation(row))
    for spot in final_spots:
        yield from _read_and_missing(facts, spot)


def _read_and_missing(facts: Facts, spot: int) -> Iterator[_MissingRecord]:
    log = facts.logs[spot]
    for offset, flags in enumerate(log.seen):
        if flags == READ and not _is_acknowledged(facts, spot, offset) and not _is_left_out(facts, spot, offset):
            poll = log.polls[offset]
            why = f"read by {facts.reader(poll)}"
            yield _MissingRecord(spot, offset, log.values[offset], why, facts.poll_operation(poll))


def _is_left_out(facts: Facts, spot: int, offset: int) -> bool:
    """Whether tiered storage may lack the record that was read here, because its transaction may be aborted."""
    value, transactions = facts.logs[spot].values[offset], facts.transactions
    row = facts.writes.rows.get(value)
    return row is not None and transactions.is_hidden(row) and value not in transactions.seen and facts.is_tiered(spot)


def _is_elsewhere(facts: Facts, row: int) -> bool:
    """Whether the final reading has the record at another offset: then it is a duplicate, not a loss."""
    writes = facts.writes
    # The flag ONCE marks an idempotent write. `read_spots` and `read_offsets` say where it was first read.
    if not writes.flags[row] & ONCE or writes.read_spots[row] != writes.spots[row]:
        return False
    log, read_offset = facts.logs[writes.spots[row]], writes.read_offsets[row]
    return read_offset != writes.offsets[row] and read_offset < len(log) and bool(log.seen[read_offset] & FINAL)


def _is_acknowledged(facts: Facts, spot: int, offset: int) -> bool:
    """Whether the record read here was also acknowledged here. Then it is reported as acknowledged."""
    writes = facts.writes
    row = writes.rows.get(facts.logs[spot].values[offset])
    return (
        row is not None
        and writes.outcomes[row] == OK
        and bool(writes.flags[row] & SURVIVES)
        and (writes.spots[row], writes.offsets[row]) == (spot, offset)
    )
