"""One HTTP/2 connection on the event loop: moves bytes between its transport and its session, and detects dead peers.

Frames are taken from it only while the transport takes data, so a peer that does not read holds writers back. The
windows of streams limit the data that arrives. Each stream is notified of its end exactly once, unless it has detached
itself. Loop thread only.
"""

import asyncio
import contextlib
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol, cast

from penstock import _system
from penstock.protocol.http2.session import (
    CLOSED,
    DATA,
    END,
    FULL_OUTPUT_BYTES,
    GOAWAY,
    LAST_HEADERS,
    PING_ACK,
    SETTINGS,
    Events,
    NewSession,
    Session,
)

ALL_FRAMES = (1 << 31) - 1
INTERRUPTED = "an exception has interrupted HTTP/2"
"""Frames may be lost then, so the connection ends. A program's signal handler can raise anywhere."""
LINGER_S = 1.0
"""How long the peer has to take the last frames of a connection that is closed."""
LAST_LOOK_S = 0.1
"""Extra time after a wait for the peer has expired. If this process was stalled, the answer may be there, unread."""
PING_ACK_DELAY_S = 1.0
"""How long the answer to BANDWIDTH_PING is held back while all writes are small."""
SMALL_WRITE_BYTES = 4_096
BANDWIDTH_PING = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The payload of the ping with which gRPC for Go measures the bandwidth (`bdpPing`). It sends one after each response,
unless the last one is unanswered, and waits without a timeout. Answering each would double the reads and writes of
small calls, from which it learns nothing anyway. Other pings may have a short timeout."""
_BANDWIDTH_PING_ACK = b"\0\0\x08\x06\x01\0\0\0\0" + BANDWIDTH_PING  # RFC 9113, 6.7


class ConnectionLimits(NamedTuple):
    """What one end of a connection allows the other."""

    window_bytes: int
    """The flow control window of each stream."""
    frame_bytes: int
    header_list_bytes: int
    streams: int
    """How many streams a client may have open."""
    greeting_s: float
    """How long to wait for the peer's SETTINGS."""
    keepalive_s: float
    """A ping is sent when nothing has arrived for this long."""
    ping_timeout_s: float
    unacknowledged_ms: int
    """The socket's TCP_USER_TIMEOUT, where there is one."""


class StreamListener(Protocol):
    """The receiver of a stream's events."""

    def on_headers(self, block: bytes, is_last: bool) -> None:
        """A header block has arrived."""

    def on_data(self, data: bytes) -> None:
        """Data has arrived. It has taken its part of the window, which only `widen` gives back."""

    def on_end(self) -> None:
        """The peer has sent all its data."""

    def on_sent(self) -> None:
        """The data that `Session.watch_unsent` reported as waiting has been handed to the transport."""

    def on_closed(self, code: int) -> None:
        """Both sides have ended the stream, or one has reset it."""

    def on_lost(self, reason: str) -> None:
        """The connection has ended."""


class Http2Connection[S: Session = Session](asyncio.Protocol, ABC):
    """Either end of a connection."""

    def __init__(self, limits: ConnectionLimits, new_session: NewSession[S]) -> None:
        self.loop = asyncio.get_running_loop()
        self.limits = limits
        self._events: Events = []
        # The session takes the first four limits: window, frame size, header list size and streams.
        self.session = new_session(self._events, limits[:4])
        self.streams: dict[int, StreamListener] = {}
        self.held_bytes = 0
        """The bytes that the streams have received and not passed on. The streams update it themselves."""
        self.is_open = False
        self.gone: asyncio.Future[None] = self.loop.create_future()
        """Done when the socket is closed."""
        self.transport: asyncio.Transport
        self._is_greeted = self._is_paused = self._is_dispatching = False
        self._heard_s = 0.0
        self._timer: asyncio.TimerHandle | None = None
        """The timer for the peer's first SETTINGS, the next ping, its answer, or the end of lingering."""
        self._written_bytes = 0  # the size of the last write
        self._delayed_ack: asyncio.TimerHandle | None = None
        """Set while the answer to BANDWIDTH_PING waits. It goes before the next large write."""

    # ---- what differs between server and client

    @abstractmethod
    def on_new_stream(self, number: int, block: bytes, is_last: bool) -> None:
        """A header block has arrived for a stream that nobody listens to."""

    @abstractmethod
    def on_signal(self, kind: int) -> None:
        """The first SETTINGS, a PING_ACK or a GOAWAY has arrived."""

    @abstractmethod
    def on_ended(self, reason: str) -> None:
        """The connection takes no more streams, and its open streams are about to be notified."""

    # ---- the transport's calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the initial SETTINGS, and start the timeout for the peer's."""
        self.transport = cast("asyncio.Transport", transport)  # uvloop's is one without being a subclass
        self.is_open = True
        with contextlib.suppress(OSError):  # the connection has ended already, which the transport will tell
            _tune(transport.get_extra_info("socket"), self.limits)
        self._expect(self.limits.greeting_s, "handshake timeout")
        self.flush()

    def data_received(self, data: bytes) -> None:
        """Tell the streams what has arrived, and send what follows from it."""
        if self.is_open:
            self.take_frames(data, ALL_FRAMES)
            self.answer()

    def take_frames(self, data: bytes | memoryview, most: int) -> tuple[int, int]:
        """Dispatch at most `most` frames. Return their bytes, and the work in estimated microseconds."""
        self._heard_s = self.loop.time()
        try:
            taken = self.session.receive(data, most)
        except ConnectionError as error:
            self.close(f"the peer has broken the rules of HTTP/2: {error}")
            return len(data), 0
        except BaseException:
            self.abort(INTERRUPTED)
            raise
        self._dispatch()
        return taken

    def answer(self) -> None:
        """Send what follows from the frames that were taken."""
        self.flush()
        self._close_if_over()

    def pause_writing(self) -> None:
        """The transport is full."""
        self._is_paused = True

    def resume_writing(self) -> None:
        """Resume sending, now that the transport takes data."""
        self._is_paused = False
        self.loop.call_soon(self.answer)  # not from within the transport's own writing

    def connection_lost(self, exc: Exception | None) -> None:
        """End all streams."""
        self._end("Socket closed" if exc is None else f"Socket closed: {exc}")
        if self._timer is not None:
            self._timer.cancel()
        if not self.gone.done():
            self.gone.set_result(None)

    # ---- sending

    def flush(self) -> None:
        """Write the session's output, as far as the transport takes data. This may notify streams of their end."""
        try:
            self._write_output()
        except ConnectionError as error:
            self.abort(f"HTTP/2 has failed: {error}")
            return
        except BaseException:
            self.abort(INTERRUPTED)
            raise
        if self._events and not self._is_dispatching:
            self._dispatch()
            self._close_if_over()

    def _write_output(self) -> None:
        while self.is_open and not self._is_paused and not self.transport.is_closing():
            data = self.session.output()
            if data == _BANDWIDTH_PING_ACK and self._delayed_ack is None and self._written_bytes <= SMALL_WRITE_BYTES:
                self._delayed_ack = self.loop.call_later(PING_ACK_DELAY_S, self._write_delayed)
                break
            if data:
                self._written_bytes = len(data)
                is_ack_due = self._delayed_ack is not None and len(data) > SMALL_WRITE_BYTES
                self.transport.write(self._take_delayed() + data if is_ack_due else data)
            if len(data) < FULL_OUTPUT_BYTES:
                break

    def _take_delayed(self) -> bytes:
        timer, self._delayed_ack = self._delayed_ack, None
        if timer is None:
            return b""
        timer.cancel()
        return _BANDWIDTH_PING_ACK

    def _write_delayed(self) -> None:
        frame = self._take_delayed()
        if not self.transport.is_closing():
            self.transport.write(frame)

    def _dispatch(self) -> None:
        """Dispatch the pending events to the streams, including events that arise meanwhile."""
        self._is_dispatching = True
        try:
            for kind, number, value in self._events:
                stream = self.streams.get(number)
                if stream is None:
                    self._on_other(kind, number, value)
                elif kind == DATA:
                    stream.on_data(value)
                elif kind <= LAST_HEADERS:
                    stream.on_headers(value, kind == LAST_HEADERS)
                elif kind == END:
                    stream.on_end()
                elif kind == CLOSED:
                    del self.streams[number]
                    stream.on_closed(value)
                else:
                    stream.on_sent()
        except BaseException:
            self.abort("an event of HTTP/2 could not be handled")  # the following ones are lost
            raise
        finally:
            self._events.clear()
            self._is_dispatching = False

    def _on_other(self, kind: int, number: int, value: Any) -> None:
        if not self.is_open:
            return
        if kind <= LAST_HEADERS:
            self.on_new_stream(number, value, kind == LAST_HEADERS)
        elif kind == (PING_ACK if self._is_greeted else SETTINGS):
            self._is_greeted = True
            self._set_timer(self.limits.keepalive_s, self._keep_alive)
            self.on_signal(kind)
        elif kind == GOAWAY:
            self.on_signal(kind)

    # ---- keepalive and timeouts

    def _set_timer(self, delay_s: float, callback: Callable[..., None], *arguments: object) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.loop.call_later(delay_s, callback, *arguments)

    def _expect(self, within_s: float, reason: str) -> None:
        self._set_timer(within_s, self._set_timer, LAST_LOOK_S, self._give_up, reason)

    def _keep_alive(self) -> None:
        left_s = self._heard_s + self.limits.keepalive_s - self.loop.time()
        if left_s > 0:
            self._set_timer(left_s, self._keep_alive)
            return
        self._expect(self.limits.ping_timeout_s, "ping timeout")
        self.session.ping()
        self.flush()

    def _give_up(self, reason: str) -> None:
        self.session.goaway(reason.encode())
        self.flush()
        self.close(reason)

    # ---- the end

    def close(self, reason: str) -> None:
        """End all streams now, and the connection when the peer has what was written, at the latest after LINGER_S."""
        if not self.is_open:
            return
        self._end(reason)
        self._set_timer(LINGER_S, self.transport.abort)
        if self.transport.is_closing():
            return
        if not self.transport.can_write_eof():
            self.transport.close()
            return
        with contextlib.suppress(OSError):  # a socket that is closed while bytes arrive drops what it has not sent
            self.transport.write_eof()

    def abort(self, reason: str) -> None:
        """End all streams and the connection now."""
        self._end(reason)
        if not self.gone.done():
            self.transport.abort()

    def _close_if_over(self) -> None:
        if self.session.is_over():
            self.close("the connection has ended with GOAWAY")

    def _end(self, reason: str) -> None:
        if not self.is_open:
            return
        self.is_open = False
        self._take_delayed()
        self.on_ended(reason)
        while self.streams:
            self.streams.pop(next(iter(self.streams))).on_lost(reason)


def _tune(connection: socket.socket | None, limits: ConnectionLimits) -> None:
    if connection is None:
        return
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    _system.limit_unacknowledged(connection, limits.unacknowledged_ms)
