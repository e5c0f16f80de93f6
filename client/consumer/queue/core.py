"""The state machine of a queue's worker: its leased jobs, how many more to take, and the results to send. Pure.

A queue leases single records to workers as *jobs*, like a share group in Kafka. The call Take fetches jobs. A
*settlement* is the worker's result for a job (done, again, give up, or untouched), and is sent with a Take or a Settle.

Invariants:

- A job is started only while a quarter of its lease is left, by the worker's own clock (rule 48 of
  docs/internals/replication-rules.md).
- A job that is not started soon goes back untouched. So this delivery does not count against its limit, and other
  workers can have it.
- The first settlement of a job counts. It is sent until it is answered.
- No job is started that `due_while_blocked` has put back.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from penstock.client.consumer.queue.jobs import Job, Lease
from penstock.protocol.limits import MAX_SETTLEMENTS, MAX_TAKEN_JOBS
from penstock.v1 import queue_service_pb2 as pb

DONE, AGAIN, GIVE_UP = pb.SETTLEMENT_ACTION_DONE, pb.SETTLEMENT_ACTION_AGAIN, pb.SETTLEMENT_ACTION_GIVE_UP
EXTEND, UNTOUCHED = pb.SETTLEMENT_ACTION_EXTEND, pb.SETTLEMENT_ACTION_UNTOUCHED
OK, GONE, LOST = pb.SETTLEMENT_RESULT_OK, pb.SETTLEMENT_RESULT_GONE, pb.SETTLEMENT_RESULT_LOST
"""GONE: the job is finished already. LOST: the lease has ended, and the job is not finished."""
type Action = pb.SettlementAction.ValueType
NEVER_MS = 1 << 62
AHEAD_MS = 100
"""Besides jobs for its free handlers, a worker takes those that it will start within this time."""
PACE_MS = 500
"""A worker's pace is measured over about this much busy time."""
UNSTARTED_MS = 500
"""Jobs are put back when they have not been started for this long."""
LINGER_MS = AHEAD_MS
"""How long a settlement waits for a Take that carries it. A busy worker makes the next one within this time."""
CALL_SETTLEMENTS = MAX_SETTLEMENTS // 5
"""The most settlements in one call. With the longest reasons they take about 2 MiB."""


class Settlement(NamedTuple):
    """A worker's settlement or extension of a job. Settlements are numbered in ascending order."""

    number: int
    lease: Lease
    action: Action
    delay_ms: int
    reason: str


def fill(messages: Any, settlements: Iterable[Settlement]) -> None:
    """Add settlements to a request's repeated field."""
    add = messages.add
    for _, lease, action, delay_ms, reason in settlements:
        message = add(receipt=lease.receipt, action=action)
        if reason:
            message.reason = reason
        if delay_ms:
            message.delay.FromMilliseconds(delay_ms)


class Pace:
    """The rate at which a worker settles jobs, measured over the time in which it holds any."""

    def __init__(self) -> None:
        self.jobs = 0.0
        self.busy_ms = 0.0
        self.since_ms: int | None = None
        """The start of the busy time that is not in `busy_ms` yet, or None while the worker has no job."""

    def rest(self, now_ms: int) -> None:
        """Note that the worker has no job any more."""
        if self.since_ms is not None:
            self.busy_ms += now_ms - self.since_ms
            self.since_ms = None

    def ahead(self, now_ms: int) -> int:
        """Return how many jobs the worker will settle in AHEAD_MS, but never many more than it has settled so far."""
        if self.since_ms is not None:
            self.rest(now_ms)
            self.since_ms = now_ms
        if self.busy_ms > PACE_MS:  # scale both down, so that older jobs count less
            self.jobs, self.busy_ms = self.jobs * PACE_MS / 2 / self.busy_ms, PACE_MS / 2
        self.jobs = min(self.jobs, MAX_TAKEN_JOBS * max(self.busy_ms, AHEAD_MS))
        return int(min(2 * self.jobs, self.jobs * AHEAD_MS / max(self.busy_ms, 1)))


@dataclass(slots=True)
class _TakenJobs:
    """The unstarted jobs of one answer of `size` bytes. They are put back at `return_ms`."""

    jobs: deque[Job]
    return_ms: int
    size: int
    is_returned: bool = False
    """Another thread puts them back. It sets this before it reads `jobs`, and `start` reads this after it has removed a
    job. So at least one of the two sees what the other has done, without a lock."""


class WorkerCore:
    """The jobs and settlements of one worker. Times are monotonic."""

    def __init__(self, prefetch_bytes: int) -> None:
        self.unstarted = 0
        self.due_ms = NEVER_MS
        """`look` has nothing to do before this time."""
        self.send_ms = NEVER_MS
        """After this time, settlements are sent without waiting for a Take."""
        self.last_number = 0
        self.prefetch_bytes = prefetch_bytes
        self.takes_ahead = True
        """False if a job has only one delivery, which a kill would cost it even if it is not started."""
        self._taken: deque[_TakenJobs] = deque()
        self.started: dict[bytes, Lease] = {}
        """The leases of started jobs that are not settled and may still be held, by receipt, oldest first."""
        self._unsent: list[Settlement] = []
        self._extensions: list[Settlement] = []
        """The extensions that are not sent yet. They never go with a Take, which can take longer to fail."""
        self._unanswered: dict[int, Settlement] = {}
        """All settlements that are unsent or in flight, by their ascending numbers."""
        self._pace = Pace()

    @property
    def held(self) -> int:
        """The number of jobs that were taken, and are not known to be settled."""
        return self.unstarted + len(self.started) + len(self._unanswered)

    # -- jobs in

    def ahead(self, now_ms: int) -> int:
        """Return how many jobs to hold besides those that can be started at once."""
        return self._pace.ahead(now_ms) if self.takes_ahead else 0

    def wanted(self, free: int, most_held: int, now_ms: int) -> int:
        """Return how many jobs to take now for `free` idle handlers. The call carries the unsent settlements."""
        ahead = min(self.ahead(now_ms), most_held, MAX_TAKEN_JOBS)
        lacking = free + ahead - self.unstarted
        if lacking <= ahead // 2 and self.unstarted >= free:  # too few to be worth a call
            return 0
        if sum(taken.size for taken in self._taken) >= self.prefetch_bytes:
            return 0
        return max(0, min(lacking, most_held - self.held + len(self._unsent), MAX_TAKEN_JOBS))

    def add(self, jobs: Sequence[Job], size: int, now_ms: int) -> None:
        """Add the jobs of an answer of `size` bytes."""
        if jobs:
            self._taken.append(_TakenJobs(deque(jobs), now_ms + UNSTARTED_MS, size))
            self.unstarted += len(jobs)
            self.due_ms = min(self.due_ms, now_ms + UNSTARTED_MS)

    def first(self, now_ms: int) -> Job | None:
        """Return the job that may be started next."""
        while self._taken:
            taken = self._taken[0]
            job = taken.jobs[0]
            if 4 * (job.lease.until_ms - now_ms) >= job.lease.duration_ms and not taken.is_returned:
                return job
            self._return_first(now_ms)
        return None

    def start(self, now_ms: int, extend_for_ms: int | None = None) -> bool:
        """Start the job that `first` has returned. Its lease is extended in the background for `extend_for_ms`.

        Return False if another thread has put it back since then.
        """
        taken = self._taken[0]
        lease = taken.jobs.popleft().lease
        if not taken.jobs:
            self._taken.popleft()
        self.unstarted -= 1
        if taken.is_returned:
            self.settle(lease, UNTOUCHED, now_ms)
            return False
        lease.began_ms = now_ms
        if extend_for_ms is not None:
            lease.extend_until_ms = now_ms + extend_for_ms
        self._watch(lease, now_ms)
        return True

    def _watch(self, lease: Lease, now_ms: int) -> None:
        self.started[lease.receipt] = lease
        self.due_ms = min(self.due_ms, lease.until_ms - lease.duration_ms // 2)
        if self._pace.since_ms is None:
            self._pace.since_ms = now_ms

    def _unwatch(self, lease: Lease, now_ms: int) -> Lease | None:
        own_lease = self.started.pop(lease.receipt, None)
        if not self.started:
            self._pace.rest(now_ms)
        return own_lease

    # -- settling

    def settle(self, lease: Lease, action: Action, now_ms: int, delay_ms: int = 0, reason: str = "") -> None:
        """Settle a job, unless it is settled already. `lease` may be a copy of the worker's own."""
        if lease.is_settled:
            return
        lease.is_settled = True
        if (own := self._unwatch(lease, now_ms)) is not None:
            own.is_settled, lease = True, own
            self._pace.jobs += 1
        number = self.last_number = self.last_number + 1
        settlement = tuple.__new__(Settlement, (number, lease, action, delay_ms, reason))  # half the cost
        self._unanswered[number] = settlement
        self._unsent.append(settlement)
        self.send_ms = min(self.send_ms, now_ms + LINGER_MS)

    def extend(self, lease: Lease) -> Lease:
        """Ask for an extension. Return the worker's own lease, of which this may be a copy."""
        lease = self.started.get(lease.receipt, lease)
        lease.is_extending = True
        self.last_number += 1
        extension = self._unanswered[self.last_number] = Settlement(self.last_number, lease, EXTEND, 0, "")
        self._extensions.append(extension)
        self.send_ms = 0
        return lease

    def return_unstarted(self, now_ms: int) -> None:
        """Put back all jobs that are not started."""
        while self._taken:
            self._return_first(now_ms)

    def return_started(self, now_ms: int, reason: str) -> None:
        """Put back the started jobs that are not settled. They become suspects, as they may be why the work ends."""
        for lease in list(self.started.values()):
            self.settle(lease, AGAIN, now_ms, 0, reason)

    def _return_first(self, now_ms: int) -> None:
        jobs = self._taken.popleft().jobs
        self.unstarted -= len(jobs)
        for job in jobs:
            self.settle(job.lease, UNTOUCHED, now_ms)

    # -- time

    def keep(self, receipts: Iterable[bytes], until_ms: int) -> None:
        """Extend the leases of these started jobs at least until this time."""
        for lease in filter(None, map(self.started.get, receipts)):
            lease.extend_until_ms = max(lease.extend_until_ms or 0, until_ms)

    def look(self, now_ms: int) -> list[Lease]:
        """Do what is due: put back unstarted jobs, and ask for extensions. Return the leases that have ended."""
        while self._taken and self._taken[0].return_ms <= now_ms:
            self._return_first(now_ms)
            self._pace.jobs = 0  # the worker has become slower
        self.due_ms = self._taken[0].return_ms if self._taken else NEVER_MS
        ended = []
        for lease in list(self.started.values()):
            left_ms = lease.until_ms - now_ms
            if left_ms <= 0 and not lease.is_over:
                lease.is_over = True
                ended.append(lease)
            if lease.extend_until_ms is None or now_ms >= lease.extend_until_ms:
                if left_ms <= 0:
                    self._unwatch(lease, now_ms)
            elif not lease.is_extending:
                if lease.is_due(now_ms):
                    self.extend(lease)
                else:
                    self.due_ms = min(self.due_ms, lease.until_ms - lease.duration_ms // 2)
            if left_ms > 0:
                self.due_ms = min(self.due_ms, lease.until_ms)
        return ended

    def due_while_blocked(self, now_ms: int, renew_until_ms: Callable[[Lease], int]) -> list[Settlement]:
        """Return what to send for an event loop that is blocked. Any thread may call it, without a lock.

        These are extensions, the settlements that have no answer, and the jobs that were not started in time. Only the
        second kind has numbers other than 0. Each collection is copied in one step, since the loop may go on.
        """
        started = self.started.copy().values()
        renewed = (lease for lease in started if lease.is_due(now_ms) and now_ms < renew_until_ms(lease))
        due = [Settlement(0, lease, EXTEND, 0, "") for lease in renewed]
        due += [one for one in self._unanswered.copy().values() if one.action != EXTEND]
        for taken in self._taken.copy():
            if taken.return_ms <= now_ms:
                taken.is_returned = True
                due += [Settlement(0, job.lease, UNTOUCHED, 0, "") for job in taken.jobs.copy()]
        return due

    # -- calls

    @property
    def has_unsent(self) -> bool:
        """Whether a Settle would have something to carry."""
        return bool(self._unsent or self._extensions)

    def is_answered(self, number: int) -> bool:
        """Return whether all settlements and extensions up to this number are answered."""
        return next(iter(self._unanswered), number + 1) > number

    def to_send(self, *, with_extensions: bool) -> list[Settlement]:
        """Return the settlements for a call. It ends with `on_results`, `on_failure` or `on_refusal`."""
        sent = []
        if with_extensions:
            sent, self._extensions = self._extensions[:CALL_SETTLEMENTS], self._extensions[CALL_SETTLEMENTS:]
        free_slots = CALL_SETTLEMENTS - len(sent)
        sent, self._unsent = sent + self._unsent[:free_slots], self._unsent[free_slots:]
        self.send_ms = 0 if self.has_unsent else NEVER_MS
        return sent

    def on_results(self, sent: Sequence[Settlement], results: Iterable[int], sent_ms: int, now_ms: int) -> list[Lease]:
        """Take the answer to a call. Return the leases that it shows to have been lost.

        A call may have been repeated, also by a node. So within its lease, a job that is gone or no longer leased is
        assumed to have been ended by this settlement. A DONE is sent for a lost lease too, and if that is refused, the
        lease is returned again.
        """
        lost = []
        for (number, lease, action, _, _), result in zip(sent, results, strict=True):
            if self._unanswered.pop(number, None) is None:  # `forget` has dropped it, or another call was answered
                continue
            if action == EXTEND:
                is_lost = self._on_extension(lease, result, sent_ms, now_ms) and not lease.is_lost
            else:
                is_refused = result != OK and action != UNTOUCHED
                is_lost = is_refused and (lease.is_lost or now_ms >= lease.until_ms or (action, result) == (DONE, LOST))
            if is_lost:
                lease.is_lost = True
                lost.append(lease)
        return lost

    def _on_extension(self, lease: Lease, result: int, sent_ms: int, now_ms: int) -> bool:
        """Return whether the lease is lost."""
        lease.is_extending = False
        if result == OK:
            lease.note_extended(sent_ms)
        if lease.is_settled:  # the settlement may have overtaken the extension
            return False
        if result == OK:
            lease.is_over = lease.is_over and now_ms >= lease.until_ms
            self._watch(lease, now_ms)
        else:
            self._unwatch(lease, now_ms)
        return result != OK

    def on_failure(self, sent: Sequence[Settlement]) -> None:
        """Note that a call has failed. Its settlements are sent again."""
        unanswered = [one for one in sent if one.number in self._unanswered]
        self._unsent[:0] = [one for one in unanswered if one.action != EXTEND]
        self._extensions[:0] = [one for one in unanswered if one.action == EXTEND]
        if unanswered:
            self.send_ms = 0

    def on_refusal(self, sent: Sequence[Settlement]) -> None:
        """Note that settlements were refused for good. Their leases will expire."""
        for one in sent:
            self._unanswered.pop(one.number, None)

    def forget(self) -> list[Lease]:
        """Drop everything, because its cluster is gone. Return the leases that were started and are not settled."""
        lost = [*self.started.values(), *(one.lease for one in self._unsent if one.action != UNTOUCHED)]
        for lease in lost:
            lease.is_lost = True
        self._taken, self.started, self._unsent, self._extensions, self._unanswered = deque(), {}, [], [], {}
        self.unstarted, self.send_ms, self._pace = 0, NEVER_MS, Pace()
        return lost
