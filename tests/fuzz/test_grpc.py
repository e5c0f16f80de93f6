"""Frames for gRPC on the event loop, valid and almost so, in any pieces: nothing is raised, and nothing is left."""

import asyncio
import gzip
from collections.abc import Callable, Coroutine
from itertools import pairwise
from typing import Any

import grpc
import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.node.cluster.peers import CHANNEL_OPTIONS
from penstock.node.services.rpc.server import new_server
from penstock.protocol.http2.h2_session import H2Session
from penstock.protocol.http2.library import nghttp2_session
from penstock.protocol.loop_grpc.calls import ClientCall, Codec
from penstock.protocol.loop_grpc.channel import ClientConnection
from penstock.protocol.loop_grpc.headers import request_block
from penstock.protocol.loop_grpc.messages import Inbox
from penstock.protocol.loop_grpc.options import limits_of
from tests.fuzz.damage import damaged
from tests.nghttp2 import OF_LOOP_CHANNELS, http2_by, needs_nghttp2
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import frame, message

pytestmark = [pytest.mark.long, needs_nghttp2]
TURNS = 3
STREAMS = st.sampled_from([1, 1, 3, 3, 5, 0, 2])
WORDS = st.sampled_from([0, 1, 7, 8, 11, 65_535, (1 << 31) - 1, (1 << 32) - 1]).map(lambda number: number.to_bytes(4))
MESSAGES = st.sampled_from(
    [message(b""), message(b"100000"), message(b"abc"), message(gzip.compress(b"12", mtime=0), 1)]
)
DATA = st.lists(MESSAGES, max_size=3).map(b"".join) | damaged(MESSAGES)
VALUES = st.sampled_from(["", "0", "5", "gzip", "1n", "1H", "YQ", "YQ,YQ==", "%", "%ff", "٣S"]) | st.text(max_size=5)
NAMES = ["grpc-timeout", "grpc-encoding", "grpc-status", "grpc-message", "x-a", "x-a-bin", "content-type", ":path"]
MORE = st.dictionaries(st.sampled_from(NAMES), VALUES, max_size=2)
METHODS = st.sampled_from(["Echo", "Zeros", "Refuse", "Wait", "Late", "Pour", "Unknown"])
ENDS = st.sampled_from([0, ends.END_STREAM])
SETTINGS = st.builds(lambda name, value: name.to_bytes(2) + value, st.integers(0, 9), WORDS)
OTHERS = st.one_of(
    st.builds(frame, st.just(ends.DATA), DATA, ENDS, STREAMS),
    st.builds(frame, st.sampled_from([ends.RST_STREAM, ends.WINDOW_UPDATE]), WORDS, st.just(0), STREAMS),
    st.builds(frame, st.just(ends.SETTINGS), SETTINGS),
    st.builds(frame, st.sampled_from([ends.PING, ends.GOAWAY]), st.builds(bytes.__add__, WORDS, WORDS), ENDS),
    st.builds(frame, st.integers(0, 17), st.binary(max_size=12), st.integers(0, 255), STREAMS),
)
CUTS = st.lists(st.integers(0, 1_000), max_size=6)


def _literal(named: dict[str, str]) -> bytes:
    return b"".join(b"\0" + ends.text(name.encode()) + ends.text(value.encode()) for name, value in named.items())


def _conversations(first: st.SearchStrategy[bytes]) -> st.SearchStrategy[bytes]:
    """Streams that begin with such a header block, and then any frames."""

    def headers(block: st.SearchStrategy[bytes], stream: st.SearchStrategy[int]) -> st.SearchStrategy[bytes]:
        return st.builds(frame, st.just(ends.HEADERS), block, ENDS.map(ends.END_HEADERS.__or__), stream)

    begun = [
        st.tuples(headers(first, st.just(n)), st.builds(frame, st.just(0), DATA, ENDS, st.just(n))) for n in (1, 3)
    ]
    rest = st.lists(OTHERS | headers(first | MORE.map(_literal), STREAMS), max_size=6)
    whole = st.tuples(*begun, rest).map(lambda parts: b"".join(one for part in parts for one in part))
    return whole | damaged(whole)


def _pieces(data: bytes, cuts: list[int]) -> list[bytes]:
    places = sorted({0, len(data), *(cut % (len(data) + 1) for cut in cuts)})
    return [data[begin:end] for begin, end in pairwise(places)]


class Wire(asyncio.Transport):
    """A connection in memory. Its peer takes everything."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.protocol: Any = None
        self._is_closing = False

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def write(self, data: Any) -> None:
        assert not self._is_closing

    def resume_reading(self) -> None:
        """It never pauses."""

    pause_reading = resume_reading

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    abort = close

    async def deliver(self, data: bytes, cuts: list[int]) -> None:
        """Let the data arrive, and the connection end."""
        for piece in _pieces(data, cuts):
            self.protocol.data_received(piece)
            for _ in range(TURNS):
                await asyncio.sleep(0)
        self.close()
        await self.protocol.gone
        assert (self.protocol.streams, self.protocol.held_bytes) == ({}, 0)


def _run(scenario: Callable[[], Coroutine[None, None, None]]) -> None:
    errors: list[Any] = []

    async def watched() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        async with asyncio.timeout(ends.WAIT_S):
            await scenario()

    asyncio.run(watched())
    assert not errors


@pytest.mark.parametrize("library", OF_LOOP_CHANNELS)
@given(_conversations(st.builds(ends.fields, METHODS, MORE)), CUTS)
def test_the_server(library: str, data: bytes, cuts: list[int]) -> None:
    async def scenario() -> None:
        with http2_by(library):
            server, service, wire = new_server(on_loop=True), ends.Service(), Wire()
        server.add_generic_rpc_handlers((service.handler(),))
        await server.start()
        server.take_transport(wire, ends.PREFACE + frame(ends.SETTINGS))
        await wire.deliver(data, cuts)
        await server.stop(None)
        assert (server.connections, server.handlers, service.ended) == (set(), set(), service.began)

    _run(scenario)


@pytest.mark.parametrize("new_session", [H2Session, nghttp2_session])
@given(_conversations(MORE.map(lambda more: _literal({":status": "200"} | more))), CUTS)
def test_the_channel(new_session: Any, data: bytes, cuts: list[int]) -> None:
    async def read_all(call: ClientCall) -> list[bytes]:
        return [response async for response in call]

    async def scenario() -> None:
        limits, wire = limits_of(CHANNEL_OPTIONS), Wire()
        wire.protocol = connection = ClientConnection(limits.connection, new_session, lambda _: None)
        connection.connection_made(wire)
        block = request_block("a", "/t.T/Echo", "fuzz", is_secure=False)
        unary, stream = (ClientCall(limits, Codec(None, None), block, None) for _ in range(2))
        unary.send_only(bytes(100_000))
        for call in (unary, stream):
            call.open(connection)
        results = asyncio.gather(unary, read_all(stream), return_exceptions=True)
        await wire.deliver(frame(ends.SETTINGS) + data, cuts)
        assert all(isinstance(result, bytes | list | grpc.aio.AioRpcError) for result in await results)
        assert unary.done()
        assert stream.done()

    _run(scenario)


@given(
    st.lists(st.binary(max_size=20) | st.integers(1_000, 3_000).map(bytes), max_size=6),
    st.lists(st.integers(0)),
    st.data(),
)
def test_messages_do_not_depend_on_how_their_data_is_cut(sent: list[bytes], cuts: list[int], data: Any) -> None:
    inbox, taken, whole = Inbox(3_000), [], b"".join(map(message, sent))
    for piece in _pieces(whole, cuts):
        inbox.add(piece)
        if data.draw(st.booleans()):
            taken += iter(inbox.take, None)
    taken += iter(inbox.take, None)
    assert (taken, inbox.is_empty, inbox.unread_bytes) == (sent, True, 0)
