"""TLS between nodes: who may call, and channels when certificates are renewed."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from penstock.client.local.ports import free_ports
from penstock.node.cluster.peers import PeerChannelPool, PeerEndpoint, channel_to
from penstock.node.network.tls.credentials import InterNodeTls
from penstock.node.services.rpc.peer_check import peer_checks
from penstock.node.services.rpc.server import GrpcListener, new_server
from penstock.node.settings.config import Endpoint
from penstock.node.settings.tls import PeerTlsSettings
from penstock.raft.callee import Callee
from tests.certificates import Authority
from tests.nghttp2 import LIBRARIES

pytestmark = pytest.mark.long

METHOD = "/service/name"


class Node:
    """The peer listener of a node and its channels, with the answer "here" to each call."""

    serves_on_loop = calls_on_loop = False

    def __init__(self, authority: Authority, name: str, **settings: Any) -> None:
        self.authority = authority
        self.name = name
        self.files = authority.issue(name)
        self.settings = PeerTlsSettings(self.files.certificate, self.files.key, authority.path, **settings)
        self.security = InterNodeTls(self.settings)
        (port,) = free_ports(1)
        self.endpoint = Endpoint("127.0.0.1", port)
        self.calls = 0

    def trust_too(self, other: Authority) -> None:
        both = self.files.certificate.with_suffix(".cas")
        both.write_bytes(self.authority.path.read_bytes() + other.path.read_bytes())
        self.security = InterNodeTls(PeerTlsSettings(self.files.certificate, self.files.key, both))

    async def answer(self, request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        self.calls += 1
        return b"here"

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        server = new_server(peer_checks(self.settings), on_loop=self.serves_on_loop)
        handler = grpc.unary_unary_rpc_method_handler(self.answer)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("service", {"name": handler}),))
        port = GrpcListener(server, self.endpoint, "listen.peer", self.security)
        await port.start()
        try:
            yield
        finally:
            await port.stop(None)

    @asynccontextmanager
    async def channels_to(self, other: Node) -> AsyncIterator[PeerChannelPool]:
        channels = PeerChannelPool(
            lambda _: PeerEndpoint(other.endpoint),
            partial(Callee, "c", ""),
            partial(channel_to, on_loop=self.calls_on_loop),
            self.security.channel,
        )
        try:
            yield channels
        finally:
            await channels.close()


async def ask(channels: PeerChannelPool) -> bytes | grpc.StatusCode:
    """Return the answer, or why there is none."""
    channel = await channels.to(1)
    try:
        return await channel.unary_unary(METHOD)(b"", timeout=60)
    except grpc.aio.AioRpcError as error:
        return error.code()


@pytest.fixture(autouse=True, params=LIBRARIES)
def _server_library(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Node, "serves_on_loop", request.param == "nghttp2")


@pytest.fixture(autouse=True, params=LIBRARIES)
def _channel_library(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Node, "calls_on_loop", request.param == "nghttp2")


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


async def test_only_certificates_of_the_nodes_ca_are_let_in(authority: Authority, tmp_path: Path) -> None:
    one = Node(authority, "one")
    stranger = Node(Authority(tmp_path, "other"), "stranger")
    plain = Node(authority, "plain", mode="accepted")
    async with one.serving():
        async with Node(authority, "two").channels_to(one) as channels:
            assert await ask(channels) == b"here"
        stranger.trust_too(authority)
        for other in (stranger, plain):
            async with other.channels_to(one) as channels:
                assert await ask(channels) is grpc.StatusCode.UNAVAILABLE
    assert one.calls == 1


async def test_a_node_is_called_only_if_its_certificate_has_its_address(authority: Authority) -> None:
    one = Node(authority, "one")
    authority.issue("one", "other.example")
    async with one.serving(), Node(authority, "two").channels_to(one) as channels:
        assert await ask(channels) is grpc.StatusCode.UNAVAILABLE
    assert one.calls == 0


async def test_names_of_nodes_where_the_ca_signs_others_too(authority: Authority) -> None:
    one = Node(authority, "one", names=("*.nodes.example",))
    two = Node(authority, "two")
    async with one.serving():
        async with two.channels_to(one) as channels:
            assert await ask(channels) is grpc.StatusCode.PERMISSION_DENIED
            assert one.calls == 0
        authority.issue("two", "127.0.0.1", "two.nodes.example")
        async with two.channels_to(one) as channels:
            assert await ask(channels) == b"here"


@pytest.mark.parametrize(("mine", "others"), [("accepted", "used"), ("used", "accepted"), ("required", "used")])
async def test_neighbouring_modes_reach_each_other(authority: Authority, mine: str, others: str) -> None:
    one, two = Node(authority, "one", mode=mine), Node(authority, "two", mode=others)
    async with one.serving(), two.serving(), one.channels_to(two) as there, two.channels_to(one) as back:
        assert await ask(there) == await ask(back) == b"here"


async def test_channels_take_a_renewed_certificate_when_they_must_connect_again(
    authority: Authority, tmp_path: Path
) -> None:
    one, two, other = Node(authority, "one"), Node(authority, "two"), Authority(tmp_path, "other")
    two.trust_too(other)
    async with two.channels_to(one) as channels:
        async with one.serving():
            assert await ask(channels) == b"here"
            working = await channels.to(1)
            other.issue("two")
            assert await channels.to(1) is working
            assert await ask(channels) == b"here"
        assert await ask(channels) is grpc.StatusCode.UNAVAILABLE
        async with one.serving():
            assert await ask(channels) is grpc.StatusCode.UNAVAILABLE  # it shows the one of the other CA
            authority.issue("two")
            assert await ask(channels) == b"here"
