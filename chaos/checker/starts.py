"""Checks the log start offsets in a chaos run: deleted records must stay deleted, and no others may be deleted.

A "trim" deletes the records below an offset, like Kafka's DeleteRecords. A "spot" is the number that `Facts` gives to
one partition of one topic. `facts.starts` has the leaders' answers to requests for the log start; their type is `End`.
A "process" is a client; it gets a new name, an "incarnation", after each operation of unknown outcome.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.ends import End
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.trims import Trim
from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.checker.writes import FAIL, NEVER, OK, ONCE, UNKNOWN

RECORD_BYTES = 256
"""The most space that a record takes in a log in addition to its key and value, even alone in its batch."""


class LogStartBack:
    """A leader returned a log start below one that was already known when it was asked.

    A start is known if one of these was completed before the request began:

    - an acknowledged trim of the same process. A trim of any process counts if the answer is from the last leader epoch
      in the history, since every ISR member has the new start. (A replaced leader may still answer for a moment.)
    - another answer in the same leader epoch. A later leader may not know the latest start set by retention.
    """

    kind: ClassVar[str] = "log-start-back"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        last_epochs = facts.last_epochs()
        trims = sorted((trim for trim in facts.trims if trim.outcome == OK), key=lambda trim: trim.completed)
        highest_trim_of_client: dict[tuple[str, int], Trim] = {}
        highest_trim: dict[int, Trim] = {}
        highest_start_in_epoch: dict[tuple[int, int], End] = {}
        next_trim = next_answer = 0
        for answer in sorted(facts.starts, key=lambda start: start.began):
            while next_trim < len(trims) and trims[next_trim].completed < answer.began:
                trim = trims[next_trim]
                _keep_highest(highest_trim_of_client, (_client(facts, trim.process), trim.spot), trim)
                _keep_highest(highest_trim, trim.spot, trim)
                next_trim += 1
            while next_answer < len(facts.starts) and facts.starts[next_answer].ended < answer.began:
                former = facts.starts[next_answer]
                known = highest_start_in_epoch.setdefault((former.spot, former.epoch), former)
                if known.offset < former.offset:
                    highest_start_in_epoch[former.spot, former.epoch] = former
                next_answer += 1
            own_trim = highest_trim_of_client.get((_client(facts, answer.process), answer.spot))
            any_trim = highest_trim.get(answer.spot) if answer.epoch == last_epochs[answer.spot] != UNKNOWN else None
            for trimmed in (own_trim, any_trim):
                if trimmed is not None and trimmed.log_start > answer.offset:
                    what = f"{facts.processes[trimmed.process]} had trimmed it to {trimmed.log_start}"
                    yield self._anomaly(facts, answer, what, facts.trim_operation(trimmed))
                    break
            else:
                before = highest_start_in_epoch.get((answer.spot, answer.epoch)) if answer.epoch != UNKNOWN else None
                if before is not None and before.offset > answer.offset:
                    what = f"{facts.processes[before.process]} had been told {before.offset} in the same epoch"
                    yield self._anomaly(facts, answer, what, facts.start_operation(before))

    def _anomaly(self, facts: Facts, answer: End, what: str, operation: Operation) -> Anomaly:
        message = (
            f"{facts.processes[answer.process]} was told that {facts.spots[answer.spot]} begins at {answer.offset} "
            f"(leader epoch {answer.epoch}), though {what}"
        )
        return at(facts, self.kind, message, answer.spot, operation, facts.start_operation(answer))


class DroppedUnasked:
    """A leader returned a log start that is higher than trims and retention can explain.

    Every trim that did not fail and was invoked before the answer may have moved the start. Otherwise only retention
    moves it: by time, which is not checked; or by size, which keeps at least `retention_bytes`, the lowest value that
    the topic may have had by then. So the records at or above the start that were invoked by then must have at least
    this size, with RECORD_BYTES for each. Records with unknown offset count as well. This is checked only if all writes
    are idempotent and their sizes are known.
    """

    kind: ClassVar[str] = "dropped-unasked"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        answers: dict[int, list[End]] = defaultdict(list)
        for answer in facts.starts:
            if answer.offset:
                answers[answer.spot].append(answer)
        if not answers:
            return
        rows: dict[int, list[int]] = defaultdict(list)
        for row, spot in enumerate(facts.writes.spots):
            if spot in answers and facts.writes.outcomes[row] != FAIL:
                rows[spot].append(row)
        for spot, spot_answers in answers.items():
            if not facts.is_deletable(spot):
                yield from self._of(facts, spot, spot_answers, rows[spot])

    def _of(self, facts: Facts, spot: int, answers: list[End], rows: list[int]) -> Iterator[Anomaly]:
        topic = facts.spots[spot].topic
        # `settings` returns (time, value) for each value that the topic may have had. Retention by time is not checked.
        if any(value is not None for _, value in facts.metadata.settings(topic, "retention_ms")):
            return
        retention_changes = facts.metadata.settings(topic, "retention_bytes")
        trims = [trim for trim in facts.trims if trim.spot == spot and trim.outcome != FAIL]
        highest_trims = list(accumulate((trim.highest for trim in trims), max))
        invoked = [trim.invoked for trim in trims]
        log_bytes = _BytesAbove(facts, rows)
        for answer in answers:  # in the order of their completion
            trims_before = bisect_right(invoked, answer.ended)
            if trims_before and answer.offset <= highest_trims[trims_before - 1]:
                continue
            min_retention = min(
                (int(value) for at_s, value in retention_changes if at_s <= answer.ended and value), default=NEVER
            )
            max_bytes = log_bytes.above(answer.offset, answer.ended)
            if max_bytes is not None and max_bytes < min_retention:
                kept = "never by itself" if min_retention == NEVER else f"so that {min_retention} bytes stay"
                message = (
                    f"{facts.processes[answer.process]} was told that {facts.spots[spot]} begins at {answer.offset}; "
                    f"no trim went that far, and the topic deletes records {kept}: there were {max_bytes} at most"
                )
                yield at(facts, self.kind, message, spot, facts.start_operation(answer))


class _BytesAbove:
    """Computes how many bytes a log may have from an offset on. Call `above` with ascending times."""

    def __init__(self, facts: Facts, rows: list[int]) -> None:
        writes = facts.writes
        self._writes, self._rows, self._next_index = writes, rows, 0
        self._is_known = all(writes.flags[row] & ONCE and writes.sizes[row] != UNKNOWN for row in rows)
        """Whether the bytes can be computed: each write has a known size, and is stored at most once (idempotent)."""
        self._sums = [0] * (max((writes.log_offset(row) for row in rows), default=0) + 2)
        """A Fenwick tree over the offsets, from the highest down."""
        self._unplaced = 0
        """The bytes of the records whose offset is unknown."""

    def above(self, offset: int, when: float) -> int | None:
        """Return the largest possible size of the records invoked by then, or None if it is not known."""
        if not self._is_known:
            return None
        writes = self._writes
        while self._next_index < len(self._rows) and writes.invoked[self._rows[self._next_index]] <= when:
            row = self._rows[self._next_index]
            self._add(writes.log_offset(row), writes.sizes[row] + RECORD_BYTES)
            self._next_index += 1
        total, index = self._unplaced, len(self._sums) - 1 - offset
        while index > 0:
            total += self._sums[index]
            index -= index & -index
        return total

    def _add(self, offset: int, size: int) -> None:
        if offset == UNKNOWN:
            self._unplaced += size
            return
        index = len(self._sums) - 1 - offset
        while index < len(self._sums):
            self._sums[index] += size
            index += index & -index


def _client(facts: Facts, process: int) -> str:
    """Return the client of a process: the same for all its incarnations."""
    return facts.processes[process].rpartition(".")[0]


def _keep_highest[K](known: dict[K, Trim], key: K, trim: Trim) -> None:
    former = known.get(key)
    if former is None or former.log_start < trim.log_start:
        known[key] = trim
