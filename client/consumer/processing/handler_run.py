"""What a run of `Consumer.process` does in a group and in a queue alike: it calls handlers, cancels them, and stops.

An *attempt* is one call of the handler, with what the failure policy then does. `HandlerRun` owns the workers, which
are `concurrency` tasks that make one attempt after the other. Its subclasses say which record comes next, and what
becomes of it.

A worker passes the call of a plain handler to a thread. While handlers just return, that thread makes the worker's next
attempts itself, as far as `ThreadPermit` lets it. So until the run is STOPPING, the event loop holds `_lock` whenever
it uses the attempts or a subclass's state. All other ends of an attempt are dealt with on the loop.

| phase | begins with | handlers |
| --- | --- | --- |
| RUNNING | `run` | begin |
| ASKED_TO_STOP | `stop`, which a signal handler may call between any two instructions | |
| STOPPING | the run's next step | those that are running finish |
| OVERDUE | the end of `stop_timeout_ms` | are cancelled, and left behind after CLEANUP_MS |
| ENDED | the return of `run`, or a second cancellation | |

Invariants: the phase never goes back. The run notes a `Cause` in an attempt before it cancels it. A record is done only
if its handler has returned and what it has sent is stored, or if the policy says so. The policy is asked only if the
attempt has no cause.
"""

import asyncio
import concurrent.futures
import contextlib
import inspect
import logging
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextvars import Context, copy_context
from enum import Enum, IntEnum, auto
from typing import Any

from penstock.client import contexts
from penstock.client.consumer.callables import NeverRunError, may_be_work, no_thread
from penstock.client.consumer.processing.calls import (
    HandlerInvoker,
    Span,
    UnwantedError,
    end_of_thread,
    handler_threads,
    run_returned,
)
from penstock.client.consumer.processing.core import NEVER_MS, ProcessingCounters, ProcessingStatistics
from penstock.client.consumer.processing.options import CLEANUP_MS, ProcessConfig
from penstock.client.consumer.processing.permit import ThreadPermit
from penstock.client.consumer.processing.policies import HandlerError
from penstock.client.producer.senders import HandlerCall
from penstock.client.records import Record
from penstock.client.tasks import cancelled_afterwards, end_tasks, one_turn, spawn
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

WAKE_AT_ONCE = 2
"""How many idle workers with threads are woken at a time. Each that finds a record wakes as many, so all are at work
within a few turns of the event loop, unless the first have done everything by then."""
STINT_MS = 250
"""How long a thread goes on by itself, if the program's exit waits for it. Only the pool knows that the exit has begun,
and shows it by refusing the next call."""
MAX_CHAINED_ERRORS = 100
"""How far the chain of an exception's contexts is followed. It may be a circle."""
_AT_EXIT = "interpreter shutdown"
"""How Python's errors end when it refuses a thread or work for a pool, because the program exits."""
_LOG = logging.getLogger("penstock.client")


class Phase(IntEnum):
    """How far a run has got. The module's table explains the phases."""

    RUNNING = auto()
    ASKED_TO_STOP = auto()
    STOPPING = auto()
    OVERDUE = auto()
    ENDED = auto()


class Cause(Enum):
    """Why an attempt is cut short. What its handler then raises is no failure of the record."""

    LOST = auto()
    """Its partition or its lease is lost."""
    TIMEOUT = auto()
    """It has run for `job_timeout_ms`."""
    CANCELLED = auto()
    """The program has cancelled process(), or all tasks."""
    TASK_CANCELLED = auto()
    """The program has cancelled the handler's task alone."""
    DEADLINE = auto()
    """A stop or a rebalance waits no longer."""
    ABANDONED = auto()
    """The run ends, and the handler goes on."""
    NOT_BEGUN = auto()
    """The handler's code has not run, or the program's exit has refused it a thread."""


class Attempt:
    """One call of the handler, and what the failure policy does after it."""

    __slots__ = ("call", "cause", "context", "ended_ms", "outcome", "record", "span", "task", "thread")

    def __init__(self, record: Record, task: asyncio.Task[None], input: object) -> None:  # noqa: A002 - the field's word
        """`input` is what the run knows the record as."""
        self.record = record
        self.task = task
        self.context: Context
        """The context in which the handler runs and its failure is logged. The worker sets it."""
        self.call = HandlerCall(input)
        """The sender of what the handler sends."""
        self.cause: Cause | None = None
        self.thread: concurrent.futures.Future[None] | None = None
        """The work of the thread that calls a plain handler. While it is set, the attempt cannot be cancelled."""
        self.outcome: tuple[object, BaseException | None] | None = None
        """What a plain handler has returned or raised, until the event loop takes it."""
        self.span: Span | None = None
        self.ended_ms: int | None = None
        """When the handler has raised. From then on, the attempt carries out the policy."""

    def interrupt(self, cause: Cause) -> None:
        """Cancel the attempt, once. A thread goes on, but a coroutine that it returns is not begun."""
        if self.cause is None:
            self.cause = cause
            if self.thread is None:
                self.task.cancel()

    def end_span(self, error: BaseException | None) -> None:
        """End the span, if there is one. Call it in the attempt's context."""
        span, self.span = self.span, None
        if span is not None and error is None:
            span.__exit__(None, None, None)
        elif span is not None and error is not None:
            span.__exit__(type(error), error, error.__traceback__)


class _Worker[A: Attempt]:
    """One of the run's `concurrency` slots."""

    __slots__ = ("attempt", "context", "task")

    def __init__(self, task: asyncio.Task[None], context: Context) -> None:
        self.task = task
        self.context = context
        """The context of its attempts, or the one of which each gets a copy."""
        self.attempt: A | None = None


class HandlerRun[A: Attempt](ABC):
    """One run of process(), on one event loop."""

    def __init__(
        self,
        config: ProcessConfig,
        calls: HandlerInvoker,
        now_ms: Callable[[], int],
        turn_ms: int,
        lock: threading.RLock | None = None,
    ) -> None:
        """`turn_ms` is how long handlers that never wait may run one after the other before other tasks get a turn.

        `lock` is needed if others use the subclass's state too.
        """
        self.counters = ProcessingCounters()
        self.finished = asyncio.Event()
        """Is set by the RecordProcessor after the run has ended."""
        self.turn: Callable[[], Awaitable[None]] = one_turn
        """Yields to the event loop between handlers."""
        self._config = config
        self._calls = calls
        self._now_ms = now_ms
        self._phase = Phase.RUNNING
        self._stopped = asyncio.Event()
        self._error: BaseException | None = None
        """The first error that has ended the run."""
        self._attempts: dict[A, None] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._loop = asyncio.get_running_loop()
        self._bystander: asyncio.Future[None] = self._loop.create_future()
        """A task that nobody knows waits for this. So it is cancelled in the moment in which all tasks are."""
        self._deadline: asyncio.TimerHandle | None = None
        self._idle: deque[asyncio.Future[None]] = deque()
        self._watchers: list[asyncio.Future[None]] = []
        self._turn_ms = turn_ms
        self._turn_began_ms = 0
        self._permit = ThreadPermit(now_ms, self._look, lock)
        self._lock = self._permit.lock
        self._threads: concurrent.futures.Executor | None = None
        self._copies_context = config.context != "worker"

    # -- what differs between a group and a queue

    @property
    @abstractmethod
    def statistics(self) -> ProcessingStatistics:
        """The counts as they are now."""

    @abstractmethod
    def _begin(self) -> None:
        """Start to get records."""

    @property
    @abstractmethod
    def _has_deadline(self) -> bool:
        """Whether the run may end while handlers go on."""

    @abstractmethod
    def _next(self, task: asyncio.Task[None], now_ms: int) -> A | None:
        """Return an attempt for this worker to make now. A thread may call it."""

    @abstractmethod
    def _enter(self, attempt: A) -> bool:
        """Set up the attempt, in its context. Return False if it must wait first. A thread may call it."""

    async def _wait_to_enter(self, attempt: A) -> None:
        """Wait, and do what `_enter` has refused. Raises UnwantedError."""

    def _check_wanted(self, attempt: A) -> None:
        """Raise UnwantedError if the wait for a schema has made the record useless."""

    def _leave(self, attempt: A) -> None:
        """Undo `_enter`, if that was done, since the handler no longer runs. A thread may call it."""

    @abstractmethod
    def _on_done(self, attempt: A, now_ms: int) -> None:
        """Note that the handler has returned. A thread may call it."""

    @abstractmethod
    def _after_next(self) -> None:
        """Do on the event loop what calls of `_next` have made necessary. If records wait, wake workers."""

    def _after_done(self) -> None:
        """Do on the event loop what calls of `_on_done` have made necessary. The lock is not needed for it."""

    @abstractmethod
    def _on_idle(self) -> float | None:
        """Note that a worker has nothing to do. Return after how many seconds it must look again."""

    @abstractmethod
    async def _on_raised(self, attempt: A, error: BaseException) -> None:
        """Deal with a record whose handler has raised. If the attempt has a cause, the record must come again."""

    @abstractmethod
    def _take_no_more(self) -> int | None:
        """Begin to stop. Return how many ms the running handlers have, or None if there is no limit."""

    @abstractmethod
    async def _await_handlers(self) -> None:
        """Wait until the attempts have ended, or the run is overdue."""

    @abstractmethod
    def _on_abandoned(self, attempt: A) -> None:
        """Note that the run ends while this handler goes on."""

    @abstractmethod
    async def _save(self) -> None:
        """Make durable what is done. Raises PenstockError."""

    @abstractmethod
    async def _close(self) -> None:
        """Give the consumer back. The run's tasks have ended."""

    # -- what the RecordProcessor calls

    def stop(self) -> None:
        """Request a graceful end. This changes nothing else, because a signal handler may call it at any point."""
        if self._phase is Phase.RUNNING:
            self._phase = Phase.ASKED_TO_STOP
            self._stopped.set()

    def expect_stop(self) -> None:
        """Note that a `stop` is on its way to the event loop, so that no record is taken first. Any thread may."""
        self._permit.obstacles.add(Phase.ASKED_TO_STOP)

    def is_within(self) -> bool:
        """Return whether the caller is a handler of this run, or a coroutine that such a handler waits for."""
        task = asyncio.current_task()
        return any(attempt.task is task for attempt in self._attempts.copy()) or self._calls.are_waiting()

    def is_feeding(self) -> bool:
        """Return whether the caller is the task that polls for this run."""
        return False

    async def run(self) -> ProcessingStatistics:
        """Run until the end. Raises HandlerError, and errors of getting and saving records."""
        if not self._calls.is_async:
            self._threads = handler_threads(self._config.concurrency, has_deadline=self._has_deadline)
        self._begin()
        self._spawn(self._stand_by())
        for _ in range(self._config.concurrency):
            self._spawn(self._work())
        try:
            await self._stopped.wait()
            await self._finish()
        except asyncio.CancelledError:
            self._cancel()
            try:
                await self._finish()
            except (PenstockError, HandlerError) as error:
                _LOG.warning("process() was cancelled, and its end failed: %s", error)
            raise
        finally:
            with cancelled_afterwards():
                await self._end()
        return self.statistics

    # -- attempts

    async def _work(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        worker = _Worker[A](task, copy_context() if self._copies_context else contexts.fresh())
        now_ms: int | None = None  # known if the worker has not waited since the end of its last attempt
        while self._phase is not Phase.ENDED:
            with self._lock:
                if self._phase is Phase.ASKED_TO_STOP:
                    self._wind_down()
                attempt = self._take(worker, now_ms or self._now_ms())
                if attempt is None:
                    rest_s = self._on_idle()
                else:
                    self._after_next()
            now_ms = None
            if attempt is None:
                await self._rest(rest_s)
                continue
            if self._threads is None:
                now_ms = await contexts.run_through(attempt.context.run, self._make(attempt, self._call))
            else:
                attempt = None
                await self._make_in_thread(worker, self._threads)
            attempt = worker.attempt = None  # an idle worker must not keep a record's context alive
            if task.cancelling():
                now_ms = None
                await self._forget_cancellations(task)
            turn_began_ms = self._turn_began_ms
            if (now_ms or self._now_ms()) - turn_began_ms >= self._turn_ms:
                now_ms = None
                await self.turn()
                if self._turn_began_ms == turn_began_ms:  # the first worker of this turn of the loop
                    self._turn_began_ms = self._now_ms()

    async def _forget_cancellations(self, task: asyncio.Task[None]) -> None:
        """Let no cancellation that was meant for one attempt reach the next. If all tasks are cancelled, end."""
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        if self._bystander.cancelled():
            raise asyncio.CancelledError
        while task.uncancel():
            pass

    def _take(self, worker: _Worker[A], now_ms: int) -> A | None:
        """Give the worker its next attempt, if there is one."""
        attempt = worker.attempt = self._next(worker.task, now_ms)
        if attempt is not None:
            attempt.context = contexts.fresh(worker.context) if self._copies_context else worker.context
            self._attempts[attempt] = None
        return attempt

    async def _make(self, attempt: A, call: Callable[[A], Awaitable[None]]) -> int | None:
        """Await the attempt's call, or what is left of it, and deal with its end. Run it in the attempt's context.

        Return the time if the record is done.
        """
        error: BaseException | None = None
        try:
            try:
                await call(attempt)
            except GeneratorExit:
                raise  # the task is being destroyed with its event loop
            except BaseException as raised:  # noqa: BLE001 - the application's code; see decide
                error = raised
            finally:
                self._end_call(attempt, error)
            if self._phase is Phase.ASKED_TO_STOP:
                self._wind_down()
            if error is not None:
                await self._permit.locked(self._conclude(attempt, error))
                return None
            with self._lock:
                del self._attempts[attempt]
                self._on_done(attempt, now_ms := self._now_ms())
            self._after_done()
            return now_ms
        finally:
            del error  # else the error and this frame would keep the handler's locals alive
            if attempt in self._attempts:
                with self._lock:
                    del self._attempts[attempt]
            if self._watchers:
                self._notify()

    async def _prepare(self, attempt: A) -> Record | None:
        """Do what comes before the handler. Return the record for it, or None if that is skipped."""
        if not self._enter(attempt):
            await self._wait_to_enter(attempt)
        if self._calls.make_span is not None:
            self._begin_span(attempt, self._calls.make_span)
        if self._calls.decoder is None:
            return attempt.record
        record = await self._calls.decoded(attempt.record)
        self._check_wanted(attempt)
        return record

    def _begin_span(self, attempt: A, make_span: Callable[[Record], Span]) -> None:
        span = make_span(attempt.record)
        span.__enter__()
        attempt.span = span

    async def _call(self, attempt: A) -> None:
        """Call a coroutine function."""
        calls = self._calls
        is_prepared = calls.decoder is None and calls.make_span is None and self._enter(attempt)  # saves a coroutine
        record = attempt.record if is_prepared else await self._prepare(attempt)
        if record is not None and (result := await calls.call(record)) is not None:
            await run_returned(result, calls.handler)

    def _end_call(self, attempt: A, error: BaseException | None) -> None:
        """Undo `_prepare`, in the attempt's context."""
        self._leave(attempt)
        if attempt.span is not None:
            attempt.end_span(error)

    # -- attempts with a plain handler

    async def _make_in_thread(self, worker: _Worker[A], threads: concurrent.futures.Executor) -> None:
        """Have a thread make the worker's attempt and maybe further ones. Deal with the end of the last."""
        while (attempt := worker.attempt) is not None and attempt.outcome is None:
            attempt.thread = None  # a thread may have taken it, and could not begin it
            try:
                if attempt.cause is not None:
                    raise UnwantedError  # noqa: TRY301 - as from `_prepare`
                record = await contexts.run_through(attempt.context.run, self._prepare(attempt))
                if record is None:
                    attempt.outcome = None, None
                    break
                with self._lock:
                    thread = attempt.thread = self._submit(threads, worker, attempt, record)
                    self._permit.renew()
            except GeneratorExit:
                raise
            except BaseException as error:  # noqa: BLE001 - as in `_make`
                attempt.outcome = None, error
                break
            if not await self._await_thread(worker, thread):
                return
        if attempt is None:
            self._after_done()
            self._notify()
            return
        await contexts.run_through(attempt.context.run, self._make(attempt, self._take_outcome))
        self._permit.obstacles.discard(attempt)

    def _submit(
        self, threads: concurrent.futures.Executor, worker: _Worker[A], attempt: A, record: Record
    ) -> concurrent.futures.Future[None]:
        """Give the attempt to a thread. If none can be started, that is no failure of the record."""
        try:
            return threads.submit(self._serve, worker, attempt, record)
        except RuntimeError as error:
            raise no_thread(error) from error

    async def _await_thread(self, worker: _Worker[A], thread: concurrent.futures.Future[None]) -> bool:
        """Wait for the worker's thread, also if the worker is cancelled. Return False if it is left behind."""
        while True:
            try:
                await end_of_thread(thread)
            except asyncio.CancelledError as error:
                with self._lock:
                    attempt = worker.attempt
                    if attempt is not None and thread.cancelled():  # no thread had begun it
                        attempt.thread, attempt.outcome = None, (None, error)
                        return True
                    if attempt is not None and attempt.cause is Cause.ABANDONED:
                        break
                    if attempt is not None or not self._bystander.cancelled():
                        self._on_task_cancelled(attempt)
            except Exception as error:  # noqa: BLE001 - not of a handler. The attempt must end, or the run would wait
                self._fail(error)
                if worker.attempt is not None:
                    worker.attempt.outcome = None, error
                return True
            else:
                return True
        context = attempt.context  # the thread is still in it
        thread.add_done_callback(lambda _: context.run(self._end_call, attempt, None))
        await contexts.run_in(context.copy(), self._conclude(attempt, asyncio.CancelledError()))
        del self._attempts[attempt]
        return False

    async def _take_outcome(self, attempt: A) -> None:
        """Raise what a plain handler has raised, or await what it has returned, as a lambda may."""
        (result, error), attempt.outcome = attempt.outcome or (None, None), None
        if error is not None:
            try:
                raise error
            finally:
                del error  # its traceback holds this frame
        if inspect.isawaitable(result):
            if attempt.cause is None:
                attempt.thread = None  # from now on it can be cancelled
            elif inspect.iscoroutine(result):
                result.close()
                raise UnwantedError
            result = await result
        if result is not None:
            await run_returned(result, self._calls.handler)

    def _serve(self, worker: _Worker[A], attempt: A, record: Record) -> None:
        """In a thread, make this attempt, which is prepared, and the next ones.

        The worker is left with no attempt, with one that has an outcome, or with one that is not begun.
        """
        if attempt.thread is None:  # `submit` has not returned yet, or has raised since it could not start a thread
            with self._lock:
                if attempt.thread is None:
                    return
        until_ms = NEVER_MS if self._has_deadline else self._now_ms() + STINT_MS
        has_returned = attempt.context.run(self._call_plain, attempt, record)
        while has_returned and (following := self._go_on(worker, attempt, until_ms)) is not None:
            attempt = following
            has_returned = attempt.context.run(self._call_plain, attempt, None)

    def _call_plain(self, attempt: A, record: Record | None) -> bool:
        """Call the handler. Without `record`, prepare the attempt first. Return whether the loop is not needed."""
        calls = self._calls
        try:
            if record is None:
                record = attempt.record if calls.decoder is None else calls.decoder.decode_in_thread(attempt.record)
                if record is None or not self._enter(attempt):
                    return False
                if calls.make_span is not None:
                    self._begin_span(attempt, calls.make_span)
            result, has_asked = calls.call_plain(record)
            if not (has_asked or (result is not None and may_be_work(result))):
                self._end_call(attempt, None)
                attempt.outcome = None, None
                return True
            attempt.outcome = result, None
        except BaseException as error:  # noqa: BLE001 - as in `_make`
            attempt.outcome = None, error
        self._permit.obstacles.add(attempt)
        return False

    def _go_on(self, worker: _Worker[A], attempt: A, until_ms: int) -> A | None:
        """In a thread, note that the attempt is done and return the next, unless that must be left to the loop."""
        if not self._lock.acquire(blocking=False):
            return None
        try:
            now_ms = self._now_ms()
            may_go_on = now_ms < until_ms and self._permit.holds(now_ms)
            if self._phase is not Phase.RUNNING or attempt.cause is not None or not may_go_on:
                return None
            self._permit.is_used = True
            self._on_done(attempt, now_ms)
            del self._attempts[attempt]
            if (following := self._take(worker, now_ms)) is not None:
                following.thread = attempt.thread
            return following
        finally:
            self._lock.release()

    def _look(self) -> bool:
        """Act on what threads have done. Return whether an attempt is under way."""
        self._after_done()
        self._after_next()
        self._notify()
        return bool(self._attempts)

    # -- attempts that have raised

    async def _conclude(self, attempt: A, error: BaseException) -> None:
        if attempt.cause is None and _is_refused_by_exit(error):  # every other record would fail too
            text = "the handler gets no thread, because the main thread has ended: let it wait for process()"
            refusal, error = error, NeverRunError(Reason.INVALID_ARGUMENT, text)
            error.__cause__ = refusal
        attempt.cause = self._cause_of(attempt, error)
        attempt.call.is_shared = False
        attempt.ended_ms = self._now_ms()
        if attempt.cause is not Cause.ABANDONED:
            attempt.thread = None
        if isinstance(error, NeverRunError):
            self._fail(error)
        self._notify()
        try:
            await self._on_raised(attempt, error)
        except asyncio.CancelledError:
            if attempt.cause is None:
                self._on_task_cancelled(attempt)

    def _cause_of(self, attempt: A, error: BaseException) -> Cause | None:
        """Return why the handler has raised, or None if it has failed."""
        if attempt.cause is Cause.ABANDONED:
            return attempt.cause
        if isinstance(error, UnwantedError | NeverRunError):
            return Cause.NOT_BEGUN
        if attempt.thread is not None:  # no cancellation has reached it
            return None
        if attempt.cause is not None:
            return attempt.cause
        if self._bystander.cancelled():
            return Cause.CANCELLED
        # Only asyncio knows whether the program has cancelled this task. Its count alone proves nothing: a handler
        # that cancels its own task and catches that, as a timeout of its own may, leaves it raised.
        is_cut_off = isinstance(error, asyncio.CancelledError) or (self._is_stopping and _follows_cancellation(error))
        return Cause.TASK_CANCELLED if is_cut_off and attempt.task.cancelling() else None

    # -- stopping

    @property
    def _is_stopping(self) -> bool:
        return self._phase is not Phase.RUNNING

    def _halt(self) -> None:
        """Stop, and begin no handler at all from now on."""
        self.stop()

    def _fail(self, error: BaseException) -> None:
        """End the run with this error, unless it has one."""
        if self._error is None:
            self._error = error
        self._halt()

    def _cancel(self) -> None:
        """Note that process() was cancelled."""
        with self._lock:
            self._halt()
            _interrupt(self._attempts, Cause.CANCELLED)

    def _on_task_cancelled(self, attempt: A | None) -> None:
        """End the run, since the program has cancelled a task of it. It may be shutting down, so nothing is raised."""
        if attempt is not None and self._bystander.cancelled():
            return  # the bystander's end says it, unless process() is cancelled too
        if not self._is_stopping:
            what = "one of its tasks" if attempt is None else "the handler of {}-{} offset {}".format(*attempt.record)
            _LOG.warning("process() ends, because the program has cancelled %s. What is not done comes again", what)
        self._halt()

    def _wind_down(self) -> None:
        """Act on a `stop`, once."""
        if self._phase is Phase.ASKED_TO_STOP:
            with self._lock:  # a thread that is going on ends its step, which is the last of any
                self._phase = Phase.STOPPING
            if (limit_ms := self._take_no_more()) is not None:
                self._deadline = asyncio.get_running_loop().call_later(limit_ms / 1000, self._on_deadline)
            self._notify()

    def _on_deadline(self) -> None:
        self._phase = Phase.OVERDUE
        self._notify()

    async def _finish(self) -> None:
        """Let handlers that were called finish, and save what is done. Raises the error that ended the run."""
        self._wind_down()
        await self._await_handlers()
        _interrupt(self._attempts, Cause.DEADLINE)
        await self._until(lambda: all(one.thread is not None for one in self._attempts), CLEANUP_MS / 1000)
        self._abandon(self._attempts)
        try:
            await self._save()
        except PenstockError as error:
            if self._error is None:
                raise
            if error is not self._error:
                self._error.add_note(f"what was processed before could not be committed: {error}")
        if self._error is not None:
            raise self._error

    def _abandon(self, attempts: Iterable[A]) -> None:
        for attempt in attempts:
            if attempt.cause is not Cause.ABANDONED:
                attempt.cause = Cause.ABANDONED
                self._on_abandoned(attempt)

    async def _end(self) -> None:
        self.stop()
        self._wind_down()
        self._phase = Phase.ENDED
        self._permit.end()
        if self._deadline is not None:
            self._deadline.cancel()
        _interrupt(self._attempts, Cause.CANCELLED)
        self._abandon(one for one in self._attempts if one.thread is not None)
        deaf = {one.task for one in self._attempts if one.cause is Cause.ABANDONED and one.thread is None}
        await end_tasks(task for task in self._tasks if task not in deaf)
        if self._threads is not None:
            self._threads.shutdown(wait=False, cancel_futures=True)  # each ends when its handler has returned
        await self._close()

    # -- tasks and waiting

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = spawn(work)
        task.add_done_callback(self._task_ended)
        self._tasks.append(task)
        return task

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        if task.cancelled():
            self._on_task_cancelled(None)
        elif (error := task.exception()) is not None:
            self._fail(error)

    async def _stand_by(self) -> None:
        await self._bystander

    async def _rest(self, timeout_s: float | None) -> None:
        """Wait for `_wake`, or for the timeout."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._idle.append(turn)
        if timeout_s is None:
            await turn
        elif not (await asyncio.wait([turn], timeout=timeout_s))[0]:
            with contextlib.suppress(ValueError):
                self._idle.remove(turn)

    def _wake(self, count: int) -> None:
        """Let so many idle workers look for a record, or with threads WAKE_AT_ONCE. See `_after_next`."""
        if self._threads is not None:
            count = min(count, WAKE_AT_ONCE)
        while count > 0 and self._idle:
            turn = self._idle.popleft()
            if not turn.done():
                turn.set_result(None)
                count -= 1

    async def _until(self, condition: Callable[[], bool], timeout_s: float | None) -> None:
        """Wait until `condition` returns true, or for the timeout. It is called after each `_notify`."""
        loop, is_over = asyncio.get_running_loop(), False

        def expire() -> None:
            nonlocal is_over
            is_over = True
            self._notify()

        timer = None if timeout_s is None else loop.call_later(timeout_s, expire)
        try:
            while not (is_over or condition()):
                watcher: asyncio.Future[None] = loop.create_future()
                self._watchers.append(watcher)
                await watcher
        finally:
            if timer is not None:
                timer.cancel()

    def _notify(self) -> None:
        watchers, self._watchers = self._watchers, []
        for watcher in watchers:
            if not watcher.done():
                watcher.set_result(None)


def _interrupt(attempts: Iterable[Attempt], cause: Cause) -> None:
    for attempt in attempts:
        attempt.interrupt(cause)


def _with_contexts(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception, and those that were being handled when it was raised."""
    for _ in range(MAX_CHAINED_ERRORS):
        if error is None:
            return
        yield error
        error = error.__context__


def _follows_cancellation(error: BaseException) -> bool:
    """Return whether this was raised while a cancellation was being handled, as libraries do when they clean up."""
    return any(isinstance(one, asyncio.CancelledError) for one in _with_contexts(error))


def _is_refused_by_exit(error: BaseException) -> bool:
    """Return whether this comes from a pool, ours or the handler's, that refuses all work since the program exits.

    Only the text tells it from a lack of threads, which may pass. A pool that has noticed the exit says the same as
    one that the handler has closed, so then a new pool is asked.
    """
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_refused_by_exit, error.exceptions))
    if not _ends_with(error, "futures after shutdown"):
        return _ends_with(error, _AT_EXIT)
    pool = concurrent.futures.ThreadPoolExecutor(1)
    try:
        pool.submit(int)
    except RuntimeError as refusal:
        return _ends_with(refusal, _AT_EXIT)
    finally:
        pool.shutdown(wait=False)
    return False


def _ends_with(error: BaseException, words: str) -> bool:
    """Return whether this is or follows a RuntimeError whose text ends with these words."""
    texts = (text for one in _with_contexts(error) if isinstance(one, RuntimeError) for text in one.args)
    return any(isinstance(text, str) and text.endswith(words) for text in texts)
