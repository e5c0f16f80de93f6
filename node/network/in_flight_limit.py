"""Limits the records that a node has begun to write and has not answered: of Produce streams, Publish and Kafka's port.

A request that finds no room waits for its turn, and meanwhile nothing more is read from its stream, so that flow
control slows the client down. A refusal would make it send everything again, and keep the node busy with refusing.

Large requests find room only for as much of them as the node answers in QUEUE_S. More would add nothing but waiting:
followers would lag until they leave the in-sync replicas. If next to nothing of them is answered, the node is not busy
with them: it waits for replicas of some partitions. What waits then does not keep others out.

Little requests pass large ones, and take none of their room. Both share only the limit, and there they take turns. So a
request waits for those of its own kind that came before it, and never for a stream of later ones.
"""

import asyncio
from collections.abc import Callable

from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

PATIENCE_S = 5.0
"""How long a single call waits for room."""
QUEUE_S = 0.5
LEAST_BYTES = 8 * 1024 * 1024
"""The room for large requests, however little was answered lately."""
STILL_BYTES = LEAST_BYTES // 8
"""If less than this is answered in QUEUE_S or longer, what is unanswered counts as stalled."""
STALL_KEPT = 0.9
"""The share of that which still counts so after each QUEUE_S with answers."""
LITTLE_BYTES = 64 * 1024
"""A client with no more than this in its request and unanswered before it is not the cause of an overload."""

_AdmissionQueue = dict["asyncio.Future[None]", int]
"""Requests that wait for room, the oldest first, and their sizes."""


class InFlightLimit:
    """The node's limit of produced bytes in flight, with the queue of requests that wait for room. Loop thread only."""

    def __init__(self, limit: int, now_s: Callable[[], float] = loop_s) -> None:
        self.limit = limit
        self.used = 0
        self._now_s = now_s
        self._little: _AdmissionQueue = {}
        self._large: _AdmissionQueue = {}
        self._large_bytes = 0
        """Of `used`."""
        self._queued_bytes = 0
        """Of the requests that wait."""
        self._answered = 0
        """Bytes of large requests since `_since_s`."""
        self._since_s: float | None = None
        self._pace = 0.0
        """Bytes in QUEUE_S before that."""
        self._stalled = 0.0

    def add(self, size: int, *, is_little: bool = False) -> None:
        """Count what has been read."""
        self.used += size
        if not is_little:
            self._large_bytes += size

    def remove(self, size: int, *, is_little: bool = False) -> None:
        """Count what has been answered. `is_little`: as when it was counted."""
        if not is_little:
            self._answered += size
        self.release(size, is_little=is_little)

    def release(self, size: int, *, is_little: bool = False) -> None:
        """Give back room that was not used."""
        self.used -= size
        if not is_little:
            self._large_bytes -= size
        if self.used > self.limit or not (self._little or self._large):
            return
        is_due = self._large and self._is_short()  # asked first: the little ones may fill the node again
        while self._little and self.used <= self.limit:
            self._admit(self._little)
        while is_due:
            self._admit(self._large)
            is_due = self._large and self._is_short()

    def enter(self, size: int, *, is_little: bool) -> bool:
        """Count a request if it need not wait. Return whether it was counted."""
        may = self.used <= self.limit and not self._little if is_little else not self._large and self._is_short()
        if may:
            self.add(size, is_little=is_little)
        return may

    async def turn(self, size: int, *, is_little: bool, every_s: float, waits_on: Callable[[], None]) -> None:
        """Wait until a request that could not enter is counted. `waits_on` is called each `every_s`, and may raise."""
        line, call = self._little if is_little else self._large, asyncio.get_running_loop().create_future()
        line[call] = size
        self._queued_bytes += size
        try:
            while not call.done():
                await asyncio.wait((call,), timeout=every_s)
                self.release(0)  # time alone may make room
                if not call.done():
                    waits_on()
        except BaseException:
            if line.pop(call, None) is None:
                self.release(size, is_little=is_little)
            raise
        finally:
            self._queued_bytes -= size

    def queue_time_s(self) -> float:
        """Estimate how long a large request waits that arrives now: all that waits, at the latest pace."""
        return QUEUE_S * self._queued_bytes / max(LEAST_BYTES, self._pace, self._answered)

    async def hold(self, size: int) -> None:
        """Count a single call, which is little up to LITTLE_BYTES. Raises OVERLOADED if it finds no room in time."""
        is_little = size <= LITTLE_BYTES
        if not self.enter(size, is_little=is_little):
            await self.turn(size, is_little=is_little, every_s=PATIENCE_S, waits_on=self._refuse)

    def _refuse(self) -> None:
        text = f"this node has {self.used} bytes of unanswered batches, and no room for {PATIENCE_S:.0f} s; try again"
        raise PenstockError(Reason.OVERLOADED, text)

    def _admit(self, line: _AdmissionQueue) -> None:
        call = next(iter(line))
        self.add(line.pop(call), is_little=line is self._little)
        call.set_result(None)

    def _is_short(self) -> bool:
        """Whether a large request may join what is unanswered."""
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
