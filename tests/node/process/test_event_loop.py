"""A node's event loop hears all events of gRPC, however long its turns are, and closes no descriptor twice."""

import asyncio
import contextlib
import io
import os
import select
import socket
from pathlib import Path

import grpc
import pytest
import uvloop

from penstock.node.process import event_loop
from penstock.node.process.event_loop import NodeEventLoop


def test_nothing_is_left_behind_after_one_turn() -> None:
    read, write = socket.socketpair()
    with read, write:
        read.settimeout(0)
        write.send(b"1" * 200)
        handled: list[bytes] = []
        event_loop._read_most(read, lambda: handled.append(read.recv(1)))
        assert handled == [b"1"]
        with pytest.raises(BlockingIOError):
            read.recv(1)


def test_what_grpc_registers_is_read_so(monkeypatch: pytest.MonkeyPatch) -> None:
    read_most, turns = event_loop._read_most, []

    def counted(*arguments: object) -> None:
        turns.append(arguments)
        read_most(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(event_loop, "_read_most", counted)

    async def echo(request: bytes, _: object) -> bytes:
        return request

    async def call() -> bytes:
        server = grpc.aio.server()
        method = grpc.unary_unary_rpc_method_handler(echo)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test", {"Echo": method}),))
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            answer: bytes = await channel.unary_unary("/test/Echo")(b"x")
        await server.stop(None)
        return answer

    assert uvloop.run(call(), loop_factory=NodeEventLoop) == b"x"
    assert turns


@pytest.mark.parametrize("reads", [True, False])
@pytest.mark.parametrize("is_cancelled", [True, False])
def test_the_descriptor_of_a_pipe_is_closed_once(*, reads: bool, is_cancelled: bool) -> None:
    """Another thread may open a segment between two closes, and get the same number."""
    found_open = []

    class Watched(io.FileIO):
        def close(self) -> None:
            if not self.closed:
                found_open.append(Path(f"/dev/fd/{self.fileno()}").exists())
            super().close()

    async def connect_and_close() -> None:
        loop, (read, write) = asyncio.get_running_loop(), os.pipe()
        with Watched(read if reads else write, "r" if reads else "w") as ours:
            connect = loop.connect_read_pipe if reads else loop.connect_write_pipe
            connecting = asyncio.ensure_future(connect(asyncio.Protocol, ours))
            if is_cancelled:
                loop.call_soon(connecting.cancel)
            with contextlib.suppress(asyncio.CancelledError):
                (await connecting)[0].close()
            assert connecting.cancelled() == is_cancelled
            other_end = select.poll()
            other_end.register(write if reads else read, 0)
            while not other_end.poll(0):  # noqa: ASYNC110  until no descriptor of our end is left
                await asyncio.sleep(0)
        os.close(write if reads else read)

    uvloop.run(asyncio.wait_for(connect_and_close(), 60), loop_factory=NodeEventLoop)
    assert found_open == [True]
