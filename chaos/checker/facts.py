"""The contents of a chaos run's history, in the form that the checks use. Only `ingest` writes it.

Processes and partitions are represented by numbers. A "spot" is the number of one partition of one topic. The "final
reading" reads every partition at the end of a run, after all faults are healed. `Writes` and `Polls` are tables stored
as columns, and a `row` is an index into one. A "trim" is Kafka's DeleteRecords. A `line` is a line of the history.
"""

from collections import Counter, defaultdict
from typing import NamedTuple

from penstock.chaos.checker.atomic import Transactions
from penstock.chaos.checker.compacted import CompactedLog
from penstock.chaos.checker.course import Course
from penstock.chaos.checker.ends import End
from penstock.chaos.checker.memberships import Memberships
from penstock.chaos.checker.metadata import Metadata
from penstock.chaos.checker.names import Names
from penstock.chaos.checker.partition_logs import FINAL_COMMITTED, FINAL_UNCOMMITTED, Claim, PartitionLog
from penstock.chaos.checker.polls import COMMITTED, UNCOMMITTED, Polls
from penstock.chaos.checker.queues import QueueFacts
from penstock.chaos.checker.trims import Trim
from penstock.chaos.checker.verdict import Operation
from penstock.chaos.checker.writes import APPEND, FAIL, NEVER, OK, UNKNOWN, Appends, Writes


class Spot(NamedTuple):
    """A partition of a topic."""

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


class BrokenRead(NamedTuple):
    """A poll that failed because the log has lost or damaged what was read."""

    process: int
    error: str
    ended: float
    line: int


class Facts:
    """The contents of a history, indexed for the checks."""

    def __init__(self) -> None:
        self.processes: Names[str] = Names()
        self.spots: Names[Spot] = Names()
        self.keys: Names[str] = Names()
        self.writes = Writes()
        self.appends = Appends()
        self.polls = Polls()
        self.logs: list[PartitionLog] = []
        """The log of each spot."""
        self.contradicted: list[Claim] = []
        """Records read at an offset where another value or leader epoch had been read before."""
        self.moved: list[Claim] = []
        """Records read at another offset than the first one at which their value was read."""
        self.misplaced: list[Claim] = []
        """Records read in another partition than their value was sent to."""
        self.unsent: list[Claim] = []
        """Records with a value that nobody had sent."""
        self.broken_reads: list[BrokenRead] = []
        self.ends: list[End] = []
        """Ends of logs that leaders returned, in the order of their completion."""
        self.starts: list[End] = []
        """Starts of logs that leaders returned, in the order of their completion."""
        self.trims: list[Trim] = []
        """The trims, in the order of their invocation."""
        self.final_ends: dict[int, int] = {}
        """The end of the final reading, by spot."""
        self.final_ranges: dict[tuple[int, int], list[tuple[int, int]]] = defaultdict(list)
        """Positions before and after each poll of the final reading, by spot and isolation level."""
        self.metadata = Metadata()
        self.groups, self.queues = Memberships(), QueueFacts()
        # `course` is the run's timeline: stalled writers, leader changes, faults and health reports.
        self.transactions, self.course = Transactions(), Course()
        # How many lines the history has of each operation (`f`), by their type: invoke, ok, fail or info.
        self.counts: dict[str, Counter[str]] = defaultdict(Counter)
        self.line = 0
        """Number of the line being read."""
        self.is_cut_off = False
        """Whether the last line is incomplete."""
        # Cached results of the methods below.
        self._deletable: set[str] | None = None
        self._complete: dict[int, bool] = {}
        self._last_epochs: dict[int, int] | None = None
        self._starts: dict[int, int] | None = None
        self._compacted: dict[int, CompactedLog] | None = None

    def is_deletable(self, spot: int) -> bool:
        """Whether the topic may have been deleted. Then none of its records has to stay."""
        if self._deletable is None:
            self._deletable = self.metadata.deletable()
        return self.spots[spot].topic in self._deletable

    def is_tiered(self, spot: int) -> bool:
        """Whether the topic may use tiered storage, which keeps no aborted records."""
        return bool(self.metadata.settings(self.spots[spot].topic, "remote_storage"))

    def is_complete(self, spot: int) -> bool:
        """Whether the final reading of a partition is complete, from start to end in both isolation levels."""
        if spot not in self._complete:
            end = self.final_ends.get(spot)
            ranges = [self.final_ranges.get((spot, isolation), []) for isolation in (UNCOMMITTED, COMMITTED)]
            self._complete[spot] = end is not None and all(_covers(polled, self.start(spot), end) for polled in ranges)
        return self._complete[spot]

    def start(self, spot: int) -> int:
        """Return the offset below which records may be missing: the highest start that the log may have.

        It comes from a leader's answer, or from a trim that did not fail. Call it when the whole history is read.
        """
        if self._starts is None:
            self._starts = {}
            known_starts = [(answer.spot, answer.offset) for answer in self.starts]
            known_starts += [(trim.spot, trim.highest) for trim in self.trims if trim.outcome != FAIL]
            for known_spot, offset in known_starts:
                self._starts[known_spot] = max(offset, self._starts.get(known_spot, 0))
        return self._starts.get(spot, 0)

    def compacted(self, spot: int) -> CompactedLog | None:
        """Return the compaction state of a partition, or None without compaction. Call it when all is read."""
        if self._compacted is None:
            topics = self.metadata.compacted()
            spots = [compacted_spot for compacted_spot, name in enumerate(self.spots.names) if name.topic in topics]
            self._compacted = {compacted_spot: CompactedLog() for compacted_spot in spots}
            for row, compacted_spot in enumerate(self.writes.spots):
                if compacted_spot in self._compacted and self.writes.outcomes[row] != FAIL:
                    self._compacted[compacted_spot].add_write(self.writes, row)
            for compacted_spot, log in self._compacted.items():
                log.finish(self.logs[compacted_spot].seen)
        return self._compacted.get(spot)

    def last_epochs(self) -> dict[int, int]:
        """Return the highest leader epoch that the history has of each partition. Call it when all is read."""
        if self._last_epochs is None:
            epochs_in_views = self.metadata.last_epochs
            last = {spot: epochs_in_views.get(name, UNKNOWN) for spot, name in enumerate(self.spots.names)}
            for spot, log in enumerate(self.logs):
                last[spot] = max(last[spot], max(log.epochs, default=UNKNOWN))
            for answer in (*self.ends, *self.starts):
                last[answer.spot] = max(last[answer.spot], answer.epoch)
            for spot, epoch in zip(self.writes.spots, self.writes.epochs, strict=True):
                last[spot] = max(last[spot], epoch)
            self._last_epochs = last
        return self._last_epochs

    def may_be_gone(self, spot: int, offset: int) -> bool:
        """Whether the record at an offset may be missing from the final reading."""
        log = self.compacted(spot)
        return offset < self.start(spot) or (log is not None and not log.stays(offset))

    def skipped(self, poll: int, first: int, end: int) -> int:
        """Return how many records at [first, end) a poll should have returned: those that any reader has got.

        Records of transactions that may be aborted count only at read_uncommitted, and without tiered storage.
        """
        spot = self.polls.spots[poll]
        log = self.logs[spot]
        gets_aborted = self.polls.isolations[poll] == UNCOMMITTED and not self.is_tiered(spot)
        if gets_aborted or spot not in self.transactions.spots:
            return log.known_between(first, end)
        offsets = range(first, min(end, len(log)))
        rows = [self.writes.rows.get(log.values[offset]) for offset in offsets if log.seen[offset]]
        return sum(1 for row in rows if row is None or not self.transactions.is_hidden(row))

    def final_spots(self) -> list[int]:
        """Return the partitions whose final reading is complete and whose records must be there."""
        return [
            spot
            for spot in range(len(self.spots))
            if spot in self.final_ends and self.is_complete(spot) and not self.is_deletable(spot)
        ]

    def write_operation(self, row: int) -> Operation:
        """Return the operation of a row in Writes."""
        writes = self.writes
        ended = writes.completed[row]
        name = "append" if writes.flags[row] & APPEND else "send"
        return Operation(f"op {writes.ops[row]}: {name}", writes.invoked[row], None if ended == NEVER else ended)

    def poll_operation(self, row: int) -> Operation:
        """Return the operation of a row in Polls."""
        return Operation(f"line {self.polls.lines[row]}: poll", self.polls.began[row], self.polls.ended[row])

    def end_operation(self, end: End) -> Operation:
        """Return the operation of a request for the end."""
        return Operation(f"line {end.line}: end_offset", end.began, end.ended)

    def trim_operation(self, trim: Trim) -> Operation:
        """Return the operation of a trim."""
        return Operation(f"op {trim.op}: trim", trim.invoked, trim.completed if trim.outcome == OK else None)

    def start_operation(self, start: End) -> Operation:
        """Return the operation of a request for the start."""
        return Operation(f"line {start.line}: start_offset", start.began, start.ended)

    def writer(self, row: int) -> str:
        """Return the name of the process of a row in Writes."""
        return self.processes[self.writes.processes[row]]

    def reader(self, row: int) -> str:
        """Return the name of the process of a row in Polls."""
        return self.processes[self.polls.processes[row]]


def final_flag(isolation: int) -> int:
    """Return the flag for offsets in the final reading of an isolation level."""
    return FINAL_UNCOMMITTED if isolation == UNCOMMITTED else FINAL_COMMITTED


def _covers(ranges: list[tuple[int, int]], start: int, end: int) -> bool:
    reached = start
    for first, after in sorted(ranges):
        if first > reached:
            return False
        reached = max(reached, after)
    return reached >= end
