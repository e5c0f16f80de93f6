"""The gRPC call Publish, on any node: divides plain records among their partitions, and answers when all are committed.

Calls pass each stage as a list (ADR 37): `divide` checks a call, `enter` queues its parts, and `begin` sends the
batches of all that have entered. `publish` does that for a list of one.

A call with a request_id can be repeated safely: partition and producer fields depend on the request alone. The
leader compares a repeat with its log before it answers (`repeats`). `publish_forwarded` takes batches of other nodes.
"""

from penstock.node.cluster.forwarding import Forwarder
from penstock.node.network.in_flight_limit import Reservation
from penstock.node.network.loop_grpc.budgeted_call import BudgetedCall
from penstock.node.process.clock import loop_s, wall_ms
from penstock.node.requests.locator import PartitionLocator, partition_of_topic
from penstock.node.requests.validation import check_records
from penstock.node.services.records.keyless import KeylessTurns
from penstock.node.services.records.publish_calls import (
    AwaitedCall,
    PublishCall,
    PublishSender,
    deadline_of,
    in_flight_limit_of,
    key_of,
    limited,
)
from penstock.node.services.records.publish_delivery import BatchAppender, BatchRouter, Waits
from penstock.node.services.records.publish_messages import records_of
from penstock.node.services.records.shared_batches import PublishBatchAccumulator, PublishPart, Records
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.v1 import producer_service_pb2 as pb

_FIELD_BYTES = 4  # the most that a record's tag and length take in a request that may share a batch


class PublishHandler:
    """The handler of the calls of Publish that clients make. Loop thread only."""

    def __init__(self, node_id: int, locator: PartitionLocator, forwarder: Forwarder, limits: NodeLimits) -> None:
        self._node_id = node_id
        self._locator = locator
        self.limit_s = limits.produce_timeout_max_ms / 1000
        self.unanswered = in_flight_limit_of(locator, limits)
        """Limits the unanswered bytes of all clients of this node."""
        self.waits = Waits()
        appender = BatchAppender(locator, self.waits)
        self._router = BatchRouter(node_id, locator, forwarder, appender, self.unanswered.stalled)
        self.led = PublishBatchAccumulator(appender.append)
        """Merges the parts for each partition that this node leads, also those that other nodes have passed on."""
        self._routed = PublishBatchAccumulator(self._router.send)
        """The same for all other parts. Their batches follow the leader, also to this node."""
        self.unanswered.stalled.senders[PublishSender(self.unanswered, self.led, self._routed)] = None
        self._turns: dict[bytes, KeylessTurns] = {}
        """By the ids of the topics that have had records without keys."""

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Forget the turns of deleted topics, and note which nodes take writes."""
        if old.topics is not new.topics:
            self._turns = {topic_id: turns for topic_id, turns in self._turns.items() if topic_id in new.topics}
        if old.nodes is not new.nodes:
            for topic_id, turns in self._turns.items():
                turns.update(new.topics[topic_id], new)

    async def close(self) -> None:
        """End the calls that are left."""
        self.unanswered.stalled.close()
        self.led.close()
        self._routed.close()
        self._router.close()
        await self.waits.close()

    async def publish(
        self,
        request: pb.PublishRequest,
        time_remaining_s: float | None,
        served: BudgetedCall | None = None,
        *,
        is_dead_letters: bool = False,
        frees_records: bool = False,
    ) -> pb.PublishResponse:
        """Append the records of all partitions in parallel. All in-sync replicas must acknowledge them."""
        size, deadline, limit = request.ByteSize(), deadline_of(time_remaining_s), self.unanswered
        call = AwaitedCall(Reservation(limit, size), served)
        await call.reservation.wait()
        try:
            try:
                self.divide(call, request, size, limited(deadline, self.limit_s), loop_s())
            except PenstockError as error:
                if error.reason is not Reason.SCHEMA_MISMATCH:
                    raise
                await self._locator.late_schemas.catch_up()  # the schema may just not have arrived yet
                self.divide(call, request, size, limited(deadline, self.limit_s), loop_s())
            for part in call.parts if is_dead_letters else ():
                part.is_dead_letters, part.frees_records = True, frees_records
            if limit.stalled.is_active:
                await call.wait_for_budget(deadline, self.limit_s)
            self.enter(call)
            self.begin()
            return await call.response()
        finally:
            call.parts = []  # those of a refused call refer to it
            call.reservation.release()

    def would_wait(self, call: PublishCall) -> bool:
        """Whether a call that is divided would wait for a stalled partition."""
        return any(map(self.unanswered.stalled.would_wait, map(key_of, call.parts)))

    def divide(self, call: PublishCall, request: pb.PublishRequest, size: int, deadline: float, now_s: float) -> None:
        """Check a call, before any partition appends anything of it, and give it its parts. Raises PenstockError."""
        locator = self._locator
        topic, records = locator.topic_named(request.topic), records_of(request)
        check_records(topic, records, wall_ms, locator.schemas)
        if request.HasField("partition"):
            partition = partition_of_topic(topic, request.partition).partition
        elif len(groups := self._group(request, records, size, topic, now_s)) == 1:
            (partition,) = groups
        else:
            call.groups, call.outcomes = groups, {}
            for partition, indexes in groups.items():
                some = [records[index] for index in indexes]
                size = sum([record.ByteSize() + _FIELD_BYTES for record in some])
                call.parts.append(PublishPart(call, request, topic, partition, some, size, deadline))
            return
        call.parts.append(PublishPart(call, request, topic, partition, records, size, deadline))

    def enter(self, call: PublishCall) -> None:
        """Queue the parts of a call. It may be answered before this returns."""
        for part in call.parts:
            if part.may_share and part.topic.partitions[part.partition].leader == self._node_id:
                part.reroute = self._reroute
                self.led.add(part)
            else:
                self._routed.add(part)

    def begin(self) -> None:
        """Send the batches of the calls that have entered, for each partition that has none under way."""
        self._routed.begin()
        self.led.begin()

    def _reroute(self, part: PublishPart) -> None:
        self._routed.add(part)
        self._routed.begin_soon()

    def _group(
        self, request: pb.PublishRequest, records: Records, size: int, topic: TopicInfo, now_s: float
    ) -> dict[int, list[int]]:
        """Return the records' indexes by partition."""
        count = len(topic.partitions)
        keyless: int | None = None
        groups: dict[int, list[int]] = {}
        for index, record in enumerate(records):
            if record.HasField("key"):
                partition = partition_of(record.key, count)
            else:
                if keyless is None:
                    keyless = self._keyless(request, size, topic, now_s)
                partition = keyless
            groups.setdefault(partition, []).append(index)
        return groups

    def _keyless(self, request: pb.PublishRequest, size: int, topic: TopicInfo, now_s: float) -> int:
        """Return the partition of a request's records without keys."""
        if request.request_id:
            return partition_of(request.request_id.encode(), len(topic.partitions))
        topic_id = topic.topic_id
        if (turns := self._turns.get(topic_id)) is None:
            turns = self._turns[topic_id] = KeylessTurns(topic, self._locator.image, self._node_id + len(self._turns))
        elif turns.topic is not topic:
            turns.update(topic, self._locator.image)
        partition, stalled = turns.partition, self.unanswered.stalled
        accumulator = self.led if topic.partitions[partition].leader == self._node_id else self._routed
        if accumulator.is_under_way(topic, partition) and turns.stays(size, now_s):
            return partition
        return turns.turn(size, now_s, stalled.is_stalled if stalled.is_active else None)
