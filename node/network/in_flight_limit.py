"""Limits the bytes that a node has begun to write but not yet answered, across Produce streams, Publish and Kafka.

Each write has a `Reservation`, which alone moves its bytes between this limit and the budget of stalled writes.

A request that does not fit waits in a queue. Meanwhile its stream is not read, so flow control slows the client down.
Refusing the request would make the client resend everything, and keep the node busy with refusals.

Large requests are admitted only up to the amount that the node answers in QUEUE_S. More would only add latency, and
followers would lag until they leave the ISR. If almost none of them is answered, the node is not busy: it is waiting
for the replicas of some partitions. Those requests count as stalled, and do not keep others out. Once it is known which
partitions they are, their requests leave this limit altogether: see stalled_writes.py.

Small requests overtake large ones, and do not use up their allowance. The two kinds share only the overall limit, at
which they alternate. So a request waits for earlier ones of its own kind, and later ones cannot starve it.
"""

import asyncio
from collections.abc import Callable

from penstock.node.network.stall_detector import Key
from penstock.node.network.stalled_writes import WATCHED_BYTES, StalledWrites, Write
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

PATIENCE_S = 5.0
"""How long a unary call waits for admission."""
QUEUE_S = 0.5
LEAST_BYTES = 8 * 1024 * 1024
"""Large requests may always have this much in flight, however little was answered recently."""
STILL_BYTES = LEAST_BYTES // 8
"""If less than this is answered in QUEUE_S or longer, the large requests in flight count as stalled."""
STALL_KEPT = 0.9
"""The fraction of the stalled bytes that still counts as stalled after each QUEUE_S with progress."""
SMALL_BYTES = 64 * 1024
"""A request is small if it and its client's unanswered requests total at most this. It cannot cause an overload."""

type _AdmissionQueue = dict[asyncio.Future[None], int]
"""Requests that wait for admission, the oldest first, and their sizes."""


class InFlightLimit:
    """The node's limit of produced bytes in flight, with the queue of requests that do not fit. Loop thread only."""

    def __init__(self, limit: int, now_s: Callable[[], float] = loop_s, stalled: StalledWrites | None = None) -> None:
        self.limit = limit
        self.stalled = stalled or StalledWrites(limit)
        """Where requests count instead while they wait for stalled partitions."""
        self.used = 0
        self.waiters = 0
        """The number of requests that are in `wait`."""
        self._now_s = now_s
        self._small: _AdmissionQueue = {}
        self._large: _AdmissionQueue = {}
        self._large_bytes = 0
        """The part of `used` that belongs to large requests."""
        self._queued_bytes = 0
        """The total size of the requests that wait."""
        self._answered = 0
        """The bytes of large requests that were answered since `_since_s`."""
        self._since_s: float | None = None
        self._pace = 0.0
        """The bytes of large requests that were answered per QUEUE_S in the period before `_since_s`."""
        self._stalled = 0.0

    def add(self, size: int, *, is_small: bool = False) -> None:
        """Count bytes that were read as in flight."""
        self.used += size
        if not is_small:
            self._large_bytes += size
        if self.used > WATCHED_BYTES and not self.stalled.is_watching:
            self.stalled.watch()

    def remove(self, size: int, *, is_small: bool = False) -> None:
        """Stop counting bytes that were answered. `is_small` must be the same as when they were added."""
        if not is_small:
            self._answered += size
        self.release(size, is_small=is_small)

    def release(self, size: int, *, is_small: bool = False) -> None:
        """Stop counting bytes without crediting them as answered, and admit the waiting requests that now fit."""
        self.used -= size
        if not is_small:
            self._large_bytes -= size
        if self.used > self.limit or not (self._small or self._large):
            return
        is_due = self._large and self._is_backlog_short()  # checked first: small requests may fill the node again
        while self._small and self.used <= self.limit:
            self._admit(self._small)
        while is_due:
            self._admit(self._large)
            is_due = self._large and self._is_backlog_short()

    def enter(self, size: int, *, is_small: bool) -> bool:
        """Admit a request if it need not wait. Return whether it was admitted."""
        # A small request needs free bytes and no small one waiting. A large one needs a short backlog and no large one
        # waiting.
        if is_small:
            if (used := self.used) > self.limit or self._small:
                return False
            if used < WATCHED_BYTES or self.stalled.is_watching:  # the hot path: as `add`, without a call
                self.used = used + size
                return True
        elif self._large or not self._is_backlog_short():
            return False
        self.add(size, is_small=is_small)
        return True

    async def wait(self, size: int, *, is_small: bool, every_s: float, waits_on: Callable[[], None]) -> None:
        """Wait for admission after `enter` has failed. `waits_on` is called every `every_s`, and may raise."""
        queue, admission = self._small if is_small else self._large, asyncio.get_running_loop().create_future()
        queue[admission] = size
        self._queued_bytes += size
        self.waiters += 1
        try:
            while not admission.done():
                await asyncio.wait((admission,), timeout=every_s)
                self.release(0)  # time alone may shorten the backlog
                if not admission.done():
                    waits_on()
        except BaseException:
            if queue.pop(admission, None) is None:
                self.release(size, is_small=is_small)
            raise
        finally:
            self._queued_bytes -= size
            self.waiters -= 1

    def queue_time_s(self) -> float:
        """Estimate how long a large request would wait now: the time to answer all queued bytes at the recent rate."""
        return QUEUE_S * self._queued_bytes / max(LEAST_BYTES, self._pace, self._answered)

    def refuse(self) -> None:
        """Raise OVERLOADED, for a request that has waited for PATIENCE_S."""
        text = f"this node has {self.used} bytes of unanswered batches, and was full for {PATIENCE_S:.0f} s; try again"
        raise PenstockError(Reason.OVERLOADED, text)

    def _admit(self, queue: _AdmissionQueue) -> None:
        admission = next(iter(queue))
        self.add(queue.pop(admission), is_small=queue is self._small)
        admission.set_result(None)

    def _is_backlog_short(self) -> bool:
        """Whether the backlog of large requests is short enough to admit another one."""
        large = self._large_bytes
        self._stalled = min(self._stalled, large)
        if large <= LEAST_BYTES or self.used > self.limit:
            return self.used <= self.limit
        now_s = self._now_s()
        if self._since_s is None:
            self._since_s, self._answered = now_s, 0
        elif now_s - self._since_s >= QUEUE_S:
            self._pace = self._answered * QUEUE_S / (now_s - self._since_s)
            self._stalled = large if self._answered < STILL_BYTES else self._stalled * STALL_KEPT
            self._since_s, self._answered = now_s, 0
        return large - self._stalled <= max(LEAST_BYTES, self._pace, self._answered)


class Reservation:
    """The bytes of one write, from its admission until `release`. They never count in two places. Loop thread only.

    | they count         | after                                                               |
    | in the limit       | the constructor if they fit at once, and otherwise `wait`; `resume` |
    | as a stalled write | `transfer` for a write in flight; `queue_as_stalled` for a new one  |
    | nowhere            | `suspend`; `release`                                                |
    """

    __slots__ = ("is_in_limit", "is_small", "limit", "size")

    def __init__(self, limit: InFlightLimit, size: int, unanswered_bytes: int = 0) -> None:
        """Enter the limit if the write need not wait. `unanswered_bytes` are those of its stream or connection."""
        self.limit, self.size = limit, size
        self.is_small = is_small = size + unanswered_bytes <= SMALL_BYTES
        self.is_in_limit = limit.enter(size, is_small=is_small)

    async def wait(self, on_wait: Callable[[], None] | None = None, every_s: float | None = None) -> None:
        """Return when the bytes are in the limit.

        A stream waits without end, and has `on_wait` called every `every_s`. Without these, as for a unary call, it
        raises OVERLOADED after PATIENCE_S.
        """
        limit, size, is_small = self.limit, self.size, self.is_small
        if not (self.is_in_limit or limit.enter(size, is_small=is_small)):  # bytes may have been freed meanwhile
            await limit.wait(size, is_small=is_small, every_s=every_s or PATIENCE_S, waits_on=on_wait or limit.refuse)
        self.is_in_limit = True

    def split(self, size: int) -> Reservation:
        """Give some of the bytes in the limit a reservation of their own, for a batch that is answered separately."""
        self.size -= size
        part = object.__new__(Reservation)  # the constructor would count them again
        part.limit, part.size, part.is_small, part.is_in_limit = self.limit, size, self.is_small, True
        return part

    def release(self) -> None:
        """Stop counting a write that has ended, wherever it counts. It may be called again."""
        limit = self.limit
        if not self.is_in_limit:
            limit.stalled.release(self)
            return
        self.is_in_limit = False
        if self.is_small and not limit.waiters:  # the hot path: as `remove`, without a call
            limit.used -= self.size
        else:
            limit.remove(self.size, is_small=self.is_small)

    def suspend(self) -> None:
        """Leave the limit, if the bytes are there. They do not count as answered, so they do not raise its pace."""
        if self.is_in_limit:
            self.is_in_limit = False
            self.limit.release(self.size, is_small=self.is_small)

    def resume(self) -> None:
        """Undo `suspend`. It does not wait, because the write has been admitted before."""
        self.is_in_limit = True
        self.limit.add(self.size, is_small=self.is_small)

    # ---- stalled partitions. `user` and `memory` are as in `Write`.

    def transfer(self, key: Key, user: str, memory: int = 0) -> bool:
        """Move a write in flight out of the limit, if `StalledWrites.transfer` agrees. Return whether it moved."""
        if not (self.is_in_limit and self.limit.stalled.transfer(Write(self, (key,), user, self.size, memory))):
            return False
        self.suspend()
        return True

    def queue_as_stalled(self, key: Key, user: str, memory: int, *, only_if_led: bool) -> asyncio.Future[bool]:
        """Move a new write out of the limit, by `StalledWrites.admit`. Raises OVERLOADED.

        Unless the future is done, wait for it for a limited time, and then call `leave_queue`.
        """
        admitted = self.limit.stalled.admit(Write(self, (key,), user, self.size, memory), only_if_led=only_if_led)
        self.suspend()
        return admitted

    async def leave_queue(self, admitted: asyncio.Future[bool]) -> None:
        """Return when a write of `queue_as_stalled` may begin. Raises OVERLOADED."""
        if not admitted.done():
            self.limit.stalled.time_out(self)
        elif not admitted.result():  # its partition works again
            await self.wait()
            self.limit.stalled.release(self)
