"""Calls between nodes on one stream, over a real gRPC connection."""

import asyncio
import contextlib

import grpc
import pytest

from penstock.internal.v1.multiplex_pb2_grpc import add_MultiplexServiceServicer_to_server
from penstock.node.cluster.multiplexer import MultiplexClient, MultiplexService
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.callee import wrong_callee
from tests.lost_status import refusing_during_a_write


@contextlib.asynccontextmanager
async def connected(handler):
    server = grpc.aio.server()
    add_MultiplexServiceServicer_to_server(MultiplexService({"Call": handler}), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel, asyncio.timeout(60):
        await channel.channel_ready()
        client = MultiplexClient()
        try:
            yield (
                lambda request, on_late=None, wait_s=60: client.call("Call", request, channel, wait_s, on_late),
                server,
            )
        finally:
            client.close()
            await server.stop(None)


async def test_more_calls_wait_than_a_connection_has_streams():
    barrier = asyncio.Barrier(3_000)

    async def echo(request, _):
        await barrier.wait()
        return request

    requests = [b"%d" % number for number in range(barrier.parties)]
    async with connected(echo) as (call, _):
        assert await asyncio.gather(*(call(request) for request in requests)) == requests


async def test_a_caller_that_leaves_cancels_its_call_and_a_broken_stream_ends_the_others():
    began, ended = asyncio.Queue(), asyncio.Queue()

    async def wait(request, _):
        began.put_nowait(request)
        try:
            await asyncio.Event().wait()
        finally:
            ended.put_nowait(request)

    async with connected(wait) as (call, server):
        leaving, staying = (asyncio.create_task(call(name)) for name in (b"leaves", b"stays"))
        await began.get(), await began.get()
        leaving.cancel()
        assert await ended.get() == b"leaves"
        await server.stop(None)
        with pytest.raises(PenstockError) as raised:
            await staying
        assert raised.value.reason is Reason.OUTCOME_UNKNOWN


@pytest.mark.parametrize("is_node", [True, False])
async def test_a_call_that_has_reached_a_stranger_has_had_no_effect(is_node):
    """The address may have gone to another node, which refuses the stream, or to a program without the service."""
    refusal = wrong_callee("this is another node") if is_node else None
    async with refusing_during_a_write(refusal) as address, grpc.aio.insecure_channel(address) as channel:
        with pytest.raises(PenstockError, match="another node or program") as raised:
            await MultiplexClient().call("Call", b"", channel, 60)
    assert raised.value.reason is Reason.LEADER_NOT_AVAILABLE


async def test_a_timeout_of_years_is_cut_to_what_a_message_can_say():
    async def tell(_, timeout_s):
        return b"%d" % timeout_s

    async with connected(tell) as (call, _):
        assert await call(b"", wait_s=1e10) == b"4294967"


@pytest.mark.parametrize("asked", ["a request that is not bytes", b"gets an answer that is not bytes"])
async def test_a_stream_that_cannot_be_written_ends_and_the_next_call_has_a_new_one(asked, caplog):
    async def answer(request, _):
        return request if request == b"next" else request.decode()

    async with connected(answer) as (call, _):
        with pytest.raises(PenstockError) as raised:
            await asyncio.wait_for(call(asked), 10)
        assert raised.value.reason is Reason.OUTCOME_UNKNOWN
        assert await call(b"next") == b"next"
    assert "TypeError" in caplog.text


async def test_the_error_of_a_broken_stream_says_what_the_other_node_has_said():
    refusal = PenstockError(Reason.ACCESS_DENIED, "the certificate is not a node's")
    async with refusing_during_a_write(refusal) as address, grpc.aio.insecure_channel(address) as channel:
        with pytest.raises(PenstockError, match="has broken: the certificate is not a node's") as raised:
            await MultiplexClient().call("Call", b"", channel, 60)
    assert raised.value.reason is Reason.OUTCOME_UNKNOWN


async def test_an_answer_that_crosses_the_cancellation_is_reported():
    late = asyncio.Queue()

    async def cross(request, _):
        caller.cancel()
        return request

    async with connected(cross) as (call, _):
        caller = asyncio.create_task(call(b"jobs", late.put_nowait))
        assert await late.get() == b"jobs"
        assert caller.cancelled()
