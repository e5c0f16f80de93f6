"""Deletes the records that all queues (share groups) have finished, in the logs that this node leads (rule 82).

Each round asks every queue for its holds: for each partition, the first offset that the queue still needs. The log
start then moves to the lowest hold. A partition's `kept_for` is a text that says why its records are still kept.
Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field

from penstock.internal.v1.queues_pb2 import QueueHolds, RecordHold
from penstock.node.partitions import Partition, PartitionReadRequest
from penstock.node.partitions.cleanup.cleaner import RetentionClock
from penstock.node.process.clock import monotonic_ms
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.offset_lookup import COMMITTED
from penstock.node.requests.queues.router import FIND_HOLDS, QueueRouter
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.errors import OutcomeUnknown, RaftError, SubmitRefused
from penstock.raft.metadata.image import TopicInfo
from penstock.storage import StorageError

PAUSE_MS, PAUSE_FOR_EACH_MS, TIMEOUT_S = 2_000, 20, 10.0
"""The pause between rounds is PAUSE_MS, plus PAUSE_FOR_EACH_MS for each queue and each log."""
_OF_FULL_DISKS = frozenset({Reason.STORE_FULL, Reason.NOT_ENOUGH_REPLICAS})
"""How a write fails if all its in-sync replicas are full, and if the full ones have left the ISR."""


@dataclass(slots=True)
class FinishedRecordTrimmer:
    """The deleter of finished records. `barrier` waits until this node has applied all committed metadata."""

    locator: PartitionLocator
    router: QueueRouter
    wall: RetentionClock
    barrier: Callable[[float], Awaitable[int]]
    spawn: Callable[[Coroutine[None, None, None]], None]
    _logs: dict[Partition, tuple[TopicInfo, int]] = field(default_factory=dict)
    """The logs with committed records that are old enough, with their topics and leader epochs at the round's start."""
    _due_ms: float = 0

    def tick(self, now_ms: int) -> None:
        """Begin a round if one is due. Called every few hundred ms, with the monotonic time."""
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + PAUSE_MS
            if (topics := [t for t in self.locator.image.topics.values() if t.config.deletes_finished]) or self._logs:
                self._due_ms = float("inf")
                self.spawn(self._round(topics))

    async def _round(self, topics: list[TopicInfo]) -> None:
        """Run one round. It begins with a query that costs no write, and often shows that nothing can be deleted."""
        starts: dict[Partition, int] = {}
        try:
            await self._find_logs(topics)
            async with asyncio.timeout(2 * TIMEOUT_S):
                if self._logs and (starts := await self._ask(committed=False)):
                    await self.barrier(TIMEOUT_S)  # there may be new queues, and new coordinators
                    await self._ask(committed=True)
        except (PenstockError, TimeoutError, RaftError, SubmitRefused, OutcomeUnknown) as error:
            for partition in starts or self._logs:
                partition.kept_for = f"until the controller and all queues answer: {error!s:.300}"
                if partition in starts and getattr(error, "reason", None) in _OF_FULL_DISKS:  # only a trim helps
                    partition.kept_for += f". No queue needs the records before offset {starts[partition]}"
        finally:
            work = len(self._logs) + len(self.locator.image.queues)
            self._due_ms = monotonic_ms() + PAUSE_MS + PAUSE_FOR_EACH_MS * work

    async def _find_logs(self, topics: list[TopicInfo]) -> None:
        old_logs, self._logs = self._logs, {}
        for topic, index in [(each, one.partition) for each in topics for one in each.partitions]:
            with contextlib.suppress(PenstockError, StorageError):  # another node leads, or the repairer reports it
                partition, age_ms = self.locator.leader_of(topic.topic_id, index), topic.config.finished_retention_ms
                # Not `latest`: on full disks, a new leader may learn its end (rule 12) only once records are deleted.
                end, epoch = partition.last_stable_offset, partition.leader_epoch
                if age_ms and end > partition.log_start_offset:  # rule 30: no trusted clock, no expiry
                    kept_ms = topic.config.retention_pause.first_kept((self.wall.trusted_ms() or 0) - age_ms)
                    end = (await partition.find_timestamp(kept_ms, epoch, COMMITTED)).offset
                if end > partition.log_start_offset:
                    self._logs[partition], partition.finished_limit = (topic, epoch), end
        for partition in old_logs.keys() - self._logs.keys():
            partition.kept_for = ""

    async def _ask(self, *, committed: bool) -> dict[Partition, int]:
        """Ask all queues, and return where the log starts can move. With `committed` holds, also move the starts."""
        holds: dict[tuple[bytes, int], list[tuple[str, RecordHold]]] = {partition.key: [] for partition in self._logs}
        topic_ids, starts = sorted({topic_id for topic_id, _ in holds}), {}
        requests = (
            QueueHolds(queue=name, topic_ids=topic_ids, committed=committed) for name in self.locator.image.queues
        )
        for response in await asyncio.gather(*(self.router.call(FIND_HOLDS, one, TIMEOUT_S) for one in requests)):
            for hold in response.holds:
                holds.get((hold.topic_id, hold.partition), []).append((response.queue, hold))
        for partition, (topic, epoch) in self._logs.items():
            await asyncio.sleep(0)  # any time can pass, so check the session and the settings again (rule 22)
            self.locator.check_serving()
            if self.locator.topic_of(topic.topic_id).config_epoch == topic.config_epoch:
                start, why = _needed_from(partition, epoch, holds[partition.key])
                if start > partition.log_start_offset:
                    starts[partition] = start
                if committed or partition not in starts:
                    partition.kept_for = why
                if committed and partition in starts:
                    partition.move_start(start)
        return starts


def _needed_from(partition: Partition, epoch: int, holds: list[tuple[str, RecordHold]]) -> tuple[int, str]:
    """Return the offset to which the log start may move, and a text that says why it cannot move further."""
    return lowest_hold(partition, epoch, holds, partition.finished_limit) if holds else (0, "because no queue reads it")


def lowest_hold(partition: Partition, epoch: int, holds: list[tuple[str, RecordHold]], limit: int) -> tuple[int, str]:
    """Return the first offset that a queue needs, at most `limit`, and a text that says which queue that is."""
    start, why = limit, ""
    for queue, hold in holds:
        offset = max(hold.offset, partition.log_start_offset)
        try:  # after an unclean election, the queue may have finished other records than the log has now
            partition.check_position(PartitionReadRequest(offset, 0, COMMITTED, epoch, hold.last_epoch))
        except PenstockError as error:
            return 0, f"for queue {queue!r}: {error.message}"
        if offset <= start and offset < partition.last_stable_offset:
            start, why = offset, f"from offset {offset}: queue {queue!r} {hold.cause}"
    return start, why
