"""One Consume call for committed records, whose batches stay bytes. Owns its task. It is not opened again."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

import grpc

from penstock.client.backup.cluster import CONSUME_METHOD
from penstock.client.network.connection import BrokerConnectionPool
from penstock.client.network.failures import StreamEndStatus, error_of_call
from penstock.client.tasks import end_tasks
from penstock.internal.v1 import data_pb2
from penstock.protocol.errors import PenstockError
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as pb

STREAM_ASSIGNMENTS = 10_000
"""A node takes so many in one stream."""
_RECORDS_CREDIT = 1 << 62
"""Only bytes are limited."""


class SourceStream:
    """A Consume call that writes and reads in the background, so that no cancelled caller can break it."""

    def __init__(
        self,
        connections: BrokerConnectionPool,
        address: str,
        response_bytes: int,
        on_partition: Callable[[data_pb2.ConsumedPartition], None],
        changed: asyncio.Event,
    ) -> None:
        """`changed` is set after each response, and when the call has ended."""
        self.address = address
        self.failure: str | None = None
        """Why the call has ended."""
        self._on_partition = on_partition
        self._changed = changed
        start = pb.ConsumeStart(
            isolation=common_pb2.ISOLATION_READ_COMMITTED, max_response_bytes=response_bytes, takes_kafka_batches=True
        )
        self._requests = deque([pb.ConsumeRequest(start=start)])
        self._has_requests = asyncio.Event()
        self._task = asyncio.create_task(self._run(connections))
        self._task.add_done_callback(self._ended)

    def send(self, request: pb.ConsumeRequest) -> None:
        """Write a request after those before it."""
        self._requests.append(request)
        self._has_requests.set()

    def grant(self, size: int) -> None:
        """Let the node send so many bytes more."""
        self.send(pb.ConsumeRequest(credit=pb.ConsumeCredit(records=_RECORDS_CREDIT, bytes=size)))

    @property
    def is_congested(self) -> bool:
        """Whether the node has stopped reading requests."""
        return len(self._requests) > STREAM_ASSIGNMENTS

    async def close(self) -> None:
        """End the call."""
        await end_tasks([self._task])

    def _ended(self, task: "asyncio.Task[None]") -> None:
        error = None if task.cancelled() else task.exception()
        why = error.message if isinstance(error, PenstockError) else repr(error) if error else "it was closed"
        self.failure = f"the stream from {self.address} has ended: {why}"
        self._changed.set()

    async def _run(self, connections: BrokerConnectionPool) -> None:
        connection = await connections.ready(self.address)
        call: Any = connection.channel.stream_stream(
            CONSUME_METHOD, pb.ConsumeRequest.SerializeToString, data_pb2.ConsumeResponse.FromString
        )()
        status = StreamEndStatus(call)
        writer = asyncio.create_task(self._write(call))
        try:
            while (response := await call.read()) is not grpc.aio.EOF:
                for consumed in response.partitions:
                    self._on_partition(consumed)
                self._changed.set()
        except grpc.aio.AioRpcError as failure:
            raise error_of_call(await status.of(failure), write=False) from None
        finally:
            call.cancel()
            await end_tasks([writer])  # if a write fails, the read has the cause

    async def _write(self, call: Any) -> None:
        while True:
            self._has_requests.clear()
            while self._requests:
                await call.write(self._requests.popleft())
            await self._has_requests.wait()
