"""Appends a mirror's batches to the partitions that this node leads, moves their log starts, and reports their ends.

A mirror is a process that copies another cluster's topics to this one, with their offsets. Its token, which is in the
topic's settings, fences former mirror processes.

Invariant: there is no await between a check of the token and the append or the move that it allows (rule 63). Long
requests are spread over turns of the event loop, so the token is checked for each step. Loop thread only.

`twin` has the public messages, with batches as bytes. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.cluster.forwarding import after_write
from penstock.node.partitions import AppendResult, Partition
from penstock.node.process.clock import loop_s, monotonic_ms, wait_with_timeout
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.validation import validate_restored
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.raft.metadata.mirrors import check_token
from penstock.storage import LogBatch
from penstock.v1 import mirror_service_pb2 as pb

END_WAIT_S = 2.0
"""How long a request without batches waits until the end of a log is certain."""
LOOK_S = 0.2
"""How often that request checks again without a progress event, since a change of the ISR causes none."""
RUN_BATCHES = 256
RUN_BYTES = 1024 * 1024
"""A run is the batches of one write to the store. It ends when it has this many batches or bytes."""
PARTITION_ITEMS, BATCH_ITEMS, ITEM_BYTES = 10, 2, 4096
"""The work of each step for a partition and for a batch, in the items of LoopWorkBudget."""


def runs_of(batches: Iterable[LogBatch]) -> Iterator[list[LogBatch]]:
    """Divide batches into runs. A batch is taken from `batches` only when the runs before its own were used."""
    run: list[LogBatch] = []
    size = 0
    for batch in batches:
        run.append(batch)
        size += len(batch.payload)
        if size >= RUN_BYTES or len(run) >= RUN_BATCHES:
            yield run
            run, size = [], 0
    if run:
        yield run


class CopiedBatchWriter:
    """The handler of the partitions in a CopyBatches request."""

    def __init__(self, locator: PartitionLocator, why_wait: Callable[[Partition, TopicInfo], str]) -> None:
        """`why_wait` is that of CopyRoomGuard."""
        self._locator = locator
        self._why_wait = why_wait
        self._pace = LoopWorkBudget()

    async def copy(self, partitions: Sequence[twin.CopiedBatches], timeout_s: float) -> list[pb.CopiedBatchesResult]:
        """Return the result of each partition, in order. No partition waits for another."""
        deadline_s = loop_s() + timeout_s
        if len(partitions) == 1:
            return [await self._result(partitions[0], deadline_s)]
        tasks = []
        async with asyncio.TaskGroup() as group:
            for request in partitions:
                await self._pace.admit(PARTITION_ITEMS)
                tasks.append(group.create_task(self._result(request, deadline_s)))
        return [task.result() for task in tasks]

    async def _result(self, request: twin.CopiedBatches, deadline_s: float) -> pb.CopiedBatchesResult:
        try:
            if request.batches:
                return await self._append_and_trim(request, deadline_s)
            return await self._certain_end(request, min(deadline_s, loop_s() + END_WAIT_S))
        except PenstockError as error:
            explained = self._locator.explain(error, request.topic_id, request.partition)
            return pb.CopiedBatchesResult(error=to_status(explained))

    def _writable(self, request: twin.CopiedBatches) -> Partition:
        """Return the partition, if this node leads it and the token holds at this moment."""
        partition = self._locator.leader_of(request.topic_id, request.partition)
        check_token(self._locator.topic_of(request.topic_id), request.token)
        return partition

    def _no_room(self, request: twin.CopiedBatches) -> str:
        return self._why_wait(self._writable(request), self._locator.topic_of(request.topic_id))

    async def _append_and_trim(self, request: twin.CopiedBatches, deadline_s: float) -> pb.CopiedBatchesResult:
        if no_room := self._no_room(request):
            raise PenstockError(Reason.STORE_FULL, no_room)
        runs = await self._validate(request, self._writable(request))
        outcomes: asyncio.Queue[AppendResult | PenstockError] = asyncio.Queue()
        deadline_ms = monotonic_ms() + int(1000 * (deadline_s - loop_s()))
        for run in runs:
            await self._pace.admit(PARTITION_ITEMS + BATCH_ITEMS * len(run))
            self._writable(request).copy_batches(run, deadline_ms, outcomes.put_nowait)
        for _ in runs:
            if isinstance(outcome := await outcomes.get(), PenstockError):
                raise outcome
        await self._pace.admit(PARTITION_ITEMS)
        with after_write(may_have_written=True):
            start = await self._trim(request, deadline_s)
        return pb.CopiedBatchesResult(end_offset=runs[-1][-1].last_offset + 1, log_start_offset=start)

    async def _validate(self, request: twin.CopiedBatches, partition: Partition) -> list[list[LogBatch]]:
        """Check all batches before any is appended, and return them in runs."""
        runs = []
        for run in runs_of(self._validated(request, partition)):
            runs.append(run)
            await self._pace.admit(BATCH_ITEMS * len(run) + sum(len(batch.payload) for batch in run) // ITEM_BYTES)
        return runs

    @staticmethod
    def _validated(request: twin.CopiedBatches, partition: Partition) -> Iterator[LogBatch]:
        end = request.batches[0].base_offset
        for stored in request.batches:
            batch = validate_restored(stored)
            if batch.base_offset != end:
                text = (
                    f"partition {partition.name}: a batch begins at {batch.base_offset}, the one before ends at {end}"
                )
                details = {"log_end_offset": str(partition.log_end_offset)}
                raise PenstockError(Reason.EXPECTED_OFFSET_MISMATCH, text, details)
            end = batch.last_offset + 1
            yield batch

    async def _trim(self, request: twin.CopiedBatches, deadline_s: float) -> int:
        """Move the log start as asked, at most to the high watermark. Return it once the whole ISR has confirmed it."""
        partition = self._writable(request)
        start = max(0, min(request.log_start_offset, partition.high_watermark))
        return await partition.trim(start, None, deadline_s - loop_s())

    async def _certain_end(self, request: twin.CopiedBatches, deadline_s: float) -> pb.CopiedBatchesResult:
        """Answer at a moment when all of the log is committed, and no in-sync replica has more (rule 64).

        A replica confirms the start only in this leadership, and only when its log is a prefix of the leader's.
        """
        await self._pace.admit(PARTITION_ITEMS)
        partition, changed = self._writable(request), asyncio.Event()
        unsubscribe, may_have_trimmed = partition.on_progress(changed.set), False
        try:
            async with asyncio.timeout_at(deadline_s):
                while True:
                    if self._writable(request).is_all_committed:
                        may_have_trimmed |= request.log_start_offset > partition.log_start_offset
                        if (result := await self._confirmed(request, deadline_s + END_WAIT_S)) is not None:
                            return result
                    else:
                        changed.clear()
                        await wait_with_timeout(changed, LOOK_S)
        except TimeoutError:
            text = f"partition {partition.name}: not enough in-sync replicas have confirmed its end yet; try again"
            reason = Reason.OUTCOME_UNKNOWN if may_have_trimmed else Reason.LEADER_NOT_AVAILABLE
            raise PenstockError(reason, text) from None
        finally:
            unsubscribe()

    async def _confirmed(self, request: twin.CopiedBatches, deadline_s: float) -> pb.CopiedBatchesResult | None:
        """Return end and start when the replicas have confirmed the start. None: the log has changed meanwhile."""
        before = self._writable(request)
        epoch_and_end = before.leader_epoch, before.log_end_offset
        start = await self._trim(request, deadline_s)
        partition = self._writable(request)
        if (partition.leader_epoch, partition.log_end_offset) != epoch_and_end or not partition.is_all_committed:
            return None
        end = partition.log_end_offset
        return pb.CopiedBatchesResult(end_offset=end, log_start_offset=start, no_room=self._no_room(request))
