"""Decides which logs are compacted next. Pure.

A log is due when the dirty share of its bytes reaches `min_dirty_ratio`, or when a record that is not compacted is
older than `max_compaction_lag`, but in both cases not before `min_compaction_lag` has passed. It is also due when a
tombstone may be removed, and when its last compaction had no memory for all keys. Logs are compacted one at a time, the
dirtiest first. After a compaction, a log with little to do waits for a while, and so does one for which nothing could
be done.
"""

from collections.abc import Iterable
from typing import NamedTuple

from penstock.storage.types import PartitionKey

SMALL_BYTES = 1024 * 1024
"""A log with fewer dirty bytes waits after a compaction."""
PAUSE_MS = 60_000


class Candidate(NamedTuple):
    """The current state of a log that may be compacted. All times except `idle_ms` are wall times."""

    key: PartitionKey
    size_bytes: int
    dirty_bytes: int
    oldest_dirty_ms: int | None
    """Time of the first batch that is not compacted."""
    min_dirty_ratio: float
    min_lag_ms: int
    max_lag_ms: int | None
    tombstones_due_ms: int | None
    idle_ms: int | None
    """Time since its last compaction ended. None: there was none since the node started."""
    was_vain: bool
    """Whether that compaction could do nothing."""
    least_dirty_bytes: int = 0
    """With fewer the log is not compacted, except to remove tombstones. A round of compactions costs a process."""
    was_partial: bool = False
    """Whether its last compaction ended because the memory for keys was used up."""


def due_logs(candidates: Iterable[Candidate], now_ms: int) -> list[Candidate]:
    """Return the logs to compact now, in order."""
    return sorted((each for each in candidates if is_due(each, now_ms)), key=dirty_ratio, reverse=True)


def dirty_ratio(candidate: Candidate) -> float:
    """Return the dirty share of the log's bytes, from 0 to 1."""
    return candidate.dirty_bytes / candidate.size_bytes if candidate.size_bytes else 0.0


def is_due(candidate: Candidate, now_ms: int) -> bool:
    """Whether the log must be compacted."""
    waits = candidate.was_vain or candidate.dirty_bytes < SMALL_BYTES
    if candidate.idle_ms is not None and candidate.idle_ms < PAUSE_MS and waits:
        return False
    if candidate.tombstones_due_ms is not None and candidate.tombstones_due_ms <= now_ms:
        return True
    if candidate.was_partial and candidate.dirty_bytes:
        return True
    oldest_ms = now_ms if candidate.oldest_dirty_ms is None else candidate.oldest_dirty_ms
    if not candidate.dirty_bytes or candidate.dirty_bytes < candidate.least_dirty_bytes:
        return False
    if candidate.min_lag_ms and oldest_ms + candidate.min_lag_ms > now_ms:
        return False
    is_old = candidate.max_lag_ms is not None and oldest_ms + candidate.max_lag_ms <= now_ms
    return is_old or dirty_ratio(candidate) >= candidate.min_dirty_ratio
