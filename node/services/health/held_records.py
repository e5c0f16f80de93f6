"""Warns when the records that queues keep from a default retention take a notable part of this node's store.

It goes by bytes, since a busy topic can fill a disk long before its queue counts as forgotten, and since a job that is
delayed for months, or workers that fall behind, keep records too. Loop thread only.
"""

from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from functools import partial

from penstock.node.cluster.vitals.conditions import HealthCondition, condition
from penstock.node.partitions import Partition
from penstock.node.partitions.cleanup.cleaner import RetentionClock, default_retention_of
from penstock.node.partitions.cleanup.policy import RetentionPolicy
from penstock.node.process.threads import Work, in_thread_for_each
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import Log, StorageError

HELD_PERCENT = 5
"""The share of the store's capacity from which health warns. Only the logs that the node leads count, so with three
replicas its disk has about three times as much."""
ROUND_MS = 5_000


@dataclass(slots=True)
class HeldRecordMonitor:
    """The monitor of the logs that this node leads. `conditions` has what the last round has found."""

    node_id: int
    partitions: Callable[[], Iterable[Partition]]
    image: Callable[[], MetadataImage]
    wall: RetentionClock
    capacity: Callable[[], int]
    spawn: Callable[[Coroutine[None, None, None]], None]
    conditions: tuple[HealthCondition, ...] = ()
    _due_ms: int = 0
    _is_busy: bool = False

    def tick(self, now_ms: int) -> None:
        """Begin a round if one is due. Called every few hundred ms, with the monotonic time."""
        if self._is_busy or now_ms < self._due_ms:
            return
        self._due_ms = now_ms + ROUND_MS
        logs = {one: log for one in self.partitions() if (log := one.shell.log) is not None and _is_held(one)}
        if self._are_notable(sum(log.state.size_bytes for log in logs.values())):
            self._is_busy = True
            self.spawn(self._round(logs))
        else:
            self.conditions = ()

    def _are_notable(self, size_bytes: int) -> bool:
        return size_bytes > 0 and 100 * size_bytes >= HELD_PERCENT * self.capacity()

    async def _round(self, logs: dict[Partition, Log]) -> None:
        topics, now_ms = self.image().topics, self.wall.now_ms()
        reads = {
            partition.key: partial(_overdue_bytes, log, default_retention_of(topic.config), now_ms)
            for partition, log in logs.items()
            if (topic := topics.get(partition.key.topic_id)) is not None
        }
        try:
            sizes = await in_thread_for_each(Work.LOG_SIZES, reads)
        finally:
            self._is_busy = False
        self.conditions = ()
        if self._are_notable(total := sum(sizes.values())):
            largest = max(logs, key=lambda partition: sizes.get(partition.key, 0))
            found = condition(
                "RETENTION_HELD",
                node_id=self.node_id,
                percent=100 * total // max(1, self.capacity()),
                topic=topics[largest.key.topic_id].name,
                partition=largest.key.partition,
                cause=largest.retention_hold.cause,
            )
            self.conditions = (found,)


def _is_held(partition: Partition) -> bool:
    return partition.is_leader and partition.retention_hold.is_waiting and bool(partition.retention_hold.cause)


def _overdue_bytes(log: Log, retention: RetentionPolicy, now_ms: int) -> int:
    """Return about how much a retention would delete of a log. Runs in another thread."""
    by_size = max(0, log.state.size_bytes - retention.retention_bytes) if retention.retention_bytes else 0
    if retention.retention_ms is None:
        return by_size
    try:
        return max(by_size, log.bytes_before(retention.pause.first_kept(now_ms - retention.retention_ms)))
    except StorageError:  # the log has gone, or the repairer reports it
        return by_size
