"""Guards the public gRPC API: authenticates the caller, authorizes the call, and writes changes to the audit log.

While a handler runs, `PERMISSIONS` has what its caller may do. So a service can filter or refuse parts of a call.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc

from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import RULES
from penstock.node.guard.access.guard import AccessGuard, CallerCredentials
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.network.addresses import host_of
from penstock.node.network.handlers import guarded
from penstock.node.network.loop_grpc.budgeted_call import authenticate
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage

# ---- leases of streams
#
# A stream ends with its caller's credentials: when the token expires or is revoked, or the password changes.
#
# Loop thread only.


class CredentialLease:
    """A stream's permission to continue until its caller's credentials expire or are revoked."""

    def __init__(self, identity: CallerIdentity, ends_s: float | None) -> None:
        """`ends_s` is the expiry by the event loop's clock, or None if there is none."""
        self.identity = identity
        self.told = {"stream": "ended"}
        """Metadata of the error that ends the stream. Its handler may add how far the stream got."""
        self._ends_s = ends_s
        self._limit: asyncio.Timeout | None = None
        self._why = "the token has expired"

    @asynccontextmanager
    async def limited(self) -> AsyncIterator[None]:
        """Wrap work of the stream. Raises UNAUTHENTICATED when the lease ends."""
        try:
            async with asyncio.timeout_at(self._ends_s) as self._limit:
                yield
        except TimeoutError:
            if self._limit is None or not self._limit.expired():
                raise
            raise self._error() from None
        finally:
            self._limit = None

    def check(self) -> None:
        """Raise the same error for a request that arrives after the end, but before the work is interrupted."""
        if self._ends_s is not None and self._ends_s <= asyncio.get_running_loop().time():
            raise self._error()

    def end(self) -> None:
        """End the lease, because the caller's credentials were revoked."""
        self._why = "the token was revoked, or the password was changed"
        self._ends_s = asyncio.get_running_loop().time()
        if self._limit is not None and not self._limit.expired():
            self._limit.reschedule(self._ends_s)

    def _error(self) -> PenstockError:
        return PenstockError(Reason.UNAUTHENTICATED, self._why, self.told)


LEASE: ContextVar[CredentialLease | None] = ContextVar("lease", default=None)
"""The lease of the gRPC stream that is being handled. None if the stream may run indefinitely."""


class CredentialLeases:
    """The leases of all open streams. `is_revoked` says whether a caller's credentials were revoked."""

    def __init__(self, is_revoked: Callable[[CallerIdentity], bool], wall_ms: Callable[[], int]) -> None:
        self._is_revoked = is_revoked
        self._wall_ms = wall_ms
        self._open: set[CredentialLease] = set()

    @contextmanager
    def new(self, identity: CallerIdentity) -> Iterator[CredentialLease]:
        """Open a lease for the time of the context."""
        expires_ms = identity.expires_ms
        left_s = max(0.0, (expires_ms - self._wall_ms()) / 1000)
        lease = CredentialLease(identity, asyncio.get_running_loop().time() + left_s if expires_ms else None)
        self._open.add(lease)
        if self._is_revoked(identity):  # it may have been revoked while the password was being checked
            lease.end()
        try:
            yield lease
        finally:
            self._open.discard(lease)

    def check_expiry(self, identity: CallerIdentity) -> None:
        """Raise UNAUTHENTICATED if the caller's token has expired while its request arrived."""
        if identity.expires_ms and identity.expires_ms <= self._wall_ms():
            raise PenstockError(Reason.UNAUTHENTICATED, "the token has expired")

    def check(self) -> None:
        """End the streams whose credentials were revoked. Called when users have changed."""
        for lease in self._open:
            if self._is_revoked(lease.identity):
                lease.end()


if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
# ---- the interceptor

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
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable["Handler | None"]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
        """Return the guarded handler of the call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        return None if handler is None else guarded(handler, partial(self._enter, handler_call_details.method))

    async def _enter(self, method: str, context: Context) -> None:
        rule, name = RULES.get(method), method.rpartition("/")[2]
        if rule is None:
            raise PenstockError(Reason.ACCESS_DENIED, f"nobody may call {method}: it has no rule")
        credentials = CallerCredentials(
            host_of(context.peer()), _authorization(context), self._subject_of(context.auth_context())
        )
        identity = await self._guard.identify(credentials, name, admits_everybody=rule.for_everybody)
        if identity.is_known or not rule.for_everybody:
            authenticate(context)  # from now on, the connection's limits are those of an authenticated one
        PERMISSIONS.set(self._guard.permissions(identity, name))


class AccessInterceptor(grpc.aio.ServerInterceptor):
    """The gRPC interceptor that authorizes each call. It must come after AuthenticationInterceptor."""

    def __init__(self, guard: AccessGuard, leases: CredentialLeases, image: Callable[[], MetadataImage]) -> None:
        self._guard = guard
        self._leases = leases
        self._image = image

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable["Handler | None"]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> "Handler | None":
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
        leased = partial(self._generate if yields else self._stream, behavior)
        if handler.unary_stream:
            return grpc.unary_stream_rpc_method_handler(leased, *codec)
        return grpc.stream_stream_rpc_method_handler(leased, *codec)

    async def _unary(self, behavior: Any, method: str, request: Any, context: Context) -> Any:
        rule, permissions = RULES[method], PERMISSIONS.get()
        self._leases.check_expiry(permissions.identity)
        needs = rule.needs(request, self._image())
        with self._guard.checked(permissions, needs, is_change=rule.is_change, request=request):
            return await behavior(request, context)

    async def _stream(self, behavior: Any, request: Any, context: Context) -> None:
        """Guard a handler that writes its responses to the context. For streams, the service checks permissions."""
        with self._leases.new(PERMISSIONS.get().identity) as lease:
            LEASE.set(lease)
            async with lease.limited():
                await behavior(request, context)

    async def _generate(self, behavior: Any, request: Any, context: Context) -> AsyncIterator[Any]:
        """Guard a handler that yields its responses."""
        responses = behavior(request, context)
        with self._leases.new(PERMISSIONS.get().identity) as lease:
            while True:
                async with lease.limited():
                    response = await anext(responses, None)
                if response is None:
                    return
                yield response


def _authorization(context: Context) -> str:
    for name, value in context.invocation_metadata() or ():
        if name == "authorization":
            return value if isinstance(value, str) else value.decode("latin-1")
    return ""
