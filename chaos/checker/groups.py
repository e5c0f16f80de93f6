"""Anomalies of partition ownership in consumer groups. Those of committed offsets are in `group_offsets`.

A "share" is a pair of a group and a partition. A "holding" is a period in which one member owned a share. The numbered
rules are in docs/internals/replication-rules.md.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate
from typing import ClassVar

from penstock.chaos.checker.anomaly import at
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.ingest_groups import by_share
from penstock.chaos.checker.memberships import NEVER_GRANTED, Commit, Drain, Holding, Share
from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.checker.writes import NEVER, OK


class DualOwner:
    """Two members of a group owned a partition at the same time, or were granted it in one generation (rules 20, 21).

    A member owned it from when it was assigned until the start of the last poll that returned records of it, or in
    which the member released it. By the client's own account it did not lose the partition in between. So if two such
    periods overlap, there were two owners.
    """

    kind: ClassVar[str] = "dual-owner"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for holdings in facts.groups.holdings.values():
            yield from self._at_one_time(facts, holdings)
            yield from self._in_one_generation(facts, holdings)

    def _at_one_time(self, facts: Facts, holdings: list[Holding]) -> Iterator[Anomaly]:
        last_proved: list[Holding] = []
        """The holding with the latest proof of ownership, and the latest one among those of other members."""
        for holding in holdings:
            if holding.proved <= holding.began:
                continue
            for former in last_proved:
                if former.member != holding.member and former.proved > holding.began:
                    text = (
                        f"{_who(facts, former)} had {_what(facts, former)} up to {former.proved:.3f} s, and "
                        f"{_who(facts, holding)} from {holding.began:.3f} s on"
                    )
                    yield _anomaly(facts, self.kind, text, former, holding)
                    break
            last_proved = _two_last_proved([*last_proved, holding])

    def _in_one_generation(self, facts: Facts, holdings: list[Holding]) -> Iterator[Anomaly]:
        granted: dict[int, Holding] = {}
        for holding in holdings:
            former = granted.setdefault(holding.granted, holding)
            if former.member != holding.member:
                text = (
                    f"{_what(facts, holding)} was granted to {_who(facts, former)} and to {_who(facts, holding)} in "
                    f"generation {holding.granted}"
                )
                yield _anomaly(facts, self.kind, text, former, holding)


class ZombieCommit:
    """A member's commit succeeded although it did not own the partition (rules 20, 31).

    It never owned it, or had released or lost it before, or another member had been assigned it in a later generation
    before the commit began.
    """

    kind: ClassVar[str] = "zombie-commit"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for share, commits in by_share(facts.groups.commits).items():
            by_generation = _Later(facts.groups.holdings.get(share, []))
            for commit in commits:
                if commit.outcome != OK:
                    continue
                if (why := self._why(facts, commit, by_generation)) is not None:
                    who = facts.processes[commit.process]
                    text = f"{who} committed {commit.offset} of {_share(facts, share)}: {why}"
                    yield at(facts, self.kind, text, share.spot, operation_of(commit))

    def _why(self, facts: Facts, commit: Commit, by_generation: _Later) -> str | None:
        if commit.granted == NEVER_GRANTED:
            return "it never owned it"
        if not commit.is_held:
            return "it did not own it any more"
        owner = by_generation.owner(commit.granted, commit.at)
        if owner is None:
            return None
        return (
            f"it had been granted it in generation {commit.granted}, and {_who(facts, owner)} in {owner.granted}, "
            f"who knew this since {owner.began:.3f} s"
        )


class ReleasedTooSoon:
    """A member released a partition while a handler still had a record of it, which the next owner gets too."""

    kind: ClassVar[str] = "released-too-soon"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for handler in facts.groups.ran_on:
            who, where = facts.processes[handler.process], _share(facts, handler.share)
            text = f"{who} released {where}, but its handler of {handler.offset} ended later"
            yield at(
                facts,
                self.kind,
                text,
                handler.share.spot,
                Operation(f"line {handler.line}: handed", handler.began, handler.at),
            )


class GenerationBack:
    """A member got generations that are out of order.

    A later assignment of a member has a lower generation, or has a partition that was granted in a later generation
    than the assignment's own.
    """

    kind: ClassVar[str] = "generation-back"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for assignment in facts.groups.backward:
            operation = Operation(f"line {assignment.line}: group_assigned", assignment.at, assignment.at)
            group = facts.groups.groups[assignment.group]
            yield Anomaly(self.kind, f"{assignment.message}, in group {group}", operations=(operation,))


class GroupStalled:
    """A group made no progress for a long time, with unread records and a healthy cluster.

    The runner determines this at the end of a run, when all faults are healed and every partition has a leader.
    """

    kind: ClassVar[str] = "group-stalled"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for drain in facts.groups.drains:
            if not drain.drained:
                yield self._anomaly(facts, drain)

    def _anomaly(self, facts: Facts, drain: Drain) -> Anomaly:
        group = facts.groups.groups[drain.group]
        unread = ", ".join(drain.unread) or "the committed offsets are not known"
        text = f"group {group} had not read everything after {drain.waited_s:.0f} s in a healthy cluster: {unread}"
        operation = Operation(f"line {drain.line}: group_drained", drain.at - drain.waited_s, drain.at)
        return Anomaly(self.kind, text, operations=(operation,))


class _Later:
    """The holdings of a share, sorted by generation. Finds the owner of a later generation that began first."""

    def __init__(self, holdings: list[Holding]) -> None:
        ordered = sorted(holdings, key=lambda holding: holding.granted)
        self._granted = [holding.granted for holding in ordered]
        self._first = list(accumulate(reversed(ordered), _earlier))[::-1]
        """For each holding: the one that began first, among itself and those granted later."""

    def owner(self, granted: int, before: float) -> Holding | None:
        """Return the first owner of a generation after `granted`, if it got its assignment before the time `before`."""
        index = bisect_left(self._granted, granted + 1)
        holding = self._first[index] if index < len(self._first) else None
        return holding if holding is not None and holding.began < before else None


def _earlier(one: Holding, other: Holding) -> Holding:
    return other if other.began < one.began else one


def operation_of(commit: Commit) -> Operation:
    """Return the operation of a commit."""
    ended = None if commit.completed == NEVER else commit.completed
    return Operation(f"op {commit.op}: group_commit", commit.at, ended)


def operation_of_holding(holding: Holding) -> Operation:
    """Return the operation of the assignment with which a holding began."""
    return Operation(f"line {holding.line}: group_assigned", holding.began, holding.began)


def _two_last_proved(holdings: list[Holding]) -> list[Holding]:
    """Return the holding with the latest proof of ownership, and the latest one among those of other members."""
    ordered = sorted(holdings, key=lambda holding: -holding.proved)
    others = [holding for holding in ordered if holding.member != ordered[0].member]
    return [ordered[0], *others[:1]]


def _anomaly(facts: Facts, kind: str, text: str, *holdings: Holding) -> Anomaly:
    return at(facts, kind, text, holdings[0].share.spot, *(operation_of_holding(holding) for holding in holdings))


def _who(facts: Facts, holding: Holding) -> str:
    return f"{facts.processes[holding.process]} ({holding.member})"


def _what(facts: Facts, holding: Holding) -> str:
    return _share(facts, holding.share)


def _share(facts: Facts, share: Share) -> str:
    return f"{facts.spots[share.spot]} in group {facts.groups.groups[share.group]}"
