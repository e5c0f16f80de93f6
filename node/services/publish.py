"""Publish: builds batches from plain records and appends them on the leaders of their partitions.

A call with a request_id can be repeated safely: partition and producer fields depend on the request alone.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import grpc

from penstock.internal.v1 import forward_pb2, forward_pb2_grpc
from penstock.node.cluster.peers import is_connected
from penstock.node.network.unanswered import Unanswered
from penstock.node.partitions import AppendRequest, AppendResult
from penstock.node.process.clock import loop_s, monotonic_ms, wall_ms
from penstock.node.services.admission import check_records, check_size
from penstock.node.services.locate import Locator, partition_of_topic
from penstock.node.services.partition_reads import PartitionReads
from penstock.node.services.publish_messages import merged, new_record, part_of, take_texts, validate
from penstock.node.services.shared_batches import SharedBatches
from penstock.node.services.status import Context
from penstock.node.settings.config import Limits
from penstock.protocol.batch import NOT_STAMPED, build, header_of, request_stamp
from penstock.protocol.calls import answer_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import common_pb2
from penstock.v1 import producer_service_pb2 as pb

RETRY_INTERVAL_S = 0.05
TURN_BYTES = 16 * 1024
"""How much goes to a partition before records without keys go to the next one."""
_GONE = {Reason.UNKNOWN_TOPIC, Reason.UNKNOWN_PARTITION}
_ELSEWHERE = {Reason.NOT_LEADER, Reason.LEADER_NOT_AVAILABLE, Reason.NOT_SERVING, Reason.STALE_LEADER_EPOCH}


class Publisher:
    """Serves Publish on any node, and forwarded parts of it on the leader."""

    def __init__(
        self,
        node_id: int,
        locator: Locator,
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]],
        limits: Limits,
    ) -> None:
        self._node_id = node_id
        self._locator = locator
        self._channel_to = channel_to
        self.limit_s = limits.produce_timeout_max_ms / 1000
        self.unanswered = Unanswered(limits.produce_node_bytes)
        """What all clients of this node wait for."""
        self.passed_on = Unanswered(limits.produce_node_bytes)
        """What other nodes have passed on. If it had to share the room, two full nodes would wait for each other."""
        self._forwarded = SharedBatches(self._to_leader)
        """Calls on their way to other nodes."""
        self._led = SharedBatches(self._append)
        """Calls for partitions that this node leads, also those that other nodes have passed on."""
        self._turn = 0
        """Chooses the partition of records without keys."""
        self._turn_bytes = 0

    async def close(self) -> None:
        """End the calls that are left."""
        await self._forwarded.close()
        await self._led.close()

    async def publish(self, request: pb.PublishRequest, time_remaining_s: float | None) -> pb.PublishResponse:
        """Append the records of all partitions in parallel. All in-sync replicas must acknowledge them."""
        size = request.ByteSize()
        async with self.unanswered.holding(size):
            return await self._publish(request, size, time_remaining_s)

    async def _publish(
        self, request: pb.PublishRequest, size: int, time_remaining_s: float | None
    ) -> pb.PublishResponse:
        topic = self._locator.topic_named(request.topic)
        validate(request)
        for index, record in enumerate(request.records):
            take_texts(record, index)
        await self._check(topic, request)  # before any partition appends its part
        groups = self._group(request, size, topic)
        deadline = loop_s() + min(self.limit_s, time_remaining_s or self.limit_s)
        if len(groups) == 1:
            (request.partition,) = groups
            return pb.PublishResponse(records=await self._share(request, size, topic, deadline))
        parts = [part_of(request, partition, indexes) for partition, indexes in groups.items()]
        outcomes = await asyncio.gather(
            *(self._share(part, part.ByteSize(), topic, deadline) for part in parts), return_exceptions=True
        )
        return merged(request, list(groups.values()), outcomes)

    async def _check(self, topic: TopicInfo, request: pb.PublishRequest) -> None:
        """Check the records. An unknown schema may only be late, so this node first applies the latest metadata."""
        try:
            check_records(topic, request.records, wall_ms(), self._locator.schemas)
        except PenstockError as error:
            if error.reason is not Reason.SCHEMA_MISMATCH:
                raise
            await self._locator.late_schemas.catch_up()
            check_records(topic, request.records, wall_ms(), self._locator.schemas)

    def _group(self, request: pb.PublishRequest, size: int, topic: TopicInfo) -> dict[int, list[int]]:
        """Return the records' indexes by partition."""
        if request.HasField("partition"):
            partition_of_topic(topic, request.partition)
            return {request.partition: list(range(len(request.records)))}
        count = len(topic.partitions)
        keyless: int | None = None
        groups: dict[int, list[int]] = {}
        for index, record in enumerate(request.records):
            if record.HasField("key"):
                partition = partition_of(record.key, count)
            else:
                if keyless is None:
                    keyless = self._keyless(request, size, topic)
                partition = keyless
            groups.setdefault(partition, []).append(index)
        return groups

    def _keyless(self, request: pb.PublishRequest, size: int, topic: TopicInfo) -> int:
        """Return the partition of a request's records without keys.

        They stay with a partition for some bytes as long as calls for it are under way, because they can share a batch.
        """
        count = len(topic.partitions)
        if request.request_id:
            return partition_of(request.request_id.encode(), count)
        partition = self._turn % count
        is_under_way = self._forwarded.is_under_way(topic, partition) or self._led.is_under_way(topic, partition)
        if self._turn_bytes >= TURN_BYTES or not is_under_way:
            self._turn += 1
            self._turn_bytes = 0
        self._turn_bytes += size
        return self._turn % count

    async def _share(
        self, request: pb.PublishRequest, size: int, topic: TopicInfo, deadline: float
    ) -> Sequence[pb.PublishedRecord]:
        """Append the records, which are for one partition, in a batch with those of other calls where that may be."""
        if topic.partitions[request.partition].leader == self._node_id:
            return await self._to_leader(request, topic, deadline)
        return await self._forwarded.publish(request, size, topic, deadline)

    async def _to_leader(
        self, request: pb.PublishRequest, topic: TopicInfo, deadline: float
    ) -> Sequence[pb.PublishedRecord]:
        """Append on the leader.

        Retried if nothing was appended, and after an unknown outcome if the call has a request_id. After an unknown
        outcome, a later refusal says nothing about the first attempt.
        """
        repeatable, unknown = bool(request.request_id), False
        while True:
            try:
                return await self._once(request, topic, deadline)
            except PenstockError as error:
                unknown = unknown or error.outcome is Outcome.UNKNOWN
                again = error.reason in _ELSEWHERE or (repeatable and error.outcome is Outcome.UNKNOWN)
                if not again or loop_s() + RETRY_INTERVAL_S >= deadline:
                    if unknown and error.outcome is not Outcome.UNKNOWN:
                        text = f"an earlier attempt was not answered; last error: {error.message}"
                        raise PenstockError(Reason.OUTCOME_UNKNOWN, text) from error
                    raise
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def _once(
        self, request: pb.PublishRequest, topic: TopicInfo, deadline: float
    ) -> Sequence[pb.PublishedRecord]:
        _, info = self._locator.known(topic.topic_id, request.partition)
        if info.leader == self._node_id:
            return await self.append_here(request, topic.topic_id, deadline - loop_s())
        channel = await self._channel_to(info.leader)
        if channel is None:
            raise PenstockError(
                Reason.LEADER_NOT_AVAILABLE, f"partition {request.partition} of {topic.name!r} has no leader now"
            )
        if not await is_connected(channel, deadline - loop_s()):
            text = f"node {info.leader}, which leads partition {request.partition} of {topic.name!r}, cannot be reached"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
        stub = forward_pb2_grpc.ForwardServiceStub(channel)
        forward = forward_pb2.ForwardPublishRequest(publish=request, topic_id=topic.topic_id)
        try:
            response = await answer_of(stub.ForwardPublish(forward, timeout=max(0.001, deadline - loop_s())))
        except PenstockError as error:
            if error.reason not in _GONE:
                raise
            # One of the two nodes has old metadata. If it is this one, the next attempt finds nothing here either.
            text = f"node {info.leader} does not know partition {request.partition} of {topic.name!r} yet"
            raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text) from error
        return response.publish.records

    async def append_here(
        self, request: pb.PublishRequest, topic_id: bytes, timeout_s: float
    ) -> Sequence[pb.PublishedRecord]:
        """Append the records to a partition that this node must lead."""
        topic, _ = self._locator.known(topic_id, request.partition)
        return await self._led.publish(request, request.ByteSize(), topic, loop_s() + timeout_s)

    async def _append(
        self, request: pb.PublishRequest, topic: TopicInfo, deadline: float
    ) -> Sequence[pb.PublishedRecord]:
        """Append the records as one batch."""
        topic_id = topic.topic_id
        await self._check(self._locator.topic_of(topic_id), request)  # the leader's settings and clock decide
        partition = self._locator.leader_of(topic_id, request.partition)
        topic, now_ms = self._locator.topic_of(topic_id), wall_ms()
        records = [new_record(record, now_ms) for record in request.records]
        stamp = request_stamp(request.request_id) if request.request_id else NOT_STAMPED
        batch = build(records, stamp=stamp)
        payload = batch.SerializeToString()
        check_size(topic, len(payload))
        future: asyncio.Future[AppendResult] = asyncio.get_running_loop().create_future()
        partition.append_batch(
            AppendRequest(
                header=header_of(batch),
                payload=payload,
                acks=common_pb2.ACKS_ALL,
                now_ms=now_ms,
                deadline_ms=monotonic_ms() + int(1000 * (deadline - loop_s())),
                expected_offset=request.expected_offset if request.HasField("expected_offset") else None,
                timestamp_type=topic.config.timestamp_type,
            ),
            partial(_settle, future),
        )
        result = await future
        return [
            pb.PublishedRecord(
                partition=request.partition, offset=result.base_offset + index, duplicate=result.duplicate
            )
            for index in range(len(records))
        ]


class ForwardService(forward_pb2_grpc.ForwardServiceServicer):
    """Handles what other nodes pass on, on the peer listener."""

    def __init__(self, publisher: Publisher, reads: PartitionReads) -> None:
        self._publisher = publisher
        self._reads = reads

    async def ForwardPublish(  # noqa: N802  the generated name
        self, request: forward_pb2.ForwardPublishRequest, context: Context
    ) -> forward_pb2.ForwardPublishResponse:
        """Append on this node. Raises NOT_LEADER if it does not lead the partition."""
        timeout_s = context.time_remaining() or self._publisher.limit_s  # None: the sender set no deadline
        async with self._publisher.passed_on.holding(request.ByteSize()):
            records = await self._publisher.append_here(request.publish, request.topic_id, timeout_s)
        return forward_pb2.ForwardPublishResponse(publish=pb.PublishResponse(records=records))

    async def ForwardRead(  # noqa: N802  the generated name
        self, request: forward_pb2.ForwardReadRequest, context: Context
    ) -> forward_pb2.ForwardReadResponse:
        """Read on this node. Raises NOT_LEADER if it does not lead the partition."""
        del context
        return forward_pb2.ForwardReadResponse(batches=await self._reads.read_here(request))


def _settle(future: "asyncio.Future[AppendResult]", outcome: AppendResult | PenstockError) -> None:
    if future.done():  # the caller has disconnected
        return
    if isinstance(outcome, PenstockError):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
