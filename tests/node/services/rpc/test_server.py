"""What a node's servers guarantee below the services: the behaviour of HTTP/2."""

import asyncio
import contextlib
import struct
from collections.abc import AsyncIterator, Callable

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from penstock.node.services.rpc import server as module
from penstock.node.services.rpc.server import PUBLIC_SERVICES, GrpcHealthStatus, new_server
from penstock.node.settings.config import NodeLimits
from penstock.protocol.keepalive import overridden
from penstock.protocol.loop_grpc.options import limits_of
from tests.nghttp2 import LIBRARIES

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 4, 6, 7, 8
ACK = END_STREAM = 1
END_HEADERS = 4
INITIAL_WINDOW = 4
MAX_WINDOW = 0x7FFF_FFFF


def frame(kind: int, payload: bytes = b"", flags: int = 0, stream: int = 0) -> bytes:
    return struct.pack(">I", len(payload))[1:] + bytes((kind, flags)) + struct.pack(">I", stream) + payload


async def answer(reader: asyncio.StreamReader) -> bytes:
    """Return the next answer to a ping."""
    while True:
        head = await reader.readexactly(9)
        payload = await reader.readexactly(int.from_bytes(head[:3], "big"))
        assert head[3] != GOAWAY, payload
        if head[3] == PING and head[4] & ACK:
            return payload


@pytest.fixture(params=LIBRARIES)
def on_loop(request: pytest.FixtureRequest) -> bool:
    return request.param == "nghttp2"


def test_the_settings_say_how_long_a_client_may_take_nothing() -> None:
    def times(limits: NodeLimits) -> tuple[float, int]:
        connection = limits_of(overridden(module.SERVER_OPTIONS, module.options_for_clients(limits))).connection
        return connection.ping_timeout_s, connection.unacknowledged_ms

    assert times(NodeLimits()) == (12, 5_000)
    assert times(NodeLimits(client_ping_timeout_ms=300_000, client_tcp_timeout_ms=200_000)) == (300, 200_000)


async def test_pings_that_come_at_once_do_not_end_a_connection(on_loop: bool) -> None:
    """So an idle client that checks its connection keeps it. The chaos suite found this."""
    server = new_server(on_loop=on_loop)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(PREFACE + frame(SETTINGS))
        for number in range(20):  # one round trip each, because a refusal may follow an answer
            writer.write(frame(PING, b"%08d" % number))
            assert await answer(reader) == b"%08d" % number
    finally:
        writer.close()
        await server.stop(None)


Start = Callable[..., "contextlib.AbstractAsyncContextManager[int]"]


@pytest.fixture
def limited(monkeypatch: pytest.MonkeyPatch, on_loop: bool) -> Start:
    """Start a server, with lower limits for those that it has. Returns its port."""

    @contextlib.asynccontextmanager
    async def start(*handlers: grpc.GenericRpcHandler, **lower: int) -> AsyncIterator[int]:
        options = [(name, lower.get(name.removeprefix("grpc."), value)) for name, value in module.SERVER_OPTIONS]
        assert {f"grpc.{name}" for name in lower} <= dict(options).keys()
        monkeypatch.setattr(module, "SERVER_OPTIONS", tuple(options))
        server = new_server(on_loop=on_loop)
        server.add_generic_rpc_handlers(handlers)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        try:
            async with asyncio.timeout(60):
                yield port
        finally:
            await server.stop(None)

    return start


async def test_a_connection_must_begin_in_time(limited: Start) -> None:
    async with limited(server_handshake_timeout_ms=100) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(PREFACE[:10])
        assert b"handshake timeout" in await reader.read()
        writer.close()


async def test_connections_have_a_limit(limited: Start) -> None:
    async with limited(max_allowed_incoming_connections=2) as port:
        connections = [await asyncio.open_connection("127.0.0.1", port) for _ in range(3)]
        for _, writer in connections:
            writer.write(PREFACE + frame(SETTINGS))
        firsts = [await reader.read(4) for reader, _ in connections]
        assert sorted(map(bool, firsts)) == [False, True, True]
        for _, writer in connections:
            writer.close()


async def test_a_client_that_reads_nothing_is_sent_little_and_dropped(limited: Start) -> None:
    sent, has_ended = 0, asyncio.Event()

    async def endless(_: bytes, __: object) -> AsyncIterator[bytes]:
        nonlocal sent
        try:
            while True:
                sent += 1
                yield bytes(1 << 20)
        finally:
            has_ended.set()

    handlers = {"all": grpc.unary_stream_rpc_method_handler(endless)}
    names = {":method": "POST", ":scheme": "http", ":path": "/service/all", ":authority": "a", "te": "trailers"}
    names["content-type"] = "application/grpc"
    head = b"".join(b"\0" + b"".join(bytes((len(text),)) + text.encode() for text in pair) for pair in names.items())
    async with limited(grpc.method_handlers_generic_handler("service", handlers), keepalive_timeout_ms=500) as port:
        _, writer = await asyncio.open_connection("127.0.0.1", port, limit=1)
        writer.write(PREFACE + frame(SETTINGS, struct.pack(">HI", INITIAL_WINDOW, MAX_WINDOW)))
        writer.write(frame(WINDOW_UPDATE, struct.pack(">I", MAX_WINDOW - 65_535)))
        writer.write(frame(HEADERS, head, END_HEADERS, 1) + frame(DATA, bytes(5), END_STREAM, 1))
        await has_ended.wait()
        assert sent < 20  # most of it is in the buffers of the operating system
        writer.close()


@pytest.mark.skipif(not hasattr(health_pb2, "HealthListRequest"), reason="this version of the library has no List")
async def test_the_health_of_all_services_is_listed(on_loop: bool) -> None:
    server, health = new_server(on_loop=on_loop), GrpcHealthStatus()
    health.register(server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            stub = health_pb2_grpc.HealthStub(channel)
            for serving in (True, False):
                await health.report(serving=serving)
                response = await stub.List(health_pb2.HealthListRequest())
                expected = (
                    health_pb2.HealthCheckResponse.SERVING if serving else health_pb2.HealthCheckResponse.NOT_SERVING
                )
                assert {name: found.status for name, found in response.statuses.items()} == dict.fromkeys(
                    ("", *PUBLIC_SERVICES), expected
                )
    finally:
        await server.stop(None)


async def test_reflection_lists_the_services(on_loop: bool) -> None:
    server = new_server(on_loop=on_loop)
    GrpcHealthStatus().register(server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            ask = reflection_pb2_grpc.ServerReflectionStub(channel).ServerReflectionInfo
            (answer,) = [one async for one in ask([reflection_pb2.ServerReflectionRequest(list_services="")])]
        assert {service.name for service in answer.list_services_response.service} > set(PUBLIC_SERVICES)
    finally:
        await server.stop(None)
