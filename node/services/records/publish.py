"""The gRPC call Publish, on any node: divides plain records among their partitions, and answers when all are committed.

Calls pass each stage as a list (ADR 37): `divide` checks a call, `enter` queues its parts, and `begin` sends the
batches of all that have entered. `publish` does that for a list of one.

A call with a request_id can be repeated safely: partition and producer fields depend on the request alone. The
leader compares a repeat with its log before it answers (`repeats`).
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Iterable
from contextlib import nullcontext
from functools import partial
from typing import NamedTuple, cast

from penstock.internal.v1 import forward_pb2, forward_pb2_grpc
from penstock.node.cluster.forwarding import Forwarder, Stop
from penstock.node.cluster.multiplexer import Answer
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.network import in_flight_limit
from penstock.node.network.in_flight_limit import SMALL_BYTES, InFlightLimit
from penstock.node.network.loop_grpc.budgeted_call import BudgetedCall
from penstock.node.network.loop_grpc.memory import LEAST_REQUEST_BYTES
from penstock.node.network.stalled_writes import Key, StalledWrites
from penstock.node.process.clock import loop_s, wall_ms
from penstock.node.requests.locator import PartitionLocator, partition_of_topic
from penstock.node.requests.validation import check_records
from penstock.node.services.records.keyless import KeylessTurns
from penstock.node.services.records.partition_reads import ForwardingPartitionReader
from penstock.node.services.records.publish_delivery import BatchAppender, BatchRouter, Waits, time_left_s
from penstock.node.services.records.publish_messages import merged, records_of, response_of
from penstock.node.services.records.shared_batches import PublishBatchAccumulator, PublishPart, Records
from penstock.node.services.rpc.status import Context
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.v1 import producer_service_pb2 as pb

CALL_BYTES = 4 << 10
RECORD_BYTES = 80
"""A call takes CALL_BYTES of memory plus its size, or plus RECORD_BYTES for each record if that is more."""
_FIELD_BYTES = 4  # the most that a record's tag and length take in a request that may share a batch

CallOutcome = pb.PublishResponse | PenstockError


class InFlightEntry(NamedTuple):
    """How a call or a forwarded batch counts at this node."""

    limit: InFlightLimit
    size: int
    user: str = ""
    served: BudgetedCall | None = None
    """What holds its request in gRPC's memory."""

    def memory_bytes(self, parts: Iterable[PublishPart]) -> int:
        """Return the memory that it takes while it waits."""
        return CALL_BYTES + max(self.size, RECORD_BYTES * sum(len(part.records) for part in parts))

    def release(self) -> None:
        """Take it out of the limits that all writes share."""
        self.limit.release(self.size, is_small=self.size <= SMALL_BYTES)
        if self.served is not None:
            self.served.step_aside()


def _end(limit: InFlightLimit, caller: object, size: int) -> None:
    """Stop counting a call or a forwarded batch."""
    if caller in limit.stalled.held:
        limit.stalled.leave(caller)
    else:
        limit.remove(size, is_small=size <= SMALL_BYTES)


class PublishCall(ABC):
    """A call of Publish, from its check until its answer. A subclass knows where the answer goes."""

    __slots__ = ("groups", "outcomes", "parts")

    def __init__(self) -> None:
        self.parts: list[PublishPart] = []
        """One for each partition. It is empty once the call has ended."""
        self.groups: dict[int, list[int]] | None = None
        """The indexes of the records by partition, if there are several."""
        self.outcomes: dict[int, CallOutcome]
        """The outcomes so far by partition, if there are several."""

    @abstractmethod
    def entry(self) -> InFlightEntry:
        """Return how the call counts."""

    @abstractmethod
    def answer(self, outcome: CallOutcome) -> None:
        """Tell the caller the outcome. It is called once, unless the call has left."""

    def placed(self, part: PublishPart, offset: int, is_duplicate: bool) -> None:
        """See PartCaller."""
        self._settle(part, response_of(part.partition, offset, len(part.records), is_duplicate))

    def failed(self, part: PublishPart, error: PenstockError) -> None:
        """See PartCaller."""
        self._settle(part, error)

    def _settle(self, part: PublishPart, outcome: CallOutcome) -> None:
        if (groups := self.groups) is not None:
            self.outcomes[part.partition] = outcome
            if len(self.outcomes) < len(groups):
                return
            is_in_doubt = any(one.batch is not None and one.batch.is_in_doubt for one in self.parts)
            outcome = merged(groups.values(), [self.outcomes[index] for index in groups], is_in_doubt=is_in_doubt)
        self.parts = []
        self.answer(outcome)

    def leave(self) -> None:
        """End the call without an answer. What is not on its way yet is not sent."""
        parts, self.parts = self.parts, []
        for part in parts:
            part.leave()


class _AwaitedCall(PublishCall):
    """A call whose task waits for it."""

    __slots__ = ("_answered", "_limit", "_outcome", "_permissions", "_served", "_size")

    def __init__(self, limit: InFlightLimit, size: int, served: BudgetedCall | None = None) -> None:
        PublishCall.__init__(self)
        self._limit, self._size, self._served, self._permissions = limit, size, served, PERMISSIONS.get()
        self._outcome: CallOutcome
        self._answered: asyncio.Future[None] | None = None

    def entry(self) -> InFlightEntry:
        user = self._permissions.identity.known_user
        return InFlightEntry(self._limit, self._size, user, self._served)

    def answer(self, outcome: CallOutcome) -> None:
        self._outcome = outcome
        if self._answered is not None:
            self._answered.set_result(None)

    async def response(self) -> pb.PublishResponse:
        """Return the response of a call that has entered. Raises PenstockError."""
        if self.parts:
            self._answered = _LeavingFuture(self)
            try:
                await self._answered
            finally:
                self._answered = None  # it refers to this call
        if isinstance(outcome := self._outcome, PenstockError):
            raise PenstockError(outcome.reason, outcome.message, outcome.metadata)
        return outcome


class _LeavingFuture(asyncio.Future[None]):
    """The wait of a call, which leaves as soon as its task is cancelled: that task runs only in a later turn."""

    __slots__ = ("_call",)

    def __init__(self, call: PublishCall) -> None:
        super().__init__()
        self._call = call

    def cancel(self, msg: object = None) -> bool:
        self._call.leave()
        return super().cancel(msg)


class _ForwardedBatch:
    """A batch that another node has passed on by their stream."""

    __slots__ = ("_answer", "_limit", "_size")

    def __init__(self, answer: Answer, limit: InFlightLimit, size: int) -> None:
        self._answer, self._limit, self._size = answer, limit, size

    def entry(self) -> InFlightEntry:
        return InFlightEntry(self._limit, self._size)

    def placed(self, part: PublishPart, offset: int, is_duplicate: bool) -> None:
        _end(self._limit, self, part.size)
        self._answer(pb.PublishedRecord(offset=offset, duplicate=is_duplicate).SerializeToString())

    def failed(self, part: PublishPart, error: PenstockError) -> None:
        _end(self._limit, self, part.size)
        self._answer(error)

    def stop(self, part: PublishPart) -> None:
        part.leave()
        _end(self._limit, self, part.size)


def _key(part: PublishPart) -> Key:
    return part.topic.topic_id, part.partition


class _PublishSender:
    """The calls and forwarded batches that count in one limit, as a `stalled_writes.Sender`."""

    def __init__(self, limit: InFlightLimit, *accumulators: PublishBatchAccumulator) -> None:
        self._limit, self._accumulators = limit, accumulators

    def awaited(self) -> set[Key]:
        return {(part.topic.topic_id, part.partition) for one in self._accumulators for part in one.parts()}

    def review(self) -> None:
        stalled = self._limit.stalled
        keys = {key for key in self.awaited() if stalled.is_stalled(key)}
        for accumulator in self._accumulators if keys else ():
            for part in accumulator.parts():
                if part.caller not in stalled.held and _key(part) in keys:
                    self._step_aside(part)

    def _step_aside(self, part: PublishPart) -> None:
        stalled, caller = self._limit.stalled, cast("PublishCall | _ForwardedBatch", part.caller)
        entry = caller.entry()
        if entry.limit is not self._limit or not stalled.may_hold(owner := stalled.owner_of(entry.user, _key(part))):
            return
        parts = caller.parts if isinstance(caller, PublishCall) else [part]
        if stalled.memory.enter(caller, owner, entry.memory_bytes(parts)):
            stalled.add(caller, owner, entry.size)
            entry.release()


class PublishHandler:
    """The handler of Publish on any node, and of its forwarded batches on the leader. Loop thread only."""

    def __init__(self, node_id: int, locator: PartitionLocator, forwarder: Forwarder, limits: NodeLimits) -> None:
        self._node_id = node_id
        self._locator = locator
        self.limit_s = limits.produce_timeout_max_ms / 1000
        most = limits.produce_node_bytes
        memory_bytes = 4 * max(most, LEAST_REQUEST_BYTES)  # as much as gRPC's server lets its calls hold
        self.unanswered = InFlightLimit(most, stalled=StalledWrites(most, locator.state_of, memory_bytes))
        """Limits the unanswered bytes of all clients of this node."""
        self.passed_on = InFlightLimit(most, stalled=StalledWrites(most, locator.state_of, memory_bytes))
        """Limits what other nodes have forwarded. With one shared limit, two full nodes would wait for each other."""
        self._waits = Waits()
        appender = BatchAppender(locator, self._waits)
        self._router = BatchRouter(node_id, locator, forwarder, appender, self.unanswered.stalled)
        self._led = PublishBatchAccumulator(appender.append)
        """Merges the parts for each partition that this node leads, also those that other nodes have passed on."""
        self._routed = PublishBatchAccumulator(self._router.send)
        """The same for all other parts. Their batches follow the leader, also to this node."""
        self.unanswered.stalled.senders[_PublishSender(self.unanswered, self._led, self._routed)] = None
        self.passed_on.stalled.senders[_PublishSender(self.passed_on, self._led)] = None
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
        self.passed_on.stalled.close()
        self._led.close()
        self._routed.close()
        self._router.close()
        await self._waits.close()

    # ---- the calls of clients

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
        size, deadline, limit = request.ByteSize(), _deadline(time_remaining_s), self.unanswered
        call = _AwaitedCall(limit, size, served)
        await limit.hold(size)
        try:
            try:
                self.divide(call, request, size, self._limited(deadline), loop_s())
            except PenstockError as error:
                if error.reason is not Reason.SCHEMA_MISMATCH:
                    raise
                await self._locator.late_schemas.catch_up()  # the schema may just not have arrived yet
                self.divide(call, request, size, self._limited(deadline), loop_s())
            for part in call.parts if is_dead_letters else ():
                part.is_dead_letters, part.frees_records = True, frees_records
            if limit.stalled.is_active:
                await self._give_way(call, deadline)
            self.enter(call)
            self.begin()
            return await call.response()
        finally:
            call.parts = []  # those of a refused call refer to it
            _end(limit, call, size)

    async def _give_way(self, call: _AwaitedCall, deadline: float) -> None:
        """Let a call for a stalled partition step aside, as soon as there is room for it. Raises OVERLOADED.

        However this ends, the call counts either in its limit or among the stalled writes.
        """
        entry = call.entry()
        limit, stalled, served = entry.limit, entry.limit.stalled, entry.served
        key = next(filter(stalled.would_wait, map(_key, call.parts)), None)
        if key is None:
            return
        if served is not None and served.is_crowded and stalled.silent_s(key) >= self.limit_s:
            raise stalled.refusal(key)  # such calls fail anyway by now, and would take all streams of the connection
        owner = stalled.owner_of(entry.user, key)
        if not stalled.memory.enter(call, owner, entry.memory_bytes(call.parts)):
            raise stalled.refusal(key)
        entry.release()
        if stalled.has_room(owner):
            stalled.add(call, owner, entry.size)
            return
        try:
            head = pb.PublishRequest(topic=call.parts[0].topic.name).SerializeToString()
            with nullcontext() if served is None else served.holding_back(head):
                await stalled.turn(call, owner, key, entry.size, min(in_flight_limit.PATIENCE_S, deadline - loop_s()))
            if call not in stalled.held:
                await limit.hold(entry.size)
                stalled.memory.leave(call)
        except BaseException:
            if call not in stalled.held:
                stalled.add(call, owner, 0)
            raise
        deadline = self._limited(deadline)
        for part in call.parts:
            part.deadline = deadline

    def would_wait(self, call: PublishCall) -> bool:
        """Whether a call that is divided would wait for a stalled partition."""
        return any(map(self.unanswered.stalled.would_wait, map(_key, call.parts)))

    def _limited(self, deadline: float) -> float:
        """Return until when this node works on a call. Raises OVERLOADED if its deadline has passed."""
        time_left_s(deadline)
        return min(deadline, loop_s() + self.limit_s)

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
                self._led.add(part)
            else:
                self._routed.add(part)

    def begin(self) -> None:
        """Send the batches of the calls that have entered, for each partition that has none under way."""
        self._routed.begin()
        self._led.begin()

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
        accumulator = self._led if topic.partitions[partition].leader == self._node_id else self._routed
        if accumulator.is_under_way(topic, partition) and turns.stays(size, now_s):
            return partition
        return turns.turn(size, now_s, stalled.is_stalled if stalled.is_active else None)

    # ---- the batches of other nodes

    def start_forwarded(self, data: bytes, timeout_s: float, answer: Answer) -> Stop:
        """Append a batch from another node's stream, together with all that arrive in this turn of the loop."""
        forward, size = forward_pb2.ForwardPublishRequest.FromString(data), len(data)
        request = forward.publish
        topic, _ = self._locator.known(forward.topic_id, request.partition)
        limit, stalled = self.passed_on, self.passed_on.stalled
        is_stalled = stalled.is_active and stalled.would_wait((topic.topic_id, request.partition), only_if_led=True)
        if is_stalled or not limit.enter(size, is_small=size <= SMALL_BYTES):
            return self._waits.run(partial(self._first_position, forward, timeout_s), answer)
        batch, deadline = _ForwardedBatch(answer, limit, size), loop_s() + min(timeout_s, self.limit_s)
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
        size, deadline = request.ByteSize(), _deadline(time_remaining_s)
        call = _AwaitedCall(self.passed_on, size)
        await self.passed_on.hold(size)
        try:
            topic, info = self._locator.known(topic_id, request.partition)
            records = request.records[:]
            part = PublishPart(call, request, topic, request.partition, records, size, self._limited(deadline))
            part.is_dead_letters, part.frees_records = forward.dead_letters, forward.frees_records
            call.parts.append(part)
            if self.passed_on.stalled.is_active and info.leader == self._node_id:
                await self._give_way(call, deadline)
            self._led.add(part)
            self._led.begin()
            return await call.response()
        finally:
            call.parts = []
            _end(self.passed_on, call, size)


class LeaderForwardService(forward_pb2_grpc.ForwardServiceServicer):
    """The gRPC handlers for writes and reads that other nodes pass on to the leader, on the peer listener."""

    def __init__(self, publisher: PublishHandler, reads: ForwardingPartitionReader) -> None:
        self._publisher = publisher
        self._reads = reads

    async def ForwardPublish(  # noqa: N802  the generated name
        self, request: forward_pb2.ForwardPublishRequest, context: Context
    ) -> forward_pb2.ForwardPublishResponse:
        """Append on this node. Raises NOT_LEADER if it does not lead the partition."""
        response = await self._publisher.append_here(request, context.time_remaining())
        return forward_pb2.ForwardPublishResponse(publish=response)

    async def ForwardRead(  # noqa: N802  the generated name
        self, request: forward_pb2.ForwardReadRequest, context: Context
    ) -> forward_pb2.ForwardReadResponse:
        """Read on this node. Raises NOT_LEADER if it does not lead the partition."""
        del context
        return forward_pb2.ForwardReadResponse(batches=await self._reads.read_here(request))


def _deadline(time_remaining_s: float | None) -> float:
    """Return the caller's deadline, on the loop's clock."""
    return math.inf if time_remaining_s is None else loop_s() + time_remaining_s
