"""One run of `Consumer.process` for a queue: passes jobs to handlers, settles them, and ends gracefully.

A job is a record that is leased to this worker, as in Kafka's share groups. To *settle* it is to report it as done, to
be delivered again, or given up. A job is given up after a number of *attempts*, unless it holds its key in an ordered
queue. A delivery is no attempt if it is settled as UNTOUCHED, or lost with its worker.

`HandlerRun` calls the handlers, and this module owns the timer of their time limits. A run ends with `stop`, with the
first failure that stops it, or when it is cancelled. Then no more handlers are called, and unstarted jobs go back.

Invariants:

- A delivery is an attempt if its handler has failed or has taken too long, whatever happens to the run. The exception
  is a handler that exits (see `_stop_at`).
- A job keeps its lease while its handler runs and until what that has sent is stored, unless it is given up or the
  handler is left behind at the end.
- No job runs twice at a time in this process.
"""

import asyncio
import inspect
import logging
import random
import sys
import traceback
from contextvars import Context
from enum import IntEnum

from penstock.client.checks import between, invalid
from penstock.client.consumer.processing.calls import HandlerInvoker, UnwantedError
from penstock.client.consumer.processing.core import ProcessingStatistics
from penstock.client.consumer.processing.failures import failure_of, report_skipped, stopped_at
from penstock.client.consumer.processing.handler_run import Attempt, Cause, HandlerRun, Phase
from penstock.client.consumer.processing.options import CLEANUP_MS, ProcessConfig
from penstock.client.consumer.processing.policies import (
    DeadLetter,
    DefaultEnd,
    Failure,
    HandlerError,
    Policy,
    Retry,
    RetryDecision,
    Skip,
    decide,
    delay_after,
    end_of,
    for_queue,
    is_last_attempt,
    names_attempts,
    reason_of,
)
from penstock.client.consumer.queue.core import AGAIN, DONE, GIVE_UP, NEVER_MS, UNTOUCHED
from penstock.client.consumer.queue.jobs import Job, Lease
from penstock.client.consumer.queue.options import QueueConfig, QueueNeeds
from penstock.client.consumer.queue.reader import QueueReader
from penstock.client.producer import senders
from penstock.client.producer.output_watcher import LAST_WAIT_MS
from penstock.client.producer.outputs import numbers
from penstock.protocol import limits
from penstock.protocol.errors import PenstockError

TURN_MS = 2
"""How long handlers that never wait may keep the event loop. It is short, as each RPC needs several turns."""
TOO_LONG = "its handler took longer than job_timeout_ms"
STOP_TIMEOUT_MS = 25_000
"""The default of `stop_timeout_ms`. Kubernetes kills a program 30 s after SIGTERM."""
HUNG_TIMEOUTS = 3
"""A handler that cannot be cancelled counts as hung after this many times `job_timeout_ms`. A slow one has ended by
then."""
LOOK_S = 0.1
"""How often running handlers are checked for their timeout."""
_in_handlers: dict[tuple[object, ...], object] = {}
"""The attempts whose handlers run in this process, by job, also in threads that an earlier run has left behind."""
_LOG = logging.getLogger("penstock.client")


def needs_of(config: QueueConfig, policy: Policy) -> QueueNeeds:
    """Return what a worker with this failure policy needs. Raises InvalidRequestError if no queue can offer it."""
    needs, end = config.needs, end_of(policy)
    if isinstance(policy, Retry):
        between("for a queue, attempts", policy.attempts, 1, limits.MAX_DELIVERIES)
        between("for a queue, max_backoff_ms", policy.max_backoff_ms, 0, limits.MAX_JOB_DELAY_MS)
        if names_attempts(policy) or not isinstance(end, DefaultEnd):  # else the queue decides
            needs = needs._replace(deliveries=policy.attempts)
    if isinstance(end, DeadLetter):
        if end.producer is not None:
            raise invalid("the cluster writes the dead letters of a queue: leave out the producer of DeadLetter")
        if not end.topic or end.topic in config.topics:
            raise invalid(f"the dead-letter topic is {end.topic!r}: name a topic from which the queue takes no jobs")
        needs = needs._replace(dead_letter_topic=end.topic)
    return needs


class _Lateness(IntEnum):
    """How long a handler has run."""

    IN_TIME = 0
    OVERDUE = 1
    """For `job_timeout_ms`."""
    HUNG = 2
    """For HUNG_TIMEOUTS times as long."""


class _JobAttempt(Attempt):
    """An attempt at a job."""

    record: Job
    job_key: tuple[object, ...] | None = None
    """Its key in `_in_handlers`, while it is there."""
    lateness = _Lateness.IN_TIME
    is_reported = False
    """The job was logged and counted as lost."""


class JobProcessingLoop(HandlerRun[_JobAttempt]):
    """One run of process() for a queue. It is the reader's JobHandlers meanwhile."""

    def __init__(self, reader: QueueReader, config: ProcessConfig, calls: HandlerInvoker, rng: random.Random) -> None:
        """Raises InvalidRequestError for settings that no queue can have."""
        if config.commit_interval_ms != ProcessConfig().commit_interval_ms:
            raise invalid("commit_interval_ms cannot be set for a queue: each job is settled when its handler ends")
        self._policy = for_queue(config.on_failure)
        self._needs = needs_of(reader.config, self._policy)._replace(may_alter=config.alter_queue)
        super().__init__(config, calls, reader.now_ms, TURN_MS, reader.lock)
        self._reader = reader
        self._core = reader.core
        self._rng = rng
        self._running: dict[Lease, _JobAttempt] = {}
        """The attempts whose handlers have not ended."""
        self._timer: asyncio.TimerHandle | None = None
        self._stop_deadline_ms = NEVER_MS

    @property
    def statistics(self) -> ProcessingStatistics:
        """See HandlerRun."""
        return self.counters.snapshot(len(self._running), self._core.held)

    @property
    def _has_deadline(self) -> bool:
        return True

    def _begin(self) -> None:
        self._reader.drive(self, self._needs)

    # -- the reader's JobHandlers

    def wanted(self, now_ms: int) -> int:
        """See JobHandlers."""
        if self._is_stopping:
            return 0
        free = self._config.concurrency - len(self._running)
        return self._core.wanted(free, self._config.max_in_flight, now_ms)

    def deadline_ms(self, lease: Lease) -> int | None:
        """See JobHandlers."""
        return lease.began_ms + self._timeout_ms(lease) if lease in self._running else None

    def on_blocked(self, task: asyncio.Task[object], blocked_ms: int) -> None:
        """See JobHandlers. While one handler blocks within its time, that of the others stands still.

        Otherwise handlers that block in turn would all exceed the limit, in each attempt, with their work done.
        """
        running = self._running.copy()
        job = next((one.record for one in running.values() if one.task is task), None) or _input_in(task.get_context())
        if not isinstance(job, Job) or self._now_ms() >= (self.deadline_ms(job.lease) or 0):
            return
        for lease in running:
            if lease is not job.lease:
                lease.postpone(blocked_ms)

    def on_jobs(self) -> None:
        """See JobHandlers."""
        if self._is_stopping:
            self._reader.return_unstarted()
        self._wake(self._core.unstarted)

    def on_ended(self, lease: Lease) -> None:
        """See JobHandlers."""
        attempt = self._running.get(lease)
        if attempt is None:
            # No handler runs. Count the job only if one had started it, and its expiry was not seen before.
            self.counters.lost += lease.extend_until_ms is not None and not lease.is_over
            return
        if self._count_lost(attempt) and lease.is_over:  # else the reader has reported it
            text = "the lease of %s is over, and another worker may get it: it could not be extended in time"
            _LOG.warning(text, lease)
        if self._config.cancel_lost and not lease.is_settled:
            attempt.interrupt(Cause.LOST)

    def on_unstored(self, job: Job, error: PenstockError) -> None:
        """See JobHandlers."""
        self.counters.processed -= job.lease not in self._running
        self._on_failure(job, error)

    def on_error(self, error: BaseException) -> None:
        """See JobHandlers."""
        self._fail(error)

    def _count_lost(self, attempt: _JobAttempt) -> bool:
        """Count the job as lost. Return False if it was counted before."""
        is_new, attempt.is_reported = not attempt.is_reported, True
        self.counters.lost += is_new
        return is_new

    # -- handling jobs

    def _next(self, task: asyncio.Task[None], now_ms: int) -> _JobAttempt | None:
        core = self._core
        if self._phase is not Phase.RUNNING or not core.unstarted or not self._reader.is_fit:
            return None
        job = core.first(now_ms)
        # The lease is extended until well after the handler would count as hung.
        if job is None or not core.start(now_ms, (HUNG_TIMEOUTS + 2) * self._timeout_ms(job.lease)):
            return None
        job.lease.outputs_after = numbers.sealed = numbers.last  # as `seal` does, without the cost of its call
        attempt = self._running[job.lease] = _JobAttempt(job, task, job)
        return attempt

    def _after_next(self) -> None:
        self._reader.plan()
        if self._idle and self._threads is not None and not self._is_stopping:
            self._wake(self._core.unstarted)
        if self._timer is None and self._running:
            self._timer = self._loop.call_later(LOOK_S, self._check_timeouts)

    def _on_idle(self) -> None:
        self._reader.plan()

    def _enter(self, attempt: _JobAttempt) -> bool:
        """Refuse while a handler for an earlier delivery of the job still runs in this process."""
        job = attempt.record
        senders.current.set(attempt.call)
        # A job's first four fields are its topic, partition, offset and timestamp.
        job_key = (self._reader.config.queue, job[:4])
        if _in_handlers.setdefault(job_key, attempt) is not attempt:
            return False
        attempt.job_key = job_key
        return True

    async def _wait_to_enter(self, attempt: _JobAttempt) -> None:
        lease = attempt.record.lease
        _LOG.warning("%s waits for the handler of an earlier delivery, which still runs", lease)
        while not (self._is_stopping or self._enter(attempt)):  # noqa: ASYNC110 - it may be of another loop
            await asyncio.sleep(LOOK_S)
        if self._is_stopping:
            raise UnwantedError
        lease.began_ms = self._now_ms()

    def _check_wanted(self, attempt: _JobAttempt) -> None:
        lease = attempt.record.lease
        if lease.is_lost or self._now_ms() >= lease.until_ms:
            raise UnwantedError

    def _leave(self, attempt: _JobAttempt) -> None:
        if attempt.job_key is not None:
            del _in_handlers[attempt.job_key]
            attempt.job_key = None

    def _on_done(self, attempt: _JobAttempt, now_ms: int) -> None:
        del self._running[attempt.record.lease]
        self.counters.processed += 1
        attempt.call.is_shared = False
        if self._reader.by_hand:  # the handler's own settlement comes first
            self._reader.take_by_hand_locked()
        if not self._reader.outputs.holds_handled(attempt.call):
            self._reader.note_settled(attempt.record.lease, DONE, now_ms)

    def _after_done(self) -> None:
        self._reader.plan()

    # -- failures

    async def _on_raised(self, attempt: _JobAttempt, error: BaseException) -> None:
        job = attempt.record
        del self._running[job.lease]
        self._reader.take_by_hand()  # the policy does not apply to a job that the handler has settled
        # While the worker goes on, a handler that cancels its own task has failed.
        has_failed = attempt.cause is None or (attempt.cause is Cause.TASK_CANCELLED and not self._is_stopping)
        if (exiting := _exit_caused_by(job)) is not None:
            self._on_failure(job, exiting)
        elif has_failed:
            self._on_failure(job, error)
        else:
            self._put_back(attempt)

    def _put_back(self, attempt: _JobAttempt, least_delay_ms: int = 0) -> None:
        """Put back a job whose handler was cut short. It is an attempt only if the handler is to blame."""
        job, now_ms = attempt.record, self._reader.now_ms()
        if not attempt.lateness:
            self._reader.settle(job.lease, UNTOUCHED, now_ms, least_delay_ms)
        else:
            delay_ms = max(least_delay_ms, delay_after(self._policy, job.lease.attempts, self._rng.random()))
            if self._is_last(job.lease) and not (job.lease.is_settled or job.lease.is_lost):
                _LOG.error("%s is given up after its last attempt: %s", job.lease, TOO_LONG)
            self._settle_failed(job.lease, delay_ms, TOO_LONG)

    def _on_failure(self, job: Job, error: BaseException) -> None:
        """Carry out the policy. A handler that has settled its job can only stop the run."""
        self.counters.failed += 1
        lease, now_ms, settle = job.lease, self._reader.now_ms(), self._reader.settle
        failure, chance = failure_of(job, job.lease.attempts, error), self._rng.random()
        action = decide(self._policy, failure, chance)
        if isinstance(action, DefaultEnd):  # also if it cannot be parsed: a newer worker may understand it
            action = RetryDecision(delay_after(self._policy, job.lease.attempts, chance))
        if isinstance(action, Skip) and isinstance(error, asyncio.CancelledError):  # that is no fault of the job
            action = RetryDecision(delay_after(for_queue(None), job.lease.attempts, chance))
        if not isinstance(action, RetryDecision | Skip | DeadLetter):
            self._stop_at(job, failure)
        elif self._reader.is_settled(lease) or lease.is_lost:
            _log_failure(failure, "after it was settled or lost")
        elif isinstance(action, RetryDecision):
            self._retry(job, failure, action.delay_ms)
        elif isinstance(action, Skip):
            self.counters.skipped += 1
            settle(lease, DONE, now_ms)
            report_skipped(failure, action.on_skip)
        else:
            self.counters.dead_lettered += 1
            settle(lease, GIVE_UP, now_ms, 0, reason_of(failure))
            _log_failure(failure, f"given up, for the dead-letter topic {action.topic!r}", is_error=True)

    def _retry(self, job: Job, failure: Failure, delay_ms: int) -> None:
        outcome, is_given_up = self._settle_failed(job.lease, delay_ms, reason_of(failure))
        self.counters.dead_lettered += is_given_up
        self.counters.retried += not is_given_up
        _log_failure(failure, outcome, is_error=is_given_up)

    def _stop_at(self, job: Job, failure: Failure) -> None:
        """End the run. The job is not lost for that, whatever the policy.

        A supervisor may restart the worker at once. So from its second attempt on, the job has the default backoff, or
        a short outage would use up its attempts.

        A handler may exit for the fault of another job, as when a pool of processes breaks. So its job becomes a
        suspect, and is given up only when it has run alone.
        """
        lease, now_ms, reason = job.lease, self._reader.now_ms(), reason_of(failure)
        must_log = self._error is not None or not lease.is_settled  # else the error of process() reports it
        outcome, is_given_up, is_held = "put back", False, not (lease.is_settled or lease.is_lost)
        if not isinstance(failure.error, SystemExit) or lease.is_only:
            delay_ms = delay_after(for_queue(None), lease.attempts, self._rng.random()) if lease.attempts > 1 else 0
            outcome, is_given_up = self._settle_failed(lease, delay_ms, reason)
        elif lease.is_at_limit and self._reader.separation.runs_alone(lease):
            self._reader.settle(lease, GIVE_UP, now_ms, 0, reason)
            outcome, is_given_up = "given up after its last delivery", True
        else:
            self._reader.settle(lease, AGAIN, now_ms, 0, limits.UNSETTLED_REASON)
        if must_log:
            _log_failure(failure, outcome, is_error=is_given_up and is_held)
        self._fail(stopped_at(failure, ""))

    def _settle_failed(self, lease: Lease, delay_ms: int, reason: str) -> tuple[str, bool]:
        """Put a failed job back, or give it up. Return the outcome for the log, and whether it is given up."""
        now_ms = self._reader.now_ms()
        if not self._is_last(lease):
            self._reader.settle(lease, AGAIN, now_ms, delay_ms, reason)
            return f"put back for {delay_ms / 1000:g} s" if delay_ms else "put back", False
        if lease.is_last:  # the queue gives it up, unless it has got more deliveries meanwhile
            self._reader.settle(lease, AGAIN, now_ms, delay_ms, reason)
        else:
            self._reader.settle(lease, GIVE_UP, now_ms, 0, reason)
        return "given up after its last attempt", True

    def _is_last(self, lease: Lease) -> bool:
        """Return whether the job is given up if this attempt fails."""
        return lease.is_last or is_last_attempt(self._policy, lease.attempts, self._reader.max_deliveries)

    def _holds_key(self, lease: Lease) -> bool:
        """Return whether neither the queue nor the program has asked for this job to be given up (rule 51)."""
        return lease.holds_key and not names_attempts(self._policy)

    # -- time limits

    def _timeout_ms(self, lease: Lease) -> int:
        return self._config.job_timeout_ms or self._reader.config.job_timeout_ms(lease.duration_ms)

    def _check_timeouts(self) -> None:
        """Check the running handlers against `job_timeout_ms`. A timer repeats this while any are running."""
        with self._lock:
            self._timer = self._loop.call_later(LOOK_S, self._check_timeouts) if self._running else None
            now_ms = self._reader.now_ms()
            for lease, attempt in self._running.items():
                timeouts = (now_ms - lease.began_ms) // self._timeout_ms(lease)
                if timeouts >= 1 and not attempt.lateness:
                    attempt.context.copy().run(self._on_overdue, lease, attempt)
                elif timeouts >= HUNG_TIMEOUTS and attempt.lateness is _Lateness.OVERDUE:
                    attempt.context.copy().run(self._on_hung, lease, attempt)

    def _on_overdue(self, lease: Lease, attempt: _JobAttempt) -> None:
        attempt.lateness, limit_s = _Lateness.OVERDUE, self._timeout_ms(lease) / 1000
        if attempt.thread is None and self._config.cancel_lost:
            self._count_lost(attempt)
            attempt.interrupt(Cause.TIMEOUT)
            outcome = "it is cancelled, and the job is " + ("given up" if self._is_last(lease) else "put back")
        else:
            given_up = f"the job is given up if it takes {HUNG_TIMEOUTS * limit_s:g} s"
            outcome = f"it cannot be cancelled, and {'keeps its job' if self._holds_key(lease) else given_up}"
        _LOG.warning("the handler of %s has run for %g s (job_timeout_ms): %s", lease, limit_s, outcome)

    def _on_hung(self, lease: Lease, attempt: _JobAttempt) -> None:
        """Give the job up or stay with it, as another delivery would run at the same time.

        Only a new process frees the thread.
        """
        attempt.lateness, job = _Lateness.HUNG, attempt.record
        text = f"{TOO_LONG}, and had not ended after {HUNG_TIMEOUTS * self._timeout_ms(lease) / 1000:g} s"
        failure = Failure(job, TimeoutError(text), job.lease.attempts, "handle")
        is_error = False
        if lease.is_settled or lease.is_lost:
            outcome = "after it was settled or lost"
        elif self._holds_key(lease):  # the thread could still write after the next job of its key
            lease.extend_until_ms = NEVER_MS
            outcome, is_error = (
                "still leased, and its key waits until the handler ends or this worker is restarted",
                True,
            )
        else:
            self.counters.dead_lettered += 1
            self._reader.settle(lease, GIVE_UP, self._reader.now_ms(), 0, text)
            outcome, is_error = "given up", True
        _log_failure(failure, outcome, is_error=is_error)
        hung = sum(one.lateness is _Lateness.HUNG for one in self._running.values())
        if 2 * hung > (concurrency := self._config.concurrency):
            self._fail(stopped_at(failure, f"{hung} of {concurrency} handlers hang: start the program again"))

    # -- the end

    def _take_no_more(self) -> int:
        now_ms, limit_ms = self._reader.now_ms(), self._config.stop_timeout_ms
        self._reader.return_unstarted()
        self._reader.plan()
        limit_ms = STOP_TIMEOUT_MS if limit_ms is None else limit_ms
        self._stop_deadline_ms = now_ms + limit_ms
        return limit_ms

    async def _await_handlers(self) -> None:
        hung = {one for one in self._attempts if one.lateness is _Lateness.HUNG}
        await self._until(lambda: self._phase is Phase.OVERDUE or self._attempts.keys() <= hung, None)
        for lease, attempt in self._running.items():
            if (attempt.cause is None or attempt.thread is not None) and not lease.is_settled:
                _LOG.warning("%s has not ended within stop_timeout_ms, and comes again", lease)
        await self._reader.end_outputs(max(CLEANUP_MS, min(LAST_WAIT_MS, self._stop_deadline_ms - self._now_ms())))

    def _on_abandoned(self, attempt: _JobAttempt) -> None:
        """Put the job back with a delay, so that the program can exit first."""
        self._put_back(attempt, min(attempt.record.lease.duration_ms, limits.DEFAULT_LEASE_MS))

    async def _save(self) -> None:
        await self._reader.release(max(self._stop_deadline_ms - self._reader.now_ms(), CLEANUP_MS))

    async def _close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._reader.drive(None)


def current_job() -> Job:
    """See Consumer.current_job."""
    job = senders.input_of_caller()
    if not isinstance(job, Job):
        raise invalid("there is no current job: only `parse` and the handler of a queue's process() have one")
    return job


def _input_in(context: Context) -> object:
    """Return what the handler works on that has this context, or has passed it on to a task."""
    return getattr(context.get(senders.current), "input", None)


def _exit_caused_by(job: Job) -> SystemExit | None:
    """Return the exception if asyncio.run is cancelling all tasks because a task of this handler has called sys.exit.

    asyncio's own loop shows which task that was. uvloop does not, so there an exit with an error is blamed on each
    running job.
    """
    error = sys.exception()
    if not isinstance(error, SystemExit):
        return None
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    for frame in frames:
        if isinstance(step := frame.f_locals.get("self"), asyncio.Handle):
            return error if _input_in(step.get_context()) is job else None
    return error if error.code and any(frame.f_code.co_flags & inspect.CO_COROUTINE for frame in frames) else None


def _log_failure(failure: Failure, outcome: str, *, is_error: bool = False) -> None:
    """Log a failure. It is an error if the job does not come again by itself."""
    level = logging.ERROR if is_error else logging.WARNING
    _LOG.log(level, "%s: %s", outcome, HandlerError(failure), exc_info=failure.error)
