"""HTTP proxies that the environment names: when a client uses one, and the errors that name it."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Iterator

import grpc
import pytest

from penstock.client import Admin, tls
from penstock.client.errors import RefusedError
from penstock.client.network.channels import dial
from penstock.client.network.http_proxy import EXCEPTIONS, VARIABLES, proxy_for
from tests.certificates import Authority
from tests.client.reference_server import Cluster, reference_cluster

pytestmark = pytest.mark.long

BROKER = "broker.test:9092"
"""Nobody asks for this name: the proxy would resolve it."""


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    for name in (*VARIABLES, *EXCEPTIONS):
        monkeypatch.delenv(name, raising=False)
    return monkeypatch


@pytest.fixture
def dead(environment: pytest.MonkeyPatch) -> Iterator[str]:
    """A proxy that refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{bound.getsockname()[1]}"
        environment.setenv("http_proxy", f"http://user:secret@{address}")
        yield address


@pytest.fixture
async def forbidding(environment: pytest.MonkeyPatch) -> AsyncIterator[str]:
    """A proxy that connects nobody to anything."""

    async def forbid(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(forbid, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        environment.setenv("https_proxy", f"http://{address}")
        yield address


@pytest.mark.parametrize(
    ("variables", "used"),
    [
        ({}, None),
        ({"http_proxy": "http://p:1"}, "p:1"),
        ({"http_proxy": "http://user:secret@p:1/"}, "p:1"),
        ({"https_proxy": "http://s:2", "http_proxy": "http://p:1"}, "s:2"),
        ({"grpc_proxy": "", "https_proxy": "http://s:2"}, None),
        ({"HTTP_PROXY": "http://p:1"}, None),
        ({"http_proxy": "https://p:1"}, None),
        ({"http_proxy": "p:1"}, None),
        ({"http_proxy": "http://p:1", "no_proxy": "10.0.0.7"}, None),
        ({"http_proxy": "http://p:1", "no_proxy": "a.test, 10.0.0.0/8"}, None),
        ({"http_proxy": "http://p:1", "no_proxy": "a.test, ,*"}, "p:1"),
        ({"http_proxy": "http://p:1", "no_proxy": "10.0.0.7:9092"}, "p:1"),
        ({"http_proxy": "http://p:1", "no_proxy": "10.0.0.7", "no_grpc_proxy": ""}, "p:1"),
    ],
)
def test_the_proxy_is_the_one_that_grpc_takes(variables: dict[str, str], used: str | None) -> None:
    proxy = proxy_for("10.0.0.7:9092", variables)
    assert (proxy and proxy.address) == used


def test_domains_without_a_proxy() -> None:
    assert proxy_for("b1.corp.test:9092", {"http_proxy": "http://p:1", "no_proxy": ".CORP.test"}) is None


@pytest.mark.parametrize("address", ["localhost:9092", "127.0.0.2:9092", "[::1]:9092"])
def test_this_machine_is_reached_directly(address: str) -> None:
    assert proxy_for(address, {"http_proxy": "http://p:1"}) is None


async def test_brokers_on_this_machine_are_reached_in_spite_of_a_dead_proxy(cluster: Cluster, dead: str) -> None:
    async with Admin(cluster.bootstrap()) as admin:
        assert await admin.list_topics() == []


async def test_an_error_names_a_proxy_that_is_dead(dead: str) -> None:
    async with Admin(BROKER) as admin:
        with pytest.raises(RefusedError) as caught:
            await admin.list_topics()
    text = str(caught.value)
    proxy = f"the HTTP proxy {dead}, which http_proxy names"
    advice = "to connect directly, add broker.test to no_proxy"
    assert text.endswith(f"cannot connect to {BROKER} through {proxy}: Connection refused; {advice}")


async def test_an_error_names_a_proxy_that_forbids_the_connection(forbidding: str) -> None:
    async with Admin(BROKER) as admin:
        with pytest.raises(RefusedError, match=f"HTTP proxy {forbidding}, which https_proxy names: .* code 403; to"):
            await admin.list_topics()


@contextlib.asynccontextmanager
async def tunnel_to(address: str, answer: bytes = b"HTTP/1.1 200 OK\r\nVia: test\r\n\r\n"):
    """Run a proxy that connects everybody to this address. Yield its address, and the requests that it has got."""
    requests = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(65_536):
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        behind = await asyncio.open_connection(*address.split(":"))
        writer.write(answer)
        await asyncio.gather(copy(reader, behind[1]), copy(behind[0], writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", requests


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_call_goes_through_the_proxy(environment, tmp_path, has_tls: bool) -> None:
    authority = Authority(tmp_path)
    files = authority.issue("node", "broker.test")
    served = grpc.ssl_server_credentials([(files.key.read_bytes(), files.certificate.read_bytes())])
    async with (
        reference_cluster(1, served if has_tls else None) as cluster,
        tunnel_to(cluster.bootstrap()) as (proxy, requests),
    ):
        environment.setenv("https_proxy", f"http://alice:p%40ss@{proxy}")
        async with Admin(BROKER, credentials=tls(authority.path) if has_tls else None) as admin:
            assert await admin.list_topics() == []
    login = "Proxy-Authorization: Basic YWxpY2U6cEBzcw=="
    assert set(requests) == {f"CONNECT {BROKER} HTTP/1.1\r\nHost: {BROKER}\r\n{login}\r\n\r\n".encode()}


@pytest.mark.parametrize(
    ("answer", "why"), [(b"SSH-2.0\r\n\r\n", "is not HTTP"), (b"x" * 20_000, "more than 16384")], ids=["other", "long"]
)
async def test_an_answer_that_no_proxy_gives(environment, cluster: Cluster, answer: bytes, why: str) -> None:
    async with tunnel_to(cluster.brokers[1].address, answer) as (proxy, _):
        environment.setenv("https_proxy", f"http://{proxy}")
        async with dial(BROKER, None, ()) as channel:
            assert why in await channel.unary_unary("/t.T/Echo")(b"").details()
