"""A producer's Produce stream to one broker. Batches that get ready during a write go together in the next request.

Owns the stream's task and its unanswered "attempts". An attempt is one transmission of a batch. It ends either with an
answer or as `lost`, when the stream broke or the server was silent for too long. Attempts are sent only on a connected
channel. A "lane" is one partition's queue of batches; it is "marked" when it may have something to send.
"""

import asyncio
import logging
import math
import random
from collections.abc import Iterable
from typing import Any, Protocol

import grpc

from penstock.client.clock import Clock
from penstock.client.errors import OutcomeUnknownError, is_unknown
from penstock.client.network.callee import ClusterBoundChannel
from penstock.client.network.connection import BrokerConnectionPool
from penstock.client.network.failures import error_of_call
from penstock.client.producer.accumulator import (
    EncodedBatch,
    PartitionBatchQueue,
    PendingBatch,
    RecordAccumulator,
    RequestBatch,
)
from penstock.client.producer.sequencing import InFlightBatch, InFlightBatchWindow
from penstock.client.tasks import let_loop_run, spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.batch import ProducerStamp, serialized_head
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.stream_status import StreamEndStatus
from penstock.protocol.varints import varint
from penstock.v1 import common_pb2
from penstock.v1 import producer_service_pb2 as pb

PRODUCE = "/penstock.v1.ProducerService/Produce"
_BATCHES = b"\x1a"  # tag of ProduceRequest.batches
_BATCH = b"2"  # 0x32, the tag of PartitionBatch.batch
NOTHING_READ = -1
"""The result of `last_read` if the leader has read no batch."""
MAX_REQUEST_BYTES = 2 * 1024 * 1024
"""A request of this size takes no more batches."""
HOLD_MS = 50
"""The longest time that a request waits for the answer to the one before it. Meanwhile its batches take more records.

On an idle cluster the answer arrives before the next batch is due. On a busy one, requests and batches grow in size
instead of in number. There is a limit because an answer may be slow, or wait for the replicas of a single partition.
"""
LIMIT_MEMORY_MS = 10_000
"""For this long after a throttling pause, the quota is blamed for a batch that was not sent in time."""
UNANSWERED_GRACE_MS = 2_000
"""How long the client waits beyond the server's timeout before it gives the stream up."""
IN_LINE_MS = 2_000
"""For this long after a busy server has reported a request as queued, that explains why answers are late."""
_LIMITED = "the limit %s of this user or client slows it down: `penstock quota list` shows its value"
_LOG = logging.getLogger("penstock.client")


class ProduceRequestBuilder:
    """A serialized ProduceRequest that is built around the records, so that their bytes are copied only once.

    `settings` is the serialized request without batches. The result is the same as protobuf's for
    `penstock.v1.ProduceRequest`, byte for byte. Protobuf serializes the messages around the records. Each of them
    contains the next one in its last field.
    """

    def __init__(self, settings: bytes) -> None:
        self.size = 0
        """The size of the batches in bytes."""
        self._parts = [settings]

    def add_batch(self, place: pb.PartitionBatch, sealed: EncodedBatch, stamp: ProducerStamp) -> None:
        """Add a batch. `stamp` has its producer id, epoch and sequence. `place` is its PartitionBatch, still empty."""
        head = serialized_head(sealed.header.stamped(stamp), sealed.records)
        batch_size = len(head) + len(sealed.records)
        prefix = place.SerializeToString() + _BATCH + varint(batch_size) + head
        self._parts += (_BATCHES, varint(len(prefix) + len(sealed.records)), prefix, sealed.records)
        self.size += batch_size

    def add_requests(self, place: pb.PartitionBatch, requests: Iterable[RequestBatch], stamp: ProducerStamp) -> None:
        """Add batches with request ids. `place` and `stamp` are as for `add_batch`."""
        place.requests.producer_id, place.requests.producer_epoch, _ = stamp
        for request_id, _, (header, records) in requests:
            batch = place.requests.batches.add(request_id=request_id).batch
            batch.ParseFromString(serialized_head(header, records) + records)
        serialized = place.SerializeToString()
        self._parts += (_BATCHES, varint(len(serialized)), serialized)
        self.size += len(serialized)

    def serialized(self) -> bytes:
        """Return the serialized request."""
        return b"".join(self._parts)


def open_call(channel: grpc.aio.Channel) -> Any:
    """Start a Produce call that takes serialized requests."""
    return channel.stream_stream(PRODUCE, None, pb.ProduceResponse.FromString)()


def last_read(error: PenstockError, *, was_served: bool) -> int | None:
    """Return the `batch_number` of the last batch that the leader may have read, or None if it may have read all.

    `error` ended the stream. `was_served` says whether something had arrived on it before. Later batches have higher
    numbers.
    """
    if "stream" in error.metadata:  # the leader had accepted the stream, and ended it later
        number = error.metadata.get("last_batch", "")
        return int(number) if number.isdecimal() else NOTHING_READ if number == "none" else None
    # A stream that was refused at its start had nothing read. OVERLOADED does not prove such a refusal, because gRPC
    # also reports an oversized message that way.
    is_refusal = not (was_served or is_unknown(error) or error.reason is Reason.OVERLOADED)
    return NOTHING_READ if is_refusal else None


class PartitionSendQueue(PartitionBatchQueue):
    """A partition's lane of unsent batches, with its in-flight window and the stream to its leader."""

    def __init__(self, topic_id: bytes, topic: str, partition: int) -> None:
        super().__init__(topic_id, topic, partition)
        self.window: InFlightBatchWindow[PendingBatch, pb.BatchAppended | pb.RequestResults | None]
        self.stream: LeaderProduceStream | None = None
        self.leader_epoch = -1
        self.append_time = False  # whether the topic's leader sets the timestamps
        self.lacks_replicas = False  # whether it has fewer in-sync replicas than a write needs


class ProduceStreamListener(Protocol):
    """The dispatcher, as a Produce stream sees it: it supplies the attempts and gets their results."""

    def answered(self, lane: PartitionSendQueue, attempt: int, result: pb.BatchResult) -> None:
        """Note that an attempt's result has arrived."""

    def written(self, lane: PartitionSendQueue, attempt: int) -> None:
        """Note that the batch was sent with acks none, so there will be no answer."""

    def lost(self, lanes: Iterable[PartitionSendQueue], error: PenstockError, last_read: int | None) -> None:
        """Note that these lanes' attempts on this stream will get no answer. For `last_read`, see the function."""

    def told_to_wait(self, address: str, wait_ms: int) -> None:
        """Note that the broker is overloaded, or throttles this client."""

    def unreachable(self) -> None:
        """Note that the broker cannot be reached."""

    def next_attempt(self) -> int:
        """Return a new number for an attempt."""


class LeaderProduceStream:
    """The Produce stream to one broker, opened again after each break. Used from one event loop."""

    def __init__(
        self,
        address: str,
        owner: ProduceStreamListener,
        accumulator: RecordAccumulator,
        request: pb.ProduceRequest,
        clock: Clock,
    ) -> None:
        self.address = address
        self.trouble: PenstockError | None = None
        """Why the broker cannot be reached now."""
        self._owner = owner
        self._accumulator = accumulator
        self._template = request.SerializeToString()
        self._clock = clock
        self._acked = request.acks != common_pb2.ACKS_NONE
        self._dirty: dict[PartitionSendQueue, None] = {}
        """The marked lanes, which may have something to send."""
        self._attempts: dict[int, tuple[PartitionSendQueue, float, int]] = {}
        """The unanswered attempts, in order: the lane, when it was sent, and the number of its request."""
        self._requests = 0  # the number of the last request
        self._sent_ms = 0.0
        """When the last request was sent."""
        self._unanswered = 0
        """The number of unanswered attempts in the last request."""
        self._reads_on_ms = -math.inf
        """The time until which the server does not read, because this client exceeds a quota."""
        self._quota = ""
        self._heard_ms = -math.inf
        """When the server last sent anything, or may have. A busy one keeps doing so while requests are queued."""
        self._in_line_ms = -math.inf
        """When the server last reported that a request is queued."""
        self._served = False
        """The server has sent something on the present call."""
        self._hold: asyncio.TimerHandle | None = None  # wakes the writer when HOLD_MS are over
        self._wake = asyncio.Event()
        self._serving: asyncio.Task[None] | None = None  # the task that reads the answers
        self._finishing = False
        self._is_disowned = False
        self._finished = asyncio.Event()
        self._finished.set()

    def mark(self, lane: PartitionSendQueue) -> None:
        """Wake the writer, so that it sends what this lane has ready."""
        self._dirty[lane] = None
        self._wake.set()

    def forget(self, lane: PartitionSendQueue) -> None:
        """Remove a lane that has another leader now. Its attempts here do not count any more."""
        self._dirty.pop(lane, None)
        for attempt in [n for n, entry in self._attempts.items() if entry[0] is lane]:
            self._take(attempt)

    def oldest_attempt_ms(self) -> float | None:
        """Return when the oldest unanswered attempt was sent, or when the throttling pause ends, if that is later."""
        for _, sent_ms, _ in self._attempts.values():
            return max(sent_ms, self._reads_on_ms)
        return None

    def silence_ms(self) -> float:
        """Return for how long an answer is due and the server has sent nothing at all."""
        oldest_ms = self.oldest_attempt_ms()
        return 0.0 if oldest_ms is None else self._clock.monotonic_ms() - max(oldest_ms, self._heard_ms)

    def was_blocked(self, blocked_ms: int) -> None:
        """Take a block of the event loop off the silence: the answer may have come meanwhile, and lie unread."""
        if (silence_ms := self.silence_ms()) > 0:
            self._heard_ms = self._clock.monotonic_ms() - max(0, silence_ms - blocked_ms)

    def is_stuck(self, late_ms: int) -> bool:
        """Return whether an answer is `late_ms` late without an explanation. Then other brokers are asked who leads.

        A server that reports that it is busy does not count. Otherwise each of its producers would add a call every
        second to its load.
        """
        oldest_ms, now_ms = self.oldest_attempt_ms(), self._clock.monotonic_ms()
        return oldest_ms is not None and now_ms - oldest_ms > late_ms and now_ms - self._in_line_ms > IN_LINE_MS

    def hindrance(self) -> PenstockError | None:
        """Return why batches wait on this stream, if that is known: the broker, its load, or a client's limit."""
        now_ms = self._clock.monotonic_ms()
        if self.trouble is not None:
            return self.trouble
        if now_ms < self._reads_on_ms + LIMIT_MEMORY_MS:
            return PenstockError(Reason.THROTTLED, _LIMITED % self._quota, {"quota": self._quota})
        if now_ms - self._in_line_ms <= IN_LINE_MS:
            text = f"the broker at {self.address} has too many unanswered batches, and requests wait for their turn"
            return PenstockError(Reason.OVERLOADED, text)
        return None

    def break_off(self) -> None:
        """Give the stream up. Its unanswered attempts are lost."""
        if self._serving is not None:
            self._serving.cancel()

    def interrupted(self) -> None:
        """Note that `run` was cancelled, and is called again. Its unanswered attempts are lost."""
        error = OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, f"the stream to {self.address} was cancelled")
        self._owner.lost(self._take_all(), error, None)

    def disown(self) -> None:
        """Send nothing any more: this is a forked process, and the connection is its parent's."""
        self._is_disowned = True

    async def finish(self) -> None:
        """End the sending side of the stream, and return when the server has read everything."""
        self._finishing = True
        self._wake.set()
        await self._finished.wait()

    async def run(self, connections: BrokerConnectionPool, rng: random.Random) -> None:
        """Run until cancelled. Connect when there is something to send, and again after each failure."""
        backoff = Backoff(rng)
        while True:
            await self._wake.wait()
            try:
                connection = await connections.ready(self.address)
                if not self._acked:  # without acks, a refused stream would go unnoticed, so ask first
                    await connection.greet(connections.callee_at(self.address))
            except PenstockError as trouble:
                self.trouble = trouble
                self._owner.unreachable()
                await self._clock.sleep_ms(backoff.next_ms())
                continue
            backoff.reset()
            self.trouble = None
            error = await self._serve(open_call(connection.channel), connection.addressed)
            self._owner.lost(self._take_all(), error, last_read(error, was_served=self._served))
            await self._clock.sleep_ms(backoff.next_ms())

    async def _serve(self, call: Any, channel: ClusterBoundChannel) -> PenstockError:
        """Write and read until one of them ends. Return the error."""
        self._served = False
        status = StreamEndStatus(call)
        self._serving = spawn(self._read(call))
        writer = spawn(self._write(call, channel))
        tasks = (self._serving, writer)
        self._finished.clear()
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if call.done() or (writer.done() and not writer.cancelled() and writer.exception() is None):
                await asyncio.wait({self._serving})  # if a write failed, the read has the cause
        finally:
            self._serving = None
            self._finished.set()
            for task in tasks:
                task.cancel()
            call.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
        for result in results:
            if isinstance(result, grpc.aio.AioRpcError):
                return error_of_call(await status.of(result), write=True)
        return OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, f"the stream to {self.address} ended without an answer")

    async def _write(self, call: Any, channel: ClusterBoundChannel) -> None:
        while True:
            await self._wake.wait()
            if channel.is_behind:  # a batch that is written to a closed connection would have an unknown outcome
                await let_loop_run()
            self._wake.clear()
            while not call.done() and (request := self._next_request()):
                await call.write(request)
                if not self._acked:
                    self._all_written()
            if call.done():  # the lanes that are still marked go to the next call
                return
            if self._finishing:
                await call.done_writing()
                return

    async def _read(self, call: Any) -> None:
        async for response in call:
            self._served, self._heard_ms = True, self._clock.monotonic_ms()
            # A response without results is a busy server's sign of life: the request is still in its queue.
            if response.queue_time_ms or not response.results:
                self._in_line_ms = self._heard_ms
            if response.queue_time_ms or response.throttle_time_ms or not response.results:
                self._owner.told_to_wait(self.address, max(response.queue_time_ms, response.throttle_time_ms))
            if response.throttle_time_ms:
                self._quota = response.quota
                if self._reads_on_ms == -math.inf:  # warn only once: a producer may be throttled all the time
                    _LOG.warning(_LIMITED, self._quota)
                self._reads_on_ms = self._clock.monotonic_ms() + response.throttle_time_ms
            for result in response.results:
                lane = self._take(result.batch_number)
                if lane is not None:
                    self._owner.answered(lane, result.batch_number, result)

    def _take(self, attempt: int) -> PartitionSendQueue | None:
        """Remove an attempt and return its lane, or None if it was removed before."""
        lane, _, request = self._attempts.pop(attempt, (None, 0, 0))
        if lane is None:
            return None
        if request == self._requests:
            self._unanswered -= 1
            if self._dirty and not self._unanswered:
                self._wake.set()
        return lane

    def _take_all(self) -> list[PartitionSendQueue]:
        """Remove all attempts and return their lanes."""
        lanes = list(dict.fromkeys(lane for lane, _, _ in self._attempts.values()))
        self._attempts.clear()
        self._unanswered = 0
        if self._dirty:
            self._wake.set()
        return lanes

    def _all_written(self) -> None:
        written = [(attempt, lane) for attempt, (lane, _, _) in self._attempts.items()]
        self._take_all()
        for attempt, lane in written:
            self._owner.written(lane, attempt)

    def _next_request(self) -> bytes | None:
        return self._collect() if self._dirty and not self._is_disowned and self._may_send() else None

    def _may_send(self) -> bool:
        """Return whether the last request was answered, or HOLD_MS are over. If not, wake the writer then."""
        wait_ms = self._sent_ms + HOLD_MS - self._clock.monotonic_ms()
        if not self._unanswered or wait_ms <= 0:
            return True
        if self._hold is None:
            self._hold = asyncio.get_running_loop().call_later(wait_ms / 1000, self._end_hold)
        return False

    def _end_hold(self) -> None:
        self._hold = None
        self._wake.set()

    def _collect(self) -> bytes | None:
        """Make a request from what the marked lanes can send now, up to MAX_REQUEST_BYTES."""
        now_ms = self._clock.monotonic_ms()
        request = ProduceRequestBuilder(self._template)
        self._requests += 1
        self._sent_ms, self._unanswered = now_ms, 0
        while self._dirty and request.size < MAX_REQUEST_BYTES:
            lane = next(iter(self._dirty))
            flight = self._next_of(lane, now_ms)
            if flight is None:
                del self._dirty[lane]
                continue
            self._add(request, lane, flight, now_ms)
        return request.serialized() if request.size else None

    def _next_of(self, lane: PartitionSendQueue, now_ms: float) -> InFlightBatch[PendingBatch] | None:
        flight = lane.window.next_to_send(now_ms)
        if flight is None and lane.open is not None and lane.open.due and lane.window.has_capacity and not lane.closed:
            self._accumulator.close(lane)
            flight = lane.window.next_to_send(now_ms)
        return flight

    def _add(
        self,
        request: ProduceRequestBuilder,
        lane: PartitionSendQueue,
        flight: InFlightBatch[PendingBatch],
        now_ms: float,
    ) -> None:
        attempt = self._owner.next_attempt()
        partition_batch = pb.PartitionBatch(
            batch_number=attempt,
            topic_id=lane.topic_id,
            partition=lane.partition,
            leader_epoch=lane.leader_epoch if lane.leader_epoch >= 0 else None,
        )
        if flight.batch.requests:
            request.add_requests(partition_batch, flight.batch.requests, flight.stamp)
        else:
            request.add_batch(partition_batch, flight.batch.sealed, flight.stamp)
        lane.window.sent(flight, attempt)
        self._attempts[attempt] = (lane, now_ms, self._requests)
        self._unanswered += 1
