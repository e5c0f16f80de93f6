"""Interceptors that are asked once for each method."""

from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import grpc

from penstock.node.services.rpc.interceptors import CachingInterceptorChain


class Named(grpc.aio.ServerInterceptor):
    """Puts its name around each answer."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.asked = 0

    async def intercept_service(self, continuation: Callable[[Any], Awaitable[Any]], handler_call_details: Any) -> Any:
        self.asked += 1
        handler = await continuation(handler_call_details)
        if handler is None:
            return None

        async def call(request: Any, context: Any) -> str:
            return f"{self.name}({await handler.unary_unary(request, context)})"

        return grpc.unary_unary_rpc_method_handler(call)


async def service(details: Any) -> Any:
    """Have one method."""

    async def call(request: Any, context: Any) -> str:
        return f"{request}"

    return grpc.unary_unary_rpc_method_handler(call) if details.method == "/a/known" else None


async def test_interceptors_are_asked_once_for_a_method_and_see_every_call() -> None:
    outer, inner = Named("outer"), Named("inner")
    asked_once = CachingInterceptorChain((outer, inner))
    details: Any = SimpleNamespace(method="/a/known")
    for request in ("1", "2"):
        handler: Any = await asked_once.intercept_service(service, details)
        assert await handler.unary_unary(request, None) == f"outer(inner({request}))"
    assert (outer.asked, inner.asked) == (1, 1)


async def test_unknown_methods_are_not_kept() -> None:
    asked_once = CachingInterceptorChain((Named("outer"),))
    for number in range(3):
        details: Any = SimpleNamespace(method=f"/a/{number}")
        assert await asked_once.intercept_service(service, details) is None
    assert not asked_once._handlers
