"""The server side of a client's gRPC call, with its memory and parsing time charged to the node's limits.

It extends ServedCall. memory.py has the pools from which it reserves, and explains their rules. *Held* bytes are
those that a call has in memory, whether or not it has *reserved* them in a pool. Loop thread only.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, suppress
from typing import Any, Protocol, cast

import grpc

from penstock.node.network.budget import ConnectionAccount
from penstock.node.network.loop_grpc.memory import (
    CHECK_S,
    FIRST_WINDOW_BYTES,
    HELD_BACK_S,
    LARGE_BYTES,
    SLOW_CHECKS,
    UNAUTHENTICATED_SLOW_CHECKS,
    Arrival,
    CallMemory,
    Holder,
    ReservationPool,
)
from penstock.node.network.loop_grpc.served_call import Caller, ServedCall
from penstock.node.network.loop_grpc.whole_calls import CallAuthorization
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.http2.connection import Http2Connection
from penstock.protocol.http2.session import ServerSession
from penstock.protocol.keepalive import WINDOW_BYTES
from penstock.protocol.loop_grpc.headers import DETAILS_KEY, Code, Request
from penstock.protocol.loop_grpc.options import GrpcLimits
from penstock.protocol.loop_grpc.stream import LOOP_DECOMPRESS_BYTES
from penstock.protocol.reasons import Reason

CALL_BYTES = 8 << 10
"""The memory of a call without its messages."""
SHED_BYTES = 16 << 10
"""A stream that holds no more than this is never ended to free memory for requests."""
RESPONSE_COPIES = 3
"""A response that waits for its client takes this many times its size: the handler keeps the message and its source."""
OBJECT_BYTES = 640
OBJECT_US = 6
"""The memory and the microseconds for one protobuf object in a request, as estimated for a record of Publish."""
PARSED_OBJECT_BYTES = 160
"""The part of that memory which the parser takes."""
FEW_OBJECTS = 128
"""A request with at most this many objects never waits for their memory."""
MANY_OBJECTS = 2_000
"""A request with more objects than this waits in the separate queue of `HeavyWork`."""
SLICE_US = 100  # the estimated work for counting one slice of a request's fields
MOST_SLICES = 32  # each turn pays for as many slices as all before it, up to this number
MESSAGE_US = 10  # the estimated work for any message
UNPACKED_BYTES_PER_US = 512  # the estimated speed of decompression
MOST_EXPANSION = 1_032
"""The highest compression ratio that deflate can reach."""


class RequestParser(Protocol):
    """The deserializer of a method, with its limits."""

    max_bytes: int
    is_stream: bool
    """Whether a call has any number of requests."""

    def count(self, data: bytes) -> Iterator[int | None]:
        """Yield None between slices of the work, and at last the number of objects in a request."""

    def check(self, objects: int) -> None:
        """Raise PenstockError if a request has too many objects."""

    def parse(self, data: bytes) -> Any:
        """Return a request that was counted and checked."""


class BudgetedConnection(Holder, Protocol):
    """What a call needs of its connection."""

    account: ConnectionAccount
    is_handler_ahead: bool
    """Whether data for a handler's first request has arrived since the last whole call."""
    user: str | None

    def count_for(self, user: str) -> None:
        """Count the connection as a user's. Raises OVERLOADED, and ends it, if that user may have no more."""

    def count_unauthenticated(self) -> None:
        """Tell the account what the connection holds now."""

    def authorization_of(self, block: bytes) -> CallAuthorization | None:
        """Return the cached authorization of the calls with a header block, if they have one."""

    def cache_authorization(self, block: bytes, authorization: CallAuthorization, trailers: bytes) -> None:
        """Send further calls with a header block to a fast path. `trailers` go with their status OK."""


class BudgetedCall(ServedCall):
    """A call whose handler has a RequestParser as its deserializer, and reads its requests itself."""

    __slots__ = (
        "_account",
        "_arrival",
        "_granted",
        "_is_counted",
        "_is_unwinding",
        "_kept_bytes",
        "_memory",
        "_pools",
        "block",
        "counts_responses",
        "holder",
        "is_with_handler",
        "on_wait",
        "reads_ahead",
    )

    def __init__(
        self, limits: GrpcLimits, request: Request, caller: Caller, holder: BudgetedConnection, memory: CallMemory
    ) -> None:
        ServedCall.__init__(self, limits, request, caller)
        self.holder: Holder = holder
        self._account, self._memory = holder.account, memory
        # Whether the handler has the latest request; whether unread responses count in `CallMemory.responses`. The
        # calls of subscribers turn the latter off, since they have a limit of their own.
        self.is_with_handler, self.counts_responses = False, True
        self.block = b""
        """The header block without its timeout, if the connection has it in its cache."""
        self.reads_ahead = True
        """Whether a stream of large requests gets more than its first window."""
        self.on_wait: Callable[[], None] | None = None
        """Called each second while the next request waits for memory."""
        self._arrival: Arrival | None = None  # set while `CallMemory` watches how fast a request arrives
        self._kept_bytes = 0
        """The size of the request that the handler has. It is part of the held bytes."""
        self._pools: tuple[ReservationPool, ...] = ()
        """The pools in which the latest request has or awaits reservations."""
        self._granted: asyncio.Future[None] | None = None  # done when the awaited reservation is granted
        self._is_counted = False
        """Whether `CallMemory` may have this call: its read-ahead window, its waiting response, or as stalled."""
        self._is_unwinding = False
        """Whether the cancelled handler is still running. It then holds a response, or may still read one."""

    def authenticate(self, user: str) -> None:
        """Mark the call's connection as authenticated, now that the caller is known. Raises OVERLOADED."""
        if (connection := cast("BudgetedConnection", self.holder)).user is None:
            connection.count_for(user)
        self._account.authenticated()

    @property
    def authorization(self) -> CallAuthorization | None:
        """What `cache_authorization` was last given for calls like this one."""
        return cast("BudgetedConnection", self.holder).authorization_of(self.block)

    def cache_authorization(self, authorization: CallAuthorization) -> None:
        """Let further calls with these headers on this connection take a fast path: see `whole_calls`."""
        cast("BudgetedConnection", self.holder).cache_authorization(self.block, authorization, self._trailing)

    def hold_metadata(self, size: int) -> None:
        """Count the memory of the call's metadata, until its end."""
        self._hold(size)

    # ---- a request

    async def read(self) -> Any:
        """Return the next request, or grpc.aio.EOF. Raises the errors of the parser."""
        parser: RequestParser = self._handler.request_deserializer
        self._inbox.max_bytes = parser.max_bytes
        if self.is_with_handler:
            self.release()
        data = await self._receive()
        if data is None:
            return await self._end_of_requests()
        counting, done, paid = parser.count(data), 0, 1  # the first slice is paid for with the call or the message
        while (objects := next(counting)) is None:
            done += 1
            if done == paid:
                more = min(paid, MOST_SLICES)
                paid += more
                await self._account.turn(more * SLICE_US)
                if self._has_ended:
                    return await self._end_of_requests()
        parser.check(objects)
        if objects > FEW_OBJECTS:
            await self._reserve(self._memory.parsed, objects * OBJECT_BYTES)
        if objects > MANY_OBJECTS:
            await self._memory.heavy.turn(objects * OBJECT_US)
        elif objects > FEW_OBJECTS or self._has_read:  # a small first request was paid for with its call
            await self._account.turn(MESSAGE_US + objects * OBJECT_US)
        if self._has_ended:
            return await self._end_of_requests()
        self._keep(objects * PARSED_OBJECT_BYTES)
        self._has_read = self.is_with_handler = True
        return parser.parse(data)

    def release(self) -> None:
        """Stop counting the request that the handler had."""
        self._hold(-self._kept_bytes)
        self._kept_bytes, self.is_with_handler = 0, False
        if self._pools:
            self.set_aside()

    def set_aside(self) -> None:
        """Give all reservations back, but go on counting the request as held."""
        pools, self._pools = self._pools, ()
        if self._granted is not None and not self._granted.done():
            self._granted.set_result(None)
        for pool in pools:
            pool.release(self)

    def count_as_stalled(self) -> None:
        """Stop counting the call and its request, because they count among the stalled writes."""
        if self._connection is not None:
            self.release()
            self._is_counted = True
            self._memory.stalled_calls.add(self)

    def holding_back(self, head: bytes) -> AbstractContextManager[None]:
        """See `CallMemory.holding_back`. It applies to this call's method."""
        return self._memory.holding_back(self._request.method, head)

    @property
    def is_crowded(self) -> bool:
        """Whether the connection has half of the calls that it may have."""
        return self._connection is not None and 2 * len(self._connection.streams) >= self._connection.limits.streams

    def tell_waiting(self) -> None:
        """Called each CHECK_S while a reservation waits. Refuses a first request at the last check before its deadline.

        The client then knows that the call had no effect, which a timeout would not tell it.
        """
        left_s = self.time_remaining()
        if self.on_wait is not None:
            self.on_wait()
        elif left_s is not None and left_s < 1.5 * CHECK_S and not self._has_read:
            self.refuse_overloaded("this node has had no memory for the request until shortly before its deadline")

    async def _reserve(self, pool: ReservationPool, size: int) -> None:
        if self._has_ended:
            return
        self._pools += (pool,)
        self._granted = pool.reserve(self, size)
        if self._granted is not None:
            self._memory.check_soon()
            await self._granted

    def _wait_for_data(self) -> Awaitable[None]:
        inbox, memory = self._inbox, self._memory
        if inbox.missing > 0 and inbox.size > FIRST_WINDOW_BYTES and not self._pools:
            return self._reserve_arriving(memory.large if inbox.size > LARGE_BYTES else memory.ordinary)
        # A stream may be silent between requests. Any other wait for data is watched for slowness.
        if self._arrival is None and not (inbox.is_empty and self._handler.request_deserializer.is_stream):
            self._watch()
        return super()._wait_for_data()

    async def _reserve_arriving(self, pool: ReservationPool) -> None:
        self._unwatch()
        await self._reserve(pool, self._inbox.size)
        if self._memory.held_back:
            await self._stay_unread(pool)
        if not self._has_all:
            self._watch()

    async def _stay_unread(self, pool: ReservationPool) -> None:
        """Wait without the reservation while requests like this one are held back, but not until the deadline.

        A hold may begin again while the call waits for its reservation, so each grant is followed by another look.
        """
        left_s = self.time_remaining()
        until_s = loop_s() + (HELD_BACK_S if left_s is None else min(HELD_BACK_S, left_s / 2))
        while loop_s() < until_s and (end := self._memory.hold_on(self._request.method, self._inbox.head)):
            self.set_aside()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until_s):
                    await end.wait()
            await self._reserve(pool, self._inbox.size)

    def _watch(self) -> None:
        patience = SLOW_CHECKS if self._account.is_authenticated else UNAUTHENTICATED_SLOW_CHECKS
        self._arrival = Arrival(patience, self._inbox.missing)
        self._memory.watch(self, self._arrival)

    def _unwatch(self) -> None:
        if self._arrival is not None:
            self._arrival = None
            self._memory.unwatch(self)

    def _widen(self, connection: Http2Connection[ServerSession], missing: int) -> None:
        """Widen the window. A message that exceeds the first window must have its reservation first."""
        if self._pools or not missing or self._inbox.size <= FIRST_WINDOW_BYTES:
            super()._widen(connection, missing)

    def _renew_ahead(self) -> None:
        if self._has_read and self.reads_ahead and self._inbox.max_bytes > LARGE_BYTES:
            self._is_counted = True
            self._ahead = self._memory.grant_ahead(self, WINDOW_BYTES)

    async def _decompress(self, message: bytes) -> bytes:
        self._unwatch()
        pool, max_plain_bytes = self._memory.unpacked, min(len(message) * MOST_EXPANSION, self._inbox.max_bytes)
        if max_plain_bytes > FIRST_WINDOW_BYTES:
            await self._reserve(pool, max_plain_bytes)
        await self._account.turn(MESSAGE_US + min(max_plain_bytes, LOOP_DECOMPRESS_BYTES) // UNPACKED_BYTES_PER_US)
        plain = b"" if self._has_ended else await super()._decompress(message)
        self._keep(len(plain))
        pool.release(self, len(plain))
        return plain

    def _on_taken(self, size: int) -> None:
        self._kept_bytes += size
        if self._arrival is not None:
            self._unwatch()

    def _keep(self, size: int) -> None:
        self._kept_bytes += size
        self._hold(size)

    def _hold(self, size: int) -> None:
        if self._connection is not None and self._held_bytes + size >= 0:
            self._held_bytes += size
            self.holder.held_bytes += size
            self._memory.held_bytes += size

    def on_data(self, data: bytes) -> None:
        """See StreamListener. Afterwards the connection has CallMemory check the total of held bytes."""
        if self._connection is None or self._has_all:
            return
        self._inbox.add(data)
        self._hold(len(data))
        if not self._has_read:
            cast("BudgetedConnection", self.holder).is_handler_ahead = True
        if self._arrival is not None:
            self._arrival.moved_bytes += len(data)
        if (reader := self._reader) is not None and not reader.done():
            reader.set_result(None)

    # ---- a response

    def reserve_response(self, size: int) -> asyncio.Future[None] | None:
        """Reserve memory for a response of about this size. Return None if it is granted, or else a future to await."""
        self._is_counted = True
        granted = self._memory.responses.reserve(self, RESPONSE_COPIES * size)
        if granted is not None:
            self._memory.check_soon()
        return granted

    def release_response(self) -> None:
        """Release the reservation for a response that has been sent, or will not be."""
        if not self._is_unwinding:
            self._memory.responses.release(self)

    @property
    def unsent_bytes(self) -> int:
        """The bytes of a response that the client has yet to read."""
        return 0 if self._connection is None else self._connection.session.watch_unsent(self._number)

    def _respond(self, block: bytes) -> None:
        if self._pools and self.is_with_handler:  # a stream of responses may last for days
            self.set_aside()
        ServedCall._respond(self, block)  # noqa: SLF001  as below

    def _on_unsent(self, size: int) -> None:
        self._is_counted = True
        if self._account.is_authenticated:
            if self.counts_responses:
                self._memory.count_unsent(self, RESPONSE_COPIES * size + CALL_BYTES)
        else:
            self._keep(RESPONSE_COPIES * size)
            cast("BudgetedConnection", self.holder).count_unauthenticated()

    def on_sent(self) -> None:
        """See StreamListener."""
        if self._is_counted:
            self.release_response()
        super().on_sent()

    # ---- the end

    @property
    def unreserved_bytes(self) -> int:
        """Return the bytes that the call holds without a reservation, or 0 if it must not be ended to free them.

        Once the handler has a request, only a stream that holds much may be ended, and never a subscriber's.
        """
        size = self._held_bytes - sum(pool.reservations.get(self, 0) for pool in self._pools)
        if not self._has_read:
            return max(0, size)
        is_open_ended = self._handler.request_deserializer.is_stream or (self._has_responded and self.counts_responses)
        return size if is_open_ended and size > SHED_BYTES else 0

    @property
    def has_read(self) -> bool:
        """Whether the handler has got a request, which may have had an effect."""
        return self._has_read

    def refuse_overloaded(self, why: str) -> None:
        """End the call with OVERLOADED, and give back all that it holds."""
        self._memory.complaints.say(f"ended a call from {self._account.host}: {why}")
        self._refuse(PenstockError(Reason.OVERLOADED, f"{why}; try again"), Code.UNAVAILABLE)

    def _on_bad_message(self, code: grpc.StatusCode, details: str) -> None:
        if code is Code.RESOURCE_EXHAUSTED:
            self._refuse(PenstockError(Reason.REQUEST_TOO_LARGE, details), code)
        else:
            self.fail(code, details)

    def _refuse(self, error: PenstockError, unknown_code: grpc.StatusCode) -> None:
        """End the call. Its status promises that the call had no effect only if the handler has no request yet."""
        if self._has_read:
            self.fail(unknown_code, error.message)
            return
        self.set_trailing_metadata(((DETAILS_KEY, to_status(error).SerializeToString()),))
        self.fail(Code.RESOURCE_EXHAUSTED, error.message)

    def _cancel_handler(self) -> None:
        if self._is_counted and self.task is not None and not self._has_ended:
            self._is_unwinding = True
            self.task.add_done_callback(self._on_unwound)
        ServedCall._cancel_handler(self)  # noqa: SLF001  as below

    def _on_unwound(self, _: object) -> None:
        self._is_unwinding = False
        self.release_response()

    def _drop_unread(self) -> None:
        ServedCall._drop_unread(self)  # noqa: SLF001  `super()` takes as long as the method
        self._kept_bytes = 0
        if self._arrival is not None:
            self._unwatch()
        if self._pools:
            self.set_aside()

    def _detach(self) -> None:
        if self._held_bytes or self._arrival is not None or self._pools:
            self._drop_unread()
        if self._is_counted:
            self._memory.end_ahead(self)
            self._memory.stalled_calls.discard(self)
            self.release_response()
        self.on_wait = None
        ServedCall._detach(self)  # noqa: SLF001  as above


def budgeted(context: object) -> BudgetedCall | None:
    """Return the call of this context, or None if it has no budget, as with grpcio or at the port for nodes."""
    return context if type(context) is BudgetedCall else None


def authenticate(context: object, user: str = "") -> None:
    """Mark the connection of a call as a user's, if the call has a budget. Raises OVERLOADED."""
    if (call := budgeted(context)) is not None:
        call.authenticate(user)


def set_aside(context: object) -> None:
    """Release the reservations of a request that waits for its own client's quota. The context may be wrapped."""
    if (release := getattr(context, "set_aside", None)) is not None:
        release()
