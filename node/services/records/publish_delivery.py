"""Takes the batches of Publish to their logs: appends them on this node, or forwards them to their leaders.

The usual batch has no task: it is appended at once, or joins the next message to its leader. Only what has to wait
gets one: a request_id's lookup, an unknown schema, a connection, a unary call, and the pause before a retry.
Loop thread only.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import lru_cache, partial
from typing import Any

import grpc

from penstock.internal.v1 import forward_pb2, forward_pb2_grpc
from penstock.node.cluster.forwarding import (
    RETRY_S,
    Effect,
    Forwarder,
    Owner,
    Retries,
    SentAttempt,
    Stop,
    leader_of,
    pause,
)
from penstock.node.cluster.multiplexer import MultiplexClient
from penstock.node.network.stalled_writes import StalledWrites
from penstock.node.partitions import AppendRequest, AppendResult, Done, Partition
from penstock.node.partitions.requests import DeadLetterAppend, FreeingLetterAppend
from penstock.node.process.clock import loop_s, monotonic_ms, wall_ms
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.validation import check_records, check_size
from penstock.node.services.records.publish_messages import batch_of
from penstock.node.services.records.repeats import check_repeat
from penstock.node.services.records.shared_batches import ELSEWHERE, BatchOutcome, PublishBatch, Published, Records
from penstock.node.services.rpc.status import fault
from penstock.protocol.backoff import doubled
from penstock.protocol.batch import NOT_STAMPED, BatchHeader, ProducerStamp, header_of, request_stamp
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import NO_LEADER
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.common_pb2 import ACKS_ALL

STUBS_KEPT = 64
FORWARD_METHOD = "ForwardPublish"
"""The name of the method in MultiplexService."""
MULTIPLEXED_BYTES = 64 * 1024
"""Batches up to this size are forwarded on one stream per leader that many calls share (MultiplexService)."""
LEADERLESS_PAUSE_S = 2.0
"""The pause between attempts doubles up to this while the metadata names no leader. New metadata ends it at once."""
_GONE = {Reason.UNKNOWN_TOPIC, Reason.UNKNOWN_PARTITION}
_IDEMPOTENT, _UNREPEATABLE = Effect.IDEMPOTENT, Effect.UNREPEATABLE  # members of enums are slow to look up

type OnOutcome = Callable[[BatchOutcome], None]


class Waits:
    """The tasks of the steps that have to wait."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    def run[Result](
        self, step: Callable[[], Awaitable[Result]], done: Callable[[Result | PenstockError], None]
    ) -> Stop:
        """Run a step, and pass its result or error to `done`, unless it is stopped."""
        task = asyncio.get_running_loop().create_task(_report(step, done))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel

    async def close(self) -> None:
        """Stop all steps."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def _report[Result](
    step: Callable[[], Awaitable[Result]], done: Callable[[Result | PenstockError], None]
) -> None:
    outcome: Result | PenstockError
    try:
        outcome = await step()
    except PenstockError as error:
        outcome = error.with_traceback(None)
    except Exception:  # noqa: BLE001  the boundary: every error is answered and logged
        outcome = fault("Publish")
    done(outcome)


class BatchAppender:
    """Appends batches to the partitions that this node leads, after checks by its own settings and clock."""

    def __init__(self, locator: PartitionLocator, waits: Waits) -> None:
        self._locator, self.waits = locator, waits

    def append(self, batch: PublishBatch, done: OnOutcome | None = None) -> None:
        """Make one attempt. Its outcome goes to `done`, or else ends the batch."""
        done = done or batch.end
        if batch.request_id:
            batch.stop = self.waits.run(partial(self._append_with_id, batch), done)
            return
        try:
            self._write(batch, NOT_STAMPED, done)
        except PenstockError as error:
            # A shared batch does not wait for an unknown schema: after a refusal, each call does so alone.
            if error.reason is Reason.SCHEMA_MISMATCH and not batch.is_shared:
                batch.refused(Reason.METADATA_BEHIND, "this node looks for a schema in the latest metadata; try again")
                batch.stop = self.waits.run(partial(self._append_later, batch, NOT_STAMPED), done)
            else:
                done(error.with_traceback(None))

    async def _append_with_id(self, batch: PublishBatch) -> AppendResult:
        """The producer fields ("stamp") are derived from the request_id, so a repeated call is a duplicate batch."""
        stamp = request_stamp(batch.request_id)
        await self._locator.leader_of(batch.topic.topic_id, batch.partition).recall_producer(stamp.producer_id)
        try:
            return await self._append_now(batch, stamp)
        except PenstockError as error:
            if error.reason is not Reason.SCHEMA_MISMATCH:
                raise
        return await self._append_later(batch, stamp)

    async def _append_later(self, batch: PublishBatch, stamp: ProducerStamp) -> AppendResult:
        """Append when this node has applied the latest metadata, which may have the schema of the records."""
        await self._locator.late_schemas.catch_up()
        return await self._append_now(batch, stamp)

    async def _append_now(self, batch: PublishBatch, stamp: ProducerStamp) -> AppendResult:
        future: asyncio.Future[AppendResult | PenstockError] = asyncio.get_running_loop().create_future()
        partition, header, records = self._write(batch, stamp, partial(_settle, future))
        if isinstance(result := await future, PenstockError):
            raise PenstockError(result.reason, result.message, result.metadata)
        if result.duplicate:
            request = pb.PublishRequest(partition=batch.partition, request_id=batch.request_id)
            await check_repeat(partition, result.leader_epoch, header, request, records)
        return result

    def _write(self, batch: PublishBatch, stamp: ProducerStamp, done: Done) -> tuple[Partition, BatchHeader, Records]:
        """Pass the records to their partition. Raises PenstockError if they are refused."""
        locator, topic_id, records = self._locator, batch.topic.topic_id, batch.take()
        topic = locator.topic_of(topic_id)
        check_records(topic, records, wall_ms, locator.schemas)
        partition, now_ms = locator.leader_of(topic_id, batch.partition), wall_ms()
        built = batch_of(records, now_ms, stamp)
        header, payload = header_of(built), built.SerializeToString()
        check_size(topic, len(payload))
        deadline_ms, kind = monotonic_ms() + int(1000 * time_left_s(batch.deadline)), topic.config.timestamp_type
        request = AppendRequest(header, payload, ACKS_ALL, now_ms, deadline_ms, batch.expected_offset, None, kind)
        if batch.request_id and batch.is_dead_letters:
            request = FreeingLetterAppend(*request) if batch.frees_records else DeadLetterAppend(*request)
        partition.append_batch(request, done)
        return partition, header, records


class BatchRouter:
    """Takes batches to the leaders of their partitions, on whichever node, and retries while those move."""

    def __init__(
        self,
        node_id: int,
        locator: PartitionLocator,
        forwarder: Forwarder,
        appender: BatchAppender,
        stalled: StalledWrites,
    ) -> None:
        self.forwarder, self.waits, self.stalled = forwarder, appender.waits, stalled
        self._node_id, self._locator, self._appender = node_id, locator, appender
        self._image = lambda: locator.image
        self._stub_of = lru_cache(STUBS_KEPT)(forward_pb2_grpc.ForwardServiceStub)
        self._streams = MultiplexClient()

    def send(self, batch: PublishBatch) -> None:
        """Append a batch at its leader. After an unknown outcome, only one with a request_id is repeated."""
        _Delivery(self, batch).attempt()

    def close(self) -> None:
        """Abort the streams to other nodes."""
        self._streams.close()

    def attempt(self, batch: PublishBatch, effect: Effect, done: OnOutcome) -> None:
        """Begin an attempt, with the node that leads the partition now. Raises PenstockError."""
        topic, info = self._locator.known(batch.topic.topic_id, batch.partition)
        if info.leader == self._node_id:
            self._appender.append(batch, done)
            return
        owner, answered = leader_of(topic, info, self._image), partial(_take_answer, batch, info.leader, done)
        channel = self.forwarder.connected(info.leader)
        if channel is None:
            batch.refused(owner.unavailable, f"{owner.role}, node {owner.node_id}, cannot be reached")
        elif batch.size <= MULTIPLEXED_BYTES:  # a large batch would hold up the others on the stream
            timeout_s, attempt = time_left_s(batch.deadline), SentAttempt(self.forwarder, owner, effect, answered)
            request = _forward_request(batch).SerializeToString()
            attempt.sent(self._streams.begin(FORWARD_METHOD, request, channel, timeout_s, attempt.answer))
            batch.stop = attempt.stop
            return
        batch.stop = self.waits.run(partial(self._call, batch, owner, effect), answered)

    def is_leaderless(self, batch: PublishBatch) -> bool:
        """Whether the metadata names no leader for a batch."""
        info = self._locator.image.partition(batch.topic.topic_id, batch.partition)
        return info is not None and info.leader == NO_LEADER

    async def _call(self, batch: PublishBatch, owner: Owner, effect: Effect) -> bytes:
        """Send a batch by a call of its own, once its leader is connected. Return what the stream would."""

        def send(channel: grpc.aio.Channel, _: float) -> Awaitable[forward_pb2.ForwardPublishResponse]:
            timeout_s = time_left_s(batch.deadline)
            stub: Any = self._stub_of(channel)  # its published types are those of a blocking channel
            return stub.ForwardPublish(_forward_request(batch), timeout=timeout_s)  # type: ignore[no-any-return]  # as above

        response = await self.forwarder.call(owner, send, batch.deadline, effect)
        return response.publish.records[0].SerializeToString()


class _Delivery:
    """The attempts for one batch."""

    __slots__ = ("_batch", "_effect", "_leaderless_attempts", "_news", "_retries", "_router")

    def __init__(self, router: BatchRouter, batch: PublishBatch) -> None:
        self._router, self._batch = router, batch
        self._effect = _IDEMPOTENT if batch.request_id else _UNREPEATABLE
        self._retries = Retries(batch.deadline, ELSEWHERE, self._effect)
        self._news: asyncio.Event
        self._leaderless_attempts = 0

    def attempt(self, _: object = None) -> None:
        """Begin the next attempt."""
        forwarder = self._router.forwarder
        self._news = forwarder.news
        try:
            if not self._retries.is_in_doubt:
                forwarder.check_in_service()
        except PenstockError as error:
            self._batch.end(error)
            return
        try:
            self._router.attempt(self._batch, self._effect, self._ended)
        except PenstockError as error:
            self._ended(error.with_traceback(None))

    def _ended(self, outcome: BatchOutcome) -> None:
        batch, retries = self._batch, self._retries
        if not (isinstance(outcome, PenstockError) and batch.parts):
            if (stalled := self._router.stalled).is_watching:
                stalled.answered.add((batch.topic.topic_id, batch.partition))
            batch.end(outcome)
        elif not retries.allow_another(outcome):
            batch.end(retries.final(outcome))
        else:
            batch.is_in_doubt = retries.is_in_doubt
            batch.refused(outcome.reason, outcome.message)
            batch.stop = self._router.waits.run(partial(pause, self._news, self._next_pause_s()), self.attempt)

    def _next_pause_s(self) -> float:
        """Thousands of batches may wait for a leader, and their attempts would take the loop's time."""
        if not self._router.is_leaderless(self._batch):
            self._leaderless_attempts = 0
            return RETRY_S
        pause_s = doubled(RETRY_S, LEADERLESS_PAUSE_S, self._leaderless_attempts)
        self._leaderless_attempts += 1
        if pause_s == LEADERLESS_PAUSE_S:  # however few bytes they have
            self._router.stalled.watch()
        return max(RETRY_S, min(pause_s, self._batch.deadline - loop_s() - RETRY_S))


def _forward_request(batch: PublishBatch) -> forward_pb2.ForwardPublishRequest:
    """Begin an attempt at another node: return its request, which must be sent without any further wait."""
    request = forward_pb2.ForwardPublishRequest(topic_id=batch.topic.topic_id)
    publish = request.publish
    publish.topic, publish.partition = batch.topic.name, batch.partition
    publish.records.extend(batch.take())
    if batch.request_id:
        publish.request_id, request.dead_letters = batch.request_id, batch.is_dead_letters
        request.frees_records = batch.frees_records
    if batch.expected_offset is not None:
        publish.expected_offset = batch.expected_offset
    return request


def _take_answer(batch: PublishBatch, leader: int, done: OnOutcome, answer: bytes | PenstockError) -> None:
    """Pass on what another node has answered: the position of the first record, or an error."""
    if isinstance(answer, bytes):
        first = pb.PublishedRecord.FromString(answer)
        done(new(Published, (first.offset, first.duplicate)))
    elif answer.reason in _GONE:
        # One of the two nodes has old metadata. If it is this one, the next attempt finds nothing here either.
        text = f"node {leader} does not know partition {batch.partition} of {batch.topic.name!r} yet"
        done(PenstockError(Reason.LEADER_NOT_AVAILABLE, text))
    else:
        done(answer)


def time_left_s(deadline: float) -> float:
    """Return the time for an attempt. Refuses it if there is none: the caller has left, or is about to."""
    left_s = deadline - loop_s()
    if left_s <= 0:
        raise PenstockError(Reason.OVERLOADED, "the deadline passed before the records could be sent; try again")
    return left_s


def _settle(future: asyncio.Future[AppendResult | PenstockError], outcome: AppendResult | PenstockError) -> None:
    if not future.done():  # else the caller has left
        future.set_result(outcome)
