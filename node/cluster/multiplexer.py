"""Multiplexes the unary calls that one node forwards to another on a single gRPC stream.

So more calls may wait than an HTTP/2 connection has streams, and simultaneous calls share a message. A call that its
caller cancels is cancelled at the other node, and so are all calls of a stream that breaks. Loop thread only.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeAlias

import grpc

from penstock.internal.v1 import multiplex_pb2 as pb
from penstock.internal.v1 import multiplex_pb2_grpc as services
from penstock.node.process.wakeup import Wakeup
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.reasons import Reason
from penstock.protocol.stream_status import StreamEndStatus
from penstock.raft.addressee import WRONG_ADDRESSEE

_log = logging.getLogger("penstock.node.cluster.multiplexer")

MESSAGE_BYTES = 1024 * 1024
"""No further call or answer is added to a message of this size."""
MAX_CALLS = 200_000
"""The maximum number of unanswered calls on one stream. Further ones are refused."""
MAX_TIMEOUT_MS = 2**32 - 1
"""The longest timeout that fits into a message."""
_BROKEN = "the connection to the other node has broken"

MultiplexedHandler: TypeAlias = Callable[[bytes, float], Awaitable[bytes]]
"""Takes a request and the seconds that its caller waits. Raises PenstockError."""
LateAnswer: TypeAlias = Callable[[bytes], None]
"""Takes a response that arrived after its call was cancelled."""


class _ClientStream:
    """One stream to another node, from its first call until it breaks."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._unsent: dict[int, tuple[str, bytes, float]] = {}
        self._unanswered: dict[int, asyncio.Future[bytes]] = {}
        """The unanswered calls, including those that are not sent yet."""
        self._cancelled: list[int] = []
        self._late: dict[int, LateAnswer] = {}
        """Callbacks for late answers. A cancelled call is answered too: with an error, if it was cancelled in time."""
        self._last_number = 0
        self._changed = Wakeup()
        self.is_broken = False
        self._task = asyncio.get_running_loop().create_task(self._run(channel))

    async def call(self, method: str, request: bytes, timeout_s: float, on_late: LateAnswer | None) -> bytes:
        self._last_number += 1
        number, loop = self._last_number, asyncio.get_running_loop()
        future: asyncio.Future[bytes] = loop.create_future()
        self._unanswered[number] = future
        self._unsent[number] = method, request, timeout_s
        if on_late is not None:
            self._late[number] = on_late
        self._changed.set()
        timer = loop.call_later(timeout_s, self._fail, number, "the other node did not answer in time")
        try:
            return await future
        except asyncio.CancelledError:
            if on_late is not None and future.done() and not future.cancelled() and future.exception() is None:
                on_late(future.result())
            raise
        finally:
            timer.cancel()
            if self._unanswered.pop(number, None) is not None and self._unsent.pop(number, None) is None:
                self._cancelled.append(number)
                self._changed.set()
            else:
                self._late.pop(number, None)

    def _fail(self, number: int, text: str, *, is_refused: bool = False) -> None:
        future = self._unanswered.get(number)
        if future is not None and not future.done():
            is_sent = self._unsent.pop(number, None) is None
            reason = Reason.OUTCOME_UNKNOWN if is_sent and not is_refused else Reason.LEADER_NOT_AVAILABLE
            future.set_exception(PenstockError(reason, text))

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
        except (grpc.aio.UsageError, asyncio.InvalidStateError):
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
        future, on_late = self._unanswered.pop(answer.number, None), self._late.pop(answer.number, None)
        if future is None or future.done():
            if on_late is not None and not answer.HasField("error"):
                on_late(answer.response)
        elif answer.HasField("error"):
            error = from_status(answer.error)
            if error.reason is Reason.UNSUPPORTED:
                error = PenstockError(error.reason, f"the node in charge is too old, upgrade it: {error.message}")
            future.set_exception(error)
        else:
            future.set_result(answer.response)

    async def _write(self, call: Any) -> None:
        try:
            while True:
                await self._changed.wait()
                while self._unsent or self._cancelled:
                    await call.write(self._next_message())
        except (grpc.aio.AioRpcError, grpc.aio.UsageError, asyncio.InvalidStateError):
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


def _is_from_stranger(error: grpc.aio.AioRpcError) -> bool:
    """Return whether a stream was refused before its handler began, because it had reached the wrong server."""
    return error.code() is grpc.StatusCode.UNIMPLEMENTED or WRONG_ADDRESSEE in from_call(error).metadata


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
        if self._is_closed:
            raise PenstockError(Reason.NOT_SERVING, "this node is stopping; try another one")
        stream = self._streams.get(channel)
        if stream is None or stream.is_broken:
            self._streams = {other: known for other, known in self._streams.items() if not known.is_broken}
            stream = self._streams[channel] = _ClientStream(channel)
        return stream.call(method, request, timeout_s, on_late)

    def close(self) -> None:
        """Abort all streams, because this node stops."""
        self._is_closed = True
        for stream in self._streams.values():
            stream.abort("the calling node stops")


class MultiplexService(services.MultiplexServiceServicer):
    """The service on the peer listener. `handlers` are by the name of their method."""

    def __init__(self, handlers: Mapping[str, MultiplexedHandler]) -> None:
        self._handlers = handlers

    async def Multiplex(  # type: ignore[override]  # noqa: N802  it writes through the context
        self, request_iterator: Any, context: Any
    ) -> None:
        """Answer each call when it is finished, until the other node ends the stream."""
        del request_iterator
        await _ServerStream(context, self._handlers).run()


class _ServerStream:
    """The server's side of one stream."""

    def __init__(self, context: Any, handlers: Mapping[str, MultiplexedHandler]) -> None:
        self._context = context
        self._handlers = handlers
        self._tasks: dict[int, asyncio.Task[None]] = {}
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
            tasks = [*sides, *self._tasks.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _read(self) -> None:
        while (request := await self._context.read()) is not grpc.aio.EOF:
            for call in request.calls:
                work = self._answer(call.number, call.method, call.request, call.timeout_ms / 1000)
                self._tasks[call.number] = asyncio.create_task(work)
            for number in request.cancelled:
                if (task := self._tasks.pop(number, None)) is not None:
                    task.cancel()
                    self._answers.append((number, PenstockError(Reason.OUTCOME_UNKNOWN, "it was cancelled")))
                    self._changed.set()

    async def _answer(self, number: int, method: str, request: bytes, timeout_s: float) -> None:
        answer: bytes | PenstockError
        handler = self._handlers.get(method)
        try:
            if handler is None:
                answer = PenstockError(Reason.UNSUPPORTED, f"this node does not offer {method}")
            elif len(self._tasks) > MAX_CALLS:
                answer = PenstockError(Reason.OVERLOADED, f"{MAX_CALLS} calls are being worked on already; try again")
            else:
                answer = await handler(request, timeout_s)
        except PenstockError as error:
            answer = error.with_traceback(None)
        except Exception:  # noqa: BLE001  the boundary: every error is answered and logged
            _log.exception("unexpected error in %s", method)
            answer = PenstockError(Reason.INTERNAL, f"internal error in {method}; see the node's log for details")
        self._tasks.pop(number, None)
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
