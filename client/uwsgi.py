"""Delivers the records of open producers when uWSGI ends a worker, or warns at once that it cannot.

uWSGI's own handler of SIGINT and SIGTERM exits at once, and skips Python's exit hooks if a request is under way. So the
signal is held back until the producers have flushed. A handler in Python cannot do that: an idle worker never runs it.
So this module uses the handler of `faulthandler`, which is written in C. That writes into a pipe, on which a thread
waits. The thread flushes, restores uWSGI's handler, and raises the signal again.
"""

import faulthandler
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from penstock import _system
from penstock.client import exits, green, log_relay
from penstock.client.network import forks

_uwsgi: Any = sys.modules.get("uwsgi")
IS_HOST = hasattr(_uwsgi, "worker_id")
"""Whether this process is one of uWSGI's."""
STOPS = (signal.SIGINT, signal.SIGTERM)

_lock = threading.Lock()
_held: set[signal.Signals] = set()
"""The signals that are held back."""


def is_worker() -> bool:
    """Return whether this process serves requests of uWSGI."""
    return IS_HOST and _uwsgi.worker_id() > 0


def watch() -> None:
    """Hold the signals back. Call this at each use of a producer: a worker may set its handlers only later."""
    if _held or not is_worker():
        return
    with log_relay.diverted(), _lock:  # a logging handler may itself use a producer
        is_due = _prepare(os.getpid())
        for number in STOPS:
            if is_due(number):
                exits.hold_back(number, _stop)
                _held.add(number)
                forks.in_child(partial(faulthandler.unregister, number))  # else a child's signal would stop us too


@cache
def _prepare(_pid: int) -> Callable[[int], bool]:
    """Return a function that says whether a signal has uWSGI's handler, and can be held back."""
    _uwsgi.atexit = partial(_worker_ends, getattr(_uwsgi, "atexit", None))
    if "gevent" in _uwsgi.opt:  # with gevent, uWSGI always calls `atexit`
        return lambda _: False
    # `end_me` is the C function with which uWSGI handles these signals.
    exit_handler = _system.function_address("end_me")
    if (hindrance := _hindrance() or (None if exit_handler else "in this version")) is not None:
        text = "uWSGI %s ends workers without a flush, which loses records: flush in each request"
        log_relay.watched(logging.getLogger("penstock.client")).warning(text, hindrance)
        return lambda _: False
    return lambda number: _system.signal_handler_address(number) == exit_handler


def _hindrance() -> str | None:
    if not getattr(_uwsgi, "has_threads", True):
        return "without --enable-threads"
    if green.library() is not None:
        return f"with the patches of {green.library()} and without --gevent"
    return next(
        (f"with --{name}" for name in ("async", "asyncio", "tornado", "skip-atexit") if name in _uwsgi.opt), None
    )


def _worker_ends(previous_hook: Callable[[], object] | None) -> None:
    try:
        if previous_hook is not None:
            previous_hook()
    finally:
        if "gevent" in _uwsgi.opt or "skip-atexit-teardown" in _uwsgi.opt:  # else Python's exit follows
            exits.close_all()


def _stop(number: int) -> None:
    try:
        before = _work()
        exits.flush_all()
        if before[0] != "idle" or _work() != before:  # an idle worker's producers stay open for atexit handlers
            exits.close_all(exits.TERMINATED_S)
    finally:
        faulthandler.unregister(number)
        os.kill(os.getpid(), number)


def _work() -> tuple[str, int]:
    """Return the status of this worker, and how many requests it has served."""
    worker = _uwsgi.workers()[_uwsgi.worker_id() - 1]
    return os.fsdecode(worker["status"]), worker["requests"]
