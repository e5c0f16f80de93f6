"""Wraps gRPC method handlers, for interceptors."""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Any

import grpc

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
Context = grpc.aio.ServicerContext[Any, Any]


def changed(handler: Handler, change: Callable[[Any], Any]) -> Handler:
    """Return a handler of the same kind, whose function is the result of passing the original one to `change`."""
    codec = (handler.request_deserializer, handler.response_serializer)
    if handler.unary_unary:
        return grpc.unary_unary_rpc_method_handler(change(handler.unary_unary), *codec)
    if handler.stream_unary:
        return grpc.stream_unary_rpc_method_handler(change(handler.stream_unary), *codec)
    if handler.unary_stream:
        return grpc.unary_stream_rpc_method_handler(change(handler.unary_stream), *codec)
    return grpc.stream_stream_rpc_method_handler(change(handler.stream_stream), *codec)


def guarded(handler: Handler, check: Callable[[Context], Awaitable[None]]) -> Handler:
    """Return a handler that serves a call only if `check` does not raise."""

    def guard(behavior: Any) -> Any:
        async def call(request: Any, context: Context) -> Any:
            await check(context)
            return await behavior(request, context)

        async def generate(request: Any, context: Context) -> AsyncIterator[Any]:
            await check(context)
            async for response in behavior(request, context):
                yield response

        return generate if inspect.isasyncgenfunction(behavior) else call

    return changed(handler, guard)
