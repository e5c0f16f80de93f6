"""The node's resource budget for connections, shared by all its ports (ADR 60).

It has two parts: the memory of connections that have not authenticated, and the work that connections begin in one turn
of the event loop. Each connection has an account. The budget never reads or writes: it tells a connection when to wait
and when to end. Loop thread only.
"""

import asyncio
import heapq
import itertools
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from typing import Any, cast

from penstock.node.network.accepted_tls import limit_reads, shake_hands
from penstock.node.process.clock import loop_s
from penstock.node.process.log_output import RateLimitedLogger

_log = logging.getLogger("penstock.node.network.budget")

LOGIN_S = 10.0
"""How long a connection may stay without authenticating."""
UNAUTHENTICATED_BYTES = 40 << 20
"""The limit on the memory of all unauthenticated connections together."""
PLAIN_BYTES = 32 << 10  # the overhead that is counted for an unauthenticated connection without TLS
TLS_BYTES = 192 << 10
"""The overhead that is counted for an unauthenticated TLS connection. TLS uses half of that, but allocates 256 KiB
more, which become resident as connections come and go."""
YOUNG_S = 3.0
YOUNG_BYTES = UNAUTHENTICATED_BYTES * 2 // 3
"""A handshake waits while unauthenticated connections younger than YOUNG_S take this much. So clients that all connect
at once do not evict each other."""
LOOK_AGAIN_S = 0.02  # how often waiting handshakes are checked for room
BEGUN_PER_LOOK = 16  # the most handshakes that begin at one such check
TURN_US = 25_000
UNAUTHENTICATED_TURN_US = 4_000
"""The work that connections may begin per turn, in estimated microseconds: authenticated ones, and the others."""
REQUEST_US = 100
"""The estimated work for an ordinary request."""


def _nothing() -> None:
    """Stands for a callback that is not needed."""


class _TurnBudget:
    """The work that may begin in this turn, and the queue of connections that wait for a later one.

    The queue uses start-time fair queuing: the connection that has done the least since the queue formed goes first.
    """

    def __init__(self, limit_us: int) -> None:
        self.limit_us = self.left_us = limit_us
        self.line: list[tuple[int, int, Callable[[], None]]] = []
        """The waiting connections, as a heap ordered by the work that each has done."""
        self.served_us = 0
        """The work of the connection that left the queue last. A newcomer counts as having done slightly more, or a
        stream of newcomers would starve all others."""
        self._arrivals = itertools.count()  # breaks ties in the heap, in FIFO order
        self._is_due = False  # whether `_renew`, which refills the budget, is scheduled

    def wait(self, done_us: int, resume: Callable[[], None]) -> None:
        heapq.heappush(self.line, (max(done_us, self.served_us + REQUEST_US), next(self._arrivals), resume))
        self.renew_soon()

    def renew_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._renew)

    def _renew(self) -> None:
        self._is_due, self.left_us = False, self.limit_us
        try:
            while self.line and self.left_us > 0:
                self.served_us, _, resume = heapq.heappop(self.line)
                resume()
        finally:
            if self.line:
                self.renew_soon()


class NodeBudget:
    """The budget that all ports of a node share."""

    def __init__(self) -> None:
        self.turn = _TurnBudget(TURN_US)
        self.small_turn = _TurnBudget(TURN_US)
        """A separate budget for small socket reads of authenticated clients, so that none waits for large ones."""
        self.unauthenticated_turn = _TurnBudget(UNAUTHENTICATED_TURN_US)
        self.unauthenticated_bytes = 0
        self._unauthenticated: dict[ConnectionAccount, int] = {}
        """The memory that is counted for each unauthenticated connection."""
        self._handshakes: list[tuple[str, asyncio.Future[None]]] = []
        """The waiting handshakes with their addresses, newest last. A timer runs while there are any."""
        self._by_host = Counter[str]()  # the memory of the unauthenticated connections of each address
        self._complaints = RateLimitedLogger(_log)

    async def begin_tls(
        self, connection: socket.socket, protocol: asyncio.BaseProtocol, context: ssl.SSLContext, timeout_s: float
    ) -> None:
        """Begin a protocol over TLS. The handshake counts as a connection that has not authenticated.

        Raises OSError. The calling task is cancelled if the connection must make room.
        """
        account, arrived = ConnectionAccount(self, None, connection.getpeername()[0]), 0

        def on_bytes(size: int) -> None:
            nonlocal arrived
            arrived += size
            account.hold(arrived)

        account.expect_login(cast("Any", asyncio.current_task()).cancel, _nothing)
        try:
            await shake_hands(connection, protocol, context, timeout_s, on_bytes)
        finally:
            account.close()

    def line_up(self, host: str) -> "asyncio.Future[None] | None":
        """Return None if a TLS handshake may begin now, or else a future that is done when it may."""
        if self._room_for_young() > 0:
            return None
        if not self._handshakes:
            asyncio.get_running_loop().call_later(LOOK_AGAIN_S, self._begin_newest)
        self._handshakes.append((host, asyncio.get_running_loop().create_future()))
        return self._handshakes[-1][1]

    def _room_for_young(self) -> int:
        """Return how many more TLS handshakes fit into YOUNG_BYTES."""
        young_since_s = loop_s() - YOUNG_S
        young = sum(size for account, size in self._unauthenticated.items() if account.since_s > young_since_s)
        return (YOUNG_BYTES - young) // TLS_BYTES

    def _begin_newest(self) -> None:
        """Begin handshakes of the addresses with the least memory, newest first: the oldest may be about to give up."""
        self._handshakes = [waiting for waiting in self._handshakes if not waiting[1].done()]
        self._handshakes.sort(key=lambda waiting: -self._by_host[waiting[0]])
        for _ in range(min(self._room_for_young(), BEGUN_PER_LOOK, len(self._handshakes))):
            self._handshakes.pop()[1].set_result(None)
        if self._handshakes:
            asyncio.get_running_loop().call_later(LOOK_AGAIN_S, self._begin_newest)

    def count(self, account: "ConnectionAccount", size: int) -> None:
        """Note the memory of a connection that has not authenticated, and abort connections while there is too much.

        The address that holds the most memory loses a connection: the one with the largest product of size and age. So
        a client that authenticates at once is the last to go.
        """
        self._set(account, size)
        while self.unauthenticated_bytes > UNAUTHENTICATED_BYTES:
            now_s, sizes, by_host = loop_s(), self._unauthenticated, self._by_host
            victim = max(sizes, key=lambda one: (by_host[one.host], sizes[one] * (now_s - one.since_s)))
            self._complaints.say(f"too many connections have not authenticated; ended one from {victim.host}")
            abort = victim.abort
            victim.close()
            abort()

    def forget(self, account: "ConnectionAccount") -> None:
        """Stop counting the memory of a connection."""
        self._set(account, 0)
        del self._unauthenticated[account]
        if not self._by_host[account.host]:
            del self._by_host[account.host]

    def _set(self, account: "ConnectionAccount", size: int) -> None:
        added = size - self._unauthenticated.get(account, 0)
        self._unauthenticated[account] = size
        self._by_host[account.host] += added
        self.unauthenticated_bytes += added


class ConnectionAccount:
    """What one connection takes of the node's budget. A new one counts as authenticated."""

    def __init__(self, budget: NodeBudget, transport: asyncio.BaseTransport | None, host: str = "") -> None:
        """`host` is for a connection that has no transport yet, since its handshake of TLS has only begun."""
        self.host = host if transport is None else str((transport.get_extra_info("peername") or ("",))[0])
        self.is_authenticated = True
        self.since_s = 0.0
        """When the wait for the login began."""
        self.abort: Callable[[], None] = _nothing
        self._budget, self._turn = budget, budget.turn
        self._is_tls = transport is None or transport.get_extra_info("sslcontext") is not None
        self._transport = transport
        self._done_us = self._held = 0  # its work so far, by which the queue is ordered; the bytes given to `hold`
        self._login: asyncio.TimerHandle | None = None
        """Set while the connection's memory counts."""
        self._limit_reads(is_limited=False)

    # ---- before the login

    def expect_login(self, abort: Callable[[], None], expire: Callable[[], None]) -> None:
        """Count the connection as not authenticated, until `authenticated` or `close`.

        `abort` must end it at once and drop what it holds. This method and `hold` of any connection may
        call it. `expire` is called after LOGIN_S; the connection goes on counting if it stays.
        """
        self.close()
        self.is_authenticated, self.abort, self.since_s = False, abort, loop_s()
        self._turn, self._done_us = self._budget.unauthenticated_turn, 0
        self._login = asyncio.get_running_loop().call_later(LOGIN_S, expire)
        self._limit_reads(is_limited=True)
        self._count()

    def hold(self, size: int) -> None:
        """Set the bytes that the connection holds in total, for requests and for unread responses."""
        if self._login is not None and size != self._held:
            self._held = size
            self._count()

    def authenticated(self) -> None:
        """Note that the client has authenticated, or does not need to."""
        if not self.is_authenticated:
            self.close()
            self.is_authenticated, self._turn, self._done_us = True, self._budget.turn, 0
            self._limit_reads(is_limited=False)

    def close(self) -> None:
        """Close the account of a connection that has ended."""
        if self._login is not None:
            self._login.cancel()
            self._login, self.abort = None, _nothing  # avoids a reference cycle that would keep the buffers
            self._budget.forget(self)

    def _count(self) -> None:
        self._budget.count(self, (TLS_BYTES if self._is_tls else PLAIN_BYTES) + self._held)

    def _limit_reads(self, *, is_limited: bool) -> None:
        if self._is_tls and self._transport is not None:
            limit_reads(self._transport, is_limited=is_limited)

    # ---- work

    def for_small_reads(self) -> "ConnectionAccount":
        """Return a second account of a user's connection, for the work of its small reads."""
        account = ConnectionAccount(self._budget, None, self.host)
        account._turn = self._budget.small_turn
        return account

    def may_work(self) -> bool:
        """Return whether this turn has room for more. If not, stop reading and call `wait`."""
        return self._turn.left_us > 0

    def spend(self, cost_us: int) -> None:
        """Count work that has begun."""
        turn = self._turn
        turn.left_us -= cost_us
        if turn.left_us * 4 < turn.limit_us * 3:  # refill only when a quarter is spent: an idle node need not
            turn.renew_soon()
        if turn.line:
            self._done_us = max(self._done_us, turn.served_us) + cost_us

    def wait(self, resume: Callable[[], None]) -> None:
        """Have `resume` called once, in a later turn that has room, also if the connection has ended by then."""
        self._turn.wait(self._done_us, resume)

    async def turn(self, cost_us: int) -> None:
        """Wait until a turn has room, and count work that the caller then begins."""
        if self.may_work():
            self.spend(cost_us)
            return
        granted = asyncio.get_running_loop().create_future()

        def grant() -> None:
            if not granted.done():
                self.spend(cost_us)
                granted.set_result(None)

        self.wait(grant)
        await granted
