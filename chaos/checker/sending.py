"""Checks that the records of one producer are stored in a partition in the order in which it sent them.

A process is one client with one producer for each kind of acks. It passes records to the producer in the order of their
invocations. After an unknown outcome it continues under a new name. An "append" is a write of one atomic batch. A
"spot" is the number that `Facts` gives to one partition of one topic. The numbered rules are in
docs/internals/replication-rules.md.
"""

from collections.abc import Iterator
from typing import ClassVar, NamedTuple

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.verdict import Anomaly
from penstock.chaos.checker.writes import APPEND, OK, ONCE, SURVIVES, UNKNOWN


class NonmonotonicSend:
    """Of two writes of a process to a partition, the later one has the lower offset, and the earlier was acknowledged.

    This concerns idempotent sends with the same acks, and appends. Their offset is the acknowledged one (acks=all), or
    else the one at which they were read. Jepsen's Kafka workload, `nonmonotonic-send`; rule 25.
    """

    kind: ClassVar[str] = "nonmonotonic-send"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return (_send_anomaly(facts, self.kind, pair) for pair in _disordered(facts) if _is_acked(facts, pair.earlier))


class SendSkip:
    """Like nonmonotonic-send, but the earlier write was never acknowledged: the log skipped it and stored it later.

    After a producer gives up a record, it sends later records in a new producer epoch, which fences the former one
    (KIP-360). So a record that was given up may be missing, but can never be stored after later ones.
    """

    kind: ClassVar[str] = "send-skip"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return (
            _send_anomaly(facts, self.kind, pair) for pair in _disordered(facts) if not _is_acked(facts, pair.earlier)
        )


class IntSendSkip:
    """Records of other processes are between two successive writes of a process in a partition.

    Jepsen's Kafka workload, `int-send-skip`: producers do not exclude each other.
    """

    kind: ClassVar[str] = "int-send-skip"

    def count(self, facts: Facts) -> int:
        """See Allowance."""
        writes = facts.writes
        next_offsets: dict[tuple[int, int, int], int] = {}
        skips = 0
        for row, offset in _rows_with_offsets(facts):
            key = writes.processes[row], writes.spots[row], writes.flags[row]
            skips += offset > next_offsets.get(key, offset)
            next_offsets[key] = offset + (_size(facts, row) if writes.flags[row] & APPEND else 1)
        return skips


class _Pair(NamedTuple):
    """Rows of two writes of a process whose offsets are not in the order of their invocations."""

    earlier: int
    earlier_offset: int
    later: int
    later_offset: int


def _disordered(facts: Facts) -> Iterator[_Pair]:
    """Yield each write with a lower offset than an earlier write of its producer, paired with the highest of those."""
    writes = facts.writes
    highest: dict[tuple[int, int, int], tuple[int, int]] = {}
    for row, offset in _rows_with_offsets(facts):
        key = writes.processes[row], writes.spots[row], writes.flags[row]
        highest_offset, earlier = highest.get(key, (-1, -1))
        if offset < highest_offset:
            yield _Pair(earlier, highest_offset, row, offset)
        else:
            highest[key] = offset, row


def _rows_with_offsets(facts: Facts) -> Iterator[tuple[int, int]]:
    """Yield rows of writes that are stored at most once, with their offsets. An append yields only its first row."""
    writes = facts.writes
    previous_op = -1
    for row, flags in enumerate(writes.flags):
        if not flags & ONCE:  # not idempotent
            continue
        if flags & APPEND:
            op = writes.ops[row]
            if op == previous_op:
                continue
            previous_op = op
        if _is_acked(facts, row):
            yield row, writes.offsets[row]
        elif writes.read_spots[row] == writes.spots[row]:
            yield row, writes.read_offsets[row]


def _size(facts: Facts, row: int) -> int:
    """Return the number of values of the append with this first row."""
    ops = facts.writes.ops
    end = row
    while end < len(ops) and ops[end] == ops[row]:
        end += 1
    return end - row


def _is_acked(facts: Facts, row: int) -> bool:
    writes = facts.writes
    return writes.outcomes[row] == OK and bool(writes.flags[row] & SURVIVES) and writes.offsets[row] != UNKNOWN


def _send_anomaly(facts: Facts, kind: str, pair: _Pair) -> Anomaly:
    values, spot = facts.writes.values, facts.writes.spots[pair.later]
    message = (
        f"{facts.writer(pair.later)} wrote {values[pair.earlier]} before {values[pair.later]}, but they are at "
        f"{facts.spots[spot]}@{pair.earlier_offset} and @{pair.later_offset}"
    )
    return at(facts, kind, message, spot, facts.write_operation(pair.earlier), facts.write_operation(pair.later))
