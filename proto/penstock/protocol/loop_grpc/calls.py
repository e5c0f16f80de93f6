"""The client side of a gRPC call on the event loop, with the interface of grpc.aio's calls.

A call has one status. Responses that came before the server's status are read before it.
Cancelling a task that waits for a call cancels the call. A request is sent twice only if the channel sets
`on_refused`, and the server has said that it did not process it. Loop thread only.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Generator, Iterable
from functools import lru_cache
from typing import Any, NamedTuple

import grpc

from penstock.protocol.http2.connection import Http2Connection
from penstock.protocol.http2.session import ErrorCode
from penstock.protocol.loop_grpc.headers import CallError, Code, Metadatum, read_response, timeout_block
from penstock.protocol.loop_grpc.options import GrpcLimits
from penstock.protocol.loop_grpc.stream import MessageStream

KNOWN_RESPONSES = 64
KNOWN_RESPONSE_BYTES = 256
"""The limits of the cache of parsed response header blocks: how many it holds, and up to which size."""
CANCELLED = "Locally cancelled by application!"
_BY_RESET: dict[int, grpc.StatusCode] = {
    ErrorCode.REFUSED_STREAM: Code.UNAVAILABLE,
    ErrorCode.CANCEL: Code.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Code.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Code.PERMISSION_DENIED,
}
_read_cached = lru_cache(KNOWN_RESPONSES)(read_response)


class Codec(NamedTuple):
    """The serializer of requests and the deserializer of responses. With None, they are plain bytes."""

    serialize: Callable[[Any], bytes] | None
    parse: Callable[[bytes], Any] | None


class ClientCall(MessageStream):
    """A call of any kind. Await it for its only response, or read the responses."""

    def __init__(self, limits: GrpcLimits, codec: Codec, block: bytes, timeout_s: float | None) -> None:
        super().__init__(limits)
        self._loop = asyncio.get_running_loop()
        self._codec, self._block = codec, block
        self._only_request: bytes | None = None  # while it may have to be sent
        self.on_refused: Callable[[ClientCall], None] | None = None
        """Begins a call with one request again, once, if the server refuses its stream (RFC 9113, 8.7)."""
        self._is_writing = True
        self._feeder: asyncio.Task[None] | None = None
        self._initial: tuple[Metadatum, ...] | None = None
        self._trailing: tuple[Metadatum, ...] = ()
        self._code: grpc.StatusCode | None = None
        self._details = ""
        self._is_cancelled = False
        self._response: Any = grpc.aio.EOF
        self._callbacks: list[Callable[[ClientCall], None]] = []
        self._waiters: list[asyncio.Future[None]] = []  # for the stream, the initial metadata or the status
        self._deadline_s = None if timeout_s is None else self._loop.time() + timeout_s
        self._timer = None if timeout_s is None else self._loop.call_later(max(0.0, timeout_s), self._expire)

    # ---- for the channel

    def send_only(self, request: Any) -> None:
        """Make this the call's one request."""
        self._only_request, self._is_writing = self._serialized(request), False

    def send_all(self, requests: Iterable[Any] | AsyncIterable[Any]) -> None:
        """Write these requests in the background."""
        self._feeder = self._loop.create_task(self._feed(requests))

    def open(self, connection: Http2Connection) -> int:
        """Begin the call on a connection. Return its stream id, or 0 if its deadline has passed."""
        block = self._block
        if self._deadline_s is not None:
            if (left_s := self._deadline_s - self._loop.time()) <= 0:
                self._expire()
                return 0
            block += timeout_block(left_s)
        number = connection.session.request(block)
        self._attach(connection, number)
        connection.streams[number] = self
        request = self._only_request
        if self.on_refused is None:
            self._only_request = None
        if not self._is_writing and (request is None or self._submit(connection, request)):
            connection.session.end(number)
        self._wake()
        connection.flush()
        return number

    # ---- requests

    def _serialized(self, request: Any) -> bytes:
        data = request if self._codec.serialize is None else self._codec.serialize(request)
        if not isinstance(data, bytes):
            raise TypeError(f"a request must become bytes, not {type(data).__name__}")
        return data

    async def write(self, request: Any) -> None:
        """Send a request, and wait while the server cannot take it.

        Raises AioRpcError if the call could not begin, and asyncio.InvalidStateError if it has ended since.
        """
        if self._code is not None:
            raise asyncio.InvalidStateError("RPC already finished.")
        if not self._is_writing:
            raise asyncio.InvalidStateError("RPC is half closed after calling `done_writing`.")
        try:
            if not self._number:
                await self.wait_for_connection()
            is_sent = await self._send(self._serialized(request))
        except asyncio.CancelledError:
            self.cancel()
            raise
        if not is_sent:
            raise asyncio.CancelledError if self._is_cancelled else asyncio.InvalidStateError("RPC already finished.")

    async def done_writing(self) -> None:
        """Tell the server that no more requests come."""
        was_writing, self._is_writing = self._is_writing, False
        if was_writing and (connection := self._connection) is not None:
            connection.session.end(self._number)
            connection.flush()

    async def _feed(self, requests: Iterable[Any] | AsyncIterable[Any]) -> None:
        try:
            if isinstance(requests, AsyncIterable):
                async for request in requests:
                    await self.write(request)
            else:
                for request in requests:
                    await self.write(request)
            await self.done_writing()
        except Exception as error:  # noqa: BLE001  the caller's iterator may raise anything; the status reports it
            self.fail(Code.CANCELLED, f"the requests could not be written: {error!r}")

    def _may_send(self) -> bool:
        return self._is_writing

    # ---- responses

    async def read(self) -> Any:
        """Return the next response, or grpc.aio.EOF if the call has ended with OK. Raises AioRpcError."""
        try:
            message = await self._receive()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if message is None:
            self._raise_for_status()
            return grpc.aio.EOF
        if self._codec.parse is None:
            return message
        try:
            return self._codec.parse(message)
        except Exception as error:
            self.fail(Code.INTERNAL, f"a response cannot be read: {error!r}")
            raise self._error(Code.INTERNAL, f"a response cannot be read: {error!r}") from error

    async def __aiter__(self) -> AsyncIterator[Any]:
        while (response := await self.read()) is not grpc.aio.EOF:
            yield response

    def __await__(self) -> Generator[Any, None, Any]:
        return self._only_response().__await__()

    async def _only_response(self) -> Any:
        if self._response is grpc.aio.EOF:
            self._response = await self.read()
        if (self._code is None or not self._inbox.is_empty) and await self.read() is not grpc.aio.EOF:
            self.fail(Code.INTERNAL, "the call has more than one response")
        self._raise_for_status()
        if self._response is grpc.aio.EOF:
            raise self._error(Code.INTERNAL, "the call has no response")
        return self._response

    def _raise_for_status(self) -> None:
        if self._is_cancelled:
            raise asyncio.CancelledError
        if self._code is not None and self._code is not Code.OK:
            raise self._error(self._code, self._details)

    def _error(self, code: grpc.StatusCode, details: str) -> grpc.aio.AioRpcError:
        initial, trailing = grpc.aio.Metadata(*self._initial or ()), grpc.aio.Metadata(*self._trailing)
        return grpc.aio.AioRpcError(code, initial, trailing, details, details)

    # ---- state

    async def _change(self) -> None:
        self._waiters = [waiter for waiter in self._waiters if not waiter.done()]
        self._waiters.append(self._loop.create_future())
        await self._waiters[-1]

    def _wake(self) -> None:
        while self._waiters:
            if not (waiter := self._waiters.pop(0)).done():
                waiter.set_result(None)

    async def wait_for_connection(self) -> None:
        """Wait until the call has begun. Raises AioRpcError if it has failed."""
        while not self._number and self._code is None:
            await self._change()
        self._raise_for_status()

    async def initial_metadata(self) -> grpc.aio.Metadata:
        """Wait for the metadata with which the server begins."""
        while self._initial is None and self._code is None:
            await self._change()
        return grpc.aio.Metadata(*self._initial or ())

    async def code(self) -> grpc.StatusCode:
        """Wait for the status, and return its code."""
        while self._code is None:
            await self._change()
        return self._code

    async def details(self) -> str:
        """Wait for the status, and return its text."""
        await self.code()
        return self._details

    async def trailing_metadata(self) -> grpc.aio.Metadata:
        """Wait for the status, and return its metadata."""
        await self.code()
        return grpc.aio.Metadata(*self._trailing)

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline. None: there is none."""
        return None if self._deadline_s is None else max(0.0, self._deadline_s - self._loop.time())

    def done(self) -> bool:
        """Return whether the call has its status."""
        return self._code is not None

    def cancelled(self) -> bool:
        """Return whether either side has cancelled the call."""
        return self._code is Code.CANCELLED

    def add_done_callback(self, callback: Callable[[ClientCall], None]) -> None:
        """Call this with the call when it has its status."""
        if self._code is None:
            self._callbacks.append(callback)
        else:
            callback(self)

    # ---- the end

    def cancel(self) -> bool:
        """End the call at both ends. Return whether it had not ended."""
        if self._code is not None:
            return False
        self._is_cancelled = True
        self.fail(Code.CANCELLED, CANCELLED)
        return True

    def _expire(self) -> None:
        self.fail(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")

    def fail(self, code: grpc.StatusCode, details: str) -> None:
        """See MessageStream. A call whose responses cannot be read has failed, also if the server has said OK."""
        self._drop_unread()
        if self._code is Code.OK:
            self._code, self._details = code, details
        self._finish(code, details, ErrorCode.CANCEL)

    def _finish(self, code: grpc.StatusCode, details: str, reset: ErrorCode | None = None) -> None:
        if self._code is not None:
            return
        self._code, self._details, self._only_request, self.on_refused = code, details, None, None
        connection = self._connection
        self._detach()
        self._wake()
        if self._timer is not None:
            self._timer.cancel()
        if self._feeder is not None:
            self._feeder.cancel()
        if connection is not None and reset is not None:
            connection.session.reset(self._number, reset)
            connection.flush()
        while self._callbacks:
            self._call_back(self._callbacks.pop(0))

    def _call_back(self, callback: Callable[[ClientCall], None]) -> None:
        try:
            callback(self)
        except Exception as error:  # noqa: BLE001  it must not end the other calls of the connection
            self._loop.call_exception_handler({"message": "a callback of a call has failed", "exception": error})

    def _overflow_code(self) -> grpc.StatusCode:
        """Return UNAVAILABLE, because callers take RESOURCE_EXHAUSTED to mean "no effect"."""
        return Code.UNAVAILABLE

    # ---- the stream's events: see StreamListener

    def on_headers(self, block: bytes, is_last: bool) -> None:
        """Process the response's initial metadata or its trailers."""
        self._only_request = None
        try:
            response = (_read_cached if len(block) <= KNOWN_RESPONSE_BYTES else read_response)(block)
        except CallError as error:
            self.fail(error.code, error.details)
            return
        if is_last:
            self._trailing = response.metadata
            self._on_status(response.code or Code.UNKNOWN, response.details)
        elif response.code is not None and response.code is not Code.OK:
            self.fail(response.code, response.details)
        else:
            self._initial, self._encoding = response.metadata, response.encoding
            self._wake()

    def _on_status(self, code: grpc.StatusCode, details: str) -> None:
        """Record the server's status. If this side has not ended the stream, it must not stay open."""
        connection = self._connection
        is_open = self._is_writing or (connection is not None and connection.session.watch_unsent(self._number))
        self._finish(code, details, ErrorCode.NO_ERROR if is_open else None)

    def on_end(self) -> None:
        """The server has ended without trailers."""
        self._on_status(Code.UNKNOWN, "the response has no status")

    def on_closed(self, code: int) -> None:
        """The stream was reset before its status."""
        if code == ErrorCode.CANCEL and self.time_remaining() == 0:
            self._expire()
        elif code == ErrorCode.REFUSED_STREAM and self.on_refused and self._only_request is not None:
            begin, self.on_refused = self.on_refused, None
            self._connection, self._number = None, 0
            begin(self)
        else:
            self._finish(_BY_RESET.get(code, Code.INTERNAL), f"Received RST_STREAM with error code {code}")

    def on_lost(self, reason: str) -> None:
        """Fail the call, whose outcome is unknown now that the connection is lost."""
        self._finish(Code.UNAVAILABLE, reason)
