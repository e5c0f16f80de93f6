"""The gRPC stream on which a client fetches batches from one broker: Penstock's counterpart of Kafka's Fetch.

The client assigns partitions to the stream, each with a *cursor* (its position), and the broker pushes their batches as
long as it has *credit*: the number of bytes that the client allows it to send.

A *fault* is an error that a new call would probably meet again, unlike a lost connection.

The stream has one task. Requests (assign, unassign, credit) that arrive while a write is in progress are sent together
after it. When the stream breaks, all cursors are assigned again, from their fetch offsets. The broker gets
`window_bytes` of credit when the stream opens, less the bytes of former calls that still wait. Bytes that the
application has taken go back as credit in steps of a quarter of that. This is the client's only caller of Consume:
consumers, backups and mirrors read through it.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

import grpc
from google.protobuf.message import DecodeError, Message

from penstock.client.clock import Clock
from penstock.client.consumer.cursor import NO_EPOCH
from penstock.client.consumer.fetched import credit_of
from penstock.client.errors import UnavailableError, error_of
from penstock.client.network.connection import BrokerConnectionPool
from penstock.client.network.failures import error_of_call, fault_of_stream, hides_status
from penstock.client.records import TopicPartition
from penstock.client.tasks import spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.stream_status import StreamEndStatus
from penstock.protocol.wire_format import Nesting, read_message
from penstock.v1 import consumer_service_pb2 as pb

METHOD = "/penstock.v1.ConsumerService/Consume"
RECORDS_CREDIT = 1 << 62
"""Only bytes are limited, not records."""
LISTEN_MS = 200
"""If the broker refuses a call during a write, grpcio may report an internal error in place of the broker's status.
The next call then waits this long before it writes, so that the real status can arrive."""
_RESPONSE: Nesting = {1: {6: {5: {}}}}
"""A response nests partitions, their stored batches, and each one's RecordBatch as its producer encoded it.
The keys are the numbers of those protobuf fields."""


class ConsumeCursor(Protocol):
    """An assignment: a partition, and the position from which the broker sends. An epoch may be NO_EPOCH."""

    topic_id: bytes
    partition: TopicPartition
    fetch_offset: int
    last_epoch: int
    """The leader epoch of the record before `fetch_offset`, as Kafka's `last_fetched_epoch`."""
    leader_epoch: int
    """The current leader's epoch, as far as the client knows."""


class ConsumeStreamListener[C_contra](Protocol):
    """The receiver of a Consume stream's batches and errors. `consumed` is a ConsumedPartition of the response."""

    def received(self, cursor: C_contra, consumed: Any, source: object, /) -> None:
        """Batches have arrived. `source` identifies the call that brought them."""

    def failed(self, cursor: C_contra, error: PenstockError, consumed: Any, /) -> None:
        """The broker has ended the assignment."""

    def broken(self, address: str, cursors: Sequence[C_contra], fault: PenstockError | None, /) -> None:
        """The stream broke, or the broker cannot be reached.

        `fault` is the cause, unless it is a lost connection or retriable. `cursors` are those that were assigned, or
        those that waited to be assigned if the call ended before the first assignment.
        """


class _ConsumeCall:
    """The state of one gRPC call, named `session` below.

    Batches refer to it, so that their credit goes back only to the stream that they came by.
    """

    def __init__(self, call: Any, stream: object) -> None:
        self.call, self.stream = call, stream
        self.credit_bytes = 0
        """Credit that is yet to be sent to the broker."""
        self.received = False
        """Whether any response has arrived."""
        self.fault: PenstockError | None = None


class LeaderConsumeStream[C: ConsumeCursor]:
    """The Consume stream to one broker, opened again after each break. Used from one event loop."""

    def __init__(
        self,
        address: str,
        reader: ConsumeStreamListener[C],
        start: pb.ConsumeStart,
        window_bytes: int,
        clock: Clock,
        response_type: type[Message] = pb.ConsumeResponse,
    ) -> None:
        """`response_type` may be the ConsumeResponse of `penstock.internal`, whose batches stay unparsed bytes."""
        self.address = address
        self.last_break = ""
        """Why the last call ended or could not begin, even if the cause was not a fault."""
        self._parse = partial(_response_of, kind=response_type)
        self._reader = reader
        self._start = start
        self._window_bytes = window_bytes
        self._held_bytes = 0
        """The bytes that have arrived, by any call, and were not given back."""
        self._clock = clock
        self._last_id = 0
        self._ids: dict[C, int] = {}
        """The assignment id under which each cursor was sent to the broker. `_cursors` is the reverse."""
        self._cursors: dict[int, C] = {}
        self._to_assign: dict[C, None] = {}
        self._to_unassign: list[int] = []
        self._session: _ConsumeCall | None = None
        self._last_fault: PenstockError | None = None
        self._wake = asyncio.Event()
        """Set when there may be work. It is cleared before the fields above are examined. They hold the work, and keep
        it for the next call if a write has failed."""

    @property
    def is_opening(self) -> bool:
        """Whether partitions wait for a call."""
        return self._session is None and bool(self._to_assign)

    def assign(self, cursor: C) -> None:
        """Read this partition from its fetch offset on. Batches of an earlier assignment are dropped from now on."""
        self._forget(cursor)
        self._to_assign[cursor] = None
        self._wake.set()

    def unassign(self, cursor: C) -> None:
        """Stop reading this partition."""
        self._to_assign.pop(cursor, None)
        assignment_id = self._forget(cursor)
        if assignment_id is not None:
            self._to_unassign.append(assignment_id)
            self._wake.set()

    def give_back(self, source: object, size: int) -> None:
        """Return the credit of `size` bytes that came from `source` and were taken by the application."""
        if isinstance(source, _ConsumeCall) and source.stream is self:
            self._held_bytes -= size
            self._grant(size)

    def _grant(self, size: int) -> None:
        if (session := self._session) is None:
            return
        session.credit_bytes += size
        if session.credit_bytes >= self._window_bytes // 4:
            self._wake.set()

    def resize(self, window_bytes: int) -> None:
        """Change the window. A smaller one holds back the credit that returns next."""
        growth, self._window_bytes = window_bytes - self._window_bytes, window_bytes
        self._grant(growth)

    async def run(self, connections: BrokerConnectionPool, rng: random.Random) -> None:
        """Serve until cancelled."""
        backoff = Backoff(rng)
        while True:
            while not self._to_assign:
                self._wake.clear()
                await self._wake.wait()
            fault, affected_cursors = None, []
            try:
                connection = await connections.ready(self.address)
            except UnavailableError as error:
                self.last_break = error.message
            else:
                session = _ConsumeCall(_open_call(connection.channel, self._parse), self)
                affected_cursors = await self._serve(session)
                fault = self._effective_fault(session)
                if session.received and fault is None:
                    backoff.reset()
            self._reader.broken(self.address, affected_cursors, fault)
            await self._clock.sleep_ms(backoff.next_ms())

    def _effective_fault(self, session: _ConsumeCall) -> PenstockError | None:
        """Return the fault of a call, or the previous call's fault if gRPC has lost the server's status."""
        fault, previous_fault = session.fault, None if session.received else self._last_fault
        self._last_fault = (
            previous_fault if fault is not None and previous_fault is not None and hides_status(fault) else fault
        )
        return self._last_fault

    async def _serve(self, session: _ConsumeCall) -> list[C]:
        """Write and read until one of the two ends. Return the cursors for `ConsumeStreamListener.broken`."""
        self._session, session.credit_bytes = session, self._window_bytes - self._held_bytes
        self.last_break = "the broker has closed it"
        for cursor in list(self._ids):
            self.assign(cursor)
        self._to_unassign.clear()
        tasks = (spawn(self._read(session)), spawn(self._write(session)))
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if session.call.done():
                await asyncio.wait(tasks[:1])  # if a write failed, the read has the cause
        finally:
            for task in tasks:
                task.cancel()
            session.call.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            self._session = session.call = None  # batches refer to the session, which must not keep gRPC's call alive
            assigned = list(self._ids)
            for cursor in assigned:
                self.assign(cursor)
        for result in results:
            expected = (grpc.aio.AioRpcError, asyncio.CancelledError, asyncio.InvalidStateError)
            if isinstance(result, BaseException) and not isinstance(result, expected):
                raise result
        return assigned or list(self._to_assign)

    async def _write(self, session: _ConsumeCall) -> None:
        if self._last_fault is not None and hides_status(self._last_fault):
            await self._clock.sleep_ms(LISTEN_MS)
        await session.call.write(pb.ConsumeRequest(start=self._start))
        credit = pb.ConsumeCredit(records=RECORDS_CREDIT, bytes=max(0, session.credit_bytes))
        session.credit_bytes -= credit.bytes
        await session.call.write(pb.ConsumeRequest(credit=credit))
        while True:
            self._wake.clear()
            if self._to_unassign:
                unassigned_ids, self._to_unassign = self._to_unassign, []
                await session.call.write(pb.ConsumeRequest(unassign=pb.ConsumeUnassign(assignment_ids=unassigned_ids)))
            if self._to_assign:
                await session.call.write(pb.ConsumeRequest(assign=self._assignments()))
            if session.credit_bytes > 0:
                credit = pb.ConsumeCredit(bytes=session.credit_bytes)
                session.credit_bytes = 0
                await session.call.write(pb.ConsumeRequest(credit=credit))
            await self._wake.wait()

    def _assignments(self) -> pb.ConsumeAssign:
        assign = pb.ConsumeAssign()
        for cursor in self._to_assign:
            self._last_id += 1
            self._ids[cursor] = self._last_id
            self._cursors[self._last_id] = cursor
            assign.positions.add(
                assignment_id=self._last_id,
                topic_id=cursor.topic_id,
                partition=cursor.partition.partition,
                fetch_offset=cursor.fetch_offset,
                leader_epoch=None if cursor.leader_epoch == NO_EPOCH else cursor.leader_epoch,
                last_fetched_epoch=None if cursor.last_epoch == NO_EPOCH else cursor.last_epoch,
            )
        self._to_assign.clear()
        return assign

    async def _read(self, session: _ConsumeCall) -> None:
        status = StreamEndStatus(session.call)
        try:
            async for response in session.call:
                if isinstance(response, PenstockError):
                    session.fault = response
                    return
                session.received = True
                for consumed in response.partitions:
                    self._take(session, consumed)
        except grpc.aio.AioRpcError as failure:
            rpc_error = await status.of(failure)
            session.fault, self.last_break = (
                fault_of_stream(rpc_error),
                error_of_call(rpc_error, write=False).message,
            )

    def _take(self, session: _ConsumeCall, consumed: pb.ConsumedPartition) -> None:
        cursor = self._cursors.get(consumed.assignment_id)
        if cursor is None:
            self._grant(credit_of(consumed.batches))  # the assignment has ended: drop its batches
        elif consumed.HasField("error"):
            self._forget(cursor)
            self._reader.failed(cursor, error_of(consumed.error), consumed)
        else:
            self._held_bytes += credit_of(consumed.batches)
            self._reader.received(cursor, consumed, session)

    def _forget(self, cursor: C) -> int | None:
        assignment_id = self._ids.pop(cursor, None)
        if assignment_id is not None:
            del self._cursors[assignment_id]
        return assignment_id


def _open_call(channel: grpc.aio.Channel, parse: Callable[[bytes], Any]) -> Any:
    serialize = pb.ConsumeRequest.SerializeToString
    return channel.stream_stream(METHOD, request_serializer=serialize, response_deserializer=parse)()


def _response_of(data: bytes, kind: type[Message] = pb.ConsumeResponse) -> Message | PenstockError:
    """Parse a response. An error is returned, not raised, because gRPC would only log it and deliver None."""
    try:
        return read_message(kind, data, _RESPONSE)
    except DecodeError as error:
        return PenstockError(Reason.CORRUPT_BATCH, f"a response of the broker cannot be parsed: {error}")
