"""How a queue finds the job that kills its workers, at no cost to the others (rule 53, ADR 104). Pure.

A delivery is *lost* if its lease runs out, or if its worker closes without settling it. The job is then a *suspect*.
Nobody knows which of a worker's jobs has killed it, or which it had even begun. So there is one rule:

**A lost delivery is no attempt. It gives a job up only if it is the job's last, and its worker held nothing else.**

The rest narrows the search. From its third lost delivery on, a suspect has a *limit*: it shares a worker with at most a
quarter of those that it was lost with. Such suspects, and those in their last delivery, are *kept apart*. They take
turns, and a worker that may not have the next one gets other jobs instead. A suspect is *accused* if its limit is 1 and
it has had its last delivery. It goes to a worker that holds nothing, and that gets nothing until the job has ended.

| worker | before the last delivery | from the last delivery on |
| --- | --- | --- |
| runs each job by itself | one in each answer, within the limit | alone |
| does batches | any number | within the limit |

A scheduled worker gets one group in each run, however often it has died for other reasons. So once a suspect that was
kept apart has survived, workers that begin afterwards are *trusted* with all, until the next delivery is lost.
Limits, turns and whether one has survived are stored, since a node may restart between any two runs.
"""

from collections.abc import Callable, Container, Iterable
from typing import NamedTuple, Protocol

from penstock.node.coordinators.queue.messages import WorkerRequest

FREE_DELIVERIES = 3
"""So many deliveries have no limit, since two deploys are likelier than a job that kills."""
PARTS = 4
"""Suspects that were lost together are divided into so many groups."""


class OpenJob(Protocol):
    """What the search needs of a job. `partition.Entry` explains the fields."""

    offset: int
    lost: int
    is_suspect: bool
    limit: int
    turn: int

    @property
    def used(self) -> int:
        """The deliveries that count towards `max_deliveries`."""
        ...


class Place(NamedTuple):
    """Orders the waiting suspects that are kept apart."""

    turn: int
    seniority: int
    """Lower for a job that was lost more often."""
    offset: int


def place_of(entry: OpenJob) -> Place:
    """Return the place of a suspect among those that are kept apart."""
    return Place(entry.turn, -entry.lost, entry.offset)


class _Loss(NamedTuple):
    """What a worker held when it lost the first of its jobs. The other leases end one after the other."""

    number: int
    jobs: int
    apart: int
    is_at_risk: bool


class _Holding:
    """The leased jobs of one worker."""

    __slots__ = ("apart", "is_at_risk", "is_excused", "is_rolling", "jobs", "last", "limits", "loss")

    def __init__(self) -> None:
        self.jobs = 0
        self.apart: dict[OpenJob, bool] = {}
        """The suspects that are kept apart, and whether each is in its last delivery."""
        self.last = 0  # how many of them are
        self.limits: dict[int, int] = {}  # how many of them have each limit
        self.is_at_risk = False
        """The worker has asked for more than the limits allow, so no search can tell these jobs apart."""
        self.is_excused = False
        """The worker may have further jobs, of which this coordinator knows nothing."""
        self.is_rolling = False
        """Some jobs have ended while others went on. So the worker may never be without jobs by itself."""
        self.loss: _Loss | None = None


class Suspects:
    """What each worker of one queue holds, and which suspects it may get."""

    def __init__(self, max_deliveries: Callable[[], int]) -> None:
        self._max_deliveries = max_deliveries
        self._holdings: dict[str, _Holding] = {}
        self._losses = 0
        self.has_survivor = False
        self._trusted: set[str] = set()
        self.on_trial: set[str] = set()
        """The workers that hold one accused job and nothing else."""

    def on_loaded(self, entries: Iterable[OpenJob], *, has_survivor: bool) -> None:
        """Go on with a former coordinator's search. That may have seen a worker lose its other jobs."""
        self._losses, self.has_survivor = max((entry.turn for entry in entries), default=0), has_survivor
        for worker in self._holdings.keys() - self.on_trial:
            self.excuse(worker)

    def is_last(self, entry: OpenJob) -> bool:
        """Whether a waiting job has had all deliveries but one, or more."""
        return entry.used + 1 >= self._max_deliveries()

    def is_kept_apart(self, entry: OpenJob) -> bool:
        """Whether a waiting job is given only as `admits` says."""
        return entry.is_suspect and (entry.limit > 0 or self.is_last(entry))

    def is_accused(self, entry: OpenJob) -> bool:
        """Whether a waiting job has been lost in its last delivery, and no search can narrow its group."""
        return entry.limit == 1 and entry.used >= self._max_deliveries()

    # ---- workers

    def on_new_worker(self, worker: str) -> None:
        """A worker calls for the first time, or after a pause."""
        if self.has_survivor and worker not in self._holdings:
            self._trusted.add(worker)

    def forget_all_but(self, workers: Container[str]) -> None:
        """Forget the workers that have left."""
        self._trusted = {worker for worker in self._trusted if worker in workers or worker in self._holdings}

    def admits(self, request: WorkerRequest, entry: OpenJob) -> bool:
        """Whether a call may have a job that is kept apart, beside those that its worker holds."""
        holding = self._holdings.get(request.worker)
        if holding is None or request.worker in self._trusted:
            return True
        is_within = not self.is_accused(entry) and all(
            len(holding.apart) < limit for limit in (entry.limit, *holding.limits) if limit
        )
        has_last = holding.last > 0 or self.is_last(entry)
        if not request.is_batch:
            return is_within and not (has_last and holding.apart)
        if is_within or not has_last:
            return True
        holding.is_at_risk |= request.needs_more and bool(holding.apart)
        return request.needs_more

    def runs_alone(self, request: WorkerRequest, entry: OpenJob) -> bool:
        """Whether a worker with handlers must become idle for a job that is kept apart."""
        return not request.is_batch and self.is_last(entry) and request.worker not in self._trusted

    def must_wait(self, request: WorkerRequest, refused: OpenJob | None = None) -> bool:
        """Whether a call gets no job at all, as its worker runs an accused job, or idles for the refused one.

        A worker that settles all its jobs together needs no help to get empty, and may wait for a full batch.
        """
        if request.worker in self._trusted or (request.is_batch and request.needs_more):
            return False
        is_next = refused is not None and self.is_accused(refused) and self._holdings[request.worker].is_rolling
        return is_next or request.worker in self.on_trial

    def holds_only_last(self, worker: str) -> bool:
        """Whether all that a worker holds is one last delivery, which a further job in its batch would excuse."""
        holding = self._holdings[worker]
        return holding.jobs == holding.last == 1 and worker not in self._trusted

    def excuse(self, worker: str) -> None:
        """A worker that holds jobs has others too, so its death would prove nothing."""
        self._holdings[worker].is_excused = True
        self.on_trial.discard(worker)

    # ---- leases

    def hold(self, entry: OpenJob, worker: str) -> None:
        """A job is leased, and this delivery is counted."""
        holding = self._holdings.get(worker) or self._holdings.setdefault(worker, _Holding())
        holding.jobs += 1
        self.on_trial.discard(worker)
        if not entry.is_suspect:
            return
        is_last = entry.used >= self._max_deliveries()
        if is_last or entry.limit:
            holding.apart[entry], holding.last, holding.loss = is_last, holding.last + is_last, None
            holding.limits[entry.limit] = holding.limits.get(entry.limit, 0) + 1
        if holding.jobs == entry.limit == 1 and entry.used > self._max_deliveries():
            self.on_trial.add(worker)

    def release(self, entry: OpenJob, worker: str) -> None:
        """The lease of a job ends, however that came about."""
        holding = self._holdings[worker]
        holding.jobs, holding.is_rolling = holding.jobs - 1, True
        self.on_trial.discard(worker)
        if not holding.jobs:
            del self._holdings[worker]
        elif entry.is_suspect:
            self._remove(entry, holding)

    def _remove(self, entry: OpenJob, holding: _Holding) -> None:
        if entry in holding.apart:
            holding.last -= holding.apart.pop(entry)
            holding.is_at_risk &= bool(holding.apart)
            if others := holding.limits.pop(entry.limit) - 1:
                holding.limits[entry.limit] = others

    def on_survived(self, entry: OpenJob, worker: str) -> None:
        """A worker says what became of a suspect, so that has not killed it."""
        holding = self._holdings[worker]
        self.has_survivor |= entry in holding.apart
        self._remove(entry, holding)
        entry.is_suspect, entry.limit, entry.turn = False, 0, 0

    def on_lost(self, entry: OpenJob, worker: str) -> bool:
        """The delivery of a leased job is lost. Return whether the job is to be given up."""
        self.has_survivor, self._trusted = False, set()
        most = self._max_deliveries()
        if most == 1:  # such a queue promises that no job runs twice
            return True
        holding = self._holdings[worker]
        self._losses += 1
        loss = holding.loss or _Loss(self._losses, holding.jobs, len(holding.apart), holding.is_at_risk)
        holding.loss, is_last = loss, holding.apart.get(entry, False)
        was_accused = entry.limit == 1 and entry.used > most
        together = max(1, loss.jobs - loss.apart)
        if entry in holding.apart:
            together = 1 if loss.is_at_risk else loss.apart  # a batch that cannot be divided counts as one job
        self._remove(entry, holding)
        if together > (entry.limit or together) or (was_accused and loss.jobs > 1):
            entry.turn = 0  # that tells nothing new, so the search goes on where it was
        elif entry.is_suspect and entry.used >= min(FREE_DELIVERIES, most - 1):
            entry.turn, entry.limit = loss.number, -(-together // PARTS)  # rounded up
        entry.is_suspect = True
        return (is_last and loss.jobs == 1 and not holding.is_excused) or (was_accused and loss.is_at_risk)
