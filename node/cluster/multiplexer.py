"""Multiplexes the unary calls that one node forwards to another on a single gRPC stream.

So more calls may wait than an HTTP/2 connection has streams, and simultaneous calls share a message. A call that its
caller cancels is cancelled at the other node, and so are all calls of a stream that breaks. Loop thread only.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import grpc

from penstock.internal.v1 import multiplex_pb2 as pb
from penstock.internal.v1 import multiplex_pb2_grpc as services
from penstock.node.cluster.forwarding import Stop
from penstock.node.process.wakeup import Wakeup
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.reasons import Reason
from penstock.protocol.stream_status import StreamEndStatus
from penstock.raft.callee import WRONG_CALLEE

_log = logging.getLogger("penstock.node.cluster.multiplexer")

MESSAGE_BYTES = 1024 * 1024
"""No further call or answer is added to a message of this size."""
MAX_CALLS = 200_000
"""The maximum number of unanswered calls on one stream. Further ones are refused."""
MAX_TIMEOUT_MS = 2**32 - 1
"""The longest timeout that fits into a message."""
_BROKEN = "the connection to the other node has broken"

type MultiplexedHandler = Callable[[bytes, float], Awaitable[bytes]]
"""Takes a request and the seconds that its caller waits. Raises PenstockError."""
type Answer = Callable[[bytes | PenstockError], None]
"""Takes the outcome of a call."""
type CallbackHandler = Callable[[bytes, float, Answer], Stop]
"""A handler without a task. It calls `Answer` once, possibly at once, unless it raises PenstockError or is stopped."""
type LateAnswer = Callable[[bytes], None]
"""Takes a response that arrived after its call was cancelled."""


class _ClientStream:
    """One stream to another node, from its first call until it breaks."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._unsent: dict[int, tuple[str, bytes, float]] = {}
        self._unanswered: dict[int, Answer] = {}
        """The unanswered calls, including those that are not sent yet."""
        self._cancelled: list[int] = []
        self._late: dict[int, LateAnswer] = {}
        """Callbacks for late answers. A cancelled call is answered too: with an error, if it was cancelled in time."""
        self._last_number = 0
        self._changed = Wakeup()
        self.is_broken = False
        self._task = asyncio.get_running_loop().create_task(self._run(channel))

    def begin(self, method: str, request: bytes, timeout_s: float, answer: Answer) -> int:
        """Send a call, and return its number."""
        number = self._last_number = self._last_number + 1
        self._unanswered[number] = answer
        self._unsent[number] = method, request, timeout_s
        self._changed.set()
        return number

    def withdraw(self, number: int) -> None:
        """Cancel a call, unless it has its answer."""
        if self._unanswered.pop(number, None) is None:
            return
        if self._unsent.pop(number, None) is None:
            self._cancelled.append(number)
            self._changed.set()
        else:
            self._late.pop(number, None)

    async def call(self, method: str, request: bytes, timeout_s: float, on_late: LateAnswer | None) -> bytes:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[bytes] = loop.create_future()
        number = self.begin(method, request, timeout_s, partial(_settle, future, on_late))
        if on_late is not None:
            self._late[number] = on_late
        timer = loop.call_later(timeout_s, self._fail, number, "the other node did not answer in time")
        try:
            return await future
        except asyncio.CancelledError:
            if on_late is not None and future.done() and not future.cancelled() and future.exception() is None:
                on_late(future.result())
            raise
        finally:
            timer.cancel()
            self.withdraw(number)

    def _fail(self, number: int, text: str, *, is_refused: bool = False) -> None:
        if (answer := self._unanswered.get(number)) is not None:
            is_harmless = is_refused or number in self._unsent
            self.withdraw(number)
            answer(PenstockError(Reason.LEADER_NOT_AVAILABLE if is_harmless else Reason.OUTCOME_UNKNOWN, text))

    def abort(self, text: str, *, is_refused: bool = False) -> None:
        """End the stream and all its calls. With `is_refused`, the server has read none of them."""
        self.is_broken = True
        if self._task is not asyncio.current_task():
            self._task.cancel()
        for number in list(self._unanswered):
            self._fail(number, text, is_refused=is_refused)

    async def _run(self, channel: grpc.aio.Channel) -> None:
        try:
            call = services.MultiplexServiceStub(channel).Multiplex()
            status = StreamEndStatus(call)
            await self._exchange(call)
        except grpc.aio.AioRpcError as failure:
            error = status.received or failure
            if _is_from_stranger(error):
                self.abort("another node or program has the address of that node", is_refused=True)
            else:
                self.abort(f"{_BROKEN}: {from_call(error).message}")
        except grpc.aio.UsageError, asyncio.InvalidStateError:
            pass  # the channel or the call had ended
        finally:
            self.abort(_BROKEN)

    async def _exchange(self, call: Any) -> None:
        writer = asyncio.create_task(self._write(call))
        try:
            while (response := await call.read()) is not grpc.aio.EOF:
                for answer in response.answers:
                    self._take(answer)
        finally:
            self.is_broken = True
            call.cancel()
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)

    def _take(self, answer: pb.MultiplexedAnswer) -> None:
        done, on_late = self._unanswered.pop(answer.number, None), self._late.pop(answer.number, None)
        if done is None:
            if on_late is not None and not answer.HasField("error"):
                on_late(answer.response)
        elif answer.HasField("error"):
            error = from_status(answer.error)
            if error.reason is Reason.UNSUPPORTED:
                error = PenstockError(error.reason, f"the node in charge is too old, upgrade it: {error.message}")
            done(error)
        else:
            done(answer.response)

    async def _write(self, call: Any) -> None:
        try:
            while True:
                await self._changed.wait()
                while self._unsent or self._cancelled:
                    await call.write(self._next_message())
        except grpc.aio.AioRpcError, grpc.aio.UsageError, asyncio.InvalidStateError:
            pass  # the stream has ended, and its reader learns why
        except Exception:  # noqa: BLE001  the boundary: without a writer, all later calls would wait in vain
            _log.exception("unexpected error in writing calls to another node")
            self.abort("internal error; see the node's log for details")

    def _next_message(self) -> pb.MultiplexRequest:
        message, size = pb.MultiplexRequest(cancelled=self._cancelled), 0
        self._cancelled = []
        for number in list(self._unsent):
            method, request, timeout_s = self._unsent.pop(number)
            timeout_ms = int(min(1000 * timeout_s, MAX_TIMEOUT_MS))
            message.calls.add(number=number, method=method, request=request, timeout_ms=timeout_ms)
            size += len(request)
            if size >= MESSAGE_BYTES:
                break
        return message


def _settle(future: asyncio.Future[bytes], on_late: LateAnswer | None, outcome: bytes | PenstockError) -> None:
    if isinstance(outcome, PenstockError):
        if not future.done():
            future.set_exception(outcome)
    elif not future.done():
        future.set_result(outcome)
    elif on_late is not None:
        on_late(outcome)


def _is_from_stranger(error: grpc.aio.AioRpcError) -> bool:
    """Return whether a stream was refused before its handler began, because it had reached the wrong server."""
    return error.code() is grpc.StatusCode.UNIMPLEMENTED or WRONG_CALLEE in from_call(error).metadata


class MultiplexClient:
    """The client of the other nodes' MultiplexService. It has one stream on each channel."""

    def __init__(self) -> None:
        self._streams: dict[grpc.aio.Channel, _ClientStream] = {}
        self._is_closed = False

    def call(
        self,
        method: str,
        request: bytes,
        channel: grpc.aio.Channel,
        timeout_s: float,
        on_late: LateAnswer | None = None,
    ) -> Awaitable[bytes]:
        """Send a call for a Forwarder.

        Raises the handler's error, OUTCOME_UNKNOWN, or LEADER_NOT_AVAILABLE if no node has got it.
        """
        return self._stream(channel).call(method, request, timeout_s, on_late)

    def begin(self, method: str, request: bytes, channel: grpc.aio.Channel, timeout_s: float, answer: Answer) -> Stop:
        """Do as `call` does, without a task and without a timer: the caller stops the call at its deadline."""
        stream = self._stream(channel)
        return partial(stream.withdraw, stream.begin(method, request, timeout_s, answer))

    def _stream(self, channel: grpc.aio.Channel) -> _ClientStream:
        if self._is_closed:
            raise PenstockError(Reason.NOT_SERVING, "this node is stopping; try another one")
        stream = self._streams.get(channel)
        if stream is None or stream.is_broken:
            self._streams = {other: known for other, known in self._streams.items() if not known.is_broken}
            stream = self._streams[channel] = _ClientStream(channel)
        return stream

    def close(self) -> None:
        """Abort all streams, because this node stops."""
        self._is_closed = True
        for stream in self._streams.values():
            stream.abort("the calling node stops")


class MultiplexService(services.MultiplexServiceServicer):
    """The service on the peer listener. Both kinds of handlers are by the name of their method."""

    def __init__(
        self, handlers: Mapping[str, MultiplexedHandler], callback_handlers: Mapping[str, CallbackHandler] | None = None
    ) -> None:
        self._handlers, self._callback_handlers = handlers, callback_handlers or {}

    async def Multiplex(  # type: ignore[override]  # noqa: N802  it writes through the context
        self, request_iterator: Any, context: Any
    ) -> None:
        """Answer each call when it is finished, until the other node ends the stream."""
        del request_iterator
        await _ServerStream(context, self._handlers, self._callback_handlers).run()


def _error_of(method: str, error: Exception) -> PenstockError:
    """Return the answer to a call whose handler has raised. Anything but a PenstockError is a bug, and is logged."""
    if isinstance(error, PenstockError):
        return error.with_traceback(None)
    _log.error("unexpected error in %s", method, exc_info=error)
    return PenstockError(Reason.INTERNAL, f"internal error in {method}; see the node's log for details")


class _ServerStream:
    """The server's side of one stream."""

    def __init__(
        self, context: Any, handlers: Mapping[str, MultiplexedHandler], callback_handlers: Mapping[str, CallbackHandler]
    ) -> None:
        self._context = context
        self._handlers, self._callback_handlers = handlers, callback_handlers
        self._unanswered: dict[int, Stop | None] = {}
        """What stops each call. None while its starter runs."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._answers: deque[tuple[int, bytes | PenstockError]] = deque()
        self._changed = Wakeup()

    async def run(self) -> None:
        """Serve the stream until its reader or its writer ends."""
        sides = asyncio.create_task(self._read()), asyncio.create_task(self._write())
        try:
            await asyncio.wait(sides, return_when=asyncio.FIRST_COMPLETED)
            for side in sides:
                if side.done():
                    side.result()
        finally:
            for side in sides:
                side.cancel()
            for number in list(self._unanswered):
                self._cancel(number)
            await asyncio.gather(*sides, *self._tasks, return_exceptions=True)

    async def _read(self) -> None:
        while (request := await self._context.read()) is not grpc.aio.EOF:
            for call in request.calls:
                try:
                    self._start(call.number, call.method, call.request, call.timeout_ms / 1000)
                except Exception as error:  # noqa: BLE001  the boundary: every error is answered and logged
                    self._answer(call.number, _error_of(call.method, error))
            for number in request.cancelled:
                self._cancel(number)

    def _start(self, number: int, method: str, request: bytes, timeout_s: float) -> None:
        self._unanswered[number] = None
        if len(self._unanswered) > MAX_CALLS:
            raise PenstockError(Reason.OVERLOADED, f"{MAX_CALLS} calls are being worked on already; try again")
        if (handler := self._callback_handlers.get(method)) is not None:
            stop = handler(request, timeout_s, partial(self._answer, number))
        elif method in self._handlers:
            task = asyncio.create_task(self._handle(number, method, request, timeout_s))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            stop = task.cancel
        else:
            raise PenstockError(Reason.UNSUPPORTED, f"this node does not offer {method}")
        if number in self._unanswered:
            self._unanswered[number] = stop

    def _cancel(self, number: int) -> None:
        if (stop := self._unanswered.get(number)) is not None:
            stop()
            self._answer(number, PenstockError(Reason.OUTCOME_UNKNOWN, "it was cancelled"))

    async def _handle(self, number: int, method: str, request: bytes, timeout_s: float) -> None:
        try:
            self._answer(number, await self._handlers[method](request, timeout_s))
        except Exception as error:  # noqa: BLE001  as above
            self._answer(number, _error_of(method, error))

    def _answer(self, number: int, answer: bytes | PenstockError) -> None:
        self._unanswered.pop(number, None)
        self._answers.append((number, answer))
        self._changed.set()

    async def _write(self) -> None:
        while True:
            await self._changed.wait()
            while self._answers:
                message, size = pb.MultiplexResponse(), 0
                while self._answers and size < MESSAGE_BYTES:
                    number, answer = self._answers.popleft()
                    if isinstance(answer, PenstockError):
                        message.answers.add(number=number, error=to_status(answer))
                    else:
                        message.answers.add(number=number, response=answer)
                        size += len(answer)
                await self._context.write(message)
