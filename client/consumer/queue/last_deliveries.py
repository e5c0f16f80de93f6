"""Keeps a job that may kill its worker apart from others that would then be given up with it. Pure.

Jobs that a worker holds when it dies lose a delivery together, and so come to their last one together. So beside a
suspect, a worker takes no other job in its last delivery. It does not wait for running handlers: the suspect would be
in their reach while it waits, too.
"""

from collections import OrderedDict

from penstock.client.consumer.queue.jobs import Lease

PAUSE_MS = 5_000
"""Beside a suspect, no jobs are taken for so long: one that turns out to be in its last delivery is at risk until it
is back. Then they are taken again, so that a long job does not leave the other handlers idle."""
OUTAGE_FAILURES = 8
"""With so many failures in a row, it is not a killer that brings jobs to their last delivery."""
REMEMBERED_JOBS = 50_000


class LastDeliveries:
    """The suspect that a worker holds, and what clears others. Times are monotonic."""

    def __init__(self) -> None:
        self._suspect: Lease | None = None
        self._pause_until_ms = 0
        self._survived: OrderedDict[int, None] = OrderedDict()
        """The hashed places of the latest jobs that have failed here, and left the worker alive."""
        self._failures = 0

    def on_failed(self, lease: Lease) -> None:
        """The application has put a job back, or given it up."""
        self._failures += 1
        self._survived[hash(lease.place)] = None
        if len(self._survived) > REMEMBERED_JOBS:
            self._survived.popitem(last=False)

    def on_done(self) -> None:
        """A job has succeeded."""
        self._failures = 0

    def admit(self, lease: Lease, now_ms: int) -> bool:
        """Return whether the worker may keep this job, which is in its last delivery."""
        if self._failures >= OUTAGE_FAILURES:
            return True
        self._pause_until_ms = now_ms + PAUSE_MS
        if self._has_suspect:
            return False
        self._suspect = None if hash(lease.place) in self._survived else lease
        return True

    def pause_until_ms(self, now_ms: int) -> int | None:
        """Return until when no jobs are to be taken, unless the suspect ends before. None: they may be now."""
        is_pause = self._has_suspect and now_ms < self._pause_until_ms and self._failures < OUTAGE_FAILURES
        return self._pause_until_ms if is_pause else None

    @property
    def _has_suspect(self) -> bool:
        lease = self._suspect
        return lease is not None and not (lease.is_settled or lease.is_over or lease.is_lost)
