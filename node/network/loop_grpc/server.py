"""A gRPC server on the event loop: its ports and connections, which calls it takes, and how it stops.

Each connection has an *account* in the node's *budget* (budget.py), which limits the work begun per turn of the loop,
and the memory of unauthenticated connections. memory.py limits the memory of calls. Where credentials are demanded, a
connection belongs to quiet.py until its first call. Loop thread only.
"""

import asyncio
import contextvars
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, NamedTuple, cast
from weakref import WeakMethod

import grpc

from penstock.node.network.accepted_tls import TINY_READ_BYTES
from penstock.node.network.budget import NO_PROMISE, REQUEST_US, ConnectionAccount, NodeBudget, Promise
from penstock.node.network.loop_grpc.budgeted_call import CALL_BYTES, BudgetedCall
from penstock.node.network.loop_grpc.callers import caller_of
from penstock.node.network.loop_grpc.memory import FIRST_WINDOW_BYTES, CallMemory
from penstock.node.network.loop_grpc.quiet import QuietConnection, QuietFrames, QuietPort
from penstock.node.network.loop_grpc.served_call import Caller, FindHandler, ServedCall
from penstock.node.network.loop_grpc.whole_calls import (
    MAX_CALLS,
    AuthorizedHeaders,
    CallAuthorization,
    WholeCall,
    WholeCalls,
)
from penstock.node.network.tls.port import BACKLOG, ConnectionAcceptor, ListeningPort, listening_sockets
from penstock.node.network.tls.protocol_detection import DetectedProtocol
from penstock.node.process.shares import gets_share, with_headroom
from penstock.protocol.address import Address, unmapped
from penstock.protocol.errors import PenstockError
from penstock.protocol.http2.connection import ALL_FRAMES, LINGER_S, Http2Connection
from penstock.protocol.http2.library import server_sessions
from penstock.protocol.http2.session import PING_ACK, ErrorCode, ServerSession
from penstock.protocol.keepalive import ChannelOptions
from penstock.protocol.loop_grpc.headers import (
    MALFORMED,
    RESPONSE,
    CallError,
    Code,
    Request,
    are_trailers,
    read_request,
    split_timeout,
    status_block,
)
from penstock.protocol.loop_grpc.options import limits_of
from penstock.protocol.reasons import Reason

HANDLERS_PER_STREAM = 2
"""How many handlers a connection may have per allowed stream: those of cancelled calls take a while to end."""
KNOWN_REQUESTS = 16
KNOWN_REQUEST_BYTES = 1_024
KNOWN_REQUEST_FIELDS = 32
"""The limits of a connection's cache of parsed header blocks: how many it holds, and how large they may be."""
FIELD_BYTES = 160
"""The memory for a field of a header block that was read, without its text."""
FRAMES_AT_ONCE = 64
UNAUTHENTICATED_FRAMES_AT_ONCE = 8
"""How many frames a connection processes before it asks the budget again."""
SMALL_READ_BYTES = 1_024
"""An authenticated client's reads of up to this size have their own queue in the budget."""
HEADER_BUFFER_BYTES = 192 << 10
HEADER_EXPANSION = 32
"""The buffers for a header block grow up to this size, by at most this multiple of what has arrived."""
FIRST_CALL = Promise(360 << 10, 2.0)
"""The promise for a first call, which brings its credentials along: the connection, its headers, and a first window."""
WRITE_BUFFER_BYTES = 64 << 10
"""Above this, responses wait in their calls, where they are counted."""
LEAST_CALLS = 8
"""A connection may always have this many calls, however many the others have."""
LAST_CALLS_S = 2.0
"""The grace period for calls in transit after a connection gets GOAWAY for not authenticating in time."""
HANDLERS_END_S = 5.0
"""How long a server that stops waits for the handlers that it has cancelled."""
STOPPED = "Cancelling all calls"
NOT_GRPC = b"This port serves gRPC.\n"


class ServerTls(NamedTuple):
    """The TLS of a server."""

    context: Callable[[], ssl.SSLContext]
    """Returns the context for the next handshake."""
    plaintext: bool
    """Whether clients without TLS are served too."""


class SharedLimits(NamedTuple):
    """The limits that all connections of a server share."""

    budget: NodeBudget
    is_known: Callable[[Caller], bool]
    """Whether a new connection counts as authenticated. Otherwise one of its calls must be."""
    memory: CallMemory | None = None
    """The memory limits. Handlers must then be as BudgetedCall describes. With None, the memory of authenticated
    connections is not limited in this way."""
    most_calls: int = 1 << 31
    """Above this number of calls, a connection gets no more than its share of it."""


class LoopServer(grpc.aio.Server):
    """A server with the interface of grpc.aio's. All its handlers are coroutines or asynchronous generators."""

    def __init__(self, interceptors: Sequence[grpc.aio.ServerInterceptor], options: ChannelOptions) -> None:
        self.limits = limits_of(options)
        self.new_session = server_sessions()
        self.shared = SharedLimits(NodeBudget(), lambda _: True)
        self.connections: set[_ServerConnection] = set()
        self.users = Counter[str]()
        """The number of connections of each user."""
        self.quiet: set[QuietConnection] = set()
        self.handlers: set[asyncio.Task[None]] = set()
        self.whole_calls = WholeCalls()
        self.context = contextvars.copy_context()
        """The context of which each handler gets a copy, regardless of what accepted its connection."""
        self.find: FindHandler = self._find
        for interceptor in reversed(interceptors):
            self.find = partial(interceptor.intercept_service, self.find)
        self.found: dict[str, Any] = {}
        """The cache of handlers by method. So an interceptor's choice may depend only on the method."""
        self.is_serving = False
        self._services: list[grpc.GenericRpcHandler] = []
        self._tls: ServerTls | None = None
        self._sockets: list[socket.socket] = []  # the sockets that are not served yet
        self._acceptors: list[ConnectionAcceptor] = []
        self._ports: list[ListeningPort] = []
        self._stopped = asyncio.Event()

    def share_limits(self, shared: SharedLimits) -> None:
        """Limit the connections together. Called before `listen`."""
        self.shared = shared
        if shared.memory is not None:
            connection = self.limits.connection._replace(window_bytes=FIRST_WINDOW_BYTES)
            self.limits = self.limits._replace(connection=connection)

    # ---- services

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Add services. A method is served by the first one that knows it."""
        self._services.extend(generic_rpc_handlers)

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Any]) -> None:
        """Do nothing. Generated code adds each of these as a generic handler too."""

    async def _find(self, details: grpc.HandlerCallDetails) -> Any:
        return next((found for service in self._services if (found := service.service(details)) is not None), None)

    # ---- ports

    def listen(self, address: Address, tls: ServerTls | None = None) -> None:
        """Bind a port, which is served from `start` on. All ports have the same TLS. Raises OSError.

        As with grpcio, 0.0.0.0 stands for the addresses of IPv6 too.
        """
        self._tls = tls
        address = address._replace(host="::" if address.is_wildcard else unmapped(address.host))
        if tls is None:
            self._sockets += listening_sockets(address)
        else:
            self._acceptors.append(ConnectionAcceptor(address, self._begin, self.shared.budget))

    def add_insecure_port(self, address: str) -> int:
        """Bind a port without TLS, and return its number. Port 0 means any free port. Raises OSError."""
        host, _, port = address.rpartition(":")
        self.listen(Address(host.strip("[]"), int(port)))
        return int(self._sockets[-1].getsockname()[1])

    def add_secure_port(self, address: str, server_credentials: grpc.ServerCredentials) -> int:
        """Raise grpc.aio.UsageError: only grpcio can read its credentials. `listen` takes a context."""
        raise grpc.aio.UsageError(f"{address} cannot be served with {type(server_credentials).__name__}")

    async def start(self) -> None:
        """Serve the ports."""
        loop = asyncio.get_running_loop()
        self.is_serving = True
        while self._sockets:
            self._ports.append(await loop.create_server(self._connect, sock=self._sockets.pop(), backlog=BACKLOG))
        for acceptor in self._acceptors:
            acceptor.start()

    async def _begin(self, connection: socket.socket, opening: DetectedProtocol) -> None:
        if opening is not DetectedProtocol.PLAIN:
            await self.take_socket(connection)
        elif self._takes_plaintext:
            await asyncio.get_running_loop().connect_accepted_socket(self._connect, connection)
        else:
            raise ConnectionRefusedError("it uses no TLS")

    def _connect(self, *, is_secure: bool = False) -> QuietConnection | _ServerConnection:
        if self.shared.budget.most_quiet and self.is_serving:
            return QuietConnection(self._quiet_port, partial(self._take_first_call, is_secure))
        return _ServerConnection(self, is_secure=is_secure)

    @cached_property
    def _quiet_port(self) -> QuietPort:
        settings, patience_s = _ServerConnection(self).session.output(), self.limits.connection.greeting_s
        return QuietPort(self.shared.budget, self.quiet, settings, patience_s, FIRST_CALL.size)

    def _take_first_call(
        self, is_secure: bool, transport: asyncio.Transport, frames: QuietFrames, has_promise: bool
    ) -> None:
        connection = _ServerConnection(self, is_secure=is_secure, promise=FIRST_CALL if has_promise else NO_PROMISE)
        connection.session.output()  # drops the settings, which the client has already
        connection.take_over(transport, frames.rest, frames.greeting)

    @property
    def _takes_plaintext(self) -> bool:
        return self._tls is None or self._tls.plaintext

    async def take_socket(self, connection: socket.socket) -> None:
        """Serve a connection that begins with TLS, and of which nothing was read. Raises OSError."""
        if self._tls is None:
            raise ConnectionRefusedError("it uses TLS")
        protocol, timeout_s = self._connect(is_secure=True), self.limits.connection.greeting_s
        await self.shared.budget.begin_tls(connection, protocol, self._tls.context(), timeout_s)

    def take_transport(self, transport: asyncio.Transport, begun: bytes) -> None:
        """Take over a connection from another port. `begun` has the bytes that were already read from it.

        It counts as one without TLS: that port's handshake has not checked what this server's does.
        """
        if not self._takes_plaintext:
            transport.abort()
            return
        connection = self._connect() if len(begun) <= TINY_READ_BYTES else _ServerConnection(self)
        if isinstance(connection, _ServerConnection):
            connection.take_over(transport, begun)
            return
        transport.set_protocol(connection)
        transport.resume_reading()
        connection.connection_made(transport)
        connection.take(begun)

    # ---- the end

    async def stop(self, grace: float | None) -> None:
        """Take no more calls, and cancel those that have not ended after `grace` seconds. None: at once."""
        self.is_serving = False
        ports: list[ListeningPort] = [*self._sockets, *self._acceptors, *self._ports]
        for port in ports:
            port.close()
        self._sockets, self._acceptors, self._ports = [], [], []
        for quiet in list(self.quiet):
            quiet.end()
        try:
            if grace:
                for connection in list(self.connections):
                    connection.drain()
                await _wait([connection.gone for connection in self.connections], grace)
            for connection in list(self.connections):
                connection.cancel_all()
            await _wait([connection.gone for connection in self.connections], LINGER_S)
        finally:
            for connection in list(self.connections):
                connection.abort(STOPPED)
            self._stopped.set()
        await _wait(self.handlers - {asyncio.current_task()}, HANDLERS_END_S)

    async def wait_for_termination(self, timeout: float | None = None) -> bool:  # noqa: ASYNC109  grpc.aio's interface
        """Wait until the server has stopped. Return True if the timeout came first."""
        try:
            await asyncio.wait_for(self._stopped.wait(), timeout)
        except TimeoutError:
            return True
        return False


async def _wait(futures: Iterable[asyncio.Future[None]], timeout_s: float) -> None:
    if pending := set(futures):
        await asyncio.wait(pending, timeout=timeout_s)


def _call_if_alive(method: WeakMethod[Callable[[], None]]) -> None:
    if (alive := method()) is not None:
        alive()


class _ServerConnection(Http2Connection[ServerSession]):
    """The connection of one client. It takes its frames in portions, as long as the loop's turn has capacity."""

    __slots__ = (
        "_arrived_bytes",
        "_authorized",
        "_begun",
        "_caller",
        "_handler_count",
        "_is_beyond_limit",
        "_is_draining",
        "_is_secure",
        "_known",
        "_last_calls",
        "_last_stream",
        "_memory",
        "_new_streams",
        "_promise",
        "_server",
        "_small_account",
        "_unread",
        "account",
        "asked_bytes",
        "is_handler_ahead",
        "reserved_bytes",
        "slow_until_s",
        "user",
    )

    def __init__(self, server: LoopServer, *, is_secure: bool = False, promise: Promise = FIRST_CALL) -> None:
        super().__init__(server.limits.connection, server.new_session)
        self._server, self._memory = server, server.shared.memory
        self._is_secure, self._promise = is_secure, promise
        self._caller: Caller
        self.account: ConnectionAccount
        self.reserved_bytes = self.asked_bytes = 0  # these and `slow_until_s` belong to the pools: see memory.Holder
        self.slow_until_s = 0.0
        self.is_handler_ahead = False  # see BudgetedConnection
        self._known: dict[bytes, Request] = {}  # the cache of parsed header blocks
        self._authorized: dict[bytes, AuthorizedHeaders] = {}  # those of them whose calls need no handlers
        # In order: the highest stream id; streams not charged to the budget yet; running handlers; bytes received
        # before authentication.
        self._last_stream = self._new_streams = self._handler_count = self._arrived_bytes = 0
        self._begun: list[ServedCall] = []
        """The calls of this portion of frames. They have no handlers yet."""
        self._unread: bytes | memoryview = b""
        """The received bytes that wait for a later turn."""
        self._is_draining = False
        self._is_beyond_limit = False  # it came when the server was full
        self.user: str | None = None
        """The user of its first authenticated call, for whom it counts."""
        self._last_calls: asyncio.TimerHandle | None = None  # the timer for LAST_CALLS_S

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin HTTP/2, or close the connection if the server has too many or has stopped."""
        server, shared = self._server, self._server.shared
        self._caller = caller_of(transport, is_secure=self._is_secure)
        self.account = ConnectionAccount(shared.budget, transport)
        self._small_account = self.account.for_small_reads()
        is_known, limit = shared.is_known(self._caller), server.limits.connections
        may_have_share = self._memory is not None and not is_known  # its first call will tell whose it is
        if not server.is_serving or len(server.connections) >= (with_headroom(limit) if may_have_share else limit):
            transport.close()
            return
        self._is_beyond_limit = len(server.connections) >= limit
        server.connections.add(self)
        if self._memory is not None:
            self._memory.holders.add(self)
            cast("asyncio.Transport", transport).set_write_buffer_limits(WRITE_BUFFER_BYTES)
        super().connection_made(transport)
        if not is_known:
            abort = partial(self.abort, "too many connections have not authenticated")
            self.account.expect_login(abort, self._expire, self._promise)

    def take_over(self, transport: asyncio.Transport, unanswered: bytes, answered: bytes = b"") -> None:
        """Go on with a connection from which another protocol has read. It has acknowledged the first frames."""
        transport.set_protocol(self)
        self.connection_made(transport)
        if answered and self.is_open:
            self.take_frames(answered, ALL_FRAMES)
            self.session.output()
        self.data_received(unanswered)
        if not self._unread and not transport.is_closing():
            transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """Free the connection's slot."""
        self._server.connections.discard(self)
        if self.user is not None:
            self._server.users[self.user] -= 1
            if not self._server.users[self.user]:
                del self._server.users[self.user]
        self.account.close()
        if self._last_calls is not None:
            self._last_calls.cancel()
        super().connection_lost(exc)
        if self._memory is not None:
            self._memory.holders.discard(self)

    # ---- reading

    def data_received(self, data: bytes) -> None:
        """Take frames, and stop reading if some are left."""
        if not self.is_open:
            return
        if self._unread:
            self._unread = b"".join((self._unread, data))
        else:
            self._take(data)
        if not self.account.is_authenticated:
            self._arrived_bytes += len(data)
            self.count_unauthenticated()
        if self._unread and not self.transport.is_closing():
            self.transport.pause_reading()

    def _take(self, data: bytes | memoryview) -> None:
        is_small = len(data) <= SMALL_READ_BYTES and self.account.is_authenticated
        account = self._small_account if is_small else self.account
        while data and account.may_work():
            max_frames = FRAMES_AT_ONCE if account.is_authenticated else UNAUTHENTICATED_FRAMES_AT_ONCE
            taken, cost_us = self.take_frames(data, max_frames)
            if not self.is_open:
                account.spend(cost_us)
                return
            data = b"" if taken == len(data) else memoryview(data)[taken:]
            account.spend(cost_us + REQUEST_US * self._new_streams)
            self._new_streams = 0
            if self._begun:
                self._start_handlers()
        if self._memory is not None:
            self._memory.shed()
        self.answer()
        if data and self.is_open:
            self._unread = data
            # The line may be long. It must not keep a connection that has ended, whose memory no longer counts.
            account.wait(partial(_call_if_alive, WeakMethod(self._go_on)))

    def _go_on(self) -> None:
        if not self.is_open:
            return
        data, self._unread = self._unread, b""
        self._take(data)
        self.count_unauthenticated()
        if not self._unread and not self.transport.is_closing():
            self.transport.resume_reading()

    # ---- before a call is authenticated

    def count_for(self, user: str) -> None:
        """See BudgetedConnection."""
        server = self._server
        if self not in server.connections:
            return
        others, own = len(server.connections) - 1, server.users[user]
        if self._is_beyond_limit and not gets_share(server.limits.connections, others, own):
            if not self._is_draining:
                self.drain()
            text = f"this node has {others} connections already, {own} of them for user {user!r}"
            raise PenstockError(Reason.OVERLOADED, f"{text}: close those that are not used, or share one")
        self.user = user
        server.users[user] += 1

    def count_unauthenticated(self) -> None:
        """Tell the budget how much memory the connection takes, as long as it has not authenticated."""
        if not self.account.is_authenticated and self.is_open:
            buffers = min(HEADER_EXPANSION * self._arrived_bytes, HEADER_BUFFER_BYTES)
            buffers += len(self._unread)
            calls = 2 * CALL_BYTES * len(self.streams) + self.held_bytes
            self.account.hold(buffers + calls + self.transport.get_write_buffer_size())

    def pause_writing(self) -> None:
        """Disconnect an unauthenticated client that does not read, or frames for it would pile up."""
        super().pause_writing()
        if not self.account.is_authenticated:
            self.loop.call_soon(self.abort, "the client does not read, and has not authenticated")

    def _expire(self) -> None:
        """Send GOAWAY at the login timeout. Only a stream that is being answered, such as a health watch, may stay."""
        self.drain()
        self._last_calls = self.loop.call_later(LAST_CALLS_S, self._close_unless_answering)

    def _close_unless_answering(self) -> None:
        self.session.goaway(b"")
        self.flush()
        calls = [stream for stream in self.streams.values() if isinstance(stream, ServedCall)]
        if not (self.account.is_authenticated or any(call.has_responded and not call.is_over for call in calls)):
            self.close("the client has not authenticated in time")

    # ---- calls

    def on_new_stream(self, number: int, block: bytes, is_last: bool) -> None:
        """Begin a call, or refuse it."""
        if number <= self._last_stream:  # trailers of a stream that this side has left
            return
        self._last_stream = number
        self._new_streams += 1
        if self._handler_count + len(self._begun) >= HANDLERS_PER_STREAM * self.limits.streams:
            self.session.reset(number, ErrorCode.REFUSED_STREAM)
            return
        try:
            block, timeout_s = split_timeout(block)
            authorized, whole_calls = self._authorized.get(block), self._server.whole_calls
            if authorized is not None and not is_last and len(whole_calls.open) < MAX_CALLS:
                whole_calls.begin(self, number, authorized, timeout_s)
                return
            request = self._known.get(block) or self._read(block)
        except CallError as error:
            self.session.respond(number, RESPONSE + status_block(error.code, error.details), True)  # noqa: FBT003  compiled: no keywords
            return
        if request.http_status == MALFORMED:
            self.session.reset(number, ErrorCode.PROTOCOL_ERROR)
            return
        if request.http_status == 200:
            self._open(number, request, timeout_s, block)
        else:
            self.streams[number] = _OtherRequest(self, number, request)
        if is_last and number in self.streams:
            self.streams[number].on_end()

    def _read(self, block: bytes) -> Request:
        request = read_request(block)
        if len(block) <= KNOWN_REQUEST_BYTES and len(request.invocation_metadata) <= KNOWN_REQUEST_FIELDS:
            if len(self._known) >= KNOWN_REQUESTS:
                self._known.clear()
                self._authorized.clear()
            self._known[block] = request
        return request

    def _open(self, number: int, request: Request, timeout_s: float | None, block: bytes) -> None:
        server = self._server
        if self._memory is None:
            call = ServedCall(server.limits, request, self._caller)
            call.open(self, number, timeout_s)
            self._begun.append(call)
            return
        call = BudgetedCall(server.limits, request, self._caller, self, self._memory)
        call.block = block if block in self._known else b""
        call.open(self, number, timeout_s)
        self._begun.append(call)
        if not call.block:
            call.hold_metadata(len(block) + FIELD_BYTES * len(request.invocation_metadata))
        max_calls = server.shared.most_calls
        if len(server.handlers) - len(self._memory.stalled_calls) >= max_calls and self._handler_count >= max(
            LEAST_CALLS, max_calls // len(server.connections)
        ):
            call.refuse_overloaded(f"this node serves {len(server.handlers)} calls")

    def authorization_of(self, block: bytes) -> CallAuthorization | None:
        """See BudgetedConnection."""
        return self._authorized[block].authorization if block in self._authorized else None

    def cache_authorization(self, block: bytes, authorization: CallAuthorization, trailers: bytes) -> None:
        """See BudgetedConnection."""
        if block in self._known and self.account.is_authenticated:
            self._authorized[block] = AuthorizedHeaders(authorization, block, self._known[block], trailers)

    def serve_alone(
        self, number: int, headers: AuthorizedHeaders, timeout_s: float | None, data: bytes, *, has_all: bool
    ) -> None:
        """Put a call with a handler in the place of a whole call, which has had this data so far."""
        self._open(number, headers.request, timeout_s, headers.block)
        if data and number in self.streams:
            self.streams[number].on_data(data)
        if has_all and number in self.streams:
            self.streams[number].on_end()
        if not self._is_dispatching:
            self._start_handlers()

    def let_handlers_go_first(self) -> None:
        """Keep the next whole call from overtaking the requests that have arrived before it."""
        self.is_handler_ahead = False
        self._start_handlers()
        self._server.whole_calls.end_list()

    def _start_handlers(self) -> None:
        """Start the handlers of new calls. A call that has ended within its portion of frames gets none."""
        server = self._server
        for call in self._begun:
            if not call.is_over:
                call.task = task = self.loop.create_task(
                    call.serve(server.find, server.found), context=server.context.copy()
                )
                self._handler_count += 1
                server.handlers.add(task)
                task.add_done_callback(self._on_handler_end)
        self._begun.clear()

    def shed(self) -> None:
        """End calls to free half of their unreserved bytes. Those without effect so far go first, newest first."""
        calls = [stream for stream in reversed(self.streams.values()) if isinstance(stream, BudgetedCall)]
        bytes_to_free = sum(call.unreserved_bytes for call in calls) // 2
        for call in sorted(calls, key=lambda call: call.has_read):
            if bytes_to_free > 0 and (size := call.unreserved_bytes):
                bytes_to_free -= size
                call.refuse_overloaded("this node holds too many bytes of requests")

    def _on_handler_end(self, task: asyncio.Task[None]) -> None:
        self._handler_count -= 1
        self._server.handlers.discard(task)
        if task.cancelled():
            # Until its result is taken, a task keeps its cancellation with the handler's frames. A timeout in one of
            # those keeps the task, so the call's responses would wait for a garbage collection.
            with suppress(asyncio.CancelledError):
                task.result()

    def drain(self) -> None:
        """Take only the calls that are on their way, and close when all have ended (RFC 9113, 6.8)."""
        self._is_draining = True
        self.session.announce_goaway()
        self.flush()
        self.session.ping()  # only after the flush, or it would overtake the GOAWAY in nghttp2
        self.flush()

    def on_signal(self, kind: int) -> None:
        """Continue draining once the client has answered the ping, since it then knows that this side goes away."""
        if kind == PING_ACK and self._is_draining:
            self._is_draining = False
            self.session.goaway(b"")

    def cancel_all(self) -> None:
        """End all calls, and close. One with unsent data ends with the connection: a reset would mean CANCELLED."""
        self.session.goaway(STOPPED.encode())
        for number, stream in list(self.streams.items()):
            if isinstance(stream, ServedCall) and not self.session.watch_unsent(number):
                stream.fail(Code.UNAVAILABLE, STOPPED)
            elif isinstance(stream, WholeCall):
                stream.stop(STOPPED)
        self.flush()
        self.close(STOPPED)
        if not self.transport.is_closing():
            self.transport.close()  # without waiting for the client's end

    def on_ended(self, reason: str) -> None:
        """Drop what waits, and read again to see the client's end."""
        del reason
        self._begun.clear()
        if self._unread:
            self._unread = b""
            if not self.transport.is_closing():
                self.transport.resume_reading()


class _OtherRequest:
    """An HTTP request that is not a gRPC call. Its body is dropped, and then it gets an error status."""

    def __init__(self, connection: Http2Connection[ServerSession], number: int, request: Request) -> None:
        self._session, self._number, self._status = connection.session, number, request.http_status
        self._missing = request.content_length

    def on_headers(self, block: bytes, is_last: bool) -> None:
        if are_trailers(block, is_last=is_last):
            self.on_end()
        else:
            self._session.reset(self._number, ErrorCode.PROTOCOL_ERROR)

    def on_data(self, data: bytes) -> None:
        self._session.widen(self._number, len(data))
        if self._missing is not None:
            self._missing -= len(data)

    def on_end(self) -> None:
        if self._missing:
            self._session.reset(self._number, ErrorCode.PROTOCOL_ERROR)
            return
        self._session.respond(self._number, b"\n:status\0%d\ncontent-type\0text/plain" % self._status, False)  # noqa: FBT003  compiled: no keywords
        self._session.send(self._number, b"", NOT_GRPC)
        self._session.end(self._number)

    def on_sent(self) -> None:
        """Do nothing: no writer waits for this."""

    def on_closed(self, code: int) -> None:
        """Do nothing: the request holds no resources."""

    def on_lost(self, reason: str) -> None:
        """Do nothing: the request holds no resources."""
