"""The status of a stream that the server ends during a write, over real gRPC."""

import asyncio

import grpc
import pytest

from penstock.protocol.stream_status import StreamEndStatus


@pytest.fixture
async def streams():
    """Yield what opens a stream, and what makes the server refuse one. The server reads nothing."""
    refusals = asyncio.Semaphore(0)

    async def refuse(_, context):
        await refusals.acquire()
        await context.abort(grpc.StatusCode.PERMISSION_DENIED, "not you")

    method = grpc.stream_stream_rpc_method_handler(refuse)
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("service", {"Method": method})])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        yield channel.stream_stream("/service/Method"), refusals.release
    await server.stop(None)


async def test_the_servers_status_outlives_a_write_that_fails(streams):
    """Nearly every stream here ends while a write waits for capacity."""
    open_stream, refuse = streams

    async def write(call):
        await call.write(b"first")
        refuse()
        while True:
            await call.write(bytes(1024 * 1024))

    for _ in range(10):
        call = open_stream()
        status = StreamEndStatus(call)
        with pytest.raises((grpc.aio.AioRpcError, asyncio.InvalidStateError)):
            await write(call)
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await call.read()
        found = await status.of(raised.value)
        assert (found.code(), found.details()) == (grpc.StatusCode.PERMISSION_DENIED, "not you")
