"""The producer's ledger: which of its records have no result yet, and the one function that gives them one.

An "entry" is a batch, or a single record that is in none. It is open from when the producer accepts it until `settle`,
or until `move` passes its record on to a batch. Entries are numbered by the flushes before them, so a record that joins
a batch costs nothing here. A flush waits until no entry with its number or a lower one is open, wherever that waits.
An open entry is also pending in the `Outputs` of its records, for which the commits of their inputs wait.

Invariants: each entry is settled once. A batch's number is not above that of any of its records. Used from one event
loop, except for `unsettled_records`. The ledger never sends anything.
"""

import asyncio
from collections import defaultdict
from typing import Protocol

from penstock.client.producer.accumulator import PendingBatch, Waiter
from penstock.client.producer.deliveries import DeliveryReporter
from penstock.client.producer.options import ProducerConfig
from penstock.client.producer.outputs import Outputs, numbers, settle_all
from penstock.client.producer.transaction_manager import OngoingTransaction
from penstock.client.producer.transaction_outcomes import callback_failure
from penstock.protocol.errors import PenstockError
from penstock.v1 import producer_service_pb2 as pb


class SingleRecord:
    """The entry of a record that is in no batch."""

    __slots__ = ("outputs", "waiter")
    record_count = 1

    def __init__(self, waiter: Waiter) -> None:
        self.waiter = waiter
        self.outputs: Outputs | None = None

    def belongs_to(self, outputs: Outputs) -> None:
        """Make the record pending in these outputs."""
        outputs.pending += 1
        self.outputs = outputs
        if outputs.pending == 1 and outputs.number <= numbers.sealed:
            outputs.enlist()


def begin_run(batch: PendingBatch, outputs: Outputs) -> None:
    """Make the batch pending in these outputs, to which its records belong from the last one on."""
    if batch.outputs is outputs:
        return
    run = len(batch.waiters) - 1, outputs
    outputs.pending += 1
    batch.outputs = outputs
    batch.output_runs.append(run)
    if outputs.readers and outputs.pending == 1 and outputs.number <= numbers.sealed:
        outputs.enlist()


type Entry = PendingBatch | SingleRecord


class RecordIntake(Protocol):
    """The queue in which records from other threads wait to be entered, in order. A blocking producer has one."""

    def _queued_records(self) -> int:
        """Return how many records are in the queue. Any thread may call it."""

    async def _drained(self) -> None:
        """Return when the records that are in the queue now were entered or refused."""


# ruff: noqa: SLF001 - the intake is a public class, and applications must not call these methods


class RecordLedger:
    """The open entries of one producer, and the flushes that wait for them."""

    def __init__(self, config: ProducerConfig) -> None:
        self.deliveries = DeliveryReporter(config.on_batch, self._callback_raised, are_observed=config.is_transactional)
        self.transaction: OngoingTransaction | None = None
        """With a transactional id: the transaction that records belong to now."""
        self.intake: RecordIntake | None = None
        self._number = 0
        """The number of new entries. Each flush raises it."""
        self._open: dict[Entry, int] = {}
        self._counts: defaultdict[int, int] = defaultdict(int)
        """How many open entries have each number, the lowest number first. No count is zero."""
        self._flushes: dict[int, asyncio.Future[None]] = {}
        """The waiting flushes by their numbers, the lowest first."""

    def enter(self, entry: Entry) -> None:
        """Open an entry, unless it is open."""
        if entry not in self._open:
            self._open[entry] = self._number
            self._counts[self._number] += 1

    def move(self, record: SingleRecord, batch: PendingBatch) -> bool:
        """Close the entry of a record that has joined this batch. Return whether a flush waits for the record."""
        self.enter(record)  # a signal handler may have raised in the `send` of the one or the other
        self.enter(batch)
        number, own = self._open[record], self._open[batch]
        if number < own:  # the two exchange their numbers, so the counts stay right
            self._open[batch], self._open[record] = number, own
        self._close(record)  # this ends no flush, since the batch is open
        _settle_outputs(record)
        return bool(self._flushes) and number <= next(reversed(self._flushes))

    def settle(
        self,
        entry: Entry,
        answer: pb.BatchAppended | pb.RequestResults | None,
        error: PenstockError | None,
        *,
        append_time: bool = False,
    ) -> None:
        """Close an entry, and give each of its records its result. This is the only way to a future or callback."""
        self._close(entry)
        try:
            if self.transaction is not None and error is None:
                self.transaction.records += entry.record_count
            elif self.transaction is not None and error is not None:
                self.transaction.fail(error)  # also if the leader says "fenced": only the coordinator knows why
            if not isinstance(entry, SingleRecord):
                self.deliveries.tell(entry, answer, error, append_time=append_time)
            elif error is not None:
                self.deliveries.refuse(entry.waiter, error, entry.outputs)
        finally:
            _settle_outputs(entry)
            self._end_flushes()  # last, so that a flush goes on after all who wait for these results

    def queued_records(self) -> int:
        """Return the number of records in the intake."""
        return 0 if self.intake is None else self.intake._queued_records()

    def unsettled_records(self) -> int:
        """Return the number of accepted records without a result. In another thread it may be slightly off."""
        return self.queued_records() + sum(entry.record_count for entry in list(self._open))

    async def entered(self) -> None:
        """Return when each record that was accepted so far has an entry or a result."""
        if self.intake is not None:
            await self.intake._drained()

    async def settled(self) -> None:
        """Return when the entries that are open now are settled. Later records do not prolong the wait."""
        if not self._open:
            return
        number, self._number = self._number, self._number + 1
        flush = self._flushes[number] = asyncio.get_running_loop().create_future()
        try:
            await flush
        finally:
            self._flushes.pop(number, None)

    def _close(self, entry: Entry) -> None:
        number = self._open.pop(entry, None)
        if number is None:  # a record that is refused as it leaves the intake
            return
        self._counts[number] -= 1
        if not self._counts[number]:
            del self._counts[number]

    def _end_flushes(self) -> None:
        lowest_open = next(iter(self._counts), self._number)
        while self._flushes and (number := next(iter(self._flushes))) < lowest_open:
            if not (flush := self._flushes.pop(number)).done():
                flush.set_result(None)

    def _callback_raised(self, error: BaseException) -> None:
        """Fail the open transaction, if any: the callback that raised may have left a record unsent."""
        if self.transaction is not None:
            self.transaction.fail(callback_failure(error))


def _settle_outputs(entry: Entry) -> None:
    if isinstance(entry, PendingBatch):
        runs, entry.output_runs = entry.output_runs, []
        settle_all(runs)
    elif (outputs := entry.outputs) is not None:
        entry.outputs = None
        outputs.settle()
