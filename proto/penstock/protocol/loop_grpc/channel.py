"""A gRPC channel on the event loop: one connection to one address, made when a call needs it.

Its states are those of gRPC. After a failed attempt it stays in TRANSIENT_FAILURE, and tries again with growing pauses
until it is connected; calls fail at once meanwhile, unless they have `wait_for_ready`. A connection that ends leaves it
IDLE. The texts of failures are grpcio's, because callers read them. Loop thread only.
"""

import asyncio
import contextlib
import random
import socket
import ssl
import sys
from collections.abc import Callable
from functools import partial, partialmethod
from typing import Any, Self

import grpc

from penstock._system import real_monotonic_s
from penstock.protocol.address import Address
from penstock.protocol.certificate_names import is_valid_for
from penstock.protocol.http2.connection import ConnectionLimits, Http2Connection
from penstock.protocol.http2.library import client_sessions
from penstock.protocol.http2.session import GOAWAY, PING_ACK, SETTINGS, NewSession
from penstock.protocol.ip_addresses import address_of, address_uri
from penstock.protocol.keepalive import ChannelOptions
from penstock.protocol.loop_grpc.calls import ClientCall, Codec
from penstock.protocol.loop_grpc.dialing import InThread, ResolvedAddress, ended_attempts, look_up
from penstock.protocol.loop_grpc.headers import Code, Pairs, metadata_block, request_block
from penstock.protocol.loop_grpc.options import limits_of
from penstock.protocol.tasks import spawn

State = grpc.ChannelConnectivity

RESOLVE_S = 10.0
"""The longest wait for the addresses of a name."""
RESOLVE_KNOWN_S = 0.25
"""The longest wait for the addresses of a name whose previous addresses have not failed."""
GREETING_S = 3.0
"""The timeout for TLS and the server's SETTINGS after TCP has connected. They take several turns of a busy loop."""
LATE_S = 1.0
"""A quiet connection is pinged. If nothing is read for this much longer, the event loop may have been blocked."""
BACKOFF_FACTOR = 1.6
BACKOFF_JITTER = 0.2
LAST_STREAM = (1 << 31) - 1
"""The highest stream id of HTTP/2. Further calls get a new connection."""
CLOSED = "Channel is closed."
HTTP_1 = b"HTTP/1."


class ConnectError(Exception):
    """An attempt to connect has failed. The message is for the calls."""


class LoopChannel:
    """A channel with what clients, nodes and generated stubs use of grpc.aio.Channel."""

    def __init__(
        self, address: Address, tls: ssl.SSLContext | None, options: ChannelOptions, in_thread: InThread
    ) -> None:
        """`tls` must not check the host name: the channel does that."""
        self._address, self._tls, self._in_thread = address, tls, in_thread
        self._new_session = client_sessions()
        self._first_hop = address
        """Where the socket connects to."""
        self._user_agent = "grpc-python-penstock"
        # Each caller limits what it asks for. A limit on their sum would fail calls because of the others' responses.
        self._limits = limits_of(options)._replace(held_bytes=sys.maxsize)
        self._state = State.IDLE
        self._changed = asyncio.Event()  # replaced at each change of state
        self._failure = ""
        self._current: ClientConnection | None = None  # set exactly while READY
        self._connections: set[ClientConnection] = set()  # also those that only finish their calls
        self._connecting: asyncio.Task[None] | None = None
        self._calls: set[ClientCall] = set()
        self._waiting: dict[ClientCall, bool] = {}  # calls that await a connection -> wait_for_ready
        self._targets: list[ResolvedAddress] = []
        self._resolved_s = 0.0
        self._authority = str(address)

    # ---- calls

    def _method(
        self,
        call: Callable[..., ClientCall],
        method: str,
        request_serializer: Callable[[Any], bytes] | None = None,
        response_deserializer: Callable[[bytes], Any] | None = None,
        _registered_method: bool = False,
    ) -> Callable[..., ClientCall]:
        block = request_block(self._authority, method, self._user_agent, is_secure=self._tls is not None)
        return partial(call, self, block, Codec(request_serializer, response_deserializer))

    def _call_with_request(self, block: bytes, codec: Codec, request: Any, **options: Any) -> ClientCall:
        return self._call(block, codec, lambda call: call.send_only(request), **options)

    def _call_with_stream(self, block: bytes, codec: Codec, request_iterator: Any = None, **options: Any) -> ClientCall:
        def prepare(call: ClientCall) -> None:
            if request_iterator is not None:
                call.send_all(request_iterator)

        return self._call(block, codec, prepare, **options)

    unary_unary = unary_stream = partialmethod(_method, _call_with_request)
    stream_unary = stream_stream = partialmethod(_method, _call_with_stream)

    def _call(
        self,
        block: bytes,
        codec: Codec,
        prepare: Callable[[ClientCall], None],
        *,
        timeout: float | None = None,
        metadata: Pairs | None = None,
        wait_for_ready: bool | None = None,
    ) -> ClientCall:
        self._check_open()
        call = ClientCall(self._limits, codec, block + metadata_block(metadata or ()), timeout)
        prepare(call)
        self._calls.add(call)
        call.add_done_callback(self._on_call_end)
        self._begin(call, wait_for_ready=bool(wait_for_ready))
        return call

    def _begin(self, call: ClientCall, *, wait_for_ready: bool) -> None:
        if self._current is not None:
            self._open(call, self._current)
        elif self._state is State.TRANSIENT_FAILURE and not wait_for_ready:  # deferred, so `write` raises the cause
            asyncio.get_running_loop().call_soon(call.fail, Code.UNAVAILABLE, self._failure)
        else:
            self._waiting[call] = wait_for_ready
            self._connect_if_idle()

    def _open(self, call: ClientCall, connection: ClientConnection) -> None:
        if call.open(connection) >= LAST_STREAM:
            self._retire(connection)

    def _on_call_end(self, call: ClientCall) -> None:
        self._calls.discard(call)
        self._waiting.pop(call, None)
        # Every connection other than the current one is retired, and is closed after its last call.
        if len(self._connections) > (self._current is not None):
            self._close_retired()

    # ---- state

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        """Return the state, from before any attempt that this begins."""
        state = self._state
        if try_to_connect:
            self._connect_if_idle()
        return state

    async def wait_for_state_change(self, last_observed_state: grpc.ChannelConnectivity) -> None:
        """Return when the state is another one. Raises grpc.aio.UsageError if the channel is closed."""
        self._check_open()
        if self._state is last_observed_state:
            await self._changed.wait()

    async def channel_ready(self) -> None:
        """Wait until the channel is connected. Raises grpc.aio.UsageError if it is closed."""
        while (state := self.get_state(try_to_connect=True)) is not State.READY:
            await self.wait_for_state_change(state)

    def _check_open(self) -> None:
        if self._state is State.SHUTDOWN:
            raise grpc.aio.UsageError(CLOSED)

    def _enter(self, state: grpc.ChannelConnectivity) -> None:
        if state is not self._state and self._state is not State.SHUTDOWN:
            self._state = state
            self._changed.set()
            self._changed = asyncio.Event()

    # ---- connecting

    def _connect_if_idle(self) -> None:
        if self._state is State.IDLE:
            self._enter(State.CONNECTING)
            self._connecting = spawn(self._connect())
            self._connecting.add_done_callback(self._on_connecting_end)

    def _on_connecting_end(self, task: asyncio.Task[None]) -> None:
        """Go on if the task has ended early: programs cancel all tasks, and their signal handlers raise in any."""
        if task is self._connecting:
            self._connecting = None
            self._enter(State.IDLE)
            if self._waiting:
                self._connect_if_idle()

    async def _connect(self) -> None:
        loop, backoff_s = asyncio.get_running_loop(), self._limits.first_backoff_s
        while True:
            next_s = loop.time() + backoff_s * random.uniform(1 - BACKOFF_JITTER, 1 + BACKOFF_JITTER)  # noqa: S311  no secret
            try:
                connection = await self._attempt(max(self._limits.connect_s, backoff_s))
                break
            except ConnectError as error:
                self._on_failure(str(error))
            await asyncio.sleep(next_s - loop.time())
            backoff_s = min(backoff_s * BACKOFF_FACTOR, self._limits.last_backoff_s)
        self._current, self._connecting = connection, None
        self._connections.add(connection)
        connection.gone.add_done_callback(lambda _: self._connections.discard(connection))
        self._enter(State.READY)
        while self._waiting and self._current is connection:
            call = next(iter(self._waiting))
            del self._waiting[call]
            self._open(call, connection)

    def _on_failure(self, text: str) -> None:
        self._failure = text
        self._enter(State.TRANSIENT_FAILURE)
        for call in [call for call, wait_for_ready in self._waiting.items() if not wait_for_ready]:
            call.fail(Code.UNAVAILABLE, text)

    async def _attempt(self, connect_s: float) -> ClientConnection:
        """Try each address. Raises ConnectError, with the failure of one that answered if there is any."""
        last_error = ""
        attempts = ended_attempts(await self._resolve(), connect_s, self._greet, lambda unused: unused.abort(CLOSED))
        async with contextlib.aclosing(attempts):
            async for target, attempt in attempts:
                try:
                    return _unless_refused(attempt.result())
                except OSError as error:
                    last_error = (
                        last_error
                        or f"{address_uri(*target.address[:2])}: Failed to connect to remote host: {error.strerror}"
                    )
                except ConnectError as error:
                    last_error = f"{address_uri(*target.address[:2])}: {error}"
        raise ConnectError(f"failed to connect to all addresses; last error: UNKNOWN: {last_error}")

    async def _resolve(self) -> list[ResolvedAddress]:
        """Return where to connect. A name is looked up by a thread. Raises ConnectError.

        If that fails, its former addresses stay in use, as in grpcio, so that callers survive an outage of DNS.
        """
        loop, (host, port) = asyncio.get_running_loop(), self._first_hop
        if "%" not in host and (literal := address_of(host)) is not None:
            return [ResolvedAddress(socket.AF_INET6 if ":" in literal else socket.AF_INET, (literal, port))]
        if not self._targets or loop.time() - self._resolved_s >= self._limits.resolve_again_s:
            has_working_addresses = self._targets and self._state is not State.TRANSIENT_FAILURE
            try:
                async with asyncio.timeout(RESOLVE_KNOWN_S if has_working_addresses else RESOLVE_S):
                    self._targets = await look_up(self._first_hop, self._in_thread)
            except (OSError, UnicodeError) as error:
                if self._targets:
                    return self._targets
                why = getattr(error, "strerror", None) or str(error) or "timed out"
                raise ConnectError(f"DNS resolution failed for {self._first_hop}: {why}") from error
            self._resolved_s = loop.time()
        return self._targets

    async def _greet(self, connected: socket.socket) -> ClientConnection:
        """Begin TLS and HTTP/2, and wait for the server's SETTINGS or the connection's end. Raises ConnectError."""
        limits = self._limits.connection._replace(greeting_s=GREETING_S)
        connection = ClientConnection(limits, self._new_session, self._retire)
        tls: dict[str, Any] = {}
        if self._tls is not None:
            name = self._address.host.removesuffix(".")  # RFC 6066, 3
            tls = {"ssl": self._tls, "server_hostname": name, "ssl_handshake_timeout": GREETING_S}
        try:
            transport, _ = await connection.loop.create_connection(lambda: connection, sock=connected, **tls)
            if tls and not is_valid_for(transport.get_extra_info("peercert") or {}, self._address.host):
                connection.abort(f"Peer name {self._address.host} is not in peer certificate")
            await connection.settled.wait()
        except OSError as error:
            raise ConnectError(_handshake_failure(error)) from error
        except asyncio.CancelledError:
            if connection.is_open:
                connection.abort(CLOSED)
            raise
        return connection

    def _retire(self, connection: ClientConnection) -> None:
        """Begin no more calls on a connection."""
        if connection is self._current:
            self._current = None
            self._enter(State.IDLE)
            if self._waiting:
                self._connect_if_idle()
            self._close_retired()

    def _close_retired(self) -> None:
        for connection in list(self._connections):
            if connection is not self._current and not connection.streams:
                connection.close("the connection is not needed any more")

    # ---- the end

    def disconnect(self) -> None:
        """Drop the connections and the attempt to connect that no call needs. The next call connects again."""
        if self._connecting is not None and not self._waiting:
            self._connecting.cancel()
        for connection in list(self._connections):
            if not connection.streams:
                connection.abort(CLOSED)

    async def close(self, grace: float | None = None) -> None:
        """Begin no more calls, and cancel those that have not ended after `grace` seconds. None: at once."""
        self._enter(State.SHUTDOWN)
        try:
            if grace and self._calls:
                await asyncio.wait([_end_of(call) for call in self._calls], timeout=grace)
        finally:
            for call in list(self._calls):
                call.cancel()
            ending = [connection.gone for connection in self._connections]
            if self._connecting is not None:
                self._connecting.cancel()
                ending.append(self._connecting)
            for connection in list(self._connections):
                connection.abort(CLOSED)
        if ending:
            await asyncio.wait(ending)  # a turn of the loop: nothing here waits for the peer

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def _handshake_failure(error: OSError) -> str:
    """Return the text for a failed handshake. It names TLS only if the peer has sent something."""
    if isinstance(error, ConnectionAbortedError):  # asyncio's error for `ssl_handshake_timeout`
        return "handshake timeout"
    if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError):
        return f"Tls handshake failed: {error}"
    return "Socket closed"


def _unless_refused(connection: ClientConnection) -> ClientConnection:
    """Return a connection if it takes calls at this moment. Raises ConnectError."""
    if connection.refusal:
        connection.abort(connection.refusal)
        raise ConnectError(connection.refusal)
    return connection


def _end_of(call: ClientCall) -> asyncio.Future[None]:
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    call.add_done_callback(lambda _: ended.set_result(None))
    return ended


class ClientConnection(Http2Connection):
    """The connection to a server."""

    def __init__(
        self, limits: ConnectionLimits, new_session: NewSession, retire: Callable[[ClientConnection], None]
    ) -> None:
        super().__init__(limits, new_session)
        self._retire = retire
        self._read_at_s = real_monotonic_s()  # the loop's own clock may stand still while it is blocked
        self._is_in_doubt = False  # from a read that came late until the answer to a ping
        self._first_bytes = b""
        self.settled = asyncio.Event()
        """Set when the server's SETTINGS have arrived, or the connection has ended."""
        self.refusal = ""
        """Why the connection takes no calls. Empty if it does, or still may."""

    @property
    def is_behind(self) -> bool:
        """Whether the event loop may have been blocked, and the server may have closed the connection meanwhile."""
        return self._is_in_doubt or real_monotonic_s() - self._read_at_s > self.limits.keepalive_s + LATE_S

    def data_received(self, data: bytes) -> None:
        """See Http2Connection."""
        if not self.settled.is_set():
            self._check_greeting(data)
        if self.is_open and self.is_behind and not self._is_in_doubt:
            self._is_in_doubt = True  # the end may wait behind this data
            self.session.ping()
        self._read_at_s = real_monotonic_s()
        super().data_received(data)

    def _check_greeting(self, data: bytes) -> None:
        """Name another protocol, of which an HTTP/2 library would only report a malformed frame."""
        self._first_bytes = (self._first_bytes + data)[: len(HTTP_1)]
        if self._first_bytes == HTTP_1:
            self.abort("it answers in HTTP/1, so this is not a port for gRPC")
        elif not (self._first_bytes.startswith(b"\0") or HTTP_1.startswith(self._first_bytes)):  # SETTINGS are short
            self.abort("its answer is not HTTP/2")

    def on_new_stream(self, number: int, block: bytes, is_last: bool) -> None:
        """Ignore the response to a call that has already ended."""

    def on_signal(self, kind: int) -> None:
        """Handle the server's first SETTINGS, its answer to a ping, or its GOAWAY."""
        if kind == SETTINGS:
            self.settled.set()
        elif kind == PING_ACK:
            self._is_in_doubt = False
        elif kind == GOAWAY:
            self.on_ended("GOAWAY received")

    def on_ended(self, reason: str) -> None:
        """Tell the channel that the connection has ended."""
        self.refusal = self.refusal or reason
        self.settled.set()
        self._retire(self)
