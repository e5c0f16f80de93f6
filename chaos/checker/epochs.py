"""Checks the leader epochs of the records in a chaos run: each record has one epoch, and epochs never go back.

A "spot" is the number that `Facts` gives to one partition of one topic. The "final reading" reads every partition at
the end of a run, after all faults are healed. The numbered rules are in docs/internals/replication-rules.md.
"""

from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.partition_logs import FINAL
from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.checker.writes import ONCE, UNKNOWN


class EpochMismatch:
    """One record at one offset has two leader epochs, in reads or acknowledgements.

    A batch carries the epoch in which it was appended. An acknowledgement has the epoch of the leader that sends it.
    This is the same one, except if an idempotent write was repeated and a later leader already had it: then it is
    higher (rule 14). So it is an anomaly if two reads differ, if an acknowledgement has a lower epoch than a read, or
    if it has a higher one and the write was not idempotent.
    """

    kind: ClassVar[str] = "epoch-mismatch"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        yield from self._reads(facts)
        writes = facts.writes
        for row in writes.acknowledged:
            spot, offset, acked = writes.spots[row], writes.offsets[row], writes.epochs[row]
            log = facts.logs[spot]
            if acked == UNKNOWN or offset >= len(log) or log.values[offset] != writes.values[row]:
                continue
            read_epoch = log.epochs[offset]
            # The flag ONCE marks an idempotent write.
            if read_epoch != UNKNOWN and (acked < read_epoch or (acked > read_epoch and not writes.flags[row] & ONCE)):
                message = (
                    f"{writes.values[row]} at {facts.spots[spot]}@{offset} was acknowledged in leader epoch {acked}, "
                    f"and is of epoch {read_epoch} as it was read"
                )
                poll = facts.poll_operation(log.polls[offset])
                yield at(facts, self.kind, message, spot, facts.write_operation(row), poll)

    def _reads(self, facts: Facts) -> Iterator[Anomaly]:
        reported = set()
        for claim in facts.contradicted:
            log, key = facts.logs[claim.spot], (claim.spot, claim.offset, claim.epoch)
            if log.values[claim.offset] != claim.value or key in reported:
                continue
            reported.add(key)
            first_poll = log.polls[claim.offset]
            message = (
                f"{claim.value} at {facts.spots[claim.spot]}@{claim.offset} is of leader epoch "
                f"{log.epochs[claim.offset]} as {facts.reader(first_poll)} read it, and of {claim.epoch} as "
                f"{facts.reader(claim.poll)} read it"
            )
            operations = facts.poll_operation(first_poll), facts.poll_operation(claim.poll)
            yield at(facts, self.kind, message, claim.spot, *operations)


class EpochBack:
    """The leader epoch goes back from one offset to a later one of a final reading.

    A leader appends in its own epoch, after all records of earlier epochs (Raft's Log Matching; KIP-101).
    """

    kind: ClassVar[str] = "epoch-back"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for spot in facts.final_spots():
            log = facts.logs[spot]
            highest, where = UNKNOWN, 0
            for offset, epoch in enumerate(log.epochs):
                if epoch >= highest or epoch == UNKNOWN or not log.seen[offset] & FINAL:
                    if epoch > highest and log.seen[offset] & FINAL:
                        highest, where = epoch, offset
                    continue
                message = (
                    f"{facts.spots[spot]}@{offset} is of leader epoch {epoch}, @{where} before it of epoch {highest}"
                )
                operation = facts.poll_operation(log.polls[offset])
                yield at(facts, self.kind, message, spot, operation)
