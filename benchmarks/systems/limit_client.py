"""The ceiling's client: batches of protobuf records, at most IN_FLIGHT of them unanswered per partition, and callbacks.

It does what Penstock's producer does, without metadata, retries, sequence numbers and checks.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Self

import grpc
import grpc.aio

from benchmarks.systems.limit_wire import CHANNEL_OPTIONS, CONSUME, FRAME, LIVE, PRODUCE, REPLY, Outbox, end, method
from benchmarks.workloads import Workload
from penstock.v1 import record_pb2 as pb

IN_FLIGHT = 5
BUFFER_BYTES = 64 * 1024 * 1024
RECORD_OVERHEAD = 26
"""The overhead that Penstock's accumulator counts per record, so that batches hold equally many."""

type OnRecord = Callable[[int, int], None]
"""Called with partition and offset."""
type OnBatch = Callable[[int, int, int], None]
"""Called with partition, base offset and number of records."""


class Batch:
    """Records of one partition; `add` while it is open, `payload` afterwards."""

    __slots__ = ("add", "count", "lane", "payload", "record_set", "size", "waiters")

    def __init__(self, lane: Lane) -> None:
        self.lane = lane
        self.record_set = pb.RecordSet()
        self.add = self.record_set.records.add
        self.size = 0
        self.count = 0
        self.waiters: list[OnRecord] = []
        self.payload = b""

    def seal(self) -> None:
        """Build the payload."""
        if not self.payload:
            self.payload = self.record_set.SerializeToString()
            self.count = len(self.waiters)
            del self.record_set, self.add


class Lane:
    """The batches of one partition."""

    __slots__ = ("closed", "in_flight", "is_due", "link", "open", "partition")

    def __init__(self, link: Link, partition: int) -> None:
        self.link = link
        self.partition = partition
        self.open: Batch | None = None
        self.is_due = False
        """The open batch is to be sent as soon as the window has capacity."""
        self.closed: deque[Batch] = deque()
        self.in_flight = 0


class Link:
    """The stream to one server."""

    def __init__(self, address: str, answered: Callable[[bytes], None]) -> None:
        self._channel = grpc.aio.insecure_channel(address, options=CHANNEL_OPTIONS)
        self._call: Any = self._channel.stream_stream(method(PRODUCE))(wait_for_ready=True)
        self._answered = answered
        self.outbox = Outbox(self._call.write)
        self._tasks = (asyncio.create_task(self.outbox.run()), asyncio.create_task(self._read()))

    async def _read(self) -> None:
        while (message := await self._call.read()) is not grpc.aio.EOF:
            self._answered(message)

    async def close(self) -> None:
        """End the stream."""
        await end(*self._tasks)
        await self._channel.close()

    def check(self) -> None:
        """Raise the error that ended the stream, if any."""
        for task in self._tasks:
            if task.done():
                task.result()
                raise ConnectionError("a server ended the stream")


class Client:
    """The ceiling's producer. Use it as an async context manager."""

    def __init__(self, bootstrap: str, workload: Workload, on_batch: OnBatch | None = None) -> None:
        self._addresses = bootstrap.split(",")
        self._on_batch = on_batch
        self._count = workload.partitions
        self._full = workload.batch_bytes
        self._linger_s = workload.linger_ms / 1000
        self._pending: dict[int, Batch] = {}
        self._number = 0
        self._used = 0
        self._open: dict[Lane, None] = {}
        """Lanes with a batch that is still waiting for more records, the oldest first."""
        self._timer: asyncio.TimerHandle | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._sticky = 0

    async def __aenter__(self) -> Self:
        self._loop = asyncio.get_running_loop()
        self._links = [Link(address, self._answered) for address in self._addresses]
        self.lanes = [Lane(self._links[index % len(self._links)], index) for index in range(self._count)]
        return self

    async def __aexit__(self, *_: object) -> None:
        for link in self._links:
            await link.close()

    def send(self, value: bytes, waiter: OnRecord) -> bool:
        """Add a record to the present partition. True if a batch is full: then await `wait_for_capacity`."""
        lane = self.lanes[self._sticky]
        size = len(value) + RECORD_OVERHEAD
        batch = lane.open
        rolled = False
        if batch is None or batch.size + size > self._full:
            if batch is not None:
                self._close(lane)
                self._sticky = (self._sticky + 1) % self._count
                lane = self.lanes[self._sticky]
                rolled = True
            batch = lane.open or self._begin(lane)
        waiters = batch.waiters
        batch.add(offset_delta=len(waiters), value=value)
        waiters.append(waiter)
        batch.size += size
        return rolled

    def send_to(self, partition: int, value: bytes, waiter: OnRecord) -> None:
        """Add a record to a partition."""
        lane = self.lanes[partition]
        size = len(value) + RECORD_OVERHEAD
        batch = lane.open
        if batch is not None and batch.size + size > self._full:
            self._close(lane)
            batch = None
        if batch is None:
            batch = self._begin(lane)
        batch.add(offset_delta=len(batch.waiters), value=value)
        batch.waiters.append(waiter)
        batch.size += size

    def send_batch(self, partition: int, payload: bytes, count: int) -> None:
        """Send a complete batch."""
        lane = self.lanes[partition]
        batch = Batch(lane)
        batch.payload, batch.count, batch.size = payload, count, len(payload)
        self._used += batch.size
        lane.closed.append(batch)
        self._pump(lane)

    @property
    def has_capacity(self) -> bool:
        """Whether more records can be sent."""
        return self._used < BUFFER_BYTES

    async def wait_for_capacity(self) -> None:
        """Wait until at most three quarters of the memory are used."""
        await self._below(BUFFER_BYTES * 3 // 4)

    async def flush(self) -> None:
        """Wait until everything is answered."""
        for lane in list(self._open):
            self._due(lane)
        self._open.clear()
        await self._below(0)

    async def _below(self, used: int) -> None:
        while self._used > used:
            for link in self._links:
                link.check()
            self._waiter = self._loop.create_future()
            self._wake_at = used
            async with asyncio.timeout(60):
                await self._waiter

    def _begin(self, lane: Lane) -> Batch:
        batch = lane.open = Batch(lane)
        lane.is_due = not self._linger_s
        if self._linger_s:
            self._open[lane] = None
            if self._timer is None:
                self._timer = self._loop.call_later(self._linger_s, self._on_timer)
        else:
            self._loop.call_soon(self._due, lane)
        return batch

    def _on_timer(self) -> None:
        """Send all waiting batches at once, since that takes fewer messages. The linger time is an upper bound."""
        self._timer = None
        lanes = list(self._open)
        self._open.clear()
        for lane in lanes:
            self._due(lane)

    def _due(self, lane: Lane) -> None:
        if lane.open is not None:
            lane.is_due = True
            self._pump(lane)

    def _close(self, lane: Lane) -> None:
        batch = lane.open
        if batch is None:
            return
        lane.open = None
        lane.is_due = False
        self._open.pop(lane, None)
        batch.seal()
        batch.size = len(batch.payload)
        self._used += batch.size
        lane.closed.append(batch)
        self._pump(lane)

    def _pump(self, lane: Lane) -> None:
        while lane.in_flight < IN_FLIGHT:
            if not lane.closed:
                if not lane.is_due:
                    return
                self._close(lane)  # calls this method again
                return
            batch = lane.closed.popleft()
            lane.in_flight += 1
            self._number = number = (self._number + 1) & 0xFFFFFFFF
            self._pending[number] = batch
            header = FRAME.pack(number, lane.partition, batch.count, len(batch.payload))
            lane.link.outbox.put_frame(header, batch.payload)

    def _answered(self, message: bytes) -> None:
        on_batch = self._on_batch
        for number, offset in REPLY.iter_unpack(message):
            batch = self._pending.pop(number)
            lane = batch.lane
            lane.in_flight -= 1
            self._used -= batch.size
            if lane.closed or lane.is_due:
                self._pump(lane)
            partition = lane.partition
            if on_batch is not None:
                on_batch(partition, offset, batch.count)
            for record_offset, waiter in enumerate(batch.waiters, offset):
                waiter(partition, record_offset)
        if self._waiter is not None and self._used <= self._wake_at:
            if not self._waiter.done():
                self._waiter.set_result(None)
            self._waiter = None


class Reader:
    """Reads the streams of all servers into one queue."""

    def __init__(self, bootstrap: str, request: bytes, on_message: Callable[[bytes], None]) -> None:
        self._channels = [
            grpc.aio.insecure_channel(address, options=CHANNEL_OPTIONS) for address in bootstrap.split(",")
        ]
        self._request = request
        self._on_message = on_message
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Subscribe. With LIVE, all servers have noted the subscription when this returns."""
        calls: list[Any] = []
        for channel in self._channels:
            call: Any = channel.stream_stream(method(CONSUME))(wait_for_ready=True)
            await call.write(self._request)
            calls.append(call)
        if self._request == LIVE:
            for call in calls:
                await call.initial_metadata()
        self._tasks = [asyncio.create_task(self._read(call)) for call in calls]

    async def _read(self, call: Any) -> None:
        while (message := await call.read()) is not grpc.aio.EOF:
            self._on_message(message)

    async def ended(self) -> None:
        """Wait until every server has sent all its data."""
        await asyncio.gather(*self._tasks)

    async def close(self) -> None:
        """End the streams."""
        await end(*self._tasks)
        for channel in self._channels:
            await channel.close()
