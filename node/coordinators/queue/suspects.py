"""How a queue finds the job that kills its workers, at no cost to the others (rule 53, ADR 104). Pure.

A delivery is *lost* if its lease runs out, or if its worker closes without settling it. The job is then a *suspect*.
Nobody knows which of a worker's jobs has killed it, or which it had even begun. So there is one rule:

**A lost delivery is no attempt. It gives a job up only if it is the job's last, and no other job can be to blame.**

That is so if the worker held no other job. It is also taken to be so the second time that the worker held no other
suspect that is kept apart, since a worker that polls may never be without new jobs.

The rest narrows the search. From its third lost delivery on, a suspect has a *limit*: it shares a worker with at most a
quarter of those that it was lost with. Such suspects, and those in their last delivery, are *kept apart*. They take
turns, and a worker that may not have the next one gets other jobs instead.

| worker | before the last delivery | from the last delivery on |
| --- | --- | --- |
| runs each job by itself | one in each answer, within the limit | alone |
| does batches | any number | within the limit |

A scheduled worker gets one group in each run, however often it has died for other reasons. So once a suspect that was
kept apart has survived, workers that begin afterwards are *trusted* with all, until the next delivery is lost.
Only the limits are stored.
"""

from collections.abc import Callable, Container
from typing import NamedTuple, Protocol

from penstock.node.coordinators.queue.messages import WorkerRequest

FREE_DELIVERIES = 3
"""So many deliveries have no limit, since two deploys are likelier than a job that kills."""
PARTS = 4
"""Suspects that were lost together are divided into so many groups."""


class OpenJob(Protocol):
    """What the search needs of a job. `partition.Entry` explains the fields."""

    offset: int
    deliveries: int
    lost: int
    is_suspect: bool
    limit: int
    is_accused: bool
    turn: int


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
    is_narrowest: bool
    """It held a last delivery, and no search can leave fewer suspects beside that."""


class _Holding:
    """The leased jobs of one worker."""

    __slots__ = ("apart", "is_at_risk", "jobs", "last", "limits", "loss")

    def __init__(self) -> None:
        self.jobs = 0
        self.apart: dict[OpenJob, bool] = {}
        """The suspects that are kept apart, and whether each is in its last delivery."""
        self.last = 0  # how many of them are
        self.limits: dict[int, int] = {}  # how many of them have each limit
        self.is_at_risk = False
        """The worker has asked for more than the limits allow, so no search can tell these jobs apart."""
        self.loss: _Loss | None = None


class Suspects:
    """What each worker of one queue holds, and which suspects it may get."""

    def __init__(self, max_deliveries: Callable[[], int]) -> None:
        self._max_deliveries = max_deliveries
        self._holdings: dict[str, _Holding] = {}
        self._losses = 0
        self._has_survivor = False
        self._trusted: set[str] = set()

    def is_last(self, entry: OpenJob) -> bool:
        """Whether a waiting job has had all deliveries but one, or more."""
        return entry.deliveries + entry.lost + 1 >= self._max_deliveries()

    def is_kept_apart(self, entry: OpenJob) -> bool:
        """Whether a waiting job is given only as `admits` says."""
        return entry.is_suspect and (entry.limit > 0 or self.is_last(entry))

    # ---- workers

    def on_new_worker(self, worker: str) -> None:
        """A worker calls for the first time, or after a pause."""
        if self._has_survivor:
            self._trusted.add(worker)

    def forget_all_but(self, workers: Container[str]) -> None:
        """Forget the workers that have left."""
        self._trusted = {worker for worker in self._trusted if worker in workers}

    def admits(self, request: WorkerRequest, entry: OpenJob) -> bool:
        """Whether a call may have a job that is kept apart, beside those that its worker holds."""
        holding = self._holdings.get(request.worker)
        if holding is None or not holding.apart:
            return True
        has_last = holding.last > 0 or self.is_last(entry)
        is_within = all(len(holding.apart) < limit for limit in (entry.limit, *holding.limits) if limit)
        if not request.is_batch:
            return is_within and not has_last
        if is_within or not has_last or request.worker in self._trusted:
            return True
        holding.is_at_risk |= request.needs_more
        return request.needs_more

    def is_on_trial(self, worker: str) -> bool:
        """Whether all that a worker holds is one last delivery, which a further job in its batch would excuse."""
        holding = self._holdings[worker]
        return holding.jobs == holding.last == 1 and worker not in self._trusted

    # ---- leases

    def hold(self, entry: OpenJob, worker: str) -> None:
        """A job is leased, and this delivery is counted."""
        holding = self._holdings.get(worker) or self._holdings.setdefault(worker, _Holding())
        holding.jobs += 1
        if not entry.is_suspect:
            return
        is_last = entry.deliveries + entry.lost >= self._max_deliveries()
        if is_last or entry.limit:
            holding.apart[entry], holding.last, holding.loss = is_last, holding.last + is_last, None
            holding.limits[entry.limit] = holding.limits.get(entry.limit, 0) + 1

    def release(self, entry: OpenJob, worker: str) -> None:
        """The lease of a job ends, however that came about."""
        holding = self._holdings[worker]
        holding.jobs -= 1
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
        self._has_survivor |= entry in holding.apart
        self._remove(entry, holding)
        entry.is_suspect, entry.is_accused, entry.limit, entry.turn = False, False, 0, 0

    def on_lost(self, entry: OpenJob, worker: str) -> bool:
        """The delivery of a leased job is lost. Return whether the job is to be given up."""
        self._has_survivor, self._trusted = False, set()
        most = self._max_deliveries()
        if most == 1:  # such a queue promises that no job runs twice
            return True
        holding = self._holdings[worker]
        is_narrowest = holding.last > 0 and (len(holding.apart) == 1 or holding.is_at_risk)
        self._losses += 1
        loss = holding.loss = holding.loss or _Loss(self._losses, holding.jobs, len(holding.apart), is_narrowest)
        is_last = holding.apart.get(entry, False)
        together = loss.apart if entry in holding.apart else max(1, loss.jobs - loss.apart)
        self._remove(entry, holding)
        # What was lost beside an accused job must not be beside it again.
        needs_limit = loss.is_narrowest or (
            entry.is_suspect and entry.deliveries + entry.lost >= min(FREE_DELIVERIES, most - 1)
        )
        if together > (entry.limit or together):  # that tells nothing new, so the search goes on where it was
            entry.turn = 0
        elif needs_limit:
            entry.turn, entry.limit = loss.number, -(-together // PARTS)  # rounded up
        entry.is_suspect = True
        if not (is_last and loss.is_narrowest):
            return False
        was_accused, entry.is_accused = entry.is_accused, True
        return was_accused or loss.jobs == 1
