"""Ports of gRPC servers with TLS: who is let in, and certificates that are replaced."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import grpc
import pytest

from penstock.client.local.ports import free_ports
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.network.tls.subject import subject_of_call
from penstock.node.services.rpc.server import GrpcListener, ListenError, new_server
from penstock.node.settings.config import Endpoint
from penstock.node.settings.tls import ClientTlsSettings
from tests.certificates import YESTERDAY, Authority
from tests.nghttp2 import OF_CHANNELS, http2_by, needs_nghttp2

pytestmark = pytest.mark.long

METHOD = "/service/name"
REFUSED = grpc.StatusCode.UNAVAILABLE


async def tell_name(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
    """Answer the name of the client."""
    return str(subject_of_call(context.auth_context())).encode()


class Served:
    """A server, and the authority of its certificate."""

    def __init__(self, folder: Path, library: str) -> None:
        self.library = library
        self.authority = Authority(folder)
        self.files = self.authority.issue("node")
        (port,) = free_ports(1)
        self.endpoint = Endpoint("127.0.0.1", port)

    def port_of(self, **settings: Any) -> GrpcListener:
        with http2_by(self.library):
            self.server = server = new_server(on_loop=self.library != "grpcio")
        handler = grpc.unary_unary_rpc_method_handler(tell_name)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("service", {"name": handler}),))
        security = ClientListenerTls(ClientTlsSettings(self.files.certificate, self.files.key, **settings))
        return GrpcListener(server, self.endpoint, "listen.client", security)

    @asynccontextmanager
    async def running(self, **settings: Any) -> AsyncIterator[None]:
        port = self.port_of(**settings)
        await port.start()
        try:
            yield
        finally:
            await port.stop(None)

    def channel(self, credentials: grpc.ChannelCredentials | None) -> grpc.aio.Channel:
        if credentials is None:
            return grpc.aio.insecure_channel(str(self.endpoint))
        return grpc.aio.secure_channel(str(self.endpoint), credentials)

    async def ask(self, credentials: grpc.ChannelCredentials | None) -> str | grpc.StatusCode:
        """Return the answer, or why there is none."""
        async with self.channel(credentials) as channel:
            try:
                return (await channel.unary_unary(METHOD)(b"", timeout=60)).decode()
            except grpc.aio.AioRpcError as error:
                return error.code()


@pytest.fixture(params=OF_CHANNELS)
def served(tmp_path: Path, request: pytest.FixtureRequest) -> Served:
    return Served(tmp_path, request.param)


async def test_certificates_of_clients(served: Served, tmp_path: Path) -> None:
    ca, nobody = served.authority.path, served.authority.credentials()
    alice = served.authority.issue("alice").credentials(ca)
    async with served.running(client_ca=ca):
        assert await served.ask(alice) == "CN=alice,OU=Tests,O=Acme"
        assert await served.ask(nobody) is REFUSED
        assert await served.ask(None) is REFUSED
        assert await served.ask(served.authority.issue("ended", not_after=YESTERDAY).credentials(ca)) is REFUSED
        assert await served.ask(Authority(tmp_path, "other").issue("stranger").credentials(ca)) is REFUSED
    async with served.running(client_ca=ca, client_certificates="none"):
        assert await served.ask(nobody) == "None"
    async with served.running():
        assert await served.ask(nobody) == "None"


async def test_clients_without_tls_while_a_cluster_changes_over(served: Served) -> None:
    ca = served.authority.path
    alice = served.authority.issue("alice").credentials(ca)
    async with served.running(client_ca=ca, plaintext=True):
        assert await served.ask(None) == "None"
        assert await served.ask(alice) == "CN=alice,OU=Tests,O=Acme"
        assert await served.ask(served.authority.credentials()) is REFUSED


@needs_nghttp2
@pytest.mark.parametrize("plaintext", [False, True])
async def test_another_port_is_no_way_around_tls(tmp_path: Path, plaintext: bool) -> None:
    """Kafka's port hands connections over that begin as gRPC's, also those within a TLS that asks for less."""
    served = Served(tmp_path, "nghttp2")

    class Other(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            served.server.take_transport(transport, b"")

    other = await asyncio.get_running_loop().create_server(Other, "127.0.0.1", 0)
    with closing(other):
        async with served.running(client_ca=served.authority.path, plaintext=plaintext):
            served.endpoint = Endpoint(*other.sockets[0].getsockname())
            assert await served.ask(None) == ("None" if plaintext else REFUSED)


async def test_a_replaced_certificate_counts_for_new_connections_and_breaks_none(served: Served) -> None:
    async def shown() -> bytes:
        context = served.authority.context()
        context.set_alpn_protocols(["h2"])
        _, writer = await asyncio.open_connection(served.endpoint.host, served.endpoint.port, ssl=context)
        connection: ssl.SSLObject = writer.get_extra_info("ssl_object")
        writer.close()
        return connection.getpeercert(binary_form=True)

    async with served.running(), served.channel(served.authority.credentials()) as channel, asyncio.timeout(60):
        ask = channel.unary_unary(METHOD)
        assert await ask(b"") == b"None"
        former = await shown()
        assert await shown() == former
        served.authority.issue("node")
        assert await shown() != former
        assert await ask(b"") == b"None"
        assert channel.get_state() is grpc.ChannelConnectivity.READY


@pytest.mark.parametrize("plaintext", [False, True])
async def test_a_port_in_use(served: Served, plaintext: bool) -> None:
    async with served.running(plaintext=plaintext):
        with pytest.raises(ListenError, match=r"cannot listen on 127.0.0.1:\d+ \(listen.client\)"):
            served.port_of(plaintext=plaintext)
