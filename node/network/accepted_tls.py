"""TLS on an accepted connection, without buffers of its own. Loop thread only.

The event loop's TLS allocates 256 KiB for each connection, and OpenSSL's buffers grow to the largest read and write and
never shrink. Here all connections read into one buffer, and OpenSSL gets one whole record at a time. So a connection
costs little more than its keys (ADR 60). What is written is encrypted at once, and waits in the socket's transport.
"""

import asyncio
import contextlib
import socket
import ssl
import threading
from collections.abc import Callable, Iterable
from typing import Any, cast

HEADER_BYTES = 5
CONTENT_BYTES = 16 << 10
MAX_RECORD_BYTES = HEADER_BYTES + CONTENT_BYTES + 2_048
"""A record's header, its largest content, and its largest size when encrypted (RFC 5246, 6.2.3)."""
TINY_READ_BYTES = 1 << 10
STRANGER_READ_BYTES = 4 << 10
SMALL_READ_BYTES = 16 << 10
LARGE_READ_BYTES = 256 << 10
"""How much a connection reads at a time. It keeps up to one read and one record while its protocol has paused it."""
MAX_LARGE_READERS = 128
"""How many connections of the process may use large reads."""
USUAL_HANDSHAKE_BYTES = 4 << 10
"""A client without a certificate sends less in its handshake. OpenSSL keeps parts of that."""
SHUTDOWN_S = 5.0
"""How long a closing connection waits for the client's end."""

_large: set[TlsTransport] = set()


class _Buffers(threading.local):
    """The buffers that all connections of an event loop share. They hold nothing between two reads."""

    def __init__(self) -> None:
        self.encrypted = memoryview(bytearray(MAX_RECORD_BYTES + LARGE_READ_BYTES))
        self.decrypted = memoryview(bytearray(MAX_RECORD_BYTES + LARGE_READ_BYTES))


_buffers = _Buffers()


class TlsTransport(asyncio.Transport, asyncio.BufferedProtocol):
    """The transport of a protocol over TLS, which is itself the protocol of the socket's transport."""

    def __init__(self, protocol: asyncio.BaseProtocol, context: ssl.SSLContext) -> None:
        self._protocol: Any = protocol
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._socket: asyncio.Transport
        self._handshake: asyncio.Event | None = asyncio.Event()
        """Set when the handshake is over. None once the protocol has begun."""
        self._failure = ""  # why the handshake has failed, if TLS knows
        self.handshake_bytes = 0
        self.on_read: Callable[[], None] | None = None
        """Called after each read from the socket, also if it has completed no record."""
        self.unfinished = b""
        """The part of the next record that has arrived."""
        self._undelivered = b""  # what was decrypted while the protocol did not read
        self._read_bytes, self._may_grow = TINY_READ_BYTES, False
        # In order: the protocol does not read; the client has sent its end; this side has; a record had no content.
        self._is_paused = self._has_ended = self._is_closing = self._had_other_record = False
        self._shutdown: asyncio.TimerHandle | None = None

    async def wait_for_handshake(self) -> None:
        """Return when the protocol has begun. Raises OSError if the connection has ended before."""
        if self._handshake is not None:
            await self._handshake.wait()
        if self._handshake is not None:
            raise ConnectionAbortedError(self._failure)

    def limit_reads(self, size: int, *, may_grow: bool = False) -> None:
        """Read `size` bytes at a time. With `may_grow`, switch to large reads when they are needed and to be had."""
        self._read_bytes, self._may_grow = size, may_grow
        _large.discard(self)

    @property
    def is_small(self) -> bool:
        """Whether OpenSSL keeps nothing of a size that a stranger has chosen, as long as all reads were tiny."""
        is_usual = self.handshake_bytes <= USUAL_HANDSHAKE_BYTES or self._tls.getpeercert(binary_form=True) is not None
        return is_usual and not self._had_other_record

    # ---- the socket's events

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the client's first message."""
        self._socket = cast("asyncio.Transport", transport)  # uvloop's is one without being a subclass
        self._socket.set_write_buffer_limits(0)  # uvloop would hold the handshake back until the turn's end

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002  asyncio names it
        """Return the space behind the unfinished record."""
        space, size = _buffers.encrypted, len(self.unfinished)
        if size:
            space[:size] = self.unfinished
        return space[size : size + self._read_bytes]

    def buffer_updated(self, nbytes: int) -> None:
        """Decrypt the records that are whole, and pass their content on."""
        if self._is_closing:
            return
        if self._handshake is not None:
            self.handshake_bytes += nbytes
        elif self._may_grow and nbytes == self._read_bytes and len(_large) < MAX_LARGE_READERS:
            _large.add(self)
            self._read_bytes, self._may_grow = LARGE_READ_BYTES, False
        try:
            content = self._decrypt(_buffers.encrypted[: len(self.unfinished) + nbytes])
        except ssl.SSLError as error:
            self._failure = str(error)
            self.abort()
            return
        self._deliver(self._undelivered + content if self._undelivered else content)
        if self.on_read is not None:
            self.on_read()

    def eof_received(self) -> bool:
        """Let the socket close. The protocol is not told of an end that TLS has not confirmed."""
        self._is_closing = True
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the protocol. Leave no reference cycle, since a node seldom collects its garbage."""
        protocol, self._protocol, self.on_read = self._protocol, None, None
        self._is_closing, self.unfinished, self._undelivered = True, b"", b""
        _large.discard(self)
        if self._shutdown is not None:
            self._shutdown.cancel()
        if self._handshake is None:
            protocol.connection_lost(exc)
        else:
            self._handshake.set()

    def pause_writing(self) -> None:
        """Tell the protocol."""
        if self._handshake is None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Tell the protocol."""
        if self._handshake is None:
            self._protocol.resume_writing()

    # ---- reading

    def _decrypt(self, data: memoryview) -> memoryview:
        """Return the content of the whole records, and keep the rest. Raises ssl.SSLError."""
        content, size, at, end = _buffers.decrypted, 0, 0, len(data)
        while end - at >= HEADER_BYTES and not (self._has_ended or self._is_closing):
            record_bytes = HEADER_BYTES + (data[at + 3] << 8 | data[at + 4])
            if record_bytes > MAX_RECORD_BYTES:
                raise ssl.SSLError(f"a record cannot have {record_bytes} bytes")
            if at + record_bytes > end:
                break
            self._incoming.write(data[at : at + record_bytes])
            at += record_bytes
            if self._handshake is None:
                size += self._read_record(content[size:])
            else:
                self._shake_hands(self._handshake)
        self.unfinished = bytes(data[at:]) if at < end and not self._has_ended else b""
        if self._outgoing.pending and not self.is_closing():
            self._socket.write(self._outgoing.read())
        return content[:size]

    def _read_record(self, space: memoryview) -> int:
        try:
            size = cast("int", self._tls.read(CONTENT_BYTES, cast("bytearray", space)))  # the stubs lack this form
        except ssl.SSLWantReadError:
            self._had_other_record = True
            return 0
        self._has_ended = not size
        return size

    def _shake_hands(self, handshake: asyncio.Event) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return
        self._socket.write(self._outgoing.read())
        self.set_write_buffer_limits()
        self._handshake = self.on_read = None
        handshake.set()
        self._protocol.connection_made(self)

    def _deliver(self, content: bytes | memoryview) -> None:
        """Pass content on for as long as the protocol reads, and then the client's end."""
        while content and not (self._is_paused or self._is_closing):
            protocol = self._protocol
            if isinstance(protocol, asyncio.BufferedProtocol):
                space = cast("memoryview", protocol.get_buffer(len(content)))
                size = min(len(space), len(content))
                space[:size], content = content[:size], content[size:]
                protocol.buffer_updated(size)
            else:
                data, content = bytes(content), b""
                protocol.data_received(data)
        self._undelivered = bytes(content) if content else b""
        if self._has_ended and not (self._is_paused or self._is_closing):
            self._protocol.eof_received()
            self.close()

    def pause_reading(self) -> None:
        """Pass nothing on, and read nothing more."""
        if not self._is_paused and not self.is_closing():
            self._is_paused = True
            self._socket.pause_reading()

    def resume_reading(self) -> None:
        """Go on, from the next turn of the loop."""
        if self._is_paused and not self.is_closing():
            self._is_paused = False
            if self._undelivered or self._has_ended:
                asyncio.get_running_loop().call_soon(self._catch_up)
            else:
                self._socket.resume_reading()

    def _catch_up(self) -> None:
        try:
            self._deliver(memoryview(self._undelivered))
        except BaseException:
            self.abort()  # as the socket's transport does when a protocol fails
            raise
        if not self._is_paused and not self.is_closing():
            self._socket.resume_reading()

    # ---- writing

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send. Does nothing on a connection that is closing."""
        if self.is_closing():
            return
        records, at, rest = [], 0, memoryview(data)
        most = min(CONTENT_BYTES, self._read_bytes)  # OpenSSL's buffer stays as large as the largest record
        try:
            while at < len(rest):
                at += self._tls.write(rest[at : at + most])
                records.append(self._outgoing.read())
        except ssl.SSLError:
            self.abort()
            return
        self._socket.write(b"".join(records))

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        """Encrypt and send, in as few records as possible."""
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        """Return False: TLS cannot be half closed."""
        return False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the limits of the socket's transport, where all that is unsent waits."""
        if not self._socket.is_closing():
            self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return how many encrypted bytes the socket has not taken."""
        return self._socket.get_write_buffer_size()

    # ---- the rest of a transport

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return `ssl_object`, `sslcontext`, or what the socket's transport knows."""
        if name == "ssl_object":
            return self._tls
        if name == "sslcontext":
            return self._tls.context
        return default if self._protocol is None else self._socket.get_extra_info(name, default)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Pass further events to another protocol."""
        self._protocol = protocol

    def is_closing(self) -> bool:
        """Whether the connection is closing or closed."""
        return self._is_closing or self._socket.is_closing()

    def close(self) -> None:
        """Send what was written, and close at the client's end, or after SHUTDOWN_S.

        Until then all that arrives is dropped: a socket that is closed while bytes arrive loses what it has not sent.
        """
        if self.is_closing():
            return
        self._is_closing, self._read_bytes = True, SMALL_READ_BYTES
        self._shutdown = asyncio.get_running_loop().call_later(SHUTDOWN_S, self.abort)
        try:
            self._say_goodbye()
        except OSError:  # the client is gone
            self.abort()

    def _say_goodbye(self) -> None:
        with contextlib.suppress(ssl.SSLWantReadError):
            self._tls.unwrap()
        self._socket.write(self._outgoing.read())
        if self._has_ended:
            self._socket.close()
        elif not self._socket.is_closing():
            self._socket.write_eof()
            self._socket.resume_reading()

    def abort(self) -> None:
        """End the connection at once."""
        self._is_closing = True
        if self._protocol is not None:
            self._socket.abort()


async def shake_hands(
    connection: socket.socket,
    protocol: asyncio.BaseProtocol,
    context: ssl.SSLContext,
    timeout_s: float,
    on_bytes: Callable[[int], None],
) -> None:
    """Begin a protocol over TLS on a socket. `on_bytes` is told how much the handshake has read. Raises OSError."""
    tls, transport = TlsTransport(protocol, context), None
    tls.on_read = lambda: on_bytes(tls.handshake_bytes)
    try:
        async with asyncio.timeout(timeout_s):
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: tls, connection)
            await tls.wait_for_handshake()
    except BaseException:
        if transport is not None:
            tls.abort()
        raise
