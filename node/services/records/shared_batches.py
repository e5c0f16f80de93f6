"""Coalesces Publish calls: those that arrive while a batch for their partition is in flight share the next batch.

A call waits only for what was under way before it, never for more calls to arrive. Each keeps its own deadline, offsets
and errors: if a shared batch is refused, each call's records are retried in their own batch. Invariant: a call that has
ended is in no queue and no batch. So its records are neither kept nor sent. See
docs/adr/0037-calls-that-share-a-batch.md.

A call that waits is one future. Tasks belong to batches, and a call has a timer only when its deadline is near.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import producer_service_pb2 as pb

MAX_CALL_BYTES = 64 * 1024
"""Larger calls are sent at once: they gain little by sharing."""
MAX_SHARED_BYTES = 1024 * 1024
"""The total size limit of the calls that share a batch. The rest goes into another batch."""
NEAR_S = 0.125
"""Deadlines are rounded down to a multiple of this, so that calls share a timer. Only a call that still waits when that
timer fires gets one for its exact deadline."""

Records = list[pb.PublishRecord]
_Key = tuple[bytes, int]


class Published(NamedTuple):
    """The position in the log of the records of a call or batch. They are consecutive."""

    base_offset: int
    duplicate: bool


class PublishBatch:
    """The records that one call has for one partition, on their way to its log."""

    __slots__ = ("deadline", "is_in_doubt", "partition", "records", "refusal", "request", "size", "topic")
    is_shared = False

    def __init__(
        self, request: pb.PublishRequest, records: Records, size: int, topic: TopicInfo, deadline: float
    ) -> None:
        self.request = request
        """Names the partition, and has the request_id and the expected offset."""
        self.partition = request.partition
        self.records = records
        """The request's records. The sender must get them from `take`."""
        self.size = size
        """Bytes of the request."""
        self.topic = topic
        self.deadline = deadline
        """The deadline, on the loop's clock."""
        self.refusal: tuple[Reason, str] | None = None
        """Why the last attempt had no effect."""
        self.is_in_doubt = False
        """Whether an attempt before the present one may have appended the records."""

    def take(self) -> Records:
        """Begin an attempt: return the records, which must be sent without any further wait."""
        self.refusal = None
        return self.records

    def refused(self, error: PenstockError) -> None:
        """The attempt had no effect, and there will be another one."""
        self.refusal = error.reason, error.message


Append = Callable[[PublishBatch], Awaitable[Published]]
"""Appends a batch until its deadline. Raises PenstockError."""


class _PendingPublishCall(asyncio.Future[Published]):
    """The answer to a call that waits, first in a queue and then in a shared batch. However it ends, it leaves both."""

    __slots__ = ("alarm_s", "batch", "deadlines", "own", "queue")

    def __init__(self, own: PublishBatch, queue: "_PartitionPublishQueue", deadlines: "_CallDeadlines") -> None:
        super().__init__()
        self.own = own
        """The call's own records, as a batch that is not shared."""
        self.queue = queue
        self.batch: _SharedPublishBatch | None = None
        self.deadlines = deadlines
        self.alarm_s: float
        """When `deadlines` will check this call."""
        queue.waiting[self] = None
        deadlines.watch(self, own.deadline - own.deadline % NEAR_S)

    def fail(self, error: BaseException) -> None:
        self.set_exception(error)
        _leave(self)

    def cancel(self, msg: Any = None) -> bool:
        """A task calls this when it is cancelled while it waits for the answer."""
        is_cancelled = super().cancel(msg)
        if is_cancelled:
            _leave(self)
        return is_cancelled


class _CallDeadlines:
    """The timers that end waiting calls at their deadlines. Nearly all calls are answered long before."""

    def __init__(self) -> None:
        self._alarms: dict[float, tuple[asyncio.TimerHandle, dict[_PendingPublishCall, None]]] = {}
        """The timers by their time. Each has at least one call."""

    def watch(self, call: _PendingPublishCall, alarm_s: float) -> None:
        """Look at a call at this time, which is not after its deadline."""
        if alarm_s not in self._alarms:
            self._alarms[alarm_s] = call.get_loop().call_at(alarm_s, self._ring, alarm_s), {}
        self._alarms[alarm_s][1][call] = None
        call.alarm_s = alarm_s

    def forget(self, call: _PendingPublishCall) -> None:
        timer, calls = self._alarms[call.alarm_s]
        del calls[call]
        if not calls:
            del self._alarms[call.alarm_s]
            timer.cancel()

    def _ring(self, alarm_s: float) -> None:
        for call in list(self._alarms[alarm_s][1]):
            if call.own.deadline <= alarm_s:
                call.fail(_error_at_deadline(call))
            else:
                self.forget(call)
                self.watch(call, call.own.deadline)


class _SharedPublishBatch(PublishBatch):
    """The records of calls that have waited. A task of its own sends them, and ends when the last caller has left."""

    __slots__ = ("calls", "is_shared", "sent", "task")

    def __init__(self, calls: list[_PendingPublishCall]) -> None:
        newest = calls[-1].own
        request = pb.PublishRequest(topic=newest.request.topic, partition=newest.partition)
        size, deadline = sum([call.own.size for call in calls]), max([call.own.deadline for call in calls])
        super().__init__(request, [], size, newest.topic, deadline)
        self.is_shared = len(calls) > 1
        self.calls = dict.fromkeys(calls)
        self.sent: list[_PendingPublishCall] = []
        """The calls of the attempt that is under way, in the order of their records."""
        self.task: asyncio.Task[None]
        for call in calls:
            call.batch = self

    def take(self) -> Records:
        self.refusal = None
        self.sent = list(self.calls)
        if not self.sent:  # its task is cancelled already
            raise asyncio.CancelledError
        return [record for call in self.sent for record in call.own.records]

    def refused(self, error: PenstockError) -> None:
        super().refused(error)
        self.sent = []

    def release(self) -> Collection[_PendingPublishCall]:
        """End the batch. Return the calls that have not left it."""
        calls, self.calls = self.calls, {}
        return calls


class _PartitionPublishQueue:
    """The calls of one partition, in one leadership. It exists as long as any of them is under way."""

    def __init__(self, leader_epoch: int) -> None:
        self.leader_epoch = leader_epoch
        self.under_way: list[PublishBatch] = []
        """The batches in flight. There are several only if the waiting calls exceeded one, or were refused together."""
        self.waiting: dict[_PendingPublishCall, None] = {}


class PublishBatchAccumulator:
    """The queues of all partitions. What waits is limited by what clients may have unanswered (`InFlightLimit`).

    Loop thread only.
    """

    def __init__(self, append: Append) -> None:
        self._append = append
        self._queues: dict[_Key, _PartitionPublishQueue] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._deadlines = _CallDeadlines()

    def is_under_way(self, topic: TopicInfo, partition: int) -> bool:
        """Whether a call for this partition would have to wait."""
        return (topic.topic_id, partition) in self._queues

    def publish(self, own: PublishBatch) -> Awaitable[Published]:
        """Append the records of a call. Await the result at once: it says where they are, or raises PenstockError."""
        if not may_share(own):
            return self._append(own)
        key = own.topic.topic_id, own.partition
        epoch = own.topic.partitions[own.partition].leader_epoch
        queue = self._queues.get(key)
        if queue is not None and queue.leader_epoch >= epoch:
            return _PendingPublishCall(own, queue, self._deadlines)
        return self._go_first(key, _PartitionPublishQueue(epoch), own)

    async def _go_first(self, key: _Key, queue: _PartitionPublishQueue, own: PublishBatch) -> Published:
        """Send the records of a call that need not wait, in its own task."""
        old_queue = self._queues.get(key)
        self._queues[key] = queue
        if old_queue is not None:  # it is of an earlier leader epoch, whose leader may never answer
            self._send_waiting(key, queue, old_queue.waiting)
        queue.under_way.append(own)
        try:
            return await self._append(own)
        finally:
            self._ended(key, queue, own)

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
            for call in batch.release():
                call.cancel()
        elif error := task.exception():  # a bug: each caller reports it
            for call in batch.release():
                call.fail(error)
        batch.sent = []
        self._ended(key, queue, batch)

    async def _send(self, key: _Key, queue: _PartitionPublishQueue, batch: _SharedPublishBatch) -> None:
        """Append the batch. If it is refused for good, append the records of each call alone."""
        try:
            offset, duplicate = await self._append(batch)
        except PenstockError as error:
            for call in batch.release():
                if error.outcome is Outcome.DEFINITE and batch.is_shared:
                    self._start(key, queue, [call])
                else:
                    call.fail(PenstockError(error.reason, error.message, error.metadata))
            return
        remaining_calls = batch.release()
        for call in batch.sent:
            if call in remaining_calls:
                call.set_result(new(Published, (offset, duplicate)))
                self._deadlines.forget(call)
            offset += len(call.own.records)

    async def close(self) -> None:
        """End what is under way, and what has waited for it."""
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks)


def may_share(own: PublishBatch) -> bool:
    """Whether a call may share its batch. A request_id or an expected offset applies to a whole batch.

    So does a negative timestamp: -1 means that retention counts from the append, but only if no record of the batch has
    a time. And only timestamps that are not negative are always near enough to each other for one batch.
    """
    if own.size > MAX_CALL_BYTES or own.request.request_id or own.request.HasField("expected_offset"):
        return False
    for record in own.records:  # noqa: SIM110  the hot path: a generator costs more
        if record.timestamp_ms < 0:
            return False
    return True


def _batches(waiting: Iterable[_PendingPublishCall]) -> Iterator[list[_PendingPublishCall]]:
    """Divide what waits into batches of the right size."""
    calls: list[_PendingPublishCall] = []
    size = 0
    for call in waiting:
        if calls and size + call.own.size > min(MAX_SHARED_BYTES, call.own.topic.config.max_batch_bytes // 2):
            yield calls
            calls, size = [], 0
        calls.append(call)
        size += call.own.size
    if calls:
        yield calls


def _leave(call: _PendingPublishCall) -> None:
    """Take a call that has ended out of its queue or its batch."""
    call.deadlines.forget(call)
    batch = call.batch
    if batch is None:
        del call.queue.waiting[call]
    elif call in batch.calls:
        del batch.calls[call]
        if not batch.calls:
            batch.task.cancel()


def _error_at_deadline(call: _PendingPublishCall) -> PenstockError:
    """Return the error for a call whose deadline has passed, which says what it was waiting for."""
    if call.batch is not None and call.batch.sent:
        return PenstockError(Reason.OUTCOME_UNKNOWN, "the replicas did not acknowledge the records in time")
    ahead = call.queue.under_way if call.batch is None else [call.batch]
    refusals = [batch.refusal for batch in ahead if batch.refusal]
    overloaded = (
        Reason.OVERLOADED,
        "the partition did not take earlier records in time, and these were not sent; try again",
    )
    return PenstockError(*(refusals[0] if refusals else overloaded))
