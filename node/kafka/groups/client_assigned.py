"""Classic groups with client-side assignment, as those of Kafka Connect, Schema Registry and Kafka Streams.

The groups are implemented in node/coordinators/group/client_assigned; this module translates their messages.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from penstock.node.coordinators.group.client_assigned.core import (
    AssignmentProtocol,
    ClassicJoinRequest,
    ClassicMemberStatus,
    JoinGroupResult,
    JoinOrSyncRefusal,
    SyncGroupResult,
)
from penstock.node.coordinators.group.client_assigned.shell import Answer, ClientAssignedGroupManager
from penstock.node.kafka.api import DisconnectError, RequestContext, StateKey
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups.consumer_protocol import CONSUMER, read_subscription
from penstock.node.kafka.groups.members import INSTANCE_WAIT_S, RETRY_S, coordinator_at
from penstock.node.kafka.groups.stored_assignment import has_unassigned_partitions, topics_of
from penstock.node.kafka.messages.join_group import (
    JoinGroupRequest,
    JoinGroupResponse,
    JoinGroupResponseMember,
)
from penstock.node.kafka.messages.sync_group import SyncGroupRequest, SyncGroupResponse
from penstock.node.kafka.wire import KafkaDecodeError
from penstock.node.process.clock import loop_s
from penstock.protocol.limits import MAX_MEMBER_HOST, MAX_MEMBER_ID

SKIPS_ASSIGNMENT_SINCE = 9
"""From this version of JoinGroup on, a leader can be told to skip the assignment (KIP-814)."""
CODES = {
    ClassicMemberStatus.OK: ErrorCode.NONE,
    ClassicMemberStatus.REBALANCING: ErrorCode.REBALANCE_IN_PROGRESS,
    ClassicMemberStatus.STALE: ErrorCode.ILLEGAL_GENERATION,
    ClassicMemberStatus.UNKNOWN: ErrorCode.UNKNOWN_MEMBER_ID,
    ClassicMemberStatus.FENCED: ErrorCode.FENCED_INSTANCE_ID,
    ClassicMemberStatus.IN_USE: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ClassicMemberStatus.INCONSISTENT: ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
    ClassicMemberStatus.FULL: ErrorCode.GROUP_MAX_SIZE_REACHED,
}


async def join(request: JoinGroupRequest, context: RequestContext, *, is_member: bool) -> JoinGroupResponse:
    """Let a member join. The answer comes when all have joined.

    Raises GROUP_NOT_EMPTY if the server assigns to the group's members, and the errors of the group's coordinator.
    """
    _check_present(request, context)
    await _prepare_group(request.group_id, context)
    answer = await _join(_join_request(request, context, is_member=is_member), request.group_id, context)
    if not isinstance(answer, JoinGroupResult):
        return refused(
            ErrorCode.REBALANCE_IN_PROGRESS if isinstance(answer, SyncGroupResult) else CODES[answer.verdict], request
        )
    return JoinGroupResponse(
        generation_id=answer.generation,
        protocol_type=answer.protocol_type,
        protocol_name=answer.protocol,
        leader=answer.leader,
        skip_assignment=answer.skips_assignment,
        member_id=answer.member_id,
        members=[
            JoinGroupResponseMember(member.member_id, member.instance_id or None, member.metadata)
            for member in answer.members
        ],
    )


async def _prepare_group(group_id: str, context: RequestContext) -> None:
    """Create the group if it does not exist. Raise if it has members of the other kind, or is being deleted."""
    membership = coordinator_at(context, group_id).membership
    await membership.ensure_group(group_id)
    membership.act(group_id, lambda core, _: core.on_client_assigned_join())


async def _join(request: ClassicJoinRequest, group_id: str, context: RequestContext) -> Answer:
    """Let a member join. As in other groups, it waits while a running member has the same instance_id."""
    deadline = loop_s() + INSTANCE_WAIT_S
    while True:
        coordinator = coordinator_at(context, group_id)
        _note_connection(coordinator.client_assigned, request.member_id, group_id, context)
        if request.instance_id and request.protocol_type == CONSUMER:
            request = request._replace(may_keep_assignment=_may_keep_assignment(request, group_id, context))
        answer = await coordinator.client_assigned.join(group_id, request)
        if (
            not isinstance(answer, JoinOrSyncRefusal)
            or answer.verdict is not ClassicMemberStatus.IN_USE
            or loop_s() >= deadline
        ):
            return answer
        await coordinator.membership.wait_for_change(RETRY_S)
        if not coordinator_at(context, group_id).client_assigned.has_members(group_id):
            await _prepare_group(group_id, context)  # an empty group may have been deleted or taken meanwhile


def _may_keep_assignment(request: ClassicJoinRequest, group_id: str, context: RequestContext) -> bool:
    """Return whether a static consumer reads the topics of its predecessor, and all their partitions are assigned."""
    core = coordinator_at(context, group_id).client_assigned.find(group_id)
    if core is None or not core.is_replaced(request.member_id, request.instance_id):
        return False
    former = next(one.metadata for one in core.members if one.instance_id == request.instance_id)
    is_same = topics_of(former) == topics_of(dict(request.protocols).get(core.protocol, b""))
    return is_same and not has_unassigned_partitions(core, context)


_TOLD_OF_CLOSE = StateKey[set[ClientAssignedGroupManager]]()


def _note_connection(
    groups: ClientAssignedGroupManager, member_id: str, group_id: str, context: RequestContext
) -> None:
    """Tell the coordinator which connection a member uses, and when that connection ends."""
    connection = context.connection
    groups.heard(group_id, member_id, connection.id)
    notified_on_close = connection.state.get_or_create(_TOLD_OF_CLOSE, set)
    if groups not in notified_on_close:
        notified_on_close.add(groups)
        connection.on_close.append(lambda: groups.close_connection(connection.id))


def refused(code: ErrorCode, request: JoinGroupRequest) -> JoinGroupResponse:
    """Return the answer to a join that has failed."""
    return JoinGroupResponse(error_code=code, protocol_name="", member_id=request.member_id)


def _check_present(request: JoinGroupRequest | SyncGroupRequest, context: RequestContext) -> None:
    """Raise DisconnectError if the request is late: the member has a newer connection (rule 46)."""
    core = coordinator_at(context, request.group_id).client_assigned.find(request.group_id)
    if core is not None and core.is_late(request.member_id, context.connection.id):
        raise DisconnectError(f"member {request.member_id!r} of group {request.group_id!r} has a newer connection")


def _join_request(request: JoinGroupRequest, context: RequestContext, *, is_member: bool) -> ClassicJoinRequest:
    rebalance_ms = request.rebalance_timeout_ms if request.rebalance_timeout_ms > 0 else request.session_timeout_ms
    return ClassicJoinRequest(
        request.member_id,
        request.group_instance_id or "",
        context.client_id[:MAX_MEMBER_ID],
        context.connection.host[:MAX_MEMBER_HOST],
        request.session_timeout_ms,
        rebalance_ms,
        request.protocol_type,
        tuple(AssignmentProtocol(protocol.name, protocol.metadata) for protocol in request.protocols),
        is_member,
        context.connection.id,
        can_skip_assignment=context.version >= SKIPS_ASSIGNMENT_SINCE,
    )


async def sync(request: SyncGroupRequest, context: RequestContext) -> SyncGroupResponse:
    """Tell a member what the leader has assigned to it."""
    _check_present(request, context)
    groups = coordinator_at(context, request.group_id).client_assigned
    _note_connection(groups, request.member_id, request.group_id, context)
    assignments = {assigned.member_id: assigned.assignment for assigned in request.assignments}
    answer = await groups.sync(request.group_id, request.member_id, request.generation_id, assignments)
    if isinstance(answer, SyncGroupResult):
        return SyncGroupResponse(0, ErrorCode.NONE, answer.protocol_type, answer.protocol, answer.assignment)
    code = ErrorCode.REBALANCE_IN_PROGRESS if isinstance(answer, JoinGroupResult) else CODES[answer.verdict]
    return SyncGroupResponse(error_code=code)


def heartbeat(group_id: str, member_id: str, generation: int, context: RequestContext) -> ErrorCode:
    """Keep a member's session."""
    groups = coordinator_at(context, group_id).client_assigned
    _note_connection(groups, member_id, group_id, context)
    core = groups.find(group_id)
    is_unwatched = core is not None and core.is_leaderless and core.protocol_type == CONSUMER
    if core is not None and is_unwatched and has_unassigned_partitions(core, context):
        groups.assign_new_partitions(group_id)
    return CODES[groups.heartbeat(group_id, member_id, generation)]


def leave(group_id: str, member_id: str, instance_id: str, context: RequestContext) -> ErrorCode:
    """Remove a member, which an administrator may name by its instance_id."""
    groups = coordinator_at(context, group_id).client_assigned
    core = groups.find(group_id)
    members = [] if core is None else core.members
    # An empty member id or instance id matches any member, but one of the two must be given.
    leaving_id = next(
        (m.member_id for m in members if member_id in {m.member_id, ""} and instance_id in {m.instance_id, ""}), ""
    )
    if not leaving_id or not (member_id or instance_id):
        return ErrorCode.UNKNOWN_MEMBER_ID
    groups.leave(group_id, leaving_id)
    return ErrorCode.NONE


def read_topics(group_id: str, context: RequestContext) -> set[str] | None:
    """Return the topics to which a client-assigned group's members subscribe, or None if that is not known."""
    core = coordinator_at(context, group_id).client_assigned.find(group_id)
    if core is None or core.protocol_type != CONSUMER:
        return None
    try:
        return {topic for member in core.members for topic in read_subscription(member.metadata).topics}
    except KafkaDecodeError:
        return None


def instance_ids(group_id: str, context: RequestContext) -> dict[str, str]:
    """Return the instance_id of each member of a client-assigned group, by member id; "" if it is not static."""
    core = coordinator_at(context, group_id).client_assigned.find(group_id)
    return {} if core is None else {member.member_id: member.instance_id for member in core.members}


def is_client_assigned(group_id: str, context: RequestContext) -> bool:
    """Return whether the group has members that use client-side assignment."""
    return coordinator_at(context, group_id).client_assigned.has_members(group_id)
