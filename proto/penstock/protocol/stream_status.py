"""Keeps the status with which a server has ended a stream, for clients and for nodes that call other nodes."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import grpc
from grpc.aio import AioRpcError

STATUS_TIMEOUT_S = 1.0
"""How long a failed read waits for the stream's status. Usually the status has arrived already."""


class StreamEndStatus:
    """The status with which a server ended a stream. Make it before the first write to the stream.

    gRPC for Python loses the status when a write fails because the stream has ended: it raises INTERNAL, for the write
    and for every later read. So a caller that was writing would not learn that it was refused, and why.
    """

    def __init__(self, call: Any) -> None:
        self._ended = asyncio.Event()
        self._status: AioRpcError | None = None
        call.add_done_callback(self._keep)

    @property
    def received(self) -> AioRpcError | None:
        """The failure that has arrived so far, for a caller that may not wait: a status comes after all messages."""
        return self._status

    async def of(self, failure: AioRpcError) -> AioRpcError:
        """Return what the server said, for a failure that gRPC has raised."""
        if self._status is None:
            try:
                async with asyncio.timeout(STATUS_TIMEOUT_S):
                    await self._ended.wait()
            except TimeoutError:
                return failure
        return self._status or failure

    def _keep(self, call: Any) -> None:
        """Save the first status. gRPC calls this when it arrives, and grpcio 1.76 again when it replaces it."""
        self._status = self._status or failure_of(call)
        self._ended.set()


def failure_of(call: Any) -> AioRpcError | None:
    """Return the status of a call that has ended, or None if it succeeded."""
    code = _present(call.code())
    if code is grpc.StatusCode.OK:
        return None
    initial, trailing = _present(call.initial_metadata()), _present(call.trailing_metadata())
    return AioRpcError(code, initial, trailing, _present(call.details()))


def _present[T](value: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that has nothing to wait for."""
    try:
        value.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    value.close()
    raise RuntimeError("gRPC has called back before the status was there")
