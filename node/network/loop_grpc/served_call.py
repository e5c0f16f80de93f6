"""The server side of a gRPC call on the event loop: runs its handler, and is that handler's context.

A call has one status. If anything but its handler ends it, the handler is cancelled, reads return EOF, and writes raise
the error that they raise in grpc.aio. Loop thread only.
"""

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, NoReturn, Self

import grpc
from grpc._cython import cygrpc  # type: ignore[attr-defined]  # a compiled module without types

from penstock.node.process.threads import Work, in_thread
from penstock.protocol.http2.connection import Http2Connection
from penstock.protocol.http2.session import ErrorCode, ServerSession
from penstock.protocol.loop_grpc.headers import (
    OK,
    RESPONSE,
    Code,
    Metadatum,
    Pairs,
    Request,
    are_trailers,
    metadata_block,
    status_block,
)
from penstock.protocol.loop_grpc.messages import ENCODINGS, decompress
from penstock.protocol.loop_grpc.options import GrpcLimits
from penstock.protocol.loop_grpc.stream import MessageStream

_log = logging.getLogger(__name__)

_OK = Code.OK
"""An alias, because looking up a member of an enum costs as much as a call."""
type FindHandler = Callable[[Any], Awaitable[Any]]
"""Returns the grpc.RpcMethodHandler for grpc.HandlerCallDetails, or None."""


class Caller(NamedTuple):
    """The client at the other end of a connection, in grpcio's terms."""

    peer: str
    auth_context: Mapping[str, list[bytes]]
    local_port: int = 0


class ServedCall(MessageStream[ServerSession]):
    """One call, with what handlers use of grpc.aio.ServicerContext."""

    __slots__ = (
        "_caller",
        "_code",
        "_deadline_s",
        "_details",
        "_handler",
        "_has_ended",
        "_has_read",
        "_has_responded",
        "_request",
        "_timer",
        "_trailing",
        "_trailing_pairs",
        "task",
    )

    def __init__(self, limits: GrpcLimits, request: Request, caller: Caller) -> None:
        super().__init__(limits)
        self._request, self._caller, self._encoding = request, caller, request.encoding
        self.task: asyncio.Task[None] | None = None
        """The task that runs `serve`. None if it has not begun, has ended, or was cancelled."""
        self._deadline_s: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._handler: Any = None
        self._has_read = self._has_responded = self._has_ended = False
        self._code, self._details = _OK, ""
        self._trailing = b""
        self._trailing_pairs: Pairs = ()

    def open(self, connection: Http2Connection[ServerSession], number: int, timeout_s: float | None) -> None:
        """Listen to the stream."""
        self._attach(connection, number)
        connection.streams[number] = self
        if timeout_s is not None:
            self._deadline_s = connection.loop.time() + timeout_s
            self._timer = connection.loop.call_later(timeout_s, self.fail, Code.DEADLINE_EXCEEDED, "Deadline Exceeded")

    # ---- the handler

    @property
    def is_over(self) -> bool:
        """Whether the call has its status, or was cancelled."""
        return self._has_ended

    @property
    def has_responded(self) -> bool:
        """Whether the response has begun."""
        return self._has_responded

    async def serve(self, find: FindHandler, known: dict[str, Any]) -> None:
        """Run the handler of the method, and end the call as it says. `known` keeps the handlers that were found."""
        try:
            handler = self._handler = known.get(self._request.method) or await self._find(find, known)
            if handler is None:
                self._finish(Code.UNIMPLEMENTED, "Method not found!")
            elif self._encoding not in ENCODINGS:
                self._finish(Code.UNIMPLEMENTED, "this server does not have the compression in grpc-encoding")
            elif handler.stream_unary is not None:
                response = await handler.stream_unary(self, self)
                self._finish(self._code, self._details, self._serialized(response) if self._code is _OK else None)
            else:
                await self._run(handler)
        except Exception as error:  # noqa: BLE001  the boundary. A node's interceptor logs the errors of handlers
            if not self._has_ended:
                text = f"Unexpected {type(error)}: {error}"
                _log.debug("a call of %s has failed", self._request.method, exc_info=error)
                self._finish(Code.UNKNOWN if self._code is _OK else self._code, text)
        finally:
            self.task = None

    async def _find(self, find: FindHandler, known: dict[str, Any]) -> Any:
        handler = await find(self._request)
        if handler is not None:
            known[self._request.method] = handler
        return handler

    async def _run(self, handler: Any) -> None:
        behavior = handler.unary_unary or handler.unary_stream or handler.stream_stream
        request = self if handler.request_streaming else await self.read()
        if request is grpc.aio.EOF:
            self._finish(Code.INTERNAL, "the call has no request")
            return
        work = behavior(request, self)
        del request  # it may be large, and the handler may be done with it long before its end
        if not handler.response_streaming:
            response = await work
            self._finish(self._code, self._details, self._serialized(response) if self._code is _OK else None)
            return
        if inspect.isasyncgen(work):
            await self._write_all(work)
        else:
            await work
        self._finish(self._code, self._details)

    async def _write_all(self, responses: Any) -> None:
        try:
            async for response in responses:
                await self.write(response)
        finally:
            await responses.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        """Return the next request: the call is its handler's iterator of requests too."""
        request = await self.read()
        if request is grpc.aio.EOF:
            raise StopAsyncIteration
        return request

    def _serialized(self, response: Any) -> bytes:
        serialize = self._handler.response_serializer
        data = response if serialize is None else serialize(response)
        if not isinstance(data, bytes):
            raise TypeError(f"a response must become bytes, not {type(data).__name__}")
        return data

    # ---- the methods of grpc.aio.ServicerContext

    async def read(self) -> Any:
        """Return the next request, or grpc.aio.EOF."""
        message = await self._receive()
        if message is None:
            return await self._end_of_requests()
        self._has_read = True
        parse = self._handler.request_deserializer
        return message if parse is None else parse(message)

    async def _end_of_requests(self) -> Any:
        if self._has_ended:
            await asyncio.sleep(0)  # a handler that was just cancelled must not take this for an orderly end
        return grpc.aio.EOF

    async def write(self, response: Any) -> None:
        """Send a response, and wait while the client cannot take it. Raises grpc.aio.InternalError."""
        message = self._serialized(response)
        if not self._has_responded:
            self._respond(RESPONSE)
        if not await self._send(message):
            raise cygrpc.ExecuteBatchError("the call has ended")

    async def send_initial_metadata(self, metadata: Pairs) -> None:
        """Begin the response. Raises grpc.aio.UsageError if it has begun."""
        if self._has_responded:
            raise grpc.aio.UsageError("Send initial metadata failed: already sent")
        self._respond(RESPONSE + metadata_block(metadata))
        if self._connection is not None:
            self._connection.flush()

    async def abort(self, code: grpc.StatusCode, details: str = "", trailing_metadata: Pairs = ()) -> NoReturn:
        """End the call with this status. Raises grpc.aio.AbortError."""
        if trailing_metadata:
            self.set_trailing_metadata(trailing_metadata)
        self._finish(code, details or self._details)
        raise grpc.aio.AbortError("Locally aborted.")

    def set_code(self, code: grpc.StatusCode) -> None:
        """Set the code with which the call ends when the handler returns."""
        self._code = code

    def set_details(self, details: str) -> None:
        """Set the text of the status."""
        self._details = details

    def set_trailing_metadata(self, metadata: Pairs) -> None:
        """Set what is sent with the status, instead of what was set before."""
        self._trailing_pairs = tuple(metadata)
        self._trailing = metadata_block(self._trailing_pairs)

    def trailing_metadata(self) -> Pairs:
        """Return what is sent with the status."""
        return self._trailing_pairs

    def invocation_metadata(self) -> tuple[Metadatum, ...]:
        """Return the client's metadata."""
        return self._request.invocation_metadata

    def peer(self) -> str:
        """Return the client's address, as `ipv4:127.0.0.1:5000`."""
        return self._caller.peer

    def local_port(self) -> int:
        """Return the port at which the client came in. grpcio's context cannot tell that."""
        return self._caller.local_port

    def auth_context(self) -> Mapping[str, list[bytes]]:
        """Return the client's TLS properties, such as its certificate."""
        return self._caller.auth_context

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline. None: there is none."""
        return None if self._deadline_s is None else max(0.0, self._deadline_s - asyncio.get_running_loop().time())

    # ---- the end

    def _respond(self, block: bytes) -> None:
        self._has_responded = True
        if self._connection is not None and not self._has_ended:
            self._connection.session.respond(self._number, block, False)  # noqa: FBT003  compiled: no keywords

    def _finish(self, code: grpc.StatusCode, details: str, response: bytes | None = None) -> None:
        """Send the status after all that was written. The stream stays until the client has taken all that."""
        connection = self._connection
        if connection is None or self._has_ended:
            return
        if response is not None:
            if not self._has_responded:
                self._respond(RESPONSE)
            if not self._submit(connection, response):
                return
        trailers = (OK if code is _OK and not details else status_block(code, details)) + self._trailing
        if self._has_responded:
            connection.session.end(self._number, trailers)
        else:
            connection.session.respond(self._number, RESPONSE + trailers, True)  # noqa: FBT003  as above
        self._has_ended = True
        if self._held_bytes or not self._has_all:
            self._drop_unread()
        connection.flush()
        if response is not None and self._connection is not None and connection.session.watch_unsent(self._number):
            self._on_unsent(len(response))

    def fail(self, code: grpc.StatusCode, details: str) -> None:
        """See MessageStream. A status cannot overtake a message, so a stream with unsent data is reset."""
        connection = self._connection
        if connection is None:
            return
        self._cancel_handler()
        if self._has_ended or connection.session.watch_unsent(self._number):
            is_full = code is Code.RESOURCE_EXHAUSTED
            connection.session.reset(self._number, ErrorCode.ENHANCE_YOUR_CALM if is_full else ErrorCode.CANCEL)
            self.on_closed(ErrorCode.CANCEL)
            connection.flush()
        else:
            self._finish(code, details)

    def _cancel_handler(self) -> None:
        if self.task is not None and not self._has_ended:
            self.task.cancel()
            self.task = None  # a task that has not begun would keep this call, in a cycle

    def _overflow_code(self) -> grpc.StatusCode:
        """Return the status for an overflow, bearing in mind that clients take RESOURCE_EXHAUSTED for "no effect"."""
        return Code.UNAVAILABLE if self._has_read else Code.RESOURCE_EXHAUSTED

    async def _decompress_large(self, message: bytes, max_bytes: int) -> bytes | None:
        return await in_thread(Work.DECOMPRESS, decompress, message, self._encoding, max_bytes)

    def _may_send(self) -> bool:
        return not self._has_ended

    # ---- the stream's events: see StreamListener

    def on_headers(self, block: bytes, is_last: bool) -> None:
        """Treat a client's trailers only as the end of its requests."""
        if are_trailers(block, is_last=is_last):
            self._end_reading()
        elif (connection := self._connection) is not None:
            connection.session.reset(self._number, ErrorCode.PROTOCOL_ERROR)
            self.on_closed(ErrorCode.PROTOCOL_ERROR)

    def on_end(self) -> None:
        """The client has sent its last request."""
        self._end_reading()

    def on_closed(self, code: int) -> None:
        """The status was sent, or the client has cancelled the call."""
        del code
        self._cancel_handler()
        self._has_ended = True
        if self._timer is not None:
            self._timer.cancel()
        self._detach()
        if self._held_bytes:
            self._drop_unread()

    def on_lost(self, reason: str) -> None:
        """Treat a lost connection as a cancellation by the client."""
        del reason
        self.on_closed(ErrorCode.CANCEL)
