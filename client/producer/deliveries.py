"""Reports the results of a producer's batches to the application's batch callbacks, record callbacks and futures.

A failure that the program has no other way to see is kept for its sender (see `losses`). An exception in
a callback is logged, and stops nothing here. SystemExit and KeyboardInterrupt are raised afterwards, by the event loop.
A callback that returns a coroutine or a generator has not run: that is logged too, and the records count as having no
callback.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextvars import copy_context
from dataclasses import dataclass
from itertools import count, repeat
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import NamedTuple

from penstock.client import contexts
from penstock.client.errors import error_of
from penstock.client.producer.accumulator import PartitionBatchQueue, PendingBatch, RequestBatch, Waiter
from penstock.client.producer.futures import FailedFuture, has_callback, silence
from penstock.client.producer.losses import UnreportedFailures
from penstock.client.producer.options import OnBatch, OnDelivery
from penstock.client.producer.outputs import Outputs
from penstock.client.producer.record_types import never_runs
from penstock.client.records import NO_LEADER_EPOCH, NO_OFFSET, BatchDelivery, Delivery, DuplicateDelivery
from penstock.protocol.errors import PenstockError
from penstock.v1 import common_pb2
from penstock.v1 import producer_service_pb2 as pb

_LOG = logging.getLogger("penstock.client")
_DURABILITY = {
    common_pb2.DURABILITY_COMMIT: "commit",
    common_pb2.DURABILITY_INTERVAL: "interval",
    common_pb2.DURABILITY_OS: "os",
}
_new_delivery = tuple.__new__  # as Delivery() without keyword arguments, in half the time
_RAISED = BaseException
"""The exceptions that are caught from callbacks, so that the other records still get their results."""
_NOT_RUN = (CoroutineType, GeneratorType, AsyncGeneratorType)
_NOT_ANSWERED = pb.BatchAppended(base_offset=NO_OFFSET, leader_epoch=NO_LEADER_EPOCH)
_UNHEARD = sentinel("_UNHEARD")
"""Stands for the result of a callback that has not run."""


class FutureSetter:
    """The client's own callback that completes a blocking producer's future. It needs no scopes of Sentry.

    For a failure it returns a FailedFuture.
    """

    __slots__ = ()


@dataclass(eq=False, slots=True)
class NoLingerCallback:
    """The callback of a record whose caller waits for the delivery. So the batch does not linger."""

    settle: OnDelivery
    is_settled: bool = False

    def __call__(self, delivery: Delivery | None, error: PenstockError | None) -> object:
        """Pass the result on, and return what that returns."""
        self.is_settled = True
        return self.settle(delivery, error)


class _BatchPart(NamedTuple):
    """The records of a PendingBatch that have one request id, and so a result of their own."""

    lane: PartitionBatchQueue
    waiters: list[Waiter]
    record_count: int
    stamps: list[int]
    outputs_by_record: list[Outputs | None]
    has_waiters: bool = True
    requests: Sequence[RequestBatch] = ()


_Told = PendingBatch | _BatchPart


class DeliveryReporter:
    """The part of a producer that passes the result of each batch to callbacks and futures."""

    def __init__(
        self, on_batch: OnBatch | None, raised: Callable[[BaseException], None], *, are_observed: bool = False
    ) -> None:
        """`raised` is called with the exceptions of callbacks.

        `are_observed` means that the end of the transaction reports all failures, so no warnings are needed.
        """
        self._on_batch = on_batch
        self._raised = raised
        self._context = copy_context()
        """The context in which the producer was opened. Each call of a callback gets a copy."""
        self._are_observed = are_observed
        self.losses = UnreportedFailures()

    def tell(
        self,
        batch: _Told,
        answer: pb.BatchAppended | pb.RequestResults | None,
        error: PenstockError | None,
        *,
        append_time: bool,
    ) -> None:
        """Report the result of a batch. Without an answer and an error, it was sent with acks none."""
        if isinstance(answer, pb.RequestResults):
            stamps, outputs = batch.stamps, batch.outputs_by_record
            for request, result in zip(batch.requests, answer.results, strict=True):
                waiters = batch.waiters[request.records]
                part = _BatchPart(batch.lane, waiters, len(waiters), stamps[request.records], outputs[request.records])
                refusal = error_of(result.error) if result.HasField("error") else None
                self.tell(part, None if refusal else result.appended, refusal, append_time=append_time)
            _release_waiters(batch)
            return
        is_told = self._on_batch is not None and self._tell_batch(self._on_batch, batch, answer, error)
        if error is not None:
            for waiter, sent_as in zip(batch.waiters, batch.outputs_by_record, strict=True):
                if waiter is not None or not is_told:
                    self.refuse(waiter, error, sent_as, is_told=is_told)
            _release_waiters(batch)
        else:
            self._tell_success(batch, _NOT_ANSWERED if answer is None else answer, append_time=append_time)

    def refuse(self, waiter: Waiter, error: PenstockError, outputs: Outputs | None, *, is_told: bool = False) -> None:
        """Report the failure of one record. `is_told` says that the batch callback has got it."""
        is_reported = is_told or self._are_observed
        if isinstance(waiter, asyncio.Future):
            is_followed = waiter.done() or has_callback(waiter)
            if not waiter.done():
                waiter.set_exception(error)
            if is_reported:
                silence(waiter)
            else:
                self.losses.watch(FailedFuture(waiter, error, is_followed), outputs)
            return
        result = self._call("a delivery callback", waiter, None, error) if callable(waiter) else _UNHEARD
        if result is _UNHEARD and not self._are_observed:
            self.losses.add(error, outputs)
        elif isinstance(result, FailedFuture) and not is_reported:
            self.losses.watch(result, outputs)

    def _tell_success(self, batch: _Told, answer: pb.BatchAppended, *, append_time: bool) -> None:
        if not batch.has_waiters:
            return
        base = answer.base_offset
        offsets = repeat(NO_OFFSET) if base == NO_OFFSET else count(base)
        stamps = repeat(answer.append_time_ms) if append_time else batch.stamps
        topic, partition, epoch = batch.lane.topic, batch.lane.partition, answer.leader_epoch
        waiter_type: type = type(None)
        is_callback, new_context = False, self._context.copy
        fields = zip(repeat(topic), repeat(partition), offsets, stamps, repeat(epoch), strict=False)
        deliveries = map(_new_delivery, repeat(DuplicateDelivery if answer.duplicate else Delivery), fields)
        for waiter, delivery in zip(batch.waiters, deliveries, strict=False):
            if waiter is None:
                continue
            if type(waiter) is not waiter_type:  # checked once for waiters of one type
                waiter_type = type(waiter)
                is_callback = callable(waiter) and not isinstance(waiter, asyncio.Future)
                is_own = isinstance(waiter, FutureSetter)
                new_context = self._context.copy if is_own else contexts.fresh_from(self._context)
            if is_callback:  # as in _call, without the cost of its call
                try:
                    if (result := new_context().run(waiter, delivery, None)) is not None:
                        self._has_run("a delivery callback", result)
                except _RAISED as raised:
                    self._log("a delivery callback raised", raised)
            elif isinstance(waiter, asyncio.Future) and not waiter.done():
                waiter.set_result(delivery)

    def _tell_batch(
        self, on_batch: OnBatch, batch: _Told, answer: pb.BatchAppended | None, error: PenstockError | None
    ) -> bool:
        appended = _NOT_ANSWERED if answer is None else answer
        delivery = BatchDelivery(
            batch.lane.topic,
            batch.lane.partition,
            appended.base_offset,
            batch.record_count,
            appended.append_time_ms,
            appended.leader_epoch,
            _DURABILITY.get(appended.durability, ""),
            appended.duplicate,
            error,
        )
        return self._call("the batch callback", on_batch, delivery) is not _UNHEARD

    def _call(self, name: str, callback: Callable[..., object], *arguments: object) -> object:
        """Call a callback, and return its result, or _UNHEARD if it has not run."""
        try:
            result = contexts.fresh(self._context).run(callback, *arguments)
        except _RAISED as raised:
            self._log(f"{name} raised", raised)
            return None
        return result if self._has_run(name, result) else _UNHEARD

    def _has_run(self, name: str, result: object) -> bool:
        if isinstance(result, _NOT_RUN):
            self._log(f"{name} has not run", never_runs(name))
            return False
        return True

    def _log(self, what: str, raised: BaseException) -> None:
        if isinstance(raised, SystemExit | KeyboardInterrupt):
            asyncio.get_running_loop().call_soon(_raise, raised)
        else:
            _LOG.error(what, exc_info=raised)
        self._raised(raised)


def _release_waiters(batch: _Told) -> None:
    """Let go of the futures, so that they do not seem to be kept. The list's length stays the count of records."""
    batch.waiters[:] = [None] * len(batch.waiters)


def _raise(error: BaseException) -> None:
    raise error
