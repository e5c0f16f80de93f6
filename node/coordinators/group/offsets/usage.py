"""Tells whether a group was used once, as by a program that makes a new group for each run (ADR 21). Pure.

All evidence is in the group's partition of __offsets, so every coordinator comes to the same result: the history of
rebalances, and the first commit of each offset. Where evidence is missing, the group does not count as used once.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from itertools import pairwise
from typing import NamedTuple

from penstock.node.coordinators.group.offsets.records import OffsetCommitValue

DAY_MS = 86_400_000
IDLE_MS = 7 * DAY_MS
"""A group counts as abandoned after this long without members and commits, unless it was used repeatedly."""
CROWDED_RETENTION_MS = 600_000
"""Near a limit, a group that has neither members nor offsets is kept only for this long."""
SHORT_RUN_MS = 3_600_000
"""All use within this time counts as one run, whoever has joined or committed."""
SERVICE_MS = DAY_MS
"""A run of this length is that of a service."""


class Runs(Enum):
    """How often a group was used. A run that is not short lasts until a member joins after another one has left."""

    ONE = auto()
    SEVERAL = auto()
    UNKNOWN = auto()
    """Its history is incomplete, or a backup or a mirror has brought its offsets and no word of a single run."""


class GroupUsage(NamedTuple):
    """How a group that has no members was used."""

    runs: Runs
    first_ms: int
    last_ms: int
    has_offsets: bool

    def is_abandoned(self, now_ms: int) -> bool:
        """Return whether nothing suggests that the group will be used again."""
        return self.runs is not Runs.SEVERAL and self.last_ms + IDLE_MS <= now_ms

    @property
    def is_finished(self) -> bool:
        """Whether its lag is expected to grow. A service that has stopped is not finished, even after its first run."""
        return self.runs is Runs.ONE and self.last_ms - self.first_ms < SERVICE_MS


class GroupHistory(NamedTuple):
    """What is known of a group's former members."""

    generation: int
    member_counts: Mapping[int, int]
    """The number of members in each generation that the log still has."""
    client_assigned_generation: int
    """Groups with client-side assignment have no history, and begin no generation when their last member leaves."""
    emptied_ms: int
    joined_ms: int | None
    """The time of the earliest generation that the log has."""


def with_first_commit(
    commit: OffsetCommitValue, replaced: OffsetCommitValue | None, *, is_restored: bool = False
) -> OffsetCommitValue:
    """Return the commit, with the time and the member of its partition's first one."""
    if replaced is None:
        return commit if is_restored else commit._replace(first_commit_ms=commit.commit_time_ms)
    first_member_id = _first_member_id(replaced)
    return commit._replace(
        first_commit_ms=_first_commit_ms(replaced),
        first_member_id=None if first_member_id == commit.member_id else first_member_id,
    )


def with_first_copy(copy: OffsetCommitValue, replaced: OffsetCommitValue | None) -> OffsetCommitValue:
    """Return a mirror's copy, with the time at which this offset was first copied. Mirrors repeat their copies."""
    first = replaced if replaced is not None and replaced.offset == copy.offset else copy
    return copy._replace(first_commit_ms=_used_ms(first))


def usage_of(commits: Collection[OffsetCommitValue], history: GroupHistory) -> GroupUsage:
    """Return how a group that has no members was used."""
    carried = [one.single_run for one in commits if one.single_run]
    if carried and len(carried) == len(commits) and not (history.generation or history.client_assigned_generation):
        return GroupUsage(Runs.ONE, min(run[0] for run in carried), max(run[1] for run in carried), has_offsets=True)
    last_ms = max([history.emptied_ms, *map(_used_ms, commits)])
    first_ms = min([history.joined_ms or last_ms, *map(_first_commit_ms, commits)])
    is_known = bool(first_ms) and len(history.member_counts) == history.generation
    member_ids = {one.member_id for one in commits} | set(map(_first_member_id, commits))
    if is_known and last_ms - first_ms < SHORT_RUN_MS and all(one.first_commit_ms for one in commits):
        runs = Runs.ONE
    elif _has_rejoined(history) or _was_taken_over(member_ids, last_ms - first_ms):
        runs = Runs.SEVERAL
    elif not is_known:
        runs = Runs.UNKNOWN
    else:
        runs = Runs.SEVERAL if "" in member_ids else Runs.ONE
    return GroupUsage(runs, first_ms, last_ms, has_offsets=bool(commits))


def _has_rejoined(history: GroupHistory) -> bool:
    """Return whether a member has joined after another one had left, or may have."""
    has_left = False
    for before, after in pairwise(count for _, count in sorted(history.member_counts.items())):
        if has_left and after > before:
            return True
        has_left = has_left or after < before
    return history.client_assigned_generation > (0 if history.generation else 1)


def _was_taken_over(member_ids: Collection[str], span_ms: int) -> bool:
    """Return whether members and an operator have both committed, or several members of a service.

    A service can replace its members without a fall in their number, as static members do.
    """
    return len(member_ids) > 1 and ("" in member_ids or span_ms >= SERVICE_MS)


def _first_member_id(commit: OffsetCommitValue) -> str:
    return commit.member_id if commit.first_member_id is None else commit.first_member_id


def _first_commit_ms(commit: OffsetCommitValue) -> int:
    """Return when the partition was first committed, or 0 if that may have been in another cluster.

    Old records lack the time. Then a member's commit stands for it, as the history shows that member's run.
    """
    if commit.origin:
        return 0
    return commit.first_commit_ms or (commit.commit_time_ms if _first_member_id(commit) else 0)


def _used_ms(commit: OffsetCommitValue) -> int:
    """Return when the offset was committed, or first copied."""
    return commit.first_commit_ms if commit.origin and commit.first_commit_ms else commit.commit_time_ms
