"""Lets the clients run where gevent or eventlet has replaced threads by greenlets.

There the blocking clients' event loop is a greenlet like any other thread: its waits and its callbacks take turns with
the application's. Only heartbeats and leases get a real thread, because they must go on while a greenlet does not
yield. Neither library is imported unless the application has done so.
"""

import _thread
import asyncio
import importlib
import selectors
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


def library() -> str | None:
    """Return "gevent" or "eventlet" if that has replaced threads by greenlets, else None."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent is not None and gevent.is_module_patched("threading"):
        return "gevent"
    return "eventlet" if eventlet is not None and eventlet.is_monkey_patched("thread") else None


def _original(name: str) -> Any:
    """Return a function of `_thread` as it was before any patch."""
    match library():
        case "gevent":
            return sys.modules["gevent.monkey"].get_original("_thread", name)
        case "eventlet":
            return getattr(sys.modules["eventlet.patcher"].original("_thread"), name)
    return getattr(_thread, name)


def native_lock() -> threading.Lock:
    """Make a lock that blocks the whole thread, and that any thread may release."""
    lock: threading.Lock = _original("allocate_lock")()
    return lock


class NativeThread:
    """A daemon thread of the operating system, with some methods of threading.Thread."""

    def __init__(self, target: Callable[[], object], **_: object) -> None:
        self._target = target
        self._running = native_lock()

    def start(self) -> None:
        """Start the thread. Other greenlets do not run meanwhile."""
        self._running.acquire()
        _original("start_new_thread")(self._run, ())

    def join(self, timeout: float | None = None) -> None:
        """Wait for the thread's end, for at most `timeout` seconds."""
        if self._running.acquire(timeout=-1 if timeout is None else timeout):
            self._running.release()

    def is_alive(self) -> bool:
        """Return whether the thread is running."""
        return self._running.locked()

    def _run(self) -> None:
        try:
            self._target()
        finally:
            self._running.release()


def end_hub() -> None:
    """Free the descriptors of the hub that gevent makes for a NativeThread. That thread calls this at its end."""
    if "gevent" in sys.modules:
        sys.modules["gevent"].get_hub().destroy(destroy_loop=True)


def selector() -> selectors.BaseSelector:
    """Make a selector that lets other greenlets run while it waits, also if `select` was not patched."""
    module = {"gevent": "gevent.selectors", "eventlet": "eventlet.green.selectors", None: "selectors"}[library()]
    made: selectors.BaseSelector = importlib.import_module(module).DefaultSelector()
    return made


@contextmanager
def own_running_loop() -> Iterator[None]:
    """Hide this greenlet's running event loop from all others, and theirs from this one.

    asyncio tracks the running loop per thread, so all greenlets would see it. Where a loop is running, Django refuses
    database queries and asyncio.run refuses to start.
    """
    greenlet = importlib.import_module("greenlet")
    this_greenlet, hidden_loop, is_active = greenlet.getcurrent(), None, True

    def swap() -> None:
        nonlocal hidden_loop
        running = asyncio._get_running_loop()  # noqa: SLF001 - asyncio exports both for event loops
        asyncio._set_running_loop(hidden_loop)  # noqa: SLF001 - as above
        hidden_loop = running

    def trace(event: str, greenlets: tuple[object, object]) -> None:
        if is_active and this_greenlet in greenlets:
            swap()
        if previous_tracer is not None:
            previous_tracer(event, greenlets)

    swap()
    previous_tracer = greenlet.settrace(trace)
    try:
        yield
    finally:
        swap()
        is_active = False
        if greenlet.gettrace() is trace:  # else a later tracer calls this one
            greenlet.settrace(previous_tracer)


def is_in_hub() -> bool:
    """Return whether this is the greenlet that schedules all others. It may run a signal handler, but cannot wait."""
    match library():
        case "gevent":
            hub = importlib.import_module("gevent").get_hub()
        case "eventlet":
            hub = importlib.import_module("eventlet.hubs").get_hub().greenlet
        case _:
            return False
    return hub is importlib.import_module("greenlet").getcurrent()


def raise_in_main(error: BaseException) -> None:
    """Pass an exception of a signal handler from this greenlet to the main one, for which it is meant."""
    main = importlib.import_module("greenlet").getcurrent()
    while main.parent is not None:
        main = main.parent
    if library() == "gevent":
        importlib.import_module("gevent").get_hub().loop.run_callback(main.throw, error)
    else:
        importlib.import_module("eventlet.hubs").get_hub().schedule_call_global(0, main.throw, error)
