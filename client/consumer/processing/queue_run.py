"""The shell of process() for a queue: passes jobs to handlers, settles them as the policy says, and ends in order.

Owns `concurrency` tasks. A run ends with `stop`, with the first failure that stops it, or when it is cancelled. Then no
more handlers are called, and unstarted jobs go back. Handlers that are running finish, but asynchronous ones are
cancelled if process() was. A job is put back only after its handler has ended.
"""

import asyncio
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TypeAlias

from penstock.client.checks import between, invalid
from penstock.client.consumer.processing.calls import HandlerInvoker, UnwantedError
from penstock.client.consumer.processing.core import ProcessingCounters, ProcessingStatistics
from penstock.client.consumer.processing.failures import failure_of, report_skipped, stopped_at
from penstock.client.consumer.processing.options import ProcessConfig
from penstock.client.consumer.processing.policies import (
    DeadLetter,
    HandlerError,
    Policy,
    Retry,
    RetryDecision,
    Skip,
    decide,
    end_of,
    reason_of,
)
from penstock.client.consumer.queue.core import AGAIN, DONE, GIVE_UP, UNTOUCHED
from penstock.client.consumer.queue.jobs import Job, Lease
from penstock.client.consumer.queue.options import QueueConfig, QueueNeeds
from penstock.client.consumer.queue.reader import QueueReader
from penstock.client.records import Record
from penstock.client.tasks import cancelled_afterwards, end_tasks
from penstock.protocol import limits
from penstock.protocol.errors import PenstockError

Decode: TypeAlias = Callable[[Record], Awaitable[Record | None]]
TURN_MS = 2
"""How long handlers that never wait may run one after the other. A call needs several turns of the event loop."""
TOO_LONG = "its handler took longer than max_poll_interval_ms"
_LOG = logging.getLogger("penstock.client")


def needs_of(config: QueueConfig, policy: Policy) -> QueueNeeds:
    """Return what a worker with this failure policy needs. Raises InvalidRequestError if no queue can offer it."""
    needs = config.needs
    if isinstance(policy, Retry):
        between("for a queue, attempts", policy.attempts, 1, limits.MAX_DELIVERIES)
        between("for a queue, max_backoff_ms", policy.max_backoff_ms, 0, limits.MAX_JOB_DELAY_MS)
        needs = needs._replace(deliveries=policy.attempts)
    end = end_of(policy)
    if isinstance(end, DeadLetter):
        if end.producer is not None:
            raise invalid("the cluster writes the dead letters of a queue: leave out the producer of DeadLetter")
        if not end.topic or end.topic in config.topics:
            raise invalid(f"the dead-letter topic is {end.topic!r}: name a topic from which the queue takes no jobs")
        needs = needs._replace(dead_letter_topic=end.topic)
    return needs


class _Handling:
    """A job whose handler is running."""

    __slots__ = ("is_counted_lost", "is_on_loop", "is_unwanted", "task")

    def __init__(self, task: "asyncio.Task[None]", *, is_on_loop: bool) -> None:
        self.task = task
        self.is_on_loop = is_on_loop
        """It is a coroutine, and can be cancelled. A thread cannot."""
        self.is_unwanted = False
        self.is_counted_lost = False

    @property
    def is_interrupted(self) -> bool:
        """Whether this run has cancelled the handler."""
        return self.is_unwanted and self.is_on_loop

    def interrupt(self) -> None:
        """Cancel the handler if that can be done."""
        if self.is_on_loop and not self.is_unwanted:
            self.task.cancel()
        self.is_unwanted = True

    def on_awaitable(self) -> bool:
        """A plain handler has returned a coroutine, as a lambda may. Return whether to run it."""
        self.is_on_loop = not self.is_unwanted
        return self.is_on_loop


class JobProcessingLoop:
    """One run of process() for a queue, on one event loop. It is the reader's JobHandlers meanwhile."""

    def __init__(
        self,
        reader: QueueReader,
        config: ProcessConfig,
        make_calls: Callable[[Decode | None], HandlerInvoker],
        decode: Decode | None,
        rng: random.Random,
    ) -> None:
        """Raises InvalidRequestError for settings that no queue can have."""
        if config.commit_interval_ms != ProcessConfig().commit_interval_ms:
            raise invalid("commit_interval_ms cannot be set for a queue: each job is settled when its handler ends")
        self._needs = needs_of(reader.config, config.on_failure)
        self._reader = reader
        self._core = reader.core
        self._config = config
        self._decode = decode
        self._calls = make_calls(None if decode is None else self._decoded)
        self._rng = rng
        self.counters = ProcessingCounters()
        self._running: dict[Lease, _Handling] = {}
        self._idle: deque[asyncio.Future[None]] = deque()
        self._ended = asyncio.Event()
        self._error: BaseException | None = None
        self._turn_ms = 0
        self.finished = asyncio.Event()
        """Is set by the RecordProcessor after the run has ended."""

    @property
    def statistics(self) -> ProcessingStatistics:
        """The counts as they are now."""
        return self.counters.snapshot(len(self._running), self._core.held)

    def stop(self) -> None:
        """End in order: handlers that were called finish, and their jobs are settled."""
        self._ended.set()
        self._core.return_unstarted(self._reader.now_ms())
        self._reader.plan()
        self._wake(len(self._idle))

    def is_within(self) -> bool:
        """Return whether the caller is a handler of this run, or a coroutine that one waits for."""
        task = asyncio.current_task()
        return any(handling.task is task for handling in self._running.values()) or self._calls.are_waiting()

    def is_feeding(self) -> bool:
        """Return False: no task of this run polls."""
        return False

    async def run(self) -> ProcessingStatistics:
        """Run until the end. Raises HandlerError, and errors of taking and settling."""
        self._reader.drive(self, self._needs)
        workers = [asyncio.create_task(self._work()) for _ in range(self._config.concurrency)]
        for task in workers:
            task.add_done_callback(self._task_ended)
        try:
            await self._ended.wait()
            await self._finish(workers)
        except asyncio.CancelledError:
            await self._cancel(workers)
            raise
        finally:
            with cancelled_afterwards():
                self.stop()
                await end_tasks(workers)
                self._reader.drive(None)
                self._calls.close()
        return self.statistics

    # -- the reader's JobHandlers

    def wanted(self, now_ms: int) -> int:
        """See JobHandlers."""
        if self._ended.is_set():
            return 0
        return self._core.wanted(self._config.concurrency - len(self._running), self._config.max_in_flight, now_ms)

    def on_jobs(self) -> None:
        """See JobHandlers."""
        if self._ended.is_set():
            self._core.return_unstarted(self._reader.now_ms())
        self._wake(self._core.unstarted)

    def on_ended(self, lease: Lease) -> None:
        """See JobHandlers."""
        handling = self._running.get(lease)
        if handling is None:
            self.counters.lost += lease.extend_until_ms is not None and not lease.is_over
            return
        if not handling.is_counted_lost:
            handling.is_counted_lost = True
            self.counters.lost += 1
            if lease.is_over:  # else the reader has said it
                why = TOO_LONG if self._is_overdue(lease) else "it could not be extended in time"
                _LOG.warning("the lease of %s is over, and another worker may get it: %s", lease, why)
        if self._config.cancel_lost and not lease.is_settled:
            handling.interrupt()

    def on_error(self, error: BaseException) -> None:
        """See JobHandlers."""
        if self._error is None:
            self._error = error
        self.stop()

    # -- jobs through

    async def _work(self) -> None:
        task, reader, core = asyncio.current_task(), self._reader, self._core
        assert task is not None
        while not self._ended.is_set():
            now_ms = reader.now_ms()
            job = core.first(now_ms) if core.unstarted and reader.is_fit else None
            if job is None:
                await self._sleep()
                continue
            core.start(now_ms, reader.config.max_poll_interval_ms)
            reader.plan()
            await self._handle(job, _Handling(task, is_on_loop=self._calls.is_async))
            former_ms = self._turn_ms
            if reader.now_ms() - former_ms >= TURN_MS:
                await asyncio.sleep(0)
                if self._turn_ms == former_ms:  # the first worker of this turn of the loop
                    self._turn_ms = reader.now_ms()

    async def _sleep(self) -> None:
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._idle.append(turn)
        self._reader.plan()
        await turn

    def _wake(self, count: int) -> None:
        while count > 0 and self._idle:
            turn = self._idle.popleft()
            if not turn.done():
                turn.set_result(None)
                count -= 1

    async def _decoded(self, job: Record) -> Record | None:
        decoded = job if self._decode is None else await self._decode(job)
        if isinstance(job, Job) and (job.lease.is_lost or self._reader.now_ms() >= job.lease.until_ms):
            raise UnwantedError
        return decoded

    async def _handle(self, job: Job, handling: _Handling) -> None:
        lease, task = job.lease, handling.task
        self._running[lease] = handling
        try:
            await self._calls.call(job, handling.on_awaitable)
        except asyncio.CancelledError as error:
            if handling.is_interrupted:
                self._put_back(lease)
            elif not task.cancelling():
                self._on_failure(job, error)  # the handler has raised it itself
            else:
                self._abandon(lease, handling)
                raise
        except (Exception, SystemExit, KeyboardInterrupt) as error:  # noqa: BLE001 - the application's code; see decide
            if handling.is_interrupted or isinstance(error, UnwantedError):  # neither is a failure of the job
                self._put_back(lease)
            else:
                self._on_failure(job, error)
        else:
            self.counters.processed += 1
            self._reader.settle(lease, DONE, self._reader.now_ms())
        finally:
            del self._running[lease]
            if handling.is_interrupted:
                task.uncancel()

    def _put_back(self, lease: Lease) -> None:
        """Put back a job whose handler was cut short. The delivery counts only if the handler is to blame."""
        if self._is_overdue(lease):
            self._reader.settle(lease, AGAIN, self._reader.now_ms(), 0, TOO_LONG)
        else:
            self._reader.settle(lease, UNTOUCHED, self._reader.now_ms())

    def _abandon(self, lease: Lease, handling: _Handling) -> None:
        """The task was cancelled from outside. A thread goes on with its job, so that lease has to run out."""
        if handling.is_on_loop:
            self._put_back(lease)
        else:
            self._core.abandon(lease, self._reader.now_ms())

    def _is_overdue(self, lease: Lease) -> bool:
        return lease.is_over and lease.extend_until_ms is not None and lease.until_ms >= lease.extend_until_ms

    def _on_failure(self, job: Job, error: BaseException) -> None:
        """Carry out the policy. A handler that has settled its job can only stop the run."""
        self.counters.failed += 1
        lease, now_ms, settle = job.lease, self._reader.now_ms(), self._reader.settle
        failure = failure_of(job, job.deliveries, error)
        action = decide(self._config.on_failure, failure, self._rng.random())
        if not isinstance(action, RetryDecision | Skip | DeadLetter):
            settle(lease, UNTOUCHED, now_ms)
            self.on_error(stopped_at(failure, ""))
        elif lease.is_settled or lease.is_lost:
            _LOG.warning("after it was settled or lost: %s", HandlerError(failure))
        elif isinstance(action, RetryDecision):
            self.counters.retried += 1
            settle(lease, AGAIN, now_ms, action.delay_ms, reason_of(failure))
        elif isinstance(action, Skip):
            self.counters.skipped += 1
            settle(lease, DONE, now_ms)
            report_skipped(failure, action.on_skip)
        else:
            self.counters.dead_lettered += 1
            settle(lease, GIVE_UP, now_ms, 0, reason_of(failure))
            text = "given up, for the dead-letter topic %r: %s"
            _LOG.warning(text, action.topic, HandlerError(failure), exc_info=failure.error)

    # -- the end

    async def _cancel(self, workers: "list[asyncio.Task[None]]") -> None:
        """End after a cancellation. Errors are only logged."""
        self.stop()
        for handling in self._running.values():
            handling.interrupt()
        try:
            await self._finish(workers)
        except (PenstockError, HandlerError) as error:
            _LOG.warning("process() was cancelled, and its end failed: %s", error)

    async def _finish(self, workers: "list[asyncio.Task[None]]") -> None:
        """Let handlers that were called finish, and send all settlements. Raises the error that ended the run."""
        await asyncio.wait(workers)
        try:
            await self._reader.release()
        except PenstockError as error:
            if self._error is None:
                raise
            if error is not self._error:
                self._error.add_note(f"jobs that were processed before could not be settled: {error}")
        if self._error is not None:
            raise self._error

    def _task_ended(self, task: "asyncio.Task[None]") -> None:
        if task.cancelled():
            self.stop()
        elif (error := task.exception()) is not None:
            self.on_error(error)
