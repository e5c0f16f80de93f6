"""The leader's side of Publish: appends the batches that other nodes pass on, by their stream or by a unary call."""

from functools import partial

from penstock.internal.v1 import forward_pb2, forward_pb2_grpc
from penstock.node.cluster.forwarding import Stop
from penstock.node.cluster.multiplexer import Answer
from penstock.node.network.in_flight_limit import Reservation
from penstock.node.process.clock import loop_s
from penstock.node.requests.locator import PartitionLocator
from penstock.node.services.records.partition_reads import ForwardingPartitionReader
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_calls import (
    AwaitedCall,
    PublishSender,
    deadline_of,
    in_flight_limit_of,
    limited,
)
from penstock.node.services.records.shared_batches import PublishPart
from penstock.node.services.rpc.status import Context
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.v1 import producer_service_pb2 as pb


class _ForwardedBatch:
    """A batch that another node has passed on by their stream."""

    __slots__ = ("_answer", "reservation")
    user, served = "", None

    def __init__(self, answer: Answer, reservation: Reservation) -> None:
        self._answer, self.reservation = answer, reservation

    def placed(self, part: PublishPart, offset: int, is_duplicate: bool) -> None:
        del part
        self.reservation.release()
        self._answer(pb.PublishedRecord(offset=offset, duplicate=is_duplicate).SerializeToString())

    def failed(self, part: PublishPart, error: PenstockError) -> None:
        del part
        self.reservation.release()
        self._answer(error)

    def stop(self, part: PublishPart) -> None:
        part.leave()
        self.reservation.release()


class ForwardedBatchHandler:
    """The handler of forwarded batches. They share batches with the calls of the node's clients. Loop thread only."""

    def __init__(self, locator: PartitionLocator, publisher: PublishHandler, limits: NodeLimits) -> None:
        self._locator = locator
        self._led, self._waits, self._limit_s = publisher.led, publisher.waits, publisher.limit_s
        self.unanswered = in_flight_limit_of(locator, limits)
        """Limits what other nodes have forwarded. With the clients' limit, two full nodes would wait for each other."""
        self.unanswered.stalled.senders[PublishSender(self.unanswered, self._led)] = None

    async def close(self) -> None:
        """Stop looking for stalled partitions. The batches that are left end with the PublishHandler."""
        self.unanswered.stalled.close()

    def start_forwarded(self, data: bytes, timeout_s: float, answer: Answer) -> Stop:
        """Append a batch from another node's stream, together with all that arrive in this iteration of the loop."""
        forward, size = forward_pb2.ForwardPublishRequest.FromString(data), len(data)
        request = forward.publish
        topic, _ = self._locator.known(forward.topic_id, request.partition)
        stalled = self.unanswered.stalled
        is_stalled = stalled.is_active and stalled.would_wait((topic.topic_id, request.partition), only_if_led=True)
        if is_stalled or not (reservation := Reservation(self.unanswered, size)).is_in_limit:
            return self._waits.run(partial(self._first_position, forward, timeout_s), answer)
        batch, deadline = _ForwardedBatch(answer, reservation), loop_s() + min(timeout_s, self._limit_s)
        part = PublishPart(batch, request, topic, request.partition, request.records[:], size, deadline)
        part.is_dead_letters, part.frees_records = forward.dead_letters, forward.frees_records
        self._led.add(part)
        self._led.begin_soon()
        return partial(batch.stop, part)

    async def _first_position(self, forward: forward_pb2.ForwardPublishRequest, timeout_s: float) -> bytes:
        return (await self.append_here(forward, timeout_s)).records[0].SerializeToString()

    async def append_here(
        self, forward: forward_pb2.ForwardPublishRequest, time_remaining_s: float | None
    ) -> pb.PublishResponse:
        """Append the records that another node has passed on, to a partition that this node must lead."""
        request, topic_id = forward.publish, forward.topic_id
        size, deadline = request.ByteSize(), deadline_of(time_remaining_s)
        call = AwaitedCall(Reservation(self.unanswered, size))
        await call.reservation.wait()
        try:
            topic, _ = self._locator.known(topic_id, request.partition)
            records = request.records[:]
            part = PublishPart(call, request, topic, request.partition, records, size, limited(deadline, self._limit_s))
            part.is_dead_letters, part.frees_records = forward.dead_letters, forward.frees_records
            call.parts.append(part)
            if self.unanswered.stalled.is_active:
                await call.wait_for_budget(deadline, self._limit_s, only_if_led=True)
            self._led.add(part)
            self._led.begin()
            return await call.response()
        finally:
            call.parts = []
            call.reservation.release()


class LeaderForwardService(forward_pb2_grpc.ForwardServiceServicer):
    """The gRPC handlers for writes and reads that other nodes pass on to the leader, on the peer listener."""

    def __init__(self, batches: ForwardedBatchHandler, reads: ForwardingPartitionReader) -> None:
        self._batches = batches
        self._reads = reads

    async def ForwardPublish(  # noqa: N802  the generated name
        self, request: forward_pb2.ForwardPublishRequest, context: Context
    ) -> forward_pb2.ForwardPublishResponse:
        """Append on this node. Raises NOT_LEADER if it does not lead the partition."""
        response = await self._batches.append_here(request, context.time_remaining())
        return forward_pb2.ForwardPublishResponse(publish=response)

    async def ForwardRead(  # noqa: N802  the generated name
        self, request: forward_pb2.ForwardReadRequest, context: Context
    ) -> forward_pb2.ForwardReadResponse:
        """Read on this node. Raises NOT_LEADER if it does not lead the partition."""
        del context
        return forward_pb2.ForwardReadResponse(batches=await self._reads.read_here(request))
