"""Anomalies of a consumer group's committed offsets: skipped records, and offsets that go back.

A committed offset is visible when a member starts to read a newly assigned partition, and at the end of the run, when
the coordinator is asked for all of them. A "share" is a pair of a group and a partition, and a "spot" is a partition's
number in `Facts`. A "holding" is a period in which one member owned a share. A group is "drained" if it had committed
everything at the end. The numbered rules are in docs/internals/replication-rules.md.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate
from typing import ClassVar, NamedTuple

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.groups import operation_of, operation_of_holding
from penstock.chaos.checker.ingest_groups import by_share
from penstock.chaos.checker.memberships import NEVER_GRANTED, UNKNOWN_POSITION, Commit, Passed, Share
from penstock.chaos.checker.partition_logs import FINAL, NOTHING
from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.checker.writes import OK, UNKNOWN

_IN_THE_END = 2**62
"""A generation, or an offset, above all others."""


class _Seen(NamedTuple):
    """A committed offset that was visible, or a commit that succeeded."""

    offset: int
    at: float
    granted: int
    """The generation in which the member that saw it was granted the partition."""
    who: str
    operation: Operation
    how: str = "found"
    """The verb for an anomaly's message: the offset was "found" or "committed"."""


class CommitSkip:
    """An offset was committed although the group's members had not finished all records below it.

    - A member committed an offset above the records that it had got, and above its starting position.
    - A committed offset was visible although no member had finished some record below it before. When a record is
      finished depends on how the member commits: when it polls again (`auto`), when it calls commit (`manual`), or when
      its handler has ended (`process`). A member that was killed may have finished everything it got.
    """

    kind: ClassVar[str] = "commit-skip"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for commit in facts.groups.commits:
            # `most` is the highest offset that the member may commit, given the records that it got.
            if commit.most != UNKNOWN_POSITION and commit.offset > commit.most:
                who, where = facts.processes[commit.process], _name(facts, commit.share)
                text = f"{who} committed {commit.offset} of {where}, but had got records only up to {commit.most}"
                yield at(facts, self.kind, text, commit.share.spot, operation_of(commit))
        for share in _shares(facts):
            yield from self._seen(facts, share)

    def _seen(self, facts: Facts, share: Share) -> Iterator[Anomaly]:
        finished = _FinishedOffset(facts.groups.passed.get(share, []), facts.start(share.spot))
        for seen in sorted(_seen_of(facts, share), key=lambda seen: seen.at):
            reached = finished.at(seen.at)
            if seen.offset > reached:
                found = f"{seen.who} found {seen.offset} of {_name(facts, share)} committed"
                text = f"{found}, but nobody had finished {reached}"
                yield at(facts, self.kind, text, share.spot, seen.operation)


class CommitRegressed:
    """A member saw a committed offset below one that an earlier owner had committed.

    The earlier offset is known because its commit succeeded, or because an earlier owner saw it. A partition changes
    its owner only when all commits of the former owner are resolved (rule 31). So a later owner starts at or above each
    of them, whatever the times are. Members never commit a lower offset than before, so at the end no committed offset
    is below any earlier one.
    """

    kind: ClassVar[str] = "commit-regressed"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        commits = by_share(one for one in facts.groups.commits if one.outcome == OK and one.granted != NEVER_GRANTED)
        for share in _shares(facts):
            seen = list(_seen_of(facts, share))
            by_generation = sorted(
                [*seen, *(_seen_in_commit(facts, commit) for commit in commits.get(share, []))], key=_granted
            )
            granted = [one.granted for one in by_generation]
            running_highest = list(accumulate(by_generation, _higher))
            for one in seen:
                earlier_count = bisect_left(granted, one.granted)
                if earlier_count and running_highest[earlier_count - 1].offset > one.offset:
                    yield self._anomaly(facts, share, one, running_highest[earlier_count - 1])

    def _anomaly(self, facts: Facts, share: Share, seen: _Seen, former: _Seen) -> Anomaly:
        text = (
            f"{seen.who} found {seen.offset} of {_name(facts, share)} committed, though "
            f"{former.who}, granted it in generation {former.granted}, had {former.how} {former.offset}"
        )
        return at(facts, self.kind, text, share.spot, former.operation, seen.operation)


class GroupLost:
    """No member got a record, although the group has read everything or committed an offset above it.

    This concerns the topics to which members subscribe, and records that were acknowledged by all in-sync replicas or
    are in the final reading. Records that may have been deleted do not count.
    """

    kind: ClassVar[str] = "group-lost"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        groups = facts.groups
        drained = {drain.group for drain in groups.drains if drain.drained}
        offset_rows = _records(facts)
        for group, topics in groups.topics.items():
            for spot, (topic, _) in enumerate(facts.spots.names):
                if topic in topics and not facts.is_deletable(spot):
                    share = Share(group, spot)
                    committed = groups.committed.get(share)
                    end = _IN_THE_END if group in drained else committed.offset if committed is not None else 0
                    yield from self._of(facts, share, offset_rows[spot], end)

    def _of(self, facts: Facts, share: Share, offset_rows: dict[int, int], end: int) -> Iterator[Anomaly]:
        handed = facts.groups.handed.get(share, bytearray())  # for each offset: 1 if a member got the record
        for offset in sorted(offset_rows):
            if offset >= end or (offset < len(handed) and handed[offset]) or facts.may_be_gone(share.spot, offset):
                continue
            row = offset_rows[offset]
            operations = (facts.write_operation(row),) if row != UNKNOWN else ()
            yield at(facts, self.kind, f"no member got {_name(facts, share)}@{offset}", share.spot, *operations)


def _higher(one: _Seen, other: _Seen) -> _Seen:
    return other if other.offset > one.offset else one


def _granted(one: _Seen) -> int:
    return one.granted


def _seen_in_commit(facts: Facts, commit: Commit) -> _Seen:
    who = facts.processes[commit.process]
    return _Seen(commit.offset, commit.at, commit.granted, who, operation_of(commit), "committed")


class _FinishedOffset:
    """Tracks the offset below which the members had finished ("passed") all records. Call `at` with ascending times."""

    def __init__(self, passed: list[Passed], start: int) -> None:
        self._passed = sorted(passed)
        self._is_finished = bytearray(max((one.end for one in passed), default=0) + 1)
        """For each offset: 1 once it is finished. The last byte stays 0, so that `at` always finds one."""
        self._next_index = 0
        self._reached = start

    def at(self, when: float) -> int:
        """Return the offset below which everything was finished at this time."""
        while self._next_index < len(self._passed) and self._passed[self._next_index].at <= when:
            _, first, end = self._passed[self._next_index]
            self._is_finished[first:end] = b"\1" * (end - first)
            self._next_index += 1
        if self._reached < len(self._is_finished) and self._is_finished[self._reached]:
            self._reached = self._is_finished.index(0, self._reached)
        return self._reached


def _seen_of(facts: Facts, share: Share) -> Iterator[_Seen]:
    """Yield all committed offsets that were visible."""
    for holding in facts.groups.holdings.get(share, []):
        if holding.position != UNKNOWN_POSITION:
            who = facts.processes[holding.process]
            yield _Seen(holding.position, holding.began, holding.granted, who, operation_of_holding(holding))
    committed = facts.groups.committed.get(share)
    if committed is not None:
        operation = Operation(f"line {committed.line}: group_offset", committed.at, committed.at)
        yield _Seen(committed.offset, committed.at, _IN_THE_END, "the end", operation)


def _shares(facts: Facts) -> list[Share]:
    groups = facts.groups
    return list(dict.fromkeys((*groups.holdings, *groups.committed)))


def _records(facts: Facts) -> dict[int, dict[int, int]]:
    """Return, by spot, the offsets of records that must stay, with their rows in Writes if known."""
    offset_rows: dict[int, dict[int, int]] = {spot: {} for spot in range(len(facts.spots))}
    for spot, log in enumerate(facts.logs):
        for offset, flags in enumerate(log.seen):
            if flags & FINAL and log.values[offset] != NOTHING:
                offset_rows[spot][offset] = facts.writes.rows.get(log.values[offset], UNKNOWN)
    for row in facts.writes.acknowledged:
        offset_rows[facts.writes.spots[row]].setdefault(facts.writes.offsets[row], row)
    return offset_rows


def _name(facts: Facts, share: Share) -> str:
    return f"{facts.spots[share.spot]} in group {facts.groups.groups[share.group]}"
