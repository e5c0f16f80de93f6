"""Sends a worker's Takes on the stream Work, which costs the node less than a call for each.

A request goes on a stream only after the node has said that the stream is open. Until then it is a call of Take. So
no request is lost at a proxy that does not pass streams. Owns the task that waits for that.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import grpc
from grpc.aio import AioRpcError, Metadata

from penstock.client.network.connection import BrokerConnection
from penstock.client.tasks import end_tasks, spawn
from penstock.protocol.limits import STREAM_OPEN
from penstock.v1 import queue_service_pb2 as pb

STREAM_MS = 10_000
"""A stream gets requests for this long, and is then replaced. So it ends before a proxy that reloads cuts it, and a
load balancer can choose another node."""
STREAM_WAIT_S = 1
"""A request that waits for more whole seconds is a call: a stream would serve too few of them to pay."""
LATE_STEPS, LATE_STEP_S = 10, 0.02
"""After its timeout, a request waits so many steps more. If the event loop stood still, the answer may have arrived in
time, and its jobs would lose a delivery. The steps are counted, not timed, because the loop may stand still again."""
_OF_TOKEN = grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED
"""The refusals after which a request is repeated as a call, which shows the present token instead of the stream's."""


class TakeStream:
    """A worker's stream to the node that it calls. Used from one event loop."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._connection: BrokerConnection | None = None
        self._until_ms = 0
        self._opening: asyncio.Task[None] | None = None
        self._idle: Any = None
        """The stream, while it is open and has no request."""

    def rpc(self, connection: BrokerConnection) -> Callable[..., Any]:
        """Return what stands for the stub's Take. It has the same arguments and errors."""
        return partial(self._take, connection)

    async def close(self) -> None:
        """End the stream."""
        await end_tasks(self._drop())

    async def _take(self, connection: BrokerConnection, request: pb.TakeRequest, timeout: float) -> Any:  # noqa: ASYNC109  as in stubs
        if request.wait.seconds > STREAM_WAIT_S:
            self._drop()
            self._connection = None
            return await connection.queues.Take(request, timeout=timeout)
        is_current = connection is self._connection and self._now_ms() < self._until_ms
        if is_current and self._idle is not None and not self._idle.done():
            call, self._idle = self._idle, None
            request.timeout.FromMilliseconds(round(1000 * timeout))
            try:
                response = await _in_time(timeout, _exchange(call, request))
            except AioRpcError as failure:
                if failure.code() not in _OF_TOKEN:
                    raise
            else:
                self._idle = call
                return response
        response = await connection.queues.Take(request, timeout=timeout)
        if not is_current:
            self._drop()
            self._connection, self._until_ms = connection, self._now_ms() + STREAM_MS
            self._opening = spawn(self._open(connection))
        return response

    async def _open(self, connection: BrokerConnection) -> None:
        try:
            call: Any = connection.queues.Work()
        except grpc.aio.UsageError:  # the channel was closed
            return
        try:
            if STREAM_OPEN in tuple(await call.initial_metadata() or ()):
                self._idle, call = call, None
        finally:
            if call is not None:
                call.cancel()

    def _drop(self) -> list[asyncio.Task[None]]:
        """Cancel the stream, and return the task that may still be ending."""
        if self._idle is not None:
            self._idle.cancel()
        opening, self._opening, self._idle = self._opening, None, None
        if opening is None:
            return []
        opening.cancel()
        return [opening]


async def _in_time(timeout_s: float, answer: Awaitable[Any]) -> Any:
    """Wait for an answer. Cancel that wait, and raise what a deadline would, if it does not come in time."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def step(left: int) -> None:
        nonlocal timer
        if left:
            timer = loop.call_later(LATE_STEP_S, step, left - 1)
        else:
            limit.reschedule(0)

    timer = loop.call_later(timeout_s, step, LATE_STEPS)
    try:
        async with asyncio.timeout(None) as limit:
            return await answer
    except TimeoutError:
        raise AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED, Metadata(), Metadata(), "Deadline Exceeded") from None
    finally:
        timer.cancel()


async def _exchange(call: Any, request: pb.TakeRequest) -> Any:
    """Send a request, and return its answer. Raises AioRpcError. Cancelling this ends the stream."""
    with contextlib.suppress(asyncio.InvalidStateError):  # the stream has just ended, and the read raises its status
        await call.write(request)
    response = await call.read()
    if response is grpc.aio.EOF:
        raise AioRpcError(grpc.StatusCode.UNAVAILABLE, Metadata(), Metadata(), "the stream ended without an answer")
    return response
