"""The producer's sender: passes batches to the streams of their leaders, and passes the answers back.

A "lane" is one partition's queue of batches, and a "route" is a topic's partitioner with its lanes. "Held" records
wait for their topic's metadata. To "settle" a batch is to have the ledger report its final result. There are two kinds
of windows. A lane's `window` has its batches in flight. A broker's "send window" limits the bytes that are buffered for
it while it throttles the producer; `waiting_sends` has the calls of `send` that wait for capacity in it.

The dispatcher owns the routes, the streams, the producer id, the timer and all their tasks. Everything runs on one
event loop. There is no `await` between a check and the action that depends on it.
"""

import asyncio
import math
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from penstock.client.errors import (
    AccessDeniedError,
    ClientClosedError,
    OutcomeUnknownError,
    UnavailableError,
    access_denied,
    error_of,
    is_retriable,
    is_unknown,
    with_name,
)
from penstock.client.network.catalog import CachedTopicMetadata, LeaderAndEpoch
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.network.session import ClientSession
from penstock.client.producer.accumulator import PartitionBatchQueue, PendingBatch, RecordAccumulator, Waiter
from penstock.client.producer.catch_up import CatchUp
from penstock.client.producer.deliveries import NoLingerCallback
from penstock.client.producer.delivery_clock import DeliveryClock
from penstock.client.producer.first_burst import FirstBurst
from penstock.client.producer.held_records import Held, HeldRecord, MetadataWaitQueue
from penstock.client.producer.ledger import RecordLedger, SingleRecord, begin_run
from penstock.client.producer.options import ACKS, ProducerConfig
from penstock.client.producer.outputs import Outputs
from penstock.client.producer.partitioner import TopicPartitioner
from penstock.client.producer.produce_stream import UNANSWERED_GRACE_MS, LeaderProduceStream, PartitionSendQueue
from penstock.client.producer.send_window import SendWindow
from penstock.client.producer.sequencing import BatchSendResult, InFlightBatchWindow
from penstock.client.producer.waiting_sends import WaitingSends
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import producer_service_pb2 as pb


class ProducerIdRequester:
    """The producer id of an idempotent producer, and the task that asks the cluster until it has a new one.

    `present` is the producer id and epoch, or None. `on_change` is called for a new id, `on_refusal` on an error.
    """

    def __init__(
        self, session: ClientSession, on_change: Callable[[], None], on_refusal: Callable[[PenstockError], None]
    ) -> None:
        self.present: tuple[int, int] | None = None
        self.is_denied = False
        """The last request for an id was denied, because the user may write to no topic."""
        self._session = session
        self._on_change = on_change
        self._on_refusal = on_refusal
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    @property
    def is_renewing(self) -> bool:
        """Whether the client is waiting for a new id."""
        return self._task is not None and not self._task.done()

    def renew(self) -> None:
        """Get a new id. Forget the present one. After `close`, nothing happens: streams may still report their ends."""
        if self._is_closed:
            return
        self.present = None
        self._task = spawn(self._run())
        self._session.restarts.watch(self._task, self._restart)

    async def close(self) -> None:
        """End the task, for good."""
        self._is_closed = True
        if self._task is not None:
            await end_tasks([self._task])

    def _restart(self) -> None:
        if self.present is None and not self.is_renewing:
            self.renew()

    async def _run(self) -> None:
        while self.present is None:
            try:
                answer = await self._session.caller.call(
                    lambda c: c.producer.InitProducer,
                    pb.InitProducerRequest(),
                    pb.InitProducerResponse,
                    CallRetryPolicy(PRODUCER_ID_TIMEOUT_MS),
                )
            except ClientClosedError:
                return  # retries would fail at once, in a loop that never yields to the event loop
            except PenstockError as error:
                self.is_denied = isinstance(error, AccessDeniedError)
                if not (is_retriable(error) or is_unknown(error)):
                    self._on_refusal(error)
                    return
            else:
                self.present = (answer.producer_id, answer.producer_epoch)
                self.is_denied = False
        self._on_change()


EXPIRY_INTERVAL_MS = 100
"""How often deadlines are checked."""
PRODUCER_ID_TIMEOUT_MS = 30_000
STUCK_MS = 1_000
"""When a batch has no answer for this long, the metadata is refreshed from another broker."""
type Done = BatchSendResult[PendingBatch, pb.BatchAppended | pb.RequestResults | None]
_MOVED = frozenset({Reason.NOT_LEADER, Reason.STALE_LEADER_EPOCH})
_GONE = frozenset({Reason.UNKNOWN_TOPIC, Reason.UNKNOWN_PARTITION})


class BufferWaiters:
    """The callers that wait for free memory. Used from one event loop."""

    def __init__(self) -> None:
        self._waiters: list[asyncio.Future[None]] = []

    @property
    def is_anybody_waiting(self) -> bool:
        """Whether somebody waits for memory."""
        return bool(self._waiters)

    async def wait(self) -> None:
        """Wait until `wake` is called."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        await waiter

    def wake(self) -> None:
        """End all waits for memory."""
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._waiters.clear()


class BatchDispatcher:
    """The part of a producer that sends due batches to their leaders and settles them, like Kafka's Sender."""

    def __init__(self, config: ProducerConfig, session: ClientSession, accumulator: RecordAccumulator) -> None:
        self.routes: dict[str, TopicPartitioner] = {}
        """The routes that take records at once."""
        self._known: dict[str, TopicPartitioner] = {}
        """All routes, including those whose held records are still being added."""
        self.fatal: PenstockError | None = None
        """Why the producer cannot send any more: it was fenced, or the cluster refuses it."""
        self.wants_turn = False
        """A batch was filled, so the sending code should yield to the event loop. The producer clears the flag."""
        self.catch_up = CatchUp(session.clock.monotonic_ms, self.deliver, config.linger_ms)
        self.answered_ms = -math.inf
        """When a leader last acknowledged a batch, or until when one has asked the producer to wait."""
        self.ledger = RecordLedger(config)
        self.waiting_sends = WaitingSends(
            self.is_window_full, session.clock.monotonic_ms, lambda error: self.refuse(None, error)
        )
        self._windows: dict[str, SendWindow] = {}
        """By broker address: the limit on buffered bytes that applies while the broker throttles the producer."""
        self._full_at_bytes = sys.maxsize
        """With more than this in the buffer, a send window is full. It is sys.maxsize while no broker throttles."""
        self._config = config
        self._session = session
        self._clock = session.clock
        self.now_ms = session.clock.monotonic_ms
        self._accumulator = accumulator
        self._loop = asyncio.get_running_loop()
        self._streams: dict[str, LeaderProduceStream] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._ids = ProducerIdRequester(session, self._adopted, self._without_id)
        self._delivery_clock = DeliveryClock(
            self.now_ms, config.delivery_timeout_ms, lambda: bool(accumulator.live or self.held.bytes_held)
        )
        accumulator.delivery_now_ms = self._delivery_clock.now_ms
        self._stopped_ms = 0
        """For how long the delivery clock had stood still when the deadlines were last checked."""
        # If a transaction's first burst waited, a bad record would find batches in flight, whose outcome is unknown.
        self.held = MetadataWaitQueue(
            session.metadata,
            self,
            self._delivery_clock,
            config.buffer_bytes,
            config.delivery_timeout_ms,
            awaits_first=not config.is_transactional,
        )
        self.first_burst = FirstBurst(config.buffer_bytes)
        self._retrying: dict[PartitionSendQueue, None] = {}  # the lanes that wait for their time to retry
        self._waits = BufferWaiters()
        self._waits_of_held = BufferWaiters()
        """The waits of held records that found no capacity when their topic became known."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at_ms = 0.0
        self._next_expiry_ms = 0.0
        self._last_attempt = 0

    # -- called by the producer

    def start(self) -> None:
        """Follow the metadata, and get a producer id unless the transaction manager supplies it."""
        self._session.metadata.listeners.append(self._metadata_changed)
        self._session.connections.cluster.on_gone.append(self._start_afresh)
        self._session.restarts.are_needed = lambda: self.unsettled_records() > 0
        if self._config.is_idempotent and not self._config.is_transactional:
            self._ids.renew()

    def begun(self, lane: PartitionSendQueue) -> None:
        """Note that a batch was begun in this lane. The batch before it may be full now."""
        if lane.open is not None:
            self.ledger.enter(lane.open)
        self._session.restarts.resume()
        if (transaction := self.ledger.transaction) is not None:
            transaction.is_used = True
            transaction.partitions[lane.topic_id, lane.partition] = lane.topic
            lane.window.join(*transaction.identity)
        if self._ids.is_denied and not self._ids.is_renewing:
            self._ids.renew()
        if lane.closed:
            self.wants_turn = True
            self._mark(lane)
        is_awaited = lane.open is not None and type(lane.open.waiters[0]) is NoLingerCallback
        if self._config.linger_ms and not is_awaited:
            self._arm(self._clock.monotonic_ms() + self._config.linger_ms)
            return
        self._flush_lanes([lane])
        # The timer checks the deadline later. For a lane without a leader it is needed sooner, to ask for metadata.
        has_leader = lane.stream is not None and lane.stream.trouble is None
        self._arm(self._clock.monotonic_ms() + EXPIRY_INTERVAL_MS if has_leader else self._next_expiry_ms)

    def append(self, route: TopicPartitioner, record: Held, outputs: Outputs | None) -> PartitionSendQueue:
        """Add a record to its lane, and return the lane. Raises the errors of `lane_of` and `append_record`."""
        value, key, headers, timestamp_ms, partition, request_id, waiter = record
        if request_id is not None and key is None and partition is None:  # a repeat must reach the same partition
            partition = partition_of(request_id.encode(), len(route.lanes))
        lane = route.lane_of(key, partition, value)
        if lane.open is None:
            self.check_loop()
        is_new = self._accumulator.append_record(lane, key, value, headers, timestamp_ms, waiter, request_id=request_id)
        if outputs is not None:
            begin_run(lane.open or lane.closed[-1], outputs)
        if is_new:
            self.begun(lane)
        if request_id is not None:  # the log stores it as a batch of its own, so lingering would gain nothing
            self._flush_lanes([lane])
        return lane

    def hold(self, topic: str, record: Held, outputs: Outputs) -> None:
        """Keep a record, and those that follow it, until its topic is looked up.

        Raises as `check_loop` and `MetadataWaitQueue.hold` do.
        """
        self.check_loop()
        held = self.held.hold(topic, record)
        held.belongs_to(outputs)
        self.ledger.enter(held)
        self.routes.pop(topic, None)
        if self.held.bytes_held > self.held.full_at_bytes:
            self.first_burst.begin()
        self._session.restarts.resume()

    def check_loop(self) -> None:
        """Raise ClientClosedError in another event loop than the producer's."""
        self._session.check_loop("producer")

    def end_linger(self, topic: str, key: bytes | None, partition: int | None) -> None:
        """Mark the batch with the latest record of this topic, key and partition as due."""
        route = self.routes.get(topic)
        if route is None:
            self.held.end_linger(topic)
        elif key is None or partition is not None:
            self._flush_lanes([route.last_lane(partition)])
        else:
            self._flush_lanes([route.lane_of(key, None, None)])

    def is_window_full(self) -> bool:
        """Whether more is buffered than can be sent soon: to a throttling broker, or at the start. Thread-safe."""
        return self._accumulator.used_bytes > self._full_at_bytes or self.held.bytes_held > self.held.full_at_bytes

    def wait_for_window(self, take: Callable[[], None]) -> asyncio.Future[None]:
        """See WaitingSends.add_send. The timer reviews the window meanwhile, however long batches may linger."""
        self.check_loop()
        self._arm(self._next_expiry_ms)
        return self.waiting_sends.add_send(take)

    async def wait_for_capacity(self) -> None:
        """Return when memory is free. Lets the event loop run in any case."""
        self.check_loop()
        if self._has_capacity():
            self.wants_turn = True
            await self.take_turn()
            return
        self.flush_open()
        await self._waits.wait()

    async def wait_for_memory(self) -> None:
        """See MetadataWaitQueueOwner."""
        self.flush_open()
        await self._waits_of_held.wait()

    async def flush(self) -> None:
        """Return when all records that were sent before have a result."""
        self.check_loop()
        self.waiting_sends.take_all()
        await self.ledger.entered()
        for batch in self._accumulator.live:  # a signal handler may have raised in the `send` that began it
            self.ledger.enter(batch)
        await self.deliver()

    async def deliver(self) -> None:
        """Send the accepted records without lingering, and return when they have results."""
        self.flush_open()
        await self.ledger.settled()

    async def take_turn(self) -> None:
        """Yield to the event loop if a batch is full, or if the sender has kept the loop from running."""
        wants_turn, self.wants_turn = self.wants_turn, False
        blocked_ms = self.catch_up.blocked_ms() if self._clock.monotonic_ms() >= self.catch_up.due_ms else 0
        if blocked_ms:
            if not self._known:  # the first topic becomes known in these turns
                self.first_burst.begin()
            with self.first_burst:
                await self.catch_up.wait(blocked_ms)
        elif wants_turn:
            with self.first_burst:
                await asyncio.sleep(0)

    def end_all_lingering(self) -> None:
        """Begin to send all records that are in batches, or that wait for the send window."""
        self.waiting_sends.take_all()
        self.flush_open()

    def give_up(self, error: PenstockError) -> None:
        """Drop all records accepted so far, because the transaction is aborted. Those without a result fail."""
        self.held.refuse_all(error)
        for lane in dict.fromkeys(batch.lane for batch in self._accumulator.live):
            if isinstance(lane, PartitionSendQueue):
                self._abort_lane(lane, error)

    async def finish(self) -> None:
        """With acks none: return when the brokers have read everything that was written."""
        if self._config.acks == "none" and self._streams:
            await asyncio.gather(*(stream.finish() for stream in self._streams.values()))

    def unsettled_records(self) -> int:
        """Return the number of records without a result."""
        return self.ledger.unsettled_records()

    def hindrance(self) -> str:
        """Say why records wait, if that is known."""
        errors = [stream.hindrance() for stream in self._streams.values()]
        return next((error.message for error in errors if error is not None), "")

    def disown(self) -> None:
        """Stop sending, without reporting results. This is a forked child, and the records belong to its parent."""
        self._session.restarts.close()
        self._session.connections.is_disowned = self.held.is_closed = True
        for stream in self._streams.values():
            stream.disown()
        self._delivery_clock.close()
        if self._timer is not None:
            self._timer.cancel()

    def refuse(self, waiter: Waiter, error: PenstockError, outputs: Outputs | None = None) -> None:
        """Report the failure of a record that has no entry in the ledger."""
        record = SingleRecord(waiter)
        if outputs is not None:
            record.belongs_to(outputs)
        self.ledger.settle(record, None, error)

    async def end(self, error: PenstockError) -> None:
        """End all tasks. Records without a result fail with `error`, or as unknown if they may have been appended."""
        if self._metadata_changed in self._session.metadata.listeners:
            self._session.metadata.listeners.remove(self._metadata_changed)
        await self._ids.close()
        self.held.refuse_all(error)
        await self.held.close()
        await end_tasks(self._tasks)
        self._fail(error)
        self._delivery_clock.close()
        if self._timer is not None:
            self._timer.cancel()

    # -- called by streams (ProduceStreamListener)

    def next_attempt(self) -> int:
        """See ProduceStreamListener."""
        self._last_attempt += 1
        return self._last_attempt

    def answered(self, lane: PartitionSendQueue, attempt: int, result: pb.BatchResult) -> None:
        """See ProduceStreamListener."""
        if result.HasField("appended"):
            self._after(lane, lane.window.appended(attempt, result.appended))
            return
        if result.HasField("requests"):
            self._after(lane, lane.window.appended(attempt, result.requests))
            return
        error = with_name(error_of(result.error), lane.topic_id, lane.topic)
        metadata = self._session.metadata
        if error.reason in _MOVED:
            metadata.learn_leader(lane.topic_id, lane.partition, error.metadata)
        elif error.reason in _GONE and metadata.catalog.topic_of(lane.topic_id) is not None:
            # Either this broker does not know the new topic yet, or we do not know of its deletion yet.
            error = UnavailableError(Reason.METADATA_BEHIND, str(error), error.metadata)
            metadata.refresh_soon(lane.topic)
        elif isinstance(error, UnavailableError | OutcomeUnknownError):
            metadata.refresh_soon(lane.topic)
        self._after(lane, lane.window.failed(attempt, error, self._clock.monotonic_ms()))

    def written(self, lane: PartitionSendQueue, attempt: int) -> None:
        """See ProduceStreamListener."""
        self._after(lane, lane.window.appended(attempt, None))

    def lost(self, lanes: Iterable[PartitionSendQueue], error: PenstockError, last_read: int | None) -> None:
        """See ProduceStreamListener.

        If a leader refuses the client, the batches are retried once, since the token may have been renewed.
        """
        self._session.metadata.refresh_soon()
        for lane in lanes:
            is_final = error.outcome is Outcome.DEFINITE and lane.window.failed_before(error.reason)
            self._after(lane, lane.window.lost(error, self._clock.monotonic_ms(), last_read))
            if is_final:
                self._abort_lane(lane, error)

    def told_to_wait(self, address: str, wait_ms: int) -> None:
        """See ProduceStreamListener."""
        now_ms = self._clock.monotonic_ms()
        self.answered_ms = max(self.answered_ms, now_ms + wait_ms)
        self._windows[address].on_wait(now_ms, wait_ms)
        # If a limit is in force already, the timer reviews it soon enough.
        if self._full_at_bytes == sys.maxsize:
            self._review_windows(now_ms)

    def unreachable(self) -> None:
        """See ProduceStreamListener."""
        self._session.metadata.refresh_soon()

    # -- called by the held records (MetadataWaitQueueOwner)

    def begin_route(self, known: CachedTopicMetadata) -> TopicPartitioner:
        """See MetadataWaitQueueOwner."""
        route = self._known.get(known.name)
        # A route that was begun and never opened may have sent records. New lanes would repeat its sequence numbers.
        if route is None or route.topic_id != known.topic_id:
            route = TopicPartitioner(known.topic_id, known.name, self._accumulator, self._session.rng)
            self._known[known.name] = route
        self._lead(route, known.partitions)
        return route

    def put(self, route: TopicPartitioner, record: HeldRecord) -> None:
        """See MetadataWaitQueueOwner."""
        lane = self.append(route, record.fields, record.outputs)
        batch = lane.open or lane.closed[-1]
        batch.deadline_ms = min(batch.deadline_ms, record.deadline_ms)
        if self.ledger.move(record, batch) and not batch.due:
            self._flush_lanes([lane])

    def refuse_held(self, record: HeldRecord, error: PenstockError) -> None:
        """See MetadataWaitQueueOwner."""
        self.ledger.settle(record, None, error)

    def open_route(self, route: TopicPartitioner) -> None:
        """See MetadataWaitQueueOwner."""
        self.routes[route.topic] = route

    def flush_route(self, route: TopicPartitioner) -> None:
        """See MetadataWaitQueueOwner."""
        self._flush_lanes(route.lanes)

    def is_cluster_away(self) -> bool:
        """See MetadataWaitQueueOwner."""
        return self._session.connections.have_all_failed()

    # -- results

    def _after(self, lane: PartitionSendQueue, settled: list[Done]) -> None:
        """Report the results, then send what the lane can send now."""
        if settled:
            for batch, _, error in settled:
                if error is not None and batch.request_ids:
                    if lane.open is not None and lane.open.request_ids:
                        self._accumulator.close(lane)
                    settled = [*settled, *lane.window.give_up_request_ids(error)]
                    break
            if lane.stream is not None:
                for batch, _, error in settled:
                    self._windows[lane.stream.address].answered_bytes += batch.memory_bytes if error is None else 0
            self._settle(settled, append_time=lane.append_time)
        window = lane.window
        if window.waits_to_retry and window.retry_at_ms > self._clock.monotonic_ms():
            self._retrying[lane] = None
            self._arm(window.retry_at_ms)
        elif lane.open is not None or not window.is_empty:
            self._mark(lane)
        if window.needs_producer and not (self._ids.is_renewing or self.fatal or self._config.is_transactional):
            self._ids.renew()

    def _settle(self, settled: list[Done], *, append_time: bool) -> None:
        fenced: PenstockError | None = None
        now_ms = self._clock.monotonic_ms()
        for batch, answer, error in settled:
            self.first_burst.settled(batch)
            self._accumulator.release(batch)
            if error is None:
                self.answered_ms = max(self.answered_ms, now_ms)
            if error is not None and error.reason is Reason.PRODUCER_FENCED and self.ledger.transaction is None:
                fenced = error
            self.ledger.settle(batch, answer, error, append_time=append_time)
            if error is not None and batch.request_ids:
                self.held.give_up_request_ids(batch.lane.topic, error)
        self.memory_freed()
        if fenced is not None and self.fatal is None:
            self._fail(fenced)

    def _fail(self, error: PenstockError) -> None:
        """Stop sending for good. All records without a result fail."""
        self.fatal = error
        self.held.refuse_all(error)
        for route in list(self._known.values()):
            self._abort(route, error)
        self._waits.wake()
        self._waits_of_held.wake()

    def _start_afresh(self, error: PenstockError) -> None:
        """Drop the former cluster's state. In the next one, this producer id may be in use and cause duplicates."""
        self.held.refuse_all(error)
        for route in list(self._known.values()):
            self._abort(route, error)
        if self._ids.present is not None:
            self._ids.renew()

    def _abort(self, route: TopicPartitioner, error: PenstockError) -> None:
        self.routes.pop(route.topic, None)
        self._known.pop(route.topic, None)
        route.is_closed = True
        for lane in route.lanes:
            self._abort_lane(lane, error)

    def _abort_lane(self, lane: PartitionSendQueue, error: PenstockError) -> None:
        self._accumulator.close(lane)
        self._retrying.pop(lane, None)
        if lane.stream is not None:
            lane.stream.forget(lane)
        self._settle(lane.window.abort(error), append_time=False)

    def _has_capacity(self) -> bool:
        has_memory = self._accumulator.has_capacity() and self.held.bytes_held <= self._config.buffer_bytes * 3 // 4
        return has_memory and not self.is_window_full()

    def memory_freed(self) -> None:
        """See MetadataWaitQueueOwner. Also called when a batch has a result."""
        self._waits_of_held.wake()
        if self.waiting_sends:
            self.waiting_sends.resume()
        if self._waits.is_anybody_waiting and self._has_capacity():
            self._waits.wake()

    # -- time

    def _arm(self, at_ms: float) -> None:
        """Set the timer to this time, unless it fires earlier anyway."""
        at_ms = math.ceil(at_ms)  # the clock counts whole ms, so a fraction would fire too early, many times
        if self._timer is not None:
            if self._timer_at_ms <= at_ms:
                return
            self._timer.cancel()
        self._timer_at_ms = at_ms
        self._timer = self._loop.call_later(max(0.0, at_ms - self._clock.monotonic_ms()) / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        now_ms = self._clock.monotonic_ms()
        for lane in self._accumulator.take_due(now_ms):
            if isinstance(lane, PartitionSendQueue):
                self._mark(lane)
        for retrying in [lane for lane in self._retrying if lane.window.retry_at_ms <= now_ms]:
            del self._retrying[retrying]
            self._mark(retrying)
        if now_ms >= self._next_expiry_ms:
            self._next_expiry_ms = now_ms + EXPIRY_INTERVAL_MS
            self._expire(now_ms)
            self._review_windows(now_ms)
            if self.waiting_sends:  # no record can join the lingering batches, and they may fill the window
                self._flush_lanes(list(self._accumulator.lingering))
        if self._accumulator.live:
            self._arm(self._next_expiry_ms)
        due_ms = self._accumulator.next_due_ms()
        if due_ms is not None:
            self._arm(due_ms)
        for lane in self._retrying:
            self._arm(lane.window.retry_at_ms)

    def _review_windows(self, now_ms: float) -> None:
        """Set `_full_at_bytes`, so that the buffer may grow only by what is free in the fullest send window.

        What is free in a window is its size minus the buffered batches for its broker.
        """
        sizes = ((address, window.review(now_ms)) for address, window in self._windows.items())
        free_bytes = {address: size for address, size in sizes if size is not None}
        for batch in self._accumulator.live if free_bytes else ():
            stream = batch.lane.stream if isinstance(batch.lane, PartitionSendQueue) else None
            if stream is not None and stream.trouble is None and stream.address in free_bytes:
                free_bytes[stream.address] -= batch.memory_bytes
        was_limited = self._full_at_bytes != sys.maxsize
        self._full_at_bytes = (
            max(0, self._accumulator.used_bytes + min(free_bytes.values())) if free_bytes else sys.maxsize
        )
        if was_limited:
            self.memory_freed()

    def _expire(self, now_ms: float) -> None:
        """Fail the batches whose delivery timeout is over, and look after streams that are silent or unreachable."""
        live, stopped_before_ms = self._accumulator.live, self._stopped_ms
        self._stopped_ms = self._delivery_clock.stopped_ms()
        overdue = {batch.lane for batch in live if batch.deadline_ms <= now_ms - self._stopped_ms}
        for lane in dict.fromkeys(batch.lane for batch in live):
            if not isinstance(lane, PartitionSendQueue):
                continue
            if lane in overdue:
                self._expire_lane(lane, now_ms)
            if lane.stream is None or lane.stream.trouble is not None:
                self._await_leader(lane)
            if (route := self._known.get(lane.topic)) is not None and route.sticky is lane:
                route.leave_if_failing()
        for stream in self._streams.values():
            stream.was_blocked(self._stopped_ms - stopped_before_ms)
            if stream.silence_ms() > self._config.request_timeout_ms + UNANSWERED_GRACE_MS:
                stream.break_off()
            elif stream.is_stuck(STUCK_MS):
                self._session.metadata.refresh_soon()

    def _expire_lane(self, lane: PartitionSendQueue, now_ms: float) -> None:
        if lane.open is not None and lane.open.deadline_ms <= now_ms - self._stopped_ms:
            self._accumulator.close(lane)
        trouble = None if lane.stream is None else lane.stream.hindrance()
        if settled := lane.window.expire(now_ms, trouble, self._stopped_ms):
            self._after(lane, settled)

    # -- leaders

    def _await_leader(self, lane: PartitionSendQueue) -> None:
        """Handle a lane without a reachable leader. Only new metadata can name another one."""
        refusal = self._session.metadata.refusal
        if refusal is not None:
            self._abort_lane(lane, refusal)
        self._session.metadata.refresh_soon(lane.topic)

    def _mark(self, lane: PartitionSendQueue) -> None:
        """Wake the lane's stream, so that it sends what the lane has ready."""
        if lane.stream is not None:
            lane.stream.mark(lane)

    def flush_open(self) -> None:
        """Send the batches that linger."""
        self._flush_lanes([batch.lane for batch in self._accumulator.live])

    def _flush_lanes(self, lanes: Sequence[PartitionBatchQueue]) -> None:
        self._accumulator.flush(lanes)
        for lane in lanes:
            if isinstance(lane, PartitionSendQueue):
                self._mark(lane)

    def _metadata_changed(self, names: Iterable[str]) -> None:
        topics = self._session.metadata.catalog.topics
        for route in filter(None, map(self._known.get, names)):
            known, denial = topics.get(route.topic), self._session.metadata.denial(route.topic)
            if denial is not None:
                self._refuse_unsent(route, denial)
            elif known is None or known.topic_id != route.topic_id:
                self._abort(route, self._session.metadata.missing(route.topic))
            else:
                self._lead(route, known.partitions)

    def _refuse_unsent(self, route: TopicPartitioner, denial: PenstockError) -> None:
        """Fail the lanes with nothing in flight. The route stays: its sequence numbers are needed if access returns.

        The leaders refuse batches in flight and later ones, which makes it certain that those were not appended.
        """
        for lane in route.lanes:
            if not lane.window.under_way:
                self._abort_lane(lane, denial)

    def _lead(self, route: TopicPartitioner, leaders: tuple[LeaderAndEpoch, ...]) -> None:
        """Give the route a lane for each partition, and connect each lane to the stream of its leader."""
        known = self._session.metadata.catalog.topics[route.topic]
        for partition in range(len(route.lanes), len(leaders)):
            lane = PartitionSendQueue(route.topic_id, route.topic, partition)
            lane.window = InFlightBatchWindow(
                lane.closed,
                Backoff(self._session.rng),
                idempotent=self._config.is_idempotent,
                max_in_flight=self._config.max_in_flight,
                transactional=self._config.is_transactional,
            )
            if self._ids.present is not None:
                lane.window.adopt(*self._ids.present)
            route.add_lane(lane)
        route.require_keys(known.compacted)
        for lane, leadership in zip(route.lanes, leaders, strict=False):
            lane.append_time, lane.lacks_replicas = known.append_time, lane.partition in known.lacking_replicas
            self._accumulator.fit(lane, known.max_batch_bytes)
            if leadership.leader_epoch >= lane.leader_epoch:
                self._follow(lane, leadership)
        route.leave_if_failing()

    def _follow(self, lane: PartitionSendQueue, leadership: LeaderAndEpoch) -> None:
        """Move a lane to this leader. With idempotence, its attempts at another broker count as lost."""
        address = self._session.metadata.catalog.leader_address(leadership)
        stream = self._stream_to(address) if address is not None else None
        if stream is lane.stream and leadership.leader_epoch == lane.leader_epoch:
            return
        old_stream, lane.stream = lane.stream, stream
        lane.leader_epoch = leadership.leader_epoch
        lane.window.retry_now()
        self._retrying.pop(lane, None)
        settled: list[Done] = []
        if old_stream is not None and old_stream is not stream and self._config.is_idempotent:
            old_stream.forget(lane)
            message = f"the leader of {lane.topic}-{lane.partition} changed before it answered"
            settled = lane.window.lost(OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, message), self._clock.monotonic_ms())
            lane.window.retry_now()
        self._after(lane, settled)

    def _stream_to(self, address: str) -> LeaderProduceStream:
        stream = self._streams.get(address)
        if stream is None:
            template = pb.ProduceRequest(acks=ACKS[self._config.acks], names_partitions=self._config.is_transactional)
            template.timeout.FromMilliseconds(self._config.request_timeout_ms)
            stream = LeaderProduceStream(address, self, self._accumulator, template, self._clock)
            self._streams[address] = stream
            self._windows[address] = SendWindow(self._config.delivery_timeout_ms)
            self._run(stream)
        return stream

    def _run(self, stream: LeaderProduceStream) -> None:
        self._tasks.append(spawn(stream.run(self._session.connections, self._session.rng)))
        self._session.restarts.watch(self._tasks[-1], partial(self._run_again, stream))

    def _run_again(self, stream: LeaderProduceStream) -> None:
        self._tasks = [task for task in self._tasks if not task.done()]
        self._run(stream)
        stream.interrupted()

    def _without_id(self, error: PenstockError) -> None:
        """Handle the refusal of a producer id. A denial is not fatal: the user gets an id once an ACL allows writes."""
        if not self._ids.is_denied:
            self._fail(error)
            return
        for route in self._known.values():
            for lane in route.lanes:
                if lane.window.needs_producer:
                    user = error.metadata.get("user", "")  # missing if a gateway, not a node, has refused
                    self._abort_lane(lane, access_denied(user, "WRITE", route.topic) if user else error)

    def _adopted(self) -> None:
        """Give the new producer id to the lanes that wait for one."""
        if self._ids.present is None:
            return
        for route in self._known.values():
            for lane in route.lanes:
                if lane.window.needs_producer:
                    lane.window.adopt(*self._ids.present)
                    self._mark(lane)
