"""GroupService: the gRPC API of consumer groups. Any node answers calls about offsets and groups.

A member's Join stream must go to the group's coordinator. On the peer listener, the service answers the calls that
other nodes forward.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import grpc

from penstock.node.cluster.forwarding import RETRY_S, Effect
from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.group.membership.core import group_state
from penstock.node.coordinators.group.membership.readable_pattern import AuthorizedPatternResolver
from penstock.node.coordinators.group.membership.subscription import (
    SubscribableTopics,
    TopicPatternMatcher,
    check_subscription,
)
from penstock.node.coordinators.group.offsets.commit_validation import unknown_group
from penstock.node.coordinators.group.offsets.offsets_log import records_of
from penstock.node.coordinators.group.offsets.records import (
    OffsetCommitRecord,
    RebalanceHistoryEntry,
    RebalanceRecord,
)
from penstock.node.coordinators.transaction.owners import NO_OWNERS, ProducerIdOwnerCache
from penstock.node.guard.access.authorizer import PERMISSIONS, CallerPermissions
from penstock.node.network.origins import host_of
from penstock.node.partitions import Partition, PartitionReadRequest
from penstock.node.process.clock import loop_s, wall_ms
from penstock.node.process.threads import Work, in_thread
from penstock.node.requests.offset_lookup import COMMITTED, LeaderOffsetFetcher, query_of
from penstock.node.requests.validation import check_transactions
from penstock.node.services.coordination.acl_filter import show_group, show_history, show_offsets
from penstock.node.services.coordination.group_lag import TierTimeCache, add_lag, without_unused
from penstock.node.services.coordination.group_messages import in_order, member_message, partition_rows, summary
from penstock.node.services.coordination.group_router import (
    GroupRequestRouter,
    client_assigned_members,
    client_assigned_summary,
)
from penstock.node.services.coordination.offset_deletion import check_unsubscribed
from penstock.node.services.coordination.previewed_resets import is_already_moved, previewed_resets
from penstock.node.services.coordination.router import CoordinatorRpcSpec
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.paging import DEFAULT_PAGE, MAX_PAGE, decode_token, encode_token, page
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.limits import MAX_GROUP_OFFSETS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import OFFSETS_TOPIC, ConsumerGroupMetadata, GroupPartition, MetadataImage, TopicInfo
from penstock.storage import LogBatch
from penstock.v1 import common_pb2
from penstock.v1 import consumer_service_pb2 as consumer
from penstock.v1 import group_service_pb2 as pb
from penstock.v1.access_service_pb2 import (
    OPERATION_DESCRIBE,
    OPERATION_READ,
    OPERATION_WRITE,
    RESOURCE_TYPE_GROUP,
    RESOURCE_TYPE_TOPIC,
    RESOURCE_TYPE_TRANSACTIONAL_ID,
)
from penstock.v1.group_service_pb2 import DESCRIPTOR

# ---- ResetOffsets: computes and commits new offsets for a group without members.


class _LogOffsetBounds(NamedTuple):
    """Start and end of a log."""

    start: int
    end: int


async def reset_offsets(
    request: pb.ResetOffsetsRequest,
    coordinator: GroupCoordinator,
    image: MetadataImage,
    leaders: LeaderOffsetFetcher,
    left_s: float,
) -> pb.ResetOffsetsResponse:
    """Change the committed offsets; with validate_only, only return the new ones. Each partition has its own error."""
    if request.WhichOneof("to") is None:
        text = "the target is missing: set earliest, latest, timestamp_ms, offset, shift or previewed"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    if request.HasField("previewed"):
        return await _reset_as_previewed(request, coordinator, image, left_s)
    coordinator.check_unused(request.group_id)
    committed = coordinator.offsets(request.group_id)
    chosen = _chosen(request, image, committed)
    is_slow = request.HasField("timestamp_ms") and any(topic_id in image.tiers for topic_id, _ in chosen)
    timeout_s = TIER_SHARE * left_s if is_slow else min(LAG_TIMEOUT_S, LAG_SHARE * left_s)
    targets = await _targets(request, chosen, committed, leaders, timeout_s)
    if not request.validate_only:
        await _commit(request.group_id, targets, coordinator)
    resets = []
    for partition in in_order(chosen, image.topics):
        target = targets[partition]
        old_commit = committed.get(partition)
        resets.append(
            pb.OffsetReset(
                topic_id=partition.topic_id,
                topic=image.topics[partition.topic_id].name,
                partition=partition.partition,
                previous_offset=None if old_commit is None else old_commit.offset,
                previous_commit_time_ms=0 if old_commit is None else old_commit.commit_time_ms,
                offset=0 if isinstance(target, PenstockError) else target,
                error=to_status(target) if isinstance(target, PenstockError) else None,
            )
        )
    return pb.ResetOffsetsResponse(resets=resets)


async def _reset_as_previewed(
    request: pb.ResetOffsetsRequest, coordinator: GroupCoordinator, image: MetadataImage, left_s: float
) -> pb.ResetOffsetsResponse:
    resets = previewed_resets(request, image.topics)
    await coordinator.settled(request.group_id, resets.keys(), PREVIEWED_SHARE * left_s)
    # Nothing is awaited from here until the commit has begun, so no other commit can come between.
    committed = coordinator.offsets(request.group_id, resets.keys())
    for partition, reset in resets.items():
        reset.already_moved = is_already_moved(reset, committed.get(partition))
    targets: dict[GroupPartition, int | PenstockError] = {
        partition: reset.offset for partition, reset in resets.items() if not reset.already_moved
    }
    if targets:  # a repeated request succeeds also if members have joined since the first
        coordinator.check_unused(request.group_id)
    if not request.validate_only:
        await _commit(request.group_id, targets, coordinator)
    for partition, target in targets.items():
        if isinstance(target, PenstockError):
            resets[partition].offset = 0
            resets[partition].error.CopyFrom(to_status(target))
    return pb.ResetOffsetsResponse(resets=[resets[partition] for partition in in_order(resets, image.topics)])


def _chosen(
    request: pb.ResetOffsetsRequest | pb.DeleteOffsetsRequest,
    image: MetadataImage,
    committed: Mapping[GroupPartition, object],
) -> set[GroupPartition]:
    """Return the selected partitions. Raises UNKNOWN_TOPIC or UNKNOWN_PARTITION before anything is changed."""
    chosen = set()
    for name in request.topics:
        topic = _topic_named(image, name)
        chosen |= {GroupPartition(topic.topic_id, info.partition) for info in topic.partitions}
    for item in request.partitions:
        topic_found = image.topics.get(item.topic_id)
        if topic_found is None:
            raise PenstockError(Reason.UNKNOWN_TOPIC, f"no topic has the id {item.topic_id.hex()}")
        if item.partition >= len(topic_found.partitions):
            text = f"topic {topic_found.name!r} has partitions 0 to {len(topic_found.partitions) - 1}"
            raise PenstockError(Reason.UNKNOWN_PARTITION, f"{text}, not {item.partition}")
        chosen.add(GroupPartition(item.topic_id, item.partition))
    if not request.topics and not request.partitions:
        chosen = {partition for partition in committed if partition.topic_id in image.topics}
    if len(chosen) > MAX_GROUP_OFFSETS:
        text = f"the request covers {len(chosen)} partitions, the limit is {MAX_GROUP_OFFSETS}: name fewer topics"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    return chosen


def _topic_named(image: MetadataImage, name: str) -> TopicInfo:
    topic = image.topics.get(image.topic_ids.get(name, b""))
    if topic is None:
        raise PenstockError(Reason.UNKNOWN_TOPIC, f"no topic is named {name!r}", {"topic": name})
    return topic


async def _targets(
    request: pb.ResetOffsetsRequest,
    chosen: set[GroupPartition],
    committed: Mapping[GroupPartition, pb.CommittedOffset],
    leaders: LeaderOffsetFetcher,
    timeout_s: float,
) -> dict[GroupPartition, int | PenstockError]:
    """Return the new offset of each partition, or the error."""
    partitions = sorted(chosen)
    to = request.WhichOneof("to")
    if to in {"earliest", "latest", "timestamp_ms"}:
        position = {to: getattr(request, to)}
        queries = [query_of(*partition, **position) for partition in partitions]
        offsets = await leaders.find(queries, timeout_s, COMMITTED)  # an open transaction may still commit
        answers = [answer if isinstance(answer, PenstockError) else answer.offset for answer in offsets]
        return dict(zip(partitions, answers, strict=True))
    bounds = await _bounds(partitions, leaders, timeout_s)
    return {partition: _within(request, bounds[partition], committed.get(partition)) for partition in partitions}


async def _bounds(
    partitions: Sequence[GroupPartition], leaders: LeaderOffsetFetcher, timeout_s: float
) -> dict[GroupPartition, _LogOffsetBounds | PenstockError]:
    queries = [
        query_of(*partition, **position)
        for partition in partitions
        for position in ({"earliest": consumer.EarliestOffset()}, {"latest": consumer.LatestOffset()})
    ]
    offsets = await leaders.find(queries, timeout_s)
    bounds: dict[GroupPartition, _LogOffsetBounds | PenstockError] = {}
    for partition, start, end in zip(partitions, offsets[::2], offsets[1::2], strict=True):
        if isinstance(start, PenstockError):
            bounds[partition] = start
        elif isinstance(end, PenstockError):
            bounds[partition] = end
        else:
            bounds[partition] = _LogOffsetBounds(start.offset, end.offset)
    return bounds


def _within(
    request: pb.ResetOffsetsRequest, bounds: _LogOffsetBounds | PenstockError, old_commit: pb.CommittedOffset | None
) -> int | PenstockError:
    """Return the requested offset, which must be in the log, or the shifted one, limited to the log."""
    if isinstance(bounds, PenstockError):
        return bounds
    if request.WhichOneof("to") == "shift":
        if old_commit is None:
            return PenstockError(Reason.INVALID_ARGUMENT, "cannot shift: nothing is committed for this partition")
        return min(max(old_commit.offset + request.shift, bounds.start), bounds.end)
    if request.offset < 0:
        return PenstockError(Reason.INVALID_ARGUMENT, f"offset {request.offset} is negative")
    if request.offset < bounds.start:
        text = f"offset {request.offset} is below the log start {bounds.start}"
        return PenstockError(Reason.OFFSET_BELOW_START, text, {"log_start_offset": str(bounds.start)})
    if request.offset > bounds.end:
        text = f"offset {request.offset} is above the log end {bounds.end}"
        return PenstockError(Reason.OFFSET_ABOVE_END, text, {"high_watermark": str(bounds.end)})
    return request.offset


async def _commit(
    group_id: str, targets: dict[GroupPartition, int | PenstockError], coordinator: GroupCoordinator
) -> None:
    """Commit the new offsets. If a commit fails, its error replaces the offset."""
    moved = {partition: target for partition, target in targets.items() if not isinstance(target, PenstockError)}
    if not moved:
        return
    commits = [pb.OffsetCommit(topic_id=p.topic_id, partition=p.partition, offset=moved[p]) for p in moved]
    results = await coordinator.commit(pb.CommitOffsetsRequest(group_id=group_id, offsets=commits), "")
    for partition, result in zip(moved, results, strict=True):
        if result.HasField("error"):
            targets[partition] = from_status(result.error)


# ---- ListGroupHistory: reads the group's records from its partition of __offsets, backwards in windows of offsets.

WINDOW = 20_000
"""The number of offsets in one window of the history."""
WINDOWS = 25
"""The maximum number of windows read for one page. The page may then be short; the next one continues."""
READ_BYTES = 1024 * 1024


class _GroupHistoryRecord(NamedTuple):
    """One record of the group."""

    offset: int
    timestamp_ms: int
    record: OffsetCommitRecord | RebalanceRecord


async def group_history(
    request: pb.ListGroupHistoryRequest, partition: Partition, topics: Mapping[bytes, TopicInfo]
) -> pb.ListGroupHistoryResponse:
    """Return the latest events before the token's position, oldest first."""
    if request.page_size > MAX_PAGE:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"page_size is {request.page_size}, the limit is {MAX_PAGE}")
    size = request.page_size or DEFAULT_PAGE
    before = _before(request.page_token, partition.high_watermark)
    records: list[_GroupHistoryRecord] = []
    for _ in range(WINDOWS):
        start = max(partition.log_start_offset, before - WINDOW)
        if len(records) > size or start >= before:
            break
        records = await _window(partition, request.group_id, start, before) + records
        before = start
    if len(records) > size:
        records = records[-size:]
        before = records[0].offset
    token = encode_token(str(before)) if before > partition.log_start_offset else ""
    return pb.ListGroupHistoryResponse(events=[_event(one, topics) for one in records], next_page_token=token)


def _before(token: str, end: int) -> int:
    if not token:
        return end
    text = decode_token(token)
    if not text.isdecimal():
        raise PenstockError(
            Reason.INVALID_ARGUMENT, "page_token is invalid: use next_page_token of the previous response"
        )
    return min(int(text), end)


async def _window(partition: Partition, group_id: str, start: int, end: int) -> list[_GroupHistoryRecord]:
    """Return the group's records from `start` up to, but not including, `end`."""
    records: list[_GroupHistoryRecord] = []
    while start < end:
        batches = await partition.read(PartitionReadRequest(start, READ_BYTES, common_pb2.ISOLATION_READ_UNCOMMITTED))
        if not batches:
            break
        records += [
            one for one in await in_thread(Work.CONVERT, _of_group, batches, group_id) if start <= one.offset < end
        ]
        start = batches[-1].last_offset + 1
    return records


def _of_group(batches: Sequence[LogBatch], group_id: str) -> list[_GroupHistoryRecord]:
    return [
        _GroupHistoryRecord(
            batch.base_offset + record.offset_delta, batch.header.base_timestamp_ms + record.timestamp_delta_ms, decoded
        )
        for batch in batches
        for record, decoded in records_of(batch)
        if isinstance(decoded, OffsetCommitRecord | RebalanceRecord)  # staged offsets are shown when they are committed
        and decoded.group_id == group_id
        and (isinstance(decoded, OffsetCommitRecord) or decoded.rebalance is not None)
    ]


def _event(entry: _GroupHistoryRecord, topics: Mapping[bytes, TopicInfo]) -> pb.GroupEvent:
    record = entry.record
    if isinstance(record, OffsetCommitRecord):
        return pb.GroupEvent(time_ms=entry.timestamp_ms, committed=_committed(record, topics))
    rebalance = record.rebalance or RebalanceHistoryEntry(entry.timestamp_ms, "")
    shares = [pb.MemberShare(member_id=m, client_id=c, partitions=n) for m, c, n in rebalance.members]
    rebalanced = pb.GroupRebalanced(generation=record.generation, cause=rebalance.cause, members=shares)
    return pb.GroupEvent(time_ms=rebalance.time_ms, rebalanced=rebalanced)


def _committed(record: OffsetCommitRecord, topics: Mapping[bytes, TopicInfo]) -> pb.OffsetsCommitted:
    group_partition, commit = record.partition, record.commit
    topic = topics.get(group_partition.topic_id)
    event = pb.OffsetsCommitted(
        topic_id=group_partition.topic_id,
        topic="" if topic is None else topic.name,
        partition=group_partition.partition,
        removed=commit is None,
    )
    if commit is not None:
        event.offset, event.metadata, event.generation = commit.offset, commit.metadata, commit.generation
        event.member_id, event.client_id = commit.member_id, commit.client_id
    return event


# ---- The service

SERVICE = "penstock.v1.GroupService"
FIND_TIMEOUT_S = 10.0
LAG_SHARE = 0.3
"""Share of a call's time for each round of questions to the leaders. The lag needs up to three."""
LAG_TIMEOUT_S = 3.0
TIER_SHARE = 0.7
"""Share of a reset's time for searching tiers by time. The rest is for the commit."""
PREVIEWED_SHARE = 0.5
"""Share of a previewed reset's time for waiting until earlier commits have ended. The rest is for its own."""
SETTLED_SHARE = 0.9
"""Share of a call's time for waiting until a transaction has ended. The rest is for the answer."""
# The effect says whether a forwarded call may be repeated. With `creates`, the call creates __offsets if need be.
_COMMIT = CoordinatorRpcSpec("CommitOffsets", Effect.UNREPEATABLE, creates=True)
_STAGE = CoordinatorRpcSpec("StageOffsets", Effect.UNREPEATABLE, creates=True)
_FETCH = CoordinatorRpcSpec("FetchOffsets", Effect.NONE)
_DESCRIBE = CoordinatorRpcSpec("DescribeGroup", Effect.NONE)
_HISTORY = CoordinatorRpcSpec("ListGroupHistory", Effect.NONE)
_RESET = CoordinatorRpcSpec("ResetOffsets", Effect.UNREPEATABLE)
_DELETE = CoordinatorRpcSpec("DeleteGroup", Effect.UNREPEATABLE)
_DELETE_OFFSETS = CoordinatorRpcSpec("DeleteOffsets", Effect.UNREPEATABLE)
_UNARY = tuple(name for name in DESCRIPTOR.services_by_name["GroupService"].methods_by_name if name != "Join")


class GroupService:
    """The gRPC handlers for consumer groups and their offsets."""

    def __init__(
        self,
        coordinators: LocalGroupCoordinators,
        calls: GroupRequestRouter,
        reader: MetadataReader,
        leaders: LeaderOffsetFetcher,
        times: TierTimeCache,
        owners: ProducerIdOwnerCache = NO_OWNERS,
    ) -> None:
        self._coordinators = coordinators
        self._calls = calls
        self._reader = reader
        self._leaders = leaders
        self._times = times
        self._owners = owners

    @property
    def _image(self) -> MetadataImage:
        return self._reader.view.image

    # ---- membership, only at the coordinator

    async def join(self, request_iterator: Any, context: Context) -> None:
        """Serve a member until it leaves or is removed, or until another node coordinates the group."""
        del request_iterator
        first = await context.read()
        if first is grpc.aio.EOF:
            return
        if first.WhichOneof("request") != "start":
            raise PenstockError(Reason.INVALID_ARGUMENT, "the first request of a Join stream must be start")
        permissions = PERMISSIONS.get()
        _check_member(permissions, first.start.group_id, first.start.subscription)
        await self._coordinators.ensure_topic(first.start.group_id, FIND_TIMEOUT_S)
        coordinator = self._coordinators.find(first.start.group_id)
        members = coordinator.membership
        await members.join(_requests(first, context, lambda: members.catalog), context.write, host_of(context.peer()))

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the service for the client listener. Responses of Join are already serialized."""
        join: Any = grpc.stream_stream_rpc_method_handler(self.join, pb.JoinRequest.FromString, None)
        return grpc.method_handlers_generic_handler(SERVICE, {"Join": join, **self._unary(_UNARY)})

    def peer_handler(self) -> grpc.GenericRpcHandler:
        """Return the calls that other nodes forward."""
        passed_on = (_COMMIT, _STAGE, _FETCH, _DESCRIBE, _HISTORY, _RESET, _DELETE, _DELETE_OFFSETS)
        listing: Any = grpc.unary_unary_rpc_method_handler(
            self._list_client_assigned, pb.ListGroupsRequest.FromString, pb.ListGroupsResponse.SerializeToString
        )
        handlers = {"ListGroups": listing, **self._unary(tuple(rpc.name for rpc in passed_on))}
        return grpc.method_handlers_generic_handler(SERVICE, handlers)

    async def _list_client_assigned(self, request: pb.ListGroupsRequest, context: Context) -> pb.ListGroupsResponse:
        """Tell another node of the groups here that use Kafka's classic protocol: the metadata lacks their members."""
        del request, context
        return pb.ListGroupsResponse(groups=(await self._calls.client_assigned_groups(self._image)).values())

    def _unary(self, names: Sequence[str]) -> dict[str, Any]:
        service = DESCRIPTOR.services_by_name["GroupService"]
        methods = [(name, service.methods_by_name[name]) for name in names]
        return {
            name: grpc.unary_unary_rpc_method_handler(
                getattr(self, name),
                getattr(pb, method.input_type.name).FromString,
                getattr(pb, method.output_type.name).SerializeToString,
            )
            for name, method in methods
        }

    async def Heartbeat(self, request: pb.HeartbeatRequest, context: Context) -> pb.HeartbeatResponse:  # noqa: N802
        """Record that a member is alive."""
        del context
        self._coordinators.find(request.group_id).membership.heartbeat(request)
        return pb.HeartbeatResponse()

    async def FindCoordinator(  # noqa: N802
        self, request: pb.FindCoordinatorRequest, context: Context
    ) -> pb.FindCoordinatorResponse:
        """Return the address of the group's coordinator. Waits until there is one."""
        deadline = loop_s() + min(FIND_TIMEOUT_S, 0.9 * (context.time_remaining() or FIND_TIMEOUT_S))
        await self._coordinators.ensure_topic(request.group_id, deadline - loop_s())
        while True:
            info, image = self._coordinators.offsets_partition(request.group_id), self._image
            node = image.nodes.get(info.leader)
            if node is not None:
                return pb.FindCoordinatorResponse(
                    node_id=info.leader,
                    host=node.client_address.host,
                    port=node.client_address.port,
                    offsets_partition=info.partition,
                    leader_epoch=info.leader_epoch,
                )
            if loop_s() + RETRY_S >= deadline:
                text = f"the group has no coordinator now: partition {info.partition} of {OFFSETS_TOPIC} has no leader"
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
            await asyncio.sleep(RETRY_S)

    # ---- offsets

    async def CommitOffsets(self, request: pb.CommitOffsetsRequest, context: Context) -> pb.CommitOffsetsResponse:  # noqa: N802
        """Commit offsets. The answer comes when they are durable on all in-sync replicas."""
        return await self._calls.answer(
            _COMMIT, request, context, lambda coordinator, _: coordinator.commit_outside_stream(request)
        )

    async def StageOffsets(self, request: pb.StageOffsetsRequest, context: Context) -> pb.StageOffsetsResponse:  # noqa: N802
        """Stage offsets in a transaction, like TxnOffsetCommit. Answers once they are durable."""
        check_transactions(self._image)
        PERMISSIONS.get().check_some(OPERATION_WRITE, RESOURCE_TYPE_TRANSACTIONAL_ID)
        await self._owners.check_transaction(PERMISSIONS.get(), request.producer_id)
        # A sequence number makes a repetition safe: the coordinator refuses a request that arrives late.
        rpc = _STAGE._replace(effect=Effect.IDEMPOTENT) if request.sequence > 0 else _STAGE
        return await self._calls.answer(rpc, request, context, lambda coordinator, _: coordinator.stage(request))

    async def FetchOffsets(self, request: pb.FetchOffsetsRequest, context: Context) -> pb.FetchOffsetsResponse:  # noqa: N802
        """Return committed offsets. `settled`: wait until no transaction can change them any more."""
        if len(request.partitions) > MAX_GROUP_OFFSETS:
            text = f"the request names {len(request.partitions)} partitions, the limit is {MAX_GROUP_OFFSETS}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        answer = await self._calls.answer(
            _FETCH, request, context, lambda coordinator, left: self._fetch(request, coordinator, left)
        )
        return show_offsets(answer, PERMISSIONS.get())

    async def _fetch(
        self, request: pb.FetchOffsetsRequest, coordinator: GroupCoordinator, left_s: float
    ) -> pb.FetchOffsetsResponse:
        self._group(request.group_id)
        partitions = {GroupPartition(item.topic_id, item.partition) for item in request.partitions}
        if request.settled:
            await coordinator.settled(request.group_id, partitions or None, SETTLED_SHARE * left_s)
        offsets = self._listed(coordinator.offsets(request.group_id, partitions or None))
        run = None if partitions else coordinator.single_run(request.group_id)
        return pb.FetchOffsetsResponse(offsets=offsets, single_run=run)

    def _listed(self, offsets: Mapping[GroupPartition, pb.CommittedOffset]) -> list[pb.GroupOffset]:
        topics = self._image.topics
        return [
            pb.GroupOffset(
                topic_id=partition.topic_id,
                topic=topics[partition.topic_id].name,
                partition=partition.partition,
                committed=offsets[partition],
            )
            for partition in in_order(offsets, topics)
        ]

    # ---- administration

    async def ListGroups(self, request: pb.ListGroupsRequest, context: Context) -> pb.ListGroupsResponse:  # noqa: N802
        """List groups by id, from the metadata and what only their coordinators know."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        _check_states(request.states)
        wanted = set(request.states)
        may_describe = partial(PERMISSIONS.get().may, OPERATION_DESCRIBE, RESOURCE_TYPE_GROUP)
        client_assigned = await self._calls.client_assigned_groups(image)
        ids = sorted(
            group_id
            for group_id, group in image.groups.items()
            if (
                not wanted
                or (client_assigned[group_id].state if group_id in client_assigned else group_state(group)) in wanted
            )
            and may_describe(group_id)
        )
        page_ids, token = page(ids, request.page_size, request.page_token)
        groups = [client_assigned.get(group_id) or summary(image.groups[group_id], image) for group_id in page_ids]
        return pb.ListGroupsResponse(groups=groups, next_page_token=token, metadata_version=image.version)

    async def DescribeGroup(self, request: pb.DescribeGroupRequest, context: Context) -> pb.DescribeGroupResponse:  # noqa: N802
        """Describe a group: members, partitions, offsets and lag."""
        answer = await self._calls.answer(
            _DESCRIBE, request, context, lambda coordinator, left: self._describe(request, coordinator, left)
        )
        return show_group(answer, PERMISSIONS.get())

    async def _describe(
        self, request: pb.DescribeGroupRequest, coordinator: GroupCoordinator, left_s: float
    ) -> pb.DescribeGroupResponse:
        group, image = self._group(request.group_id), self._image
        offsets = coordinator.offsets(group.group_id)
        rows = partition_rows(group, offsets, image.topics, whole_topics=request.include_lag)
        if request.include_lag:
            timeout_s = min(LAG_TIMEOUT_S, LAG_SHARE * left_s)
            await add_lag({group.group_id: rows}, self._leaders, self._times, wall_ms(), timeout_s, with_ends=True)
            rows = without_unused(group, rows)
        core = coordinator.client_assigned.find(group.group_id)
        if core is not None and core.member_count:
            entry = client_assigned_summary(group, core, image)
            return pb.DescribeGroupResponse(group=entry, members=client_assigned_members(core), partitions=rows)
        return pb.DescribeGroupResponse(
            group=summary(group, image),
            members=[member_message(group.members[member_id], image.topics) for member_id in sorted(group.members)],
            partitions=rows,
            last_rebalance_cause=group.cause,
            last_rebalance_ms=group.rebalanced_ms,
        )

    async def ListGroupHistory(  # noqa: N802
        self, request: pb.ListGroupHistoryRequest, context: Context
    ) -> pb.ListGroupHistoryResponse:
        """List commits and rebalances, with their members and times."""
        answer = await self._calls.answer(
            _HISTORY, request, context, lambda coordinator, _: self._history(request, coordinator)
        )
        return show_history(answer, PERMISSIONS.get())

    async def _history(
        self, request: pb.ListGroupHistoryRequest, coordinator: GroupCoordinator
    ) -> pb.ListGroupHistoryResponse:
        self._group(request.group_id)
        return await group_history(request, coordinator.partition, self._image.topics)

    async def ResetOffsets(self, request: pb.ResetOffsetsRequest, context: Context) -> pb.ResetOffsetsResponse:  # noqa: N802
        """Change the committed offsets of a group without members."""
        names_partitions = request.topics or request.partitions or request.HasField("previewed")
        if not names_partitions and not PERMISSIONS.get().is_open:
            request.partitions.extend(await self._readable_offsets(request.group_id, context))
            if not request.partitions:
                return pb.ResetOffsetsResponse()
        rpc = _RESET._replace(effect=Effect.NONE) if request.validate_only else _RESET
        return await self._calls.answer(
            rpc, request, context, lambda coordinator, left: self._reset(request, coordinator, left)
        )

    async def _readable_offsets(self, group_id: str, context: Context) -> list[common_pb2.TopicPartition]:
        """Return where a group has offsets. Raises ACCESS_DENIED if the caller may not read all of these topics."""
        request = pb.FetchOffsetsRequest(group_id=group_id)
        response = await self._calls.answer(
            _FETCH, request, context, lambda coordinator, left: self._fetch(request, coordinator, left)
        )
        permissions = PERMISSIONS.get()
        for topic, topic_id in sorted({(offset.topic, offset.topic_id) for offset in response.offsets}):
            permissions.check(OPERATION_READ, RESOURCE_TYPE_TOPIC, topic, topic_id.hex())
        return [common_pb2.TopicPartition(topic_id=one.topic_id, partition=one.partition) for one in response.offsets]

    async def _reset(
        self, request: pb.ResetOffsetsRequest, coordinator: GroupCoordinator, left_s: float
    ) -> pb.ResetOffsetsResponse:
        self._group(request.group_id)
        return await reset_offsets(request, coordinator, self._image, self._leaders, left_s)

    async def DeleteGroup(self, request: pb.DeleteGroupRequest, context: Context) -> pb.DeleteGroupResponse:  # noqa: N802
        """Delete a group without members, and its offsets."""
        rpc = _DELETE._replace(effect=Effect.NONE) if request.validate_only else _DELETE
        response = await self._calls.answer(
            rpc, request, context, lambda coordinator, _: self._delete(request, coordinator)
        )
        await self._reader.shows(response.metadata_version, context)
        return response

    async def _delete(self, request: pb.DeleteGroupRequest, coordinator: GroupCoordinator) -> pb.DeleteGroupResponse:
        self._group(request.group_id)
        version = await coordinator.delete(request.group_id, validate_only=request.validate_only)
        return pb.DeleteGroupResponse(metadata_version=version)

    async def DeleteOffsets(self, request: pb.DeleteOffsetsRequest, context: Context) -> pb.DeleteOffsetsResponse:  # noqa: N802
        """Delete committed offsets of topics that no member subscribes to: all that are named, or none."""
        if not request.topics and not request.partitions:
            raise PenstockError(Reason.INVALID_ARGUMENT, "name the topics or partitions whose offsets to delete")
        rpc = _DELETE_OFFSETS._replace(effect=Effect.NONE) if request.validate_only else _DELETE_OFFSETS
        return await self._calls.answer(
            rpc, request, context, lambda coordinator, left: self._delete_offsets(request, coordinator, left)
        )

    async def _delete_offsets(
        self, request: pb.DeleteOffsetsRequest, coordinator: GroupCoordinator, left_s: float
    ) -> pb.DeleteOffsetsResponse:
        group_id, deadline = request.group_id, loop_s() + SETTLED_SHARE * left_s
        self._group(group_id)
        # This only proves the leadership. A replaced coordinator may find nothing to delete, and so write nothing.
        await coordinator.settled(group_id, frozenset(), deadline - loop_s())
        chosen = _chosen(request, self._image, {})
        check_unsubscribed(self._group(group_id), chosen, coordinator)
        response = pb.DeleteOffsetsResponse(offsets=self._listed(coordinator.offsets(group_id, chosen)))
        if not request.validate_only:
            await coordinator.delete_offsets(group_id, chosen, deadline - loop_s())
        return response

    def _group(self, group_id: str) -> ConsumerGroupMetadata:
        """Return the group's metadata. Raises UNKNOWN_GROUP."""
        group = self._image.groups.get(group_id)
        if group is None:
            raise unknown_group(group_id)
        return group


def _check_states(states: Sequence[int]) -> None:
    known = {pb.GROUP_STATE_EMPTY, pb.GROUP_STATE_REBALANCING, pb.GROUP_STATE_STABLE}
    for state in states:
        if state not in known:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"state {state} is not one of EMPTY, REBALANCING, STABLE")


async def _requests(
    first: pb.JoinRequest, context: Context, catalog: Callable[[], SubscribableTopics]
) -> AsyncIterator[pb.JoinRequest]:
    """Yield what a member sends, until it half-closes the stream.

    A pattern selects only what the member's user may read. When that changes, the group is told a new subscription.
    """
    permissions, group_id, wanted = PERMISSIONS.get(), first.start.group_id, pb.Subscription()
    wanted.CopyFrom(first.start.subscription)
    resolver = AuthorizedPatternResolver()
    last_selected = _readable(resolver, wanted, permissions, catalog())
    first.start.subscription.CopyFrom(last_selected)
    yield first
    while (request := await context.read()) is not grpc.aio.EOF:
        is_new = request.WhichOneof("request") == "subscribe"
        if is_new:
            wanted = request.subscribe
            permissions.forget_granted()
            _check_member(permissions, group_id, wanted)
        selected = _readable(resolver, wanted, permissions, catalog())
        if is_new or selected != last_selected:
            last_selected = selected
            yield pb.JoinRequest(subscribe=selected)
        if not is_new:
            yield request


def _check_member(permissions: CallerPermissions, group_id: str, subscription: pb.Subscription) -> None:
    """Check the permissions that a member needs."""
    if permissions.is_open:
        return
    permissions.check(OPERATION_READ, RESOURCE_TYPE_GROUP, group_id)
    check_topics(permissions, subscription.topics, "")


def check_topics(permissions: CallerPermissions, topics: Iterable[str], pattern: str) -> None:
    """Raise ACCESS_DENIED unless the caller may read these topics, and all that the pattern selects."""
    for topic in topics:
        permissions.check(OPERATION_READ, RESOURCE_TYPE_TOPIC, topic)
    if pattern:
        check_subscription((), pattern)
        permissions.check_matching(OPERATION_READ, RESOURCE_TYPE_TOPIC, pattern, TopicPatternMatcher(pattern))


def _readable(
    pattern: AuthorizedPatternResolver,
    wanted: pb.Subscription,
    permissions: CallerPermissions,
    catalog: SubscribableTopics,
) -> pb.Subscription:
    """Return the subscription, narrowed so that its pattern selects only topics that the user may read."""
    if permissions.is_open or not wanted.pattern:
        return wanted
    check_subscription(wanted.topics, wanted.pattern)
    names, readable_pattern = pattern.resolve(wanted.topics, wanted.pattern, permissions, catalog)
    return pb.Subscription(topics=names, pattern=readable_pattern)
