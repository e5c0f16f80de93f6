"""The methods that accept records, for the blocking Producer and its transactions.

The application's thread "hands over" each record to a bounded queue. A task on the background thread drains that queue
into the asyncio producer, in "turns" of up to RECORDS_A_TURN records. A record's `waiter` is its delivery callback.
The queue is the intake of the asyncio producer's ledger, so its `flush` and its close include the queued records.
"""

import asyncio
import contextlib
import logging
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import repeat, starmap
from operator import itemgetter
from types import CodeType
from typing import TYPE_CHECKING, Any

from penstock.client import green, log_relay, uwsgi
from penstock.client.blocking.base import BlockingClient
from penstock.client.blocking.futures import FutureCompleter
from penstock.client.blocking.loop_thread import EventLoopThread, protect, shared_condition, unlocked
from penstock.client.errors import BufferFullError, ClientClosedError, OutcomeUnknownError
from penstock.client.producer import record_sender
from penstock.client.producer.deliveries import FutureSetter, NoLingerCallback
from penstock.client.producer.futures import FailedFuture
from penstock.client.producer.options import OnDelivery
from penstock.client.producer.outputs import Outputs, numbers
from penstock.client.producer.record_sender import send_traced
from penstock.client.producer.record_types import (
    DEFERRING,
    check_record,
    fixed_fields,
    never_runs,
    refusal_of,
)
from penstock.client.producer.senders import flusher_here, outputs_here
from penstock.client.records import NO_OFFSET, Delivery, Headers
from penstock.client.schemas.serdes import NotRegisteredError, RecordSerializer
from penstock.client.tasks import let_loop_run, spawn_now
from penstock.client.tracing import RecordTracer
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

_LOG = logging.getLogger("penstock.client")
HANDOVER_RECORDS = 10_000
"""The most records in the queue to the background thread."""
HANDOVER_BYTES = 8 * 1024 * 1024
"""The queue takes no more records at this size."""
RECORDS_A_TURN = 500
"""How many records the background thread takes from the queue before it lets its event loop run."""
_NO_HEADERS: Headers = ()

type CheckedRecord = tuple[str, bytes | None, bytes | None, Headers, int, int | None, str | None, OnDelivery | None]
"""A record: topic, value, key, headers, timestamp, partition, request id and callback."""

type QueuedRecord = tuple[CheckedRecord, Outputs]
"""A record in the queue, and the outputs in which it is pending."""

type UncheckedRecord = tuple[str, Any, Any, Headers, int, int | None, str | None, OnDelivery | None]
"""A CheckedRecord as the application passes it. Key and value may be bytes, objects with a schema, or invalid."""


class BlockingRecordSender[V = bytes, K = bytes](BlockingClient):
    """The base of the blocking Producer and Transaction: their methods that take records. Threads may share it."""

    _inner: record_sender.RecordSender
    """The asyncio sender, which takes the records on the background thread."""

    def __init__(self, refusal: PenstockError) -> None:
        super().__init__()
        self._refusal: PenstockError | None = refusal
        """The error with which further records are refused."""
        self._writing: RecordSerializer | None = None
        """Serializes keys and values that have schemas, in the caller's thread."""
        self._tracing: RecordTracer | None = None
        self._clear()

    def _clear(self) -> None:
        self._changed = shared_condition()
        """Guards the queue, `_handed`. It is notified when it has capacity again, or refuses records from now on."""
        self._futures = FutureCompleter()
        self._handed: deque[QueuedRecord] = deque()
        self._handed_bytes = 0
        self._drainer: asyncio.Task[None] | None = None
        self._turn: list[QueuedRecord] = []
        """The records that the background thread has taken last."""
        self._rest: Iterator[QueuedRecord] = iter(())
        """The records of `_turn` that the asyncio producer has not received yet."""
        self._taken = 0
        """How many records have left `_handed`."""
        self._passed = 0
        """How many of those the asyncio producer has received. It is updated after each turn."""
        self._has_passed = asyncio.Event()
        """Set whenever `_passed` is updated."""
        self._drain_due = False
        """Whether the task that drains the queue is running or scheduled, or a sender is scheduling it."""
        self._is_waking = False
        """Whether a sender is scheduling that task. A signal handler that sends meanwhile must not wait for it."""
        self._registering: set[str] = set()
        """The topics whose schemas are being registered."""

    def encode_with(self, writing: RecordSerializer | None) -> None:
        """Serialize keys and values that have schemas. It replaces `_hand_over`, so other senders pay nothing."""
        if writing is not None:
            self._writing = writing
            self._hand_over = self._hand_over_encoded  # type: ignore[method-assign]  # see above

    def trace_with(self, tracing: RecordTracer | None) -> None:
        """Make a span for each record, in the thread of the caller. Called after `encode_with`."""
        if tracing is not None and self._tracing is None:
            self._tracing = tracing
            self._hand_over = partial(self._hand_over_traced, tracing, self._hand_over)  # type: ignore[method-assign]  # see above

    def send(  # noqa: PLR0913 - the fields of a record, by keyword
        self,
        topic: str,
        value: V | None,
        *,
        key: K | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        partition: int | None = None,
        request_id: str | None = None,
    ) -> Future[Delivery]:
        """Send a record. `result()` of the future returns the delivery, or raises its error.

        If you drop the future, your next `flush` or commit raises the record's failure, or else `close`.

        Waits only while the buffer is full, or nodes ask the producer to slow down. In a callback, which must not wait,
        a full buffer raises BufferFullError, and `result()` of a record without a result raises RuntimeError.
        """
        self._slow_down()
        future = _DeliveryFuture(self._futures)
        # If this record is one of the client's own log lines, sent by a log handler, a failure goes to stderr.
        if log_relay.lines and (fallback := log_relay.fallback()):
            future.add_done_callback(lambda done: fallback(None, done.exception()))
        stamp = time.time_ns() // 1_000_000 if timestamp_ms is None else timestamp_ms
        record = topic, value, key, headers, stamp, partition, request_id, _Setter(future)
        try:
            self._hand_over(record, wait=True)
        except BufferFullError:
            if not self._defers(partial(self._hand_over, wait=True), record):
                raise
        return future

    def send_and_wait(  # noqa: PLR0913 - the fields of a record, by keyword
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
        """See penstock.client.Producer.send_and_wait."""
        if self._thread is None or uwsgi.IS_HOST:
            self._begin()
        awaited = _AwaitedDelivery()
        stamp = time.time_ns() // 1_000_000 if timestamp_ms is None else timestamp_ms
        record = topic, value, key, headers, stamp, partition, request_id, NoLingerCallback(awaited.settle)
        if EventLoopThread.is_here():
            if self._defers(self._deliver, record, awaited):
                return _NOT_AWAITED
            EventLoopThread.check_here()
        return self._deliver(record, awaited)

    def _defers(self, send: Callable[..., object], record: UncheckedRecord, *arguments: object) -> bool:
        """See EventLoopThread.defers. The other thread gets the record as it is now, or raises its error."""
        if not EventLoopThread.is_here():
            return False
        topic, value, key, headers, stamp, partition, request_id, waiter = record
        try:
            if self._writing is not None:
                key, value = self._writing.fixed(topic, key, value)
            check_record(topic, None, None, headers)
        except Exception as error:  # noqa: BLE001 - the libraries of the codecs raise anything
            return EventLoopThread.defers(_raise, error)
        record = topic, value, key, *fixed_fields(headers, stamp, partition), request_id, waiter
        return EventLoopThread.defers(send, record, *arguments)

    def _deliver(self, record: UncheckedRecord, awaited: _AwaitedDelivery) -> Delivery:
        self._hand_over(record, wait=True)
        return awaited.result()

    def send_nowait(  # noqa: PLR0913 - the fields of a record, by keyword
        self,
        topic: str,
        value: V | None,
        *,
        key: K | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        partition: int | None = None,
        request_id: str | None = None,
        on_delivery: OnDelivery | None = None,
    ) -> None:
        """Send a record without waiting. Raises BufferFullError when there is no capacity: then use `wait_for_room`.

        `on_delivery` is called on the background thread. It also gets the errors of an invalid record, except
        TypeError, which is raised at once. Without it, the next flush raises them.
        """
        stamp = time.time_ns() // 1_000_000 if timestamp_ms is None else timestamp_ms
        if (
            on_delivery is not None
            and type(code := getattr(on_delivery, "__code__", None)) is CodeType
            and code.co_flags & DEFERRING
        ):
            raise never_runs("on_delivery")  # as in check_callback, without the cost of its call
        waiter = log_relay.fallback() if on_delivery is None and log_relay.lines else on_delivery
        self._hand_over((topic, value, key, headers, stamp, partition, request_id, waiter), wait=False)

    def send_many_nowait(self, topic: str, values: Sequence[V], *, partition: int | None = None) -> int:
        """Send many records without keys, in order. Return how many were taken: fewer if there is no capacity.

        The next flush raises the error of an invalid record, except TypeError, which is raised at once.
        """
        stamp = time.time_ns() // 1_000_000
        if self._thread is None and len(values):
            self._begin()  # not under the lock: a start lets go of it, and a close may take it and wait for the start
        with self._changed:
            for taken, value in enumerate(values):
                try:
                    self._hand_over((topic, value, None, (), stamp, partition, None, None), wait=False)
                except BufferFullError:
                    return taken
        return len(values)

    def wait_for_room(self) -> None:
        """Wait until send_nowait has capacity again, and while nodes ask the producer to slow down."""
        if self._thread is None:
            self._begin()
        self._slow_down()
        with self._changed:
            if not self._has_capacity() and self._refusal is None:
                EventLoopThread.check_here()
            self._changed.wait_for(lambda: self._has_capacity() or self._refusal is not None)
            if self._refusal is not None:
                raise self._refusal

    def flush(self, timeout: float | None = None) -> None:
        """See penstock.client.Producer.flush."""
        if self._opening is not None and self._thread is None:
            return  # nothing was sent
        if EventLoopThread.defers(self.flush, timeout):
            return
        try:
            self._run(self._inner._flush_for(flusher_here(), timeout))  # noqa: SLF001  it is there for this class
        finally:
            self._futures.recover()

    # -- inside

    def _release(self, unless: Callable[[], bool] = bool) -> None:
        super()._release(unless)
        self._futures.recover()

    def _leave(self, pid: int) -> None:
        """See BlockingClient. The queued records are sent by the parent process, which accepted them."""
        super()._leave(pid)
        self._clear()
        if self._opening is None:
            self._refusal = self._not_open()

    def _slow_down(self) -> None:
        if (thread := self._thread) is not None and self._inner.must_wait() and not thread.is_current():
            self._run(self._inner._wait_as_send_does())  # noqa: SLF001  it is there for this class alone

    def _hand_over(self, record: UncheckedRecord, *, wait: bool) -> None:  # noqa: C901 - it runs for each record
        """Check a record and queue a copy. If the queue is full, wait if `wait` is set, or raise BufferFullError."""
        topic, value, key, headers, stamp, partition, request_id, waiter = record
        if (
            type(value) is not bytes
            or type(topic) is not str
            or headers
            or (key is not None and type(key) is not bytes)
            or (partition is not None and type(partition) is not int)
            or request_id is not None
            or type(stamp) is not int
        ):
            record = self._checked(record)
        elif headers is not _NO_HEADERS:  # the program may fill an empty list later
            record = topic, value, key, _NO_HEADERS, stamp, partition, None, waiter
        size = len(value or b"") if key is None else len(value or b"") + len(key)
        if self._thread is None or uwsgi.IS_HOST:
            self._begin()
        outputs = outputs_here(self._inner._handle, topic)  # noqa: SLF001  applications have no use for it
        if type(waiter) is _Setter:
            outputs.last_future = weakref.ref(waiter.future)
        with self._changed:
            while self._refusal is None and (  # as in _has_capacity: this saves a call for each record
                self._handed_bytes >= HANDOVER_BYTES or len(self._handed) >= HANDOVER_RECORDS
            ):
                in_callback = EventLoopThread.is_here()
                if in_callback or not wait:
                    raise self._full(in_callback=in_callback)
                self._changed.wait()
            if self._refusal is None and (thread := self._thread) is not None:
                # Make no call between the check and `append`: a signal handler could run in it, and close the producer.
                self._handed_bytes += size
                outputs.pending += 1
                try:
                    self._handed.append((record, outputs))
                    if outputs.number <= numbers.sealed:
                        outputs.enlist()
                    if (not self._drain_due or self._is_waking) and self._handed:
                        self._drain_due = self._is_waking = True
                        thread.call_soon(self._begin_drain)
                        self._is_waking = False
                except BaseException as error:
                    if not thread.loop.is_closed():  # a signal handler has raised
                        thread.call_soon(self._begin_drain)
                    elif isinstance(error, RuntimeError):  # a handler closed the producer, which settled the record
                        return
                    raise
                return
        self._hand_over_late(record)

    def _checked(self, record: UncheckedRecord) -> CheckedRecord:
        """Check a record, and return it in a form that the program cannot change."""
        topic, value, key, headers, stamp, partition, request_id, waiter = record
        check_record(topic, value, key, headers, partition)
        if request_id is not None:
            self._inner._check_request_id(request_id)  # noqa: SLF001  applications have no use for it
        headers, stamp, partition = fixed_fields(headers, stamp, partition)
        return topic, value, key, headers, stamp, partition, request_id, waiter

    def _hand_over_encoded(self, record: UncheckedRecord, *, wait: bool) -> None:
        """Take a record whose key or value has a schema. The first one of a topic waits until that is registered."""
        topic, value, key, headers, stamp, partition, request_id, waiter = record
        while self._writing is not None:
            try:
                key, value = self._writing.encode(topic, key, value)
                break
            except NotRegisteredError:
                self._register(self._writing, topic, wait=wait)
        BlockingRecordSender._hand_over(
            self, (topic, value, key, headers, stamp, partition, request_id, waiter), wait=wait
        )

    def _hand_over_traced(
        self, tracing: RecordTracer, hand_over: Callable[..., None], record: UncheckedRecord, *, wait: bool
    ) -> None:
        """Hand over a record within a span."""
        topic, value, key, headers, stamp, partition, request_id, waiter = record

        def send(topic: str, value: object, *, headers: Headers, on_delivery: Any) -> None:
            traced = NoLingerCallback(on_delivery) if type(waiter) is NoLingerCallback else on_delivery
            hand_over((topic, value, key, headers, stamp, partition, request_id, traced), wait=wait)

        send_traced(tracing, send, topic, value, headers=headers, on_delivery=waiter if callable(waiter) else None)

    def _register(self, writing: RecordSerializer, topic: str, *, wait: bool) -> None:
        """Wait until the ids of a topic's schemas are known, or could not be found."""
        if self._thread is None or uwsgi.IS_HOST:
            self._begin()
        with self._changed:
            if (thread := self._thread) is None or self._refusal is not None:
                raise self._refusal or self._not_open()
            if topic not in self._registering:
                self._registering.add(topic)
                thread.call_soon(partial(writing.register, topic, partial(self._registered, topic)))
            if thread.is_current() or not wait:
                raise NotRegisteredError(Reason.OVERLOADED, f"the schemas of topic {topic!r} are being registered")
            self._changed.wait_for(lambda: topic not in self._registering or self._refusal is not None)

    def _registered(self, topic: str) -> None:
        with self._changed:
            self._registering.discard(topic)
            self._changed.notify_all()

    def _hand_over_late(self, record: CheckedRecord) -> None:  # noqa: ARG002 - a transaction takes some
        """Refuse a record that is sent after closing."""
        raise self._refusal or ClientClosedError(Reason.NOT_SERVING, "the producer is closed")

    def _full(self, *, in_callback: bool) -> BufferFullError:
        if in_callback:
            log_relay.guard_handlers()  # if a log handler is the caller, its further lines may wait in another thread
        which = ", which runs this callback" if in_callback else ""
        return BufferFullError(Reason.OVERLOADED, f"{len(self._handed)} records wait for the background thread{which}")

    def _has_capacity(self) -> bool:
        has_capacity = len(self._handed) < HANDOVER_RECORDS and self._handed_bytes < HANDOVER_BYTES
        return has_capacity and not self._registering

    def _begin_drain(self) -> None:
        """Start to empty the queue, on the event loop. There is one task as long as the queue has records."""
        if self._drainer is None or self._drainer.done():
            self._drain_due = True
            self._drainer = spawn_now(self._drain())

    async def _drain(self) -> None:
        while True:
            try:
                await self._pass_on()
            except (SystemExit, KeyboardInterrupt) as error:  # in a greenlet, from a signal handler
                text = f"{type(error).__name__} came while the producer took a record"
                self._inner.refuse(None, OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, text))
                green.raise_in_main(error)
            else:
                return

    async def _pass_on(self) -> None:
        """Return when the queue is empty. After an exception, the next call goes on with the next record."""
        while True:
            for record, outputs in self._rest:
                try:
                    await self._take_over(record, outputs)
                finally:
                    outputs.settle()
            self._passed = self._taken
            self._has_passed.set()
            passed_turn, self._turn = self._turn, []
            self._end_linger(passed_turn)
            if len(passed_turn) == RECORDS_A_TURN:
                await let_loop_run()
            elif passed_turn and (self._handed or type(passed_turn[-1][0][-1]) is not NoLingerCallback):
                await asyncio.sleep(0)  # more may follow, unless the only sender waits for its delivery
            with self._changed:
                # Pop the next turn's records in one call into C, which a signal handler cannot interrupt.
                self._turn = list(starmap(self._handed.popleft, repeat((), min(RECORDS_A_TURN, len(self._handed)))))
                self._rest = iter(self._turn)
                self._taken += len(self._turn)
                self._handed_bytes -= sum(map(size_of, map(itemgetter(0), self._turn)))
                self._changed.notify_all()
                if not self._turn:
                    self._drain_due = False
                    return

    def _end_linger(self, batch: Sequence[QueuedRecord]) -> None:
        for (topic, _, key, _, _, partition, _, waiter), _ in batch:
            if type(waiter) is NoLingerCallback and not waiter.is_settled:  # a record that was refused has no batch
                try:
                    self._inner.end_linger(topic, key, partition)
                except Exception:  # noqa: BLE001 - one record must not stop those after it
                    _LOG.exception("a record of topic %s lingers although its caller waits", topic)

    async def _take_over(self, record: CheckedRecord, outputs: Outputs) -> None:
        """Give one record to the asyncio producer, waiting for memory. A refusal goes to its callback."""
        topic, value, key, headers, stamp, partition, request_id, waiter = record
        inner = self._inner
        while True:
            inner._handed_over = outputs  # noqa: SLF001  it is there for this class alone
            try:
                inner.send_nowait(
                    topic,
                    value,
                    key=key,
                    headers=headers,
                    timestamp_ms=stamp,
                    partition=partition,
                    request_id=request_id,
                    on_delivery=waiter,
                )
            except BufferFullError:
                pass
            except Exception as error:  # noqa: BLE001 - one record must not stop those after it
                inner.refuse(waiter, refusal_of(error))
                return
            else:
                return
            finally:
                inner._handed_over = None  # noqa: SLF001  as above
            with contextlib.suppress(PenstockError):  # the next attempt raises it
                await inner.wait_for_room()

    def _queued_records(self) -> int:
        """See RecordIntake."""
        return len(self._handed) + self._taken - self._passed

    async def _drained(self) -> None:
        """See RecordIntake."""
        with self._changed:
            target_count = self._taken + len(self._handed)  # later records do not count: other threads may never pause
        while self._passed < target_count:
            self._has_passed.clear()  # first, since a drain may end within the next line
            self._begin_drain()  # a signal handler may be waiting in the middle of `_hand_over`
            await self._has_passed.wait()


_NOT_AWAITED = Delivery("", -1, NO_OFFSET, -1)
"""What a log handler gets in a callback, where another thread waits for its record (see `log_relay`)."""


class _DeliveryFuture(Future[Delivery]):
    """The delivery of a record. Waiting for it in a callback would never end, so that is refused.

    The lock and the lists of a future cost more than all else in a `send`, and most records are delivered before anyone
    needs them. So they are made when the base class first asks for one.
    """

    is_asked = False
    """The application has its result, or waits for it."""
    is_followed = False
    """See FailedFuture."""
    _first: Delivery | dict[str, Any] | None = None
    """What came first: the delivery, or the attributes of a pending future. Set once, by an atomic step."""

    def __init__(self, completer: FutureCompleter) -> None:
        self.completer = completer

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            self._fill_in()
            return object.__getattribute__(self, name)

    def _fill_in(self) -> None:
        """Take the attributes of a plain future. Threads and signal handlers may do so at once: none is replaced."""
        plain: Future[Delivery] = Future()
        protect(plain)
        own, attributes = vars(self), vars(plain)
        first = own.setdefault("_first", attributes)
        if isinstance(first, Delivery):
            plain.set_result(first)
        else:
            attributes = first
        for name, attribute in attributes.items():
            own.setdefault(name, attribute)

    def done(self) -> bool:
        return (first := self._first) is not None and (isinstance(first, Delivery) or super().done())

    def add_done_callback(self, fn: Callable[[Future[Delivery]], object]) -> None:
        self.is_followed = True
        if self._first is None:
            self._fill_in()  # sooner than through `__getattr__`
        super().add_done_callback(fn)

    def result(self, timeout: float | None = None) -> Delivery:
        if isinstance(first := self._first, Delivery):
            return first
        self.exception(timeout)
        return super().result() if self.done() else _NOT_AWAITED

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if isinstance(self._first, Delivery):
            return None
        if not self.done():
            if EventLoopThread.defers(self.result, timeout):
                return None
            EventLoopThread.check_here()
            self.is_followed = True
            self.completer.recover()
        self.is_asked = True
        try:
            if self.done():
                return super().exception()
            with unlocked():
                return super().exception(timeout)
        except BaseException as error:
            self.is_asked = False
            error.__traceback__ = None  # after Ctrl-C or a timeout, the wait's frames are only noise
            raise


class _Setter(FutureSetter):
    """Passes the result of a record to its future, and lets go of that: the queue may have the record for longer."""

    __slots__ = ("future",)

    def __init__(self, future: _DeliveryFuture) -> None:
        self.future = future

    def __call__(self, delivery: Delivery | None, error: PenstockError | None) -> FailedFuture | None:
        future = self.future
        del self.future
        if error is None and vars(future).setdefault("_first", delivery) is delivery:
            return None
        future.completer.complete(future, delivery, error)
        return None if error is None else FailedFuture(future, error, future.is_followed or future.cancelled())


class _AwaitedDelivery:
    """The outcome of a `send_and_wait`. Only its caller waits for it, so a lock does a future's job for less."""

    __slots__ = ("_outcome", "_unsettled", "is_asked")
    _outcome: Any
    """The delivery or the error, once the record is settled."""

    def __init__(self) -> None:
        self.is_asked = False
        """The application has its result, or waits for it."""
        self._unsettled = threading.Lock()
        self._unsettled.acquire()

    def settle(self, delivery: Delivery | None, error: PenstockError | None) -> FailedFuture | None:
        """Wake the caller. Called once, on the background thread."""
        self._outcome = delivery if error is None else error
        self._unsettled.release()
        return None if error is None else FailedFuture(self, error, is_followed=True)

    def result(self) -> Delivery:
        """Wait, and return the delivery or raise its error."""
        try:
            self.is_asked = True
            with unlocked():
                self._unsettled.acquire()
        except BaseException as interrupt:
            self.is_asked = False
            interrupt.__traceback__ = None  # after Ctrl-C, the wait's frames are only noise
            raise
        if isinstance(self._outcome, Delivery):
            return self._outcome
        raise self._outcome


def _raise(error: Exception) -> None:
    raise error


def size_of(record: CheckedRecord) -> int:
    """Return how much the record adds to the queue's bytes."""
    return len(record[1] or b"") + len(record[2] or b"")
