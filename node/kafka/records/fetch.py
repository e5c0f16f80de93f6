"""Handles Fetch: sends committed batches to Kafka's consumers, in the form in which they are stored.

A request waits until there is enough data, its wait time is over, or another request comes behind it on the connection.
Batches that gRPC producers wrote are converted once (`batch_formats`). Batches of aborted transactions are filtered out
here, so the response never lists any, and `gaps` takes the consumer past them. A consumer that names its rack may be
sent to a follower there, and back (`fetch_redirects`). All responses of the node share a memory budget, and get fewer
records as it fills: see shared_limits.py for the `*_RESPONSE_BYTES` limits. Rule numbers refer to
docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial

from penstock.node.kafka.api import KafkaApi, RequestContext, StateKey
from penstock.node.kafka.errors import ErrorCode, expected
from penstock.node.kafka.messages.fetch import (
    FETCH_REQUEST,
    FETCH_RESPONSE,
    EpochEndOffset,
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    LeaderIdAndEpoch,
    NodeEndpoint,
    PartitionData,
)
from penstock.node.kafka.records.fetch_redirects import RecentRedirects, followers_in
from penstock.node.kafka.records.fetch_session import (
    FINAL_EPOCH,
    INITIAL_EPOCH,
    MAX_PARTITIONS,
    NO_SESSION,
    FetchPartitionKey,
    FetchSession,
    asked,
    forgotten,
)
from penstock.node.kafka.records.gaps import past_gap
from penstock.node.kafka.shared_limits import (
    FULL_RESPONSE_BYTES,
    ITEM_US,
    LIGHT_ITEMS,
    MAX_RESPONSE_BYTES,
    MAX_SESSION_PARTITIONS,
    SHORT_RESPONSE_BYTES,
    SMALL_RESPONSE_BYTES,
)
from penstock.node.kafka.throttling import charge_fetched, fetch_bytes
from penstock.node.kafka.topic_lookup import LeaderHint, code_for, endpoints, leader_after, topic_of
from penstock.node.partitions import Partition, PartitionReadRequest
from penstock.node.process.clock import loop_s, wait_with_timeout
from penstock.node.process.counters import OTHER_RACK, SAME_RACK, TopicTrafficCounters
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_TOPIC_NAME
from penstock.protocol.reasons import Reason
from penstock.storage import LogBatch
from penstock.v1 import common_pb2 as common

IDS_SINCE = 13
"""From this version on, Fetch names topics by id."""
DIVERGENCE_SINCE = 12
MAX_READ_BYTES = 1 << 20
"""How much is read from one partition at a time, as in a Consume stream."""
MAX_EMPTY_READS = 64
"""After so many reads without a record, the response takes the consumer that far, if `gaps` has a way."""
MAX_WAIT_MS = 60_000
LOOK_S = 1.0
"""How often a request that waits while it holds records checks whether others need that memory."""
REST_S = 0.5
PARTITION_REST_S = 0.005
MAX_REST_S = 5.0
"""If the memory for long polls is full, a fetch is answered at once. To keep its client from spinning, the connection
is then not read for REST_S, plus PARTITION_REST_S for each partition, up to MAX_REST_S."""
ISOLATIONS = {0: common.ISOLATION_READ_UNCOMMITTED, 1: common.ISOLATION_READ_COMMITTED}
_SESSION = StateKey[FetchSession]()
_REDIRECTS = StateKey[RecentRedirects]()
_WAS_SENT_BACK = StateKey[bool]()
"""Whether the last response on a connection has named a leader in place of an error (rule 92)."""


class _DelayedFetch:
    """A Fetch that waits for enough records: what was found so far, and what else may come."""

    def __init__(
        self,
        request: FetchRequest,
        wanted: dict[FetchPartitionKey, FetchPartition],
        context: RequestContext,
        max_bytes: int | None,
    ) -> None:
        """`max_bytes` is the limit on records in bytes, or None if the client is above its quota and gets none."""
        self._request = request
        self._wanted = wanted
        self._context = context
        self._by_id = context.version >= IDS_SINCE
        self._services = context.services
        self._isolation = ISOLATIONS.get(request.isolation_level, common.ISOLATION_READ_COMMITTED)
        self._locality = self._services.locator.locality_of(request.rack_id)  # the consumer's rack, compared with ours
        self._max_bytes = MAX_RESPONSE_BYTES if max_bytes is None else max_bytes
        self._may_read = max_bytes is not None
        self._bytes = 0  # the size of the records found so far
        self._responses = context.connection.limits.responses  # the memory budget of all responses
        self._is_urgent = False  # an error or a redirect must not wait
        self._changed = asyncio.Event()
        self._may_wait = request.max_wait_ms > 0 and context.connection.may_wait
        self._unsubscribers: list[Callable[[], None]] = []  # one for each partition that is watched
        self._ready: dict[FetchPartitionKey, None] = {}  # the partitions that have progressed since they were read
        self._sent: dict[FetchPartitionKey, tuple[TopicTrafficCounters, int, int]] = {}
        """For each partition with results: its traffic counters, and the number and bytes of the records."""
        self.found: dict[FetchPartitionKey, PartitionData] = {}
        self.leaders: set[LeaderHint] = set()  # the current leaders of refused partitions, for the response
        self.has_sent_back = False
        """Whether the response sends the consumer back to a leader, by naming it as the preferred replica."""

    async def run(self) -> None:
        """Read until there is enough, or the request's time is over."""
        deadline = loop_s() + max(0, min(self._request.max_wait_ms, MAX_WAIT_MS)) / 1000
        await self._read(list(self._wanted))
        # Java's consumer asks for no partition when it closes, and waits for the answer.
        if self._is_enough() or deadline <= loop_s() or not self._wanted:
            return
        connection = self._context.connection
        if not connection.may_wait:
            rest_s = min(REST_S + PARTITION_REST_S * len(self._wanted), MAX_REST_S, deadline - loop_s())
            connection.rest_s = 0.0 if connection.queued else rest_s
            return
        connection.on_next = self._changed.set
        try:
            while not self._is_enough() and not connection.queued and (left_s := deadline - loop_s()) > 0:
                await wait_with_timeout(self._changed, min(left_s, LOOK_S) if self._bytes else left_s)
                self._changed.clear()
                ready, self._ready = list(self._ready), {}
                await self._read(ready)
        finally:
            connection.on_next = None

    def count(self) -> None:
        """Add the records that were found to the traffic metrics and the client's quota."""
        for traffic, records, size in self._sent.values():
            traffic.sent_records += records
            traffic.sent_bytes += size
        self._services.locator.counters.sent_bytes[self._locality] += self._bytes
        charge_fetched(self._context, self._bytes)

    def _is_enough(self) -> bool:
        if self._is_urgent or self._bytes >= self._request.min_bytes or self._bytes >= self._max_bytes:
            return True
        # Memory is scarce: do not wait with records.
        return bool(self._bytes) and self._responses.used > SHORT_RESPONSE_BYTES

    def release(self) -> None:
        """Stop watching the partitions, and release the records' memory when this task ends.

        The connection then counts what it cannot send at once.
        """
        for unsubscribe in self._unsubscribers:
            unsubscribe()
        self._unsubscribers.clear()
        task = asyncio.current_task()
        if task is not None and self in self._responses.held:
            task.add_done_callback(lambda _: self._responses.hold(self, 0))

    def _on_progress(self, key: FetchPartitionKey) -> None:
        self._ready[key] = None
        self._changed.set()

    def _partition(self, key: FetchPartitionKey) -> Partition:
        topic = topic_of(self._context, key.topic)
        locator = self._services.locator
        find = locator.replica_of if self._locality == SAME_RACK else locator.leader_of
        return find(topic.topic_id, key.partition)

    def _nearer(self, leading: Partition, request: PartitionReadRequest) -> int | None:
        """Return the follower in the consumer's rack to which this leader redirects it, if any (rules 90, 91)."""
        if self._locality != OTHER_RACK or not self._services.config.kafka_read_from_followers:
            return None
        followers = followers_in(self._request.rack_id, self._context.advertised, leading, request.offset)
        if not followers:
            return None
        leading.check_position(request)
        redirects, connection_id = (
            self._services.state.get_or_create(_REDIRECTS, RecentRedirects),
            self._context.connection.id,
        )
        is_behind = request.offset < leading.last_stable_offset
        if not redirects.allow(connection_id, leading.key, request.offset, loop_s(), is_behind=is_behind):
            return None
        return followers[(connection_id + leading.key.partition) % len(followers)]

    async def _read(self, keys: Iterable[FetchPartitionKey]) -> None:
        """Read what these partitions have now, up to the limit of the response."""
        for key in keys:
            earlier_result = self.found.get(key)
            if earlier_result is not None and earlier_result.error_code:
                continue
            if earlier_result is not None:  # there may be more by now
                self._bytes -= sum(map(len, earlier_result.records or ()))
            try:
                self.found[key] = await self._read_one(key, self._wanted[key])
            except PenstockError as error:
                self._is_urgent = True
                self.found[key] = self._refused(key, error)
            self._responses.hold(self, self._bytes)

    async def _read_one(self, key: FetchPartitionKey, wanted: FetchPartition) -> PartitionData:
        replica = self._partition(key)
        if self._may_wait and key not in self.found:  # before the first read, so that no progress is missed
            self._unsubscribers.append(replica.on_progress(partial(self._on_progress, key)))
        epoch, last_epoch = wanted.current_leader_epoch, wanted.last_fetched_epoch
        if epoch > replica.leader_epoch:
            return PartitionData(key.partition, ErrorCode.UNKNOWN_LEADER_EPOCH, -1)
        request = PartitionReadRequest(
            wanted.fetch_offset,
            min(max(1, wanted.partition_max_bytes), max(1, self._max_bytes - self._bytes)),
            self._isolation,
            epoch if epoch >= 0 else None,
            last_epoch if last_epoch >= 0 else None,
            from_follower=self._locality == SAME_RACK,
            reader=("kafka", self._context.connection.id),
        )
        if key not in self.found and (follower := self._nearer(replica, request)) is not None:
            self._is_urgent = True
            ends = replica.high_watermark, replica.last_stable_offset, replica.log_start_offset
            return PartitionData(key.partition, ErrorCode.NONE, *ends, preferred_read_replica=follower)
        buffers: list[bytes] = []
        records = 0
        if replica.is_leader and request.offset >= replica.high_watermark:  # nothing is new
            replica.check_position(request)
        elif self._may_read and (self._bytes < self._max_bytes or not self._bytes):
            buffers, records = await self._buffers(replica, request)
        if not buffers and not replica.is_leader:  # the read, which checks the position, may have been skipped
            replica.check_position(request)
        size = sum(map(len, buffers))
        # One batch alone is sent even if it is too large (KIP-74).
        if self._bytes and self._bytes + size > self._max_bytes:
            buffers, records, size = [], 0, 0
        self._bytes += size
        self._sent[key] = (replica.traffic, records, size)
        return PartitionData(
            key.partition,
            ErrorCode.NONE,
            replica.high_watermark,
            replica.last_stable_offset,
            replica.log_start_offset,
            aborted_transactions=() if self._isolation == common.ISOLATION_READ_COMMITTED else None,
            records=buffers,
        )

    async def _buffers(self, replica: Partition, request: PartitionReadRequest) -> tuple[list[bytes], int]:
        """Read up to the request's size, in pieces that do not keep others waiting. Return also how many records."""
        buffers: list[bytes] = []
        size = records = empty_reads = 0
        while size < request.max_bytes:
            held_bytes, read_bytes = self._bytes + size, min(MAX_READ_BYTES, request.max_bytes - size)
            if (
                self._responses.used > SHORT_RESPONSE_BYTES
                and (read_bytes := min(read_bytes, SMALL_RESPONSE_BYTES - held_bytes)) <= 0
            ):
                break
            self._responses.hold(self, held_bytes + read_bytes)
            try:
                batches = await replica.read(request._replace(max_bytes=read_bytes))
            except PenstockError as error:  # the records before a damaged one are returned first
                if buffers and error.reason in {Reason.RECORDS_LOST, Reason.LEADER_NOT_AVAILABLE}:
                    break
                raise
            if not batches or (buffers and size + _first_size(batches) > request.max_bytes):
                break
            if (first_batch_bytes := _first_size(batches)) > read_bytes:
                if self._responses.used > FULL_RESPONSE_BYTES:
                    break
                self._responses.hold(self, held_bytes + first_batch_bytes)
            kafka_buffers = await self._services.converted.kafka_bytes(replica.key, batches)
            buffers += kafka_buffers
            size += sum(map(len, kafka_buffers))
            records += sum(batch.header.record_count for batch in batches)
            empty_reads += not kafka_buffers
            last = batches[-1]
            is_at_end = last.last_offset + 1 >= _end_for(replica, request)
            may_end = is_at_end or empty_reads >= MAX_EMPTY_READS
            if may_end and (passing := await past_gap(last, buffers, self._context.version)):
                return buffers + passing, records
            if is_at_end:
                break
            request = request._replace(offset=last.last_offset + 1, last_fetched_epoch=None)
        return buffers, records

    def _refused(self, key: FetchPartitionKey, error: PenstockError) -> PartitionData:
        code = expected("Fetch", error, code_for(error, by_id=self._by_id))
        data = PartitionData(key.partition, code, -1, aborted_transactions=None)
        if error.reason is Reason.DIVERGED and self._context.version >= DIVERGENCE_SINCE:
            end = EpochEndOffset(int(error.metadata["leader_epoch"]), int(error.metadata["end_offset"]))
            return data._replace(error_code=ErrorCode.NONE, diverging_epoch=end)
        image = self._context.advertised
        topic_id = key.topic if isinstance(key.topic, bytes) else image.topic_ids.get(key.topic, b"")
        leader = leader_after(code, image, topic_id, key.partition)
        if leader is None:
            return data
        self.leaders.add(leader)
        if leader.node_id != self._services.config.node_id and self._must_name(leader, self._wanted[key]):
            self.has_sent_back = True
            return data._replace(error_code=ErrorCode.NONE, preferred_read_replica=leader.node_id)
        return data._replace(current_leader=LeaderIdAndEpoch(*leader))

    def _must_name(self, leader: LeaderHint, wanted: FetchPartition) -> bool:
        """Return whether a refused consumer gets the leader as its preferred replica instead of an error (rule 92)."""
        if not self._request.rack_id:
            return False
        if wanted.current_leader_epoch >= 0:  # a consumer that knows the leader asks here only if a node sent it
            return wanted.current_leader_epoch == leader.leader_epoch
        may_be_redirected = self._services.config.kafka_read_from_followers
        return may_be_redirected and not self._context.connection.state.get(_WAS_SENT_BACK)


def _end_for(replica: Partition, request: PartitionReadRequest) -> int:
    is_committed = request.isolation == common.ISOLATION_READ_COMMITTED
    return replica.last_stable_offset if is_committed else replica.high_watermark


def _first_size(batches: list[LogBatch]) -> int:
    return len(batches[0].payload)


async def handle(request: FetchRequest, context: RequestContext) -> FetchResponse:
    """Answer a Fetch request, and open, update or close its fetch session."""
    by_id, state = context.version >= IDS_SINCE, context.connection.state
    requested = asked(request, by_id=by_id)
    session, limits = state.get(_SESSION), context.connection.limits
    limits.sessions.hold(context.connection.id, 0)
    max_partitions = min(MAX_PARTITIONS, MAX_SESSION_PARTITIONS - limits.sessions.used)
    if any(len(topic.topic) > MAX_TOPIC_NAME for topic in request.topics):
        max_partitions = 0  # no session, which would keep the oversized name in memory
    if request.session_epoch in {FINAL_EPOCH, INITIAL_EPOCH}:
        state.pop(_SESSION)
        session = None
        if request.session_epoch == INITIAL_EPOCH and 0 < len(requested) <= max_partitions:
            session = state[_SESSION] = FetchSession(_new_id(context), by_id=by_id)
            session.wanted = requested
    else:
        problem = ErrorCode.FETCH_SESSION_ID_NOT_FOUND if session is None else session.problem(request, by_id=by_id)
        if session is None or problem is not None:
            limits.sessions.hold(context.connection.id, 0 if session is None else len(session.wanted))
            return FetchResponse(0, problem or ErrorCode.NONE)
        session.update(requested, forgotten(request, by_id=by_id))
        if len(session.wanted) > max_partitions:
            state.pop(_SESSION)
            return FetchResponse(0, ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
    if session is not None:
        limits.sessions.hold(context.connection.id, len(session.wanted))
        if (implied_partitions := len(session.wanted) - len(requested)) > LIGHT_ITEMS:
            await limits.heavy.turn(implied_partitions * ITEM_US)  # wait until the loop has time for that many
    max_bytes = await fetch_bytes(context, max(0, min(request.max_bytes, MAX_RESPONSE_BYTES)))
    fetch = _DelayedFetch(request, requested if session is None else session.wanted, context, max_bytes)
    try:
        await fetch.run()
    finally:
        fetch.release()
    fetch.count()
    state[_WAS_SENT_BACK] = fetch.has_sent_back
    results = fetch.found if session is None else session.changes(fetch.found)
    nodes = [NodeEndpoint(*node) for node in endpoints(context.advertised, fetch.leaders)]
    return FetchResponse(
        0, ErrorCode.NONE, NO_SESSION if session is None else session.session_id, _topics(results), nodes
    )


def _new_id(context: RequestContext) -> int:
    """Return an id that no other connection of this node has, and that is not 0."""
    return context.connection.id % (2**31 - 1) + 1


def _topics(results: dict[FetchPartitionKey, PartitionData]) -> list[FetchableTopicResponse]:
    topics: dict[bytes | str, list[PartitionData]] = {}
    for key, data in results.items():
        topics.setdefault(key.topic, []).append(data)
    return [
        FetchableTopicResponse(topic_id=topic, partitions=data)
        if isinstance(topic, bytes)
        else FetchableTopicResponse(topic=topic, partitions=data)
        for topic, data in topics.items()
    ]


APIS = (KafkaApi(1, "Fetch", 4, 18, FETCH_REQUEST, FETCH_RESPONSE, handle),)
