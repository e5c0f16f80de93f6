"""The server on the event loop with clients that break rules or flood it: it stays small, and serves the others."""

import asyncio
import contextlib
import gc
import gzip
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from penstock.client.local.ports import free_ports
from penstock.node.network.loop_grpc import server as module
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.services.rpc.server import GrpcListener, new_server
from penstock.node.settings.tls import ClientTlsSettings
from penstock.protocol.address import Address
from penstock.protocol.http2 import connection as http2
from penstock.protocol.loop_grpc.options import HELD_MESSAGES, limits_of
from tests.certificates import Authority
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import Served, call, code_of, frame, message, raw_client, reset, serving

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("each_library")]
Code = grpc.StatusCode


async def is_serving(served: Served) -> bool:
    async with served.channel(ends.ON_LOOP) as channel:
        return await channel.unary_unary("/t.T/Echo")(b"here") == b"here"


FLOODS: dict[str, Callable[[], bytes]] = {
    "pings": lambda: frame(ends.PING, bytes(8)) * 20_000,
    "settings": lambda: frame(ends.SETTINGS) * 20_000,
    "one long list of settings": lambda: frame(ends.SETTINGS, b"\0\4\0\0\0\1" * 1_000),
    "continuations": lambda: frame(ends.HEADERS, ends.fields("Echo"), 0, 1) + frame(ends.CONTINUATION, stream=1) * 100,
    "more streams than allowed": lambda: (
        frame(ends.SETTINGS, flags=ends.ACK) + b"".join(call(2 * n + 1, "Late") for n in range(1_001))
    ),
}


@pytest.mark.parametrize("flood", FLOODS)
async def test_a_flood_ends_its_connection(flood: str) -> None:
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(FLOODS[flood]())
        assert not await client.round_trip()
        assert await is_serving(served)


async def test_rapid_resets_end_in_goaway() -> None:
    async with serving(max_concurrent_streams=10) as served, raw_client(served.address) as client:
        away, number = asyncio.create_task(client.next(ends.GOAWAY)), 1
        while not away.done():
            client.writer.write(b"".join(call(n, "Late") + reset(n) for n in range(number, number + 2_000, 2)))
            number += 2_000
            await asyncio.sleep(0)
        assert away.result() is not None
        assert await is_serving(served)


async def test_data_that_was_on_its_way_to_calls_that_have_ended_is_no_flood() -> None:
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Unknown"))
        await client.next(ends.RST_STREAM)
        client.writer.write(frame(ends.DATA, message(b"late"), 0, 1) * 20_000)
        assert await client.round_trip()


@pytest.mark.parametrize(
    "more",
    [frame(ends.DATA, message(b"more"), ends.END_STREAM, 1), call(1, "Wait")],
    ids=["data", "headers"],
)
async def test_a_frame_after_the_end_of_a_request_is_refused_while_its_call_runs(more: bytes) -> None:
    """h2spec asks the same, but with a request that may be answered before the frame arrives."""
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Wait", message(b"all")))
        await served.service.until(lambda: served.service.began == 1)
        client.writer.write(more)
        refusal = await client.next(ends.GOAWAY, ends.RST_STREAM)
        code = refusal.payload[4:8] if refusal.kind == ends.GOAWAY else refusal.payload
        assert int.from_bytes(code) == 5  # STREAM_CLOSED
        assert await is_serving(served)


async def test_a_client_with_tls_that_reads_nothing_is_sent_little(tmp_path: Path) -> None:
    authority, (port,) = Authority(tmp_path), free_ports(1)
    files = authority.issue("node")
    tls = ClientListenerTls(ClientTlsSettings(files.certificate, files.key))
    server, service = new_server(on_loop=True), ends.Service()
    server.add_generic_rpc_handlers((service.handler(),))
    listener = GrpcListener(server, Address("127.0.0.1", port), "listen.client", tls)
    await listener.start()
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=authority.context(), limit=1)
    try:
        wide = frame(ends.SETTINGS, b"\0\4\x7f\0\0\0") + frame(ends.WINDOW_UPDATE, b"\x7f\0\0\0")
        writer.write(ends.PREFACE + wide + call(1, "Pour"))
        await service.until(lambda: service.began == 1)
        for _ in range(200):  # a handler that is not held back writes a megabyte in each turn
            await asyncio.sleep(0)
        assert service.written < 20  # most of it is in the buffers of the operating system
    finally:
        writer.transport.abort()
        await listener.stop(None)


async def test_handlers_of_cancelled_calls_count_until_they_end() -> None:
    async with serving(max_concurrent_streams=2) as served, raw_client(served.address) as client:
        allowed = 2 * module.HANDLERS_PER_STREAM
        for count in range(1, allowed + 1):
            client.writer.write(call(2 * count - 1, "Stubborn"))
            await served.service.until(lambda count=count: served.service.began == count)
            client.writer.write(reset(2 * count - 1))
        client.writer.write(call(99, "Stubborn"))
        assert await client.next(ends.RST_STREAM) == (ends.RST_STREAM, 0, 99, (7).to_bytes(4))
        assert served.service.began == allowed


async def test_a_connection_holds_a_limited_amount_of_unread_data() -> None:
    window = 1 << 16
    async with (
        serving(max_receive_message_length=window, http2__lookahead_bytes=window) as served,
        served.channel(ends.ON_LOOP) as channel,
    ):
        calls = [channel.stream_stream("/t.T/Late")([bytes(window - 100)]) for _ in range(HELD_MESSAGES + 1)]
        ended, waiting = await asyncio.wait(
            [asyncio.create_task(one.code()) for one in calls], return_when=asyncio.FIRST_COMPLETED
        )
        assert [code.result() for code in ended] == [Code.RESOURCE_EXHAUSTED]
        served.service.go.set()
        assert await asyncio.gather(*waiting) == [Code.OK] * HELD_MESSAGES
        assert [connection.held_bytes for connection in served.server.connections] == [0]


@pytest.mark.parametrize(
    ("data", "more"),
    [
        (message(b"abc")[:-1], {}),
        (b"\0\0", {}),
        (b"", {}),
        (message(b"abc", 2), {}),
        (message(gzip.compress(b"abc", mtime=0), 1), {}),
        (message(b"abc", 1), {"grpc-encoding": "gzip"}),
        (message(gzip.compress(b"abc", mtime=0)[:-1], 1), {"grpc-encoding": "gzip"}),
        (message(b"abc"), {"grpc-encoding": "zip"}),
        (message(b"abc"), {"grpc-timeout": "1"}),
        (message(b"abc"), {"x-a-bin": "?"}),
    ],
)
async def test_a_malformed_call_is_refused_before_its_handler(data: bytes, more: dict[str, str]) -> None:
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Echo", data, more))
        assert (await client.next(ends.HEADERS)).flags & ends.END_STREAM
        assert served.service.began == 0
        client.writer.write(call(3, "Echo", message(b"next")))
        assert await client.next(ends.DATA) == (ends.DATA, 0, 3, message(b"next"))


async def test_a_request_that_is_no_call_is_told_so() -> None:
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Echo", message(b""), {"content-type": "text/html"}))
        assert (await client.next(ends.DATA)).payload == module.NOT_GRPC
        assert served.service.began == 0


async def test_a_connection_that_another_port_has_begun_to_read_is_taken_over_for_good() -> None:
    class First(asyncio.BufferedProtocol):
        """Reads into a buffer of its own, as Kafka's port does."""

        def connection_made(self, transport: Any) -> None:
            self.transport, self.space = transport, bytearray(1_000)

        def get_buffer(self, sizehint: int) -> bytearray:
            return self.space

        def buffer_updated(self, nbytes: int) -> None:
            served.server.take_transport(self.transport, bytes(self.space[:nbytes]))

    other = await asyncio.get_running_loop().create_server(First, "127.0.0.1", 0)
    with contextlib.closing(other):
        async with serving() as served, raw_client(Address(*other.sockets[0].getsockname())) as client:
            assert [await client.round_trip() for _ in range(3)] == [True] * 3
            assert len(served.server.connections) == 1


async def test_a_deadline_ends_a_call_whose_client_takes_nothing() -> None:
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Zeros", message(b"1000000"), {"grpc-timeout": "100m"}))
        while (end := await client.next(ends.HEADERS, ends.RST_STREAM)).kind == ends.HEADERS:
            if end.flags & ends.END_STREAM:  # on a busy machine: before the handler has answered
                break
        assert await client.round_trip()
        assert [connection.streams for connection in served.server.connections] == [{}]


async def test_a_status_that_is_too_large_to_send_ends_its_call() -> None:
    async with serving() as served, served.channel(ends.ON_LOOP) as channel:
        assert await code_of(channel.unary_unary("/t.T/Refuse")(b"a" * 100_000)) is Code.RESOURCE_EXHAUSTED


async def test_a_handler_with_many_requests_at_hand_lets_others_run() -> None:
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Late", message(b"") * 3_000))
        await served.service.until(lambda: served.service.began == 1)
        assert await client.round_trip()
        served.service.go.set()
        turns = 0
        while not served.service.ended:
            turns += 1
            await asyncio.sleep(0)
        assert turns > 100


async def test_a_call_that_has_ended_is_freed_without_the_garbage_collector() -> None:
    async with serving() as served, served.channel(ends.ON_LOOP) as channel:
        gc.disable()
        try:
            made = channel.unary_unary("/t.T/Echo")(b"", timeout=ends.WAIT_S)
            await made
            calls = [weakref.ref(made), weakref.ref(served.service.context)]
            del made
            await channel.unary_unary("/t.T/Echo")(b"")
            assert [one() for one in calls] == [None, None]
        finally:
            gc.enable()


async def test_a_cancelled_call_is_freed_although_something_keeps_its_task() -> None:
    """A timeout does, or a context variable. The task would keep its cancellation, and so the handler's frames."""
    async with serving() as served:
        async with raw_client(served.address) as client:
            client.writer.write(call(1, "Wait", message(b"")))
            await served.service.until(lambda: served.service.began == 1)
            (task,), context = served.server.handlers, weakref.ref(served.service.context)
            served.service.context = None
        await asyncio.wait([task])
        gc.collect()
        assert (task.cancelled(), context()) == (True, None)


@pytest.mark.parametrize("option", [("grpc.max_connection_age_ms", 1), ("grpc.http2.bdp_probe", 1)])
def test_an_option_without_effect_is_refused(option: tuple[str, int]) -> None:
    with pytest.raises(ValueError, match=option[0]):
        limits_of((option,))


BANDWIDTH_PING = frame(ends.PING, http2.BANDWIDTH_PING)


async def test_the_answer_to_a_ping_for_bandwidth_waits_for_a_large_response(monkeypatch) -> None:
    monkeypatch.setattr(http2, "PING_ACK_DELAY_S", 3_600)
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Echo", message(b"")))
        await client.next(ends.DATA)
        (connection,) = served.server.connections
        spy = connection.transport = Mock(wraps=connection.transport)
        client.writer.write(BANDWIDTH_PING + call(3, "Echo", message(b"")))
        assert (await client.next(ends.DATA)).stream == 3
        assert [http2.BANDWIDTH_PING in written.args[0] for written in spy.write.call_args_list] == [False]
        client.writer.write(call(5, "Zeros", message(b"10000")))
        assert (await client.next(ends.PING)).payload == http2.BANDWIDTH_PING
        assert (await client.next(ends.DATA)).stream == 5


async def test_other_pings_are_answered_at_once_and_so_is_one_after_a_large_response(monkeypatch) -> None:
    monkeypatch.setattr(http2, "PING_ACK_DELAY_S", 3_600)
    async with serving() as served, raw_client(served.address) as client:
        assert [await client.round_trip() for _ in range(2)] == [True, True]
        client.writer.write(call(1, "Zeros", message(b"10000")))
        await client.next(ends.DATA)
        client.writer.write(BANDWIDTH_PING)
        assert (await client.next(ends.PING)).payload == http2.BANDWIDTH_PING


async def test_a_ping_for_bandwidth_is_answered_although_nothing_else_is_sent(monkeypatch) -> None:
    monkeypatch.setattr(http2, "PING_ACK_DELAY_S", 0.01)
    async with serving() as served, raw_client(served.address) as client:
        assert await client.round_trip()
        for _ in range(2):
            client.writer.write(BANDWIDTH_PING)
            assert (await client.next(ends.PING)).payload == http2.BANDWIDTH_PING


async def test_an_empty_authority_is_served() -> None:
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Echo", message(b"here"), {":authority": ""}))
        assert await client.next(ends.DATA, ends.RST_STREAM) == (ends.DATA, 0, 1, message(b"here"))


@pytest.mark.parametrize(
    "block",
    [
        ends.fields("Echo", {"X-A": "a"}),
        ends.fields("Echo", {"x-a": "a\rb"}),
        ends.fields("Echo", {":path": ""}),
        ends.fields("Echo", {":late": "a"}),
        ends.fields("Echo", {"connection": "close"}),
        ends.fields("Echo", {"te": "gzip"}),
        ends.fields("Echo", {"content-length": "-1"}),
        b"\x83" + ends.fields("Echo"),
        b"\0\1a\1a",
        b"",
    ],
    ids=range(10),
)
async def test_a_request_that_breaks_the_rules_of_http_is_reset(block: bytes) -> None:
    async with serving() as served, raw_client(served.address) as client:
        client.writer.write(frame(ends.HEADERS, block, ends.END_HEADERS, 1))
        assert await client.next(ends.HEADERS, ends.RST_STREAM) == (ends.RST_STREAM, 0, 1, (1).to_bytes(4))
        assert await is_serving(served)
