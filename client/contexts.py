"""Gives each piece of the program's work (a job, a record, a callback) a context of its own.

What one piece puts into a ContextVar or a scope of Sentry never reaches another. Sentry is never imported here.
"""

import sys
import types
from collections.abc import Awaitable, Callable, Generator
from contextvars import Context, copy_context
from functools import partial
from typing import Any


def fresh(parent: Context | None = None) -> Context:
    """Return a context that begins with the values of `parent`, by default those of the current one."""
    context = copy_context() if parent is None else parent.copy()
    if "sentry_sdk" in sys.modules:
        context.run(_fork_sentry_scopes)
    return context


def fresh_from(parent: Context) -> Callable[[], Context]:
    """Return a function that does `fresh(parent)` at less cost, for the pieces of one batch."""
    return partial(fresh, parent) if "sentry_sdk" in sys.modules else parent.copy


def _fork_sentry_scopes() -> None:
    """Sentry changes its scopes in place, so all copies of a context would share them. Before 2.0 it has no forks."""
    sentry = sys.modules["sentry_sdk"]
    if hasattr(sentry, "is_initialized") and sentry.is_initialized():
        sentry.Scope.set_isolation_scope(sentry.Scope.get_isolation_scope().fork())
        sentry.Scope.set_current_scope(sentry.Scope.get_current_scope().fork())


async def run_in[T](context: Context, work: Awaitable[T]) -> T:
    """Await `work` in this context. It stays in the caller's task, and takes no further turn of the event loop."""
    return await run_through(context.run, work)


@types.coroutine
def run_through[T](run: Callable[[Callable[[Any], Any], Any], Any], work: Awaitable[T]) -> Generator[Any, Any, T]:
    """Await `work`, and make each of its steps, from one wait to the next, by `run(step, argument)`."""
    steps: Any = work if isinstance(work, types.CoroutineType) else _awaited(work)
    resume, given = steps.send, None
    while True:
        try:
            waited_for = run(resume, given)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            given = None  # else an exception and this frame would refer to each other
        try:
            resume, given = steps.send, (yield waited_for)
        except BaseException as error:  # noqa: BLE001 - the work gets it, as with `await`
            resume, given = steps.throw, error
        del waited_for  # this future may hold an exception too


async def _awaited[T](work: Awaitable[T]) -> T:
    return await work
