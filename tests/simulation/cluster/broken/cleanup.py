"""Trimming, retention and compaction, broken."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from penstock.node.partitions.cleanup.policy import (
    BatchSizeAndTime,
    RetentionDecision,
    RetentionPolicy,
    choose_log_start,
)
from penstock.node.partitions.replication.events import Outputs, ReplicaSessionKey, WriteLogStart
from penstock.node.partitions.replication.follower import FollowerCore
from penstock.node.partitions.replication.leader import LeaderCore
from penstock.storage import BatchSummary, LogBatch, SeedPortion
from penstock.storage.compaction import (
    BatchRewriter,
    CompactionParameters,
    CompactionRun,
    CompactionSource,
    CompactionStep,
    LogChunk,
    StoredBatchRow,
)
from penstock.storage.errors import OffsetBelowStartError
from tests.simulation.store.memory import MemoryLog


class PassedByHighWatermark(LeaderCore):
    """Rule 19: what is committed counts as what every replica has."""

    @property
    def passed_offset(self) -> int:
        return self._log.high_watermark


class StartNotFollowed(FollowerCore):
    """Rule 22: a follower keeps what the leader dropped."""

    def _follow_start(self) -> Outputs:
        return []


class StartAboveHighWatermark(LeaderCore):
    """What is not committed is dropped with all that is."""

    def move_start(self, log_start_offset: int) -> Outputs:
        if log_start_offset >= self._log.high_watermark > self._log.log_start_offset:
            return [WriteLogStart(self.leader_epoch, self._log.log_end_offset)]
        return super().move_start(log_start_offset)


class SeedForgetsTombstones(FollowerCore):
    """A replica that is filled anew does not know which tombstones it need not see."""

    def on_seed(
        self,
        session: ReplicaSessionKey,
        start_offset: int,
        epochs: tuple[tuple[int, int], ...],
        tombstones_below: int = 0,
    ) -> Outputs:
        return super().on_seed(session, start_offset, epochs)


_seed_portion = MemoryLog.seed_portion


def first_portion_only(self: MemoryLog, first_id: int, limit: int | None) -> SeedPortion:
    """Rule 14: a replica starts anew when it has the first portion of the seed."""
    return _seed_portion(self, first_id, limit)._replace(next_id=None)


def keep_half(
    batches: Iterable[BatchSizeAndTime],
    size_bytes: int,
    high_watermark: int,
    retention: RetentionPolicy,
    now_ms: int | None,
) -> RetentionDecision:
    """Retention by size leaves less than it says."""
    return choose_log_start(
        batches, size_bytes, high_watermark, retention._replace(retention_bytes=retention.retention_bytes // 2), now_ms
    )


_look_at_oldest = MemoryLog.look_at_oldest


def count_uncommitted(
    self: MemoryLog, end: int, look: Callable[[int, Iterator[BatchSummary]], RetentionDecision], *, merged: bool = False
) -> RetentionDecision:
    """Retention by size counts what is not committed as left."""
    return _look_at_oldest(self, end, lambda _, batches: look(self.state.size_bytes, batches), merged=merged)


# ---- compaction

_fill_key_map = CompactionRun._fill_key_map


def survey_all(self: CompactionRun, survey: Any) -> int:
    """What is not committed is compacted too."""
    self._committed = self._state.log_end_offset
    return _fill_key_map(self, survey)


def fits_any_epoch(self: BatchRewriter, row: StoredBatchRow) -> bool:
    """Batches of several leader epochs are made into one."""
    return len(self._merge.rows) < 6


_stored_rows = MemoryLog.stored_rows


def nothing_pinned(self: MemoryLog, start: int, end: int, max_bytes: int) -> LogChunk:
    """What the log remembers of producers is not kept in its place."""
    stored = _stored_rows(self, start, end, max_bytes)
    return stored._replace(rows=[row._replace(remembered=False) for row in stored.rows])


_take = BatchRewriter.take


def take_as_aged(self: BatchRewriter, row: StoredBatchRow) -> Iterator[CompactionStep]:
    """Tombstones go when they are found for the second time, however long the topic says that they stay."""
    aged = row.tombstones_since_ms >= 0
    return _take(self, row._replace(tombstones_since_ms=row.tombstones_since_ms - (1 << 40) if aged else -1))


def rows_as_they_come(self: CompactionRun, start: int, end: int) -> Iterator[StoredBatchRow]:
    """The log may be another one from portion to portion."""
    source: CompactionSource = self._source
    position = start
    while position < end:
        portion = source.stored_rows(position, end, 400)
        if not portion.rows:
            return
        yield from portion.rows
        position = portion.rows[-1].batch.last_offset + 1


_read = MemoryLog.read


def read_from_the_start(self: MemoryLog, start: int, end: int, max_bytes: int) -> list[LogBatch]:
    """Of the first batch only what is not below the log start can be read, for replicas too."""
    if start < self.state.log_start_offset:
        raise OffsetBelowStartError("below the log start")
    return _read(self, start, end, max_bytes)


def whole(batch: LogBatch, offset: int) -> LogBatch:
    """A replica that ends within a batch is sent all of it."""
    return batch


_init = CompactionRun.__init__


def as_of_now(self: CompactionRun, source: CompactionSource, task: CompactionParameters) -> None:
    """All tombstones count as passed."""
    _init(self, source, task._replace(passed_offset=1 << 60))
