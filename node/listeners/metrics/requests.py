"""Counts the calls of gRPC clients and their errors. Streams count their batches' errors themselves."""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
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

    It must stand behind the interceptor that maps errors, and before all others, so that it sees their errors.
    """

    def __init__(self, counters: NodeCounters) -> None:
        self._counters = counters

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable["Handler | None"]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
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
        async def call(request: Any, context: Any) -> Any:
            with self._counted(name):
                return await behavior(request, context)

        async def generate(request: Any, context: Any) -> AsyncIterator[Any]:
            with self._counted(name):
                async for response in behavior(request, context):
                    yield response

        return generate if inspect.isasyncgenfunction(behavior) else call

    @contextmanager
    def _counted(self, name: str) -> Iterator[None]:
        counters, call = self._counters, (GRPC, name)
        counters.requests[call] += 1
        counters.running[call] += 1
        try:
            yield
        except PenstockError as error:
            counters.errors[GRPC, name, error.reason.name] += 1
            raise
        except grpc.aio.BaseError:  # the caller has disconnected
            raise
        except Exception:
            counters.errors[GRPC, name, Reason.INTERNAL.name] += 1
            raise
        finally:
            counters.running[call] -= 1
