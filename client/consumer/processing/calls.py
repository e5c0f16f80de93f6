"""Calls the application's handler for `Consumer.process`.

Coroutine functions run on the event loop. Plain functions run in threads, so that they do not block it.
"""

import asyncio
import contextvars
import inspect
import weakref
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import AbstractContextManager
from typing import Any, Protocol

from penstock.client.consumer.callables import check_has_run, is_new_coroutine
from penstock.client.consumer.processing.daemon_pool import DaemonThreadPool
from penstock.client.consumer.processing.options import Handler, Parse
from penstock.client.errors import UndecodableRecordError
from penstock.client.records import Record

type Span = AbstractContextManager[None]
_plain_call: contextvars.ContextVar[_PlainCall | None] = contextvars.ContextVar("inside", default=None)
"""The call of a plain handler. Set there, and in what the event loop runs for it."""


class UnparsableError(Exception):
    """`parse` has raised an exception, which is this error's `__cause__`."""


class UnwantedError(Exception):
    """The call was dropped before its work began."""


class Decoder(Protocol):
    """The deserializer of a consumer with schemas."""

    async def decoded(self, record: Record) -> Record | None:
        """Return the record with objects, or None if it is skipped. Raises UndecodableRecordError."""

    def decode_in_thread(self, record: Record) -> Record | None:
        """Return the record with objects, or None if that takes `decoded`."""


class _PlainCall:
    """The mark of one call of a plain handler. It lives as long as the call, or a copy of the call's context."""

    __slots__ = ("__weakref__", "invoker")
    invoker: HandlerInvoker


def is_asynchronous(handler: Handler) -> bool:
    """Return whether this is a coroutine function, or an object whose `__call__` is one."""
    call = getattr(handler, "__call__", None)  # noqa: B004 - the method itself is needed
    return inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(call)


async def end_of_thread(future: Future[None]) -> None:
    """Wait for a thread's work, and for what its handlers have asked of the event loop, such as a stop."""
    waiter = asyncio.wrap_future(future)
    if waiter.done():  # newer releases of Python pass a result on at once, ahead of the callbacks that wait in the loop
        await asyncio.sleep(0)
    await waiter


async def run_returned(result: object, handler: object) -> object:
    """Await the coroutine that a handler has returned unawaited. Raises NeverRunError for a new generator."""
    while is_new_coroutine(result):
        result = await result
    check_has_run("the handler", result, handler)
    return result


class HandlerInvoker:
    """The caller of the application's `parse` and handler for each record. Made on the event loop."""

    def __init__(
        self,
        handler: Handler,
        parse: Parse | None,
        decoder: Decoder | None = None,
        make_span: Callable[[Record], Span] | None = None,
    ) -> None:
        """`make_span` makes the span of an attempt: see penstock.client.tracing."""
        self.handler = handler
        self.decoder = decoder
        self.make_span = make_span
        self.is_async = is_asynchronous(handler)
        self._parse = parse

    async def decoded(self, record: Record) -> Record | None:
        """Return the record for the handler, or None if it is skipped. Raises UnparsableError."""
        try:
            return record if self.decoder is None else await self.decoder.decoded(record)
        except UndecodableRecordError as error:
            raise UnparsableError from error

    def call(self, record: Record) -> Awaitable[object]:
        """Call a coroutine function for this record. Raises UnparsableError if `parse` has raised."""
        result: Any = self.handler(record if self._parse is None else _parsed(self._parse, record))
        return result  # type: ignore[no-any-return]  # a cast would cost a call for each record

    def call_plain(self, record: Record) -> tuple[object, bool]:
        """Call a plain handler in this thread. Raises its exceptions, and UnparsableError if `parse` has raised.

        Return its result, and whether it may have asked an event loop for something that is still to come. Whatever it
        schedules there, as by `call_soon_threadsafe`, keeps a copy of its context until it has run.
        """
        call = _PlainCall()
        call.invoker = self
        kept_call, token = weakref.ref(call), _plain_call.set(call)
        del call
        try:
            result = self.call(record)
        except StopIteration as error:  # a coroutine cannot raise it
            raise RuntimeError("the handler raised StopIteration") from error
        finally:
            _plain_call.reset(token)
        return result, kept_call() is not None

    def are_waiting(self) -> bool:
        """Return whether the caller is a plain handler, or a coroutine that such a handler waits for."""
        call = _plain_call.get()
        return call is not None and call.invoker is self


def handler_threads(count: int, *, has_deadline: bool) -> Executor:
    """Make the pool for plain handlers. With `has_deadline`, the program can exit while one still runs."""
    return (DaemonThreadPool if has_deadline else ThreadPoolExecutor)(count, "penstock-handler")


def _parsed(parse: Parse, record: Record) -> object:
    try:
        return parse(record)
    except Exception as error:
        raise UnparsableError from error
