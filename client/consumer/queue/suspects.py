"""The rule by which a worker keeps suspects apart, for `process`, for polls and for Celery. Pure.

A *suspect* is a job whose worker has died, so it may be what kills workers. The queue gives suspects before new jobs,
one for each Take, and not to a Take that says `busy`. A worker that has just started knows only their deliveries:

| delivery | runs beside |
| --- | --- |
| the third | any number of jobs, since two deploys are likelier than a job that kills |
| a later one | one other of its kind for each of those that has survived here, so their number doubles |
| the last | nothing. In a worker that polls and extends no leases: no other suspect |

A reader calls `ask` before each Take, `on_answer` after it, and `release` while suspects are gathered. A suspect in an
answer goes one of three ways:

- It is *gathered* with those that may run beside it.
- It is put back, and its queue gets the `turn`: the worker lets its jobs end, and then takes it again.
- It is *passed*: put back with a delay, so that a program that polls reaches the jobs behind it.

Invariants:

- A job in its last delivery is not started beside a suspect, unless a program polls on until its leases nearly end.
- A Take that is not `busy` may lease such a job. So suspects are gathered first and then started together, while no
  such Take is under way, and while no job is on its way back.
- Other queues wait for a suspect, as the later jobs of its own queue do. So no stream of jobs starves it.
- Until a suspect appears, nothing is kept or done for a single job. Only a worker of several queues looks at each.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from penstock.client.consumer.queue.core import NEVER_MS, UNTOUCHED, WorkerCore
from penstock.client.consumer.queue.jobs import Job, Lease

FREE_DELIVERIES = 3
"""Up to this delivery, any number of suspects run together."""
GATHER_MS = 250
"""How long suspects are gathered before they start."""
HELD_PER_START = 16
"""Beyond FREE_DELIVERIES, handlers start one suspect at a time, and one more for so many that they hold."""
QUIET_MS = 100
"""How long after a job starts no suspect is taken, and after a suspect no job. Most jobs that kill do so at once."""
SURVIVED_MS = 5_000
"""A job that has run for this long is not expected to kill its worker."""
POLLED_SURVIVED_MS = 250
"""The same for the doubling in a worker that polls, whose poll must wait for it."""
ALONE_MS = 30_000
"""A last delivery waits for the running jobs to end, but not once none has started or ended for this long."""
PROBE_MS = 2_000
"""How often a worker without room for a suspect asks whether that is still next. Another worker may have taken it."""
PASS_AFTER_MS = 1_000
"""How long a poll waits for a last delivery to be settled, before it puts suspects back to reach the jobs behind."""
PASSED_MS = 2_000
"""The least delay of a job that is passed, or half of a lease if that is less."""
PASSED_FACTOR = 4
"""Its delay is so many times as long as the passing has taken. So few are due again before the last one is passed."""


class Style(Enum):
    """How a program gets its jobs."""

    HANDLERS = auto()
    """`process` or Celery: each job ends without the program getting another."""
    EXTENDED = auto()
    """It polls with `auto_extend_ms`, and works on what it has when a poll is empty."""
    BY_HAND = auto()
    """It polls, and may leave a job unsettled, collect a batch, or end at an empty poll."""


class Ask(NamedTuple):
    """What a Take asks for."""

    jobs: int
    is_busy: bool
    most_wait_ms: int = NEVER_MS


@dataclass(eq=False, slots=True)
class Source:
    """One queue of a worker. Its reader keeps the fields from `style` to `may_pass` up to date."""

    core: WorkerCore
    style: Style
    ask: Ask | None = None
    """The Take that is under way."""
    may_pass: bool = True
    """False if the coordinator is too old for delays, or if the latest suspect has a key in an ordered queue. If other
    keys passed such jobs, too few keys might be left in the end to fill a batch, whose leases would then run out."""
    has_next: bool = False
    """The last answer had a suspect, or said that one is next."""
    probe_ms: int = 0
    """Until then, `has_next` is believed without another Take."""
    ignored_ms: int | None = None
    """Since when other queues have waited for this one, without its reader asking for jobs."""
    gathered: list[Job] = field(default_factory=list)
    gathered_bytes: int = 0
    gather_jobs: int = 0
    """How many suspects to gather."""
    gather_until_ms: int = 0
    settled_number: int = 0
    """No suspect starts before the settlements up to this number are answered."""
    passed_ms: int = 0
    """When a suspect was last passed."""
    passing_ms: int = 0
    """For how long suspects have been passed, one after the other. It is 0 once the jobs behind them are reached."""
    passed_until_ms: int = 0
    """When all jobs that were passed are due again."""
    passed_for: Lease | None = None
    """The oldest job that the program held when no job was found behind the suspects."""
    batch: Lease | None = None
    """The oldest job of a batch that the program collects. Nothing is kept apart while it is held."""


@dataclass(eq=False, slots=True)
class _Suspect:
    lease: Lease
    source: Source
    is_on_trial: bool
    """It is beyond FREE_DELIVERIES, and has not survived yet."""


class Separation:
    """The suspects of one worker, from all its queues. Times are monotonic."""

    def __init__(self) -> None:
        self.is_alert = False
        """A suspect is held or expected. Until then, only `ask` and `on_answer` need to be called."""
        self.turn: Source | None = None
        """The queue whose next job is in its last delivery, and for which the worker lets its jobs end."""
        self._sources: list[Source] = []
        self._suspects: list[_Suspect] = []
        self._requeued: list[_Suspect] = []
        """Jobs in their last delivery that are no suspects. They are kept apart from the jobs of other queues."""
        self._most_on_trial = 1
        self._quiet_until_ms = 0
        self._running = self._ended_ms = 0
        """During a `turn`: how many jobs run, and when that number has last changed."""

    def join(self, source: Source) -> None:
        """Add a queue."""
        self._sources.append(source)

    def leave(self, source: Source) -> None:
        """Remove a queue, if it is there."""
        self._sources = [one for one in self._sources if one is not source]
        self._expect_none(source)

    # -- taking

    def ask(self, source: Source, jobs: int, now_ms: int) -> Ask | None:
        """Return the Take for a program that wants so many jobs, or None if it must wait and ask again."""
        if not self.is_alert:
            return Ask(jobs, self._holds_jobs())
        self._look(now_ms)
        source.ignored_ms = None
        if self._gives_way(source, now_ms):
            return Ask(jobs, is_busy=False)
        if self._is_alone(source, now_ms) or self._waits_for_others(source, now_ms):
            return None
        if source.gathered:
            lacking = max(1, jobs - len(source.gathered))
            return Ask(lacking, is_busy=False, most_wait_ms=0) if now_ms < source.gather_until_ms else None
        # A program that polls shows how many jobs it wants at a time only by the number that it holds.
        source.gather_jobs = jobs if source.style is Style.HANDLERS else max(jobs, len(source.core.started))
        if self._suspects and now_ms < self._quiet_until_ms:
            return None
        if source.has_next:
            return self._ask_for_next(source, jobs, now_ms)
        if source.passing_ms:  # all are passed: look behind them before the first are due again
            return Ask(jobs, self._holds_jobs(), most_wait_ms=0)
        # A long wait could hide the moment at which a program that collects a batch must get the jobs that were passed.
        return Ask(jobs, self._holds_jobs(), QUIET_MS if now_ms < source.passed_until_ms else NEVER_MS)

    def _ask_for_next(self, source: Source, jobs: int, now_ms: int) -> Ask | None:
        if not self._has_room(source, now_ms):
            return Ask(jobs, is_busy=True, most_wait_ms=0) if now_ms >= source.probe_ms else None
        is_quiet = _have_run(self._sources, QUIET_MS, now_ms)
        return Ask(jobs, is_busy=False, most_wait_ms=0) if is_quiet else None

    def _holds_jobs(self) -> bool:
        return any(one.core.unstarted or one.core.started for one in self._sources)

    def _is_alone(self, source: Source, now_ms: int) -> bool:
        """Return whether a job in its last delivery keeps this queue's jobs out."""
        if source.style is Style.BY_HAND:
            return False
        others = (one for one in self._requeued if one.source is not source and _is_held(one.lease, now_ms))
        return self._last() is not None or any(others)

    def _last(self) -> Lease | None:
        return next((one.lease for one in self._suspects if one.lease.is_last), None)

    def _waits_for_others(self, source: Source, now_ms: int) -> bool:
        """Return whether the suspects of another queue go first."""
        if source.gathered or self.turn is source:
            return False
        for other in self._sources:
            if other is source or (source.has_next and other is not self.turn):
                continue
            if other.gathered:
                return True
            if other.has_next and (other is self.turn or self._may_try_more()):
                other.ignored_ms = now_ms if other.ignored_ms is None else other.ignored_ms
                if now_ms < other.ignored_ms + PROBE_MS:
                    return True
                self._expect_none(other)  # the program takes no more jobs from there
        return False

    def _has_room(self, source: Source, now_ms: int) -> bool:
        """Return whether to take the next suspect, whose delivery is not known before."""
        if source.style is Style.BY_HAND:
            if (last := self._last()) is not None:
                return source.may_pass and 0 < last.began_ms <= now_ms - PASS_AFTER_MS
        elif self.turn is not None:
            return self._are_idle(self._sources, now_ms)
        elif any(lease.is_last and now_ms < lease.began_ms + SURVIVED_MS for lease in self._started()):
            return False
        return self._may_try_more()

    def _may_try_more(self) -> bool:
        return sum(one.is_on_trial for one in self._suspects) < self._most_on_trial

    def _started(self) -> Iterator[Lease]:
        return (lease for one in self._sources for lease in one.core.started.values())

    def _are_idle(self, sources: Sequence[Source], now_ms: int) -> bool:
        """Return whether these queues have no jobs here, or only such that a last delivery does not wait for."""
        if any(one.gathered for one in sources) or not _have_run(sources, ALONE_MS, now_ms):
            return False
        return now_ms >= self._ended_ms + ALONE_MS or not any(one.core.started for one in sources)

    # -- answers

    def on_answer(self, source: Source, jobs: list[Job], size: int, now_ms: int, *, is_suspect: bool) -> None:
        """Take the jobs of an answer of `size` bytes. Each goes to the core, is gathered, or is put back untouched."""
        ask, source.ask = source.ask, None
        if not (self.is_alert or is_suspect or (len(self._sources) > 1 and _requeued_among(jobs))):
            source.core.add(jobs, size, now_ms)
            return
        self._look(now_ms)
        if not self.is_alert and ask is not None:
            source.gather_jobs = ask.jobs
        if not is_suspect and (jobs or not source.has_next):  # the Take that carried the last one back may miss jobs
            source.passing_ms, source.passed_for = 0, None if jobs else _oldest(source)
        self.is_alert, source.has_next = True, is_suspect
        source.probe_ms = 0 if jobs else now_ms + PROBE_MS
        if is_suspect and not jobs:
            return
        if self.turn is source:
            self.turn = None
        if _is_held(source.batch, now_ms):
            self._suspects += [_Suspect(job.lease, source, is_on_trial=False) for job in jobs if is_suspect]
            source.core.add(jobs, size, now_ms)
        elif self._is_alone(source, now_ms):
            self._put_back(source, jobs, now_ms)
        elif is_suspect:
            self._on_suspect(source, jobs[0], size, now_ms)
        else:
            self._on_ordinary(source, jobs, size, now_ms)

    def _on_suspect(self, source: Source, job: Job, size: int, now_ms: int) -> None:
        is_last = job.lease.is_last
        if source.style is Style.BY_HAND:
            if self._suspects and (is_last or self._last() is not None):
                self._pass_suspect(source, job, now_ms)
                return
        elif is_last and any(0 < one.lease.began_ms <= now_ms - ALONE_MS for one in self._suspects):
            self._put_back(source, [job], now_ms, ALONE_MS)  # that one may run for hours, and other jobs go on
            self._quiet_until_ms = now_ms + QUIET_MS  # older nodes ignore the delay
            return
        elif is_last and (self._suspects or not self._are_idle(self._sources, now_ms)):
            self._make_room(source, [job], now_ms)
            return
        self._suspects.append(_Suspect(job.lease, source, job.deliveries > FREE_DELIVERIES))
        source.passing_ms = 0
        if not source.gathered:
            source.gather_until_ms = now_ms + min(GATHER_MS, job.lease.duration_ms // 8)
        source.gathered.append(job)
        source.gathered_bytes += size
        is_full = len(source.gathered) >= source.gather_jobs or source.gathered_bytes >= source.core.prefetch_bytes
        if job.deliveries > FREE_DELIVERIES and source.style is Style.HANDLERS:
            is_full |= len(source.gathered) > len(self._suspects) // HELD_PER_START
        if is_last or is_full or not self._has_room(source, now_ms):
            source.gather_until_ms = 0
        for one in self._sources:
            one.settled_number = one.core.last_number

    def _on_ordinary(self, source: Source, jobs: list[Job], size: int, now_ms: int) -> None:
        source.gather_until_ms = 0
        began = (one.lease.began_ms for one in self._suspects)
        if source.style is not Style.BY_HAND and any(not ms or now_ms < ms + ALONE_MS for ms in began):
            self._pass(source, [job for job in jobs if job.lease.is_last], now_ms)
            jobs = [job for job in jobs if not job.lease.is_last]
        if len(self._sources) > 1 and (requeued := _requeued_among(jobs)):
            if not self._are_idle([one for one in self._sources if one is not source], now_ms):
                self._make_room(source, jobs, now_ms)
                return
            self._requeued += [_Suspect(job.lease, source, is_on_trial=False) for job in requeued]
        self.release(source, now_ms)
        source.core.add(jobs, size, now_ms)

    def _make_room(self, source: Source, jobs: Sequence[Job], now_ms: int) -> None:
        """Take no more jobs until those here have ended. A last delivery that waited here would die with them."""
        self._put_back(source, jobs, now_ms)
        source.has_next, source.probe_ms, source.gather_until_ms = True, now_ms + PROBE_MS, 0
        if self.turn is None:
            self.turn, self._running = source, sum(len(one.core.started) for one in self._sources)

    def _pass_suspect(self, source: Source, job: Job, now_ms: int) -> None:
        """Pass a suspect. That must not use up the program's leases, until it is known to poll in vain."""
        source.passing_ms += max(1, min(now_ms - source.passed_ms, PASSED_MS)) if source.passing_ms else 1
        source.passed_ms = now_ms
        self._pass(source, [job], now_ms)
        oldest = _oldest(source)
        if oldest is None or oldest is source.passed_for or oldest.is_extending:
            return
        if 4 * (oldest.until_ms - now_ms) < 3 * oldest.duration_ms:
            _renew(source)

    def _pass(self, source: Source, jobs: Sequence[Job], now_ms: int) -> None:
        if jobs:
            delay_ms = max(min(PASSED_MS, jobs[0].lease.duration_ms // 2), PASSED_FACTOR * source.passing_ms)
            self._put_back(source, jobs, now_ms, delay_ms)
            due_ms = now_ms + delay_ms + PASS_AFTER_MS  # the settlement has yet to arrive
            source.passed_until_ms = max(source.passed_until_ms, due_ms)

    def _put_back(self, source: Source, jobs: Sequence[Job], now_ms: int, delay_ms: int = 0) -> None:
        core = source.core
        for job in jobs:
            core.settle(job.lease, UNTOUCHED, now_ms, delay_ms)
            source.settled_number, core.send_ms = core.last_number, 0

    def _expect_none(self, source: Source) -> None:
        source.has_next, source.ignored_ms = False, None
        if self.turn is source:
            self.turn = None

    # -- starting and ending

    def release(self, source: Source, now_ms: int) -> bool:
        """Give the gathered suspects to the core if they may start now, and return whether they were."""
        if not source.gathered:
            return False
        first = source.gathered[0].lease
        if 2 * (first.until_ms - now_ms) < first.duration_ms:  # a call takes too long
            self.return_gathered(source, now_ms)
            return False
        for one in self._sources:
            is_taking = one.ask is not None and (first.is_last or not one.ask.is_busy)
            if is_taking or now_ms < one.gather_until_ms or not one.core.is_answered(one.settled_number):
                return False
        source.core.add(source.gathered, source.gathered_bytes, now_ms)
        source.gathered, source.gathered_bytes, self._quiet_until_ms = [], 0, now_ms + QUIET_MS
        return True

    def return_gathered(self, source: Source, now_ms: int) -> None:
        """Put back the suspects that were not released."""
        self._put_back(source, source.gathered, now_ms)
        source.gathered, source.gathered_bytes, source.gather_until_ms = [], 0, 0

    def _look(self, now_ms: int) -> None:
        """Count the suspects that have survived, and forget those that are gone."""
        for one in self._suspects:
            if one.is_on_trial and one.lease.began_ms:
                trial_ms = SURVIVED_MS if one.source.style is Style.HANDLERS else POLLED_SURVIVED_MS
                if one.lease.is_settled or now_ms >= one.lease.began_ms + trial_ms:
                    one.is_on_trial = False
                    self._most_on_trial += 1
        self._suspects = [one for one in self._suspects if _is_held(one.lease, now_ms)]
        self._requeued = [one for one in self._requeued if _is_held(one.lease, now_ms)]
        if self.turn is not None and (running := sum(len(one.core.started) for one in self._sources)) != self._running:
            self._running, self._ended_ms = running, now_ms
        is_expected = any(one.has_next or now_ms < one.passed_until_ms for one in self._sources)
        self.is_alert = bool(self._suspects or self._requeued or is_expected)
        if not self.is_alert:
            self._most_on_trial = 1

    # -- programs that poll

    def _gives_way(self, source: Source, now_ms: int) -> bool:
        """Return whether the program collects a batch, and settles nothing until it has more jobs.

        Its leases are renewed once when that is found, since the wait has used up time for its work.
        """
        if _is_held(source.batch, now_ms):
            return True
        oldest = _oldest(source)
        if source.style is Style.HANDLERS or source.gathered or oldest is None:
            return False
        is_hindered = source.has_next or now_ms < source.passed_until_ms or self._is_alone(source, now_ms)
        is_pressed = now_ms >= (oldest.extend_until_ms or 0) and 4 * (oldest.until_ms - now_ms) < oldest.duration_ms
        if not (is_hindered and is_pressed):
            return False
        source.batch, source.passing_ms = oldest, 0
        _renew(source)
        return True

    def keeps_out(self, source: Source, now_ms: int) -> bool:
        """Return whether this queue's jobs must wait until the program has settled those that it holds."""
        self._look(now_ms)
        if self._gives_way(source, now_ms) or source.gathered:
            return False
        if not source.may_pass and source.has_next and source.probe_ms and self._last() is not None:
            return True
        return self._is_alone(source, now_ms) or (self.turn is not None and not self._has_room(source, now_ms))

    def owes_jobs(self, source: Source, now_ms: int, *, has_seen_end: bool) -> bool:
        """Return whether a poll should outlast its timeout, because only this rule would make it empty.

        `has_seen_end` says that the poll has once found nothing behind the suspects.
        """
        if source.style is Style.HANDLERS or self.keeps_out(source, now_ms):
            return False
        if source.gathered:
            return True
        if self._suspects:
            return source.has_next and not has_seen_end
        return source.has_next or 0 < source.passed_until_ms - now_ms <= PASSED_MS + PASS_AFTER_MS

    def has_kept_back(self, source: Source) -> bool:
        """Return whether a program that polls may take the queue for empty, although suspects were left there."""
        is_left = source.has_next or source.passed_until_ms > 0
        return source.style is not Style.HANDLERS and self.is_alert and is_left

    def is_passing(self, source: Source) -> bool:
        """Return whether a last delivery may be on its way here or back, so that a suspect must not run yet."""
        if source.style is not Style.BY_HAND or not self._suspects:
            return False
        is_taking = source.ask is not None and not source.ask.is_busy
        return is_taking or not source.core.is_answered(source.settled_number)


def _oldest(source: Source) -> Lease | None:
    return next(iter(source.core.started.values()), None)


def _renew(source: Source) -> None:
    for lease in source.core.started.values():
        if not lease.is_extending:
            source.core.extend(lease)


def _is_held(lease: Lease | None, now_ms: int) -> bool:
    return lease is not None and now_ms < lease.until_ms and not (lease.is_settled or lease.is_lost)


def _have_run(sources: Sequence[Source], least_ms: int, now_ms: int) -> bool:
    """Return whether all jobs of these queues were started at least so long ago."""
    for one in sources:
        youngest = next(reversed(one.core.started.values()), None)
        if one.core.unstarted or (youngest is not None and now_ms < youngest.began_ms + least_ms):
            return False
    return True


def _requeued_among(jobs: Sequence[Job]) -> list[Job]:
    return [job for job in jobs if job.lease.is_last and job.deliveries > 1]
