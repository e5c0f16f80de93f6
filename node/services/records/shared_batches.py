"""Coalesces Publish calls: those that arrive together, or while a batch for their partition is in flight, share one.

A call waits only for what was under way before it, never for more calls to arrive. Each keeps its own deadline, offsets
and errors: if a shared batch is refused, each call's records are retried in their own batch. Invariant: a call that has
ended is in no queue and no batch. So its records are neither kept nor sent. See
docs/internals/adr/0037-calls-that-share-a-batch.md.

Nothing here has a task or a future, and a call has a timer only when its deadline is near. Loop thread only.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

from penstock.node.cluster.forwarding import LEADER_MOVES
from penstock.node.partitions import AppendResult
from penstock.node.services.rpc.status import fault
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import producer_service_pb2 as pb

MAX_CALL_BYTES = 64 * 1024
"""Larger calls are sent at once: they gain little by sharing."""
MAX_SHARED_BYTES = 1024 * 1024
"""The total size limit of the calls that share a batch. The rest goes into another batch."""
NEAR_S = 0.125
"""Deadlines are rounded down to a multiple of this, so that calls share a timer. Only a call that still waits when that
timer fires gets one for its exact deadline."""
ELSEWHERE = LEADER_MOVES | {Reason.STALE_LEADER_EPOCH}
"""The refusals after which a partition's leader is looked up again."""

type Records = list[pb.PublishRecord]
type _Key = tuple[bytes, int]


class Published(NamedTuple):
    """The position in the log of the records of a batch. They are consecutive."""

    base_offset: int
    duplicate: bool


BatchOutcome = Published | AppendResult | PenstockError


class PartCaller(Protocol):
    """Whoever waits for parts. For each, one of these methods is called once, unless the part has left.

    They must not make another part leave.
    """

    def placed(self, part: PublishPart, offset: int, is_duplicate: bool) -> None:
        """The part's records are committed, from this offset on."""

    def failed(self, part: PublishPart, error: PenstockError) -> None:
        """The part has failed."""


class PublishPart:
    """The records that one call has for one partition, on their way to its log."""

    __slots__ = (
        "accumulator",
        "alarm_s",
        "batch",
        "caller",
        "deadline",
        "frees_records",
        "is_dead_letters",
        "may_share",
        "partition",
        "queue",
        "records",
        "request",
        "reroute",
        "size",
        "topic",
    )

    def __init__(  # noqa: PLR0913, PLR0917  the hot path: no object to group them
        self,
        caller: PartCaller,
        request: pb.PublishRequest,
        topic: TopicInfo,
        partition: int,
        records: Records,
        size: int,
        deadline: float,
    ) -> None:
        """`request` has the request_id and the expected offset. `deadline` is on the loop's clock."""
        self.caller, self.request, self.topic, self.partition = caller, request, topic, partition
        self.records, self.size, self.deadline = records, size, deadline
        self.may_share = may_share(request, records, size)
        self.is_dead_letters = self.frees_records = False
        """Dead letters have a request_id, so they share no batch."""
        self.reroute: Callable[[PublishPart], None] | None = None
        """What takes the part over if its batch finds that the partition has another leader."""
        self.accumulator: PublishBatchAccumulator | None = None
        """Where the part is under way. None before that, and when it has ended."""
        self.queue: _PartitionQueue | None = None
        self.batch: PublishBatch | None = None
        self.alarm_s = 0.0
        """When the part's deadline is checked next."""

    def leave(self) -> None:
        """Take the part out of its queue or batch, without an answer. It may be repeated."""
        if self.accumulator is not None:
            self.accumulator.remove(self)


class PublishBatch:
    """The parts that travel together. It ends with its outcome, or when the last of them has left."""

    __slots__ = (
        "_accumulator",
        "deadline",
        "expected_offset",
        "is_in_doubt",
        "is_shared",
        "partition",
        "parts",
        "queue",
        "refusal",
        "request_id",
        "sent",
        "size",
        "stop",
        "topic",
    )

    def __init__(self, accumulator: PublishBatchAccumulator, parts: list[PublishPart]) -> None:
        newest = parts[-1]
        self._accumulator, self.queue = accumulator, newest.queue
        self.topic, self.partition = newest.topic, newest.partition
        self.request_id, self.expected_offset = "", None
        if not newest.may_share:
            self.request_id = newest.request.request_id
            if newest.request.HasField("expected_offset"):
                self.expected_offset = newest.request.expected_offset
        size, deadline = 0, newest.deadline
        for part in parts:
            part.batch = self
            size += part.size
            if part.deadline > deadline:  # noqa: PLR1730  the hot path: `max` costs more
                deadline = part.deadline
        self.size, self.deadline, self.is_shared = size, deadline, len(parts) > 1
        self.parts = dict.fromkeys(parts)
        """Those that have not left. It is empty once the batch has ended."""
        self.sent: list[PublishPart] = []
        """The parts of the attempt that is under way, in the order of their records."""
        self.refusal: tuple[Reason, str] | None = None
        """Why the last attempt had no effect."""
        self.is_in_doubt = False
        """Whether an attempt before the present one may have appended the records."""
        self.stop: Callable[[], object] | None = None
        """What ends the present attempt or pause. It is called if the last part leaves."""

    @property
    def is_dead_letters(self) -> bool:
        """Whether the records are a queue's dead letters, which may pass a quota and use a full store's reserve."""
        return any(part.is_dead_letters for part in self.parts)

    @property
    def frees_records(self) -> bool:
        """Whether they are dead letters that alone keep their jobs' records from being deleted."""
        return any(part.frees_records for part in self.parts)

    def take(self) -> Records:
        """Begin an attempt: return the records, which must be sent without any further wait."""
        self.refusal = None
        self.sent = list(self.parts)
        return [record for part in self.sent for record in part.records]

    def refused(self, reason: Reason, message: str) -> None:
        """The attempt had no effect, and there will be another one."""
        if not self.is_in_doubt:
            self.refusal, self.sent = (reason, message), []

    def end(self, outcome: BatchOutcome) -> None:
        """Answer the parts that are left, if any."""
        if self.parts:
            self.stop = None
            self._accumulator.settle(self, outcome)


class _PartitionQueue:
    """The parts of one partition that may share a batch, in one leadership. It exists while any is under way."""

    __slots__ = ("key", "leader_epoch", "refused", "under_way", "waiting")

    def __init__(self, key: _Key, leader_epoch: int) -> None:
        self.key, self.leader_epoch = key, leader_epoch
        self.under_way: list[PublishBatch] = []
        """The batches in flight. There are several only if the waiting parts exceeded one, or were refused together."""
        self.waiting: dict[PublishPart, None] = {}
        self.refused: dict[PublishPart, None] = {}
        """The parts of a shared batch that was refused for good. Each goes again, in a batch of its own."""


class _Deadlines:
    """The timers that end parts at their deadlines. Nearly all parts are answered long before."""

    def __init__(self, expire: Callable[[PublishPart], None]) -> None:
        self._expire = expire
        self._alarms: dict[float, tuple[asyncio.TimerHandle, dict[PublishPart, None]]] = {}
        """The timers by their time. Each has at least one part."""

    def watch(self, part: PublishPart, alarm_s: float) -> None:
        """Look at a part at this time, which is not after its deadline."""
        if alarm_s not in self._alarms:
            self._alarms[alarm_s] = asyncio.get_running_loop().call_at(alarm_s, self._ring, alarm_s), {}
        self._alarms[alarm_s][1][part] = None
        part.alarm_s = alarm_s

    def forget(self, part: PublishPart) -> None:
        timer, parts = self._alarms[part.alarm_s]
        del parts[part]
        if not parts:
            del self._alarms[part.alarm_s]
            timer.cancel()

    def parts(self) -> list[PublishPart]:
        return [part for _, parts in self._alarms.values() for part in parts]

    def _ring(self, alarm_s: float) -> None:
        for part in list(self._alarms[alarm_s][1]):
            if part.deadline <= alarm_s:
                self._expire(part)
            else:
                self.forget(part)
                self.watch(part, part.deadline)


class PublishBatchAccumulator:
    """The queues of all partitions. What waits is limited by what clients may have unanswered (`InFlightLimit`)."""

    def __init__(self, send: Callable[[PublishBatch], None]) -> None:
        """`send` begins to append a batch, and has its `end` called, possibly before it returns."""
        self._send = send
        self._queues: dict[_Key, _PartitionQueue] = {}
        self._due: dict[_PartitionQueue, None] = {}
        """The queues whose parts go at the next `begin`."""
        self._is_scheduled = False
        self._deadlines = _Deadlines(self._expire)

    def is_under_way(self, topic: TopicInfo, partition: int) -> bool:
        """Whether a part for this partition would find others."""
        return (topic.topic_id, partition) in self._queues

    def parts(self) -> list[PublishPart]:
        """Return all parts that are under way."""
        return self._deadlines.parts()

    def add(self, part: PublishPart) -> None:
        """Take a part. One that may share a batch goes with the next `begin`, or after what is under way."""
        part.accumulator = self
        self._deadlines.watch(part, part.deadline - part.deadline % NEAR_S)
        if not part.may_share:
            self._start([part])
            return
        key, epoch = (part.topic.topic_id, part.partition), part.topic.partitions[part.partition].leader_epoch
        queue = self._queues.get(key)
        if queue is None or queue.leader_epoch < epoch:
            if queue is not None:  # its leader may never answer
                self._due[queue] = None
            queue = self._queues[key] = _PartitionQueue(key, epoch)
            self._due[queue] = None
        queue.waiting[part] = None
        part.queue = queue

    def begin(self) -> None:
        """Send the batches of all partitions that are due."""
        if not self._due:
            return
        due, self._due = self._due, {}
        for queue in due:
            refused, waiting, queue.refused, queue.waiting = queue.refused, queue.waiting, {}, {}
            for part in refused:
                self._start([part])
            for parts in _batches(waiting):
                self._start(parts)
            self._drop_if_idle(queue)

    def begin_soon(self) -> None:
        """Call `begin` in the next turn of the event loop, so that all that becomes due in this one goes together."""
        if self._due and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._begin_scheduled)

    def _begin_scheduled(self) -> None:
        self._is_scheduled = False
        self.begin()

    def _start(self, parts: list[PublishPart]) -> None:
        batch = PublishBatch(self, parts)
        if batch.queue is not None:
            batch.queue.under_way.append(batch)
        try:
            self._send(batch)
        except Exception:  # noqa: BLE001  the boundary: every error is answered and logged
            batch.end(fault("Publish"))

    def settle(self, batch: PublishBatch, outcome: BatchOutcome) -> None:
        """Answer the parts of a batch. If it is refused for good, send the records of each part alone."""
        parts, sent = batch.parts, batch.sent
        batch.parts, batch.sent = {}, []
        if isinstance(outcome, PenstockError):
            self._refuse(batch, parts, outcome)
        else:
            offset, is_duplicate, forget = outcome.base_offset, outcome.duplicate, self._deadlines.forget
            for part in sent:
                if part in parts:
                    forget(part)
                    part.accumulator = None
                    part.caller.placed(part, offset, is_duplicate)
                offset += len(part.records)
        self._ended(batch)

    def _refuse(self, batch: PublishBatch, parts: Iterable[PublishPart], error: PenstockError) -> None:
        if error.outcome is Outcome.DEFINITE and batch.is_shared and batch.queue is not None:
            for part in parts:
                batch.queue.refused[part] = part.batch = None
            return
        for part in parts:
            self._deadlines.forget(part)
            part.accumulator = None
            if (reroute := part.reroute) is not None and error.reason in ELSEWHERE:
                part.reroute = part.queue = part.batch = None
                reroute(part)
            else:
                part.caller.failed(part, PenstockError(error.reason, error.message, error.metadata))

    def remove(self, part: PublishPart) -> None:
        """Take a part out of its queue or its batch. A batch without parts is stopped."""
        self._deadlines.forget(part)
        batch, part.accumulator = part.batch, None
        if batch is None:
            if part.queue is not None:
                part.queue.waiting.pop(part, None)
                part.queue.refused.pop(part, None)
            return
        del batch.parts[part]
        if not batch.parts:
            stop, batch.stop, batch.sent = batch.stop, None, []
            if stop is not None:
                stop()
            self._ended(batch)

    def _ended(self, batch: PublishBatch) -> None:
        """A batch is not under way any more."""
        if (queue := batch.queue) is None:
            return
        queue.under_way.remove(batch)
        if queue.waiting or queue.refused:
            self._due[queue] = None
            self.begin_soon()
        else:
            self._drop_if_idle(queue)

    def _drop_if_idle(self, queue: _PartitionQueue) -> None:
        if not (queue.under_way or queue.waiting or queue.refused) and self._queues.get(queue.key) is queue:
            del self._queues[queue.key]

    def _expire(self, part: PublishPart) -> None:
        error = _error_at_deadline(part)
        self.remove(part)
        part.caller.failed(part, error)

    def close(self) -> None:
        """Fail what is under way, and what has waited for it."""
        for part in self._deadlines.parts():
            reason = Reason.OUTCOME_UNKNOWN if _may_be_appended(part) else Reason.NOT_SERVING
            self.remove(part)
            part.caller.failed(part, PenstockError(reason, "this node is stopping; try another one"))


def may_share(request: pb.PublishRequest, records: Records, size: int) -> bool:
    """Whether records may share their batch. A request_id or an expected offset applies to a whole batch.

    So does a negative timestamp: -1 means that retention counts from the append, but only if no record of the batch has
    a time. And only timestamps that are not negative are always near enough to each other for one batch.
    """
    if size > MAX_CALL_BYTES or request.request_id or request.HasField("expected_offset"):
        return False
    for record in records:  # noqa: SIM110  the hot path: a generator costs more
        if record.timestamp_ms < 0:
            return False
    return True


def _batches(waiting: Iterable[PublishPart]) -> Iterator[list[PublishPart]]:
    """Divide what waits into batches of the right size."""
    parts: list[PublishPart] = []
    size = most = 0
    for part in waiting:
        if parts and size + part.size > most:
            yield parts
            parts, size = [], 0
        if not parts:
            most = min(MAX_SHARED_BYTES, part.topic.config.max_batch_bytes // 2)
        parts.append(part)
        size += part.size
    if parts:
        yield parts


def _may_be_appended(part: PublishPart) -> bool:
    return part.batch is not None and bool(part.batch.sent)


def _error_at_deadline(part: PublishPart) -> PenstockError:
    """Return the error for a part whose deadline has passed, which says what it was waiting for."""
    if _may_be_appended(part):
        return PenstockError(Reason.OUTCOME_UNKNOWN, "the replicas did not acknowledge the records in time")
    ahead = [part.batch] if part.batch is not None else part.queue.under_way if part.queue is not None else []
    refusals = [batch.refusal for batch in ahead if batch.refusal]
    overloaded = (
        Reason.OVERLOADED,
        "the partition did not take earlier records in time, and these were not sent; try again",
    )
    return PenstockError(*(refusals[0] if refusals else overloaded))
