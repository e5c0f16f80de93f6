"""The admin APIs for groups: ListGroups, DescribeGroups, ConsumerGroupDescribe, DeleteGroups.

Both describe APIs work for every consumer group, whichever protocol its members use: clients call one or the other.
"""

from collections.abc import Iterable

from penstock.node.coordinators.group.client_assigned.core import ClientAssignedGroupCore
from penstock.node.coordinators.group.membership.core import MEMBER_ITEMS, group_state
from penstock.node.guard.access.audit import noting
from penstock.node.guard.access.call_rules import GROUP, TOPIC
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, group_code
from penstock.node.kafka.groups.consumer_protocol import (
    CONSUMER,
    indexes_by_name,
    indexes_by_topic,
    write_assignment,
    write_subscription,
)
from penstock.node.kafka.groups.members import KafkaGroupMembers, coordinator_at, group_at, members_at
from penstock.node.kafka.messages.consumer_group_describe import (
    CONSUMER_GROUP_DESCRIBE_REQUEST,
    CONSUMER_GROUP_DESCRIBE_RESPONSE,
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    Member,
    TopicPartitions,
)
from penstock.node.kafka.messages.consumer_group_describe import DescribedGroup as ConsumerGroup
from penstock.node.kafka.messages.delete_groups import (
    DELETE_GROUPS_REQUEST,
    DELETE_GROUPS_RESPONSE,
    DeletableGroupResult,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
)
from penstock.node.kafka.messages.describe_groups import (
    DESCRIBE_GROUPS_REQUEST,
    DESCRIBE_GROUPS_RESPONSE,
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from penstock.node.kafka.messages.list_groups import (
    LIST_GROUPS_REQUEST,
    LIST_GROUPS_RESPONSE,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
)
from penstock.node.kafka.metadata import NOT_ASKED
from penstock.node.kafka.shares.administration import (
    SHARE,
    UNUSED_S,
    delete_share_group,
    listed_here,
    state_of,
)
from penstock.node.process.clock import loop_s
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo, GroupPartition, MetadataImage
from penstock.v1 import group_service_pb2 as pb

DEAD = "Dead"
_CLASSIC_STATES = {
    pb.GROUP_STATE_EMPTY: "Empty",
    pb.GROUP_STATE_REBALANCING: "PreparingRebalance",
    pb.GROUP_STATE_STABLE: "Stable",
}
_CONSUMER_STATES = _CLASSIC_STATES | {pb.GROUP_STATE_REBALANCING: "Reconciling"}
_ASSIGNORS: dict[int, str] = {pb.ASSIGNOR_RANGE: "range", pb.ASSIGNOR_ROUND_ROBIN: "roundrobin"}
CLASSIC, NEWER = 0, 1
"""Types of members in ConsumerGroupDescribe."""


async def list_groups(request: ListGroupsRequest, context: RequestContext) -> ListGroupsResponse:
    """List the groups that this node coordinates: clients ask every node."""
    states = {state.lower() for state in request.states_filter}
    types = {kind.lower() for kind in request.types_filter}
    listed, may_list_all, pace = [], context.permissions.has_cluster, LoopWorkBudget()
    for group in context.services.image.groups_led_by(context.services.config.node_id):
        await pace.admit(MEMBER_ITEMS * (1 + len(group.members)))
        if not may_list_all and not context.permissions.may(GROUP, group.group_id):
            continue
        entry, state_names = _listed(group, context)
        if (not states or states & state_names) and (not types or entry.group_type in types):
            listed.append(entry)
    for name in listed_here(context) if not types or SHARE in types else ():
        await pace.admit(MEMBER_ITEMS)
        state = state_of(context, name)
        if (may_list_all or context.permissions.may(GROUP, name)) and (not states or state.lower() in states):
            listed.append(ListedGroup(name, SHARE, state, SHARE))
    return ListGroupsResponse(groups=listed)


def _listed(group: ConsumerGroupMetadata, context: RequestContext) -> tuple[ListedGroup, set[str]]:
    """Return a group's entry, and the names by which a request's state filter matches the group's state."""
    core = _client_assigned_core(group.group_id, context)
    if core is not None and not group.members:
        return ListedGroup(group.group_id, core.protocol_type, core.phase.value, "classic"), {core.phase.value.lower()}
    state = group_state(group)
    state_names = {_CLASSIC_STATES[state].lower(), _CONSUMER_STATES[state].lower()}
    if _has_newer_members(group, context):
        return ListedGroup(group.group_id, CONSUMER, _CONSUMER_STATES[state], CONSUMER), state_names
    return ListedGroup(group.group_id, CONSUMER, _CLASSIC_STATES[state], "classic"), state_names


def _has_newer_members(group: ConsumerGroupMetadata, context: RequestContext) -> bool:
    """Return whether any member uses KIP-848. Only then is the group listed with the newer type, which tools that show
    the lag of all groups may skip (franz-go's kadm)."""
    try:
        members = KafkaGroupMembers(
            context.services.groups.coordinators.find(group.group_id).membership, group.group_id
        )
        return any(not members.is_classic(member_id) for member_id in group.members)
    except PenstockError:  # the coordinator is about to move
        return False


def _client_assigned_core(group_id: str, context: RequestContext) -> ClientAssignedGroupCore | None:
    """Return the group if it uses client-side assignment, or did so before its members left."""
    try:
        return context.services.groups.coordinators.find(group_id).client_assigned.find(group_id)
    except PenstockError:  # the coordinator is about to move
        return None


async def delete_groups(request: DeleteGroupsRequest, context: RequestContext) -> DeleteGroupsResponse:
    """Delete groups without members, and their offsets."""
    results, deadline_s = [], loop_s() + UNUSED_S
    for group_id in request.groups_names:
        code = ErrorCode.NONE
        try:
            with context.permissions.changing(GROUP, group_id):
                if group_id in context.services.image.queues:
                    with noting({"queue": group_id, "deleted": True}):
                        await delete_share_group(context, group_id, deadline_s)
                else:
                    group_at(context, group_id)
                    with noting({"group": group_id, "deleted": True}):
                        await coordinator_at(context, group_id).delete(group_id, validate_only=False)
        except PenstockError as error:
            code = group_code(error)
        results.append(DeletableGroupResult(group_id, code))
    return DeleteGroupsResponse(results=results)


# ---- DescribeGroups

GROUP_ID_NOT_FOUND_SINCE = 6


async def describe_groups(request: DescribeGroupsRequest, context: RequestContext) -> DescribeGroupsResponse:
    """Describe groups in the form of the classic protocol."""
    groups = [_describe(group_id, context) for group_id in dict.fromkeys(request.groups)]
    if request.include_authorized_operations:
        groups = [group._replace(authorized_operations=_operations(group, context)) for group in groups]
    return DescribeGroupsResponse(groups=groups)


def _operations(group: DescribedGroup | ConsumerGroup, context: RequestContext) -> int:
    """Return what the client may do with a group."""
    return context.permissions.operations(GROUP, group.group_id) if group.error_code == ErrorCode.NONE else NOT_ASKED


def _describe(group_id: str, context: RequestContext) -> DescribedGroup:
    image = context.services.image
    try:
        group = group_at(context, group_id)
    except PenstockError as error:
        code = group_code(error)
        if code != ErrorCode.GROUP_ID_NOT_FOUND:
            return DescribedGroup(code, group_id=group_id)
        if context.version >= GROUP_ID_NOT_FOUND_SINCE:
            return DescribedGroup(code, error.message, group_id, DEAD)
        return DescribedGroup(group_id=group_id, group_state=DEAD)
    core = _client_assigned_core(group_id, context)
    if core is not None and not group.members:
        return _describe_client_assigned(group_id, core)
    return DescribedGroup(
        group_id=group_id,
        group_state=_CLASSIC_STATES[group_state(group)],
        protocol_type=CONSUMER,
        protocol_data=_assignor(group) if group.members else "",
        members=[_classic_member(member, image) for member in group.members.values()],
    )


def _describe_client_assigned(group_id: str, core: ClientAssignedGroupCore) -> DescribedGroup:
    members = [
        DescribedGroupMember(
            member.member_id,
            member.instance_id or None,
            member.client_id,
            f"/{member.host}",
            member.metadata,
            member.assignment,
        )
        for member in core.members
    ]
    protocol = core.protocol if members else ""
    return DescribedGroup(
        group_id=group_id,
        group_state=core.phase.value,
        protocol_type=core.protocol_type,
        protocol_data=protocol,
        members=members,
    )


def _assignor(group: ConsumerGroupMetadata) -> str:
    return _ASSIGNORS.get(group.assignor, "sticky")


def _classic_member(member: GroupMemberInfo, image: MetadataImage) -> DescribedGroupMember:
    owned = indexes_by_name(member.owned, image)
    return DescribedGroupMember(
        member.member_id,
        member.instance_id or None,
        member.client_id,
        _host(member),
        write_subscription(member.topics, owned),
        write_assignment(owned),
    )


def _host(member: GroupMemberInfo) -> str:
    return f"/{member.host}"  # as Java prints an address, which Kafka's tools expect


# ---- ConsumerGroupDescribe


async def consumer_group_describe(
    request: ConsumerGroupDescribeRequest, context: RequestContext
) -> ConsumerGroupDescribeResponse:
    """Describe groups in the form of KIP-848."""
    groups = [_describe_consumer(group_id, context) for group_id in dict.fromkeys(request.group_ids)]
    if request.include_authorized_operations:
        groups = [group._replace(authorized_operations=_operations(group, context)) for group in groups]
    return ConsumerGroupDescribeResponse(groups=groups)


def _describe_consumer(group_id: str, context: RequestContext) -> ConsumerGroup:
    image = context.services.image
    try:
        group = group_at(context, group_id)
        members = members_at(context, group_id)
    except PenstockError as error:
        return ConsumerGroup(group_code(error), error.message, group_id)
    core = _client_assigned_core(group_id, context)
    if core is not None and core.members:  # clients ask DescribeGroups then
        return ConsumerGroup(ErrorCode.GROUP_ID_NOT_FOUND, f"group {group_id!r} is not a group of consumers", group_id)
    if not _shows_topics(group, context):
        text = f"group {group_id!r} reads topics that you may not describe"
        return ConsumerGroup(ErrorCode.TOPIC_AUTHORIZATION_FAILED, text, group_id)
    return ConsumerGroup(
        group_id=group_id,
        group_state=_CONSUMER_STATES[group_state(group)],
        group_epoch=group.generation,
        assignment_epoch=group.generation,
        assignor_name="range" if group.assignor == pb.ASSIGNOR_RANGE else "uniform",
        members=[
            _consumer_member(member, group, image, CLASSIC if members.is_classic(member.member_id) else NEWER)
            for member in group.members.values()
        ],
    )


def _shows_topics(group: ConsumerGroupMetadata, context: RequestContext) -> bool:
    """Whether the client may describe all topics that the group's members read or subscribe to."""
    topics, members = context.services.image.topics, group.members.values()
    ids = {partition.topic_id for member in members for partition in (*member.owned, *member.target)}
    names = {topics[topic_id].name for topic_id in ids if topic_id in topics}
    names.update(name for member in members for name in member.topics)
    return all(context.permissions.may(TOPIC, name) for name in names)


def _consumer_member(member: GroupMemberInfo, group: ConsumerGroupMetadata, image: MetadataImage, kind: int) -> Member:
    has_target = member.owned.keys() == member.target
    return Member(
        member.member_id,
        member.instance_id or None,
        member_epoch=group.generation if has_target else group.generation - 1,
        client_id=member.client_id,
        client_host=_host(member),
        subscribed_topic_names=member.topics,
        subscribed_topic_regex=member.pattern or None,
        assignment=_assignment(member.owned, image),
        target_assignment=_assignment(member.target, image),
        member_type=kind,
    )


def _assignment(partitions: Iterable[GroupPartition], image: MetadataImage) -> Assignment:
    known = (partition for partition in partitions if partition.topic_id in image.topics)
    return Assignment(
        [
            TopicPartitions(topic_id, image.topics[topic_id].name, indexes)
            for topic_id, indexes in indexes_by_topic(known).items()
        ]
    )


APIS = (
    KafkaApi(16, "ListGroups", 0, 5, LIST_GROUPS_REQUEST, LIST_GROUPS_RESPONSE, list_groups),
    KafkaApi(15, "DescribeGroups", 0, 6, DESCRIBE_GROUPS_REQUEST, DESCRIBE_GROUPS_RESPONSE, describe_groups),
    KafkaApi(
        69,
        "ConsumerGroupDescribe",
        0,
        1,
        CONSUMER_GROUP_DESCRIBE_REQUEST,
        CONSUMER_GROUP_DESCRIBE_RESPONSE,
        consumer_group_describe,
    ),
    KafkaApi(42, "DeleteGroups", 0, 2, DELETE_GROUPS_REQUEST, DELETE_GROUPS_RESPONSE, delete_groups),
)
