"""The client's asyncio helpers: they end tasks, restart those cancelled from outside, and yield to the event loop."""

import asyncio
import contextlib
import sys
import traceback
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextvars import Context
from typing import Any

from penstock.protocol.tasks import spawn as spawn

TURNS = 16
"""How many turns of the event loop to yield. That is more than the events that several brokers cause meanwhile, and
takes less than a millisecond."""
LOOK_AGAIN_S = 1.0
"""How often a loop that goes on for a LoopShutdownTask asks whether that is still needed."""


def spawn_now[T](work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Make a task that runs at once, until its first wait."""
    return asyncio.Task(work, loop=asyncio.get_running_loop(), eager_start=True)


async def one_turn() -> None:
    """Yield to the event loop once."""
    await asyncio.sleep(0)


async def let_loop_run() -> None:
    """Yield to the event loop several times. Call it from code that repeatedly blocks the loop for milliseconds.

    A connection reads at most 256 KiB in each turn, and an answer takes several turns to reach its record.
    """
    for _ in range(TURNS):
        await asyncio.sleep(0)


def call_on(loop: asyncio.AbstractEventLoop, act: Callable[[], None]) -> None:
    """Run `act` in the loop's thread, before anything that the caller schedules later. In that thread, at once."""
    if asyncio._get_running_loop() is loop:  # noqa: SLF001 - asyncio exports it; None is no error here
        act()
    else:
        loop.call_soon_threadsafe(act)


def call_soon_on(loop: asyncio.AbstractEventLoop, act: Callable[[], None], context: Context | None = None) -> None:
    """Schedule `act` from any thread, unless the loop is closed. In the loop's own thread, that wakes nobody."""
    with contextlib.suppress(RuntimeError):
        if asyncio._get_running_loop() is loop:  # noqa: SLF001 - as above
            loop.call_soon(act, context=context)
        else:
            loop.call_soon_threadsafe(act, context=context)


def is_called_by(*packages: str) -> bool:
    """Return whether code of such a package is on the stack. In a signal handler, so is the interrupted code."""
    frames = traceback.walk_stack(sys._getframe())  # noqa: SLF001 - it is documented
    prefixes = tuple(f"{package}." for package in packages)
    return any(f"{frame.f_globals.get('__name__')}.".startswith(prefixes) for frame, _ in frames)


async def end_tasks(tasks: Iterable[asyncio.Task[None]]) -> None:
    """Cancel the tasks and wait until they have ended, even if the caller is cancelled meanwhile.

    So a `close` always completes. It runs within `cancelled_afterwards`, which raises the cancellation at the end.
    """
    waiting = [task for task in tasks if task is not asyncio.current_task()]  # a listener may close the client
    for task in waiting:
        task.cancel()
    while pending := [task for task in waiting if not task.done()]:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait(pending)
    for task in waiting:
        with contextlib.suppress(asyncio.CancelledError):
            task.exception()  # else asyncio reports an error, and a cancelled task's traceback keeps its frames


@contextlib.contextmanager
def cancelled_afterwards() -> Iterator[None]:
    """At the end of the block, raise a cancellation of this task that `end_tasks` has suppressed."""
    task = asyncio.current_task()
    before = 0 if task is None else task.cancelling()
    yield
    if task is not None and task.cancelling() > before:
        raise asyncio.CancelledError


class TaskRestarter:
    """A supervisor that restarts a client's tasks after they were cancelled from outside, once the client needs them.

    asyncio.run and many SIGTERM handlers cancel all tasks, but the client must still flush and commit afterwards.
    """

    def __init__(self) -> None:
        self.are_needed: Callable[[], bool] = lambda: False
        """Whether a task is started again as soon as it has ended. Else it waits for `resume`."""
        self._due: list[Callable[[], None]] = []
        self._is_closed = False

    def watch(self, task: asyncio.Task[None], restart: Callable[[], None]) -> None:
        """Call `restart` if the task is cancelled before `close`, or a signal handler raises in it."""

        def ended(task: asyncio.Task[None]) -> None:
            if self._is_closed:
                return
            if task.cancelled() or isinstance(task._exception, SystemExit | KeyboardInterrupt):  # noqa: SLF001 - with exception(), asyncio would not log a bug
                self._due.append(restart)
                if self.are_needed():
                    self.resume()

        task.add_done_callback(ended)

    def resume(self) -> None:
        """Restart the tasks that have ended."""
        while self._due:
            self._due.pop(0)()

    def close(self) -> None:
        """Stop restarting tasks, because the client is about to end them itself."""
        self._is_closed = True
        self._due.clear()
        self.are_needed = lambda: False


class LoopShutdownTask(asyncio.Task[None]):
    """A task that runs `work` when its event loop shuts down, after all other tasks have ended.

    If tasks are cancelled while the loop is not running, the loop is about to be closed, as by asyncio.run. The caller
    then waits for this task too. Inside the running loop, it is cancelled like any other task.

    That wait can be cut short: `gather` and TaskGroup raise the SystemExit of their task a second time. The loop then
    goes on before it is closed, for as long as `patience_s` says. A new SystemExit, as of a second signal, ends that.
    """

    def __init__(
        self, work: Callable[[], Coroutine[Any, Any, None]], patience_s: Callable[[], float] = lambda: 0.0
    ) -> None:
        self.patience_s = patience_s
        self.is_interrupt = False
        """Whether a KeyboardInterrupt ends the loop."""
        self._others: asyncio.Future[set[asyncio.Task[Any]]] = asyncio.get_running_loop().create_future()
        super().__init__(self._wait(work))

    @property
    def has_come(self) -> bool:
        """Whether the loop is ending."""
        return self._others.done() and not self._others.cancelled()

    def cancel(self, msg: Any = None) -> bool:
        """Cancel the task. If the loop is not running, it is shutting down: then let the task run `work` instead."""
        loop = self.get_loop()
        if loop.is_running() or self._others.done():
            return super().cancel(msg)
        self._others.set_result({task for task in asyncio.all_tasks(loop) if not isinstance(task, LoopShutdownTask)})
        self.is_interrupt = isinstance(sys.exception(), KeyboardInterrupt)
        if isinstance(cause := sys.exception(), SystemExit) and hasattr(loop, "__dict__"):
            if not isinstance(close := vars(loop).get("close"), _LateClose):
                close = vars(loop)["close"] = _LateClose(loop, cause)
            close.tasks.append(self)
        return True

    async def _wait(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if others := await self._others:
            await asyncio.wait(others)
        await work()


class _LateClose:
    """Replaces the `close` of an event loop that a SystemExit ends, so that its LoopShutdownTasks can finish."""

    def __init__(self, loop: asyncio.AbstractEventLoop, cause: SystemExit) -> None:
        self._loop, self._cause, self._close = loop, cause, loop.close
        self.tasks: list[LoopShutdownTask] = []

    def __call__(self) -> None:
        vars(self._loop).pop("close", None)  # or the cause's frames, with the program's open files, stay in a cycle
        try:
            if sys.exception() is self._cause and not self._loop.is_closed():
                self._go_on()
        finally:
            self._close()

    def _go_on(self) -> None:
        loop, began_s = self._loop, self._loop.time()
        for task in self.tasks:
            task.add_done_callback(lambda _: loop.stop())
        while any(not task.done() and loop.time() < began_s + task.patience_s() for task in self.tasks):
            loop.call_later(LOOK_AGAIN_S, loop.stop)
            try:
                loop.run_forever()
            except SystemExit as error:
                if error is not self._cause:
                    return
