"""Calls under the sums of a node: who gets window and memory, who is refused, and what a refusal says."""

import asyncio
import contextlib
import gzip
import ssl
import struct
import weakref
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from penstock.client.local.ports import free_ports
from penstock.node.network import budget
from penstock.node.network.budget import NodeBudget
from penstock.node.network.loop_grpc import budgeted_call
from penstock.node.network.loop_grpc import memory as limits
from penstock.node.network.loop_grpc import server as server_module
from penstock.node.network.loop_grpc.budgeted_call import OBJECT_BYTES, authenticate
from penstock.node.network.loop_grpc.memory import FIRST_WINDOW_BYTES, CallMemory
from penstock.node.network.loop_grpc.server import SharedLimits
from penstock.node.services.rpc.server import new_server
from penstock.protocol.address import Address
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError
from penstock.protocol.http2.session import FULL_OUTPUT_BYTES
from penstock.protocol.reasons import Reason
from tests.certificates import Authority
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import RawClient, Served, call, frame, message, raw_client, reset
from tests.waiting import spin_until

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("each_library")]
MIB = 1 << 20


class Parser:
    """Takes each `.` for an object."""

    max_bytes = 64 * MIB

    def __init__(self, *, is_stream: bool) -> None:
        self.is_stream = is_stream

    def count(self, data: bytes) -> Iterator[int]:
        yield data.count(b".")

    def check(self, objects: int) -> None:
        """There is no limit."""

    def parse(self, data: bytes) -> bytes:
        return data


class Limited(grpc.aio.ServerInterceptor):
    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        handler = await continuation(handler_call_details)
        return handler._replace(request_deserializer=Parser(is_stream=handler.request_streaming))


@pytest.fixture(autouse=True)
def _checks_by_hand(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CHECK_S", 3_600)
    monkeypatch.setattr(budget, "LOGIN_S", 3_600)


@contextlib.asynccontextmanager
async def serving(memory: CallMemory, *, is_known: bool = True, most_calls: int = 10_000) -> AsyncIterator[Served]:
    server, service = new_server((Limited(),), ends.options(**ends.PATIENT), on_loop=True), ends.Service()
    shared = NodeBudget()
    server.share_limits(SharedLimits(shared, lambda _: is_known, memory, most_calls))
    server.add_generic_rpc_handlers((service.handler(),))
    address = Address("127.0.0.1", server.add_insecure_port("127.0.0.1:0"))
    await server.start()
    try:
        async with asyncio.timeout(ends.WAIT_S):
            yield Served(server, address, service)
    finally:
        service.go.set()
        await server.stop(None)
    assert (memory.held_bytes, memory._ahead_bytes, memory.responses.used, shared.unauthenticated_bytes) == (0, 0, 0, 0)
    assert (memory._arrivals, [pool.used for pool in memory._pools]) == ({}, [0] * 4)


def begun(stream: int, size: int, method: str = "Size", sent: int = 1_000) -> bytes:
    return call(stream, method) + frame(ends.DATA, struct.pack(">BI", 0, size) + bytes(sent), 0, stream)


async def settled(client: RawClient) -> None:
    """Wait until the handlers have seen all that was sent."""
    assert [await client.round_trip() for _ in range(2)] == [True, True]


async def until_waiting(pool: limits.ReservationPool, count: int) -> None:
    while len(pool.waiting()) < count:  # noqa: ASYNC110  nothing tells of a new place in the line
        await asyncio.sleep(0)


async def reason_of(made: Any) -> Reason:
    with pytest.raises(grpc.RpcError) as refused:
        await made
    return from_call(refused.value).reason


def open_streams(served: Served) -> list[int]:
    return sorted(number for connection in served.server.connections for number in connection.streams)


@pytest.mark.parametrize("library", ["grpcio", ends.ON_LOOP])
async def test_many_large_calls_on_one_connection_all_succeed_within_the_sum(library: str) -> None:
    memory = CallMemory(8 * MIB, 100 * MIB)
    async with serving(memory) as served, served.channel(library) as channel:
        calls = asyncio.gather(*(channel.unary_unary("/t.T/Wait")(b"a" * MIB) for _ in range(40)))
        await until_waiting(memory.ordinary, 32)
        await served.service.until(lambda: served.service.began == 8)
        assert memory.held_bytes <= 8 * MIB + 40 * FIRST_WINDOW_BYTES
        served.service.go.set()
        assert await calls == [b"a" * MIB] * 40


async def test_messages_end_when_none_of_their_connection_moves() -> None:
    memory = CallMemory(8 * MIB, 0)
    async with serving(memory) as served, raw_client(served.address) as client:
        client.writer.write(begun(1, 60_000) + begun(3, 60_000) + call(5, "Size") + call(7, "Late"))
        served.service.go.set()
        for _ in range(limits.SLOW_CHECKS + 2):
            client.writer.write(frame(ends.DATA, bytes(limits.LEAST_BYTES_PER_CHECK), 0, 3))
            await settled(client)
            memory.check()
        assert open_streams(served) == [1, 3, 5, 7]
        for _ in range(limits.SLOW_CHECKS + 1):
            memory.check()
        assert open_streams(served) == [7]


async def test_a_slow_message_makes_way_for_another_client() -> None:
    memory = CallMemory(MIB, 0)
    async with serving(memory) as served, raw_client(served.address) as slow, served.channel() as channel:
        slow.writer.write(begun(1, MIB) + begun(3, 60 * MIB))
        await settled(slow)
        made = channel.unary_unary("/t.T/Size")(bytes(MIB))
        await until_waiting(memory.ordinary, 1)
        for _ in range(limits.CONTENDED_SLOW_CHECKS + 1):
            memory.check()
        assert await made == b"%d" % MIB
        assert open_streams(served) == [3]


async def test_clients_on_slow_links_do_not_end_each_others_messages_for_ever() -> None:
    memory = CallMemory(MIB, 0)
    async with serving(memory) as served, raw_client(served.address) as one, raw_client(served.address) as two:

        async def trickle(client: RawClient, stream: int, checks: int) -> None:
            for _ in range(checks):
                client.writer.write(frame(ends.DATA, bytes(2 * limits.LEAST_BYTES_PER_CHECK), 0, stream))
                await settled(client)
                memory.check()

        for client, stream in ((one, 1), (two, 3)):
            client.writer.write(begun(stream, MIB))
            await settled(client)
        await trickle(one, 1, limits.CONTENDED_SLOW_CHECKS + 1)
        assert open_streams(served) == [3]
        one.writer.write(begun(5, MIB))
        await until_waiting(memory.ordinary, 1)
        await trickle(two, 3, 2 * limits.SLOW_CHECKS)
        assert open_streams(served) == [3, 5]


async def test_a_refusal_says_that_nothing_happened_only_before_the_handler_has_a_request() -> None:
    memory = CallMemory(MIB, 0)
    async with serving(memory) as served, served.channel() as channel:
        handled = channel.unary_unary("/t.T/Wait")(bytes(MIB))
        await served.service.until(lambda: served.service.began == 1)
        unread = channel.unary_unary("/t.T/Wait")(bytes(MIB))
        await until_waiting(memory.ordinary, 1)
        for one in [*memory.ordinary.waiting(), *memory.ordinary.reservations]:
            one.refuse_overloaded("a test")
        assert (await reason_of(handled), await reason_of(unread)) == (Reason.OUTCOME_UNKNOWN, Reason.OVERLOADED)
        assert served.service.began == 1


async def test_first_windows_above_the_sum_cost_the_connection_that_holds_the_most() -> None:
    memory = CallMemory(MIB, 0)
    async with serving(memory) as served, raw_client(served.address) as modest, raw_client(served.address) as greedy:
        for client in (modest, greedy):
            client.writer.write(frame(ends.SETTINGS, flags=ends.ACK))  # of larger frames
        modest.writer.write(begun(1_001, 60_000, sent=59_000))
        await settled(modest)
        greedy.writer.write(b"".join(begun(stream, 60_000, sent=59_000) for stream in range(1, 200, 2)))
        await settled(greedy)
        assert 1_001 in open_streams(served)
        assert MIB // 2 < memory.held_bytes <= 4 * MIB


@pytest.mark.parametrize("kind", ["objects", "packed"])
async def test_small_messages_that_become_large_take_turns(kind: str) -> None:
    memory = CallMemory(MIB, 0)
    dots, packed = message(b"." * (MIB // OBJECT_BYTES + 1)), message(gzip.compress(bytes(MIB), mtime=0), 1)
    async with serving(memory) as served, raw_client(served.address) as client:
        for stream in (1, 3, 5):
            client.writer.write(call(stream, "Wait", dots if kind == "objects" else packed, {"grpc-encoding": "gzip"}))
        await until_waiting(memory.parsed if kind == "objects" else memory.unpacked, 2)
        await served.service.until(lambda: served.service.began == 1)
        client.writer.write(reset(1))
        await served.service.until(lambda: served.service.began == 2)
        await settled(client)
        assert served.service.began == 2


async def test_a_handler_that_waits_for_something_else_does_not_keep_others_out() -> None:
    memory = CallMemory(MIB, 0)
    async with serving(memory) as served, served.channel() as channel:
        sitting = channel.unary_unary("/t.T/Wait")(bytes(MIB))
        await served.service.until(lambda: served.service.began == 1)
        other = channel.unary_unary("/t.T/Size")(bytes(MIB))
        await until_waiting(memory.ordinary, 1)
        for _ in range(limits.SITTING_CHECKS):
            memory.check()
        assert await other == b"%d" % MIB
        assert not sitting.done()


async def test_streams_share_the_capacity_for_sending_ahead() -> None:
    memory, calls = CallMemory(64 * MIB, 0), [object() for _ in range(200)]
    granted = [memory.grant_ahead(one, 4 * MIB) for one in calls]
    assert (granted[0], granted[-1]) == (4 * MIB, FIRST_WINDOW_BYTES)
    again = [memory.grant_ahead(one, 4 * MIB) for _ in range(2) for one in calls][200:]
    assert set(again) == {48 * MIB // 200}


async def test_responses_above_the_sum_end_only_where_nothing_is_taken_and_far_above_it_the_newest() -> None:
    memory = CallMemory(MIB, 5 * MIB)
    async with serving(memory) as served, raw_client(served.address) as slow, raw_client(served.address) as stalled:
        for client, stream in ((slow, 1), (stalled, 3), (stalled, 5)):
            client.writer.write(call(stream, "Zeros", message(b"%d" % MIB)))
            await settled(client)
        assert open_streams(served) == [1, 3]
        for _ in range(limits.STALLED_CHECKS):
            slow.writer.write(b"".join(frame(ends.WINDOW_UPDATE, (100).to_bytes(4), 0, n) for n in (0, 1)))
            await settled(slow)
            memory.check()
        assert open_streams(served) == [1]


async def test_a_response_counts_until_its_cancelled_handler_has_ended() -> None:
    memory = CallMemory(MIB, 5 * MIB)
    async with serving(memory) as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Stubborn"))
        await served.service.until(lambda: served.service.began == 1)
        assert served.service.context.reserve_response(MIB) is None
        client.writer.write(reset(1))
        await settled(client)
        assert (open_streams(served), memory.responses.used) == ([], budgeted_call.RESPONSE_COPIES * MIB)


async def test_an_ended_call_drops_its_response_also_if_the_connection_has_no_capacity_for_the_reset() -> None:
    memory = CallMemory(MIB, 5 * MIB)
    async with serving(memory) as served, raw_client(served.address) as client:
        client.writer.write(call(1, "Zeros", message(b"%d" % MIB)))
        await settled(client)
        (connection,), (stalled,) = served.server.connections, memory.responses.reservations
        connection.pause_writing()
        stalled.refuse_overloaded("a test")
        assert (memory.responses.used, connection.session.watch_unsent(1)) == (0, 0)
        connection.resume_writing()
        assert (await client.next(ends.DATA, ends.HEADERS, ends.RST_STREAM)).kind == ends.RST_STREAM


async def test_tls_takes_one_write_at_most_from_the_responses_of_a_client_that_does_not_read(tmp_path: Path) -> None:
    authority, context = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    files, (port,) = authority.issue("node"), free_ports(1)
    context.load_cert_chain(files.certificate, files.key)
    async with serving(CallMemory(MIB, 5 * MIB)) as served:
        served.server.listen(Address("127.0.0.1", port), server_module.ServerTls(lambda: context, plaintext=False))
        await served.server.start()
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=authority.context())
        windows = b"".join(frame(ends.WINDOW_UPDATE, (1 << 30).to_bytes(4), 0, stream) for stream in (0, 1))
        writer.write(ends.PREFACE + frame(ends.SETTINGS) + call(1, "Pour") + windows)
        await served.service.until(lambda: served.service.began == 1)
        (connection,) = served.server.connections
        while not connection._is_paused:  # noqa: ASYNC110  nothing tells of it
            await asyncio.sleep(0)
        buffered = connection.transport.get_write_buffer_size()
        writer.transport.abort()
        assert buffered < 2 * FULL_OUTPUT_BYTES


async def test_a_burst_of_small_calls_is_refused_only_where_nothing_has_happened() -> None:
    async with serving(CallMemory(MIB, 100 * MIB)) as served, served.channel() as channel:
        stream = channel.stream_stream("/t.T/Late")()
        await served.service.until(lambda: served.service.began == 1)
        await stream.write(b"little")
        assert await served.service.context.read() == b"little"
        handled = [channel.unary_unary("/t.T/Wait")(bytes(50_000)) for _ in range(80)]
        await served.service.until(lambda: served.service.began == 81)
        further = [asyncio.ensure_future(channel.unary_unary("/t.T/Wait")(bytes(50_000))) for _ in range(80)]
        await asyncio.wait(further, return_when=asyncio.FIRST_COMPLETED)
        served.service.go.set()
        assert await asyncio.gather(*handled) == [bytes(50_000)] * 80
        errors = [one for one in await asyncio.gather(*further, return_exceptions=True) if not isinstance(one, bytes)]
        assert {from_call(error).reason for error in errors} == {Reason.OVERLOADED}
        assert served.service.began == 161 - len(errors)
        await stream.done_writing()
        assert await stream.read() == b"0"


async def test_a_call_that_waits_for_memory_is_refused_before_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    memory = CallMemory(MIB, 0)
    async with serving(memory) as served, served.channel() as channel:
        handled = channel.unary_unary("/t.T/Wait")(bytes(MIB))
        await served.service.until(lambda: served.service.began == 1)
        waiting = channel.unary_unary("/t.T/Wait")(bytes(MIB), timeout=600)
        await until_waiting(memory.ordinary, 1)
        monkeypatch.setattr(budgeted_call, "CHECK_S", 600)
        memory.check()
        assert (await reason_of(waiting), handled.done()) == (Reason.OVERLOADED, False)


async def test_above_the_sum_of_calls_a_connection_gets_only_its_share() -> None:
    async with serving(CallMemory(MIB, 0), most_calls=20) as served, served.channel() as one, served.channel() as two:
        waiting = [one.unary_unary("/t.T/Wait")(b"") for _ in range(20)]
        await served.service.until(lambda: served.service.began == 20)
        assert await reason_of(one.unary_unary("/t.T/Echo")(b"")) is Reason.OVERLOADED
        assert await two.unary_unary("/t.T/Echo")(b"here") == b"here"
        assert not any(made.done() for made in waiting)


async def test_a_call_that_is_reset_at_once_gets_no_handler_and_a_turn_begins_only_some() -> None:
    async with serving(CallMemory(MIB, 0)) as served, raw_client(served.address) as client:
        await settled(client)
        (connection,) = served.server.connections
        connection.data_received(b"".join(call(n, "Late") + reset(n) for n in range(1, 100, 2)))
        assert not served.server.handlers
        connection.data_received(b"".join(call(n, "Late") for n in range(101, 2_000, 2)))
        assert 0 < len(served.server.handlers) < budget.TURN_US // budget.REQUEST_US
        await served.service.until(lambda: served.service.began == 950)


async def test_a_connection_that_ends_while_it_waits_for_a_turn_is_freed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its unsent responses no longer count then."""
    async with serving(CallMemory(MIB, 0), is_known=False) as served, raw_client(served.address) as client:
        await settled(client)
        turn, (connection,) = served.server.shared.budget.unauthenticated_turn, served.server.connections
        monkeypatch.setattr(turn, "renew_soon", lambda: None)
        turn.left_us = 0
        connection.data_received(call(1, "Late"))
        assert turn.line
        connection.abort("a test")
        await connection.gone
        left = weakref.ref(connection)
        del connection
        await spin_until(lambda: left() is None)
        turn._renew()


async def test_a_user_with_all_connections_leaves_capacity_for_another() -> None:
    async with serving(CallMemory(MIB, 0), is_known=False) as served, contextlib.AsyncExitStack() as clients:
        served.server.limits = served.server.limits._replace(connections=4)

        async def connect(user: str) -> None:
            client, began = await clients.enter_async_context(raw_client(served.address)), served.service.began
            client.writer.write(call(1, "Late"))
            await served.service.until(lambda: served.service.began > began)
            try:
                authenticate(served.service.context, user)
            except PenstockError:
                assert await client.next(ends.GOAWAY) is not None
                client.writer.close()
                await spin_until(lambda: len(served.server.connections) == served.server.users.total())
                raise

        for _ in range(4):
            await connect("ads")
        with pytest.raises(PenstockError, match="4 connections already, 4 of them for user 'ads'"):
            await connect("ads")
        await connect("shop")
        assert served.server.users == {"ads": 4, "shop": 1}
        await clients.aclose()
        await spin_until(lambda: not served.server.users)


@pytest.mark.parametrize("client_does", ["nothing", "a request", "a login", "a watch"])
async def test_the_time_to_authenticate(client_does: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "LAST_CALLS_S", 0)
    async with serving(CallMemory(MIB, 0), is_known=False) as served, raw_client(served.address) as client:
        if client_does == "a request":
            client.writer.write(begun(1, 2_000))
        elif client_does != "nothing":
            client.writer.write(call(1, "Late"))
            await served.service.until(lambda: served.service.began == 1)
        await settled(client)
        if client_does == "a login":
            authenticate(served.service.context)
        elif client_does == "a watch":
            await served.service.context.write(b"serving")
        (connection,) = served.server.connections
        assert (connection.account._login is None) == (client_does == "a login")
        connection._expire()
        assert [(await client.next(ends.GOAWAY)).kind for _ in range(2)] == [ends.GOAWAY] * 2
        assert await client.round_trip() == (client_does in {"a login", "a watch"})
