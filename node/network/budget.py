"""The node's resource budget for connections, shared by all its ports (ADR 60).

It limits the memory of connections that have not authenticated, the number of quiet ones, and the work that connections
begin in one turn of the event loop. Each connection has an account. A login begins only when it can be promised its
memory, and is then not ended for others. The budget never reads or writes: it tells a connection when to wait and when
to end. Loop thread only.
"""

import asyncio
import heapq
import itertools
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, cast

from penstock.node.network.accepted_tls import (
    SMALL_READ_BYTES,
    STRANGER_READ_BYTES,
    TINY_READ_BYTES,
    TlsTransport,
    shake_hands,
)
from penstock.node.network.refusals import LastingRefusals
from penstock.node.process.clock import loop_s
from penstock.node.process.log_output import RateLimitedLogger

_log = logging.getLogger("penstock.node.network.budget")

LOGIN_S = 10.0
"""How long a connection may stay without authenticating."""
UNAUTHENTICATED_BYTES = 40 << 20
"""The limit on the memory of all unauthenticated connections together, except the quiet ones."""
PLAIN_BYTES = 32 << 10
TLS_BYTES = 64 << 10
"""The overhead that is counted for an unauthenticated connection, without TLS and with it."""
PROMISED_BYTES = 35 << 20
"""The limit on all promises. The rest is left to connections that have none, such as watches of the node's health."""
BEGUN_BYTES = 2 << 20
"""The part of that which new connections leave to those that have finished their handshake."""
OWN_SHARE = 8
"""An address leaves this fraction of what it was promised to other addresses."""
LOOK_AGAIN_S = 0.02  # how often waiting connections are checked against the free memory
BEGUN_PER_LOOK = 16  # the most connections that go on at one such check
TURN_US = 25_000
UNAUTHENTICATED_TURN_US = 4_000
"""The work that connections may begin per turn, in estimated microseconds: authenticated ones, and the others."""
REQUEST_US = 100
"""The estimated work for an ordinary request."""


class Promise(NamedTuple):
    """A connection is not ended for others for this long, unless it takes more than this much memory."""

    size: int
    seconds: float


LOGIN = Promise(TLS_BYTES + (16 << 10), LOGIN_S)
"""The promise for a handshake of TLS, or for a login that takes round trips."""
NO_PROMISE = Promise(0, 0.0)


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

    def __init__(self, most_quiet: int = 0) -> None:
        """`most_quiet` is the limit on quiet connections, or 0 if the ports demand no credentials of clients."""
        self.turn = _TurnBudget(TURN_US)
        self.small_turn = _TurnBudget(TURN_US)
        """A separate budget for small socket reads of authenticated clients, so that none waits for large ones."""
        self.unauthenticated_turn = _TurnBudget(UNAUTHENTICATED_TURN_US)
        self.unauthenticated_bytes = 0
        self.most_quiet, self.quiet_count = most_quiet, 0
        self.refusals = LastingRefusals()
        self._unauthenticated: dict[ConnectionAccount, int] = {}
        """The memory that is counted for each unauthenticated connection."""
        self._by_host = Counter[str]()  # the memory of the unauthenticated connections of each address
        self._quiet: dict[str, dict[ConnectionAccount, None]] = {}  # by address, oldest first
        self._lines: dict[tuple[str, bool], dict[asyncio.Future[None], int]] = {}
        """The connections that wait, with the memory that they need, newest last. The keys are as in `line_up`."""
        self._look: asyncio.TimerHandle | None = None
        self._complaints = RateLimitedLogger(_log)

    async def begin_tls(
        self, connection: socket.socket, protocol: asyncio.BaseProtocol, context: ssl.SSLContext, timeout_s: float
    ) -> None:
        """Begin a protocol over TLS. The handshake counts as a connection that has not authenticated.

        Raises OSError. The calling task is cancelled if the connection must give way to others.
        """
        account = ConnectionAccount(self, None, connection.getpeername()[0])
        account.expect_login(cast("Any", asyncio.current_task()).cancel, _nothing)
        try:
            await shake_hands(connection, protocol, context, timeout_s, account.hold)
        finally:
            account.close()

    # ---- the line for logins

    def line_up(self, host: str, size: int = LOGIN.size, *, has_begun: bool = False) -> asyncio.Future[None] | None:
        """Return None if a login can be promised `size` bytes now, or else a future that is done when it can.

        `has_begun` is for a connection that has finished its handshake. Cancel the future to leave the line.
        """
        key = host, has_begun
        if size <= _promisable_bytes(self._promised(), *key):
            return None
        loop = asyncio.get_running_loop()
        self._look = self._look or loop.call_later(LOOK_AGAIN_S, self._admit)
        granted = loop.create_future()
        granted.add_done_callback(partial(self._leave_line, key))
        self._lines.setdefault(key, {})[granted] = size
        return granted

    def _leave_line(self, key: tuple[str, bool], granted: asyncio.Future[None]) -> None:
        del self._lines[key][granted]
        if not self._lines[key]:
            del self._lines[key]

    def _promised(self) -> Counter[str]:
        """Return the memory that is promised to each address."""
        now_s, promised = loop_s(), Counter[str]()
        for account in self._unauthenticated:
            if now_s < account.promised_until_s:
                promised[account.host] += account.promised_bytes
        return promised

    def _admit(self) -> None:
        """Let some go on: the addresses with the least first, and of each the newest, as the oldest may give up."""
        self._look = asyncio.get_running_loop().call_later(LOOK_AGAIN_S, self._admit) if self._lines else None
        promised, left = self._promised(), BEGUN_PER_LOOK
        for key in heapq.nsmallest(left, reversed(self._lines), key=lambda key: (promised[key[0]], not key[1])):
            for granted, size in reversed(self._lines[key].items()):
                if not left or size > _promisable_bytes(promised, *key):
                    self.refusals.note(f"new connections from {key[0]} wait for room to log in", loop_s())
                    break
                if not granted.done():
                    granted.set_result(None)
                    promised[key[0]] += size
                    left -= 1

    # ---- the memory of logins

    def count(self, account: ConnectionAccount, size: int) -> None:
        """Note the memory of a connection that has not authenticated, and abort connections while there is too much.

        Those within their promise are the last to go. Of the others, the address that holds the most memory loses a
        connection: the one with the largest product of size and age.
        """
        self._set(account, size)
        while self.unauthenticated_bytes > UNAUTHENTICATED_BYTES:
            victim = max(self._unauthenticated, key=partial(self._rank, loop_s()))
            self._end(victim, "too many connections have not authenticated")

    def _rank(self, now_s: float, account: ConnectionAccount) -> tuple[bool, int, float]:
        size = self._unauthenticated[account]
        is_beyond = size > account.promised_bytes or now_s >= account.promised_until_s
        return is_beyond, self._by_host[account.host], size * (now_s - account.since_s)

    def _end(self, victim: ConnectionAccount, why: str) -> None:
        self._complaints.say(text := f"{why}; ended one from {victim.host}")
        self.refusals.note(text, loop_s())
        abort = victim.abort
        victim.close()
        abort()

    def forget(self, account: ConnectionAccount) -> None:
        """Stop counting the memory of a connection."""
        self._set(account, 0)
        del self._unauthenticated[account]
        if not self._by_host[account.host]:
            del self._by_host[account.host]

    def _set(self, account: ConnectionAccount, size: int) -> None:
        added = size - self._unauthenticated.get(account, 0)
        self._unauthenticated[account] = size
        self._by_host[account.host] += added
        self.unauthenticated_bytes += added

    # ---- quiet connections

    def count_quiet(self, account: ConnectionAccount) -> None:
        """Note a quiet connection. If there are too many, the address with the most loses its oldest."""
        self._quiet.setdefault(account.host, {})[account] = None
        self.quiet_count += 1
        if self.quiet_count > self.most_quiet:
            most = max(self._quiet.values(), key=len)
            self._end(next(iter(most)), f"more than {self.most_quiet} connections of gRPC have made no call")

    def forget_quiet(self, account: ConnectionAccount) -> None:
        """Stop counting a connection as quiet, if it is."""
        if account in (accounts := self._quiet.get(account.host, {})):
            del accounts[account]
            self.quiet_count -= 1
            if not accounts:
                del self._quiet[account.host]


def _promisable_bytes(promised: Counter[str], host: str, has_begun: bool) -> int:
    """Return how much more memory can be promised to a connection."""
    return PROMISED_BYTES - promised.total() - promised[host] // OWN_SHARE - (0 if has_begun else BEGUN_BYTES)


class ConnectionAccount:
    """What one connection takes of the node's budget. A new one counts as authenticated."""

    def __init__(self, budget: NodeBudget, transport: asyncio.BaseTransport | None, host: str = "") -> None:
        """`host` is for a connection that has no transport yet, since its handshake of TLS has only begun."""
        self.host = host if transport is None else str((transport.get_extra_info("peername") or ("",))[0])
        self.is_authenticated = True
        self.since_s = 0.0
        """When the wait for the login began."""
        self.promised_bytes, self.promised_until_s = 0, 0.0
        self.abort: Callable[[], None] = _nothing
        self._budget, self._turn = budget, budget.turn
        self._is_tls = transport is None or transport.get_extra_info("sslcontext") is not None
        self._transport = transport
        self._done_us = self._held = 0  # its work so far, by which the queue is ordered; the bytes given to `hold`
        self._login: asyncio.TimerHandle | None = None
        """Set while the connection's memory counts."""
        self._limit_reads(SMALL_READ_BYTES)

    # ---- before the login

    def expect_login(self, abort: Callable[[], None], expire: Callable[[], None], promise: Promise = LOGIN) -> None:
        """Count the connection as not authenticated, until `authenticated` or `close`.

        `abort` must end it at once and drop what it holds. This method and `hold` of any connection may
        call it. `expire` is called after LOGIN_S; the connection goes on counting if it stays.
        """
        self.close()
        self.is_authenticated, self.abort, self.since_s = False, abort, loop_s()
        self._turn, self._done_us = self._budget.unauthenticated_turn, 0
        self._login = asyncio.get_running_loop().call_later(LOGIN_S, expire)
        self.promised_bytes, self.promised_until_s = promise.size, self.since_s + promise.seconds
        self._limit_reads(STRANGER_READ_BYTES)
        self._count()

    def keep_quiet(self, abort: Callable[[], None]) -> None:
        """Count a new connection as quiet, until `close`: it holds next to nothing, and may stay without a login."""
        self.is_authenticated, self.abort, self._turn = False, abort, self._budget.unauthenticated_turn
        self._limit_reads(TINY_READ_BYTES)
        self._budget.count_quiet(self)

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
            self._limit_reads(SMALL_READ_BYTES)

    def close(self) -> None:
        """Close the account of a connection that has ended."""
        self.abort = _nothing  # avoids a reference cycle that would keep the buffers
        self._budget.forget_quiet(self)
        if self._login is not None:
            self._login.cancel()
            self._login = None
            self._budget.forget(self)

    def _count(self) -> None:
        self._budget.count(self, (TLS_BYTES if self._is_tls else PLAIN_BYTES) + self._held)

    def _limit_reads(self, size: int) -> None:
        if isinstance(self._transport, TlsTransport):
            self._transport.limit_reads(size, may_grow=self.is_authenticated)

    # ---- work

    def for_small_reads(self) -> ConnectionAccount:
        """Return a second account of a user's connection, for the work of its small reads."""
        account = ConnectionAccount(self._budget, None, self.host)
        account._turn = self._budget.small_turn
        return account

    def may_work(self) -> bool:
        """Return whether this turn has time for more. If not, stop reading and call `wait`."""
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
        """Have `resume` called once, in a later turn that has time left, also if the connection has ended by then."""
        self._turn.wait(self._done_us, resume)

    async def turn(self, cost_us: int) -> None:
        """Wait until a turn has time left, and count work that the caller then begins."""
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
