"""Connections that the node passes on to its own gRPC server."""

import asyncio
import contextlib
import socket

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.network.origins import begin_passing, end_passing, host_of, passed_on_from
from penstock.node.network.proxy import GrpcProxy
from penstock.node.settings.config import Endpoint

pytestmark = pytest.mark.long

CLIENT = "127.0.0.2"


async def test_the_server_can_tell_where_a_client_really_is() -> None:
    """Otherwise rights for 127.0.0.1 would hold for all clients that are passed on."""
    seen: asyncio.Queue[str] = asyncio.Queue()

    def accept(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host, port = writer.get_extra_info("peername")
        seen.put_nowait(f"ipv4:{host}:{port}")
        writer.close()

    front, back = free_ports(2)
    server = await asyncio.start_server(accept, "127.0.0.1", back)
    proxy, listener = GrpcProxy(), socket.create_server(("127.0.0.1", front))
    listener.settimeout(0)
    reader, writer = await asyncio.open_connection("127.0.0.1", front, local_addr=(CLIENT, 0))
    accepted, _ = await asyncio.get_running_loop().sock_accept(listener)
    await proxy.begin(accepted, Endpoint("127.0.0.1", back))
    peer = await seen.get()
    assert host_of(peer) == CLIENT
    assert await reader.read() == b""
    assert host_of(peer) == "127.0.0.1"  # now the port may be anybody's on this machine
    writer.close()
    proxy.close()
    listener.close()
    server.close()


@pytest.mark.parametrize("has_begun", [False, True])
async def test_a_client_that_takes_nothing_is_dropped(has_begun: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its kernel would keep the connection for ever, and the end of the server's waits behind the data."""
    monkeypatch.setattr("penstock.node.network.proxy.STALLED_S", 0.1)
    loop, dropped = asyncio.get_running_loop(), asyncio.Event()

    async def flood(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while True:
                writer.write(bytes(1 << 20))
                await writer.drain()
        writer.close()
        dropped.set()

    server = await asyncio.start_server(flood, "127.0.0.1", 0)
    target, proxy = Endpoint(*server.sockets[0].getsockname()), GrpcProxy()
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        accepted, _ = listener.accept()
        if has_begun:
            transport, _ = await loop.connect_accepted_socket(asyncio.Protocol, accepted)
            proxy.take(transport, b"PRI", target)
        else:
            await proxy.begin(accepted, target)
        await asyncio.wait_for(dropped.wait(), 20)
    proxy.close()
    server.close()


def test_a_connection_that_is_passed_on_twice_keeps_its_origin() -> None:
    """So it is at the port for Kafka's clients, if grpcio serves both TLS and plain text."""
    first, second = Endpoint("10.0.0.1", 1), Endpoint("127.0.0.1", 2)
    begin_passing(first, Endpoint(CLIENT, 3), 9095)
    begin_passing(second, first, 9092)
    origin = host_of(f"ipv4:{second}"), passed_on_from(f"ipv4:{second}")
    end_passing(first)
    end_passing(second)
    assert origin == (CLIENT, 9095)
