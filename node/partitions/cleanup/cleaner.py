"""Applies retention to all logs that this node leads. Runs in the loop thread only.

Settings are read from the metadata every time, so a change takes effect at once. The cleaner remembers for each log
at which time or log size its first batch must be deleted, so that most checks cost almost nothing. A *tier*
is a partition's records in tiered storage; `local_start` is the first offset on the disks.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import NamedTuple

from penstock.node.cluster.clock_trust import ClockSkewDetector
from penstock.node.partitions import Partition
from penstock.node.partitions.cleanup.policy import RetentionDecision, RetentionPolicy, choose_log_start
from penstock.node.process.threads import Work, in_thread_for_each
from penstock.raft.metadata.image import MetadataImage, TopicConfig, TopicInfo
from penstock.storage import BatchSummary, DamagedBlockError, Log, PartitionKey, StorageError

LOG = logging.getLogger("penstock.node.partitions.cleanup.cleaner")
AT_ONCE = 4_096
"""The log start moves by at most this many batches. The rest follows at the next check."""
LOGS_AT_ONCE = 16
"""The most logs that one call of the worker thread reads. It reads one, plus one for each LOGS_AT_ONCE that are due."""
AGAIN_MS = 1_000
"""The shortest pause before the next check of a log. If its start has not moved by then, that is requested again."""
PAUSE_FOR_EACH_MS = 50
LONGEST_PAUSE_MS = 20_000
"""The pause is PAUSE_FOR_EACH_MS for each log that is pausing, up to this. So many logs get fewer, larger deletions."""
LOOK_MS = 60_000
"""Pause before the next check of a log for which no due time or size could be determined."""


@dataclass(slots=True)
class _NextRetentionCheck:
    """The time and size at which a log must be checked again under these settings."""

    retention: RetentionPolicy
    due_ms: int | None = 0
    """Wall time at which the first batch must be deleted."""
    due_bytes: int | None = 0  # the log size at which it must be deleted. For both, 0 means now, and None never
    offsets: tuple[int, int] = (0, 0)
    """The log's first and cleaned offset for which the due time and size hold. A trim or compaction may change them."""
    again_ms: int = 0
    """Monotonic time before which the log is not checked again."""
    limit: int | None = None
    """What `RetentionScope.limit` has returned last."""


class _DueRetentionCheck(NamedTuple):
    """A log that waits to be read, and the times at which it was found due."""

    partition: Partition
    log: Log
    known: _NextRetentionCheck  # the log's schedule, which `_apply` updates
    now_ms: int
    wall_ms: int | None


class RetentionClock(NamedTuple):
    """The wall clock, in ms since the Unix epoch, and whether it may decide which records are old (rule 30)."""

    now_ms: Callable[[], int]
    is_trusted: Callable[[], bool]
    """Returns whether the clock is trusted at the moment of the call."""
    majority_ms: Callable[[], int | None] = lambda: None
    """The time of most nodes, if it is known. Job delays use it while this clock is not trusted (rule 52)."""

    @classmethod
    def judged_by(
        cls, trust: ClockSkewDetector, wall_ms: Callable[[], int], monotonic_ms: Callable[[], int]
    ) -> RetentionClock:
        """Return the wall clock of a node, from its machine's clocks."""

        def is_trusted() -> bool:
            trust.observe(wall_ms(), monotonic_ms())
            return trust.trusted

        return cls(
            lambda: trust.corrected(wall_ms(), monotonic_ms()), is_trusted, lambda: trust.majority_ms(monotonic_ms())
        )

    def trusted_ms(self) -> int | None:
        """Return the time if it is trusted. It is read before the check, so no jump comes between check and use."""
        now_ms = self.now_ms()
        return now_ms if self.is_trusted() else None


class RetentionScope(NamedTuple):
    """One kind of retention: a topic's own, its default one, or the local one, which only frees the disks."""

    policy: Callable[[TopicConfig], RetentionPolicy]
    limit: Callable[[Partition], int | None]
    """Returns the offset below which batches may be deleted, or None if all committed ones may."""
    move: Callable[[Partition, int], None]  # deletes the partition's records below an offset


def topic_retention(expire: Callable[[Partition, int], None]) -> RetentionScope:
    """Return the retention that was named for topics. `expire` deletes records in tiered storage (rule 94).

    While a tier has older records than the log, the log's first batch is not the next to go, so the limit is 0.
    """
    return RetentionScope(
        named_retention_of,
        lambda partition: 0 if partition.log_start_offset < partition.local_start else None,
        lambda partition, start: partition.move_start(start) if partition.tier is None else expire(partition, start),
    )


def default_retention(named: RetentionScope, image: Callable[[], MetadataImage]) -> RetentionScope:
    """Return the retention that topics have by default. It works as `named`, but spares what queues need (rule 82)."""

    def limit(partition: Partition) -> int | None:
        hold, of_tier = partition.retention_hold, named.limit(partition)
        return hold.allowed if of_tier is None and hold.is_waiting else of_tier

    def move(partition: Partition, start: int) -> None:
        if (allowed := allowed_by_queues(image(), partition, start)) > partition.log_start_offset:
            named.move(partition, allowed)

    return RetentionScope(default_retention_of, limit, move)


def allowed_by_queues(image: MetadataImage, partition: Partition, start: int) -> int:
    """Return how far a default retention may move a log's start towards an offset. For the rest, queues are asked."""
    return partition.retention_hold.want(start) if image.queues else start


def local_retention() -> RetentionScope:
    """Return the local retention, which deletes only records that the tier has saved (rule 93)."""

    def saved_end(partition: Partition) -> int:
        return partition.tier.saved_end() if partition.tier is not None and partition.is_leader else 0

    return RetentionScope(
        local_retention_of, saved_end, lambda partition, start: partition.move_start(min(start, saved_end(partition)))
    )


class RetentionCleaner:
    """The deleter of old records in the logs that this node leads. The broker calls `tick` every few hundred ms."""

    def __init__(
        self,
        partitions: Callable[[], Iterable[Partition]],
        image: Callable[[], MetadataImage],
        wall: RetentionClock,
        is_serving: Callable[[], bool],
        scope: RetentionScope | None = None,
    ) -> None:
        """`is_serving` says whether this node has a session with the controller.

        If not, nothing is deleted (rule 22).
        """
        self._partitions = partitions
        self._image = image
        self._wall = wall
        self._is_serving = is_serving
        self._scope = scope or topic_retention(Partition.move_start)
        self._topics: Mapping[bytes, TopicInfo] = {}
        self._limited: dict[bytes, RetentionPolicy] = {}
        """The retention policies by topic id, for the topics of `_topics` that have one."""
        self._known: dict[PartitionKey, _NextRetentionCheck] = {}
        self._due: dict[PartitionKey, _DueRetentionCheck] = {}
        self._worker: asyncio.Task[None] | None = None
        self._pausing = 0  # how many logs wait for their `again_ms`

    async def close(self) -> None:
        """Cancel what is in progress."""
        if self._worker is not None:
            self._worker.cancel()
            await asyncio.gather(self._worker, return_exceptions=True)

    def tick(self, now_ms: int) -> None:
        """Check all logs. `now_ms`: monotonic time."""
        if not self._is_serving():
            return
        self._learn(self._image().topics)
        wall_ms = self._wall.trusted_ms()
        old_checks, self._known = self._known, {}
        self._pausing = sum(now_ms < next_check.again_ms for next_check in old_checks.values())
        for partition in self._partitions() if self._limited else ():
            retention = self._limited.get(partition.key.topic_id)
            if retention is None or not partition.is_leader:
                continue
            next_check = old_checks.get(partition.key)
            if next_check is None or next_check.retention != retention:
                next_check = _NextRetentionCheck(retention)
            self._known[partition.key] = next_check
            self._look(partition, next_check, now_ms, wall_ms)
        if self._due and (self._worker is None or self._worker.done()):
            self._worker = asyncio.get_running_loop().create_task(self._work())

    def _learn(self, topics: Mapping[bytes, TopicInfo]) -> None:
        if topics is self._topics:
            return
        self._topics = topics
        policies = {topic_id: self._scope.policy(topic.config) for topic_id, topic in topics.items()}
        self._limited = {topic_id: retention for topic_id, retention in policies.items() if not retention.is_unlimited}

    def _look(self, partition: Partition, next_check: _NextRetentionCheck, now_ms: int, wall_ms: int | None) -> None:
        """Queue the log for the worker if its first batch may be due for deletion. Reads no disk."""
        key, log = partition.key, partition.shell.log
        if log is None or key in self._due:
            return
        if next_check.limit != (limit := self._scope.limit(partition)):
            next_check.limit, next_check.again_ms = limit, 0
        if now_ms < next_check.again_ms or log.state.first_offset >= _end_of(next_check, partition.high_watermark):
            return
        if next_check.offsets != (offsets := (log.state.first_offset, log.state.cleaned_offset)):
            next_check.offsets, next_check.due_ms, next_check.due_bytes = offsets, 0, 0
        by_time = next_check.due_ms is not None and wall_ms is not None and wall_ms > next_check.due_ms
        by_size = next_check.due_bytes is not None and log.state.size_bytes >= next_check.due_bytes
        if by_time or by_size:
            self._pausing += 1
            next_check.again_ms = now_ms + min(max(AGAIN_MS, self._pausing * PAUSE_FOR_EACH_MS), LONGEST_PAUSE_MS)
            self._due[key] = _DueRetentionCheck(partition, log, next_check, now_ms, wall_ms)

    async def _work(self) -> None:
        """Read the due logs in one thread, a few at a time.

        If all were handled at once, their starts would move in one large commit, for which appends wait. If they were
        handled one by one, each would wait for several turns of a busy event loop.
        """
        while self._due:
            portion = list(islice(self._due.values(), min(1 + len(self._due) // LOGS_AT_ONCE, LOGS_AT_ONCE)))
            try:
                reads = {due.partition.key: partial(_choose, due, due.partition.high_watermark) for due in portion}
                choices = await in_thread_for_each(Work.RETENTION, reads)
            finally:
                for due in portion:
                    del self._due[due.partition.key]
            for due in portion:
                choice = choices.get(due.partition.key)
                if choice is not None and self._still_holds(due.partition.key, due.known.retention):
                    _apply(due, choice, self._scope.move)

    def _still_holds(self, key: PartitionKey, retention: RetentionPolicy) -> bool:
        """Whether what was decided before reading may be done now. Any time can have passed meanwhile (rule 22)."""
        topic = self._image().topics.get(key.topic_id)
        return self._is_serving() and topic is not None and self._scope.policy(topic.config) == retention


def _end_of(next_check: _NextRetentionCheck, high_watermark: int) -> int:
    return high_watermark if next_check.limit is None else min(next_check.limit, high_watermark)


def _choose(due: _DueRetentionCheck, high_watermark: int) -> RetentionDecision | None:
    """Determine which batches to delete, or return None if the log is unreadable now. Runs in another thread."""

    def look(size_bytes: int, batches: Iterator[BatchSummary]) -> RetentionDecision:
        end = _end_of(due.known, high_watermark)
        return choose_log_start(islice(batches, AT_ONCE), size_bytes, end, due.known.retention, due.wall_ms)

    try:
        return due.log.look_at_oldest(high_watermark, look, merged=True)
    except DamagedBlockError:  # the repairer logs that
        return None
    except StorageError as error:
        LOG.warning("partition %s: cannot apply retention, will retry: %s", due.partition.name, error)
        return None


def _apply(due: _DueRetentionCheck, choice: RetentionDecision, move: Callable[[Partition, int], None]) -> None:
    """Move the log start past the deleted batches, and note when to check again."""
    next_check, start = due.known, choice.log_start_offset
    if start is not None and start > due.partition.local_start:
        move(due.partition, start)
        next_check.offsets = (start, max(start, next_check.offsets[1]))  # what the log will report after the move
        # `whole`: all batches that were read are deleted, so more may be due at once.
        next_check.again_ms = 0 if choice.whole else next_check.again_ms
    if choice.due_ms is not None or choice.due_bytes is not None:
        next_check.due_ms, next_check.due_bytes = choice.due_ms, choice.due_bytes
    elif not choice.whole:
        next_check.again_ms = due.now_ms + LOOK_MS


def retention_of(config: TopicConfig) -> RetentionPolicy:
    """Return a topic's retention. It is unlimited if the topic is only compacted, mirrored, or being restored."""
    is_limited = config.deletes and not (config.restoring or config.mirror)
    if not is_limited:
        return RetentionPolicy(None, 0)
    return RetentionPolicy(config.retention_time_ms, config.retention_bytes, config.retention_pause)


def named_retention_of(config: TopicConfig) -> RetentionPolicy:
    """Return the limits of a topic's retention that are no defaults."""
    return _without(retention_of(config), config.default_retention.settings)


def default_retention_of(config: TopicConfig) -> RetentionPolicy:
    """Return the limits of a topic's retention that are defaults."""
    defaults = config.default_retention.settings
    return _without(retention_of(config), {"retention_ms", "retention_bytes"}.difference(defaults))


def _without(retention: RetentionPolicy, limits: Collection[str]) -> RetentionPolicy:
    return retention._replace(
        retention_ms=None if "retention_ms" in limits else retention.retention_ms,
        retention_bytes=0 if "retention_bytes" in limits else retention.retention_bytes,
    )


def local_retention_of(config: TopicConfig) -> RetentionPolicy:
    """Return how much of a topic stays on the disks when its tier has it.

    That holds while a mirror or a restore copies records into the topic too, since it may be larger than the disks. A
    restore that attaches a tier removes its empty batches itself (rule 104).
    """
    if not config.is_tiered or config.is_attaching:
        return RetentionPolicy(None, 0)
    return RetentionPolicy(config.local_retention_ms, config.local_retention_bytes)
