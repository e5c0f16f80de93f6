"""Reads a history's polls, assignments, and log start and end offsets into `Facts`. This is the checker's inner loop.

A "spot" is the number that `Facts` gives to one partition of one topic. The "final reading" reads every partition at
the end of a run, after all faults are healed. chaos/history.py lists the fields of each line. A poll has a `read` for
each partition, and each read becomes a `row` of the table `Polls`. A `Claim` is a record as one poll returned it.
"""

from typing import Any

from penstock.chaos.checker.ends import End
from penstock.chaos.checker.facts import BrokenRead, Facts, final_flag
from penstock.chaos.checker.ingest_atomic import note_copies
from penstock.chaos.checker.ingest_writes import spot_of
from penstock.chaos.checker.malformed import Malformed, moment, natural
from penstock.chaos.checker.partition_logs import NOTHING, READ, Claim, PartitionLog
from penstock.chaos.checker.polls import COMMITTED, NO_OFFSET, UNCOMMITTED, Back, Gap, Jump, Outside
from penstock.chaos.checker.writes import UNKNOWN
from penstock.chaos.history import Entry

_ISOLATIONS = {"read_uncommitted": UNCOMMITTED, "read_committed": COMMITTED}
Record = list[int]
"""Offset, value, leader epoch."""


class ReadsReader:
    """Handles the functions `assign`, `poll`, `end_offset`, `start_offset` and `end_of_log`."""

    def __init__(self, facts: Facts) -> None:
        self._facts = facts
        self._polls = facts.polls
        self._positions: dict[tuple[int, int], tuple[int, bool]] = {}
        """The next position by process and spot, and whether it comes from an assignment."""
        self.handlers = {
            "assign": self.assign,
            "poll": self.poll,
            "end_offset": self.end_offset,
            "start_offset": self.start_offset,
            "end_of_log": self.end_of_log,
        }

    def assign(self, entry: Entry) -> None:
        """Handle an assignment."""
        self._facts.counts["assign"]["ok"] += 1
        process = self._facts.processes.number(entry["process"])
        self._positions[process, spot_of(self._facts, entry)] = natural(entry, "position"), True

    def reposition(self, process: int, spot: int, position: int | None) -> None:
        """Set the position of a partition that a group's coordinator assigned. None means that it is not known."""
        if position is None:
            self._positions.pop((process, spot), None)
        else:
            self._positions[process, spot] = position, True

    def poll(self, entry: Entry) -> None:
        """Handle a poll."""
        kind = entry["type"]
        self._facts.counts["poll"][kind] += 1
        process = self._facts.processes.number(entry["process"])
        if kind == "fail":
            error = f"{entry['error']}: {entry['message']}"
            self._facts.broken_reads.append(BrokenRead(process, error, entry["time"], self._facts.line))
            return
        isolation = _ISOLATIONS[entry["isolation"]]
        is_final = bool(entry.get("final"))
        began = moment(entry, "began")
        for read in entry["reads"]:
            spot = spot_of(self._facts, read)
            if is_final:
                self._facts.final_ranges[spot, isolation].append((read["from"], read["to"]))
            # A group copies its records to this topic, so the values are no new writes. Only the final copies count.
            if read["topic"] in self._facts.transactions.copies.groups:
                if is_final and isolation == COMMITTED:
                    note_copies(self._facts, read)
                continue
            row = self._row(process, spot, isolation, began, entry["time"])
            self._polls.finals.append(is_final)
            self._note_positions(row, process, spot, read)
            self._records(row, spot, READ | (final_flag(isolation) if is_final else 0), read)
            if isolation == COMMITTED and spot in self._facts.transactions.spots:
                for _, value, _ in read["records"]:
                    self._facts.transactions.seen.setdefault(value, row)

    def end_offset(self, entry: Entry) -> None:
        """Handle a leader's answer to a request for the latest offset."""
        self._facts.counts["end_offset"]["ok"] += 1
        self._facts.ends.append(self._answer(entry, _ISOLATIONS[entry["isolation"]]))

    def start_offset(self, entry: Entry) -> None:
        """Handle a leader's answer to a request for the earliest offset."""
        self._facts.counts["start_offset"]["ok"] += 1
        self._facts.starts.append(self._answer(entry, UNCOMMITTED))

    def _answer(self, entry: Entry, isolation: int) -> End:
        process = self._facts.processes.number(entry["process"])
        spot = spot_of(self._facts, entry)
        epoch = entry["leader_epoch"]
        if type(epoch) is not int:
            raise Malformed(f"leader_epoch is {epoch!r}, not a whole number")
        offset, began = natural(entry, "offset"), moment(entry, "began")
        return End(process, spot, isolation, offset, epoch, began, entry["time"], self._facts.line)

    def end_of_log(self, entry: Entry) -> None:
        """Handle the end of a final reading."""
        spot = spot_of(self._facts, entry)
        self._facts.final_ends[spot] = max(natural(entry, "offset"), self._facts.final_ends.get(spot, 0))

    def _row(self, process: int, spot: int, isolation: int, began: float, ended: float) -> int:
        polls = self._polls
        polls.processes.append(process)
        polls.spots.append(spot)
        polls.isolations.append(isolation)
        polls.began.append(began)
        polls.ended.append(ended)
        polls.lines.append(self._facts.line)
        return len(polls) - 1

    def _note_positions(self, row: int, process: int, spot: int, read: dict[str, Any]) -> None:
        """Store the positions before and after a read. Note a Jump if it did not begin at the process's position."""
        start, end = natural(read, "from"), natural(read, "to")
        self._polls.starts.append(start)
        self._polls.ends.append(end)
        expected, assigned = self._positions.get((process, spot), (start, False))
        if expected != start:
            lowest = min((offset for offset, _, _ in read["records"]), default=NO_OFFSET)
            self._polls.jumps.append(Jump(row, expected, lowest, assigned))
        self._positions[process, spot] = end, False

    def _records(self, row: int, spot: int, flags: int, read: dict[str, Any]) -> None:
        """Add a read's records to the partition's log. `flags` say which kind of poll has seen these offsets."""
        log = self._facts.logs[spot]
        values, epochs, seen, length = log.values, log.epochs, log.seen, len(log.values)
        records: list[Record] = read["records"]
        expected: int = read["from"]
        is_contiguous = True
        for offset, value, epoch in records:
            if offset != expected:
                is_contiguous = False
                if offset < 0:
                    raise Malformed(f"a record at offset {offset}")
            expected = offset + 1
            if offset < length and values[offset] == value and epochs[offset] == epoch:
                seen[offset] |= flags
            else:
                self._note_new_record(log, Claim(spot, offset, value, epoch, row), flags)
                length = len(values)
        if is_contiguous and expected == read["to"]:
            self._polls.highest.append(expected - 1 if records else NO_OFFSET)
        else:
            self._note_gaps_and_disorder(row, read)

    def _note_new_record(self, log: PartitionLog, claim: Claim, flags: int) -> None:
        """Handle a record that was not read before with this offset, value and leader epoch."""
        offset = claim.offset
        if type(claim.value) is not int or type(claim.epoch) is not int:
            raise Malformed(f"a record of value {claim.value!r} and leader epoch {claim.epoch!r}: not whole numbers")
        if log.grow(offset + 1):  # False for an absurdly high offset, which is not stored
            if log.values[offset] == NOTHING:
                log.values[offset], log.epochs[offset], log.polls[offset] = claim.value, claim.epoch, claim.poll
            elif log.values[offset] != claim.value or not self._same_epoch(log, claim):
                self._facts.contradicted.append(claim)
            log.seen[offset] |= flags
        writes = self._facts.writes
        write_row = writes.rows.get(claim.value)
        if write_row is None:
            self._facts.unsent.append(claim)
            return
        if writes.spots[write_row] != claim.spot:
            self._facts.misplaced.append(claim)
        if writes.read_spots[write_row] == UNKNOWN:
            writes.read_spots[write_row], writes.read_offsets[write_row] = claim.spot, offset
        elif (writes.read_spots[write_row], writes.read_offsets[write_row]) != (claim.spot, offset):
            self._facts.moved.append(claim)

    def _same_epoch(self, log: PartitionLog, claim: Claim) -> bool:
        """Whether the leader epochs agree. An unknown one agrees with any."""
        if log.epochs[claim.offset] == UNKNOWN:
            log.epochs[claim.offset] = claim.epoch
        return claim.epoch in (UNKNOWN, log.epochs[claim.offset])

    def _note_gaps_and_disorder(self, row: int, read: dict[str, Any]) -> None:
        """Find gaps and disorder in a poll whose records are not simply those from its first to its last position."""
        polls, start, end = self._polls, read["from"], read["to"]
        offsets = [offset for offset, _, _ in read["records"]]
        polls.highest.append(max(offsets, default=NO_OFFSET))
        if end < start:
            polls.backwards.append(row)
        polls.outside += [Outside(row, offset) for offset in offsets if not start <= offset < end]
        inside = [offset for offset in offsets if start <= offset < end]
        highest = NO_OFFSET
        for offset in inside:
            if offset <= highest:
                polls.backs.append(Back(row, highest, offset))
            highest = max(highest, offset)
        next_offset = start
        for offset in sorted(set(inside)):
            if offset > next_offset:
                polls.gaps.append(Gap(row, next_offset, offset))
            next_offset = offset + 1
        if next_offset < end:
            polls.gaps.append(Gap(row, next_offset, end))
