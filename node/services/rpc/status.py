"""Maps errors to gRPC statuses for every call, with an interceptor around all handlers of a server.

Handlers raise PenstockError. Any other exception is a bug: it is logged with its traceback and answered with INTERNAL.
The one special case is NotImplementedError, which the generated base classes of services raise for methods without a
handler. So a method that a newer library adds to its service is refused as unknown.
"""

import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Any, NamedTuple

import grpc

from penstock.node.network.handlers import changed
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.loop_grpc.headers import DETAILS_KEY
from penstock.protocol.reasons import Reason

_log = logging.getLogger(__name__)

_STATUS_CODES = {code.value[0]: code for code in grpc.StatusCode}

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
Context = grpc.aio.ServicerContext[Any, Any]


class _GrpcAbortArguments(NamedTuple):
    """The arguments of gRPC's `abort`, which ends a call with an error."""

    code: grpc.StatusCode
    message: str
    details: tuple[tuple[str, bytes], ...]


def end_of(error: PenstockError) -> _GrpcAbortArguments:
    """Return the error's code, message and ErrorInfo."""
    return _GrpcAbortArguments(
        _STATUS_CODES[error.reason.code], error.message, ((DETAILS_KEY, to_status(error).SerializeToString()),)
    )


def fault(method: str) -> PenstockError:
    """Log the current exception, and return the error for the caller."""
    _log.exception("unexpected error in %s", method)
    return PenstockError(Reason.INTERNAL, f"internal error in {method}; see the node's log for details")


def _not_offered(method: str) -> _GrpcAbortArguments:
    return _GrpcAbortArguments(grpc.StatusCode.UNIMPLEMENTED, f"this node does not offer {method}", ())


class ErrorStatusInterceptor(grpc.aio.ServerInterceptor):
    """An interceptor that turns the exceptions of each handler into statuses with details."""

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Handler | None:
        """Return the wrapped handler of the call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        method = handler_call_details.method
        if handler is None:
            return None
        return changed(handler, lambda behavior: _wrap(behavior, method))


def _wrap(behavior: Any, method: str) -> Any:
    """Wrap a handler. Streaming handlers are generators, or write to the context.

    gRPC keeps the exception with which `abort` ends a call, in a cycle that only the garbage collector frees. So the
    references to the request and to the handler's error are dropped before `abort`: they may hold megabytes.
    """
    if inspect.isasyncgenfunction(behavior):
        return _wrap_generator(behavior, method)

    async def call(request: Any, context: Context) -> Any:
        try:
            return await behavior(request, context)
        except PenstockError as error:
            abort_arguments = end_of(error)
        except NotImplementedError:
            abort_arguments = _not_offered(method)
        except grpc.aio.AbortError, grpc.aio.InternalError:  # InternalError: the caller has disconnected
            raise
        except Exception:  # noqa: BLE001  the boundary: every error is answered and logged
            abort_arguments = end_of(fault(method))
        del request
        return await context.abort(*abort_arguments)

    return call


def _wrap_generator(behavior: Any, method: str) -> Any:
    async def call(request: Any, context: Context) -> AsyncIterator[Any]:
        try:
            async for response in behavior(request, context):
                yield response
        except PenstockError as error:
            abort_arguments = end_of(error)
        except NotImplementedError:
            abort_arguments = _not_offered(method)
        except grpc.aio.AbortError, grpc.aio.InternalError:  # InternalError: the caller has disconnected
            raise
        except Exception:  # noqa: BLE001  the boundary: every error is answered and logged
            abort_arguments = end_of(fault(method))
        else:
            return
        del request
        await context.abort(*abort_arguments)

    return call
