"""One run of `Consumer.process` for partitions: polls records, and commits those that are done.

`RecordScheduler` makes the decisions, `HandlerRun` calls the handlers, and this module does the other IO. It owns one
task that polls, one that commits, and one for the failures of outputs. A record is committed only after it is done. A
run ends with `stop`, with the first failure that stops it, or when it is cancelled. What is done is then committed, and
the consumer's position is the first record that is not done. Unless the run has failed, the finished records after it
are remembered for the next.

In names, `work` is an InFlightRecord, `progress` tracks its partition, and *feeding* is polling. The *free slots* are
how many more records `max_in_flight` allows. To *cut* a partition is to call no more handlers for it.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from penstock.client import contexts
from penstock.client.clock import Clock
from penstock.client.consumer.finished import Finished
from penstock.client.consumer.listener import RevocationDrainer
from penstock.client.consumer.processing.calls import HandlerInvoker
from penstock.client.consumer.processing.core import (
    NEVER_MS,
    CommitPositionTracker,
    InFlightRecord,
    ProcessingLimits,
    ProcessingStatistics,
    RecordScheduler,
)
from penstock.client.consumer.processing.failures import FailurePolicyExecutor
from penstock.client.consumer.processing.handler_run import WAKE_AT_ONCE, Attempt, Cause, HandlerRun, Phase
from penstock.client.consumer.processing.options import ProcessConfig
from penstock.client.consumer.processing.policies import RetryDecision
from penstock.client.consumer.processing.stops import is_in_signal_handler
from penstock.client.errors import CommitFailedError
from penstock.client.producer import outputs, senders
from penstock.client.producer.output_watcher import LAST_WAIT_MS, OutputWatcher, is_awaited
from penstock.client.producer.senders import HandlerCall
from penstock.client.records import CommitPoint, Record, TopicPartition
from penstock.protocol.errors import PenstockError

TICK_S = 0.25
"""How long a poll waits. Also the time between polls while there is no free slot for a record."""
POLL_RECORDS = 500
TURN_MS = 10
"""How long handlers that never wait may run one after the other before other tasks get a turn."""
GAPS_MS = 2_000
"""For so long after a stop or a revocation, records are begun that lie before one that was begun. Then the offset alone
says what is done, also to readers that know no notes. A handler's own stop has half of the rebalance timeout: programs
stop at their last record, and expect the earlier ones to be done."""
UNNOTED_GAPS_MS = 30_000
"""The same without a group. A program that keeps the positions itself has nowhere to keep a note."""
POLICY_MS = 4_000
"""How long a stop or a revocation waits for a dead letter that is being written."""
_POLICY_APPLIES = (Exception, SystemExit, KeyboardInterrupt, asyncio.CancelledError)
_LOG = logging.getLogger("penstock.client")


class RecordSource(Protocol):
    """The methods of a consumer that process() uses."""

    @property
    def group(self) -> str:
        """The name of the group. If it is empty, there is no group and nothing is committed."""

    @property
    def rebalance_timeout_ms(self) -> int:
        """How long a partition may take to be given up."""

    @property
    def max_poll_interval_ms(self) -> int:
        """How long a handler may take."""

    async def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        """Return records. With `max_records` 0 only tell the group that the application is alive.

        Raises errors of partitions.
        """

    async def commit(self, points: Mapping[TopicPartition, CommitPoint]) -> None:
        """Commit these offsets. Return when they are durable. Raises PenstockError."""

    def move(self, partition: TopicPartition, offset: int) -> None:
        """Read from `offset` on, if the partition is assigned. Records from there on count as not given out."""

    def assignment(self) -> Sequence[TopicPartition]:
        """Return the partitions that are being read."""

    def pause(self, partition: TopicPartition) -> None:
        """Give out no records of this partition until `resume`. Does nothing if it is not assigned."""

    def resume(self, partition: TopicPartition) -> None:
        """End a pause that `pause` began."""

    def drive(self, drainer: RevocationDrainer | None) -> None:
        """Let this drainer finish records before partitions are given up. None removes the drainer."""


class FinishedRecords(Protocol):
    """The consumer's memory of the records that are finished although an earlier one of their partition is not."""

    def among(self, records: Sequence[Record]) -> Mapping[TopicPartition, Finished]:
        """Return those to leave out of the records of this poll, for the partitions that have any."""

    def discard(self, partitions: Iterable[TopicPartition]) -> None:
        """Forget those of these partitions."""

    def remember(self, partition: TopicPartition, finished: Finished, last_offset: int) -> None:
        """Replace what is known up to `last_offset`."""

    def noted(self, partition: TopicPartition, point: CommitPoint, *, is_due: bool) -> CommitPoint | None:
        """Return the point that adds or removes a note, or None. `is_due` says that it is committed in any case."""


class _RecordAttempt(Attempt):
    """An attempt at a record of a partition."""

    __slots__ = ("work",)
    work: InFlightRecord


class ProcessingLoop(HandlerRun[_RecordAttempt]):
    """One run of process() for partitions. It is the consumer's RevocationDrainer meanwhile."""

    def __init__(
        self,
        source: RecordSource,
        config: ProcessConfig,
        calls: HandlerInvoker,
        failures: FailurePolicyExecutor,
        clock: Clock,
        finished: FinishedRecords | None = None,
    ) -> None:
        super().__init__(config, calls, clock.monotonic_ms, TURN_MS)
        self._source = source
        self._failures = failures
        self._clock = clock
        self._finished = finished
        failures.counters = self.counters
        self._core = RecordScheduler(ProcessingLimits(config.max_in_flight, config.keyless))
        self._feeding: asyncio.Task[None] | None = None
        self._gaps_end_ms = NEVER_MS
        """Until when a stop begins records that lie before one that was begun. It only comes forward."""
        what_waits = f"process() of group {source.group!r} waits" if source.group else "process() waits"
        self._watcher = OutputWatcher(what_waits, self._on_outputs, self._now_ms, self._lock)
        """It has the calls of the handlers that have returned, until their outputs have results."""
        self._unstored: deque[tuple[HandlerCall, PenstockError]] = deque()
        """The calls that wait for the policy, because an output has failed."""
        self._has_unstored = asyncio.Event()

    @property
    def statistics(self) -> ProcessingStatistics:
        """See HandlerRun."""
        return self.counters.snapshot(len(self._attempts), self._core.in_flight)

    def stop(self, work: InFlightRecord | None = None) -> None:
        """See HandlerRun. `work` is the record whose handler calls this."""
        wanted_ms = GAPS_MS if self._source.group else UNNOTED_GAPS_MS
        if work is not None and work in self._core.running:
            self._core.note_stop(work)
            wanted_ms = NEVER_MS
        self._gaps_end_ms = min(self._gaps_end_ms, self._gaps_until_ms(wanted_ms))
        super().stop()
        self._loop.call_soon_threadsafe(self._notify)

    def is_feeding(self) -> bool:
        """See HandlerRun."""
        return asyncio.current_task() is self._feeding

    def on_seek(self, partition: TopicPartition, offset: int, caller: InFlightRecord | None) -> int:
        """Note a seek, by the handler of `caller` if there is one. Return the offset at which reading goes on."""
        with self._lock:
            offset = self._core.seek(partition, offset, caller)
        self._notify()
        return offset

    @property
    def _has_deadline(self) -> bool:
        return self._config.stop_timeout_ms is not None

    def _begin(self) -> None:
        self._source.drive(self)
        self._feeding = self._spawn(self._feed())
        self._spawn(self._commit_often())
        self._spawn(self._apply_policy_to_unstored())

    # -- polling records

    async def _feed(self) -> None:
        while not self._is_stopping:
            await self._permit.locked(self._poll())

    async def _poll(self) -> None:
        core, min_free_slots = self._core, max(1, self._config.max_in_flight // 4)
        if core.free_slots < min_free_slots:
            await self._until(lambda: core.free_slots >= min_free_slots or self._is_stopping, TICK_S)
        self._balance()
        if self._is_stuck():
            await self._until(lambda: self._is_stopping, TICK_S)
            return
        free_slots = core.free_slots
        records = await self._source.poll(max(0, min(free_slots, POLL_RECORDS)), TICK_S if free_slots > 0 else 0)
        finished = self._finished.among(records) if records and self._finished is not None else None
        core.add_records(records, self._now_ms(), finished)
        if self._phase >= Phase.STOPPING:  # they may be the first of their partition
            core.drain(core.partitions)
        self._wake(len(records))

    def _balance(self) -> None:
        """Pause partitions that take up the slots of others, and resume them later."""
        assigned = len(self._source.assignment())
        for partition in self._core.set_aside(self._clock.monotonic_ms(), assigned):
            self._source.pause(partition)
        for partition in self._core.take_back(assigned):
            self._source.resume(partition)

    def _is_stuck(self) -> bool:
        """Return whether a handler has been running for so long that polling must end, so that the group notices.

        The limit is half of max_poll_interval_ms, because the coordinator counts the interval from the last poll. So a
        handler that takes at most max_poll_interval_ms never costs the membership, and one that takes 1.5 times as long
        always does.
        """
        began_ms = self._core.oldest_begun_ms
        limit_ms = self._source.max_poll_interval_ms / 2
        return bool(self._source.group) and began_ms is not None and self._clock.monotonic_ms() - began_ms > limit_ms

    # -- handling records

    def _next(self, task: asyncio.Task[None], now_ms: int) -> _RecordAttempt | None:
        core = self._core
        if now_ms > self._gaps_end_ms:
            core.cut(core.partitions)
        work = core.next(now_ms)
        if work is None:
            return None
        attempt = _RecordAttempt(work.record, task, work)
        attempt.work = work
        return attempt

    def _after_next(self) -> None:
        if self._idle and (self._core.has_ready or self._core.next_due_ms is not None):
            self._wake(1 if self._calls.is_async else WAKE_AT_ONCE)

    def _enter(self, attempt: _RecordAttempt) -> bool:
        senders.current.set(attempt.call)
        return True

    def _on_idle(self) -> float | None:
        if not self._attempts and self._core.free_slots <= 0:  # no further record can join the batches
            self._watcher.end_linger()
        due_ms = self._core.next_due_ms
        return None if due_ms is None else (due_ms - self._now_ms()) / 1000

    def _on_done(self, attempt: _RecordAttempt, now_ms: int) -> None:
        if not attempt.work.progress.is_lost:
            self.counters.processed += 1
        call = attempt.call
        call.is_shared = False
        if call.pending or call.failure is not None or call.further:
            self._core.pass_on(attempt.work, now_ms)
            self._watcher.watch(call if call.pending or not call.further else call.further[0], call)
        else:
            self._core.finish(attempt.work, now_ms)

    def _on_outputs(self, calls: list[HandlerCall]) -> None:
        now_ms, finish = self._now_ms(), self._core.finish
        stored = [call for call in calls if not (call.pending or call.further or call.failure) or self._is_stored(call)]
        for call in reversed(stored):  # so the position of a partition moves once
            finish(call.input, now_ms)
        self._after_next()
        self._notify()

    def _is_stored(self, call: HandlerCall) -> bool:
        """Return True, or else wait on, or leave the call to the policy."""
        sent = call.outputs
        if (awaited := next(filter(is_awaited, sent), None)) is not None:
            self._watcher.watch(awaited, call)
        elif failures := outputs.unseen_failures(sent):
            self._unstored.append((call, failures[0].error))
            self._has_unstored.set()
        else:
            return True
        return False

    async def _apply_policy_to_unstored(self) -> None:
        while True:
            await self._has_unstored.wait()
            await self._permit.locked(contexts.run_in(contexts.fresh(), self._on_unstored(*self._unstored[0])))

    async def _on_unstored(self, call: HandlerCall, error: PenstockError) -> None:
        for one in call.outputs:
            one.report()
        self.counters.processed -= not call.input.progress.is_lost
        if not await self._on_failure(call.input, error):
            self._core.forget(call.input)
        self._unstored.popleft()
        if not self._unstored:
            self._has_unstored.clear()
        self._after_next()
        self._notify()

    async def _on_raised(self, attempt: _RecordAttempt, error: BaseException) -> None:
        try:
            if attempt.cause is None:
                await self._on_failure(attempt.work, error)
            elif attempt.cause is Cause.TASK_CANCELLED:
                self._on_task_cancelled(attempt)
        finally:
            self._core.give_up(attempt.work)  # does nothing if the record is done or postponed

    async def _on_failure(self, work: InFlightRecord, error: BaseException) -> bool:
        """Carry out the policy, unless the record comes again in any case. Return whether the core has its outcome."""
        self.counters.failed += 1
        if not isinstance(error, _POLICY_APPLIES):
            self._fail(error)
        if work.progress.is_lost or self._error is not None:
            return False
        if work.is_replaced:
            self._core.forget(work)
            return True
        outcome = await self._failures.settle(work.record, work.attempts, error)
        if isinstance(outcome, RetryDecision):
            self._core.repeat(work, self._now_ms() + outcome.delay_ms)  # `_next` returns it again
        elif outcome is None:
            self._core.finish(work, self._now_ms())
        else:
            self._fail(outcome)
            return False
        return True

    # -- the consumer's RevocationDrainer

    @property
    def is_stopping(self) -> bool:
        """See RevocationDrainer."""
        return self._is_stopping

    async def drain(self, partitions: tuple[TopicPartition, ...]) -> Mapping[TopicPartition, CommitPoint]:
        """See RevocationDrainer."""
        return await self._permit.locked(self._drain(partitions))

    async def _drain(self, partitions: tuple[TopicPartition, ...]) -> Mapping[TopicPartition, CommitPoint]:
        until_ms = self._gaps_until_ms(GAPS_MS)
        ending = self._core.drain(partitions, until_ms)
        await self._drained(ending, until_ms)
        points = self._core.to_commit(_not_lost(ending))
        points |= self._noted(points, ending)
        self._core.lose(_not_lost(ending))
        return points

    def _gaps_until_ms(self, wanted_ms: int) -> int:
        return self._now_ms() + min(wanted_ms, self._source.rebalance_timeout_ms // 2)

    def _are_gaps_settled(self, ending: Sequence[CommitPositionTracker]) -> bool:
        return self._phase >= Phase.OVERDUE or self._core.is_drained(_not_lost(ending))

    async def _drained(self, ending: Sequence[CommitPositionTracker], gaps_end_ms: int) -> None:
        """Wait until no record of these partitions is under way, or the run is overdue."""

        def awaited() -> list[_RecordAttempt]:
            attempts = () if self._phase >= Phase.OVERDUE else self._attempts
            return [one for one in attempts if one.work.progress in trackers and not one.work.progress.is_lost]

        trackers, began_ms = set(ending), self._now_ms()
        running = awaited()
        await self._until(lambda: self._are_gaps_settled(ending), (gaps_end_ms - began_ms) / 1000)
        self._core.cut(_not_lost(ending))
        await self._until(lambda: all(one.ended_ms is not None for one in awaited()), None)
        until_ms = max([began_ms, *(one.ended_ms for one in running if one.ended_ms is not None)]) + POLICY_MS
        await self._until(lambda: not awaited(), (until_ms - self._now_ms()) / 1000)
        for attempt in awaited():
            _LOG.warning("the dead letter of %s-%d offset %d takes too long: it comes again", *attempt.record[:3])
            attempt.interrupt(Cause.DEADLINE)
        await self._until(lambda: not awaited(), None)
        await self._await_outputs(trackers)

    async def _await_outputs(self, trackers: set[CommitPositionTracker]) -> None:
        def storing() -> list[HandlerCall]:
            calls = [*self._watcher.items, *(call for call, _ in self._unstored)]
            return [call for call in calls if call.input.progress in trackers and not call.input.progress.is_lost]

        self._watcher.end_linger()
        await self._until(lambda: self._phase >= Phase.OVERDUE or not storing(), LAST_WAIT_MS / 1000)
        if left := storing():
            _LOG.warning("%d records come again, because what their handlers have sent is not stored yet", len(left))

    def lost(self, partitions: tuple[TopicPartition, ...]) -> None:
        """See RevocationDrainer."""
        with self._lock:
            running = set(self._core.lose(partitions))
            self.counters.lost += len(running)
            if self._config.cancel_lost:
                for attempt in self._attempts:
                    if attempt.work in running:
                        attempt.interrupt(Cause.LOST)
        self._notify()

    # -- commits

    async def _commit_often(self) -> None:
        while True:
            await self._clock.sleep_ms(self._config.commit_interval_ms)
            try:
                await self._permit.locked(self._save())
            except PenstockError as error:
                _LOG.warning("a commit of processed records failed and is tried again: %s", error)

    async def _save(self) -> None:
        points = self._core.to_commit()
        try:
            if self._source.group and (noted := points | self._noted(points, self._core.ending)):
                await self._source.commit(noted)
        except CommitFailedError as error:  # the other offsets were committed, and may be committed again
            _LOG.warning("another member will process some records again: %s", error)
        else:
            self._core.committed(points)

    def _noted(
        self, due: Mapping[TopicPartition, CommitPoint], ending: Sequence[CommitPositionTracker]
    ) -> dict[TopicPartition, CommitPoint]:
        """Return points with a note for those of these partitions that have finished records beyond their position."""
        if self._finished is None:
            return {}
        self._remember(ending)
        points = {
            one.partition: self._finished.noted(one.partition, one.point, is_due=one.partition in due)
            for one in ending
            if not one.is_lost
        }
        return {partition: point for partition, point in points.items() if point is not None}

    def _remember(self, ending: Sequence[CommitPositionTracker]) -> None:
        if self._finished is None:
            return
        if self._error is not None:  # whoever repairs the failure may count on all records from the offset on
            self._finished.discard(_not_lost(ending))
            return
        for progress in ending:
            if not progress.is_lost:
                self._finished.remember(progress.partition, progress.finished, progress.last_offset)

    # -- the end

    def _take_no_more(self) -> int | None:
        self._core.drain(self._core.partitions, self._gaps_end_ms)
        return self._config.stop_timeout_ms

    def _halt(self) -> None:
        super()._halt()
        with self._lock:
            self._core.cut(self._core.partitions)
        self._notify()

    def _cancel(self) -> None:
        super()._cancel()
        if self._feeding is not None:
            self._feeding.cancel()

    async def _await_handlers(self) -> None:
        def ms_to_spare() -> int:
            """Only the longer limits leave some, until another stop comes."""
            return self._gaps_end_ms - GAPS_MS - self._now_ms()

        core = self._core
        await self._until(lambda: ms_to_spare() <= 0 or self._are_gaps_settled(core.ending), ms_to_spare() / 1000)
        await self._drained(core.drain(core.partitions, self._gaps_end_ms), self._gaps_end_ms)
        if self._feeding is not None:
            await asyncio.wait([self._feeding])  # it ends soon, but it may be running a listener

    def _on_abandoned(self, attempt: _RecordAttempt) -> None:
        """The record stays under way, and so holds its key and its partition's position."""

    def _on_deadline(self) -> None:
        super()._on_deadline()
        self._core.cut(self._core.partitions)
        if self._attempts:
            text = "%d handlers have not ended within stop_timeout_ms: their records come again"
            _LOG.warning(text, len(self._attempts))

    async def _close(self) -> None:
        self._watcher.take_all()
        self._rewind()
        self._source.drive(None)
        await self._failures.close()

    def _rewind(self) -> None:
        """Move the consumer to the first record of each partition that is not done, so that no commit skips it."""
        self._remember(self._core.ending)
        for partition, offset in self._core.positions().items():
            try:
                self._source.move(partition, offset)
            except PenstockError as error:
                _LOG.warning("%s-%d cannot be read again from offset %d: %s", *partition, offset, error)
        self._core.lose(self._core.partitions)


def work_of_caller() -> InFlightRecord | None:
    """Return the record whose handler calls this, itself or through something that has inherited its context."""
    work = senders.input_of_caller()
    return work if isinstance(work, InFlightRecord) and not is_in_signal_handler() else None


def _not_lost(ending: Sequence[CommitPositionTracker]) -> list[TopicPartition]:
    """Return the partitions that were not lost meanwhile. A lost one may have been assigned again, and then goes on."""
    return [progress.partition for progress in ending if not progress.is_lost]
