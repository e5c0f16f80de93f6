"""Both ends of a connection for tests: a server with a few handlers, and a client that sends any frames."""

import asyncio
import contextlib
import struct
from collections.abc import AsyncIterator, Callable
from typing import Any, NamedTuple

import grpc

from penstock.node.cluster.peers import channel_to
from penstock.node.services.rpc.server import new_server
from penstock.protocol.address import Address
from tests.nghttp2 import http2_by

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
ACK = END_STREAM = 1
END_HEADERS = 4
WAIT_S = 60
ON_LOOP = "on the loop"
"""In place of a library: that of the fixture `each_library`, or else the one that a node would choose."""
PATIENT = {"keepalive_time_ms": 2_000 * WAIT_S, "keepalive_timeout_ms": 1_000 * WAIT_S}
"""Both ends stand still with this process. After a few seconds of that, a node's would ping or drop the connection."""
PATIENT_CHANNEL = PATIENT | {"min_reconnect_backoff_ms": 1_000 * WAIT_S}
"""A node's channel of grpcio waits only half a second for the greeting, which this process's loop must send."""


def options(**given: int) -> tuple[tuple[str, int], ...]:
    """gRPC's options; two underscores stand for a dot."""
    return tuple((f"grpc.{name.replace('__', '.')}", value) for name, value in given.items())


class Service:
    """Handlers that note what happens to them."""

    def __init__(self) -> None:
        self.began = self.ended = self.written = self.most_running = 0
        self.go = asyncio.Event()
        self.context: Any = None
        self._changed = asyncio.Event()

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._changed.clear()
            await self._changed.wait()

    def handler(self) -> grpc.GenericRpcHandler:
        unary = {"Echo": self.echo, "Size": self.size, "Zeros": self.zeros, "Refuse": self.refuse, "Wait": self.wait}
        streams = {"Late": self.late, "Pour": self.pour, "Stubborn": self.stubborn}
        methods = {name: grpc.unary_unary_rpc_method_handler(self._noted(one)) for name, one in unary.items()}
        methods |= {name: grpc.stream_stream_rpc_method_handler(self._noted(one)) for name, one in streams.items()}
        return grpc.method_handlers_generic_handler("t.T", methods)

    def _noted(self, behavior: Any) -> Any:
        async def call(request: Any, context: Any) -> Any:
            self.began, self.context = self.began + 1, context
            self.most_running = max(self.most_running, self.began - self.ended)
            self._changed.set()
            try:
                return await behavior(request, context)
            finally:
                self.ended += 1
                self._changed.set()

        return call

    async def echo(self, request: bytes, context: Any) -> bytes:
        context.set_trailing_metadata([entry for entry in context.invocation_metadata() if entry[0].startswith("x-")])
        return request

    async def size(self, request: bytes, _: Any) -> bytes:
        return b"%d" % len(request)

    async def zeros(self, request: bytes, _: Any) -> bytes:
        return bytes(int(request))

    async def refuse(self, request: bytes, context: Any) -> None:
        await context.abort(grpc.StatusCode.NOT_FOUND, request.decode())

    async def wait(self, request: bytes, _: Any) -> bytes:
        await self.go.wait()
        return request

    async def late(self, requests: AsyncIterator[bytes], context: Any) -> None:
        """Read nothing before `go`, then answer how many bytes have come."""
        await self.go.wait()
        await context.write(b"%d" % sum([len(request) async for request in requests]))

    async def pour(self, _: Any, context: Any) -> None:
        """Write megabytes until `go`."""
        while not self.go.is_set():
            await context.write(bytes(1 << 20))
            self.written += 1
            self._changed.set()

    async def stubborn(self, _: Any, __: Any) -> None:
        """End only at `go`, also when cancelled."""
        while not self.go.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await self.go.wait()


def _by(library: str) -> contextlib.AbstractContextManager[None]:
    return contextlib.nullcontext() if library == ON_LOOP else http2_by(library)


class Served(NamedTuple):
    server: Any
    address: Address
    service: Service

    def at(self, host: str) -> Served:
        return self._replace(address=self.address._replace(host=host))

    def channel(self, library: str = "grpcio", **given: int) -> Any:
        with _by(library):
            return channel_to(self.address, None, options(**PATIENT_CHANNEL | given), on_loop=library != "grpcio")


@contextlib.asynccontextmanager
async def serving(library: str = ON_LOOP, host: str = "127.0.0.1", **given: int) -> AsyncIterator[Served]:
    """Run a node's server, with other values for these options."""
    with _by(library):
        server, service = new_server((), options(**PATIENT | given), on_loop=library != "grpcio"), Service()
    server.add_generic_rpc_handlers((service.handler(),))
    address = Address(host, server.add_insecure_port(str(Address(host, 0))))
    await server.start()
    try:
        async with asyncio.timeout(WAIT_S):
            yield Served(server, address, service)
    finally:
        service.go.set()
        await server.stop(None)


async def code_of(call: Any) -> grpc.StatusCode:
    try:
        await call
    except grpc.aio.AioRpcError as error:
        return error.code()
    return grpc.StatusCode.OK


# ---- frames


def frame(kind: int, payload: bytes = b"", flags: int = 0, stream: int = 0) -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def text(value: bytes) -> bytes:
    """A string of HPACK, without Huffman's code."""
    if len(value) < 127:
        return bytes((len(value),)) + value
    left, size = len(value) - 127, bytearray(b"\x7f")
    while left >= 128:
        size.append(left & 127 | 128)
        left >>= 7
    return bytes((*size, left)) + value


def fields(method: str, more: dict[str, str] | None = None) -> bytes:
    named = {":method": "POST", ":scheme": "http", ":path": f"/t.T/{method}", ":authority": "a", "te": "trailers"}
    named |= {"content-type": "application/grpc"} | (more or {})
    return b"".join(b"\0" + text(name.encode()) + text(value.encode()) for name, value in named.items())


def message(data: bytes, flag: int = 0) -> bytes:
    return struct.pack(">BI", flag, len(data)) + data


def call(stream: int, method: str, data: bytes | None = None, more: dict[str, str] | None = None) -> bytes:
    """The frames that begin a call, and with `data` end it."""
    begin = frame(HEADERS, fields(method, more), END_HEADERS, stream)
    return begin if data is None else begin + frame(DATA, data, END_STREAM, stream)


def reset(stream: int) -> bytes:
    return frame(RST_STREAM, (8).to_bytes(4), 0, stream)


class Frame(NamedTuple):
    kind: int
    flags: int
    stream: int
    payload: bytes


class RawClient(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def next(self, *kinds: int) -> Frame | None:
        """Return the next frame of one of these kinds. None: the connection has ended."""
        try:
            while True:
                head = await self.reader.readexactly(9)
                payload = await self.reader.readexactly(int.from_bytes(head[:3]))
                if head[3] in kinds:
                    return Frame(head[3], head[4], int.from_bytes(head[5:]), payload)
        except asyncio.IncompleteReadError, ConnectionError:
            return None

    async def round_trip(self) -> bool:
        """Wait until the server has taken all that was sent. False: it has ended the connection instead."""
        self.writer.write(frame(PING, b"the last"))
        while (found := await self.next(PING)) is not None:
            if found.payload == b"the last":
                return True
        return False


@contextlib.asynccontextmanager
async def raw_client(address: Address) -> AsyncIterator[RawClient]:
    """Connect and greet."""
    client = RawClient(*await asyncio.open_connection(*address))
    client.writer.write(PREFACE + frame(SETTINGS))
    try:
        yield client
    finally:
        client.writer.transport.abort()
