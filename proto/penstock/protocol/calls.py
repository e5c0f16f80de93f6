"""Converts failed gRPC calls to PenstockErrors, for client and server.

Only this module uses the gRPC library for that.
"""

import asyncio
from collections.abc import Awaitable
from typing import Any

import grpc
from google.rpc.status_pb2 import Status

from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.loop_grpc.headers import DETAILS_KEY
from penstock.protocol.reasons import Reason


async def answer_of[Response](call: Awaitable[Response]) -> Response:
    """Return the response of a unary call. Raises PenstockError if it fails (see `from_call`).

    A closed channel cancels its calls. That counts as a broken call, not as a cancellation by the caller.
    """
    try:
        return await call
    except grpc.RpcError as error:
        raise from_call(error) from error
    except asyncio.CancelledError:
        if _is_cancelling():  # the task in a variable would form a cycle with its error, and keep its caller in memory
            raise
        raise PenstockError(Reason.OUTCOME_UNKNOWN, "the connection was closed during the call") from None


def _is_cancelling() -> bool:
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


def status_of(call: Any) -> Status | None:
    """Return what the server has said of a failed call, if anything.

    A proxy may reset the stream after it, which changes the call's code. grpcio-status would raise then.
    """
    said = (value for key, value in call.trailing_metadata() or () if key == DETAILS_KEY)
    return next(map(Status.FromString, said), None)


def from_call(error: grpc.RpcError) -> PenstockError:
    """Return the error of a failed unary call. If the call broke without an answer, its outcome is unknown."""
    status = status_of(error)
    if status is not None:
        return from_status(status)
    code, details = error.code(), error.details() or ""
    reason = Reason.UNSUPPORTED if code is grpc.StatusCode.UNIMPLEMENTED else Reason.OUTCOME_UNKNOWN
    return PenstockError(reason, f"{code.name}: {details}", {"code": code.name})
