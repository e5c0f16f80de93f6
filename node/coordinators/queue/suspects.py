"""How a queue finds the job that kills its workers, at no cost to the others (rule 53). Pure.

A delivery is *lost* if its lease runs out, or if its worker closes without settling it. The job is then a *suspect*.
Nobody knows which of a worker's jobs has killed it, or which it had even begun. So there is one rule:

**A lost delivery is no attempt. It gives a job up only if it is the job's last, and the worker held no other suspect.**

The rest narrows the search. From its third lost delivery on, a suspect has a *limit*: it shares a worker with at most a
quarter of the suspects that it was lost with. Such suspects, and those in their last delivery, are *kept apart*. A
worker that may not have the next one gets ordinary jobs instead.

| worker | before the last delivery | from the last delivery on |
| --- | --- | --- |
| runs each job by itself | one in each answer, within the limit | alone |
| does batches | any number | within the limit |

A scheduled worker gets one group in each run, however often it has died for other reasons. So once a suspect that was
kept apart has survived, workers that begin afterwards are *trusted* with all, until the next delivery is lost.
Only the limits are stored.
"""

from collections import Counter
from collections.abc import Container
from typing import TYPE_CHECKING

from penstock.node.coordinators.queue.messages import WorkerRequest

if TYPE_CHECKING:
    from penstock.node.coordinators.queue.state import Entry, QueueContext

FREE_DELIVERIES = 3
"""So many deliveries have no limit, since two deploys are likelier than a job that kills."""
PARTS = 4
"""Suspects that were lost together are divided into so many groups."""


class _Holding:
    """The leased suspects of one worker: those that are kept apart, or the others."""

    __slots__ = ("count", "is_at_risk", "key", "last", "limits", "lost_together")

    def __init__(self, key: tuple[str, bool]) -> None:
        self.key = key
        self.count = 0
        self.limits = Counter[int]()
        self.last = 0  # how many are in their last delivery
        self.lost_together = 0
        """The count when the first of them was lost. Their leases end one after the other."""
        self.is_at_risk = False
        """The worker has asked for more than the limits allow, so no search can tell these jobs apart."""


class Suspects:
    """The suspects of one queue that workers hold."""

    def __init__(self, queue: "QueueContext") -> None:
        self._queue = queue
        self._holdings: dict[tuple[str, bool], _Holding] = {}
        """By the worker, and whether its suspects are kept apart."""
        self._held: dict[Entry, tuple[_Holding, bool]] = {}
        """Each leased suspect, with its holding and whether this is its last delivery."""
        self._has_survivor = False
        self._trusted: set[str] = set()

    def is_last(self, entry: "Entry") -> bool:
        """Whether a waiting job has had all deliveries but one, or more."""
        return entry.deliveries + entry.lost + 1 >= self._queue.info.settings.max_deliveries

    def is_kept_apart(self, entry: "Entry") -> bool:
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

    def admits(self, request: WorkerRequest, entry: "Entry") -> bool:
        """Whether a call may have a job that is kept apart, beside those that its worker holds."""
        holding = self._holdings.get((request.worker, True))
        if holding is None or (request.worker in self._trusted and not request.is_busy):
            return True
        if request.is_batch and request.needs_more:
            holding.is_at_risk = True
            return True
        has_last = holding.last > 0 or self.is_last(entry)
        if has_last != request.is_batch:
            return request.is_batch
        return all(holding.count < limit for limit in (entry.limit, *holding.limits) if limit)

    # ---- leases

    def hold(self, entry: "Entry", worker: str) -> None:
        """A suspect is leased, and this delivery is counted."""
        is_last = entry.deliveries + entry.lost >= self._queue.info.settings.max_deliveries
        key = worker, is_last or entry.limit > 0
        holding = self._holdings.get(key) or self._holdings.setdefault(key, _Holding(key))
        holding.count, holding.last, holding.lost_together = holding.count + 1, holding.last + is_last, 0
        holding.limits[entry.limit] += 1
        self._held[entry] = holding, is_last

    def release(self, entry: "Entry") -> None:
        """The lease of a job ends, however that came about."""
        if entry not in self._held:
            return
        holding, is_last = self._held.pop(entry)
        holding.count, holding.last = holding.count - 1, holding.last - is_last
        holding.limits -= Counter([entry.limit])
        if not holding.count:
            del self._holdings[holding.key]

    def on_survived(self, entry: "Entry") -> None:
        """A worker says what became of a suspect, so that has not killed it."""
        self._has_survivor |= self._held[entry][0].key[1]
        self.release(entry)
        entry.is_suspect, entry.limit = False, 0

    def on_lost(self, entry: "Entry") -> bool:
        """The delivery of a leased job is lost. Return whether the job is to be given up."""
        self._has_survivor, self._trusted = False, set()
        most = self._queue.info.settings.max_deliveries
        if most == 1:  # such a queue promises that no job runs twice
            return True
        entry.is_suspect = True
        if entry not in self._held:
            return False
        holding, is_last = self._held[entry]
        together = holding.lost_together = holding.lost_together or holding.count
        self.release(entry)
        if entry.deliveries + entry.lost >= min(FREE_DELIVERIES, most - 1):
            part = -(-together // PARTS)  # rounded up
            entry.limit = min(entry.limit or part, part)
        return is_last and (together == 1 or holding.is_at_risk)
