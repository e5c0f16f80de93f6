"""Opaque groups by the classic protocol: Kafka Connect, Schema Registry and Kafka Streams assign by themselves.

The groups are those of node/coordinators/group/opaque; here are their messages.
"""

from penstock.node.coordinators.group.opaque.shell import Answer, OpaqueGroups
from penstock.node.coordinators.group.opaque.state import Joined, JoinRequest, Protocol, Refused, Synced, Verdict
from penstock.node.listeners.kafka.api import Context, DisconnectError
from penstock.node.listeners.kafka.consumer_protocol import read_subscription
from penstock.node.listeners.kafka.errors import Code
from penstock.node.listeners.kafka.join_requests import CONSUMER
from penstock.node.listeners.kafka.local_groups import coordinator_at
from penstock.node.listeners.kafka.members import INSTANCE_WAIT_S, RETRY_S
from penstock.node.listeners.kafka.messages.join_group import (
    JoinGroupRequest,
    JoinGroupResponse,
    JoinGroupResponseMember,
)
from penstock.node.listeners.kafka.messages.sync_group import SyncGroupRequest, SyncGroupResponse
from penstock.node.listeners.kafka.wire import MalformedError
from penstock.node.process.clock import loop_s
from penstock.protocol.limits import MAX_MEMBER_HOST

CODES = {
    Verdict.OK: Code.NONE,
    Verdict.REBALANCING: Code.REBALANCE_IN_PROGRESS,
    Verdict.STALE: Code.ILLEGAL_GENERATION,
    Verdict.UNKNOWN: Code.UNKNOWN_MEMBER_ID,
    Verdict.FENCED: Code.FENCED_INSTANCE_ID,
    Verdict.IN_USE: Code.COORDINATOR_LOAD_IN_PROGRESS,
    Verdict.INCONSISTENT: Code.INCONSISTENT_GROUP_PROTOCOL,
    Verdict.FULL: Code.GROUP_MAX_SIZE_REACHED,
}


async def join(request: JoinGroupRequest, context: Context, *, is_member: bool) -> JoinGroupResponse:
    """Let a member join. The answer comes when all have joined.

    Raises GROUP_NOT_EMPTY if the server assigns to the group's members, and the errors of the group's coordinator.
    """
    coordinator = coordinator_at(context, request.group_id)
    _check_present(request, context)
    await coordinator.membership.ensure_group(request.group_id)
    coordinator.membership.act(request.group_id, lambda core, _: core.on_opaque_join())
    answer = await _join(_join_request(request, context, is_member=is_member), request.group_id, context)
    if not isinstance(answer, Joined):
        return refused(Code.REBALANCE_IN_PROGRESS if isinstance(answer, Synced) else CODES[answer.verdict], request)
    return JoinGroupResponse(
        generation_id=answer.generation,
        protocol_type=answer.protocol_type,
        protocol_name=answer.protocol,
        leader=answer.leader,
        member_id=answer.member_id,
        members=[
            JoinGroupResponseMember(member.member_id, member.instance_id or None, member.metadata)
            for member in answer.members
        ],
    )


async def _join(request: JoinRequest, group_id: str, context: Context) -> Answer:
    """Let a member join. A process waits for a connected one that has its instance_id, as in other groups."""
    deadline = loop_s() + INSTANCE_WAIT_S
    while True:
        coordinator = coordinator_at(context, group_id)
        _note_connection(coordinator.opaque, request.member_id, group_id, context)
        answer = await coordinator.opaque.join(group_id, request)
        if not isinstance(answer, Refused) or answer.verdict is not Verdict.IN_USE or loop_s() >= deadline:
            return answer
        await coordinator.membership.wait_for_change(RETRY_S)


def _note_connection(groups: OpaqueGroups, member_id: str, group_id: str, context: Context) -> None:
    """Tell the groups by which connection a member is heard, and when that one ends."""
    connection = context.connection
    groups.heard(group_id, member_id, connection.id)
    told: set[OpaqueGroups] = connection.state.setdefault(__name__, set())
    if groups not in told:
        told.add(groups)
        connection.on_close.append(lambda: groups.close_connection(connection.id))


def refused(code: Code, request: JoinGroupRequest) -> JoinGroupResponse:
    """Return the answer to a join that has failed."""
    return JoinGroupResponse(error_code=code, protocol_name="", member_id=request.member_id)


def _check_present(request: JoinGroupRequest | SyncGroupRequest, context: Context) -> None:
    """Raise DisconnectError if the request is late: the member has a newer connection (rule 46)."""
    core = coordinator_at(context, request.group_id).opaque.find(request.group_id)
    if core is not None and core.is_late(request.member_id, context.connection.id):
        raise DisconnectError(f"member {request.member_id!r} of group {request.group_id!r} has a newer connection")


def _join_request(request: JoinGroupRequest, context: Context, *, is_member: bool) -> JoinRequest:
    rebalance_ms = request.rebalance_timeout_ms if request.rebalance_timeout_ms > 0 else request.session_timeout_ms
    return JoinRequest(
        request.member_id,
        request.group_instance_id or "",
        context.client_id,
        context.connection.host[:MAX_MEMBER_HOST],
        request.session_timeout_ms,
        rebalance_ms,
        request.protocol_type,
        tuple(Protocol(protocol.name, protocol.metadata) for protocol in request.protocols),
        is_member,
        context.connection.id,
    )


async def sync(request: SyncGroupRequest, context: Context) -> SyncGroupResponse:
    """Tell a member what the leader has assigned to it."""
    _check_present(request, context)
    groups = coordinator_at(context, request.group_id).opaque
    _note_connection(groups, request.member_id, request.group_id, context)
    assignments = {assigned.member_id: assigned.assignment for assigned in request.assignments}
    answer = await groups.sync(request.group_id, request.member_id, request.generation_id, assignments)
    if isinstance(answer, Synced):
        return SyncGroupResponse(0, Code.NONE, answer.protocol_type, answer.protocol, answer.assignment)
    code = Code.REBALANCE_IN_PROGRESS if isinstance(answer, Joined) else CODES[answer.verdict]
    return SyncGroupResponse(error_code=code)


def heartbeat(group_id: str, member_id: str, generation: int, context: Context) -> Code:
    """Keep a member's session."""
    groups = coordinator_at(context, group_id).opaque
    _note_connection(groups, member_id, group_id, context)
    return CODES[groups.heartbeat(group_id, member_id, generation)]


def leave(group_id: str, member_id: str, instance_id: str, context: Context) -> Code:
    """Remove a member, which an administrator may name by its instance_id."""
    groups = coordinator_at(context, group_id).opaque
    core = groups.find(group_id)
    members = [] if core is None else core.members
    found = next(
        (m.member_id for m in members if member_id in {m.member_id, ""} and instance_id in {m.instance_id, ""}), ""
    )
    if not found or not (member_id or instance_id):
        return Code.UNKNOWN_MEMBER_ID
    groups.leave(group_id, found)
    return Code.NONE


def read_topics(group_id: str, context: Context) -> set[str] | None:
    """Return the topics that the members of an opaque group subscribe to. None: not all of them say it."""
    core = coordinator_at(context, group_id).opaque.find(group_id)
    if core is None or core.protocol_type != CONSUMER:
        return None
    try:
        return {topic for member in core.members for topic in read_subscription(member.metadata).topics}
    except MalformedError:
        return None


def instance_ids(group_id: str, context: Context) -> dict[str, str]:
    """Return the instance_id of each member of an opaque group, by member id; "" for one that is not static."""
    core = coordinator_at(context, group_id).opaque.find(group_id)
    return {} if core is None else {member.member_id: member.instance_id for member in core.members}


def is_opaque(group_id: str, context: Context) -> bool:
    """Return whether members that assign by themselves have the group."""
    return coordinator_at(context, group_id).opaque.has_members(group_id)
