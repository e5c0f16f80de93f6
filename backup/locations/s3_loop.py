"""The event loop on which obstore's requests run. It keeps that library's threads out of Python while Python exits.

A thread of the library enters Python once for each request, also for a cancelled one. It calls `cancelled()` of the
request's future, passes the result to the future's loop, and may still be there when the program has ended. Python ends
such a thread with pthread_exit, which aborts the process in Rust's frames. The library cannot be shut down.

So the exit cancels all requests, and waits until those threads have left Python. It never waits for a store. This takes
a loop that makes the futures itself, and that still runs then (docs/internals/adr/0051).
"""

import asyncio
import atexit
import os
import threading
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cache
from queue import SimpleQueue
from typing import Any

from penstock.client import green

EXIT_WAIT_S = 10.0
"""The longest that the exit waits for the library's threads. They need only a turn on a processor."""
_thread_state = threading.local()
"""Python clears this for a thread of the library as the last step before that thread leaves."""


async def run_request[T](request: Callable[[], Awaitable[T]]) -> T:
    """Call and await `request` on the library's loop. It must await nothing but the library."""
    loop = _loop_of(os.getpid())
    if loop is None:
        return await request()
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(loop.perform(request), loop))


class _Sentinel:
    """An object that lives until the library has finished with a future."""


class _RequestFuture(asyncio.Future[Any]):
    """A future that hands its sentinel to the thread of the library that completes it."""

    sentinel: _Sentinel | None

    def cancelled(self) -> bool:
        if asyncio._get_running_loop() is None and self.sentinel is not None:  # noqa: SLF001 - asyncio exports it
            _thread_state.sentinel, self.sentinel = self.sentinel, None
        return super().cancelled()


class _RequestLoop(asyncio.SelectorEventLoop):
    """An event loop that knows which of its futures the library still uses.

    The callbacks of its weak references are C functions, because Python code could lose the GIL after it has reported.
    """

    def __init__(self) -> None:
        super().__init__()
        self._sentinels: set[weakref.ref[_Sentinel]] = set()
        self._requests: set[asyncio.Task[Any] | None] = set()
        self._is_exiting = False

    def create_future(self) -> asyncio.Future[Any]:
        future = _RequestFuture(loop=self)
        future.sentinel = _Sentinel()
        self._sentinels.add(weakref.ref(future.sentinel, self._sentinels.discard))
        return future

    async def perform[T](self, request: Callable[[], Awaitable[T]]) -> T:
        """Make a request. From the exit on it never returns, as a daemon thread would only print the error."""
        self._requests.add(task := asyncio.current_task())
        try:
            try:
                if not self._is_exiting:
                    return await request()
            except asyncio.CancelledError:
                if not self._is_exiting:
                    raise
            return await asyncio.Future[T]()
        finally:
            self._requests.discard(task)

    async def drain(self) -> None:
        """Cancel all requests, and return when no code of the library runs in Python any more."""
        self._is_exiting = True
        for task in filter(None, self._requests):
            task.cancel()
        await asyncio.sleep(0)  # the futures' callbacks tell the library
        gone: SimpleQueue[object] = SimpleQueue()
        living = filter(None, (reference() for reference in self._sentinels.copy()))
        for _ in [weakref.ref(one, gone.put) for one in living]:
            gone.get()
        await asyncio.sleep(0)  # the callbacks that its threads have scheduled are the library's code too


class _AtExitHandler:
    """Drains a loop after all atexit handlers, which may still make requests. Only then does atexit drop this one."""

    def __init__(self, loop: _RequestLoop, pid: int) -> None:
        self._loop, self._pid = loop, pid

    def __call__(self) -> None:
        pass

    def __del__(self) -> None:
        if self._pid == os.getpid():  # a forked child has none of the threads
            with suppress(TimeoutError):
                asyncio.run_coroutine_threadsafe(self._loop.drain(), self._loop).result(EXIT_WAIT_S)


@cache
def _loop_of(pid: int) -> _RequestLoop | None:
    """Start the loop of this process. Return None if it can have no thread. A second loop from a race does no harm."""
    if green.library() is not None:
        return None
    loop = _RequestLoop()
    try:
        threading.Thread(target=loop.run_forever, name="penstock-s3", daemon=True).start()
    except RuntimeError:  # the system has no thread left, or the interpreter is finalizing
        loop.close()
        return None
    atexit.register(_AtExitHandler(loop, pid))
    return loop
