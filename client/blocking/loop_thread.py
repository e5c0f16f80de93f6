"""The event loop that runs the blocking clients, in a background thread. A process has one while a client is open.

Other threads use the loop only through `run` and `call_soon`. An interrupt (Ctrl-C) during a wait cancels the coroutine
that is waited for, and is raised. Each call ends with its own result or a PenstockError, also if another thread closes
the last client meanwhile. Under gevent and eventlet the thread is a greenlet (see `green`).
"""

import _thread
import asyncio
import logging
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from contextvars import Context
from functools import partial
from operator import attrgetter, call
from typing import TYPE_CHECKING, Any, ClassVar

from penstock.client import clock, green, log_relay, tasks
from penstock.client.errors import ClientClosedError, OutcomeUnknownError
from penstock.client.network import forks
from penstock.protocol.reasons import Reason

_shared_conditions: set[weakref.ref[Any]] = set()
"""The conditions that application threads share with the background thread. See `unlocked`."""
ENDED_S = 0.1
"""How often a thread that waits for a turn of the loop looks whether the loop has ended."""
LAST_CALLS_S = 2.0
"""How long the loop goes on for the calls of other threads, when its last client has closed. That close has ended what
they wait for, so they need only a few turns."""
SIGNALS_S = 0.25
"""How often a waiting thread wakes up, so that Python can run signal handlers."""

# ---- Locks and waits that are safe against signal handlers.
#
# A signal handler can run between any two steps of the main thread, even while that thread holds a lock which the
# background thread needs. The handler may raise there (sys.exit, Ctrl-C), or flush or close a client.


class SignalSafeCondition(threading.Condition):
    """A condition, or just a lock, that its `with` always releases.

    A signal handler that raises in the `with` of threading.Condition leaves the lock held for ever.
    """

    if not TYPE_CHECKING:
        __enter__ = property(attrgetter("_lock.__enter__"))
        __exit__ = property(attrgetter("_lock.__exit__"))


class _SharedCondition(SignalSafeCondition):
    """A condition that the background thread notifies."""

    def wait(self, timeout: float | None = None) -> bool:
        """See threading.Condition. It may return early, so callers check what they wait for."""
        if not log_relay.guard_handlers():
            return super().wait(timeout)
        with unlocked():
            return True


def protect(future: Future[Any]) -> None:
    """Replace a future's condition with a SignalSafeCondition."""
    future._condition.__class__ = SignalSafeCondition  # noqa: SLF001 - there is no setting


def _wait_for(future: Future[Any]) -> None:
    """Wait until the future is done. A signal that comes just before a wait, or goes to another thread, ends none."""
    if future.done():
        return
    done = threading.Lock()
    done.acquire()
    future.add_done_callback(lambda _: done.release())
    while not (done.acquire(timeout=SIGNALS_S) or future.done()):  # a signal handler may have raised in the callback
        pass


def shared_condition() -> SignalSafeCondition:
    """Make a condition whose lock `unlocked` releases during a wait."""
    condition = _SharedCondition()
    _shared_conditions.add(weakref.ref(condition, _shared_conditions.discard))
    return condition


class _CatchUp:
    """The context of `unlocked` for a caller that holds none of the locks."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        log_relay.catch_up()


def unlocked() -> AbstractContextManager[object]:
    """Return a context in which to wait for the background thread.

    It releases the locks which that thread needs, and which the caller may hold if it is a signal handler. On exit it
    takes them back, and waits until the thread's log lines have reached their handlers (see `log_relay`).
    """
    # Calling a weak reference gives its condition. `logging.config.dictConfig` holds logging's lock while it closes
    # handlers, and a handler may close a producer.
    locks = (*map(call, _shared_conditions.copy()), vars(logging)["_lock"])
    held = [lock for lock in locks if lock is not None and lock._is_owned()]  # noqa: SLF001 - as in Condition.wait
    if not held:
        log_relay.before_wait(EventLoopThread.wait_for_turn)
        return _CatchUp()
    on_exit = ExitStack()
    for lock in held:
        on_exit.callback(lock._acquire_restore, lock._release_save())  # noqa: SLF001 - as above
    with on_exit:
        log_relay.before_wait(EventLoopThread.wait_for_turn)
        on_exit.callback(log_relay.catch_up)
        return on_exit.pop_all()


def guard_before_locks() -> None:
    """Guard the log handlers that this thread is in, before it takes a lock under which it may wait.

    The first wait frees a handler's lock for a moment. Another thread could take it then, and wait for ours.
    """
    log_relay.before_wait(EventLoopThread.wait_for_turn)


def refuse_reentry(lock: Any) -> None:
    """Raise RuntimeError if this thread holds the RLock: a signal handler cannot wait for what it has interrupted."""
    if lock._is_owned():  # noqa: SLF001 - as in Condition.wait
        raise RuntimeError("a signal handler cannot start a blocking client in the middle of another start")


# ---- The loop and its thread.


class _ForkAwareEventLoop(asyncio.SelectorEventLoop):
    """An event loop that stops running in a forked child. A thread would be gone there, but a greenlet would go on."""

    is_orphaned = False

    def _process_events(self, event_list: Any) -> None:
        if self.is_orphaned:
            threading.Event().wait()  # for ever: the child must not use the parent's connections
        super()._process_events(event_list)  # type: ignore[misc]  # asyncio's stubs leave it out


def _new_loop() -> _ForkAwareEventLoop:
    loop = _ForkAwareEventLoop(green.selector())
    clock.keep_running(loop)
    return loop


class EventLoopThread:
    """The background thread that all blocking clients share. Get it with `acquire`, and give it back with `release`."""

    _lock: ClassVar = SignalSafeCondition()
    _shared: ClassVar[EventLoopThread | None] = None

    def __init__(self) -> None:
        self.users = 0
        """The number of clients that use it. Changed only under the lock."""
        self._ident: int | None = None
        self._thread: threading.Thread | None = None
        """None if the loop runs in a greenlet."""
        self._ended = threading.Event()
        self._calls: dict[Future[Any], Coroutine[Any, Any, Any]] = {}
        """The submitted coroutines that have not ended."""
        self._submitting: set[Coroutine[Any, Any, Any]] = set()
        """Those that may have begun, and are not in `_calls` yet."""
        self._cut_short: list[Coroutine[Any, Any, Any]] = []
        """The calls that were still under way after LAST_CALLS_S."""
        if green.library() is None:
            loop_future: Future[_ForkAwareEventLoop] = Future()
            self._thread = threading.Thread(
                target=self._make_and_run, args=[loop_future], name="penstock-client", daemon=True
            )
            self._thread.start()
            with unlocked():
                self.loop = loop_future.result()
        else:  # do not wait: the callers' locks may predate the monkey patch, and would then block all greenlets
            self.loop = _new_loop()
            _thread.start_new_thread(self._run, ())

    @classmethod
    def acquire(cls) -> EventLoopThread:
        """Return the process's loop thread. Start it if there is none."""
        refuse_reentry(cls._lock)
        guard_before_locks()
        with log_relay.diverted(), cls._lock:
            if (shared := cls._shared) is None:
                shared = cls._shared = cls()
            shared.users += 1
            return shared

    @classmethod
    def forget(cls) -> None:
        """Reset the state in a forked child, where the thread does not exist and the lock may have been held."""
        if cls._shared is not None:
            cls._shared.loop.is_orphaned, cls._shared._ident = True, None  # noqa: SLF001 - of this class
            forks.keep(cls._shared)
        cls._lock, cls._shared = SignalSafeCondition(), None

    def release(self) -> None:
        """Give up one use of the thread. The thread ends when its last client does this."""
        with EventLoopThread._lock:
            self.users -= 1
            if self.users:
                return
            EventLoopThread._shared = None
        self.loop.call_soon_threadsafe(self.loop.stop)
        if not self.is_current():
            with unlocked():
                self._ended.wait()
            if self._thread is not None:
                self._thread.join()

    def submit[T](self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine on the loop. Raises ClientClosedError. The end of the loop cancels the future."""
        if self.users:
            try:
                self._submitting.add(coroutine)
                future = asyncio.run_coroutine_threadsafe(coroutine, self.loop)
            except RuntimeError:
                if not self.loop.is_closed():  # a signal handler has raised it
                    raise
            else:
                protect(future)
                self._calls[future] = coroutine
                future.add_done_callback(self._calls.pop)
                if self.loop.is_closed():  # its thread may have looked at `_calls` already
                    future.cancel()
                return future
            finally:
                self._submitting.discard(coroutine)
        coroutine.close()
        raise ClientClosedError(Reason.NOT_SERVING, "the client is closed")

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop and return its result. Raises RuntimeError on the loop's own thread."""
        if self.is_current():
            coroutine.close()
            self.check_may_wait()
        future = self.submit(coroutine)
        try:
            with unlocked():
                _wait_for(future)
                return future.result()
        except BaseException as error:
            if isinstance(error, CancelledError) and not self.users:
                if coroutine in self._cut_short:
                    raise OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, "the client was closed during the call") from None
                raise ClientClosedError(Reason.NOT_SERVING, "the client is closed") from None
            if future.cancel():  # it was not done, so this is an interrupt
                error.__traceback__ = None  # the wait's frames would only be noise
            raise

    def check_may_wait(self) -> None:
        """Raise RuntimeError on the loop's own thread: a wait there would never end."""
        if self.is_current():
            log_relay.guard_handlers()  # if a log handler is the caller, its further lines may wait in another thread
            raise RuntimeError("a blocking client must not be waited for inside its own callback")

    @classmethod
    def check_here(cls) -> None:
        """Like `check_may_wait`, for the process's current loop thread."""
        if (shared := cls._shared) is not None:
            shared.check_may_wait()

    @classmethod
    def defers(cls, wait: Callable[..., object], /, *arguments: object, **named: object) -> bool:
        """If a log handler wants to wait on the loop's own thread, have another thread do that, and return True."""
        return cls.is_here() and log_relay.defer(partial(wait, *arguments, **named))

    @classmethod
    def is_here(cls) -> bool:
        """Return whether the caller runs on the process's loop thread."""
        shared = cls._shared
        return shared is not None and shared.is_current()

    @classmethod
    def wait_for_turn(cls) -> None:
        """Wait until the process's loop thread, if there is one, has finished what it is running now."""
        if (shared := cls._shared) is not None and not shared.is_current():
            has_turned = threading.Event()
            with suppress(RuntimeError):  # the loop is closed
                shared.call_soon(has_turned.set)
            while not (shared.loop.is_closed() or has_turned.wait(ENDED_S)):
                pass

    def is_current(self) -> bool:
        """Return whether the caller runs on the loop's thread."""
        return _thread.get_ident() == self._ident

    def call_soon(self, callback: Callable[[], None], context: Context | None = None) -> None:
        """Call this on the loop, by default in a copy of the caller's context."""
        self.loop.call_soon_threadsafe(callback, context=context)

    @log_relay.diverted()
    def _make_and_run(self, loop_future: Future[_ForkAwareEventLoop]) -> None:
        """Create the loop in its own thread. If gevent has patched only `select`, no other thread could use it."""
        try:
            self.loop = _new_loop()
        except Exception as error:  # noqa: BLE001 - the caller raises it
            loop_future.set_exception(error)
        else:
            loop_future.set_result(self.loop)
            self._run()

    @log_relay.diverted()
    def _run(self) -> None:
        self._ident = _thread.get_ident()
        try:
            with nullcontext() if self._thread is not None else green.own_running_loop():
                self._serve()
                self.loop.run_until_complete(self._wind_up())
        finally:
            self._ident = None
            self.loop.close()
            for future, coroutine in self._calls.copy().items():  # they came too late to begin
                coroutine.close()
                future.cancel()
            self._ended.set()

    def _serve(self) -> None:
        """Run the loop until it is stopped. It survives sys.exit: the clients have yet to flush and to commit."""
        while True:
            try:
                self.loop.run_forever()
            except (SystemExit, KeyboardInterrupt) as error:
                if self._thread is None:
                    green.raise_in_main(error)
            else:
                return

    async def _wind_up(self) -> None:
        until_s = self.loop.time() + LAST_CALLS_S
        while (self._submitting or self._calls) and self.loop.time() < until_s:  # noqa: ASYNC110 - threads change them
            await asyncio.sleep(0.001)
        self._cut_short = [*self._submitting, *self._calls.values()]  # in the order in which a call passes them
        await tasks.end_tasks(asyncio.all_tasks())
        await self.loop.shutdown_asyncgens()
