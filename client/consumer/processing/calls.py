"""Calls the application's handler for `Consumer.process`.

Coroutine functions run on the event loop. Plain functions run in threads, so that they do not block it.
"""

import asyncio
import contextvars
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any, TypeAlias, cast

from penstock.client.consumer.callables import check_has_run, is_new_coroutine
from penstock.client.consumer.processing.daemon_pool import DaemonThreadPool
from penstock.client.consumer.processing.options import Handler, Parse
from penstock.client.errors import UndecodableRecordError
from penstock.client.records import Record
from penstock.client.tracing import RecordTracer

ThreadWait: TypeAlias = Callable[[Future[object]], Awaitable[object]]
"""A function that waits for the result of a plain handler."""
_current_invoker: contextvars.ContextVar["HandlerInvoker | None"] = contextvars.ContextVar("inside", default=None)
"""The HandlerInvoker that called a plain handler. Set there, and in coroutines that the event loop runs for it."""


class UnparsableError(Exception):
    """`parse` has raised an exception, which is this error's `__cause__`."""


class UnwantedError(Exception):
    """The call was dropped before its work began."""


def is_asynchronous(handler: Handler) -> bool:
    """Return whether this is a coroutine function, or an object whose `__call__` is one."""
    call = getattr(handler, "__call__", None)  # noqa: B004 - the method itself is needed
    return inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(call)


async def result_of(future: Future[object]) -> object:
    """Wait for a plain handler, and for what it has asked of the event loop, such as a stop."""
    waiter = asyncio.wrap_future(future)
    if waiter.done():  # newer releases of Python pass a result on at once, ahead of the callbacks that wait in the loop
        await asyncio.sleep(0)
    try:
        return await waiter
    finally:
        del future, waiter  # they hold a handler's error, whose traceback holds this frame


async def run_returned(result: object, handler: object) -> object:
    """Await the coroutine that a handler has returned unawaited. Raises NeverRunError for a new generator."""
    while is_new_coroutine(result):
        result = await result
    check_has_run("the handler", result, handler)
    return result


class HandlerInvoker:
    """The caller of the application's `parse` and handler for each record. Made and used on the event loop."""

    def __init__(
        self,
        handler: Handler,
        parse: Parse | None,
        concurrency: int,
        decode: Callable[[Record], Awaitable[Record | None]] | None = None,
        has_deadline: bool = False,
    ) -> None:
        """`decode` deserializes a record, for a consumer with schemas. It returns None if the record is skipped.

        With `has_deadline`, the program can exit while a handler's thread still runs.
        """
        self._handler = handler
        self._decode = decode
        self._parse = parse
        self.is_async = is_asynchronous(handler)
        pool = DaemonThreadPool if has_deadline else ThreadPoolExecutor
        self._pool = None if self.is_async else pool(concurrency, "penstock-handler")

    async def call(
        self, record: Record, on_awaitable: Callable[[], bool] = lambda: True, wait: ThreadWait = result_of
    ) -> None:
        """Call the handler for this record. Raises its exceptions, and UnparsableError if `parse` has raised.

        If a plain handler returns something to await, `on_awaitable` says whether that is still wanted. If it is, the
        call can be cancelled from then on. If it is not, UnwantedError is raised. If the handler returns a
        generator that has not started, NeverRunError is raised.
        """
        if self._decode is not None:
            try:
                decoded = await self._decode(record)
            except UndecodableRecordError as error:
                raise UnparsableError from error
            if decoded is None:
                return
            record = decoded
        if self._pool is None:
            result = await cast("Awaitable[object]", self._handler(self._value(record)))
        else:
            result = await self._call_in_thread(self._pool, record, on_awaitable, wait)
        if result is not None:
            await run_returned(result, self._handler)

    async def _call_in_thread(
        self, pool: Executor, record: Record, on_awaitable: Callable[[], bool], wait: ThreadWait
    ) -> object:
        context = contextvars.copy_context()
        try:
            result = await wait(pool.submit(context.run, self._parse_and_handle, record))
        finally:  # a failure is logged with what the handler has set
            for variable, value in context.copy().items():
                if variable is not _current_invoker:
                    variable.set(value)
        if inspect.isawaitable(result):
            if not on_awaitable() and inspect.iscoroutine(result):
                result.close()
                raise UnwantedError
            return await result
        return result

    def close(self) -> None:
        """End each thread when its handler has returned."""
        if self._pool is not None:
            self._pool.shutdown(wait=False, cancel_futures=True)

    def are_waiting(self) -> bool:
        """Return whether the caller is a plain handler, or a coroutine that such a handler waits for."""
        return _current_invoker.get() is self

    def _parse_and_handle(self, record: Record) -> object:
        """Run `parse` and the handler, in a thread of the pool."""
        _current_invoker.set(self)
        try:
            return self._handler(self._value(record))
        except StopIteration as error:  # a future cannot hold it
            raise RuntimeError("the handler raised StopIteration") from error

    def _value(self, record: Record) -> object:
        if self._parse is None:
            return record
        try:
            return self._parse(record)
        except Exception as error:
            raise UnparsableError from error


class TracingHandlerInvoker(HandlerInvoker):
    """A handler invoker that makes a span for each attempt: see penstock.client.tracing."""

    def __init__(self, tracing: RecordTracer, group: str, *arguments: Any) -> None:
        """`arguments` are those of HandlerInvoker."""
        super().__init__(*arguments)
        self._tracing = tracing
        self._group = group

    async def call(
        self, record: Record, on_awaitable: Callable[[], bool] = lambda: True, wait: ThreadWait = result_of
    ) -> None:
        """See HandlerInvoker."""
        with self._tracing.processing(record, self._group):
            await super().call(record, on_awaitable, wait)
