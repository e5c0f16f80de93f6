"""The stream Work with the generated stub alone, as a worker in any language would use it."""

import asyncio
import contextlib
from typing import Any

from penstock.client.network.failures import within
from penstock.v1 import queue_service_pb2 as pb


class WorkStream:
    """A worker's stream to one node. It lasts until an error, and the next request opens another."""

    def __init__(self, stub: Any) -> None:
        self._stub = stub
        self._idle: Any = None

    async def take(self, request: pb.TakeRequest, timeout: float) -> Any:  # noqa: ASYNC109  as in stubs
        """Do what the stub's Take does, with the same errors."""
        call, self._idle = self._idle or self._stub.Work(), None
        request.timeout.FromMilliseconds(round(1000 * timeout))
        response = await within(timeout, _exchange(call, request))
        self._idle = call
        return response


async def _exchange(call: Any, request: pb.TakeRequest) -> Any:
    await call.initial_metadata()  # a write that meets a refusal would hide its status
    with contextlib.suppress(asyncio.InvalidStateError):  # the stream has ended, and the read raises its status
        await call.write(request)
    return await call.read()
