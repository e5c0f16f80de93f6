"""The committed offsets of groups: OffsetCommit, OffsetDelete and OffsetFetch. gRPC clients share these offsets.

A request is *late* if it was stuck in a connection that its client has given up (late_requests.py). In a
*client-assigned* group, the members assign the work themselves, not the coordinator.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import contextlib
from collections.abc import Iterable, Mapping, Sequence, Set

from penstock.node.coordinators.group.client_assigned.core import ClassicMemberStatus
from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.membership.join_request import subscription_of
from penstock.node.guard.access.audit import noting
from penstock.node.guard.access.audit_details import partition_detail
from penstock.node.guard.access.call_rules import GROUP, TOPIC
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import GROUP_SUBSCRIBED_TO_TOPIC, ErrorCode, expected, group_code, member_code
from penstock.node.kafka.groups import client_assigned
from penstock.node.kafka.groups.assigned_offsets import leave_out_others
from penstock.node.kafka.groups.consumer_protocol import indexes_by_topic, is_given
from penstock.node.kafka.groups.members import (
    FIND_TIMEOUT_S,
    check_instance,
    coordinator_at,
    generation_at,
    group_at,
    members_at,
)
from penstock.node.kafka.groups.reconciliation import generation_of
from penstock.node.kafka.groups.unowned_offsets import Errors, errors_of, settle_unowned
from penstock.node.kafka.late_requests import call_at, late_request_fence, may_be_late
from penstock.node.kafka.messages.offset_commit import (
    OFFSET_COMMIT_REQUEST,
    OFFSET_COMMIT_RESPONSE,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from penstock.node.kafka.messages.offset_delete import (
    OFFSET_DELETE_REQUEST,
    OFFSET_DELETE_RESPONSE,
    OffsetDeleteRequest,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from penstock.node.kafka.messages.offset_fetch import (
    OFFSET_FETCH_REQUEST,
    OFFSET_FETCH_RESPONSE,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_MEMBER_ID, MAX_OFFSET_METADATA
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupPartition, MetadataImage, TopicInfo
from penstock.v1 import group_service_pb2 as pb

COMMIT_IDS_SINCE = 10
"""From this version on, OffsetCommit names topics by id."""
EPOCHS_SINCE = 9
"""From this version on, members of the consumer protocol (KIP-848) can commit."""
DELETE_TIMEOUT_S = 10.0


# ---- OffsetCommit


async def offset_commit(request: OffsetCommitRequest, context: RequestContext) -> OffsetCommitResponse:
    """Commit offsets. The answer comes when they are durable on all in-sync replicas."""
    codes: list[int] = []  # one for each partition of the request; NONE for those that go into `commits`
    commits: list[pb.OffsetCommit] = []
    image, by_id = context.services.image, context.version >= COMMIT_IDS_SINCE
    is_permitted = context.permissions.permits(GROUP, request.group_id)
    held_back = _held_back(request, context) if is_permitted and request.member_id else frozenset()
    for topic in request.topics:
        info = image.topics.get(topic.topic_id if by_id else image.topic_ids.get(topic.name, b""))
        denied = ErrorCode.NONE if is_permitted else ErrorCode.GROUP_AUTHORIZATION_FAILED
        name = topic.name if info is None else info.name
        if is_permitted and name and not context.permissions.permits(TOPIC, name):
            denied = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        for partition in topic.partitions:
            codes.append(denied or _refusal(info, partition, by_id=by_id))
            if info is not None and GroupPartition(info.topic_id, partition.partition_index) in held_back:
                codes[-1] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION  # the commit is for a deleted topic of this name
            if info is not None and codes[-1] == ErrorCode.NONE:
                commits.append(_commit_of(info, partition))
    commit_codes = iter(await _commit(request, commits, context) if commits else ())
    final_codes = iter([code or next(commit_codes) for code in codes])
    topics = []
    for topic in request.topics:
        partitions = [OffsetCommitResponsePartition(one.partition_index, next(final_codes)) for one in topic.partitions]
        topics.append(OffsetCommitResponseTopic(topic.name, topic.topic_id, partitions))
    return OffsetCommitResponse(topics=topics)


def _held_back(request: OffsetCommitRequest, context: RequestContext) -> frozenset[GroupPartition]:
    """Return the partitions for which the member's commit would really refer to a deleted topic of that name."""
    try:
        return members_at(context, request.group_id).held_back(request.member_id)
    except PenstockError:  # the commit will report it
        return frozenset()


def _refusal(topic: TopicInfo | None, partition: OffsetCommitRequestPartition, *, by_id: bool) -> int:
    """Return the error code of an offset that can be refused without the coordinator, or NONE."""
    if topic is None:
        return ErrorCode.UNKNOWN_TOPIC_ID if by_id else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if not 0 <= partition.partition_index < len(topic.partitions):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if len((partition.committed_metadata or "").encode()) > MAX_OFFSET_METADATA:
        return ErrorCode.OFFSET_METADATA_TOO_LARGE
    return ErrorCode.NONE


def _commit_of(topic: TopicInfo, partition: OffsetCommitRequestPartition) -> pb.OffsetCommit:
    return pb.OffsetCommit(
        topic_id=topic.topic_id,
        partition=partition.partition_index,
        offset=partition.committed_offset,
        leader_epoch=partition.committed_leader_epoch if partition.committed_leader_epoch >= 0 else None,
        metadata=partition.committed_metadata or "",
    )


async def _commit(
    request: OffsetCommitRequest, commits: Sequence[pb.OffsetCommit], context: RequestContext
) -> list[int]:
    """Return the code of each offset."""
    is_classic, generation = True, request.generation_id_or_member_epoch
    if generation < 0 and not is_given(request.member_id):  # with KIP-848, librdkafka has an id before it joins
        request = request._replace(member_id="")
    try:
        if not request.member_id:
            await context.services.groups.coordinators.ensure_topic(request.group_id, FIND_TIMEOUT_S)
        else:
            is_classic = _is_classic(request, context)
            check_instance(context, request.group_id, request.member_id, request.group_instance_id, generation)
            if is_classic and _keep_session(request, context) is ClassicMemberStatus.REBALANCING:
                return [ErrorCode.REBALANCE_IN_PROGRESS] * len(commits)
        commit = pb.CommitOffsetsRequest(
            group_id=request.group_id,
            member_id=request.member_id,
            generation=generation_at(context, request.group_id, request.member_id, generation),
            offsets=commits,
        )
        with_others = leave_out_others(commit, context)
        if request.member_id:
            _check_in_turn(request, commit.offsets, context)
        outcomes = with_others(await _store(commit, generation, context) if commit.offsets else ())
    except PenstockError as error:
        return [_code(error, is_classic=is_classic)] * len(commits)
    return [ErrorCode.NONE if error is None else _code(error, is_classic=is_classic) for error in outcomes]


def _keep_session(request: OffsetCommitRequest, context: RequestContext) -> ClassicMemberStatus:
    """Count a classic member's commit as a heartbeat. Return whether it may commit, if the members assign."""
    group_id, member_id, generation = request.group_id, request.member_id, request.generation_id_or_member_epoch
    groups = coordinator_at(context, group_id).client_assigned
    if (core := groups.find(group_id)) is not None and core.member_count:
        groups.heartbeat(group_id, member_id, generation)
        return core.may_commit(member_id, generation)
    with contextlib.suppress(PenstockError):  # the commit will report it
        members_at(context, group_id).keep_session(member_id)
    return ClassicMemberStatus.OK


async def _store(commit: pb.CommitOffsetsRequest, number: int, context: RequestContext) -> Errors:
    # Without a member id, an administrator sets the offsets. They may be beyond the log end. If a member commits an
    # offset beyond the end, it is for a deleted topic.
    is_by_admin = not commit.member_id
    coordinator = coordinator_at(context, commit.group_id)
    answer = await coordinator.commit_outside_stream(commit, may_be_beyond_end=is_by_admin, may_delete=True)
    return await settle_unowned(commit, errors_of(answer.results), number, context)


def _check_in_turn(request: OffsetCommitRequest, commits: Sequence[pb.OffsetCommit], context: RequestContext) -> None:
    """Raise COORDINATOR_LOADING if a member's commit may be late, and would rewind one of its later ones (rule 46).

    Other commits are accepted on any connection: some clients have several, and many do not retry a commit.
    """
    coordinator, fence = coordinator_at(context, request.group_id), late_request_fence(context.services)
    caller = "OffsetCommit", request.group_id, request.member_id[:MAX_MEMBER_ID]
    call = call_at(coordinator, caller, context.connection)
    is_overtaken = fence.is_overtaken(call)  # the member has used a newer connection since
    if is_overtaken or not fence.knows(call):
        offsets = {GroupPartition(one.topic_id, one.partition): one.offset for one in commits}
        goes_back = any(
            offsets[partition] < stored.offset and stored.member_id in {request.member_id, ""}  # "": before 0.20
            for partition, stored in coordinator.offsets(request.group_id, offsets.keys()).items()
        )
        if is_overtaken and (goes_back or members_at(context, request.group_id).core.is_in_flight(offsets)):
            raise may_be_late()  # even if refused before: a client can have several equal commits in flight
        if goes_back:
            fence.check(call)  # refuses the commit once, and accepts its retry on the same connection
    fence.hear(call)  # remembers the member's connection


def _is_classic(request: OffsetCommitRequest, context: RequestContext) -> bool:
    """Return whether the member speaks the classic protocol. A new coordinator may have had no heartbeat of it yet."""
    may_be_classic = members_at(context, request.group_id).is_classic(request.member_id)
    # `is_given`: the member id has the form that JoinGroup generates, so it is a classic member's.
    return may_be_classic and (context.version < EPOCHS_SINCE or is_given(request.member_id))


def _code(error: PenstockError, *, is_classic: bool) -> ErrorCode:
    return expected("OffsetCommit", error, member_code(error, is_classic=is_classic))


# ---- OffsetDelete


async def offset_delete(request: OffsetDeleteRequest, context: RequestContext) -> OffsetDeleteResponse:
    """Delete committed offsets of topics that no member subscribes to."""
    try:
        subscribed_ids = _read_topics(group_at(context, request.group_id), context)
        topics = [(topic, _deletion_refusal(topic, subscribed_ids, context)) for topic in request.topics]
        image = context.services.image
        chosen = {
            GroupPartition(image.topic_ids[topic.name], partition.partition_index)
            for topic, code in topics
            for partition in topic.partitions
            if code == ErrorCode.NONE
        }
        if chosen:
            details = [partition_detail(image, *one, group=request.group_id, deleted=True) for one in sorted(chosen)]
            with context.permissions.changing(GROUP, request.group_id), noting(*details):
                coordinator = coordinator_at(context, request.group_id)
                await coordinator.delete_offsets(request.group_id, chosen, DELETE_TIMEOUT_S)
    except PenstockError as error:
        return OffsetDeleteResponse(error_code=group_code(error))
    return OffsetDeleteResponse(topics=[_deleted(topic, code) for topic, code in topics])


def _read_topics(group: ConsumerGroupMetadata, context: RequestContext) -> frozenset[bytes]:
    """Return the topics that the group's members subscribe to.

    Raises GROUP_NOT_EMPTY if members that assign the work themselves do not say what they read.
    """
    coordinator = coordinator_at(context, group.group_id)
    catalog = coordinator.membership.catalog
    if coordinator.client_assigned.has_members(group.group_id):
        names = client_assigned.read_topics(group.group_id, context)
        if names is None:
            coordinator.check_unused(group.group_id)  # raises, since the group has members
        return frozenset(catalog.ids[name] for name in names or () if name in catalog.ids)
    subscriptions = {subscription_of(member) for member in group.members.values()}
    return frozenset().union(*(subscription.selected(catalog) for subscription in subscriptions))


def _deletion_refusal(
    topic: OffsetDeleteRequestTopic, subscribed_ids: frozenset[bytes], context: RequestContext
) -> int:
    if not context.permissions.permits(TOPIC, topic.name):
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    topic_id = context.services.image.topic_ids.get(topic.name)
    if topic_id is None:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return GROUP_SUBSCRIBED_TO_TOPIC if topic_id in subscribed_ids else ErrorCode.NONE


def _deleted(topic: OffsetDeleteRequestTopic, code: int) -> OffsetDeleteResponseTopic:
    return OffsetDeleteResponseTopic(
        topic.name, [OffsetDeleteResponsePartition(partition.partition_index, code) for partition in topic.partitions]
    )


# ---- OffsetFetch

GROUPS_SINCE = 8
"""From this version on, a request names several groups."""
FETCH_IDS_SINCE = 10
ERRORS_SINCE = 2
"""From this version on, the response has a top-level error code."""
SETTLED_S = 1.0
"""How long to wait for the end of a transaction, or of a commit. Then the client asks again."""
NOTHING = -1
"""The offset that is reported if none was committed."""

type Offsets = Mapping[GroupPartition, pb.CommittedOffset]


async def offset_fetch(request: OffsetFetchRequest, context: RequestContext) -> OffsetFetchResponse:
    """Return committed offsets. `require_stable` withholds those that a pending commit or transaction may change."""
    if context.version >= GROUPS_SINCE:
        merged_groups = _groups_once(request.groups)
        groups = [await _fetch(group, context, stable=request.require_stable) for group in merged_groups]
        return OffsetFetchResponse(groups=groups)
    topics = None
    if request.topics is not None:
        topics = _topics_once(OffsetFetchRequestTopics(name, partition_indexes=named) for name, named in request.topics)
    single_group = OffsetFetchRequestGroup(request.group_id, topics=topics)
    return _as_one(await _fetch(single_group, context, stable=request.require_stable), topics or (), context.version)


def _groups_once(groups: Iterable[OffsetFetchRequestGroup]) -> list[OffsetFetchRequestGroup]:
    """Merge the entries of each group. If one of them asks for all topics, the merged one does."""
    entries: dict[str, list[OffsetFetchRequestGroup]] = {}
    for group in groups:
        entries.setdefault(group.group_id, []).append(group)
    merged = []
    for group_entries in entries.values():
        requested_topics = (topic for one in group_entries for topic in one.topics or ())
        merged.append(
            group_entries[0]._replace(
                topics=None if any(one.topics is None for one in group_entries) else _topics_once(requested_topics)
            )
        )
    return merged


def _topics_once(topics: Iterable[OffsetFetchRequestTopics]) -> list[OffsetFetchRequestTopics]:
    """Remove repeated topics and partitions: a partition's answer can be a thousand times as large as its index."""
    indexes: dict[tuple[str, bytes], dict[int, None]] = {}
    for topic in topics:
        indexes.setdefault((topic.name, topic.topic_id), {}).update(dict.fromkeys(topic.partition_indexes))
    return [OffsetFetchRequestTopics(name, topic_id, list(named)) for (name, topic_id), named in indexes.items()]


def _as_one(
    group: OffsetFetchResponseGroup, requested: Sequence[OffsetFetchRequestTopics], version: int
) -> OffsetFetchResponse:
    """Return the response for a single group, in the form of the older versions."""
    topic_results = group.topics
    if group.error_code and version < ERRORS_SINCE:
        topic_results = [_nothing(topic, group.error_code) for topic in requested]
    topics = [
        OffsetFetchResponseTopic(topic.name, [OffsetFetchResponsePartition(*one) for one in topic.partitions])
        for topic in topic_results
    ]
    return OffsetFetchResponse(topics=topics, error_code=group.error_code)


async def _fetch(group: OffsetFetchRequestGroup, context: RequestContext, *, stable: bool) -> OffsetFetchResponseGroup:
    """Return one group's offsets. A group that does not exist has none."""
    requested = None if group.topics is None else [_with_id(topic, context) for topic in group.topics]
    try:
        offsets = await _offsets(group, requested, context, stable=stable)
    except PenstockError as error:
        if error.reason is Reason.GROUP_IN_TRANSACTION and requested is not None:
            topics = [_nothing(topic, ErrorCode.UNSTABLE_OFFSET_COMMIT) for topic in requested]
            return OffsetFetchResponseGroup(group.group_id, topics)
        if error.reason is not Reason.UNKNOWN_GROUP:
            code = expected("OffsetFetch", error, member_code(error, is_classic=False))
            return OffsetFetchResponseGroup(group.group_id, error_code=code)
        offsets = {}
    if requested is None:
        committed_topics = _every(offsets, context.services.image)
        requested = [topic for topic in committed_topics if context.permissions.may(TOPIC, topic.name)]
    return OffsetFetchResponseGroup(group.group_id, [_found(topic, offsets, context) for topic in requested])


def _with_id(topic: OffsetFetchRequestTopics, context: RequestContext) -> OffsetFetchRequestTopics:
    if context.version >= FETCH_IDS_SINCE:
        return topic
    return topic._replace(topic_id=context.services.image.topic_ids.get(topic.name, b""))


async def _offsets(
    group: OffsetFetchRequestGroup,
    requested: Sequence[OffsetFetchRequestTopics] | None,
    context: RequestContext,
    *,
    stable: bool,
) -> Offsets:
    coordinator = coordinator_at(context, group.group_id)
    if group.member_id and not coordinator.client_assigned.has_members(group.group_id):  # as Kafka: those may all ask
        _check_member(group, context)
    if stable:
        partitions = None
        if requested is not None:
            partitions = {
                GroupPartition(topic.topic_id, index) for topic in requested for index in topic.partition_indexes
            }
        await _settled(coordinator, group.group_id, partitions, context)
    return coordinator.offsets(group.group_id)


async def _settled(
    coordinator: GroupCoordinator, group_id: str, partitions: Set[GroupPartition] | None, context: RequestContext
) -> None:
    """Wait until no commit in flight can change the offsets.

    If the log is slow, the coordinator cannot show in time that it still leads. As long as no other one is known, the
    client must ask it again: after NOT_COORDINATOR, librdkafka reports an error to the application, and many
    applications then exit.
    """
    try:
        await coordinator.settled(group_id, partitions, SETTLED_S)
    except PenstockError as error:
        if error.reason is not Reason.LEADER_NOT_AVAILABLE:
            raise
        coordinator_at(context, group_id)
        raise PenstockError(Reason.COORDINATOR_LOADING, error.message) from error


def _check_member(group: OffsetFetchRequestGroup, context: RequestContext) -> None:
    """Raise UNKNOWN_MEMBER, or STALE_GENERATION if the member names a generation that the group does not have."""
    members = members_at(context, group.group_id)
    members.check(group.member_id or "")
    generation = generation_of(group.member_epoch)
    if generation > members.core.group.generation:
        text = f"group {group.group_id!r} has not reached generation {generation}"
        raise PenstockError(Reason.STALE_GENERATION, text)


def _every(offsets: Offsets, image: MetadataImage) -> list[OffsetFetchRequestTopics]:
    """Return the topics that have offsets."""
    return [
        OffsetFetchRequestTopics(image.topics[topic_id].name, topic_id, indexes)
        for topic_id, indexes in indexes_by_topic(offsets).items()
        if topic_id in image.topics
    ]


def _found(topic: OffsetFetchRequestTopics, offsets: Offsets, context: RequestContext) -> OffsetFetchResponseTopics:
    if context.version >= FETCH_IDS_SINCE and topic.topic_id not in context.services.image.topics:
        return _nothing(topic, ErrorCode.UNKNOWN_TOPIC_ID)
    info = context.services.image.topics.get(topic.topic_id)
    if not context.permissions.permits(TOPIC, topic.name if info is None else info.name):
        return _nothing(topic, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    partitions = []
    for index in topic.partition_indexes:
        committed = offsets.get(GroupPartition(topic.topic_id, index))
        if committed is None:
            partitions.append(OffsetFetchResponsePartitions(index, NOTHING))
            continue
        epoch = committed.leader_epoch if committed.HasField("leader_epoch") else NOTHING
        partitions.append(OffsetFetchResponsePartitions(index, committed.offset, epoch, committed.metadata))
    return OffsetFetchResponseTopics(topic.name, topic.topic_id, partitions)


def _nothing(topic: OffsetFetchRequestTopics, code: int) -> OffsetFetchResponseTopics:
    partitions = [OffsetFetchResponsePartitions(index, NOTHING, error_code=code) for index in topic.partition_indexes]
    return OffsetFetchResponseTopics(topic.name, topic.topic_id, partitions)


APIS = (
    KafkaApi(8, "OffsetCommit", 2, 10, OFFSET_COMMIT_REQUEST, OFFSET_COMMIT_RESPONSE, offset_commit, side_by_side=True),
    KafkaApi(47, "OffsetDelete", 0, 0, OFFSET_DELETE_REQUEST, OFFSET_DELETE_RESPONSE, offset_delete),
    KafkaApi(9, "OffsetFetch", 1, 10, OFFSET_FETCH_REQUEST, OFFSET_FETCH_RESPONSE, offset_fetch),
)
