"""Fetches records for a queue's coordinator from a partition's leader, on this node or another. Loop thread only.

A queue is Kafka's share group. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from functools import partial

from penstock.internal.v1 import queues_pb2 as pb
from penstock.node.cluster.forwarding import Effect, Forwarder, leader_of
from penstock.node.cluster.multiplexer import MultiplexClient
from penstock.node.partitions import Partition, PartitionReadRequest
from penstock.node.process.clock import loop_s, wait_with_timeout
from penstock.node.requests.locator import PartitionLocator
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.storage import LogBatch, StorageError
from penstock.v1.common_pb2 import ISOLATION_READ_COMMITTED

METHOD = "QueueRead"
ANSWER_S = 10.0
"""How long a leader may take besides the wait of the request."""
PEEK_BYTES = 1
"""Enough to read one batch, since a read always returns at least one."""


class LeaderReads:
    """The coordinator's side (`ask`) and the leader's side (`answer`) of a read. One attempt; raises PenstockError."""

    def __init__(self, node_id: int, locator: PartitionLocator, forwarder: Forwarder, peers: MultiplexClient) -> None:
        self._node_id = node_id
        self._locator = locator
        self._forwarder = forwarder
        self._peers = peers

    async def ask(self, request: pb.QueueReadRequest) -> pb.QueueReadResponse:
        """Ask the leader. A leader of a lower epoch than the records read so far must refuse: it may lack them."""
        topic, info = self._locator.known(request.topic_id, request.partition)
        request.leader_epoch = max(info.leader_epoch, request.last_fetched_epoch)
        if info.leader == self._node_id:
            return await self._read(request)
        if topic.config.restoring and not request.while_restoring:
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"topic {topic.name!r} is being restored")
        owner = leader_of(topic, info, lambda: self._locator.image)
        send = partial(self._peers.call, METHOD, request.SerializeToString())
        response_bytes = await self._forwarder.call(
            owner, send, loop_s() + request.wait_ms / 1000 + ANSWER_S, Effect.NONE
        )
        return pb.QueueReadResponse.FromString(response_bytes)

    async def answer(self, request: bytes, timeout_s: float) -> bytes:
        """Read for another node."""
        del timeout_s
        return (await self._read(pb.QueueReadRequest.FromString(request))).SerializeToString()

    async def _read(self, request: pb.QueueReadRequest) -> pb.QueueReadResponse:
        partition = self._locator.leader_of(request.topic_id, request.partition)
        topic = self._locator.topic_of(request.topic_id)
        if topic.config.restoring and not request.while_restoring:  # its log is still incomplete
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"topic {topic.name!r} is being restored")
        if request.wait_ms:
            await _wait(partition, request)
        start = partition.log_start_offset
        partition.retention_hold.on_read(max(start, request.offset))
        if topic.config.deletes_finished:  # rule 82: a running trim must not delete the records being read
            partition.finished_limit = min(partition.finished_limit, offset := max(start, request.offset))
            if (leader := partition.shell.leading().leader) and leader.will_delete(offset):
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"the start of partition {partition.name} is moving")
        # After the guard: a leader that does not know its end raises here, and yet trims.
        end = partition.latest(request.leader_epoch, ISOLATION_READ_COMMITTED).offset
        response = pb.QueueReadResponse(log_start_offset=start, last_stable_offset=end)
        response.high_watermark = partition.high_watermark
        batches = await _batches(partition, request, start, end)
        if request.peek:
            if batches:
                response.peeked_append_time_ms = batches[0].append_time_ms
        elif request.max_bytes:
            for batch in batches:
                if request.is_strict and len(batch.payload) > request.max_bytes:
                    break
                response.batches.add(
                    base_offset=batch.base_offset,
                    last_offset=batch.last_offset,
                    leader_epoch=batch.leader_epoch,
                    append_time_ms=batch.append_time_ms,
                    batch=batch.payload if batch.header.record_count else b"",
                    timestamp_type=batch.timestamp_type,
                )
        return response


def _read_of(request: pb.QueueReadRequest, start: int) -> PartitionReadRequest:
    has_epoch = request.HasField("last_fetched_epoch") and request.offset >= start
    last_epoch, offset = request.last_fetched_epoch if has_epoch else None, max(start, request.offset)
    return PartitionReadRequest(
        offset,
        request.max_bytes or PEEK_BYTES,
        ISOLATION_READ_COMMITTED,
        request.leader_epoch,
        last_epoch,
        reader=METHOD if request.asks_again else None,
    )


async def _batches(partition: Partition, request: pb.QueueReadRequest, start: int, end: int) -> list[LogBatch]:
    """Read committed batches (rule 58). Raises DIVERGED and OFFSET_ABOVE_END also if none are asked for."""
    read = _read_of(request, start)
    if not (request.max_bytes or request.peek) and read.offset < end:
        partition.check_position(read)
        return []
    try:
        return await partition.read(read)
    except StorageError as error:
        raise PenstockError(Reason.INTERNAL, f"partition {partition.name} cannot be read: {error}") from error


async def _wait(partition: Partition, request: pb.QueueReadRequest) -> None:
    """Wait until the log start or end differs from what the caller knows. Raises when the leadership ends."""
    progress, deadline_s = asyncio.Event(), loop_s() + request.wait_ms / 1000
    unsubscribe = partition.on_progress(progress.set)
    try:
        while (left_s := deadline_s - loop_s()) > 0:
            end = partition.latest(request.leader_epoch, ISOLATION_READ_COMMITTED).offset
            if end != request.known_end or partition.log_start_offset > request.known_start:
                return
            partition.check_position(_read_of(request, partition.log_start_offset))  # a diverged log may end there too
            progress.clear()
            await wait_with_timeout(progress, left_s)
    finally:
        unsubscribe()
