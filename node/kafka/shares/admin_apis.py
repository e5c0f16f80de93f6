"""The admin APIs that only share groups have: ShareGroupDescribe, and the three requests for their offsets.

Penstock implements a share group as a *queue*, whose records are called *jobs*. `router` calls the queue's coordinator.
"""

from collections.abc import Sequence
from functools import partial

from penstock.node.guard.access.audit import described
from penstock.node.guard.access.call_rules import GROUP, TOPIC
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, code_of, group_code
from penstock.node.kafka.messages import alter_share_group_offsets as altering
from penstock.node.kafka.messages import delete_share_group_offsets as deleting
from penstock.node.kafka.messages import describe_share_group_offsets as describing
from penstock.node.kafka.messages.share_group_describe import (
    SHARE_GROUP_DESCRIBE_REQUEST,
    SHARE_GROUP_DESCRIBE_RESPONSE,
    Assignment,
    DescribedGroup,
    Member,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    TopicPartitions,
)
from penstock.node.kafka.metadata import NOT_ASKED
from penstock.node.kafka.shares.administration import EMPTY, STABLE, UNUSED_S, when_unused
from penstock.node.kafka.shares.lookup import CHANGE_TIMEOUT_S, members_of
from penstock.node.kafka.shares.membership import ShareGroup, ShareMember
from penstock.node.kafka.shares.settings import SHARE_DEFAULTS
from penstock.node.kafka.topic_lookup import topic_of
from penstock.node.process.clock import loop_s
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.requests.locator import partition_of_topic
from penstock.node.requests.queues.router import RESET
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import queue_service_pb2 as v1

ASSIGNOR = "simple"
"""The name of Kafka's only assignor for share groups."""
UNKNOWN = -1
"""The value of an offset, an epoch or a lag that is unknown."""
NO_TOPIC = bytes(16)
MAX_GROUPS = 1_000
"""The maximum number of groups in one request."""

_DescribedTopic = describing.DescribeShareGroupOffsetsResponseTopic
_DescribedPartition = describing.DescribeShareGroupOffsetsResponsePartition


def _check_count(group_index: int) -> None:
    if group_index >= MAX_GROUPS:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"the request names more than {MAX_GROUPS} groups, the limit")


# ---- ShareGroupDescribe


async def share_group_describe(
    request: ShareGroupDescribeRequest, context: RequestContext
) -> ShareGroupDescribeResponse:
    """Describe the members of share groups."""
    groups, pace = [], LoopWorkBudget()
    for at, name in enumerate(dict.fromkeys(request.group_ids)):  # a repeated name must not multiply the answer
        try:
            _check_count(at)
            groups.append(_described(name, context, with_operations=request.include_authorized_operations))
        except PenstockError as error:
            groups.append(DescribedGroup(group_code(error), error.message, name))
        await pace.admit(1 + len(groups[-1].members))
    return ShareGroupDescribeResponse(0, groups)


def _described(name: str, context: RequestContext, *, with_operations: bool) -> DescribedGroup:
    context.permissions.check(GROUP, name)
    group = members_of(context, name) or ShareGroup(0)
    context.services.queues.router.info(name)  # raises if there is no such queue
    topics = {topic for member in group.members.values() for topic in member.topics}
    if not all(context.permissions.may(TOPIC, topic) for topic in topics):
        text = f"share group {name!r} reads topics that you may not describe"
        return DescribedGroup(ErrorCode.TOPIC_AUTHORIZATION_FAILED, text, name)
    members = [_member(member, context.services.image) for member in group.members.values()]
    operations = context.permissions.operations(GROUP, name) if with_operations else NOT_ASKED
    state = STABLE if members else EMPTY
    return DescribedGroup(ErrorCode.NONE, None, name, state, group.epoch, group.epoch, ASSIGNOR, members, operations)


def _member(member: ShareMember, image: MetadataImage) -> Member:
    assigned = [
        TopicPartitions(topic_id, image.topics[topic_id].name, range(count))
        for topic_id, count in member.assignment or ()
        if topic_id in image.topics
    ]
    client = member.client_id, f"/{member.host}"
    return Member(member.member_id, member.rack, member.epoch, *client, member.topics, Assignment(assigned))


# ---- DescribeShareGroupOffsets


async def describe_offsets(
    request: describing.DescribeShareGroupOffsetsRequest, context: RequestContext
) -> describing.DescribeShareGroupOffsetsResponse:
    """Return each partition's start offset and its lag, the number of unacknowledged jobs. Any node can answer."""
    groups, for_all_topics = (
        [],
        {one.group_id: one for one in request.groups if one.topics is None},
    )  # a group that asks for all its topics is answered once, however often it is named
    for at, (name, requested) in enumerate(
        [*for_all_topics.values(), *(one for one in request.groups if one.topics is not None)]
    ):
        try:
            _check_count(at)
            groups.append(
                describing.DescribeShareGroupOffsetsResponseGroup(name, await _offsets(name, requested, context))
            )
        except PenstockError as error:
            groups.append(describing.DescribeShareGroupOffsetsResponseGroup(name, (), group_code(error), error.message))
    return describing.DescribeShareGroupOffsetsResponse(0, groups)


async def _offsets(
    name: str, requested: Sequence[tuple[str, Sequence[int]]] | None, context: RequestContext
) -> list[_DescribedTopic]:
    context.permissions.check(GROUP, name)
    context.services.locator.check_serving()
    by_topic: dict[str, dict[int, v1.QueuePartition]] = {}
    if name in context.services.image.queues:
        for one in (await context.services.queues.router.describe(name, CHANGE_TIMEOUT_S)).partitions:
            by_topic.setdefault(one.topic, {})[one.partition] = one
    if requested is None:
        requested = [(topic, list(by_topic[topic])) for topic in by_topic if context.permissions.may(TOPIC, topic)]
    image, topics = context.services.image, []
    for topic, indexes in requested:
        if context.permissions.permits(TOPIC, topic):
            partitions = [_offset(index, by_topic.get(topic, {}).get(index), image) for index in indexes]
            topics.append(_DescribedTopic(topic, image.topic_ids.get(topic, NO_TOPIC), partitions))
        else:
            denied = UNKNOWN, UNKNOWN, UNKNOWN, ErrorCode.TOPIC_AUTHORIZATION_FAILED
            topics.append(_DescribedTopic(topic, NO_TOPIC, [_DescribedPartition(index, *denied) for index in indexes]))
    return topics


def _offset(index: int, partition: v1.QueuePartition | None, image: MetadataImage) -> _DescribedPartition:
    info = None if partition is None else image.partition(partition.topic_id, index)
    if partition is None or info is None or not partition.HasField("start_offset"):
        return _DescribedPartition(index, UNKNOWN, UNKNOWN, UNKNOWN)
    counts = partition.counts
    # Leased jobs are Kafka's acquired records. Dying ones were given up, and await their dead letters.
    lag = counts.waiting + counts.leased + counts.dying if partition.HasField("end_offset") else UNKNOWN
    return _DescribedPartition(index, partition.start_offset, info.leader_epoch, lag)


# ---- AlterShareGroupOffsets, DeleteShareGroupOffsets


async def alter_offsets(
    request: altering.AlterShareGroupOffsetsRequest, context: RequestContext
) -> altering.AlterShareGroupOffsetsResponse:
    """Reset the offsets of a share group without members. The group is created if necessary."""
    name, reset, queues = request.group_id, v1.ResetQueueRequest(queue=request.group_id), context.services.queues
    try:
        with context.permissions.changing(GROUP, name):
            await context.services.groups.coordinators.ensure_topic(name, CHANGE_TIMEOUT_S)
            members_of(context, name)  # raises unless this node coordinates the group
            topics = [_altered(topic, reset, context) for topic in request.topics]
            if reset.offsets:
                await queues.changes.ensure(name, SHARE_DEFAULTS, CHANGE_TIMEOUT_S)
                await _reset(reset, context)
    except PenstockError as error:
        return altering.AlterShareGroupOffsetsResponse(0, _change_code(error), error.message)
    return altering.AlterShareGroupOffsetsResponse(responses=topics)


def _altered(
    requested: altering.AlterShareGroupOffsetsRequestTopic, reset: v1.ResetQueueRequest, context: RequestContext
) -> altering.AlterShareGroupOffsetsResponseTopic:
    """Add the offsets of a topic to `reset`, and return what to answer once that is done."""
    topic_id, partitions = NO_TOPIC, []
    for index, offset in requested.partitions:
        try:
            topic = topic_of(context, requested.topic_name)
            topic_id = topic.topic_id
            partition_of_topic(topic, index)  # raises if the topic has no such partition
        except PenstockError as error:
            partitions.append(altering.AlterShareGroupOffsetsResponsePartition(index, code_of(error), error.message))
        else:
            reset.offsets.add(topic=topic.name, topic_id=topic_id, partition=index, offset=offset)
            partitions.append(altering.AlterShareGroupOffsetsResponsePartition(index))
    return altering.AlterShareGroupOffsetsResponseTopic(requested.topic_name, topic_id, partitions)


async def delete_offsets(
    request: deleting.DeleteShareGroupOffsetsRequest, context: RequestContext
) -> deleting.DeleteShareGroupOffsetsResponse:
    """Delete the offsets that a share group without members has in some topics."""
    name, reset = request.group_id, v1.ResetQueueRequest(queue=request.group_id, forget=True)
    try:
        with context.permissions.changing(GROUP, name):
            members_of(context, name)  # raises unless this node coordinates the group
            queue_topics = set((await context.services.queues.router.describe(name, CHANGE_TIMEOUT_S)).summary.topics)
            topics = [_deleted(topic.topic_name, queue_topics, context) for topic in request.topics]
            reset.topics.extend({topic.topic_name for topic in topics if not topic.error_code})
            if reset.topics:  # an empty list would mean all topics
                await _reset(reset, context)
    except PenstockError as error:
        return deleting.DeleteShareGroupOffsetsResponse(0, _change_code(error), error.message)
    return deleting.DeleteShareGroupOffsetsResponse(responses=topics)


def _deleted(
    name: str, queue_topics: set[str], context: RequestContext
) -> deleting.DeleteShareGroupOffsetsResponseTopic:
    try:
        topic_id = topic_of(context, name).topic_id
    except PenstockError as error:
        return deleting.DeleteShareGroupOffsetsResponseTopic(name, NO_TOPIC, code_of(error), error.message)
    if name not in queue_topics:
        text = f"the share group has no offsets in topic {name!r}"
        return deleting.DeleteShareGroupOffsetsResponseTopic(name, topic_id, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, text)
    return deleting.DeleteShareGroupOffsetsResponseTopic(name, topic_id)


async def _reset(reset: v1.ResetQueueRequest, context: RequestContext) -> None:
    """Reset the queue. In a topic that is new to it, partitions without an offset start as its settings say."""
    router = context.services.queues.router
    if topic_ids := {one.topic_id for one in reset.offsets}:
        # `attach` fixes the queue's start offsets in these topics, so a dry run first checks that the reset is valid.
        check = v1.ResetQueueRequest(queue=reset.queue, offsets=reset.offsets, validate_only=True)
        await when_unused(
            context, reset.queue, partial(router.call, RESET, check, CHANGE_TIMEOUT_S), loop_s() + UNUSED_S
        )
        await router.attach(reset.queue, topic_ids, CHANGE_TIMEOUT_S)
    call = partial(router.call, RESET, reset, CHANGE_TIMEOUT_S)
    await when_unused(
        context, reset.queue, lambda: described(reset, context.services.image, call()), loop_s() + UNUSED_S
    )


def _change_code(error: PenstockError) -> ErrorCode:
    if error.reason is Reason.INVALID_QUEUE_NAME:
        return ErrorCode.GROUP_ID_NOT_FOUND
    return ErrorCode.INVALID_REQUEST if error.reason is Reason.OFFSET_ABOVE_END else group_code(error)


APIS = (
    KafkaApi(
        77,
        "ShareGroupDescribe",
        1,
        1,
        SHARE_GROUP_DESCRIBE_REQUEST,
        SHARE_GROUP_DESCRIBE_RESPONSE,
        share_group_describe,
    ),
    KafkaApi(
        90,
        "DescribeShareGroupOffsets",
        0,
        1,
        describing.DESCRIBE_SHARE_GROUP_OFFSETS_REQUEST,
        describing.DESCRIBE_SHARE_GROUP_OFFSETS_RESPONSE,
        describe_offsets,
    ),
    KafkaApi(
        91,
        "AlterShareGroupOffsets",
        0,
        0,
        altering.ALTER_SHARE_GROUP_OFFSETS_REQUEST,
        altering.ALTER_SHARE_GROUP_OFFSETS_RESPONSE,
        alter_offsets,
    ),
    KafkaApi(
        92,
        "DeleteShareGroupOffsets",
        0,
        0,
        deleting.DELETE_SHARE_GROUP_OFFSETS_REQUEST,
        deleting.DELETE_SHARE_GROUP_OFFSETS_RESPONSE,
        delete_offsets,
    ),
)
