"""The classic protocol of consumer groups: JoinGroup, SyncGroup, Heartbeat, LeaveGroup.

If the server has the assignor that a group of consumers prefers (see assignor_choice.py), it assigns the partitions: no
member is the group leader, and none waits for the others (see reconciliation.py). Other groups assign by themselves
(see client_assigned.py). A client "claims" the partitions that its JoinGroup lists as owned. A request is "late" if it
was delayed on a connection that the client has given up, and so arrives after newer ones. `members.heard` counts a
request as a heartbeat.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import uuid
from dataclasses import replace

from penstock.node.guard.access.call_rules import GROUP
from penstock.node.kafka.api import KafkaApi, RequestContext, StateKey
from penstock.node.kafka.errors import ErrorCode, expected, join_code, member_code
from penstock.node.kafka.groups import client_assigned
from penstock.node.kafka.groups.assignor_choice import Assigner
from penstock.node.kafka.groups.client_assigned import is_client_assigned
from penstock.node.kafka.groups.consumer_protocol import (
    ASSIGNORS,
    CONSUMER,
    MAX_METADATA_BYTES,
    MAX_PROTOCOLS,
    MemberClientInfo,
    Partitions,
    check_texts,
    classic_member,
    indexes_by_name,
    kafka_subscription,
    known_protocol,
    new_member_id,
    partitions_of,
    read_subscription,
    write_assignment,
)
from penstock.node.kafka.groups.members import (
    FIND_TIMEOUT_S,
    RETRY_S,
    KafkaGroupMember,
    KafkaGroupMembers,
    check_instance,
    coordinator_at,
    members_at,
)
from penstock.node.kafka.groups.reconciliation import MemberJoinRequest, released_by_join
from penstock.node.kafka.late_requests import call_at, late_request_fence
from penstock.node.kafka.messages.heartbeat import (
    HEARTBEAT_REQUEST,
    HEARTBEAT_RESPONSE,
    HeartbeatRequest,
    HeartbeatResponse,
)
from penstock.node.kafka.messages.join_group import (
    JOIN_GROUP_REQUEST,
    JOIN_GROUP_RESPONSE,
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
)
from penstock.node.kafka.messages.leave_group import (
    LEAVE_GROUP_REQUEST,
    LEAVE_GROUP_RESPONSE,
    LeaveGroupRequest,
    LeaveGroupResponse,
    MemberIdentity,
    MemberResponse,
)
from penstock.node.kafka.messages.sync_group import (
    SYNC_GROUP_REQUEST,
    SYNC_GROUP_RESPONSE,
    SyncGroupRequest,
    SyncGroupResponse,
)
from penstock.node.kafka.wire import KafkaDecodeError
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUP_MEMBERS, MAX_MEMBER_ID
from penstock.protocol.reasons import Reason

MEMBER_ID_REQUIRED_SINCE = 4
NO_GENERATION = 0
"""The generation in the JoinGroup response if the coordinator changed during the join. An error is not sent instead,
because some clients (KafkaJS) forget their member id after one. The group may already contain that id, and then nobody
would read its partitions for a session timeout. The member's SyncGroup gets NOT_COORDINATOR or REBALANCE_IN_PROGRESS,
so that it joins again. See also `_before_joining`."""
_GIVEN, _UNASSIGNED = StateKey[str](), StateKey[str]()
"""Keys in a connection's state, for a client that is not a member but still claims partitions. `_GIVEN` holds the
member id that it was just told. `_UNASSIGNED` holds that id while its next SyncGroup must get an empty assignment."""
CHOICE_MS = 5_000
"""How often a member that waits in `_vacate` looks whether the server is to assign after all."""
MEMBERS_SINCE = 3
"""From this version on, LeaveGroup names several members."""


def _code(api: str, error: PenstockError) -> ErrorCode:
    return expected(api, error, member_code(error, is_classic=True))


def _code_in(generation: int, api: str, error: PenstockError) -> ErrorCode:
    """Return the error code. A client that was told NO_GENERATION may be no member yet, and must rejoin with its id."""
    code = _code(api, error)
    return (
        ErrorCode.REBALANCE_IN_PROGRESS if code == ErrorCode.UNKNOWN_MEMBER_ID and generation == NO_GENERATION else code
    )


def _join_code(error: PenstockError) -> ErrorCode:
    return expected("JoinGroup", error, join_code(error, is_classic=True))


# ---- JoinGroup


async def join_group(request: JoinGroupRequest, context: RequestContext) -> JoinGroupResponse:
    """Let a member join or rejoin. The response is sent when its partitions are known and about to be free."""
    code = _refusal(request, context)
    is_member = bool(request.member_id)
    if code == ErrorCode.NONE and not is_member:
        request = request._replace(member_id=new_member_id(context.client_id, str(uuid.uuid4())))
    if code == ErrorCode.NONE and (answer := _before_joining(request, context, is_member=is_member)) is not None:
        return answer
    if code == ErrorCode.NONE:
        try:
            return await _dispatch(request, context, is_member=is_member)
        except PenstockError as error:
            code = _join_code(error)
        except KafkaDecodeError:
            code = ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    return client_assigned.refused(code, request)


def _refusal(request: JoinGroupRequest, context: RequestContext) -> ErrorCode:
    if not context.permissions.permits(GROUP, request.group_id):
        return ErrorCode.GROUP_AUTHORIZATION_FAILED
    if not request.group_id:
        return ErrorCode.INVALID_GROUP_ID
    limits = context.services.config.limits
    if not limits.group_session_timeout_min_ms <= request.session_timeout_ms <= limits.group_session_timeout_max_ms:
        return ErrorCode.INVALID_SESSION_TIMEOUT
    if not request.protocol_type or not request.protocols:
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    if (
        len(request.protocols) > MAX_PROTOCOLS
        or any(len(protocol.name) > MAX_MEMBER_ID for protocol in request.protocols)
        or sum(len(protocol.metadata) for protocol in request.protocols) > MAX_METADATA_BYTES
    ):
        return ErrorCode.INVALID_REQUEST
    return ErrorCode.NONE


def _before_joining(request: JoinGroupRequest, context: RequestContext, *, is_member: bool) -> JoinGroupResponse | None:
    """Return the answer to a process that may not join yet, or None.

    A new member is told its id first, so that a lost answer leaves no member behind (KIP-394). A static member needs
    that step only if it has dropped its id and still claims partitions.

    No process is admitted while it claims partitions: other members may have consumed further, or own them now. If it
    got UNKNOWN_MEMBER_ID, it would repeat the claim for ever. Java's client and librdkafka drop the partitions when
    they are told a new id. A client that still claims them (franz-go, kafka-python) gets a rebalance of its own,
    outside the group, that assigns it nothing (KIP-429). It joins again when it has revoked them, or after its next
    heartbeat. Its commits are refused meanwhile.
    """
    state, protocol = context.connection.state, _consumer_protocol(request)
    if is_member and state.pop(_GIVEN) != request.member_id:
        return None
    needs_id = not is_member and context.version >= MEMBER_ID_REQUIRED_SINCE
    if protocol is not None and _names_partitions(protocol):
        state[_GIVEN if needs_id else _UNASSIGNED] = request.member_id
        if not needs_id:
            return _joined(request, protocol, NO_GENERATION)
    elif not needs_id or request.group_instance_id is not None:
        return None
    return client_assigned.refused(ErrorCode.MEMBER_ID_REQUIRED, request)


def _consumer_protocol(request: JoinGroupRequest) -> JoinGroupRequestProtocol | None:
    """Return the first protocol whose assignor the server has, or None."""
    return known_protocol(request.protocols) if request.protocol_type == CONSUMER else None


def _names_partitions(protocol: JoinGroupRequestProtocol) -> bool:
    """Return whether a consumer claims to own partitions."""
    try:
        return any(indexes for _, indexes in read_subscription(protocol.metadata).owned_partitions)
    except KafkaDecodeError:  # the join will report it
        return False


async def _dispatch(request: JoinGroupRequest, context: RequestContext, *, is_member: bool) -> JoinGroupResponse:
    """Let a member join in the way in which its group assigns. `is_member`: it has joined before."""
    check_texts(request.member_id, request.group_instance_id)
    await context.services.groups.coordinators.ensure_topic(request.group_id, FIND_TIMEOUT_S)
    _check_in_turn(request, context)
    if request.protocol_type != CONSUMER:
        return await client_assigned.join(request, context, is_member=is_member)
    try:
        answer = None if is_client_assigned(request.group_id, context) else await _join(request, context)
        return answer or await client_assigned.join(request, context, is_member=is_member)
    except PenstockError as error:
        if error.reason is Reason.GROUP_NOT_EMPTY:  # a member of the other kind has come first; the retry sees it
            raise PenstockError(Reason.COORDINATOR_LOADING, error.message) from error
        raise


def _check_in_turn(request: JoinGroupRequest, context: RequestContext) -> None:
    """Raise COORDINATOR_LOADING if the request may be late (rule 46).

    A delayed JoinGroup would release the partitions that were assigned since it was sent. If it has another member id,
    it would replace a static member.
    """
    group_id, member_id, instance_id = request.group_id, request.member_id, request.group_instance_id
    coordinator, members = coordinator_at(context, group_id), members_at(context, group_id)
    instance_ids_by_member = client_assigned.instance_ids(group_id, context) or {
        one.member_id: one.instance_id for one in members.core.group.members.values()
    }
    fence = late_request_fence(context.services)  # compares the request's connection with the caller's last one
    if instance_id and member_id not in instance_ids_by_member:
        call = call_at(coordinator, ("instance", group_id, instance_id), context.connection)
        fence.check(call, may_begin=instance_id not in instance_ids_by_member.values())
    call = call_at(coordinator, ("JoinGroup", group_id, member_id), context.connection)
    fence.check(call, may_begin=member_id not in instance_ids_by_member)


async def _join(request: JoinGroupRequest, context: RequestContext) -> JoinGroupResponse | None:
    """Let a consumer join a group in which the server assigns. Return None once the members are to assign."""
    members, protocol = members_at(context, request.group_id), _consumer_protocol(request)
    try:
        if not _server_assigns(request, members):
            if not members.core.group.members:
                return None
            if generation := await _vacate(request, members, context):
                return _joined(request, protocol or request.protocols[0], generation)
            if not members.core.group.members or is_client_assigned(request.group_id, context):
                return None
        if protocol is None:
            return _without_shared_assignor(request, members)
        generation = await _generation(request, protocol, members, context)
    except PenstockError as error:
        if protocol is None or _join_code(error) != ErrorCode.NOT_COORDINATOR:
            raise
        generation = NO_GENERATION
    return _joined(request, protocol, generation)


def _assignors(request: JoinGroupRequest) -> list[str]:
    return [protocol.name for protocol in request.protocols]


def _server_assigns(request: JoinGroupRequest, members: KafkaGroupMembers) -> bool:
    """Return whether the server assigns. While that is undecided, it does for the members that name its assignors."""
    assigner = members.assigner(request.member_id, _assignors(request))
    return assigner is Assigner.SERVER or (assigner is Assigner.UNDECIDED and _consumer_protocol(request) is not None)


def _without_shared_assignor(request: JoinGroupRequest, members: KafkaGroupMembers) -> JoinGroupResponse:
    if request.member_id in members.core.group.members:
        members.leave(request.member_id, "it shares no assignor with the others")
    return client_assigned.refused(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, request)


async def _vacate(request: JoinGroupRequest, members: KafkaGroupMembers, context: RequestContext) -> int:
    """Keep a member in the group without a subscription, until all others have given up their partitions too.

    So no partition has two owners when the members begin to assign (rule 21). Returns 0 when the group is dissolved, or
    when the server is to assign after all. A cooperative member must first be told to give up its partitions: then the
    result is its generation. Raises COORDINATOR_LOADING when the client would not wait any longer.
    """
    joining = _joining(request, request.protocols[0], context)
    reads = joining.reads if request.member_id in members.core.group.members else ()
    joining = joining._replace(member=replace(joining.member, topics=()), reads=reads)
    member = await _admit(request, joining, members, context)
    deadline_ms, choice_ms = members.now_ms() + joining.member.rebalance_timeout_ms, members.now_ms() + CHOICE_MS
    while not is_client_assigned(request.group_id, context) and members.is_present(member.member_id):
        members.check_present(member.member_id, context.connection)
        members.heard(member.member_id, context.connection)  # the member cannot heartbeat while it waits
        view = members.view(member)
        members.release(member, released_by_join(view, reads))
        if not view.revoked.isdisjoint(reads):
            return member.classic.on_joined(view, reads, joining.number)
        if members.is_vacated or members.now_ms() >= choice_ms:
            choice_ms = members.now_ms() + CHOICE_MS
            if _server_assigns(request, members):
                return 0
            if members.is_vacated and members.assigner(member.member_id, _assignors(request)) is Assigner.MEMBERS:
                break
        if members.now_ms() >= deadline_ms:
            raise PenstockError(Reason.COORDINATOR_LOADING, "other members have yet to give up their partitions")
        await members.changed(RETRY_S)
    if members.is_vacated:
        await members.dissolve()
    if members.core.group.members:
        raise PenstockError(Reason.COORDINATOR_LOADING, "the group has changed while the member waited")
    return 0


def _joined(request: JoinGroupRequest, protocol: JoinGroupRequestProtocol, generation: int) -> JoinGroupResponse:
    return JoinGroupResponse(
        generation_id=generation, protocol_type=CONSUMER, protocol_name=protocol.name, member_id=request.member_id
    )


async def _admit(
    request: JoinGroupRequest, joining: MemberJoinRequest, members: KafkaGroupMembers, context: RequestContext
) -> KafkaGroupMember:
    member = await members.join(joining, context.connection)
    member.classic.assignors, member.classic.must_join = _assignors(request), False
    return member


async def _generation(
    request: JoinGroupRequest, protocol: JoinGroupRequestProtocol, members: KafkaGroupMembers, context: RequestContext
) -> int:
    """Let a member join. Return the generation to tell it, once its partitions are known."""
    joining = _joining(request, protocol, context)
    member = await _admit(request, joining, members, context)
    while hold_ms := member.classic.hold_ms(view := members.view(member), members.now_ms()):
        await member.changed(hold_ms / 1000)
    members.check_present(member.member_id, context.connection)
    members.heard(member.member_id, context.connection)  # the member could not heartbeat while it waited
    return member.classic.on_joined(view, joining.reads, joining.number)


def _joining(
    request: JoinGroupRequest, protocol: JoinGroupRequestProtocol, context: RequestContext
) -> MemberJoinRequest:
    sent_subscription = read_subscription(protocol.metadata)
    who = MemberClientInfo(context.client_id, context.connection.host)
    member = classic_member(request, ASSIGNORS.get(protocol.name, 0), who)
    member = replace(member, topics=kafka_subscription(sent_subscription.topics, "").topics)
    owned = partitions_of(dict(sent_subscription.owned_partitions), context.services.image)
    return MemberJoinRequest(member, owned, sent_subscription.generation_id)


# ---- SyncGroup, Heartbeat


def _check_instance(request: SyncGroupRequest | HeartbeatRequest, context: RequestContext) -> None:
    instance_id, generation = request.group_instance_id, request.generation_id
    check_instance(context, request.group_id, request.member_id, instance_id, generation)


async def sync_group(request: SyncGroupRequest, context: RequestContext) -> SyncGroupResponse:
    """Tell a member its partitions."""
    if context.connection.state.pop(_UNASSIGNED) == request.member_id and request.generation_id == NO_GENERATION:
        return _synced(request, {})
    try:
        _check_instance(request, context)
        if is_client_assigned(request.group_id, context):
            return await client_assigned.sync(request, context)
        members = members_at(context, request.group_id)
        members.check_present(request.member_id, context.connection)  # disconnects if the request is late
        member = members.heard(request.member_id, context.connection)
        partitions = member.classic.on_sync(request.generation_id, members.view(member))
    except PenstockError as error:
        return SyncGroupResponse(error_code=_code_in(request.generation_id, "SyncGroup", error))
    if partitions is None:
        return SyncGroupResponse(error_code=ErrorCode.REBALANCE_IN_PROGRESS)
    return _synced(request, indexes_by_name(partitions, context.services.image))


def _synced(request: SyncGroupRequest, partitions: Partitions) -> SyncGroupResponse:
    return SyncGroupResponse(
        protocol_type=request.protocol_type,
        protocol_name=request.protocol_name,
        assignment=write_assignment(partitions),
    )


async def heartbeat(request: HeartbeatRequest, context: RequestContext) -> HeartbeatResponse:
    """Keep a member's session alive. It must rejoin only if its own partitions have changed.

    While the group is loading, the response is a success, as from a Kafka broker: some clients stop after
    COORDINATOR_LOAD_IN_PROGRESS.
    """
    return HeartbeatResponse(error_code=_heartbeat_code(request, context))


def _heartbeat_code(request: HeartbeatRequest, context: RequestContext) -> ErrorCode:
    try:
        _check_instance(request, context)
        if is_client_assigned(request.group_id, context):
            return client_assigned.heartbeat(request.group_id, request.member_id, request.generation_id, context)
        members = members_at(context, request.group_id)
        member = members.heard(request.member_id, context.connection)
        may_go_on = member.classic.is_settled(request.generation_id, members.view(member))
        if may_go_on and (assignors := member.classic.assignors) and assignors[0] not in ASSIGNORS:
            may_go_on = members.assigner(member.member_id, assignors) is not Assigner.MEMBERS
    except PenstockError as error:
        return _code_in(request.generation_id, "Heartbeat", error)
    return ErrorCode.NONE if may_go_on else ErrorCode.REBALANCE_IN_PROGRESS


# ---- LeaveGroup


async def leave_group(request: LeaveGroupRequest, context: RequestContext) -> LeaveGroupResponse:
    """Remove members: the sender, or those that an administrator names.

    The request is valid on any connection: franz-go leaves on an older one than it joins on. No client keeps using an
    id with which it has asked to leave, so a late request cannot remove a member that still reads.
    """
    identities = request.members if context.version >= MEMBERS_SINCE else [MemberIdentity(request.member_id)]
    if len(identities) > MAX_GROUP_MEMBERS:
        return LeaveGroupResponse(error_code=ErrorCode.INVALID_REQUEST)
    try:
        members = None if is_client_assigned(request.group_id, context) else members_at(context, request.group_id)
        leaving = {
            one.member_id or members.holder(one.group_instance_id or "") for one in identities if members is not None
        }
        results = [_leave(request.group_id, identity, context) for identity in identities]
        if members is not None:
            await members.until_gone(leaving)
    except PenstockError as error:
        return LeaveGroupResponse(error_code=_code("LeaveGroup", error))
    if context.version >= MEMBERS_SINCE:
        return LeaveGroupResponse(members=results)
    return LeaveGroupResponse(error_code=results[0].error_code)


def _leave(group_id: str, identity: MemberIdentity, context: RequestContext) -> MemberResponse:
    """Remove a member. Raises only if another node coordinates the group, which concerns all members named."""
    member_id, instance_id = identity.member_id, identity.group_instance_id or ""
    if is_client_assigned(group_id, context):
        code = client_assigned.leave(group_id, member_id, instance_id, context)
        return MemberResponse(identity.member_id, identity.group_instance_id, code)
    members, code = members_at(context, group_id), ErrorCode.NONE
    try:
        members.leave(member_id or members.holder(instance_id), identity.reason or "")
    except PenstockError as error:
        code = _code("LeaveGroup", error)
    return MemberResponse(identity.member_id, identity.group_instance_id, code)


APIS = (
    KafkaApi(11, "JoinGroup", 0, 9, JOIN_GROUP_REQUEST, JOIN_GROUP_RESPONSE, join_group),
    KafkaApi(14, "SyncGroup", 0, 5, SYNC_GROUP_REQUEST, SYNC_GROUP_RESPONSE, sync_group),
    KafkaApi(12, "Heartbeat", 0, 4, HEARTBEAT_REQUEST, HEARTBEAT_RESPONSE, heartbeat),
    KafkaApi(13, "LeaveGroup", 0, 5, LEAVE_GROUP_REQUEST, LEAVE_GROUP_RESPONSE, leave_group),
)
