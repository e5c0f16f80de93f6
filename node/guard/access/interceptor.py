"""Guards the public gRPC API: authenticates the caller, authorizes the call, and writes changes to the audit log.

While a handler runs, `PERMISSIONS` has what its caller may do. So a service can filter or refuse parts of a call.
"""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc

from penstock.node.guard.access.audit import described
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import RULES
from penstock.node.guard.access.guard import AccessGuard, CallerCredentials
from penstock.node.guard.access.reauthorization import Reauthorization
from penstock.node.network.handlers import guarded
from penstock.node.network.loop_grpc.budgeted_call import authenticate
from penstock.node.network.origins import host_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]

Context = grpc.aio.ServicerContext[Any, Any]


class AuthenticationInterceptor(grpc.aio.ServerInterceptor):
    """The gRPC interceptor that authenticates the caller before the request is read, and sets its permissions.

    It raises PenstockError, so an interceptor that maps errors must come before it.
    """

    def __init__(self, guard: AccessGuard, subject_of: Callable[[Mapping[str, Iterable[bytes]]], str | None]) -> None:
        """`subject_of` returns the subject of the client's certificate from a call's auth context, or None."""
        self._guard = guard
        self._subject_of = subject_of

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Handler | None:
        """Return the guarded handler of the call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        return None if handler is None else guarded(handler, partial(self.log_in, handler_call_details.method))

    async def log_in(self, method: str, context: Context) -> None:
        """Authenticate the caller of a method, and set its permissions."""
        rule, name = RULES.get(method), method.rpartition("/")[2]
        if rule is None:
            raise PenstockError(Reason.ACCESS_DENIED, f"nobody may call {method}: it has no rule")
        credentials = CallerCredentials(
            host_of(context.peer()), _authorization(context), self._subject_of(context.auth_context())
        )
        identity = await self._guard.identify(credentials, name, allows_everybody=rule.for_everybody)
        if identity.is_known or not rule.for_everybody:
            authenticate(context, identity.user)  # from now on, the connection has the limits of a user's
        PERMISSIONS.set(self._guard.permissions(identity, name))


class AccessInterceptor(grpc.aio.ServerInterceptor):
    """The gRPC interceptor that authorizes each call. It must come after AuthenticationInterceptor."""

    def __init__(self, guard: AccessGuard, image: Callable[[], MetadataImage]) -> None:
        self._guard = guard
        self._image = image

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Handler | None:
        """Return the guarded handler of the call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        method = handler_call_details.method
        if handler is None:
            return None
        codec = (handler.request_deserializer, handler.response_serializer)
        if handler.unary_unary:
            return grpc.unary_unary_rpc_method_handler(partial(self._unary, handler.unary_unary, method), *codec)
        behavior = handler.unary_stream or handler.stream_stream
        yields = inspect.isasyncgenfunction(behavior)
        watched = partial(self._generate if yields else self._stream, behavior, method)
        if handler.unary_stream:
            return grpc.unary_stream_rpc_method_handler(watched, *codec)
        return grpc.stream_stream_rpc_method_handler(watched, *codec)

    async def _unary(self, behavior: Any, method: str, request: Any, context: Context) -> Any:
        rule, permissions = RULES[method], PERMISSIONS.get()
        needs = rule.needs(request, self._image())
        with self._guard.checked(permissions, needs, is_change=rule.is_audited(request), request=request):
            async with self._guard.reauthorization(permissions, is_idle=rule.only_waits(request)):
                return await described(request, self._image(), behavior(request, context))

    async def _stream(self, behavior: Any, method: str, request: Any, context: Context) -> None:
        """Guard a handler that writes its responses to the context. For streams, the service checks permissions."""
        async with self._stream_reauthorization(method):
            await behavior(request, context)

    async def _generate(self, behavior: Any, method: str, request: Any, context: Context) -> AsyncIterator[Any]:
        """Guard a handler that yields its responses."""
        responses = behavior(request, context)
        while True:
            async with self._stream_reauthorization(method):
                response = await anext(responses, None)
            if response is None:
                return
            yield response

    def _stream_reauthorization(self, method: str) -> Reauthorization:
        permissions = PERMISSIONS.get()
        if RULES[method].checks_each_item:  # it gets permissions that grant nothing, and so can lose nothing
            permissions = self._guard.permissions(permissions.identity, permissions.call)
        return Reauthorization(self._guard.reauthorizer, permissions, is_stream=True)


def _authorization(context: Context) -> str:
    for name, value in context.invocation_metadata() or ():
        if name == "authorization":
            return value if isinstance(value, str) else value.decode("latin-1")
    return ""
