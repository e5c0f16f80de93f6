"""Runs the interceptors of a node's gRPC servers once for each method instead of for each call.

gRPC would rebuild a method's handler for every call, with all the wrappers of the interceptors. This module caches it.
So an interceptor must decide by the method alone, and do its work for each call in the handler that it returns.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import grpc

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
type Continuation = Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]]


class RpcHandlerCallDetails(NamedTuple):
    """A minimal grpc.HandlerCallDetails, for looking up the handler of a method outside of a call."""

    method: str
    invocation_metadata: tuple[tuple[str, str], ...] = ()


class CachingInterceptorChain(grpc.aio.ServerInterceptor):
    """A chain of interceptors that keeps the handler of each method. The first is the outermost."""

    def __init__(self, interceptors: Sequence[grpc.aio.ServerInterceptor]) -> None:
        self._interceptors = interceptors
        self._handlers: dict[str, Handler] = {}
        """The handlers by method. Unknown methods are not cached, so clients cannot fill the cache."""

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> Handler | None:
        """Return the method's handler, wrapped by all interceptors, or None if the method does not exist."""
        method = handler_call_details.method
        known = self._handlers.get(method)
        if known is not None:
            return known
        for interceptor in reversed(self._interceptors):
            continuation = partial(interceptor.intercept_service, continuation)
        handler = await continuation(handler_call_details)
        if handler is not None:
            self._handlers[method] = handler
        return handler
