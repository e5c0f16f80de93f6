"""Delivers the records of producers that are still open when the process ends, or says how many it gives up.

Holds each open producer, so none is garbage collected with its records. A forked process holds none of its parent's.
Never commits a transaction.

| how the process ends | what runs |
| --- | --- |
| the interpreter exits, after its non-daemon threads | `flush_all` among the atexit handlers, `close_all` after them |
| a child of multiprocessing returns, and calls os._exit | `close_all`, after its non-daemon threads |
| multiprocessing terminates a daemonic child, as a Pool does | `close_all` for TERMINATED_S, then the signal ends it |
| the same, and the program's handler raises while the child ends | `close_all` for TERMINATED_S, then the exception |
| a worker terminates its child (see `child_signals`) | `close_all` for TERMINATED_S, then the signal ends it |
| a worker process of Celery calls os._exit | `close_all`, at Celery's signal `worker_process_shutdown` |
| uvicorn has shut down, and raises its signal again | `close_all` for UVICORN_S, then the signal ends it |
| uWSGI stops a worker | see the module `uwsgi` |
"""

import asyncio
import atexit
import concurrent.futures
import faulthandler
import importlib
import os
import signal
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import FrameType
from typing import Any

from penstock import _system
from penstock.client import green, log_relay
from penstock.client.clock import real_monotonic_s
from penstock.client.network import forks
from penstock.client.tasks import LoopShutdownTask

EXIT_S = 30.0
"""How long the end of a process, or of an event loop, waits for the records of all its producers."""
TERMINATED_S = 5.0
"""Replaces EXIT_S in a process that multiprocessing terminates, because its parent is waiting."""
UVICORN_S = 20.0
"""Replaces EXIT_S under uvicorn. gunicorn and Kubernetes kill it after 30 s, and the warning must come before that."""
CLOSING_S = 5.0
"""How much longer the exit waits for producers to close. A producer whose event loop is stuck never does."""
EXITING = "the program ended"


@dataclass(eq=False, slots=True)
class ProducerExitHooks:
    """The functions by which an open producer is flushed and closed when the process ends.

    `flush` and `close` run on `loop`, and raise no PenstockError.
    """

    loop: asyncio.AbstractEventLoop
    flush: Callable[[], Coroutine[Any, Any, None]]
    """Waits for the results of the records so far, and warns of failures that nobody has seen."""
    close: Callable[[float, str], None]
    """Gives the producer's close a timeout in seconds, and the occasion for the warning. It does not wait."""
    is_busy: Callable[[], bool]
    """Whether records have no result, or a transaction is open."""
    give_up: Callable[[str], None]
    """Warns of all records without a result, for this reason. Needs no event loop."""
    disown: Callable[[], None]
    """Called in a forked child, to make sure that the producer sends nothing there."""
    has_own_loop: bool = False
    """The loop is that of the blocking clients: it runs, or is about to."""
    closed: concurrent.futures.Future[None] = field(default_factory=concurrent.futures.Future)
    """Done once the producer has closed, or was given up."""


_raise_signal = signal.raise_signal
_open: dict[ProducerExitHooks, None] = {}
_last_tasks: list[LoopShutdownTask] = []
"""They keep uvicorn's loop running until its signal has ended the process."""
_watched: set[str] = set()
"""The hooks that are installed: "celery", "multiprocessing", "uvicorn", and "termination" for SIGTERM."""
_overdue_reports: list[Callable[[int], None]] = []
"""The argument of `close_when_overdue`, until a producer opens."""


def opened(producer: ProducerExitHooks) -> None:
    """Register an open producer, and keep a reference to it until `closed` is called."""
    for other in list(_open):
        if other.loop.is_closed():
            _give_up(other, "its event loop was closed while the producer was open")
    _open[producer] = None
    _watch_hosts()


def closed(producer: ProducerExitHooks) -> None:
    """Note that each of the producer's records has a result, and that its warning was given."""
    _open.pop(producer, None)
    with suppress(concurrent.futures.InvalidStateError):
        producer.closed.set_result(None)


def flush_all() -> None:
    """Deliver what was sent so far. Producers stay open, except those that do not succeed within EXIT_S."""
    flushes = {one: _submit(one, one.flush()) for one in _running()}
    try:
        concurrent.futures.wait(flushes.values(), EXIT_S)
        occasion = f"{EXITING}, and waited {EXIT_S:g} s for the cluster"
    except KeyboardInterrupt, SystemExit:
        occasion = f"{EXITING}, and its wait for the cluster was interrupted"
    _close([one for one, flush in flushes.items() if not flush.done()], 0.0, occasion)


def close_all(timeout_s: float | None = None) -> None:
    """Close all producers. Wait for their records for `timeout_s`, by default EXIT_S."""
    _close(_running(), EXIT_S if timeout_s is None else timeout_s, EXITING)


def _close(producers: Sequence[ProducerExitHooks], timeout_s: float, occasion: str) -> None:
    with suppress(KeyboardInterrupt, SystemExit):
        if producers and timeout_s:
            timeout_s = timeout_s / 2 + _stop_listeners(timeout_s / 2)  # log lines must leave time for other records
        for one in producers:
            with suppress(RuntimeError):  # another thread has just closed the producer and its loop
                one.loop.call_soon_threadsafe(one.close, timeout_s, occasion)
        concurrent.futures.wait([one.closed for one in producers], timeout_s + CLOSING_S)
    for one in producers:
        _give_up(one, f"{EXITING} before the producer had closed")
    log_relay.relay()  # pass the queued warnings to the log handlers, then wait for those
    log_relay.catch_up(int(CLOSING_S * 1000))


def _stop_listeners(timeout_s: float) -> float:
    """Let each QueueListener whose handler has a producer send its queued log lines. Return the time that is left."""
    handlers, blocking = sys.modules.get("logging.handlers"), sys.modules.get("penstock.client.blocking.record_sender")
    if handlers is None or blocking is None:
        return timeout_s
    deadline = real_monotonic_s() + timeout_s
    for thread in threading.enumerate():
        listener = getattr(getattr(thread, "_target", None), "__self__", None)
        if isinstance(listener, handlers.QueueListener) and thread is not threading.current_thread():
            attributes = [value for one in listener.handlers for value in getattr(one, "__dict__", {}).values()]
            if any(isinstance(value, blocking.BlockingRecordSender) for value in attributes):
                with suppress(Exception):  # its queue is full or closed, which must not keep the producers open
                    listener.enqueue_sentinel()  # unlike `stop`, this lets the program call `stop` later
                    thread.join(max(0.0, deadline - real_monotonic_s()))
                    timeout_s = max(0.0, deadline - real_monotonic_s())
    return timeout_s


def _submit(producer: ProducerExitHooks, work: Coroutine[Any, Any, None]) -> concurrent.futures.Future[None]:
    try:
        return asyncio.run_coroutine_threadsafe(work, producer.loop)
    except RuntimeError:  # another thread has just closed the producer and its loop
        work.close()
        return producer.closed


def _running() -> list[ProducerExitHooks]:
    """Return the producers whose event loops are running, and finish the others."""
    forks.notice()  # runs the fork hooks if Python has missed a fork
    for one in list(_open):
        if not (one.has_own_loop or one.loop.is_running()):
            if one.is_busy() and not one.loop.is_closed():
                _wind_up(one.loop)
            _give_up(one, f"{EXITING}, and the producer's event loop did not run any more")
    return list(_open)


def _wind_up(loop: asyncio.AbstractEventLoop) -> None:
    """End a loop that the program has left, as asyncio.run does. That closes its producers.

    The program's own tasks are cancelled, so that they cannot go on and, for example, commit a transaction.
    """
    tasks = asyncio.all_tasks(loop)
    for task in tasks:
        task.cancel()
    if tasks:
        with suppress(KeyboardInterrupt, SystemExit, RuntimeError):  # RuntimeError: another loop runs in this thread
            _wait_for(tasks, loop)


def _wait_for(tasks: set[asyncio.Task[Any]], loop: asyncio.AbstractEventLoop) -> None:
    waiting = loop.create_task(asyncio.wait(tasks, timeout=EXIT_S + CLOSING_S))
    while not waiting.done():
        try:
            loop.run_until_complete(waiting)
        except SystemExit as error:  # `gather` and TaskGroup raise their task's SystemExit again
            if not any(one.done() and not one.cancelled() and one.exception() is error for one in tasks):
                raise


def _give_up(producer: ProducerExitHooks, why: str) -> None:
    if not producer.closed.done():
        producer.give_up(why)
        closed(producer)


# -- hosts: frameworks that run the program, and end its process without calling the atexit handlers


def _watch_hosts() -> None:
    if signal.raise_signal is _raise_signal:  # uvicorn may be imported later
        signal.raise_signal = _close_before_signal
    with suppress(IndexError, RuntimeError):  # none is left, or the interpreter exits
        if green.library() is None:
            _overdue_reports.pop()(_pipe_to(_end_overdue))
    celery, multiprocessing = sys.modules.get("celery.signals"), sys.modules.get("multiprocessing")
    if celery is not None and "celery" not in _watched:
        _watched.add("celery")
        celery.worker_process_shutdown.connect(lambda **_: close_all(), weak=False)
    if multiprocessing is None:
        return
    if getattr(multiprocessing.current_process(), "_inheriting", False):
        # A child imports the program's modules before it knows that it is a child. A forkserver's child then forgets
        # its finalizers.
        _watch_termination()
        importlib.import_module("multiprocessing.util").register_after_fork(_watch_hosts, lambda again: again())
    if multiprocessing.parent_process() is None:
        return
    if multiprocessing.current_process().daemon:
        _watch_termination()
        _watch_own_handler()
    # A spawned child runs atexit handlers, and needs no finalizer. The start method alone does not show that it is
    # one, because a forked child may have chosen "spawn" for its own children.
    is_spawned = (
        multiprocessing.get_start_method(allow_none=True) == "spawn" and "--multiprocessing-fork" in sys.orig_argv
    )
    if "multiprocessing" not in _watched and not is_spawned:
        _watched.add("multiprocessing")
        util = importlib.import_module("multiprocessing.util")
        if util.is_exiting():
            _child_ends()
        else:
            util.Finalize(None, close_all, exitpriority=-sys.maxsize)
            # The child first waits for its queues and children, and skips the finalizer if a signal handler raises
            # meanwhile. This runs before that wait.
            atexit.register(flush_all)


def _close_before_signal(number: int, /) -> None:
    """Close the producers if uvicorn raises a signal that ends the process. No signal ends a container's PID 1."""
    is_uvicorn = sys._getframe(1).f_globals.get("__name__") == "uvicorn.server"  # noqa: SLF001 - it is documented
    is_fatal = signal.getsignal(number) is signal.SIG_DFL
    if is_uvicorn and os.getpid() > 1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        # systemd and Ctrl-C signal each process, and uvicorn's parent then sends SIGTERM to its workers too. That
        # second signal must not kill this process while its producers close.
        _watched.add("uvicorn")
        hold_back(signal.SIGTERM, (lambda _: None) if is_fatal else lambda again: _close_and_die(again, UVICORN_S))
    if not (is_uvicorn and is_fatal and os.getpid() > 1):
        _raise_signal(number)
        return
    on_this_loop = [one for one in _running() if one.loop is asyncio._get_running_loop()]  # noqa: SLF001 - asyncio exports it
    if any(one.is_busy() for one in on_this_loop):  # they need this loop to go on
        for one in on_this_loop:
            one.close(UVICORN_S, EXITING)
        ending = threading.Thread(target=_close_and_die, args=(number, UVICORN_S, list(_open)), daemon=True)
        ending.start()  # the program may block the loop from now on
        _last_tasks.append(LoopShutdownTask(partial(asyncio.to_thread, ending.join)))
    else:
        for one in on_this_loop:
            _give_up(one, EXITING)
        _close_and_die(number, UVICORN_S)


def _child_ends() -> None:
    """Close the producers after the child's other threads, when its function has returned and no finalizer will run."""
    if threading.current_thread() is (main := threading.main_thread()) and not main.is_alive():  # it has joined them
        close_all()
        return
    with suppress(RuntimeError):  # the interpreter exits, so `_AtExitHandler` does it
        threading.Thread(target=_close_after_threads, name="penstock-exit", daemon=False).start()


def _close_after_threads() -> None:
    this_thread = threading.current_thread()
    while other_threads := [
        one for one in threading.enumerate() if one is not this_thread and not one.daemon and one.is_alive()
    ]:
        other_threads[0].join()
    close_all()


def _watch_termination() -> None:
    """Have SIGTERM close the producers, unless the program has a handler.

    A handler in Python is not enough. If the signal comes just before the main thread waits for a lock, or comes to
    another thread, it does not run until that wait ends, and a Pool's worker waits for ever. It serves greenlets, whose
    hub wakes up at a signal, and programs that set a handler of their own and then call or restore the former one.
    """
    if signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL or "termination" in _watched:
        return
    with suppress(ValueError):  # only the main thread may set a handler, but `hold_back` works in any thread
        signal.signal(signal.SIGTERM, terminate)
    if green.library() is None:
        _watched.add("termination")
        with suppress(RuntimeError):  # the interpreter exits, so `_AtExitHandler` closes them
            hold_back(signal.SIGTERM, _close_and_die)


def hold_back(number: int, act: Callable[[int], object]) -> None:
    """Call `act` in a thread of its own in place of the signal's handler, until `faulthandler.unregister`.

    faulthandler writes a traceback to the pipe when the signal comes, and that wakes the thread.
    """
    faulthandler.register(number, _pipe_to(partial(act, number)), all_threads=False)


def _pipe_to(act: Callable[[], object]) -> int:
    """Return the descriptor of a pipe whose first byte makes a thread call `act`."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    threading.Thread(target=lambda: os.read(reading, 1) and act(), name="penstock-exit", daemon=True).start()
    return writing


def close_when_overdue(report_to: Callable[[int], None]) -> None:
    """Once a producer opens, pass a pipe to `report_to`. A byte in it closes the producers, and ends the process."""
    _overdue_reports[:] = [report_to]


def _end_overdue() -> None:
    _system.restore_default_action(signal.SIGTERM)
    _close_and_die()


def set_program_handler(handler: Callable[[int, FrameType | None], object]) -> None:
    """Set a handler of SIGTERM with the wrapper of this module, so that no producer has to set it again."""
    signal.signal(signal.SIGTERM, _ProgramHandler(handler))


def _watch_own_handler() -> None:
    handler = signal.getsignal(signal.SIGTERM)
    if callable(handler) and handler is not terminate and not isinstance(handler, _ProgramHandler):
        with suppress(ValueError):  # only the main thread may
            set_program_handler(handler)


@dataclass(frozen=True, slots=True)
class _ProgramHandler:
    """The program's own handler of SIGTERM in a daemonic child, which has usually inherited it.

    A Pool tells its workers to return, and terminates them at once. So the handler's sys.exit tends to come in the
    middle of their end, where it would skip or interrupt the flush.
    """

    handler: Callable[[int, FrameType | None], object]

    def __call__(self, number: int, frame: FrameType | None) -> None:
        try:
            self.handler(number, frame)
        except BaseException:
            multiprocessing = sys.modules.get("multiprocessing")
            if multiprocessing is None or not multiprocessing.current_process().daemon:
                raise
            is_about_to_exit = frame is not None and frame.f_code.co_name == "_exit_function"
            is_exiting = sys.modules["multiprocessing.util"].is_exiting()  # true only after the wait for the threads
            if is_about_to_exit or is_exiting or not threading.main_thread().is_alive():
                close_all(TERMINATED_S)
            raise


def program_handler() -> object:
    """Return the handler of SIGTERM, without the wrapper of this module."""
    handler = signal.getsignal(signal.SIGTERM)
    return handler.handler if isinstance(handler, _ProgramHandler) else handler


def terminate(*_: object) -> None:
    """Let SIGTERM end the process. Another thread closes the producers: this one may hold the lock of `send`."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    if _open:
        with suppress(RuntimeError):  # the interpreter exits, so `_AtExitHandler` closes them
            threading.Thread(target=_close_and_die, name="penstock-exit", daemon=True).start()
    else:
        os.kill(os.getpid(), signal.SIGTERM)


def _close_and_die(number: int = signal.SIGTERM, timeout_s: float = 0, only: Sequence[ProducerExitHooks] = ()) -> None:
    if "termination" in _watched:
        faulthandler.unregister(signal.SIGTERM)
        _system.restore_default_action(signal.SIGTERM)
    try:
        _close(only or _running(), timeout_s or TERMINATED_S, EXITING)
    finally:
        faulthandler.unregister(number)
        _raise_signal(number)


# -- the interpreter's own end


class _AtExitHandler:
    """An atexit handler that flushes the producers, and closes them after all other handlers, which may still send.

    Closing happens in `__del__`, because atexit drops its reference only when all handlers have run.
    """

    def __call__(self) -> None:
        flush_all()

    def __del__(self) -> None:
        close_all()


def _after_fork_in_child() -> None:
    for one in _open:
        one.disown()
    _open.clear()
    if _watched & {"termination", "uvicorn"} and signal.getsignal(signal.SIGTERM) in (signal.SIG_DFL, terminate):
        faulthandler.unregister(signal.SIGTERM)  # else a signal for this process would end its parent
    _watched.clear()
    _overdue_reports.clear()
    if signal.getsignal(signal.SIGTERM) is terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


atexit.register(_AtExitHandler())
forks.in_child(_after_fork_in_child)
