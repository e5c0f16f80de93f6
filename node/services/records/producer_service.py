"""ProducerService: the gRPC API for writing. Produce streams encoded batches; Publish takes plain records.

A Produce stream has a reader, which passes each batch to its partition, and a writer. Results that arrive while the
writer is sending go into its next response together. Only the header of a batch is read, except for compacted topics
and those that check schemas (`validation`).
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from math import ceil
from time import perf_counter
from typing import Any, NamedTuple

import grpc
from google.protobuf.message import Message

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.cluster.producer_ids import ProducerIdManager
from penstock.node.coordinators.transaction.owners import UnknownProducerIdOwnerError
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.reauthorization import REAUTHORIZATION
from penstock.node.guard.quotas.accounts import LONGEST_PAUSE_S
from penstock.node.guard.quotas.interceptor import connected
from penstock.node.guard.quotas.meter import UNLIMITED, QuotaManager, QuotaMeter
from penstock.node.guard.quotas.rules import PRODUCED
from penstock.node.guard.quotas.throttling import paid, turn_to_write
from penstock.node.network.in_flight_limit import InFlightLimit, Reservation
from penstock.node.network.loop_grpc.budgeted_call import budgeted, set_aside
from penstock.node.network.stall_detector import Key
from penstock.node.network.stalled_writes import Write
from penstock.node.partitions import AppendRequest, AppendResult, Done, Partition
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.process.counters import GRPC
from penstock.node.process.wakeup import Wakeup
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.validation import check_transactions, validate_batch
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_fast_path import PublishFastPath
from penstock.node.services.records.request_batches import (
    Outcomes,
    append_in_order,
    read_request_batches,
    stamped,
    validated,
)
from penstock.node.services.rpc.readdressing import LISTENER, readdressed
from penstock.node.services.rpc.status import Context
from penstock.node.settings.config import NodeLimits
from penstock.protocol.batch import BatchHeader
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.limits import MAX_REQUEST_BATCHES
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import common_pb2
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.access_service_pb2 import OPERATION_WRITE, RESOURCE_TYPE_TOPIC

_log = logging.getLogger("penstock.node.services.records.producer_service")

# ---- The messages of a Produce stream. A request is read into tuples, whose fields are quicker to get.

_Outcome = AppendResult | PenstockError | Outcomes
type Result = tuple[int, _Outcome]
"""A batch's number and its result."""


class ProduceRequestBatch(NamedTuple):
    """A batch of a request."""

    batch_number: int
    topic_id: bytes
    partition: int
    expected_offset: int | None
    leader_epoch: int | None
    batch: bytes
    requests: bytes = b""


class ProduceStreamRequest(NamedTuple):
    """A decoded request of a Produce stream."""

    acks: int
    timeout: tuple[int, int] | None
    """Seconds and nanoseconds."""
    batches: list[ProduceRequestBatch]
    names_partitions: bool
    """Whether the producer will list its partitions when it ends the transaction (`AppendRequest.is_named`)."""


def read_request(data: bytes) -> ProduceStreamRequest:
    """Return a request. Raises DecodeError, and INVALID_ARGUMENT for too many batches."""
    request = twin.ProduceRequest.FromString(data)
    found = request.batches
    if len(found) > MAX_REQUEST_BATCHES:
        text = f"the message has {len(found)} batches, but the limit is {MAX_REQUEST_BATCHES}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    batches = []
    for one in found[:]:
        expected = one.expected_offset if one.HasField("expected_offset") else None
        epoch = one.leader_epoch if one.HasField("leader_epoch") else None
        fields = (one.batch_number, one.topic_id, one.partition, expected, epoch, one.batch, one.requests)
        batches.append(new(ProduceRequestBatch, fields))
    timeout = ((given := request.timeout).seconds, given.nanos) if request.HasField("timeout") else None
    return new(ProduceStreamRequest, (request.acks, timeout, batches, request.names_partitions))


def write_response(results: Iterable[Result], pause_ms: int, quota: str, queue_ms: int) -> bytes:
    """Return a serialized ProduceResponse, with the results in their order."""
    response = pb.ProduceResponse()
    if pause_ms:
        response.throttle_time_ms, response.quota = pause_ms, quota
    if queue_ms:
        response.queue_time_ms = queue_ms
    add = response.results.add
    for batch_number, outcome in results:
        result = add()
        result.batch_number = batch_number
        if isinstance(outcome, list):
            for index, one in enumerate(outcome):
                _set_outcome(result.requests.results.add(index=index), one)
        else:
            _set_outcome(result, outcome)
    return response.SerializeToString()


def _set_outcome(result: pb.BatchResult | pb.RequestResult, outcome: AppendResult | PenstockError) -> None:
    if isinstance(outcome, AppendResult):
        appended: Any = result.appended  # the durability is a plain int
        (
            appended.base_offset,
            appended.leader_epoch,
            appended.append_time_ms,
            appended.log_start_offset,
            appended.durability,
            appended.duplicate,
        ) = outcome
    else:
        result.error.CopyFrom(to_status(outcome))


def _weight(outcome: _Outcome) -> int:
    """Return for how many refusals a result counts while it waits for its client."""
    return len(outcome) if isinstance(outcome, list) else isinstance(outcome, PenstockError)


# ---- The service

SERVICE = "penstock.v1.ProducerService"
RESULTS_PER_RESPONSE = 10_000
MAX_RESULTS = 2_000
MAX_REFUSALS = 200
"""A stream is not read while more results than this wait for its client. An error takes ten times the memory."""
ALIVE_S = 1.0
"""While a request waits for memory, the client gets a response at this interval, which shows that the node is alive,
and states the expected wait. A request that is expected to wait longer than this gets the first one at once."""


_ACKS = frozenset({common_pb2.ACKS_NONE, common_pb2.ACKS_LEADER, common_pb2.ACKS_ALL})


class _ProduceRequestOptions(NamedTuple):
    """Values that all batches of a request share, in the order of AppendRequest."""

    acks: int
    now_ms: int
    deadline_ms: int
    is_named: bool


class _UnansweredBatch(NamedTuple):
    """A batch of a stream, from its append until its result."""

    batch_number: int
    acks: int
    topic_id: bytes
    partition: int


class ProducerService:
    """The gRPC handlers for Produce, Publish and producer ids."""

    def __init__(
        self,
        locator: PartitionLocator,
        publisher: PublishHandler,
        producer_ids: ProducerIdManager,
        limits: NodeLimits,
        quotas: QuotaManager = UNLIMITED,
        fast_path: PublishFastPath | None = None,
    ) -> None:
        """Without `fast_path`, each call of Publish passes the interceptors."""
        self._fast_path = fast_path
        self._locator = locator
        self._publisher = publisher
        self._producer_ids = producer_ids
        self._limits = limits
        self._quotas = quotas

    async def init_producer(self, request: pb.InitProducerRequest, context: Context) -> pb.InitProducerResponse:
        """Allocate an unused producer id, for a caller that may write to some topic (KIP-679)."""
        del request
        PERMISSIONS.get().check_some(OPERATION_WRITE, RESOURCE_TYPE_TOPIC)
        return pb.InitProducerResponse(producer_id=await self._producer_ids.next(context.time_remaining()))

    async def produce(self, request_iterator: Any, context: Context) -> None:
        """Serve one stream until the client ends it."""
        del request_iterator
        with connected(self._quotas, context) as meter:
            await ProduceStreamHandler(context, self._locator, self._publisher.unanswered, self._limits, meter).run()

    async def publish(self, request: pb.PublishRequest, context: Context) -> pb.PublishResponse:
        """Append plain records, on this node or on the leaders of their partitions."""
        if self._fast_path is not None:
            self._fast_path.authorize_further(request, context)
        return await self._publisher.publish(request, context.time_remaining(), budgeted(context))

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the service for a server. The messages of Produce are tuples, which keep batches as bytes."""
        respond: Callable[[Message], bytes] = lambda message: message.SerializeToString()  # noqa: E731
        return grpc.method_handlers_generic_handler(
            SERVICE,
            {
                "InitProducer": grpc.unary_unary_rpc_method_handler(
                    self.init_producer, pb.InitProducerRequest.FromString, respond
                ),
                "Produce": grpc.stream_stream_rpc_method_handler(self.produce, read_request, None),
                "Publish": grpc.unary_unary_rpc_method_handler(self.publish, pb.PublishRequest.FromString, respond),
            },
        )


class _StreamAdmission:
    """The waits of a stream's requests for the quota, the budget of stalled writes and the node's limit.

    A client that waits is told so: `_changed` is set when there is a pause or a queue time to report.
    """

    def __init__(self, context: Context, limit: InFlightLimit, meter: QuotaMeter, user: str, changed: Wakeup) -> None:
        self._context, self._limit, self._user, self._changed = context, limit, user, changed
        self.meter = meter  # the client's quotas; `is_noted` says whether usage must be recorded
        self.pause_ms = self.queue_ms = 0  # not yet reported to the client
        self.quota = ""  # the quota that caused the pause

    async def reserve(self, stream: object, request: ProduceStreamRequest, unanswered_bytes: int) -> Reservation:
        """Wait until the client's quotas allow a request, and the node admits it."""
        size = sum([len(item.batch or item.requests) for item in request.batches])
        if self.meter.is_noted:
            await turn_to_write(self.meter, size, self._tell_pause)
        if self._limit.stalled.is_active and request.acks == common_pb2.ACKS_ALL and request.batches:
            keys = {(item.topic_id, item.partition): None for item in request.batches}
            await self._wait_for_budget(Write(stream, tuple(keys), self._user, size))
        reservation = Reservation(self._limit, size, unanswered_bytes)
        if not reservation.is_in_limit:
            if not reservation.is_small and self._limit.queue_time_s() >= ALIVE_S:
                self.tell_queue_time()
            await reservation.wait(self.tell_queue_time, ALIVE_S)
        return reservation

    async def _wait_for_budget(self, request: Write) -> None:
        """Wait while a request has batches for stalled partitions that do not fit. Each is charged once it begins."""
        stalled = self._limit.stalled
        admitted = stalled.admit(request, only_if_led=True)
        try:
            while not admitted.done():
                set_aside(self._context)
                await asyncio.wait((admitted,), timeout=ALIVE_S)
                if not admitted.done():
                    self.tell_queue_time()
        finally:
            stalled.release(request.id)

    async def charge(self, busy_s: float) -> None:
        """Charge a request to the quota, and read no more while the client is above it, so flow control slows it."""
        self.meter.count_request()
        self.meter.charge_time(busy_s)
        await paid(self.meter, PRODUCED, self._tell_pause)

    def tell_queue_time(self) -> None:
        """Tell the client that the node is alive, and for how long the request may still wait."""
        self.queue_ms = ceil(1000 * min(max(self._limit.queue_time_s(), ALIVE_S), LONGEST_PAUSE_S))
        self._changed.set()

    def _tell_pause(self, pause_s: float, quota: str) -> None:
        """Tell the client that a quota throttles it, and release the request's memory reservations meanwhile."""
        set_aside(self._context)
        self.pause_ms, self.quota = ceil(1000 * min(pause_s, LONGEST_PAUSE_S)), quota
        self._changed.set()


class ProduceStreamHandler:
    """One Produce stream: its unanswered batches, and the results to send."""

    def __init__(
        self,
        context: Context,
        locator: PartitionLocator,
        unanswered: InFlightLimit,
        limits: NodeLimits,
        meter: QuotaMeter,
    ) -> None:
        """`unanswered` is the node's limit, which all streams share."""
        self._context, self._call = context, budgeted(context)
        """`_call` holds the request's memory in the node's budget. It is None with grpcio."""
        self._locator, self._limits = locator, limits
        self._schemas = locator.schemas
        self._permissions, self._listener = PERMISSIONS.get(), LISTENER.get()
        self._is_guarded = not self._permissions.is_open
        self._reauthorization = REAUTHORIZATION.get()
        """Ends the stream when its credentials expire. Its `told` goes into that error, with the last batch taken."""
        if self._reauthorization is not None:
            self._reauthorization.told["last_batch"] = "none"
        self._changed = Wakeup()
        """Set when there is something to send."""
        user = self._permissions.identity.known_user
        self._admission = _StreamAdmission(context, unanswered, meter, user, self._changed)
        self._stalled = unanswered.stalled
        self._in_flight: dict[Reservation, _UnansweredBatch] = {}
        """Not by their numbers, which a client may repeat."""
        self._unanswered_bytes = 0
        self._may_read = Wakeup()
        """Set when the unanswered bytes fall below the stream's limit, and when results are sent."""
        self._results: list[Result] = []
        self._refusals = 0  # the `_weight` of the results
        self._requests: set[asyncio.Task[_Outcome]] = set()  # these append batches with request ids
        self._ended = False

    async def run(self) -> None:
        """Read and append until the client half-closes the stream, then answer the remaining batches."""
        writer = asyncio.create_task(self._write())
        if self._call is not None:
            self._call.on_wait = self._admission.tell_queue_time
        self._stalled.senders[self] = None
        try:
            await self._read()
            self._ended = True
            self._changed.set()
            await writer
        finally:
            self._ended = True
            self._leave_if_done()
            for task in (writer, *self._requests):
                task.cancel()

    def _leave_if_done(self) -> None:
        """The batches of a stream that has broken still count, and their partitions may stall."""
        if not self._in_flight:
            self._stalled.senders.pop(self, None)

    def awaited(self) -> set[Key]:
        """See Sender."""
        return {(one.topic_id, one.partition) for one in self._in_flight.values() if one.acks == common_pb2.ACKS_ALL}

    def on_check(self, stalled: set[Key]) -> None:
        """See Sender."""
        self._transfer(len(self._in_flight), stalled.__contains__)

    def _transfer(self, count: int, is_stalled: Callable[[Key], bool]) -> None:
        """Of the latest `count` batches, move those for stalled partitions out of the node's limit."""
        user = self._permissions.identity.known_user
        for reservation, batch in islice(reversed(self._in_flight.items()), count):
            key = batch.topic_id, batch.partition
            if batch.acks == common_pb2.ACKS_ALL and is_stalled(key):
                reservation.transfer(key, user)

    async def _read(self) -> None:
        while True:
            request = await self._context.read()
            if request is grpc.aio.EOF:
                return
            reservation = await self._admission.reserve(self, request, self._unanswered_bytes)
            began_s = perf_counter()
            try:
                if self._reauthorization is not None and request.batches:
                    self._reauthorization.check()
                    self._reauthorization.told["last_batch"] = str(request.batches[-1].batch_number)
                await self._take(request, reservation)
            except BaseException:
                reservation.suspend()  # it has the bytes of the batches that have not begun
                raise
            if self._stalled.is_active:
                self._transfer(len(request.batches), self._stalled.is_stalled)
            del request  # an idle stream would keep it
            if self._call is not None:
                self._call.release()
            if self._admission.meter.is_noted:
                await self._admission.charge(perf_counter() - began_s)
            while self._unanswered_bytes > self._limits.produce_stream_bytes or len(self._results) > MAX_RESULTS:
                await self._may_read.wait()

    async def _take(self, request: ProduceStreamRequest, reservation: Reservation) -> None:
        """Append the batches of a request. What they share is checked once."""
        options: _ProduceRequestOptions | PenstockError
        try:
            options = self._check(request)
        except PenstockError as error:
            options = error.with_traceback(None)  # a traceback would form a cycle and keep the request
        for item in request.batches:
            if self._refusals > MAX_REFUSALS:
                await self._wait_for_client(reservation)
            own = reservation.split(len(item.batch or item.requests))
            fields = item.batch_number, request.acks, item.topic_id, item.partition
            self._in_flight[own] = new(_UnansweredBatch, fields)
            self._unanswered_bytes += own.size
            done = partial(self._done, own)
            if isinstance(options, PenstockError):
                done(self._locator.explain(options, item.topic_id, item.partition))
                continue
            if item.requests:
                await self._begin_requests(options, item, done)
                continue
            try:
                self._append(options, item, done)
            except UnknownProducerIdOwnerError as error:
                await self._append_later(partial(self._append, options, item, done), error.header, item, done)
            except PenstockError as error:
                done(self._locator.explain(error, item.topic_id, item.partition))

    async def _begin_requests(
        self, options: _ProduceRequestOptions, item: ProduceRequestBatch, done: Callable[[_Outcome], None]
    ) -> None:
        """Append batches with request ids in a task, because other partitions must not wait for its reads."""
        if item.batch or item.expected_offset is not None or options.acks != common_pb2.ACKS_ALL:
            done(
                PenstockError(Reason.INVALID_ARGUMENT, "requests needs acks ALL, and neither batch nor expected_offset")
            )
            return

        def ended(task: asyncio.Task[_Outcome]) -> None:
            self._requests.discard(task)
            failure = "the stream has ended" if task.cancelled() else task.exception()
            if isinstance(failure, BaseException):
                _log.error("batches with request ids failed unexpectedly", exc_info=failure)
            done(task.result() if failure is None else PenstockError(Reason.OUTCOME_UNKNOWN, str(failure)))

        self._requests.add(task := asyncio.create_task(self._append_requests(options, item)))
        task.add_done_callback(ended)
        await asyncio.sleep(0)  # the task checks up to a thousand batches, so let others run after each one

    async def _append_requests(self, options: _ProduceRequestOptions, item: ProduceRequestBatch) -> _Outcome:
        acks, now_ms, deadline_ms, _ = options
        try:
            async with asyncio.timeout((deadline_ms - monotonic_ms()) / 1000):
                _, partition = self._writable(item)
                requests = read_request_batches(item.requests)
                await partition.recall_producers(requests.producer_ids())
                topic, partition = self._writable(item)
                headers = [validated(one, topic, now_ms, self._schemas) for one in requests.batches]
                kind = topic.config.timestamp_type
                appends = [
                    AppendRequest(header, payload, acks, now_ms, deadline_ms, None, item.leader_epoch, kind)
                    for header, payload in stamped(requests.batches, headers)
                ]
                return await append_in_order(partition, requests, appends)
        except PenstockError as error:
            return self._locator.explain(error.with_traceback(None), item.topic_id, item.partition)
        except TimeoutError:
            return PenstockError(Reason.OUTCOME_UNKNOWN, "the batches were not acknowledged in time")

    def _writable(self, item: ProduceRequestBatch) -> tuple[TopicInfo, Partition]:
        """Return the batch's topic and partition if the caller may write there now, and this node leads it."""
        topic = self._locator.topic_of(item.topic_id)
        self._permissions.check(OPERATION_WRITE, RESOURCE_TYPE_TOPIC, topic.name, item.topic_id.hex())
        return topic, self._locator.leader_of(item.topic_id, item.partition)

    async def _wait_for_client(self, reservation: Reservation) -> None:
        """Wait until the client reads its errors. Meanwhile, release the memory reserved for the remaining batches."""
        reservation.suspend()
        while self._refusals > MAX_REFUSALS:
            await self._may_read.wait()
        reservation.resume()

    async def _append_later(
        self, append: Callable[[], None], header: BatchHeader, item: ProduceRequestBatch, done: Done
    ) -> None:
        """Look up the owner of the batch's producer id first, once per producer. Later batches must wait for that."""
        try:
            await self._locator.owners.learn(header.producer_id, transactional=header.transactional)
            append()
        except UnknownProducerIdOwnerError:
            done(PenstockError(Reason.OVERLOADED, "the owner of the producer id was forgotten meanwhile; try again"))
        except PenstockError as error:
            done(self._locator.explain(error, item.topic_id, item.partition))
        except asyncio.CancelledError:
            done(PenstockError(Reason.NOT_SERVING, "the stream has ended"))
            raise

    def _check(self, request: ProduceStreamRequest) -> _ProduceRequestOptions:
        """Return what the request's batches share. Raises an error that refuses all of them."""
        if request.acks not in _ACKS:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"acks is {request.acks}, not one of NONE, LEADER, ALL")
        self._locator.check_serving()
        timeout_ms = self._limits.produce_timeout_max_ms
        if request.timeout is not None:
            seconds, nanos = request.timeout
            requested_ms = 1000 * seconds + int(nanos / 1_000_000)
            if requested_ms <= 0:
                raise PenstockError(Reason.INVALID_ARGUMENT, f"timeout is {requested_ms} ms; it must be above 0")
            timeout_ms = min(timeout_ms, requested_ms)
        fields = request.acks, wall_ms(), monotonic_ms() + timeout_ms, request.names_partitions
        return new(_ProduceRequestOptions, fields)

    def _append(self, options: _ProduceRequestOptions, item: ProduceRequestBatch, done: Done) -> None:
        acks, now_ms, deadline_ms, is_named = options
        _, topic_id, index, expected_offset, leader_epoch, payload, _ = item
        permissions, is_guarded = self._permissions, self._is_guarded
        topic = self._locator.topic_of(topic_id)
        if is_guarded:
            permissions.check(OPERATION_WRITE, RESOURCE_TYPE_TOPIC, topic.name, topic_id.hex())
        partition = self._locator.leading(topic_id, index)
        header = validate_batch(payload, topic, now_ms, self._schemas)
        if header.transactional:
            check_transactions(self._locator.image)
        if is_guarded:
            self._locator.owners.check(permissions, header)
        kind = topic.config.timestamp_type
        fields = (header, payload, acks, now_ms, deadline_ms, expected_offset, leader_epoch, kind, is_named, False)
        partition.append_batch(new(AppendRequest, fields), done)

    def _done(self, reservation: Reservation, outcome: _Outcome) -> None:
        batch_number, acks, _, _ = self._in_flight.pop(reservation)
        answered = acks != common_pb2.ACKS_NONE
        if self._unanswered_bytes > self._limits.produce_stream_bytes:
            self._may_read.set()
        self._unanswered_bytes -= reservation.size
        reservation.release()
        if self._ended:
            self._leave_if_done()
        if isinstance(outcome, PenstockError):
            self._locator.counters.errors[GRPC, "Produce", outcome.reason.name] += 1
            self._refusals += answered
            if self._listener:
                outcome = readdressed(outcome, self._locator.image, self._listener)
        elif type(outcome) is list:
            self._refusals += len(outcome)
        if answered:
            self._results.append((batch_number, outcome))
        if not self._changed.is_set:
            self._changed.set()

    async def _write(self) -> None:
        """Send results as they arrive. Ends when the client has ended and everything is answered."""
        admission = self._admission
        while not (self._ended and not self._in_flight and not self._results):
            await self._changed.wait()
            while self._results or admission.pause_ms or admission.queue_ms:
                sending = self._results[:RESULTS_PER_RESPONSE]
                del self._results[:RESULTS_PER_RESPONSE]
                if self._refusals or len(sending) >= MAX_RESULTS:
                    self._refusals = sum(_weight(outcome) for _, outcome in self._results)
                    self._may_read.set()
                response = write_response(sending, admission.pause_ms, admission.quota, admission.queue_ms)
                admission.pause_ms = admission.queue_ms = 0
                del sending
                await self._context.write(response)
