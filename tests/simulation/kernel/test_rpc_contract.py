"""One suite for grpc.aio, gRPC on the event loop and the look-alike: what the project's code may rely on in all."""

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator
from typing import Any

import grpc
import pytest
from grpc_status import rpc_status

from penstock.client.errors import error_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.nghttp2 import needs_nghttp2
from tests.simulation.kernel.contract_worlds import RealWorld, SimWorld, until
from tests.simulation.kernel.rpc_wire import ExecuteBatchError, cygrpc

pytestmark = pytest.mark.nightly

Code = grpc.StatusCode
State = grpc.ChannelConnectivity
World = Any


PAIRS = ("nghttp2-nghttp2", "grpcio-nghttp2", "nghttp2-grpcio", "h2-nghttp2", "h2-grpcio", "grpcio-h2")
"""Client and server."""


@pytest.fixture(
    params=[
        "grpcio-grpcio",
        "simulated",
        *(pytest.param(pair, marks=needs_nghttp2) for pair in PAIRS),
        pytest.param("h2-h2", marks=pytest.mark.nightly),
    ]
)
def world(request: pytest.FixtureRequest) -> Iterator[World]:
    logging.getLogger("grpc").setLevel(logging.CRITICAL)  # it logs what escapes a handler
    yield SimWorld() if request.param == "simulated" else RealWorld(*request.param.split("-"))
    logging.getLogger("grpc").setLevel(logging.NOTSET)


class Service:
    """Handlers that do what the request says, and note what they see."""

    def __init__(self) -> None:
        self.seen: list[Any] = []
        self.context: Any = None
        self.go = False

    def handler(self) -> Any:
        return grpc.method_handlers_generic_handler(
            "t.T",
            {
                "Unary": grpc.unary_unary_rpc_method_handler(self.unary),
                "Stream": grpc.stream_stream_rpc_method_handler(self.stream),
                "List": grpc.unary_stream_rpc_method_handler(self.list),
                "Sum": grpc.stream_unary_rpc_method_handler(self.sum),
            },
        )

    async def unary(self, request: bytes, context: Any) -> bytes:
        self.context = context
        if request == b"raise":
            raise ValueError("boom")
        if request == b"refuse":
            raise PenstockError(Reason.UNKNOWN_TOPIC, "no such topic", {"topic": "t"})
        if request == b"abort":
            await context.abort(Code.NOT_FOUND, "nope", (("k-bin", b"\0\1"), ("k", "v")))
        if request == b"give up":
            raise asyncio.CancelledError
        if request == b"wait":
            await self.hang()
        if request == b"wait for go":
            await until(lambda: self.go)
        return request

    async def hang(self) -> None:
        self.seen.append("hangs")
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            self.seen.append("cancelled")
            raise

    async def stream(self, _: Any, context: Any) -> None:
        self.context = context
        first = await context.read()
        if first == b"echo":
            while (request := await context.read()) is not grpc.aio.EOF:
                await context.write(request)
            self.seen.append("end")
        elif first == b"abort":
            await context.abort(Code.NOT_FOUND, "nope")
        elif first == b"three and abort":
            for number in range(3):
                await context.write(b"%d" % number)
            await context.abort(Code.ABORTED, "enough")
        elif first == b"hang":
            await self.hang()
        elif first == b"end on go":
            await until(lambda: self.go)
        elif first == b"flood":
            await self.flood(context)

    async def flood(self, context: Any) -> None:
        """Read and write in tasks of their own until both end."""

        async def read() -> None:
            try:
                while (request := await context.read()) is not grpc.aio.EOF:
                    self.seen.append(request)
            except Exception as error:  # gRPC says this instead if the server has stopped before the read is through
                if "Server already stopped" not in str(error):
                    raise
            self.seen.append("eof")

        async def write() -> None:
            try:
                while True:
                    await context.write(b"x" * 10_000)
                    self.go = True
            except Exception as error:  # as for the read
                if not isinstance(error, ExecuteBatchError) and "Server already stopped" not in str(error):
                    raise
                self.seen.append("write failed")

        tasks = [asyncio.create_task(write()), asyncio.create_task(read())]
        try:
            await asyncio.wait(tasks)
        except asyncio.CancelledError:
            self.seen.append("cancelled")
            raise

    async def list(self, request: bytes, context: Any) -> AsyncIterator[bytes]:
        try:
            for number in range(int(request)):
                yield b"%d" % number
            await self.hang()
        finally:
            self.seen.append("closed")

    async def sum(self, requests: AsyncIterator[bytes], context: Any) -> bytes:
        return b"%d" % sum([int(request) async for request in requests])


def methods(channel: Any) -> Any:
    """The multi-callables of the service."""

    class Stub:
        unary = staticmethod(channel.unary_unary("/t.T/Unary"))
        stream = staticmethod(channel.stream_stream("/t.T/Stream"))
        list = staticmethod(channel.unary_stream("/t.T/List"))
        sum = staticmethod(channel.stream_unary("/t.T/Sum"))
        unknown = staticmethod(channel.unary_unary("/t.T/Unknown"))

    return Stub


async def failure(awaitable: Any) -> tuple[Code, str | None]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await awaitable
    return caught.value.code(), caught.value.details()


async def ended_by_stop(world: World, awaitable: Any) -> None:
    """Expect the failure of a call whose server has stopped."""
    code, details = await failure(awaitable)
    assert code is Code.UNAVAILABLE
    # Real gRPC drops the server's status if the reset of the connection is faster.
    assert details == "Cancelling all calls" or isinstance(world, RealWorld)


async def read_on(call: Any, into: list[bytes]) -> None:
    while (message := await call.read()) is not grpc.aio.EOF:
        into.append(message)


async def blocked_writer(call: Any) -> asyncio.Task[None]:
    """A task that writes and cannot go on, because nobody reads."""
    written = 0

    async def write() -> None:
        nonlocal written
        while True:
            await call.write(b"x" * 50_000)
            written += 1

    task = asyncio.create_task(write())
    before, quiet = 0, 0
    while quiet < 3:
        await asyncio.sleep(0.1)
        quiet = quiet + 1 if written == before > 0 else 0
        before = written
    return task


def test_unary_calls_and_their_failures(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        stub = methods(world.channel())
        call = stub.unary(b"hello", timeout=30)
        assert not call.done()
        assert await call == b"hello" == await call
        assert (await call.code(), await call.details()) == (Code.OK, "")
        assert 20 < service.context.time_remaining() <= 30.1  # gRPC rounds a timeout up to three digits
        assert await failure(stub.unary(b"raise")) == (Code.UNKNOWN, "Unexpected <class 'ValueError'>: boom")
        assert await failure(stub.unknown(b"")) == (Code.UNIMPLEMENTED, "Method not found!")
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await stub.unary(b"abort")
        assert (caught.value.code(), caught.value.details()) == (Code.NOT_FOUND, "nope")
        assert tuple(caught.value.trailing_metadata() or ()) == (("k-bin", b"\0\1"), ("k", "v"))
        assert service.context.time_remaining() is None

    world.run(scenario)


def test_an_error_of_the_project_travels_with_its_info(world: World) -> None:
    async def scenario(world: World) -> None:
        await world.start(Service().handler(), with_status=True)
        stub = methods(world.channel())
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await stub.unary(b"refuse")
        status = rpc_status.from_call(caught.value)
        error = error_of(status)
        assert (error.reason, error.metadata["topic"]) == (Reason.UNKNOWN_TOPIC, "t")
        code, details = await failure(stub.unary(b"raise"))
        assert code is Code.INTERNAL
        assert details is not None
        assert "internal error in /t.T/Unary" in details

    world.run(scenario)


def test_a_deadline_ends_both_sides(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        stub = methods(world.channel())
        assert await failure(stub.unary(b"wait", timeout=2.0)) == (Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
        await until(lambda: service.seen == ["hangs", "cancelled"])
        assert await failure(stub.unary(b"wait", timeout=0)) == (Code.DEADLINE_EXCEEDED, "Deadline Exceeded")

    world.run(scenario)


def test_a_handler_cancelled_by_its_own_side_leaves_the_client_waiting(world: World) -> None:
    async def scenario(world: World) -> None:
        await world.start(Service().handler())
        stub = methods(world.channel())
        assert (await failure(stub.unary(b"give up", timeout=0.3)))[0] is Code.DEADLINE_EXCEEDED

    world.run(scenario)


def test_cancelling_a_unary_call(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        stub = methods(world.channel())
        call = stub.unary(b"wait")
        ended: list[Any] = []
        call.add_done_callback(ended.append)
        await until(lambda: service.seen == ["hangs"])
        assert call.cancel()
        assert not call.cancel()
        assert (call.done(), call.cancelled(), ended) == (True, True, [call])
        with pytest.raises(asyncio.CancelledError):
            await call
        assert (await call.code(), await call.details()) == (Code.CANCELLED, "Locally cancelled by application!")
        await until(lambda: service.seen == ["hangs", "cancelled"])

    world.run(scenario)


def test_cancelling_the_task_that_awaits_cancels_the_call(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        stub = methods(world.channel())
        call, stream = stub.unary(b"wait"), stub.stream()
        await stream.write(b"hang")

        async def wait() -> None:
            await call

        tasks = [asyncio.create_task(wait()), asyncio.create_task(stream.read())]
        await asyncio.sleep(0)  # both await now, even if the server has seen both calls before
        await until(lambda: service.seen == ["hangs", "hangs"])
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        assert all(task.cancelled() for task in tasks)
        assert call.cancelled()
        assert stream.cancelled()
        await until(lambda: service.seen.count("cancelled") == 2)

    world.run(scenario)


def test_a_stream_in_both_directions(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        call = methods(world.channel()).stream()
        await call.write(b"echo")
        for number in range(40):
            await call.write(b"%d" % number)
            assert await call.read() == b"%d" % number
        await call.done_writing()
        await call.done_writing()
        # Both may be true: the server's handler ends as soon as it sees that.
        with pytest.raises(asyncio.InvalidStateError, match=r"half closed|already finished"):
            await call.write(b"late")
        assert await call.read() is grpc.aio.EOF
        assert await call.read() is grpc.aio.EOF
        assert service.seen == ["end"]
        with pytest.raises(asyncio.InvalidStateError, match="already finished"):
            await call.write(b"late")
        assert (await call.code(), call.cancel(), call.done()) == (Code.OK, False, True)

    world.run(scenario)


def test_messages_of_a_call_keep_their_order_and_number(world: World) -> None:
    async def scenario(world: World) -> None:
        await world.start(Service().handler())
        call = methods(world.channel()).stream()
        sent = [b"%d" % number * (number % 7 * 3000 + 1) for number in range(300)]

        async def write() -> None:
            await call.write(b"echo")
            for message in sent:
                await call.write(message)
            await call.done_writing()

        task = asyncio.create_task(write())
        got = [message async for message in call]
        await task
        assert got == sent

    world.run(scenario)


def test_an_aborted_stream(world: World) -> None:
    async def scenario(world: World) -> None:
        await world.start(Service().handler())
        stub = methods(world.channel())
        call = stub.stream()
        await call.write(b"abort")
        assert await failure(call.read()) == (Code.NOT_FOUND, "nope")
        assert await failure(call.read()) == (Code.NOT_FOUND, "nope")
        with pytest.raises(asyncio.InvalidStateError, match="already finished"):
            await call.write(b"late")
        await call.done_writing()
        call = stub.stream()
        await call.write(b"three and abort")
        assert [await call.read() for _ in range(3)] == [b"0", b"1", b"2"]
        assert await failure(call.read()) == (Code.ABORTED, "enough")

    world.run(scenario)


def test_a_handler_that_returns_ends_the_stream_well(world: World) -> None:
    async def scenario(world: World) -> None:
        await world.start(Service().handler())
        call = methods(world.channel()).stream()
        await call.write(b"nothing to do")
        assert await call.read() is grpc.aio.EOF
        assert await call.code() is Code.OK

    world.run(scenario)


@pytest.mark.parametrize("end", ["cancel", "deadline", "stop", "close"])
def test_a_call_that_ends_under_its_handler_ends_writes_reads_and_handler(world: World, end: str) -> None:
    if end == "deadline" and isinstance(world, RealWorld):
        pytest.skip("on a busy machine the deadline may pass before the handler begins")

    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        channel = world.channel()
        call = methods(channel).stream(timeout=2.0 if end == "deadline" else None)
        await call.write(b"flood")
        await until(lambda: service.go)
        if end == "cancel":
            call.cancel()
            with pytest.raises(asyncio.CancelledError):
                await call.read()
            with pytest.raises(asyncio.InvalidStateError):
                await call.write(b"late")
        elif end == "stop":
            await world.stop(None)
        elif end == "close":
            call.cancel()
            await channel.close()
        await until(lambda: len(service.seen) == 3)
        assert sorted(service.seen) == ["cancelled", "eof", "write failed"]
        if end == "stop":
            got: list[bytes] = []
            await ended_by_stop(world, read_on(call, got))
            # What came before the status is read before it. Real gRPC drops it if the server's reset is faster.
            assert got == [b"x" * 10_000] * len(got)
            assert got or isinstance(world, RealWorld)
        assert await call.code() is not Code.OK

    world.run(scenario)


def test_a_pending_read_ends_with_the_call(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        stub = methods(world.channel())
        call = stub.stream()
        await call.write(b"hang")
        read = asyncio.create_task(call.read())
        await until(lambda: service.seen == ["hangs"])
        call.cancel()
        await asyncio.wait([read])
        assert read.cancelled()
        call = stub.stream(timeout=0.3)
        await call.write(b"hang")
        assert (await failure(call.read()))[0] is Code.DEADLINE_EXCEEDED

    world.run(scenario)


@pytest.mark.parametrize("end", ["deadline", "cancel", "stop", "return"])
def test_a_write_that_waits_for_capacity_when_the_call_ends(world: World, end: str) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        call = methods(world.channel()).stream(timeout=3.0 if end == "deadline" else None)
        await call.write(b"end on go")
        writer = await blocked_writer(call)
        if end == "cancel":
            call.cancel()
            await asyncio.wait([writer])
            assert writer.cancelled()
            return
        service.go = end == "return"
        if end == "stop":
            await world.stop(None)
        await asyncio.wait([writer])
        if isinstance(world, RealWorld) and isinstance(writer.exception(), asyncio.InvalidStateError):
            return  # real gRPC sometimes completes the write, and the next one finds the call at its end
        assert await failure(writer) == (Code.INTERNAL, "Internal error from Core")
        assert await failure(call.read()) == (Code.INTERNAL, "Internal error from Core")
        assert await call.code() is Code.INTERNAL

    world.run(scenario)


def test_lists_and_sums(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        stub = methods(world.channel())
        call = stub.list(b"3")
        got = []
        async for message in call:
            got.append(message)
            if len(got) == 3:
                break
        assert got == [b"0", b"1", b"2"]
        await until(lambda: service.seen == ["hangs"])  # the handler may still be about to
        call.cancel()
        await until(lambda: service.seen == ["hangs", "cancelled", "closed"])
        total = stub.sum()
        for number in range(20):
            await total.write(b"%d" % number)
        await total.done_writing()
        assert await total == b"190"
        assert await stub.sum(iter([b"1", b"2"])) == b"3"

    world.run(scenario)


def test_a_stopped_server(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        channel = world.channel()
        stub = methods(channel)
        call, stream = stub.unary(b"wait"), stub.stream()
        await stream.write(b"hang")
        await until(lambda: service.seen == ["hangs", "hangs"])
        await world.stop(None)
        await until(lambda: service.seen == ["hangs", "hangs", "cancelled", "cancelled"])
        await ended_by_stop(world, call)
        await ended_by_stop(world, stream.read())
        code, details = await failure(stub.unary(b"x"))
        assert code is Code.UNAVAILABLE
        assert details is not None
        assert "onnection refused" in details

    world.run(scenario)


def test_grace_lets_calls_end(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        stub = methods(world.channel())
        call = stub.unary(b"wait for go")
        await until(lambda: service.context is not None)
        stopping = asyncio.create_task(world.stop(20))
        await asyncio.sleep(0.05)
        service.go = True
        assert await call == b"wait for go"
        await stopping

    world.run(scenario)


def test_a_refused_connection(world: World) -> None:
    async def scenario(world: World) -> None:
        await world.reserve()
        channel = world.channel()
        stub = methods(channel)
        assert channel.get_state() is State.IDLE
        call = stub.stream()
        assert not call.done()
        code, details = await failure(call.write(b"echo"))
        assert code is Code.UNAVAILABLE
        assert details is not None
        assert details.startswith("failed to connect to all addresses; last error: UNKNOWN: ipv4:")
        assert "Failed to connect to remote host: " in details
        assert "Connection refused" in details  # some versions of gRPC add the number of the error
        assert (await call.code(), await call.details()) == (code, details)
        assert channel.get_state(try_to_connect=True) is State.TRANSIENT_FAILURE
        late = stub.unary(b"x")
        assert not late.done()
        assert await failure(late) == (code, details)
        waiting = stub.unary(b"patient", wait_for_ready=True)
        ready = asyncio.create_task(channel.channel_ready())
        await world.start(Service().handler())
        assert await waiting == b"patient"
        await ready
        assert channel.get_state() is State.READY
        await world.stop(None)
        await channel.wait_for_state_change(State.READY)
        assert channel.get_state() is State.IDLE

    world.run(scenario)


def test_a_closed_channel(world: World) -> None:
    async def scenario(world: World) -> None:
        service = Service()
        await world.start(service.handler())
        channel = world.channel()
        stub = methods(channel)
        call = stub.unary(b"wait")
        await until(lambda: service.seen == ["hangs"])
        await channel.close()
        with pytest.raises(asyncio.CancelledError):
            await call
        assert channel.get_state() is State.SHUTDOWN
        with pytest.raises(cygrpc.UsageError, match="closed"):
            await stub.unary(b"x")
        await until(lambda: service.seen == ["hangs", "cancelled"])

    world.run(scenario)
