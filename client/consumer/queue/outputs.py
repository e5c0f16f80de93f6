"""Holds back a job's "done" until what was sent for the job is stored. The job keeps its lease meanwhile.

The outputs of a job are what its handler has sent. If the program calls `done` itself, they are what the caller, and
the tasks that it has started, have sent since the worker got the job. Nothing shows for which job a helping thread
works, as one of a pool, so what such threads send meanwhile counts too, unless the caller is one of a pool.

So several jobs may share a failure. It is an attempt only for those of the first "done".
"""

import asyncio
import threading
from bisect import bisect_right, insort
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from operator import attrgetter
from typing import Protocol

from penstock.client.consumer.queue.jobs import Job
from penstock.client.producer import outputs, senders
from penstock.client.producer.output_watcher import OutputWatcher, is_awaited
from penstock.client.producer.outputs import OutputFailure, Outputs, unseen_failures
from penstock.client.producer.senders import THREADS, HandlerCall
from penstock.client.tasks import call_soon_on

SWEEP_S = 1.0
"""How often the outputs that have their results are forgotten."""
MAX_FAILED = 1_000
"""How many failed outputs are remembered that are older than each job whose lease is running."""
_number_of = attrgetter("number")
_THREADS_ONLY = (THREADS,)


type SentFor = tuple[Sequence[Outputs], tuple[object, ...], int]
"""What was sent for jobs: the outputs of their handler, the identities of further senders whose outputs count, and the
number of the last such outputs."""


def sent_by_caller() -> SentFor:
    """Return what counts for the jobs that the calling task or thread settles now."""
    sender = senders.sender_here()
    if sender.call is not None:
        return sender.call.outputs, _THREADS_ONLY, outputs.seal()
    lineage, sender.has_settled = sender.lineage, True
    is_of_pool = lineage[0] is THREADS and sender.has_ended is None
    return (), lineage[-1:] if is_of_pool else (lineage[-1], THREADS), outputs.seal()


class JobOutputsOwner(Protocol):
    """The queue reader, as far as JobOutputs needs it. It is called on the event loop, under the lock."""

    def on_stored(self, jobs: list[Job]) -> None:
        """Settle these jobs as done."""

    def on_unstored(self, jobs: Sequence[Job], failure: OutputFailure, *, is_attempt: bool) -> None:
        """Put these jobs back, since an output has failed."""

    def oldest_outputs(self) -> int:
        """Return `outputs_after` of the oldest lease that is running, or else the number of the last outputs."""


class _Wait:
    """Jobs that are done once the outputs with numbers in `after` < number <= `last` are stored."""

    __slots__ = ("after", "forgiven", "jobs", "last", "of_handler", "senders")

    def __init__(self, jobs: Sequence[Job], after: int, sent: SentFor) -> None:
        self.jobs = jobs
        self.after = after
        self.of_handler, self.senders, self.last = sent
        self.forgiven: Sequence[Outputs] = ()
        """Those whose failures the program had seen when it said that the jobs are done."""


class JobOutputs:
    """The Reader of a queue's worker. Senders add from any thread. For all else, the caller has the worker's lock."""

    is_group = False

    def __init__(self, queue: str, owner: JobOutputsOwner, now_ms: Callable[[], int], lock: threading.RLock) -> None:
        self.failed: dict[Outputs, None] = {}
        self.waiting: dict[bytes, int] = {}
        """The receipts of the jobs that wait, the oldest first, and the number of the last outputs at their "done"."""
        self._owner = owner
        self._lock = lock
        self._loop = asyncio.get_running_loop()
        self._watcher = OutputWatcher[_Wait | Outputs](
            f"a finished job of queue {queue!r} waits", self._on_due, now_ms, lock
        )
        self._new: deque[Outputs] = deque()
        self._by_sender: dict[object, list[Outputs]] = {}
        """The outputs that are pending or have failed, in order, under their sender and each of its ancestors."""
        self._last_filed = 0
        """The highest number that was in `_by_sender`."""
        self._is_sweeping = self._is_closed = False

    @property
    def is_open(self) -> bool:
        """See Reader."""
        return not (self._is_closed or self._loop.is_closed())

    def add_outputs(self, outputs: Outputs) -> None:
        """See Reader."""
        self._new.append(outputs)
        if not self._is_sweeping:
            self._is_sweeping = True
            call_soon_on(self._loop, self._sweep_later, Context())

    def _sweep_later(self) -> None:
        self._loop.call_later(SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        """Forget what no job can wait for any more, and do so again later unless nothing is left."""
        with self._lock:
            outputs.seal()
            self._file_new()
            after = self._owner.oldest_outputs()
            for old in [one for one in list(self.failed) if one.number <= after][:-MAX_FAILED]:
                self.failed.pop(old, None)
            kept = ((key, list(filter(self._is_needed, some))) for key, some in self._by_sender.items())
            self._by_sender = {key: some for key, some in kept if some}
        self._is_sweeping = bool(self._by_sender) and not self._is_closed
        if self._is_sweeping:
            self._sweep_later()

    def close(self) -> None:
        """Stop waiting, and hear of no further outputs."""
        self._is_closed = True
        senders.closed(self)
        self.take_all()

    def holds_handled(self, call: HandlerCall) -> bool:
        """Like `holds`, for the job of a handler that has returned."""
        lease = call.input.lease
        if call.further or call.failure is not None or self._new or self._last_filed > lease.outputs_after:
            return self.holds([call.input], (call.outputs, _THREADS_ONLY, outputs.seal()))
        if not call.pending or lease.is_settled or lease.receipt in self.waiting:
            return False
        self.waiting[lease.receipt] = outputs.numbers.last
        self._watcher.watch(call, call)  # the usual case, which needs no _Wait unless a record fails
        return True

    def holds(self, jobs: Sequence[Job], sent: SentFor, started: int = 0) -> bool:
        """Return False if the jobs are done now. Otherwise the owner is told later.

        `started` counts the jobs that the program has got, and that are not settled or still wait here.
        """
        of_handler, identities, last = sent
        if not (of_handler or self._new or self._by_sender):
            return False
        is_only_job = len(jobs) == len(self._new) == started - len(self.waiting) == 1
        if is_only_job and not of_handler and self._holds_alone(jobs[0], identities[0], last):
            return True
        jobs = [job for job in jobs if not (job.lease.is_settled or job.lease.receipt in self.waiting)]
        if not jobs:
            return False
        wait = _Wait(jobs, jobs[0].lease.outputs_after if len(jobs) == 1 else min(map(_after_of, jobs)), sent)
        failed = self._failed_of(wait)
        if failed:
            unseen = [one.outputs for one in unseen_failures(failed)]
            wait.forgiven = [one for one in failed if one not in unseen]
        awaited = self._awaited_by(wait)
        if awaited is None and (failure := self._failure_of(wait)) is not None:
            awaited = failure.outputs  # the caller may be a thread, and the event loop deals with failures
        if awaited is None:
            return False
        for job in jobs:
            self.waiting[job.lease.receipt] = wait.last
        self._watcher.watch(awaited, wait)
        return True

    def _holds_alone(self, job: Job, sender: object, last: int) -> bool:
        """Hold the only job of a loop for its only outputs, if it is that simple. No other job can share them."""
        one, lease = self._new[0], job.lease
        is_own = self._last_filed <= lease.outputs_after < one.number <= last and one.sender.lineage[-1] is sender
        if not is_own or not one.pending or one.failure is not None or lease.is_settled or lease.is_over:
            return False
        if lease.receipt in self.waiting:
            return False
        one.input, self.waiting[lease.receipt] = job, last
        self._watcher.watch(self._new.popleft(), one)
        return True

    def end_linger(self) -> None:
        """Have the producers send what the jobs wait for."""
        self._watcher.end_linger()

    def are_settled(self, last: int) -> bool:
        """Return whether no job waits whose "done" came up to this number."""
        return not self.waiting or next(iter(self.waiting.values())) > last

    def take_all(self) -> list[Job]:
        """Stop waiting, and return the jobs."""
        self.waiting.clear()
        return [job for item in self._watcher.take_all() for job in _as_wait(item).jobs]

    def _on_due(self, items: list[_Wait | Outputs]) -> None:
        stored = list[Job]()
        for item in items:
            if not isinstance(item, _Wait) and item.failure is None:
                stored.append(item.input)
                del self.waiting[item.input.lease.receipt]
                continue
            wait = _as_wait(item)
            if (awaited := self._awaited_by(wait)) is not None:
                self._watcher.watch(awaited, wait)
                continue
            for job in wait.jobs:
                self.waiting.pop(job.lease.receipt, None)
            if (failure := self._failure_of(wait)) is None:
                stored += wait.jobs
                continue
            failed = self._failed_of(wait)
            is_attempt = any(not one.is_blamed for one in failed if one not in wait.forgiven) or bool(wait.forgiven)
            for one in failed:
                one.is_blamed, one.is_reported = True, not one.sender.is_helper
            self._owner.on_unstored(wait.jobs, failure, is_attempt=is_attempt)
        self._owner.on_stored(stored)

    def _awaited_by(self, wait: _Wait) -> Outputs | None:
        """Return outputs that have no result yet. The newest comes first, as it tends to be the last to get one."""
        for one in wait.of_handler:
            if one.pending and is_awaited(one):
                return one
        if self._new:
            self._file_new()
        for sender in wait.senders if self._by_sender else ():
            some = self._by_sender.get(sender, [])
            for index in reversed(range(bisect_right(some, wait.last, key=_number_of))):
                if (one := some[index]).number <= wait.after:
                    break
                if one.pending and (sender is not THREADS or one.sender.is_helper) and is_awaited(one):
                    return one
                if not self._is_needed(one):
                    del some[index]
        return None

    def _failed_of(self, wait: _Wait) -> list[Outputs]:
        failed = [one for one in wait.of_handler if one.failure is not None]
        if self.failed:
            self._file_new()
            for sender in wait.senders:
                some = self._by_sender.get(sender, [])
                start, end = (bisect_right(some, number, key=_number_of) for number in (wait.after, wait.last))
                in_time = (one for one in some[start:end] if one.failure is not None)
                failed += [one for one in in_time if sender is not THREADS or one.sender.is_helper]
        return failed

    def _failure_of(self, wait: _Wait) -> OutputFailure | None:
        """A failure that the program sees only after its "done" still counts, unless it is a helping thread's."""
        failed = self._failed_of(wait)
        for one in failed:
            if one.failure is not None and one not in wait.forgiven and not one.sender.is_helper:
                return OutputFailure(one, one.unseen or one.failure, is_kept=False)
        return next(iter(unseen_failures(failed)), None) if failed else None

    def _file_new(self) -> None:
        while self._new:
            one = self._new.popleft()
            self._last_filed = max(self._last_filed, one.number)
            for identity in one.sender.lineage:
                some = self._by_sender.setdefault(identity, [])
                if not some or some[-1].number < one.number:
                    some.append(one)
                elif some[bisect_right(some, one.number, key=_number_of) - 1] is not one:
                    insort(some, one, key=_number_of)

    def _is_needed(self, one: Outputs) -> bool:
        return one.pending > 0 or one.number > outputs.numbers.sealed or one in self.failed


def _as_wait(item: _Wait | Outputs) -> _Wait:
    return item if isinstance(item, _Wait) else _Wait([item.input], 0, ([item], (), 0))


def _after_of(job: Job) -> int:
    return job.lease.outputs_after
