"""Keeps log handlers that publish from deadlocking with the blocking clients' background thread (ADR 93).

Such a handler holds its lock while it waits for that thread, which therefore must not call it. The thread appends these
records to `lines` instead, and a short-lived thread passes them on in order:

- the client's own, and those of asyncio, by a filter on these loggers;
- any record for a handler that was seen to wait for the background thread, by a filter on that handler;
- likewise for a sink of loguru, by a wrapper of that sink's `emit`.

If a handler is first seen to wait in the background thread itself, the call in which it would wait is queued too.

All other lines of the program reach their handlers untouched, in the thread that logs them.
"""

import _thread
import copy
import logging
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any

from penstock.client import green, tasks
from penstock.client.network import forks

MAX_LINES = 10_000
"""The most lines that are queued. Beyond it, the background thread waits, or writes to stderr if a handler is stuck."""
STUCK_MS = 2000
lines: deque[SimpleNamespace] = deque()
_diverted: list[int] = []
"""The ids of the threads whose log lines are queued."""
_stderr = logging.StreamHandler(sys.__stderr__)
forks.in_child(lines.clear)
forks.in_child(_diverted.clear)


@contextmanager
def diverted() -> Iterator[None]:
    """Queue this thread's lines within the context, as far as the module's docstring says."""
    for name in ("penstock.client", "asyncio"):
        watched(logging.getLogger(name))
    _diverted.append(ident := _thread.get_ident())
    try:
        yield
    finally:
        _diverted.remove(ident)


def watched(logger: logging.Logger) -> logging.Logger:
    """Have the lines of this logger queued in a diverted thread, and return it."""
    if _divert not in logger.filters:
        logger.filters.insert(0, _divert)  # the program's filters then see each line once
    return logger


def _divert(record: logging.LogRecord) -> bool:
    if _thread.get_ident() not in _diverted:
        return True
    if record.levelno > logging.DEBUG or record.name.startswith("penstock."):  # each send may log the others
        _queue(record, logging.getLogger(record.name).handle)
    return False


# ---- Handlers that wait for the background thread.


@dataclass(eq=False, slots=True)
class _HandlerGuard:
    """The filter that queues a diverted thread's lines for one handler."""

    handler: logging.Handler
    is_effective: bool = False
    """The background thread cannot be waiting for the handler's lock with a line from before this filter."""

    def __call__(self, record: logging.LogRecord) -> bool:
        if _thread.get_ident() not in _diverted:
            return True
        # The handler's later filters need the arguments. After them the text is made, as the arguments may change.
        later = logging.Filterer()
        later.filters = self.handler.filters[self.handler.filters.index(self) + 1 :]
        passed: object = later.filter(record)  # a filter may return another record
        if passed:
            line = copy.copy(passed if isinstance(passed, logging.LogRecord) else record)
            with suppress(Exception):  # the handler reports errors of formats
                line.msg, line.args = line.getMessage() if line.args else line.msg, ()
            _queue(line, self._emit)
        return False

    def _emit(self, record: logging.LogRecord) -> None:
        self.handler.acquire()
        try:
            self.handler.emit(record)
        finally:
            self.handler.release()

    def unlock(self) -> Callable[[], object]:
        """Release the handler's lock, and return the function that takes it back."""
        lock: Any = self.handler.lock
        return partial(lock._acquire_restore, lock._release_save())  # noqa: SLF001 - as in Condition.wait


@dataclass(eq=False, slots=True)
class _SinkGuard:
    """Stands in for `emit` of the object in which loguru keeps one sink and its lock. A line is complete by then."""

    handler: Any
    wait_for_turn: Callable[[], None] | None = None
    is_effective: bool = False
    """See _HandlerGuard."""

    def __call__(self, record: dict[str, Any], *arguments: object, **named: object) -> None:
        emit = partial(type(self.handler).emit, self.handler)
        if _thread.get_ident() in _diverted:
            line, kept = logging.makeLogRecord({"name": str(record["name"]), "msg": record["message"]}), record.copy()
            _queue(line, lambda _: emit(kept, *arguments, **named))
            return
        if self.wait_for_turn is not None:  # the lock's holder may be waiting, and a bridge from `logging` has a lock
            before_wait(self.wait_for_turn)
        emit(record, *arguments, **named)

    def unlock(self) -> Callable[[], object]:
        """See _HandlerGuard. With `enqueue=True`, the sink runs without the lock."""
        if self.handler._enqueue:  # noqa: SLF001 - loguru has no public way to its sinks
            return bool
        lock: _thread.LockType = self.handler._lock  # noqa: SLF001 - as above
        lock.release()
        return lock.acquire


def guard_handlers() -> list[_HandlerGuard | _SinkGuard]:
    """Guard each handler and sink that this thread is in. Return the guards that are not effective yet, inner first."""
    guards: list[_HandlerGuard | _SinkGuard] = []
    for reference in vars(logging)["_handlerList"][:]:
        handler = reference()
        if getattr(getattr(handler, "lock", None), "_is_owned", bool)():
            guard = next((one for one in handler.filters if isinstance(one, _HandlerGuard)), None)
            if guard is None:
                handler.addFilter(guard := _HandlerGuard(handler))
            if not guard.is_effective:
                guards.append(guard)  # a handler is made after those that it calls
    if "loguru" in sys.modules:
        _guard_sinks(guards)
    return guards


def _guard_sinks(guards: list[_HandlerGuard | _SinkGuard]) -> None:
    inner: list[object] = []
    for frame, _ in traceback.walk_stack(sys._getframe()):  # noqa: SLF001 - it is documented
        module, caller = frame.f_globals.get("__name__"), frame.f_back
        if module == "logging":
            inner.append(frame.f_locals.get("self"))
        elif module == "loguru._simple_sinks" and caller and caller.f_globals.get("__name__") == "loguru._handler":
            inner.append(handler := caller.f_locals["self"])
            guard = vars(handler).setdefault("emit", _SinkGuard(handler))
            if isinstance(guard, _SinkGuard) and not guard.is_effective:
                guards.append(guard)
                guards.sort(key=lambda one: one.handler not in inner)


def before_wait(wait_for_turn: Callable[[], None]) -> None:
    """Make sure that the background thread needs no lock of a handler that this thread holds.

    It may be waiting for one already. So, once for each handler, the lock is free until that thread has had a turn.
    """
    guards = guard_handlers()
    if not guards:
        return
    with ExitStack() as on_exit:  # it takes the outer lock first
        for guard in guards:
            on_exit.callback(guard.unlock())
            if isinstance(guard, _SinkGuard):
                guard.wait_for_turn = wait_for_turn
        wait_for_turn()
        for guard in guards:
            guard.is_effective = True


# ---- The queue.


def relay() -> None:
    """Pass the queued lines to their handlers, unless another thread has claimed the first one and is doing so."""
    with suppress(IndexError):  # the queue is empty
        while vars(line := lines[0]).setdefault("claim", _thread.get_ident()) == _thread.get_ident():
            try:
                line.handle()
            except BaseException as error:  # noqa: BLE001 - there is no caller to raise it to
                if isinstance(error, SystemExit | KeyboardInterrupt) and green.library():
                    green.raise_in_main(error)
                else:
                    _stderr.handleError(line.record)
            lines.popleft().handle = None


def defer(call: Callable[[], object]) -> bool:
    """If this thread is in a log handler, queue its call and its later lines. Return whether it is."""
    guard_handlers()
    if not _is_logging():
        return False
    _queue(logging.makeLogRecord({"name": "logging", "msg": "a log handler waits for a client"}), lambda _: call())
    return True


def catch_up(stuck_ms: int = STUCK_MS) -> None:
    """Wait until the queued lines are handled, unless the caller may hold a handler's lock, or a handler is stuck."""
    if lines and _thread.get_ident() not in _diverted and not is_in_handler():
        all(_is_handled(line, stuck_ms) for line in lines.copy())


def fallback() -> Callable[[object, object], None] | None:
    """If a handler is publishing one of the client's own log lines, return a delivery callback for that record.

    It writes the line to stderr if the delivery fails. A warning would be published too, and fail again without end.
    """
    if (line := _relayed_here()) is not None and line.record.name.startswith("penstock."):
        return lambda _, error: _stderr.emit(line.record) if error else None
    return None


def _relayed_here() -> SimpleNamespace | None:
    with suppress(IndexError):
        if vars(line := lines[0]).get("claim") == _thread.get_ident():
            return line
    return None


def is_in_handler() -> bool:
    """Return whether the caller is a log handler, or a sink of loguru."""
    return _relayed_here() is not None or _is_logging()


def _is_logging() -> bool:
    return tasks.is_called_by("logging") or tasks.is_called_by("loguru")


def _queue(record: logging.LogRecord, handle: Callable[[logging.LogRecord], object]) -> None:
    if len(lines) >= MAX_LINES and not _is_handled(lines[0], STUCK_MS):
        _stderr.handle(record)
        return
    lines.append(
        line := SimpleNamespace(record=record, handle=partial(copy_context().run, handle, record), waited_ms=0)
    )
    with suppress(IndexError, RuntimeError):  # no thread starts while the interpreter finalizes: `exits` relays then
        if lines[0] is line:
            _thread.start_new_thread(relay, ())


def _is_handled(line: SimpleNamespace, stuck_ms: int) -> bool:
    while line.handle is not None and line.waited_ms < stuck_ms:
        line.waited_ms += 1
        threading.Event().wait(0.001)  # under gevent and eventlet, this lets the other greenlets run
    return line.handle is None
