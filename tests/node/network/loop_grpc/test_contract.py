"""Limits, metadata, compression and flow control: the same of grpcio and of gRPC on the event loop, at either end.

tests/simulation/kernel/test_rpc_contract.py has the course of calls, and tls/ beside this folder has TLS.
"""

import asyncio
import socket

import grpc
import pytest

from penstock.node.cluster.peers import AT_PEER_LISTENER
from penstock.node.network.origins import host_of
from penstock.node.services.rpc.server import MAX_STREAMS_PER_CONNECTION
from penstock.protocol.bearer import MAX_HEADERS_BYTES
from penstock.protocol.keepalive import WINDOW_BYTES
from penstock.protocol.loop_grpc.options import HELD_MESSAGES
from tests.nghttp2 import OF_CHANNELS, OF_LOOP_CHANNELS
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import code_of, raw_client, serving

pytestmark = pytest.mark.long

Code = grpc.StatusCode
MIB = 1 << 20
servers = pytest.mark.parametrize("server", OF_CHANNELS)
loop_servers = pytest.mark.parametrize("server", OF_LOOP_CHANNELS)
clients = pytest.mark.parametrize("client", OF_CHANNELS)


@servers
@clients
async def test_messages_of_all_sizes_arrive_whole(server: str, client: str) -> None:
    sent = [bytes(range(251)) * (size // 251) + b"x" * (size % 251) for size in (0, 1, 16_379, 16_380, 70_000, 9 * MIB)]
    async with serving(server) as served, served.channel(client) as channel:
        assert await asyncio.gather(*map(channel.unary_unary("/t.T/Echo"), sent)) == sent


@servers
@clients
async def test_metadata_and_the_text_of_a_status_arrive_as_they_were(server: str, client: str) -> None:
    metadata = (("x-a", "one two"), ("x-a", "again"), *(("x-b-bin", b"\xff\0\n"[:size]) for size in range(4)))
    async with serving(server) as served, served.channel(client) as channel:
        call = channel.unary_unary("/t.T/Echo")(b"", metadata=metadata)
        assert tuple(await call.trailing_metadata()) == metadata
        seen = served.service.context.invocation_metadata()
        assert {key for key, _ in seen} == {"x-a", "x-b-bin", "user-agent"}
        for text in ("", " 100% \t\n☺ \U0001f608 ", "%41"):
            refused = channel.unary_unary("/t.T/Refuse")(text.encode())
            assert (await refused.code(), await refused.details()) == (Code.NOT_FOUND, text)


@servers
@clients
async def test_what_is_too_large_ends_only_its_call(server: str, client: str) -> None:
    metadata = {"max_metadata_size": 2_000, "absolute_max_metadata_size": 2_000}
    async with (
        serving(server, max_receive_message_length=1_000, max_send_message_length=3_000, **metadata) as served,
        served.channel(client, max_receive_message_length=2_000) as channel,
    ):
        size, zeros = channel.unary_unary("/t.T/Size"), channel.unary_unary("/t.T/Zeros")
        assert await code_of(size(bytes(1_001))) is Code.RESOURCE_EXHAUSTED
        assert await code_of(size(b"", metadata=[("x-a", "a" * 2_000)])) is Code.RESOURCE_EXHAUSTED
        assert served.service.began == 0
        assert await code_of(zeros(b"2001")) is Code.RESOURCE_EXHAUSTED
        assert await code_of(zeros(b"3001")) is Code.RESOURCE_EXHAUSTED
        assert await size(bytes(1_000), metadata=[("x-a", "a" * 1_000)]) == b"1000"
        assert await zeros(b"2000") == bytes(2_000)


@servers
@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
async def test_the_limit_of_size_holds_for_what_is_decompressed(server: str, compression: grpc.Compression) -> None:
    async with serving(server, max_receive_message_length=MIB) as served, served.channel() as channel:
        echo = channel.unary_unary("/t.T/Echo")
        for size in (1_000, MIB):
            assert await echo(b"a" * size, compression=compression) == b"a" * size
        assert await code_of(echo(b"a" * 8 * MIB, compression=compression)) is Code.RESOURCE_EXHAUSTED
        assert served.service.began == 2


@servers
async def test_metadata_may_be_as_large_as_the_limit_of_a_node(server: str) -> None:
    async with serving(server) as served, served.channel() as channel:
        size = channel.unary_unary("/t.T/Size")
        assert await size(b"", metadata=[("x-a", "~" * (MAX_HEADERS_BYTES - 1_000))]) == b"0"
        assert await code_of(size(b"", metadata=[("x-a", "~" * MAX_HEADERS_BYTES)])) is Code.RESOURCE_EXHAUSTED


@loop_servers
@clients
async def test_calls_beyond_the_limit_of_streams_wait_for_their_turn(server: str, client: str) -> None:
    """grpcio's server refuses some of them: it counts a stream for a moment longer than its client does."""
    async with serving(server, max_concurrent_streams=3) as served, served.channel(client) as channel:
        await channel.channel_ready()
        calls = [channel.unary_unary("/t.T/Wait")(b"%d" % number) for number in range(10)]
        await served.service.until(lambda: served.service.began == 3)
        calls.pop().cancel()
        served.service.go.set()
        assert await asyncio.gather(*calls) == [b"%d" % number for number in range(9)]
        assert served.service.most_running == 3


@servers
@clients
async def test_more_calls_wait_between_nodes_than_a_client_may_have(server: str, client: str) -> None:
    at_peers = {name.removeprefix("grpc."): value for name, value in AT_PEER_LISTENER}
    async with serving(server, **at_peers) as served, served.channel(client) as channel:
        calls: list[grpc.aio.UnaryUnaryCall[bytes, bytes]] = []
        while len(calls) <= MAX_STREAMS_PER_CONNECTION:  # in steps, because grpcio's server refuses a larger burst
            calls.extend(channel.unary_unary("/t.T/Wait")(b"") for _ in range(250))
            await served.service.until(lambda: served.service.began == len(calls))
        served.service.go.set()
        assert set(await asyncio.gather(*calls)) == {b""}


@loop_servers
@clients
async def test_responses_that_are_not_read_yet_end_no_call(server: str, client: str) -> None:
    size = 1 << 16
    async with (
        serving(server) as served,
        served.channel(client, max_receive_message_length=size, http2__lookahead_bytes=size) as channel,
    ):
        calls = [channel.unary_unary("/t.T/Zeros")(b"60000") for _ in range(4 * HELD_MESSAGES)]
        assert {await call.code() for call in calls} == {Code.OK}


async def _round_trips(channel: grpc.aio.Channel) -> None:
    """Give a stream that is not held up ample time, and show that it holds up no other call."""
    for _ in range(20):
        assert await channel.unary_unary("/t.T/Size")(bytes(MIB)) == b"%d" % MIB


@servers
@clients
async def test_a_handler_that_does_not_read_holds_the_writer_back(server: str, client: str) -> None:
    written = 0

    async def write() -> None:
        nonlocal written
        for _ in range(20):
            await call.write(bytes(MIB))
            written += MIB
        await call.done_writing()

    async with serving(server) as served, served.channel(client) as channel:
        call = channel.stream_stream("/t.T/Late")()
        writing = asyncio.create_task(write())
        await _round_trips(channel)
        assert written <= WINDOW_BYTES + MIB
        served.service.go.set()
        await writing
        assert await call.read() == b"%d" % (20 * MIB)


@servers
@clients
async def test_a_client_that_does_not_read_holds_the_handler_back(server: str, client: str) -> None:
    async with serving(server) as served, served.channel(client) as channel:
        call = channel.stream_stream("/t.T/Pour")()
        await served.service.until(lambda: served.service.written > 0)
        await _round_trips(channel)
        assert served.service.written * MIB <= WINDOW_BYTES + MIB
        served.service.go.set()
        assert len([response async for response in call]) == served.service.written


@servers
async def test_the_server_keeps_a_deadline_that_its_client_forgets(server: str) -> None:
    async with serving(server) as served, raw_client(served.address) as client:
        client.writer.write(ends.call(1, "Wait", ends.message(b""), {"grpc-timeout": "50m"}))
        end = await client.next(ends.HEADERS, ends.RST_STREAM)
        assert end.kind == ends.RST_STREAM or end.flags & ends.END_STREAM
        await served.service.until(lambda: served.service.ended == served.service.began)


@servers
async def test_a_client_that_answers_no_ping_is_dropped(server: str) -> None:
    async with (
        serving(server, keepalive_time_ms=100, http2__ping_timeout_ms=100) as served,
        raw_client(served.address) as client,
    ):
        client.writer.write(ends.frame(ends.SETTINGS, flags=ends.ACK) + ends.call(1, "Late"))
        assert await client.next(ends.PING) is not None
        assert await client.next() is None
        await served.service.until(lambda: served.service.ended == served.service.began)


@servers
async def test_a_client_that_answers_is_pinged_again(server: str) -> None:
    async with serving(server, keepalive_time_ms=100) as served, raw_client(served.address) as client:
        client.writer.write(ends.frame(ends.SETTINGS, flags=ends.ACK))
        for _ in range(3):
            ping = await client.next(ends.PING)
            assert not ping.flags & ends.ACK
            client.writer.write(ends.frame(ends.PING, ping.payload, ends.ACK))


@servers
@clients
async def test_an_orderly_stop_ends_calls_well_and_takes_no_more(server: str, client: str) -> None:
    async with serving(server) as served, served.channel(client) as channel:
        call = channel.unary_unary("/t.T/Wait")(bytes(3 * MIB))
        # grpcio closes its socket once its last response is in the kernel's buffer. The client's next WINDOW_UPDATE
        # then causes a reset, which discards the rest. So another call stays open there until the response has come.
        others = [channel.stream_stream("/t.T/Late")()] if server == "grpcio" else []
        await served.service.until(lambda: served.service.began == 1 + len(others))
        stopping = asyncio.create_task(served.server.stop(ends.WAIT_S))
        await channel.wait_for_state_change(grpc.ChannelConnectivity.READY)
        assert await code_of(channel.unary_unary("/t.T/Echo")(b"")) is Code.UNAVAILABLE
        served.service.go.set()
        assert await call == bytes(3 * MIB)
        for other in others:
            await other.done_writing()
        await stopping


@servers
@clients
@pytest.mark.parametrize(("host", "begins"), [("127.0.0.1", "ipv4:127.0.0.1:"), ("::1", "ipv6:%5B::1%5D:")])
async def test_a_port_for_all_addresses_knows_its_clients(server: str, client: str, host: str, begins: str) -> None:
    try:
        socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError:
        pytest.skip(f"this machine does not have {host}")
    async with serving(server, "0.0.0.0") as served, served.at(host).channel(client) as channel:
        call = channel.unary_unary("/t.T/Wait")(b"")
        await served.service.until(lambda: served.service.began == 1)
        context = served.service.context
        assert context.peer().startswith(begins)
        assert host_of(context.peer()) == host
        assert b"ssl" not in context.auth_context().get("transport_security_type", ())
        call.cancel()
