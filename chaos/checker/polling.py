"""Checks the order in which one consumer process reads a partition in a chaos run: no skips and no repetitions.

A process is one client with one position in each partition, which moves with each poll and is set by `assign`.
A "jump" is a poll that did not begin at that position. A "gap" is a range of offsets that a poll passed over.
"""

from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.polls import NO_OFFSET
from penstock.chaos.checker.verdict import Anomaly, Operation


class PollSkip:
    """A process skipped an offset that some client has read, within a poll or between two successive polls.

    Jepsen's Kafka workload, `poll-skip` and `int-poll-skip`. An `assign` between the polls allows it. The module
    `missing` checks the final reading at the end of the run, and `keys` checks compacted logs.
    """

    kind: ClassVar[str] = "poll-skip"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for gap in facts.polls.gaps:
            if facts.compacted(facts.polls.spots[gap.poll]) is not None:
                continue
            if not facts.polls.finals[gap.poll] and facts.skipped(gap.poll, gap.first, gap.end):
                yield _poll_anomaly(
                    facts, self.kind, gap.poll, f"did not get the records from {gap.first} to {gap.end - 1}"
                )
        for jump in facts.polls.jumps:
            start = facts.polls.starts[jump.poll]
            if not jump.assigned and facts.skipped(jump.poll, jump.expected, start):
                yield _poll_anomaly(facts, self.kind, jump.poll, f"stood at {jump.expected}, and went on at {start}")


class NonmonotonicPoll:
    """A poll returned an offset that is not above the previous one of the same process.

    Jepsen's Kafka workload, `nonmonotonic-poll` and `int-nonmonotonic-poll`. An `assign` between them allows it.
    """

    kind: ClassVar[str] = "nonmonotonic-poll"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for back in facts.polls.backs:
            yield _poll_anomaly(facts, self.kind, back.poll, f"got {back.offset} after {back.former}")
        for jump in facts.polls.jumps:
            # The poll began below the process's position, and returned a record below that position.
            if not jump.assigned and NO_OFFSET < jump.lowest < jump.expected > facts.polls.starts[jump.poll]:
                text = f"had read up to {jump.expected}, and got {jump.lowest} again"
                yield _poll_anomaly(facts, self.kind, jump.poll, text)


class PositionError:
    """A position does not match the records.

    A poll returned a record that is not in [from, to); or its `to` is below its `from`; or its `from` is not the `to`
    of the process's previous poll, without skipped records (poll-skip) or repeated ones (nonmonotonic-poll).
    """

    kind: ClassVar[str] = "position-error"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        polls = facts.polls
        for poll, offset in polls.outside:
            text = f"read from {polls.starts[poll]} to {polls.ends[poll]}, and got {offset}"
            yield _poll_anomaly(facts, self.kind, poll, text)
        for poll in polls.backwards:
            yield _poll_anomaly(facts, self.kind, poll, f"went from {polls.starts[poll]} back to {polls.ends[poll]}")
        for jump in polls.jumps:
            start = polls.starts[jump.poll]
            repeated = NO_OFFSET < jump.lowest < jump.expected > start
            if not (jump.assigned or repeated or facts.skipped(jump.poll, jump.expected, start)):
                yield _poll_anomaly(facts, self.kind, jump.poll, f"stood at {jump.expected}, and went on at {start}")


class ResetOnAssignment:
    """The first poll after an `assign` does not begin at the assigned position: the position was reset."""

    kind: ClassVar[str] = "reset-on-assignment"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for jump in facts.polls.jumps:
            if jump.assigned:
                text = f"should have read from {jump.expected}, but read from {facts.polls.starts[jump.poll]}"
                yield _poll_anomaly(facts, self.kind, jump.poll, text)


class BrokenRead:
    """A poll failed with an error that a correct cluster never causes, whatever the faults.

    The log ends below a record that was read or acknowledged, or has another record there (KIP-320), or its batches
    fail the client's checks. Such a poll has the type `fail` in the history.
    """

    kind: ClassVar[str] = "broken-read"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for read in facts.broken_reads:
            operation = Operation(f"line {read.line}: poll", read.ended, read.ended)
            message = f"{facts.processes[read.process]} got the error {read.error}"
            yield Anomaly(self.kind, message, operations=(operation,))


def _poll_anomaly(facts: Facts, kind: str, poll: int, what: str) -> Anomaly:
    spot = facts.polls.spots[poll]
    message = f"{facts.reader(poll)} {what}, in {facts.spots[spot]}"
    return at(facts, kind, message, spot, facts.poll_operation(poll))
