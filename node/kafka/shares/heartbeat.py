"""Handles ShareGroupHeartbeat, by which a consumer joins a share group, stays in it and leaves it.

Penstock implements a share group as a *queue*. The handler creates the queue, sets its start offsets in the member's
topics, and assigns the member all partitions of those topics. Rule numbers refer to replication-rules.md.
"""

from penstock.node.guard.access.call_rules import GROUP, TOPIC
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, expected, member_code
from penstock.node.kafka.messages.share_group_heartbeat import (
    SHARE_GROUP_HEARTBEAT_REQUEST,
    SHARE_GROUP_HEARTBEAT_RESPONSE,
    Assignment,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    TopicPartitions,
)
from penstock.node.kafka.shares.lookup import CHANGE_TIMEOUT_S, check_ids, share_groups, term_of
from penstock.node.kafka.shares.membership import (
    JOINS,
    LEAVES,
    ShareAssignment,
    ShareHeartbeat,
    ShareMember,
    check_topics,
)
from penstock.node.kafka.shares.settings import SHARE_DEFAULTS
from penstock.node.process.clock import monotonic_ms
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_MEMBER_HOST, MAX_MEMBER_ID
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.prefix_usage import queue_growth_problem

INTERVAL_MS = 5_000
"""The heartbeat interval, which is Kafka's default."""
AWAITING_INTERVAL_MS = 500
"""The interval while a subscribed topic does not exist. A queue that starts at the end misses records until then."""
_CODES = {
    Reason.STALE_GENERATION: ErrorCode.FENCED_MEMBER_EPOCH,
    Reason.INVALID_QUEUE_NAME: ErrorCode.GROUP_ID_NOT_FOUND,
    Reason.UNKNOWN_QUEUE: ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,  # deleted at this moment
}


async def share_group_heartbeat(
    request: ShareGroupHeartbeatRequest, context: RequestContext
) -> ShareGroupHeartbeatResponse:
    """Serve a member: it joins, leaves, or names its topics, and is told their partitions."""
    try:
        context.permissions.check(GROUP, request.group_id)
        beat = _heartbeat(request, context)
        await context.services.groups.coordinators.ensure_topic(request.group_id, CHANGE_TIMEOUT_S)
        if beat.epoch != LEAVES:
            return await _serve(request.group_id, beat, context)
        share_groups(context).leave(request.group_id, term_of(context, request.group_id), beat, monotonic_ms())
        return ShareGroupHeartbeatResponse(member_id=beat.member_id, member_epoch=LEAVES)
    except PenstockError as error:
        code = expected("ShareGroupHeartbeat", error, _code(error, request.group_id, context))
        return ShareGroupHeartbeatResponse(0, code, error.message, None, request.member_epoch)


def _code(error: PenstockError, name: str, context: RequestContext) -> ErrorCode:
    """Return an error's code. librdkafka shows only that, so a group beyond a quota must not be an invalid request."""
    image = context.services.image
    is_not_created = error.reason is Reason.QUEUE_LIMIT and name not in image.queues
    if is_not_created and queue_growth_problem(image, name, SHARE_DEFAULTS.max_open):
        return ErrorCode.GROUP_MAX_SIZE_REACHED
    return _CODES.get(error.reason) or member_code(error, is_classic=False)


def _heartbeat(request: ShareGroupHeartbeatRequest, context: RequestContext) -> ShareHeartbeat:
    name, member_id, epoch, rack, topics = request
    check_ids(name, member_id)
    check_topics(topics or ())
    if epoch < LEAVES or (epoch == JOINS and topics is None):
        text = "a member that joins must name its topics" if epoch == JOINS else f"the member epoch is {epoch}"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)
    client = context.client_id[:MAX_MEMBER_ID], context.connection.host[:MAX_MEMBER_HOST]
    return ShareHeartbeat(member_id, epoch, topics, context.connection.id, rack and rack[:MAX_MEMBER_ID], *client)


async def _serve(name: str, beat: ShareHeartbeat, context: RequestContext) -> ShareGroupHeartbeatResponse:
    for topic in beat.topics or ():
        context.permissions.check(TOPIC, topic)
    term_of(context, name)  # only the coordinator creates the queue
    if beat.epoch != JOINS and name not in context.services.image.queues:  # rule 58; as in Kafka
        text = f"share group {name!r} was deleted since this member joined"
        return ShareGroupHeartbeatResponse(0, ErrorCode.GROUP_ID_NOT_FOUND, text, None, beat.epoch)
    queue = await context.services.queues.changes.ensure(name, SHARE_DEFAULTS, CHANGE_TIMEOUT_S)
    group, member = share_groups(context).hear(name, term_of(context, name), beat, monotonic_ms())
    try:
        assignment = await _begin(name, queue.queue_id, member, context)
    except PenstockError as error:
        if error.outcome is Outcome.DEFINITE:  # its client ends, and must not keep the group from being changed
            share_groups(context).leave(name, group.term, beat, monotonic_ms())
        raise
    group.assign(member, assignment)
    member.queue_id = queue.queue_id
    sent_assignment = None
    if beat.topics is not None or beat.epoch != member.epoch:
        sent_assignment = Assignment([TopicPartitions(topic_id, range(count)) for topic_id, count in assignment])
    interval_ms = INTERVAL_MS if len(assignment) == len(member.topics) else AWAITING_INTERVAL_MS
    return ShareGroupHeartbeatResponse(
        0, ErrorCode.NONE, None, member.member_id, member.epoch, interval_ms, sent_assignment
    )


async def _begin(name: str, queue_id: int, member: ShareMember, context: RequestContext) -> ShareAssignment:
    """Start the queue in a member's topics, and return their partitions. So `latest` means the time of this call."""
    image = context.services.image
    for topic in member.topics:
        context.permissions.check(TOPIC, topic)
    topics = [image.topics[image.topic_ids[topic]] for topic in member.topics if topic in image.topic_ids]
    started_topics = dict(member.assignment or ()) if member.queue_id == queue_id else {}
    if new := [topic.topic_id for topic in topics if topic.topic_id not in started_topics]:
        await context.services.queues.router.attach(name, new, CHANGE_TIMEOUT_S)
    return tuple((topic.topic_id, len(topic.partitions)) for topic in topics)


APIS = (
    KafkaApi(
        76,
        "ShareGroupHeartbeat",
        1,
        1,
        SHARE_GROUP_HEARTBEAT_REQUEST,
        SHARE_GROUP_HEARTBEAT_RESPONSE,
        share_group_heartbeat,
    ),
)
