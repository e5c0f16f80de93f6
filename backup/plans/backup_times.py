"""Works out when backups were made, and which is the last before a time, although clocks may have been wrong. Pure.

Only the order of the names is certain. A name is the time by the run's own clock, unless that was not after the name
before: then it is a millisecond after that one. There are three accounts of the true times:

- the manifests', by the runs' own clocks;
- the cluster's, where a run has found that to differ. Either clock may have been the wrong one;
- when the location has stored the manifests. A folder may have the run's clock, and a copy has lost these times.

The location's time settles between the first two if another clock has given it. So does the order, if only one of them
contradicts it. Otherwise both count, and the earlier choice wins. The third counts in their place if it agrees better
with the order. No backup is older than its records. An account that reaches into the future only raises a doubt.
A choice is in doubt if an account that is left gives another one, or if the times still contradict the order.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from math import inf
from typing import NamedTuple

TOLERANCE_MS = 10_000
"""Clocks that differ by no more than this agree."""
NEIGHBOURS = 3
"""So many manifests on each side of the wanted time are always read."""
CROWDED_MS = 500
"""A name that follows another so closely was probably not given by a clock."""
COPIED_MS = 60_000
"""A copy of a location writes the next manifest within this time."""


class BackupTimes(NamedTuple):
    """What is known about the time of a backup, in ms since 1970."""

    name: str
    name_ms: int
    own_ms: int
    """By the run's own clock. It is `name_ms` as long as the manifest is not read."""
    stored_ms: int
    """By the location's clock."""
    cluster_ms: int | None = None
    """By the cluster's clock, if the run has found that to differ from its own."""
    newest_record_ms: int | None = None
    """The latest append time that was seen in it."""
    is_in_bucket: bool = False
    """Whether `stored_ms` is certainly not by the run's clock."""


class BackupTime(NamedTuple):
    """The time of a backup by the account that counts, and by the other one."""

    likely_ms: int
    other_ms: int


class TimedChoice(NamedTuple):
    """The last backup before a time."""

    name: str | None
    """None: no backup is that old."""
    time_ms: int | None
    doubt: str
    """Why another backup may be the right one, or ""."""


def worth_reading(backups: Sequence[BackupTimes], before_ms: int) -> list[str]:
    """Return the backups whose manifests can change a choice. They are few if all clocks were right."""
    at = bisect_left([one.name_ms for one in backups], before_ms)
    near = backups[max(0, at - NEIGHBOURS) : at + NEIGHBOURS]
    crowded = [one for former, one in pairwise(backups) if one.name_ms - former.name_ms < CROWDED_MS]
    ahead = [one for one in backups if one.name_ms > one.stored_ms + TOLERANCE_MS]
    return sorted({one.name for one in (*near, *crowded, *ahead)})


def true_times(backups: Sequence[BackupTimes]) -> list[BackupTime]:
    """Return the time of each backup. They must be in the order of their names."""
    counting, others = _accounts(backups)
    return [
        BackupTime(likely_ms, next((ms for ms in rest if ms != likely_ms), likely_ms))
        for likely_ms, *rest in zip(*counting, *others, strict=True)
    ]


def last_before(backups: Sequence[BackupTimes], before_ms: int, now_ms: float = inf) -> TimedChoice:
    """Choose the last backup that was made before a time. They must be in the order of their names."""
    counting, others = _accounts(backups)
    possible = [one for one in counting if max(one, default=0) <= now_ms + TOLERANCE_MS] or counting
    likely = min(
        ([*map(_after_records, backups, one, strict=False)] for one in possible), key=lambda one: _last(one, before_ms)
    )
    at = _last(likely, before_ms)
    rivals = {_last(account, before_ms) for account in (*counting, *others)} - {at}
    doubt = ""
    if rivals:
        rival = max(rivals)
        doubt = "by another clock, " + (f"it is {backups[rival].name}" if rival >= 0 else "no backup is that old")
    elif steps := _steps_back(likely):
        step = min(steps, key=lambda one: abs(one - at))
        doubt = f"backup {backups[step].name} has an earlier time than the one before it, so a clock was wrong"
    return TimedChoice(backups[at].name, likely[at], doubt) if at >= 0 else TimedChoice(None, None, doubt)


def _accounts(backups: Sequence[BackupTimes]) -> tuple[list[list[int]], list[list[int]]]:
    """Return the accounts that count, and those that can only raise a doubt."""
    of_cluster = [one.own_ms if one.cluster_ms is None or _is_outvoted(one) else one.cluster_ms for one in backups]
    own = [ms if _agree(ms, one.stored_ms) else one.own_ms for one, ms in zip(backups, of_cluster, strict=True)]
    told = [one for one in (of_cluster, own) if not _steps_back(one)] or [of_cluster, own]
    copied = {one.name for pair in pairwise(backups) if _are_copied(*pair) for one in pair}
    stored = [
        ms if one.name in copied or _agree(one.stored_ms, ms) or _agree(one.stored_ms, one.own_ms) else one.stored_ms
        for one, ms in zip(backups, told[0], strict=True)
    ]
    is_stored_better = all(len(_steps_back(stored)) < len(_steps_back(one)) for one in told)
    return ([stored], told) if is_stored_better else (told, [stored])


def _agree(first_ms: int, second_ms: int) -> bool:
    return abs(first_ms - second_ms) <= TOLERANCE_MS


def _is_outvoted(backup: BackupTimes) -> bool:
    """Return whether two other clocks agree against the cluster's."""
    return backup.cluster_ms is not None and backup.is_in_bucket and _agree(backup.own_ms, backup.stored_ms)


def _are_copied(first: BackupTimes, second: BackupTimes) -> bool:
    """Return whether two backups were stored later than they were made, and much closer together."""
    are_late = all(one.stored_ms > one.name_ms + TOLERANCE_MS for one in (first, second))
    stored_apart_ms, named_apart_ms = second.stored_ms - first.stored_ms, second.name_ms - first.name_ms
    return are_late and stored_apart_ms < min(COPIED_MS, named_apart_ms - TOLERANCE_MS)


def _after_records(backup: BackupTimes, time_ms: int) -> int:
    newest_ms = None if _is_outvoted(backup) else backup.newest_record_ms  # append times are by the cluster's clock
    return newest_ms if newest_ms is not None and newest_ms > time_ms + TOLERANCE_MS else time_ms


def _steps_back(times: Sequence[int]) -> list[int]:
    """Return the positions of the times that are earlier than the one before them."""
    return [at for at in range(1, len(times)) if times[at] < times[at - 1] - TOLERANCE_MS]


def _last(times: Sequence[int], before_ms: int) -> int:
    return max((at for at, ms in enumerate(times) if ms < before_ms), default=-1)
