"""The channel on the event loop: names, silent and strange servers, and connections that are used up."""

import asyncio
import contextlib
import socket
import threading
from collections.abc import AsyncIterator
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import grpc
import pytest
import trustme
from cryptography import x509

from penstock.client.local.ports import free_ports
from penstock.node.cluster.peers import channel_to
from penstock.node.network.tls.credentials import InterNodeTls
from penstock.node.services.rpc.server import GrpcListener, new_server
from penstock.node.settings.tls import PeerTlsSettings
from penstock.protocol.address import Address
from penstock.protocol.connecting import plain_reason
from penstock.protocol.http2.connection import ALL_FRAMES
from penstock.protocol.http2.h2_session import H2Session
from penstock.protocol.http2.library import nghttp2_session
from penstock.protocol.http2.session import CLOSED, DATA
from penstock.protocol.loop_grpc import channel as module
from penstock.protocol.loop_grpc import dialing
from penstock.protocol.loop_grpc.headers import request_block
from tests.certificates import Authority
from tests.nghttp2 import OF_CHANNELS, OF_LOOP_CHANNELS, http2_by, needs_nghttp2
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import RawClient, code_of, frame, serving

pytestmark = [pytest.mark.long, needs_nghttp2]
Code = grpc.StatusCode
State = grpc.ChannelConnectivity
libraries = pytest.mark.parametrize("library", OF_LOOP_CHANNELS)


@contextlib.asynccontextmanager
async def answering(greeting: bytes, answer: bytes, library: str = "nghttp2", **given: int) -> AsyncIterator[Any]:
    """Return a channel to a server that sends these frames at once, those for the first call, and nothing else."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        writer.write(greeting)
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            await reader.readexactly(len(ends.PREFACE))
            if await RawClient(reader, writer).next(ends.HEADERS):
                writer.write(answer)

    writers: list[asyncio.StreamWriter] = []
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    address = Address(*server.sockets[0].getsockname())
    try:
        async with asyncio.timeout(ends.WAIT_S):
            with http2_by(library):
                channel = channel_to(address, None, ends.options(**given), on_loop=library != "grpcio")
            async with channel:
                yield channel
    finally:
        server.close()
        for writer in writers:
            writer.transport.abort()


GREETING = frame(ends.SETTINGS) + frame(ends.SETTINGS, flags=ends.ACK)
LAST = ends.END_HEADERS | ends.END_STREAM


def _status(number: int) -> bytes:
    return frame(ends.HEADERS, b"\0" + ends.text(b":status") + ends.text(b"%d" % number), LAST, 1)


@pytest.mark.parametrize("library", OF_CHANNELS)
@pytest.mark.parametrize(
    ("answer", "code"),
    [
        (_status(503), Code.UNAVAILABLE),
        (_status(404), Code.UNIMPLEMENTED),
        (frame(ends.RST_STREAM, (8).to_bytes(4), 0, 1), Code.CANCELLED),
        (frame(ends.RST_STREAM, (2).to_bytes(4), 0, 1), Code.INTERNAL),
    ],
    ids=["503", "404", "cancel", "error"],
)
async def test_an_answer_without_a_status_gets_one(library: str, answer: bytes, code: grpc.StatusCode) -> None:
    async with answering(GREETING, answer, library, min_reconnect_backoff_ms=60_000) as channel:
        assert await code_of(channel.unary_unary("/t.T/Echo")(b"")) is code


@libraries
async def test_a_call_that_goaway_has_overtaken_is_unavailable(library: str) -> None:
    async with answering(GREETING, frame(ends.GOAWAY, bytes(8)), library) as channel:
        assert await code_of(channel.unary_unary("/t.T/Echo")(b"")) is Code.UNAVAILABLE
        assert channel.get_state() is State.IDLE


def _field(name: bytes, value: bytes) -> bytes:
    return b"\0" + ends.text(name) + ends.text(value)


def _response(*more: bytes) -> bytes:
    begin = frame(ends.HEADERS, _field(b":status", b"200") + b"".join(more), ends.END_HEADERS, 1)
    return (
        begin
        + frame(ends.DATA, ends.message(b"done"), 0, 1)
        + frame(ends.HEADERS, _field(b"grpc-status", b"0"), LAST, 1)
    )


@libraries
async def test_a_call_that_the_server_has_taken_ends_after_goaway(library: str) -> None:
    goaways = b"".join(frame(ends.GOAWAY, last.to_bytes(4) + bytes(4)) for last in (module.LAST_STREAM, 1))
    async with answering(GREETING, goaways + frame(ends.PING, bytes(8)) + _response(), library) as channel:
        assert await channel.unary_unary("/t.T/Echo")(b"") == b"done"
        assert channel.get_state() is State.IDLE


@libraries
@pytest.mark.parametrize(
    ("answer", "code"),
    [
        (frame(ends.GOAWAY, bytes(4)), Code.UNAVAILABLE),
        (frame(ends.DATA, bytes(20_000), 0, 1), Code.UNAVAILABLE),
        (frame(ends.HEADERS, b"\xff" * 20, LAST, 1), Code.UNAVAILABLE),
        (_response(_field(b"x", b"a\ngrpc-status\x000")), Code.INTERNAL),
        (_response(_field(b"x", b"a" * 3_000)), Code.RESOURCE_EXHAUSTED),
    ],
    ids=["short goaway", "long frame", "no hpack", "separators", "long headers"],
)
async def test_a_malformed_answer_fails_the_call(library: str, answer: bytes, code: grpc.StatusCode) -> None:
    limits = {"http2__max_frame_size": 16_384, "absolute_max_metadata_size": 2_000, "max_metadata_size": 2_000}
    async with answering(GREETING, answer, library, **limits) as channel:
        assert await code_of(channel.unary_unary("/t.T/Echo")(b"")) is code


@pytest.mark.parametrize("new_session", [H2Session, nghttp2_session])
def test_a_server_that_pings_and_reads_nothing_is_given_up(new_session: Any) -> None:
    session = new_session([], (65_535, 16_384, 16_384, 100))
    with pytest.raises(ConnectionError):
        session.receive(GREETING + frame(ends.PING, bytes(8)) * 11_000, ALL_FRAMES)


@pytest.mark.parametrize("new_session", [H2Session, nghttp2_session])
def test_frames_may_arrive_byte_by_byte(new_session: Any) -> None:
    events: list[Any] = []
    session = new_session(events, (65_535, 16_384, 16_384, 100))
    session.end(session.request(request_block("a", "/t.T/Echo", "test", is_secure=False)))
    session.output()
    for byte in GREETING + frame(ends.GOAWAY, (1).to_bytes(4) + bytes(4)) + _response():
        assert not session.is_over()
        session.receive(bytes((byte,)), ALL_FRAMES)
    session.output()
    assert b"".join(value for kind, _, value in events if kind == DATA) == ends.message(b"done")
    assert (events[-1], session.is_over()) == ((CLOSED, 1, 0), True)


async def test_a_channel_connects_although_its_task_was_cancelled() -> None:
    async with serving() as served, served.channel("nghttp2") as channel:
        others = asyncio.all_tasks()
        call = channel.unary_unary("/t.T/Echo")(b"here")
        (connecting,) = asyncio.all_tasks() - others
        connecting.cancel()
        assert await call == b"here"


@libraries
async def test_a_server_that_answers_no_ping_is_given_up(library: str) -> None:
    async with answering(GREETING, b"", library, keepalive_time_ms=50, http2__ping_timeout_ms=50) as channel:
        call = channel.unary_unary("/t.T/Echo")(b"")
        assert (await call.code(), await call.details()) == (Code.UNAVAILABLE, "ping timeout")
        assert channel.get_state() is State.IDLE


@pytest.mark.parametrize(
    ("greeting", "why"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "it answers in HTTP/1, so this is not a port for gRPC"),
        (b"\x15\x03\x03\0\x02\x02\x46", "its answer is not HTTP/2"),  # an alert of TLS
    ],
)
@libraries
async def test_a_server_of_another_protocol_is_named(library: str, greeting: bytes, why: str) -> None:
    async with answering(greeting, b"", library) as channel:
        call = channel.unary_unary("/t.T/Echo")(b"")
        assert (await call.code(), plain_reason(await call.details())) == (Code.UNAVAILABLE, why)


@libraries
async def test_a_server_that_does_not_greet_is_not_connected(library: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "GREETING_S", 0.05)
    async with answering(b"", b"", library) as channel:
        assert await code_of(channel.unary_unary("/t.T/Echo")(b"")) is Code.UNAVAILABLE
        assert channel.get_state() is State.TRANSIENT_FAILURE


async def test_a_call_does_not_wait_for_an_address_that_accepts_and_stays_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Replication, heartbeats, probes and forwarded calls all use such channels."""
    monkeypatch.setattr(module, "GREETING_S", 2 * ends.WAIT_S)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with serving() as served, served.at("node..1").channel("nghttp2") as channel:
            addresses = (silent.getsockname(), tuple(served.address))
            targets = [dialing.ResolvedAddress(socket.AF_INET, address) for address in addresses]
            monkeypatch.setattr(dialing, "_look_up", lambda _: targets)
            assert await channel.unary_unary("/t.T/Echo")(b"here", timeout=ends.WAIT_S) == b"here"
            reader, writer = await asyncio.open_connection(sock=silent.accept()[0])
            with contextlib.closing(writer), contextlib.suppress(ConnectionResetError):
                await asyncio.wait_for(reader.read(), ends.WAIT_S)  # the channel has closed that connection


async def test_a_name_is_looked_up() -> None:
    async with serving() as served, channel_to(Address("localhost", served.address.port), on_loop=True) as channel:
        assert await channel.unary_unary("/t.T/Echo")(b"here", wait_for_ready=True) == b"here"


async def test_a_name_that_cannot_be_looked_up_says_so() -> None:
    async with channel_to(Address("no..name", 1), on_loop=True) as channel:  # refused before any server is asked
        call = channel.unary_unary("/t.T/Echo")(b"")
        assert await call.code() is Code.UNAVAILABLE
        assert plain_reason(await call.details()) == "the name of the host is unknown here"


async def test_names_without_an_answer_hold_up_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    asked, answer, real = [], threading.Event(), socket.getaddrinfo

    def slow(host: str, *more: Any, **named: Any) -> Any:
        if ".." not in host:
            return real(host, *more, **named)
        asked.append(host)
        answer.wait(ends.WAIT_S)
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    monkeypatch.setattr(socket, "getaddrinfo", slow)
    names = [f"node..{number}" for number in range(8)]  # not even the real function would ask a server for them
    async with serving() as served, contextlib.AsyncExitStack() as stack:
        stack.callback(answer.set)
        addresses = [Address(name, served.address.port) for name in (*names, *names, "localhost")]
        channels = [await stack.enter_async_context(channel_to(address, on_loop=True)) for address in addresses]
        *stuck, last = (channel.unary_unary("/t.T/Echo")(b"here", wait_for_ready=True) for channel in channels)
        assert await last == b"here"
        assert not any(call.done() for call in stuck)
        assert len(asked) == len(set(asked))


@pytest.mark.parametrize("is_silent", [False, True])
async def test_a_channel_connects_again_while_no_name_server_answers(
    is_silent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer, real = threading.Event(), socket.getaddrinfo

    def failing(*_: Any, **__: Any) -> Any:
        answer.wait(ends.WAIT_S if is_silent else 0)
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    monkeypatch.setattr(module, "RESOLVE_S", 2 * ends.WAIT_S)
    async with serving() as served, contextlib.AsyncExitStack() as stack:
        stack.callback(answer.set)
        monkeypatch.setattr(socket, "getaddrinfo", lambda _, *more, **named: real("127.0.0.1", *more, **named))
        channel = served.at("node..1").channel("nghttp2", dns_min_time_between_resolutions_ms=0)
        echo = (await stack.enter_async_context(channel)).unary_unary("/t.T/Echo")
        await echo(b"", wait_for_ready=True)
        monkeypatch.setattr(socket, "getaddrinfo", failing)
        for connection in list(served.server.connections):
            connection.abort("it breaks")
        await channel.wait_for_state_change(State.READY)
        assert await echo(b"again") == b"again"


@pytest.mark.parametrize(
    ("host", "name", "is_accepted"),
    [
        ("N1.nodes.example", "n1.nodes.example", True),
        ("n1.nodes.example.", "n1.nodes.example", True),
        ("n1.nodes.example", "n1.nodes.example.", True),
        ("n1.nodes.example.", "*.nodes.example", True),
        ("n_1.my_nodes.example", "*.my_nodes.example", True),
        ("127.0.0.1", "127.0.0.1", True),
        ("n2.nodes.example", "n1.nodes.example", False),
        ("nodes.example", "*.nodes.example", False),
        ("a.n1.nodes.example", "*.nodes.example", False),
        ("n1.nodes.example", "n*.nodes.example", False),
        ("common", "n1.nodes.example", False),
        ("common", x509.IPAddress(IPv4Address("127.0.0.1")), True),
        ("common", x509.UniformResourceIdentifier("spiffe://example/n1"), True),
        ("other", x509.IPAddress(IPv4Address("127.0.0.1")), False),
    ],
)
async def test_a_certificate_is_valid_for_the_hosts_that_grpcio_accepts(
    host: str, name: Any, is_accepted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *more, **named: real("127.0.0.1", *more, **named))
    alternative = x509.DNSName(name) if isinstance(name, str) else name  # exactly as it is written here
    monkeypatch.setattr(trustme, "_identity_string_to_x509", lambda _: alternative)
    authority, address = Authority(tmp_path), Address("127.0.0.1", *free_ports(1))
    files, service = authority.issue("common", "replaced"), ends.Service()
    tls = InterNodeTls(PeerTlsSettings(files.certificate, files.key, authority.path))
    server = new_server(on_loop=True)
    server.add_generic_rpc_handlers((service.handler(),))
    listener = GrpcListener(server, address, "listen.peer", tls)
    await listener.start()
    try:
        options: Any = (("grpc.ssl_target_name_override", host), *ends.options(min_reconnect_backoff_ms=60_000))
        async with (
            channel_to(address._replace(host=host), tls.channel(), on_loop=True) as own,
            channel_to(address, tls.channel(), options) as reference,
        ):
            for channel in (reference, own):
                call = channel.unary_unary("/t.T/Echo")(b"", timeout=ends.WAIT_S, wait_for_ready=is_accepted)
                assert await code_of(call) is (Code.OK if is_accepted else Code.UNAVAILABLE)
        assert service.began == 2 * is_accepted
    finally:
        await listener.stop(None)


async def test_a_connection_without_further_numbers_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "LAST_STREAM", 5)
    async with serving() as served, served.channel("nghttp2") as channel:
        calls = [channel.unary_unary("/t.T/Wait")(b"%d" % number) for number in range(8)]
        await served.service.until(lambda: served.service.began == 8)
        connections = list(served.server.connections)
        assert sorted(len(connection.streams) for connection in connections) == [2, 3, 3]
        used_up = [connection.gone for connection in connections if len(connection.streams) == 3]
        served.service.go.set()
        assert await asyncio.gather(*calls) == [b"%d" % number for number in range(8)]
        await asyncio.wait(used_up)


async def test_closing_gives_calls_their_time() -> None:
    async with serving() as served:
        channel = served.channel("nghttp2")
        call = channel.unary_unary("/t.T/Wait")(b"in time")
        closing = asyncio.create_task(channel.close(ends.WAIT_S))
        await served.service.until(lambda: served.service.began == 1)
        served.service.go.set()
        assert await call == b"in time"
        await closing


@pytest.mark.parametrize("entry", [("X", "a"), ("a\nb", "a"), ("a", "a\n:path\0/other"), ("a", "ü")])
async def test_metadata_cannot_add_header_fields(entry: tuple[str, str]) -> None:
    async with serving() as served, served.channel("nghttp2") as channel:
        with pytest.raises(ValueError, match="metadata"):
            channel.unary_unary("/t.T/Echo")(b"", metadata=[entry])
