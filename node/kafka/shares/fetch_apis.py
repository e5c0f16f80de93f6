"""Handles ShareFetch and ShareAcknowledge by translating their messages. The logic is in exchange.py.

Penstock implements a share group as a *queue*. A *job* is one of its records, and a *lease* is an acquisition lock.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence

from penstock.node.coordinators.queue.messages import ANSWER_BYTES, Job, TopicPartition
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, code_of
from penstock.node.kafka.messages import share_acknowledge as acknowledging
from penstock.node.kafka.messages import share_fetch as fetching
from penstock.node.kafka.shares.acknowledgements import NO_REFUSAL, AcknowledgedRange
from penstock.node.kafka.shares.batches import acquired_ranges, record_batches
from penstock.node.kafka.shares.exchange import PAUSE_S, Demand, ShareExchange, ShareRequest
from penstock.node.kafka.shares.session import SessionError
from penstock.node.kafka.throttling import pause_for_requests
from penstock.node.kafka.topic_lookup import LeaderHint, endpoints, leader_after
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_TAKE_WAIT_MS, MAX_TAKEN_JOBS
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.common_pb2 import TIMESTAMP_TYPE_APPEND

RECORD_LIMIT = 1
"""The acquire mode of KIP-1206. In the other mode, too, a client never gets more records than it asked for."""
YIELD_MS = 10
"""The longest that a client which asks one node at a time waits here while other nodes have jobs."""
_ASKS_IN_TURN = ("librdkafka", "confluent-kafka")
"""The name prefixes of the client libraries that ask one node at a time in every acquire mode."""
_OPENS_ANEW = frozenset({ErrorCode.SHARE_SESSION_NOT_FOUND, ErrorCode.INVALID_SHARE_SESSION_EPOCH})
"""Errors that make a client open a new session. After any other, an immediate retry would fail in the same way."""
_NO_LEADER = LeaderHint(-1, -1)

SHORT_WAIT_S = 1.0
"""The longest wait of a request when the memory for long polls is full."""


async def share_fetch(request: fetching.ShareFetchRequest, context: RequestContext) -> fetching.ShareFetchResponse:
    """Acknowledge jobs, and lease others from the partitions that this node leads."""
    forgotten = [(topic_id, index) for topic_id, indexes in request.forgotten_topics_data for index in indexes]
    share_request = _shared(request)._replace(is_fetch=True, forgotten=forgotten)
    try:
        exchange = ShareExchange(share_request, context)
    except (SessionError, PenstockError) as error:
        code, text = _whole_refusal(error)
        if code not in _OPENS_ANEW:
            await asyncio.sleep(PAUSE_S)
        await pause_for_requests(context)
        return fetching.ShareFetchResponse(0, code, text)
    await exchange.run(_demand(request, context))
    return _fetched(share_request, exchange, context.advertised)


async def share_acknowledge(
    request: acknowledging.ShareAcknowledgeRequest, context: RequestContext
) -> acknowledging.ShareAcknowledgeResponse:
    """Acknowledge jobs. Answered when that is durable."""
    share_request = _shared(request)
    try:
        exchange = ShareExchange(share_request, context)
    except (SessionError, PenstockError) as error:
        await pause_for_requests(context)
        return acknowledging.ShareAcknowledgeResponse(0, *_whole_refusal(error))
    await exchange.run(Demand())
    refusals, no_leader = exchange.acknowledge_refusals, acknowledging.LeaderIdAndEpoch(*_NO_LEADER)
    results = {
        one: acknowledging.PartitionData(one[1], *refusals.get(one, NO_REFUSAL), no_leader)
        for one in share_request.named
    }
    topics = [acknowledging.ShareAcknowledgeTopicResponse(*topic) for topic in _by_topic(results)]
    return acknowledging.ShareAcknowledgeResponse(0, ErrorCode.NONE, None, exchange.lease_ms, topics)


def _shared(request: fetching.ShareFetchRequest | acknowledging.ShareAcknowledgeRequest) -> ShareRequest:
    named: dict[TopicPartition, list[AcknowledgedRange]] = {}
    for topic in request.topics:
        for one in topic.partitions:
            named.setdefault((topic.topic_id, one.partition_index), []).extend(one.acknowledgement_batches)
    return ShareRequest(request.group_id or "", request.member_id or "", request.share_session_epoch, named)


def _whole_refusal(error: SessionError | PenstockError) -> tuple[ErrorCode, str]:
    return (error.code, str(error)) if isinstance(error, SessionError) else (code_of(error), error.message)


def _demand(request: fetching.ShareFetchRequest, context: RequestContext) -> Demand:
    in_turn = request.share_acquire_mode == RECORD_LIMIT or context.connection.software.startswith(_ASKS_IN_TURN)
    most_s = MAX_TAKE_WAIT_MS / 1000 if context.connection.may_wait else SHORT_WAIT_S
    return Demand(
        0 if request.is_renew_ack else max(0, min(request.max_records, MAX_TAKEN_JOBS)),
        max(1, min(request.max_bytes, ANSWER_BYTES)),
        max(0, min(request.max_wait_ms / 1000, most_s)),
        YIELD_MS if in_turn else None,
    )


def _fetched(request: ShareRequest, exchange: ShareExchange, image: MetadataImage) -> fetching.ShareFetchResponse:
    """Every partition that the request names is in the response, or clients take its acknowledgements as failed."""
    # The partitions with jobs come first, in the order of the queue's priorities.
    jobs: dict[TopicPartition, list[Job]] = {job[:2]: [] for job in exchange.jobs}
    for job in sorted(exchange.jobs, key=lambda job: job.offset):
        jobs[job[:2]].append(job)
    results, leaders = {}, set()
    for partition in {**jobs, **request.named, **exchange.fetch_refusals}:
        refusal, partition_jobs = exchange.fetch_refusals.get(partition, NO_REFUSAL), jobs.get(partition, ())
        leader, topic = leader_after(refusal.code, image, *partition), image.topics.get(partition[0])
        leaders |= {leader} if leader else set()
        append_time = topic is not None and topic.config.timestamp_type == TIMESTAMP_TYPE_APPEND
        results[partition] = fetching.PartitionData(
            partition[1],
            *refusal,
            *exchange.acknowledge_refusals.get(partition, NO_REFUSAL),
            fetching.LeaderIdAndEpoch(*(leader or _NO_LEADER)),
            record_batches(partition_jobs, append_time=append_time),
            acquired_ranges(partition_jobs),
        )
    topics = [fetching.ShareFetchableTopicResponse(*topic) for topic in _by_topic(results)]
    nodes = [fetching.NodeEndpoint(*node) for node in endpoints(image, leaders)]
    return fetching.ShareFetchResponse(0, ErrorCode.NONE, None, exchange.lease_ms, topics, nodes)


def _by_topic[Data](results: Mapping[TopicPartition, Data]) -> Iterable[tuple[bytes, Sequence[Data]]]:
    topics: dict[bytes, list[Data]] = {}
    for (topic_id, _), data in results.items():
        topics.setdefault(topic_id, []).append(data)
    return topics.items()


APIS = (
    KafkaApi(78, "ShareFetch", 1, 2, fetching.SHARE_FETCH_REQUEST, fetching.SHARE_FETCH_RESPONSE, share_fetch),
    KafkaApi(
        79,
        "ShareAcknowledge",
        1,
        2,
        acknowledging.SHARE_ACKNOWLEDGE_REQUEST,
        acknowledging.SHARE_ACKNOWLEDGE_RESPONSE,
        share_acknowledge,
    ),
)
