"""Lets calls of Publish share batches: those that come while a batch of their partition is under way go into the next.

A call waits only for what was under way before it, never for others to come. Each keeps its own deadline, offsets and
errors: if a shared batch is refused, the records of each call go alone. Invariant: a call that has ended is in no queue
and no batch. So its records are neither kept nor sent. See docs/adr/0037-calls-that-share-a-batch.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import producer_service_pb2 as pb

MAX_CALL_BYTES = 64 * 1024
"""Larger calls are sent at once: they gain little by sharing."""
MAX_SHARED_BYTES = 1024 * 1024
"""Of the calls that share a batch. What is left over makes another one."""

Published = Sequence[pb.PublishedRecord]
_Key = tuple[bytes, int]


class PublishBatch:
    """The records that one call has for one partition, on their way to its log. The call's own task sends them."""

    __slots__ = ("deadline", "refusal", "request", "topic")
    is_shared = False

    def __init__(self, request: pb.PublishRequest, topic: TopicInfo, deadline: float) -> None:
        self.request = request
        """Names the partition. Only `take` gives the records."""
        self.topic = topic
        self.deadline = deadline
        """On the clock of the loop."""
        self.refusal: tuple[Reason, str] | None = None
        """Why the last attempt had no effect."""

    def take(self) -> pb.PublishRequest:
        """Begin an attempt: return the records, which must be sent without any further wait."""
        self.refusal = None
        return self.request

    def refused(self, error: PenstockError) -> None:
        """The attempt had no effect, and there will be another one."""
        self.refusal = error.reason, error.message


Append = Callable[[PublishBatch], Awaitable[Published]]
"""Appends a batch until its deadline. Raises PenstockError."""


class _PendingPublishCall:
    """A call that waits for its answer, first in a queue and then in a shared batch."""

    __slots__ = ("answer", "batch", "own", "size")

    def __init__(self, own: PublishBatch, size: int) -> None:
        self.own = own
        self.size = size
        self.batch: _SharedPublishBatch | None = None
        self.answer: asyncio.Future[Published] = asyncio.get_running_loop().create_future()


class _SharedPublishBatch(PublishBatch):
    """The records of calls that have waited. A task of its own sends them, and ends when the last caller has left."""

    __slots__ = ("calls", "is_shared", "sent", "task")

    def __init__(self, calls: list[_PendingPublishCall]) -> None:
        newest = calls[-1].own
        place = pb.PublishRequest(topic=newest.request.topic, partition=newest.request.partition)
        super().__init__(place, newest.topic, max([call.own.deadline for call in calls]))
        self.is_shared = len(calls) > 1
        self.calls = dict.fromkeys(calls)
        self.sent: list[_PendingPublishCall] = []
        """The calls of the attempt that is under way, in the order of their records."""
        self.task: asyncio.Task[None]
        for call in calls:
            call.batch = self

    def take(self) -> pb.PublishRequest:
        self.refusal = None
        self.sent = [call for call in self.calls if not call.answer.done()]
        if len(self.sent) == 1:
            return self.sent[0].own.request
        if not self.sent:  # they are about to leave
            raise asyncio.CancelledError
        joined = pb.PublishRequest(topic=self.request.topic, partition=self.request.partition)
        for call in self.sent:
            joined.records.extend(call.own.request.records)
        return joined

    def refused(self, error: PenstockError) -> None:
        super().refused(error)
        self.sent = []


class _PartitionPublishQueue:
    """The calls of one partition, in one leadership. It exists as long as any of them is under way."""

    def __init__(self, leader_epoch: int) -> None:
        self.leader_epoch = leader_epoch
        self.under_way: list[PublishBatch] = []
        """More than one only if what waited was too much for one, or was refused together."""
        self.waiting: dict[_PendingPublishCall, None] = {}


class PublishBatchAccumulator:
    """The queues of all partitions. What waits is limited by what clients may have unanswered (`InFlightLimit`).

    Loop thread only.
    """

    def __init__(self, append: Append) -> None:
        self._append = append
        self._queues: dict[_Key, _PartitionPublishQueue] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def is_under_way(self, topic: TopicInfo, partition: int) -> bool:
        """Whether a call for this partition would have to wait."""
        return (topic.topic_id, partition) in self._queues

    async def publish(self, own: PublishBatch, size: int) -> Published:
        """Append the records of a call, which has this size. Returns where they are. Raises PenstockError."""
        request, topic = own.request, own.topic
        if not may_share(request, size):
            return await self._append(own)
        key = topic.topic_id, request.partition
        epoch = topic.partitions[request.partition].leader_epoch
        queue = self._queues.get(key)
        if queue is not None and queue.leader_epoch >= epoch:
            return await self._wait(queue, _PendingPublishCall(own, size))
        former, queue = queue, _PartitionPublishQueue(epoch)
        self._queues[key] = queue
        if former is not None:  # its leader may never answer
            self._send_waiting(key, queue, former.waiting)
        queue.under_way.append(own)
        try:
            return await self._append(own)
        finally:
            self._ended(key, queue, own)

    async def _wait(self, queue: _PartitionPublishQueue, call: _PendingPublishCall) -> Published:
        queue.waiting[call] = None
        timer = asyncio.get_running_loop().call_at(call.own.deadline, _expire, queue, call)
        try:
            return await call.answer
        finally:
            timer.cancel()
            _leave(queue, call)
            del call  # its error refers to this frame, and the cycle would keep the records until a collection

    def _ended(self, key: _Key, queue: _PartitionPublishQueue, batch: PublishBatch) -> None:
        """A batch is not under way any more."""
        queue.under_way.remove(batch)
        if queue.waiting:
            self._send_waiting(key, queue, queue.waiting)
        elif not queue.under_way and self._queues.get(key) is queue:
            del self._queues[key]

    def _send_waiting(self, key: _Key, queue: _PartitionPublishQueue, waiting: dict[_PendingPublishCall, None]) -> None:
        for calls in _batches(waiting):
            self._start(key, queue, calls)
        waiting.clear()

    def _start(self, key: _Key, queue: _PartitionPublishQueue, calls: list[_PendingPublishCall]) -> None:
        batch = _SharedPublishBatch(calls)
        queue.under_way.append(batch)
        batch.task = asyncio.get_running_loop().create_task(self._send(key, queue, batch))
        self._tasks.add(batch.task)
        batch.task.add_done_callback(partial(self._sent, key, queue, batch))

    def _sent(
        self, key: _Key, queue: _PartitionPublishQueue, batch: _SharedPublishBatch, task: "asyncio.Task[None]"
    ) -> None:
        self._tasks.discard(task)
        del batch.task  # if it was cancelled, it refers to the batch
        if task.cancelled():
            for call in batch.calls:
                call.answer.cancel()
        elif error := task.exception():  # a bug: each caller reports it
            for call in batch.calls:
                _fail(call, error)
        batch.calls, batch.sent = {}, []
        self._ended(key, queue, batch)

    async def _send(self, key: _Key, queue: _PartitionPublishQueue, batch: _SharedPublishBatch) -> None:
        """Append the batch. If it is refused for good, append the records of each call alone."""
        try:
            records = await self._append(batch)
        except PenstockError as error:
            calls, batch.calls = batch.calls, {}
            for call in calls:
                if error.outcome is Outcome.DEFINITE and batch.is_shared:
                    self._start(key, queue, [call])
                else:
                    _fail(call, PenstockError(error.reason, error.message, error.metadata))
            return
        first = 0
        for call in batch.sent:
            end = first + len(call.own.request.records)
            if not call.answer.done():
                call.answer.set_result(records[first:end])
            first = end
        batch.calls = {}

    async def close(self) -> None:
        """End what is under way, and what has waited for it."""
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks)


def may_share(request: pb.PublishRequest, size: int) -> bool:
    """Whether a call may share its batch. A request_id is the batch's, and so is an expected offset.

    So is a negative timestamp: -1 means that retention counts from the append, but only if no record of the batch has a
    time. And only timestamps that are not negative are always near enough to each other for one batch.
    """
    if size > MAX_CALL_BYTES or request.request_id or request.HasField("expected_offset"):
        return False
    for record in request.records:  # noqa: SIM110  the hot path: a generator costs more
        if record.timestamp_ms < 0:
            return False
    return True


def _batches(waiting: Iterable[_PendingPublishCall]) -> Iterator[list[_PendingPublishCall]]:
    """Divide what waits into batches of the right size."""
    calls: list[_PendingPublishCall] = []
    size = 0
    for call in waiting:
        if calls and size + call.size > min(MAX_SHARED_BYTES, call.own.topic.config.max_batch_bytes // 2):
            yield calls
            calls, size = [], 0
        calls.append(call)
        size += call.size
    if calls:
        yield calls


def _leave(queue: _PartitionPublishQueue, call: _PendingPublishCall) -> None:
    """Take a call that has ended out of its queue or its batch."""
    batch = call.batch
    if batch is None:
        del queue.waiting[call]
    elif call in batch.calls:
        del batch.calls[call]
        if not batch.calls:
            batch.task.cancel()


def _expire(queue: _PartitionPublishQueue, call: _PendingPublishCall) -> None:
    """End a call at its deadline, with what has kept it."""
    if call.batch is not None and call.batch.sent:
        _fail(call, PenstockError(Reason.OUTCOME_UNKNOWN, "the replicas did not acknowledge the records in time"))
        return
    refusals = [batch.refusal for batch in (queue.under_way if call.batch is None else [call.batch]) if batch.refusal]
    late = Reason.OVERLOADED, "the partition did not take earlier records in time, and these were not sent; try again"
    _fail(call, PenstockError(*(refusals[0] if refusals else late)))


def _fail(call: _PendingPublishCall, error: BaseException) -> None:
    if not call.answer.done():
        call.answer.set_exception(error)
