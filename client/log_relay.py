"""Relays the log records of the blocking clients' background thread to another thread, which calls the handlers.

A log handler may publish to Penstock. It then holds its lock while it waits for the background thread, so that thread
would deadlock if it called the handler itself. It appends its records to `lines` instead, and a short-lived thread
passes them to the handlers in order.
"""

import _thread
import logging
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from types import SimpleNamespace

from penstock.client import green, tasks
from penstock.client.network import forks

MAX_LINES = 10_000
"""The most lines that are queued. Beyond it, the background thread waits, or writes to stderr if a handler is stuck."""
STUCK_MS = 2000
lines: deque[SimpleNamespace] = deque()
# `call` is the original Logger.callHandlers. `diverted` has the ids of the threads whose log lines are queued.
_state = SimpleNamespace(call=None, diverted=[])
_stderr = logging.StreamHandler(sys.__stderr__)
forks.in_child(lines.clear)
forks.in_child(_state.diverted.clear)


@contextmanager
def diverted() -> Iterator[None]:
    """Queue this thread's log lines within the context. Callbacks may use any logger, so this patches all loggers."""
    if _state.call is None:
        _state.call, logging.Logger.callHandlers = logging.Logger.callHandlers, _call_handlers  # type: ignore[method-assign,assignment]  # there is no setting
    _state.diverted.append(ident := _thread.get_ident())
    try:
        yield
    finally:
        _state.diverted.remove(ident)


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


def catch_up(stuck_ms: int = STUCK_MS) -> None:
    """Wait until the queued lines are handled, unless the caller may hold a handler's lock, or a handler is stuck."""
    if lines and _thread.get_ident() not in _state.diverted and not tasks.is_called_by("logging"):
        all(_is_handled(line, stuck_ms) for line in lines.copy())


def fallback() -> Callable[[object, object], None] | None:
    """If a handler is publishing one of the client's own log lines, return a delivery callback for that record.

    It writes the line to stderr if the delivery fails. A warning would be published too, and fail again without end.
    """
    with suppress(IndexError):
        if vars(line := lines[0]).get("claim") == _thread.get_ident() and line.record.name.startswith("penstock."):
            return lambda _, error: _stderr.emit(line.record) if error else None
    return None


def _call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
    if _thread.get_ident() not in _state.diverted:
        _state.call(logger, record)
    elif record.levelno > logging.DEBUG or not record.name.startswith(("grpc.", "asyncio")):  # each send may log these
        with suppress(Exception):  # format now, as the arguments may change. A handler reports format errors
            record.msg, record.args = record.getMessage() if record.args else record.msg, ()
        if len(lines) >= MAX_LINES and not _is_handled(lines[0], STUCK_MS):
            _stderr.handle(record)
            return
        handle = partial(copy_context().run, _state.call, logger, record)
        lines.append(SimpleNamespace(record=record, handle=handle, waited_ms=0))
        with suppress(IndexError, RuntimeError):  # Python 3.12 starts no thread while it exits: `exits` relays then
            if lines[0].record is record:
                _thread.start_new_thread(relay, ())


def _is_handled(line: SimpleNamespace, stuck_ms: int) -> bool:
    while line.handle is not None and line.waited_ms < stuck_ms:
        line.waited_ms += 1
        threading.Event().wait(0.001)  # under gevent and eventlet, this lets the other greenlets run
    return line.handle is None
