"""ConsumerService: the gRPC API for reading partitions, with the Consume stream and ListOffsets.

On a Consume stream the client assigns partitions and grants credit, in records and bytes. The node pushes batches while
there is credit. `twin` has the public messages with batches as bytes, so that batches need not be parsed.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from math import ceil
from typing import Any

import grpc

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.reauthorization import REAUTHORIZATION
from penstock.node.guard.quotas.interceptor import connected
from penstock.node.guard.quotas.meter import UNLIMITED, QuotaManager, QuotaMeter, timed
from penstock.node.guard.quotas.rules import CONSUMED, REQUESTS
from penstock.node.guard.quotas.throttling import paid
from penstock.node.network.loop_grpc.budgeted_call import budgeted
from penstock.node.partitions import Partition, PartitionReadRequest
from penstock.node.partitions.batch_formats import BatchConversionCache
from penstock.node.process.counters import GRPC, SAME_RACK, UNKNOWN_RACK
from penstock.node.requests.locator import PartitionLocator
from penstock.node.requests.offset_lookup import LocalOffsetLookup
from penstock.node.requests.tier_searches import ANSWER_SHARE, DEFAULT_TIMEOUT_S
from penstock.node.services.rpc.readdressing import LISTENER, readdressed
from penstock.node.services.rpc.status import Context
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.kafka_batch import is_kafka
from penstock.protocol.limits import MAX_MESSAGE_BYTES
from penstock.protocol.reasons import Reason
from penstock.protocol.varints import varint
from penstock.storage import LogBatch
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb
from penstock.v1.access_service_pb2 import OPERATION_READ, RESOURCE_TYPE_TOPIC
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_CREATE

# ---- Encodes ConsumeResponse by hand, so that each batch is copied only once, when the response is joined.
#
# Protobuf would copy a batch three times: into its message, with that into the outer message, and when serializing.
# Small parts are encoded by the generated classes. The format is that of v1/consumer_service.proto, and
# tests/node/services/records/test_consume_wire.py compares the two.

CACHED_BATCH_PREFIXES = 4_096
"""Cache size. The same few batches go to everyone who reads the end of the log."""
# A Protobuf tag is the field's number << 3, plus its wire type: 2 for bytes and messages, 0 for integers.
_PAYLOAD = bytes([5 << 3 | 2])  # StoredBatch.batch
_KAFKA_PAYLOAD = bytes([7 << 3 | 2])  # StoredBatch.kafka_batch


def client_prefix_of(batch: LogBatch) -> bytes:
    """Encode everything between the tag of a StoredBatch field and the payload. A Kafka batch has a field of its own.

    By hand, so that the payload is copied only once, when all is joined. The wire form is defined in
    internal/v1/data.proto; test_consume_wire.py checks that both agree.
    """
    base_offset, last_offset, leader_epoch, append_time_ms, _, payload, timestamp_type = batch
    tag = _KAFKA_PAYLOAD if is_kafka(payload) else _PAYLOAD
    return _batch_prefix(base_offset, last_offset, leader_epoch, append_time_ms, timestamp_type, tag, len(payload))


@lru_cache(maxsize=CACHED_BATCH_PREFIXES)
def _batch_prefix(  # noqa: PLR0913, PLR0917  they are the key of the cache
    base_offset: int,
    last_offset: int,
    leader_epoch: int,
    append_time_ms: int,
    timestamp_type: int,
    tag: bytes,
    size: int,
) -> bytes:
    message = twin.StoredBatch()  # setting fields is several times as fast as giving them as arguments
    message.base_offset, message.last_offset = base_offset, last_offset
    message.leader_epoch, message.append_time_ms = leader_epoch, append_time_ms
    if timestamp_type != TIMESTAMP_TYPE_CREATE:
        message.timestamp_type = timestamp_type  # type: ignore[assignment]  # a plain int of the enum
    fields = message.SerializeToString()
    payload = tag + varint(size)
    return varint(len(fields) + len(payload) + size) + fields + payload


_PARTITIONS = bytes([1 << 3 | 2])  # ConsumeResponse.partitions
_THROTTLE_TIME = bytes([2 << 3])  # ConsumeResponse.throttle_time_ms
_BATCHES = bytes([6 << 3 | 2])  # ConsumedPartition.batches


def partition_parts(head: twin.ConsumedPartition, batches: Iterable[LogBatch] = ()) -> list[bytes]:
    """Return one `partitions` field of the response, in parts to be joined. `head` has all but the batches."""
    body = [head.SerializeToString()]
    for batch in batches:
        body += (_BATCHES, client_prefix_of(batch), batch.payload)
    return [_PARTITIONS, varint(sum(map(len, body))), *body]


def throttle_part(pause_ms: int) -> bytes:
    """Return the field `throttle_time_ms` of the response."""
    return _THROTTLE_TIME + varint(pause_ms)


# ---- One Consume stream: its assignments, its credit, and the loop that reads and sends batches.
#
# Invariants: the position of an assignment only moves forward, by whole batches that were handed to gRPC. Nothing is
# read while there is no credit. An assignment that was replaced or ended gets no more responses.

MAX_CREDIT = 2**62
MAX_ASSIGNMENTS = 10_000
SMALL_RESPONSE_BYTES = 64 * 1024
MAX_REFUSED_PARTS = 1_000
"""A stream's requests are not read while more than this many encoded parts of errors wait to be sent."""
MAX_READ_BYTES = 1024 * 1024
"""The maximum number of bytes read from one partition at a time.

While the store is being read, other work of the node may wait for the same thread.
"""


class ConsumePartitionCursor:
    """One partition that is read from one position on."""

    __slots__ = (
        "answered",
        "fetch_offset",
        "id",
        "last_epoch",
        "leader_epoch",
        "partition",
        "paused",
        "unsubscribe",
    )

    def __init__(self, position: pb.ConsumePosition, partition: Partition) -> None:
        self.id = position.assignment_id
        self.partition = partition
        self.fetch_offset = position.fetch_offset
        self.leader_epoch = position.leader_epoch if position.HasField("leader_epoch") else None
        # Leader epoch of the record before fetch_offset, as the client read it. It is compared with this log (KIP-320).
        self.last_epoch = position.last_fetched_epoch if position.HasField("last_fetched_epoch") else None
        self.paused = False
        self.answered = False  # whether the client has had a first response, which is sent even without batches
        self.unsubscribe: Callable[[], None] = lambda: None


class ConsumeStreamHandler:
    """The server's side of one Consume stream."""

    def __init__(
        self,
        context: Context,
        locator: PartitionLocator,
        limits: NodeLimits,
        converted: BatchConversionCache,
        meter: QuotaMeter,
    ) -> None:
        self._context, self._call = context, budgeted(context)
        """`_call` reserves the memory for responses in the node's budget. It is None with grpcio."""
        self._converted = converted  # for clients that cannot read Kafka's batches
        self._meter = meter  # the client's quotas; `is_noted` says whether usage must be recorded
        self._takes_kafka_batches = self._takes_undecided = False
        self._locality = UNKNOWN_RACK
        self._permissions, self._listener = PERMISSIONS.get(), LISTENER.get()
        self._reauthorization = REAUTHORIZATION.get()
        self._locator = locator
        self._limits = limits
        self._isolation = common_pb2.ISOLATION_UNSPECIFIED
        self._response_bytes = limits.consume_response_bytes
        self._assignments: dict[int, ConsumePartitionCursor] = {}
        self._by_partition: dict[tuple[bytes, int], int] = {}
        # Assignments that may have something to send. The first one is served next.
        self._ready: OrderedDict[int, None] = OrderedDict()
        self._refused: list[bytes] = []  # parts of the next response
        self._records = 0  # credit
        self._bytes = 0  # credit
        self._changed, self._refusals_taken = asyncio.Event(), asyncio.Event()
        self._is_writing = self._is_over = False
        self._last_bytes = MAX_MESSAGE_BYTES  # of the last response; the first one may have any size

    async def run(self) -> None:
        """Serve until the client half-closes the stream or disconnects."""
        sender = asyncio.create_task(self._send())
        receiver = asyncio.create_task(self._receive())
        try:
            done, _ = await asyncio.wait((sender, receiver), return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            self._is_over = True
            if self._is_writing:  # gRPC cannot end a call whose last write was cancelled
                await asyncio.wait([sender])
        finally:
            for task in (sender, receiver):
                task.cancel()
            if self._call is not None and not self._call.unsent_bytes:
                self._call.release_response()  # the sender may have got its turn after the call had ended
            await asyncio.gather(sender, receiver, return_exceptions=True)
            for assignment_id in list(self._assignments):
                self._end(assignment_id)

    async def _receive(self) -> None:
        first = await self._context.read()
        if first is grpc.aio.EOF:
            return
        self._start(first)
        while (request := await self._context.read()) is not grpc.aio.EOF:
            self._meter.count_request()
            self._perform(request)
            del request  # an idle stream would keep it
            self._changed.set()
            while len(self._refused) > MAX_REFUSED_PARTS:
                self._refusals_taken.clear()
                await self._refusals_taken.wait()

    def _start(self, request: pb.ConsumeRequest) -> None:
        if request.WhichOneof("request") != "start":
            raise PenstockError(Reason.INVALID_ARGUMENT, "the first request of a Consume stream must be start")
        self._isolation = request.start.isolation
        check_isolation(self._isolation)
        self._takes_kafka_batches = request.start.takes_kafka_batches
        self._takes_undecided = request.start.takes_undecided
        self._locality = self._locator.locality_of(request.start.rack)
        if request.start.max_response_bytes:
            self._response_bytes = min(request.start.max_response_bytes, MAX_MESSAGE_BYTES // 2)

    def _perform(self, request: pb.ConsumeRequest) -> None:
        kind = request.WhichOneof("request")
        if kind == "assign":
            for position in request.assign.positions:
                self._assign(position)
        elif kind == "unassign":
            for assignment_id in request.unassign.assignment_ids:
                self._end(assignment_id)
        elif kind == "pause":
            self._pause(request.pause.assignment_ids, paused=True)
        elif kind == "resume":
            self._pause(request.resume.assignment_ids, paused=False)
        elif kind == "credit":
            self._records = min(MAX_CREDIT, self._records + request.credit.records)
            self._bytes = min(MAX_CREDIT, self._bytes + request.credit.bytes)
        else:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"unexpected request {kind} in a Consume stream")

    def _assign(self, position: pb.ConsumePosition) -> None:
        key = (position.topic_id, position.partition)
        if position.assignment_id in self._assignments:
            text = f"assignment_id {position.assignment_id} is already in use; choose a new one for each assignment"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        if len(self._assignments) >= MAX_ASSIGNMENTS:
            raise PenstockError(Reason.OVERLOADED, f"more than {MAX_ASSIGNMENTS} assignments in one stream")
        old_assignment_id = self._by_partition.get(key)
        if old_assignment_id is not None:
            self._end(old_assignment_id)
        if position.fetch_offset < 0:
            text = f"fetch_offset {position.fetch_offset} is negative"
            refused = twin.ConsumedPartition(assignment_id=position.assignment_id)
            self._refuse(refused, PenstockError(Reason.INVALID_ARGUMENT, text))
            return
        try:
            self._check_permissions(position.topic_id)
            find = self._locator.replica_of if self._locality == SAME_RACK else self._locator.leader_of
            assignment = ConsumePartitionCursor(position, find(*key))
        except PenstockError as error:
            self._refuse(twin.ConsumedPartition(assignment_id=position.assignment_id), error)
            return
        self._assignments[assignment.id] = assignment
        self._by_partition[key] = assignment.id
        assignment.unsubscribe = assignment.partition.on_progress(partial(self._wake, assignment.id))
        self._ready[assignment.id] = None

    def _wake(self, assignment_id: int) -> None:
        assignment = self._assignments.get(assignment_id)
        if assignment is not None and not assignment.paused:
            self._ready[assignment_id] = None
            self._changed.set()

    def _pause(self, assignment_ids: Iterable[int], *, paused: bool) -> None:
        for assignment_id in assignment_ids:
            assignment = self._assignments.get(assignment_id)
            if assignment is None:
                continue
            assignment.paused = paused
            if paused:
                self._ready.pop(assignment_id, None)
            else:
                self._wake(assignment_id)

    def _end(self, assignment_id: int) -> None:
        assignment = self._assignments.pop(assignment_id, None)
        if assignment is None:
            return
        assignment.unsubscribe()
        self._ready.pop(assignment_id, None)
        key = (assignment.partition.key.topic_id, assignment.partition.key.partition)
        if self._by_partition.get(key) == assignment_id:
            del self._by_partition[key]

    def _refuse(self, head: twin.ConsumedPartition, error: PenstockError) -> None:
        if self._reauthorization is not None and self._reauthorization.has_ended:
            return  # the stream's own error follows, after which a client with a newer token goes on
        self._locator.counters.errors[GRPC, "Consume", error.reason.name] += 1
        if self._listener:
            error = readdressed(error, self._locator.image, self._listener)
        head.error.CopyFrom(to_status(error))
        self._refused += partition_parts(head)

    async def _send(self) -> None:
        await paid(self._meter, CONSUMED)  # waits until the client's earlier streams no longer exceed its quota
        while True:
            await self._changed.wait()
            self._changed.clear()
            while (response := await self._next()) is not None:
                await self._write(self._charged(response) if self._meter.is_noted else response)
                del response  # its reservation is over, and the stream may wait long for the next one
                if self._meter.is_noted and not self._is_over:
                    await paid(self._meter, CONSUMED)
                if self._is_over:
                    return

    async def _write(self, response: bytes) -> None:
        self._is_writing, self._last_bytes = True, len(response)
        try:
            await self._context.write(response)
        except grpc.aio.InternalError:
            if self._call is None:
                raise
            self._is_over = True  # the call has ended, and the task's error would keep the response in its traceback
        self._is_writing = False
        if self._call is not None:
            self._call.release_response()

    async def _next(self) -> bytes | None:
        """Gather a response. If the last one was large, first wait until the node has reserved memory for it."""
        may_be_large = self._last_bytes > SMALL_RESPONSE_BYTES and self._ready and self._records > 0 and self._bytes > 0
        call = self._call if may_be_large else None
        if call is not None and (granted := call.reserve_response(min(self._response_bytes, self._bytes))):
            await granted
        gathering = self._gather(is_reserved=call is self._call)
        response = await (timed(gathering, self._meter.charge_time) if self._meter.is_noted else gathering)
        if call is not None and response is None:
            call.release_response()
        return response

    def _charged(self, response: bytes) -> bytes:
        """Count a response against the quota. Return it with the time for which nothing more will be sent."""
        pause_s = max(self._meter.charge(CONSUMED, len(response)), self._meter.pause_s(REQUESTS))
        return response + throttle_part(ceil(1000 * pause_s)) if pause_s else response

    async def _gather(self, *, is_reserved: bool) -> bytes | None:
        """Return the next serialized response; None if there is nothing to send or no credit.

        Only the first batch may exceed the size limit. Without reserved memory, the response ends once above
        SMALL_RESPONSE_BYTES.
        """
        parts, self._refused = self._refused, []
        if parts:
            self._refusals_taken.set()
        bytes_left, size = self._meter.at_once(CONSUMED, self._response_bytes), 0
        while bytes_left > 0 and self._records > 0 and self._bytes > 0 and self._ready:
            assignment_id, _ = self._ready.popitem(last=False)
            assignment = self._assignments[assignment_id]
            batches = await self._read(assignment, min(bytes_left, self._bytes, MAX_READ_BYTES))
            if batches is None:
                continue
            if size and batches and len(batches[0].payload) > bytes_left:
                if not assignment.paused:
                    self._ready[assignment_id] = None
                    self._ready.move_to_end(assignment_id, last=False)
                break
            self._advance(assignment, batches)
            parts += partition_parts(self._head(assignment), batches)
            batch_bytes = sum(len(batch.payload) for batch in batches)
            bytes_left, size = bytes_left - max(batch_bytes, 1), size + batch_bytes
            self._bytes -= batch_bytes
            records = sum(batch.header.record_count for batch in batches)
            self._records -= records
            assignment.partition.traffic.sent_records += records
            assignment.partition.traffic.sent_bytes += batch_bytes
            self._locator.counters.sent_bytes[self._locality] += batch_bytes
            if batches and not records:  # empty batches also take time to read, so report the position now
                break
            if batches and bytes_left < len(batches[-1].payload):  # a further batch like it would be read in vain
                break
            if size > SMALL_RESPONSE_BYTES and not is_reserved:
                break
        return b"".join(parts) or None

    def _check_permissions(self, topic_id: bytes) -> None:
        """Raise ACCESS_DENIED if the caller may not read the topic, or not any more."""
        topic = None if self._permissions.is_open else self._locator.image.topics.get(topic_id)
        if topic is not None:
            self._permissions.check(OPERATION_READ, RESOURCE_TYPE_TOPIC, topic.name, topic_id.hex())

    async def _read(self, assignment: ConsumePartitionCursor, max_bytes: int) -> list[LogBatch] | None:
        """Return the next batches of an assignment, or None if there is nothing to send."""
        partition = assignment.partition
        try:
            self._locator.check_serving()
            batches = await partition.read(
                PartitionReadRequest(
                    offset=assignment.fetch_offset,
                    max_bytes=max_bytes,
                    isolation=self._isolation,
                    leader_epoch=assignment.leader_epoch,
                    last_fetched_epoch=assignment.last_epoch,
                    from_follower=self._locality == SAME_RACK,
                    reader=self._changed,
                    takes_undecided=self._takes_undecided,
                )
            )
            if not self._takes_kafka_batches:
                batches = await self._converted.record_batches(partition.key, batches)
            self._check_permissions(partition.key.topic_id)  # after the read, which may wait long for a tier
        except PenstockError as error:
            if self._assignments.get(assignment.id) is assignment:
                self._end(assignment.id)
                explained = self._locator.explain(error, partition.key.topic_id, partition.key.partition)
                self._refuse(self._head(assignment), explained)
                self._changed.set()
            return None
        if self._assignments.get(assignment.id) is not assignment:  # replaced or ended during the read
            return None
        if not batches and assignment.answered:
            return None  # at the log end: new data makes it ready again
        return batches

    def _advance(self, assignment: ConsumePartitionCursor, batches: list[LogBatch]) -> None:
        assignment.answered = True
        if batches:
            assignment.fetch_offset = batches[-1].last_offset + 1
            assignment.last_epoch = batches[-1].leader_epoch
            if not assignment.paused:
                self._ready[assignment.id] = None

    def _head(self, assignment: ConsumePartitionCursor) -> twin.ConsumedPartition:
        partition = assignment.partition
        return twin.ConsumedPartition(
            assignment_id=assignment.id,
            leader_epoch=partition.leader_epoch,
            high_watermark=partition.high_watermark,
            last_stable_offset=partition.last_stable_offset,
            log_start_offset=partition.log_start_offset,
            tombstones_below=partition.tombstones_below,
        )


def check_isolation(isolation: int) -> None:
    """Raise INVALID_ARGUMENT for an unknown isolation level."""
    if isolation not in {common_pb2.ISOLATION_READ_UNCOMMITTED, common_pb2.ISOLATION_READ_COMMITTED}:
        text = f"isolation is {isolation}, not one of READ_UNCOMMITTED, READ_COMMITTED"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


# ---- The service

SERVICE = "penstock.v1.ConsumerService"
KNOWN_END_WAIT_S = 5.0
"""How long ListOffsets waits for a new leader to learn its log end."""


class ConsumerService:
    """The gRPC handlers for Consume and ListOffsets."""

    def __init__(self, locator: PartitionLocator, limits: NodeLimits, quotas: QuotaManager = UNLIMITED) -> None:
        self._locator = locator
        self._limits = limits
        self._quotas = quotas
        self._offsets = LocalOffsetLookup(locator)
        self.converted = BatchConversionCache()
        """Shared with the listener for Kafka's clients."""

    async def consume(self, request_iterator: Any, context: Context) -> None:
        """Serve one stream until the client ends it."""
        del request_iterator
        with connected(self._quotas, context) as meter:
            await ConsumeStreamHandler(context, self._locator, self._limits, self.converted, meter).run()

    async def list_offsets(self, request: pb.ListOffsetsRequest, context: Context) -> pb.ListOffsetsResponse:
        """Answer each query. It answers before the call's deadline, so that a late query does not cost the others."""
        check_isolation(request.isolation)
        timeout_s = ANSWER_SHARE * (context.time_remaining() or 0) or DEFAULT_TIMEOUT_S
        return await self._offsets.answer(request, min(KNOWN_END_WAIT_S, timeout_s), timeout_s)

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the service for a server. Responses of Consume are already serialized."""
        return grpc.method_handlers_generic_handler(
            SERVICE,
            {
                "Consume": grpc.stream_stream_rpc_method_handler(self.consume, pb.ConsumeRequest.FromString, None),
                "ListOffsets": self._list_offsets_handler(),
            },
        )

    def peer_handler(self) -> grpc.GenericRpcHandler:
        """Return the calls for other nodes: they need offsets for the groups that they coordinate."""
        return grpc.method_handlers_generic_handler(SERVICE, {"ListOffsets": self._list_offsets_handler()})

    def _list_offsets_handler(self) -> Any:
        return grpc.unary_unary_rpc_method_handler(
            self.list_offsets, pb.ListOffsetsRequest.FromString, pb.ListOffsetsResponse.SerializeToString
        )
