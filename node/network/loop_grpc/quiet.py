"""A gRPC connection before its first call, at a node that demands credentials (ADR 60). Loop thread only.

Only a call can show credentials, and a channel may have none to make for hours. If its connection were ended, it would
connect again at once. So a *quiet* connection may stay, and is kept cheap: it has no session of HTTP/2 and no timer.
This module only acknowledges settings and pings. It keeps the client's greeting for the session, which checks it later.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import NamedTuple, cast

from penstock import _system
from penstock.node.network.accepted_tls import TINY_READ_BYTES, TlsTransport
from penstock.node.network.budget import ConnectionAccount, NodeBudget

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADER_BYTES = 9
SETTINGS, WINDOW_UPDATE = 4, 8
PING = b"\0\0\x08\x06\0\0\0\0\0"
PING_ACK = b"\0\0\x08\x06\x01\0\0\0\0"
SETTINGS_ACK = b"\0\0\0\x04\x01\0\0\0\0"
GOAWAY = b"\0\0\x08\x07\0\0\0\0\0" + bytes(8)
"""Says that no call has begun, so a client repeats one that is on its way (RFC 9113, 6.8)."""
MAX_GREETING_BYTES = 256
FRAME_US = 30  # the estimated work to read a frame and to answer it
PROBE_S = 60
"""After this much silence, the operating system checks that the client is still there."""


class QuietFrames:
    """The frames of a client up to the first that needs a session. Pure."""

    __slots__ = ("greeting", "needs_session", "rest")

    def __init__(self) -> None:
        self.greeting = b""
        """The preface and the frames that were taken, without pings."""
        self.rest = b""
        """What has arrived and was not taken."""
        self.needs_session = False

    def take(self, data: bytes) -> list[bytes]:
        """Return an answer for each frame that is taken, which may be empty."""
        self.rest += data
        if not self.greeting:
            if not self.rest.startswith(PREFACE):
                self.needs_session = not PREFACE.startswith(self.rest)
                return []
            self.greeting, self.rest = PREFACE, self.rest[len(PREFACE) :]
        answers = []
        while len(self.rest) >= HEADER_BYTES and (answer := self._take_frame()) is not None:
            answers.append(answer)
        return answers

    @property
    def is_greeted(self) -> bool:
        """Whether the client's settings have arrived."""
        return len(self.greeting) > len(PREFACE)

    def _take_frame(self) -> bytes | None:
        header = self.rest[:HEADER_BYTES]
        size, is_ping = HEADER_BYTES + int.from_bytes(header[:3]), header in {PING, PING_ACK} and self.is_greeted
        kinds = (SETTINGS, WINDOW_UPDATE) if self.is_greeted else (SETTINGS,)
        is_greeting = header[3] in kinds and not any(header[5:]) and len(self.greeting) + size <= MAX_GREETING_BYTES
        self.needs_session = not (is_ping or is_greeting)
        if self.needs_session or len(self.rest) < size:
            return None
        frame, self.rest = self.rest[:size], self.rest[size:]
        if is_ping:
            return PING_ACK + frame[HEADER_BYTES:] if header == PING else b""
        self.greeting += frame
        return SETTINGS_ACK if header[3] == SETTINGS and not header[4] & 1 else b""


class QuietPort(NamedTuple):
    """What the quiet connections of a server share."""

    budget: NodeBudget
    connections: set[QuietConnection]
    settings: bytes
    """The frames with which each session of the server begins."""
    patience_s: float
    """The longest wait for the client's greeting, and for memory for its first call."""
    call_bytes: int
    """The memory that a connection needs until its first call has shown credentials."""


type Begin = Callable[[asyncio.Transport, QuietFrames, bool], None]
"""Gives a transport that does not read to a connection with a session. The flag says whether memory was promised."""


class QuietConnection(asyncio.BufferedProtocol):
    """A connection that has made no call. With its first one, it waits unread until there is memory for a login."""

    __slots__ = ("_account", "_begin", "_frames", "_port", "_promise", "_read", "_timer", "_transport")

    def __init__(self, port: QuietPort, begin: Begin) -> None:
        self._port, self._begin = port, begin
        self._frames = QuietFrames()
        self._transport: asyncio.Transport
        self._account: ConnectionAccount
        self._read: bytearray | None = None  # the buffer of the read that is under way
        self._timer: asyncio.TimerHandle | None = None
        self._promise: asyncio.Future[None] | None = None
        """Set from the first call on. Done when the connection may go on."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Greet the client."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's is one without being a subclass
        self._account = ConnectionAccount(self._port.budget, transport)
        self._port.connections.add(self)
        self._timer = asyncio.get_running_loop().call_later(self._port.patience_s, self.end)
        if isinstance(transport, TlsTransport):
            transport.on_read = self._check_tls
        with contextlib.suppress(OSError):  # the connection has ended already, which the transport will tell
            _tune(transport.get_extra_info("socket"))
        self._transport.set_write_buffer_limits(0)
        self._transport.write(self._port.settings)
        self._account.keep_quiet(self.end)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002  asyncio names it
        """Return a small buffer, so that most of a first call stays with the operating system."""
        self._read = bytearray(TINY_READ_BYTES)
        return memoryview(self._read)

    def buffer_updated(self, nbytes: int) -> None:
        """Take what was read."""
        read, self._read = self._read or b"", None
        self.take(bytes(read[:nbytes]))

    def take(self, data: bytes) -> None:
        """Answer the frames, and stop reading at the first call, or if strangers have had their share of this turn."""
        answers = self._frames.take(data)
        self._account.spend(FRAME_US * max(1, len(answers)))
        if any(answers):
            self._transport.write(b"".join(answers))
        if self._frames.needs_session:
            self._line_up()
            return
        if self._frames.is_greeted:
            self._stop_timer()
        if not self._account.may_work() and not self._transport.is_closing():
            self._transport.pause_reading()
            self._account.wait(self._read_on)

    def _read_on(self) -> None:
        self._account.spend(FRAME_US)  # for the read that follows, or all that wait would read in the same turn
        if self._promise is None and self in self._port.connections and not self._transport.is_closing():
            self._transport.resume_reading()

    def _check_tls(self) -> None:
        tls = cast("TlsTransport", self._transport)
        if not tls.is_small:
            self._hand_over(has_promise=False)
        elif len(tls.unfinished) >= MAX_GREETING_BYTES:  # only a call needs such a record
            self._line_up()

    def _line_up(self) -> None:
        if self._promise is not None or self._transport.is_closing():
            return
        self._transport.pause_reading()
        self._promise = self._port.budget.line_up(self._account.host, self._port.call_bytes, has_begun=True)
        if self._promise is None:
            self._hand_over(has_promise=True)
            return
        self._promise.add_done_callback(lambda _: self._hand_over(has_promise=True))
        self._stop_timer()
        self._timer = asyncio.get_running_loop().call_later(self._port.patience_s, self.end)

    def _hand_over(self, *, has_promise: bool) -> None:
        if self in self._port.connections and not self._transport.is_closing():
            self._leave()
            self._transport.pause_reading()
            self._transport.set_write_buffer_limits()
            self._begin(self._transport, self._frames, has_promise)

    def pause_writing(self) -> None:
        """Disconnect a client that does not read, or answers for it would pile up."""
        self._transport.abort()

    def end(self) -> None:
        """End the connection at once, and tell the client that it may repeat a call."""
        self._leave()
        if not self._transport.is_closing():
            self._transport.write(GOAWAY)
        self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002  asyncio names it
        """Free the connection's place."""
        self._leave()

    def _leave(self) -> None:
        self._port.connections.discard(self)
        self._account.close()
        self._stop_timer()
        if self._promise is not None:
            self._promise.cancel()
        if isinstance(self._transport, TlsTransport):
            self._transport.on_read = None

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def _tune(connection: socket.socket | None) -> None:
    if connection is not None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        _system.probe_when_silent(connection, PROBE_S)
