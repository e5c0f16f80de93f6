"""Counts the calls of gRPC clients and their errors. Streams count their batches' errors themselves."""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Any

import grpc

from penstock.node.process.counters import GRPC, NodeCounters
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
_SERVICES = "/penstock.v1."


class GrpcRequestCounter(grpc.aio.ServerInterceptor):
    """The gRPC interceptor that counts calls and their errors.

    It must come after the interceptor that maps errors to statuses, and before all others, so that it sees their
    errors.
    """

    def __init__(self, counters: NodeCounters) -> None:
        self._counters = counters

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Handler | None:
        """Return the counted handler of the call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        method = handler_call_details.method
        if handler is None or not method.startswith(_SERVICES):  # health checks and reflection do not count
            return handler
        name, codec = method.rpartition("/")[2], (handler.request_deserializer, handler.response_serializer)
        if handler.unary_unary:
            return grpc.unary_unary_rpc_method_handler(self._call(handler.unary_unary, name), *codec)
        if handler.unary_stream:
            return grpc.unary_stream_rpc_method_handler(self._call(handler.unary_stream, name), *codec)
        return grpc.stream_stream_rpc_method_handler(self._call(handler.stream_stream, name), *codec)

    def _call(self, behavior: Any, name: str) -> Any:
        counters, method = self._counters, (GRPC, name)

        async def call(request: Any, context: Any) -> Any:
            counters.requests[method] += 1
            counters.running[method] += 1
            try:
                return await behavior(request, context)
            except Exception as error:
                self._count_error(name, error)
                raise
            finally:
                counters.running[method] -= 1

        async def generate(request: Any, context: Any) -> AsyncIterator[Any]:
            counters.requests[method] += 1
            counters.running[method] += 1
            try:
                async for response in behavior(request, context):
                    yield response
            except Exception as error:
                self._count_error(name, error)
                raise
            finally:
                counters.running[method] -= 1

        return generate if inspect.isasyncgenfunction(behavior) else call

    def _count_error(self, name: str, error: Exception) -> None:
        if not isinstance(error, grpc.aio.BaseError):  # else the caller has disconnected
            reason = error.reason if isinstance(error, PenstockError) else Reason.INTERNAL
            self._counters.errors[GRPC, name, reason.name] += 1
