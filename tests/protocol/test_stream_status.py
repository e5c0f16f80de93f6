"""The status of a stream that the server ends during a write, over real gRPC."""

import asyncio

import grpc
import pytest

from penstock.protocol.stream_status import StreamEndStatus


async def test_the_servers_status_outlives_a_write_that_fails():
    """The server reads nothing, so a write soon waits for room, and fails when the stream ends."""
    writing = asyncio.Queue()

    async def refuse(_, context):
        await writing.get()
        await context.abort(grpc.StatusCode.PERMISSION_DENIED, "not you")

    async def write(call):
        await call.write(b"first")
        writing.put_nowait(None)
        while True:
            await call.write(bytes(1024 * 1024))

    method = grpc.stream_stream_rpc_method_handler(refuse)
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("service", {"Method": method})])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    lost = 0
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel, asyncio.timeout(60):
            while lost < 3:
                call = channel.stream_stream("/service/Method")()
                status = StreamEndStatus(call)
                with pytest.raises((grpc.aio.AioRpcError, asyncio.InvalidStateError)):
                    await write(call)
                with pytest.raises(grpc.aio.AioRpcError) as raised:
                    await call.read()
                lost += raised.value.code() is grpc.StatusCode.INTERNAL
                found = await status.of(raised.value)
                assert (found.code(), found.details()) == (grpc.StatusCode.PERMISSION_DENIED, "not you")
    finally:
        await server.stop(None)
