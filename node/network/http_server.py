"""The HTTP server of the console, the schema registry and the metrics: a listener, and its kinds of connections.

It owns the limits of time, size and number that keep slow or greedy clients from holding a node's memory or its event
loop. Until a connection has authenticated, all that it keeps counts in the node's budget; afterwards, its large bodies
count in `HttpMemory`. It knows nothing of what is served. Loop thread only.
"""

import asyncio
import contextlib
import logging
import socket
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from http import HTTPStatus
from typing import NamedTuple, cast
from weakref import WeakKeyDictionary

import h11

from penstock.node.network.accepted_tls import SMALL_READ_BYTES, TlsTransport
from penstock.node.network.budget import NO_PROMISE, REQUEST_US, ConnectionAccount, NodeBudget
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.network.tls.port import ListeningPort, open_port
from penstock.node.network.tls.subject import lacks_certificate, subject_of_connection
from penstock.node.process.clock import loop_s
from penstock.node.settings.config import Endpoint
from penstock.protocol.address import unmapped
from penstock.protocol.bearer import MAX_HEADERS_BYTES

# ---- the memory of a node's HTTP ports

FREE_BYTES = 64 << 10
"""A request or a response that takes no more memory than this needs no reservation."""
MAX_HELD_BYTES = 96 << 20
"""The limit on the memory of all larger requests and responses of authenticated clients."""
LARGE_BYTES = 1 << 20
"""Requests and responses above this size must leave a quarter of that memory to the others."""
MAX_PAGES_BYTES = 16 << 20
"""The limit on the size of the distinct pages that are being sent. Two pages are always allowed."""
MEMORY_WAIT_S = 20.0
"""The longest wait for memory."""
LOOK_S = 0.1
"""How often a connection that waits for memory checks again."""


class HttpMemory:
    """The memory that requests and responses take at all HTTP ports of a node."""

    def __init__(self) -> None:
        self.size = 0
        self._held: dict[HttpConnection, int] = {}  # each connection's reservation; `size` is their sum
        self._pages: dict[HttpConnection, bytes] = {}  # the *page* (a body such as the metrics) that each is sending
        self._looked_s = float("-inf")

    def take(self, connection: HttpConnection, size: int, *, is_due: bool = False) -> bool:
        """Change a connection's reservation to `size` if it fits. If not, end the connections that stall.

        With `is_due` (a ready response), twice the limit may be used. A connection that is alone may keep any size.
        """
        reserved = self._held.get(connection, 0)
        limit = 2 * MAX_HELD_BYTES if is_due else MAX_HELD_BYTES if size <= LARGE_BYTES else MAX_HELD_BYTES * 3 // 4
        if size <= FREE_BYTES:
            self.size -= self._held.pop(connection, 0)
        elif size <= reserved or self.size == reserved or self.size - reserved + size <= limit:
            self._held[connection] = size
            self.size += size - reserved
        else:
            self._end_stalled()
            return False
        return True

    def share(self, connection: HttpConnection, page: bytes) -> None:
        """Count a page that several connections may share. Above the limit, abort those that send the oldest page."""
        if len(page) > FREE_BYTES:
            self._pages[connection] = page
            pages = list({id(one): one for one in self._pages.values()}.values())
            while len(pages) > 2 and sum(map(len, pages)) > MAX_PAGES_BYTES:
                oldest = pages.pop(0)
                for slow in [other for other, one in self._pages.items() if one is oldest]:
                    del self._pages[slow]
                    slow.abort()

    def release(self, connection: HttpConnection) -> None:
        """Release all memory that a connection holds."""
        self.take(connection, 0)
        self._pages.pop(connection, None)

    def _end_stalled(self) -> None:
        if loop_s() - self._looked_s >= LOOK_S:
            self._looked_s = loop_s()
            for connection in self._held:
                if connection.is_stalled():
                    connection.abort()


_memories = WeakKeyDictionary[NodeBudget, HttpMemory]()
"""The HttpMemory of each budget: ports that share a budget share their memory too."""

# ---- connections

IDLE_S = 90.0
"""A connection without a request for this long is closed."""
CLOSE_S = 10.0
"""How long a connection that is closed waits until the client has taken its answer."""
HEAD_S = 10.0
"""The time limit for a request's head (its request line and headers), from the first byte on. Before a login, the body
has this limit too."""
BODY_S = 30.0  # the time limit for a request's body
SEND_S = 30.0
"""Longest time in which a client must take an answer, or an item of a list."""
STALL_S = 2.0
LEAST_BYTES_PER_S = 64 << 10
"""A client stalls when it is STALL_S behind this rate. It is then disconnected if others need its memory."""
MAX_HEAD_BYTES = MAX_HEADERS_BYTES
"""Enough for the largest token, and for a subject of 1,000 characters, which has up to 12,000 when it is escaped."""
MAX_HEAD_LINES = 200
MAX_BLANKS = 32
"""The most consecutive spaces and tabs in a head. The time that h11 takes can be quadratic in their number."""
MAX_REFUSED_BYTES = 64 * 1024 * 1024
"""Up to this much of a refused request is read and dropped, so that the client sees the answer."""
MAX_SHOWN = 200
"""How many characters of a request an error may quote."""
SOCKET_BYTES = 64 << 10
"""The size of the socket's receive and send buffers."""
_PIECE = 16 << 10  # the most bytes that are parsed or written at a time
_COPIES = 3
"""How many copies of a head are in memory while its request is served."""
_PREPAID_US = 400
"""This much work is charged to the budget in advance, so that an ordinary request waits for only one loop turn."""
_LINE_US = 10  # the estimated work to read one line, in microseconds


class HttpConnection(asyncio.Protocol, ABC):
    """One HTTP connection, which reads the heads of requests and gives up on slow clients. `run` ends with it."""

    def __init__(self, listener: HttpListener) -> None:
        self._listener = listener
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        self.is_idle = False
        """Whether there is no request."""
        self.task: asyncio.Task[None] | None = None
        """The task that runs the connection. The listener sets it."""
        self._unread = bytearray()
        self._parsed = self._prepaid_us = 0  # this request's bytes given to h11; work paid in advance (see `_pay`)
        # In order: no more input comes; the transport is lost; its write buffer is full; the login timeout has passed.
        self._is_read_out = self._is_lost = self._is_full = self._is_late = False
        self._change: asyncio.Future[None] | None = None
        """Set while the connection waits for its client."""
        # `_patience_s` is how much longer the client may keep the connection waiting before it counts as stalled.
        self._waits_since_s, self._patience_s = 0.0, STALL_S

    # ---- the transport's events

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the buffers below this connection small, and ask the listener to serve it."""
        self._transport = cast("asyncio.Transport", transport)
        self.host = unmapped(str((transport.get_extra_info("peername") or ("",))[0]))
        """The client's address."""
        self._subject = subject_of_connection(transport)
        self._has_tls = transport.get_extra_info("ssl_object") is not None
        self._account = ConnectionAccount(self._listener.budget, transport)
        _limit_buffers(self._transport)
        self._listener.accept(self)

    def data_received(self, data: bytes) -> None:
        """Buffer the bytes, and pause reading if too many are unread."""
        self._unread += data
        if len(self._unread) > _PIECE and not self._transport.is_closing():
            self._transport.pause_reading()
        self._on_change()

    def eof_received(self) -> bool:
        """Keep the connection half open to answer the received requests, unless it uses TLS."""
        self._is_read_out = True
        self._on_change()
        return not self._has_tls

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002  asyncio names it
        """Drop the pending input, whose answer could no longer be sent."""
        self._is_read_out = self._is_lost = True
        self._unread.clear()
        self._on_change()

    def pause_writing(self) -> None:
        """Send nothing more for now."""
        self._is_full = True
        self._count()

    def resume_writing(self) -> None:
        """Go on sending."""
        self._is_full = False
        self._on_change()

    def _on_change(self) -> None:
        self._count()
        if self._change is not None and not self._change.done():
            self._change.set_result(None)

    def _count(self) -> None:
        self._account.hold(len(self._unread) + _COPIES * self._parsed + (2 * SOCKET_BYTES if self._is_full else 0))

    async def _client(self) -> None:
        """Wait until the client has done something."""
        self._change, self._waits_since_s = asyncio.get_running_loop().create_future(), loop_s()
        try:
            await self._change
        finally:
            self._change = None
            self._patience_s -= loop_s() - self._waits_since_s

    # ---- the connection's lifecycle

    def expect_login(self) -> None:
        """Count the connection as unauthenticated in the node's budget, which may then end it."""
        self._account.expect_login(self.abort, self._expire)

    async def run(self, pause_s: float) -> None:
        """Wait `pause_s`, and then answer requests until the client or an error ends the connection."""
        with contextlib.suppress(OSError, TimeoutError, h11.LocalProtocolError):  # OSError: the client is gone
            if pause_s:
                await asyncio.sleep(pause_s)
            while await self._exchange() and not self._is_late:
                self._http.start_next_cycle()
                self._listener.memory.release(self)
                self._parsed = 0
                self._count()
            self.close()
            async with asyncio.timeout(CLOSE_S):
                while not self._is_lost:
                    await self._client()

    def close(self) -> None:
        """Close the connection after what was answered is sent. Until then it counts as one without a login."""
        self.is_idle, self._is_read_out = False, True
        self._listener.leave(self)
        if not self._transport.is_closing():
            self._transport.close()
            self._account.expect_login(self.abort, self.abort, NO_PROMISE)
        self._on_change()

    def abort(self) -> None:
        """End the connection and its request at once."""
        self.is_idle = False
        self._listener.leave(self)
        self._account.close()
        self._transport.abort()
        self._unread.clear()
        if self.task is not None:
            self.task.cancel()

    def on_ended(self) -> None:
        """Clean up after the task has ended. Leave no reference cycle, since a node seldom collects its garbage."""
        self.task = None
        self.abort()
        self._listener.memory.release(self)

    def is_stalled(self) -> bool:
        """Whether the client keeps the connection waiting for too long."""
        return self._change is not None and loop_s() - self._waits_since_s > self._patience_s

    def _expire(self) -> None:
        """Handle the login timeout. A request that has begun may still bring a login."""
        self._is_late = True
        if self.is_idle:
            self.close()

    @abstractmethod
    async def _exchange(self) -> bool:
        """Answer one request. Return whether there may be another."""

    async def _pay(self, cost_us: int) -> None:
        """Wait until the node has time for work that the caller then does."""
        self._prepaid_us -= cost_us
        if self._prepaid_us < 0:
            owed_us, self._prepaid_us = -self._prepaid_us, _PREPAID_US
            await self._account.turn(owed_us + _PREPAID_US)

    def _moved(self, size: int) -> None:
        """Credit the client with the waiting time that it has earned by sending or reading `size` bytes."""
        self._patience_s = min(STALL_S, self._patience_s + size / LEAST_BYTES_PER_S)

    # ---- receiving

    async def _head(self) -> h11.Request | None:
        """Return the request line and headers of the next request, or None if no request follows."""
        if not self._unread and not self._is_read_out:
            self.is_idle = True
            async with asyncio.timeout(HEAD_S if self._is_late else IDLE_S):
                while not self._unread and not self._is_read_out:
                    await self._client()
            self.is_idle = False
        self._patience_s = STALL_S
        async with asyncio.timeout(HEAD_S):
            event = await self._event()
        await self._pay(REQUEST_US)
        return event if isinstance(event, h11.Request) else None

    async def _event(self, left: int = 0) -> object:
        """Return h11's next event. The next `left` bytes are known to belong to a body.

        h11 gets anything else a line at a time. So a head, or the frame of a chunk, is checked before h11 parses it.
        """
        data, lines, tail = b"", 0, b""
        while (event := self._http.next_event()) is h11.NEED_DATA:
            lines += data.endswith(b"\n")
            tail = tail[-MAX_BLANKS:] + data.replace(b"\t", b" ")
            if lines > MAX_HEAD_LINES or b" " * (MAX_BLANKS + 1) in tail:
                raise h11.RemoteProtocolError("it has too many headers, or too many spaces in a row", 431)
            await self._pay(len(data) // 8)  # the estimated microseconds that h11 takes to parse it
            data = await self._read(left)
            self._http.receive_data(data)
            self._parsed += len(data)
            self._count()
        return event

    async def _read(self, size: int) -> bytes:
        """Return at most `size` bytes, or at most a line if it is 0. Returns nothing at the client's EOF."""
        while not self._unread and not self._is_read_out:
            await self._client()
        await self._pay(_LINE_US + min(size, _PIECE) // 1_000)
        size = min(size or self._unread.find(b"\n", 0, _PIECE) + 1 or _PIECE, _PIECE)
        data = bytes(self._unread[:size])
        del self._unread[:size]
        if not self._unread and not self._transport.is_closing() and not self._is_read_out:
            self._transport.resume_reading()
        self._moved(len(data))
        return data

    def _body_s(self) -> float:
        return BODY_S if self._account.is_authenticated else min(BODY_S, HEAD_S)

    async def _drop_body(self) -> None:
        """Read the rest of a refused request. Otherwise the client may get a reset instead of the answer."""
        if self._transport.can_write_eof() and not self._transport.is_closing():  # TLS cannot be half closed
            self._transport.write_eof()
        dropped = 0
        async with asyncio.timeout(self._body_s()):
            while dropped < MAX_REFUSED_BYTES and (data := await self._read(_PIECE)):
                dropped += len(data)

    # ---- sending

    def _put(self, event: h11.Event) -> None:
        if self._transport.is_closing():
            raise ConnectionResetError("the connection is closed")
        self._transport.write(self._http.send(event) or b"")

    async def _write(self, body: bytes) -> None:
        """Send a body or a part of it, in pieces: the transport would keep a copy of what the client does not take."""
        self._patience_s = STALL_S
        async with asyncio.timeout(SEND_S):
            for at in range(0, len(body), _PIECE):
                await self._pay(2 * _LINE_US)
                self._put(h11.Data(data=body[at : at + _PIECE]))
                self._moved(_PIECE)
                await self._drain()

    async def _finish(self) -> None:
        self._put(h11.EndOfMessage())
        async with asyncio.timeout(SEND_S):
            await self._drain()

    async def _drain(self) -> None:
        while self._is_full and not self._is_lost:
            await self._client()


def _limit_reads(transport: asyncio.Transport) -> None:
    if isinstance(transport, TlsTransport):
        transport.limit_reads(SMALL_READ_BYTES)


def _limit_buffers(transport: asyncio.Transport) -> None:
    transport.set_write_buffer_limits(_PIECE)
    _limit_reads(transport)
    if (connection := transport.get_extra_info("socket")) is not None:
        with contextlib.suppress(OSError):  # the client is gone
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BYTES)
            if hasattr(socket, "TCP_NOTSENT_LOWAT"):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, SOCKET_BYTES)


# ---- connections with logins and bodies

MAX_BODY_BYTES = 2 * 1024 * 1024
"""The largest body: enough for a schema of 1 MiB that is escaped as a JSON string."""
SMALL_BODY_BYTES = 36 * 1024
"""The largest body of requests without schemas or records: enough for a login with the largest token."""
HANDLER_US = 2_000
MAX_PARSING_US = 30_000
"""The estimated work to handle a user's request, which may list the whole cluster, and to parse the largest body."""


def parsed_bytes(size: int) -> int:
    """Return the most memory that a body of JSON takes: its texts at four bytes a character, and its other values."""
    return 6 * size + min(50 * size, 8 << 20)


class BodyTooLargeError(Exception):
    """A request whose body is too large for its route."""

    def __init__(self, most: int) -> None:
        super().__init__(f"the request has more than {most} bytes")


class NoCapacityError(Exception):
    """Raised when a request gets no memory or no connection slot. The request has had no effect."""

    def __init__(self, what: str) -> None:
        super().__init__(f"this node has too many {what} at the moment; nothing was done, try again")


class HttpBodyConnection(HttpConnection):
    """An HTTP connection whose clients log in, and send and get bodies within the limits of the node."""

    async def _admit(self) -> None:
        """Admit a client that may use the port, before its request is served. Raises NoCapacityError."""
        if not self._listener.demand_slot(self):
            raise NoCapacityError("connections")
        self._is_late = False
        if not self._account.is_authenticated:
            self._account.authenticated()
            _limit_reads(self._transport)  # `authenticated` lifts this limit; keep it
        await self._pay(HANDLER_US)

    async def _body(self, headers: Mapping[str, str], most: int, work_bytes: int = 0) -> bytes:
        """Read the body of a request, and wait for the time to parse it. Raises BodyTooLargeError and NoCapacityError.

        Memory is reserved as soon as the body is not small, or at once if the handler needs `work_bytes`.
        """
        size = 0 if "transfer-encoding" in headers else int(headers.get("content-length", "0"))
        if size > most:
            raise BodyTooLargeError(most)
        if has_reserved := work_bytes > 0:
            await self._reserve(work_bytes + parsed_bytes(size or most))
        if self._http.they_are_waiting_for_100_continue:
            self._put(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        async with asyncio.timeout(self._body_s()):
            while isinstance(event := await self._event(max(0, size - len(body))), h11.Data):
                body += event.data
                if len(body) > most:
                    raise BodyTooLargeError(most)
                if not has_reserved and parsed_bytes(len(body)) > FREE_BYTES:
                    await self._reserve(parsed_bytes(size or most))
                    has_reserved = True
        if not isinstance(event, h11.EndOfMessage):
            raise ConnectionResetError("the client left in the middle of a request")
        await self._pay(min(len(body), MAX_PARSING_US))
        return bytes(body)

    def _take(self, size: int, *, is_due: bool = False) -> bool:
        """Reserve memory. Unauthenticated clients reserve none: their small bodies count in the node's budget."""
        return not self._account.is_authenticated or self._listener.memory.take(self, size, is_due=is_due)

    async def _reserve(self, size: int) -> None:
        """Wait until the connection's reservation can be changed to `size`. Raises NoCapacityError."""
        ends_s = loop_s() + MEMORY_WAIT_S
        while not self._take(size):
            if self._is_lost or loop_s() >= ends_s:
                raise NoCapacityError("large requests and responses")
            self._take(0)
            await asyncio.sleep(LOOK_S)
        self._patience_s = STALL_S

    async def _fitting(self, make: Callable[[], Awaitable[bytes]]) -> bytes:
        """Make a response body. If there is no memory for it, drop it, wait for memory, and make it again.

        Raises NoCapacityError. `make` must change nothing.
        """
        body = await make()
        if self._take(size := len(body)):
            return body
        del body
        await self._reserve(size)
        await self._pay(size // 100)  # the estimated microseconds to make it again
        return await make()

    async def _write(self, body: bytes) -> None:
        if not self._take(len(body), is_due=True):
            raise ConnectionResetError("there is no room for the response")
        await super()._write(body)


def not_valid(error: h11.RemoteProtocolError) -> str:
    """Return what a client is told of a request that is not HTTP."""
    return f"the request is not valid: {str(error)[:MAX_SHOWN]}"


# ---- connections for pages

_log = logging.getLogger(__name__)


class HttpPage(NamedTuple):
    """The status and body with which a page is answered."""

    status: int
    body: bytes
    media_type: str = "text/plain; charset=utf-8"


type Routes = Mapping[str, Callable[[str], Awaitable[HttpPage]]]
"""The function that renders the page of each path. Its argument is the start of the request's `Accept` header."""
type PageGuard = Callable[[str, str, str | None], Awaitable[HttpPage | None]]
"""Takes a client's address, Authorization header and certificate's subject. Returns the refusal, or None."""
MAX_ACCEPT = 1_000


class HttpPageConnection(HttpConnection):
    """An HTTP connection that serves the pages of these routes. Requests have no parameters and no body.

    Clients with TLS must have shown a certificate for the paths in `certified`, and a path in `guards` is served only
    if its guard agrees. The connection always counts in the node's budget. It is kept after an answer only if the port
    has a slot for it (see HttpLimits).
    """

    def __init__(
        self,
        routes: Routes,
        listener: HttpListener,
        certified: Collection[str] = (),
        guards: Mapping[str, PageGuard] | None = None,
    ) -> None:
        super().__init__(listener)
        self._routes = routes
        self._certified = certified
        self._guards = guards or {}
        self._is_kept = False

    def _expire(self) -> None:
        if not self._is_kept:
            super()._expire()

    async def _exchange(self) -> bool:
        method = b"GET"
        try:
            head = await self._head()
            if head is None:
                return False
            self._account.since_s = loop_s()  # the budget ends the oldest connections first; restart the age
            method = head.method
            page = await self._page(head)
            self._is_kept = isinstance(self._http.next_event(), h11.EndOfMessage) and self._listener.give_slot(self)
        except h11.RemoteProtocolError as error:
            page, self._is_kept = HttpPage(error.error_status_hint, f"{not_valid(error)}\n".encode()), False
        await self._send(page, is_last=self._is_late or not self._is_kept, has_body=method != b"HEAD")
        if self._http.their_state not in {h11.DONE, h11.MUST_CLOSE}:
            await self._drop_body()
        return self._http.our_state is h11.DONE

    async def _page(self, head: h11.Request) -> HttpPage:
        path = head.target.partition(b"?")[0].decode("ascii")
        make = self._routes.get(path)
        if make is None:
            return HttpPage(404, f"there is no {path[:MAX_SHOWN]}, only {', '.join(self._routes)}\n".encode())
        if head.method not in {b"GET", b"HEAD"}:
            return HttpPage(405, b"use GET\n")
        if path in self._certified and lacks_certificate(self._transport):
            return HttpPage(
                403, b"show a certificate: the node's setting security.tls.client_certificates asks for it\n"
            )
        accept, authorization = (
            b",".join(value for name, value in head.headers if name == wanted).decode("latin-1")
            for wanted in (b"accept", b"authorization")
        )
        try:
            if (guard := self._guards.get(path)) and (refusal := await guard(self.host, authorization, self._subject)):
                return refusal
            return await make(accept[:MAX_ACCEPT])
        except Exception:  # noqa: BLE001  the boundary: every error is answered and logged
            _log.exception("unexpected error in the page %s", path)
            return HttpPage(500, b"internal error; see the node's log for details\n")

    async def _send(self, page: HttpPage, *, is_last: bool, has_body: bool) -> None:
        headers = [("content-type", page.media_type), ("content-length", str(len(page.body)))]
        headers += [("cache-control", "no-store"), *([("connection", "close")] if is_last else [])]
        headers += [("www-authenticate", 'Basic realm="penstock"')] * (page.status == HTTPStatus.UNAUTHORIZED)
        self._put(h11.Response(status_code=page.status, headers=headers))
        if has_body:
            self._listener.memory.share(self, page.body)
            await self._write(page.body)
        await self._finish()


# ---- the listener

type Connect = Callable[[HttpListener], HttpConnection]
type Admit = Callable[[str, Iterable[str]], float | None]
"""Takes a new connection's address and those of the others. Returns its delay in seconds, or None to refuse it."""


def everybody(host: str, connected: Iterable[str]) -> float:
    """Let every address in at once."""
    del host, connected
    return 0.0


class HttpLimits(NamedTuple):
    """Who may connect to a port, and how many."""

    slots: int
    """The maximum number of logged-in connections. Others count only in the budget, so they cannot block a slot."""
    budget: NodeBudget | None = None
    """The node's budget. With None, the port has its own."""
    is_open: bool = False
    """Whether the node has no access control, so that each connection counts as logged in from its start."""
    admit: Admit = everybody


class HttpListener:
    """A port for HTTP, which limits its connections and ends them when the node stops. `connect` makes one."""

    def __init__(self, connect: Connect, address: Endpoint, tls: ClientListenerTls | None, limits: HttpLimits) -> None:
        self._connect = connect
        self._address = address
        self._tls = tls
        self.limits = limits
        self.budget = limits.budget or NodeBudget()
        self.memory = _memories.setdefault(self.budget, HttpMemory())
        self._connections: dict[asyncio.Task[None], HttpConnection] = {}
        self._slot_holders: dict[HttpConnection, None] = {}
        """The connections that have a slot, oldest first."""
        self._port: ListeningPort | None = None

    @property
    def url(self) -> str:
        """The listener's address."""
        return f"{'http' if self._tls is None else 'https'}://{self._address}"

    async def start(self) -> None:
        """Open the port. Raises OSError."""
        self._port = await open_port(self._address, lambda: self._connect(self), self._tls, budget=self.budget)

    async def stop(self, grace_s: float) -> None:
        """Close the port, and each connection when its request is answered, at the latest after `grace_s`."""
        if self._port is not None:
            self._port.close()
        for connection in self._connections.values():
            if connection.is_idle:
                connection.close()
        if self._connections:
            _, unfinished = await asyncio.wait(self._connections, timeout=grace_s)
            for task in unfinished:
                task.cancel()
            await asyncio.gather(*unfinished, return_exceptions=True)

    def accept(self, connection: HttpConnection) -> None:
        """Serve a new connection, or end it."""
        limits = self.limits
        pause_s = limits.admit(connection.host, (other.host for other in self._connections.values()))
        if pause_s is None or (limits.is_open and not self.demand_slot(connection)):
            connection.on_ended()
            return
        connection.task = asyncio.get_running_loop().create_task(connection.run(pause_s))
        self._connections[connection.task] = connection
        connection.task.add_done_callback(lambda task: self._connections.pop(task).on_ended())
        if not limits.is_open:
            connection.expect_login()

    def give_slot(self, connection: HttpConnection) -> bool:
        """Try to give a connection a slot. If necessary, the oldest idle or else stalled one is ended for it."""
        if connection not in self._slot_holders and len(self._slot_holders) >= self.limits.slots:
            if unused := next((one for one in self._slot_holders if one.is_idle), None):
                unused.close()
            elif stalled := next((one for one in self._slot_holders if one.is_stalled()), None):
                stalled.abort()
            else:
                return False
        self._slot_holders[connection] = None
        return True

    def demand_slot(self, connection: HttpConnection) -> bool:
        """Call `give_slot` for a connection that is refused without one, and note a refusal."""
        if not (has_slot := self.give_slot(connection)):
            self.budget.refusals.note(f"all {self.limits.slots} connections to {self.url} are busy", loop_s())
        return has_slot

    def leave(self, connection: HttpConnection) -> None:
        """Free a connection's slot."""
        self._slot_holders.pop(connection, None)
