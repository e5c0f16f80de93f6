"""The IO around a queue's worker: takes jobs while the application asks for them, and sends settlements.

A job is a record that the queue leases to this worker, and a settlement is the worker's result for it. The call Take
fetches jobs, and Settle sends settlements. `WorkerCore` makes the decisions, and `Separation` lets the worker become
idle for jobs that must run alone. To *flush* is to send all settlements at once, and wait for their answers. While the
event loop is blocked, `LeaseWatchdog` makes the calls of Settle.

Owns one timer and at most two tasks: one for a Take, and one for a Settle. A Take is never cancelled, except by its
timeout, because the jobs in a response that nobody reads would wait for their leases. For that reason each Take
waits only briefly. Cancelling a poll loses nothing: a job is given out, or goes back untouched.

A *watch* is a Take with `TakeRequest.watch`: it leases nothing, and is answered when there may be jobs. So it may wait
for long and be cancelled, and a worker that freezes meanwhile holds up no job. A worker of several queues sends watches
for its idle queues, in a third task.
"""

import asyncio
import contextlib
import logging
import socket
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Protocol

from penstock.client import contexts
from penstock.client.checks import between, invalid, not_open, shortened
from penstock.client.consumer.options import POLL_RECORDS, ConsumerConfig
from penstock.client.consumer.queue.coordinator import QueueCoordinatorClient, may_pass
from penstock.client.consumer.queue.core import (
    AGAIN,
    DONE,
    GIVE_UP,
    NEVER_MS,
    UNTOUCHED,
    Action,
    Settlement,
    WorkerCore,
    fill,
)
from penstock.client.consumer.queue.jobs import Job, Lease, jobs_of
from penstock.client.consumer.queue.options import QUEUE_BACKOFF_MS, QUEUE_MAX_BACKOFF_MS, QueueConfig, QueueNeeds
from penstock.client.consumer.queue.outputs import JobOutputs, SentFor, sent_by_caller
from penstock.client.consumer.queue.suspects import Separation
from penstock.client.consumer.queue.watchdog import LeaseWatchdog, WatchedWorker
from penstock.client.consumer.queue.wording import Wording
from penstock.client.errors import (
    LeaseLostError,
    OutcomeUnknownError,
    UndecodableRecordError,
    UnknownQueueError,
    WrongTypeError,
)
from penstock.client.network.session import ClientSession
from penstock.client.producer import outputs
from penstock.client.producer.output_watcher import LAST_WAIT_MS, output_failed
from penstock.client.records import Record
from penstock.client.schemas.serdes import MissingSchemaError, RecordDeserializer
from penstock.client.tasks import call_on, end_tasks, one_turn, spawn
from penstock.protocol import limits
from penstock.protocol.backoff import Backoff, doubled, jittered
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import queue_service_pb2 as pb

type JobOrMany = Record[Any, Any] | Iterable[Record[Any, Any]]
TAKE_WAIT_MS = 1_000
"""How long a Take waits for jobs. An idle worker may need this long to stop."""
WATCH_MS = 30_000
"""How long a watch waits for jobs."""
TAKE_TIMEOUT_MS = 5_000
"""The timeout of a Take, in addition to its wait for jobs."""
SETTLE_TIMEOUTS_MS = (1_000, 5_000)
"""The bounds of a Settle's timeout. It is a sixth of the lease, so that an extension can get past a silent node."""
MAX_TIMEOUT_MS = 20_000
"""While calls fail, their timeouts grow up to this: the cluster may only be slow."""
ANSWER_MS = 1_000
"""After its timeout, a poll waits this long for the answer to its Take. So even the shortest poll gets jobs."""
RETRY_MS = 25
"""How often the reader asks again while a job that must run alone keeps it from taking others."""
TIMER_MS = 1_000
"""The longest timer that is set, because an event loop's timers stand still while the machine sleeps."""
SHARED_FAILURE_MS = 1_000
"""The delay of a job that goes back for a failed output which may be another job's."""
MAX_NAMED_JOBS = 10_000
"""How many lost jobs are remembered for the error of the next commit."""
_LOG = logging.getLogger("penstock.client")


class JobHandlers(Protocol):
    """The interface through which the queue reader passes jobs to a run of process()."""

    def wanted(self, now_ms: int) -> int:
        """Return how many jobs to take now."""

    def deadline_ms(self, lease: Lease) -> int | None:
        """Return when the job's handler will have run for too long, or None if none runs. Any thread may ask."""

    def on_blocked(self, task: asyncio.Task[object], blocked_ms: int) -> None:
        """Note that this task has blocked the event loop for so much longer. Another thread calls it."""

    def on_jobs(self) -> None:
        """Note that jobs can be started."""

    def on_ended(self, lease: Lease) -> None:
        """Note that a lease has expired or is lost. This may be called twice for one lease."""

    def on_unstored(self, job: Job, error: PenstockError) -> None:
        """Note that an output has failed, of a job that would have been done."""

    def on_error(self, error: BaseException) -> None:
        """Note that jobs cannot be taken or settled, and that a retry does not help."""


class _Poll:
    """A poll that waits for jobs."""

    __slots__ = ("is_answered", "jobs", "until_ms")

    def __init__(self, jobs: int | None, now_ms: int, timeout_ms: int) -> None:
        self.jobs = jobs
        """How many jobs the poll wants. None means one, plus as many as the worker's pace suggests."""
        self.until_ms = now_ms + timeout_ms
        self.is_answered = False
        """A Take has ended since the poll began."""


class QueueReader:
    """The part of a consumer that works for a queue. Used from one event loop, and under `lock` by process()."""

    def __init__(  # noqa: PLR0915 - a line for each attribute
        self, config: QueueConfig, consumer: ConsumerConfig, session: ClientSession, decoding: RecordDeserializer | None
    ) -> None:
        self.config = config
        self.core = WorkerCore(consumer.prefetch_bytes)
        self.lock = threading.RLock()
        """Guards `core` and the leases while process() runs, because its threads start and settle jobs."""
        self.separation = Separation()
        self.separation.join(self.core)
        self._polls_batches = True
        """The program may do the jobs of several polls together."""
        self.now_ms = session.clock.monotonic_ms
        self.turn: Callable[[], Awaitable[None]] = one_turn
        """Yields to the event loop between polls."""
        self.wording = Wording()
        self.max_deliveries = 1
        self.by_hand: deque[tuple[list[Job], Action, int, str, SentFor | None]] = deque()
        """The application's settlements that wait for the event loop. Any thread appends, and they come first."""
        self._is_told = False
        """The event loop is about to take all of `by_hand`."""
        self._session = session
        self._decoding = decoding
        self._timeout_ms = consumer.request_timeout_ms
        self._coordinator = QueueCoordinatorClient(config, session, consumer.request_timeout_ms)
        self._owner = session.unique()
        """The id that marks this reader's leases. It changes when the cluster is replaced."""
        self.worker = config.client_id or f"{socket.gethostname()[:64]}-{self._owner[:8]}"
        self._needs = config.needs
        self._fitted: QueueNeeds | None = None
        """The needs that the queue was last found to meet."""
        self._queue_id = 0
        """The queue's id, or 0 until it is known. The reader works for no other queue, and never recreates it."""
        self._has_begun = False
        """The queue was checked once. Until then, even temporary errors are raised to the application."""
        self._lease_ms = config.lease_ms or limits.DEFAULT_LEASE_MS
        self._handlers: JobHandlers | None = None
        self._polls: dict[_Poll, None] = {}
        self._flushes = 0
        """How many flushes are under way."""
        self._waiters: list[asyncio.Future[None]] = []
        """A future for each poll or flush that is in `_wait_for_change`."""
        self._preparing: asyncio.Task[None] | None = None
        self._taking: asyncio.Task[None] | None = None
        self._settling: asyncio.Task[None] | None = None
        self._take_waits = False
        """The Take in flight may wait for jobs, so settlements do not wait for the next one."""
        self._watch_task: asyncio.Task[None] | None = None
        self._is_idle = False
        """`poll_idly` has waited for TAKE_WAIT_MS, and has got neither a job nor an error."""
        self._has_stopped = False
        """`poll_idly` takes no more jobs."""
        self._put_back_number = 0
        """The number of the latest settlement with which the application has put a job back untouched."""
        self._backoff = Backoff(session.rng)
        self._resume_ms = 0
        """After a failure, no call is made before this time. It is NEVER_MS after `close`."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = NEVER_MS
        self._is_planned = self._is_closed = False
        self._waited_in_vain = False
        """A call of `release` has run out of time, and no call was answered since."""
        self._error: BaseException | None = None
        """An error for the next poll to raise. No jobs are taken until then."""
        self._refusal: BaseException | None = None
        """The error with which settlements were refused, for the next flush to raise."""
        self._lost: tuple[list[Lease], int] | None = None
        """The first leases since the last commit whose settlements came too late, and the number of such leases."""
        self._context = contexts.fresh()
        """The context of the calls and their log lines, which concern all jobs."""
        self._watchdog: LeaseWatchdog | None = None
        self.outputs = JobOutputs(config.queue, self, self.now_ms, self.lock)
        self._output_failure: PenstockError | None = None
        """For the next poll, commit or close to raise."""
        session.connections.cluster.on_gone.append(self._start_afresh)

    def start_watchdog(self) -> None:
        """Keep the leases also while the event loop is blocked."""
        worker = WatchedWorker(
            self.config.queue,
            self.core,
            lambda: self._lease_ms,
            self._settle_timeout_ms,
            self._coordinator.addresses,
            self._renew_until_ms,
            self._on_blocked,
            self._on_results_of_watchdog,
        )
        self._watchdog = self._context.copy().run(LeaseWatchdog, worker, self._session)

    def _renew_until_ms(self, lease: Lease) -> int:
        """Return until when the watchdog extends a lease. A blocked loop cancels no handler, so the lease must end."""
        handlers = self._handlers
        return (handlers and handlers.deadline_ms(lease)) or lease.extend_until_ms or 0

    def _on_blocked(self, task: asyncio.Task[object], blocked_ms: int) -> None:
        if (handlers := self._handlers) is not None:
            handlers.on_blocked(task, blocked_ms)

    async def finish(self, *, is_orderly: bool = False) -> None:
        """First half of closing: put back all jobs, and send the settlements. See ConsumerRuntime.finish."""
        self.take_by_hand()
        self._is_closed = True
        self._wake_waiters()
        await self.end_outputs(LAST_WAIT_MS)
        since_ms = self._coordinator.failing_since_ms
        # The time that was already spent on a failing coordinator counts against the timeout.
        waited_ms = self._timeout_ms if self._waited_in_vain else 0 if since_ms is None else self.now_ms() - since_ms
        self.core.return_started(self.now_ms(), limits.UNSETTLED_REASON)
        try:
            await self.release(max(self._timeout_ms - waited_ms, min(self._timeout_ms, ANSWER_MS)))
        except PenstockError as error:
            self._log(logging.WARNING, self.wording.unsettled, why=error)
        if is_orderly:
            self._raise_output_failure()

    async def close(self) -> None:
        """End the tasks and the timer."""
        self._is_closed, self._resume_ms = True, NEVER_MS
        self.separation.leave(self.core)
        with self.lock:
            self.outputs.close()
        if self._watchdog is not None:
            self._watchdog.close()
        tasks = self._preparing, self._taking, self._settling, self._watch_task
        await end_tasks([task for task in tasks if task is not None])
        await self._coordinator.close()
        if self._timer is not None:
            self._timer.cancel()
        self._wake_waiters()

    def _start_afresh(self, _: PenstockError) -> None:
        with self.lock:
            self._owner, self._fitted, self._queue_id = self._session.unique(), None, 0
            self.return_unstarted()
            self._on_lost(self.core.forget())
        self._wake_waiters()

    def return_unstarted(self) -> None:
        """Put back all jobs that are not started."""
        with self.lock:
            self.core.return_unstarted(self.now_ms())

    # -- a worker of several queues

    def share(self, separation: Separation) -> None:
        """Let suspects run alone among the jobs of all readers with this `separation`, which must share an event loop.

        The program must run each polled job without waiting for more. Any thread may call it, before the first poll.
        """
        self.separation, self._polls_batches = separation, False
        call_on(self._session.loop, partial(separation.join, self.core))

    @property
    def awaits_idle(self) -> bool:
        """Whether the queue's next job waits for the worker's other jobs to end. Any thread may ask."""
        return self.separation.turn is self.core

    @property
    def is_paused(self) -> bool:
        """Whether the queue is paused, so that no job should be begun. Any thread may ask."""
        return self._coordinator.is_paused

    async def poll_idly(self, max_jobs: int, timeout_s: float) -> list[Record[Any, Any]] | None:
        """Like `poll`, but once a poll has waited TAKE_WAIT_MS in vain, the next sends a watch and returns no jobs.

        Jobs that were put back come first. Returns None if the queue has neither answered nor failed in time.
        """
        poll = _Poll(max_jobs, self.now_ms(), int(1000 * timeout_s))
        if not await self._wait_until(self._has_put_back, poll.until_ms + ANSWER_MS):
            return None
        is_long = 1000 * timeout_s >= TAKE_WAIT_MS
        if is_long and self._is_idle:
            await self._wait_until(lambda: self._taking is None or self._has_stopped, poll.until_ms)
        if self._has_stopped:
            return []
        if is_long and self._is_idle and self._should_only_watch():
            self._watch_task = spawn(self._send_watch())
            await asyncio.wait([self._watch_task])
            return []
        self._is_idle = is_long
        if jobs := await self._poll(poll, max_jobs):
            self._is_idle = False
        return jobs if jobs or poll.is_answered or self._coordinator.failing_since_ms is not None else None

    def _has_put_back(self) -> bool:
        """Return whether no job is on its way back. If one is, hurry it."""
        self.take_by_hand()
        if self.core.is_answered(self._put_back_number):
            return True
        self.core.send_ms = 0 if self.core.has_unsent else self.core.send_ms
        self.plan()
        return self._has_stopped

    def _should_only_watch(self) -> bool:
        """Return whether a watch can replace the next Take: nothing has failed, and the reader has no work."""
        is_failing = self._error is not None or self._coordinator.failing_since_ms is not None
        is_active = self._taking is not None or self.core.held or self.awaits_idle
        return self.is_fit and not (is_failing or is_active)

    async def _send_watch(self) -> None:
        """Wait until the queue may have jobs. The reader stays idle only if the whole time passes without any."""
        request, self._is_idle = self._request(WATCH_MS), False
        request.watch = True
        with contextlib.suppress(PenstockError):  # a lasting error shows at the Take that follows
            response = await self._coordinator.take(request, TAKE_TIMEOUT_MS + WATCH_MS)
            self._is_idle = response.waited.ToMilliseconds() > WATCH_MS - TAKE_WAIT_MS

    def end_watch(self) -> None:
        """End a watch at once, if there is one. The next poll takes jobs."""
        self._is_idle = False
        if self._watch_task is not None:
            self._watch_task.cancel()

    def attend(self) -> None:
        """Stay among the queue's workers while taking no jobs. Call it every second or so."""
        if self._taking is None and not self._is_closed:
            self._coordinator.attend(self.worker)

    def stop_polling(self) -> None:
        """End the present poll of `poll_idly` at once, and all later ones."""
        self._has_stopped = True
        self.end_watch()
        for poll in self._polls:
            poll.until_ms, poll.is_answered = self.now_ms(), True
        self._wake_waiters()

    def on_fenced(self, addresses: Iterable[str]) -> None:
        """Note that the cluster has given up these nodes. A watch might wait for one of them in vain."""
        self._coordinator.avoid(addresses)
        self.end_watch()

    # -- process()

    def drive(self, handlers: JobHandlers | None, needs: QueueNeeds | None = None) -> None:
        """Take jobs for these handlers, if the queue has what they need. None removes the handlers."""
        self._handlers, self._error, self._lost = handlers, None, None
        self._needs = needs or self.config.needs
        if self._needs != self._fitted:  # no handler gets a job of a queue that is not checked
            self.return_unstarted()
        self.plan()

    @property
    def is_behind(self) -> bool:
        """Whether a call is under way that does not wait for jobs, or one that has failed is to be repeated."""
        is_taking = self._taking is not None and not self._take_waits
        is_settling = self._settling is not None or bool(self.outputs.waiting)
        return is_taking or is_settling or self.now_ms() < self._resume_ms

    @property
    def is_fit(self) -> bool:
        """Whether the queue is known to have what is needed."""
        return self._fitted == self._needs

    async def release(self, timeout_ms: int | None = None) -> None:
        """Put back the unstarted jobs, including those in flight, and flush. Call it only when no more are wanted."""
        await end_tasks([] if self._preparing is None else [self._preparing])
        self.return_unstarted()
        until_ms = self.now_ms() + min(timeout_ms or NEVER_MS, self._timeout_ms)
        self._flushes += 1
        try:
            self.plan()
            least_take_wait_ms = 0 if self._waited_in_vain else TAKE_WAIT_MS + ANSWER_MS
            await self._wait_until(lambda: self._taking is None, max(until_ms, self.now_ms() + least_take_wait_ms))
        finally:
            self._flushes -= 1
        self.return_unstarted()
        try:
            await self._flush(max(until_ms - self.now_ms(), min(self._timeout_ms, ANSWER_MS)))
        finally:
            self._waited_in_vain = self._taking is not None or not self.core.is_answered(self.core.last_number)

    # -- polling

    async def poll(self, max_jobs: int | None, timeout_s: float) -> list[Record[Any, Any]]:
        """See Consumer.poll."""
        if max_jobs is not None and max_jobs < 1:
            raise invalid(f"max_records is {max_jobs}, not 1 or more")
        poll = _Poll(max_jobs, self.now_ms(), int(1000 * min(timeout_s, NEVER_MS / 1000)))
        return await self._poll(poll, max_jobs)

    async def next(self) -> Record[Any, Any]:
        """Wait for the next job."""
        while not (jobs := await self._poll(_Poll(None, 0, NEVER_MS), 1)):
            pass
        return jobs[0]

    async def _poll(self, poll: _Poll, max_count: int | None) -> list[Record[Any, Any]]:
        await self.turn()  # let calls go on, even if the application never waits
        while True:
            self._check_reader()
            if self._output_failure is not None:
                self._raise_output_failure()
            if self._error is not None:
                error, self._error = self._error, None
                raise error
            try:
                jobs = self._hand_out(max_count or min(POLL_RECORDS, 1 + self.core.ahead(self.now_ms())))
            except MissingSchemaError as missing:
                self._fetch_schema(missing.schema_id)
                jobs = []
            if jobs:
                return jobs
            now_ms = self.now_ms()
            if now_ms >= (end_ms := poll.until_ms + (0 if poll.is_answered else ANSWER_MS)):
                return []
            self._polls[poll] = None
            try:
                self.plan()
                await self._wait_for_change(poll.until_ms if now_ms < poll.until_ms else end_ms)
            finally:
                del self._polls[poll]

    def _fetch_schema(self, schema_id: int) -> None:
        if self._decoding is not None:
            self._decoding.fetch(schema_id, self._wake_waiters)

    def _check_reader(self) -> None:
        if self._is_closed:
            raise not_open("Consumer", is_async=True)
        if self._handlers is not None:
            raise invalid("process() is running: all records go to its handler")

    def _hand_out(self, most: int) -> list[Record[Any, Any]]:
        """Return up to `most` jobs. A decoding error is raised only if it concerns the first job."""
        core, now_ms = self.core, self.now_ms()
        jobs: list[Record[Any, Any]] = []
        extend_for_ms = self.config.auto_extend_ms or self.config.job_timeout_ms(self._lease_ms)
        outputs_after = outputs.seal()
        while len(jobs) < most and (job := core.first(now_ms)) is not None:
            job.lease.outputs_after = outputs_after
            try:
                decoded = job if self._decoding is None else self._decoding.decode(job)
            except (MissingSchemaError, UndecodableRecordError) as error:
                if jobs:
                    break
                if isinstance(error, UndecodableRecordError):
                    if not core.start(now_ms):  # the application gets it in the error, and may never settle it
                        continue
                    self.plan()
                raise
            if not core.start(now_ms, extend_for_ms):
                continue
            if decoded is None:
                core.settle(job.lease, DONE, now_ms)
            else:
                jobs.append(decoded)
        self.plan()
        return jobs

    # -- settling by hand

    def settle_by_hand(self, jobs: Iterable[JobOrMany], action: Action, delay_ms: int = 0, reason: str = "") -> None:
        """Check the settlements of an application, and make them. Any thread may call it."""
        between("delay_ms", delay_ms, 0, limits.MAX_JOB_DELAY_MS)
        if not isinstance(reason, str):
            raise WrongTypeError(Reason.INVALID_ARGUMENT, f"reason is a {type(reason).__name__}, not a str")
        if action == UNTOUCHED and reason:
            raise invalid("a job that goes back untouched has no reason")
        reason = reason and shortened(reason, limits.MAX_REASON_BYTES)
        own_jobs = self._jobs_of(jobs)
        if action != DONE:
            self._decline([job.lease for job in own_jobs], action, reason)
        sent = sent_by_caller() if action == DONE else None
        self.by_hand.append((own_jobs, action, int(delay_ms), reason, sent))
        if not self._is_told:
            try:
                self._is_told = True
                self._context.copy().run(call_on, self._session.loop, self._on_told)
            except BaseException:  # as of a signal handler
                self._is_told = False
                raise

    def _decline(self, leases: Sequence[Lease], action: Action, reason: str) -> None:
        ending = (lease for lease in leases if action == GIVE_UP or (action == AGAIN and lease.is_last))
        if given_up := [lease for lease in ending if not (lease.is_settled or lease.is_lost)]:
            text = self.wording.given_up if action == GIVE_UP else self.wording.used_up
            self._log(logging.ERROR, text, given_up, reason or "no reason was given")
        for lease in leases:
            lease.is_declined = True

    def _on_told(self) -> None:
        self._is_told = False
        self.take_by_hand()
        self.plan()  # a thread of process() may have taken them

    def take_by_hand(self) -> None:
        """Make the settlements that wait. A task may go on after a thread's call before the event loop has turned."""
        with self.lock:
            if self.by_hand:
                self.take_by_hand_locked()
                self.plan()

    def take_by_hand_locked(self) -> None:
        """Like `take_by_hand`, for any thread that holds `lock`. Nothing is sent before the next `plan`."""
        while self.by_hand:
            jobs, action, delay_ms, reason, sent = self.by_hand.popleft()
            now_ms = self.now_ms()
            if sent is None or not self.outputs.holds(jobs, sent, len(self.core.started)):
                for job in jobs:
                    self._settle_one(job.lease, action, now_ms, delay_ms, reason)
            if action == UNTOUCHED:
                self._put_back_number = self.core.last_number

    def settle(self, lease: Lease, action: Action, now_ms: int, delay_ms: int = 0, reason: str = "") -> None:
        """Settle a job in the background, unless it is settled. If that is refused, the next commit raises it."""
        with self.lock:
            self.note_settled(lease, action, now_ms, delay_ms, reason)
        self.plan()

    def note_settled(self, lease: Lease, action: Action, now_ms: int, delay_ms: int = 0, reason: str = "") -> None:
        """Like `settle`, for any thread that holds `lock`. Nothing is sent before the next `plan`."""
        if self.by_hand:
            self.take_by_hand_locked()
        self._settle_one(lease, action, now_ms, delay_ms, reason)

    def is_settled(self, lease: Lease) -> bool:
        """Return whether further settlements of this job are ignored."""
        return lease.is_settled or lease.receipt in self.outputs.waiting

    def _settle_one(self, lease: Lease, action: Action, now_ms: int, delay_ms: int, reason: str) -> None:
        if lease.receipt in self.outputs.waiting:
            return
        if not lease.is_lost:
            self.core.settle(lease, action, now_ms, delay_ms, reason)
        elif action == DONE and lease.owner == self._owner:  # it may still count (rule 49)
            lease.is_over = True  # the loss was reported
            self.core.settle(lease, action, now_ms)
        elif not lease.is_settled:
            lease.is_settled = True
            self._note_unsettled(lease)

    async def extend(self, jobs: Iterable[JobOrMany]) -> None:
        """See Consumer.extend."""
        self.take_by_hand()
        given = [job.lease for job in self._jobs_of(jobs)]
        self.separation.extended_ms = self.now_ms()
        with self.lock:
            leases = [
                lease if lease.is_lost else self.core.extend(lease) for lease in given if not self.is_settled(lease)
            ]
        if given and not leases:
            raise invalid(f"{given[0]} is settled, and has no lease to extend")
        await self._flush(self._timeout_ms)
        if lost := [lease for lease in leases if lease.is_lost]:
            raise _lost_error(lost, len(lost))

    async def commit(self) -> None:
        """See Consumer.commit."""
        self.take_by_hand()
        await self._await_outputs(NEVER_MS)
        await self._flush(self._timeout_ms)
        self._raise_output_failure()
        with self.lock:
            lost, self._lost = self._lost, None
        if lost is not None:
            raise _lost_error(*lost)

    def _jobs_of(self, given: Iterable[JobOrMany]) -> list[Job]:
        """Return the jobs one by one. Raise an error for the first that is not a job of this consumer."""
        jobs: list[Any] = []
        for one in given:
            for job in (one,) if type(one) is Job else _each(one):
                lease = getattr(job, "lease", None) if isinstance(job, Job) else None
                if lease is None:
                    text = f"a {type(job).__name__} is no job of a queue: pass what this consumer has given out"
                    raise WrongTypeError(Reason.INVALID_ARGUMENT, text)
                if lease.owner != self._owner and not lease.is_lost:
                    raise invalid(f"{lease} was taken by another consumer, or before this one was opened again")
                jobs.append(job)
        return jobs

    async def _flush(self, timeout_ms: int) -> None:
        """Wait for the answers to all settlements so far. They are still sent after an error."""
        number = self.core.last_number
        self._flushes += 1
        try:
            self.plan()
            is_answered = await self._wait_until(partial(self.core.is_answered, number), self.now_ms() + timeout_ms)
        finally:
            self._flushes -= 1
        refusal, self._refusal = self._refusal, None
        if refusal is not None:
            self._error = None if self._error is refusal else self._error
            raise refusal
        if not is_answered:
            why = self._coordinator.last_error or "no answer"
            raise OutcomeUnknownError(Reason.OUTCOME_UNKNOWN, f"jobs were not settled within {timeout_ms} ms: {why}")

    # -- outputs

    def on_stored(self, jobs: list[Job]) -> None:
        """See JobOutputsOwner."""
        now_ms = self.now_ms()
        for job in jobs:
            if (lease := job.lease).is_lost:
                self._settle_one(lease, DONE, now_ms, 0, "")
            else:  # as there, without the cost of its call
                self.core.settle(lease, DONE, now_ms)
        self.plan()
        self._wake_waiters()

    def on_unstored(self, jobs: Sequence[Job], failure: outputs.OutputFailure, *, is_attempt: bool) -> None:
        """See JobOutputsOwner."""
        now_ms, error = self.now_ms(), output_failed(failure, f"so {_some([job.lease for job in jobs])} is not done")
        for job in jobs:
            if not is_attempt:
                self._settle_one(job.lease, UNTOUCHED, now_ms, SHARED_FAILURE_MS, "")
            elif self._handlers is not None:
                self._handlers.on_unstored(job, failure.error)
            else:
                reason = shortened(error.message, limits.MAX_REASON_BYTES)
                most_ms = doubled(QUEUE_BACKOFF_MS, QUEUE_MAX_BACKOFF_MS, job.lease.attempts - 1)
                delay_ms = round(jittered(most_ms, self._session.rng.random()))
                self._decline([job.lease], AGAIN, reason)
                self._settle_one(job.lease, AGAIN, now_ms, delay_ms, reason)
        if self._handlers is None and self._output_failure is None:
            self._output_failure = error
            _LOG.warning("%s", error.message)

    def _raise_output_failure(self) -> None:
        error, self._output_failure = self._output_failure, None
        if error is not None:
            raise error

    async def _await_outputs(self, until_ms: int) -> None:
        with self.lock:
            self.outputs.end_linger()
        await self._wait_until(partial(self.outputs.are_settled, outputs.seal()), until_ms)

    async def end_outputs(self, timeout_ms: int) -> None:
        """Wait a moment for the jobs whose outputs are not stored yet, and put back those that are left."""
        self.take_by_hand()
        await self._await_outputs(self.now_ms() + timeout_ms)
        with self.lock:
            if leases := [job.lease for job in self.outputs.take_all()]:
                _LOG.warning("%s comes again, because what was sent for it is not stored yet", _some(leases))
            for lease in leases:
                self._settle_one(lease, UNTOUCHED, self.now_ms(), 0, "")

    def oldest_outputs(self) -> int:
        """See JobOutputsOwner."""
        return next((lease.outputs_after for lease in self.core.started.values()), outputs.numbers.last)

    # -- calls

    def plan(self) -> None:
        """Schedule a check for work after all callbacks that are ready now, so that their settlements share a call."""
        if not self._is_planned:
            self._is_planned = True
            self._session.loop.call_soon(self._step, context=self._context)

    def _step(self) -> None:
        self._is_planned = False
        if self._resume_ms == NEVER_MS:
            return
        with self.lock:
            core, now_ms = self.core, self.now_ms()
            if now_ms >= core.due_ms:
                core.keep(self.outputs.waiting, now_ms + self._lease_ms)
                self._on_over(core.look(now_ms))
            if self.outputs.waiting and not core.unstarted:  # no further record is about to join their batches
                self.outputs.end_linger()
            if now_ms >= self._resume_ms:
                self._begin_take(now_ms)
                is_urgent = self._flushes > 0 or self._take_waits or now_ms >= core.send_ms
                if self._settling is None and is_urgent and core.has_unsent:
                    sent = core.to_send(with_extensions=True)
                    self._settling = self._spawn(self._settle(sent), sent)
            next_call_ms = self._resume_ms if now_ms < self._resume_ms else NEVER_MS if self._settling else core.send_ms
            self._set_timer(min(core.due_ms, next_call_ms), now_ms)

    def _set_timer(self, due_ms: int, now_ms: int) -> None:
        if due_ms < self._timer_ms:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_ms = min(due_ms, now_ms + TIMER_MS)
            self._timer = self._session.loop.call_later((self._timer_ms - now_ms) / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer, self._timer_ms = None, NEVER_MS
        self.plan()

    def _begin_take(self, now_ms: int) -> None:
        if self._taking or self._preparing or self._error is not None or self._is_closed:
            return
        count, wait_ms = self._wanted(now_ms)
        if not self.is_fit and (count or (self._handlers is not None and self.core.unstarted)):
            self._preparing = self._spawn(self._prepare(self._needs), ())
        elif count:
            if is_batch := self._polls_batches and self._handlers is None:
                ask = self.separation.ask_for_batch(self.core, now_ms, wait_ms, self.config.auto_extend_ms)
            else:
                ask = self.separation.ask(self.core, now_ms)
            if ask is None:
                self._set_timer(now_ms + RETRY_MS, now_ms)
                self._answer_polls()
                return
            sent = self.core.to_send(with_extensions=False)
            self._take_waits, request = not sent, self._request(min(wait_ms, ask.most_wait_ms))
            request.max_jobs, request.batch = count, is_batch
            request.busy, request.needs_more = ask.is_busy, ask.needs_more
            self._taking = self._spawn(self._take(request, sent), sent)

    def _answer_polls(self) -> None:
        """Let the polls end at their timeouts."""
        for poll in self._polls:
            if not poll.is_answered:
                poll.is_answered = True
                self._wake_waiters()

    def _wanted(self, now_ms: int) -> tuple[int, int]:
        """Return how many jobs to take, and how long to wait for them."""
        if self._handlers is not None:
            return self._handlers.wanted(now_ms), TAKE_WAIT_MS
        polls = [poll for poll in self._polls if now_ms < poll.until_ms or not poll.is_answered]
        if not polls or self.core.unstarted:
            return 0, 0
        count = sum(poll.jobs or 1 for poll in polls)
        if any(poll.jobs is None for poll in polls):
            count += min(POLL_RECORDS - 1, self.core.ahead(now_ms))
        wait_ms = max(poll.until_ms for poll in polls) - now_ms
        return min(count, limits.MAX_TAKEN_JOBS), max(0, min(wait_ms, TAKE_WAIT_MS))

    def _spawn(self, call: Any, sent: Sequence[Settlement]) -> asyncio.Task[None]:
        task: asyncio.Task[None] = spawn(call)
        task.add_done_callback(partial(self._on_call_ended, sent))
        return task

    def _on_call_ended(self, sent: Sequence[Settlement], task: asyncio.Task[None]) -> None:
        is_settle = task is self._settling
        if is_settle:
            self._settling = None
        elif task is self._preparing:
            self._preparing = None
        else:
            self._taking, self._take_waits = None, False
        self._wake_waiters()
        with self.lock:
            if task.cancelled():  # asyncio.run cancels all tasks at its end: start another only on demand
                self.core.on_failure(sent)
                if not (self._flushes or self._handlers):
                    return
            elif (error := task.exception()) is not None:
                self._on_failure(sent, error, is_settle=is_settle)
        self.plan()

    def _on_failure(self, sent: Sequence[Settlement], error: BaseException, *, is_settle: bool) -> None:
        self.end_watch()
        if self._has_begun and isinstance(error, PenstockError) and may_pass(error):
            self.core.on_failure(sent)
            self._resume_ms = max(self._resume_ms, self.now_ms() + int(self._backoff.next_ms()))
            return
        if is_settle:
            self.core.on_refusal(sent)
            self._refusal = error
        else:
            self.core.on_failure(sent)  # a Take may be refused for its topics only: resend its settlements
            self._fitted = self._fitted if isinstance(error, UnknownQueueError) else None
        self._error = error
        if self._handlers is not None:
            self._handlers.on_error(error)

    async def _prepare(self, needs: QueueNeeds) -> None:
        queue_id = await self._coordinator.prepare(needs, may_create=not self._queue_id)
        self._queue_id = self._queue_id or queue_id
        self._fitted, self._has_begun = needs, True
        if self._handlers is not None:
            self._handlers.on_jobs()

    def _request(self, wait_ms: int) -> pb.TakeRequest:
        config = self.config
        request = pb.TakeRequest(queue=config.queue, topics=config.topics, worker=self.worker, queue_id=self._queue_id)
        request.wait.FromMilliseconds(wait_ms)
        if config.lease_ms is not None:
            request.lease.FromMilliseconds(int(config.lease_ms))
        return request

    async def _take(self, request: pb.TakeRequest, sent: Sequence[Settlement]) -> None:
        fill(request.settlements, sent)
        owner, sent_ms, wait_ms = self._owner, self.now_ms(), 0 if sent else request.wait.ToMilliseconds()
        response = await self._coordinator.take(request, self._timeout(TAKE_TIMEOUT_MS) + wait_ms)
        with self.lock:
            self._on_taken(response, sent, owner, sent_ms)

    def _on_taken(self, response: pb.TakeResponse, sent: Sequence[Settlement], owner: str, sent_ms: int) -> None:
        self._on_results(sent, response.results, sent_ms)
        self._lease_ms = response.lease.ToMilliseconds()
        self.max_deliveries = response.max_deliveries
        self.core.takes_ahead = response.max_deliveries != 1
        if owner == self._owner:  # else the cluster was replaced during the call
            jobs = jobs_of(self.config.queue, response, sent_ms, owner)
            self.separation.on_answer(self.core, jobs, response.ByteSize(), self.now_ms(), is_suspect=response.suspect)
            self._queue_id = self._queue_id or response.queue_id
        if not (sent or response.suspect):  # a Take with settlements does not wait for jobs, so it may have missed some
            self._answer_polls()
        if self._handlers is not None:
            self._handlers.on_jobs()

    async def _settle(self, sent: Sequence[Settlement]) -> None:
        request = pb.SettleRequest(queue=self.config.queue)
        fill(request.settlements, sent)
        sent_ms = self.now_ms()
        response = await self._coordinator.settle(request, self._settle_timeout_ms())
        with self.lock:
            self._on_results(sent, response.results, sent_ms)

    def _settle_timeout_ms(self) -> int:
        least_ms, most_ms = SETTLE_TIMEOUTS_MS
        return self._timeout(max(least_ms, min(self._lease_ms // 6, most_ms)))

    def _timeout(self, usual_ms: int) -> int:
        since_ms = self._coordinator.failing_since_ms
        return usual_ms if since_ms is None else max(usual_ms, min((self.now_ms() - since_ms) // 2, MAX_TIMEOUT_MS))

    def _on_results(self, sent: Sequence[Settlement], results: Sequence[int], sent_ms: int) -> None:
        self._backoff.reset()
        self._waited_in_vain = False
        self._on_lost(self.core.on_results(sent, results, sent_ms, self.now_ms()))
        if self.is_paused:
            self.return_unstarted()

    def _on_results_of_watchdog(
        self, sent: Sequence[Settlement], results: Sequence[int], sent_ms: int, answered_ms: int
    ) -> None:
        with self.lock:
            self._on_lost(self.core.on_results(sent, results, sent_ms, answered_ms))
        self._wake_waiters()

    def _on_over(self, leases: Sequence[Lease]) -> None:
        by_hand = [lease for lease in leases if self._is_by_hand(lease)]
        if again := [lease for lease in by_hand if not lease.is_at_limit]:
            self._log(logging.WARNING, self.wording.over, again)
        if last := [lease for lease in by_hand if lease.is_at_limit]:
            self._log(logging.ERROR, self.wording.last_over, last)
        if self._handlers is not None:
            for lease in leases:
                self._handlers.on_ended(lease)

    def _is_by_hand(self, lease: Lease) -> bool:
        """Return whether no run of process() reports the end of this lease."""
        return self._handlers is None or lease.extend_until_ms is None

    def _note_unsettled(self, lease: Lease) -> None:
        named, count = self._lost or ([], 0)
        if count < MAX_NAMED_JOBS:
            named.append(lease)
        self._lost = named, count + 1

    def _on_lost(self, leases: Sequence[Lease]) -> None:
        if not leases:
            return
        for lease in leases:
            if lease.is_settled:
                self._note_unsettled(lease)
        if last := [one for one in leases if one.is_at_limit and not (one.is_over and self._is_by_hand(one))]:
            self._log(logging.ERROR, self.wording.last_lost, last)
        if not_yet_logged := [lease for lease in leases if not (lease.is_over or lease.is_at_limit)]:
            self._log(logging.WARNING, self.wording.lost, not_yet_logged)
        if self._handlers is not None:
            for lease in leases:
                self._handlers.on_ended(lease)

    def _log(self, level: int, text: str, leases: Sequence[Lease] = (), why: object = "") -> None:
        _LOG.log(level, text, {"jobs": _some(leases) if leases else "", "queue": self.config.queue, "why": why})

    # -- waiting

    async def _wait_until(self, condition: Callable[[], bool], until_ms: int) -> bool:
        while True:
            with self.lock:
                if condition():
                    return True
            if self._resume_ms == NEVER_MS or self.now_ms() >= until_ms:
                return False
            await self._wait_for_change(until_ms)

    async def _wait_for_change(self, until_ms: int) -> None:
        """Wait for `_wake_waiters`, as at the end of a call, but not beyond this time or for more than TIMER_MS."""
        loop = self._session.loop
        waiter: asyncio.Future[None] = loop.create_future()
        self._waiters.append(waiter)
        now_ms = self.now_ms()
        timer = loop.call_later(min(until_ms - now_ms, TIMER_MS) / 1000, _wake, waiter)
        try:
            await waiter
        finally:
            timer.cancel()
            with contextlib.suppress(ValueError):
                self._waiters.remove(waiter)

    def _wake_waiters(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            _wake(waiter)


def _each(given: object) -> Iterable[object]:
    return given if isinstance(given, Iterable) and not isinstance(given, Record | str | bytes) else (given,)


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


def _some(leases: Sequence[Lease]) -> str:
    return f"{leases[0]}{f' (and {len(leases) - 1} more)' if len(leases) > 1 else ''}"


def _lost_error(named: Sequence[Lease], count: int) -> LeaseLostError:
    more = f" (and {count - 1} more)" if count > 1 else ""
    text = f"the lease of {named[0]}{more} has ended: another worker may get it"
    error = LeaseLostError(Reason.STALE_GENERATION, text)
    error.jobs = tuple(lease.place for lease in named)
    return error
