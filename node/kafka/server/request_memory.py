"""The memory for the requests of all clients at Kafka's port (ADR 45). A full node refuses nothing: it stops reading.

When the pool is full, the node stops reading from connections that wait for a response, since that response will free
memory. A half-received request frees nothing until it is complete, so the other connections may finish theirs from a
reserve, which is as large as the limit. A connection reserves all that its request still needs at once. A request that
is larger than the reserve gets it alone. Nothing is reserved while complete requests alone exceed the limit; otherwise
requests that wait long for their response could take unbounded memory.

Waiting connections resume in FIFO order, one per turn of the event loop, so that each has read before the next is
considered. A request that needs no more memory skips the queue. If the queue stalls, connections that send slowly are
closed in favor of a fast one, but never in favor of another slow one.

The pool only decides. The connection asks it, and reading.py pauses and resumes the transport.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from penstock.node.network.stall_detector import Key
from penstock.node.network.stalled_writes import StalledWrites, Write
from penstock.node.process.clock import loop_s

STALLED_S = 10.0
"""How long a connection that is silent or slow may keep others waiting in a full node."""
LEAST_WHOLE_BYTES = 16 << 20
"""Complete requests may always take this much memory, however low the limit is."""


class PausableConnection(Protocol):
    """A connection that stops reading while the pool has no memory for it."""

    @property
    def needed_bytes(self) -> int:
        """The memory that the arriving request still needs."""
        ...

    @property
    def is_slow(self) -> bool:
        """Whether the arriving request takes longer than other connections should have to wait."""
        ...

    def update_reading(self) -> None:
        """Check again whether the connection may read."""
        ...


class RequestMemoryPool[R: PausableConnection]:
    """The node's budget for bytes of requests that are unanswered or still arriving. Loop thread only."""

    def __init__(self, limit: int, now_s: Callable[[], float] = loop_s) -> None:
        self.limit = limit
        self.used = 0
        self.arriving = 0
        """The part of `used` that is not parsed into requests yet. The connections keep it up to date."""
        self._max_complete_bytes = max(limit, LEAST_WHOLE_BYTES)
        self._now_s = now_s
        self._finishing: dict[R, int] = {}
        """The reservation of each connection that may finish its request in a full pool. Empty unless it is full."""
        self._reserved = 0
        """The sum of these reservations."""
        self._last_reserved_s = now_s()
        """When a connection last got a reservation."""
        self._queue: dict[R, None] = {}
        """The queue of connections that wait for memory, oldest first."""
        self._stuck: dict[R, float] = {}
        """The waiting connections that have no pending response which would free memory, and since when they wait."""
        self._is_due = False  # whether `_resume_next` is scheduled

    @property
    def is_full(self) -> bool:
        """Whether more than the limit is used."""
        return self.used > self.limit

    def is_clogged(self) -> bool:
        """Return whether complete requests exceed limit plus reserve. This happens only if they grow when parsed."""
        return self.used - self.arriving > 2 * self._max_complete_bytes

    def count(self, size: int) -> None:
        """Add `size` bytes to the usage. A negative size frees memory."""
        self.used += size
        if self._finishing and not self.is_full:
            self._finishing.clear()
            self._reserved = 0
        if self._queue:
            self._schedule_resume()

    def may_read(self, reader: R, *, has_unanswered: bool) -> bool:
        """Return whether a connection that holds memory may take more. If not, its `update_reading` is called later."""
        if self.is_full and (has_unanswered or not self._reserve(reader)):
            self._queue[reader] = None
            if not has_unanswered:
                self._stuck.setdefault(reader, self._now_s())
            return False
        if self._queue:
            self.dequeue(reader)
        return True

    def dequeue(self, reader: R) -> None:
        """Remove the connection from the queue for memory."""
        if reader in self._queue:
            del self._queue[reader]
            self._stuck.pop(reader, None)
            self._schedule_resume()

    def arrived(self, reader: R) -> None:
        """Release the connection's reservation, because it no longer holds a partial request."""
        if reader in self._finishing:
            self._reserved -= self._finishing.pop(reader)
            self._schedule_resume()

    def leave(self, reader: R) -> None:
        """Forget a connection that has ended."""
        self.dequeue(reader)
        self.arrived(reader)

    def overdue(self, now_s: float) -> list[R]:
        """If the queue has stalled for STALLED_S, move a fast connection to its front. Return those to close.

        Those are the fewest slow connections whose reservations free enough memory for it. If closing all of them would
        not be enough, none is returned.
        """
        waiter = next((reader for reader in self._stuck if not reader.is_slow), None)
        if waiter is None or now_s - max(self._stuck[waiter], self._last_reserved_s) <= STALLED_S:
            return []
        self._stuck = {waiter: self._stuck[waiter]} | self._stuck
        self._schedule_resume()
        slow = sorted((reader for reader in self._finishing if reader.is_slow), key=self._finishing.__getitem__)
        to_close, reserved = list[R](), self._reserved
        while not self._fits(waiter.needed_bytes, reserved):
            if not slow:
                return []
            to_close.append(slow.pop())
            reserved -= self._finishing[to_close[-1]]
        return to_close

    def _fits(self, size: int, reserved: int) -> bool:
        return not reserved or reserved + size <= self.limit  # a request of any size fits into an empty reserve

    def _reserve(self, reader: R) -> bool:
        """Try to reserve all that the connection's request needs. The need grows once, when its size is known."""
        size = reader.needed_bytes
        if reader in self._finishing and size <= self._finishing[reader]:
            return True
        self.arrived(reader)
        if size:
            # Only the connection that has been stuck for longest may reserve.
            if next(iter(self._stuck), reader) is not reader or not self._fits(size, self._reserved):
                return False
            if self.used - self.arriving > self._max_complete_bytes:
                return False
            self._last_reserved_s = self._now_s()
        self._finishing[reader] = size
        self._reserved += size
        return True

    def _schedule_resume(self) -> None:
        if not self._is_due and (self._stuck if self.is_full else self._queue):
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._resume_next)

    def _resume_next(self) -> None:
        self._is_due = False
        reader = next(iter(self._stuck if self.is_full else self._queue), None)
        if reader is not None and (not self.is_full or self._reserve(reader)):
            self.dequeue(reader)
            reader.update_reading()


class ConnectionMemory:
    """The memory of one connection's requests: in the pool, among the stalled writes, or before a login in neither.

    Responses have an order, so none can pass one that waits for a stalled partition. That is why all requests of the
    connection count as one stalled write.
    """

    __slots__ = ("_is_pooled", "_pool", "_stalled", "arriving", "is_stalled", "used")

    def __init__(self, pool: RequestMemoryPool[Any], stalled: StalledWrites) -> None:
        self._pool, self._stalled = pool, stalled
        self.used = 0
        """The bytes of unanswered requests, plus `arriving`."""
        self.arriving = 0
        """The bytes held for requests that are not parsed yet."""
        self._is_pooled, self.is_stalled = True, False

    def count(self, size: int, arriving: int = 0) -> None:
        """Add `size` bytes, of which `arriving` are not parsed yet. Negative numbers free memory."""
        self.used += size
        if arriving:
            self.arriving += arriving
            if self._is_pooled:
                self._pool.arriving += arriving
        if self._is_pooled:
            self._pool.count(size)
        elif self.is_stalled:
            self._stalled.budget.resize(self, size)

    @property
    def has_budget(self) -> bool:
        """Whether a connection that `is_stalled` may read and begin further requests."""
        budget = self._stalled.budget
        return budget.fits_new(budget.charges[self].tenant)

    def transfer(self, partitions: Iterable[Key], user: str) -> bool:
        """Move from the pool to the stalled writes, if `StalledWrites.transfer` agrees. Return whether it did."""
        if not (self._is_pooled and self._stalled.transfer(Write(self, tuple(partitions), user, self.used))):
            return False
        self.is_stalled = True
        self.leave_pool()
        return True

    def leave_pool(self) -> None:
        """Stop counting in the pool."""
        self._is_pooled = False
        self._pool.arriving -= self.arriving
        self._pool.count(-self.used)

    def join_pool(self) -> None:
        """Count in the pool from now on: after the login, or when the stall is over."""
        self._stalled.release(self)
        self._is_pooled, self.is_stalled = True, False
        self._pool.arriving += self.arriving
        self._pool.count(self.used)

    def close(self) -> None:
        """Free everything, because the connection has ended."""
        self.count(-self.used, -self.arriving)
        self._stalled.release(self)
        self.is_stalled = False
