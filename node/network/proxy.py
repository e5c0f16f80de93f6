"""Passes connections on, unchanged, to a port of the node's own gRPC server.

This lets gRPC clients bootstrap at the Kafka port. They learn the gRPC address from the metadata, so only their first
connection is proxied. Clients of named listeners are always proxied, since grpcio does not reveal at which port a call
arrived. Only grpcio's server needs this module: our own gRPC server takes the connections over directly.
"""

import asyncio
import logging
import socket
from functools import partial
from typing import cast

from penstock.node.network.lookups import connect_by_name
from penstock.node.network.origins import begin_passing, end_passing
from penstock.node.settings.config import Endpoint
from penstock.protocol.address import unmapped

_log = logging.getLogger(__name__)

MAX_UNSENT_BYTES = 256 << 10
"""The limit on buffered data, in each direction."""
STALLED_S = 30.0
"""A connection ends when one side has not read its pending data for this long. The server's ping timeout cannot end it,
because the proxy does not read the server's side, and so misses its close, while the client is not reading."""


class _ProxyPipe(asyncio.Protocol):
    """One end of a connection. Writes what it receives to the other end."""

    def __init__(self, other: asyncio.Transport | None = None) -> None:
        self._other = other
        self._early: list[bytes] = []  # data that arrived before the other end existed
        self._is_lost = False
        self._own: asyncio.Transport
        self._stalled: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep this end."""
        self._own = cast("asyncio.Transport", transport)  # uvloop's is one without being a subclass

    def join(self, other: asyncio.Transport) -> None:
        """Connect this end to the other one."""
        self._other = other
        other.writelines(self._early)
        self._early.clear()
        if self._is_lost:
            _close(other)

    def data_received(self, data: bytes) -> None:
        """Forward the data to the other end."""
        if self._other is None:
            self._early.append(data)
        else:
            self._other.write(data)

    def pause_writing(self) -> None:
        """Stop reading the other end, because this one is full."""
        self._stalled = asyncio.get_running_loop().call_later(STALLED_S, self._own.abort)
        if self._other is not None and not self._other.is_closing():
            self._other.pause_reading()

    def resume_writing(self) -> None:
        """Resume reading the other end."""
        if self._stalled is not None:
            self._stalled.cancel()
        if self._other is not None and not self._other.is_closing():
            self._other.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """Close the other end too, after what was written to it."""
        del exc
        self._is_lost = True
        if self._stalled is not None:
            self._stalled.cancel()
        if self._other is not None:
            _close(self._other)


def _close(end: asyncio.Transport) -> None:
    """Close after what was written, or without it if the other side does not take it."""
    if end.is_closing():
        return
    if end.get_write_buffer_size():
        asyncio.get_running_loop().call_later(STALLED_S, end.abort)
    end.close()


class _UpstreamProxyPipe(_ProxyPipe):
    """The end at the gRPC server."""

    address = Endpoint("", 0)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the address, which is free again after `connection_lost`."""
        super().connection_made(transport)
        self.address = _address(transport.get_extra_info("sockname"))

    def connection_lost(self, exc: Exception | None) -> None:
        """See _ProxyPipe."""
        end_passing(self.address)
        super().connection_lost(exc)


class GrpcProxy:
    """A proxy that passes connections on to the node's own gRPC server. Loop thread only."""

    def __init__(self) -> None:
        self._ends: set[asyncio.Transport] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    def take(self, client: asyncio.Transport, begun: bytes, target: Endpoint) -> None:
        """Take over a connection. `begun` has the bytes that were already read from it."""
        client.pause_reading()
        task = asyncio.get_running_loop().create_task(self._continue(client, begun, target))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _continue(self, client: asyncio.Transport, begun: bytes, target: Endpoint) -> None:
        try:
            server, pipe = await _connect(target, client.get_extra_info("peername"), client.get_extra_info("sockname"))
        except OSError as error:
            _log.warning("cannot pass a gRPC client on to %s: %s", target, error)
            client.abort()
            return
        self._keep(client, server)
        protocol = _ProxyPipe(server)
        protocol.connection_made(client)
        client.set_protocol(protocol)
        server.write(begun)
        pipe.join(client)
        if client.is_closing():
            server.close()
        else:
            client.resume_reading()

    async def begin(self, client: socket.socket, target: Endpoint) -> None:
        """Take over a connection of which nothing was read. Raises OSError."""
        server, pipe = await _connect(target, client.getpeername(), client.getsockname())
        try:
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: _ProxyPipe(server), client)
        except BaseException:
            server.abort()
            raise
        self._keep(transport, server)
        pipe.join(transport)

    def _keep(self, client: asyncio.Transport, server: asyncio.Transport) -> None:
        self._ends = {end for end in self._ends if not end.is_closing()} | {client, server}
        for end in (client, server):
            end.set_write_buffer_limits(MAX_UNSENT_BYTES)

    def close(self) -> None:
        """End all connections."""
        for task in self._tasks:
            task.cancel()
        for end in self._ends:
            end.abort()


type SocketName = tuple[str, int] | None


def _address(name: SocketName) -> Endpoint:
    """Convert a socket's address. `name` is None if the connection has ended."""
    return Endpoint("", 0) if name is None else Endpoint(unmapped(name[0]), name[1])


async def _connect(target: Endpoint, client: SocketName, local: SocketName) -> tuple[asyncio.Transport, _ProxyPipe]:
    """Connect for a client, whose address and port of arrival the server will ask for. Raises OSError."""
    host = "127.0.0.1" if target.is_wildcard else target.host
    connect = partial(asyncio.get_running_loop().create_connection, _UpstreamProxyPipe)
    server, pipe = await connect_by_name(Endpoint(host, target.port), connect)
    begin_passing(pipe.address, _address(client), _address(local).port)
    return server, pipe
