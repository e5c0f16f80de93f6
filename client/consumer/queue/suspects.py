"""A worker's part in finding the job that kills it (ADR 104). The coordinator decides, and the worker obeys. Pure.

A *suspect* is a job whose worker has died. If the answer to a Take says `suspect`, its job must run alone. If it has no
job, such a job is next: that queue has the *turn*, and the worker takes nothing until its jobs have ended.

Invariant: in a worker of several queues, only the queue that has the turn asks without `busy`. So the worker never
holds two jobs that must run alone.
"""

from collections.abc import Callable
from typing import NamedTuple

from penstock.client.consumer.queue.core import NEVER_MS, UNTOUCHED, WorkerCore
from penstock.client.consumer.queue.jobs import Job, Lease

ALONE_MS = 30_000
"""A job that must run alone waits for the running ones, but not once none has started or ended for this long."""
WORK_PER_WAIT = 10
"""An *accused* job starts beside no other. A worker that has waited in vain works on for so many times as long. Then it
waits twice as long as before, so that the job's turn comes even if all others are long."""
PROBE_MS = 250
"""How often a worker that waits to be idle asks whether the job is still next. Another worker may have taken it."""
IGNORED_MS = 2_000
"""How long other queues wait for one that has the turn, while the program asks for none of its jobs."""


class Ask(NamedTuple):
    """How a Take asks."""

    is_busy: bool = False
    needs_more: bool = False
    most_wait_ms: int = NEVER_MS


class _Postponement(NamedTuple):
    """A worker has stopped waiting to be idle for a queue's job."""

    until_ms: int
    next_wait_ms: int


class Separation:
    """Lets a worker become idle for the jobs that must run alone, among all its queues. Times are monotonic."""

    def __init__(self, count_tasks: Callable[[], int] = lambda: 0) -> None:
        self._count_tasks = count_tasks
        """Counts what the program runs, since a task that was acknowledged early holds no lease."""
        self.turn: WorkerCore | None = None
        self.extended_ms = -NEVER_MS
        """When the program itself has last extended a lease."""
        self._cores: list[WorkerCore] = []
        self._alone: tuple[WorkerCore, Lease] | None = None
        self._probe_ms = 0
        self._ignored_ms = NEVER_MS
        """Since when other queues have waited for the one that has the turn, without its reader asking."""
        self._running = self._changed_ms = 0
        """During a turn: how many jobs run, and when that number has last changed."""
        self._postponed: dict[WorkerCore, _Postponement] = {}
        self._needs_more: dict[WorkerCore, bool] = {}
        """What each queue's last Take has said. Jobs in answer to one without it show that no such job is next."""
        self._pressed: Lease | None = None
        """The oldest job of a batch that the program cannot begin. It needs more while it holds this one."""

    def join(self, core: WorkerCore) -> None:
        """Add a queue."""
        self._cores.append(core)

    def leave(self, core: WorkerCore) -> None:
        """Remove a queue, if it is there."""
        self._cores = [one for one in self._cores if one is not core]
        self.turn = None if self.turn is core else self.turn
        self._postponed.pop(core, None)
        self._needs_more.pop(core, None)

    def runs_alone(self, lease: Lease) -> bool:
        """Return whether the worker has become idle for this job."""
        return self._alone is not None and self._alone[1] is lease

    def ask(self, core: WorkerCore, now_ms: int) -> Ask | None:
        """Return the Take of a worker that runs each job by itself, or None if it must wait and ask again."""
        if self._is_alone(now_ms):
            return None
        if self.turn is None:
            postponed = self._postponed.get(core)
            needs_more = postponed is not None and now_ms < postponed.until_ms and not self._is_empty()
            self._needs_more[core] = needs_more
            return Ask(is_busy=len(self._cores) > 1 or not self._is_empty(), needs_more=needs_more)
        if self.turn is not core:
            self._ignored_ms = min(self._ignored_ms, now_ms)
            if now_ms >= self._ignored_ms + IGNORED_MS:
                self.turn = None
            return None
        self._ignored_ms = NEVER_MS
        is_idle = self._is_idle(now_ms)
        if self._is_empty():
            return Ask(most_wait_ms=0)
        if now_ms < self._probe_ms:
            return None
        if is_idle:
            wait_ms = self._wait_ms(now_ms)
            self._postponed[core] = _Postponement(now_ms + WORK_PER_WAIT * wait_ms, 2 * wait_ms)
        self._needs_more[core] = is_idle
        return Ask(is_busy=True, needs_more=is_idle, most_wait_ms=0)

    def ask_for_batch(self, core: WorkerCore, now_ms: int, wait_ms: int, auto_extend_ms: int | None) -> Ask | None:
        """Like `ask`, for a program that polls. If it needs more, its leases are renewed once, for the work.

        It counts as needing more when it has held a job for most of a lease, or for as long as it has said that its
        jobs take, by `auto_extend_ms` or an extension. The default of that limit would make it wait for minutes.
        """
        if _is_held(self._pressed, now_ms):
            return Ask(needs_more=True)
        if (oldest := next(iter(core.started.values()), None)) is not None:
            since_ms = max(oldest.began_ms, self.extended_ms)
            until_ms = oldest.until_ms if auto_extend_ms else since_ms + oldest.duration_ms
            left_ms = max(oldest.began_ms + (auto_extend_ms or 0), until_ms - oldest.duration_ms // 4) - now_ms
            if left_ms < wait_ms + 1 and any(lease.is_at_limit for lease in core.started.values()):
                if left_ms <= 0:
                    self._pressed = oldest
                    for lease in [lease for lease in core.started.values() if not lease.is_extending]:
                        core.extend(lease)
                    return Ask(needs_more=True)
                wait_ms = left_ms
        return None if self._is_alone(now_ms) else Ask(most_wait_ms=wait_ms)

    def on_answer(self, core: WorkerCore, jobs: list[Job], size: int, now_ms: int, *, is_suspect: bool) -> None:
        """Give the jobs of an answer of `size` bytes to the core, or put them back untouched."""
        is_in_the_way = self.turn not in {None, core} or (self._is_alone(now_ms) and self._is_alone_elsewhere(core))
        # A queue may have joined the worker while this Take was under way.
        is_occupied = is_suspect and len(self._cores) > 1 and bool(jobs) and not self._is_idle(now_ms)
        if is_in_the_way or is_occupied:
            for job in jobs:
                core.settle(job.lease, UNTOUCHED, now_ms)
                core.send_ms = 0
            jobs = []
        if is_in_the_way:
            return
        core.add(jobs, size, now_ms)
        if jobs and (is_suspect or not self._needs_more.get(core)):
            self._postponed.pop(core, None)
        if is_suspect and jobs:
            self._alone = core, jobs[0].lease
        if is_suspect and not jobs:
            if self.turn is None:
                self._running = self._count_running()
                self._changed_ms = now_ms if core in self._postponed else self._changed_ms
            self.turn, self._probe_ms, self._ignored_ms = core, now_ms + PROBE_MS, NEVER_MS
        else:
            self.turn = None

    def _is_alone(self, now_ms: int) -> bool:
        """Return whether a job runs alone. That lasts until its queue knows the result, which a kill would lose."""
        if self._alone is None:
            return False
        core, lease = self._alone
        if lease.is_settled and core.has_unsent:
            core.send_ms = 0
        if now_ms >= lease.until_ms or lease.is_lost or (lease.is_settled and core.is_answered(core.last_number)):
            self._alone = None
        return self._alone is not None

    def _is_alone_elsewhere(self, core: WorkerCore) -> bool:
        return self._alone is not None and self._alone[0] is not core

    def _count_running(self) -> int:
        return sum(len(core.started) for core in self._cores) + self._count_tasks()

    def _is_empty(self) -> bool:
        return not (any(core.held for core in self._cores) or self._count_tasks())

    def _is_idle(self, now_ms: int) -> bool:
        """Return whether the worker has no jobs, or only such that may run for hours or wait for another job."""
        if (running := self._count_running()) != self._running:
            self._running, self._changed_ms = running, now_ms
        if self._is_empty():
            return True
        youngest = (next(reversed(core.started.values())).began_ms for core in self._cores if core.started)
        is_still = now_ms >= max(self._changed_ms, *youngest, 0) + self._wait_ms(now_ms)
        return is_still and not any(core.unstarted or core.has_unsent for core in self._cores)

    def _wait_ms(self, now_ms: int) -> int:
        postponed = None if self.turn is None else self._postponed.get(self.turn)
        return ALONE_MS if postponed is None or now_ms < postponed.until_ms else postponed.next_wait_ms


def _is_held(lease: Lease | None, now_ms: int) -> bool:
    return lease is not None and now_ms < lease.until_ms and not (lease.is_settled or lease.is_lost)
