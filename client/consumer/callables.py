"""Finds functions of the application whose call would only make a coroutine or a generator, and run none of their code.

Such a call raises nothing, so its record would count as done. What can be seen from the function is refused at once.
A lambda or a decorator hides it, so the results of calls are checked too.
"""

import inspect
from collections.abc import Callable
from functools import partial
from types import AsyncGeneratorType, CoroutineType, GeneratorType

from penstock.client.checks import invalid
from penstock.client.errors import InvalidRequestError
from penstock.protocol.reasons import Reason


class NeverRunError(InvalidRequestError):
    """A function of the application has returned a coroutine or a generator, which nobody runs."""


def check_runs(name: str, function: object, *, is_awaited: bool) -> None:
    """Raise InvalidRequestError if calling this function, and awaiting it if `is_awaited`, would not run it."""
    if _is(inspect.isasyncgenfunction, function) or _is(_is_plain_generator_function, function):
        raise invalid(f"{name} has a `yield`, so a call would not run it")
    if not is_awaited and _is(inspect.iscoroutinefunction, function):
        raise invalid(f"{name} is a coroutine function, which would not be awaited: use a plain function")


def check_has_run(name: str, result: object) -> None:
    """Raise NeverRunError if this result of a call is a function's body that has not begun. It is closed then."""
    if isinstance(result, CoroutineType) and inspect.getcoroutinestate(result) == inspect.CORO_CREATED:
        result.close()
        raise NeverRunError(Reason.INVALID_ARGUMENT, f"{name} has returned a coroutine, which is not awaited")
    is_new = isinstance(result, GeneratorType) and inspect.getgeneratorstate(result) == inspect.GEN_CREATED
    # A generator expression may be the result of work that was done.
    if (is_new or isinstance(result, AsyncGeneratorType)) and not getattr(result, "__name__", "").endswith("expr>"):
        raise NeverRunError(Reason.INVALID_ARGUMENT, f"{name} has returned a generator, whose code has not run")


def _is(kind: Callable[[object], bool], function: object) -> bool:
    while isinstance(function, partial):
        function = function.func
    return kind(function) or (callable(function) and kind(type(function).__call__))


def _is_plain_generator_function(function: object) -> bool:
    """`types.coroutine` makes generator functions that can be awaited."""
    flags = getattr(getattr(function, "__code__", None), "co_flags", 0)
    return inspect.isgeneratorfunction(function) and not flags & inspect.CO_ITERABLE_COROUTINE
