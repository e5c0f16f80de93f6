"""What a Consume stream says to its broker after a call has broken. Without a network."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from penstock.client.clock import SystemClock
from penstock.client.consumer.consume_stream import LeaderConsumeStream
from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.records import TopicPartition
from penstock.protocol.reasons import Reason
from penstock.v1 import consumer_service_pb2 as pb
from tests.waiting import until

TOPIC_ID = b"t" * 16
FIRST, SECOND = (PartitionCursor(TOPIC_ID, TopicPartition("orders", partition), 0) for partition in range(2))


class Call:
    """Takes requests until `breaks` says that the connection is lost with one of them."""

    def __init__(self, breaks: Callable[[pb.ConsumeRequest], bool]) -> None:
        self.requests: list[pb.ConsumeRequest] = []
        self._breaks = breaks
        self._broken = asyncio.Event()

    def partitions(self) -> list[int]:
        """The partitions that were assigned."""
        return [position.partition for request in self.requests for position in request.assign.positions]

    async def write(self, request: pb.ConsumeRequest) -> None:
        if self._breaks(request):
            self._broken.set()
            raise asyncio.InvalidStateError
        self.requests.append(request)

    async def __aiter__(self) -> AsyncIterator[pb.ConsumeResponse]:
        await self._broken.wait()
        for nothing in ():
            yield nothing

    def done(self) -> bool:
        return self._broken.is_set()

    def cancel(self) -> None:
        self._broken.set()

    def add_done_callback(self, callback: object) -> None: ...


class Clock(SystemClock):
    """A clock whose waits are over at once."""

    async def sleep_ms(self, duration_ms: float) -> None:
        await asyncio.sleep(0)


class Broker:
    """Gives out a call that breaks as the test says, and then whole ones."""

    def __init__(self, breaks: Callable[[pb.ConsumeRequest], bool]) -> None:
        self.calls: list[Call] = []
        self._breaks = breaks

    async def ready(self, address: str) -> Any:
        return SimpleNamespace(channel=SimpleNamespace(stream_stream=lambda *_, **__: self._consume))

    def _consume(self) -> Call:
        self.calls.append(Call((lambda _: False) if self.calls else self._breaks))
        return self.calls[-1]


@pytest.mark.parametrize("field", ["start", "credit", "unassign", "assign"])
async def test_a_partition_is_assigned_again_whatever_was_being_written_when_the_call_broke(field: str) -> None:
    def breaks(request: pb.ConsumeRequest) -> bool:
        return request.HasField(field) and (field != "assign" or request.assign.positions[0].partition == 1)

    reader: Any = SimpleNamespace(broken=lambda *_: None)
    broker: Any = Broker(breaks)
    stream = LeaderConsumeStream("leader", reader, pb.ConsumeStart(), 1_000, Clock())
    running = asyncio.create_task(stream.run(broker, random.Random(1)))
    try:
        stream.assign(FIRST)
        await until(lambda: any(call.partitions() == [0] for call in broker.calls))
        stream.unassign(FIRST)
        stream.assign(SECOND)
        await until(lambda: broker.calls[-1].partitions()[-1:] == [1])
    finally:
        running.cancel()
        await asyncio.wait([running])
    assert len(broker.calls) == 2


async def test_a_response_that_cannot_be_parsed_is_a_fault_of_the_stream() -> None:
    async def consume(requests: Any, context: Any) -> AsyncIterator[bytes]:
        async for request in requests:
            if request.HasField("assign"):
                yield b"\x0a\x01\xff"

    handler = grpc.stream_stream_rpc_method_handler(consume, pb.ConsumeRequest.FromString)
    server = grpc.aio.server(
        handlers=[grpc.method_handlers_generic_handler("penstock.v1.ConsumerService", {"Consume": handler})]
    )
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    faults: asyncio.Queue[Any] = asyncio.Queue()
    reader: Any = SimpleNamespace(broken=lambda _, cursors, fault: faults.put_nowait((cursors, fault)))
    stream = LeaderConsumeStream("leader", reader, pb.ConsumeStart(), 1_000, SystemClock())
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        broker: Any = SimpleNamespace(ready=lambda _: asyncio.sleep(0, SimpleNamespace(channel=channel)))
        running = asyncio.create_task(stream.run(broker, random.Random(1)))
        stream.assign(FIRST)
        try:
            cursors, fault = await asyncio.wait_for(faults.get(), 60)
        finally:
            running.cancel()
            await asyncio.wait([running])
            await server.stop(None)
    assert (cursors, fault.reason) == ([FIRST], Reason.CORRUPT_BATCH)
