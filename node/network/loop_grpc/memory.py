"""Limits the memory that the calls of all gRPC clients of a node take together (ADR 60).

A client may send the initial flow-control window of each call without permission. This module grants all further
window:

- A larger message gets window for its remaining bytes once memory is reserved for it. The reservation lasts as long as
  the handler has the message.
- A stream may send ahead of its reader as long as the node has free memory.

Decompressing and parsing take reservations too. A call reserves for receiving, decompressing and parsing in that order,
so calls cannot deadlock. A response with records takes a reservation before they are read from the log. Data that
arrives unasked is counted, and calls are ended when it exceeds its limit (*shedding*).

A timer runs `CallMemory.check` every CHECK_S, and most waits are counted in these *checks*. A message falls one check
*behind* with each check, and catches up by the bytes that have arrived meanwhile. Loop thread only.
"""

import asyncio
import heapq
import itertools
import logging
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Protocol

from penstock.node.network.heavy_work import HeavyWork
from penstock.node.process.clock import loop_s
from penstock.node.process.log_output import RateLimitedLogger

_log = logging.getLogger(__name__)

FIRST_WINDOW_BYTES = 65_535
"""A client may assume this window before it has the node's settings (RFC 9113, 6.9.2)."""
LEAST_REQUEST_BYTES = 64 << 20
"""The base of all memory limits for requests, unless the node's settings ask for more."""
LARGE_BYTES = 8 << 20
"""Larger messages have a pool of their own, so that one of them never holds up ordinary ones."""
AHEAD_S = 10.0
"""How long a read-ahead window is counted. A stream that has not used it by then is idle."""
CHECK_S = 1.0
"""How often messages that are arriving are checked."""
LEAST_BYTES_PER_CHECK = 1_024  # the slowest pace at which a message may arrive
SLOW_CHECKS = 30
"""A call is ended when its message is this many checks behind that pace."""
UNAUTHENTICATED_SLOW_CHECKS = 5
ENDED_PER_CHECK = 1_000
"""The most calls that one check ends. More would block the loop for too long."""
CONTENDED_CHECKS = 20
CONTENDED_SLOW_CHECKS = 3
"""While others wait for its pool, a message counts as slow if it is this many checks behind the pace that would
complete it within CONTENDED_CHECKS."""
SLOW_S = 60.0
"""How long a connection counts as slow after one of its calls was ended for being too slow."""
STALLED_CHECKS = 4
"""In a full pool, a call is ended if its connection has read nothing of its response for this many checks."""
SITTING_CHECKS = 2
"""A handler that keeps others waiting for this many checks loses its reservations, if its request fits without them."""
LAST_SITTING_CHECKS = 30
"""After this many checks the handler loses its reservations anyway, even if calls must be ended for that."""
HELD_BACK_S = 5.0
"""The longest time that a large request stays unread because earlier ones like it wait."""


class Holder(Protocol):
    """A connection, as a holder of memory."""

    held_bytes: int
    """The bytes that the connection's requests take."""
    reserved_bytes: int  # the sum of its calls' reservations for requests
    asked_bytes: int
    """The connection's position in the pools' fair queues. Only the pools change it."""
    slow_until_s: float  # until then it counts as slow, and goes last in the pools' queues

    def shed(self) -> None:
        """End calls to free half of the connection's unreserved bytes, if their clients can tell the outcome."""


class Call(Protocol):
    """A call that reads or writes a message."""

    holder: Holder

    @property
    def is_with_handler(self) -> bool:
        """Whether the handler has the latest request."""

    @property
    def unsent_bytes(self) -> int:
        """The bytes of a response that the client has yet to read."""

    def tell_waiting(self) -> None:
        """Tell the call that it still waits for a reservation."""

    def set_aside(self) -> None:
        """Give all reservations back, but go on counting the request as held."""

    def refuse_overloaded(self, why: str) -> None:
        """End the call, and give back all that it holds."""


def _is_slow(holder: Holder) -> bool:
    return holder.slow_until_s > loop_s()


class ReservationPool:
    """A pool of bytes that calls reserve. It grants while below its limit, so one reservation may exceed the limit.

    Its queue is fair to connections: the one that has asked for the least goes first. Slow ones go last.
    """

    def __init__(self, limit: int, *, is_for_requests: bool = True) -> None:
        self.limit = limit
        self._is_for_requests = is_for_requests
        self.used = 0
        self.reservations: dict[Call, int] = {}
        # A heap of waiting calls: is slow, the connection's `asked_bytes`, arrival number, size, call, future.
        self._line: list[tuple[bool, int, int, int, Call, asyncio.Future[None]]] = []
        self._served_bytes = 0  # the queue position that was served last; a new waiter starts from there
        self._arrivals = itertools.count()

    def reserve(self, call: Call, size: int) -> asyncio.Future[None] | None:
        """Return None if the bytes are reserved now, or else a future that is done then. Cancel it to give up."""
        if self.used < self.limit:
            self._set(call, size)
            return None
        holder, granted = call.holder, asyncio.get_running_loop().create_future()
        holder.asked_bytes = max(holder.asked_bytes, self._served_bytes) + size
        heapq.heappush(self._line, (_is_slow(holder), holder.asked_bytes, next(self._arrivals), size, call, granted))
        return granted

    def release(self, call: Call, left: int = 0) -> None:
        """Shrink a call's reservation to `left` bytes, and admit waiting calls."""
        if call in self.reservations:
            self._set(call, left)
        while self._line and self.used < self.limit:
            _, asked_bytes, _, size, waiter, granted = heapq.heappop(self._line)
            if not granted.done():
                self._served_bytes = max(self._served_bytes, asked_bytes - size)
                self._set(waiter, size)
                granted.set_result(None)

    def _set(self, call: Call, size: int) -> None:
        added = size - self.reservations.pop(call, 0)
        if size:
            self.reservations[call] = size
        self.used += added
        if self._is_for_requests:
            call.holder.reserved_bytes += added

    def waiting(self) -> list[Call]:
        """Forget the calls that have given up, and return the others."""
        self._line = [(_is_slow(entry[-2].holder), *entry[1:]) for entry in self._line if not entry[-1].done()]
        heapq.heapify(self._line)
        return [entry[-2] for entry in self._line]


@dataclass(slots=True)
class Arrival:
    """The progress of a partly received message that waits only for its client, not for memory."""

    patience: int
    """How many checks the message may fall behind."""
    missing_bytes: int
    """The bytes that were missing at the last check."""
    moved_bytes: int = 0
    """The bytes that have arrived since the last check."""
    behind: float = 0.0
    """How many checks the message is behind. Checks are counted, not timed, so a stalled node blames no client."""
    behind_contended: float = 0.0  # the same, by the faster pace that applies while others wait (CONTENDED_CHECKS)
    connection_behind: float = 0.0
    """`behind` for all messages of its connection together: a client may finish one before it continues another."""


class CallMemory:
    """The memory limits and pools for the calls of a node's clients."""

    def __init__(self, request_bytes: int, response_bytes: int) -> None:
        """`request_bytes` is the base of all limits for requests. `response_bytes` limits unread responses."""
        # The pools for receiving messages up to and above LARGE_BYTES, for decompressing them, and for parsing them.
        self.ordinary, self.large = ReservationPool(request_bytes), ReservationPool(request_bytes // 2)
        self.unpacked, self.parsed = ReservationPool(request_bytes // 2), ReservationPool(request_bytes)
        self._pools = (self.ordinary, self.large, self.unpacked, self.parsed)
        self.complaints = RateLimitedLogger(_log)
        self.heavy = HeavyWork()
        self.holders: set[Holder] = set()
        self.held_bytes = 0
        """The bytes of all requests that are unread or with their handlers."""
        self.stalled_calls: set[Call] = set()
        """The calls whose requests count among the stalled writes instead (stalled_writes.py)."""
        self.held_back: dict[tuple[str, bytes], asyncio.Event] = {}
        """The method and the first bytes of the large requests that stay unread, each with the event that ends this."""
        self._holding_back = Counter[tuple[str, bytes]]()
        self._most_unreserved_bytes = 4 * request_bytes
        self._most_ahead_bytes = request_bytes * 3 // 4
        self._ahead: dict[Call, tuple[int, float]] = {}
        """The size of each read-ahead window and when it was granted, oldest first."""
        self._ahead_bytes = 0
        self._arrivals: dict[Call, Arrival] = {}
        self._finished_bytes = Counter[Holder]()
        """For each connection, the bytes that arrived since the last check for messages that are now complete."""
        self._blocking_checks: dict[Call, int] = {}
        """For how many checks each handler has kept others waiting."""
        self._check_timer: asyncio.TimerHandle | None = None
        self.responses = ReservationPool(response_bytes, is_for_requests=False)
        self._unsent: dict[Holder, tuple[frozenset[tuple[Call, int]], int]] = {}
        """For each connection: its unsent responses at the last check, and for how many checks it has read nothing."""

    # ---- what clients send unasked

    @property
    def unreserved_bytes(self) -> int:
        """The bytes that are held beyond all reservations."""
        return self.held_bytes - sum([pool.used for pool in self._pools])

    def shed(self) -> None:
        """End calls of the connections that hold the most, until the unreserved bytes are within their limit.

        A connection loses none while it holds less than half of an equal share.
        """
        limit = self._most_unreserved_bytes
        if self.held_bytes <= limit or self.unreserved_bytes <= limit:
            return
        half_share = limit // (2 * len(self.holders))
        large = [holder for holder in self.holders if holder.held_bytes - holder.reserved_bytes > half_share]
        for holder in sorted(large, key=lambda holder: holder.reserved_bytes - holder.held_bytes):
            if self.unreserved_bytes > limit:
                holder.shed()

    def grant_ahead(self, call: Call, most: int) -> int:
        """Return how much a stream may send ahead from now on: its share of the free memory, up to `most`."""
        now_s, ahead = loop_s(), self._ahead
        self.end_ahead(call)
        while ahead and ahead[oldest := next(iter(ahead))][1] < now_s - AHEAD_S:
            self.end_ahead(oldest)
        free = self._most_ahead_bytes - max(self._ahead_bytes, self.unreserved_bytes)
        size = max(FIRST_WINDOW_BYTES, min(most, free, self._most_ahead_bytes // (len(ahead) + 1)))
        ahead[call] = size - FIRST_WINDOW_BYTES, now_s
        self._ahead_bytes += size - FIRST_WINDOW_BYTES
        return size

    def end_ahead(self, call: Call) -> None:
        """Stop counting the window of a stream."""
        self._ahead_bytes -= self._ahead.pop(call, (0,))[0]

    @contextmanager
    def holding_back(self, method: str, head: bytes) -> Iterator[None]:
        """Meanwhile, the large requests of a method that begin with these bytes stay unread, for up to HELD_BACK_S."""
        key = method, head
        self._holding_back[key] += 1
        self.held_back.setdefault(key, asyncio.Event())
        try:
            yield
        finally:
            self._holding_back[key] -= 1
            if not self._holding_back[key]:
                del self._holding_back[key]
                self.held_back.pop(key).set()

    def hold_on(self, method: str, head: bytes) -> asyncio.Event | None:
        """Return the event for which a large request with these first bytes must wait, if any."""
        return next((end for key, end in self.held_back.items() if key[0] == method and head.startswith(key[1])), None)

    # ---- messages that have begun

    def watch(self, call: Call, arrival: Arrival) -> None:
        """Refuse the call if its message arrives too slowly."""
        self._arrivals[call] = arrival
        self.check_soon()

    def check_soon(self) -> None:
        """Go on checking as long as a message arrives or a call waits."""
        if self._check_timer is None:
            self._check_timer = asyncio.get_running_loop().call_later(CHECK_S, self.check)

    def unwatch(self, call: Call) -> None:
        """Stop watching a message that is complete, or that waits for the node."""
        arrival = self._arrivals.pop(call, None)
        if arrival is not None:
            self._finished_bytes[call.holder] += arrival.moved_bytes

    def check(self) -> None:
        """Check the pace of each message, and take reservations from calls that keep others waiting."""
        self._check_timer = None
        waiting = {pool: calls for pool in self._pools if (calls := pool.waiting())}
        is_full = self.responses.used >= self.responses.limit
        if waiting or self._arrivals or is_full:
            self.check_soon()
        self._end_stalled(self.responses.reservations if is_full else {})
        for calls in waiting.values():
            for call in calls:
                call.tell_waiting()
        for pool, calls in waiting.items():
            self._end_slow_calls(pool, {call.holder for call in calls})
        self._check_paces()
        blocking = [call for pool in waiting for call in pool.reservations if call.is_with_handler]
        self._blocking_checks = {call: self._blocking_checks.get(call, 0) + 1 for call in blocking}
        for call, checks in self._blocking_checks.items():
            has_capacity = self.unreserved_bytes < self._most_unreserved_bytes // 2
            if checks >= (SITTING_CHECKS if has_capacity else LAST_SITTING_CHECKS):
                call.set_aside()
        self.shed()

    def _end_slow_calls(self, pool: ReservationPool, waiting: set[Holder]) -> None:
        """End the calls whose message has stalled, and one slow call for each waiting connection that is not slow.

        So clients on slow links wait for each other, and do not end each other's messages for ever (ADR 45).
        """
        slow: list[tuple[Call, Arrival]] = []
        for call, size in pool.reservations.items():
            arrival = self._arrivals.get(call)
            # The comparison is true if a connection other than the call's own is waiting.
            if arrival is not None and len(waiting) > (call.holder in waiting):
                checks_earned = arrival.moved_bytes * CONTENDED_CHECKS / size
                arrival.behind_contended = max(0.0, arrival.behind_contended + 1 - checks_earned)
                if arrival.behind_contended > CONTENDED_SLOW_CHECKS:
                    slow.append((call, arrival))
        fast_waiters = sum(not _is_slow(holder) for holder in waiting)
        # Stalled messages come first, then those that lack the most bytes.
        slow.sort(key=lambda one: (one[1].behind >= CONTENDED_SLOW_CHECKS, one[1].missing_bytes), reverse=True)
        for at, (call, arrival) in enumerate(slow):
            if at < fast_waiters or arrival.behind >= CONTENDED_SLOW_CHECKS:
                call.holder.slow_until_s = loop_s() + SLOW_S
                call.refuse_overloaded("a request has arrived too slowly while others waited for memory")

    def _check_paces(self) -> None:
        late, moved = [], Counter[Holder]()
        for call, arrival in self._arrivals.items():
            moved[call.holder] += arrival.moved_bytes
        for holder in moved:
            moved[holder] += self._finished_bytes[holder]
        self._finished_bytes.clear()
        for call, arrival in self._arrivals.items():
            checks_earned = moved[call.holder] / LEAST_BYTES_PER_CHECK
            arrival.connection_behind = max(0.0, arrival.connection_behind + 1 - checks_earned)
            arrival.behind = max(0.0, arrival.behind + 1 - arrival.moved_bytes / LEAST_BYTES_PER_CHECK)
            arrival.missing_bytes, arrival.moved_bytes = arrival.missing_bytes - arrival.moved_bytes, 0
            if arrival.connection_behind > arrival.patience:
                late.append(call)
        for call in late[:ENDED_PER_CHECK]:
            call.refuse_overloaded("a request has arrived too slowly")

    # ---- responses

    def count_unsent(self, call: Call, size: int) -> None:
        """Count a response that waits for its client, instead of its reservation. Far above the limit, end the call."""
        pool = self.responses
        others = pool.used - pool.reservations.get(call, 0)
        is_too_much = others > 0 and size > pool.reservations.get(call, 0) and others + size > pool.limit * 3 // 2
        if is_too_much:
            call.refuse_overloaded("too many responses wait for their clients")
            return
        pool.reservations.setdefault(call, 0)
        pool.release(call, size)  # sets the reservation to `size`, without waiting for free memory
        if pool.used >= pool.limit:
            self.check_soon()

    def _end_stalled(self, calls: Iterable[Call]) -> None:
        """End the calls of connections that have read nothing of their responses for STALLED_CHECKS checks."""
        unsent: dict[Holder, set[tuple[Call, int]]] = {}
        for call in calls:
            if size := call.unsent_bytes:
                unsent.setdefault(call.holder, set()).add((call, size))
        last_unsent, self._unsent = self._unsent, {}
        for holder, responses in unsent.items():
            last_responses, checks = last_unsent.get(holder, (frozenset(), 0))
            self._unsent[holder] = frozenset(responses), checks + 1 if last_responses <= responses else 1
            if self._unsent[holder][1] >= STALLED_CHECKS:
                holder.slow_until_s = loop_s() + SLOW_S
                for call, _ in responses & last_responses:
                    call.refuse_overloaded("a response has not been taken while the node had no room for more")
