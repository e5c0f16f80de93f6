"""Keeps the signals of a forked child apart from its parent's worker (ADR 105).

A child inherits the handlers and the event loop's wakeup descriptor. So its signals would reach the parent's loop, and
the handler would let it survive the SIGTERM with which a Pool ends it. This module acts only at forks while a consumer
is open, and at the forks of those children. The inherited handler of SIGTERM always runs. What follows depends on who
has sent the signal:

| the sender | the child | after the handler |
| --- | --- | --- |
| not the parent | any | nothing |
| the parent | is of a pool, or the handler is an event loop's | it ends, unless it stops its own consumer |
| the parent | is another one of a job | the same within GRACE_MS, since the handler may have asked it to finish |
| the parent | any other, as a server's worker | if it stops the parent's consumer, it ends within GRACE_MS |

Only the compiled module can tell the sender. Without it, the handlers stay as they are.
"""

import asyncio
import importlib
import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from types import FrameType
from typing import Any, Protocol
from weakref import WeakSet

from penstock.client import exits
from penstock.client.tasks import is_called_by
from penstock.protocol.compiled import check_wanted

START_MS = 500
"""How long a terminated child may take to start its handler. A long call of C code keeps it from that."""
GRACE_MS = 5_000
"""How long it may take from then on, for the handler and for the cleanup after a `sys.exit` there."""
_SIGNALS = tuple(signal.valid_signals())

_compiled: Any = None
with suppress(ImportError):  # not built
    check_wanted()
    _compiled = importlib.import_module("penstock.client.compiled_signals")


class Processor(Protocol):
    """The part of a consumer that runs process()."""

    @property
    def is_running(self) -> bool:
        """Whether process() is running."""


class _ThreadState(threading.local):
    """What a thread notes while it forks, or while it runs a signal handler."""

    blocked: frozenset[int] = frozenset()
    """The signals that are blocked for the fork."""
    parent = 0
    """The process that forks, if this module acts at that fork."""
    is_job = False
    has_stopped_parents = False
    """`stop` was called for a consumer of an ancestor."""
    has_stopped_own = False


_open: WeakSet[Processor] = WeakSet()
_inherited: WeakSet[Processor] = WeakSet()
"""Those of the consumers that were open in an ancestor when it forked."""
_thread = _ThreadState()


def opened(processor: Processor) -> None:
    """Note that a consumer is open in this process."""
    _inherited.discard(processor)
    _open.add(processor)


def closed(processor: Processor) -> None:
    """Note that a consumer has closed."""
    _open.discard(processor)


def stops_parents(processor: Processor) -> bool:
    """Note a call of `stop`. Return whether the consumer belongs to an ancestor, so that nothing can be stopped."""
    if processor not in _inherited:
        _thread.has_stopped_own = True
        return False
    _thread.has_stopped_parents = True
    return True


@dataclass(frozen=True, slots=True)
class _InheritedHandler:
    """The parent's handler of SIGTERM, followed by the child's end if the parent has sent the signal."""

    handler: Callable[[int, FrameType | None], object]
    is_job: bool
    ends_at_once: bool

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if not _compiled.was_terminated() or exits.program_handler() is not self:  # the child's own may call this one
            self.handler(number, frame)
            return
        if self.is_job:
            _compiled.end_in(GRACE_MS)
        _thread.has_stopped_parents = _thread.has_stopped_own = False
        self.handler(number, frame)
        if not self.is_job:
            if _thread.has_stopped_parents and not _thread.has_stopped_own:
                _compiled.end_in(GRACE_MS)
        elif _thread.has_stopped_own:
            _compiled.end_in(0)
        elif self.ends_at_once or (_thread.has_stopped_parents and _is_one_call(self.handler)):
            _compiled.end_in(0)
            exits.terminate()


def _before_fork() -> None:
    """Block the handled signals. One that came before the child's hook would go to the parent's loop, and be lost."""
    if _open or isinstance(exits.program_handler(), _InheritedHandler):
        # A main thread without an event loop runs no jobs. It forks the workers of a server.
        is_server = threading.current_thread() is threading.main_thread() and asyncio._get_running_loop() is None  # noqa: SLF001 - asyncio exports it
        _thread.is_job = not is_server and any(one.is_running for one in _copy_of_open())
        _thread.parent = os.getpid()
        handled = frozenset(number for number in _SIGNALS if callable(signal.getsignal(number)))
        _thread.blocked = handled - signal.pthread_sigmask(signal.SIG_BLOCK, ())
        signal.pthread_sigmask(signal.SIG_BLOCK, _thread.blocked)


def _copy_of_open() -> list[Processor]:
    while True:
        with suppress(RuntimeError):  # another thread has opened or closed a consumer
            return list(_open)


def _unblock() -> None:
    blocked, _thread.blocked, _thread.parent = _thread.blocked, frozenset(), 0
    if blocked:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, blocked)


def _after_fork_in_child() -> None:
    is_watched = False
    try:
        if _open:
            _inherited.update(_open)
            _open.clear()
        if is_watched := bool(_thread.parent) and _compiled is not None and callable(exits.program_handler()):
            _watch_parent(exits.program_handler())
    finally:
        try:
            _unblock()
        except BaseException:  # of a handler. Python ignores it in a fork hook, and the child would go on
            if is_watched and _compiled.was_terminated():
                exits.terminate()
            raise


def _watch_parent(handler: Any) -> None:
    is_job = _thread.is_job
    if isinstance(handler, _InheritedHandler):
        handler, is_job = handler.handler, is_job or handler.is_job
    is_of_pool = is_called_by("multiprocessing.pool") or is_called_by("concurrent.futures.process")
    ends_at_once = is_of_pool or _is_of_event_loop(handler)
    is_job = is_job or ends_at_once or is_called_by("concurrent.futures")
    exits.set_program_handler(_InheritedHandler(handler, is_job, ends_at_once))
    _compiled.watch(_thread.parent, START_MS if is_job else 0)
    exits.close_when_overdue(_compiled.report_to)


def _is_one_call(handler: object) -> bool:
    """Return whether the handler is like `lambda *_: consumer.stop()`, so that waiting for the child would be vain."""
    code = getattr(handler, "__code__", None)
    return code is not None and len(code.co_freevars + code.co_names) == len(("consumer", "stop"))


def _is_of_event_loop(handler: object) -> bool:
    """Return whether asyncio or uvloop has set this handler. Without the wakeup descriptor, it does nothing."""
    is_of_asyncio = getattr(handler, "__module__", None) == "asyncio.unix_events"
    return is_of_asyncio or isinstance(getattr(handler, "__self__", None), asyncio.AbstractEventLoop)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_unblock, after_in_child=_after_fork_in_child)
