"""Turns failed gRPC calls into the client's errors. A write whose answer was lost has an unknown outcome."""

import asyncio
from typing import Any

import grpc
from grpc.aio import AioRpcError, Metadata

from penstock.client.errors import RequestTimeoutError, UnavailableError, error_of, is_retriable, make_error
from penstock.protocol.calls import status_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

_BY_CODE = {
    grpc.StatusCode.UNIMPLEMENTED: Reason.UNSUPPORTED,
    grpc.StatusCode.INVALID_ARGUMENT: Reason.INVALID_ARGUMENT,
    grpc.StatusCode.RESOURCE_EXHAUSTED: Reason.OVERLOADED,
    grpc.StatusCode.UNAUTHENTICATED: Reason.UNAUTHENTICATED,
    grpc.StatusCode.PERMISSION_DENIED: Reason.ACCESS_DENIED,
}
"""Codes that gRPC itself, or a gateway, returns before a handler runs. So the call had no effect."""
_BREAKS = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED}
"""Codes that, without a reason from the server, mean a broken connection or a server that is stopping."""


class UnknownCallError(PenstockError):
    """The broker runs an older version, which does not have the call. Another broker may have it."""


def fault_of_stream(failure: grpc.aio.AioRpcError) -> PenstockError | None:
    """Return a failed stream's error if a new stream would probably fail too, or None if it is worth a retry."""
    status = status_of(failure)
    if status is not None and status.details:
        error = error_of(status)
        return None if is_retriable(error) else error
    code = failure.code()
    if code in _BREAKS:
        return None
    return PenstockError(_BY_CODE.get(code, Reason.INTERNAL), f"{code.name}: {failure.details() or 'no details'}")


def hides_status(fault: PenstockError) -> bool:
    """Whether gRPC has put this fault in the place of the server's status, as grpcio 1.76 does during a write."""
    return fault.reason is Reason.INTERNAL and fault.message.endswith("Internal error from Core")


def error_of_call(failure: grpc.aio.AioRpcError | grpc.Call, *, write: bool) -> PenstockError:
    """Make the error of a failed call. Without a reason from the server, the outcome of a `write` is unknown."""
    status = status_of(failure)
    if status is not None and status.details:
        return error_of(status)
    code, details = failure.code(), failure.details() or "no details"
    if code is grpc.StatusCode.UNIMPLEMENTED:
        return UnknownCallError(Reason.UNSUPPORTED, "the broker's version does not have this call: upgrade the broker")
    if code in _BY_CODE:
        return make_error(_BY_CODE[code], details)
    if write:
        return make_error(Reason.OUTCOME_UNKNOWN, f"{code.name}: {details}")
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return RequestTimeoutError(Reason.NOT_SERVING, f"no answer within the deadline: {details}")
    return UnavailableError(Reason.NOT_SERVING, f"{code.name}: {details}")


async def within(timeout_s: float, call: Any) -> Any:
    """Wait for a call that has no deadline, and end it with the status that a deadline would give."""
    try:
        async with asyncio.timeout(timeout_s):
            return await call
    except TimeoutError:
        raise AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, Metadata(), Metadata(), "Deadline Exceeded") from None
