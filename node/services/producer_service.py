"""ProducerService: the Produce stream, producer ids, and Publish.

A Produce stream has a reader, which passes each batch to its partition, and a writer. Results that arrive while the
writer is sending go into its next response together. Only the header of a batch is read, except for compacted topics
(`admission`).
"""

import asyncio
from collections.abc import Callable
from functools import partial
from math import ceil
from time import perf_counter
from typing import Any, NamedTuple

import grpc
from google.protobuf.message import Message

from penstock.node.cluster.producer_ids import ProducerIds
from penstock.node.coordinators.transaction.owners import UnknownOwnerError
from penstock.node.guard.access.authorizer import RIGHTS
from penstock.node.guard.access.leases import LEASE
from penstock.node.guard.quotas.calls import connected
from penstock.node.guard.quotas.meter import UNLIMITED, Meter, Quotas
from penstock.node.guard.quotas.rules import PRODUCED, REQUESTS
from penstock.node.network.unanswered import LITTLE_BYTES, Unanswered
from penstock.node.partitions import AppendRequest, AppendResult, Done
from penstock.node.process.clock import monotonic_ms, wall_ms
from penstock.node.process.counters import GRPC
from penstock.node.services.admission import admit, check_transactions
from penstock.node.services.locate import Locator
from penstock.node.services.produce_wire import PartitionBatch, ProduceRequest, Result, read_request, write_response
from penstock.node.services.publish import Publisher
from penstock.node.services.status import Context
from penstock.node.settings.config import Limits
from penstock.protocol.batch import BatchHeader
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.v1 import common_pb2
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.access_service_pb2 import OPERATION_WRITE, RESOURCE_TYPE_TOPIC

SERVICE = "penstock.v1.ProducerService"
RESULTS_PER_RESPONSE = 10_000
ALIVE_S = 1.0
"""While a request waits for room, an empty response this often tells the client that the node is not dead."""


_ACKS = frozenset({common_pb2.ACKS_NONE, common_pb2.ACKS_LEADER, common_pb2.ACKS_ALL})


class _Shared(NamedTuple):
    """Values that all batches of a request share, in the order of AppendRequest."""

    acks: int
    now_ms: int
    deadline_ms: int


class ProducerService:
    """Handlers of the service."""

    def __init__(
        self,
        locator: Locator,
        publisher: Publisher,
        producer_ids: ProducerIds,
        limits: Limits,
        quotas: Quotas = UNLIMITED,
    ) -> None:
        self._locator = locator
        self._publisher = publisher
        self._producer_ids = producer_ids
        self._limits = limits
        self._quotas = quotas

    async def init_producer(self, request: pb.InitProducerRequest, context: Context) -> pb.InitProducerResponse:
        """Allocate an unused producer id, for who may write to some topic (KIP-679)."""
        del request
        RIGHTS.get().check_some(OPERATION_WRITE, RESOURCE_TYPE_TOPIC)
        return pb.InitProducerResponse(producer_id=await self._producer_ids.next(context.time_remaining()))

    async def produce(self, request_iterator: Any, context: Context) -> None:
        """Serve one stream until the client ends it."""
        del request_iterator
        with connected(self._quotas, context) as meter:
            await ProduceStream(context, self._locator, self._publisher.unanswered, self._limits, meter).run()

    async def publish(self, request: pb.PublishRequest, context: Context) -> pb.PublishResponse:
        """Append plain records, on this node or on the leaders of their partitions."""
        return await self._publisher.publish(request, context.time_remaining())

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


class ProduceStream:
    """One Produce stream: its unanswered bytes, and the results to send."""

    def __init__(
        self, context: Context, locator: Locator, unanswered: Unanswered, limits: Limits, meter: Meter
    ) -> None:
        self._context = context
        self._locator = locator
        self._schemas = locator.schemas
        self._rights = RIGHTS.get()
        self._lease = LEASE.get()
        if self._lease is not None:
            self._lease.told["last_batch"] = "none"
        self._of_stream, self._of_node = Unanswered(limits.produce_stream_bytes), unanswered
        self._reserved = 0
        """Counted for the node: of the present request's batches, those that are not begun."""
        self._is_little = False
        """How the present request is counted for the node."""
        self._shows_life = False
        self._limits = limits
        self._meter = meter
        self._pause_ms = 0  # which the client has yet to be told
        self._quota = ""  # the limit that has caused it
        self._results: list[Result] = []
        self._changed = asyncio.Event()
        self._in_flight = 0  # batches
        self._ended = False

    async def run(self) -> None:
        """Read and append until the client half-closes the stream, then answer the remaining batches."""
        writer = asyncio.create_task(self._write())
        try:
            await self._read()
            self._ended = True
            self._changed.set()
            await writer
        finally:
            self._ended = True
            self._of_node.release(self._reserved, is_little=self._is_little)
            writer.cancel()

    async def _read(self) -> None:
        while True:
            request = await self._context.read()
            if request is grpc.aio.EOF:
                return
            size = await self._reserve(request)
            began_s = perf_counter()
            if self._lease is not None and request.batches:
                self._lease.check()
                self._lease.told["last_batch"] = str(request.batches[-1].batch_number)
            await self._take(request)
            if self._meter.is_noted:
                await self._note(size, perf_counter() - began_s)
            await self._of_stream.room()

    async def _reserve(self, request: ProduceRequest) -> int:
        """Wait until the node has room for the request. Return the size of its batches."""
        size = sum([len(item.batch) for item in request.batches])
        is_little = size + self._of_stream.used <= LITTLE_BYTES
        if not self._of_node.enter(size, is_little=is_little):
            await self._of_node.turn(size, is_little=is_little, every_s=ALIVE_S, waits_on=self._show_life)
        self._reserved, self._is_little = size, is_little
        return size

    def _show_life(self) -> None:
        self._shows_life = True
        self._changed.set()

    async def _note(self, size: int, busy_s: float) -> None:
        """Read nothing more as long as the client is above a limit, so that its flow control slows it down."""
        meter = self._meter
        meter.count_request()
        pause_s, quota = max((meter.charge(PRODUCED, size), PRODUCED), (meter.charge_time(busy_s), REQUESTS))
        if pause_s:
            self._pause_ms, self._quota = ceil(1000 * pause_s), quota
            self._changed.set()
            await asyncio.sleep(pause_s)

    async def _take(self, request: ProduceRequest) -> None:
        """Append the batches of a request. What they share is checked once."""
        acks, is_named = request.acks, request.names_partitions
        is_answered = acks != common_pb2.ACKS_NONE
        try:
            timeout_ms = self._check(request)
        except PenstockError as error:
            for item in request.batches:
                done = partial(self._done, item.batch_number, self._count(item.batch), self._is_little, is_answered)
                done(self._locator.explain(error, item.topic_id, item.partition))
            return
        shared = _Shared(acks, wall_ms(), monotonic_ms() + timeout_ms)
        for item in request.batches:
            done = partial(self._done, item.batch_number, self._count(item.batch), self._is_little, is_answered)
            try:
                self._append(shared, item, done, is_named=is_named)
            except UnknownOwnerError as error:
                append = partial(self._append, shared, item, done, is_named=is_named)
                await self._append_later(append, error.header, item, done)
            except PenstockError as error:
                done(self._locator.explain(error, item.topic_id, item.partition))

    def _count(self, payload: bytes) -> int:
        """Count a batch as unanswered. Return its size."""
        self._in_flight += 1
        size = len(payload)
        self._reserved -= size
        self._of_stream.add(size)
        return size

    async def _append_later(
        self, append: Callable[[], None], header: BatchHeader, item: PartitionBatch, done: Done
    ) -> None:
        """Find out first whose the batch's producer id is: once for each producer. Later batches must wait for it."""
        try:
            await self._locator.owners.learn(header.producer_id, transactional=header.transactional)
            append()
        except UnknownOwnerError:
            done(PenstockError(Reason.OVERLOADED, "the owner of the producer id was forgotten meanwhile; try again"))
        except PenstockError as error:
            done(self._locator.explain(error, item.topic_id, item.partition))
        except asyncio.CancelledError:
            done(PenstockError(Reason.NOT_SERVING, "the stream has ended"))
            raise

    def _check(self, request: ProduceRequest) -> int:
        """Return the timeout of the request's batches in ms. Raises an error that refuses all of them."""
        if request.acks not in _ACKS:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"acks is {request.acks}, not one of NONE, LEADER, ALL")
        self._locator.check_serving()
        limit = self._limits.produce_timeout_max_ms
        if request.timeout is None:
            return limit
        seconds, nanos = request.timeout
        asked = 1000 * seconds + int(nanos / 1_000_000)
        if asked <= 0:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"timeout is {asked} ms; it must be above 0")
        return min(limit, asked)

    def _append(self, shared: "_Shared", item: PartitionBatch, done: Done, *, is_named: bool) -> None:
        _, topic_id, index, expected_offset, leader_epoch, payload = item
        rights = self._rights
        topic = self._locator.topic_of(topic_id)
        if not rights.is_open:
            rights.check(OPERATION_WRITE, RESOURCE_TYPE_TOPIC, topic.name, topic_id.hex())
        partition = self._locator.leading(topic_id, index)
        header = admit(payload, topic, shared.now_ms, self._schemas)
        if header.transactional:
            check_transactions(self._locator.image)
        if not rights.is_open:
            self._locator.owners.check(rights, header)
        acks, now_ms, deadline_ms = shared
        kind = topic.config.timestamp_type
        fields = (header, payload, acks, now_ms, deadline_ms, expected_offset, leader_epoch, kind, is_named, False)
        partition.append_batch(new(AppendRequest, fields), done)

    def _done(
        self, batch_number: int, size: int, is_little: bool, answered: bool, outcome: "AppendResult | PenstockError"
    ) -> None:
        self._in_flight -= 1
        self._of_stream.release(size)
        self._of_node.remove(size, is_little=is_little)
        if isinstance(outcome, PenstockError):
            self._locator.counters.errors[GRPC, "Produce", outcome.reason.name] += 1
        if answered:
            self._results.append((batch_number, outcome))
        self._changed.set()

    async def _write(self) -> None:
        """Send results as they arrive. Ends when the client has ended and everything is answered."""
        while not (self._ended and self._in_flight == 0 and not self._results):
            await self._changed.wait()
            self._changed.clear()
            while self._results or self._pause_ms or self._shows_life:
                sending, pause_ms = self._results[:RESULTS_PER_RESPONSE], self._pause_ms
                del self._results[:RESULTS_PER_RESPONSE]
                self._pause_ms, self._shows_life = 0, False
                await self._context.write(write_response(sending, pause_ms, self._quota))


def appended(outcome: AppendResult) -> pb.BatchAppended:
    """Return an acknowledgement as an API message."""
    return pb.BatchAppended(
        base_offset=outcome.base_offset,
        leader_epoch=outcome.leader_epoch,
        append_time_ms=outcome.append_time_ms,
        log_start_offset=outcome.log_start_offset,
        durability=outcome.durability,  # type: ignore[arg-type]  # a plain int of the enum
        duplicate=outcome.duplicate,
    )
