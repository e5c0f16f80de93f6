"""Backpressure on Kafka's port: when a connection is read, and when its Produce requests may begin.

A busy node refuses nothing. It stops reading, so that TCP slows the clients down. The connection asks these classes,
and reading.py pauses and resumes its transport. Quotas are in throttling.py.
"""

import asyncio
import contextlib
import socket
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from penstock.node.network.in_flight_limit import QUEUE_S, SMALL_BYTES, InFlightLimit
from penstock.node.network.stall_detector import Key
from penstock.node.network.stalled_writes import StalledWrites, Write
from penstock.node.process.clock import loop_s

# ---- the memory for the requests of all clients (ADR 45)
# When the pool is full, the node stops reading from connections that wait for a response, since that response will free
# memory. A half-received request frees nothing until it is complete, so the other connections may finish theirs from a
# reserve, which is as large as the limit. A connection reserves all that its request still needs at once. A request
# that is larger than the reserve gets it alone. Waiting connections resume in FIFO order, one per turn of the event
# loop, so that each has read before the next is considered. A request that needs no more memory skips the queue. If the
# queue stalls, connections that send slowly are closed in favor of a fast one, but never in favor of another slow one.
# Nothing is reserved while complete requests alone exceed the limit; otherwise requests that wait long for their
# response could take unbounded memory.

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

        Those are the fewest slow connections whose reservations make room for it. If closing all of them would not be
        enough, none is returned.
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


# ---- admission of Produce
#
# A connection's Produce requests queue with those of all other clients of the node: see `InFlightLimit`.


class ProduceAdmission:
    """One connection's entry in the node's admission queue. Its requests ask one at a time. Loop thread only."""

    def __init__(self, of_node: InFlightLimit, on_admitted: Callable[[], None]) -> None:
        """`on_admitted` is called when a request that had to wait may begin."""
        self._of_node = of_node
        self._on_admitted = on_admitted
        self._is_stalled = False
        """Whether the admitted requests count among the stalled writes instead."""
        self._running = 0
        """Bytes of requests that have begun and are not answered."""
        self._running_small = 0
        """The part of `_running` that belongs to small requests."""
        self._granted = 0
        """The size of the next request, once the node has admitted it."""
        self._is_small = False
        """Whether the next request is *small*: with `_running`, at most SMALL_BYTES. Those overtake large ones."""
        self._waiting: asyncio.Task[None] | None = None

    def may_begin(self, size: int) -> bool:
        """Return whether the next request is admitted. If not, it is queued. May be called repeatedly."""
        if not self._granted and self._waiting is None:
            is_small = self._is_small = size + self._running <= SMALL_BYTES
            if self._of_node.enter(size, is_small=is_small):
                self._granted = size
                if self._is_stalled:
                    self._of_node.release(size, is_small=is_small)
            else:
                self._waiting = asyncio.create_task(self._wait(size, is_small=is_small))
        return bool(self._granted)

    def begin(self) -> bool:
        """Note that the admitted request has begun. Return whether it counts as small."""
        self._running += self._granted
        if self._is_small:
            self._running_small += self._granted
        self._granted = 0
        return self._is_small

    def answered(self, size: int, *, is_small: bool) -> None:
        """Note that a request is answered. `is_small` is what `begin` returned for it."""
        self._running -= size
        if is_small:
            self._running_small -= size
        if not self._is_stalled:
            self._of_node.remove(size, is_small=is_small)

    def leave_limit(self) -> None:
        """Take the admitted requests out of the node's limit. Later ones still wait for admission, and then leave."""
        if not self._is_stalled:
            self._is_stalled = True
            small, large = self._admitted()
            self._of_node.release(small, is_small=True)
            self._of_node.release(large)

    def rejoin_limit(self) -> None:
        """Undo `leave_limit`."""
        self._is_stalled = False
        small, large = self._admitted()
        self._of_node.add(small, is_small=True)
        self._of_node.add(large)

    def _admitted(self) -> tuple[int, int]:
        """Return the bytes of the small and of the large requests that are admitted and not answered."""
        small = self._running_small + (self._granted if self._is_small else 0)
        return small, self._running + self._granted - small

    def close(self) -> None:
        """Leave the queue and release all admitted bytes, because the connection has ended."""
        if self._waiting is not None:
            self._waiting.cancel()
        self.leave_limit()
        self._running = self._running_small = self._granted = 0

    async def _wait(self, size: int, *, is_small: bool) -> None:
        if not self._of_node.enter(size, is_small=is_small):  # bytes may have been freed before this task began
            await self._of_node.wait(size, is_small=is_small, every_s=2 * QUEUE_S, waits_on=lambda: None)
        self._waiting, self._granted = None, size
        if self._is_stalled:
            self._of_node.release(size, is_small=is_small)
        self._on_admitted()


# ---- the time that requests have waited, unread, in the operating systems' buffers
# A client's timeout starts when it writes a request to its socket. While the node keeps reading, that is about when the
# request arrives. After a pause in reading, a request may have been sent as early as the start of the pause. This holds
# until the node has caught up, or has read more than the socket buffers can hold.

BUFFERED_BYTES = 16 << 20
"""What the socket buffers at both ends hold with Linux's defaults, plus a request that the client is writing."""
CAUGHT_UP_S = 1.0
"""A node that has read for this long without a pause has emptied the sockets."""
MAX_STOPS = 256
"""How many pauses are remembered. Leaving one out makes requests seem older than they are, never younger."""


class SendTimeEstimator:
    """An estimate of when a connection's requests were sent. Times are seconds of any clock that never goes back."""

    __slots__ = ("_read_bytes", "_stops")

    def __init__(self) -> None:
        self._read_bytes = 0
        self._stops: deque[tuple[float, int]] = deque()
        """For each pause in reading: when it began, and how much had been read by then."""

    def stopped(self, now_s: float) -> None:
        """Note that reading has paused."""
        stops = self._stops
        # Pauses that are close together count as one.
        if not stops or self._read_bytes - stops[-1][1] >= BUFFERED_BYTES // MAX_STOPS:
            stops.append((now_s, self._read_bytes))

    def received(self, size: int, reading_s: float) -> None:
        """Note that `size` bytes were read, `reading_s` after the end of the last pause."""
        stops = self._stops
        if not stops:
            return
        self._read_bytes += size
        if reading_s > CAUGHT_UP_S:
            stops.clear()
        # Forget the oldest pause once more has been read since the next one than the buffers can have held then.
        while len(stops) > 1 and stops[1][1] + BUFFERED_BYTES <= self._read_bytes:
            stops.popleft()

    def sent_s(self, now_s: float) -> float:
        """Return the earliest time at which the client may have sent what was read last."""
        return self._stops[0][0] if self._stops else now_s


# ---- reading in large pieces
#
# The operating system buffers a long request, so that the event loop wakes up for large pieces only.
#
# Clients send with TLS in small pieces: without this, a node would be woken six times as often for the same bytes. The
# node never waits for more than the client is about to send: the rest of a request that has begun.

PIECE_BYTES = 64 << 10
"""The loop wakes up when this much has arrived. With a higher value, a slow client would look silent."""
TLS_RECORD_BYTES = (16 << 10) + 300
"""The largest TLS record. This much may have arrived and still count as missing, since it cannot be decrypted yet."""


class ReceiveLowWatermark:
    """A socket's SO_RCVLOWAT: how much must arrive before the event loop is told."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._socket: socket.socket | None = transport.get_extra_info("socket")
        self._undecrypted_bytes = 0 if transport.get_extra_info("sslcontext") is None else TLS_RECORD_BYTES
        self._least = 1

    def expect(self, missing: int) -> None:
        """Set the watermark for a partial request that lacks `missing` bytes. 0 means that there is none."""
        watermark = max(1, min(missing - self._undecrypted_bytes, PIECE_BYTES))
        if watermark == self._least or self._socket is None:
            return
        self._least = watermark
        with contextlib.suppress(OSError):  # the connection has ended
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, watermark)
