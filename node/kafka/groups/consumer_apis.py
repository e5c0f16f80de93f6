"""Handles ConsumerGroupHeartbeat, the one request of the newer consumer group protocol (KIP-848).

This module translates the messages. reconciliation.py decides which partitions a member is told.

A heartbeat may omit what has not changed; a "full" one has all fields. A request is "late" if it was delayed on a
connection that the client has given up. A member epoch encodes the group's generation (see `generation_of`).
"""

import uuid
from dataclasses import replace

from penstock.node.coordinators.group.membership.join_request import MAX_POLL_INTERVAL_MS
from penstock.node.guard.access.call_rules import GROUP, TOPIC
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, expected, join_code
from penstock.node.kafka.groups.consumer_protocol import (
    ASSIGNORS,
    check_texts,
    indexes_by_topic,
    kafka_subscription,
)
from penstock.node.kafka.groups.members import (
    FIND_TIMEOUT_S,
    KafkaGroupMember,
    KafkaGroupMembers,
    check_instance,
    members_at,
)
from penstock.node.kafka.groups.reconciliation import (
    ConsumerMember,
    ConsumerSubscription,
    HeartbeatResult,
    MemberHeartbeat,
    MemberJoinRequest,
    generation_of,
)
from penstock.node.kafka.messages.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT_REQUEST,
    CONSUMER_GROUP_HEARTBEAT_RESPONSE,
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_MEMBER_HOST, MAX_MEMBER_ID
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import GroupMemberInfo, GroupPartition

JOINS, LEAVES, RETURNS = 0, -1, -2
"""Special member epochs. A static member that leaves with RETURNS keeps its partitions for its successor."""
SESSION_TIMEOUT_MS = 45_000
"""Kafka's default, since the request has no session timeout."""
REBALANCE_TIMEOUT_MS = 300_000
"""The default for a joining member that gives no rebalance timeout."""
_STALE = frozenset({Reason.STALE_GENERATION, Reason.PARTITION_NOT_OWNED})
"""The reasons after which the member must rejoin."""


async def consumer_group_heartbeat(
    request: ConsumerGroupHeartbeatRequest, context: RequestContext
) -> ConsumerGroupHeartbeatResponse:
    """Serve a member: it joins, leaves, says what it reads, and is told what to read."""
    try:
        context.permissions.check(GROUP, request.group_id)
        for name in request.subscribed_topic_names or ():
            context.permissions.check(TOPIC, name)
        check_texts(request.member_id, request.instance_id)
        if request.member_epoch == JOINS:
            await context.services.groups.coordinators.ensure_topic(request.group_id, FIND_TIMEOUT_S)
        members = members_at(context, request.group_id)
        members.check_present(request.member_id, context.connection)  # disconnects if the request is late
        if request.member_epoch < JOINS:
            members.leave(request.member_id, "", returning=request.member_epoch == RETURNS)
            if request.member_epoch == LEAVES:
                await members.until_gone({request.member_id})
            return ConsumerGroupHeartbeatResponse(member_id=request.member_id, member_epoch=request.member_epoch)
        return await _serve(request, context, members)
    except PenstockError as error:
        return _refused(request, _code(error, request), error.message)


def _code(error: PenstockError, request: ConsumerGroupHeartbeatRequest) -> ErrorCode:
    if error.reason is Reason.INVALID_SUBSCRIPTION and request.subscribed_topic_regex:
        return ErrorCode.INVALID_REGULAR_EXPRESSION
    if error.reason in _STALE:
        return ErrorCode.FENCED_MEMBER_EPOCH
    return expected("ConsumerGroupHeartbeat", error, join_code(error, is_classic=False))


def _refused(request: ConsumerGroupHeartbeatRequest, code: ErrorCode, text: str) -> ConsumerGroupHeartbeatResponse:
    return ConsumerGroupHeartbeatResponse(
        error_code=code, error_message=text, member_id=request.member_id, member_epoch=request.member_epoch
    )


async def _serve(
    request: ConsumerGroupHeartbeatRequest, context: RequestContext, members: KafkaGroupMembers
) -> ConsumerGroupHeartbeatResponse:
    if request.server_assignor is not None and request.server_assignor not in ASSIGNORS:
        return _refused(request, ErrorCode.UNSUPPORTED_ASSIGNOR, "the server's assignors are uniform and range")
    owned = _named(request)
    is_full = request.member_epoch == JOINS or (request.rebalance_timeout_ms > 0 and owned is not None)
    beat = MemberHeartbeat(context.connection.id, request.member_epoch, owned, is_full)
    if request.member_epoch == JOINS:
        member = await _join(request, context, members)
    else:
        check_instance(context, request.group_id, request.member_id, request.instance_id, request.member_epoch)
        member = members.heard(request.member_id, context.connection)
        member.order.accepts(context.connection.id)  # notes the connection, to recognize late requests
        has_subscription = member.subscription.update(request.subscribed_topic_names, request.subscribed_topic_regex)
        # A regex selects only topics that the user may read, so it is resolved again in case ACLs have changed. That
        # waits for a full heartbeat if earlier ones may have been lost (`is_unknown`).
        depends_on_rights = member.subscription.regex and not context.permissions.caller.is_open
        if (has_subscription or depends_on_rights) and not member.consumer.is_unknown(beat):
            beat = beat._replace(resubscribes=await _subscribe(member, members, context))
    view = members.view(member)
    if generation_of(request.member_epoch) > view.generation:
        return _refused(request, ErrorCode.FENCED_MEMBER_EPOCH, f"the group is in generation {view.generation} only")
    result = member.consumer.on_heartbeat(beat, view, context.services.image.topics)
    members.release(member, result.released)
    members.core.on_revocation_told(member.member_id, result.revokes, members.now_ms())
    if result.asks_for_all:
        return _refused(request, ErrorCode.COORDINATOR_NOT_AVAILABLE, "the coordinator needs a full heartbeat; send it")
    return _response(member, result)


def _named(request: ConsumerGroupHeartbeatRequest) -> frozenset[GroupPartition] | None:
    """Return the partitions that the member says it owns, or None if the heartbeat leaves them out."""
    if request.member_epoch == JOINS:
        return frozenset()
    if request.topic_partitions is None:
        return None
    return frozenset(
        GroupPartition(topic_id, index) for topic_id, indexes in request.topic_partitions for index in indexes
    )


def _response(member: KafkaGroupMember, result: HeartbeatResult) -> ConsumerGroupHeartbeatResponse:
    partitions = result.assignment
    assignment = (
        None
        if partitions is None
        else Assignment([TopicPartitions(*one) for one in indexes_by_topic(partitions).items()])
    )
    return ConsumerGroupHeartbeatResponse(
        member_id=member.member_id,
        member_epoch=result.epoch,
        heartbeat_interval_ms=result.interval_ms,
        assignment=assignment,
    )


async def _join(
    request: ConsumerGroupHeartbeatRequest, context: RequestContext, members: KafkaGroupMembers
) -> KafkaGroupMember:
    sent_subscription = ConsumerSubscription()
    sent_subscription.update(request.subscribed_topic_names, request.subscribed_topic_regex)
    rebalance_ms = request.rebalance_timeout_ms if request.rebalance_timeout_ms > 0 else REBALANCE_TIMEOUT_MS
    wanted = GroupMemberInfo(
        request.member_id or str(uuid.uuid4()),
        request.instance_id or "",
        context.client_id[:MAX_MEMBER_ID],
        context.connection.host[:MAX_MEMBER_HOST],
        assignor=ASSIGNORS.get(request.server_assignor or "", 0),
        session_timeout_ms=SESSION_TIMEOUT_MS,
        rebalance_timeout_ms=min(rebalance_ms, MAX_POLL_INTERVAL_MS),
    )
    await members.end_removal(wanted.member_id)
    # After a failover this join may be a late one, so the member may still read what it owned.
    may_read = members.unconfirmed(wanted.member_id)
    member = await members.join(
        MemberJoinRequest(_subscribed(wanted, sent_subscription, members, context), may_read), context.connection
    )
    member.consumer, member.subscription, member.speaks_classic = ConsumerMember(may_read), sent_subscription, False
    return member


async def _subscribe(member: KafkaGroupMember, members: KafkaGroupMembers, context: RequestContext) -> bool:
    """Give the member the subscription that it has named. Return whether that is a change."""
    stored_member = members.core.group.members[member.member_id]
    wanted = _subscribed(stored_member, member.subscription, members, context)
    if wanted != stored_member:
        await members.subscribe(member, wanted)
    return wanted != stored_member


def _subscribed(
    member: GroupMemberInfo,
    sent_subscription: ConsumerSubscription,
    members: KafkaGroupMembers,
    context: RequestContext,
) -> GroupMemberInfo:
    """Return the member with the subscription that it has named, without what its user may not read."""
    names, regex = sent_subscription.readable.resolve(
        sent_subscription.names, sent_subscription.regex, context.permissions.caller, members.catalog
    )
    subscription = kafka_subscription(names, regex)
    return replace(member, topics=subscription.topics, pattern=subscription.pattern)


APIS = (
    KafkaApi(
        68,
        "ConsumerGroupHeartbeat",
        0,
        1,
        CONSUMER_GROUP_HEARTBEAT_REQUEST,
        CONSUMER_GROUP_HEARTBEAT_RESPONSE,
        consumer_group_heartbeat,
    ),
)
