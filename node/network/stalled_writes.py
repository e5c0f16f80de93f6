"""Flow control for writes to stalled partitions, the same for Produce, Publish and Kafka's port (ADR 110).

Such writes would fill the limits that all writes share. So they count in a budget of their own (stall_budget.py), and
get backpressure when that is full. No write pays for this while nothing is stalled: a timer asks the senders what they
wait for, as long as much is in flight (stall_detector.py). Loop thread only.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

from penstock.node.network.stall_budget import StallBudget
from penstock.node.network.stall_detector import Key, PartitionState, StallDetector
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

CHECK_S = 0.25
"""The time between two checks. A queued write is admitted at a check."""
WATCHED_BYTES = 64 << 10
"""The checks begin when more than this is in flight."""


class Write(NamedTuple):
    """What is charged as one: a request or batch of Produce, a call of Publish, or all of a Kafka connection."""

    id: object
    partitions: tuple[Key, ...]
    user: str
    """Empty if the caller is not known."""
    size: int
    memory: int = 0
    """What a unary call takes while it waits. Streams and connections have 0: they can be left unread."""


class Sender(Protocol):
    """A source of writes."""

    def awaited(self) -> Iterable[Key]:
        """Return the partitions whose replicas have yet to acknowledge its writes."""

    def on_check(self, stalled: set[Key]) -> None:
        """`transfer` its writes for these partitions. It is called while any is stalled, or any write is charged."""


class _Queued(NamedTuple):
    write: Write
    only_if_led: bool
    admitted: asyncio.Future[bool]


class StalledWrites:
    """The flow control of the writes that wait for stalled partitions.

    A sender adds itself to `senders`. The `Reservation` of a write, or the memory of a Kafka connection, calls:

    - `admit` for a new write, while `is_active`. The write is queued until the budget has space for it.
    - `transfer` for a write that is in flight when its partition turns out to be stalled.
    - `release` when the write has ended, in whatever way.

    Invariant: a write counts either here, from `admit` or `transfer` until `release`, or in the shared limits.
    """

    def __init__(
        self, limit: int, look_up: Callable[[Key], PartitionState | None] = lambda _: None, memory_bytes: int = 0
    ) -> None:
        """`look_up` returns None for a partition that does not exist."""
        self.budget = StallBudget(limit, memory_bytes or limit)
        self.senders: dict[Sender, None] = {}
        self.is_active = False
        """Whether writes waited for a stalled partition at the last check. If not, no write needs to ask."""
        self.is_watching = False
        self.answered: set[Key] = set()
        """The partitions for which other nodes have answered since the last check. Add to it while `is_watching`."""
        self._look_up, self._detector = look_up, StallDetector()
        self._queue: dict[object, _Queued] = {}
        """The new writes that wait for the budget, oldest first. Only their memory is charged."""
        self._timer: asyncio.TimerHandle | None = None

    # ---- the calls for a write

    def admit(self, write: Write, *, only_if_led: bool = False) -> asyncio.Future[bool]:
        """Take a new write for at least one partition. Raises OVERLOADED if there is no memory for it.

        The future is done when the write may begin: with True if its bytes are charged. With False, none of its
        partitions `would_wait` (any more), so the caller releases it once the shared limits have admitted it.
        """
        keys = write.partitions
        key = next((key for key in keys if self.would_wait(key, only_if_led=only_if_led)), keys[0])
        tenant = self._tenant(write.user, key)
        if write.memory and not self.budget.has_memory(tenant):
            raise self.refusal(key)
        self.budget.charge(write.id, tenant, 0, write.memory)
        queued = self._queue[write.id] = _Queued(write, only_if_led, asyncio.get_running_loop().create_future())
        self._try_admit(queued)
        return queued.admitted

    def transfer(self, write: Write) -> bool:
        """Charge a write in flight if it waits for a stalled partition, and fits. Return whether it was charged now."""
        key = None if write.id in self.budget.charges else next(filter(self.is_stalled, write.partitions), None)
        if key is None:
            return False
        budget, tenant = self.budget, self._tenant(write.user, key)
        if not budget.fits_in_flight(tenant) or (write.memory and not budget.has_memory(tenant)):
            return False
        budget.charge(write.id, tenant, write.size, write.memory)
        return True

    def release(self, write_id: object) -> None:
        """Forget a write, whether it is queued, charged or neither."""
        self._queue.pop(write_id, None)
        self.budget.release(write_id)

    def time_out(self, write_id: object) -> None:
        """End the wait of a queued write. Raises OVERLOADED, unless only the ramp has kept it out of the budget."""
        write = self._queue.pop(write_id).write
        if self.budget.used >= self.budget.limit:
            raise self.refusal(write.partitions[0])
        self.budget.resize(write_id, write.size)

    def refusal(self, key: Key) -> PenstockError:
        """Return the error for a write that cannot wait here. It has had no effect."""
        state = self._look_up(key)
        name = f"partition {key[1]} of {state.topic!r}" if state else "the partition"
        trouble = "has no leader" if state and not state.has_leader else "does not answer"
        text = f"{name} {trouble}, and too many writes wait for stalled partitions at this node; try again"
        return PenstockError(Reason.OVERLOADED, text)

    def _tenant(self, user: str, key: Key) -> str:
        if user:
            return f"User:{user}"
        state = self._look_up(key)
        return "" if state is None else state.topic.partition(".")[0]

    def _try_admit(self, queued: _Queued) -> bool:
        write, only_if_led, admitted = queued
        stalled = [key for key in write.partitions if self.would_wait(key, only_if_led=only_if_led)]
        if not all(self.budget.fits_new(self._tenant(write.user, key)) for key in stalled):
            return False
        del self._queue[write.id]
        if stalled:
            self.budget.resize(write.id, write.size)
        admitted.set_result(bool(stalled))
        return True

    def _admit_queued(self) -> None:
        blocked = set[object]()  # thousands of calls may be alike, and the budget only gets fuller meanwhile
        for queued in list(self._queue.values()):
            kind = queued.write.user, queued.write.partitions, queued.only_if_led
            if kind not in blocked and not self._try_admit(queued):
                blocked.add(kind)

    # ---- which partitions are stalled

    def is_stalled(self, key: Key) -> bool:
        """Whether the writes in flight for a partition cannot expect an answer soon."""
        return self.is_active and (state := self._look_up(key)) is not None and self._detector.is_stalled(key, state)

    def would_wait(self, key: Key, *, only_if_led: bool = False) -> bool:
        """Whether a new write would wait for a stalled partition. `only_if_led`: it is not forwarded, but refused."""
        state = self._look_up(key) if self.is_active else None
        if state is None or (state.has_leader and state.lacks_replicas):
            return False
        return not (only_if_led and state.high_watermark is None) and self._detector.is_stalled(key, state)

    def silent_s(self, key: Key) -> float:
        """Return for how long writes have waited for a partition without any answer."""
        return CHECK_S * self._detector.silent_checks(key)

    def watch(self) -> None:
        """Begin the checks. They end when no write waits."""
        if self.senders and not self.is_watching:
            self.is_watching = True
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self.check)

    def close(self) -> None:
        """End the checks for good."""
        self.senders.clear()
        if self._timer is not None:
            self._timer.cancel()

    def check(self) -> None:
        """Find the stalled partitions, tell the senders, and admit the queued writes that may begin."""
        awaited = {key for sender in self.senders for key in sender.awaited()}
        states = {key: state for key in awaited.union(self._detector.known()) if (state := self._look_up(key))}
        self._detector.check(states, awaited, self.answered)
        self.answered.clear()
        stalled = {key for key, state in states.items() if key in awaited and self._detector.is_stalled(key, state)}
        self.is_active, self.is_watching = bool(stalled), False
        self.budget.ramp(is_stalled=self.is_active)
        if self._timer is not None:
            self._timer.cancel()
        if awaited or self.budget.charges:
            self.watch()
        if stalled or self.budget.charges:
            for sender in list(self.senders):
                sender.on_check(stalled)
        self._admit_queued()
