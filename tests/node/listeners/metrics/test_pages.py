"""The pages of a node by HTTP: what programs get that ask for them, well or badly."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from types import ModuleType

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.listeners.metrics.exporter import HealthProbes
from penstock.node.network import http_server
from penstock.node.network.http_server import HttpLimits, HttpListener, HttpPage, HttpPageConnection
from penstock.node.settings.config import Endpoint
from tests.node.schemas.http_client import HttpClient

pytestmark = pytest.mark.long

LIMIT = 3


async def broken(_: str) -> HttpPage:
    raise ZeroDivisionError


async def large(_: str) -> HttpPage:
    """More than the buffers of the operating system take."""
    return HttpPage(200, bytes(20 << 20))


@pytest.fixture
async def listener() -> AsyncIterator[HttpListener]:
    serving = iter((True, False))
    routes = {"/ready": HealthProbes(lambda: next(serving)).ready, "/broken": broken, "/large": large}
    (port,) = free_ports(1)
    listener = HttpListener(partial(HttpPageConnection, routes), Endpoint("127.0.0.1", port), None, HttpLimits(LIMIT))
    await listener.start()
    yield listener
    await listener.stop(0.0)


@pytest.fixture
async def http(listener: HttpListener) -> AsyncIterator[HttpClient]:
    client = HttpClient(listener._address.port)
    yield client
    await client.close()


async def test_requests_follow_each_other_on_one_connection(http: HttpClient) -> None:
    answers = [await http.request("GET", path) for path in ("/ready", "/ready?verbose", "/nothing")]
    assert [answer.status for answer in answers] == [200, 503, 404]
    assert b"/ready, /broken, /large" in answers[2].body
    assert (await http.request("HEAD", "/nothing")).body == b""
    assert http.connections == 1


async def test_other_methods_and_bodies_are_refused(http: HttpClient) -> None:
    assert (await http.request("POST", "/ready", b"text")).status == 405


async def test_a_fault_is_logged_and_answered(http: HttpClient, caplog: pytest.LogCaptureFixture) -> None:
    assert (await http.request("GET", "/broken")).status == 500
    assert "ZeroDivisionError" in caplog.text


async def test_slow_and_malformed_requests_end_their_connection(
    http: HttpClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert b" 400 " in await http.raw(b"nonsense\r\n\r\n")
    assert b" 431 " in await http.raw(b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\n")
    monkeypatch.setattr(http_server, "HEAD_S", 0.05)
    assert await http.raw(b"GET /ready HTTP/1.1\r\n") == b""


async def test_above_the_limit_the_oldest_connection_without_a_request_is_evicted(http: HttpClient) -> None:
    clients = [HttpClient(http._port) for _ in range(LIMIT + 1)]
    for client in clients:
        assert (await client.request("GET", "/nothing")).status == 404
    assert await clients[0]._reader.read() == b""
    for client in clients[1:]:
        assert (await client.request("GET", "/nothing")).status == 404
        assert client.connections == 1
    for client in clients:
        await client.close()


async def test_connections_with_requests_keep_no_probe_out(http: HttpClient) -> None:
    clients = [await asyncio.open_connection("127.0.0.1", http._port) for _ in range(LIMIT)]
    for _, writer in clients:
        writer.write(b"GET /large HTTP/1.1\r\nHost: x\r\n\r\n")
    for reader, _ in clients:
        assert await reader.read(8) == b"HTTP/1.1"
    assert (await http.request("GET", "/ready")).status == 200
    for _, writer in clients:
        writer.close()


@pytest.mark.parametrize("limit", [(http_server, "SEND_S"), (http_server, "CLOSE_S")], ids=["sending", "closing"])
async def test_a_client_that_reads_nothing_is_dropped(
    http: HttpClient, listener: HttpListener, monkeypatch: pytest.MonkeyPatch, limit: tuple[ModuleType, str]
) -> None:
    monkeypatch.setattr(http_server, "SEND_S", 1_000.0)
    monkeypatch.setattr(*limit, 0.05)
    _, writer = await asyncio.open_connection("127.0.0.1", http._port, limit=1)
    writer.write(b"GET /large HTTP/1.1\r\nHost: x\r\n\r\n")
    async with asyncio.timeout(60):
        while all(one.is_idle for one in listener._connections.values()):  # noqa: ASYNC110  nothing tells when
            await asyncio.sleep(0)
        for task, served in list(listener._connections.items()):
            if limit[0] is http_server:
                served.close()
            await asyncio.wait([task])
    writer.close()
