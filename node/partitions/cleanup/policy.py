"""The two cleanup policies: which batches retention drops, and which log is compacted next. Pure."""

from collections.abc import Iterable
from typing import NamedTuple, Protocol

from penstock.protocol.retention_pause import NO_PAUSE, RetentionPause
from penstock.storage.types import PartitionKey

EARLY_SHARE = 16
"""Where room is short, a log is compacted or written anew after a part in this many of the usual bytes."""

# ---- Decides which batches of a log retention drops, by time and by size.
#
# Retention drops whole, committed batches from the beginning of the log. By size, a batch is dropped if the committed
# batches after it hold `retention_bytes` or more, so at least that much is always kept (as Kafka does with segments).
# By time, it is dropped if its latest record is older than `retention_ms`, according to the topic's timestamp type.


class BatchSizeAndTime(Protocol):
    """The part of storage.BatchSummary that retention looks at."""

    @property
    def last_offset(self) -> int:
        """Offset of the last record."""
        ...

    @property
    def size_bytes(self) -> int:
        """Size in the log."""
        ...

    @property
    def max_time_ms(self) -> int:
        """Latest timestamp of a record."""
        ...


class RetentionPolicy(NamedTuple):
    """A topic's settings. None and 0 mean unlimited."""

    retention_ms: int | None
    retention_bytes: int
    pause: RetentionPause = NO_PAUSE

    @property
    def is_unlimited(self) -> bool:
        """Whether nothing is ever dropped."""
        return self.retention_ms is None and not self.retention_bytes


class RetentionDecision(NamedTuple):
    """The decision what to drop, and when to check again."""

    log_start_offset: int | None
    """The new log start, or None if it does not change."""
    whole: bool
    """Whether all given batches are dropped, so that more may follow."""
    due_ms: int | None
    """The wall time at which the first remaining batch expires. None if it does not, or if that is unknown."""
    due_bytes: int | None
    """Size of the log at which that batch must be dropped."""


def choose_log_start(
    batches: Iterable[BatchSizeAndTime],
    size_bytes: int,
    high_watermark: int,
    retention: RetentionPolicy,
    now_ms: int | None,
) -> RetentionDecision:
    """Choose from the log's first batches, in order.

    `size_bytes` is the size of all committed batches. `now_ms` is None if nothing may be dropped by time.
    """
    start, remaining_bytes = None, size_bytes
    for batch in batches:
        if batch.last_offset >= high_watermark:
            return RetentionDecision(start, False, None, None)  # noqa: FBT003  a NamedTuple
        by_size = retention.retention_bytes and remaining_bytes - batch.size_bytes >= retention.retention_bytes
        since_ms = retention.pause.ages_from(batch.max_time_ms)
        due_ms = None if retention.retention_ms is None else since_ms + retention.retention_ms
        by_time = due_ms is not None and now_ms is not None and due_ms < now_ms
        if not (by_size or by_time):
            due_bytes = retention.retention_bytes + batch.size_bytes if retention.retention_bytes else None
            return RetentionDecision(start, False, due_ms, due_bytes)  # noqa: FBT003
        start, remaining_bytes = batch.last_offset + 1, remaining_bytes - batch.size_bytes
    return RetentionDecision(start, True, None, None)  # noqa: FBT003


# ---- Decides which logs are compacted next.
#
# A log is due when the dirty share of its bytes reaches `min_dirty_ratio`, or when a record that is not compacted is
# older than `max_compaction_lag`, but in both cases not before `min_compaction_lag` has passed. It is also due when a
# tombstone may be removed, and when its last compaction had no memory for all keys. Logs are compacted one at a time,
# the dirtiest first. After a compaction, a log with little to do waits for a while, and so does one for which nothing
# could be done.

SMALL_BYTES = 1024 * 1024
"""A log with fewer dirty bytes waits after a compaction."""
PAUSE_MS = 60_000


class CompactionCandidate(NamedTuple):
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
    """The time since the log's last compaction ended, or None if there was none since the node started."""
    was_vain: bool
    """Whether the last compaction could do nothing."""
    least_dirty_bytes: int = 0
    """With fewer dirty bytes, the log is compacted only to remove tombstones. Each round starts a process."""
    was_partial: bool = False
    """Whether its last compaction ended because the memory for keys was used up."""


def due_logs(candidates: Iterable[CompactionCandidate], now_ms: int) -> list[CompactionCandidate]:
    """Return the logs to compact now, in order."""
    return sorted((each for each in candidates if is_due(each, now_ms)), key=dirty_ratio, reverse=True)


def dirty_ratio(candidate: CompactionCandidate) -> float:
    """Return the dirty share of the log's bytes, from 0 to 1."""
    return candidate.dirty_bytes / candidate.size_bytes if candidate.size_bytes else 0.0


def is_due(candidate: CompactionCandidate, now_ms: int) -> bool:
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
