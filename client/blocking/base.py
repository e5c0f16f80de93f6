"""The base class of the blocking clients, which run asyncio clients on a background thread. It also handles forks.

A client that needs no broker to open starts with its first call, and does so again in each forked process, with a
thread and connections of that process. Any other client that was open at the fork raises an error in the child.

Invariant: a deferred start and a close exclude each other, by the lock `_starting`. Nobody waits for the loop under it.
"""

import os
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any
from weakref import WeakSet

from penstock.client import log_relay
from penstock.client.blocking.loop_thread import (
    EventLoopThread,
    SignalSafeCondition,
    guard_before_locks,
    refuse_reentry,
)
from penstock.client.checks import not_open
from penstock.client.errors import ClientClosedError
from penstock.client.network.forks import in_child, keep, made_elsewhere, notice
from penstock.client.network.session import resolve_settings
from penstock.protocol.errors import PenstockError


class BlockingClient:
    """A client that runs the coroutines of an asyncio client on the background thread."""

    def __init__(self) -> None:
        self._check_settings: Callable[[], object] = lambda: None
        self._thread: EventLoopThread | None = None
        self._opening: Callable[[], Coroutine[Any, Any, None]] | None = None
        """The coroutine function that opens the client at its first call, or None if the client is not open."""
        self._opened_in = Context()
        """The context of `open`. The client starts in it, and not in that of the job that makes the first call."""
        self._starting = SignalSafeCondition()
        self._parent_pid: int | None = None
        """The id of the parent process, if this client cannot start again after the fork."""

    def _note_settings(self, bootstrap: str | Sequence[str], credentials: object, address_map: object) -> None:
        """Keep settings for the first call to check, since an error during the deferred opening would reach nobody."""
        self._check_settings = partial(resolve_settings, bootstrap, credentials, address_map, os.environ)

    def _start(self, opening: Callable[[], Coroutine[Any, Any, None]]) -> None:
        notice()
        _started.add(self)
        thread = self._thread = EventLoopThread.acquire()
        self._parent_pid = None
        try:
            thread.run(opening())
        except BaseException:
            self._release()
            raise
        self._started_on(thread)

    def _start_later(self, opening: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if self._thread is None:
            _started.add(self)
            self._opening, self._opened_in, self._parent_pid = opening, copy_context(), None

    def _begin(self) -> None:
        """Perform the deferred start, if the client is open and has not started yet."""
        notice()
        if self._thread is None and self._opening is not None:
            refuse_reentry(self._starting)
            guard_before_locks()
        with self._starting:  # do not wait for the loop here: its callbacks may use this client too
            if self._thread is not None or (opening := self._opening) is None:
                return
            self._check_settings()
            thread, due = EventLoopThread.acquire(), [opening]
            try:
                self._begin_on(thread, due)
            except BaseException:  # a signal handler has raised. The next call must not open the client a second time
                self._begin_on(thread, due)
                raise

    def _begin_on(self, thread: EventLoopThread, due: list[Callable[[], Coroutine[Any, Any, None]]]) -> None:
        """Start the client. A repetition does only what is missing."""
        context = self._opened_in.copy()  # one that is in use at a fork can never be entered in the child
        thread.call_soon(partial(_run_at_once, due), context)  # before the client's other calls
        with log_relay.diverted():  # a handler may use this client
            self._started_on(thread)
        self._thread = thread

    def _started_on(self, thread: EventLoopThread) -> None:
        """Called in the application's thread when the client has started, and again if that call is interrupted."""

    def _run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        try:
            self._begin()
        except BaseException:
            coroutine.close()
            raise
        if (thread := self._thread) is None:
            coroutine.close()
            raise self._not_open()
        return thread.run(coroutine)

    def _check_may_wait(self) -> None:
        """Raise RuntimeError inside a callback. Call it before a change that ends with a wait."""
        notice()
        if (thread := self._thread) is not None:
            thread.check_may_wait()

    def _not_open(self) -> PenstockError:
        name = type(self).__name__
        return not_open(name, is_async=False) if self._parent_pid is None else made_elsewhere(name, self._parent_pid)

    def _leave(self, pid: int) -> None:
        """Forget the thread and the connections in a child of process `pid`, because they stay in the parent."""
        if self._thread is not None and self._opening is None:
            self._parent_pid = pid
        self._thread = None
        self._starting = SignalSafeCondition()  # a thread of the parent may have held the lock

    def _share(self, other: BlockingClient) -> None:
        """Run on another client's thread until `_release`, even if that client is closed meanwhile."""
        thread = EventLoopThread.acquire()
        if thread is not other._thread:
            thread.release()
            raise other._not_open()
        _started.add(self)
        self._thread = thread

    def _stop_after(self, closing: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Close a client with a deferred start. Run `closing` only if it has started."""
        self._check_may_wait()
        with self._starting:  # from here on no call starts the client
            self._opening, thread = None, self._thread
        try:
            if thread is not None:
                with suppress(ClientClosedError):  # another close has ended meanwhile
                    thread.run(closing())
        finally:
            self._stop()

    def _stop(self) -> None:
        with self._starting:
            self._opening = None
        self._release()

    def _release(self, unless: Callable[[], bool] = bool) -> None:
        """Give back the background thread, once, however many threads close the client."""
        with self._starting:
            if unless():
                return
            thread, self._thread = self._thread, None
            _started.discard(self)
        if thread is not None:
            thread.release()


_started: WeakSet[BlockingClient] = WeakSet()
"""The clients that are open in this process."""


def _after_fork_in_child() -> None:
    clients = list(_started)
    if running := [dict(vars(client)) for client in clients if client._thread]:  # noqa: SLF001 - of this module
        keep(*running)
    EventLoopThread.forget()
    for client in clients:
        client._leave(os.getppid())  # noqa: SLF001 - applications must not call it


in_child(_after_fork_in_child)


def _run_at_once(due: list[Callable[[], Coroutine[Any, Any, None]]]) -> None:
    """Take out and run coroutines that wait for nothing, on the loop."""
    while due:
        with suppress(StopIteration):
            due.pop()().send(None)


async def soon[T](act: Callable[[], T]) -> T:
    """Call a function on the event loop. This is for code that must not run in any other thread."""
    return act()
