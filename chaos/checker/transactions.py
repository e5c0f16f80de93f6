"""Finds torn, aborted or undecided transactions that are visible, and records not copied exactly once.

Readers at read_uncommitted may get values of any transaction. Everything here is about readers at read_committed. The
"final reading" reads every partition at the end of a run, after all faults are healed. A "spot" is the number that
`Facts` gives to one partition of one topic.
"""

from collections.abc import Iterator
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.atomic import Transaction
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.memberships import Share
from penstock.chaos.checker.partition_logs import FINAL, FINAL_COMMITTED
from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.checker.writes import FAIL, OK


class TornTransaction:
    """The final reading has some values of a transaction and lacks others, or lacks some of a committed one."""

    kind: ClassVar[str] = "torn-transaction"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        final_spots = set(facts.final_spots())
        for transaction in facts.transactions.every:
            rows = [row for row in transaction.rows if facts.writes.spots[row] in final_spots]
            missing = [row for row in rows if not _is_in_final_reading(facts, row)]
            if missing and (len(missing) < len(rows) or transaction.outcome == OK):
                values = [facts.writes.values[row] for row in missing]
                text = f"{_name(facts, transaction)} is visible without {values}"
                yield _anomaly(facts, self.kind, text, missing[0])


class AbortedRead:
    """A value of an aborted transaction was read. Adya's G1a."""

    kind: ClassVar[str] = "aborted-read"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for transaction, row, poll in _reads(facts):
            if transaction.outcome == FAIL:
                text = f"{_name(facts, transaction)} was aborted, and {facts.reader(poll)} read a value of it"
                yield _anomaly(facts, self.kind, text, row, poll)


class PrecommittedRead:
    """A value was read before its program asked to commit the transaction."""

    kind: ClassVar[str] = "precommitted-read"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for transaction, row, poll in _reads(facts):
            if transaction.outcome != FAIL and facts.polls.ended[poll] < transaction.asked:
                text = f"{facts.reader(poll)} read a value of {_name(facts, transaction)} before it was committed"
                yield _anomaly(facts, self.kind, text, row, poll)


class ZombieTransaction:
    """A program committed a transaction after another instance had taken over its transactional id."""

    kind: ClassVar[str] = "zombie-transaction"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for transaction in facts.transactions.every:
            if transaction.is_replaced:
                text = f"{_name(facts, transaction)} was committed after another instance had taken over"
                yield _anomaly(facts, self.kind, text, transaction.rows[0])


class NotExactlyOnce:
    """A group copies what it reads, in transactions with its offsets, and a record was not copied exactly once.

    - A record below the group's committed offset has no copy, or several.
    - A record at or above the committed offset has a copy: the copy was committed without its offset.
    """

    kind: ClassVar[str] = "not-exactly-once"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        final_spots = set(facts.final_spots())
        for topic, group in facts.transactions.copies.groups.items():
            copied = [spot for spot, name in enumerate(facts.spots.names) if name.topic == topic]
            if not copied or not final_spots.issuperset(copied):
                continue
            for spot in final_spots:
                if facts.spots[spot].topic in facts.groups.topics[group]:
                    yield from self._of(facts, topic, Share(group, spot))

    def _of(self, facts: Facts, topic: str, share: Share) -> Iterator[Anomaly]:
        log, copies = facts.logs[share.spot], facts.transactions.copies.shown[topic]
        committed = facts.groups.committed.get(share)
        if committed is None:
            return
        for offset in (offset for offset, flags in enumerate(log.seen) if flags & FINAL):
            locations = copies.get(log.values[offset], [])
            expected_copies = int(offset < committed.offset)
            if len(locations) != expected_copies:
                where = (
                    ", ".join(f"{topic}-{partition}@{copy_offset}" for partition, copy_offset in locations) or "nowhere"
                )
                text = f"{facts.spots[share.spot]}@{offset} was copied to {where}; committed: {committed.offset}"
                yield at(facts, self.kind, text, share.spot)


def _reads(facts: Facts) -> Iterator[tuple[Transaction, int, int]]:
    """Yield each value that readers have got of a transaction: the transaction, the write, and the first poll."""
    for transaction in facts.transactions.every:
        for row in transaction.rows:
            poll = facts.transactions.seen.get(facts.writes.values[row])
            if poll is not None:
                yield transaction, row, poll


def _is_in_final_reading(facts: Facts, row: int) -> bool:
    writes = facts.writes
    log, offset = facts.logs[writes.spots[row]], writes.read_offsets[row]
    return writes.read_spots[row] == writes.spots[row] and bool(log.seen[offset] & FINAL_COMMITTED)


def _name(facts: Facts, transaction: Transaction) -> str:
    values = [facts.writes.values[row] for row in transaction.rows]
    return f"the transaction of {values} by {facts.processes[transaction.process]}"


def _anomaly(facts: Facts, kind: str, text: str, row: int, poll: int | None = None) -> Anomaly:
    operations = [facts.write_operation(row)] + ([] if poll is None else [facts.poll_operation(poll)])
    return at(facts, kind, text, facts.writes.spots[row], *operations)
