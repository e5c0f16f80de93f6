"""Sets up TLS on an accepted connection, with small reads to save memory. Loop thread only.

The event loop's TLS reads 256 KiB at once, into two buffers that never shrink. That is most of what a connection could
cost. So this module puts its own asyncio protocol between TLS and the socket, and only a limited number of
authenticated connections that send much data get large reads.
"""

import asyncio
import socket
import ssl
from asyncio import sslproto
from collections.abc import Callable
from typing import Any

import uvloop

SMALL_READ_BYTES = 16 << 10
MAX_LARGE_READERS = 128
"""How many connections of the process may use large reads. Each takes up to 1 MiB until it ends."""
SHUTDOWN_S = 5.0
"""How long a closing connection waits for the client's part of the TLS shutdown."""

_open: dict[int, "_SizedReads"] = {}
"""The open connections by file descriptor, which is all that the transport above TLS reveals of the one below."""
_large: set["_SizedReads"] = set()


class _SizedReads(asyncio.BufferedProtocol):
    """The protocol that forwards all events of a socket to its TLS layer."""

    def __init__(self, tls: Any, number: int, on_handshake_bytes: Callable[[int], None]) -> None:
        self._tls, self._number = tls, number
        self.on_handshake_bytes: Callable[[int], None] | None = on_handshake_bytes
        self.is_limited = True
        self.above: Any = None
        """The transport above TLS."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        _open[self._number] = self
        self._tls.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        if _open.get(self._number) is self:
            del _open[self._number]
        _large.discard(self)
        self.above = None
        self._tls.connection_lost(exc)

    def get_buffer(self, sizehint: int) -> Any:
        buffer = self._tls.get_buffer(sizehint)
        return buffer if self in _large else buffer[:SMALL_READ_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        if self.on_handshake_bytes is not None:
            self.on_handshake_bytes(nbytes)
        elif nbytes == SMALL_READ_BYTES and not self.is_limited and len(_large) < MAX_LARGE_READERS:
            _large.add(self)
            self.above.set_read_buffer_limits()
        self._tls.buffer_updated(nbytes)

    def eof_received(self) -> Any:
        return self._tls.eof_received()

    def pause_writing(self) -> None:
        self._tls.pause_writing()

    def resume_writing(self) -> None:
        self._tls.resume_writing()


async def shake_hands(
    connection: socket.socket,
    protocol: asyncio.BaseProtocol,
    context: ssl.SSLContext,
    timeout_s: float,
    on_bytes: Callable[[int], None],
) -> None:
    """Begin a protocol over TLS on a socket. `on_bytes` is told of each read of the handshake. Raises OSError."""
    loop = asyncio.get_running_loop()
    tls_class: Any = uvloop.loop.SSLProtocol if isinstance(loop, uvloop.Loop) else sslproto.SSLProtocol  # type: ignore[attr-defined]  # the stubs lack it
    done = loop.create_future()
    tls = tls_class(
        loop,
        protocol,
        context,
        done,
        server_side=True,
        ssl_handshake_timeout=timeout_s,
        ssl_shutdown_timeout=SHUTDOWN_S,
    )
    reads, transport = _SizedReads(tls, connection.fileno(), on_bytes), None
    try:
        transport, _ = await loop.connect_accepted_socket(lambda: reads, connection)
        await done
    except BaseException:
        if not done.cancel() and not done.cancelled():
            done.exception()  # or the loop would log an unretrieved exception
        if transport is not None:
            transport.abort()
        raise
    finally:
        reads.on_handshake_bytes = None


def limit_reads(transport: Any, *, is_limited: bool) -> None:
    """Make a transport from `shake_hands` read in small pieces, and at most one piece while it is paused.

    Unless `is_limited`, it switches to large reads when it needs them and fewer than MAX_LARGE_READERS use them.
    """
    connection = transport.get_extra_info("socket")
    reads = None if connection is None else _open.get(connection.fileno())
    if reads is not None and not transport.is_closing():
        reads.is_limited, reads.above = is_limited, transport
        if reads not in _large:
            transport.set_read_buffer_limits(1, 0)
