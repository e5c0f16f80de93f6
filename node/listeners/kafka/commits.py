"""Committing and deleting the offsets of groups: OffsetCommit, OffsetDelete. gRPC clients use the same offsets."""

from collections.abc import Sequence

from penstock.node.coordinators.group.membership.join_request import subscription_of
from penstock.node.guard.access.call_rules import GROUP, TOPIC
from penstock.node.listeners.kafka import opaque
from penstock.node.listeners.kafka.answers import expected
from penstock.node.listeners.kafka.api import Api, Context
from penstock.node.listeners.kafka.callers import may_be_late
from penstock.node.listeners.kafka.errors import Code
from penstock.node.listeners.kafka.group_errors import GROUP_SUBSCRIBED_TO_TOPIC, group_code, member_code
from penstock.node.listeners.kafka.join_requests import is_given
from penstock.node.listeners.kafka.local_groups import (
    FIND_TIMEOUT_S,
    check_instance,
    coordinator_at,
    generation_at,
    group_at,
    members_at,
)
from penstock.node.listeners.kafka.messages.offset_commit import (
    OFFSET_COMMIT_REQUEST,
    OFFSET_COMMIT_RESPONSE,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)
from penstock.node.listeners.kafka.messages.offset_delete import (
    OFFSET_DELETE_REQUEST,
    OFFSET_DELETE_RESPONSE,
    OffsetDeleteRequest,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from penstock.node.listeners.kafka.transactional import call_at, callers
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.limits import MAX_MEMBER_ID, MAX_OFFSET_METADATA
from penstock.raft.metadata.image import GroupInfo, GroupPartition, TopicInfo
from penstock.v1 import group_service_pb2 as pb

IDS_SINCE = 10
"""From this version on, OffsetCommit names topics by id."""
EPOCHS_SINCE = 9
"""From this version on, members of the newer protocol can commit."""
DELETE_TIMEOUT_S = 10.0


# ---- OffsetCommit


async def offset_commit(request: OffsetCommitRequest, context: Context) -> OffsetCommitResponse:
    """Commit offsets. The answer comes when they are durable on all in-sync replicas."""
    codes: list[int] = []
    commits: list[pb.OffsetCommit] = []
    image, by_id = context.services.image, context.version >= IDS_SINCE
    is_permitted = context.rights.permits(GROUP, request.group_id)
    held_back = _held_back(request, context) if is_permitted and request.member_id else frozenset()
    for topic in request.topics:
        info = image.topics.get(topic.topic_id if by_id else image.topic_ids.get(topic.name, b""))
        denied = Code.NONE if is_permitted else Code.GROUP_AUTHORIZATION_FAILED
        name = topic.name if info is None else info.name
        if is_permitted and name and not context.rights.permits(TOPIC, name):
            denied = Code.TOPIC_AUTHORIZATION_FAILED
        for partition in topic.partitions:
            codes.append(denied or _refusal(info, partition, by_id=by_id))
            if info is not None and GroupPartition(info.topic_id, partition.partition_index) in held_back:
                codes[-1] = Code.UNKNOWN_TOPIC_OR_PARTITION  # it means the deleted topic of this name
            if info is not None and codes[-1] == Code.NONE:
                commits.append(_commit_of(info, partition))
    answers = iter(await _commit(request, commits, context) if commits else ())
    final = iter([code or next(answers) for code in codes])
    topics = []
    for topic in request.topics:
        partitions = [OffsetCommitResponsePartition(one.partition_index, next(final)) for one in topic.partitions]
        topics.append(OffsetCommitResponseTopic(topic.name, topic.topic_id, partitions))
    return OffsetCommitResponse(topics=topics)


def _held_back(request: OffsetCommitRequest, context: Context) -> frozenset[GroupPartition]:
    """Return what the member has, but does not know yet."""
    try:
        return members_at(context, request.group_id).held_back(request.member_id)
    except PenstockError:  # the commit will say it
        return frozenset()


def _refusal(topic: TopicInfo | None, partition: OffsetCommitRequestPartition, *, by_id: bool) -> int:
    """Return the code of an offset that no coordinator needs to see, or NONE."""
    if topic is None:
        return Code.UNKNOWN_TOPIC_ID if by_id else Code.UNKNOWN_TOPIC_OR_PARTITION
    if not 0 <= partition.partition_index < len(topic.partitions):
        return Code.UNKNOWN_TOPIC_OR_PARTITION
    if len((partition.committed_metadata or "").encode()) > MAX_OFFSET_METADATA:
        return Code.OFFSET_METADATA_TOO_LARGE
    return Code.NONE


def _commit_of(topic: TopicInfo, partition: OffsetCommitRequestPartition) -> pb.OffsetCommit:
    return pb.OffsetCommit(
        topic_id=topic.topic_id,
        partition=partition.partition_index,
        offset=partition.committed_offset,
        leader_epoch=partition.committed_leader_epoch if partition.committed_leader_epoch >= 0 else None,
        metadata=partition.committed_metadata or "",
    )


async def _commit(request: OffsetCommitRequest, commits: Sequence[pb.OffsetCommit], context: Context) -> list[int]:
    """Return the code of each offset."""
    is_classic = True
    try:
        if not request.member_id:
            await context.services.groups.coordinators.ensure_topic(request.group_id, FIND_TIMEOUT_S)
        else:
            is_classic = _is_classic(request, context)
            generation = request.generation_id_or_member_epoch
            check_instance(context, request.group_id, request.member_id, request.group_instance_id, generation)
            _check_in_turn(request, commits, context)
        commit = pb.CommitOffsetsRequest(
            group_id=request.group_id,
            member_id=request.member_id,
            generation=generation_at(context, request.group_id, request.generation_id_or_member_epoch),
            offsets=commits,
        )
        coordinator = coordinator_at(context, request.group_id)
        # Without a member, somebody sets the offsets by hand. From a member, such an offset is one of a deleted topic.
        is_by_hand = not request.member_id
        results = (await coordinator.commit_outside_stream(commit, may_be_beyond_end=is_by_hand)).results
    except PenstockError as error:
        return [_code(error, is_classic=is_classic)] * len(commits)
    return [
        _code(from_status(result.error), is_classic=is_classic) if result.HasField("error") else Code.NONE
        for result in results
    ]


def _check_in_turn(request: OffsetCommitRequest, commits: Sequence[pb.OffsetCommit], context: Context) -> None:
    """Raise COORDINATOR_LOADING if a member's commit may be late, and would take back one of its later ones (rule 46).

    All others are taken by any connection: some clients have several, and many do not repeat a commit.
    """
    coordinator, known = coordinator_at(context, request.group_id), callers(context.services)
    caller = "OffsetCommit", request.group_id, request.member_id[:MAX_MEMBER_ID]
    call = call_at(coordinator, caller, context.connection)
    is_overtaken = known.is_overtaken(call)
    if is_overtaken or not known.knows(call):
        offsets = {GroupPartition(one.topic_id, one.partition): one.offset for one in commits}
        goes_back = any(
            offsets[partition] < stored.offset and stored.member_id in {request.member_id, ""}  # "": an opaque member's
            for partition, stored in coordinator.offsets(request.group_id, offsets.keys()).items()
        )
        if is_overtaken and (goes_back or members_at(context, request.group_id).core.is_in_flight(offsets)):
            raise may_be_late()  # also the second time: a client has several commits in flight, even equal ones
        if goes_back:
            known.check(call)
    known.hear(call)


def _is_classic(request: OffsetCommitRequest, context: Context) -> bool:
    """Return whether the member speaks the classic protocol. A new coordinator may have had no heartbeat of it yet."""
    may_be = members_at(context, request.group_id).is_classic(request.member_id)
    return may_be and (context.version < EPOCHS_SINCE or is_given(request.member_id))


def _code(error: PenstockError, *, is_classic: bool) -> Code:
    return expected("OffsetCommit", error, member_code(error, is_classic=is_classic))


# ---- OffsetDelete


async def offset_delete(request: OffsetDeleteRequest, context: Context) -> OffsetDeleteResponse:
    """Delete committed offsets of topics that no member subscribes to."""
    try:
        read = _read_topics(group_at(context, request.group_id), context)
        topics = [(topic, _deletion_refusal(topic, read, context)) for topic in request.topics]
        image = context.services.image
        chosen = {
            GroupPartition(image.topic_ids[topic.name], partition.partition_index)
            for topic, code in topics
            for partition in topic.partitions
            if code == Code.NONE
        }
        if chosen:
            with context.rights.changing(GROUP, request.group_id):
                coordinator = coordinator_at(context, request.group_id)
                await coordinator.delete_offsets(request.group_id, chosen, DELETE_TIMEOUT_S)
    except PenstockError as error:
        return OffsetDeleteResponse(error_code=group_code(error))
    return OffsetDeleteResponse(topics=[_deleted(topic, code) for topic, code in topics])


def _read_topics(group: GroupInfo, context: Context) -> frozenset[bytes]:
    """Return the topics that the group's members subscribe to.

    Raises GROUP_NOT_EMPTY if members that assign the work themselves do not say what they read.
    """
    coordinator = coordinator_at(context, group.group_id)
    catalog = coordinator.membership.catalog
    if coordinator.opaque.has_members(group.group_id):
        names = opaque.read_topics(group.group_id, context)
        if names is None:
            coordinator.check_unused(group.group_id)
        return frozenset(catalog.ids[name] for name in names or () if name in catalog.ids)
    subscriptions = {subscription_of(member) for member in group.members.values()}
    return frozenset().union(*(subscription.selected(catalog) for subscription in subscriptions))


def _deletion_refusal(topic: OffsetDeleteRequestTopic, read: frozenset[bytes], context: Context) -> int:
    if not context.rights.permits(TOPIC, topic.name):
        return Code.TOPIC_AUTHORIZATION_FAILED
    topic_id = context.services.image.topic_ids.get(topic.name)
    if topic_id is None:
        return Code.UNKNOWN_TOPIC_OR_PARTITION
    return GROUP_SUBSCRIBED_TO_TOPIC if topic_id in read else Code.NONE


def _deleted(topic: OffsetDeleteRequestTopic, code: int) -> OffsetDeleteResponseTopic:
    return OffsetDeleteResponseTopic(
        topic.name, [OffsetDeleteResponsePartition(partition.partition_index, code) for partition in topic.partitions]
    )


APIS = (
    Api(8, "OffsetCommit", 2, 10, OFFSET_COMMIT_REQUEST, OFFSET_COMMIT_RESPONSE, offset_commit, side_by_side=True),
    Api(47, "OffsetDelete", 0, 0, OFFSET_DELETE_REQUEST, OFFSET_DELETE_RESPONSE, offset_delete),
)
