"""The jobs that one channel holds, from all its queues: how many more to take, and which to hand to kombu next. Pure.

A job is *ready* from its arrival until it is handed out, and *held* until it is settled.

Invariant: a queue is asked only for as many jobs as the prefetch limit has free slots for. Several queues are asked at
once, so more may come. Those go back if no slot is free soon, since another worker may be idle.
`OrderedPrefetch` takes the place of `Prefetch` if the program prefers some queues or priorities to others.
"""

from collections import deque
from dataclasses import dataclass

MAX_READY = 100
"""The most jobs that are asked for beyond those that were handed out, whatever the prefetch limit allows."""
SURPLUS_S = 1.0
"""How long a job beyond the prefetch limit waits for a slot."""


@dataclass(eq=False, slots=True)
class Held[T]:
    """A job that the channel holds."""

    tag: str
    queue: str
    arrived_s: float
    job: T
    handed_s: float | None = None
    priority: int = 0
    is_unasked: bool = False
    """The channel had no free slot when it asked for the job. Such a job does not wait for a slot."""


class Prefetch[T]:
    """The held jobs of a channel. Times are monotonic."""

    def __init__(self) -> None:
        self.limit = 0
        """kombu's `prefetch_count`. 0 is no limit."""
        self.consumed: set[str] = set()
        """The queues that have a consumer."""
        self.held: dict[str, Held[T]] = {}
        self._ready: deque[Held[T]] = deque()

    @property
    def has_ready(self) -> bool:
        """Whether a job waits to be handed out."""
        return bool(self._ready)

    @property
    def is_full(self) -> bool:
        """Whether the limit leaves no slot for another job."""
        return 0 < self.limit <= len(self.held)

    def consume(self, queue: str) -> None:
        """Note that a queue has a consumer."""
        self.consumed.add(queue)

    def wanted(self, queue: str) -> int:
        """Return for how many jobs to ask a queue now."""
        if queue not in self.consumed:
            return 0
        free_slots = MAX_READY - len(self._ready)
        return max(0, min(free_slots, self.limit - len(self.held)) if self.limit else free_slots)

    def on_asking(self, queue: str, now_s: float, wait_s: float) -> float:  # noqa: ARG002 - for OrderedPrefetch
        """Note that a queue is being asked. Return how long it may wait for jobs, if `wait_s` is usual."""
        return wait_s

    def on_answer(self, queue: str, *, is_empty: bool) -> None:
        """Note that a queue has answered or failed, after its jobs were added."""

    def look(self, now_s: float) -> bool:  # noqa: ARG002 - for OrderedPrefetch
        """Return whether the passing of time has changed what is wanted, or may be handed out."""
        return False

    def add(self, one: Held[T]) -> bool:
        """Make a job ready. Return False if it must go back, because its consumer is gone."""
        if one.queue not in self.consumed:
            return False
        self.held[one.tag] = one
        self._ready.append(one)
        return True

    def hand_out(self, now_s: float) -> Held[T] | None:
        """Return the next job for kombu, if there is one and the limit allows it."""
        if not self._ready or 0 < self.limit <= len(self.held) - len(self._ready):
            return None
        one = self._ready.popleft()
        one.handed_s = now_s
        return one

    def remove(self, tag: str) -> Held[T] | None:
        """Forget a job, and return it if it was held."""
        if (one := self.held.pop(tag, None)) is not None and one.handed_s is None:
            self._ready.remove(one)
        return one

    def remove_unwanted(self, queue: str, now_s: float) -> list[Held[T]]:
        """Forget and return a queue's ready jobs that have no consumer, or have waited for a slot in vain."""
        ready = list(self._ready)
        if queue in self.consumed:
            free_slots = max(0, self.limit - len(self.held) + len(ready)) if self.limit else len(ready)
            ready = [one for one in ready[free_slots:] if one.is_unasked or now_s >= one.arrived_s + SURPLUS_S]
        unwanted = [one for one in ready if one.queue == queue]
        for one in unwanted:
            self.remove(one.tag)
        return unwanted
