"""`send`, `flush` and the other methods for sending records, which Producer and Transaction share.

They put records into the accumulator's batches, and the dispatcher sends those. A "route" is a topic's partitioner,
and a "lane" is one partition's queue of batches. The send "window" limits what is buffered for a throttling broker.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import CodeType
from typing import Any

lazy from opentelemetry.trace import Span

from penstock._listing import without_lazy_imports
from penstock.client.errors import (
    BufferFullError,
    ClientClosedError,
    InvalidRequestError,
    RecordTooLargeError,
    RequestTimeoutError,
    UnknownPartitionError,
)
from penstock.client.producer.accumulator import RecordAccumulator, Waiter
from penstock.client.producer.dispatcher import BatchDispatcher
from penstock.client.producer.futures import ClientCallback
from penstock.client.producer.held_records import Held
from penstock.client.producer.ledger import begin_run
from penstock.client.producer.options import OnDelivery
from penstock.client.producer.outputs import Outputs, ProducerHandle, numbers
from penstock.client.producer.partitioner import TopicPartitioner
from penstock.client.producer.record_types import (
    DEFERRING,
    check_callback,
    check_record,
    fixed_fields,
    is_plain,
    never_runs,
    wrong_type,
)
from penstock.client.producer.senders import Sender, current, flushing, outputs_here, sender_here
from penstock.client.records import Delivery, Headers
from penstock.client.schemas.serdes import NotRegisteredError, RecordSerializer
from penstock.client.tracing import RecordTracer
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

__dir__ = without_lazy_imports(globals())


class RecordSender[V = bytes, K = bytes]:
    """The base class of Producer and Transaction, with the methods that send. The subclasses set the attributes."""

    _accumulator: RecordAccumulator
    _dispatcher: BatchDispatcher
    _loop: asyncio.AbstractEventLoop
    _wall_ms: Callable[[], int]
    _routes: Mapping[str, TopicPartitioner]
    """The routes by topic. It is empty while no records are accepted."""
    _refusal: PenstockError | None
    """The error with which further records are refused."""
    _writing: RecordSerializer | None = None
    """The serializer for keys and values with schemas. If it is set, `_routes` stays empty, so that the fast path of
    producers without schemas needs no check for it."""
    _tracing: RecordTracer | None = None
    _handle = ProducerHandle()
    _handed_over: Outputs | None = None
    """While a blocking producer passes on a record: the outputs to which it belongs."""

    def trace_with(self, tracing: RecordTracer | None) -> None:
        """Make a span for each record. It wraps `send_nowait`, so that producers without tracing pay nothing."""
        if tracing is not None and self._tracing is None:
            self._tracing = tracing
            self.send_nowait = partial(send_traced, tracing, self.send_nowait)  # type: ignore[method-assign]  # on purpose

    async def send(  # noqa: PLR0913 - the fields of a record, by keyword
        self,
        topic: str,
        value: V | None,
        *,
        key: K | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        partition: int | None = None,
        request_id: str | None = None,
    ) -> asyncio.Future[Delivery]:
        """Send a record. The future returns the delivery, or raises PenstockError.

        If you drop the future, your next `flush` or commit raises the record's failure, or else `close`.

        Waits while the buffer is full, or the producer must slow down (`must_wait`). If the caller has kept the event
        loop from running, it lets the producer deliver first. Fields of the wrong type raise TypeError here. Other
        errors of an invalid record come here or from the future.

        With a `request_id`, the record is not appended if its partition has got one with that id in the last 24 hours,
        from any producer. `duplicate` of the delivery is True then. See docs/client.md.
        """
        future: asyncio.Future[Delivery] = self._open_loop().create_future()
        dispatcher = self._dispatcher
        while True:
            try:
                # If earlier sends wait for the window, this one queues behind them, to keep the order.
                if dispatcher.waiting_sends or dispatcher.is_window_full():
                    headers, timestamp_ms, partition = _fixed_for_wait(topic, headers, timestamp_ms, partition)
                    sender_here()  # the record is taken in a copy of this context
                    take = partial(self.send_nowait, topic, value, key=key, headers=headers, timestamp_ms=timestamp_ms)
                    with dispatcher.first_burst:
                        await dispatcher.wait_for_window(
                            partial(take, partition=partition, request_id=request_id, on_delivery=future)
                        )
                else:
                    self.send_nowait(
                        topic,
                        value,
                        key=key,
                        headers=headers,
                        timestamp_ms=timestamp_ms,
                        partition=partition,
                        request_id=request_id,
                        on_delivery=future,
                    )
            except BufferFullError:
                headers, timestamp_ms, partition = _fixed_for_wait(topic, headers, timestamp_ms, partition)
                await self.wait_for_room()
            else:
                break
        if dispatcher.wants_turn or dispatcher.now_ms() >= dispatcher.catch_up.due_ms:
            await dispatcher.take_turn()
        return future

    async def send_and_wait(  # noqa: PLR0913 - the fields of a record, by keyword
        self,
        topic: str,
        value: V | None,
        *,
        key: K | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        partition: int | None = None,
        request_id: str | None = None,
    ) -> Delivery:
        """Send a record and return its delivery. The batch does not linger. Raises PenstockError and TypeError.

        If the call is cancelled, the record may still be appended.
        """
        future = await self.send(
            topic,
            value,
            key=key,
            headers=headers,
            timestamp_ms=timestamp_ms,
            partition=partition,
            request_id=request_id,
        )
        if not future.done():  # a record that was refused has no batch
            if self._writing is not None:
                key, _ = self._writing.encode(topic, key, None)
            self.end_linger(topic, key, partition)  # type: ignore[arg-type]  # the key is bytes now
        return await future

    def send_nowait(  # noqa: PLR0913, C901 - the fields of a record, by keyword; it runs for each record
        self,
        topic: str,
        value: V | None,
        *,
        key: K | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        partition: int | None = None,
        request_id: str | None = None,
        on_delivery: OnDelivery | asyncio.Future[Delivery] | None = None,
    ) -> None:
        """Send a record without waiting. `on_delivery(delivery, error)`, a plain function, runs on the event loop.

        The record is sent when the event loop runs next. Raises BufferFullError when the memory is full (then use
        `wait_for_room`), RecordTooLargeError, UnknownPartitionError, InvalidRequestError and TypeError. The producer
        has not taken the record then.
        """
        if timestamp_ms is None:
            timestamp_ms = self._wall_ms()
        if request_id is not None:
            self._check_request_id(request_id)
        if (
            on_delivery is not None
            and type(code := getattr(on_delivery, "__code__", None)) is CodeType
            and code.co_flags & DEFERRING
        ):
            raise never_runs("on_delivery")  # as in check_callback, without the cost of its call
        route = self._routes.get(topic)
        if route is None:  # unknown topic; or the producer is closed or has failed, and has no routes
            if self._refusal is not None or self._dispatcher.fatal is not None:
                raise self._refused()
            if self._writing is not None:
                key, value = self._encoded(self._writing, topic, key, value)
                route = self._dispatcher.routes.get(topic)
            if route is None:
                check_record(topic, value, key, headers, partition)
                record = value, key, headers, timestamp_ms, partition, request_id, on_delivery
                self._dispatcher.hold(topic, record, self._outputs(topic))  # type: ignore[arg-type]  # they are bytes now
                return
        try:  # key and value are bytes now, or of a wrong type
            # The fast path is `batch.add`. Otherwise `append` makes all checks, and begins a batch if need be.
            lane = route.sticky if key is None and partition is None else route.lane_of(key, partition, value)  # type: ignore[arg-type]  # bytes
            batch = lane.open
            if batch is None or request_id or not batch.add(key, value, headers, timestamp_ms, on_delivery):  # type: ignore[arg-type]  # bytes
                record = value, key, headers, timestamp_ms, partition, request_id, on_delivery
                self._dispatcher.append(route, record, self._outputs(topic))  # type: ignore[arg-type]  # bytes
            elif (outputs := self._handed_over) is not None:
                if outputs is not batch.outputs:
                    begin_run(batch, outputs)
            elif not (  # the usual record belongs to the same outputs as the last, which is seen without a call
                (last := batch.outputs) is not None
                and last.number > numbers.sealed
                and current.get() is last.sender
                and last.sender.task() is asyncio.current_task(self._loop)  # type: ignore[union-attr]  # it has one
            ):
                begin_run(batch, outputs_here(self._handle, topic))
        except (TypeError, ValueError, RecordTooLargeError, UnknownPartitionError) as error:
            record = value, key, headers, timestamp_ms, partition, request_id, on_delivery
            self._hold_or_raise(topic, record, error)  # type: ignore[arg-type]  # bytes

    def _outputs(self, topic: str) -> Outputs:
        return self._handed_over or outputs_here(self._handle, topic)

    def _hold_or_raise(self, topic: str, record: Held, error: Exception) -> None:
        """Raise the error of a record that its route has refused. In the first burst, its waiter gets that later."""
        value, key, headers, _, partition, request_id, _ = record
        if (type_error := wrong_type(topic, value, key, headers, partition)) is not None:
            raise type_error from None
        # A held record with a request id would let those behind it fail too.
        if request_id is not None or not self._dispatcher.first_burst.goes_on(self._accumulator.live):
            raise error
        self._dispatcher.hold(topic, record, self._outputs(topic))

    def send_many_nowait(self, topic: str, values: Sequence[V], *, partition: int | None = None) -> int:
        """Send many records without keys, in order. Return how many were taken: fewer if the memory is full.

        This is the fastest way to send. All records get the present time. `on_batch` gets the results; without it, the
        next `flush` raises the first failure. Raises the errors of `send_nowait`, except BufferFullError. Then the
        producer may have taken the records before the invalid one.
        """
        taken, route = 0, None if self._tracing else self._routes.get(topic)
        if route is not None and self._dispatcher.first_burst.is_on:
            route = None  # `send_nowait` then also returns for an invalid record, so it must check each one
        try:
            while taken < len(values):
                self.send_nowait(topic, values[taken], partition=partition)
                taken += 1
                if route is not None:
                    taken += self._accumulator.extend(route.last_lane(partition), values, taken)  # type: ignore[arg-type]  # bytes
        except BufferFullError:
            pass
        return taken

    def must_wait(self) -> bool:
        """Return whether the producer holds more than it can deliver soon.

        That happens when nodes ask it to slow down, and while it looks up its first topic, for about 3 s at most.
        Then call `wait_for_room`. The methods that do not wait still take records, but those may expire.
        """
        return self._refusal is None and self._dispatcher.is_window_full()

    async def _wait_as_send_does(self) -> None:
        """Wait until `must_wait` is False, or has been True for too long. The blocking producer calls this."""
        await self._dispatcher.wait_for_window(lambda: None)

    async def wait_for_room(self) -> None:
        """Wait until some memory is free, and `must_wait` is False. Yields to the event loop in any case.

        "Room" is the producer's free memory here, which the code calls capacity.
        """
        self._open_loop()
        if self._writing is not None:
            await self._writing.wait()
        with self._dispatcher.first_burst:
            await self._dispatcher.wait_for_capacity()

    async def flush(self, timeout: float | None = None) -> None:  # noqa: ASYNC109 - the blocking producer has it too
        """Wait until all records that were sent before have a result. They do not linger.

        Raises RequestTimeoutError after `timeout` seconds; the producer goes on sending. Raises the first failure of a
        record that has no callback, and no future that the program has kept, if this task or one that it has started
        has sent it. A task that has opened the producer, or has sent nothing, also gets the failures of others.
        """
        await self._flush_for(sender_here(), timeout)

    async def _flush_for(self, sender: Sender, timeout: float | None) -> None:  # noqa: ASYNC109 - as in `flush`
        self._open_loop()
        dispatcher, handle = self._dispatcher, self._handle  # the producer may be closed and opened again meanwhile
        with flushing(sender, handle):
            try:
                async with asyncio.timeout(timeout):
                    await dispatcher.flush()
            except TimeoutError:
                message = f"{dispatcher.unsettled_records()} records are not acknowledged after {timeout} s"
                raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, message) from None
            if (error := dispatcher.ledger.deliveries.losses.take(sender, handle)) is not None:
                raise error

    def _check_request_id(self, request_id: str) -> None:
        """Raise TypeError or InvalidRequestError unless a record can be sent with this id. Any thread may call it."""
        text = f"a record of a transaction cannot have a request_id, such as {request_id!r}: send it outside of one"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)

    def refuse(self, waiter: Waiter, error: PenstockError) -> None:
        """Report the failure of a record to its future or callback, or else by the next flush."""
        self._dispatcher.refuse(waiter, error, self._handed_over)

    def end_linger(self, topic: str, key: bytes | None, partition: int | None) -> None:
        """Send the batch with the latest record of this topic, key and partition without further linger."""
        self._dispatcher.end_linger(topic, key, partition)

    def _encoded(self, writing: RecordSerializer, topic: str, key: Any, value: Any) -> tuple[Any, Any]:
        try:
            return writing.encode(topic, key, value)
        except NotRegisteredError:
            writing.register(topic)
            raise

    def _open_loop(self) -> asyncio.AbstractEventLoop:
        """Return the event loop, or raise the refusal if no records are accepted now."""
        if self._refusal is not None:
            raise self._refused()
        return self._loop

    def _refused(self) -> PenstockError:
        return self._refusal or self._dispatcher.fatal or ClientClosedError(Reason.NOT_SERVING, "not open")


def _fixed_for_wait(
    topic: str, headers: Headers, timestamp_ms: int | None, partition: int | None
) -> tuple[Headers, int | None, int | None]:
    """Copy the fields of a `send` that waits, while other tasks may change them. `send_nowait` judges invalid ones."""
    if headers and wrong_type(topic, None, None, headers) is not None:
        return headers, timestamp_ms, partition
    return fixed_fields(headers, timestamp_ms, partition)


# ---- Sends records within spans: see penstock.client.tracing.


def send_traced(
    tracing: RecordTracer,
    send: Callable[..., None],
    topic: str,
    value: object,
    *,
    headers: Headers = (),
    on_delivery: Any = None,
    **fields: Any,
) -> None:
    """Call `send` within a span, for both producers. With `on_delivery`, the span lasts until delivery.

    `send` is called like `Producer.send_nowait`. If the buffer is full, the span is never ended, and so never exported.
    The next attempt gets a new span.
    """
    if not is_plain(topic, None, None, headers, None):  # this saves two calls for the usual record
        check_record(topic, None, None, headers)
    check_callback("on_delivery", on_delivery)
    span, headers = tracing.begin_sending(topic, headers)

    def settle(delivery: Delivery | None, error: PenstockError | None) -> object:
        tracing.end_sending(span, delivery, error)
        return on_delivery(delivery, error)  # the result shows whether it has run

    is_future = isinstance(on_delivery, asyncio.Future)
    waiter = on_delivery if is_future or not callable(on_delivery) else settle
    try:
        send(topic, value, headers=headers, on_delivery=waiter, **fields)
    except BufferFullError:
        raise
    except Exception as error:
        tracing.end_sending(span, None, error)
        raise
    if is_future:
        on_delivery.add_done_callback(ClientCallback(_settled, tracing, span))
    elif not callable(on_delivery):
        tracing.end_sending(span, None, None)


def _settled(tracing: RecordTracer, span: Span, future: asyncio.Future[Delivery]) -> None:
    if future.cancelled():
        tracing.end_sending(span, None, None)
        return
    error = future._exception  # noqa: SLF001  exception() would silence asyncio's log of an unretrieved error
    tracing.end_sending(span, None if error else future.result(), error)
