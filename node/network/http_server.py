"""The HTTP server of the console, the schema registry and the metrics: a listener, and its kinds of connections.

It owns the limits of time, size and number that keep slow or greedy clients from holding a node's memory. It knows
nothing of what is served.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

import h11

from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.network.tls.port import ListeningPort, open_port
from penstock.node.network.tls.subject import lacks_certificate
from penstock.node.settings.config import Endpoint
from penstock.protocol.address import unmapped
from penstock.protocol.bearer import MAX_HEADERS_BYTES

IDLE_S = 90.0
"""A connection without a request for this long is closed."""
CLOSE_S = 10.0
"""How long a connection that is closed waits until the client has taken its answer."""
HEAD_S = 10.0
"""Longest time from the first byte of a request to the end of its head."""
MAX_HEAD_BYTES = MAX_HEADERS_BYTES
"""Room for the largest token, and for a subject of 1,000 characters, which has up to 12,000 when it is escaped."""
_CHUNK = 64 * 1024


class HttpConnection(ABC):
    """One HTTP connection, which reads the heads of requests and gives up on slow clients. `run` ends with it."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self.host = unmapped(str((writer.get_extra_info("peername") or ("",))[0]))
        """The client's address."""
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        self.is_idle = False
        """Whether there is no request."""

    async def run(self) -> None:
        """Answer requests until the client or an error ends the connection."""
        try:
            while await self._exchange():
                self._http.start_next_cycle()
        except (OSError, TimeoutError, h11.LocalProtocolError):  # OSError: the client is gone
            self._writer.transport.abort()
        finally:
            self.close()

    def close(self) -> None:
        """Close the connection after what was answered is sent."""
        self.is_idle = False
        if not self._writer.is_closing():
            self._writer.close()
            asyncio.get_running_loop().call_later(CLOSE_S, self._writer.transport.abort)

    @abstractmethod
    async def _exchange(self) -> bool:
        """Answer one request. Return whether there may be another."""

    async def _head(self) -> h11.Request | None:
        """Return the head of the next request. None: there is none."""
        event = self._http.next_event()
        if event is h11.NEED_DATA:
            self.is_idle = True
            async with asyncio.timeout(IDLE_S):
                data = await self._reader.read(_CHUNK)
            self.is_idle = False
            self._http.receive_data(data)
            event = self._http.next_event()
        async with asyncio.timeout(HEAD_S):
            while event is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(_CHUNK))
                event = self._http.next_event()
        return event if isinstance(event, h11.Request) else None


BODY_S = 30.0
MAX_BODY_BYTES = 2 * 1024 * 1024
"""A schema of 1 MiB, as JSON in a text in JSON."""
MAX_BODIES_BYTES = 32 * 1024 * 1024
"""Bodies of all connections that are being read."""
MAX_REFUSED_BYTES = 64 * 1024 * 1024
"""Of a body that is too large, this much is read and dropped, so that the client sees the answer."""


class BodyTooLargeError(Exception):
    """A request whose body has more than MAX_BODY_BYTES."""

    def __init__(self) -> None:
        super().__init__(f"the request has more than {MAX_BODY_BYTES} bytes")


class TooManyBodiesError(Exception):
    """A request whose body finds no room, because other connections send too much at the same time."""

    def __init__(self) -> None:
        super().__init__("too many requests are being read; try again")


@dataclass(slots=True)
class HttpBodyBudget:
    """The bytes of request bodies that the connections of a port are reading: at most MAX_BODIES_BYTES."""

    size: int = 0


class HttpBodyConnection(HttpConnection):
    """An HTTP connection that reads the bodies of requests, within limits that all connections of a port share."""

    def __init__(self, bodies: HttpBodyBudget, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(reader, writer)
        self._bodies = bodies

    async def _body(self, size: int) -> bytes:
        """Read the body of a request that states this size. Raises BodyTooLargeError and TooManyBodiesError."""
        if size > MAX_BODY_BYTES:
            raise BodyTooLargeError
        if self._http.they_are_waiting_for_100_continue:
            go_on = h11.InformationalResponse(status_code=100, headers=[])
            self._writer.write(self._http.send(go_on) or b"")
        bodies, parts, reserved = self._bodies, [], size
        if bodies.size + max(size, _CHUNK) > MAX_BODIES_BYTES:
            raise TooManyBodiesError
        bodies.size += reserved
        try:
            async with asyncio.timeout(BODY_S):
                async for data in self._data():
                    parts.append(data)
                    received = sum(map(len, parts))
                    if received > MAX_BODY_BYTES:
                        raise BodyTooLargeError
                    bodies.size += max(0, received - reserved)
                    reserved = max(reserved, received)
        finally:
            bodies.size -= reserved
        return b"".join(parts)

    async def _data(self) -> AsyncIterator[bytes]:
        while True:
            event = self._http.next_event()
            if event is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(_CHUNK))
            elif isinstance(event, h11.Data):
                yield bytes(event.data)
            elif isinstance(event, h11.EndOfMessage):
                return
            else:
                raise ConnectionResetError("the client left in the middle of a request")

    async def _drop_body(self) -> None:
        """Read the rest of a refused request. Otherwise the client may get a reset instead of the answer."""
        if self._writer.can_write_eof():  # TLS has no half-closed connections
            self._writer.write_eof()
        dropped = 0
        async with asyncio.timeout(BODY_S):
            while dropped < MAX_REFUSED_BYTES and (data := await self._reader.read(_CHUNK)):
                dropped += len(data)


_log = logging.getLogger("penstock.node.network.http.pages")

SEND_S = 30.0
"""Longest time in which a client must take a page."""


class HttpPage(NamedTuple):
    """The status and body with which a page is answered."""

    status: int
    body: bytes
    media_type: str = "text/plain; charset=utf-8"


Routes = Mapping[str, Callable[[str], Awaitable[HttpPage]]]
"""For each path who makes its page. The argument is the request's header `Accept`."""


class HttpPageConnection(HttpConnection):
    """An HTTP connection that serves the pages of these routes. Requests have no parameters and no body.

    Clients with TLS must have shown a certificate for the paths in `certified`.
    """

    def __init__(
        self,
        routes: Routes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        certified: Collection[str] = (),
    ) -> None:
        super().__init__(reader, writer)
        self._routes = routes
        self._certified = certified

    async def _exchange(self) -> bool:
        method = b"GET"
        try:
            head = await self._head()
            if head is None:
                return False
            method = head.method
            page = await self._page(head)
            has_ended = isinstance(self._http.next_event(), h11.EndOfMessage)
        except h11.RemoteProtocolError as error:
            page, has_ended = HttpPage(error.error_status_hint, f"the request is not valid: {error}\n".encode()), False
        await self._send(page, is_last=not has_ended, has_body=method != b"HEAD")
        return has_ended and self._http.our_state is h11.DONE

    async def _page(self, head: h11.Request) -> HttpPage:
        path = head.target.partition(b"?")[0].decode("ascii")
        make = self._routes.get(path)
        if make is None:
            return HttpPage(404, f"there is no {path}, only {', '.join(self._routes)}\n".encode())
        if head.method not in {b"GET", b"HEAD"}:
            return HttpPage(405, b"use GET\n")
        if path in self._certified and lacks_certificate(self._writer.transport):
            return HttpPage(
                403, b"show a certificate: the node's setting security.tls.client_certificates asks for it\n"
            )
        accept = b",".join(value for name, value in head.headers if name == b"accept").decode("latin-1")
        try:
            return await make(accept)
        except Exception:  # noqa: BLE001  the boundary: every error is answered and logged
            _log.exception("unexpected error in the page %s", path)
            return HttpPage(500, b"internal error; see the node's log for details\n")

    async def _send(self, page: HttpPage, *, is_last: bool, has_body: bool) -> None:
        headers = [("content-type", page.media_type), ("content-length", str(len(page.body)))]
        headers += [("cache-control", "no-store"), *([("connection", "close")] if is_last else [])]
        self._writer.write(self._http.send(h11.Response(status_code=page.status, headers=headers)) or b"")
        if has_body:
            self._writer.write(self._http.send(h11.Data(data=page.body)) or b"")
        self._writer.write(self._http.send(h11.EndOfMessage()) or b"")
        async with asyncio.timeout(SEND_S):
            await self._writer.drain()


Connect = Callable[[asyncio.StreamReader, asyncio.StreamWriter], HttpConnection]
Admit = Callable[[str, Iterable[str]], float | None]
"""From the address of a new connection and those of the others: after how many seconds it begins. None: not at all."""


def everybody(host: str, connected: Iterable[str]) -> float:
    """Let every address in at once."""
    del host, connected
    return 0.0


class HttpListener:
    """A port for HTTP, which limits its connections and ends them when the node stops.

    `connect` makes a connection. Above `limit`, the oldest one without a request makes room for a new one.

    Loop thread only.
    """

    def __init__(
        self, connect: Connect, address: Endpoint, tls: ClientListenerTls | None, limit: int, admit: Admit = everybody
    ) -> None:
        self._connect = connect
        self._address = address
        self._tls = tls
        self._limit = limit
        self._admit = admit
        self._connections: dict[asyncio.Task[None], HttpConnection] = {}
        self._port: ListeningPort | None = None

    @property
    def url(self) -> str:
        """The listener's address."""
        return f"{'http' if self._tls is None else 'https'}://{self._address}"

    async def start(self) -> None:
        """Open the port. Raises OSError."""
        self._port = await open_port(self._address, self._protocol, self._tls)

    async def stop(self, grace_s: float) -> None:
        """Close the port, and each connection when its request is answered, at the latest after `grace_s`."""
        if self._port is not None:
            self._port.close()
        for connection in self._connections.values():
            if connection.is_idle:
                connection.close()
        if self._connections:
            _, late = await asyncio.wait(self._connections, timeout=grace_s)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)

    def _protocol(self) -> asyncio.BaseProtocol:
        loop = asyncio.get_running_loop()
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(loop=loop), self._accept, loop=loop)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = self._connect(reader, writer)
        pause_s = self._admit(connection.host, (other.host for other in self._connections.values()))
        if pause_s is None or not self._has_room():
            writer.transport.abort()
            return
        task = asyncio.get_running_loop().create_task(_run(connection, pause_s))
        self._connections[task] = connection
        task.add_done_callback(self._connections.pop)

    def _has_room(self) -> bool:
        """Whether there may be another connection. Closes one for it if need be."""
        if len(self._connections) < self._limit:
            return True
        unused = next((connection for connection in self._connections.values() if connection.is_idle), None)
        if unused is not None:
            unused.close()
        return unused is not None


async def _run(connection: HttpConnection, pause_s: float) -> None:
    if pause_s:
        await asyncio.sleep(pause_s)
    await connection.run()
