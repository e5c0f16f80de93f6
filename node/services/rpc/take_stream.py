"""Serves the stream Work. To the service, and to the interceptors after this one, each of its requests is a unary call.

So the login, rights, quotas, limits and forwarding are those of Take, and apply to each request anew (ADR 94).
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc

from penstock.node.network.loop_grpc.budgeted_call import budgeted
from penstock.node.process.clock import loop_s
from penstock.node.process.counters import GRPC, NodeCounters
from penstock.node.requests.queues.settings import ms_of
from penstock.node.services.rpc.interceptors import Continuation
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import STREAM_OPEN
from penstock.protocol.reasons import Reason

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]

WORK = "/penstock.v1.QueueService/Work"
_COUNTED_AS = GRPC, "Take"


class _ContextWithDeadline:
    """The context of a stream, with the deadline of one request."""

    __slots__ = ("_context", "_deadline_s")

    def __init__(self, context: Context, timeout_ms: int) -> None:
        if timeout_ms <= 0:
            raise PenstockError(Reason.INVALID_ARGUMENT, "timeout is less than 1 ms: raise it, or leave it out")
        self._context, timeout_s = context, timeout_ms / 1000
        self._deadline_s = loop_s() + min(timeout_s, context.time_remaining() or timeout_s)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    def time_remaining(self) -> float:
        """Return the seconds until the deadline, but never 0, which handlers take for no deadline."""
        return max(0.001, self._deadline_s - loop_s())


class TakeStreamInterceptor(grpc.aio.ServerInterceptor):
    """The interceptor that makes Work a stream. It must come after the login, and before rights and quotas."""

    def __init__(self, counters: NodeCounters, log_in: Callable[[str, Context], Awaitable[None]] | None) -> None:
        """`log_in` authenticates the caller of a method. It is None without access control."""
        self._counters = counters
        self._log_in = log_in

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> Handler | None:
        """Return the handler of the call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        if handler is None or handler_call_details.method != WORK:
            return handler
        work = partial(self._work, handler.unary_unary)
        return grpc.stream_stream_rpc_method_handler(work, handler.request_deserializer, handler.response_serializer)

    async def _work(self, take: Any, _: object, context: Context) -> None:
        if (call := budgeted(context)) is not None:
            call.reads_ahead = False  # the memory for that is for producers
        await context.send_initial_metadata((STREAM_OPEN,))
        request: Any
        while (request := await context.read()) is not grpc.aio.EOF:
            self._counters.requests[_COUNTED_AS] += 1
            if self._log_in is not None:
                try:
                    await self._log_in(WORK, context)
                except PenstockError as error:
                    raise PenstockError(error.reason, error.message, {**error.metadata, "stream": "ended"}) from None
            has_timeout = request.HasField("timeout")
            await context.write(
                await take(request, _ContextWithDeadline(context, ms_of(request.timeout)) if has_timeout else context)
            )
            del request  # it may be large, and the next one may be long in coming
