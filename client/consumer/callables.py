"""Finds functions of the application whose call would only make a coroutine or a generator, and run none of their code.

Such a call raises nothing, so its record would count as done. What can be seen from the function is refused at once.
A lambda or a decorator hides it, so the results of calls are checked too.
"""

import inspect
import itertools
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any, TypeGuard

from penstock.client.checks import invalid
from penstock.client.errors import InvalidRequestError
from penstock.protocol.reasons import Reason

_warned: dict[tuple[str, str], object] = {}
"""The warnings so far. They name generators of the standard library, so there are few."""
_LAZY_CALLS = (map, filter, itertools.starmap, itertools.filterfalse)
_WORK = (GeneratorType, AsyncGeneratorType, *_LAZY_CALLS, Awaitable)
_LOG = logging.getLogger("penstock.client")


class NeverRunError(InvalidRequestError):
    """A function of the application cannot run, or has returned a coroutine, generator or `map` that nobody runs."""


def no_thread(refusal: RuntimeError) -> NeverRunError:
    """Return the error for a thread that the system has refused before the handler was called."""
    text = f"the handler gets no thread ({refusal}): lower concurrency, or allow the process more threads"
    return NeverRunError(Reason.INVALID_ARGUMENT, text)


def check_runs(name: str, function: object, *, is_awaited: bool) -> None:
    """Raise InvalidRequestError if calling this function, and awaiting it if `is_awaited`, would not run it."""
    if _is(inspect.isasyncgenfunction, function) or _is(_is_plain_generator_function, function):
        raise invalid(f"{name} has a `yield`, so a call would not run it")
    if not is_awaited and _is(inspect.iscoroutinefunction, function):
        raise invalid(f"{name} is a coroutine function, which would not be awaited: use a plain function")


def check_has_run(name: str, result: object, function: object) -> None:
    """Raise NeverRunError if this result of a call of `function` is work that has not begun.

    A generator of the standard library may be the result of work that goes on elsewhere, as that of `Executor.map`
    is. That only causes a warning.
    """
    if is_new_coroutine(result):
        result.close()
        raise _never_run(name, function, "a coroutine, which is not awaited")
    if isinstance(result, _LAZY_CALLS):
        raise _never_run(name, function, f"a `{type(result).__name__}`, which calls nothing by itself. Iterate over it")
    frame = _frame_if_new_generator(result)
    if frame is None:
        return
    generator = frame.f_code.co_qualname
    if frame.f_globals.get("__name__", "").partition(".")[0] not in sys.stdlib_module_names:
        raise _never_run(name, function, f"a generator of {generator}, whose code has not run. Iterate over it")
    _warn_once(name, generator)


def may_be_work(result: object) -> bool:
    """Return whether this result of a call is something to await, or something that `check_has_run` may object to."""
    return isinstance(result, _WORK)


def is_new_coroutine(result: object) -> TypeGuard[Coroutine[Any, Any, object]]:
    """Return whether this is a coroutine that has not begun. One of Cython or aiohttp cannot say, and counts as new."""
    if isinstance(result, CoroutineType):
        return inspect.getcoroutinestate(result) == inspect.CORO_CREATED
    return isinstance(result, Coroutine)


def _frame_if_new_generator(result: object) -> FrameType | None:
    if isinstance(result, GeneratorType):
        return result.gi_frame if inspect.getgeneratorstate(result) == inspect.GEN_CREATED else None
    if isinstance(result, AsyncGeneratorType):
        return result.ag_frame if inspect.getasyncgenstate(result) == inspect.AGEN_CREATED else None
    return None


def _never_run(name: str, function: object, what: str) -> NeverRunError:
    function_name = getattr(function, "__qualname__", type(function).__qualname__)
    return NeverRunError(Reason.INVALID_ARGUMENT, f"{name} has returned {what} (in {function_name})")


def _warn_once(name: str, generator: str) -> None:
    if _warned.setdefault((name, generator), token := object()) is not token:  # one step, since handlers have threads
        return
    _LOG.warning("%s has returned a generator of %s. Nobody waits for its results, or sees its errors", name, generator)


def _is(kind: Callable[[object], bool], function: object) -> bool:
    while isinstance(function, partial):
        function = function.func
    return kind(function) or (callable(function) and kind(type(function).__call__))


def _is_plain_generator_function(function: object) -> bool:
    """`types.coroutine` makes generator functions that can be awaited."""
    flags = getattr(getattr(function, "__code__", None), "co_flags", 0)
    return inspect.isgeneratorfunction(function) and not flags & inspect.CO_ITERABLE_COROUTINE
