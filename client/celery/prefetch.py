"""The jobs that one channel holds, from all its queues: how many more to take, and which to hand to kombu next. Pure.

A job is *ready* from its arrival until it is handed out, and *held* until it is settled. Invariants:

- A queue is asked only for as many jobs as the prefetch limit leaves room for. Several queues are asked at once, so
  more may come. Those go back if no room appears soon, since another worker may be idle.
- A channel never holds a suspect beside a job of another queue, and hands it out only while it asks no other queue. The
  client does the same within a queue. So a task that kills its worker takes no other into the dead letters.
- A suspect that finds such jobs goes back, and the other queues pause, so that it may find none the next time. They
  pause at most half of the time, since a running task may wait for one of their jobs.
"""

import math
from collections import deque
from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

T = TypeVar("T")
MAX_READY = 100
"""The most jobs that are asked for beyond those that were handed out, whatever the prefetch limit allows."""
SURPLUS_S = 1.0
"""How long a job beyond the prefetch limit waits for room."""
SUSPECT_DELIVERIES = 3
PAUSE_S = 10.0
"""How long the other queues pause for a suspect, and how long they then go on before the next pause."""


def is_suspect(deliveries: int, *, is_last: bool) -> bool:
    """Return whether a job is suspected of killing its workers. Its queue counts the deliveries in the same way."""
    return deliveries >= SUSPECT_DELIVERIES or (deliveries > 1 and is_last)


@dataclass(eq=False, slots=True)
class Held(Generic[T]):
    """A job that the channel holds."""

    tag: str
    queue: str
    is_suspect: bool
    arrived_s: float
    job: T
    handed_s: float | None = None


class _Pause(NamedTuple):
    """Until this time, only the queue of a suspect that went back is asked."""

    queue: str
    until_s: float


class Prefetch(Generic[T]):
    """The held jobs of a channel. Times are monotonic."""

    def __init__(self) -> None:
        self.limit = 0
        """kombu's `prefetch_count`. 0 is no limit."""
        self.consumed: set[str] = set()
        """The queues that have a consumer."""
        self.asked: set[str] = set()
        """The queues from which jobs may be on their way, or on their way back."""
        self.held: dict[str, Held[T]] = {}
        self._ready: deque[Held[T]] = deque()
        self._suspects: list[Held[T]] = []
        self._pause = _Pause("", -math.inf)

    @property
    def has_ready(self) -> bool:
        """Whether a job waits to be handed out."""
        return bool(self._ready)

    def wanted(self, queue: str, now_s: float) -> int:
        """Return for how many jobs to ask a queue now."""
        if not self._takes(queue) or (queue != self._pause.queue and now_s < self._pause.until_s):
            return 0
        room = MAX_READY - len(self._ready)
        return max(0, min(room, self.limit - len(self.held)) if self.limit else room)

    def _takes(self, queue: str) -> bool:
        return queue in self.consumed and all(one.queue == queue for one in self._suspects)

    def add(self, one: Held[T]) -> bool:
        """Make a job ready. Return False if it must go back: its consumer is gone, or a suspect would not be alone."""
        if not self._takes(one.queue):
            return False
        if one.is_suspect:
            if any(other.queue != one.queue for other in self.held.values()):
                if one.arrived_s >= self._pause.until_s + PAUSE_S:
                    self._pause = _Pause(one.queue, one.arrived_s + PAUSE_S)
                return False
            self._suspects.append(one)
            self._pause = _Pause("", -math.inf)
        self.held[one.tag] = one
        self._ready.append(one)
        return True

    def hand_out(self, now_s: float) -> Held[T] | None:
        """Return the next job for kombu, if there is one and the limit allows it."""
        if not self._ready or 0 < self.limit <= len(self.held) - len(self._ready):
            return None
        one = self._ready[0]
        if one in self._suspects and self.asked - {one.queue}:
            return None
        self._ready.popleft()
        one.handed_s = now_s
        return one

    def remove(self, tag: str) -> Held[T] | None:
        """Forget a job, and return it if it was held."""
        if (one := self.held.pop(tag, None)) is not None:
            if one.handed_s is None:
                self._ready.remove(one)
            if one in self._suspects:
                self._suspects.remove(one)
        return one

    def remove_unwanted(self, queue: str, now_s: float) -> list[Held[T]]:
        """Forget and return a queue's ready jobs that have no consumer, or have waited for room in vain."""
        ready = list(self._ready)
        if queue in self.consumed:
            room = max(0, self.limit - len(self.held) + len(ready)) if self.limit else len(ready)
            ready = [one for one in ready[room:] if now_s >= one.arrived_s + SURPLUS_S]
        unwanted = [one for one in ready if one.queue == queue]
        for one in unwanted:
            self.remove(one.tag)
        return unwanted
