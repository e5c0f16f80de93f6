"""Anomalies of the high watermark and the last stable offset, which leaders return as the end of a partition.

A watermark never goes back within a leader epoch. A new leader has all committed records, and returns an end only when
its watermark has reached the start of its epoch (rule 12), so it does not go back between epochs either. A replaced
leader may still return an older end for a moment. Its answer has a lower epoch, and a client ignores it if it has seen
a higher one (rule 12 too). So an answer is compared with what was known when it was requested:

- by its own process, whatever the epochs are, since a process is one client;
- by any process from an answer of the same or a lower leader epoch, if both epochs are known.

An answer counts as known if it was completed before the request began. A "spot" is the number that `Facts` gives to one
partition of one topic. The "final reading" reads every partition at the end of a run, after all faults are healed. The
numbered rules are in docs/internals/replication-rules.md.
"""

from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.ends import End
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.polls import COMMITTED, ISOLATIONS, UNCOMMITTED
from penstock.chaos.checker.stairs import Stairs
from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.checker.writes import UNKNOWN

_NAMES = ("high watermark", "last stable offset")
"""The name of the log's end at each isolation level."""
_ANYBODY = -1
"""Stands for all processes."""
_NO_READ = (-1, -1)
"""The offset and poll that stand for no read."""


class HighWatermarkBack:
    """A leader returned a high watermark below one that was known, or above the final end of the log."""

    kind: ClassVar[str] = "high-watermark-back"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        yield from _decreases(facts, self.kind, UNCOMMITTED, UNCOMMITTED)
        yield from _above_final(facts, self.kind, UNCOMMITTED)


class StableOffsetBack:
    """A leader returned a last stable offset below one that was known, or above the final end of the log."""

    kind: ClassVar[str] = "stable-offset-back"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        yield from _decreases(facts, self.kind, COMMITTED, COMMITTED)
        yield from _above_final(facts, self.kind, COMMITTED)


class StableAboveHighWatermark:
    """A leader returned a high watermark below a known last stable offset, which can never be above it."""

    kind: ClassVar[str] = "stable-above-high-watermark"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return _decreases(facts, self.kind, COMMITTED, UNCOMMITTED)


class ReadPastEnd:
    """A leader returned an end at or below an offset that had been read before.

    Only records below the high watermark can be read, with read_committed only those below the last stable offset. So
    an end for read_uncommitted is compared with all reads, and one for read_committed with those at read_committed:

    - reads of the same process;
    - reads of any process, if the end is from the last leader epoch in the history, and the final reading is complete.
      Then the read was answered in that epoch or a lower one: after everything is healed, the present leader returns an
      end, and no earlier epoch was above its own.
    """

    kind: ClassVar[str] = "read-past-end"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        polls, last_epochs, final_spots = facts.polls, facts.last_epochs(), set(facts.final_spots())
        # (offset, poll) of the highest read so far, by reader, spot and isolation level.
        highest_read: dict[tuple[int, int, int], tuple[int, int]] = {}
        next_poll = 0
        for end in sorted(facts.ends, key=lambda end: end.began):
            while next_poll < len(polls) and polls.ended[next_poll] < end.began:
                read = polls.highest[next_poll], next_poll
                for reader in (polls.processes[next_poll], _ANYBODY):
                    key = reader, polls.spots[next_poll], polls.isolations[next_poll]
                    if highest_read.get(key, _NO_READ) < read:
                        highest_read[key] = read
                next_poll += 1
            is_from_last_leader = end.spot in final_spots and end.epoch == last_epochs[end.spot] != UNKNOWN
            reader = _ANYBODY if is_from_last_leader else end.process
            isolations = (COMMITTED,) if end.isolation == COMMITTED else (UNCOMMITTED, COMMITTED)
            known_reads = [highest_read.get((reader, end.spot, isolation), _NO_READ) for isolation in isolations]
            if max(known_reads)[0] >= end.offset:
                yield self._anomaly(facts, end, *max(known_reads))

    def _anomaly(self, facts: Facts, end: End, offset: int, poll: int) -> Anomaly:
        message = (
            f"{facts.reader(poll)} had read {facts.spots[end.spot]}@{offset}, and {facts.processes[end.process]} was "
            f"told later that it ends at {end.offset} ({ISOLATIONS[end.isolation]}, leader epoch {end.epoch})"
        )
        return at(facts, self.kind, message, end.spot, facts.poll_operation(poll), facts.end_operation(end))


class LeaderIncomplete:
    """A leader returned an end at or below the offset of a record acknowledged in its epoch or a lower one.

    The record was acknowledged with acks=all before the request, and both epochs are known. An acknowledgement has the
    epoch of the leader that sent it. So the leader was elected without the record, or lost it. Raft's Leader
    Completeness; rule 12.
    """

    kind: ClassVar[str] = "leader-incomplete"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        writes = facts.writes
        acknowledged = writes.acknowledged
        # `Stairs.highest(epoch)` returns the highest offset of that epoch or a lower one, and its evidence: the write.
        acks_by_spot: dict[int, Stairs[int]] = {}
        next_ack = 0
        for end in sorted(facts.ends, key=lambda end: end.began):
            while next_ack < len(acknowledged) and writes.completed[acknowledged[next_ack]] < end.began:
                row = acknowledged[next_ack]
                if writes.epochs[row] != UNKNOWN:
                    acks_by_spot.setdefault(writes.spots[row], Stairs()).add_step(
                        writes.epochs[row], writes.offsets[row], row
                    )
                next_ack += 1
            if end.isolation == UNCOMMITTED and end.epoch != UNKNOWN and end.spot in acks_by_spot:
                highest = acks_by_spot[end.spot].highest(end.epoch)
                if highest is not None and highest[0] >= end.offset:
                    yield self._anomaly(facts, end, highest[1])

    def _anomaly(self, facts: Facts, end: End, row: int) -> Anomaly:
        writes = facts.writes
        message = (
            f"{writes.values[row]} was acknowledged at {facts.spots[end.spot]}@{writes.offsets[row]} in leader epoch "
            f"{writes.epochs[row]}; later the leader of epoch {end.epoch} named {end.offset} as the end"
        )
        return at(facts, self.kind, message, end.spot, facts.write_operation(row), facts.end_operation(end))


def _decreases(facts: Facts, kind: str, known_level: int, asked_level: int) -> Iterator[Anomaly]:
    """Find ends of isolation level `asked_level` that are below a known end of `known_level`."""
    of_process: dict[tuple[int, int], End] = {}
    of_anybody: dict[int, Stairs[End]] = {}
    known_ends = iter([end for end in facts.ends if end.isolation == known_level])
    known_end = next(known_ends, None)
    for end in sorted((end for end in facts.ends if end.isolation == asked_level), key=lambda end: end.began):
        while known_end is not None and known_end.ended < end.began:
            key = known_end.process, known_end.spot
            if key not in of_process or of_process[key].offset < known_end.offset:
                of_process[key] = known_end
            if known_end.epoch != UNKNOWN:
                of_anybody.setdefault(known_end.spot, Stairs()).add_step(known_end.epoch, known_end.offset, known_end)
            known_end = next(known_ends, None)
        higher = _higher(end, of_process.get((end.process, end.spot)), of_anybody.get(end.spot))
        if higher is not None:
            yield _decrease(facts, kind, higher, end)


def _higher(end: End, of_process: End | None, of_anybody: Stairs[End] | None) -> End | None:
    """Return a known end above `end`: the process's own highest, or anybody's from the same or a lower epoch."""
    if of_process is not None and of_process.offset > end.offset:
        return of_process
    # This is (offset, End). It is None if the epoch is UNKNOWN (-1), which is below all others.
    highest = None if of_anybody is None else of_anybody.highest(end.epoch)
    return highest[1] if highest is not None and highest[0] > end.offset else None


def _decrease(facts: Facts, kind: str, former: End, end: End) -> Anomaly:
    message = (
        f"{facts.processes[former.process]} was told that the {_NAMES[former.isolation]} of {facts.spots[end.spot]} is "
        f"{former.offset} (leader epoch {former.epoch}); {facts.processes[end.process]} was told later that the "
        f"{_NAMES[end.isolation]} is {end.offset} (leader epoch {end.epoch})"
    )
    return at(facts, kind, message, end.spot, facts.end_operation(former), facts.end_operation(end))


def _above_final(facts: Facts, kind: str, isolation: int) -> Iterator[Anomaly]:
    final_spots = set(facts.final_spots())
    for end in facts.ends:
        if end.isolation == isolation and end.spot in final_spots and end.offset > facts.final_ends[end.spot]:
            message = (
                f"{facts.processes[end.process]} was told that the {_NAMES[isolation]} of {facts.spots[end.spot]} is "
                f"{end.offset}, in the end it is {facts.final_ends[end.spot]}"
            )
            yield at(facts, kind, message, end.spot, facts.end_operation(end))
