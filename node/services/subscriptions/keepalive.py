"""Sends empty responses on an idle Subscribe stream, so that proxies do not close it.

HTTP/2 pings do not help, because a proxy answers them itself and counts only messages as activity. Only a client that
asks for empty responses gets them: others may expect a record in each. Use this on the event loop only.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable

import grpc

from penstock.node.process.clock import loop_s

type Write = Callable[[bytes], Awaitable[None]]
"""Sends a serialized response. Returns when the client can take more."""


@contextlib.asynccontextmanager
async def kept_alive(write: Write, interval_ms: int) -> AsyncIterator[Write]:
    """Yield a write function, and send an empty response after each idle interval. An interval of 0 disables that."""
    if not interval_ms:
        yield write
        return
    writer = _KeepaliveWriter(write, interval_ms / 1000)
    task = asyncio.create_task(writer.run())
    try:
        yield writer.write
    finally:
        task.cancel()


class _KeepaliveWriter:
    """The writer of one stream, which knows when the next empty response is due."""

    def __init__(self, write: Write, interval_s: float) -> None:
        self._write = write
        self._interval_s = interval_s
        self._due_s = loop_s() + interval_s
        self._writing = asyncio.Lock()
        """grpcio allows one write at a time."""

    async def write(self, response: bytes) -> None:
        async with self._writing:
            await self._write_now(response)

    async def run(self) -> None:
        with contextlib.suppress(grpc.aio.BaseError):  # the call has ended
            while True:
                await asyncio.sleep(self._due_s - loop_s())
                async with self._writing:
                    if loop_s() >= self._due_s:
                        await self._write_now(b"")

    async def _write_now(self, response: bytes) -> None:
        await self._write(response)
        self._due_s = loop_s() + self._interval_s
