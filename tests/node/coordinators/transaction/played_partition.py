"""A partition of an internal topic in memory. The test decides when it leads, and when an append is committed."""

import asyncio
from collections import deque
from collections.abc import Callable

from penstock.node.partitions import AppendRequest, AppendResult, Done, PartitionReadRequest, TimestampAndOffset
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import LogBatch, PartitionKey
from penstock.v1 import common_pb2


class PlayedPartition:
    def __init__(self, key: PartitionKey, leader_epoch: int = 7) -> None:
        self.key = key
        self.name = f"{key.partition} of '__transactions'"
        self.leader_epoch = leader_epoch
        self.log_start_offset = 0
        self.has_new_gap = False
        self.batches: list[LogBatch] = []
        self.under_way: deque[tuple[AppendRequest, Done]] = deque()
        self.commits_at_once = True
        self.refuses: PenstockError | None = None

    def on_progress(self, callback: Callable[[], None]) -> Callable[[], None]:
        del callback
        return lambda: None

    @property
    def end(self) -> int:
        return self.batches[-1].last_offset + 1 if self.batches else 0

    def latest(self, leader_epoch: int | None, isolation: int) -> TimestampAndOffset:
        del isolation
        self._check(leader_epoch)
        return TimestampAndOffset(self.end, None, self.leader_epoch)

    async def read(self, request: PartitionReadRequest) -> list[LogBatch]:
        self._check(request.leader_epoch)
        await asyncio.sleep(0)
        return [batch for batch in self.batches if batch.last_offset >= request.offset][:1]

    def append_batch(self, request: AppendRequest, done: Done) -> None:
        self._check(request.leader_epoch)
        if self.refuses is not None:
            raise self.refuses
        self.under_way.append((request, done))
        if self.commits_at_once:
            self.commit()

    def commit(self) -> None:
        """Commit the first append that is under way."""
        request, done = self.under_way.popleft()
        base = self.end
        last = base + request.header.record_count - 1
        self.batches.append(LogBatch(base, last, self.leader_epoch, request.now_ms, request.header, request.payload))
        done(AppendResult(base, self.leader_epoch, request.now_ms, 0, common_pb2.DURABILITY_COMMIT, duplicate=False))

    def lose(self) -> None:
        """The outcome of the first append that is under way is not known."""
        _, done = self.under_way.popleft()
        done(PenstockError(Reason.OUTCOME_UNKNOWN, "the leadership ended"))

    def _check(self, leader_epoch: int | None) -> None:
        if leader_epoch != self.leader_epoch:
            raise PenstockError(Reason.NOT_LEADER, "not in this epoch")
