"""Tells what a program has done with the future of a failed record: looked at it, followed it, or dropped it.

Only failed futures are examined, so a record that succeeds costs nothing here. A future is dropped if nothing else
refers to it. So whatever else in the producer has a failed future must let go of it.
"""

import asyncio
import sys
from functools import partial
from typing import Any, NamedTuple, Protocol

from penstock.protocol.errors import PenstockError


class ObservableDeliveryFuture(Protocol):
    """The future of a blocking producer's record."""

    is_asked: bool
    """The application has checked its result."""


type AnyFuture = asyncio.Future[Any] | ObservableDeliveryFuture


class FailedFuture(NamedTuple):
    """The future of a record that has failed, and the error."""

    future: AnyFuture
    error: PenstockError
    is_followed: bool
    """The application has given it a callback, waited for it, or cancelled it. So it need not keep it."""


class ClientCallback(partial[None]):
    """A callback that the client itself gives a future."""


class _CallbackProbe:
    """Finds the callbacks of an asyncio future: `remove_done_callback` compares each with it, and none is equal."""

    has_found = False
    __hash__ = object.__hash__

    def __eq__(self, callback: object) -> bool:
        is_asyncios = getattr(callback, "__module__", None) == "asyncio.tasks"  # as of `wait`, which raises nothing
        self.has_found |= not (is_asyncios or isinstance(callback, ClientCallback))
        return False


def has_callback(future: asyncio.Future[Any]) -> bool:
    """Return whether a future that is not done has a callback of the application, or a task that awaits it."""
    probe: Any = _CallbackProbe()
    future.remove_done_callback(probe)
    return bool(probe.has_found)


def is_asked(future: AnyFuture) -> bool:
    """Return whether the application has looked at the failure."""
    if not isinstance(future, asyncio.Future):
        return future.is_asked
    return not (future.cancelled() or future._log_traceback)  # noqa: SLF001 - asyncio has no other way to tell


def silence(future: AnyFuture) -> None:
    """Keep asyncio from logging a traceback for a failure that is reported otherwise."""
    if isinstance(future, asyncio.Future) and not future.cancelled():
        future.exception()


def is_dropped(failed: FailedFuture) -> bool:
    """Return whether nothing but `failed` refers to the future. The caller must not have it in a variable."""
    return _references(failed) == _ONLY_ONE


def _references(fields: tuple[object, ...]) -> int:
    return sys.getrefcount(fields[0])


_ONLY_ONE = _references((object(),))


def forget_frames(error: BaseException | None) -> None:
    """Remove the tracebacks of an error and its causes. Their frames have the record, and so its future."""
    while error is not None:
        error.__traceback__, error = None, error.__cause__ or error.__context__
