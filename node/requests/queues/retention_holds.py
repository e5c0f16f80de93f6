"""Asks the queues (share groups) how far a default retention may delete, in the logs that this node leads (rule 82).

It deletes nothing itself, and asks only for the logs whose retention waits (see RetentionHold).
Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass

from penstock.internal.v1.queues_pb2 import QueueHolds, RecordHold
from penstock.node.coordinators.queue.partition import NO_EPOCH
from penstock.node.partitions import Partition
from penstock.node.partitions.retention_hold import RetentionHold
from penstock.node.process.clock import monotonic_ms
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.queues import trimmer
from penstock.node.requests.queues.router import FIND_HOLDS, QueueRouter
from penstock.node.requests.queues.trimmer import PAUSE_FOR_EACH_MS, TIMEOUT_S, lowest_hold
from penstock.protocol.errors import PenstockError
from penstock.raft.errors import OutcomeUnknown, RaftError, SubmitRefused


@dataclass(slots=True)
class RetentionHoldFinder:
    """The asker of the queues. `barrier` waits until this node has applied all committed metadata."""

    locator: PartitionLocator
    router: QueueRouter
    partitions: Callable[[], Iterable[Partition]]
    barrier: Callable[[float], Awaitable[int]]
    spawn: Callable[[Coroutine[None, None, None]], None]
    _due_ms: float = 0

    def tick(self, now_ms: int) -> None:
        """Begin a round if one is due. Called every few hundred ms, with the monotonic time."""
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + trimmer.PAUSE_MS
            if logs := {one: one.retention_hold for one in self.partitions() if self._waits(one)}:
                self._due_ms = float("inf")
                self.spawn(self._round(logs))

    def _waits(self, partition: Partition) -> bool:
        if not (partition.is_leader and (hold := partition.retention_hold).is_waiting):
            return False
        topic = self.locator.image.topics.get(partition.key.topic_id)
        if topic is None or not topic.config.deletes_by_default or hold.wanted <= partition.log_start_offset:
            hold.wanted = 0  # the setting has changed, or the records have gone otherwise
        return hold.is_waiting

    async def _round(self, logs: Mapping[Partition, RetentionHold]) -> None:
        """Run one round. It begins with a query that costs no write, and often shows that nothing can be deleted."""
        for partition, hold in logs.items():
            hold.asked = partition.last_stable_offset
        try:
            async with asyncio.timeout(3 * TIMEOUT_S):
                found = await self._ask(logs, committed=False)
                if any(found[partition][0] > hold.allowed for partition, hold in logs.items()):
                    await self.barrier(TIMEOUT_S)  # there may be new queues, and new coordinators
                    found = await self._ask(logs, committed=True)
                for partition, hold in logs.items():
                    hold.on_answers(*found[partition])
        except (PenstockError, TimeoutError, RaftError, SubmitRefused, OutcomeUnknown) as error:
            for hold in logs.values():
                hold.cause = f"until the controller and all queues answer: {error!s:.300}"
        finally:
            work = len(logs) + len(self.locator.image.queues)
            self._due_ms = monotonic_ms() + trimmer.PAUSE_MS + PAUSE_FOR_EACH_MS * work

    async def _ask(
        self, logs: Mapping[Partition, RetentionHold], *, committed: bool
    ) -> dict[Partition, tuple[int, str]]:
        """Ask all queues. Return from where on each log is needed, and why."""
        holds: dict[tuple[bytes, int], list[tuple[str, RecordHold]]] = {partition.key: [] for partition in logs}
        topic_ids, queues = sorted({topic_id for topic_id, _ in holds}), list(self.locator.image.queues)
        answers = await asyncio.gather(*(self._holds_of(name, topic_ids, committed=committed) for name in queues))
        for name, answer in zip(queues, answers, strict=True):
            for one in answer:
                holds.get((one.topic_id, one.partition), []).append((name, one))
        return {
            partition: lowest_hold(partition, hold.leader_epoch, holds[partition.key], hold.asked)
            for partition, hold in logs.items()
        }

    async def _holds_of(self, queue: str, topic_ids: Sequence[bytes], *, committed: bool) -> Sequence[RecordHold]:
        """Return a queue's holds. If it cannot commit its answer, as on full disks, it keeps only its own topics."""
        request = QueueHolds(queue=queue, topic_ids=topic_ids)
        holds = (await self.router.call(FIND_HOLDS, request, TIMEOUT_S)).holds
        if not (holds and committed):
            return holds
        request.committed = True
        try:
            return (await self.router.call(FIND_HOLDS, request, TIMEOUT_S)).holds
        except PenstockError as error:
            for hold in holds:
                hold.offset, hold.last_epoch, hold.cause = 0, NO_EPOCH, f"cannot confirm what it needs: {error!s:.300}"
            return holds
