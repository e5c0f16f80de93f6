"""The blocking producer and its transactions. Each wraps its asyncio counterpart on the background thread.

That counterpart is `_inner`. Records reach it through the queue of `BlockingRecordSender`. Its ledger flushes and its
lifecycle closes: this module only refuses records at the queue, and waits. An "occasion" says why the producer closes.
"""

# ruff: noqa: SLF001 - it uses parts of its asyncio producer that applications must not use

import asyncio
import contextlib
import threading
from collections.abc import Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Self

import grpc

from penstock.client import exits, green, uwsgi
from penstock.client.blocking.base import BlockingClient, soon
from penstock.client.blocking.loop_thread import EventLoopThread, unlocked
from penstock.client.blocking.record_sender import (
    BlockingRecordSender,
    CheckedRecord,
    size_of,
)
from penstock.client.checks import invalid, not_open
from penstock.client.errors import ClientClosedError
from penstock.client.network.connection import parse_bootstrap
from penstock.client.producer import producer as _producer
from penstock.client.producer import transaction as _transaction
from penstock.client.producer.lifecycle import Closing, ProducerLifecycle, State, closed_error
from penstock.client.producer.losses import warn
from penstock.client.producer.options import Acks, CompressionName, OnBatch
from penstock.client.producer.output_watcher import blocking_own_loop
from penstock.client.producer.senders import outputs_here
from penstock.client.producer.transaction_offsets import Offsets, TransactionalConsumer
from penstock.client.records import Delivery, NewRecord
from penstock.client.schemas.schema import SchemaArgument
from penstock.client.schemas.serdes import serializer_of
from penstock.client.tracing import RecordTracer
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import DEFAULT_TRANSACTION_TIMEOUT_MS
from penstock.protocol.wording import counted


class Transaction[V = bytes, K = bytes](BlockingRecordSender[V, K]):
    """One transaction of a blocking producer. See penstock.client.Transaction.

    Made by `Producer.transaction`, and used in `with`. Threads may share it.
    """

    _inner: _transaction.Transaction

    def __init__(self, producer: BlockingClient, inner: _transaction.Transaction) -> None:
        super().__init__(invalid("the transaction has not begun: use `with producer.transaction() as tx`"))
        self._producer = producer
        self._inner = inner
        self._is_committing = False

    def __enter__(self) -> Self:
        self._share(self._producer)
        try:
            self._run(self._enter())
        except BaseException:
            self._release()
            raise
        self._refusal = None
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        """Commit, or abort after an exception in the block (also Ctrl-C)."""
        if self._thread is None:
            return
        self._is_committing = kind is None and self._refusal is None
        self._refuse()
        try:
            with blocking_own_loop():
                self._run(self._finish(kind))
        finally:
            self._release()

    def commit_offsets(self, consumer: TransactionalConsumer, offsets: Offsets | None = None) -> None:
        """See penstock.client.Transaction.commit_offsets."""
        with blocking_own_loop():
            self._run(self._inner.commit_offsets(consumer, offsets))

    def abort(self) -> None:
        """See penstock.client.Transaction.abort."""
        self._check_may_wait()
        self._refuse()
        self._run(self._abort())

    # -- inside

    async def _enter(self) -> None:
        await self._inner.__aenter__()
        self._inner._dispatcher.ledger.intake = self

    def _not_open(self) -> PenstockError:
        """Return the error for a call outside the `with`. In a forked child, it is the error about the fork."""
        return super()._not_open() if self._parent_pid is not None else self._refusal or super()._not_open()

    def _refuse(self) -> None:
        with self._changed:
            self._refusal = invalid("the transaction has ended: begin the next one")
            self._changed.notify_all()

    def _hand_over_late(self, record: CheckedRecord) -> None:
        """Accept a record that a callback sends during the commit, which takes records until all results are in."""
        if not self._is_committing or self._thread is None or not self._thread.is_current():
            super()._hand_over_late(record)  # raises
        with self._changed:
            if self._drain_due:  # the record comes after those in the queue
                if not self._has_capacity():
                    raise self._full(in_callback=True)
                outputs = outputs_here(self._inner._handle, record[0])
                outputs.pending += 1
                self._handed.append((record, outputs))
                self._handed_bytes += size_of(record)
                return
        topic, value, key, headers, stamp, partition, _, waiter = record
        self._inner.send_nowait(
            topic, value, key=key, headers=headers, timestamp_ms=stamp, partition=partition, on_delivery=waiter
        )

    async def _finish(self, kind: type[BaseException] | None) -> None:
        """Commit, or abort after an exception (`kind`). The records that are still queued then are refused."""
        try:
            await self._inner.__aexit__(kind)
        finally:
            await self._drained()

    async def _abort(self) -> None:
        with contextlib.suppress(PenstockError):  # it has failed already, and takes nothing more
            await self._inner.abort()
        await self._drained()


class Producer[V = bytes, K = bytes](BlockingRecordSender[V, K]):
    """The blocking client that appends records. Threads may share it. See penstock.client.Producer for the settings."""

    def __init__(  # noqa: PLR0913 - the settings, by keyword
        self,
        bootstrap: str | Sequence[str],
        *,
        acks: Acks = "all",
        compression: CompressionName = "none",
        linger_ms: float = 5,
        batch_bytes: int = 256 * 1024,
        buffer_bytes: int = 64 * 1024 * 1024,
        max_in_flight: int = 5,
        idempotence: bool | None = None,
        delivery_timeout_ms: int | None = None,
        request_timeout_ms: int = 15_000,
        on_batch: OnBatch | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        address_map: Mapping[str, str] | None = None,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = DEFAULT_TRANSACTION_TIMEOUT_MS,
        client_id: str | None = None,
        tracing: bool = False,
        holds_commits: bool = True,
        value_schema: SchemaArgument[V] = None,
        key_schema: SchemaArgument[K] = None,
    ) -> None:
        super().__init__(not_open("Producer", is_async=False))
        self.encode_with(serializer_of(key_schema, value_schema))
        self._note_settings(bootstrap, credentials, address_map)
        self._wants_tracing, self._bootstrap = tracing, bootstrap
        self._inner: _producer.Producer = _producer.Producer(
            bootstrap,
            acks=acks,
            compression=compression,
            linger_ms=linger_ms,
            batch_bytes=batch_bytes,
            buffer_bytes=buffer_bytes,
            max_in_flight=max_in_flight,
            idempotence=idempotence,
            delivery_timeout_ms=delivery_timeout_ms,
            request_timeout_ms=request_timeout_ms,
            on_batch=on_batch,
            credentials=credentials,
            address_map=address_map,
            transactional_id=transactional_id,
            transaction_timeout_ms=transaction_timeout_ms,
            client_id=client_id,
            holds_commits=holds_commits,
        )

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        """Flush and close. After an exception or Ctrl-C in the block, give up within seconds if no leader answers."""
        if error is None:
            self.close()
        else:
            self._close(_producer.closing_after(error), is_interrupted=isinstance(error, KeyboardInterrupt))

    @property
    def inner(self) -> _producer.Producer:
        """The asyncio producer, which runs on the background thread."""
        self._begin()
        return self._inner

    def open(self) -> None:
        """Open the producer. It starts with the first call, in the process that makes it.

        With a `transactional_id` it starts now, and waits as penstock.client.Producer.open does. If another thread
        is closing the producer, this waits for that.
        """
        if self._wants_tracing:
            self.trace_with(RecordTracer.configured(parse_bootstrap(self._bootstrap), self._inner.config.client_id))
        while True:
            self._wait_for_close()
            if self._inner.config.is_transactional:
                self._open_now()
                return
            with self._changed, self._starting:
                if self._thread is None and self._opening is None:
                    self._inner._renew()
                    self._start_later(self._open)
                    self._refusal = None
                if self._opening is not None:  # else the next close has begun
                    return

    def transaction(self, *consumers: TransactionalConsumer) -> Transaction[V, K]:
        """See penstock.client.Producer.transaction. Use it in `with`."""
        transaction: Transaction[V, K] = Transaction(
            self, self._run(soon(partial(self._inner.transaction, *consumers)))
        )
        transaction.encode_with(self._writing)
        transaction.trace_with(self._tracing)
        return transaction

    def append(
        self,
        topic: str,
        partition: int,
        records: Sequence[NewRecord[V, K]],
        *,
        expected_offset: int | None = None,
        timeout: float = 30.0,
    ) -> list[Delivery]:
        """See penstock.client.Producer.append."""
        plain: Sequence[NewRecord[Any, Any]] = records
        if self._writing is not None:
            plain = self._run(self._writing.plain(topic, records))
        return self._run(self._inner.append(topic, partition, plain, expected_offset=expected_offset, timeout=timeout))

    def close(self, timeout: float = 30.0) -> None:
        """See penstock.client.Producer.close."""
        self._close(Closing(timeout, _producer.CLOSED_BY_PROGRAM, raises=True))

    # -- inside

    def _begin(self) -> None:
        super()._begin()
        if self._thread is not None:  # else this may be a forked process, in which no thread can run
            uwsgi.watch()  # under uWSGI, this delays the worker's stop signals so that producers can flush

    async def _open(self) -> None:
        self._has_passed = asyncio.Event()  # the old event is tied to an earlier `open`'s loop
        self._inner._start()
        self._inner._dispatcher.ledger.intake = self
        if self._inner.config.is_transactional:
            await self._inner._take_over()  # fences earlier producers with this transactional id
        if self._writing is not None:
            self._inner.connect(self._writing)

    def _open_now(self) -> None:
        if self._thread is None:
            self._inner._renew()
            self._start(self._open)
            text = "this producer has a transactional_id: use `with producer.transaction() as tx`, and tx.send"
            self._refusal = invalid(text)

    def _leave(self, pid: int) -> None:
        super()._leave(pid)
        self._inner._renew()

    def _started_on(self, thread: EventLoopThread) -> None:
        lifecycle = self._inner._lifecycle
        lifecycle.hold(
            lifecycle.exit_hooks
            or exits.ProducerExitHooks(
                thread.loop,
                lifecycle.flush_at_exit,
                self._close_at_exit,
                lambda: True,  # `is_busy`: records may be waiting in the queue
                self._give_up,
                lifecycle.disown,
                has_own_loop=True,
            )
        )

    def _close(self, closing: Closing, *, is_interrupted: bool = False) -> None:
        """Flush and close. `is_interrupted` says that Ctrl-C was pressed once already."""
        if EventLoopThread.defers(self._close, closing, is_interrupted=is_interrupted):
            return
        self._check_may_wait()
        with self._changed, self._starting:  # from here on no call starts the producer
            was_open, thread, lifecycle = self._refuse_more(), self._thread, self._inner._lifecycle
        if thread is None or (exit_hooks := lifecycle.exit_hooks) is None:
            return
        try:
            if was_open:
                _close_and_wait(thread, lifecycle, closing, is_interrupted=is_interrupted)
            elif (patience_s := closing.patience_s) is not None and not green.is_in_hub():  # another close is under way
                with unlocked(), contextlib.suppress(TimeoutError):
                    exit_hooks.closed.result(min(patience_s, threading.TIMEOUT_MAX))
        finally:
            if was_open and exit_hooks.closed.done():  # otherwise the exit hooks wait for the close
                self._release_after(lifecycle)

    def _refuse_more(self) -> bool:
        """Stop accepting records. Return whether the producer was open."""
        with self._changed:
            was_open = not isinstance(self._refusal, ClientClosedError)
            self._refusal, self._opening = closed_error(), None
            self._changed.notify_all()
        return was_open

    def _wait_for_close(self) -> None:
        """Wait until a close that another thread or an exit hook has begun is over."""
        lifecycle = self._inner._lifecycle
        if self._thread is not None and isinstance(self._refusal, ClientClosedError) and lifecycle.exit_hooks:
            self._check_may_wait()
            with unlocked():
                lifecycle.exit_hooks.closed.result()
            self._release_after(lifecycle)

    def _release_after(self, lifecycle: ProducerLifecycle) -> None:
        """Give back the background thread, unless the producer was opened again after this life."""
        self._release(unless=lambda: self._inner._lifecycle is not lifecycle)

    # -- at the end of the process: see penstock.client.exits

    def _close_at_exit(self, timeout_s: float, occasion: str) -> None:
        self._refuse_more()
        self._inner._lifecycle.end_within(timeout_s, occasion)

    def _give_up(self, why: str) -> None:
        """Warn of all records without a result. It needs no event loop, and takes no lock."""
        self._refusal, self._opening = closed_error(), None
        if self._inner._lifecycle.state is not State.NEW:
            self._inner._lifecycle.give_up(why)
        else:  # a callback has blocked the loop since before the first `send`
            self._inner._handle.close()
            given_up = counted(len(self._handed), "record", commas=False)
            warn(f"a producer gave up {given_up} that nobody waited for: {why}")


def _close_and_wait(
    thread: EventLoopThread, lifecycle: ProducerLifecycle, closing: Closing, *, is_interrupted: bool
) -> None:
    """Return or raise when the producer has closed.

    A first Ctrl-C makes the close hurry, a second one ends its flush, and a third this wait. sys.exit changes nothing.
    """
    call = thread.submit(lifecycle.close(closing))
    try:
        with unlocked():
            call.result()
    except BaseException as error:
        if call.done() or lifecycle.exit_hooks is None:
            raise
        error.__traceback__ = None  # the wait's frames would only be noise
        closed = lifecycle.exit_hooks.closed
        if isinstance(error, SystemExit):
            with unlocked():
                closed.result()
                call.result()  # a program that has lost records must not report success
            raise
        call.cancel()  # so its failures are logged. It may not have begun
        try:
            if not is_interrupted:
                thread.call_soon(partial(lifecycle.hurry, closing.timeout_s, closing.occasion))
                with unlocked():
                    closed.result()
        finally:
            if not closed.done():
                thread.call_soon(partial(lifecycle.interrupt, closing.occasion))
                with unlocked():
                    closed.result()
        raise
