"""Reads committed records of any partition for this node's console, locally or from the partition's leader.

The node that received the request has already checked the ACLs.
"""

from collections.abc import Awaitable, Sequence

import grpc

from penstock.internal.v1 import data_pb2, forward_pb2, forward_pb2_grpc
from penstock.node.cluster.forwarding import RETRIABLE, Effect, Forwarder, leader_of
from penstock.node.partitions import PartitionReadRequest
from penstock.node.partitions.batch_formats import BatchConversionCache
from penstock.node.process.clock import loop_s
from penstock.node.requests.locator import PartitionLocator
from penstock.v1 import common_pb2

MAX_READ_BYTES = 1024 * 1024
"""The maximum number of bytes read at a time, unless a single batch is larger."""


class ForwardingPartitionReader:
    """A reader of any partition, here or at its leader."""

    def __init__(
        self, node_id: int, locator: PartitionLocator, converted: BatchConversionCache, forwarder: Forwarder
    ) -> None:
        self._node_id = node_id
        self._locator = locator
        self._converted = converted
        self._forwarder = forwarder

    async def read(self, request: forward_pb2.ForwardReadRequest, timeout_s: float) -> Sequence[data_pb2.StoredBatch]:
        """Return batches, from the one that has the offset on, or none if there are none yet.

        Another leader is asked as soon as there is one, until the timeout.
        """
        deadline = loop_s() + timeout_s

        def send(channel: grpc.aio.Channel, left_s: float) -> Awaitable[forward_pb2.ForwardReadResponse]:
            return forward_pb2_grpc.ForwardServiceStub(channel).ForwardRead(request, timeout=left_s)

        async def once(_: bool) -> Sequence[data_pb2.StoredBatch]:
            topic, info = self._locator.known(request.topic_id, request.partition)
            if info.leader == self._node_id:
                return await self.read_here(request)
            owner = leader_of(topic, info, lambda: self._locator.image)
            return (await self._forwarder.call(owner, send, deadline, Effect.NONE)).batches

        return await self._forwarder.retry(once, deadline, RETRIABLE, Effect.NONE)

    async def read_here(self, request: forward_pb2.ForwardReadRequest) -> list[data_pb2.StoredBatch]:
        """Read on this node. Raises NOT_LEADER if it does not lead the partition."""
        partition = self._locator.leader_of(request.topic_id, request.partition)
        committed = common_pb2.ISOLATION_READ_COMMITTED
        size = min(request.max_bytes, MAX_READ_BYTES)
        batches = await partition.read(PartitionReadRequest(request.offset, max(1, size), committed))
        return [
            data_pb2.StoredBatch(
                base_offset=batch.base_offset,
                last_offset=batch.last_offset,
                leader_epoch=batch.leader_epoch,
                append_time_ms=batch.append_time_ms,
                batch=batch.payload,
                timestamp_type=batch.timestamp_type,  # type: ignore[arg-type]  # a plain int of the enum
            )
            for batch in await self._converted.record_batches(partition.key, batches)
        ]
