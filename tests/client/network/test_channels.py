"""What a client's channel adds to the one of nodes: its name, its token, and a second try of a refused call."""

import asyncio
import contextlib

import grpc
import pytest

from penstock.client import tls
from penstock.client.network.channels import CLIENT_ID, ClientChannel, dial
from penstock.node.guard.quotas.interceptor import client_id_of
from tests.certificates import Authority
from tests.nghttp2 import OF_LOOP_CHANNELS, http2_by
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import RawClient, frame, serving
from tests.node.network.loop_grpc.test_channel import GREETING, _response
from tests.refusing import REFUSING

pytestmark = pytest.mark.long


@pytest.mark.parametrize("client_id", ["", "billing v2"])
async def test_a_node_finds_the_client_id(client_id):
    async with serving("grpcio") as served, dial(str(served.address), None, [(CLIENT_ID, client_id)]) as channel:
        await channel.unary_unary("/t.T/Echo")(b"")
        assert client_id_of(dict(served.service.context.invocation_metadata())["user-agent"]) == client_id


async def test_only_grpcios_own_credentials_get_its_channel(tmp_path):
    async with (
        dial(REFUSING, tls(Authority(tmp_path).path), ()) as own,
        dial(REFUSING, grpc.ssl_channel_credentials(), ()) as other,
    ):
        assert (type(own), isinstance(other, grpc.aio.Channel)) == (ClientChannel, True)


async def test_a_call_without_its_token_is_not_sent(tmp_path):
    token = tmp_path / "token"
    token.write_text("secret")
    async with dial(REFUSING, tls(Authority(tmp_path).path, token_file=token), ()) as channel:
        token.unlink()
        call = channel.unary_unary("/t.T/Echo")(b"")
        assert await call.code() is grpc.StatusCode.UNAVAILABLE
        assert f"cannot read {token}" in await call.details()
        assert channel.get_state() is grpc.ChannelConnectivity.IDLE


@pytest.mark.parametrize("library", OF_LOOP_CHANNELS)
@pytest.mark.parametrize(("refusals", "code"), [(1, grpc.StatusCode.OK), (2, grpc.StatusCode.UNAVAILABLE)])
async def test_a_call_that_goaway_has_overtaken_is_sent_once_more(library, refusals, code):
    """nginx ends a connection so after a number of requests. A write would otherwise have an unknown outcome."""
    requests = []

    async def serve(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            writer.write(GREETING)
            await reader.readexactly(len(ends.PREFACE))
            requests.append((await RawClient(reader, writer).next(ends.DATA)).payload)
            writer.write(frame(ends.GOAWAY, bytes(8)) if len(requests) <= refusals else _response())
            await reader.read()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        with http2_by(library):
            channel = dial(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", None, ())
        async with channel:
            assert await ends.code_of(channel.unary_unary("/t.T/Echo")(b"write")) is code
    assert requests == [ends.message(b"write")] * 2
