"""A listening port, with TLS or without: its sockets, and each connection until its handshake is done."""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, cast

from penstock._system import peer_has_closed
from penstock.node.network.budget import NodeBudget
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.network.tls.protocol_detection import DetectedProtocol, opening_of
from penstock.node.process.clock import loop_s
from penstock.node.process.log_output import RateLimitedLogger
from penstock.node.settings.config import Endpoint
from penstock.protocol.address import Address, unmapped
from penstock.protocol.connecting import tls_reason

# ---- sockets
#
# On `[::]` the sockets serve both IPv4 and IPv6, as gRPC's do, or only IPv4 where there is no IPv6.

BACKLOG = 1_024


def listening_sockets(address: Address) -> list[socket.socket]:
    """Bind the port at all addresses of a host. The sockets do not block. Raises OSError."""
    is_ipv6_wildcard = address.is_wildcard and ":" in address.host
    is_dual_stack = is_ipv6_wildcard and socket.has_dualstack_ipv6()
    host = "0.0.0.0" if is_ipv6_wildcard and not is_dual_stack else address.host  # noqa: S104  the setting asks for all addresses
    address_infos = socket.getaddrinfo(host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    ports: list[socket.socket] = []
    try:
        for family, sockaddr in dict.fromkeys((family, sockaddr) for family, _, _, _, sockaddr in address_infos):
            if family == socket.AF_INET6 and len(address_infos) > 1 and not _has_ipv6():
                continue  # `localhost` has this address even where IPv6 is turned off
            ports.append(socket.create_server(sockaddr, family=family, backlog=BACKLOG, dualstack_ipv6=is_dual_stack))
            ports[-1].settimeout(0)
    except OSError:
        for port in ports:
            port.close()
        raise
    if not ports:
        raise OSError(f"{address.host} has only IPv6 addresses, and this machine has no IPv6")
    return ports


def _has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


# ---- accepting
#
# Connections that have not sent anything yet, or whose handshake is not done, are limited in number and time. Above
# that number, new connections wait, and the oldest silent one is closed for them after LEAST_OPENING_S. So silent
# clients keep nobody out for long. If many clients connect at once, only some handshakes begin in each turn of the
# event loop, because each takes milliseconds. The newest connections begin first, and those whose client has given up
# get no handshake. The reason is that clients reconnect after a timeout: in a long FIFO queue, the first one would
# always be about to give up, and no client would ever get in.

_log = logging.getLogger(__name__)

MAX_BEGINNING = 500
MAX_IN_LINE = 2_000
"""So many more may wait for memory in the budget. Only there can other addresses go first, not in the backlog."""
BEGUN_PER_TURN = 16
"""How many connections begin per turn. A busy node has about ten turns a second, and clients wait for 2 s."""
OPENING_S = 10.0
"""The longest wait for the client's first message."""
LEAST_OPENING_S = 3.0
"""A client has at least this time, also while others wait: its first message may be on its way."""
ACCEPT_AGAIN_S = 0.1
"""Pause after an error, such as too many open files."""
MAX_HELLO_BYTES = 5 + (1 << 14)
"""The largest record of TLS."""
LOOK_AGAIN_S = 0.01
"""Pause while the rest of a client's first message is on its way."""

type Serve = Callable[[socket.socket, DetectedProtocol], Awaitable[None]]


class ConnectionAcceptor:
    """An acceptor that peeks at the first bytes of each connection before it hands it on. Loop thread only."""

    def __init__(self, endpoint: Endpoint, serve: Serve, budget: NodeBudget | None = None) -> None:
        """Bind the port. Clients can connect, but are served from `start` on. Raises OSError.

        `serve` gets a connection from which nothing was read, and returns once its handshake is done and its protocol
        runs. The connection has then *begun*. `serve` may raise OSError. Connections wait until `budget` has capacity
        for their logins.
        """
        self._serve, self._budget = serve, budget
        self._sockets = listening_sockets(endpoint)
        self._accepting: list[asyncio.Task[None]] = []
        self._beginning: set[asyncio.Task[None]] = set()
        self._silent: dict[asyncio.Task[None], float] = {}  # those without a first message, and when each began
        self._unstarted: set[socket.socket] = set()  # a task that is cancelled before its start closes nothing
        self._has_capacity = asyncio.Event()
        self._complaints = RateLimitedLogger(_log)
        self._in_line = 0  # how many wait for memory in the budget
        self._begun = 0  # how many have begun in this turn of the loop
        self._waiting: dict[asyncio.Task[None], tuple[asyncio.Future[None], socket.socket]] = {}  # for a later turn

    def start(self) -> None:
        """Begin to accept connections."""
        loop = asyncio.get_running_loop()
        self._accepting = [loop.create_task(self._accept(port)) for port in self._sockets]

    def close(self) -> None:
        """Close the port, and the connections that have not begun."""
        for task in (*self._accepting, *self._beginning):
            task.cancel()
        while self._unstarted:
            self._unstarted.pop().close()
        for port in self._sockets:
            for task in self._accepting[:1]:
                task.get_loop().remove_reader(port)  # before another socket gets its number
            port.close()

    async def _accept(self, port: socket.socket) -> None:
        """Accept as many connections at once as there is capacity for: the system's backlog serves the oldest first."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection, address = await _next_connection(port)
            except OSError as error:
                self._complaints.say(f"cannot accept a connection: {error.strerror}")
                await asyncio.sleep(ACCEPT_AGAIN_S)
                continue
            try:
                await self._evict_if_full()
            except asyncio.CancelledError:
                connection.close()
                raise
            task = loop.create_task(self._begin(connection, unmapped(str(address[0]))))
            self._beginning.add(task)
            self._silent[task] = loop_s()
            self._unstarted.add(connection)
            task.add_done_callback(self._end)

    async def _evict_if_full(self) -> None:
        """Wait until another connection may begin. Only one that has sent no first message is closed for it."""
        while len(self._beginning) >= MAX_BEGINNING + min(self._in_line, MAX_IN_LINE):
            oldest, left_s = next(iter(self._silent), None), LEAST_OPENING_S
            if oldest is not None and (left_s := left_s + self._silent[oldest] - loop_s()) <= 0:
                oldest.cancel()
            self._has_capacity.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(left_s if left_s > 0 else None):
                    await self._has_capacity.wait()

    def _end(self, task: asyncio.Task[None]) -> None:
        """Forget a connection that has begun, or never will."""
        self._beginning.remove(task)
        self._silent.pop(task, None)
        self._has_capacity.set()

    async def _begin(self, connection: socket.socket, host: str) -> None:
        self._unstarted.discard(connection)
        with contextlib.ExitStack() as unserved:
            unserved.callback(connection.close)
            try:
                async with asyncio.timeout(OPENING_S):
                    opening = await _opening(connection)
                del self._silent[cast("asyncio.Task[None]", asyncio.current_task())]
                if opening is not None:
                    await self._wait_for_turn(connection)
                    if opening is DetectedProtocol.PLAIN or not peer_has_closed(connection):
                        await self._wait_for_capacity(host)
                    if opening is not DetectedProtocol.PLAIN and peer_has_closed(connection):
                        raise ConnectionAbortedError("it has not waited for the handshake")
                    await self._serve(connection, opening)
                    unserved.pop_all()
            except OSError as error:
                why = str(error) or "it has closed the connection, or has not gone on in time"
                why = f"{cause} ({why})" if (cause := tls_reason(why)) else why
                self._complaints.say(f"no connection with a client at {host}: {why}")

    async def _wait_for_turn(self, connection: socket.socket) -> None:
        """Wait for a turn of the loop in which another connection may begin, or until the client has left."""
        if self._begun < BEGUN_PER_TURN:
            if not peer_has_closed(connection):
                self._count_begun()
            return
        task, turn = cast("asyncio.Task[None]", asyncio.current_task()), asyncio.get_running_loop().create_future()
        self._waiting[task] = turn, connection
        try:
            await turn
        finally:
            self._waiting.pop(task, None)

    async def _wait_for_capacity(self, host: str) -> None:
        admission = None if self._budget is None else self._budget.line_up(host)
        if admission is not None:
            self._in_line += 1
            self._has_capacity.set()
            try:
                await admission
            finally:
                self._in_line -= 1

    def _count_begun(self) -> None:
        if not self._begun:
            asyncio.get_running_loop().call_soon(self._on_next_turn)
        self._begun += 1

    def _on_next_turn(self) -> None:
        self._begun = 0
        for turn, connection in reversed(self._waiting.values()):
            if turn.done():
                continue
            if peer_has_closed(connection):
                turn.set_result(None)
            elif self._begun < BEGUN_PER_TURN:
                turn.set_result(None)
                self._count_begun()


async def _next_connection(port: socket.socket) -> tuple[socket.socket, Any]:
    """Accept a connection, which does not block. The loop's `sock_accept` loses one if the task is cancelled."""
    while True:
        try:
            connection, address = port.accept()
        except BlockingIOError:
            await _readable(port)
            continue
        connection.settimeout(0)
        return connection, address


async def _opening(connection: socket.socket) -> DetectedProtocol | None:
    """Peek at a connection's first bytes until they show its protocol. Return None if it was closed."""
    while True:
        try:
            data = connection.recv(MAX_HELLO_BYTES, socket.MSG_PEEK)
        except BlockingIOError:
            await _readable(connection)
            continue
        if not data or (opening := opening_of(data)) is not None:
            return opening if data else None
        await asyncio.sleep(LOOK_AGAIN_S)


async def _readable(connection: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    readable = loop.create_future()
    loop.add_reader(connection, _set, readable)
    try:
        await readable
    finally:
        if connection.fileno() >= 0:  # a port is taken from the loop before it is closed
            loop.remove_reader(connection)


def _set(readable: asyncio.Future[None]) -> None:
    if not readable.done():
        readable.set_result(None)


# ---- a port for the protocols of asyncio

HANDSHAKE_S = 10.0

type NewProtocol = Callable[[], asyncio.BaseProtocol]
ServeHttp2 = Callable[[socket.socket], Awaitable[None]]


class ListeningPort(Protocol):
    """A port that is open."""

    def close(self) -> None:
        """Close the port. Connections that have begun stay."""


async def open_port(
    endpoint: Endpoint,
    new_protocol: NewProtocol,
    tls: ClientListenerTls | None,
    serve_http2: ServeHttp2 | None = None,
    budget: NodeBudget | None = None,
) -> ListeningPort:
    """Open a port whose connections get a protocol each, which begins after the handshake. Raises OSError.

    `serve_http2` takes the connections whose clients want HTTP/2 over TLS, before anything was read of them.
    Handshakes and logins count in `budget`. Without it, the port gets its own.
    """
    handshakes = budget or NodeBudget()
    if tls is None and not handshakes.most_quiet:  # nobody has to log in, so nobody has to wait for memory
        loop = asyncio.get_running_loop()
        if endpoint.is_wildcard:  # asyncio would serve only IPv6 on [::]
            return await loop.create_server(new_protocol, sock=listening_sockets(endpoint)[0], backlog=BACKLOG)
        return await loop.create_server(new_protocol, endpoint.host, endpoint.port, backlog=BACKLOG)

    async def serve(connection: socket.socket, opening: DetectedProtocol) -> None:
        if tls is None or (opening is DetectedProtocol.PLAIN and tls.plaintext):
            await asyncio.get_running_loop().connect_accepted_socket(new_protocol, connection)
        elif opening is DetectedProtocol.PLAIN:
            raise ConnectionRefusedError("it uses no TLS")
        elif opening is DetectedProtocol.TLS_HTTP2 and serve_http2 is not None:
            await serve_http2(connection)
        else:
            await handshakes.begin_tls(connection, new_protocol(), tls.context(), HANDSHAKE_S)

    acceptor = ConnectionAcceptor(endpoint, serve, handshakes)
    acceptor.start()
    return acceptor
