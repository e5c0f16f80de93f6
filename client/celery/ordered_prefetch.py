"""The held jobs of a channel that prefers some queues or priorities, as kombu's transport for Redis does. Pure.

The better priority goes first, whatever its queue. Among equals, the order of the queues decides. A *rank* says both,
and the lower one wins. A queue shows the priority of its next job only by giving it. Until then, it is taken to be 0,
the best of Redis's steps. So:

- A job is handed out, and a queue is asked, only when no other queue may have a job of a lower rank.
- An empty queue is always being asked, also without a free slot. So it is known to be empty without a wait.
- Queues are compared by one job of each. One that loses goes back after SURPLUS_S, since it hides those behind it.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from penstock.client.celery.prefetch import MAX_READY, SURPLUS_S, Held, Prefetch

type Rank = tuple[int, int]
SILENT_S = 5.0
"""A queue that has not answered for this long counts as empty."""
PROBE_S = 0.01
"""How long a queue waits for a job while others wait for its answer. It takes longer if it is reading jobs."""
FIRST_PROBE_S = 0.5
"""The same for its first answer, since it may have yet to see the records of its topics."""


@dataclass(slots=True)
class _Queue:
    """What is known of a consumed queue."""

    place: int = 0
    """Its index in the order of the queues."""
    is_empty: bool = False
    is_at_top: bool = False
    """Its latest job had the best priority."""
    asked_s: float | None = None
    """Since when it owes an answer."""
    probe_s: float = FIRST_PROBE_S


class OrderedPrefetch[T](Prefetch[T]):
    """A `Prefetch` for Redis's `queue_order_strategy`: "priority", "sorted", or else turns."""

    def __init__(self, strategy: str) -> None:
        super().__init__()
        self._strategy = strategy
        self._queues: dict[str, _Queue] = {}
        """In their order. It may still have some that are not consumed any more."""

    def consume(self, queue: str) -> None:
        """See Prefetch. The queue comes after those that have a consumer already."""
        if queue not in self.consumed:
            self._queues = {name: one for name, one in self._queues.items() if name in self.consumed}
            self._queues[queue] = _Queue()
            self._number()
        super().consume(queue)

    def _number(self) -> None:
        for place, name in enumerate(sorted(self._queues) if self._strategy == "sorted" else self._queues):
            self._queues[name].place = place

    def wanted(self, queue: str) -> int:
        """See Prefetch."""
        if queue not in self.consumed or len(self.consumed) == 1:
            return super().wanted(queue)
        if any(one.queue == queue for one in self._ready):
            return 0
        state, count = self._queues[queue], max(1, super().wanted(queue))
        if state.is_empty:
            return count
        rivals = list(self._ranks_beside(queue))
        if not self._free_slots() or any(rank < (0, state.place) for rank in rivals):
            return 0
        return 1 if rivals and not state.is_at_top else count

    def on_asking(self, queue: str, now_s: float, wait_s: float) -> float:
        """See Prefetch."""
        if (state := self._queues.get(queue)) is None:
            return wait_s
        if state.asked_s is None:
            state.asked_s = now_s
        return wait_s if state.is_empty or len(self.consumed) == 1 else state.probe_s

    def on_answer(self, queue: str, *, is_empty: bool) -> None:
        """See Prefetch."""
        if (state := self._queues.get(queue)) is not None:
            state.is_empty, state.asked_s, state.probe_s = is_empty, None, PROBE_S

    def look(self, now_s: float) -> bool:
        """See Prefetch."""
        owing = (one for one in self._queues.values() if not one.is_empty)
        silent = [one for one in owing if one.asked_s is not None and now_s >= one.asked_s + SILENT_S]
        for one in silent:
            one.is_empty = True
        return bool(silent)

    def add(self, one: Held[T]) -> bool:
        """See Prefetch."""
        if is_added := super().add(one):
            self._queues[one.queue].is_at_top = one.priority >= 0
        return is_added

    def hand_out(self, now_s: float) -> Held[T] | None:
        """See Prefetch."""
        best = min(self._firsts().values(), key=self._rank, default=None)
        if best is None or not self._free_slots() or self._loses(best):
            return None
        self._ready.remove(best)
        best.handed_s = now_s
        if self._strategy not in {"priority", "sorted"} and best.queue not in self._firsts():
            self._queues[best.queue] = self._queues.pop(best.queue)
            self._number()
        return best

    def remove_unwanted(self, queue: str, now_s: float) -> list[Held[T]]:
        """See Prefetch. A job that loses to another queue gets no slot, even if one is free."""
        ready = [one for one in self._ready if one.queue == queue]
        if ready and queue in self.consumed:
            free_slots = self._free_slots()
            ready = [
                one
                for one in ready[0 if self._loses(ready[0]) else free_slots :]
                if now_s >= one.arrived_s + SURPLUS_S or (one.is_unasked and not free_slots)
            ]
        for one in ready:
            self.remove(one.tag)
        return ready

    def _free_slots(self) -> int:
        """Return how many more jobs may be handed out."""
        return max(0, self.limit - len(self.held) + len(self._ready)) if self.limit else MAX_READY

    def _firsts(self) -> dict[str, Held[T]]:
        return {one.queue: one for one in reversed(self._ready)}

    def _rank(self, one: Held[T]) -> Rank:
        return -one.priority, self._queues[one.queue].place

    def _loses(self, one: Held[T]) -> bool:
        own = self._rank(one)
        return any(rank < own for rank in self._ranks_beside(one.queue))

    def _ranks_beside(self, queue: str) -> Iterator[Rank]:
        """Yield the best rank that the next job of each other queue may have."""
        firsts = self._firsts()
        for name in self.consumed - {queue}:
            if name in firsts:
                yield self._rank(firsts[name])
            elif not self._queues[name].is_empty:
                yield 0, self._queues[name].place
