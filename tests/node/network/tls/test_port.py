"""Ports for Kafka's clients and for HTTP with TLS: who is let in, and what silent clients cost."""

import asyncio
import contextlib
import socket
import ssl
import sys
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.network.tls import port
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.network.tls.port import ConnectionAcceptor, open_port
from penstock.node.network.tls.protocol_detection import HANDSHAKE, DetectedProtocol
from penstock.node.network.tls.subject import subject_of_connection
from penstock.node.settings.config import Endpoint
from penstock.node.settings.tls import ClientTlsSettings
from tests.certificates import YESTERDAY, Authority
from tests.node.network.stepped_tls import SteppedClient
from tests.waiting import until

pytestmark = pytest.mark.long

HERE = "127.0.0.1"


class Echo(asyncio.Protocol):
    """Sends the name of the client and what it receives."""

    def connection_made(self, transport: asyncio.Transport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.transport.write(f"{subject_of_connection(self.transport)} {data.decode()}\n".encode())


class Served:
    """A port, and the authority of its certificate."""

    def __init__(self, folder: Path) -> None:
        self.authority = Authority(folder)
        self.files = self.authority.issue("node")
        (self.port,) = free_ports(1)

    @asynccontextmanager
    async def running(self, **settings: Any) -> AsyncIterator[None]:
        security = ClientListenerTls(ClientTlsSettings(self.files.certificate, self.files.key, **settings))
        port = await open_port(Endpoint(HERE, self.port), Echo, security)
        try:
            yield
        finally:
            port.close()

    async def ask(self, context: ssl.SSLContext | None) -> str:
        """Return the answer. Raises OSError if there is none."""
        async with asyncio.timeout(60):
            reader, writer = await asyncio.open_connection(HERE, self.port, ssl=context)
            writer.write(b"hello")
            answer = await reader.readline()
            writer.close()
        if not answer:
            raise ConnectionResetError
        return answer.decode().strip()


@pytest.fixture
def served(tmp_path: Path) -> Served:
    return Served(tmp_path)


async def test_certificates_of_clients(served: Served, tmp_path: Path) -> None:
    ca = served.authority.path
    alice = served.authority.issue("alice").context(ca)
    ended = served.authority.issue("ended", not_after=YESTERDAY).context(ca)
    stranger = Authority(tmp_path, "other").issue("stranger").context(ca)
    nobody = served.authority.context()
    async with served.running(client_ca=ca):
        assert await served.ask(alice) == "CN=alice,OU=Tests,O=Acme hello"
        assert await served.ask(nobody) == "None hello"
        for context in (ended, stranger):
            with pytest.raises(OSError):  # noqa: PT011  the alert, or its connection's end
                await served.ask(context)
    async with served.running(client_ca=ca, client_certificates="required"):
        assert await served.ask(alice) == "CN=alice,OU=Tests,O=Acme hello"
        with pytest.raises(OSError):  # noqa: PT011
            await served.ask(nobody)
    async with served.running():
        assert await served.ask(alice) == "None hello"


async def test_tls_1_2_and_1_3_and_nothing_older(served: Served) -> None:
    async with served.running():
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            context = served.authority.context()
            context.minimum_version = context.maximum_version = version
            assert await served.ask(context) == "None hello"
        old = served.authority.context()
        old.set_ciphers("ALL:@SECLEVEL=0")
        with pytest.warns(DeprecationWarning, match="TLSv1_1"):
            old.minimum_version = old.maximum_version = ssl.TLSVersion.TLSv1_1
        with pytest.raises(OSError):  # noqa: PT011
            await served.ask(old)


async def test_clients_without_tls(served: Served, caplog: pytest.LogCaptureFixture) -> None:
    async with served.running():
        with pytest.raises(ConnectionError):
            await served.ask(None)
    assert "no connection with a client at 127.0.0.1: it uses no TLS" in caplog.text
    async with served.running(plaintext=True):
        assert await served.ask(None) == "None hello"
        assert await served.ask(served.authority.context()) == "None hello"


async def test_a_replaced_certificate_counts_for_new_connections_and_breaks_none(served: Served) -> None:
    def shown(writer: asyncio.StreamWriter) -> bytes:
        return writer.get_extra_info("ssl_object").getpeercert(binary_form=True)

    async with served.running(), asyncio.timeout(60):
        connections = []
        for _ in range(2):
            connections.append(await asyncio.open_connection(HERE, served.port, ssl=served.authority.context()))
            served.authority.issue("node")
        assert len({shown(writer) for _, writer in connections}) == 2
        for reader, writer in connections:
            writer.write(b"hello")
            assert await reader.readline() == b"None hello\n"
            writer.close()


async def test_clients_whose_first_message_is_on_its_way_are_not_evicted(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(port, "MAX_BEGINNING", 3)
    monkeypatch.setattr(port, "LEAST_OPENING_S", 1_000.0)
    async with served.running(plaintext=True), asyncio.timeout(60):
        clients = [await asyncio.open_connection(HERE, served.port) for _ in range(20)]
        for _, writer in clients:
            writer.write(b"hello")
        for reader, writer in clients:
            assert await reader.readline() == b"None hello\n"
            writer.close()


async def test_silent_clients_are_limited_in_number(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(port, "MAX_BEGINNING", 3)
    monkeypatch.setattr(port, "LEAST_OPENING_S", 0.05)
    async with served.running(), asyncio.timeout(60):
        silent = [await asyncio.open_connection(HERE, served.port) for _ in range(3)]
        assert await served.ask(served.authority.context()) == "None hello"
        assert await silent[0][0].read() == b""  # the oldest was evicted
        for _, writer in silent:
            writer.close()


@pytest.mark.parametrize("begin", [lambda hello: b"", lambda hello: hello[:20]], ids=["nothing", "half a message"])
async def test_silent_clients_are_limited_in_time(
    served: Served, monkeypatch: pytest.MonkeyPatch, begin: Callable[[bytes], bytes]
) -> None:
    monkeypatch.setattr(port, "OPENING_S", 0.1)
    async with served.running(), asyncio.timeout(60):
        reader, writer = await asyncio.open_connection(HERE, served.port)
        writer.write(begin(b"\x16\x03\x01\x02\x00\x01" + bytes(100)))
        with contextlib.suppress(ConnectionResetError):  # as what was sent is not read
            assert await reader.read() == b""
        writer.close()


async def test_connections_that_wait_for_the_budget_keep_no_other_out_of_its_line(monkeypatch) -> None:
    monkeypatch.setattr(port, "MAX_BEGINNING", 2)
    lined_up, (number,) = [], free_ports(1)

    def line_up(host: str) -> asyncio.Future[None]:
        lined_up.append(host)
        return asyncio.get_running_loop().create_future()

    acceptor = port.ConnectionAcceptor(Endpoint(HERE, number), None, SimpleNamespace(line_up=line_up))
    acceptor.start()
    writers = [(await asyncio.open_connection(HERE, number))[1] for _ in range(6)]
    try:
        for writer in writers:
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
        await until(lambda: len(lined_up) == len(writers))
    finally:
        acceptor.close()
        for writer in writers:
            writer.close()


async def test_a_slow_handshake_is_not_evicted(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(port, "MAX_BEGINNING", 2)
    monkeypatch.setattr(port, "HANDSHAKE_S", 1_000.0)
    async with served.running(), asyncio.timeout(60):
        slow = await SteppedClient.connect(served.port, served.authority.context())
        await slow.hello()
        monkeypatch.setattr(port, "LEAST_OPENING_S", 0.0)
        silent = [await asyncio.open_connection(HERE, served.port) for _ in range(2)]
        assert await silent[0][0].read() == b""
        await slow.finish()
        slow.writer.write(slow.sealed(b"hello"))
        assert await slow.read(11) == b"None hello\n"
        for writer in (slow.writer, *(writer for _, writer in silent)):
            writer.close()


async def test_a_handshake_that_does_not_go_on_ends(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(port, "HANDSHAKE_S", 0.1)
    outgoing = ssl.MemoryBIO()
    client = served.authority.context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=HERE)
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    async with served.running(), asyncio.timeout(60):
        reader, writer = await asyncio.open_connection(HERE, served.port)
        writer.write(outgoing.read())
        answer = b""
        with contextlib.suppress(ConnectionResetError):
            while part := await reader.read(65_536):
                answer += part
        assert answer[0] == HANDSHAKE
        writer.close()


async def test_of_many_clients_that_come_at_once_some_begin_in_each_turn_of_the_loop(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise their handshakes could keep the loop busy for longer than a node's session lasts.

    With fewer, they would give up before a busy node gets to them. And none is taken for a silent one, which would have
    to make room.
    """
    monkeypatch.setattr(port, "MAX_BEGINNING", 70)
    monkeypatch.setattr(port, "LEAST_OPENING_S", 1_000.0)
    turns, turn, count = [], 0, 100

    async def begin(connection: socket.socket, _: DetectedProtocol) -> None:
        turns.append(turn)
        connection.close()

    taken = ConnectionAcceptor(Endpoint(HERE, served.port), begin)
    clients = [socket.create_connection((HERE, served.port)) for _ in range(count)]
    for client in clients:
        client.sendall(b"hello")
    taken.start()
    async with asyncio.timeout(60):
        while len(turns) < count:
            turn += 1
            await asyncio.sleep(0)
    taken.close()
    for client in clients:
        client.close()
    assert turn < count / 4
    assert max(map(turns.count, turns)) <= port.BEGUN_PER_TURN


async def test_of_clients_that_must_wait_the_newest_begin_first(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The oldest are about to give up."""
    monkeypatch.setattr(port, "BEGUN_PER_TURN", 1)
    begun = asyncio.Queue()

    async def begin(connection: socket.socket, _: DetectedProtocol) -> None:
        begun.put_nowait(connection.recv(1))
        connection.close()

    with contextlib.ExitStack() as stack:
        taken = stack.enter_context(contextlib.closing(ConnectionAcceptor(Endpoint(HERE, served.port), begin)))
        for name in (b"a", b"b", b"c", b"d"):
            stack.enter_context(socket.create_connection((HERE, served.port))).sendall(name)
        taken.start()
        async with asyncio.timeout(60):
            assert [await begun.get() for _ in range(4)] == [b"a", b"d", b"c", b"b"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows the end of a connection behind unread data")
async def test_a_client_that_has_given_up_gets_no_handshake(served: Served) -> None:
    """Otherwise a node that has fallen behind would only ever shake hands with those who have left."""
    hello, begun = ssl.MemoryBIO(), asyncio.Queue()
    with contextlib.suppress(ssl.SSLWantReadError):
        served.authority.context().wrap_bio(ssl.MemoryBIO(), hello, server_hostname=HERE).do_handshake()

    async def begin(connection: socket.socket, opening: DetectedProtocol) -> None:
        begun.put_nowait(opening)
        connection.close()

    with contextlib.closing(ConnectionAcceptor(Endpoint(HERE, served.port), begin)) as taken:
        for first in (hello.read(), b"hello"):  # without TLS, a client may have said all and wait for the answer
            with socket.create_connection((HERE, served.port)) as client:
                client.sendall(first)
        taken.start()
        async with asyncio.timeout(60):
            assert await begun.get() is DetectedProtocol.PLAIN


async def test_a_closed_port_is_gone_from_the_loop_at_once(served: Served) -> None:
    """Another socket may get its number before the loop's next turn."""
    waiting = asyncio.get_running_loop()._selector.get_map()
    before = set(waiting)
    async with served.running():
        for _ in range(20):
            await asyncio.sleep(0)
        assert set(waiting) > before
    assert set(waiting) == before


@pytest.mark.parametrize("turns", range(1, 6))
async def test_a_port_that_closes_while_a_client_connects_leaves_no_socket(served: Served, turns: int) -> None:
    with warnings.catch_warnings(record=True) as left_open, socket.socket() as client:
        warnings.simplefilter("always", ResourceWarning)
        async with served.running():
            await asyncio.sleep(0)
            client.connect((HERE, served.port))
            for _ in range(turns):
                await asyncio.sleep(0)
        for _ in range(5):
            await asyncio.sleep(0)
    assert [str(one.message) for one in left_open] == []
