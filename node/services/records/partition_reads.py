"""Reads committed records of any partition, for this node's own pages: here, or by asking the leader.

ACLs are checked before, by the node that was asked.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import grpc

from penstock.internal.v1 import data_pb2, forward_pb2, forward_pb2_grpc
from penstock.node.partitions import PartitionReadRequest
from penstock.node.partitions.batch_formats import BatchConversionCache
from penstock.node.process.clock import loop_s
from penstock.node.requests.locator import PartitionLocator
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import NO_LEADER
from penstock.v1 import common_pb2

MAX_READ_BYTES = 1024 * 1024
"""Read at a time, unless a single batch is larger."""
RETRY_S = 0.05


class ForwardingPartitionReader:
    """A reader of any partition, here or at its leader. `channel_to` opens a node's peer listener."""

    def __init__(
        self,
        node_id: int,
        locator: PartitionLocator,
        converted: BatchConversionCache,
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]],
    ) -> None:
        self._node_id = node_id
        self._locator = locator
        self._converted = converted
        self._channel_to = channel_to

    async def read(self, request: forward_pb2.ForwardReadRequest, timeout_s: float) -> Sequence[data_pb2.StoredBatch]:
        """Return batches, from the one that has the offset on. Empty: there are none yet.

        Another leader is asked as soon as there is one, until the timeout.
        """
        deadline = loop_s() + timeout_s
        while True:
            try:
                return await self._read_once(request, deadline - loop_s())
            except PenstockError as error:
                if error.outcome is not Outcome.RETRIABLE or loop_s() + RETRY_S >= deadline:
                    raise
            await asyncio.sleep(RETRY_S)

    async def _read_once(
        self, request: forward_pb2.ForwardReadRequest, timeout_s: float
    ) -> Sequence[data_pb2.StoredBatch]:
        topic, info = self._locator.known(request.topic_id, request.partition)
        if info.leader == self._node_id:
            return await self.read_here(request)
        channel = await self._channel_to(info.leader) if info.leader != NO_LEADER else None
        if channel is None:
            text = f"partition {info.partition} of {topic.name!r} has no leader now"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
        call = forward_pb2_grpc.ForwardServiceStub(channel).ForwardRead(request, timeout=max(0.001, timeout_s))
        try:
            return (await answer_of(call)).batches
        except PenstockError as error:
            if error.reason is not Reason.OUTCOME_UNKNOWN:
                raise
            text = f"node {info.leader}, which leads partition {info.partition} of {topic.name!r}, did not answer"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"{text}: {error.message}") from error

    async def read_here(self, request: forward_pb2.ForwardReadRequest) -> list[data_pb2.StoredBatch]:
        """Read on this node. Raises NOT_LEADER if it does not lead the partition."""
        partition = self._locator.leader_of(request.topic_id, request.partition)
        committed = common_pb2.ISOLATION_READ_COMMITTED
        size = min(request.max_bytes, MAX_READ_BYTES)
        found = await partition.read(PartitionReadRequest(request.offset, max(1, size), committed))
        return [
            data_pb2.StoredBatch(
                base_offset=batch.base_offset,
                last_offset=batch.last_offset,
                leader_epoch=batch.leader_epoch,
                append_time_ms=batch.append_time_ms,
                batch=batch.payload,
                timestamp_type=batch.timestamp_type,  # type: ignore[arg-type]  # a plain int of the enum
            )
            for batch in await self._converted.record_batches(partition.key, found)
        ]
